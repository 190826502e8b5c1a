//! Keeps the tasks of a sidecar beside those of its leader, and the leader where its sidecars have their data.

use rswarm_store::State;
use rswarm_types::service::Service;
use rswarm_types::spec::ServiceSpec;
use rswarm_types::task::{Slot, Task};
use rswarm_types::{NodeId, ServiceId, TimestampMs};

use super::home::{self, Bond};

/// Returns the node for a sidecar's new task, or what the task waits for. `None` if the spec is not a sidecar's.
pub(super) fn node(
    state: &State,
    service: ServiceId,
    slot: Slot,
    spec: &ServiceSpec,
    bond: &Bond,
) -> Option<Result<NodeId, String>> {
    let leader = Some(&spec.task.container.host.leader).filter(|name| !name.is_empty())?;
    // The leader's next task waits for its hook, so the hook cannot wait for that task.
    let is_fit = |task: &Task| spec.hook_owner().is_some() || !lacks_shared_data(state, task, spec);
    let leading = state.leading_task(service, slot, spec).filter(|task| is_fit(task));
    Some(match (leading.and_then(|task| task.node), bond) {
        (None, _) => Err(format!("waits for a task of {leader}, beside which it runs")),
        (Some(node), Bond::Waits { home, why, .. }) if node != *home => {
            Err(format!("{why}, but must run beside {leader} on node {}", state.node_name(node)))
        }
        (Some(node), _) => Ok(node),
    })
}

/// Returns whether a leader's task is older than data that its service shares with a sidecar. Its successor may get
/// another node, and a sidecar that had started here would leave its part of the data behind.
fn lacks_shared_data(state: &State, leading: &Task, sidecar: &ServiceSpec) -> bool {
    let has = |spec: &ServiceSpec, source: &str| spec.data().any(|mount| mount.source == source);
    state.service(leading.service).is_some_and(|leader| {
        sidecar.data().any(|mount| has(&leader.spec, &mount.source) && !has(&leading.spec, &mount.source))
    })
}

/// Ties a leader without data of its own to the node with the data of a sidecar.
pub(super) fn bond(state: &State, now: TimestampMs, slot: Slot, spec: &ServiceSpec) -> Option<Bond> {
    state.sidecars_of(spec).into_iter().find_map(|sidecar| match home::bond(state, now, sidecar.id, slot, now) {
        Bond::Waits { home, until, .. } => {
            let why = format!("waits for node {}, where the data of {} is", state.node_name(home), sidecar.spec.name);
            Some(Bond::Waits { home, until, why })
        }
        Bond::Free | Bond::Prefers(_) => None,
    })
}

/// Returns why a task of a sidecar or of a leader must be replaced.
pub(super) fn reason(state: &State, now: TimestampMs, service: &Service, task: &Task) -> Option<String> {
    let node = task.node.filter(|_| service.spec.is_compose() || task.leader.is_some())?;
    if let Some(id) = task.leader {
        let (host, own) = (&task.spec.task.container.host, state.task(id));
        let wanted = state.leading_task(service.id, task.slot, &task.spec);
        let is_apart = match host.joins_leader() {
            true => own.is_none_or(|own| !own.is_live() || wanted.is_some_and(|wanted| wanted.slot != own.slot)),
            false => wanted.is_some_and(|wanted| {
                let is_leader_kept = wanted.is_stand_in() && own.is_some_and(|own| own.is_live());
                wanted.node != task.node && wanted.has_run() && !is_leader_kept
            }),
        };
        return is_apart.then(|| format!("it follows another task of {}", host.leader));
    }
    let Bond::Waits { home, .. } = bond(state, now, task.slot, &service.spec)? else { return None };
    let target =
        state.node(home).filter(|target| target.is_schedulable() && !home::is_sent_away(state, service, target))?;
    let is_free = super::volumes::Tie::of(state, task).is_none()
        && !matches!(home::bond(state, now, service.id, task.slot, now), Bond::Waits { .. });
    let moves = home != node && is_free && !service.spec.mode.is_global() && !service.spec.mode.is_job();
    moves.then(|| format!("a sidecar has its data on node {}", target.display_name()))
}
