//! The commands that change this node's membership in a cluster, and their errors.

pub(crate) mod init;
pub(crate) mod joining;
pub(crate) mod leaving;
pub(crate) mod owner;
pub(crate) mod prepared;
pub(crate) mod renewal;
pub(crate) mod requests;
pub(crate) mod resume;
pub mod runner;
mod site;

use rswarm_api::pb;
use rswarm_manager::cluster::trust::ca;
use rswarm_types::NodeId;
use rswarm_types::spec::{Availability, ClusterSpec, Role};
use rswarm_types::validate::Violation;
use rswarm_worker::taken_ports;

use crate::address::AddressError;
use crate::admission::AdmissionError;
use crate::files::FilesError;
use crate::serve::ServeError;

/// Why the membership did not change.
#[derive(Debug, thiserror::Error)]
pub enum MembershipError {
    #[error("this node is already part of a swarm; leave it first with: rswarm leave")]
    AlreadyIn,
    #[error("this node is not part of a swarm")]
    NotIn,
    #[error("Swarm is encrypted and locked. Please unlock it first or use `--force` to ignore this message.")]
    Locked,
    #[error("swarm is not locked")]
    NotLocked,
    #[error("invalid key string: an unlock key begins with SWMKEY-1-")]
    NoUnlockKey,
    #[error("swarm could not be unlocked: invalid key provided")]
    WrongUnlockKey,
    #[error("{0}")]
    Refused(String),
    #[error(
        "this node is the swarm's only manager: leaving removes the swarm's whole state\n       \
         if that is meant: rswarm leave --force"
    )]
    LastManager,
    #[error(transparent)]
    Address(#[from] AddressError),
    #[error(transparent)]
    Admission(#[from] AdmissionError),
    #[error(transparent)]
    Files(#[from] FilesError),
    #[error(transparent)]
    Serve(#[from] ServeError),
    #[error(transparent)]
    Ca(#[from] ca::CaError),
    #[error(transparent)]
    Manager(#[from] rswarm_manager::ManagerError),
    #[error(transparent)]
    Recover(#[from] rswarm_manager::cluster::recover::RecoverError),
    #[error("cannot start the worker")]
    Worker(#[from] rswarm_worker::WorkerError),
    #[error("invalid settings:\n{0}")]
    Invalid(String),
}

impl MembershipError {
    /// Returns an error with one line for each violation.
    pub fn invalid(violations: Vec<Violation>) -> Self {
        let all: Vec<String> = violations.iter().map(ToString::to_string).collect();
        Self::Invalid(all.join("\n"))
    }
}

/// The flags of `init`.
pub struct Init {
    pub advertise: String,
    pub listen: String,
    pub data_path: String,
    /// `None` keeps the availability of an existing node. New nodes are then active.
    pub availability: Option<Availability>,
    pub spec: ClusterSpec,
    /// Names of the flags that the user has set in `spec`. An existing cluster keeps its other settings.
    pub given: Vec<String>,
    pub site: Option<String>,
}

/// The flags of `join`.
pub struct Join {
    pub remote: String,
    pub token: String,
    pub advertise: String,
    pub listen: String,
    pub data_path: String,
    pub availability: Availability,
    pub site: Option<String>,
    /// Further addresses of the manager.
    pub other_remotes: Vec<String>,
}

/// A backup, and the flags of `backup restore`.
pub struct Restore {
    pub manifest: pb::BackupManifest,
    pub records: Vec<u8>,
    pub init: Init,
    /// Restore the cluster even if it is still running.
    pub force: bool,
    /// The backup target that the records came from; `None` = a file.
    pub source: Option<Box<rswarm_manager::cluster::recover::restore::Source>>,
}

/// The result of a join.
#[derive(Debug)]
pub struct Joined {
    pub node: NodeId,
    pub role: Role,
    /// For the user who has joined the node.
    pub warnings: Vec<String>,
    /// Tells the user about the node's site; empty if the cluster has only one.
    pub site_note: String,
}

/// Returns a warning for each port that nodes need to reach each other, but that another program on this host uses.
/// `data_path_port` is the port for VXLAN, if it is known.
pub async fn port_warnings(data_path_port: Option<u16>) -> Vec<String> {
    let taken = rswarm_runtime::blocking(move || taken_ports(data_path_port)).await.unwrap_or_default();
    taken.into_iter().map(|taken| format!("{taken}, and other nodes reach this one by it")).collect()
}

/// Moves the tunnels of a new cluster to a free port, unless the user has chosen one. Returns a warning if theirs is taken.
pub fn choose_encrypted_port(init: &mut Init) -> Option<String> {
    let (usual, is_free) = (init.spec.encrypted_port, |port: &u16| {
        std::net::UdpSocket::bind((std::net::Ipv4Addr::UNSPECIFIED, *port)).is_ok()
    });
    let free = (usual..=u16::MAX).find(is_free).filter(|free| *free != usual)?;
    if init.given.iter().any(|flag| flag == "encrypted-port") {
        return Some(format!(
            "port {usual}/udp is in use, and domains and encrypted networks need it: rswarm swarm update --encrypted-port {free}"
        ));
    }
    init.spec.encrypted_port = free;
    Some(format!(
        "port {usual}/udp is in use, so the cluster's tunnels use {free}/udp; open that port between the nodes"
    ))
}
