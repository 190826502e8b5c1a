//! The leader's loop for services that scale automatically.

use std::collections::BTreeMap;

use rswarm_types::command::Change;
use rswarm_types::limits::BATCH_CHANGES_MAX;

use super::{commit, reigns};
use crate::cluster::aside::{aside, is_large};
use crate::cluster::core::Core;
use crate::cluster::load;
use rswarm_reconcile::autoscale::TaskLoads;
use rswarm_reconcile::autoscale::{self, Memory, Round};

pub(super) async fn follow_load(core: &Core, term: u64) {
    let (consensus, mut memory) = (&core.consensus, Memory::default());
    core.scaling.set(BTreeMap::new());
    loop {
        tokio::time::sleep(autoscale::until_next_round(consensus.wall())).await;
        if !reigns(consensus, term) {
            return;
        }
        // If a service changes while the nodes answer, `apply` ignores the decision about it.
        let state = consensus.local().state;
        let services = autoscale::measured(&state);
        let loads = match services.is_empty() {
            true => TaskLoads::default(),
            false => load::of_tasks(core, consensus.peers().as_ref(), services).await,
        };
        let (is_long, now, wall) = (is_large(&state), consensus.now(), consensus.wall());
        let round = move || (memory.round(&state, &loads, now, wall), memory);
        let (Round { changes, verdicts }, kept) = aside(is_long, round).await;
        memory = kept;
        core.scaling.set(verdicts);
        for change in &changes {
            if let Change::Scale { service, from, to, reason, .. } = change {
                tracing::info!(service.id = %service, from, to, reason, "scaling a service");
            }
        }
        for batch in changes.chunks(BATCH_CHANGES_MAX) {
            // A later round repeats a decision that was lost.
            commit(consensus, batch.to_vec()).await;
        }
    }
}
