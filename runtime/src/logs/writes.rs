//! Wakes the followers of logs when a container writes. All share one inotify instance, because a user gets only 128.

use std::collections::BTreeMap;
use std::io;
use std::mem::MaybeUninit;
use std::os::fd::OwnedFd;
use std::path::Path;
use std::sync::{Arc, LazyLock, Mutex, PoisonError, Weak};

use rustix::fs::inotify::{self, CreateFlags, WatchFlags};
use tokio::sync::Notify;

struct Watcher {
    inotify: OwnedFd,
    /// The followers that wait for each watch, by their addresses.
    waiting: Mutex<BTreeMap<i32, BTreeMap<usize, Weak<Notify>>>>,
}

static WATCHER: LazyLock<Option<Arc<Watcher>>> = LazyLock::new(|| {
    Watcher::start().inspect_err(|error| tracing::warn!(%error, "followers of logs get new lines late")).ok()
});

/// Notifies a follower once, at the next write in a log's folder. A follower also looks by itself, so this may fail.
pub(super) fn notify_of_next(logs: &Path, follower: &Arc<Notify>) {
    let Some(watcher) = &*WATCHER else { return };
    let mut waiting = watcher.waiting.lock().unwrap_or_else(PoisonError::into_inner);
    // A watch for one event costs nothing while its followers are busy, or after they have left.
    let flags = WatchFlags::MODIFY | WatchFlags::CLOSE_WRITE | WatchFlags::ONESHOT;
    if let Ok(watch) = inotify::add_watch(&watcher.inotify, logs, flags) {
        let followers = waiting.entry(watch).or_default();
        if followers.insert(Arc::as_ptr(follower).addr(), Arc::downgrade(follower)).is_none()
            && followers.len().is_power_of_two()
        {
            followers.retain(|_, other| other.strong_count() > 0);
        }
    }
}

impl Watcher {
    fn start() -> io::Result<Arc<Self>> {
        let watcher = Arc::new(Self { inotify: inotify::init(CreateFlags::CLOEXEC)?, waiting: Mutex::default() });
        let own = Arc::clone(&watcher);
        std::thread::Builder::new().name("log-writes".into()).spawn(move || own.run())?;
        Ok(watcher)
    }

    fn run(&self) {
        let mut buffer = [MaybeUninit::uninit(); 4_096];
        let mut events = inotify::Reader::new(&self.inotify, &mut buffer);
        loop {
            let watch = match events.next() {
                Ok(event) => event.wd(),
                Err(rustix::io::Errno::INTR) => continue,
                Err(error) => return tracing::warn!(%error, "followers of logs get new lines late"),
            };
            let followers = self.waiting.lock().unwrap_or_else(PoisonError::into_inner).remove(&watch);
            followers
                .iter()
                .flat_map(BTreeMap::values)
                .filter_map(Weak::upgrade)
                .for_each(|follower| follower.notify_one());
        }
    }
}
