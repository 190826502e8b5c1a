//! Names the interfaces inside a container.

use rswarm_types::assignment::{AssignedNetwork, AssignedTask};
use rswarm_types::edge::network::EDGE_NETWORK;
use rswarm_types::spec::{NetworkAttachment, NetworkDriver};
use rswarm_types::standalone::{INTERFACE_OPTION, gateway_priority};
use rswarm_types::{NetworkId, Table};

use crate::model::names;

/// Returns the name of the gateway interface, which comes after those of the networks. The networks of a standalone
/// container can change while it runs, so its gateway interface has a fixed name.
pub fn gateway_interface(task: &AssignedTask, networks: &Table<AssignedNetwork>) -> String {
    if task.is_standalone() {
        return names::STANDALONE_GATEWAY.into();
    }
    way_out(task, networks).and_then(given_name).cloned().unwrap_or_else(|| free_name(task, networks, None))
}

/// Returns the name of the task's interface on a network.
pub(super) fn interface(task: &AssignedTask, networks: &Table<AssignedNetwork>, network: NetworkId) -> String {
    if network == EDGE_NETWORK {
        return names::EDGE.into();
    }
    own_name(task, networks, network).cloned().unwrap_or_else(|| free_name(task, networks, Some(network)))
}

fn given_name(wanted: &NetworkAttachment) -> Option<&String> {
    wanted.driver_opts.get(INTERFACE_OPTION)
}

/// Returns the overlay network that a service has chosen for its default route. That route leads through the gateway
/// interface, which therefore gets the name that firewall rules in the container expect.
fn way_out<'a>(task: &'a AssignedTask, networks: &Table<AssignedNetwork>) -> Option<&'a NetworkAttachment> {
    let priority = |wanted: &&NetworkAttachment| gateway_priority(&wanted.driver_opts);
    let preferred = task.spec.task.networks.iter().max_by_key(priority);
    let preferred = preferred.filter(|wanted| !task.is_standalone() && priority(wanted) > 0)?;
    let network = networks.get(preferred.target.parse().ok()?)?;
    (network.driver == NetworkDriver::Overlay && !network.internal).then_some(preferred)
}

fn own_name<'a>(task: &'a AssignedTask, networks: &Table<AssignedNetwork>, network: NetworkId) -> Option<&'a String> {
    let wanted = super::wanted_on(task, networks.get(network)?)?;
    given_name(wanted).filter(|_| way_out(task, networks) != Some(wanted))
}

/// Numbers the interfaces without a name of their own, and skips the names that the user has taken. `None` is the gateway.
fn free_name(task: &AssignedTask, networks: &Table<AssignedNetwork>, network: Option<NetworkId>) -> String {
    let earlier = task.chosen_attachments().take_while(|attachment| Some(attachment.network) != network);
    let position = earlier.filter(|attachment| own_name(task, networks, attachment.network).is_none()).count();
    let is_free = |name: &String| task.spec.task.networks.iter().all(|wanted| given_name(wanted) != Some(name));
    (0..).map(names::inner).filter(is_free).nth(position).unwrap_or_default()
}

#[cfg(test)]
mod tests {
    use rswarm_types::ServiceId;
    use rswarm_types::spec::ServiceSpec;
    use rswarm_types::standalone::PRIORITY_OPTION;
    use rswarm_types::task::Attachment;

    use super::*;

    /// Returns the names on two networks with these options, and on the gateway.
    fn names_with(options: [&[(&str, &str)]; 2]) -> [String; 3] {
        let (ids, mut spec) = ([NetworkId(11), NetworkId(12)], ServiceSpec::default());
        for (id, options) in ids.iter().zip(options) {
            let driver_opts = options.iter().map(|(key, value)| ((*key).to_owned(), (*value).to_owned())).collect();
            spec.task.networks.push(NetworkAttachment { target: id.to_string(), driver_opts, aliases: Vec::new() });
        }
        let attachments =
            ids.map(|network| Attachment { network, addresses: Default::default(), aliases: Vec::new() }).into();
        let task = AssignedTask { service: ServiceId(1), spec: spec.into(), attachments, ..AssignedTask::default() };
        let networks = &ids.map(|id| AssignedNetwork { id, ..AssignedNetwork::default() }).into();
        [interface(&task, networks, ids[0]), interface(&task, networks, ids[1]), gateway_interface(&task, networks)]
    }

    #[test]
    fn a_given_name_is_used_once_and_the_preferred_network_lends_it_to_the_default_route() {
        let name = (INTERFACE_OPTION, "eth0");
        assert_eq!(names_with([&[], &[]]), ["eth0", "eth1", "eth2"]);
        assert_eq!(names_with([&[], &[name]]), ["eth1", "eth0", "eth2"]);
        assert_eq!(names_with([&[], &[name, (PRIORITY_OPTION, "1")]]), ["eth1", "eth2", "eth0"]);
    }
}
