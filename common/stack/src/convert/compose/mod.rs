//! The steps of `--compose` that need all services: sidecars, the project's paths, and the nodes that follow from them.

mod hooks;
pub mod keys;
mod paths;
pub mod pre_start;

use std::collections::{BTreeMap, BTreeSet};
use std::path::Path;
use std::sync::Arc;

use rswarm_types::command::NewPayload;
use rswarm_types::spec::{FOREVER, Mount, MountKind, PublishMode, ServiceSpec};
use rswarm_types::standalone::link_parts;
use rswarm_types::validate::DOCKER_ADDS;

use super::Context;
use crate::report::Report;
use crate::tree::{Entry, Node};
use crate::{Build, Compose, Pull};

/// Reads each `pull_policy`. The build of a service that always pulls its image moves to `optional`.
pub fn pulls(
    context: &Context<'_>,
    services: &Node,
    (builds, optional): (&mut Vec<Build>, &mut Vec<Build>),
    report: &mut Report<'_>,
) -> BTreeMap<String, Pull> {
    let mut all = BTreeMap::new();
    for Entry { key, value, .. } in services.entries() {
        let Some(node) = value.get("pull_policy") else { continue };
        let (path, image) = (format!("services.{key}.pull_policy"), value.get("image").and_then(Node::scalar));
        let pull = match report.text(&path, node).as_deref() {
            None | Some("" | "missing" | "if_not_present" | "build") => continue,
            Some("never") => Pull::Never,
            Some(text) if ["always", "daily", "weekly", "refresh"].contains(&text) || text.starts_with("every_") => {
                Pull::Always
            }
            Some(text) => {
                report.error(node.place, format!("{path} is \"{text}\"; must be always, never, missing or build"));
                continue;
            }
        };
        optional.extend(builds.extract_if(.., |build| {
            pull == Pull::Always && image.is_some() && build.service == context.service_name(key)
        }));
        all.extend(image.map(|image| (image.to_owned(), pull)));
    }
    all
}

/// Completes the specs. Returns the secrets that carry the project's files, and its paths with data.
pub fn finish(
    context: &Context<'_>,
    compose: &Compose<'_>,
    services: &Node,
    specs: &mut [ServiceSpec],
    report: &mut Report<'_>,
) -> (Vec<NewPayload>, Vec<crate::DataPath>) {
    let entry_of =
        |spec: &ServiceSpec| services.entries().iter().rfind(|entry| context.service_name(&entry.key) == spec.name);
    let entries: Vec<&Entry> = specs.iter().filter_map(entry_of).collect();
    check(context, &entries, specs, report);
    // Without errors, the services that others name exist, and form no cycle.
    if report.has_errors() {
        return Default::default();
    }
    let mut done = BTreeSet::new();
    (0..specs.len()).for_each(|at| inherit(specs, at, &mut done));
    let payloads = paths::resolve(context, compose, &entries, specs, report);
    place(&entries, specs);
    // In a stack with deployers, the managers decide: a service keeps them if it has them.
    if !compose.home.is_limited && !compose.home.has_deployers {
        specs.iter_mut().for_each(add_capabilities);
    }
    payloads
}

/// Gives a service all of Docker's default capabilities, unless it drops them.
fn add_capabilities(spec: &mut ServiceSpec) {
    let own = &mut spec.task.container;
    for name in DOCKER_ADDS {
        if own.cap_add.iter().chain(&own.cap_drop).all(|other| other != name && other != "ALL") {
            own.cap_add.push(name.to_owned());
        }
    }
    own.cap_add.sort();
}

fn find(specs: &[ServiceSpec], name: &str) -> Option<usize> {
    specs.iter().position(|spec| spec.name == link_parts(name).0)
}

fn given_name(spec: &ServiceSpec) -> Option<&String> {
    spec.compose.as_ref().map(|own| &own.container_name).filter(|name| !name.is_empty())
}

/// Reports the conflicts between services.
fn check(context: &Context<'_>, entries: &[&Entry], specs: &[ServiceSpec], report: &mut Report<'_>) {
    let is_started = !report.is_only_printed;
    for (at, (Entry { key, value, place }, spec)) in entries.iter().zip(specs).enumerate() {
        let mut refuse = |keys: &[&str], problem: String| {
            report.error(
                keys.iter().find_map(|key| value.key_place(key)).unwrap_or(*place),
                format!("services.{key}: {problem}"),
            );
        };
        let (host, keys) = (&spec.task.container.host, ["network_mode", "volumes_from", "ipc", "pid", "links"]);
        if find(specs, &spec.name) != Some(at) {
            refuse(&[], format!("another service also gets the name {}; rename one of them", spec.name));
        }
        for other in spec.depends_on.iter().filter(|other| find(specs, &other.service).is_none()) {
            refuse(
                &keys,
                format!("it names the missing service {}; define that, or enable its profile", other.service),
            );
        }
        let is_needed = |at: usize| is_started && context.needs(entries[at]);
        let earlier = || (0..at).filter(|other| is_needed(at) && is_needed(*other)).map(|other| &specs[other]);
        if let Some(name) = given_name(spec)
            && let Some(other) = earlier().find(|other| given_name(other) == Some(name))
        {
            refuse(&["container_name"], format!("the container name \"{name}\" is already in use by {}", other.name));
        }
        for port in &spec.endpoint.ports {
            let meets = |other: &&ServiceSpec| {
                let may_be_apart = other.task.placement.constraints != spec.task.placement.constraints
                    && port.mode == PublishMode::Host;
                !may_be_apart && other.endpoint.ports.iter().any(|theirs| theirs.meets(port))
            };
            if let Some(other) = earlier().find(meets) {
                refuse(
                    &["ports"],
                    format!("{} publishes port {} too; change one of the ports", other.name, port.published),
                );
            }
        }
        let Some(leader) = find(specs, &host.leader).map(|at| &specs[at]) else { continue };
        if leader.mode.is_global() != spec.mode.is_global() {
            refuse(&keys, format!("it runs beside {}; make both services global, or neither", leader.name));
        } else if host.joins_network && (leader.canary.is_some() || leader.autoscale.is_some()) {
            refuse(
                &keys,
                format!("further tasks of {} would lack this sidecar; remove its canary and autoscale", leader.name),
            );
        } else if host.joins_leader() && leader.mode.is_job() {
            refuse(&keys, format!("{} ends before its sidecar; name a service that keeps running", leader.name));
        }
    }
}

/// Gives a service the mounts of those in its `volumes_from`. Its node adds their unnamed volumes.
fn inherit(specs: &mut [ServiceSpec], at: usize, done: &mut BTreeSet<usize>) {
    if !done.insert(at) {
        return;
    }
    // Later services win, and the service's own mounts win over all.
    for text in specs[at].task.container.host.volumes_from.clone().into_iter().rev() {
        let (Some(other), is_read_only) = (find(specs, &text), text.ends_with(":ro")) else { continue };
        inherit(specs, other, done);
        let theirs = specs[other].task.container.clone();
        let own = &mut specs[at].task.container;
        for mount in theirs.mounts.into_iter().filter(|mount| !mount.is_anonymous() && mount.kind != MountKind::Tmpfs) {
            if own.mounts.iter().all(|one| Path::new(&one.target) != Path::new(&mount.target)) {
                own.mounts.push(Mount { read_only: mount.read_only || is_read_only, ..mount });
            }
        }
        let names = &mut Arc::make_mut(&mut own.host).volumes_from;
        for further in &theirs.host.volumes_from {
            let further = if is_read_only { format!("{}:ro", link_parts(further).0) } else { further.clone() };
            names.extend((!names.contains(&further)).then_some(further));
        }
    }
}

/// Keeps the services that use their host on the stack's home, and lets those with data wait for it.
fn place(entries: &[&Entry], specs: &mut [ServiceSpec]) {
    // Services that must run together have the same number.
    let mut groups: Vec<usize> = (0..specs.len()).collect();
    for (at, host) in specs.iter().map(|spec| &spec.task.container.host).enumerate() {
        for other in host.volumes_from.iter().chain([&host.leader]).filter_map(|name| find(specs, name)) {
            let (from, to) = (groups[at], groups[other]);
            groups.iter_mut().filter(|group| **group == from).for_each(|group| *group = to);
        }
    }
    for group in groups.iter().collect::<BTreeSet<_>>() {
        let members: Vec<usize> = (0..specs.len()).filter(|at| groups[*at] == *group).collect();
        let all = || members.iter().map(|at| &specs[*at]);
        let has_placement = |at: &usize| {
            specs[*at].mode.is_global()
                || entries[*at].value.get("deploy").and_then(|deploy| deploy.get("placement")).is_some()
        };
        let uses_host = |spec: &ServiceSpec| {
            spec.host_need("host").is_some() || spec.has_fixed_address() && !spec.endpoint.ports.is_empty()
        };
        // The tasks of a global service would otherwise each have their own copy of a project's folder.
        let shares_folder = |spec: &ServiceSpec| {
            spec.mode.is_global()
                && spec
                    .named_volumes()
                    .any(|mount| mount.source.starts_with(&format!("{}_folder.", spec.stack().unwrap_or_default())))
        };
        // A task follows only one leader, so several leaders need a common node.
        let needs_home =
            all().flat_map(|spec| &spec.task.container.mounts).any(|mount| !mount.bind.project_path.is_empty())
                || all().any(shares_folder)
                || !members.iter().any(has_placement)
                    && (all().any(uses_host)
                        || all().filter(|spec| spec.task.container.host.leader.is_empty()).count() > 1);
        let mut shared: Vec<String> = all().flat_map(|spec| spec.task.placement.constraints.clone()).collect();
        shared.extend(specs[*group].home_constraint().filter(|_| needs_home));
        for at in members {
            let spec = &mut specs[at];
            let has_data = spec.data().next().is_some() || spec.written_folders().next().is_some();
            let placement = &mut spec.task.placement;
            placement.volume_wait = placement.volume_wait.or(has_data.then_some(FOREVER));
            for constraint in &shared {
                placement.constraints.extend((!placement.constraints.contains(constraint)).then(|| constraint.clone()));
            }
        }
    }
}
