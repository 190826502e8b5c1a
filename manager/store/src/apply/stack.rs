//! Deploys or removes a stack: all its objects change in one log entry, or none does.

use std::collections::BTreeMap;
use std::sync::Arc;

use rswarm_types::command::{Answer, Fate, StackChange, StackOutcome, StackService};
use rswarm_types::conflict::NameInUse;
use rswarm_types::level::stored::ROLLBACK_LEVEL;
use rswarm_types::limits::deploy_limits;
use rswarm_types::network::Network;
use rswarm_types::payload::Payload;
use rswarm_types::service::Service;
use rswarm_types::spec::STACK_LABEL;
use rswarm_types::stack::Meaning;
use rswarm_types::volume::OperationPhase;
use rswarm_types::{Refusal, ServiceId};

use super::Draft;
use super::history::Cause;
use crate::allocate::with_kept_numbers;

pub(super) fn is_of_stack(labels: &BTreeMap<String, String>, stack: &str) -> bool {
    labels.get(STACK_LABEL).is_some_and(|name| name == stack)
}

impl Draft {
    pub(super) fn deploy_stack(&mut self, stack: &StackChange) -> Result<Answer, Refusal> {
        self.check_basis(&stack.name, &stack.basis)?;
        let changes = stack.networks.len() + stack.services.len() + stack.payloads.len();
        let (max, _) = deploy_limits(self.state.level());
        if changes > max {
            return Err(Refusal::Exhausted(format!(
                "stack \"{}\" has {changes} services, networks, secrets and configs: one deploy takes at most {max}",
                stack.name,
            )));
        }
        let mut before = self.present_entry(&stack.name);
        let restores_before = stack.rolls_back_on_failure && self.state.pending_rollback(&stack.name).is_none();
        let old = restores_before.then(|| self.state.clone());
        if restores_before {
            self.leave_out_canaries(&mut before);
        }
        let unproven = self.unproven_services(&stack.name);
        if !stack.is_run() {
            // The deploy begins a failed copy again, or does without it.
            let operation = self.state.stack(&stack.name).and_then(|own| own.operation.as_ref());
            if operation.is_some_and(|own| own.is_of_deploy && own.phase == OperationPhase::Failed) {
                self.abandon_operation(&stack.name);
            }
            self.overrule_operation(&stack.name, "a deploy");
        }
        self.record_deploy(stack)?;
        if !stack.is_run() {
            self.renew_expiry(&stack.name, stack.expires)?;
        }
        let outcomes = self.change_stack(stack, None)?;
        if !stack.is_run() {
            self.retry_jobs(stack)?;
        }
        for new in &stack.services {
            self.accept_data(&new.spec.name, &stack.accept_data, true);
        }
        self.follow_checkout(stack);
        self.record_takeover(stack);
        self.record_look_ups(stack);
        self.reconnect_history(&stack.name);
        self.touch_stack(&stack.name);
        if let Some(old) = &old {
            self.leave_out_unmigrated(&mut before, old);
        }
        self.abandon_before(&mut before, &unproven);
        self.deploy_policies(stack)?;
        if let Some(copy) = &stack.copy {
            self.begin_operation(copy)?;
        }
        // The files of `run` may have further settings, which the stack does not keep.
        if stack.is_run() && before.is_like(&self.present_entry(&stack.name)) {
            return Ok(Answer::Stack(outcomes));
        }
        let files = (stack.source.clone(), self.take_commit(&stack.name, stack.source.as_deref())?);
        self.record(before, if stack.rolls_back_on_failure { Cause::WatchedDeploy } else { Cause::Deploy }, files)?;
        Ok(Answer::Stack(outcomes))
    }

    pub(super) fn check_basis(&self, stack: &str, basis: &str) -> Result<(), Refusal> {
        if basis.is_empty() || basis == self.state.stack_basis(stack) {
            return Ok(());
        }
        Err(Refusal::Conflict(format!(
            "stack \"{stack}\" has changed since this plan was made\n       look at the new plan, and deploy again"
        )))
    }

    /// Changes everything in a stack except the settings of volumes. `rollback` is set if the services return to
    /// earlier specs, and contains the reason.
    pub(super) fn change_stack(
        &mut self,
        stack: &StackChange,
        rollback: Option<super::service::Rollback<'_>>,
    ) -> Result<Vec<StackOutcome>, Refusal> {
        let mut outcomes = Vec::new();
        if stack.prune {
            for service in self.services_of_stack(&stack.name) {
                if !stack.lists(&service.spec.name) {
                    self.remove_service(service.id)?;
                    outcomes.push(StackOutcome::ServiceRemoved { name: service.spec.name.clone(), id: service.id });
                }
            }
        }
        let readdressed = self.replace_networks(stack)?;
        let mut made_meanwhile = BTreeMap::new();
        for network in &stack.networks {
            match self.state.indexes.network_names.get(&network.spec.name).copied() {
                Some(id) if id == network.id || self.state.level() < 2 => {}
                // Another deploy has created this network in the meantime, so use that one.
                Some(id) => {
                    made_meanwhile.insert(network.id.to_string(), id.to_string());
                }
                None => {
                    let id = self.create_network(network.id, &network.spec)?;
                    outcomes.push(StackOutcome::NetworkCreated { name: network.spec.name.clone(), id });
                }
            }
        }
        let spec_of = |wanted: &StackService| {
            let mut spec = Arc::clone(&wanted.spec);
            if !made_meanwhile.is_empty() {
                for network in &mut Arc::make_mut(&mut spec).task.networks {
                    network.target = made_meanwhile.get(&network.target).unwrap_or(&network.target).clone();
                }
            }
            spec
        };
        let (made, updated) = self.deploy_payloads(&stack.payloads)?;
        outcomes.extend(made);
        let mut existing: BTreeMap<String, ServiceId> = BTreeMap::new();
        for wanted in &stack.services {
            let name = &wanted.spec.name;
            for network in &wanted.spec.task.networks {
                self.fixed.extend(wanted.spec.fixed_addresses(network).iter());
            }
            if let Some(id) = self.state.indexes.service_names.get(name).copied() {
                let service = self.service(id)?;
                if !is_of_stack(&service.spec.labels, &stack.name) {
                    let user = format!("service {}, which is not of stack \"{}\"", id.short(), stack.name);
                    return Err(Refusal::Conflict(NameInUse { kind: "service", name, user: &user }.to_string()));
                }
                // In a compose project, a service becomes a job when another one waits for its end.
                if wanted.spec.is_compose() && wanted.spec.mode.is_job() != service.spec.mode.is_job() {
                    self.remove_service(id)?;
                    outcomes.push(StackOutcome::ServiceRemoved { name: name.clone(), id });
                    continue;
                }
                existing.insert(name.clone(), id);
                // A rollback keeps a port's narrower address, so it must not release that port.
                let spec = match rollback {
                    Some(_) => self.with_present_limits(Arc::clone(&wanted.spec), &service.spec),
                    None => Arc::clone(&wanted.spec),
                };
                self.give_up_ports(service, &spec.endpoint.ports);
            }
        }
        for wanted in &stack.services {
            let (name, spec) = (wanted.spec.name.clone(), spec_of(wanted));
            outcomes.push(match existing.get(&name) {
                Some(id) => {
                    let auth = Some(&wanted.auth).filter(|auth| rollback.is_some() || !auth.0.is_empty());
                    let change = if self.state.level() >= 2 { Self::change_or_resume } else { Self::change_service };
                    let changed = change(self, *id, &spec, auth, rollback)?;
                    StackOutcome::ServiceUpdated { name, id: *id, changed }
                }
                None => {
                    self.create_service(wanted.id, &spec, &wanted.auth)?;
                    if rollback.is_some() && spec.mode.is_job() && self.state.level() >= ROLLBACK_LEVEL {
                        self.put_service(Service { skips_run: true, ..self.service(wanted.id)? });
                    }
                    StackOutcome::ServiceCreated { name, id: wanted.id }
                }
            });
        }
        self.follow_all(&updated, &stack.others)?;
        self.give_new_addresses(&readdressed)?;
        self.switch_deployed(stack, &outcomes)?;
        self.record_source_files(stack);
        self.forget_failed_returns(stack);
        self.check_fixed_addresses(&stack.name)?;
        Ok(outcomes)
    }

    /// Releases the ports that the new spec does not use. Services of a stack can thus swap ports in one deploy, in any
    /// order.
    fn give_up_ports(&mut self, mut service: Service, wanted: &[rswarm_types::spec::PortConfig]) {
        let wanted = with_kept_numbers(wanted, &service.ports);
        let count = service.ports.len();
        service.ports.retain(|port| wanted.contains(port));
        if service.ports.len() != count {
            self.put_service(service);
        }
    }

    pub(super) fn remove_stack(&mut self, name: &str) -> Result<Answer, Refusal> {
        if self.state.stack(name).and_then(|own| own.operation.as_ref()).is_some_and(|own| own.is_of_deploy) {
            self.abandon_operation(name);
        }
        self.overrule_operation(name, "the removal of its services");
        let services: Vec<Arc<Service>> =
            self.state.services_labelled_with_stack(name).filter(|own| !own.removing).cloned().collect();
        let is_ours = |network: &&Arc<Network>| !network.removing && is_of_stack(&network.spec.labels, name);
        let networks: Vec<Network> = self.state.networks().filter(is_ours).map(|n| n.as_ref().clone()).collect();
        let is_own = |payload: &&Arc<Payload>| is_of_stack(&payload.spec.labels, name);
        let payloads: Vec<Arc<Payload>> = self.state.payloads().filter(is_own).cloned().collect();
        let had_history = self.close_history(name) | self.stop_following(name);
        self.record_last_images(name);
        if services.is_empty() && networks.is_empty() && payloads.is_empty() && !had_history {
            return Err(Refusal::not_found("stack", name));
        }
        let mut outcomes = Vec::new();
        for service in services {
            self.remove_service(service.id)?;
            outcomes.push(StackOutcome::ServiceRemoved { name: service.spec.name.clone(), id: service.id });
        }
        for payload in payloads {
            self.remove_payload(payload.id)?;
            let (kind, name) = (payload.spec.kind, payload.spec.name.clone());
            outcomes.push(StackOutcome::Payload { kind, name, id: payload.id, fate: Fate::Removed });
        }
        // As in Compose, a network that other projects use outlives its own project.
        let is_project = self.state.stack(name).is_some_and(|stack| stack.meaning == Meaning::Compose);
        for network in networks {
            match self.remove_network(network.id) {
                Err(Refusal::Conflict(_)) if is_project => continue,
                removed => removed?,
            }
            outcomes.push(StackOutcome::NetworkRemoved { name: network.spec.name, id: network.id });
        }
        Ok(Answer::Stack(outcomes))
    }

    pub(super) fn services_of_stack(&self, name: &str) -> Vec<Service> {
        self.state.members(name).into_iter().map(|s| s.as_ref().clone()).collect()
    }
}
