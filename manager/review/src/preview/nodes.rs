//! The nodes of a trial. They do at once what the state tells them, and never fail. Nodes that are down do nothing.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;

use rswarm_types::command::Body;
use rswarm_types::image_fetch::ImageFetch;
use rswarm_types::task::{Task, TaskStatus};
use rswarm_types::task_state::{DesiredState, TaskState};
use rswarm_types::volume::{
    CopyId, CopyLabel, Mark, MarkRole, Phase, Progress, Step, VolumeChange, VolumeGroup, VolumeReport, Work,
};
use rswarm_types::{NodeId, TaskId};

use super::trial::Trial;
use rswarm_reconcile::volumes::usage;

/// Reports the next state of each of these tasks that has one.
pub(super) fn report_tasks(trial: &mut Trial, tasks: &BTreeSet<TaskId>) {
    let mut reports: BTreeMap<NodeId, Vec<_>> = BTreeMap::new();
    for task in tasks.iter().filter_map(|id| trial.state.task(*id)) {
        if let (Some(node), Some(state)) = (task.node, next_state(trial, task)) {
            let status =
                TaskStatus { state, sandbox_gone: state.is_terminal(), at: trial.now, ..TaskStatus::default() };
            reports.entry(node).or_default().push((task.id, status));
        } else if let (Some(node), Some(next)) = (task.node, trial.state.next_image(task)) {
            let fetch = Some(Box::new(ImageFetch { image: next.image, since: next.since, ..ImageFetch::default() }));
            if fetch != task.status.fetch {
                reports.entry(node).or_default().push((task.id, TaskStatus { fetch, ..task.status.clone() }));
            }
        }
    }
    for (node, statuses) in reports {
        if let Some(epoch) = session(trial, node) {
            // The state refuses no report.
            let _ = trial.apply(Body::Report { node, epoch, statuses });
        }
    }
}

fn next_state(trial: &Trial, task: &Task) -> Option<TaskState> {
    let state = task.status.state;
    if state < TaskState::Assigned || task.status.sandbox_gone || task.is_attachment() {
        return None;
    }
    let is_current = || trial.state.service(task.service).is_some_and(|s| s.spec_version == task.spec_version);
    match task.desired {
        _ if state.is_terminal() => Some(state),
        DesiredState::Shutdown | DesiredState::Remove => Some(TaskState::Shutdown),
        DesiredState::Ready => (state < TaskState::Ready).then_some(TaskState::Ready),
        DesiredState::Running if state < TaskState::Running => Some(TaskState::Running),
        DesiredState::Running => {
            (trial.completing.contains(&task.service) && is_current()).then_some(TaskState::Complete)
        }
    }
}

/// Takes each move or release of volumes one phase further.
pub(super) fn move_volumes(trial: &mut Trial) {
    let has_work = |group: &&Arc<VolumeGroup>| group.phase != Phase::Ready || !group.is_marked;
    let groups: Vec<Arc<VolumeGroup>> = trial.state.volume_groups().filter(has_work).cloned().collect();
    for group in groups {
        let Some(owner) = group.owner else { continue };
        let (owned_since, entry) = (group.owned_since, group.entry);
        match &group.phase {
            Phase::Ready if group.problem.is_empty() => {
                let sent = CopyId { owned_since, number: 0 };
                let mark = Some(Mark { group: group.id, role: MarkRole::Owner, entry, sent, ..Mark::default() });
                report(trial, &group, owner, VolumeReport { mark, ..VolumeReport::default() });
            }
            Phase::Copying(moving) => {
                for node in [owner, moving.to] {
                    let work = Some((moving.began, Work::Done(Progress::default())));
                    report(trial, &group, node, VolumeReport { work, ..VolumeReport::default() });
                }
                step(trial, &group, Step::Stop);
            }
            Phase::Stopping(moving) if group.volumes.iter().all(|name| usage::users(&trial.state, name).is_empty()) => {
                let id = CopyId { owned_since, number: group.sent.number + 1 };
                let copy = Some(CopyLabel { id, seal: Some(entry), ..CopyLabel::default() });
                report(trial, &group, moving.to, VolumeReport { copy, ..VolumeReport::default() });
                step(trial, &group, Step::Switch);
            }
            Phase::Releasing { .. } => {
                for node in &group.holders {
                    report(trial, &group, *node, VolumeReport::default());
                }
            }
            _ => {}
        }
    }
}

fn report(trial: &mut Trial, group: &VolumeGroup, node: NodeId, report: VolumeReport) {
    let Some(epoch) = session(trial, node) else { return };
    let kept = group.kept.iter().filter(|kept| kept.node == node).cloned().collect();
    let reports = vec![VolumeReport { group: group.id, seen: group.entry, kept, ..report }];
    // The state refuses no report.
    let _ = trial.apply(Body::Volume(Box::new(VolumeChange::Report { node, epoch, reports })));
}

fn step(trial: &mut Trial, group: &VolumeGroup, step: Step) {
    // The state refuses the step if one of the nodes is down. The group then stays in its phase, as it really would.
    let _ = trial.apply(Body::Volume(Box::new(VolumeChange::Step { group: group.id, after: group.entry, step })));
}

/// Returns the number of a node's session, unless the node is down.
fn session(trial: &Trial, node: NodeId) -> Option<u64> {
    trial.state.node(node).filter(|node| !node.is_lost()).map(|node| node.session_epoch)
}
