//! Asks the nodes how many packets `allow_from` and `egress` have refused.

use std::collections::BTreeMap;
use std::time::Duration;

use futures::StreamExt as _;
use rswarm_api::pb::upkeep_order::Verb;
use rswarm_api::{Wire as _, pb};
use rswarm_store::State;
use rswarm_types::access::fields::joined;
use rswarm_types::spec::firewall::NOTHING;
use rswarm_types::task_state::TaskState;
use rswarm_types::{NodeId, ServiceId, TaskId};
use tonic::Status;

use super::tasks::selected;
use crate::control::ControlService;
use crate::control::access::authorize::Permit;

const ANSWER_TIMEOUT: Duration = Duration::from_secs(2);
const NODES_AT_ONCE: usize = 256;

impl ControlService {
    /// Returns an explanation for each list of the selected services.
    pub(super) async fn explain_refusals(
        &self,
        state: &State,
        wanted: &pb::ListTasksRequest,
        permit: &Permit,
    ) -> Result<Vec<pb::Explanation>, Status> {
        let mut running: BTreeMap<ServiceId, Vec<(TaskId, NodeId)>> = BTreeMap::new();
        for task in selected(state, wanted, permit)?.filter(|task| task.status.state == TaskState::Running) {
            let Some(spec) = state.service(task.service).map(|own| &own.spec) else { continue };
            if spec.has_firewall() || !state.egress_of(spec).is_empty() {
                running.entry(task.service).or_default().extend(task.node.map(|node| (task.id, node)));
            }
        }
        let nodes = std::collections::BTreeSet::from_iter(running.values().flatten().map(|(_, node)| *node));
        let ask = async |node: NodeId| {
            let order = pb::UpkeepOrder { verb: Verb::CountRefusals.into(), ..Default::default() };
            (node, self.order_upkeep(node, order, ANSWER_TIMEOUT).await.map(|answer| answer.refusals))
        };
        let asked = futures::stream::iter(Vec::from_iter(nodes.into_iter().map(ask))).buffer_unordered(NODES_AT_ONCE);
        let answers: BTreeMap<NodeId, Result<Vec<pb::Refusals>, String>> = asked.collect().await;
        let counts = BTreeMap::from_iter(
            answers.values().flatten().flatten().filter_map(|own| Some((TaskId::from_pb(own.task.clone()).ok()?, own))),
        );

        let mut all = Vec::new();
        for (service, tasks) in running.iter().filter_map(|(id, tasks)| Some((state.service(*id)?, tasks))) {
            let (spec, counted) =
                (&service.spec, Vec::from_iter(tasks.iter().filter_map(|(task, _)| counts.get(task))));
            let silent = tasks.len() - counted.len();
            let failure = |(_, node): &(TaskId, NodeId)| {
                Some(format!(" (node {}: {})", state.node_name(*node), answers.get(node)?.as_ref().err()?))
            };
            let why = tasks.iter().find_map(failure).unwrap_or_default();
            let explained = |key: &str, list: String, packets: u64| pb::Explanation {
                task: spec.name.clone(),
                summary: format!("has {key} {list}; refused packets: {packets}"),
                details: Vec::from_iter((silent > 0).then(|| format!("tasks that are not counted: {silent}{why}"))),
                ..Default::default()
            };
            if !spec.allow_from.is_empty() {
                let mut own =
                    explained("allow_from", joined(&spec.allow_from), counted.iter().map(|it| it.incoming).sum());
                // Deployers must not learn which services other stacks have.
                let names = spec.allow_from.iter().map(|caller| &caller.name).filter(|name| *name != NOTHING);
                let unknown = names.filter(|name| state.service_named(name).is_none_or(|it| !permit.sees_service(it)));
                own.details.extend(unknown.map(|name| format!("{name} is none of the services that you can list")));
                all.push(own);
            }
            let egress = state.egress_of(spec);
            if !egress.is_empty() {
                all.push(explained("egress", joined(&egress), counted.iter().map(|it| it.outgoing).sum()));
            }
        }
        Ok(all)
    }
}
