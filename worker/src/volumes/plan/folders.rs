//! Adds the folders in place to an owner's plan. Pure.

use rswarm_types::NodeId;
use rswarm_types::volume::{FolderInPlace, Mark, MarkRole, Phase, VolumeOrders};

use super::{Change, Holding, Job, Plan, Source, changing, owners_mark, plan};

/// Plans for a group in the node's orders, including its folders in place.
pub fn plan_with_folders(node: NodeId, orders: &VolumeOrders, holding: &Holding) -> Plan {
    let group = &orders.group;
    let mut plan = plan(node, group, holding);
    let is_settled = !matches!(group.phase, Phase::Unconfirmed { .. } | Phase::Releasing { .. });
    if group.owner != Some(node) || !is_settled || plan.is_outdated || !plan.doubt.is_empty() {
        return plan;
    }
    let own = owners_mark(holding);
    let in_place = next_folders(orders, own);
    let has_places = matches!(&group.phase, Phase::Restoring(restore) if !restore.places.is_empty());
    match (&mut plan.change, own) {
        (Some(Change::Mark(mark) | Change::Seal(mark)), _) => mark.in_place = in_place,
        (Some(Change::TakeOver(mark, Source::Restored(_))), _) => mark.in_place.clone_from(&orders.in_place),
        (None, Some(own)) if own.role == MarkRole::Owner && own.in_place != in_place => {
            return Plan { lease: plan.lease, ..changing(Change::Mark(Mark { in_place, ..own.clone() })) };
        }
        (None, Some(own)) if own.role == MarkRole::Sealed && (has_places || !orders.in_place.is_empty()) => {
            for job in &mut plan.jobs {
                if let Job::Restore { began } = *job
                    && holding.restored == Some(began)
                {
                    *job = Job::SaveFolders { began };
                }
            }
        }
        _ => {}
    }
    plan
}

/// Returns the folders for the next mark. The orders add folders and correct their paths. A folder that they lack stays
/// in the mark until a real volume has its data, because that volume would otherwise start empty.
fn next_folders(orders: &VolumeOrders, own: Option<&Mark>) -> Vec<FolderInPlace> {
    let of_volume = |name: &String| {
        let ordered = orders.in_place.iter().find(|folder| folder.volume == *name);
        ordered.or_else(|| own?.folder(name)).cloned()
    };
    orders.group.volumes.iter().filter_map(of_volume).collect()
}
