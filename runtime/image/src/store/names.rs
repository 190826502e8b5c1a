//! Records when and how images got their names, and describes the images to the cluster.
//!
//! Several nodes can have different images with one name. The cluster uses the image that got the name last.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::{Arc, PoisonError};
use std::time::{SystemTime, UNIX_EPOCH};

use rswarm_types::TimestampMs;
use rswarm_types::limits::HELD_IMAGES_MAX;
use rswarm_types::node::{HeldImage, Naming};
use rswarm_types::parse::ImageName;
use rswarm_types::sort::SortExt;
use rswarm_types::spec::Platform;
use serde::{Deserialize, Serialize};

use crate::config;
use crate::digest::{Digest, ImageId};
use crate::error::ImageError;
use crate::reference::{Reference, familiar_name, repository_of};
use crate::store::index::Record;
use crate::store::{ImageStore, Inner};

/// How an image got a name on this node.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "snake_case")]
pub enum Origin {
    /// The image was built, loaded, committed, imported or tagged here.
    Here,
    /// The name came with a copy from another node.
    Copy,
    /// Like `Copy`, but from a node that may not change the cluster.
    UntrustedCopy,
    /// The name was pulled or pushed.
    Registry,
}

/// The image that has a name on this node.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct OwnName {
    pub manifest: Digest,
    /// When the image got the name; 0 = unknown.
    pub at: TimestampMs,
    /// `None` if it is unknown, for example because an earlier release gave the name.
    pub origin: Option<Origin>,
}

/// The origins of an image's names.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub(crate) struct Origins {
    /// The origin of each name, by complete tag.
    tags: BTreeMap<String, Given>,
    /// Repositories in which the image has or had a name although their registry does not have it. Services refer to
    /// the image by such a repository and its digest, even after the name has moved to a newer image.
    pub repositories: BTreeSet<String>,
    /// A build or a copy from another node has brought the image, and no user has loaded or committed it.
    #[serde(default, skip_serializing_if = "std::ops::Not::not")]
    pub is_derived: bool,
    /// A service has used the image.
    #[serde(default, skip_serializing_if = "std::ops::Not::not")]
    pub is_deployed: bool,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
struct Given {
    at_ms: u64,
    origin: Origin,
    /// A build has given the name.
    #[serde(default, skip_serializing_if = "std::ops::Not::not")]
    is_of_build: bool,
}

impl OwnName {
    /// Returns whether the name of another node's image replaces this one. Names from a registry stay.
    #[must_use]
    pub fn yields_to(&self, other: &Naming) -> bool {
        match self.origin {
            Some(Origin::Registry) => false,
            Some(Origin::UntrustedCopy) if !other.is_untrusted => true,
            _ => self.at < other.at,
        }
    }
}

impl Origins {
    pub(crate) fn is_empty(&self) -> bool {
        *self == Self::default()
    }

    pub(crate) fn has_repository(&self, repository: &str) -> bool {
        self.repositories.contains(repository)
    }

    pub(crate) fn keep_only(&mut self, tags: &BTreeSet<String>) {
        self.tags.retain(|tag, _| tags.contains(tag));
    }
}

impl Record {
    /// Returns whether other nodes may be unable to get this image from a registry.
    pub(crate) fn is_local(&self) -> bool {
        self.repo_digests.is_empty() || !self.origins.repositories.is_empty()
    }

    /// Records that the registry has the image under this complete tag.
    pub(crate) fn note_registry(&mut self, tag: &str, has_same_manifest: bool) {
        if let Some(given) = self.origins.tags.get_mut(tag) {
            given.origin = Origin::Registry;
        }
        // With another manifest, the image's own digest stays unknown there.
        if has_same_manifest {
            self.origins.repositories.remove(repository_of(tag));
        }
    }

    /// Records that a build has given these complete tags.
    pub(crate) fn note_build(&mut self, tags: &[String]) {
        self.origins
            .tags
            .iter_mut()
            .filter(|(tag, _)| tags.contains(tag))
            .for_each(|(_, given)| given.is_of_build = true);
    }

    /// Returns whether a registry has the image, perhaps with another manifest.
    fn is_in_registry(&self) -> bool {
        !self.is_local() || self.origins.tags.values().any(|given| given.origin == Origin::Registry)
    }

    /// Returns whether the node may remove the image by itself: no user has made it or one of its names by hand, unless a
    /// registry has that too. The name of a build counts as the user's until a service has used the image.
    pub(crate) fn is_leftover(&self) -> bool {
        let is_disposable = |tag: &String| match self.origins.tags.get(tag) {
            Some(given) => given.origin != Origin::Here || given.is_of_build && self.origins.is_deployed,
            None => self.repo_digests.iter().any(|name| repository_of(name) == repository_of(tag)),
        };
        (self.origins.is_derived || self.is_in_registry()) && self.tags.iter().all(is_disposable) && {
            // Services have used only one of a build's names.
            self.origins.tags.values().filter(|given| given.origin == Origin::Here).count() <= 1
        }
    }

    fn own_name(&self, tag: &str) -> OwnName {
        let given = self.origins.tags.get(tag);
        let at = TimestampMs(given.map_or(0, |given| given.at_ms));
        OwnName { manifest: self.manifest, at, origin: given.map(|given| given.origin) }
    }
}

impl Inner {
    /// Adds a complete tag to a record that is about to be stored. The caller holds the lock.
    pub(crate) fn give_name(&self, record: &mut Record, tag: String, origin: Option<Origin>) {
        let now = SystemTime::now().duration_since(UNIX_EPOCH).unwrap_or_default();
        let now_ms = u64::try_from(now.as_millis()).unwrap_or(u64::MAX);
        // The clock may have been set back, or the previous name may come from a node whose clock is ahead.
        let previous = self.own_name(&tag).filter(|own| own.origin != Some(Origin::UntrustedCopy));
        let at_ms = now_ms.max(previous.map_or(0, |own| own.at.0.saturating_add(1)));
        record.origins.tags.remove(&tag);
        record.origins.tags.extend(origin.map(|origin| (tag.clone(), Given { at_ms, origin, is_of_build: false })));
        match origin {
            Some(Origin::Registry) => record.note_registry(&tag, !record.is_built()),
            Some(_) => drop(record.origins.repositories.insert(repository_of(&tag).to_owned())),
            None => {}
        }
        record.tags.insert(tag);
    }

    fn own_name(&self, tag: &str) -> Option<OwnName> {
        self.index.by_name(tag).map(|record| record.own_name(tag))
    }

    /// Returns the undamaged image with this manifest, if no registry has it.
    pub(crate) fn local(&self, manifest: Digest) -> Option<Record> {
        let mut records = self.index.all().into_iter();
        records
            .find(|record| record.manifest == manifest && record.is_local() && self.image(record).is_ok())
            .map(Arc::unwrap_or_clone)
    }

    /// Records that an image is the copy of `reference`, which has a digest. With `naming`, the image also gets the
    /// name, unless this node has a newer image with it.
    pub(crate) fn adopt(&self, id: ImageId, reference: &Reference, naming: Option<&Naming>) -> Result<(), ImageError> {
        let _lock = self.index.lock();
        let mut record = self.index.by_id(id).ok_or_else(|| ImageError::Unknown(reference.familiar()))?;
        record.origins.repositories.insert(reference.name());
        // This node had the same image with another manifest, and has kept that one.
        let other = reference.digest().filter(|digest| *digest != record.manifest);
        record.repo_digests.extend(other.map(|digest| reference.digested_name(digest)));
        if let Some(naming) = naming
            && let Some(tag) = complete(&naming.name)
            && self.own_name(&tag).is_none_or(|own| own.yields_to(naming))
        {
            let origin = if naming.is_untrusted { Origin::UntrustedCopy } else { Origin::Copy };
            record.origins.tags.insert(tag.clone(), Given { at_ms: naming.at.0, origin, is_of_build: false });
            record.tags.insert(tag);
        }
        self.index.put(record, &self.folders)
    }

    /// Returns the images that other nodes may need: first those with a name, and the latest ones first.
    fn shared(&self) -> Vec<Arc<Record>> {
        let mut records = self.index.all();
        records.retain(|record| !record.tags.is_empty() || record.is_local());
        records.order_by_key(|record| (record.tags.is_empty(), std::cmp::Reverse(record.named)));
        records
    }

    fn held(&self, record: &Record) -> Option<HeldImage> {
        let platforms = || self.platforms.lock().unwrap_or_else(PoisonError::into_inner);
        let known = platforms().get(&record.id).cloned();
        let platform = known.or_else(|| {
            let (config, _) = config::parse(&self.folders.read(record.id.0).ok()?).ok()?;
            Some(platforms().entry(record.id).or_insert(Platform { os: config.os, architecture: config.arch }).clone())
        })?;
        let is_copy = |tag: &String| matches!(record.own_name(tag).origin, Some(Origin::Copy | Origin::UntrustedCopy));
        let naming = |(tag, given): (&String, &Given)| Naming {
            name: familiar_name(tag).to_owned(),
            at: TimestampMs(given.at_ms),
            is_local: given.origin != Origin::Registry,
            is_untrusted: given.origin == Origin::UntrustedCopy,
        };
        Some(HeldImage {
            // Builds look for their cache on the nodes that list a name here, and a copy has no cache.
            names: record.tags.iter().filter(|tag| !is_copy(tag)).map(|tag| familiar_name(tag).to_owned()).collect(),
            digest: record.manifest.to_string(),
            platform,
            is_local: record.is_local(),
            namings: record.origins.tags.iter().map(naming).collect(),
        })
    }
}

impl ImageStore {
    /// Returns the images for this node's description: the latest [`HELD_IMAGES_MAX`] that have a name or came from no
    /// registry, and those with a digest in `needed`. This call blocks.
    #[must_use]
    pub fn held(&self, needed: &BTreeSet<String>) -> Vec<HeldImage> {
        let is_listed = |(place, record): &(usize, Arc<Record>)| {
            *place < HELD_IMAGES_MAX || needed.contains(&record.manifest.to_string())
        };
        let listed = self.inner.shared().into_iter().enumerate().filter(is_listed);
        listed.filter_map(|(_, record)| self.inner.held(&record)).collect()
    }

    /// Returns the digest and the names of each image that no registry has and [`ImageStore::held`] leaves out. This
    /// call blocks.
    #[must_use]
    pub fn unlisted(&self) -> Vec<(String, Vec<String>)> {
        let names = |record: &Record| record.tags.iter().map(|tag| familiar_name(tag).to_owned()).collect();
        let rest = self.inner.shared().into_iter().skip(HELD_IMAGES_MAX).filter(|record| record.is_local());
        rest.map(|record| (record.manifest.to_string(), names(&record))).collect()
    }

    /// Returns the images with the name or the digest in `reference`, whether they are listed or not. This call blocks.
    #[must_use]
    pub fn held_as(&self, reference: &str) -> Vec<HeldImage> {
        let ImageName { name, digest } = ImageName::of(reference);
        let (tag, digest) = (complete(&name), digest.and_then(|digest| digest.parse::<Digest>().ok()));
        let is_it = |record: &&Arc<Record>| {
            digest == Some(record.manifest) || tag.as_ref().is_some_and(|tag| record.tags.contains(tag))
        };
        self.inner.shared().iter().filter(is_it).filter_map(|record| self.inner.held(record)).collect()
    }

    /// Returns the image that has this name on this node.
    #[must_use]
    pub fn own_name(&self, name: &str) -> Option<OwnName> {
        self.inner.own_name(&complete(name)?)
    }

    /// Returns whether this node has the image with this manifest, and no registry has it. This call blocks.
    #[must_use]
    pub fn has_local(&self, manifest: Digest) -> bool {
        self.inner.local(manifest).is_some()
    }

    /// Makes a name that was given on this node newer than `rival`, the time of an earlier naming on a node whose clock
    /// is ahead. This call blocks.
    ///
    /// # Errors
    ///
    /// If the record cannot be written.
    pub fn name_after(&self, name: &str, rival: TimestampMs) -> Result<(), ImageError> {
        let _lock = self.inner.index.lock();
        let Some(tag) = complete(name) else { return Ok(()) };
        let Some(mut record) = self.inner.index.by_name(&tag) else { return Ok(()) };
        match record.origins.tags.get_mut(&tag) {
            Some(given) if given.origin == Origin::Here && given.at_ms <= rival.0 => {
                given.at_ms = rival.0.saturating_add(1);
                self.inner.index.put(record, &self.inner.folders)
            }
            _ => Ok(()),
        }
    }
}

/// Returns the complete form of a name with a tag, or `None` for anything else.
fn complete(name: &str) -> Option<String> {
    Reference::parse(name).ok().filter(|reference| reference.digest().is_none())?.tagged_name()
}
