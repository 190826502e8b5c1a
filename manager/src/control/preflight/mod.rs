//! Asks nodes about folders, disks and images before a change starts tasks, so that no refusal follows a stop.
//!
//! A node never creates a lost folder or gives up a disk by itself. Only a typed command does that, through this step.

mod paths;
mod tracked;

use std::collections::BTreeSet;
use std::time::Duration;

use futures::future::{BoxFuture, join_all};
use rswarm_api::pb;
use rswarm_api::pb::upkeep_order::Verb;
use rswarm_review::{Asker, Change};
use rswarm_store::State;
use rswarm_types::command::Body;
use rswarm_types::follow::ImageReport;
use rswarm_types::node::NodeState;
use rswarm_types::service::Service;
use rswarm_types::spec::ServiceSpec;
use rswarm_types::stack::StackVerb;
use rswarm_types::task::Slot;
use rswarm_types::{NodeId, Refusal, ServiceId};
use tonic::Status;

use super::access::authorize::Permit;
use super::{ControlService, refuse};
use paths::Start;

/// Maximum wait for a node. A typed command then goes on, and its task says what it lacks.
const NODE_TIMEOUT: Duration = Duration::from_secs(4);

/// Returns whether a command may need anything from the nodes.
pub(super) fn is_needed(state: &State, body: &Body) -> bool {
    let matters =
        |spec: &ServiceSpec| spec.is_compose() && !spec.task.container.mounts.is_empty() || state.may_move_volume(spec);
    match body {
        Body::DeployStack(change) => {
            !change.accept_data.is_empty() || change.services.iter().any(|new| matters(&new.spec))
        }
        Body::UpdateService { spec, rollback, accept_data, .. } => {
            *rollback || !accept_data.is_empty() || matters(spec)
        }
        Body::RollBackStack(_) => true,
        Body::EditStack(edit) => matches!(edit.verb, StackVerb::Start | StackVerb::Restart),
        _ => false,
    }
}

/// The two states of a [`Change`], and the rights and consents with which its nodes are prepared.
struct Trial<'a> {
    before: &'a State,
    after: &'a State,
    /// The values of `--accept-data`.
    accepted: &'a [String],
    is_admin: bool,
    /// The command is an automatic update, or deploys a commit that no user has agreed to.
    is_unattended: bool,
}

/// The orders that change one node's paths, and the warnings that tell the user.
#[derive(Default)]
struct NodePlan {
    changes: Vec<pb::PathOrder>,
    warnings: Vec<String>,
}

impl ControlService {
    /// Prepares the nodes for an admitted command, and returns the warnings.
    pub(super) fn preflight<'a>(
        &'a self,
        permit: &'a Permit,
        change: &'a Change,
    ) -> BoxFuture<'a, Result<Vec<String>, Status>> {
        Box::pin(async move {
            let Change { before, after, body, .. } = change;
            // The log refuses such a command, and records that.
            if change.result.is_err() || permit.check_plan(before, after, change.wall, body).is_err() {
                return Ok(Vec::new());
            }
            let (names, accepted) = named_in(after, body);
            let named = names.into_iter().filter_map(|name| Some(after.service_named(name)?.id));
            let services = present(after, named.chain(change.changed.iter().copied()).collect());
            let is_unattended = Asker::of_token(before, permit.author.token) == Asker::Commit;
            let trial = Trial { before, after, accepted, is_admin: permit.rights.is_admin(), is_unattended };

            let images = join_all(services.iter().map(|service| self.check_volumes_of_image(&trial, service))).await;
            let mut warnings = BTreeSet::new();
            for warning in images {
                warnings.extend(warning?);
            }
            let deliveries = tracked::deliveries(&trial, body)?;
            self.deliver(&trial, &deliveries, false).await?;
            warnings.extend(self.prepare_paths(&trial, &services).await?);
            self.deliver(&trial, &deliveries, true).await?;
            Ok(warnings.into_iter().collect())
        })
    }

    /// Checks that an automatic update stops no task whose successor would wait for a folder or a disk.
    ///
    /// # Errors
    /// Returns the reason why the old version must keep running.
    pub fn check_automatic_update(&self, report: ImageReport) -> BoxFuture<'_, Result<(), String>> {
        Box::pin(async move {
            let Change { before, after, changed, .. } =
                self.try_change(&self.core.consensus.local().state, Body::ReportImage(Box::new(report)));
            let services = present(&after, changed);
            let trial = Trial { before: &before, after: &after, accepted: &[], is_admin: false, is_unattended: true };
            self.prepare_paths(&trial, &services).await.map(drop).map_err(|status| status.message().to_owned())
        })
    }

    /// Changes the nodes' folders and records, and returns the warnings. A refusal by one node leaves all unchanged.
    async fn prepare_paths(&self, trial: &Trial<'_>, services: &[&Service]) -> Result<Vec<String>, Status> {
        let starts = paths::starts(trial, services);
        let plans = join_all(starts.iter().map(|(node, starts)| self.plan_node(trial, *node, starts))).await;
        let plans = plans.into_iter().collect::<Result<Vec<NodePlan>, Status>>()?;
        let carry_out = async |(node, NodePlan { changes, warnings }): (&NodeId, NodePlan)| {
            if changes.is_empty() {
                return warnings;
            }
            let changed = self.order_paths(*node, changes).await;
            changed.map_or_else(|why| vec![unprepared(trial, *node, &why)], |_| warnings)
        };
        Ok(join_all(starts.keys().zip(plans).map(carry_out)).await.concat())
    }

    /// Reads a node's facts, and decides what changes there.
    async fn plan_node(&self, trial: &Trial<'_>, node: NodeId, starts: &[Start<'_>]) -> Result<NodePlan, Status> {
        let (name, mut plan) = (trial.before.node_name(node), NodePlan::default());
        let facts = match self.order_paths(node, starts.iter().map(|start| start.order.clone()).collect()).await {
            Ok(facts) => facts,
            Err(why) if starts.iter().any(Start::is_abandoned) => {
                let problem =
                    format!("cannot tell whether the project's earlier folder is on a missing disk of node {name}");
                return Err(Status::failed_precondition(format!("{problem}: {why}; try again")));
            }
            // The leader tries an unattended change again.
            Err(why) if trial.is_unattended && starts.iter().any(|start| start.cannot_wait) => {
                return Err(Status::failed_precondition(unprepared(trial, node, &why)));
            }
            Err(why) => return Ok(NodePlan { warnings: vec![unprepared(trial, node, &why)], ..plan }),
        };
        for (start, facts) in starts.iter().zip(&facts) {
            plan.changes.extend(start.decide(trial, &name, facts, &mut plan.warnings).map_err(refuse)?);
        }
        Ok(plan)
    }

    pub(super) async fn order_paths(
        &self,
        node: NodeId,
        paths: Vec<pb::PathOrder>,
    ) -> Result<Vec<pb::PathFacts>, String> {
        let order = pb::UpkeepOrder { verb: Verb::PreparePaths.into(), paths, ..Default::default() };
        self.order_upkeep(node, order, NODE_TIMEOUT).await.map(|answer| answer.paths)
    }

    /// Warns if a new image has moved a `VOLUME`, or refuses the commit.
    async fn check_volumes_of_image(&self, trial: &Trial<'_>, service: &Service) -> Result<Option<String>, Status> {
        let (state, spec) = (trial.after, &*service.spec);
        let image = &spec.task.container.image;
        if !state.may_move_volume(spec)
            || trial.before.service(service.id).is_some_and(|old| old.spec.task.container.image == *image)
        {
            return Ok(None);
        }
        let declared = tokio::time::timeout(2 * NODE_TIMEOUT, self.image_volumes(state, service)).await;
        let is_strict = trial.is_unattended && state.is_guarded(spec);
        let advice = format!("to deploy this commit anyway: rswarm stack sync {}", spec.stack().unwrap_or_default());
        let declared = match declared.unwrap_or_else(|_| Err("no answer came".to_owned())) {
            Ok(declared) => declared,
            // The leader tries such a commit again.
            Err(why) if is_strict => {
                return Err(Status::failed_precondition(format!(
                    "cannot read the VOLUMEs of {image}: {why}\n       {advice}"
                )));
            }
            Err(why) => {
                let is_database = spec.task.container.mounts.iter().any(|mount| spec.has_database_in(mount));
                return Ok(is_database.then(|| format!("cannot check whether {image} has moved its VOLUME: {why}")));
            }
        };
        let Some(moved) = state.moved_volume(spec, &declared) else { return Ok(None) };
        let text = format!("service {}: {}; {}", spec.name, moved.problem, moved.remedy);
        if is_strict { Err(refuse(Refusal::Conflict(format!("{text}\n       {advice}")))) } else { Ok(Some(text)) }
    }

    /// Asks the service's node for the `VOLUME`s of its image, and then this one, which may have built it.
    async fn image_volumes(&self, state: &State, service: &Service) -> Result<Vec<String>, String> {
        let (spec, mut answer) = (&service.spec, Err(String::new()));
        let other = nodes_of(state, service).into_iter().find(|node| *node != self.node);
        let fallback = Some(state.fallback_login(service, spec)).filter(|login| !login.0.is_empty());
        let logins: Vec<_> = [state.login_for(service, spec)].into_iter().chain(fallback).collect();
        for node in other.into_iter().chain([self.node]) {
            for login in &logins {
                let image = Some(pb::ResolveImageOrder {
                    image: spec.task.container.image.clone(),
                    registry_auth: login.0.clone(),
                });
                let order = pb::UpkeepOrder { verb: Verb::ReadImageVolumes.into(), image, ..Default::default() };
                answer = self.order_upkeep(node, order, NODE_TIMEOUT).await.map(|contents| contents.image_volumes);
                if answer.is_ok() {
                    return answer;
                }
            }
        }
        answer
    }
}

fn unprepared(trial: &Trial<'_>, node: NodeId, why: &str) -> String {
    format!("cannot prepare the folders on node {}: {why}", trial.before.node_name(node))
}

/// Returns those of the services that are not being removed.
fn present(state: &State, ids: BTreeSet<ServiceId>) -> Vec<&Service> {
    ids.into_iter().filter_map(|id| Some(&**state.service(id)?)).filter(|own| !own.removing).collect()
}

/// Returns the services that a command names, even if it leaves them unchanged, and its values of `--accept-data`.
fn named_in<'a>(after: &'a State, body: &'a Body) -> (Vec<&'a String>, &'a [String]) {
    match body {
        Body::DeployStack(change) => (change.services.iter().map(|new| &new.spec.name).collect(), &change.accept_data),
        Body::UpdateService { id, accept_data, .. } => {
            (Vec::from_iter(after.service(*id).map(|own| &own.spec.name)), accept_data)
        }
        Body::RollBackStack(rollback) => (Vec::new(), &rollback.accept_data),
        Body::EditStack(edit) => (edit.names.iter().collect(), &[]),
        _ => (Vec::new(), &[]),
    }
}

/// Returns the nodes on which a service's next tasks are expected, as far as they can be asked.
fn nodes_of(state: &State, service: &Service) -> BTreeSet<NodeId> {
    let spec = &service.spec;
    let of_tasks = state.tasks_of_service(service.id).filter(|task| task.is_live()).filter_map(|task| task.node);
    let home = state.stack_of(spec).and_then(|stack| stack.home).filter(|_| spec.is_at_home());
    let all = of_tasks.chain(home).chain(state.home(service.id, Slot::Number(1), spec));
    let nodes =
        all.filter_map(|id| state.node(id)).filter(|node| node.status.state == NodeState::Ready && spec.allows(node));
    nodes.map(|node| node.id).collect()
}
