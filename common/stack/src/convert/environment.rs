//! Reads the environment variables of a service, from the compose file and from separate files.

use std::collections::BTreeMap;

use rswarm_types::PayloadId;
use rswarm_types::command::NewPayload;
use rswarm_types::parse::parse_env_file;
use rswarm_types::payload::{Content, PayloadKind, PayloadSpec, is_sops};
use rswarm_types::sort::SortExt;
use rswarm_types::spec::{AsEnv, FileRef};

use super::Context;
use super::service::Origins;
use crate::report::{Opened, Report};
use crate::tree::{Entry, Node, Position, Value};

/// A file of variables that SOPS has encrypted. It becomes a secret, which only the managers can decrypt.
pub struct Encrypted {
    /// The path as the compose file has it.
    pub path: String,
    pub is_raw: bool,
    text: String,
}

impl Encrypted {
    /// Returns the secret with the file, and a service's reference to it.
    pub fn secret(self, context: &Context<'_>) -> (NewPayload, FileRef) {
        let (full, root) = (context.file(&self.path).full, context.file(".").full);
        let name = context.secret_for("env", full.strip_prefix(root).unwrap_or(self.path.as_ref()));
        let file =
            FileRef { env: Some(AsEnv::File { is_raw: self.is_raw }), ..FileRef::new(PayloadKind::Secret, &name) };
        let spec = PayloadSpec { kind: PayloadKind::Secret, name, labels: context.labelled(BTreeMap::new()) };
        let content = Content { bytes: self.text.into_bytes().into(), is_template: false };
        (NewPayload { id: PayloadId::default(), spec, content }, file)
    }
}

/// Returns the variables as `KEY=VALUE`, sorted, and the encrypted files with further ones.
///
/// Variables in `environment` override those from `env_file`. A variable without a value gets the one from the caller's
/// environment, if it exists there. An empty value counts as a value.
pub fn environment(
    context: &Context<'_>,
    service: &Entry,
    origins: &mut Origins,
    report: &mut Report<'_>,
) -> (Vec<String>, Vec<Encrypted>) {
    let mut variables: BTreeMap<String, Option<String>> = BTreeMap::new();
    let (of_files, encrypted) = files(context, service, "env_file", report);
    for variable in of_files {
        if let Some((key, value)) = variable.split_once('=') {
            variables.insert(key.into(), Some(value.into()));
        }
    }
    if let Some(node) = service.value.get("environment") {
        let path = format!("services.{}.environment", service.key);
        for pair in report.pairs(&path, node) {
            if pair.key.is_empty() {
                report.error(pair.place, format!("{path} contains a variable without a name"));
            }
            origins.add("env", &format!("\"{}\"", pair.key), pair.place);
            let value = pair.value.or_else(|| context.env.get(&pair.key).cloned());
            variables.insert(pair.key, value);
        }
    }
    let joined = variables.into_iter().map(|(key, value)| match value {
        Some(value) => format!("{key}={value}"),
        None => key,
    });
    let mut joined: Vec<String> = joined.collect();
    joined.order();
    (joined, encrypted)
}

/// Returns the labels from the files that `label_file` names.
pub fn label_files(service: &Entry, context: &Context<'_>, report: &mut Report<'_>) -> BTreeMap<String, String> {
    let (lines, _) = files(context, service, "label_file", report);
    lines.iter().filter_map(|line| line.split_once('=')).map(|(key, value)| (key.into(), value.into())).collect()
}

/// A file that a service refers to.
struct Named {
    place: Position,
    path: String,
    is_required: bool,
    is_raw: bool,
}

fn named(path: &str, node: &Node, report: &mut Report<'_>) -> Vec<Named> {
    let items = match &node.value {
        Value::List(items) => items.as_slice(),
        _ => std::slice::from_ref(node),
    };
    let mut named = Vec::new();
    for item in items {
        let (name, required) = match &item.value {
            Value::Map(_) => {
                report.map(path, item, &["path", "required", "format"]);
                (item.get("path").unwrap_or(item), item.get("required"))
            }
            _ => (item, None),
        };
        let is_required = required.is_none_or(|node| report.boolean(&format!("{path}.required"), node) != Some(false));
        let is_raw = item.get("format").and_then(Node::scalar) == Some("raw");
        match report.text(path, name) {
            Some(text) if text.is_empty() => {
                report.error(name.place, format!("{path} is empty; expected the path of a file"))
            }
            Some(text) => named.push(Named { place: name.place, path: text, is_required, is_raw }),
            None => {}
        }
    }
    named
}

/// Returns the `KEY=VALUE` lines of all files that `key` names, in order, and the encrypted files.
fn files(context: &Context<'_>, service: &Entry, key: &str, report: &mut Report<'_>) -> (Vec<String>, Vec<Encrypted>) {
    let Some(node) = service.value.get(key) else { return Default::default() };
    let path = format!("services.{}.{key}", service.key);
    let lookup = |key: &str| context.env.get(key).cloned();
    let (mut variables, mut encrypted) = (Vec::<String>::new(), Vec::<Encrypted>::new());
    for Named { place, path: name, is_required, is_raw } in named(&path, node, report) {
        let file = context.file(&name);
        let opened = match report.read_file(&file.shown, &file.full) {
            Ok(Some(opened)) => opened,
            Ok(None) => continue,
            Err(error) if !is_required && error.kind() == std::io::ErrorKind::NotFound => continue,
            Err(error) => {
                report.error(place, format!("{path}: cannot read {}: {error}", file.shown.display()));
                continue;
            }
        };
        let is_raw = is_raw || context.compose.is_none();
        if key == "env_file" && is_sops(opened.text.as_bytes()) {
            // The names are not encrypted, so this file can override the earlier ones here.
            let names = Vec::from_iter(crate::dotenv::statements(&opened.text).into_iter().map(|(name, _)| name));
            variables.retain(|line| !names.iter().any(|name| line.split('=').next() == Some(name)));
            encrypted.retain(|earlier| context.file(&earlier.path).full != file.full);
            encrypted.push(Encrypted { path: name, is_raw, text: opened.text });
            continue;
        }
        if !is_raw {
            let earlier = variables.iter().filter_map(|line| line.split_once('='));
            let mut all = earlier.map(|(key, value)| (key.to_owned(), value.to_owned())).collect();
            crate::project::add_variables(Some(opened), context.env, &mut all, report);
            variables = all.iter().map(|(key, value)| format!("{key}={value}")).collect();
            continue;
        }
        match parse_env_file(&opened.text, &lookup) {
            Ok(more) => variables.extend(more),
            Err(error) => {
                let line = opened.text.lines().nth(error.line - 1).unwrap_or_default();
                let column = line.chars().take_while(|c| c.is_whitespace()).count() + 1;
                let place = Position { file: opened.index, line: error.line, column };
                report.error(place, format!("{}; expected KEY=VALUE or KEY", error.problem));
            }
        }
        if context.compose.is_none() {
            note_differences(&opened, report);
        }
    }
    (variables, encrypted)
}

/// Warns about values that `docker compose` would read differently. rswarm reads these files like `docker stack
/// deploy`. There is one warning per kind of difference.
fn note_differences(opened: &Opened, report: &mut Report<'_>) {
    for (index, line) in opened.text.lines().enumerate() {
        let Some((name, value)) = line.split_once('=').filter(|_| !line.trim_start().starts_with('#')) else {
            continue;
        };
        let is_quoted = |quote: char| value.len() > 1 && value.starts_with(quote) && value.trim_end().ends_with(quote);
        let what = if is_quoted('"') || is_quoted('\'') {
            "the quotes are"
        } else if value.contains(" #") {
            "the text after # is"
        } else if value.contains("${") {
            "${…} is"
        } else if value.trim() != value {
            "the outer spaces are"
        } else {
            continue;
        };
        let place = Position { file: opened.index, line: index + 1, column: name.chars().count() + 2 };
        let name = name.trim();
        report.warn_once(
            what,
            place,
            &format!("{what} part of the value of {name}, as with docker stack deploy, but not with docker compose"),
        );
    }
}
