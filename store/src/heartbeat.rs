//! The heartbeat period, which grows with the cluster, and the timeouts that follow it.

use std::time::Duration;

use rswarm_types::level::HEARTBEAT_LEVEL;
use rswarm_types::limits::{HEARTBEAT_PERIOD_MS, NODES_PER_HEARTBEAT_PERIOD};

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

    /// Returns the factor by which the number of nodes alone lengthens the heartbeat period: 1 for up to 500 nodes, 10
    /// for 5,000. Older managers would judge nodes by the setting, so the factor is 1 until all are upgraded. O(1).
    pub fn size_factor(&self) -> u32 {
        let nodes = if self.level() >= HEARTBEAT_LEVEL { self.nodes.len() } else { 0 };
        u32::try_from(nodes.div_ceil(NODES_PER_HEARTBEAT_PERIOD)).unwrap_or(u32::MAX).max(1)
    }
}
