//! Formats and parses times as in Docker's API.

use rswarm_types::TimestampMs;

/// Formats a time in RFC 3339 in UTC, with milliseconds if they are not zero. 0 gives Go's zero time.
pub fn rfc3339(at: TimestampMs) -> String {
    if at.0 == 0 {
        return "0001-01-01T00:00:00Z".into();
    }
    let instant = i64::try_from(at.0).ok().and_then(|at| jiff::Timestamp::from_millisecond(at).ok());
    instant.map_or_else(|| at.0.to_string(), |t| t.to_string())
}

/// Formats a time in RFC 3339 with nanoseconds, as in log lines.
pub fn log_time(at_ns: u64) -> String {
    jiff::Timestamp::from_nanosecond(i128::from(at_ns))
        .map_or_else(|_| at_ns.to_string(), |t| t.strftime("%Y-%m-%dT%H:%M:%S.%9fZ").to_string())
}

/// Parses a time in the form `SECONDS[.FRACTION]` or RFC 3339, and returns nanoseconds since 1970. Empty and 0 mean
/// that there is no limit.
pub fn moment(text: &str) -> Option<u64> {
    if text.is_empty() {
        return Some(0);
    }
    let (seconds, fraction) = text.split_once('.').unwrap_or((text, ""));
    if let Ok(seconds) = seconds.parse::<u64>() {
        // Ignore digits after the nanoseconds.
        let is_fraction = fraction.bytes().all(|b| b.is_ascii_digit());
        let nanos: u64 = is_fraction.then(|| format!("{fraction:0<9}")[..9].parse().ok()).flatten()?;
        return seconds.checked_mul(1_000_000_000)?.checked_add(nanos);
    }
    u64::try_from(text.parse::<jiff::Timestamp>().ok()?.as_nanosecond()).ok()
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn times_are_utc() {
        assert_eq!(rfc3339(TimestampMs(1_500)), "1970-01-01T00:00:01.5Z");
        assert_eq!(rfc3339(TimestampMs(0)), "0001-01-01T00:00:00Z");
        assert_eq!(log_time(1_000_000_001), "1970-01-01T00:00:01.000000001Z");
    }

    #[test]
    fn timestamps_are_accepted_as_seconds_or_dates() {
        for (text, expected) in [
            ("", Some(0)),
            ("1.5", Some(1_500_000_000)),
            ("1792000000.000000001", Some(1_792_000_000_000_000_001)),
            ("1.1234567899", Some(1_123_456_789)),
            ("1970-01-01T00:00:02Z", Some(2_000_000_000)),
            ("99999999999999999999", None),
            ("1.x", None),
            ("soon", None),
        ] {
            assert_eq!(moment(text), expected, "{text}");
        }
    }
}
