//! The ways into a cluster: `init`, `join`, `backup restore`, `init --force-new-cluster` and `unlock`.
//!
//! A command first prepares everything that can fail without changing this node. Then it replaces the node's files, and
//! opens the membership from them, as after a restart of the daemon.

use std::sync::Arc;

use rswarm_types::MemberId;
use rswarm_types::session::Leaving;
use rswarm_types::spec::Role;

use super::{Command, Facts, Failure, IdentityFile, Life, MembershipError, Purpose, State, Step, Ticket, Way};
use crate::files::FilesError;

/// Maximum time without progress before a join fails, in milliseconds.
const PROGRESS_TIMEOUT_MS: u64 = 30_000;
/// Maximum time to wait for networks and published ports after the node has become a full member, in milliseconds.
const NETWORKS_TIMEOUT_MS: u64 = 20_000;
/// Replaces [`NETWORKS_TIMEOUT_MS`] if there is a known problem with the networks, so that the user soon learns about
/// it.
const BROKEN_NETWORKS_TIMEOUT_MS: u64 = 3_000;
/// Interval of checks while a join waits, in milliseconds.
const LOOK_MS: u64 = 20;

const NO_MANAGER: &str = "this node has no manager's state to go on with\n       \
                          type it on a manager that is left; if none is: rswarm backup restore FILE \
                          (docs/operations/recovery.md)";

/// A command that brings this node into a cluster.
#[derive(Clone, Debug)]
pub struct Entry {
    pub ticket: Ticket,
    way: Way,
    stage: Stage,
}

#[derive(Clone, Debug)]
enum Stage {
    /// The command is being checked and prepared. The node has not changed yet.
    Preparing,
    /// The node is in the cluster already, and looks for its managers at the given address.
    FindingManager,
    /// The files are replaced, and the membership opens.
    Replacing,
    /// The node has joined, and waits until it is a full member.
    Settling(Settling),
}

/// What a new member still lacks.
#[derive(Clone, Debug)]
struct Settling {
    began_ms: u64,
    role: Role,
    was_connected: bool,
    missing: String,
    /// Time at which `missing` last changed, in milliseconds.
    since_ms: u64,
}

impl Entry {
    pub fn is_settling(&self) -> bool {
        matches!(self.stage, Stage::Settling(_))
    }
}

impl Life {
    /// Returns what a new member is waiting for.
    pub fn join_waits_for(&self) -> Option<&str> {
        match &self.command {
            Some(Command::Enter(Entry { stage: Stage::Settling(settling), .. })) => Some(&settling.missing),
            _ => None,
        }
    }

    /// Begins a command that brings this node into a cluster, unless that is refused.
    pub(super) fn enter(&mut self, ticket: Ticket, way: Way, facts: &Facts) -> Vec<Step> {
        let command = |stage| Some(Command::Enter(Entry { ticket, way, stage }));
        if way == Way::Join && is_lost(facts) {
            self.command = command(Stage::FindingManager);
            return vec![Step::FindManager(ticket)];
        }
        if let Some(why) = self.refuse_entry(way, facts) {
            return vec![Step::Answer(ticket, Err(Arc::new(why)))];
        }
        if way == Way::Unlock {
            self.command = command(Stage::Replacing);
            self.state = State::Joining;
            return self.begin(Purpose::Write, vec![Step::Write(ticket)]);
        }
        self.command = command(Stage::Preparing);
        vec![Step::Prepare(ticket)]
    }

    fn refuse_entry(&self, way: Way, facts: &Facts) -> Option<MembershipError> {
        let files = &facts.files;
        let is_manager = files.identity.member() != MemberId(0) && files.has_raft;
        match way {
            Way::Unlock if files.is_locked => None,
            Way::Unlock if files.identity == IdentityFile::Missing => Some(MembershipError::NotIn),
            Way::Unlock => Some(MembershipError::NotLocked),
            // If the identity file is unreadable, continue, because the preparation reports the reason.
            Way::Force if !is_manager && files.identity != IdentityFile::Unreadable => {
                Some(MembershipError::Refused(NO_MANAGER.into()))
            }
            Way::Restore if matches!(files.identity, IdentityFile::Of(_)) => Some(MembershipError::AlreadyIn),
            _ if way != Way::Force && self.is_member() => Some(MembershipError::AlreadyIn),
            // Without an identity, a lock is only a leftover, and `leave` would not remove it.
            _ if files.is_locked && files.identity != IdentityFile::Missing => Some(FilesError::Sealed.into()),
            _ => None,
        }
    }

    /// Replaces the node's files after everything is prepared.
    pub(super) fn prepared(&mut self, ticket: Ticket, result: Result<(), Failure>, facts: &Facts) -> Vec<Step> {
        let entry = match self.command.take() {
            Some(Command::Enter(entry)) if entry.ticket == ticket => entry,
            other => {
                self.command = other;
                return Vec::new();
            }
        };
        if let (Err(_), _) | (_, Stage::FindingManager) = (&result, &entry.stage) {
            return vec![Step::Answer(ticket, result)];
        }
        if let Some(why) = self.refuse_entry(entry.way, facts) {
            // The node has changed during the preparations, so the command is no longer allowed.
            let mut steps = withdrawal(&entry);
            steps.push(Step::Answer(ticket, Err(Arc::new(why))));
            return steps;
        }
        let steps = match entry.way {
            Way::Force => vec![Step::StopRoles(Leaving::Restart), Step::Write(ticket)],
            _ => vec![Step::StopRoles(Leaving::Restart), Step::Forget, Step::Write(ticket)],
        };
        self.command = Some(Command::Enter(Entry { stage: Stage::Replacing, ..entry }));
        self.state = State::Joining;
        self.begin(Purpose::Write, steps)
    }

    pub(super) fn written(&mut self, result: Result<(), Failure>) -> Vec<Step> {
        if let Err(why) = result {
            if self.has_replaced_files() {
                return self.undo(why);
            }
            // The node returns to its previous state, so that the command can be repeated.
            self.answer_entry(Err(why));
        }
        self.reopen();
        Vec::new()
    }

    /// Returns whether a command is still being prepared. Nothing else may change the node in the meantime.
    pub(super) fn is_preparing(&self) -> bool {
        matches!(&self.command, Some(Command::Enter(Entry { stage: Stage::Preparing, .. })))
    }

    /// Returns whether a command has replaced the node's files with new ones, and has not ended yet.
    pub(super) fn has_replaced_files(&self) -> bool {
        match &self.command {
            Some(Command::Enter(Entry { way, stage: Stage::Replacing, .. })) => {
                !matches!(way, Way::Force | Way::Unlock)
            }
            _ => false,
        }
    }

    /// Leaves the new cluster again, because the command has failed.
    pub(super) fn undo(&mut self, why: Failure) -> Vec<Step> {
        let mut steps = match &self.command {
            Some(Command::Enter(entry)) => withdrawal(entry),
            _ => Vec::new(),
        };
        steps.extend([Step::StopRoles(Leaving::Shutdown), Step::RemoveContainers, Step::Forget]);
        self.answer_entry(Err(why));
        self.state = State::Joining;
        self.begin(Purpose::Undo, steps)
    }

    /// Answers the command as soon as the node is in a lasting state.
    fn answer_entry(&mut self, result: Result<(), Failure>) {
        if let Some(Command::Enter(entry)) = self.command.take_if(|command| matches!(command, Command::Enter(_))) {
            self.answers.push((entry.ticket, result));
        }
    }

    /// Ends a command whose membership did not open.
    pub(super) fn entry_failed(&mut self, why: Failure) {
        if matches!(&self.command, Some(Command::Enter(Entry { stage: Stage::Replacing, .. }))) {
            self.answer_entry(Err(why));
        }
    }

    /// Ends a command after the membership has opened. A new member must still wait.
    pub(super) fn entered(&mut self, facts: &Facts) {
        let is_member = self.is_member();
        let Some(Command::Enter(entry)) = &mut self.command else { return };
        if !matches!(entry.stage, Stage::Replacing) {
            return;
        }
        if entry.way != Way::Join || !is_member {
            return self.answer_entry(Ok(()));
        }
        let role = facts.files.certificate.map_or(Role::Worker, |certificate| certificate.role);
        let (began_ms, since_ms) = (facts.now_ms, facts.now_ms);
        entry.stage =
            Stage::Settling(Settling { began_ms, role, was_connected: false, missing: String::new(), since_ms });
    }

    /// Waits until a new node is a full member, and reports what is missing.
    pub(super) fn settle(&mut self, facts: &Facts) -> Vec<Step> {
        let role_trouble = self.role.trouble.clone();
        let Some(Command::Enter(Entry { stage: Stage::Settling(settling), .. })) = &mut self.command else {
            return Vec::new();
        };
        let worker = facts.worker.clone().unwrap_or_default();
        settling.was_connected |= worker.session.is_some();
        let missing = match (settling.role, &facts.manager) {
            _ if !settling.was_connected => Some("a session with a manager".to_owned()),
            (Role::Worker, _) => None,
            (Role::Manager, Some(manager)) => manager.lacks.clone(),
            (Role::Manager, None) => Some(match &role_trouble {
                Some(trouble) => format!("its manager to start: {trouble}"),
                None => "the other managers to make it one".into(),
            }),
        };
        let Some(missing) = missing else {
            // Also wait for the networks, so that this node answers on published ports.
            let timeout_ms = if worker.has_network_trouble { BROKEN_NETWORKS_TIMEOUT_MS } else { NETWORKS_TIMEOUT_MS };
            if worker.has_networks || facts.now_ms >= settling.began_ms + timeout_ms {
                self.answer_entry(Ok(()));
                return self.answers.drain(..).map(|(ticket, answer)| Step::Answer(ticket, answer)).collect();
            }
            settling.missing = "the cluster's networks".into();
            self.wake_at(facts.now_ms + LOOK_MS);
            return Vec::new();
        };
        if settling.missing != missing {
            (settling.missing, settling.since_ms) = (missing, facts.now_ms);
        }
        let is_late = facts.now_ms >= settling.since_ms + PROGRESS_TIMEOUT_MS;
        if !is_late && worker.removed.is_none() {
            self.wake_at(facts.now_ms + LOOK_MS);
            return Vec::new();
        }
        let (role, missing) = (settling.role, &settling.missing);
        let why = worker.removed.or(role_trouble);
        let trouble = worker.trouble.map(|trouble| format!("\n       {trouble}")).unwrap_or_default();
        let why = why.unwrap_or_else(|| format!("it waited {} s for {missing}{trouble}", PROGRESS_TIMEOUT_MS / 1_000));
        let why = MembershipError::Refused(format!("this node did not become a {role}, and left again: {why}"));
        self.undo(Arc::new(why))
    }
}

/// Returns whether the node is in a cluster, but cannot reach a manager with a leader.
fn is_lost(facts: &Facts) -> bool {
    let hears_leader = facts.manager.as_ref().is_some_and(|manager| manager.hears_leader);
    facts.worker.as_ref().is_some_and(|worker| worker.session.is_none() && worker.removed.is_none()) && !hears_leader
}

/// Returns the step that removes a node from the cluster that has admitted it.
fn withdrawal(entry: &Entry) -> Vec<Step> {
    if entry.way == Way::Join { vec![Step::Withdraw(entry.ticket)] } else { Vec::new() }
}
