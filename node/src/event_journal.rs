//! Keeps this node's events in two files, so that `events --since` reaches back before the daemon's start.
//!
//! Each line is a JSON array: the time, the kind, the action, the id and the attributes. The files are not synced, and
//! readers skip a damaged line.

use std::fs;
use std::io::{self, Write as _};
use std::os::unix::fs::{DirBuilderExt as _, OpenOptionsExt as _};
use std::path::Path;
use std::sync::Arc;
use std::time::Duration;

use futures::FutureExt as _;
use rswarm_api::pb;
use rswarm_worker::HISTORY;

use crate::daemon::Daemon;

/// The older file, and the one that grows.
const FILES: [&str; 2] = ["events.old", "events"];
const FILE_BYTES_MAX: u64 = 2 << 20;
/// An event with larger labels keeps only its short attributes.
const LINE_BYTES_MAX: usize = 8 << 10;
const SHORT_BYTES_MAX: usize = 256;
const AGE_NS_MAX: u64 = 30 * 24 * 3_600 * 1_000_000_000;
/// Time for which events are collected for one write.
const BATCH: Duration = Duration::from_millis(200);

/// Writes all events until the daemon closes their log.
pub async fn keep(daemon: Arc<Daemon>) {
    let (mut reader, mut has_failed) = (daemon.events.read(pb::EventsRequest { since: 1, until: 0 }, 0), false);
    while let Some(first) = reader.next().await {
        tokio::time::sleep(BATCH).await;
        let events: Vec<_> =
            [first].into_iter().chain(std::iter::from_fn(|| reader.next().now_or_never().flatten())).collect();
        let folder = daemon.data.join(HISTORY);
        let written =
            rswarm_runtime::blocking(move || append(&folder, events)).await.map_err(io::Error::other).flatten();
        if let Some(error) = written.as_ref().err().filter(|_| !has_failed) {
            tracing::warn!(%error, "cannot save events; they will be missing after a restart");
        }
        has_failed = written.is_err();
    }
}

fn append(folder: &Path, events: Vec<pb::Event>) -> io::Result<()> {
    // The first newline ends a line that a power failure has cut off.
    let mut lines = vec![b'\n'];
    for pb::Event { at, kind, action, id, mut attributes, .. } in events {
        if attributes.iter().map(|(key, value)| key.len() + value.len()).sum::<usize>() > LINE_BYTES_MAX {
            attributes.retain(|key, value| key.len() + value.len() <= SHORT_BYTES_MAX);
        }
        serde_json::to_writer(&mut lines, &(at, kind, action, id, attributes))?;
        lines.push(b'\n');
    }
    fs::DirBuilder::new().recursive(true).mode(0o700).create(folder)?;
    let [old, new] = FILES.map(|name| folder.join(name));
    if fs::metadata(&new).is_ok_and(|file| file.len() >= FILE_BYTES_MAX) {
        fs::rename(&new, old)?;
    }
    fs::File::options().create(true).append(true).mode(0o600).open(new)?.write_all(&lines)
}

/// Returns the saved events in a period, in nanoseconds since 1970, oldest first. Blocks the thread.
pub fn read(folder: &Path, since: u64, until: u64, now: u64) -> Vec<pb::Event> {
    let (mut next, mut all) = (since.max(now.saturating_sub(AGE_NS_MAX)), Vec::new());
    for name in FILES {
        for line in fs::read(folder.join(name)).unwrap_or_default().split(|byte| *byte == b'\n') {
            let Ok((at, kind, action, id, attributes)) = serde_json::from_slice(line) else { continue };
            // Clients continue after the time of their last event, so times must rise.
            if (next..=until.min(now)).contains(&at) {
                next = at + 1;
                all.push(pb::Event { at, kind, action, id, attributes, missing: 0 });
            }
        }
    }
    all
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn events_outlive_a_torn_line_and_one_rotation() {
        let folder = tempfile::tempdir().unwrap();
        let add =
            |at| append(folder.path(), vec![pb::Event { at, action: "die".into(), ..Default::default() }]).unwrap();
        let damage = |bytes| {
            fs::File::options().append(true).open(folder.path().join("events")).unwrap().write_all(&vec![b'['; bytes])
        };
        let times =
            |since, until| read(folder.path(), since, until, 9).iter().map(|event| event.at).collect::<Vec<_>>();
        add(1);
        damage(1).unwrap();
        add(2);
        damage(FILE_BYTES_MAX as usize).unwrap();
        add(3);
        assert_eq!([times(1, u64::MAX), times(2, 2)], [vec![1, 2, 3], vec![2]]);
        damage(FILE_BYTES_MAX as usize).unwrap();
        add(4);
        assert_eq!(times(1, u64::MAX), [3, 4]);
    }
}
