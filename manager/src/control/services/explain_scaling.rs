//! Explains why services that scale automatically have their number of tasks.

use std::collections::BTreeMap;
use std::time::Duration;

use bytes::Bytes;
use rswarm_api::{Wire as _, pb};
use rswarm_store::State;
use rswarm_types::parse::format_duration;
use rswarm_types::service::{Scaling, Service};
use rswarm_types::sort::CollectExt;
use rswarm_types::spec::STACK_LABEL;
use rswarm_types::{ServiceId, TimestampMs};
use tonic::Status;

use crate::control::ControlService;
use crate::control::access::authorize::Permit;

impl ControlService {
    /// Returns an explanation for each such service that the client's filter selects, also if it has no tasks.
    pub(in crate::control) async fn explain_scaling(
        &self,
        state: &State,
        wanted: &pb::ListTasksRequest,
        permit: &Permit,
    ) -> Result<Vec<pb::Explanation>, Status> {
        let mut services: Vec<&Service> = if !wanted.service.is_empty() {
            vec![permit.service(state, &wanted.service)?.as_ref()]
        } else if wanted.node.is_empty() && wanted.attachments_of.is_empty() {
            let stack = Some(&wanted.stack).filter(|stack| !stack.is_empty());
            let all = state.services().map(|service| &**service);
            all.filter(|service| stack.is_none() || service.spec.labels.get(STACK_LABEL) == stack).collect()
        } else {
            Vec::new()
        };
        services
            .retain(|service| service.spec.autoscale.is_some() && !service.removing && permit.sees_service(service));
        if services.is_empty() {
            return Ok(Vec::new());
        }
        let ids: Vec<ServiceId> = services.iter().map(|service| service.id).collect();
        let (verdicts, instead) = match self.verdicts(&ids).await {
            Ok(verdicts) => (verdicts, "waits for the leader's first decision".to_owned()),
            Err(why) => (Vec::new(), format!("the leader's reasons are unknown: {why}")),
        };
        let mut by_id: BTreeMap<Bytes, pb::ScalingVerdict> =
            verdicts.into_iter().map(|verdict| (verdict.service.clone(), verdict)).collect_tree();
        let wall = self.core.consensus.wall();
        let mut all = Vec::new();
        for service in services {
            let unknown = || pb::ScalingVerdict { summary: instead.clone(), ..pb::ScalingVerdict::default() };
            all.extend(explanation(service, by_id.remove(&service.id.to_pb()).unwrap_or_else(unknown), wall));
        }
        Ok(all)
    }

    async fn verdicts(&self, services: &[ServiceId]) -> Result<Vec<pb::ScalingVerdict>, String> {
        if self.core.consensus.leads() {
            return Ok(self.core.scaling.of(services));
        }
        let status = self.core.consensus.engine().status();
        let leader = status.leader.and_then(|(_, address)| address.parse().ok());
        let leader = leader.ok_or_else(|| "an election is in progress".to_owned())?;
        self.peers.scaling_verdicts(leader, services).await.map_err(|error| error.to_string())
    }
}

fn explanation(service: &Service, verdict: pb::ScalingVerdict, wall: TimestampMs) -> Option<pb::Explanation> {
    let (autoscale, _) = service.spec.autoscaled()?;
    let pb::ScalingVerdict { summary, mut details, advice, .. } = verdict;
    for Scaling { at, from, to, reason } in service.scalings.iter().rev() {
        let ago = format_duration(Duration::from_secs(wall.since(*at).as_secs()));
        details.push(format!("{ago} ago, from {from} to {to}: {reason}"));
    }
    let summary = format!("scales from {} to {} tasks, and {summary}", autoscale.min, autoscale.max);
    Some(pb::Explanation { task: service.spec.name.clone(), summary, details, advice, ..pb::Explanation::default() })
}
