//! Validation of the settings for alerts.

use std::time::Duration;

use super::Found;
use super::payload::payload_name;
use crate::alert::NotifySpec;
use crate::limits::{ALERT_AFTER_MS_MAX, ALERT_AFTER_MS_MIN, ALERT_CODE_BYTES_MAX, ALERT_CODES_IGNORED_MAX};
use crate::parse::format_duration;

pub(super) fn settings(found: &mut Found, notify: &NotifySpec) {
    let NotifySpec { secret, format: _, after: _, ignored } = notify;
    // The message must not repeat the value, because users easily pass the URL itself.
    found.check(secret.is_empty() || payload_name(secret).is_none(), "notify", || {
        "it must be the name of a secret that contains the webhook's URL; create one: rswarm secret create NAME FILE"
            .into()
    });
    let (min, max) = (Duration::from_millis(ALERT_AFTER_MS_MIN), Duration::from_millis(ALERT_AFTER_MS_MAX));
    found.check_value((min..=max).contains(&notify.delay()), "notify-after", format_duration(notify.delay()), || {
        format!("must be {} to {}", format_duration(min), format_duration(max))
    });
    let is_code = |code: &String| {
        (1..=ALERT_CODE_BYTES_MAX).contains(&code.len()) && code.bytes().all(|b| b.is_ascii_lowercase() || b == b'-')
    };
    found.check(ignored.len() <= ALERT_CODES_IGNORED_MAX && ignored.iter().all(is_code), "notify-ignore", || {
        format!("must be at most {ALERT_CODES_IGNORED_MAX} codes as rswarm doctor prints them, such as disk-slow")
    });
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::spec::ClusterSpec;
    use crate::validate::cluster_spec;

    fn problems(notify: NotifySpec) -> Vec<String> {
        let spec = ClusterSpec { notify, ..ClusterSpec::default() };
        cluster_spec(&spec).iter().map(ToString::to_string).collect()
    }

    #[test]
    fn a_url_instead_of_a_name_is_refused_without_repeating_it() {
        let named = |secret: &str| problems(NotifySpec { secret: secret.into(), ..NotifySpec::default() });
        assert_eq!(named("alerts_url"), [""; 0]);
        let found = named("https://chat.test/hunter2");
        assert!(found.len() == 1 && !found[0].contains("hunter2"), "{found:?}");
    }

    #[test]
    fn the_delay_and_the_codes_have_limits() {
        let after = |ms| problems(NotifySpec { after: Some(Duration::from_millis(ms)), ..NotifySpec::default() });
        assert!(after(1_000).is_empty() && after(3_600_000).is_empty() && after(3_600_001).len() == 1);
        assert_eq!(after(999), ["invalid notify-after \"999ms\": must be 1s to 1h0m0s"]);
        let ignoring =
            |code: &str, times| problems(NotifySpec { ignored: vec![code.into(); times], ..NotifySpec::default() });
        assert!(ignoring("disk-slow", 100).is_empty());
        assert!(ignoring("disk-slow", 101).len() == 1 && ignoring("Disk slow", 1).len() == 1);
    }
}
