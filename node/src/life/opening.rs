//! Opens a membership from its files: after a start of the daemon, and after each change of the files or the address.

use rswarm_types::MemberId;
use rswarm_types::session::Leaving;

use super::backoff::Backoff;
use super::{Facts, Failure, IdentityFile, Life, Purpose, State, Step, text};
use crate::files::FilesError;

/// First and longest pause between attempts, in milliseconds.
const PAUSES_MS: (u64, u64) = (500, 30_000);

/// Attempts to open the membership.
#[derive(Clone, Debug, Default)]
pub struct Attempts {
    backoff: Backoff,
    /// Why the node cannot work in its cluster.
    trouble: Option<String>,
}

impl Life {
    /// Returns why the node cannot work in its cluster, if it is in one.
    pub fn trouble(&self) -> Option<&str> {
        self.opening.trouble.as_deref()
    }

    /// Reads the files, and starts the manager and the worker, one after the other.
    pub(super) fn open(&mut self, facts: &Facts) -> Vec<Step> {
        let files = &facts.files;
        let member = files.identity.member();
        if files.identity == IdentityFile::Missing {
            return self.rest(State::NoCluster, None, facts);
        }
        if files.is_locked {
            return self.rest(State::Locked, Some(FilesError::Sealed.to_string()), facts);
        }
        if files.certificate.is_none() {
            // While the node was locked, a worker without managers was running its containers.
            return self.begin(Purpose::Open, vec![Step::StopOwnWorker, Step::Open]);
        }
        match &facts.manager {
            // If the manager cannot start, the worker starts anyway, and the manager is retried.
            None if member != MemberId(0) && files.has_raft && self.role.trouble.is_none() => {
                return self.start_manager(member, facts);
            }
            Some(manager) if !manager.is_served => return self.begin(Purpose::ChangeRole, vec![Step::ServeManager]),
            _ => {}
        }
        if facts.worker.is_none() {
            return self.begin(Purpose::Open, vec![Step::StartWorker]);
        }
        self.opening.backoff = Backoff::default();
        self.rest(if member == MemberId(0) { State::Worker } else { State::Manager(member) }, None, facts)
    }

    pub(super) fn opened(&mut self, result: Result<(), Failure>, facts: &Facts) -> Vec<Step> {
        let Err(why) = result else { return Vec::new() };
        if self.has_replaced_files() {
            return self.undo(why);
        }
        self.opening.backoff.fail(facts.now_ms, PAUSES_MS);
        let mut steps = vec![Step::StopRoles(Leaving::Restart)];
        let trouble = text(&why);
        self.entry_failed(why);
        steps.extend(self.rest(State::Unusable, Some(trouble), facts));
        steps
    }

    /// Opens the membership again after a pause.
    pub(super) fn open_again(&mut self, facts: &Facts) -> Vec<Step> {
        if self.is_preparing() {
            return Vec::new();
        }
        if facts.lacks_address {
            // The projects serve local clients until an address arrives.
            return self.keep_own_worker(facts);
        }
        if self.opening.backoff.is_over(facts.now_ms) {
            self.reopen();
        } else {
            self.wake_at(self.opening.backoff.at_ms);
        }
        Vec::new()
    }

    /// Reads the files again. The roles must have stopped.
    pub(super) fn reopen(&mut self) {
        self.state = State::Opening;
        self.role.forget_trouble();
    }

    /// Enters a state that lasts until something changes, and sends the answers that were waiting for this.
    fn rest(&mut self, state: State, trouble: Option<String>, facts: &Facts) -> Vec<Step> {
        self.state = state;
        self.opening.trouble = trouble;
        self.entered(facts);
        self.answers.drain(..).map(|(ticket, answer)| Step::Answer(ticket, answer)).collect()
    }

    pub(super) fn addresses_changed(&mut self, has_moved: bool, facts: &Facts) -> Vec<Step> {
        match self.state {
            State::Unusable if facts.lacks_address => {}
            State::Unusable if !self.is_preparing() => self.reopen(),
            State::NoCluster | State::Locked if has_moved => return vec![Step::StopOwnWorker],
            _ if has_moved && self.is_member() => {
                self.reopen();
                return vec![Step::StopRoles(Leaving::Restart)];
            }
            _ => {}
        }
        Vec::new()
    }

    /// Stops the node's roles because the daemon stops. Also removes the networks if the host stops.
    pub(super) fn stop(&mut self, host_stops: bool, has_running_containers: bool) -> Vec<Step> {
        self.state = State::Stopping;
        let is_restart = has_running_containers && !host_stops;
        let mut steps = vec![Step::StopRoles(if is_restart { Leaving::Restart } else { Leaving::Shutdown })];
        if host_stops {
            // This also happens when the package is removed. Other programs may then need the ports and interface names.
            steps.push(Step::RemoveNetworks);
        }
        steps
    }
}
