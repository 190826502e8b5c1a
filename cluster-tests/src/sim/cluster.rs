//! Simulated cluster of three managers and five workers: its creation, and its recovery after the faults.

use std::cmp::Reverse;
use std::collections::BTreeMap;
use std::sync::Arc;
use std::time::Duration;

use rswarm_manager::Snapshot;
use rswarm_reconcile::explain;
use rswarm_reconcile::orchestrate::{self, Scope};
use rswarm_store::Changed;
use rswarm_types::NodeId;
use rswarm_types::node::{Membership, Node, NodeState};
use rswarm_types::service::Service;
use rswarm_types::spec::Role;
use tokio::time::{Instant, sleep, timeout};

use super::dice::Dice;
use super::host::Host;
use super::manager::Serving;
use super::network::{HostId, Network, Weather};
use super::trace::{Event, Trace};
use super::witness::Witness;
use crate::invariants::Violation;
use crate::invariants::i12_convergence::{self, Actual, World, unmet};
use crate::invariants::i22_updates;

pub const MANAGERS: u8 = 3;
pub const WORKERS: u8 = 5;
pub const HOSTS: u8 = MANAGERS + WORKERS;
/// Maximum time for creating the cluster. Without faults, it takes a second or two.
const FORM_WITHIN: Duration = Duration::from_secs(20);
/// Time limit of I12.
const CONVERGE_WITHIN: Duration = Duration::from_secs(15);
/// Additional time for nodes that were removed while they were off. They must learn about it, stop their containers and
/// join again.
const JOIN_ANEW_WITHIN: Duration = Duration::from_secs(15);
/// How long the converged state must not change.
const STAYS_FOR: Duration = Duration::from_secs(1);
const LOOK: Duration = Duration::from_millis(100);
/// Maximum number of unmet conditions in a report.
const UNMET_SHOWN: usize = 8;

pub struct Cluster {
    pub hosts: Vec<Arc<Host>>,
    pub network: Network,
    pub witness: Witness,
    pub dice: Dice,
}

impl Cluster {
    pub fn new((managers, workers): (u8, u8), dice: Dice, trace: Trace) -> Self {
        let witness = Witness::new(trace.clone());
        let network = Network::new(dice.fork(), trace);
        let roles = (0..managers + workers).map(|n| if n < managers { Role::Manager } else { Role::Worker });
        let first = vec![HostId(0).address()];
        let hosts =
            (0..).zip(roles).map(|(n, role)| Host::new(HostId(n), role, first.clone(), &network, &witness, &dice));
        Self { hosts: hosts.collect(), network, witness, dice }
    }

    pub fn managers(&self) -> impl Iterator<Item = &Arc<Host>> {
        self.hosts.iter().filter(|h| h.is_manager())
    }

    /// Returns the manager that currently leads. If the cluster was recreated, this is the leader of the latest era.
    pub fn leader(&self) -> Option<Arc<Serving>> {
        let leaders = self.managers().filter_map(|h| h.serving()).filter(|s| s.core.consensus.leads());
        // Of several leaders in the same era, take the first one.
        leaders.min_by_key(|leader| Reverse(leader.core.consensus.local().log_id().era))
    }

    /// Creates the cluster: the first manager starts it, and the others join and get their roles.
    pub async fn form(&self) {
        self.form_of(self.hosts.len()).await;
    }

    /// Like [`Self::form`], with only the first hosts.
    pub async fn form_of(&self, count: usize) {
        let formed = timeout(FORM_WITHIN, async {
            self.hosts[0].start().await;
            while !self.witness.has_cluster() {
                sleep(LOOK).await;
            }
            for host in &self.hosts[1..count] {
                host.start().await;
            }
            while !self.is_formed(count) {
                sleep(LOOK).await;
            }
        });
        if formed.await.is_err() {
            self.witness.accuse(Violation::new("form", "the cluster does not form"));
        }
    }

    fn is_formed(&self, count: usize) -> bool {
        let Some(leader) = self.leader() else { return false };
        let state = leader.core.consensus.local().state;
        let is_settled = |n: &Arc<Node>| {
            n.status.state == NodeState::Ready && (n.spec.role == Role::Worker || n.membership.is_voter)
        };
        state.nodes().count() == count && state.nodes().all(is_settled)
    }

    /// Ends all faults.
    pub async fn heal(&self) {
        self.network.trace().note("heal");
        self.network.set_weather(Weather::FINE);
        self.network.mend_all();
        for host in &self.hosts {
            host.kernel.trouble(false);
            host.start().await;
        }
    }

    /// Waits until the cluster has converged and stays so. Then checks that all acknowledged writes are there.
    pub async fn settle(&self) {
        let was_removed = self.network.trace().events().contains_key(&Event::Removed);
        self.settle_within(CONVERGE_WITHIN + if was_removed { JOIN_ANEW_WITHIN } else { Duration::ZERO }).await;
    }

    /// Like [`Self::settle`], with another time limit.
    pub async fn settle_within(&self, bound: Duration) {
        let healed = Instant::now();
        let mut since: Option<Instant> = None;
        loop {
            self.sweep().await;
            let unmet = self.unmet();
            match since {
                _ if !unmet.is_empty() => since = None,
                None => {
                    since = Some(Instant::now());
                    self.network
                        .trace()
                        .note(format!("converged {} ms after the last fault", healed.elapsed().as_millis()));
                }
                Some(since) if since.elapsed() >= STAYS_FOR => break,
                Some(_) => {}
            }
            if since.is_none() && healed.elapsed() >= bound {
                let more = unmet.len().saturating_sub(UNMET_SHOWN);
                let mut shown: Vec<String> = unmet.into_iter().take(UNMET_SHOWN).collect();
                if more > 0 {
                    shown.push(format!("and {more} more"));
                }
                let text = format!("not converged {bound:?} after the last fault:\n  {}", shown.join("\n  "));
                self.witness.accuse(Violation::new(i12_convergence::NAME, text));
                return;
            }
            sleep(LOOK).await;
        }
        for host in self.managers() {
            if let Some(serving) = host.serving() {
                self.witness.check_acknowledged(&host.name, &serving.core.consensus.local().state);
            }
        }
    }

    fn unmet(&self) -> Vec<String> {
        let Some(leader) = self.leader() else { return vec!["no manager leads".to_owned()] };
        let consensus = &leader.core.consensus;
        let snapshot = consensus.local();
        let mut all = self.managers_behind(&snapshot);
        all.extend(roles_unmet(&snapshot));
        let is_unknown = |host: &&Arc<Host>| snapshot.state.node(host.node()).is_none();
        all.extend(self.hosts.iter().filter(is_unknown).map(|host| format!("{} is not in the cluster", host.name)));
        let hosts: BTreeMap<NodeId, Actual> = self.hosts.iter().map(|h| (h.node(), h.kernel.actual())).collect();
        let mut ids = || 1;
        let mut memory = orchestrate::Memory::default();
        let scope = Changed::everything(&snapshot.state);
        let plan =
            orchestrate::reconcile(&snapshot.state, &Scope::Dirty(&scope), consensus.now(), &mut ids, &mut memory);
        let left_to_decide = plan.changes.iter().map(|change| format!("{change:?}")).collect();
        all.extend(unmet(&World { state: &snapshot.state, left_to_decide, hosts: &hosts }));
        let is_shown = |service: &Service| explain::stall(&snapshot.state, service, consensus.now()).is_some();
        all.extend(i22_updates::unmet(&snapshot.state, is_shown));
        all
    }

    fn managers_behind(&self, leader: &Snapshot) -> Vec<String> {
        let mut unmet = Vec::new();
        for host in self.managers() {
            let Some(serving) = host.serving() else {
                unmet.push(format!("{} does not serve", host.name));
                continue;
            };
            let snapshot = serving.core.consensus.local();
            if let Some(fatal) = serving.raft.status().fatal {
                unmet.push(format!("{} stopped: {fatal}", host.name));
            }
            if snapshot.at != leader.at || snapshot.state.digest() != leader.state.digest() {
                unmet.push(format!("{} is at entry {}, the leader at {}", host.name, snapshot.at, leader.at));
            }
        }
        unmet
    }
}

/// Returns the nodes whose role in Raft differs from the one in their spec.
fn roles_unmet(snapshot: &Snapshot) -> Vec<String> {
    let votes = |node: &Node| snapshot.membership.voters.keys().any(|member| member.0 == node.membership.member.0);
    let is_settled = |node: &Node| match node.spec.role {
        Role::Manager => node.membership.role == Role::Manager && node.membership.is_voter && votes(node),
        Role::Worker => node.membership == Membership::default(),
    };
    let nodes = snapshot.state.nodes().filter(|node| !is_settled(node));
    let mut unmet: Vec<String> =
        nodes.map(|n| format!("node {} shall be a {}: {:?}", n.display_name(), n.spec.role, n.membership)).collect();
    let managers = snapshot.state.nodes().filter(|node| node.spec.role == Role::Manager).count();
    let Snapshot { membership, .. } = snapshot;
    if membership.voters.len() != managers || !membership.learners.is_empty() {
        unmet.push(format!("{managers} nodes are managers, and the members are {membership:?}"));
    }
    unmet
}
