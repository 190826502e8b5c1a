//! Tells which images a node may remove by itself, and how much room the store takes.

use std::collections::{BTreeMap, BTreeSet};
use std::error::Error;
use std::sync::Weak;
use std::sync::atomic::Ordering;
use std::time::Duration;

use rswarm_types::sort::SortExt;
use tokio::sync::{mpsc, oneshot};

use crate::digest::ImageId;
use crate::error::ImageError;
use crate::reference::repository_of;
use crate::store::ImageStore;
use crate::store::disk::{NoRoom, is_disk_full};
use crate::store::index::Record;

/// Maximum time that a download waits for a cleaning.
const CLEANING_MAX: Duration = Duration::from_secs(60);

/// Number of bytes that a download asks for if it does not know what it needs.
const NEEDED_GUESS: u64 = 256 << 20;

/// A download needs this many free bytes. The answer says whether the cleaning has removed anything.
pub type RoomRequest = (u64, oneshot::Sender<bool>);

/// An image that can be downloaded or built again.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Leftover {
    pub id: ImageId,
    /// A registry has the image with the same digest.
    pub is_in_registry: bool,
    /// A service has used the image.
    pub is_deployed: bool,
    pub has_tag: bool,
}

/// The bytes that a store takes on the disk.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct Stored {
    pub total: u64,
    /// The part that only builds and their cache hold.
    pub of_builds: u64,
}

impl ImageStore {
    /// Returns the images that no user would miss, oldest first. Containers and services may still use them. This call
    /// blocks.
    #[must_use]
    pub fn leftovers(&self) -> Vec<Leftover> {
        let mut records = self.inner.index.all();
        records.order_by_key(|record| record.named);
        // The images for other platforms have no name of their own, and stay while the one with the name does.
        let parts = records.iter().flat_map(|own| own.platforms.values().flatten().filter(|id| **id != own.id));
        let parts: BTreeSet<ImageId> = parts.copied().collect();
        // The last build of a repository, and the last one that has run, may be deployed again, for example after `down`.
        let newest: BTreeMap<(&str, bool), ImageId> = records
            .iter()
            .flat_map(|own| own.tags.iter().map(|tag| ((repository_of(tag), own.origins.is_deployed), own.id)))
            .collect();
        let is_last = |own: &Record| {
            own.is_local()
                && own.tags.iter().any(|tag| newest[&(repository_of(tag), own.origins.is_deployed)] == own.id)
        };
        let all = records.iter().filter(|own| own.is_leftover() && !parts.contains(&own.id) && !is_last(own));
        all.map(|own| Leftover {
            id: own.id,
            is_in_registry: !own.is_local(),
            is_deployed: own.origins.is_deployed,
            has_tag: !own.tags.is_empty(),
        })
        .collect()
    }

    /// Returns whether the files of removed images still wait for the end of a download. This call blocks.
    ///
    /// # Errors
    /// If they cannot be removed.
    pub fn has_garbage(&self) -> Result<bool, ImageError> {
        self.collect_if_due().map(|()| self.inner.sweep_wanted.load(Ordering::Acquire))
    }

    /// Returns the built images that no service has used yet.
    #[must_use]
    pub fn undeployed_builds(&self) -> Vec<ImageId> {
        let records = self.inner.index.all().into_iter();
        records
            .filter(|own| own.origins.is_derived && !own.origins.is_deployed && !own.is_leftover())
            .map(|own| own.id)
            .collect()
    }

    /// Records that a service uses an image. This call blocks.
    ///
    /// # Errors
    /// If the record cannot be written.
    pub fn note_deployed(&self, id: ImageId) -> Result<(), ImageError> {
        let _lock = self.inner.index.lock();
        let Some(mut record) = self.inner.index.by_id(id).filter(|own| !own.origins.is_deployed) else { return Ok(()) };
        record.origins.is_deployed = true;
        self.inner.index.put(record, &self.inner.folders)
    }

    /// Returns the size of the blobs and the unpacked layers. This call blocks.
    #[must_use]
    pub fn stored(&self) -> Stored {
        let held: Vec<_> = self.inner.holds.lock().iter().filter_map(Weak::upgrade).collect();
        let mut layers: BTreeMap<_, _> = held.iter().map(|held| (held.id.record.chain, held.id.record.size)).collect();
        self.inner
            .index
            .all()
            .iter()
            .flat_map(|record| &record.layers)
            .for_each(|layer| _ = layers.remove(&layer.chain));
        let of_builds = layers.values().sum();
        Stored { total: self.size() + of_builds + self.inner.folders.blob_bytes(), of_builds }
    }

    /// Returns the requests of [`Self::make_room`]. Only the first caller gets any.
    #[must_use]
    pub fn room_requests(&self) -> mpsc::Receiver<RoomRequest> {
        let (sender, receiver) = mpsc::channel(1);
        self.inner.cleaner.get_or_init(|| sender);
        receiver
    }

    /// Lets the node clean its disk if that is the cause of an error. Returns whether another attempt may help.
    pub async fn make_room(&self, error: &ImageError) -> bool {
        if !is_disk_full(error) {
            return false;
        }
        let needed = std::iter::successors(Some(error as &dyn Error), |error| (*error).source())
            .find_map(|error| error.downcast_ref::<NoRoom>())
            .map_or(NEEDED_GUESS, |refusal| refusal.needed);
        let (request, answer) = oneshot::channel();
        let asking = async {
            self.inner.cleaner.get()?.send((needed, request)).await.ok()?;
            answer.await.ok()
        };
        tokio::time::timeout(CLEANING_MAX, asking).await == Ok(Some(true))
    }
}
