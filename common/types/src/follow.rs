//! Stacks that follow a Git branch, and services that follow their image's tag.

use std::collections::BTreeMap;
use std::time::Duration;

use crate::access::Token;
use crate::parse::ImageName;
use crate::spec::{DependencyCondition, Platform, Schedule, ServiceSpec};
use crate::{ServiceId, TokenId};

/// Maximum number of retries of a commit whose downloads have failed. More would flush the stack's history.
pub const POSTPONEMENTS_MAX: usize = 3;
/// Maximum size in bytes of the names and values in [`Follow::variables`] after a `--set`.
pub const VARIABLES_BYTES_MAX: usize = 256 << 10;
/// Number of failed commits and of rejected digests that are remembered.
const FAILURES_KEPT: usize = 50;
/// Time between two polls of a repository, unless the user chooses another.
pub const EVERY_DEFAULT: Duration = Duration::from_secs(60);
/// Shortest time between two polls of a repository.
pub const EVERY_MIN: Duration = Duration::from_secs(1);
/// Maximum time for the builds and the deploy of one commit.
pub const DEPLOY_TIME_MAX: Duration = Duration::from_secs(3_600);
/// Service labels with the schedule for asking the registry, its time zone, and `update` or `notify`.
pub const AUTO_UPDATE_LABEL: &str = "rswarm.auto-update";
pub const AUTO_UPDATE_ZONE_LABEL: &str = "rswarm.auto-update.time-zone";
pub const AUTO_UPDATE_MODE_LABEL: &str = "rswarm.auto-update.mode";

/// The flags of `stack deploy --git`.
#[derive(Clone, Debug, Default, PartialEq, Eq, Hash)]
pub struct GitSpec {
    /// `REMOTE[#REFERENCE[:FOLDER]]`.
    pub url: String,
    /// Zero = only a webhook or `stack sync` starts a poll.
    pub every: Duration,
    /// Names of secrets; empty = none.
    pub credentials: String,
    pub webhook: String,
    pub files: Vec<String>,
    pub env_files: Vec<String>,
    pub profiles: Vec<String>,
    pub flags: Vec<GitOption>,
    /// See [`crate::command::StackChange::data_from`]. Since level 8.
    pub data_from: String,
}

/// An option of each deploy from a repository.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Hash)]
pub enum GitOption {
    Compose,
    NoBuild,
    Prune,
    PullAlways,
    PullNever,
    ResolveAlways,
    ResolveChanged,
    ResolveNever,
    Strict,
    /// A Compose project without named files has those that `up` finds, including its override file. Records without
    /// this option read one file, so that an upgrade does not deploy a file that was meant for developers.
    FilesOfUp,
}

impl GitOption {
    /// Returns the flag of `stack deploy`, which is also the stored form.
    #[must_use]
    pub fn flag(self) -> &'static str {
        match self {
            Self::Compose => "--compose",
            Self::NoBuild => "--no-build",
            Self::Prune => "--prune",
            Self::PullAlways => "--pull=always",
            Self::PullNever => "--pull=never",
            Self::ResolveAlways => "--resolve-image=always",
            Self::ResolveChanged => "--resolve-image=changed",
            Self::ResolveNever => "--resolve-image=never",
            Self::Strict => "--strict",
            Self::FilesOfUp => "--files-of-up",
        }
    }

    /// Reads the stored form.
    #[must_use]
    pub fn of_flag(flag: &str) -> Option<Self> {
        let all = [
            Self::Compose,
            Self::NoBuild,
            Self::Prune,
            Self::PullAlways,
            Self::PullNever,
            Self::ResolveAlways,
            Self::ResolveChanged,
            Self::ResolveNever,
            Self::Strict,
            Self::FilesOfUp,
        ];
        all.into_iter().find(|option| option.flag() == flag)
    }
}

/// A stack that follows a repository.
#[derive(Clone, Debug, Default, PartialEq, Eq, Hash)]
pub struct Follow {
    pub stack: String,
    pub spec: GitSpec,
    /// The user who has set it up, and a copy of that user's token. `None` = an admin without a token.
    pub author: String,
    pub owner: Option<Token>,
    /// The keys that an SSH server showed first, as in `known_hosts`.
    pub host_keys: String,
    /// Id of the last commit that the cluster has deployed or refused.
    pub commit: String,
    /// Commits that were refused or rolled back, oldest first.
    pub failed: Vec<String>,
    /// The deploy in progress. Only its token can complete it.
    pub attempt: Option<Attempt>,
    /// Warnings of the last deploy.
    pub notes: String,
    /// Reasons why the last commit was refused, why the last poll failed, and why nothing is polled. Empty = none.
    pub refusal: String,
    pub poll_error: String,
    pub pause: String,
    /// Log indexes of the last change by a user, of the last request for a poll, and of the last answered request.
    pub version: u64,
    pub asked: u64,
    pub answered: u64,
    /// The record before a set-up or a change of variables, if any. It returns unless the next commit is accepted.
    pub replaced: Vec<Follow>,
    /// The reason why the replacement of this record has failed.
    pub rejection: String,
    /// Ends with the next attempt, so that no later commit uses a consent.
    pub once: Option<OneDeploy>,
    /// The full name of the branch or tag, such as `refs/heads/main`; empty = unknown. Without it, a new tag with the
    /// branch's name could take its place.
    pub reference: String,
    /// The output of the last `--dry-run`.
    pub plan: String,
    /// The variables outside Git: those of `--set`, and those that the first commit has inherited. Later commits take
    /// none from the history, which every deployer of the stack can write.
    pub variables: BTreeMap<String, String>,
    /// No commit has been accepted since the stack began to follow. The first one gets the variables of the last deploy.
    pub inherits_variables: bool,
    /// Set if the user last ran `stack deploy --git` instead of `stack sync`. A refusal advises that command again.
    pub is_set_up: bool,
}

/// The flags that a user gives for one deploy from a repository.
#[derive(Clone, Debug, Default, PartialEq, Eq, Hash)]
pub struct OneDeploy {
    pub accept_data: Vec<String>,
    /// Since level 8.
    pub keep_data: Vec<String>,
    /// See [`crate::command::StackChange::expires`]. Since level 8.
    pub expires: Option<Duration>,
    /// Empty = the stack keeps its backup target.
    pub backup: String,
    /// The values of `--set`, which join [`Follow::variables`].
    pub variables: BTreeMap<String, String>,
    /// The names of `--unset`, which leave [`Follow::variables`].
    pub removed: Vec<String>,
    /// `--yes`: the user agrees to the commit's warnings, although the command changes variables.
    pub has_consent: bool,
    /// The leader only makes a plan, and the record that this one has replaced then returns.
    pub is_dry_run: bool,
}

impl OneDeploy {
    #[must_use]
    pub fn changes_variables(&self) -> bool {
        !self.variables.is_empty() || !self.removed.is_empty()
    }
}

#[derive(Clone, Debug, Default, PartialEq, Eq, Hash)]
pub struct Attempt {
    pub commit: String,
    pub token: TokenId,
}

impl Follow {
    /// Returns whether a user waits for the next deploy, and so sees its warnings.
    #[must_use]
    pub fn is_asked(&self) -> bool {
        self.answered < self.version
    }

    /// Returns the command with which the user can set variables after a refusal of the next deploy.
    #[must_use]
    pub fn set_with(&self) -> SetWith {
        if self.is_set_up && self.is_asked() { SetWith::SetUp } else { SetWith::Sync }
    }

    #[must_use]
    pub fn is_dry_run(&self) -> bool {
        self.once.as_ref().is_some_and(|once| once.is_dry_run)
    }

    /// Returns whether this record only holds the dry run of a stack that follows no repository.
    #[must_use]
    pub fn is_only_tried(&self) -> bool {
        self.is_dry_run() && self.replaced.is_empty()
    }

    /// Returns whether this token belongs to the deploy of a commit.
    #[must_use]
    pub fn is_deployed_with(&self, token: Option<TokenId>) -> bool {
        self.attempt.as_ref().is_some_and(|attempt| Some(attempt.token) == token)
    }

    /// Returns whether this commit must be deployed.
    #[must_use]
    pub fn wants(&self, commit: &str) -> bool {
        self.pause.is_empty() && self.commit != commit && self.failed.iter().all(|failed| failed != commit)
    }
}

/// Returns a commit's id as Git shows it.
#[must_use]
pub fn short_commit(commit: &str) -> &str {
    commit.get(..7).unwrap_or(commit)
}

/// The command that gives a followed stack its variables.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub enum SetWith {
    #[default]
    Sync,
    /// A refused set-up stores no repository, so `stack sync` would fail, or deploy the former one.
    SetUp,
}

impl SetWith {
    /// Tells the user how to set these variables. The command needs all of them, because a refused one stores none.
    #[must_use]
    pub fn advice(self, stack: &str, names: &[&str]) -> String {
        let flags = format!("--set {}=VALUE", names.join("=VALUE --set "));
        match self {
            Self::Sync => format!("rswarm stack sync {flags} {stack}"),
            Self::SetUp => format!("repeat stack deploy --git with {flags}"),
        }
    }
}

/// Adds a commit or a digest to those that are not tried again.
pub fn remember(failed: &mut Vec<String>, id: &str) {
    failed.retain(|known| known != id);
    failed.push(id.to_owned());
    failed.drain(..failed.len().saturating_sub(FAILURES_KEPT));
}

#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub enum FollowVerb {
    /// Starts following, with the caller's rights.
    #[default]
    Start,
    /// Deploys the newest commit again, and ends a pause.
    Sync,
    Stop,
    /// A webhook asks for a poll.
    Poll,
}

/// A request of a user or a webhook.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct FollowChange {
    pub stack: String,
    pub verb: FollowVerb,
    pub spec: Option<GitSpec>,
    pub once: Option<OneDeploy>,
}

/// A step of the leader. Refused if the record no longer has this version.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct FollowReport {
    pub stack: String,
    pub version: u64,
    pub answered: u64,
    pub attempt: Option<Attempt>,
    /// With the hash of its token, the attempt begins. Without, it ends.
    pub token_hash: Option<[u8; 32]>,
    pub host_keys: String,
    pub notes: String,
    pub refusal: String,
    pub poll_error: String,
    /// See the fields of [`Follow`]; empty = unchanged.
    pub reference: String,
    pub plan: String,
}

/// The knowledge about the tag that a service follows.
#[derive(Clone, Debug, Default, PartialEq, Eq, Hash)]
pub struct ImageWatch {
    /// Digests that were rolled back, oldest first.
    pub rejected: Vec<String>,
    /// The version of the spec that the last automatic update has made.
    pub spec_version: u64,
    /// The service's image at the last check, the newer one, and the error of that check.
    pub checked: String,
    pub available: String,
    pub error: String,
}

/// The result of asking a registry. Refused if the service no longer has this version.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct ImageReport {
    pub service: ServiceId,
    pub version: u64,
    pub available: String,
    pub platforms: Vec<Platform>,
    pub updates: bool,
    pub error: String,
}

impl ServiceSpec {
    /// Returns the schedule of `--auto-update`.
    #[must_use]
    pub fn auto_update(&self) -> Option<Schedule> {
        let cron = self.labels.get(AUTO_UPDATE_LABEL)?.clone();
        let time_zone = self.labels.get(AUTO_UPDATE_ZONE_LABEL).cloned().unwrap_or_default();
        Some(Schedule { cron, time_zone, ..Schedule::default() })
    }

    /// Returns whether the cluster replaces the image by itself.
    #[must_use]
    pub fn updates_itself(&self) -> bool {
        self.labels.contains_key(AUTO_UPDATE_LABEL)
            && self.labels.get(AUTO_UPDATE_MODE_LABEL).is_none_or(|mode| mode == "update")
    }

    /// Returns the services among `all` that have this service's tag, and must end before it starts. An automatic
    /// update brings them the new image too, because it may need their migrations.
    pub fn migrations<'a>(&self, all: &[&'a Self]) -> Vec<&'a Self> {
        let tag = |spec: &Self| ImageName::of(&spec.task.container.image).name;
        self.awaited_jobs(all).into_iter().filter(|job| tag(job) == tag(self)).collect()
    }

    /// Returns the services among `all` that must end before this one starts, also through other dependencies.
    pub fn awaited_jobs<'a>(&self, all: &[&'a Self]) -> Vec<&'a Self> {
        let (mut open, mut seen, mut found) = (Vec::from_iter(&self.depends_on), Vec::new(), Vec::new());
        while let Some(dependency) = open.pop() {
            let other = all.iter().find(|other| other.name == dependency.service && other.name != self.name);
            let Some(other) = other.filter(|_| !seen.contains(&dependency)) else { continue };
            seen.push(dependency);
            open.extend(&other.depends_on);
            if dependency.condition == DependencyCondition::Completed {
                found.push(*other);
            }
        }
        found
    }

    /// Returns the other services among `all` that an automatic update of this one changes: those that follow the same
    /// image at the same times, and all their migrations. One release is thus one deploy, with one rollback.
    pub fn updated_along<'a>(&self, all: &[&'a Self]) -> Vec<&'a Self> {
        let is_peer = |other: &&Self| {
            other.name != self.name
                && other.updates_itself()
                && other.task.container.image == self.task.container.image
                && other.auto_update() == self.auto_update()
        };
        let peers: Vec<&Self> = all.iter().copied().filter(is_peer).collect();
        let jobs: Vec<&Self> =
            peers.iter().copied().chain([self]).map(|own| own.migrations(all)).collect::<Vec<_>>().concat();
        let is_changed =
            |other: &&Self| other.name != self.name && jobs.iter().chain(&peers).any(|own| own.name == other.name);
        all.iter().copied().filter(is_changed).collect()
    }

    /// Returns the service among `all` whose `--auto-update` decides about this service's image. It may be this one.
    pub fn updated_by<'a>(&'a self, all: &[&'a Self]) -> Option<&'a Self> {
        let leads =
            |other: &&Self| other.name == self.name || other.migrations(all).iter().any(|job| job.name == self.name);
        [self].into_iter().chain(all.iter().copied()).filter(|other| other.auto_update().is_some()).find(leads)
    }
}

/// Changes the schedule, the mode and the time zone of `--auto-update`. An empty schedule or `none` turns it off.
pub fn set_auto_update(labels: &mut BTreeMap<String, String>, values: [Option<&str>; 3]) {
    for (key, value) in [AUTO_UPDATE_LABEL, AUTO_UPDATE_MODE_LABEL, AUTO_UPDATE_ZONE_LABEL].into_iter().zip(values) {
        if matches!(values[0], Some("" | "none")) {
            labels.remove(key);
        } else if let Some(value) = value {
            labels.insert(key.into(), value.into());
        }
    }
}
