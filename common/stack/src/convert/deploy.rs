//! Converts `deploy`: the number of tasks, their placement, resources and updates.

use std::collections::BTreeMap;
use std::time::Duration;

use rswarm_types::limits;
use rswarm_types::parse::choice::ModeWord;
use rswarm_types::parse::parse_placement_pref;
use rswarm_types::spec::{
    EndpointMode, Placement, Resources, RestartCondition, RestartPolicy, ServiceMode, UpdateConfig,
};

use super::labels;
use super::service::Origins;
use crate::report::Report;
use crate::tree::{Entry, Node, Value};

const DEPLOY_KEYS: [&str; 9] = [
    "endpoint_mode",
    "labels",
    "mode",
    "placement",
    "replicas",
    "resources",
    "restart_policy",
    "rollback_config",
    "update_config",
];
const UPDATE_KEYS: [&str; 6] = ["delay", "failure_action", "max_failure_ratio", "monitor", "order", "parallelism"];
const RESTART_KEYS: [&str; 4] = ["condition", "delay", "max_attempts", "window"];
const PLACEMENT_KEYS: [&str; 3] = ["constraints", "max_replicas_per_node", "preferences"];

/// The settings from `deploy`, with Docker's defaults.
#[derive(Default)]
pub struct Deploy {
    pub labels: BTreeMap<String, String>,
    pub mode: ServiceMode,
    pub endpoint: EndpointMode,
    pub placement: Placement,
    pub resources: Resources,
    pub generic_resources: BTreeMap<String, u64>,
    pub restart: RestartPolicy,
    pub update: Option<UpdateConfig>,
    pub rollback: Option<UpdateConfig>,
}

/// Reads `deploy`. For settings that it does not contain, reads the equivalent keys for single containers.
pub fn deploy(service: &Entry, is_compose: bool, origins: &mut Origins, report: &mut Report<'_>) -> Deploy {
    let mut deploy = Deploy::default();
    let path = format!("services.{}.deploy", service.key);
    let node = service.value.get("deploy").filter(|node| node.value != Value::Null);
    deploy.mode = mode(&path, service, report);
    let mut has_policy = false;
    if let Some(node) = node {
        for Entry { key, value, .. } in report.map(&path, node, &DEPLOY_KEYS) {
            let path = format!("{path}.{key}");
            match key.as_str() {
                "labels" => deploy.labels = labels(&path, value, report),
                "endpoint_mode" => deploy.endpoint = report.choice(&path, value).unwrap_or_default(),
                "placement" => deploy.placement = placement(&path, value, origins, report),
                "resources" => {
                    deploy.resources = resources(&path, value, origins, report);
                    let generic = value.get("reservations").and_then(|node| node.get("generic_resources"));
                    if let Some(generic) = generic.filter(|node| node.value != Value::Null) {
                        let path = format!("{path}.reservations.generic_resources");
                        deploy.generic_resources = generic_resources(&path, generic, origins, report);
                    }
                }
                "restart_policy" => {
                    has_policy = true;
                    deploy.restart = restart_policy(&path, value, report);
                }
                "update_config" => deploy.update = Some(update(&path, value, report)),
                "rollback_config" => deploy.rollback = Some(update(&path, value, report)),
                _ => {}
            }
        }
    }
    if let Some(node) = service.value.get("restart").filter(|_| !has_policy) {
        deploy.restart = restart(&format!("services.{}.restart", service.key), node, is_compose, report);
    } else if is_compose && !has_policy {
        // The container must survive a reboot. `ComposeService::runs_once` says what a failure of its program means.
        deploy.restart.condition = RestartCondition::OnFailure;
    }
    let per_node = node.and_then(|node| node.get("placement")?.key_place("max_replicas_per_node"));
    if let Some(place) = per_node.filter(|_| deploy.mode.is_global() && deploy.placement.max_replicas_per_node > 0) {
        report.ignore(&format!("{path}.placement.max_replicas_per_node"), place);
        deploy.placement.max_replicas_per_node = 0;
    }
    single_limits(service, &mut deploy.resources, origins, report);
    if let Some(node) = service.value.get("platform") {
        deploy.placement.constraints.extend(platform(&format!("services.{}.platform", service.key), node, report));
    }
    deploy
}

/// Reads `cpus`, `mem_limit`, `mem_reservation` and `pids_limit`.
fn single_limits(service: &Entry, resources: &mut Resources, origins: &mut Origins, report: &mut Report<'_>) {
    for entry in service.value.entries().iter().filter(|entry| entry.value.value != Value::Null) {
        let (path, value) = (format!("services.{}.{}", service.key, entry.key), &entry.value);
        let is_settled = match entry.key.as_str() {
            "cpus" => {
                origins.add("limit-cpu", "", value.place);
                settle(&mut resources.limit_cpu, report.cpus(&path, value))
            }
            "mem_limit" => {
                origins.add("limit-memory", "", value.place);
                settle(&mut resources.limit_memory, report.bytes(&path, value))
            }
            "mem_reservation" => settle(&mut resources.reserve_memory, report.bytes(&path, value)),
            // The value -1 means that there is no limit.
            "pids_limit" => {
                let limit = report.integer(&path, value).map(|limit| u64::try_from(limit).unwrap_or_default());
                settle(&mut resources.limit_pids, limit)
            }
            _ => true,
        };
        if !is_settled {
            report.error(value.place, format!("{path} differs from deploy.resources; keep only one of them"));
        }
    }
}

/// Sets a resource that has no value yet. Returns `false` if it already has a different one.
fn settle<T: Default + PartialEq>(resource: &mut T, value: Option<T>) -> bool {
    let Some(value) = value.filter(|value| *value != T::default()) else { return true };
    if *resource == T::default() {
        *resource = value;
        return true;
    }
    *resource == value
}

/// Converts `OS/ARCHITECTURE[/VARIANT]` to constraints, so that tasks run on nodes that support the platform.
fn platform(path: &str, node: &Node, report: &mut Report<'_>) -> Vec<String> {
    // The value is empty if it comes from a variable that is not set.
    let Some(text) = report.text(path, node).filter(|text| !text.is_empty()) else { return Vec::new() };
    let parts: Vec<&str> = text.split('/').collect();
    match parts[..] {
        [os, arch] | [os, arch, _] if !os.is_empty() && !arch.is_empty() => {
            vec![format!("node.platform.os == {os}"), format!("node.platform.arch == {arch}")]
        }
        _ => {
            report.error(node.place, format!("{path} is \"{text}\"; expected OS/ARCHITECTURE, e.g. linux/amd64"));
            Vec::new()
        }
    }
}

/// Reads `mode` and `replicas`. `scale` has the same meaning as `replicas`.
fn mode(path: &str, service: &Entry, report: &mut Report<'_>) -> ServiceMode {
    let of_deploy = |key| service.value.get("deploy").and_then(|deploy| deploy.get(key));
    let word = of_deploy("mode").and_then(|value| report.choice(&format!("{path}.mode"), value));
    let word = word.unwrap_or(ModeWord::Replicated);
    let replicas = of_deploy("replicas").or_else(|| service.value.get("scale"));
    let count = replicas.and_then(|value| report.count(&format!("{path}.replicas"), value));
    if let Some(replicas) = replicas.filter(|_| matches!(word, ModeWord::Global | ModeWord::GlobalJob)) {
        report.error(
            replicas.place,
            format!("{path}.replicas is only allowed in replicated mode; a global service has one task on each node"),
        );
    }
    word.mode(count.unwrap_or(1))
}

fn placement(path: &str, node: &Node, origins: &mut Origins, report: &mut Report<'_>) -> Placement {
    let mut placement = Placement::default();
    for Entry { key, value, .. } in report.map(path, node, &PLACEMENT_KEYS) {
        let path = format!("{path}.{key}");
        match key.as_str() {
            "constraints" => {
                for (place, expression) in report.texts(&path, value) {
                    origins.add("constraint", &format!("\"{expression}\""), place);
                    placement.constraints.push(expression);
                }
            }
            "preferences" => {
                for item in report.list(&path, value) {
                    report.map(&path, item, &["spread"]);
                    let spread = item.get("spread").and_then(|value| Some((value.place, report.text(&path, value)?)));
                    if let Some((place, text)) = spread {
                        let preference = parse_placement_pref(&format!("spread={text}"));
                        placement.preferences.extend(report.accept(&path, place, preference));
                    }
                }
            }
            "max_replicas_per_node" => placement.max_replicas_per_node = report.count(&path, value).unwrap_or_default(),
            _ => {}
        }
    }
    placement
}

fn resources(path: &str, node: &Node, origins: &mut Origins, report: &mut Report<'_>) -> Resources {
    let mut resources = Resources::default();
    for Entry { key: side, value: node, .. } in report.map(path, node, &["limits", "reservations"]) {
        let path = format!("{path}.{side}");
        let (is_limit, known): (bool, &[&str]) = match side.as_str() {
            "limits" => (true, &["cpus", "memory", "pids"]),
            "reservations" => (false, &["cpus", "memory", "generic_resources", "devices"]),
            _ => continue,
        };
        if node.value == Value::Null {
            continue;
        }
        for Entry { key, value, .. } in report.map(&path, node, known) {
            let path = format!("{path}.{key}");
            match (key.as_str(), is_limit) {
                ("cpus", true) => {
                    origins.add("limit-cpu", "", value.place);
                    resources.limit_cpu = report.cpus(&path, value).unwrap_or_default();
                }
                ("cpus", false) => {
                    resources.reserve_cpu = report.cpus(&path, value).unwrap_or_default();
                }
                ("memory", true) => {
                    origins.add("limit-memory", "", value.place);
                    resources.limit_memory = report.bytes(&path, value).unwrap_or_default();
                }
                ("memory", false) => {
                    resources.reserve_memory = report.bytes(&path, value).unwrap_or_default();
                }
                ("pids", _) => resources.limit_pids = report.count(&path, value).unwrap_or_default(),
                _ => {}
            }
        }
    }
    resources
}

/// Reads a list of `discrete_resource_spec: {kind, value}`.
fn generic_resources(path: &str, node: &Node, origins: &mut Origins, report: &mut Report<'_>) -> BTreeMap<String, u64> {
    let mut found = BTreeMap::new();
    for item in report.list(path, node) {
        for Entry { value, .. } in report.map(path, item, &["discrete_resource_spec"]) {
            let path = format!("{path}.discrete_resource_spec");
            let (mut kind, mut count) = (None, None);
            for Entry { key, value, .. } in report.map(&path, value, &["kind", "value"]) {
                let path = format!("{path}.{key}");
                match key.as_str() {
                    "kind" => kind = report.text(&path, value),
                    _ => count = report.count(&path, value),
                }
            }
            origins.add("generic-resource", "", value.place);
            found.extend(kind.zip(count));
        }
    }
    found
}

fn restart_policy(path: &str, node: &Node, report: &mut Report<'_>) -> RestartPolicy {
    let mut policy = RestartPolicy::default();
    for Entry { key, value, .. } in report.map(path, node, &RESTART_KEYS) {
        let path = format!("{path}.{key}");
        match key.as_str() {
            "condition" => policy.condition = report.choice(&path, value).unwrap_or_default(),
            "delay" => policy.delay = report.duration(&path, value).unwrap_or_default(),
            "max_attempts" => policy.max_attempts = report.count(&path, value).unwrap_or_default(),
            "window" => policy.window = report.duration(&path, value).unwrap_or_default(),
            _ => {}
        }
    }
    policy
}

/// Reads `restart`, which is meant for single containers. With Swarm's meaning, `no` selects the default policy.
fn restart(path: &str, node: &Node, is_compose: bool, report: &mut Report<'_>) -> RestartPolicy {
    const ALLOWED: &str = "no, always, unless-stopped, on-failure[:ATTEMPTS]";
    let default = RestartPolicy::default();
    let text = match &node.value {
        // In YAML 1.2, `no` without quotes is a string. Some tools write `false` instead.
        Value::Bool(false) => "no".into(),
        _ => match report.text(path, node) {
            Some(text) => text,
            None => return default,
        },
    };
    let (name, attempts) = text.split_once(':').unwrap_or((&text, ""));
    match (name, attempts) {
        ("no", "") if is_compose => RestartPolicy { condition: RestartCondition::None, ..default },
        ("no", "") => {
            report.needs_compose(path, node.place);
            default
        }
        ("" | "always" | "unless-stopped", "") => default,
        ("on-failure", "") => RestartPolicy { condition: RestartCondition::OnFailure, ..default },
        ("on-failure", attempts) if attempts.parse::<u32>().is_ok() => RestartPolicy {
            condition: RestartCondition::OnFailure,
            max_attempts: attempts.parse().unwrap_or_default(),
            ..default
        },
        _ => {
            report.error(node.place, format!("{path} is \"{text}\"; must be one of {ALLOWED}"));
            default
        }
    }
}

fn update(path: &str, node: &Node, report: &mut Report<'_>) -> UpdateConfig {
    let mut update = UpdateConfig::default();
    for Entry { key, value, .. } in report.map(path, node, &UPDATE_KEYS) {
        let path = format!("{path}.{key}");
        match key.as_str() {
            "parallelism" => update.parallelism = report.count(&path, value).unwrap_or_default(),
            "delay" => update.delay = report.duration(&path, value).unwrap_or_default(),
            "failure_action" => update.failure_action = report.choice(&path, value).unwrap_or_default(),
            "monitor" => {
                let default = Duration::from_millis(limits::UPDATE_MONITOR_MS);
                update.monitor = report.duration_or(&path, value, default);
            }
            "max_failure_ratio" => update.max_failure_ratio = report.ratio(&path, value).unwrap_or_default(),
            "order" => update.order = report.choice(&path, value).unwrap_or_default(),
            _ => {}
        }
    }
    update
}
