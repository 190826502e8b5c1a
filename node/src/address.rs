//! Parses addresses in flags and settings: an IP address or the name of an interface, with an optional port.

use std::net::{IpAddr, Ipv4Addr, Ipv6Addr, SocketAddr, UdpSocket};

use ipnet::IpNet;
use nix::ifaddrs::getifaddrs;
use nix::net::if_::InterfaceFlags;
use rswarm_types::host_network::HostNetwork;
use rswarm_types::limits::CONTROL_PORT;
pub use rswarm_types::machine::is_address;
use rswarm_types::network::overlap;

use crate::options::CONFIG_FILE;

/// Messages of glibc and musl if no name server answered (`EAI_AGAIN`). The standard library only returns the text.
const NO_ANSWER: [&str; 2] = ["Temporary failure in name resolution", "Try again"];

/// Reasons to reject an address.
#[derive(Clone, Debug, PartialEq, Eq, thiserror::Error)]
pub enum AddressError {
    #[error(
        "invalid {flag} \"{text}\": must be IP|INTERFACE[:PORT], e.g. 192.0.2.10, eth0, 192.0.2.10:2377 or [2001:db8::10]:2377"
    )]
    Form { flag: &'static str, text: String },
    #[error("invalid {flag} \"{text}\": this host has no such address or interface (it has: {there})")]
    Unknown { flag: &'static str, text: String, there: String },
    #[error(
        "could not choose an address to advertise, since this host has several; give the one by which other nodes reach it:{choices}"
    )]
    Ambiguous { choices: String },
    #[error(
        "could not choose an address to advertise, since this host has none but loopback; give one with --advertise-addr"
    )]
    None,
    #[error("invalid {flag} \"{text}\": an address that others can reach is needed, not a wildcard")]
    Wildcard { flag: &'static str, text: String },
    #[error(
        "invalid address of the manager \"{text}\": must be HOST[:PORT], e.g. 192.0.2.10, manager.example:2377 or \
         [2001:db8::10]:2377"
    )]
    Remote { text: String },
    #[error("the manager's name \"{host}\" is not known on this host: {reason}")]
    Name {
        host: String,
        reason: String,
        /// Set if no name server answered, so that a retry can succeed.
        may_pass: bool,
    },
    #[error(
        "invalid --listen-addr \"{listen}\": others are told {advertised}, of the other IP version\n       \
         listen on [::]:{port}, which takes connections of both, or advertise an address of the same version"
    )]
    Deaf { listen: IpAddr, advertised: IpAddr, port: u16 },
    #[error(
        "this host does not have the address {advertised} of --advertise-addr (it has: {there})\n       \
         if a router translates it, choose the address of this host for containers: --data-path-addr"
    )]
    Elsewhere { advertised: IpAddr, there: String },
    #[error(
        "{text} is this host itself\n       \
         the address of a manager is in the line that `rswarm join-token worker` prints there"
    )]
    Itself { text: String },
    #[error(
        "others know this node by {address}, as --advertise-addr said, and this host no longer has that address (it has: {there})\n       \
         give the node another one: advertise-addr = \"{other}\" in {CONFIG_FILE}, then restart its daemon: \
         systemctl restart rswarm"
    )]
    Lost { address: IpAddr, there: String, other: String },
    #[error(
        "others know this node by its address on {interface}, which has none now (this host has: {there})\n       \
         if another interface takes its place: advertise-addr = \"INTERFACE\" in {CONFIG_FILE}, then restart its daemon: \
         systemctl restart rswarm"
    )]
    Waits { interface: String, there: String },
}

/// An address of this host and its interface.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Local {
    pub interface: String,
    pub address: IpAddr,
    pub is_loopback: bool,
}

impl Local {
    /// Returns whether other hosts may use the address, unlike loopback addresses and those of container interfaces.
    pub fn is_visible(&self) -> bool {
        !self.is_loopback && !is_ours(self)
    }
}

/// Returns the addresses of all interfaces that are up, without link-local IPv6 addresses and floating ones.
pub fn local_addresses() -> Vec<Local> {
    let Ok(all) = getifaddrs() else { return Vec::new() };
    // Without an answer, a floating address counts as the host's until the next call.
    let floating = std::cell::LazyCell::new(|| rswarm_worker::floating_addresses().unwrap_or_default());
    all.filter(|a| a.flags.contains(InterfaceFlags::IFF_UP))
        .filter_map(|a| {
            let storage = a.address?;
            let address = match (storage.as_sockaddr_in(), storage.as_sockaddr_in6()) {
                (Some(v4), _) => IpAddr::V4(v4.ip()),
                (_, Some(v6)) if !v6.ip().is_unicast_link_local() => IpAddr::V6(v6.ip()),
                _ => return None,
            };
            let has_no_subnet = a.netmask.is_some_and(|mask| {
                mask.as_sockaddr_in().is_some_and(|own| own.ip().is_broadcast())
                    || mask.as_sockaddr_in6().is_some_and(|own| own.ip().to_bits() == u128::MAX)
            });
            if has_no_subnet && !address.is_loopback() && floating.iter().any(|(_, own)| *own == address) {
                return None;
            }
            Some(Local {
                interface: a.interface_name,
                address,
                is_loopback: a.flags.contains(InterfaceFlags::IFF_LOOPBACK),
            })
        })
        .collect()
}

/// Address pools for the networks of a new cluster: Docker's default pool, and alternatives. An alternative replaces
/// the default pool if its first addresses overlap with the host's own network, because the host could otherwise no
/// longer reach its neighbours.
const POOLS: [(Ipv4Addr, u8); 5] = [
    (Ipv4Addr::new(10, 0, 0, 0), 8),
    (Ipv4Addr::new(10, 128, 0, 0), 9),
    (Ipv4Addr::new(10, 64, 0, 0), 10),
    (Ipv4Addr::new(172, 24, 0, 0), 13),
    (Ipv4Addr::new(192, 168, 128, 0), 17),
];
/// Prefix length of the part of a pool that is used first.
const FIRST_BITS: u8 = 16;

/// Returns the address pools for a new cluster. These are the given pools, but the default pool is replaced if its
/// first part overlaps with addresses that the host uses.
pub fn pools(given: Vec<IpNet>, there: &[Local], network: &HostNetwork) -> Vec<IpNet> {
    let pools = POOLS.map(|(address, bits)| IpNet::new_assert(address.into(), bits));
    let is_free = |pool: &&IpNet| {
        let first = IpNet::new_assert(pool.addr(), pool.prefix_len().max(FIRST_BITS));
        !there.iter().any(|local| first.contains(&local.address)) && !network.subnets().any(|net| overlap(first, net))
    };
    let free = pools.iter().find(is_free).copied().unwrap_or(pools[0]);
    given.into_iter().map(|pool| if pool == pools[0] { free } else { pool }).collect()
}

/// Lists addresses with their interfaces, for messages.
pub fn list(there: &[Local]) -> String {
    let own = there.iter().filter(|l| l.is_visible());
    own.map(|l| format!("{} on {}", l.address, l.interface)).collect::<Vec<_>>().join(", ")
}

fn split(flag: &'static str, text: &str) -> Result<(String, u16), AddressError> {
    parts(flag, text).map(|(host, port)| (host, port.unwrap_or(CONTROL_PORT)))
}

/// Splits a value into the address or name and the optional port.
fn parts(flag: &'static str, text: &str) -> Result<(String, Option<u16>), AddressError> {
    let form = || AddressError::Form { flag, text: text.to_owned() };
    if let Ok(socket) = text.parse::<SocketAddr>() {
        let (host, port) = (socket.ip().to_string(), socket.port());
        return if port > 0 { Ok((host, Some(port))) } else { Err(form()) };
    }
    let bare = text.strip_prefix('[').and_then(|text| text.strip_suffix(']')).unwrap_or(text);
    if bare.parse::<IpAddr>().is_ok() {
        return Ok((bare.to_owned(), None));
    }
    let (host, port) = match text.rsplit_once(':') {
        Some((host, port)) => (host, Some(port.parse().ok().filter(|p| *p > 0).ok_or_else(form)?)),
        None => (text, None),
    };
    let is_name = !host.is_empty() && host.chars().all(|c| c.is_ascii_alphanumeric() || "-_.@".contains(c));
    if is_name { Ok((host.to_owned(), port)) } else { Err(form()) }
}

/// Returns the port of `--listen-addr`, which is the default port of `--advertise-addr`.
pub fn told_port(listen: &str) -> u16 {
    split("", listen).map_or(CONTROL_PORT, |(_, port)| port)
}

/// Resolves `--advertise-addr`. An empty value means the host's only address, preferably IPv4. `port` is the default
/// port.
///
/// # Errors
/// See [`AddressError`].
pub fn advertise(text: &str, port: u16, there: &[Local]) -> Result<SocketAddr, AddressError> {
    const FLAG: &str = "--advertise-addr";
    if text.is_empty() {
        let (four, six): (Vec<&Local>, Vec<&Local>) =
            there.iter().filter(|l| l.is_visible()).partition(|l| l.address.is_ipv4());
        return match if four.is_empty() { six } else { four }[..] {
            [only] => Ok(SocketAddr::new(only.address, port)),
            [] => Err(AddressError::None),
            ref several => {
                let choice = |l: &&Local| format!("\n       {FLAG} {}  (on {})", l.address, l.interface);
                Err(AddressError::Ambiguous { choices: several.iter().map(choice).collect() })
            }
        };
    }
    let (host, named) = parts(FLAG, text)?;
    let address = resolve(FLAG, text, &host, there)?;
    Ok(SocketAddr::new(address, named.unwrap_or(port)))
}

/// Returns the source address that the host would use for the first reachable one of these addresses, preferably IPv4.
/// This only reads the routes and sends nothing.
pub fn toward(others: &[SocketAddr], there: &[Local]) -> Option<IpAddr> {
    let source = |other: &SocketAddr| {
        let any: IpAddr = if other.is_ipv4() { Ipv4Addr::UNSPECIFIED.into() } else { Ipv6Addr::UNSPECIFIED.into() };
        let socket = UdpSocket::bind((any, 0)).ok()?;
        socket.connect(other).ok()?;
        socket.local_addr().ok().map(|own| own.ip())
    };
    let is_own = |address: &IpAddr| there.iter().any(|local| local.address == *address && local.is_visible());
    let (four, six): (Vec<&SocketAddr>, Vec<&SocketAddr>) = others.iter().partition(|other| other.is_ipv4());
    four.into_iter().chain(six).filter_map(source).find(is_own)
}

/// Returns whether an interface belongs to containers, so that other hosts cannot use its address.
fn is_ours(local: &Local) -> bool {
    ["rsw", "docker", "veth", "br-", "virbr", "cni"].iter().any(|p| local.interface.starts_with(p))
}

/// Resolves `--listen-addr`. An empty value means all addresses: `[::]`, which also accepts IPv4, or `0.0.0.0` on a
/// host without IPv6.
///
/// # Errors
///
/// See [`AddressError`]. Also if the advertised address could not be reached this way.
pub fn listen(text: &str, advertised: IpAddr, there: &[Local]) -> Result<SocketAddr, AddressError> {
    const FLAG: &str = "--listen-addr";
    if text.is_empty() {
        let has_ipv6 = there.iter().any(|l| l.address.is_ipv6());
        let every: IpAddr = if has_ipv6 { Ipv6Addr::UNSPECIFIED.into() } else { Ipv4Addr::UNSPECIFIED.into() };
        return Ok(SocketAddr::new(every, CONTROL_PORT));
    }
    let (host, port) = split(FLAG, text)?;
    let address = match host.parse::<IpAddr>() {
        Ok(address) if address.is_unspecified() => address,
        _ => resolve_own(FLAG, text, &host, there)?,
    };
    if address.is_ipv4() != advertised.is_ipv4() && address != Ipv6Addr::UNSPECIFIED {
        return Err(AddressError::Deaf { listen: address, advertised, port });
    }
    Ok(SocketAddr::new(address, port))
}

/// Resolves `--data-path-addr`, which must be an address of this host. An empty value means the advertised address, or
/// if a router translates that, the host's only address or the one that it uses to reach the router. All nodes need the
/// same IP version, which the cluster checks when a node joins.
///
/// # Errors
/// See [`AddressError`].
pub fn data_path(text: &str, advertised: IpAddr, there: &[Local]) -> Result<IpAddr, AddressError> {
    const FLAG: &str = "--data-path-addr";
    let address = if text.is_empty() {
        let is_own = there.iter().any(|l| l.address == advertised);
        let found = if is_own { Some(advertised) } else { behind_router(advertised, there) };
        found.ok_or_else(|| AddressError::Elsewhere { advertised, there: list(there) })?
    } else if text.contains(':') && text.parse::<IpAddr>().is_err() {
        return Err(AddressError::Form { flag: FLAG, text: text.to_owned() });
    } else {
        resolve_own(FLAG, text, text, there)?
    };
    Ok(address)
}

/// Returns the address of this host to which a router probably translates the advertised address: the host's only
/// address, or the one from which it would connect to the advertised address.
fn behind_router(advertised: IpAddr, there: &[Local]) -> Option<IpAddr> {
    let mut own = there.iter().filter(|local| local.is_visible() && local.address.is_ipv4() == advertised.is_ipv4());
    match (own.next(), own.next()) {
        (Some(only), None) => Some(only.address),
        // This only reads the routes.
        _ => toward(&[SocketAddr::new(advertised, CONTROL_PORT)], there),
    }
}

/// Like [`resolve`], but accepts only addresses of this host.
fn resolve_own(flag: &'static str, text: &str, host: &str, there: &[Local]) -> Result<IpAddr, AddressError> {
    let address = resolve(flag, text, host, there)?;
    let is_own = there.iter().any(|l| l.address == address);
    is_own.then_some(address).ok_or_else(|| AddressError::Unknown { flag, text: text.to_owned(), there: list(there) })
}

fn resolve(flag: &'static str, text: &str, host: &str, there: &[Local]) -> Result<IpAddr, AddressError> {
    if let Ok(address) = host.parse::<IpAddr>() {
        if address.is_unspecified() {
            return Err(AddressError::Wildcard { flag, text: text.to_owned() });
        }
        // Accept an address that this host does not have, because a router may translate it.
        return Ok(address);
    }
    let on_interface = |v4: bool| there.iter().find(|l| l.interface == host && l.address.is_ipv4() == v4);
    on_interface(true).or_else(|| on_interface(false)).map(|l| l.address).ok_or_else(|| AddressError::Unknown {
        flag,
        text: text.to_owned(),
        there: list(there),
    })
}

/// Resolves the manager to join (`HOST[:PORT]`), and returns all its addresses in the order in which to try them.
///
/// # Errors
///
/// If the value is neither an address nor a known name.
pub async fn remote(text: &str) -> Result<Vec<SocketAddr>, AddressError> {
    let (host, port) =
        split("address of the manager", text).map_err(|_| AddressError::Remote { text: text.to_owned() })?;
    let unknown = |reason: String| {
        let may_pass = NO_ANSWER.iter().any(|words| reason.contains(words));
        AddressError::Name { host: host.clone(), reason, may_pass }
    };
    let found = tokio::net::lookup_host((host.as_str(), port)).await.map_err(|e| unknown(e.to_string()))?;
    let mut addresses = Vec::new();
    for address in found {
        if !addresses.contains(&address) {
            addresses.push(address);
        }
    }
    if addresses.is_empty() { Err(unknown("the name has no address".into())) } else { Ok(addresses) }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn there(addresses: &[(&str, [u8; 4])]) -> Vec<Local> {
        let mut all = vec![Local { interface: "lo".into(), address: [127, 0, 0, 1].into(), is_loopback: true }];
        all.extend(addresses.iter().map(|(name, a)| local(name, *a)));
        all
    }

    fn local(interface: &str, address: impl Into<IpAddr>) -> Local {
        Local { interface: interface.into(), address: address.into(), is_loopback: false }
    }

    fn ip(text: &str) -> IpAddr {
        text.parse().expect("an address")
    }

    #[test]
    fn a_new_cluster_leaves_this_hosts_network_alone() {
        let pool = |given: &str, address, routes: &[&str], resolver| {
            let routes = routes.iter().map(|text| text.parse().unwrap()).collect();
            let network = HostNetwork::new(routes, vec![ip(resolver)], Vec::new());
            pools(vec![given.parse().unwrap()], &there(&[("eth0", address)]), &network)[0].to_string()
        };
        assert_eq!(pool("10.0.0.0/8", [10, 99, 0, 1], &["10.99.0.0/24"], "127.0.0.53"), "10.0.0.0/8");
        assert_eq!(pool("10.0.0.0/8", [10, 0, 0, 5], &[], "1.1.1.1"), "10.128.0.0/9");
        assert_eq!(pool("10.0.0.0/16", [10, 0, 0, 5], &[], "1.1.1.1"), "10.0.0.0/16", "somebody chose it");
        assert_eq!(pool("10.0.0.0/8", [192, 168, 0, 5], &["10.0.7.0/24"], "10.128.0.2"), "10.64.0.0/10");
        assert_eq!(pool("10.0.0.0/8", [192, 168, 0, 5], &["10.0.0.0/8"], "1.1.1.1"), "172.24.0.0/13");
    }

    #[test]
    fn the_listen_port_is_advertised_unless_another_is_given() {
        let one = there(&[("eth0", [10, 99, 0, 1])]);
        for (listen, text, port) in [
            ("", "", 2377),
            ("0.0.0.0:23456", "", 23456),
            ("0.0.0.0:23456", "eth0", 23456),
            ("0.0.0.0:23456", "10.99.0.1:2377", 2377),
            ("eth0", "eth0:9", 9),
        ] {
            let told = advertise(text, told_port(listen), &one).map(|address| address.port());
            assert_eq!(told, Ok(port), "{listen} {text}");
        }
    }

    #[test]
    fn a_single_address_is_chosen_and_several_are_listed_in_an_error() {
        let one = there(&[("eth0", [10, 99, 0, 1]), ("rsw_gw", [172, 18, 0, 1])]);
        assert_eq!(advertise("", CONTROL_PORT, &one), Ok(([10, 99, 0, 1], 2377).into()));
        let two = there(&[("eth0", [10, 99, 0, 1]), ("eth1", [10, 98, 0, 1])]);
        let error = advertise("", CONTROL_PORT, &two).expect_err("ambiguous").to_string();
        assert!(error.contains("\n       --advertise-addr 10.98.0.1  (on eth1)"), "{error}");
        assert_eq!(advertise("", CONTROL_PORT, &there(&[])), Err(AddressError::None));
        let mut dual = one;
        dual.push(local("eth0", ip("2001:db8::1")));
        assert_eq!(
            advertise("", CONTROL_PORT, &dual),
            Ok(([10, 99, 0, 1], 2377).into()),
            "of both versions it is IPv4"
        );
        let six = [local("eth0", ip("2001:db8::1")), local("rsw_gw", ip("fd00::1"))];
        assert_eq!(advertise("", CONTROL_PORT, &six), Ok((ip("2001:db8::1"), 2377).into()));
        let two = [local("eth0", ip("2001:db8::1")), local("eth0", ip("fd00::1"))];
        let error = advertise("", CONTROL_PORT, &two).expect_err("ambiguous").to_string();
        assert!(
            error.contains("--advertise-addr 2001:db8::1  (on eth0)\n       --advertise-addr fd00::1  (on eth0)"),
            "{error}"
        );
    }

    #[test]
    fn interfaces_and_ports_are_parsed_and_invalid_text_is_refused() {
        let mut host = there(&[("eth0", [10, 99, 0, 1])]);
        host.push(local("eth0", ip("2001:db8::1")));
        host.push(local("eth6", ip("2001:db8::6")));
        let cases: [(&str, Option<SocketAddr>); 15] = [
            ("eth0", Some(([10, 99, 0, 1], 2377).into())),
            ("eth0:4000", Some(([10, 99, 0, 1], 4000).into())),
            ("10.0.0.9:1", Some(([10, 0, 0, 9], 1).into())),
            ("10.0.0.9", Some(([10, 0, 0, 9], 2377).into())),
            ("eth9", None),
            ("eth0:0", None),
            ("10.99.0.1:0", None),
            ("0.0.0.0", None),
            ("2001:db8::1", Some((ip("2001:db8::1"), 2377).into())),
            ("[2001:db8::1]", Some((ip("2001:db8::1"), 2377).into())),
            ("[2001:db8::1]:4000", Some((ip("2001:db8::1"), 4000).into())),
            ("eth6", Some((ip("2001:db8::6"), 2377).into())),
            ("eth6:4000", Some((ip("2001:db8::6"), 4000).into())),
            ("[::]:4000", None),
            ("[2001:db8::1]:0", None),
        ];
        for (text, expected) in cases {
            assert_eq!(advertise(text, CONTROL_PORT, &host).ok(), expected, "{text}");
        }
    }

    #[test]
    fn the_listen_address_covers_the_advertised_address() {
        let four = there(&[("eth0", [10, 99, 0, 1])]);
        let mut dual = four.clone();
        dual.push(local("eth0", ip("2001:db8::1")));
        let (own4, own6) = (ip("10.99.0.1"), ip("2001:db8::1"));
        let every = |port| SocketAddr::new(ip("::"), port);
        assert_eq!(listen("", own4, &four), Ok(([0, 0, 0, 0], 2377).into()), "a host without IPv6");
        assert_eq!(listen("", own4, &dual), Ok(every(2377)));
        assert_eq!(listen("", own6, &dual), Ok(every(2377)));
        assert_eq!(listen("0.0.0.0:99", own4, &dual), Ok(([0, 0, 0, 0], 99).into()));
        assert_eq!(listen("[::]:99", own4, &dual), Ok(every(99)));
        assert_eq!(listen("[2001:db8::1]:99", own6, &dual), Ok(SocketAddr::new(own6, 99)));
        for (text, advertised) in [("0.0.0.0:99", own6), ("10.99.0.1:99", own6), ("[2001:db8::1]:99", own4)] {
            let error = listen(text, advertised, &dual).expect_err("nobody would be heard").to_string();
            assert!(error.contains(&advertised.to_string()) && error.contains("[::]:99"), "{error}");
        }
    }

    #[test]
    fn listen_and_data_path_addresses_must_belong_to_this_host() {
        let host = there(&[("eth0", [10, 99, 0, 1])]);
        let (own, other) = (IpAddr::from([10, 99, 0, 1]), IpAddr::from([1, 2, 3, 4]));
        assert_eq!(data_path("", own, &host), Ok(own));
        assert_eq!(data_path("eth0", other, &host), Ok(own), "a router may translate what is advertised");
        let says = |error: AddressError, words: &[&str]| {
            let text = error.to_string();
            assert!(words.iter().all(|word| text.contains(word)), "{text}");
        };
        assert_eq!(data_path("", other, &host), Ok(own), "the only one behind the router");
        says(
            data_path("", ip("2001:db8::7"), &host).expect_err("refused"),
            &["--advertise-addr", "2001:db8::7", "--data-path-addr", "10.99.0.1"],
        );
        says(
            data_path("1.2.3.4", own, &host).expect_err("refused"),
            &["--data-path-addr", "1.2.3.4", "10.99.0.1 on eth0"],
        );
        let six = [local("eth0", ip("2001:db8::1"))];
        assert_eq!(data_path("", ip("2001:db8::1"), &six), Ok(ip("2001:db8::1")));
        assert_eq!(data_path("eth0", own, &six), Ok(ip("2001:db8::1")));
        assert_eq!(data_path("2001:db8::1", own, &six), Ok(ip("2001:db8::1")));
        says(data_path("2001:db8::2", own, &six).expect_err("refused"), &["--data-path-addr", "2001:db8::2"]);
        says(listen("1.2.3.4", own, &host).expect_err("refused"), &["--listen-addr", "1.2.3.4", "10.99.0.1 on eth0"]);
    }

    #[tokio::test]
    async fn a_manager_is_named_by_address_or_by_name() {
        assert_eq!(remote("10.0.0.9").await, Ok(vec![([10, 0, 0, 9], 2377).into()]));
        assert_eq!(remote("[::1]:4000").await, Ok(vec!["[::1]:4000".parse().expect("an address")]));
        let local = remote("localhost:4000").await.expect("every host has it");
        assert!(local.iter().all(|a| a.ip().is_loopback() && a.port() == 4000), "{local:?}");
        let says = |error: AddressError, word: &str| assert!(error.to_string().contains(word), "{error}");
        says(remote("manager 1").await.expect_err("refused"), "must be HOST[:PORT]");
        says(remote("manager:0").await.expect_err("refused"), "must be HOST[:PORT]");
        says(remote("no-such-host.invalid").await.expect_err("refused"), "no-such-host.invalid");
    }
}
