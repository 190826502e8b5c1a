//! Starts and updates the tunnels according to the daemon's table.

use std::collections::{BTreeMap, HashMap};
use std::io;
use std::net::{SocketAddr, UdpSocket};
use std::time::Instant;

use rswarm_types::NetworkId;
use rswarm_types::spec::Protocol;

use super::protocol::{EncryptedNetwork, KeyFile, NetworkFailure, Reach, ReachedPeer, TunnelPlan};
use super::published::explain;
use super::sockets::{Doorman, Identity, Namespace};
use crate::mac::Mac;
use crate::published_port::PublishedPort;
use crate::tunnel::{SecretKey, Tap, TunnelPeer, TunnelTable, Tunnels, tap};

/// The running tunnels, if any.
#[derive(Default)]
pub struct TunnelHolder {
    running: Option<Running>,
}

struct Running {
    local: SocketAddr,
    tunnels: Tunnels,
    /// VNI and namespace of each network whose TAP device is attached.
    attached: BTreeMap<NetworkId, (u32, Identity)>,
}

/// Problems with the tunnels after a new plan.
#[derive(Debug, Default)]
pub struct TunnelProblems {
    /// Problem that affects all tunnels.
    pub all: Option<String>,
    pub networks: Vec<NetworkFailure>,
}

impl TunnelHolder {
    /// Applies a plan. Without one, stops all tunnels.
    pub async fn hold(&mut self, plan: Option<&TunnelPlan>, doorman: &Doorman) -> TunnelProblems {
        let Some(plan) = plan else {
            self.running = None;
            return TunnelProblems::default();
        };
        match self.hold_plan(plan, doorman).await {
            Ok(networks) => TunnelProblems { all: None, networks },
            Err(problem) => {
                // Stop all tunnels, because it is unclear which parts of the plan were applied.
                self.running = None;
                TunnelProblems { all: Some(problem), networks: Vec::new() }
            }
        }
    }

    /// Returns which peers have completed a handshake since `since`, and starts a handshake with the others.
    pub fn call(&self, since: Instant) -> Vec<ReachedPeer> {
        let Some(running) = &self.running else { return Vec::new() };
        let is_recent = |at: Option<Instant>| at.is_some_and(|at| at >= since);
        let reached = running.tunnels.call(since).into_iter().map(|(inner, contact)| {
            let echo = Reach { is_answered: is_recent(contact.answered_at), is_heard: is_recent(contact.heard_at) };
            ReachedPeer { inner, echo }
        });
        reached.collect()
    }

    async fn hold_plan(&mut self, plan: &TunnelPlan, doorman: &Doorman) -> Result<Vec<NetworkFailure>, String> {
        let keys = plan.keys.iter().map(read_key).collect::<Result<Vec<_>, _>>()?;
        if self.running.as_ref().is_none_or(|running| running.local != plan.local) {
            // Close the old socket first, because the new one may use the same port.
            self.running = None;
            self.running = Some(open(plan.local).await?);
            tracing::info!(local = %plan.local, "tunnels are ready");
        }
        let Some(running) = &mut self.running else { return Ok(Vec::new()) };
        let failures = running.attach(&plan.networks, doorman).await;
        running.tunnels.load(&table(plan, keys));
        Ok(failures)
    }
}

/// Binds the socket. On `[::]`, it serves both IP versions, or only IPv4 on a host without IPv6.
fn bind(local: SocketAddr) -> io::Result<UdpSocket> {
    if !local.ip().is_unspecified() {
        return UdpSocket::bind(local);
    }
    let Ok(socket) = socket2::Socket::new(socket2::Domain::IPV6, socket2::Type::DGRAM, None) else {
        return UdpSocket::bind((std::net::Ipv4Addr::UNSPECIFIED, local.port()));
    };
    socket.set_only_v6(false)?;
    socket.bind(&local.into())?;
    Ok(socket.into())
}

async fn open(local: SocketAddr) -> Result<Running, String> {
    let started = bind(local).and_then(Tunnels::start);
    match started {
        Ok(tunnels) => Ok(Running { local, tunnels, attached: BTreeMap::new() }),
        Err(error) => {
            let port = PublishedPort { port: local.port(), protocol: Protocol::Udp, address: None };
            let failures = BTreeMap::from([(port, error)]);
            // `explain` reads all of /proc, which would block the async runtime.
            let explained = tokio::task::spawn_blocking(move || explain(&failures)).await.unwrap_or_default();
            let text = explained.into_values().next();
            Err(text.unwrap_or_else(|| format!("cannot bind {port}")))
        }
    }
}

impl Running {
    /// Attaches the TAP device of each network that is new or has another namespace than before.
    async fn attach(&mut self, networks: &[EncryptedNetwork], doorman: &Doorman) -> Vec<NetworkFailure> {
        let mut failures = Vec::new();
        let old = std::mem::take(&mut self.attached);
        for network in networks {
            let known = old.get(&network.id).copied();
            match self.attach_one(network, known, doorman).await {
                Ok(identity) => {
                    self.attached.insert(network.id, (network.vni, identity));
                }
                Err(error) => {
                    let problem = format!("cannot attach {}: {error}", device(network));
                    failures.push(NetworkFailure { network: network.id, problem });
                }
            }
        }
        failures
    }

    async fn attach_one(
        &mut self,
        network: &EncryptedNetwork,
        known: Option<(u32, Identity)>,
        doorman: &Doorman,
    ) -> io::Result<Identity> {
        let namespace = Namespace::open(&network.netns)?;
        let identity = namespace.identity();
        if known != Some((network.vni, identity)) || !self.tunnels.is_attached(network.vni) {
            if let Some((vni, _)) = known {
                self.tunnels.detach(vni);
            }
            let name = device(network).to_owned();
            let tap = doorman.within(&namespace, move || Tap::attach(&name)).await?;
            self.tunnels.attach(network.vni, tap)?;
        }
        Ok(identity)
    }
}

fn device(network: &EncryptedNetwork) -> &str {
    network.device.as_deref().unwrap_or(tap::NAME)
}

fn read_key(file: &KeyFile) -> Result<SecretKey, String> {
    let key = SecretKey::load(&file.path).map_err(|e| format!("cannot read key {}: {e}", file.path.display()))?;
    match key.public() == file.public {
        true => Ok(key),
        // The daemon has replaced the key. Its next table will name the new one.
        false => Err(format!("key {} was just replaced", file.path.display())),
    }
}

fn table(plan: &TunnelPlan, keys: Vec<SecretKey>) -> TunnelTable {
    let peers = plan.peers.iter().map(|peer| TunnelPeer {
        inner: peer.inner,
        endpoint: peer.endpoint,
        attempt: peer.attempt,
        keys: peer.keys.clone(),
    });
    let remotes = |network: &EncryptedNetwork| -> HashMap<_, _> {
        network.remotes.iter().map(|(mac, inner)| (Mac(*mac), *inner)).collect()
    };
    TunnelTable {
        inner: plan.inner,
        keys,
        peers: peers.collect(),
        networks: plan.networks.iter().map(|network| (network.vni, remotes(network))).collect(),
    }
}

impl std::fmt::Debug for TunnelHolder {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        f.debug_struct("TunnelHolder").field("local", &self.running.as_ref().map(|r| r.local)).finish()
    }
}
