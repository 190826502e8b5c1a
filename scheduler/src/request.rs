//! The scheduler's input and output.

use std::collections::BTreeMap;
use std::sync::Arc;

use rswarm_types::spec::ServiceSpec;
use rswarm_types::{NodeId, ServiceId, TaskId, TimestampMs};

/// Pending tasks of one service with the same spec. The scheduler places them together.
#[derive(Clone, Debug)]
pub struct Group {
    pub service: ServiceId,
    /// The spec of the tasks.
    pub spec: Arc<ServiceSpec>,
    /// Tasks that any suitable node can take, in the order of placement.
    pub tasks: Vec<TaskId>,
    /// Tasks that can only run on one node, such as those of global services. The scheduler checks whether that node can
    /// take them.
    pub preassigned: Vec<(TaskId, NodeId)>,
    /// Preferred nodes for some of [`Self::tasks`], usually because the task's data is there.
    pub homes: BTreeMap<TaskId, NodeId>,
    /// The stored name of a site. Other sites get only the tasks for which it has no room.
    pub site: Option<String>,
    /// Tasks of the service that keep running until their replacements run. They use resources, but do not count for
    /// spreading.
    pub replaced: Vec<TaskId>,
    /// Node and cluster time of each failure of the service's tasks.
    pub failures: Vec<(NodeId, TimestampMs)>,
}

/// The decision about one task.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Decision {
    pub task: TaskId,
    pub outcome: Outcome,
}

/// The chosen node, or the reason why there is none.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum Outcome {
    Node(NodeId),
    /// The explanation has the form `no suitable node (<reason> on N nodes; …)`. The tasks of a group share it.
    Unplaced {
        explanation: Arc<str>,
    },
}
