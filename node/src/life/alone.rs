//! The worker of a node without managers, which is in no cluster or locked. Containers outside services need a worker
//! even then.

use std::sync::Arc;

use super::backoff::Backoff;
use super::{Facts, Failure, IdentityFile, Life, MembershipError, Purpose, State, Step, Ticket, text};

/// First and longest pause between attempts to start the worker, in milliseconds.
const PAUSES_MS: (u64, u64) = (500, 30_000);
/// Interval of checks whether there is anything to do, in milliseconds.
const LOOK_MS: u64 = 60_000;

/// The worker of a node without managers.
#[derive(Clone, Debug, Default)]
pub struct OwnWorker {
    backoff: Backoff,
    /// Requests that need the worker.
    tickets: Vec<Ticket>,
}

impl Life {
    /// Handles a request that needs the worker, and answers it as soon as the worker runs.
    pub(super) fn use_worker(&mut self, ticket: Ticket) -> Vec<Step> {
        match self.state {
            State::NoCluster | State::Locked => {
                self.own_worker.tickets.push(ticket);
                Vec::new()
            }
            State::Unusable => {
                let why = self.trouble().unwrap_or_default();
                let why = MembershipError::Refused(format!("this node cannot work in its cluster: {why}"));
                vec![Step::Answer(ticket, Err(Arc::new(why)))]
            }
            _ => vec![Step::Answer(ticket, Ok(()))],
        }
    }

    /// Runs a worker if there are containers outside services. A locked node always runs one, which keeps the containers
    /// of services, and boots those of projects.
    pub(super) fn work_alone(&mut self, facts: &Facts) -> Vec<Step> {
        let has_files_again = match self.state {
            State::Locked => !facts.files.is_locked,
            _ => facts.files.identity != IdentityFile::Missing,
        };
        if has_files_again && !self.is_preparing() {
            self.reopen();
            return Vec::new();
        }
        self.wake_at(facts.now_ms + LOOK_MS);
        let is_needed = self.state == State::Locked || facts.has_own_containers || !self.own_worker.tickets.is_empty();
        if is_needed { self.keep_own_worker(facts) } else { Vec::new() }
    }

    /// Starts the worker unless it runs. After a failure, only a request ends the pause early.
    pub(super) fn keep_own_worker(&mut self, facts: &Facts) -> Vec<Step> {
        if facts.has_own_worker {
            return self.answer_users(&Ok(()));
        }
        if self.own_worker.tickets.is_empty() && !self.own_worker.backoff.is_over(facts.now_ms) {
            self.wake_at(self.own_worker.backoff.at_ms);
            return Vec::new();
        }
        self.begin(Purpose::StartOwnWorker, vec![Step::StartOwnWorker])
    }

    pub(super) fn own_worker_started(&mut self, result: Result<(), Failure>, facts: &Facts) -> Vec<Step> {
        let mut steps = Vec::new();
        match &result {
            Ok(()) => self.own_worker.backoff = Backoff::default(),
            Err(why) => {
                self.own_worker.backoff.fail(facts.now_ms, PAUSES_MS);
                let why = text(why);
                steps.push(Step::Warn(format!("cannot start a worker for this node's containers; retrying: {why}")));
            }
        }
        steps.extend(self.answer_users(&result));
        steps
    }

    fn answer_users(&mut self, answer: &Result<(), Failure>) -> Vec<Step> {
        self.own_worker.tickets.drain(..).map(|ticket| Step::Answer(ticket, answer.clone())).collect()
    }
}
