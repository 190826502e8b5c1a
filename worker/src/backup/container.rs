//! Runs restic from its image.
//!
//! The container itself only sleeps, and each restic is an additional process in it. Unlike a container's own program,
//! such a process has its environment only in the run folder, as secrets are, and ends with the daemon.

use std::collections::BTreeSet;
use std::path::{Path, PathBuf};
use std::sync::{Arc, Mutex, MutexGuard, PoisonError};
use std::time::{Duration, SystemTime, UNIX_EPOCH};

use futures::future::BoxFuture;
use rswarm_image::{ImageConfig, ImageStore};
use rswarm_metrics::host_file;
use rswarm_runtime::{
    ContainerState, EnterOrder, Entered, ExecOrder, Inward, MountSource, NetNs, NodePaths, Outward, PlannedMount,
    Runtime, Sandbox, blocking, container_plan,
};
use rswarm_types::errors::chain;
use rswarm_types::spec::ServiceSpec;
use tokio::sync::broadcast::error::RecvError;

use super::interrupt::Guard;
use super::output::{Output, ResticError, is_new_enough};
use super::program::{Call, Watch};

/// Start of the containers' ids. The agent ignores them, because they are not task ids.
const ID_PREFIX: &str = "restic-";
/// Capabilities to read and restore any file with its owner, mode and extended attributes.
const CAPABILITIES: [&str; 7] = ["CHOWN", "DAC_OVERRIDE", "FOWNER", "FSETID", "MKNOD", "SETFCAP", "SYS_ADMIN"];
/// A tenth of the default weight, so that services get the processor first.
const CPU_SHARES: u64 = 102;
/// Maximum time for a killed container to exit, and for `restic version`.
const SHORT_TIMEOUT: Duration = Duration::from_secs(30);

/// Ids of the containers that are in use. The worker and the backups of the cluster must not remove each other's.
static IN_USE: Mutex<BTreeSet<String>> = Mutex::new(BTreeSet::new());

fn in_use() -> MutexGuard<'static, BTreeSet<String>> {
    IN_USE.lock().unwrap_or_else(PoisonError::into_inner)
}

/// The containers for restic on this node.
#[derive(Clone)]
pub struct Containers {
    runtime: Runtime,
    images: ImageStore,
}

/// A running container with restic. Dropping it kills the container.
pub struct Container {
    /// Keeps the files of the image, even if somebody removes it.
    layers: Vec<rswarm_image::Layer>,
    id: String,
    all: Containers,
}

impl Containers {
    pub fn new(runtime: Runtime, images: ImageStore) -> Self {
        Self { runtime, images }
    }

    /// Starts a container in the host's network. It sees each folder at the host's path, read-only if `true`. It
    /// can read each of the first paths in `binds` at the second one.
    pub async fn start(
        &self,
        name: &str,
        folders: Vec<(PathBuf, bool)>,
        binds: Vec<(PathBuf, PathBuf)>,
    ) -> Result<Container, ResticError> {
        let failed = |why: String| {
            let fix = "install restic 0.17.1 or newer on the node, or give the backup target another --image";
            ResticError::Failed(format!("cannot run restic from the image {name}: {why}; {fix}"))
        };
        self.clean().await;
        let (images, reference) = (self.images.clone(), name.to_owned());
        let image = match blocking(move || images.get(&reference)).await.ok().flatten() {
            Some(image) => image,
            None => self.images.bring(name, None, None, |_| {}).await.map_err(|error| failed(chain(&error)))?,
        };
        let (mut container, images, id) = (self.reserve(), self.images.clone(), image.id.to_string());
        let held = blocking(move || images.image_layers(&id)).await.map_err(|error| failed(error.to_string()))?;
        container.layers = held.map_err(|error| failed(chain(&error)))?.1;
        let mut spec = ServiceSpec::default();
        spec.task.container.image = name.to_owned();
        let cmd = vec!["sleep".to_owned(), i32::MAX.to_string()];
        let config = ImageConfig { cmd, env: image.config.env.clone(), ..ImageConfig::default() };
        let sandbox = Sandbox {
            netns: NetNs::Host,
            // restic takes a lock for stale if it has the same host name and an unknown process id. Each container has
            // its own process ids, so it needs its own name.
            hostname: container.id.clone(),
            resolv_conf: host_file("/etc/resolv.conf"),
            hosts: host_file("/etc/hosts"),
            host: Arc::default(),
        };
        let paths = NodePaths { volumes: Path::new(""), payloads: Path::new("") };
        let plan =
            container_plan(&container.id, &spec, &config, &image.layers, &sandbox, paths, self.runtime.defaults());
        let mut plan = plan.map_err(|error| failed(error.to_string()))?;
        let mount = |(path, read_only): (PathBuf, bool)| PlannedMount {
            target: path.display().to_string(),
            read_only,
            source: MountSource::of_host(path),
        };
        let bind = |(source, target): (PathBuf, PathBuf)| {
            let mut source = MountSource::of_host(source);
            if let MountSource::Bind { options, .. } = &mut source {
                // Containers write there meanwhile, and could replace a folder with a link to the repository's key.
                options.extend(["nodev", "nosymfollow"].map(str::to_owned));
            }
            PlannedMount { target: target.display().to_string(), read_only: true, source }
        };
        plan.mounts = folders.into_iter().map(mount).chain(binds.into_iter().map(bind)).collect();
        plan.capabilities = CAPABILITIES.map(str::to_owned).into();
        plan.resources.cpu_shares = CPU_SHARES;
        plan.oom_score_adj = rswarm_types::pressure::BUILD_SCORE;
        plan.host.is_volatile = true;
        self.runtime.start(plan).await.map_err(|error| failed(chain(&error)))?;
        let argv = vec!["restic".to_owned(), "version".to_owned()];
        let outcome = self.runtime.exec(&container.id, argv, Vec::new(), None, SHORT_TIMEOUT).await;
        let version = outcome.map(|outcome| String::from_utf8_lossy(&outcome.output).into_owned());
        let problem = match version {
            Ok(version) if is_new_enough(&version) => return Ok(container),
            Ok(version) => format!("\"restic version\" prints {:?}", version.trim()),
            Err(error) => chain(&error),
        };
        Arc::new(container).remove().await;
        Err(failed(problem))
    }

    fn reserve(&self) -> Container {
        let mut number = SystemTime::now().duration_since(UNIX_EPOCH).unwrap_or_default().as_nanos();
        loop {
            let id = format!("{ID_PREFIX}{number:x}");
            if in_use().insert(id.clone()) {
                return Container { layers: Vec::new(), id, all: self.clone() };
            }
            number += 1;
        }
    }

    /// Kills and removes the containers that are not in use.
    pub async fn clean(&self) {
        let is_left = |id: &&String| id.starts_with(ID_PREFIX) && !in_use().contains(*id);
        let left: Vec<String> = self.runtime.observe().keys().filter(is_left).cloned().collect();
        for id in left {
            let mut exits = self.runtime.exits();
            let exit = async {
                while matches!(self.runtime.state(&id), Some(ContainerState::Running { .. })) {
                    if exits.recv().await == Err(RecvError::Closed) {
                        return;
                    }
                }
            };
            // Ignore errors: if the container still runs, its removal fails.
            if self.runtime.kill(&id).is_ok() {
                let _ = tokio::time::timeout(SHORT_TIMEOUT, exit).await;
            }
            if let Err(error) = self.runtime.delete(&id, true).await {
                tracing::warn!(
                    container.id = id,
                    error = chain(&error),
                    "cannot remove restic's container; retrying later"
                );
            }
        }
    }
}

impl Container {
    /// Runs restic until it exits, and returns its exit code. If the future is dropped, restic is stopped.
    pub async fn run(
        self: &Arc<Self>,
        call: Call<'_>,
        output: &mut Output,
        watch: Watch<'_>,
    ) -> Result<i32, ResticError> {
        let failed = |why: String| ResticError::Failed(format!("restic's container failed: {why}"));
        let mut guard = Guard::new(&call.arguments, interrupt);
        let order = EnterOrder::Run(ExecOrder {
            argv: ["restic".to_owned()].into_iter().chain(call.arguments).collect(),
            env: call.env.to_vec(),
            dir: Some(call.dir.display().to_string()),
            ..ExecOrder::default()
        });
        let entered = self.all.runtime.enter(&self.id, &order).await.map_err(|error| failed(chain(&error)))?;
        let (entered, _) = guard.hold((entered, Arc::clone(self)));
        loop {
            match entered.outward.next().await.map_err(|error| failed(chain(&error)))? {
                Some(Outward::Started { .. }) => {}
                Some(Outward::Output(bytes)) => output.take(false, &bytes),
                Some(Outward::Errors(bytes)) => output.take(true, &bytes),
                Some(Outward::Ended(code)) => {
                    guard.release();
                    return Ok(code);
                }
                None => return Err(failed("it ended without an exit code".to_owned())),
            }
            watch(output)?;
        }
    }

    pub async fn remove(self: Arc<Self>) {
        let all = self.all.clone();
        drop(self);
        all.clean().await;
    }
}

/// Interrupts restic. Its container lives until it has ended.
fn interrupt((mut entered, container): (Entered, Arc<Container>)) -> BoxFuture<'static, ()> {
    Box::pin(async move {
        if entered.inward.send(&Inward::Signal(libc::SIGINT)).await.is_ok() {
            while !matches!(entered.outward.next().await, Ok(None | Some(Outward::Ended(_))) | Err(_)) {}
        }
        container.remove().await;
    })
}

impl Drop for Container {
    fn drop(&mut self) {
        in_use().remove(&self.id);
        // Ignore errors: the next cleaning retries.
        let _ = self.all.runtime.kill(&self.id);
    }
}
