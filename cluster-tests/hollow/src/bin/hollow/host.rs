//! A host whose containers and sandboxes are only entries in tables.

use std::collections::BTreeSet;
use std::hash::{BuildHasher as _, RandomState};
use std::sync::{Arc, Mutex};
use std::time::{Duration, SystemTime, UNIX_EPOCH};

use async_trait::async_trait;
use futures::StreamExt as _;
use futures::stream::{self, BoxStream};
use rswarm_types::assignment::{AssignedTask, Assignments};
use rswarm_types::cluster::GossipKeys;
use rswarm_types::examination::{Examination, ExamineRequest};
use rswarm_types::session::{LogBatch, StreamRequest};
use rswarm_types::{NodeId, TaskId, TimestampMs};
use rswarm_worker::host::{
    Check, Container, Containers, Host, Networks, PrepareError, ProbeResult, StartFailure, StopSignal, VolumeRemoval,
};

use crate::node::{Node, lock};

/// Time that a container needs to start, about as long as a small real one whose image is there.
pub const START_TIME: Duration = Duration::from_millis(50);

pub struct HollowHost {
    node: Arc<Node>,
    containers: Mutex<Containers>,
    sandboxes: Mutex<BTreeSet<TaskId>>,
}

impl HollowHost {
    pub fn new(node: Arc<Node>) -> Self {
        Self { node, containers: Mutex::default(), sandboxes: Mutex::default() }
    }

    /// Sets or removes a container, and counts its start or stop.
    fn set(&self, id: TaskId, container: Option<Container>) {
        let is_running = container.as_ref().is_some_and(Container::is_running);
        let mut containers = lock(&self.containers);
        let former = match container {
            Some(container) => containers.insert(id, container),
            None => containers.remove(&id),
        };
        if former.is_some_and(|former| former.is_running()) != is_running {
            self.node.note_running(is_running);
        }
    }
}

pub fn now_ms() -> u64 {
    let since = SystemTime::now().duration_since(UNIX_EPOCH).unwrap_or_default();
    u64::try_from(since.as_millis()).unwrap_or(u64::MAX)
}

#[async_trait]
impl Host for HollowHost {
    fn wall(&self) -> TimestampMs {
        TimestampMs(now_ms())
    }

    fn random(&self) -> u64 {
        // Each `RandomState` has other keys.
        RandomState::new().hash_one(self.node.number)
    }

    async fn prepare(&self, _: &AssignedTask) -> Result<u16, PrepareError> {
        Ok(0)
    }

    async fn start(&self, task: &AssignedTask, _: &Assignments) -> Result<(), StartFailure> {
        tokio::time::sleep(START_TIME).await;
        self.set(task.id, Some(Container::Running { pid: 1, started_at_ms: now_ms() }));
        Ok(())
    }

    async fn check(&self, _: &AssignedTask) -> Option<Check> {
        None
    }

    async fn signal(&self, id: TaskId, _: Option<&AssignedTask>, _: StopSignal) -> Result<(), String> {
        if self.containers().get(&id).is_some_and(Container::is_running) {
            self.set(id, Some(Container::Exited { code: 0, oom: false, at_ms: now_ms() }));
        }
        Ok(())
    }

    async fn remove(&self, id: TaskId, _: VolumeRemoval) -> Result<(), String> {
        self.set(id, None);
        Ok(())
    }

    fn containers(&self) -> Containers {
        lock(&self.containers).clone()
    }

    fn mark_shut_down(&self, _: TaskId) {}

    fn was_shut_down(&self, _: TaskId) -> bool {
        false
    }

    fn argv(&self, _: TaskId) -> Vec<String> {
        Vec::new()
    }

    fn changes(&self) -> BoxStream<'static, ()> {
        // Containers change only in the agent's own calls.
        stream::pending().boxed()
    }

    async fn converge(&self, orders: &Arc<Assignments>, sandboxes: &BTreeSet<TaskId>) -> Result<Networks, String> {
        self.node.facts().orders = Some(Arc::clone(orders));
        lock(&self.sandboxes).clone_from(sandboxes);
        Ok(Networks { is_whole: true, sandboxes: sandboxes.clone(), ..Networks::default() })
    }

    async fn repair(&self) -> Result<bool, String> {
        Ok(false)
    }

    async fn disturbed(&self) {
        std::future::pending().await
    }

    async fn set_gossip_keys(&self, keys: GossipKeys) {
        self.node.facts().keys = keys;
    }

    fn is_dead(&self, _: NodeId) -> Option<bool> {
        None
    }

    fn sandboxes(&self) -> BTreeSet<TaskId> {
        lock(&self.sandboxes).clone()
    }

    async fn probe(&self, _: TaskId, _: &[String], _: Duration) -> ProbeResult {
        ProbeResult { code: None, output: "a hollow worker runs no commands".to_owned() }
    }

    fn logs(&self, _: &StreamRequest) -> BoxStream<'static, LogBatch> {
        stream::empty().boxed()
    }

    async fn examine(&self, _: &ExamineRequest) -> Examination {
        Examination { at: self.wall(), ..Examination::default() }
    }

    async fn teardown(&self) -> Vec<String> {
        Vec::new()
    }
}
