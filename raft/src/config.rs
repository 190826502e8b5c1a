//! The configuration of a raft member.

use std::sync::Arc;
use std::time::Duration;

use openraft::SnapshotPolicy;

use crate::crypt::WrapKey;
use crate::disk::Disk;
use crate::limits::{APPEND_ENTRIES, ELECTION_MAX_MS, ELECTION_MIN_MS, HEARTBEAT_MS, SNAPSHOT_TRANSFER_MS};
use crate::log::{Identity, WriterMode};
use crate::member::{ClusterTag, MemberId};

/// The configuration of one raft member.
#[derive(Clone)]
pub struct Config {
    /// The cluster's id. All messages and files contain it.
    pub cluster: ClusterTag,
    pub member: MemberId,
    /// The disk with the member's files. Only one running member may use it, so the caller must hold a lock.
    pub disk: Arc<dyn Disk>,
    /// The key that encrypts the data keys on disk. `None` stores the data keys unencrypted.
    pub wrap: Option<WrapKey>,
    /// The thread that writes the log.
    pub writer: WriterMode,
    /// Interval between a leader's heartbeats, in milliseconds.
    pub heartbeat_ms: u64,
    /// Minimum election timeout, in milliseconds: at least two heartbeats.
    pub election_min_ms: u64,
    /// Maximum election timeout, in milliseconds. Each timeout is a random value between the minimum and this. Also the
    /// duration of the leader's lease.
    pub election_max_ms: u64,
    /// Time in which a peer must acknowledge entries before the leader sends them again, in milliseconds.
    pub append_timeout_ms: u64,
    /// Time in which a peer must acknowledge a snapshot chunk before it is sent again, in milliseconds.
    pub snapshot_chunk_timeout_ms: u64,
    /// Number of log entries between snapshots. Large entries cause a snapshot earlier.
    pub snapshot_every: u64,
    /// Number of entries kept in the log after a snapshot, for members that lag behind.
    pub keep_entries: u64,
    /// Maximum number of entries in a message to a peer.
    pub append_entries: u64,
}

/// An invalid value in a [`Config`].
#[derive(Clone, Debug, PartialEq, Eq, thiserror::Error)]
#[error("invalid {field} {value}: {allowed}")]
pub struct ConfigError {
    pub field: &'static str,
    pub value: u64,
    pub allowed: &'static str,
}

impl Config {
    /// Creates a configuration with default settings.
    pub fn new(cluster: ClusterTag, member: MemberId, disk: Arc<dyn Disk>) -> Self {
        Self {
            cluster,
            member,
            disk,
            wrap: None,
            writer: WriterMode::Thread,
            heartbeat_ms: HEARTBEAT_MS,
            election_min_ms: ELECTION_MIN_MS,
            election_max_ms: ELECTION_MAX_MS,
            append_timeout_ms: 500,
            snapshot_chunk_timeout_ms: 5_000,
            snapshot_every: 10_000,
            keep_entries: 500,
            append_entries: APPEND_ENTRIES,
        }
    }

    pub(crate) fn identity(&self) -> Identity {
        Identity { cluster: self.cluster, member: self.member }
    }

    pub(crate) fn append_timeout(&self) -> Duration {
        Duration::from_millis(self.append_timeout_ms)
    }

    pub(crate) fn snapshot_chunk_timeout(&self) -> Duration {
        Duration::from_millis(self.snapshot_chunk_timeout_ms)
    }

    fn check(&self) -> Result<(), ConfigError> {
        let rule = |holds: bool, field, value, allowed| {
            if holds { Ok(()) } else { Err(ConfigError { field, value, allowed }) }
        };
        rule(self.heartbeat_ms > 0, "heartbeat_ms", self.heartbeat_ms, "at least 1")?;
        let two = self.heartbeat_ms.saturating_mul(2);
        rule(self.election_min_ms >= two, "election_min_ms", self.election_min_ms, "at least two heartbeats")?;
        let longer = self.election_max_ms > self.election_min_ms;
        rule(longer, "election_max_ms", self.election_max_ms, "more than election_min_ms")?;
        rule(self.append_timeout_ms > 0, "append_timeout_ms", self.append_timeout_ms, "at least 1")?;
        let chunk = self.snapshot_chunk_timeout_ms;
        rule(chunk > 0, "snapshot_chunk_timeout_ms", chunk, "at least 1")?;
        rule(self.append_entries > 0, "append_entries", self.append_entries, "at least 1")?;
        rule(self.snapshot_every > 0, "snapshot_every", self.snapshot_every, "at least 1")
    }

    /// Converts the configuration to openraft's.
    pub(crate) fn engine(&self) -> Result<Arc<openraft::Config>, ConfigError> {
        self.check()?;
        Ok(Arc::new(openraft::Config {
            cluster_name: self.cluster.to_string(),
            heartbeat_interval: self.heartbeat_ms,
            election_timeout_min: self.election_min_ms,
            election_timeout_max: self.election_max_ms,
            // The timeout for a whole snapshot. Each chunk also has its own.
            install_snapshot_timeout: SNAPSHOT_TRANSFER_MS,
            max_payload_entries: self.append_entries,
            snapshot_policy: SnapshotPolicy::LogsSinceLast(self.snapshot_every),
            max_in_snapshot_log_to_keep: self.keep_entries,
            // `pulse::keep` starts the heartbeats.
            enable_tick: false,
            // Without the pre-vote, a member that was cut off could depose a leader that the others still follow.
            enable_pre_vote: Some(true),
            // After a restart, a former leader must not skip the pre-vote, because there may be a new leader by now.
            enable_leader_restore: Some(false),
            // If a member's disk is restored to an older state, the member lacks entries that it had acknowledged. Let
            // the leader send them again; otherwise, the leader would stop.
            allow_log_reversion: Some(true),
            // Reconnect soon to a member that has come back. The engine's default waits up to a second.
            backoff: Some("20ms 40ms ...200ms".to_owned()),
            ..openraft::Config::default()
        }))
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::disk::MemoryDisk;

    #[test]
    fn a_bad_setting_is_named_with_what_is_allowed() {
        let config = Config::new(ClusterTag([0; 16]), MemberId(1), Arc::new(MemoryDisk::new()));
        config.engine().unwrap().as_ref().clone().validate().unwrap();
        let bad = Config { election_min_ms: 190, ..config.clone() };
        assert_eq!(bad.engine().unwrap_err().to_string(), "invalid election_min_ms 190: at least two heartbeats");
        let bad = Config { election_max_ms: 200, ..config };
        assert_eq!(bad.engine().unwrap_err().to_string(), "invalid election_max_ms 200: more than election_min_ms");
    }
}
