//! Redundancy that a user has asked for, and that would not work. Each check reads only the nodes that can matter.

use rswarm_reconcile::floating;
use rswarm_reconcile::volumes::target;
use rswarm_store::State;
use rswarm_types::constraint::Constraint;
use rswarm_types::finding::Code;
use rswarm_types::floating::{AddressState, FloatingAddress};
use rswarm_types::service::Service;
use rswarm_types::spec::ServiceMode;
use rswarm_types::task_state::TaskState;
use rswarm_types::volume::{Purpose, VolumeGroup};

use super::finding;
use crate::diagnose::{Check, Finding};

/// Reports several replicas on one node, unless their constraints name that node.
pub(super) fn replicas_together(state: &State, service: &Service) -> Option<Finding> {
    let (spec, name) = (&service.spec, &service.spec.name);
    let ServiceMode::Replicated { replicas: replicas @ 2.. } = spec.mode else { return None };
    let live = || state.tasks_of_service(service.id).filter(|task| task.is_live());
    let node = state.node(live().next()?.node?).filter(|node| !node.is_lost())?;
    let are_together = live().all(|task| task.node == Some(node.id) && task.status.state == TaskState::Running);
    let is_pinned = |text: &String| Constraint::parse(text).is_ok_and(|own| own.names_one_node());
    if !are_together || live().count() as u64 != replicas || spec.task.placement.constraints.iter().any(is_pinned) {
        return None;
    }
    let mut others = state.nodes().filter(|other| other.id != node.id && other.is_schedulable()).peekable();
    others.peek()?;
    let advice = match others.any(|other| spec.allows(other)) {
        _ if spec.writes_data() => {
            "they share the data of that node; give each its own volume with --stateful".to_owned()
        }
        true => format!("spread them: rswarm service rebalance {name}"),
        false => format!("let a second node meet its constraints: {}", spec.task.placement.constraints.join(", ")),
    };
    let problem = format!("all {replicas} replicas run on {}, and would stop with it", node.display_name());
    Some(Finding {
        nodes: vec![node.display_name()],
        ..finding(Code::ReplicasTogether, false, service, &problem, advice)
    })
}

/// Returns why none of a group's standbys could run its services. Standbys that are down have other findings.
pub(super) fn unusable_standby(state: &State, group: &VolumeGroup) -> Option<String> {
    let standbys = group.replicas.iter().filter(|replica| replica.purpose == Purpose::Standby);
    let mut why = None;
    for standby in standbys.filter(|own| {
        state.node(own.node).is_some_and(|node| node.status.state == rswarm_types::node::NodeState::Ready)
    }) {
        why = Some(target::fits(state, &group.volumes, standby.node).err()?);
    }
    why
}

/// Reports the floating addresses that do not answer, or that would end with their node.
pub fn of_addresses(state: &State) -> Vec<Finding> {
    let of_address = |own: &FloatingAddress| {
        let (address, holder) = (own.address, own.holder.and_then(|id| state.node(id)));
        let suitable =
            "a node must be active, meet its constraints, and have an interface in its subnet or an address-hook";
        let (code, why, advice) = match own.state(holder.map(AsRef::as_ref)) {
            AddressState::Unavailable(why) if own.is_paused => {
                (Code::AddressUnavailable, why, format!("if the original is gone: rswarm address move {address}"))
            }
            AddressState::Unavailable(why) if holder.is_some_and(|node| !node.is_lost()) => {
                (Code::AddressUnavailable, why, format!("remove the cause, or: rswarm address move {address}"))
            }
            AddressState::Unavailable(why) => (Code::AddressUnavailable, why, suitable.to_owned()),
            _ if state.nodes().nth(1).is_some() && floating::choose(state, own).is_none() => {
                (Code::AddressAtRisk, "no other node could take it".to_owned(), suitable.to_owned())
            }
            _ => return None,
        };
        let object = format!("address {address}");
        Some(Finding {
            code,
            check: Check::Ports,
            problem: format!("{object}: {why}"),
            object,
            is_fault: code == Code::AddressUnavailable && !own.is_paused,
            nodes: Vec::from_iter(holder.map(|node| node.display_name())),
            advice,
        })
    };
    floating::all(state).iter().filter_map(of_address).collect()
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::harness::world::World;
    use crate::harness::{Lab, database, replicated};

    #[test]
    fn replicas_on_one_node_are_reported_unless_there_is_no_choice_or_the_user_has_made_it() {
        let mut lab = Lab::new(1);
        let mut pinned = replicated("pinned", 2);
        pinned.task.placement.constraints = vec!["node.hostname==n2".into()];
        let all = [lab.create(50, replicated("web", 2)), lab.create(51, replicated("one", 1)), lab.create(52, pinned)];
        lab.settle();
        let found = |lab: &Lab| all.map(|id| replicas_together(&lab.state, lab.service(id)).is_some());
        assert_eq!(found(&lab), [false; 3]);
        lab.join(3);
        assert_eq!(found(&lab), [true, false, false]);
    }

    #[test]
    fn a_standby_on_which_the_service_cannot_run_is_reported() {
        let mut world = World::leased();
        let mut spec = database(1);
        spec.task.container.mounts[0].source = "db".into();
        let db = world.lab.create(50, spec);
        assert_eq!(unusable_standby(&world.lab.state, &world.group()), None);
        world.lab.update(db, |spec| spec.task.placement.constraints = vec!["node.hostname!=n3".into()]);
        assert!(unusable_standby(&world.lab.state, &world.group()).unwrap().starts_with("node n3 cannot run"));
    }
}
