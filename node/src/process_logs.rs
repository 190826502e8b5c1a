//! Limits the logs of netd, the edge and the dashboard. These processes run for months, and their logs are in memory.

use std::fs::{self, File};
use std::io::{self, Seek as _, SeekFrom};
use std::os::unix::fs::OpenOptionsExt as _;
use std::path::{Path, PathBuf};
use std::time::Duration;

use rswarm_netd::Layout;
use rswarm_netd::limits::LOG_BYTES_MAX;
use tokio_util::sync::CancellationToken;

const PERIOD: Duration = Duration::from_secs(30);

pub async fn keep_short(run_dir: PathBuf, stop: CancellationToken) {
    while stop.run_until_cancelled(tokio::time::sleep(PERIOD)).await.is_some() {
        for path in rswarm_edge::logs(&run_dir).into_iter().chain([Layout::new(&run_dir).log()]) {
            if fs::metadata(&path).is_ok_and(|log| log.len() > LOG_BYTES_MAX)
                && let Err(error) = rotate(&path)
            {
                tracing::warn!(%error, path = %path.display(), "cannot rotate a log");
            }
        }
    }
}

/// Copies the end of a log to `NAME.log.1`, and empties the log, even if the copy does not fit. A rename would not do,
/// because the edge has no right to open a new file.
fn rotate(path: &Path) -> io::Result<()> {
    let mut log = File::options().read(true).write(true).open(path)?;
    log.seek(SeekFrom::Start(log.metadata()?.len().saturating_sub(LOG_BYTES_MAX)))?;
    let older = path.with_extension("log.1");
    let older = File::options().write(true).create(true).truncate(true).mode(rswarm_files::PRIVATE).open(older);
    let copied = older.and_then(|mut older| io::copy(&mut log, &mut older));
    copied.and(log.set_len(0))
}

#[cfg(test)]
mod tests {
    use std::io::Write as _;

    use super::*;

    #[tokio::test(start_paused = true)]
    async fn a_long_log_is_rotated_while_its_process_keeps_it_open() {
        let dir = tempfile::tempdir().unwrap();
        let path = dir.path().join("netd/netd.log");
        fs::create_dir(dir.path().join("netd")).unwrap();
        let mut log = File::options().create(true).append(true).open(&path).unwrap();
        log.set_len(3 * LOG_BYTES_MAX).unwrap();
        log.write_all(b"old").unwrap();
        tokio::time::timeout(3 * PERIOD, keep_short(dir.path().into(), CancellationToken::new())).await.unwrap_err();
        log.write_all(b"new").unwrap();
        let older = fs::read(path.with_extension("log.1")).unwrap();
        assert!(older.ends_with(b"old") && older.len() as u64 == LOG_BYTES_MAX);
        assert_eq!(fs::read(path).unwrap(), b"new");
    }
}
