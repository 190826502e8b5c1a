//! The server: receives tables from the daemon and applies them.

use std::collections::{BTreeMap, BTreeSet};
use std::io;
use std::os::fd::{AsFd, BorrowedFd, OwnedFd};
use std::path::{Path, PathBuf};
use std::sync::Arc;
use std::time::Instant;

use futures::FutureExt as _;
use rswarm_types::{NetworkId, TaskId};
use tokio::io::AsyncReadExt;
use tokio::net::{UnixListener, UnixStream};
use tokio::sync::{Mutex, watch};
use tokio::task::JoinSet;
use tokio_util::sync::CancellationToken;

use super::change::TableChange;
use super::descriptors;
use super::examine::examine;
use super::forward::{Exit, Forwarder};
use super::gossip::{Desk, TableError};
use super::index::Indexer;
use super::layout::Layout;
use super::limits::{ACCEPT_PAUSE, PORTS_PERIOD, SAVED_CHANGES_MIN};
use super::names::Names;
use super::protocol::{
    GossipView, Hello, KeptSocket, NetdTable, PROTOCOL_VERSION, ReachedPeer, Reply, Request, Response, SandboxDns,
    SandboxFailure, read_frame, write_frame,
};
use super::published::Holder;
use super::resolv::HostServers;
use super::sandbox::Sandbox;
use super::saved::{append, remove, save, saved};
use super::sockets::{Doorman, Namespace, open_dns_sockets};
use super::tunnels::TunnelHolder;

/// Reason why a table was refused.
#[derive(Debug, thiserror::Error)]
pub enum LoadError {
    #[error("sandbox {sandbox} is in network {network}, which is not in the table")]
    NetworkMissing { sandbox: TaskId, network: NetworkId },
    #[error("published port is 0; must be 1-65535")]
    PortZero,
    #[error("the table contains the encrypted network {0} twice")]
    EncryptedTwice(NetworkId),
    #[error("the change is based on table {0}, which is not the current one")]
    OtherTable(u64),
}

/// State of netd: everything that it serves.
#[derive(Debug)]
pub struct Netd {
    table_path: PathBuf,
    doorman: Arc<Doorman>,
    forwarder: Arc<Forwarder>,
    networks: BTreeMap<NetworkId, Indexer>,
    sandboxes: BTreeMap<TaskId, Sandbox>,
    published: Holder,
    tunnels: TunnelHolder,
    /// The current table, with the ports in use.
    table: NetdTable,
    /// Size of the saved table when it was last written completely, in bytes.
    saved_whole: u64,
    /// Copies of the daemon's sockets. They have their own lock, so that a starting daemon gets them at once, even
    /// while netd loads a table.
    kept: Arc<Mutex<Kept>>,
    /// Gossip has its own lock, so that endpoints can be withdrawn at once, even while netd loads a table.
    gossip: Arc<Mutex<Desk>>,
}

/// Sockets of other processes that netd keeps open.
#[derive(Debug, Default)]
struct Kept {
    of_daemon: Vec<(KeptSocket, OwnedFd)>,
    of_edge: Vec<OwnedFd>,
}

impl Netd {
    /// Creates a netd that serves nothing yet. `layout` determines where it saves its tables.
    pub fn new(layout: &Layout, resolv_conf: PathBuf) -> Self {
        let doorman = Arc::new(Doorman::default());
        let forwarder = Forwarder::new(HostServers::new(resolv_conf), Arc::clone(&doorman));
        Self {
            table_path: layout.table(),
            doorman,
            forwarder: Arc::new(forwarder),
            networks: BTreeMap::new(),
            sandboxes: BTreeMap::new(),
            published: Holder::default(),
            tunnels: TunnelHolder::default(),
            table: NetdTable::default(),
            saved_whole: 0,
            kept: Arc::default(),
            gossip: Arc::new(Mutex::new(Desk::new(layout.gossip()))),
        }
    }

    /// Loads the table that the previous netd saved.
    ///
    /// If the file is missing or damaged, netd starts with an empty table. The daemon will send a new one.
    pub async fn resume(&mut self) {
        self.gossip.lock().await.resume().await;
        let Some(text) = saved(&self.table_path) else { return };
        let loaded = match last_table(&text) {
            Ok(table) => self.load(table).await.map_err(|e| e.to_string()),
            Err(error) => Err(error.to_string()),
        };
        match loaded {
            Ok(reply) => tracing::info!(
                sandboxes = reply.sandboxes.len(),
                failures = reply.failures.len(),
                "loaded the saved table"
            ),
            Err(error) => tracing::warn!(error, "cannot load the saved table"),
        }
    }

    /// Applies a table. When this returns, netd has closed its sockets in sandboxes that are not in the table.
    ///
    /// # Errors
    /// Returns an error if the table is inconsistent. The previous table then stays active.
    pub async fn load(&mut self, table: NetdTable) -> Result<Reply, LoadError> {
        let reply = self.serve_table(table, true).await?;
        if let Err(error) = self.save_whole() {
            // Serve the table anyway: DNS is more important. The saved copy is needed only if netd and the daemon both
            // die.
            tracing::error!(path = %self.table_path.display(), %error, "cannot save the table");
        }
        Ok(reply)
    }

    /// Changes the current table into the next one.
    ///
    /// # Errors
    /// Returns the same errors as [`Netd::load`]. Also returns an error if the change does not start from the current
    /// table.
    pub async fn change(&mut self, mut change: TableChange) -> Result<Reply, LoadError> {
        let next = change.apply(&self.table).ok_or(LoadError::OtherTable(change.from))?;
        let before = self.table.sandboxes.clone();
        let reply = self.serve_table(next, false).await?;
        // netd has chosen the ports of new sandboxes. Save them, so that the next netd uses the same ones.
        let served = self.table.sandboxes.changes(&before).filter_map(|change| change.after());
        change.sandboxes = Some(served.cloned().collect());
        let saved = match append(&self.table_path, &change) {
            Ok(octets) if octets <= 2 * self.saved_whole + SAVED_CHANGES_MIN => Ok(()),
            _ => self.save_whole(),
        };
        if let Err(error) = saved {
            tracing::error!(path = %self.table_path.display(), %error, "cannot save the table");
        }
        Ok(reply)
    }

    fn save_whole(&mut self) -> io::Result<()> {
        save(&self.table_path, &self.table)?;
        self.saved_whole = std::fs::metadata(&self.table_path)?.len();
        Ok(())
    }

    /// Applies a table. With `is_whole`, checks all sandboxes instead of only the changed ones.
    async fn serve_table(&mut self, mut table: NetdTable, is_whole: bool) -> Result<Reply, LoadError> {
        check(&table)?;
        self.index(&table);
        let changes = table.sandboxes.changes(&self.table.sandboxes);
        let changed: BTreeSet<TaskId> = changes.filter_map(|change| change.after()).map(|s| s.task).collect();
        let is_due = |task: &TaskId| is_whole || changed.contains(task) || !self.sandboxes.contains_key(task);
        let due: BTreeSet<TaskId> = table.sandboxes.iter().map(|sandbox| sandbox.task).filter(is_due).collect();
        self.close_others(&table, &due).await;
        let mut reply = Reply::default();
        for task in due {
            let Some(mut wanted) = table.sandboxes.get(task).cloned() else { continue };
            match self.serve(&wanted).await {
                Ok(ports) => {
                    wanted.udp_port = Some(ports.udp_port);
                    wanted.tcp_port = Some(ports.tcp_port);
                    table.sandboxes.insert(wanted);
                    reply.sandboxes.push(ports);
                }
                Err(error) => {
                    let problem = format!("cannot open dns sockets in {}: {error}", wanted.netns.display());
                    reply.failures.push(SandboxFailure { task, problem });
                }
            }
        }
        reply.refused = self.published.hold(&table.published).await;
        reply.shared = self.published.shared();
        self.gossip.lock().await.relay.hold(table.relay.as_ref());
        let problems = self.tunnels.hold(table.tunnels.as_ref(), &self.doorman).await;
        (reply.tunnel_problem, reply.network_failures) = (problems.all, problems.networks);
        self.table = table;
        Ok(reply)
    }

    /// Returns which peers of the tunnels have answered since `since`, and asks the others again.
    pub fn call_peers(&self, since: Instant) -> Vec<ReachedPeer> {
        self.tunnels.call(since)
    }

    /// Stops gossip and deletes the saved tables.
    ///
    /// # Errors
    /// Returns an error if a file cannot be deleted.
    async fn forget(&self) -> io::Result<()> {
        self.gossip.lock().await.forget().await?;
        remove(&self.table_path)
    }

    fn hello(&self) -> Hello {
        Hello {
            protocol: PROTOCOL_VERSION,
            version: env!("CARGO_PKG_VERSION").into(),
            pid: std::process::id(),
            table: self.table.version,
        }
    }

    fn index(&mut self, table: &NetdTable) {
        self.networks.retain(|id, _| table.networks.contains(*id));
        for network in &table.networks {
            self.networks.entry(network.id).or_default().follow(network);
        }
    }

    /// Closes the DNS servers of sandboxes that are not in the table. Also closes those in `due` if another namespace
    /// is now mounted at their path.
    async fn close_others(&mut self, table: &NetdTable, due: &BTreeSet<TaskId>) {
        // A missing path does not mean that the namespace is gone: it may only have been unmounted.
        let is_same = |path: &Path, sandbox: &Sandbox| {
            Namespace::identity_at(path).is_ok_and(|now| now == sandbox.namespace()) || !path.exists()
        };
        let is_wanted = |task: &TaskId, sandbox: &Sandbox| {
            table.sandboxes.get(*task).is_some_and(|wanted| !due.contains(task) || is_same(&wanted.netns, sandbox))
        };
        let others: Vec<TaskId> = self.sandboxes.iter().filter(|(t, s)| !is_wanted(t, s)).map(|(t, _)| *t).collect();
        for task in others {
            if let Some(sandbox) = self.sandboxes.remove(&task) {
                sandbox.close().await;
                tracing::debug!(task.id = %task, "stopped dns in a sandbox");
            }
        }
    }

    async fn serve(&mut self, wanted: &SandboxDns) -> io::Result<super::protocol::DnsPorts> {
        let networks = wanted.networks.iter().filter_map(|id| Some(Arc::clone(self.networks.get(id)?.index())));
        let names = Names::new(wanted, networks.collect());
        if let Some(sandbox) = self.sandboxes.get(&wanted.task) {
            sandbox.set_names(names);
            return Ok(sandbox.ports());
        }
        let namespace = Namespace::open(&wanted.netns)?;
        let last = self.table.sandboxes.get(wanted.task);
        let udp: Vec<u16> = wanted.udp_port.into_iter().chain(last.and_then(|s| s.udp_port)).collect();
        let tcp: Vec<u16> = wanted.tcp_port.into_iter().chain(last.and_then(|s| s.tcp_port)).collect();
        let sockets = self.doorman.within(&namespace, move || open_dns_sockets(&udp, &tcp)).await?;
        let exit = Exit::new(Arc::clone(&self.forwarder), namespace.clone());
        let sandbox = Sandbox::start(wanted.task, namespace.identity(), sockets, names, exit)?;
        let ports = sandbox.ports();
        tracing::debug!(task.id = %wanted.task, udp = ports.udp_port, tcp = ports.tcp_port, "started dns in a sandbox"
        );
        self.sandboxes.insert(wanted.task, sandbox);
        Ok(ports)
    }
}

/// Reads the saved table and applies the changes that were appended to it.
fn last_table(text: &[u8]) -> serde_json::Result<NetdTable> {
    let mut lines = text.split(|octet| *octet == b'\n');
    let mut table: NetdTable = serde_json::from_slice(lines.next().unwrap_or_default())?;
    // Stop at the first line that is incomplete or does not fit the table.
    let changes = lines.map_while(|line| serde_json::from_slice::<TableChange>(line).ok());
    for change in changes {
        match change.apply(&table) {
            Some(next) => table = next,
            None => break,
        }
    }
    Ok(table)
}

fn check(table: &NetdTable) -> Result<(), LoadError> {
    for sandbox in &table.sandboxes {
        if let Some(network) = sandbox.networks.iter().find(|id| !table.networks.contains(**id)) {
            return Err(LoadError::NetworkMissing { sandbox: sandbox.task, network: *network });
        }
    }
    let mut encrypted = (BTreeSet::new(), BTreeSet::new());
    for network in table.tunnels.iter().flat_map(|plan| &plan.networks) {
        if !encrypted.0.insert(network.id) || !encrypted.1.insert(network.vni) {
            return Err(LoadError::EncryptedTwice(network.id));
        }
    }
    if table.published.iter().any(|p| p.port == 0) {
        return Err(LoadError::PortZero);
    }
    Ok(())
}

/// Answers requests from the daemon until `stop` is cancelled. A request can also cancel it.
pub async fn serve(listener: UnixListener, netd: Netd, stop: CancellationToken) {
    let (gossip, kept) = (Arc::clone(&netd.gossip), Arc::clone(&netd.kept));
    let netd = Arc::new(Mutex::new(netd));
    let mut connections = JoinSet::new();
    let mut tending = tokio::time::interval(PORTS_PERIOD);
    loop {
        // Cancel safety: all branches can be cancelled without losing data.
        let accepted = tokio::select! {
            () = stop.cancelled() => break,
            accepted = listener.accept() => accepted,
            Some(_) = connections.join_next() => continue,
            _ = tending.tick() => {
                // Skip this round if a request is being handled, so that the daemon does not wait.
                if let Ok(mut netd) = netd.try_lock() {
                    netd.published.complete();
                }
                continue;
            }
        };
        match accepted {
            Ok((stream, _)) => {
                let (netd, gossip, stop) = (Arc::clone(&netd), Arc::clone(&gossip), stop.clone());
                let kept = Arc::clone(&kept);
                connections.spawn(
                    async move {
                        if let Err(error) = converse(stream, &netd, &gossip, &kept, &stop).await {
                            tracing::warn!(%error, "the connection to the daemon failed");
                        }
                    }
                    .boxed(),
                );
            }
            Err(error) => {
                tracing::warn!(%error, "cannot accept a connection from the daemon");
                tokio::time::sleep(ACCEPT_PAUSE).await;
            }
        }
    }
    connections.shutdown().await;
}

fn loaded(result: Result<Reply, LoadError>) -> Response {
    result.map_or_else(|error| Response::Refused(error.to_string()), Response::Loaded)
}

fn done(result: Result<(), TableError>) -> Response {
    result.map_or_else(|error| Response::Refused(error.to_string()), |()| Response::Done)
}

/// Sends the gossip view after each change, until the daemon closes the connection.
async fn tell_views(mut stream: UnixStream, mut view: watch::Receiver<GossipView>) -> io::Result<()> {
    let (mut from, mut to) = stream.split();
    loop {
        let now = view.borrow_and_update().clone();
        write_frame(&mut to, &Response::Gossip(now)).await?;
        tokio::select! {
            changed = view.changed() => if changed.is_err() { return Ok(()) },
            _ = from.read_u8() => return Ok(()),
        }
    }
}

async fn converse(
    mut stream: UnixStream,
    netd: &Mutex<Netd>,
    gossip: &Mutex<Desk>,
    kept: &Mutex<Kept>,
    stop: &CancellationToken,
) -> io::Result<()> {
    loop {
        let request = match read_frame(&mut stream).await {
            Ok(Some(request)) => request,
            Ok(None) => return Ok(()),
            Err(error) if error.kind() == io::ErrorKind::InvalidData => {
                return write_frame(&mut stream, &Response::Refused(error.to_string())).await;
            }
            Err(error) => return Err(error),
        };
        let response = match request {
            Request::Hello => Response::Hello(netd.lock().await.hello()),
            Request::Load(table) => loaded(netd.lock().await.load(table).await),
            Request::Change(change) => loaded(netd.lock().await.change(change).await),
            Request::Gossip(table) => done(gossip.lock().await.load(&table).await),
            Request::KeepWithdrawals(kept) => done(gossip.lock().await.keep(kept).await),
            Request::Withdraw { task } => done(gossip.lock().await.withdraw(task, true).await),
            Request::Restore { task } => done(gossip.lock().await.withdraw(task, false).await),
            Request::Examine { nodes } => Response::Reached(examine(&nodes, netd, gossip).await),
            Request::PauseRelay(nodes) => {
                gossip.lock().await.relay.pause(&nodes);
                Response::Done
            }
            Request::WatchGossip => {
                let view = gossip.lock().await.view();
                return tell_views(stream, view).await;
            }
            Request::Expect { ticket } => {
                let tickets = gossip.lock().await.tickets.clone();
                return tickets.serve(stream, ticket).await;
            }
            Request::KeepSockets { sockets } => {
                write_frame(&mut stream, &Response::Done).await?;
                let descriptors = descriptors::receive(&stream, sockets.len()).await?;
                kept.lock().await.of_daemon = sockets.into_iter().zip(descriptors).collect();
                Response::Done
            }
            Request::GiveSockets => {
                let kept = &kept.lock().await.of_daemon;
                let sockets = kept.iter().map(|(socket, _)| socket.clone()).collect();
                write_frame(&mut stream, &Response::Sockets(sockets)).await?;
                let copies: Vec<BorrowedFd<'_>> = kept.iter().map(|(_, descriptor)| descriptor.as_fd()).collect();
                descriptors::send(&stream, &copies).await?;
                continue;
            }
            Request::KeepEdgeSockets { count } => {
                write_frame(&mut stream, &Response::Done).await?;
                let descriptors = descriptors::receive(&stream, count).await?;
                kept.lock().await.of_edge = descriptors;
                Response::Done
            }
            Request::GiveEdgeSockets => {
                let kept = &kept.lock().await.of_edge;
                write_frame(&mut stream, &Response::EdgeSockets { count: kept.len() }).await?;
                descriptors::send(&stream, &kept.iter().map(AsFd::as_fd).collect::<Vec<_>>()).await?;
                continue;
            }
            Request::Stop { forget } => {
                let forgotten = if forget { netd.lock().await.forget().await } else { Ok(()) };
                let response = match forgotten {
                    Ok(()) => Response::Stopping,
                    Err(error) => Response::Refused(format!("cannot remove the saved table: {error}")),
                };
                write_frame(&mut stream, &response).await?;
                tracing::info!(forget, "stopping on request");
                stop.cancel();
                return Ok(());
            }
        };
        write_frame(&mut stream, &response).await?;
    }
}

#[cfg(test)]
mod tests {
    use super::super::protocol::NetworkNames;
    use super::*;
    use crate::published_port::PublishedPort;
    use rswarm_types::spec::Protocol;

    #[test]
    fn a_table_that_contradicts_itself_is_refused_by_name() {
        let network = |id| NetworkNames { id: NetworkId(id), ..NetworkNames::default() };
        let sandbox = |id, networks: &[u128]| SandboxDns {
            task: TaskId(id),
            networks: networks.iter().map(|n| NetworkId(*n)).collect(),
            ..SandboxDns::default()
        };
        let table = |sandboxes: Vec<SandboxDns>, networks: Vec<NetworkNames>| NetdTable {
            sandboxes: sandboxes.into_iter().collect(),
            networks: networks.into_iter().collect(),
            ..NetdTable::default()
        };
        let zero = NetdTable {
            published: imbl::OrdSet::unit(PublishedPort { port: 0, protocol: Protocol::Tcp, address: None }),
            ..NetdTable::default()
        };
        let one = TaskId(1);
        for (table, expected) in [
            (
                table(vec![sandbox(1, &[2])], vec![network(1)]),
                format!("sandbox {one} is in network {}, which is not in the table", NetworkId(2)),
            ),
            (zero, "published port is 0; must be 1-65535".to_owned()),
        ] {
            assert_eq!(check(&table).unwrap_err().to_string(), expected);
        }
        check(&table(vec![sandbox(1, &[1]), sandbox(2, &[1])], vec![network(1)])).unwrap();
    }
}
