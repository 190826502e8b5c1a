//! Finds pages, objects and actions for Ctrl K. Pure.

use rswarm_types::sort::SortExt as _;
use rswarm_types::spec::MountKind;
use rswarm_types::task_state::TaskState;
use serde::Serialize;

use crate::limits::HITS_MAX;
use crate::mirror::Mirror;
use crate::view::{Icon, href, href_with};

const PAGES: &[(Icon, &str, &str)] = &[
    ("overview", "Overview", "/"),
    ("service", "Services", "/services"),
    ("node", "Nodes", "/nodes"),
    ("domain", "Domains", "/domains"),
    ("network", "Networks", "/networks"),
    ("volume", "Volumes", "/volumes"),
    ("lock", "Secrets and configs", "/secrets"),
    ("deploy", "Deploy", "/deploy"),
    ("logs", "Logs", "/logs"),
    ("stack", "Images and registry logins", "/images"),
    ("play", "Containers", "/containers"),
    ("bolt", "Alerts", "/alerts"),
    ("people", "Access", "/access"),
    ("history", "Audit log", "/audit"),
];
/// Words of a search that count.
const WORDS_MAX: usize = 8;

/// Opens the dialog of `action` for `object`, or else the page `href`.
#[derive(Clone, Debug, Default, Serialize)]
pub struct Hit {
    icon: Icon,
    text: String,
    note: String,
    href: String,
    action: &'static str,
    object: String,
}

/// Returns the entries that contain all words, or the pages if there is no word.
pub fn find(mirror: &Mirror, text: &str) -> Vec<Hit> {
    let text = text.trim().to_lowercase();
    let words: Vec<&str> = text.split_whitespace().take(WORDS_MAX).collect();
    let mut hits: Vec<Hit> = PAGES.iter().map(|&(icon, text, href)| page(icon, text, "page", href.into())).collect();
    if !words.is_empty() {
        objects(mirror, &mut hits);
        actions(mirror, &mut hits);
    }
    hits.retain(|hit| {
        let text = hit.text.to_lowercase();
        words.iter().all(|word| text.contains(word))
    });
    // The sort is stable, so objects stay before actions.
    hits.order_by_cached_key(|hit| {
        let name = hit.text.to_lowercase();
        (name != text, !name.starts_with(&text))
    });
    hits.truncate(if words.is_empty() { PAGES.len() } else { HITS_MAX });
    hits
}

fn page(icon: Icon, text: &str, note: &str, href: String) -> Hit {
    Hit { icon, text: text.to_owned(), note: note.to_owned(), href, ..Hit::default() }
}

fn objects(mirror: &Mirror, hits: &mut Vec<Hit>) {
    let mut volumes: Vec<&str> = Vec::new();
    for view in mirror.sorted_services() {
        let spec = &view.service.spec;
        let note = format!("service, {} of {} running", view.running, view.desired);
        hits.push(page("service", &spec.name, &note, href("services", &spec.name)));
        let mounts = spec.task.container.mounts.iter().filter(|mount| mount.kind == MountKind::Volume);
        volumes
            .extend(mounts.map(|mount| mount.source.as_str()).filter(|name| !name.is_empty() && !name.contains("{{")));
    }
    hits.extend(mirror.stacks().into_iter().map(|name| page("stack", name, "stack", href("stacks", name))));
    for row in mirror.sorted_nodes() {
        let node = &row.view.node;
        let link = href("nodes", &mirror.node_reference(node.id));
        hits.push(page("node", &node.display_name(), &format!("node, {}", node.status.state), link));
    }
    let listed =
        |icon: Icon, name: &str, note: &str, section: &str| page(icon, name, note, href_with(section, &[("q", name)]));
    hits.extend(mirror.domains.domains.iter().map(|domain| listed("domain", &domain.name, "domain", "domains")));
    hits.extend(mirror.networks.values().map(|network| listed("network", &network.spec.name, "network", "networks")));
    for payload in mirror.payloads.values() {
        hits.push(listed("lock", &payload.spec.name, &payload.spec.kind.to_string(), "secrets"));
    }
    volumes.order();
    volumes.dedup();
    hits.extend(volumes.into_iter().map(|name| page("volume", name, "volume", href("volumes", name))));
}

fn actions(mirror: &Mirror, hits: &mut Vec<Hit>) {
    let action = |icon: Icon, verb: &str, action: &'static str, object: &str| Hit {
        icon,
        text: format!("{verb} {object}…"),
        action,
        object: object.to_owned(),
        ..Hit::default()
    };
    let mut terminals = Vec::new();
    for view in mirror.sorted_services() {
        let (service, name) = (&view.service, view.service.spec.name.as_str());
        hits.push(page("logs", &format!("Logs of {name}"), "", href_with("logs", &[("service", name)])));
        if !mirror.can_change(name, &service.spec.labels) {
            continue;
        }
        if !service.spec.mode.is_global() && !service.spec.mode.is_job() {
            hits.push(action("scale", "Scale", "service.scale", name));
        }
        hits.push(action("refresh", "Restart", "service.restart", name));
        if service.previous.is_some() {
            hits.push(action("undo", "Roll back", "service.rollback", name));
        }
        for row in mirror.tasks_of(service.id).iter().filter(|row| row.task.status.state == TaskState::Running) {
            let node = row.task.node.map(|id| mirror.node_name(id)).unwrap_or_default();
            let link = format!("/terminal?task={}", row.task.id);
            terminals.push(page("terminal", &format!("Open a terminal in {}", row.name), &node, link));
        }
    }
    if mirror.rights.is_admin() {
        hits.extend(mirror.nodes.keys().map(|id| action("node", "Drain", "node.drain", &mirror.node_reference(*id))));
    }
    hits.append(&mut terminals);
}

#[cfg(test)]
mod tests {
    use rswarm_types::access::Rights;

    use super::*;
    use crate::example;

    fn texts(mirror: &Mirror, text: &str) -> Vec<String> {
        find(mirror, text).into_iter().map(|hit| hit.text).collect()
    }

    #[test]
    fn objects_come_before_their_actions_and_exact_names_first() {
        let mirror = example::cluster();
        assert_eq!(texts(&mirror, "WEB")[..3], ["shop_web", "Logs of shop_web", "Scale shop_web…"]);
        assert_eq!(texts(&mirror, "shop")[0], "shop");
        assert_eq!(texts(&mirror, "roll web"), ["Roll back shop_web…"]);
        assert_eq!(texts(&mirror, " ").len(), PAGES.len());
        assert_eq!(texts(&example::large(), "e").len(), HITS_MAX);
        example::write(
            "search",
            "frame",
            "Hit",
            &[find(&mirror, "web"), find(&mirror, "o"), find(&mirror, "")].concat(),
        );
    }

    #[test]
    fn viewers_find_no_actions() {
        let mut mirror = example::cluster();
        mirror.rights = Rights::new(vec!["viewer".parse().unwrap()]);
        assert_eq!(texts(&mirror, "web"), ["shop_web", "Logs of shop_web"]);
    }
}
