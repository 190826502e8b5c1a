//! The socket hooks (`overlay/bpf/sockets.c`), and their maps.
//!
//! The hooks, and the maps that the next daemon cannot compute, are files in a BPF file system. They therefore work
//! without a daemon, and end with the host's mounts, like the containers' namespaces.

use std::collections::{BTreeMap, BTreeSet};
use std::fs::{self, File};
use std::io;
use std::net::{IpAddr, Ipv6Addr, SocketAddr};
use std::path::{Path, PathBuf};

use imbl::ordmap::DiffItem;
use imbl::{OrdMap, OrdSet};
use nix::mount::{MntFlags, MsFlags, mount, umount2};
use rswarm_types::TaskId;
use rswarm_types::sort::CollectExt;

use super::connections;
use super::entries::{Content, Entries};
use super::object::SOCKETS;
use crate::desired::fast::{FastPlan, Hooked, VirtualAddresses};
use crate::desired::rules::DNS_ADDRESS;
use crate::model::sharing::{differing, members_beyond};
use crate::model::{NamespaceKey, World};
use crate::net::execute::Chain;
use crate::net::kernel::Kernel;
use crate::nfnl::expression::Draw;
use crate::sys::bpf::{self, Map, MapKind, Program, ProgramKind, Shape};

const fn shape(name: &'static str, kind: MapKind, key_bytes: u32, value_bytes: u32, entries_max: u32) -> Shape {
    Shape { name, kind, key_bytes, value_bytes, entries_max }
}

const SANDBOXES: Shape = shape("sandboxes", MapKind::Hash, 8, 8, 16_384);
const MEMBERS: Shape = shape("members", MapKind::Hash, 16, 4, 65_536);
const POOLS: Shape = shape("pools", MapKind::Hash, 16, 12, 65_536);
const SLOTS: Shape = shape("slots", MapKind::Hash, 20, 16, 131_072);
const MEETINGS: Shape = shape("meetings", MapKind::Hash, 32, 4, 262_144);
const PORT_FLOWS: Shape = shape("port_flows", MapKind::Cache, 32, 48, 32_768);
/// Only the hooks of version 0.3.0 add entries. The map keeps its size if they have created it.
const FLOWS: Shape = shape("flows", MapKind::Cache, 32, 24, 1);
const CONNECTIONS: Shape = shape("connections", MapKind::PerSocket, 4, 40, 0);

/// The programs, with the kernel's numbers of their hooks.
const HOOKS: [(&str, u32); 8] = [
    ("peer4", 29),
    ("peer6", 30),
    ("receive4", 19),
    ("receive6", 20),
    ("send4", 14),
    ("send6", 15),
    ("connect4", 10),
    ("connect6", 11),
];

/// Usual places of the root of cgroup v2. Mounting it ourselves would reset the options of the existing mount.
const CGROUP_ROOTS: [&str; 2] = ["/sys/fs/cgroup", "/sys/fs/cgroup/unified"];
const CGROUP2_MAGIC: u32 = 0x6367_7270;
const BPF_MAGIC: u32 = 0xcafe_4a11;

/// The socket hooks of this node.
pub struct Hooks {
    folder: PathBuf,
    sandboxes: Entries,
    members: Entries,
    pools: Map,
    slots: Map,
    meetings: Map,
    connections: Map,
    /// The root cgroup and the programs, until they are attached.
    unattached: Option<(File, Vec<Program>)>,
    /// Content of `pools` and `slots`.
    applied: VirtualAddresses,
    /// The sandboxes of the last plan.
    hooked: OrdMap<TaskId, Hooked>,
    untouched: BTreeSet<TaskId>,
    /// Cookies of the namespaces in `sandboxes`.
    cookies: BTreeMap<TaskId, u64>,
    /// Addresses that could answer at the last search for connections to others.
    backends: OrdSet<IpAddr>,
}

fn is_mount_of(path: &Path, magic: u32) -> bool {
    // The type of the field differs between processors.
    rustix::fs::statfs(path).is_ok_and(|found| found.f_type as u32 == magic)
}

impl Hooks {
    /// Takes over the maps of an earlier daemon in `folder`, or creates them, and loads the programs.
    pub fn load(folder: &Path) -> io::Result<Self> {
        let root = CGROUP_ROOTS.into_iter().find(|root| is_mount_of(root.as_ref(), CGROUP2_MAGIC));
        let root = File::open(root.ok_or_else(|| io::Error::other("cgroup v2 is not mounted"))?)?;
        connections::check_support()?;
        if !is_mount_of(folder, BPF_MAGIC) {
            fs::create_dir_all(folder)?;
            mount(Some("bpf"), folder, Some("bpf"), MsFlags::empty(), Some("mode=0700"))?;
        }
        let pinned = |shape: Shape| match Map::open(&folder.join(shape.name), shape) {
            Err(error) if error.kind() == io::ErrorKind::NotFound => {
                Map::create(shape).and_then(|map| bpf::pin(&map, &folder.join(shape.name)).map(|()| map))
            }
            opened => opened,
        };
        let (sandboxes, members) = (Entries::read(pinned(SANDBOXES)?)?, Entries::read(pinned(MEMBERS)?)?);
        let (meetings, connections) = (pinned(MEETINGS)?, pinned(CONNECTIONS)?);
        // The empty stand-in needs no file, because nothing adds entries to it.
        let flows = match Map::open(&folder.join(FLOWS.name), FLOWS) {
            Err(error) if error.kind() == io::ErrorKind::NotFound => Map::create(FLOWS)?,
            opened => opened?,
        };
        let (pools, slots) = (Map::create(POOLS)?, Map::create(SLOTS)?);
        let port_flows = pinned(PORT_FLOWS)?;
        let maps = [&sandboxes.map, &members.map, &pools, &slots, &meetings, &port_flows, &flows, &connections];
        let programs = HOOKS.iter().map(|(name, hook)| SOCKETS.load(name, ProgramKind::Hook(*hook), &maps, &[]));
        let unattached = Some((root, programs.collect::<io::Result<_>>()?));
        Ok(Self {
            folder: folder.to_owned(),
            sandboxes,
            members,
            pools,
            slots,
            meetings,
            connections,
            unattached,
            applied: VirtualAddresses::new(),
            hooked: OrdMap::new(),
            untouched: BTreeSet::new(),
            cookies: BTreeMap::new(),
            backends: OrdSet::new(),
        })
    }

    /// Updates the maps, and then the connections that the hooks have translated. `world` says which sandboxes exist, and
    /// `renewed` which of them are new since the last call.
    pub fn apply(
        &mut self,
        plan: &FastPlan,
        (world, renewed): (&World, &BTreeSet<TaskId>),
        kernel: &mut Kernel,
    ) -> io::Result<()> {
        let mut must_correct = self.set_pools(&plan.virtual_addresses)?;
        let mut due: BTreeSet<TaskId> = differing(&self.hooked, &plan.hooked).collect_tree();
        due.extend(renewed.iter().chain(&self.untouched));
        (self.hooked, self.untouched) = (plan.hooked.clone(), plan.untouched.clone());
        let mut cookie = |task| {
            Some(NamespaceKey::Sandbox(task)).filter(|key| world.has(*key)).and_then(|key| kernel.cookie(key).ok())
        };
        let is_first = self.unattached.is_some();
        if is_first {
            self.cookies = world.sandboxes().filter_map(|task| Some((task, cookie(task)?))).collect();
            due.extend(self.cookies.keys());
            let existing: BTreeSet<u64> = self.cookies.values().copied().collect_tree();
            let known: BTreeSet<u64> = self
                .sandboxes
                .content
                .keys()
                .chain(self.members.content.keys())
                .map(|key| cookie_in(key))
                .collect_tree();
            known.difference(&existing).try_for_each(|cookie| self.forget(*cookie))?;
        }
        let mut moved = BTreeSet::new();
        for task in due.difference(&plan.untouched) {
            let now = plan.hooked.get(task).and_then(|hooked| Some((cookie(*task)?, hooked)));
            if let Some(before) = self.cookies.remove(task).filter(|before| now.is_none_or(|(now, _)| now != *before)) {
                self.forget(before)?;
                must_correct = true;
            }
            if let Some((cookie, hooked)) = now {
                moved.extend(self.set_sandbox(cookie, hooked)?.then_some(cookie));
                self.cookies.insert(*task, cookie);
            }
        }
        if let Some((root, programs)) = self.unattached.take() {
            let attach =
                |((name, _), program): (&(&str, u32), &Program)| program.attach(&root, &self.folder.join(name));
            HOOKS.iter().zip(&programs).try_for_each(attach)?;
            must_correct = true;
        }
        must_correct |= !moved.is_empty() || !members_beyond(&self.backends, &plan.backends).is_empty();
        self.backends = plan.backends.clone();
        if must_correct { self.correct_connections(plan, (moved, is_first), kernel) } else { Ok(()) }
    }

    /// Writes the entries of a sandbox. Returns whether its DNS server has moved to other ports, as it does if another
    /// program has taken them while netd was not running.
    fn set_sandbox(&mut self, cookie: u64, hooked: &Hooked) -> io::Result<bool> {
        let key = cookie.to_ne_bytes().to_vec();
        let member = |vni: &u32| ([&key[..], &vni.to_ne_bytes(), &[0; 4]].concat(), vec![0; 4]);
        self.members.replace(&key, hooked.vnis.iter().map(member).collect())?;
        let before = self.sandboxes.content.get(&key).map_or(vec![0; 4], |known| known[4..].to_vec());
        let ports = hooked.dns.map_or(before.clone(), |dns| [dns.udp, dns.tcp].map(u16::to_be_bytes).concat());
        self.sandboxes.insert(key, [&hooked.seed.to_ne_bytes()[..], &ports].concat())?;
        Ok(before != [0; 4] && before != ports)
    }

    fn forget(&mut self, cookie: u64) -> io::Result<()> {
        self.sandboxes.replace(&cookie.to_ne_bytes(), Content::new())?;
        self.members.replace(&cookie.to_ne_bytes(), Content::new())
    }

    /// Updates the backends of the virtual addresses. Returns whether an address without a backend has got one.
    fn set_pools(&mut self, wanted: &VirtualAddresses) -> io::Result<bool> {
        let mut has_first_backend = false;
        for change in self.applied.diff(wanted) {
            let (vip, old, new) = match change {
                DiffItem::Add(vip, new) => (vip, None, Some(new)),
                DiffItem::Update { old: (vip, old), new: (_, new) } => (vip, Some(old), Some(new)),
                DiffItem::Remove(vip, old) => (vip, Some(old), None),
            };
            let [before, after] = [old, new].map(|pool| pool.map_or(&[][..], |(_, pool)| &pool.slots));
            let slot = |index: usize| [&mapped(*vip)[..], &(index as u32).to_ne_bytes()].concat();
            // A slot is filled before the pool counts it, and removed afterwards.
            for (index, backend) in after.iter().enumerate().filter(|(index, new)| before.get(*index) != Some(new)) {
                self.slots.insert(&slot(index), &mapped(*backend))?;
            }
            match new {
                Some((vni, pool)) => {
                    let value = [*vni, after.len() as u32, (pool.draw == Draw::ByClient).into()];
                    self.pools.insert(&mapped(*vip), &value.map(u32::to_ne_bytes).concat())?;
                }
                None => self.pools.remove(&mapped(*vip))?,
            }
            (after.len()..before.len()).try_for_each(|index| self.slots.remove(&slot(index)))?;
            has_first_backend |= before.is_empty() && !after.is_empty();
        }
        self.applied = wanted.clone();
        Ok(has_first_backend)
    }

    /// Ends or moves the connections to backends that have ended, and connects the sockets that wait for a backend.
    /// Only the containers that have such connections are searched, and those in `due`. `is_first` is set for a
    /// daemon's first call.
    fn correct_connections(
        &self,
        plan: &FastPlan,
        (mut due, is_first): (BTreeSet<u64>, bool),
        kernel: &mut Kernel,
    ) -> io::Result<()> {
        let has_backend =
            |vip: IpAddr| plan.virtual_addresses.get(&vip).is_some_and(|(_, pool)| !pool.slots.is_empty());
        let mut outdated = self.meetings.keys()?;
        let tasks: BTreeMap<u64, &TaskId> = self.cookies.iter().map(|(task, cookie)| (*cookie, task)).collect_tree();
        // An earlier daemon may have ended in the middle of this function.
        let is_marked = |key: &[u8]| self.meetings.get(key).is_ok_and(|number| number == Some(vec![0; 4]));
        outdated.retain(|key| match (tasks.get(&cookie_in(key)).copied(), key[24] != 0) {
            (None, _) => true,
            (Some(task), _) if plan.untouched.contains(task) => false,
            _ if is_first && is_marked(key) => true,
            (_, true) => has_backend(address_in(&key[8..])),
            (_, false) => !plan.backends.contains(&address_in(&key[8..])),
        });
        // A UDP socket that is connected again keeps its backend, unless the hooks know that it has ended.
        outdated.iter().try_for_each(|key| self.meetings.insert(key, &[0; 4]))?;
        let ended: BTreeSet<_> = outdated.iter().map(|key| (cookie_in(key), address_in(&key[8..]))).collect_tree();
        due.extend(ended.iter().map(|(cookie, _)| cookie));
        for (cookie, &task) in due.iter().filter_map(|cookie| tasks.get_key_value(cookie)) {
            let dns_port = plan.hooked.get(task).and_then(|hooked| hooked.dns).map(|dns| dns.udp);
            let is_outdated = |is_tcp: bool, peer: SocketAddr| match peer.ip() == DNS_ADDRESS {
                true => !is_tcp && dns_port.is_some_and(|port| port != peer.port()),
                false => ended.contains(&(*cookie, peer.ip())),
            };
            let correct = || connections::correct(&self.connections, is_outdated);
            if let Err(error) = kernel.enter(NamespaceKey::Sandbox(*task), correct) {
                tracing::warn!(task.id = %task, error = %Chain(&error), "cannot end connections to removed backends");
            }
        }
        outdated.iter().try_for_each(|key| self.meetings.remove(key))
    }
}

/// Detaches the hooks of this or an earlier daemon, and removes their folder.
pub fn remove(folder: &Path) -> io::Result<()> {
    if is_mount_of(folder, BPF_MAGIC) {
        // Remove the files first, because other mount namespaces may keep the file system.
        let maps = [SANDBOXES, MEMBERS, MEETINGS, PORT_FLOWS, FLOWS, CONNECTIONS].map(|shape| shape.name);
        for name in HOOKS.iter().rev().map(|(name, _)| *name).chain(maps) {
            unless_missing(fs::remove_file(folder.join(name)))?;
        }
        umount2(folder, MntFlags::MNT_DETACH)?;
    }
    unless_missing(fs::remove_dir(folder))
}

fn unless_missing(result: io::Result<()>) -> io::Result<()> {
    result.or_else(|error| if error.kind() == io::ErrorKind::NotFound { Ok(()) } else { Err(error) })
}

fn mapped(address: IpAddr) -> [u8; 16] {
    match address {
        IpAddr::V4(address) => address.to_ipv6_mapped().octets(),
        IpAddr::V6(address) => address.octets(),
    }
}

fn cookie_in(key: &[u8]) -> u64 {
    key.first_chunk().copied().map_or(0, u64::from_ne_bytes)
}

fn address_in(bytes: &[u8]) -> IpAddr {
    bytes.first_chunk::<16>().copied().map_or(Ipv6Addr::UNSPECIFIED, Ipv6Addr::from).to_canonical()
}
