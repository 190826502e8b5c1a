//! Converts the secrets and configs of a stack, and the references of its services.

use std::collections::BTreeMap;

use rswarm_types::PayloadId;
use rswarm_types::command::NewPayload;
use rswarm_types::payload::{Content, PayloadKind, PayloadSpec, is_sops};
use rswarm_types::sort::SortExt;
use rswarm_types::spec::{FileRef, OnUpdate};
use rswarm_types::stack::SourceFile;
use rswarm_types::validate;

use super::networks::{external_name, own_name};
use super::{Context, labels};
use crate::report::Report;
use crate::tree::{Entry, Node, Value};

const KEYS: [&str; 9] =
    ["content", "driver", "driver_opts", "environment", "external", "file", "labels", "name", "template_driver"];
/// The keys for the content. Each secret or config of the stack has exactly one of them.
const SOURCES: [&str; 3] = ["content", "environment", "file"];
const REFERENCE_KEYS: [&str; 5] = ["gid", "mode", "source", "target", "uid"];

/// Names of secrets and configs in the cluster, by kind and by their name in the file.
pub type Names = BTreeMap<(PayloadKind, String), String>;

/// Returns the top-level key for a kind.
fn section(kind: PayloadKind) -> &'static str {
    match kind {
        PayloadKind::Secret => "secrets",
        PayloadKind::Config => "configs",
    }
}

/// Reads the top-level keys `secrets` and `configs`. Returns the objects that the stack creates, and the names of all
/// objects, including external ones.
pub fn declared(context: &Context<'_>, tree: &Node, report: &mut Report<'_>) -> (Vec<NewPayload>, Names) {
    let (mut made, mut names) = (Vec::new(), Names::new());
    for kind in [PayloadKind::Secret, PayloadKind::Config] {
        let section = section(kind);
        let Some(node) = tree.get(section) else { continue };
        for entry in report.any_map(section, node) {
            let path = format!("{section}.{}", entry.key);
            let name = if entry.value.value == Value::Null { None } else { external_name(&path, entry, report) };
            let name = name.unwrap_or_else(|| {
                let is_needed = context.needs_object(tree, &[section, "build", super::EXTENSION], &entry.key);
                report.only_if(is_needed, |report| {
                    let new = own(context, &path, kind, entry, report);
                    let name = new.spec.name.clone();
                    // The cluster keeps what it has in place of a content that no service needs, and that is unreadable.
                    made.extend((is_needed || !report.has_errors()).then_some(new));
                    name
                })
            });
            names.insert((kind, entry.key.clone()), name);
        }
    }
    (made, names)
}

/// Removes the secrets that only builds use, so that the cluster never gets them.
pub fn leave_out_build_secrets(context: &Context<'_>, made: &mut Vec<NewPayload>, names: &mut Names) {
    for key in context.build_secrets {
        let Some(name) = names.remove(&(PayloadKind::Secret, key.clone())) else { continue };
        let has_other_key = names.iter().any(|((kind, _), other)| *kind == PayloadKind::Secret && *other == name);
        made.retain(|new| has_other_key || (new.spec.kind, &new.spec.name) != (PayloadKind::Secret, &name));
    }
}

/// Returns the files from which the stack's home can read secrets and configs while it has no managers.
pub fn source_files(context: &Context<'_>, tree: &Node, names: &Names) -> Vec<SourceFile> {
    let Some(home) = context.compose.map(|compose| &compose.home).filter(|home| home.mounts_originals) else {
        return Vec::new();
    };
    let of = |((kind, key), name): (&(PayloadKind, String), &String)| {
        let node = tree.get(section(*kind))?.get(key).filter(|node| node.get("template_driver").is_none())?;
        let path = context.file(node.get("file")?.scalar()?).full.display().to_string();
        Some(SourceFile { kind: *kind, name: name.clone(), node: home.node, path, ..SourceFile::default() })
    };
    names.iter().filter_map(of).collect()
}

fn own(context: &Context<'_>, path: &str, kind: PayloadKind, entry: &Entry, report: &mut Report<'_>) -> NewPayload {
    let node = &entry.value;
    let mut spec = PayloadSpec { kind, name: context.scoped(&entry.key), ..PayloadSpec::default() };
    let mut content = Content::default();
    let mut own_labels = BTreeMap::new();
    let errors = report.error_count();
    let sources: Vec<&str> = SOURCES.into_iter().filter(|key| node.get(key).is_some()).collect();
    if sources.len() != 1 {
        let given = if sources.is_empty() { "no source".into() } else { sources.join(" and ") };
        report.error(entry.place, format!("{path} has {given}; expected one of {}, or external", SOURCES.join(", ")));
    }
    for Entry { key, value, .. } in report.map(path, node, &KEYS) {
        let path = format!("{path}.{key}");
        match key.as_str() {
            "name" => spec.name = own_name(&path, value, report).unwrap_or(spec.name),
            "labels" => own_labels = labels(&path, value, report),
            "content" => content.bytes = report.text(&path, value).unwrap_or_default().into_bytes().into(),
            "environment" => {
                let Some(name) = report.text(&path, value) else { continue };
                match context.env.get(&name).or_else(|| context.for_payloads.get(&name)) {
                    Some(text) => content.bytes = text.as_bytes().into(),
                    None => report.error(value.place, format!("{path}: variable {name} is not set")),
                }
            }
            "file" => {
                let Some(name) = report.text(&path, value) else { continue };
                let file = context.file(&name);
                match report.read_bytes(&file.full) {
                    // A shell may have saved the output of `sops` in another encoding.
                    Ok(bytes) => {
                        let encrypted = crate::decode(&bytes).ok().filter(|text| is_sops(text.as_bytes()));
                        content.bytes = encrypted.map_or(bytes, String::into_bytes).into();
                    }
                    Err(error) => {
                        report.error(value.place, format!("{path}: cannot read {}: {error}", file.shown.display()));
                    }
                }
            }
            "template_driver" => match report.text(&path, value).as_deref() {
                Some("golang") => content.is_template = true,
                Some("") | None => {}
                Some(other) => report.error(value.place, format!("{path} is \"{other}\"; expected golang")),
            },
            "driver" => report.error(value.place, format!("{path}: secret drivers are not supported")),
            _ => {}
        }
    }
    spec.labels = context.labelled(own_labels);
    if rswarm_types::source::hidden_keys(&content.bytes).is_some_and(|keys| !keys.contains(&entry.key.as_str())) {
        report.error(
            entry.place,
            format!("{path} has the hidden value of another secret; write that value in its place"),
        );
    }
    // If the content could not be read, do not report it as empty as well.
    let check = if context.compose.is_some() { validate::project_payload } else { validate::payload };
    let violations = if report.error_count() > errors { Vec::new() } else { check(&spec, &content) };
    for violation in violations {
        let (field, _) = violation.parts();
        let place = match field {
            "name" | "template-driver" => node.key_place(&field.replace('-', "_")),
            "label" => node.key_place("labels"),
            _ => sources.first().and_then(|key| node.key_place(key)),
        };
        report.violation(path, place.unwrap_or(entry.place), &violation);
    }
    NewPayload { id: PayloadId::default(), spec, content }
}

/// Returns the secrets and configs of a service. Each kind is sorted by name, as Docker does.
pub fn files(service: &Entry, names: &Names, report: &mut Report<'_>) -> Vec<FileRef> {
    let mut all = Vec::new();
    for kind in [PayloadKind::Secret, PayloadKind::Config] {
        let section = section(kind);
        let Some(node) = service.value.get(section) else { continue };
        let path = format!("services.{}.{section}", service.key);
        let items = report.list(&path, node);
        let mut files: Vec<FileRef> = items.iter().filter_map(|item| file(&path, kind, item, names, report)).collect();
        files.order_by(|a, b| a.source.cmp(&b.source));
        all.extend(files);
    }
    all
}

fn file(path: &str, kind: PayloadKind, item: &Node, names: &Names, report: &mut Report<'_>) -> Option<FileRef> {
    let is_long = matches!(item.value, Value::Map(_));
    let source = if is_long { item.get("source") } else { Some(item) };
    let Some(source) = source else {
        report.error(item.place, format!("{path}: an item has no source"));
        return None;
    };
    let key = report.text(path, source)?;
    let Some(name) = names.get(&(kind, key.clone())) else {
        let section = section(kind);
        report.error(
            source.place,
            format!("{path}: undefined {kind} \"{key}\"; declare it under the top-level {section}"),
        );
        return None;
    };
    let mut file = FileRef { target: key, ..FileRef::new(kind, name) };
    if !is_long {
        return Some(file);
    }
    let mut on_update = OnUpdate::default();
    for Entry { key, value, .. } in report.map(path, item, &REFERENCE_KEYS) {
        let path = format!("{path}.{key}");
        let number = |report: &mut Report<'_>| {
            let number = report.count(&path, value)?;
            let id = u32::try_from(number).ok();
            if id.is_none() {
                report.error(value.place, format!("{path} is {number}; the maximum is {}", u32::MAX));
            }
            id
        };
        match key.as_str() {
            "target" => file.target = report.text(&path, value).filter(|t| !t.is_empty()).unwrap_or(file.target),
            "uid" => file.uid = number(report).unwrap_or_default(),
            "gid" => file.gid = number(report).unwrap_or_default(),
            "mode" => file.mode = report.mode(&path, value).unwrap_or(file.mode),
            super::EXTENSION => {
                for Entry { key, value, .. } in report.map(&path, value, &["env", "on_update"]) {
                    let path = format!("{path}.{key}");
                    match key.as_str() {
                        "env" => file.env = report.choice(&path, value),
                        _ => on_update = report.choice(&path, value).unwrap_or_default(),
                    }
                }
            }
            _ => {}
        }
    }
    Some(FileRef { on_update, ..file })
}
