//! Decides when and where the cluster is saved to a backup target.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;
use std::time::Duration;

use rswarm_store::State;
use rswarm_types::limits::BACKUP_RUN_MS;
use rswarm_types::spec::{ClusterSpec, NetworkSpec, Role, ServiceSpec};
use rswarm_types::volume::{BackupStatus, BackupTarget, VolumePolicy};
use rswarm_types::{NodeId, TimestampMs};

use super::{LocalImage, local_images};

/// Time between two backups if nothing changes.
const EVERY: Duration = Duration::from_secs(24 * 3_600);
/// Time from a change to its backup. Related changes usually follow within it.
const AFTER_CHANGE: Duration = Duration::from_secs(60);
/// Minimum time between two backups that changes cause.
const PAUSE_MIN: Duration = Duration::from_secs(300);
/// Time after which a backup with an error is repeated.
const RETRY_AFTER: Duration = Duration::from_secs(600);
/// Time by which a backup may be late.
const GRACE: Duration = Duration::from_secs(3_600);

/// What users have set. Unlike the rest of the state, it does not change by itself.
#[derive(Clone, PartialEq, Eq)]
struct Settings {
    cluster: Option<ClusterSpec>,
    services: Vec<Arc<ServiceSpec>>,
    networks: Vec<NetworkSpec>,
    /// The version of each secret and config.
    payloads: Vec<u64>,
    policies: Vec<Arc<VolumePolicy>>,
    /// The volumes and the owner of each group.
    groups: Vec<(Vec<String>, Option<NodeId>)>,
    /// A restored cluster rejects the nodes that its backup lacks.
    nodes: Vec<NodeId>,
    targets: Vec<BackupTarget>,
    images: BTreeSet<LocalImage>,
}

impl Settings {
    fn of(state: &State) -> Self {
        let without_status = |target: &Arc<BackupTarget>| BackupTarget {
            cluster: BackupStatus::default(),
            ..BackupTarget::clone(target)
        };
        Self {
            cluster: state.cluster().map(|cluster| cluster.spec.clone()),
            services: state.services().map(|service| Arc::clone(&service.spec)).collect(),
            networks: state.networks().map(|network| network.spec.clone()).collect(),
            payloads: state.payloads().map(|payload| payload.meta.version).collect(),
            policies: state.volume_policies().cloned().collect(),
            groups: state.volume_groups().map(|group| (group.volumes.clone(), group.owner)).collect(),
            nodes: state.nodes().map(|node| node.id).collect(),
            targets: state.backup_targets().map(without_status).collect(),
            images: local_images(state),
        }
    }
}

/// What one manager knows about the settings in its last backups. It takes unknown settings for changed ones, so a
/// change is also saved if the leader fails right after it.
#[derive(Default)]
pub struct Watch {
    saved: BTreeMap<String, Settings>,
    /// For each target, since when its last backup is known to be outdated.
    changed: BTreeMap<String, TimestampMs>,
    /// The resumed targets on which a backup has begun since.
    claimed: BTreeSet<String>,
}

impl Watch {
    /// Returns whether a backup to this target should start now.
    pub fn is_due(&mut self, state: &State, target: &BackupTarget, wall: TimestampMs) -> bool {
        if target.is_paused || target.cluster.running.is_some() {
            return false;
        }
        let name = &target.name;
        // Another cluster goes on saving there until it sees a backup of this one.
        if !target.is_claimed {
            self.claimed.remove(name);
        } else if !self.claimed.contains(name) {
            return true;
        }
        if !self.changed.contains_key(name) && self.saved.get(name).is_none_or(|saved| *saved != Settings::of(state)) {
            self.changed.insert(name.clone(), wall);
        }
        // If the clock was set back, the next run would otherwise be far away.
        wall.after(GRACE) < target.cluster.scheduled_from
            || next_run(&target.cluster, self.changed.get(name).copied()) <= wall
    }

    /// Notes that a backup of this state has begun. If it fails, it is repeated anyway.
    pub fn begin(&mut self, state: &State, target: &str) {
        self.saved.retain(|name, _| state.backup_target(name).is_some());
        self.saved.insert(target.to_owned(), Settings::of(state));
        self.changed.remove(target);
        self.claimed.insert(target.to_owned());
    }
}

fn next_run(status: &BackupStatus, changed: Option<TimestampMs>) -> TimestampMs {
    let Some(last) = &status.last else { return TimestampMs(0) };
    let regular = status.scheduled_from.after(if last.error.is_empty() { EVERY } else { RETRY_AFTER });
    let early = changed.map(|at| at.after(AFTER_CHANGE).max(status.scheduled_from.after(PAUSE_MIN)));
    early.map_or(regular, |early| early.min(regular))
}

fn is_manager(state: &State, node: NodeId) -> bool {
    state.node(node).is_some_and(|node| node.membership.role == Role::Manager)
}

/// Returns the manager that saves the cluster to a target: the one with its folder, or else `manager`.
///
/// # Errors
/// Returns the reason if the folder is not on a manager.
pub fn runner(state: &State, target: &BackupTarget, manager: NodeId) -> Result<NodeId, String> {
    match target.node {
        Some(node) if !is_manager(state, node) => Err(format!(
            "its folder is on node {}, which is no manager and must not read the cluster's secrets",
            state.node_name(node)
        )),
        node => Ok(node.unwrap_or(manager)),
    }
}

/// Returns why the running backup to a target must end without a result.
pub fn obstacle(state: &State, target: &BackupTarget) -> Option<String> {
    let run = target.cluster.running.as_ref()?;
    if target.is_paused {
        Some("the backup target was paused".to_owned())
    } else if !is_manager(state, run.node) || state.node(run.node).is_some_and(|node| node.is_lost()) {
        Some(format!("node {} is down or no longer a manager", state.node_name(run.node)))
    } else if state.now().since(run.since) > Duration::from_millis(BACKUP_RUN_MS) {
        Some(format!("the backup took longer than {} hours", BACKUP_RUN_MS / 3_600_000))
    } else {
        None
    }
}

/// Returns why a target lacks a backup of the cluster that it should have by now.
pub fn overdue(state: &State, target: &BackupTarget, wall: TimestampMs) -> Option<String> {
    runner(state, target, NodeId::default()).ok().filter(|_| !target.is_paused)?;
    let status = &target.cluster;
    match &status.last_success {
        Some(success) => {
            let age = wall.since(success.wall);
            (age > EVERY + GRACE).then(|| format!("the last backup is {} h old", age.as_secs() / 3_600))
        }
        None => {
            let is_slow = status.running.is_some() && wall.since(status.scheduled_from) > GRACE;
            (status.last.is_some() || is_slow).then(|| "no backup has succeeded yet".to_owned())
        }
    }
}

#[cfg(test)]
mod tests {
    use rswarm_types::volume::BackupResult;

    use super::*;
    use crate::harness::{Lab, MANAGER, replicated};

    fn minute(minute: u64) -> TimestampMs {
        TimestampMs(minute * 60_000)
    }

    /// Returns a target whose last backup succeeded at minute 0.
    fn saved() -> BackupTarget {
        let last = Some(BackupResult { snapshot: "a".into(), ..BackupResult::default() });
        let cluster = BackupStatus { last_success: last.clone(), last, ..BackupStatus::default() };
        BackupTarget { name: "offsite".into(), cluster, ..BackupTarget::default() }
    }

    #[test]
    fn changed_settings_are_saved_after_a_minute_and_changed_tasks_after_a_day() {
        let (mut lab, mut watch, target) = (Lab::new(2), Watch::default(), saved());
        assert!(watch.is_due(&lab.state, &BackupTarget::default(), minute(0)), "a new target");
        lab.create(50, replicated("web", 2));
        watch.begin(&lab.state, &target.name);
        lab.settle();
        assert_eq!([9, 1_439, 1_440].map(|at| watch.is_due(&lab.state, &target, minute(at))), [false, false, true]);
        lab.create(51, replicated("db", 1));
        assert_eq!([20, 21].map(|at| watch.is_due(&lab.state, &target, minute(at))), [false, true]);
        assert!(!watch.is_due(&lab.state, &BackupTarget { is_paused: true, ..saved() }, minute(21)));
        assert_eq!(next_run(&target.cluster, Some(minute(1))), minute(5));
    }

    #[test]
    fn a_new_node_is_saved_after_a_minute() {
        let (grown, mut watch, target) = (Lab::new(2).state, Watch::default(), saved());
        watch.begin(&Lab::new(1).state, &target.name);
        assert_eq!([20, 21].map(|at| watch.is_due(&grown, &target, minute(at))), [false, true]);
    }

    #[test]
    fn a_folder_on_a_worker_gets_no_backup_and_none_is_overdue() {
        let state = Lab::new(2).state;
        let on = |node| BackupTarget { node: Some(node), ..saved() };
        assert_eq!(runner(&state, &on(MANAGER), NodeId(9)), Ok(MANAGER));
        assert!(runner(&state, &on(NodeId(2)), MANAGER).is_err());
        let late = |node, at| overdue(&state, &on(node), minute(at)).is_some();
        assert_eq!([late(MANAGER, 1_500), late(MANAGER, 1_501), late(NodeId(2), 1_501)], [false, true, false]);
    }
}
