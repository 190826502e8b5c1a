//! Rewrites the values that Compose accepts as another spelling of a plain setting, or of no setting at all.

use crate::config::{list, map, text_value};
use crate::tree::{Entry, Node, Value};

/// Places in a project, each with the values that mean its default. `*` is any key or item.
const DEFAULTS: [(&str, &[&str]); 19] = [
    ("services.*.cpu_rt_period", &["0", "0s"]),
    ("services.*.cpu_rt_runtime", &["0", "0s"]),
    ("services.*.deploy.resources.limits.pids", &["-1"]),
    ("services.*.devices.*", &[""]),
    ("services.*.dns", &[""]),
    ("services.*.dns.*", &[""]),
    ("services.*.group_add.*", &[""]),
    ("services.*.logging.options.*", &[""]),
    ("services.*.mac_address", &[""]),
    ("services.*.mem_limit", &["-1"]),
    ("services.*.models", &[""]),
    ("services.*.networks.*.link_local_ips", &[""]),
    ("services.*.networks.*.mac_address", &[""]),
    ("services.*.networks.*.aliases.*", &[""]),
    ("services.*.use_api_socket", &["false"]),
    ("models", &[""]),
    ("networks.*.ipam.driver", &[""]),
    ("networks.*.ipam.config.*.*", &[""]),
    ("networks.*.ipam.config.*", &[""]),
];
/// The values of `network_mode` that name no network.
const MODES: [&str; 5] = ["", "bridge", "default", "host", "none"];

pub fn settle(tree: &mut Node) {
    for (path, values) in DEFAULTS {
        let (parent, last) = path.rsplit_once('.').unwrap_or(("", path));
        let is_default = |node: &Node| word(node).is_some_and(|word| values.contains(&word));
        each(tree, parent, &mut |node| match &mut node.value {
            Value::Map(entries) => entries.retain(|it| !([&*it.key, "*"].contains(&last) && is_default(&it.value))),
            Value::List(items) if last == "*" => items.retain(|item| !is_default(item)),
            _ => {}
        });
    }
    each(tree, "services.*.deploy.restart_policy.condition", &mut |node| match word(node) {
        Some("always" | "unless-stopped") => node.value = text_value("any"),
        Some("no") => node.value = text_value("none"),
        _ => {}
    });
    each(tree, "services.*.platform", &mut |node| {
        if let Some(processor) = node.scalar().filter(|text| !["", "linux"].contains(text) && !text.contains('/')) {
            node.value = text_value(format!("linux/{processor}"));
        }
    });
    for path in ["services.*.environment.*", "services.*.labels.*", "services.*.build.args.*"] {
        each(tree, path, &mut |node| {
            if let Value::Time(text) = &node.value {
                node.value = text_value(text);
            }
        });
    }
    each(tree, "services.*", &mut api_socket);
    each(tree, "services.*.volumes.*", &mut mount);
    each(tree, "networks.*", &mut external_network);
    named_networks(tree);
}

/// Returns a scalar as text, and an empty text for a node without content.
fn word(node: &Node) -> Option<&str> {
    match &node.value {
        Value::Null => Some(""),
        Value::Bool(is_true) => Some(if *is_true { "true" } else { "false" }),
        Value::List(items) if items.is_empty() => Some(""),
        Value::Map(entries) if entries.is_empty() => Some(""),
        _ => node.scalar(),
    }
}

fn each(node: &mut Node, path: &str, change: &mut dyn FnMut(&mut Node)) {
    match (path.split_once('.').unwrap_or((path, "")), &mut node.value) {
        (("", _), _) => change(node),
        (("*", rest), Value::List(items)) => items.iter_mut().for_each(|item| each(item, rest, change)),
        ((key, rest), Value::Map(entries)) => {
            for entry in entries.iter_mut().filter(|entry| key == "*" || entry.key == key) {
                each(&mut entry.value, rest, change);
            }
        }
        _ => {}
    }
}

/// Turns `use_api_socket` into a mount.
fn api_socket(service: &mut Node) {
    const SOCKET: &str = "/var/run/docker.sock";
    let is_on = service.get("use_api_socket").and_then(word) == Some("true");
    let Some(Entry { place, .. }) = is_on.then(|| service.take("use_api_socket")).flatten() else { return };
    let mount = Node { place, value: text_value(format!("{SOCKET}:{SOCKET}")) };
    let volumes = service.take("volumes").map(|entry| entry.value).filter(|own| own.value != Value::Null);
    let volumes = volumes.unwrap_or(Node { place, value: Value::List(Vec::new()) });
    let mut entry = Entry { key: "volumes".into(), place, value: volumes };
    if let Value::List(items) = &mut entry.value.value {
        let is_socket = |item: &Node| {
            let short = item.scalar().and_then(|text| text.split(':').nth(1));
            short.or(item.get("target").and_then(Node::scalar)) == Some(SOCKET)
        };
        items.extend((!items.iter().any(is_socket)).then_some(mount));
    }
    if let Value::Map(entries) = &mut service.value {
        entries.push(entry);
    }
}

/// Removes the settings that Compose ignores for a mount's type.
fn mount(node: &mut Node) {
    let ignored: &[&str] = match node.get("type").and_then(Node::scalar) {
        Some("bind") => &["consistency", "tmpfs", "volume"],
        Some("volume") => &["consistency", "bind", "tmpfs"],
        Some("tmpfs") => &["consistency", "bind", "source", "volume"],
        _ => &[],
    };
    ignored.iter().for_each(|key| drop(node.take(key)));
}

/// Compose reads only the name of an external network.
fn external_network(node: &mut Node) {
    if node.get("external").is_some_and(|value| word(value) != Some("false")) {
        for key in ["attachable", "driver", "driver_opts", "enable_ipv4", "enable_ipv6", "internal", "ipam", "labels"] {
            node.take(key);
        }
    }
}

/// Turns `network_mode: NETWORK` into an external network.
fn named_networks(tree: &mut Node) {
    let mut added: Vec<Entry> = Vec::new();
    each(tree, "services.*", &mut |service| {
        let is_network = |mode: &&str| !MODES.contains(mode) && !mode.contains(':');
        let name = service.get("network_mode").and_then(Node::scalar).filter(is_network).map(str::to_owned);
        let Some(name) = name.filter(|_| service.get("networks").is_none()) else { return };
        let key = format!("network_mode.{name}");
        service.take("networks");
        for entry in service.entries_mut().iter_mut().filter(|entry| entry.key == "network_mode") {
            (entry.key, entry.value.value) = ("networks".into(), list([&key], text_value));
            if added.iter().all(|other| other.key != key) {
                let (place, value) = (entry.place, map([("name", text_value(&name)), ("external", Value::Bool(true))]));
                added.push(Entry { key: key.clone(), place, value: Node { place, value } });
            }
        }
    });
    let Some(place) = added.first().map(|entry| entry.place) else { return };
    added.extend(tree.take("networks").iter().flat_map(|all| all.value.entries().to_vec()));
    if let Value::Map(sections) = &mut tree.value {
        sections.push(Entry { key: "networks".into(), place, value: Node { place, value: Value::Map(added) } });
    }
}
