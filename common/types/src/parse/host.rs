//! Values of `--host` and `extra_hosts`.

use super::ParseError;
use crate::spec::HostEntry;

const ALLOWED: &str =
    "HOST:ADDRESS or HOST=ADDRESS, e.g. db:10.0.0.5, db=fd00::5 or, for the node itself, db:host-gateway";

/// Parses `HOST:ADDRESS` or `HOST=ADDRESS`. Brackets around an IPv6 address are optional, and `host-gateway` stands for
/// the node.
///
/// # Errors
/// Returns an error if the name is empty or the address is invalid.
pub fn parse_host(text: &str) -> Result<HostEntry, ParseError> {
    let error = |problem: String| ParseError::new(text, problem, ALLOWED);
    let Some((name, address)) = text.split_once('=').or_else(|| text.split_once(':')) else {
        return Err(error("no address".into()));
    };
    let (name, address) = (name.trim(), address.trim());
    if name.is_empty() || name.contains(char::is_whitespace) {
        return Err(error(format!("host name is \"{name}\"")));
    }
    let bare = address.strip_prefix('[').and_then(|a| a.strip_suffix(']')).unwrap_or(address);
    let address = bare.parse().map_err(|_| error(format!("address is \"{address}\"")))?;
    Ok(HostEntry { name: name.into(), address })
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn hosts_are_read() {
        for (text, name, address) in [
            ("db:10.0.0.5", "db", "10.0.0.5"),
            ("db=10.0.0.5", "db", "10.0.0.5"),
            ("db:fd00::5", "db", "fd00::5"),
            ("db=[fd00::5]", "db", "fd00::5"),
            ("host.docker.internal:host-gateway", "host.docker.internal", "host-gateway"),
            ("host.docker.internal=host-gateway", "host.docker.internal", "host-gateway"),
        ] {
            assert_eq!(
                parse_host(text),
                Ok(HostEntry { name: name.into(), address: address.parse().unwrap() }),
                "{text}"
            );
        }
    }

    #[test]
    fn bad_hosts_say_what_is_wrong() {
        for (text, problem) in [
            ("db", "no address"),
            (":10.0.0.5", "host name is \"\""),
            ("db:10.0.0", "address is \"10.0.0\""),
            ("db:host-gatewy", "address is \"host-gatewy\""),
        ] {
            assert_eq!(parse_host(text).unwrap_err().problem, problem, "{text}");
        }
    }
}
