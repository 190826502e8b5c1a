//! Settings that users give to a volume.

use std::fmt;
use std::str::FromStr;
use std::time::Duration;

use crate::limits::{HOOK_TIMEOUT_MS, MAX_LOSS_MS, MAX_PAUSE_MS, STANDBY_EVERY_MS};
use crate::parse::{ParseError, format_duration};
use crate::spec::Schedule;

/// Settings for one volume, or for the volumes of all replicas of a stateful service.
#[derive(Clone, Debug, Default, PartialEq, Eq, Hash)]
pub struct VolumePolicy {
    /// Name of a volume. It may contain `{{.Task.Slot}}`, which stands for any number.
    pub name: String,
    /// Stack whose file has these settings; empty = they come from `volume update`.
    pub stack: String,
    pub settings: VolumeSettings,
}

/// How rswarm protects a volume. `None` = the default.
#[derive(Clone, Debug, Default, PartialEq, Eq, Hash)]
pub struct VolumeSettings {
    pub drain: Option<DrainPolicy>,
    /// Maximum time for which a copy may freeze the tasks.
    pub max_pause: Option<Duration>,
    pub backup: Option<BackupSettings>,
    pub standby: Option<StandbySettings>,
    /// Turns automatic failover on.
    pub failover: Option<FailoverSettings>,
    /// Applies to this volume only, not to its group.
    pub writers: Option<Writers>,
}

/// How many containers may write to a volume at once.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Hash)]
pub enum Writers {
    One,
    Many,
}

impl fmt::Display for Writers {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str(if *self == Self::One { "one" } else { "many" })
    }
}

/// What happens to a task with a volume when its node is drained.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Hash)]
pub enum DrainPolicy {
    /// The task moves with its data.
    #[default]
    Move,
    /// The task stops, and waits until the node is active again.
    Wait,
    /// The task starts on another node without its data.
    Leave,
}

/// When and where a volume is backed up.
#[derive(Clone, Debug, Default, PartialEq, Eq, Hash)]
pub struct BackupSettings {
    /// Name of a backup target; empty = that of the policy's stack, since level 7.
    pub target: String,
    pub schedule: Schedule,
    pub keep: Retention,
    pub consistency: Consistency,
    /// Paths in the volume; empty = all of it.
    pub paths: Vec<String>,
    pub before: Option<Hook>,
    pub after: Option<Hook>,
}

/// Number of backups to keep: the latest ones, and the last one of so many hours, days, weeks, months and years.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Hash)]
pub struct Retention {
    pub last: u32,
    pub hourly: u32,
    pub daily: u32,
    pub weekly: u32,
    pub monthly: u32,
    pub yearly: u32,
}

/// Whether tasks are frozen while their files are read.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Hash)]
pub enum Consistency {
    /// The backup shows one instant.
    #[default]
    Pause,
    /// Tasks keep running. For a dump that a hook has written.
    None,
}

/// A command that runs before or after the instant of a backup, in a task on the volume's node.
#[derive(Clone, Debug, Default, PartialEq, Eq, Hash)]
pub struct Hook {
    /// Full name of a service; empty = the first service that mounts the volume.
    pub service: String,
    pub command: Vec<String>,
    pub timeout: Duration,
}

/// Copies of a volume on other nodes.
#[derive(Clone, Debug, Default, PartialEq, Eq, Hash)]
pub struct StandbySettings {
    pub copies: u32,
    pub every: Duration,
    /// Placement constraints for the nodes with the copies, as for a service.
    pub constraints: Vec<String>,
}

/// Automatic failover to a standby.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Hash)]
pub struct FailoverSettings {
    /// Maximum age of the standby's copy at the end of the owner's lease.
    pub max_loss: Duration,
}

impl VolumeSettings {
    /// Returns the maximum time for which a copy may freeze the tasks.
    pub fn pause_limit(&self) -> Duration {
        self.max_pause.unwrap_or(Duration::from_millis(MAX_PAUSE_MS))
    }

    /// Returns whether these settings describe backups, and leave their target to the stack.
    pub fn inherits_target(&self) -> bool {
        self.backup.as_ref().is_some_and(|backup| backup.target.is_empty())
    }

    /// Returns whether these settings make a volume managed. `drain: leave` and `writers: many` do not.
    pub fn needs_management(&self) -> bool {
        let others = Self { writers: self.writers.filter(|writers| *writers == Writers::One), ..self.clone() };
        let is_copied = self.backup.is_some() || self.standby.is_some();
        others != Self::default() && (self.drain != Some(DrainPolicy::Leave) || is_copied)
    }

    /// Returns the settings that are set, each with its key in compose files.
    pub fn listed(&self) -> Vec<(&'static str, String)> {
        let mut all = Vec::new();
        all.extend(self.writers.map(|writers| ("writers", writers.to_string())));
        all.extend(self.drain.map(|drain| ("drain", drain.to_string())));
        all.extend(self.max_pause.map(|pause| ("max_pause", format_duration(pause))));
        if let Some(backup) = &self.backup {
            all.extend([
                ("backup.target", backup.target.clone()),
                ("backup.schedule", backup.schedule.cron.clone()),
                ("backup.time_zone", backup.schedule.time_zone.clone()),
                ("backup.keep", backup.keep.to_string()),
                ("backup.consistency", backup.consistency.to_string()),
                ("backup.paths", backup.paths.join(", ")),
            ]);
            all.extend(backup.before.as_ref().map(|hook| ("backup.before", hook.to_string())));
            all.extend(backup.after.as_ref().map(|hook| ("backup.after", hook.to_string())));
        }
        if let Some(standby) = &self.standby {
            all.extend([
                ("standby.copies", standby.copies.to_string()),
                ("standby.every", format_duration(standby.every)),
                ("standby.constraints", standby.constraints.join(", ")),
            ]);
        }
        if let Some(failover) = self.failover {
            all.extend([("failover.auto", "true".into()), ("failover.max_loss", format_duration(failover.max_loss))]);
        }
        all.retain(|(_, value)| !value.is_empty());
        all
    }
}

impl BackupSettings {
    /// Returns the default settings for backups on a target.
    pub fn new(target: String) -> Self {
        let schedule = Schedule { cron: "@daily".into(), ..Schedule::default() };
        Self { target, schedule, keep: Retention::DEFAULT, ..Self::default() }
    }
}

impl Hook {
    /// Returns a hook with the default service and timeout.
    pub fn new(command: Vec<String>) -> Self {
        Self { service: String::new(), command, timeout: Duration::from_millis(HOOK_TIMEOUT_MS) }
    }
}

impl StandbySettings {
    /// Returns the default settings for this number of copies.
    pub fn new(copies: u32) -> Self {
        Self { copies, every: Duration::from_millis(STANDBY_EVERY_MS), constraints: Vec::new() }
    }
}

impl FailoverSettings {
    pub const DEFAULT: Self = Self { max_loss: Duration::from_millis(MAX_LOSS_MS) };
}

impl Retention {
    pub const DEFAULT: Self = Self { last: 3, hourly: 0, daily: 7, weekly: 4, monthly: 6, yearly: 0 };
    /// Names of the numbers, in the order of [`Self::counts`].
    pub const KEYS: [&'static str; 6] = ["last", "hourly", "daily", "weekly", "monthly", "yearly"];

    /// Returns the numbers.
    pub fn counts(self) -> [u32; 6] {
        [self.last, self.hourly, self.daily, self.weekly, self.monthly, self.yearly]
    }

    /// Returns for how many hours all backups of a volume stay.
    ///
    /// The schedule makes a day's first backup, but the numbers keep its last one, so a few upgrades would remove last
    /// night's. Higher numbers than the default ones keep it too, because a deployer may raise them.
    pub fn recent_hours(self) -> Option<u32> {
        const RECENT_HOURS: u32 = 48;
        self.counts().into_iter().zip(Self::DEFAULT.counts()).all(|(own, usual)| own >= usual).then_some(RECENT_HOURS)
    }

    /// Returns the number with one of the names in [`Self::KEYS`].
    pub fn count_mut(&mut self, key: &str) -> Option<&mut u32> {
        let Self { last, hourly, daily, weekly, monthly, yearly } = self;
        let mut all = Self::KEYS.into_iter().zip([last, hourly, daily, weekly, monthly, yearly]);
        all.find(|(name, _)| *name == key).map(|(_, count)| count)
    }
}

impl FromStr for Retention {
    type Err = ParseError;

    /// Parses `daily=7,weekly=4`. The other numbers are 0.
    fn from_str(text: &str) -> Result<Self, ParseError> {
        let wrong = |problem: String| {
            ParseError::new(text, problem, format!("KEY=NUMBER,… with the keys {}", Self::KEYS.join(", ")))
        };
        let mut keep = Self::default();
        for field in text.split(',') {
            let (key, number) = field.split_once('=').unwrap_or((field, ""));
            let count = keep.count_mut(key.trim()).ok_or_else(|| wrong(format!("unknown key \"{key}\"")))?;
            *count = number.trim().parse().map_err(|_| wrong(format!("{key} is \"{number}\"")))?;
        }
        Ok(keep)
    }
}

impl fmt::Display for Retention {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let set = Self::KEYS.into_iter().zip(self.counts()).filter(|(_, count)| *count > 0);
        f.pad(&set.map(|(key, count)| format!("{key}={count}")).collect::<Vec<_>>().join(","))
    }
}

impl fmt::Display for DrainPolicy {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.pad(match self {
            Self::Move => "move",
            Self::Wait => "wait",
            Self::Leave => "leave",
        })
    }
}

impl fmt::Display for Consistency {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.pad(match self {
            Self::Pause => "pause",
            Self::None => "none",
        })
    }
}

impl fmt::Display for Hook {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let place = if self.service.is_empty() { String::new() } else { format!(" in {}", self.service) };
        write!(f, "{:?}{place} within {}", self.command, format_duration(self.timeout))
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn recent_backups_stay_unless_a_number_is_below_its_default() {
        let hours = |last| Retention { last, ..Retention::DEFAULT }.recent_hours();
        assert_eq!([2, 3, 4].map(hours), [None, Some(48), Some(48)]);
    }

    #[test]
    fn a_retention_survives_print_and_parse_and_a_wrong_one_names_the_keys() {
        assert_eq!(Retention::DEFAULT.to_string().parse(), Ok(Retention::DEFAULT));
        assert_eq!("yearly=2, hourly=1".parse(), Ok(Retention { hourly: 1, yearly: 2, ..Retention::default() }));
        for (text, problem) in [("dayly=7", "unknown key \"dayly\""), ("daily=-1", "daily is \"-1\"")] {
            let error = text.parse::<Retention>().unwrap_err();
            assert!(error.problem == problem && error.allowed.contains("last, hourly"), "{error}");
        }
    }

    #[test]
    fn only_the_settings_that_are_set_are_listed() {
        assert!(VolumeSettings::default().listed().is_empty());
        let standby = Some(StandbySettings::new(2));
        let settings = VolumeSettings { drain: Some(DrainPolicy::Wait), standby, ..VolumeSettings::default() };
        let listed: Vec<String> = settings.listed().iter().map(|(key, value)| format!("{key}={value}")).collect();
        assert_eq!(listed, ["drain=wait", "standby.copies=2", "standby.every=1m0s"]);
    }
}
