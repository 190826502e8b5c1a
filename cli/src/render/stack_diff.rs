//! Shows the plan of a deploy: in words for people, and key by key for scripts. The keys have the same names as in
//! `service inspect`.

use rswarm_client::diff::Difference;
use rswarm_client::plan::{Entry, sign};
use rswarm_types::sort::SortExt;
use serde_json::Value;

use crate::visible::visible;

/// Lists that are shown as a whole, because their items mean nothing on their own.
const WHOLE: [&str; 3] = ["Args", "Command", "Test"];

/// Settings for which `service inspect` has no key. Scripts get them in words.
const WITHOUT_KEY: [&str; 8] = [
    "Canaries",
    "One-off job of",
    "Restarts with",
    "Name in the file",
    "Container name",
    "Exposed ports",
    "One container on one host",
    "Runs once for each up",
];

/// Describes a plan in the words of the dashboard.
pub fn words(entries: &[Entry]) -> String {
    let mut lines = Vec::new();
    for entry in entries {
        let effect = if entry.effect.is_empty() { String::new() } else { format!(": {}", entry.effect) };
        lines.push(format!("{} {} {}{effect}", sign(entry.fate), entry.kind, entry.name));
        lines.extend(entry.differences.iter().flat_map(lines_of).map(|line| format!("    {line}")));
        lines.extend(entry.warnings.iter().map(|warning| format!("    warning: {warning}")));
    }
    lines.iter().map(|line| format!("{}\n", visible(line))).collect()
}

fn lines_of(Difference { field, before, after }: &Difference) -> Vec<String> {
    match (&before[..], &after[..]) {
        ([old], [new]) => vec![format!("{field}: {old} -> {new}")],
        ([], _) => after.iter().map(|new| format!("{field}: {new}")).collect(),
        _ => {
            let gone = before.iter().map(|old| format!("{field}: - {old}"));
            gone.chain(after.iter().map(|new| format!("{field}: + {new}"))).collect()
        }
    }
}

/// Describes only what a plan does with tasks.
pub fn effects(entries: &[Entry]) -> String {
    let mut lines = Vec::new();
    for Entry { name, effect, warnings, .. } in entries.iter().filter(|entry| !entry.effect.is_empty()) {
        lines.push(format!("{name}: {effect}"));
        lines.extend(warnings.iter().map(|warning| format!("warning: {name}: {warning}")));
    }
    lines.iter().map(|line| format!("{}\n", visible(line))).collect()
}

/// Replaces ids with names.
pub fn new_names(value: Value, names: &[(String, String)]) -> Value {
    match value {
        Value::String(text) => {
            let name = names.iter().find(|(id, _)| *id == text).map(|(_, name)| name.clone());
            Value::String(name.unwrap_or(text))
        }
        Value::Array(items) => items.into_iter().map(|item| new_names(item, names)).collect(),
        Value::Object(map) => map.into_iter().map(|(key, value)| (key, new_names(value, names))).collect(),
        other => other,
    }
}

/// Describes a new (`+`), removed (`-`) or changed (`~`) service, with the keys that differ. Returns an empty text if
/// nothing differs.
pub fn service_lines(name: &str, before: Option<&Value>, after: Option<&Value>, differences: &[Difference]) -> String {
    let mut lines = Vec::new();
    let sign = match (before, after) {
        (None, _) => '+',
        (_, None) => return format!("- service {name}\n"),
        _ => '~',
    };
    compare("", before.unwrap_or(&Value::Null), after.unwrap_or(&Value::Null), &mut lines);
    // A key can lack a part of its setting, and the exit code must not miss that change.
    let has_keys = !lines.is_empty();
    let unnamed =
        differences.iter().filter(|one| !has_keys || before.is_some() && WITHOUT_KEY.contains(&one.field.as_str()));
    lines.extend(unnamed.flat_map(lines_of));
    if lines.is_empty() {
        return String::new();
    }
    let lines: String = lines.iter().map(|line| format!("    {}\n", visible(line))).collect();
    format!("{sign} service {name}\n{lines}")
}

fn is_empty(value: &Value) -> bool {
    match value {
        Value::Null => true,
        Value::Object(map) => map.values().all(is_empty),
        Value::Array(items) => items.is_empty(),
        _ => false,
    }
}

fn shown(value: &Value) -> String {
    match value {
        Value::String(text) if !text.is_empty() && !text.contains(char::is_whitespace) => text.clone(),
        other => other.to_string(),
    }
}

fn compare(path: &str, before: &Value, after: &Value, lines: &mut Vec<String>) {
    if before == after || (is_empty(before) && is_empty(after)) {
        return;
    }
    let none = Value::Null;
    match (before, after) {
        (Value::Object(_) | Value::Null, Value::Object(_) | Value::Null) => {
            let keys =
                |value: &Value| value.as_object().into_iter().flat_map(|map| map.keys().cloned()).collect::<Vec<_>>();
            let mut all = [keys(before), keys(after)].concat();
            all.order();
            all.dedup();
            for key in all {
                let inner = if path.is_empty() { key.clone() } else { format!("{path}.{key}") };
                compare(&inner, before.get(&key).unwrap_or(&none), after.get(&key).unwrap_or(&none), lines);
            }
        }
        (Value::Array(_) | Value::Null, Value::Array(_) | Value::Null)
            if !WHOLE.iter().any(|name| path.ends_with(&format!(".{name}"))) =>
        {
            let items = |value: &Value| value.as_array().cloned().unwrap_or_default();
            let (old, new) = (items(before), items(after));
            let count = lines.len();
            lines
                .extend(old.iter().filter(|item| !new.contains(item)).map(|item| format!("{path}: - {}", shown(item))));
            lines
                .extend(new.iter().filter(|item| !old.contains(item)).map(|item| format!("{path}: + {}", shown(item))));
            if lines.len() == count {
                lines.push(format!("{path}: {before} -> {after}"));
            }
        }
        (before, after) if is_empty(before) => lines.push(format!("{path}: {}", shown(after))),
        (before, after) if is_empty(after) => lines.push(format!("{path}: {} -> nothing", shown(before))),
        (before, after) => lines.push(format!("{path}: {} -> {}", shown(before), shown(after))),
    }
}

#[cfg(test)]
mod tests {
    use serde_json::json;

    use super::*;

    #[test]
    fn a_plan_in_words_has_effects_and_escapes_the_values() {
        let (before, after) = (vec!["A=1".to_owned()], vec!["A=\n".to_owned()]);
        let entries = [Entry {
            fate: rswarm_types::command::Fate::Updated,
            kind: "service",
            name: "web".into(),
            effect: "Replaces 1 task".into(),
            differences: vec![Difference { field: "Variables".into(), before, after }],
            warnings: vec!["it waits".into()],
        }];
        let expected = "~ service web: Replaces 1 task\n    Variables: A=1 -> A=\\n\n    warning: it waits\n";
        assert_eq!(words(&entries), expected);
        assert_eq!(effects(&entries), "web: Replaces 1 task\nwarning: web: it waits\n");
    }

    #[test]
    fn a_diff_shows_only_the_changed_keys() {
        let before = json!({
            "Name": "web", "Mode": {"Replicated": {"Replicas": 2}},
            "TaskTemplate": {"ContainerSpec": {"Image": "nginx:1", "Env": ["A=1", "B=1"], "Args": ["a"]}, "Networks": [{"Target": "id1"}]},
        });
        let after = json!({
            "Name": "web", "Mode": {"Replicated": {"Replicas": 3}}, "Labels": {},
            "TaskTemplate": {"ContainerSpec": {"Image": "nginx:1", "Env": ["A=2", "B=1"], "Args": ["a", "b c"], "User": "www"}, "Networks": [{"Target": "id1"}]},
        });
        assert_eq!(service_lines("web", Some(&before), Some(&before), &[]), "");
        assert_eq!(
            service_lines("web", Some(&before), Some(&after), &[]),
            "~ service web\n    Mode.Replicated.Replicas: 2 -> 3\n    TaskTemplate.ContainerSpec.Args: [\"a\"] -> [\"a\",\"b c\"]\n    \
             TaskTemplate.ContainerSpec.Env: - A=1\n    TaskTemplate.ContainerSpec.Env: + A=2\n    \
             TaskTemplate.ContainerSpec.User: www\n"
        );
        assert_eq!(service_lines("web", Some(&before), None, &[]), "- service web\n");
        assert!(
            service_lines("web", None, Some(&after), &[])
                .starts_with("+ service web\n    Mode.Replicated.Replicas: 3\n")
        );
        let forged = json!({ "Labels": { "a": "x\u{1b}[1A\u{9b}K" } });
        assert_eq!(service_lines("web", None, Some(&forged), &[]), "+ service web\n    Labels.a: x\\x1b[1A\\u009bK\n");
        let named = new_names(before, &[("id1".into(), "front".into())]);
        assert_eq!(named["TaskTemplate"]["Networks"][0]["Target"], "front");
    }
}
