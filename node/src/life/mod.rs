//! The life of a node: it enters a cluster, has a role there, and leaves. Pure: no clock, no randomness, no I/O.
//!
//! [`next`] makes the decisions. Its caller reports what has happened ([`Event`]) and what is true now ([`Facts`]), and
//! carries out the returned [`Step`]s. The daemon does this on a real host, and the simulator on simulated ones.
//!
//! | From | Because of | To |
//! |---|---|---|
//! | `NoCluster` | `init`, `join`, `backup restore` | `Joining`, then `Opening` |
//! | `Opening` | no files, no unlock key, unusable files | `NoCluster`, `Locked`, `Unusable` |
//! | `Opening` | the node's roles have started | `Worker`, `Manager` |
//! | `Locked`, `Unusable` | `unlock`, the next attempt | `Opening` |
//! | `Worker` | a promotion | `Manager` |
//! | `Manager` | a demotion | `Demoted`, then `Worker` |
//! | `Manager` | a newer cluster, which replaces this one | `Superseded`, then the role there |
//! | every role | the removal of the node | `Removed` |
//! | every role | a new address, `init --force-new-cluster` | `Opening` |
//! | every state | `leave` | `NoCluster` |
//!
//! A daemon always starts in `Opening`, so every step may be the last one before a power failure. The core decides from
//! the facts, and not from its memory of earlier steps. Every step may therefore be repeated.

mod alone;
mod backoff;
mod certificate;
mod enter;
mod facts;
mod leave;
mod opening;
mod role;
#[cfg(test)]
mod tests;
mod unlock_key;

use std::collections::VecDeque;
use std::net::SocketAddr;
use std::sync::Arc;

use rswarm_types::MemberId;
use rswarm_types::cluster::UnlockKey;
use rswarm_types::session::Leaving;
use rswarm_types::spec::Role;

pub use crate::membership::MembershipError;
pub use facts::{Certificate, Facts, Files, IdentityFile, ManagerFacts, WorkerFacts};

/// Interval of checks while the node is in a cluster, in milliseconds. Not every change of the facts causes an event.
const LOOK_MS: u64 = 1_000;

/// The state of a node.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub enum State {
    /// The node's files are read, and its roles start. Each daemon starts in this state.
    #[default]
    Opening,
    /// The node is in no cluster.
    NoCluster,
    /// The node needs the cluster's unlock key to read its files. Its containers continue.
    Locked,
    /// The node is in a cluster, but cannot read its files or start its worker. This is retried.
    Unusable,
    /// A command replaces the node's files: `init`, `join`, `backup restore` or `init --force-new-cluster`.
    Joining,
    /// The node is a worker, or the cluster has not decided about its role yet.
    Worker,
    /// The node is a manager with this Raft member id. It is 0 until the cluster has assigned one.
    Manager(MemberId),
    /// The node was a manager, and becomes a worker.
    Demoted,
    /// The cluster has removed the node, for this reason.
    Removed(String),
    /// The node was a manager until `--force-new-cluster` or `backup restore` replaced its cluster.
    Superseded,
    /// The daemon stops.
    Stopping,
}

/// Why a step or a request failed.
pub type Failure = Arc<MembershipError>;
/// Number of a request, which its answer repeats.
pub type Ticket = u64;

/// A request of a user, or of another part of the daemon.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum Request {
    Enter(Way),
    Leave {
        force: bool,
        /// Time of the request, in milliseconds since the daemon started.
        asked_ms: u64,
        /// Containers outside services that use networks of the cluster.
        attached: Vec<String>,
    },
    /// Somebody wants to work with this node's containers, which needs a worker.
    UseWorker,
    /// Encrypt this manager's secrets with the cluster's current unlock key.
    FollowUnlockKey,
}

/// A way into a cluster.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Way {
    Init,
    Join,
    /// `backup restore`
    Restore,
    /// `init --force-new-cluster`
    Force,
    Unlock,
}

/// Something that has happened.
#[derive(Clone, Debug)]
pub enum Event {
    /// The facts may have changed, or it is the time of [`Life::wakes_at_ms`].
    Woken,
    /// All steps were carried out.
    Done,
    /// A step failed, and those after it were skipped.
    Failed(Failure),
    Asked(Ticket, Request),
    /// The result of [`Step::Prepare`] or [`Step::FindManager`].
    Prepared(Ticket, Result<(), Failure>),
    /// The result of [`Step::AskForRole`].
    RoleAsked(Result<(), String>),
    /// The result of [`Step::ConfirmUnlockKey`].
    UnlockKeyConfirmed(Result<(), Failure>),
    /// The worker has opened a session with a manager.
    Connected,
    /// The cluster has decided about this node's role. `member` is its Raft member id, or 0.
    Assigned {
        role: Role,
        member: MemberId,
    },
    /// The host's addresses have changed. `has_moved` says whether this node must use another one.
    AddressesChanged {
        has_moved: bool,
    },
    /// The daemon stops, or even the whole host.
    Stopping {
        host_stops: bool,
        has_running_containers: bool,
    },
}

/// An action that the core has decided on. Steps are carried out in order, and each one may be repeated.
#[derive(Clone, Debug)]
pub enum Step {
    /// Answer a request.
    Answer(Ticket, Result<(), Failure>),
    /// Log a warning.
    Warn(String),

    // These steps run in the background and change nothing on this node. An event reports the result.
    /// Check a request for a way into a cluster, and do everything that is possible without changing this node.
    Prepare(Ticket),
    /// Look for managers of this node's own cluster at the address in a `join` command.
    FindManager(Ticket),
    /// Ask the cluster to change this node's role.
    AskForRole(Role),
    /// Wait until this manager's state contains the cluster's current unlock key.
    ConfirmUnlockKey,

    // Files.
    /// Read the node's identity and certificate, and update its addresses.
    Open,
    /// Write the files of a new membership, or unlock those of the present one. See [`Self::Prepare`].
    Write(Ticket),
    /// Store the Raft member id, or 0 if this node is no manager, and the known managers.
    KeepMember(MemberId),
    /// Remove the Raft log.
    WipeRaft,
    /// Get a new certificate from a manager.
    Renew,
    /// Store an unlock key, before it is used to encrypt anything.
    KeepUnlockKey(UnlockKey),
    /// Encrypt the key of the certificate.
    SealCertificate,
    /// Encrypt the keys of the Raft log, or decrypt them if there is no unlock key.
    SealLog {
        is_sealed: bool,
    },
    /// Decrypt the key of the certificate, and then remove the unlock key.
    RemoveUnlockKey,
    /// Remove all files of the cluster.
    Forget,

    // Roles.
    /// Start a worker without managers, for containers outside services.
    StartOwnWorker,
    /// Stop that worker. Its containers continue.
    StopOwnWorker,
    /// Start the worker of this cluster.
    StartWorker,
    /// Make the worker use these managers.
    FollowManagers(Vec<SocketAddr>),
    /// Start the manager. Nobody can reach it yet.
    StartManager {
        member: MemberId,
        /// How long it must not make any decisions, in milliseconds.
        rest_ms: u64,
    },
    /// Let this manager issue the certificate of its own node.
    CertifyItself,
    /// Let other nodes and local clients reach the manager.
    ServeManager,
    StopManager,
    /// Stop all workers and the manager. Containers continue.
    StopRoles(Leaving),
    /// Remove the containers of services. The worker has stopped.
    RemoveContainers,
    /// Remove networks, unless containers still use them. The worker has stopped.
    RemoveNetworks,
    /// Remove this node from the cluster that it has just joined.
    Withdraw(Ticket),
}

/// What the current steps are for.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
enum Purpose {
    #[default]
    None,
    StartOwnWorker,
    Open,
    ChangeRole,
    Certify,
    GiveWay,
    KeepManagers,
    Renew,
    FollowUnlockKey,
    Write,
    Undo,
    Leave,
}

/// A command that takes more than one decision.
#[derive(Clone, Debug)]
enum Command {
    Enter(enter::Entry),
    Leave(leave::Departure),
}

/// Something that the node must take care of. Returns the next steps.
type Duty = fn(&mut Life, &Facts) -> Vec<Step>;

/// The state of a node, with everything that the core must remember.
#[derive(Clone, Debug, Default)]
pub struct Life {
    pub state: State,
    purpose: Purpose,
    command: Option<Command>,
    /// Requests that wait until the current command is done.
    requests: VecDeque<(Ticket, Request)>,
    /// Answers that are sent as soon as the node reaches a lasting state, such as `Worker` or `NoCluster`.
    answers: Vec<(Ticket, Result<(), Failure>)>,
    opening: opening::Attempts,
    role: role::Attempts,
    certificate: certificate::Renewal,
    unlock_key: unlock_key::Watch,
    own_worker: alone::OwnWorker,
    /// Time at which the node last left a cluster.
    left_ms: Option<u64>,
    wakes_at_ms: Option<u64>,
}

/// Decides what to do after an event.
pub fn next(mut life: Life, event: Event, facts: &Facts) -> (Life, Vec<Step>) {
    life.wakes_at_ms = None;
    let mut steps = life.take(event, facts);
    while steps.is_empty() {
        let before = life.state.clone();
        steps = life.plan(facts);
        // One state may lead to another without any steps.
        if life.state == before {
            break;
        }
    }
    (life, steps)
}

impl Life {
    /// Returns the time at which the next decision is due, even without an event.
    pub fn wakes_at_ms(&self) -> Option<u64> {
        self.wakes_at_ms
    }

    /// Returns whether the node works in a cluster, in whatever role.
    pub fn is_member(&self) -> bool {
        use State::{Demoted, Manager, Removed, Superseded, Worker};
        matches!(self.state, Worker | Manager(_) | Demoted | Removed(_) | Superseded)
    }

    fn take(&mut self, event: Event, facts: &Facts) -> Vec<Step> {
        match event {
            Event::Woken => Vec::new(),
            Event::Done => self.finished(Ok(()), facts),
            Event::Failed(why) => self.finished(Err(why), facts),
            Event::Asked(ticket, request) => {
                self.requests.push_back((ticket, request));
                Vec::new()
            }
            Event::Prepared(ticket, result) => self.prepared(ticket, result, facts),
            Event::RoleAsked(answer) => self.role_asked(answer, facts),
            Event::UnlockKeyConfirmed(result) => self.unlock_key_confirmed(result, facts),
            Event::Connected if self.is_member() => {
                // Store the known managers, so that the node finds them after a restart.
                self.begin(Purpose::KeepManagers, vec![Step::KeepMember(facts.files.identity.member())])
            }
            Event::Connected => Vec::new(),
            Event::Assigned { role, member } => {
                self.assigned(role, member, facts);
                Vec::new()
            }
            Event::AddressesChanged { has_moved } => self.addresses_changed(has_moved, facts),
            Event::Stopping { host_stops, has_running_containers } => self.stop(host_stops, has_running_containers),
        }
    }

    /// Returns the next steps, independent of the last event.
    fn plan(&mut self, facts: &Facts) -> Vec<Step> {
        let steps = self.start_requests(facts);
        if !steps.is_empty() {
            return steps;
        }
        match self.state {
            State::Opening => self.open(facts),
            State::NoCluster | State::Locked => self.work_alone(facts),
            State::Unusable => self.first_of(&[Self::settle, Self::continue_leaving, Self::open_again], facts),
            State::Joining | State::Stopping => Vec::new(),
            State::Worker | State::Manager(_) | State::Demoted | State::Removed(_) | State::Superseded => {
                self.work_in_cluster(facts)
            }
        }
    }

    fn work_in_cluster(&mut self, facts: &Facts) -> Vec<Step> {
        self.wake_at(facts.now_ms + LOOK_MS);
        let duties = [
            Self::give_way,
            Self::change_role,
            Self::follow_unlock_key,
            Self::renew_certificate,
            Self::settle,
            Self::continue_leaving,
        ];
        self.first_of(&duties, facts)
    }

    /// Returns the steps of the first duty that has something to do.
    fn first_of(&mut self, duties: &[Duty], facts: &Facts) -> Vec<Step> {
        duties.iter().map(|duty| duty(self, facts)).find(|steps| !steps.is_empty()).unwrap_or_default()
    }

    /// Handles the result of the last steps.
    fn finished(&mut self, result: Result<(), Failure>, facts: &Facts) -> Vec<Step> {
        match std::mem::take(&mut self.purpose) {
            Purpose::None => Vec::new(),
            Purpose::StartOwnWorker => self.own_worker_started(result, facts),
            Purpose::Open => self.opened(result, facts),
            Purpose::ChangeRole => self.role_changed(result, facts),
            Purpose::Certify => self.certified(result, facts),
            Purpose::GiveWay => self.gave_way(result),
            Purpose::KeepManagers => {
                let warn = |why| Step::Warn(format!("cannot store the list of managers: {}", text(&why)));
                result.err().map(warn).into_iter().collect()
            }
            Purpose::Renew => self.renewed(result, facts),
            Purpose::FollowUnlockKey => self.unlock_key_followed(result, facts),
            Purpose::Write => self.written(result),
            // If files remain, the node opens them.
            Purpose::Undo => {
                self.reopen();
                Vec::new()
            }
            Purpose::Leave => self.left(result, facts),
        }
    }

    /// Starts the requests that do not have to wait.
    fn start_requests(&mut self, facts: &Facts) -> Vec<Step> {
        if matches!(self.state, State::Opening | State::Joining | State::Stopping) {
            return Vec::new();
        }
        while let Some(at) = self.requests.iter().position(|(_, request)| self.can_start(request)) {
            let Some((ticket, request)) = self.requests.remove(at) else { break };
            let steps = match request {
                Request::Enter(way) => self.enter(ticket, way, facts),
                Request::Leave { force, asked_ms, attached } => self.leave(ticket, force, asked_ms, &attached, facts),
                Request::UseWorker => self.use_worker(ticket),
                Request::FollowUnlockKey => self.ask_for_unlock_key(ticket),
            };
            if !steps.is_empty() {
                return steps;
            }
        }
        Vec::new()
    }

    fn can_start(&self, request: &Request) -> bool {
        match (request, &self.command) {
            (Request::UseWorker | Request::FollowUnlockKey, _) | (_, None) => true,
            (Request::Leave { .. }, Some(Command::Leave(_))) => true,
            (Request::Leave { .. }, Some(Command::Enter(entry))) => entry.is_settling(),
            (Request::Enter(_), Some(_)) => false,
        }
    }

    /// Remembers what the steps are for, and returns them.
    fn begin(&mut self, purpose: Purpose, steps: Vec<Step>) -> Vec<Step> {
        self.purpose = purpose;
        steps
    }

    fn wake_at(&mut self, at_ms: u64) {
        self.wakes_at_ms = Some(self.wakes_at_ms.map_or(at_ms, |known| known.min(at_ms)));
    }
}

/// Returns an error with all its causes.
fn text(why: &Failure) -> String {
    crate::errors::chain(&**why)
}
