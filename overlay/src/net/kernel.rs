//! Access to this host's kernel, with a pair of sockets for each namespace.

use std::collections::{BTreeMap, BTreeSet};
use std::fs::File;
use std::io;
use std::net::Ipv4Addr;
use std::os::fd::{AsFd, OwnedFd};
use std::path::{Path, PathBuf};
use std::sync::Arc;

use rswarm_types::assignment::AssignedTask;
use rswarm_types::{Table, TunnelKey};

use super::execute::first;
use super::wireguard::WireGuardSocket;
use super::{advertised, messages, namespaces, routing};
use crate::desired::{rules, way_back};
use crate::model::ruleset::RulesetChange;
use crate::model::{Link, LinkKind, NamespaceKey, Version, names};
use crate::netlink::{NetlinkError, Socket};
use crate::nfnl::NETLINK_NETFILTER;
use crate::nfnl::transaction::{self, Transaction};

pub const NETLINK_ROUTE: isize = libc::NETLINK_ROUTE as isize;

/// A step failed, or the state could not be read.
#[derive(Debug, thiserror::Error)]
pub enum KernelError {
    #[error(transparent)]
    Netlink(#[from] NetlinkError),
    #[error("{0}")]
    Io(String, #[source] io::Error),
    #[error("there is no interface {0}")]
    NoInterface(String),
    #[error("another program changed the nftables ruleset at the same time")]
    RulesetRace,
}

/// The host's namespace, and the namespaces that are mounted in a folder.
pub struct Kernel {
    host: OwnedFd,
    pub(super) pins: PathBuf,
    pub(super) open: BTreeMap<NamespaceKey, Open>,
    /// The last encoded transaction, because the next namespace often needs the same one.
    pub(super) encoded: Option<(Arc<Vec<RulesetChange>>, Transaction)>,
    pub(super) remapped: Option<namespaces::NamespaceSource>,
    /// The tasks of the last orders, which say whether a new sandbox comes from `remapped`.
    pub tasks: Table<AssignedTask>,
}

/// Properties of this host.
#[derive(Clone, Debug)]
pub struct HostTraits {
    pub has_ipv6: bool,
    /// Interfaces that get their routes from a router.
    pub advertised: BTreeSet<String>,
    /// IP versions that the host does not forward, or did not forward before rswarm was started.
    pub closed: BTreeSet<Version>,
    /// Whether the kernel can modify outgoing frames; see [`crate::desired::way_back`].
    pub has_egress_hook: bool,
}

/// Open sockets of a namespace.
pub(super) struct Open {
    /// The kernel's number of the namespace; 0 if unknown.
    number: u64,
    cookie: Option<u64>,
    pub route: Option<Socket>,
    pub netfilter: Socket,
    pub wireguard: Option<WireGuardSocket>,
    /// Generation of the ruleset after our last read or change.
    pub generation: Option<u32>,
    pub indexes: BTreeMap<String, u32>,
    /// Interfaces with chains at the last read, with their indexes.
    pub hooks: BTreeSet<(Option<u32>, String)>,
}

impl Kernel {
    /// Opens the kernel. The calling thread must be in the host's namespace.
    ///
    /// # Errors
    ///
    /// If the folder cannot be created, or the namespace cannot be opened.
    pub fn open(pins: &Path, remapped: Option<namespaces::NamespaceSource>) -> io::Result<Self> {
        namespaces::make_folder(pins)?;
        let (host, pins) = (namespaces::current()?, pins.to_owned());
        Ok(Self { host, pins, open: BTreeMap::new(), encoded: None, remapped, tasks: Table::default() })
    }

    /// Reads the properties of the host.
    ///
    /// # Errors
    ///
    /// If the kernel does not return them.
    pub fn host_traits(&mut self) -> Result<HostTraits, KernelError> {
        let has_egress_hook = has_egress_hook();
        let note = self.advertised_note();
        self.enter(NamespaceKey::Host, move || {
            let has_ipv6 = namespaces::has_ipv6();
            let advertised = if has_ipv6 { advertised::noted(&note)? } else { BTreeSet::new() };
            Ok(HostTraits { has_ipv6, advertised, closed: routing::not_forwarded(), has_egress_hook })
        })
    }

    /// Restores the host's original settings for forwarding and router advertisements.
    ///
    /// # Errors
    ///
    /// If the kernel rejects them.
    pub fn close_host(&mut self) -> Result<(), KernelError> {
        let note = self.advertised_note();
        self.enter(NamespaceKey::Host, move || {
            routing::close()?;
            advertised::restore(&note);
            Ok(())
        })
    }

    fn advertised_note(&self) -> PathBuf {
        self.pins.with_file_name("accept_ra")
    }

    /// Returns the file on which a namespace is mounted.
    pub fn pin(&self, key: NamespaceKey) -> PathBuf {
        self.pins.join(names::pin(key).unwrap_or_default())
    }

    /// Returns the mounted namespaces. Files without a namespace, which remain after a reboot, are removed.
    ///
    /// # Errors
    ///
    /// If the folder cannot be created or read.
    pub fn mounted(&self) -> io::Result<Vec<NamespaceKey>> {
        // The folder may be missing after `leave`, and a join can follow.
        namespaces::make_folder(&self.pins)?;
        let mut found = vec![NamespaceKey::Host];
        for entry in std::fs::read_dir(&self.pins)? {
            let entry = entry?;
            let Some(key) = entry.file_name().to_str().and_then(names::unpin) else { continue };
            if namespaces::is_mounted(&entry.path()) {
                found.push(key);
            } else {
                std::fs::remove_file(entry.path())?;
            }
        }
        Ok(found)
    }

    /// Returns whether a namespace is mounted. A file without a namespace is removed.
    ///
    /// # Errors
    ///
    /// If the file cannot be removed.
    pub fn is_mounted(&self, key: NamespaceKey) -> io::Result<bool> {
        let pin = self.pin(key);
        if key == NamespaceKey::Host || namespaces::is_mounted(&pin) {
            return Ok(true);
        }
        match std::fs::remove_file(pin) {
            Err(error) if error.kind() != io::ErrorKind::NotFound => Err(error),
            _ => Ok(false),
        }
    }

    /// Returns the number of a namespace, which distinguishes it from an earlier one with the same name; 0 if unknown.
    pub fn number(&self, key: NamespaceKey) -> u64 {
        self.open.get(&key).map_or(0, |open| open.number)
    }

    /// Closes the sockets of a namespace that is no longer mounted.
    pub fn close(&mut self, key: NamespaceKey) {
        self.open.remove(&key);
    }

    /// Frees memory that is only needed during many changes.
    pub fn rest(&mut self) {
        self.encoded = None;
        for (key, open) in &mut self.open {
            if matches!(key, NamespaceKey::Sandbox(_)) {
                open.route = None;
            }
        }
    }

    pub(super) fn file(&self, key: NamespaceKey) -> Result<OwnedFd, KernelError> {
        let opened = match key {
            NamespaceKey::Host => self.host.try_clone(),
            _ => File::open(self.pin(key)).map(OwnedFd::from),
        };
        opened.map_err(|e| KernelError::Io(format!("cannot open the namespace of {key}"), e))
    }

    /// Runs a function in a namespace.
    ///
    /// # Errors
    ///
    /// If the namespace cannot be entered, or the function returns an error.
    pub fn enter<T: Send>(
        &self,
        key: NamespaceKey,
        inside: impl FnOnce() -> io::Result<T> + Send,
    ) -> Result<T, KernelError> {
        let file = self.file(key)?;
        let entered = namespaces::enter(file.as_fd(), inside);
        entered.map_err(|e| KernelError::Io(format!("inside {key}"), e))
    }

    pub(super) fn opened(&mut self, key: NamespaceKey) -> Result<&mut Open, KernelError> {
        if !self.open.contains_key(&key) {
            let open = self.enter(key, || open_sockets().map_err(io::Error::other))?;
            self.open.insert(key, open);
        }
        self.open.get_mut(&key).ok_or_else(|| KernelError::NoInterface(key.to_string()))
    }

    /// Returns the number by which eBPF programs know a namespace.
    pub(crate) fn cookie(&mut self, key: NamespaceKey) -> Result<u64, KernelError> {
        let open = self.opened(key)?;
        Ok(*open.cookie.insert(open.cookie.map_or_else(|| open.netfilter.namespace_cookie(), Ok)?))
    }

    pub(crate) fn route_socket(&mut self, key: NamespaceKey) -> Result<&mut Socket, KernelError> {
        if self.opened(key)?.route.is_none() {
            let socket = self.enter(key, || Socket::open(NETLINK_ROUTE).map_err(io::Error::other))?;
            self.opened(key)?.route = Some(socket);
        }
        let open = self.opened(key)?;
        open.route.as_mut().ok_or_else(|| KernelError::NoInterface(key.to_string()))
    }

    pub(super) fn wireguard_socket(&mut self, key: NamespaceKey) -> Result<&mut WireGuardSocket, KernelError> {
        if self.opened(key)?.wireguard.is_none() {
            let socket = self.enter(key, || WireGuardSocket::open().map_err(io::Error::other))?;
            self.opened(key)?.wireguard = Some(socket);
        }
        let open = self.opened(key)?;
        open.wireguard.as_mut().ok_or_else(|| KernelError::NoInterface(key.to_string()))
    }

    /// Starts a session with a peer of the tunnels, unless there is one.
    ///
    /// # Errors
    ///
    /// If there are no tunnels.
    pub fn greet(&mut self, peer: TunnelKey) -> Result<(), KernelError> {
        self.wireguard_socket(NamespaceKey::Tunnels)?.greet(peer).map_err(first)
    }

    /// Returns whether the kernel supports WireGuard, by creating a device in a temporary namespace.
    pub fn has_wireguard(&self) -> bool {
        let made = namespaces::apart(|| {
            let here = namespaces::current()?;
            let link = Link::new(LinkKind::WireGuard, None, 1_420);
            let request: Vec<_> = messages::add_link(names::WIREGUARD, &link, None, here.as_fd()).into_iter().collect();
            let mut socket = Socket::open(NETLINK_ROUTE).map_err(io::Error::other)?;
            socket.request(&request).map_err(|refusals| io::Error::other(format!("{refusals:?}")))?;
            WireGuardSocket::open().map_err(io::Error::other)?;
            let table = Arc::new(rules::both_senders(Ipv4Addr::UNSPECIFIED, Ipv4Addr::UNSPECIFIED));
            commit_apart(RulesetChange::CreateTable { name: names::sender_table(), table })
        });
        if let Err(error) = &made {
            tracing::debug!(%error, "cannot use the kernel's WireGuard; netd encrypts networks instead");
        }
        made.is_ok()
    }

    /// Returns whether the ruleset is unchanged since our last read or change.
    ///
    /// # Errors
    ///
    /// If the kernel does not return the generation.
    pub fn is_ruleset_ours(&mut self, key: NamespaceKey) -> Result<bool, KernelError> {
        let open = self.opened(key)?;
        Ok(open.generation == Some(transaction::generation(&mut open.netfilter)?))
    }
}

/// Returns whether the kernel can modify outgoing frames, by creating such a chain in a temporary namespace.
fn has_egress_hook() -> bool {
    let made = namespaces::apart(|| {
        let mut table = way_back::egress(Default::default());
        for hook in table.chains.values_mut().filter_map(|chain| chain.hook.as_mut()) {
            hook.device = Some(names::LOOPBACK.into());
        }
        commit_apart(RulesetChange::CreateTable { name: names::return_table(), table: Arc::new(table) })
    });
    if let Err(error) = &made {
        tracing::info!(%error, "the kernel has no egress hook; replies use a routing rule for each node");
    }
    made.is_ok()
}

/// Applies a change to the ruleset of the calling thread's namespace.
fn commit_apart(change: RulesetChange) -> io::Result<()> {
    let mut netfilter = Socket::open(NETLINK_NETFILTER).map_err(io::Error::other)?;
    let generation = transaction::generation(&mut netfilter).map_err(io::Error::other)?;
    Transaction::new(&[change]).commit(&mut netfilter, generation).map(drop).map_err(io::Error::other)
}

pub(super) fn open_sockets() -> Result<Open, NetlinkError> {
    Ok(Open {
        number: namespaces::number(),
        cookie: None,
        route: Some(Socket::open(NETLINK_ROUTE)?),
        netfilter: Socket::open(NETLINK_NETFILTER)?,
        wireguard: None,
        generation: None,
        indexes: BTreeMap::new(),
        hooks: BTreeSet::new(),
    })
}
