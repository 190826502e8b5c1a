//! Prepares the changes of callers who are not admins.
//!
//! `apply` decides about these changes (`rswarm_store::rules`). The checks here come first, because the errors of
//! later steps would show which objects other stacks have.

use std::collections::BTreeMap;
use std::sync::Arc;

use rswarm_api::{Wire, pb};
use rswarm_store::{State, rules};
use rswarm_types::access::AccessRole;
use rswarm_types::command::{Body, StackChange};
use rswarm_types::edge::domain::{self, Tls};
use rswarm_types::network::DEFAULT_BRIDGE;
use rswarm_types::payload::PayloadKind;
use rswarm_types::service::RegistryAuth;
use rswarm_types::spec::{STACK_LABEL, ServiceSpec};
use rswarm_types::{PayloadId, Refusal, TimestampMs};
use tonic::Status;

use super::authorize::Permit;
use super::visible::has_prefix;
use crate::control::services::spec_from;
use crate::control::{ControlService, refuse};

const DOCKER: &str = "docker";

impl Permit {
    /// Checks that a new object belongs to a stack that the caller may deploy.
    pub(in crate::control) fn check_new(
        &self,
        kind: &str,
        name: &str,
        labels: &BTreeMap<String, String>,
    ) -> Result<(), Status> {
        if self.rights.is_admin() {
            return Ok(());
        }
        let stack = labels.get(STACK_LABEL).filter(|stack| has_prefix(name, stack));
        match stack {
            Some(stack) => self.require(&format!("changing {kind} {name}"), AccessRole::Deployer, Some(stack)),
            None => Err(refuse(Refusal::Denied(format!(
                "{kind} {name} belongs to no stack, so only admins can create it\n       \
                 start its name with STACK_, and add the label {STACK_LABEL}=STACK"
            )))),
        }
    }

    /// Checks a change that was tried on a copy of the state, as `apply` would.
    pub(in crate::control) fn check_plan(
        &self,
        before: &State,
        after: &State,
        wall: TimestampMs,
        body: &Body,
    ) -> Result<(), Status> {
        self.author.token.map_or(Ok(()), |token| rules::check(before, after, token, wall, body).map_err(refuse))
    }

    /// Checks the networks, secrets and configs that a spec names. `change` has those that the same request creates.
    fn check_references(
        &self,
        state: &State,
        stack: &str,
        spec: &ServiceSpec,
        change: &StackChange,
    ) -> Result<(), Status> {
        // The refusal is the same whether another stack has an object with this name or not.
        let unseen = |kind: &str, name: &str, error: Option<Status>| match error.filter(|_| has_prefix(name, stack)) {
            Some(error) => error,
            None => refuse(Refusal::Denied(format!(
                "service {}: stack {stack} has no {kind} {name}, and may not use those of others\n       \
                 an admin can allow it with: rswarm stack allow --{kind} {name} {stack}",
                spec.name
            ))),
        };
        for name in spec.task.networks.iter().map(|attachment| attachment.target.as_str()) {
            let is_made = name == DEFAULT_BRIDGE || change.networks.iter().any(|new| new.spec.name == name);
            if !is_made && !state.find_network(name).is_ok_and(|network| self.sees_network(state, network)) {
                return Err(unseen("network", name, self.network(state, name).err()));
            }
        }
        let files = spec.task.container.files.iter().filter(|file| file.id == PayloadId::default());
        let mut payloads: Vec<(PayloadKind, String)> = files.map(|file| (file.kind, file.source.clone())).collect();
        for domain in domain::of_labels(&spec.labels) {
            if let Tls::Secret(name) = domain.tls {
                payloads.push((PayloadKind::Secret, name));
            }
            if !domain.own.auth.is_empty() {
                payloads.push((PayloadKind::Secret, domain.own.auth));
            }
        }
        for (kind, name) in payloads {
            let is_made = change.payloads.iter().any(|new| new.spec.kind == kind && new.spec.name == name);
            if !is_made && !state.find_payload(kind, &name).is_ok_and(|payload| self.sees_payload(state, payload)) {
                return Err(unseen(&kind.to_string(), &name, self.payload(state, kind, &name).err()));
            }
        }
        Ok(())
    }

    /// Checks the names of everything in a stack except its services.
    fn check_parts(&self, state: &State, change: &StackChange) -> Result<(), Status> {
        let stack = &change.name;
        self.require("stack.deploy", AccessRole::Deployer, Some(stack))?;
        rules::check_data_from(state, change).map_err(refuse)?;
        for spec in change.networks.iter().map(|network| &network.spec) {
            // A deploy changes only the stack's own networks, and the store reviews their new settings.
            let existing = state.find_network(&spec.name).ok().filter(|network| network.spec.name == spec.name);
            if !existing.is_some_and(|network| self.sees_network(state, network)) {
                self.check_new("network", &spec.name, &spec.labels)?;
            }
        }
        for spec in change.payloads.iter().map(|payload| &payload.spec) {
            self.check_new(&spec.kind.to_string(), &spec.name, &spec.labels)?;
        }
        // This check is stricter than `apply`: an allowed volume may be shared, and its settings control its backups.
        match change.volumes.iter().find(|policy| !has_prefix(&policy.name, stack)) {
            Some(policy) => Err(refuse(Refusal::Denied(format!(
                "volume {} does not start with {stack}_, so only admins can change its settings",
                policy.name
            )))),
            None => Ok(()),
        }
    }
}

impl ControlService {
    /// Checks and completes the spec of a new service. `auth` is the caller's own login.
    pub(in crate::control) async fn confine_new(
        &self,
        permit: &Permit,
        spec: &mut ServiceSpec,
        auth: &RegistryAuth,
    ) -> Result<(), Status> {
        if permit.rights.is_admin() {
            self.prepare_for_docker(permit, spec);
            return Ok(());
        }
        let state = self.read().await?.state;
        self.confine(permit, &state, spec, auth, &StackChange::default()).await
    }

    /// Checks an update or rollback, and completes its spec.
    pub(in crate::control) async fn confine_update(
        &self,
        permit: &Permit,
        message: &mut pb::UpdateServiceRequest,
    ) -> Result<(), Status> {
        if permit.rights.is_admin() {
            if permit.author.client == DOCKER && !message.rollback {
                let mut spec = spec_from(message.spec.take())?;
                self.prepare_for_docker(permit, &mut spec);
                message.spec = Some(spec.to_pb());
            }
            return Ok(());
        }
        let state = self.read().await?.state;
        let service = permit.service(&state, &message.name)?;
        permit.require("service.update", AccessRole::Deployer, rules::stack_of_service(service))?;
        if !message.rollback {
            let mut spec = spec_from(message.spec.take())?;
            // The service's stored login may be an admin's, which opens more images than the caller's.
            let auth = RegistryAuth(message.registry_auth.clone().unwrap_or_default());
            self.confine(permit, &state, &mut spec, &auth, &StackChange::default()).await?;
            message.spec = Some(spec.to_pb());
        }
        Ok(())
    }

    /// Checks a deploy, and completes the specs of its services.
    pub(in crate::control) async fn confine_stack(
        &self,
        permit: &Permit,
        change: &mut StackChange,
    ) -> Result<(), Status> {
        let mut specs: Vec<_> = change.services.iter_mut().map(|service| Arc::make_mut(&mut service.spec)).collect();
        if permit.rights.is_admin() {
            let state = self.core.consensus.local().state;
            rules::prepare_for_admin(&state, &change.name, &mut specs);
            if state.has_deployers(&change.name) {
                for spec in specs {
                    rules::keep_on_workers(&state, &change.name, spec);
                    rules::keep_capabilities(&state, &change.name, spec);
                }
            }
            return Ok(());
        }
        let state = self.read().await?.state;
        rules::prefix_traefik_names(&state, &change.name, &mut specs);
        specs.into_iter().for_each(|spec| rules::keep_capabilities(&state, &change.name, spec));
        permit.check_parts(&state, change)?;
        // An admin's edit would otherwise mount a folder that the deployer has chosen.
        change.source.iter_mut().for_each(|source| Arc::make_mut(source).is_at_home = false);
        let mut services = std::mem::take(&mut change.services);
        for service in &mut services {
            self.confine(permit, &state, Arc::make_mut(&mut service.spec), &service.auth, change).await?;
        }
        change.services = services;
        Ok(())
    }

    /// Adapts an admin's spec like one in a deploy, because Docker's client deploys a file service by service.
    fn prepare_for_docker(&self, permit: &Permit, spec: &mut ServiceSpec) {
        let Some(stack) = spec.stack().filter(|_| permit.author.client == DOCKER).map(ToString::to_string) else {
            return;
        };
        let given = spec.clone();
        rules::prepare_for_admin(&self.core.consensus.local().state, &stack, &mut [&mut *spec]);
        if *spec != given {
            spec.as_given.clear();
        }
    }

    async fn confine(
        &self,
        permit: &Permit,
        state: &State,
        spec: &mut ServiceSpec,
        auth: &RegistryAuth,
        change: &StackChange,
    ) -> Result<(), Status> {
        permit.check_new("service", &spec.name, &spec.labels)?;
        let stack = spec.labels.get(STACK_LABEL).cloned().unwrap_or_default();
        permit.check_references(state, &stack, spec, change)?;
        prepare_spec(state, &stack, spec).map_err(refuse)?;
        let is_commit = state.follow(&stack).is_some_and(|follow| follow.is_deployed_with(permit.author.token));
        match self.check_images(state, &stack, spec, auth).await {
            // The image or its login may still arrive, so the leader must try the commit again.
            Err(error) if is_commit && error.code() == tonic::Code::PermissionDenied => {
                Err(Status::failed_precondition(error.message()))
            }
            checked => checked,
        }
    }
}

/// Adapts a deployer's spec to the rules. Refuses a service that cannot leave the managers, although it now has to.
fn prepare_spec(state: &State, stack: &str, spec: &mut ServiceSpec) -> Result<(), Refusal> {
    let (asked, is_pinned) = (spec.task.placement.constraints.len(), rules::fits_only_managers(state, spec));
    rules::prepare(state, stack, spec);
    if spec.task.placement.constraints.len() == asked {
        return Ok(());
    }
    if is_pinned {
        return Err(Refusal::Conflict(format!(
            "service {} has constraints that only managers match, but a deployer's tasks must run on workers\n       \
             an admin can allow it: rswarm stack allow --managers {stack}",
            spec.name
        )));
    }
    crate::control::stack::volumes::check_off_managers(state, stack, spec)?;
    let is_unlimited =
        |own: &ServiceSpec| own.task.placement.constraints.last() != spec.task.placement.constraints.last();
    match state.service_named(&spec.name).filter(|own| is_unlimited(&own.spec) && rules::runs_on_manager(state, own)) {
        Some(_) => Err(Refusal::Conflict(format!(
            "service {} runs on a manager, and this change would move it, because a deployer's tasks must run on workers\n       \
             an admin can let it stay: rswarm stack allow --managers {stack}\n       \
             or move it, with the constraint node.role==worker",
            spec.name
        ))),
        None => Ok(()),
    }
}

#[cfg(test)]
mod tests {
    use rswarm_types::spec::NetworkSpec;
    use rswarm_types::volume::VolumePolicy;
    use tonic::Code;

    use super::*;
    use crate::control::access::visible::tests::web_of;
    use crate::harness::{Lab, MANAGER, join_network};

    #[test]
    fn a_new_object_needs_the_label_and_the_prefix_of_the_callers_stack() {
        let check = |name: &str, stack: Option<&str>| {
            let labels = stack.map(|stack| (STACK_LABEL.to_owned(), stack.to_owned())).into_iter().collect();
            Permit::with(&["deployer:shop", "viewer:blog"]).check_new("service", name, &labels).is_ok()
        };
        assert!(check("shop_web", Some("shop")));
        for (name, stack) in
            [("shop_web", None), ("shopping", Some("shop")), ("blog_web", Some("shop")), ("blog_web", Some("blog"))]
        {
            assert!(!check(name, stack), "{name} {stack:?}");
        }
    }

    #[test]
    fn the_refusal_of_another_stacks_network_does_not_show_whether_it_exists() {
        let (mut lab, mut spec) = (Lab::new(0), web_of("shop"));
        join_network(&mut spec, "blog_back");
        let refusal = |lab: &Lab| {
            let permit = Permit::with(&["deployer:shop"]);
            let status = permit.check_references(&lab.state, "shop", &spec, &StackChange::default()).unwrap_err();
            (status.code(), status.message().to_owned())
        };
        let (code, text) = refusal(&lab);
        assert!(code == Code::PermissionDenied && text.ends_with("stack allow --network blog_back shop"), "{text}");
        lab.network(
            70,
            NetworkSpec { name: "blog_back".into(), labels: web_of("blog").labels, ..NetworkSpec::default() },
        );
        assert_eq!(refusal(&lab), (code, text));
    }

    #[test]
    fn only_admins_change_the_settings_of_a_volume_outside_the_stack() {
        let check = |name: &str| {
            let volumes = vec![VolumePolicy { name: name.into(), ..VolumePolicy::default() }];
            let change = StackChange { name: "shop".into(), volumes, ..StackChange::default() };
            Permit::with(&["deployer:shop"]).check_parts(&Lab::new(0).state, &change).map_err(|status| status.code())
        };
        assert_eq!((check("shop_db"), check("shared")), (Ok(()), Err(Code::PermissionDenied)));
    }

    #[test]
    fn a_service_that_is_pinned_to_a_manager_never_gets_the_constraint_for_workers() {
        let mut lab = Lab::new(1);
        let with = |operator: &str| {
            let mut spec = web_of("shop");
            spec.task.placement.constraints = vec![format!("node.id{operator}{MANAGER}")];
            spec
        };
        assert_eq!(prepare_spec(&lab.state, "shop", &mut with("!=")), Ok(()));
        let mut stuck = with("==");
        let said = prepare_spec(&lab.state, "shop", &mut stuck).unwrap_err().to_string();
        assert!(said.contains("stack allow --managers shop"), "{said}");

        lab.create(50, stuck);
        let mut of_admin = with("==");
        rules::keep_on_workers(&lab.state, "shop", &mut of_admin);
        assert_eq!(of_admin, with("=="));
    }
}
