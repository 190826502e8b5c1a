use std::collections::BTreeMap;
use std::net::SocketAddr;
use std::sync::{Arc, Mutex};

use bytes::Bytes;
use futures::future::BoxFuture;
use prost::Message;
use rswarm_api::identity::Identity;
use rswarm_api::{Wire, pb};
use rswarm_raft::{
    ChangeError, LogPosition, MemberId, ProposeError as RaftProposeError, ReadError, Role, StateMachine, Status,
};
use rswarm_types::assignment::LogId;
use rswarm_types::command::{Answer, Command};
use rswarm_types::node::NodeState;
use rswarm_types::session::{Open, Up};
use rswarm_types::spec::{self, ContainerSpec, ServiceSpec, TaskSpec};
use rswarm_types::volume::{FailoverSettings, StandbySettings, VolumeChange, VolumePolicy, VolumeSettings};
use rswarm_types::{GroupId, Refusal, ServiceId};
use tokio::sync::mpsc;
use tokio_util::task::TaskTracker;

use super::*;
use crate::cluster::consensus::engine::Engine;
use crate::cluster::consensus::machine::Machine;
use crate::cluster::consensus::peers::{PeerError, Peers, Proposed, RelayAnswer, SessionFact};
use crate::cluster::dispatcher::Arrival;
use crate::cluster::environment::Environment;
use crate::harness::{MANAGER, init};

const TERM: u64 = 1;

/// What happens to the next decision of a reconciler.
enum Fate {
    Refused,
    Lost,
}

/// The engine answers reads at once, or lets them hang like an overloaded manager.
#[derive(Clone, Copy, Debug)]
enum Reads {
    Succeed,
    Hang,
}

/// A Raft engine with a single voter. It commits every entry immediately.
struct Alone {
    machine: Mutex<(Machine, u64)>,
    fate: Mutex<Option<Fate>>,
    reads: Reads,
}

impl Alone {
    fn take(&self, bytes: &[u8]) -> Result<(LogPosition, Bytes), RaftProposeError> {
        let (machine, index) = &mut *self.machine.lock().unwrap();
        let at = LogPosition { term: TERM, index: *index + 1 };
        let command = Command::from_pb(pb::Command::decode(bytes).unwrap()).unwrap();
        if matches!(command.body, Body::Reconcile(_)) {
            let mut fate = self.fate.lock().unwrap();
            match *fate {
                Some(Fate::Refused) => {
                    *fate = None;
                    let refused: Result<Answer, Refusal> = Err(Refusal::Conflict("not now".into()));
                    return Ok((at, refused.to_pb().encode_to_vec().into()));
                }
                Some(Fate::Lost) => return Err(RaftProposeError::Uncertain { reason: "the disk is slow".into() }),
                None => {}
            }
        }
        *index += 1;
        Ok((at, machine.apply(at, bytes).unwrap()))
    }
}

impl Engine for Alone {
    fn status(&self) -> Status {
        let address = "127.0.0.1:2377".to_owned();
        Status {
            member: MemberId(1),
            term: TERM,
            role: Role::Leader,
            leader: Some((MemberId(1), address.clone())),
            last_log: None,
            committed: None,
            known_commit: None,
            applied: None,
            snapshot: None,
            purged: None,
            voters: BTreeMap::from([(MemberId(1), address)]),
            learners: BTreeMap::new(),
            changing: false,
            members_since: None,
            contact_ms: Some(0),
            progress: BTreeMap::new(),
            fatal: None,
        }
    }

    fn leads_in(&self) -> Option<u64> {
        let status = self.status();
        status.is_leader().then_some(status.term)
    }
    fn turned(&self, _: Option<u64>) -> BoxFuture<'static, ()> {
        Box::pin(std::future::pending())
    }

    fn propose(&self, command: Bytes) -> BoxFuture<'static, Result<(LogPosition, Bytes), RaftProposeError>> {
        Box::pin(std::future::ready(self.take(&command)))
    }

    fn read_index(&self) -> BoxFuture<'static, Result<u64, ReadError>> {
        match self.reads {
            Reads::Succeed => Box::pin(std::future::ready(Ok(self.machine.lock().unwrap().1))),
            Reads::Hang => Box::pin(std::future::pending()),
        }
    }

    fn handle(&self, _: Bytes) -> BoxFuture<'static, Bytes> {
        unreachable!()
    }

    fn add_learner(&self, _: MemberId, _: String) -> BoxFuture<'static, Result<(), ChangeError>> {
        unreachable!()
    }

    fn reach(&self, _: MemberId, _: String) {
        unreachable!()
    }
    fn moved(&self) -> Vec<String> {
        Vec::new()
    }

    fn move_member(&self, _: MemberId, _: String) -> BoxFuture<'static, Result<(), ChangeError>> {
        unreachable!()
    }

    fn promote(&self, _: MemberId) -> BoxFuture<'static, Result<(), ChangeError>> {
        unreachable!()
    }

    fn remove(&self, _: MemberId) -> BoxFuture<'static, Result<(), ChangeError>> {
        unreachable!()
    }

    fn transfer(&self, _: MemberId) -> BoxFuture<'static, Result<(), ChangeError>> {
        unreachable!()
    }

    fn leader_ended(&self, _: MemberId) -> BoxFuture<'static, ()> {
        unreachable!()
    }

    fn shutdown(&self) -> BoxFuture<'static, ()> {
        unreachable!()
    }
}

struct Nobody;

impl Peers for Nobody {
    fn propose(&self, _: SocketAddr, _: Command) -> BoxFuture<'static, Result<Proposed, PeerError>> {
        unreachable!()
    }

    fn read_index(&self, _: SocketAddr) -> BoxFuture<'static, Result<Option<u64>, PeerError>> {
        unreachable!()
    }

    fn relay(&self, _: SocketAddr, _: Vec<SessionFact>) -> BoxFuture<'static, Result<Option<RelayAnswer>, PeerError>> {
        unreachable!()
    }

    fn collect_load(
        &self,
        _: SocketAddr,
        _: pb::CollectLoadRequest,
    ) -> futures::stream::BoxStream<'static, Result<pb::NodeSamples, PeerError>> {
        unreachable!()
    }

    fn is_gone(&self, _: SocketAddr) -> BoxFuture<'static, bool> {
        unreachable!()
    }
}

fn web() -> Body {
    let container = ContainerSpec { image: "nginx:1.27".into(), ..ContainerSpec::default() };
    let spec = ServiceSpec {
        name: "web".into(),
        task: TaskSpec { container, ..TaskSpec::default() },
        ..ServiceSpec::default()
    };
    Body::CreateService { id: ServiceId(50), spec: Arc::new(spec), auth: Default::default() }
}

fn environment() -> Environment {
    let number = Arc::new(Mutex::new(1u128 << 64));
    let random = move || {
        let mut number = number.lock().unwrap();
        *number += 1;
        *number
    };
    Environment::new(random, || TimestampMs(1))
}

/// Returns how long it takes until a service gets its task, if the reconciler's first decision fails like this.
async fn waits(fate: Fate) -> Duration {
    let (mut machine, current, feed) = Machine::new();
    machine.applied_blank(LogPosition { term: TERM, index: 1 });
    let engine = Arc::new(Alone { machine: Mutex::new((machine, 1)), fate: Mutex::default(), reads: Reads::Succeed });
    let (tasks, stop) = (TaskTracker::new(), CancellationToken::new());
    let consensus = Consensus::start(
        Arc::clone(&engine) as _,
        Arc::new(Nobody),
        current,
        feed,
        environment(),
        &tasks,
        stop.clone(),
    );
    consensus.propose_own(init()).await.unwrap();
    let work = async {
        // Wait until the first pass over all objects is complete.
        tokio::time::sleep(Duration::from_secs(1)).await;
        let is_lost = matches!(fate, Fate::Lost);
        *engine.fate.lock().unwrap() = Some(fate);
        consensus.propose_own(web()).await.unwrap();
        if is_lost {
            // Longer than the time during which a proposal is retried.
            tokio::time::sleep(Duration::from_millis(10_500)).await;
            *engine.fate.lock().unwrap() = None;
        }
        let began = Instant::now();
        consensus.watch().wait_for(|snapshot| snapshot.state.task_count() == 1).await.unwrap();
        began.elapsed()
    };
    let liveness = Default::default();
    let waited = tokio::select! {
        () = passes::reconcile(&consensus, &liveness, TERM) => unreachable!(),
        waited = work => waited,
    };
    stop.cancel();
    tasks.close();
    tasks.wait().await;
    waited
}

#[tokio::test(start_paused = true)]
async fn a_refused_or_lost_decision_is_retried_without_an_event() {
    assert!(waits(Fate::Refused).await < Duration::from_secs(1));
    assert!(waits(Fate::Lost).await < Duration::from_secs(1));
}

/// Returns the state of a node after it has asked for a session `attempts` times, and after five more, silent seconds.
async fn states_without_a_session(reads: Reads, attempts: u32, volumes: &[VolumeChange]) -> [NodeState; 2] {
    let (mut machine, current, feed) = Machine::new();
    machine.applied_blank(LogPosition { term: TERM, index: 1 });
    let engine = Arc::new(Alone { machine: Mutex::new((machine, 1)), fate: Mutex::default(), reads });
    // The long delay keeps the leader's own tasks from starting, so that only `judge` below changes the node.
    let core = Core::start(engine, Arc::new(Nobody), current, feed, environment());
    start(&core, Duration::from_secs(1_000));
    let (node, boot_id, description) = (MANAGER, String::new(), Box::default());
    let first = Body::OpenSession { node, boot_id, description, address: None, raft_lost: false, sandboxes: vec![] };
    for body in [init(), first].into_iter().chain(volumes.iter().cloned().map(Box::new).map(Body::Volume)) {
        core.consensus.propose_own(body).await.unwrap();
    }
    let cluster = core.consensus.local().state.cluster().unwrap().id;
    let state = || core.consensus.local().state.node(node).unwrap().status.state;
    let asking = async {
        for _ in 0..attempts {
            let ((sender, up), (down, mut answers)) = (mpsc::channel(1), mpsc::channel(1));
            // A manager refuses a node that is ahead of it.
            let open = Open { node, applied: LogId { era: 9, ..LogId::default() }, ..Open::default() };
            sender.send(Up::Open(Box::new(open))).await.unwrap();
            let identity = Identity { cluster, node, role: spec::Role::Manager, as_of: None };
            core.serve(Arrival { identity, address: None, up, down });
            let _ = tokio::time::timeout(Duration::from_millis(2_500), answers.recv()).await;
            drop(answers);
            tokio::time::sleep(Duration::from_secs(1)).await;
        }
        let while_asking = state();
        tokio::time::sleep(Duration::from_secs(5)).await;
        [while_asking, state()]
    };
    tokio::select! {
        () = judge(&core.consensus, &core.liveness, TERM) => unreachable!(),
        states = asking => states,
    }
}

#[tokio::test(start_paused = true)]
async fn a_node_stays_ready_while_the_managers_are_too_slow_to_open_its_session() {
    assert_eq!(states_without_a_session(Reads::Hang, 20, &[]).await, [NodeState::Ready, NodeState::Down]);
}

#[tokio::test(start_paused = true)]
async fn a_node_that_gets_no_session_for_minutes_goes_down() {
    assert_eq!(states_without_a_session(Reads::Hang, 40, &[]).await, [NodeState::Down; 2]);
}

#[tokio::test(start_paused = true)]
async fn a_node_whose_sessions_are_refused_goes_down() {
    assert_eq!(states_without_a_session(Reads::Succeed, 5, &[]).await, [NodeState::Down; 2]);
}

#[tokio::test(start_paused = true)]
async fn a_slow_manager_does_not_delay_the_failover_of_a_volume() {
    let (standby, failover) = (Some(StandbySettings::default()), Some(FailoverSettings::default()));
    let settings = VolumeSettings { standby, failover, ..VolumeSettings::default() };
    let volumes = [
        VolumeChange::SetPolicy(Box::new(VolumePolicy { name: "db".into(), stack: String::new(), settings })),
        VolumeChange::Adopt { id: GroupId(1), volumes: vec!["db".into()], owner: Some(MANAGER) },
    ];
    assert_eq!(states_without_a_session(Reads::Hang, 5, &volumes).await, [NodeState::Down; 2]);
}
