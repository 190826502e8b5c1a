//! Stores what a worker needs after a restart: its orders, the position in the cluster's history, and its reports.
//!
//! Registry credentials, secrets and configs are never written. A damaged ledger is moved aside. The managers then send
//! everything again, and until then nothing is started or stopped.

use std::fs::{self, File, Permissions};
use std::io::{self, Write as _};
use std::os::unix::fs::PermissionsExt as _;
use std::path::{Path, PathBuf};

use ipnet::Ipv4Net;
use rswarm_api::Encoded as _;
use rswarm_api::Wire as _;
use rswarm_types::assignment::{Assignments, LogId};
use rswarm_types::errors::chain;
use rswarm_types::task::TaskStatus;
use rswarm_types::{ClusterId, TaskId};
use rustix::fs::{CWD, RenameFlags, renameat_with};

use crate::local::durable::{make_private, shortage_in};

mod flush;
mod folder;
mod memory;
mod orders;

pub use memory::MemoryLedger;

use flush::unlock_abandoned;
use folder::Folder;
use orders::{without_credentials, without_payloads};

/// The disk counts as full if it has no space for this many bytes. sled writes less than this when it opens the ledger.
const PROBE_BYTES: usize = 1 << 20;

/// The ledger cannot be used.
#[derive(Debug, thiserror::Error)]
pub enum LedgerError {
    #[error("cannot move the damaged ledger {path} aside", path = path.display())]
    Aside { path: PathBuf, source: io::Error },
    #[error("cannot create the ledger {path}: {reason}", path = path.display())]
    Make { path: PathBuf, reason: String },
    #[error("cannot open the ledger {path}: {reason}", path = path.display())]
    Open { path: PathBuf, reason: String },
    #[error("the ledger {path} is still open in another worker", path = path.display())]
    Locked { path: PathBuf },
}

/// Location of a ledger.
#[derive(Clone, Debug)]
pub enum LedgerPlace {
    Folder {
        path: PathBuf,
        /// Folder on another disk, which is used while the first disk is full.
        spare: PathBuf,
    },
    /// The simulator's ledger.
    Memory(MemoryLedger),
}

impl LedgerPlace {
    /// Removes the ledger, if it exists.
    ///
    /// # Errors
    ///
    /// If it cannot be removed.
    pub async fn remove(&self) -> io::Result<()> {
        match self {
            Self::Folder { path, .. } => match tokio::fs::remove_dir_all(path).await {
                Err(error) if error.kind() == io::ErrorKind::NotFound => Ok(()),
                done => done.map_err(|error| io::Error::new(error.kind(), format!("{}: {error}", path.display()))),
            },
            Self::Memory(memory) => {
                memory.clear();
                Ok(())
            }
        }
    }
}

/// Persistent memory of a worker.
#[derive(Debug)]
pub enum Ledger {
    Folder(Box<Folder>),
    /// The disk refused a write. After that, sled accepts nothing more, so the ledger is recreated in this folder when
    /// the disk has space again.
    Refused(PathBuf),
    Memory(MemoryLedger),
}

/// Content of the ledger.
#[derive(Debug, Default, PartialEq, Eq)]
pub struct Remembered {
    pub orders: Option<Assignments>,
    pub statuses: Vec<(TaskId, TaskStatus)>,
    pub gateway: Option<Ipv4Net>,
}

impl Remembered {
    fn orders_bytes(&self) -> usize {
        self.orders.as_ref().map_or(0, |orders| without_payloads(orders).to_pb().size())
    }
}

impl Ledger {
    /// Returns the simulator's ledger and its content.
    pub fn in_memory(memory: MemoryLedger) -> (Self, Remembered) {
        let remembered = memory.read();
        (Self::Memory(memory), remembered)
    }

    /// Opens or creates the ledger in a folder. If the disk is full, the ledger is read from a copy in `spare`, which
    /// is on another disk. This call blocks.
    ///
    /// # Errors
    ///
    /// If nothing can be written to the folder, or if the ledger is still open.
    pub fn open(path: &Path, spare: &Path) -> Result<(Self, Remembered), LedgerError> {
        // Earlier releases let other users read a damaged ledger.
        let _ = fs::set_permissions(aside(path), Permissions::from_mode(0o700));
        remove_rebuilt(path);
        Ok(match open_or_replace(path)? {
            Some((folder, remembered)) => (Self::Folder(Box::new(folder)), remembered),
            None => {
                tracing::error!(ledger = %path.display(), "the disk is full; the ledger is read-only until there is space");
                (Self::Refused(path.to_owned()), read_copy(path, spare).unwrap_or_default())
            }
        })
    }

    /// Stores orders without registry credentials, secrets and configs. [`Ledger::flush`] writes them to disk.
    pub fn put_orders(&mut self, orders: &Assignments) {
        match self {
            Self::Folder(folder) => folder.changes().orders = Some(orders.clone()),
            Self::Refused(_) => {}
            Self::Memory(memory) => {
                memory
                    .put_orders(Assignments { tasks: without_credentials(&orders.tasks), ..without_payloads(orders) });
            }
        }
    }

    /// Stores the latest status of a task.
    pub fn put_status(&mut self, task: TaskId, status: &TaskStatus) {
        match self {
            Self::Folder(folder) => drop(folder.changes().statuses.insert(task, Some(status.clone()))),
            Self::Refused(_) => {}
            Self::Memory(memory) => memory.put_status(task, status.clone()),
        }
    }

    /// Removes a task.
    pub fn forget(&mut self, task: TaskId) {
        match self {
            Self::Folder(folder) => drop(folder.changes().statuses.insert(task, None)),
            Self::Refused(_) => {}
            Self::Memory(memory) => memory.forget(task),
        }
    }

    /// Stores the subnet of the containers' gateway.
    pub fn put_gateway(&mut self, gateway: Ipv4Net) {
        match self {
            Self::Folder(folder) => folder.changes().gateway = Some(gateway),
            Self::Refused(_) => {}
            Self::Memory(memory) => memory.put_gateway(gateway),
        }
    }

    /// Waits until all changes are on disk, or the disk has refused them.
    ///
    /// # Cancel safety
    ///
    /// [`Ledger::flush_in_time`] writes the remaining changes.
    pub async fn flush(&mut self) {
        match self {
            Self::Folder(folder) => {
                let flushed = folder.flush().await;
                self.check(flushed);
            }
            Self::Refused(_) => {}
            Self::Memory(memory) => memory.flush(),
        }
    }

    /// Waits until changes are due, flushes them, and returns. Without changes, it never returns.
    ///
    /// # Cancel safety
    ///
    /// The next call continues.
    pub async fn flush_in_time(&mut self) {
        let Self::Folder(folder) = self else { return std::future::pending().await };
        let flushed = folder.flush_in_time().await;
        self.check(flushed);
    }

    fn check(&mut self, written: sled::Result<()>) {
        if let Self::Folder(folder) = self
            && let Err(error) = written
        {
            tracing::error!(%error, "cannot write the ledger; retrying");
            *self = Self::Refused(std::mem::take(&mut folder.path));
        }
    }

    /// Returns whether the disk has refused a write.
    pub fn is_refused(&self) -> bool {
        matches!(self, Self::Refused(_))
    }

    /// Returns whether the ledger must be recreated with [`Ledger::mend`].
    pub fn needs_mending(&self) -> bool {
        self.is_refused() || matches!(self, Self::Folder(folder) if folder.is_bloated)
    }

    /// Writes a new ledger beside a bloated one, and swaps their folders. A crash leaves one of them complete.
    async fn rebuild(&mut self, path: &Path, known: &Remembered) -> io::Result<()> {
        let new = rebuilt(path);
        probe(path, 2 * known.orders_bytes())?;
        let (mut folder, _) = Folder::open(&new).map_err(io::Error::other)?;
        folder.replace(known).await?;
        drop(folder);
        sync_tree(&new)?;
        self.flush().await;
        // sled finds its large values by their paths, so neither database may be open during the swap.
        *self = Self::Refused(path.to_owned());
        renameat_with(CWD, &new, CWD, path, RenameFlags::EXCHANGE)?;
        rswarm_files::sync_parent(path)?;
        *self = Self::Folder(Box::new(Folder::open(path).map_err(io::Error::other)?.0));
        Ok(())
    }

    /// Recreates the ledger with this content, if the disk has space again. This call blocks.
    pub async fn mend(&mut self, known: &Remembered) {
        if let Self::Folder(folder) = self
            && std::mem::take(&mut folder.is_bloated)
        {
            let path = folder.path.clone();
            if let Err(error) = self.rebuild(&path, known).await {
                tracing::warn!(%error, "cannot shrink the ledger; retrying later");
            }
            remove_rebuilt(&path);
        }
        let Self::Refused(path) = self else { return };
        // A failed write of large orders costs memory for good, so first check that they and their changes fit.
        if let Err(error) = probe(path, 2 * known.orders_bytes()) {
            return tracing::debug!(%error, "still cannot write the ledger");
        }
        let mut folder = match open_or_replace(path) {
            Ok(Some((folder, _))) => folder,
            Ok(None) => return,
            Err(error) => return tracing::warn!(error = chain(&error), "still cannot open the ledger"),
        };
        match folder.replace(known).await {
            Ok(()) => {
                tracing::info!(ledger = %path.display(), "the ledger can be written again");
                *self = Self::Folder(Box::new(folder));
            }
            Err(error) => tracing::debug!(%error, "still cannot write the ledger"),
        }
    }
}

/// Opens the ledger, and replaces a damaged one with an empty one. Returns `None` if the disk is full.
fn open_or_replace(path: &Path) -> Result<Option<(Folder, Remembered)>, LedgerError> {
    let of_host = |error: io::Error| match error.kind() {
        io::ErrorKind::StorageFull | io::ErrorKind::QuotaExceeded => Ok(None),
        _ => Err(LedgerError::Open { path: path.to_owned(), reason: error.to_string() }),
    };
    if let Err(error) = unlock_abandoned(path) {
        return of_host(error);
    }
    let why = match Folder::open(path) {
        Ok(opened) => return Ok(Some(opened)),
        Err(why) => why,
    };
    // sled has no kind of error for this.
    if why.contains("could not acquire lock") {
        return Err(LedgerError::Locked { path: path.to_owned() });
    }
    // The ledger counts as damaged only if the host lacked nothing, and can write another file.
    if let Some(error) = shortage_in(&why).or_else(|| probe(path, 0).err()) {
        return of_host(error);
    }
    let aside = aside(path);
    tracing::error!(ledger = %path.display(), aside = %aside.display(), why, "the ledger is damaged; creating a new one");
    let moved = match fs::remove_dir_all(&aside) {
        Err(error) if error.kind() != io::ErrorKind::NotFound => Err(error),
        _ => fs::rename(path, &aside),
    };
    moved.map_err(|source| LedgerError::Aside { path: path.to_owned(), source })?;
    Folder::open(path).map(Some).map_err(|reason| LedgerError::Make { path: path.to_owned(), reason })
}

/// Returns the place of a damaged ledger.
fn aside(path: &Path) -> PathBuf {
    path.with_extension("damaged")
}

/// Returns the place of a new ledger before the swap, and of the old one after it.
fn rebuilt(path: &Path) -> PathBuf {
    path.with_extension("rebuilt")
}

fn remove_rebuilt(path: &Path) {
    if let Err(error) = fs::remove_dir_all(rebuilt(path))
        && error.kind() != io::ErrorKind::NotFound
    {
        tracing::warn!(%error, "cannot remove an unused copy of the ledger");
    }
}

fn sync_tree(path: &Path) -> io::Result<()> {
    if path.is_dir() {
        fs::read_dir(path)?.try_for_each(|entry| sync_tree(&entry?.path()))?;
    }
    File::open(path)?.sync_all()
}

/// Checks that the disk accepts enough data to open the ledger and add this many bytes.
fn probe(path: &Path, bytes: usize) -> io::Result<()> {
    let probe = path.with_extension("probe");
    let mut file = File::create(&probe)?;
    // Without a name, the file frees its space even if the daemon is killed.
    fs::remove_file(&probe)?;
    file.write_all(&vec![1; PROBE_BYTES + bytes])?;
    // The page cache accepts data even if the disk fails.
    file.sync_all()
}

/// Reads the ledger from a copy, because opening the original would write to its full disk.
fn read_copy(path: &Path, spare: &Path) -> Option<Remembered> {
    let _ = fs::remove_dir_all(spare);
    let read = copy(path, spare).map_err(|error| error.to_string()).and_then(|()| Folder::open(spare));
    let _ = fs::remove_dir_all(spare);
    read.inspect_err(|why| tracing::error!(why, "cannot read the ledger")).ok().map(|(_, remembered)| remembered)
}

fn copy(from: &Path, to: &Path) -> io::Result<()> {
    if !from.is_dir() {
        return fs::copy(from, to).map(drop);
    }
    make_private(to)?;
    fs::read_dir(from)?.try_for_each(|entry| {
        let entry = entry?;
        copy(&entry.path(), &to.join(entry.file_name()))
    })
}

/// Returns whether orders came from a manager. A node without a cluster gives itself empty ones.
pub fn is_of_cluster(orders: &Assignments) -> bool {
    orders.node.cluster != ClusterId::default()
}

/// Returns whether new orders may replace the known ones. The cluster's history never goes back.
pub fn may_follow(known: LogId, next: LogId) -> bool {
    next >= known
}

#[cfg(test)]
mod tests {
    use std::time::Duration;

    use rswarm_types::PayloadId;
    use rswarm_types::assignment::{AssignedPayload, AssignedTask};
    use rswarm_types::payload::Content;
    use rswarm_types::service::RegistryAuth;
    use rswarm_types::task_state::TaskState;

    use super::flush::Flush;
    use super::*;

    fn orders(index: u64) -> Assignments {
        let task = AssignedTask { id: TaskId(7), registry_auth: RegistryAuth("hunter2".into()), ..Default::default() };
        let log_id = LogId { era: 1, term: 2, index };
        let content = Content { bytes: b"hunter2".as_slice().into(), is_template: false };
        let payload = AssignedPayload { id: PayloadId(1), version: index, content };
        Assignments { log_id, tasks: [task].into(), payloads: [payload].into(), ..Default::default() }
    }

    fn open(path: &Path) -> (Ledger, Remembered) {
        Ledger::open(path, &path.with_extension("spare")).unwrap()
    }

    #[tokio::test]
    async fn a_ledger_with_forgotten_values_shrinks_and_keeps_its_content() {
        let dir = tempfile::tempdir().unwrap();
        let path = dir.path().join("ledger");
        let ((mut ledger, _), forgotten) = (open(&path), path.join("blobs/1"));
        File::create(&forgotten).unwrap().set_len(2 * crate::limits::LEDGER_SLACK_BYTES).unwrap();
        ledger.put_orders(&orders(3));
        ledger.flush().await;
        assert!(ledger.needs_mending());
        let (statuses, gateway) = (vec![(TaskId(7), TaskStatus::default())], "10.0.0.0/24".parse().ok());
        ledger.mend(&Remembered { orders: Some(orders(3)), statuses: statuses.clone(), gateway }).await;
        assert!(!ledger.needs_mending() && !forgotten.exists() && !rebuilt(&path).exists());
        ledger.put_orders(&orders(4));
        ledger.flush().await;
        drop(ledger);
        // A crash during the next rebuild leaves this folder.
        fs::create_dir(rebuilt(&path)).unwrap();
        let (_, found) = open(&path);
        assert_eq!((found.orders.unwrap().log_id.index, found.statuses, found.gateway), (4, statuses, gateway));
        assert!(!rebuilt(&path).exists());
    }

    #[tokio::test]
    async fn a_crash_while_the_ledger_opens_does_not_damage_it() {
        let dir = tempfile::tempdir().unwrap();
        let path = dir.path().join("ledger");
        fs::create_dir(&path).unwrap();
        fs::write(path.join("conf"), "segment_size: 1").unwrap();
        {
            let (mut ledger, _) = open(&path);
            ledger.put_orders(&orders(3));
            ledger.flush().await;
        }
        fs::write(path.join("snap.7FFFFFFFFFFFFFFF.generating"), "half of a snapshot").unwrap();
        assert_eq!(open(&path).1.orders.unwrap().log_id, orders(3).log_id);
        assert!(!aside(&path).exists());
    }

    #[tokio::test]
    async fn everything_but_credentials_is_there_after_a_restart() {
        let dir = tempfile::tempdir().unwrap();
        let path = dir.path().join("ledger");
        let status = TaskStatus { state: TaskState::Running, pid: 5, ..Default::default() };
        {
            let (mut ledger, found) = open(&path);
            assert_eq!(found, Remembered::default());
            ledger.put_orders(&orders(3));
            ledger.put_orders(&orders(4));
            ledger.put_status(TaskId(7), &status);
            ledger.put_status(TaskId(8), &status);
            ledger.flush().await;
            ledger.forget(TaskId(8));
            ledger.put_gateway("172.18.0.1/16".parse().unwrap());
            ledger.flush().await;
        }
        for file in walk(&path) {
            let content = fs::read(&file).unwrap();
            assert!(!content.windows(7).any(|w| w == b"hunter2"), "{}", file.display());
        }
        let (_, found) = open(&path);
        let found_orders = found.orders.unwrap();
        assert_eq!(found_orders.log_id, orders(4).log_id);
        assert_eq!(found_orders.tasks.get(TaskId(7)).unwrap().registry_auth, RegistryAuth::default());
        assert_eq!(found.statuses, [(TaskId(7), status)]);
        assert_eq!(found.gateway, Some("172.18.0.1/16".parse().unwrap()));
    }

    fn walk(path: &Path) -> Vec<PathBuf> {
        let mut files = Vec::new();
        for entry in fs::read_dir(path).unwrap() {
            let path = entry.unwrap().path();
            if path.is_dir() { files.extend(walk(&path)) } else { files.push(path) }
        }
        files
    }

    #[test]
    fn a_damaged_ledger_is_moved_aside_and_made_anew() {
        let dir = tempfile::tempdir().unwrap();
        let path = dir.path().join("ledger");
        {
            let (ledger, _) = open(&path);
            let Ledger::Folder(folder) = ledger else { unreachable!() };
            folder.db.insert("orders", &b"\xff\xff no orders"[..]).unwrap();
            folder.db.flush().unwrap();
        }
        let (_, found) = open(&path);
        assert_eq!(found, Remembered::default());
        assert!(dir.path().join("ledger.damaged").is_dir());
    }

    #[tokio::test(start_paused = true)]
    async fn writes_are_flushed_automatically_and_then_the_disk_is_idle() {
        let dir = tempfile::tempdir().unwrap();
        let path = dir.path().join("ledger");
        let (mut ledger, _) = open(&path);
        ledger.put_status(TaskId(7), &TaskStatus { pid: 5, ..Default::default() });
        ledger.flush_in_time().await;
        // Copy the files in the state that a daemon finds after a SIGKILL.
        let left = dir.path().join("left");
        copy(&path, &left).unwrap();
        assert_eq!(open(&left).1.statuses.len(), 1);
        tokio::time::timeout(Duration::from_secs(3_600), ledger.flush_in_time()).await.unwrap_err();
    }

    #[tokio::test(start_paused = true)]
    async fn the_result_of_a_cancelled_flush_is_not_lost() {
        let dir = tempfile::tempdir().unwrap();
        let (mut ledger, _) = open(&dir.path().join("ledger"));
        let Ledger::Folder(folder) = &mut ledger else { unreachable!() };
        let (done, flush) = Flush::pending();
        folder.flushing = Some(flush);
        tokio::time::timeout(Duration::from_secs(1), ledger.flush()).await.unwrap_err();
        done.send(Err(io::Error::from(io::ErrorKind::StorageFull).into())).unwrap();
        tokio::time::timeout(Duration::from_secs(1), ledger.flush_in_time()).await.unwrap();
        assert!(ledger.is_refused());
    }

    /// Returns a ledger that has failed to write large orders, and these orders.
    async fn refusing_large_orders(path: &Path) -> (Ledger, Assignments) {
        let (mut ledger, _) = open(path);
        ledger.put_orders(&orders(3));
        ledger.flush().await;
        let tasks = (0..10_000).map(|id| AssignedTask { id: TaskId(id), ..Default::default() }).collect();
        let large = Assignments { tasks, ..orders(4) };
        // sled writes each large value to a file in this folder.
        fs::remove_dir(path.join("blobs")).unwrap();
        ledger.put_orders(&large);
        ledger.flush().await;
        assert!(ledger.is_refused());
        (ledger, large)
    }

    #[tokio::test]
    async fn a_failed_write_of_large_orders_is_repeated() {
        let dir = tempfile::tempdir().unwrap();
        let path = dir.path().join("ledger");
        let (mut ledger, large) = refusing_large_orders(&path).await;
        ledger.mend(&Remembered { orders: Some(large), ..Remembered::default() }).await;
        assert!(!ledger.is_refused());
        drop(ledger);
        assert_eq!(open(&path).1.orders.unwrap().tasks.len(), 10_000);
    }

    #[tokio::test]
    async fn the_next_worker_finds_the_orders_from_before_a_failed_write() {
        let dir = tempfile::tempdir().unwrap();
        let path = dir.path().join("ledger");
        drop(refusing_large_orders(&path).await);
        assert_eq!(open(&path).1.orders.unwrap().log_id, orders(3).log_id);
    }

    #[tokio::test]
    async fn a_damaged_ledger_is_replaced_when_its_disk_has_space_again() {
        let dir = tempfile::tempdir().unwrap();
        let path = dir.path().join("ledger");
        fs::write(&path, "no folder").unwrap();
        let mut ledger = Ledger::Refused(path.clone());
        ledger.mend(&Remembered { orders: Some(orders(3)), ..Remembered::default() }).await;
        drop(ledger);
        assert_eq!(open(&path).1.orders.unwrap().log_id, orders(3).log_id);
    }

    #[tokio::test(start_paused = true)]
    async fn changes_wait_for_the_running_flush() {
        let dir = tempfile::tempdir().unwrap();
        let (mut folder, _) = Folder::open(&dir.path().join("ledger")).unwrap();
        let (done, flush) = Flush::pending();
        folder.flushing = Some(flush);
        folder.changes().orders = Some(orders(3));
        tokio::time::timeout(Duration::from_secs(1), folder.flush()).await.unwrap_err();
        assert!(folder.db.is_empty());
        done.send(Ok(())).unwrap();
        folder.flush().await.unwrap();
        assert!(!folder.db.is_empty());
    }

    #[tokio::test]
    async fn a_ledger_stays_in_place_while_other_files_fail_too() {
        let dir = tempfile::tempdir().unwrap();
        let path = dir.path().join("ledger");
        fs::write(&path, "cannot be opened").unwrap();
        fs::create_dir(path.with_extension("probe")).unwrap();
        let opened = Ledger::open(&path, &dir.path().join("spare"));
        assert!(matches!(opened, Err(LedgerError::Open { .. })), "{opened:?}");
        Ledger::Refused(path.clone()).mend(&Remembered::default()).await;
        assert!(path.is_file());
    }

    #[test]
    fn a_ledger_that_is_still_open_does_not_count_as_damaged() {
        let dir = tempfile::tempdir().unwrap();
        let path = dir.path().join("ledger");
        let _first = open(&path);
        let second = Ledger::open(&path, &dir.path().join("spare"));
        assert!(matches!(second, Err(LedgerError::Locked { .. })), "{second:?}");
        assert!(!aside(&path).exists());
    }

    #[test]
    fn a_ledger_is_closed_to_other_users_even_if_it_was_open() {
        let dir = tempfile::tempdir().unwrap();
        let folders = ["ledger", "ledger.damaged"].map(|name| dir.path().join(name));
        for folder in &folders {
            fs::create_dir(folder).unwrap();
            fs::set_permissions(folder, Permissions::from_mode(0o755)).unwrap();
        }
        let _ledger = open(&folders[0]);
        for folder in folders {
            assert_eq!(fs::metadata(&folder).unwrap().permissions().mode() & 0o777, 0o700, "{}", folder.display());
        }
    }

    #[test]
    fn a_file_in_place_of_the_ledger_is_moved_aside() {
        let dir = tempfile::tempdir().unwrap();
        let path = dir.path().join("ledger");
        fs::write(&path, "no folder").unwrap();
        assert_eq!(open(&path).1, Remembered::default());
    }

    #[test]
    fn the_log_position_never_goes_backwards() {
        let at = |era, term, index| LogId { era, term, index };
        for (known, next, expected) in [
            (at(1, 1, 5), at(1, 1, 5), true),
            (at(1, 1, 5), at(1, 1, 4), false),
            (at(1, 1, 5), at(1, 2, 4), true),
            (at(1, 2, 5), at(2, 1, 1), true),
            (at(2, 1, 1), at(1, 9, 9), false),
        ] {
            assert_eq!(may_follow(known, next), expected, "{known:?} {next:?}");
        }
    }
}
