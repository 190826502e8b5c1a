//! The API call that shows what an update or a rollback of a service would do.

use rswarm_api::{Wire, pb};
use rswarm_store::State;
use tonic::{Request, Status};

use super::update_body;
use crate::control::plan_secrets::PlanSecrets;
use crate::control::preview;
use crate::control::{ControlService, refuse};
use rswarm_review::review::{Review, Subject};

impl ControlService {
    /// Updates the service in a copy of the state, by the same rules as `UpdateService`.
    pub(in crate::control) async fn plan_service(
        &self,
        request: Request<pb::UpdateServiceRequest>,
    ) -> Result<pb::PlannedService, Status> {
        let permit = self.permit(&request, "PlanService")?;
        let mut message = request.into_inner();
        self.confine_update(&permit, &mut message).await?;
        let before = self.read().await?.state;
        let id = permit.service(&before, &message.name)?.id;
        let body = self.admit_change(&before, update_body(&permit, &before, message)?)?;
        let (mut after, wall) = (before.clone(), self.core.consensus.wall());
        after.try_out(body.clone(), wall).result.map_err(refuse)?;
        permit.check_plan(&before, &after, wall, &body)?;
        let shown = |state: &State| {
            let service = permit.shown(state.service(id)?).to_pb();
            Some(pb::Service { registry_auth: String::new(), ..service })
        };
        let left_databases = Review::of(&before, &after, Subject::Service(id)).questions(id);
        let planned =
            pb::PlannedService { before: shown(&before), after: shown(&after), effects: None, left_databases };
        let mut planned = preview::with_effects(vec![planned], &before, &after, self.core.consensus.now()).await?;
        let mut planned = planned.pop().ok_or_else(|| Status::internal("the preview has lost its service"))?;
        let stack = before.service(id).and_then(|service| service.spec.stack());
        PlanSecrets::of(&permit, [&before, &after], stack, &[id]).hide_in_service(&mut planned)?;
        Ok(planned)
    }
}
