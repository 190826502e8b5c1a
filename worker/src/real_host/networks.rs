//! Applies the agent's network orders and returns the results.

use std::collections::BTreeSet;
use std::fs;
use std::sync::Arc;

use ipnet::Ipv4Net;
use rswarm_overlay::Subject;
use rswarm_types::TaskId;
use rswarm_types::assignment::Assignments;
use rswarm_types::edge::network::edge_of;
use rswarm_types::errors::chain;
use rswarm_types::node::PortProblem;
use rswarm_types::spec::PublishMode;

use super::{RealHost, lock};
use crate::host::{Host, Networks};
use crate::{edge, files};

impl RealHost {
    /// Updates the names in `/etc/hosts` that refer to the gateway after its address has changed: those of the node,
    /// and of containers without another address. Returns the gateway's subnet.
    pub(super) async fn follow_gateway(&self) -> Option<Ipv4Net> {
        let now = self.overlay.gateway().await;
        let was = std::mem::replace(&mut *lock(&self.gateway), now);
        let (Some(was), Some(at)) = (was.filter(|_| was != now), now) else { return now };
        let ids: Vec<TaskId> = self.containers().keys().copied().collect();
        for id in ids {
            let own = self.overlay.address_on_gateway(id).await;
            let folder = self.runtime.files_of(&id.to_string());
            let read = |name: &str| fs::read_to_string(folder.join(name));
            let (Ok(text), Ok(hostname)) = (read("hosts"), read("hostname")) else { continue };
            let moved = files::hosts_moved(&text, (was, at.addr()), hostname.trim(), own);
            // Write to the existing file, because the container has mounted it.
            if moved != text
                && let Err(error) = fs::write(folder.join("hosts"), moved)
            {
                tracing::warn!(task.id = %id, %error, "cannot update the gateway's address in the container's /etc/hosts");
            }
        }
        now
    }

    pub(super) async fn converge_networks(
        &self,
        assignments: &Arc<Assignments>,
        sandboxes: &BTreeSet<TaskId>,
    ) -> Result<Networks, String> {
        *lock(&self.standalone) = assignments.tasks.iter().filter(|t| t.is_standalone()).map(|t| t.id).collect();
        if let Some(credentials) = &self.credentials {
            let managers: Vec<_> = assignments.peers.iter().filter(|peer| peer.control.is_some()).cloned().collect();
            credentials.set_aliases(&rswarm_types::site::manager_aliases(&assignments.node.site, &managers));
        }
        self.edge.yield_ports(assignments).await;
        let with_edge = edge::with_sandbox(assignments, sandboxes);
        let (orders, all) = with_edge.as_ref().map_or((assignments, sandboxes), |(orders, all)| (orders, all));
        let mut converged = self.overlay.converge_new_first(orders, all).await.map_err(|error| chain(&error))?;
        // The node confirms the orders after this call. Other nodes then know that its edge has them too.
        self.edge.follow(assignments).await;
        let of_edge = edge_of(assignments.node.id);
        converged.sandboxes.remove(&of_edge);
        let gateway = self.follow_gateway().await;
        let mut networks = Networks {
            is_whole: converged.left.is_none(),
            left: converged.left,
            sandboxes: converged.sandboxes,
            gateway,
            ..Networks::default()
        };
        for (subject, reason) in converged.failures {
            match subject {
                Subject::Task(task) if task == of_edge => {
                    networks.problems.push(format!("the edge's network: {reason}"))
                }
                Subject::Task(task) => {
                    networks.failures.insert(task, (format!("container network: {reason}"), false));
                }
                Subject::Network(network) => {
                    let name = assignments.networks.get(network).map_or_else(|| network.short(), |n| n.name.clone());
                    networks.problems.push(format!("network {name}: {reason}"));
                    networks.is_whole = false;
                    let local = assignments.tasks.iter().filter(|t| sandboxes.contains(&t.id));
                    for task in local.filter(|t| t.attachments.iter().any(|a| a.network == network)) {
                        networks.failures.insert(task.id, (format!("container network: {reason}"), false));
                    }
                }
                Subject::Node => {
                    networks.problems.push(reason);
                    networks.is_whole = false;
                }
            }
        }
        for problem in converged.port_problems {
            if let Some(task) = problem.task {
                let text = format!(
                    "cannot publish host-mode port {}/{}: {}",
                    problem.port.published, problem.port.protocol, problem.reason
                );
                networks.failures.insert(task, (text, true));
            }
            networks.port_problems.push(PortProblem {
                port: problem.port.published,
                protocol: problem.port.protocol,
                reason: problem.reason,
            });
        }
        for task in assignments.tasks.iter().filter(|t| sandboxes.contains(&t.id)) {
            if task.ports.iter().any(|p| p.mode == PublishMode::Host) {
                networks.host_ports.insert(task.id, self.overlay.host_ports(task.id).await);
            }
        }
        Ok(networks)
    }
}
