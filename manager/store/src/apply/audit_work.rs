//! Follows the work that goes on after its command, and writes its result into the command's entry of the audit log.

use std::sync::Arc;

use rswarm_types::TimestampMs;
use rswarm_types::access::audit::{AuditEntry, Work, WorkKind};
use rswarm_types::command::Body;
use rswarm_types::volume::{BackupStatus, OperationPhase, Step, VolumeChange};

use crate::state::State;

const REPLACED: &str = "another command ended it";

/// Returns the work that a command begins.
pub(super) fn begun_by(body: &Body) -> Option<Work> {
    let Body::Volume(change) = body else { return None };
    let (kind, group) = match &**change {
        VolumeChange::Step { group, step, .. } => match step {
            Step::Begin { .. } | Step::BeginRestore { .. } | Step::Revoke { .. } => (WorkKind::Transfer, Some(*group)),
            Step::StartBackup { .. } => (WorkKind::Backup, Some(*group)),
            _ => return None,
        },
        VolumeChange::BeginOperation(_) => (WorkKind::Operation, None),
        VolumeChange::AskRound { .. } => (WorkKind::StackBackup, None),
        VolumeChange::ClusterBackup { result: None, .. } => (WorkKind::ClusterBackup, None),
        _ => return None,
    };
    Some(Work { kind, group, ..Work::default() })
}

impl State {
    /// Completes the entries whose work has ended, and returns them.
    pub(super) fn record_results(&mut self, wall: TimestampMs) -> Vec<Arc<AuditEntry>> {
        let completed = |entry: &Arc<AuditEntry>| {
            let work = entry.work.as_ref()?;
            let work = Work { ended: Some(wall), failure: self.failure_of(entry, work)?, ..*work };
            Some(AuditEntry { work: Some(work), ..AuditEntry::clone(entry) })
        };
        let open = self.indexes.audit_open.iter().filter_map(|index| self.audit_entry(*index));
        Vec::from_iter(open.filter_map(completed)).into_iter().map(|entry| self.add_to_audit_log(entry)).collect()
    }

    /// Returns why some work has failed. Empty = it has succeeded; `None` = it goes on.
    fn failure_of(&self, entry: &AuditEntry, work: &Work) -> Option<String> {
        let (began, name) = (entry.index, &entry.note.object);
        let group = work.group.and_then(|id| self.volume_group(id));
        let result = match work.kind {
            WorkKind::Transfer => group.map(|group| match &group.outcome {
                _ if group.began().is_some_and(|own| own.index == began) => None,
                Some(own) if own.began.index != began => Some(REPLACED.into()),
                Some(own) => Some(if own.is_success { String::new() } else { own.message.clone() }),
                None => Some(REPLACED.into()),
            }),
            WorkKind::Backup => group.map(|group| backup_error(&group.backup, began)),
            WorkKind::ClusterBackup => self.backup_target(name).map(|target| backup_error(&target.cluster, began)),
            WorkKind::Operation => {
                self.stack(name).and_then(|stack| stack.operation.as_ref()).map(|own| match own.phase {
                    _ if own.began.index != began => Some(REPLACED.into()),
                    _ if own.is_open() => None,
                    OperationPhase::Failed if own.failure.is_empty() => Some("a user cancelled it".into()),
                    _ => Some(own.failure.clone()),
                })
            }
            WorkKind::StackBackup => self.stack(name).map(|stack| {
                let mut groups = self.protected_groups(stack);
                groups.retain(|group| !group.is_newer_than(began));
                let mut errors = Vec::from_iter(groups.is_empty().then(|| "no data was ready for a backup".to_owned()));
                for group in groups {
                    let error = backup_error(&group.backup, began)?;
                    errors.extend((!error.is_empty()).then(|| format!("volume {}: {error}", group.name)));
                }
                Some(errors.join("\n"))
            }),
        };
        result.unwrap_or_else(|| Some("its object was removed".into()))
    }
}

/// Returns the error of the latest backup that has ended, unless it began before this log index.
fn backup_error(status: &BackupStatus, began: u64) -> Option<String> {
    status.last.as_ref().filter(|last| last.entry.index >= began).map(|last| last.error.clone())
}
