//! The revisions of a service, each with its author and its differences from the one before.

use rswarm_client::diff::{self, Difference, NetworkNames};
use rswarm_client::human::{ellipsis, service_image};
use rswarm_types::service::Service;
use rswarm_types::spec::ServiceSpec;
use serde::Serialize;

use super::changes;
use crate::actions::Change;
use crate::view::{Text, text};

/// Differences that a summary names, and the characters of each value.
const NAMED_MAX: usize = 3;
const VALUE_CHARS_MAX: usize = 40;

#[derive(Debug, Serialize)]
pub struct Revision {
    pub number: u64,
    pub summary: Text,
    /// Empty = the cluster itself, or unknown.
    pub author: String,
    /// Absent if the revision before it is no longer kept.
    pub at: Option<u64>,
    /// Whether all tasks had reached this revision.
    was_up: bool,
    changes: Vec<Change>,
}

/// Returns the revisions, starting with the current one.
pub fn view(service: &Service, networks: &NetworkNames) -> Vec<Revision> {
    let earlier = service.revisions.iter().map(|old| (old.number, &*old.spec, &old.author, old.was_up));
    let all = earlier.chain([(service.revision.max(1), &*service.spec, &service.author, false)]);
    let mut revisions = Vec::new();
    for (number, spec, author, was_up) in all {
        let before = service.revisions.iter().find(|old| old.number + 1 == number);
        let differences = diff::of_service(before.map(|old| &*old.spec), spec, networks);
        let summary = match before {
            Some(_) => summary(&differences),
            None => first(spec, number),
        };
        let at = before.map(|old| old.replaced_at.0).or((number == 1).then_some(service.meta.created_at.0));
        revisions.push(Revision { number, summary, author: author.clone(), at, was_up, changes: changes(differences) });
    }
    revisions.reverse();
    revisions
}

fn first(spec: &ServiceSpec, number: u64) -> Text {
    text(if number == 1 { "Created with image " } else { "Image " }).bold(service_image(&spec.task.container.image))
}

/// Returns `Image 2.9.0, reserved memory 2GiB`.
fn summary(differences: &[Difference]) -> Text {
    let mut all = Text::default();
    for (index, Difference { field, before, after }) in differences.iter().take(NAMED_MAX).enumerate() {
        let (mut words, value) = match (field.as_str(), before.as_slice(), after.as_slice()) {
            ("Forced restarts", ..) => ("Restarted".to_owned(), String::new()),
            ("Image", [old], [new]) => match (old.rsplit_once(':'), new.rsplit_once(':')) {
                (Some((was, _)), Some((name, tag))) if was == name => (field.clone(), tag.to_owned()),
                _ => (field.clone(), new.clone()),
            },
            // Values can be passwords, which should not appear unless the user opens the details.
            ("Variables", ..) => {
                let changed = if after.is_empty() { before } else { after };
                let names: Vec<&str> = changed.iter().filter_map(|pair| pair.split('=').next()).collect();
                (if names.len() == 1 { "Variable" } else { "Variables" }.to_owned(), names.join(", "))
            }
            (_, _, []) => (format!("{field} removed"), String::new()),
            _ => (field.clone(), after.join(", ")),
        };
        // Abbreviations such as CPU keep their capitals.
        let is_lowered = index > 0 && words.chars().nth(1).is_some_and(char::is_lowercase);
        if let Some(initial) = words.get_mut(..1).filter(|_| is_lowered) {
            initial.make_ascii_lowercase();
        }
        all = all.plain(if index > 0 { ", " } else { "" }).plain(words);
        if !value.is_empty() {
            all = all.plain(" ").bold(ellipsis(&value, VALUE_CHARS_MAX));
        }
    }
    match differences.len() {
        0 => text("No difference that you may see"),
        total if total > NAMED_MAX => all.plain(format!(" and {} more", total - NAMED_MAX)),
        _ => all,
    }
}
