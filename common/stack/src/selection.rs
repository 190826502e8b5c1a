//! Finds the parts of a project that a command needs. As in Compose, the other parts may lack their files and variables.

use std::collections::BTreeSet;

use crate::tree::Node;

/// The keys under which a service names other services.
const REFERENCES: [&str; 6] = ["depends_on", "ipc", "links", "network_mode", "pid", "volumes_from"];

/// Returns the selected services, and those that they need to be built and to run.
pub fn needed(services: &Node, selected: &[String]) -> BTreeSet<String> {
    let (mut open, mut all) = (Vec::from_iter(selected.iter().map(String::as_str)), BTreeSet::new());
    while let Some(key) = open.pop() {
        let Some(service) = services.get(key).filter(|_| all.insert(key.to_owned())) else { continue };
        // Another service may build this one's image.
        let image = service.get("image").and_then(Node::scalar).filter(|_| service.get("build").is_none());
        let builds_it =
            |other: &Node| other.get("build").is_some() && other.get("image").and_then(Node::scalar) == image;
        let builders = services.entries().iter().filter(|other| image.is_some() && builds_it(&other.value));
        open.extend(builders.map(|other| other.key.as_str()));
        let contexts = service.get("build").and_then(|build| build.get("additional_contexts"));
        let references = REFERENCES.iter().filter_map(|key| service.get(key)).chain(contexts);
        // The name may have a prefix such as `service:`, or an alias or a mode after it.
        open.extend(references.flat_map(words).flat_map(|word| word.split([':', '='])));
    }
    all
}

/// Returns whether one of these settings of a service may refer to the top-level object with this key.
pub fn mentions(service: &Node, settings: &[&str], key: &str) -> bool {
    let has_key = |word: &str| {
        word == key || word.split(|c: char| !c.is_alphanumeric() && !"._-".contains(c)).any(|name| name == key)
    };
    settings.iter().filter_map(|setting| service.get(setting)).flat_map(words).any(has_key)
}

/// Returns the keys of the secrets that only builds use. Services of all profiles count.
pub fn build_secrets(tree: &Node) -> BTreeSet<String> {
    let services = || tree.get("services").map_or(&[][..], Node::entries).iter().map(|service| &service.value);
    let of_builds = services().filter_map(|service| service.get("build")?.get("secrets")).flat_map(Node::items);
    let keys = of_builds.filter_map(|item| item.get("source").unwrap_or(item).scalar());
    let is_mounted = |service: &Node, key: &str| {
        let items = service.get("secrets").map_or(&[][..], Node::items);
        items.iter().any(|item| item.get("source").unwrap_or(item).scalar() == Some(key))
    };
    // A domain names secrets for its certificate and its logins.
    let is_of_domain = |service: &Node, key| service.get("x-rswarm").is_some_and(|own| mentions(own, &["domain"], key));
    keys.filter(|key| !services().any(|own| is_mounted(own, key) || is_of_domain(own, key)))
        .map(str::to_owned)
        .collect()
}

/// Returns the keys of a mapping, and all scalars in a node.
fn words(node: &Node) -> Vec<&str> {
    node.entries().iter().map(|entry| entry.key.as_str()).chain(node.texts()).collect()
}
