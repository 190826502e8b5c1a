//! Number types that carry their unit.

use std::fmt;
use std::time::Duration;

/// Point in time, in milliseconds. This is cluster time, unless a field's comment says "wall time": then it is Unix
/// time.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, PartialOrd, Ord, Hash)]
pub struct TimestampMs(pub u64);

impl TimestampMs {
    /// Returns the time `by` later, or the maximum value on overflow.
    #[must_use]
    pub fn after(self, by: Duration) -> Self {
        Self(self.0.saturating_add(u64::try_from(by.as_millis()).unwrap_or(u64::MAX)))
    }

    /// Returns the time since `earlier`, or zero if `earlier` is later than `self`.
    #[must_use]
    pub fn since(self, earlier: Self) -> Duration {
        Duration::from_millis(self.0.saturating_sub(earlier.0))
    }
}

/// A size in bytes.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, PartialOrd, Ord, Hash)]
pub struct Bytes(pub u64);

impl fmt::Display for Bytes {
    /// Uses binary units with up to one decimal, e.g. `1.5GiB`, as Docker does for memory.
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        const UNITS: [&str; 5] = ["B", "KiB", "MiB", "GiB", "TiB"];
        let mut unit = 0;
        let mut scale = 1u64;
        while unit + 1 < UNITS.len() && self.0 / scale >= 1024 {
            scale *= 1024;
            unit += 1;
        }
        let tenths = u128::from(self.0) * 10 / u128::from(scale);
        let (whole, tenth) = (tenths / 10, tenths % 10);
        if tenth == 0 { write!(f, "{whole}{}", UNITS[unit]) } else { write!(f, "{whole}.{tenth}{}", UNITS[unit]) }
    }
}

/// Number of CPUs, in billionths: 1_000_000_000 = one core.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, PartialOrd, Ord, Hash)]
pub struct NanoCpus(pub u64);

impl NanoCpus {
    /// Converts a CPU quota per period, both in microseconds, to a number of CPUs. A period of 0 means the kernel's
    /// default, 100 ms.
    #[must_use]
    pub fn of_quota(quota_us: u64, period_us: u64) -> Self {
        const DEFAULT_PERIOD_US: u64 = 100_000;
        let period_us = if period_us == 0 { DEFAULT_PERIOD_US } else { period_us };
        Self(quota_us.saturating_mul(1_000_000_000) / period_us)
    }
}

impl fmt::Display for NanoCpus {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write_billionths(self.0, f)
    }
}

/// Fraction of a whole, in millionths: 1_000_000 = 100 %.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, PartialOrd, Ord, Hash)]
pub struct Ratio(pub u32);

impl Ratio {
    /// 100 %.
    pub const ALL: Self = Self(1_000_000);

    /// Returns whether `part` is more than this fraction of `whole`.
    #[must_use]
    pub fn is_exceeded(self, part: usize, whole: usize) -> bool {
        part as u128 * u128::from(Self::ALL.0) > whole as u128 * u128::from(self.0)
    }

    /// Formats the fraction as a percentage, such as `0.5%`.
    #[must_use]
    pub fn in_percent(self) -> String {
        format!("{}%", NanoCpus(u64::from(self.0) * 100_000))
    }
}

impl fmt::Display for Ratio {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write_billionths(u64::from(self.0) * 1_000, f)
    }
}

/// Writes a number of billionths as a decimal number without trailing zeros.
fn write_billionths(number: u64, f: &mut fmt::Formatter<'_>) -> fmt::Result {
    let (whole, part) = (number / 1_000_000_000, number % 1_000_000_000);
    if part == 0 { write!(f, "{whole}") } else { write!(f, "{whole}.{}", format!("{part:09}").trim_end_matches('0')) }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_ratio_is_exceeded_only_by_a_strictly_larger_share() {
        assert!(Ratio(0).is_exceeded(1, 1_000_000_000) && !Ratio(0).is_exceeded(0, 0));
        assert!(!Ratio(250_000).is_exceeded(1, 4) && Ratio(250_000).is_exceeded(2, 7));
        assert!(!Ratio::ALL.is_exceeded(3, 3));
    }

    #[test]
    fn sizes_and_cpus_print_as_people_write_them() {
        assert_eq!(Bytes(512).to_string(), "512B");
        assert_eq!(Bytes(1536 << 20).to_string(), "1.5GiB");
        assert_eq!(Bytes(64 << 20).to_string(), "64MiB");
        assert_eq!(NanoCpus(500_000_000).to_string(), "0.5");
        assert_eq!(
            (NanoCpus::of_quota(50_000, 0), NanoCpus::of_quota(4, 2)),
            (NanoCpus(500_000_000), NanoCpus(2_000_000_000))
        );
        assert_eq!(NanoCpus(2_000_000_000).to_string(), "2");
        assert_eq!([Ratio(0), Ratio(250_000), Ratio::ALL].map(|ratio| ratio.to_string()), ["0", "0.25", "1"]);
    }
}
