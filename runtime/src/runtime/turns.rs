//! Locks by path. A thread that hangs on a dead file server delays only the threads that need the same paths.

use std::collections::BTreeSet;
use std::io::{self, ErrorKind};
use std::path::PathBuf;
use std::sync::{Condvar, Mutex, PoisonError};
use std::time::Duration;

use super::lock;

/// Maximum time to wait for another thread, which may be deleting a large layer.
const TURN_WAIT: Duration = Duration::from_secs(120);

/// The locked paths. They are only names, and need not exist.
#[derive(Default)]
pub(super) struct Turns {
    taken: Mutex<BTreeSet<PathBuf>>,
    released: Condvar,
}

/// Unlocks its paths when it is dropped.
pub(super) struct Turn<'a> {
    turns: &'a Turns,
    paths: BTreeSet<PathBuf>,
}

impl Turns {
    /// Locks all these paths at once.
    pub fn take(&self, paths: impl IntoIterator<Item = PathBuf>) -> io::Result<Turn<'_>> {
        self.take_within(TURN_WAIT, paths.into_iter().collect())
    }

    fn take_within(&self, limit: Duration, paths: BTreeSet<PathBuf>) -> io::Result<Turn<'_>> {
        let waited = self.released.wait_timeout_while(lock(&self.taken), limit, |taken| !taken.is_disjoint(&paths));
        let (mut taken, _) = waited.unwrap_or_else(PoisonError::into_inner);
        if let Some(path) = taken.intersection(&paths).next() {
            let text = format!("earlier work on {} has not ended; check that its disks respond", path.display());
            return Err(io::Error::new(ErrorKind::TimedOut, text));
        }
        taken.extend(paths.iter().cloned());
        Ok(Turn { turns: self, paths })
    }
}

impl Drop for Turn<'_> {
    fn drop(&mut self) {
        lock(&self.turns.taken).retain(|path| !self.paths.contains(path));
        self.turns.released.notify_all();
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_turn_that_hangs_delays_only_its_own_paths() {
        let turns = Turns::default();
        let take = |paths: &[&str]| turns.take_within(Duration::ZERO, paths.iter().map(PathBuf::from).collect());
        let hanging = take(&["/nfs/app.db"]).unwrap();
        assert!(take(&["/srv/app.db", "/nfs/app.db"]).is_err());
        assert!(take(&["/srv/app.db"]).is_ok());
        drop(hanging);
        assert!(take(&["/nfs/app.db"]).is_ok());
    }
}
