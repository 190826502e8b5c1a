//! Writes the merged compose files of a stack as one file, with the long syntax that `docker stack config` prints.

use std::fmt::Display;

use rswarm_types::sort::CollectExt;
use rswarm_types::spec::{Mount, MountKind, PortConfig};

use crate::convert::{self, Context, build, container, environment, ports, volumes};
use crate::project::Project;
use crate::report::Report;
use crate::tree::{Entry, Node, Position, Value};

mod compose;
pub mod write;

/// Returns the file's text.
///
/// If `is_interpolated` is set, the variables have been replaced. The function then also reports all errors that a
/// deployment would report. It doubles dollar signs, so that the text can be used as a compose file again.
pub fn text(project: &Project, input: &crate::Input<'_>, is_interpolated: bool, report: &mut Report<'_>) -> String {
    let mut out = String::new();
    write::mapping(&merged(&project.context(input), project.tree.clone(), is_interpolated, report), 0, &mut out);
    out
}

/// Like [`text`], in the form that scripts expect from Compose.
pub fn project_text(
    project: &Project,
    input: &crate::Input<'_>,
    form: crate::ConfigForm<'_>,
    report: &mut Report<'_>,
) -> String {
    report.is_only_printed = true;
    let (mut tree, mut env_files) = (project.tree.clone(), Vec::new());
    if !form.reads_env_files {
        env_files.extend(services_mut(&mut tree).iter_mut().map(|service| service.value.take("env_file")));
    }
    let context = project.context(input);
    let mut tree = report.only_if(form.is_checked, |report| merged(&context, tree, form.is_interpolated, report));
    for (service, files) in services_mut(&mut tree).iter_mut().zip(env_files) {
        if let (Value::Map(entries), Some(mut files)) = (&mut service.value.value, files) {
            if form.is_interpolated {
                escape(&mut files.value);
            }
            entries.push(files);
        }
    }
    let mut out = String::new();
    if form.is_interpolated && form.is_normalised {
        compose::normalise(&context, &mut tree, form.services, report);
    }
    if form.is_json {
        compose::json(&tree, 0, &mut out);
        out.push('\n');
    } else {
        write::mapping(&tree, 0, &mut out);
    }
    out
}

fn services_mut(tree: &mut Node) -> &mut [Entry] {
    tree.get_mut("services").map_or(&mut [], Node::entries_mut)
}

fn merged(context: &Context<'_>, mut tree: Node, is_interpolated: bool, report: &mut Report<'_>) -> Node {
    if is_interpolated {
        let builds = convert::stack(context, &tree, report).builds;
        builds.iter().flat_map(|build| &build.errors).for_each(|error| report.warn(error.to_string()));
        lengthen(context, &mut tree, report);
    }
    tree
}

fn lengthen(context: &Context<'_>, tree: &mut Node, report: &mut Report<'_>) {
    let Value::Map(sections) = &mut tree.value else { return };
    for section in sections {
        match (section.key.as_str(), &mut section.value.value) {
            ("services", Value::Map(services)) => {
                for entry in services {
                    report.only_if(context.needs(entry), |report| service(context, entry, report));
                }
            }
            ("secrets" | "configs", _) => context.folder.anchor_files(&mut section.value),
            _ => {}
        }
        if !section.key.starts_with("x-") {
            escape(&mut section.value);
        }
    }
}

/// Doubles dollar signs, because a single one would start a variable.
pub fn escape(node: &mut Node) {
    match &mut node.value {
        Value::Text(text) => *text = text.replace('$', "$$"),
        Value::List(items) => items.iter_mut().for_each(escape),
        Value::Map(entries) => entries.iter_mut().for_each(|entry| escape(&mut entry.value)),
        _ => {}
    }
}

fn service(context: &Context<'_>, service: &mut Entry, report: &mut Report<'_>) {
    let path = format!("services.{}", service.key);
    let (variables, encrypted) = environment::environment(context, service, &mut Default::default(), report);
    let variables = variables.into_iter().map(|variable| match variable.split_once('=') {
        Some((key, value)) => (key.to_owned(), text_value(value)),
        None => (variable, Value::Null),
    });
    let labels = environment::label_files(service, context, report);
    let own = service.value.get("labels").map(|node| report.pairs(&format!("{path}.labels"), node)).unwrap_or_default();
    let own = own.into_iter().map(|pair| (pair.key, pair.value.unwrap_or_default()));
    let labels: std::collections::BTreeMap<String, String> = labels.into_iter().chain(own).collect_tree();
    let labels = labels.into_iter().map(|(key, value)| (key, Value::Text(value)));
    replace(&mut service.value, "environment", "env_file", map(variables));
    if let (Value::Map(entries), false) = (&mut service.value.value, encrypted.is_empty()) {
        let value = list(encrypted, |own| {
            let format = (own.is_raw && context.compose.is_some()).then(|| ("format", text_value("raw")));
            map([("path", text_value(context.absolute(&own.path).display()))].into_iter().chain(format))
        });
        entries.push(Entry {
            key: "env_file".into(),
            place: service.place,
            value: Node { place: service.place, value },
        });
    }
    replace(&mut service.value, "labels", "label_file", map(labels));
    for entry in service.value.entries_mut() {
        let place = entry.value.place;
        let value = match (entry.key.as_str(), &entry.value.value) {
            (_, Value::Null) => continue,
            ("command" | "entrypoint", _) => list(container::words(&path, &entry.value, report), Value::Text),
            ("ports", _) => list(ports::ports(&path, &entry.value, &mut Default::default(), report), port),
            // The short syntax creates a missing folder, and its `rw` makes a file data.
            ("volumes", _) if context.compose.is_some() => continue,
            ("volumes", Value::List(items)) => {
                let mounts: Vec<Mount> = items.iter().filter_map(|item| volumes::mount(&path, item, report)).collect();
                list(mounts, |each| match each.kind {
                    MountKind::Bind => {
                        mount(Mount { source: context.absolute(&each.source).display().to_string(), ..each }, false)
                    }
                    _ => mount(each, false),
                })
            }
            ("networks", Value::List(_)) => {
                let names = report.texts(&path, &entry.value);
                map(names.into_iter().map(|(_, name)| (name, Value::Null)))
            }
            ("secrets" | "configs", Value::List(items)) => {
                let long = |item: &Node| match &item.value {
                    Value::Text(name) => map([("source", text_value(name))]),
                    other => other.clone(),
                };
                list(items, long)
            }
            ("build", _) => {
                context.folder.anchor_build(&mut entry.value);
                if let Some(args) = entry.value.get_mut("args").filter(|args| args.value != Value::Null) {
                    // The conversion has already reported the section's errors.
                    report.apart(|report| {
                        let all = build::args(context, &path, args, report);
                        args.value = map(all.into_iter().map(|(name, value)| (name, Value::Text(value))));
                    });
                }
                continue;
            }
            ("sysctls", _) => pairs(&path, &entry.value, report),
            ("healthcheck", _) => {
                if let Some(test) = entry.value.get_mut("test")
                    && let Value::Text(command) = &test.value
                {
                    test.value = list(["CMD-SHELL".to_owned(), command.clone()], Value::Text);
                }
                continue;
            }
            ("deploy", _) => {
                if let Some(labels) = entry.value.get_mut("labels").filter(|labels| labels.value != Value::Null) {
                    labels.value = pairs(&format!("{path}.deploy.labels"), labels, report);
                }
                continue;
            }
            _ => continue,
        };
        entry.value = Node { place, value };
    }
}

fn pairs(path: &str, node: &Node, report: &mut Report<'_>) -> Value {
    let pairs = report.pairs(path, node).into_iter();
    map(pairs.map(|pair| (pair.key, Value::Text(pair.value.unwrap_or_default()))))
}

/// Sets `key` to `value`, and removes the key `files`. The value already includes the content of the files that it
/// names.
fn replace(service: &mut Node, key: &str, files: &str, value: Value) {
    let is_empty = matches!(&value, Value::Map(entries) if entries.is_empty());
    let (old, files) = (service.take(key), service.take(files));
    if let (Value::Map(entries), false) = (&mut service.value, is_empty) {
        let place = old.or(files).map(|entry| entry.place).unwrap_or_default();
        entries.push(Entry { key: key.into(), place, value: Node { place, value } });
    }
}

pub fn port(port: PortConfig) -> Value {
    let published = (port.published > 0).then(|| ("published", number(port.published)));
    let address = port.address.map(|address| ("host_ip", text_value(address)));
    let all = [Some(("mode", text_value(port.mode))), address, Some(("target", number(port.target))), published];
    map(all.into_iter().flatten().chain([("protocol", text_value(port.protocol))]))
}

/// Returns the long form of a mount. `creates_by_default` is the meaning of a bind mount without `create_host_path`.
pub fn mount(mount: Mount, creates_by_default: bool) -> Value {
    let (kind, source) = match mount.kind {
        MountKind::Bind => ("bind", mount.source),
        MountKind::Volume => ("volume", mount.source),
        MountKind::Tmpfs => ("tmpfs", String::new()),
        MountKind::Image => ("image", mount.source),
    };
    let mut options = Vec::new();
    let mut option = |is_set: bool, key: &'static str, value: Value| {
        if is_set {
            options.push((key, value));
        }
    };
    let (bind, volume, tmpfs) = (&mount.bind, &mount.volume, &mount.tmpfs);
    option(!bind.propagation.is_empty(), "propagation", text_value(&bind.propagation));
    let is_unusual = mount.kind == MountKind::Bind && bind.create_source != creates_by_default;
    option(is_unusual, "create_host_path", Value::Bool(bind.create_source));
    option(bind.non_recursive, "recursive", text_value("disabled"));
    option(bind.writable_below, "recursive", text_value("writable"));
    option(volume.no_copy, "nocopy", Value::Bool(true));
    option(!volume.subpath.is_empty(), "subpath", text_value(&volume.subpath));
    option(!mount.image_subpath.is_empty(), "subpath", text_value(&mount.image_subpath));
    let labels = volume.labels.iter().map(|(key, value)| (key.as_str(), text_value(value)));
    option(!volume.labels.is_empty(), "labels", map(labels));
    option(tmpfs.size.0 > 0, "size", number(tmpfs.size.0));
    option(tmpfs.mode.is_some(), "mode", number(format!("0{:o}", tmpfs.mode.unwrap_or_default())));
    let mut all = vec![("type", text_value(kind))];
    all.extend(Some(source).filter(|source| !source.is_empty()).map(|source| ("source", Value::Text(source))));
    all.push(("target", Value::Text(mount.target)));
    all.extend(mount.read_only.then_some(("read_only", Value::Bool(true))));
    all.extend((!options.is_empty()).then(|| (kind, map(options))));
    map(all)
}

pub fn text_value(text: impl Display) -> Value {
    Value::Text(text.to_string())
}

pub fn number(number: impl Display) -> Value {
    Value::Number(number.to_string())
}

pub fn list<T>(items: impl IntoIterator<Item = T>, mut value: impl FnMut(T) -> Value) -> Value {
    let place = Position::default();
    Value::List(items.into_iter().map(|item| Node { place, value: value(item) }).collect())
}

pub fn map<K: Into<String>>(entries: impl IntoIterator<Item = (K, Value)>) -> Value {
    let place = Position::default();
    let entry = |(key, value): (K, Value)| Entry { key: key.into(), place, value: Node { place, value } };
    Value::Map(entries.into_iter().map(entry).collect())
}
