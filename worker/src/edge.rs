//! Keeps this node's edge in step with the orders, and tells when the edges have drained a task.

use std::collections::BTreeMap;
use std::collections::BTreeSet;
use std::net::IpAddr;
use std::path::PathBuf;
use std::sync::Arc;
use std::time::Duration;
use std::{fs, io};

use futures::stream::{self, BoxStream, StreamExt as _};
use rswarm_api::{Wire as _, pb};
use rswarm_edge::endpoints::Endpoints;
use rswarm_edge::{Launch, LogReader, Processes, Published, Query, Supervisor, Wanted, decode_table, encode_table};
use rswarm_edge::{SplitCounts, TaskCounts, split_counts};
use rswarm_netd::owners::PortOwners;
use rswarm_overlay::Overlay;
use rswarm_types::assignment::{AssignedTask, Assignments, Endpoint};
use rswarm_types::edge::network::{EDGE_NETWORK, EDGE_NETWORK_NAME, edge_of};
use rswarm_types::edge::table::{EdgeStatus, EdgeTable, Route};
use rswarm_types::service::Split;
use rswarm_types::session::{LogBatch, LogLine, StreamRequest};
use rswarm_types::spec::ServiceSpec;
use rswarm_types::spec::port_access::is_among;
use rswarm_types::task::Attachment;
use rswarm_types::task_state::DesiredState;
use rswarm_types::{NodeId, ServiceId, Table, TaskId, edge};
use tokio::sync::{Mutex, watch};
use tokio::time::sleep;

use crate::limits::{EDGE_ANSWER_WAIT, REPAIR_PERIOD};
use crate::payload_files::PayloadFiles;
use crate::shared::Shared;

/// Name of the file with the table, on the tmpfs for secrets.
const TABLE_FILE: &str = "edge";
/// Time between two looks at the access log for a reader that follows it.
const LOG_PERIOD: Duration = Duration::from_millis(200);
/// Maximum number of lines of the access log in one message.
const LOG_BATCH_LINES: usize = 200;

/// See the module comment.
pub struct Edge {
    run_dir: PathBuf,
    overlay: Overlay,
    payloads: PayloadFiles,
    /// The latest table from the managers, or else the one that the last daemon saved.
    table: watch::Sender<Arc<EdgeTable>>,
    /// The orders for which the networks were last updated.
    orders: watch::Sender<Option<Arc<Assignments>>>,
    status: watch::Sender<EdgeStatus>,
    /// The processes that may hold requests for sleeping services.
    holders: watch::Sender<Processes>,
    state: Mutex<State>,
}

struct State {
    supervisor: Supervisor,
    endpoints: Arc<Endpoints>,
    /// Input of `endpoints`, like `splits`.
    basis: (Table<Endpoint>, BTreeSet<TaskId>),
    splits: Vec<(ServiceId, Split)>,
    balances: BTreeMap<ServiceId, rswarm_types::spec::Balance>,
    far: Vec<NodeId>,
}

/// Returns the table without the routes that only other sites serve.
fn at_site(site: &str, mut table: Arc<EdgeTable>) -> Arc<EdgeTable> {
    let is_served = |route: &Route| route.backend.as_ref().is_none_or(|backend| is_among(site, &backend.sites));
    if !table.routes.iter().all(is_served) {
        // The route stays, so that its requests do not reach a wildcard's service.
        for route in Arc::make_mut(&mut table).routes.iter_mut().filter(|route| !is_served(route)) {
            (route.backend, route.middlewares) = (None, Vec::new());
        }
    }
    table
}

/// Returns the table with the splits that belong to the endpoints in `orders`. The table may be newer, and would then
/// make rejected canaries look like old tasks. Orders from the ledger have no table.
fn with_splits_of(orders: &Assignments, mut table: Arc<EdgeTable>) -> Arc<EdgeTable> {
    if !table.is_empty() && !orders.edge.is_empty() && table.splits != orders.edge.splits {
        Arc::make_mut(&mut table).splits.clone_from(&orders.edge.splits);
    }
    table
}

/// Returns the address of a node's edge, if it has one and is not down.
fn address_of(orders: &Assignments, node: NodeId) -> Option<Attachment> {
    let (network, addresses) = *orders.endpoints.get(edge_of(node))?.addresses.first()?;
    Some(Attachment { network, addresses, aliases: Vec::new() })
}

/// Returns the orders and the sandboxes with an additional task for this node's edge, if the node has one. The edge
/// then gets its network like any container.
pub fn with_sandbox(
    orders: &Arc<Assignments>,
    sandboxes: &BTreeSet<TaskId>,
) -> Option<(Arc<Assignments>, BTreeSet<TaskId>)> {
    let (id, attachment) = (edge_of(orders.node.id), address_of(orders, orders.node.id)?);
    let spec = Arc::new(ServiceSpec { name: EDGE_NETWORK_NAME.into(), ..ServiceSpec::default() });
    let (mut orders, mut sandboxes) = (Assignments::clone(orders), sandboxes.clone());
    let attachments = vec![attachment];
    orders.tasks.insert(AssignedTask { id, spec, desired: DesiredState::Running, attachments, ..Default::default() });
    sandboxes.insert(id);
    Some((Arc::new(orders), sandboxes))
}

impl Edge {
    pub fn new(launch: Launch, overlay: Overlay, payloads: PayloadFiles, port_owners: PortOwners) -> Self {
        let saved = fs::read(payloads.path(TABLE_FILE)).ok().and_then(|bytes| decode_table(&bytes).ok());
        Self {
            run_dir: launch.run_dir.clone(),
            overlay,
            payloads,
            table: watch::Sender::new(Arc::new(saved.unwrap_or_default())),
            orders: watch::Sender::default(),
            status: watch::Sender::default(),
            holders: watch::Sender::default(),
            state: Mutex::new(State {
                supervisor: Supervisor::new(launch, port_owners),
                endpoints: Arc::default(),
                basis: Default::default(),
                balances: BTreeMap::new(),
                far: Vec::new(),
                splits: Vec::new(),
            }),
        }
    }

    /// Takes a table from the managers. Saves it, so that the next daemon can start an edge without them.
    pub fn set_table(&self, table: &Arc<EdgeTable>) {
        if self.table.send_replace(Arc::clone(table)) == *table {
            return;
        }
        let content = (!table.is_empty()).then(|| encode_table(table));
        if let Err(error) = self.payloads.set(TABLE_FILE, content.as_deref()) {
            tracing::warn!(%error, "cannot save the edge's table");
        }
    }

    pub fn table(&self) -> Arc<EdgeTable> {
        Arc::clone(&self.table.borrow())
    }

    pub fn holders(&self) -> watch::Receiver<Processes> {
        self.holders.subscribe()
    }

    pub fn is_serving(&self) -> bool {
        !self.table.borrow().is_empty()
    }

    /// Frees ports 80 and 443 if the orders publish them. Call this before the networks are updated.
    pub async fn yield_ports(&self, orders: &Assignments) {
        let supervisor = &mut self.state.lock().await.supervisor;
        if !supervisor.is_idle() {
            supervisor.yield_ports(&Published::of(orders)).await;
        }
    }

    /// Applies orders after the networks were updated. When this returns, the edge sends no new requests to tasks that
    /// drain.
    pub async fn follow(&self, orders: &Arc<Assignments>) {
        self.orders.send_replace(Some(Arc::clone(orders)));
        self.apply().await;
    }

    async fn apply(&self) {
        let mut state = self.state.lock().await;
        let Some(orders) = self.orders.borrow().clone() else { return };
        let orders = self.overlay.without_overdue(&orders);
        let mut table = at_site(&orders.node.site, with_splits_of(&orders, self.table()));
        let mut errors = Vec::new();
        if address_of(&orders, orders.node.id).is_none() && !std::mem::take(&mut table).is_empty() {
            errors.push(format!("the edge has no address on network {EDGE_NETWORK_NAME}"));
        }
        if table.is_empty() && state.supervisor.is_idle() {
            self.status.send_replace(EdgeStatus { errors, ..EdgeStatus::default() });
            return;
        }
        let basis = (orders.endpoints.clone(), self.overlay.muted(&orders));
        let is_on_network = |e: &Endpoint| e.addresses.iter().any(|(network, _)| *network == EDGE_NETWORK);
        let has_other_tasks = basis
            .0
            .changes(&state.basis.0)
            .any(|change| change.before().into_iter().chain(change.after()).any(is_on_network));
        let backends = table.routes.iter().filter_map(|route| route.backend.as_ref());
        let balances =
            backends.map(|own| (own.service, own.balance)).filter(|(_, own)| *own != Default::default()).collect();
        let far: Vec<NodeId> = orders.far_peers().map(|peer| peer.id).filter(|id| orders.is_elsewhere(*id)).collect();
        if has_other_tasks
            || (&state.balances, &state.far) != (&balances, &far)
            || basis.1 != state.basis.1
            || table.splits != state.splits
        {
            state.endpoints = Arc::new(Endpoints::of(&orders, &basis.1, &table.splits, &balances));
            (state.balances, state.far) = (balances, far);
            state.splits.clone_from(&table.splits);
        }
        state.basis = basis;
        let netns = self.overlay.sandbox_path(edge_of(orders.node.id));
        let wanted =
            Wanted { table, endpoints: Arc::clone(&state.endpoints), published: Published::of(&orders), netns };
        self.status.send_replace(state.supervisor.apply(&wanted).await);
        let holders = wanted.table.sleepers().next().map(|_| state.supervisor.processes()).unwrap_or_default();
        self.holders.send_if_modified(|known| std::mem::replace(known, holders.clone()) != holders);
    }

    /// Restarts the process if it ends, takes ports that become free, applies gossip, and reports the status. Runs
    /// until the future is dropped.
    pub async fn keep(self: Arc<Self>, shared: Arc<Shared>) {
        let (mut status, mut gossip) = (self.status.subscribe(), self.overlay.gossip());
        loop {
            let disturbed = self.state.lock().await.supervisor.disturbed();
            let now = status.borrow_and_update().clone();
            shared.description.send_if_modified(|known| {
                for reason in now.errors.iter().filter(|error| !known.edge.errors.contains(error)) {
                    tracing::warn!(reason, "the edge does not match the orders");
                }
                std::mem::replace(&mut known.edge, now.clone()) != now
            });
            // Cancel safe: all branches only wait.
            tokio::select! {
                _ = status.changed() => continue,
                Ok(()) = gossip.changed() => {}
                () = disturbed => {}
                () = sleep(REPAIR_PERIOD) => {}
            }
            self.apply().await;
        }
    }

    /// Returns what the edge has counted since the splits of these services began, or `None` if it does not answer.
    pub async fn split_samples(&self, services: &[ServiceId]) -> Option<pb::SplitSamples> {
        let all = split_counts(&self.run_dir).await;
        let all = all.inspect_err(|error| tracing::warn!(%error, "cannot read the edge's counts of canaries")).ok()?;
        let attempts = |TaskCounts { requests, errors, unanswered, not_found, .. }| {
            Some(pb::split_samples::Attempts { requests, errors, unanswered, not_found })
        };
        let entry = |counts: SplitCounts| {
            let service = counts.service.parse::<ServiceId>().ok().filter(|id| services.contains(id))?.to_pb();
            let (canaries, old) = (attempts(counts.canaries), attempts(counts.old));
            Some(pb::split_samples::Entry { service, spec_version: counts.spec_version, canaries, old })
        };
        Some(pb::SplitSamples { entries: all.into_iter().filter_map(entry).collect() })
    }

    /// Returns how long a task waits for the edges to close their connections, or `None` if no edge can reach it.
    pub fn patience(&self, id: TaskId) -> Option<Duration> {
        let orders = self.orders.borrow().clone()?;
        let task = orders.tasks.get(id).filter(|task| task.attachments.iter().any(|a| a.network == EDGE_NETWORK))?;
        // The table has the service's current setting, but only nodes with an edge have a table.
        let backends = orders.edge.routes.iter().filter_map(|route| route.backend.as_ref());
        let current = backends.filter(|backend| backend.service == task.service).map(|backend| backend.drain).max();
        Some(current.unwrap_or_else(|| edge::drain(&task.spec)).max(EDGE_ANSWER_WAIT))
    }

    /// Returns whether one of these clients is the edge of a node that is not down.
    pub fn is_among(&self, clients: &BTreeSet<IpAddr>) -> bool {
        let Some(orders) = self.orders.borrow().clone() else { return false };
        let mut edges = orders.peers.iter().filter(|peer| peer.is_up).filter_map(|peer| address_of(&orders, peer.id));
        edges.any(|edge| edge.addresses.iter().any(|address| clients.contains(&address)))
    }

    /// Returns the access log for a domain; empty = all.
    pub fn logs(&self, node: NodeId, domain: &str, request: &StreamRequest) -> BoxStream<'static, LogBatch> {
        let (source, follow) = (request.logs().pop().unwrap_or_default(), request.follow);
        // No two lines have the same time.
        let after_ns = if source.known > 0 { source.since_ns } else { source.since_ns.saturating_sub(1) };
        let reader = LogReader::new(self.run_dir.clone(), Query { domain: domain.into(), after_ns, tail: source.tail });
        let rounds = stream::unfold((reader, true), move |(mut reader, is_first)| async move {
            if !is_first {
                follow.then(|| sleep(LOG_PERIOD))?.await;
            }
            let (lines, problems) = reader.read().await;
            let line = |(at_ns, text): &(u64, String)| LogLine {
                task: source.task,
                node,
                at_ns: *at_ns,
                text: text.clone().into(),
                ..LogLine::default()
            };
            let mut batches: Vec<_> = problems.into_iter().map(|why| LogBatch::Problem { task: None, why }).collect();
            batches
                .extend(lines.chunks(LOG_BATCH_LINES).map(|lines| LogBatch::Lines(lines.iter().map(line).collect())));
            batches.extend((is_first && follow).then_some(LogBatch::Current));
            Some((stream::iter(batches), (reader, false)))
        });
        rounds.flatten().boxed()
    }

    pub async fn metrics(&self) -> String {
        self.state.lock().await.supervisor.metrics().await
    }

    /// Ends the edge with all its connections, and removes its keys.
    pub async fn stop(&self) -> io::Result<()> {
        self.set_table(&Arc::default());
        self.state.lock().await.supervisor.stop().await
    }
}

#[cfg(test)]
mod tests {
    use rswarm_types::edge::table::{EntryPoints, Matcher};

    use super::*;

    #[test]
    fn a_split_ends_only_with_the_orders_that_stop_its_canaries() {
        let table = |splits| {
            let route = Route {
                name: "web".into(),
                matcher: Matcher::Host("web.test".into()),
                priority: 0,
                entry_points: EntryPoints::Both,
                middlewares: Vec::new(),
                backend: None,
            };
            Arc::new(EdgeTable { routes: vec![route], splits, ..EdgeTable::default() })
        };
        let (during, after) = (table(vec![(ServiceId(1), Split::default())]), table(Vec::new()));
        let earlier = Assignments { edge: Arc::clone(&during), ..Assignments::default() };
        assert_eq!(with_splits_of(&earlier, after), during);
        assert_eq!(with_splits_of(&Assignments::default(), Arc::clone(&during)), during);
    }
}
