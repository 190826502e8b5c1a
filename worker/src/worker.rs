//! The daemon's interface to its worker.

use std::net::{IpAddr, SocketAddr};
use std::sync::Arc;
use std::sync::atomic::Ordering;

use ipnet::IpNet;
use rswarm_api::container::ContainerView;
use rswarm_types::assignment::{AssignedNetwork, AssignedTask, LogId};
use rswarm_types::examination::FastPathState;
use rswarm_types::network::Network;
use rswarm_types::node::Roots;
use rswarm_types::spec::firewall::Refusals;
use rswarm_types::spec::{NetworkDriver, NetworkSpec};
use rswarm_types::{NodeId, Table};
use tokio::sync::{mpsc, oneshot};
use tokio_util::sync::CancellationToken;
use tokio_util::task::TaskTracker;

use crate::agent::Event;
use crate::host::Host;
use crate::ledger::LedgerPlace;
use crate::link::Link;
use crate::local::network_requests::Placing;
use crate::local::networks::LocalNetworks;
use crate::plan::Container;
use crate::shared::Shared;

/// A node's worker role. Cheap to clone. Runs until [`Worker::stop`].
#[derive(Clone)]
pub struct Worker {
    pub(crate) inner: Arc<Inner>,
}

pub(crate) struct Inner {
    pub host: Arc<dyn Host>,
    pub shared: Arc<Shared>,
    pub agent: mpsc::Sender<Event>,
    pub link: Arc<dyn Link>,
    pub networks: Option<LocalNetworks>,
    pub placing: Placing,
    pub ledger: LedgerPlace,
    pub images_channel: crate::newest_image::KeptChannel,
    pub stop: CancellationToken,
    /// Tracks the session's task, which says goodbye to the manager before the others stop.
    pub session: TaskTracker,
    pub tasks: TaskTracker,
}

/// The managers that a node follows, and how much of their log it knows.
pub struct Followed {
    managers: Vec<SocketAddr>,
    seen: LogId,
    applied: LogId,
}

impl Worker {
    /// Reports why this node's manager does not run. An empty text means that it runs.
    pub fn say_manager_trouble(&self, trouble: &str) {
        self.inner.shared.description.send_if_modified(|known| {
            let is_news = known.manager_trouble != trouble;
            trouble.clone_into(&mut known.manager_trouble);
            is_news
        });
    }

    /// Reports the addresses under which others may know this host.
    pub fn say_addresses(&self, addresses: Vec<IpAddr>) {
        self.inner.shared.description.send_if_modified(|known| {
            let is_news = known.addresses != addresses;
            known.addresses = addresses;
            is_news
        });
    }

    /// Reports which root certificate this node trusts, and which one signed its own certificate.
    pub fn say_roots(&self, roots: Option<Roots>) {
        self.inner.shared.description.send_if_modified(|known| {
            let is_news = known.roots != roots;
            known.roots = roots;
            is_news
        });
    }

    /// Returns whether this node still has to change its certificate or the root certificate that it trusts.
    pub fn lacks_root(&self) -> bool {
        let wanted = self.inner.shared.news.borrow().roots.clone();
        wanted.is_some() && wanted != self.inner.shared.description.borrow().roots
    }

    /// Sets the managers to try until the cluster provides its own list.
    pub fn set_managers(&self, managers: Vec<SocketAddr>) {
        self.inner.shared.managers.send_replace(managers);
    }

    /// Follows these managers at the user's request, even if they know less of the log than this node. Returns the
    /// previous managers.
    pub fn follow_anew(&self, managers: Vec<SocketAddr>) -> Followed {
        self.follow(Followed { managers, seen: LogId::default(), applied: LogId::default() })
    }

    /// Returns to the managers from [`Worker::follow_anew`], in case the new ones do not accept this node.
    pub fn follow(&self, followed: Followed) -> Followed {
        let shared = &self.inner.shared;
        Followed {
            seen: shared.seen.send_replace(followed.seen),
            applied: shared.applied.send_replace(followed.applied),
            managers: shared.managers.send_replace(followed.managers),
        }
    }

    /// Adds managers to try until the cluster provides its own list.
    pub fn hear_of(&self, managers: &[SocketAddr]) {
        self.inner.shared.hear_of(managers);
    }

    /// Returns the last known managers.
    pub fn managers(&self) -> Vec<SocketAddr> {
        self.inner.shared.managers.borrow().clone()
    }

    /// Reports that this node has a Raft folder again, as a new member. The node then stops telling managers that its
    /// old Raft data was lost.
    pub fn has_raft(&self) {
        self.inner.shared.raft_lost.store(false, Ordering::Relaxed);
    }

    /// Returns the manager of the current session.
    pub fn connected(&self) -> Option<SocketAddr> {
        self.inner.shared.news.borrow().connected
    }

    /// Returns the reason why this node is no longer in the cluster, if it was removed.
    pub fn removed(&self) -> Option<String> {
        self.inner.shared.news.borrow().removed.clone()
    }

    /// Returns whether another host has this node's identity and the session. This happens if a data folder was copied.
    pub fn is_contested(&self) -> bool {
        self.inner.shared.news.borrow().is_contested
    }

    /// Returns the reason why there is no session.
    pub fn trouble(&self) -> Option<String> {
        self.inner.shared.news.borrow().trouble.clone()
    }

    /// Returns the reason why container networks or published ports do not match the orders, if they do not. The worker
    /// keeps retrying.
    pub fn network_trouble(&self) -> Option<String> {
        self.inner.shared.news.borrow().network_trouble.clone()
    }

    /// Returns whether container networks and published ports have matched the managers' orders at least once since the
    /// worker started.
    pub fn has_settled(&self) -> bool {
        *self.inner.shared.applied.borrow() > LogId::default()
    }

    /// Waits until this node has tried its paths to other sites, and returns whether one of them works.
    pub async fn reaches_other_sites(&self) -> bool {
        let mut description = self.inner.shared.description.subscribe();
        let tried = description.wait_for(|own| !own.site_paths.is_empty()).await;
        tried.is_ok_and(|own| own.site_paths.iter().any(|path| path.state < rswarm_types::site::PathState::Unreachable))
    }

    /// Returns the containers of this node, or none if the worker has stopped.
    pub async fn containers(&self) -> Vec<ContainerView> {
        crate::view::without_earlier_runs(self.runs().await)
    }

    /// Like [`Self::containers`], with the earlier runs and the replaced containers of projects.
    pub async fn runs(&self) -> Vec<ContainerView> {
        let (sender, receiver) = oneshot::channel();
        if self.inner.agent.send(Event::View(sender)).await.is_err() {
            return Vec::new();
        }
        receiver.await.unwrap_or_default()
    }

    /// Returns the networks in this node's current orders.
    pub async fn table_networks(&self) -> Table<AssignedNetwork> {
        let (sender, receiver) = oneshot::channel();
        if self.inner.agent.send(Event::Table(sender)).await.is_err() {
            return Table::default();
        }
        receiver.await.unwrap_or_default()
    }

    /// Returns the tasks in this node's current orders.
    pub async fn table_tasks(&self) -> Table<AssignedTask> {
        let (sender, receiver) = oneshot::channel();
        if self.inner.agent.send(Event::Tasks(sender)).await.is_err() {
            return Table::default();
        }
        receiver.await.unwrap_or_default()
    }

    /// Returns the cluster's networks that this node knows, with their subnets.
    pub fn cluster_networks(&self) -> Vec<(String, Vec<IpNet>)> {
        self.inner.shared.subnets()
    }

    /// Returns the overlay networks that this node uses, as far as its orders describe them.
    pub fn overlays(&self) -> Vec<Network> {
        let networks = self.inner.shared.networks.borrow();
        let described = |network: &AssignedNetwork| {
            let AssignedNetwork { id, name, driver, vni, blocks, internal, ingress, .. } = network.clone();
            let ipv6 = blocks.iter().any(|block| block.gateway.is_ipv6());
            let spec = NetworkSpec { name, driver, internal, ingress, ipv6, ..NetworkSpec::default() };
            Network { id, spec, vni, blocks, ..Network::default() }
        };
        networks.iter().filter(|network| network.driver == NetworkDriver::Overlay).map(described).collect()
    }

    /// Returns the cluster's settings for cleaning, or `None` if the node has no orders from a cluster.
    pub fn cleanup(&self) -> Option<rswarm_types::pressure::CleanupSpec> {
        *self.inner.shared.cleanup.borrow()
    }

    /// See [`Host::note_incident`].
    pub fn note_incident(&self, topic: &str, words: &str) {
        self.inner.host.note_incident(topic, words);
    }

    /// Reports that the kernel has killed a build's container for lack of memory.
    pub fn note_killed_build(&self, container: &str) {
        let attributes = [("name".to_owned(), container.to_owned())].into();
        self.inner.host.tell("container", "oom".into(), container.to_owned(), attributes);
        self.note_incident("killed build", "killed a step of a build, which had run out of memory");
    }

    /// Returns whether another node is dead according to gossip, or `None` if gossip does not know.
    pub fn is_dead(&self, node: NodeId) -> Option<bool> {
        self.inner.host.is_dead(node)
    }

    /// Returns the edge's metrics in Prometheus' text format, or nothing if no edge runs.
    pub async fn edge_metrics(&self) -> String {
        self.inner.host.edge_metrics().await
    }

    /// Returns how the node uses the fast path.
    pub async fn fast_path(&self) -> FastPathState {
        self.inner.host.fast_path().await
    }

    /// Returns the incoming and outgoing packets that `allow_from` and `egress` have refused for each task.
    ///
    /// # Errors
    /// If the kernel does not return its rules.
    pub async fn refusals(&self) -> Result<Vec<Refusals>, String> {
        self.inner.host.refusals().await
    }

    /// Returns whether this node has a running container or an edge.
    pub async fn has_running(&self) -> bool {
        self.inner.host.has_edge() || self.inner.host.containers().values().any(Container::is_running)
    }
}
