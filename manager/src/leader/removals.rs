//! Removes the stacks that have expired, and has nodes delete the volumes of removed stacks.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;
use std::time::Duration;

use futures::future::BoxFuture;
use futures::stream::FuturesUnordered;
use futures::{FutureExt as _, StreamExt as _};
use rswarm_api::pb;
use rswarm_api::pb::enter_order::What;
use rswarm_api::pb::upkeep_order::Verb;
use rswarm_reconcile::volumes::removal::{self, Deletion};
use rswarm_types::access::audit::{Author, AuthorKind};
use rswarm_types::command::{Body, Caller};
use rswarm_types::stack::{StackEdit, StackVerb};
use rswarm_types::volume::VolumeChange;
use rswarm_types::{NodeId, RequestId};
use tokio::time::{Instant, sleep, sleep_until, timeout};

use crate::cluster::consensus::grpc_peers::GrpcPeers;
use crate::cluster::core::Core;
use crate::cluster::images::names::order_node;

/// Minimum time between two looks at the stacks.
const PAUSE: Duration = Duration::from_millis(50);
/// Maximum time between two looks while a stack has an end. The wall clock can jump, and leadership can change.
const LOOK_PERIOD: Duration = Duration::from_secs(1);
/// Time after which a failed step is repeated.
const RETRY_AFTER: Duration = Duration::from_secs(10);
/// Maximum time in which a node deletes a stack's volumes. The next attempt continues.
const DELETION_TIMEOUT: Duration = Duration::from_secs(30 * 60);

/// A stack, and the node whose part of the work is meant; `None` = the managers' part.
type Part = (String, Option<NodeId>);
type Step<'a> = BoxFuture<'a, Result<(), String>>;

/// Works while this manager, on node `own`, is the leader. Never returns while the manager runs.
pub async fn remove_stacks(core: Core, peers: GrpcPeers, own: NodeId) {
    let mut changes = core.consensus.watch();
    let (mut busy, mut resting) = (BTreeSet::<Part>::new(), BTreeMap::<Part, Instant>::new());
    let mut steps = FuturesUnordered::new();
    loop {
        changes.mark_unchanged();
        resting.retain(|_, until| Instant::now() < *until);
        let state = core.consensus.local().state;
        let ending = Vec::from_iter(state.stacks().filter(|stack| stack.expiry.is_some() || stack.removal.is_some()));
        for stack in ending.iter().filter(|_| core.consensus.leads()) {
            let name = &stack.name;
            let work = removal::work(&state, stack, &mut || core.consensus.environment().random());
            let mut due: Vec<(Option<NodeId>, Step<'_>)> = Vec::new();
            if state.expiry_of(stack).is_some_and(|at| at <= core.consensus.wall()) {
                due.push((None, expire(&core, name.clone(), state.node_name(own)).boxed()));
            } else if !work.changes.is_empty() {
                due.push((None, propose(&core, work.changes).boxed()));
            }
            for (node, deletion) in work.deletions {
                due.push((Some(node), delete(&core, &peers, (name.clone(), node), deletion).boxed()));
            }
            for (node, step) in due {
                let part = (name.clone(), node);
                if !resting.contains_key(&part) && busy.insert(part.clone()) {
                    steps.push(step.map(|result| (part, result)));
                }
            }
        }
        let (has_end, began) = (!ending.is_empty(), Instant::now());
        drop(state);
        let next_look = async {
            let changed = timeout(if has_end { LOOK_PERIOD } else { Duration::MAX }, changes.changed()).await;
            if matches!(changed, Ok(Err(_))) {
                std::future::pending::<()>().await;
            }
            sleep_until(began + PAUSE).await;
        };
        // Cancel safe: the steps stay in their set, and the next turn reads the state again.
        tokio::select! {
            () = next_look => {}
            Some((part, result)) = steps.next() => {
                busy.remove(&part);
                if let Err(why) = result {
                    tracing::warn!(stack = part.0, why, "cannot remove a stack with its volumes; retrying");
                    resting.insert(part, Instant::now() + RETRY_AFTER);
                }
            }
        }
    }
}

/// The entry has this node as its author, so that the audit log says where the stack has gone.
async fn expire(core: &Core, stack: String, node: String) -> Result<(), String> {
    let body = Body::EditStack(StackEdit { stack: stack.clone(), verb: StackVerb::Expire, ..StackEdit::default() });
    let author =
        Author { kind: AuthorKind::Node, name: node.clone(), address: node, client: "rswarm".into(), token: None };
    let asked =
        core.consensus.propose_asked(body, RequestId::default(), Caller::default(), None, Some(Arc::new(author)));
    asked.await.map_err(|error| error.to_string())?;
    tracing::info!(stack, "stack expired");
    Ok(())
}

async fn propose(core: &Core, changes: Vec<VolumeChange>) -> Result<(), String> {
    for change in changes {
        core.consensus.propose_own(Body::Volume(Box::new(change))).await.map_err(|error| error.to_string())?;
    }
    // A step without an effect must not repeat at full speed.
    sleep(PAUSE).await;
    Ok(())
}

async fn delete(core: &Core, peers: &GrpcPeers, (stack, node): (String, NodeId), due: Deletion) -> Result<(), String> {
    let Deletion { volumes, releases } = due;
    let verb = Verb::DeleteVolumesOfStack.into();
    let order = pb::UpkeepOrder { verb, container: stack.clone(), volumes: volumes.clone(), ..Default::default() };
    let answer = timeout(DELETION_TIMEOUT, order_node(core, peers, node, What::Upkeep(order))).await;
    let answer = answer.unwrap_or_else(|_| Err("it does not answer".to_owned()));
    let state = core.consensus.local().state;
    let problem = answer.err().map(|why| format!("node {}: {why}", state.node_name(node))).unwrap_or_default();
    let is_known = state.stack(&stack).and_then(|own| own.removal.as_ref()).is_some_and(|own| own.problem == problem);
    drop(state);
    let report = VolumeChange::Deleted { stack, node, volumes, problem: problem.clone() };
    if problem.is_empty() {
        return propose(core, [vec![report], releases].concat()).await;
    }
    propose(core, Vec::from_iter((!is_known).then_some(report))).await.and(Err(problem))
}
