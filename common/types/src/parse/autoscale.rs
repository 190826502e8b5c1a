//! Values of `--autoscale`.

use super::csv::split_csv;
use super::{ParseError, parse_duration};
use crate::spec::{Autoscale, ScheduledMin};

const ALLOWED: &str = "none, or [min=TASKS][,max=TASKS][,cpu=PERCENT][,requests=PER_SECOND][,active=REQUESTS]\
                       [,at=SCHEDULE:MIN]...[,time-zone=ZONE][,idle=DURATION], e.g. min=2,max=10,cpu=70";

/// Parses the settings of autoscaling; `none` turns it off. [`crate::validate::service_spec`] checks the ranges.
///
/// # Errors
/// Returns an error if a key is unknown or repeated, if a value has the wrong form, or if a target has no `max`.
pub fn parse_autoscale(text: &str) -> Result<Option<Autoscale>, ParseError> {
    if text == "none" {
        return Ok(None);
    }
    let error = |problem: String| ParseError::new(text, problem, ALLOWED);
    let mut autoscale = Autoscale { min: 1, ..Autoscale::default() };
    let (mut max, mut seen) = (None, Vec::new());
    for field in split_csv(text).map_err(error)? {
        let Some((key, value)) = field.split_once('=') else {
            let hint = if autoscale.at.is_empty() { "" } else { "; put a field with commas in double quotes" };
            return Err(error(format!("\"{field}\" is not KEY=VALUE{hint}")));
        };
        let (key, value) = (key.trim().to_ascii_lowercase(), value.trim());
        if seen.contains(&key) {
            return Err(error(format!("{key} is specified more than once")));
        }
        let number = |digits: &str| {
            digits
                .trim()
                .parse::<u32>()
                .map_err(|_| error(format!("{key} is \"{value}\", which is not a whole number")))
        };
        match key.as_str() {
            "min" => autoscale.min = number(value)?,
            "max" => max = Some(number(value)?),
            "cpu" => autoscale.cpu = Some(number(value.strip_suffix('%').unwrap_or(value))?),
            "requests" => autoscale.requests = Some(number(value)?),
            "active" => autoscale.active = Some(number(value)?),
            "at" => {
                let parts = value.rsplit_once(':').and_then(|(cron, min)| Some((cron, min.trim().parse().ok()?)));
                let Some((cron, min)) = parts else {
                    let hint = "put a field with commas in double quotes";
                    return Err(error(format!("at is \"{value}\", not SCHEDULE:MIN; {hint}")));
                };
                autoscale.at.push(ScheduledMin { cron: cron.trim().into(), min });
                continue;
            }
            "time-zone" => autoscale.time_zone = value.into(),
            "idle" => {
                let idle =
                    parse_duration(value).map_err(|wrong| error(format!("idle is \"{value}\": {}", wrong.problem)));
                autoscale.idle = Some(idle?);
            }
            "memory" => return Err(error("memory is no target, because more tasks seldom lower its use".into())),
            _ => return Err(error(format!("unknown key \"{key}\""))),
        }
        seen.push(key);
    }
    autoscale.max = max.or(autoscale.default_max()).ok_or_else(|| error("cpu, requests and active need max".into()))?;
    Ok(Some(autoscale))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn settings_are_printed_in_a_form_that_gives_the_same_settings() {
        for (text, printed) in [
            ("max=10,cpu=70%", "min=1,max=10,cpu=70"),
            ("active=5, requests=100, MAX=3, min=2", "min=2,max=3,requests=100,active=5"),
            ("min=0,idle=10m", "min=0,max=1,idle=10m0s"),
            (
                "\"at=0 8,14 * * mon-fri:5\",at=@daily:1,time-zone=Europe/Berlin",
                "min=1,max=5,\"at=0 8,14 * * mon-fri:5\",at=@daily:1,time-zone=Europe/Berlin",
            ),
        ] {
            let parsed = parse_autoscale(text).unwrap().unwrap();
            assert_eq!(parsed.to_string(), printed);
            assert_eq!(parse_autoscale(printed), Ok(Some(parsed)));
        }
        assert_eq!(parse_autoscale("none"), Ok(None));
    }

    #[test]
    fn a_wrong_field_is_named() {
        for (text, problem) in [
            ("", "\"\" is not KEY=VALUE"),
            ("cpu=70", "need max"),
            ("max=3,cpu=0.7", "cpu is \"0.7\", which is not a whole number"),
            ("min=-1", "min is \"-1\""),
            ("max=3,max=4", "max is specified more than once"),
            ("max=3,memory=70", "memory is no target"),
            ("max=3,rps=70", "unknown key \"rps\""),
            ("min=0,idle=10", "idle is \"10\""),
            ("at=0 8,14 * * *:5", "double quotes"),
        ] {
            let found = parse_autoscale(text).unwrap_err().problem;
            assert!(found.contains(problem), "{text}: {found}");
        }
    }
}
