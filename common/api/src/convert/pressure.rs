//! Converts the conditions of nodes, priorities and the settings for cleaning.

use rswarm_types::pressure::{CleanupSpec, MemoryKill, Pressure, Priority, Resource, Shortage};

use crate::pb;
use crate::wire::{Wire, WireError, wire_enum, wire_struct};

wire_enum!(Priority { Normal = 0, Low = 1, High = 2 });
wire_enum!(Resource { Memory = 0, Disk = 1, Inodes = 2, Processes = 3 });
wire_struct!(Shortage => pb::NodeShortage { resource, is_exhausted, largest, growing, is_other_disk });
wire_struct!(MemoryKill => pb::MemoryKill { service, task, is_at_limit });

/// The default value is omitted from the message.
impl Wire for Pressure {
    type Pb = Option<pb::Pressure>;
    fn to_pb(&self) -> Self::Pb {
        let (shortages, kills, tightness) = (self.shortages.to_pb(), self.kills.to_pb(), self.tightness);
        (!self.is_empty()).then_some(pb::Pressure { shortages, kills, tightness })
    }
    fn from_pb(pb: Self::Pb) -> Result<Self, WireError> {
        let pb::Pressure { shortages, kills, tightness } = pb.unwrap_or_default();
        Ok(Self { shortages: Wire::from_pb(shortages)?, kills: Wire::from_pb(kills)?, tightness })
    }
}

/// The default value is omitted from the message.
impl Wire for CleanupSpec {
    type Pb = Option<pb::CleanupSpec>;
    fn to_pb(&self) -> Self::Pb {
        (!self.is_empty()).then_some(pb::CleanupSpec { clean_at: self.clean_at, keep_logs: self.keep_logs.to_pb() })
    }
    fn from_pb(pb: Self::Pb) -> Result<Self, WireError> {
        let pb::CleanupSpec { clean_at, keep_logs } = pb.unwrap_or_default();
        Ok(Self { clean_at, keep_logs: Wire::from_pb(keep_logs)? })
    }
}
