//! API calls for stacks. A deployment is a single log entry, so that it succeeds or fails as a whole.

use std::collections::BTreeMap;
use std::sync::Arc;

use rswarm_api::Encoded as _;
use rswarm_api::{Wire, pb, status};
use rswarm_store::{State, rules};
use rswarm_types::access::AccessRole;
use rswarm_types::command::{Answer, Body, StackChange};
use rswarm_types::limits::{BATCH_BYTES_MAX, BATCH_CHANGES_MAX};
use rswarm_types::source::SOURCE_BYTES_MAX;
use rswarm_types::spec::{NetworkSpec, PortConfig, PublishMode, STACK_LABEL, SubnetSpec};
use rswarm_types::stack::{StackRecord, Starting};
use rswarm_types::{NetworkId, PayloadId, Refusal, ServiceId, TimestampMs, settings, shell, validate};
use tonic::{Request, Status};

use super::authorize::Permit;
use super::deployers::lock_warnings;
use super::services::{prepare, stays_stopped};
use super::{ControlService, port_access, refuse, stack_payloads, stack_volumes, unexpected};
use crate::admit::project;
use crate::environment::Environment;
use crate::orchestrate::gate::{guarded_twins, stops};
use crate::troubles::{data, left};
use crate::volumes::requests::try_out;

impl ControlService {
    pub(super) async fn deploy(&self, request: Request<pb::StackChange>) -> Result<pb::StackAnswer, Status> {
        let ask = self.ask("DeployStack", &request)?;
        let mut change = self.receive(&ask.permit, request.into_inner()).await?;
        let (before, name) = (self.core.consensus.local().state, change.name.clone());
        let mut warnings = unchanged(&before, &change);
        warnings.extend(stack_volumes::turned_off(&before, &change));
        warnings.extend(stack_payloads::overwritten(&before, &change));
        let (token, is_admin) = (ask.permit.author.token, ask.permit.rights.is_admin());
        let is_only_run = change.services.iter().all(|new| new.spec.is_one_off());
        let keeps_stopped = change.starting == Starting::Keep;
        if let Some(follow) = before.follow(&name).filter(|follow| !follow.is_deployed_with(token) && !is_only_run) {
            warnings.push(format!("stack {name} follows {}, whose next commit replaces this deploy; to end that: rswarm stack unfollow {name}", follow.spec.url));
        }
        let unprotected = stack_volumes::unprotected(&before, &change);
        let environment = self.core.consensus.environment();
        let asked = change.clone();
        let answer = self.change_services(ask, move |state| {
            let follow = state.follow(&change.name).filter(|own| own.is_deployed_with(token));
            let is_unattended = follow.is_some_and(|own| !own.is_asked());
            resolve(state, &mut change, environment, is_unattended)?;
            if follow.is_some_and(|own| !state.has_commit_consent(own)) {
                check_harmless(state, &change, is_admin).map_err(refuse)?;
            }
            Ok(Body::DeployStack(Box::new(change)))
        });
        let (version, answer, of_nodes) = answer.await?;
        let after = self.state_at(version).await;
        warnings.extend(of_nodes);
        warnings.extend(super::deployers::capability_warning(&before, &after, &name));
        warnings.extend(project::warnings(&before, &after, &asked));
        warnings.extend(lock_warnings(&before, &after, Some(&name)));
        warnings.extend(data::of_stack(&before, &after, &name));
        warnings.extend(port_access::of_stack(&before, &after, &name));
        warnings
            .extend(after.members(&name).into_iter().filter(|_| keeps_stopped).filter_map(|own| stays_stopped(own)));
        let notes = data::movable_databases(&before, &after, &name);
        Ok(pb::StackAnswer { warnings, notes, version, unprotected, ..stack_answer(answer)? })
    }

    /// Reads a deploy, limits it to the caller's rights, and waits for the objects that it needs.
    async fn receive(&self, permit: &Permit, request: pb::StackChange) -> Result<StackChange, Status> {
        let mut change = read(request)?;
        self.confine_stack(permit, &mut change).await?;
        if let Some(project) = &mut change.project {
            project.vanished.retain(|stack| permit.sees_values(Some(stack)));
        }
        self.check_external_volumes(&change).await?;
        self.await_removals(subnets(&change)).await;
        Ok(change)
    }

    /// Deploys the stack to a copy of the state, and returns the differences.
    pub(super) async fn plan_stack_change(&self, request: Request<pb::StackChange>) -> Result<pb::StackPlan, Status> {
        let permit = self.permit(&request, "PlanStack")?;
        let mut change = self.receive(&permit, request.into_inner()).await?;
        let before = self.read().await?.state;
        let mut warnings = unchanged(&before, &change);
        warnings.extend(stack_volumes::turned_off(&before, &change));
        warnings.extend(stack_payloads::overwritten(&before, &change));
        resolve(&before, &mut change, self.core.consensus.environment(), false)?;
        let name = change.name.clone();
        self.plan_of(&permit, &before, &name, Body::DeployStack(Box::new(change)), warnings).await
    }

    /// Applies a command for the stack `name` to a copy of the state, and returns the differences.
    pub(super) async fn plan_of(
        &self,
        permit: &Permit,
        before: &State,
        name: &str,
        body: Body,
        mut warnings: Vec<String>,
    ) -> Result<pb::StackPlan, Status> {
        let body = self.admit_change(before, body)?;
        let (basis, wall) = (before.stack_basis(name), self.core.consensus.wall());
        let mut after = before.clone();
        let mut applied = try_out(&mut after, body.clone(), wall);
        let Answer::Stack(outcomes) = applied.result.map_err(refuse)? else {
            return Err(Status::internal("unexpected answer to a stack change"));
        };
        permit.check_plan(before, &after, wall, &body)?;
        if let Body::DeployStack(change) = &body {
            warnings.extend(project::warnings(before, &after, change));
        }
        warnings.extend(lock_warnings(before, &after, Some(name)));
        warnings.extend(data::of_stack(before, &after, name));
        warnings.extend(port_access::of_stack(before, &after, name));
        warnings.extend(crate::follow::undone_variables(&after, name));
        // A new version of a secret or config also changes the services of other stacks that may use it.
        let service_of = |id: ServiceId| after.service(id).or(before.service(id));
        let stack_of = |id: ServiceId| service_of(id).and_then(|service| rules::stack_of_service(service));
        applied.changed.services.retain(|id| permit.sees_values(stack_of(*id)));
        let shown = |state: &State, id| {
            let service = state.service(id).filter(|service| !service.removing)?;
            Some(pb::Service { registry_auth: String::new(), ..service.to_pb() })
        };
        let services = applied.changed.services.iter().map(|id| pb::PlannedService {
            before: shown(before, *id),
            after: shown(&after, *id),
            effects: None,
            left_databases: left::left_databases(before, &after, *id),
        });
        let services =
            crate::preview::with_effects(services.collect(), before, &after, self.core.consensus.now()).await?;
        let volumes = stack_volumes::planned(before, &after);
        let stack = planned_record(before, &after, name);
        Ok(pb::StackPlan { outcomes: outcomes.to_pb(), services, warnings, volumes, stack, basis, restores: 0 })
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

/// Refuses a deploy whose warnings about data nobody would read.
fn check_harmless(before: &State, change: &StackChange, is_admin: bool) -> Result<(), Refusal> {
    let (mut after, name) = (before.clone().without_logs(), &change.name);
    // The log refuses an invalid deploy for its own reason.
    if try_out(&mut after, Body::DeployStack(Box::new(change.clone())), TimestampMs(0)).result.is_err() {
        return Ok(());
    }
    let mut warnings = stack_volumes::turned_off(before, change);
    warnings.extend(stack_volumes::ended_backups(before, &after, name));
    // The log refuses this to deployers whatever the content, so that they cannot confirm a guess.
    if is_admin {
        warnings.extend(stack_payloads::overwritten(before, change));
    }
    // Warnings that already apply to the running services are no reason to refuse a commit.
    let known = data::of_stack(&State::empty(), before, name);
    warnings.extend(data::of_stack(before, &after, name).into_iter().filter(|warning| !known.contains(warning)));
    if warnings.is_empty() {
        warnings = passable_obstacles(before, &after, name);
    }
    if warnings.is_empty() {
        return Ok(());
    }
    warnings.push(format!("to deploy this commit anyway: rswarm stack sync {name}"));
    let flags = lasting_consents(before, &after, name).join(" ");
    if !flags.is_empty() {
        warnings.push(format!("if no commit needs to keep the data without a name: rswarm stack sync {flags} {name}"));
    }
    Err(Refusal::Conflict(warnings.join("\n       ")))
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

/// Returns the new obstacles that would not stop a typed deploy. Not all of them have a warning.
fn passable_obstacles(before: &State, after: &State, stack: &str) -> Vec<String> {
    let of_service = |state: &State, service: &rswarm_types::service::Service| {
        let mut all = state.obstacles(service);
        all.retain(|obstacle| !state.is_guarded(&service.spec) || !stops(obstacle));
        all.extend(guarded_twins(state, service).into_iter().map(|twin| twin.obstacle).filter(|it| !stops(it)));
        all
    };
    let mut all = Vec::new();
    for service in after.members(stack) {
        let known = before.service(service.id).map(|old| of_service(before, old)).unwrap_or_default();
        for new in of_service(after, service) {
            if known.iter().all(|old| old.consent != new.consent) {
                all.push(format!("service {}: {}; {}", service.spec.name, new.problem, new.remedy));
            }
        }
    }
    all
}

/// Returns the settings of a stack that differ between two states.
fn planned_record(before: &State, after: &State, name: &str) -> Option<pb::PlannedStack> {
    let list = |state: &State| settings::of_stack(state.stack(name).unwrap_or(&StackRecord::default()), settings::ALL);
    let changes = list(before).differences(list(after));
    (!changes.is_empty()).then(|| pb::PlannedStack { name: name.to_owned(), changes: changes.to_pb() })
}

/// Returns the subnets that the stack's networks request.
fn subnets(change: &StackChange) -> Vec<SubnetSpec> {
    change.networks.iter().flat_map(|network| network.spec.ipam.subnets.clone()).collect()
}

/// Returns warnings for the objects that differ from the stack's files and that the deployment leaves as they are.
fn unchanged(state: &State, change: &StackChange) -> Vec<String> {
    let kept = change.payloads.iter().filter(|new| state.keeps_updated_payload(new)).map(|new| {
        let (kind, name) = (new.spec.kind, &new.spec.name);
        format!(
            "{kind} {name} keeps the content from `{kind} update`, because its file has not changed since the last deploy\n         \
             to use the file again: rswarm {kind} update {name} FILE"
        )
    });
    unchanged_networks(state, change).into_iter().chain(kept).chain(port_access::kept(state, change)).collect()
}

/// Returns warnings for existing networks whose settings differ from the stack's. A deployment does not change them.
fn unchanged_networks(state: &State, change: &StackChange) -> Vec<String> {
    let there = |name: &str| state.networks().find(|network| network.spec.name == name && !network.removing);
    let told = |wanted: &NetworkSpec| {
        let differences = differences(&there(&wanted.name)?.spec, wanted);
        let is_same = differences.is_empty();
        (!is_same).then(|| {
            format!(
                "network {} keeps its current settings, although the file changes: {}\n       \
                 existing networks cannot be changed: rename the network in the file, or remove the stack first",
                wanted.name,
                differences.join(", ")
            )
        })
    };
    change.networks.iter().filter_map(|network| told(&network.spec)).collect()
}

/// Returns the settings that differ, with their names in compose files. A file need not name all subnets.
fn differences(is: &NetworkSpec, wanted: &NetworkSpec) -> Vec<String> {
    let mut is = is.clone();
    if wanted.ipam.subnets.iter().all(|subnet| is.ipam.subnets.contains(subnet)) {
        is.ipam.clone_from(&wanted.ipam);
    }
    let [is, wanted] = [&is, wanted].map(|spec| settings::of_network(spec, settings::ALL));
    is.differences(wanted).into_iter().map(|one| one.field).collect()
}

/// Reads a request, and checks everything that does not depend on the state.
fn read(mut request: pb::StackChange) -> Result<StackChange, Status> {
    // A stack that fits into a log entry only without its files is deployed without them.
    let (size, own) = (request.size(), request.source.as_ref().map(prost::Message::encoded_len));
    request.source.take_if(|_| size > BATCH_BYTES_MAX || own > Some(2 * SOURCE_BYTES_MAX));
    let change: StackChange = Wire::from_pb(request).map_err(status::from_wire)?;
    check_bound(&change)?;
    let of_payloads = change.payloads.iter().flat_map(|p| validate::payload(&p.spec, &p.content));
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
        let ports = service.ports.iter().filter(|_| is_left).filter(of_mesh);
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
                         remove such services at the same time: rswarm stack deploy --prune"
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
    is_unattended: bool,
) -> Result<(), Status> {
    check_ports(state, change).map_err(refuse)?;
    change.source.take_if(|_| state.level() < rswarm_types::level::SOURCES_LEVEL);
    let is_replaced = |service: &rswarm_types::service::Service| {
        service.spec.labels.get(STACK_LABEL) == Some(&change.name)
            && (change.prune || change.services.iter().any(|listed| listed.spec.name == service.spec.name))
    };
    super::port_capacity::check(state, change.services.iter().map(|s| &*s.spec), &is_replaced).map_err(refuse)?;
    port_access::inherit(state, change);
    let unfiltered = |spec| port_access::violation(spec, port_access::unfiltered_network(state, change, spec));
    if let Some(violation) = change.services.iter().find_map(|new| unfiltered(&new.spec)) {
        return Err(refuse(Refusal::Invalid(vec![violation])));
    }
    let mut own = BTreeMap::new();
    for network in &mut change.networks {
        // An existing network keeps its id, and the deployment does not change it.
        network.id = match state.find_network(&network.spec.name) {
            Ok(existing) if existing.spec.name == network.spec.name => existing.id,
            _ => NetworkId(environment.random()),
        };
        own.insert(network.spec.name.clone(), network.id.to_string());
    }
    stack_payloads::mark_shared(state, change);
    for payload in &mut change.payloads {
        payload.id = PayloadId(environment.random());
    }
    for service in &mut change.services {
        service.id = ServiceId(environment.random());
        let spec = service.spec.as_ref().clone();
        let spec = prepare(state, spec, &|name| own.get(name).cloned(), &change.payloads)?;
        service.spec = Arc::new(spec);
    }
    let state = &state.with_records();
    super::compose::keep_originals(state, change);
    super::compose::restart_ended(state, change, is_unattended);
    stack_volumes::check(state, change).map_err(refuse)
}

fn check_bound(change: &StackChange) -> Result<(), Status> {
    let objects = change.networks.len() + change.services.len() + change.payloads.len();
    let bytes = change.to_pb().size();
    if objects > BATCH_CHANGES_MAX || bytes > BATCH_BYTES_MAX {
        let text = format!(
            "the stack has {objects} objects in {bytes} bytes; the limit is \
             {BATCH_CHANGES_MAX} objects in {BATCH_BYTES_MAX} bytes; split it into several stacks"
        );
        return Err(refuse(Refusal::invalid("stack", text)));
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
    use std::time::Duration;

    use rswarm_types::command::{NetworkSpecWithId, StackService};
    use rswarm_types::spec::{Mount, ServiceSpec};
    use rswarm_types::volume::{BackupSettings, BackupTarget, VolumeChange, VolumePolicy};

    use super::*;
    use crate::orchestrate::harness::{Lab, database};

    /// Returns a deploy of the stack `shop`, whose service has the volume `pgdata` at /data before `edit`.
    fn shop(edit: impl FnOnce(&mut ServiceSpec)) -> StackChange {
        let labels = [(STACK_LABEL.to_owned(), "shop".to_owned())].into();
        let mut spec = ServiceSpec { name: "shop_db".into(), labels, ..database(1) };
        edit(&mut spec);
        let services = vec![StackService { id: ServiceId(50), spec: Arc::new(spec), auth: Default::default() }];
        StackChange { name: "shop".into(), services, ..StackChange::default() }
    }

    fn run(lab: &mut Lab, change: StackChange) {
        lab.run(Body::DeployStack(Box::new(change))).unwrap();
        lab.run_for(Duration::from_secs(30));
    }

    /// Returns the reason why the leader refuses a commit; empty = it does not.
    fn objection(lab: &Lab, change: &StackChange) -> String {
        check_harmless(&lab.state, change, true).err().map(|refusal| refusal.to_string()).unwrap_or_default()
    }

    #[test]
    fn a_commit_cannot_end_or_narrow_the_backups_from_a_stacks_target() {
        let mut lab = Lab::new(1);
        let target = BackupTarget { name: "far".into(), ..BackupTarget::default() };
        lab.run(Body::Volume(Box::new(VolumeChange::SetTarget(Box::new(target))))).unwrap();
        run(&mut lab, StackChange { backup: "far".into(), ..shop(|_| {}) });
        let with_paths = |paths: Vec<String>| {
            let mut policy = VolumePolicy { name: "pgdata".into(), ..VolumePolicy::default() };
            policy.settings.backup = Some(BackupSettings { paths, ..BackupSettings::new("far".into()) });
            StackChange { volumes: vec![policy], ..shop(|_| {}) }
        };
        assert_eq!(objection(&lab, &shop(|_| {})), "");
        assert_eq!(objection(&lab, &with_paths(Vec::new())), "");
        for (change, wanted) in [
            (StackChange { backup: "none".into(), ..shop(|_| {}) }, "ends the backups of stack shop"),
            (
                StackChange { without_backup: vec!["pgdata".into()], ..shop(|_| {}) },
                "ends the backups of volume pgdata",
            ),
            (with_paths(vec!["dump".into()]), "limits the backups of volume pgdata to dump"),
        ] {
            let said = objection(&lab, &change);
            assert!(said.contains(wanted), "{wanted}: {said}");
        }
    }

    #[test]
    fn an_existing_network_that_differs_from_the_stack_file_is_reported() {
        let mut lab = Lab::new(0);
        let spec = NetworkSpec { name: "shop_back".into(), ..NetworkSpec::default() };
        lab.network(70, spec.clone());
        let told = |spec: NetworkSpec| {
            let networks = vec![NetworkSpecWithId { id: NetworkId(1), spec }];
            unchanged_networks(&lab.state, &StackChange { networks, ..StackChange::default() })
        };
        assert_eq!(told(spec.clone()), [""; 0]);
        assert_eq!(told(NetworkSpec { name: "shop_new".into(), internal: true, ..spec.clone() }), [""; 0]);
        let labels = [("team".into(), "a".into())].into();
        let mut other = NetworkSpec { internal: true, labels, ..spec };
        other.driver_opts.insert("encrypted".into(), String::new());
        let said = told(other);
        assert!(
            said.len() == 1
                && said[0].contains("shop_back keeps")
                && said[0].contains("changes: driver_opts, internal, labels\n"),
            "{said:?}"
        );
    }

    #[test]
    fn a_commit_cannot_hide_data_below_a_new_mount() {
        let mut lab = Lab::new(1);
        run(&mut lab, shop(|_| {}));
        let with_uploads = |target: &str| {
            let mount = Mount { source: "uploads".into(), target: target.into(), ..Mount::default() };
            shop(|spec| spec.task.container.mounts.push(mount))
        };
        assert_eq!(objection(&lab, &with_uploads("/uploads")), "");
        let said = objection(&lab, &with_uploads("/data/uploads"));
        assert!(said.contains("the new mount at /data/uploads hides any files"), "{said}");
    }

    #[test]
    fn the_refusal_for_an_anonymous_volume_advises_a_consent_that_lasts() {
        let release = |image: &str| {
            shop(|spec| {
                spec.task.container.image = image.into();
                spec.task.container.mounts = vec![Mount { target: "/tmp".into(), ..Mount::default() }];
            })
        };
        let mut lab = Lab::new(1);
        run(&mut lab, release("web:1"));
        let said = objection(&lab, &release("web:2"));
        assert!(said.contains("rswarm stack sync --accept-data db:/tmp shop"), "{said}");
        run(&mut lab, StackChange { accept_data: vec!["db:/tmp".into()], ..release("web:2") });
        assert_eq!(objection(&lab, &release("web:3")), "");
    }
}
