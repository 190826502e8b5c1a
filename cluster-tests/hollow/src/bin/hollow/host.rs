//! A host whose containers and sandboxes are only entries in tables.

use std::collections::BTreeSet;
use std::hash::{BuildHasher as _, RandomState};
use std::sync::{Arc, Mutex};
use std::time::{Duration, SystemTime, UNIX_EPOCH};

use futures::StreamExt as _;
use futures::future::BoxFuture;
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

impl Host for HollowHost {
    fn wall(&self) -> TimestampMs {
        TimestampMs(now_ms())
    }

    fn random(&self) -> u64 {
        // Each `RandomState` has other keys.
        RandomState::new().hash_one(self.node.number)
    }

    fn prepare<'a>(&'a self, _: &'a AssignedTask) -> BoxFuture<'a, Result<u16, PrepareError>> {
        Box::pin(async move { Ok(0) })
    }

    fn start<'a>(&'a self, task: &'a AssignedTask, _: &'a Assignments) -> BoxFuture<'a, Result<(), StartFailure>> {
        Box::pin(async move {
            tokio::time::sleep(START_TIME).await;
            self.set(task.id, Some(Container::Running { pid: 1, started_at_ms: now_ms() }));
            Ok(())
        })
    }

    fn check<'a>(&'a self, _: &'a AssignedTask) -> BoxFuture<'a, Option<Check>> {
        Box::pin(async move { None })
    }

    fn signal<'a>(
        &'a self,
        id: TaskId,
        _: Option<&'a AssignedTask>,
        _: StopSignal,
    ) -> BoxFuture<'a, Result<(), String>> {
        Box::pin(async move {
            if self.containers().get(&id).is_some_and(Container::is_running) {
                self.set(id, Some(Container::Exited { code: 0, oom: false, at_ms: now_ms() }));
            }
            Ok(())
        })
    }

    fn remove(&self, id: TaskId, _: VolumeRemoval) -> BoxFuture<'_, Result<(), String>> {
        Box::pin(async move {
            self.set(id, None);
            Ok(())
        })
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

    fn converge<'a>(
        &'a self,
        orders: &'a Arc<Assignments>,
        sandboxes: &'a BTreeSet<TaskId>,
    ) -> BoxFuture<'a, Result<Networks, String>> {
        Box::pin(async move {
            self.node.facts().orders = Some(Arc::clone(orders));
            lock(&self.sandboxes).clone_from(sandboxes);
            Ok(Networks { is_whole: true, sandboxes: sandboxes.clone(), ..Networks::default() })
        })
    }

    fn repair(&self) -> BoxFuture<'_, Result<bool, String>> {
        Box::pin(async move { Ok(false) })
    }

    fn disturbed(&self) -> BoxFuture<'_, ()> {
        Box::pin(std::future::pending())
    }

    fn set_gossip_keys(&self, keys: GossipKeys) -> BoxFuture<'_, ()> {
        Box::pin(async move {
            self.node.facts().keys = keys;
        })
    }

    fn is_dead(&self, _: NodeId) -> Option<bool> {
        None
    }

    fn sandboxes(&self) -> BTreeSet<TaskId> {
        lock(&self.sandboxes).clone()
    }

    fn probe<'a>(&'a self, _: TaskId, _: &'a [String], _: Duration) -> BoxFuture<'a, ProbeResult> {
        Box::pin(async move { ProbeResult { code: None, output: "a hollow worker runs no commands".to_owned() } })
    }

    fn logs(&self, _: &StreamRequest) -> BoxStream<'static, LogBatch> {
        stream::empty().boxed()
    }

    fn examine<'a>(&'a self, _: &'a ExamineRequest) -> BoxFuture<'a, Examination> {
        Box::pin(async move { Examination { at: self.wall(), ..Examination::default() } })
    }

    fn teardown(&self) -> BoxFuture<'_, Vec<String>> {
        Box::pin(async move { Vec::new() })
    }
}
