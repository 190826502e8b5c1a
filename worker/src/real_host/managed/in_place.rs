//! Reads a project's folders and data files for copies, restores and conversions.

use std::fs;
use std::io;
use std::path::{Path, PathBuf};

use rswarm_copier::{FILE_ENTRY, Volume};
use rswarm_runtime::disks::resolve;
use rswarm_runtime::volume::VolumeFolder;
use rswarm_runtime::{HostPath, Shelf};
use rswarm_types::GroupId;
use rswarm_types::volume::{FolderInPlace, Progress, Restore, VolumeOrders};
use tokio::sync::watch;

use super::folders::{Chosen, Content, Folders};
use super::{Managed, RealHost};
use crate::volumes::LeftOut;
use crate::volumes::TransferError;

/// Volumes as the copier needs them. The paths work while this value exists.
#[derive(Default)]
pub struct Sources {
    pub volumes: Vec<Volume>,
    opened: Vec<HostPath>,
    /// The mount points of the disks that the volumes leave out.
    pub disks: Vec<String>,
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
        let except = folders.apart(&opened.path, &[])?.all();
        self.add(folders, name, opened, except)?;
        Ok(folder.is_file.then(|| PathBuf::from(folder.path)))
    }

    /// Adds a folder in place. Only the copy for a backup leaves parts of it out.
    fn add_in_place(&mut self, folders: &Folders, folder: &FolderInPlace, backup: Option<&LeftOut>) -> io::Result<()> {
        let (opened, path) = (folders.open_source(folder)?, &folder.path);
        let real = fs::canonicalize(&opened.path)?;
        let Some(LeftOut { paths, has_disks }) = backup else {
            if fs::canonicalize(&folders.0)?.starts_with(real) {
                return Err(io::Error::other(format!(
                    "{path} contains the node's volumes; mount the folders inside it"
                )));
            }
            return self.add(folders, &folder.volume, opened, Vec::new());
        };
        if folder.is_of_host && paths.iter().any(|other| resolve(Path::new(other)) == real) {
            let advice = "give its mount x-rswarm: {backup: none}";
            return Err(io::Error::other(format!("{path} is the folder of a backup target; {advice}")));
        }
        let mut apart = folders.apart(&opened.path, paths)?;
        apart.disks.retain(|_| *has_disks);
        self.disks.extend(apart.disks.iter().map(|disk| Path::new(path).join(disk).display().to_string()));
        self.add(folders, &folder.volume, opened, apart.all())
    }

    fn add(&mut self, folders: &Folders, name: &str, opened: HostPath, except: Vec<PathBuf>) -> io::Result<()> {
        let metadata = folders.volume(name).settings()?;
        self.volumes.push(Volume { name: name.to_owned(), folder: opened.path.clone(), metadata, except });
        self.opened.push(opened);
        Ok(())
    }
}

impl Managed {
    /// Returns the folder in place that has a volume's data on this node.
    pub(in crate::real_host) fn folder_of(&self, name: &str) -> Option<FolderInPlace> {
        self.marks.owning(name)?.mark.folder(name).cloned()
    }

    /// Opens the data of these volumes.
    pub(super) async fn sources(&self, names: &[String]) -> Result<Sources, String> {
        self.sources_without(names, None).await
    }

    /// Like [`Self::sources`], without some parts of the folders in place.
    pub(super) async fn sources_without(&self, names: &[String], left_out: Option<LeftOut>) -> Result<Sources, String> {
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
            let mut sources = Sources { volumes: super::transfer::volumes(real.into_iter())?, ..Sources::default() };
            sources.narrow_to_single_files()?;
            for folder in in_place {
                sources.add_in_place(folders, &folder, left_out.as_ref())?;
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
        let (id, is_owner) = (orders.group.id, orders.group.owner == Some(self.node));
        let has_folders = is_owner && orders.group.volumes.iter().any(|name| self.managed.folder_of(name).is_some());
        let places = self.managed.work(move |all| all.check_places(id).and_then(|()| all.places(id)));
        let mut places = places.await.map_err(TransferError::Failed)?;
        places.retain(|own| own.is_taken() && own.content != Content::Folder);
        for own in places.iter().filter(|own| own.content == Content::Volume) {
            let Some(copy) = own.copy_of_volume() else { continue };
            let sources = self.managed.sources(std::slice::from_ref(&own.place.folder.volume)).await;
            let sources = sources.map_err(TransferError::Failed)?;
            self.save_copy(id, (sources.volumes.clone(), copy), restore.is_filled, progress.clone()).await?;
        }
        let is_copied = restore.places.is_empty() && has_folders || places.iter().any(|own| !own.renames);
        let sources = self.folders_to_save(orders, restore).await.map_err(TransferError::Failed)?;
        if !is_copied {
            return Ok(());
        }
        // A node that is not the owner gets no last pass, and has only chosen empty folders to copy into.
        let (is_still, saved) = (restore.is_filled || !is_owner, self.managed.folders.saved(id));
        self.save_copy(id, (sources.volumes.clone(), saved), is_still, progress).await?;
        if restore.is_filled {
            return Ok(());
        }
        // The drafts have taken their space by now, perhaps on the same disk.
        let in_place = self.in_place(orders);
        let checked = self.managed.work(move |all| all.check_write_back(id, &copied_back(all, id, in_place)?));
        checked.await.map_err(TransferError::Failed)
    }

    /// Returns the group's folders that this node has in use.
    fn in_place(&self, orders: &VolumeOrders) -> Vec<FolderInPlace> {
        if orders.group.owner == Some(self.node) { orders.in_place.clone() } else { Vec::new() }
    }

    async fn folders_to_save(&self, orders: &VolumeOrders, restore: &Restore) -> Result<Sources, String> {
        let (id, in_place) = (orders.group.id, self.in_place(orders));
        // The next mark has only the folders in the orders. Without restored data, another one would become empty.
        for FolderInPlace { volume, path, .. } in orders
            .group
            .volumes
            .iter()
            .filter(|_| orders.group.owner == Some(self.node))
            .filter_map(|name| self.managed.folder_of(name))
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
            for folder in copied_back(folders, id, in_place)? {
                // What appears at a path that was empty is the user's, and stays.
                let was_empty = |own: Chosen| own.place.is_arriving && own.present_bytes.is_none();
                // A restore brings a deleted folder back.
                let chosen = folders.place(id, &folder.volume)?;
                if !chosen.clone().is_some_and(was_empty)
                    && let Some(opened) = folders.find(&folder)?
                {
                    let except = folders.apart(&opened.path, &chosen.unwrap_or_default().place.spared)?.all();
                    sources.add(folders, &folder.volume, opened, except)?;
                }
            }
            Ok(sources)
        });
        opening.await
    }
}

/// Returns the folders into which the group's restore copies its data, because it cannot rename it.
fn copied_back(folders: &Folders, group: GroupId, in_place: Vec<FolderInPlace>) -> io::Result<Vec<FolderInPlace>> {
    let places = folders.places(group)?;
    let mut copied = Vec::new();
    for folder in
        in_place.into_iter().filter(|folder| places.iter().all(|own| own.place.folder.volume != folder.volume))
    {
        if folders.restored_data(group, &folder.volume).try_exists()? {
            copied.push(folder);
        }
    }
    let own = places.into_iter().filter(|own| own.is_taken() && !own.renames && own.content != Content::Folder);
    Ok(copied.into_iter().chain(own.map(|own| own.place.folder)).collect())
}
