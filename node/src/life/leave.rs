//! `rswarm leave`: a manager is demoted first, so that the others keep their majority.

use std::sync::Arc;

use rswarm_types::session::Leaving;
use rswarm_types::spec::Role;

use super::certificate::Renewal;
use super::{Command, Facts, Failure, Life, MembershipError, Purpose, State, Step, Ticket};

/// Maximum time that a leaving manager waits for its demotion, in milliseconds.
const DEMOTION_TIMEOUT_MS: u64 = 20_000;
/// Maximum time until it is clear whether another host uses this node's identity, in milliseconds. After a power failure,
/// the managers may take the node's old session for another host.
const CONTEST_TIMEOUT_MS: u64 = 15_000;
/// Maximum time that a leaving node looks for a manager to notify, in milliseconds. Without a notification, the
/// managers notice the missing heartbeats.
const GOODBYE_TIMEOUT_MS: u64 = 3_000;
/// Interval of checks while the node waits, in milliseconds.
const LOOK_MS: u64 = 20;

const NO_MAJORITY: &str = "the others would be no majority of the managers, or do not answer";

/// A node that is leaving its cluster.
#[derive(Clone, Debug)]
pub struct Departure {
    /// The `leave` requests that wait for an answer.
    tickets: Vec<Ticket>,
    force: bool,
    stage: Stage,
    /// End of the current stage, in milliseconds.
    until_ms: u64,
}

#[derive(Clone, Debug)]
enum Stage {
    /// Waits until it is clear whether another host uses the same identity, because a demotion would then affect that
    /// host.
    Contested,
    /// The cluster was asked to make this manager a worker.
    Asking,
    /// Waits until the demoted manager has stopped. `refused` is the reason if the cluster has refused the demotion.
    Demoting { refused: Option<String> },
    /// The manager has stopped. The node looks for a manager on another node, to notify it.
    FindingManager,
    /// The demotion took too long. The cluster was asked to keep this manager.
    Staying,
}

impl Life {
    /// Begins to leave, unless that is refused.
    pub(super) fn leave(
        &mut self,
        ticket: Ticket,
        force: bool,
        asked_ms: u64,
        attached: &[String],
        facts: &Facts,
    ) -> Vec<Step> {
        if let Some(answer) = self.refuse_to_leave(force, asked_ms, attached, facts) {
            return vec![Step::Answer(ticket, answer.map_err(Arc::new))];
        }
        if let Some(Command::Leave(departure)) = &mut self.command {
            departure.tickets.push(ticket);
            departure.force |= force;
            return Vec::new();
        }
        let mut steps = Vec::new();
        if let Some(Command::Enter(entry)) = self.command.take() {
            let why =
                MembershipError::Refused("another command made this node leave before it had fully joined".into());
            steps.push(Step::Answer(entry.ticket, Err(Arc::new(why))));
        }
        let until_ms = facts.now_ms + CONTEST_TIMEOUT_MS;
        let departure = Departure { tickets: vec![ticket], force, stage: Stage::Contested, until_ms };
        self.command = Some(Command::Leave(departure));
        steps.extend(self.continue_leaving(facts));
        steps
    }

    /// Returns the answer if the node must not leave, or does not have to.
    fn refuse_to_leave(
        &self,
        force: bool,
        asked_ms: u64,
        attached: &[String],
        facts: &Facts,
    ) -> Option<Result<(), MembershipError>> {
        let refused = |text: String| Some(Err(MembershipError::Refused(text)));
        match self.state {
            // An earlier `leave` request has completed since this one was made.
            State::NoCluster if self.left_ms.is_some_and(|left| left >= asked_ms) => Some(Ok(())),
            State::NoCluster => Some(Err(MembershipError::NotIn)),
            _ if force => None,
            State::Locked => Some(Err(MembershipError::Locked)),
            State::Unusable => Some(Err(MembershipError::NotIn)),
            // Only a manager with a vote has the cluster's state. If this is the last one, the state would be lost.
            _ if facts.manager.as_ref().is_some_and(|manager| manager.voters == 1 && manager.lacks.is_none()) => {
                Some(Err(MembershipError::LastManager))
            }
            _ if !attached.is_empty() => refused(format!(
                "these containers are on networks of the swarm, which they would lose: {}\n       \
                 take them off with: rswarm network disconnect, or leave with: rswarm leave --force",
                attached.join(", ")
            )),
            _ => None,
        }
    }

    /// Handles the cluster's answer to [`Step::AskForRole`].
    pub(super) fn role_asked(&mut self, answer: Result<(), String>, facts: &Facts) -> Vec<Step> {
        let Some(Command::Leave(departure)) = &mut self.command else { return Vec::new() };
        match departure.stage {
            Stage::Asking => {
                if answer.is_err() {
                    // The request may have failed because the manager is already demoted and about to stop. Wait a
                    // little for that.
                    departure.until_ms = facts.now_ms + GOODBYE_TIMEOUT_MS;
                }
                departure.stage = Stage::Demoting { refused: answer.err() };
                Vec::new()
            }
            // `leave --force` has arrived while the node was asking to stay.
            Stage::Staying if departure.force => {
                (departure.stage, departure.until_ms) = (Stage::Demoting { refused: answer.err() }, facts.now_ms);
                Vec::new()
            }
            Stage::Staying => self.stay(&answer.err().unwrap_or_else(|| NO_MAJORITY.into())),
            Stage::Contested | Stage::Demoting { .. } | Stage::FindingManager => Vec::new(),
        }
    }

    /// Continues to leave after the manager has stopped, or if that takes too long.
    pub(super) fn continue_leaving(&mut self, facts: &Facts) -> Vec<Step> {
        let Some(Command::Leave(departure)) = &mut self.command else { return Vec::new() };
        let is_late = facts.now_ms >= departure.until_ms;
        match departure.stage.clone() {
            Stage::Asking | Stage::Staying => return Vec::new(),
            Stage::Contested => {
                let is_contested = facts.worker.as_ref().is_some_and(|worker| worker.is_contested);
                if facts.manager.as_ref().is_none_or(|manager| manager.voters < 2) {
                    return self.depart();
                }
                if !is_contested {
                    departure.stage = Stage::Asking;
                    departure.until_ms = facts.now_ms + DEMOTION_TIMEOUT_MS;
                    return vec![Step::AskForRole(Role::Worker)];
                }
                if departure.force || is_late {
                    return self.depart();
                }
            }
            Stage::Demoting { .. } if facts.manager.is_none() => {
                departure.stage = Stage::FindingManager;
                departure.until_ms = facts.now_ms + GOODBYE_TIMEOUT_MS;
            }
            Stage::Demoting { refused } if is_late && departure.force => {
                let why = refused.unwrap_or_else(|| NO_MAJORITY.into());
                let mut steps = vec![Step::Warn(format!("the node leaves without having been demoted: {why}"))];
                steps.extend(self.depart());
                return steps;
            }
            Stage::Demoting { refused: Some(why) } if is_late => return self.stay(&why),
            Stage::Demoting { refused: None } if is_late => {
                departure.stage = Stage::Staying;
                return vec![Step::AskForRole(Role::Manager)];
            }
            Stage::FindingManager if is_late || facts.worker.as_ref().is_none_or(|w| w.is_session_elsewhere) => {
                return self.depart();
            }
            Stage::Demoting { .. } | Stage::FindingManager => {}
        }
        self.wake_at(facts.now_ms + LOOK_MS);
        Vec::new()
    }

    /// Leaves the cluster without waiting for its consent, and removes its data from this host.
    fn depart(&mut self) -> Vec<Step> {
        let steps = vec![Step::StopRoles(Leaving::Shutdown), Step::RemoveContainers, Step::Forget];
        self.begin(Purpose::Leave, steps)
    }

    pub(super) fn left(&mut self, result: Result<(), Failure>, facts: &Facts) -> Vec<Step> {
        if result.is_ok() {
            self.left_ms = Some(facts.now_ms);
            self.certificate = Renewal::default();
        }
        if let Some(Command::Leave(departure)) = self.command.take() {
            self.answers.extend(departure.tickets.into_iter().map(|ticket| (ticket, result.clone())));
        }
        self.reopen();
        Vec::new()
    }

    fn stay(&mut self, why: &str) -> Vec<Step> {
        let Some(Command::Leave(departure)) = self.command.take() else { return Vec::new() };
        let text = format!(
            "this node stays a manager: {why}\n       \
             without it the remaining managers may lack a majority; to leave all the same: rswarm leave --force"
        );
        let why = Arc::new(MembershipError::Refused(text));
        departure.tickets.into_iter().map(|ticket| Step::Answer(ticket, Err(Arc::clone(&why)))).collect()
    }
}
