//! The node's role in the cluster: which one it has, and the steps from one to another.

use std::net::SocketAddr;

use rswarm_types::MemberId;
use rswarm_types::message::Cause;
use rswarm_types::spec::Role;

use super::backoff::Backoff;
use super::{Facts, Failure, Life, Purpose, State, Step, text};

/// First and longest pause between attempts, in milliseconds.
const PAUSES_MS: (u64, u64) = (200, 3_000);
/// Time after which a running manager counts as healthy, in milliseconds. Its next failure then counts as the first
/// one.
const HEALTHY_AFTER_MS: u64 = 60_000;
/// Time after the start of a host in which a manager makes no decisions, in milliseconds. The cluster may have been
/// recreated without this manager while the host was off. Its new managers then announce themselves within this time.
/// Without the pause, this manager would start tasks that are running elsewhere.
const REST_MS: u64 = 3_000;

/// Attempts to take on the assigned role.
#[derive(Clone, Debug, Default)]
pub struct Attempts {
    backoff: Backoff,
    /// Why the last attempt failed. `None` if it succeeded.
    pub(super) trouble: Option<String>,
    /// Time since which the manager has been working, in milliseconds.
    works_since_ms: Option<u64>,
    /// Set when the node gives up its Raft member id. It then needs a new certificate before it can be a manager again,
    /// because other managers reject certificates from before this change.
    needs_certificate: bool,
    /// Raft member id that this node has given up. It must never use this id again, because its votes are lost.
    former: MemberId,
}

impl Attempts {
    /// Tries again immediately.
    pub(super) fn forget_trouble(&mut self) {
        (self.backoff, self.trouble, self.works_since_ms) = (Backoff::default(), None, None);
    }

    fn fail(&mut self, why: String, now_ms: u64) {
        if self.works_since_ms.take().is_some_and(|since| now_ms >= since + HEALTHY_AFTER_MS) {
            self.backoff = Backoff::default();
        }
        self.backoff.fail(now_ms, PAUSES_MS);
        self.trouble = Some(why);
    }

    fn succeed(&mut self, now_ms: u64) {
        self.trouble = None;
        self.works_since_ms.get_or_insert(now_ms);
    }
}

impl Life {
    /// Returns why the node cannot take on its assigned role. It retries.
    pub fn role_trouble(&self) -> Option<&str> {
        self.role.trouble.as_deref()
    }

    /// Handles the cluster's decision about the role of this node.
    pub(super) fn assigned(&mut self, role: Role, member: MemberId, facts: &Facts) {
        let is_given_up = member != MemberId(0) && member == self.role.former;
        if !self.is_member() || matches!(self.state, State::Removed(_)) || is_given_up {
            return;
        }
        let files = &facts.files;
        let has_manager = facts.manager.is_some()
            || files.identity.member() != MemberId(0)
            || files.certificate.is_some_and(|certificate| certificate.role == Role::Manager);
        let state = match role {
            Role::Manager => State::Manager(member),
            Role::Worker if has_manager => State::Demoted,
            Role::Worker => State::Worker,
        };
        if state != self.state {
            self.state = state;
            self.role.forget_trouble();
        }
    }

    /// Takes the next step towards the assigned role.
    pub(super) fn change_role(&mut self, facts: &Facts) -> Vec<Step> {
        let (role, wanted) = match self.state {
            State::Manager(member) => (Role::Manager, member),
            State::Demoted => (Role::Worker, MemberId(0)),
            _ => return Vec::new(),
        };
        if let Some(manager) = &facts.manager {
            if let Some(why) = &manager.ended {
                self.role.fail(why.clone(), facts.now_ms);
                return vec![Step::StopManager];
            }
            if manager.member == wanted {
                self.role.succeed(facts.now_ms);
                return Vec::new();
            }
        }
        if !self.role.backoff.is_over(facts.now_ms) {
            self.wake_at(self.role.backoff.at_ms);
            return Vec::new();
        }
        let files = &facts.files;
        let own = files.identity.member();
        if facts.manager.is_some() || role == Role::Worker && own != MemberId(0) {
            self.role.former = own;
            self.role.needs_certificate = true;
            let steps = vec![Step::StopManager, Step::KeepMember(MemberId(0)), Step::WipeRaft];
            return self.begin(Purpose::ChangeRole, steps);
        }
        if self.role.needs_certificate || files.certificate.is_none_or(|certificate| certificate.role != role) {
            return self.begin(Purpose::Certify, vec![Step::Renew]);
        }
        // Without its Raft log, a member no longer knows what it has voted for. It must be silent until it gets a new id.
        let has_lost_raft = own == wanted && !files.has_raft;
        if wanted == MemberId(0) || has_lost_raft {
            self.role.trouble = None;
            if role == Role::Worker {
                self.state = State::Worker;
            }
            return Vec::new();
        }
        // Wait for enough free disk space. Otherwise, the manager would start, fill the disk and stop again and again.
        let is_full = self.role.trouble.as_ref().is_some_and(|why| Cause::RaftDiskFull.is_in(why)) && !files.has_room;
        if is_full {
            self.role.backoff.fail(facts.now_ms, PAUSES_MS);
            self.wake_at(self.role.backoff.at_ms);
            return Vec::new();
        }
        self.start_manager(wanted, facts)
    }

    /// Starts the manager with this Raft member id.
    pub(super) fn start_manager(&mut self, member: MemberId, facts: &Facts) -> Vec<Step> {
        let mut steps = Vec::new();
        if facts.files.identity.member() != member {
            // Remove the old id and its log first, so that a restarted node never uses the old id with the new log.
            steps.extend([Step::KeepMember(MemberId(0)), Step::WipeRaft]);
        }
        let rest_ms = if facts.is_first_since_boot { REST_MS.saturating_sub(facts.now_ms) } else { 0 };
        steps.push(Step::StartManager { member, rest_ms });
        if facts.files.certificate.is_some_and(|certificate| certificate.has_expired) {
            // The certificates of the other managers may have expired too, so this manager issues its own.
            steps.push(Step::CertifyItself);
        }
        // Store the id before other nodes can reach the manager, so that it keeps this id after a restart.
        steps.extend([Step::KeepMember(member), Step::ServeManager]);
        self.begin(Purpose::ChangeRole, steps)
    }

    pub(super) fn role_changed(&mut self, result: Result<(), Failure>, facts: &Facts) -> Vec<Step> {
        let Err(why) = result else { return Vec::new() };
        self.role.fail(text(&why), facts.now_ms);
        if facts.manager.is_some() { vec![Step::StopManager] } else { Vec::new() }
    }

    pub(super) fn certified(&mut self, result: Result<(), Failure>, facts: &Facts) -> Vec<Step> {
        let role = if self.state == State::Demoted { Role::Worker } else { Role::Manager };
        match result {
            Err(why) => self.role.fail(text(&why), facts.now_ms),
            Ok(()) if facts.files.certificate.is_some_and(|certificate| certificate.role == role) => {
                self.role.needs_certificate = false;
            }
            Ok(()) => self.role.fail("the managers have issued a certificate for another role".into(), facts.now_ms),
        }
        Vec::new()
    }

    /// Stops the manager for good if the cluster has removed this node, or if a newer cluster has replaced the old one:
    /// two clusters with the same id would compete for the nodes. The Raft log stays until the node leaves, because it
    /// may contain entries that no other node has.
    pub(super) fn give_way(&mut self, facts: &Facts) -> Vec<Step> {
        if let Some(worker) = &facts.worker
            && let Some(why) = &worker.removed
            && !matches!(self.state, State::Removed(_))
        {
            self.state = State::Removed(why.clone());
            self.role.forget_trouble();
            let was_manager = facts.manager.is_some() || facts.files.identity.member() != MemberId(0);
            return if was_manager { self.retire(worker.others.clone(), facts) } else { Vec::new() };
        }
        match &facts.manager {
            Some(manager) if !manager.successors.is_empty() => {
                self.state = State::Superseded;
                self.role.forget_trouble();
                self.retire(manager.successors.clone(), facts)
            }
            _ => Vec::new(),
        }
    }

    /// Stops the manager, and makes the worker follow the given managers.
    fn retire(&mut self, managers: Vec<SocketAddr>, facts: &Facts) -> Vec<Step> {
        self.role.former = facts.files.identity.member();
        self.role.needs_certificate = true;
        let steps = vec![Step::StopManager, Step::FollowManagers(managers), Step::KeepMember(MemberId(0))];
        self.begin(Purpose::GiveWay, steps)
    }

    pub(super) fn gave_way(&mut self, result: Result<(), Failure>) -> Vec<Step> {
        let warn = |why| Step::Warn(format!("this node will start its manager again after a restart: {}", text(&why)));
        result.err().map(warn).into_iter().collect()
    }
}
