//! Starts a raft member, and accepts proposals and reads.

use std::collections::BTreeMap;
use std::pin::Pin;
use std::sync::{Arc, Mutex, MutexGuard, PoisonError};
use std::time::Duration;

use bytes::Bytes;
use futures::future::BoxFuture;
use openraft::async_runtime::watch::WatchReceiver;
use openraft::errors::{ClientWriteError, Fatal, ForwardToLeader, InitializeError, LinearizableReadError, RaftError};
use openraft::type_config::alias::JoinHandleOf;
use openraft::{AsyncRuntime, BasicNode, RaftMetrics, ReadPolicy, ServerState};
use tokio::sync::Semaphore;

use crate::applier::{Applier, Halted, blocking};
use crate::config::{Config, ConfigError};
use crate::crypt::{KeysError, WrapKey};
use crate::limits::{COMMAND_BYTES, MARKER_IDLE_MS, PROPOSALS, SNAPSHOT_RETRY_MS};
use crate::log::{self, LogError, LogStore, WriterMode};
use crate::machine::StateMachine;
use crate::member::{LogPosition, MemberId};
use crate::moved::Moved;
use crate::network::Network;
use crate::pace::Runtime;
use crate::pulse;
use crate::snapshot::{Receiver, SnapshotError, SnapshotStore};
use crate::status::Status;
use crate::transport::Transport;
use crate::types::{Command, TypeConfig, position};

const PANICKED: &str = "the consensus engine panicked; see the daemon's log";

/// A running member of a raft cluster. Clones refer to the same member.
pub struct Raft {
    pub(crate) inner: Arc<Inner>,
}

impl Clone for Raft {
    fn clone(&self) -> Self {
        Self { inner: Arc::clone(&self.inner) }
    }
}

/// The future that starts a member. It is boxed because callers could not see that a generic future is `Send`.
pub type Starting<T> = Pin<Box<dyn Future<Output = Result<T, StartError>> + Send>>;

pub(crate) type Engine = openraft::Raft<TypeConfig, Applier>;

pub(crate) struct Inner {
    pub config: Arc<Config>,
    pub engine: Engine,
    pub receiver: Arc<Mutex<Receiver>>,
    log: LogStore,
    halted: Halted,
    pub moved: Arc<Moved>,
    proposals: Semaphore,
    /// The task that installs the latest snapshot from a leader.
    pub installation: Mutex<Option<JoinHandleOf<TypeConfig, ()>>>,
    /// Background tasks. They stop the engine after a write error, start snapshots of a large log, and send heartbeats.
    /// If the log has no thread of its own, they also write its marker groups.
    tasks: Mutex<Vec<JoinHandleOf<TypeConfig, ()>>>,
}

/// An error that prevents a member from starting.
#[derive(Debug, thiserror::Error)]
pub enum StartError {
    /// The configuration is invalid.
    #[error(transparent)]
    Config(#[from] ConfigError),
    /// The log cannot be opened.
    #[error(transparent)]
    Log(#[from] LogError),
    /// The snapshots cannot be opened.
    #[error(transparent)]
    Snapshot(#[from] SnapshotError),
    /// The engine rejected the stored data.
    #[error("cannot start raft: {0}")]
    Engine(String),
}

/// An error that prevents the creation of a new cluster.
#[derive(Clone, Debug, PartialEq, Eq, thiserror::Error)]
pub enum BootstrapError {
    /// This member already belongs to a cluster.
    #[error("this manager already belongs to a cluster")]
    InUse,
    /// The member has stopped, for this reason.
    #[error("raft has stopped on this manager: {0}")]
    Stopped(String),
}

/// A command that was committed, and applied on this member.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Proposed {
    /// The command's position in the log.
    pub at: LogPosition,
    /// The state machine's answer.
    pub answer: Bytes,
}

/// The reason why a command was not applied, or may not have been applied.
#[derive(Clone, Debug, PartialEq, Eq, thiserror::Error)]
pub enum ProposeError {
    /// This member is not the leader, or currently has no majority. The command was not accepted and will never be
    /// applied. Try again with the leader; a new leader may refuse for a few milliseconds.
    #[error("this manager is not the leader{}", named(.leader.as_ref()))]
    NotLeader {
        /// The current leader's id and address, if known.
        leader: Option<(MemberId, String)>,
    },
    /// The command may or may not be applied, now or later. A retry is only safe if the state machine recognises
    /// repeated commands.
    #[error("the outcome is unknown: {reason}")]
    Uncertain { reason: String },
    /// The command is too large and was not accepted.
    #[error("the command has {bytes} bytes; the maximum is {limit}")]
    TooLarge { bytes: usize, limit: usize },
    /// The member has stopped, and did not accept the command.
    #[error("raft has stopped on this manager: {reason}")]
    Stopped { reason: String },
}

/// An error that prevents a linearizable read on this member.
#[derive(Clone, Debug, PartialEq, Eq, thiserror::Error)]
pub enum ReadError {
    /// This member is not the leader.
    #[error("this manager is not the leader{}", named(.leader.as_ref()))]
    NotLeader {
        /// The current leader's id and address, if known.
        leader: Option<(MemberId, String)>,
    },
    /// No majority confirmed that this member is still the leader.
    #[error("no majority of the managers is reachable")]
    NoQuorum,
    /// The entry was not applied in time.
    #[error("entry {index} was not applied within {within:?}")]
    Late { index: u64, within: Duration },
    /// The member has stopped, for this reason.
    #[error("raft has stopped on this manager: {0}")]
    Stopped(String),
}

fn named(leader: Option<&(MemberId, String)>) -> String {
    leader.map_or_else(String::new, |(id, address)| format!("; the leader is member {id} at {address}"))
}

/// Returns the leader to which openraft forwards a request.
pub(crate) fn leader(forward: ForwardToLeader<TypeConfig>) -> Option<(MemberId, String)> {
    forward.leader_id.map(|id| (MemberId(id), forward.leader_node.map(|node| node.addr).unwrap_or_default()))
}

impl Raft {
    /// Starts a member, with the state that it recovers from its disk. A member with an empty disk waits until it is
    /// bootstrapped, or added by a leader.
    ///
    /// Inside [`crate::seeded`], the member's random numbers come from the seed.
    ///
    /// # Errors
    /// Returns an error if the configuration is invalid, or if the stored data is damaged.
    pub fn start(config: Config, transport: Arc<dyn Transport>, machine: impl StateMachine) -> Starting<Self> {
        Self::start_boxed(config, transport, Box::new(machine))
    }

    pub(crate) fn start_boxed(
        config: Config,
        transport: Arc<dyn Transport>,
        machine: Box<dyn StateMachine>,
    ) -> BoxFuture<'static, Result<Self, StartError>> {
        Box::pin(async move {
            let settings = config.engine()?;
            let (disk, mode) = (Arc::clone(&config.disk), config.writer);
            let (identity, wrap) = (config.identity(), config.wrap.clone());
            let opened = blocking(mode, move || {
                let opened = log::open(&disk, identity, wrap.as_ref())?;
                let snapshots = SnapshotStore::open(&disk, Arc::clone(&opened.keys))?;
                snapshots.check_reaches(opened.index.purged.as_ref().map(position))?;
                Ok::<_, StartError>((opened, Arc::new(snapshots)))
            });
            let (opened, snapshots) = opened.await.map_err(|error| StartError::Log(LogError::Io(error)))??;
            let log = LogStore::start(opened, mode).map_err(|error| StartError::Log(LogError::Io(error)))?;

            let config = Arc::new(config);
            let applier = Applier::new(machine, Arc::clone(&snapshots), mode);
            let (halted, snapshot_due) = (applier.halted(), applier.snapshot_due());
            let moved = Arc::new(Moved::default());
            let network = Network { config: Arc::clone(&config), transport, moved: Arc::clone(&moved) };
            let engine = Engine::new(config.member.0, settings, network, log.clone(), applier).await;
            let engine = engine
                .map_err(|error| StartError::Engine(failure(&halted, &log).unwrap_or_else(|| error.to_string())))?;

            let mut failed = log.failed();
            let stops = engine.clone();
            let mut tasks = vec![Runtime::spawn(async move {
                let has_failed = loop {
                    tokio::select! {
                        biased;
                        ended = &mut failed => break ended.is_ok(),
                        () = snapshot_due.notified() => {
                            // An error means that the engine has stopped.
                            let _ = stops.trigger().snapshot().await;
                        }
                    }
                };
                if has_failed {
                    // Without its disk, this member must neither vote nor acknowledge entries. Its peers elect another
                    // leader.
                    let _ = stops.shutdown().await;
                }
            })];
            let (beats, why) = (engine.clone(), Arc::clone(&halted));
            tasks.push(Runtime::spawn(async move {
                pulse::keep(beats.clone()).await;
                note_end(&beats, &why);
            }));
            if mode == WriterMode::Inline {
                let (marks, engine) = (log.clone(), engine.clone());
                tasks.push(Runtime::spawn(async move {
                    while engine.metrics().borrow_watched().running_state.is_ok() {
                        Runtime::sleep(Duration::from_millis(MARKER_IDLE_MS)).await;
                        marks.mark();
                    }
                }));
            }
            let inner = Inner {
                config,
                engine,
                receiver: Arc::new(Mutex::new(Receiver::new(snapshots))),
                log,
                halted,
                moved,
                proposals: Semaphore::new(PROPOSALS),
                installation: Mutex::new(None),
                tasks: Mutex::new(tasks),
            };
            Ok(Self { inner: Arc::new(inner) })
        })
    }

    pub fn member(&self) -> MemberId {
        self.inner.config.member
    }

    /// Creates a cluster with this member as its only voter. Other members reach it at `address`.
    ///
    /// # Errors
    /// Returns an error if the member already belongs to a cluster, or has stopped.
    pub fn bootstrap(&self, address: String) -> BoxFuture<'_, Result<(), BootstrapError>> {
        Box::pin(async move {
            let members = BTreeMap::from([(self.inner.config.member.0, BasicNode { addr: address })]);
            match self.inner.engine.initialize(members).await {
                Ok(()) => Ok(()),
                Err(RaftError::APIError(InitializeError::NotAllowed(_) | InitializeError::NotInMembers(_))) => {
                    Err(BootstrapError::InUse)
                }
                Err(RaftError::APIError(InitializeError::InvalidMembership(error))) => {
                    unreachable!("one voter with an address is a valid membership: {error}")
                }
                Err(RaftError::Fatal(fatal)) => Err(BootstrapError::Stopped(self.reason(&fatal))),
            }
        })
    }

    /// Proposes a command, and waits until it is committed and applied on this member.
    ///
    /// # Errors
    /// See [`ProposeError`]. After any error except `Uncertain`, the command has no effect.
    ///
    /// # Cancel safety
    /// If the future is dropped, the command may or may not be applied.
    pub fn propose(&self, command: Bytes) -> BoxFuture<'_, Result<Proposed, ProposeError>> {
        Box::pin(async move {
            if command.len() > COMMAND_BYTES {
                return Err(ProposeError::TooLarge { bytes: command.len(), limit: COMMAND_BYTES });
            }
            let permit = self.inner.proposals.acquire().await;
            let _permit = permit.map_err(|_| ProposeError::Stopped { reason: "it was shut down".to_owned() })?;
            if let Some(reason) = self.stopped() {
                return Err(ProposeError::Stopped { reason });
            }
            match self.inner.engine.client_write(Command(command)).await {
                Ok(done) => Ok(Proposed { at: position(&done.log_id), answer: done.data.0 }),
                Err(RaftError::APIError(ClientWriteError::ForwardToLeader(forward))) => {
                    Err(ProposeError::NotLeader { leader: leader(forward) })
                }
                Err(RaftError::APIError(ClientWriteError::LogEntryDiscarded(_))) => Err(ProposeError::Uncertain {
                    reason: "another manager became the leader before the command was committed".to_owned(),
                }),
                Err(RaftError::APIError(error)) => Err(ProposeError::Uncertain { reason: error.to_string() }),
                Err(RaftError::Fatal(fatal)) => Err(ProposeError::Uncertain { reason: self.reason(&fatal) }),
            }
        })
    }

    /// Confirms with a majority that this member is the leader (ReadIndex). Returns the entry that a linearizable read
    /// must include. Any member can serve the read after [`Self::wait_applied`] for this entry.
    ///
    /// # Errors
    /// Returns an error if this member is not the leader, or cannot confirm that it is.
    pub fn read_index(&self) -> BoxFuture<'_, Result<LogPosition, ReadError>> {
        Box::pin(async move {
            match self.inner.engine.get_read_linearizer(ReadPolicy::ReadIndex).await {
                Ok(linearizer) => Ok(position(linearizer.read_log_id().log_id())),
                Err(RaftError::APIError(LinearizableReadError::ForwardToLeader(forward))) => {
                    Err(ReadError::NotLeader { leader: leader(forward) })
                }
                Err(RaftError::APIError(LinearizableReadError::QuorumNotEnough(_))) => Err(ReadError::NoQuorum),
                Err(RaftError::Fatal(fatal)) => Err(ReadError::Stopped(self.reason(&fatal))),
            }
        })
    }

    /// Waits until the entry at `index` is applied on this member.
    ///
    /// # Errors
    /// Returns an error if this takes longer than `within`, or if the member stops.
    pub fn wait_applied(&self, index: u64, within: Duration) -> BoxFuture<'_, Result<(), ReadError>> {
        Box::pin(async move {
            let mut watch = self.watch();
            let applied = watch.until(|status| status.applied.is_some_and(|applied| applied.index >= index));
            match Runtime::timeout(within, applied).await {
                Ok(Some(_)) => Ok(()),
                Ok(None) => Err(ReadError::Stopped(self.stopped().unwrap_or_default())),
                Err(_) => Err(ReadError::Late { index, within }),
            }
        })
    }

    /// Takes a snapshot of everything applied so far, and waits until it is durable.
    ///
    /// # Errors
    /// Returns an error if nothing is applied yet, if this takes longer than `within`, or if the member stops.
    pub fn snapshot_now(&self, within: Duration) -> BoxFuture<'_, Result<LogPosition, ReadError>> {
        Box::pin(async move {
            let index = self.status().applied.map_or(0, |applied| applied.index);
            let reached = |status: &Status| status.snapshot.filter(|snapshot| snapshot.index >= index);
            let taking = async {
                loop {
                    // The engine ignores the request while it takes another snapshot. That one may lack the last
                    // entries, so ask again.
                    if let Err(fatal) = self.inner.engine.trigger().snapshot().await {
                        return Err(ReadError::Stopped(self.reason(&fatal)));
                    }
                    let mut watch = self.watch();
                    let pause = Duration::from_millis(SNAPSHOT_RETRY_MS);
                    match Runtime::timeout(pause, watch.until(|status| reached(status).is_some())).await {
                        Ok(Some(status)) => return reached(&status).ok_or(ReadError::Late { index, within }),
                        Ok(None) => return Err(ReadError::Stopped(self.stopped().unwrap_or_default())),
                        Err(_) => {}
                    }
                }
            };
            Runtime::timeout(within, taking).await.unwrap_or(Err(ReadError::Late { index, within }))
        })
    }

    /// Encrypts the data keys on disk with `wrap`, or stores them unencrypted if it is `None`. The change is durable
    /// when this returns.
    ///
    /// Returns `true` if the data keys were unencrypted until now. In this case, a new data key encrypts everything
    /// written from now on. Older data stays readable until the next snapshots replace it.
    ///
    /// # Errors
    /// Returns an error if the keys cannot be written. The old keys then stay in use.
    pub fn wrap_keys(&self, wrap: Option<WrapKey>) -> BoxFuture<'static, Result<bool, KeysError>> {
        let (disk, keys) = (Arc::clone(&self.inner.config.disk), self.inner.log.keys());
        let stored = blocking(self.inner.config.writer, move || keys.store(disk.as_ref(), wrap.as_ref()));
        Box::pin(async move { stored.await.map_err(KeysError::Io)? })
    }

    /// Stops the member. When this returns, it no longer votes or acknowledges entries, and all requested writes are
    /// durable.
    pub fn shutdown(&self) -> BoxFuture<'_, ()> {
        Box::pin(async move {
            self.inner.proposals.close();
            // An error means that the engine panicked, so it has stopped too.
            let _ = self.inner.engine.shutdown().await;
            let log = self.inner.log.clone();
            if let Err(error) = blocking(self.inner.config.writer, move || log.close()).await {
                tracing::warn!(error = %error, "cannot close the raft log");
            }
            let mut tasks = std::mem::take(&mut *lock(&self.inner.tasks));
            tasks.extend(lock(&self.inner.installation).take());
            for task in tasks {
                // The tasks end with the engine and the log. Their results do not matter.
                let _ = task.await;
            }
        })
    }

    /// Returns why the member has stopped; `None` if it is running.
    pub(crate) fn stopped(&self) -> Option<String> {
        let metrics = self.inner.engine.metrics();
        self.stopped_by(&metrics.borrow_watched())
    }

    /// Returns why the member has stopped, according to these metrics.
    pub(crate) fn stopped_by(&self, metrics: &RaftMetrics<TypeConfig>) -> Option<String> {
        let ended = metrics.running_state.as_ref().err();
        let is_shut = ended.is_some() || metrics.state == ServerState::Shutdown;
        self.fatal(ended).or_else(|| is_shut.then(|| "it was shut down".to_owned()))
    }

    /// Returns the reason why the engine has stopped.
    pub(crate) fn reason(&self, fatal: &Fatal<TypeConfig>) -> String {
        self.fatal(Some(fatal)).unwrap_or_else(|| fatal.to_string())
    }

    /// Returns the error that stopped the member. A normal shutdown is not an error.
    pub(crate) fn fatal(&self, ended: Option<&Fatal<TypeConfig>>) -> Option<String> {
        let known = failure(&self.inner.halted, &self.inner.log);
        known.or_else(|| match ended? {
            // The engine also stops without an error when the task of its state machine has panicked.
            Fatal::Stopped => (!self.inner.proposals.is_closed()).then(|| PANICKED.to_owned()),
            fatal => Some(fatal.to_string()),
        })
    }

    /// Records that the engine has ended.
    pub(crate) fn has_ended(&self) {
        note_end(&self.inner.engine, &self.inner.halted);
    }
}

/// Locks a mutex, even if another thread panicked while it held the lock. The values stay valid in this case.
pub(crate) fn lock<T>(mutex: &Mutex<T>) -> MutexGuard<'_, T> {
    mutex.lock().unwrap_or_else(PoisonError::into_inner)
}

/// Records a failure if the engine ended without giving a reason, because it then panicked.
fn note_end(engine: &Engine, halted: &Halted) {
    if engine.metrics().borrow_watched().running_state.is_ok() {
        lock(halted).get_or_insert_with(|| PANICKED.to_owned());
    }
}

/// Returns the error of the log or the state machine. It says more than the engine's own error.
fn failure(halted: &Halted, log: &LogStore) -> Option<String> {
    log.failure().or_else(|| lock(halted).clone())
}
