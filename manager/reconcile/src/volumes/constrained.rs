//! Takes a service's volumes along when its constraints exclude their node, as a drain does. Pure.
//!
//! A Compose project's data moves only on request, so its constraints are refused instead.

use rswarm_store::{SLOTS_MAX, State, Tether};
use rswarm_types::NodeId;
use rswarm_types::limits::VOLUME_GROUPS_MAX;
use rswarm_types::node::Node;
use rswarm_types::service::Service;
use rswarm_types::spec::FOREVER;
use rswarm_types::task::Slot;
use rswarm_types::volume::DrainPolicy;

use super::{drain, target, usage};
use crate::orchestrate::home;

/// Data that a service's constraints would leave behind.
pub struct Stranded {
    /// The path in the container, if the user can give the data up.
    pub path: Option<String>,
    pub name: String,
    pub node: NodeId,
    pub why: String,
}

fn is_constrained(service: &Service) -> bool {
    let spec = &service.spec;
    let is_exempt = spec.is_compose() || spec.mode.is_global() || spec.is_one_off() || service.removing;
    !(is_exempt || spec.task.placement.constraints.is_empty() || spec.task.container.mounts.is_empty())
}

fn slots(service: &Service, max: u64) -> impl Iterator<Item = Slot> + use<> {
    (1..=service.spec.tasks_at_most().clamp(1, max)).map(Slot::Number)
}

/// Returns the unmanaged data that a slot still needs from a node which its constraints exclude.
fn needed_data<'a>(state: &State, service: &'a Service, slot: Slot) -> Vec<Tether<'a>> {
    let mut all = state.excluded_data(service, slot);
    all.retain(|tether| !state.has_consent(&service.spec, &tether.consent()) && !home::may_stay_behind(state, tether));
    all
}

/// Returns the owner of a slot's managed volumes, if the constraints exclude it.
fn excluded_owner<'a>(state: &'a State, service: &Service, slot: Slot) -> Option<(&'a Node, &'a [String])> {
    let (_, group) = *state.groups_of(service.id, slot, &service.spec).first()?;
    let owner = state.node(group.owner?).filter(|owner| state.is_excluded(service, owner))?;
    Some((owner, &group.volumes))
}

/// Returns whether some volumes of a service are on a node that its constraints exclude.
pub(crate) fn has_excluded_data(state: &State, service: &Service) -> bool {
    let is_excluded =
        |slot| excluded_owner(state, service, slot).is_some() || !needed_data(state, service, slot).is_empty();
    is_constrained(service) && slots(service, VOLUME_GROUPS_MAX as u64).any(is_excluded)
}

/// Returns whether the constraints of a service send these volumes away from their node.
pub(super) fn must_leave(state: &State, volumes: &[String], node: NodeId) -> bool {
    let Some(node) = state.node(node) else { return false };
    let is_managed = volumes.iter().any(|name| state.group_of_volume(name).is_some());
    let needs_them = |service: &Service| {
        let mut needed = slots(service, VOLUME_GROUPS_MAX as u64).flat_map(|slot| needed_data(state, service, slot));
        is_managed || needed.any(|tether| tether.node == node.id && volumes.contains(&tether.name))
    };
    usage::services(state, volumes)
        .iter()
        .any(|own| is_constrained(own) && state.is_excluded(own, node) && needs_them(own))
}

/// Returns the node that a slot's managed volumes are about to leave. `None` also if no node could take them.
pub(crate) fn moving_from(state: &State, service: &Service, slot: Slot) -> Option<NodeId> {
    let (owner, volumes) = is_constrained(service).then(|| excluded_owner(state, service, slot))??;
    let users = usage::services(state, volumes);
    let suits = |node: &Node| node.is_schedulable() && users.iter().all(|own| own.spec.allows(node));
    let moves = drain::policy(state, volumes) != DrainPolicy::Leave && target::anchor(state, volumes).is_none();
    (moves && state.nodes().any(|node| suits(node))).then_some(owner.id)
}

/// Returns the data that cannot follow a service's constraints.
pub fn stranded(state: &State, service: &Service) -> Vec<Stranded> {
    let mut all: Vec<Stranded> = Vec::new();
    if !is_constrained(service) {
        return all;
    }
    let waits = service.spec.task.placement.volume_wait.is_none_or(|wait| wait == FOREVER);
    for slot in slots(service, SLOTS_MAX) {
        if let Some((owner, volumes)) = excluded_owner(state, service, slot) {
            let why =
                obstacle(state, volumes, owner.id).filter(|_| drain::policy(state, volumes) != DrainPolicy::Leave);
            all.extend(why.map(|why| Stranded { path: None, name: volumes.join(", "), node: owner.id, why }));
        }
        for Tether { mount, name, node, .. } in needed_data(state, service, slot).into_iter().filter(|_| waits) {
            let why = usage::foreign(mount).or_else(|| match usage::unmanaged(state, &name) {
                Ok((volumes, _)) => obstacle(state, &volumes, node),
                Err(why) => Some(why),
            });
            let path = Some(mount.target.clone());
            let is_new = all.iter().all(|known| known.path != path);
            all.extend(why.filter(|_| is_new).map(|why| Stranded { path, name, node, why }));
        }
    }
    all
}

/// Returns why volumes cannot leave their node now.
fn obstacle(state: &State, volumes: &[String], node: NodeId) -> Option<String> {
    let lost = state.node(node).filter(|node| node.is_lost());
    lost.map(|node| format!("that node is {}", node.status.state))
        .or_else(|| target::anchor(state, volumes))
        .or_else(|| target::choose(state, volumes, Some(node)).err())
}
