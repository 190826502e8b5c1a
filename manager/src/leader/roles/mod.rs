//! Promotes and demotes managers in small steps. Each node has its own sequence of steps, and no step may cost the
//! cluster its majority.

use std::collections::BTreeMap;
use std::time::Duration;

use rswarm_raft::{ChangeError, MemberId as RaftMember, Status, keeps_quorum_without};
use rswarm_store::State;
use rswarm_types::command::Body;
use rswarm_types::node::{Node, NodeState};
use rswarm_types::sort::SortExt;
use rswarm_types::spec::{NodeSpec, Role};
use rswarm_types::units::TimestampMs;
use rswarm_types::{MemberId, NodeId};
use tokio::time::{Instant, timeout};

use crate::cluster::consensus::{Consensus, ProposeError};

/// Maximum time since the last reply of a manager that counts as reachable, in milliseconds.
const REACHABLE_MS: u64 = 1_500;
/// Time after which a node that was admitted but never opened a session is removed, because its join has failed.
const NEVER_SEEN: Duration = Duration::from_secs(60);
/// Maximum time for one step. Steps normally take milliseconds, and a blocked one must not delay the others.
const STEP_TIMEOUT: Duration = Duration::from_secs(5);

/// The reason why a step failed. The leader retries the step.
#[derive(Debug, thiserror::Error)]
enum StepError {
    #[error(transparent)]
    Change(#[from] ChangeError),
    #[error(transparent)]
    Commit(#[from] ProposeError),
    #[error("not finished within {STEP_TIMEOUT:?}")]
    Late,
}

/// A step that brings a node or the Raft membership closer to the desired state.
#[derive(Clone, Debug, PartialEq, Eq)]
enum Step {
    /// Assign a member id to a node. Its daemon then starts Raft with an empty folder.
    Name { node: NodeId },
    /// Add a member as a learner, so that it receives the log.
    Teach { member: RaftMember, address: String },
    /// Change a member's address in the membership.
    Move { member: RaftMember, address: String },
    /// Give a vote to a learner that has received the log.
    Enfranchise { member: RaftMember },
    /// Record in the state that the member has a vote.
    Record { node: NodeId, member: MemberId },
    /// Transfer the leadership, so that this leader can be removed.
    HandOver { to: RaftMember },
    /// Remove a member from Raft.
    Expel { member: RaftMember },
    /// Record in the state that the node is no longer a Raft member.
    Release { node: NodeId, role: Role },
    /// Change the desired role of a node to worker.
    Demote { node: NodeId, version: u64, spec: NodeSpec },
    /// Remove a node whose join failed.
    Forget { node: NodeId },
}

impl Step {
    /// Returns the order of the steps. Steps that make the cluster stronger come first, because others may need them.
    fn rank(&self) -> u8 {
        match self {
            Self::Move { .. } | Self::Record { .. } | Self::Enfranchise { .. } => 0,
            Self::Name { .. } | Self::Teach { .. } => 1,
            Self::Release { .. } | Self::Demote { .. } | Self::Forget { .. } => 2,
            Self::Expel { .. } | Self::HandOver { .. } => 3,
        }
    }
}

/// The next step for a node.
#[derive(Clone, Debug, PartialEq, Eq)]
enum Next {
    Take(Step),
    /// No step is possible now, for this reason.
    Wait(String),
}

/// The data for planning: the replicated state, and the leader's knowledge about the members.
#[derive(Clone, Copy)]
struct View<'a> {
    state: &'a State,
    status: &'a Status,
    now: TimestampMs,
}

impl View<'_> {
    fn is_reachable(&self, member: RaftMember) -> bool {
        let heard = self.status.progress.get(&member).and_then(|progress| progress.contact_ms);
        member == self.status.member || heard.is_some_and(|ms| ms <= REACHABLE_MS)
    }

    /// Returns the next step for each node that has not reached its desired role.
    fn plan(&self) -> Vec<(String, Next)> {
        let name = |node: &Node| format!("{} ({})", node.display_name(), node.id.short());
        let of_nodes = self.state.nodes().filter_map(|node| self.of_node(node).map(|next| (name(node), next)));
        let known = |member: &RaftMember| self.state.nodes().any(|node| node.membership.member.0 == member.0);
        let members = self.status.voters.keys().chain(self.status.learners.keys()).copied();
        // Members that belong to no node. They remain if a leader fails before it has committed the entry that belongs
        // to a step.
        let strays = members.filter(|member| !known(member)).map(|m| (format!("member {m}"), self.without(m)));
        of_nodes.chain(strays).collect()
    }

    fn of_node(&self, node: &Node) -> Option<Next> {
        let (id, m) = (node.id, node.membership);
        let member = RaftMember(m.member.0);
        let (votes, learns) = (self.status.voters.contains_key(&member), self.status.learners.contains_key(&member));
        let is_ready = node.status.state == NodeState::Ready;
        if let Some(step) = self.of_failed_join(node) {
            return Some(Next::Take(step));
        }
        let address = node.description.control_address.filter(|_| is_ready).map(|address| address.to_string());
        let listed = self.status.voters.get(&member).or_else(|| self.status.learners.get(&member));
        let moved = address.clone().filter(|now| listed.is_some_and(|listed| listed != now));
        let next = match (node.spec.role, m.role) {
            (Role::Worker, Role::Worker) => return None,
            (wanted, Role::Manager) if wanted == Role::Worker || (m.raft_lost && m.member != MemberId(0)) => {
                if votes || learns {
                    self.without(member)
                } else {
                    Next::Take(Step::Release { node: id, role: wanted })
                }
            }
            // Wait until the node is connected, because it must learn its new member id.
            _ if m.member == MemberId(0) || m.role == Role::Worker => match is_ready {
                true => Next::Take(Step::Name { node: id }),
                false => Next::Wait(format!("its node is {}", node.status.state)),
            },
            _ if moved.is_some() => Next::Take(Step::Move { member, address: moved.unwrap_or_default() }),
            _ if votes && m.is_voter => return None,
            _ if votes => Next::Take(Step::Record { node: id, member: m.member }),
            _ if learns => match self.status.lacks(member) {
                None => Next::Take(Step::Enfranchise { member }),
                Some(lack) => Next::Wait(format!("it cannot vote yet: {lack}")),
            },
            _ => match address {
                Some(address) => Next::Take(Step::Teach { member, address }),
                None => Next::Wait(format!("its node is {}", node.status.state)),
            },
        };
        Some(next)
    }

    /// Returns the step that undoes the admission of a node that never connected. It works for both roles.
    fn of_failed_join(&self, node: &Node) -> Option<Step> {
        let never_came = node.session_epoch == 0 && node.membership.member == MemberId(0);
        if !never_came || self.now.since(node.admitted) < NEVER_SEEN {
            return None;
        }
        Some(match (node.spec.role, node.membership.role) {
            (Role::Manager, _) => {
                let spec = NodeSpec { role: Role::Worker, ..node.spec.clone() };
                Step::Demote { node: node.id, version: node.meta.version, spec }
            }
            (Role::Worker, Role::Manager) => Step::Release { node: node.id, role: Role::Worker },
            (Role::Worker, Role::Worker) => Step::Forget { node: node.id },
        })
    }

    /// Returns the step that removes a member from Raft, unless the remaining members would have no majority.
    fn without(&self, member: RaftMember) -> Next {
        let voters = &self.status.voters;
        if !voters.contains_key(&member) {
            return Next::Take(Step::Expel { member });
        }
        if !keeps_quorum_without(voters, |m| self.is_reachable(m), member) {
            let left = voters.len() - 1;
            let up = voters.keys().filter(|m| **m != member && self.is_reachable(**m)).count();
            return Next::Wait(format!(
                "without it, only {up} of {left} managers would answer, which is not a majority"
            ));
        }
        if member != self.status.member {
            return Next::Take(Step::Expel { member });
        }
        match self.heir() {
            Some(to) => Next::Take(Step::HandOver { to }),
            None => Next::Wait("it is the leader, and no other manager can take over".into()),
        }
    }

    /// Returns the next leader: preferably a member that stays a manager and has most of the log.
    fn heir(&self) -> Option<RaftMember> {
        let stays = |member: RaftMember| {
            let mut nodes = self.state.nodes();
            nodes.any(|node| node.membership.member.0 == member.0 && node.spec.role == Role::Manager)
        };
        let matched = |member| self.status.progress.get(&member).and_then(|progress| progress.matched);
        let others = self.status.voters.keys().copied().filter(|m| *m != self.status.member && self.is_reachable(*m));
        others.max_by_key(|member| (stays(*member), matched(*member)))
    }
}

/// Returns whether a majority will be reachable after the step. Each of its members must have replied since the step
/// became due, because a member that has just died still looks reachable.
fn is_safe(step: &Step, status: &Status, due_for: Duration) -> bool {
    let answers = |member: RaftMember| {
        let heard = status.progress.get(&member).and_then(|progress| progress.contact_ms);
        member == status.member || heard.is_some_and(|ms| u128::from(ms) < due_for.as_millis())
    };
    let mut voters = status.voters.clone();
    match step {
        Step::Enfranchise { member } => {
            voters.insert(*member, String::new());
            answers(*member) && keeps_quorum_without(&voters, answers, RaftMember(0))
        }
        Step::Expel { member } if voters.contains_key(member) => keeps_quorum_without(&voters, answers, *member),
        Step::HandOver { to } => answers(*to),
        _ => true,
    }
}

/// Result of a pass over all nodes.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Looked {
    /// A step was performed, and there may be more.
    Took,
    /// There are steps, but none is possible now.
    Waits,
    Idle,
}

/// Data that is kept between passes.
#[derive(Debug, Default)]
pub struct Memory {
    /// The reasons for waiting that were last logged, by node.
    told: BTreeMap<String, String>,
    /// The planned steps, with the time since which each one has been due.
    due: Vec<(Step, Instant)>,
}

/// Returns whether a change of this node may make a step due at once. That never applies to a plain worker.
pub fn concerns(state: &State, node: NodeId) -> bool {
    state.node(node).is_some_and(|node| node.spec.role == Role::Manager || node.membership.role == Role::Manager)
}

/// Performs the first step that is possible now. Steps that have to wait do not delay others.
pub async fn step(consensus: &Consensus, memory: &mut Memory) -> Looked {
    let snapshot = consensus.local();
    if snapshot.state.cluster().is_none() {
        return Looked::Idle;
    }
    let status = consensus.engine().status();
    let plan = View { state: &snapshot.state, status: &status, now: consensus.now() }.plan();
    if plan.is_empty() {
        *memory = Memory::default();
        return Looked::Idle;
    }
    let Memory { told, due } = memory;
    told.retain(|who, _| plan.iter().any(|(other, _)| other == who));
    due.retain(|(step, _)| plan.iter().any(|(_, next)| matches!(next, Next::Take(taken) if taken == step)));
    let mut steps = Vec::new();
    for (who, next) in plan {
        match next {
            Next::Take(step) => steps.push((who, step)),
            Next::Wait(why) => tell(told, who, why),
        }
    }
    steps.order_by_key(|(_, step)| step.rank());
    for (who, step) in steps {
        let known = due.iter().find(|(known, _)| *known == step).map(|(_, since)| *since);
        let since = known.unwrap_or_else(Instant::now);
        if known.is_none() {
            due.push((step.clone(), since));
        }
        if !is_safe(&step, &status, since.elapsed()) {
            continue;
        }
        tracing::info!(who, ?step, "membership step");
        let taken = timeout(STEP_TIMEOUT, take(consensus, step)).await.unwrap_or(Err(StepError::Late));
        match taken {
            Ok(()) => return Looked::Took,
            Err(error) => tell(told, who, error.to_string()),
        }
    }
    Looked::Waits
}

/// Logs a reason for waiting once. Ignores digits, so that a progress counter does not cause more log lines.
fn tell(told: &mut BTreeMap<String, String>, who: String, why: String) {
    let kind: String = why.chars().filter(|c| !c.is_ascii_digit()).collect();
    if told.get(&who) != Some(&kind) {
        tracing::info!(who, why, "membership step waits");
        told.insert(who, kind);
    }
}

async fn take(consensus: &Consensus, step: Step) -> Result<(), StepError> {
    let engine = consensus.engine();
    let set = |node, role, member, is_voter| Body::SetMembership { node, role, member, is_voter };
    let body = match step {
        Step::Teach { member, address } => return Ok(engine.add_learner(member, address).await?),
        Step::Move { member, address } => return Ok(engine.move_member(member, address).await?),
        Step::Enfranchise { member } => return Ok(engine.promote(member).await?),
        Step::Expel { member } => return Ok(engine.remove(member).await?),
        Step::HandOver { to } => return Ok(engine.transfer(to).await?),
        Step::Name { node } => set(node, Role::Manager, MemberId(fresh_member(consensus)), false),
        Step::Record { node, member } => set(node, Role::Manager, member, true),
        Step::Release { node, role } => set(node, role, MemberId(0), false),
        Step::Demote { node, version, spec } => Body::UpdateNode { node, version, spec },
        Step::Forget { node } => Body::RemoveNode { node, force: true },
    };
    consensus.propose_own(body).await?;
    Ok(())
}

fn fresh_member(consensus: &Consensus) -> u64 {
    // The value 0 means that there is no member.
    u64::try_from(consensus.environment().random() >> 64).unwrap_or(1).max(1)
}

#[cfg(test)]
mod tests;
