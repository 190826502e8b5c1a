//! The call that lists and changes the images and standalone containers of any node.

use std::time::Duration;

use prost::Message as _;
use rswarm_api::pb;
use rswarm_api::pb::enter_order::What;
use rswarm_api::pb::upkeep_order::Verb;
use rswarm_types::access::audit::Note;
use rswarm_types::command::Body;
use rswarm_types::level;
use tonic::{Request, Status};

use super::{ControlService, node_named, refuse};
use crate::images::names::order_node;

const NODE_TIMEOUT: Duration = Duration::from_secs(90);

impl ControlService {
    pub(super) async fn upkeep(&self, request: Request<pb::UpkeepOrder>) -> Result<pb::NodeContents, Status> {
        let (ask, order) = (self.ask("KeepUpNode", &request)?, request.into_inner());
        let state = self.read().await?.state;
        let node = node_named(&state, &order.node, ask.permit.node)?;
        let needed = match order.verb() {
            Verb::RemoveVolume => level::COMMANDS_LEVEL,
            Verb::Clean | Verb::ListLeftovers => level::PRESSURE_LEVEL,
            _ => level::SOURCES_LEVEL,
        };
        if let Some(refusal) = level::lacking(needed, [&**node]) {
            return Err(refuse(refusal));
        }
        let (name, action) = (
            node.display_name(),
            match order.verb() {
                Verb::List | Verb::ListLeftovers => "",
                Verb::Prune | Verb::PruneAll | Verb::Clean => "image.prune",
                Verb::Start => "container.start",
                Verb::Stop => "container.stop",
                Verb::Remove => "container.remove",
                Verb::RemoveVolume => "volume.remove",
            },
        );
        if !action.is_empty() {
            let note = Note {
                action: action.into(),
                object: format!("{} on {name}", order.container).trim().into(),
                ..Note::default()
            };
            self.change(ask, |_| Ok(Body::Note(Box::new(note)))).await?;
        }
        let answer =
            tokio::time::timeout(NODE_TIMEOUT, order_node(&self.core, &self.peers, node.id, What::Upkeep(order))).await;
        let answer = answer
            .unwrap_or_else(|_| Err("it does not answer".into()))
            .map_err(|why| Status::failed_precondition(format!("node {name}: {why}")))?;
        pb::NodeContents::decode(&answer[..]).map_err(|error| Status::internal(error.to_string()))
    }
}
