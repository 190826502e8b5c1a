//! Asks nodes about images that their descriptions do not list.

use std::time::Duration;

use futures::future::join_all;
use prost::Message as _;
use rswarm_api::pb::enter_message::Message;
use rswarm_api::pb::enter_order::What;
use rswarm_api::{Wire, pb};
use rswarm_store::State;
use rswarm_types::NodeId;
use rswarm_types::node::{HeldImage, Node};
use rswarm_types::parse::ImageName;
use tonic::Status;

use crate::cluster::consensus::grpc_peers::GrpcPeers;
use crate::cluster::core::Core;
use crate::cluster::dispatcher::call;
use rswarm_reconcile::images::names::Holdings;

/// Maximum time for a node to say which of its unlisted images have a name.
const ANSWER_TIMEOUT: Duration = Duration::from_secs(3);
/// Maximum size in bytes of that answer.
const ANSWER_BYTES_MAX: usize = 4 << 20;

/// Returns the images on the nodes, and asks those with full lists for the wanted one.
pub async fn survey<'a>(core: &Core, peers: &GrpcPeers, state: &'a State, wanted: &ImageName) -> Holdings<'a> {
    let mut holdings = Holdings::listed(state);
    let nodes = holdings.may_hide(wanted);
    let reference = wanted.digest.as_ref().map_or(wanted.name.clone(), |digest| format!("{}@{digest}", wanted.name));
    let ask = |node: &&Node| {
        let order = What::FindImage(pb::ImageOrder { image: reference.clone() });
        tokio::time::timeout(ANSWER_TIMEOUT, order_node(core, peers, node.id, order))
    };
    let answers = join_all(nodes.iter().map(ask).collect::<Vec<_>>()).await;
    for (node, answer) in nodes.into_iter().zip(answers) {
        let held = answer.ok().and_then(Result::ok).and_then(|bytes| pb::HeldImages::decode(&bytes[..]).ok());
        match held.and_then(|held| Vec::<HeldImage>::from_pb(held.images).ok()) {
            Some(images) => holdings.unlisted.extend(images.into_iter().map(|image| (node, image))),
            None => holdings.silent.push(node),
        }
    }
    holdings
}

/// Tells a node which image a name means on the other nodes.
pub async fn newest_for_node(
    core: &Core,
    peers: &GrpcPeers,
    asker: NodeId,
    request: pb::NewestImageRequest,
) -> Result<pb::NewestImageReply, Status> {
    let state = core.consensus.read().await.map_err(Status::from)?.state;
    let holdings = survey(core, peers, &state, &ImageName::of(&request.image)).await;
    Ok(holdings.for_node(&request, asker))
}

/// Sends an order that names no container to a node, and returns the node's output or the reason for the failure.
pub async fn order_node(core: &Core, peers: &GrpcPeers, node: NodeId, what: What) -> Result<Vec<u8>, String> {
    if let Some(nodes) = &peers.nodes {
        return nodes.order(node, what).await;
    }
    let lost = || "the connection was lost".to_owned();
    let mut entry = call(core, peers, node).await?;
    let order = Message::Order(pb::EnterOrder { container: String::new(), what: Some(what) });
    entry.hears.send(Ok(pb::EnterMessage { message: Some(order) })).await.map_err(|_| lost())?;
    let mut output = Vec::new();
    while output.len() <= ANSWER_BYTES_MAX {
        match entry.says.message().await.map_err(|_| lost())?.and_then(|message| message.message) {
            Some(Message::Output(data)) => output.extend_from_slice(&data),
            Some(Message::End(end)) if end.error.is_empty() => return Ok(output),
            Some(Message::End(end)) => return Err(end.error),
            _ => return Err(lost()),
        }
    }
    Err("its answer is too long".to_owned())
}
