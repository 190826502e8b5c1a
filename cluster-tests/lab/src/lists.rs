//! Lists nodes and tasks through a daemon's API. Tests poll these lists, and starting the program for each poll would take
//! more CPU time than the cluster itself.

use std::cmp::Reverse;
use std::os::unix::net::UnixStream;
use std::time::Duration;

use anyhow::{Context as _, Result};
use rswarm_api::pb;
use rswarm_client::human::capital;
use rswarm_client::status::manager_status;
use rswarm_client::view::{NodeNames, NodeView, node_names};
use rswarm_client::{Daemon, lists, socket_channel};

use super::{Host, patience};

/// Maximum time for a list, with its retries while there is no leader.
const DEADLINE: Duration = Duration::from_secs(60);

/// A node, in the words of `node ls`.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Node {
    pub id: String,
    pub name: String,
    pub status: String,
    pub availability: String,
    /// Leader, Reachable, Unreachable, or empty for a worker.
    pub manager: String,
}

/// A task, in the words of `service ps`.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Task {
    pub id: String,
    /// Name such as `web.1`.
    pub name: String,
    pub node: String,
    pub desired: String,
    /// State without its age, e.g. `Running`.
    pub state: String,
    /// The task's error, or the managers' remark about a task that has not ended.
    pub error: String,
}

impl Task {
    fn new(task: &rswarm_types::task::Task, nodes: &NodeNames) -> Task {
        let has_remark = task.status.error.is_empty() && !task.status.state.is_terminal();
        Task {
            id: task.id.to_string(),
            name: task.short_name(),
            node: task.node.map(|id| nodes.get(&id).cloned().unwrap_or_else(|| id.to_string())).unwrap_or_default(),
            desired: capital(task.wanted()),
            state: capital(&task.status.state.to_string()),
            error: if has_remark { task.desired_reason.clone() } else { task.status.error.clone() },
        }
    }

    /// Returns whether the task is running and should run.
    #[must_use]
    pub fn is_running(&self) -> bool {
        self.desired == "Running" && self.state == "Running"
    }

    /// Returns whether the task has ended.
    #[must_use]
    pub fn has_ended(&self) -> bool {
        ["Complete", "Shutdown", "Failed", "Rejected", "Remove", "Orphaned"].contains(&self.state.as_str())
    }
}

/// Returns all nodes, sorted by name.
pub fn nodes(host: &Host) -> Result<Vec<Node>> {
    let mut views = ask(host, async |daemon| Ok(daemon.read(pb::ListNodesRequest::default(), lists::nodes).await?))?;
    views.sort_by_key(|view| (view.node.display_name(), view.node.id));
    let node = |view: &NodeView| Node {
        id: view.node.id.to_string(),
        name: view.node.description.hostname.clone(),
        status: capital(&view.node.status.state.to_string()),
        availability: capital(&view.node.spec.availability.to_string()),
        manager: manager_status(view).to_owned(),
    };
    Ok(views.iter().map(node).collect())
}

/// Returns a service's tasks, sorted by slot. Within a slot, the newest task comes first.
pub fn tasks(host: &Host, service: &str) -> Result<Vec<Task>> {
    ask(host, async |daemon| {
        let request = pb::ListTasksRequest { service: service.to_owned(), ..Default::default() };
        let mut tasks = daemon.read(request, lists::tasks).await?;
        tasks.sort_by_key(|task| (task.slot, Reverse((task.meta.created_at, task.created, task.id))));
        let nodes = node_names(&daemon.read(lists::nodes_of(&tasks), lists::nodes).await?);
        Ok(tasks.iter().map(|task| Task::new(task, &nodes)).collect())
    })
}

/// Makes calls on one connection, and closes it. An open connection would disturb tests that stop or measure the daemon.
fn ask<T: Send>(host: &Host, calls: impl AsyncFnOnce(Daemon) -> Result<T> + Send) -> Result<T> {
    // The client would retry until its time is over.
    UnixStream::connect(host.socket()).context("the daemon does not listen")?;
    let run = || {
        tokio::runtime::Builder::new_current_thread().enable_all().build()?.block_on(async {
            let answer = calls(Daemon::new(socket_channel(&host.socket())));
            tokio::time::timeout(DEADLINE * patience(), answer).await.context("the daemon does not answer")?
        })
    };
    // The test's own thread may already have a runtime.
    std::thread::scope(|scope| scope.spawn(run).join()).unwrap_or_else(|panic| std::panic::resume_unwind(panic))
}
