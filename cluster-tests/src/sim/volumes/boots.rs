//! Boots the owner of a project's database while it is cut off, at each moment of a move and a restore.
//!
//! The history checks that there is never a second writer, and that every write survives.

use std::sync::Arc;
use std::time::Duration;

use rswarm_types::Bytes;
use rswarm_types::volume::{MarkRole, Phase, Purpose, RestoreSource, Step, VolumeGroup, VolumeSettings};
use tokio::time::{Instant, sleep};

use super::acts::{Done, Stage};
use crate::sim::host::Host;

/// How long the owner stays cut off. It waits ten seconds for its managers.
const ALONE_FOR: Duration = Duration::from_secs(15);
/// Some phases last only for the time of a message.
const LOOK: Duration = Duration::from_micros(500);
const PATIENCE: Duration = Duration::from_secs(60);

/// The moment at which the owner loses its power and its network.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Moment {
    /// The volume has a standby, to which the user fails over.
    WithStandby,
    Idle,
    Copying,
    /// The managers have decided to stop the tasks for the last pass.
    Stopping,
    SealedForMove,
    Moved,
    Restoring,
    /// The restored data is complete on the other node.
    Filled,
    SealedForRestore,
    Restored,
}

impl Moment {
    pub const ALL: [Self; 10] = [
        Self::WithStandby,
        Self::Idle,
        Self::Copying,
        Self::Stopping,
        Self::SealedForMove,
        Self::Moved,
        Self::Restoring,
        Self::Filled,
        Self::SealedForRestore,
        Self::Restored,
    ];

    fn is_of_restore(self) -> bool {
        matches!(self, Self::Restoring | Self::Filled | Self::SealedForRestore | Self::Restored)
    }

    /// Returns whether the database must run after the boot, or `None` if that depends on what the owner has heard.
    fn serves(self) -> Option<bool> {
        match self {
            Self::Idle | Self::Copying | Self::Restoring => Some(true),
            Self::Stopping | Self::Filled => None,
            Self::WithStandby | Self::SealedForMove | Self::Moved | Self::SealedForRestore | Self::Restored => {
                Some(false)
            }
        }
    }
}

impl Stage<'_> {
    pub(super) async fn boot_alone(&self, moment: Moment) -> Done {
        if moment.is_of_restore() {
            self.leave_kept_copy().await?;
        }
        if moment != Moment::WithStandby {
            self.drop_standby().await?;
        }
        let owner = self.owner()?;
        self.begin(moment).await?;
        let deadline = Instant::now() + PATIENCE;
        while !self.has_come(moment, owner, &self.group()?) {
            if Instant::now() >= deadline {
                return Err("the moment does not come".into());
            }
            sleep(LOOK).await;
        }
        self.isolate(owner);
        owner.cut_power();
        if moment == Moment::WithStandby {
            self.fail_over(owner, true).await?;
        }
        sleep(self.dice.millis(100, 5_000)).await;
        owner.start().await;
        sleep(ALONE_FOR).await;
        let serves = self.writers().iter().any(|host| host.id == owner.id);
        self.cluster.heal().await;
        match moment.serves() {
            Some(expected) if expected != serves => Err(format!("after the boot, the database runs: {serves}")),
            _ => Ok(()),
        }
    }

    /// Fails over, so that another node than the owner has data to restore.
    async fn leave_kept_copy(&self) -> Done {
        let owner = self.owner()?;
        owner.cut_power();
        self.fail_over(owner, true).await?;
        owner.start().await;
        self.settle().await?;
        let node = owner.node();
        self.until("the former owner reports no kept copy", |group| group.kept.iter().any(|kept| kept.node == node))
            .await
    }

    async fn drop_standby(&self) -> Done {
        self.set_settings(VolumeSettings { max_pause: Some(Duration::from_secs(5)), ..VolumeSettings::default() })
            .await?;
        let has_none = |group: &VolumeGroup| group.replicas.iter().all(|copy| copy.purpose != Purpose::Standby);
        self.until("the standby stays", |group| has_none(group) && !group.needs_lease).await?;
        // The owner's ledger gets the new orders.
        self.settle().await
    }

    async fn begin(&self, moment: Moment) -> Done {
        let group = self.group()?;
        let step = match moment {
            Moment::WithStandby | Moment::Idle => return Ok(()),
            _ if moment.is_of_restore() => {
                let kept = group.kept.iter().find(|kept| Some(kept.node) != group.owner).ok_or("no kept copy")?;
                Step::BeginRestore { to: kept.node, source: RestoreSource::Kept { id: kept.id, volume: None } }
            }
            _ => Step::Begin { to: self.other()?.node(), limit: Bytes(0), is_drain: false },
        };
        self.step(step).await
    }

    fn has_come(&self, moment: Moment, owner: &Arc<Host>, group: &VolumeGroup) -> bool {
        let is_sealed = || {
            let mut disks = self.storage.disks();
            let marks = disks.of(owner.id).folders.groups.values().filter_map(|group| group.mark.as_ref());
            marks.map(|mark| mark.role).any(|role| role == MarkRole::Sealed)
        };
        match (moment, &group.phase) {
            (Moment::Stopping, Phase::Stopping(_)) => true,
            (Moment::Filled, Phase::Restoring(restore)) => restore.is_filled,
            (Moment::Stopping | Moment::Filled, _) => false,
            (Moment::SealedForMove | Moment::SealedForRestore, _) => is_sealed(),
            (Moment::Moved | Moment::Restored, _) => group.owner != Some(owner.node()),
            (Moment::WithStandby | Moment::Idle | Moment::Copying | Moment::Restoring, _) => true,
        }
    }
}
