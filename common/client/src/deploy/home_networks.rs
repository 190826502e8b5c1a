//! Lets a project use the bridge and macvlan networks that only its home has.

use rswarm_api::Wire as _;
use rswarm_stack::{Stack, StackNetwork};
use rswarm_types::network::{DEFAULT_BRIDGE, HOME_BRIDGE_PREFIX, LocalNetwork};
use rswarm_types::spec::NetworkSpec;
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
