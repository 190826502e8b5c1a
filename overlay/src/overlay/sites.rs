//! Pings the nodes of other sites, and moves their tunnels to a path that works.

use std::collections::BTreeMap;
use std::net::{IpAddr, Ipv4Addr};
use std::sync::Arc;
use std::time::Duration;

use rswarm_netd::ping::{self, Pong};
use rswarm_types::assignment::Assignments;
use rswarm_types::limits::GOSSIP_PORT;
use rswarm_types::site::{SiteProbe, is_on_link, link_address};
use rswarm_types::{ClusterId, NodeId};
use tokio::net::UdpSocket;
use tokio::time::{Instant, sleep, timeout_at};

use super::{Overlay, OverlayError};
use crate::site_paths::{Choices, PING_PERIOD, Path, SiteProbes};

impl Overlay {
    /// Returns the latest results of [`Self::follow_sites`].
    #[must_use]
    pub fn site_probes(&self) -> SiteProbes {
        self.inner.site_probes.borrow().clone()
    }

    /// Returns whether this node reaches one of these nodes at its own address, without a router between them.
    pub async fn reaches_site(&self, cluster: ClusterId, nodes: &[(NodeId, IpAddr)]) -> bool {
        let answer = ping::probe_site(cluster, self.inner.address, nodes).await;
        let answer = answer.inspect_err(|error| tracing::warn!(%error, "cannot ping the nodes of this site"));
        answer.is_ok_and(|answer| answer.neighbour.is_some())
    }

    /// Keeps the paths to other sites working, and calls `report` after each round of pings. Never returns.
    pub async fn follow_sites(&self, mut report: impl FnMut(&Assignments, &SiteProbes)) {
        let (mut has_sites, mut paths) = (self.inner.has_sites.subscribe(), BTreeMap::new());
        while has_sites.wait_for(|has_sites| *has_sites).await.is_ok() {
            if let Err(error) = self.ping_sites(&mut paths, &mut report).await {
                tracing::warn!(error = error.report(), "cannot check the paths to other sites; retrying");
                sleep(PING_PERIOD).await;
            }
        }
    }

    /// Runs until the cluster has one site again.
    async fn ping_sites(
        &self,
        paths: &mut BTreeMap<NodeId, Path>,
        report: &mut impl FnMut(&Assignments, &SiteProbes),
    ) -> Result<(), OverlayError> {
        let socket = UdpSocket::bind((Ipv4Addr::UNSPECIFIED, 0)).await.map_err(OverlayError::Paths)?;
        let (began, mut buffer) = (Instant::now(), [0; ping::BYTES]);
        loop {
            let orders = self.choose_paths(paths).await?;
            report(&orders, &self.site_probes());
            if !orders.node.has_sites {
                return Ok(());
            }
            let request = ping::request(orders.node.cluster, began.elapsed().as_micros() as u64, 0);
            for peer in orders.far_peers() {
                // A ping that cannot be sent counts as lost.
                let _ = socket.try_send_to(&request, (link_address(peer.number), GOSSIP_PORT).into());
            }
            let next = Instant::now() + PING_PERIOD;
            while Instant::now() < next
                && let Ok(received) = timeout_at(next, socket.recv_from(&mut buffer)).await
            {
                let (length, from) = received.map_err(OverlayError::Paths)?;
                if let Some(pong) = Pong::read(&buffer[..length]).filter(|_| is_on_link(from.ip()))
                    && let Some(path) = paths.get_mut(&pong.node)
                {
                    path.answered(began.elapsed().saturating_sub(Duration::from_micros(pong.token)));
                }
            }
        }
    }

    async fn choose_paths(&self, paths: &mut BTreeMap<NodeId, Path>) -> Result<Arc<Assignments>, OverlayError> {
        let mut state = self.lock().await;
        let (orders, gossip) = (Arc::clone(&state.ordered), self.inner.gossip.borrow().clone());
        let Some(facts) = &mut state.shell.facts else { return Ok(orders) };
        paths.retain(|node, _| orders.is_far_node(*node));
        let (mut trials, mut choices, mut probes) = (Vec::new(), Choices::new(), SiteProbes::new());
        for peer in orders.far_peers() {
            let path = paths.entry(peer.id).or_default();
            // After a boot, nodes answer pings only once a manager has given them the keys of gossip.
            if peer.is_up && !peer.tunnel_keys.is_empty() && gossip.is_running {
                trials.extend(
                    path.step(gossip.relayed.contains(&peer.id), orders.node.number > peer.number)
                        .then_some(peer.number),
                );
                let round_trip_us = path.round_trip.unwrap_or_default().as_micros() as u64;
                let mtu = facts.carried_to(peer.id).saturating_sub(facts.link_overhead());
                probes.extend(path.state().map(|state| (peer.id, SiteProbe { state, round_trip_us, mtu })));
            }
            choices.insert(peer.number, path.choice);
        }
        self.inner.site_probes.send_replace(probes);
        if !trials.is_empty() {
            self.inner.netd.pause_relay(trials).await?;
        }
        if std::mem::replace(&mut facts.paths, choices) != facts.paths {
            state.settled = None;
            let sandboxes = state.shell.sandboxes.clone();
            self.converge_muted(state, &sandboxes).await?;
        }
        Ok(orders)
    }
}
