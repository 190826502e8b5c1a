//! The heartbeat period, which grows with the cluster, and the timeouts that follow it.

use std::time::Duration;

use rswarm_types::limits::HEARTBEAT_PERIOD_MS;
use rswarm_types::session::size_factor;

use crate::State;

impl State {
    /// Returns the time between two heartbeats of a worker: the cluster's setting, or more in a large cluster. O(1).
    pub fn heartbeat_period(&self) -> Duration {
        let setting = self.cluster().map(|cluster| cluster.spec.heartbeat_period()).unwrap_or_default();
        setting.max(Duration::from_millis(HEARTBEAT_PERIOD_MS) * self.size_factor())
    }

    /// Scales a timeout that is meant for the default heartbeat period to [`Self::heartbeat_period`]. O(1).
    pub fn patience(&self, default_ms: u64) -> Duration {
        let millis = self.heartbeat_period().as_millis().saturating_mul(default_ms.into());
        Duration::from_millis(u64::try_from(millis / u128::from(HEARTBEAT_PERIOD_MS)).unwrap_or(u64::MAX))
    }

    /// Returns the factor by which the number of nodes alone lengthens the heartbeat period; see [`size_factor`]. O(1).
    pub fn size_factor(&self) -> u32 {
        size_factor(self.nodes.len())
    }
}
