//! Tells users when tasks do not have the data that they seem to have: in the command's answer, and later in `status`.

use std::collections::{BTreeMap, BTreeSet};

use rswarm_reconcile::orchestrate::home::{tether, waits_without_limit};
use rswarm_store::State;
use rswarm_types::finding::Code;
use rswarm_types::service::{Service, UpdateState};
use rswarm_types::spec::{Availability, Mount, STACK_LABEL, ServiceSpec};
use rswarm_types::task::Slot;
use rswarm_types::volume::{VolumeLocation, storage};
use rswarm_types::{NodeId, ServiceId};

use super::{Finding, finding};
use crate::admit::volume_options::is_renewed;
use rswarm_reconcile::orchestrate::home::is_sent_away;
use rswarm_reconcile::orchestrate::sharing;
use rswarm_reconcile::volumes::drain;

/// Maximum number of slots per service that a command's warnings cover.
const SLOTS_MAX: u64 = 100;

/// Returns the lasting problems with the volumes of the selected services.
pub(super) fn findings(state: &State, services: &[&std::sync::Arc<Service>]) -> Vec<Finding> {
    let mut found = Vec::new();
    let mut written: BTreeMap<String, BTreeSet<BTreeSet<NodeId>>> = BTreeMap::new();
    for service in services.iter().filter(|service| service.spec.named_volumes().next().is_some()) {
        for (problem, advice) in second_writers(state, service, service.spec.databases_of_replicas(service.id)) {
            found.push(finding(Code::VolumeWriters, false, service, &problem, advice));
        }
        for (problem, advice) in undivided(state, service) {
            found.push(finding(Code::DataLeftBehind, false, service, &problem, advice));
        }
        for (problem, advice) in ignored_options(state, service) {
            found.push(finding(Code::VolumeOptions, false, service, &problem, advice));
        }
        let own = nodes(state, service);
        for (name, _) in service.spec.located_volumes(service.id, Slot::Number(1)) {
            let others = || sharing::users(state, &name).into_iter().filter(|other| writes(other, &name));
            let places =
                written.entry(name.clone()).or_insert_with(|| others().map(|other| nodes(state, other)).collect());
            let apart = places.iter().find(|theirs| !theirs.is_empty() && !own.is_subset(theirs));
            if let Some(theirs) = apart.filter(|_| !service.spec.is_stateful && state.group_of_volume(&name).is_none())
            {
                let (own, theirs) = (list(state, &(&own - theirs)), list(state, theirs));
                let problem = format!(
                    "volume {name} is split: this service has one on {own}, and another service writes one on {theirs}"
                );
                let advice = "give the services the same constraint, or give each its own volume".to_owned();
                found.push(finding(Code::VolumeSplit, false, service, &problem, advice));
            }
            let reports = || own.iter().filter_map(|node| state.report_on(&name, *node));
            for container in reports().flat_map(|one| &one.containers).filter(|_| writes(service, &name)) {
                let problem = format!("volume {name} allows one writer, but container {container} writes to it too");
                found.push(finding(
                    Code::VolumeWriters,
                    true,
                    service,
                    &problem,
                    format!("on its node: rswarm stop {container}"),
                ));
            }
        }
    }
    found
}

/// Returns what a command that has changed these services must say about their data and their visitors.
pub fn warnings(before: &State, after: &State, services: impl Iterator<Item = ServiceId>) -> Vec<String> {
    let mut all = BTreeSet::new();
    for service in services.filter_map(|id| after.service(id)) {
        all.extend(super::visitors::warnings(before, after, service));
        if service.removing {
            continue;
        }
        let old = before.service(service.id);
        let known = old.map(|old| shared_folders(&old.spec)).unwrap_or_default();
        all.extend(shared_folders(&service.spec).into_iter().filter(|warning| !known.contains(warning)));
        if may_leave_data(before, service) {
            all.extend(super::left::warnings(before, after, service));
        }
        if service.spec.named_volumes().next().is_none() || old.is_some_and(|old| old.spec == service.spec) {
            continue;
        }
        let (id, spec) = (service.id, &*service.spec);
        let mut warn = |text: String| all.insert(format!("service {}: {text}", spec.name));
        for (problem, advice) in
            second_writers(after, service, spec.written_by_replicas(id)).into_iter().chain(undivided(after, service))
        {
            warn(format!("{problem}\n         {advice}"));
        }
        for slot in (1..=spec.tasks_at_most().clamp(1, SLOTS_MAX)).map(Slot::Number) {
            let home = after.home(id, slot, spec);
            for location in after.data_locations(id, slot, spec) {
                let name = &location.volume;
                let Some(node) = after.host_of(location.node).and_then(|id| after.node(id)) else { continue };
                let why = match () {
                    () if after.group_of_volume(name).is_some() => continue,
                    () if home.is_some_and(|home| home != node.id) => "its other volumes are on another node",
                    () if is_in_doubt(after, location, spec) => "other nodes have a volume of this name too",
                    () if waits_without_limit(after, service, slot) => continue,
                    () if node.is_lost() => "that node is down",
                    () if node.spec.availability == Availability::Drain
                        && drain::policy(after, std::slice::from_ref(name))
                            != rswarm_types::volume::DrainPolicy::Leave =>
                    {
                        continue;
                    }
                    () if !after.excluded_data(service, slot).is_empty() && tether(after, service, slot).is_some() => {
                        continue;
                    }
                    () if is_sent_away(after, service, node) => "its tasks may not run there",
                    () => continue,
                };
                let node = node.display_name();
                warn(format!("volume {name} is on node {node}, but {why}; it may start with an empty or older volume"));
            }
        }
        let circle = sharing::circle(after, service);
        if circle.len() > 1
            && !after.nodes().any(|node| node.is_schedulable() && circle.values().all(|one| one.spec.allows(node)))
        {
            for (name, _) in spec.located_volumes(id, Slot::Number(1)) {
                if sharing::users(after, &name).len() > 1 && after.group_of_volume(&name).is_none() {
                    warn(format!(
                        "no node suits all services with volume {name}, so each node starts with an empty one"
                    ));
                }
            }
        }
    }
    all.into_iter().collect()
}

/// Returns whether a service gets new tasks, and has a stack or mounts.
pub(crate) fn may_leave_data(before: &State, service: &Service) -> bool {
    let old = before.service(service.id).map(|old| &old.spec.task);
    let has_mounts = old.into_iter().chain([&service.spec.task]).any(|task| !task.container.mounts.is_empty());
    (has_mounts || service.spec.stack().is_some()) && old != Some(&service.spec.task)
}

/// Returns a warning for each database's folder that several replicas of a Compose project write.
fn shared_folders(spec: &ServiceSpec) -> Vec<String> {
    if spec.tasks_at_most() < 2 {
        return Vec::new();
    }
    let is_of_host = |mount: &Mount| spec.is_compose() && spec.written_folders().any(|path| path == mount.source);
    let databases = spec.task.container.mounts.iter().filter(|mount| spec.may_have_database_in(mount));
    let written = databases.filter_map(|mount| match mount.bind.project_path.as_str() {
        "" => is_of_host(mount).then_some(mount.source.as_str()),
        path => (!mount.read_only).then_some(path),
    });
    let told = |path: &str| {
        format!("service {}: its replicas write the same files in {path}, which destroys most databases", spec.name)
    };
    written.map(told).collect()
}

/// Returns whether another node may have the data that a service is about to take over from this location.
fn is_in_doubt(state: &State, chosen: &VolumeLocation, spec: &ServiceSpec) -> bool {
    let is_rival = |other: &VolumeLocation| {
        chosen.is_report()
            || other.has_run && other.at > chosen.at && other.service != spec.name && !state.is_in_use(other)
    };
    state.locations_of(&chosen.volume).any(|other| other.node != chosen.node && is_rival(other))
}

/// Returns a problem and advice for each volume that a service has left because `stateful` changes the volume's name.
fn undivided(state: &State, service: &Service) -> Vec<(String, String)> {
    let (spec, first) = (&service.spec, Slot::Number(1));
    let told = |name: String| {
        let former = if spec.is_stateful { name.strip_suffix("-1")?.to_owned() } else { format!("{name}-1") };
        let is_divided =
            |one: &VolumeLocation| state.user_of(one).is_some_and(|user| user.spec.is_stateful) && state.is_in_use(one);
        if let Some(other) = state.locations_of(&former).find(|one| !spec.is_stateful && is_divided(one)) {
            let problem = format!("it uses volume {name}, but the stateful service {} writes {former}", other.service);
            return Some((problem, format!("to share that data, mount the volume with `name: {former}`")));
        }
        // A rollback returns to the earlier data.
        let is_back = service.update.as_ref().is_some_and(|status| {
            matches!(status.state, UpdateState::RollbackStarted | UpdateState::RollbackCompleted)
        });
        let old = state
            .location(&former, &spec.name, first)
            .filter(|old| old.has_run && !is_back && !state.is_in_use(old))?;
        let node = state.node(old.node)?.display_name();
        Some((
            format!("it uses volume {name}, but its earlier data is in volume {former} on node {node}"),
            format!("undo the change of stateful; or copy the files, and then remove {former} on {node}"),
        ))
    };
    spec.volume_names(service.id, first).into_iter().filter_map(told).collect()
}

/// Returns a problem and advice for each volume that a node has with other storage than the service asks for.
fn ignored_options(state: &State, service: &Service) -> Vec<(String, String)> {
    let told = |mount: &Mount| {
        let (name, wanted) =
            (service.spec.volume_name(mount, service.id, Slot::Number(1))?, storage(&mount.volume.options));
        // A mount that only names its volume takes it as it is.
        let is_defined = !wanted.is_empty() || mount.volume.labels.contains_key(STACK_LABEL);
        let mut reports = state.reports_of(&name).take_while(|_| is_defined && !wanted.contains("{{"));
        let node = state.node_name(reports.find(|one| one.storage != wanted && !is_renewed(mount, one))?.node);
        Some((
            format!(
                "volume {name} exists on {node} with another type, device or server; the new options do not apply there, and move no data"
            ),
            format!("save its files, and then use a volume with a new name, or remove {name} on {node}"),
        ))
    };
    service.spec.named_volumes().filter_map(told).collect()
}

/// Returns a problem and advice for these volumes of several replicas, unless the user allows several writers.
fn second_writers(state: &State, service: &Service, names: Vec<String>) -> Vec<(String, String)> {
    let told = |name: String| {
        let elsewhere = if state.group_of_volume(&name).is_some() || service.spec.is_compose() {
            ""
        } else {
            ", and other nodes start with an empty one"
        };
        let problem =
            format!("several replicas write volume {name}: those on one node write the same files{elsewhere}");
        (
            problem,
            format!(
                "a database needs one replica, or a volume for each; if this is intended: rswarm volume update --writers many {name}"
            ),
        )
    };
    names.into_iter().filter(|name| state.writers(name).is_none()).map(told).collect()
}

fn writes(service: &Service, volume: &str) -> bool {
    service
        .spec
        .located_volumes(service.id, Slot::Number(1))
        .iter()
        .any(|(name, mount)| name == volume && !mount.read_only)
}

fn nodes(state: &State, service: &Service) -> BTreeSet<NodeId> {
    state.tasks_of_service(service.id).filter(|task| task.is_live()).filter_map(|task| task.node).collect()
}

fn list(state: &State, nodes: &BTreeSet<NodeId>) -> String {
    super::shorten(&nodes.iter().map(|node| state.node_name(*node)).collect::<Vec<_>>())
}

/// Like [`warnings`], for all services of a stack.
pub fn of_stack(before: &State, after: &State, stack: &str) -> Vec<String> {
    warnings(before, after, after.services_labelled_with_stack(stack).map(|service| service.id))
}
