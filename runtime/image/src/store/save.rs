//! Writes image archives that `docker load`, podman, skopeo and this store can read. They contain both Docker's list
//! and an OCI layout.

use std::collections::{BTreeMap, BTreeSet};
use std::io::{self, Read, Write};
use std::path::PathBuf;

use serde_json::json;
use tar::{Builder, Header};

use crate::config::{self, ImageConfig};
use crate::digest::{Digest, Hashing};
use crate::error::ImageError;
use crate::manifest::media_type_of;
use crate::reference::{Reference, familiar_name, repository_of};
use crate::store::index::Record;
use crate::store::{ImageStore, ImageSummary, Inner, summary};

/// All information about an image.
#[derive(Clone, Debug)]
pub struct ImageDetails {
    pub summary: ImageSummary,
    /// The original config document.
    pub document: Vec<u8>,
    /// The image's defaults for containers.
    pub config: ImageConfig,
    /// Digest of each uncompressed layer, and the total size of its files in bytes; bottom first.
    pub layers: Vec<(Digest, u64)>,
    /// Where the layers are unpacked; bottom first.
    pub folders: Vec<PathBuf>,
    pub manifest: Digest,
    /// Digest of the index that lists the manifest, if there is one.
    pub index: Option<Digest>,
}

/// An image to save, and its names in the archive.
pub(crate) struct Saved {
    pub record: Record,
    pub names: BTreeSet<String>,
}

impl ImageStore {
    /// Returns all information about an image. This call blocks.
    ///
    /// # Errors
    ///
    /// If the image does not exist, or its config cannot be read.
    pub fn details(&self, reference: &str) -> Result<ImageDetails, ImageError> {
        let inner = &self.inner;
        let record = inner.find(reference)?;
        let document = inner.folders.read(record.id.0)?;
        let (config, diff_ids) = config::parse(&document)
            .map_err(|source| ImageError::Config { reference: reference.to_owned(), source })?;
        let layers = diff_ids.into_iter().zip(record.layers.iter().map(|layer| layer.size)).collect();
        Ok(ImageDetails {
            summary: summary(&record),
            document,
            config,
            layers,
            folders: record.layers.iter().map(|layer| inner.folders.layer(layer.chain)).collect(),
            manifest: record.manifest,
            index: record.index,
        })
    }

    /// Checks that an image for [`ImageStore::save`] exists. This call blocks.
    ///
    /// # Errors
    ///
    /// If the image does not exist.
    pub fn check_saved(&self, reference: &str) -> Result<(), ImageError> {
        self.inner.named(reference).map(drop)
    }

    /// Writes images to an archive. A repository without a tag means all its tags on this node. Images that are given
    /// by id are saved without names. This call blocks.
    ///
    /// # Errors
    ///
    /// If an image does not exist, or cannot be read or written.
    pub fn save(&self, references: &[String], out: impl Write) -> Result<(), ImageError> {
        let mut images: BTreeMap<Digest, Saved> = BTreeMap::new();
        for reference in references {
            for (record, name) in self.inner.named(reference)? {
                let saved = images.entry(record.id.0).or_insert(Saved { record, names: BTreeSet::new() });
                saved.names.extend(name);
            }
        }
        self.write_archive(images.into_values(), out)
    }

    pub(crate) fn write_archive(
        &self,
        images: impl IntoIterator<Item = Saved>,
        out: impl Write,
    ) -> Result<(), ImageError> {
        let written = |source| ImageError::Write { source };
        let mut archive = Builder::new(out);
        let (mut list, mut index, mut done) = (Vec::new(), Vec::new(), BTreeSet::new());
        for Saved { record, names } in images {
            let manifest = self.inner.folders.read(record.manifest)?;
            for blob in [record.id.0, record.manifest].into_iter().chain(record.layers.iter().map(|layer| layer.blob)) {
                if done.insert(blob) {
                    let reference = familiar_name(names.first().map_or("", String::as_str));
                    let missing = || ImageError::BlobMissing { reference: reference.to_owned(), digest: blob };
                    let (file, size) = self.inner.open_part(&record, blob).map_err(|_| missing())?;
                    let mut content = Hashing::new(file);
                    append(&mut archive, &path_of(blob), size, &mut content).map_err(written)?;
                    if content.finish() != blob {
                        return Err(missing());
                    }
                }
            }
            let tags: Vec<&str> = names.iter().map(|name| familiar_name(name)).collect();
            let layers: Vec<String> = record.layers.iter().map(|layer| path_of(layer.blob)).collect();
            list.push(json!({ "Config": path_of(record.id.0), "RepoTags": tags, "Layers": layers }));
            let entry = |annotations: serde_json::Value| {
                let (media_type, size) = (media_type_of(&manifest), manifest.len());
                json!({ "mediaType": media_type, "digest": record.manifest, "size": size, "annotations": annotations })
            };
            index.extend(names.iter().map(|name| {
                let tag = name.rsplit_once(':').map_or("", |(_, tag)| tag);
                entry(json!({ "io.containerd.image.name": name, "org.opencontainers.image.ref.name": tag }))
            }));
            if names.is_empty() {
                index.push(entry(json!({})));
            }
        }
        let index =
            json!({ "schemaVersion": 2, "mediaType": "application/vnd.oci.image.index.v1+json", "manifests": index });
        for (name, document) in [
            ("index.json", index),
            ("manifest.json", list.into()),
            ("oci-layout", json!({ "imageLayoutVersion": "1.0.0" })),
        ] {
            let bytes = document.to_string().into_bytes();
            append(&mut archive, name, bytes.len() as u64, bytes.as_slice()).map_err(written)?;
        }
        archive.into_inner().and_then(|mut out| out.flush()).map_err(written)
    }
}

impl Inner {
    /// Returns the images that match a reference, each with its complete name if one was given.
    fn named(&self, text: &str) -> Result<Vec<(Record, Option<String>)>, ImageError> {
        let has_tag = text.contains('@') || text.rsplit('/').next().is_some_and(|last| last.contains(':'));
        if !has_tag && let Ok(reference) = Reference::parse(text) {
            let repository = reference.name();
            let mut found = Vec::new();
            for record in self.index.all() {
                let tags = record.tags.iter().filter(|tag| repository_of(tag) == repository);
                found.extend(tags.map(|tag| (Record::clone(&record), Some(tag.clone()))));
            }
            if !found.is_empty() {
                return Ok(found);
            }
        }
        let record = self.find(text)?;
        let name = Reference::parse(text).ok().and_then(|reference| reference.tagged_name());
        let name = name.filter(|name| record.tags.contains(name));
        Ok(vec![(record, name)])
    }
}

fn path_of(blob: Digest) -> String {
    format!("blobs/sha256/{}", blob.hex())
}

/// Writes an entry with fixed metadata, so that the same images always give the same archive.
fn append(archive: &mut Builder<impl Write>, name: &str, size: u64, content: impl Read) -> io::Result<()> {
    let mut header = Header::new_ustar();
    header.set_size(size);
    header.set_mode(0o644);
    header.set_mtime(0);
    archive.append_data(&mut header, name, content)
}
