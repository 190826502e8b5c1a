//! Derives events, in the format of Docker's events API, from the changes of a log entry. Pure.

use std::collections::BTreeMap;

use rswarm_api::pb::Event;
use rswarm_store::{Changed, State, rules};
use rswarm_types::TimestampMs;
use rswarm_types::command::{Body, Change};
use rswarm_types::network::Network;
use rswarm_types::node::Node;
use rswarm_types::payload::Payload;
use rswarm_types::service::Service;
use rswarm_types::spec::ServiceMode;

const NS_PER_MS: u64 = 1_000_000;

/// Attribute with the stack of the event's object, which may be gone when the event is read. It decides who gets the
/// event, and clients do not get it.
pub const STACK_ATTRIBUTE: &str = "rswarm.stack";

type Attributes = BTreeMap<String, String>;

/// Returns whether a command may cause events. To find them, the manager must keep the previous state, which makes the
/// next change slower. Most commands only concern tasks, and do not need this.
pub fn is_told(body: &Body) -> bool {
    let is_object = |change: &Change| {
        let is_of_service =
            matches!(change, Change::SetUpdateStatus { .. } | Change::RollBack { .. } | Change::ForgetService { .. });
        is_of_service || matches!(change, Change::Scale { .. } | Change::ForgetNetwork { .. } | Change::Volume(_))
    };
    match body {
        Body::Report { .. } | Body::DescribeNode { .. } | Body::SetEdgeVersion { .. } | Body::Tick => false,
        Body::Batch(bodies) => bodies.iter().any(is_told),
        Body::Reconcile(changes) => changes.iter().any(is_object),
        _ => true,
    }
}

/// Returns the events for all differences between two states. Only looks at the objects in `changed`.
pub fn happened(old: &State, new: &State, changed: &Changed, wall: TimestampMs) -> Vec<Event> {
    let mut told = Vec::new();
    let mut tell = |kind: &str, id: String, stack: Option<&str>, what: Option<(&str, Attributes)>| {
        let Some((action, mut attributes)) = what else { return };
        attributes.extend(stack.map(|stack| (STACK_ATTRIBUTE.to_owned(), stack.to_owned())));
        told.push(event(kind, action, id, attributes, wall));
    };
    for id in &changed.nodes {
        let (old, new) = (old.node(*id).map(AsRef::as_ref), new.node(*id).map(AsRef::as_ref));
        tell("node", id.to_string(), None, of(old, new, Node::display_name, node_changes));
    }
    for id in &changed.networks {
        let live = |state: &State| state.network(*id).filter(|network| !network.removing).cloned();
        let (old, new) = (live(old), live(new));
        let name = |network: &Network| network.spec.name.clone();
        let stack = new.as_deref().or(old.as_deref()).and_then(rules::stack_of_network);
        tell("network", id.to_string(), stack, of(old.as_deref(), new.as_deref(), name, |_, _| None));
    }
    for id in &changed.services {
        let live = |state: &State| state.service(*id).filter(|service| !service.removing).cloned();
        let (old, new) = (live(old), live(new));
        let name = |service: &Service| service.spec.name.clone();
        let stack = new.as_deref().or(old.as_deref()).and_then(rules::stack_of_service);
        tell("service", id.to_string(), stack, of(old.as_deref(), new.as_deref(), name, service_changes));
    }
    for &id in &changed.payloads {
        let (old, new) = (old.payload(id).map(AsRef::as_ref), new.payload(id).map(AsRef::as_ref));
        let Some(kind) = new.or(old).map(|payload| payload.spec.kind) else { continue };
        let name = |payload: &Payload| payload.spec.name.clone();
        let stack = new.or(old).and_then(rules::stack_of_payload);
        tell(&kind.to_string(), id.to_string(), stack, of(old, new, name, payload_changes));
    }
    for target in new.backup_targets().filter(|_| changed.policies) {
        let ended = crate::cluster::changes::volumes::of_target(old, target);
        told.extend(ended.map(|(action, attributes)| event("volume", &action, target.name.clone(), attributes, wall)));
    }
    for (name, all) in changed.groups.iter().filter_map(|id| crate::cluster::changes::volumes::of_group(old, new, *id))
    {
        told.extend(
            all.into_iter().map(|(action, attributes)| event("volume", &action, name.clone(), attributes, wall)),
        );
    }
    told
}

pub fn event(kind: &str, action: &str, id: String, attributes: Attributes, wall: TimestampMs) -> Event {
    Event { kind: kind.into(), action: action.into(), id, attributes, at: wall.0.saturating_mul(NS_PER_MS), missing: 0 }
}

/// Returns the action and attributes for one object. `None`: nothing has changed that matters to users.
fn of<T>(
    old: Option<&T>,
    new: Option<&T>,
    name: impl Fn(&T) -> String,
    changes: impl Fn(&T, &T) -> Option<Attributes>,
) -> Option<(&'static str, Attributes)> {
    let (action, named, mut attributes) = match (old, new) {
        (None, None) => return None,
        (None, Some(new)) => ("create", new, Attributes::new()),
        (Some(old), None) => ("remove", old, Attributes::new()),
        (Some(old), Some(new)) => ("update", new, changes(old, new)?),
    };
    attributes.insert("name".into(), name(named));
    Some((action, attributes))
}

/// Adds the attributes `KEY.old` and `KEY.new` if the values differ.
fn differ(attributes: &mut Attributes, key: &str, old: impl ToString, new: impl ToString) {
    let (old, new) = (old.to_string(), new.to_string());
    if old != new {
        attributes.insert(format!("{key}.old"), old);
        attributes.insert(format!("{key}.new"), new);
    }
}

fn node_changes(old: &Node, new: &Node) -> Option<Attributes> {
    let mut found = Attributes::new();
    differ(&mut found, "availability", old.spec.availability, new.spec.availability);
    differ(&mut found, "role", old.membership.role, new.membership.role);
    differ(&mut found, "state", old.status.state, new.status.state);
    (old.spec != new.spec || !found.is_empty()).then_some(found)
}

fn service_changes(old: &Service, new: &Service) -> Option<Attributes> {
    let mut found = Attributes::new();
    differ(&mut found, "image", &old.spec.task.container.image, &new.spec.task.container.image);
    if let (ServiceMode::Replicated { replicas: before }, ServiceMode::Replicated { replicas: now }) =
        (&old.spec.mode, &new.spec.mode)
    {
        differ(&mut found, "replicas", before, now);
    }
    if let Some(scaling) = new.scalings.last().filter(|_| old.scalings != new.scalings) {
        found.insert("reason".into(), scaling.reason.clone());
    }
    let update = |service: &Service| service.update.as_ref().map(|update| update.state.to_string()).unwrap_or_default();
    differ(&mut found, "updatestate", update(old), update(new));
    let canaries = |service: &Service| match service.update.as_ref().and_then(|update| update.trial) {
        None => "",
        Some(trial) if trial.is_promoted => "promoted",
        Some(trial) if trial.since == TimestampMs(0) => "starting",
        Some(_) => "running",
    };
    differ(&mut found, "canaries", canaries(old), canaries(new));
    (old.spec != new.spec || !found.is_empty()).then_some(found)
}

fn payload_changes(old: &Payload, new: &Payload) -> Option<Attributes> {
    let mut found = Attributes::new();
    differ(&mut found, "version", old.latest(), new.latest());
    (old.spec != new.spec || !found.is_empty()).then_some(found)
}

#[cfg(test)]
mod tests {
    use std::sync::Arc;

    use rswarm_types::service::{UpdateState, UpdateStatus};

    use super::*;

    #[test]
    fn an_update_event_has_the_old_and_new_values() {
        let mut old = Service::default();
        let spec = Arc::make_mut(&mut old.spec);
        spec.name = "web".into();
        spec.task.container.image = "nginx:1".into();
        let told = |new: &Service| of(Some(&old), Some(new), |service| service.spec.name.clone(), service_changes);
        assert_eq!(told(&old), None, "nothing that people care for changed");
        let mut new = old.clone();
        let spec = Arc::make_mut(&mut new.spec);
        spec.task.container.image = "nginx:2".into();
        spec.mode = ServiceMode::Replicated { replicas: 7 };
        new.update = Some(UpdateStatus { state: UpdateState::Updating, ..UpdateStatus::default() });
        let (action, attributes) = told(&new).unwrap();
        let shown: Vec<String> = attributes.iter().map(|(key, value)| format!("{key}={value}")).collect();
        let expected = "image.new=nginx:2 image.old=nginx:1 name=web replicas.new=7 replicas.old=1 \
                        updatestate.new=updating updatestate.old=";
        assert_eq!((action, shown.join(" ").as_str()), ("update", expected));
        assert_eq!(of(None, Some(&old), |_| "web".into(), service_changes).unwrap().0, "create");
        assert_eq!(of(Some(&old), None, |_| "web".into(), service_changes).unwrap().0, "remove");
    }
}
