//! Asks the other nodes that have a project's containers about them.

use std::collections::BTreeSet;

use futures::stream::{self, Stream, TryStreamExt as _};
use rswarm_api::container::ContainerView;
use rswarm_api::pb::enter_message::Message;
use rswarm_api::pb::enter_order::What;
use rswarm_api::{Wire as _, pb};
use rswarm_client::ContainerStream;
use rswarm_types::NodeId;

use super::containers::Container;
use crate::client::Client;
use crate::errors::{Error, Result};

/// Returns the nodes of these containers, except the one that answers this client.
pub async fn others(client: &Client, containers: &[Container]) -> Result<BTreeSet<NodeId>> {
    let here = client.brief_info().await?.node;
    Ok(containers.iter().filter_map(|own| own.task.as_ref()?.node).filter(|node| node.to_pb() != here).collect())
}

/// Returns a node's answers to an order: its containers, or their events.
pub async fn ask<T: prost::Message + Default>(
    client: &Client,
    node: NodeId,
    order: pb::ProjectOrder,
) -> Result<impl Stream<Item = Result<T>>> {
    let opened = ContainerStream::open_in_cluster(client.daemon(), &node.to_string(), What::Project(order)).await;
    let call = opened.map_err(|status| client.explain(status))?;
    Ok(stream::try_unfold((call, Vec::new()), move |(mut call, mut bytes)| async move {
        loop {
            if let Some(answer) = take(&mut bytes)? {
                return Ok(Some((answer, (call, bytes))));
            }
            match call.next().await.map_err(|status| client.explain(status))? {
                Some(Message::Output(more)) => bytes.extend(more),
                Some(Message::End(end)) if end.error.is_empty() => return Ok(None),
                Some(Message::End(end)) => return Err(Error::Failed(end.error)),
                Some(_) => {}
                None => return Err(Error::Failed("the connection was lost".into())),
            }
        }
    }))
}

pub async fn containers(client: &Client, node: NodeId, project: &str) -> Result<Vec<ContainerView>> {
    let answers = ask(client, node, pb::ProjectOrder { project: project.to_owned(), ..Default::default() }).await?;
    Ok(Vec::from_pb(answers.try_collect::<Vec<pb::Container>>().await?)?)
}

/// Removes the first message from the bytes, if it has arrived completely.
fn take<T: prost::Message + Default>(bytes: &mut Vec<u8>) -> Result<Option<T>> {
    let mut rest = &bytes[..];
    let Some(body) = prost::decode_length_delimiter(&mut rest).ok().and_then(|length| rest.get(..length)) else {
        return Ok(None);
    };
    let message = T::decode(body).map_err(|error| Error::Failed(format!("a node's answer is invalid: {error}")))?;
    let end = bytes.len() - rest.len() + body.len();
    bytes.drain(..end);
    Ok(Some(message))
}
