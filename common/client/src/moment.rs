//! Reads the times that users type.

use std::time::Duration;

use jiff::Timestamp;
use rswarm_types::parse::parse_duration;

/// Parses a time, or a duration before `now`. Returns Unix nanoseconds.
pub fn time(text: &str, now: Timestamp) -> Option<u64> {
    let ago = |ago: Duration| now.as_nanosecond() - i128::try_from(ago.as_nanos()).unwrap_or(i128::MAX);
    let nanos =
        parse_duration(text).map(ago).ok().or_else(|| unix(text)).or_else(|| civil(text).map(|at| at.as_nanosecond()));
    nanos.map(|n| u64::try_from(n).unwrap_or(0))
}

/// Returns whether a result of [`time`] has yet to come.
pub fn is_future(at_ns: u64, now: Timestamp) -> bool {
    // The time may come from a node whose clock is a little ahead of ours.
    const AHEAD_MAX_NS: i128 = 60_000_000_000;
    i128::from(at_ns) > now.as_nanosecond() + AHEAD_MAX_NS
}

/// Parses Unix seconds, `SECONDS[.FRACTION]`. Returns nanoseconds.
fn unix(text: &str) -> Option<i128> {
    let (seconds, fraction) = text.split_once('.').unwrap_or((text, ""));
    if !fraction.bytes().all(|b| b.is_ascii_digit()) || fraction.len() > 9 {
        return None;
    }
    let nanos: i128 = format!("{fraction:0<9}").parse().ok()?;
    Some(i128::from(seconds.parse::<u64>().ok()?) * 1_000_000_000 + nanos)
}

/// Parses a date with or without a time. The default time zone is UTC.
fn civil(text: &str) -> Option<Timestamp> {
    // Listings print times with this ending.
    let text = text.strip_suffix(" +0000 UTC").unwrap_or(text);
    let utc = |civil: jiff::civil::DateTime| civil.to_zoned(jiff::tz::TimeZone::UTC).ok().map(|z| z.timestamp());
    text.parse::<Timestamp>().ok().or_else(|| utc(text.parse::<jiff::civil::DateTime>().ok()?))
}
