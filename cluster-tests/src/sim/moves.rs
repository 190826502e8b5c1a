//! Changes to the members of a cluster: promotions, demotions, removals, and nodes that leave and join again.

use std::sync::Arc;
use std::time::Duration;

use rswarm_raft::MemberId;
use rswarm_types::NodeId;
use rswarm_types::command::Body;
use rswarm_types::node::{Node, NodeState};
use rswarm_types::spec::{NodeSpec, Role};
use tokio::time::{Instant, sleep, timeout};

use super::cluster::Cluster;
use super::dice::Dice;
use super::host::{Host, Order};
use super::trace::Event;

/// Minimum and maximum number of managers.
const MANAGERS_MIN: usize = 2;
const MANAGERS_MAX: usize = 5;
/// A manager counts as reachable if its last answer is not older than this.
const CONTACT_MS: u64 = 500;
const PAUSE: Duration = Duration::from_millis(100);
/// Time limit for a change, after which the simulated user checks the state again.
const PATIENCE: Duration = Duration::from_secs(2);

impl Cluster {
    /// Asks the leader for a change to the cluster. Returns whether it succeeded.
    pub async fn order(&self, body: Body) -> bool {
        let Some(leader) = self.leader() else { return false };
        let done = timeout(PATIENCE, leader.core.consensus.propose_own(body)).await;
        done.is_ok_and(|done| done.is_ok())
    }

    /// Returns the leader's record of a node.
    pub fn record(&self, node: NodeId) -> Option<Arc<Node>> {
        self.leader()?.core.consensus.local().state.node(node).cloned()
    }

    pub async fn set_role(&self, node: &Node, role: Role) -> bool {
        let spec = NodeSpec { role, ..node.spec.clone() };
        self.order(Body::UpdateNode { node: node.id, version: node.meta.version, spec }).await
    }

    /// Promotes a worker or demotes a manager.
    pub async fn change_role(&self, dice: &Dice) {
        let Some(leader) = self.leader() else { return };
        let state = leader.core.consensus.local().state;
        let nodes: Vec<&Arc<Node>> = state.nodes().collect();
        let managers = nodes.iter().filter(|node| node.spec.role == Role::Manager).count();
        let Some(node) = dice.pick(&nodes) else { return };
        let role = match node.spec.role {
            Role::Worker if managers < MANAGERS_MAX => Role::Manager,
            Role::Manager if managers > MANAGERS_MIN => Role::Worker,
            _ => return,
        };
        self.network.trace().note(format!("{} shall be a {role}", node.display_name()));
        self.set_role(node, role).await;
    }

    /// Removes a node. Managers are demoted first. Returns whether the node was removed in time.
    async fn remove(&self, node: NodeId, until: Instant) -> bool {
        self.witness.condemn(node.0);
        while Instant::now() < until {
            match self.record(node) {
                None if self.leader().is_some() => return true,
                Some(record) if record.spec.role == Role::Manager => drop(self.set_role(&record, Role::Worker).await),
                _ => drop(self.order(Body::RemoveNode { node, force: true }).await),
            }
            sleep(PAUSE).await;
        }
        false
    }

    /// Returns whether the cluster still has a majority of reachable managers if this host loses its log.
    pub fn can_spare(&self, host: &Host) -> bool {
        let (Some(leader), Some(serving)) = (self.leader(), host.serving()) else { return false };
        let (status, lost) = (leader.raft.status(), serving.raft.member());
        let answers = |id: &MemberId| {
            let progress = status.progress.get(id);
            *id == status.member || progress.and_then(|p| p.contact_ms).is_some_and(|ms| ms <= CONTACT_MS)
        };
        let up = status.voters.keys().filter(|id| **id != lost && answers(id)).count();
        // During a change of the members, both the old and the new members need a majority.
        !status.changing && up > status.voters.len() / 2
    }

    /// Removes a host from the cluster while it is off. When it returns, the other nodes refuse its calls.
    pub async fn remove_while_away(&self, host: &Arc<Host>, until: Instant) {
        let node = host.node();
        host.cut_power();
        if self.remove(node, until).await {
            self.network.trace().note(format!("{} was taken out", host.name));
            self.network.trace().count(Event::Removed);
        }
        host.start().await;
    }

    /// Makes a node leave at any moment. Its user then lets it join again.
    pub async fn leave_and_return(&self, host: &Arc<Host>, dice: &Dice) {
        // With `force`, a manager leaves without being demoted first. The cluster must keep its majority.
        let force = !host.is_manager() || self.can_spare(host) && dice.chance(50);
        host.ask(Order::Leave { force }).await;
    }

    /// Removes the records of old nodes whose id no host uses any longer.
    pub async fn sweep(&self) {
        let Some(leader) = self.leader() else { return };
        let state = leader.core.consensus.local().state;
        let is_nobody = |node: &&Arc<Node>| {
            // A node that is restarting, or has not opened its first session yet, is neither ready nor down.
            let is_away = match node.status.state {
                NodeState::Down => true,
                NodeState::Ready => false,
                _ => node.session_epoch != 0,
            };
            is_away && self.hosts.iter().all(|host| host.node() != node.id)
        };
        for node in state.nodes().filter(is_nobody) {
            self.remove(node.id, Instant::now() + PAUSE).await;
        }
    }
}
