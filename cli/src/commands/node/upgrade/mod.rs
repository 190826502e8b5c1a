//! The command `node upgrade`, and the upgrade of one node after the other.

mod jump;
mod steps;

use std::collections::BTreeSet;
use std::time::Duration;

use rswarm_api::pb;
use rswarm_types::node::NodeState;
use rswarm_types::sort::SortExt;
use rswarm_types::{NodeId, level};

use super::node_named;
use crate::args::node::Upgrade;
use crate::client::Client;
use crate::commands::cluster::{autolock, doctor};
use crate::commands::{nodes, services};
use crate::errors::{Error, Result};
use crate::host::Host;
use crate::install::health::{self, until_healthy};
use crate::install::{Destination, Machine, Passwords, Programs, stage_all};
use crate::output::{line, note, out};
use crate::render;
use crate::view::NodeView;

/// Time for which a node must stay healthy after its restart. A daemon that crashes at once is noticed within it.
const STEADY: Duration = Duration::from_secs(3);
const VERSION: &str = env!("CARGO_PKG_VERSION");

pub async fn run(client: &Client, args: &Upgrade) -> Result<()> {
    let (programs, mut passwords) = (Programs::read(&args.ssh.program)?, Passwords::new(args.ssh.sudo_password_stdin)?);
    let views = chosen(client, &args.nodes).await?;
    let cluster = client.read(pb::Empty {}, async |mut c, r| c.get_cluster(r).await).await?;
    let is_jump = cluster.feature_level < level::FLOOR;
    if is_jump {
        jump::check_choice(&views, &nodes(client).await?)?;
    }
    let is_older = cluster.feature_level < level::SAFE_DEFAULTS_LEVEL;
    let waiting = if is_older { waiting_services(client).await? } else { String::new() };
    // Read the keys now: a locked manager cannot tell them.
    let is_locked =
        views.iter().any(|view| view.node.membership.is_voter) && cluster.spec.is_some_and(|spec| spec.autolock);
    let keys = if is_locked { autolock::keys(client).await? } else { pb::UnlockKey::default() };

    let (mut machines, mut problems) = (Vec::new(), Vec::new());
    for view in &views {
        let opening = async {
            let to = destination(view, client.host(), args.user.as_deref())?;
            Machine::open(view.node.display_name(), to, &mut passwords, "").await
        };
        match opening.await {
            Ok(machine) => {
                let found = match machine.facts.member {
                    Some((_, id)) if id == view.node.id && !machine.facts.is_copy_of(&view.node) => {
                        let held = jump::held_problem(&machine).filter(|_| is_jump);
                        machine.facts.problems_to_install().into_iter().chain(held).collect()
                    }
                    _ => vec![format!(
                        "{} is another machine, or has left the cluster{}",
                        machine.to,
                        how_to_reach(view)
                    )],
                };
                problems.extend(found.into_iter().map(|problem| machine.error(problem)));
                machines.push((view.node.id, machine));
            }
            Err(error) => problems.push(Error::Failed(format!("{error}{}", how_to_reach(view)))),
        }
    }
    if problems.is_empty() {
        problems = stage_all(machines.iter_mut().map(|(_, machine)| machine).collect(), &programs).await;
    }
    if problems.is_empty() {
        let steps = views.iter().zip(&machines).filter_map(|(view, (_, machine))| {
            version_problem(&view.node.description.engine_version, &machine.version, is_jump)
                .map(|problem| machine.error(problem))
        });
        problems = steps.collect();
    }
    let agreed = match Error::gather(problems) {
        Ok(()) if is_jump => jump::confirm(cluster.feature_level, &waiting, args.yes),
        checked => checked.map(|()| note(&waiting)),
    };
    let result = match agreed {
        Ok(()) if is_jump => jump::run(client, &views, &mut machines, &keys).await,
        Ok(()) => upgrade_all(client, &mut machines, &keys).await,
        Err(error) => {
            note("no node was changed\n");
            Err(error)
        }
    };
    for (_, machine) in machines {
        machine.close().await;
    }
    result
}

/// Names the services that an older release would start on another node without their data.
async fn waiting_services(client: &Client) -> Result<String> {
    let all = services(client).await?;
    let specs = all.iter().map(|view| &view.service.spec);
    let waiting = specs.filter(|spec| spec.asked_wait().is_none() && spec.own_data().next().is_some());
    let names: BTreeSet<&str> = waiting.map(|spec| spec.name.as_str()).collect();
    if names.is_empty() {
        return Ok(String::new());
    }
    Ok(format!(
        "After the upgrade, these services wait for the node with their data, unless it is on a file server: {}\n\
         To let one start empty on another node instead: rswarm service update --volume-wait 15s SERVICE\n",
        Vec::from_iter(names).join(", ")
    ))
}

/// Returns the nodes with these names, or all that have not left the cluster.
async fn chosen(client: &Client, names: &[String]) -> Result<Vec<NodeView>> {
    let mut views: Vec<NodeView> = Vec::new();
    for name in names {
        let view = node_named(client, name).await?;
        if views.iter().all(|other| other.node.id != view.node.id) {
            views.push(view);
        }
    }
    if names.is_empty() {
        for view in nodes(client).await? {
            let (name, id) = (view.node.display_name(), view.node.id.short());
            match view.node.status.state {
                NodeState::Disconnected => note(&format!(
                    "warning: {name} has left, and new features wait until you remove it: rswarm node rm {id}\n"
                )),
                _ => views.push(view),
            }
        }
        views.order_by_key(|view| view.node.display_name());
    }
    Ok(views)
}

/// Returns the way to a node. `daemon` is the one that this command talks to.
fn destination(view: &NodeView, daemon: &Host, user: Option<&str>) -> Result<Destination> {
    let name = view.node.display_name();
    let found = match (view.node.spec.labels.get(Destination::LABEL), daemon, view.node.status.address) {
        (_, Host::Socket(_), _) if view.is_self && crate::local_daemon::IS_INCLUDED => Ok(Destination::Local),
        (Some(label), ..) => Destination::parse(label),
        (None, Host::Ssh { target, port }, _) if view.is_self => {
            Ok(Destination::Ssh { target: target.clone(), port: *port })
        }
        (None, _, Some(address)) => Destination::of_address(user, address),
        (None, _, None) => Err(Error::Failed("it has no address".into())),
    };
    found.map_err(|error| Error::Failed(format!("{name}: {error}")))
}

fn how_to_reach(view: &NodeView) -> String {
    // A machine that has joined again has two nodes with the same name.
    let (label, id) = (Destination::LABEL, view.node.id.short());
    let removal = match view.node.status.state {
        NodeState::Ready => String::new(),
        _ => format!("\n       if this node is gone for good: rswarm node rm {id}"),
    };
    format!(
        "\n       to reach it in another way: rswarm node update --label-add {label}=USER@HOST {id}\n       \
         to leave it out, name the other nodes{removal}"
    )
}

/// Returns the first two numbers of a version.
fn release(version: &str) -> Option<(u32, u32)> {
    let mut numbers = version.split(['.', ' ']).map(str::parse::<u32>);
    Some((numbers.next()?.ok()?, numbers.next()?.ok()?))
}

/// Returns why a node cannot go from one version to another.
fn version_problem(from: &str, to: &str, is_jump: bool) -> Option<String> {
    // A node that has never connected has no version.
    let (old, new) = release(from).zip(release(to))?;
    if new < old {
        return Some(format!(
            "it runs {from}, and the program is the older {to}\n       run the newer program, or give it with --program"
        ));
    }
    // Only a program of the same release knows its floor and its upgrade steps.
    let skips = is_jump || new.0 == old.0 && new.1 > old.1 + 1;
    (skips && Some(new) != release(VERSION)).then(|| {
        format!(
            "it runs {from}, and rswarm {VERSION} cannot upgrade it to {to}\n       run this command with rswarm {to}"
        )
    })
}

/// Returns the key by which nodes are upgraded. Unhealthy nodes come first, so that a second run stops at the same
/// node. Workers show whether the program works before a manager depends on it. The leader changes only once.
fn rank(view: &NodeView) -> impl Ord + use<> {
    (health::problem(view).is_none(), view.node.membership.is_voter, view.is_leader, view.is_self)
}

/// Returns why a node must not restart now.
fn quorum_problem(id: NodeId, views: &[NodeView]) -> Option<String> {
    let voters: Vec<&NodeView> = views.iter().filter(|view| view.node.membership.is_voter).collect();
    let others = voters.iter().filter(|view| view.node.id != id);
    let missing: Vec<String> = others.filter(|view| !view.is_reachable).map(|view| view.node.display_name()).collect();
    // With one or two managers, every restart interrupts the cluster, and waiting would not help.
    let is_safe = voters.iter().all(|view| view.node.id != id)
        || missing.is_empty()
        || voters.len() - missing.len() - 1 > voters.len() / 2;
    (!is_safe).then(|| {
        format!(
            "its restart would leave the managers without a majority\n       first bring back or demote: {}",
            missing.join(", ")
        )
    })
}

/// Upgrades one node after the other, and leaves those that were not reached in `machines`.
async fn upgrade_all(client: &Client, machines: &mut Vec<(NodeId, Machine)>, keys: &pb::UnlockKey) -> Result<()> {
    let examiner = client.waiting_for("checking the nodes".into());
    let before = doctor::examine(&examiner, &|_| {}).await?;
    while !machines.is_empty() {
        // The leader may have changed since the last node.
        let views = nodes(client).await?;
        let view = |id: NodeId| views.iter().find(|view| view.node.id == id);
        let next = (0..machines.len()).min_by_key(|at| view(machines[*at].0).map(rank)).unwrap_or(0);
        let (id, machine) = machines.remove(next);
        let result = match quorum_problem(id, &views).filter(|_| !machine.is_current()) {
            Some(problem) => Err(machine.error(problem)),
            None => upgrade(client, (id, machine), keys, &before).await,
        };
        if result.is_err() && !machines.is_empty() {
            let names: Vec<&str> = machines.iter().map(|(_, machine)| machine.name.as_str()).collect();
            note(&format!("the upgrade stops before these nodes: {}\n", names.join(", ")));
        }
        result?;
    }
    out(&render::doctor::text(&doctor::examine(&examiner, &|_| {}).await?))
}

/// Restarts a node with the new program, and waits until it is healthy. Faults in `before` do not count.
async fn upgrade(
    client: &Client,
    (id, mut machine): (NodeId, Machine),
    keys: &pb::UnlockKey,
    before: &pb::Diagnosis,
) -> Result<()> {
    let (name, version, is_current) = (machine.name.clone(), machine.version.clone(), machine.is_current());
    // The level rises as soon as the last node has connected, even if that node fails afterwards.
    let condition = "unless the cluster has already raised its feature level";
    let way_back = machine.way_back().map(|command| format!("\n       to go back, {condition}, run there: {command}"));
    let advice = format!("\n       see there: journalctl -u rswarm{}", way_back.unwrap_or_default());
    if !is_current && let Err(error) = machine.install(false).await {
        machine.close().await;
        return Err(Error::Failed(format!("{error}{advice}")));
    }
    let daemon = machine.into_client().await?;
    let waiting = async {
        let look = async || -> Result<Option<String>> {
            if let Some(problem) = daemon_problem(&daemon, keys).await? {
                return Ok(Some(problem));
            }
            Ok(match health::view(client, id).await {
                Ok(view) => node_problem(&view, &version),
                Err(error) => Some(error.to_string()),
            })
        };
        until_healthy(&name, if is_current { Duration::ZERO } else { STEADY }, &look).await?;
        let examine = async || match (look().await?, is_current) {
            (None, false) => Ok(doctor::examine(client, &|_| {})
                .await
                .map_or_else(|error| Some(error.to_string()), |now| new_fault(&name, before, &now))),
            (problem, _) => Ok(problem),
        };
        until_healthy(&name, Duration::ZERO, examine).await
    };
    waiting.await.map_err(|error: Error| Error::Failed(format!("{name}: {error}{advice}")))?;
    line(&format!("Node {name} {} rswarm {version}.", if is_current { "already runs" } else { "now runs" }))
}

/// Returns why a node's daemon is not active yet, and unlocks it if necessary.
///
/// The connection breaks if the daemon ends, so a crash is an error even if systemd restarts the daemon.
async fn daemon_problem(daemon: &Client, keys: &pb::UnlockKey) -> Result<Option<String>> {
    let info = daemon.info().await;
    let info = info.map_err(|_| Error::Failed("its daemon has ended, or the connection was lost".into()))?;
    if info.swarm_state == "locked" {
        unlock(daemon, keys).await?;
    }
    let is_active = info.swarm_state == "active" && !(info.is_manager && info.leader.is_empty());
    Ok((!is_active).then(|| format!("its daemon is \"{}\" {}", info.swarm_state, info.swarm_error)))
}

/// Returns why the managers do not count a node as healthy with this version.
fn node_problem(view: &NodeView, version: &str) -> Option<String> {
    match &view.node.description.engine_version {
        seen if seen != version => Some(format!("the managers still see version {seen}")),
        _ => health::problem(view),
    }
}

async fn unlock(daemon: &Client, keys: &pb::UnlockKey) -> Result<()> {
    let mut result = Err(Error::Failed("it is locked\n       run there: rswarm unlock".into()));
    // A manager that was off when the key changed needs the previous one.
    for text in [&keys.text, &keys.former].into_iter().filter(|text| !text.is_empty()) {
        let key = pb::UnlockKey { text: text.clone(), ..Default::default() };
        result = daemon.node(key, async |mut c, r| c.unlock(r).await).await.map(drop);
        if result.is_ok() {
            break;
        }
    }
    result
}

/// Returns a fault of a node that it did not have before.
fn new_fault(name: &str, before: &pb::Diagnosis, now: &pb::Diagnosis) -> Option<String> {
    let is_its = |finding: &&pb::Finding| finding.is_fault && finding.nodes.iter().any(|node| node == name);
    let is_new = |new: &&pb::Finding| {
        !before.findings.iter().filter(is_its).any(|old| (&old.code, &old.nodes) == (&new.code, &new.nodes))
    };
    now.findings.iter().filter(is_its).find(is_new).map(|fault| format!("{}\n       {}", fault.problem, fault.advice))
}

#[cfg(test)]
mod tests {
    use rswarm_types::spec::Role;

    use super::*;

    /// Returns a node for each letter: `w` is a worker, `m` a manager, `l` the leader, and `d` a manager that is down.
    pub(super) fn views(letters: &str) -> Vec<NodeView> {
        let view = |(number, letter): (u128, char)| {
            let mut view =
                NodeView { is_leader: letter == 'l', is_reachable: "ml".contains(letter), ..NodeView::default() };
            view.node.id = NodeId(number);
            view.node.description.hostname = format!("{letter}{number}");
            view.node.membership.is_voter = letter != 'w';
            view.node.spec.role = if letter == 'w' { Role::Worker } else { Role::Manager };
            view.node.status.state = if letter == 'd' { NodeState::Down } else { NodeState::Ready };
            view
        };
        (0..).zip(letters.chars()).map(view).collect()
    }

    #[test]
    fn unhealthy_nodes_come_first_then_workers_and_the_leader_last() {
        let mut all = views("lmmwd");
        all[1].is_self = true;
        all.sort_by_key(rank);
        assert_eq!(all.iter().map(|view| view.node.display_name()).collect::<Vec<_>>(), ["d4", "w3", "m2", "m1", "l0"]);
    }

    #[test]
    fn a_manager_restarts_only_if_the_others_keep_their_majority() {
        // The first node restarts.
        for letters in ["l", "ml", "mml", "dml", "wmld", "mmmld"] {
            assert_eq!(quorum_problem(NodeId(0), &views(letters)), None, "{letters}");
        }
        for letters in ["mld", "mmld", "mmldd"] {
            assert!(quorum_problem(NodeId(0), &views(letters)).is_some(), "{letters}");
        }
    }

    #[test]
    fn going_back_is_refused_and_only_this_release_skips_others() {
        for (from, to) in
            [("0.3.0", "0.4.0"), ("0.4.0", "0.4.0"), ("0.9.1", "0.10.0"), ("0.9.0", "1.0.0"), ("", "0.4.0")]
        {
            assert_eq!(version_problem(from, to, false), None, "{from} {to}");
        }
        assert!(version_problem("0.10.0", "0.9.0", false).unwrap().contains("older"));
        for is_jump in [false, true] {
            assert_eq!(version_problem("0.2.0", VERSION, is_jump), None);
            assert!(version_problem("0.2.0", "0.99.0", is_jump).unwrap().contains("with rswarm 0.99.0"));
        }
        assert!(version_problem("0.3.0", "0.4.0", true).unwrap().contains("with rswarm 0.4.0"));
    }

    #[test]
    fn a_node_is_reached_by_its_label_or_else_by_its_address() {
        let mut view = views("w").remove(0);
        let (local, remote) = (Host::Socket("/a".into()), Host::Ssh { target: "me@m1".into(), port: Some(22) });
        let way = |view: &NodeView, daemon| destination(view, daemon, Some("admin")).unwrap().to_string();
        view.node.status.address = "fd00::1".parse().ok();
        assert_eq!(way(&view, &local), "admin@[fd00::1]");
        view.is_self = true;
        assert_eq!(way(&view, &remote), "me@m1:22");
        view.node.spec.labels.insert(Destination::LABEL.into(), "root@w1".into());
        assert_eq!([way(&view, &remote), way(&view, &local)], ["root@w1", "localhost"]);
    }

    #[test]
    fn only_new_faults_of_the_node_stop_an_upgrade() {
        let diagnosis = |findings: &[(&str, &str, bool)]| {
            let finding = |(code, node, is_fault): &(&str, &str, bool)| pb::Finding {
                code: (*code).into(),
                nodes: vec![(*node).into()],
                is_fault: *is_fault,
                ..Default::default()
            };
            pb::Diagnosis { findings: findings.iter().map(finding).collect(), ..Default::default() }
        };
        let before = diagnosis(&[("disk", "w1", true), ("path", "w1", false)]);
        let harmless = diagnosis(&[("disk", "w1", true), ("clock", "w1", false), ("path", "w2", true)]);
        assert_eq!(new_fault("w1", &before, &harmless), None);
        assert!(new_fault("w1", &before, &diagnosis(&[("path", "w1", true)])).is_some());
    }
}
