//! What the core knows about the node when it decides.

use std::net::SocketAddr;

use rswarm_types::MemberId;
use rswarm_types::cluster::UnlockKey;
use rswarm_types::spec::Role;

/// What the daemon sees at the moment of a decision.
#[derive(Clone, Debug, Default)]
pub struct Facts {
    /// Milliseconds since the daemon started.
    pub now_ms: u64,
    /// Whether this is the first daemon since the host booted.
    pub is_first_since_boot: bool,
    pub files: Files,
    /// Whether a worker without managers runs, for containers outside services.
    pub has_own_worker: bool,
    /// Whether there are containers outside services, or the network of an interrupted build.
    pub has_own_containers: bool,
    /// Whether the host has lost the address that this node has in its cluster, and has no other one for it.
    pub lacks_address: bool,
    /// The worker that belongs to the cluster, if it runs.
    pub worker: Option<WorkerFacts>,
    /// The manager, if it runs.
    pub manager: Option<ManagerFacts>,
}

/// The node's files.
#[derive(Clone, Debug, Default)]
pub struct Files {
    pub identity: IdentityFile,
    /// Whether the node's key is encrypted, and the daemon does not know the unlock key.
    pub is_locked: bool,
    /// Whether there is a Raft log.
    pub has_raft: bool,
    /// Whether the disk has enough space for starting a manager.
    pub has_room: bool,
    /// The certificate, after [`super::Step::Open`] has read it.
    pub certificate: Option<Certificate>,
    /// The unlock key that can decrypt the node's secrets. `None` without autolock.
    pub unlock_key: Option<UnlockKey>,
    /// Whether the key of the certificate is encrypted on the disk.
    pub is_key_sealed: bool,
}

/// The file with the node's identity.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub enum IdentityFile {
    #[default]
    Missing,
    Unreadable,
    /// The Raft member id in the file; 0 for a worker.
    Of(MemberId),
}

impl IdentityFile {
    /// Returns the Raft member id; 0 if there is none.
    pub fn member(self) -> MemberId {
        if let Self::Of(member) = self { member } else { MemberId(0) }
    }
}

/// The node's certificate.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Certificate {
    pub role: Role,
    pub has_expired: bool,
    /// Whether the time for its renewal has come.
    pub is_due: bool,
    /// Whether the cluster wants this node to use another root certificate.
    pub lacks_root: bool,
}

/// What the worker reports.
#[derive(Clone, Debug, Default)]
pub struct WorkerFacts {
    /// The manager of the current session.
    pub session: Option<SocketAddr>,
    /// Whether that manager runs on another node.
    pub is_session_elsewhere: bool,
    /// Whether another host uses the same identity.
    pub is_contested: bool,
    /// Why the cluster has removed this node, if it has.
    pub removed: Option<String>,
    /// The worker's last error while it has no session with a manager.
    pub trouble: Option<String>,
    /// The known managers on other nodes.
    pub others: Vec<SocketAddr>,
    /// Whether networks and published ports were set up once.
    pub has_networks: bool,
    /// Whether there is a known problem with them.
    pub has_network_trouble: bool,
}

/// What the manager reports.
#[derive(Clone, Debug, Default)]
pub struct ManagerFacts {
    pub member: MemberId,
    /// Whether other nodes can reach it.
    pub is_served: bool,
    /// Why it has stopped by itself, if it has.
    pub ended: Option<String>,
    /// Number of managers with a vote.
    pub voters: usize,
    /// What it needs before it gets a vote. `None` if it has one.
    pub lacks: Option<String>,
    /// Whether it has recently heard from a leader.
    pub hears_leader: bool,
    /// Managers of a later era. They replace this one.
    pub successors: Vec<SocketAddr>,
    /// The cluster's unlock key in the manager's state. The outer `None` means that it knows no cluster yet.
    pub unlock_key: Option<Option<UnlockKey>>,
}
