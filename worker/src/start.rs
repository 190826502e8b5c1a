//! Starts the worker.

use std::net::{IpAddr, SocketAddr};
use std::path::PathBuf;
use std::sync::{Arc, Mutex, OnceLock};
use std::time::Duration;

use futures::FutureExt as _;
use rswarm_api::events::EventLog;
use rswarm_api::tls::Credentials;
use rswarm_image::ImageStore;
use rswarm_netd::handover::Handover;
use rswarm_netd::owners::PortOwners;
use rswarm_netd::tunnel::KeyRing;
use rswarm_overlay::{NamespaceSource, Overlay, OverlayConfig, OverlayError};
use rswarm_runtime::Runtime;
use rswarm_runtime::volume::Volumes;
use rswarm_types::limits::GOSSIP_PORT;
use rswarm_types::node::NodeDescription;
use rswarm_types::{ClusterId, NodeId};
use tokio::sync::{mpsc, watch};
use tokio_util::sync::CancellationToken;
use tokio_util::task::TaskTracker;

use crate::agent::{Agent, Event, Standalones};
use crate::backup::Restic;
use crate::edge::Edge;
use crate::enter::BuildOrder;
use crate::examine::Disk;
use crate::host::Host;
use crate::host_network::tell_host_network;
use crate::ledger::{Ledger, LedgerError, LedgerPlace, Remembered};
use crate::limits::{EVENTS_QUEUE, INBOX_QUEUE};
use crate::link::{GrpcLink, Link, Nowhere, ShutOut};
use crate::load::Samples;
use crate::local::containers::Records;
use crate::local::network_requests::Placing;
use crate::local::networks::LocalNetworks;
use crate::lookout::{look_out, tell_where_managers_are};
use crate::neighbours::tell_images;
use crate::network;
use crate::news::{WorkerEvent, tell};
use crate::payload_files::{NodeFacts, PayloadFiles};
use crate::real_host::DockerFolders;
use crate::real_host::{Managed, RealHost};
use crate::session::SessionClient;
use crate::shared::Shared;
use crate::tunnel_keys::KeyKeeper;
use crate::upgrade::{name_volumes, raise_to_floor};
use crate::volumes::Keeper;
use crate::worker::{Inner, Worker};

const LEDGER: &str = "ledger";
/// Folder for restic's cache, below the data folder.
const RESTIC: &str = "restic";
/// Folder for records of standalone containers, below the data folder.
const STANDALONE: &str = "standalone";
/// Folder for the containers' secrets and configs, below the run folder.
const PAYLOADS: &str = "secrets";
/// Mount points of cgroup v2, alone and together with v1.
const UNIFIED: [&str; 2] = ["/sys/fs/cgroup", "/sys/fs/cgroup/unified"];
/// Folder for the keys of encrypted networks, below the data folder.
const TUNNEL_KEYS: &str = "tunnel";
/// Hierarchies of cgroup v1 whose limits for the daemon must not apply to netd.
const V1: [&str; 2] = ["/sys/fs/cgroup/memory", "/sys/fs/cgroup/pids"];

/// The reason why a worker does not start.
#[derive(Debug, thiserror::Error)]
pub enum WorkerError {
    #[error(transparent)]
    Ledger(#[from] LedgerError),
    #[error("cannot create container networks on this host")]
    Overlay(#[from] OverlayError),
    #[error("cannot read or create the keys of encrypted networks")]
    TunnelKeys(#[source] std::io::Error),
    #[error("cannot read the records of this node's containers")]
    Records(#[source] std::io::Error),
    #[error("cannot read the marks of managed volumes: {0}")]
    Marks(String),
    #[error("opening the ledger was interrupted")]
    CutOff(#[from] tokio::task::JoinError),
}

/// Settings for the worker of a real node.
pub struct WorkerConfig {
    /// The node's membership in a cluster, or `None` if it only has containers of its own.
    pub place: Option<ClusterPlace>,
    /// Set if the node has this id in a cluster, but cannot use its certificate. `place` is then `None`, and running
    /// containers keep running.
    pub shut_out: Option<NodeId>,
    /// Set for the first worker since the start of the daemon.
    pub is_first: bool,
    /// Folder for persistent data, such as `ledger/`.
    pub data_dir: PathBuf,
    /// Folder for data that may be lost in a reboot.
    pub run_dir: PathBuf,
    /// The further paths at which the daemon serves Docker's API.
    pub docker_sockets: Vec<PathBuf>,
    /// Parent of the containers' cgroups, e.g. `/rswarm`.
    pub cgroup_parent: String,
    /// Path of the rswarm program.
    pub exe: PathBuf,
    /// Time after which the key for the tunnels between nodes is replaced.
    pub tunnel_key_life: Duration,
    /// Encrypt networks in netd, even if the kernel has WireGuard.
    pub user_space_tunnels: bool,
    /// Why the daemon's settings forbid the fast path, if they do.
    pub no_fast_path: Option<String>,
    /// The program that moves a floating address to this node at a provider.
    pub address_hook: Option<PathBuf>,
    /// The address of this host that carries VXLAN frames.
    pub data_path_address: IpAddr,
    pub port_owners: PortOwners,
    pub runtime: Runtime,
    pub images: ImageStore,
    pub volumes: Volumes,
    /// Receives the events of this node's containers and images.
    pub events: EventLog,
    /// Receives the requests from the builds of other nodes.
    pub builds: mpsc::Sender<BuildOrder>,
    /// Networks of this node alone. They exist before it joins a cluster and after it leaves.
    pub networks: LocalNetworks,
    pub description: NodeDescription,
    pub boot_id: String,
}

/// A node's membership in a cluster.
pub struct ClusterPlace {
    pub credentials: Credentials,
    /// Control addresses of the managers, nearest first.
    pub managers: Vec<SocketAddr>,
    pub raft_lost: bool,
}

/// The parts of any worker. [`Worker::start`] creates them from a [`WorkerConfig`], and the simulator provides its own.
pub struct Parts {
    pub node: NodeId,
    pub host: Arc<dyn Host>,
    pub link: Arc<dyn Link>,
    pub ledger: LedgerPlace,
    /// Folder for records of standalone containers, or `None` if there are none.
    pub standalone: Option<PathBuf>,
    /// Networks of this node alone.
    pub networks: Option<LocalNetworks>,
    pub managers: Vec<SocketAddr>,
    pub description: NodeDescription,
    pub boot_id: String,
    pub raft_lost: bool,
}

impl WorkerConfig {
    /// Returns the ids of this node and its cluster, or 0 for those that it does not have.
    fn identity(&self) -> (NodeId, ClusterId) {
        match &self.place {
            Some(place) => {
                let own = place.credentials.identity();
                (own.node, own.cluster)
            }
            None => (self.shut_out.unwrap_or_default(), ClusterId::default()),
        }
    }

    /// Returns the connection to the managers, their addresses, and whether this node has lost its Raft data.
    fn link(&self) -> (Arc<dyn Link>, Vec<SocketAddr>, bool) {
        match &self.place {
            Some(place) => {
                (Arc::new(GrpcLink::new(place.credentials.clone())), place.managers.clone(), place.raft_lost)
            }
            None if self.shut_out.is_some() => (Arc::new(ShutOut), Vec::new(), false),
            None => (Arc::new(Nowhere), Vec::new(), false),
        }
    }

    fn host(&self, overlay: Overlay, managed: Managed, netd_cgroups: Vec<PathBuf>) -> RealHost {
        let (node, _) = self.identity();
        let payloads = PayloadFiles::new(self.run_dir.join(PAYLOADS));
        let cgroups: Vec<PathBuf> = netd_cgroups.iter().map(|of_netd| of_netd.with_file_name("edge")).collect();
        let of_dashboard: Vec<PathBuf> = cgroups.iter().map(|of_edge| of_edge.with_file_name("dashboard")).collect();
        let own_cgroups = [&cgroups[..], &of_dashboard, &netd_cgroups].concat();
        let launch = rswarm_edge::Launch { run_dir: self.run_dir.clone(), exe: self.exe.clone(), cgroups };
        let history = self.place.is_some().then(|| self.data_dir.join(crate::HISTORY));
        RealHost {
            node,
            incidents: crate::incidents::Incidents::open(history.as_deref()),
            runtime: self.runtime.clone(),
            restic: Restic::new(
                self.exe.clone(),
                self.data_dir.join(RESTIC),
                self.runtime.clone(),
                self.images.clone(),
            ),
            seen: Mutex::default(),
            images: self.images.clone(),
            volumes: self.volumes.clone(),
            managed,
            held: Mutex::default(),
            edge: Arc::new(Edge::new(launch, overlay.clone(), payloads.clone(), self.port_owners.clone())),
            overlay,
            handover: Handover::new(&self.run_dir, self.data_path_address),
            disk: Disk::new(self.data_dir.clone()),
            volume_names: Default::default(),
            samples: Arc::new(Samples::new(self.data_dir.clone(), history.as_deref())),
            events: self.events.clone(),
            credentials: self.place.as_ref().map(|place| place.credentials.clone()),
            own_cgroups,
            generic_resources: self.description.generic_resources.clone(),
            device_specs: Default::default(),
            claiming: Default::default(),
            managers: OnceLock::new(),
            pulls: Default::default(),
            standalone: Arc::default(),
            restarting: Arc::default(),
            gateway: Mutex::default(),
            removed: Default::default(),
            builds: self.builds.clone(),
            payloads,
            docker_folders: DockerFolders::new(&self.run_dir, &self.data_dir, &self.docker_sockets),
            facts: NodeFacts {
                id: node,
                hostname: self.description.hostname.clone(),
                platform: self.description.platform.clone(),
            },
        }
    }
}

impl Worker {
    /// Takes over the containers of an earlier daemon, and opens a session with a manager.
    ///
    /// # Errors
    /// If the ledger cannot be written, or container networks are impossible on this host.
    pub async fn start(config: WorkerConfig) -> Result<(Self, mpsc::Receiver<WorkerEvent>), WorkerError> {
        let ledger = LedgerPlace::Folder { path: config.data_dir.join(LEDGER), spare: config.run_dir.join(LEDGER) };
        let (opened, remembered) = open_ledger(&ledger).await?;
        let netd_cgroups = netd_cgroups(&config.cgroup_parent);
        let ring = KeyRing::open(&config.data_dir.join(TUNNEL_KEYS)).map_err(WorkerError::TunnelKeys)?;
        let standalone = Some(config.data_dir.join(STANDALONE));
        let records = open_records(standalone.clone(), config.is_first).await?;
        let records = name_volumes(records, config.images.clone()).await?;
        // An earlier daemon may not have recorded the grace periods of its containers.
        let of_services =
            remembered.orders.iter().flat_map(|orders| &orders.tasks).map(|task| (task.id, &task.spec.task));
        for (id, spec) in of_services.chain(records.iter().map(|record| (record.id, &record.spec.task))) {
            config.runtime.set_stop_grace(&id.to_string(), spec.container.stop_grace);
        }
        let is_alone = config.place.is_none() && config.shut_out.is_none();
        let managed = Managed::open(&config.runtime, &config.volumes, &config.run_dir, is_alone)
            .await
            .map_err(WorkerError::Marks)?;
        // Open the files above first. If they failed later, no worker would exist to remove the overlay's mount and netd.
        let overlay = Overlay::open(OverlayConfig {
            run_dir: config.run_dir.clone(),
            data_path_address: config.data_path_address,
            exe: config.exe.clone(),
            netd_cgroups: netd_cgroups.clone(),
            port_owners: config.port_owners.clone(),
            gateway_hint: remembered.gateway,
            tunnel_keys: ring.files(),
            seals_in_user_space: config.user_space_tunnels,
            no_fast_path: config.no_fast_path.clone(),
            remapped: config
                .runtime
                .user_map()
                .cloned()
                .map(|map| NamespaceSource::new(move || map.new_network_namespace())),
        })
        .await?;
        let keeper = KeyKeeper { ring, overlay: overlay.clone(), life: config.tunnel_key_life };
        let host = Arc::new(config.host(overlay.clone(), managed, netd_cgroups));
        if let Some(orders) = &remembered.orders {
            host.adopt_files(orders).await;
            if config.is_first && config.runtime.is_after_boot() {
                host.note_incident("boot", "came back after a reboot");
            }
        }
        host.restic.clean().await;
        let running = host.containers().into_iter().filter(|(_, container)| container.is_running());
        host.payloads.keep_only(&running.map(|(id, _)| id).collect());
        let (node, cluster) = config.identity();
        match &config.place {
            Some(_) => tracing::info!(cluster.id = %cluster, node.id = %node, "worker starts"),
            None if config.shut_out.is_some() => tracing::info!("worker starts, locked out of its cluster"),
            None => tracing::info!("worker starts without a cluster"),
        }
        let (link, managers, raft_lost) = config.link();
        let (edge, hooks) = (Arc::clone(&host.edge), host.managed.keep_hooks());
        let samples = Arc::clone(&host.samples);
        let parts = Parts {
            node,
            host: Arc::clone(&host) as _,
            link,
            ledger,
            standalone,
            networks: Some(config.networks.clone()),
            managers,
            description: NodeDescription { tunnel_keys: keeper.public(), ..config.description.clone() },
            boot_id: config.boot_id.clone(),
            raft_lost,
        };
        let (worker, events) = Self::begin(parts, opened, remembered, records);
        worker.inner.tasks.spawn(worker.inner.stop.clone().run_until_cancelled_owned(hooks).boxed());
        let watching = crate::pressure::watch(Arc::clone(&host), worker.clone(), config.data_dir.clone());
        worker.inner.tasks.spawn(worker.inner.stop.clone().run_until_cancelled_owned(watching).boxed());
        let copying = Arc::clone(&host).keep_json_logs(worker.clone());
        worker.inner.tasks.spawn(worker.inner.stop.clone().run_until_cancelled_owned(copying).boxed());
        if config.place.is_some() {
            let sampling =
                samples.keep(worker.clone(), config.runtime.clone(), Arc::clone(&edge), config.run_dir.clone());
            worker.inner.tasks.spawn(worker.inner.stop.clone().run_until_cancelled_owned(sampling).boxed());
            let sweeping = host.sweep_layers(worker.clone());
            worker.inner.tasks.spawn(worker.inner.stop.clone().run_until_cancelled_owned(sweeping).boxed());
            let waking = crate::wake::keep(worker.clone(), edge.holders());
            worker.inner.tasks.spawn(worker.inner.stop.clone().run_until_cancelled_owned(waking).boxed());
        }
        worker.follow_surroundings(config, keeper, overlay, edge);
        Ok((worker, events))
    }

    /// Starts the tasks that connect a real node with its surroundings: they run the edge, replace tunnel keys, find managers, and
    /// exchange images and path MTUs with other nodes.
    fn follow_surroundings(&self, config: WorkerConfig, keeper: KeyKeeper, overlay: Overlay, edge: Arc<Edge>) {
        let Inner { shared, stop, tasks, .. } = &*self.inner;
        tasks.spawn(stop.clone().run_until_cancelled_owned(edge.keep(Arc::clone(shared))).boxed());
        tasks.spawn(keeper.keep(Arc::clone(shared), stop.clone()).boxed());
        if let Some(ClusterPlace { credentials, .. }) = config.place {
            tasks.spawn(crate::floating::keep(Arc::clone(shared), config.address_hook, stop.clone()).boxed());
            let at = SocketAddr::new(config.data_path_address, GOSSIP_PORT);
            tasks.spawn(look_out(Arc::clone(shared), credentials.clone(), at, stop.clone()).boxed());
            let telling = tell_where_managers_are(Arc::clone(shared), credentials, overlay.gossip(), stop.clone());
            tasks.spawn(telling.boxed());
        }
        tasks.spawn(stop.clone().run_until_cancelled_owned(tell_images(config.images, self.clone())).boxed());
        tasks.spawn(
            stop.clone()
                .run_until_cancelled_owned(network::tell_site_paths(overlay.clone(), Arc::clone(shared)))
                .boxed(),
        );
        tasks.spawn(tell_host_network(Arc::clone(shared), stop.clone()).boxed());
        tasks.spawn(network::tell_path_mtu(overlay.path_mtu(), Arc::clone(shared), stop.clone()).boxed());
        let stop = stop.clone();
        tasks.spawn(async move { stop.run_until_cancelled(overlay.follow_paths()).await }.boxed());
    }

    /// Like [`Worker::start`], but the caller provides the host and the connection to the managers.
    ///
    /// # Errors
    /// If the ledger cannot be written.
    pub async fn start_with(parts: Parts) -> Result<(Self, mpsc::Receiver<WorkerEvent>), WorkerError> {
        let (opened, remembered) = open_ledger(&parts.ledger).await?;
        let records = open_records(parts.standalone.clone(), true).await?;
        Ok(Self::begin(parts, opened, remembered, records))
    }

    fn begin(
        parts: Parts,
        ledger: Ledger,
        remembered: Remembered,
        records: Records,
    ) -> (Self, mpsc::Receiver<WorkerEvent>) {
        let managers = match &remembered.orders {
            // The ledger may know newer managers than the daemon, so use both lists.
            Some(orders) => {
                let others = orders.managers.iter().filter(|m| !parts.managers.contains(m));
                parts.managers.iter().chain(others).copied().collect()
            }
            None => parts.managers,
        };
        let shared = Arc::new(Shared::new(parts.node, parts.boot_id, parts.raft_lost, parts.description, managers));
        if let Some(orders) = &remembered.orders {
            // After a power failure, all nodes start at once, and must not wait for a manager to tell them to slow down.
            let size_factor = crate::session::first_size_factor(shared.node, orders);
            shared.size_factor.store(size_factor, std::sync::atomic::Ordering::Relaxed);
            shared.floating.send_modify(|own| own.addresses.clone_from(&orders.node.floating));
        }
        parts.host.know_managers(shared.managers.subscribe());
        let (agent_sender, agent_receiver) = mpsc::channel(INBOX_QUEUE);
        let (events_sender, events_receiver) = mpsc::channel(EVENTS_QUEUE);
        let (networks_sender, networks_receiver) = watch::channel(None);
        let stop = CancellationToken::new();
        let (session, tasks) = (TaskTracker::new(), TaskTracker::new());
        let (places_sender, places) = watch::channel(Vec::new());
        let known_tasks: Vec<_> =
            remembered.orders.iter().flat_map(|orders| orders.tasks.iter().map(|t| t.id)).collect();
        let agent = Agent::new(
            Arc::clone(&parts.host),
            ledger,
            remembered,
            Standalones::new(records, parts.networks.clone(), places_sender, known_tasks),
            Arc::clone(&shared),
            agent_sender.clone(),
            networks_sender,
        );
        let (link, host) = (Arc::clone(&parts.link), Arc::clone(&parts.host));
        let placing = Placing { link: Arc::clone(&link), shared: Arc::clone(&shared), host };
        tasks.spawn(agent.run(agent_receiver, stop.clone()).boxed());
        if let Some(volumes) = Arc::clone(&parts.host).volumes() {
            tasks.spawn(Keeper::new(volumes, Arc::clone(&parts.host), Arc::clone(&shared)).run(stop.clone()).boxed());
        }
        let keys = shared.gossip_keys.subscribe();
        tasks.spawn(
            network::keep(Arc::clone(&parts.host), networks_receiver, keys, agent_sender.clone(), stop.clone()).boxed(),
        );
        tasks.spawn(placing.clone().keep(places, agent_sender.clone(), stop.clone()).boxed());
        tasks.spawn(tell(shared.news.subscribe(), events_sender, stop.clone()).boxed());
        let inner = Inner {
            images_channel: Arc::default(),
            host: Arc::clone(&parts.host),
            shared,
            agent: agent_sender,
            link,
            networks: parts.networks,
            placing,
            ledger: parts.ledger,
            stop: stop.clone(),
            session: session.clone(),
            tasks,
        };
        let worker = Self { inner: Arc::new(inner) };
        let Inner { shared, agent, .. } = &*worker.inner;
        if !parts.link.leads_anywhere() {
            // Without managers, use empty orders, like those for a node without tasks. This cannot fail, because the
            // queue is empty.
            let _ = agent.try_send(Event::Orders { orders: Box::default(), is_first: true });
            return (worker, events_receiver);
        }
        let client = SessionClient {
            shared: Arc::clone(shared),
            link: parts.link,
            host: parts.host,
            agent: agent.clone(),
            stop,
            worker: worker.clone(),
        };
        session.spawn(client.run().boxed());
        (worker, events_receiver)
    }
}

async fn open_records(dir: Option<PathBuf>, is_first: bool) -> Result<Records, WorkerError> {
    let Some(dir) = dir else { return Ok(Records::default()) };
    let opened = rswarm_runtime::blocking(move || Records::open(&dir, is_first)).await?;
    opened.map_err(WorkerError::Records)
}

async fn open_ledger(place: &LedgerPlace) -> Result<(Ledger, Remembered), WorkerError> {
    let (ledger, mut remembered) = match place {
        LedgerPlace::Folder { path, spare } => {
            let (path, spare) = (path.clone(), spare.clone());
            rswarm_runtime::blocking(move || Ledger::open(&path, &spare)).await??
        }
        LedgerPlace::Memory(memory) => Ledger::in_memory(memory.clone()),
    };
    remembered.orders = remembered.orders.map(raise_to_floor);
    Ok((ledger, remembered))
}

/// Returns separate cgroups for netd. The daemon's limits then do not apply to netd, and it survives when systemd stops
/// the daemon's unit.
fn netd_cgroups(parent: &str) -> Vec<PathBuf> {
    let name = parent.trim_matches('/');
    let unified = UNIFIED.iter().map(PathBuf::from).filter(|root| root.join("cgroup.controllers").exists());
    let v1 = V1.iter().map(PathBuf::from).filter(|root| root.join("cgroup.procs").exists());
    let folders = unified.chain(v1).map(|root| root.join(name).join("netd"));
    // If the file system is read-only, netd stays in the daemon's cgroup.
    folders.filter(|folder| std::fs::create_dir_all(folder).is_ok()).collect()
}
