//! The orders of all sessions with one manager.
//!
//! The catalog follows the state once, and notes which sessions are behind. A session takes its changes when it is
//! ready to send them, so changes merge while it waits.

mod edge_changes;
mod follow;
#[cfg(test)]
pub(super) mod tests;

use std::collections::{BTreeMap, BTreeSet, VecDeque};
use std::mem::take;
use std::net::SocketAddr;
use std::sync::Arc;

use rswarm_domains::Edge;
use rswarm_types::assignment::Assignments;
use rswarm_types::delta::{Delta, Digests, EncodedOrders};
use rswarm_types::session::Settled;
use rswarm_types::{NetworkId, NodeId, ServiceId};

use super::own::Own;
use super::rows;
use super::sheet::{Journal, ReaderId, Sheet};
use super::views::{ViewId, Views};
use crate::assign::AppliedState;
use edge_changes::KnownChanges;

/// What the catalog knows about one session.
#[derive(Default)]
struct Reader {
    node: NodeId,
    epoch: u64,
    own: Own,
    /// The orders that were last sent, without services, endpoints and peers. `None` = the orders start anew.
    sent: Option<Assignments>,
    /// The tables that the worker had before the first orders.
    known: Digests,
    /// The worker has all changes of its sheets up to this version.
    version: u64,
    /// The view of each source that was sent.
    views: BTreeMap<ServiceId, SentView>,
    /// The sum of the digests in `views`.
    endpoints: u128,
    /// Sources whose views have changed since they were sent.
    changed: BTreeSet<ServiceId>,
    /// Sources of which the node may need another view.
    unsure: BTreeSet<ServiceId>,
    /// Set while changes wait to be sent: the last log index for which the sent orders were right.
    right_until: Option<u64>,
    /// The log index that the worker is known to have applied, at least.
    confirmed: u64,
    settled: Option<Settled>,
    has_stopping_tasks: bool,
}

/// A view, with its digest at the time of the last message.
struct SentView {
    id: ViewId,
    digest: u128,
}

impl Reader {
    /// Returns the views for the next message, and notes their digests.
    fn take_due_views(&mut self, views: &mut Views) -> Vec<ViewId> {
        if self.sent.is_none() {
            self.changed.extend(self.views.keys());
        }
        let mut due = Vec::new();
        for source in take(&mut self.changed) {
            let Some(view) = self.views.get_mut(&source) else { continue };
            let digest = views.sheet(view.id).digest;
            self.endpoints = self.endpoints.wrapping_sub(view.digest).wrapping_add(digest);
            view.digest = digest;
            due.push(view.id);
        }
        due
    }

    /// A worker that has applied all that was sent is also up to date with later entries that changed nothing for it.
    fn applied(&self, position: u64) -> u64 {
        let is_confirmed = self.sent.as_ref().is_some_and(|sent| self.confirmed >= sent.log_id.index);
        if is_confirmed { self.right_until.unwrap_or(position).max(self.confirmed) } else { self.confirmed }
    }
}

/// The orders of all sessions with one manager, at one log position.
#[derive(Default)]
pub struct Catalog {
    snapshot: AppliedState,
    journal: Journal,
    peers: Sheet,
    /// Recent digests of the peers with their versions, oldest first.
    former_peers: VecDeque<(u128, u64)>,
    views: Views,
    /// Control addresses of the managers.
    managers: BTreeMap<NodeId, SocketAddr>,
    ingress: BTreeSet<NetworkId>,
    edge: Arc<Edge>,
    edge_changes: KnownChanges,
    settled: Settled,
    readers: BTreeMap<ReaderId, Box<Reader>>,
    opened: u64,
    by_node: BTreeSet<(NodeId, ReaderId)>,
    by_network: BTreeSet<(NetworkId, ReaderId)>,
    /// Readers that must take their changes now.
    urgent: BTreeSet<ReaderId>,
    /// Readers that wait for the budget, by their versions, and thus oldest first.
    paced: BTreeSet<(u64, ReaderId)>,
}

impl Catalog {
    pub fn snapshot(&self) -> &AppliedState {
        &self.snapshot
    }

    /// Adds a session. `known` are the digests of the tables that the worker already has.
    pub fn open(&mut self, node: NodeId, epoch: u64, known: Digests) -> ReaderId {
        self.opened += 1;
        let id = ReaderId(self.opened);
        let own = Own::new(&self.snapshot.state, node, &self.ingress);
        let mut reader = Reader { node, epoch, own, known, ..Reader::default() };
        reader.unsure.extend(self.views.published());
        for network in &reader.own.rows.networks {
            self.by_network.insert((network.id, id));
            reader.unsure.extend(self.views.on(network.id));
        }
        self.by_node.insert((node, id));
        self.readers.insert(id, Box::new(reader));
        id
    }

    /// Removes a session, and the views that only it needed.
    pub fn close(&mut self, id: ReaderId) {
        let Some(reader) = self.readers.remove(&id) else { return };
        reader.views.values().for_each(|view| self.views.leave(view.id, id));
        for network in &reader.own.rows.networks {
            self.by_network.remove(&(network.id, id));
        }
        self.peers.waiting.remove(&id);
        self.by_node.remove(&(reader.node, id));
        self.urgent.remove(&id);
        self.paced.remove(&(reader.version, id));
    }

    /// Returns the sessions that must call [`Self::take`] at once.
    pub fn take_urgent(&mut self) -> BTreeSet<ReaderId> {
        take(&mut self.urgent)
    }

    /// Returns the session whose other changes have waited longest. It must call [`Self::take`].
    pub fn take_paced(&mut self) -> Option<ReaderId> {
        self.paced.pop_first().map(|(_, id)| id)
    }

    pub fn has_paced(&self) -> bool {
        !self.paced.is_empty()
    }

    /// Returns the changes that a session has not sent yet, if there are any. The first call returns complete orders.
    pub fn take(&mut self, id: ReaderId) -> Option<EncodedOrders> {
        let (snapshot, reader) = (&self.snapshot, self.readers.get_mut(&id)?);
        let (state, since) = (&snapshot.state, reader.version);
        let node = state.node(reader.node)?;
        reader.confirmed = reader.applied(snapshot.log_id.index);
        reader.right_until = None;
        self.urgent.remove(&id);
        self.paced.remove(&(since, id));
        let is_first = reader.sent.is_none();
        let (mut shared, mut changes): (Vec<Arc<[u8]>>, Vec<u8>) = (Vec::new(), Vec::new());

        let mut entered = BTreeSet::new();
        let near = if reader.unsure.is_empty() { Vec::new() } else { rows::near(&reader.own.rows.networks) };
        for source in take(&mut reader.unsure) {
            let new = self.views.find(state, source, (&near, node.number), &mut self.journal);
            if new == reader.views.get(&source).map(|view| view.id) {
                continue;
            }
            if let Some(old) = reader.views.remove(&source) {
                if !is_first {
                    self.views.sheet(old.id).write_removal(since, &mut changes);
                }
                self.views.leave(old.id, id);
                reader.endpoints = reader.endpoints.wrapping_sub(old.digest);
            }
            if let Some(new) = new {
                self.views.enter(new);
                reader.views.insert(source, SentView { id: new, digest: 0 });
                reader.changed.insert(source);
                entered.insert(new);
            }
        }

        let (due, endpoints) = (reader.take_due_views(&mut self.views), reader.endpoints);
        let (known, mut kept) = (take(&mut reader.known), Digests::default());
        let keeps_endpoints = is_first && known.endpoints == endpoints;
        if keeps_endpoints {
            kept.endpoints = endpoints;
        }
        for view in &due {
            let sheet = self.views.sheet(*view);
            if is_first || entered.contains(view) {
                shared.extend((!keeps_endpoints).then(|| sheet.whole()));
            } else {
                sheet.write_changes(since, &mut changes);
            }
            sheet.waiting.insert(id);
        }

        if !is_first {
            self.peers.write_changes(since, &mut changes);
        } else if let Some((_, version)) = self.former_peers.iter().rfind(|(sum, _)| *sum != 0 && *sum == known.peers) {
            kept.peers = known.peers;
            self.peers.write_changes(*version, &mut changes);
        } else {
            shared.push(self.peers.whole());
        }
        self.peers.waiting.insert(id);
        reader.version = self.journal.version;
        shared.push(changes.into());
        shared.retain(|bytes| !bytes.is_empty());

        let next = Assignments {
            log_id: snapshot.log_id,
            now: state.now(),
            node: rows::orders(state, node),
            managers: self.managers.values().copied().collect(),
            edge: self.edge.table_of(state, node),
            ..reader.own.rows.clone()
        };
        let mut last = reader.sent.take().unwrap_or_default();
        if is_first && known.edge != 0 && known.edge == next.edge.version {
            (kept.edge, last.edge) = (known.edge, Arc::clone(&next.edge));
        }
        let mut own = Delta::between(&last, &next);
        self.edge_changes.shorten(&mut own, &last.edge);
        if !is_first && shared.is_empty() && own.is_empty(&last) {
            // Without a message, the worker still knows the previous log position.
            reader.sent = Some(Assignments { log_id: last.log_id, ..next });
            return None;
        }
        let digests = Digests { peers: self.peers.digest, endpoints, edge: next.edge.version };
        reader.sent = Some(next);
        Some(EncodedOrders { own, shared, digests, kept: is_first.then_some(kept) })
    }

    /// Records that a session's worker has applied its orders up to this log index.
    pub fn confirm(&mut self, id: ReaderId, index: u64) {
        let Some(reader) = self.readers.get_mut(&id) else { return };
        // A restarted worker also confirms the orders from its ledger. Those of an earlier era may have a higher index,
        // which would confirm the following messages in advance.
        if reader.sent.as_ref().is_some_and(|sent| index <= sent.log_id.index) {
            reader.confirmed = reader.confirmed.max(index);
        }
    }

    /// Returns the log index up to which a session's worker has applied all changes.
    pub fn applied(&self, id: ReaderId) -> u64 {
        self.readers.get(&id).map_or(0, |reader| reader.applied(self.snapshot.log_id.index))
    }

    /// Returns [`Self::applied`] for all sessions, with their nodes and epochs, in the order of the nodes.
    pub fn all_applied(&self) -> Vec<(NodeId, u64, u64)> {
        let readers = self.by_node.iter().filter_map(|(_, id)| self.readers.get(id));
        readers.map(|reader| (reader.node, reader.epoch, reader.applied(self.snapshot.log_id.index))).collect()
    }

    /// Sets the log indexes that the nodes have applied. Sessions become urgent if this lets one of their tasks stop.
    pub fn settle(&mut self, settled: Settled) {
        if settled == self.settled {
            return;
        }
        for (id, reader) in self.readers.iter().filter(|(_, reader)| reader.has_stopping_tasks) {
            if reader.settled.as_ref().is_some_and(|sent| reader.own.is_released(sent, &settled)) {
                self.urgent.insert(*id);
            }
        }
        self.settled = settled;
    }

    /// Returns the indexes for a session's stopping tasks, if they let one of them stop. The first call always returns
    /// them, because the worker may still have higher ones from an earlier era.
    pub fn take_settled(&mut self, id: ReaderId) -> Option<Settled> {
        let reader = self.readers.get_mut(&id)?;
        reader.has_stopping_tasks = reader.own.stopping().next().is_some();
        if reader.settled.as_ref().is_some_and(|sent| !reader.own.is_released(sent, &self.settled)) {
            return None;
        }
        reader.settled = Some(reader.own.settled(&self.settled));
        reader.settled.clone()
    }
}
