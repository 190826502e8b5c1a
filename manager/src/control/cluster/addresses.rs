//! The API call for floating addresses.

use std::net::IpAddr;
use std::time::Duration;

use rswarm_api::pb::upkeep_order::Verb;
use rswarm_api::{Wire, pb, status};
use rswarm_reconcile::floating;
use rswarm_store::State;
use rswarm_types::command::Body;
use rswarm_types::floating::{AddressChange, AddressVerb, FloatingAddress};
use rswarm_types::{NodeId, Refusal, level};
use tonic::{Request, Status};

use crate::control::{ControlService, node_named, refuse};

/// Time for a node to ask its LAN about an address, and to answer.
const PROBE_TIMEOUT: Duration = Duration::from_secs(5);

impl ControlService {
    pub(in crate::control) async fn set_address(
        &self,
        request: Request<pb::AddressRequest>,
    ) -> Result<pb::Empty, Status> {
        let (ask, request) = (self.ask("ChangeAddress", &request)?, request.into_inner());
        let (state, this) = (self.read().await?.state, ask.permit.node);
        if let Some(refusal) = level::lacking(level::SAFE_DEFAULTS_LEVEL, state.nodes().map(AsRef::as_ref)) {
            return Err(refuse(refusal));
        }
        let verb = AddressVerb::from_pb(request.verb).map_err(status::from_wire)?;
        let address = IpAddr::from_pb(request.address.clone()).map_err(status::from_wire)?;
        // A retry of a creation finds its own address, and gets its first answer.
        if verb == AddressVerb::Create && floating::all(&state).iter().all(|own| own.address != address) {
            self.check_free(&state, &decide(&state, (verb, address), &request, this)?).await?;
        }
        self.change(ask, |state| decide(state, (verb, address), &request, this).map(Body::Address)).await?;
        Ok(pb::Empty {})
    }

    /// Refuses an address at which a machine in the LAN answers. A provider's network answers for all addresses.
    async fn check_free(&self, state: &State, change: &AddressChange) -> Result<(), Status> {
        let Some(node) = change.to.and_then(|id| state.node(id)).filter(|node| !node.description.has_address_hook)
        else {
            return Ok(());
        };
        let (address, name) = (change.address, node.display_name());
        let order =
            pb::UpkeepOrder { verb: Verb::ProbeAddress.into(), container: address.to_string(), ..Default::default() };
        let answer = self.order_upkeep(node.id, order, PROBE_TIMEOUT).await;
        match answer
            .map_err(|why| Status::failed_precondition(format!("node {name} cannot check the address: {why}")))?
            .is_answered
        {
            true => Err(conflict(format!("another machine already answers at {address}; choose a free address"))),
            false => Ok(()),
        }
    }
}

fn conflict(text: String) -> Status {
    refuse(Refusal::Conflict(text))
}

fn decide(
    state: &State,
    (verb, address): (AddressVerb, IpAddr),
    request: &pb::AddressRequest,
    this: NodeId,
) -> Result<AddressChange, Status> {
    let constraints = if verb == AddressVerb::Create { request.constraints.clone() } else { Vec::new() };
    let new = FloatingAddress { address, constraints: constraints.clone(), holder: None, is_paused: false };
    let known = floating::all(state).iter().find(|own| own.address == address);
    let own = match (verb, known) {
        (AddressVerb::Create, None) => check_new(state, &new).map(|()| &new)?,
        (AddressVerb::Move, Some(own)) => own,
        // The state refuses what is left, apart from a removal.
        _ => return Ok(AddressChange { verb, address, constraints, to: None, from: None }),
    };
    let to = match request.node.as_str() {
        "" => floating::choose(state, own).ok_or_else(|| no_node(state, own))?,
        name => {
            let node = node_named(state, name, this)?;
            own.check_node(node).map_err(|why| conflict(format!("node {} {why}", node.display_name())))?;
            node.id
        }
    };
    Ok(AddressChange { verb, address, constraints, to: Some(to), from: own.holder })
}

fn check_new(state: &State, new: &FloatingAddress) -> Result<(), Status> {
    let (address, violations) = (new.address, new.violations());
    if !violations.is_empty() {
        return Err(refuse(Refusal::Invalid(violations)));
    }
    for node in state.nodes() {
        if node.status.address == Some(address) || node.description.addresses.contains(&address) {
            return Err(conflict(format!(
                "{address} is an address of node {}; choose a free one",
                node.display_name()
            )));
        }
        let subnet = new.subnet_on(node).filter(|_| address.is_ipv4());
        if let Some(subnet) =
            subnet.filter(|net| net.prefix_len() < 31 && [net.network(), net.broadcast()].contains(&address))
        {
            return Err(refuse(Refusal::invalid("address", format!("no host of {subnet} can have {address}"))));
        }
    }
    Ok(())
}

fn no_node(state: &State, own: &FloatingAddress) -> Status {
    const NODES_EXPLAINED: usize = 10;
    let others = state.nodes().filter(|node| Some(node.id) != own.holder);
    let mut all = others.filter_map(|node| Some(format!("{} {}", node.display_name(), own.check_node(node).err()?)));
    let mut reasons = Vec::from_iter(all.by_ref().take(NODES_EXPLAINED));
    reasons.extend(Some(all.count()).filter(|more| *more > 0).map(|more| format!("and {more} more")));
    let why = if reasons.is_empty() { "the cluster has no other node".to_owned() } else { reasons.join("\n       ") };
    conflict(format!("no node can take {}\n       {why}", own.address))
}
