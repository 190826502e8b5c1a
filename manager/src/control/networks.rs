//! API calls for networks.

use std::time::Duration;

use ipnet::IpNet;
use rswarm_api::{Wire, pb, status};
use rswarm_store::rules;
use rswarm_types::access::AccessRole;
use rswarm_types::command::{Answer, Body};
use rswarm_types::ipam::Family;
use rswarm_types::network::overlap;
use rswarm_types::sort::SortExt;
use rswarm_types::spec::{NetworkSpec, SubnetSpec};
use rswarm_types::{NetworkId, Refusal, validate};
use tonic::{Request, Status};

use super::{ControlService, refuse, unexpected};
use crate::cluster::consensus::machine::Snapshot;

/// Maximum time to wait for networks that are being removed. Most containers stop within their grace period of ten
/// seconds.
const REMOVED_WITHIN: Duration = Duration::from_secs(15);

impl ControlService {
    pub(super) async fn make_network(&self, request: Request<pb::NetworkSpec>) -> Result<pb::Ref, Status> {
        let ask = self.ask("CreateNetwork", &request)?;
        let spec: NetworkSpec = Wire::from_pb(request.into_inner()).map_err(status::from_wire)?;
        let violations = validate::network_spec(&spec);
        if !violations.is_empty() {
            return Err(refuse(Refusal::Invalid(violations)));
        }
        ask.permit.check_new("network", &spec.name, &spec.labels)?;
        self.await_removals(spec.ipam.subnets.clone(), spec.ingress).await;
        let id = NetworkId(self.core.consensus.environment().random());
        match self.change(ask, |_| Ok(Body::CreateNetwork { id, spec })).await? {
            Answer::Network(id) => Ok(pb::Ref { name: id.to_string() }),
            other => Err(unexpected(&other)),
        }
    }

    /// Waits until no network that is being removed uses one of these subnets. With `is_ingress`, also waits for a
    /// removed ingress network. A removed network keeps its subnet and its role until its last container has stopped.
    pub(super) async fn await_removals(&self, wanted: Vec<SubnetSpec>, is_ingress: bool) {
        let is_wanted = |subnet| wanted.iter().any(|wanted| overlap(wanted.subnet, subnet));
        let is_free = |snapshot: &Snapshot| {
            let mut going = snapshot.state.networks().filter(|network| network.removing);
            !going.any(|network| {
                is_ingress && network.spec.ingress || network.blocks.iter().any(|block| is_wanted(block.subnet))
            })
        };
        let mut current = self.core.consensus.watch();
        // If this takes too long, the command is rejected and the error names the other network.
        let _ = tokio::time::timeout(REMOVED_WITHIN, current.wait_for(is_free)).await;
    }

    pub(super) async fn networks(&self, request: Request<pb::ListNetworksRequest>) -> Result<pb::NetworkList, Status> {
        let permit = self.permit(&request, "ListNetworks")?;
        let (state, wanted) = (self.read().await?.state, request.into_inner());
        let mut ids: Vec<NetworkId> = Wire::from_pb(wanted.ids).map_err(status::from_wire)?;
        if wanted.ingress {
            ids.extend(state.ingress_network().map(|network| network.id));
        } else if ids.is_empty() {
            ids.extend(state.networks().map(|network| network.id));
        }
        ids.order();
        ids.dedup();
        let networks = ids.into_iter().filter_map(|id| state.network(id));
        let networks = networks.filter(|network| !network.removing && permit.sees_network(&state, network));
        Ok(pb::NetworkList { networks: networks.map(|network| permit.shown_network(network).to_pb()).collect() })
    }

    pub(super) async fn network(&self, request: Request<pb::Ref>) -> Result<pb::Network, Status> {
        let permit = self.permit(&request, "GetNetwork")?;
        let snapshot = self.read().await?;
        Ok(permit.shown_network(permit.network(&snapshot.state, &request.into_inner().name)?).to_pb())
    }

    /// Gives the ingress network another subnet, and returns that subnet.
    pub(super) async fn change_network(&self, request: Request<pb::UpdateNetworkRequest>) -> Result<pb::Ref, Status> {
        let ask = self.ask("UpdateNetwork", &request)?;
        let pb::UpdateNetworkRequest { name, subnet } = request.into_inner();
        let given: Option<IpNet> = Wire::from_pb(subnet).map_err(status::from_wire)?;
        let state = self.read().await?.state;
        let network = ask.permit.network(&state, &name)?;
        if !network.spec.ingress {
            return Err(refuse(Refusal::Conflict(format!(
                "containers have addresses in network {name}, so its subnet cannot change\n       remove it, and create it again"
            ))));
        }
        let subnet =
            given.map_or_else(|| state.free_subnet(Family::V4, &[]), |given| Ok(given.trunc())).map_err(refuse)?;
        let mut spec = network.spec.clone();
        spec.ipam.subnets = vec![subnet.into()];
        let violations = validate::network_spec(&spec);
        if !violations.is_empty() {
            return Err(refuse(Refusal::Invalid(violations)));
        }
        for node in state.nodes() {
            if let Some(part) = node.description.network.used_in(subnet).next() {
                let text = format!("\"{subnet}\" contains the {part} of node {}", node.display_name());
                return Err(refuse(Refusal::invalid("subnet", text)));
            }
        }
        self.change(ask, |_| Ok(Body::MoveIngress(subnet))).await.map(|_| pb::Ref { name: subnet.to_string() })
    }

    pub(super) async fn drop_network(&self, request: Request<pb::Ref>) -> Result<pb::Empty, Status> {
        let ask = self.ask("RemoveNetwork", &request)?;
        let (permit, name) = (ask.permit.clone(), request.into_inner().name);
        let removed = self.change(ask, |state| {
            let network = permit.network(state, &name)?;
            permit.require("network.remove", AccessRole::Deployer, rules::stack_of_network(network))?;
            Ok(Body::RemoveNetwork { id: network.id })
        });
        removed.await?;
        Ok(pb::Empty {})
    }
}
