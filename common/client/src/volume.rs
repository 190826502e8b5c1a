//! Describes the state, the progress, the backups and the copies of the cluster's volumes.

use std::time::Duration;

use rswarm_api::{Wire, WireError, pb};
use rswarm_types::parse::format_duration;
use rswarm_types::volume::{BackupRun, Phase, Progress, Purpose, Replica, VolumeGroup, VolumeSettings};
use rswarm_types::{NodeId, TimestampMs};

use crate::human::{ago, size};

/// A volume as the managers see it.
#[derive(Clone, Debug, Default)]
pub struct ClusterVolume {
    /// The managers' message, without the fields below.
    pub view: pb::VolumeView,
    /// `None` = the volume is not managed.
    pub group: Option<VolumeGroup>,
    /// Settings of the group, and of this volume alone.
    pub settings: VolumeSettings,
    pub own_settings: VolumeSettings,
}

impl ClusterVolume {
    /// # Errors
    /// Returns an error if the message has a value that this version does not know.
    pub fn read(mut view: pb::VolumeView) -> Result<Self, WireError> {
        let group = Option::<VolumeGroup>::from_pb(view.group.take())?;
        let settings = Option::<VolumeSettings>::from_pb(view.settings.take())?.unwrap_or_default();
        let own_settings = Option::<VolumeSettings>::from_pb(view.own_settings.take())?.unwrap_or_default();
        Ok(Self { view, group, settings, own_settings })
    }

    /// Returns the name of a node in the volume's record.
    pub fn node(&self, id: NodeId) -> String {
        self.view.node_names.get(&id.to_string()).cloned().unwrap_or_else(|| id.short())
    }

    /// Returns whether the volume has a record, but neither data nor settings, as after a failed restore into a new
    /// volume. Such a record only keeps tasks from starting.
    pub fn is_only_a_record(&self) -> bool {
        let is_empty = |group: &VolumeGroup| {
            group.owner.is_none() && matches!(group.phase, Phase::Ready | Phase::Unconfirmed { .. })
        };
        self.own_settings == VolumeSettings::default() && self.group.as_ref().is_some_and(is_empty)
    }

    /// Returns the volume's state in a few words.
    pub fn state(&self) -> String {
        let Some(group) = &self.group else { return "unmanaged".into() };
        match &group.phase {
            Phase::Copying(moving) | Phase::Stopping(moving) => format!("moving to {}", self.node(moving.to)),
            Phase::Restoring(restore) if restore.keeps_data() => "converting".into(),
            Phase::Restoring(restore) => format!("restoring on {}", self.node(restore.to)),
            Phase::Fencing { to } => format!("failing over to {}", self.node(*to)),
            Phase::Releasing { removes_data: true } => "removing".into(),
            Phase::Releasing { removes_data: false } => "releasing".into(),
            _ if group.owner.is_none() => "missing".into(),
            Phase::Unconfirmed { .. } => "unconfirmed".into(),
            Phase::Ready if self.view.is_node_down => "node down".into(),
            Phase::Ready if !group.problem.is_empty() => "error".into(),
            Phase::Ready => "ready".into(),
        }
    }

    /// Returns the age of the last backup, and whether something is wrong with the backups.
    pub fn backup(&self) -> String {
        let status = self.group.as_ref().map(|group| group.backup.clone()).unwrap_or_default();
        let age = match &status.last_success {
            _ if self.view.is_left_out => return "-".into(),
            Some(last) => ago(last.wall, TimestampMs(self.view.wall)),
            None if self.settings.backup.is_some() => "none yet".into(),
            None => return "-".into(),
        };
        let remark = match status.last {
            _ if status.running.is_some() => " (running)",
            _ if self.settings.backup.is_none() => " (off)",
            Some(last) if !last.error.is_empty() => " (failed)",
            _ if !self.view.overdue.is_empty() => " (overdue)",
            Some(last) if !last.changed.is_empty() => " (inexact)",
            _ => "",
        };
        format!("{age}{remark}")
    }

    fn replicas(&self) -> impl Iterator<Item = &Replica> {
        self.group.iter().flat_map(|group| &group.replicas)
    }

    /// Returns the nodes with standby copies, each with the age of its copy.
    pub fn standbys(&self) -> String {
        let shown = |replica: &Replica| {
            let copy = self.group.as_ref().and_then(|group| group.usable_copy(replica.node));
            let age = copy.map_or_else(|| "no copy yet".into(), |copy| ago(copy.at, TimestampMs(self.view.now)));
            let remark = if replica.problem.is_empty() { "" } else { ", failing" };
            format!("{} ({age}{remark})", self.node(replica.node))
        };
        let all: Vec<String> =
            self.replicas().filter(|replica| replica.purpose == Purpose::Standby).map(shown).collect();
        if all.is_empty() && self.settings.standby.is_some() { "no node".into() } else { joined(&all) }
    }

    /// Returns the copies that no task uses and that receive no changes.
    pub fn leftovers(&self) -> String {
        let kept = self.group.iter().flat_map(|group| &group.kept);
        let kept =
            kept.map(|kept| format!("kept {} on {} ({})", kept.id.short(), self.node(kept.node), size(kept.size.0)));
        let former = self.replicas().filter(|replica| matches!(replica.purpose, Purpose::Former { .. }));
        let former = former.map(|replica| format!("copy on {}", self.node(replica.node)));
        let folders =
            self.view.leftovers.iter().map(|left| format!("folder on {} ({})", left.node, measured(left.size)));
        joined(&kept.chain(former).chain(folders).collect::<Vec<_>>())
    }
}

/// The state of some work, for users.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct Stage {
    pub text: String,
    /// Bytes that are done, and their total; `None` = unknown.
    pub bytes: Option<(u64, u64)>,
}

impl Stage {
    pub fn new(text: impl Into<String>) -> Self {
        Self { text: text.into(), bytes: None }
    }

    fn of(text: String, progress: Progress) -> Self {
        let (done, total) = (progress.done.0, progress.total.0);
        Self { text, bytes: (total > 0).then_some((done.min(total), total)) }
    }

    /// Returns how much is done, from 0 to 100.
    pub fn percent(&self) -> u128 {
        self.bytes.map_or(0, |(done, total)| u128::from(done) * 100 / u128::from(total.max(1)))
    }

    /// Returns the text with the numbers.
    pub fn line(&self) -> String {
        match self.bytes {
            Some((done, total)) => format!("{}: {} of {} ({}%)", self.text, size(done), size(total), self.percent()),
            None => self.text.clone(),
        }
    }
}

/// Describes the move, restore or failover that is under way, if any.
pub fn stage(group: &VolumeGroup, volume: &ClusterVolume) -> Option<Stage> {
    let progress = group.progress;
    let stage = match &group.phase {
        Phase::Copying(moving) if moving.is_drafted && !moving.has_images => {
            Stage::new(format!("{} pulls the images", volume.node(moving.to)))
        }
        Phase::Copying(moving) if progress.pass == 0 => {
            Stage::new(format!("preparing the copy to {}", volume.node(moving.to)))
        }
        Phase::Copying(moving) => {
            let text = format!("copying to {} while the tasks run, pass {}", volume.node(moving.to), progress.pass);
            Stage::of(format!("{text}{}", downtime(progress)), progress)
        }
        Phase::Stopping(moving) => {
            let text = format!("stopping the tasks and sending the last changes to {}", volume.node(moving.to));
            Stage::new(format!("{text}{}", downtime(progress)))
        }
        Phase::Restoring(restore) if restore.is_filled => Stage::new("stopping the tasks"),
        Phase::Restoring(restore) if restore.is_full => Stage::new("waiting for the stack's other data"),
        Phase::Restoring(restore) if restore.keeps_data() => {
            Stage::of("copying the folder while the tasks run".to_owned(), progress)
        }
        Phase::Restoring(restore) => {
            let from = restore.sender().map(|node| format!(" from {}", volume.node(node))).unwrap_or_default();
            Stage::of(format!("restoring on {}{from}", volume.node(restore.to)), progress)
        }
        Phase::Fencing { .. } => Stage::new(format!("waiting until the lease of {} has expired", volume.view.node)),
        Phase::Ready | Phase::Unconfirmed { .. } | Phase::Releasing { .. } => return None,
    };
    Some(Stage { text: with_obstacle(volume, stage.text), bytes: stage.bytes })
}

/// Describes a backup during which these files have changed; `None` = it is exact.
pub fn inexact(changed: &[String]) -> Option<String> {
    (!changed.is_empty())
        .then(|| format!("it is inexact, because files changed while it was made: {}", changed.join(", ")))
}

/// Describes a running backup.
pub fn backup_stage(run: &BackupRun, volume: &ClusterVolume) -> Stage {
    Stage::of(format!("backing up to {} from {}", run.target, volume.node(run.node)), run.progress)
}

fn downtime(progress: Progress) -> String {
    let text = |time: Duration| {
        let time = format_duration(Duration::from_secs(time.as_secs() + 1));
        format!(" (expected downtime: a restart and about {time})")
    };
    progress.last_pass.map(text).unwrap_or_default()
}

/// Adds the reason why the volume is stuck to a text, if there is one.
pub fn with_obstacle(volume: &ClusterVolume, text: String) -> String {
    let problem = volume.group.as_ref().map_or("", |group| group.problem.as_str());
    match [volume.view.obstacle.as_str(), problem].into_iter().find(|why| !why.is_empty()) {
        Some(why) => format!("{text}; {why}"),
        None => text,
    }
}

/// Joins texts with commas. An empty list gives `-`.
pub fn joined(texts: &[String]) -> String {
    if texts.is_empty() { "-".into() } else { texts.join(", ") }
}

/// Formats a size that may be unknown.
pub fn measured(bytes: Option<u64>) -> String {
    bytes.map_or_else(|| "N/A".into(), size)
}
