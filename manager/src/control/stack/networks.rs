//! Chooses the existing networks of a project that a deploy gives other settings. Pure.

use std::collections::BTreeSet;

use rswarm_store::{State, rules};
use rswarm_types::ServiceId;
use rswarm_types::command::StackChange;
use rswarm_types::level::REPLACE_LEVEL;
use rswarm_types::network::Network;
use rswarm_types::settings::{needs_empty_network, network_differences};
use rswarm_types::spec::{NetworkDriver, NetworkSpec, STACK_LABEL};
use rswarm_types::stack::Starting;
use rswarm_types::task::Task;

/// A network that only the deploy's services use, and whose settings differ from the files.
pub(super) struct Replaceable {
    pub name: String,
    /// The services whose tasks must end first.
    pub running: BTreeSet<String>,
}

/// Returns no network for a commit, an edit or `run`, because nobody has asked them to change one. Nor may a deploy that
/// rolls itself back replace one, because a rollback keeps the networks.
pub(super) fn replaceable(state: &State, change: &StackChange, is_admin: bool) -> Vec<Replaceable> {
    let is_project = change.services.iter().any(|new| new.spec.is_compose());
    let is_asked = change.starting != Starting::Keep && !change.is_run() && !change.rolls_back_on_failure;
    if !is_project || !is_asked || state.level() < REPLACE_LEVEL {
        return Vec::new();
    }
    let is_own_overlay = |spec: &NetworkSpec| {
        let is_special = spec.ingress || spec.config_only || !spec.config_from.is_empty() || spec.is_clusterwide;
        spec.driver == NetworkDriver::Overlay && !is_special && spec.labels.get(STACK_LABEL) == Some(&change.name)
    };
    let changed = change.networks.iter().filter_map(|wanted| {
        let network = state.find_network(&wanted.spec.name).ok().filter(|own| own.spec.name == wanted.spec.name)?;
        let is_allowed = is_admin || may_deployer_replace(state, &change.name, &network.spec, &wanted.spec);
        let is_own = is_own_overlay(&network.spec) && is_own_overlay(&wanted.spec);
        if !is_own || !is_allowed || network_differences(&network.spec, &wanted.spec).is_empty() {
            return None;
        }
        state.check_replacement(network, &wanted.spec).ok()?;
        let running = match needs_empty_network(&network.spec, &wanted.spec) {
            true => running_services(state, change, network)?,
            false => BTreeSet::new(),
        };
        // `create` would leave the services stopped.
        (running.is_empty() || change.starting == Starting::All)
            .then(|| Replaceable { name: network.spec.name.clone(), running })
    });
    changed.collect()
}

/// An admin may have created the network, so a deployer neither removes an admin's settings nor opens it.
fn may_deployer_replace(state: &State, stack: &str, old: &NetworkSpec, new: &NetworkSpec) -> bool {
    let opens = old.internal && !new.internal || old.is_encrypted() && !new.is_encrypted();
    !opens && [old, new].into_iter().all(|spec| rules::allows_network(state, stack, spec))
}

/// Returns the deploy's services with a task on the network. `None`: something else uses the network.
fn running_services(state: &State, change: &StackChange, network: &Network) -> Option<BTreeSet<String>> {
    if state.services_on_network(network.id).any(|user| user.spec.stack() != Some(&change.name)) {
        return None;
    }
    let has_address = |task: &Task| {
        !task.status.sandbox_gone && task.attachments.iter().any(|attachment| attachment.network == network.id)
    };
    let stoppable = |task: &Task| {
        let is_deployed = change.services.iter().any(|new| new.spec.name == task.spec.name);
        let is_reachable = task.node.and_then(|id| state.node(id)).is_none_or(|node| !node.is_lost());
        (task.service != ServiceId::NONE && is_deployed && is_reachable).then(|| task.spec.name.clone())
    };
    state.tasks().filter(|task| has_address(task)).map(|task| stoppable(task)).collect()
}

#[cfg(test)]
mod tests {
    use std::time::Duration;

    use rswarm_types::command::{Body, NetworkSpecWithId, StackService};
    use rswarm_types::spec::{COMPOSE_LABEL, SubnetSpec};
    use rswarm_types::stack::{StackEdit, StackVerb};
    use rswarm_types::{NetworkId, NodeId};

    use super::*;
    use crate::orchestrate::harness::{Lab, join_network, replicated};

    const NETWORK: NetworkId = NetworkId(70);
    const WEB: ServiceId = ServiceId(50);
    const MINUTE: Duration = Duration::from_secs(60);

    fn files(subnet: &str) -> StackChange {
        let labels = [(STACK_LABEL.to_owned(), "shop".to_owned())];
        let mut network =
            NetworkSpec { name: "shop_default".into(), labels: labels.clone().into(), ..NetworkSpec::default() };
        let subnet = subnet.parse().unwrap();
        network.ipam.subnets = vec![SubnetSpec { subnet, gateway: None, range: None, aux_addresses: [].into() }];
        let mut spec = replicated("shop_web", 1);
        spec.labels.extend(labels.into_iter().chain([(COMPOSE_LABEL.into(), NodeId(2).to_string())]));
        join_network(&mut spec, &NETWORK.to_string());
        StackChange {
            name: "shop".into(),
            networks: vec![NetworkSpecWithId { id: NETWORK, spec: network }],
            services: vec![StackService { id: WEB, spec: spec.into(), auth: Default::default() }],
            starting: Starting::All,
            ..StackChange::default()
        }
    }

    fn run(lab: &mut Lab, body: Body) {
        lab.run(body).unwrap();
        lab.run_for(MINUTE);
    }

    fn project() -> Lab {
        let mut lab = Lab::new(1);
        run(&mut lab, Body::DeployStack(Box::new(files("10.77.1.0/24"))));
        lab
    }

    /// Returns the services that must stop for each network that can be replaced.
    fn running(lab: &Lab, change: &StackChange) -> Vec<Vec<String>> {
        replaceable(&lab.state, change, true).into_iter().map(|own| own.running.into_iter().collect()).collect()
    }

    #[test]
    fn a_network_gets_another_subnet_when_its_containers_have_stopped() {
        let (mut lab, change) = (project(), files("10.77.1.192/26"));
        assert!(running(&lab, &files("10.77.1.0/24")).is_empty());
        assert_eq!(running(&lab, &change), [["shop_web"]]);
        let stop = StackEdit { stack: "shop".into(), verb: StackVerb::Stop, ..StackEdit::default() };
        run(&mut lab, Body::EditStack(StackEdit { names: vec!["shop_web".into()], ..stop }));
        assert_eq!(running(&lab, &change), [[""; 0]]);
        run(
            &mut lab,
            Body::DeployStack(Box::new(StackChange { replaced_networks: vec!["shop_default".into()], ..change })),
        );
        let addresses = lab.running(WEB)[0].attachments[0].addresses;
        assert!(addresses.v4.is_some_and(|address| address.octets()[3] > 192), "{addresses:?}");
        lab.assert_converged();
    }

    #[test]
    fn a_deploy_keeps_a_network_whose_new_subnet_belongs_to_another_one() {
        let (mut lab, change) = (project(), files("10.77.2.0/24"));
        let mut other = change.networks[0].spec.clone();
        other.name = "blog_default".into();
        let networks = vec![NetworkSpecWithId { id: NetworkId(71), spec: other }];
        run(&mut lab, Body::DeployStack(Box::new(StackChange { name: "blog".into(), networks, ..Default::default() })));
        assert!(running(&lab, &change).is_empty(), "no service stops for it");
        run(
            &mut lab,
            Body::DeployStack(Box::new(StackChange { replaced_networks: vec!["shop_default".into()], ..change })),
        );
        assert_eq!(lab.state.network(NETWORK).unwrap().blocks[0].subnet.to_string(), "10.77.1.0/24");
    }

    #[test]
    fn a_replacement_gives_a_deployer_no_subnet_and_nobody_the_ingress_network() {
        let (lab, mut change) = (project(), files("10.77.2.0/24"));
        assert!(replaceable(&lab.state, &change, false).is_empty());
        change.networks[0].spec.ipam.subnets.clear();
        change.networks[0].spec.internal = true;
        assert!(replaceable(&lab.state, &change, false).is_empty(), "an admin has chosen the present subnet");
        let (mut open, stack) = (change.networks[0].spec.clone(), "shop");
        open.internal = false;
        assert!(may_deployer_replace(&lab.state, stack, &open, &change.networks[0].spec));
        assert!(!may_deployer_replace(&lab.state, stack, &change.networks[0].spec, &open));
        change.networks[0].spec.ingress = true;
        assert!(running(&lab, &change).is_empty());
    }

    #[test]
    fn a_network_stays_for_a_commit_for_a_lost_node_and_for_a_service_of_another_stack() {
        let (mut lab, change) = (project(), files("10.77.2.0/24"));
        for starting in [Starting::Keep, Starting::None] {
            assert!(running(&lab, &StackChange { starting, ..change.clone() }).is_empty());
        }
        assert!(running(&lab, &StackChange { rolls_back_on_failure: true, ..change.clone() }).is_empty());
        lab.lose(NodeId(2));
        assert!(running(&lab, &change).is_empty());

        let (mut lab, mut other) = (project(), replicated("proxy", 0));
        join_network(&mut other, &NETWORK.to_string());
        lab.create(60, other);
        assert!(running(&lab, &change).is_empty());
    }
}
