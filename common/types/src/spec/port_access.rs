//! The clients that may connect to a service's published ports.

use std::fmt;
use std::net::IpAddr;
use std::ops::RangeInclusive;
use std::str::FromStr;

use ipnet::IpNet;

use super::PortConfig;
use crate::parse::ParseError;
use crate::site;

/// Maximum number of entries in a list. Each entry is a rule that the packets of later entries must pass.
pub const LIST_ENTRIES_MAX: usize = 64;
/// Maximum number of entries in all lists of a service, and of its sites.
pub const SERVICE_ENTRIES_MAX: usize = 1_024;
/// The name that stands for every site.
pub const ALL_SITES: &str = "*";

const FORMAT: &str = "[PORT[-PORT]=]CLIENT[,CLIENT…], where CLIENT is an IP address, a CIDR, private, any or none";

/// An entry of a list of clients.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, Hash)]
pub enum Clients {
    Any,
    /// All addresses in [`site::PRIVATE_SUBNETS`].
    Private,
    /// Nobody. A list with this entry still exists, so the port stays closed.
    None,
    Subnet(IpNet),
}

impl Clients {
    /// Returns the source addresses of these clients.
    #[must_use]
    pub fn subnets(self) -> Vec<IpNet> {
        match self {
            Self::Any => vec![IpNet::V4(Default::default()), IpNet::V6(Default::default())],
            Self::Private => site::PRIVATE_SUBNETS.into(),
            Self::None => Vec::new(),
            Self::Subnet(subnet) => vec![subnet],
        }
    }

    /// Returns whether a list admits all of these clients.
    #[must_use]
    pub fn is_within(self, list: &[Self]) -> bool {
        let admitted: Vec<IpNet> = list.iter().flat_map(|entry| entry.subnets()).collect();
        self.subnets().iter().all(|own| admitted.iter().any(|other| other.contains(own)))
    }
}

impl FromStr for Clients {
    type Err = ParseError;

    fn from_str(text: &str) -> Result<Self, ParseError> {
        let wrong = |problem: &str| ParseError::new(text, problem, FORMAT);
        match text {
            "any" => Ok(Self::Any),
            "private" => Ok(Self::Private),
            "none" => Ok(Self::None),
            _ if text.contains('/') => {
                text.parse::<IpNet>().map(|subnet| Self::Subnet(subnet.trunc())).map_err(|_| wrong("not a CIDR"))
            }
            _ => match text.parse::<IpAddr>().map(|address| address.to_canonical()) {
                Ok(address) if address.is_unspecified() => Err(wrong("no client has this address")),
                Ok(address) => Ok(Self::Subnet(address.into())),
                Err(_) => Err(wrong("not an IP address")),
            },
        }
    }
}

impl fmt::Display for Clients {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self {
            Self::Any => f.pad("any"),
            Self::Private => f.pad("private"),
            Self::None => f.pad("none"),
            Self::Subnet(subnet) if subnet.prefix_len() == subnet.max_prefix_len() => subnet.addr().fmt(f),
            Self::Subnet(subnet) => subnet.fmt(f),
        }
    }
}

/// Parses entries that are separated by commas.
///
/// # Errors
/// Returns the first entry that is invalid.
pub fn parse_clients(text: &str) -> Result<Vec<Clients>, ParseError> {
    text.split(',').map(|entry| entry.trim().parse()).collect()
}

/// An entry in the list of a port.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, Hash)]
pub struct PortRule {
    /// The published port, in every protocol; 0 = all ports without a list of their own.
    pub port: u16,
    pub clients: Clients,
}

/// Parses a port, or a range such as `8010-8012`.
#[must_use]
pub fn parse_ports(text: &str) -> Option<RangeInclusive<u16>> {
    let (first, last) = text.split_once('-').unwrap_or((text, text));
    Some(first.parse().ok()?..=last.parse().ok()?).filter(|ports| *ports.start() > 0 && !ports.is_empty())
}

/// Parses a value of `--port-allow`. Each port of a range gets its own list.
///
/// # Errors
/// If the port or an entry is invalid.
pub fn parse_port_allow(text: &str) -> Result<Vec<PortRule>, ParseError> {
    let wrong = |problem: &str| ParseError::new(text, problem, FORMAT);
    let (ports, clients) = match text.split_once('=') {
        Some((ports, clients)) => {
            (parse_ports(ports).ok_or_else(|| wrong("the port must be a number from 1 to 65535, or a range"))?, clients)
        }
        None => (0..=0, text),
    };
    let list = parse_clients(clients)?;
    if ports.len() > 1 && ports.len() * list.len() > SERVICE_ENTRIES_MAX {
        return Err(wrong(&format!(
            "the lists of these ports would have more than {SERVICE_ENTRIES_MAX} entries; leave out the range, and give \
             the other ports their own lists"
        )));
    }
    Ok(ports.flat_map(|port| list.iter().map(move |&clients| PortRule { port, clients })).collect())
}

/// Parses a value of `--port-site`.
///
/// # Errors
/// If no site can have this name.
pub fn parse_port_site(text: &str) -> Result<String, ParseError> {
    match text == ALL_SITES || site::parse_name(text).is_ok() {
        true => Ok(text.to_owned()),
        false => Err(ParseError::new(text, "not the name of a site", "a name from rswarm node ls, or * for all sites")),
    }
}

impl fmt::Display for PortRule {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        if self.port > 0 {
            write!(f, "{}=", self.port)?;
        }
        self.clients.fmt(f)
    }
}

/// The lists and sites of a service's published ports.
#[derive(Clone, Debug, Default, PartialEq, Eq, Hash)]
pub struct PortAccess {
    /// Sorted.
    pub allow: Vec<PortRule>,
    /// The sites at which the ports are open, by the names that users see; empty = all.
    pub sites: Vec<String>,
}

impl PortAccess {
    #[must_use]
    pub fn is_empty(&self) -> bool {
        self.allow.is_empty() && self.sites.is_empty()
    }

    /// Returns the entries with exactly this port.
    pub fn entries(&self, port: u16) -> impl Iterator<Item = Clients> + '_ {
        self.allow.iter().filter(move |rule| rule.port == port).map(|rule| rule.clients)
    }

    /// Returns the list that applies to a published port: its own, or the service's, or the cluster's `default`.
    /// Empty = the port has no list.
    #[must_use]
    pub fn list(&self, port: u16, default: &[Clients]) -> Vec<Clients> {
        let mut own = [port, 0].into_iter().map(|port| self.entries(port).collect::<Vec<_>>());
        own.find(|list| !list.is_empty()).unwrap_or_else(|| default.to_vec())
    }

    /// Returns whether the ports are open at the site with this stored name.
    #[must_use]
    pub fn opens_at(&self, name: &str) -> bool {
        is_among(name, &self.sites)
    }

    /// Adds entries. They replace `none` in their lists.
    pub fn add(&mut self, rules: impl IntoIterator<Item = PortRule>) {
        for rule in rules {
            self.allow.retain(|old| *old != rule && *old != PortRule { clients: Clients::None, ..rule });
            if rule.clients != Clients::None || self.entries(rule.port).next().is_none() {
                self.allow.insert(self.allow.partition_point(|old| *old < rule), rule);
            }
        }
    }

    /// Replaces the lists of those ports in `rules` that are among `ports`.
    pub fn overrule(&mut self, rules: &[PortRule], ports: &[PortConfig]) {
        if !ports.is_empty() {
            self.allow.retain(|old| rules.iter().all(|new| new.port != old.port));
            let is_own = |rule: &&PortRule| rule.port == 0 || ports.iter().any(|port| port.published == rule.port);
            self.add(rules.iter().filter(is_own).copied());
        }
    }

    /// Removes an entry, and returns whether it existed. An empty list would open the port, so `none` stays in its place.
    pub fn remove(&mut self, rule: PortRule) -> bool {
        let existed = self.allow.contains(&rule);
        self.allow.retain(|old| *old != rule);
        self.add(existed.then_some(PortRule { clients: Clients::None, ..rule }));
        existed
    }

    /// Removes the lists of ports that are not among these.
    pub fn keep_only(&mut self, ports: &[PortConfig]) {
        self.allow.retain(|rule| rule.port == 0 || ports.iter().any(|port| port.published == rule.port));
    }
}

/// Returns whether a list of sites includes the site with this stored name. An empty list includes all.
#[must_use]
pub fn is_among(name: &str, sites: &[String]) -> bool {
    sites.is_empty() || sites.iter().any(|own| own == ALL_SITES || own == site::shown(name))
}

impl super::NetworkDriver {
    /// Returns whether clients reach a container on such a network without a published port.
    #[must_use]
    pub fn bypasses_port_lists(self) -> bool {
        matches!(self, Self::Host | Self::Macvlan)
    }
}

impl super::EndpointSpec {
    /// Returns whether the spec names this published port.
    #[must_use]
    pub fn publishes(&self, number: u16) -> bool {
        number > 0 && self.ports.iter().any(|port| port.published == number)
    }

    /// Gives the ports that another service has had their lists and sites, unless they have a list already.
    pub fn take_over_ports_of(&mut self, other: &Self) {
        for port in self.ports.iter().map(|port| port.published).filter(|number| other.publishes(*number)) {
            if self.access.list(port, &[]).is_empty() {
                self.access.add(other.access.list(port, &[]).into_iter().map(|clients| PortRule { port, clients }));
            }
            if self.access.sites.is_empty() {
                self.access.sites.clone_from(&other.access.sites);
            }
        }
    }

    /// Lets each list follow its target port to another published number. `old` are the ports for which the lists were made.
    pub fn renumber_lists(&mut self, old: &[PortConfig]) {
        let numbers = |rule: &PortRule| -> Vec<u16> {
            let had_it = |is: &&PortConfig| {
                old.iter().any(|was| {
                    rule.port > 0 && (was.published, was.target, was.protocol) == (rule.port, is.target, is.protocol)
                })
            };
            let is_new = |is: &&PortConfig| is.published == rule.port || !old.contains(is);
            self.ports
                .iter()
                .filter(had_it)
                .filter(is_new)
                .map(|is| is.published)
                .filter(|number| *number > 0)
                .collect()
        };
        let follow = |rule: &PortRule| {
            let (moved, clients) = (numbers(rule), rule.clients);
            let stays = moved.is_empty().then_some(rule.port);
            moved.into_iter().chain(stays).map(move |port| PortRule { port, clients })
        };
        let rules: Vec<_> = self.access.allow.iter().flat_map(follow).collect();
        self.access.allow.clear();
        self.access.add(rules);
    }

    /// Takes the lists and sites of another version of the service. Ports that it does not publish keep their own lists.
    pub fn take_access_of(&mut self, other: &Self) {
        let mut access = other.access.clone();
        let is_in_other = |own: &PortConfig| {
            other
                .ports
                .iter()
                .any(|port| port.published == own.published && (own.published > 0 || port.target == own.target))
        };
        for port in self.ports.iter().filter(|port| !is_in_other(port)).map(|port| port.published) {
            // A port with an automatic number can only have the list of all ports.
            if access.entries(port).next().is_none() {
                access.add(self.access.list(port, &[]).into_iter().map(|clients| PortRule { port, clients }));
            }
            if access.sites.is_empty() {
                access.sites.clone_from(&self.access.sites);
            }
        }
        access.keep_only(&self.ports);
        self.access = access;
    }

    /// Takes the addresses of the ports that another version of the service publishes on fewer addresses.
    pub fn take_narrower_addresses_of(&mut self, other: &Self) {
        let narrowed = |own: &PortConfig| {
            let key = |port: &PortConfig| (port.protocol, port.published, (port.published == 0).then_some(port.target));
            let same = || other.ports.iter().filter(|port| key(port) == key(own));
            let is_local = |port: &PortConfig| port.address.is_some_and(|address| address.is_loopback());
            let is_narrower = |port: &&PortConfig| {
                super::covers_address(own.address, port.address) || is_local(port) && !is_local(own)
            };
            let moved = |port: &PortConfig| PortConfig { address: port.address, mode: own.mode.max(port.mode), ..*own };
            let narrower: Vec<PortConfig> = same().filter(is_narrower).map(moved).collect();
            let is_covered = same().any(|port| super::covers_address(port.address, own.address));
            if is_covered || narrower.is_empty() { vec![*own] } else { narrower }
        };
        let all: Vec<PortConfig> = self.ports.iter().flat_map(narrowed).collect();
        let is_first = |(at, port): &(usize, &PortConfig)| !all[..*at].iter().any(|earlier| earlier.meets(port));
        self.ports = all.iter().enumerate().filter(is_first).map(|(_, port)| *port).collect();
    }

    /// Returns whether `new` opens a port of this version to more clients, or at more sites.
    #[must_use]
    pub fn is_widened_by(&self, new: &Self, port: u16, default: &[Clients]) -> bool {
        let list = |access: &PortAccess| Some(access.list(port, default)).filter(|list| !list.is_empty());
        let [was, is] = [&self.access, &new.access].map(|access| list(access).unwrap_or(vec![Clients::Any]));
        let has_further_site = match new.access.opens_at(ALL_SITES) {
            true => !self.access.opens_at(ALL_SITES),
            false => new.access.sites.iter().any(|name| !self.access.opens_at(name)),
        };
        has_further_site || is.iter().any(|clients| !clients.is_within(&was))
    }
}

/// The lists and sites that a stack remembers of a removed service or of removed ports.
#[derive(Clone, Debug, Default, PartialEq, Eq, Hash)]
pub struct LeftAccess {
    pub service: String,
    /// The host names of the service's domains.
    pub domains: Vec<String>,
    pub endpoint: super::EndpointSpec,
}

impl LeftAccess {
    #[must_use]
    pub fn of(spec: &super::ServiceSpec) -> Self {
        let domains = crate::edge::domain::of_labels(&spec.labels).into_iter().map(|domain| domain.name).collect();
        Self { service: spec.name.clone(), domains, endpoint: spec.endpoint.clone() }
    }
}

/// A list of clients that an admin has given to a port or a domain of a stack.
#[derive(Clone, Debug, Default, PartialEq, Eq, Hash)]
pub struct AdminList {
    /// Such as `port 5432` or `shop.example.org/admin`.
    pub place: String,
    pub clients: Vec<Clients>,
}

/// The cluster's rules for traffic from other machines.
#[derive(Clone, Debug, Default, PartialEq, Eq, Hash)]
pub struct TrafficSpec {
    /// The list of all published ports without one; empty = everyone reaches them.
    pub port_allow: Vec<Clients>,
    /// Nodes with a public data path address use the tunnels within their site too.
    pub encrypts_public: bool,
    /// The leader turns `encrypts_public` on as soon as all tunnels that it needs work. The upgrade to level 8 sets this.
    pub awaits_tunnels: bool,
}

impl TrafficSpec {
    /// Returns whether these are the settings of a cluster from before feature level 6.
    #[must_use]
    pub fn is_empty(&self) -> bool {
        *self == Self::default()
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::parse::parse_publish;
    use crate::spec::EndpointSpec;

    fn endpoint(ports: &[&str], lists: &[&str]) -> EndpointSpec {
        let ports = ports.iter().flat_map(|text| parse_publish(text).unwrap()).collect();
        let mut endpoint = EndpointSpec { ports, ..EndpointSpec::default() };
        lists.iter().for_each(|text| endpoint.access.add(parse_port_allow(text).unwrap()));
        endpoint
    }

    fn shown(access: &PortAccess) -> String {
        crate::access::fields::joined(&access.allow)
    }

    #[test]
    fn entries_are_normalised_and_mistakes_are_refused() {
        let access = endpoint(&[], &["80=10.1.2.3/8, ::ffff:1.2.3.4,private", "2001:db8::1", "80=private"]).access;
        assert_eq!(shown(&access), "2001:db8::1, 80=private, 80=1.2.3.4, 80=10.0.0.0/8");
        for text in ["", "80=", "0=any", "65536=any", "80/tcp=any", "example.org", "0.0.0.0", "10.0.0.0/33", "any,"] {
            assert!(parse_port_allow(text).is_err(), "{text}");
        }
    }

    #[test]
    fn each_port_of_a_range_gets_the_list() {
        assert_eq!(
            shown(&endpoint(&[], &["80-81=private,1.2.3.4"]).access),
            "80=private, 80=1.2.3.4, 81=private, 81=1.2.3.4"
        );
        for text in ["81-80=any", "0-1=any", "80-=any", "1-65535=any"] {
            assert!(parse_port_allow(text).is_err(), "{text}");
        }
    }

    #[test]
    fn a_ports_list_comes_before_the_services_and_then_the_clusters() {
        let (both, own) = (endpoint(&[], &["80=any", "none"]).access, endpoint(&[], &["80=any"]).access);
        let default = [Clients::Private];
        assert_eq!([both.list(80, &default), both.list(81, &default)], [[Clients::Any], [Clients::None]]);
        assert_eq!([own.list(81, &default), own.list(81, &[])], [vec![Clients::Private], Vec::new()]);
    }

    #[test]
    fn removing_the_last_entry_closes_the_port() {
        let mut access = endpoint(&[], &["80=1.2.3.4"]).access;
        let rule = access.allow[0];
        assert!(access.remove(rule) && !access.remove(rule));
        assert_eq!(shown(&access), "80=none");
        access.add([rule]);
        assert_eq!(shown(&access), "80=1.2.3.4");
    }

    #[test]
    fn more_clients_or_more_sites_widen_a_port() {
        let widens = |old: &[&str], new: &[&str]| endpoint(&[], old).is_widened_by(&endpoint(&[], new), 80, &[]);
        assert!(widens(&["private"], &[]) && widens(&["80=10.0.0.0/24"], &["private"]));
        assert!(!widens(&[], &["any"]) && !widens(&["private"], &["80=10.0.0.0/24,none"]));
        let at = |sites: &[&str]| {
            let access = PortAccess { sites: sites.iter().map(|&name| name.into()).collect(), ..PortAccess::default() };
            EndpointSpec { access, ..EndpointSpec::default() }
        };
        let widens = |old: &[&str], new: &[&str]| at(old).is_widened_by(&at(new), 80, &[]);
        assert!(widens(&["a"], &[]) && widens(&["a"], &["*"]) && widens(&["a"], &["a", "default"]));
        assert!(!widens(&[], &["a"]) && !widens(&["*"], &[]) && !widens(&["default", "b"], &["default"]));
    }

    #[test]
    fn a_list_follows_its_port_to_another_service_and_to_another_number() {
        let mut renamed = endpoint(&["80:80", "81:81", "82:82"], &["81=any"]);
        renamed.take_over_ports_of(&endpoint(&["80:80", "81:81"], &["private"]));
        assert_eq!(shown(&renamed.access), "80=private, 81=any");

        let old = std::mem::replace(&mut renamed.ports, endpoint(&["8080:80", "81:81"], &[]).ports);
        renamed.renumber_lists(&old);
        assert_eq!(shown(&renamed.access), "81=any, 8080=private");

        let mut shifted = endpoint(&["81:80", "82:81"], &["81=private"]);
        shifted.renumber_lists(&endpoint(&["80:80", "81:81"], &[]).ports);
        assert_eq!(shown(&shifted.access), "82=private");
    }

    #[test]
    fn a_port_that_returns_keeps_its_own_list() {
        let mut restored = endpoint(&["80:80", "81:81"], &["80=any", "81=private"]);
        restored.take_access_of(&endpoint(&["80:80", "82:81"], &["80=1.2.3.4", "82=none"]));
        assert_eq!(shown(&restored.access), "80=1.2.3.4, 81=private");

        let mut restored = endpoint(&["80:80", "5432:5432"], &["private"]);
        restored.take_access_of(&endpoint(&["80:80"], &["80=1.2.3.4"]));
        assert_eq!(shown(&restored.access), "80=1.2.3.4, 5432=private");
    }

    #[test]
    fn a_restored_port_keeps_narrower_addresses() {
        for (restored, present, expected) in [
            (&["80:80", "81:81"][..], &["127.0.0.1:80:8080"][..], &["127.0.0.1:80:80", "81:81"][..]),
            (&["80:80"], &["0.0.0.0:80:80"], &["0.0.0.0:80:80"]),
            (&["0.0.0.0:80:80", "[::]:80:80"], &["127.0.0.1:80:80"], &["127.0.0.1:80:80"]),
            (&["127.0.0.1:80:80"], &["80:80"], &["127.0.0.1:80:80"]),
            (&["10.0.0.1:80:80"], &["10.0.0.9:80:80"], &["10.0.0.1:80:80"]),
        ] {
            let mut restored = endpoint(restored, &[]);
            restored.take_narrower_addresses_of(&endpoint(present, &[]));
            assert_eq!(restored, endpoint(expected, &[]));
        }
    }
}
