//! A service with the state that the cluster keeps for it.

use std::fmt;
use std::sync::Arc;

use crate::cluster::Meta;
use crate::command::Change;
use crate::id::{NetworkId, ServiceId};
use crate::limits::CANARY_REQUESTS_MIN;
use crate::message::UpdateResult;
use crate::network::Addresses;
use crate::spec::{Canary, CanaryTasks, PortConfig, ServiceSpec, UpdateConfig};
use crate::task::Slot;
use crate::units::TimestampMs;

/// The reason for stopping a canary after a rollback or another update.
pub const NOT_PROMOTED: &str = "this canary was not promoted";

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

/// Status of the current or last update.
#[derive(Clone, Debug, Default, PartialEq, Eq, Hash)]
pub struct UpdateStatus {
    pub state: UpdateState,
    pub message: String,
    /// Cluster time at which the update started, resumed or was promoted. Only failures after this time count.
    pub started: TimestampMs,
    /// Cluster time at which the last slot was replaced. The next one follows after the update's `delay`.
    pub last_slot: TimestampMs,
    /// Wall times, for display; 0 = not yet.
    pub started_at: TimestampMs,
    pub completed_at: TimestampMs,
    /// Slots whose new task has failed since `started`, in the order in which the managers noticed the failures.
    pub failures: Vec<SlotFailure>,
    /// Set if the update began with canaries.
    pub trial: Option<Trial>,
    /// Spec versions of canaries that were not promoted and still have tasks, oldest first.
    pub rejected: Vec<u64>,
    /// Number of slots that had a node before the update. `None` below feature level 6.
    pub placed: Option<u64>,
    /// `None` below feature level 7. Read it with [`Self::is_automatic_rollback`].
    pub result: Option<UpdateResult>,
    /// Overrides the grace period of the tasks that this update replaces.
    pub stop_grace: Option<std::time::Duration>,
}

impl UpdateStatus {
    /// Returns whether the managers have rolled the update back because it failed.
    pub fn is_automatic_rollback(&self) -> bool {
        self.result.unwrap_or_else(|| UpdateResult::of_older(&self.message)) == UpdateResult::RolledBack
    }

    /// Returns the status after an event that takes the place of the reason for a rollback.
    #[must_use]
    pub fn after(&self, state: UpdateState, message: impl Into<String>) -> Self {
        Self { state, message: message.into(), result: self.result.and(Some(UpdateResult::Other)), ..self.clone() }
    }

    /// Ends the trial of the canaries, so that the update replaces the old tasks. `now` is the cluster time.
    pub fn promote(&mut self, now: TimestampMs) {
        let Some(trial) = &mut self.trial else { return };
        // As after a pause, the time of the trial must not count as time without progress.
        self.started = now;
        trial.is_promoted = true;
        self.message = format!("update in progress; the canaries were promoted: {}", trial.evidence());
    }
}

/// The first phase of an update with canaries.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Hash)]
pub struct Trial {
    pub is_promoted: bool,
    /// Cluster time from which all canaries were running; 0 = not yet.
    pub since: TimestampMs,
    /// Cluster time at which the leader last stored the numbers of requests, or of the promotion.
    pub counted_at: TimestampMs,
    /// Attempts that got no answer while the canaries were starting, which are no errors. `None` = still starting.
    pub unanswered_at_start: Option<u64>,
    pub canaries: Tally,
    pub old: Tally,
}

impl Trial {
    /// Describes the requests during the trial, and says if they are too few.
    pub fn evidence(&self) -> String {
        let Self { canaries, old, .. } = self;
        let doubt = if canaries.requests < CANARY_REQUESTS_MIN { "; too few requests to prove anything" } else { "" };
        format!("{canaries} requests to canaries failed, and {old} to old tasks{doubt}")
    }
}

/// Requests that the edge has sent to some tasks.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Hash)]
pub struct Tally {
    pub requests: u64,
    /// Requests that got a status from 500 on, or no answer.
    pub errors: u64,
}

impl Tally {
    /// Returns the share of errors, from 0 to 1.
    pub fn share(self) -> f64 {
        self.errors.min(self.requests) as f64 / self.requests.max(1) as f64
    }
}

/// Prints `3 of 40 (7.5%)`.
impl fmt::Display for Tally {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "{} of {}", self.errors, self.requests)?;
        if self.errors > 0 { write!(f, " ({:.1}%)", self.share() * 100.0) } else { Ok(()) }
    }
}

/// How the edge divides a service's requests between the canaries and all other tasks.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct Split {
    /// Version of the canaries.
    pub spec_version: u64,
    /// The canaries' share; `None` = each gets as many requests as any other task.
    pub percent: Option<u8>,
    /// See [`Canary::header`].
    pub header: Option<(String, String)>,
    pub cookie: Option<(String, String)>,
}

/// Slot whose new task failed during an update.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Hash)]
pub struct SlotFailure {
    pub slot: Slot,
    /// Cluster time of the failure.
    pub at: TimestampMs,
}

/// Earlier spec of a service. It also gets the settings that users change during the update that replaces it.
#[derive(Clone, Debug, Default, PartialEq, Eq, Hash)]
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
#[derive(Clone, Debug, Default, PartialEq, Eq, Hash)]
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
#[derive(Clone, Debug, Default, PartialEq, Eq, Hash)]
pub struct Scaling {
    /// Wall time.
    pub at: TimestampMs,
    pub from: u64,
    pub to: u64,
    pub reason: String,
}

/// Addresses of a stateful replica on one network, while none of its tasks has them.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Hash)]
pub struct KeptAddresses {
    pub slot: Slot,
    pub network: NetworkId,
    pub addresses: Addresses,
}

/// Virtual IPs of a service on one network, one for each address family of the network.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Hash)]
pub struct VirtualIp {
    pub network: NetworkId,
    pub addresses: Addresses,
}

/// The result of the commands `stop`, `start` and `restart`. It is outside the spec, so it makes no revision.
#[derive(Clone, Debug, Default, PartialEq, Eq, Hash)]
pub struct RunState {
    /// The service keeps its replicas and its data, but runs no tasks.
    pub is_stopped: bool,
    /// Cluster time of the last start or restart. Each slot whose task is older gets a new one.
    pub restarted: TimestampMs,
    /// How the last of these commands stops the tasks.
    pub order: crate::standalone::StopOrder,
    /// A user has restarted this project's service. Its new tasks wait only for the dependencies that restart too.
    pub is_restart: bool,
    /// The spec version for which this stopped service gets containers, as by `compose create`; 0 = none. Since level 8.
    pub created_version: u64,
}

#[derive(Clone, Debug, Default, PartialEq, Eq, Hash)]
pub struct Service {
    pub id: ServiceId,
    pub meta: Meta,
    pub spec: Arc<ServiceSpec>,
    /// Spec before the last change, or before the update during which that change was made. `rollback` returns to it
    /// unless the user chooses a revision.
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
    /// A rollback has restored this version of a job, so it does not run again.
    pub skips_run: bool,
    /// True after an update without a change. Docker's API then shows the current spec as the previous one.
    pub is_unchanged: bool,
    /// The latest automatic changes of the number of tasks, oldest first. They do not change the service's version.
    pub scalings: Vec<Scaling>,
    /// Published ports with their allocated numbers, in the order of the spec.
    pub ports: Vec<PortConfig>,
    /// Virtual IPs in the order of the networks. Empty in endpoint mode dnsrr.
    pub vips: Vec<VirtualIp>,
    /// Addresses that wait for the next tasks of stateful replicas.
    pub kept_addresses: Vec<KeptAddresses>,
    /// Port that the image of the last removed task exposed; 0 = none. Only services that can sleep record it.
    pub image_port: u16,
    pub update: Option<UpdateStatus>,
    pub rebalance: Option<Rebalance>,
    /// The service is being removed. The cluster deletes it after its last task.
    pub removing: bool,
    /// Registry credentials from `--with-registry-auth`, in the registry's format. Secret.
    pub registry_auth: RegistryAuth,
    /// The registries that may get `registry_auth`. Empty for a login from before feature level 5, which all may get.
    pub login_registries: Vec<String>,
    pub image_watch: Option<Arc<crate::follow::ImageWatch>>,
    pub run_state: RunState,
}

impl ServiceSpec {
    /// Returns the registry of the image; empty = Docker Hub.
    pub fn registry(&self) -> String {
        let name = crate::access::allowance::repository(&self.task.container.image);
        let is_host = |first: &&str| {
            *first == "localhost" || first.contains(|c: char| c.is_ascii_uppercase() || ".:".contains(c))
        };
        name.split_once('/').map(|(first, _)| first).filter(is_host).unwrap_or_default().to_owned()
    }

    /// Returns the name of the service, also for a result of [`Self::for_image_of`].
    #[must_use]
    pub fn name_without_mount(&self) -> &str {
        self.name.split_once(' ').map_or(&self.name, |(service, _)| service)
    }

    /// Returns [`Self::for_image_of`] for each mounted image.
    pub fn for_mounted_images(&self) -> impl Iterator<Item = Self> {
        self.task.container.image_mounts().map(|mount| self.for_image_of(mount))
    }

    /// Returns a spec that runs the image of a mount and mounts nothing, for the code that finds a service's image.
    #[must_use]
    pub fn for_image_of(&self, mount: &crate::spec::Mount) -> Self {
        let mut spec = self.clone();
        spec.name = format!("{} at {}", self.name, mount.target);
        spec.labels.insert(crate::spec::IMAGE_LABEL.into(), crate::parse::ImageName::of(&mount.source).name);
        spec.task.container.image.clone_from(&mount.source);
        spec.task.container.mounts.clear();
        spec
    }
}

impl Service {
    pub fn is_stopped(&self) -> bool {
        self.run_state.is_stopped
    }

    /// Returns whether the service has given up its ports, as a stopped container does.
    pub fn has_freed_ports(&self, level: u32) -> bool {
        self.is_stopped() && self.spec.is_compose() && level >= crate::level::stored::HOME_LEVEL
    }

    /// Returns whether a task is from before the service's last start or restart.
    pub fn has_restarted_since(&self, task: &crate::task::Task) -> bool {
        task.created < self.run_state.restarted
    }

    /// Returns whether the service is stopped, and its present version should have containers that have not started.
    pub fn wants_created_containers(&self) -> bool {
        self.is_stopped() && self.run_state.created_version == self.spec_version
    }

    /// Returns the login for the image of one of the service's versions.
    pub fn login_for(&self, spec: &ServiceSpec) -> RegistryAuth {
        let is_hub = |name: &str| matches!(name, "" | "docker.io" | "index.docker.io");
        let is_same = |known: &String| *known == spec.registry() || is_hub(known) && is_hub(&spec.registry());
        let is_meant = self.login_registries.is_empty() || self.login_registries.iter().any(is_same);
        if is_meant { self.registry_auth.clone() } else { RegistryAuth::default() }
    }

    /// Returns whether the current version comes from `--auto-update`.
    pub fn is_auto_updated(&self) -> bool {
        self.image_watch.as_ref().is_some_and(|watch| watch.spec_version == self.spec_version)
    }

    /// Returns whether a restart brings edited files. A rollback has chosen the old ones, and canaries need a trial.
    #[must_use]
    pub fn takes_edited_files(&self) -> bool {
        !self.is_rollback() && self.spec.canary.is_none()
    }

    /// Returns whether the service's last change was a rollback.
    #[must_use]
    pub fn is_rollback(&self) -> bool {
        use UpdateState::{RollbackCompleted, RollbackPaused, RollbackStarted};
        matches!(self.update.as_ref().map(|it| it.state), Some(RollbackStarted | RollbackPaused | RollbackCompleted))
    }

    /// Returns the settings for replacing the tasks of earlier versions.
    #[must_use]
    pub fn rollout(&self) -> UpdateConfig {
        if self.is_rollback() { self.spec.rollback } else { self.spec.update }.unwrap_or_default()
    }

    /// Returns whether the service has fallen asleep before. Sleep removes the tasks that would show that it ran.
    pub fn has_slept(&self) -> bool {
        self.spec.can_sleep() && self.scalings.iter().any(|scaling| scaling.to == 0)
    }

    /// Returns whether an update is in progress or paused. A rollback does not count.
    pub fn has_open_update(&self) -> bool {
        self.update.as_ref().is_some_and(|status| matches!(status.state, UpdateState::Updating | UpdateState::Paused))
    }

    /// Returns whether this is a job that starts no task until its schedule or a user asks for a run.
    pub fn is_idle_job(&self) -> bool {
        self.skips_run || self.spec.schedule.is_some() && self.last_run == TimestampMs(0)
    }

    /// Returns the settings and the progress of the canaries, until they are promoted or rolled back.
    pub fn trial(&self) -> Option<(&Canary, &Trial)> {
        let trial = self.update.as_ref()?.trial.as_ref().filter(|trial| !trial.is_promoted)?;
        Some((self.spec.canary.as_ref()?, trial))
    }

    /// Returns the settings of the canaries, until they are promoted or rolled back.
    pub fn canary(&self) -> Option<&Canary> {
        self.trial().map(|(canary, _)| canary)
    }

    /// Returns whether tasks of this version are canaries that were not promoted.
    pub fn has_rejected(&self, spec_version: u64) -> bool {
        self.update.as_ref().is_some_and(|status| status.rejected.contains(&spec_version))
    }

    /// Returns how the edge divides the requests. `None`: it treats all tasks alike.
    pub fn traffic_split(&self) -> Option<Split> {
        let status = self.update.as_ref()?;
        let only = |spec_version, percent| Split { spec_version, percent: Some(percent), ..Split::default() };
        let has_switched = self.spec.canary.as_ref().is_some_and(|canary| canary.tasks == CanaryTasks::All);
        match (status.state, self.canary()) {
            (UpdateState::Updating, Some(canary)) => Some(Split {
                spec_version: self.spec_version,
                percent: canary.percent(),
                header: canary.header.clone(),
                cookie: canary.cookie.clone(),
            }),
            // The canaries have failed, but the service could not be rolled back.
            (_, Some(_)) => Some(only(self.spec_version, 0)),
            (UpdateState::Updating, None) if status.trial.is_some() => {
                has_switched.then(|| only(self.spec_version, 100))
            }
            (UpdateState::Updating | UpdateState::RollbackStarted, None) => {
                status.rejected.last().map(|version| only(*version, 0))
            }
            (_, None) => None,
        }
    }

    /// Returns the change that gives a sleeping service its first task.
    pub fn wake(&self) -> Option<Change> {
        let (service, version) = (self.id, self.meta.version);
        let change = || Change::Scale { service, version, from: 0, to: 1, reason: "a request arrived".into() };
        (self.spec.is_asleep() && !self.removing && !self.is_stopped()).then(change)
    }
}

/// Registry credentials. `Debug` does not print them.
#[derive(Clone, Default, PartialEq, Eq, Hash)]
pub struct RegistryAuth(pub String);

impl fmt::Debug for RegistryAuth {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str(if self.0.is_empty() { "none" } else { "(secret)" })
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::parse::parse_canary;

    /// Returns the version, the share and whether a header selects the canaries. The current version is 9.
    fn split(canary: &str, state: UpdateState, is_promoted: Option<bool>) -> Option<(u64, Option<u8>, bool)> {
        let spec = Arc::new(ServiceSpec { canary: parse_canary(canary).unwrap(), ..ServiceSpec::default() });
        let trial = is_promoted.map(|is_promoted| Trial { is_promoted, ..Trial::default() });
        let update = Some(UpdateStatus { state, trial, rejected: vec![3, 5], ..UpdateStatus::default() });
        let split = Service { spec, spec_version: 9, update, ..Service::default() }.traffic_split()?;
        Some((split.spec_version, split.percent, split.header.is_some()))
    }

    #[test]
    fn the_split_follows_the_phases_of_an_update() {
        use UpdateState::{Completed, Paused, RollbackCompleted, RollbackStarted, Updating};
        assert_eq!(split("traffic=10%,header=a:b", Updating, Some(false)), Some((9, Some(10), true)));
        assert_eq!(split("tasks=2", Updating, Some(false)), Some((9, None, false)));
        assert_eq!(split("tasks=all", Updating, Some(false)), Some((9, Some(0), false)));
        assert_eq!(split("traffic=10%,header=a:b", Paused, Some(false)), Some((9, Some(0), false)));
        assert_eq!(split("traffic=10%", Updating, Some(true)), None);
        assert_eq!(split("tasks=all,header=a:b", Updating, Some(true)), Some((9, Some(100), false)));
        assert_eq!(split("tasks=all", Completed, Some(true)), None);
        assert_eq!(split("header=a:b", RollbackStarted, None), Some((5, Some(0), false)));
        assert_eq!(split("header=a:b", RollbackCompleted, None), None);
    }

    #[test]
    fn the_evidence_has_the_numbers_and_says_if_they_are_too_few() {
        let old = Tally { requests: 360, errors: 0 };
        let evidence = |requests| Trial { canaries: Tally { requests, errors: 3 }, old, ..Trial::default() }.evidence();
        assert_eq!(evidence(40), "3 of 40 (7.5%) requests to canaries failed, and 0 of 360 to old tasks");
        assert!(evidence(CANARY_REQUESTS_MIN - 1).ends_with("; too few requests to prove anything"));
    }
}
