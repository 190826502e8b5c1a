//! Searches an index for the image that fits this host.
//!
//! An index can contain images with or without a stated platform, other indexes, and entries that are not images. If
//! the platform is missing, it is read from the image's config. This module performs no I/O: the caller provides the
//! documents.

use std::collections::VecDeque;

use rswarm_types::sort::SortExt;

use crate::limits::INDEX_LOOKS_MAX;
use crate::manifest::{Descriptor, ManifestError};
use crate::platform::{Machine, Platform};

/// State of a search.
pub(crate) struct Search<'a> {
    machine: &'a Machine,
    waiting: VecDeque<Candidate>,
    looks: u32,
    /// Other platforms in the index, for the error message.
    offered: Vec<Platform>,
    /// Error of the last entry that was not an image.
    refused: Option<ManifestError>,
}

/// An entry that is an image or another index.
pub(crate) struct Candidate {
    pub descriptor: Descriptor,
    /// Whether the index states the platform. Otherwise, it is in the config.
    pub is_stated: bool,
}

impl<'a> Search<'a> {
    pub(crate) fn new(machine: &'a Machine, index: Vec<Descriptor>) -> Self {
        let mut search = Self { machine, waiting: VecDeque::new(), looks: 0, offered: Vec::new(), refused: None };
        search.add(index, false);
        search
    }

    /// Adds the entries of an index, best platform first and unknown platforms last.
    fn add(&mut self, index: Vec<Descriptor>, is_stated: bool) {
        let mut found = Vec::new();
        for descriptor in index {
            let platform = descriptor.platform.clone().filter(Platform::is_stated);
            let Some(platform) = platform else {
                found.push((usize::MAX, Candidate { descriptor, is_stated }));
                continue;
            };
            match self.machine.rank(&platform) {
                Some(rank) => found.push((rank, Candidate { descriptor, is_stated: true })),
                None => self.pass(platform),
            }
        }
        found.order_by_key(|(rank, _)| *rank);
        for (_, candidate) in found.into_iter().rev() {
            self.waiting.push_front(candidate);
        }
    }

    /// Returns the next entry to read, or `None` if no remaining image can run on this host.
    pub(crate) fn next(&mut self) -> Option<Candidate> {
        self.looks += 1;
        if self.looks > INDEX_LOOKS_MAX { None } else { self.waiting.pop_front() }
    }

    /// Adds the entries of a candidate that turned out to be an index.
    pub(crate) fn expand(&mut self, candidate: &Candidate, index: Vec<Descriptor>) {
        self.add(index, candidate.is_stated);
    }

    /// Returns whether a candidate can run on this host, based on the platform in its config.
    pub(crate) fn suits(&mut self, platform: Platform) -> bool {
        let suits = self.machine.rank(&platform).is_some() || !platform.is_stated();
        if !suits {
            self.pass(platform);
        }
        suits
    }

    fn pass(&mut self, platform: Platform) {
        if !platform.is_unknown() && !self.offered.contains(&platform) {
            self.offered.push(platform);
        }
    }

    /// Records that a candidate is not an image. The error is reported only if no image is found.
    pub(crate) fn refuse(&mut self, error: ManifestError) {
        self.refused = Some(error);
    }

    /// Returns the reason why no image was found.
    pub(crate) fn into_error(self) -> ManifestError {
        match self.refused {
            Some(error) if self.offered.is_empty() => error,
            _ => {
                let offered: Vec<_> = self.offered.iter().map(Platform::to_string).collect();
                let offered = if offered.is_empty() { "none".to_owned() } else { offered.join(", ") };
                ManifestError::NoPlatform { wanted: self.machine.to_string(), offered }
            }
        }
    }
}
