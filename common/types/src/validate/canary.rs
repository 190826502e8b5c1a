//! Validation of the settings of canaries.

use std::time::Duration;

use super::Found;
use crate::limits::{CANARY_DURATION_MAX_MS, CANARY_DURATION_MIN_MS, CANARY_MATCH_LENGTH_MAX, CANARY_TASKS_MAX};
use crate::parse::format_duration;
use crate::spec::{Canary, CanaryTasks, ServiceMode, ServiceSpec};
use crate::units::Ratio;

const FIELD: &str = "update-canary";

pub(super) fn canary(found: &mut Found, spec: &ServiceSpec) {
    let Some(Canary { tasks, traffic_percent, duration, max_errors, header, cookie }) = &spec.canary else { return };
    found.check(matches!(spec.mode, ServiceMode::Replicated { .. }), FIELD, || {
        format!("this service is {}; use --mode replicated", spec.mode)
    });
    found.check(!spec.is_stateful && !spec.writes_data(), FIELD, || {
        "canaries run beside the old tasks, so the service cannot be stateful or write to a volume on its node".into()
    });
    if let CanaryTasks::Count(count) = tasks {
        found.check((1..=CANARY_TASKS_MAX).contains(count), FIELD, || {
            format!("tasks is {count}; must be 1-{CANARY_TASKS_MAX} or all")
        });
    }
    let percent = traffic_percent.unwrap_or(0);
    found.check(percent <= 100, FIELD, || format!("traffic is {percent}%; must be 0%-100%"));
    found.check(*max_errors <= Ratio::ALL, FIELD, || {
        format!("max-errors is {}; must be 0%-100%", max_errors.in_percent())
    });
    if let Some(duration) = *duration {
        let [least, most] = [CANARY_DURATION_MIN_MS, CANARY_DURATION_MAX_MS].map(Duration::from_millis);
        found.check((least..=most).contains(&duration), FIELD, || {
            let [duration, least, most] = [duration, least, most].map(format_duration);
            format!("for is {duration}; must be from {least} to {most}")
        });
    }
    for (key, pair) in [("header", header), ("cookie", cookie)] {
        let Some((name, value)) = pair else { continue };
        let is_name = consists_of(name, |byte| byte.is_ascii_alphanumeric() || b"-_.".contains(&byte));
        found.check(is_name, FIELD, || {
            format!("the {key}'s name must have 1-{CANARY_MATCH_LENGTH_MAX} letters, digits, \"-\", \"_\" or \".\"")
        });
        // RFC 6265, section 4.1.1, allows these characters in a cookie's value.
        let is_value = consists_of(value, |byte| byte.is_ascii_graphic() && !b"\",;\\".contains(&byte));
        found.check(is_value, FIELD, || {
            format!(
                "the {key}'s value must have 1-{CANARY_MATCH_LENGTH_MAX} ASCII characters, without spaces, quotes, \
                 commas, semicolons and backslashes"
            )
        });
    }
    let has_capitals = header.as_ref().is_some_and(|(name, _)| name.bytes().any(|byte| byte.is_ascii_uppercase()));
    found.check(!has_capitals, FIELD, || "the header's name must be in lower case".into());
}

fn consists_of(text: &str, is_allowed: fn(u8) -> bool) -> bool {
    (1..=CANARY_MATCH_LENGTH_MAX).contains(&text.len()) && text.bytes().all(is_allowed)
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::parse::{parse_canary, parse_mount};

    fn violations(text: &str, edit: fn(&mut ServiceSpec)) -> String {
        let mut spec = ServiceSpec { canary: parse_canary(text).unwrap(), ..ServiceSpec::default() };
        edit(&mut spec);
        let mut found = Found::default();
        canary(&mut found, &spec);
        found.0.iter().map(ToString::to_string).collect::<Vec<_>>().join("\n")
    }

    #[test]
    fn each_value_out_of_range_is_named_with_the_range() {
        assert_eq!(violations("tasks=1000,traffic=100%,for=1s,max-errors=100%,header=X-A:b,cookie=c:d", |_| {}), "");
        for (text, expected) in [
            ("tasks=1001", "tasks is 1001; must be 1-1000 or all"),
            ("for=0s", "for is 0s; must be from 1s to 168h0m0s"),
            ("for=169h", "must be from 1s to 168h0m0s"),
            ("header=a b:c", "the header's name must have 1-128"),
            ("header=a:", "the header's value must have 1-128"),
            ("cookie=a:b;c", "the cookie's value"),
        ] {
            let found = violations(text, |_| {});
            assert!(found.starts_with("invalid update-canary") && found.contains(expected), "{text}: {found}");
        }
        let past_the_parser = violations("tasks=1", |spec| {
            let header = Some(("X".to_owned(), "y".to_owned()));
            let max_errors = Ratio(2_000_000);
            spec.canary = Some(Canary { traffic_percent: Some(101), max_errors, header, ..Canary::default() });
        });
        assert_eq!(past_the_parser.lines().count(), 3, "{past_the_parser}");
    }

    #[test]
    fn services_that_cannot_have_further_tasks_are_refused() {
        assert!(violations("tasks=1", |spec| spec.mode = ServiceMode::Global).contains("this service is global"));
        assert!(violations("tasks=1", |spec| spec.is_stateful = true).contains("stateful"));
        let writes = |spec: &mut ServiceSpec| spec.task.container.mounts = vec![parse_mount("src=a,dst=/a").unwrap()];
        assert!(violations("tasks=1", writes).contains("write to a volume"));
    }
}
