//! Finds the new address of a node after its host's addresses have changed.

use std::net::{IpAddr, SocketAddr};

use crate::address::{AddressError, Local, advertise, data_path, is_address, list, listen};
use crate::files::{Given, NodeFile};

/// Returns the interface with an address, or an empty string.
pub fn interface_of(address: IpAddr, there: &[Local]) -> String {
    there.iter().find(|local| local.address == address).map(|local| local.interface.clone()).unwrap_or_default()
}

impl Given {
    /// Stores the interface of the advertised address. If no interface has the address, a router must translate it.
    pub fn note(&mut self, advertised: IpAddr, there: &[Local]) {
        self.interface = interface_of(advertised, there);
        self.is_translated = self.interface.is_empty();
    }
}

impl NodeFile {
    /// Returns the address at which the manager on this host listens, if a router translates the advertised address
    /// or its port.
    pub fn behind_router(&self) -> Option<SocketAddr> {
        let is_translated = self.is_address_translated() || self.advertise.port() != self.listen.port();
        let local = if self.listen.ip().is_unspecified() { self.data_path } else { self.listen.ip() };
        is_translated.then(|| SocketAddr::new(local, self.listen.port()))
    }

    fn is_address_translated(&self) -> bool {
        self.given.as_ref().is_some_and(|given| given.is_translated)
    }

    /// Returns a warning for the user if the host does not listen at the advertised address itself.
    pub fn translation_warning(&self) -> Option<String> {
        let (advertised, data_path) = (self.advertise.ip(), self.data_path);
        self.behind_router().map(|local| {
            if !self.is_address_translated() {
                return format!(
                    "other nodes connect to {}, but a manager on this host listens on {local}\n         \
                     forward that port, or give both --advertise-addr and --listen-addr the same port",
                    self.advertise
                );
            }
            format!(
                "this host does not have the address {advertised} itself, so a router must translate it\n         \
                 containers use {data_path}, which the other nodes of this site must reach; to use another address: --data-path-addr"
            )
        })
    }
}

/// Information about the host's addresses.
pub struct Here<'a> {
    pub there: &'a [Local],
    /// Returns the source address that the host would use to reach the first reachable one of these addresses.
    pub toward: &'a dyn Fn(&[SocketAddr]) -> Option<IpAddr>,
    /// Returns whether an interface exists. If it has no address yet, it may get one.
    pub has_interface: &'a dyn Fn(&str) -> bool,
}

impl Here<'_> {
    /// Returns the replacement for an address that the daemon chose: another one of the same interface, or the source
    /// address for connections to the cluster. While a host starts, its interfaces may get their addresses one after
    /// another.
    fn follow(&self, file: &NodeFile, interface: &str, places: &[Local]) -> Result<IpAddr, AddressError> {
        let others: Vec<SocketAddr> = file.managers.iter().filter(|m| **m != file.advertise).copied().collect();
        let is_place = |address: &IpAddr| places.iter().any(|local| local.address == *address);
        let same = places.iter().find(|local| local.interface == interface).map(|local| local.address);
        if let Some(found) = same.or_else(|| (self.toward)(&others).filter(is_place)) {
            return Ok(found);
        }
        if !(self.has_interface)(interface) {
            return advertise("", file.advertise.port(), places).map(|address| address.ip());
        }
        Err(AddressError::Waits { interface: interface.to_owned(), there: list(self.there) })
    }
}

/// Returns the node's identity with its current addresses. `setting` is the daemon's `--advertise-addr`, which replaces
/// an address from `init` or `join` that no longer exists.
///
/// # Errors
///
/// If an address that the user specified is gone, or if there is no clear replacement.
pub fn whereabouts(file: &NodeFile, setting: Option<&str>, here: &Here<'_>) -> Result<NodeFile, AddressError> {
    let there = here.there;
    let has = |address: IpAddr| there.iter().any(|local| local.address == address);
    let (mut now, was) = (file.clone(), file.advertise.ip());
    // Version 0.1.0 did not store what the user specified, so treat the address as specified.
    let mut given = file.given.clone().unwrap_or_else(|| Given {
        advertise: was.to_string(),
        is_translated: file.data_path != was,
        ..Given::default()
    });
    if !has(was) && !given.is_translated {
        match setting {
            Some(setting) => {
                setting.clone_into(&mut given.advertise);
                now.given = Some(given.clone());
            }
            None if is_address(&given.advertise) => return Err(lost(was, there)),
            None => {}
        }
        // All nodes use the same IP version, so ignore addresses of the other one unless the user has chosen one.
        let is_place = |local: &&Local| setting.is_some() || local.address.is_ipv4() == was.is_ipv4();
        let places: Vec<Local> = there.iter().filter(is_place).cloned().collect();
        now.advertise = if given.advertise.is_empty() {
            SocketAddr::new(here.follow(file, &given.interface, &places)?, file.advertise.port())
        } else {
            advertise(&given.advertise, file.advertise.port(), &places)?
        };
        given.interface = interface_of(now.advertise.ip(), there);
        now.given = now.given.map(|_| given.clone());
    }
    if file.data_path == was && now.advertise.ip() != was || !has(file.data_path) {
        now.data_path = data_path(&given.data_path, now.advertise.ip(), there)?;
    }
    let is_bound = !file.listen.ip().is_unspecified();
    if is_bound && !has(file.listen.ip()) && !given.listen.is_empty() {
        now.listen = listen(&given.listen, now.advertise.ip(), there)?;
    }
    if now.advertise != file.advertise {
        now.managers.retain(|manager| *manager != file.advertise);
    }
    Ok(now)
}

fn lost(address: IpAddr, there: &[Local]) -> AddressError {
    let mut others = there.iter().filter(|local| local.is_visible() && local.address.is_ipv4() == address.is_ipv4());
    let other = match (others.next(), others.next()) {
        (Some(only), None) => only.address.to_string(),
        _ => "INTERFACE".into(),
    };
    AddressError::Lost { address, there: list(there), other }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn host(addresses: &[(&str, &str)]) -> Vec<Local> {
        let local = |(interface, address): &(&str, &str)| Local {
            interface: (*interface).into(),
            address: address.parse().expect("an address"),
            is_loopback: false,
        };
        addresses.iter().map(local).collect()
    }

    /// Returns the identity of a node on a host that cannot reach its managers.
    fn seek(file: &NodeFile, setting: Option<&str>, there: &[Local]) -> Result<NodeFile, AddressError> {
        let has_interface = |name: &str| there.iter().any(|local| local.interface == name);
        whereabouts(file, setting, &Here { there, toward: &|_| None, has_interface: &has_interface })
    }

    /// A node with this setting and the old address 10.0.0.1.
    fn node(advertise: Option<&str>, data_path: &str) -> NodeFile {
        let own: SocketAddr = ([10, 0, 0, 1], 2377).into();
        let given = |advertise: &str| Given { advertise: advertise.into(), ..Given::default() };
        NodeFile {
            version: 1,
            cluster: "c".into(),
            node: "n".into(),
            member: 7,
            listen: ([0, 0, 0, 0], 2377).into(),
            advertise: own,
            data_path: data_path.parse().expect("an address"),
            managers: vec![own, ([10, 0, 0, 2], 2377).into()],
            snapshot_interval: 1,
            entries_kept: None,
            given: advertise.map(given),
        }
    }

    #[test]
    fn a_node_that_chose_its_address_follows_it() {
        for given in ["", "eth0"] {
            let file = node(Some(given), "10.0.0.1");
            let same = host(&[("eth0", "10.0.0.1"), ("eth0", "10.0.0.9")]);
            assert_eq!(seek(&file, None, &same), Ok(file.clone()), "one more is no change");
            let now = seek(&file, None, &host(&[("eth0", "10.0.0.9")])).expect("known");
            assert_eq!((now.advertise, now.data_path), (([10, 0, 0, 9], 2377).into(), [10, 0, 0, 9].into()));
            assert_eq!(now.managers, [([10, 0, 0, 2], 2377).into()]);
            assert!(seek(&file, None, &host(&[])).is_err(), "it has none for a moment");
        }
    }

    #[test]
    fn with_several_interfaces_a_node_follows_its_own_or_the_route_to_its_cluster_or_waits() {
        let mut file = node(Some(""), "10.0.0.1");
        file.given.as_mut().expect("known").interface = "eth0".into();
        let two = host(&[("eth1", "192.168.7.3"), ("eth0", "10.0.0.9")]);
        assert_eq!(seek(&file, None, &two).expect("known").advertise.ip().to_string(), "10.0.0.9");
        let late = host(&[("eth1", "192.168.7.3")]);
        let on = |there: &[Local], way: Option<&str>, has_interface: bool| {
            let way = way.map(|text| text.parse().expect("an address"));
            whereabouts(&file, None, &Here { there, toward: &|_| way, has_interface: &|_| has_interface })
        };
        let text = on(&late, None, true).expect_err("eth0 has none yet").to_string();
        assert!(["eth0, which has none now", "192.168.7.3 on eth1"].iter().all(|word| text.contains(word)), "{text}");
        assert_eq!(on(&two, Some("192.168.7.3"), true).expect("its own").advertise.ip().to_string(), "10.0.0.9");
        let moved = on(&late, Some("192.168.7.3"), true).expect("a way");
        assert_eq!(
            (moved.advertise.ip().to_string().as_str(), moved.given.expect("known").interface.as_str()),
            ("192.168.7.3", "eth1")
        );
        assert!(on(&late, None, false).is_ok(), "eth0 is there no more");
    }

    #[test]
    fn a_missing_configured_address_is_reported_until_another_is_given() {
        let moved = host(&[("eth0", "10.0.0.9")]);
        for given in [Some("10.0.0.1"), Some("10.0.0.1:2377"), None] {
            let file = node(given, "10.0.0.1");
            let text = seek(&file, None, &moved).expect_err("lost").to_string();
            let words = ["10.0.0.1, as --advertise-addr said", "10.0.0.9 on eth0", "advertise-addr = \"10.0.0.9\""];
            assert!(words.iter().all(|word| text.contains(word)), "{text}");
            let now = seek(&file, Some("eth0"), &moved).expect("known");
            assert_eq!((now.advertise, now.data_path), (([10, 0, 0, 9], 2377).into(), [10, 0, 0, 9].into()));
            assert_eq!(seek(&now, Some("eth0"), &moved), Ok(now.clone()), "taken over once");
        }
    }

    #[test]
    fn a_dual_stack_node_keeps_its_ip_version() {
        let six = host(&[("eth0", "fd99::1")]);
        for given in ["", "eth0"] {
            let file = node(Some(given), "10.0.0.1");
            assert!(seek(&file, None, &six).is_err(), "IPv4 is away for a moment");
            let now = seek(&file, Some("fd99::1"), &six).expect("a person says so");
            assert_eq!(now.advertise, "[fd99::1]:2377".parse().expect("an address"));
        }
    }

    #[test]
    fn an_address_behind_nat_is_not_expected_on_the_host() {
        let mut file = node(Some("10.0.0.1"), "192.168.0.4");
        file.given = file.given.map(|given| Given { data_path: "eth0".into(), is_translated: true, ..given });
        assert_eq!(seek(&file, None, &host(&[("eth0", "192.168.0.4")])), Ok(file.clone()));
        let now = seek(&file, None, &host(&[("eth0", "192.168.0.5")])).expect("known");
        assert_eq!((now.advertise, now.data_path), (file.advertise, [192, 168, 0, 5].into()));
    }
}
