//! Computes the desired state of nodes from the replicated state. Pure.
//!
//! [`whole_orders`] defines what a node gets. The [`Catalog`] gives the same result to all sessions of a manager, at a
//! cost that depends only on what has changed (`docs/internals/design/scale.md`).

pub mod alone;
mod applied;
mod catalog;
mod own;
mod resume;
pub mod rows;
mod shards;
mod sheet;
mod views;

use std::collections::BTreeMap;

use rswarm_store::State;
use rswarm_types::assignment::*;
use rswarm_types::node::Node;
use rswarm_types::task::Task;
use rswarm_types::{NetworkId, ServiceId, Table};

use shards::{Place, Share, Spread};

pub use applied::{AppliedState, LazyEdge};
pub use catalog::Catalog;
pub use rows::peer;
pub use sheet::ReaderId;

/// Computes the desired state of a node from the whole replicated state.
pub fn whole_orders(snapshot: &AppliedState, node: &Node) -> Assignments {
    let state = &snapshot.state;
    let tasks: Table<AssignedTask> =
        state.tasks_on_node(node.id).filter_map(|task| rows::task(state, task, node.id)).collect();
    let networks = rows::network_ids(state, node.id, &tasks, &rows::ingress(state));
    let mounted = rows::mounted(&tasks);
    let mut orders = Assignments {
        log_id: snapshot.log_id,
        now: state.now(),
        node: rows::orders(state, node),
        payloads: rows::payloads(state, &tasks),
        tasks,
        networks: networks.into_iter().filter_map(|id| state.network(id)).map(|n| rows::network(n)).collect(),
        services: Table::default(),
        endpoints: Table::default(),
        peers: state.nodes().filter_map(|peer| rows::peer(state, peer)).collect(),
        volumes: state.volume_groups().filter_map(|group| rows::volume(state, group, node.id, &mounted)).collect(),
        edge: snapshot.edge().table_of(state, node),
        managers: state.nodes().filter_map(|peer| rows::manager(peer)).collect(),
    };
    let near = rows::near(&orders.networks);
    orders.services.extend(state.services().filter_map(|service| rows::service(state, service, &near)));
    let mut shares = BTreeMap::new();
    for task in state.tasks() {
        let share = *shares.entry(task.service).or_insert_with(|| share_of(state, task.service, node, &near));
        let has_service = orders.services.contains(task.service);
        let Some(endpoint) = shown_endpoint(state, task, &near, has_service, share) else { continue };
        if task.is_attachment() {
            orders.services.insert(rows::service_alone(task, &near));
        }
        orders.endpoints.insert(endpoint);
    }
    orders
}

/// Returns the node's share of a service's endpoints, or `None` if it gets all of them.
fn share_of(state: &State, id: ServiceId, node: &Node, near: &[NetworkId]) -> Option<Share> {
    let service = state.service(id)?;
    let (mut places, mut networks) = (Vec::new(), rows::networks_of_service(service));
    for task in state.tasks_of_service(id) {
        let Some(place) = Place::of(state, task) else { continue };
        places.push(place);
        networks.extend(task.attachments.iter().map(|attachment| attachment.network));
    }
    let spread = Spread::of(state, service, &mut places.into_iter());
    let is_far = !networks.iter().any(|network| rows::is_near(near, *network));
    spread.shard_of(node.number).filter(|_| is_far).map(|shard| spread.share(shard))
}

/// Returns the endpoint of a task as a node with this share of its service sees it.
fn shown_endpoint(
    state: &State,
    task: &Task,
    near: &[NetworkId],
    has_service: bool,
    share: Option<Share>,
) -> Option<Endpoint> {
    let Some(share) = share else { return rows::endpoint(state, task, near, has_service) };
    let shown = share.state_of(Place::of(state, task)?)?;
    Some(Endpoint { state: shown, ..rows::endpoint(state, task, near, has_service)? })
}

#[cfg(test)]
mod tests;
