//! Adds the samples of the nodes. Pure.

use std::collections::{BTreeMap, BTreeSet};

use rswarm_api::{Wire, pb};
use rswarm_store::State;
use rswarm_types::load::{BUCKET_LIMITS_MS, BUCKETS, LoadQuestion};
use rswarm_types::node::{Node, NodeState};
use rswarm_types::sort::{CollectExt, SortExt};
use rswarm_types::{ServiceId, TaskId, TimestampMs};

use super::{Answers, TaskLoads};

/// Returns the load of these nodes. `wall` is the time of the question.
pub fn load(state: &State, question: &LoadQuestion, wall: TimestampMs, nodes: &[&Node], answers: &Answers) -> pb::Load {
    let (step_ms, steps) = (question.step_ms(), u64::from(question.steps));
    let mut load = pb::Load {
        start: (wall.0 / step_ms).saturating_sub(steps) * step_ms,
        step_ms,
        points: vec![pb::LoadPoint::default(); question.steps as usize],
        bucket_limits_ms: BUCKET_LIMITS_MS.to_vec(),
        ..pb::Load::default()
    };
    let wanted: BTreeSet<ServiceId> = question.services.iter().copied().collect_tree();
    let is_wanted = |id: &ServiceId| (question.is_of_all || wanted.contains(id)) && state.service(*id).is_some();
    let mut services: BTreeMap<ServiceId, pb::ServiceLoad> = BTreeMap::new();
    for node in nodes {
        let Some(samples) = answers.get(&node.id) else {
            load.missing.push(node.display_name());
            continue;
        };
        if samples.complete_steps < steps {
            load.partial.push(node.display_name());
        }
        load.points.iter_mut().rev().zip(&samples.points).for_each(|(sum, point)| add(sum, point));
        load.nodes.extend(samples.load.clone().map(|own| pb::NodeLoad { cpus: plausible(own.cpus), ..own }));
        for own in &samples.services {
            let Some(id) = ServiceId::from_pb(own.service.clone()).ok().filter(is_wanted) else { continue };
            let sum = services.entry(id).or_default();
            sum.service = id.to_pb();
            sum.task_memory_max = sum.task_memory_max.max(own.task_memory_max);
            if let Some(point) = &own.point {
                add(sum.point.get_or_insert_default(), point);
            }
        }
    }
    load.services = services.into_values().collect();
    load.missing.order();
    load.partial.order();
    load
}

/// Returns the latest step of the tasks of the selected services.
pub fn tasks(state: &State, question: &LoadQuestion, answers: &Answers) -> TaskLoads {
    let is_missing = |node: &Node| answers.get(&node.id).is_none_or(|samples| samples.complete_steps == 0);
    let missing = state.nodes().filter(|node| node.status.state == NodeState::Ready && is_missing(node));
    let mut loads = TaskLoads { tasks: BTreeMap::new(), missing: missing.map(|node| node.id).collect() };
    for (node, samples) in answers {
        for own in &samples.tasks {
            let task = TaskId::from_pb(own.task.clone()).ok().and_then(|id| state.task(id));
            let Some(task) = task.filter(|task| question.services.contains(&task.service)) else { continue };
            let sum = loads.tasks.entry(task.id).or_default();
            (sum.task, sum.service) = (task.id.to_pb(), task.service.to_pb());
            if task.node == Some(*node) {
                (sum.cpus, sum.memory) = (own.cpus.map(plausible), own.memory);
            }
            sum.requests = sum.requests.saturating_add(own.requests);
            sum.errors = sum.errors.saturating_add(own.errors);
            sum.unanswered = sum.unanswered.saturating_add(own.unanswered);
            sum.open = sum.open.saturating_add(own.open);
        }
    }
    loads
}

fn add(sum: &mut pb::LoadPoint, point: &pb::LoadPoint) {
    if !point.is_known {
        return;
    }
    sum.is_known = true;
    sum.cpus += plausible(point.cpus);
    sum.memory = sum.memory.saturating_add(point.memory);
    sum.requests = sum.requests.saturating_add(point.requests);
    sum.errors = sum.errors.saturating_add(point.errors);
    sum.buckets.resize(BUCKETS, 0);
    sum.buckets.iter_mut().zip(&point.buckets).for_each(|(sum, more)| *sum = sum.saturating_add(*more));
}

/// Ignores a number of processors that no host has. A single NaN would spoil the sum of all nodes.
fn plausible(cpus: f32) -> f32 {
    if (0.0..1e6).contains(&cpus) { cpus } else { 0.0 }
}

#[cfg(test)]
mod tests {
    use rswarm_types::NodeId;

    use super::*;
    use crate::harness::{Lab, MANAGER, replicated};

    fn point(cpus: f32, requests: u32) -> pb::LoadPoint {
        pb::LoadPoint { is_known: true, cpus, memory: 5, requests: requests.into(), errors: 1, buckets: vec![requests] }
    }

    fn samples(points: Vec<pb::LoadPoint>, services: &[(u128, u64)]) -> pb::NodeSamples {
        let service = |&(id, task_memory_max): &(u128, u64)| pb::ServiceLoad {
            service: ServiceId(id).to_pb(),
            point: Some(point(1.0, 2)),
            task_memory_max,
        };
        pb::NodeSamples {
            load: Some(pb::NodeLoad::default()),
            complete_steps: points.len() as u64,
            points,
            services: services.iter().map(service).collect(),
            ..pb::NodeSamples::default()
        }
    }

    #[test]
    fn points_are_added_from_the_newest_one_back_and_incomplete_nodes_are_named() {
        let lab = Lab::new(2);
        let nodes: Vec<&Node> = lab.state.nodes().map(AsRef::as_ref).collect();
        let long = vec![point(1.0, 1), pb::LoadPoint::default(), point(3.0, 3), point(9.0, 9)];
        let answers: Answers =
            [(NodeId(2), samples(long, &[])), (NodeId(3), samples(vec![point(f32::NAN, 4)], &[]))].into();
        let question = LoadQuestion { steps: 3, ..LoadQuestion::default() };
        let sum = load(&lab.state, &question, TimestampMs(127_000), &nodes, &answers);
        assert_eq!((sum.start, sum.step_ms, sum.nodes.len()), (90_000, 10_000, 2));
        let points: Vec<_> = sum.points.iter().map(|point| (point.is_known, point.cpus, point.requests)).collect();
        assert_eq!(points, [(true, 3.0, 3), (false, 0.0, 0), (true, 1.0, 5)]);
        assert_eq!(sum.points[2].buckets, [5, 0, 0, 0, 0, 0, 0, 0, 0, 0]);
        assert_eq!(sum.missing, [lab.node(MANAGER).display_name()]);
        assert_eq!(sum.partial, [lab.node(NodeId(3)).display_name()]);
    }

    #[test]
    fn only_selected_services_that_exist_have_latest_values() {
        let mut lab = Lab::new(2);
        lab.create(50, replicated("web", 0));
        lab.create(51, replicated("other", 0));
        let nodes: Vec<&Node> = lab.state.nodes().map(AsRef::as_ref).collect();
        let answers: Answers = [
            (NodeId(2), samples(Vec::new(), &[(50, 7), (51, 1), (52, 1)])),
            (NodeId(3), samples(Vec::new(), &[(50, 3)])),
        ]
        .into();
        let question = LoadQuestion { services: vec![ServiceId(50), ServiceId(52)], ..LoadQuestion::default() };
        let services = load(&lab.state, &question, TimestampMs(0), &nodes, &answers).services;
        let found: Vec<_> = services.iter().map(|it| (it.point.as_ref().unwrap().cpus, it.task_memory_max)).collect();
        assert_eq!(found, [(2.0, 7)]);
    }

    #[test]
    fn a_task_has_the_processor_time_from_its_node_and_the_requests_of_all_edges() {
        let mut lab = Lab::new(2);
        let web = lab.create(50, replicated("web", 1));
        lab.settle();
        let task = lab.running(web).remove(0);
        let answer = |id: u128| {
            let cpus = Some(if task.node == Some(NodeId(id)) { 0.5 } else { 9.0 });
            let own =
                pb::TaskLoad { task: task.id.to_pb(), cpus, requests: 4, errors: 1, open: 3, ..Default::default() };
            (NodeId(id), pb::NodeSamples { tasks: vec![own], complete_steps: 1, ..pb::NodeSamples::default() })
        };
        let question = LoadQuestion { services: vec![web], ..LoadQuestion::default() };
        let loads = tasks(&lab.state, &question, &Answers::from([1, 2, 3].map(answer)));
        let sum = &loads.tasks[&task.id];
        assert_eq!((sum.cpus, sum.requests, sum.errors, sum.open), (Some(0.5), 12, 3, 9));
        assert!(loads.missing.is_empty());
        assert_eq!(tasks(&lab.state, &question, &Answers::from([1, 2].map(answer))).missing, [NodeId(3)]);
    }
}
