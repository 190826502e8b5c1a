//! Counts the objects of the cluster, for metrics.

use rswarm_domains::status;
use rswarm_metrics::{Backups, Cluster, LastRuns, ManagedVolume, ServiceTasks};
use rswarm_raft::MemberId as RaftMember;
use rswarm_store::State;
use rswarm_types::node::NodeState;
use rswarm_types::payload::PayloadKind;
use rswarm_types::task_state::TaskState;
use rswarm_types::volume::{BackupStatus, Purpose, VolumeGroup};
use rswarm_types::{NodeId, TimestampMs};

use crate::cluster::core::Core;
use crate::control::services::{Counts, counts};
use rswarm_reconcile::cluster_backup;
use rswarm_reconcile::jobs::runs;
use rswarm_reconcile::volumes::backups;
use rswarm_review::diagnose::Standing;

const NODE_STATES: [NodeState; 4] = [NodeState::Unknown, NodeState::Down, NodeState::Ready, NodeState::Disconnected];

impl Core {
    /// Counts the cluster's objects. Returns `None` on other managers than the leader, so that each object is counted
    /// once, and on a leader without a majority, whose state may be outdated.
    pub fn census(&self) -> Option<Cluster> {
        let snapshot = (self.consensus.leads() && self.consensus.hears_leader()).then(|| self.consensus.local())?;
        let (status, standings) = (self.consensus.engine().status(), self.standings.all());
        let is_reachable = |member: &&RaftMember| {
            **member == status.member
                || standings.get(&rswarm_types::MemberId(member.0)).is_some_and(Standing::is_heard)
        };
        let managers_reachable = status.voters.keys().filter(is_reachable).count();
        let managers_unreachable = status.voters.len() - managers_reachable;
        let certificates = status::certificates(&snapshot.state, snapshot.edge(), self.consensus.wall()).into_iter();
        let certificates = certificates.filter_map(|(name, status)| Some((name.into(), status.validity?.1.0 / 1_000)));
        let certificates = certificates.collect();
        let (state, now, wall) = (&snapshot.state, self.consensus.now(), self.consensus.wall());
        let groups = state.volume_groups().filter(|group| !group.volumes.is_empty());
        let volumes = groups.map(|group| volume(state, group, now, wall)).collect();
        let targets = state.backup_targets().filter(|it| cluster_backup::runner(state, it, NodeId::default()).is_ok());
        let saved = targets.map(|target| {
            let is_overdue = cluster_backup::overdue(state, target, wall).is_some();
            (target.name.clone(), backups_of(&target.cluster, &target.name, is_overdue))
        });
        let backups = saved.collect();
        Some(Cluster { managers_reachable, managers_unreachable, certificates, volumes, backups, ..count(state) })
    }
}

fn volume(state: &State, group: &VolumeGroup, now: TimestampMs, wall: TimestampMs) -> ManagedVolume {
    let settings = state.volume_settings(group);
    let standbys = group.replicas.iter().filter(|replica| replica.purpose == Purpose::Standby);
    let ages = standbys.filter_map(|replica| {
        Some((state.node_name(replica.node), now.since(group.usable_copy(replica.node)?.at).as_secs()))
    });
    ManagedVolume {
        name: group.name.clone(),
        size: group.size.0,
        is_available: group.may_start()
            && group.owner.and_then(|id| state.node(id)).is_some_and(|node| !node.is_lost()),
        kept_copies: group.kept.len() as u64,
        standbys_desired: settings.standby.map_or(0, |standby| standby.copies.into()),
        standby_ages_s: ages.collect(),
        backups: settings
            .backup
            .map(|backup| backups_of(&group.backup, &backup.target, backups::overdue(state, group, wall).is_some())),
    }
}

fn backups_of(status: &BackupStatus, target: &str, is_overdue: bool) -> Backups {
    Backups {
        succeeded_s: status.last_success.as_ref().map(|last| last.wall.0 / 1_000),
        is_failed: status.last.as_ref().is_some_and(|last| !last.error.is_empty()),
        is_overdue,
        is_damaged: status.damage_on(target).is_some(),
    }
}

fn count(state: &State) -> Cluster {
    let mut nodes = NODE_STATES.map(|state| (state, 0));
    for node in state.nodes() {
        nodes.iter_mut().filter(|(state, _)| *state == node.status.state).for_each(|(_, count)| *count += 1);
    }
    let mut tasks = TaskState::ALL.map(|state| (state, 0));
    for task in state.tasks().filter(|task| !task.is_attachment()) {
        tasks.iter_mut().filter(|(state, _)| *state == task.status.state).for_each(|(_, count)| *count += 1);
    }
    let payloads = |kind| state.payloads().filter(|payload| payload.spec.kind == kind).count();
    let services = state.services().map(|service| {
        let Counts { running, desired, .. } = counts(state, service);
        let has_goal = !service.spec.mode.is_job() && !service.removing;
        let runs = runs::of(state, service);
        let desired = desired.saturating_sub(runs.as_ref().map_or(0, |runs| runs.resting));
        let last_runs = runs.map(|runs| LastRuns {
            succeeded_s: runs.succeeded_at.map(|at| at.0 / 1_000),
            failed_s: runs.failed_at.map(|at| at.0 / 1_000),
            is_failed: runs.failed.is_some(),
        });
        ServiceTasks { name: service.spec.name.clone(), running, desired: has_goal.then_some(desired), last_runs }
    });
    Cluster {
        nodes: nodes.map(|(state, count)| (state.to_string(), count)).into(),
        tasks: tasks.map(|(state, count)| (state.to_string(), count)).into(),
        networks: state.networks().count(),
        secrets: payloads(PayloadKind::Secret),
        configs: payloads(PayloadKind::Config),
        services: services.collect(),
        ..Cluster::default()
    }
}

#[cfg(test)]
mod tests {
    use std::time::Duration;

    use rswarm_types::spec::{RestartCondition, ServiceMode};

    use super::*;
    use crate::harness::{Fate, Lab, replicated};

    #[test]
    fn tasks_on_a_lost_node_do_not_count_as_running_and_jobs_have_no_desired_count() {
        let mut lab = Lab::new(2);
        lab.create(50, replicated("web", 2));
        let job = ServiceMode::ReplicatedJob { completions: 1, max_concurrent: 0 };
        lab.create(51, rswarm_types::spec::ServiceSpec { mode: job, ..replicated("backup", 1) });
        lab.settle();
        let counted = count(&lab.state);
        let of = |all: &[(String, usize)], state: &str| all.iter().find(|(name, _)| name == state).map(|(_, n)| *n);
        assert_eq!((of(&counted.nodes, "ready"), of(&counted.nodes, "down")), (Some(2), Some(0)));
        assert_eq!(of(&counted.tasks, "running"), Some(3));
        let web = ServiceTasks { name: "web".into(), running: 2, desired: Some(2), last_runs: None };
        let backup =
            ServiceTasks { name: "backup".into(), running: 1, desired: None, last_runs: Some(LastRuns::default()) };
        assert_eq!(counted.services, [web.clone(), backup]);
        let lost = lab.state.tasks_of_service(rswarm_types::ServiceId(50)).next().unwrap().node.unwrap();
        lab.lose(lost);
        assert_eq!(count(&lab.state).services[0], ServiceTasks { running: 1, ..web });
    }

    #[test]
    fn a_finished_migration_and_a_periodic_service_between_its_runs_lack_no_task_unless_they_failed() {
        for (end, desired) in [(TaskState::Complete, 0), (TaskState::Failed, 1)] {
            let mut lab = Lab::new(1);
            let (mut migration, mut periodic) = (replicated("migrate", 1), replicated("report", 1));
            migration.task.restart.condition = RestartCondition::OnFailure;
            periodic.task.restart.delay = Duration::from_secs(3_600);
            lab.create(50, migration);
            lab.create(51, periodic);
            lab.fate = Box::new(move |_| Fate::Ends(100, end));
            lab.run_for(Duration::from_secs(1));
            let counts: Vec<_> = count(&lab.state).services.iter().map(|s| (s.running, s.desired)).collect();
            assert_eq!(counts, [(0, Some(desired)); 2], "{end}");
        }
    }

    #[test]
    fn the_last_success_of_a_job_outlasts_more_failures_than_the_history_keeps() {
        let mut lab = Lab::new(1);
        let mode = ServiceMode::ReplicatedJob { completions: 2, max_concurrent: 0 };
        let job = lab.create(50, rswarm_types::spec::ServiceSpec { mode, ..replicated("backup", 1) });
        let run = |lab: &mut Lab, end| {
            lab.fate = Box::new(move |_| Fate::Ends(100, end));
            lab.update(job, |spec| spec.task.force_update += 1);
            lab.run_for(Duration::from_secs(60));
            count(&lab.state).services[0].last_runs.expect("it is a job")
        };
        let good = run(&mut lab, TaskState::Complete);
        assert!(good.succeeded_s.is_some() && good.failed_s.is_none() && !good.is_failed, "{good:?}");
        let bad = run(&mut lab, TaskState::Failed);
        assert!(lab.tasks(job).iter().all(|task| task.status.state != TaskState::Complete));
        assert!(bad.succeeded_s == good.succeeded_s && bad.failed_s > bad.succeeded_s && bad.is_failed, "{bad:?}");
        let again = run(&mut lab, TaskState::Complete);
        assert!(again.succeeded_s >= bad.failed_s && again.failed_s == bad.failed_s && !again.is_failed, "{again:?}");
    }
}
