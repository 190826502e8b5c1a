//! Stores or exports the image that a build has created.

use std::collections::BTreeSet;
use std::io::Write;

use serde_json::{Map, Value, json};

use super::Layer;
use crate::digest::{Digest, ImageId};
use crate::error::ImageError;
use crate::reference::Reference;
use crate::store::index::Record;
use crate::store::make::describe;
use crate::store::save::Saved;
use crate::store::{Arrived, ImageStore, Inner};
use crate::{config, manifest};

/// An image that is not stored yet.
#[derive(Clone, Debug)]
pub struct ImageDraft {
    /// The config document without `rootfs`.
    pub document: Map<String, Value>,
    /// Bottom first.
    pub layers: Vec<Layer>,
    /// Complete names, from [`ImageDraft::tag`].
    pub tags: Vec<String>,
}

/// The identity of a new image.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct BuiltImage {
    pub id: ImageId,
    pub manifest: Digest,
}

impl ImageDraft {
    /// Returns the complete form of a name for a new image. The default tag is `latest`.
    ///
    /// # Errors
    /// If the name is not valid, or contains a digest.
    pub fn tag(name: &str) -> Result<String, ImageError> {
        let reference = Reference::parse(name)?;
        match (reference.tagged_name(), reference.digest()) {
            (Some(name), None) => Ok(name),
            _ => Err(ImageError::Pinned(reference.familiar())),
        }
    }

    /// Stores the config and the manifest, and returns a record without names. The caller keeps the cleanup from running.
    fn write(&self, inner: &Inner) -> Result<Record, ImageError> {
        let diff_ids: Vec<Digest> = self.layers.iter().map(|layer| layer.id().diff_id).collect();
        let mut document = self.document.clone();
        document.insert("rootfs".into(), json!({ "type": "layers", "diff_ids": diff_ids }));
        let json = Value::Object(document).to_string().into_bytes();
        let refused = |source| ImageError::Config { reference: "the new image".to_owned(), source };
        let (config, _) = config::parse(&json).map_err(refused)?;
        let id = inner.folders.put(&json)?;
        let layers: Vec<_> = self.layers.iter().map(|layer| layer.id().record.clone()).collect();
        let described = layers.iter().map(|layer| describe(&inner.folders, layer)).collect::<Result<Vec<_>, _>>()?;
        Ok(Record {
            id: ImageId(id),
            manifest: inner.folders.put(&manifest::compose((id, json.len() as u64), &described))?,
            index: None,
            layers,
            tags: BTreeSet::new(),
            repo_digests: BTreeSet::new(),
            created: config.created,
            named: 0,
            platforms: Default::default(),
            origins: Default::default(),
        })
    }
}

impl ImageStore {
    /// Stores a new image under its names. This call blocks.
    ///
    /// # Errors
    /// If the config is not valid, or the disk refuses.
    pub fn store_built(&self, draft: &ImageDraft) -> Result<BuiltImage, ImageError> {
        let _activity = self.inner.activity.blocking_read();
        let new = draft.write(&self.inner)?;
        // An existing image keeps its manifest, because services may refer to it by that digest.
        let known = self.inner.index.by_id(new.id).filter(|known| self.inner.image(known).is_ok());
        let Record { id, manifest, index, layers, created, .. } = known.unwrap_or(new);
        self.inner.commit_built(Arrived {
            id,
            manifest,
            index,
            created,
            layers,
            tags: draft.tags.clone(),
            repo_digest: None,
        })?;
        Ok(BuiltImage { id, manifest })
    }

    /// Writes a new image to an archive like [`ImageStore::save`], without storing it. This call blocks.
    ///
    /// # Errors
    /// If the config is not valid, or the archive cannot be written.
    pub fn save_built(&self, draft: &ImageDraft, out: impl Write) -> Result<BuiltImage, ImageError> {
        let _activity = self.inner.activity.blocking_read();
        let record = draft.write(&self.inner)?;
        let built = BuiltImage { id: record.id, manifest: record.manifest };
        self.write_archive([Saved { record, names: draft.tags.iter().cloned().collect() }], out)?;
        Ok(built)
    }
}
