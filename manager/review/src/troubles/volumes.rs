//! Problems of managed volumes and their backups, for `status` and `doctor`. Pure.

use std::time::Duration;

use rswarm_store::State;
use rswarm_types::finding::Code;
use rswarm_types::parse::format_duration;
use rswarm_types::sort::SortExt;
use rswarm_types::volume::Origin;
use rswarm_types::volume::{BackupResult, BackupStatus, KeptCopy, Phase, Purpose, StandbySettings, VolumeGroup};
use rswarm_types::{NodeId, TimestampMs};

use crate::diagnose::{Check, Finding};
use rswarm_reconcile::cluster_backup;
use rswarm_reconcile::volumes::backups::{self, had_nothing_to_save};
use rswarm_reconcile::volumes::requests::{age, time};
use rswarm_reconcile::volumes::usage::Survey;
use rswarm_reconcile::volumes::{adopt, host_paths, steps};

/// Time that a standby copy may take beyond two intervals, and that a new setting may take until it is in effect.
const GRACE: Duration = Duration::from_secs(60);

/// Returns a summary of the managed volumes; empty if there are none.
pub fn summary(state: &State) -> String {
    let (mut all, mut backed_up, mut copied) = (0, 0, 0);
    for group in state.volume_groups() {
        let (settings, count) = (state.volume_settings(group), group.volumes.len());
        all += count;
        if settings.backup.is_some() && group.whole_backup().is_some() {
            backed_up += group.volumes.iter().filter(|name| !state.is_left_out(name)).count();
        }
        copied += settings.standby.map_or(0, |_| count);
    }
    if all == 0 {
        String::new()
    } else {
        format!("{all} managed, {backed_up} with backups, {copied} with standby copies")
    }
}

/// Returns all problems. `now` is the cluster time.
pub fn all(state: &State, now: TimestampMs, wall: TimestampMs) -> Vec<Finding> {
    let mut groups: Vec<_> = state.volume_groups().filter(|group| !group.volumes.is_empty()).collect();
    groups.order_by(|one, other| one.volumes.cmp(&other.volumes));
    let mut found: Vec<Finding> = groups.into_iter().flat_map(|group| of_group(state, group, now, wall)).collect();
    // The record of removed volumes stays for their kept copies.
    let removed = state.volume_groups().filter(|group| group.volumes.is_empty());
    found.extend(removed.flat_map(|group| kept_copies(state, group)));
    if state.volume_policies().next().is_some() {
        let survey = Survey::of(state);
        for (name, _) in survey.places().filter(|(name, _)| state.group_of_volume(name).is_none()) {
            let settings = state.volume_policy(name).map(|policy| &policy.settings);
            if settings.is_some_and(|settings| settings.backup.is_some() || settings.standby.is_some())
                && let Err(why) = survey.group(name)
            {
                let problem = format!("volume {name} gets no backups and no standby copies: {why}");
                let advice = "give each replica its own volume with --stateful, or keep the tasks on one node".into();
                found.push(finding(Code::VolumeUnmanageable, &format!("volume {name}"), true, problem, advice));
            }
        }
    }
    for target in state.backup_targets() {
        let name = &target.name;
        let object = format!("backup target {name}");
        if let Some(damage) = target.cluster.damage_on(name) {
            let problem = format!("the backups of the cluster in {name} are damaged: {}", damage.message);
            let advice = format!("repair the repository with restic, and then: rswarm backup-target save {name}");
            found.push(finding(Code::BackupDamaged, &object, true, problem, advice));
        }
        if target.is_paused {
            let problem = format!("backup target {name} is paused, so no backup runs");
            found.push(finding(
                Code::BackupPaused,
                &object,
                false,
                problem,
                format!("rswarm backup-target resume {name}"),
            ));
        } else if let Some((problem, advice)) = backups::gone_node(state, target) {
            found.push(finding(Code::BackupNodeGone, &object, true, problem, advice));
        } else if cluster_backup::runner(state, target, NodeId::default()).is_ok() {
            let again = format!("remove the cause, and try again: rswarm backup-target save {name}");
            if let Some(last) = target.cluster.last.as_ref().filter(|last| !last.error.is_empty()) {
                let what = if last.snapshot.is_empty() { "failed" } else { "was stored, but had an error" };
                let problem = format!("the backup of the cluster to {name} {what}: {}", last.error);
                found.push(finding(Code::BackupFailed, &object, last.snapshot.is_empty(), problem, again.clone()));
            }
            if let Some(why) =
                cluster_backup::overdue(state, target, wall).filter(|_| !has_only_failed(&target.cluster))
            {
                let problem = format!("the backup of the cluster to {name} is overdue: {why}");
                found.push(finding(Code::BackupOverdue, &object, true, problem, again));
            }
        }
    }
    found.extend(unsaved_cluster(state));
    found.order_by_key(|finding| !finding.is_fault);
    found
}

/// Reports a cluster that has backup targets, but none for its own state.
fn unsaved_cluster(state: &State) -> Option<Finding> {
    // A node that has left may have been a manager, and its target has a finding of its own.
    state.backup_targets().find(|target| backups::gone_node(state, target).is_none())?;
    if state.backup_targets().any(|target| cluster_backup::runner(state, target, NodeId::default()).is_ok()) {
        return None;
    }
    let problem = "no backup target has the cluster's services and secrets: a folder on a worker gets only volumes";
    let advice = "add a target that is a bucket or a manager's folder; until then, often run: rswarm backup save FILE";
    Some(finding(Code::ClusterUnsaved, "cluster", false, problem.into(), advice.into()))
}

/// Returns whether all backups so far have failed. `backup-failed` then says all that `backup-overdue` would.
fn has_only_failed(status: &BackupStatus) -> bool {
    status.last_success.is_none() && status.last.as_ref().is_some_and(|last| !last.error.is_empty())
}

fn finding(code: Code, object: &str, is_fault: bool, problem: String, advice: String) -> Finding {
    Finding { code, check: Check::Volumes, object: object.into(), is_fault, nodes: Vec::new(), problem, advice }
}

pub fn of_group(state: &State, group: &VolumeGroup, now: TimestampMs, wall: TimestampMs) -> Vec<Finding> {
    let name = group.volumes.first().unwrap_or(&group.name);
    let (settings, inspect) = (state.volume_settings(group), format!("rswarm volume inspect {name}"));
    let mut found = Vec::new();
    let mut add = |code, is_fault, problem: String, advice: String| {
        let nodes = group.owner.map(|owner| state.node_name(owner)).into_iter().collect();
        let problem = format!("volume {}: {problem}", group.volumes.join(", "));
        found.push(Finding { nodes, ..finding(code, &format!("volume {name}"), is_fault, problem, advice) });
    };
    let is_up = group.owner.and_then(|owner| state.node(owner)).is_some_and(|node| !node.is_lost());
    if let Some(why) = steps::obstacle(state, group) {
        let (code, is_fault) = match group.phase {
            Phase::Releasing { .. } => (Code::VolumeReleasing, false),
            _ if !is_up || !group.may_start() => (Code::VolumeUnavailable, true),
            _ if !group.problem.is_empty() => (Code::VolumeError, true),
            _ => (Code::StandbyMissing, false),
        };
        add(code, is_fault, why, inspect.clone());
    }
    // When the former owner returns, the finding about its kept copy follows this one.
    if let (Origin::Promoted { .. }, Some(outcome)) = (&group.origin, &group.outcome) {
        let mut holders = state.locations_of(name).filter_map(|location| state.node(location.node));
        if let Some(former) = holders.find(|node| node.is_lost() && node.status.since <= outcome.at) {
            let node = former.display_name();
            let problem = format!("it has failed over to a copy, which lacks the last writes on {node}");
            add(Code::DataLeftBehind, false, problem, format!("start {node} to read them, or remove that node"));
        }
    }
    if !group.failed_restore.is_empty() {
        let advice = format!("repeat the restore; or dismiss this: rswarm volume move --cancel {name}");
        add(Code::OperationFailed, false, format!("its last restore failed: {}", group.failed_restore), advice);
    }
    let again = format!("remove the cause, and try again: rswarm volume backup {name}");
    if let Some(host) = group.host_path.as_ref().filter(|_| state.lacks_backup_setting(group)) {
        let (why, advice) = host_paths::needed_setting();
        add(Code::BackupFailed, true, format!("{} has no backup, because {why}", host.path), advice.to_owned());
    }
    let is_failure = |last: &&BackupResult| !last.error.is_empty() && !had_nothing_to_save(state, group, last);
    if let Some(last) = group.backup.last.as_ref().filter(|_| settings.backup.is_some()).filter(is_failure) {
        let what = if last.snapshot.is_empty() { "failed" } else { "was stored, but had an error" };
        let problem = format!("the backup of {} {what}: {}", time(last.wall), last.error);
        add(Code::BackupFailed, last.snapshot.is_empty(), problem, again.clone());
    }
    if let Some(damage) = settings.backup.as_ref().and_then(|backup| group.backup.damage_on(&backup.target)) {
        let problem = format!("its backups in {} are damaged: {}", damage.target, damage.message);
        let advice = format!("repair the repository with restic, and then: rswarm volume backups --verify {name}");
        add(Code::BackupDamaged, true, problem, advice);
    }
    if let Some(why) = backups::overdue(state, group, wall).filter(|_| !has_only_failed(&group.backup)) {
        add(Code::BackupOverdue, true, format!("its backup is overdue: {why}"), again);
    }
    let is_settled = is_up && group.phase == Phase::Ready;
    if let Some(wanted) = settings.standby.as_ref().filter(|_| is_settled) {
        for problem in outdated(state, group, wanted, now) {
            add(Code::StandbyOutdated, false, problem, inspect.clone());
        }
    }
    if settings.failover.is_some()
        && is_settled
        && let Some(why) = super::redundancy::unusable_standby(state, group)
    {
        let advice = "give the services room on a second node that meets their constraints".into();
        add(Code::StandbyUnusable, false, format!("no standby could take over: {why}"), advice);
    }
    let limit = settings.pause_limit();
    if let Some(pause) = group.pause.filter(|pause| *pause > limit / 2 && adopt::is_copied(&settings)) {
        let (pause, limit) = (pause.as_secs_f64(), format_duration(limit));
        let problem = format!("the last copy froze its tasks for {pause:.2}s, and copies fail at {limit}");
        let advice = format!("keep the volumes on btrfs, or: rswarm volume update --max-pause DURATION {name}");
        add(Code::PauseLong, false, problem, advice);
    }
    if settings.failover.is_some() && is_settled && !group.has_lease && now.since(group.since) > GRACE {
        let problem = "automatic failover is not in effect, because its node has not confirmed the lease".into();
        add(Code::FailoverInactive, false, problem, inspect);
    }
    found.extend(kept_copies(state, group));
    found
}

fn kept_copies(state: &State, group: &VolumeGroup) -> Vec<Finding> {
    let of_copy = |kept: &KeptCopy| {
        let (id, node, name) =
            (kept.id.short(), state.node_name(kept.node), kept.volumes.first().unwrap_or(&group.name));
        let (volumes, KeptCopy { wall, size, reason, .. }) = (kept.volumes.join(", "), kept);
        let problem = format!("volume {volumes}: {node} has the kept copy {id} of {} ({size}): {reason}", time(*wall));
        let advice = format!(
            "read it: rswarm volume restore --kept {id} --as NAME {name}; delete it: rswarm volume rm --kept {id}"
        );
        Finding { nodes: vec![node], ..finding(Code::KeptCopy, &format!("volume {name}"), false, problem, advice) }
    };
    group.kept.iter().filter(|kept| !kept.is_removing).map(of_copy).collect()
}

/// Describes the standbys of a group that are outdated, or whose last copy has failed.
fn outdated(state: &State, group: &VolumeGroup, wanted: &StandbySettings, now: TimestampMs) -> Vec<String> {
    let mut found = Vec::new();
    for replica in group.replicas.iter().filter(|replica| replica.purpose == Purpose::Standby) {
        let copy = group.usable_copy(replica.node);
        let is_old = copy.is_some_and(|copy| now.since(copy.at) > wanted.every.saturating_mul(2).saturating_add(GRACE));
        if is_old || !replica.problem.is_empty() {
            let has = copy.map_or_else(|| "has no copy yet".into(), |copy| format!("is {} old", age(copy.at, now)));
            let why = match replica.problem.as_str() {
                "" => format!("its interval is {}", format_duration(wanted.every)),
                problem => format!("the last copy failed: {problem}"),
            };
            found.push(format!("the standby on {} {has}; {why}", state.node_name(replica.node)));
        }
    }
    found
}

#[cfg(test)]
mod tests {
    use rswarm_types::volume::{CopyLabel, Replica};

    use super::*;
    use crate::harness::Lab;

    #[test]
    fn a_standby_is_reported_a_minute_after_two_intervals() {
        let lab = Lab::new(2);
        let replica = Replica { node: NodeId(3), copy: Some(CopyLabel::default()), ..Replica::default() };
        let group = VolumeGroup { owner: Some(NodeId(2)), replicas: vec![replica], ..VolumeGroup::default() };
        let told = |now| outdated(&lab.state, &group, &StandbySettings::new(1), TimestampMs(now));
        assert!(told(180_000).is_empty());
        assert_eq!(told(181_000), ["the standby on n3 is 3m1s old; its interval is 1m0s"]);
    }

    #[test]
    fn a_target_on_a_worker_saves_no_cluster_and_needs_its_node() {
        use rswarm_types::command::Body;
        use rswarm_types::volume::{BackupTarget, VolumeChange};

        let mut lab = Lab::new(1);
        assert!(unsaved_cluster(&lab.state).is_none());
        for (node, is_unsaved) in [(Some(NodeId(2)), true), (None, false)] {
            let target = BackupTarget { name: "far".into(), url: "/backups".into(), node, ..BackupTarget::default() };
            assert!(backups::gone_node(&lab.state, &target).is_none());
            lab.run(Body::Volume(Box::new(VolumeChange::SetTarget(Box::new(target))))).unwrap();
            assert_eq!(unsaved_cluster(&lab.state).is_some(), is_unsaved);
        }
        let orphan = BackupTarget { node: Some(NodeId(9)), ..BackupTarget::default() };
        assert!(backups::gone_node(&lab.state, &orphan).is_some());
    }
}
