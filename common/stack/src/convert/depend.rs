//! Reads the long syntax of `depends_on`, which makes a service wait for others. The short syntax, a list of names, has
//! no effect on a cluster without `--compose`, as with Docker.

use std::collections::{BTreeMap, BTreeSet};

use rswarm_types::spec::{Dependency, DependencyCondition, RestartCondition, ServiceMode, ServiceSpec};

use super::Context;
use crate::report::Report;
use crate::tree::{Entry, Node, Value};

/// Sets the dependencies of each service. All services must have been converted before.
pub fn connect(context: &Context<'_>, services: &Node, specs: &mut [ServiceSpec], report: &mut Report<'_>) {
    for entry in services.entries() {
        let dependencies = dependencies(context, entry, services, report);
        for dependency in dependencies.iter().filter(|d| d.condition == DependencyCondition::Completed) {
            let awaited =
                services.entries().iter().find(|other| context.service_name(&other.key) == dependency.service);
            let condition = awaited.and_then(one_shot);
            let spec = specs.iter_mut().find(|spec| spec.name == dependency.service);
            if let (Some(spec), Some(condition)) = (spec, condition) {
                spec.task.restart.condition = condition;
                // As a job, it does not run again in a rollback.
                if let (ServiceMode::Replicated { replicas }, true) = (spec.mode, spec.is_compose()) {
                    spec.mode = ServiceMode::ReplicatedJob { completions: replicas, max_concurrent: 0 };
                    (spec.update, spec.rollback) = (None, None);
                }
                if spec.is_compose() {
                    spec.task.restart.condition = RestartCondition::None;
                }
            }
        }
        if let Some(spec) = specs.iter_mut().find(|spec| spec.name == context.service_name(&entry.key)) {
            spec.depends_on.retain(|implied| dependencies.iter().all(|own| own.service != implied.service));
            spec.depends_on.extend(dependencies);
        }
    }
    let by_name = BTreeMap::from_iter(specs.iter().map(|spec| (spec.name.as_str(), spec)));
    for entry in services.entries() {
        let name = context.service_name(&entry.key);
        if let Some(mut circle) = circle(&by_name, &mut vec![&name], &mut BTreeSet::new()) {
            circle.push(&name);
            let place = entry.value.key_place("depends_on").unwrap_or(entry.place);
            report.error(place, format!("services.{}.depends_on contains a cycle: {}", entry.key, circle.join(", ")));
            return;
        }
    }
}

fn dependencies(context: &Context<'_>, service: &Entry, all: &Node, report: &mut Report<'_>) -> Vec<Dependency> {
    let mut dependencies = Vec::new();
    for item in service.value.get("depends_on").filter(|_| context.compose.is_some()).map_or(&[][..], Node::items) {
        match item.scalar().filter(|key| all.get(key).is_some()) {
            Some(key) => dependencies
                .push(Dependency { service: context.service_name(key), condition: DependencyCondition::Started }),
            None => report.error(
                item.place,
                format!("services.{}.depends_on: no such service; define it, or enable its profile", service.key),
            ),
        }
    }
    let Some(node) = service.value.get("depends_on").filter(|node| matches!(node.value, Value::Map(_))) else {
        return dependencies;
    };
    let path = format!("services.{}.depends_on", service.key);
    // A list that was merged with a mapping has left keys without a value.
    for entry in node.entries().iter().filter(|entry| context.compose.is_some() || entry.value.value != Value::Null) {
        let path = format!("{path}.{}", entry.key);
        if entry.value.value != Value::Null {
            report.map(&path, &entry.value, &["condition", "required", "restart"]);
        }
        let condition = match entry.value.get("condition") {
            Some(node) => report.choice(&format!("{path}.condition"), node),
            None => Some(DependencyCondition::default()),
        };
        let is_required = entry.value.get("required").is_none_or(|node| node.value != Value::Bool(false));
        match condition {
            Some(condition) if all.get(&entry.key).is_some() => {
                dependencies.push(Dependency { service: context.service_name(&entry.key), condition });
            }
            _ if is_required && all.get(&entry.key).is_none() && context.compose.is_some() => {
                report.error(entry.place, format!("{path}: no such service; define it, or enable its profile"));
            }
            // Only warn, so that files that could be deployed before still can.
            _ if is_required && all.get(&entry.key).is_none() => report.warn_at(
                entry.place,
                &format!(
                    "{path}: there is no service \"{}\" in these files, so {} does not wait for it",
                    entry.key, service.key
                ),
            ),
            _ => {}
        }
    }
    dependencies
}

/// Returns the restart condition for a service that others expect to complete, if the file does not set one. With the
/// default condition, the service would run again and again.
fn one_shot(service: &Entry) -> Option<RestartCondition> {
    let has = |node: Option<&Node>| node.is_some_and(|node| node.value != Value::Null);
    if has(service.value.get("deploy").and_then(|deploy| deploy.get("restart_policy"))) {
        return None;
    }
    match service.value.get("restart").map(|node| &node.value) {
        None | Some(Value::Null) => Some(RestartCondition::OnFailure),
        Some(Value::Bool(false)) => Some(RestartCondition::None),
        Some(Value::Text(text)) if text == "no" => Some(RestartCondition::None),
        Some(_) => None,
    }
}

/// Returns the services of a dependency cycle from the last service in `way` back to the first one, if there is such a
/// cycle.
fn circle<'s>(
    specs: &BTreeMap<&str, &'s ServiceSpec>,
    way: &mut Vec<&'s str>,
    seen: &mut BTreeSet<&'s str>,
) -> Option<Vec<&'s str>> {
    let spec = specs.get(way.last()?)?;
    for dependency in &spec.depends_on {
        let name = dependency.service.as_str();
        if way.first() == Some(&name) {
            return Some(way.clone());
        }
        if seen.insert(name) {
            way.push(name);
            if let Some(found) = circle(specs, way, seen) {
                return Some(found);
            }
            way.pop();
        }
    }
    None
}
