//! Compares the answers of canaries with those of the old tasks, and promotes them or rolls their update back. Pure.
//!
//! The edges keep the totals and the state has the times, so a new leader needs nothing from the previous one. Canaries
//! that crash are handled by the reconcilers.

use std::collections::BTreeSet;
use std::time::Duration;

use rswarm_store::State;
use rswarm_types::command::Change;
use rswarm_types::limits::CANARY_REQUESTS_MIN;
use rswarm_types::parse::format_duration;
use rswarm_types::service::{Service, Tally, Trial, UpdateState, UpdateStatus};
use rswarm_types::sort::CollectExt;
use rswarm_types::spec::Canary;
use rswarm_types::task::Slot;
use rswarm_types::task_state::DesiredState;
use rswarm_types::{NodeId, TimestampMs};

/// Minimum time between two log entries that only update the numbers of requests.
const STORE_PERIOD: Duration = Duration::from_secs(5);
/// Time in which canaries must begin to answer. Without a health check, they get requests before they listen.
const ANSWER_WITHIN: Duration = Duration::from_secs(30);
/// Number of errors below which canaries are not rolled back early, because a single broken connection causes a few.
const ERRORS_MIN: u64 = 5;
/// Number of standard deviations by which errors must exceed their limit for an early rollback. The leader looks every
/// second, so a smaller number would often reject a version that is as good as the old one.
const DEVIATIONS: f64 = 3.0;

/// The requests since the canaries appeared, as the edges report them now.
#[derive(Clone, Debug, Default)]
pub struct Counts {
    /// The canaries' answers.
    pub canaries: Tally,
    /// Attempts that the canaries did not answer.
    pub unanswered: u64,
    /// All attempts with old tasks.
    pub old: Tally,
    /// The answers of the canaries and of the old tasks, in which only the status 404 counts as an error.
    pub not_found: [Tally; 2],
    /// Ready nodes whose requests are unknown.
    pub missing: Vec<NodeId>,
}

/// Returns whether the service's canaries need a verdict.
pub fn is_judged(service: &Service) -> bool {
    let is_updating = service.update.as_ref().is_some_and(|status| status.state == UpdateState::Updating);
    is_updating && service.canary().is_some() && !service.removing
}

/// Returns the next step of a service's trial. `now` is a cluster time before `counts` were read.
pub fn judge(state: &State, service: &Service, counts: &Counts, now: TimestampMs) -> Option<Change> {
    let (canary, stored) = service.trial().filter(|_| is_judged(service))?;
    let status = service.update.as_ref()?;
    let are_running = state.are_canaries_running(service);
    let since = if stored.since == TimestampMs(0) && are_running { now } else { stored.since };
    let is_due = due(canary, &Trial { since, ..*stored }).is_some_and(|due| due <= now);
    let has_answered = counts.canaries.requests > 0 || stored.canaries.requests > 0;
    let start = if has_answered { service.spec.update.unwrap_or_default().monitor } else { ANSWER_WITHIN };
    let has_started = since > TimestampMs(0) && since.after(start.min(ANSWER_WITHIN)) <= now;
    let unanswered_at_start = match stored.unanswered_at_start {
        // Canaries that have never answered were not just slow to start.
        _ if is_due && !has_answered => Some(0),
        None => (has_started && counts.missing.is_empty()).then_some(counts.unanswered),
        known => known,
    };
    let unanswered = unanswered_at_start.map_or(0, |before| counts.unanswered.saturating_sub(before));
    let present = with_unanswered(counts.canaries, unanswered);
    // An edge that ends takes its numbers along, but errors must not be forgotten.
    let (canaries, old) = (larger(stored.canaries, present), larger(stored.old, counts.old));
    let trial = Trial { since, counted_at: now, unanswered_at_start, canaries, old, is_promoted: false };
    // After such a loss, the stored numbers would also hide new errors for a while, so both pairs are judged.
    let mut pairs = [(present, counts.old), (canaries, old)].into_iter();
    if let Some((canaries, old)) = pairs.find(|(canaries, old)| is_worse(canary, *canaries, *old, is_due)) {
        let reason = format!(
            "due to errors: {canaries} requests to canaries failed, and {old} to old tasks; max-errors is {}",
            canary.max_errors.in_percent()
        );
        return Some(Change::RollBack { service: service.id, version: service.meta.version, reason });
    }
    let [new_pages, old_pages] = counts.not_found;
    if lacks_pages(canary, new_pages, old_pages) {
        let reason =
            format!("due to missing pages: canaries answered {new_pages} requests with 404, and old tasks {old_pages}");
        return Some(Change::RollBack { service: service.id, version: service.meta.version, reason });
    }
    let mut next = UpdateStatus { trial: Some(trial), ..status.clone() };
    if is_due && are_running && counts.missing.is_empty() || !has_old_slot(state, service) {
        next.promote(now);
    } else {
        let awaited = counts.missing.first().filter(|_| is_due);
        let awaited = awaited.map(|id| state.node(*id).map_or_else(|| id.short(), |node| node.display_name()));
        next.message = message(canary, &trial, awaited)?;
        let has_news = next.message != status.message && stored.counted_at.after(STORE_PERIOD) <= now;
        if !has_news && (stored.since, stored.unanswered_at_start) == (since, unanswered_at_start) {
            return None;
        }
    }
    Some(Change::SetUpdateStatus { service: service.id, version: service.meta.version, status: next })
}

/// Returns the cluster time at which the update should continue. `None`: a user decides, or the canaries have not
/// started.
pub fn due(canary: &Canary, trial: &Trial) -> Option<TimestampMs> {
    canary.duration.filter(|_| trial.since > TimestampMs(0)).map(|duration| trial.since.after(duration))
}

fn message(canary: &Canary, trial: &Trial, awaited: Option<String>) -> Option<String> {
    let phase = match (awaited, canary.duration) {
        _ if trial.since == TimestampMs(0) => return None,
        (Some(node), _) => format!("the canaries wait for the numbers of node {node}"),
        (None, Some(duration)) => format!("trying canaries for {}", format_duration(duration)),
        (None, None) => "the canaries wait for promotion".to_owned(),
    };
    Some(format!("{phase}: {}", trial.evidence()))
}

/// Adds attempts without an answer. A version that closes connections is as bad as one that answers with errors.
pub fn with_unanswered(answers: Tally, unanswered: u64) -> Tally {
    Tally { requests: answers.requests.saturating_add(unanswered), errors: answers.errors.saturating_add(unanswered) }
}

fn larger(a: Tally, b: Tally) -> Tally {
    Tally { requests: a.requests.max(b.requests), errors: a.errors.max(b.errors) }
}

/// Returns whether the canaries have too many errors. Before the end, the difference must be too large for chance.
fn is_worse(canary: &Canary, canaries: Tally, old: Tally, is_at_end: bool) -> bool {
    // Whole numbers, so that a share exactly at the limit passes.
    let [errors, requests, old_errors, old_requests] =
        [canaries.errors, canaries.requests, old.errors, old.requests.max(1)].map(u128::from);
    let excess = (errors * old_requests).saturating_sub(old_errors * requests).saturating_mul(1_000_000);
    let is_over = excess > (requests * old_requests).saturating_mul(canary.max_errors.0.into());
    let limit = old.share() + f64::from(canary.max_errors.0) / 1e6;
    let is_sure = canaries.errors >= ERRORS_MIN && least_share(canaries) > limit;
    is_sure || is_at_end && is_over && canaries.requests >= CANARY_REQUESTS_MIN
}

/// Returns whether the canaries answer 404 clearly more often. Every site has some, so the old tasks get the highest
/// plausible share, but at most one half more than they have shown.
fn lacks_pages(canary: &Canary, canaries: Tally, old: Tally) -> bool {
    let found = Tally { errors: old.requests.saturating_sub(old.errors), ..old };
    let usual = (1.0 - least_share(found)).min(old.share() + 0.5);
    canaries.errors >= ERRORS_MIN && least_share(canaries) > usual + f64::from(canary.max_errors.0) / 1e6
}

/// Returns the lowest share of errors that is plausible after these requests: the lower end of Wilson's score interval.
fn least_share(tally: Tally) -> f64 {
    let (count, share) = (tally.requests.max(1) as f64, tally.share());
    let weight = DEVIATIONS * DEVIATIONS / count;
    let spread = (share * (1.0 - share) * weight + weight * weight / 4.0).sqrt();
    (share + weight / 2.0 - spread) / (1.0 + weight)
}

/// Returns whether a slot still belongs to the old version. None does after the service was scaled to 0.
fn has_old_slot(state: &State, service: &Service) -> bool {
    let mut tasks: Vec<_> = state.tasks_of_service(service.id).collect();
    tasks.retain(|task| task.desired < DesiredState::Remove && !service.has_rejected(task.spec_version));
    let is_new = |version: u64| version == service.spec_version;
    let updated: BTreeSet<Slot> =
        tasks.iter().filter(|task| is_new(task.spec_version)).map(|task| task.slot).collect_tree();
    tasks.iter().any(|task| !is_new(task.spec_version) && (task.is_live() || !updated.contains(&task.slot)))
}

#[cfg(test)]
mod tests {
    use proptest::prelude::*;
    use rswarm_types::Ratio;

    use super::*;

    fn tally((errors, requests): (u64, u64)) -> Tally {
        Tally { requests, errors }
    }

    #[test]
    fn a_clear_difference_counts_at_once_and_a_small_one_only_at_the_end() {
        // Errors and requests of the canaries and of the old tasks, and the verdicts before and at the end.
        for (canaries, old, expected) in [
            ((5, 25), (0, 225), [true, true]),
            ((5, 5), (0, 0), [true, true]),
            ((4, 4), (0, 36), [false, false]),
            ((1, 19), (0, 171), [false, false]),
            ((1, 20), (0, 180), [false, true]),
            ((11, 1_000), (0, 9_000), [false, true]),
            ((10, 1_000), (0, 9_000), [false, false]),
            ((210, 1_000), (1_800, 9_000), [false, false]),
            ((400, 1_000), (1_800, 9_000), [true, true]),
            ((0, 0), (0, 0), [false, false]),
        ] {
            let verdicts = [false, true].map(|end| is_worse(&Canary::default(), tally(canaries), tally(old), end));
            assert_eq!(verdicts, expected, "{canaries:?} against {old:?}");
        }
    }

    #[test]
    fn missing_pages_count_only_if_the_old_tasks_have_clearly_fewer() {
        for (canaries, old, expected) in [
            ((10, 10), (0, 90), true),
            ((30, 100), (9, 900), true),
            ((20, 20), (0, 0), true),
            ((30, 100), (0, 0), false),
            ((14, 100), (90, 900), false),
            ((100, 100), (9, 9), false),
        ] {
            assert_eq!(lacks_pages(&Canary::default(), tally(canaries), tally(old)), expected, "{canaries:?} {old:?}");
        }
    }

    proptest! {
        #[test]
        fn canaries_that_are_no_worse_than_the_old_tasks_always_pass(
            errors in 0u64..1_000_000, good in 0u64..1_000_000, times in 1u64..100, max in 0u32..=1_000_000,
        ) {
            let canary = Canary { max_errors: Ratio(max), ..Canary::default() };
            let (canaries, old) = (tally((errors, errors + good)), tally((errors * times, (errors + good) * times)));
            prop_assert!(!is_worse(&canary, canaries, old, true));
        }
    }
}
