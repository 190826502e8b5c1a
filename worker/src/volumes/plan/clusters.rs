//! Decides what the marks and copies from another cluster are worth. Pure.
//!
//! All clusters that are restored from one backup have the same groups, and a later era than the original. Their
//! entries therefore say nothing about whose data is newer.

use rswarm_types::ClusterId;
use rswarm_types::volume::{CopyId, CopyLabel, EntryId, Mark, MarkRole, VolumeGroup, VolumeReport};

use super::{Change, Holding, Plan, changing};

/// Plans the next step that makes another cluster's mark one of `cluster`. No other plan may see that mark.
pub fn plan_arrival(cluster: ClusterId, group: &VolumeGroup, holding: &Holding) -> Option<Plan> {
    let mut mark = holding.mark.as_ref().filter(|mark| is_foreign(mark, cluster))?.clone();
    // Only an original cluster has era 0. The record's eras are those of this cluster or an ancestor.
    let is_inherited =
        |id: CopyId| [0, group.owned_since.era, group.sent.owned_since.era].contains(&id.owned_since.era);
    // The copy goes first, because only the mark tells where it is from.
    if holding.copy.is_some_and(|copy| !is_inherited(copy.id)) {
        return Some(changing(Change::KeepCopy));
    }
    let mut kills = Vec::new();
    if !is_inherited(mark.sent) {
        (mark.sent, mark.entry.index) = (CopyId::default(), 0);
        if mark.role != MarkRole::Standby {
            // Only a user confirms a sealed mark.
            mark.role = MarkRole::Sealed;
            kills.clone_from(&mark.volumes);
        }
    }
    // The other cluster's era does not supersede this cluster's orders.
    if mark.entry.era > group.entry.era {
        mark.entry = EntryId { index: 0, ..group.entry };
    }
    Some(Plan { kills, ..changing(Change::Mark(mark)) })
}

/// Prepares a report for the managers of `cluster`. Until [`plan_arrival`] has judged the data from another cluster,
/// the report only says that it exists, so that the node gets the record and outdates no other node.
pub fn for_managers(cluster: ClusterId, mut report: VolumeReport) -> VolumeReport {
    if let Some(mark) = &mut report.mark {
        if is_foreign(mark, cluster) {
            mark.sent = CopyId::default();
            report.copy = report.copy.map(|copy| CopyLabel { id: CopyId::default(), is_unpaused: true, ..copy });
        }
        mark.cluster = None;
    }
    report
}

impl Plan {
    /// Names the cluster in the mark that the plan writes.
    pub fn written_by(mut self, cluster: ClusterId) -> Self {
        if let Some(Change::Mark(mark) | Change::Seal(mark) | Change::TakeOver(mark, _) | Change::StepDown(mark, _)) =
            &mut self.change
        {
            mark.cluster = Some(cluster);
        }
        self
    }
}

fn is_foreign(mark: &Mark, cluster: ClusterId) -> bool {
    mark.cluster.is_some_and(|writer| writer != cluster)
}
