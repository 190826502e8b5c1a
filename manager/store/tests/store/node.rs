//! Tests for nodes, raft membership, the cluster object, repeated requests and cluster time.

use crate::common;
use crate::common::{Cell, MANAGER, description, init_body, spec, spec_on};
use rswarm_store::{Changed, State};
use rswarm_types::cluster::{JoinTokens, UnlockKey};
use rswarm_types::command::{Answer, Body, Caller};
use rswarm_types::limits::FEATURE_LEVEL;
use rswarm_types::node::{NodeDescription, NodeState};
use rswarm_types::spec::{Availability, ClusterSpec, NodeSpec, Role};
use rswarm_types::task_state::TaskState;
use rswarm_types::{MemberId, NodeId, Refusal, RequestId, TimestampMs};

fn admit(node: u128, key: u8, role: Role) -> Body {
    Body::Admit { node: NodeId(node), role, key_hash: [key; 32], address: None, availability: Availability::Active }
}

#[test]
fn a_key_admitted_twice_is_one_node_within_an_hour() {
    let mut cell = Cell::new();
    assert_eq!(cell.run(admit(2, 9, Role::Worker)), Ok(Answer::Node(NodeId(2))));
    assert_eq!(cell.run(admit(3, 9, Role::Worker)), Ok(Answer::Node(NodeId(2))));
    let text = cell.refused(admit(3, 9, Role::Manager));
    assert!(text.contains("joined with this key as a worker"), "{text}");
    cell.at += 3_600_001;
    let text = cell.refused(admit(3, 9, Role::Worker));
    assert!(text.contains("more than an hour ago"), "{text}");
    assert_eq!(cell.state.nodes().count(), 2);
}

#[test]
fn node_numbers_increase_and_are_reused_only_after_an_hour() {
    let mut cell = Cell::new();
    let number = |cell: &Cell, id| cell.state.node(NodeId(id)).expect("it exists").number;
    cell.worker(2);
    cell.worker(3);
    assert_eq!((number(&cell, 1), number(&cell, 2), number(&cell, 3)), (1, 2, 3));
    cell.run(Body::RemoveNode { node: NodeId(2), force: true }).expect("a worker");
    cell.worker(4);
    assert_eq!(number(&cell, 4), 4);
    let mut early = cell.state.clone();
    let mut command = cell.command(Body::Tick);
    command.at = TimestampMs(cell.at + 3_600_000);
    early.apply(early.index() + 1, &command, [0; 32]).result.expect("a tick");
    assert_eq!(early.records().filter(|r| matches!(r, rswarm_types::command::Record::Retired(_))).count(), 0);
    assert_eq!(cell.state.records().filter(|r| matches!(r, rswarm_types::command::Record::Retired(_))).count(), 1);
}

#[test]
fn the_heartbeat_period_grows_with_the_cluster() {
    for (setting_ms, nodes, period_ms) in [
        (None, 500, 500),
        (None, 501, 1_000),
        (None, 1_001, 1_500),
        (Some(1_200), 501, 1_200),
        (Some(1_200), 1_001, 1_500),
    ] {
        let heartbeat = setting_ms.map(std::time::Duration::from_millis);
        let init = init_body(ClusterSpec { heartbeat, ..ClusterSpec::default() });
        let joins = (2..=nodes).map(|n: u128| {
            let mut key_hash = [0xff; 32];
            key_hash[..16].copy_from_slice(&n.to_be_bytes());
            let availability = Availability::Active;
            Body::Admit { node: NodeId(n), role: Role::Worker, key_hash, address: None, availability }
        });
        let (cell, mut state) = (Cell::new(), State::empty());
        for body in [init].into_iter().chain(joins) {
            state.apply(state.index() + 1, &cell.command(body), [0; 32]).result.expect("accepted");
        }
        let found = (state.heartbeat_period().as_millis(), state.patience(3_000).as_millis());
        assert_eq!(found, (period_ms, 6 * period_ms), "{nodes} nodes");
    }
}

#[test]
fn running_out_of_node_numbers_is_reported_with_the_reason() {
    let mut cell = Cell::new();
    // Call `apply` directly to use up all numbers: the audit after each `Cell::run` would take too long.
    for n in 2..=65_535u128 {
        let mut key_hash = [0xff; 32];
        key_hash[..16].copy_from_slice(&n.to_be_bytes());
        let body = Body::Admit {
            node: NodeId(n),
            role: Role::Worker,
            key_hash,
            address: None,
            availability: Availability::Active,
        };
        let command = cell.command(body);
        let applied = cell.state.apply(cell.state.index() + 1, &command, [0; 32]);
        assert!(applied.result.is_ok(), "{n}: {:?}", applied.result);
    }
    let command = cell.command(admit(70_000, 3, Role::Worker));
    let refusal = cell.state.apply(cell.state.index() + 1, &command, [0; 32]).result.expect_err("full");
    assert_eq!(
        refusal.to_string(),
        "no node number is free: 65535 are in use, and 0 stay reserved for an hour after node rm"
    );
    assert!(cell.state.ingress_network().expect("there").blocks.len() > 200, "the ingress network grew");
}

#[test]
fn a_node_is_removed_when_down_or_by_force_and_never_a_manager() {
    let mut cell = Cell::new();
    let node = cell.worker(2);
    let text = cell.refused(Body::RemoveNode { node, force: false });
    assert!(text.starts_with("node n2 is ready and not down"), "{text}");
    cell.down(node);
    cell.run(Body::RemoveNode { node, force: false }).expect("it is down");
    for force in [false, true] {
        let text = cell.refused(Body::RemoveNode { node: MANAGER, force });
        assert!(text.contains("is a cluster manager"), "{text}");
    }
}

#[test]
fn a_removed_node_orphans_its_tasks_and_frees_their_addresses() {
    let mut cell = Cell::new();
    let node = cell.worker(2);
    let web = cell.network(10, "web");
    let service = cell.service(50, spec_on("api", &["web"]));
    let running = cell.assigned(100, service, 1, node);
    cell.report(running, TaskState::Running, false);
    let failed = cell.assigned(101, service, 2, node);
    cell.report(failed, TaskState::Failed, false);
    assert_eq!(cell.state.addresses(web).count(), 4);
    cell.run(Body::RemoveNode { node, force: true }).expect("a worker");
    assert_eq!(cell.task(running).status.state, TaskState::Orphaned);
    assert_eq!(cell.task(failed).status.state, TaskState::Failed, "what the agent said stays");
    assert_eq!(cell.state.addresses(web).count(), 2, "gateway and VIP");
    assert!(cell.changed.task_services.contains(&service) && cell.changed.task_nodes.contains(&node));
}

#[test]
fn the_last_manager_is_never_demoted() {
    let mut cell = Cell::new();
    let node = cell.state.node(MANAGER).expect("it exists").clone();
    let spec = NodeSpec { role: Role::Worker, ..node.spec.clone() };
    let text = cell.refused(Body::UpdateNode { node: MANAGER, version: node.meta.version, spec });
    assert!(text.contains("is the last manager"), "{text}");
    let demote = Body::SetMembership { node: MANAGER, role: Role::Worker, member: MemberId(0), is_voter: false };
    let text = cell.refused(demote.clone());
    assert!(text.contains("is the last manager"), "{text}");

    let other = cell.worker(2);
    let taken = Body::SetMembership { node: other, role: Role::Manager, member: MemberId(11), is_voter: false };
    let text = cell.refused(taken);
    assert!(text.contains("member id b belongs to node"), "{text}");
    cell.run(Body::SetMembership { node: other, role: Role::Manager, member: MemberId(12), is_voter: true })
        .expect("a free id");
    // A manager without a vote cannot lead the cluster alone.
    let waiting = cell.worker(3);
    let promoted = |cell: &Cell, id| {
        let node = cell.state.node(id).expect("it exists").clone();
        Body::UpdateNode {
            node: id,
            version: node.meta.version,
            spec: NodeSpec { role: Role::Manager, ..node.spec.clone() },
        }
    };
    cell.run(promoted(&cell, waiting)).expect("promoted");
    let node = cell.state.node(MANAGER).expect("it exists").clone();
    let spec = NodeSpec { role: Role::Worker, ..node.spec.clone() };
    let leaves = Body::UpdateNode { node: MANAGER, version: node.meta.version, spec };
    assert!(cell.refused(leaves.clone()).contains("is the last manager"));
    cell.run(promoted(&cell, other)).expect("promoted");
    cell.run(leaves).expect("the other has a vote");
    cell.run(demote).expect("another manager is there");
}

#[test]
fn a_state_change_for_an_older_session_is_ignored_and_the_grace_period_is_stored() {
    let mut cell = Cell::new();
    let node = cell.worker(2);
    let old = cell.state.node(node).expect("it exists").session_epoch;
    let version = cell.state.node(node).expect("it exists").meta.version;
    cell.session(node, vec![]);
    let set = |epoch, state, grace| Body::SetNodeState {
        node,
        epoch,
        state,
        message: "m".into(),
        grace_until: TimestampMs(grace),
        is_awaited: false,
        is_left_behind: false,
    };
    cell.run(set(old, NodeState::Down, 0)).expect("accepted");
    assert_eq!(cell.state.node(node).expect("it exists").status.state, NodeState::Ready);
    let epoch = cell.state.node(node).expect("it exists").session_epoch;
    let until = cell.at + 30_000;
    cell.run(set(epoch, NodeState::Unknown, until)).expect("accepted");
    let status = cell.state.node(node).expect("it exists").status.clone();
    assert_eq!((status.grace_until.0, status.grace_at.0, status.since.0), (until, cell.at, cell.at));
    cell.session(node, vec![]);
    let record = cell.state.node(node).expect("it exists");
    assert_eq!((record.status.grace_until.0, record.status.grace_at.0 > 0), (0, true));
    assert_eq!(record.meta.version, version, "health and sessions are not versions");
}

#[test]
fn only_a_raft_member_can_be_marked_as_having_lost_its_log() {
    let mut cell = Cell::new();
    for (node, is_lost) in [(MANAGER, true), (cell.worker(2), false)] {
        let (boot_id, description) = ("boot".to_owned(), Box::new(description("n")));
        let body = Body::OpenSession { node, boot_id, description, address: None, raft_lost: true, sandboxes: vec![] };
        cell.run(body).expect("accepted");
        assert_eq!(cell.state.node(node).expect("it exists").membership.raft_lost, is_lost);
    }
}

#[test]
fn nodes_are_found_by_hostname_and_duplicates_are_distinguished() {
    let mut cell = Cell::new();
    let two = cell.worker(2);
    assert_eq!(cell.state.find_node("n2").map(|n| n.id), Ok(two));
    let three = cell.worker(3);
    cell.run(Body::DescribeNode { node: three, description: Box::new(description("n2")) }).expect("accepted");
    let text = cell.state.find_node("n2").expect_err("two").to_string();
    assert!(text.contains("ambiguous: 2 match"), "{text}");
    assert_eq!(cell.state.find_node(&three.to_string()).map(|n| n.id), Ok(three));
}

#[test]
fn a_repeated_request_gets_the_same_answer_and_another_body_is_refused() {
    let mut cell = Cell::new();
    let body = Body::CreateService { id: 50.into_id(), spec: spec("web").into(), auth: Default::default() };
    let mut command = cell.command(body);
    command.request = RequestId(5);
    let first = cell.run_command(&command, [1; 32]);
    assert!(first.is_ok());
    assert_eq!(cell.run_command(&command, [1; 32]), first);
    assert_eq!(cell.state.services().count(), 1);
    let other = cell.run_command(&command, [2; 32]).expect_err("another body").to_string();
    assert!(other.contains("was already used for a different request"), "{other}");
    command.caller = Caller { node: NodeId(99), role: Role::Worker };
    let text = cell.run_command(&command, [1; 32]).expect_err("another caller, the name is taken").to_string();
    assert!(text.contains("already in use"), "{text}");
    assert_eq!(cell.run_command(&command, [1; 32]).expect_err("remembered").to_string(), text);
}

trait IntoId {
    fn into_id(self) -> rswarm_types::ServiceId;
}

impl IntoId for u128 {
    fn into_id(self) -> rswarm_types::ServiceId {
        rswarm_types::ServiceId(self)
    }
}

#[test]
fn requests_are_kept_thirty_seconds_and_never_fewer_than_ten_thousand() {
    let mut cell = Cell::new();
    let request = |cell: &mut Cell, n: u128, at: u64| {
        let mut command = cell.command(Body::Tick);
        command.request = RequestId(n);
        command.at = TimestampMs(at);
        cell.state.apply(cell.state.index() + 1, &command, [0; 32]).result.expect("a tick");
    };
    let kept =
        |cell: &Cell| cell.state.records().filter(|r| matches!(r, rswarm_types::command::Record::Request(_))).count();
    let start = cell.at;
    for n in 1..=10_010 {
        request(&mut cell, n, start);
    }
    assert_eq!(kept(&cell), 10_010, "younger than 30 s");
    request(&mut cell, 20_000, start + 1_000_000);
    assert_eq!(kept(&cell), 10_001, "old ones go down to ten thousand");
    assert!(cell.state.audit().is_empty());
}

#[test]
fn time_never_goes_back_and_an_unknown_level_is_refused() {
    let mut cell = Cell::new();
    let mut command = cell.command(Body::Tick);
    command.at = TimestampMs(5);
    let text = cell.run_command(&command, [0; 32]).expect_err("time would go back").to_string();
    assert_eq!(text, "command rejected: its time (5 ms) is before the cluster's time (1001 ms)");
    assert_eq!(cell.state.now(), TimestampMs(1_001));
    command.at = TimestampMs(2_000);
    command.needs_level = FEATURE_LEVEL + 1;
    let text = cell.run_command(&command, [0; 32]).expect_err("too new").to_string();
    let wanted =
        format!("this command needs feature level {}, but the cluster is at {FEATURE_LEVEL}", FEATURE_LEVEL + 1);
    assert!(text.starts_with(&wanted), "{text}");
}

#[test]
fn init_must_be_the_first_command_and_runs_only_once() {
    let mut state = State::empty();
    let cell = Cell::new();
    let refusal = state.apply(1, &cell.command(admit(2, 2, Role::Worker)), [0; 32]).result.expect_err("no cluster");
    assert!(refusal.to_string().contains("rswarm init"));
    let mut cell = cell;
    let text = cell.refused(common::init_body(ClusterSpec::default()));
    assert!(text.starts_with("this manager already belongs to cluster"), "{text}");
}

#[test]
fn tokens_rotate_separately_and_settings_fixed_by_init_cannot_change() {
    let mut cell = Cell::new();
    let tokens = JoinTokens { worker: "w2".into(), manager: "m2".into() };
    let answer = cell.run(Body::RotateTokens { tokens, worker: true, manager: false });
    assert_eq!(answer, Ok(Answer::Tokens(JoinTokens { worker: "w2".into(), manager: "m".into() })));
    let cluster = cell.state.cluster().expect("there").clone();
    let spec = ClusterSpec { subnet_bits: 20, ..cluster.spec.clone() };
    let text = cell.refused(Body::UpdateCluster { version: cluster.meta.version, spec, unlock_key: None });
    assert!(text.contains("fixed at init"), "{text}");
    let spec = ClusterSpec { task_history_limit: 1, ..cluster.spec.clone() };
    cell.run(Body::UpdateCluster { version: cluster.meta.version, spec: spec.clone(), unlock_key: None })
        .expect("accepted");
    let stale = cell.run(Body::UpdateCluster { version: cluster.meta.version, spec, unlock_key: None });
    assert!(matches!(stale, Err(Refusal::Stale { .. })), "{stale:?}");
}

#[test]
fn there_is_an_unlock_key_as_long_as_managers_are_locked() {
    let mut cell = Cell::new();
    let (first, second) = (UnlockKey([1; 32]), UnlockKey([2; 32]));
    let update = |cell: &mut Cell, autolock, unlock_key| {
        let cluster = cell.state.cluster().expect("there").clone();
        let spec = ClusterSpec { autolock, ..cluster.spec.clone() };
        cell.run(Body::UpdateCluster { version: cluster.meta.version, spec, unlock_key }).map(drop)
    };
    let key = |cell: &Cell| cell.state.cluster().and_then(|cluster| cluster.unlock_key);
    let refused = update(&mut cell, true, None).expect_err("there is no key").to_string();
    assert!(refused.contains("with an unlock key"), "{refused}");
    for (autolock, given, now) in [
        (true, Some(first), Some(first)),
        (true, None, Some(first)),
        (true, Some(second), Some(second)),
        (false, Some(first), None),
        (false, None, None),
    ] {
        update(&mut cell, autolock, given).expect("accepted");
        assert_eq!(key(&cell), now);
    }
}

#[test]
fn fields_unknown_to_the_first_release_are_omitted_while_its_managers_may_exist() {
    for (level, is_known) in [(1, false), (2, true)] {
        let mut cell = Cell { state: State::empty(), at: 1_000, changed: Changed::default() };
        let mut init = init_body(ClusterSpec::default());
        if let Body::Init { cluster, .. } = &mut init {
            cluster.feature_level = level;
        }
        cell.run(init).expect("a first entry");
        let says = NodeDescription { is_leaving: true, manager_trouble: "no room".into(), ..description("n1") };
        cell.run(Body::DescribeNode { node: MANAGER, description: Box::new(says) }).expect("described");
        let known = &cell.state.node(MANAGER).expect("there").description;
        assert_eq!((known.is_leaving, known.manager_trouble.is_empty()), (is_known, !is_known), "level {level}");
    }
}

#[test]
fn the_level_rises_once_every_node_knows_it_and_then_older_builds_are_refused() {
    let mut cell = Cell::new();
    cell.run(admit(2, 2, Role::Worker)).expect("admitted");
    let open = |level| Body::OpenSession {
        node: NodeId(2),
        boot_id: "boot".into(),
        description: Box::new(NodeDescription { feature_range: (1, level), ..description("n2") }),
        address: None,
        raft_lost: false,
        sandboxes: Vec::new(),
    };
    let next = FEATURE_LEVEL + 1;
    cell.run(open(FEATURE_LEVEL)).expect("new enough");
    let text = cell.refused(Body::RaiseLevel { level: next, open_names: Vec::new(), is_jump: false });
    assert!(text.contains("on every node (feature level") && text.contains("n2 runs"), "{text}");
    assert_eq!(cell.state.level(), FEATURE_LEVEL);
    cell.run(open(next)).expect("upgraded");
    cell.run(Body::RaiseLevel { level: next, open_names: Vec::new(), is_jump: false }).expect("every node knows it");
    cell.run(Body::RaiseLevel { level: 1, open_names: Vec::new(), is_jump: false }).expect("changes nothing");
    assert_eq!(cell.state.level(), next, "it never sinks");
    let text = cell.refused(open(FEATURE_LEVEL));
    assert!(text.contains("install rswarm"), "{text}");
}

#[test]
fn an_upgraded_cluster_awaits_its_tunnels_unless_an_admin_has_turned_encryption_off() {
    let level = rswarm_types::level::SAFE_DEFAULTS_LEVEL;
    for was_on in [false, true] {
        let mut spec = ClusterSpec::default();
        spec.traffic.encrypts_public = was_on;
        let mut init = init_body(spec);
        if let Body::Init { cluster, .. } = &mut init {
            cluster.feature_level = level - 1;
        }
        let mut cell = Cell { state: State::empty(), at: 1_000, changed: Changed::default() };
        cell.run(init).unwrap();
        let version = cell.state.cluster().unwrap().meta.version;
        let mut off = cell.command(Body::UpdateCluster { version, spec: ClusterSpec::default(), unlock_key: None });
        off.author = Some(Default::default());
        cell.run_command(&off, [0; 32]).unwrap();
        assert!(!cell.state.tries_tunnels());
        cell.run(Body::RaiseLevel { level, open_names: Vec::new(), is_jump: false }).unwrap();
        assert_eq!(cell.state.tries_tunnels(), !was_on);
    }
}
