//! Random tests: after any sequence of events, the cluster returns to its desired state.

use std::collections::BTreeSet;
use std::time::Duration;

use proptest::prelude::*;
use rswarm_types::spec::{Availability, FailureAction, ServiceMode, ServiceSpec, UpdateConfig, UpdateOrder};
use rswarm_types::task::Slot;
use rswarm_types::task_state::TaskState;
use rswarm_types::{NodeId, ServiceId};

use crate::harness::{Fate, Lab, database, global, replicated};

pub(crate) const NODES: u128 = 4;
pub(crate) const WEB: ServiceId = ServiceId(50);
pub(crate) const AGENT: ServiceId = ServiceId(51);
pub(crate) const DB: ServiceId = ServiceId(53);
const JOB: ServiceId = ServiceId(54);

#[derive(Clone, Copy, Debug)]
pub(crate) enum Step {
    Pass,
    Agents,
    Wait(u64),
    Scale(u64),
    Update(bool, FailureAction),
    Rollback,
    Lose(u128),
    Connect(u128),
    Avail(u128, Availability),
    Label(u128, bool),
    Constrain(bool),
    Crash(u8),
    NewLeader,
    Batch(usize),
}

pub(crate) fn step() -> impl Strategy<Value = Step> {
    let node = || 2..2 + NODES;
    let action = prop_oneof![Just(FailureAction::Pause), Just(FailureAction::Continue), Just(FailureAction::Rollback)];
    let availability = prop_oneof![Just(Availability::Active), Just(Availability::Pause), Just(Availability::Drain)];
    prop_oneof![
        8 => Just(Step::Pass),
        12 => Just(Step::Agents),
        4 => (1u64..8_000).prop_map(Step::Wait),
        1 => (0u64..7).prop_map(Step::Scale),
        1 => (any::<bool>(), action).prop_map(|(is_start_first, action)| Step::Update(is_start_first, action)),
        1 => Just(Step::Rollback),
        2 => node().prop_map(Step::Lose),
        2 => node().prop_map(Step::Connect),
        1 => (node(), availability).prop_map(|(node, availability)| Step::Avail(node, availability)),
        1 => (node(), any::<bool>()).prop_map(|(node, is_in)| Step::Label(node, is_in)),
        1 => any::<bool>().prop_map(Step::Constrain),
        2 => (0u8..5).prop_map(Step::Crash),
        1 => Just(Step::NewLeader),
        1 => prop_oneof![Just(1usize), Just(2), Just(3), Just(200)].prop_map(Step::Batch),
    ]
}

pub(crate) fn take(lab: &mut Lab, step: Step) {
    match step {
        Step::Pass => drop(lab.pass()),
        Step::Agents => drop(lab.agents()),
        Step::Wait(by) => lab.now += by,
        Step::Scale(replicas) => lab.scale(WEB, replicas),
        Step::Update(is_start_first, failure_action) => {
            let order = if is_start_first { UpdateOrder::StartFirst } else { UpdateOrder::StopFirst };
            lab.update(WEB, |spec| {
                spec.task.force_update += 1;
                // After a service has once used start-first, keep that order. The checks would otherwise reject the two
                // tasks that may still exist.
                let was = spec.update.map_or(UpdateOrder::StopFirst, |update| update.order);
                let order = order.max(was);
                spec.update = Some(UpdateConfig { order, failure_action, ..UpdateConfig::default() });
            });
            for id in [AGENT, DB].into_iter().filter(|id| lab.state.service(*id).is_some()).collect::<Vec<_>>() {
                lab.update(id, |spec| spec.task.force_update += 1);
            }
        }
        Step::Rollback => {
            // Two tasks from a start-first update may still exist when a rollback returns to stop-first, so skip that
            // case.
            let is_start_first =
                |lab: &Lab| lab.service(WEB).spec.update.is_some_and(|u| u.order == UpdateOrder::StartFirst);
            if lab.service(WEB).previous.is_some() && !is_start_first(lab) {
                lab.rollback(WEB);
            }
        }
        Step::Lose(node) => lab.lose(NodeId(node)),
        Step::Connect(node) => lab.connect(NodeId(node)),
        Step::Avail(node, availability) => lab.avail(NodeId(node), availability),
        Step::Label(node, is_in) => lab.update_node(NodeId(node), |spec| {
            spec.labels.insert("in".into(), if is_in { "yes" } else { "no" }.into());
        }),
        Step::Constrain(is_on) => lab.update(WEB, |spec| {
            let constraint = is_on.then(|| "node.labels.in != no".to_owned());
            spec.task.placement.constraints = constraint.into_iter().collect();
        }),
        Step::Crash(kind) => {
            lab.fate = Box::new(move |task| match kind {
                0 | 1 => Fate::Runs,
                2 if task.id.0 % 3 == 0 => Fate::FailsAtOnce,
                3 if task.id.0 % 3 == 0 => Fate::Ends(2_000, TaskState::Failed),
                4 if task.id.0 % 3 == 0 => Fate::Ends(9_000, TaskState::Complete),
                _ => Fate::Runs,
            });
        }
        Step::NewLeader => lab.new_leader(),
        Step::Batch(size) => lab.batch = size,
    }
}

/// Returns a cluster with one service of each kind.
pub(super) fn cluster() -> Lab {
    let mut lab = Lab::new(NODES);
    lab.create(WEB.0, replicated("web", 3));
    lab.create(AGENT.0, global("agent"));
    lab.create(DB.0, database(2));
    let mode = ServiceMode::ReplicatedJob { completions: 3, max_concurrent: 2 };
    lab.create(JOB.0, ServiceSpec { mode, ..replicated("job", 0) });
    lab
}

/// Repairs all nodes, and checks that exactly the desired tasks run.
pub(super) fn heal_and_check(lab: &mut Lab) {
    lab.fate = Box::new(|task| if task.spec.mode.is_job() { Fate::Ends(100, TaskState::Complete) } else { Fate::Runs });
    for node in 2..2 + NODES {
        lab.connect(NodeId(node));
        lab.avail(NodeId(node), Availability::Active);
        lab.update_node(NodeId(node), |spec| spec.labels.clear());
    }
    lab.run_for(Duration::from_secs(120));
    // A paused update waits for the user, so update again.
    lab.update(WEB, |_| {});
    lab.update(AGENT, |_| {});
    lab.update(DB, |_| {});
    lab.run_for(Duration::from_secs(120));
    let ServiceMode::Replicated { replicas } = lab.service(WEB).spec.mode else { panic!("it is replicated") };
    assert_eq!(lab.running(WEB).len() as u64, replicas);
    assert_eq!(lab.running_nodes(AGENT), (2..2 + NODES).collect::<Vec<_>>());
    assert_eq!(lab.running(DB).len(), 2);
    let done: BTreeSet<Slot> =
        lab.tasks(JOB).iter().filter(|t| t.status.state == TaskState::Complete).map(|t| t.slot).collect();
    assert_eq!(done.len(), 3, "the job is done");
    for id in [WEB, AGENT, DB, JOB] {
        let version = lab.service(id).spec_version;
        assert!(lab.running(id).iter().all(|task| task.spec_version == version), "no task is outdated");
        let live = lab.tasks(id).iter().filter(|task| !task.status.state.is_terminal()).count();
        assert_eq!(live, lab.running(id).len(), "nothing else runs");
    }
    lab.assert_converged();
}

proptest! {
    #![proptest_config(ProptestConfig { cases: 96, failure_persistence: None, ..ProptestConfig::default() })]

    #[test]
    fn any_random_history_converges(steps in proptest::collection::vec(step(), 1..120)) {
        let mut lab = cluster();
        for step in steps {
            take(&mut lab, step);
        }
        heal_and_check(&mut lab);
    }
}
