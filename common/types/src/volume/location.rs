//! The cluster's record of where each named volume is, managed or not.

use crate::NodeId;
use crate::task::Slot;

/// Maximum number of volumes that a node reports. Beyond it, the cluster knows only those that tasks have used.
pub const HELD_VOLUMES_MAX: usize = 2_000;

/// A node that has a volume: either a slot has used it there last, or the node has reported it.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct VolumeLocation {
    /// The name of a volume, or the path of a host's folder that tasks write.
    pub volume: String,
    /// The name of the service, which outlives `stack rm`, unlike its id. Empty in a node's report.
    pub service: String,
    /// In a node's report, the node.
    pub slot: Slot,
    pub node: NodeId,
    /// Cluster time at which the slot's last task got the node, or started there. With `left`, the time of the move.
    pub at: crate::units::TimestampMs,
    /// Whether a task has started. Until then, the slot only claims the node.
    pub has_run: bool,
    /// How often the service had been updated with `--force`.
    pub force_update: u64,
    /// The node with the data that the slot lacks here. An update with `--force` accepts this, and clears it.
    pub left: Option<NodeId>,
    /// Whether the node had the volume before the slot came from `left`.
    pub had_data: bool,
    /// The slot only reads, or has started apart from another service's data. Other services do not follow it.
    pub is_guest: bool,
    /// See [`HeldVolume::containers`]; only in a node's report.
    pub containers: Vec<String>,
    /// See [`HeldVolume::covered`]; only in a node's report.
    pub covered: Vec<String>,
    /// See [`HeldVolume::stack`]; only in a node's report.
    pub stack: String,
    /// See [`HeldVolume::storage`]; only in a node's report.
    pub storage: String,
}

/// A volume in a node's report.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct HeldVolume {
    pub name: String,
    /// The stack in the volume's label; empty = none.
    pub stack: String,
    /// See [`storage`].
    pub storage: String,
    /// Running containers outside services that write the volume, if it allows only one writer.
    pub containers: Vec<String>,
    /// Folders below the volume's mount point in which a task's image puts an anonymous volume.
    pub covered: Vec<String>,
}

/// Returns the options of a volume that say where its data is; empty = in rswarm's folder. The option `o` is left out,
/// because it may contain a password.
#[must_use]
pub fn storage(options: &std::collections::BTreeMap<String, String>) -> String {
    ["type", "device"].into_iter().filter_map(|key| options.get(key).map(String::as_str)).collect::<Vec<_>>().join(" ")
}
