//! The answers to the calls that pages need besides the mirror. Decides when a call runs, but makes none.

use std::any::Any;
use std::collections::BTreeMap;
use std::sync::{Arc, Mutex, MutexGuard, PoisonError};
use std::time::Duration;

use futures::future::BoxFuture;
use rswarm_client::Daemon;
use rswarm_types::TimestampMs;
use tonic::{Code, Status};

use crate::calls::{Answer, explain};
use crate::limits::{ANSWERS_MAX, CALL_GAP, CALL_RETRY, CALLS_MAX};

pub type AnyValue = Arc<dyn Any + Send + Sync>;
type Run = Box<dyn FnOnce(Daemon) -> BoxFuture<'static, Result<AnyValue, Status>>>;

/// A call that a page has asked for.
pub struct Wanted {
    pub name: &'static str,
    /// The call's name with its question.
    pub key: String,
    pub max_age: Duration,
    pub follows_actions: bool,
    /// An answer for another version is outdated.
    pub version: u64,
    pub run: Run,
}

#[derive(Default)]
pub struct Answers(Mutex<Table>);

#[derive(Default)]
struct Table {
    entries: BTreeMap<String, Entry>,
    last_ticket: u64,
}

#[derive(Default)]
struct Entry {
    name: &'static str,
    follows_actions: bool,
    value: Option<(AnyValue, TimestampMs)>,
    error: Option<String>,
    version: u64,
    is_expired: bool,
    /// Identifies the call that is running.
    ticket: Option<u64>,
    ended_at: Option<TimestampMs>,
    wanted_at: TimestampMs,
}

impl Answers {
    fn lock(&self) -> MutexGuard<'_, Table> {
        self.0.lock().unwrap_or_else(PoisonError::into_inner)
    }

    pub fn get<A: Send + Sync + 'static>(&self, key: &str) -> Answer<A> {
        let table = self.lock();
        let entry = table.entries.get(key);
        let known = entry.and_then(|entry| entry.value.as_ref());
        Answer {
            value: known.and_then(|(value, _)| value.clone().downcast().ok()),
            at: known.map(|(_, at)| *at).unwrap_or_default(),
            error: entry.and_then(|entry| entry.error.clone()),
            is_running: entry.is_none_or(|entry| entry.ticket.is_some() || entry.is_expired),
        }
    }

    /// Returns a ticket if the call is due. The caller must run it, and pass the result to [`Self::finish`].
    pub fn start(&self, wanted: &Wanted, now: TimestampMs) -> Option<u64> {
        let mut table = self.lock();
        let Table { entries, last_ticket } = &mut *table;
        if entries.len() >= ANSWERS_MAX && !entries.contains_key(&wanted.key) {
            let idle = entries.iter().filter(|(_, entry)| entry.ticket.is_none());
            let oldest = idle.min_by_key(|(_, entry)| entry.wanted_at)?.0.clone();
            entries.remove(&oldest);
        }
        let running = entries.values().filter(|entry| entry.ticket.is_some()).count();
        let entry = entries.entry(wanted.key.clone()).or_default();
        (entry.name, entry.follows_actions, entry.wanted_at) = (wanted.name, wanted.follows_actions, now);
        let max_age = match entry.error {
            _ if entry.is_expired => Duration::ZERO,
            _ if entry.version != wanted.version => CALL_GAP,
            Some(_) => wanted.max_age.min(CALL_RETRY),
            None => wanted.max_age,
        };
        // The clock goes back if it is corrected, or if another manager answers.
        let is_due = entry.ended_at.is_none_or(|at| Duration::from_millis(now.0.abs_diff(at.0)) >= max_age);
        if !is_due || entry.ticket.is_some() || running >= CALLS_MAX {
            return None;
        }
        *last_ticket += 1;
        (entry.ticket, entry.version, entry.is_expired) = (Some(*last_ticket), wanted.version, false);
        entry.ticket
    }

    pub fn finish(&self, ticket: u64, result: Result<AnyValue, Status>, now: TimestampMs) {
        let mut table = self.lock();
        let Some(entry) = table.entries.values_mut().find(|entry| entry.ticket == Some(ticket)) else { return };
        (entry.ticket, entry.ended_at) = (None, Some(now));
        match result {
            Ok(value) => (entry.value, entry.error) = (Some((value, now)), None),
            Err(status) => {
                if matches!(status.code(), Code::NotFound | Code::PermissionDenied | Code::Unauthenticated) {
                    entry.value = None;
                }
                entry.error = Some(explain(&status));
            }
        }
    }

    /// Makes the call with this name due, or all calls that follow actions.
    pub fn expire(&self, name: Option<&str>) {
        for entry in self.lock().entries.values_mut() {
            entry.is_expired |= name.map_or(entry.follows_actions, |name| name == entry.name);
        }
    }

    /// Forgets all answers, including those that are on their way.
    pub fn clear(&self) {
        self.lock().entries.clear();
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn start(answers: &Answers, key: &str, version: u64, at_s: u64) -> Option<u64> {
        let run: Run = Box::new(|_| Box::pin(std::future::pending()));
        let max_age = Duration::from_secs(60);
        let wanted = Wanted { name: "call", key: key.into(), max_age, follows_actions: true, version, run };
        answers.start(&wanted, TimestampMs(at_s * 1_000))
    }

    fn answered() -> Answers {
        let answers = Answers::default();
        answers.finish(start(&answers, "a", 1, 0).unwrap(), Ok(Arc::new(7_u8)), TimestampMs(0));
        answers
    }

    #[test]
    fn a_call_runs_once_for_all_tabs_until_its_answer_is_old() {
        let answers = answered();
        assert_eq!(start(&answers, "a", 1, 59), None);
        assert!(start(&answers, "a", 1, 60).is_some());
        assert_eq!(start(&answers, "a", 1, 600), None);
        assert_eq!(answers.get::<u8>("a").value.as_deref(), Some(&7));
    }

    #[test]
    fn a_new_version_or_an_action_makes_a_call_due() {
        assert!(start(&answered(), "a", 2, 1).is_some());
        let answers = answered();
        let ticket = start(&answers, "a", 1, 60).unwrap();
        // The running call may have read the state before the action.
        answers.expire(None);
        answers.finish(ticket, Ok(Arc::new(8_u8)), TimestampMs(60_000));
        assert!(start(&answers, "a", 1, 60).is_some());
    }

    #[test]
    fn an_error_keeps_the_last_answer_unless_the_right_is_gone() {
        for (status, expected) in [(Status::unavailable("why"), Some(&7)), (Status::permission_denied("why"), None)] {
            let answers = answered();
            answers.finish(start(&answers, "a", 1, 60).unwrap(), Err(status), TimestampMs(60_000));
            let answer = answers.get::<u8>("a");
            assert_eq!((answer.value.as_deref(), answer.error.as_deref()), (expected, Some("why")));
            assert!(start(&answers, "a", 1, 69).is_none() && start(&answers, "a", 1, 70).is_some());
        }
    }

    #[test]
    fn an_answer_for_earlier_rights_is_dropped() {
        let answers = Answers::default();
        let earlier = start(&answers, "a", 1, 0).unwrap();
        answers.clear();
        start(&answers, "a", 1, 0).unwrap();
        answers.finish(earlier, Ok(Arc::new(7_u8)), TimestampMs(0));
        assert!(answers.get::<u8>("a").value.is_none());
    }

    #[test]
    fn calls_and_answers_are_bounded() {
        let answers = Answers::default();
        assert_eq!((0..200).filter_map(|n| start(&answers, &n.to_string(), 1, n)).count(), CALLS_MAX);
        assert_eq!(answers.lock().entries.len(), ANSWERS_MAX);
    }
}
