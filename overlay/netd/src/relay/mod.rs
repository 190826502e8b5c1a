//! Carries the encrypted datagrams of tunnels through a manager, if two sites have no direct path.
//!
//! Each node at another site has a socket on this host's loopback interface, which the tunnel can use as its endpoint.
//! The relay therefore works for the kernel's WireGuard too, and cannot read what it carries.

mod client;
mod server;
mod wire;

use std::collections::BTreeMap;
use std::net::{IpAddr, Ipv4Addr, SocketAddr};
use std::sync::{Arc, Mutex, MutexGuard, PoisonError};

use rswarm_types::TunnelKey;
use rswarm_types::limits::GOSSIP_PORT;
use serde::{Deserialize, Serialize};
use tokio::task::JoinSet;

pub(crate) use self::wire::MARK;
use crate::encoding::text;
use crate::protocol::KeyFile;

/// Settings of a node in a cluster with several sites. Nodes are named by their numbers.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct RelayPlan {
    pub own: u16,
    /// UDP port of this node's tunnels.
    pub port: u16,
    pub keys: Vec<KeyFile>,
    /// Nodes at other sites.
    pub peers: Vec<u16>,
    /// Each manager with the addresses that may lead to it.
    pub managers: Vec<(u16, Vec<IpAddr>)>,
    /// Nodes that may use this one as their relay. Empty on a worker.
    pub guests: Vec<Guest>,
    /// Addresses on which a manager listens, apart from that of gossip.
    pub listen: Vec<IpAddr>,
}

/// A node with its public keys.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct Guest {
    pub number: u16,
    #[serde(with = "text::list")]
    pub keys: Vec<TunnelKey>,
}

/// Returns the endpoint through which the tunnel reaches a node over a relay.
#[must_use]
pub fn endpoint(node: u16) -> SocketAddr {
    let [high, low] = node.to_be_bytes();
    (Ipv4Addr::new(127, 94, high, low), GOSSIP_PORT).into()
}

/// Both sides of the relay on this node. Clones share them.
#[derive(Clone, Debug, Default)]
pub(crate) struct Relay(Arc<Mutex<State>>);

#[derive(Debug, Default)]
struct State {
    plan: RelayPlan,
    /// Dropping a set ends its task.
    jobs: BTreeMap<Job, JoinSet<()>>,
    client: client::Client,
    server: server::Server,
}

#[derive(Clone, Debug, PartialEq, Eq, PartialOrd, Ord)]
enum Job {
    Peer(u16),
    Manager(u16, Vec<IpAddr>),
    Listener(IpAddr),
}

impl Relay {
    fn lock(&self) -> MutexGuard<'_, State> {
        self.0.lock().unwrap_or_else(PoisonError::into_inner)
    }

    /// Applies a plan. Connections that are still needed stay open.
    pub fn hold(&self, plan: Option<&RelayPlan>) {
        let (plan, mut state) = (plan.cloned().unwrap_or_default(), self.lock());
        if plan == state.plan {
            return;
        }
        let managers = plan.managers.iter().map(|(number, addresses)| Job::Manager(*number, addresses.clone()));
        let jobs = plan
            .peers
            .iter()
            .copied()
            .map(Job::Peer)
            .chain(managers)
            .chain(plan.listen.iter().copied().map(Job::Listener));
        let mut running = std::mem::take(&mut state.jobs);
        state.jobs = jobs.map(|job| (job.clone(), running.remove(&job).unwrap_or_else(|| self.start(job)))).collect();
        state.client.follow(&plan);
        state.server.follow(&plan);
        state.plan = plan;
    }

    fn start(&self, job: Job) -> JoinSet<()> {
        let relay = self.clone();
        JoinSet::from_iter([async move {
            let mut told = String::new();
            loop {
                let Err(error) = match &job {
                    Job::Peer(number) => relay.stand_in_for(*number).await,
                    Job::Manager(number, addresses) => relay.use_manager(*number, addresses).await,
                    Job::Listener(address) => relay.listen(*address).await,
                };
                if std::mem::replace(&mut told, error.to_string()) != told {
                    tracing::warn!(?job, %error, "a part of the relay has stopped; retrying");
                }
                tokio::time::sleep(crate::limits::RELAY_PERIOD).await;
            }
        }])
    }
}
