//! Selects the token that a command sends.

use crate::config::{self, Config};
use crate::errors::{Error, Result};
use crate::host::Host;

pub const VARIABLE: &str = "RSWARM_TOKEN";

/// Returns the token for a host, and the host with the root certificates of its stored session.
///
/// # Errors
/// Returns an error if the configuration file cannot be read, or if the connection would not protect the token.
pub fn for_host(host: &Host) -> Result<(Host, Option<String>)> {
    let config = match (host, config::path()) {
        (Host::Domain(_), Ok(path)) => Config::load(&path)?,
        // Without a home folder, the user cannot have signed in.
        _ => Config::default(),
    };
    selected(host, given(), &config)
}

/// Returns the value of [`VARIABLE`]. A malformed token still counts, because a call without one may have more rights.
pub fn given() -> Option<String> {
    let value = std::env::var_os(VARIABLE).filter(|value| !value.is_empty())?;
    Some(value.to_string_lossy().trim().to_owned())
}

fn selected(host: &Host, given: Option<String>, config: &Config) -> Result<(Host, Option<String>)> {
    match host {
        Host::Port { skips_verify: true, .. } if given.is_some() => Err(Error::Usage(format!(
            "{VARIABLE} is not sent to {host}, whose certificate is not verified\n       turn the verification on, or: unset {VARIABLE}"
        ))),
        Host::Domain(site) => {
            let (mut site, session) = (site.clone(), config.sessions.get(&site.to_string()));
            site.ca = site.ca.take().or_else(|| session?.ca.clone());
            Ok((Host::Domain(site), given.or_else(|| Some(session?.token.clone()))))
        }
        Host::Socket(_) | Host::Ssh { .. } | Host::Port { .. } => Ok((host.clone(), given)),
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::config::Session;
    use crate::host::Proofs;

    fn select(host: &str, proofs: &Proofs, given: Option<&str>) -> Result<(Host, Option<String>)> {
        let mut config = Config::default();
        config.sessions.insert("https://ui.test".into(), Session { token: "stored".into(), ca: Some("/ca".into()) });
        selected(&Host::parse(host, proofs).unwrap(), given.map(str::to_owned), &config)
    }

    #[test]
    fn a_stored_token_goes_only_to_its_own_address_and_the_variable_comes_first() {
        let token = |host, given| select(host, &Proofs::default(), given).unwrap().1;
        for host in ["https://ui.test", "https://UI.test:443/"] {
            assert_eq!(token(host, None).as_deref(), Some("stored"));
            assert_eq!(token(host, Some("given")).as_deref(), Some("given"));
        }
        for host in ["https://ui.test:8443", "https://a.ui.test", "tcp://ui.test:443", "ssh://ui.test", "/a.sock"] {
            assert_eq!(token(host, None), None, "{host}");
            assert_eq!(token(host, Some("given")).as_deref(), Some("given"), "{host}");
        }
    }

    #[test]
    fn a_token_is_never_sent_to_an_unverified_server() {
        let proofs = Proofs { skips_verify: true, ..Proofs::default() };
        assert!(select("tcp://m1", &proofs, None).is_ok());
        let text = select("tcp://m1", &proofs, Some("rswarm_x")).unwrap_err().to_string();
        assert!(text.contains("not verified") && !text.contains("rswarm_x"), "{text}");
    }

    #[test]
    fn a_session_keeps_its_authority_unless_a_flag_names_another() {
        for (flag, expected) in [(None, "/ca"), (Some("/flag"), "/flag")] {
            let proofs = Proofs { ca: flag.map(Into::into), ..Proofs::default() };
            let Ok((Host::Domain(site), _)) = select("https://ui.test", &proofs, None) else { panic!("{expected}") };
            assert_eq!(site.ca, Some(expected.into()));
        }
    }
}
