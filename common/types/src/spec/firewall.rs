//! The lists `allow_from` and `egress`: who may call a service on its networks, and what it may reach outside them.

use std::fmt;
use std::net::{IpAddr, Ipv4Addr, Ipv6Addr};
use std::str::FromStr;

use ipnet::IpNet;

use super::compose::owner_of_hook;
use super::{PortRange, Protocol, ServiceSpec};
use crate::limits::NAME_LENGTH_MAX;
use crate::parse::ParseError;
use crate::site::PRIVATE_SUBNETS;

/// The entry that allows nothing. A list needs it, because an empty list allows everything.
pub const NOTHING: &str = "none";
const CALLER_FORMAT: &str = "SERVICE[:PORT[-LAST][/tcp|/udp]] or none, e.g. api:5432";
const DESTINATION_FORMAT: &str = "none, or public, an IP address or a CIDR with optional ports, e.g. public:443, 192.0.2.0/24:443 or [2001:db8::1]:53/udp";

/// The ports of an entry. Without a protocol, they count for TCP and UDP.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, Hash)]
pub struct Ports {
    pub range: PortRange,
    pub protocol: Option<Protocol>,
}

/// An entry of `allow_from`.
#[derive(Clone, Debug, PartialEq, Eq, PartialOrd, Ord, Hash)]
pub struct Caller {
    /// The full name of a service or standalone container, or [`NOTHING`].
    pub name: String,
    /// `None` = all ports and protocols.
    pub ports: Option<Ports>,
}

/// An entry of `egress`.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, Hash)]
pub struct Destination {
    pub hosts: Hosts,
    /// `None` = all ports and protocols.
    pub ports: Option<Ports>,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, Hash)]
pub enum Hosts {
    None,
    /// All addresses except the nodes' and those of [`not_public`].
    Public,
    Subnet(IpNet),
}

/// The numbers of packets that the lists of a task have refused.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Refusals {
    pub task: crate::TaskId,
    pub incoming: u64,
    pub outgoing: u64,
}

/// Returns the subnets that `public` leaves out: private, link-local, multicast and reserved ones.
pub fn not_public() -> impl Iterator<Item = IpNet> {
    let v4 = |first, bits| IpNet::new_assert(Ipv4Addr::new(first, 0, 0, 0).into(), bits);
    let multicast = IpNet::new_assert(Ipv6Addr::new(0xff00, 0, 0, 0, 0, 0, 0, 0).into(), 8);
    PRIVATE_SUBNETS.into_iter().chain([v4(0, 8), v4(224, 3), multicast])
}

/// Returns the list that allows only what both lists allow.
pub fn within_both(one: &[Destination], other: &[Destination]) -> Vec<Destination> {
    if one.is_empty() || other.is_empty() {
        return [one, other].concat();
    }
    let both = Vec::from_iter(one.iter().flat_map(|own| other.iter().filter_map(|theirs| own.common(*theirs))));
    if both.is_empty() { vec![Destination::NONE] } else { both }
}

/// Parses a flag with entries that commas separate.
///
/// # Errors
/// Returns the error of the first invalid entry.
pub fn parse_list<T: FromStr<Err = ParseError>>(text: &str) -> Result<Vec<T>, ParseError> {
    text.split(',').map(|entry| entry.trim().parse()).collect()
}

impl ServiceSpec {
    /// Returns the name under which `allow_from` admits the tasks. One-off jobs and hooks count as their service.
    #[must_use]
    pub fn caller_name(&self) -> &str {
        self.hook_owner().and_then(|_| owner_of_hook(&self.name)).unwrap_or(self.name_in_files())
    }

    #[must_use]
    pub fn has_firewall(&self) -> bool {
        !self.allow_from.is_empty() || !self.egress.is_empty()
    }

    /// Returns whether the containers can change the rules in their network namespace.
    #[must_use]
    pub fn administers_network(&self) -> bool {
        let own = &self.task.container;
        let has = |names: &[String], wanted: &str| names.iter().any(|name| name == wanted);
        let has_all = has(&own.cap_add, "ALL") && !has(&own.cap_drop, "NET_ADMIN");
        has_all || has(&own.cap_add, "NET_ADMIN") || own.host.privileged || own.hooks.iter().any(|it| it.is_privileged)
    }
}

impl Ports {
    pub fn protocols(self) -> Vec<Protocol> {
        self.protocol.map_or_else(|| vec![Protocol::Tcp, Protocol::Udp], |own| vec![own])
    }

    fn common(self, other: Self) -> Option<Self> {
        let (first, last) = (self.range.first.max(other.range.first), self.range.last.min(other.range.last));
        let meet = first <= last && self.protocols().iter().any(|own| other.protocols().contains(own));
        meet.then_some(Self { range: PortRange { first, last }, protocol: self.protocol.or(other.protocol) })
    }

    fn parse(text: &str) -> Option<Self> {
        let (range, protocol) = match text.split_once('/') {
            Some((range, protocol)) => (range, Some(crate::parse::port::parse_protocol(protocol).ok()?)),
            None => (text, None),
        };
        let (first, last) = range.split_once('-').unwrap_or((range, range));
        let range = PortRange { first: first.parse().ok()?, last: last.parse().ok()? };
        (1..=range.last).contains(&range.first).then_some(Self { range, protocol })
    }
}

impl Destination {
    pub const NONE: Self = Self { hosts: Hosts::None, ports: None };

    /// Returns whether an entry of a list allows all that this one does.
    pub fn is_within(self, list: &[Self]) -> bool {
        self == Self::NONE || list.is_empty() || list.iter().any(|other| self.common(*other) == Some(self))
    }

    fn common(self, other: Self) -> Option<Self> {
        let hosts = match (self.hosts, other.hosts) {
            (Hosts::Public, Hosts::Public) => Hosts::Public,
            (Hosts::Subnet(a), Hosts::Subnet(b)) if a.contains(&b) => Hosts::Subnet(b),
            (Hosts::Subnet(a), Hosts::Subnet(b)) if b.contains(&a) => Hosts::Subnet(a),
            (Hosts::Public, Hosts::Subnet(net)) | (Hosts::Subnet(net), Hosts::Public)
                if !not_public().any(|closed| closed.contains(&net) || net.contains(&closed)) =>
            {
                Hosts::Subnet(net)
            }
            _ => return None,
        };
        let ports = match (self.ports, other.ports) {
            (Some(own), Some(theirs)) => Some(own.common(theirs)?),
            (own, theirs) => own.or(theirs),
        };
        Some(Self { hosts, ports })
    }
}

impl FromStr for Caller {
    type Err = ParseError;

    fn from_str(text: &str) -> Result<Self, ParseError> {
        let wrong = |problem: &str| ParseError::new(text, problem, CALLER_FORMAT);
        let (name, ports) = text.split_once(':').map_or((text, None), |(name, ports)| (name, Some(ports)));
        let is_plain = name.bytes().all(|byte| byte.is_ascii_alphanumeric() || b"-_.".contains(&byte));
        if !is_plain || !(1..=2 * NAME_LENGTH_MAX).contains(&name.len()) || name.parse::<IpAddr>().is_ok() {
            return Err(wrong("not the name of a service"));
        }
        let ports = ports.map(|text| Ports::parse(text).ok_or_else(|| wrong("invalid ports"))).transpose()?;
        Ok(Self { name: name.into(), ports })
    }
}

impl FromStr for Destination {
    type Err = ParseError;

    fn from_str(text: &str) -> Result<Self, ParseError> {
        let wrong = |problem: &str| ParseError::new(text, problem, DESTINATION_FORMAT);
        let (hosts, ports) = match (text.strip_prefix('[').and_then(|rest| rest.split_once("]:")), text.split_once(':'))
        {
            (Some((hosts, ports)), _) => (hosts, Some(ports)),
            (None, Some((hosts, ports))) if !ports.contains(':') => (hosts, Some(ports)),
            _ => (text, None),
        };
        let hosts = match hosts {
            NOTHING if ports.is_none() => Hosts::None,
            "public" => Hosts::Public,
            _ => {
                let subnet = hosts.parse::<IpNet>().or_else(|_| hosts.parse::<IpAddr>().map(IpNet::from));
                Hosts::Subnet(subnet.map_err(|_| wrong("not an address; host names are not supported"))?.trunc())
            }
        };
        let ports = ports.map(|text| Ports::parse(text).ok_or_else(|| wrong("invalid ports"))).transpose()?;
        Ok(Self { hosts, ports })
    }
}

impl fmt::Display for Ports {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let PortRange { first, last } = self.range;
        if first == last { write!(f, "{first}") } else { write!(f, "{first}-{last}") }?;
        self.protocol.map_or(Ok(()), |protocol| write!(f, "/{protocol}"))
    }
}

impl fmt::Display for Caller {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str(&self.name)?;
        self.ports.map_or(Ok(()), |ports| write!(f, ":{ports}"))
    }
}

impl fmt::Display for Destination {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let hosts = match self.hosts {
            Hosts::None => NOTHING.to_owned(),
            Hosts::Public => "public".to_owned(),
            Hosts::Subnet(net) if net.prefix_len() == net.max_prefix_len() => net.addr().to_string(),
            Hosts::Subnet(net) => net.to_string(),
        };
        match self.ports {
            Some(ports) if hosts.contains(':') => write!(f, "[{hosts}]:{ports}"),
            Some(ports) => write!(f, "{hosts}:{ports}"),
            None => f.write_str(&hosts),
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::access::fields::joined;

    fn list(text: &str) -> Vec<Destination> {
        if text.is_empty() { Vec::new() } else { parse_list(text).unwrap() }
    }

    #[test]
    fn entries_print_as_they_are_read() {
        let all = "none, public, public:443, 192.0.2.0/24:443, 192.0.2.1, 2001:db8::/32, [2001:db8::1]:53-54/udp, ::1";
        assert_eq!(joined(list(all)), all);
        let callers = "api, shop_api:5432, a.b:80-90/tcp, none";
        assert_eq!(joined(parse_list::<Caller>(callers).unwrap()), callers);
        assert_eq!(joined(list("192.0.2.7/24")), "192.0.2.0/24");
    }

    #[test]
    fn invalid_entries_name_the_format() {
        for text in
            ["", "example.org", "example.org:443", "none:80", "public:0", "public:9-8", "1.2.3.4:80/icmp", "[::1]"]
        {
            assert!(text.parse::<Destination>().unwrap_err().to_string().contains("public:443"), "{text}");
        }
        for text in ["", ":80", "api:", "api:http", "api:70000", "10.0.0.1", "10.0.0.0/8", "a b", "*"] {
            assert!(text.parse::<Caller>().unwrap_err().to_string().contains("api:5432"), "{text}");
        }
    }

    #[test]
    fn a_limit_leaves_only_what_both_lists_allow() {
        for (own, limit, both) in [
            ("", "public", "public"),
            ("public", "", "public"),
            ("public", "none", "none"),
            ("10.0.0.1, 192.0.2.1:443", "public", "192.0.2.1:443"),
            ("0.0.0.0/0", "public", "none"),
            ("public:80-443", "192.0.2.0/24:443-500/tcp", "192.0.2.0/24:443/tcp"),
            ("10.0.0.0/8:53/udp", "10.1.0.0/16:53/tcp, ::/0", "none"),
        ] {
            assert_eq!(joined(within_both(&list(own), &list(limit))), both, "{own} and {limit}");
        }
        assert!(list("none, 192.0.2.1:443/tcp").iter().all(|own| own.is_within(&list("public:443"))));
        assert!(!list("public, 10.0.0.1:443").iter().any(|own| own.is_within(&list("public:443"))));
    }
}
