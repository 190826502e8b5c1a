//! The cluster's record of where each named volume is, managed or not.

use crate::NodeId;
use crate::task::Slot;

/// Maximum number of volumes that a node reports. Beyond it, the cluster knows only those that tasks have used.
pub const HELD_VOLUMES_MAX: usize = 2_000;

/// A node that has a volume: either a slot has used it there last, or the node has reported it.
#[derive(Clone, Debug, Default, PartialEq, Eq, Hash)]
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
    /// See [`crate::task::TaskStatus::is_on_own_disk`]. Since level 8.
    pub is_on_own_disk: Option<bool>,
    /// See [`HeldVolume::containers`]; only in a node's report.
    pub containers: Vec<String>,
    /// See [`HeldVolume::covered`]; only in a node's report.
    pub covered: Vec<String>,
    /// In a node's report, see [`HeldVolume::stack`]. For a folder, the stack whose home has it.
    pub stack: String,
    /// In a node's report, see [`HeldVolume::storage`]. For a folder, see [`crate::spec::BindOptions::project_path`].
    pub storage: String,
}

/// A volume in a node's report.
#[derive(Clone, Debug, Default, PartialEq, Eq, Hash)]
pub struct HeldVolume {
    pub name: String,
    /// The stack in the volume's label; empty = none.
    pub stack: String,
    /// See [`storage`].
    pub storage: String,
    /// Running containers outside services that write the volume, if it allows only one writer.
    pub containers: Vec<String>,
    /// Only the logs of 0.5.0 to 0.7.0 have this: the anonymous volumes that hid a folder of the volume.
    pub covered: Vec<String>,
}

/// Returns the options of a volume that say where its data is; empty = in rswarm's folder. Of the option `o`, only the
/// server's address counts, because the rest may contain a password.
#[must_use]
pub fn storage(options: &std::collections::BTreeMap<String, String>) -> String {
    let option = |key: &str| options.get(key).map(String::as_str);
    let server = option("o").and_then(|list| list.split(',').find(|item| item.starts_with("addr=")));
    [option("type"), option("device"), server].into_iter().flatten().collect::<Vec<_>>().join(" ")
}

/// The source of a location. Reports sort before uses.
#[derive(Clone, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub enum Witness {
    /// The node lists the volume in its description.
    Report(NodeId),
    /// A slot of the service with this name has used or claimed the data.
    Use(String, Slot),
}

/// The kind of data at a location.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Data {
    Named,
    /// A volume that a node has named after the location's service and slot.
    Unnamed,
    Folder,
}

// Feature level 5 stores all kinds of locations in one shape. Only these functions tell them apart.
impl VolumeLocation {
    #[must_use]
    pub fn is_report(&self) -> bool {
        self.service.is_empty()
    }

    #[must_use]
    pub fn witness(&self) -> Witness {
        if self.is_report() { Witness::Report(self.node) } else { Witness::Use(self.service.clone(), self.slot) }
    }

    #[must_use]
    pub fn data(&self) -> Data {
        if self.volume.starts_with('/') {
            Data::Folder
        } else if self.volume.starts_with(&format!("{}.{}.", self.service, self.slot)) {
            Data::Unnamed
        } else {
            Data::Named
        }
    }
}

#[cfg(test)]
mod tests {
    #[test]
    fn the_storage_of_a_volume_has_its_server_but_no_password() {
        let options = [("type", "cifs"), ("device", "//nas/db"), ("o", "password=secret,addr=192.0.2.7,rw")];
        let options = options.map(|(key, value)| (key.to_owned(), value.to_owned())).into();
        assert_eq!(super::storage(&options), "cifs //nas/db addr=192.0.2.7");
    }
}
