//! Decides which volumes of a node `prune` must keep, because services use them or wait for them. Pure.

use std::collections::BTreeSet;
use std::sync::Arc;

use rswarm_store::State;
use rswarm_types::TaskId;
use rswarm_types::node::Node;
use rswarm_types::service::Service;
use rswarm_types::spec::{Mount, MountKind, ServiceMode, ServiceSpec};
use rswarm_types::task::Slot;
use rswarm_types::template::{self, Subject};
use rswarm_types::volume::Invariant;

/// Maximum number of slots to consider that have never had a task. A job may ask for millions of completions.
const SLOTS_MAX: u64 = 1_000;

/// Returns which of a node's volumes are managed, or a task of any service would mount there, now or after a rollback.
///
/// It does not matter where the tasks run at present: a volume that a task left behind may have the only copy of its data.
pub fn needed(state: &State, node: &Node, mut names: Vec<String>) -> Vec<String> {
    let mut mounted = BTreeSet::new();
    for service in state.services().filter(|service| !service.removing) {
        let slots = slots(state, service, node);
        let earlier = service.revisions.iter().map(|revision| &revision.spec).chain(&service.previous);
        let mut seen: Vec<&Arc<ServiceSpec>> = Vec::new();
        for spec in earlier.chain([&service.spec]) {
            let is_alike = |other: &&Arc<ServiceSpec>| other.labels == spec.labels && volumes(other).eq(volumes(spec));
            if seen.iter().any(is_alike) {
                continue;
            }
            seen.push(spec);
            for slot in &slots {
                let subject = Subject::on(node, service.id, spec, *slot, TaskId(0));
                mounted.extend(volumes(spec).map(|mount| template::source(&subject, mount)));
            }
        }
    }
    // The names of these tasks' volumes may contain a task's id, or come from a spec that the service has forgotten.
    for task in state.tasks_on_node(node.id).filter(|task| !task.status.state.is_terminal()) {
        let subject = Subject::on(node, task.service, &task.spec, task.slot, task.id);
        mounted.extend(volumes(&task.spec).map(|mount| template::source(&subject, mount)));
    }
    let is_managed = |name: &str| state.group_of_volume(name).is_some() && Invariant::SurvivesRemovals.is_on();
    // A service that was removed and deployed again has no revisions, but may have left its data under another name.
    let is_left = |name: &str| {
        let mut here = state.locations_of(name).filter(|one| one.node == node.id && one.has_run && !one.is_guest);
        here.any(|one| state.user_of(one).is_some())
    };
    // See `ServiceSpec::unnamed_prefix`.
    let is_unnamed = |name: &str| {
        let owner = name.split_once('.').map(|(service, _)| service);
        state.services().any(|own| !own.removing && own.spec.is_compose() && Some(&*own.spec.name) == owner)
    };
    // The data of a service whose profile is off, or that was renamed, stays for as long as its project runs.
    let running =
        state.stacks().filter(|stack| state.members(&stack.name).iter().any(|own| state.is_guarded(&own.spec)));
    let paths = running.flat_map(|stack| state.data_of_stack(&stack.name)).flat_map(|data| &data.paths);
    let of_stacks: Vec<String> = paths.flat_map(|path| state.volumes_behind(path)).collect();
    let is_of_stack = |name: &String| of_stacks.contains(name);
    names.retain(|name| {
        mounted.contains(name) || is_unnamed(name) || is_managed(name) || is_left(name) || is_of_stack(name)
    });
    names
}

fn volumes(spec: &ServiceSpec) -> impl Iterator<Item = &Mount> {
    spec.task.container.mounts.iter().filter(|mount| mount.kind == MountKind::Volume)
}

/// Returns the slots that the service has, or had before it was scaled down.
fn slots(state: &State, service: &Service, node: &Node) -> BTreeSet<Slot> {
    let count = match service.spec.mode {
        ServiceMode::Replicated { replicas: count } | ServiceMode::ReplicatedJob { completions: count, .. } => count,
        ServiceMode::Global | ServiceMode::GlobalJob => return [Slot::Node(node.id)].into(),
    };
    let of_tasks = state.tasks_of_service(service.id).map(|task| task.slot);
    let closed = state.restarts_of_service(service.id).map(|history| history.slot);
    (1..=count.clamp(1, SLOTS_MAX)).map(Slot::Number).chain(of_tasks).chain(closed).collect()
}

#[cfg(test)]
mod tests {
    use rswarm_types::NodeId;
    use rswarm_types::command::Body;
    use rswarm_types::parse::parse_mount;
    use rswarm_types::spec::Availability;

    use super::*;
    use crate::harness::{Lab, database, global};

    fn kept(lab: &Lab, names: &str) -> String {
        needed(&lab.state, lab.node(NodeId(2)), names.split(' ').map(str::to_owned).collect()).join(" ")
    }

    #[test]
    fn volumes_of_replicas_are_needed_while_they_wait_and_after_scaling_down_until_the_service_is_removed() {
        let mut lab = Lab::new(1);
        let mut spec = database(3);
        spec.make_stateful("db");
        let db = lab.create(50, spec);
        lab.settle();
        lab.avail(NodeId(2), Availability::Drain);
        lab.settle();
        let all = "pgdata pgdata-1 pgdata-3 pgdata-4 other";
        assert_eq!(kept(&lab, all), "pgdata-1 pgdata-3");
        lab.scale(db, 0);
        lab.settle();
        assert_eq!((lab.tasks(db).len(), kept(&lab, all).as_str()), (0, "pgdata-1 pgdata-3"));
        lab.run(Body::RemoveService { id: db }).expect("it exists");
        lab.settle();
        assert_eq!(kept(&lab, all), "");
        lab.create(51, database(0));
        assert_eq!(kept(&lab, all), "pgdata pgdata-1 pgdata-3");
    }

    #[test]
    fn templates_are_expanded_for_the_node_and_a_rollback_finds_its_volume() {
        let mut lab = Lab::new(2);
        let mut spec = global("agent");
        let mounts = |mount| vec![parse_mount(mount).expect("a mount")];
        spec.task.container.mounts = mounts("src={{.Service.Name}}-{{.Node.Hostname}},dst=/a");
        let agent = lab.create(50, spec);
        for mount in ["src=second,dst=/a", "src=third,dst=/a,readonly"] {
            lab.update(agent, |spec| spec.task.container.mounts = mounts(mount));
        }
        assert_eq!(kept(&lab, "agent-n2 agent-n3 second third"), "agent-n2 second third");
    }
}
