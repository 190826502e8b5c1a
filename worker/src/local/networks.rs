//! Manages the networks of this node (bridge and macvlan). Each one has a file, which also contains the assigned
//! addresses.
//!
//! Calls block until the file was written.

use std::collections::{BTreeMap, BTreeSet};
use std::fs;
use std::io::{self, ErrorKind};
use std::path::{Path, PathBuf};
use std::sync::{Arc, Mutex, MutexGuard, PoisonError};

use prost::Message as _;
use rswarm_api::{Wire, pb};
use rswarm_overlay::netlink::NetlinkError;
use rswarm_types::assignment::AssignedNetwork;
use rswarm_types::cluster::Meta;
use rswarm_types::conflict::NameInUse;
use rswarm_types::limits::LOCAL_MTU;
use rswarm_types::network::{DEFAULT_BRIDGE, LocalNetwork, Network};
use rswarm_types::spec::{NetworkDriver, NetworkSpec};
use rswarm_types::task::Attachment;
use rswarm_types::{NetworkId, Refusal, TaskId, TimestampMs, validate};

pub use super::address_pool::{Applicant, Surroundings};
use super::{address_pool, durable};

/// Extension of the files.
const RECORD: &str = "network";
/// Extension of damaged files.
const DAMAGED: &str = "damaged";
/// Names that are reserved for the cluster.
const CLUSTER_NAMES: [&str; 3] = ["host", "none", "ingress"];

/// Error for a container that publishes ports and is only on macvlan networks.
pub(crate) const NO_PORTS_ON_MACVLAN: &str =
    "invalid publish: a container on a macvlan network has its own address, so it cannot publish ports";

/// An operation on a network of this node failed.
#[derive(Debug, thiserror::Error)]
pub enum LocalNetworkError {
    #[error(transparent)]
    Refused(#[from] Refusal),
    #[error("{path}", path = path.display())]
    Io { path: PathBuf, source: io::Error },
    #[error("cannot read the host's interfaces and routes")]
    Host(#[from] NetlinkError),
}

impl Surroundings {
    /// Reads the host's routes and interfaces in the namespace of the calling thread. The result does not contain
    /// networks of the cluster.
    ///
    /// # Errors
    ///
    /// If the kernel does not return them.
    pub fn of_this_host() -> Result<Self, LocalNetworkError> {
        let around = rswarm_overlay::look_around()?;
        Ok(Self { routes: around.routes, interfaces: around.parents.into_keys().collect(), cluster: Vec::new() })
    }
}

/// The networks of this node. Clones are cheap.
#[derive(Clone, Debug)]
pub struct LocalNetworks {
    inner: Arc<Inner>,
}

#[derive(Debug)]
struct Inner {
    dir: PathBuf,
    all: Mutex<BTreeMap<NetworkId, LocalNetwork>>,
}

impl LocalNetworks {
    /// Opens or creates the folder. Damaged files are moved aside.
    ///
    /// # Errors
    ///
    /// If the folder cannot be created or read.
    pub fn open(dir: impl Into<PathBuf>) -> Result<Self, LocalNetworkError> {
        let dir = dir.into();
        let all = read_all(&dir).map_err(|source| LocalNetworkError::Io { path: dir.clone(), source })?;
        Ok(Self { inner: Arc::new(Inner { dir, all: Mutex::new(all) }) })
    }

    /// Creates the default network, unless it exists.
    ///
    /// # Errors
    ///
    /// Like [`Self::create`].
    pub fn ensure_default(
        &self,
        id: NetworkId,
        around: &Surroundings,
        now: TimestampMs,
    ) -> Result<(), LocalNetworkError> {
        if self.lock().values().any(|local| local.network.spec.name == DEFAULT_BRIDGE) {
            return Ok(());
        }
        let spec = NetworkSpec { name: DEFAULT_BRIDGE.into(), driver: NetworkDriver::Bridge, ..NetworkSpec::default() };
        self.create(id, &spec, around, now).map(drop)
    }

    /// Creates a network with an unused `id`.
    ///
    /// # Errors
    ///
    /// If the spec is not valid, the name or subnet is in use, or the file cannot be written.
    pub fn create(
        &self,
        id: NetworkId,
        spec: &NetworkSpec,
        around: &Surroundings,
        now: TimestampMs,
    ) -> Result<Network, LocalNetworkError> {
        let violations = validate::network_spec(spec);
        if !violations.is_empty() {
            return Err(Refusal::Invalid(violations).into());
        }
        if !spec.is_of_node() {
            let text = format!("{} networks belong to the cluster, not to a single node", spec.driver);
            return Err(Refusal::invalid("driver", text).into());
        }
        let mut all = self.lock();
        check_name(&spec.name, &all, around)?;
        self.add(&mut all, id, spec, around, now)
    }

    /// Creates this node's part of a cluster network, with the settings from a configuration on this node
    /// (`--config-from`). An existing part stays.
    ///
    /// # Errors
    ///
    /// If this node has no such configuration or it does not fit, or if the file cannot be written.
    pub fn ensure_part(
        &self,
        of: &AssignedNetwork,
        around: impl FnOnce() -> Result<Surroundings, LocalNetworkError>,
        now: TimestampMs,
    ) -> Result<(), LocalNetworkError> {
        let mut all = self.lock();
        if all.contains_key(&of.id) {
            return Ok(());
        }
        let spec = NetworkSpec {
            name: of.name.clone(),
            driver: of.driver,
            internal: of.internal,
            config_from: of.config_from.clone(),
            is_clusterwide: true,
            ..NetworkSpec::default()
        };
        self.add(&mut all, of.id, &spec, &around()?, now).map(drop)
    }

    /// Removes this node's parts of cluster networks that have no containers here.
    ///
    /// # Errors
    ///
    /// If a file cannot be removed.
    pub fn remove_unused_parts(&self) -> Result<(), LocalNetworkError> {
        let mut all = self.lock();
        let is_unused = |local: &&LocalNetwork| local.is_part() && local.users.is_empty();
        let unused: Vec<NetworkId> = all.values().filter(is_unused).map(|local| local.network.id).collect();
        for id in unused {
            let path = self.path(id);
            durable::remove(&path).map_err(|source| LocalNetworkError::Io { path, source })?;
            all.remove(&id);
        }
        Ok(())
    }

    fn add(
        &self,
        all: &mut BTreeMap<NetworkId, LocalNetwork>,
        id: NetworkId,
        spec: &NetworkSpec,
        around: &Surroundings,
        now: TimestampMs,
    ) -> Result<Network, LocalNetworkError> {
        let spec = configured(spec, all)?;
        let blocks = match spec.config_only {
            true => Vec::new(),
            false => address_pool::blocks(id, &spec, all.values().map(|local| &local.network), around)?,
        };
        let meta = Meta { version: 0, created_at: now, updated_at: now };
        let network = Network { id, meta, spec, vni: 0, blocks, removing: false };
        self.put(all, LocalNetwork { network: network.clone(), ..LocalNetwork::default() })?;
        Ok(network)
    }

    /// Removes an unused network.
    ///
    /// # Errors
    ///
    /// If the network does not exist, is the default network or in use, or if the file cannot be removed.
    pub fn remove(&self, name: &str) -> Result<NetworkId, LocalNetworkError> {
        let mut all = self.lock();
        let LocalNetwork { network, users, .. } = find(&all, name)?;
        let (id, name) = (network.id, &network.spec.name);
        if name == DEFAULT_BRIDGE {
            return Err(Refusal::Conflict(format!("network \"{name}\" is predefined and can't be removed")).into());
        }
        if !users.is_empty() {
            let users: Vec<_> = users.keys().map(TaskId::short).collect();
            return Err(Refusal::Conflict(format!(
                "network \"{name}\" is in use by {}\n       disconnect or remove the containers first",
                users.join(", "),
            ))
            .into());
        }
        let depends = |local: &&LocalNetwork| local.network.spec.config_from == *name;
        if network.spec.config_only
            && let Some(user) = all.values().find(depends)
        {
            let user = &user.network.spec.name;
            return Err(Refusal::Conflict(format!("configuration \"{name}\" is in use by network \"{user}\"")).into());
        }
        let path = self.path(id);
        durable::remove(&path).map_err(|source| LocalNetworkError::Io { path, source })?;
        all.remove(&id);
        Ok(id)
    }

    /// Returns all networks of this node alone, sorted by id.
    pub fn list(&self) -> Vec<LocalNetwork> {
        self.lock().values().filter(|local| !local.is_part()).cloned().collect()
    }

    /// Finds a network by its id, its name or a unique beginning of its id.
    ///
    /// # Errors
    ///
    /// If no network or several networks match.
    pub fn find(&self, name: &str) -> Result<LocalNetwork, Refusal> {
        let found = find(&self.lock(), name)?.clone();
        if found.is_part() { Err(Refusal::not_found("network", name)) } else { Ok(found) }
    }

    /// Attaches a container to a network. It gets the requested addresses, or the next free ones. An existing
    /// attachment stays.
    ///
    /// # Errors
    ///
    /// If the network does not exist, if an address is in use or none is free, or if the file cannot be written.
    pub fn attach(
        &self,
        network: &str,
        applicant: &Applicant,
        aliases: Vec<String>,
    ) -> Result<Attachment, LocalNetworkError> {
        let mut all = self.lock();
        let known = find(&all, network)?;
        let id = known.network.id;
        if known.network.spec.config_only {
            let text = format!("network \"{network}\" is only a configuration for other networks");
            return Err(Refusal::Conflict(text).into());
        }
        let addresses = match known.users.get(&applicant.task) {
            Some(addresses) if known.leases.iter().any(|lease| lease.name == applicant.name) => {
                return Ok(Attachment { network: id, addresses: *addresses, aliases });
            }
            // The container has another name now, or has joined under an earlier release.
            Some(addresses) => *addresses,
            None => {
                let addresses = address_pool::addresses(known, applicant)?;
                address_pool::check_room(known)?;
                addresses
            }
        };
        let mut local = known.clone();
        address_pool::add_user(&mut local, applicant, addresses);
        if local != *known {
            self.put(&mut all, local)?;
        }
        Ok(Attachment { network: id, addresses, aliases })
    }

    /// Detaches a container from a network, if it is attached.
    ///
    /// # Errors
    ///
    /// If the file cannot be written.
    pub fn detach(&self, network: NetworkId, task: TaskId) -> Result<(), LocalNetworkError> {
        let mut all = self.lock();
        let Some(mut local) = all.get(&network).filter(|local| local.users.contains_key(&task)).cloned() else {
            return Ok(());
        };
        address_pool::remove_user(&mut local, task);
        self.put(&mut all, local)
    }

    /// Detaches a container from all networks.
    ///
    /// # Errors
    ///
    /// If a file cannot be written.
    pub fn detach_everywhere(&self, task: TaskId) -> Result<(), LocalNetworkError> {
        let is_used = |local: &&LocalNetwork| local.users.contains_key(&task);
        let used: Vec<NetworkId> = self.lock().values().filter(is_used).map(|local| local.network.id).collect();
        used.iter().try_for_each(|network| self.detach(*network, task))
    }

    /// Returns the ids of the cluster networks of which this node has a part.
    pub fn parts(&self) -> BTreeSet<NetworkId> {
        self.lock().values().filter(|local| local.is_part()).map(|local| local.network.id).collect()
    }

    /// Detaches all containers except these. A crash between two writes can leave attachments of removed containers.
    ///
    /// # Errors
    ///
    /// If a file cannot be written.
    pub fn keep_only(&self, tasks: &BTreeSet<TaskId>) -> Result<(), LocalNetworkError> {
        let mut all = self.lock();
        let has_others = |local: &&LocalNetwork| local.users.keys().any(|task| !tasks.contains(task));
        let changed: Vec<LocalNetwork> = all.values().filter(has_others).cloned().collect();
        for mut local in changed {
            local.users.retain(|task, _| tasks.contains(task));
            self.put(&mut all, local)?;
        }
        Ok(())
    }

    /// Returns all networks in the form of orders. Unused networks need no kernel resources, but their subnets are
    /// reserved.
    pub fn assigned(&self) -> Vec<AssignedNetwork> {
        let all = self.lock();
        let networks = all.values().map(|local| &local.network).filter(|network| !network.spec.config_only);
        networks.map(assigned).collect()
    }

    fn lock(&self) -> MutexGuard<'_, BTreeMap<NetworkId, LocalNetwork>> {
        self.inner.all.lock().unwrap_or_else(PoisonError::into_inner)
    }

    fn path(&self, id: NetworkId) -> PathBuf {
        self.inner.dir.join(format!("{id}.{RECORD}"))
    }

    /// Stores a network. The change takes effect only after the file was written.
    fn put(&self, all: &mut BTreeMap<NetworkId, LocalNetwork>, local: LocalNetwork) -> Result<(), LocalNetworkError> {
        let id = local.network.id;
        let path = self.path(id);
        let written = durable::replace(&path, &local.to_pb().encode_to_vec());
        written.map_err(|source| LocalNetworkError::Io { path, source })?;
        all.insert(id, local);
        Ok(())
    }
}

fn find<'a>(all: &'a BTreeMap<NetworkId, LocalNetwork>, text: &str) -> Result<&'a LocalNetwork, Refusal> {
    let exact = text.parse().ok().and_then(|id: NetworkId| all.get(&id));
    let named = || all.values().find(|local| local.network.spec.name == text);
    if let Some(found) = exact.or_else(named) {
        return Ok(found);
    }
    let mut begins = all.values().filter(|local| !text.is_empty() && local.network.id.to_string().starts_with(text));
    match (begins.next(), begins.next()) {
        (Some(found), None) => Ok(found),
        (Some(_), Some(_)) => {
            Err(Refusal::Conflict(format!("network \"{text}\" is ambiguous: several ids start with it")))
        }
        (None, _) => Err(Refusal::not_found("network", text)),
    }
}

fn check_name(name: &str, all: &BTreeMap<NetworkId, LocalNetwork>, around: &Surroundings) -> Result<(), Refusal> {
    if CLUSTER_NAMES.contains(&name) {
        return Err(Refusal::Conflict(format!("\"{name}\" is the name of a predefined network")));
    }
    if let Some(other) = all.values().find(|local| local.network.spec.name == name) {
        let user = format!("network {}", other.network.id.short());
        return Err(Refusal::Conflict(NameInUse { kind: "network", name, user: &user }.to_string()));
    }
    if around.cluster.iter().any(|(known, _)| known == name) {
        let user = "a network of the cluster";
        return Err(Refusal::Conflict(NameInUse { kind: "network", name, user }.to_string()));
    }
    Ok(())
}

/// Returns the spec with the settings from its configuration, if it has one.
fn configured(spec: &NetworkSpec, all: &BTreeMap<NetworkId, LocalNetwork>) -> Result<NetworkSpec, Refusal> {
    let from = &spec.config_from;
    if from.is_empty() {
        return Ok(spec.clone());
    }
    let configs = all.values().map(|local| &local.network.spec).filter(|spec| spec.config_only);
    let config = configs.into_iter().find(|config| config.name == *from).ok_or_else(|| {
        Refusal::Conflict(format!(
            "this node has no configuration \"{from}\" for network \"{}\"\n       \
             create it here: rswarm network create --config-only --subnet SUBNET --opt parent=INTERFACE {from}",
            spec.name
        ))
    })?;
    let configured = spec.configured(config);
    let violations = validate::network_spec(&NetworkSpec { config_from: String::new(), ..configured.clone() });
    if violations.is_empty() { Ok(configured) } else { Err(Refusal::Invalid(violations)) }
}

fn assigned(network: &Network) -> AssignedNetwork {
    let spec = &network.spec;
    AssignedNetwork {
        id: network.id,
        name: spec.name.clone(),
        driver: spec.driver,
        blocks: network.blocks.clone(),
        internal: spec.internal,
        mtu: spec.mtu().unwrap_or(LOCAL_MTU),
        is_isolating: spec.is_isolating(),
        parent: spec.parent(),
        ..AssignedNetwork::default()
    }
}

fn read_all(dir: &Path) -> io::Result<BTreeMap<NetworkId, LocalNetwork>> {
    durable::make_private(dir)?;
    let mut all = BTreeMap::new();
    for entry in fs::read_dir(dir)? {
        let path = entry?.path();
        let ending = path.extension().and_then(|ending| ending.to_str());
        match ending {
            Some(RECORD) => {}
            Some(durable::UNFINISHED) => {
                fs::remove_file(&path)?;
                continue;
            }
            _ => continue,
        }
        match read(&path) {
            Ok(local) => drop(all.insert(local.network.id, local)),
            Err(error) => {
                tracing::error!(record = %path.display(), %error, "the record of a network is damaged; moving it aside");
                fs::rename(&path, path.with_extension(DAMAGED))?;
            }
        }
    }
    Ok(all)
}

fn read(path: &Path) -> io::Result<LocalNetwork> {
    let damaged = |error: String| io::Error::new(ErrorKind::InvalidData, error);
    let message = pb::LocalNetwork::decode(&fs::read(path)?[..]).map_err(|e| damaged(e.to_string()))?;
    LocalNetwork::from_pb(message).map_err(|e| damaged(e.to_string()))
}

#[cfg(test)]
mod tests {
    use super::*;

    fn spec(name: &str, driver: NetworkDriver, edit: impl FnOnce(&mut NetworkSpec)) -> NetworkSpec {
        let mut spec = NetworkSpec { name: name.into(), driver, ..NetworkSpec::default() };
        edit(&mut spec);
        spec
    }

    fn bridge(name: &str, subnet: &str) -> NetworkSpec {
        spec(name, NetworkDriver::Bridge, |spec| {
            spec.ipam.subnets = vec![subnet.parse::<ipnet::IpNet>().unwrap().into()]
        })
    }

    fn around() -> Surroundings {
        Surroundings {
            routes: ["0.0.0.0/0", "172.18.0.0/16"].map(|net| net.parse().unwrap()).into(),
            interfaces: ["eth0".to_owned()].into(),
            cluster: vec![("back".into(), vec!["172.19.4.0/24".parse().unwrap()])],
        }
    }

    struct Fixture {
        networks: LocalNetworks,
        dir: tempfile::TempDir,
        next: std::cell::Cell<u128>,
    }

    impl Fixture {
        fn new() -> Self {
            let dir = tempfile::tempdir().unwrap();
            let networks = LocalNetworks::open(dir.path().join("networks")).unwrap();
            Self { networks, dir, next: 1.into() }
        }

        fn create(&self, spec: &NetworkSpec) -> Result<Network, String> {
            self.next.set(self.next.get() + 1);
            let made = self.networks.create(NetworkId(self.next.get()), spec, &around(), TimestampMs(7));
            made.map_err(|error| error.to_string())
        }

        fn attach(&self, network: &str, task: u128, wanted: &[&str]) -> Result<String, String> {
            let wanted = wanted.iter().map(|a| a.parse::<std::net::IpAddr>().unwrap()).collect();
            let made =
                self.networks.attach(network, &Applicant { task: TaskId(task), wanted, ..Default::default() }, vec![]);
            made.map(|a| a.addresses.to_string()).map_err(|error| error.to_string())
        }

        /// Returns the networks as a restarted daemon finds them.
        fn again(&self) -> LocalNetworks {
            LocalNetworks::open(self.dir.path().join("networks")).unwrap()
        }
    }

    #[test]
    fn the_default_network_is_created_once_with_dockers_subnet() {
        let of = Fixture::new();
        for id in [5, 6] {
            of.networks.ensure_default(NetworkId(id), &around(), TimestampMs(7)).unwrap();
        }
        let found = of.again().list();
        assert_eq!(found.len(), 1);
        assert_eq!((found[0].network.id, found[0].network.spec.name.as_str()), (NetworkId(5), "bridge"));
        assert_eq!(found[0].network.blocks[0].subnet.to_string(), "172.17.0.0/16");
        let refusal = of.networks.remove("bridge").unwrap_err().to_string();
        assert_eq!(refusal, "network \"bridge\" is predefined and can't be removed");
    }

    #[test]
    fn subnets_are_chosen_around_routes_the_cluster_and_each_other() {
        let of = Fixture::new();
        let subnet = |name: &str| {
            let made = of.create(&spec(name, NetworkDriver::Bridge, |spec| spec.ipv6 = true)).unwrap();
            made.blocks.iter().map(|b| b.subnet.to_string()).collect::<Vec<_>>()
        };
        assert_eq!(subnet("a"), ["172.17.0.0/16", "fd00:0:2::/64"]);
        assert_eq!(subnet("b"), ["172.20.0.0/16", "fd00:0:3::/64"]);
        of.create(&bridge("c", "172.16.0.0/12")).unwrap_err();
        for third in 21..32 {
            of.create(&bridge(&format!("c{third}"), &format!("172.{third}.0.0/16"))).unwrap();
        }
        assert_eq!(subnet("d")[0], "192.168.0.0/20");
        assert_eq!(subnet("e")[0], "192.168.16.0/20");
        of.create(&bridge("f", "192.168.128.0/17")).unwrap();
        for _ in 0..6 {
            subnet(&format!("g{}", of.next.get()));
        }
        let full = of.create(&spec("z", NetworkDriver::Bridge, |_| {})).unwrap_err();
        assert!(full.starts_with("every subnet of 172.17-31.0.0/16 and 192.168.0.0/16 is used"), "{full}");
    }

    #[test]
    fn names_and_subnets_that_are_taken_are_refused() {
        let of = Fixture::new();
        of.create(&bridge("front", "10.9.0.0/24")).unwrap();
        for (spec, expected) in [
            (bridge("front", "10.8.0.0/24"), "network name \"front\" is already in use by network 000000000000"),
            (bridge("back", "10.8.0.0/24"), "network name \"back\" is already in use by a network of the cluster"),
            (bridge("ingress", "10.8.0.0/24"), "\"ingress\" is the name of a predefined network"),
            (bridge("more", "10.9.0.128/25"), "subnet 10.9.0.128/25 overlaps with network \"front\""),
            (spec("over", NetworkDriver::Overlay, |_| {}), "invalid driver: overlay networks belong to the cluster"),
        ] {
            let refusal = of.create(&spec).unwrap_err();
            assert!(refusal.starts_with(expected), "expected {expected}, got {refusal}");
        }
    }

    fn macvlan(name: &str, third: u8, parent: &str, mode: &str) -> NetworkSpec {
        spec(name, NetworkDriver::Macvlan, |spec| {
            let subnet: ipnet::IpNet = format!("10.7.{third}.0/24").parse().unwrap();
            spec.ipam.subnets = vec![subnet.into()];
            spec.driver_opts =
                [("parent", parent), ("macvlan_mode", mode)].map(|(k, v)| (k.to_owned(), v.to_owned())).into();
        })
    }

    #[test]
    fn a_parent_must_be_there_and_passthru_shares_it_with_nobody() {
        let of = Fixture::new();
        for (parent, missing) in [("eth1", "eth1"), ("eth1.7", "eth1"), ("eth0.4095", "eth0.4095")] {
            let refusal = of.create(&macvlan("m", 0, parent, "bridge")).unwrap_err();
            let expected = format!("invalid opt: parent is \"{parent}\", and this host has no interface {missing}");
            assert_eq!(refusal, expected);
        }
        of.create(&macvlan("one", 1, "eth0", "bridge")).unwrap();
        of.create(&macvlan("two", 2, "eth0", "vepa")).unwrap();
        let refusal = of.create(&macvlan("three", 3, "eth0", "passthru")).unwrap_err();
        assert!(refusal.ends_with("which cannot be shared in passthru mode"), "{refusal}");
        of.create(&macvlan("four", 4, "eth0.9", "passthru")).unwrap();
        assert_eq!(of.attach("four", 1, &[]).unwrap(), "10.7.4.2");
        let refusal = of.attach("four", 2, &[]).unwrap_err();
        assert!(refusal.contains("supports only one container"), "{refusal}");
        let assigned = of.networks.assigned();
        let parent = assigned.iter().find(|n| n.name == "four").unwrap().parent.clone().unwrap();
        assert_eq!((parent.vlan(), parent.mode), (Some(("eth0", 9)), rswarm_types::spec::MacvlanMode::Passthru));
    }

    #[test]
    fn networks_take_their_settings_from_a_configuration_of_this_node() {
        let of = Fixture::new();
        let from = |name: &str| {
            spec(name, NetworkDriver::Macvlan, |spec| (spec.config_from, spec.internal) = ("conf".into(), true))
        };
        let missing = of.create(&from("own")).unwrap_err();
        assert!(missing.starts_with("this node has no configuration \"conf\" for network \"own\""), "{missing}");
        let config = |spec: &mut NetworkSpec| (spec.driver, spec.config_only) = (NetworkDriver::Null, true);
        let mut settings = macvlan("conf", 1, "eth0", "bridge");
        config(&mut settings);
        assert!(of.create(&settings).unwrap().blocks.is_empty());
        assert!(of.attach("conf", 1, &[]).unwrap_err().contains("is only a configuration"));
        let own = of.create(&from("own")).unwrap();
        assert_eq!((own.blocks[0].subnet.to_string().as_str(), own.spec.internal), ("10.7.1.0/24", true));
        assert_eq!(
            of.networks.remove("conf").unwrap_err().to_string(),
            "configuration \"conf\" is in use by network \"own\""
        );
        of.networks.remove("own").unwrap();

        // A part of a cluster network is not visible as a network of this node, and exists as long as it has users.
        let whole = AssignedNetwork {
            id: NetworkId(77),
            name: "lan".into(),
            driver: NetworkDriver::Macvlan,
            config_from: "conf".into(),
            ..AssignedNetwork::default()
        };
        for _ in 0..2 {
            of.networks.ensure_part(&whole, || Ok(around()), TimestampMs(7)).unwrap();
        }
        let id = whole.id.to_string();
        assert_eq!(of.attach(&id, 1, &[]).unwrap(), "10.7.1.2");
        assert!(of.networks.find("lan").is_err() && of.networks.list().len() == 1);
        of.networks.remove_unused_parts().unwrap();
        assert_eq!(of.networks.assigned().iter().map(|n| (n.id, n.blocks.len())).collect::<Vec<_>>(), [(whole.id, 1)]);
        of.networks.detach(whole.id, TaskId(1)).unwrap();
        of.networks.remove_unused_parts().unwrap();
        assert_eq!(of.again().assigned(), []);
    }

    #[test]
    fn addresses_are_given_kept_and_freed() {
        let of = Fixture::new();
        of.create(&spec("front", NetworkDriver::Bridge, |spec| {
            let mut given: rswarm_types::spec::SubnetSpec = "10.9.0.0/24".parse::<ipnet::IpNet>().unwrap().into();
            given.range = Some("10.9.0.8/29".parse().unwrap());
            given.aux_addresses.insert("router".into(), [10, 9, 0, 9].into());
            spec.ipam.subnets = vec![given, "fd00:9::/64".parse::<ipnet::IpNet>().unwrap().into()];
            spec.ipv6 = true;
        }))
        .unwrap();
        assert_eq!(of.attach("front", 1, &[]).unwrap(), "10.9.0.8, fd00:9::2");
        assert_eq!(of.attach("front", 1, &[]).unwrap(), "10.9.0.8, fd00:9::2", "once");
        assert_eq!(of.attach("front", 2, &[]).unwrap(), "10.9.0.10, fd00:9::3");
        // A requested address may be outside the range.
        assert_eq!(of.attach("front", 3, &["10.9.0.200"]).unwrap(), "10.9.0.200, fd00:9::4");
        for (wanted, expected) in [
            ("10.9.0.8", "address 10.9.0.8 is already in use in network \"front\""),
            ("10.9.0.1", "address 10.9.0.1 is already in use"),
            ("10.9.0.9", "address 10.9.0.9 is already in use"),
            ("10.9.0.255", "invalid ip: 10.9.0.255 is not a host address of 10.9.0.0/24"),
            (
                "10.8.0.1",
                "invalid ip: 10.8.0.1 is not in a subnet of network \"front\"; must be in 10.9.0.0/24, fd00:9::/64",
            ),
            ("fd01::1", "invalid ip6: fd01::1 is not in a subnet"),
        ] {
            let refusal = of.attach("front", 4, &[wanted]).unwrap_err();
            assert!(refusal.starts_with(expected), "expected {expected}, got {refusal}");
        }
        // A restarted daemon finds the same networks.
        let (found, id) = (of.again(), of.networks.list()[0].network.id);
        assert_eq!(found.list(), of.networks.list());
        let refusal = found.remove("front").unwrap_err().to_string();
        assert!(refusal.starts_with("network \"front\" is in use by 000000000000"), "{refusal}");
        // An address is not reused immediately.
        of.networks.detach(id, TaskId(1)).unwrap();
        of.networks.detach(id, TaskId(1)).unwrap();
        assert_eq!(of.attach("front", 5, &[]).unwrap(), "10.9.0.11, fd00:9::5");
        of.networks.keep_only(&[TaskId(5)].into()).unwrap();
        assert_eq!(of.again().list()[0].users.keys().collect::<Vec<_>>(), [&TaskId(5)]);
        of.networks.keep_only(&BTreeSet::new()).unwrap();
        of.networks.remove("front").unwrap();
        assert_eq!(of.again().list(), []);
    }

    #[test]
    fn a_full_network_says_so() {
        let of = Fixture::new();
        of.create(&bridge("small", "10.9.0.0/29")).unwrap();
        for task in 0..5 {
            of.attach("small", task, &[]).unwrap();
        }
        assert_eq!(of.attach("small", 9, &[]).unwrap_err(), "no address is free in network \"small\" (10.9.0.0/29)");
    }

    #[test]
    fn a_network_is_found_by_name_id_or_id_prefix() {
        let of = Fixture::new();
        for (id, name) in [(36u128.pow(24), "one"), (36u128.pow(24) + 36, "two"), (1, "three")] {
            of.networks
                .create(NetworkId(id), &spec(name, NetworkDriver::Bridge, |_| {}), &around(), TimestampMs(7))
                .unwrap();
        }
        let name = |text: &str| of.networks.find(text).map(|l| l.network.spec.name).map_err(|e| e.to_string());
        assert_eq!(name("one").unwrap(), "one");
        assert_eq!(name(&NetworkId(1).to_string()).unwrap(), "three");
        assert_eq!(name("0000").unwrap(), "three");
        assert_eq!(name("1000").unwrap_err(), "network \"1000\" is ambiguous: several ids start with it");
        assert_eq!(name("four").unwrap_err(), "network \"four\" not found");
        assert_eq!(name("").unwrap_err(), "network \"\" not found");
    }

    #[test]
    fn crash_leftovers_are_removed_and_damaged_files_are_set_aside() {
        let of = Fixture::new();
        let made = of.create(&bridge("front", "10.9.0.0/24")).unwrap();
        let folder = of.dir.path().join("networks");
        fs::write(folder.join("x.tmp"), "half").unwrap();
        fs::write(folder.join("y.network"), [0xff]).unwrap();
        let found = of.again().list();
        assert_eq!(found.iter().map(|l| l.network.id).collect::<Vec<_>>(), [made.id]);
        assert!(!folder.join("x.tmp").exists() && folder.join("y.damaged").exists());
    }
}
