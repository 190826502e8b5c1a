//! Names that stand for the images of a build for several platforms.
//!
//! The store has one image for each platform. One of them has the name, and its record lists the others.

use crate::digest::ImageId;
use crate::error::ImageError;
use crate::platform::{HOST, Platform};
use crate::reference::Reference;
use crate::store::index::Record;
use crate::store::names::Origin;
use crate::store::{ImageStore, Inner};

impl Record {
    /// Returns all images of a name of this image, if there are several.
    pub(crate) fn platforms_of(&self, name: &str) -> Option<&Vec<ImageId>> {
        let reference = Reference::parse(name).ok().filter(|reference| reference.digest().is_none())?;
        self.platforms.get(&reference.tagged_name()?)
    }

    /// Makes the complete name `target` stand for the same images as `source`.
    pub(crate) fn copy_platforms(&mut self, source: &str, target: &str) {
        match self.platforms_of(source).cloned() {
            Some(ids) => self.platforms.insert(target.to_owned(), ids),
            None => self.platforms.remove(target),
        };
    }
}

impl Inner {
    pub(crate) fn platform_of(&self, id: ImageId) -> Result<Platform, ImageError> {
        serde_json::from_slice(&self.folders.read(id.0)?)
            .map_err(|error| ImageError::Config { reference: id.to_string(), source: error.into() })
    }
}

impl ImageStore {
    /// Returns the image that stands for all platforms of a build on this node: the one that suits this host best, or
    /// else the first. This call blocks while it reads small files.
    #[must_use]
    pub fn main_image(&self, ids: &[ImageId]) -> Option<ImageId> {
        let rank = |id: &ImageId| self.inner.platform_of(*id).ok().and_then(|platform| HOST.rank(&platform));
        ids.iter().copied().min_by_key(|id| rank(id).unwrap_or(usize::MAX))
    }

    /// Returns the images of a name from a build for several platforms, and none for other names. This call blocks.
    #[must_use]
    pub fn platform_images(&self, name: &str) -> Vec<ImageId> {
        self.inner.find(name).ok().and_then(|record| record.platforms_of(name).cloned()).unwrap_or_default()
    }

    /// Gives complete names to the images of a build for several platforms. This call blocks.
    ///
    /// # Errors
    /// If the image that gets the names does not exist, or the disk refuses.
    pub fn tag_platforms(&self, ids: &[ImageId], tags: &[String]) -> Result<(), ImageError> {
        let _lock = self.inner.index.lock();
        let record = self.main_image(ids).and_then(|id| self.inner.index.by_id(id));
        let mut record = record.ok_or_else(|| ImageError::PlatformMissing(tags.join(", ")))?;
        tags.iter().for_each(|tag| self.inner.give_name(&mut record, tag.clone(), Some(Origin::Here)));
        record.note_build(tags);
        record.platforms.extend(tags.iter().map(|tag| (tag.clone(), ids.to_vec())));
        self.inner.index.put(record, &self.inner.folders)
    }
}
