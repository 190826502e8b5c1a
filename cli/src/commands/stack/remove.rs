//! The command `stack rm`, and the wait for the end of removed or stopped services.

use std::collections::BTreeSet;
use std::time::Duration;

use futures::StreamExt as _;
use rswarm_api::pb::stack_outcome::Outcome;
use rswarm_api::{Wire as _, pb};
use rswarm_client::lists::nodes_of;
use rswarm_types::node::Node;
use rswarm_types::stack::{StackEdit, StackVerb};
use rswarm_types::task::Task;

use super::data;
use super::deploy::{id_of, tell};
use crate::args::stack::Rm;
use crate::client::{Client, reference};
use crate::commands::some_nodes;
use crate::errors::{Error, Result};
use crate::output::{is_for_person, note, status};
use crate::patience::waits_for;
use crate::view::{NodeView, Progress};
use crate::watch::{self, Look};

/// Interval between checks whether the nodes of the remaining tasks are down.
const LOOK_PERIOD: Duration = Duration::from_secs(2);

/// As in Docker, it is not an error to remove a stack that does not exist.
fn note_nothing(stack: &str) {
    note(&format!("Nothing found in stack: {stack}\n"));
}

pub async fn rm(client: &Client, args: Rm) -> Result<()> {
    let mut failed = Vec::new();
    for stack in &args.stacks {
        let removed = match args.volumes {
            true => begin_with_volumes(client, stack).await,
            false => client.change(reference(stack), async |mut c, r| c.remove_stack(r).await).await,
        };
        match removed {
            Ok(answer) if answer.outcomes.is_empty() && !args.volumes => note_nothing(stack),
            Ok(answer) => {
                if is_for_person() { tell_removed(stack, &answer) } else { tell(&answer).map(drop) }?;
                answer.notes.iter().try_for_each(|volume| status(&format!("Removing volume {volume}")))?;
                answer.warnings.iter().for_each(|warning| note(&format!("warning: {warning}\n")));
                if !args.detach || args.volumes {
                    gone(client, &answer.outcomes).await?;
                }
                if args.volumes {
                    failed.extend(until_deleted(client, stack).await.err());
                }
            }
            Err(Error::NotFound(_)) if args.forget => {}
            Err(Error::NotFound(_)) => note_nothing(stack),
            Err(error) => failed.push(error),
        }
        if args.forget {
            failed.extend(data::forget(client, stack).await.err());
        }
    }
    Error::gather(failed)
}

async fn begin_with_volumes(client: &Client, stack: &str) -> Result<pb::StackAnswer> {
    client.daemon().check_upgraded().await.map_err(|status| client.explain(status))?;
    let edit = StackEdit { stack: stack.to_owned(), verb: StackVerb::RemoveWithVolumes, ..StackEdit::default() };
    client.change(edit.to_pb(), async |mut c, r| c.edit_stack(r).await).await
}

/// Waits until all nodes that are up have deleted the volumes of a removed stack.
async fn until_deleted(client: &Client, stack: &str) -> Result<()> {
    let look = async || {
        let view = match client.read(reference(stack), async |mut c, r| c.get_stack_data(r).await).await {
            Err(Error::NotFound(_)) => return Ok(Look::Done(())),
            view => view?,
        };
        let (up, lost) = (view.deleting_nodes.join(", "), view.lost_deleting_nodes.join(", "));
        match view.record.and_then(|record| record.removal) {
            None => Ok(Look::Done(())),
            Some(_) if up.is_empty() && !lost.is_empty() => {
                note(&format!(
                    "the volumes of {stack} on {lost} will be deleted when the node is back; until then, the name is taken\n\
                     if the node is lost for good: rswarm node rm --force NODE\n"
                ));
                Ok(Look::Done(()))
            }
            Some(removal) if !removal.problem.is_empty() => Err(Error::Conflict(format!(
                "cannot delete the volumes of stack {stack}: {}\n       the cluster keeps trying",
                removal.problem
            ))),
            Some(_) => Ok(Look::Pending(format!("the volumes of {stack} are being deleted"))),
        }
    };
    watch::finish(None, look).await
}

/// Names only the services, as the files do. Their networks and secrets are mostly rswarm's own.
fn tell_removed(stack: &str, answer: &pb::StackAnswer) -> Result<()> {
    let services = answer.outcomes.iter().filter_map(|own| match &own.outcome {
        Some(Outcome::ServiceRemoved(named)) => {
            Some(named.name.strip_prefix(&format!("{stack}_")).unwrap_or(&named.name))
        }
        _ => None,
    });
    match Vec::from_iter(BTreeSet::from_iter(services)).join(", ") {
        names if names.is_empty() => tell(answer).map(drop),
        names => status(&format!("Removing {names}")),
    }
}

/// Waits until the removed services are gone, which means that their tasks have stopped.
pub async fn gone(client: &Client, outcomes: &[pb::StackOutcome]) -> Result<()> {
    for outcome in outcomes {
        let Some(Outcome::ServiceRemoved(named)) = &outcome.outcome else { continue };
        let left = |progress: Progress| Ok(progress.service.map(|_| progress.tasks));
        if let Some(away) = until_ended(client, id_of(named)?, &named.name, left).await? {
            note(&format!("tasks of {} on {away} will stop when the node is back\n", named.name));
        }
    }
    Ok(())
}

/// Waits until `left` returns `None` instead of the tasks that must still end. If these are all on nodes that are down,
/// returns the names of the nodes.
pub async fn until_ended(
    client: &Client,
    id: String,
    name: &str,
    left: impl Fn(Progress) -> Result<Option<Vec<Task>>>,
) -> Result<Option<String>> {
    let (mut messages, mut tasks) = (crate::wait::messages(client.clone(), 0, id), Vec::new());
    loop {
        waits_for(format!("the tasks of {name} stop"));
        let Ok(next) = tokio::time::timeout(LOOK_PERIOD, messages.next()).await else {
            let nodes = some_nodes(client, nodes_of(&tasks)).await.unwrap_or_default();
            let Some(away) = only_on_lost_nodes(&tasks, &nodes) else { continue };
            return Ok(Some(away));
        };
        let (_, progress) = next.ok_or_else(|| Error::NoManager("lost the connection to the managers".into()))?;
        let Some(open) = left(progress?)? else { return Ok(None) };
        tasks = open;
    }
}

/// Returns the names of the tasks' nodes if all of these nodes are down.
fn only_on_lost_nodes(tasks: &[Task], nodes: &[NodeView]) -> Option<String> {
    let node_of = |task: &Task| nodes.iter().map(|view| &view.node).find(|node| Some(node.id) == task.node);
    let lost: Option<BTreeSet<String>> =
        tasks.iter().map(|task| node_of(task).filter(|node| node.is_lost()).map(Node::display_name)).collect();
    lost.filter(|names| !names.is_empty()).map(|names| names.into_iter().collect::<Vec<_>>().join(", "))
}

#[cfg(test)]
mod tests {
    use rswarm_types::NodeId;
    use rswarm_types::node::{NodeDescription, NodeState, NodeStatus};

    use super::*;

    #[test]
    fn a_removal_does_not_wait_for_nodes_that_are_down() {
        let node = |id, state| {
            let description = NodeDescription { hostname: format!("w{id}"), ..Default::default() };
            let status = NodeStatus { state, ..Default::default() };
            NodeView { node: Node { id: NodeId(id), description, status, ..Default::default() }, ..Default::default() }
        };
        let nodes = [node(1, NodeState::Down), node(2, NodeState::Ready)];
        let on = |ids: &[u128]| {
            let task = |id: &u128| Task { node: Some(NodeId(*id)), ..Default::default() };
            only_on_lost_nodes(&ids.iter().map(task).collect::<Vec<_>>(), &nodes)
        };
        assert_eq!((on(&[1, 1]), on(&[1, 2]), on(&[])), (Some("w1".into()), None, None));
    }
}
