//! Connects openraft to the [`StateMachine`].

use std::io;
use std::panic::{AssertUnwindSafe, catch_unwind};
use std::sync::{Arc, Mutex, MutexGuard, PoisonError};

use bytes::Bytes;
use futures::{Stream, TryStreamExt};
use openraft::storage::{EntryResponder, RaftStateMachine, Snapshot};
use openraft::{AsyncRuntime, EntryPayload, OptionalSend, RaftSnapshotBuilder};
use tokio::sync::Notify;

use crate::Runtime;
use crate::limits::SNAPSHOT_AFTER_BYTES;
use crate::log::WriterMode;
use crate::machine::{Halt, SnapshotSource, StateMachine};
use crate::snapshot::{SnapshotFile, SnapshotStore};
use crate::types::{
    Answer, Committed, EngineMembership, Entry, LogId, SnapshotMeta, StoredMembership, TypeConfig, membership, position,
};

/// The file to which a snapshot of openraft refers.
pub(crate) enum SnapshotData {
    /// The member's current snapshot.
    Kept(Arc<SnapshotFile>),
    /// A snapshot that has just arrived, and becomes the current one when it is installed.
    Fresh(Box<SnapshotFile>),
}

pub(crate) type EngineSnapshot = Snapshot<Committed, EngineMembership, SnapshotData>;

/// The reason why the state machine has stopped, if it has.
pub(crate) type Halted = Arc<Mutex<Option<String>>>;

/// Applies entries in order, and takes and installs snapshots.
pub(crate) struct Applier {
    machine: Mutex<Box<dyn StateMachine>>,
    applied: Option<LogId>,
    membership: StoredMembership,
    snapshots: Arc<SnapshotStore>,
    mode: WriterMode,
    halted: Halted,
    /// Size of the commands that were applied since the last snapshot, in bytes.
    logged_bytes: u64,
    snapshot_due: Arc<Notify>,
}

impl Applier {
    pub fn new(machine: Box<dyn StateMachine>, snapshots: Arc<SnapshotStore>, mode: WriterMode) -> Self {
        Self {
            machine: Mutex::new(machine),
            applied: None,
            membership: StoredMembership::default(),
            snapshots,
            mode,
            halted: Halted::default(),
            logged_bytes: 0,
            snapshot_due: Arc::default(),
        }
    }

    /// Returns a shared value that contains the reason once the state machine has stopped.
    pub fn halted(&self) -> Halted {
        Arc::clone(&self.halted)
    }

    /// Returns a signal that the log has grown so large that a snapshot should replace it. The engine itself only
    /// counts entries.
    pub fn snapshot_due(&self) -> Arc<Notify> {
        Arc::clone(&self.snapshot_due)
    }

    /// Counts an applied command. Each one repeats the signal, because the engine ignores it during another snapshot.
    fn count(&mut self, bytes: usize) {
        self.logged_bytes += bytes as u64;
        if self.logged_bytes >= SNAPSHOT_AFTER_BYTES
            && self.snapshots.current().is_none_or(|file| self.logged_bytes >= file.id.bytes / 2)
        {
            self.snapshot_due.notify_one();
        }
    }

    fn machine(&self) -> MutexGuard<'_, Box<dyn StateMachine>> {
        // Ignore poisoning: after a panic, the member stops, so a partly changed state is never used.
        self.machine.lock().unwrap_or_else(PoisonError::into_inner)
    }

    /// Applies one entry, and returns the answer for its proposer.
    fn apply_entry(&mut self, entry: &Entry) -> io::Result<Bytes> {
        let at = position(&entry.log_id);
        let answer = self.guarded(at, |machine| match &entry.payload {
            EntryPayload::Blank => {
                machine.applied_blank(at);
                Ok(Bytes::new())
            }
            EntryPayload::Normal(command) => machine.apply(at, &command.0),
            EntryPayload::Membership(changed) => {
                machine.applied_membership(at, &membership(changed));
                Ok(Bytes::new())
            }
        })?;
        if let EntryPayload::Membership(changed) = &entry.payload {
            self.membership = StoredMembership::new(Some(entry.log_id), changed.clone());
        }
        if let EntryPayload::Normal(command) = &entry.payload {
            self.count(command.0.len());
        }
        self.applied = Some(entry.log_id);
        Ok(answer)
    }

    /// Runs a function of the state machine. If it fails or panics, this member stops for good.
    fn guarded<T>(
        &self,
        at: crate::member::LogPosition,
        run: impl FnOnce(&mut dyn StateMachine) -> Result<T, Halt>,
    ) -> io::Result<T> {
        let mut machine = self.machine();
        let halt = match catch_unwind(AssertUnwindSafe(|| run(machine.as_mut()))) {
            Ok(Ok(done)) => return Ok(done),
            Ok(Err(Halt(reason))) => reason,
            Err(panic) => match (panic.downcast_ref::<&str>(), panic.downcast_ref::<String>()) {
                (Some(text), _) => format!("the state machine panicked: {text}"),
                (_, Some(text)) => format!("the state machine panicked: {text}"),
                _ => "the state machine panicked".to_owned(),
            },
        };
        let text = format!("cannot apply log entry {at}: {halt}");
        tracing::error!(reason = %text, "the replicated state is invalid; stopping this manager");
        self.halted.lock().unwrap_or_else(PoisonError::into_inner).get_or_insert_with(|| text.clone());
        Err(io::Error::other(text))
    }
}

impl RaftStateMachine<TypeConfig> for Applier {
    type SnapshotData = SnapshotData;
    type SnapshotBuilder = Builder;

    async fn applied_state(&mut self) -> io::Result<(Option<LogId>, StoredMembership)> {
        Ok((self.applied, self.membership.clone()))
    }

    async fn apply<S>(&mut self, mut entries: S) -> io::Result<()>
    where
        S: Stream<Item = io::Result<EntryResponder<TypeConfig>>> + Unpin + OptionalSend,
    {
        while let Some((entry, responder)) = entries.try_next().await? {
            let answer = self.apply_entry(&entry)?;
            if let Some(responder) = responder {
                responder.send(Answer(answer));
            }
        }
        Ok(())
    }

    async fn get_snapshot_builder(&mut self) -> Builder {
        self.logged_bytes = 0;
        Builder {
            meta: SnapshotMeta { last_log_id: self.applied, last_membership: self.membership.clone() },
            source: Mutex::new(Some(self.machine().snapshot())),
            snapshots: Arc::clone(&self.snapshots),
            mode: self.mode,
        }
    }

    async fn install_snapshot(&mut self, meta: &SnapshotMeta, snapshot: SnapshotData) -> io::Result<()> {
        let current = self.snapshots.current();
        let file = match snapshot {
            SnapshotData::Fresh(file) => self.snapshots.adopt(*file)?,
            SnapshotData::Kept(file) if current.is_some_and(|current| Arc::ptr_eq(&current, &file)) => file,
            SnapshotData::Kept(file) => self.snapshots.build(meta.clone(), Box::new(Copy(file)))?,
        };
        let at = meta.last_log_id.as_ref().map(position).unwrap_or_default();
        let members = membership(meta.last_membership.membership());
        let restore = |machine: &mut dyn StateMachine| {
            let restored = machine.restore(at, &members, &mut file.reader());
            restored.map_err(|error| Halt(format!("cannot restore snapshot {}: {error}", file.name())))
        };
        self.guarded(at, restore)?;
        self.logged_bytes = 0;
        self.applied = meta.last_log_id;
        self.membership = meta.last_membership.clone();
        Ok(())
    }

    async fn get_current_snapshot(&mut self) -> io::Result<Option<EngineSnapshot>> {
        Ok(self.snapshots.current().map(in_engine))
    }
}

fn in_engine(file: Arc<SnapshotFile>) -> EngineSnapshot {
    Snapshot { meta: file.meta.clone(), snapshot: SnapshotData::Kept(file) }
}

/// Copies one snapshot file to another.
struct Copy(Arc<SnapshotFile>);

impl SnapshotSource for Copy {
    fn write(self: Box<Self>, out: &mut dyn io::Write) -> io::Result<()> {
        io::copy(&mut self.0.reader(), out).map(drop)
    }
}

/// A view of the state that will be written to a snapshot file.
pub(crate) struct Builder {
    meta: SnapshotMeta,
    source: Mutex<Option<Box<dyn SnapshotSource>>>,
    snapshots: Arc<SnapshotStore>,
    mode: WriterMode,
}

impl RaftSnapshotBuilder<TypeConfig> for Builder {
    type SnapshotData = SnapshotData;

    async fn build_snapshot(&mut self) -> io::Result<EngineSnapshot> {
        let source = self.source.lock().unwrap_or_else(PoisonError::into_inner).take();
        let source = source.ok_or_else(|| io::Error::other("this view was already written"))?;
        let (snapshots, meta) = (Arc::clone(&self.snapshots), self.meta.clone());
        let file = blocking(self.mode, move || snapshots.build(meta, source)).await??;
        Ok(in_engine(file))
    }
}

/// Runs work that may wait for the disk: on a separate thread, or directly in the simulator, whose disk never waits.
pub(crate) async fn blocking<T: Send + 'static>(
    mode: WriterMode,
    work: impl FnOnce() -> T + Send + 'static,
) -> io::Result<T> {
    match mode {
        WriterMode::Thread => Runtime::spawn_blocking(work).await,
        WriterMode::Inline => Ok(work()),
    }
}
