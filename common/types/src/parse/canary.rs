//! Parser for `--update-canary`.

use super::csv::split_csv;
use super::{ParseError, parse_cpus, parse_duration};
use crate::spec::{Canary, CanaryTasks};
use crate::units::Ratio;

/// The keys of `--update-canary`.
pub const CANARY_KEYS: [&str; 6] = ["tasks", "traffic", "for", "max-errors", "header", "cookie"];

const ALLOWED: &str = "none, or any of tasks=NUMBER|all, traffic=0%-100%, for=DURATION, max-errors=0%-100%, \
                       header=NAME:VALUE and cookie=NAME:VALUE, e.g. tasks=1,traffic=10%,for=5m,max-errors=1%";

/// Parses a text such as `tasks=1,traffic=10%,for=5m`. Returns `None` for `none` and for an empty text.
///
/// # Errors
/// Returns an error if a key is unknown or repeated, or if a value has the wrong form.
pub fn parse_canary(text: &str) -> Result<Option<Canary>, ParseError> {
    if text.is_empty() || text == "none" {
        return Ok(None);
    }
    let error = |problem: String| ParseError::new(text, problem, ALLOWED);
    let fields = split_csv(text).map_err(error)?;
    let (mut canary, mut seen) = (Canary::default(), Vec::new());
    for field in &fields {
        let (key, value) = field.split_once('=').ok_or_else(|| error(format!("\"{field}\" is not KEY=VALUE")))?;
        if seen.contains(&key) {
            return Err(error(format!("{key} is specified more than once")));
        }
        seen.push(key);
        set_canary_option(&mut canary, key, value).map_err(|wrong| match CANARY_KEYS.contains(&key) {
            true => ParseError::new(text, format!("{key} is \"{value}\": {}", wrong.problem), wrong.allowed),
            false => error(wrong.problem),
        })?;
    }
    Ok(Some(canary))
}

/// Sets one of [`CANARY_KEYS`].
///
/// # Errors
/// Returns an error if the key is unknown, or if the value has the wrong form.
pub fn set_canary_option(canary: &mut Canary, key: &str, value: &str) -> Result<(), ParseError> {
    let error = |problem: &str, allowed: &str| ParseError::new(value, problem, allowed);
    let pair = || value.split_once([':', '=']).ok_or_else(|| error("no value", "NAME:VALUE, e.g. X-Canary:yes"));
    match key {
        "tasks" if value == "all" => canary.tasks = CanaryTasks::All,
        "tasks" => {
            let count = value.parse().ok().filter(|count| *count > 0);
            let count = count.ok_or_else(|| error("not a number of tasks", "all, or a number from 1 on"))?;
            canary.tasks = CanaryTasks::Count(count);
        }
        "traffic" => {
            let percent = value.strip_suffix('%').unwrap_or(value).parse().ok().filter(|percent| *percent <= 100);
            canary.traffic_percent = Some(percent.ok_or_else(|| error("not a share", "0%-100%, without decimals"))?);
        }
        "for" => canary.duration = Some(parse_duration(value)?),
        "max-errors" => {
            let allowed = "0%-100% with at most 4 decimals, e.g. 0.5%";
            canary.max_errors = ratio_of_percent(value).ok_or_else(|| error("not a share", allowed))?;
        }
        "header" => canary.header = Some(pair().map(|(name, value)| (name.to_ascii_lowercase(), value.trim().into()))?),
        "cookie" => canary.cookie = Some(pair().map(|(name, value)| (name.into(), value.trim().into()))?),
        _ => return Err(error(&format!("unknown key \"{key}\""), ALLOWED)),
    }
    Ok(())
}

/// Requires the percent sign, because `0.1` could also mean a tenth.
fn ratio_of_percent(text: &str) -> Option<Ratio> {
    let number = if text == "0" { text } else { text.strip_suffix('%')? };
    let billionths = parse_cpus(number).ok()?.0;
    let ratio = Ratio(u32::try_from(billionths / 100_000).ok()?);
    (billionths.is_multiple_of(100_000) && ratio <= Ratio::ALL).then_some(ratio)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn settings_print_in_a_form_that_parses_to_the_same() {
        for (text, printed) in [
            ("for=5m", "tasks=1,for=5m0s,max-errors=1%"),
            ("tasks=2,traffic=10%,max-errors=0.25%", "tasks=2,traffic=10%,max-errors=0.25%"),
            ("max-errors=0,traffic=0,tasks=all", "tasks=all,traffic=0%,max-errors=0%"),
            ("header=X-Try: a=b,cookie=Beta=1", "tasks=1,max-errors=1%,header=x-try:a=b,cookie=Beta:1"),
        ] {
            let canary = parse_canary(text).unwrap();
            assert_eq!(canary.as_ref().unwrap().to_string(), printed);
            assert_eq!(parse_canary(printed).unwrap(), canary);
        }
        assert_eq!(["", "none"].map(parse_canary), [Ok(None), Ok(None)]);
    }

    #[test]
    fn a_wrong_value_is_named_with_what_is_allowed() {
        for (text, problem, allowed) in [
            ("tasks=0", "tasks is \"0\"", "from 1 on"),
            ("traffic=101%", "traffic is \"101%\"", "0%-100%"),
            ("traffic=0.5%", "traffic is", "without decimals"),
            ("max-errors=0.1", "max-errors is", "0%-100%"),
            ("max-errors=100.1%", "max-errors is", "0%-100%"),
            ("max-errors=0.00001%", "max-errors is", "4 decimals"),
            ("for=soon", "for is \"soon\"", ""),
            ("header=x", "no value", "NAME:VALUE"),
            ("tasks=1,tasks=2", "more than once", "tasks=NUMBER|all"),
            ("weight=1", "unknown key \"weight\"", "traffic=0%-100%"),
            ("tasks", "is not KEY=VALUE", "none"),
        ] {
            let error = parse_canary(text).unwrap_err();
            assert!(error.problem.contains(problem) && error.allowed.contains(allowed), "{error}");
        }
    }
}
