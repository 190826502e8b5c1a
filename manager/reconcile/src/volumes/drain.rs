//! Decides what a drain does with the volumes of a node, and begins their moves. Pure.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;
use std::time::Duration;

use super::constrained;
use crate::orchestrate::home;
use rswarm_scheduler::Cluster;
use rswarm_store::State;
use rswarm_types::command::Change;
use rswarm_types::limits::{DRAIN_RETRY_MS, MARK_WAIT_MS};
use rswarm_types::node::{Node, NodeState};
use rswarm_types::service::Service;
use rswarm_types::sort::{CollectExt, SortExt};
use rswarm_types::spec::{Availability, ServiceMode};
use rswarm_types::template::{self, Subject};
use rswarm_types::volume::{DrainPolicy, Phase, Step, VolumeChange, VolumeGroup};
use rswarm_types::{Bytes, NodeId, TaskId, TimestampMs};

use super::usage::{self, Survey};
use super::{adopt, target};

/// What a drain does with volumes that belong together.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Outlook {
    pub volumes: Vec<String>,
    /// Names of the services that mount them.
    pub services: Vec<String>,
    pub what: What,
}

/// What becomes of volumes and their tasks during a drain.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum What {
    /// The move has not begun yet, so its target may still change.
    Moves {
        to: NodeId,
    },
    Moving {
        to: NodeId,
    },
    /// The data stays, and the tasks stop and wait for the node.
    Waits,
    /// The data stays, and the tasks start elsewhere without it.
    Leaves {
        why: String,
    },
    /// The data should move but cannot. The tasks keep running on the node.
    Impossible {
        why: String,
    },
}

const LEAVE: &str = "its setting for drains is leave";

/// Returns what a drain does with each volume whose latest data is on this node. The node need not be drained yet.
pub fn outlook(state: &State, node: NodeId) -> Vec<Outlook> {
    let Some(record) = state.node(node) else { return Vec::new() };
    let mut cluster = target::view(state, &[]);
    let mut all = Vec::new();
    let mut add = |cluster: &mut Cluster, volumes: Vec<String>, what: What| {
        if let What::Moves { to } = what {
            target::reserve(state, cluster, &volumes, to);
        }
        let services = usage::services(state, &volumes).iter().map(|service| service.spec.name.clone()).collect();
        all.push(Outlook { volumes, services, what });
    };
    for group in owned_by(state, node) {
        let what = judge(state, &mut cluster, group, record, state.now()).what;
        add(&mut cluster, group.volumes.clone(), what);
    }
    let survey = Survey::of(state);
    let mut seen: BTreeSet<String> = BTreeSet::new();
    let plain = usage::named(state);
    for (name, nodes) in survey.places() {
        if !nodes.contains(&node) || !plain.contains(name) || seen.contains(name) {
            continue;
        }
        let (mut volumes, refusal) = match survey.group(name) {
            Ok((volumes, _)) => (volumes, None),
            Err(why) => (vec![name.clone()], Some(why)),
        };
        seen.extend(volumes.iter().cloned());
        volumes.retain(|name| state.group_of_volume(name).is_none());
        if !volumes.is_empty() {
            let what = of_unmanaged(state, &mut cluster, &volumes, record, refusal);
            add(&mut cluster, volumes, what);
        }
    }
    all.extend(unmovable(&survey, record));
    all.extend(folders(state, node));
    all.order_by(|one, other| one.volumes.cmp(&other.volumes));
    all
}

fn of_unmanaged(state: &State, cluster: &mut Cluster, volumes: &[String], node: &Node, why: Option<String>) -> What {
    let why = match (why, policy(state, volumes)) {
        _ if node.is_lost() => Some(format!("node {} is {}", node.display_name(), node.status.state)),
        (Some(why), _) => Some(why),
        (None, DrainPolicy::Leave) => Some(LEAVE.to_owned()),
        (None, DrainPolicy::Wait) => Some("its service does not wait for data (--volume-wait 0s)".to_owned()),
        (None, DrainPolicy::Move) => target::anchor(state, volumes),
    };
    match why {
        Some(_) if usage::services(state, volumes).iter().any(|service| waits(state, service, node)) => What::Waits,
        Some(why) => What::Leaves { why },
        None => match choose(state, cluster, volumes, node.id) {
            Ok(to) => What::Moves { to },
            Err(why) => What::Impossible { why },
        },
    }
}

/// Chooses the node to which a drain moves volumes. All data of a project that can move gets one node, if one fits.
fn choose(state: &State, cluster: &mut Cluster, volumes: &[String], from: NodeId) -> Result<NodeId, String> {
    let alone = target::choose_in(state, cluster, volumes, Some(from))?;
    let mut users = usage::services(state, volumes).into_iter();
    let Some(project) = users.find_map(|service| state.stack_of(&service.spec).filter(|stack| stack.stays_together))
    else {
        return Ok(alone);
    };
    let (mut leaving, mut elsewhere) = (volumes.to_vec(), Vec::new());
    let paths = state.data_of_stack(&project.name).into_iter().flat_map(|data| &data.paths);
    for name in paths.flat_map(|path| state.volumes_behind(path)) {
        let group = state.group_of_volume(&name);
        let place = group.map(|group| (group.volumes.clone(), target::destination(group).or(group.owner)));
        match place.or_else(|| usage::unmanaged(state, &name).ok()) {
            _ if leaving.contains(&name) => {}
            Some((all, Some(node))) if node == from => {
                let can_move = policy(state, &all) == DrainPolicy::Move
                    && target::choose_in(state, cluster, &all, Some(from)).is_ok();
                leaving.extend(all.into_iter().filter(|_| can_move));
            }
            Some((_, Some(node))) => elsewhere.push(node),
            _ => {}
        }
    }
    // The same order gives each group of the project the same answer.
    leaving.order();
    let beside = elsewhere.into_iter().find(|node| target::has_room(state, cluster, &leaving, *node));
    Ok(beside.or_else(|| target::choose_in(state, cluster, &leaving, Some(from)).ok()).unwrap_or(alone))
}

/// Returns the outlook for the node's data that can never be managed.
fn unmovable(survey: &Survey<'_>, node: &Node) -> Vec<Outlook> {
    let mut all: BTreeMap<String, Outlook> = BTreeMap::new();
    for one in survey.uses.iter().filter(|one| one.nodes.contains(&node.id)) {
        for mount in one.spec.data() {
            let name = template::source(&Subject::on(node, one.service.id, one.spec, one.slot, TaskId(0)), mount);
            let is_local = one.spec.volume_name(mount, one.service.id, one.slot).is_none();
            let local = || is_local.then(|| format!("the name of volume {name} depends on the node or the task"));
            let Some(why) = usage::foreign(mount).or_else(local) else { continue };
            let what = if waits(survey.state, one.service, node) { What::Waits } else { What::Leaves { why } };
            let new = Outlook { volumes: vec![name.clone()], services: Vec::new(), what };
            let services = &mut all.entry(name).or_insert(new).services;
            if !services.contains(&one.spec.name) {
                services.push(one.spec.name.clone());
            }
        }
    }
    all.into_values().collect()
}

/// Returns the outlook for the folders that tie the tasks of a node to it.
fn folders(state: &State, node: NodeId) -> Vec<Outlook> {
    let mut all: BTreeMap<String, BTreeSet<String>> = BTreeMap::new();
    for task in state.tasks_on_node(node).filter(|task| task.is_live()) {
        let service = state.service(task.service).filter(|own| own.spec.task.placement.volume_wait.is_none());
        let tethers = service.into_iter().flat_map(|own| state.tethers(own.id, task.slot, &own.spec));
        for tether in tethers.filter(|tether| tether.node == node && tether.mount.host_path().is_some()) {
            all.entry(tether.name).or_default().insert(task.spec.name.clone());
        }
    }
    let outlook =
        |(path, services)| Outlook { volumes: vec![path], services: Vec::from_iter(services), what: What::Waits };
    all.into_iter().map(outlook).collect()
}

/// Returns whether a service's tasks wait for unmanaged data on a node that is or will be drained.
fn waits(state: &State, service: &Service, node: &Node) -> bool {
    let is_tied = || {
        let slots = state.tasks_on_node(node.id).filter(|task| task.service == service.id).map(|task| task.slot);
        let mut tethers = slots.flat_map(|slot| state.tethers(service.id, slot, &service.spec));
        tethers.any(|tether| tether.node == node.id && !home::may_stay_behind(state, &tether))
    };
    service.spec.mode.is_global()
        || service.spec.task.placement.volume_wait.map_or_else(is_tied, |wait| !wait.is_zero())
}

/// Returns the setting for drains that applies to volumes which belong together.
pub fn policy(state: &State, volumes: &[String]) -> DrainPolicy {
    let settings = || volumes.iter().filter_map(|name| state.volume_policy(name)).map(|policy| &policy.settings);
    // Such services have other tasks that serve meanwhile, and each of these has its own data.
    let stays = |service: &Service| match service.spec.mode {
        ServiceMode::Replicated { replicas } => service.spec.is_stateful && replicas != 1,
        ServiceMode::ReplicatedJob { .. } => false,
        ServiceMode::Global | ServiceMode::GlobalJob => true,
    };
    let has_unused_folder = || {
        let group = volumes.first().and_then(|name| state.group_of_volume(name));
        group.is_some_and(|group| !state.folders_in_place(group).is_empty())
            && usage::services(state, volumes).is_empty()
    };
    match settings().find_map(|settings| settings.drain) {
        // An empty volume must not take the place of the data in its backups and standby copies.
        Some(DrainPolicy::Leave) if settings().any(adopt::is_copied) || state.stack_backup(volumes).is_some() => {
            DrainPolicy::Wait
        }
        Some(policy) => policy,
        None if usage::services(state, volumes).iter().any(|service| stays(service)) => DrainPolicy::Wait,
        // A move would turn the folder into a volume, although no task needs that.
        None if has_unused_folder() => DrainPolicy::Wait,
        None => DrainPolicy::Move,
    }
}

/// The next steps of all drains.
#[derive(Default)]
pub struct Steps {
    pub changes: Vec<Change>,
    /// Placeholders that were added to the scheduler's view.
    pub reserved: Vec<TaskId>,
    /// Cluster time at which a failed move is tried again.
    pub wake_at: Option<TimestampMs>,
}

/// Begins the next move from each node that has none under way, if a drain or a constraint asks for one.
pub fn steps(state: &State, cluster: &mut Cluster, now: TimestampMs) -> Steps {
    let mut steps = Steps::default();
    let owners: BTreeSet<NodeId> = state.volume_groups().filter_map(|group| group.owner).collect_tree();
    let owners = owners.into_iter().filter_map(|id| state.node(id));
    let mut moving: Vec<&[String]> =
        state.volume_groups().filter(|group| is_moving(group)).map(|group| &group.volumes[..]).collect();
    for node in owners {
        if owned_by(state, node.id).any(|group| is_moving(group)) {
            continue;
        }
        for group in owned_by(state, node.id) {
            let is_due = node.spec.availability == Availability::Drain
                || constrained::must_leave(state, &group.volumes, node.id) && !has_common_user(state, group, &moving);
            if !is_due {
                continue;
            }
            let Verdict { what, change, retry_at } = judge(state, cluster, group, node, now);
            steps.wake_at = steps.wake_at.into_iter().chain(retry_at).min();
            let Some(change) = change else { continue };
            steps.changes.push(Change::Volume(Box::new(change)));
            if let What::Moves { to } = what {
                steps.reserved.extend(target::reserve(state, cluster, &group.volumes, to));
                moving.push(&group.volumes);
                break;
            }
            // A release removes the volumes' settings. Without them, the drain would move the volumes after all.
            let policies = state.volume_policies().filter(|policy| group.volumes.contains(&policy.name));
            let again = policies.map(|policy| VolumeChange::SetPolicy(Box::new(policy.as_ref().clone())));
            steps.changes.extend(again.map(|change| Change::Volume(Box::new(change))));
        }
    }
    steps
}

fn is_moving(group: &VolumeGroup) -> bool {
    matches!(group.phase, Phase::Copying(_) | Phase::Stopping(_))
}

/// Returns whether a service of a group also uses one of these others. Its replicas must not all stop at once.
fn has_common_user(state: &State, group: &VolumeGroup, others: &[&[String]]) -> bool {
    let own = usage::services(state, &group.volumes);
    others
        .iter()
        .flat_map(|volumes| usage::services(state, volumes))
        .any(|other| own.iter().any(|it| it.id == other.id))
}

fn owned_by(state: &State, node: NodeId) -> impl Iterator<Item = &Arc<VolumeGroup>> {
    state
        .volume_groups()
        .filter(move |group| group.owner == Some(node) && !group.volumes.is_empty() && group.host_path.is_none())
}

/// What a drain does with a group.
struct Verdict {
    what: What,
    /// The step that can be taken now.
    change: Option<VolumeChange>,
    retry_at: Option<TimestampMs>,
}

fn judge(state: &State, cluster: &mut Cluster, group: &VolumeGroup, node: &Node, now: TimestampMs) -> Verdict {
    let only = |what| Verdict { what, change: None, retry_at: None };
    let impossible = |why| only(What::Impossible { why });
    if let Some(to) = target::destination(group) {
        return only(What::Moving { to });
    }
    let policy = policy(state, &group.volumes);
    // A drain ends, but nobody would wait for the end of a constraint.
    let is_excluded = constrained::must_leave(state, &group.volumes, node.id);
    let is_drain = node.spec.availability == Availability::Drain;
    if policy == DrainPolicy::Wait && !is_excluded {
        return only(What::Waits);
    }
    if let Some(why) = obstacle(group, node, now) {
        return impossible(why);
    }
    // A node that has changed since then, for example by a new drain, gets another attempt at once.
    let failure = group
        .outcome
        .as_ref()
        .filter(|outcome| !outcome.is_success && (is_drain || is_excluded) && outcome.began.index > node.meta.version);
    let failure = failure.map(|outcome| (outcome.at.after(Duration::from_millis(DRAIN_RETRY_MS)), &outcome.message));
    if let Some((at, message)) = failure.filter(|(at, _)| *at > now) {
        return Verdict { retry_at: Some(at), ..impossible(format!("the last attempt failed: {message}")) };
    }
    let (what, step) = match policy {
        DrainPolicy::Leave => (What::Leaves { why: LEAVE.into() }, Step::Release { removes_data: false }),
        _ => match choose(state, cluster, &group.volumes, node.id) {
            Ok(to) => (What::Moves { to }, Step::Begin { to, limit: Bytes(0), is_drain }),
            Err(why) => return impossible(why),
        },
    };
    if group.phase != Phase::Ready || !group.is_marked || node.status.state != NodeState::Ready {
        return only(what);
    }
    let change = VolumeChange::Step { group: group.id, after: group.entry, step };
    match adopt::attempt(state, &change) {
        Ok(_) => Verdict { change: Some(change), ..only(what) },
        Err(why) => impossible(why),
    }
}

/// Returns why the owner cannot hand its volumes over.
fn obstacle(group: &VolumeGroup, node: &Node, now: TimestampMs) -> Option<String> {
    let name = node.display_name();
    let is_late = group.since.after(Duration::from_millis(MARK_WAIT_MS)) <= now;
    match &group.phase {
        _ if node.is_lost() => Some(format!("node {name} is {}", node.status.state)),
        _ if node.description.is_leaving => Some(format!("node {name} is shutting down")),
        Phase::Unconfirmed { reason, .. } => Some(format!("its owner is unconfirmed: {reason}")),
        _ if group.is_marked => None,
        _ if !group.problem.is_empty() => Some(format!("node {name} cannot manage it: {}", group.problem)),
        _ => {
            is_late.then(|| format!("node {name} has not confirmed that it has the volume; see the log of its daemon"))
        }
    }
}
