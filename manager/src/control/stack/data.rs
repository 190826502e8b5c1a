//! API calls that list the data of a stack, and change its record.

use rswarm_api::{Wire, pb, status};
use rswarm_types::access::AccessRole;
use rswarm_types::command::Body;
use rswarm_types::stack::{StackEdit, StackRecord, StackVerb};
use rswarm_types::{Refusal, validate};
use tonic::{Request, Status};

use super::edited_files;
use crate::control::{Ask, ControlService, Reviewed, refuse};
use rswarm_reconcile::volumes::{removal, removed, stack_list};

impl ControlService {
    pub(in crate::control) async fn stack_data(&self, request: Request<pb::Ref>) -> Result<pb::StackDataView, Status> {
        let (permit, name) = (self.permit(&request, "GetStackData")?, request.into_inner().name);
        permit.require("stack.data", AccessRole::Deployer, Some(&name))?;
        let state = self.read().await?.state;
        let stack = state.stack(&name).ok_or_else(|| refuse(Refusal::not_found("stack", &name)))?;
        let home = stack.home.and_then(|id| state.host_of(id)).map(|id| state.node_name(id)).unwrap_or_default();
        let removed = removed::of_stack(&state, stack).into_iter().map(Wire::to_pb).collect();
        let removal::Work { nodes, obstacle, .. } = removal::work(&state, stack, &mut || 0);
        // Clients poll this view, and the lists of files can be long.
        let mut record = StackRecord { tracked: Vec::new(), ..stack.clone() };
        if let Some((removal, why)) = record.removal.as_mut().zip(obstacle) {
            removal.problem = why;
        }
        let (lost, up): (Vec<_>, Vec<_>) =
            nodes.into_iter().filter_map(|id| state.node(id)).partition(|node| node.is_lost());
        Ok(pb::StackDataView {
            deleting_nodes: up.iter().map(|node| node.display_name()).collect(),
            lost_deleting_nodes: lost.iter().map(|node| node.display_name()).collect(),
            record: Some(record.to_pb()),
            rows: stack_list::rows(&state, stack),
            home,
            removed,
            has_operations: true,
            round: rswarm_reconcile::volumes::rounds::progress(&state, stack),
            why_home_stays: rswarm_reconcile::volumes::operations::why_home_stays(&state, stack).unwrap_or_default(),
        })
    }

    pub(in crate::control) async fn change_record(
        &self,
        request: Request<pb::StackEdit>,
    ) -> Result<pb::StackAnswer, Status> {
        let ask = self.ask("EditStack", &request)?;
        let mut request = request.into_inner();
        let origin = Wire::from_pb(request.origin.take().unwrap_or_default()).map_err(status::from_wire)?;
        let mut edit = StackEdit::from_pb(request).map_err(status::from_wire)?;
        if edit.verb == StackVerb::RemoveWithVolumes {
            return self.remove_with_volumes(ask, &edit.stack).await;
        }
        match edit.verb.switches_services() {
            true => ask.permit.require("stack.update", AccessRole::Deployer, Some(&edit.stack))?,
            false => ask.permit.require("stack.update", AccessRole::Admin, None)?,
        }
        let mut unsent = Vec::new();
        if !edit.files.is_empty() {
            self.decrypt_all(&edit.stack, &mut edit.files).await?;
            unsent = edited_files::choose(&self.read().await?.state, &mut edit, &origin);
        }
        let violations =
            Vec::from_iter(edit.files.iter().flat_map(|new| validate::project_payload(&new.spec, &new.content)));
        if !violations.is_empty() {
            return Err(refuse(Refusal::Invalid(violations)));
        }
        let Reviewed { index: version, mut warnings, .. } =
            self.change_services(ask, None, |_| Ok(Body::EditStack(edit))).await?;
        warnings.extend(unsent);
        Ok(pb::StackAnswer { warnings, version, ..Default::default() })
    }

    /// The answer has the volumes to delete as its notes.
    async fn remove_with_volumes(&self, ask: Ask, stack: &str) -> Result<pb::StackAnswer, Status> {
        if !ask.permit.sees(Some(stack)) {
            return Err(refuse(Refusal::not_found("stack", stack)));
        }
        ask.permit.require("stack.remove", AccessRole::Deployer, Some(stack))?;
        let state = self.read().await?.state;
        let (shared, notes): (Vec<_>, Vec<_>) =
            state.volumes_created_by(stack).into_iter().partition(|name| state.user_outside(stack, name).is_some());
        drop(state);
        let edit = StackEdit { stack: stack.to_owned(), verb: StackVerb::RemoveWithVolumes, ..StackEdit::default() };
        let answer = super::stack_answer(self.change(ask, |_| Ok(Body::EditStack(edit))).await?)?;
        let warnings =
            shared.iter().map(|name| format!("volume {name} stays, because a service outside the stack uses it"));
        Ok(pb::StackAnswer { notes, warnings: warnings.collect(), ..answer })
    }
}
