//! The API call that backs up, restores or moves all data of a stack.

use rswarm_api::pb::change_volume_request::{self as asked, Action};
use rswarm_api::pb::stack_data_request as wanted;
use rswarm_api::{Wire, pb, status};
use rswarm_store::State;
use rswarm_types::command::Body;
use rswarm_types::history::StackRollback;
use rswarm_types::level::{self, OPERATION_LEVEL};
use rswarm_types::volume::{OperationStep, VolumeChange};
use rswarm_types::{GroupId, Refusal};
use tonic::{Request, Status};

use super::history::check_rollback;
use super::stack_answer;
use crate::control::access::authorize::Permit;
use crate::control::review::{Review, Subject};
use crate::control::{Ask, ControlService, node_named, refuse};
use crate::volumes::requests::stacks::{self, StackPlan};
use crate::volumes::requests::{Wish, try_out};
use crate::volumes::views::Seen;

/// The request for one volume, with what its nodes and its repository have answered, and the id for a new group.
type Surveyed = (pb::ChangeVolumeRequest, Seen, GroupId);

impl ControlService {
    pub(in crate::control) async fn change_data(
        &self,
        request: Request<pb::StackDataRequest>,
    ) -> Result<pb::StackAnswer, Status> {
        let permit = match request.get_ref().is_dry_run {
            true => self.permit(&request, "ChangeStackData")?,
            false => self.permit_change(&request, "ChangeStackData")?,
        };
        let request = request.into_inner();
        let (stack, ask) = (request.stack.as_str(), Ask::new(permit.clone(), "ChangeStackData", &request));
        let state = self.read().await?.state;
        if let Some(refusal) = level::lacking(OPERATION_LEVEL, state.nodes().map(AsRef::as_ref)) {
            return Err(refuse(refusal));
        }
        let surveyed = self.survey_all(&state, &request, &permit).await?;
        drop(state);
        let volume = |change| Ok(Body::Volume(Box::new(change)));
        let decide = |state: &State| match &request.action {
            Some(wanted::Action::BackUp(_)) => volume(VolumeChange::AskRound { stack: stack.to_owned() }),
            Some(wanted::Action::Cancel(_)) => {
                let operation = state.stack(stack).and_then(|own| own.operation.as_ref());
                let began = operation.ok_or_else(|| refuse(Refusal::not_found("restore of stack", stack)))?.began;
                let step = OperationStep::Cancel { reason: String::new() };
                volume(VolumeChange::Operate { stack: stack.to_owned(), began, step })
            }
            _ => self.plan_operation(state, &request, &surveyed, &permit).map(|(plan, _)| plan.body()),
        };
        let mut answer = Ok(pb::StackAnswer::default());
        if matches!(request.action, Some(wanted::Action::Restore(_) | wanted::Action::MoveTo(_))) {
            let state = self.read().await?.state;
            answer = self.describe_operation(&state, &request, &surveyed, &permit).await;
        }
        match answer {
            answer if request.is_dry_run => answer,
            Ok(answer) => self.change_at(ask, decide).await.map(|(version, _)| pb::StackAnswer { version, ..answer }),
            // If an earlier attempt of this request has made the change, the client gets that result instead.
            Err(error) => self.change(ask, |_| Err(error)).await.map(|_| pb::StackAnswer::default()),
        }
    }

    /// Asks the nodes and the repositories what the plan for each volume must know.
    async fn survey_all(
        &self,
        state: &State,
        request: &pb::StackDataRequest,
        permit: &Permit,
    ) -> Result<Vec<Surveyed>, Status> {
        let actions: Vec<(&String, Action)> = match &request.action {
            Some(wanted::Action::Restore(restore)) => {
                let restore_of = |item: &wanted::Item| Action::Restore(item.restore.clone().unwrap_or_default());
                restore.items.iter().map(|item| (&item.volume, restore_of(item))).collect()
            }
            Some(wanted::Action::MoveTo(moving)) => {
                let action = Action::BeginMove(asked::Move { node: moving.node.clone(), limit: 0 });
                moving.volumes.iter().map(|volume| (volume, action.clone())).collect()
            }
            _ => Vec::new(),
        };
        let mut all = Vec::new();
        for (name, action) in actions {
            let is_covered = |(other, ..): &Surveyed| {
                let group = state.group_of_volume(&other.name);
                other.action.as_ref() == Some(&action) && group.is_some_and(|group| group.volumes.contains(name))
            };
            if all.iter().any(is_covered) {
                continue;
            }
            let one =
                pb::ChangeVolumeRequest { name: name.clone(), is_dry_run: request.is_dry_run, action: Some(action) };
            let seen = self.survey(state, &one, permit.node).await?.unwrap_or_default();
            all.push((one, seen, GroupId(self.core.consensus.environment().random())));
        }
        Ok(all)
    }

    /// Returns the plan, and the number of the deploy to which it rolls back.
    fn plan_operation(
        &self,
        state: &State,
        request: &pb::StackDataRequest,
        surveyed: &[Surveyed],
        permit: &Permit,
    ) -> Result<(StackPlan, u64), Status> {
        let call = self.call(permit);
        let wishes: Vec<Wish<'_>> = surveyed
            .iter()
            .map(|(request, seen, new_group)| Wish { request, seen, call, new_group: *new_group })
            .collect();
        let node = |name: &str| node_named(state, name, permit.node).map(|node| node.id);
        let restore = match &request.action {
            Some(wanted::Action::MoveTo(moving)) => {
                return Ok((stacks::move_to(state, &request.stack, &wishes, node(&moving.node)?).map_err(refuse)?, 0));
            }
            Some(wanted::Action::Restore(restore)) => restore,
            _ => return Err(refuse(Refusal::Unsupported("this manager does not know the requested change".into()))),
        };
        let home = Some(restore.home.as_str()).filter(|name| !name.is_empty()).map(node).transpose()?;
        let mut rollback = Option::<StackRollback>::from_pb(restore.rollback.clone()).map_err(status::from_wire)?;
        let mut restores = 0;
        if let Some(asked) = rollback.take().map(|own| StackRollback { name: request.stack.clone(), ..own }) {
            restores = check_rollback(permit, state, &asked)?;
            // The number is fixed now, because the history may grow before the data is ready.
            let admitted = self.admit_change(state, Body::RollBackStack(StackRollback { to: restores, ..asked }))?;
            rollback = if let Body::RollBackStack(admitted) = admitted { Some(admitted) } else { None };
        }
        Ok((stacks::restore(state, &request.stack, &wishes, (rollback, home)).map_err(refuse)?, restores))
    }

    /// Returns what an operation is going to do.
    async fn describe_operation(
        &self,
        state: &State,
        request: &pb::StackDataRequest,
        surveyed: &[Surveyed],
        permit: &Permit,
    ) -> Result<pb::StackAnswer, Status> {
        let (StackPlan { new, notes }, restores) = self.plan_operation(state, request, surveyed, permit)?;
        let Some(rollback) = &new.operation.rollback else {
            return Ok(pb::StackAnswer { notes, ..Default::default() });
        };
        let (body, mut after) = (Body::RollBackStack(rollback.clone()), state.clone());
        let mut warnings = self.preflight(permit, state, &body).await?;
        let outcomes = try_out(&mut after, body, self.core.consensus.wall()).result.map_err(refuse)?;
        warnings.extend(Review::of(state, &after, Subject::Rollback(rollback)).warnings());
        Ok(pb::StackAnswer { notes, warnings, restores, ..stack_answer(outcomes)? })
    }
}
