//! Loads images from `docker save` archives and OCI layouts, without a registry.

use std::collections::HashMap;
use std::fs::File;
use std::io::{self, Read};
use std::path::PathBuf;
use std::sync::Arc;

use futures::{StreamExt as _, TryStreamExt as _};
use serde::Deserialize;
use tokio::io::AsyncRead;

use crate::digest::{Digest, Hashing, ImageId};
use crate::error::ImageError;
use crate::limits::{ARCHIVE_ENTRIES_MAX, JSON_MAX};
use crate::manifest::ManifestError;
use crate::reference::{Reference, familiar_name};
use crate::store::blobs::Unfinished;
use crate::store::disk::Disk;
use crate::store::layout::Found;
use crate::store::{Arrived, ImageStore};
use crate::tarball::compression::decoder;
use crate::tarball::frame::fill;
use crate::tarball::{Kind, Member, TarError, each_member, parts, printable};

const BUFFER: usize = 256 << 10;
/// First bytes of a file that PowerShell's `>` has converted to UTF-16 text.
const UTF_16: [u8; 2] = [0xff, 0xfe];

/// An image that was loaded from an archive.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct LoadedImage {
    /// Digest of the image's config.
    pub id: ImageId,
    /// Short forms of the names in the archive. The list can be empty.
    pub references: Vec<String>,
}

/// Reasons why an archive cannot be loaded.
#[derive(Debug, thiserror::Error)]
pub enum ArchiveError {
    /// The archive is damaged, or contains entries that are not allowed.
    #[error(transparent)]
    Tar(#[from] TarError),
    /// A file of the archive cannot be stored on this host.
    #[error("cannot store \"{file}\"")]
    Store {
        /// Name of the file in the archive.
        file: String,
        #[source]
        source: io::Error,
    },
    /// The archive is neither a `docker save` archive nor an OCI layout.
    #[error("it is neither a docker save archive (manifest.json) nor an OCI layout (index.json)")]
    NoImages,
    /// PowerShell has converted the archive to text.
    #[error("PowerShell's > has changed its bytes: save it again with docker save -o FILE")]
    Redirected,
    /// The archive uses the layout of Docker versions before 1.10.
    #[error("it is in Docker's layout before version 1.10: load and save it with a later Docker")]
    Outdated,
    /// The archive comes from `docker export` and contains only files of a container.
    #[error("it contains the files of a container (docker export), not an image (docker save)")]
    Exported,
    /// A file that the archive's metadata names is missing.
    #[error("it does not contain \"{0}\"")]
    Missing(String),
    /// The archive was saved without the layers for this platform.
    #[error("the image for {0} was left out when it was saved")]
    LeftOut(String),
    /// A JSON file in the archive is not valid.
    #[error("\"{file}\" is not valid")]
    Json {
        file: String,
        /// Position of the error.
        #[source]
        source: serde_json::Error,
    },
    /// The content of a blob does not match the digest in its name.
    #[error("\"{file}\" has the digest {actual}")]
    Digest {
        file: String,
        /// Digest of the content.
        actual: Digest,
    },
    /// A JSON document exceeds its size limit, or a file is larger than the disk.
    #[error("\"{file}\" has {size} bytes, but the maximum is {max}")]
    TooBig {
        file: String,
        /// Size in bytes.
        size: u64,
        /// Maximum size in bytes.
        max: u64,
    },
    /// A manifest in the archive cannot be used.
    #[error("its manifest cannot be used")]
    Manifest(#[from] ManifestError),
}

/// A copy of a file from the archive. The copy has a number as its name, because a name from the archive could lead to
/// another folder.
#[derive(Clone)]
pub(crate) struct Kept {
    pub path: PathBuf,
    pub digest: Digest,
    pub size: u64,
}

/// Contents of an archive that was read completely.
pub(crate) struct Contents {
    files: HashMap<Vec<u8>, Kept>,
    /// Targets of hard and symbolic links, by the link's path. Older Docker versions store a layer that occurs several
    /// times only once, and add links to it.
    links: HashMap<Vec<u8>, Vec<u8>>,
    folder: Unfinished,
    disk: Disk,
    buffer: Vec<u8>,
}

impl ImageStore {
    /// Loads all images from a tar file, compressed or not, that is a `docker save` archive or an OCI layout.
    ///
    /// # Errors
    ///
    /// If the archive is damaged or not an image archive, or if a layer does not match its config. In this case, no
    /// image is loaded.
    ///
    /// # Cancel safety
    ///
    /// Reading continues in the background until the archive ends or fails. Incomplete images never become visible.
    pub async fn load(&self, archive: impl AsyncRead + Send + Unpin + 'static) -> Result<Vec<LoadedImage>, ImageError> {
        let activity = self.begin().await;
        let (inner, held) = (Arc::clone(&self.inner), Arc::clone(&activity));
        let archive = tokio_util::io::SyncIoBridge::new(archive);
        let found = crate::blocking(move || {
            let _held = held;
            let folders = &inner.folders;
            let contents = read(archive, folders.unfinished_dir("load")?, folders.disk())?;
            contents.images(folders)
        });
        let loaded = match found.await? {
            Ok(found) => self.load_found(found, &activity).await,
            Err(error) => Err(error),
        };
        self.end(activity).await;
        loaded
    }

    async fn load_found(
        &self,
        found: Vec<Found>,
        activity: &crate::store::Activity,
    ) -> Result<Vec<LoadedImage>, ImageError> {
        let mut ready = Vec::new();
        for image in found {
            let name = image.names.first().map_or_else(|| image.id.to_string(), Reference::familiar);
            let layers =
                futures::stream::iter(image.layers.iter().map(|layer| self.unpack(&name, *layer, activity, &|_| {})));
            let layers = layers.buffered(8).boxed().try_collect().await?;
            ready.push((image, layers));
        }
        // Set the names only after all layers of all images have been unpacked, so that loading succeeds or fails as a
        // whole.
        let mut loaded = Vec::new();
        for (image, layers) in ready {
            let tags: Vec<String> = image.names.iter().filter_map(Reference::tagged_name).collect();
            let references = tags.iter().map(|tag| familiar_name(tag).to_owned()).collect();
            let arrived = Arrived {
                id: image.id,
                manifest: image.manifest,
                index: image.index,
                created: image.created,
                layers,
                tags,
                repo_digest: None,
            };
            let inner = Arc::clone(&self.inner);
            crate::blocking(move || inner.commit(arrived)).await??;
            loaded.push(LoadedImage { id: image.id, references });
        }
        Ok(loaded)
    }
}

fn read(mut archive: impl Read, folder: Unfinished, disk: Disk) -> Result<Contents, ImageError> {
    let unreadable = |error| ArchiveError::from(TarError::Read(error));
    let mut beginning = [0; 2];
    let known = fill(&mut archive, &mut beginning).map_err(unreadable)?;
    if beginning == UTF_16 {
        return Err(ArchiveError::Redirected.into());
    }
    let mut tar = decoder(beginning[..known].chain(archive)).map_err(unreadable)?;
    let mut contents = Contents { files: HashMap::new(), links: HashMap::new(), folder, disk, buffer: vec![0; BUFFER] };
    let mut entries = 0;
    let read = each_member(&mut tar, |member, content| {
        entries += 1;
        if entries > ARCHIVE_ENTRIES_MAX {
            return Err(TarError::refused(&member.path, "the archive has more than 100,000 entries").into());
        }
        contents.add(member, content)
    });
    match read {
        // If the first entry is already invalid, the file is not a tar file at all, for example a zip file.
        Err(ArchiveError::Tar(TarError::Header(_))) if contents.files.is_empty() => Err(ArchiveError::NoImages.into()),
        Err(error) => Err(error.into()),
        Ok(()) => {
            // Read the padding at the end too. Otherwise, a sender that is still writing gets a broken pipe.
            io::copy(&mut tar, &mut io::sink()).map_err(unreadable)?;
            tracing::debug!(files = contents.files.len(), "image archive read");
            Ok(contents)
        }
    }
}

/// Returns the target of a symbolic link, or `None` if the target is outside the archive.
fn link_target(name: &[u8], link: &[u8]) -> Option<Vec<u8>> {
    if link.starts_with(b"/") {
        return None;
    }
    let mut target: Vec<&[u8]> = name.split(|byte| *byte == b'/').collect();
    target.pop();
    for part in link.split(|byte| *byte == b'/') {
        match part {
            b"" | b"." => {}
            b".." => drop(target.pop()?),
            _ => target.push(part),
        }
    }
    Some(target.join(&b'/'))
}

impl Contents {
    /// Stores a file or a link. Other kinds of entries do not belong to images and are ignored.
    fn add(&mut self, member: &Member, content: &mut dyn Read) -> Result<(), ArchiveError> {
        let name = parts(&member.path)?.join(&b'/');
        let target = match member.kind {
            Kind::File => {
                let kept = self.keep(&name, member.size, content)?;
                self.files.insert(name, kept);
                return Ok(());
            }
            Kind::HardLink => parts(&member.link).ok().map(|parts| parts.join(&b'/')),
            Kind::Symlink => link_target(&name, &member.link),
            _ => None,
        };
        if let Some(target) = target {
            self.links.insert(name, target);
        }
        Ok(())
    }

    fn keep(&mut self, name: &[u8], size: u64, content: &mut dyn Read) -> Result<Kept, ArchiveError> {
        let max = self.disk.size();
        if size > max {
            return Err(ArchiveError::TooBig { file: printable(name), size, max });
        }
        let failed = |source: io::Error| match source.kind() {
            io::ErrorKind::StorageFull => ArchiveError::Store { file: printable(name), source },
            _ => TarError::Read(source).into(),
        };
        let path = self.folder.path().join(self.files.len().to_string());
        let mut content = Hashing::new(content);
        let file = File::create(&path).map_err(|source| ArchiveError::Store { file: printable(name), source })?;
        if self.disk.copy(&mut content, &file, size, &mut self.buffer).map_err(failed)? != size {
            return Err(TarError::refused(name, "the archive ends in the middle of it").into());
        }
        Ok(Kept { path, digest: content.finish(), size })
    }

    pub(crate) fn find(&self, name: &str) -> Result<&Kept, ArchiveError> {
        let missing = || ArchiveError::Missing(printable(name.as_bytes()));
        let mut key = parts(name.as_bytes())?.join(&b'/');
        // Follow a few links at most, because known tools do not even write links to links.
        for _ in 0..4 {
            if let Some(kept) = self.files.get(&key) {
                return Ok(kept);
            }
            key = self.links.get(&key).ok_or_else(missing)?.clone();
        }
        Err(missing())
    }

    /// Returns whether the archive has files below this folder.
    pub(crate) fn has_folder(&self, name: &str) -> bool {
        let inside = |path: &Vec<u8>| path.strip_prefix(name.as_bytes()).is_some_and(|rest| rest.starts_with(b"/"));
        self.files.keys().any(inside)
    }

    fn document(&self, name: &str) -> Result<Vec<u8>, ArchiveError> {
        let kept = self.find(name)?;
        if kept.size > JSON_MAX {
            return Err(ArchiveError::TooBig { file: printable(name.as_bytes()), size: kept.size, max: JSON_MAX });
        }
        Ok(std::fs::read(&kept.path).map_err(TarError::Read)?)
    }

    pub(crate) fn json<T: for<'de> Deserialize<'de>>(&self, name: &str) -> Result<T, ArchiveError> {
        let bytes = self.document(name)?;
        // Skip the byte order mark that some Windows editors add.
        let text = bytes.strip_prefix(b"\xef\xbb\xbf").unwrap_or(&bytes);
        serde_json::from_slice(text).map_err(|source| ArchiveError::Json { file: name.to_owned(), source })
    }

    /// Returns an OCI blob after checking that its content matches its digest.
    pub(crate) fn blob(&self, digest: Digest) -> Result<&Kept, ArchiveError> {
        let name = format!("blobs/sha256/{}", digest.hex());
        let kept = self.find(&name)?;
        if kept.digest == digest { Ok(kept) } else { Err(ArchiveError::Digest { file: name, actual: kept.digest }) }
    }

    pub(crate) fn blob_document(&self, digest: Digest) -> Result<Vec<u8>, ArchiveError> {
        self.blob(digest)?;
        self.document(&format!("blobs/sha256/{}", digest.hex()))
    }
}
