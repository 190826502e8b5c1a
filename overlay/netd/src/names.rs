//! DNS names as one sandbox sees them. Pure functions without I/O.

use std::collections::{BTreeMap, HashSet};
use std::net::{IpAddr, Ipv4Addr, Ipv6Addr};
use std::sync::Arc;

use arc_swap::{ArcSwap, Guard};
use imbl::HashMap;
use ipnet::IpNet;

use super::protocol::{NetworkNames, SandboxDns};

/// DNS names of one network. Copies share their data.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct NetworkIndex {
    /// A dot and the network's name in lower case: the end of a qualified name such as `web.NETWORK`.
    suffix: String,
    /// Reverse lookups in these subnets are never forwarded.
    subnets: Vec<IpNet>,
    /// The entries by name, in lower case.
    forward: HashMap<String, Arc<Entry>>,
    reverse: HashMap<IpAddr, Arc<[String]>>,
}

/// The addresses of a name. A known name may have none.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct Entry {
    /// The addresses of healthy tasks, or the virtual addresses of a service that has such a task.
    pub ready: Vec<IpAddr>,
    /// The answer if the name leads to no healthy task, on any network of the caller.
    pub fallback: Vec<IpAddr>,
    /// All tasks of a service while some of them start. Only these tasks get this answer.
    pub peers: Vec<IpAddr>,
}

/// The answer of an entry for one sandbox.
#[derive(Clone, Copy)]
struct Found<'a> {
    addresses: &'a [IpAddr],
    is_ready: bool,
}

/// Current index of a network. All sandboxes on the network share it, so that a change is made only once.
pub type CurrentIndex = Arc<ArcSwap<NetworkIndex>>;

/// Names that a sandbox can resolve.
#[derive(Debug, Default)]
pub struct Names {
    networks: Vec<CurrentIndex>,
    stack: String,
    own_names: HashSet<String>,
    own_addresses: Vec<IpAddr>,
    /// Docker's links: aliases that work only in this sandbox, each with the real name.
    links: BTreeMap<String, String>,
    internal_only: bool,
    servers: Vec<IpAddr>,
}

/// Snapshot of the names, so that they do not change while netd answers a question.
struct Known<'a> {
    names: &'a Names,
    networks: Vec<Guard<Arc<NetworkIndex>>>,
}

/// Requested record type.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Wanted {
    /// A records.
    V4,
    /// AAAA records.
    V6,
    /// PTR records.
    Pointer,
    /// SRV records.
    Service,
    /// All records of the types above.
    Any,
    /// Any other type, such as MX. Known names have no such records.
    Other,
}

/// netd's answer to a question.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum Answer {
    Addresses(Vec<IpAddr>),
    Pointers(Vec<String>),
    /// Hosts that accept connections on a port.
    Service {
        port: u16,
        targets: Vec<Target>,
    },
    /// The name exists but has no records of this type, or no healthy task.
    Empty,
    /// The name does not exist.
    Missing,
    /// The name does not belong to the sandbox's networks. An external server may know it.
    Forward,
}

/// Host in an SRV answer.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Target {
    /// `web.1.<task id>.<network>`. This name resolves to exactly these addresses.
    pub name: String,
    pub addresses: Vec<IpAddr>,
}

impl NetworkIndex {
    /// Returns an index without names.
    pub fn new(network: &NetworkNames) -> Self {
        let suffix = format!(".{}", network.name.to_ascii_lowercase());
        Self { suffix, subnets: network.subnets.clone(), ..Self::default() }
    }

    /// Sets the addresses of a name; `None` removes the name.
    pub fn set_forward(&mut self, name: String, entry: Option<Entry>) {
        match entry {
            Some(entry) => drop(self.forward.insert(name, Arc::new(entry))),
            None => drop(self.forward.remove(&name)),
        }
    }

    /// Sets the names of an address; `None` removes the address.
    pub fn set_reverse(&mut self, address: IpAddr, names: Option<Arc<[String]>>) {
        match names {
            Some(names) => drop(self.reverse.insert(address, names)),
            None => drop(self.reverse.remove(&address)),
        }
    }
}

impl Names {
    /// `networks` contains the indexes of the sandbox's networks, in its order.
    pub fn new(sandbox: &SandboxDns, networks: Vec<CurrentIndex>) -> Self {
        Self {
            networks,
            own_names: sandbox.names.iter().map(|n| n.to_ascii_lowercase()).collect(),
            stack: sandbox.stack.clone(),
            own_addresses: sandbox.addresses.clone(),
            links: sandbox
                .links
                .iter()
                .map(|(own, known)| (own.to_ascii_lowercase(), known.to_ascii_lowercase()))
                .collect(),
            internal_only: sandbox.internal_only,
            servers: sandbox.servers.clone(),
        }
    }

    /// Returns the servers from `--dns`; empty = the host's servers.
    pub fn servers(&self) -> &[IpAddr] {
        &self.servers
    }

    /// Answers a question.
    ///
    /// `name` must be in lower case and without the final dot. `turn` determines the order of the addresses. Use a new
    /// random number for each question.
    pub fn answer(&self, name: &str, wanted: Wanted, turn: u64) -> Answer {
        let networks = self.networks.iter().map(|network| network.load()).collect();
        Known { names: self, networks }.answer(name, wanted, turn)
    }
}

impl Known<'_> {
    fn answer(&self, name: &str, wanted: Wanted, turn: u64) -> Answer {
        if let Some(address) = reverse_address(name) {
            return self.answer_reverse(address, wanted);
        }
        if let Some(known) = self.addresses(name, wanted) {
            return addresses_of(known, wanted, turn);
        }
        if let Some((port, host)) = service_name(name)
            && let Some(known) = self.addresses(host, wanted)
        {
            return self.answer_service(port, known, wanted, turn);
        }
        self.outside()
    }

    fn outside(&self) -> Answer {
        if self.names.internal_only { Answer::Missing } else { Answer::Forward }
    }

    /// Returns the addresses of a name. Links of the sandbox take precedence, unless their target is not ready.
    fn addresses(&self, name: &str, wanted: Wanted) -> Option<&[IpAddr]> {
        let linked = self.names.links.get(name).and_then(|known| self.known_to_all(known, wanted));
        let nearest = std::iter::once_with(|| self.nearest(name, wanted)).flatten();
        best(linked.into_iter().chain(nearest), Wanted::Any).map(|found| found.addresses)
    }

    /// Prefers a name of the sandbox's stack, even one without addresses. Otherwise, a task would send its password to
    /// another stack's database whenever its own is down.
    fn nearest(&self, name: &str, wanted: Wanted) -> Option<Found<'_>> {
        let stack = Some(&self.names.stack).filter(|stack| !stack.is_empty());
        match stack.and_then(|stack| self.known_to_all(&in_stack(stack, name), wanted)) {
            Some(found) if !found.is_ready => self.own(name).or(Some(found)),
            found => found.or_else(|| self.known_to_all(name, wanted)),
        }
    }

    /// Searches in this order: the networks in the sandbox's order, names with the suffix of a network, the names of the
    /// container itself.
    fn known_to_all(&self, name: &str, wanted: Wanted) -> Option<Found<'_>> {
        let plain = self.networks.iter().filter_map(|network| network.forward.get(name));
        let qualified =
            self.networks.iter().filter_map(|network| network.forward.get(name.strip_suffix(network.suffix.as_str())?));
        best(plain.chain(qualified).map(|entry| self.read(entry)).chain(self.own(name)), wanted)
    }

    fn own(&self, name: &str) -> Option<Found<'_>> {
        self.names.own_names.contains(name).then_some(Found { addresses: &self.names.own_addresses, is_ready: true })
    }

    fn read<'e>(&self, entry: &'e Entry) -> Found<'e> {
        let is_peer = entry.peers.iter().any(|address| self.names.own_addresses.contains(address));
        match (is_peer, entry.ready.is_empty()) {
            (true, _) => Found { addresses: &entry.peers, is_ready: true },
            (false, false) => Found { addresses: &entry.ready, is_ready: true },
            (false, true) => Found { addresses: &entry.fallback, is_ready: false },
        }
    }

    fn answer_service(&self, port: u16, known: &[IpAddr], wanted: Wanted, turn: u64) -> Answer {
        if known.is_empty() || !matches!(wanted, Wanted::Service | Wanted::Any) {
            return Answer::Empty;
        }
        let mut targets: Vec<Target> = Vec::new();
        let mut places: BTreeMap<&str, usize> = BTreeMap::new();
        for address in known {
            let Some(name) = self.names_of(*address).and_then(|names| names.first()) else {
                continue;
            };
            let place = *places.entry(name).or_insert(targets.len());
            if place == targets.len() {
                targets.push(Target { name: name.clone(), addresses: Vec::new() });
            }
            targets[place].addresses.push(*address);
        }
        shuffle(&mut targets, turn);
        if targets.is_empty() { Answer::Empty } else { Answer::Service { port, targets } }
    }

    fn answer_reverse(&self, address: IpAddr, wanted: Wanted) -> Answer {
        match self.names_of(address) {
            Some(_) if !matches!(wanted, Wanted::Pointer | Wanted::Any) => Answer::Empty,
            Some(names) => Answer::Pointers(names.to_vec()),
            None if self.is_private(address) => Answer::Missing,
            None => self.outside(),
        }
    }

    fn names_of(&self, address: IpAddr) -> Option<&[String]> {
        self.networks.iter().find_map(|network| network.reverse.get(&address)).map(AsRef::as_ref)
    }

    fn is_private(&self, address: IpAddr) -> bool {
        let mut subnets = self.networks.iter().flat_map(|network| &network.subnets);
        subnets.any(|subnet| subnet.contains(&address))
    }
}

/// Returns the first of the best matches. A ready one is better, and then one with addresses of the wanted family.
fn best<'a>(matches: impl Iterator<Item = Found<'a>>, wanted: Wanted) -> Option<Found<'a>> {
    let rank = |found: &Found<'_>| {
        let has_wanted = found.addresses.iter().any(|address| wanted != Wanted::V6 || address.is_ipv6());
        (!found.addresses.is_empty(), found.is_ready, has_wanted)
    };
    let mut known: Option<Found<'a>> = None;
    for found in matches {
        if rank(&found) == (true, true, true) {
            return Some(found);
        }
        known = known.filter(|known| rank(known) >= rank(&found)).or(Some(found));
    }
    known
}

/// Returns the key under which an index has a name for the tasks of one stack. Names are in lower case, so none of them
/// can be such a key.
pub fn in_stack(stack: &str, name: &str) -> String {
    ["S", stack, "/S", name].concat()
}

fn addresses_of(known: &[IpAddr], wanted: Wanted, turn: u64) -> Answer {
    let is_wanted = |address: &&IpAddr| match wanted {
        Wanted::V4 => address.is_ipv4(),
        Wanted::V6 => address.is_ipv6(),
        Wanted::Any => true,
        Wanted::Pointer | Wanted::Service | Wanted::Other => false,
    };
    let mut addresses: Vec<IpAddr> = known.iter().filter(is_wanted).copied().collect();
    shuffle(&mut addresses, turn);
    if addresses.is_empty() { Answer::Empty } else { Answer::Addresses(addresses) }
}

/// Splits `_PORT._PROTOCOL.HOST` into port and host (RFC 2782).
///
/// Containers on a network can use any port, so every number is valid. Port names are not supported.
fn service_name(name: &str) -> Option<(u16, &str)> {
    let (port, rest) = name.strip_prefix('_')?.split_once("._")?;
    let (protocol, host) = rest.split_once('.')?;
    let port = port.parse().ok().filter(|number| *number != 0 && port.bytes().all(|b| b.is_ascii_digit()))?;
    matches!(protocol, "tcp" | "udp" | "sctp").then_some((port, host))
}

/// Parses the address in `4.3.2.1.in-addr.arpa`, or in the 32 digits before `.ip6.arpa`.
fn reverse_address(name: &str) -> Option<IpAddr> {
    if let Some(reversed) = name.strip_suffix(".in-addr.arpa") {
        let [a, b, c, d] = reversed.parse::<Ipv4Addr>().ok()?.octets();
        return Some(Ipv4Addr::new(d, c, b, a).into());
    }
    let mut value = 0u128;
    let mut digits = 0;
    for label in name.strip_suffix(".ip6.arpa")?.rsplit('.') {
        let mut characters = label.chars();
        let (Some(digit), None) = (characters.next().and_then(|c| c.to_digit(16)), characters.next()) else {
            return None;
        };
        digits += 1;
        value = value << 4 | u128::from(digit);
    }
    (digits == 32).then(|| Ipv6Addr::from_bits(value).into())
}

/// Shuffles a list with the Fisher–Yates algorithm and random numbers from Marsaglia's xorshift.
fn shuffle<T>(list: &mut [T], turn: u64) {
    let mut state = turn | 1;
    for end in (1..list.len()).rev() {
        state ^= state << 13;
        state ^= state >> 7;
        state ^= state << 17;
        list.swap(end, ((state >> 16) % (end as u64 + 1)) as usize);
    }
}

#[cfg(test)]
mod tests {
    use super::super::index::indexed;
    use super::super::protocol::{ServiceNames, TaskNames};
    use super::*;
    use rswarm_types::{NetworkId, ServiceId};

    fn address(last: u8) -> IpAddr {
        [10, 0, 1, last].into()
    }

    fn six(last: u16) -> IpAddr {
        [0xfd00, 0, 0, 0, 0, 0, 0, last].into()
    }

    fn task(name: &str, last: u8, ready: bool) -> TaskNames {
        TaskNames {
            name: name.into(),
            others: vec![format!("c{last}")],
            hostname: String::new(),
            addresses: vec![address(last)],
            ready,
            is_starting: !ready,
            of_slot: vec![],
        }
    }

    fn service(name: &str, vip: Option<u8>, tasks: Vec<TaskNames>) -> ServiceNames {
        ServiceNames {
            id: ServiceId(name.bytes().fold(0, |id, byte| id << 8 | u128::from(byte))),
            name: name.into(),
            aliases: vec![format!("{name}-alias")],
            vips: vip.map(address).into_iter().collect(),
            tasks,
            stack: String::new(),
        }
    }

    fn names(internal_only: bool) -> Names {
        let front = NetworkNames {
            id: NetworkId(1),
            name: "Front".into(),
            subnets: vec!["10.0.1.0/24".parse().unwrap()],
            services: [
                service(
                    "Web",
                    Some(2),
                    vec![task("web.1.a", 11, true), task("web.2.b", 12, true), task("web.3.c", 13, false)],
                ),
                service("rr", None, vec![task("rr.1.d", 21, true), task("rr.2.e", 22, true)]),
                service("down", Some(3), vec![task("down.1.f", 31, false)]),
                service("down-rr", None, vec![]),
                service("both", None, vec![]),
            ]
            .into(),
        };
        let back = NetworkNames {
            id: NetworkId(2),
            name: "back".into(),
            subnets: vec![],
            services: [
                service("web", Some(102), vec![task("web.9.z", 109, true)]),
                service("both", Some(103), vec![task("both.1.y", 110, true)]),
            ]
            .into(),
        };
        let sandbox = SandboxDns {
            internal_only,
            names: vec!["Me".into(), "down.1.f".into(), "web".into()],
            addresses: vec![address(31)],
            ..SandboxDns::default()
        };
        let networks = [front, back].map(|network| indexed(&network));
        Names::new(&sandbox, networks.to_vec())
    }

    #[test]
    fn a_name_resolves_in_the_first_network_with_a_healthy_task() {
        let names = names(false);
        for (name, expected) in [
            ("web", vec![2]),
            ("web-alias", vec![2]),
            ("tasks.web", vec![11, 12]),
            ("tasks.web-alias", vec![11, 12]),
            ("web.1.a", vec![11]),
            ("c12", vec![12]),
            ("rr", vec![21, 22]),
            ("tasks.rr", vec![21, 22]),
            ("web.front", vec![2]),
            ("web.back", vec![102]),
            ("web.9.z", vec![109]),
            ("both", vec![103]),
            ("me", vec![31]),
            ("down.1.f", vec![31]),
        ] {
            let Answer::Addresses(mut found) = names.answer(name, Wanted::V4, 7) else {
                panic!("{name}: {:?}", names.answer(name, Wanted::V4, 7));
            };
            found.sort();
            let expected: Vec<_> = expected.into_iter().map(address).collect();
            assert_eq!(found, expected, "{name}");
        }
    }

    #[test]
    fn a_link_is_visible_only_to_its_sandbox_and_follows_the_current_owner_of_the_name() {
        let network = |services: Vec<ServiceNames>| NetworkNames {
            name: "back".into(),
            services: services.into_iter().collect(),
            ..NetworkNames::default()
        };
        let links = [("DB", "shop_db_1"), ("web", "site"), ("gone", "nobody")];
        let links = links.map(|(own, known)| (own.to_owned(), known.to_owned())).to_vec();
        let linked = SandboxDns { links, ..SandboxDns::default() };
        let answer = |sandbox: &SandboxDns, services: Vec<ServiceNames>, name: &str| {
            Names::new(sandbox, vec![indexed(&network(services))]).answer(name, Wanted::V4, 1)
        };
        let one = |name: &str, last: u8| service(name, None, vec![task(name, last, true)]);
        for last in [11, 12] {
            let found = answer(&linked, vec![one("shop_db_1", last)], "db");
            assert_eq!(found, Answer::Addresses(vec![address(last)]));
        }
        assert_eq!(answer(&SandboxDns::default(), vec![one("shop_db_1", 11)], "db"), Answer::Forward);
        let both = || vec![one("web", 11), one("site", 12)];
        assert_eq!(answer(&linked, both(), "web"), Answer::Addresses(vec![address(12)]), "its own word comes first");
        assert_eq!(answer(&linked, vec![one("web", 11)], "web"), Answer::Addresses(vec![address(11)]));
        assert_eq!(answer(&linked, both(), "gone"), Answer::Forward);
    }

    #[test]
    fn the_name_of_a_slot_leads_to_its_task_while_that_starts() {
        let slot =
            |name: &str, last, ready, of: &str| TaskNames { of_slot: vec![of.into()], ..task(name, last, ready) };
        let tasks = vec![
            slot("db.1.a", 11, true, "db-1"),
            slot("db.2.b", 12, false, "db-2"),
            slot("db.3.old", 13, false, "db-3"),
            slot("db.3.new", 14, true, "db-3"),
        ];
        let services = [service("db", Some(2), tasks)].into();
        let network = NetworkNames { name: "back".into(), services, ..NetworkNames::default() };
        let names = Names::new(&SandboxDns::default(), vec![indexed(&network)]);
        for (name, last) in [("db-1", 11), ("db-2", 12), ("db-2.back", 12), ("db-3", 14)] {
            assert_eq!(names.answer(name, Wanted::V4, 1), Answer::Addresses(vec![address(last)]), "{name}");
        }
    }

    /// Returns the last bytes of the addresses that the task with the address `caller` gets.
    fn resolve(services: &[ServiceNames], caller: u8, name: &str) -> Vec<u8> {
        let network = NetworkNames { services: services.iter().cloned().collect(), ..NetworkNames::default() };
        let sandbox = SandboxDns { addresses: vec![address(caller)], ..SandboxDns::default() };
        let answer = Names::new(&sandbox, vec![indexed(&network)]).answer(name, Wanted::V4, 1);
        let Answer::Addresses(found) = answer else { return Vec::new() };
        (1..=u8::MAX).filter(|last| found.contains(&address(*last))).collect()
    }

    #[test]
    fn a_service_without_a_healthy_task_keeps_its_virtual_address_unless_another_one_has_its_name() {
        let with_alias = |service| ServiceNames { aliases: vec!["shop".into()], ..service };
        let blue = with_alias(service("blue", Some(2), vec![]));
        let green = |ready| with_alias(service("green", Some(3), vec![task("green.1.a", 11, ready)]));
        assert_eq!(resolve(std::slice::from_ref(&blue), 99, "blue"), [2]);
        assert_eq!(resolve(&[green(false)], 99, "green"), [3]);
        assert_eq!(resolve(&[green(false)], 99, "tasks.green"), [0; 0]);
        assert_eq!(resolve(&[blue, green(true)], 99, "shop"), [3]);
    }

    #[test]
    fn only_its_peers_find_a_starting_task_by_the_name_of_their_service() {
        let stopping = TaskNames { is_starting: false, ..task("search.3.c", 13, false) };
        let tasks = vec![task("search.1.a", 11, true), task("search.2.b", 12, false), stopping];
        let services = [service("search", None, tasks)];
        for name in ["search", "tasks.search", "tasks.search-alias"] {
            assert_eq!(resolve(&services, 99, name), [11], "{name}");
            assert_eq!(resolve(&services, 11, name), [11, 12], "{name}");
            assert_eq!(resolve(&services, 12, name), [11, 12], "{name}");
        }
        assert_eq!(resolve(&services, 99, "search.2.b"), [12]);
        assert_eq!(resolve(&services, 99, "c13"), [13]);
    }

    #[test]
    fn a_hostname_leads_to_a_starting_task_unless_a_healthy_one_has_it() {
        let host = |name, last, ready| TaskNames { hostname: "one".into(), ..task(name, last, ready) };
        let (new, old) = (host("db.1.new", 12, false), host("db.1.old", 11, true));
        assert_eq!(resolve(&[service("db", Some(2), vec![new.clone()])], 99, "one"), [12]);
        assert_eq!(resolve(&[service("db", Some(2), vec![old, new])], 99, "one"), [11]);
    }

    #[test]
    fn a_known_name_without_a_healthy_task_or_of_another_type_is_empty_not_missing() {
        for internal in [false, true] {
            let names = names(internal);
            for (name, wanted) in [
                ("tasks.down", Wanted::V6),
                ("down-rr", Wanted::V4),
                ("web", Wanted::Other),
                ("web", Wanted::V6),
                ("web", Wanted::Service),
                ("_80._tcp.web", Wanted::V4),
                ("_80._tcp.down-rr", Wanted::Service),
                ("down-rr", Wanted::Any),
                ("web", Wanted::Pointer),
                ("me", Wanted::Other),
                ("11.1.0.10.in-addr.arpa", Wanted::V4),
            ] {
                assert_eq!(names.answer(name, wanted, 1), Answer::Empty, "{name}");
            }
        }
    }

    #[test]
    fn unknown_names_go_outside_but_never_from_an_internal_sandbox() {
        for name in [
            "example.com",
            "nothing",
            "web.other",
            "tasks",
            "",
            "5.9.9.9.in-addr.arpa",
            "_80._tcp.example.com",
            "_http._tcp.web",
            "_0._tcp.web",
            "_+80._tcp.web",
            "_65536._tcp.web",
            "_80._quic.web",
            "80.tcp.web",
            "1.ip6.arpa",
        ] {
            assert_eq!(names(false).answer(name, Wanted::V4, 1), Answer::Forward, "{name}");
            assert_eq!(names(true).answer(name, Wanted::V4, 1), Answer::Missing, "{name}");
        }
    }

    #[test]
    fn reverse_lookups_cover_tasks_and_vips_and_private_ones_are_not_forwarded() {
        let names = names(false);
        for (name, expected) in [
            ("11.1.0.10.in-addr.arpa", Answer::Pointers(vec!["web.1.a.Front".into()])),
            ("13.1.0.10.in-addr.arpa", Answer::Pointers(vec!["web.3.c.Front".into()])),
            ("2.1.0.10.in-addr.arpa", Answer::Pointers(vec!["Web.Front".into()])),
            ("102.1.0.10.in-addr.arpa", Answer::Pointers(vec!["web.back".into()])),
            ("99.1.0.10.in-addr.arpa", Answer::Missing),
            ("1.2.0.10.in-addr.arpa", Answer::Forward),
            ("0.10.in-addr.arpa", Answer::Forward),
        ] {
            assert_eq!(names.answer(name, Wanted::Pointer, 1), expected, "{name}");
        }
    }

    /// Returns the names of a network with both address families. One task of the service `mixed` has no IPv6 address.
    fn dual() -> Names {
        let both = |name: &str, last: u8, has_six: bool| TaskNames {
            addresses: [address(last)].into_iter().chain(has_six.then(|| six(last.into()))).collect(),
            ..task(name, last, true)
        };
        let network = NetworkNames {
            id: NetworkId(3),
            name: "dual".into(),
            subnets: vec!["10.0.1.0/24".parse().unwrap(), "fd00::/64".parse().unwrap()],
            services: [
                ServiceNames {
                    vips: vec![address(2), six(2)],
                    ..service("web", None, vec![both("web.1.a", 11, true), both("web.2.b", 12, true)])
                },
                service("mixed", None, vec![both("mixed.1.a", 21, true), both("mixed.2.b", 22, false)]),
            ]
            .into(),
        };
        Names::new(&SandboxDns::default(), vec![indexed(&network)])
    }

    #[test]
    fn a_and_aaaa_return_one_family_and_any_returns_both() {
        let names = dual();
        for (name, wanted, mut expected) in [
            ("web", Wanted::V4, vec![address(2)]),
            ("web", Wanted::V6, vec![six(2)]),
            ("web", Wanted::Any, vec![address(2), six(2)]),
            ("tasks.web", Wanted::V6, vec![six(11), six(12)]),
            ("mixed", Wanted::V4, vec![address(21), address(22)]),
            ("mixed", Wanted::V6, vec![six(21)]),
        ] {
            let Answer::Addresses(mut found) = names.answer(name, wanted, 3) else { panic!("{name} {wanted:?}") };
            found.sort();
            expected.sort();
            assert_eq!(found, expected, "{name} {wanted:?}");
        }
        assert_eq!(names.answer("mixed.2.b", Wanted::V6, 3), Answer::Empty);
        // A network with only IPv4 comes first, but does not hide the IPv6 addresses of later networks.
        let services = [service("web", Some(102), vec![task("web.9.z", 109, true)])].into();
        let four = indexed(&NetworkNames { id: NetworkId(1), name: "four".into(), subnets: vec![], services });
        let names = Names { networks: [vec![four], names.networks].concat(), ..Names::default() };
        assert_eq!(names.answer("web", Wanted::V4, 3), Answer::Addresses(vec![address(102)]));
        assert_eq!(names.answer("web", Wanted::V6, 3), Answer::Addresses(vec![six(2)]));
    }

    #[test]
    fn ipv6_addresses_have_reverse_names() {
        let names = dual();
        let reverse = |address: &str| {
            let nibbles = address.parse::<Ipv6Addr>().unwrap().to_bits();
            let digits = (0..32).map(|place| format!("{:x}.", nibbles >> (4 * place) & 15));
            names.answer(&format!("{}ip6.arpa", digits.collect::<String>()), Wanted::Pointer, 1)
        };
        assert_eq!(reverse("fd00::b"), Answer::Pointers(vec!["web.1.a.dual".into()]));
        assert_eq!(reverse("fd00::2"), Answer::Pointers(vec!["web.dual".into()]));
        assert_eq!(reverse("fd00::99"), Answer::Missing);
        assert_eq!(reverse("2001:db8::1"), Answer::Forward);
    }

    #[test]
    fn srv_records_of_a_service_point_to_its_vip_and_those_of_its_tasks_to_each_task() {
        let target = |name: &str, addresses: Vec<IpAddr>| Target { name: name.into(), addresses };
        let web = target("web.dual", vec![address(2), six(2)]);
        let tasks =
            [target("web.1.a.dual", vec![address(11), six(11)]), target("web.2.b.dual", vec![address(12), six(12)])];
        for (name, port, expected) in [
            ("_80._tcp.web", 80, vec![web.clone()]),
            ("_53._udp.web-alias.dual", 53, vec![web]),
            ("_9100._tcp.tasks.web", 9100, tasks.to_vec()),
            ("_1._sctp.web.2.b", 1, vec![tasks[1].clone()]),
            ("_80._tcp.mixed.2.b", 80, vec![target("mixed.2.b.dual", vec![address(22)])]),
        ] {
            for wanted in [Wanted::Service, Wanted::Any] {
                let Answer::Service { port: found_port, mut targets } = dual().answer(name, wanted, 9) else {
                    panic!("{name}")
                };
                targets.sort_by(|a, b| a.name.cmp(&b.name));
                assert_eq!((found_port, targets), (port, expected.clone()), "{name}");
            }
        }
        // Each target is a name that resolves to the target's addresses.
        assert_eq!(dual().answer("web.1.a.dual", Wanted::V6, 1), Answer::Addresses(vec![six(11)]));
    }

    #[test]
    fn every_address_comes_first_about_equally_often() {
        let names = names(false);
        let mut first: std::collections::HashMap<IpAddr, usize> = Default::default();
        for turn in 0..1000u64 {
            let turn = turn.wrapping_mul(0x9E37_79B9_7F4A_7C15);
            if let Answer::Addresses(list) = names.answer("rr", Wanted::V4, turn) {
                *first.entry(list[0]).or_default() += 1;
            }
        }
        assert!(first.values().all(|n| (350..650).contains(n)), "{first:?}");
    }
}
