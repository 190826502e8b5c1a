//! Adds entries to the audit log for refused calls, and for actions that change nothing in the state.

use std::collections::BTreeMap;
use std::sync::{Arc, Mutex, MutexGuard, PoisonError};

use rswarm_api::pb;
use rswarm_api::{Reason, status};
use rswarm_types::access::audit::{Author, AuthorKind, Note};
use rswarm_types::command::Body;
use rswarm_types::spec::Control;
use rswarm_types::{Refusal, RequestId, TimestampMs};
use tonic::Request;
use tonic::{Code, Status};

use super::authorize::Permit;
use super::calls;
use crate::control::claim::Claim;
use crate::control::{ControlService, not_proposed, refuse};

/// Maximum number of proposals per minute for equal notes of one caller. The state counts them in one entry.
const REPEATS_MAX: u32 = 10;
/// Maximum number of proposals per minute for all refusals of one caller. Callers without a valid token count as one.
const REFUSALS_MAX: u32 = 30;
/// Maximum length of a refused call's object and of its reason, in characters. The caller chooses both.
const TEXT_CHARS_MAX: usize = 300;

/// Marks a refusal by `apply`, which has already written its entry.
const NOTED_KEY: &str = "rswarm-noted";

pub(in crate::control) fn already_noted(mut status: Status) -> Status {
    status.metadata_mut().insert(NOTED_KEY, tonic::metadata::MetadataValue::from_static("1"));
    status
}

/// The notes that this manager has proposed in the current minute. Clones share them.
#[derive(Clone, Default)]
pub(in crate::control) struct Notes(Arc<Mutex<Minute>>);

#[derive(Default)]
struct Minute {
    number: u64,
    counts: BTreeMap<String, u32>,
}

impl Notes {
    fn lock(&self) -> MutexGuard<'_, Minute> {
        self.0.lock().unwrap_or_else(PoisonError::into_inner)
    }

    /// Counts a note, and returns whether it should be proposed. A caller's first success on an object always is.
    fn admit(&self, author: &Author, note: &Note, wall: TimestampMs) -> bool {
        let mut minute = self.lock();
        let number = wall.0 / 60_000;
        if minute.number != number {
            *minute = Minute { number, counts: BTreeMap::new() };
        }
        let key = key(author, note);
        if minute.counts.get(&key).is_some_and(|count| *count >= REPEATS_MAX) {
            return false;
        }
        if !note.refusal.is_empty() {
            let name = if author.kind == AuthorKind::Anonymous { "" } else { author.name.as_str() };
            let refusals = minute.counts.entry(format!("{} {name}", author.kind)).or_default();
            if *refusals >= REFUSALS_MAX {
                return false;
            }
            *refusals += 1;
        }
        *minute.counts.entry(key).or_default() += 1;
        true
    }

    /// Forgets a note that did not reach the log, so that the next one does not count as its repeat.
    fn forget(&self, author: &Author, note: &Note) {
        self.lock().counts.remove(&key(author, note));
    }
}

fn short(text: &str) -> String {
    text.lines().next().unwrap_or_default().chars().take(TEXT_CHARS_MAX).collect()
}

fn key(author: &Author, note: &Note) -> String {
    format!("{author:?}{note:?}")
}

impl ControlService {
    /// Adds an entry to the audit log.
    ///
    /// # Errors
    /// Returns an error if the entry cannot be written and the caller has a token. The action must then not happen.
    /// Other callers continue, because they may have to repair the cluster.
    pub(in crate::control) async fn note(&self, permit: &Permit, note: Note) -> Result<(), Status> {
        let (consensus, author) = (&self.core.consensus, &permit.author);
        if !self.notes.admit(author, &note, consensus.wall()) {
            return Ok(());
        }
        let is_needed = author.token.is_some() && note.refusal.is_empty();
        let status = if is_needed || consensus.hears_leader() {
            let (body, author) = (Body::Note(Box::new(note.clone())), Some(Arc::clone(author)));
            match consensus.propose_asked(body, RequestId::default(), permit.caller, None, author).await {
                Ok(_) => return Ok(()),
                Err(error) => not_proposed(error),
            }
        } else {
            Status::unavailable("no leader")
        };
        self.notes.forget(author, &note);
        if is_needed {
            return Err(status);
        }
        tracing::warn!(?author, ?note, error = status.message(), "cannot add an entry to the audit log");
        Ok(())
    }

    /// Notes a call that a token makes on a node: `remove_volume` becomes the action `volume.remove`.
    pub(in crate::control) async fn note_call(&self, request: Request<pb::NodeCall>) -> Result<pb::Empty, Status> {
        let permit = self.permit(&request, "NoteNodeCall")?;
        let pb::NodeCall { call, object } = request.into_inner();
        let action = match call.split_once('_').map(|(verb, kind)| (verb, kind.trim_end_matches('s'))) {
            Some((verb, kind @ ("container" | "image" | "network" | "volume"))) => format!("{kind}.{verb}"),
            _ => format!("node.{}", call.replace('_', "-")),
        };
        let note = Note { action: short(&action), object: short(&object), ..Note::default() };
        // Each call is a change of its own, however many equal ones came before.
        self.notes.forget(&permit.author, &note);
        self.note(&permit, note).await.map(|()| pb::Empty {})
    }

    /// Returns the error of a call as its caller may see it, and notes it if the caller lacked a right.
    pub(in crate::control) async fn failed(
        &self,
        claim: &Claim,
        call: &str,
        object: &str,
        mut status: Status,
    ) -> Status {
        let is_noted = status.metadata_mut().remove(NOTED_KEY).is_some();
        let is_denied = matches!(status.code(), Code::PermissionDenied | Code::Unauthenticated);
        if !is_denied && !claim.is_limited() {
            return status;
        }
        let (Some(permit), Some(need)) = (self.identify(claim), calls::of_call(call)) else { return status };
        if !is_denied {
            return for_caller(&permit, status);
        }
        // Many commands on a worker ask the cluster first, and continue without it. Sign-ins write their own notes.
        let is_routine = need.control < Control::Full && Reason::of(&status) == Some(Reason::WorkerDenied);
        if !is_noted && !is_routine && need.who != calls::Who::Anybody {
            let (object, refusal) = (short(object), short(status.message()));
            // A refusal's note never returns an error.
            let _ = self.note(&permit, Note { action: need.action.into(), object, refusal, ..Note::default() }).await;
        }
        status
    }
}

/// Removes the names of other stacks' objects from a conflict.
fn for_caller(permit: &Permit, status: Status) -> Status {
    match status::to_refusal(&status) {
        Some(Refusal::Conflict(text)) if !permit.sees(None) => refuse(Refusal::Conflict(permit.without_others(&text))),
        Some(Refusal::Invalid(mut violations)) if !permit.sees(None) => {
            for violation in violations.iter_mut().filter(|violation| violation.field.starts_with("domain ")) {
                violation.message = permit.without_others(&violation.message);
            }
            refuse(Refusal::Invalid(violations))
        }
        _ => status,
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn note(object: u32, refusal: &str) -> Note {
        Note { action: "container.exec".into(), object: object.to_string(), refusal: refusal.into(), ..Note::default() }
    }

    #[test]
    fn repeats_are_limited_per_minute_but_a_lost_note_is_proposed_again() {
        let (notes, author) = (Notes::default(), Author::default());
        let admitted = |at| (0..100).filter(|_| notes.admit(&author, &note(1, ""), TimestampMs(at))).count();
        assert_eq!([admitted(0), admitted(59_999), admitted(60_000)], [10, 0, 10]);
        notes.forget(&author, &note(1, ""));
        assert_eq!(admitted(60_000), 10);
    }

    #[test]
    fn a_flood_of_refusals_hides_neither_successes_nor_the_refusals_of_others() {
        let notes = Notes::default();
        let admitted = |kind: AuthorKind, refusal: &str| {
            let author = |n: u32| Author { kind, address: n.to_string(), ..Author::default() };
            (0..100).filter(|n| notes.admit(&author(*n), &note(*n, refusal), TimestampMs(0))).count()
        };
        assert_eq!(admitted(AuthorKind::Anonymous, "no"), 30);
        assert_eq!(admitted(AuthorKind::Token, "no"), 30);
        assert_eq!(admitted(AuthorKind::Token, ""), 100);
    }
}
