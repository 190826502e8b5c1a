//! Shared state of the worker's parts. Each field has one writer, which its comment names.

use std::net::SocketAddr;
use std::sync::atomic::{AtomicBool, AtomicU32};
use std::sync::{Arc, Mutex};

use ipnet::IpNet;
use rswarm_api::orders::Received;
use rswarm_types::NodeId;
use rswarm_types::Table;
use rswarm_types::assignment::AssignedNetwork;
use rswarm_types::assignment::LogId;
use rswarm_types::cluster::GossipKeys;
use rswarm_types::node::NodeDescription;
use rswarm_types::session::{Leaving, Settled};
use tokio::sync::watch;

use crate::health::Checks;
use crate::local::standing::Board;
use crate::news::News;
use crate::reports::Reports;
use crate::volumes::Channels;

#[derive(Debug)]
pub struct Shared {
    pub node: NodeId,
    pub boot_id: String,
    pub raft_lost: AtomicBool,
    /// Written by the agent, read by the session.
    pub reports: Reports,
    /// Log position up to which other nodes have updated their load balancing; written by the session.
    pub settled: watch::Sender<Settled>,
    /// The last orders as managers sent them, which the next session continues; written by the session.
    pub received: Mutex<Received>,
    /// Keys with which this node gossips; written by the session.
    pub gossip_keys: watch::Sender<GossipKeys>,
    /// Position of the orders that were applied to the kernel; written by the agent.
    pub applied: watch::Sender<LogId>,
    /// Position of the latest received orders; written by the agent.
    pub seen: watch::Sender<LogId>,
    /// Written by the daemon, except the port problems, which the agent writes.
    pub description: watch::Sender<NodeDescription>,
    /// Written by the agent, the daemon and the lookout.
    pub managers: watch::Sender<Vec<SocketAddr>>,
    /// Networks of the cluster in the latest orders; written by the agent.
    pub networks: watch::Sender<Table<AssignedNetwork>>,
    /// From the latest orders, if they came from a cluster; written by the agent.
    pub cleanup: watch::Sender<Option<rswarm_types::pressure::CleanupSpec>>,
    /// Written by the agent.
    pub(crate) floating: watch::Sender<crate::floating::Ordered>,
    /// See [`rswarm_types::session::size_factor`]; written by the session, and at the start from the ledger.
    pub size_factor: AtomicU32,
    /// Written by the session.
    pub news: watch::Sender<News>,
    /// Written by the agent. Callers that wait for a container set marks.
    pub board: Arc<Board>,
    /// Written by the health checks.
    pub checks: Checks,
    pub(crate) volumes: Channels,
    /// Set when the worker stops; written by the caller that stops it.
    pub leaving: watch::Sender<Option<Leaving>>,
}

impl Shared {
    /// Returns the names and subnets of the networks that this node shares with others.
    pub fn subnets(&self) -> Vec<(String, Vec<IpNet>)> {
        let networks = self.networks.borrow();
        let shared = networks.iter().filter(|network| !network.driver.is_local());
        shared
            .map(|network| (network.name.clone(), network.blocks.iter().map(|block| block.subnet).collect()))
            .collect()
    }

    pub fn new(
        node: NodeId,
        boot_id: String,
        raft_lost: bool,
        description: NodeDescription,
        managers: Vec<SocketAddr>,
    ) -> Self {
        Self {
            node,
            boot_id,
            raft_lost: AtomicBool::new(raft_lost),
            reports: Reports::default(),
            settled: watch::Sender::default(),
            received: Mutex::default(),
            gossip_keys: watch::Sender::default(),
            applied: watch::Sender::new(LogId::default()),
            seen: watch::Sender::new(LogId::default()),
            description: watch::Sender::new(description),
            managers: watch::Sender::new(managers),
            networks: watch::Sender::default(),
            cleanup: watch::Sender::default(),
            floating: watch::Sender::default(),
            size_factor: AtomicU32::new(1),
            news: watch::Sender::new(News::default()),
            board: Arc::default(),
            checks: Checks::default(),
            volumes: Channels::default(),
            leaving: watch::Sender::new(None),
        }
    }

    /// Adds managers to try, until the cluster provides its own list.
    pub fn hear_of(&self, managers: &[SocketAddr]) {
        self.managers.send_if_modified(|known| {
            let before = known.len();
            for manager in managers {
                if !known.contains(manager) {
                    known.push(*manager);
                }
            }
            known.len() > before
        });
    }
}
