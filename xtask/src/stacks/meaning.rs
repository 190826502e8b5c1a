//! Compares objects of Docker's API by their meaning: a default value is equal to a missing one, and an id to the name
//! of its object.

use std::collections::{BTreeMap, BTreeSet};

use serde_json::{Value, json};

/// Default values of fields, by the end of the field's path.
const DEFAULTS: [(&str, &str); 22] = [
    (".ContainerSpec.Isolation", "\"default\""),
    (".ContainerSpec.StopGracePeriod", "10000000000"),
    (".DriverConfig.Name", "\"local\""),
    (".EndpointSpec.Mode", "\"vip\""),
    (".LogDriver.Name", "\"json-file\""),
    (".Mode.Replicated.Replicas", "1"),
    (".PublishMode", "\"ingress\""),
    (".Protocol", "\"tcp\""),
    (".RestartPolicy.Condition", "\"any\""),
    (".RestartPolicy.Delay", "5000000000"),
    (".RollbackConfig.FailureAction", "\"pause\""),
    (".RollbackConfig.Monitor", "5000000000"),
    (".RollbackConfig.Order", "\"stop-first\""),
    (".RollbackConfig.Parallelism", "1"),
    (".TaskTemplate.Runtime", "\"container\""),
    (".UpdateConfig.FailureAction", "\"pause\""),
    (".UpdateConfig.Monitor", "5000000000"),
    (".UpdateConfig.Order", "\"stop-first\""),
    (".UpdateConfig.Parallelism", "1"),
    (".IPAM.Driver", "\"default\""),
    (".File.UID", "\"0\""),
    (".File.GID", "\"0\""),
];
/// Fields that are ignored: ids, which differ between clusters and have the name next to them, and versions, which
/// Docker does not have.
const IDS: [&str; 4] = [".SecretID", ".ConfigID", ".Secrets.Version", ".Configs.Version"];
/// Lists whose order matters.
const ORDERED: [&str; 5] = [".Args", ".Command", ".Test", ".Search", ".Nameservers"];

/// Names of a stack's own networks, by id.
pub struct Names(BTreeMap<String, String>);

impl Names {
    /// Collects the names of the inspected networks that the stack has created.
    pub fn of(networks: &[Value], made: &[&str]) -> Self {
        let pair = |network: &Value| Some((network["Id"].as_str()?.to_owned(), network["Name"].as_str()?.to_owned()));
        Self(networks.iter().filter_map(pair).filter(|(_, name)| made.contains(&name.as_str())).collect())
    }
}

/// Returns the items of a list. Docker writes an empty list as `null`, or leaves it out.
pub fn items(list: &Value) -> &[Value] {
    list.as_array().map_or(&[], Vec::as_slice)
}

/// Removes the parts of an image name that are the default.
fn short_image(image: &str) -> &str {
    let image = image.strip_suffix(":latest").unwrap_or(image);
    let image = image.strip_prefix("docker.io/").unwrap_or(image);
    image.strip_prefix("library/").unwrap_or(image)
}

/// Set of lines `PATH = VALUE`, one for each field without a default value.
pub type Meaning = BTreeSet<String>;

/// Returns the meaning of a service's spec.
pub fn service_meaning(spec: &Value, names: &Names) -> Meaning {
    let mut lines = Meaning::new();
    collect("", spec, names, &mut lines);
    lines
}

/// Returns the meaning of a network. Includes only the options and subnets that `wanted` contains.
pub fn network_meaning(network: &Value, wanted: &Value) -> Meaning {
    let mut lines = Meaning::new();
    let names = Names(BTreeMap::new());
    for key in ["Driver", "Internal", "Attachable", "Labels"] {
        collect(&format!(".{key}"), &network[key], &names, &mut lines);
    }
    // The cluster adds its own options and addresses, which are not compared.
    if let Value::Object(options) = &wanted["Options"] {
        for key in options.keys() {
            let value = network["Options"][key].as_str().unwrap_or("missing");
            lines.insert(format!(".Options.{key} = {}", if matches!(value, "" | "true") { "on" } else { value }));
        }
    }
    for place in 0..items(&wanted["IPAM"]["Config"]).len() {
        let subnet = network["IPAM"]["Config"][place]["Subnet"].as_str();
        lines.insert(format!(".IPAM.Subnet = {}", subnet.unwrap_or("missing")));
    }
    lines
}

/// Returns the lines that only one of the two contains.
pub fn difference(found: &Meaning, wanted: &Meaning) -> Vec<String> {
    let more = found.difference(wanted).map(|line| format!("has {line}"));
    more.chain(wanted.difference(found).map(|line| format!("lacks {line}"))).collect()
}

fn collect(path: &str, value: &Value, names: &Names, lines: &mut Meaning) {
    if IDS.iter().any(|id| path.ends_with(id)) {
        return;
    }
    let text = match value {
        Value::Null | Value::Bool(false) => return,
        Value::Number(_) if value == 0 => return,
        Value::String(text) if text.is_empty() => return,
        Value::String(text) if path.ends_with(".Networks.Target") => {
            json!(names.0.get(text).map_or("external", |n| n)).to_string()
        }
        Value::String(text) if path.ends_with(".ContainerSpec.Image") => json!(short_image(text)).to_string(),
        Value::Bool(true) | Value::Number(_) | Value::String(_) => value.to_string(),
        Value::Object(members) => {
            for (key, value) in members {
                collect(&format!("{path}.{key}"), value, names, lines);
            }
            return;
        }
        Value::Array(items) => {
            let is_ordered = ORDERED.iter().any(|name| path.ends_with(name));
            for (place, item) in items.iter().enumerate() {
                let mut inner = Meaning::new();
                collect(path, item, names, &mut inner);
                let inner: Vec<&str> = inner
                    .iter()
                    .map(|line| line.strip_prefix(path).unwrap_or(line).trim_start_matches(" = "))
                    .collect();
                let place = if is_ordered { place.to_string() } else { String::new() };
                lines.insert(format!("{path}[{place}] = {}", inner.join(", ")));
            }
            return;
        }
    };
    if !DEFAULTS.iter().any(|(end, default)| path.ends_with(end) && text == *default) {
        lines.insert(format!("{path} = {text}"));
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn defaults_order_and_ids_make_no_difference() {
        let names = |id: &str| Names::of(&[json!({"Id": id, "Name": "front"})], &["front"]);
        let read = |text: &str, id: &str| service_meaning(&serde_json::from_str(text).unwrap(), &names(id));
        let ours = read(
            r#"{"Name": "web", "EndpointSpec": {"Mode": "vip"}, "TaskTemplate": {"Networks": [{"Target": "a1"}],
                "ContainerSpec": {"Env": ["A=1", "B=2"], "Args": ["x", "y"], "Image": "nginx:latest"}}}"#,
            "a1",
        );
        let docker = read(
            r#"{"Name": "web", "Labels": {}, "TaskTemplate": {"Runtime": "container", "Networks": [{"Target": "b2"}],
                "ContainerSpec": {"Env": ["B=2", "A=1"], "Args": ["x", "y"], "Isolation": "default", "Image": "docker.io/library/nginx"}}}"#,
            "b2",
        );
        assert_eq!(difference(&ours, &docker), [""; 0]);
        let other = read(
            r#"{"Name": "web", "TaskTemplate": {"Networks": [{"Target": "a1"}],
            "ContainerSpec": {"Env": ["A=1", "B=2"], "Args": ["y", "x"], "Image": "nginx"}}}"#,
            "a1",
        );
        assert_eq!(difference(&ours, &other).len(), 4);
    }
}
