//! A stack's volumes and folders, as the managers list them.

use rswarm_api::{Wire, pb, status};
use rswarm_types::stack::StackRecord;
use tonic::Status;

use crate::volume::ClusterVolume;
use crate::{Daemon, reference};

/// The record of a stack, and the list of its data.
pub struct StackData {
    pub record: StackRecord,
    pub rows: Vec<pb::StackDataRow>,
    pub has_lost_home: bool,
    /// One volume of each deleted group that a restore brings back.
    pub removed: Vec<String>,
    pub round: Vec<pb::RoundProgress>,
    /// Why a move does not change the stack's home; empty = it does.
    pub why_home_stays: String,
}

impl StackData {
    /// # Errors
    /// If this version does not understand the response.
    pub fn of(view: pb::StackDataView) -> Result<Self, Status> {
        let record = StackRecord::from_pb(view.record.unwrap_or_default()).map_err(status::from_wire)?;
        // A one-off job may have created a volume again, which then has a row.
        let has_row = |name: &String| view.rows.iter().any(|row| row.volume == *name && row.no_backup.is_empty());
        let removed = view.removed.iter().filter(|group| !group.volumes.iter().any(has_row));
        let removed = removed.filter_map(|group| group.volumes.first().cloned()).collect();
        let has_lost_home = record.home.is_some() && view.home.is_empty();
        let pb::StackDataView { rows, round, why_home_stays, .. } = view;
        Ok(Self { record, rows, has_lost_home, removed, round, why_home_stays })
    }

    /// Returns one row of each group that has a backup target.
    pub fn protected(&self) -> Vec<&pb::StackDataRow> {
        let mut rows: Vec<&pb::StackDataRow> = Vec::new();
        for row in self.rows.iter().filter(|row| row.no_backup.is_empty()) {
            if row.group.is_empty() || rows.iter().all(|other| other.group != row.group) {
                rows.push(row);
            }
        }
        rows
    }

    /// Returns the groups of [`Self::protected`] that have no backup yet, apart from the large host paths.
    pub fn unsaved(&self) -> Vec<&pb::StackDataRow> {
        self.protected().into_iter().filter(|row| row.backed_up == 0 && !row.is_large).collect()
    }

    /// Returns whether a latest backup is from before the last change of an image.
    pub fn predates_its_images(&self) -> bool {
        let mut saved = self.record.save_points.last().into_iter().flat_map(|point| &point.backups);
        saved.any(|saved| self.rows.iter().any(|row| row.backed_up == saved.wall.0))
    }

    /// Names the removed volumes, because the advice in a refusal concerns only its own volume.
    pub fn removal_warnings(&self) -> impl Iterator<Item = String> {
        let warning =
            |name| format!("warning: volume {name} is still removed; to bring it back: rswarm volume restore {name}");
        self.removed.iter().map(warning)
    }

    /// # Errors
    /// If nothing has a backup target.
    pub fn check_protected(&self) -> Result<(), Status> {
        if self.protected().is_empty() {
            let name = &self.record.name;
            return Err(Status::already_exists(format!(
                "no data of stack {name} has a backup target\n       deploy it with --backup TARGET, or look at: rswarm stack data {name}"
            )));
        }
        Ok(())
    }
}

impl Daemon {
    /// # Errors
    /// If the stack does not exist, or the managers do not answer.
    pub async fn stack_data(&self, stack: &str) -> Result<StackData, Status> {
        StackData::of(self.read(reference(stack), |mut c, r| c.get_stack_data(r)).await?)
    }

    /// # Errors
    /// If no node has the volume, or the managers do not answer.
    pub async fn cluster_volume(&self, name: &str) -> Result<ClusterVolume, Status> {
        let view = self.read(reference(name), |mut c, r| c.get_cluster_volume(r)).await?;
        ClusterVolume::read(view).map_err(status::from_wire)
    }
}
