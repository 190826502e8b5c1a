//! Reads the flags for roles, tokens, allowances and the dashboard's settings.

use std::time::Duration;

use rswarm_api::pb;
use rswarm_types::access::Grant;
use rswarm_types::access::allowance::Allowed;
use rswarm_types::access::ui::UiSpec;
use rswarm_types::edge::domain::check_name;
use rswarm_types::parse::parse_duration;

use super::Problems;
use crate::args::access::Allow;
use crate::args::ui::UiSettings;
use crate::errors::{Error, Result};

const DAY_MS: u64 = 24 * 3_600_000;
/// Longest lifetime of a token in days.
const DAYS_MAX: u64 = 36_500;

/// Checks the spelling of roles, so that nobody types a password in vain.
///
/// # Errors
/// Returns an error for each invalid role.
pub fn check_roles(roles: &[String]) -> Result<()> {
    Error::gather(roles.iter().filter_map(|role| role.parse::<Grant>().err()).map(Error::Usage).collect())
}

/// Parses the value of `--expires`. Returns milliseconds; 0 = never.
///
/// # Errors
/// Returns an error for anything else than `never`, days or a duration. A duration of 0 must not mean "never".
pub fn lifetime_ms(text: &str) -> Result<u64> {
    let lifetime =
        lifetime(text).map_err(|allowed| Error::Usage(format!("invalid --expires \"{text}\"\n       {allowed}")))?;
    Ok(u64::try_from(lifetime.as_millis()).unwrap_or(u64::MAX))
}

/// Like [`lifetime_ms`], for the parser of a flag.
///
/// # Errors
/// Returns the allowed values.
pub fn lifetime(text: &str) -> std::result::Result<Duration, String> {
    if text == "never" {
        return Ok(Duration::ZERO);
    }
    let allowed = Duration::from_secs(1)..=Duration::from_millis(DAYS_MAX * DAY_MS);
    let lifetime = parse_duration(text).ok().filter(|lifetime| allowed.contains(lifetime));
    lifetime.ok_or_else(|| format!("allowed: never, or 1s to {DAYS_MAX}d, e.g. 90d, 12h or 1h30m"))
}

/// Returns the allowances that the flags of `stack allow` name.
///
/// # Errors
/// Returns an error for each invalid value.
pub fn allowances(args: &Allow) -> Result<Vec<pb::Allowed>> {
    let managers = if args.managers { vec![String::new()] } else { Vec::new() };
    let (mut all, mut problems) = (Vec::new(), Problems::default());
    for (kind, values) in [
        ("bind", args.bind.as_slice()),
        ("cap", &args.cap),
        ("config", &args.config),
        ("data-from", &args.data_from),
        ("default-cpus", args.default_cpus.as_slice()),
        ("default-memory", args.default_memory.as_slice()),
        ("device", &args.device),
        ("domain", &args.domain),
        ("egress", &args.egress),
        ("image", &args.image),
        ("log-driver", &args.log_driver),
        ("managers", &managers),
        ("max-cpus", args.max_cpus.as_slice()),
        ("max-memory", args.max_memory.as_slice()),
        ("network", &args.network),
        ("port", &args.port),
        ("port-allow", &args.port_allow),
        ("priority", &args.priority),
        ("secret", &args.secret),
        ("security-opt", &args.security_opt),
        ("sysctl", &args.sysctl),
        ("ulimit", &args.ulimit),
        ("volume", &args.volume),
    ] {
        for value in values {
            match Allowed::parse(kind, value) {
                Ok(allowed) => all.push(pb::Allowed { kind: kind.into(), value: allowed.value() }),
                Err(why) => problems.say(why),
            }
        }
    }
    problems.finish().map(|()| all)
}

/// Applies the flags. The validation of the whole spec reports invalid values.
pub(super) fn change_ui(flags: &UiSettings, ui: &mut UiSpec) {
    let domain = flags.ui_domain.as_ref().map(|text| check_name(text).unwrap_or_else(|_| text.clone()));
    for (value, flag) in [
        (&mut ui.domain, &domain),
        (&mut ui.tls, &flags.ui_tls),
        (&mut ui.oidc_issuer, &flags.oidc_issuer),
        (&mut ui.oidc_client_id, &flags.oidc_client_id),
        (&mut ui.oidc_secret, &flags.oidc_client_secret),
        (&mut ui.oidc_groups_claim, &flags.oidc_groups_claim),
    ] {
        if let Some(text) = flag {
            value.clone_from(text);
        }
    }
    if !flags.oidc_scope.is_empty() {
        ui.oidc_scopes = flags.oidc_scope.iter().filter(|scope| !scope.is_empty()).cloned().collect();
    }
}

#[cfg(test)]
mod tests {
    use rswarm_types::access::allowance::KINDS;
    use rswarm_types::spec::ClusterSpec;

    use super::*;
    use crate::args::cluster::Swarm;
    use crate::args::stack::Stack;
    use crate::args::{Command, Lazy, parse};
    use crate::specs::{Surroundings, change_cluster};

    fn command(line: &str) -> Command {
        parse(line.split_whitespace().map(Into::into)).unwrap().command
    }

    fn allowed(flags: &str) -> Result<Vec<pb::Allowed>> {
        let Command::Stack(Lazy(Stack::Allow(args))) = command(&format!("rswarm stack allow {flags} shop")) else {
            panic!()
        };
        allowances(&args)
    }

    #[test]
    fn only_the_word_never_makes_a_token_that_does_not_expire() {
        for (text, expected) in [("never", 0), ("90d", 90 * DAY_MS), ("1h30m", 5_400_000), ("1s", 1_000)] {
            assert_eq!(lifetime_ms(text).unwrap(), expected, "{text}");
        }
        for text in ["", "0", "0d", "1us", "90", "d", "-1d", "36501d", "18446744073709551615d"] {
            assert_eq!(lifetime_ms(text).unwrap_err().code(), 2, "{text}");
        }
    }

    #[test]
    fn every_kind_of_allowance_has_a_flag_and_commas_stay_in_values() {
        let all = allowed(
            "--bind /srv/a:ro --cap net_admin --config c --data-from s --device /dev/fuse --domain *.a.test --image web --log-driver \
             journald --managers --network n --port 80-90 --port-allow any --priority high --secret s --security-opt userns=host --sysctl a.b --ulimit \
             core --egress public --default-cpus 1 --default-memory 1g --max-cpus 2 --max-memory 2g --volume data,size=1g",
        )
        .unwrap();
        assert_eq!(all.iter().map(|one| one.kind.as_str()).collect::<Vec<_>>(), KINDS);
        assert_eq!(all.last().unwrap().value, "data,size=1g");
        assert!(allowed("--managers=false").unwrap().is_empty());
    }

    #[test]
    fn all_invalid_allowances_and_roles_are_reported_at_once() {
        let errors = |error: Error| (error.code(), error.report().matches("error: ").count());
        assert_eq!(errors(allowed("--port 0 --port 80 --bind srv").unwrap_err()), (2, 2));
        assert_eq!(errors(check_roles(&["owner", "viewer:a", "admin:a"].map(String::from)).unwrap_err()), (2, 2));
    }

    #[test]
    fn the_dashboards_settings_are_changed_one_by_one() {
        let change = |flags: &str, spec: &mut ClusterSpec| {
            let Command::Swarm(Lazy(Swarm::Update(args))) = command(&format!("rswarm swarm update {flags}")) else {
                panic!()
            };
            change_cluster(&args, spec, &Surroundings { env: &|_| None, read: &crate::files::read_text })
        };
        let mut spec = ClusterSpec::default();
        change("--ui-domain UI.Example.org.", &mut spec).unwrap();
        change("--oidc-issuer https://id.test/A --oidc-client-id c --oidc-scope a,b", &mut spec).unwrap();
        assert_eq!((spec.ui.domain.as_str(), spec.ui.oidc_issuer.as_str()), ("ui.example.org", "https://id.test/A"));
        assert_eq!(spec.ui.oidc_scopes, ["a", "b"]);
        change("--ui-domain= --oidc-issuer= --oidc-client-id= --oidc-scope=", &mut spec).unwrap();
        assert_eq!(spec.ui, UiSpec::default());
        assert_eq!(change("--ui-domain https://ui.test", &mut spec).unwrap_err().code(), 2);
    }
}
