//! Lets a project use the bridge and macvlan networks that only its home has.

use rswarm_api::Wire as _;
use rswarm_stack::{Stack, StackNetwork};
use rswarm_types::network::{DEFAULT_BRIDGE, HOME_BRIDGE_PREFIX, LocalNetwork};
use rswarm_types::spec::{NetworkDriver, NetworkSpec};
use rswarm_types::standalone::MACVLAN_OPTION;
use tonic::{Code, Status};

use crate::daemon::{Daemon, reference};
use crate::view::ServiceView;

impl Daemon {
    /// Attaches the services to the home's networks, and removes these from the stack. Returns those that the files
    /// describe, for [`Self::create_home_networks`]. `is_typed`: a person deploys from a folder, and may create networks.
    pub(super) async fn use_home_networks(
        &self,
        stack: &mut Stack,
        is_on_home: bool,
        is_typed: bool,
        present: &[ServiceView],
    ) -> Result<Vec<NetworkSpec>, Status> {
        let (mut others, mut own) = (Vec::new(), Vec::new());
        for network in std::mem::take(&mut stack.networks) {
            let (name, target) = (network.name(), format!("{HOME_BRIDGE_PREFIX}{}", network.name()));
            let joined = super::members(&stack.name, present)
                .flat_map(|spec| &spec.task.networks)
                .find(|own| own.target == target);
            let is_macvlan = match &network {
                StackNetwork::OfHome(spec) if joined.is_some() || is_on_home && is_typed => {
                    own.push(spec.clone());
                    Some(spec.driver == NetworkDriver::Macvlan)
                }
                StackNetwork::OfHome(_) => {
                    let text =
                        format!("network {name} belongs to one host; run rswarm up on the project's home, as an admin");
                    return Err(Status::failed_precondition(text));
                }
                StackNetwork::External { .. } => {
                    let here = if is_on_home { self.only_here(name).await? } else { None };
                    // Only a client on the home can see the network's driver.
                    let recorded = joined.map(|own| own.driver_opts.contains_key(MACVLAN_OPTION));
                    here.map(|spec| spec.driver == NetworkDriver::Macvlan).or(recorded)
                }
                StackNetwork::Own(_) => None,
            };
            let Some(is_macvlan) = is_macvlan else {
                others.push(network);
                continue;
            };
            let all = stack.services.iter_mut().flat_map(|spec| &mut spec.task.networks);
            for attachment in all.filter(|own| own.target == name) {
                attachment.target.clone_from(&target);
                attachment.driver_opts.extend(is_macvlan.then(|| (MACVLAN_OPTION.to_owned(), String::new())));
            }
        }
        stack.networks = others;
        Ok(own)
    }

    /// Creates on this node those of the networks that are missing and that a service of the deploy joins.
    pub(super) async fn create_home_networks(&self, stack: &Stack, networks: &[NetworkSpec]) -> Result<(), Status> {
        let is_used =
            |spec: &&NetworkSpec| stack.services.iter().flat_map(|own| own.home_bridges()).any(|own| own == spec.name);
        let settings = |own: &NetworkSpec| NetworkSpec { labels: Default::default(), attachable: false, ..own.clone() };
        for spec in networks.iter().filter(is_used) {
            match self.local_network(&spec.name).await? {
                Some(own) if settings(&own) == settings(spec) => {}
                None if !self.has_cluster_network(&spec.name).await? => {
                    self.node(spec.to_pb(), |mut c, r| async move { c.create_network(r).await }).await?;
                }
                _ => {
                    return Err(Status::failed_precondition(format!(
                        "network {} exists with other settings; run rswarm down first, or declare it as external",
                        spec.name
                    )));
                }
            }
        }
        Ok(())
    }

    /// Returns this node's network with this name, unless the cluster has one too.
    async fn only_here(&self, name: &str) -> Result<Option<NetworkSpec>, Status> {
        let is_usable = |own: &NetworkSpec| name != DEFAULT_BRIDGE && own.driver.is_local() && !own.config_only;
        match self.local_network(name).await?.filter(is_usable) {
            Some(own) if !self.has_cluster_network(name).await? => Ok(Some(own)),
            _ => Ok(None),
        }
    }

    async fn has_cluster_network(&self, name: &str) -> Result<bool, Status> {
        match self.read(reference(name), |mut c, r| c.get_network(r)).await {
            Err(error) if error.code() == Code::NotFound => Ok(false),
            found => found.map(|_| true),
        }
    }

    /// Returns `None` also if the caller may not see this node's networks, or has reached a node through its managers' port.
    pub(super) async fn local_network(&self, name: &str) -> Result<Option<NetworkSpec>, Status> {
        let own = match self.node(reference(name), |mut c, r| async move { c.get_network(r).await }).await {
            Err(error) if matches!(error.code(), Code::NotFound | Code::PermissionDenied | Code::Unimplemented) => {
                return Ok(None);
            }
            own => LocalNetwork::from_pb(own?).map_err(rswarm_api::status::from_wire)?,
        };
        Ok(Some(own.network.spec).filter(|spec| spec.name == name))
    }
}

/// Removes the ports of services that have only macvlan networks. Clients reach these at their own addresses.
pub(super) fn drop_ports_on_macvlan(stack: &mut Stack, notes: &mut Vec<String>) {
    for spec in stack.services.iter_mut().filter(|spec| !spec.endpoint.ports.is_empty()) {
        let networks = &spec.task.networks;
        if !networks.is_empty() && networks.iter().all(|own| own.driver_opts.contains_key(MACVLAN_OPTION)) {
            spec.endpoint.ports.clear();
            notes.push(format!("note: the ports of {} have no effect on a macvlan network, as in Docker", spec.key()));
        }
    }
}
