//! Chooses the existing networks that a deploy gives other settings, and refuses a deploy that cannot. Pure.

use std::collections::BTreeSet;

use rswarm_store::{State, rules};
use rswarm_types::command::StackChange;
use rswarm_types::network::Network;
use rswarm_types::settings::{self, Difference, needs_empty_network, network_differences};
use rswarm_types::spec::{NetworkDriver, NetworkSpec, STACK_LABEL};
use rswarm_types::stack::Starting;
use rswarm_types::task::Task;
use rswarm_types::{Refusal, ServiceId};

/// A network that only the deploy's services use, and whose settings differ from the files.
pub(super) struct Replaceable {
    pub name: String,
    /// The services whose tasks must end first.
    pub running: BTreeSet<String>,
}

const STOP_FIRST: &str =
    "its services must stop for that; deploy once by hand, without --rollback-on-failure, or stop them first";

/// Returns the networks of a plan. The client stops their running services before it deploys.
///
/// # Errors
/// If a network cannot get the settings in the files.
pub(super) fn replaceable(state: &State, change: &StackChange, is_admin: bool) -> Result<Vec<Replaceable>, Refusal> {
    let mut all = Vec::new();
    for wanted in change.networks.iter().map(|new| &new.spec) {
        let Some(network) = state.find_network(&wanted.name).ok().filter(|own| own.spec.name == wanted.name) else {
            continue;
        };
        // Labels are the business of a network's own stack, and of its deploys.
        let takes_labels = network.spec.labels.get(STACK_LABEL) == Some(&change.name) && !change.is_run();
        if needs_empty_network(&network.spec, wanted)
            || takes_labels && !network_differences(&network.spec, wanted).is_empty()
        {
            let running = must_stop(state, change, network, wanted, is_admin)
                .map_err(|why| refusal(&network.spec, wanted, &why))?;
            all.push(Replaceable { name: wanted.name.clone(), running });
        }
    }
    Ok(all)
}

/// Returns the networks of a deploy.
///
/// # Errors
/// Also if tasks still run on one of them.
pub(super) fn replaced(state: &State, change: &StackChange, is_admin: bool) -> Result<Vec<String>, Refusal> {
    let empty = |Replaceable { name, running }| match running.first() {
        None => Ok(name),
        Some(service) => Err(Refusal::Conflict(format!(
            "network {name} cannot get its new settings while {service} runs on it; stop it first: rswarm stack stop {}",
            change.name
        ))),
    };
    replaceable(state, change, is_admin)?.into_iter().map(empty).collect()
}

/// Returns the settings of networks that differ between two states.
pub(super) fn planned(before: &State, after: &State) -> Vec<Difference> {
    let mut all = Vec::new();
    for new in after.networks() {
        let Some(old) = before.network(new.id).filter(|old| old.spec != new.spec) else { continue };
        let [old_settings, new_settings] = [old, new].map(|own| settings::of_network(&own.spec, settings::ALL));
        for mut one in old_settings.differences(new_settings) {
            if one.field == "subnet" {
                // The files need not name the subnets that the network has.
                [one.before, one.after] =
                    [old, new].map(|own| own.blocks.iter().map(|block| block.subnet.to_string()).collect());
            }
            all.push(Difference { field: format!("Network {}: {}", new.spec.name, one.field), ..one });
        }
    }
    all
}

fn refusal(old: &NetworkSpec, new: &NetworkSpec, why: &str) -> Refusal {
    let keys = network_differences(old, new).join(", ");
    Refusal::Conflict(format!("network {} cannot get its new settings ({keys})\n       {why}", old.name))
}

/// Returns the services that must stop for a changed network, or the reason why it cannot change.
fn must_stop(
    state: &State,
    change: &StackChange,
    network: &Network,
    wanted: &NetworkSpec,
    is_admin: bool,
) -> Result<BTreeSet<String>, String> {
    let is_plain = |spec: &NetworkSpec| {
        let is_special = spec.ingress || spec.config_only || !spec.config_from.is_empty() || spec.is_clusterwide;
        spec.driver == NetworkDriver::Overlay && !is_special
    };
    let is_own = |spec: &NetworkSpec| is_plain(spec) && spec.labels.get(STACK_LABEL) == Some(&change.name);
    let obstacles = [
        (
            !is_own(&network.spec) || !is_own(wanted),
            "this stack has not created it; declare it as external, or give it another name",
        ),
        (change.is_run(), "deploy the stack first"),
        (
            !is_admin && !may_deployer_replace(state, &change.name, &network.spec, wanted),
            "let an admin deploy this change",
        ),
    ];
    if let Some((_, why)) = obstacles.into_iter().find(|(applies, _)| *applies) {
        return Err(why.to_owned());
    }
    if !needs_empty_network(&network.spec, wanted) {
        return Ok(BTreeSet::new());
    }
    state.check_replacement(network, wanted).map_err(|refusal| refusal.to_string())?;
    let running = running_services(state, change, network).ok_or(
        "another stack, a container, a task on a lost node, or a service that this deploy leaves out uses it; \
         take these off it, or give it another name",
    )?;
    // Other deploys would leave the services stopped, and a rollback keeps the networks.
    match running.is_empty() || change.starting == Starting::All && !change.rolls_back_on_failure {
        true => Ok(running),
        false => Err(format!("{STOP_FIRST}: rswarm stack stop {}", change.name)),
    }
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
        let name = &task.spec.name;
        let is_deployed =
            change.services.iter().any(|new| new.spec.name == *name) || change.prune && !change.lists(name);
        let is_reachable = task.node.and_then(|id| state.node(id)).is_none_or(|node| !node.is_lost());
        (task.service != ServiceId::NONE && is_deployed && is_reachable).then(|| name.clone())
    };
    state.tasks().filter(|task| has_address(task)).map(|task| stoppable(task)).collect()
}

#[cfg(test)]
mod tests {
    use std::time::Duration;

    use rswarm_types::command::{Body, NetworkSpecWithId, StackService};
    use rswarm_types::spec::SubnetSpec;
    use rswarm_types::stack::{StackEdit, StackVerb};
    use rswarm_types::{NetworkId, NodeId};

    use super::*;
    use crate::harness::{Lab, join_network, replicated};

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
        spec.labels.extend(labels);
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
        replaceable(&lab.state, change, true)
            .unwrap()
            .into_iter()
            .map(|own| own.running.into_iter().collect())
            .collect()
    }

    #[track_caller]
    fn check_refusal(lab: &Lab, change: &StackChange, is_admin: bool, part: &str) {
        let text = replaceable(&lab.state, change, is_admin).err().expect("a refusal").to_string();
        assert!(text.contains(part), "{text}");
    }

    #[test]
    fn labels_change_in_place_also_for_a_commit_and_a_plan_names_them() {
        let (mut lab, mut change) = (project(), files("10.77.1.0/24"));
        (change.starting, change.rolls_back_on_failure) = (Starting::Keep, true);
        change.networks[0].spec.labels.insert("team".into(), "ops".into());
        change.replaced_networks = replaced(&lab.state, &change, true).unwrap();
        let before = lab.state.clone();
        run(&mut lab, Body::DeployStack(Box::new(change)));
        let [only] = &planned(&before, &lab.state)[..] else { panic!("one difference") };
        assert_eq!((&*only.field, &*only.after[0]), ("Network shop_default: labels", "team=ops"));
    }

    #[test]
    fn another_stack_uses_a_network_only_with_its_settings() {
        let (lab, mut change) = (project(), StackChange { name: "blog".into(), ..files("10.77.1.0/24") });
        change.networks[0].spec.labels = [(STACK_LABEL.into(), "blog".into()), ("team".into(), "ops".into())].into();
        assert!(running(&lab, &change).is_empty());
        change.networks[0].spec.internal = true;
        check_refusal(&lab, &change, true, "declare it as external");
    }

    #[test]
    fn a_network_gets_another_subnet_when_its_containers_have_stopped() {
        let (mut lab, change) = (project(), files("10.77.1.192/26"));
        assert!(running(&lab, &files("10.77.1.0/24")).is_empty());
        assert_eq!(running(&lab, &change), [["shop_web"]]);
        assert!(replaced(&lab.state, &change, true).unwrap_err().to_string().contains("while shop_web runs"));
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
    fn a_deploy_fails_for_a_network_whose_new_subnet_belongs_to_another_one() {
        let (mut lab, change) = (project(), files("10.77.2.0/24"));
        let mut other = change.networks[0].spec.clone();
        other.name = "blog_default".into();
        let networks = vec![NetworkSpecWithId { id: NetworkId(71), spec: other }];
        run(&mut lab, Body::DeployStack(Box::new(StackChange { name: "blog".into(), networks, ..Default::default() })));
        check_refusal(&lab, &change, true, "10.77.2.0/24");
        run(
            &mut lab,
            Body::DeployStack(Box::new(StackChange { replaced_networks: vec!["shop_default".into()], ..change })),
        );
        assert_eq!(lab.state.network(NETWORK).unwrap().blocks[0].subnet.to_string(), "10.77.1.0/24");
    }

    #[test]
    fn a_replacement_gives_a_deployer_no_subnet_and_nobody_the_ingress_network() {
        let (lab, mut change) = (project(), files("10.77.2.0/24"));
        check_refusal(&lab, &change, false, "let an admin");
        change.networks[0].spec.ipam.subnets.clear();
        change.networks[0].spec.internal = true;
        // An admin has chosen the present subnet.
        check_refusal(&lab, &change, false, "let an admin");
        let (mut open, stack) = (change.networks[0].spec.clone(), "shop");
        open.internal = false;
        assert!(may_deployer_replace(&lab.state, stack, &open, &change.networks[0].spec));
        assert!(!may_deployer_replace(&lab.state, stack, &change.networks[0].spec, &open));
        change.networks[0].spec.ingress = true;
        check_refusal(&lab, &change, true, "another name");
    }

    #[test]
    fn a_new_subnet_fails_for_a_commit_for_a_lost_node_and_for_a_service_of_another_stack() {
        let (mut lab, change) = (project(), files("10.77.2.0/24"));
        for starting in [Starting::Keep, Starting::None] {
            check_refusal(&lab, &StackChange { starting, ..change.clone() }, true, STOP_FIRST);
        }
        check_refusal(&lab, &StackChange { rolls_back_on_failure: true, ..change.clone() }, true, STOP_FIRST);
        lab.lose(NodeId(2));
        check_refusal(&lab, &change, true, "take these off it");

        let (mut lab, mut other) = (project(), replicated("proxy", 0));
        join_network(&mut other, &NETWORK.to_string());
        lab.create(60, other);
        check_refusal(&lab, &change, true, "take these off it");
    }
}
