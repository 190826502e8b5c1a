//! A command with the states before and after it. All checks of one command share it, also those that ask nodes.

use std::collections::BTreeSet;

use rswarm_store::{State, rules};
use rswarm_types::command::{Answer, Body, StackChange};
use rswarm_types::history::StackRollback;
use rswarm_types::service::Service;
use rswarm_types::spec::ServiceSpec;
use rswarm_types::{Refusal, ServiceId, TimestampMs, TokenId};

#[derive(Debug)]
pub struct Change {
    pub before: State,
    pub after: State,
    pub body: Body,
    /// The log's answer to the command.
    pub result: Result<Answer, Refusal>,
    /// The services that the command creates, changes or removes. Empty for a change from [`Self::applied`].
    pub changed: BTreeSet<ServiceId>,
    /// The caller's token. A commit gets no warning that the next commit replaces it.
    pub token: Option<TokenId>,
    /// The cluster time.
    pub now: TimestampMs,
    /// The wall time of the trial.
    pub wall: TimestampMs,
}

impl Change {
    /// Returns whether a command can have a problem that refuses it. Most commands need no trial.
    pub fn needs_trial(state: &State, body: &Body) -> bool {
        let matters = |spec: &ServiceSpec| spec.stack().is_some() || !spec.task.container.mounts.is_empty();
        match body {
            Body::CreateService { spec, .. } => matters(spec),
            Body::UpdateService { id, spec, rollback, .. } => {
                *rollback || matters(spec) || state.service(*id).is_some_and(|old| matters(&old.spec))
            }
            Body::RemoveNode { force, .. } => !force,
            Body::DeployStack(_) | Body::RollBackStack(_) | Body::EditStack(_) | Body::ReportImage(_) => true,
            _ => false,
        }
    }

    /// Applies a command to a copy of the state. `now` is the cluster time.
    pub fn try_out(before: &State, body: Body, now: TimestampMs, wall: TimestampMs) -> Self {
        let before = before.clone().without_logs();
        let mut after = before.clone();
        let applied = after.try_out(body.clone(), wall);
        Self { before, after, body, result: applied.result, changed: applied.changed.services, token: None, now, wall }
    }

    /// Describes a command that the log has applied.
    pub fn applied(before: State, after: State, body: Body, answer: Answer) -> Self {
        let (now, wall) = (after.now(), TimestampMs(0));
        Self { before, after, body, result: Ok(answer), changed: BTreeSet::new(), token: None, now, wall }
    }

    pub(crate) fn deploy(&self) -> Option<&StackChange> {
        if let Body::DeployStack(deploy) = &self.body { Some(deploy) } else { None }
    }

    pub(crate) fn stack_rollback(&self) -> Option<&StackRollback> {
        if let Body::RollBackStack(rollback) = &self.body { Some(rollback) } else { None }
    }

    pub(crate) fn is_rollback(&self) -> bool {
        matches!(self.body, Body::RollBackStack(_) | Body::UpdateService { rollback: true, .. })
    }

    /// Returns the stack of a command for a whole stack.
    pub(crate) fn whole_stack(&self) -> Option<&str> {
        self.deploy()
            .map(|deploy| &deploy.name)
            .or(self.stack_rollback().map(|rollback| &rollback.name))
            .map(String::as_str)
    }

    /// Returns the service of a command for a single service.
    pub(crate) fn single_service(&self) -> Option<&Service> {
        match self.body {
            Body::CreateService { id, .. } | Body::UpdateService { id, .. } | Body::PromoteService { id, .. } => {
                self.after.service(id).map(AsRef::as_ref)
            }
            _ => None,
        }
    }

    /// Returns the stack that the command names, or the stack of its service.
    pub(crate) fn stack(&self) -> Option<&str> {
        self.whole_stack().or_else(|| rules::stack_of_service(self.single_service()?))
    }

    /// Returns the services of the command's stack, or its single service. Includes those that are being removed.
    pub(crate) fn named_services(&self) -> Vec<&Service> {
        let members = self.whole_stack().into_iter().flat_map(|stack| self.after.services_labelled_with_stack(stack));
        members.map(AsRef::as_ref).chain(self.single_service()).collect()
    }

    /// Returns the version that a service had before the command.
    pub(crate) fn old_version(&self, service: &Service) -> Option<&Service> {
        self.before.service(service.id).map(AsRef::as_ref)
    }

    /// Returns whether a service gets new tasks, and has a stack or mounts. No other service can leave data behind.
    pub(crate) fn may_leave_data(&self, service: &Service) -> bool {
        let old = self.old_version(service).map(|old| &old.spec.task);
        let has_mounts = old.into_iter().chain([&service.spec.task]).any(|task| !task.container.mounts.is_empty());
        (has_mounts || service.spec.stack().is_some()) && old != Some(&service.spec.task)
    }
}
