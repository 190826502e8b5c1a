//! API calls for the recent load and the incidents of nodes and services.

use rswarm_api::pb;
use rswarm_store::State;
use rswarm_types::load::{LONG_STEP_MS, LONG_STEPS, LoadQuestion, STEP_MS, STEPS};
use rswarm_types::sort::SortExt;
use rswarm_types::spec::STACK_LABEL;
use rswarm_types::{NodeId, Refusal};
use tonic::{Request, Status};

use super::access::authorize::Permit;
use super::{ControlService, node_named, refuse};

/// Longest spans with short and with long steps, in milliseconds.
const SHORT_SPAN_MS: u64 = STEPS as u64 * STEP_MS;
const SPAN_MS_MAX: u64 = LONG_STEPS as u64 * LONG_STEP_MS;
/// Maximum number of incidents in one answer.
const INCIDENTS_MAX: usize = 1_000;

impl ControlService {
    pub(super) async fn load(&self, request: Request<pb::LoadRequest>) -> Result<pb::Load, Status> {
        let permit = self.permit(&request, "GetLoad")?;
        let wanted = request.into_inner();
        // Do not wait for a leader: the load may show why there is none, for example because disks are full.
        let mut state = self.core.consensus.local().state;
        // A follower may not have a service yet that was just created.
        if select(&permit, &state, &wanted).is_err() && self.core.consensus.hears_leader() {
            state = self.read().await?.state;
        }
        let (question, node) = select(&permit, &state, &wanted)?;
        crate::cluster::load::recent(&self.core, &self.peers, &state, &question, node).await
    }

    /// Callers without rights for the whole cluster select services by id, so a new owner of a name sees nothing old.
    pub(super) async fn incidents(&self, request: Request<pb::IncidentsRequest>) -> Result<pb::IncidentList, Status> {
        let permit = self.permit(&request, "ListIncidents")?;
        let pb::IncidentsRequest { since, service } = request.into_inner();
        let state = self.read_or_local().await?.state;
        let (question, _) = select(&permit, &state, &pb::LoadRequest { service, ..Default::default() })?;
        let question = LoadQuestion { incidents_since: Some(since), ..question };
        let (answers, missing) = crate::cluster::load::histories(&self.core, &self.peers, &state, &question).await;
        let mut incidents: Vec<pb::Incident> = answers.into_iter().flat_map(|(_, own)| own.incidents).collect();
        incidents.order_by_key(|incident| incident.at);
        let left_out = incidents.drain(..incidents.len().saturating_sub(INCIDENTS_MAX)).count() as u64;
        Ok(pb::IncidentList { incidents, missing, left_out })
    }
}

/// Returns the question for the nodes, which names only services that the caller sees, and the only node to ask.
fn select(permit: &Permit, state: &State, wanted: &pb::LoadRequest) -> Result<(LoadQuestion, Option<NodeId>), Status> {
    let pb::LoadRequest { service, stack, node, span_ms } = wanted;
    if [service, stack, node].iter().filter(|name| !name.is_empty()).count() > 1 {
        return Err(Status::invalid_argument("give at most one of service, stack and node"));
    }
    if *span_ms > SPAN_MS_MAX {
        let why = format!("invalid span of {span_ms} ms: nodes keep samples for {} hours", SPAN_MS_MAX / 3_600_000);
        return Err(Status::invalid_argument(why));
    }
    let span_ms = if *span_ms == 0 { SHORT_SPAN_MS } else { *span_ms };
    let is_of_host = service.is_empty() && stack.is_empty();
    let is_of_all = is_of_host && permit.sees(None);
    let mut question = LoadQuestion { is_long: span_ms > SHORT_SPAN_MS, is_of_host, is_of_all, ..Default::default() };
    question.steps = u32::try_from(span_ms.div_ceil(question.step_ms())).unwrap_or(STEPS);
    if !service.is_empty() {
        question.services.push(permit.service(state, service)?.id);
    } else if !is_of_all {
        let seen = state.services().filter(|it| !it.removing && permit.sees_service(it));
        let selected = seen.filter(|it| stack.is_empty() || it.spec.labels.get(STACK_LABEL) == Some(stack));
        question.services = selected.map(|it| it.id).collect();
        if question.services.is_empty() && !stack.is_empty() {
            return Err(refuse(Refusal::not_found("stack", stack)));
        }
    }
    let only = if node.is_empty() { None } else { Some(node_named(state, node, permit.node)?.id) };
    Ok((question, only))
}

#[cfg(test)]
mod tests {
    use rswarm_types::ServiceId;
    use tonic::Code;

    use super::*;
    use crate::control::access::visible::tests::two_stacks;

    fn ask(grant: &str, [service, stack, node]: [&str; 3], span_ms: u64) -> Result<LoadQuestion, Code> {
        let wanted = pb::LoadRequest { service: service.into(), stack: stack.into(), node: node.into(), span_ms };
        let selected = select(&Permit::with(&[grant]), &two_stacks().state, &wanted);
        selected.map(|(question, _)| question).map_err(|status| status.code())
    }

    #[test]
    fn a_caller_gets_the_hosts_load_but_only_the_services_of_its_stacks() {
        let selection = |grant, names| ask(grant, names, 0).map(|it| (it.is_of_host, it.is_of_all, it.services));
        let own = || vec![ServiceId(50)];
        assert_eq!(selection("viewer", ["", "", ""]), Ok((true, true, Vec::new())));
        assert_eq!(selection("viewer:shop", ["", "", ""]), Ok((true, false, own())));
        assert_eq!(selection("viewer:shop", ["", "", "n2"]), Ok((true, false, own())));
        assert_eq!(selection("viewer:none", ["", "", ""]), Ok((true, false, Vec::new())));
        assert_eq!(selection("viewer", ["", "shop", ""]), Ok((false, false, own())));
        assert_eq!(selection("viewer:shop", ["shop_web", "", ""]), Ok((false, false, own())));
        for names in [["shot_web", "", ""], ["", "shot", ""], ["", "none", ""], ["", "", "nobody"]] {
            assert_eq!(selection("viewer:shop", names), Err(Code::NotFound), "{names:?}");
        }
        assert_eq!(selection("admin", ["shop_web", "shop", ""]), Err(Code::InvalidArgument));
    }

    #[test]
    fn the_span_selects_the_length_of_the_steps() {
        let steps = |span_ms| ask("admin", ["", "", ""], span_ms).map(|it| (it.steps, it.step_ms()));
        assert_eq!([0, 1, 3_600_000].map(steps), [Ok((360, 10_000)), Ok((1, 10_000)), Ok((360, 10_000))]);
        assert_eq!([3_600_001, 86_400_000].map(steps), [Ok((13, 300_000)), Ok((288, 300_000))]);
        assert_eq!([86_400_001, u64::MAX].map(steps), [Err(Code::InvalidArgument); 2]);
    }
}
