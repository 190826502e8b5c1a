//! Gives the existing networks of a stack the settings of its files. A network keeps its id, so the containers on it
//! keep their files, and earlier versions of their services stay valid.

use rswarm_types::command::StackChange;
use rswarm_types::network::Network;
use rswarm_types::service::Service;
use rswarm_types::settings::needs_empty_network;
use rswarm_types::spec::NetworkSpec;
use rswarm_types::standalone::StopOrder;
use rswarm_types::{Refusal, ServiceId};

use super::Draft;
use super::network::check_own_addresses;
use super::stack::is_of_stack;
use crate::State;

impl State {
    /// Checks that a network can get these settings.
    ///
    /// # Errors
    /// If the new addresses are invalid or belong to another network.
    pub fn check_replacement(&self, network: &Network, wanted: &NetworkSpec) -> Result<(), Refusal> {
        Draft::scratch(self).rebuild(&mut network.clone(), wanted)
    }
}

impl Draft {
    /// Changes the networks, and returns the services that have lost their addresses.
    pub(super) fn replace_networks(&mut self, change: &StackChange) -> Result<Vec<ServiceId>, Refusal> {
        let mut readdressed = Vec::new();
        for wanted in change.networks.iter().filter(|wanted| change.replaced_networks.contains(&wanted.spec.name)) {
            let present = self.state.network(wanted.id).filter(|own| is_of_stack(&own.spec.labels, &change.name));
            let Some(mut network) = present.filter(|own| !own.removing).map(|own| Network::clone(own)) else {
                continue;
            };
            if needs_empty_network(&network.spec, &wanted.spec) {
                // The manager has checked this, so another command has taken the subnet since.
                if self.state.check_replacement(&network, &wanted.spec).is_err() {
                    continue;
                }
                readdressed.extend(self.release_addresses(&network));
                self.rebuild(&mut network, &wanted.spec)?;
            }
            network.spec.labels.clone_from(&wanted.spec.labels);
            network.spec.attachable = wanted.spec.attachable;
            self.touch(&mut network.meta);
            self.put_network(network);
        }
        Ok(readdressed)
    }

    fn release_addresses(&mut self, network: &Network) -> Vec<ServiceId> {
        let services: Vec<Service> =
            self.state.services_on_network(network.id).map(|own| Service::clone(own)).collect();
        let release = |mut service: Service| {
            let id = service.id;
            service.vips.retain(|vip| vip.network != network.id);
            service.kept_addresses.retain(|kept| kept.network != network.id);
            self.put_service(service);
            id
        };
        services.into_iter().map(release).collect()
    }

    fn rebuild(&mut self, network: &mut Network, wanted: &NetworkSpec) -> Result<(), Refusal> {
        if network.spec.has_subnets_of(wanted) && network.spec.ipv6 == wanted.ipv6 {
            network.spec = NetworkSpec { ipam: network.spec.ipam.clone(), ..wanted.clone() };
        } else {
            // The new subnets may overlap with the old ones.
            self.put_network(Network { blocks: Vec::new(), ..network.clone() });
            (network.spec, network.blocks) = (wanted.clone(), self.first_blocks(wanted)?);
        }
        check_own_addresses(network)
    }

    /// Call this after the deploy has reserved its fixed addresses.
    pub(super) fn give_new_addresses(&mut self, services: &[ServiceId]) -> Result<(), Refusal> {
        for id in services {
            let Ok(mut service) = self.service(*id) else { continue };
            service.vips = self.virtual_ips(&service.spec, &service.vips)?;
            // Another command may have started the service since the manager has found the network empty.
            if !service.is_stopped() && self.state.tasks_of_service(*id).any(|task| task.is_live()) {
                self.resume_service(service, &StopOrder::default())?;
            } else {
                self.put_service(service);
            }
        }
        Ok(())
    }
}
