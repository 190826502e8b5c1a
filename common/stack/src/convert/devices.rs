//! Converts the keys for devices: `devices`, `gpus`, `runtime` and `deploy.resources.reservations.devices`.

use rswarm_types::device::{ALL, DeviceRequest, Wanted};
use rswarm_types::host_access::is_usual_runtime;
use rswarm_types::spec::TaskSpec;

use crate::report::Report;
use crate::tree::{Entry, Node, Value};

const NVIDIA: &str = "nvidia";
const REQUEST_KEYS: [&str; 5] = ["capabilities", "count", "device_ids", "driver", "options"];
/// Maximum `count` of shared devices. No host has more, so a larger one waits for a node.
const SHARED_MAX: u64 = 1_024;

/// Adds a service's devices to the spec of its tasks.
pub fn devices(path: &str, service: &Entry, is_compose: bool, task: &mut TaskSpec, report: &mut Report<'_>) {
    let given = |keys: &[&str]| {
        let node = keys.iter().try_fold(&service.value, |node, key| node.get(key))?;
        (node.value != Value::Null).then_some(node)
    };
    let shares = is_compose && super::compose::keys::is_single(service);
    if let Some(node) = given(&["devices"]) {
        by_name(&format!("{path}.devices"), node, is_compose, task, report);
    }
    if let Some(node) = given(&["gpus"]) {
        let path = format!("{path}.gpus");
        match &node.value {
            Value::Text(text) if text == ALL => add(&path, node, &DeviceRequest::default(), task, report),
            _ => requests(&path, node, shares, task, report),
        }
    }
    if let Some(node) = given(&["deploy", "resources", "reservations", "devices"]) {
        requests(&format!("{path}.deploy.resources.reservations.devices"), node, shares, task, report);
    }
}

/// Gives a service with `runtime: nvidia` the GPUs that its variable names, or else all, unless it has asked for some.
pub fn runtime(path: &str, node: &Node, task: &mut TaskSpec, report: &mut Report<'_>) {
    let Some(name) = report.text(path, node).filter(|name| !is_usual_runtime(name)) else { return };
    if name != NVIDIA {
        return report
            .error(node.place, format!("{path} is \"{name}\"; use runc or {NVIDIA}, or set the node's runtime"));
    }
    let has_gpus =
        task.container.devices.iter().chain(task.generic_resources.keys()).any(|own| own.starts_with(NVIDIA));
    let wanted = match task.container.env.iter().find_map(|own| own.strip_prefix("NVIDIA_VISIBLE_DEVICES=")) {
        _ if has_gpus => return,
        Some("" | "none" | "void") => return,
        Some(ALL) | None => Wanted::All,
        Some(list) => Wanted::Named(list.split(',').map(|name| name.trim().to_owned()).collect()),
    };
    add(path, node, &DeviceRequest { driver: NVIDIA.into(), wanted }, task, report);
}

/// Reads names of CDI devices. With Swarm's meaning, ignores paths, which can mean another device on each node.
fn by_name(path: &str, node: &Node, is_compose: bool, task: &mut TaskSpec, report: &mut Report<'_>) {
    for item in report.list(path, node) {
        let source = item.get("source").unwrap_or(item);
        let Some(text) = report.text(path, source) else { continue };
        if text.starts_with('/') && is_compose {
            let rest = ["target", "permissions"].into_iter().filter_map(|key| item.get(key)?.scalar());
            task.container.devices.push(rest.fold(text, |all, part| format!("{all}:{part}")));
        } else if text.starts_with('/') {
            report.needs_compose(path, item.place);
        } else {
            let request = DeviceRequest { driver: "cdi".into(), wanted: Wanted::Named(vec![text]) };
            add(path, item, &request, task, report);
        }
    }
}

/// With `shares`, a count reserves nothing, and means the first devices, as in Docker.
fn requests(path: &str, node: &Node, shares: bool, task: &mut TaskSpec, report: &mut Report<'_>) {
    for item in report.list(path, node) {
        let mut request = DeviceRequest::default();
        for Entry { key, value, .. } in report.map(path, item, &REQUEST_KEYS) {
            let path = format!("{path}.{key}");
            match key.as_str() {
                "driver" => request.driver = report.text(&path, value).unwrap_or_default(),
                "count" if matches!(value.scalar(), Some(ALL | "-1")) => request.wanted = Wanted::All,
                "count" => request.wanted = report.count(&path, value).map_or(Wanted::All, Wanted::Count),
                "device_ids" => {
                    let names = report.texts(&path, value).into_iter().map(|(_, name)| name);
                    request.wanted = Wanted::Named(names.collect());
                }
                // Other keys have no effect, because a CDI device always provides all its capabilities.
                _ => {}
            }
        }
        if let Wanted::Count(count @ 1..=SHARED_MAX) = request.wanted
            && shares
            && request.driver != "cdi"
        {
            request.wanted = Wanted::Named((0..count).map(|index| index.to_string()).collect());
        }
        add(path, item, &request, task, report);
    }
}

fn add(path: &str, node: &Node, request: &DeviceRequest, task: &mut TaskSpec, report: &mut Report<'_>) {
    if let Err(problem) = request.add_to(task) {
        report.error(node.place, format!("{path}: {problem}"));
    }
}
