//! Durations, sizes, times, images and ports in Docker's format for people.

use std::net::IpAddr;

pub use rswarm_api::human::duration;
use rswarm_types::TimestampMs;
pub use rswarm_types::parse::{image_name, service_image};
use rswarm_types::sort::SortExt;
use rswarm_types::spec::{PortConfig, PublishMode};

/// Formats the time since `at` in lower case: `5 seconds ago`.
pub fn ago(at: TimestampMs, now: TimestampMs) -> String {
    format!("{} ago", duration(now.since(at)).to_lowercase())
}

/// Formats a size with three digits and decimal units, as Docker does for images: `187MB`, `1.23kB`.
pub fn size(bytes: u64) -> String {
    const UNITS: [&str; 6] = ["B", "kB", "MB", "GB", "TB", "PB"];
    let mut value = bytes as f64;
    let mut unit = 0;
    while value >= 1_000.0 && unit + 1 < UNITS.len() {
        value /= 1_000.0;
        unit += 1;
    }
    format!("{}{}", three_digits(value), UNITS[unit])
}

/// Formats a number like Go's `%.3g`, for 0 ≤ value < 1000.
fn three_digits(value: f64) -> String {
    let decimals = match value {
        v if v < 10.0 => 2,
        v if v < 100.0 => 1,
        _ => 0,
    };
    let text = format!("{value:.decimals$}");
    if text.contains('.') { text.trim_end_matches('0').trim_end_matches('.').to_owned() } else { text }
}

/// Formats a time as Docker's `--pretty` output does: `2026-11-21 10:18:23.5 +0000 utc`.
pub fn pretty_time(at: TimestampMs) -> String {
    match instant(at) {
        Some(time) => time.strftime("%Y-%m-%d %H:%M:%S%.f +0000 utc").to_string(),
        None => at.0.to_string(),
    }
}

/// Formats a time like Go, as in the `.CreatedAt` field of listings: `2026-11-21 10:18:23 +0000 UTC`.
pub fn listed_time(at: TimestampMs) -> String {
    match instant(at) {
        Some(time) => time.strftime("%Y-%m-%d %H:%M:%S%.f +0000 UTC").to_string(),
        None => at.0.to_string(),
    }
}

/// Formats a time like [`listed_time`], but in whole seconds.
pub fn listed_second(at: TimestampMs) -> String {
    listed_time(TimestampMs(at.0 / 1_000 * 1_000))
}

fn instant(at: TimestampMs) -> Option<jiff::Timestamp> {
    jiff::Timestamp::from_millisecond(i64::try_from(at.0).ok()?).ok()
}

/// Returns the current time.
pub fn now() -> TimestampMs {
    TimestampMs(u64::try_from(jiff::Timestamp::now().as_millisecond()).unwrap_or(0))
}

/// Shortens a text to at most `length` characters, including the final ellipsis.
pub fn ellipsis(text: &str, length: usize) -> String {
    if text.chars().count() <= length {
        return text.to_owned();
    }
    let mut cut: String = text.chars().take(length.saturating_sub(1)).collect();
    cut.push('…');
    cut
}

/// Changes the first letter to upper case: `Running`.
pub fn capital(word: &str) -> String {
    let mut chars = word.chars();
    chars.next().map_or_else(String::new, |first| first.to_uppercase().chain(chars).collect())
}

/// Formats a number of tasks: `1 task`, `6 tasks`.
pub fn tasks(count: u64) -> String {
    format!("{count} {}", if count == 1 { "task" } else { "tasks" })
}

/// Formats published ports: `*:8080->80/tcp, 127.0.0.1:8080->80/tcp`. Adjacent ports are combined into a range.
pub fn ports(ports: &[PortConfig], mode: Option<PublishMode>) -> String {
    let mut ports: Vec<&PortConfig> =
        ports.iter().filter(|p| p.published != 0 && mode.is_none_or(|m| m == p.mode)).collect();
    ports.order_by_key(|p| (p.protocol, p.address, p.target, p.published));
    let mut runs: Vec<(PortConfig, u16)> = Vec::new();
    for port in ports {
        match runs.last_mut() {
            Some((first, length))
                if (first.protocol, first.address) == (port.protocol, port.address)
                    && first.target.checked_add(*length) == Some(port.target)
                    && first.published.checked_add(*length) == Some(port.published) =>
            {
                *length += 1;
            }
            _ => runs.push((*port, 1)),
        }
    }
    let run = |from: u16, length: u16| match length {
        1 => from.to_string(),
        _ => format!("{from}-{}", from.saturating_add(length - 1)),
    };
    let texts = runs.iter().map(|(port, length)| {
        let address = match port.address {
            None => "*".into(),
            Some(IpAddr::V4(address)) => address.to_string(),
            Some(IpAddr::V6(address)) => format!("[{address}]"),
        };
        format!("{address}:{}->{}/{}", run(port.published, *length), run(port.target, *length), port.protocol)
    });
    texts.collect::<Vec<_>>().join(", ")
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn sizes_are_decimal_with_three_digits() {
        for (bytes, text) in [
            (0, "0B"),
            (999, "999B"),
            (1_000, "1kB"),
            (1_234, "1.23kB"),
            (187_400_000, "187MB"),
            (72_860_000, "72.9MB"),
        ] {
            assert_eq!(size(bytes), text);
        }
    }

    #[test]
    fn times_are_utc() {
        assert_eq!(listed_time(TimestampMs(1_795_276_727_500)), "2026-11-21 15:58:47.5 +0000 UTC");
        assert_eq!(listed_second(TimestampMs(1_795_276_727_500)), "2026-11-21 15:58:47 +0000 UTC");
    }

    #[test]
    fn long_text_is_cut_to_a_length() {
        assert_eq!(ellipsis("abcdef", 6), "abcdef");
        assert_eq!(ellipsis("abcdefg", 6), "abcde…");
    }
}
