//! Keeps the container networks in the desired state. Only one change runs at a time, and the kernel's state is checked
//! regularly.

use std::collections::BTreeSet;
use std::sync::Arc;

use rswarm_metrics::recorded::NETWORK_CONVERGE;
use rswarm_netd::{PublishedPort, port_problem};
use rswarm_types::TaskId;
use rswarm_types::assignment::Assignments;
use rswarm_types::cluster::GossipKeys;
use rswarm_types::limits::GOSSIP_PORT;
use rswarm_types::site::{PathState, SitePath};
use rswarm_types::spec::Protocol;
use tokio::sync::{mpsc, watch};
use tokio::time::sleep;
use tokio_util::sync::CancellationToken;

use crate::agent::Event;
use crate::host::Host;
use crate::limits::{CONVERGE_RETRY, REPAIR_PERIOD};
use crate::shared::Shared;

/// Desired state of the container networks.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct NetworkOrder {
    pub assignments: Arc<Assignments>,
    pub sandboxes: Arc<BTreeSet<TaskId>>,
}

/// Applies orders until `stop` is cancelled. Only the latest order counts.
pub async fn keep(
    host: Arc<dyn Host>,
    mut orders: watch::Receiver<Option<NetworkOrder>>,
    mut keys: watch::Receiver<GossipKeys>,
    results: mpsc::Sender<Event>,
    stop: CancellationToken,
) {
    let mut wants_retry = false;
    // Pause before the remaining work, if the last update has only set up the new sandboxes.
    let mut left = None;
    // Set if ports are in use by another program. When that program stops, there is no new order, so check again.
    let mut lacks_ports = false;
    let mut known = Vec::new();
    loop {
        let pause = match (left, wants_retry) {
            (Some(pause), _) => pause,
            (None, true) => CONVERGE_RETRY,
            (None, false) => REPAIR_PERIOD,
        };
        // Cancel safe: all branches only wait.
        let must_converge = tokio::select! {
            biased;
            () = stop.cancelled() => return,
            changed = orders.changed() => match changed {
                Ok(()) => true,
                Err(_) => return,
            },
            Ok(()) = keys.changed() => {
                let keys = keys.borrow_and_update().clone();
                host.set_gossip_keys(keys).await;
                continue;
            }
            () = host.disturbed() => wants_retry,
            () = sleep(pause) => wants_retry,
        };
        // An order can arrive just after a timer or a disturbance woke the loop. Once read, it wakes nothing again.
        let (order, is_new) = {
            let latest = orders.borrow_and_update();
            (latest.clone(), latest.has_changed())
        };
        let Some(order) = order else { continue };
        if !must_converge {
            match host.repair().await {
                Ok(_) => {}
                Err(error) => {
                    tracing::warn!(error, "cannot repair the container networks; retrying");
                    wants_retry = true;
                }
            }
            if !lacks_ports && !is_new {
                continue;
            }
        }
        let result = NETWORK_CONVERGE.time(host.converge(&order.assignments, &order.sandboxes)).await;
        left = result.as_ref().ok().and_then(|networks| networks.left);
        lacks_ports = result.as_ref().is_ok_and(|networks| !networks.port_problems.is_empty());
        wants_retry = match &result {
            Ok(networks) => !networks.is_whole || !networks.failures.is_empty(),
            Err(_) => true,
        };
        let problems = match &result {
            Ok(networks) => networks.problems.clone(),
            Err(error) => vec![error.clone()],
        };
        // Log each problem only once.
        for reason in problems.iter().filter(|problem| !known.contains(*problem)) {
            tracing::warn!(reason, "container networks do not match the orders; retrying");
        }
        known = problems;
        if results.send(Event::Networks { order, result }).await.is_err() {
            return;
        }
    }
}

/// Describes the ports that rswarm needs for traffic between nodes, but that other programs on this host already use.
/// This call blocks.
pub fn taken_ports(data_path_port: Option<u16>) -> Vec<String> {
    let of_gossip = [(GOSSIP_PORT, Protocol::Tcp), (GOSSIP_PORT, Protocol::Udp)];
    let ports = of_gossip.into_iter().chain(data_path_port.map(|port| (port, Protocol::Udp)));
    ports.filter_map(|(port, protocol)| port_problem(PublishedPort { port, protocol, address: None })).collect()
}

/// Reports the MTU of the data path to the managers after each change, so that other nodes do not send larger packets.
pub async fn tell_path_mtu(mut path: watch::Receiver<u32>, shared: Arc<Shared>, stop: CancellationToken) {
    loop {
        let path_mtu = *path.borrow_and_update();
        shared.description.send_if_modified(|known| std::mem::replace(&mut known.path_mtu, path_mtu) != path_mtu);
        match stop.run_until_cancelled(path.changed()).await {
            Some(Ok(())) => {}
            _ => return,
        }
    }
}

/// Keeps the paths to other sites working, and reports their states to the managers.
pub async fn tell_site_paths(overlay: rswarm_overlay::Overlay, shared: Arc<Shared>) {
    /// Number of rounds for which a report stays, so that a flapping path does not fill the log.
    const KEPT_FOR: u32 = 10;
    let mut age = KEPT_FOR;
    let following = overlay.follow_sites(|orders, probes| {
        let mut worst = std::collections::BTreeMap::<&String, PathState>::new();
        for (peer, probe) in probes.iter().filter_map(|(node, probe)| Some((orders.peers.get(*node)?, probe))) {
            let state = worst.entry(&peer.site).or_default();
            *state = probe.state.max(*state);
        }
        let paths: Vec<_> = worst.into_iter().map(|(site, state)| SitePath { site: site.clone(), state }).collect();
        age = KEPT_FOR.min(age + 1);
        if (age == KEPT_FOR || paths.is_empty())
            && shared
                .description
                .send_if_modified(|known| std::mem::replace(&mut known.site_paths, paths) != known.site_paths)
        {
            age = 0;
        }
    });
    following.await;
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::fake::FakeHost;

    #[tokio::test(start_paused = true)]
    async fn an_order_that_arrives_together_with_a_disturbance_is_applied() {
        let (host, orders, keys) = (FakeHost::new(), watch::Sender::new(None), watch::Sender::default());
        let order = NetworkOrder { assignments: Arc::default(), sandboxes: Arc::new([TaskId(1)].into()) };
        let sender = orders.clone();
        host.world().disturbance = Some(Box::new(move || drop(sender.send_replace(Some(order)))));
        let (results, _events) = mpsc::channel(1);
        let keeping = keep(host.clone(), orders.subscribe(), keys.subscribe(), results, CancellationToken::new());
        assert!(tokio::time::timeout(3 * REPAIR_PERIOD, keeping).await.is_err());
        assert_eq!(host.world().sandboxes, [TaskId(1)].into());
    }
}
