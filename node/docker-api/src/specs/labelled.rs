//! Keeps the settings of `x-rswarm` that are stored as labels when Docker's client deploys a stack.

use std::collections::BTreeMap;

use rswarm_types::edge::domain;
use rswarm_types::follow::AUTO_UPDATE_LABEL;
use rswarm_types::shell;
use rswarm_types::spec::ServiceSpec;
use serde_json::Value;

/// Each setting consists of this label and those that continue it with a dot.
const SETTINGS: [(&str, &str); 2] = [("domains", domain::LABEL), ("auto_update", AUTO_UPDATE_LABEL)];

/// Returns whether a client has written a spec without looking at the service, as `docker stack deploy` does. Clients
/// that edit the current spec send back `Runtime`, so the labels that they leave out are meant to go.
pub fn is_written_anew(given: &Value) -> bool {
    given["TaskTemplate"]["Runtime"].as_str().is_none_or(str::is_empty)
}

/// Copies each setting of a stack's service that the new spec does not mention, and returns warnings. The user may
/// also have deleted the label from the file, which looks the same.
pub fn keep_labelled(spec: &mut ServiceSpec, now: &ServiceSpec) -> Vec<String> {
    let mut warnings = Vec::new();
    if spec.stack().is_none() {
        return warnings;
    }
    for (setting, start) in SETTINGS {
        let (old, new) = (labels_of(now, start), labels_of(spec, start));
        let missing: Vec<_> = old.iter().filter(|(key, _)| !new.contains_key(*key)).collect();
        if missing.is_empty() {
            continue;
        }
        let name = &now.name;
        if new.is_empty() {
            let flags: String = old.keys().flat_map(|key| [" --label-rm ".to_owned(), shell::word(key)]).collect();
            warnings.push(format!(
                "service {name} keeps its {setting}; to remove this setting: docker service update{flags} {name}"
            ));
            spec.labels.extend(old);
        } else {
            let keys: Vec<&str> = missing.iter().map(|(key, _)| key.as_str()).collect();
            warnings.push(format!(
                "the file's labels replace the {setting} of service {name}, and remove {}",
                keys.join(", ")
            ));
        }
    }
    warnings
}

fn labels_of(spec: &ServiceSpec, start: &str) -> BTreeMap<String, String> {
    let mut labels = spec.labels.clone();
    labels.retain(|key, _| key.strip_prefix(start).is_some_and(|rest| rest.is_empty() || rest.starts_with('.')));
    labels
}
