//! API calls for stacks. A deployment is a single log entry, so that it succeeds or fails as a whole.

pub(super) mod compose;
mod copy;
pub(super) mod data;
mod edited_files;
pub(super) mod history;
mod networks;
mod operations;
pub(super) mod payloads;
pub(super) mod sops;
pub(super) mod source;
pub(super) mod volumes;
pub(super) mod webhook;

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;

use rswarm_api::Encoded as _;
use rswarm_api::{Wire, pb, status};
use rswarm_store::{State, rules};
use rswarm_types::access::AccessRole;
use rswarm_types::command::{Answer, Body, StackChange};
use rswarm_types::level::SAFE_DEFAULTS_LEVEL;
use rswarm_types::limits::{BATCH_BYTES_MAX, deploy_limits};
use rswarm_types::payload::PayloadSpec;
use rswarm_types::source::SOURCE_BYTES_MAX;
use rswarm_types::spec::{PortConfig, PublishMode, STACK_LABEL, SubnetSpec};
use rswarm_types::stack::StackRecord;
use rswarm_types::{NetworkId, PayloadId, Refusal, ServiceId, settings, validate};
use tonic::{Request, Status};

use super::access::authorize::Permit;
use super::plan_secrets::PlanSecrets;
use super::services::plan::with_questions;
use super::services::prepare;
use super::{ControlService, Reviewed, refuse, unexpected};
use crate::cluster::environment::Environment;
use rswarm_reconcile::inherit::{guards, ports};
use rswarm_review::{Asker, Change};

impl ControlService {
    pub(super) async fn deploy(&self, request: Request<pb::StackChange>) -> Result<pb::StackAnswer, Status> {
        let ask = self.ask("DeployStack", &request)?;
        let mut change = self.receive(&ask.permit, request.into_inner()).await?;
        let (token, is_admin) = (ask.permit.author.token, ask.permit.rights.is_admin());
        let unprotected = volumes::unprotected(&self.core.consensus.local().state, &change);
        let environment = self.core.consensus.environment();
        let request = Some(Body::DeployStack(Box::new(change.clone())));
        let (facts, notes) = Box::pin(self.prepare_copy(&ask.permit, &change)).await?;
        let reviewed = self.change_services(ask, request, move |state| {
            let is_unattended =
                state.follow(&change.name).is_some_and(|follow| follow.is_deployed_with(token) && !follow.is_asked());
            change.replaced_networks = networks::replaced(state, &change, is_admin).map_err(refuse)?;
            resolve(state, &mut change, environment, is_admin, is_unattended)?;
            copy::add(state, &mut change, &facts, environment)?;
            Ok(Body::DeployStack(Box::new(change)))
        });
        let Reviewed { index, answer, warnings } = reviewed.await?;
        Ok(pb::StackAnswer { warnings, version: index, unprotected, notes, ..stack_answer(answer)? })
    }

    /// Reads a deploy, limits it to the caller's rights, and waits for the objects that it needs.
    async fn receive(&self, permit: &Permit, request: pb::StackChange) -> Result<StackChange, Status> {
        let mut change = read(request, self.core.consensus.local().state.level())?;
        self.confine_stack(permit, &mut change).await?;
        self.decrypt_deploy(&mut change).await?;
        if let Some(project) = &mut change.project {
            project.vanished.retain(|stack| permit.sees_values(Some(stack)));
            // The node reads these files as root.
            project.source_files.retain(|file| permit.rights.is_admin() && file.node == permit.node);
        }
        self.check_external_volumes(&change).await?;
        self.await_removals(subnets(&change), false).await;
        Ok(change)
    }

    /// Deploys the stack to a copy of the state, and returns the differences.
    pub(super) async fn plan_stack_change(&self, request: Request<pb::StackChange>) -> Result<pb::StackPlan, Status> {
        let permit = self.permit(&request, "PlanStack")?;
        let mut change = self.receive(&permit, request.into_inner()).await?;
        let (_, notes) = Box::pin(self.prepare_copy(&permit, &change)).await?;
        let before = self.read().await?.state;
        let (name, request) = (change.name.clone(), Some(Body::DeployStack(Box::new(change.clone()))));
        // The client stops the services on these networks before it deploys.
        let is_admin = permit.rights.is_admin();
        let replaceable = networks::replaceable(&before, &change, is_admin).map_err(refuse)?;
        change.replaced_networks = replaceable.iter().map(|own| own.name.clone()).collect();
        let running: BTreeSet<String> = replaceable.into_iter().flat_map(|own| own.running).collect();
        resolve(&before, &mut change, self.core.consensus.environment(), is_admin, false)?;
        let plan = self.plan_of(&permit, &before, &name, Body::DeployStack(Box::new(change)), request).await?;
        Ok(pb::StackPlan { on_replaced_networks: running.into_iter().collect(), notes, ..plan })
    }

    /// Applies a command for the stack `name` to a copy of the state, and returns the differences. `request` is
    /// the command as the client has sent it, if the manager has added settings to it.
    pub(super) async fn plan_of(
        &self,
        permit: &Permit,
        before: &State,
        name: &str,
        body: Body,
        request: Option<Body>,
    ) -> Result<pb::StackPlan, Status> {
        let tried = self.admit_change(before, body, Asker::Person)?;
        let Answer::Stack(outcomes) = tried.result.clone().map_err(refuse)? else {
            return Err(Status::internal("unexpected answer to a stack change"));
        };
        permit.check_plan(before, &tried.after, tried.wall, &tried.body)?;
        let change = Change { token: permit.author.token, body: request.unwrap_or(tried.body), ..tried };
        let (after, basis, questions) = (&change.after, before.stack_basis(name), change.questions());
        // A new version of a secret or config also changes the services of other stacks that may use it.
        let service_of = |id: ServiceId| after.service(id).or(before.service(id));
        let stack_of = |id: ServiceId| service_of(id).and_then(|service| rules::stack_of_service(service));
        let changed = Vec::from_iter(change.changed.iter().copied().filter(|id| permit.sees_values(stack_of(*id))));
        let shown = |state: &State, id| {
            let service = state.service(id).filter(|service| !service.removing)?;
            Some(pb::Service { registry_auth: String::new(), ..service.to_pb() })
        };
        let services = changed.iter().map(|id| pb::PlannedService {
            before: shown(before, *id),
            after: shown(after, *id),
            ..with_questions(&questions, *id)
        });
        let mut services = crate::control::preview::with_effects(services.collect(), before, after, change.now).await?;
        let mut volumes = volumes::planned(before, after);
        let secrets = PlanSecrets::of(permit, [before, after], Some(name), &changed);
        services.iter_mut().try_for_each(|planned| secrets.hide_in_service(planned))?;
        volumes.iter_mut().try_for_each(|planned| secrets.hide_in_volume(planned))?;
        let (stack, warnings) = (planned_record(before, after, name, &secrets), change.warnings());
        Ok(pb::StackPlan {
            outcomes: outcomes.to_pb(),
            services,
            warnings,
            volumes,
            stack,
            basis,
            ..Default::default()
        })
    }

    pub(super) async fn drop_stack(&self, request: Request<pb::Ref>) -> Result<pb::StackAnswer, Status> {
        let ask = self.ask("RemoveStack", &request)?;
        let name = request.into_inner().name;
        if !ask.permit.sees(Some(&name)) {
            return Err(refuse(Refusal::not_found("stack", &name)));
        }
        ask.permit.require("stack.remove", AccessRole::Deployer, Some(&name))?;
        stack_answer(self.change(ask, |_| Ok(Body::RemoveStack { name })).await?)
    }
}

/// Returns the settings of a stack, and of its networks, secrets and configs, that differ between two states.
fn planned_record(before: &State, after: &State, name: &str, secrets: &PlanSecrets<'_>) -> Option<pb::PlannedStack> {
    let list = |state: &State| settings::of_stack(state.stack(name).unwrap_or(&StackRecord::default()), settings::ALL);
    let mut changes = list(before).differences(list(after));
    changes.extend(after.payloads().filter_map(|new| changed_labels(&before.payload(new.id)?.spec, &new.spec)));
    changes.extend(networks::planned(before, after));
    changes.iter_mut().for_each(|change| secrets.hide_in_difference(change));
    (!changes.is_empty()).then(|| pb::PlannedStack { name: name.to_owned(), changes: changes.to_pb() })
}

/// Compares the labels of a secret or config. A deploy changes them without a new version, so no outcome names them.
fn changed_labels(old: &PayloadSpec, new: &PayloadSpec) -> Option<settings::Difference> {
    let only_in = |one: &PayloadSpec, other: &PayloadSpec| {
        let own = one.labels.iter().filter(|(key, value)| other.labels.get(*key) != Some(value));
        own.map(|(key, value)| format!("{key}={value}")).collect()
    };
    (old.labels != new.labels).then(|| settings::Difference {
        field: format!("Labels of {} {}", new.kind, new.name),
        before: only_in(old, new),
        after: only_in(new, old),
    })
}

/// Returns the subnets that the stack's networks request.
fn subnets(change: &StackChange) -> Vec<SubnetSpec> {
    change.networks.iter().flat_map(|network| network.spec.ipam.subnets.clone()).collect()
}

/// Reads a request, and checks everything that does not depend on the state.
fn read(mut request: pb::StackChange, level: u32) -> Result<StackChange, Status> {
    // A stack that fits into a log entry only without its files is deployed without them.
    let (size, own) = (request.size(), request.source.as_ref().map(prost::Message::encoded_len));
    request.source.take_if(|_| size > deploy_limits(level).1 || own > Some(2 * SOURCE_BYTES_MAX));
    request.copy = None;
    let change: StackChange = Wire::from_pb(request).map_err(status::from_wire)?;
    check_bound(&change, level)?;
    let is_project = change.services.iter().any(|own| own.spec.is_compose());
    let check = if is_project { validate::project_payload } else { validate::payload };
    let of_payloads = change.payloads.iter().flat_map(|p| check(&p.spec, &p.content));
    let violations: Vec<_> =
        change.networks.iter().flat_map(|n| validate::network_spec(&n.spec)).chain(of_payloads).collect();
    if violations.is_empty() { Ok(change) } else { Err(refuse(Refusal::Invalid(violations))) }
}

/// Returns an error if two services of the stack publish the same port of the routing mesh. The error says how to solve
/// this.
fn check_ports(state: &State, change: &StackChange) -> Result<(), Refusal> {
    let of_mesh = |port: &&PortConfig| port.mode == PublishMode::Ingress && port.published != 0;
    let place = |port: &PortConfig| (port.published, port.protocol, port.address);
    let mut owners = BTreeMap::new();
    for service in state.users_of_data(&change.name).filter(|own| !change.prune && !change.lists(&own.spec.name)) {
        let is_left = !change.services.iter().any(|listed| listed.spec.name == service.spec.name);
        let ports = service.ports.iter().filter(|_| is_left && !service.has_freed_ports(state.level())).filter(of_mesh);
        owners.extend(ports.map(|port| (place(port), (service.spec.name.as_str(), true))));
    }
    for service in &change.services {
        let name = service.spec.name.as_str();
        for port in service.spec.endpoint.ports.iter().filter(of_mesh) {
            let taken =
                format!("port {}/{} of service {name} is already published by service", port.published, port.protocol);
            match owners.insert(place(port), (name, false)) {
                Some((other, true)) => {
                    return Err(Refusal::Conflict(format!(
                        "{taken} {other}, which is in the stack but no longer in the file\n       \
                         to remove such services at the same time, add --prune"
                    )));
                }
                Some((other, false)) if other != name => {
                    return Err(Refusal::Conflict(format!(
                        "{taken} {other} in the same file; change one of the ports"
                    )));
                }
                _ => {}
            }
        }
    }
    Ok(())
}

/// Gives every object an id, and replaces the names of networks with their ids.
fn resolve(
    state: &State,
    change: &mut StackChange,
    environment: &Environment,
    is_admin: bool,
    is_unattended: bool,
) -> Result<(), Status> {
    compose::close_internal_ports(state, change);
    check_ports(state, change).map_err(refuse)?;
    // A deployer could otherwise keep any file out of a restore.
    change.own_files.retain(|_| is_admin);
    if state.level() < rswarm_types::level::SAFE_DEFAULTS_LEVEL {
        change.own_files.clear();
        change.mount_backups.retain(|own| !own.target.is_empty());
    }
    let is_replaced = |service: &rswarm_types::service::Service| {
        service.spec.labels.get(STACK_LABEL) == Some(&change.name)
            && (change.prune || change.services.iter().any(|listed| listed.spec.name == service.spec.name))
    };
    super::services::port_capacity::check(state, change.services.iter().map(|s| &*s.spec), &is_replaced)
        .map_err(refuse)?;
    ports::inherit(state, change);
    guards::inherit(state, change);
    let unfiltered = |spec| ports::violation(spec, ports::unfiltered_network(state, change, spec));
    if let Some(violation) = change.services.iter().find_map(|new| unfiltered(&new.spec)) {
        return Err(refuse(Refusal::Invalid(vec![violation])));
    }
    let mut own = BTreeMap::new();
    for network in &mut change.networks {
        // An existing network keeps its id.
        network.id = match state.find_network(&network.spec.name) {
            Ok(existing) if existing.spec.name == network.spec.name => existing.id,
            _ => NetworkId(environment.random()),
        };
        own.insert(network.spec.name.clone(), network.id.to_string());
    }
    // The log refuses a deployer whatever the content, so that no deploy confirms a guess.
    if is_admin {
        payloads::leave_out_borrowed(state, change).map_err(refuse)?;
    }
    for payload in &mut change.payloads {
        payload.id = PayloadId(environment.random());
    }
    for service in &mut change.services {
        service.id = ServiceId(environment.random());
        let spec = service.spec.as_ref().clone();
        let spec = prepare(state, spec, &|name| own.get(name).cloned(), &change.payloads)?;
        service.spec = Arc::new(spec);
    }
    compose::keep_originals(state, change);
    compose::restart_ended(state, change, is_unattended);
    volumes::check(state, change).map_err(refuse)
}

fn check_bound(change: &StackChange, level: u32) -> Result<(), Status> {
    let (networks, services, payloads) = (change.networks.len(), change.services.len(), change.payloads.len());
    let (bytes, (objects_max, bytes_max)) = (change.to_pb().size(), deploy_limits(level));
    if networks + services + payloads > objects_max || bytes > bytes_max {
        let fix = if level < SAFE_DEFAULTS_LEVEL { "upgrade all nodes" } else { "split it into several stacks" };
        let text = format!(
            "has {services} services, {networks} networks, and {payloads} secrets, configs and mounted files, in {bytes} bytes; \
             the limit is {objects_max} such objects in {bytes_max} bytes; {fix}"
        );
        return Err(refuse(Refusal::invalid("stack", text)));
    }
    // Lists and orders must have room for each object.
    let sizes = change.services.iter().map(|own| (&own.spec.name, own.spec.to_pb().size()));
    let sizes = sizes.chain(change.networks.iter().map(|own| (&own.spec.name, own.spec.to_pb().size())));
    let mut sizes =
        sizes.chain(change.payloads.iter().map(|own| (&own.spec.name, prost::Message::encoded_len(&own.spec.to_pb()))));
    if let Some((name, _)) = sizes.find(|(_, bytes)| *bytes > BATCH_BYTES_MAX) {
        let text =
            format!("has more than {BATCH_BYTES_MAX} bytes of settings; put large values into the content of configs");
        return Err(refuse(Refusal::invalid(name, text)));
    }
    Ok(())
}

pub(super) fn stack_answer(answer: Answer) -> Result<pb::StackAnswer, Status> {
    match answer {
        Answer::Stack(outcomes) => Ok(pb::StackAnswer { outcomes: outcomes.to_pb(), ..Default::default() }),
        other => Err(unexpected(&other)),
    }
}

#[cfg(test)]
mod tests {
    use rswarm_types::command::NewPayload;
    use rswarm_types::payload::Content;

    use super::*;
    use crate::harness::Lab;

    #[test]
    fn a_plan_shows_the_changed_labels_of_a_secret() {
        let mut lab = Lab::new(1);
        let mut deploy = |owner: &str| {
            let labels = [(STACK_LABEL.into(), "shop".into()), ("owner".into(), owner.into())].into();
            let spec = PayloadSpec { name: "shop_key".into(), labels, ..PayloadSpec::default() };
            let payloads = vec![NewPayload {
                id: PayloadId(1),
                spec,
                content: Content { bytes: "pw1".as_bytes().into(), is_template: false },
            }];
            let (before, change) =
                (lab.state.clone(), StackChange { name: "shop".into(), payloads, ..Default::default() });
            lab.run(Body::DeployStack(Box::new(change))).unwrap();
            let secrets = PlanSecrets::of(&Permit::with(&["admin"]), [&before, &lab.state], Some("shop"), &[]);
            planned_record(&before, &lab.state, "shop", &secrets).map(|planned| planned.changes[0].after.concat())
        };
        deploy("ops");
        assert_eq!((deploy("ops"), deploy("dev")), (None, Some("owner=dev".into())));
        assert_eq!(deploy("pw1").unwrap(), "owner=rswarm-hidden(changed)");
    }
}
