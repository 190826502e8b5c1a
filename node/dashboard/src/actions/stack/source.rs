//! Relates errors, warnings and changes to the lines of a compose file. Pure.

use rswarm_client::human::capital;
use rswarm_client::plan::Entry;
use rswarm_stack::StackError;
use rswarm_types::command::Fate;
use serde::Serialize;

use crate::view::Tone;

/// The key in a compose file for each setting whose name starts with these words. The first match counts.
const KEYS: &[(&str, &str)] = &[
    ("Image", "image"),
    ("Entrypoint", "entrypoint"),
    ("Command", "command"),
    ("Variables", "environment"),
    ("Secrets", "secrets"),
    ("Configs", "configs"),
    ("Mounts", "volumes"),
    ("Mount options", "volumes"),
    ("Volume drivers", "volumes"),
    ("Networks", "networks"),
    ("Ports", "ports"),
    ("Ports in host mode", "ports"),
    ("Network options", "networks"),
    ("Restarts with", "depends_on"),
    ("Health", "healthcheck"),
    ("Replicas per node", "max_replicas_per_node"),
    ("Replicas", "replicas"),
    ("Reserved", "reservations"),
    ("CPU limit", "limits"),
    ("Memory limit", "limits"),
    ("Constraints", "constraints"),
    ("Update", "update_config"),
    ("Rollback", "rollback_config"),
    ("Domains", "domain"),
    ("Autoscaling", "autoscale"),
    ("Canaries", "canary"),
];

/// An error or a warning.
#[derive(Debug, PartialEq, Eq, Serialize)]
pub struct Remark {
    tone: Tone,
    place: Option<Place>,
    text: String,
}

#[derive(Debug, PartialEq, Eq, Serialize)]
struct Place {
    file: String,
    line: usize,
    column: usize,
}

/// A line that belongs to a new service, or to a setting that changes.
#[derive(Debug, Serialize)]
pub struct Mark {
    file: String,
    line: usize,
    tone: Tone,
}

pub fn error(error: &StackError) -> Remark {
    let place = error.location.as_ref();
    let place = place.map(|at| Place { file: at.file.display().to_string(), line: at.line, column: at.column });
    Remark { tone: Tone::Fault, place, text: error.message.clone() }
}

/// Reads a warning. It can start with a position, or have a heading followed by lines with positions.
pub fn warnings(warning: &str) -> Vec<Remark> {
    let remark = |place, text: String| Remark { tone: Tone::Warning, place, text };
    let warning = warning.strip_prefix("warning: ").unwrap_or(warning).trim();
    if let Some((place, text)) = placed(warning) {
        return vec![remark(Some(place), text.to_owned())];
    }
    let lines = || warning.lines().skip(1).map(str::trim);
    if lines().all(|line| placed(line).is_none()) {
        return vec![remark(None, capital(warning))];
    }
    let heading = warning.split(':').next().unwrap_or_default();
    let of_line = |line: &str| match placed(line) {
        Some((place, text)) => remark(Some(place), format!("{heading}: {text}")),
        None => remark(None, format!("{heading}: {line}")),
    };
    lines().map(of_line).collect()
}

/// Splits `FILE:LINE:COLUMN: TEXT`.
fn placed(text: &str) -> Option<(Place, &str)> {
    let (position, rest) = text.split_once(": ")?;
    let mut parts = position.rsplitn(3, ':');
    let (column, line) = (parts.next()?.parse().ok()?, parts.next()?.parse().ok()?);
    Some((Place { file: parts.next()?.to_owned(), line, column }, rest))
}

/// Finds the lines of the plan's services by their indentation. If a changed setting has no line of its own, as with
/// anchors or `extends`, the service's name gets the mark.
pub fn marks(file: &str, text: &str, stack: &str, entries: &[Entry]) -> Vec<Mark> {
    let lines = keyed(text);
    let mut all = Vec::new();
    for entry in entries.iter().filter(|entry| entry.kind == "service" && entry.fate != Fate::Removed) {
        let Some(name) = entry.name.strip_prefix(stack).and_then(|rest| rest.strip_prefix('_')) else { continue };
        let own: Vec<&Line<'_>> = lines.iter().filter(|line| line.keys.starts_with(&["services", name])).collect();
        let mark = |line: &&Line<'_>, tone| Mark { file: file.to_owned(), line: line.number, tone };
        if entry.fate == Fate::Created {
            all.extend(own.iter().map(|line| mark(line, Tone::Ok)));
            continue;
        }
        for difference in &entry.differences {
            let key = KEYS.iter().find(|(start, _)| difference.field.starts_with(start)).map(|(_, key)| *key);
            let is_of_key = |line: &&Line<'_>| key.is_some_and(|key| line.keys[2..].contains(&key) || line.nests(key));
            let mut found: Vec<&Line<'_>> = own.iter().copied().filter(is_of_key).collect();
            if difference.field == "Variables" && found.len() > 1 {
                let names = || difference.after.iter().filter_map(|pair| pair.split('=').next());
                found.retain(|line| names().any(|name| line.text.split([':', '=']).next() == Some(name)));
            }
            if found.is_empty() {
                found.extend(own.first());
            }
            all.extend(found.iter().map(|line| mark(line, Tone::Accent)));
        }
    }
    all
}

struct Line<'a> {
    number: usize,
    /// The line's text, without the indentation and the dash of a list.
    text: &'a str,
    /// The keys of the blocks around the line, and its own.
    keys: Vec<&'a str>,
}

impl Line<'_> {
    /// Returns whether the key occurs between braces, as in `deploy: {replicas: 2}`.
    fn nests(&self, key: &str) -> bool {
        let parts = self.text.split(['{', ',']).skip(1);
        self.text.contains('{') && parts.filter_map(|part| part.split_once(':')).any(|(own, _)| own.trim() == key)
    }
}

fn keyed(text: &str) -> Vec<Line<'_>> {
    /// Deeper keys do not matter, and would cost memory for each line.
    const DEPTH_MAX: usize = 6;
    let (mut open, mut lines): (Vec<(usize, &str)>, _) = (Vec::new(), Vec::new());
    for (number, whole) in (1..).zip(text.lines()) {
        let text = whole.trim_start_matches([' ', '-']);
        if text.is_empty() || text.starts_with('#') {
            continue;
        }
        let indent = whole.len() - text.len();
        open.retain(|(outer, _)| *outer < indent);
        if let Some((key, _)) = text.split_once(':').filter(|_| open.len() < DEPTH_MAX) {
            open.push((indent, key.trim_matches(['"', '\''])));
        }
        lines.push(Line { number, text, keys: open.iter().map(|(_, key)| *key).collect() });
    }
    lines
}

#[cfg(test)]
mod tests {
    use rswarm_client::diff::Difference;

    use super::*;

    const FILE: &str = "services:
  web:
    image: web:2
    environment:
    - A=1
    - AB=2
    deploy: {mode: replicated, replicas: 6}

  # A comment
  queue:
    image: nats
networks:
  web:
";

    fn marked(fate: Fate, name: &str, field: &str, after: &str) -> Vec<usize> {
        let differences = vec![Difference { field: field.into(), before: Vec::new(), after: vec![after.into()] }];
        let (name, effect) = (name.to_owned(), String::new());
        let entry = Entry { fate, kind: "service", name, effect, differences, warnings: Vec::new() };
        marks("compose.yml", FILE, "shop", &[entry]).iter().map(|mark| mark.line).collect()
    }

    #[test]
    fn a_change_marks_its_own_line_or_else_the_service() {
        assert_eq!(marked(Fate::Updated, "shop_web", "Image", "web:2"), [3]);
        assert_eq!(marked(Fate::Updated, "shop_web", "Variables", "A=1"), [5]);
        assert_eq!(marked(Fate::Updated, "shop_web", "Replicas", "6"), [7]);
        assert_eq!(marked(Fate::Updated, "shop_web", "User", "root"), [2]);
        assert_eq!(marked(Fate::Created, "shop_queue", "Image", "nats"), [10, 11]);
        assert!(marked(Fate::Updated, "blog_web", "Image", "web:2").is_empty());
    }

    #[test]
    fn warnings_keep_their_positions() {
        let told = |warning: &str| -> Vec<String> {
            let line = |one: Remark| format!("{:?} {}", one.place.map(|at| (at.line, at.column)), one.text);
            warnings(warning).into_iter().map(line).collect()
        };
        assert_eq!(told("a:b.yml:3:5: unused: x"), ["Some((3, 5)) unused: x"]);
        assert_eq!(told("warning: image web:1 was not found: no"), ["None Image web:1 was not found: no"]);
        let ignored = told("Ignoring options: a, b\n  c.yml:16:5: services.api.a\n  and 2 more");
        assert_eq!(ignored, ["Some((16, 5)) Ignoring options: services.api.a", "None Ignoring options: and 2 more"]);
    }
}
