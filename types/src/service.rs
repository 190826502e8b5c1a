//! A service with the state that the cluster keeps for it.

use std::fmt;
use std::sync::Arc;

use crate::cluster::Meta;
use crate::command::Change;
use crate::id::{NetworkId, ServiceId};
use crate::network::Addresses;
use crate::spec::{PortConfig, ServiceSpec};
use crate::task::Slot;
use crate::units::TimestampMs;

/// Progress of an update or rollback.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, PartialOrd, Ord, Hash)]
pub enum UpdateState {
    #[default]
    Updating,
    Paused,
    Completed,
    RollbackStarted,
    RollbackPaused,
    RollbackCompleted,
}

impl fmt::Display for UpdateState {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.pad(match self {
            Self::Updating => "updating",
            Self::Paused => "paused",
            Self::Completed => "completed",
            Self::RollbackStarted => "rollback_started",
            Self::RollbackPaused => "rollback_paused",
            Self::RollbackCompleted => "rollback_completed",
        })
    }
}

/// Start of [`UpdateStatus::message`] after an automatic rollback.
pub const ROLLED_BACK: &str = "update rolled back";

/// Status of the current or last update.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct UpdateStatus {
    pub state: UpdateState,
    pub message: String,
    /// Cluster time at which the update started or resumed. Only failures after this time count.
    pub started: TimestampMs,
    /// Cluster time at which the last slot was replaced. The next one follows after the update's `delay`.
    pub last_slot: TimestampMs,
    /// Wall times, for display; 0 = not yet.
    pub started_at: TimestampMs,
    pub completed_at: TimestampMs,
    /// Slots whose new task has failed since `started`, in the order in which the managers noticed the failures.
    pub failures: Vec<SlotFailure>,
}

/// Slot whose new task failed during an update.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct SlotFailure {
    pub slot: Slot,
    /// Cluster time of the failure.
    pub at: TimestampMs,
}

/// Earlier spec of a service.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct Revision {
    /// Sequence number within the service, starting with 1.
    pub number: u64,
    pub spec: Arc<ServiceSpec>,
    /// Wall time at which the next spec replaced this one.
    pub replaced_at: TimestampMs,
    /// All slots had reached this spec. An automatic rollback returns to such a spec.
    pub was_up: bool,
    /// See [`Service::author`].
    pub author: String,
}

/// Current or last rebalancing of a service, which moves tasks from busy nodes to others.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct Rebalance {
    /// Cluster time of the start.
    pub started: TimestampMs,
    /// Maximum number of tasks to move if the cluster started the rebalancing itself; 0 = a user started it, without a
    /// limit.
    pub limit: u64,
    /// Number of tasks moved so far.
    pub moved: u64,
    pub is_over: bool,
    /// Why the rebalancing ended early; empty = it did not.
    pub message: String,
}

/// Automatic change of the number of a service's tasks.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct Scaling {
    /// Wall time.
    pub at: TimestampMs,
    pub from: u64,
    pub to: u64,
    pub reason: String,
}

/// Virtual IPs of a service on one network, one for each address family of the network.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct VirtualIp {
    pub network: NetworkId,
    pub addresses: Addresses,
}

#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct Service {
    pub id: ServiceId,
    pub meta: Meta,
    pub spec: Arc<ServiceSpec>,
    /// Spec before the last change. `rollback` returns to it unless the user chooses a revision.
    pub previous: Option<Arc<ServiceSpec>>,
    /// Log index of the last change that requires new tasks. Tasks contain the value for which they were created.
    pub spec_version: u64,
    /// Sequence number of the current spec. It increases with `spec_version`. Services from feature level 1 have 0,
    /// which means 1.
    pub revision: u64,
    /// Name of the caller who made the current revision; empty = the cluster itself, or unknown.
    pub author: String,
    /// Earlier specs that had different tasks, oldest first.
    pub revisions: Vec<Revision>,
    /// Wall time at which the last run of a scheduled job started; 0 = no run since the last change of the spec.
    pub last_run: TimestampMs,
    /// The latest automatic changes of the number of tasks, oldest first. They do not change the service's version.
    pub scalings: Vec<Scaling>,
    /// Published ports with their allocated numbers, in the order of the spec.
    pub ports: Vec<PortConfig>,
    /// Virtual IPs in the order of the networks. Empty in endpoint mode dnsrr.
    pub vips: Vec<VirtualIp>,
    /// Port that the image of the last removed task exposed; 0 = none. Only services that can sleep record it.
    pub image_port: u16,
    pub update: Option<UpdateStatus>,
    pub rebalance: Option<Rebalance>,
    /// The service is being removed. The cluster deletes it after its last task.
    pub removing: bool,
    /// Registry credentials from `--with-registry-auth`, in the registry's format. Secret.
    pub registry_auth: RegistryAuth,
}

impl Service {
    /// Returns the change that gives a sleeping service its first task.
    pub fn wake(&self) -> Option<Change> {
        let (service, version) = (self.id, self.meta.version);
        let change = || Change::Scale { service, version, from: 0, to: 1, reason: "a request arrived".into() };
        (self.spec.is_asleep() && !self.removing).then(change)
    }
}

/// Registry credentials. `Debug` does not print them.
#[derive(Clone, Default, PartialEq, Eq)]
pub struct RegistryAuth(pub String);

impl fmt::Debug for RegistryAuth {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str(if self.0.is_empty() { "none" } else { "(secret)" })
    }
}
