//! `status`: the cluster on one screen, with its problems.

use std::collections::BTreeMap;

use rswarm_api::pb;
pub use rswarm_client::status::{OF_TWO_MANAGERS, is_short, reason};
use rswarm_client::status::{is_told_by_service, of_managers, of_node, of_service};
use rswarm_types::node::NodeState;
use rswarm_types::spec::Role;

use crate::view::{NodeView, ServiceView};
use crate::visible::one_line;

/// Maximum number of problems to show in each section. Other commands list all of them.
const LINES_MAX: usize = 10;
/// Checks of `doctor` that concern the links between nodes.
const LINKS: [&str; 5] = ["control port", "data path", "path MTU", "gossip", "tunnels"];
const RED: (&str, &str) = ("\x1b[31m", "\x1b[0m");

/// Returns the text of `status`. `reasons` contains the known reasons for missing tasks, by the service's name.
/// `found` contains the other problems of services that the managers know.
pub fn text(
    nodes: &[NodeView],
    services: &[ServiceView],
    reasons: &BTreeMap<String, String>,
    found: &[pb::Finding],
    is_coloured: bool,
) -> String {
    let mut out = String::new();
    let mut part = |title, summary: String, troubles| out += &section(title, &summary, troubles, is_coloured);
    let managers: Vec<&NodeView> = nodes.iter().filter(|view| view.node.membership.role == Role::Manager).collect();
    // Managers without a vote do not count yet.
    let voters = managers.iter().filter(|view| view.node.membership.is_voter).count();
    let leader = managers.iter().find(|view| view.is_leader);
    let leads = leader.map_or_else(|| "none leads".into(), |view| format!("{} leads", view.node.display_name()));
    part("Managers", format!("{voters}, {leads}"), of_managers(nodes));

    let ready = nodes.iter().filter(|view| view.node.status.state == NodeState::Ready).count();
    let (shortages, found): (Vec<_>, Vec<_>) =
        found.iter().partition(|finding| ["nodes", "disks"].contains(&finding.check.as_str()));
    let of_nodes = nodes.iter().flat_map(of_node).chain(shortages.iter().map(|finding| finding.problem.clone()));
    part("Nodes", format!("{ready} of {} ready", nodes.len()), of_nodes.collect());

    let go_on = services.iter().filter(|view| {
        !view.service.spec.runs_to_an_end() || is_short(view) || !view.service.spec.mode.is_job() && view.completed == 0
    });
    // Additional tasks, such as canaries, must not hide those that another service lacks.
    let (running, desired) = go_on.fold((0, 0), |(r, d), view| (r + view.running.min(view.desired), d + view.desired));
    let stopped = match super::stack::stopped(services)[..] {
        [] => String::new(),
        [name] => format!("; stack {} is stopped", one_line(name)),
        ref names => format!("; {} stacks are stopped", names.len()),
    };
    let summary = format!("{}, {running} of {desired} tasks run{stopped}", services.len());
    let others = found.iter().filter(|finding| !is_told_by_service(finding));
    let others = others.map(|finding| finding.problem.strip_prefix("service ").unwrap_or(&finding.problem).to_owned());
    let own =
        services.iter().filter_map(|view| of_service(view, reasons.get(&view.service.spec.name).map(String::as_str)));
    part("Services", summary, own.chain(others).collect());
    out
}

/// Returns the incidents, with times in the zone of `now`.
pub fn history(list: &pb::IncidentList, now: &jiff::Zoned) -> String {
    let clock = |ms: u64| {
        let at = jiff::Timestamp::from_millisecond(i64::try_from(ms).unwrap_or_default()).unwrap_or_default();
        let at = at.to_zoned(now.time_zone().clone());
        at.strftime(if at.date() == now.date() { "%H:%M" } else { "%b %d %H:%M" }).to_string()
    };
    let mut out = format!("\nHistory (times in {})\n", now.strftime("%Z"));
    if list.left_out > 0 {
        out += &format!("{} earlier incidents are left out\n", list.left_out);
    }
    for pb::Incident { at, last_at, count, text, .. } in &list.incidents {
        let again = if *count > 1 {
            format!(" (and {} more like it until {})", count - 1, clock(*last_at))
        } else {
            String::new()
        };
        out += &format!("{}  {}{again}\n", clock(*at), one_line(text));
    }
    if list.incidents.is_empty() {
        out += "no node has reported a crash, a kill or a shortage that you may see\n";
    }
    if !list.missing.is_empty() {
        out += &format!("unknown, because they are down or silent: {}\n", list.missing.join(", "));
    }
    out
}

/// Returns the section about the links between nodes, from the findings of `doctor`.
pub fn links(diagnosis: &pb::Diagnosis, is_coloured: bool) -> String {
    let pairs = diagnosis.checks.iter().find(|check| check.name == "data path").map(|check| check.summary.as_str());
    let faults =
        diagnosis.findings.iter().filter(|finding| finding.is_fault && LINKS.contains(&finding.check.as_str()));
    section("Links", pairs.unwrap_or_default(), faults.map(|fault| fault.problem.clone()).collect(), is_coloured)
}

/// Returns a summary, with the problems below it.
pub fn section(title: &str, summary: &str, mut troubles: Vec<String>, is_coloured: bool) -> String {
    let more = troubles.len().saturating_sub(LINES_MAX);
    troubles.truncate(LINES_MAX);
    if more > 0 {
        troubles.push(format!("and {more} more"));
    }
    let (on, off) = if is_coloured { RED } else { ("", "") };
    let troubles = troubles.iter().map(|trouble| format!("{:<11}{on}{}{off}\n", "", one_line(trouble)));
    format!("{title:<11}{}\n{}", one_line(summary), troubles.collect::<String>())
}
