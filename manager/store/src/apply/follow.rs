//! Commands for stacks that follow a repository, and for services that follow their image's tag.
//!
//! The leader deploys a commit like any client, with a token that exists only for this attempt. Removing the token thus
//! stops the attempt of a former leader, and one that a user's command has overtaken.

use std::sync::Arc;

use rswarm_types::access::{Holder, Token};
use rswarm_types::command::Answer;
use rswarm_types::follow::{
    DEPLOY_TIME_MAX, Follow, FollowChange, FollowReport, FollowVerb, ImageReport, OneDeploy, POSTPONEMENTS_MAX,
    VARIABLES_BYTES_MAX, remember, short_commit,
};
use rswarm_types::history::{Deploy, DeployState};
use rswarm_types::level::stored::{COMMITS_LEVEL, TAGS_LEVEL};
use rswarm_types::parse::ImageName;
use rswarm_types::service::Service;
use rswarm_types::source::StackSource;
use rswarm_types::spec::ServiceSpec;
use rswarm_types::{Refusal, ServiceId, TimestampMs};

use super::history::Cause;
use super::{Draft, check_version};
use crate::State;

impl Draft {
    fn follow_of(&self, stack: &str) -> Result<Follow, Refusal> {
        self.state.follow(stack).map(|known| Follow::clone(known)).ok_or_else(|| unfollowed(stack))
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
        // The pause ends a user's open command, whose variables must not stay.
        let is_open = follow.once.is_some();
        if let Some(old) = follow.replaced.pop_if(|_| is_open) {
            follow = Follow { rejection: why.into(), asked: follow.asked, ..old };
        }
        self.state.put_follow(Follow { pause: why.into(), version: self.index, answered: follow.asked, ..follow });
    }

    /// Ties the set-ups of a removed user to their ended sessions. A later user with that name must not lend them rights.
    pub(super) fn disown_follows(&mut self, user: &str) {
        if self.state.level() < COMMITS_LEVEL {
            return;
        }
        let (state, removed) = (self.state.clone(), Holder::User(user.to_owned()));
        for old in state.follows() {
            let mut follow = Follow::clone(old);
            let owners = follow.replaced.iter_mut().filter_map(|former| former.owner.as_mut());
            for owner in owners.chain(&mut follow.owner).filter(|owner| owner.holder == removed) {
                owner.holder = Holder::Itself(Vec::new());
            }
            if follow != **old {
                self.state.put_follow(follow);
            }
        }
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
            let proven = proven.filter(|old| !old.is_dry_run());
            let replaced = proven.map(|old| Follow { attempt: None, once: None, ..old.clone() }).into_iter().collect();
            let variables = proven.map(|old| old.variables.clone()).unwrap_or_default();
            let inherits_variables = proven.map_or(self.state.level() >= COMMITS_LEVEL, |old| old.inherits_variables);
            let new = Follow {
                inherits_variables,
                stack: stack.clone(),
                spec,
                author,
                owner,
                host_keys,
                replaced,
                variables,
                ..Follow::default()
            };
            for name in [&new.spec.credentials, &new.spec.webhook] {
                self.state.secret_of_follow(&new, name, self.wall)?;
            }
            new
        } else {
            let follow = self.follow_of(stack)?;
            match follow.replaced.first().cloned() {
                // Nobody has asked to deploy the repository of a dry run.
                replaced if follow.is_dry_run() && *verb == FollowVerb::Sync => {
                    replaced.ok_or_else(|| unfollowed(stack))?
                }
                _ => follow,
            }
        };
        if *verb != FollowVerb::Poll {
            self.stop_following(stack);
            let changes_variables = once.as_ref().is_some_and(OneDeploy::changes_variables);
            if *verb == FollowVerb::Sync && changes_variables && follow.replaced.is_empty() {
                follow.replaced = vec![Follow { attempt: None, once: None, ..follow.clone() }];
            }
            let Follow {
                stack,
                spec,
                author,
                owner,
                host_keys,
                replaced,
                reference,
                mut variables,
                inherits_variables,
                ..
            } = follow;
            let removed = once.as_ref().map(|once| once.removed.as_slice()).unwrap_or_default();
            if let Some(name) = removed.iter().find(|name| !variables.contains_key(*name)) {
                return Err(Refusal::Conflict(format!(
                    "stack {stack} has no variable {name} outside Git; list them: rswarm stack sync --show {stack}"
                )));
            }
            variables.retain(|name, _| !removed.contains(name));
            variables.extend(once.iter().flat_map(|once| once.variables.clone()));
            let size: usize = variables.iter().map(|(name, value)| name.len() + value.len()).sum();
            if size > VARIABLES_BYTES_MAX && once.is_some() {
                let limit = VARIABLES_BYTES_MAX >> 10;
                return Err(Refusal::Conflict(format!(
                    "the variables of stack {stack} would have more than {limit} KiB"
                )));
            }
            follow = Follow {
                stack,
                spec,
                author,
                owner,
                host_keys,
                replaced,
                reference,
                variables,
                inherits_variables,
                ..Follow::default()
            };
            (follow.version, follow.once) = (self.index, once.clone());
            follow.is_set_up = *verb == FollowVerb::Start && self.state.level() >= COMMITS_LEVEL;
        }
        if *verb == FollowVerb::Poll && self.state.level() >= COMMITS_LEVEL {
            follow.replaced.iter_mut().for_each(|old| old.asked = self.index);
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
        if !report.reference.is_empty() {
            follow.reference.clone_from(&report.reference);
        }
        let why = [&*report.poll_error, &follow.refusal].concat();
        let now = self.index;
        if follow.is_dry_run() && follow.attempt.is_none() {
            // For a new stack, the record stays only until the client has read the plan.
            let (version, plan) = (follow.version, report.plan.clone());
            let old = follow.replaced.pop().unwrap_or(Follow { pause: "it has only had a dry run".into(), ..follow });
            self.state.put_follow(Follow { rejection: why, plan, ..returned(old, version, now) });
            return Ok(Answer::Done);
        }
        // A set-up whose owner has lost the rights must not return, because it could not even sync.
        let is_orphan = |old: &Follow| self.state.rights_of_follow(old, self.wall).is_err();
        if !why.is_empty()
            && self.state.level() >= COMMITS_LEVEL
            && crate::follow::repeated(&follow).is_some_and(is_orphan)
            && !is_orphan(&follow)
        {
            let old = follow.replaced.remove(0);
            if !follow.refusal.is_empty() {
                follow.variables = old.variables;
            }
        }
        if let Some(old) = follow.replaced.pop_if(|_| !why.is_empty()) {
            let version = if self.state.level() >= COMMITS_LEVEL { follow.version } else { now };
            self.state.put_follow(Follow { rejection: why, ..returned(old, version, now) });
            return Ok(Answer::Done);
        }
        if follow.attempt.is_none() {
            follow.once = None;
        }
        self.state.put_follow(Follow {
            answered: follow.answered.max(report.answered),
            poll_error: report.poll_error.clone(),
            ..follow
        });
        Ok(Answer::Done)
    }

    /// Returns the commit that this deploy brings, and records it in the same log entry. Empty for other deploys.
    pub(super) fn take_commit(&mut self, stack: &str, source: Option<&StackSource>) -> Result<String, Refusal> {
        let Some((follow, attempt)) = self
            .state
            .follow(stack)
            .and_then(|follow| Some((follow, follow.attempt.as_ref()?)))
            .filter(|(_, attempt)| Some(attempt.token) == self.token)
        else {
            return Ok(String::new());
        };
        if follow.is_dry_run() {
            return Err(Refusal::Conflict("a dry run deploys nothing".into()));
        }
        let (holder, commit) =
            (Holder::Itself(self.state.rights_of_follow(follow, self.wall)?.grants), attempt.commit.clone());
        if self.state.token(attempt.token).is_none_or(|token| token.holder != holder) {
            return Err(Refusal::Denied(format!("the roles of {} have changed during the deploy", follow.author)));
        }
        self.check_values_by_hand(follow, source)?;
        // In a shared repository, most commits leave this stack as broken as it was.
        let now: Vec<_> = self.state.services_labelled_with_stack(stack).filter(|own| !own.removing).collect();
        let last = self.state.deploys_of(stack).into_iter().rfind(|old| old.brings_files());
        let failed = last.filter(|old| follow.failed.contains(&old.commit));
        if let Some(old) =
            failed.filter(|old| old.services.len() == now.len() && now.iter().all(|own| old.has(&own.spec)))
        {
            return Err(Refusal::Conflict(format!(
                "it has the same services as commit {}, which has failed; to try again: rswarm stack sync {stack}",
                short_commit(&old.commit)
            )));
        }
        let mut variables =
            source.filter(|_| follow.inherits_variables).map(|it| it.variables.clone()).unwrap_or_default();
        variables.extend(follow.variables.clone());
        self.state.put_follow(Follow {
            variables,
            inherits_variables: false,
            commit: commit.clone(),
            refusal: String::new(),
            replaced: Vec::new(),
            ..Follow::clone(follow)
        });
        Ok(commit)
    }

    /// Refuses a commit that has just undone a value from a deploy by hand, such as CI's newer tag, with one from outside
    /// Git. A plain sync may do that, and `--set` may for its own variables.
    fn check_values_by_hand(&self, follow: &Follow, source: Option<&StackSource>) -> Result<(), Refusal> {
        let is_plain_sync = follow.is_asked() && follow.replaced.is_empty();
        if is_plain_sync || follow.variables.is_empty() {
            return Ok(());
        }
        let stack = follow.stack.as_str();
        let Some(by_hand) = self.state.deploys_of(stack).pop().filter(|latest| latest.commit.is_empty()) else {
            return Ok(());
        };
        let new = Deploy { source: source.cloned().map(Arc::new), ..self.present_entry(stack) };
        let mut names = self.state.changed_variables(follow, by_hand, &new);
        names.retain(|name| follow.once.as_ref().is_none_or(|once| !once.variables.contains_key(*name)));
        let Some(name) = names.first() else { return Ok(()) };
        Err(Refusal::Conflict(format!(
            "variable {name} would lose its value from the last deploy by hand\n       choose the value: {}",
            follow.set_with().advice(stack, &names)
        )))
    }

    /// Stores the verdict on a commit. A dry run or a change of variables passes it on to the record that may return.
    fn judge_commit(&mut self, stack: &str, commit: &str, judge: impl FnOnce(&mut Follow)) {
        let Some(mut follow) = self.follow_of(stack).ok().filter(|_| !commit.is_empty()) else { return };
        let is_open = follow.once.is_some();
        match follow.replaced.first_mut().filter(|_| is_open) {
            Some(replaced) => judge(replaced),
            None => judge(&mut follow),
        }
        self.state.put_follow(follow);
    }

    pub(super) fn reject_commit(&mut self, stack: &str, commit: &str) {
        self.judge_commit(stack, commit, |follow| remember(&mut follow.failed, commit));
    }

    /// Pauses after a rollback that has undone a new value outside Git. Each later commit would deploy it again.
    pub(super) fn pause_for_variables(&mut self, failed: &Deploy, restored: &Deploy) {
        let (Some(follow), Some(new), Some(old)) = (self.state.follow(&failed.stack), &failed.source, &restored.source)
        else {
            return;
        };
        // A value may also have replaced a default, or made way for one.
        let has_same_files = !restored.commit.is_empty() && new.files == old.files;
        let is_undone = has_same_files && new.variables != old.variables
            || !self.state.changed_variables(follow, restored, failed).is_empty();
        // A sync that has begun since decides by itself, unless it was refused or only a dry run.
        let is_superseded = follow.version >= failed.index && follow.rejection.is_empty() && follow.plan.is_empty();
        if is_undone && !is_superseded && !failed.commit.is_empty() && self.state.level() >= COMMITS_LEVEL {
            self.pause_following(Some(&failed.stack), "a deploy with new values from --set was rolled back");
        }
    }

    /// Lets the leader deploy the newest commit again, after a rollback for which `commit` is not to blame.
    pub(super) fn postpone_commit(&mut self, stack: &str, commit: &str, why: &str) {
        let is_earlier_try = |old: &&Arc<Deploy>| old.commit == commit && old.state == DeployState::RolledBack;
        if self.state.deploys_of(stack).into_iter().filter(is_earlier_try).count() >= POSTPONEMENTS_MAX {
            return self.reject_commit(stack, commit);
        }
        self.judge_commit(stack, commit, |follow| {
            // A later commit without a change to the stack has no entry of its own, so it needs another deploy too.
            if follow.refusal.is_empty() {
                follow.commit.clear();
                follow.poll_error = format!("commit {} will be tried again: {why}", short_commit(commit));
            }
        });
    }

    /// Undoes [`reject_image`] after a rollback for which the image is not to blame.
    pub(super) fn pardon_image(&mut self, before: &State, id: ServiceId) {
        let (Some(old), Ok(mut service)) = (before.service(id), self.service(id)) else { return };
        if service.image_watch != old.image_watch {
            service.image_watch.clone_from(&old.image_watch);
            self.put_service(service);
        }
    }

    /// Gives a service, its peers and their migrations the image of a report. In a stack, that is a deploy.
    fn update_image(&mut self, service: &Service, report: &ImageReport) -> Result<(), Refusal> {
        let stack = service.spec.stack().filter(|_| self.state.level() >= TAGS_LEVEL);
        let before = stack.map(|stack| self.present_entry(stack));
        let members: Vec<&ServiceSpec> = before.iter().flat_map(Deploy::specs).map(|spec| &**spec).collect();
        for old in service.spec.updated_along(&members).into_iter().chain([&*service.spec]) {
            let mut spec = ServiceSpec { as_given: String::new(), ..old.clone() };
            spec.task.container.image.clone_from(&report.available);
            spec.task.placement.platforms.clone_from(&report.platforms);
            self.change_service(self.state.find_service(&old.name)?.id, &Arc::new(spec), None, None)?;
        }
        let Some(before) = before else { return Ok(()) };
        let latest = self.latest_entry(&before.stack).unwrap_or_default();
        self.record(before, Cause::AutoUpdate, (latest.source.clone(), latest.commit.clone()))
    }

    pub(super) fn report_image(&mut self, report: &ImageReport) -> Result<Answer, Refusal> {
        let old = self.service(report.service)?;
        check_version("service", &old.spec.name, old.meta.version, report.version)?;
        // The next check of the image finds the update again.
        let waits = self.state.stack_of(&old.spec).is_some_and(|stack| stack.open_operation().is_some());
        let report = &ImageReport { updates: report.updates && !waits, ..report.clone() };
        if report.updates {
            self.update_image(&old, report)?;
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

/// Returns a replaced record as the answer to the command with this version. Its open request for a poll stays open.
fn returned(old: Follow, version: u64, now: u64) -> Follow {
    let asked = if old.asked > old.answered { now } else { version };
    Follow { version, asked, answered: version, ..old }
}

fn unfollowed(stack: &str) -> Refusal {
    Refusal::Conflict(format!("stack {stack} follows no repository; start with: rswarm stack deploy --git URL {stack}"))
}

/// Remembers the digest that a rollback to `restored` gives up, so that no automatic update brings it back.
pub(super) fn reject_image(service: &mut Service, restored: &ServiceSpec) {
    let [old, new] = [&*service.spec, restored].map(|spec| ImageName::of(&spec.task.container.image).digest);
    if let Some(digest) = old.filter(|old| Some(old) != new.as_ref()) {
        remember(&mut Arc::make_mut(service.image_watch.get_or_insert_default()).rejected, &digest);
    }
}
