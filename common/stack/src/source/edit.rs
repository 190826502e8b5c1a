//! Changes single values in the files of a source, and keeps their comments and layout.

use std::collections::{BTreeMap, BTreeSet};

use granit_parser::{Event, Parser};
use rswarm_types::source::StackSource;

use super::{Uploads, with_input};
use crate::config::write::quote;
use crate::report::Report;
use crate::tree::{Entry, Node, Position};
use crate::{decode, dotenv, keys, merge, project, yaml};

/// Returns the tree of a text that is a compose file.
pub(super) fn document(text: &str) -> Option<Node> {
    let mut tree = yaml::parse(0, text).ok()?;
    merge::settle(&mut tree);
    keys::TOP
        .iter()
        .chain(&["include"])
        .any(|key| tree.get(key).is_some_and(|node| node.scalar().is_none()))
        .then_some(tree)
}

/// Returns the variables that a text inserts.
pub(super) fn names_in(text: &str) -> Vec<&str> {
    let starts = text.split("$$").flat_map(|part| part.split('$').skip(1));
    let names = starts
        .filter_map(|rest| rest.trim_start_matches('{').split(|c: char| !c.is_ascii_alphanumeric() && c != '_').next());
    names.filter(|name| !name.is_empty()).collect()
}

pub(super) fn names_below(node: &Node, names: &mut BTreeSet<String>) {
    let text = node.scalar().unwrap_or_default();
    names.extend(names_in(text).into_iter().chain(text.starts_with('~').then_some("HOME")).map(str::to_owned));
    node.items()
        .iter()
        .chain(node.entries().iter().map(|entry| &entry.value))
        .for_each(|inner| names_below(inner, names));
}

/// Returns a YAML text with `new` in place of the scalar that starts at `place`.
pub(super) fn replace_scalar(text: &str, place: Position, new: &str) -> Option<String> {
    let mut events = Parser::new_from_str(text).map_while(Result::ok);
    let (_, span) = events.find(|(event, span)| {
        matches!(event, Event::Scalar(..)) && (span.start.line(), span.start.col() + 1) == (place.line, place.column)
    })?;
    let range = span.byte_range()?;
    let end = range.start + text.get(range.clone())?.trim_end().len();
    Some([&text[..range.start], new, &text[end..]].concat())
}

/// Returns a file of variables with the values that `new` has for their names.
pub(super) fn replace_statement(text: &str, new: &dyn Fn(&str) -> Option<String>) -> String {
    let mut text = text.to_owned();
    for (name, range) in dotenv::statements(&text).into_iter().rev() {
        if let Some(value) = new(&name) {
            text.replace_range(range, &format!("{name}={value}"));
        }
    }
    text
}

fn is_simple(value: &str) -> bool {
    value.trim() == value && !value.contains(['\n', '\r', '"', '\'', '$', '#'])
}

/// Writes variables as lines of the form `NAME=VALUE`. Values with several lines are left out.
#[must_use]
pub fn variables_text(variables: &BTreeMap<String, String>) -> String {
    variables
        .iter()
        .filter(|(_, value)| !value.contains(['\n', '\r']))
        .map(|(name, value)| format!("{name}={value}\n"))
        .collect()
}

/// Replaces the variables that [`variables_text`] writes. Values count as they are, like those in a process's environment.
///
/// # Errors
/// Names the first line without a valid name.
pub fn parse_variables(text: &str, all: &mut BTreeMap<String, String>) -> Result<(), String> {
    let is_name = |name: &str| {
        name.starts_with(|c: char| !c.is_ascii_digit()) && name.chars().all(|c| c.is_ascii_alphanumeric() || c == '_')
    };
    all.retain(|_, value| value.contains(['\n', '\r']));
    for (number, line) in (1..).zip(text.lines().map(str::trim_start)) {
        match line.split_once('=').filter(|(name, _)| is_name(name)) {
            Some((name, value)) => drop(all.insert(name.to_owned(), value.to_owned())),
            None if line.is_empty() || line.starts_with('#') => {}
            None => {
                return Err(format!(
                    "invalid variable in line {number}\nallowed: NAME=VALUE, with letters, digits and \"_\" in the name"
                ));
            }
        }
    }
    Ok(())
}

/// Replaces the scalar that `find` names in each service, with literal text. Returns whether there was one.
fn change_services(source: &mut StackSource, find: &dyn Fn(&Entry) -> Option<(Position, String)>) -> bool {
    let mut is_found = false;
    for bytes in source.files.values_mut() {
        let Some((tree, mut text)) = decode(bytes).ok().and_then(|text| Some((document(&text)?, text))) else {
            continue;
        };
        let places: BTreeMap<_, _> =
            tree.get("services").map_or(&[][..], Node::entries).iter().filter_map(find).collect();
        for (place, value) in places.into_iter().rev() {
            if let Some(changed) = replace_scalar(&text, place, &literal(&value)) {
                (text, is_found) = (changed, true);
            }
        }
        *bytes = text.into_bytes();
    }
    is_found
}

/// Writes a value as YAML that inserts no variable.
fn literal(value: &str) -> String {
    let mut text = String::new();
    quote(&value.replace('$', "$$"), None, &mut text);
    // Between braces, a comma would end a plain text.
    if text.contains(',') && !text.starts_with('"') { format!("\"{text}\"") } else { text }
}

/// Changes the image of the service with this key, and of no other service.
///
/// # Errors
/// If the service has no image, or if it cannot get one of its own.
pub fn set_image(source: &mut StackSource, service: &str, image: &str) -> Result<(), String> {
    let mut wanted = images(source)?;
    if wanted.insert(service.to_owned(), image.to_owned()).is_none() {
        return Err(format!("the files have no service {service} with an image; edit them instead"));
    }
    // Services share text through anchors and `extends`, so only the merged files show what a change does.
    for change in [replace_image, add_image] {
        let mut changed = source.clone();
        change(&mut changed, service, image);
        if images(&changed).is_ok_and(|images| images == wanted) {
            *source = changed;
            return Ok(());
        }
    }
    Err(format!("service {service} shares the text of its image with other services; edit the files instead"))
}

fn service_name(entry: &Entry) -> String {
    entry.key.replace('.', "-")
}

/// Returns the image of each service in the merged files, whatever its profile.
fn images(source: &StackSource) -> Result<BTreeMap<String, String>, String> {
    let merged = with_input("stack", source, None, &Uploads::NONE, |input| {
        let mut report = Report::new(input.read, false);
        project::load(input, true, &mut report).ok_or_else(|| report.into_errors())
    });
    let merged = merged.map_err(|errors| errors.iter().map(ToString::to_string).collect::<Vec<_>>().join("\n"))?;
    let services = merged.tree.get("services").map_or(&[][..], Node::entries);
    Ok(services
        .iter()
        .filter_map(|entry| Some((service_name(entry), entry.value.get("image")?.scalar()?.to_owned())))
        .collect())
}

fn replace_image(source: &mut StackSource, service: &str, image: &str) {
    change_services(source, &|entry| {
        let node = entry.value.get("image")?;
        (service_name(entry) == service).then(|| (node.place, image.to_owned()))
    });
}

/// Gives a service the key `image`, which overrides an inherited one.
fn add_image(source: &mut StackSource, service: &str, image: &str) {
    for bytes in source.files.values_mut() {
        if let Some(text) = decode(bytes).ok().and_then(|text| with_image_key(&text, service, image)) {
            *bytes = text.into_bytes();
        }
    }
}

fn with_image_key(text: &str, service: &str, image: &str) -> Option<String> {
    let tree = document(text)?;
    let place = tree.get("services")?.entries().iter().find(|entry| service_name(entry) == service)?.place;
    // The first scalar behind the service's name is its first key.
    let (_, span) = Parser::new_from_str(text).map_while(Result::ok).find(|(event, span)| {
        matches!(event, Event::Scalar(..)) && (span.start.line(), span.start.col() + 1) > (place.line, place.column)
    })?;
    let (before, after) = text.split_at_checked(span.byte_range()?.start)?;
    let separator =
        if before.trim_end().ends_with('{') { ", ".to_owned() } else { format!("\n{}", " ".repeat(span.start.col())) };
    Some(format!("{before}image: {}{separator}{after}", literal(image)))
}

/// Changes a variable for `${…}`, or else one in the environment of the services that have it.
///
/// # Errors
/// If the files have no such variable.
pub fn set_variable(source: &mut StackSource, name: &str, value: &str) -> Result<(), String> {
    let (mut inserted, mut is_listed) = (BTreeSet::new(), false);
    for (path, bytes) in &mut source.files {
        let Ok(text) = decode(bytes) else { continue };
        match document(&text) {
            Some(tree) => names_below(&tree, &mut inserted),

            None if path.contains("env") && dotenv::statements(&text).iter().any(|(own, _)| own == name) => {
                // Quotes mean something else in each kind of file.
                if !is_simple(value) {
                    return Err(format!("this value of {name} may need quotes in {path}; edit that file instead"));
                }
                *bytes = replace_statement(&text, &|own| (own == name).then(|| value.to_owned())).into_bytes();
                is_listed = true;
            }
            None => {}
        }
    }
    if source.variables.contains_key(name) || inserted.contains(name) && !is_listed {
        source.variables.insert(name.into(), value.into());
    }
    let find = |entry: &Entry| {
        let all = entry.value.get("environment")?;
        let item = all
            .items()
            .iter()
            .find(|item| item.scalar().and_then(|line| line.split_once('=')).is_some_and(|(own, _)| own == name));
        item.map(|item| (item.place, format!("{name}={value}")))
            .or(all.get(name).map(|node| (node.place, value.to_owned())))
    };
    let is_set =
        inserted.contains(name) || change_services(source, &find) || is_listed || source.variables.contains_key(name);
    is_set.then_some(()).ok_or_else(|| format!("the files have no variable {name}; edit them instead"))
}
