//! Remembers which manifests and indexes a repository has given to this node. Registries count each download of one
//! against their limits.

use std::collections::HashSet;
use std::sync::{Arc, Mutex, MutexGuard, PoisonError};

use crate::digest::Digest;
use crate::limits::DOCUMENTS_MAX;
use crate::reference::Reference;
use crate::registry::Fetched;
use crate::store::Inner;

/// Documents by [`Reference::digested_name`]. The repository is part of the key, so that a registry cannot get another
/// one's private image by naming its digest.
#[derive(Default)]
pub(crate) struct Documents(Mutex<HashSet<String>>);

impl Documents {
    fn lock(&self) -> MutexGuard<'_, HashSet<String>> {
        self.0.lock().unwrap_or_else(PoisonError::into_inner)
    }
}

impl Inner {
    /// Returns whether the reference's repository has given this document. A cleanup may have removed its blob.
    pub(crate) fn knows_document(&self, reference: &Reference, digest: Digest) -> bool {
        let name = reference.digested_name(digest);
        self.documents.lock().contains(&name) || self.index.by_name(&name).is_some()
    }

    pub(crate) fn document(&self, reference: &Reference, digest: Digest) -> Option<Fetched> {
        let bytes = self.knows_document(reference, digest).then(|| self.folders.read(digest).ok())??;
        Some(Fetched { bytes, digest })
    }

    /// Stores a document. A failure only costs another download.
    pub(crate) async fn keep_document(self: &Arc<Self>, reference: &Reference, fetched: &Fetched) {
        let (inner, bytes) = (Arc::clone(self), fetched.bytes.clone());
        if let Ok(Ok(digest)) = crate::blocking(move || inner.folders.put(&bytes)).await {
            let mut known = self.documents.lock();
            if known.len() >= DOCUMENTS_MAX {
                known.clear();
            }
            known.insert(reference.digested_name(digest));
        }
    }
}
