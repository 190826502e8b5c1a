//! Calls for networks of this node.

use rswarm_api::{Wire, pb, status};
use rswarm_types::spec::NetworkSpec;
use rswarm_types::{NetworkId, Refusal};
use rswarm_worker::local::networks::{LocalNetworkError, LocalNetworks, Surroundings};
use tonic::Status;

use super::LocalApi;
use crate::daemon::Daemon;
use crate::errors::chain;

fn refused(error: &LocalNetworkError) -> Status {
    match error {
        LocalNetworkError::Refused(refusal) => status::from_refusal(refusal),
        LocalNetworkError::Io { .. } | LocalNetworkError::Host(_) => Status::internal(chain(error)),
    }
}

impl Daemon {
    /// Creates the default network of the node. Errors are not fatal, because the rest of the node works without it.
    pub(crate) fn make_default_network(&self) {
        let made = match self.surroundings() {
            Ok(around) => {
                let (id, now) = (NetworkId(self.environment.random()), self.environment.wall());
                self.networks.ensure_default(id, &around, now).map_err(|error| chain(&error))
            }
            Err(error) => Err(chain(&error)),
        };
        if let Err(error) = made {
            tracing::error!(error, "this node's network \"bridge\" is not made");
        }
    }

    /// Returns the addresses and interfaces that a new network must not overlap with.
    ///
    /// # Errors
    ///
    /// If the kernel does not return them.
    pub(crate) fn surroundings(&self) -> Result<Surroundings, LocalNetworkError> {
        let mut surroundings = Surroundings::of_this_host()?;
        let view = self.membership.view();
        let Some(member) = view.member.as_ref() else { return Ok(surroundings) };
        surroundings.cluster = member.worker.cluster_networks();
        if let Some(manager) = view.manager() {
            let snapshot = manager.core().consensus.local();
            let known = snapshot.state.networks();
            let known = known.map(|n| (n.spec.name.clone(), n.blocks.iter().map(|block| block.subnet).collect()));
            surroundings.cluster.extend(known);
        }
        Ok(surroundings)
    }
}

impl LocalApi {
    /// Runs a change of the networks on a thread for blocking work.
    async fn with_networks<T: Send + 'static>(
        &self,
        work: impl FnOnce(&LocalNetworks) -> Result<T, LocalNetworkError> + Send + 'static,
    ) -> Result<T, Status> {
        let networks = self.daemon.networks.clone();
        let done = rswarm_runtime::blocking(move || work(&networks)).await;
        done.map_err(|error| Status::internal(error.to_string()))?.map_err(|error| refused(&error))
    }

    pub(super) async fn make_network(&self, request: pb::NetworkSpec) -> Result<pb::Network, Status> {
        self.check_project(&request.labels).await?;
        let spec = NetworkSpec::from_pb(request).map_err(status::from_wire)?;
        let around = self.daemon.surroundings().map_err(|error| refused(&error))?;
        let (id, now) = (NetworkId(self.daemon.environment.random()), self.daemon.environment.wall());
        let made = self.with_networks(move |networks| networks.create(id, &spec, &around, now)).await?;
        tracing::info!(network.id = %made.id, network.name = made.spec.name, "local network made");
        let driver = made.spec.driver.to_string();
        self.tell("network", "create", &made.id.to_string(), &[("name", &made.spec.name), ("type", &driver)]);
        Ok(made.to_pb())
    }

    pub(super) async fn network_list(&self, _: pb::Empty) -> Result<pb::LocalNetworkList, Status> {
        let view = self.daemon.membership.view();
        let overlays = view.member.as_ref().map(|member| member.worker.overlays()).unwrap_or_default().to_pb();
        Ok(pb::LocalNetworkList { networks: self.daemon.networks.list().iter().map(Wire::to_pb).collect(), overlays })
    }

    pub(super) async fn network(&self, request: pb::Ref) -> Result<pb::LocalNetwork, Status> {
        let found = self.daemon.networks.find(&request.name);
        Ok(found.map_err(|refusal: Refusal| status::from_refusal(&refusal))?.to_pb())
    }

    pub(super) async fn drop_network(&self, request: pb::Ref) -> Result<pb::Empty, Status> {
        let known = self.daemon.networks.find(&request.name).ok().map(|local| local.network.spec.clone());
        let id = self.with_networks(move |networks| networks.remove(&request.name)).await?;
        tracing::info!(network.id = %id, "local network removed");
        let (name, driver) = known.map(|spec| (spec.name, spec.driver.to_string())).unwrap_or_default();
        self.tell("network", "destroy", &id.to_string(), &[("name", &name), ("type", &driver)]);
        Ok(pb::Empty {})
    }
}
