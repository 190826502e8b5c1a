//! Merges several files, with the Compose Specification's rules for each key. Later files override earlier ones.

use std::collections::BTreeSet;
use std::net::IpAddr;

use rswarm_types::parse::port::parse_host_address;
use rswarm_types::parse::{parse_compose_volume, parse_publish};

use crate::convert::PORTS_MAX;
use crate::tree::{Entry, Node, Position, Value};

/// Merges a file with a later one.
pub fn file(base: Node, over: Node) -> Node {
    merge_keys(base, over, &|key, base, over| match key {
        "services" => merge_keys(base, over, &|_, base, over| service(base, over)),
        "networks" | "volumes" | "secrets" | "configs" => merge_keys(base, over, &|_, base, over| object(base, over)),
        _ => over,
    })
}

/// Merges a service with a later definition. `extends` uses the same rules.
pub fn service(base: Node, over: Node) -> Node {
    merge_keys(base, over, &service_key)
}

/// Removes the markers of `!reset` and `!override`. They are needed only until the last file has been merged.
pub fn settle(node: &mut Node) {
    if let Value::Instead(value) = &mut node.value {
        node.value = std::mem::replace(&mut **value, Value::Null);
    }
    match &mut node.value {
        Value::List(items) => {
            items.retain(|item| item.value != Value::Reset);
            items.iter_mut().for_each(settle);
        }
        Value::Map(entries) => {
            entries.retain(|entry| entry.value.value != Value::Reset);
            entries.iter_mut().for_each(|entry| settle(&mut entry.value));
        }
        _ => {}
    }
}

type Rule<'r> = dyn Fn(&str, Node, Node) -> Node + 'r;

fn replace(_key: &str, _base: Node, over: Node) -> Node {
    over
}

/// Merges two mappings with known keys. Keys in both of them are merged by `rule`. A later key without a value changes
/// nothing.
fn merge_keys(base: Node, over: Node, rule: &Rule<'_>) -> Node {
    merge_maps(base, over, &|key, base, over| match (base.value, over.value) {
        (base_value, Value::Null) if !CLEARED.contains(&key) => Node { place: base.place, value: base_value },
        (base_value, value) => {
            rule(key, Node { place: base.place, value: base_value }, Node { place: over.place, value })
        }
    })
}

/// Keys that a later file can clear by giving them no value.
const CLEARED: [&str; 3] = ["command", "entrypoint", "test"];

/// Merges two mappings. Keys in both of them are merged by `rule`, unless a tag such as `!override` applies. If one of
/// the values is not a mapping, returns the later one.
fn merge_maps(base: Node, over: Node, rule: &Rule<'_>) -> Node {
    let place = over.place;
    let (mut entries, more) = match (base.value, over.value) {
        (Value::Map(entries), Value::Map(more)) => (entries, more),
        (Value::Map(entries), Value::Null) => return Node { place: base.place, value: Value::Map(entries) },
        (_, value) => return Node { place, value },
    };
    for new in more {
        let Some(old) = entries.iter_mut().find(|old| old.key == new.key) else {
            entries.push(new);
            continue;
        };
        let base = std::mem::replace(&mut old.value, Node { place, value: Value::Null });
        let value = match (base.value, new.value.value) {
            (_, value @ (Value::Reset | Value::Instead(_))) | (Value::Reset, value) => {
                Node { place: new.value.place, value }
            }
            // A value with `!override` replaces earlier values, but is merged with later ones.
            (Value::Instead(value), over) => {
                let base = Node { place: base.place, value: *value };
                let merged = rule(&new.key, base, Node { place: new.value.place, value: over });
                Node { place: merged.place, value: Value::Instead(Box::new(merged.value)) }
            }
            (value, over) => {
                rule(&new.key, Node { place: base.place, value }, Node { place: new.value.place, value: over })
            }
        };
        *old = Entry { key: new.key, place: new.place, value };
    }
    Node { place, value: Value::Map(entries) }
}

fn service_key(key: &str, base: Node, over: Node) -> Node {
    match key {
        "environment" | "labels" | "sysctls" | "annotations" => pairs(base, over),
        "networks" => merge_keys(names_as_map(base), names_as_map(over), &|_, base, over| deep(base, over)),
        "depends_on" => merge_keys(names_as_map(base), names_as_map(over), &replace),
        "build" => merge_keys(long_build(base), long_build(over), &|key, base, over| match key {
            "args" | "additional_contexts" | "ssh" => pairs(base, over),
            _ => service_key(key, base, over),
        }),
        "healthcheck" => healthcheck(base, over),
        "ulimits" => merge_keys(base, over, &replace),
        "extra_hosts" => append(hosts_as_list(base), hosts_as_list(over)),
        "dns" | "dns_search" | "env_file" | "label_file" | "tmpfs" => append(one_as_list(base), one_as_list(over)),
        "ports" => override_items(base, over, published),
        "volumes" => override_items(base, over, |node| volume_target(node).into_iter().collect()),
        "secrets" | "configs" => override_items(base, over, |node| file_target(node).into_iter().collect()),
        "logging" => logging(base, over),
        "command" | "entrypoint" => over,
        "deploy" => merge_keys(base, over, &|key, base, over| match key {
            "labels" => pairs(base, over),
            _ => deep(base, over),
        }),
        _ => deep(base, over),
    }
}

/// Merges mappings by key, and appends lists. For other values, returns the later one.
fn deep(base: Node, over: Node) -> Node {
    match (&base.value, &over.value) {
        (Value::Map(_), Value::Map(_)) => merge_keys(base, over, &|_, base, over| deep(base, over)),
        (Value::List(_), Value::List(_)) => append(base, over),
        _ => over,
    }
}

/// Merges mappings by key. For other values, including lists, returns the later one.
fn nested(base: Node, over: Node) -> Node {
    merge_keys(base, over, &|_, base, over| nested(base, over))
}

/// Merges mappings whose keys the user chooses, such as `environment`. Each of them can also be a list of `KEY=VALUE`.
fn pairs(base: Node, over: Node) -> Node {
    merge_maps(pairs_as_map(base), pairs_as_map(over), &replace)
}

/// Merges a network, volume, secret or config. If a later file changes whether the object is external, only the name and
/// `x-rswarm` of the earlier definition are kept. An external volume still needs its backups.
fn object(mut base: Node, over: Node) -> Node {
    let is_external = |node: &Node| !matches!(node.get("external").map(|n| &n.value), None | Some(Value::Bool(false)));
    let is_own =
        |node: &Node| node.entries().iter().any(|e| !matches!(e.key.as_str(), "external" | "name" | "x-rswarm"));
    if is_external(&over) || is_external(&base) && is_own(&over) {
        let kept = [base.take("name"), base.take("x-rswarm")];
        base.value = Value::Map(kept.into_iter().flatten().collect());
    }
    merge_keys(base, over, &|key, base, over| match key {
        "labels" | "driver_opts" => pairs(base, over),
        "x-rswarm" => nested(base, over),
        "ipam" => merge_keys(base, over, &|key, base, over| match key {
            "config" => subnets(base, over),
            _ => over,
        }),
        _ => over,
    })
}

/// Returns the subnets of the later file. If an earlier file contains the same subnet, its other settings are kept.
fn subnets(base: Node, over: Node) -> Node {
    let subnet = |node: &Node| node.get("subnet").map(|subnet| subnet.value.clone());
    let Value::List(items) = over.value else { return over };
    let merged = items.into_iter().map(|item| {
        match base.items().iter().find(|old| subnet(old).is_some() && subnet(old) == subnet(&item)) {
            Some(old) => deep(old.clone(), item),
            None => item,
        }
    });
    Node { place: over.place, value: Value::List(merged.collect()) }
}

/// Merges health checks. `disable` in a later file removes an earlier `test`, and the other way round.
fn healthcheck(mut base: Node, over: Node) -> Node {
    if over.get("disable").is_some_and(|node| node.value == Value::Bool(true)) {
        base.take("test");
    } else if over.get("test").is_some() {
        base.take("disable");
    }
    merge_keys(base, over, &replace)
}

/// Merges logging settings. If the drivers differ, the earlier options are dropped, because they belong to the earlier
/// driver.
fn logging(base: Node, over: Node) -> Node {
    let driver = |node: &Node| node.get("driver").map(|d| d.value.clone());
    match (driver(&base), driver(&over)) {
        (Some(a), Some(b)) if a != b => over,
        _ => merge_keys(base, over, &|key, base, over| match key {
            "options" => pairs(base, over),
            _ => over,
        }),
    }
}

/// Appends the items that the list does not contain yet.
fn append(base: Node, over: Node) -> Node {
    match (base.value, over.value) {
        (Value::List(mut items), Value::List(more)) => {
            for item in more {
                if !items.iter().any(|old| is_same(old, &item)) {
                    items.push(item);
                }
            }
            Node { place: over.place, value: Value::List(items) }
        }
        (_, value) => Node { place: over.place, value },
    }
}

/// Returns whether two nodes have the same content. Ignores their positions.
fn is_same(a: &Node, b: &Node) -> bool {
    match (&a.value, &b.value) {
        (Value::List(a), Value::List(b)) => a.len() == b.len() && a.iter().zip(b).all(|(a, b)| is_same(a, b)),
        (Value::Map(a), Value::Map(b)) => {
            a.len() == b.len() && a.iter().zip(b).all(|(a, b)| a.key == b.key && is_same(&a.value, &b.value))
        }
        (a, b) => a == b,
    }
}

/// Appends a list. Removes the earlier items that have the same identity as a later one.
fn override_items<T: Ord>(base: Node, over: Node, identity: impl Fn(&Node) -> Vec<T>) -> Node {
    // The conversion refuses more ports than this.
    let taken: BTreeSet<T> = over.items().iter().flat_map(&identity).take(PORTS_MAX).collect();
    let keep = |item: &Node| taken.is_empty() || !identity(item).iter().any(|id| taken.contains(id));
    let base = match base.value {
        Value::List(items) => Node { place: base.place, value: Value::List(items.into_iter().filter(keep).collect()) },
        _ => base,
    };
    append(base, over)
}

/// Returns the identities of an item in `ports`: the published ports with their protocol and address. If the cluster
/// chooses the published port, the target port is used instead.
fn published(node: &Node) -> Vec<(u16, u16, String, Option<IpAddr>)> {
    let address = node.get("host_ip").and_then(Node::scalar).and_then(|text| parse_host_address(text).ok()?);
    let ports = match &node.value {
        Value::Map(_) => {
            let part = |key| node.get(key).and_then(Node::scalar).unwrap_or_default();
            let protocol = Some(part("protocol")).filter(|p| !p.is_empty()).unwrap_or("tcp");
            parse_publish(&format!("{}:{}/{protocol}", part("published"), part("target")))
        }
        _ => parse_publish(node.scalar().unwrap_or_default()),
    };
    let of = |port: rswarm_types::spec::PortConfig| {
        let target = if port.published == 0 { port.target } else { 0 };
        // As in Compose, a port on 0.0.0.0 replaces the same port without an address.
        let address = port.address.or(address).filter(|address| *address != std::net::Ipv4Addr::UNSPECIFIED);
        (port.published, target, port.protocol.to_string(), address)
    };
    ports.unwrap_or_default().into_iter().map(of).collect()
}

fn volume_target(node: &Node) -> Option<String> {
    match &node.value {
        Value::Text(text) => parse_compose_volume(text).ok().map(|volume| volume.mount.target),
        _ => node.get("target").and_then(Node::scalar).map(str::to_owned),
    }
}

/// Returns the path of a secret or config in the container.
fn file_target(node: &Node) -> Option<String> {
    let named = node.get("target").or_else(|| node.get("source")).unwrap_or(node);
    named.scalar().map(str::to_owned)
}

/// Converts `build: CONTEXT` to a mapping.
pub fn long_build(node: Node) -> Node {
    let place = node.place;
    match node.value {
        Value::Text(_) => Node { place, value: Value::Map(vec![Entry { key: "context".into(), place, value: node }]) },
        _ => node,
    }
}

/// Converts a list of `KEY=VALUE` to a mapping.
pub fn pairs_as_map(node: Node) -> Node {
    list_as_map(node, |place, text| match text.split_once('=') {
        Some((key, value)) => (key.to_owned(), Node::text(place, value)),
        None => (text.to_owned(), Node { place, value: Value::Null }),
    })
}

/// Converts a list of names to a mapping without values.
fn names_as_map(node: Node) -> Node {
    list_as_map(node, |place, text| (text.to_owned(), Node { place, value: Value::Null }))
}

/// Converts a list of strings to a mapping. Does not change other lists, because the conversion to specs reports them
/// as errors.
fn list_as_map(node: Node, split: impl Fn(Position, &str) -> (String, Node)) -> Node {
    let entries: Option<Vec<Entry>> = match &node.value {
        Value::List(items) => items
            .iter()
            .map(|item| match &item.value {
                Value::Text(text) => {
                    let (key, value) = split(item.place, text);
                    Some(Entry { key, place: item.place, value })
                }
                _ => None,
            })
            .collect(),
        _ => None,
    };
    match entries {
        Some(entries) => Node { place: node.place, value: Value::Map(entries) },
        None => node,
    }
}

fn one_as_list(node: Node) -> Node {
    match node.value {
        Value::Text(_) => Node { place: node.place, value: Value::List(vec![node]) },
        _ => node,
    }
}

/// Converts a mapping of hosts to a list of `HOST=ADDRESS`.
fn hosts_as_list(node: Node) -> Node {
    let items: Option<Vec<Node>> = match &node.value {
        Value::Map(entries) => entries
            .iter()
            .map(|entry| match &entry.value.value {
                Value::Text(address) => Some(Node::text(entry.place, format!("{}={address}", entry.key))),
                _ => None,
            })
            .collect(),
        _ => None,
    };
    match items {
        Some(items) => Node { place: node.place, value: Value::List(items) },
        None => node,
    }
}
