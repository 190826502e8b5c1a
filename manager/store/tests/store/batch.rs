//! Commands of several nodes in one log entry.

use crate::common;
use crate::common::{Cell, description, spec};
use rswarm_types::command::{Answer, Body, Command};
use rswarm_types::limits::FEATURE_LEVEL;
use rswarm_types::node::{NodeDescription, NodeState};
use rswarm_types::task::TaskStatus;
use rswarm_types::task_state::TaskState;
use rswarm_types::{NodeId, Refusal, TimestampMs};

fn open(node: NodeId, boot_id: &str, level: u32) -> Body {
    let description = Box::new(NodeDescription { feature_range: (1, level), ..description("new") });
    Body::OpenSession { node, boot_id: boot_id.into(), description, address: None, raft_lost: false, sandboxes: vec![] }
}

fn results(cell: &mut Cell, bodies: Vec<Body>) -> Vec<Result<Answer, Refusal>> {
    match cell.run(Body::Batch(bodies)) {
        Ok(Answer::Batch(results)) => results,
        other => panic!("{other:?}"),
    }
}

#[test]
fn each_body_is_applied_or_refused_by_itself() {
    let mut cell = Cell::new();
    let [opens, reports, falls, too_old] = [2, 3, 4, 5].map(|id| cell.worker(id));
    let service = cell.service(1, spec("web"));
    let task = cell.assigned(1, service, 1, reports);
    let before = cell.state.clone();
    let epoch = |node| before.node(node).expect("the node exists").session_epoch;
    let statuses = vec![(task, TaskStatus { state: TaskState::Running, ..TaskStatus::default() })];
    let (state, message, grace_until) = (NodeState::Down, String::new(), TimestampMs(0));
    let bodies = vec![
        open(NodeId(99), "boot", FEATURE_LEVEL),
        open(opens, "boot", FEATURE_LEVEL),
        open(too_old, "boot", 3),
        Body::Report { node: reports, epoch: epoch(reports), statuses },
        Body::SetNodeState {
            node: falls,
            epoch: epoch(falls),
            state,
            message,
            grace_until,
            is_awaited: false,
            is_left_behind: false,
        },
    ];
    let results = results(&mut cell, bodies);
    assert!(matches!(results[0], Err(Refusal::NotFound { .. })), "{results:?}");
    assert_eq!(results[1], Ok(Answer::Epoch(cell.state.index())));
    assert!(matches!(results[2], Err(Refusal::Unsupported(_))), "{results:?}");
    assert_eq!(results[3..], [Ok(Answer::Done), Ok(Answer::Done)]);
    assert_eq!(cell.state.node(too_old), before.node(too_old));
    assert_eq!(cell.task(task).status.state, TaskState::Running);
    assert_eq!(cell.changed.nodes, [opens, falls].into());
}

#[test]
fn two_sessions_of_a_node_never_share_an_epoch() {
    let mut cell = Cell::new();
    let node = cell.worker(2);
    let results = results(&mut cell, vec![open(node, "first", FEATURE_LEVEL), open(node, "second", FEATURE_LEVEL)]);
    assert!(matches!(results[..], [Ok(Answer::Epoch(_)), Err(Refusal::Conflict(_))]), "{results:?}");
    assert_eq!(cell.state.node(node).expect("the node exists").boot_id, "first");
}

#[test]
fn other_commands_cannot_hide_in_a_batch() {
    let mut cell = Cell::new();
    let node = cell.worker(2);
    let bodies = vec![Body::RemoveNode { node, force: true }, Body::Batch(vec![open(node, "inner", FEATURE_LEVEL)])];
    let results = results(&mut cell, bodies);
    assert!(matches!(results[..], [Err(Refusal::Unsupported(_)), Err(Refusal::Unsupported(_))]), "{results:?}");
    assert!(cell.changed.is_empty());
}

#[test]
fn a_cluster_with_older_managers_refuses_a_batch() {
    let mut cell = Cell { state: rswarm_store::State::empty(), at: 1_000, changed: Default::default() };
    let mut init = common::init_body(Default::default());
    if let Body::Init { cluster, .. } = &mut init {
        cluster.feature_level = 3;
    }
    cell.run(init).expect("a first entry is accepted");
    let body = Body::Batch(vec![open(common::MANAGER, "boot", FEATURE_LEVEL)]);
    let command = Command { needs_level: 4, ..cell.command(body) };
    assert!(matches!(cell.run_command(&command, [0; 32]), Err(Refusal::Unsupported(_))));
}
