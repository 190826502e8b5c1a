//! Recreates a cluster from the data of one member, without its peers: reads the member's whole history, and creates
//! the files of a new cluster with a single member.

use std::collections::{BTreeMap, BTreeSet};
use std::io;
use std::sync::Arc;

use openraft::{BasicNode, EntryPayload};

use crate::crypt::WrapKey;
use crate::disk::Disk;
use crate::log::{self, Identity, LogError};
use crate::machine::{Halt, SnapshotSource, StateMachine};
use crate::member::{ClusterTag, LogPosition, MemberId};
use crate::snapshot::{SnapshotError, SnapshotStore};
use crate::types::{EngineMembership, SnapshotMeta, StoredMembership, log_id, membership, position};

/// An error while reading or creating a member's files.
#[derive(Debug, thiserror::Error)]
pub enum RebuildError {
    /// The log cannot be used.
    #[error(transparent)]
    Log(#[from] LogError),
    /// The snapshot cannot be used.
    #[error(transparent)]
    Snapshot(#[from] SnapshotError),
    /// The operating system reported an error.
    #[error("cannot use the raft folder")]
    Io(#[from] io::Error),
    /// The state machine rejected the stored data.
    #[error("cannot apply the stored data")]
    Halted(#[from] Halt),
    /// The folder already contains a log.
    #[error("the raft folder already contains a log")]
    InUse,
}

/// The end of a member's history.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct End {
    /// The last log entry.
    pub at: LogPosition,
    /// The highest term that the member has seen.
    pub term: u64,
}

/// Applies a stopped member's snapshot and log entries to a new state machine. Blocks the thread.
///
/// The last entries are applied even if the member does not know whether they are committed. Clients may already have
/// received a confirmation for them, and a leader with this log would commit them too. `wrap` is the key from
/// [`crate::Config`].
///
/// # Errors
/// See [`RebuildError`].
pub fn replay(
    disk: &Arc<dyn Disk>,
    (cluster, member): (ClusterTag, MemberId),
    wrap: Option<&WrapKey>,
    machine: &mut dyn StateMachine,
) -> Result<End, RebuildError> {
    let opened = log::open(disk, Identity { cluster, member }, wrap)?;
    let snapshots = SnapshotStore::open(disk, Arc::clone(&opened.keys))?;
    snapshots.check_reaches(opened.index.purged.as_ref().map(position))?;
    let (mut at, mut next) = (LogPosition::default(), 0);
    if let Some(file) = snapshots.current() {
        at = file.meta.last_log_id.as_ref().map(position).unwrap_or_default();
        next = at.index.saturating_add(1);
        machine.restore(at, &membership(file.meta.last_membership.membership()), &mut file.reader())?;
    }
    for found in opened.index.find(next, u64::MAX) {
        let entry = found.load(&opened.keys)?;
        at = position(&entry.log_id);
        match &entry.payload {
            EntryPayload::Blank => machine.applied_blank(at),
            EntryPayload::Normal(command) => drop(machine.apply(at, &command.0)?),
            EntryPayload::Membership(changed) => machine.applied_membership(at, &membership(changed)),
        }
    }
    let voted = opened.index.vote.map_or(0, |vote| vote.leader_id.term);
    Ok(End { at, term: voted.max(at.term) })
}

/// Creates the files of a member that is the only one in its cluster. `state` becomes its snapshot, and replaces all
/// entries up to `end`. Blocks the thread.
///
/// # Errors
/// Returns an error if the folder already contains a log, or cannot be written.
pub fn plant(
    disk: &Arc<dyn Disk>,
    (cluster, member): (ClusterTag, MemberId),
    wrap: Option<&WrapKey>,
    address: String,
    end: End,
    state: Box<dyn SnapshotSource>,
) -> Result<(), RebuildError> {
    let mut opened = log::open(disk, Identity { cluster, member }, wrap)?;
    if opened.index.last().is_some() || opened.index.vote.is_some() {
        return Err(RebuildError::InUse);
    }
    // Start in the highest known term, so that the next election and its entries have a higher one.
    opened.vote_for_itself(end.term, member)?;
    let at = log_id(end.at.term, end.at.index);
    let nodes = BTreeMap::from([(member.0, BasicNode { addr: address })]);
    let alone = EngineMembership::new(vec![BTreeSet::from([member.0])], nodes).map_err(io::Error::other)?;
    let meta = SnapshotMeta { last_log_id: Some(at), last_membership: StoredMembership::new(Some(at), alone) };
    SnapshotStore::open(disk, Arc::clone(&opened.keys))?.build(meta, state)?;
    Ok(())
}
