//! The call that lists and changes the images and standalone containers of any node.

use std::time::Duration;

use prost::Message as _;
use rswarm_api::pb;
use rswarm_api::pb::enter_order::What;
use rswarm_api::pb::upkeep_order::Verb;
use rswarm_types::NodeId;
use rswarm_types::access::audit::Note;
use rswarm_types::command::Body;
use tonic::{Request, Status};

use crate::cluster::images::names::order_node;
use crate::control::{ControlService, node_named};

const NODE_TIMEOUT: Duration = Duration::from_secs(90);

impl ControlService {
    pub(in crate::control) async fn upkeep(
        &self,
        request: Request<pb::UpkeepOrder>,
    ) -> Result<pb::NodeContents, Status> {
        let (ask, order) = (self.ask("KeepUpNode", &request)?, request.into_inner());
        let state = self.read().await?.state;
        let node = node_named(&state, &order.node, ask.permit.node)?;
        let (name, action) = (
            node.display_name(),
            match order.verb() {
                Verb::List | Verb::ListLeftovers => "",
                Verb::Prune | Verb::PruneAll | Verb::Clean => "image.prune",
                Verb::Start => "container.start",
                Verb::Stop => "container.stop",
                Verb::Remove => "container.remove",
                Verb::RemoveVolume => "volume.remove",
                Verb::PreparePaths
                | Verb::ReadImageVolumes
                | Verb::ProbeAddress
                | Verb::CountRefusals
                | Verb::DeleteVolumesOfStack => {
                    return Err(Status::invalid_argument("only managers give this order"));
                }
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
        let answer = self.order_upkeep(node.id, order, NODE_TIMEOUT).await;
        answer.map_err(|why| Status::failed_precondition(format!("node {name}: {why}")))
    }

    pub(in crate::control) async fn order_upkeep(
        &self,
        node: NodeId,
        order: pb::UpkeepOrder,
        limit: Duration,
    ) -> Result<pb::NodeContents, String> {
        let answer = tokio::time::timeout(limit, order_node(&self.core, &self.peers, node, What::Upkeep(order))).await;
        pb::NodeContents::decode(&answer.map_err(|_| "it does not answer")??[..]).map_err(|error| error.to_string())
    }
}
