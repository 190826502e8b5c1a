//! The resources that quotas limit, and how much of them a service needs.

use std::fmt;

use crate::limits::{CPU_LIMIT_MIN_NANOS, MEMORY_LIMIT_MIN_BYTES};
use crate::parse::size::{parse_bytes, parse_cpus};
use crate::spec::Resources;
use crate::units::{Bytes, NanoCpus};

/// A resource with a quota. Amounts are bytes, or billionths of a CPU.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, Hash)]
pub enum Resource {
    Memory,
    Cpus,
}

impl Resource {
    pub const ALL: [Self; 2] = [Self::Memory, Self::Cpus];

    /// Reads an amount that is enough for one container.
    pub fn parse(self, text: &str) -> Option<u64> {
        match self {
            Self::Memory => parse_bytes(text).ok().map(|own| own.0).filter(|own| *own >= MEMORY_LIMIT_MIN_BYTES),
            Self::Cpus => parse_cpus(text).ok().map(|own| own.0).filter(|own| *own >= CPU_LIMIT_MIN_NANOS),
        }
    }

    /// Describes the values that [`Self::parse`] accepts.
    pub fn format(self) -> &'static str {
        match self {
            Self::Memory => "a size of at least 6m, e.g. 512m or 4g",
            Self::Cpus => "a number of CPUs of at least 0.001, e.g. 0.5 or 4",
        }
    }

    /// Returns an amount as the value of a flag, without rounding.
    pub fn exact(self, amount: u64) -> String {
        let units = [(30, "g"), (20, "m"), (10, "k")];
        match (self, units.into_iter().find(|(bits, _)| amount.trailing_zeros() >= *bits)) {
            (Self::Cpus, _) => NanoCpus(amount).to_string(),
            (Self::Memory, Some((bits, unit))) if amount > 0 => format!("{}{unit}", amount >> bits),
            (Self::Memory, _) => amount.to_string(),
        }
    }

    /// Returns a task's limit; 0 = none.
    pub fn limit(self, resources: &Resources) -> u64 {
        match self {
            Self::Memory => resources.limit_memory.0,
            Self::Cpus => resources.limit_cpu.0,
        }
    }

    /// Returns what one task counts against a quota: its limit, or its reservation if that is higher.
    pub fn need(self, resources: &Resources) -> u64 {
        self.limit(resources).max(match self {
            Self::Memory => resources.reserve_memory.0,
            Self::Cpus => resources.reserve_cpu.0,
        })
    }

    /// Gives a task a limit that is not below its reservation.
    pub fn set_limit(self, resources: &mut Resources, amount: u64) {
        let amount = amount.max(self.need(resources));
        match self {
            Self::Memory => resources.limit_memory = Bytes(amount),
            Self::Cpus => resources.limit_cpu = NanoCpus(amount),
        }
    }
}

/// Prints the word in flags and in compose files.
impl fmt::Display for Resource {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.pad(match self {
            Self::Memory => "memory",
            Self::Cpus => "cpus",
        })
    }
}
