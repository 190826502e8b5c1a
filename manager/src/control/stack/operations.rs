//! The API call that backs up, restores or moves all data of a stack.

use rswarm_api::pb::change_volume_request::{self as asked, Action};
use rswarm_api::pb::stack_data_request as wanted;
use rswarm_api::{Wire, pb, status};
use rswarm_store::State;
use rswarm_types::NodeId;
use rswarm_types::command::Body;
use rswarm_types::history::StackRollback;
use rswarm_types::volume::{OperationStep, VolumeChange};
use rswarm_types::{GroupId, Refusal};
use tonic::{Request, Status};

use super::history::check_rollback;
use super::stack_answer;
use crate::control::access::authorize::Permit;
use crate::control::{Ask, ControlService, node_named, refuse};
use rswarm_reconcile::volumes::host_paths;
use rswarm_reconcile::volumes::requests::Wish;
use rswarm_reconcile::volumes::requests::stacks::{self, StackPlan};
use rswarm_reconcile::volumes::views::Seen;
use rswarm_review::Asker;

/// The request for one volume, with what its nodes and its repository have answered, and the id for a new group.
type Surveyed = (pb::ChangeVolumeRequest, Seen, GroupId);

/// The user's answers about the host paths of a restore.
#[derive(Default)]
struct Answers {
    /// The volumes of the paths whose content the restore replaces.
    replaced: Vec<String>,
    /// The paths that have content, but no answer.
    occupied: Vec<String>,
}

impl ControlService {
    pub(in crate::control) async fn change_data(
        &self,
        request: Request<pb::StackDataRequest>,
    ) -> Result<pb::StackAnswer, Status> {
        let permit = match request.get_ref().is_dry_run {
            true => self.permit(&request, "ChangeStackData")?,
            false => self.permit_change(&request, "ChangeStackData")?,
        };
        if let Some(wanted::Action::Refresh(wanted)) = request.get_ref().action.clone() {
            return Box::pin(self.refresh(permit, request, &wanted)).await;
        }
        let mut request = request.into_inner();
        let ask = Ask::new(permit.clone(), "ChangeStackData", &request);
        let state = self.read().await?.state;
        let Answers { replaced, occupied } = self.settle_host_paths(&state, &mut request, permit.node).await?;
        let mut surveyed = self.survey_all(&state, &request, &permit).await?;
        surveyed.iter_mut().for_each(|(one, seen, _)| seen.replaces = replaced.contains(&one.name));
        let stack = request.stack.as_str();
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
            answer if request.is_dry_run => answer.map(|answer| pb::StackAnswer { occupied, ..answer }),
            Ok(answer) => self.change_at(ask, decide).await.map(|(version, _)| pb::StackAnswer { version, ..answer }),
            // If an earlier attempt of this request has made the change, the client gets that result instead.
            Err(error) => self.change(ask, |_| Err(error)).await.map(|_| pb::StackAnswer::default()),
        }
    }

    /// Takes the host paths that the user keeps out of a restore. Fails if one with content lacks an answer, unless the
    /// request is a dry run.
    async fn settle_host_paths(
        &self,
        state: &State,
        request: &mut pb::StackDataRequest,
        caller: NodeId,
    ) -> Result<Answers, Status> {
        let mut answers = Answers::default();
        let (Some(wanted::Action::Restore(restore)), Some(stack)) = (&mut request.action, state.stack(&request.stack))
        else {
            return Ok(answers);
        };
        let names_path = |value: &&String| {
            state
                .host_items(stack)
                .any(|item| host_paths::answer(state, &item, &[], std::slice::from_ref(*value)).is_some())
        };
        if let Some(value) = restore.keep_data.iter().find(|value| !names_path(value)) {
            let why =
                format!("the backups of stack {0} have no such host path; see: rswarm stack data {0}", stack.name);
            return Err(refuse(Refusal::invalid(format!("--keep-data \"{value}\""), why)));
        }
        let home = Some(&restore.home).filter(|name| !name.is_empty());
        let home = home.map(|name| node_named(state, name, caller).map(|node| node.id)).transpose()?;
        for item in state.host_items(stack) {
            let (volume, path) = (&item.saved.volume, &item.host.path);
            match host_paths::answer(state, &item, &restore.accept_data, &restore.keep_data) {
                _ if restore.items.iter().all(|own| own.volume != *volume) => {}
                Some(true) => answers.replaced.push(volume.clone()),
                Some(false) if item.group.owner.is_none() => {
                    return Err(refuse(Refusal::Conflict(format!(
                        "{path} has lost its node, so its tasks would wait for a restore\n       \
                         to start with what their node has there, first: rswarm volume rm --cluster {volume}"
                    ))));
                }
                Some(false) => restore.items.retain(|own| own.volume != *volume),
                None => {
                    // The plan explains a node that is missing.
                    let node = host_paths::destination(state, item.group, home).and_then(|node| state.node(node));
                    let Some(node) = node.filter(|node| !node.is_lost()) else { continue };
                    let order = pb::PathOrder { path: path.clone(), asks_content: true, ..Default::default() };
                    let facts = self.order_paths(node.id, vec![order]).await.map_err(|why| {
                        Status::failed_precondition(format!(
                            "cannot look at {path} on node {}: {why}",
                            node.display_name()
                        ))
                    })?;
                    if facts.iter().any(|facts| facts.has_content) && !answers.occupied.contains(path) {
                        answers.occupied.push(path.clone());
                    }
                }
            }
        }
        if !answers.occupied.is_empty() && !request.is_dry_run {
            return Err(refuse(Refusal::Conflict(host_paths::unanswered(&answers.occupied))));
        }
        if restore.items.is_empty() && restore.rollback.is_none() {
            return Err(refuse(Refusal::Conflict(format!("stack {} has no other data to restore", stack.name))));
        }
        Ok(answers)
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
            let body = Body::RollBackStack(StackRollback { to: restores, ..asked });
            let admitted = self.admit_change(state, body, Asker::Person)?.body;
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
        let change = self.try_change(state, Body::RollBackStack(rollback.clone()));
        let warnings = [self.preflight(permit, &change).await?, change.warnings()].concat();
        let outcomes = change.result.map_err(refuse)?;
        Ok(pb::StackAnswer { notes, warnings, restores, ..stack_answer(outcomes)? })
    }
}
