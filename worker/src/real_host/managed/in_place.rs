//! Reads a project's folders and data files for copies, restores and conversions.

use std::io;
use std::path::{Path, PathBuf};

use rswarm_copier::{FILE_ENTRY, Volume};
use rswarm_runtime::volume::VolumeFolder;
use rswarm_runtime::{HostPath, Shelf};
use rswarm_types::GroupId;
use rswarm_types::volume::{FolderInPlace, Progress, Restore, VolumeOrders};
use tokio::sync::watch;

use super::folders::Folders;
use super::{Managed, RealHost};
use crate::volumes::TransferError;

/// Volumes as the copier needs them. The paths work while this value exists.
#[derive(Default)]
pub struct Sources {
    pub volumes: Vec<Volume>,
    opened: Vec<HostPath>,
}

impl Sources {
    /// Names the file instead of the folder for each volume of a single file, so that the copier adds its journals.
    fn narrow_to_single_files(&mut self) -> io::Result<()> {
        for volume in &mut self.volumes {
            let file = volume.folder.join(FILE_ENTRY);
            if Shelf::is_in_own_volume(&file) && Shelf::has_only_its_file(&volume.folder)? {
                let opened = HostPath::of_regular_file(&file)?;
                volume.folder.clone_from(&opened.path);
                self.opened.push(opened);
            }
        }
        Ok(())
    }

    /// Adds the volume `source` of the kept copy at `copy` as `name`. Returns its path if it is a single file in place.
    pub(super) fn add_kept(
        &mut self,
        folders: &Folders,
        name: &str,
        copy: &Path,
        source: &str,
    ) -> io::Result<Option<PathBuf>> {
        let Some((folder, opened)) = folders.open_kept(copy, source)? else {
            let real = (name.to_owned(), VolumeFolder(copy.join(source)));
            self.volumes.extend(super::transfer::volumes(std::iter::once(real))?);
            return Ok(None);
        };
        self.add(folders, name, opened)?;
        Ok(folder.is_file.then(|| PathBuf::from(folder.path)))
    }

    fn add(&mut self, folders: &Folders, name: &str, opened: HostPath) -> io::Result<()> {
        let metadata = folders.volume(name).settings()?;
        self.volumes.push(Volume { name: name.to_owned(), folder: opened.path.clone(), metadata });
        self.opened.push(opened);
        Ok(())
    }
}

impl Managed {
    /// Returns the folder in place that has a volume's data on this node.
    pub(super) fn folder_of(&self, name: &str) -> Option<FolderInPlace> {
        self.marks.owning(name)?.mark.folder(name).cloned()
    }

    /// Opens the data of these volumes.
    pub(super) async fn sources(&self, names: &[String]) -> Result<Sources, String> {
        let (mut real, mut in_place) = (Vec::new(), Vec::new());
        for name in names {
            if let Some(folder) = self.folder_of(name) {
                in_place.push(folder);
            } else {
                self.check_exists(name)?;
                real.push((name.clone(), self.folders.volume(name)));
            }
        }
        let opening = self.work(move |folders| {
            let mut sources = Sources { volumes: super::transfer::volumes(real.into_iter())?, opened: Vec::new() };
            sources.narrow_to_single_files()?;
            for folder in in_place {
                let opened = folders.open_source(&folder)?;
                sources.add(folders, &folder.volume, opened)?;
            }
            Ok(sources)
        });
        opening.await
    }
}

impl RealHost {
    /// Copies the folders in place that a restore on their owner replaces or converts: as drafts while the tasks run,
    /// and completely once the restore is filled and they have stopped.
    pub(super) async fn save_in_place(
        &self,
        orders: &VolumeOrders,
        restore: &Restore,
        progress: watch::Sender<Progress>,
    ) -> Result<(), TransferError> {
        let group = &orders.group;
        if group.owner != Some(self.node) || group.volumes.iter().all(|name| self.managed.folder_of(name).is_none()) {
            return Ok(());
        }
        let sources = self.folders_to_save(orders, restore).await.map_err(TransferError::Failed)?;
        self.save_copy(group.id, sources.volumes.clone(), restore.is_filled, progress).await?;
        if restore.is_filled {
            return Ok(());
        }
        // The drafts have taken their space by now, perhaps on the same disk.
        let (id, in_place) = (group.id, orders.in_place.clone());
        let checked = self.managed.work(move |all| all.check_write_back(id, &replaced(all, id, in_place)?));
        checked.await.map_err(TransferError::Failed)
    }

    async fn folders_to_save(&self, orders: &VolumeOrders, restore: &Restore) -> Result<Sources, String> {
        let (id, in_place) = (orders.group.id, orders.in_place.clone());
        // The next mark has only the folders in the orders. Without restored data, another one would become empty.
        for FolderInPlace { volume, path, .. } in
            orders.group.volumes.iter().filter_map(|name| self.managed.folder_of(name))
        {
            let is_ordered = in_place.iter().any(|folder| folder.volume == volume);
            if !is_ordered && !self.managed.folders.restored_data(id, &volume).exists() {
                return Err(format!("only {path} has the data of volume {volume}; first: rswarm volume move {volume}"));
            }
        }
        if let Some(volume) = restore.converts() {
            return self.managed.sources(std::slice::from_ref(volume)).await;
        }
        let opening = self.managed.work(move |folders| {
            let mut sources = Sources::default();
            for folder in replaced(folders, id, in_place)? {
                // A restore brings a deleted folder back.
                if let Some(opened) = folders.find(&folder)? {
                    sources.add(folders, &folder.volume, opened)?;
                }
            }
            Ok(sources)
        });
        opening.await
    }
}

/// Returns the folders for which the group's restore has data.
fn replaced(folders: &Folders, group: GroupId, in_place: Vec<FolderInPlace>) -> io::Result<Vec<FolderInPlace>> {
    let mut replaced = Vec::new();
    for folder in in_place {
        if folders.restored_data(group, &folder.volume).try_exists()? {
            replaced.push(folder);
        }
    }
    Ok(replaced)
}
