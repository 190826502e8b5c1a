//! Reasons for errors, for programs that react to them. The text of a status is only for people.

use tonic::Status;
use tonic::metadata::MetadataValue;

/// Metadata key of the reason.
const KEY: &str = "rswarm-reason";

/// Why a call failed.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Reason {
    /// The cluster has no leader, so the call changed nothing.
    NoLeader,
    /// The node is not part of a cluster.
    NotInSwarm,
    /// The manager's data is locked.
    Locked,
    /// The node is a worker without permission for the call.
    WorkerDenied,
    /// The node is the only manager, so the cluster would lose its state.
    LastManager,
    /// The join token is malformed, or not one of this cluster's current tokens.
    WrongToken,
    /// The node does not have the image.
    NoImage,
    /// The registry does not have the image.
    NotInRegistry,
    /// The registry requires other credentials.
    LoginNeeded,
    /// The container must be stopped first.
    ContainerRunning,
    /// The image does not contain the command, or the command is not executable.
    NotExecutable,
    /// The called manager does not accept the caller as a manager.
    NotManager,
}

/// Each reason with its name on the wire.
const REASONS: [(Reason, &str); 12] = [
    (Reason::NoLeader, "no-leader"),
    (Reason::NotInSwarm, "not-in-swarm"),
    (Reason::Locked, "locked"),
    (Reason::WorkerDenied, "worker-denied"),
    (Reason::LastManager, "last-manager"),
    (Reason::WrongToken, "wrong-token"),
    (Reason::NoImage, "no-image"),
    (Reason::NotInRegistry, "not-in-registry"),
    (Reason::LoginNeeded, "login-needed"),
    (Reason::ContainerRunning, "container-running"),
    (Reason::NotExecutable, "not-executable"),
    (Reason::NotManager, "not-manager"),
];

impl Reason {
    /// Adds the reason to a status.
    #[must_use]
    pub fn on(self, mut status: Status) -> Status {
        let name = REASONS.iter().find(|(reason, _)| *reason == self).map_or("", |(_, name)| name);
        status.metadata_mut().insert(KEY, MetadataValue::from_static(name));
        status
    }

    /// Returns the reason in a status.
    pub fn of(status: &Status) -> Option<Self> {
        let given = status.metadata().get(KEY)?;
        REASONS.iter().find(|(_, name)| given == name).map(|(reason, _)| *reason)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_status_keeps_its_reason_whatever_its_text_says() {
        for (reason, ..) in REASONS {
            assert_eq!(Reason::of(&reason.on(Status::internal("no leader, no image"))), Some(reason));
        }
        assert_eq!(Reason::of(&Status::internal("a bug")), None);
    }
}
