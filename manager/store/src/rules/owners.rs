//! Finds the stack that owns an object. Anybody could set a label, so the name must also have the stack's prefix.

use std::collections::BTreeSet;

use rswarm_types::access::confine::{has_prefix, stack_of};
use rswarm_types::network::Network;
use rswarm_types::payload::Payload;
use rswarm_types::service::Service;
use rswarm_types::sort::CollectExt;

use crate::state::State;

pub fn stack_of_service(service: &Service) -> Option<&str> {
    stack_of(&service.spec.name, &service.spec.labels)
}

pub fn stack_of_network(network: &Network) -> Option<&str> {
    stack_of(&network.spec.name, &network.spec.labels)
}

pub fn stack_of_payload(payload: &Payload) -> Option<&str> {
    stack_of(&payload.spec.name, &payload.spec.labels)
}

/// Returns the only existing stack whose prefix a volume has. A volume with another stack's label has none.
pub fn stack_of_volume<'a>(state: &'a State, name: &str) -> Option<&'a str> {
    let mut owners = stacks(state).into_iter().filter(|stack| has_prefix(name, stack));
    let first =
        owners.next().filter(|stack| state.locations_of(name).all(|one| one.stack.is_empty() || one.stack == *stack));
    if owners.next().is_some() { None } else { first }
}

/// Returns the stacks that own an object, or have settings for a volume.
pub(super) fn stacks(state: &State) -> BTreeSet<&str> {
    let of_policies = state.volume_policies().filter(|policy| !policy.stack.is_empty());
    (state.services().filter_map(|service| stack_of_service(service)))
        .chain(state.networks().filter_map(|network| stack_of_network(network)))
        .chain(state.payloads().filter_map(|payload| stack_of_payload(payload)))
        .chain(of_policies.map(|policy| policy.stack.as_str()))
        .collect_tree()
}

/// Returns the services of a stack, including those being removed.
pub(super) fn services_of<'a>(state: &'a State, stack: &str) -> Vec<&'a Service> {
    let labelled = state.services_labelled_with_stack(stack).map(|service| &**service);
    labelled.filter(|service| stack_of_service(service) == Some(stack)).collect()
}

/// Returns the services that do not belong to a stack, except those being removed.
pub(super) fn services_outside<'a>(state: &'a State, stack: &str) -> Vec<&'a Service> {
    let all = state.services().map(|service| &**service);
    all.filter(|service| !service.removing && stack_of_service(service) != Some(stack)).collect()
}
