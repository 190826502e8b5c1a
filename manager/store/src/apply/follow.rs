//! Commands for stacks that follow a repository, and for services that follow their image's tag.
//!
//! The leader deploys a commit like any client, with a token that exists only for this attempt. Removing the token thus
//! stops the attempt of a former leader, and one that a user's command has overtaken.

use std::sync::Arc;

use rswarm_types::access::{Holder, Token};
use rswarm_types::command::Answer;
use rswarm_types::follow::{DEPLOY_TIME_MAX, Follow, FollowChange, FollowReport, FollowVerb, ImageReport, remember};
use rswarm_types::parse::ImageName;
use rswarm_types::service::Service;
use rswarm_types::spec::ServiceSpec;
use rswarm_types::{Refusal, TimestampMs};

use super::{Draft, check_version};

impl Draft {
    fn follow_of(&self, stack: &str) -> Result<Follow, Refusal> {
        let missing = || {
            Refusal::Conflict(format!(
                "stack {stack} follows no repository; start with: rswarm stack deploy --git URL {stack}"
            ))
        };
        self.state.follow(stack).map(|known| Follow::clone(known)).ok_or_else(missing)
    }

    fn end_attempt(&mut self, follow: &mut Follow) {
        if let Some(attempt) = follow.attempt.take() {
            self.changed.access = true;
            self.state.remove_token(attempt.token);
        }
    }

    /// Returns whether the stack has followed a repository.
    pub(super) fn stop_following(&mut self, stack: &str) -> bool {
        let Ok(mut follow) = self.follow_of(stack) else { return false };
        self.end_attempt(&mut follow);
        self.state.remove_follow(stack);
        true
    }

    pub(super) fn pause_following(&mut self, stack: Option<&str>, why: &str) {
        let Some(mut follow) = stack.and_then(|stack| self.state.follow(stack)).map(|known| Follow::clone(known))
        else {
            return;
        };
        self.end_attempt(&mut follow);
        self.state.put_follow(Follow { pause: why.into(), version: self.index, answered: follow.asked, ..follow });
    }

    pub(super) fn change_follow(
        &mut self,
        FollowChange { stack, verb, spec, once }: &FollowChange,
    ) -> Result<Answer, Refusal> {
        let mut follow = if *verb == FollowVerb::Start {
            let token = self.token.and_then(|id| self.state.token(id));
            let owner = token.map(|token| Token { hash: [0; 32], expires_at: TimestampMs(0), ..Token::clone(token) });
            let (spec, author) = (spec.clone().unwrap_or_default(), self.author.clone());
            let host_keys = self.state.follow(stack).map(|old| old.host_keys.clone()).unwrap_or_default();
            let proven = self.state.follow(stack).map(|old| old.replaced.first().unwrap_or(old));
            let replaced = proven.map(|old| Follow { attempt: None, once: None, ..old.clone() }).into_iter().collect();
            let new = Follow { stack: stack.clone(), spec, author, owner, host_keys, replaced, ..Follow::default() };
            for name in [&new.spec.credentials, &new.spec.webhook] {
                self.state.secret_of_follow(&new, name, self.wall)?;
            }
            new
        } else {
            self.follow_of(stack)?
        };
        if *verb != FollowVerb::Poll {
            self.stop_following(stack);
            let Follow { stack, spec, author, owner, host_keys, replaced, .. } = follow;
            follow =
                Follow { stack, spec, author, owner, host_keys, replaced, version: self.index, ..Follow::default() };
            follow.once.clone_from(once);
        }
        if *verb != FollowVerb::Stop {
            self.state.put_follow(Follow { asked: self.index, ..follow });
        }
        Ok(Answer::Done)
    }

    pub(super) fn report_follow(&mut self, report: &FollowReport) -> Result<Answer, Refusal> {
        let mut follow = self.follow_of(&report.stack)?;
        check_version("stack", &report.stack, follow.version, report.version)?;
        let is_current = follow.attempt == report.attempt;
        self.end_attempt(&mut follow);
        match (&report.attempt, report.token_hash) {
            (Some(attempt), Some(hash)) if follow.wants(&attempt.commit) => {
                self.changed.access = true;
                self.state.put_token(Token {
                    id: attempt.token,
                    name: format!("git for {}", follow.author),
                    hash,
                    holder: Holder::Itself(self.state.rights_of_follow(&follow, self.wall)?.grants),
                    created_by: follow.author.clone(),
                    created_at: self.wall,
                    expires_at: self.wall.after(DEPLOY_TIME_MAX),
                });
                follow.attempt = Some(attempt.clone());
                follow.host_keys.clone_from(&report.host_keys);
            }
            (Some(attempt), None) if is_current => {
                follow.notes.clone_from(&report.notes);
                if follow.commit != attempt.commit && !report.refusal.is_empty() {
                    (follow.commit, follow.refusal) = (attempt.commit.clone(), report.refusal.clone());
                    remember(&mut follow.failed, &attempt.commit);
                }
            }
            (Some(_), _) => return Err(Refusal::Conflict("another leader deploys this commit".into())),
            (None, _) => {}
        }
        if follow.attempt.is_none() {
            follow.once = None;
        }
        let why = [&*report.poll_error, &follow.refusal].concat();
        if let Some(old) = follow.replaced.pop_if(|_| !why.is_empty()) {
            let now = self.index;
            self.state.put_follow(Follow { rejection: why, version: now, asked: now, answered: now, ..old });
            return Ok(Answer::Done);
        }
        self.state.put_follow(Follow {
            answered: follow.answered.max(report.answered),
            poll_error: report.poll_error.clone(),
            ..follow
        });
        Ok(Answer::Done)
    }

    /// Returns the commit that this deploy brings, and records it in the same log entry. Empty for other deploys.
    pub(super) fn take_commit(&mut self, stack: &str) -> Result<String, Refusal> {
        let Some((follow, attempt)) = self
            .state
            .follow(stack)
            .and_then(|follow| Some((follow, follow.attempt.as_ref()?)))
            .filter(|(_, attempt)| Some(attempt.token) == self.token)
        else {
            return Ok(String::new());
        };
        let (holder, commit) =
            (Holder::Itself(self.state.rights_of_follow(follow, self.wall)?.grants), attempt.commit.clone());
        if self.state.token(attempt.token).is_none_or(|token| token.holder != holder) {
            return Err(Refusal::Denied(format!("the roles of {} have changed during the deploy", follow.author)));
        }
        // In a shared repository, most commits leave this stack as broken as it was.
        let now: Vec<_> = self.state.services_labelled_with_stack(stack).filter(|own| !own.removing).collect();
        let last =
            self.state.deploys_of(stack).into_iter().rfind(|old| old.origin == rswarm_types::history::Origin::Deploy);
        let failed = last.filter(|old| follow.failed.contains(&old.commit));
        if let Some(old) =
            failed.filter(|old| old.services.len() == now.len() && now.iter().all(|own| old.has(&own.spec)))
        {
            return Err(Refusal::Conflict(format!(
                "it has the same services as commit {}, which has failed; to try again: rswarm stack sync {stack}",
                rswarm_types::follow::short_commit(&old.commit)
            )));
        }
        self.state.put_follow(Follow {
            commit: commit.clone(),
            refusal: String::new(),
            replaced: Vec::new(),
            ..Follow::clone(follow)
        });
        Ok(commit)
    }

    pub(super) fn reject_commit(&mut self, stack: &str, commit: &str) {
        if let Some(mut follow) = self.follow_of(stack).ok().filter(|_| !commit.is_empty()) {
            remember(&mut follow.failed, commit);
            self.state.put_follow(follow);
        }
    }

    pub(super) fn report_image(&mut self, report: &ImageReport) -> Result<Answer, Refusal> {
        let old = self.service(report.service)?;
        check_version("service", &old.spec.name, old.meta.version, report.version)?;
        if report.updates {
            let mut spec = ServiceSpec { as_given: String::new(), ..ServiceSpec::clone(&old.spec) };
            (spec.task.container.image, spec.task.placement.platforms) =
                (report.available.clone(), report.platforms.clone());
            self.change_service(old.id, &Arc::new(spec), None, None)?;
        }
        let mut service = self.service(old.id)?;
        let watch = Arc::make_mut(service.image_watch.get_or_insert_default());
        watch.checked.clone_from(&old.spec.task.container.image);
        watch.error.clone_from(&report.error);
        watch.available.clone_from(&report.available);
        if report.updates {
            (watch.spec_version, watch.available) = (service.spec_version, String::new());
        }
        self.put_service(service);
        Ok(Answer::Done)
    }
}

/// Remembers the digest that a rollback to `restored` gives up, so that no automatic update brings it back.
pub(super) fn reject_image(service: &mut Service, restored: &ServiceSpec) {
    let [old, new] = [&*service.spec, restored].map(|spec| ImageName::of(&spec.task.container.image).digest);
    if let Some(digest) = old.filter(|old| Some(old) != new.as_ref()) {
        remember(&mut Arc::make_mut(service.image_watch.get_or_insert_default()).rejected, &digest);
    }
}
