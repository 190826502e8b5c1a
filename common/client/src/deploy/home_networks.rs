//! Lets a project use the bridge and macvlan networks that only its home has.

use rswarm_api::Wire as _;
use rswarm_stack::{Stack, StackNetwork};
use rswarm_types::network::{DEFAULT_BRIDGE, HOME_BRIDGE_PREFIX, LocalNetwork};
use rswarm_types::spec::{NetworkDriver, NetworkSpec};
use tonic::{Code, Status};

use crate::daemon::{Daemon, reference};
use crate::view::ServiceView;

impl Daemon {
    /// Attaches the services to the home's networks, and removes these from the stack. Returns those that the files
    /// describe, for [`Self::create_home_networks`].
    pub(super) async fn use_home_networks(
        &self,
        stack: &mut Stack,
        is_on_home: bool,
        is_typed: bool,
        present: &[ServiceView],
    ) -> Result<Vec<NetworkSpec>, Status> {
        let (mut others, mut own) = (Vec::new(), Vec::new());
        for network in std::mem::take(&mut stack.networks) {
            let name = network.name();
            let is_joined = super::members(&stack.name, present).any(|spec| spec.home_bridges().any(|own| own == name));
            match &network {
                StackNetwork::External { .. } if is_joined || is_on_home && self.is_only_here(name).await => {}
                StackNetwork::OfHome(spec) if is_joined || is_on_home && is_typed => own.push(spec.clone()),
                StackNetwork::OfHome(_) => {
                    let text =
                        format!("network {name} belongs to one host; run rswarm up on the project's home, as an admin");
                    return Err(Status::failed_precondition(text));
                }
                _ => {
                    others.push(network);
                    continue;
                }
            }
            let all = stack.services.iter_mut().flat_map(|spec| &mut spec.task.networks);
            all.filter(|own| own.target == name).for_each(|own| own.target.insert_str(0, HOME_BRIDGE_PREFIX));
        }
        stack.networks = others;
        Ok(own)
    }

    /// Removes the ports of services that have only macvlan networks. Clients reach these at their own addresses.
    pub(super) async fn drop_ports_on_macvlan(&self, stack: &mut Stack, own: &[NetworkSpec], notes: &mut Vec<String>) {
        for spec in stack.services.iter_mut().filter(|spec| !spec.endpoint.ports.is_empty()) {
            let mut others = spec.task.networks.len();
            for name in spec.home_bridges() {
                let is_macvlan = own.iter().any(|network| network.name == name)
                    || self.local_network(name).await.is_some_and(|network| network.driver == NetworkDriver::Macvlan);
                others -= usize::from(is_macvlan);
            }
            if others == 0 && !spec.task.networks.is_empty() {
                spec.endpoint.ports.clear();
                notes.push(format!(
                    "note: the ports of {} have no effect on a macvlan network, as in Docker",
                    spec.key()
                ));
            }
        }
    }

    /// Creates on this node those of the networks that are missing and that a service of the deploy joins.
    pub(super) async fn create_home_networks(&self, stack: &Stack, networks: &[NetworkSpec]) -> Result<(), Status> {
        let is_used =
            |spec: &&NetworkSpec| stack.services.iter().flat_map(|own| own.home_bridges()).any(|own| own == spec.name);
        let settings = |own: &NetworkSpec| NetworkSpec { labels: Default::default(), attachable: false, ..own.clone() };
        for spec in networks.iter().filter(is_used) {
            match self.local_network(&spec.name).await {
                Some(own) if settings(&own) == settings(spec) => {}
                Some(_) => {
                    return Err(Status::failed_precondition(format!(
                        "network {} exists with other settings; run rswarm down first, or declare it as external",
                        spec.name
                    )));
                }
                None => drop(self.node(spec.to_pb(), |mut c, r| async move { c.create_network(r).await }).await?),
            }
        }
        Ok(())
    }

    /// Returns whether this node has a network with this name, and the cluster has none.
    async fn is_only_here(&self, name: &str) -> bool {
        name != DEFAULT_BRIDGE
            && self.local_network(name).await.is_some_and(|own| own.driver.is_local() && !own.config_only)
            && self
                .read(reference(name), |mut c, r| c.get_network(r))
                .await
                .is_err_and(|it| it.code() == Code::NotFound)
    }

    async fn local_network(&self, name: &str) -> Option<NetworkSpec> {
        let own = self.node(reference(name), |mut c, r| async move { c.get_network(r).await }).await.ok()?;
        Some(LocalNetwork::from_pb(own).ok()?.network.spec).filter(|spec| spec.name == name)
    }
}
