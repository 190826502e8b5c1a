//! Restores an entry of a stack's history, on request or after a failed deploy. Volumes and their settings stay as they
//! are.

use std::collections::BTreeMap;
use std::sync::Arc;

use super::service::Rollback;
use rswarm_types::access::audit::printable;
use rswarm_types::command::{Answer, NetworkSpecWithId, StackChange, StackOutcome, StackService};
use rswarm_types::history::{Deploy, DeployState, DeployedService, Origin, StackRollback};
use rswarm_types::level::stored::ROLLBACK_LEVEL;
use rswarm_types::message::ROLLED_BACK;
use rswarm_types::service::Service;
use rswarm_types::spec::ServiceSpec;
use rswarm_types::{NetworkId, Refusal, ServiceId};
use sha2::{Digest as _, Sha256};

use super::history::Cause;
use super::stack::is_of_stack;
use super::{Draft, later_changes};

impl Draft {
    pub(super) fn roll_back_stack(&mut self, rollback: &StackRollback) -> Result<Answer, Refusal> {
        let StackRollback { name, to, basis, accept_data, .. } = rollback;
        self.check_basis(name, basis)?;
        self.overrule_operation(name, "another rollback");
        let (mut before, unproven) = (self.present_entry(name), self.unproven_services(name));
        if before.services.is_empty() {
            return Err(Refusal::not_found("stack", name));
        }
        let target = self.state.rollback_target(name, *to)?;
        // Like the rollback of a service, the rejection of an unfinished deploy keeps what others have changed meanwhile.
        let is_open = |latest: &Arc<Deploy>| {
            let is_its = |service: &Service| {
                latest.spec(&service.spec.name).is_some_and(|spec| super::makes_same_tasks(spec, &service.spec))
            };
            latest.origin != Origin::Other
                && self.services_of_stack(name).iter().any(|own| self.is_unproven(own) && is_its(own))
        };
        let is_rejection = *to == 0 && self.state.deploys_of(name).pop().is_some_and(is_open);
        let target = if is_rejection { self.with_later_changes(target) } else { Deploy::clone(target) };
        let reason = format!("rollback of the stack to deploy {}", target.number);
        let present = self.state.clone();
        let outcomes = self.restore_entry(&target, Rollback::Requested(&reason))?;
        self.keep_closed(&present);
        for spec in target.specs() {
            self.accept_data(&spec.name, accept_data, false);
            self.follow_rollback(&spec.name);
        }
        self.abandon_before(&mut before, &unproven);
        self.record(before, Cause::Rollback(target.number), (target.source, target.commit))?;
        self.pause_following(Some(name), "it was rolled back by hand");
        Ok(Answer::Stack(outcomes))
    }

    /// Stores the leader's verdict on a watched deploy, and rolls the stack back after a failure.
    pub(super) fn end_deploy(&mut self, stack: &str, number: u64, index: u64, failure: &str) {
        let is_meant = |deploy: &&Arc<Deploy>| deploy.state == DeployState::Watched && deploy.index == index;
        let Some(deploy) = self.state.deploy(stack, number).filter(is_meant).cloned() else { return };
        let ended = |state: DeployState, reason: String| Deploy { state, reason, ..deploy.as_ref().clone() };
        if failure.is_empty() {
            self.state.put_deploy(ended(DeployState::Succeeded, String::new()));
            return;
        }
        let former = self.state.deploy(stack, deploy.restores);
        let is_new = |spec: &&Arc<ServiceSpec>| !former.is_some_and(|former| former.has(spec));
        let lacked_images = self.state.lacked_images(deploy.specs().filter(is_new));
        match (deploy.is_auto_update, lacked_images) {
            (true, _) => {}
            (false, true) => self.postpone_commit(stack, &deploy.commit, &printable(failure)),
            (false, false) => self.reject_commit(stack, &deploy.commit),
        }
        let (failure, before, changed) = (printable(failure), self.state.clone(), self.changed.clone());
        self.state.put_deploy(ended(DeployState::RolledBack, failure.clone()));
        let reason = format!("{ROLLED_BACK} with deploy {number} of its stack: {failure}");
        let result = match before.deploy(stack, deploy.restores).map(|target| self.with_later_changes(target)) {
            Some(target) => self
                .restore_entry(&target, Rollback::Automatic(&reason))
                .map(|_| self.keep_guards(&before))
                .and_then(|()| self.check_domains(&before))
                // Services that rolled themselves back meanwhile are no state that anybody wants to return to.
                .and_then(|()| {
                    self.record(deploy.as_ref().clone(), Cause::Rollback(target.number), (target.source, target.commit))
                }),
            None => Err(Refusal::Conflict("it has no earlier deploy".into())),
        };
        if lacked_images {
            self.services_of_stack(stack).iter().for_each(|service| self.pardon_image(&before, service.id));
        } else if let Some(restored) = before.deploy(stack, deploy.restores) {
            self.pause_for_variables(&deploy, restored);
        }
        if let Err(refusal) = result {
            (self.state, self.changed) = (before, changed);
            let why = printable(refusal.to_string().lines().next().unwrap_or_default());
            self.state
                .put_deploy(ended(DeployState::Failed, format!("{failure}; the stack was not rolled back: {why}")));
        }
    }

    /// Returns an entry with the changes that commands other than deploys have made since.
    fn with_later_changes(&self, entry: &Deploy) -> Deploy {
        let mut target = entry.clone();
        if self.state.level() < ROLLBACK_LEVEL {
            return target;
        }
        let works = |name: &str| {
            self.state.find_service(name).is_ok_and(|own| !own.spec.mode.is_job() && !self.is_unproven(own))
        };
        let mut later = self.state.deploys_of(&entry.stack);
        later.retain(|other| other.number > entry.number);
        for (old, new) in later.iter().zip(later.iter().skip(1)) {
            if new.origin == Origin::Other {
                later_changes::copy_to_entry(&mut target, old, new, &works);
            } else if old.state == DeployState::Replaced {
                later_changes::copy_labels_to_entry(&mut target, old, new);
            }
        }
        if let Some(latest) = later.last() {
            later_changes::copy_to_entry(&mut target, latest, &self.present_entry(&entry.stack), &works);
        }
        target
    }

    /// Gives the stack exactly the services of an entry. `reason` becomes the message of their updates.
    fn restore_entry(&mut self, target: &Deploy, rollback: Rollback<'_>) -> Result<Vec<StackOutcome>, Refusal> {
        let mut change = StackChange { name: target.stack.clone(), prune: true, ..StackChange::default() };
        let networks = self.restored_networks(target, &mut change)?;
        let (present, mut outcomes) = (self.services_of_stack(&target.stack), Vec::new());
        for DeployedService { spec, auth } in &target.services {
            let mut spec = self.with_rotated_secrets(&target.stack, spec);
            self.check_files(target, &spec)?;
            self.check_restored_folders(&spec)?;
            if spec.task.networks.iter().any(|one| networks.contains_key(&one.target)) {
                for one in &mut Arc::make_mut(&mut spec).task.networks {
                    one.target = networks.get(&one.target).unwrap_or(&one.target).clone();
                }
            }
            // Its ports may have belonged to another service since.
            for other in present
                .iter()
                .filter(|other| other.spec.name != spec.name && !other.spec.is_one_off())
                .collect::<Vec<_>>()
            {
                spec = self.with_present_addresses(spec, &other.spec);
            }
            let existing: Option<&Service> = present.iter().find(|service| service.spec.name == spec.name);
            // As in a deploy, this counter stays. A change would restart the tasks, or run a job.
            if let Some(service) = existing.filter(|service| service.spec.task.force_update != spec.task.force_update) {
                Arc::make_mut(&mut spec).task.force_update = service.spec.task.force_update;
            }
            // The service's present login is more likely to be valid, but it must not reach another registry.
            let kept = existing.filter(|service| service.spec.registry() == spec.registry());
            let auth = kept.map_or_else(|| auth.clone(), |service| service.login_for(&spec));
            // No update can change the kind of a service.
            let kind = |spec: &ServiceSpec| (spec.mode.is_global(), spec.mode.is_job());
            if let Some(service) = existing.filter(|service| kind(&service.spec) != kind(&spec)) {
                self.remove_service(service.id)?;
                outcomes.push(StackOutcome::ServiceRemoved { name: spec.name.clone(), id: service.id });
            }
            change.services.push(StackService { id: ServiceId(self.new_id("service", &spec.name)), spec, auth });
        }
        if let Some(mut stack) = self.state.stack(&target.stack).cloned() {
            stack.services = target.specs().map(|spec| super::stack_record::listed(spec)).collect();
            if target.specs().all(|spec| self.state.has_run_image(spec)) {
                stack.save_points.retain(|point| !point.backups.is_empty());
            }
            self.put_stack(stack);
        }
        outcomes.extend(self.change_stack(&change, Some(rollback))?);
        Ok(outcomes)
    }

    /// Adds the stack's own networks that no longer exist to `change`. Returns the new ids of networks by their old ones.
    fn restored_networks(
        &self,
        target: &Deploy,
        change: &mut StackChange,
    ) -> Result<BTreeMap<String, String>, Refusal> {
        let mut ids = BTreeMap::new();
        for NetworkSpecWithId { id: old, spec } in &target.networks {
            let id = match self.state.indexes.network_names.get(&spec.name) {
                Some(id) => *id,
                None if is_of_stack(&spec.labels, &target.stack) => {
                    let id = NetworkId(self.new_id("network", &spec.name));
                    change.networks.push(NetworkSpecWithId { id, spec: spec.clone() });
                    id
                }
                None => {
                    return Err(Refusal::Conflict(format!(
                        "deploy {} needs the external network {name}, which was removed\n       \
                         create it again: rswarm network create --driver overlay {name}",
                        target.number,
                        name = spec.name,
                    )));
                }
            };
            ids.extend((id != *old).then(|| (old.to_string(), id.to_string())));
        }
        Ok(ids)
    }

    fn check_files(&self, target: &Deploy, spec: &ServiceSpec) -> Result<(), Refusal> {
        for file in &spec.task.container.files {
            if self.state.payload(file.id).and_then(|payload| payload.version(file.version)).is_none() {
                return Err(Refusal::Conflict(format!(
                    "deploy {} needs version {} of {} \"{}\", which was removed\n       \
                     choose another deploy, or deploy its files again",
                    target.number, file.version, file.kind, file.source,
                )));
            }
        }
        Ok(())
    }

    /// Returns the id for an object that no command has named. Only `apply` knows which objects these are, so the
    /// command cannot bring their ids.
    pub(super) fn new_id(&self, kind: &str, name: &str) -> u128 {
        let hash = Sha256::digest(format!("{} {} {kind} {name}", self.index, self.wall.0));
        hash.iter().take(16).fold(0, |id, byte| (id << 8) | u128::from(*byte))
    }
}
