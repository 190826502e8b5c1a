//! Limits on how a container uses the disks of its node.

use std::fmt;

use crate::parse::{ParseError, parse_bytes};

/// The quantity that a [`DiskLimit`] limits.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Hash)]
pub enum DiskMeasure {
    /// Share of the container when several containers use a disk at the same time: 10 to 1000. Applies to all disks.
    #[default]
    Weight,
    /// The container's share of a single disk: 10 to 1000.
    DiskWeight,
    /// Bytes that are read per second.
    ReadBytes,
    WriteBytes,
    /// Read operations per second.
    ReadOperations,
    WriteOperations,
}

impl DiskMeasure {
    fn is_weight(self) -> bool {
        matches!(self, Self::Weight | Self::DiskWeight)
    }
}

/// Formats the limit as the name of Docker's flag.
impl fmt::Display for DiskMeasure {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str(match self {
            Self::Weight => "blkio-weight",
            Self::DiskWeight => "blkio-weight-device",
            Self::ReadBytes => "device-read-bps",
            Self::WriteBytes => "device-write-bps",
            Self::ReadOperations => "device-read-iops",
            Self::WriteOperations => "device-write-iops",
        })
    }
}

/// A limit for one disk, or the weight for all disks.
#[derive(Clone, Debug, Default, PartialEq, Eq, Hash)]
pub struct DiskLimit {
    pub measure: DiskMeasure,
    /// Path of the disk on the node, e.g. `/dev/sda`; empty with [`DiskMeasure::Weight`].
    pub disk: String,
    pub value: u64,
}

impl DiskLimit {
    /// Parses the value of the measure's flag, e.g. `/dev/sda:1mb`.
    ///
    /// # Errors
    /// Returns an error if the format is wrong or a value is not allowed.
    pub fn parse(measure: DiskMeasure, text: &str) -> Result<Self, ParseError> {
        let allowed = match measure {
            DiskMeasure::Weight => "a number from 10 to 1000",
            DiskMeasure::DiskWeight => "DISK:WEIGHT with a weight from 10 to 1000, e.g. /dev/sda:200",
            DiskMeasure::ReadBytes | DiskMeasure::WriteBytes => "DISK:SIZE per second, e.g. /dev/sda:1mb",
            DiskMeasure::ReadOperations | DiskMeasure::WriteOperations => "DISK:NUMBER per second, e.g. /dev/sda:1000",
        };
        let error = |problem: String| ParseError::new(text, problem, allowed);
        let (disk, value) = match measure {
            DiskMeasure::Weight => ("", text),
            _ => text.rsplit_once(':').ok_or_else(|| error("no \":\"".into()))?,
        };
        let number = match measure {
            DiskMeasure::ReadBytes | DiskMeasure::WriteBytes => parse_bytes(value).ok().map(|bytes| bytes.0),
            _ => value.parse().ok(),
        };
        let value = number.ok_or_else(|| error(format!("\"{value}\" is not a number")))?;
        let limit = Self { measure, disk: disk.to_owned(), value };
        match limit.problem() {
            Some(problem) => Err(error(problem)),
            None => Ok(limit),
        }
    }

    /// Returns an error text if the limit is invalid.
    #[must_use]
    pub fn problem(&self) -> Option<String> {
        let is_weight = self.measure.is_weight();
        if !self.disk.starts_with("/dev/") && self.measure != DiskMeasure::Weight {
            return Some(format!("disk is \"{}\"; must be a path below /dev", self.disk));
        }
        let is_good = if is_weight { (10..=1_000).contains(&self.value) } else { self.value > 0 };
        let allowed = if is_weight { "10-1000" } else { "at least 1" };
        (!is_good).then(|| format!("it is {}; must be {allowed}", self.value))
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_limit_has_a_disk_and_a_number() {
        let read = |measure, text| DiskLimit::parse(measure, text).map(|limit| (limit.disk, limit.value));
        assert_eq!(read(DiskMeasure::ReadBytes, "/dev/sda:1mb"), Ok(("/dev/sda".into(), 1 << 20)));
        assert_eq!(read(DiskMeasure::Weight, "200"), Ok((String::new(), 200)));
        assert_eq!(read(DiskMeasure::WriteOperations, "/dev/a:b:7"), Ok(("/dev/a:b".into(), 7)));
        for (measure, text, problem) in [
            (DiskMeasure::ReadBytes, "/dev/sda", "no \":\""),
            (DiskMeasure::ReadBytes, "/dev/sda:0", "it is 0; must be at least 1"),
            (DiskMeasure::ReadBytes, "sda:1", "disk is \"sda\"; must be a path below /dev"),
            (DiskMeasure::ReadOperations, "/dev/sda:1mb", "\"1mb\" is not a number"),
            (DiskMeasure::Weight, "5", "it is 5; must be 10-1000"),
            (DiskMeasure::DiskWeight, "/dev/sda:5", "it is 5; must be 10-1000"),
        ] {
            assert_eq!(read(measure, text).unwrap_err().problem, problem, "{text}");
        }
    }
}
