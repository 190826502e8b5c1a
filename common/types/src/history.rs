//! The history of a stack: its services after each deploy, to which a rollback can return.

use std::sync::Arc;

use crate::access::audit::FieldChange;
use crate::command::NetworkSpecWithId;
use crate::service::RegistryAuth;
use crate::spec::ServiceSpec;
use crate::units::TimestampMs;

/// Field of the change that says what became of a service. Its new value is `created`, `updated` or `removed`.
pub const FATE_FIELD: &str = "Service";
/// Field of the change that has a service's image with its digest.
pub const IMAGE_FIELD: &str = "Image";

/// One entry of a stack's history.
#[derive(Clone, Debug, Default, PartialEq, Eq, Hash)]
pub struct Deploy {
    pub stack: String,
    /// Sequence number within the stack, starting with 1.
    pub number: u64,
    /// Log index and cluster time of the command.
    pub index: u64,
    pub started: TimestampMs,
    /// Wall time, for display.
    pub at: TimestampMs,
    /// Name of the caller; empty = the cluster itself, or unknown.
    pub author: String,
    pub origin: Origin,
    /// Number of the entry that a rollback has restored, or that a failure of a watched deploy restores; 0 = none.
    pub restores: u64,
    pub state: DeployState,
    /// Why the deploy failed.
    pub reason: String,
    /// All services of the stack, ordered by name.
    pub services: Vec<DeployedService>,
    /// The networks of these services. A rollback finds them by name, or creates them again.
    pub networks: Vec<NetworkSpecWithId>,
    /// Differences from the previous entry, without the values that viewers may not see.
    pub changes: Vec<FieldChange>,
    /// The files of the last deploy up to this entry, and their commit if they came from a repository.
    pub source: Option<Arc<crate::source::StackSource>>,
    pub commit: String,
    /// The cluster has followed a tag. The entry has the files and the commit of the one before it.
    pub is_auto_update: bool,
}

/// The cause of an entry.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Hash)]
pub enum Origin {
    #[default]
    Deploy,
    Rollback,
    /// Other commands had changed the services, and a deploy or rollback was about to overwrite that.
    Other,
}

/// The leader's verdict on a deploy with `--rollback-on-failure`.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Hash)]
pub enum DeployState {
    /// The deploy did not have that flag.
    #[default]
    Unwatched,
    /// The leader has not decided yet. Only the latest entry can have this state.
    Watched,
    Succeeded,
    RolledBack,
    /// The deploy has failed, and the stack could not be rolled back.
    Failed,
    /// Another deploy or a rollback came before the verdict, or a version of this entry never got all requests.
    Replaced,
}

#[derive(Clone, Debug, Default, PartialEq, Eq, Hash)]
pub struct DeployedService {
    pub spec: Arc<ServiceSpec>,
    pub auth: RegistryAuth,
}

/// A request to restore an entry of a stack's history.
#[derive(Clone, Debug, Default, PartialEq, Eq, Hash)]
pub struct StackRollback {
    pub name: String,
    /// Number of the entry; 0 = the one before the last deploy.
    pub to: u64,
    /// See [`crate::command::StackChange::basis`].
    pub basis: String,
    /// The values of `--accept-data`.
    pub accept_data: Vec<String>,
    /// The client also restores the entry's save point.
    pub with_data: bool,
    /// The items that keep their present data, or that this save point may lack.
    pub skipped_volumes: Vec<String>,
}

impl Deploy {
    /// Returns whether the entry is the deploy of files, and not a later change to their services.
    pub fn brings_files(&self) -> bool {
        self.origin == Origin::Deploy && !self.is_auto_update
    }

    /// Returns the spec of the service with this name.
    pub fn spec(&self, name: &str) -> Option<&Arc<ServiceSpec>> {
        self.specs().find(|spec| spec.name == name)
    }

    pub fn specs(&self) -> impl Iterator<Item = &Arc<ServiceSpec>> {
        self.services.iter().map(|service| &service.spec)
    }

    /// Returns whether the entry has this service with these settings. Forced restarts do not count, and
    /// neither does a number of tasks that the cluster chooses.
    pub fn has(&self, spec: &Arc<ServiceSpec>) -> bool {
        let is_alike = |own: &ServiceSpec| {
            let mode = if own.autoscale.is_some() { spec.mode } else { own.mode };
            let mut own = ServiceSpec { mode, ..own.clone() };
            own.task.force_update = spec.task.force_update;
            own == **spec
        };
        self.spec(&spec.name).is_some_and(|own| own == spec || is_alike(own))
    }

    /// Returns whether both entries have the same services with the same settings.
    pub fn is_like(&self, other: &Self) -> bool {
        self.services.len() == other.services.len() && other.specs().all(|spec| self.has(spec))
    }
}
