//! Downloads parts of images from other nodes.

use std::collections::{BTreeSet, HashMap, HashSet};
use std::fs::File;
use std::io::{self, Read as _, Seek as _, SeekFrom};
use std::path::Path;
use std::sync::{Mutex, MutexGuard, PoisonError};
use std::time::{Duration, Instant};

use bytes::Bytes;
use futures::StreamExt as _;
use futures::stream::BoxStream;

use crate::digest::Digest;
use crate::error::ImageError;
use crate::limits::{CLAIM_STALL_MS, JSON_MAX, NEIGHBOUR_TRIES_MAX, PROGRESS_STEP, RETRY_DELAY_MS};
use crate::manifest::Descriptor;
use crate::reference::Reference;
use crate::registry::arriving::Arriving;
use crate::registry::{Fetched, News, Report};
use crate::store::ImageStore;

/// Pause between two attempts.
const PAUSE: Duration = Duration::from_millis(RETRY_DELAY_MS);

/// Access to the other nodes that have an image.
pub trait Neighbours: Send + Sync {
    /// Downloads a part of the image from any node that has it.
    fn part(&self, wanted: WantedPart) -> BoxStream<'static, Result<Piece, NeighbourError>>;
}

/// The requested part of an image.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct WantedPart {
    /// Digest of a blob, or `None` for the manifest.
    pub digest: Option<Digest>,
    /// Offset of the first requested byte.
    pub offset: u64,
    /// Nodes to exclude, because they sent wrong data.
    pub except: BTreeSet<String>,
}

/// A piece of the requested part.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Piece {
    /// Node that sent the piece.
    pub from: String,
    pub bytes: Bytes,
}

/// Another node did not provide the part.
#[derive(Clone, Debug, PartialEq, Eq, thiserror::Error)]
pub enum NeighbourError {
    /// No other node has the part, or this node may not download it.
    #[error("no other node has it")]
    Nobody,
    /// Another node is still downloading the part for this site.
    #[error("another node is downloading it")]
    Coming,
    /// A temporary error.
    #[error("{0}")]
    Broken(String),
}

/// Downloads a document. Waits while another node downloads it.
pub(crate) async fn document(neighbours: &dyn Neighbours, digest: Option<Digest>) -> Result<Fetched, NeighbourError> {
    let (mut wanted, mut failures) = (WantedPart { digest, ..WantedPart::default() }, 0);
    while failures < NEIGHBOUR_TRIES_MAX {
        let (mut bytes, mut givers, mut pieces) = (Vec::new(), BTreeSet::new(), neighbours.part(wanted.clone()));
        let ended = loop {
            match pieces.next().await {
                None => break Ok(()),
                Some(Err(error)) => break Err(error),
                Some(Ok(piece)) => {
                    bytes.extend_from_slice(&piece.bytes);
                    givers.insert(piece.from);
                    if bytes.len() as u64 > JSON_MAX {
                        break Ok(());
                    }
                }
            }
        };
        let actual = Digest::of(&bytes);
        match ended {
            Ok(()) if digest.is_none_or(|digest| digest == actual) => return Ok(Fetched { bytes, digest: actual }),
            Ok(()) => wanted.except.extend(givers),
            Err(NeighbourError::Nobody) => return Err(NeighbourError::Nobody),
            Err(NeighbourError::Coming) => continue,
            Err(NeighbourError::Broken(why)) => {
                tracing::debug!(why, "cannot copy a part of an image from another node; retrying");
                tokio::time::sleep(PAUSE).await;
            }
        }
        failures += 1;
    }
    Err(NeighbourError::Broken("the transfer failed".into()))
}

/// Downloads a blob to `partial`, and continues an earlier download. Returns whether the file is complete and verified.
/// If it is not, the data stays there for the next attempt.
///
/// # Cancel safety
///
/// The written data stays, and the next call continues from there.
pub(crate) async fn download(
    neighbours: &dyn Neighbours,
    blob: &Descriptor,
    partial: &Path,
    report: Report<'_>,
) -> Result<bool, ImageError> {
    let (mut except, mut failures) = (BTreeSet::new(), 0);
    while failures < NEIGHBOUR_TRIES_MAX {
        let mut arriving = Arriving::open(partial, blob.size).await?;
        let (before, mut givers) = (arriving.done, BTreeSet::new());
        let mut trouble = None;
        if before < blob.size {
            arriving.prepare().await?;
            let wanted = WantedPart { digest: Some(blob.digest), offset: before, except: except.clone() };
            let mut pieces = neighbours.part(wanted);
            let mut reported = before;
            while let Some(piece) = pieces.next().await {
                let piece = match piece {
                    Ok(piece) => piece,
                    Err(error) => {
                        trouble = Some(error);
                        break;
                    }
                };
                givers.insert(piece.from);
                if arriving.done + piece.bytes.len() as u64 > blob.size {
                    // The blob is longer than expected, so its digest would not match either.
                    arriving.begin_again();
                    break;
                }
                arriving.write(&piece.bytes).await?;
                if arriving.done - reported >= PROGRESS_STEP || arriving.done == blob.size {
                    reported = arriving.done;
                    report(News::Moved(reported));
                }
            }
            arriving.flush().await?;
        }
        let is_whole = arriving.done == blob.size;
        let has_moved = arriving.done > before;
        if is_whole && arriving.digest() == blob.digest {
            return Ok(true);
        }
        match trouble {
            Some(NeighbourError::Nobody) => return Ok(false),
            // The other node has already waited for a while before this answer.
            Some(NeighbourError::Coming) => {}
            Some(NeighbourError::Broken(why)) => {
                report(News::Retrying(why));
                failures = if has_moved { 0 } else { failures + 1 };
                tokio::time::sleep(PAUSE).await;
            }
            // The digest is wrong. Discard everything, and exclude the nodes that sent it.
            None => {
                tokio::fs::remove_file(partial).await.map_err(ImageError::io("remove", partial))?;
                except.extend(givers);
                failures += 1;
            }
        }
    }
    Ok(false)
}

/// Parts of images that are being downloaded. Complete parts can already be sent to other nodes.
#[derive(Default)]
pub(crate) struct Offers {
    images: Mutex<HashMap<String, Vec<HashSet<Digest>>>>,
    /// The parts that are arriving now, by their images, with the time of their last progress.
    downloads: Mutex<HashMap<(String, Digest), (Arrival, Instant)>>,
}

/// The state of a part that this node is getting.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Arrival {
    /// No data has come yet. The node may itself be waiting for another one.
    Asked,
    Flowing,
}

/// The running download of one part, for which other nodes can wait.
pub(crate) struct Download<'a> {
    offers: &'a Offers,
    key: (String, Digest),
}

impl Download<'_> {
    pub(crate) fn note_progress(&self) {
        self.offers.downloads().insert(self.key.clone(), (Arrival::Flowing, Instant::now()));
    }
}

impl Drop for Download<'_> {
    fn drop(&mut self) {
        self.offers.downloads().remove(&self.key);
    }
}

/// An entry in [`Offers`], which is removed when this value is dropped.
pub(crate) struct Offer<'a> {
    offers: &'a Offers,
    image: String,
    parts: HashSet<Digest>,
}

impl Offers {
    fn lock(&self) -> MutexGuard<'_, HashMap<String, Vec<HashSet<Digest>>>> {
        self.images.lock().unwrap_or_else(PoisonError::into_inner)
    }

    fn downloads(&self) -> MutexGuard<'_, HashMap<(String, Digest), (Arrival, Instant)>> {
        self.downloads.lock().unwrap_or_else(PoisonError::into_inner)
    }

    pub(crate) fn download(&self, image: &str, part: Digest) -> Download<'_> {
        let key = (image.to_owned(), part);
        self.downloads().insert(key.clone(), (Arrival::Asked, Instant::now()));
        Download { offers: self, key }
    }

    pub(crate) fn begin(&self, image: String, parts: HashSet<Digest>) -> Offer<'_> {
        self.lock().entry(image.clone()).or_default().push(parts.clone());
        Offer { offers: self, image, parts }
    }

    fn has(&self, image: &str, part: Digest) -> bool {
        self.lock().get(image).is_some_and(|offers| offers.iter().any(|parts| parts.contains(&part)))
    }
}

impl Drop for Offer<'_> {
    fn drop(&mut self) {
        let mut offers = self.offers.lock();
        let Some(of_image) = offers.get_mut(&self.image) else { return };
        if let Some(place) = of_image.iter().position(|parts| *parts == self.parts) {
            of_image.swap_remove(place);
        }
        if of_image.is_empty() {
            offers.remove(&self.image);
        }
    }
}

impl ImageStore {
    /// Returns whether a part is arriving, so that other nodes can wait for it. A stalled download does not count,
    /// which also ends the wait of two nodes for each other.
    pub fn arrival(&self, image: &str, part: Digest) -> Option<Arrival> {
        let (arrival, last) = self.inner.offers.downloads().get(&(image.to_owned(), part)).copied()?;
        (last.elapsed() < Duration::from_millis(CLAIM_STALL_MS)).then_some(arrival)
    }

    /// Opens a part of an image at `offset` for another node, or the manifest if `part` is `None`. Only complete parts that belong
    /// to the image are opened. This call blocks.
    ///
    /// # Errors
    ///
    /// If this node does not have the part.
    pub fn open_part(&self, image: &str, part: Option<Digest>, offset: u64) -> Result<File, ImageError> {
        let inner = &self.inner;
        let unknown = || ImageError::Unknown(image.to_owned());
        let is_document = |part| {
            Reference::parse(image).is_ok_and(|name| inner.knows_document(&name, part)) && inner.folders.has_blob(part)
        };
        let opened = match part {
            Some(part) if inner.offers.has(image, part) || is_document(part) => File::open(inner.folders.blob(part)),
            part => {
                // Services may use one image that no registry has under several names.
                let local = || inner.local(image.rsplit_once('@')?.1.parse().ok()?);
                let record = inner.find(image).or_else(|error| local().ok_or(error))?;
                let part = part.unwrap_or(record.manifest);
                record.blobs().find(|blob| *blob == part).ok_or_else(unknown)?;
                inner.open_part(&record, part).map(|(file, _)| file)
            }
        };
        let mut file = opened.map_err(|_| unknown())?;
        // The blob of a built layer is a pipe, which cannot seek.
        if file.seek(SeekFrom::Start(offset)).is_err() {
            io::copy(&mut (&file).take(offset), &mut io::sink()).map_err(|_| unknown())?;
        }
        Ok(file)
    }
}
