//! Adds up the memory and CPUs that stacks ask for, and refuses changes that exceed a quota.

use std::collections::BTreeSet;
use std::sync::Arc;

use rswarm_types::access::allowance::Allowed;
use rswarm_types::access::quota::Resource;
use rswarm_types::access::scope;
use rswarm_types::service::Service;
use rswarm_types::spec::ServiceSpec;
use rswarm_types::{Refusal, ServiceId, shell};

use crate::{State, makes_same_tasks};

impl State {
    /// Returns how much of a resource the stacks of a scope count against their quota.
    pub fn quota_use(&self, scope: &str, resource: Resource) -> u64 {
        self.use_since(self, scope, resource)
    }

    /// A task that an update has yet to replace counts with its own need, unless that update has begun since `before`.
    /// Otherwise, updates that never finish would free the quota again and again.
    fn use_since(&self, before: &Self, scope: &str, resource: Resource) -> u64 {
        let own = self.services().filter(|own| own.spec.stack().is_some_and(|stack| scope::covers(scope, stack)));
        let needs = own.map(|own| {
            let (need, count) = (resource.need(&own.spec.task.resources), self.counted_tasks(own));
            let version = before.service(own.id).filter(|_| count > 0).map_or(0, |old| old.spec_version);
            let outdated = self.tasks_of_service(own.id).filter(|task| task.is_live() && task.spec_version < version);
            let excess = outdated.map(|task| resource.need(&task.spec.task.resources).saturating_sub(need));
            excess.fold(need.saturating_mul(count), u64::saturating_add)
        });
        needs.fold(0, u64::saturating_add)
    }

    /// Returns the most tasks that a service can have without a user's command, apart from those of an update.
    fn counted_tasks(&self, service: &Service) -> u64 {
        let spec = &service.spec;
        let runs = || self.tasks_of_service(service.id).filter(|task| task.spec_version == service.spec_version);
        let has_ended = || runs().next().is_some() && runs().all(|task| task.status.state.is_terminal());
        match spec.mode {
            _ if service.removing || service.is_stopped() || spec.is_one_off() && has_ended() => 0,
            // A global service counts at least one task, because it gets one as soon as a suitable node joins.
            mode if mode.is_global() => self.nodes().filter(|node| spec.allows(node)).count().max(1) as u64,
            _ => spec.tasks_at_most(),
        }
    }

    /// Gives a spec the default limits of its stack, unless that alone would replace the tasks of `current`.
    pub(crate) fn with_default_limits(
        &self,
        mut spec: Arc<ServiceSpec>,
        current: Option<&Service>,
    ) -> Arc<ServiceSpec> {
        for allowed in self.allowed_for(spec.stack().unwrap_or_default()) {
            if let Allowed::DefaultLimit(resource, amount) = *allowed
                && resource.limit(&spec.task.resources) == 0
                && !current.is_some_and(|old| {
                    let starts_more = old.is_stopped() || spec.tasks_at_most() > old.spec.tasks_at_most();
                    !starts_more && makes_same_tasks(&old.spec, &spec)
                })
            {
                resource.set_limit(&mut Arc::make_mut(&mut spec).task.resources, amount);
            }
        }
        spec
    }

    /// Checks the quotas of the changed services. A stack that is above its quota may keep what it has.
    pub(crate) fn check_quotas(&self, before: &Self, changed: &BTreeSet<ServiceId>) -> Result<(), Refusal> {
        let mut checked = BTreeSet::new();
        for service in changed.iter().filter_map(|id| self.service(*id)) {
            for record in self.allowances_of(service.spec.stack().unwrap_or_default()) {
                for allowed in &record.allowed {
                    let Allowed::Max(resource, max) = *allowed else { continue };
                    self.check_has_limit(before, service, &record.stack, resource)?;
                    if checked.insert((&record.stack, resource)) {
                        self.check_sum(before, &record.stack, resource, max)?;
                    }
                }
            }
        }
        Ok(())
    }

    fn check_has_limit(&self, before: &Self, new: &Service, scope: &str, resource: Resource) -> Result<(), Refusal> {
        let tasks = self.counted_tasks(new);
        let ran_before = before.service(new.id).is_some_and(|old| {
            let is_same = old.spec.stack() == new.spec.stack() && makes_same_tasks(&old.spec, &new.spec);
            is_same && tasks <= before.counted_tasks(old)
        });
        if resource.limit(&new.spec.task.resources) > 0 || tasks == 0 || ran_before {
            return Ok(());
        }
        let flag = if resource == Resource::Memory { "--limit-memory" } else { "--limit-cpu" };
        Err(Refusal::Exhausted(format!(
            "service {} has no limit for {resource}, but {scope} has a quota\n       \
             set deploy.resources.limits.{resource} or {flag}, \
             or ask an admin for a default: rswarm stack allow --default-{resource} AMOUNT {}",
            new.spec.name,
            shell::word(scope),
        )))
    }

    fn check_sum(&self, before: &Self, scope: &str, resource: Resource, max: u64) -> Result<(), Refusal> {
        let (old, new) = (before.quota_use(scope, resource), self.use_since(before, scope, resource));
        if new <= max.max(old) {
            return Ok(());
        }
        let who = if scope::is_pattern(scope) { "the stacks" } else { "stack" };
        let [old, new, max] = [old, new, max].map(|amount| resource.exact(amount));
        Err(Refusal::Exhausted(format!(
            "the quota for {resource} of {who} {scope} is {max}, and this change would raise the use from {old} to {new}\n       \
             lower the limits or the number of tasks, or ask an admin: rswarm stack allow --max-{resource} {new} {}",
            shell::word(scope),
        )))
    }
}
