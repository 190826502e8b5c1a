//! The API call that shows what the creation, an update or a rollback of a service would do.

use rswarm_api::{Wire, pb};
use rswarm_reconcile::inherit::ports;
use rswarm_review::problems::Problem;
use rswarm_review::{Asker, Change};
use rswarm_store::State;
use rswarm_types::ServiceId;
use rswarm_types::service::RegistryAuth;
use tonic::{Request, Status};

use super::{create_body, spec_from, update_body};
use crate::control::access::authorize::Permit;
use crate::control::plan_secrets::PlanSecrets;
use crate::control::{ControlService, preview, refuse};

impl ControlService {
    /// Changes the service in a copy of the state, by the same rules as `CreateService` or `UpdateService`.
    pub(in crate::control) async fn plan_service(
        &self,
        request: Request<pb::UpdateServiceRequest>,
    ) -> Result<pb::PlannedService, Status> {
        let permit = self.permit(&request, "PlanService")?;
        let (id, change) = self.try_service(&permit, request.into_inner()).await?;
        let Change { before, after, body, result, wall, now, .. } = &change;
        result.clone().map_err(refuse)?;
        permit.check_plan(before, after, *wall, body)?;
        let shown = |state: &State| {
            let service = permit.shown(state.service(id)?).to_pb();
            Some(pb::Service { registry_auth: String::new(), ..service })
        };
        let planned = pb::PlannedService {
            before: shown(before),
            after: shown(after),
            ..with_questions(&change.questions(), id)
        };
        let mut planned = preview::with_effects(vec![planned], before, after, *now).await?;
        let mut planned = planned.pop().ok_or_else(|| Status::internal("the preview has lost its service"))?;
        let stack = before.service(id).or(after.service(id)).and_then(|service| service.spec.stack());
        PlanSecrets::of(&permit, [before, after], stack, &[id]).hide_in_service(&mut planned)?;
        Ok(planned)
    }

    /// Tries an update, or the creation of a service if the request names none.
    async fn try_service(
        &self,
        permit: &Permit,
        mut message: pb::UpdateServiceRequest,
    ) -> Result<(ServiceId, Change), Status> {
        if message.name.is_empty() {
            let (mut spec, auth) = (spec_from(message.spec)?, RegistryAuth(message.registry_auth.unwrap_or_default()));
            self.confine_new(permit, &mut spec, &auth).await?;
            let (before, id) = (self.read().await?.state, ServiceId(self.core.consensus.environment().random()));
            ports::inherit_alone(&before, &mut spec);
            return Ok((id, self.admit_change(&before, create_body(&before, id, spec, auth)?, Asker::Person)?));
        }
        self.confine_update(permit, &mut message).await?;
        let before = self.read().await?.state;
        let id = permit.service(&before, &message.name)?.id;
        Ok((id, self.admit_change(&before, update_body(permit, &before, message)?, Asker::Person)?))
    }
}

/// Returns a plan that has only the questions about one service.
pub(in crate::control) fn with_questions(questions: &[Problem], service: ServiceId) -> pb::PlannedService {
    let mut planned = pb::PlannedService::default();
    for problem in questions.iter().filter(|problem| problem.service == Some(service)) {
        match problem.path() {
            Some(path) => {
                planned.left_databases.push(pb::LeftData { path: path.to_owned(), text: problem.text.clone() })
            }
            None => planned.questions.push(pb::Question { text: problem.text.clone(), remedy: problem.remedy.clone() }),
        }
    }
    planned
}
