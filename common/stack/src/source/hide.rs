//! Chooses the variables that a source keeps, and removes the content of secrets from them and from its files.

use std::collections::{BTreeMap, BTreeSet};

use rswarm_types::payload::{PayloadKind, is_sops};
use rswarm_types::source::{HIDDEN, RARE_BYTES_MIN, StackSource, hidden};

use super::edit::{document, names_below, names_in, replace_scalar, replace_statement};
use crate::project::Project;
use crate::tree::{Entry, Node};
use crate::{Input, Stack, decode, dotenv};

/// The file of a config is kept up to this size, in bytes. The config itself has the content anyway.
const CONFIG_BYTES_MAX: usize = 32 << 10;

/// The keys of the secrets that each file or variable supplies.
type Supplies = BTreeMap<String, Vec<String>>;

fn section<'a>(tree: &'a Node, name: &str) -> &'a [Entry] {
    tree.get(name).map_or(&[], Node::entries)
}

fn text<'a>(entry: &'a Entry, key: &str) -> Option<&'a str> {
    entry.value.get(key)?.scalar()
}

/// Returns whether the text is one variable without a default, such as `${KEY}` or `${KEY:?missing}`.
fn is_variable(text: &str) -> bool {
    let name = text.strip_prefix("${").and_then(|rest| rest.strip_suffix('}')).filter(|inner| !inner.contains('}'));
    let name = name
        .and_then(|inner| inner.split('?').next())
        .map(|name| name.trim_end_matches(':'))
        .or(text.strip_prefix('$'));
    name.is_some_and(|name| names_in(text) == [name])
}

/// Returns the files that secrets and configs come from.
pub fn payload_files(source: &StackSource, project: &Project, input: &Input<'_>) -> Vec<String> {
    let entries = ["secrets", "configs"].into_iter().flat_map(|name| section(&project.tree, name));
    entries
        .filter_map(|entry| text(entry, "file"))
        .map(|path| super::key(source, project.context(input).absolute(path)))
        .collect()
}

pub fn secrets(source: &mut StackSource, project: &Project, input: &Input<'_>, stack: &Stack) {
    let (mut files, mut variables) = (Supplies::new(), Supplies::new());
    let mut used: BTreeSet<String> =
        ["COMPOSE_PROFILES", "COMPOSE_PROJECT_NAME", crate::COMPATIBILITY].map(str::to_owned).into();
    for (name, is_secret) in [("secrets", true), ("configs", false)] {
        for entry in section(&project.tree, name) {
            if let Some(path) =
                text(entry, "file").map(|path| super::key(source, project.context(input).absolute(path)))
            {
                let is_plain = source
                    .files
                    .get(&path)
                    .is_some_and(|bytes| bytes.len() <= CONFIG_BYTES_MAX && str::from_utf8(bytes).is_ok());
                let keys = files.entry(path).or_default();
                keys.extend((is_secret || !is_plain || !keys.is_empty()).then(|| entry.key.clone()));
            }
            used.extend(text(entry, "environment").map(str::to_owned));
            if let Some(name) = text(entry, "environment").filter(|_| is_secret) {
                variables.entry(name.into()).or_default().push(entry.key.clone());
            }
        }
    }
    let mut lists = Vec::new();
    for (path, bytes) in &mut source.files {
        match (files.get(path), decode(bytes)) {
            (Some(keys), _) if !keys.is_empty() => *bytes = hidden(keys).into_bytes(),
            // Each line counts for the file's MAC, and none is readable.
            (None, Ok(content)) if is_sops(content.as_bytes()) => *bytes = content.into_bytes(),
            (None, Ok(content)) => match document(&content) {
                Some(tree) => {
                    names_below(&tree, &mut used);
                    *bytes = without_contents(content, &tree, project, &mut variables).into_bytes();
                }
                None => lists.push((bytes, content)),
            },
            (None, Err(_)) => bytes.clear(),
            _ => {}
        }
    }
    let containers = || stack.services.iter().map(|spec| &spec.task.container);
    let lines: BTreeSet<(&str, &str)> = containers()
        .flat_map(|own| own.env.iter().chain(own.hooks.iter().flat_map(|hook| &hook.env)))
        .filter_map(|line| line.split_once('='))
        .collect();
    let passed: BTreeSet<&str> = lines
        .iter()
        .map(|(name, _)| *name)
        .chain(containers().flat_map(|own| own.labels.keys()).map(String::as_str))
        .collect();
    // A value can consist of earlier variables.
    for (_, content) in lists.iter().cycle().take(lists.len() * lists.len().min(4)) {
        for (name, range) in dotenv::statements(content).into_iter().rev() {
            let is_needed = used.contains(&name) || passed.contains(name.as_str());
            for inner in names_in(&content[range]).into_iter().filter(|_| is_needed) {
                used.insert(inner.into());
                if let Some(keys) = variables.get(&name).cloned() {
                    variables.entry(inner.into()).or_insert(keys);
                }
            }
        }
    }
    for (bytes, content) in lists {
        // Other stacks may share the file, so their variables and all comments stay out.
        let needed = dotenv::statements(&content)
            .into_iter()
            .filter(|(name, _)| used.contains(name) || passed.contains(name.as_str()));
        let bare = content.lines().filter(|line| passed.contains(line.trim()));
        let content: String =
            bare.chain(needed.map(|(_, range)| &content[range])).flat_map(|line| [line, "\n"]).collect();
        let placeholder = |name: &str| {
            let keys = variables.get(name)?;
            let (_, range) = dotenv::statements(&content).into_iter().rfind(|(own, _)| own == name)?;
            Some(hidden(keys) + &references(&content[range], project))
        };
        *bytes = replace_statement(&content, &placeholder).into_bytes();
    }
    for (name, value) in input
        .env
        .iter()
        .filter(|(name, value)| used.contains(*name) || lines.contains(&(name.as_str(), value.as_str())))
    {
        source.variables.insert(name.clone(), variables.get(name).map_or_else(|| value.clone(), |keys| hidden(keys)));
    }
    hide_repeats(source, stack);
}

/// Replaces the `content` of the secrets in one compose file, and notes the variables in it.
fn without_contents(mut content: String, tree: &Node, project: &Project, variables: &mut Supplies) -> String {
    let mut places = BTreeMap::<_, Vec<String>>::new();
    for entry in section(tree, "secrets") {
        let Some((node, written)) = entry.value.get("content").zip(text(entry, "content")) else { continue };
        names_in(written)
            .into_iter()
            .for_each(|name| variables.entry(name.into()).or_default().push(entry.key.clone()));
        if !is_variable(written.trim()) {
            places.entry((node.place, references(written, project))).or_default().push(entry.key.clone());
        }
    }
    for ((place, names), keys) in places.into_iter().rev() {
        // An empty file fails the final comparison, so nothing is kept.
        content = replace_scalar(&content, place, &(hidden(&keys) + &names)).unwrap_or_default();
    }
    content
}

/// Returns the variables in a secret's text. They stay behind its placeholder, so that a new value cannot miss it.
fn references(text: &str, project: &Project) -> String {
    names_in(text).into_iter().filter(|name| project.env.contains_key(*name)).flat_map(|name| ["$", name]).collect()
}

fn hide_repeats(source: &mut StackSource, stack: &Stack) {
    let stored = stack.payloads.iter().filter(|one| one.spec.kind == PayloadKind::Secret).map(|one| &one.content);
    let secrets = stored.chain(stack.builds.iter().flat_map(|build| build.secrets.values()));
    for secret in secrets
        .filter_map(|content| str::from_utf8(&content.bytes).ok().filter(|text| !text.starts_with(HIDDEN)))
        .filter(|text| !is_sops(text.as_bytes()))
        .map(str::trim)
        .filter(|text| text.len() >= RARE_BYTES_MIN)
    {
        source.variables.values_mut().for_each(|value| *value = value.replace(secret, &hidden(&[])));
        for bytes in source.files.values_mut() {
            *bytes = String::from_utf8_lossy(bytes).replace(secret, &hidden(&[])).into_bytes();
        }
    }
}
