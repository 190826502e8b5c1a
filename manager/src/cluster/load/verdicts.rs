//! The leader's explanations of automatic scaling, which the control API reads.

use std::collections::BTreeMap;
use std::sync::{Arc, Mutex, MutexGuard, PoisonError};

use rswarm_api::pb;
use rswarm_types::ServiceId;

/// The reasons for the latest decisions of this manager as the leader. They change too often for the log. Clones share
/// them.
#[derive(Clone, Default)]
pub(crate) struct Verdicts(Arc<Mutex<BTreeMap<ServiceId, pb::ScalingVerdict>>>);

impl Verdicts {
    pub fn of(&self, services: &[ServiceId]) -> Vec<pb::ScalingVerdict> {
        let all = self.lock();
        services.iter().filter_map(|id| all.get(id).cloned()).collect()
    }

    pub fn set(&self, all: BTreeMap<ServiceId, pb::ScalingVerdict>) {
        *self.lock() = all;
    }

    fn lock(&self) -> MutexGuard<'_, BTreeMap<ServiceId, pb::ScalingVerdict>> {
        self.0.lock().unwrap_or_else(PoisonError::into_inner)
    }
}
