//! API calls for secrets and configs. The content of a secret is only sent to the nodes whose tasks use it, never to
//! clients.

use rswarm_api::{Wire, pb, status};
use rswarm_store::{State, rules};
use rswarm_types::access::{AccessRole, hide};
use rswarm_types::command::{Answer, Body, NewPayload};
use rswarm_types::payload::{Content, Payload, PayloadKind};
use rswarm_types::spec::STACK_LABEL;
use rswarm_types::{PayloadId, Refusal, validate};
use tonic::{Request, Status};

use super::access::authorize::Permit;
use super::stack::payloads as stack_payloads;
use super::{ControlService, refuse, unexpected};

/// Returns a payload without content that clients must not see. With `has_content`, a config keeps the content of its
/// latest version.
pub(super) fn shown(permit: &Permit, payload: &Payload, has_content: bool) -> pb::Payload {
    let mut shown = Payload { replaced_deploy: String::new(), ..payload.clone() };
    if !permit.sees_labels(rules::stack_of_payload(payload)) {
        hide::labels(&mut shown.spec.labels);
    }
    for version in &mut shown.versions {
        let is_seen = has_content && payload.spec.kind == PayloadKind::Config && version.number == payload.latest();
        if !is_seen {
            version.content.bytes = [].into();
        }
    }
    shown.to_pb()
}

fn kind(pb: i32) -> Result<PayloadKind, Status> {
    Wire::from_pb(pb).map_err(status::from_wire)
}

/// Returns the id of a secret or config that the caller may change. `verb` is `update` or `remove`.
fn own(permit: &Permit, state: &State, wanted: &pb::PayloadRef, verb: &str) -> Result<PayloadId, Status> {
    let payload = permit.payload(state, kind(wanted.kind)?, &wanted.name)?;
    permit.require(&format!("{}.{verb}", payload.spec.kind), AccessRole::Deployer, rules::stack_of_payload(payload))?;
    Ok(payload.id)
}

impl ControlService {
    pub(super) async fn make_payload(&self, request: Request<pb::NewPayload>) -> Result<pb::Payload, Status> {
        let ask = self.ask("CreatePayload", &request)?;
        let mut new: NewPayload = Wire::from_pb(request.into_inner()).map_err(status::from_wire)?;
        let violations = validate::payload(&new.spec, &new.content);
        if !violations.is_empty() {
            return Err(refuse(Refusal::Invalid(violations)));
        }
        ask.permit.check_new(&new.spec.kind.to_string(), &new.spec.name, &new.spec.labels)?;
        if let Some(stack) = new.spec.labels.get(STACK_LABEL).cloned() {
            self.decrypt_all(&stack, std::slice::from_mut(&mut new)).await?;
        }
        let id = PayloadId(self.core.consensus.environment().random());
        let body = Body::CreatePayload(Box::new(NewPayload { id, ..new }));
        let permit = ask.permit.clone();
        let answer = self.change(ask, |_| Ok(body)).await?;
        self.payload_of(&permit, &answer).await
    }

    pub(super) async fn change_payload(
        &self,
        request: Request<pb::UpdatePayloadRequest>,
    ) -> Result<pb::Payload, Status> {
        let ask = self.ask("UpdatePayload", &request)?;
        let pb::UpdatePayloadRequest { payload, version, labels, content, is_deploy } = request.into_inner();
        let wanted = payload.unwrap_or_default();
        let content: Option<Content> = Wire::from_pb(content).map_err(status::from_wire)?;
        let kind = kind(wanted.kind)?;
        let violations = content.as_ref().map(|content| validate::payload_content(kind, content)).unwrap_or_default();
        if !violations.is_empty() {
            return Err(refuse(Refusal::Invalid(violations)));
        }
        let permit = ask.permit.clone();
        let answer = self.change(ask, |state| {
            let id = own(&permit, state, &wanted, "update")?;
            let mut content = content;
            if let Some((old, content)) = state.payload(id).zip(content.as_mut())
                && let Some(stack) = old.spec.labels.get(STACK_LABEL)
            {
                super::stack::sops::decrypt(state, stack, &old.spec, content).map_err(refuse)?;
            }
            // Docker's client deploys a stack's secrets and configs one by one.
            if let Some(((old, stack), new)) = state.payload(id).zip(labels.get(STACK_LABEL)).zip(content.as_ref())
                && is_deploy
                && stack_payloads::is_borrowed(state, old, stack, new).map_err(refuse)?
            {
                let labels = old.spec.labels.clone();
                return Ok(Body::UpdatePayload { id, version, labels, content: None, is_deploy });
            }
            Ok(Body::UpdatePayload { id, version, labels, content, is_deploy })
        });
        let answer = answer.await?;
        self.payload_of(&permit, &answer).await
    }

    /// Returns the current state of the object that was just changed.
    async fn payload_of(&self, permit: &Permit, answer: &Answer) -> Result<pb::Payload, Status> {
        let Answer::Payload { id, .. } = answer else { return Err(unexpected(answer)) };
        let state = self.read().await?.state;
        let payload = state.payload(*id).ok_or_else(|| refuse(Refusal::not_found("secret or config", id)))?;
        Ok(shown(permit, payload, false))
    }

    pub(super) async fn payloads(&self, request: Request<pb::PayloadRef>) -> Result<pb::PayloadList, Status> {
        let permit = self.permit(&request, "ListPayloads")?;
        let kind = kind(request.into_inner().kind)?;
        let state = self.read().await?.state;
        let all = state.payloads().filter(|payload| payload.spec.kind == kind && permit.sees_payload(&state, payload));
        Ok(pb::PayloadList { payloads: all.map(|payload| shown(&permit, payload, false)).collect() })
    }

    pub(super) async fn payload(&self, request: Request<pb::PayloadRef>) -> Result<pb::Payload, Status> {
        let permit = self.permit(&request, "GetPayload")?;
        let state = self.read().await?.state;
        let payload = permit.payload(&state, kind(request.get_ref().kind)?, &request.get_ref().name)?;
        Ok(shown(&permit, payload, permit.sees_values(rules::stack_of_payload(payload))))
    }

    pub(super) async fn drop_payload(&self, request: Request<pb::PayloadRef>) -> Result<pb::Empty, Status> {
        let ask = self.ask("RemovePayload", &request)?;
        let (permit, wanted) = (ask.permit.clone(), request.into_inner());
        self.change(ask, |state| Ok(Body::RemovePayload { id: own(&permit, state, &wanted, "remove")? })).await?;
        Ok(pb::Empty {})
    }
}
