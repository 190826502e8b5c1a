//! API calls that find images on the cluster's nodes, and say what tags have meant.

use rswarm_api::{Wire, pb, status};
use rswarm_store::rules;
use rswarm_types::access::AccessRole;
use rswarm_types::command::Body;
use rswarm_types::parse::ImageName;
use rswarm_types::tag::{TagRecord, TagSource};
use rswarm_types::{Refusal, validate};
use tonic::{Request, Status};

use super::{ControlService, refuse};
use crate::cluster::images::names::survey;

impl ControlService {
    /// Returns the newest image with this name, and the nodes that have it.
    pub(super) async fn find_image(&self, request: Request<pb::Ref>) -> Result<pb::FoundImage, Status> {
        let permit = self.permit(&request, "FindImage")?;
        let wanted = ImageName::of(&request.get_ref().name);
        let state = self.read().await?.state;
        // Nodes also hold the private images of other stacks.
        let is_allowed = |stack: &str| {
            permit.rights.role_within(stack).is_some() && rules::allows_copies(&state, stack, &wanted.name)
        };
        if !permit.rights.is_admin() && !state.allowances().any(|allowance| is_allowed(&allowance.stack)) {
            return Err(refuse(Refusal::not_found("image", &wanted.name)));
        }
        let holdings = survey(&self.core, &self.peers, &state, &wanted).await;
        let newest =
            holdings.newest(&wanted, permit.node).ok_or_else(|| refuse(Refusal::not_found("image", &wanted.name)))?;
        let (image, mut nodes) = (newest.image, holdings.up_with(&newest.image.digest));
        nodes.extend(nodes.is_empty().then_some(newest.node));
        let platforms = if image.platform.architecture.is_empty() { Vec::new() } else { vec![image.platform.to_pb()] };
        Ok(pb::FoundImage {
            reference: format!("{}@{}", wanted.name, image.digest),
            platforms,
            is_local: newest.naming.is_local,
            named_at: newest.naming.at.0,
            warnings: holdings.warnings(&newest),
            nodes: nodes.iter().map(|node| node.display_name()).collect(),
        })
    }

    pub(super) async fn tags(&self, request: Request<pb::TagsRequest>) -> Result<pb::TagList, Status> {
        let (permit, pb::TagsRequest { stack, names }) = (self.permit(&request, "GetTags")?, request.into_inner());
        permit.require("stack.tags", AccessRole::Deployer, Some(&stack))?;
        let state = self.read().await?.state;
        let own = state.tags_of_stack(&stack);
        // Pulls also name the private images of other stacks.
        let is_used = |name: &str| {
            let mut members = state.members(&stack).into_iter();
            own.iter().any(|record| record.name == name)
                || members.any(|service| ImageName::of(&service.spec.task.container.image).name == name)
        };
        let pulls = names.iter().filter_map(|name| state.pulled_tag(name));
        let pulls = pulls.filter(|pull| permit.rights.is_admin() || is_used(&pull.name));
        // A new project must not start with a pull that `--pull always` has outdated. A deployer could name any digest.
        let latest = |pull: &TagRecord| {
            let is_later = |other: &&TagRecord| {
                (&other.name, other.source) == (&pull.name, TagSource::Registry) && other.index > pull.index
            };
            let later = state.tag_records().filter(is_later).filter(|other| !state.has_deployers(&other.stack));
            let newest =
                (!is_used(&pull.name)).then(|| later.max_by_key(|other| other.index)).flatten().unwrap_or(pull);
            TagRecord { stack: String::new(), service: String::new(), ..newest.clone() }.to_pb()
        };
        Ok(pb::TagList { records: pulls.map(latest).chain(own.iter().map(|record| record.to_pb())).collect() })
    }

    pub(super) async fn note_removal(&self, request: Request<pb::ImageDigests>) -> Result<pb::Empty, Status> {
        let (node, ask) = (self.permit(&request, "ForgetImages")?.node, self.ask("ForgetImages", &request)?);
        let digests = request.into_inner().digests;
        self.change(ask, |_| Ok(Body::ForgetImages { node, digests })).await.map(|_| pb::Empty {})
    }

    pub(super) async fn note_pull(&self, request: Request<pb::TagRecord>) -> Result<pb::Empty, Status> {
        let ask = self.ask("RecordPull", &request)?;
        let pull = TagRecord::from_pb(request.into_inner()).map_err(status::from_wire)?;
        if let Some(violation) = validate::image_reference(&pull.reference()) {
            return Err(refuse(Refusal::Invalid(vec![violation])));
        }
        let pull = TagRecord { name: ImageName::of(&pull.name).name, ..pull };
        self.change(ask, |_| Ok(Body::RecordPull(Box::new(pull)))).await.map(|_| pb::Empty {})
    }
}
