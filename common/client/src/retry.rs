//! Rules for retrying calls to the cluster.

use std::error::Error as _;
use std::time::Duration;

use rswarm_api::{Reason, status};
use rswarm_types::backoff;
use rswarm_types::limits::CLIENT_RETRY_MS;
use tokio::time::Instant;
use tonic::metadata::{Ascii, MetadataValue};
use tonic::{Code, Request, Status};

use crate::id::new_request_id;

/// Maximum number of attempts for a change if other clients change the object at the same time.
pub const STALE_TRIES: usize = 5;
/// Metadata key of the request id, which stays the same when a call is repeated.
const REQUEST_KEY: &str = "rswarm-request";
/// First and longest pause between two attempts.
const PAUSE: (Duration, Duration) = (Duration::from_millis(50), Duration::from_secs(1));

/// The attempts of one call to the cluster.
pub struct Attempts {
    id: MetadataValue<Ascii>,
    is_change: bool,
    deadline: Instant,
    pause: Duration,
    is_uncertain: bool,
}

/// The next step after a failed attempt.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Next {
    /// Return the error, because another attempt would fail, too.
    Fail,
    /// Return the error, because the time for retries is over.
    GiveUp,
    /// Try again after this pause.
    Retry(Duration),
}

/// What a failed attempt means.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum Judgement {
    /// Another attempt would fail, too.
    Final,
    /// The call changed nothing.
    Unchanged,
    /// The change may have succeeded. The request id prevents a second change.
    Uncertain,
}

impl Attempts {
    /// Prepares the attempts of a call. `is_change`: the call changes the cluster.
    ///
    /// # Errors
    /// When the operating system has no random bits for the request id.
    pub fn new(is_change: bool) -> Result<Self, Status> {
        let id = new_request_id().map_err(|error| Status::internal(format!("no random bits: {error}")))?.to_string();
        Ok(Self {
            id: id.parse().map_err(|_| Status::internal("a request id is not ASCII"))?,
            is_change,
            deadline: Instant::now() + Duration::from_millis(CLIENT_RETRY_MS),
            pause: PAUSE.0,
            is_uncertain: false,
        })
    }

    /// Returns the request for the next attempt.
    pub fn request<Q>(&self, question: Q) -> Request<Q> {
        let mut request = Request::new(question);
        request.metadata_mut().insert(REQUEST_KEY, self.id.clone());
        request
    }

    /// Decides how to continue after a failed attempt.
    pub fn next(&mut self, status: &Status) -> Next {
        match judge(status, self.is_change) {
            Judgement::Final => return Next::Fail,
            Judgement::Unchanged => {}
            Judgement::Uncertain => self.is_uncertain = true,
        }
        let pause = self.pause;
        if Instant::now() + pause >= self.deadline {
            return Next::GiveUp;
        }
        self.pause = backoff::next(pause, PAUSE.1);
        Next::Retry(pause)
    }

    /// Returns whether one of the attempts may have changed the cluster.
    pub fn is_uncertain(&self) -> bool {
        self.is_uncertain
    }
}

fn judge(status: &Status, is_change: bool) -> Judgement {
    if status::to_refusal(status).is_some() {
        return Judgement::Final;
    }
    let unknown = if is_change { Judgement::Uncertain } else { Judgement::Unchanged };
    match status.code() {
        // Without a leader, a manager does not start the change. After other errors, it may already have received the
        // command.
        Code::Unavailable if Reason::of(status) == Some(Reason::NoLeader) => Judgement::Unchanged,
        Code::Unavailable | Code::DeadlineExceeded => unknown,
        // An error with a source means that the connection failed during the call. An error without one was sent by the
        // server.
        Code::Unknown | Code::Cancelled | Code::Internal if status.source().is_some() => unknown,
        _ => Judgement::Final,
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use rswarm_api::status::from_refusal;
    use rswarm_types::Refusal;

    #[test]
    fn only_a_call_that_may_have_been_applied_is_uncertain() {
        for (status, is_change, expected) in [
            (Reason::NoLeader.on(Status::unavailable("the managers elect a leader")), true, Judgement::Unchanged),
            (Status::unavailable("the manager did not answer"), true, Judgement::Uncertain),
            (Status::unavailable("the manager did not answer"), false, Judgement::Unchanged),
            (Status::deadline_exceeded("the outcome is unknown"), true, Judgement::Uncertain),
            (Status::failed_precondition("this node is in no swarm"), true, Judgement::Final),
            (Status::internal("a bug"), true, Judgement::Final),
            (from_refusal(&Refusal::Conflict("taken".into())), true, Judgement::Final),
        ] {
            assert_eq!(judge(&status, is_change), expected, "{status:?}");
        }
    }

    #[tokio::test(start_paused = true)]
    async fn retries_end_and_remember_an_attempt_that_may_have_succeeded() {
        let mut attempts = Attempts::new(true).unwrap();
        let mut pauses = Vec::new();
        let mut status = Status::unavailable("the manager did not answer");
        while let Next::Retry(pause) = attempts.next(&status) {
            pauses.push(pause);
            tokio::time::sleep(pause).await;
            status = Status::unavailable("no leader: 1 of 3 managers reachable");
        }
        assert!(attempts.is_uncertain());
        assert!(pauses.is_sorted() && pauses[0] == PAUSE.0 && pauses.last() == Some(&PAUSE.1), "{pauses:?}");
        assert_eq!(attempts.next(&Status::internal("a bug")), Next::Fail);
    }
}
