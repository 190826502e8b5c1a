//! The managers' part of `stack deploy --compose`: what earlier deploys have decided, and the steps that only Compose has.

use std::collections::{BTreeMap, BTreeSet};
use std::path::Path;
use std::sync::Arc;

use rswarm_api::{Wire, pb};
use rswarm_store::{State, rules};
use rswarm_types::access::AccessRole;
use rswarm_types::command::{Body, StackChange};
use rswarm_types::payload::PayloadKind;
use rswarm_types::service::Service;
use rswarm_types::service_data::DataKind;
use rswarm_types::spec::{DependencyCondition, FileRef, Role, STACK_LABEL, ServiceSpec, is_project_volume};
use rswarm_types::stack::{FolderState, Meaning, StackRecord, Starting};
use rswarm_types::task::Slot;
use rswarm_types::task_state::{DesiredState, TaskState};
use rswarm_types::{NodeId, TimestampMs};
use tonic::{Request, Status};

use crate::control::ControlService;

/// Time in which a node reports a new volume.
const REPORTED_WITHIN: std::time::Duration = std::time::Duration::from_secs(5);

impl ControlService {
    pub(in crate::control) async fn stack_home(&self, request: Request<pb::Ref>) -> Result<pb::StackHome, Status> {
        let (permit, stack) = (self.permit(&request, "GetStackHome")?, request.into_inner().name);
        permit.require("stack.deploy", AccessRole::Deployer, Some(&stack))?;
        let state = self.read().await?.state;
        let needs_worker = !permit.rights.is_admin() && rules::needs_workers(&state, &stack);
        let nodes = state.nodes().filter(|node| !needs_worker || node.membership.role == Role::Worker);
        let first = nodes.max_by_key(|node| (node.is_schedulable(), node.id == permit.node));
        let is_other = |other: &&StackRecord| {
            other.name != stack && other.meaning == Meaning::Compose && permit.sees_values(Some(&other.name))
        };
        let brief = |other: &StackRecord| {
            StackRecord { name: other.name.clone(), origin: other.origin.clone(), ..StackRecord::default() }.to_pb()
        };
        let others = state.stacks().filter(is_other).map(brief).collect();
        let home = home(&state, &stack, first.map(|node| node.id).unwrap_or_default());
        Ok(pb::StackHome { others, ..home })
    }

    /// Refuses an external volume that no node has. A mistyped name would start a service on empty data.
    pub(in crate::control) async fn check_external_volumes(&self, change: &StackChange) -> Result<(), Status> {
        let specs = change.services.iter().map(|new| &new.spec).filter(|spec| spec.is_compose() && !spec.is_stateful);
        let mounts = specs.flat_map(|spec| spec.named_volumes());
        let external: Vec<_> = mounts.filter(|mount| !mount.volume.labels.contains_key(STACK_LABEL)).collect();
        let mut news = self.core.consensus.watch();
        for name in external.into_iter().map(|mount| &mount.source) {
            let exists =
                news.wait_for(|now| now.state.has_data_in(name) || now.state.locations_of(name).next().is_some());
            if !tokio::time::timeout(REPORTED_WITHIN, exists).await.is_ok_and(|found| found.is_ok()) {
                return Err(Status::not_found(format!(
                    "volume \"{name}\" is declared as external, but no node reports it\n       \
                     create it with: rswarm volume create {name}; or replace external with its name and driver"
                )));
            }
        }
        Ok(())
    }
}

/// Returns the home of a stack. `first` is the node for a stack that nothing ties to one.
fn home(state: &State, name: &str, first: NodeId) -> pb::StackHome {
    let stack = state.stack(name).cloned().unwrap_or_default();
    let members = state.members(name);
    // A stack with Swarm's meaning has no home yet, but its folders are on a node.
    let of_swarm = || {
        members
            .iter()
            .filter(|own| own.spec.written_folders().next().is_some())
            .find_map(|own| state.data_home(own.id, Slot::Number(1), &own.spec))
    };
    let recorded = stack
        .home
        .filter(|_| stack.uses_home || stack.stays_together || !members.is_empty())
        .or_else(|| Some(of_swarm()?.0));
    let present = recorded.and_then(|id| state.host_of(id));
    let lost = recorded.filter(|_| present.is_none() && stack.uses_home);
    let node = present.unwrap_or(first);

    let mut written = host_paths(state, name, lost.unwrap_or(node));
    written.retain(|path| stack.folders.iter().all(|folder| folder.source != *path));
    let mut folders: BTreeMap<String, String> = written.iter().map(|path| (path.clone(), path.clone())).collect();
    folders.extend(stack.folders.iter().map(|folder| (folder.path.clone(), folder.source.clone())));
    // Services may have written these files, so a deploy from another machine must go on with them.
    for original in state.writable_originals(name) {
        let inner = stack.origin.as_ref().and_then(|own| Path::new(&original).strip_prefix(&own.folder).ok());
        folders.extend(inner.map(|inner| (Path::new(".").join(inner).display().to_string(), original.clone())));
    }
    written.extend(stack.folders.iter().filter(|folder| folder.is_written).map(|folder| folder.source.clone()));
    let secrets = state
        .payloads()
        .filter(|one| one.spec.kind == PayloadKind::Secret && rules::stack_of_payload(one) == Some(name));
    pb::StackHome {
        node: node.to_pb(),
        node_name: state.node_name(lost.unwrap_or(node)),
        is_removed: lost.is_some(),
        written,
        folders,
        has_deployers: state.has_deployers(name),
        volumes: project_volumes(state, name, &stack),
        secrets: secrets.map(|one| one.spec.name.clone()).collect(),
        record: state.stack(name).map(Wire::to_pb),
        others: Vec::new(),

        stays_together: state.stack(name).is_none_or(|stack| stack.stays_together),
    }
}

/// Returns the paths outside its project that a stack has written on a node.
fn host_paths(state: &State, stack: &str, node: NodeId) -> Vec<String> {
    let is_there =
        |path: &String| state.locations_of(path).any(|one| state.host_of(one.node).unwrap_or(one.node) == node);
    let paths = state.data_of_stack(stack).into_iter().flat_map(|data| &data.paths);
    paths.filter(|path| path.kind == DataKind::Host).map(|path| path.mount.source.clone()).filter(is_there).collect()
}

/// Returns the volumes that stand for paths of a project. A deploy from a laptop creates them without any folder.
fn project_volumes(state: &State, name: &str, stack: &StackRecord) -> Vec<String> {
    let used = state.volume_locations().filter(|one| one.has_run).map(|one| &one.volume);
    let managed = state.volume_groups().flat_map(|group| &group.volumes);
    let mounted = state.members(name).into_iter().flat_map(|own| own.spec.named_volumes()).map(|mount| &mount.source);
    let mut all: BTreeSet<String> =
        used.chain(managed).chain(mounted).filter(|volume| is_project_volume(name, volume)).cloned().collect();
    for folder in stack.folders.iter().filter(|folder| folder.state == FolderState::InPlace) {
        all.remove(&stack.volume_of(folder));
    }
    all.extend(stack.folders.iter().filter(|folder| folder.state.is_volume()).map(|folder| stack.volume_of(folder)));
    all.into_iter().collect()
}

/// Takes the ports from a project's services whose networks are all internal. Docker publishes none of them.
pub(in crate::control) fn close_internal_ports(state: &State, change: &mut StackChange) {
    let is_internal = |name: &str| match change.networks.iter().find(|new| new.spec.name == name) {
        Some(new) => new.spec.internal,
        None => state.find_network(name).is_ok_and(|network| network.spec.internal),
    };
    for new in change.services.iter_mut().filter(|new| new.spec.is_compose() && !new.spec.endpoint.ports.is_empty()) {
        let networks = &new.spec.task.networks;
        if !networks.is_empty() && networks.iter().all(|own| is_internal(&own.target)) {
            let endpoint = &mut Arc::make_mut(&mut new.spec).endpoint;
            endpoint.ports.clear();
            endpoint.access.allow.clear();
        }
    }
}

/// Keeps the originals of unchanged files through a deploy from a client that cannot see them.
pub(in crate::control) fn keep_originals(state: &State, change: &mut StackChange) {
    for new in &mut change.services {
        let Some(old) = state.service_named(new.spec.name_in_files()) else { continue };
        for file in old.spec.task.container.files.iter().filter(|file| file.original.is_some()) {
            let content = state.payload(file.id).and_then(|payload| payload.version(file.version));
            let sent = change.payloads.iter().find(|sent| sent.spec.name == file.source);
            let is_same = |own: &FileRef| (&own.source, &own.target) == (&file.source, &file.target);
            let at = new.spec.task.container.files.iter().position(|own| is_same(own) && own.original.is_none());
            if let Some(at) =
                at.filter(|_| content.is_some_and(|old| sent.is_none_or(|sent| old.content == sent.content)))
            {
                Arc::make_mut(&mut new.spec).task.container.files[at].original.clone_from(&file.original);
            }
        }
    }
}

/// Lets a deploy start the services that have ended, as `docker compose up` does. In other stacks, it starts only those
/// that never got their image.
///
/// A commit that nobody has asked for starts only the jobs that a changed service waits for.
pub(in crate::control) fn restart_ended(state: &State, change: &mut StackChange, is_unattended: bool) {
    let after = std::cell::LazyCell::new(|| {
        let mut after = state.clone().without_logs();
        after.try_out(Body::DeployStack(Box::new(change.clone())), TimestampMs(0));
        after
    });
    let is_changed = |name: &str| {
        state.service_named(name).map(|old| old.spec_version) != after.service_named(name).map(|new| new.spec_version)
    };
    let starts_again = |spec: &ServiceSpec| {
        let old = state
            .service_named(&spec.name)
            .filter(|old| spec.schedule.is_none() && (spec.is_compose() || never_got_image(state, old)));
        // A stopped service keeps its containers' files, so it needs no new version. An interrupted job does.
        let resumes = spec.mode.is_job() && change.starting == Starting::All;
        let old = old.filter(|old| change.starting != Starting::None && (!old.is_stopped() || resumes));
        let old = old.filter(|old| change.starting != Starting::All || !state.has_ended_containers(old));
        let Some(old) = old.filter(|old| !state.tasks_of_service(old.id).any(|task| task.is_live())) else {
            return false;
        };
        let tasks = state.tasks_of_service(old.id).filter(|task| task.desired < DesiredState::Remove);
        let Some(last) = tasks.max_by_key(|task| task.created).filter(|_| !old.wants_created_containers()) else {
            return false;
        };
        let waits = |other: &ServiceSpec| {
            other.depends_on.iter().any(|on| on.service == spec.name && on.condition == DependencyCondition::Completed)
        };
        let is_done = spec.mode.is_job() && (last.status.state == TaskState::Complete || old.skips_run);
        let precedes_start = resumes && spec.hook_owner().is_some() && !state.is_hook_of_live_service(spec);
        !is_changed(&spec.name)
            && ((!is_done || precedes_start) && !is_unattended
                || change.services.iter().any(|other| waits(&other.spec) && is_changed(&other.spec.name)))
    };
    let again: Vec<usize> = (0..change.services.len()).filter(|at| starts_again(&change.services[*at].spec)).collect();
    drop(after);
    again.into_iter().for_each(|at| Arc::make_mut(&mut change.services[at].spec).task.force_update += 1);
}

/// Returns whether the download has failed for all tasks of a service's present version. Another run then repeats no work.
fn never_got_image(state: &State, service: &Service) -> bool {
    let mut tasks =
        state.tasks_of_service(service.id).filter(|task| task.spec_version == service.spec_version).peekable();
    tasks.peek().is_some()
        && tasks
            .all(|task| !task.has_started() && task.status.fetch.as_ref().is_some_and(|fetch| fetch.is_undelivered()))
}

#[cfg(test)]
mod tests {
    use rswarm_types::image_fetch::{FetchState, ImageFetch};
    use rswarm_types::task::TaskStatus;

    use super::*;
    use crate::harness::{Lab, replicated};

    #[test]
    fn only_a_failed_download_is_a_reason_to_run_again() {
        for (state, expected) in [(FetchState::Retrying, true), (FetchState::Unusable, false)] {
            let mut lab = Lab::new(1);
            let id = lab.create(50, replicated("migrate", 1));
            while lab.pass() {}
            let node = lab.tasks(id)[0].node.unwrap();
            let fetch = Some(Box::new(ImageFetch { state, ..ImageFetch::default() }));
            let status = TaskStatus { state: TaskState::Failed, fetch, ..TaskStatus::default() };
            let (epoch, statuses) = (lab.node(node).session_epoch, vec![(lab.tasks(id)[0].id, status)]);
            lab.run(Body::Report { node, epoch, statuses }).unwrap();
            assert_eq!(never_got_image(&lab.state, lab.service(id)), expected);
        }
    }
}
