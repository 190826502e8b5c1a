//! Removes images, and content that no image uses.

use std::collections::BTreeSet;
use std::sync::atomic::Ordering;
use std::sync::{PoisonError, Weak};

use crate::digest::{Digest, ImageId};
use crate::error::ImageError;
use crate::reference::{Reference, familiar_name, repository_of};
use crate::store::index::Record;
use crate::store::{ImageStore, Inner};

/// An output line of `image rm`.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum Removed {
    /// A name was removed, e.g. `nginx:latest`.
    Untagged(String),
    /// An image or a layer was deleted, e.g. `sha256:…`.
    Deleted(String),
}

impl ImageStore {
    /// Removes a name, and the image if this was its last name.
    ///
    /// An id removes all names if they belong to one repository, or with `force`. An image that a container uses
    /// always stays, because the container needs the layers. Only `force` removes its last name. This call blocks.
    ///
    /// # Errors
    ///
    /// If the image does not exist, is in use, or has names in several repositories.
    pub fn remove(
        &self,
        reference: &str,
        force: bool,
        in_use: &dyn Fn(&ImageId) -> bool,
    ) -> Result<Vec<Removed>, ImageError> {
        let inner = &self.inner;
        let mut removed = Vec::new();
        {
            let _lock = inner.index.lock();
            let record = inner.find(reference)?;
            let gone = names_to_remove(&record, reference, force)?;
            let is_last = record.tags.iter().chain(&record.repo_digests).all(|name| gone.contains(name));
            let is_needed = is_last && in_use(&record.id);
            if is_needed && !(force && own_name(&record, reference).is_some()) {
                return Err(ImageError::InUse { reference: reference.to_owned(), id: record.id });
            }
            removed.extend(gone.iter().map(|name| Removed::Untagged(familiar_name(name).to_owned())));
            if is_last && !is_needed {
                inner.index.delete(&record)?;
                inner.platforms.lock().unwrap_or_else(PoisonError::into_inner).remove(&record.id);
                removed.push(Removed::Deleted(record.id.to_string()));
            } else {
                let mut record = record;
                record.tags.retain(|tag| !gone.contains(tag));
                record.repo_digests.retain(|name| !gone.contains(name));
                inner.index.put(record, &inner.folders)?;
                return Ok(removed);
            }
        }
        removed.extend(self.collect_garbage()?);
        Ok(removed)
    }

    /// Removes blobs and layers that no image uses, for example from failed pulls. If a pull, load or push is in
    /// progress, the cleanup happens when it ends. This call blocks.
    ///
    /// # Errors
    /// If a file or folder cannot be read or removed.
    pub fn collect_garbage(&self) -> Result<Vec<Removed>, ImageError> {
        let inner = &self.inner;
        inner.sweep_wanted.store(true, Ordering::Release);
        let Ok(_alone) = inner.activity.try_write() else { return Ok(Vec::new()) };
        inner.sweep_wanted.store(false, Ordering::Release);
        let layers = inner.sweep()?;
        Ok(layers.into_iter().map(|chain| Removed::Deleted(chain.to_string())).collect())
    }

    /// Removes the content that an interrupted load, build or removal has left. This call blocks.
    ///
    /// Does nothing if a download can continue, because it needs its finished blobs, or if a record is unreadable,
    /// because a container may use its layers.
    ///
    /// # Errors
    /// Like [`ImageStore::collect_garbage`].
    pub fn collect_leftovers(&self) -> Result<(), ImageError> {
        if self.inner.index.has_unreadable() || self.inner.folders.has_partial() {
            return Ok(());
        }
        self.collect_garbage().map(drop)
    }

    /// Notes that a layer was released, so that [`ImageStore::collect_if_due`] has work to do.
    pub fn collect_later(&self) {
        self.inner.sweep_wanted.store(true, Ordering::Release);
    }

    /// Like [`ImageStore::collect_garbage`], but only if a cleanup was requested and has not happened yet.
    ///
    /// # Errors
    /// Like [`ImageStore::collect_garbage`].
    pub fn collect_if_due(&self) -> Result<(), ImageError> {
        if self.inner.sweep_wanted.load(Ordering::Acquire) { self.collect_garbage().map(drop) } else { Ok(()) }
    }
}

impl Inner {
    fn sweep(&self) -> Result<Vec<Digest>, ImageError> {
        // Changing a name writes a record through `tmp/`, which the sweep empties.
        let _records = self.index.lock();
        let holds = self.holds.lock();
        // Read the holds first: a build stores its image before it releases the layers.
        let held: Vec<_> = holds.iter().filter_map(Weak::upgrade).collect();
        let records = self.index.all();
        let used = || records.iter().flat_map(|record| &record.layers).chain(held.iter().map(|held| &held.id.record));
        let blobs: BTreeSet<_> =
            records.iter().flat_map(|record| record.blobs()).chain(used().map(|layer| layer.blob)).collect();
        let layers: BTreeSet<_> = used().map(|layer| layer.chain).collect();
        self.folders.sweep(|blob| blobs.contains(&blob), |chain| layers.contains(&chain))
    }
}

/// Returns the complete name and the repository if the text is a name of the image, and `None` if it is its id.
fn own_name(record: &Record, text: &str) -> Option<(String, String)> {
    let reference = Reference::parse(text).ok()?;
    let name = match reference.digest() {
        Some(digest) => reference.digested_name(digest),
        None => reference.tagged_name()?,
    };
    let is_name = record.tags.contains(&name) || record.repo_digests.contains(&name);
    is_name.then(|| (name, reference.name()))
}

/// Returns the names to remove: the given one, and its digests if it is the last tag of the repository. An id returns
/// all names.
fn names_to_remove(record: &Record, text: &str, force: bool) -> Result<BTreeSet<String>, ImageError> {
    let all = || record.tags.iter().chain(&record.repo_digests).cloned().collect::<BTreeSet<_>>();
    if let Some((name, repository)) = own_name(record, text) {
        let is_tag = record.tags.contains(&name);
        let others = record.tags.iter().any(|tag| *tag != name && repository_of(tag) == repository);
        let mut gone = BTreeSet::from([name]);
        if is_tag && !others {
            gone.extend(record.repo_digests.iter().filter(|digest| repository_of(digest) == repository).cloned());
        }
        return Ok(gone);
    }
    let repositories: BTreeSet<_> =
        record.tags.iter().chain(&record.repo_digests).map(|name| repository_of(name)).collect();
    if repositories.len() > 1 && !force {
        let names = record.tags.iter().map(|tag| familiar_name(tag)).collect::<Vec<_>>().join(", ");
        return Err(ImageError::SeveralNames { id: record.id, names });
    }
    Ok(all())
}
