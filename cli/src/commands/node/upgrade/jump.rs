//! Upgrades a cluster from below the floor. Its programs cannot work beside this release, so all nodes restart together.

use futures::future::join_all;
use rswarm_api::pb;
use rswarm_types::limits::FEATURE_LEVEL;
use rswarm_types::sort::SortExt;
use rswarm_types::{NodeId, level};

use super::{VERSION, daemon_problem, node_problem, steps};
use crate::client::Client;
use crate::commands::cluster::doctor;
use crate::commands::nodes;
use crate::confirm::is_confirmed;
use crate::errors::{Error, Result};
use crate::install::Machine;
use crate::install::health::until_healthy;
use crate::output::{line, note, out};
use crate::render;
use crate::view::NodeView;

/// Checks that the chosen nodes include every running node, and a majority of the managers.
pub fn check_choice(chosen: &[NodeView], all: &[NodeView]) -> Result<()> {
    let (with, without): (Vec<&NodeView>, Vec<_>) =
        all.iter().partition(|view| chosen.iter().any(|other| other.node.id == view.node.id));
    let voters = |views: &[&NodeView]| views.iter().filter(|view| view.node.membership.is_voter).count();
    let has_majority = voters(&with) > voters(&without);
    let is_needed = |view: &&&NodeView| !view.node.is_lost() || !has_majority && view.node.membership.is_voter;
    let mut needed: Vec<String> = without.iter().filter(is_needed).map(|view| view.node.display_name()).collect();
    needed.order();
    if needed.is_empty() {
        return Ok(());
    }
    Err(Error::Usage(format!(
        "this upgrade skips a release, so it can leave out only nodes that are down, and needs most managers\n       \
         also name: {}",
        needed.join(" ")
    )))
}

/// Returns why the cluster would refuse a machine's daemon after a jump.
pub fn held_problem(machine: &Machine) -> Option<String> {
    machine.facts.held_level.filter(|level| *level < FEATURE_LEVEL).map(|level| {
        format!(
            "its daemon is held at feature level {level}, and this upgrade leads to level {FEATURE_LEVEL}\n       \
             remove \"feature-level\" from its configuration file or its unit"
        )
    })
}

/// Prints the upgrade steps for a cluster at this feature level and a note about its services, and asks whether to go on.
pub fn confirm(from: u32, services: &str, is_agreed: bool) -> Result<()> {
    let old = level::version_of(from);
    out(&steps::since(old))?;
    note(&format!(
        "{services}The upgrade from {old} to {VERSION} restarts the daemons of all nodes together. Containers keep running, but\n\
         those with automatic failover freeze if the managers need more than 15 s.\n"
    ));
    let question =
        "The only way back is a backup from the installed program: rswarm backup save FILE\nUpgrade all nodes now?";
    match is_agreed || is_confirmed(question, "--yes")? {
        true => Ok(()),
        false => Err(Error::Failed("the upgrade was cancelled".into())),
    }
}

/// Upgrades all `machines`, which are the nodes in `views`. The caller must close the machines that remain in the list.
pub async fn run(
    client: &Client,
    views: &[NodeView],
    machines: &mut Vec<(NodeId, Machine)>,
    keys: &pb::UnlockKey,
) -> Result<()> {
    let version = machines.first().map_or(VERSION.to_owned(), |(_, machine)| machine.version.clone());
    // Every node has the program before the first one stops, so that a restart or a reboot finishes the upgrade.
    let step = format!("installing rswarm {version}");
    if let Err(error) = Error::gather(each(machines, &step, async |own| own.put_in_place(false).await).await) {
        note("no daemon was restarted; run the command again before a node reboots\n");
        return Err(error);
    }
    let unlock = if keys.text.is_empty() { "" } else { ", and then on the managers: rswarm unlock" };
    let by_hand = format!("systemctl restart rswarm{unlock}");
    note(&format!("If this command is interrupted from now on, run on every node: {by_hand}\n"));
    let is_manager = |id: NodeId| views.iter().any(|view| view.node.id == id && view.node.membership.is_voter);
    let (mut managers, mut workers): (Vec<_>, Vec<_>) = machines.drain(..).partition(|(id, _)| is_manager(*id));
    // An old leader would replace the tasks of upgraded nodes. After an error, the others must still come back.
    let mut problems = each(&mut managers, "stopping the daemon", async |own| own.stop().await).await;
    problems.extend(each(&mut workers, "restarting the daemon", async |own| own.restart().await).await);
    machines.append(&mut workers);
    let starts = managers.into_iter().map(|(_, machine)| start_manager(machine, keys));
    problems.extend(join_all(starts).await.into_iter().filter_map(Result::err));
    if !problems.is_empty() {
        note(&format!("All nodes have the new program. Fix these problems, and then run on their nodes: {by_hand}\n"));
        return Error::gather(problems);
    }
    until_healthy("the cluster", super::STEADY, async || {
        Ok(match nodes(client).await {
            Ok(now) => now.iter().filter(|view| views.iter().any(|old| old.node.id == view.node.id)).find_map(|view| {
                node_problem(view, &version).map(|problem| format!("{}: {problem}", view.node.display_name()))
            }),
            Err(error) => Some(error.to_string()),
        })
    })
    .await?;
    for view in views {
        line(&format!("Node {} now runs rswarm {version}.", view.node.display_name()))?;
    }
    let examiner = client.waiting_for("checking the nodes".into());
    out(&render::doctor::text(&doctor::examine(&examiner, &|_| {}).await?))
}

/// Performs a step on all machines at the same time, and returns the errors.
async fn each(
    machines: &mut [(NodeId, Machine)],
    name: &str,
    step: impl AsyncFn(&mut Machine) -> Result<()>,
) -> Vec<Error> {
    let steps = machines.iter_mut().map(|(_, machine)| {
        machine.say(name);
        step(machine)
    });
    join_all(steps).await.into_iter().filter_map(Result::err).collect()
}

/// Starts and unlocks a manager, and waits until it has a leader.
async fn start_manager(mut machine: Machine, keys: &pb::UnlockKey) -> Result<()> {
    machine.say("starting the daemon");
    if let Err(error) = machine.restart().await {
        machine.close().await;
        return Err(error);
    }
    let name = machine.name.clone();
    let daemon = machine.into_client().await?;
    let waited = until_healthy(&name, std::time::Duration::ZERO, async || daemon_problem(&daemon, keys).await).await;
    waited.map_err(|error| Error::Failed(format!("{name}: {error}\n       see there: journalctl -u rswarm")))
}

#[cfg(test)]
mod tests {
    use super::super::tests::views;
    use super::*;

    #[test]
    fn a_jump_leaves_out_only_nodes_that_are_down_and_no_majority() {
        let needed = |letters: &str, count: usize| {
            let all = views(letters);
            let refusal = check_choice(&all[..count], &all).err()?.to_string();
            Some(refusal.split_once("also name: ")?.1.to_owned())
        };
        assert_eq!([needed("lmw", 3), needed("lmwd", 3)], [None, None]);
        assert_eq!(needed("lmdw", 2).unwrap(), "w3");
        assert_eq!(needed("wlmd", 1).unwrap(), "d3 l1 m2");
        assert_eq!(needed("lmdd", 2).unwrap(), "d2 d3");
    }
}
