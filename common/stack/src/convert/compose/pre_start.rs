//! Turns each item of `pre_start` into a job of its own, for which its service waits.

use rswarm_types::spec::{HOOK_LABEL, PRE_START, hook_key, short_hash};

use crate::config::{list, map, number, text_value};
use crate::convert::{Context, build};
use crate::merge;
use crate::report::Report;
use crate::tree::{Entry, Node, Position, Value};

/// Label of a service's containers. It changes with the hooks, so that the service is recreated, as under Compose.
const HASH_LABEL: &str = "rswarm.pre-start";

/// The keys that concern the service, and that a hook can neither inherit nor set.
const OF_SERVICE: [&str; 20] = [
    "attach",
    "build",
    "container_name",
    "depends_on",
    "deploy",
    "develop",
    "expose",
    "extends",
    "healthcheck",
    "links",
    "ports",
    "post_start",
    "pre_start",
    "pre_stop",
    "profiles",
    "restart",
    "scale",
    "stdin_open",
    "tty",
    "x-rswarm",
];
/// Further keys that a hook does not inherit. Labels would make proxies send it requests, and it borrows the volumes.
const NOT_INHERITED: [&str; 6] = ["label_file", "labels", "mac_address", "networks", "volumes", "volumes_from"];

/// Returns a project's tree with these jobs as further services, or `None` if it needs none.
pub fn expand(context: &Context<'_>, tree: &Node, report: &mut Report<'_>) -> Option<Node> {
    let has_hooks = |service: &Entry| service.value.get(PRE_START).is_some();
    if context.compose.is_none() || !tree.get("services")?.entries().iter().any(has_hooks) {
        return None;
    }
    let mut tree = tree.clone();
    let Value::Map(services) = &mut tree.get_mut("services")?.value else { return None };
    let mut all = Vec::new();
    for service in services.iter_mut().filter(|service| has_hooks(service)) {
        all.extend(report.only_if(context.needs(service), |report| jobs(context, service, report)));
    }
    services.extend(all);
    Some(tree)
}

/// Returns the jobs of a service, and lets the service wait for them.
fn jobs(context: &Context<'_>, service: &mut Entry, report: &mut Report<'_>) -> Vec<Entry> {
    let path = format!("services.{}.{PRE_START}", service.key);
    let Some(hooks) = service.value.take(PRE_START).map(|entry| entry.value) else { return Vec::new() };
    let mut all = Vec::new();
    for (index, item) in report.list(&path, &hooks).iter().enumerate() {
        let mut own = Node { place: item.place, value: Value::Map(report.any_map(&path, item).to_vec()) };
        if let Some(entry) = own.take("per_replica")
            && report.boolean(&format!("{path}.per_replica"), &entry.value) == Some(true)
        {
            report.error(entry.place, format!("{path}.per_replica is not supported, as in Compose; remove it"));
        }
        for entry in OF_SERVICE.iter().filter_map(|key| own.take(key)) {
            report.error(entry.place, format!("{path}: a hook has no {}; set it in the service", entry.key));
        }
        let key = hook_key(&service.key, index);
        let job = merge::service(merge::service(inherited(context, service), own), duties(service, item.place));
        all.push(Entry { key: key.clone(), place: item.place, value: job });
        // The next hook inherits this dependency.
        let completed = map([(key, map([("condition", text_value("service_completed_successfully"))]))]);
        add(service, item.place, map([("depends_on", completed)]));
    }
    if !all.is_empty() {
        let hash = text_value(short_hash(&outline(&hooks)));
        add(service, hooks.place, map([("labels", map([(HASH_LABEL, hash)]))]));
    }
    all
}

fn inherited(context: &Context<'_>, service: &Entry) -> Node {
    let mut job = service.value.clone();
    for key in OF_SERVICE.iter().chain(&NOT_INHERITED) {
        job.take(key);
    }
    let mut settings = Vec::new();
    if job.get("image").is_none() && service.value.get("build").is_some() {
        settings.push(("image", text_value(build::default_image(context, &service.key))));
    }
    // Aliases and addresses stay with the service.
    if let Some(networks) = service.value.get("networks") {
        let names = networks.entries().iter().map(|entry| entry.key.as_str());
        settings.push(("networks", list(names.chain(networks.items().iter().filter_map(Node::scalar)), text_value)));
    }
    merge::service(job, at(service.place, map(settings)))
}

/// Returns the settings that make a job run once, after its service's dependencies and with its volumes.
fn duties(service: &Entry, place: Position) -> Node {
    let of_deploy = |key: &str| service.value.get("deploy")?.get(key)?.scalar();
    let mut settings = vec![
        ("labels", map([(HOOK_LABEL, text_value(PRE_START))])),
        ("volumes_from", list([&service.key], text_value)),
        ("healthcheck", map([("disable", Value::Bool(true))])),
    ];
    if of_deploy("mode").is_some_and(|mode| mode.starts_with("global")) {
        settings.push(("deploy", map([("mode", text_value("global-job"))])));
    } else if of_deploy("replicas").or_else(|| service.value.get("scale")?.scalar()) == Some("0") {
        settings.push(("scale", number(0)));
    }
    let mut node = at(place, map(settings));
    if let Value::Map(entries) = &mut node.value {
        let is_copied = |entry: &&Entry| ["depends_on", "links", "profiles"].contains(&entry.key.as_str());
        entries.extend(service.value.entries().iter().filter(is_copied).cloned());
    }
    node
}

fn add(service: &mut Entry, place: Position, settings: Value) {
    service.value = merge::service(service.value.clone(), at(place, settings));
}

/// Gives a value, and everything in it, a position for messages.
fn at(place: Position, mut value: Value) -> Node {
    match &mut value {
        Value::List(items) => items.iter_mut().for_each(|item| *item = at(place, item.value.clone())),
        Value::Map(entries) => {
            entries
                .iter_mut()
                .for_each(|entry| (entry.place, entry.value) = (place, at(place, entry.value.value.clone())));
        }
        _ => {}
    }
    Node { place, value }
}

/// Returns a text that differs for nodes with different content, wherever they are in their files.
fn outline(node: &Node) -> String {
    let mut parts =
        Vec::from_iter(node.entries().iter().map(|entry| format!("{:?}:{}", entry.key, outline(&entry.value))));
    parts.sort();
    parts.extend(node.items().iter().map(outline));
    parts.extend(node.scalar().map(|text| format!("{text:?}")));
    parts.extend((node.value == Value::Bool(true)).then(|| "true".to_owned()));
    format!("[{}]", parts.join(","))
}
