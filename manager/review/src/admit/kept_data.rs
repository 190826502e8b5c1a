//! Refuses a change that would start a task without its data, if that data cannot follow.

use rswarm_store::{Replacement, State};
use rswarm_types::command::Body;
use rswarm_types::service::Service;
use rswarm_types::spec::Mount;
use rswarm_types::task::Slot;
use rswarm_types::{NodeId, Refusal, shell};

use super::Admission;
use rswarm_reconcile::orchestrate::home;
use rswarm_reconcile::volumes::constrained::{self, Stranded};

pub(super) fn check(change: &Admission<'_>) -> Result<(), Refusal> {
    let problems = stranded(change).into_iter().chain(renamed_volumes(change));
    let (lines, paths): (Vec<String>, Vec<Option<String>>) = problems.unzip();
    if lines.is_empty() {
        return Ok(());
    }
    let name = &change.service.spec.name;
    let mut lines: Vec<String> = lines.iter().map(|line| format!("service {name}: {line}")).collect();
    let flags: Option<Vec<String>> =
        paths.iter().map(|path| Some(format!("--accept-data {}", shell::word(path.as_ref()?)))).collect();
    lines.extend(flags.map(|flags| change.way_to_go_on(&flags.join(" "))));
    Err(Refusal::Conflict(lines.join("\n       ")))
}

/// Describes the data that new constraints would leave behind, with its path.
fn stranded(change: &Admission<'_>) -> Vec<(String, Option<String>)> {
    let constraints = |service: &Service| service.spec.task.placement.constraints.clone();
    // As in Swarm, a new service waits for a node that suits it.
    let waits = || !change.after.nodes().any(|node| change.service.spec.allows(node));
    if change.old().map_or_else(waits, |old| constraints(old) == constraints(change.service)) {
        return Vec::new();
    }
    let known = change.old().map(|old| constrained::stranded(change.before, old)).unwrap_or_default();
    let mut all = constrained::stranded(change.after, change.service);
    all.retain(|new| known.iter().all(|old| old.name != new.name));
    let told = |Stranded { path, name, node, why }| {
        let node = change.after.node_name(node);
        let problem =
            format!("its constraints exclude node {node}, but its data in {name} cannot leave that node: {why}");
        // Managers of 0.7.0 would not record the consent.
        let path = path.filter(|_| change.after.level() >= rswarm_types::level::SAFE_DEFAULTS_LEVEL);
        (format!("{problem}\n       let the service run there"), path)
    };
    all.into_iter().map(told).collect()
}

/// Describes the volumes whose names `stateful` would change, with their paths.
fn renamed_volumes(change: &Admission<'_>) -> Vec<(String, Option<String>)> {
    let (state, Service { id, spec, .. }) = (change.after, change.service);
    // A rollback returns to the volume that its version had.
    let is_rollback = matches!(change.body, Body::RollBackStack(_) | Body::UpdateService { rollback: true, .. });
    if is_rollback || change.old().is_some_and(|old| old.spec.task.container.mounts == spec.task.container.mounts) {
        return Vec::new();
    }
    let name = |mount: &Mount| spec.volume_name(mount, *id, Slot::Number(1));
    let told = |replacement: Replacement<'_>| {
        let new = replacement.new.filter(|new| replacement.is_divided_or_joined() && new.is_plain_volume())?;
        let (from, to) = (name(&replacement.old.mount)?, name(new)?);
        let is_copied = state.reports_of(&to).next().is_some() && !state.has_data_in(&to);
        if is_copied || !state.has_data_in(&from) || state.has_consent(spec, &replacement.consent()) {
            return None;
        }
        let advice = match spec.is_stateful {
            true => format!(
                "stop the service, and copy the files on that node: rswarm run --rm -v {from}:/a:ro -v {to}:/b busybox cp -a /a/. /b"
            ),
            false => format!("to keep it, give the volume `name: {from}`"),
        };
        let place = state.describe(&spec.name, replacement.old);
        Some((
            format!("{} would get volume {to}, but its data is in {place}\n       {advice}", new.target),
            Some(new.target.clone()),
        ))
    };
    state.replacements(spec).into_iter().filter_map(told).collect()
}

/// Refuses the removal of a node that is down, while a service waits for its data there.
pub fn check_node_removal(state: &State, node: NodeId) -> Result<(), Refusal> {
    let Some(name) = state.node(node).filter(|node| node.is_lost()).map(|node| node.display_name()) else {
        return Ok(());
    };
    for task in state.tasks_on_node(node) {
        let service = state.service(task.service).filter(|own| !own.removing && !own.spec.is_compose());
        let service = service.filter(|own| home::waits_without_limit(state, own, task.slot));
        if let Some(tether) = service.and_then(|own| home::tether(state, own, task.slot)).filter(|it| it.node == node) {
            return Err(Refusal::Conflict(format!(
                "node {name} has the data of {} in {}\n       \
                 bring the node back; or start empty on another node: rswarm node rm --force {name}",
                task.short_name(),
                tether.name
            )));
        }
    }
    Ok(())
}
