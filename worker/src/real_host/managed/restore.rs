//! Fills the work folders of a restore: among the node's volumes, or on the disks of a project's folders.

use std::collections::BTreeMap;
use std::io;
use std::path::PathBuf;
use std::sync::Arc;

use rswarm_types::volume::{Progress, Restore, RestoreSource, SnapshotPart, SnapshotSource, VolumeOrders};
use rswarm_types::{GroupId, KeptId};
use tokio::sync::watch;

use super::folders::{Chosen, Circumstances, Content, make_folder};
use super::{in_place, journals, transfer};
use crate::real_host::RealHost;
use crate::volumes::{TransferError, VolumeHost as _};

/// The volumes that each work folder gets.
type Roots = BTreeMap<PathBuf, Vec<String>>;

impl RealHost {
    /// Does everything for a restore on this node that is possible while the tasks run.
    pub(super) async fn fill_restore(
        &self,
        orders: &VolumeOrders,
        restore: &Restore,
        progress: watch::Sender<Progress>,
    ) -> Result<(), TransferError> {
        let (group, began) = (orders.group.id, restore.began);
        if orders.group.owner == Some(self.node) {
            self.check_journals(&volumes_of(orders, restore), journals::LOG).await.map_err(TransferError::Failed)?;
        }
        if restore.is_delivered {
            self.on_disk(move |folders| folders.take_delivered(group, began)).await?;
            self.choose_places(orders, restore).await?;
        } else {
            self.empty(group).await?;
            let places = self.choose_places(orders, restore).await?;
            self.fill(orders, restore, &places, progress.clone()).await?;
        }
        self.save_in_place(orders, restore, progress).await?;
        self.on_disk(move |folders| folders.finish_restore(group, began)).await
    }

    /// Reads the backup of another node's restore, unless an earlier attempt has done so, and sends its data there.
    pub(super) async fn read_and_deliver(
        &self,
        orders: &VolumeOrders,
        restore: &Restore,
        progress: watch::Sender<Progress>,
    ) -> Result<(), TransferError> {
        let (group, began) = (orders.group.id, restore.began);
        if self.on_disk(move |folders| folders.restored(group)).await? != Some(began) {
            self.empty(group).await?;
            self.fill(orders, restore, &[], progress.clone()).await?;
            self.on_disk(move |folders| folders.finish_restore(group, began)).await?;
        }
        self.send_restore(group, restore, progress).await
    }

    async fn on_disk<T: Send + 'static>(
        &self,
        work: impl FnOnce(&super::Folders) -> io::Result<T> + Send + 'static,
    ) -> Result<T, TransferError> {
        self.managed.work(work).await.map_err(TransferError::Failed)
    }

    async fn empty(&self, group: GroupId) -> Result<(), TransferError> {
        self.on_disk(move |folders| folders.remove_restore(group).and_then(|()| make_folder(&folders.restore(group))))
            .await
    }

    /// Decides for each of the restore's paths whether it gets the data, and where that data waits.
    async fn choose_places(&self, orders: &VolumeOrders, restore: &Restore) -> Result<Vec<Chosen>, TransferError> {
        let content = match restore.source {
            RestoreSource::Volumes { takes_folders: true, .. } => Content::Folder,
            RestoreSource::Volumes { .. } => Content::Volume,
            _ => Content::Restored,
        };
        let (group, is_owner) = (orders.group.id, orders.group.owner == Some(self.node));
        for place in restore.places.clone() {
            let kept = self.new_kept("the folder had this content when its data returned".to_owned());
            let volume = [place.folder.volume.clone()];
            let now = Circumstances { is_unused: place.is_arriving, is_delivered: restore.is_delivered, is_owner };
            let wanted = Chosen { place, content, kept, ..Chosen::default() };
            if now.is_unused || !self.users(&volume).is_empty() {
                self.on_disk(move |folders| folders.choose_place(group, wanted, now)).await?;
                continue;
            }
            let marks = Arc::clone(&self.managed.marks);
            let choosing = self.managed.change(group, move |folders| {
                // No container starts from here on, unless the stored choice allows it.
                marks.update(|all, _| all.get_mut(&group).into_iter().for_each(|own| own.is_filling_inside = true));
                let is_unused = marks.runtime.writers(&volume).is_empty();
                folders.choose_place(group, wanted, Circumstances { is_unused, ..now })
            });
            choosing.await.map_err(TransferError::Failed)?;
        }
        self.on_disk(move |folders| folders.places(group)).await
    }

    /// Fills the empty work folders from the restore's source.
    async fn fill(
        &self,
        orders: &VolumeOrders,
        restore: &Restore,
        places: &[Chosen],
        progress: watch::Sender<Progress>,
    ) -> Result<(), TransferError> {
        let (inside, mut roots) = (self.managed.folders.restore(orders.group.id), Roots::new());
        let place_of = |name: &String| places.iter().find(|own| own.is_taken() && own.place.folder.volume == *name);
        for name in volumes_of(orders, restore) {
            roots
                .entry(place_of(&name).and_then(|own| own.outside.clone()).unwrap_or(inside.clone()))
                .or_default()
                .push(name);
        }
        match &restore.source {
            RestoreSource::Backup { .. } | RestoreSource::Snapshot(_) => {}
            RestoreSource::Kept { id, volume } => return self.copy_kept(orders, (*id, volume), roots, progress).await,
            RestoreSource::Folder { .. } | RestoreSource::Volumes { .. } => return Ok(()),
        }
        for (root, names) in roots {
            let (folder, all) =
                (root.clone(), Vec::from_iter(names.iter().map(|name| (name.clone(), place_of(name).is_some()))));
            self.on_disk(move |_| {
                make_folder(&folder.join("volumes")).and_then(|()| make_folder(&folder.join("metadata")))?;
                all.iter().try_for_each(|(name, has_place)| match has_place {
                    // A volume may be a subvolume of btrfs, from which nothing can be renamed.
                    true => make_folder(&folder.join("volumes").join(name)),
                    false => rswarm_copier::create_folder(&folder.join("volumes").join(name)).map_err(io::Error::other),
                })
            })
            .await?;
            for part in parts(&restore.source, &names) {
                self.run_restore(orders, &part, &root, progress.clone()).await?;
            }
        }
        Ok(())
    }

    /// Fills the work folders from a kept copy.
    async fn copy_kept(
        &self,
        orders: &VolumeOrders,
        (id, only): (KeptId, &Option<String>),
        roots: Roots,
        progress: watch::Sender<Progress>,
    ) -> Result<(), TransferError> {
        let kept = self.on_disk(move |folders| folders.find_kept(id)).await?;
        let kept = kept.ok_or_else(|| TransferError::Failed(format!("this node has no kept copy {}", id.short())))?;
        let mut has_any = false;
        for (into, names) in roots {
            let (runtime, state, kept, only) =
                (self.runtime.clone(), into.join(transfer::STATE_OF_RESTORE), kept.clone(), only.clone());
            let opening = self.on_disk(move |folders| {
                let (mut sources, mut journals) = (in_place::Sources::default(), Vec::new());
                for name in names {
                    if let Some(file) = sources.add_kept(folders, &name, &kept, only.as_ref().unwrap_or(&name))? {
                        let own = runtime.open_journals(&file)?;
                        journals::replace_links(&rswarm_copier::companions(&state, &name), &own)?;
                        journals.push(own);
                    }
                }
                Ok((sources, journals))
            });
            // The copier's paths work only while these files are open.
            let (sources, _journals) = opening.await?;
            if !sources.volumes.is_empty() {
                has_any = true;
                self.managed.copy_here(sources.volumes.clone(), into, progress.clone()).await?;
            }
        }
        if !has_any {
            return Err(TransferError::Failed("the kept copy has no such volume".to_owned()));
        }
        let (group, names) = (orders.group.id, orders.group.volumes.clone());
        self.on_disk(move |all| names.iter().try_for_each(|own| all.remove_restored_hint(group, own))).await
    }
}

/// Returns a source for each snapshot that has some of these volumes.
fn parts(source: &RestoreSource, names: &[String]) -> Vec<RestoreSource> {
    let RestoreSource::Snapshot(source) = source else { return vec![source.clone()] };
    let is_older = |name: &&String| source.older.iter().any(|part| part.volumes.contains(name));
    let first =
        SnapshotPart { id: source.id.clone(), volumes: names.iter().filter(|name| !is_older(name)).cloned().collect() };
    let mut all = [vec![first], source.older.clone()].concat();
    all.iter_mut().for_each(|part| part.volumes.retain(|name| names.contains(name)));
    let own = all.into_iter().filter(|part| !part.volumes.is_empty());
    own.map(|SnapshotPart { id, volumes }| RestoreSource::Snapshot(SnapshotSource { id, volumes, ..source.clone() }))
        .collect()
}

/// Returns the volumes that a restore concerns.
fn volumes_of(orders: &VolumeOrders, restore: &Restore) -> Vec<String> {
    match &restore.source {
        RestoreSource::Snapshot(SnapshotSource { volumes, .. }) | RestoreSource::Volumes { volumes, .. } => {
            volumes.clone()
        }
        RestoreSource::Folder { volume } => vec![volume.clone()],
        RestoreSource::Backup { .. } | RestoreSource::Kept { .. } => orders.group.volumes.clone(),
    }
}
