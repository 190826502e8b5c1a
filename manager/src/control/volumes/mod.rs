//! API calls for the cluster's volumes.

pub(super) mod backups;
pub(super) mod census;

use std::time::Duration;

use futures::future::join_all;
use prost::Message as _;
use rswarm_api::pb;
use rswarm_api::pb::enter_order::What;
use rswarm_store::{State, rules};
use rswarm_types::access::hide::HIDDEN;
use rswarm_types::command::Body;
use rswarm_types::node::Node;
use rswarm_types::{GroupId, NodeId, Refusal, RequestId};
use tonic::{Request, Status};

use super::access::authorize::{Ask, Permit};
use super::{ControlService, found, node_named, refuse};
use crate::cluster::images::names::order_node;
use rswarm_reconcile::volumes::drain;
use rswarm_reconcile::volumes::requests::{self, Plan, Wish};
use rswarm_reconcile::volumes::views::{self, Call, Seen};

/// Maximum time that a node spends on measuring its volumes.
const MEASURE_MS: u64 = 3_000;
/// Maximum time for a node's answer, in addition to that.
const ANSWER_MS: u64 = 3_000;

/// Removes what the caller may not see from the description of a volume.
fn shown(permit: &Permit, state: &State, mut view: pb::VolumeView) -> pb::VolumeView {
    for service in view.users.iter().filter_map(|name| state.find_service(name).ok()) {
        // These texts name a task of one of the users, and repeat its error.
        let texts = [&mut view.starting, &mut view.start_error];
        if permit.sees_service(service) {
            permit.hide_quotes(state, service, &mut texts.into_iter());
        } else {
            texts.into_iter().for_each(String::clear);
        }
    }
    if !permit.sees(None) {
        view.users
            .retain(|name| state.find_service(name).is_ok_and(|it| it.spec.name == *name && permit.sees_service(it)));
    }
    if !permit.rights.is_admin() && !permit.sees_values(rules::stack_of_volume(state, &view.name)) {
        let backups = view.settings.iter_mut().chain(&mut view.own_settings).filter_map(|it| it.backup.as_mut());
        for hook in backups.flat_map(|backup| backup.before.iter_mut().chain(&mut backup.after)) {
            hook.command = vec![HIDDEN.to_owned()];
        }
    }
    view
}

impl ControlService {
    pub(in crate::control) fn call(&self, permit: &Permit) -> Call {
        Call { now: self.core.consensus.now(), wall: self.core.consensus.wall(), node: permit.node }
    }

    /// Asks one node, or all, for the volumes with these names; no names = all volumes.
    pub(in crate::control) async fn ask_nodes(
        &self,
        state: &State,
        only: Option<NodeId>,
        names: Vec<String>,
        measures: bool,
    ) -> Seen {
        let order = pb::ListVolumesOrder { names, measure_ms: if measures { MEASURE_MS } else { 0 } };
        let nodes: Vec<&Node> =
            state.nodes().map(AsRef::as_ref).filter(|node| only.is_none_or(|id| id == node.id)).collect();
        let answers = join_all(nodes.iter().map(|node| self.ask_node(node, &order)).collect::<Vec<_>>()).await;
        let mut seen = Seen::default();
        for (node, answer) in nodes.into_iter().zip(answers) {
            match answer {
                Ok(volumes) => {
                    for volume in volumes {
                        seen.folders.entry(volume.name.clone()).or_default().insert(node.id, volume);
                    }
                }
                Err(why) => {
                    seen.silent.insert(node.id, why);
                }
            }
        }
        seen
    }

    async fn ask_node(&self, node: &Node, order: &pb::ListVolumesOrder) -> Result<Vec<pb::NodeVolume>, String> {
        if node.is_lost() {
            return Err("it is down".into());
        }
        let asked = order_node(&self.core, &self.peers, node.id, What::ListVolumes(order.clone()));
        let answer = tokio::time::timeout(Duration::from_millis(order.measure_ms + ANSWER_MS), asked).await;
        let bytes = answer.map_err(|_| "it does not answer".to_owned())??;
        pb::NodeVolumes::decode(&bytes[..]).map(|list| list.volumes).map_err(|error| error.to_string())
    }

    pub(super) async fn volumes(
        &self,
        request: Request<pb::ListClusterVolumesRequest>,
    ) -> Result<pb::VolumeViewList, Status> {
        let permit = self.permit(&request, "ListClusterVolumes")?;
        let mut state = self.read().await?.state;
        let mut seen = Seen::default();
        if !request.into_inner().skips_nodes {
            seen = self.ask_nodes(&state, None, Vec::new(), true).await;
            state = self.core.consensus.local().state;
        }
        let all = views::all(&state, &seen, self.call(&permit)).into_iter();
        let own = all.filter(|view| permit.sees_volume(&state, &view.name));
        Ok(pb::VolumeViewList {
            volumes: own.map(|view| shown(&permit, &state, view)).collect(),
            warnings: seen.warnings(&state),
        })
    }

    pub(super) async fn volume(&self, request: Request<pb::Ref>) -> Result<pb::VolumeView, Status> {
        let permit = self.permit(&request, "GetClusterVolume")?;
        let state = self.read().await?.state;
        let (name, call) = (request.into_inner().name, self.call(&permit));
        if !permit.sees_volume(&state, &name) {
            // A name that nothing uses gets the same answer.
            return Ok(views::one(&State::empty(), &name, call));
        }
        Ok(shown(&permit, &state, views::one(&state, &name, call)))
    }

    pub(super) async fn drain_plan(&self, request: Request<pb::DrainRequest>) -> Result<pb::DrainPlan, Status> {
        let permit = self.permit(&request, "PlanDrain")?;
        let (request, state) = (request.into_inner(), self.read().await?.state);
        let node = node_named(&state, &request.node, permit.node)?.id;
        let outlook = drain::outlook(&state, node);
        let mut seen = Seen::default();
        if request.measures && !outlook.is_empty() {
            let names = outlook.iter().flat_map(|one| one.volumes.clone()).collect();
            seen = self.ask_nodes(&state, Some(node), names, true).await;
        }
        let groups = outlook.into_iter().map(|one| views::drained(&state, one, node, &seen)).collect();
        let plan = pb::DrainPlan { groups, warnings: seen.warnings(&state), tasks: Vec::new() };
        match request.places_tasks {
            true => crate::control::preview::with_tasks(plan, &state, node, self.core.consensus.now()).await,
            false => Ok(plan),
        }
    }

    /// Asks the nodes and the repository what the plan for a request must know; `None` = the state has all of it.
    pub(in crate::control) async fn survey(
        &self,
        state: &State,
        request: &pb::ChangeVolumeRequest,
        caller: NodeId,
    ) -> Result<Option<Seen>, Status> {
        let (backup, newer_backup) = self.backup_to_restore(state, request, caller).await?.unzip();
        let seen = match requests::question(state, request) {
            Some((names, node)) => self.ask_nodes(state, node, names, false).await,
            None if backup.is_some() => Seen::default(),
            None => return Ok(None),
        };
        Ok(Some(Seen { backup, newer_backup: newer_backup.flatten(), ..seen }))
    }

    pub(super) async fn alter_volume(
        &self,
        request: Request<pb::ChangeVolumeRequest>,
    ) -> Result<pb::VolumeAnswer, Status> {
        let permit = match request.get_ref().is_dry_run {
            true => self.permit(&request, "ChangeVolume")?,
            false => self.permit_change(&request, "ChangeVolume")?,
        };
        let request = request.into_inner();
        let ask = |permit| Ask::new(permit, "ChangeVolume", &request);
        let mut state = self.read().await?.state;
        let seen = self.survey(&state, &request, permit.node).await?;
        if seen.is_some() {
            state = self.read().await?.state;
        }
        let seen = seen.unwrap_or_default();
        let new_group = GroupId(self.core.consensus.environment().random());
        let wish = Wish { request: &request, seen: &seen, call: self.call(&permit), new_group };
        let plan = |state: &State| found(state, requests::plan(state, wish));
        let Plan { adoption, change, answer } = match plan(&state) {
            Ok(plan) if request.is_dry_run => return Ok(plan.answer),
            Err(error) if request.is_dry_run => return Err(error),
            Ok(plan) => plan,
            // If an earlier attempt of this request has made the change, the client gets that result instead.
            Err(error) => return self.change(ask(permit), |_| Err(error)).await.map(|_| pb::VolumeAnswer::default()),
        };
        drop(state);
        let Some(change) = change else { return Ok(answer) };
        let Some(adoption) = adoption else {
            return self.change(ask(permit), |_| Ok(Body::Volume(Box::new(change)))).await.map(|_| answer);
        };
        // Only the last entry carries the request's id. A repeated request finds the record, and continues from there.
        let unnamed = Permit { request: RequestId::default(), ..permit.clone() };
        self.change(ask(unnamed), |_| Ok(Body::Volume(Box::new(adoption)))).await?;
        let decide = |state: &State| match plan(state)? {
            Plan { adoption: None, change: Some(change), .. } => Ok(Body::Volume(Box::new(change))),
            _ => Err(refuse(Refusal::Stale {
                kind: "volume".into(),
                name: request.name.clone(),
                at: state.index(),
                from: 0,
            })),
        };
        self.change(ask(permit), decide).await.map(|_| answer)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_error_of_a_volumes_task_has_neither_options_nor_other_stacks() {
        let lab = crate::control::access::visible::tests::with_log_option();
        let (users, start_error) = (vec!["shop_web".into()], "bad tag planted".into());
        let view = pb::VolumeView { users, start_error, ..pb::VolumeView::default() };
        for (grant, error) in [("admin", "bad tag planted"), ("viewer:shop", "bad tag <hidden>"), ("viewer:blog", "")] {
            assert_eq!(shown(&Permit::with(&[grant]), &lab.state, view.clone()).start_error, error);
        }
    }
}
