//! The host of a real node. Containers come from `runtime`, networks from `overlay`, and images and volumes from their
//! stores.

use std::borrow::Cow;
use std::collections::{BTreeMap, BTreeSet, HashMap};
use std::net::{IpAddr, SocketAddr};
use std::path::PathBuf;
use std::sync::{Arc, Mutex, MutexGuard, OnceLock, PoisonError};
use std::time::{Duration, SystemTime, UNIX_EPOCH};
use std::{fs, io};

use futures::StreamExt as _;
use futures::future::BoxFuture;
use futures::stream::{self, BoxStream};
use imbl::ordmap::DiffItem;
use ipnet::Ipv4Net;
use rswarm_api::events::EventLog;
use rswarm_api::pb::{self, Event};
use rswarm_api::tls::Credentials;
use rswarm_image::{Image, ImageStore};
use rswarm_metrics::recorded::EVENTS;
use rswarm_netd::handover::Handover;
use rswarm_overlay::Overlay;
use rswarm_runtime::volume::{Held, Volumes};
use rswarm_runtime::{
    ContainerPlan, ContainerState, DeviceSpecs, Identity, NetNs, NodePaths, PlanError, Runtime, Sandbox, States,
    container_plan, stop_signal,
};
use rswarm_types::assignment::{AssignedTask, Assignments};
use rswarm_types::cluster::GossipKeys;
use rswarm_types::edge::table::EdgeTable;
use rswarm_types::errors::chain;
use rswarm_types::examination::{Examination, ExamineRequest, FastPathState};
use rswarm_types::host_access::ProcessorChange;
use rswarm_types::image_fetch::NextImage;
use rswarm_types::load::LoadQuestion;
use rswarm_types::node::GenericResource;
use rswarm_types::session::{LogBatch, StreamRequest};
use rswarm_types::spec::LifecycleHook;
use rswarm_types::spec::Resources;
use rswarm_types::spec::firewall::Refusals;
use rswarm_types::template;
use rswarm_types::units::TimestampMs;
use rswarm_types::volume::HeldVolume;
use rswarm_types::{NodeId, TaskId};
use tokio::sync::broadcast::error::RecvError;
use tokio::sync::{mpsc, watch};

use crate::edge::Edge;
use crate::enter::{self, BuildOrder, Caller, Ending};
use crate::examine::{self, Disk};
use crate::files;
use crate::health::{Check, ProbeResult, check_of};
use crate::host::{Containers, FetchFailure, Host, Networks, PrepareError, StartFailure, StopSignal, VolumeRemoval};
use crate::load::Samples;
use crate::look;
use crate::neighbours::{self};
use crate::payload_files::{NodeFacts, PayloadFiles, subject};
use crate::plan::Container;
use crate::volumes::VolumeHost;

mod backups;
mod cgroups;
mod creation;
mod disks;
mod docker_folders;
mod hooks;
mod images;
mod inner_volumes;
mod json_logs;
mod layers;
mod logs;
mod managed;
mod mounts;
mod networks;
mod outdated;
mod sandbox;
mod start;
mod volumes;
mod writers;

pub use docker_folders::DockerFolders;
pub use json_logs::json_log_of;
pub(crate) use managed::copies_in;
pub use managed::{Managed, is_empty_path};
use sandbox::no_sandbox;

const NS_PER_MS: u64 = 1_000_000;
/// Time between two checks whether a container is still paused.
const PAUSE_POLL: Duration = Duration::from_millis(500);
/// Pause after an error, before the overlay watches the networks again.
const WATCH_AGAIN: Duration = Duration::from_secs(1);

/// See the module comment.
pub struct RealHost {
    pub node: NodeId,
    pub runtime: Runtime,
    /// The last states from the runtime, and the same states in the agent's format.
    pub seen: Mutex<(States, Containers)>,
    pub images: ImageStore,
    pub restic: crate::backup::Restic,
    pub volumes: Volumes,
    pub managed: Managed,
    /// Mounted volumes of containers that are about to start.
    pub held: Mutex<BTreeMap<TaskId, Held>>,
    pub overlay: Overlay,
    pub handover: Handover,
    pub edge: Arc<Edge>,
    pub disk: Disk,
    pub samples: Arc<Samples>,
    pub incidents: crate::incidents::Incidents,
    pub volume_names: crate::volume_list::Names,
    pub events: EventLog,
    /// `None` if this node is in no cluster.
    pub credentials: Option<Credentials>,
    /// Cgroups that were created for netd, the edge and the dashboard, to be removed with the networks.
    pub own_cgroups: Vec<PathBuf>,
    /// User-defined resources of this node.
    pub generic_resources: Vec<GenericResource>,
    pub device_specs: DeviceSpecs,
    /// Locked while a container reserves resources.
    pub claiming: tokio::sync::Mutex<()>,
    /// Set soon after the start.
    pub managers: OnceLock<watch::Receiver<Vec<SocketAddr>>>,
    /// A lock for each image name, so that only one pull runs at a time. The others then find the image.
    pub pulls: Mutex<HashMap<String, images::PullLock>>,
    /// Standalone containers. They may run again after an exit.
    pub standalone: Arc<Mutex<BTreeSet<TaskId>>>,
    /// Containers of services that will run again after their next exit.
    pub restarting: Arc<Mutex<BTreeSet<TaskId>>>,
    pub payloads: PayloadFiles,
    pub docker_folders: DockerFolders,
    pub facts: NodeFacts,
    pub builds: mpsc::Sender<BuildOrder>,
    /// Last known address and subnet of the containers' gateway.
    pub gateway: Mutex<Option<Ipv4Net>>,
    /// Notified after the removal of a container, which may have left its layer.
    pub removed: tokio::sync::Notify,
}

fn lock<T>(mutex: &Mutex<T>) -> MutexGuard<'_, T> {
    mutex.lock().unwrap_or_else(PoisonError::into_inner)
}

impl RealHost {
    /// Returns the task with its templates filled in for this node.
    fn expanded<'a>(&self, task: &'a AssignedTask) -> Result<Cow<'a, AssignedTask>, String> {
        // Docker only supports templates in services.
        let container = if task.is_standalone() {
            None
        } else {
            template::expand(&subject(task, &self.facts))
                .map_err(|wrong| wrong.iter().map(ToString::to_string).collect::<Vec<_>>().join("; "))?
        };
        Ok(match container {
            None => Cow::Borrowed(task),
            Some(container) => {
                let mut spec = task.spec.as_ref().clone();
                spec.task.container = container;
                Cow::Owned(AssignedTask { spec: Arc::new(spec), ..task.clone() })
            }
        })
    }

    fn plan(&self, task: &AssignedTask, image: &Image, sandbox: &Sandbox) -> Result<ContainerPlan, PlanError> {
        let payloads = self.payloads.of(task.id);
        let node = NodePaths { volumes: self.volumes.path(), payloads: &payloads };
        let (id, defaults) = (task.id.to_string(), self.runtime.defaults());
        let mut plan = container_plan(
            &id,
            &self.local_spec(task, &image.config),
            &inner_volumes::config_for(task, &image.config),
            &image.layers,
            sandbox,
            node,
            defaults,
        )?;
        self.mount_originals(task, &mut plan);
        self.mount_images(task, &mut plan)?;
        self.docker_folders.add_to(&mut plan);
        plan.host.inner_volumes = inner_volumes::paths(task, &image.config);
        // Unmounting a durable layer flushes its whole disk. Only layers that are used again need that, and volumes.
        let is_used_again = task.is_standalone() || self.hands_layer_on(task);
        plan.host.is_volatile = !is_used_again && !plan.keeps_data();
        plan.oom_score_adj = crate::pressure::Scores::among([task]).of(task);
        plan.host.users = self.runtime.user_map().filter(|_| !task.shares_users()).cloned();
        if plan.host.users.is_some()
            && let Some(conflict) = task.host.remap_conflict(&task.spec.task, sandbox.netns == NetNs::Host)
        {
            let fix = if task.is_standalone() { "add --userns=host" } else { "rswarm service update --userns=host" };
            return Err(PlanError { violations: vec![format!("{conflict}; {fix}")] });
        }
        plan.check_arguments().map(|()| plan)
    }

    /// Returns whether a project's task already has a container, which is about to start again.
    fn is_again(&self, task: &AssignedTask) -> bool {
        task.starts_alone && self.runtime.state(&task.id.to_string()).is_some()
    }

    fn stop_signal(&self, task: Option<&AssignedTask>) -> i32 {
        let Some(spec) = task.map(|task| &task.spec.task.container) else { return libc::SIGTERM };
        let image = self.images.get(&spec.image).map(|image| image.config).unwrap_or_default();
        stop_signal(&spec.stop_signal, &image)
    }
}

/// Converts a container's state to the agent's format.
fn container(state: &ContainerState) -> Container {
    match state {
        ContainerState::Running { pid, started_at_ns } => {
            Container::Running { pid: *pid, started_at_ms: started_at_ns / NS_PER_MS }
        }
        ContainerState::Exited(exit) => {
            Container::Exited { code: exit.code, oom: exit.oom, at_ms: exit.at_ns / NS_PER_MS }
        }
        ContainerState::Lost(why) => Container::Lost(why.clone()),
    }
}

impl Host for RealHost {
    fn wall(&self) -> TimestampMs {
        let since = SystemTime::now().duration_since(UNIX_EPOCH).unwrap_or_default();
        TimestampMs(u64::try_from(since.as_millis()).unwrap_or(u64::MAX))
    }

    fn random(&self) -> u64 {
        use std::hash::{BuildHasher, Hasher};
        // The standard library takes the seed from the operating system.
        std::collections::hash_map::RandomState::new().build_hasher().finish()
    }

    fn filled_in(&self, task: &Arc<AssignedTask>) -> Arc<AssignedTask> {
        match self.expanded(task) {
            Ok(Cow::Owned(task)) => Arc::new(task),
            // Errors do not matter here, because a task with invalid templates never starts.
            Ok(Cow::Borrowed(_)) | Err(_) => Arc::clone(task),
        }
    }

    fn prepare<'a>(&'a self, task: &'a AssignedTask) -> BoxFuture<'a, Result<u16, PrepareError>> {
        Box::pin(async move {
            let expanded = self.expanded(task).map_err(PrepareError::Rejected)?;
            let task = &*expanded;
            self.await_disks(task).await?;
            outdated::check(task).await?;
            let image = self.image_for_start(task).await?;
            for mount in task.spec.task.container.image_mounts() {
                self.image_for_start(&images::for_image_of(task, mount)).await?;
            }
            // This plan also checks the spec, so that errors are reported before the start.
            let plan = self.plan(task, &image, &no_sandbox(task));
            let names = plan.iter().flat_map(ContainerPlan::volumes);
            let missing = names.filter(|name| self.volumes.stored(name).is_err()).map(str::to_owned).collect();
            self.make_volumes(task, &image).await?;
            let plan = plan.map_err(|error| PrepareError::Rejected(error.to_string()))?;
            self.fill_new_volumes(task, &plan, &missing).await.map_err(PrepareError::Failed)?;
            let tcp = |port: &String| port.strip_suffix("/tcp").unwrap_or(port).parse().ok();
            let ports: Vec<u16> = image.config.exposed_ports.iter().filter_map(tcp).collect();
            Ok(if let [only] = ports[..] { only } else { 0 })
        })
    }

    fn create<'a>(&'a self, task: &'a AssignedTask, orders: &'a Assignments) -> BoxFuture<'a, Result<bool, String>> {
        Box::pin(self.create_task(task, orders))
    }

    fn leave_container<'a>(
        &'a self,
        task: &'a AssignedTask,
        orders: &'a Assignments,
    ) -> BoxFuture<'a, Result<(), String>> {
        Box::pin(self.leave_unstarted(task, orders))
    }

    fn fetch_image<'a>(&'a self, image: &'a NextImage) -> BoxFuture<'a, Result<(), FetchFailure>> {
        Box::pin(self.get_ahead(image))
    }

    fn volume_plugins(&self) -> Vec<String> {
        self.volumes.plugins()
    }

    fn named_volumes(&self) -> Option<Vec<HeldVolume>> {
        static WARNING: std::sync::Once = std::sync::Once::new();
        let warn =
            |error: &std::io::Error| WARNING.call_once(|| tracing::warn!(%error, "cannot list the volumes; retrying"));
        self.volume_names.read(&self.volumes).inspect_err(warn).ok()
    }

    fn image_volumes(&self, image: &str) -> Vec<String> {
        self.images.get(image).map(|image| image.config.volumes).unwrap_or_default()
    }

    fn unusual_mounts(&self, task: &AssignedTask, pid: u32) -> (Vec<String>, Vec<String>) {
        self.expanded(task).map(|task| self.mounts_unlike_their_specs(&task, pid)).unwrap_or_default()
    }

    fn has_inner_volumes(&self, task: &AssignedTask) -> bool {
        !self.inner_volumes(task).is_empty()
    }

    fn merge_inner_volumes<'a>(&'a self, task: &'a AssignedTask) -> BoxFuture<'a, ()> {
        Box::pin(self.merge_volumes(task))
    }

    fn devices(&self) -> (Vec<String>, Vec<GenericResource>) {
        let devices = self.device_specs.devices();
        let resource = |(kind, names)| GenericResource { kind, count: 0, names };
        let distinct = devices.distinct().into_iter().filter(|(_, names)| !names.is_empty());
        (devices.names(), distinct.map(resource).collect())
    }

    fn mount<'a>(&'a self, task: &'a AssignedTask) -> BoxFuture<'a, Result<(), StartFailure>> {
        Box::pin(async move {
            let failed = |text: String| StartFailure { text, exit_code: None, lacks_space: false };
            let expanded = self.expanded(task).map_err(failed)?;
            let task = &*expanded;
            self.remember_disks(task).await.map_err(failed)?;
            outdated::check(task).await.map_err(|error| failed(error.to_string()))?;
            let image = self.bring_image(task).await.map_err(|error| failed(error.to_string()))?;
            let names = self.make_volumes(task, &image).await.map_err(|error| failed(error.to_string()))?;
            let names: Vec<&str> = names.iter().map(String::as_str).collect();
            let held = self.volumes.hold(&task.id.to_string(), &names).await.map_err(|error| failed(chain(&error)))?;
            lock(&self.held).insert(task.id, held);
            Ok(())
        })
    }

    fn start<'a>(
        &'a self,
        task: &'a AssignedTask,
        assignments: &'a Assignments,
    ) -> BoxFuture<'a, Result<(), StartFailure>> {
        Box::pin(self.start_task(task, assignments))
    }

    fn check<'a>(&'a self, task: &'a AssignedTask) -> BoxFuture<'a, Option<Check>> {
        Box::pin(async move {
            let spec = &task.spec.task.container;
            let image = self.image(&spec.image).await;
            check_of(spec.healthcheck.as_ref(), image.as_ref().and_then(|i| i.config.healthcheck.as_ref()))
        })
    }

    fn let_answer(&self, id: TaskId, patience: Duration) -> BoxFuture<'_, ()> {
        Box::pin(async move {
            look::await_edges(&self.runtime, id, &self.edge).await;
            look::await_silence(&self.runtime, id, patience).await;
        })
    }

    fn signal<'a>(
        &'a self,
        id: TaskId,
        task: Option<&'a AssignedTask>,
        signal: StopSignal,
    ) -> BoxFuture<'a, Result<(), String>> {
        Box::pin(async move {
            let id = id.to_string();
            let sent = match signal {
                StopSignal::Stop => {
                    self.runtime.signal(&id, self.stop_signal(task)).and_then(|()| self.runtime.wake(&id))
                }
                StopSignal::Kill => self.runtime.kill(&id),
                StopSignal::Number(number) => self.runtime.signal(&id, number),
            };
            match sent {
                Ok(()) | Err(rswarm_runtime::OperateError::NotFound(_)) => Ok(()),
                Err(error) => Err(chain(&error)),
            }
        })
    }

    fn hold(&self, id: TaskId, is_held: bool) -> BoxFuture<'_, Result<(), String>> {
        Box::pin(async move { self.runtime.hold(&id.to_string(), is_held).await.map_err(|error| error.to_string()) })
    }

    fn pause(&self, id: TaskId, is_paused: bool) -> BoxFuture<'_, Result<(), String>> {
        Box::pin(async move { self.runtime.pause(&id.to_string(), is_paused).await.map_err(|error| error.to_string()) })
    }

    fn limit(&self, id: TaskId, limits: Resources, processors: ProcessorChange) -> BoxFuture<'_, Result<(), String>> {
        Box::pin(async move {
            let runtime = self.runtime.clone();
            // Use a blocking thread: before the kernel lowers a memory limit, it may have to write memory to disk.
            let limited = rswarm_runtime::blocking(move || runtime.limit(&id.to_string(), &limits, &processors));
            limited.await.map_err(|error| error.to_string())?.map_err(|error| error.to_string())
        })
    }

    fn exchange_files(&self, task: &AssignedTask, assignments: &Assignments) -> Result<(), String> {
        let expanded = self.expanded(task)?;
        let task = &*expanded;
        for signal in self.payloads.exchange(&subject(task, &self.facts), assignments)? {
            tracing::info!(task.id = %task.id, signal, "replaced a secret or config; sending the signal");
            self.runtime.signal(&task.id.to_string(), signal).map_err(|error| chain(&error))?;
        }
        Ok(())
    }

    fn runs_again(&self, id: TaskId) {
        lock(&self.restarting).insert(id);
    }

    fn keep_log(&self, id: TaskId, has_failed: bool, age: Duration) -> BoxFuture<'_, ()> {
        Box::pin(async move {
            if let Err(error) = self.runtime.keep_log(&id.to_string(), has_failed, age).await {
                tracing::warn!(task.id = %id, %error, "cannot keep the log of a removed task");
            }
        })
    }

    fn note_failure(&self, task: &AssignedTask, why: &str) {
        self.incidents.note_failure(self.wall(), &self.facts.hostname, task, why);
    }

    fn note_incident(&self, topic: &str, words: &str) {
        self.incidents.note(self.wall(), None, topic, format!("{} {words}", self.facts.hostname));
    }

    fn remove(&self, id: TaskId, volumes: VolumeRemoval) -> BoxFuture<'_, Result<(), String>> {
        Box::pin(async move {
            self.payloads.remove(id);
            let id = id.to_string();
            if !matches!(self.runtime.state(&id), Some(ContainerState::Running { .. })) {
                self.remove_volumes(&id, volumes).await.map_err(|error| chain(&error))?;
            }
            self.runtime.delete(&id, true).await.map_err(|error| chain(&error))?;
            self.removed.notify_one();
            Ok(())
        })
    }

    fn discard_layers(&self) -> BoxFuture<'_, io::Result<()>> {
        Box::pin(async move {
            let parked = self.runtime.parked_layers()?;
            self.runtime.discard_layers(parked.into_iter().map(|(_, container)| container).collect()).await
        })
    }

    fn containers(&self) -> Containers {
        let mut seen = lock(&self.seen);
        let (last, containers) = &mut *seen;
        let now = self.runtime.observe();
        for change in last.diff(&now) {
            let (id, state) = match change {
                DiffItem::Add(id, state) | DiffItem::Update { new: (id, state), .. } => (id, Some(state)),
                DiffItem::Remove(id, _) => (id, None),
            };
            // Ignore containers that do not belong to rswarm.
            let Ok(id) = id.parse() else { continue };
            match state {
                Some(state) => drop(containers.insert(id, container(state))),
                None => drop(containers.remove(&id)),
            }
        }
        *last = now;
        containers.clone()
    }

    fn is_after_boot(&self) -> bool {
        self.runtime.is_after_boot()
    }

    fn identity(&self, id: TaskId) -> Option<Identity> {
        self.runtime.identity(&id.to_string())
    }

    fn discard_layer(&self, id: TaskId) -> BoxFuture<'_, io::Result<()>> {
        Box::pin(self.runtime.discard_layers([id.to_string()].into()))
    }

    fn mark_shut_down(&self, id: TaskId) {
        self.runtime.mark_shut_down(&id.to_string());
    }

    fn was_shut_down(&self, id: TaskId) -> bool {
        self.runtime.was_shut_down(&id.to_string())
    }

    fn argv(&self, id: TaskId) -> Vec<String> {
        self.runtime.argv(&id.to_string())
    }

    fn name_addresses(&self, id: TaskId, addresses: &[IpAddr]) -> io::Result<()> {
        let folder = self.runtime.files_of(&id.to_string());
        let hostname = fs::read_to_string(folder.join("hostname"))?;
        let hosts = folder.join("hosts");
        let text = files::hosts_at(&fs::read_to_string(&hosts)?, hostname.trim(), addresses);
        // Write to the existing file, because the container has it mounted.
        fs::write(hosts, text)
    }

    fn changes(&self) -> BoxStream<'static, ()> {
        let others = (Arc::clone(&self.standalone), Arc::clone(&self.restarting), self.payloads.clone());
        stream::unfold(
            (self.runtime.exits(), self.overlay.clone(), others),
            |(mut exits, overlay, others)| async move {
                match exits.recv().await {
                    Ok(exit) => {
                        // Tell the other nodes now, before the managers do. Skip containers that may run again with the
                        // same id, because the withdrawal would also hide the next run.
                        let is_final = |task: &TaskId| !lock(&others.0).contains(task) && !lock(&others.1).remove(task);
                        if let Some(task) = exit.id.parse().ok().filter(is_final) {
                            others.2.remove(task);
                            overlay.withdraw(task).await;
                        }
                        Some(((), (exits, overlay, others)))
                    }
                    Err(RecvError::Lagged(_)) => Some(((), (exits, overlay, others))),
                    Err(RecvError::Closed) => None,
                }
            },
        )
        .boxed()
    }

    fn converge<'a>(
        &'a self,
        assignments: &'a Arc<Assignments>,
        sandboxes: &'a BTreeSet<TaskId>,
    ) -> BoxFuture<'a, Result<Networks, String>> {
        Box::pin(self.converge_networks(assignments, sandboxes))
    }

    fn add_deployer_folders(&self, folders: &[String]) -> io::Result<()> {
        let folders: Vec<String> = folders.iter().filter(|entry| entry.starts_with('/')).cloned().collect();
        if folders.is_empty() { Ok(()) } else { self.runtime.add_deployer_folders(&folders) }
    }

    fn set_edge_table(&self, table: &Arc<EdgeTable>) {
        self.edge.set_table(table);
    }

    fn has_edge(&self) -> bool {
        self.edge.is_serving()
    }

    fn edge_metrics(&self) -> BoxFuture<'_, String> {
        Box::pin(async move { self.edge.metrics().await })
    }

    fn fast_path(&self) -> BoxFuture<'_, FastPathState> {
        Box::pin(async move { self.overlay.fast_path().await })
    }

    fn refusals(&self) -> BoxFuture<'_, Result<Vec<Refusals>, String>> {
        Box::pin(async move { self.overlay.refusals().await.map_err(|error| chain(&error)) })
    }

    fn repair(&self) -> BoxFuture<'_, Result<bool, String>> {
        Box::pin(async move {
            let repaired = self.overlay.repair().await.map_err(|error| chain(&error));
            self.follow_gateway().await;
            repaired
        })
    }

    fn disturbed(&self) -> BoxFuture<'_, ()> {
        Box::pin(async move {
            if let Err(error) = self.overlay.watch().await {
                tracing::warn!(error = chain(&error), "cannot watch the container networks; retrying");
                tokio::time::sleep(WATCH_AGAIN).await;
            }
        })
    }

    fn set_gossip_keys(&self, keys: GossipKeys) -> BoxFuture<'_, ()> {
        Box::pin(async move {
            self.overlay.set_gossip_keys(keys).await;
        })
    }

    fn is_dead(&self, node: NodeId) -> Option<bool> {
        let gossip = self.overlay.gossip();
        let view = gossip.borrow();
        let is_known = view.is_running && view.unsure.binary_search(&node).is_err();
        is_known.then(|| view.dead.binary_search(&node).is_ok())
    }

    fn announced(&self) -> Vec<SocketAddr> {
        let Some(credentials) = &self.credentials else { return Vec::new() };
        let notices = self.overlay.gossip().borrow().notices.clone();
        notices.iter().rev().filter_map(|notice| credentials.read_notice(notice)).flatten().collect()
    }

    fn sandboxes(&self) -> BTreeSet<TaskId> {
        self.overlay.sandboxes().unwrap_or_else(|error| {
            tracing::warn!(error = chain(&error), "cannot list the sandboxes");
            BTreeSet::new()
        })
    }

    fn probe<'a>(&'a self, id: TaskId, argv: &'a [String], timeout: Duration) -> BoxFuture<'a, ProbeResult> {
        Box::pin(async move {
            let id = id.to_string();
            let outcome = loop {
                // A paused container cannot answer.
                while self.runtime.is_paused(&id) {
                    tokio::time::sleep(PAUSE_POLL).await;
                }
                let frozen = self.runtime.frozen_for(&id);
                let outcome = self.runtime.exec(&id, argv.to_vec(), Vec::new(), None, timeout).await;
                // A check does not count if it failed because a copy or a lease froze the container.
                let has_passed = outcome.as_ref().is_ok_and(|outcome| outcome.code == Some(0));
                if has_passed
                    || !self.runtime.is_paused(&id)
                        && self.runtime.frozen_for(&id).saturating_sub(frozen) <= timeout / 2
                {
                    break outcome;
                }
            };
            match outcome {
                Ok(outcome) if outcome.timed_out => {
                    ProbeResult { code: None, output: format!("the health check took longer than {timeout:?}") }
                }
                Ok(outcome) => ProbeResult {
                    code: Some(outcome.code.unwrap_or(-1)),
                    output: String::from_utf8_lossy(&outcome.output).into_owned(),
                },
                Err(error) => ProbeResult { code: None, output: error.to_string() },
            }
        })
    }

    fn run_hook<'a>(&'a self, id: TaskId, pid: u32, hook: &'a LifecycleHook) -> BoxFuture<'a, Result<(), String>> {
        Box::pin(hooks::run(&self.runtime, id, pid, hook))
    }

    fn logs(&self, request: &StreamRequest) -> BoxStream<'static, LogBatch> {
        self.merged_logs(request)
    }

    fn lay_out<'a>(&'a self, task: &'a AssignedTask) -> BoxFuture<'a, Result<(), String>> {
        Box::pin(async move {
            let image = self.bring_image(task).await.map_err(|error| error.to_string())?;
            self.make_volumes(task, &image).await.map_err(|error| error.to_string())?;
            let plan = self.plan(task, &image, &no_sandbox(task)).map_err(|error| error.to_string())?;
            self.runtime.lay_out(plan).await.map_err(|error| chain(&error))
        })
    }

    #[expect(clippy::async_yields_async, reason = "the caller awaits the ending later")]
    fn enter(&self, id: TaskId, order: pb::EnterOrder, caller: Caller) -> BoxFuture<'_, Ending> {
        Box::pin(async move {
            match self.mount_for_copy(id, &order).await {
                Ok(_mounted) => enter::serve(&self.runtime, id, order, caller).await,
                Err(why) => {
                    caller.refuse(pb::EnterFailure::Other, why).await;
                    enter::no_ending()
                }
            }
        })
    }

    fn sandbox<'a>(
        &'a self,
        task: &'a AssignedTask,
        assignments: &'a Assignments,
    ) -> BoxFuture<'a, Result<Sandbox, String>> {
        Box::pin(self.sandbox_of(task, task.id, assignments))
    }

    fn order_build(&self, order: BuildOrder) -> BoxFuture<'_, ()> {
        Box::pin(async move {
            // Ignore errors: the daemon is stopping, and the other node sees the connection end.
            let _ = self.builds.send(order).await;
        })
    }

    fn volumes(self: Arc<Self>) -> Option<Arc<dyn VolumeHost>> {
        // A node that is locked or has no address opens its groups for a boot without managers.
        (self.node != NodeId::default()).then_some(self as _)
    }

    fn offer_volumes(&self, order: pb::ReceiveVolumesOrder, caller: Caller) -> BoxFuture<'_, ()> {
        Box::pin(self.take_transfer(order, caller))
    }

    fn use_repository(&self, order: pb::RepositoryOrder, caller: Caller) -> BoxFuture<'_, ()> {
        Box::pin(self.answer_repository(order, caller))
    }

    fn list_volumes(&self, order: pb::ListVolumesOrder) -> BoxFuture<'_, Result<Vec<pb::NodeVolume>, String>> {
        Box::pin(async move { crate::volume_list::folders(&self.volumes, order).await })
    }

    fn give_part(&self, part: pb::ReadBlobOrder, caller: Caller) -> BoxFuture<'_, ()> {
        Box::pin(async move {
            neighbours::give(&self.images, &self.handover, self.credentials.as_ref(), part, caller).await;
        })
    }

    fn cluster_images(&self) -> Option<crate::ClusterImages> {
        let (credentials, managers) = (self.credentials.clone()?, self.managers.get()?.clone());
        let (store, handover) = (self.images.clone(), self.handover.clone());
        Some(crate::ClusterImages { store, credentials, managers, handover, connected: None, kept: Arc::default() })
    }

    fn know_managers(&self, managers: watch::Receiver<Vec<SocketAddr>>) {
        // Ignore errors: the managers are already set.
        let _ = self.managers.set(managers);
    }

    fn examine<'a>(&'a self, request: &'a ExamineRequest) -> BoxFuture<'a, Examination> {
        Box::pin(async move {
            // Only managers send this request, so the node is in a cluster.
            let Some(credentials) = &self.credentials else { return Examination::default() };
            examine::node(request, self.wall(), &self.overlay, &self.disk, credentials).await
        })
    }

    fn samples<'a>(&'a self, question: &'a LoadQuestion) -> BoxFuture<'a, pb::NodeSamples> {
        Box::pin(async move {
            if question.is_of_splits {
                let splits = self.edge.split_samples(&question.services).await;
                return pb::NodeSamples { splits, ..pb::NodeSamples::default() };
            }
            if question.is_of_logs || question.incidents_since.is_some() {
                let history =
                    pb::NodeHistory { incidents: self.incidents.answer(question), logs: self.logged_tasks(question) };
                return pb::NodeSamples { history: Some(history), ..pb::NodeSamples::default() };
            }
            self.samples.answer(question).await
        })
    }

    fn tell(&self, kind: &str, action: String, id: String, attributes: BTreeMap<String, String>) {
        let now = SystemTime::now().duration_since(UNIX_EPOCH).unwrap_or_default();
        let at = u64::try_from(now.as_nanos()).unwrap_or(u64::MAX);
        EVENTS.count();
        self.events.tell(Event { kind: kind.to_owned(), action, id, attributes, at, missing: 0 });
    }

    fn leave_cluster(&self) -> BoxFuture<'_, Result<(), String>> {
        Box::pin(async move {
            let edge = self.edge.stop().await.map_err(|error| format!("the edge's files: {error}"));
            self.overlay.end_netd().await.map_err(|error| chain(&error)).and(edge)
        })
    }

    fn teardown(&self) -> BoxFuture<'_, Vec<String>> {
        Box::pin(async move {
            let mut left = Vec::new();
            if let Err(error) = self.edge.stop().await {
                left.push(format!("the edge's files: {error}"));
            }
            if let Err(errors) = self.overlay.teardown().await {
                left.extend(errors.iter().map(|error| chain(error)));
            }
            if let Err(error) = self.payloads.close() {
                left.push(format!("the folder of secrets: {error}"));
            }
            for cgroup in &self.own_cgroups {
                if let Err(error) = cgroups::remove(cgroup) {
                    left.push(format!("cgroup {}: {error}", cgroup.display()));
                }
            }
            left
        })
    }
}
