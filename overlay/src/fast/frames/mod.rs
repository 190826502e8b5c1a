//! The programs for frames (`overlay/bpf/frames.c`), and their maps.
//!
//! Each daemon creates its own maps, fills them, and then replaces the programs of the previous daemon. The kernel
//! keeps programs and maps while they are attached, so frames flow without a daemon too.

use std::collections::btree_map::Entry;
use std::collections::{BTreeMap, BTreeSet};
use std::io;
use std::net::{IpAddr, Ipv4Addr, Ipv6Addr};

use imbl::OrdMap;
use imbl::ordmap::DiffItem;
use rswarm_types::examination::FrameCount;
use rswarm_types::sort::CollectExt;
use rswarm_types::{NetworkId, TaskId};

use super::entries::{Content, Entries};
use super::filters::{self, Side};
use super::hops::{Hop, Hops};
use super::object::FRAMES;
use super::uplinks;
use crate::desired::fast::{FastNetwork, FastPlan, Forwarding, Station};
use crate::model::sharing::differing;
use crate::model::{BEHIND_TAP, LinkKind, Mac, NamespaceKey, World, names};
use crate::net::kernel::{Kernel, KernelError};
use crate::net::{messages, readings};
use crate::sys::bpf::{Map, MapKind, Program, ProgramKind, Shape};

const fn hash(name: &'static str, key_bytes: u32, value_bytes: u32, entries_max: u32) -> Shape {
    Shape { name, kind: MapKind::Hash, key_bytes, value_bytes, entries_max }
}

const LOCALS: Shape = hash("locals", 12, 36, 16_384);
/// Frames to further endpoints pass through the bridge.
const REMOTES: Shape = hash("remotes", 12, 4, 65_536);
const PEERS: Shape = hash("peers", 4, 16, 65_536);
const UNTRANSLATED: Shape = hash("untranslated", 8, 4, 1_024);
const COUNTS: Shape =
    Shape { name: "counters", kind: MapKind::PerCpuArray, key_bytes: 4, value_bytes: 8, entries_max: 16 };

/// Names of the programs' counters: three for the fast path, and then the reasons to leave it.
const COUNTERS: [&str; 11] = [
    "sent",
    "received",
    "local",
    "other-protocol",
    "unknown-sender",
    "unknown-receiver",
    "no-route",
    "too-large",
    "congestion",
    "old-kernel",
    "refused",
];
const FAST_COUNTERS: usize = 3;

const HAS_ENCAPSULATE: u32 = 4;
const COUNTS_PEER_REDIRECTS: u32 = 8;

/// The maps, and the features of the kernel. Together they complete a program.
struct Maps {
    locals: Entries,
    remotes: Map,
    peers: Map,
    untranslated: Map,
    counters: Map,
    features: u32,
}

/// The programs for frames, and where they are attached.
pub struct Frames {
    maps: Maps,
    arrive: Program,
    leave: Program,
    deliver: Program,
    /// Content of the map `peers`, and the source address and the port in its entries.
    hops: Hops,
    sender: (Option<IpAddr>, u16),
    /// Content of the map `remotes` and of `waiting`, by VNI.
    remotes: BTreeMap<u32, Forwarding>,
    /// Entries for which `remotes` has no room.
    waiting: BTreeMap<Vec<u8>, Ipv4Addr>,
    networks: BTreeMap<NetworkId, Attached>,
    /// Index and VNI of the routing mesh's device.
    mesh: Option<(u32, u32)>,
    /// Indexes of the uplinks, or `None` until the programs of an earlier daemon have been replaced.
    uplinks: Option<BTreeSet<u32>>,
}

/// The programs in a network's namespace.
struct Attached {
    /// Cookie of the namespace. Indexes of interfaces are valid only there.
    cookie: u64,
    vni: u32,
    program: Program,
    /// Indexes of the network's pair: in its namespace, and on the host.
    pair: Option<(u32, u32)>,
    /// The containers of the last plan.
    containers: OrdMap<TaskId, Station>,
    /// The index of each container's port, and its MAC address.
    ports: BTreeMap<TaskId, (u32, Mac)>,
}

impl Maps {
    fn create() -> io::Result<Self> {
        let mut frame = [0; 256];
        frame[12..15].copy_from_slice(&[0x08, 0x00, 0x45]);
        let (features, _) = FRAMES.load("probe", ProgramKind::Filter, &[], &[])?.run(&frame)?;
        let mut features = features.cast_unsigned();
        if features & HAS_ENCAPSULATE == 0 {
            return Err(io::Error::other("the kernel does not let them encapsulate Ethernet frames"));
        }
        // No cheap test shows whether the statistics of a container include redirected frames.
        if kernel_version() >= Some((6, 7)) {
            features |= COUNTS_PEER_REDIRECTS;
        }
        Ok(Self {
            locals: Entries::create(LOCALS)?,
            remotes: Map::create(REMOTES)?,
            peers: Map::create(PEERS)?,
            untranslated: Map::create(UNTRANSLATED)?,
            counters: Map::create(COUNTS)?,
            features,
        })
    }

    fn load(&self, name: &str, vni: u32) -> io::Result<Program> {
        let maps = [&self.locals.map, &self.remotes, &self.peers, &self.untranslated, &self.counters];
        FRAMES.load(name, ProgramKind::Filter, &maps, &[("features", self.features), ("vni", vni)])
    }
}

fn kernel_version() -> Option<(u32, u32)> {
    let release = std::fs::read_to_string("/proc/sys/kernel/osrelease").ok()?;
    let mut numbers = release.split(|c: char| !c.is_ascii_digit()).map(str::parse);
    Some((numbers.next()?.ok()?, numbers.next()?.ok()?))
}

impl Frames {
    /// Creates the maps and loads the programs. Nothing is attached yet.
    pub fn load() -> io::Result<Self> {
        let maps = Maps::create()?;
        let (arrive, leave, deliver) = (maps.load("arrive", 0)?, maps.load("leave", 0)?, maps.load("deliver", 0)?);
        Ok(Self {
            maps,
            arrive,
            leave,
            deliver,
            hops: Hops::new(),
            sender: (None, 0),
            remotes: BTreeMap::new(),
            waiting: BTreeMap::new(),
            networks: BTreeMap::new(),
            mesh: None,
            uplinks: None,
        })
    }

    /// Fills the maps and attaches the programs. `world` says which interfaces exist, and `renewed` which containers have
    /// got new ones since the last call.
    ///
    /// The order of the steps ensures that no program sends a frame to another one that is not ready for it.
    pub fn apply(
        &mut self,
        plan: &FastPlan,
        hops: &Hops,
        (world, renewed): (&World, &BTreeSet<TaskId>),
        kernel: &mut Kernel,
    ) -> Result<(), KernelError> {
        self.set_peers(plan, hops).map_err(of_maps)?;
        let networks = plan.networks.values().chain(&plan.mesh);
        self.set_remotes(networks.map(|network| (network.vni, network.remotes.clone())).collect()).map_err(of_maps)?;
        let mesh = plan.mesh.as_ref().zip(index(kernel, world, NamespaceKey::Host, names::INGRESS));
        let mut is_gone = |id: &NetworkId, known: &Attached| {
            let key = NamespaceKey::Network(*id);
            let is_wanted = world.has(key) && plan.networks.get(id).is_some_and(|network| network.vni == known.vni);
            !is_wanted || kernel.cookie(key).ok() != Some(known.cookie)
        };
        let mut gone: Vec<u32> =
            self.networks.extract_if(.., |id, known| is_gone(id, known)).map(|(_, known)| known.vni).collect();
        gone.extend(self.mesh.map(|(_, vni)| vni).filter(|vni| mesh.is_none_or(|(mesh, _)| mesh.vni != *vni)));
        gone.iter()
            .try_for_each(|vni| self.maps.locals.replace(&vni.to_ne_bytes(), Content::new()))
            .map_err(of_maps)?;
        for (id, network) in plan.networks.iter().filter(|(id, _)| world.has(NamespaceKey::Network(**id))) {
            self.connect(*id, network, (world, renewed), kernel)?;
        }
        if let Some((mesh, index)) = mesh {
            let node = local(0, Some((0, index)), &Station { may_forward: true, ..Station::default() });
            self.maps
                .locals
                .replace(&mesh.vni.to_ne_bytes(), [(station(mesh.vni, mesh.mac), node)].into())
                .map_err(of_maps)?;
            if self.mesh != Some((index, mesh.vni)) {
                let program = self.maps.load("mesh", mesh.vni).map_err(of_maps)?;
                attach(kernel, NamespaceKey::Host, index, Side::Egress, &program)?;
            }
        }
        self.mesh = mesh.map(|(mesh, index)| (index, mesh.vni));
        // Collecting would sort a number for each node, although most hosts have one uplink.
        let mut uplinks = BTreeSet::new();
        uplinks.extend(hops.values().flatten().map(|hop| hop.uplink));
        self.set_uplinks(uplinks, kernel)
    }

    /// Attaches the programs of a network, and updates the containers that have changed.
    fn connect(
        &mut self,
        id: NetworkId,
        network: &FastNetwork,
        (world, renewed): (&World, &BTreeSet<TaskId>),
        kernel: &mut Kernel,
    ) -> Result<(), KernelError> {
        let (key, vni) = (NamespaceKey::Network(id), network.vni);
        let is_new = !self.networks.contains_key(&id);
        let attached = match self.networks.entry(id) {
            Entry::Occupied(known) => known.into_mut(),
            Entry::Vacant(new) => {
                let (cookie, program) = (kernel.cookie(key)?, self.maps.load("port", vni).map_err(of_maps)?);
                new.insert(Attached {
                    cookie,
                    vni,
                    program,
                    pair: None,
                    containers: OrdMap::new(),
                    ports: BTreeMap::new(),
                })
            }
        };
        let mut due: BTreeSet<TaskId> = differing(&attached.containers, &network.containers).collect_tree();
        due.extend(renewed);
        attached.containers = network.containers.clone();
        let on_host = index(kernel, world, NamespaceKey::Host, &names::fast_veth(id));
        let pair = index(kernel, world, key, names::FAST).zip(on_host);
        if std::mem::replace(&mut attached.pair, pair) != pair {
            if let Some((inner, outer)) = pair {
                attach(kernel, key, inner, Side::Ingress, &self.deliver)?;
                attach(kernel, NamespaceKey::Host, outer, Side::Ingress, &self.leave)?;
            }
            due.extend(network.containers.keys());
        }
        let locals = &mut self.maps.locals;
        locals.insert(station(vni, network.mac), local(0, None, &Station::default())).map_err(of_maps)?;
        for (port, mac) in due.iter().filter_map(|task| attached.ports.remove(task)) {
            // Another container may have the address by now.
            if locals.content.get(&station(vni, mac)).is_some_and(|value| value.starts_with(&port.to_ne_bytes())) {
                locals.replace(&station(vni, mac), Content::new()).map_err(of_maps)?;
            }
        }
        // The ports of unknown containers may still have the program and the maps of an earlier daemon.
        let mut unattached = if is_new { ports(kernel, world, key) } else { BTreeSet::new() };
        for (task, container) in due.iter().filter_map(|task| network.containers.get_key_value(task)) {
            let Ok(port) = kernel.index(key, &names::network_veth(*task)) else { continue };
            // The bridge no longer sees the container's frames, and would forget its port. It would then send the
            // remaining frames for this container to all ports.
            let entry = messages::set_forwarding(port, container.mac, BEHIND_TAP, true);
            if kernel.route_socket(key)?.request(&entry).is_ok() {
                locals.insert(station(vni, container.mac), local(port, pair, container)).map_err(of_maps)?;
                attached.ports.insert(*task, (port, container.mac));
                unattached.insert(port);
            }
        }
        unattached.into_iter().try_for_each(|port| attach(kernel, key, port, Side::Ingress, &attached.program))
    }

    fn set_peers(&mut self, plan: &FastPlan, hops: &Hops) -> io::Result<()> {
        let mut due: Vec<IpAddr> = differing(&self.hops, hops).collect();
        if std::mem::replace(&mut self.sender, (plan.data_path, plan.udp_port)) != self.sender {
            due.extend(hops.keys());
        }
        for node in due {
            let key = v4(node).octets();
            match hops.get(&node).and_then(|hop| peer(plan, hop.as_ref().ok()?)) {
                Some(value) => self.maps.peers.insert(&key, &value)?,
                None => self.maps.peers.remove(&key)?,
            }
        }
        self.hops = hops.clone();
        Ok(())
    }

    fn set_remotes(&mut self, wanted: BTreeMap<u32, Forwarding>) -> io::Result<()> {
        let (none, was_full) = (Forwarding::new(), !self.waiting.is_empty());
        for vni in self.remotes.keys().chain(wanted.keys()).collect_tree::<BTreeSet<_>>() {
            for change in self.remotes.get(vni).unwrap_or(&none).diff(wanted.get(vni).unwrap_or(&none)) {
                let (DiffItem::Add((device, _), _)
                | DiffItem::Remove((device, _), _)
                | DiffItem::Update { new: ((device, _), _), .. }) = change;
                // Frames to other sites must take the tunnels.
                if device != names::VXLAN && device != names::INGRESS {
                    continue;
                }
                // A moved endpoint is removed too, so that its old node does not stay in a full map.
                if let DiffItem::Remove((_, mac), _) | DiffItem::Update { old: ((_, mac), _), .. } = change {
                    self.maps.remotes.remove(&station(*vni, *mac))?;
                    self.waiting.remove(&station(*vni, *mac));
                }
                if let DiffItem::Add((_, mac), node) | DiffItem::Update { new: ((_, mac), node), .. } = change {
                    self.waiting.insert(station(*vni, *mac), v4(*node));
                }
            }
        }
        self.remotes = wanted;
        while let Some(entry) = self.waiting.first_entry() {
            match self.maps.remotes.insert(entry.key(), &entry.get().octets()) {
                Err(error) if error.raw_os_error() == Some(libc::E2BIG) => break,
                result => result?,
            }
            entry.remove();
        }
        if !was_full && !self.waiting.is_empty() {
            let limit = REMOTES.entries_max;
            tracing::info!(limit, "the fast path has no room for more endpoints; using the bridge for the others");
        }
        Ok(())
    }

    fn set_uplinks(&mut self, wanted: BTreeSet<u32>, kernel: &mut Kernel) -> Result<(), KernelError> {
        for index in wanted.iter().filter(|index| self.uplinks.as_ref().is_none_or(|known| !known.contains(*index))) {
            uplinks::attach(kernel.route_socket(NamespaceKey::Host)?, *index, &self.arrive)?;
        }
        let others = self.uplinks.take().map_or_else(|| possible_uplinks(kernel), Ok)?;
        for index in others.difference(&wanted) {
            uplinks::detach(kernel.route_socket(NamespaceKey::Host)?, *index)?;
        }
        self.uplinks = Some(wanted);
        Ok(())
    }

    /// Checks the programs on the host's interfaces, which other programs can remove. Returns whether one is missing.
    /// The next call of [`Self::apply`] attaches it again.
    pub fn has_lost_programs(&mut self, kernel: &mut Kernel) -> Result<bool, KernelError> {
        let socket = kernel.route_socket(NamespaceKey::Host)?;
        let mut has_lost = false;
        if let Some(known) = &mut self.uplinks {
            known.retain(|index| {
                let is_there = uplinks::is_attached(socket, *index).unwrap_or(false);
                has_lost |= !is_there;
                is_there
            });
        }
        let mut is_there = |index: u32, side: Side| {
            let is_there = filters::is_attached(socket, index, side).unwrap_or(false);
            has_lost |= !is_there;
            is_there
        };
        self.mesh = self.mesh.filter(|(index, _)| is_there(*index, Side::Egress));
        for network in self.networks.values_mut() {
            network.pair = network.pair.filter(|(_, outer)| is_there(*outer, Side::Ingress));
        }
        Ok(has_lost)
    }

    /// Returns the containers that have used a virtual address with a protocol that the socket hooks cannot translate.
    pub fn take_untranslated(&self) -> io::Result<Vec<TaskId>> {
        let mut found = Vec::new();
        for key in self.maps.untranslated.keys()? {
            for network in self.networks.values() {
                let is_it = |port: &u32| key == [network.vni, *port].map(u32::to_ne_bytes).concat();
                found.extend(network.ports.iter().filter(|(_, (port, _))| is_it(port)).map(|(task, _)| *task));
            }
            self.maps.untranslated.remove(&key)?;
        }
        Ok(found)
    }

    /// Returns the numbers of frames since the programs were loaded.
    pub fn counts(&self) -> Vec<FrameCount> {
        let count = |(at, name): (usize, &&str)| {
            let values = self.maps.counters.get(&(at as u32).to_ne_bytes()).ok().flatten().unwrap_or_default();
            let frames = values.as_chunks().0.iter().map(|value| u64::from_ne_bytes(*value)).sum();
            FrameCount { name: (*name).to_owned(), is_fast: at < FAST_COUNTERS, frames }
        };
        COUNTERS.iter().enumerate().map(count).collect()
    }
}

/// Removes the programs of this or an earlier daemon. Frames then pass through the bridges and VXLAN devices.
///
/// The programs on the pairs stay for the frames that are on their way, and are removed with the pairs.
pub fn detach_all(world: &World, kernel: &mut Kernel) -> Result<(), KernelError> {
    for index in possible_uplinks(kernel)? {
        uplinks::detach(kernel.route_socket(NamespaceKey::Host)?, index)?;
    }
    let mut places = Vec::new();
    places.extend(
        index(kernel, world, NamespaceKey::Host, names::INGRESS).map(|at| (NamespaceKey::Host, at, Side::Egress)),
    );
    for key in world.namespaces.keys().filter(|key| matches!(key, NamespaceKey::Network(_))) {
        places.extend(ports(kernel, world, *key).into_iter().map(|port| (*key, port, Side::Ingress)));
    }
    places.into_iter().try_for_each(|(key, index, side)| Ok(filters::detach(kernel.route_socket(key)?, index, side)?))
}

/// Returns the indexes of the host's interfaces, except for our own.
fn possible_uplinks(kernel: &mut Kernel) -> Result<BTreeSet<u32>, KernelError> {
    let links = readings::links(kernel.route_socket(NamespaceKey::Host)?)?;
    let is_foreign = |index: &u32| links.name(*index).is_some_and(|name| !name.starts_with(names::HOST_PREFIX));
    Ok(links.mtus.keys().copied().filter(is_foreign).collect())
}

/// Returns the indexes of the containers' ports in a network's namespace.
fn ports(kernel: &mut Kernel, world: &World, key: NamespaceKey) -> BTreeSet<u32> {
    let links = world.namespaces.get(&key).into_iter().flat_map(|namespace| &namespace.links);
    let ports = links.filter(|(_, link)| link.kind == LinkKind::Veth && link.master.is_some());
    ports.filter_map(|(name, _)| kernel.index(key, name).ok()).collect()
}

/// Returns the index of an interface, if it exists and is up.
fn index(kernel: &mut Kernel, world: &World, key: NamespaceKey, name: &str) -> Option<u32> {
    world.namespaces.get(&key)?.links.get(name).filter(|link| link.is_up)?;
    kernel.index(key, name).ok()
}

/// Attaches a program. An interface that was just deleted is no error: the next repair notices it.
fn attach(
    kernel: &mut Kernel,
    key: NamespaceKey,
    index: u32,
    side: Side,
    program: &Program,
) -> Result<(), KernelError> {
    match filters::attach(kernel.route_socket(key)?, index, side, program) {
        Err(error) if error.errno() != Some(libc::ENODEV) => Err(error.into()),
        _ => Ok(()),
    }
}

fn of_maps(error: io::Error) -> KernelError {
    KernelError::Io("cannot update the programs for frames".into(), error)
}

/// Returns an IPv4 address. Other addresses become one that no node has, so that frames to them use the bridge.
fn v4(address: IpAddr) -> Ipv4Addr {
    match address {
        IpAddr::V4(address) => address,
        IpAddr::V6(_) => Ipv4Addr::UNSPECIFIED,
    }
}

fn station(vni: u32, mac: Mac) -> Vec<u8> {
    [&vni.to_ne_bytes()[..], &mac.0, &[0; 2]].concat()
}

fn local(port: u32, pair: Option<(u32, u32)>, station: &Station) -> Vec<u8> {
    let (to_host, from_host) = pair.unwrap_or_default();
    let mut value = [port, to_host, from_host, station.may_forward.into()].map(u32::to_ne_bytes).concat();
    value.extend(station.addresses.v4.unwrap_or(Ipv4Addr::UNSPECIFIED).octets());
    value.extend(station.addresses.v6.unwrap_or(Ipv6Addr::UNSPECIFIED).octets());
    value
}

fn peer(plan: &FastPlan, hop: &Hop) -> Option<Vec<u8>> {
    let mut value = [hop.uplink.to_ne_bytes(), hop.next.octets(), v4(plan.data_path?).octets()].concat();
    value.extend([hop.mtu.to_ne_bytes(), plan.udp_port.to_be_bytes()].concat());
    Some(value)
}

#[cfg(test)]
mod tests;
