use std::collections::BTreeMap;

use rswarm_raft::{LogPosition, Progress, Role as RaftRole};
use rswarm_types::node::NodeDescription;
use rswarm_types::spec::Availability;

use super::*;
use crate::cluster::consensus::standings::Standings;
use crate::harness::{Lab, MANAGER};

/// Index of the last log entry.
const LAST: u64 = 426;

/// A cluster that is led by its first manager, on node 1 with the member id 11. Node n has the member id 10 + n.
struct Scene {
    lab: Lab,
    status: Status,
}

fn member(node: u128) -> RaftMember {
    RaftMember(u64::try_from(node).unwrap() + 10)
}

impl Scene {
    /// Creates a cluster with one manager and this many workers.
    fn new(workers: u128) -> Self {
        let mut lab = Lab::new(workers);
        lab.connect(MANAGER);
        let status = Status {
            member: member(1),
            term: 1,
            role: RaftRole::Leader,
            leader: Some((member(1), String::new())),
            last_log: Some(LAST),
            committed: None,
            known_commit: None,
            applied: None,
            snapshot: None,
            purged: None,
            voters: BTreeMap::from([(member(1), String::new())]),
            learners: BTreeMap::new(),
            changing: false,
            members_since: Some(400),
            contact_ms: Some(0),
            progress: BTreeMap::new(),
            fatal: None,
        };
        Self { lab, status }
    }

    /// Creates a cluster with three managers and this many workers.
    fn of_three(workers: u128) -> Self {
        let mut scene = Self::new(2 + workers);
        for node in [2, 3] {
            scene.want(node, Role::Manager);
            scene.name(node, true);
            scene.status.voters.insert(member(node), String::new());
            scene.hear(node, LAST, 20);
        }
        assert_eq!(scene.next(), []);
        scene
    }

    fn want(&mut self, node: u128, role: Role) {
        self.lab.update_node(NodeId(node), |spec| spec.role = role);
    }

    fn name(&mut self, node: u128, is_voter: bool) {
        let body =
            Body::SetMembership { node: NodeId(node), role: Role::Manager, member: MemberId(member(node).0), is_voter };
        self.lab.run(body).unwrap();
    }

    fn hear(&mut self, node: u128, has: u64, contact_ms: u64) {
        let matched = Some(LogPosition { term: 1, index: has });
        self.status.progress.insert(member(node), Progress { matched, contact_ms: Some(contact_ms) });
    }

    fn next(&self) -> Vec<(String, Next)> {
        let now = TimestampMs(self.lab.now);
        View { state: &self.lab.state, status: &self.status, now }.plan()
    }

    fn of(&self, who: &str) -> Next {
        self.next()
            .into_iter()
            .find(|(name, _)| name.split(' ').next() == Some(who))
            .unwrap_or_else(|| panic!("{who}: nothing"))
            .1
    }
}

#[track_caller]
fn assert_waits(next: &Next, words: &str) {
    let Next::Wait(why) = next else { panic!("{next:?} does not wait") };
    assert!(why.contains(words), "{why}");
}

#[test]
fn a_promoted_node_becomes_a_learner_and_votes_once_it_has_caught_up() {
    let mut scene = Scene::new(1);
    assert_eq!(scene.next(), []);
    scene.want(2, Role::Manager);
    assert_eq!(scene.of("n2"), Next::Take(Step::Name { node: NodeId(2) }));
    scene.name(2, false);
    assert_waits(&scene.of("n2"), "its node is ready");
    scene.status.learners.insert(member(2), String::new());
    assert_waits(&scene.of("n2"), "it does not answer");
    for (has, contact_ms, waits_for) in [
        (6, 20, "it has only 7 of 427 log entries"),
        (399, 20, "it has only 400 of 427 log entries"),
        (LAST, 5_000, "it does not answer"),
    ] {
        scene.hear(2, has, contact_ms);
        assert_waits(&scene.of("n2"), waits_for);
    }
    scene.hear(2, 400, 20);
    assert_eq!(scene.of("n2"), Next::Take(Step::Enfranchise { member: member(2) }));
    scene.status.learners.clear();
    scene.status.voters.insert(member(2), String::new());
    assert_eq!(scene.of("n2"), Next::Take(Step::Record { node: NodeId(2), member: MemberId(12) }));
    scene.name(2, true);
    assert_eq!(scene.next(), []);
}

#[test]
fn a_demotion_that_must_wait_holds_up_no_promotion() {
    let mut scene = Scene::of_three(1);
    scene.hear(2, LAST, 60_000);
    scene.want(3, Role::Worker);
    scene.want(4, Role::Manager);
    assert_waits(&scene.of("n3"), "without it, only 1 of 2 managers would answer");
    assert_eq!(scene.of("n4"), Next::Take(Step::Name { node: NodeId(4) }));
    // After the new manager has been added, there is a majority without the old one.
    scene.name(4, true);
    scene.status.voters.insert(member(4), String::new());
    scene.hear(4, LAST, 20);
    assert_eq!(scene.next().len(), 1);
    assert_eq!(scene.of("n3"), Next::Take(Step::Expel { member: member(3) }));
    scene.status.voters.remove(&member(3));
    assert_eq!(scene.of("n3"), Next::Take(Step::Release { node: NodeId(3), role: Role::Worker }));
}

#[test]
fn all_members_learn_the_new_address_of_a_member() {
    let mut scene = Scene::of_three(0);
    let address = "10.0.0.9:2377";
    let control_address = Some(address.parse().unwrap());
    let description = NodeDescription { control_address, ..scene.lab.node(NodeId(3)).description.clone() };
    scene.lab.run(Body::DescribeNode { node: NodeId(3), description: Box::new(description) }).unwrap();
    assert_eq!(scene.of("n3"), Next::Take(Step::Move { member: member(3), address: address.into() }));
    scene.status.voters.insert(member(3), address.into());
    assert_eq!(scene.next(), []);
}

#[test]
fn a_departing_leader_hands_over_to_a_remaining_member() {
    let mut scene = Scene::of_three(0);
    scene.want(1, Role::Worker);
    scene.want(2, Role::Worker);
    scene.hear(2, LAST, 1);
    scene.hear(3, LAST - 3, 20);
    assert_eq!(scene.of("n1"), Next::Take(Step::HandOver { to: member(3) }));
    assert_eq!(scene.of("n2"), Next::Take(Step::Expel { member: member(2) }));
}

#[test]
fn members_without_a_node_or_without_their_data_are_removed() {
    let mut scene = Scene::of_three(0);
    scene.status.learners.insert(RaftMember(99), String::new());
    let stray = format!("member {}", RaftMember(99));
    assert_eq!(scene.next(), [(stray, Next::Take(Step::Expel { member: RaftMember(99) }))]);
    scene.status.learners.clear();
    let description = Box::new(scene.lab.node(NodeId(3)).description.clone());
    let (boot_id, sandboxes) = ("boot".into(), Vec::new());
    let lost = Body::OpenSession { node: NodeId(3), boot_id, description, address: None, raft_lost: true, sandboxes };
    scene.lab.run(lost).unwrap();
    assert_eq!(scene.of("n3"), Next::Take(Step::Expel { member: member(3) }));
    scene.status.voters.remove(&member(3));
    assert_eq!(scene.of("n3"), Next::Take(Step::Release { node: NodeId(3), role: Role::Manager }));
}

#[test]
fn an_admitted_node_that_never_connects_is_forgotten_after_a_minute() {
    let mut scene = Scene::of_three(0);
    let node = NodeId(50);
    let body = Body::Admit {
        node,
        role: Role::Manager,
        key_hash: [50; 32],
        address: None,
        availability: Availability::Active,
    };
    scene.lab.run(body).unwrap();
    assert_waits(&scene.next()[0].1, "its node is");
    scene.lab.now += 60_000;
    let mut steps = Vec::new();
    while let Some((_, next)) = scene.next().pop() {
        let Next::Take(step) = next else { panic!("{next:?}") };
        let body = match step.clone() {
            Step::Demote { node, version, spec } => Body::UpdateNode { node, version, spec },
            Step::Release { node, role } => Body::SetMembership { node, role, member: MemberId(0), is_voter: false },
            Step::Forget { node } => Body::RemoveNode { node, force: true },
            other => panic!("{other:?}"),
        };
        scene.lab.run(body).unwrap();
        steps.push(step);
    }
    assert_eq!(steps.len(), 3, "{steps:?}");
    assert!(scene.lab.state.node(node).is_none());
}

#[test]
fn a_majority_must_answer_again_before_a_voter_is_added_or_removed() {
    let mut scene = Scene::of_three(0);
    let due = Duration::from_millis;
    // Member 12 replied 300 ms ago and then lost its power.
    scene.hear(2, LAST, 300);
    scene.hear(3, LAST, 20);
    let expel = Step::Expel { member: member(3) };
    for (step, after_ms, is_safe_then) in [
        (expel.clone(), 0, false),
        (expel.clone(), 250, false),
        (expel, 301, true),
        (Step::Expel { member: member(2) }, 10, false),
        (Step::Expel { member: member(2) }, 50, true),
        (Step::HandOver { to: member(2) }, 250, false),
        (Step::HandOver { to: member(3) }, 50, true),
        (Step::Name { node: NodeId(4) }, 0, true),
    ] {
        assert_eq!(is_safe(&step, &scene.status, due(after_ms)), is_safe_then, "{step:?} after {after_ms} ms");
    }
    let mut alone = Scene::new(1);
    alone.hear(2, LAST, 300);
    let vote = Step::Enfranchise { member: member(2) };
    assert!(!is_safe(&vote, &alone.status, due(200)), "it would be half of the voters, and may be dead");
    assert!(is_safe(&vote, &alone.status, due(400)));
}

#[tokio::test(start_paused = true)]
async fn only_a_voter_is_reported_as_lagging() {
    let (mut scene, standings) = (Scene::of_three(1), Standings::default());
    scene.hear(4, 6, 20);
    let lags = async |scene: &Scene| {
        standings.measure(&scene.status);
        tokio::time::advance(std::time::Duration::from_secs(5)).await;
        standings.measure(&scene.status);
        standings.all()[&MemberId(member(4).0)].lags()
    };
    assert!(!lags(&scene).await);
    scene.status.voters.insert(member(4), String::new());
    assert!(lags(&scene).await);
}
