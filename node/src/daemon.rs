//! Starts, runs and stops the daemon.

use std::path::{Path, PathBuf};
use std::process::ExitCode;
use std::sync::Arc;
use std::time::Duration;

use futures::FutureExt as _;
use nix::sys::signal::Signal;
use rswarm_api::caller::TEAM_SOCKET;
use rswarm_api::events::EventLog;
use rswarm_build::{Builder, BuilderConfig};
use rswarm_docker_api::Engine;
use rswarm_image::{ImageStore, RegistryPolicy};
use rswarm_manager::Environment;
use rswarm_netd::owners::PortOwners;
use rswarm_netd::{Launch, Listeners};
use rswarm_runtime::volume::{Plugins, Volumes};
use rswarm_runtime::{Backend, Defaults, Runtime, RuntimeConfig};
use rswarm_types::TimestampMs;
use rswarm_worker::local::networks::LocalNetworks;
use rswarm_worker::{BuildOrder, has_run_since_boot};
use tokio::signal::unix::{SignalKind, signal};
use tokio::sync::mpsc;
use tokio_util::sync::CancellationToken;
use tokio_util::task::TaskTracker;
use tracing::Level;

use crate::entrance::Socket;
use crate::errors::chain;
use crate::files::{DataDir, make_dir};
use crate::gateway::{Gateway, Target};
use crate::life::Event;
use crate::local::LocalApi;
use crate::logging::say;
use crate::membership::owner::Owner;
use crate::membership::requests::{Membership, Message};
use crate::membership::resume;
use crate::options::Settings;
use crate::recovery::finding::look_up_managers;
use crate::recovery::target::save_to_targets;
use crate::remap::Remap;
use crate::{DaemonOptions, boot, heap, logging, open_files, process_logs, serve, shutdown};

/// The runtime's folder below the run folder. It exists once a daemon has run since the boot.
pub const SHIM_DIR: &str = "shim";
/// Maximum time to wait for open streams when the daemon stops.
const STOP_DEADLINE: Duration = Duration::from_secs(5);

/// Everything that the parts of the daemon share. It does not change while the daemon runs.
pub struct Daemon {
    pub settings: Settings,
    pub data: DataDir,
    pub environment: Environment,
    pub exe: PathBuf,
    pub runtime: Runtime,
    pub images: ImageStore,
    pub builder: Builder,
    /// Passes requests from the builds of other nodes from the worker to the builder.
    pub build_orders: mpsc::Sender<BuildOrder>,
    pub volumes: Volumes,
    pub networks: LocalNetworks,
    pub port_owners: PortOwners,
    /// Events of this node.
    pub events: EventLog,
    pub gateway: Gateway,
    pub last_state: crate::manager_role::LastState,
    pub tasks: TaskTracker,
    /// Access to this node's membership in a cluster.
    pub membership: Membership,
}

/// Runs the daemon until it is stopped. Call this from `main`, because it creates its own runtime.
pub fn run_daemon(options: DaemonOptions) -> ExitCode {
    let is_test = options.validate;
    let settings = match Settings::load(options) {
        Ok(settings) => settings,
        Err(error) => return fail(&error, 2),
    };
    // rustls panics if the process has two providers, so keep an existing one.
    let _ = rustls::crypto::ring::default_provider().install_default();
    if is_test {
        if let Some(certificates) = &settings.docker.certificates
            && let Err(error) = certificates.guard()
        {
            return fail(&error, 2);
        }
        say(Level::INFO, "configuration OK");
        return ExitCode::SUCCESS;
    }
    if let Err(error) = logging::init(&settings.log_level) {
        return fail(&*error, 2);
    }
    rswarm_manager::keep_in_step();
    heap::limit_arenas();
    let runtime = match tokio::runtime::Builder::new_multi_thread().enable_all().build() {
        Ok(runtime) => runtime,
        Err(error) => return fail(&error, 1),
    };
    match runtime.block_on(run(settings)) {
        Ok(()) => ExitCode::SUCCESS,
        Err(error) => fail(&*error, 1),
    }
}

pub fn fail(error: &dyn std::error::Error, code: u8) -> ExitCode {
    say(Level::ERROR, &format!("error: {}", chain(error)));
    ExitCode::from(code)
}

pub type AnyError = Box<dyn std::error::Error + Send + Sync>;

/// Returns the sources of randomness and time, which are provided by the operating system.
fn environment() -> Environment {
    Environment::new(
        || {
            let mut bytes = [0; 16];
            getrandom::fill(&mut bytes).expect("the operating system has random numbers");
            u128::from_be_bytes(bytes)
        },
        || {
            let since = std::time::SystemTime::now().duration_since(std::time::UNIX_EPOCH).unwrap_or_default();
            TimestampMs(u64::try_from(since.as_millis()).unwrap_or(u64::MAX))
        },
    )
}

/// Opens the runtime, which finds the containers of earlier daemons.
pub fn open_runtime(settings: &Settings, data: &DataDir, exe: &Path) -> Result<Runtime, AnyError> {
    Ok(Runtime::open(RuntimeConfig {
        containers_dir: data.private_dir("containers")?,
        run_dir: settings.run_dir.join(SHIM_DIR),
        cgroup_parent: settings.cgroup_parent.clone(),
        backend: settings.runtime.clone().map_or(Backend::Embedded, Backend::Oci),
        defaults: Defaults {
            capabilities: settings.default_capabilities,
            no_new_privileges: settings.no_new_privileges,
            open_files: Some(open_files::raise()),
        },
        log_driver: settings.log_driver.clone(),
        user_map: settings.userns_remap.as_ref().map(Remap::map).transpose()?,
        exe: exe.to_owned(),
    })?)
}

async fn run(settings: Settings) -> Result<(), AnyError> {
    boot::disk::wait(&settings).await?;
    let data = DataDir::open(&settings.data_dir)?;
    data.check_formats()?;
    if let Err(error) = boot::remember(&settings, &data, environment().random()) {
        tracing::warn!(error = chain(&*error), "cannot record the data folder for the next boot");
    }
    data.repair_node()?;
    if let Err(error) = data.remove_leftovers() {
        tracing::warn!(error = chain(&error), "cannot remove the unfinished files of an earlier daemon");
    }
    let is_first_since_boot = !has_run_since_boot(&settings.run_dir);
    make_dir(&settings.run_dir, 0o755)?;
    let exe = std::env::current_exe()?;
    let runtime = open_runtime(&settings, &data, &exe)?;
    let mut ports = boot::ports::Keeper::open(&settings).await;
    let policy = RegistryPolicy {
        insecure: settings.insecure_registries.clone(),
        layer_max: settings.max_layer_size,
        ..RegistryPolicy::default()
    };
    let images = ImageStore::open(&data.private_dir("images")?, policy)?;
    let volumes = Volumes::open(data.private_dir("volumes")?, Plugins::default(), runtime.clone())?;
    let networks = LocalNetworks::open(data.private_dir("networks")?)?;
    let socket = settings.run_dir.join("rswarm.sock");
    let (tasks, stop) = (TaskTracker::new(), CancellationToken::new());
    let stop_builds = stop.child_token();
    let builder = Builder::open(BuilderConfig {
        data_dir: data.private_dir("build")?,
        run_dir: settings.run_dir.join("build"),
        runtime: runtime.clone(),
        images: images.clone(),
        daemon: rswarm_client::Daemon::new(rswarm_client::socket_channel(&socket)),
        cache_bytes_max: settings.build_cache.max_size,
        cache_age_max: settings.build_cache.max_age,
        tasks: tasks.clone(),
        stop: stop_builds.clone(),
    })?;
    tasks.spawn(builder.keep().boxed());
    tasks.spawn(process_logs::keep_short(settings.run_dir.clone(), stop.clone()).boxed());
    tasks.spawn(heap::keep_small(stop.clone()).boxed());
    // The builder must be open first, because it holds the layers of its cache.
    let store = images.clone();
    tasks.spawn_blocking(move || {
        if let Err(error) = store.collect_leftovers() {
            tracing::warn!(error = chain(&error), "cannot remove unused image content");
        }
    });
    let (build_orders, orders_of_builds) = mpsc::channel(1);
    let (membership, inbox) = Membership::new();
    let daemon = Arc::new(Daemon {
        settings,
        data,
        environment: environment(),
        exe,
        runtime,
        images,
        builder,
        build_orders,
        volumes,
        networks,
        port_owners: ports.owners(),
        events: EventLog::default(),
        last_state: Default::default(),
        gateway: Gateway::new(Target::Nowhere(String::new(), None)),
        tasks,
        membership,
    });
    let mut terminate = signal(SignalKind::terminate())?;
    let mut interrupt = signal(SignalKind::interrupt())?;
    let mut power = signal(SignalKind::from_raw(Signal::SIGPWR as i32))?;
    // Take the last daemon's sockets from netd before the worker starts, because the worker may replace netd.
    let (group, docker) = (daemon.settings.group, &daemon.settings.docker);
    let docker_sockets = ["docker-read.sock", "docker.sock"].map(|name| daemon.settings.run_dir.join(name));
    let docker_sockets = [&docker_sockets[..], &docker.sockets[..]].concat();
    let launch = Launch::new(&daemon.settings.run_dir, &daemon.exe);
    let open = |path: &Path, last| serve::open_socket((path, group), last);
    let listeners = Arc::new(Listeners::open(launch, &docker_sockets, open).await?);
    rswarm_worker::remove_unfinished_history(&daemon.settings.data_dir);
    daemon.tasks.spawn(crate::event_journal::keep(Arc::clone(&daemon)).boxed());
    daemon.make_default_network();
    let owner = Owner::new(Arc::clone(&daemon), inbox, is_first_since_boot);
    let owner = daemon.tasks.spawn(owner.run().boxed());
    daemon.tasks.spawn(resume::watch_addresses(Arc::clone(&daemon), stop.clone()).boxed());
    daemon.tasks.spawn(look_up_managers(Arc::clone(&daemon), stop.clone()).boxed());
    daemon.tasks.spawn(save_to_targets(Arc::clone(&daemon), stop.clone()).boxed());
    // Serve the sockets even if the node cannot work in its cluster, because `info` and `leave --force` must work.
    daemon.membership.until_open().await;
    daemon.tasks.spawn(daemon.volumes.clone().keep(stop.clone()).boxed());
    let api = LocalApi::new(Arc::clone(&daemon));
    daemon.tasks.spawn(api.clone().answer_builds(orders_of_builds, stop.clone()).boxed());
    daemon.tasks.spawn(stop.clone().run_until_cancelled_owned(api.clone().keep_disk()).boxed());
    // Calls with a token on the first socket need the second one.
    let team_socket = daemon.settings.run_dir.join(TEAM_SOCKET);
    serve::local(
        (&team_socket, group),
        Socket::Team,
        api.clone(),
        daemon.gateway.clone(),
        &daemon.tasks,
        stop.clone(),
    )?;
    let own = serve::local((&socket, group), Socket::First, api, daemon.gateway.clone(), &daemon.tasks, stop.clone())?;
    let engine = Engine::new(&socket, daemon.tasks.clone(), stop.clone());
    daemon.tasks.spawn(crate::follow::run(Arc::clone(&daemon), stop.clone()).boxed());
    serve::docker(&listeners, &engine, &daemon.tasks)?;
    let (kept, until) = (Arc::clone(&listeners), stop.clone());
    daemon.tasks.spawn(async move { until.run_until_cancelled(kept.keep()).await }.boxed());
    serve::docker_ports(docker, &engine, &own, &daemon.tasks).await?;
    daemon.serve_metrics(stop.clone())?;
    // Ignore errors: systemd may not be the init system.
    let _ = sd_notify::notify(&[sd_notify::NotifyState::Ready]);
    tracing::info!(socket = %socket.display(), version = crate::VERSION, "daemon ready");
    // The record of the ports ends with the signal: a shutdown frees ports without changing their owners.
    let known = tokio::select! {
        _ = terminate.recv() => None,
        _ = interrupt.recv() => Some(false),
        _ = power.recv() => Some(true),
        never = ports.keep(&daemon.settings) => match never {},
    };
    let host_stops = match known {
        Some(host_stops) => host_stops,
        None => shutdown::is_host_stopping().await,
    };
    ports.save_last(&daemon.settings, host_stops).await;
    let _ = sd_notify::notify(&[sd_notify::NotifyState::Stopping]);
    stop_builds.cancel();
    if host_stops {
        daemon.shut_down().await;
    } else {
        tracing::info!("daemon stops; containers keep running");
    }
    // Whether the next daemon has anything to manage. If not, netd does not keep the sockets for it.
    let has_work = daemon.data.node().is_ok_and(|file| file.is_some())
        || daemon.running_worker().is_some_and(|worker| !worker.standings().is_empty());
    daemon.events.close();
    let has_running_containers = match daemon.running_worker() {
        Some(worker) => worker.has_running().await,
        None => false,
    };
    daemon.membership.tell(Message::Event(Event::Stopping { host_stops, has_running_containers })).await;
    if let Err(error) = owner.await {
        tracing::error!(%error, "the node's roles were not stopped");
    }
    if host_stops {
        // The node may have had no worker, or a start may have been under way.
        shutdown::stop_remaining(&daemon.runtime).await;
    }
    stop.cancel();
    daemon.tasks.close();
    // While the daemon waits for this, log drivers send the last lines to their servers.
    let ending = async { tokio::join!(daemon.tasks.wait(), daemon.runtime.close()) };
    if tokio::time::timeout(STOP_DEADLINE, ending).await.is_err() {
        tracing::warn!(left = daemon.tasks.len(), "tasks did not end in time");
    }
    // Remove the sockets, because clients would wait on a socket without a server.
    let _ = std::fs::remove_file(&socket);
    let _ = std::fs::remove_file(&team_socket);
    listeners.close(has_work && !host_stops).await;
    Ok(())
}
