//! Refuses a commit whose warnings about data nobody would read.

use rswarm_store::State;
use rswarm_types::command::{Body, StackChange};
use rswarm_types::service::Service;
use rswarm_types::{Refusal, TimestampMs, shell};

use super::{Concern, Review, Subject};
use crate::admit::concern::{Asker, Code, Reaction};
use crate::troubles::{data, left};
use rswarm_reconcile::orchestrate::gate::{guarded_twins, stops};

pub fn check_commit(before: &State, change: &StackChange) -> Result<(), Refusal> {
    let (mut after, name) = (before.clone().without_logs(), &change.name);
    // The log refuses an invalid deploy for its own reason.
    if after.try_out(Body::DeployStack(Box::new(change.clone())), TimestampMs(0)).result.is_err() {
        return Ok(());
    }
    let review = Review::for_asker(Asker::Commit, before, &after, Subject::Deploy(change, None));
    // Warnings that already apply to the running services are no reason to refuse a commit.
    let known = data::of_stack(&State::empty(), before, name);
    let mut refusing: Vec<&Concern> = review.with(Reaction::Refuse).filter(|one| !known.contains(&one.text)).collect();
    // An obstacle usually repeats a warning in other words.
    if refusing.iter().any(|one| one.code != Code::OtherData) {
        refusing.retain(|one| one.code != Code::OtherData);
    }
    if refusing.is_empty() {
        return Ok(());
    }
    let mut lines: Vec<String> = refusing.iter().map(|one| one.text.clone()).collect();
    lines.push(format!("to deploy this commit anyway: rswarm stack sync {name}"));
    let flags = lasting_consents(before, &after, name).join(" ");
    if !flags.is_empty() {
        lines.push(format!("if no commit needs to keep the data without a name: rswarm stack sync {flags} {name}"));
    }
    Err(Refusal::Conflict(lines.join("\n       ")))
}

/// Returns the flags that give up the anonymous volumes of changed services. Otherwise, each release is refused again.
fn lasting_consents(before: &State, after: &State, stack: &str) -> Vec<String> {
    let mut flags = Vec::new();
    for service in after.members(stack) {
        let spec = &service.spec;
        let has_new_tasks = before.service(service.id).is_some_and(|old| old.spec.task != spec.task);
        for path in left::ending_volumes(before, spec) {
            if has_new_tasks && spec.mount_at(&path).is_none_or(|mount| mount.is_anonymous()) {
                flags.push(format!("--accept-data {}", shell::word(&format!("{}:{path}", spec.name_in_stack()))));
            }
        }
    }
    flags
}

/// Returns a service's new obstacles that `admit` lets pass. Not all of them have a warning.
pub(super) fn passable_obstacles(before: &State, after: &State, service: &Service) -> Vec<String> {
    let of_service = |state: &State, service: &Service| {
        let mut all = state.obstacles(service);
        all.retain(|obstacle| !state.is_guarded(&service.spec) || !stops(obstacle));
        all.extend(guarded_twins(state, service).into_iter().map(|twin| twin.obstacle).filter(|it| !stops(it)));
        all
    };
    let known = before.service(service.id).map(|old| of_service(before, old)).unwrap_or_default();
    let mut all = of_service(after, service);
    all.retain(|new| !service.spec.is_one_off() && known.iter().all(|old| old.consent != new.consent));
    all.iter().map(|new| format!("service {}: {}; {}", service.spec.name, new.problem, new.remedy)).collect()
}
