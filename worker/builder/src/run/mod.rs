//! Runs the command of a `RUN` step in a container, and turns the files that it wrote into a layer.

pub mod agent;
mod mounts;
mod output;

use std::path::Path;
use std::sync::Arc;

use futures::FutureExt as _;
use rswarm_dockerfile::{Mount, Network, Run, Source, Stage};
use rswarm_image::{Digest, ImageConfig, Layer, can_run, remove_mount_points};
use rswarm_runtime::{
    ContainerPlan, ContainerState, DefaultCapabilities, Defaults, LogPlan, NodePaths, Runtime, Sandbox, container_plan,
};
use rswarm_types::errors::chain;
use rswarm_types::host_access::HostAccess;
use rswarm_worker::BuildSandbox;
use tokio::sync::broadcast::error::RecvError;
use tokio::sync::{OnceCell, oneshot};
use tokio::task::JoinHandle;
use tokio_util::sync::{CancellationToken, DropGuard};

use crate::build::Build;
use crate::builder::Shared;
use crate::copy;
use crate::failure::{Failure, Result, blocking};
use crate::key::Key;
use crate::limits::{LOG_BYTES_MAX, RUNS_AT_ONCE};
use crate::progress::StepLog;
use crate::stage::{Snapshot, Stages};
use crate::this_node::ThisNode;
use agent::Agent;
use mounts::{Answer, Mounts};
use output::Output;

/// Start of the ids of build containers. The worker ignores them, because they are not task ids.
const ID_PREFIX: &str = "build-";

/// The network of a stage's steps, which is created for the first one that runs. Stages do not share it, because they
/// may use the same ports at the same time.
#[derive(Default)]
pub struct StageNetwork(OnceCell<Arc<BuildSandbox>>);

/// A `RUN` instruction whose cache key is known.
pub struct Running<'a> {
    stages: &'a Stages<'a>,
    stage: &'a Stage,
    run: Run,
    answers: Vec<Answer>,
    pub key: Digest,
}

/// The task that sends the last output of a step and then removes its container. Dropping this value skips the output.
#[derive(Default)]
pub struct RestOfOutput(Option<(JoinHandle<()>, DropGuard)>);

/// Everything that a step's container needs until it has been removed.
struct Container {
    shared: Arc<Shared>,
    here: ThisNode,
    plan: ContainerPlan,
    below: Snapshot,
    log: StepLog,
    /// The command as messages show it.
    command: String,
    _network: Arc<BuildSandbox>,
}

impl RestOfOutput {
    /// Waits until the client has taken the output, and the container is gone.
    pub async fn sent(self) {
        if let Some((task, _cancels_when_dropped)) = self.0
            && let Err(error) = task.await
        {
            tracing::warn!(%error, "cannot finish a build's container; the next daemon removes it");
        }
    }
}

/// Starts the key of a step with the options of the build that its command can see. Limits of memory and processors
/// only decide whether and when it succeeds.
fn options_key(build: &Build, run: &Run) -> Key {
    let (container, network) = (&build.settings.spec.task.container, build.request.network.as_str());
    let network =
        Some(network).filter(|name| run.network == Network::Default && !["", "default", "bridge"].contains(name));
    let shared_memory = build.settings.host.shared_memory;
    Key::new("run").with(&(&container.hostname, &container.hosts, &container.ulimits, shared_memory, network))
}

impl<'a> Running<'a> {
    pub async fn prepare(stages: &'a Stages<'a>, stage: &'a Stage, run: &Run) -> Result<Self> {
        let (mut run, mut key) = (run.clone(), options_key(stages.build, run));
        for mount in &mut run.mounts {
            match mount {
                Mount::Bind { from, path, .. } => {
                    key = key.with(&copy::digest(stages.build, &stages.files(from).await?, path).await?);
                }
                // As in BuildKit, a cache that starts with other files is another cache.
                Mount::Cache { id, from, path, .. } if *from != Source::Scratch => {
                    let first = copy::digest(stages.build, &stages.files(from).await?, path).await?;
                    *id = format!("{id}@{first}");
                }
                _ => {}
            }
        }
        let mut keyed = Run { proxy_env: Vec::new(), ..run.clone() };
        for mount in &mut keyed.mounts {
            // The key contains the content instead of the position of a stage, which other edits change.
            if let Mount::Bind { from, .. } | Mount::Cache { from, .. } = mount {
                *from = Source::Scratch;
            }
        }
        Ok(Self { stages, stage, run, answers: Vec::new(), key: key.with(&(keyed, &stage.platform)).finish() })
    }

    /// Gets the secrets and agents of the step. Call this before [`Running::run`], and without holding a lock.
    pub async fn ask_client(&mut self) {
        self.answers = mounts::ask(&self.stages.build.client, &self.run).await;
    }

    /// Returns the layer without waiting for a slow client. The step's caches and its slot are free by then, and `rest`
    /// continues to send its output.
    ///
    /// # Cancel safety
    /// If `rest` is dropped, the container is killed and removed.
    pub async fn run(
        mut self,
        below: &Snapshot,
        network: &StageNetwork,
        log: &StepLog,
        rest: &mut RestOfOutput,
    ) -> Result<Layer> {
        let (shared, answers) = (&self.stages.build.shared, std::mem::take(&mut self.answers));
        let users = shared.config.runtime.user_map().filter(|_| !self.shares_users()).cloned();
        let mounts =
            Mounts::prepare(self.stages, (&self.run, answers), self.stage.is_cache_ignored, users, log).await?;
        let others = format!("one of the {RUNS_AT_ONCE} steps that run on this node");
        let slot = log.wait_for(&others, Arc::clone(&shared.runs).acquire_owned()).await;
        let slot = slot.map_err(|_| Failure::cancelled())?;
        let network = self.network(network).await?;
        let container = Container {
            shared: Arc::clone(shared),
            here: self.stages.build.here.clone(),
            plan: self.plan(below, &mounts, &network.sandbox)?,
            below: below.clone(),
            log: log.clone(),
            command: self.run.argv.join(" "),
            _network: network,
        };
        let (cancel, (done, layer)) = (CancellationToken::new(), oneshot::channel());
        let cancels_when_dropped = cancel.clone().drop_guard();
        let running = async move {
            let (runtime, id) = (&container.shared.config.runtime, &container.plan.id);
            let mut output = Output::new(runtime, id, &container.log);
            let layer = container.run(&mounts.agents, &mut output, &cancel).await;
            let last_use = async move {
                drop((mounts, slot));
                // Ignore errors: both fail only if the build has ended.
                let _ = done.send(layer);
                if runtime.state(id).is_some() {
                    cancel.run_until_cancelled(output.send(false)).await;
                }
            };
            remove_after(runtime, id, last_use).await;
        };
        rest.0 = Some((shared.config.tasks.spawn(running.boxed()), cancels_when_dropped));
        layer.await.map_err(|_| Failure::new("the step has ended without a result"))?.map_err(|mut failure| {
            if !can_run(&self.stage.platform) && failure.message.to_lowercase().contains("exec format error") {
                let platform = &self.stage.platform;
                failure.message += &format!(
                    "\n       this node cannot run programs for {platform}: add a node that can, or install an emulator"
                );
            }
            failure
        })
    }

    /// Returns whether the step has the host's users even on a node with `userns-remap`, as with `--userns=host`.
    fn shares_users(&self) -> bool {
        let is_build_on_host = self.run.network == Network::Default && self.stages.build.request.network == "host";
        self.run.is_privileged || self.run.network == Network::Host || is_build_on_host
    }

    async fn network(&self, of_stage: &StageNetwork) -> Result<Arc<BuildSandbox>> {
        match (self.run.network, self.stages.build.request.network.as_str()) {
            (Network::None, _) => self.open_network("none").await,
            (Network::Host, _) => self.open_network("host").await,
            (Network::Default, "" | "default") => {
                of_stage.0.get_or_try_init(|| self.open_network("bridge")).await.cloned()
            }
            (Network::Default, name) => of_stage.0.get_or_try_init(|| self.open_network(name)).await.cloned(),
        }
    }

    async fn open_network(&self, name: &str) -> Result<Arc<BuildSandbox>> {
        let build = self.stages.build;
        (build.here.open_network)(name.to_owned(), build.settings.spec.clone()).await.map(Arc::new)
    }

    fn plan(&self, below: &Snapshot, mounts: &Mounts, sandbox: &Sandbox) -> Result<ContainerPlan> {
        let (build, run) = (self.stages.build, &self.run);
        let id = format!("{ID_PREFIX}{}", build.shared.scratch.name());
        let image = ImageConfig {
            cmd: run.argv.clone(),
            workdir: run.dir.clone(),
            user: run.user.clone(),
            ..ImageConfig::default()
        };
        let host = Arc::new(HostAccess { privileged: run.is_privileged, ..HostAccess::clone(&build.settings.host) });
        let layers = if below.layers.is_empty() { vec![mounts.empty.clone()] } else { below.folders() };
        // Steps have no volumes, secrets or configs of the cluster.
        let paths = NodePaths { volumes: Path::new(""), payloads: Path::new("") };
        let sandbox = Sandbox { host, ..sandbox.clone() };
        // Dockerfiles are written for Docker, and cannot ask for a capability.
        let defaults = Defaults { capabilities: DefaultCapabilities::Docker, ..build.shared.config.runtime.defaults() };
        let refused = |error: rswarm_runtime::PlanError| Failure::new(error.to_string());
        let mut plan =
            container_plan(&id, &build.settings.spec, &image, &layers, &sandbox, paths, defaults).map_err(refused)?;
        plan.env = Vec::new();
        // Of two variables with the same name, the earlier one in this list counts.
        let mut names = std::collections::HashSet::new();
        let all = mounts.env.iter().chain(&run.env).chain(&run.proxy_env);
        plan.env.extend(all.filter(|variable| names.insert(variable.split('=').next())).cloned());
        plan.mounts.clone_from(&mounts.planned);
        plan.host.users.clone_from(&mounts.users);
        // The image store syncs the layer itself.
        plan.host.is_volatile = true;
        plan.log = LogPlan { file_bytes: 2 * LOG_BYTES_MAX as u64, files: 2, packs: false };
        plan.check_arguments().map_err(refused)?;
        mounts.keep_env_in_memory(&mut plan)?;
        Ok(plan)
    }
}

impl Container {
    /// Returns the layer as soon as the command has exited, even if the client has not read all output yet.
    async fn run(&self, agents: &[Agent], output: &mut Output<'_>, cancel: &CancellationToken) -> Result<Layer> {
        let (runtime, id) = (&self.shared.config.runtime, &self.plan.id);
        // Tools look for BuildKit's wording.
        let failed = |why: &str, exit_code| Failure {
            exit_code,
            ..Failure::new(format!("process {:?} did not complete successfully: {why}", self.command))
        };
        let exited = |why: &str, code| Failure { command: self.command.clone(), ..failed(why, code) };
        runtime.start(self.plan.clone()).await.map_err(|error| failed(&error.text, error.exit_code().unwrap_or(0)))?;
        // Following the log notices the exit late, so wait for that separately.
        tokio::select! {
            () = cancel.cancelled() => return Err(Failure::cancelled()),
            () = exit(runtime, id) => {}
            sent = output.send(true) => sent?,
            never = Agent::serve_all(agents) => match never {},
        }
        match runtime.state(id) {
            Some(ContainerState::Exited(exit)) if exit.code == 0 => {}
            Some(ContainerState::Exited(exit)) if exit.oom => {
                (self.here.note_kill)(id);
                return Err(exited(&format!("out of memory: exit code: {}", exit.code), exit.code));
            }
            Some(ContainerState::Exited(exit)) => return Err(exited(&format!("exit code: {}", exit.code), exit.code)),
            Some(ContainerState::Lost(why)) => return Err(failed(&why, 0)),
            Some(ContainerState::Running { .. }) | None => return Err(failed("its log cannot be read", 0)),
        }
        let (own, images, below) = (runtime.own_layer(id), self.shared.config.images.clone(), self.below.clone());
        let targets: Vec<String> = self.plan.mounts.iter().map(|mount| mount.target.clone()).collect();
        blocking(move || {
            remove_mount_points(&own, &below.folders(), &targets)?;
            Ok(images.add_layer(&own, below.layers.last())?)
        })
        .await
    }
}

/// Waits until a container no longer runs.
async fn exit(runtime: &Runtime, id: &str) {
    let mut exits = runtime.exits();
    while matches!(runtime.state(id), Some(ContainerState::Running { .. })) {
        if exits.recv().await == Err(RecvError::Closed) {
            return;
        }
    }
}

/// Returns the ids of all containers of builds.
pub fn containers(runtime: &Runtime) -> Vec<String> {
    runtime.observe().keys().filter(|id| id.starts_with(ID_PREFIX)).cloned().collect()
}

/// Kills and removes a container of a build.
pub async fn remove(runtime: &Runtime, id: &str) {
    remove_after(runtime, id, async {}).await;
}

/// Kills a container of a build, waits for `last_use`, and removes the container.
async fn remove_after(runtime: &Runtime, id: &str, last_use: impl Future<Output = ()>) {
    let removing = async {
        let is_running = matches!(runtime.state(id), Some(ContainerState::Running { .. }));
        let killed = if is_running { runtime.kill(id) } else { Ok(()) };
        if killed.is_ok() {
            exit(runtime, id).await;
        }
        last_use.await;
        killed?;
        runtime.delete(id, true).await
    };
    if let Err(error) = removing.await {
        tracing::warn!(
            container.id = id,
            error = chain(&error),
            "cannot remove a build's container; the next daemon retries"
        );
    }
}
