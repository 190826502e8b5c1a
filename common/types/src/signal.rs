//! Signal names and numbers, in the formats that Docker accepts.

/// Names without `SIG`. The number of a signal is its index plus one, both on x86_64 and on aarch64.
const NAMES: [&str; 31] = [
    "HUP", "INT", "QUIT", "ILL", "TRAP", "ABRT", "BUS", "FPE", "KILL", "USR1", "SEGV", "USR2", "PIPE", "ALRM", "TERM",
    "STKFLT", "CHLD", "CONT", "STOP", "TSTP", "TTIN", "TTOU", "URG", "XCPU", "XFSZ", "VTALRM", "PROF", "WINCH", "IO",
    "PWR", "SYS",
];
/// First real-time signal for programs. The C library uses the two below it.
const RTMIN: i32 = 34;
const RTMAX: i32 = 64;
/// Largest N in `RTMIN+N` and `RTMAX-N`.
const FROM_RTMIN: i32 = 15;
const FROM_RTMAX: i32 = 14;

/// Error for a text that is not a signal.
#[derive(Clone, Debug, PartialEq, Eq, thiserror::Error)]
#[error("unknown signal \"{0}\": must be a name such as SIGTERM or QUIT, RTMIN+N, RTMAX-N, or a number from 1 to 64")]
pub struct BadSignal(pub String);

/// Returns the number of a signal such as `SIGTERM`, `term`, `15`, `RTMIN+3` or `SIGRTMAX-1`.
///
/// # Errors
/// Returns [`BadSignal`] if the text is not a signal.
pub fn number(text: &str) -> Result<i32, BadSignal> {
    let bad = || BadSignal(text.to_owned());
    if let Ok(number) = text.parse::<i32>() {
        return if (1..=RTMAX).contains(&number) { Ok(number) } else { Err(bad()) };
    }
    let upper = text.to_ascii_uppercase();
    let name = upper.strip_prefix("SIG").unwrap_or(&upper);
    if let Some(i) = NAMES.iter().position(|n| *n == name) {
        return i32::try_from(i + 1).map_err(|_| bad());
    }
    match name {
        "IOT" => return Ok(6),
        "CLD" => return Ok(17),
        "POLL" => return Ok(29),
        _ => {}
    }
    let offset = |rest: &str, sign: char, max: i32| match rest.strip_prefix(sign) {
        Some(digits) => digits.parse().ok().filter(|n| (1..=max).contains(n)),
        None => rest.is_empty().then_some(0),
    };
    let from_first = name.strip_prefix("RTMIN").and_then(|rest| offset(rest, '+', FROM_RTMIN));
    let from_last = name.strip_prefix("RTMAX").and_then(|rest| offset(rest, '-', FROM_RTMAX));
    from_first.map(|n| RTMIN + n).or(from_last.map(|n| RTMAX - n)).ok_or_else(bad)
}

/// Returns the name of a signal, e.g. `SIGKILL`, or its number if it has no name.
pub fn name(number: i32) -> String {
    match usize::try_from(number - 1).ok().and_then(|i| NAMES.get(i)) {
        Some(name) => format!("SIG{name}"),
        None => format!("signal {number}"),
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn signals_are_read_as_docker_reads_them() {
        for (text, expected) in [
            ("SIGTERM", 15),
            ("quit", 3),
            ("9", 9),
            ("RTMIN", 34),
            ("SIGRTMIN+3", 37),
            ("RTMAX-1", 63),
            ("SIGWINCH", 28),
            ("CLD", 17),
        ] {
            assert_eq!(number(text), Ok(expected), "{text}");
        }
        for text in ["", "SIG", "0", "65", "-1", "RTMIN+16", "RTMIN3", "RTMAX-99999999999", "STOPP"] {
            assert!(number(text).is_err(), "{text}");
        }
        assert_eq!(name(9), "SIGKILL");
        assert_eq!(name(40), "signal 40");
    }
}
