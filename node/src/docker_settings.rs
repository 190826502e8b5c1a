//! Converts the settings of Docker's daemon to lines of `config.toml`, for `rswarm import --from FILE`.

use std::collections::BTreeMap;

use rswarm_options::Converted;
use rswarm_types::sort::CollectExt;
use serde_json::{Map, Value};

use crate::options::{CONFIG_FILE, ConfigProblem, check_config};

/// Docker's settings that are never copied, each with the reason or the alternative in rswarm.
const NOT_COPIED: [(&str, &str); 13] = [
    ("bip", "rswarm chooses a free subnet for the network bridge"),
    ("cgroup-parent", "each daemon needs its own"),
    ("data-root", "each daemon needs its own folder, which is data-dir in rswarm"),
    ("default-address-pools", "the pools of the cluster are set with: rswarm init --default-addr-pool"),
    ("exec-opts", "rswarm always manages cgroups itself"),
    ("hosts", "Docker's daemon uses these addresses"),
    ("live-restore", "containers always keep running while rswarm restarts"),
    ("registry-mirrors", "rswarm reads the mirrors of containerd, in /etc/containerd/certs.d/docker.io/hosts.toml"),
    ("storage-driver", "rswarm always uses overlayfs"),
    ("tlscacert", "it belongs to the addresses of Docker's daemon"),
    ("tlscert", "it belongs to the addresses of Docker's daemon"),
    ("tlskey", "it belongs to the addresses of Docker's daemon"),
    ("tlsverify", "it belongs to the addresses of Docker's daemon"),
];

/// Converts the settings that rswarm knows under the same name. `known` is the current content of `config.toml`, whose
/// settings stay.
///
/// # Errors
/// Returns the first problem in `known`.
pub fn convert_docker_settings(given: &Map<String, Value>, known: &str) -> Result<Converted, String> {
    check_config(known).map_err(|why| why.to_string())?;
    let mut converted = Converted::default();
    // Sort the settings by name, so that `log-driver` comes before `log-opts`.
    for (key, value) in given.iter().collect_tree::<BTreeMap<_, _>>() {
        let (name, value) = match (key.as_str(), value) {
            ("debug", Value::Bool(true)) => ("log-level", Value::from("debug")),
            ("log-level", Value::String(level)) if level == "fatal" => ("log-level", Value::from("error")),
            ("log-opts", Value::Object(options)) => ("log-opts", texts(options)),
            (name, value) => (name, value.clone()),
        };
        let added = format!("{name} = {}", toml(&value));
        let check =
            |more: &str, text: &str| check_config(&format!("{added}\n{more}\n{}\n{text}", converted.lines.join("\n")));
        // Some log drivers, such as gelf, are only valid together with their options, which come next.
        let options = given.get("log-opts").and_then(Value::as_object).filter(|_| name == "log-driver");
        let options = options.map(|options| format!("log-opts = {}", toml(&texts(options))));
        let with = |text: &str| match (check("", text), &options) {
            (Err(ConfigProblem::Value(_)), Some(options)) => check(options, text),
            (alone, _) => alone,
        };
        let why = match NOT_COPIED.iter().find(|(other, _)| *other == name) {
            Some((_, why)) => (*why).to_owned(),
            None => match (with(""), with(known)) {
                (Ok(()), Ok(())) => {
                    converted.lines.push(added);
                    continue;
                }
                (Ok(()), Err(ConfigProblem::Key(_))) => format!("{CONFIG_FILE} already sets it"),
                (Err(ConfigProblem::Key(_)), _) => "rswarm has no such setting".to_owned(),
                (Err(ConfigProblem::Value(why)), _) | (Ok(()), Err(ConfigProblem::Value(why))) => why,
            },
        };
        converted.left_out.push(format!("  {key}: {why}"));
    }
    Ok(converted)
}

/// Converts numbers and booleans to texts, because Docker accepts both for log options.
fn texts(options: &Map<String, Value>) -> Value {
    let text = |value: &Value| value.as_str().map_or_else(|| value.to_string(), str::to_owned);
    options.iter().map(|(key, value)| (key.clone(), Value::from(text(value)))).collect::<Map<_, _>>().into()
}

/// Formats a value for TOML, on one line.
fn toml(value: &Value) -> String {
    match value {
        Value::Array(items) => format!("[{}]", items.iter().map(toml).collect::<Vec<_>>().join(", ")),
        Value::Object(fields) => {
            let fields = fields.iter().map(|(key, value)| format!("{} = {}", Value::from(key.as_str()), toml(value)));
            format!("{{ {} }}", fields.collect::<Vec<_>>().join(", "))
        }
        // TOML has the same escape sequences as JSON.
        other => other.to_string(),
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn converted(json: &str, known: &str) -> Converted {
        convert_docker_settings(&serde_json::from_str(json).unwrap(), known).unwrap()
    }

    #[test]
    fn docker_settings_are_converted_or_reported() {
        let json = r#"{
            "bip": "10.200.0.1/24", "data-root": "/srv/docker", "debug": true, "experimental": false,
            "insecure-registries": ["registry:5000", "10.0.0.0/8"], "labels": ["zone=a"], "log-driver": "json-file",
            "log-opts": {"max-size": "10m", "max-file": 3}, "no-new-privileges": true, "userns-remap": "default"
        }"#;
        let Converted { lines, left_out } = converted(json, "[log-opts]\nmax-size = \"1m\"\n");
        let expected = [
            "log-level = \"debug\"",
            "insecure-registries = [\"registry:5000\", \"10.0.0.0/8\"]",
            "labels = [\"zone=a\"]",
            "log-driver = \"json-file\"",
            "no-new-privileges = true",
            "userns-remap = \"default\"",
        ];
        assert_eq!(lines, expected);
        let named: Vec<&str> = left_out.iter().filter_map(|text| text.trim().split(':').next()).collect();
        assert_eq!(named, ["bip", "data-root", "experimental", "log-opts"], "{left_out:?}");
        let Converted { lines, .. } = converted(r#"{"log-driver": "json-file", "log-opts": {"max-file": 3}}"#, "");
        assert_eq!(lines, ["log-driver = \"json-file\"", "log-opts = { \"max-file\" = \"3\" }"]);
    }

    #[test]
    fn existing_settings_are_kept_and_invalid_values_are_reported() {
        for (json, known, word) in [
            (r#"{"log-level": "info"}"#, "log-level = \"warn\"", "already sets it"),
            (r#"{"log-driver": "awslogs"}"#, "", "awslogs"),
            (r#"{"insecure-registries": ["http://x"]}"#, "", "http://x"),
        ] {
            let Converted { lines, left_out } = converted(json, known);
            assert!(lines.is_empty() && left_out[0].contains(word), "{lines:?} {left_out:?}");
        }
    }

    #[test]
    fn a_log_driver_comes_with_the_options_that_it_needs() {
        let json = r#"{"log-driver": "gelf", "log-opts": {"gelf-address": "udp://127.0.0.1:12201"}}"#;
        let Converted { lines, left_out } = converted(json, "");
        assert_eq!((lines.len(), left_out), (2, Vec::new()));
        check_config(&lines.join("\n")).unwrap();
        for (json, known) in [(r#"{"log-driver": "gelf"}"#, ""), (json, "[log-opts]\nmax-size = \"1m\"")] {
            assert_eq!(converted(json, known).lines, [""; 0], "{json} {known}");
        }
    }
}
