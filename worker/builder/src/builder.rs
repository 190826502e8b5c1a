//! The daemon's interface to builds.

use std::io;
use std::path::PathBuf;
use std::sync::{Arc, Mutex, PoisonError};
use std::time::Duration;

use futures::FutureExt as _;
use futures::stream::BoxStream;
use rswarm_api::pb;
use rswarm_api::pb::build_output::Output;
use rswarm_api::pb::enter_order::What;
use rswarm_client::now_ns;
use rswarm_image::{DigestLocks, ImageStore};
use rswarm_runtime::Runtime;
use rswarm_worker::{Caller, Worker};
use tokio::sync::{Notify, Semaphore};
use tokio::time::{sleep, timeout};
use tokio_util::sync::CancellationToken;
use tokio_util::task::TaskTracker;

use crate::cache::Cache;
use crate::client::Client;
use crate::cluster::{self, Cluster};
use crate::copy::FileDigests;
use crate::failure::Failure;
use crate::limits::{CACHE_DISK_SHARE, RUNS_AT_ONCE, TRIM_PAUSE, TRIM_PERIOD};
use crate::scratch::{Scratch, ScratchSpace};
use crate::seen::SeenInstructions;
use crate::this_node::ThisNode;
use crate::{forward, platforms, run};

/// The parts and settings of a node that builds need.
pub struct BuilderConfig {
    /// Folder for the cache and for temporary files.
    pub data_dir: PathBuf,
    /// Folder for secrets and sockets. It should not be on a disk.
    pub run_dir: PathBuf,
    pub runtime: Runtime,
    pub images: ImageStore,
    /// This node's daemon, through which builds reach other nodes.
    pub daemon: rswarm_client::Daemon,
    /// Maximum size of the cache in bytes; `None` means a tenth of the disk.
    pub cache_bytes_max: Option<u64>,
    /// Time after which an unused cache record is removed.
    pub cache_age_max: Duration,
    pub tasks: TaskTracker,
    /// Cancels all builds.
    pub stop: CancellationToken,
}

/// Builds images on this node. Cheap to clone.
#[derive(Clone)]
pub struct Builder(pub(crate) Arc<Shared>);

/// Everything that the builds of a node share.
pub(crate) struct Shared {
    pub config: BuilderConfig,
    pub cache: Cache,
    pub scratch: Arc<ScratchSpace>,
    /// Temporary folders in `run_dir`.
    pub private: ScratchSpace,
    pub cluster: Cluster,
    pub digests: FileDigests,
    pub instructions: SeenInstructions,
    /// Locked by cache key, so that builds with the same step run it only once.
    pub steps: DigestLocks,
    pub runs: Arc<Semaphore>,
    build_ended: Notify,
    /// Temporary folders of an earlier daemon, which its containers may still use.
    leftovers: Mutex<Vec<Scratch>>,
}

impl Builder {
    /// Reads the cache. Call this before the image store's first cleanup, which would remove the cache's layers. This
    /// call blocks.
    ///
    /// # Errors
    /// If the folders cannot be created or read.
    pub fn open(config: BuilderConfig) -> io::Result<Self> {
        let (scratch, mut leftovers) = ScratchSpace::open(config.data_dir.join("tmp"))?;
        let (private, mut secrets) = ScratchSpace::open(config.run_dir.clone())?;
        leftovers.append(&mut secrets);
        let scratch = Arc::new(scratch);
        Ok(Self(Arc::new(Shared {
            cache: Cache::open(&config.data_dir, config.images.clone(), Arc::clone(&scratch))?,
            scratch,
            private,
            cluster: Cluster::new(config.daemon.clone()),
            digests: FileDigests::default(),
            instructions: SeenInstructions::default(),
            steps: DigestLocks::default(),
            runs: Arc::new(Semaphore::new(RUNS_AT_ONCE)),
            build_ended: Notify::new(),
            leftovers: Mutex::new(leftovers),
            config,
        })))
    }

    /// Returns the background work of the builder: it removes what the builds of an earlier daemon have left, and then
    /// keeps the cache within its limits until the daemon stops. Call this before the first build.
    pub fn keep(&self) -> impl Future<Output = ()> + use<> {
        let (builder, containers) = (self.clone(), run::containers(&self.0.config.runtime));
        async move {
            let shared = &builder.0;
            for id in containers {
                run::remove(&shared.config.runtime, &id).await;
            }
            shared.leftovers.lock().unwrap_or_else(PoisonError::into_inner).clear();
            let trimming = async {
                loop {
                    sleep(TRIM_PAUSE).await;
                    builder.trim().await;
                    let _ = timeout(TRIM_PERIOD, shared.build_ended.notified()).await;
                }
            };
            shared.config.stop.run_until_cancelled(trimming).await;
        }
    }

    async fn trim(&self) {
        let shared = Arc::clone(&self.0);
        let trimmed = rswarm_image::blocking(move || {
            let config = &shared.config;
            let age_ns = u64::try_from(config.cache_age_max.as_nanos()).unwrap_or(u64::MAX);
            let keep_bytes = config.cache_bytes_max.unwrap_or_else(|| config.images.disk_size() / CACHE_DISK_SHARE);
            let by_age =
                pb::PruneBuildCacheRequest { until: now_ns().saturating_sub(age_ns).max(1), ..Default::default() };
            let by_size = pb::PruneBuildCacheRequest { keep_bytes, ..Default::default() };
            shared.cache.prune(&by_age).and_then(|_| shared.cache.prune(&by_size))
        });
        if let Err(error) = trimmed.await.map_err(Failure::from).flatten() {
            tracing::warn!(%error, "cannot remove old records from the build cache; retrying later");
        }
    }

    /// Starts a build, and returns its messages. The build is cancelled if `input` ends or the messages are dropped.
    pub fn build(
        &self,
        worker: Worker,
        request: pb::BuildRequest,
        input: BoxStream<'static, pb::BuildInput>,
    ) -> BoxStream<'static, pb::BuildOutput> {
        self.start(ThisNode::of(worker), request, input, true)
    }

    /// With `may_forward`, another node builds if the request names it or needs its platform.
    pub(crate) fn start(
        &self,
        here: ThisNode,
        request: pb::BuildRequest,
        input: BoxStream<'static, pb::BuildInput>,
        may_forward: bool,
    ) -> BoxStream<'static, pb::BuildOutput> {
        let shared = Arc::clone(&self.0);
        let (client, messages) = Client::new(shared.config.stop.child_token());
        let building = async move {
            let names = if request.keeps_image && !request.is_check { request.tags.clone() } else { Vec::new() };
            let work = async {
                tokio::select! {
                    ended = platforms::build(&shared, &here, request, &client, may_forward).boxed() => ended,
                    () = client.listen(input) => Err(Failure::cancelled().into()),
                }
            };
            // A dropped build stops its containers and removes its temporary files.
            let ended = tokio::select! {
                biased;
                () = shared.config.stop.cancelled() => Err(Failure::passing("the build was cancelled, because the daemon stops").into()),
                () = client.gone() => Err(Failure::cancelled().into()),
                ended = work => ended,
            };
            client.ended().cancel();
            // A prune may have removed records whose layers this build still held.
            shared.config.images.collect_later();
            if ended.is_ok() {
                Cluster::publish(&here, &names).await;
            }
            match &ended {
                Ok(result) => tracing::info!(image = result.id, "build succeeded"),
                // The message may contain the values of build arguments.
                Err(_) => tracing::info!("build failed"),
            }
            client.tell(ended.map_or_else(Output::Failure, Output::Result));
            shared.build_ended.notify_one();
        };
        self.0.config.tasks.spawn(building.boxed());
        messages
    }

    /// Serves a request of another node, which a manager has allowed.
    pub async fn answer(&self, worker: Worker, what: What, caller: Caller) {
        match what {
            What::ReadBuildCache(order) => cluster::give_step(&self.0, &order.key, caller).await,
            _ => forward::serve(self, worker, caller).await,
        }
    }

    /// Returns the records of the cache. This call blocks.
    #[must_use]
    pub fn cache(&self) -> Vec<pb::BuildCacheRecord> {
        self.0.cache.list()
    }

    /// Removes records from the cache, and returns them. This call blocks.
    ///
    /// # Errors
    /// Returns the reason if files cannot be removed.
    pub fn prune(&self, request: &pb::PruneBuildCacheRequest) -> Result<Vec<pb::BuildCacheRecord>, String> {
        self.0.cache.prune(request).map_err(|failure| failure.message)
    }
}

impl From<Failure> for pb::BuildFailure {
    fn from(Failure { message, exit_code, is_invalid, command, is_passing, .. }: Failure) -> Self {
        Self { message, position: None, exit_code, is_invalid, command, is_passing }
    }
}
