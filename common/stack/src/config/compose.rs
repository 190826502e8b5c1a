//! Gives merged files the names and long forms that scripts read from `docker compose config`, and writes them as JSON.

use std::collections::BTreeSet;
use std::fmt::Write as _;

use rswarm_types::spec::{Mount, MountKind};

use super::{list, map, mount, text_value};
use crate::convert::{Context, volumes};
use crate::report::Report;
use crate::tree::{Entry, Node, Value};

/// Adds the defaults that Compose prints. With `wanted`, keeps only those services and their dependencies.
pub fn normalise(context: &Context<'_>, tree: &mut Node, wanted: &[String], report: &mut Report<'_>) {
    tree.take("version");
    tree.take("name");
    let mut has_default_network = false;
    if let Some(services) = tree.get_mut("services") {
        for service in services.entries_mut() {
            lengthen(context, &mut service.value, report);
            has_default_network |= service.value.get("networks").is_some_and(|all| all.key_place("default").is_some());
        }
        keep(services, wanted);
    }
    if has_default_network {
        add(tree, "networks", map::<&str>([]));
        tree.get_mut("networks").into_iter().for_each(|networks| add(networks, "default", Value::Null));
    }
    for section in tree.entries_mut().iter_mut().filter(|it| ["networks", "volumes"].contains(&it.key.as_str())) {
        for Entry { key, value, .. } in section.value.entries_mut() {
            let is_external = value.get("external").is_some_and(|node| node.value != Value::Bool(false));
            add(value, "name", text_value(if is_external { key.clone() } else { format!("{}_{key}", context.name) }));
        }
    }
    add(tree, "name", text_value(context.name));
    tree.entries_mut().rotate_right(1);
}

fn lengthen(context: &Context<'_>, service: &mut Node, report: &mut Report<'_>) {
    if service.get("network_mode").is_none() {
        add(service, "networks", map([("default", Value::Null)]));
    }
    if let Some(node) = service.get_mut("depends_on") {
        if let Value::List(items) = &node.value {
            node.value = map(items.iter().filter_map(Node::scalar).map(|key| (key, Value::Null)));
        }
        for entry in node.entries_mut() {
            add(&mut entry.value, "condition", text_value("service_started"));
            add(&mut entry.value, "required", Value::Bool(true));
        }
    }
    for port in service.get_mut("ports").into_iter().flat_map(items_mut) {
        if let Some(published) = port.get_mut("published") {
            published.value = text_value(published.scalar().unwrap_or_default());
        }
    }
    if let Some(node) = service.get_mut("volumes") {
        // The conversion has already reported the errors in these mounts.
        let mut mounts = Vec::new();
        report.apart(|report| mounts.extend(node.items().iter().filter_map(|item| volumes::mount("", item, report))));
        node.value = list(mounts, |each| match each.kind {
            MountKind::Bind => {
                mount(Mount { source: context.absolute(&each.source).display().to_string(), ..each }, true)
            }
            _ => mount(each, true),
        });
    }
}

fn items_mut(node: &mut Node) -> &mut [Node] {
    if let Value::List(items) = &mut node.value { items } else { &mut [] }
}

/// Sets a key that a mapping lacks. An empty node becomes a mapping.
fn add(node: &mut Node, key: &str, value: Value) {
    if node.value == Value::Null {
        node.value = Value::Map(Vec::new());
    }
    if node.get(key).is_none() {
        node.take(key);
        let place = node.place;
        if let Value::Map(entries) = &mut node.value {
            entries.push(Entry { key: key.to_owned(), place, value: Node { place, value } });
        }
    }
}

fn keep(services: &mut Node, wanted: &[String]) {
    let (mut open, mut kept) = (wanted.to_vec(), BTreeSet::new());
    while let Some(key) = open.pop() {
        let dependencies = services.get(&key).and_then(|service| service.get("depends_on"));
        if kept.insert(key) {
            open.extend(dependencies.map_or(&[][..], Node::entries).iter().map(|entry| entry.key.clone()));
        }
    }
    if let Value::Map(entries) = &mut services.value {
        entries.retain(|entry| wanted.is_empty() || kept.contains(&entry.key));
    }
}

/// Writes a tree as indented JSON.
pub fn json(node: &Node, depth: usize, out: &mut String) {
    let (brackets, children): (_, Vec<(Option<&str>, &Node)>) = match &node.value {
        Value::List(items) => (['[', ']'], items.iter().map(|item| (None, item)).collect()),
        Value::Map(entries) => (['{', '}'], entries.iter().map(|it| (Some(it.key.as_str()), &it.value)).collect()),
        Value::Bool(is_true) => return out.push_str(&is_true.to_string()),
        // YAML also has numbers such as `0755` and `.inf`, which JSON lacks.
        Value::Number(text) if text.parse::<f64>().is_ok_and(|it| it.is_finite() && it.to_string() == *text) => {
            return out.push_str(text);
        }
        Value::Number(text) | Value::Time(text) | Value::Text(text) => return quote(text, out),
        Value::Null | Value::Broken | Value::Reset | Value::Instead(_) => return out.push_str("null"),
    };
    out.push(brackets[0]);
    for (at, (key, child)) in children.iter().enumerate() {
        out.push_str(if at == 0 { "\n" } else { ",\n" });
        out.push_str(&"  ".repeat(depth + 1));
        if let Some(key) = key {
            quote(key, out);
            out.push_str(": ");
        }
        json(child, depth + 1, out);
    }
    if !children.is_empty() {
        out.push('\n');
        out.push_str(&"  ".repeat(depth));
    }
    out.push(brackets[1]);
}

fn quote(text: &str, out: &mut String) {
    out.push('"');
    for letter in text.chars() {
        match letter {
            '"' | '\\' => out.extend(['\\', letter]),
            // Writing to a string cannot fail.
            _ if letter.is_ascii_control() => drop(write!(out, "\\u{:04x}", u32::from(letter))),
            _ => out.push(letter),
        }
    }
    out.push('"');
}
