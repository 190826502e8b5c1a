//! Lets users see one container where the cluster has started a series of tasks.
//!
//! Each task has a state folder and a log of its own, and is one run of the container. The runs share a layer, and the
//! layer's record hands the identity on.

use std::io;
use std::sync::Arc;

use rswarm_types::sort::SortExt as _;
use serde::{Deserialize, Serialize};

use super::{Inner, Runtime};
use crate::logs;

/// A container's id, creation time and counters, which it keeps until it is recreated.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct Identity {
    /// The id of the container's first run.
    pub id: String,
    /// Milliseconds since 1970.
    pub created_ms: u64,
    /// Higher than that of all earlier runs in the slot, also those of other containers.
    pub run: u64,
    /// Number of restarts by the restart policy since the last other start.
    pub restarts: u64,
}

impl Inner {
    pub(super) fn identity(&self, run: &str) -> Option<Identity> {
        self.table().get(run)?.identity.clone()
    }
}

impl Runtime {
    /// Returns the identity that a run had at its start.
    pub fn identity(&self, run: &str) -> Option<Identity> {
        self.inner.identity(run)
    }

    /// Returns the identity of a container for its latest run. An earlier run stands only for itself.
    pub fn identity_if_latest(&self, run: &str) -> Option<Identity> {
        let own = self.identity(run)?;
        let is_later = |other: &Identity| other.id == own.id && other.run > own.run;
        let is_earlier = self.inner.table().iter().filter_map(|(_, entry)| entry.identity.as_ref()).any(is_later);
        (!is_earlier).then_some(own)
    }

    /// Returns the runs whose logs belong to a run's container, oldest first. Each has its share of the last `tail` lines.
    ///
    /// # Errors
    /// If a log cannot be read.
    pub async fn logs_of_runs(&self, run: &str, tail: Option<u64>) -> io::Result<Vec<(String, Option<u64>)>> {
        let Some(Identity { id, .. }) = self.identity_if_latest(run) else { return Ok(vec![(run.to_owned(), tail)]) };
        let inner = Arc::clone(&self.inner);
        let share = move || {
            let (mut left, mut runs) = (tail, Vec::new());
            for run in runs_with_logs(&inner, &id).into_iter().rev() {
                let lines = left.map(|left| logs::lines_up_to(&inner.log_folder(&run), left)).transpose()?;
                runs.push((run, left));
                left = left.zip(lines).map(|(left, lines)| left - lines);
                if left == Some(0) {
                    break;
                }
            }
            runs.reverse();
            Ok(runs)
        };
        crate::blocking(share).await?
    }
}

/// Returns a container's runs, oldest first. The first run may be from before there were identities.
fn runs_with_logs(inner: &Inner, container: &str) -> Vec<String> {
    let is_present = |(run, entry): (&String, &super::Entry)| {
        let is_own = run == container || entry.identity.as_ref().is_some_and(|own| own.id == container);
        is_own.then(|| (entry.run(), run.clone()))
    };
    // A log moves from its container to the archive, so this order misses none.
    let mut present: Vec<_> = inner.table().iter().filter_map(is_present).collect();
    let is_kept = |(run, log): (&String, &logs::KeptLog)| {
        let is_own = run == container || log.container == container;
        (is_own && present.iter().all(|(_, other)| other != run)).then(|| (log.ended_ms, run.clone()))
    };
    let mut kept: Vec<_> = inner.archive().logs.iter().filter_map(is_kept).collect();
    kept.order();
    present.order();
    kept.into_iter().chain(present).map(|(_, run)| run).collect()
}
