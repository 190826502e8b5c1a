//! Checks for the services of compose projects that also apply to rollbacks.

use std::net::IpAddr;
use std::path::Path;

use rswarm_types::ipam::check_wanted;
use rswarm_types::level::SAFE_DEFAULTS_LEVEL;
use rswarm_types::network::is_known_to_node;
use rswarm_types::spec::{Mount, ServiceSpec, folder_volume};
use rswarm_types::{NetworkId, Refusal, ServiceId};

use super::Draft;
use crate::State;
use crate::indexes::Holder;

impl State {
    /// Returns the fixed addresses on a network, with their services.
    pub(crate) fn fixed_addresses(&self, network: NetworkId) -> impl Iterator<Item = (ServiceId, IpAddr)> {
        let all = self.services_on_network(network).filter(|service| !service.removing && service.spec.is_compose());
        all.flat_map(move |service| {
            let here = service.spec.task.networks.iter().find(|own| own.target.parse().ok() == Some(network));
            let addresses = here.map(|own| service.spec.fixed_addresses(own)).unwrap_or_default();
            addresses.iter().map(|address| (service.id, address)).collect::<Vec<_>>()
        })
    }

    /// Returns the volume that has replaced a mounted folder of a stack's project.
    fn volume_of_folder(&self, stack: &str, mount: &Mount) -> Option<String> {
        let folders = Path::new(&mount.source).ancestors().filter(|path| path.is_absolute()).filter_map(Path::to_str);
        let recorded = folders.flat_map(|path| self.locations_of(path)).filter(|one| one.stack == stack);
        let paths = recorded.map(|one| &one.storage).chain([&mount.bind.project_path]).filter(|path| !path.is_empty());
        let mut volumes = paths.flat_map(|path| Path::new(path).ancestors()).map(|path| folder_volume(stack, path));
        volumes.find(|name| self.has_data_in(name))
    }

    /// Returns whether a task has used a volume, or the cluster manages it.
    #[must_use]
    pub fn has_data_in(&self, volume: &str) -> bool {
        self.group_of_volume(volume).is_some() || self.locations_of(volume).any(|one| one.has_run)
    }
}

impl Draft {
    /// Refuses fixed addresses that the tasks of a stack would never get. Call this after all its services have changed.
    pub(super) fn check_fixed_addresses(&self, stack: &str) -> Result<(), Refusal> {
        let state = &self.state;
        for service in
            state.services_labelled_with_stack(stack).filter(|own| !own.removing && own.spec.has_fixed_address())
        {
            // The home checks the addresses in its own networks.
            let is_of_home = |target: &str| is_known_to_node(target) && state.level() >= SAFE_DEFAULTS_LEVEL;
            for own in service.spec.task.networks.iter().filter(|own| !is_of_home(&own.target)) {
                for address in service.spec.fixed_addresses(own).iter() {
                    let network = state.find_network(&own.target)?;
                    let stays =
                        |id: ServiceId| id != service.id && state.service(id).is_none_or(|other| !other.removing);
                    let is_held = match state.indexes.addresses.get(&(network.id, address)) {
                        // A task that had this fixed address is being replaced, or its service still asks for it.
                        Some(Holder::Task(task)) => state.task(*task).is_some_and(|task| {
                            task.is_live() && stays(task.service) && !task.spec.has_fixed_address()
                        }),
                        other => other.is_some(),
                    };
                    let is_asked = state.fixed_addresses(network.id).any(|(id, other)| other == address && stays(id));
                    let problem = match network.spec.ipam.subnets.is_empty() {
                        true => Some(format!("a fixed address needs a subnet in network {}", network.spec.name)),
                        false => check_wanted(network, address, is_held || is_asked).err().map(|why| why.to_string()),
                    };
                    if let Some(problem) = problem {
                        return Err(Refusal::Conflict(format!(
                            "service {}: {problem}\n       choose another address; to create the network again, first: rswarm down",
                            service.spec.name
                        )));
                    }
                }
            }
        }
        Ok(())
    }

    /// Below feature level 6, refuses to return to a project's folder whose data has moved since. From then on, the
    /// restored spec follows the data.
    pub(super) fn check_restored_folders(&self, spec: &ServiceSpec) -> Result<(), Refusal> {
        if self.state.level() >= rswarm_types::level::stored::RECORD_LEVEL {
            return Ok(());
        }
        let stack = spec.stack().unwrap_or_default();
        for mount @ Mount { source, bind, .. } in &spec.task.container.mounts {
            let mut mounts =
                self.state.services_labelled_with_stack(stack).flat_map(|own| &own.spec.task.container.mounts);
            let other = mounts.find(|now| {
                !bind.project_path.is_empty() && now.bind.project_path == bind.project_path && now.source != *source
            });
            if let Some(now) = self.state.volume_of_folder(stack, mount).or(other.map(|now| now.source.clone())) {
                return Err(Refusal::Conflict(format!(
                    "service {} would return to {source}, but that data is now in {now}\n       deploy the earlier file instead: rswarm up",
                    spec.name
                )));
            }
        }
        Ok(())
    }
}
