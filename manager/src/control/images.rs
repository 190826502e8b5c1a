//! API call that finds images on the cluster's nodes.

use rswarm_api::{Wire, pb};
use rswarm_store::rules;
use rswarm_types::Refusal;
use rswarm_types::parse::ImageName;
use tonic::{Request, Status};

use super::{ControlService, refuse};
use crate::images::names::Holdings;

impl ControlService {
    /// Returns the newest image with this name, and the nodes that have it.
    pub(super) async fn find_image(&self, request: Request<pb::Ref>) -> Result<pb::FoundImage, Status> {
        let permit = self.permit(&request, "FindImage")?;
        let wanted = ImageName::of(&request.get_ref().name);
        let state = self.read().await?.state;
        // Nodes also hold the private images of other stacks.
        let is_allowed = |stack: &str| permit.sees(Some(stack)) && rules::allows_copies(&state, stack, &wanted.name);
        if !permit.rights.is_admin() && !state.allowances().any(|allowance| is_allowed(&allowance.stack)) {
            return Err(refuse(Refusal::not_found("image", &wanted.name)));
        }
        let holdings = Holdings::survey(&self.core, &self.peers, &state, &wanted).await;
        let newest =
            holdings.newest(&wanted, permit.node).ok_or_else(|| refuse(Refusal::not_found("image", &wanted.name)))?;
        let (image, mut nodes) = (newest.image, holdings.up_with(&newest.image.digest));
        nodes.extend(nodes.is_empty().then_some(newest.node));
        let platforms = if image.platform.architecture.is_empty() { Vec::new() } else { vec![image.platform.to_pb()] };
        Ok(pb::FoundImage {
            reference: format!("{}@{}", wanted.name, image.digest),
            platforms,
            is_local: newest.naming.is_local,
            warnings: holdings.warnings(&newest),
            nodes: nodes.iter().map(|node| node.display_name()).collect(),
        })
    }
}
