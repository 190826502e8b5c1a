//! Carries copies of managed volumes from their owner to another node. If both are at another site than this manager,
//! it only introduces them, so that the data stays there.

use std::time::Duration;

use rswarm_api::pb::enter_message::Message;
use rswarm_api::pb::enter_order::What;
use rswarm_api::{Wire, pb, status};
use rswarm_types::volume::{EntryId, VolumeGroup};
use rswarm_types::{GroupId, NodeId};
use tokio_stream::wrappers::ReceiverStream;
use tonic::{Status, Streaming};

use crate::cluster::consensus::grpc_peers::GrpcPeers;
use crate::cluster::core::Core;
use crate::cluster::dispatcher::{call, forward};

/// Maximum time until the sender's first message.
const ORDER_TIMEOUT: Duration = Duration::from_secs(10);

/// Connects two nodes between which the record expects a transfer.
pub async fn connect(
    core: &Core,
    peers: &GrpcPeers,
    from: NodeId,
    mut says: Streaming<pb::EnterMessage>,
) -> Result<ReceiverStream<Result<pb::EnterMessage, Status>>, Status> {
    let first = tokio::time::timeout(ORDER_TIMEOUT, says.message()).await.unwrap_or(Ok(None))?;
    let Some(Message::Order(pb::EnterOrder { what: Some(What::ReceiveVolumes(mut order)), .. })) =
        first.and_then(|message| message.message)
    else {
        return Err(Status::invalid_argument("the first message must name the volumes and their receiver"));
    };
    let group: GroupId = Wire::from_pb(order.group.clone()).map_err(status::from_wire)?;
    let to: NodeId = Wire::from_pb(order.to.clone()).map_err(status::from_wire)?;
    let restore: Option<EntryId> = Wire::from_pb(order.restore).map_err(status::from_wire)?;
    // The sender may have learned about the transfer before this manager did.
    let state = core.consensus.read().await.map_err(Status::from)?.state;
    if !state.volume_group(group).is_some_and(|group| is_expected(group, from, to, restore)) {
        return Err(Status::failed_precondition("the cluster expects no such copy"));
    }
    let name = state.node(to).map_or_else(|| to.short(), |node| node.display_name().to_string());
    let own_site = crate::cluster::sites::own_node(&core.consensus).map(|own| own.site.clone());
    let ends = state.node(from).zip(state.node(to));
    let address = ends
        .filter(|(from, to)| from.site == to.site && own_site.as_ref() != Some(&to.site))
        .and_then(|(from, to)| to.address_for(from, state.encrypts_public()));
    order.direct_address = address.map(|address| address.to_string()).unwrap_or_default();
    drop(state);
    let unreachable = |why: &str| Status::failed_precondition(format!("node {name} cannot be reached: {why}"));
    let entry = call(core, peers, to).await.map_err(unreachable)?;
    order.from = from.to_pb();
    let order = pb::EnterOrder { container: String::new(), what: Some(What::ReceiveVolumes(order)) };
    forward(core, order, says, entry).await.ok_or_else(|| unreachable("the connection was lost"))
}

/// Only the owner sends copies, and only the reader delivers the data of a restore.
fn is_expected(group: &VolumeGroup, from: NodeId, to: NodeId, restore: Option<EntryId>) -> bool {
    match restore {
        None => group.owner == Some(from) && group.replica(to).is_some(),
        Some(_) => group.began() == restore && group.restore_sender() == Some(from) && group.target() == Some(to),
    }
}
