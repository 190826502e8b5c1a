//! The leader's loop for services that scale automatically.

use std::collections::BTreeMap;
use std::sync::{Arc, Mutex, MutexGuard, PoisonError};

use rswarm_api::pb;
use rswarm_types::ServiceId;
use rswarm_types::command::Change;
use rswarm_types::limits::BATCH_CHANGES_MAX;

use super::{commit, reigns};
use crate::aside::{aside, is_large};
use crate::autoscale::{self, Memory, Round};
use crate::core::Core;
use crate::load::{self, TaskLoads};

/// The reasons for the latest decisions of this manager as the leader. They change too often for the log. Clones share
/// them.
#[derive(Clone, Default)]
pub(crate) struct Verdicts(Arc<Mutex<BTreeMap<ServiceId, pb::ScalingVerdict>>>);

impl Verdicts {
    pub fn of(&self, services: &[ServiceId]) -> Vec<pb::ScalingVerdict> {
        let all = self.lock();
        services.iter().filter_map(|id| all.get(id).cloned()).collect()
    }

    fn set(&self, all: BTreeMap<ServiceId, pb::ScalingVerdict>) {
        *self.lock() = all;
    }

    fn lock(&self) -> MutexGuard<'_, BTreeMap<ServiceId, pb::ScalingVerdict>> {
        self.0.lock().unwrap_or_else(PoisonError::into_inner)
    }
}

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
