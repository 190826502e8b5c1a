//! Starts and watches the containers of this node, and finds them again after a restart of the daemon.

mod adopt;
mod cgroups;
mod create;
mod enter;
mod gates;
mod identity;
mod in_place;
mod journals;
mod keep_logs;
mod layers;
mod old_logs;
mod program;
mod remove;
mod shelf;
mod shutdown;
mod sleep;
mod start;
mod table;
mod turns;
mod watch;

use std::collections::{BTreeMap, BTreeSet};
use std::io;
use std::os::fd::OwnedFd;
use std::os::unix::fs::PermissionsExt;
use std::path::{Path, PathBuf};
use std::sync::{Arc, Mutex, MutexGuard, PoisonError};
use std::time::UNIX_EPOCH;

use futures::stream::{BoxStream, StreamExt};
use rswarm_types::TimestampMs;
use rswarm_types::host_access::ProcessorChange;
use rswarm_types::spec::{LogDriver, Resources};
use tokio::runtime::Handle;
use tokio::sync::broadcast;
use tokio_util::sync::{CancellationToken, DropGuard};
use tokio_util::task::TaskTracker;

use crate::callers::{Callers, has_sockets};
use crate::cgroup::{Hierarchies, Usage, interfaces, parent_path};
use crate::enter::EnterOrder;
use crate::host_path::DeployerFolders;
use crate::logs::{self, LogLine, LogNews, LogQuery, LogSource};
use crate::plan::{ContainerPlan, MountSource, PlannedResources};
use crate::spec::Defaults;
use crate::state::{Backend, Order, ProcessId, StateDir};
use crate::sys;
use crate::user_map::UserMap;
use crate::user_namespace::RemapError;
use keep_logs::Forwarding;
use program::Program;
use table::{Entry, Table};

pub(crate) use remove::gone;

pub use create::Filling;
pub use enter::{Entered, ExecError, ExecOutcome, InwardHalf, OutwardHalf};
pub use gates::Frozen;
pub use identity::Identity;
pub use in_place::ReplacedFolder;
pub use journals::Journal;
pub use layers::LayerSlot;
pub use shelf::Shelf;
pub use start::{StartError, StartErrorKind, Started};
pub use table::States;

/// Number of exit events that a slow listener may fall behind before it must call [`Runtime::observe`] again.
const EXIT_EVENTS: usize = 4_096;
/// Name of the temporary folder next to the containers' folder, in which the runtime tries `userns-remap`.
const REMAP_CHECK: &str = "remap-check";

/// Paths and defaults for the containers of a node.
#[derive(Clone, Debug)]
pub struct RuntimeConfig {
    /// Contains a folder per container; must not be on overlayfs.
    pub containers_dir: PathBuf,
    /// Contains state that may be lost at a reboot. The path must be short, because it contains sockets.
    pub run_dir: PathBuf,
    /// Parent of all containers' cgroups, e.g. `/rswarm`.
    pub cgroup_parent: String,
    pub backend: Backend,
    /// Default settings for plans. The runtime itself does not use them.
    pub defaults: Defaults,
    /// Log driver for services that do not specify one. Plans contain their log settings, so the runtime itself does
    /// not use it.
    pub log_driver: LogDriver,
    /// Ids of the host for the users of containers (`userns-remap`). The runtime checks that the host supports this,
    /// but only remaps containers whose plan says so.
    pub user_map: Option<UserMap>,
    /// The program whose `shim` subcommand calls [`crate::shim_main`]; usually `/proc/self/exe`.
    pub exe: PathBuf,
}

/// The state of a container.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum ContainerState {
    Running {
        pid: u32,
        /// Nanoseconds since 1970.
        started_at_ns: u64,
    },
    Exited(Exit),
    /// The container disappeared without an exit code; contains the reason.
    Lost(String),
}

/// How a container exited.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Exit {
    /// Exit code, or 128 + N after signal N.
    pub code: i32,
    pub signal: Option<i32>,
    /// Whether the container failed soon after the kernel killed one of its processes for lack of memory.
    pub oom: bool,
    /// Nanoseconds since 1970.
    pub at_ns: u64,
}

/// Reports that a container has exited or was lost.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct ExitEvent {
    pub id: String,
    pub outcome: Outcome,
}

/// How a container ended, for [`ExitEvent`].
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum Outcome {
    Exited(Exit),
    Lost(String),
}

/// The runtime could not be opened.
#[derive(Debug, thiserror::Error)]
pub enum OpenError {
    #[error("{path}", path = path.display())]
    Io { path: PathBuf, source: io::Error },
    #[error("cannot read the cgroup hierarchies")]
    Cgroups(#[source] io::Error),
    #[error("the runtime must be opened inside a tokio runtime")]
    NoExecutor,
    #[error("invalid cgroup parent \"{0}\": use an absolute path below \"/\" without \"..\"")]
    CgroupParent(String),
    #[error("cannot use userns-remap on this host")]
    Remap(#[from] RemapError),
}

/// An operation on a container failed.
#[derive(Debug, thiserror::Error)]
pub enum OperateError {
    #[error("no such container: {0}")]
    NotFound(String),
    #[error("container {0} is running")]
    Running(String),
    #[error("container {id}")]
    Io { id: String, source: io::Error },
}

/// All containers of this node; cheap to clone. When the last clone is dropped, the runtime stops watching the
/// containers, but they keep running.
#[derive(Clone)]
pub struct Runtime {
    inner: Arc<Inner>,
    _stop_watching: Arc<DropGuard>,
}

struct Inner {
    config: RuntimeConfig,
    program: Program,
    /// Whether the host has restarted: the run folder did not exist, so no earlier process is running.
    is_after_boot: bool,
    hierarchies: Hierarchies,
    table: Mutex<Table>,
    gates: gates::Gates,
    /// The slots whose layers are changing. Lock a slot before its databases.
    slots: turns::Turns,
    /// The single files whose journals are being moved or opened.
    databases: turns::Turns,
    /// Ids of the containers to which a client will attach at their next start.
    awaited: Mutex<BTreeSet<String>>,
    /// Containers whose log is forwarded to a server.
    forwarded: Mutex<BTreeMap<String, Forwarding>>,
    /// Containers whose full log files are being compressed.
    packed: Mutex<BTreeSet<String>>,
    archive: Mutex<logs::Archive>,
    exits: broadcast::Sender<ExitEvent>,
    tasks: TaskTracker,
    stop: CancellationToken,
    executor: Handle,
    /// See [`Runtime::strays`].
    strays: Vec<String>,
}

impl Runtime {
    /// Returns the settings of containers whose service does not specify them.
    #[must_use]
    pub fn defaults(&self) -> Defaults {
        self.inner.config.defaults
    }

    /// Returns the ids for the users of containers, if this node has `userns-remap`. To isolate a container, copy them
    /// to [`PlannedHost::users`](crate::PlannedHost::users).
    #[must_use]
    pub fn user_map(&self) -> Option<&UserMap> {
        self.inner.config.user_map.as_ref()
    }

    /// Returns the log driver for services that do not specify one.
    #[must_use]
    pub fn log_driver(&self) -> &LogDriver {
        &self.inner.config.log_driver
    }

    /// Finds all existing containers of this node, and watches the running ones. Blocks the thread.
    ///
    /// # Errors
    /// Returns an error if the folders cannot be created or read, or if there is no tokio runtime.
    pub fn open(config: RuntimeConfig) -> Result<Self, OpenError> {
        let parent = &config.cgroup_parent;
        if !parent.starts_with('/') || parent.trim_matches('/').is_empty() || parent.split('/').any(|p| p == "..") {
            return Err(OpenError::CgroupParent(parent.clone()));
        }
        let executor = Handle::try_current().map_err(|_| OpenError::NoExecutor)?;
        let hierarchies = Hierarchies::of_this_machine().map_err(OpenError::Cgroups)?;
        let is_after_boot = !config.run_dir.exists();
        for path in [&config.containers_dir, &config.run_dir] {
            let io = |source| OpenError::Io { path: path.clone(), source };
            std::fs::create_dir_all(path).map_err(io)?;
            // Plans contain environment variables, which often contain secrets.
            std::fs::set_permissions(path, std::fs::Permissions::from_mode(0o700)).map_err(io)?;
        }
        match (&config.user_map, &config.backend) {
            (None, _) => {}
            (Some(map), Backend::Embedded) => map.check(&config.containers_dir.with_file_name(REMAP_CHECK))?,
            (Some(_), Backend::Oci(_)) => return Err(RemapError::Runtime.into()),
        }
        let program =
            Program::open(&config.exe).map_err(|source| OpenError::Io { path: config.exe.clone(), source })?;
        let stop = CancellationToken::new();
        let strays = adopt::without_files(&config);
        let inner = Arc::new(Inner {
            archive: Mutex::new(logs::Archive::open(&config.containers_dir)),
            config,
            program,
            is_after_boot,
            hierarchies,
            table: Mutex::default(),
            gates: gates::Gates::default(),
            slots: turns::Turns::default(),
            databases: turns::Turns::default(),
            awaited: Mutex::default(),
            forwarded: Mutex::default(),
            packed: Mutex::default(),
            exits: broadcast::channel(EXIT_EVENTS).0,
            tasks: TaskTracker::new(),
            stop: stop.clone(),
            executor,
            strays,
        });
        adopt::adopt_all(&inner)?;
        Ok(Self { inner, _stop_watching: Arc::new(stop.drop_guard()) })
    }

    /// Creates and starts a container. Returns when its program is running.
    ///
    /// # Errors
    /// Returns the reason if the container cannot be started. In that case, nothing of it remains.
    ///
    /// # Cancel safety
    /// If the future is dropped, the start continues, and the container appears in [`Runtime::observe`].
    pub async fn start(&self, plan: ContainerPlan) -> Result<Started, StartError> {
        self.start_in(None, plan).await
    }

    /// Like [`Runtime::start`]. A container with a slot continues with the files of its stopped predecessor.
    ///
    /// # Errors
    /// Like [`Runtime::start`]. The slot then keeps its files.
    pub async fn start_in(&self, slot: Option<LayerSlot>, plan: ContainerPlan) -> Result<Started, StartError> {
        let inner = Arc::clone(&self.inner);
        let started = crate::blocking_in(&self.inner.tasks, move || start::start(&inner, plan, slot.as_ref()));
        started.await.unwrap_or_else(|error| Err(StartError::other(error.to_string())))
    }

    /// Restarts a container that has exited. Its files and logs are preserved.
    ///
    /// # Errors
    /// Returns an error if the container does not exist, if it is running, or if it cannot be started, as for
    /// [`Runtime::start`]. After a failed start, the container's state is [`ContainerState::Exited`] with the exit code
    /// that Docker uses.
    ///
    /// # Cancel safety
    /// The same as for [`Runtime::start`].
    pub async fn start_again(&self, plan: ContainerPlan) -> Result<Started, StartError> {
        self.start_again_in(None, plan).await
    }

    /// Like [`Runtime::start_again`]. The container gets its files back from a successor that could not start.
    ///
    /// # Errors
    /// Like [`Runtime::start_again`], and if a container with another image or spec has replaced this one.
    pub async fn start_again_in(&self, slot: Option<LayerSlot>, plan: ContainerPlan) -> Result<Started, StartError> {
        let inner = Arc::clone(&self.inner);
        let started = crate::blocking_in(&self.inner.tasks, move || start::start_again(&inner, plan, slot.as_ref()));
        started.await.unwrap_or_else(|error| Err(StartError::other(error.to_string())))
    }

    /// Returns whether this is the first runtime since the host's boot.
    pub fn is_after_boot(&self) -> bool {
        self.inner.is_after_boot
    }

    /// Returns the state of each container on this node, by id.
    pub fn observe(&self) -> States {
        self.inner.table().states().clone()
    }

    /// Returns running containers whose data folder no longer exists. This runtime cannot manage them.
    pub fn strays(&self) -> Vec<&str> {
        let runs =
            |id: &&str| !self.inner.hierarchies.processes(&self.inner.cgroup(id)).is_ok_and(|all| all.is_empty());
        self.inner.strays.iter().map(String::as_str).filter(runs).collect()
    }

    /// Returns the state of a container, or `None` if it does not exist.
    pub fn state(&self, id: &str) -> Option<ContainerState> {
        self.inner.state_of(id)
    }

    /// Returns the program and arguments of a container. The list is empty if the container does not exist or its plan
    /// cannot be read.
    pub fn argv(&self, id: &str) -> Vec<String> {
        self.inner.table().get(id).map(|entry| entry.argv.clone()).unwrap_or_default()
    }

    /// Returns the folder that contains the container's `hosts`, `hostname` and `resolv.conf`, which are mounted in its
    /// `/etc`.
    pub fn files_of(&self, id: &str) -> PathBuf {
        self.inner.dir(id).join("files")
    }

    /// Returns the folder with the files that a container has written, in the format of overlayfs.
    pub fn own_layer(&self, id: &str) -> PathBuf {
        self.inner.dir(id).join("upper")
    }

    /// Returns the folders that contain a container's files, by Docker's names such as `UpperDir`. `layers` are the
    /// layers of its image, bottom first, if the image still exists. `pid` is the first process, or 0.
    pub fn layers_of(&self, id: &str, layers: Option<Vec<PathBuf>>, pid: u32) -> BTreeMap<String, String> {
        let dir = self.inner.dir(id);
        let layers = layers.or_else(|| Some(dir.order().ok()?.plan.layers)).unwrap_or_default();
        let layers: Vec<String> = layers.iter().rev().map(|layer| layer.display().to_string()).collect();
        // The merged root file system is mounted only in the container's mount namespace. The host can access it
        // through the container's first process.
        let merged = if pid == 0 { dir.rootfs() } else { format!("/proc/{pid}/root").into() };
        let own = [("MergedDir", merged), ("UpperDir", dir.join("upper")), ("WorkDir", dir.join("work"))];
        let own = own.map(|(name, path)| (name.to_owned(), path.display().to_string()));
        own.into_iter().chain([("LowerDir".to_owned(), layers.join(":"))]).collect()
    }

    /// Returns the layers of each image that a container has mounted.
    pub fn mounted_layers(&self, id: &str) -> Vec<Vec<PathBuf>> {
        let layers = |mount: crate::PlannedMount| match mount.source {
            MountSource::Layers { layers, .. } => Some(layers),
            _ => None,
        };
        self.inner.dir(id).order().into_iter().flat_map(|order| order.plan.mounts).filter_map(layers).collect()
    }

    /// Returns the environment variables of a container's program, or none if the container is unknown.
    pub fn env(&self, id: &str) -> Vec<String> {
        self.inner.dir(id).order().map(|order| order.plan.env).unwrap_or_default()
    }

    /// Returns the labels and variables that the container's log options name, and the tag.
    pub fn log_details(&self, id: &str) -> BTreeMap<String, String> {
        self.inner.dir(id).order().map(|order| order.plan.log_details).unwrap_or_default()
    }

    /// Returns when a container was created, if its files exist and the file system records this time.
    pub fn made_at(&self, id: &str) -> Option<TimestampMs> {
        let made = std::fs::metadata(&self.inner.dir(id).0).ok()?.created().ok()?;
        let since = made.duration_since(UNIX_EPOCH).ok()?;
        u64::try_from(since.as_millis()).ok().map(TimestampMs)
    }

    /// Returns when the container was last started, in nanoseconds since 1970, or `None` if it was never started.
    ///
    /// # Errors
    /// Returns an error if the record cannot be read.
    pub fn started_at_ns(&self, id: &str) -> Result<Option<u64>, OperateError> {
        self.inner.dir(id).started_at_ns().map_err(|source| OperateError::Io { id: id.to_owned(), source })
    }

    /// Records that deployers can write these folders. From then on, no mount follows a link below them.
    ///
    /// # Errors
    /// Returns an error if the list cannot be stored.
    pub fn add_deployer_folders(&self, folders: &[String]) -> std::io::Result<()> {
        // Two writers would lose each other's folders.
        static WRITING: Mutex<()> = Mutex::new(());
        let _turn = WRITING.lock().unwrap_or_else(std::sync::PoisonError::into_inner);
        DeployerFolders::add(&self.inner.config.containers_dir, folders)
    }

    /// Returns the record of the disks to which containers have written.
    pub fn used_disks(&self) -> crate::disks::UsedDisks {
        crate::disks::UsedDisks::new(&self.inner.config.containers_dir)
    }

    /// Returns whether a running task of a service mounts this volume, or this path of the host.
    pub fn has_task_on(&self, source: &str) -> bool {
        let is_path = |mount: &crate::MountSource| matches!(mount, crate::MountSource::Bind { path, .. } if path.as_os_str() == source);
        let running = self.observe().into_iter().filter(|(_, state)| matches!(state, ContainerState::Running { .. }));
        running.filter_map(|(id, _)| Some(self.inner.dir(&id).order().ok()?.plan)).any(|plan| {
            let mounts_it =
                plan.volumes().any(|name| name == source) || plan.mounts.iter().any(|it| is_path(&it.source));
            plan.log_owner.is_some() && mounts_it
        })
    }

    pub(crate) fn deployer_folders(&self) -> std::io::Result<DeployerFolders> {
        DeployerFolders::read(&self.inner.config.containers_dir)
    }

    /// Subscribes to future exits of containers. A listener that falls behind must call [`observe`](Runtime::observe)
    /// again.
    pub fn exits(&self) -> broadcast::Receiver<ExitEvent> {
        self.inner.exits.subscribe()
    }

    /// Sends a signal to the container's first process. Does nothing if the container has exited.
    ///
    /// # Errors
    /// Returns an error if the container does not exist, or if the signal cannot be sent.
    pub fn signal(&self, id: &str, signal: i32) -> Result<(), OperateError> {
        self.send(id, signal).map(drop)
    }

    /// Like [`Runtime::signal`]. Returns whether the process was found.
    fn send(&self, id: &str, signal: i32) -> Result<bool, OperateError> {
        let init = {
            let table = self.inner.table();
            let entry = table.get(id).ok_or_else(|| OperateError::NotFound(id.to_owned()))?;
            if !matches!(table.state(id), Some(ContainerState::Running { .. })) {
                return Ok(false);
            }
            entry.init
        };
        let io = |source| OperateError::Io { id: id.to_owned(), source };
        match init.open().map_err(io)? {
            Some(pidfd) => sys::send_signal(&pidfd, signal).map(|()| true).map_err(io),
            None => Ok(false),
        }
    }

    /// Kills the container's first process, whose end kills all others. If that process cannot be identified, kills
    /// everything in the container's cgroup.
    ///
    /// # Errors
    /// Returns an error if the container does not exist, or if the kernel refuses.
    pub fn kill(&self, id: &str) -> Result<(), OperateError> {
        let is_sent = match self.send(id, libc::SIGKILL) {
            Err(OperateError::Io { .. }) => false,
            other => other?,
        };
        let is_missed = !is_sent && matches!(self.inner.state_of(id), Some(ContainerState::Running { .. }));
        // Without a lease, thawing would let the other processes run for a moment.
        if is_missed || self.inner.leases().has_expired(id) {
            let killed = self.inner.hierarchies.kill(&self.inner.cgroup(id));
            return killed.map_err(|source| OperateError::Io { id: id.to_owned(), source });
        }
        self.wake(id)
    }

    /// Removes an exited container: its cgroup, its files, and its logs if requested. Volumes are preserved. Does
    /// nothing if the container does not exist.
    ///
    /// # Errors
    /// Returns an error if the container is running, or if something cannot be removed.
    pub async fn delete(&self, id: &str, with_logs: bool) -> Result<(), OperateError> {
        self.inner.awaited().remove(id);
        if with_logs {
            self.inner.send_rest(id).await;
        }
        let (inner, name) = (Arc::clone(&self.inner), id.to_owned());
        let done = crate::blocking_in(&self.inner.tasks, move || remove::delete(&inner, &name, with_logs));
        done.await.unwrap_or_else(|e| Err(OperateError::Io { id: id.to_owned(), source: io::Error::other(e) }))
    }

    /// Prepares the files of a container that was never started, so that files can be copied to and from it. Does
    /// nothing for other containers.
    ///
    /// # Errors
    /// Returns an error if the files cannot be created.
    pub async fn lay_out(&self, plan: ContainerPlan) -> Result<(), StartError> {
        let inner = Arc::clone(&self.inner);
        let done = crate::blocking_in(&self.inner.tasks, move || start::lay_out(&inner, plan));
        done.await.unwrap_or_else(|e| Err(StartError::other(e.to_string())))
    }

    /// Runs an additional process in a container and waits until it exits. Keeps up to 4 KiB of its combined output.
    ///
    /// # Errors
    /// Returns an error if the process cannot be started.
    ///
    /// # Cancel safety
    /// If the future is dropped, the process is killed.
    pub async fn exec(
        &self,
        id: &str,
        argv: Vec<String>,
        env: Vec<String>,
        user: Option<String>,
        timeout: std::time::Duration,
    ) -> Result<ExecOutcome, ExecError> {
        let order = crate::ExecOrder { argv, env, user, ..Default::default() };
        enter::exec(&self.inner, id, order, timeout, enter::KeptOutput::Start).await
    }

    /// Like [`Self::exec`], with all settings of the process. Returns the end of a long output.
    ///
    /// # Errors
    /// As for [`Self::exec`].
    pub async fn exec_order(
        &self,
        id: &str,
        order: crate::ExecOrder,
        timeout: std::time::Duration,
    ) -> Result<ExecOutcome, ExecError> {
        enter::exec(&self.inner, id, order, timeout, enter::KeptOutput::End).await
    }

    /// Changes the resource limits of a running container. Does nothing if the container is not running.
    ///
    /// # Errors
    /// Returns an error if the kernel rejects a limit.
    pub fn limit(&self, id: &str, wanted: &Resources, processors: &ProcessorChange) -> io::Result<()> {
        if !matches!(self.inner.state_of(id), Some(ContainerState::Running { .. })) {
            return Ok(());
        }
        let cpu_shares = processors.shares.unwrap_or_default();
        let wanted = PlannedResources { cpu_shares, ..crate::spec::resources(wanted) };
        let cgroup = self.inner.cgroup(id);
        self.inner.hierarchies.limit(&cgroup, &wanted)?;
        let (cpus, memory_nodes) = (processors.cpus.as_deref(), processors.memory_nodes.as_deref());
        self.inner.hierarchies.place(&cgroup, cpus, memory_nodes)
    }

    /// Returns the resource usage of a running container.
    pub fn usage(&self, id: &str) -> Option<Usage> {
        let Some(ContainerState::Running { pid, .. }) = self.inner.state_of(id) else { return None };
        let usage = self.inner.hierarchies.usage(&self.inner.cgroup(id));
        let table = crate::proc::text(format!("/proc/{pid}/net/dev")).unwrap_or_default();
        let interfaces = interfaces(&table);
        Some(Usage {
            received_bytes: interfaces.iter().map(|one| one.received.bytes).sum(),
            sent_bytes: interfaces.iter().map(|one| one.sent.bytes).sum(),
            interfaces,
            ..usage
        })
    }

    /// Counts the open connections from outside to a running container that has its own network namespace. Blocks the
    /// thread: the kernel searches all connections of the host, unless the container has no sockets.
    pub fn callers(&self, id: &str) -> Option<Callers> {
        let Some(ContainerState::Running { pid, .. }) = self.inner.state_of(id) else { return None };
        // Without IPv6, its tables do not exist.
        let read = |name| crate::proc::text(format!("/proc/{pid}/net/{name}")).unwrap_or_default();
        let table = |(table, counts)| if has_sockets(&read(counts)) { read(table) } else { String::new() };
        Some(Callers::in_tables(&[("tcp", "sockstat"), ("tcp6", "sockstat6")].map(table)))
    }

    /// Returns the pids of a running container's processes, as seen on the host.
    pub fn processes(&self, id: &str) -> Option<Vec<u32>> {
        let Some(ContainerState::Running { .. }) = self.inner.state_of(id) else { return None };
        let processes = self.inner.hierarchies.processes(&self.inner.cgroup(id)).ok()?;
        Some(processes.into_iter().filter_map(|pid| u32::try_from(pid.as_raw_nonzero().get()).ok()).collect())
    }

    /// Announces that a client will attach to the container's next run. The container's output then waits for this
    /// client for a limited time.
    pub fn await_reader(&self, id: &str) {
        self.inner.awaited().insert(id.to_owned());
    }

    /// Cancels [`Runtime::await_reader`], because no client will attach to the container's next run.
    pub fn await_nobody(&self, id: &str) {
        self.inner.awaited().remove(id);
    }

    /// Starts an operation in a container, and returns a connection to it.
    ///
    /// # Errors
    /// Returns an error if the container does not exist, or if the operation needs a running container and it has
    /// stopped.
    pub async fn enter(&self, id: &str, order: &EnterOrder) -> Result<Entered, ExecError> {
        enter::enter(&self.inner, id, order).await
    }

    /// Returns the output of a container. This also works after it has exited, until its logs are deleted.
    pub fn logs(&self, id: &str, query: LogQuery) -> BoxStream<'static, io::Result<LogLine>> {
        let LogQuery { tail, since_ns, follow } = query;
        let source = LogSource { id: id.to_owned(), tail, since_ns, ..LogSource::default() };
        let lines = self.merged_logs(vec![source], follow).flat_map(|news| {
            futures::stream::iter(match news {
                LogNews::Lines(lines) => lines.into_iter().map(|(_, line)| Ok(line)).collect(),
                LogNews::Current => Vec::new(),
                LogNews::Unreadable(_, error) => vec![Err(error)],
            })
        });
        lines.boxed()
    }

    /// Returns the output of several containers, ordered by time.
    pub fn merged_logs(&self, sources: Vec<LogSource>, follow: bool) -> BoxStream<'static, LogNews> {
        let inner = Arc::clone(&self.inner);
        let has_ended = move |id: &str| !matches!(inner.state_of(id), Some(ContainerState::Running { .. }));
        let place = |source: LogSource| {
            let logs = self.inner.log_folder(&source.id);
            (source, logs)
        };
        logs::stream(sources.into_iter().map(place).collect(), logs::Follow::at_once_if(follow), has_ended).boxed()
    }

    /// Returns the containers that mount a volume. Earlier runs and replaced containers hold none.
    pub fn volume_users(&self, name: &str) -> Vec<String> {
        let table = self.inner.table();
        let users = table.iter().filter(|(id, entry)| entry.volumes.iter().any(|v| v == name) && !table.is_earlier(id));
        users.map(|(id, entry)| entry.identity.as_ref().map_or(id, |own| &own.id).clone()).collect()
    }

    /// Stops counting a container as a user of this volume, because the container is being removed.
    pub(crate) fn let_go(&self, id: &str, volume: &str) {
        self.inner.table().let_go(id, volume);
    }

    /// Returns the ids of all containers that have a state folder.
    pub(crate) fn folders(&self) -> io::Result<Vec<String>> {
        let entries = std::fs::read_dir(&self.inner.config.containers_dir)?;
        let names = entries.flatten().filter_map(|entry| entry.file_name().into_string().ok());
        Ok(names.filter(|id| is_good_id(id)).collect())
    }

    pub(crate) fn state_dir(&self, id: &str) -> StateDir {
        self.inner.dir(id)
    }

    /// Returns the names and paths of the volumes in a container's plan.
    ///
    /// # Errors
    /// Returns an error if the plan cannot be read.
    pub fn volumes_of(&self, id: &str) -> io::Result<Vec<(String, PathBuf)>> {
        let order = match self.inner.dir(id).order() {
            // The container was being removed.
            Err(error) if error.kind() == io::ErrorKind::NotFound => return Ok(Vec::new()),
            order => order?,
        };
        let volumes = order.plan.mounts.into_iter().filter_map(|mount| match mount.source {
            MountSource::Volume { name, path, .. } => Some((name, path)),
            _ => None,
        });
        Ok(volumes.collect())
    }

    /// Stops watching the containers, and waits for operations in progress. The containers keep running.
    pub async fn close(&self) {
        self.inner.stop.cancel();
        self.inner.tasks.close();
        self.inner.tasks.wait().await;
    }
}

fn lock<T>(mutex: &Mutex<T>) -> MutexGuard<'_, T> {
    mutex.lock().unwrap_or_else(PoisonError::into_inner)
}

impl Inner {
    fn table(&self) -> MutexGuard<'_, Table> {
        // A poisoned lock is safe to use: no code panics while the table is only partly changed.
        self.table.lock().unwrap_or_else(PoisonError::into_inner)
    }

    fn awaited(&self) -> MutexGuard<'_, BTreeSet<String>> {
        self.awaited.lock().unwrap_or_else(PoisonError::into_inner)
    }

    fn state_of(&self, id: &str) -> Option<ContainerState> {
        self.table().state(id).cloned()
    }

    fn dir(&self, id: &str) -> StateDir {
        StateDir(self.config.containers_dir.join(id))
    }

    fn run_dir(&self, id: &str) -> PathBuf {
        self.config.run_dir.join(id)
    }

    /// Returns the path of a container's cgroup in all hierarchies.
    fn cgroup(&self, id: &str) -> String {
        let known = self.table().get(id).and_then(|entry| entry.cgroup.clone());
        let of_plan = || self.dir(id).order().ok().map(|order| order.cgroup);
        known.or_else(of_plan).unwrap_or_else(|| self.new_cgroup(id, ""))
    }

    /// Returns the path for the cgroup of a new container. `parent` may be empty.
    fn new_cgroup(&self, id: &str, parent: &str) -> String {
        let parent = if parent.is_empty() { self.config.cgroup_parent.clone() } else { parent_path(parent) };
        format!("{}/{id}", parent.trim_end_matches('/'))
    }

    /// Kills and removes a container's cgroup. A parent that the user named stays, because it may have limits.
    fn remove_cgroup(&self, cgroup: &str) -> io::Result<()> {
        let is_own = Path::new(cgroup).starts_with(&self.config.cgroup_parent);
        self.hierarchies.remove(cgroup, is_own)
    }

    /// Adds a running container to the table, and watches its shim.
    fn watch(self: &Arc<Self>, order: &Order, init: ProcessId, started_at_ns: u64, shim: OwnedFd) {
        let id = order.plan.id.clone();
        let state = ContainerState::Running { pid: init.pid, started_at_ns };
        self.table().insert(&id, Entry::of(Some(order), init), state);
        let watching = watch::watch(Arc::clone(self), id, shim);
        self.tasks.spawn_on(watching, &self.executor);
        self.forward(order);
        self.pack(order);
    }
}

/// Returns whether `id` is valid as the name of a folder and a cgroup.
fn is_good_id(id: &str) -> bool {
    (1..=100).contains(&id.len())
        && id.starts_with(|c: char| c.is_ascii_alphanumeric())
        && id.chars().all(|c| c.is_ascii_alphanumeric() || "_.-".contains(c))
}
