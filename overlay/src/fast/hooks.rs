//! The socket hooks (`overlay/bpf/sockets.c`), and their maps.
//!
//! The hooks, and the maps that the next daemon cannot compute, are files in a BPF file system. They therefore work
//! without a daemon, and end with the host's mounts, like the containers' namespaces.

use std::collections::{BTreeMap, BTreeSet};
use std::fs::{self, File};
use std::io;
use std::net::{IpAddr, Ipv6Addr, SocketAddr};
use std::path::{Path, PathBuf};

use imbl::OrdSet;
use imbl::ordmap::DiffItem;
use nix::mount::{MntFlags, MsFlags, mount, umount2};
use rswarm_types::TaskId;

use super::connections;
use super::entries::{Content, Entries};
use super::object::SOCKETS;
use crate::desired::fast::{FastPlan, VirtualAddresses};
use crate::desired::rules::DNS_ADDRESS;
use crate::model::sharing::members_beyond;
use crate::model::{NamespaceKey, World};
use crate::net::execute::Chain;
use crate::net::kernel::{Kernel, KernelError};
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
const FLOWS: Shape = shape("flows", MapKind::Cache, 32, 24, 32_768);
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
        let (meetings, flows, connections) = (pinned(MEETINGS)?, pinned(FLOWS)?, pinned(CONNECTIONS)?);
        let (pools, slots) = (Map::create(POOLS)?, Map::create(SLOTS)?);
        let maps = [&sandboxes.map, &members.map, &pools, &slots, &meetings, &flows, &connections];
        let programs = HOOKS.iter().map(|(name, hook)| SOCKETS.load(name, ProgramKind::Hook(*hook), &maps, &[]));
        let unattached = Some((root, programs.collect::<io::Result<_>>()?));
        let (folder, applied, backends) = (folder.to_owned(), VirtualAddresses::new(), OrdSet::new());
        Ok(Self { folder, sandboxes, members, pools, slots, meetings, connections, unattached, applied, backends })
    }

    /// Updates the maps, and then the connections that the hooks have translated. `world` says which sandboxes exist.
    pub fn apply(&mut self, plan: &FastPlan, world: &World, kernel: &mut Kernel) -> Result<(), KernelError> {
        let failed = |error| KernelError::Io("cannot update the socket hooks".into(), error);
        let cookie = |task| Some((kernel.cookie(NamespaceKey::Sandbox(task)).ok()?, task));
        let tasks: BTreeMap<u64, TaskId> = world.sandboxes().filter_map(cookie).collect();
        let has_first_backend = self.set_pools(&plan.virtual_addresses).map_err(failed)?;
        let (sandboxes, members) = self.entries_for(plan, &tasks);
        // netd serves a container's DNS on other ports if another program took them while netd was not running.
        let is_moved = |(key, value): &(&Vec<u8>, &Vec<u8>)| {
            self.sandboxes.content.get(*key).is_some_and(|known| known[4..] != [0; 4] && known[4..] != value[4..])
        };
        let moved: BTreeSet<u64> = sandboxes.iter().filter(is_moved).map(|(key, _)| cookie_in(key)).collect();
        let has_fewer = self.sandboxes.content.keys().any(|key| !sandboxes.contains_key(key));
        self.members.replace(members).and_then(|()| self.sandboxes.replace(sandboxes)).map_err(failed)?;
        let is_first = self.unattached.is_some();
        if let Some((root, programs)) = self.unattached.take() {
            let attach =
                |((name, _), program): (&(&str, u32), &Program)| program.attach(&root, &self.folder.join(name));
            HOOKS.iter().zip(&programs).try_for_each(attach).map_err(failed)?;
        }
        let has_ended = !members_beyond(&self.backends, &plan.backends).is_empty();
        self.backends = plan.backends.clone();
        if is_first || has_ended || has_first_backend || has_fewer || !moved.is_empty() {
            self.correct_connections(plan, &tasks, moved, kernel).map_err(failed)?;
        }
        Ok(())
    }

    /// Returns the content of `sandboxes` and `members`. What the plan does not know stays as it is.
    fn entries_for(&self, plan: &FastPlan, tasks: &BTreeMap<u64, TaskId>) -> (Content, Content) {
        let is_unknown = |(key, _): &(&Vec<u8>, &Vec<u8>)| {
            tasks.get(&cookie_in(key)).is_some_and(|task| !plan.hooked.contains_key(task))
        };
        let kept = |content: &Content| content.iter().filter(is_unknown).map(|(k, v)| (k.clone(), v.clone())).collect();
        let (mut sandboxes, mut members): (Content, Content) =
            (kept(&self.sandboxes.content), kept(&self.members.content));
        for (cookie, task) in tasks {
            let Some(hooked) = plan.hooked.get(task) else { continue };
            let key = cookie.to_ne_bytes().to_vec();
            let ports = match (hooked.dns, self.sandboxes.content.get(&key)) {
                (Some(dns), _) => [dns.udp, dns.tcp].map(u16::to_be_bytes).concat(),
                (None, Some(known)) => known[4..].to_vec(),
                (None, None) => vec![0; 4],
            };
            let member = |vni: &u32| ([&key[..], &vni.to_ne_bytes(), &[0; 4]].concat(), vec![0; 4]);
            members.extend(hooked.vnis.iter().map(member));
            sandboxes.insert(key, [&hooked.seed.to_ne_bytes()[..], &ports].concat());
        }
        (sandboxes, members)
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
    /// Only the containers that have such connections are searched, and those in `due`.
    fn correct_connections(
        &self,
        plan: &FastPlan,
        tasks: &BTreeMap<u64, TaskId>,
        mut due: BTreeSet<u64>,
        kernel: &mut Kernel,
    ) -> io::Result<()> {
        let has_backend =
            |vip: IpAddr| plan.virtual_addresses.get(&vip).is_some_and(|(_, pool)| !pool.slots.is_empty());
        let mut outdated = self.meetings.keys()?;
        outdated.retain(|key| match (tasks.get(&cookie_in(key)), key[24] != 0) {
            (None, _) => true,
            (Some(task), _) if !plan.hooked.contains_key(task) => false,
            (_, true) => has_backend(address_in(&key[8..])),
            (_, false) => !plan.backends.contains(&address_in(&key[8..])),
        });
        let ended: BTreeSet<_> = outdated.iter().map(|key| (cookie_in(key), address_in(&key[8..]))).collect();
        due.extend(ended.iter().map(|(cookie, _)| cookie));
        for (cookie, task) in due.iter().filter_map(|cookie| tasks.get_key_value(cookie)) {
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
        let maps = [SANDBOXES, MEMBERS, MEETINGS, FLOWS, CONNECTIONS].map(|shape| shape.name);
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
