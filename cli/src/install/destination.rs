//! The way to a machine's shell.

use std::fmt;
use std::net::{IpAddr, Ipv6Addr};
use std::path::Path;

use tokio::process::Command;

use crate::errors::{Error, Result};
use crate::host::{self, Host, Proofs};
use crate::local_daemon;

const LOCAL: &str = "localhost";
/// Options for SSH: ignore a command and forwarded ports in the user's configuration, and notice a dead connection
/// within a minute.
const SSH_OPTIONS: [&str; 6] =
    ["-o", "RemoteCommand=none", "-o", "ClearAllForwardings=yes", "-o", "ServerAliveInterval=20"];

/// A machine, as the user names it.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum Destination {
    /// The local machine, which needs no SSH.
    Local,
    Ssh {
        /// `[USER@]HOST`.
        target: String,
        port: Option<u16>,
    },
}

impl Destination {
    /// Node label in which `node add` stores the destination for `node upgrade`.
    pub const LABEL: &str = "rswarm.ssh";

    /// Parses `localhost`, `[USER@]HOST[:PORT]` or the same after `ssh://`.
    ///
    /// # Errors
    /// Returns an error for anything that SSH could take as an option, or that a shell in `ProxyCommand` would expand.
    pub fn parse(text: &str) -> Result<Self> {
        if text == LOCAL {
            let refusal =
                || local_daemon::refusal("the destination localhost", "name a Linux machine: [USER@]HOST[:PORT]");
            return local_daemon::IS_INCLUDED.then_some(Self::Local).ok_or_else(refusal);
        }
        let rest = text.strip_prefix("ssh://").unwrap_or(text);
        let (user, host) = rest.split_at(rest.rfind('@').map_or(0, |at| at + 1));
        let is_ipv6 = |host: &str| host.split('%').next().is_some_and(|address| address.parse::<Ipv6Addr>().is_ok());
        let url = if is_ipv6(host) { format!("ssh://{user}[{host}]") } else { format!("ssh://{rest}") };
        let is_plain = |text: &str| text.chars().all(|c| c.is_alphanumeric() || "._-+@".contains(c));
        let is_valid = |target: &str| {
            let host = target.get(user.len()..).unwrap_or_default();
            user != "@"
                && is_plain(user)
                && (is_plain(host) || is_ipv6(host) && is_plain(&host.replace([':', '%'], "")))
        };
        match Host::parse(&url, &Proofs::default()) {
            Ok(Host::Ssh { target, port }) if is_valid(&target) && port != Some(0) => Ok(Self::Ssh { target, port }),
            _ => Err(Error::Usage(format!(
                "invalid destination \"{text}\": must be [USER@]HOST[:PORT], a name from ~/.ssh/config, or {LOCAL}"
            ))),
        }
    }

    /// Returns the destination of an address.
    ///
    /// # Errors
    /// Returns an error if the user's name is not valid.
    pub fn of_address(user: Option<&str>, address: IpAddr) -> Result<Self> {
        Self::parse(&user.map_or_else(|| address.to_string(), |user| format!("{user}@{address}")))
    }

    /// Returns the value for [`Destination::LABEL`]. `localhost` has none, because it means something else elsewhere.
    pub fn label(&self) -> Option<String> {
        (*self != Self::Local).then(|| format!("ssh://{self}"))
    }

    /// Returns the address of this machine's daemon.
    pub fn daemon(&self) -> Host {
        match self {
            Self::Local => Host::Socket(Path::new(host::DEFAULT.trim_start_matches("unix://")).into()),
            Self::Ssh { target, port } => Host::Ssh { target: target.clone(), port: *port },
        }
    }

    /// Returns a command that runs `sh` on the machine. Every login shell understands this single word.
    pub fn shell(&self) -> Command {
        let mut command = match self {
            Self::Local => Command::new("sh"),
            Self::Ssh { target, port } => host::ssh(target, *port, &SSH_OPTIONS),
        };
        match self {
            // In the background, sudo leaves the terminal's settings alone.
            Self::Local => command.process_group(0),
            Self::Ssh { .. } => command.arg("sh"),
        };
        command
    }

    /// Returns a command line with which the user can try the connection.
    pub fn trial(&self) -> String {
        match self {
            Self::Local => "sh -c id".into(),
            Self::Ssh { target, port: None } => format!("ssh {target} id"),
            Self::Ssh { target, port: Some(port) } => format!("ssh -p {port} {target} id"),
        }
    }
}

impl fmt::Display for Destination {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let Self::Ssh { target, port } = self else { return f.write_str(LOCAL) };
        let (user, host) = target.split_at(target.rfind('@').map_or(0, |at| at + 1));
        match host.contains(':') {
            true => write!(f, "{user}[{host}]")?,
            false => f.write_str(target)?,
        }
        port.map_or(Ok(()), |port| write!(f, ":{port}"))
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn destinations_are_parsed_and_their_labels_mean_the_same() {
        for (text, target, port) in [
            ("w1", "w1", None),
            ("root@203.0.113.7", "root@203.0.113.7", None),
            ("w1:2222", "w1", Some(2222)),
            ("ssh://admin@w1.example.org:2222", "admin@w1.example.org", Some(2222)),
            ("me@corp.example@w1", "me@corp.example@w1", None),
            ("2001:db8::1", "2001:db8::1", None),
            ("ssh://root@2001:db8::22", "root@2001:db8::22", None),
            ("root@[2001:db8::1]:22", "root@2001:db8::1", Some(22)),
            ("fe80::1%eth0", "fe80::1%eth0", None),
            ("ssh://localhost", "localhost", None),
        ] {
            let found = Destination::parse(text).unwrap();
            assert_eq!(found, Destination::Ssh { target: target.into(), port }, "{text}");
            assert_eq!(Destination::parse(&found.label().unwrap()).unwrap(), found, "{text}");
        }
        assert_eq!(Destination::parse("localhost").unwrap().label(), None);
    }

    #[test]
    fn options_and_shell_syntax_are_no_destinations() {
        for text in [
            "", "-v", "-l@w1", "root@-v", "root@", "@w1", "w1 w2", "w1;w2", "$USER@w1", "w1:ssh", "w1:0", "a:b:22",
            "tcp://w1",
        ] {
            assert_eq!(Destination::parse(text).expect_err(text).code(), 2);
        }
    }
}
