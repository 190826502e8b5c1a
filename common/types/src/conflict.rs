//! Errors for conflicts that programs must recognise, such as a name that is already in use.
//!
//! Managers store and send only the text of a conflict, and managers of version 0.2.0 send no error code with it. Each
//! type here therefore both writes and parses its text, so that the wording is defined in one place.

use std::fmt;

/// An object cannot get a name, because another object has it.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct NameInUse<'a> {
    /// For example `service`.
    pub kind: &'a str,
    pub name: &'a str,
    /// The object with this name, as in `service 5x0`.
    pub user: &'a str,
}

/// A network cannot be removed, because a service uses it.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct NetworkInUse<'a> {
    pub network: &'a str,
    pub service: &'a str,
}

/// A volume cannot be removed, because containers use it.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct VolumeInUse<'a> {
    pub name: &'a str,
    /// The containers, separated by `, `.
    pub users: &'a str,
}

/// A port cannot be published, because another service publishes it.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct PortInUse<'a> {
    /// For example `8080/tcp`.
    pub port: &'a str,
    pub service: &'a str,
}

impl fmt::Display for NameInUse<'_> {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "{} name \"{}\" is already in use by {}", self.kind, self.name, self.user)
    }
}

impl fmt::Display for NetworkInUse<'_> {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "network \"{}\" is in use by service \"{}\"", self.network, self.service)
    }
}

impl fmt::Display for VolumeInUse<'_> {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "volume {} is in use by {}", self.name, self.users)
    }
}

impl fmt::Display for PortInUse<'_> {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "port {} is already published by service \"{}\"", self.port, self.service)
    }
}

impl<'a> NameInUse<'a> {
    /// Parses the first line of a conflict. Returns `None` for other conflicts.
    pub fn parse(text: &'a str) -> Option<Self> {
        let (kind, rest) = first_line(text).split_once(" name \"")?;
        let (name, user) = rest.split_once("\" is already in use by ")?;
        Some(Self { kind, name, user })
    }
}

impl<'a> NetworkInUse<'a> {
    /// Parses the first line of a conflict. Returns `None` for other conflicts.
    pub fn parse(text: &'a str) -> Option<Self> {
        let rest = first_line(text).strip_prefix("network \"")?;
        let (network, rest) = rest.split_once("\" is in use by service \"")?;
        let (service, _) = rest.split_once('"')?;
        Some(Self { network, service })
    }
}

impl<'a> VolumeInUse<'a> {
    /// Parses the first line of a conflict. Returns `None` for other conflicts.
    pub fn parse(text: &'a str) -> Option<Self> {
        let (name, users) = first_line(text).strip_prefix("volume ")?.split_once(" is in use by ")?;
        Some(Self { name, users })
    }
}

impl<'a> PortInUse<'a> {
    /// Parses the first line of a conflict. Returns `None` for other conflicts.
    pub fn parse(text: &'a str) -> Option<Self> {
        let (port, rest) = first_line(text).strip_prefix("port ")?.split_once(" is already published by service \"")?;
        let (service, _) = rest.split_once('"')?;
        Some(Self { port, service })
    }
}

/// The following lines contain advice.
fn first_line(text: &str) -> &str {
    text.lines().next().unwrap_or_default()
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn each_conflict_can_be_parsed_from_its_text() {
        let advice = "\n       choose another one";
        let name = NameInUse { kind: "service", name: "web", user: "service 5x0" };
        assert_eq!(NameInUse::parse(&format!("{name}{advice}")), Some(name));
        let network = NetworkInUse { network: "back", service: "web" };
        assert_eq!(NetworkInUse::parse(&format!("{network}, which is being removed{advice}")), Some(network));
        let volume = VolumeInUse { name: "data", users: "a, b" };
        assert_eq!(VolumeInUse::parse(&volume.to_string()), Some(volume));
        let port = PortInUse { port: "8080/tcp on 10.0.0.1", service: "web" };
        assert_eq!(PortInUse::parse(&format!("{port} (5x0){advice}")), Some(port));
    }

    #[test]
    fn other_conflicts_are_not_parsed() {
        let text = "network \"back\" is in use by container \"box\" of node w1";
        assert!(NameInUse::parse(text).is_none() && NetworkInUse::parse(text).is_none());
        assert!(VolumeInUse::parse(text).is_none() && PortInUse::parse(text).is_none());
    }
}
