//! The page `/`.

use rswarm_api::pb;
use rswarm_client::human::ellipsis;
use rswarm_types::access::AccessRole;
use rswarm_types::sort::SortExt as _;
use rswarm_types::{Bytes, NanoCpus};
use serde::Serialize;

use super::map::{self, Map};
use super::problems::{self, Problem};
use super::{audit, domains, networks, nodes};
use crate::calls;
use crate::chart::{self, Charts, Measure};
use crate::scene::Scene;
use crate::view::{Blank, Fact, Icon, Later, Text, count, grouped, href_with, text};

/// Problems that the page shows at first, and with `problems=all` in the URL.
const PROBLEMS_FIRST: usize = 8;
const PROBLEMS_MAX: usize = 500;
/// Rows in the cards for changes and domains.
const LISTED_MAX: usize = 6;
/// Entries of the audit log to read. Refused changes are among them, and are left out.
const ENTRIES_MAX: u64 = 30;
/// Length of the line with a change's fields, in characters.
const FIELDS_CHARS_MAX: usize = 140;

#[derive(Debug, Serialize)]
pub struct View {
    title: String,
    facts: Vec<Fact>,
    can_examine: bool,
    can_deploy: bool,
    has_services: bool,
    problems: Vec<Problem>,
    more_problems: usize,
    /// The checks that have failed, so that problems may be missing.
    unchecked: Vec<String>,
    load: Later<Charts>,
    map: Map,
    changes: Later<Vec<Change>>,
    domains: Vec<domains::Row>,
    domains_total: usize,
    served_by: String,
}

#[derive(Debug, Serialize)]
struct Change {
    id: String,
    icon: Icon,
    text: Text,
    fields: String,
    at: u64,
    href: String,
}

pub fn view(scene: &Scene<'_>) -> Result<View, Blank> {
    let mirror = scene.mirror;
    let mut facts = nodes::facts(mirror);
    let mut unchecked = Vec::new();
    unchecked.extend(map::latest(scene).error.map(|error| format!("Cannot check the disks: {error}")));
    let can_examine = mirror.rights.has(AccessRole::Viewer, None);
    if can_examine {
        let answer = scene.ask(&calls::DIAGNOSE, ());
        facts.extend(answer.get().and_then(networks::fast_path).map(networks::fast_path_fact));
        if answer.is_running {
            facts.push(Fact { icon: "pulse", text: text("Examining…") });
        } else if answer.get().is_some() {
            facts.push(Fact { icon: "pulse", text: text("Examined ").ago(answer.at) });
        }
        unchecked.extend(answer.error.map(|error| format!("Cannot examine the cluster: {error}")));
    }
    let mut problems = problems::all(scene, true);
    let total = problems.len();
    problems.truncate(if scene.query("problems") == "all" { PROBLEMS_MAX } else { PROBLEMS_FIRST });
    let mut listed = domains::sorted(mirror);
    listed.order_by_key(|domain| std::cmp::Reverse(domains::state(domain).tone));
    Ok(View {
        title: match total {
            0 if unchecked.is_empty() => "No problems".into(),
            0 => "No known problems".into(),
            1 => "1 problem needs attention".into(),
            _ => format!("{} problems need attention", grouped(total as u64)),
        },
        facts,
        can_examine,
        can_deploy: mirror.can_deploy(),
        has_services: !mirror.services.is_empty(),
        more_problems: total - problems.len(),
        problems,
        unchecked,
        load: load(scene),
        map: map::view(scene, &map::marks(scene)),
        changes: changes(scene),
        domains: listed.iter().take(LISTED_MAX).map(|one| domains::row(mirror, one)).collect(),
        domains_total: listed.len(),
        served_by: domains::served_by(mirror),
    })
}

fn load(scene: &Scene<'_>) -> Later<Charts> {
    let nodes = || scene.mirror.nodes.values().map(|row| &row.view.node).filter(|node| !node.is_lost());
    let cpus = NanoCpus(nodes().map(|node| node.description.cpus.0).sum());
    let memory = Bytes(nodes().map(|node| node.description.memory.0).sum());
    let measures = [Measure::Requests, Measure::Errors, Measure::Cpu(cpus), Measure::Memory(memory, "")];
    scene.ask(&calls::LOAD, pb::LoadRequest::default()).show(|load| chart::charts(load, &measures))
}

fn changes(scene: &Scene<'_>) -> Later<Vec<Change>> {
    let question = pb::AuditRequest { changes_only: true, limit: ENTRIES_MAX, ..Default::default() };
    scene.ask(&calls::AUDIT, question).show(|entries| {
        entries.iter().rev().filter(|entry| entry.refusal.is_empty()).take(LISTED_MAX).map(change).collect()
    })
}

fn change(entry: &pb::AuditEntry) -> Change {
    let (kind, verb) = entry.action.split_once('.').unwrap_or_default();
    let icon = match (kind, verb) {
        (_, "remove") => "trash",
        (_, "scale") => "scale",
        (_, "rollback") => "undo",
        ("stack", _) => "deploy",
        ("service", _) => "service",
        ("node", _) => "node",
        ("network", _) => "network",
        ("volume", _) => "volume",
        ("secret" | "config", _) => "lock",
        ("user" | "token" | "role", _) => "people",
        _ => "edit",
    };
    let who = entry.author.as_ref().map(|author| author.name.as_str()).filter(|name| !name.is_empty());
    let who = Text::default().bold(who.unwrap_or("Somebody"));
    let field = |change: &pb::AuditChange| {
        let field = if change.object.is_empty() { String::new() } else { format!("{}: ", change.object) };
        match (change.before.as_str(), change.after.as_str()) {
            ("", after) => format!("{field}{} {after}", change.field).trim_end().to_owned(),
            (before, "") => format!("{field}{} {before} → none", change.field),
            (before, after) => format!("{field}{} {before} → {after}", change.field),
        }
    };
    let fields: Vec<String> = entry.changes.iter().take(2).map(field).collect();
    let more = entry.changes.len() - fields.len();
    let more = if more == 0 { String::new() } else { format!(" and {}", count(more as u64, "more field")) };
    Change {
        id: entry.index.to_string(),
        icon,
        text: who.plain(" · ").then(audit::sentence(entry)),
        fields: ellipsis(&fields.join(", "), FIELDS_CHARS_MAX) + &more,
        at: entry.at,
        href: href_with("audit", &[("object", entry.object.as_str())]),
    }
}

#[cfg(test)]
mod tests {
    use serde_json::json;

    use super::*;
    use crate::example::{self, Example};

    fn entry(index: u64, refusal: &str) -> pb::AuditEntry {
        let (field, before, after) = ("Replicas".into(), "3".into(), "4".into());
        pb::AuditEntry {
            index,
            at: example::NOW.0,
            author: Some(pb::Author { name: "ops".into(), ..Default::default() }),
            action: "service.scale".into(),
            object: "search_query".into(),
            refusal: refusal.into(),
            changes: vec![pb::AuditChange { field, before, after, ..Default::default() }],
            ..Default::default()
        }
    }

    #[test]
    fn the_overview_has_the_problems_and_the_newest_changes_that_succeeded() {
        let example = Example::default().answer(&calls::AUDIT, vec![entry(1, ""), entry(2, ""), entry(3, "denied")]);
        let page = example.at("/", view).unwrap();
        assert_eq!(page.title, "3 problems need attention");
        let changes = page.changes.value.as_ref().unwrap();
        assert_eq!((changes.len(), changes[0].id.as_str(), changes[0].fields.as_str()), (2, "2", "Replicas 3 → 4"));
        assert_eq!(json!(changes[0].text)[0]["bold"], "ops");
        example::write("overview", "overview", "View", &[page]);
    }

    #[test]
    fn a_check_that_fails_does_not_look_like_a_healthy_cluster() {
        let healthy = || Example::of(example::large());
        assert_eq!(healthy().at("/", view).unwrap().title, "No problems");
        let page = healthy().fail(&calls::LOAD, "no leader").at("/", view).unwrap();
        assert_eq!(page.title, "No known problems");
        assert_eq!(page.unchecked, ["Cannot check the disks: no leader"]);
    }

    #[test]
    fn a_viewer_of_one_stack_gets_no_action_and_does_not_run_doctor() {
        let example = Example::default().with_grants(&["viewer:shop"]).fail(&calls::DIAGNOSE, "denied");
        let page = example.at("/", view).unwrap();
        assert!(!page.can_examine && !page.can_deploy && page.unchecked.is_empty());
        assert_eq!(json!(page.map)["cards"][0]["node"]["action"], "");
    }
}
