//! A complete manager with its network servers and its data folder, as the daemon runs it.

use std::net::SocketAddr;
use std::path::PathBuf;
use std::sync::Arc;
use std::time::Duration;

use futures::future::BoxFuture;
use rswarm_api::grpc::{self, Accepted};
use rswarm_api::pb;
use rswarm_api::tls::{Credentials, CredentialsError, accept, node_of};
use rswarm_raft::{
    BootstrapError, ClusterTag, Config, Folder, KeysError, MemberId as RaftMember, Raft, Role as RaftRole, StartError,
    WrapKey, in_step,
};
use rswarm_types::cluster::{Cluster, GossipKeys, JoinTokens, Meta, RootCa, UnlockKey};
use rswarm_types::command::{Body, NetworkSpecWithId};
use rswarm_types::level::FLOOR;
use rswarm_types::limits::FEATURE_LEVEL;
use rswarm_types::node::{Membership, Node, NodeDescription};
use rswarm_types::spec::{Availability, ClusterSpec, NetworkDriver, NetworkSpec, NodeSpec, Role};
use rswarm_types::{ClusterId, MemberId, NetworkId, NodeId};
use tokio::net::TcpListener;
use tokio_stream::StreamExt as _;
use tokio_stream::wrappers::ReceiverStream;
use tokio_util::sync::CancellationToken;
use tokio_util::task::TaskTracker;
use tonic::service::Routes;

use crate::cluster::consensus::ProposeError;
use crate::cluster::consensus::distance::keep_pace;
use crate::cluster::consensus::grpc_peers::GrpcPeers;
use crate::cluster::consensus::machine::Machine;
use crate::cluster::consensus::upgrade::SNAPSHOT_WITHIN;
use crate::cluster::core::Core;
use crate::cluster::environment::Environment;
use crate::cluster::recover::announce::announce;
use crate::cluster::trust::admission::{self, AdmissionError, Issued};
use crate::cluster::trust::token;
use crate::control::ControlService;
use crate::server::{CaService, DispatcherService, ManagersService};

/// Time between two checks whether the Raft engine is still running.
const LOOK: Duration = Duration::from_secs(1);
/// Maximum size of a message from a client or a manager. The largest ones have a deploy.
const MESSAGE_BYTES_MAX: usize = rswarm_raft::MESSAGE_BYTES + 64 * 1_024;
/// Maximum size of a message from a worker.
const WORKER_MESSAGE_BYTES_MAX: usize = 4 << 20;
/// Time without data after which a connection gets a ping. Heartbeats come more often, even with 5,000 nodes, so that
/// idle sessions need no pings.
const PING_AFTER: Duration = Duration::from_secs(7);
/// Maximum time to wait for the reply. An overloaded manager may read it late.
const PING_TIMEOUT: Duration = Duration::from_secs(8);

/// The settings of a manager.
pub struct ManagerConfig {
    pub cluster: ClusterId,
    pub node: NodeId,
    pub member: MemberId,
    /// The folder `<data-dir>/raft`.
    pub folder: PathBuf,
    /// The key that encrypts the log's keys on the disk. `None`: they are stored unencrypted.
    pub wrap: Option<WrapKey>,
    pub credentials: Credentials,
    pub environment: Environment,
    pub snapshot_interval: u64,
    /// Number of log entries to keep after a snapshot that includes them.
    pub entries_kept: u64,
    /// Time to wait before this manager makes decisions as leader. Its cluster may have been superseded while it was
    /// offline.
    pub rest: Duration,
    /// The daemon's feature level.
    pub level: u32,
}

/// Why a manager cannot run.
#[derive(Debug, thiserror::Error)]
pub enum ManagerError {
    #[error("cannot use the Raft folder {}", path.display())]
    Folder {
        path: PathBuf,
        #[source]
        source: std::io::Error,
    },
    #[error("cannot start Raft")]
    Start(#[source] StartError),
    #[error("cannot create the cluster")]
    Bootstrap(#[source] BootstrapError),
    #[error("cannot commit the cluster's first log entry")]
    Init(#[source] ProposeError),
    #[error("cannot change the encryption of the log's keys")]
    Keys(#[source] KeysError),
}

/// A running manager. Clones share it.
#[derive(Clone)]
pub struct Manager {
    core: Core,
    control: ControlService,
    peers: GrpcPeers,
    cluster: ClusterId,
    node: NodeId,
    member: MemberId,
    level: u32,
    raft: Raft,
}

/// The settings of a new cluster and its first manager.
pub struct InitRequest {
    pub root: RootCa,
    pub spec: ClusterSpec,
    /// Required if the spec enables autolock.
    pub unlock_key: Option<UnlockKey>,
    pub address: SocketAddr,
    pub availability: Availability,
    pub description: NodeDescription,
    pub key_hash: [u8; 32],
    /// Stored name of the first site.
    pub site: String,
}

impl Manager {
    /// Opens the data folder, and starts Raft and all background tasks. Call [`Manager::serve`] to accept connections.
    ///
    /// # Errors
    /// Returns an error if the folder cannot be used or if its log is damaged.
    pub async fn start(config: ManagerConfig) -> Result<Self, ManagerError> {
        let folder_error = |source| ManagerError::Folder { path: config.folder.clone(), source };
        let disk = Folder::open(&config.folder).map_err(folder_error)?;
        let mut raft_config =
            Config::new(ClusterTag(config.cluster.to_bytes()), RaftMember(config.member.0), Arc::new(disk));
        raft_config.snapshot_every = config.snapshot_interval;
        raft_config.keep_entries = config.entries_kept;
        raft_config.wrap = config.wrap;
        let peers = GrpcPeers::new(config.credentials);
        let (machine, current, feed) = Machine::new();
        let machine = machine.with_journal(config.environment.wall());
        let raft = Raft::start(raft_config, Arc::new(peers.clone()), machine).await.map_err(ManagerError::Start)?;
        let core = Core::start(Arc::new(raft.clone()), Arc::new(peers.clone()), current, feed, config.environment);
        crate::leader::start(&core, config.rest);
        let control = ControlService::new(core.clone(), peers.clone(), config.node);
        let door = crate::cluster::consensus::upgrade::pass_door(
            core.consensus.clone(),
            raft.clone(),
            peers.clone(),
            config.level,
        );
        core.tasks().spawn(core.stopping().run_until_cancelled_owned(Box::pin(door)));
        core.tasks().spawn(keep_pace(core.consensus.clone(), peers.clone(), core.stopping()));
        let copies = crate::leader::copies::keep_copies(core.clone(), peers.clone());
        core.tasks().spawn(core.stopping().run_until_cancelled_owned(Box::pin(copies)));
        let removals = crate::leader::removals::remove_stacks(core.clone(), peers.clone(), config.node);
        core.tasks().spawn(core.stopping().run_until_cancelled_owned(Box::pin(removals)));
        let overdue = crate::cluster::core::overdue::tell_overdue(core.clone());
        core.tasks().spawn(core.stopping().run_until_cancelled_owned(Box::pin(overdue)));
        let alerts = control.for_other_callers().send_alerts();
        core.tasks().spawn(core.stopping().run_until_cancelled_owned(Box::pin(alerts)));
        let sites = control.for_other_callers().follow_sites();
        core.tasks().spawn(core.stopping().run_until_cancelled_owned(Box::pin(sites)));
        let encryption = control.for_other_callers().encrypt_when_possible();
        core.tasks().spawn(core.stopping().run_until_cancelled_owned(Box::pin(encryption)));
        core.tasks().spawn(announce(
            core.consensus.clone(),
            core.announcements.clone(),
            peers.clone(),
            core.stopping(),
        ));
        Ok(Self {
            core,
            control,
            peers,
            cluster: config.cluster,
            node: config.node,
            member: config.member,
            level: config.level,
            raft,
        })
    }

    /// Creates a cluster with this manager as its first member.
    ///
    /// # Errors
    /// Returns an error if the folder already contains a cluster, or if the first entry cannot be written.
    pub async fn init(&self, request: InitRequest) -> Result<JoinTokens, ManagerError> {
        self.raft.bootstrap(request.address.to_string()).await.map_err(ManagerError::Bootstrap)?;
        let environment = self.core.consensus.environment().clone();
        let root = &request.root.certificate;
        let tokens = JoinTokens {
            worker: token::make(root, environment.random()),
            manager: token::make(root, environment.random()),
        };
        let cluster = Cluster {
            id: self.cluster,
            meta: Meta::default(),
            spec: request.spec,
            root: request.root,
            tokens: tokens.clone(),
            gossip: GossipKeys::default(),
            era: 0,
            feature_level: request.description.feature_range.1.clamp(FLOOR, FEATURE_LEVEL),
            unlock_key: request.unlock_key,
            former_unlock_key: None,
            root_change: None,
            open_names: Vec::new(),
            addresses: Vec::new(),
        };
        let node = Node {
            id: self.node,
            spec: NodeSpec { role: Role::Manager, availability: request.availability, ..NodeSpec::default() },
            description: request.description,
            membership: Membership { role: Role::Manager, member: self.member, is_voter: true, raft_lost: false },
            key_hash: request.key_hash,
            site: request.site,
            ..Node::default()
        };
        let networks = predefined(&environment);
        let body = Body::Init { cluster: Box::new(cluster), node: Box::new(node), networks };
        self.core.consensus.propose_own(body).await.map_err(ManagerError::Init)?;
        Ok(tokens)
    }

    /// Returns the parts that do not depend on network servers.
    pub fn core(&self) -> &Core {
        &self.core
    }

    /// Returns the control API, for calls inside the daemon.
    pub fn control_service(&self) -> ControlService {
        self.control.for_other_callers()
    }

    /// Returns the control API, for the daemon's local socket.
    pub fn control(&self) -> Routes {
        Routes::new(
            pb::control_api_server::ControlApiServer::new(self.control_service())
                .max_decoding_message_size(MESSAGE_BYTES_MAX)
                .max_encoding_message_size(usize::MAX),
        )
    }

    /// Returns all services for port 2377.
    fn routes(&self) -> Routes {
        let core = || self.core.clone();
        self.control()
            .add_service(pb::ca_server::CaServer::new(CaService::new(core())).max_decoding_message_size(16 * 1_024))
            .add_service(
                pb::dispatcher_server::DispatcherServer::new(DispatcherService::new(core(), self.peers.clone()))
                    .max_decoding_message_size(WORKER_MESSAGE_BYTES_MAX)
                    .max_encoding_message_size(usize::MAX),
            )
            .add_service(
                pb::managers_server::ManagersServer::new(ManagersService::new(core(), self.level))
                    .max_decoding_message_size(MESSAGE_BYTES_MAX)
                    .max_encoding_message_size(MESSAGE_BYTES_MAX),
            )
    }

    /// Serves other nodes until `stop` is cancelled.
    ///
    /// # Errors
    /// Returns an error if the credentials cannot be used.
    pub fn serve(
        &self,
        listener: TcpListener,
        credentials: &Credentials,
        tasks: &TaskTracker,
        stop: CancellationToken,
    ) -> Result<BoxFuture<'static, Result<(), tonic::transport::Error>>, CredentialsError> {
        let core = self.core.clone();
        let accepted = ReceiverStream::new(accept(listener, credentials.server_config()?, tasks));
        let incoming =
            accepted.map(move |tls| tls.map(|tls| Box::new(core.tie(node_of(&tls), tls)) as Box<dyn Accepted>));
        let server = tonic::transport::Server::builder()
            .http2_keepalive_interval(Some(PING_AFTER))
            .http2_keepalive_timeout(Some(PING_TIMEOUT))
            .initial_stream_window_size(4 << 20)
            .initial_connection_window_size(8 << 20);
        Ok(grpc::serve(server, self.routes(), Box::pin(incoming), stop))
    }

    /// Waits until the Raft engine stops, and returns the reason, such as a disk error or an impossible state.
    pub async fn until_ended(&self) -> String {
        let engine = self.core.consensus.engine();
        loop {
            let status = engine.status();
            if let Some(fatal) = status.fatal {
                return fatal;
            }
            if status.role == RaftRole::Stopped {
                return "the raft member has stopped".into();
            }
            // An engine that has panicked sends no notification.
            tokio::time::sleep(in_step(LOOK)).await;
        }
    }

    /// Issues a certificate for this manager's own node. See [`admission::issue_to_self`].
    ///
    /// # Errors
    /// Returns an error if the request is invalid, or if this manager does not know its cluster yet.
    pub fn issue_to_self(&self, csr: &str) -> Result<Issued, AdmissionError> {
        admission::issue_to_self(&self.core.consensus, self.node, csr)
    }

    /// Encrypts the log's keys on the disk with `wrap`, or stores them unencrypted if it is `None`. The change is
    /// complete when this method returns.
    ///
    /// # Errors
    /// Returns an error if the keys cannot be written. They then stay as they were.
    pub fn wrap_keys(&self, wrap: Option<WrapKey>) -> BoxFuture<'_, Result<(), ManagerError>> {
        Box::pin(async move {
            if self.raft.wrap_keys(wrap).await.map_err(ManagerError::Keys)? {
                // The previous log key was stored unencrypted, and could read everything written so far. A new snapshot
                // replaces that data. If it fails, the next regular snapshot does the same.
                let (raft, stop) = (self.raft.clone(), self.core.stopping());
                let snapshot = async move { stop.run_until_cancelled(raft.snapshot_now(SNAPSHOT_WITHIN)).await };
                self.core.tasks().spawn(snapshot);
            }
            Ok(())
        })
    }

    /// Stops all tasks, hands over leadership, and closes the data folder.
    pub async fn stop(&self) {
        self.core.stop().await;
    }

    /// Waits until this manager has loaded the cluster's state from its own log or from another manager. Returns
    /// `false` after the time `within`.
    pub async fn wait_for_cluster(&self, within: Duration) -> bool {
        let mut watch = self.core.consensus.watch();
        let known = watch.wait_for(|s| s.state.cluster().is_some());
        tokio::time::timeout(within, known).await.is_ok_and(|r| r.is_ok())
    }
}

/// Returns the networks that every cluster has: `ingress`, `host` and `none`.
pub fn predefined(environment: &Environment) -> Vec<NetworkSpecWithId> {
    let network = |name: &str, driver, ingress| NetworkSpecWithId {
        id: NetworkId(environment.random()),
        spec: NetworkSpec { name: name.into(), driver, ingress, ..NetworkSpec::default() },
    };
    vec![
        network("ingress", NetworkDriver::Overlay, true),
        network("host", NetworkDriver::Host, false),
        network("none", NetworkDriver::Null, false),
    ]
}
