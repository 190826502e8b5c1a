//! Reasons for errors, for programs that react to them. The text of a status is only for people.

use tonic::Status;
use tonic::metadata::MetadataValue;

/// Metadata key of the reason. Older programs ignore it.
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

/// A reason, its name on the wire, and a test that recognizes it in the error texts of versions that do not send it.
type Row = (Reason, &'static str, fn(&str) -> bool);

const REASONS: [Row; 12] = [
    (Reason::NoLeader, "no-leader", |text| text.starts_with("no leader")),
    (Reason::NotInSwarm, "not-in-swarm", |text| text.contains("not part of a swarm")),
    (Reason::Locked, "locked", |text| text.contains("rswarm unlock")),
    (Reason::WorkerDenied, "worker-denied", |text| text.contains("is a worker and may not")),
    (Reason::LastManager, "last-manager", |text| text.contains("the swarm's only manager")),
    (Reason::WrongToken, "wrong-token", |text| text.contains("the join token")),
    (Reason::NoImage, "no-image", |text| text.contains("No such image")),
    (Reason::NotInRegistry, "not-in-registry", |text| text.contains("not found at registry")),
    (Reason::LoginNeeded, "login-needed", |text| text.contains("wants authentication")),
    (Reason::ContainerRunning, "container-running", |text| text.contains("is running\n")),
    (Reason::NotExecutable, "not-executable", |text| text.contains("executable file not found")),
    (Reason::NotManager, "not-manager", |text| text.contains("only managers of this cluster may call this")),
];

impl Reason {
    /// Adds the reason to a status.
    #[must_use]
    pub fn on(self, mut status: Status) -> Status {
        let name = REASONS.iter().find(|(reason, ..)| *reason == self).map_or("", |(_, name, _)| name);
        status.metadata_mut().insert(KEY, MetadataValue::from_static(name));
        status
    }

    /// Returns the reason in a status. For an older program's status, derives it from the text.
    pub fn of(status: &Status) -> Option<Self> {
        let found = match status.metadata().get(KEY) {
            Some(given) => REASONS.iter().find(|(_, name, _)| given == name),
            None => REASONS.iter().find(|(_, _, is_in)| is_in(status.message())),
        };
        found.map(|(reason, ..)| *reason)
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

    #[test]
    fn errors_of_older_programs_are_recognized_by_their_words() {
        for (text, reason) in [
            ("no leader: 1 of 3 managers reachable", Reason::NoLeader),
            ("this node is not part of a swarm; make one with: rswarm init", Reason::NotInSwarm),
            ("node \"w1\" is a worker and may not read the cluster's state", Reason::WorkerDenied),
            ("this node is the swarm's only manager: leaving removes the swarm's whole state", Reason::LastManager),
            ("container web is running\n       stop it first, or remove it with --force", Reason::ContainerRunning),
            ("only managers of this cluster may call this", Reason::NotManager),
        ] {
            assert_eq!(Reason::of(&Status::unknown(text)), Some(reason), "{text}");
        }
    }
}
