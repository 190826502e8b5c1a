//! All side effects of a worker, behind one trait. The real host and the simulator implement it.

use std::collections::{BTreeMap, BTreeSet};
use std::io;
use std::net::{IpAddr, SocketAddr};
use std::sync::Arc;
use std::time::Duration;

use futures::future::BoxFuture;
use futures::stream::BoxStream;
use imbl::OrdMap;
use ipnet::Ipv4Net;
use rswarm_api::pb;
use rswarm_runtime::{Identity, Sandbox};
use rswarm_types::assignment::{AssignedTask, Assignments};
use rswarm_types::cluster::GossipKeys;
use rswarm_types::edge::table::EdgeTable;
use rswarm_types::examination::{Examination, ExamineRequest, FastPathState};
use rswarm_types::host_access::ProcessorChange;
use rswarm_types::image_fetch::{FetchState, NextImage};
use rswarm_types::load::LoadQuestion;
use rswarm_types::message::HELD;
use rswarm_types::node::{GenericResource, PortProblem};
use rswarm_types::session::{LogBatch, StreamRequest};
use rswarm_types::spec::LifecycleHook;
use rswarm_types::spec::firewall::Refusals;
use rswarm_types::spec::{PortConfig, Resources};
use rswarm_types::units::TimestampMs;
use rswarm_types::volume::HeldVolume;
use rswarm_types::{NodeId, TaskId};
use tokio::sync::watch;

use crate::enter::{BuildOrder, Caller, Ending, no_ending};
pub use crate::health::{Check, ProbeResult};
pub use crate::plan::Container;

/// Containers by task id. Copies share unchanged entries, so comparing two of them is cheap.
pub type Containers = OrdMap<TaskId, Container>;

/// The reason why a task cannot be prepared.
#[derive(Clone, Debug, PartialEq, Eq, thiserror::Error)]
pub enum PrepareError {
    /// This node can never run the task, for example because the image does not exist or a mount is invalid.
    #[error("{0}")]
    Rejected(String),
    /// This node has too little disk space. Another node may have enough.
    #[error("{0}")]
    NoSpace(String),
    /// A later attempt may succeed.
    #[error("{0}")]
    Failed(String),
    /// The node lacks the task's image.
    #[error(transparent)]
    NoImage(#[from] FetchFailure),
    /// The task shows this reason, and is prepared again soon.
    #[error("{0}")]
    Waiting(String),
    /// Like [`Self::Waiting`], but only the user can end the wait.
    #[error("{HELD}{0}")]
    Held(String),
}

/// The reason why a node did not get an image.
#[derive(Clone, Debug, PartialEq, Eq, thiserror::Error)]
#[error("{text}")]
pub struct FetchFailure {
    /// [`FetchState::Retrying`] if a later attempt may succeed.
    pub state: FetchState,
    pub text: String,
}

/// The reason why a container did not start.
#[derive(Clone, Debug, PartialEq, Eq, thiserror::Error)]
#[error("{text}")]
pub struct StartFailure {
    pub text: String,
    /// As in Docker: 127 if the command does not exist, and 126 if it cannot be executed.
    pub exit_code: Option<i32>,
    /// The node's disk is full, so another node may succeed.
    pub lacks_space: bool,
}

/// The result of an update of the container networks.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct Networks {
    /// Set if all endpoint tables match the orders.
    pub is_whole: bool,
    /// Set if only the new sandboxes are ready. The caller should call again after this pause to complete the rest.
    pub left: Option<Duration>,
    /// Sandboxes that exist now.
    pub sandboxes: BTreeSet<TaskId>,
    /// Problems of the node or of whole networks.
    pub problems: Vec<String>,
    /// Sandboxes that do not match the orders, with the reason and whether the problem is permanent.
    pub failures: BTreeMap<TaskId, (String, bool)>,
    /// Published ports that this node cannot serve.
    pub port_problems: Vec<PortProblem>,
    /// Ports in host mode, with their numbers on this node.
    pub host_ports: BTreeMap<TaskId, Vec<PortConfig>>,
    /// Address and subnet of the gateway bridge. The next daemon uses the same ones if they are still free.
    pub gateway: Option<Ipv4Net>,
}

/// Selects the anonymous volumes to remove with a container.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct VolumeRemoval {
    /// `None` selects all volumes that were created for the container, as for a task of a service.
    pub names: Option<Vec<String>>,
    /// Volumes that other standalone containers use, even if these do not run. They are not removed.
    pub in_use: BTreeSet<String>,
}

impl VolumeRemoval {
    /// Selects no volumes.
    pub fn none() -> Self {
        Self { names: Some(Vec::new()), in_use: BTreeSet::new() }
    }
}

/// A signal that the agent sends.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum StopSignal {
    /// The stop signal of the service or the image, or SIGTERM if they have none.
    Stop,
    Kill,
    /// A signal, given by its number.
    Number(i32),
}

/// Everything that a worker does outside its own memory. Every method may be called again with the same arguments.
///
/// `Host` and `VolumeHost` return boxed futures. With `#[async_trait]`, the compiler would prove again for each
/// method that the whole host is `Send`, which doubles the time to check an implementation's crate.
pub trait Host: Send + Sync + 'static {
    /// Returns the wall time, for display.
    fn wall(&self) -> TimestampMs;

    /// Returns a number for jitter that differs between nodes and calls.
    fn random(&self) -> u64;

    /// Returns the task with its templates filled in for this node.
    fn filled_in(&self, task: &Arc<AssignedTask>) -> Arc<AssignedTask> {
        Arc::clone(task)
    }

    /// Pulls the image and creates the volumes. Can be cancelled at any time, and then leaves nothing half-finished.
    ///
    /// Returns the only TCP port that the image exposes; 0 = it exposes none or several.
    fn prepare<'a>(&'a self, task: &'a AssignedTask) -> BoxFuture<'a, Result<u16, PrepareError>>;

    /// Gets the image for the successors of running tasks. Can be cancelled at any time.
    fn fetch_image<'a>(&'a self, _image: &'a NextImage) -> BoxFuture<'a, Result<(), FetchFailure>> {
        Box::pin(async move { Ok(()) })
    }

    /// Returns the installed volume plugins, sorted.
    fn volume_plugins(&self) -> Vec<String> {
        Vec::new()
    }

    /// Returns this node's named volumes without their users, or `None` if they cannot be read.
    fn named_volumes(&self) -> Option<Vec<HeldVolume>> {
        None
    }

    /// Returns the folders for which an image asks for volumes; none if this node lacks the image.
    fn image_volumes(&self, _image: &str) -> Vec<String> {
        Vec::new()
    }

    /// Returns [`rswarm_types::task::TaskStatus::shared_mounts`] and `disk_mounts` for a container that runs as `pid`.
    fn unusual_mounts(&self, _task: &AssignedTask, _pid: u32) -> (Vec<String>, Vec<String>) {
        Default::default()
    }

    /// Returns whether a task's container has an anonymous volume inside a named one, as up to 0.7.0.
    fn has_inner_volumes(&self, _task: &AssignedTask) -> bool {
        false
    }

    /// Moves the files of such volumes into the named ones, after the container has ended.
    fn merge_inner_volumes<'a>(&'a self, _task: &'a AssignedTask) -> BoxFuture<'a, ()> {
        Box::pin(async move {})
    }

    /// Returns the names of this node's devices, sorted, and those that a task can reserve for itself.
    fn devices(&self) -> (Vec<String>, Vec<GenericResource>) {
        Default::default()
    }

    /// Mounts the container's volumes. This can take long if a file server is slow.
    fn mount<'a>(&'a self, _task: &'a AssignedTask) -> BoxFuture<'a, Result<(), StartFailure>> {
        Box::pin(async move { Ok(()) })
    }

    /// Starts the container in its sandbox, with the volumes from [`Host::mount`].
    fn start<'a>(
        &'a self,
        task: &'a AssignedTask,
        assignments: &'a Assignments,
    ) -> BoxFuture<'a, Result<(), StartFailure>>;

    /// Returns the settings of the container's health check.
    fn check<'a>(&'a self, task: &'a AssignedTask) -> BoxFuture<'a, Option<Check>>;

    /// Waits until a container has answered all open requests, but not longer than `_patience`.
    fn let_answer(&self, _id: TaskId, _patience: Duration) -> BoxFuture<'_, ()> {
        Box::pin(async move {})
    }

    /// Sends a signal. Succeeds if the container has already exited. `task` is the container's task, if it is known.
    fn signal<'a>(
        &'a self,
        id: TaskId,
        task: Option<&'a AssignedTask>,
        signal: StopSignal,
    ) -> BoxFuture<'a, Result<(), String>>;

    /// Pauses or resumes all processes in a running container.
    fn pause(&self, _id: TaskId, _is_paused: bool) -> BoxFuture<'_, Result<(), String>> {
        Box::pin(async move { Err("this host cannot pause containers".to_owned()) })
    }

    /// Like [`Host::pause`], while the container's files are read. If this daemon ends in the meantime, the next one
    /// resumes the container.
    fn hold(&self, id: TaskId, is_held: bool) -> BoxFuture<'_, Result<(), String>> {
        Box::pin(self.pause(id, is_held))
    }

    /// Changes the limits of a running container. Does nothing if the container does not run.
    fn limit(
        &self,
        _id: TaskId,
        _limits: Resources,
        _processors: ProcessorChange,
    ) -> BoxFuture<'_, Result<(), String>> {
        Box::pin(async move { Ok(()) })
    }

    /// Replaces secrets and configs in a running container with their current versions, if their settings allow it.
    /// Then sends the configured signals, if anything has changed.
    fn exchange_files(&self, _task: &AssignedTask, _assignments: &Assignments) -> Result<(), String> {
        Ok(())
    }

    /// Announces that the container's next exit is part of a restart, and does not end its task.
    fn runs_again(&self, _id: TaskId) {}

    /// Removes everything that is left of a container, including its logs. Succeeds if nothing is left.
    fn remove(&self, id: TaskId, volumes: VolumeRemoval) -> BoxFuture<'_, Result<(), String>>;

    /// Removes the writable layers that removed containers have left for their successors.
    fn discard_layers(&self) -> BoxFuture<'_, io::Result<()>> {
        Box::pin(async move { Ok(()) })
    }

    /// Removes the writable layer of one removed container, so that its successor starts anew.
    fn discard_layer(&self, _id: TaskId) -> BoxFuture<'_, io::Result<()>> {
        Box::pin(async move { Ok(()) })
    }

    /// Returns the identity of a task's container, if other tasks may be runs of it too.
    fn identity(&self, _id: TaskId) -> Option<Identity> {
        None
    }

    /// Returns the id by which users know a task's container.
    fn container_of(&self, id: TaskId) -> TaskId {
        self.identity(id).and_then(|identity| identity.id.parse().ok()).unwrap_or(id)
    }

    /// Returns whether this is the first daemon since the host's boot.
    fn is_after_boot(&self) -> bool {
        false
    }

    /// Returns all containers of this node.
    fn containers(&self) -> Containers;

    /// Returns the program and the arguments of a container, or nothing if they are unknown.
    fn argv(&self, id: TaskId) -> Vec<String>;

    /// Records that a shutdown of the host ends this run of the container. The record survives the boot.
    fn mark_shut_down(&self, id: TaskId);

    /// Returns whether a shutdown of the host has ended the container's latest run.
    fn was_shut_down(&self, id: TaskId) -> bool;

    /// Updates `/etc/hosts` in a running container, so that its own name resolves to these addresses.
    ///
    /// # Errors
    /// If `/etc/hosts` cannot be written.
    fn name_addresses(&self, _id: TaskId, _addresses: &[IpAddr]) -> io::Result<()> {
        Ok(())
    }

    /// Yields whenever the result of [`Host::containers`] may have changed without a call from the agent.
    fn changes(&self) -> BoxStream<'static, ()>;

    /// Updates the container networks to match the orders, with exactly these sandboxes. May do only a part of the
    /// work, which the result then shows.
    fn converge<'a>(
        &'a self,
        assignments: &'a Arc<Assignments>,
        sandboxes: &'a BTreeSet<TaskId>,
    ) -> BoxFuture<'a, Result<Networks, String>>;

    /// Records folders that deployers can write, so that no mount follows a link below them.
    ///
    /// # Errors
    /// If the list cannot be stored.
    fn add_deployer_folders(&self, _folders: &[String]) -> io::Result<()> {
        Ok(())
    }

    /// Takes the edge's table from orders that a manager has just sent. The ledger's orders have none.
    fn set_edge_table(&self, _table: &Arc<EdgeTable>) {}

    /// Returns whether this node's edge has something to serve.
    fn has_edge(&self) -> bool {
        false
    }

    /// Returns the edge's metrics in Prometheus' text format.
    fn edge_metrics(&self) -> BoxFuture<'_, String> {
        Box::pin(async move { String::new() })
    }

    /// Returns how the node uses the fast path.
    fn fast_path(&self) -> BoxFuture<'_, FastPathState> {
        Box::pin(async move { FastPathState::default() })
    }

    /// Returns the incoming and outgoing packets that the lists of each task have refused.
    fn refusals(&self) -> BoxFuture<'_, Result<Vec<Refusals>, String>> {
        Box::pin(async move { Ok(Vec::new()) })
    }

    /// Reverts changes that another program has made to the networks. Returns whether there were any.
    fn repair(&self) -> BoxFuture<'_, Result<bool, String>>;

    /// Waits for a change that [`Host::repair`] must revert.
    fn disturbed(&self) -> BoxFuture<'_, ()>;

    /// Sets the keys with which this node gossips.
    fn set_gossip_keys(&self, keys: GossipKeys) -> BoxFuture<'_, ()>;

    /// Returns whether another node is dead according to gossip, or `None` if gossip does not know.
    fn is_dead(&self, node: NodeId) -> Option<bool>;

    /// Returns the managers from announcements that this node has received. The cluster's certificate authority has
    /// signed them.
    fn announced(&self) -> Vec<SocketAddr> {
        Vec::new()
    }

    /// Returns the existing sandboxes.
    fn sandboxes(&self) -> BTreeSet<TaskId>;

    /// Runs a health check once.
    fn probe<'a>(&'a self, id: TaskId, argv: &'a [String], timeout: Duration) -> BoxFuture<'a, ProbeResult>;

    /// Runs a hook in the container whose first process is `pid`. A hook that ends with its container has not failed.
    fn run_hook<'a>(&'a self, _id: TaskId, _pid: u32, _hook: &'a LifecycleHook) -> BoxFuture<'a, Result<(), String>> {
        Box::pin(async { Err("this node cannot run hooks".to_owned()) })
    }

    /// Returns the requested logs in batches, merged by time.
    fn logs(&self, request: &StreamRequest) -> BoxStream<'static, LogBatch>;

    /// Fills the empty volumes of a standalone container, or of a project's prepared task. Returns `false` and does nothing
    /// if the task continues an earlier container.
    fn create<'a>(&'a self, _task: &'a AssignedTask, _orders: &'a Assignments) -> BoxFuture<'a, Result<bool, String>> {
        Box::pin(async { Ok(false) })
    }

    /// Gives a prepared task a stopped container that has never run, unless its slot has one or still runs one.
    fn leave_container<'a>(
        &'a self,
        _task: &'a AssignedTask,
        _orders: &'a Assignments,
    ) -> BoxFuture<'a, Result<(), String>> {
        Box::pin(async { Ok(()) })
    }

    /// Creates the files of a container that was never started, so that files can be copied into it.
    fn lay_out<'a>(&'a self, _task: &'a AssignedTask) -> BoxFuture<'a, Result<(), String>> {
        Box::pin(async move { Ok(()) })
    }

    /// Carries out a client's order in a container, until it is finished or the client disconnects.
    #[expect(clippy::async_yields_async, reason = "the caller awaits the ending later")]
    fn enter(&self, _id: TaskId, _order: pb::EnterOrder, caller: Caller) -> BoxFuture<'_, Ending> {
        Box::pin(async move {
            caller.refuse(pb::EnterFailure::Other, "this host does not give access to its containers".to_owned()).await;
            no_ending()
        })
    }

    /// Returns the network settings and files for the container of a task whose sandbox exists.
    fn sandbox<'a>(
        &'a self,
        _task: &'a AssignedTask,
        _assignments: &'a Assignments,
    ) -> BoxFuture<'a, Result<Sandbox, String>> {
        Box::pin(async move { Err("this host does not build images".to_owned()) })
    }

    /// Runs restic for a manager, which tests a backup target or lists its backups.
    fn use_repository(&self, _order: pb::RepositoryOrder, caller: Caller) -> BoxFuture<'_, ()> {
        Box::pin(async move {
            caller.refuse(pb::EnterFailure::Other, "this host cannot run restic".to_owned()).await;
        })
    }

    /// Passes a request from the build of another node on to this node's builder.
    fn order_build(&self, order: BuildOrder) -> BoxFuture<'_, ()> {
        Box::pin(async move {
            order.caller.refuse(pb::EnterFailure::Other, "this host does not build images".to_owned()).await;
        })
    }

    /// Offers a copy of managed volumes from another node to this node.
    fn offer_volumes(&self, _order: pb::ReceiveVolumesOrder, caller: Caller) -> BoxFuture<'_, ()> {
        Box::pin(async move {
            caller.refuse(pb::EnterFailure::Other, "this host has no managed volumes".to_owned()).await;
        })
    }

    /// Returns the named volumes that are plain folders on this node, without their containers.
    fn list_volumes(&self, _order: pb::ListVolumesOrder) -> BoxFuture<'_, Result<Vec<pb::NodeVolume>, String>> {
        Box::pin(async move { Ok(Vec::new()) })
    }

    /// Sends a part of a local image to another node.
    fn give_part(&self, _part: pb::ReadBlobOrder, caller: Caller) -> BoxFuture<'_, ()> {
        Box::pin(async move {
            caller.refuse(pb::EnterFailure::Other, "this host has no images".to_owned()).await;
        })
    }

    /// Returns the images of this node and the others, if this node is in a cluster.
    fn cluster_images(&self) -> Option<crate::ClusterImages> {
        None
    }

    /// Provides the current managers, through which this node finds images on other nodes. Called once.
    fn know_managers(&self, _managers: watch::Receiver<Vec<SocketAddr>>) {}

    /// Measures this node and its connections to others. Takes no longer than `EXAMINE_TIMEOUT`, and
    /// changes nothing.
    fn examine<'a>(&'a self, request: &'a ExamineRequest) -> BoxFuture<'a, Examination>;

    /// Keeps the log of an ended task for `age`, although its container is about to be removed.
    fn keep_log(&self, _id: TaskId, _has_failed: bool, _age: Duration) -> BoxFuture<'_, ()> {
        Box::pin(async move {})
    }

    /// Adds a task's failure to the node's history.
    fn note_failure(&self, _task: &AssignedTask, _why: &str) {}

    /// Adds a sentence to the node's history. `words` follow the node's name, and repetitions have the same `topic`.
    fn note_incident(&self, _topic: &str, _words: &str) {}

    /// Returns samples of this node's load, and the space on its disk.
    fn samples<'a>(&'a self, _question: &'a LoadQuestion) -> BoxFuture<'a, pb::NodeSamples> {
        Box::pin(async move { pb::NodeSamples::default() })
    }

    /// Returns the part of the host that handles managed volumes, if it has one and is in a cluster.
    fn volumes(self: Arc<Self>) -> Option<Arc<dyn crate::volumes::VolumeHost>> {
        None
    }

    /// Publishes an event.
    fn tell(&self, _kind: &str, _action: String, _id: String, _attributes: BTreeMap<String, String>) {}

    /// Stops everything that acts for this node in its cluster. Containers and their networks stay.
    fn leave_cluster(&self) -> BoxFuture<'_, Result<(), String>> {
        Box::pin(async move { Ok(()) })
    }

    /// Removes container networks and everything else that only this cluster needed. Returns what could not be removed.
    fn teardown(&self) -> BoxFuture<'_, Vec<String>>;
}
