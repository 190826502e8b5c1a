//! Finds problems in the replicated state: nodes, managers, published ports and services.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;

use rswarm_types::ServiceId;
use rswarm_types::finding::Code;
use rswarm_types::level;
use rswarm_types::limits::FEATURE_LEVEL;
use rswarm_types::node::{Node, NodeState};
use rswarm_types::sort::CollectExt;
use rswarm_types::spec::Role;
use rswarm_types::task::Task;

use super::{Check, Diagnosis, Finding, Observed, count};
use crate::diagnose::Standing;

/// Maximum number of log entries that a healthy manager may be behind.
const LAG_ENTRIES_MAX: u64 = 1_000;

/// The leader's own standing. It is constant, because the leader always has the complete log.
const LEADS: Standing = Standing { lacks: 0, silent_ms: Some(0), behind_ms: 0 };

/// Maximum number of nodes that a finding lists by name.
const NAMES_MAX: usize = 5;

pub(super) fn judge(observed: &Observed, diagnosis: &mut Diagnosis) {
    nodes(observed, diagnosis);
    managers(observed, diagnosis);
    ports(observed, diagnosis);
    services(observed, diagnosis);
}

fn nodes(observed: &Observed, diagnosis: &mut Diagnosis) {
    let answered = observed.examinations().count();
    let summary = format!("{} of {} examined", answered, count(observed.nodes.len(), "node"));
    diagnosis.summaries.insert(Check::Nodes, summary);
    let ready = observed.nodes.values().filter(|n| n.status.state == NodeState::Ready);
    let ready: BTreeSet<String> = ready.map(|n| n.display_name()).collect_tree();
    for node in observed.nodes.values().filter(|n| n.status.state != NodeState::Ready) {
        let name = node.display_name();
        let said = if node.status.message.is_empty() { String::new() } else { format!(": {}", node.status.message) };
        let labels = Vec::from_iter(
            node.spec
                .labels
                .iter()
                .map(|(key, value)| format!("--label-add {}", rswarm_types::shell::word(&format!("{key}={value}")))),
        );
        // Labels attract secrets, so only an admin may give them to the new node.
        let labels = match labels.join(" ") {
            flags if flags.is_empty() => flags,
            flags => format!("; to give the new one its labels: rswarm node update {flags} {name}"),
        };
        let advice = match ready.get(&name) {
            Some(_) if node.membership.role == Role::Manager => {
                format!(
                    "the machine has joined again as a new node; remove the old one: rswarm node demote {0}; rswarm node rm {0}{labels}",
                    node.id
                )
            }
            Some(_) => {
                format!(
                    "the machine has joined again as a new node; remove the old one: rswarm node rm {}{labels}",
                    node.id
                )
            }
            None => format!(
                "on {name}: systemctl status rswarm; rswarm info shows whether it reaches 2377/tcp of a manager{}; if the node is lost permanently: {}rswarm node rm --force {name}",
                may_be_locked(observed, node),
                if node.spec.role == Role::Manager { format!("rswarm node demote {name}; ") } else { String::new() },
            ),
        };
        diagnosis.findings.push(Finding {
            code: Code::NodeDown,
            check: Check::Nodes,
            object: String::new(),
            is_fault: true,
            problem: format!("{name} is {}{said}", node.status.state),
            advice,
            nodes: vec![name],
        });
    }
    versions(observed, diagnosis);
    for examined in &observed.examined {
        let is_ready = observed.node(examined.node).is_some_and(|n| n.status.state == NodeState::Ready);
        let (Err(error), true) = (&examined.examination, is_ready) else { continue };
        let name = observed.name(examined.node);
        diagnosis.findings.push(Finding {
            code: Code::NodeSilent,
            check: Check::Nodes,
            object: String::new(),
            is_fault: true,
            problem: format!("{name} is ready but could not be examined: {error}"),
            advice: format!(
                "on {name}: check whether the daemon hangs or is stopped: systemctl status rswarm; top{}",
                observed.node(examined.node).map(|node| may_be_locked(observed, node)).unwrap_or_default()
            ),
            nodes: vec![name],
        });
    }
}

/// Returns additional advice for managers that may be locked after a restart.
fn may_be_locked(observed: &Observed, node: &Node) -> &'static str {
    match observed.has_autolock && node.membership.role == Role::Manager {
        true => "; if the manager is locked: rswarm unlock",
        false => "",
    }
}

fn versions(observed: &Observed, diagnosis: &mut Diagnosis) {
    let mut by_version: BTreeMap<&str, Vec<String>> = BTreeMap::new();
    for node in observed.nodes.values().filter(|n| n.status.state == NodeState::Ready) {
        by_version.entry(&node.description.engine_version).or_default().push(node.display_name());
    }
    let older = level::older(FEATURE_LEVEL, observed.nodes.values().map(AsRef::as_ref));
    if !older.is_empty() {
        let (problem, held) = match observed.feature_level {
            FEATURE_LEVEL => ("the cluster refuses nodes with an older release".to_owned(), ""),
            level => (
                format!("the cluster uses feature level {level} of {FEATURE_LEVEL}"),
                "; the daemon's option --feature-level can also limit the level",
            ),
        };
        diagnosis.findings.push(Finding {
            code: Code::FeatureLevel,
            check: Check::Nodes,
            object: "cluster".into(),
            is_fault: false,
            problem: format!("{problem}: {}", shorten(&older)),
            advice: format!(
                "upgrade these nodes: rswarm node upgrade; remove nodes that no longer exist: rswarm node rm{held}"
            ),
            nodes: observed
                .nodes
                .values()
                .filter(|node| level::is_older(node, FEATURE_LEVEL))
                .map(|n| n.display_name())
                .collect(),
        });
    }
    if by_version.len() < 2 {
        return;
    }
    let told: Vec<String> =
        by_version.iter().map(|(version, nodes)| format!("{version} on {}", shorten(nodes))).collect();
    diagnosis.findings.push(Finding {
        code: Code::VersionSkew,
        check: Check::Nodes,
        object: "cluster".into(),
        is_fault: false,
        problem: format!("nodes run different versions: {}", told.join("; ")),
        advice: "upgrade all nodes to the newest version, workers first; its new features need all nodes".into(),
        nodes: by_version.into_values().flatten().collect(),
    });
}

/// Returns the first names of a list, and the number of the remaining ones.
pub fn shorten(names: &[String]) -> String {
    let shown: Vec<&str> = names.iter().take(NAMES_MAX).map(String::as_str).collect();
    match names.len().saturating_sub(NAMES_MAX) {
        0 => shown.join(", "),
        more => format!("{} and {more} more", shown.join(", ")),
    }
}

fn entries(number: u64) -> String {
    if number == 1 { "1 log entry".into() } else { format!("{number} log entries") }
}

fn managers(observed: &Observed, diagnosis: &mut Diagnosis) {
    let voters = &observed.voters;
    let of_member = |member| {
        let mut nodes = observed.nodes.values();
        nodes.find(|n| n.membership.role == Role::Manager && n.membership.member == member)
    };
    diagnosis.summaries.insert(Check::Managers, count(voters.len(), "voter"));
    for node in observed.nodes.values().filter(|n| n.status.state == NodeState::Ready) {
        let (name, trouble) = (node.display_name(), &node.description.manager_trouble);
        if !trouble.is_empty() {
            diagnosis.findings.push(Finding {
                code: Code::ManagerStopped,
                check: Check::Managers,
                object: String::new(),
                is_fault: true,
                problem: format!("the manager on {name} is not running: {trouble}"),
                advice: format!("fix this on {name}; the manager then restarts automatically"),
                nodes: vec![name],
            });
        }
    }
    let mut lost = Vec::new();
    for member in voters {
        let Some(node) = of_member(*member) else { continue };
        let name = node.display_name();
        let standing = observed.progress.get(member).copied().unwrap_or(LEADS);
        let lacks = standing.lacks;
        if node.status.state != NodeState::Ready || !standing.is_heard() {
            lost.push(name);
        } else if lacks > LAG_ENTRIES_MAX || standing.lags() {
            diagnosis.findings.push(Finding {
                code: Code::ManagerLags,
                check: Check::Managers,
                object: String::new(),
                is_fault: false,
                problem: format!("manager {name} is {} behind the leader", entries(lacks)),
                advice: format!(
                    "on {name}: check for a slow disk or network; rswarm doctor reports them under disks and data path"
                ),
                nodes: vec![name],
            });
        }
    }
    let is_voter = |node: &Node| voters.contains(&node.membership.member);
    for node in observed.nodes.values().filter(|n| n.membership.role == Role::Manager && !is_voter(n)) {
        let name = node.display_name();
        let lacks = observed.progress.get(&node.membership.member).map(|standing| standing.lacks);
        let lacks = lacks.map_or_else(String::new, |lacks| format!(": it is missing {}", entries(lacks)));
        diagnosis.findings.push(Finding {
            code: Code::ManagerWaits,
            check: Check::Managers,
            object: String::new(),
            is_fault: false,
            problem: format!("{name} is becoming a manager, but has no vote yet{lacks}"),
            advice: format!(
                "wait a moment; if this does not change, check on {name}: journalctl -u rswarm; or cancel the promotion: rswarm node demote {name}"
            ),
            nodes: vec![name],
        });
    }
    if lost.is_empty() {
        return;
    }
    let majority = voters.len() / 2 + 1;
    let spare = (voters.len() - lost.len()).saturating_sub(majority);
    let (code, is_fault, means) = match spare {
        0 => (Code::QuorumAtRisk, true, "if one more fails, the cluster accepts no changes".to_owned()),
        spare => (Code::ManagerLost, false, format!("the cluster survives {}", count(spare, "more failure"))),
    };
    diagnosis.findings.push(Finding {
        code,
        check: Check::Managers,
        object: "cluster".into(),
        is_fault,
        problem: format!(
            "{} of {} unreachable: {}; {means}",
            lost.len(),
            count(voters.len(), "manager"),
            lost.join(", ")
        ),
        advice: "bring them back, or replace them: rswarm node demote NAME; rswarm node promote OTHER".into(),
        nodes: lost,
    });
}

fn ports(observed: &Observed, diagnosis: &mut Diagnosis) {
    let published: usize = observed.services.iter().map(|s| s.spec.endpoint.ports.len()).sum();
    diagnosis.summaries.insert(Check::Ports, count(published, "published port"));
    for node in observed.nodes.values().filter(|n| n.status.state == NodeState::Ready) {
        let name = node.display_name();
        for problem in &node.description.port_problems {
            let (port, protocol) = (problem.port, problem.protocol);
            diagnosis.findings.push(Finding {
                code: Code::PortTaken,
                check: Check::Ports,
                object: String::new(),
                is_fault: true,
                nodes: vec![name.clone()],
                problem: format!("{name} does not answer on published port {port}/{protocol}: {}", problem.reason),
                advice: format!(
                    "on {name}: stop the program that uses the port (see rswarm ps, or ss -lnp 'sport = :{port}'), or publish \
                     another port"
                ),
            });
        }
    }
}

fn services(observed: &Observed, diagnosis: &mut Diagnosis) {
    diagnosis.summaries.insert(Check::Services, count(observed.services.len(), "service"));
    diagnosis.findings.extend(observed.troubles.iter().cloned());
    let mut waiting: BTreeMap<ServiceId, &Arc<Task>> = BTreeMap::new();
    for task in observed.tasks.iter().filter(|task| task.is_live() && task.is_unplaced()) {
        waiting.entry(task.service).or_insert(task);
    }
    for service in &observed.services {
        let name = service.spec.name.as_str();
        if let Some(task) = waiting.get(&service.id) {
            diagnosis.findings.push(Finding {
                code: Code::TaskUnplaced,
                check: Check::Services,
                object: format!("service {name}"),
                is_fault: true,
                nodes: Vec::new(),
                problem: format!("service {name}: a task cannot be placed: {}", task.status.error),
                advice: format!("find out why, and what would help: rswarm service ps --explain {name}"),
            });
        }
    }
}
