//! Finds the images in an archive from Docker's list (`manifest.json`) or OCI's (`index.json`), and decides which image
//! gets which name.

use std::collections::BTreeMap;
use std::fs::File;
use std::io::Read as _;

use serde::Deserialize;

use crate::config::{self, ConfigError};
use crate::digest::{Digest, ImageId};
use crate::error::ImageError;
use crate::limits::JSON_MAX;
use crate::manifest::{self, Descriptor, Document, Manifest, ManifestError};
use crate::platform::{HOST, Platform};
use crate::reference::Reference;
use crate::registry::search::Search;
use crate::store::LayerPlan;
use crate::store::archive::{ArchiveError, Contents, Kept};
use crate::store::blobs::Folders;
use crate::tarball::compression::Compression;
use crate::tarball::{TarError, printable};

/// Docker's placeholder for an image without a name.
const NO_NAME: &str = "<none>:<none>";

#[derive(Deserialize)]
#[serde(rename_all = "PascalCase")]
struct DockerImage {
    config: String,
    #[serde(default)]
    repo_tags: Option<Vec<String>>,
    #[serde(default)]
    layers: Option<Vec<String>>,
}

#[derive(Deserialize)]
struct OciIndex {
    #[serde(default)]
    manifests: Option<Vec<Descriptor>>,
}

/// An image whose blobs are in the store, but whose layers are not unpacked yet.
pub(crate) struct Found {
    pub id: ImageId,
    pub manifest: Digest,
    pub index: Option<Digest>,
    pub created: Option<String>,
    pub layers: Vec<LayerPlan>,
    pub names: Vec<Reference>,
}

/// An image in the archive that has not been copied to the store yet.
struct Listed {
    names: Vec<Reference>,
    platform: Platform,
    config: Kept,
    created: Option<String>,
    diff_ids: Vec<Digest>,
    /// `None` if the archive has no manifest. The store then creates one.
    manifest: Option<Kept>,
    index: Option<Kept>,
    layers: Vec<Kept>,
}

/// The image that was selected from an index.
struct Chosen {
    index: Option<Digest>,
    digest: Digest,
    manifest: Manifest,
}

impl Contents {
    /// Adds the blobs of all images to the store.
    pub(crate) fn images(&self, folders: &Folders) -> Result<Vec<Found>, ImageError> {
        let listed = if self.find("manifest.json").is_ok() {
            let images: Vec<DockerImage> = self.json("manifest.json")?;
            let manifests = self.manifests_by_config()?;
            images.iter().map(|image| self.docker_image(image, &manifests)).collect::<Result<Vec<_>, _>>()?
        } else if self.find("index.json").is_ok() {
            self.oci_images()?
        } else {
            Vec::new()
        };
        if listed.is_empty() {
            return Err(self.no_images().into());
        }
        settle_names(listed).iter().map(|image| image.take_over(folders)).collect()
    }

    /// Returns an error that says what kind of file this is instead of an image archive.
    fn no_images(&self) -> ArchiveError {
        if self.find("repositories").is_ok() {
            ArchiveError::Outdated
        } else if ["etc", "usr", "bin"].iter().any(|folder| self.has_folder(folder)) {
            ArchiveError::Exported
        } else {
            ArchiveError::NoImages
        }
    }

    fn docker_image(
        &self,
        image: &DockerImage,
        manifests: &BTreeMap<Digest, (Digest, Manifest)>,
    ) -> Result<Listed, ImageError> {
        let names = image.repo_tags.iter().flatten().filter(|name| *name != NO_NAME);
        let names = names.map(|name| Reference::parse(name)).collect::<Result<Vec<_>, _>>()?;
        let config = self.find(&image.config)?;
        let layers = image.layers.iter().flatten();
        let layers = layers.map(|layer| self.find(layer).cloned()).collect::<Result<Vec<_>, _>>()?;
        let listed = self.listed(config, &image.config, names, layers)?;
        let known = manifests.get(&config.digest).filter(|(_, known)| known.layers.len() == listed.diff_ids.len());
        let Some((digest, manifest)) = known else { return Ok(listed) };
        // Use the original manifest from the registry, with its compressed layers.
        let layers = manifest.layers.iter().map(|layer| self.blob(layer.digest).cloned()).collect::<Result<_, _>>()?;
        Ok(Listed { manifest: Some(self.blob(*digest)?.clone()), layers, ..listed })
    }

    /// Returns the manifests by the digest of their config. Newer Docker versions write both layouts to one archive.
    /// Manifests whose layers are missing are left out.
    fn manifests_by_config(&self) -> Result<BTreeMap<Digest, (Digest, Manifest)>, ArchiveError> {
        let mut manifests = BTreeMap::new();
        if self.find("index.json").is_err() {
            return Ok(manifests);
        }
        let mut waiting: Vec<_> = self.json::<OciIndex>("index.json")?.manifests.unwrap_or_default();
        let mut looks = 0;
        while let Some(entry) = waiting.pop().filter(|_| looks < crate::limits::INDEX_LOOKS_MAX) {
            looks += 1;
            // Blobs for other platforms may be missing from the archive.
            let Ok(bytes) = self.blob_document(entry.digest) else { continue };
            match manifest::parse(&bytes) {
                Ok(Document::Image(manifest)) if self.has_layers(&manifest) => {
                    manifests.insert(manifest.config.digest, (entry.digest, manifest));
                }
                Ok(Document::Index(entries)) => waiting.extend(entries),
                _ => {}
            }
        }
        Ok(manifests)
    }

    fn has_layers(&self, manifest: &Manifest) -> bool {
        manifest.layers.iter().all(|layer| self.blob(layer.digest).is_ok())
    }

    fn oci_images(&self) -> Result<Vec<Listed>, ImageError> {
        let (mut listed, mut refused) = (Vec::new(), None);
        for entry in self.json::<OciIndex>("index.json")?.manifests.unwrap_or_default() {
            if entry.platform.as_ref().is_some_and(Platform::is_unknown) {
                continue;
            }
            match self.oci_image(&entry) {
                Ok(image) => listed.push(image),
                // The index can also list signatures and other documents about the images. Skip them.
                Err(ImageError::Archive(ArchiveError::Manifest(
                    error @ (ManifestError::NotAnImage(_) | ManifestError::LayerType(_)),
                ))) => refused = Some(error),
                Err(error) => return Err(error),
            }
        }
        match refused {
            Some(error) if listed.is_empty() => Err(ArchiveError::Manifest(error).into()),
            _ => Ok(listed),
        }
    }

    fn oci_image(&self, entry: &Descriptor) -> Result<Listed, ImageError> {
        let Chosen { index, digest, manifest } = self.choose(entry)?;
        let config = self.blob(manifest.config.digest)?;
        let layers = manifest.layers.iter().map(|layer| self.blob(layer.digest).cloned()).collect::<Result<_, _>>()?;
        let listed = self.listed(config, &manifest.config.digest.to_string(), names_of(entry), layers)?;
        let index = index.map(|index| self.blob(index).cloned()).transpose()?;
        Ok(Listed { manifest: Some(self.blob(digest)?.clone()), index, ..listed })
    }

    /// Returns the image of an entry. If the entry is an index, this is the image for the platform of this host.
    fn choose(&self, entry: &Descriptor) -> Result<Chosen, ArchiveError> {
        let entries = match manifest::parse(&self.blob_document(entry.digest)?)? {
            Document::Image(manifest) => return Ok(Chosen { index: None, digest: entry.digest, manifest }),
            Document::Index(entries) => entries,
        };
        let mut search = Search::new(&HOST, entries);
        let mut is_left_out = false;
        while let Some(candidate) = search.next() {
            let digest = candidate.descriptor.digest;
            let bytes = match self.blob_document(digest) {
                Err(ArchiveError::Missing(_)) => {
                    is_left_out = true;
                    continue;
                }
                other => other?,
            };
            match manifest::parse(&bytes) {
                Ok(Document::Index(entries)) => search.expand(&candidate, entries),
                Ok(Document::Image(manifest)) if !self.has_layers(&manifest) => is_left_out = true,
                Ok(Document::Image(manifest)) => {
                    if candidate.is_stated || search.suits(self.platform(&manifest)?) {
                        return Ok(Chosen { index: Some(entry.digest), digest, manifest });
                    }
                }
                Err(error) if !candidate.is_stated => search.refuse(error),
                Err(error) => return Err(error.into()),
            }
        }
        Err(if is_left_out { ArchiveError::LeftOut(HOST.to_string()) } else { search.into_error().into() })
    }

    fn platform(&self, manifest: &Manifest) -> Result<Platform, ArchiveError> {
        let config = self.blob_document(manifest.config.digest)?;
        serde_json::from_slice(&config)
            .map_err(|source| ArchiveError::Json { file: manifest.config.digest.to_string(), source })
    }

    /// Describes an image based on its config.
    fn listed(
        &self,
        config: &Kept,
        file: &str,
        names: Vec<Reference>,
        layers: Vec<Kept>,
    ) -> Result<Listed, ImageError> {
        let reference = names.first().map_or_else(|| printable(file.as_bytes()), Reference::familiar);
        if config.size > JSON_MAX {
            let file = printable(file.as_bytes());
            return Err(ArchiveError::TooBig { file, size: config.size, max: JSON_MAX }.into());
        }
        let json = std::fs::read(&config.path).map_err(ImageError::io("read", &config.path))?;
        let refused = |source| ImageError::Config { reference: reference.clone(), source };
        let (document, diff_ids) = config::parse(&json).map_err(refused)?;
        if diff_ids.len() != layers.len() {
            return Err(refused(ConfigError::LayerCount { diff_ids: diff_ids.len(), layers: layers.len() }));
        }
        let platform = serde_json::from_slice(&json).map_err(|error| refused(error.into()))?;
        let (config, created) = (config.clone(), document.created);
        Ok(Listed { names, platform, config, created, diff_ids, manifest: None, index: None, layers })
    }
}

/// Returns the names of an image in an OCI layout. A single word is only a tag without a repository, so it is ignored.
fn names_of(entry: &Descriptor) -> Vec<Reference> {
    let given = ["io.containerd.image.name", "org.opencontainers.image.ref.name"];
    let mut names = given.iter().filter_map(|key| entry.annotations.get(*key)).filter(|name| name.contains([':', '/']));
    names.find_map(|name| Reference::parse(name).ok()).into_iter().collect()
}

/// If several images for different platforms have the same name, the image that fits this host best keeps it. Images
/// that lose their name are left out. The same rule applies to images without a name.
fn settle_names(listed: Vec<Listed>) -> Vec<Listed> {
    let rank = |image: &Listed| match image.platform.is_stated() {
        true => HOST.rank(&image.platform).unwrap_or(usize::MAX),
        false => 0,
    };
    let mut best: BTreeMap<Option<Reference>, usize> = BTreeMap::new();
    for image in &listed {
        let names = image.names.iter().cloned().map(Some).chain(image.names.is_empty().then_some(None));
        for name in names {
            let best = best.entry(name).or_insert(usize::MAX);
            *best = rank(image).min(*best);
        }
    }
    let settled = listed.into_iter().filter_map(|mut image| {
        let own = rank(&image);
        if image.names.is_empty() {
            return (own < usize::MAX || best[&None] == usize::MAX).then_some(image);
        }
        image.names.retain(|name| best[&Some(name.clone())] == own);
        (!image.names.is_empty()).then_some(image)
    });
    settled.collect()
}

impl Listed {
    fn take_over(&self, folders: &Folders) -> Result<Found, ImageError> {
        for kept in self.layers.iter().chain([&self.config]).chain(&self.manifest).chain(&self.index) {
            take(kept, folders)?;
        }
        let manifest = match &self.manifest {
            Some(manifest) => manifest.digest,
            None => {
                let layers = self.layers.iter().map(|layer| Ok((layer.digest, layer.size, compression_of(layer)?)));
                let layers = layers.collect::<Result<Vec<_>, ImageError>>()?;
                folders.put(&manifest::compose((self.config.digest, self.config.size), &layers))?
            }
        };
        let layers = self.diff_ids.iter().zip(config::chain_ids(&self.diff_ids)).zip(&self.layers);
        Ok(Found {
            id: ImageId(self.config.digest),
            manifest,
            index: self.index.as_ref().map(|index| index.digest),
            created: self.created.clone(),
            layers: layers
                .map(|((diff_id, chain), layer)| LayerPlan { blob: layer.digest, diff_id: *diff_id, chain })
                .collect(),
            names: self.names.clone(),
        })
    }
}

impl From<TarError> for ImageError {
    fn from(error: TarError) -> Self {
        Self::Archive(ArchiveError::Tar(error))
    }
}

/// Adds a file to the store's blobs. This creates a hard link, so that other images in the archive can still use the
/// file.
fn take(kept: &Kept, folders: &Folders) -> Result<(), ImageError> {
    if folders.has_blob(kept.digest) {
        return Ok(());
    }
    let link = folders.unfinished("blob");
    std::fs::hard_link(&kept.path, link.path()).map_err(ImageError::io("link", &kept.path))?;
    folders.adopt(link.path(), kept.digest)
}

fn compression_of(kept: &Kept) -> Result<Compression, ImageError> {
    let mut first = [0; 4];
    let mut file = File::open(&kept.path).map_err(ImageError::io("read", &kept.path))?;
    let read = file.read(&mut first).map_err(ImageError::io("read", &kept.path))?;
    Ok(Compression::of(&first[..read]))
}
