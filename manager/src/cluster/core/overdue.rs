//! Events for backups that are overdue.

use std::collections::BTreeSet;
use std::time::Duration;

use rswarm_raft::in_step;

use super::Core;
use crate::cluster::changes::events::event;
use crate::cluster::changes::volumes::happened;
use rswarm_reconcile::cluster_backup;
use rswarm_reconcile::volumes::backups;

/// Time between two checks for overdue backups.
const OVERDUE_PERIOD: Duration = Duration::from_secs(30);

/// Publishes an event when a backup becomes overdue. No log entry marks that moment, so each manager watches for it.
pub(crate) async fn tell_overdue(core: Core) {
    let (mut told, mut told_targets) = (BTreeSet::new(), BTreeSet::new());
    loop {
        tokio::time::sleep(in_step(OVERDUE_PERIOD)).await;
        // Without a leader, the state may lack the latest backups.
        if !core.consensus.is_served() {
            continue;
        }
        let (state, wall) = (core.consensus.local().state, core.consensus.wall());
        let earlier = std::mem::take(&mut told_targets);
        for target in state.backup_targets() {
            let Some(why) = cluster_backup::overdue(&state, target, wall) else { continue };
            told_targets.insert(target.name.clone());
            if !earlier.contains(&target.name) {
                let (action, attributes) = happened("cluster_backup_overdue", [("reason", why)]);
                core.events.tell(event("volume", &action, target.name.clone(), attributes, wall));
            }
        }
        let earlier = std::mem::take(&mut told);
        for group in state.volume_groups() {
            let Some(why) = backups::overdue(&state, group, wall) else { continue };
            told.insert(group.id);
            if !earlier.contains(&group.id) {
                let (action, attributes) =
                    happened("backup_overdue", [("reason", why), ("volumes", group.volumes.join(","))]);
                core.events.tell(event("volume", &action, group.name.clone(), attributes, wall));
            }
        }
    }
}
