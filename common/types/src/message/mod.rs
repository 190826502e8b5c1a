//! The meaning of messages that are stored, replicated or sent to other nodes as plain text.
//!
//! Other releases write and read the same texts, so they must not change. Callers match on these enums, not on words.
//! Tasks record their [`StopReason`] and [`TaskFailure`], so only older records need their texts classified.

use crate::TaskId;
use crate::spec::Dependency;

/// Docker's start of the error of a task whose program has exited.
pub const EXITED: &str = "task: ";
/// Start of the error of a task whose health check has failed.
pub const UNHEALTHY: &str = "unhealthy container: ";
/// End of the error of a task whose container was lost in a reboot.
pub const HOST_RESTARTED: &str = "the host restarted";

/// The kind of a task's error.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Hash)]
pub enum TaskFailure {
    /// The program has started, and has exited with an error.
    Exit,
    /// The container was lost in a reboot, which is not a fault of the service.
    HostRestarted,
    Unhealthy,
    /// The task does not start until the user acts.
    Held,
    /// The task has stopped as it was told, but a hook of `pre_stop` has failed. Since level 8.
    StopHook,
    Other,
}

impl TaskFailure {
    /// Classifies an error that was recorded below feature level 7, without its kind.
    pub(crate) fn of_older(error: &str) -> Self {
        match () {
            () if error.starts_with(UNHEALTHY) => Self::Unhealthy,
            () if error.starts_with(EXITED) => Self::Exit,
            () if error.starts_with(HELD) => Self::Held,
            () if error.ends_with(HOST_RESTARTED) => Self::HostRestarted,
            () => Self::Other,
        }
    }
}

/// Splits the error of an unhealthy task for display: into the worker's words, and the output of the check.
pub fn health_words(error: &str) -> Option<(Option<&str>, Option<&str>)> {
    let words = error.strip_prefix(UNHEALTHY)?;
    if !words.starts_with("the health check") {
        return Some((None, Some(words)));
    }
    let (verdict, output) = words.split_once(": ").unzip();
    Some((verdict.or(Some(words)), output))
}

/// Returns a task's error without Docker's prefix.
pub fn bare_error(error: &str) -> &str {
    error.strip_prefix(EXITED).unwrap_or(error)
}

/// Part of the error for [`Cause::OutOfMemory`].
pub const OUT_OF_MEMORY: &str = "ran out of memory";
/// End of the error for [`Cause::NoRepository`].
pub const NO_REPOSITORY: &str = "the repository does not exist";
/// Part of the error for [`Cause::EdgePortTaken`].
pub const HAS_PORT: &str = " has port ";
/// Part of the error for [`Cause::VxlanPortTaken`].
pub const WHOSE_UDP_PORT: &str = "whose UDP port";
/// Part of the error for [`Cause::FirewallTableOwned`].
pub const OWNS_TABLE: &str = "owns the table";

/// A cause of an error. One error can name several.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Cause {
    OutOfMemory,
    NoImage,
    /// A registry wants a login for a service's image, or refuses the one that the service has.
    RegistryLogin,
    /// The container's command starts with a dash.
    FlagAsProgram,
    /// The image lacks the program of the container or of its health check.
    NoProgram,
    NoFile,
    NoBindSource,
    HealthCheck,
    HealthCheckCannotStart,
    DiskFull,
    /// A manager's log or snapshot does not fit on its disk.
    RaftDiskFull,
    /// A backup target has no such repository.
    NoRepository,
    /// A copy of a volume needs more than the maximum pause.
    PauseTooLong,
    EdgePortTaken,
    VxlanPortTaken,
    /// Only another program can change a table of the firewall.
    FirewallTableOwned,
}

impl Cause {
    /// Returns whether an error names this cause.
    pub fn is_in(self, error: &str) -> bool {
        let has = |words: &str| error.contains(words);
        match self {
            Self::OutOfMemory => has(OUT_OF_MEMORY),
            Self::NoImage => has("No such image"),
            Self::RegistryLogin => has("--with-registry-auth"),
            Self::FlagAsProgram => has("exec: \"-"),
            Self::NoProgram => has(": executable file not found in "),
            Self::NoFile => has("no such file or directory"),
            Self::NoBindSource => has("bind source path does not exist"),
            Self::HealthCheck => has("health check"),
            Self::HealthCheckCannotStart => has(&format!("{UNHEALTHY}exec: ")),
            Self::DiskFull => has("No space left on device"),
            Self::RaftDiskFull => has("no space left on device"),
            Self::NoRepository => error.ends_with(NO_REPOSITORY),
            Self::PauseTooLong => has("within the maximum pause"),
            Self::EdgePortTaken => has(HAS_PORT),
            // Kernel versions report this error at different steps.
            Self::VxlanPortTaken => has(WHOSE_UDP_PORT) || has("Address already in use"),
            Self::FirewallTableOwned => has(OWNS_TABLE),
        }
    }
}

/// The texts of [`StopReason::Replaced`].
pub const BY_UPDATE: &str = "replaced by an update of the service";
pub const BY_ROLLBACK: &str = "replaced by a rollback of the service";
/// Start of [`StopReason::Volume`].
pub const FOR_VOLUME: &str = "its volume ";
/// Start of a reason that names the task's node.
pub const FOR_NODE: &str = "node ";
/// The words after the name of a drained node.
pub const IS_DRAINED: &str = " is drained";
/// End of [`StopReason::WaitsForData`].
pub const WAITS_FOR_DATA: &str = " for it, since its data is there";
/// The words before a list of unmet dependencies.
pub const WAITS_FOR_SERVICES: &str = "waits for ";
/// Start of [`StopReason::Held`], and of the error of a task that the gate keeps from getting a node.
pub const HELD: &str = "is held: ";
/// [`StopReason::WaitsForBackup`].
pub const WAITS_FOR_BACKUP: &str = "its stack is being backed up before the new version starts";

/// The texts of [`StopReason::StoppedByUser`] and [`StopReason::RestartedByUser`].
pub const STOPPED_BY_USER: &str = "the service was stopped";
pub const RESTARTED_BY_USER: &str = "the service was restarted";

/// Start of [`StopReason::WaitsForImage`].
pub const WAITS_FOR_IMAGE: &str = "runs until its node has the new image";

/// The reason why the managers have stopped a task, or why a live task waits.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Hash)]
pub enum StopReason {
    /// An update or a rollback has replaced the task.
    Replaced,
    /// The task's volumes move or are replaced.
    Volume,
    /// The task's volumes move, because their node is drained.
    VolumeDrained,
    NodeDrained,
    /// The node cannot run the task. For a live task, this means that the node is lost.
    NodeUnavailable,
    /// The task stays on a lost node, because its volumes are there.
    WaitsForData,
    /// The task has unmet dependencies.
    WaitsForServices,
    /// The task's replacement has unmet dependencies.
    UpdateWaitsForServices,
    /// The task or its replacement does not start until the user acts.
    Held,
    WaitsForBackup,
    /// An update replaces the task after a download.
    WaitsForImage,
    StoppedByUser,
    RestartedByUser,
    /// The task's node has frozen it, because its volume has no lease. Like the next kind, this is never stored.
    Frozen,
    /// The task should stop, but its node is down.
    NodeLost,
    /// The task's stack has copied data that its jobs have yet to prepare.
    WaitsForJobs,
    #[default]
    Other,
}

/// A [`StopReason`] with its words for users.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct Reason {
    pub kind: StopReason,
    pub text: String,
}

impl Reason {
    /// Returns a reason on which no decision depends.
    pub fn other(text: impl Into<String>) -> Self {
        StopReason::Other.with(text)
    }
}

impl std::fmt::Display for Reason {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        f.write_str(&self.text)
    }
}

impl StopReason {
    pub fn with(self, text: impl Into<String>) -> Reason {
        Reason { kind: self, text: text.into() }
    }

    /// Classifies a reason that was recorded below feature level 7, without its kind.
    pub(crate) fn of_older(reason: &str) -> Self {
        match reason {
            BY_UPDATE | BY_ROLLBACK => Self::Replaced,
            STOPPED_BY_USER => Self::StoppedByUser,
            RESTARTED_BY_USER => Self::RestartedByUser,
            WAITS_FOR_BACKUP => Self::WaitsForBackup,
            _ if reason.starts_with(WAITS_FOR_IMAGE) => Self::WaitsForImage,
            _ if reason.starts_with(HELD) => Self::Held,
            _ if reason.starts_with(FOR_VOLUME) && reason.contains(IS_DRAINED) => Self::VolumeDrained,
            _ if reason.starts_with(FOR_VOLUME) => Self::Volume,
            _ if reason.ends_with(WAITS_FOR_DATA) => Self::WaitsForData,
            _ if reason.contains(IS_DRAINED) => Self::NodeDrained,
            _ if reason.starts_with(FOR_NODE) => Self::NodeUnavailable,
            _ if reason.starts_with(WAITS_FOR_SERVICES) => Self::WaitsForServices,
            _ if reason.contains(WAITS_FOR_SERVICES) => Self::UpdateWaitsForServices,
            _ => Self::Other,
        }
    }

    pub fn is_drain(self) -> bool {
        matches!(self, Self::NodeDrained | Self::VolumeDrained)
    }

    pub fn is_for_volume(self) -> bool {
        matches!(self, Self::Volume | Self::VolumeDrained)
    }

    pub fn is_by_user(self) -> bool {
        matches!(self, Self::StoppedByUser | Self::RestartedByUser)
    }

    pub fn is_node_unavailable(self) -> bool {
        matches!(self, Self::NodeUnavailable | Self::WaitsForData | Self::NodeLost)
    }
}

/// Start of [`UpdateResult::RolledBack`].
pub const ROLLED_BACK: &str = "update rolled back";
/// The words before the reason why an automatic rollback was refused.
pub const ROLLBACK_REFUSED: &str = "; it cannot be rolled back: ";

/// The result of an update, as far as its state does not show it. Replicated state depends on this result.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Hash)]
pub enum UpdateResult {
    /// The update has failed, and the managers have rolled it back without a user's request.
    RolledBack,
    Other,
}

impl UpdateResult {
    /// Classifies a message that was recorded below feature level 7, without its result.
    pub(crate) fn of_older(message: &str) -> Self {
        if message.starts_with(ROLLED_BACK) { Self::RolledBack } else { Self::Other }
    }
}

/// Returns Docker's words for an update that a task has made fail.
pub fn due_to_task(task: TaskId) -> String {
    format!("due to failure or early termination of task {task}")
}

/// Returns whether the message of an update's status blames this task.
pub fn blames(message: &str, task: TaskId) -> bool {
    message.ends_with(&task.to_string())
}

/// Returns the start of `doctor`'s summary of the fast path. `all` is a count with its noun, such as `3 nodes`.
pub fn fast_path_summary(fast: usize, all: &str) -> String {
    format!("{fast} of {all}")
}

/// Returns whether a [`fast_path_summary`] says that any node has the fast path.
pub fn has_fast_path(summary: &str) -> bool {
    summary.split_once(" of ").is_some_and(|(fast, _)| fast.parse().is_ok_and(|fast: usize| fast > 0))
}

/// Returns the start of a text that quotes the refusal of an automatic rollback.
pub fn before_rollback_refusal(text: &str) -> Option<&str> {
    text.split_once(ROLLBACK_REFUSED).map(|(start, _)| start)
}

/// The message of [`crate::node::NodeStatus::was_left_behind`].
pub const MADE_ANEW: &str = "the cluster was made anew without this manager";

/// The words before the services that use a secret or config.
pub const USED_BY: &str = " by the following service";

/// Splits the refusal to remove a secret or config into its start and the services that it names.
pub fn payload_users(line: &str) -> Option<(&str, Vec<&str>)> {
    let (start, rest) = line.split_once(USED_BY)?;
    // The list may end with "and 2 more".
    Some((start, rest.split_once(": ")?.1.split(", ").filter(|name| !name.contains(' ')).collect()))
}

/// Returns a dependency as [`StopReason::WaitsForServices`] lists it.
pub fn unmet(dependency: &Dependency) -> String {
    format!("{} ({})", dependency.service, dependency.condition)
}

/// Returns whether a text that quotes [`StopReason::WaitsForServices`] lists this dependency.
pub fn lists_unmet(text: &str, dependency: &Dependency) -> bool {
    text.contains(&format!(" {}", unmet(dependency)))
}

/// A manager starts the summary of a failed or moved task with these words, which [`Summary::of`] looks for.
pub const FAILED_ON: &str = "failed on";
pub const WAS_REJECTED: &str = "was rejected by";
pub const WAS_MOVED: &str = "was moved from";

/// The kind of event that a manager's explanation reports about a task.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Summary<'a> {
    /// `event` says where and when the task failed or was rejected.
    Failed {
        event: &'a str,
        error: &'a str,
    },
    Moved,
    Waits,
    Other,
}

impl<'a> Summary<'a> {
    /// Classifies the summary of an explanation.
    pub fn of(summary: &'a str) -> Self {
        match summary.split_once(": ") {
            Some((event, error)) if event.starts_with(FAILED_ON) || event.starts_with(WAS_REJECTED) => {
                Self::Failed { event, error }
            }
            _ if summary.starts_with(WAS_MOVED) => Self::Moved,
            _ if summary.starts_with("waits") => Self::Waits,
            _ => Self::Other,
        }
    }
}

#[cfg(test)]
mod tests;
