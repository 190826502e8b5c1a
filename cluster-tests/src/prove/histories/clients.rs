//! Clients that read and change keys through all managers, and record every call. A key is a service without tasks, and
//! its value is a label.

use std::path::PathBuf;
use std::sync::atomic::{AtomicU64, Ordering};
use std::sync::{Arc, Mutex, MutexGuard, OnceLock, PoisonError};
use std::time::{Duration, Instant};

use anyhow::{Context as _, Result, bail};
use rswarm_api::status::to_refusal;
use rswarm_api::{Reason, Wire as _, pb};
use rswarm_client::{Attempts, Control, Daemon, reference, socket_channel};
use rswarm_types::Refusal;
use rswarm_types::spec::{ServiceMode, ServiceSpec};
use tokio::runtime::{Builder, Runtime};
use tokio::sync::RwLock;
use tokio::task::JoinSet;
use tokio::time::{sleep, timeout};
use tokio_util::sync::CancellationToken;

use super::check::{Action, Operation, Outcome};
use super::digests;
use crate::sim::dice::Dice;
use rswarm_lab::cluster::BUSYBOX;
use rswarm_lab::{Host, until};

/// Few keys make clients compete. The checker's memory grows with the square of one key's operations.
const KEYS: usize = 8;
const CLIENTS_PER_MANAGER: usize = 2;
const LABEL: &str = "value";
/// Time after which a client gives up an attempt. The manager may still carry it out.
const ATTEMPT: Duration = Duration::from_millis(1_500);
/// Time limit for a condition, or for a series of calls with their retries.
const DEADLINE: Duration = Duration::from_secs(90);
/// Service whose large label fills the log.
const BALLAST: &str = "ballast";
const BALLAST_BYTES: usize = 100_000;

/// Running clients. Dropping them writes the history to a file, also after a panic.
pub struct Clients {
    tasks: JoinSet<()>,
    shared: Arc<Shared>,
    log: PathBuf,
    runtime: Runtime,
}

struct Shared {
    managers: Vec<Daemon>,
    /// Spec as the first manager returns it. An older release leaves out the fields that it does not know.
    template: Box<pb::ServiceSpec>,
    began: Instant,
    history: Mutex<Vec<Operation>>,
    /// Each update writes another value.
    last_value: AtomicU64,
    /// First answer that is wrong in any order, such as a missing key.
    wrong: OnceLock<String>,
    /// Clients share this lock during their calls. Whoever holds it alone pauses them.
    turns: RwLock<()>,
    stop: CancellationToken,
}

impl Clients {
    /// Creates the keys and starts the clients.
    pub fn start(managers: &[&Host], dice: &Dice, log: PathBuf) -> Result<Clients> {
        let runtime = Builder::new_multi_thread().worker_threads(1).enable_all().build()?;
        let create_all = async {
            let managers: Vec<Daemon> =
                managers.iter().map(|host| Daemon::new(socket_channel(&host.socket()))).collect();
            let mut versions = Vec::new();
            for key in 0..KEYS {
                versions.push(create(&managers[0], name_of(key)).await?);
            }
            create(&managers[0], BALLAST.to_owned()).await?;
            let view = managers[0].read(reference(BALLAST), |mut c, r| async move { c.get_service(r).await }).await?;
            let template = view.service.and_then(|service| service.spec).context("a service without a spec")?;
            anyhow::Ok((managers, template, versions))
        };
        let (managers, template, versions) = runtime.block_on(async { timeout(DEADLINE, create_all).await })??;
        let created = versions.iter().enumerate().map(|(key, &version)| Operation {
            key,
            manager: 0,
            began_us: 0,
            ended_us: 0,
            action: Action::Create { version },
        });
        let shared = Arc::new(Shared {
            managers,
            template,
            began: Instant::now(),
            history: Mutex::new(created.collect()),
            last_value: AtomicU64::new(0),
            wrong: OnceLock::new(),
            turns: RwLock::new(()),
            stop: CancellationToken::new(),
        });
        let mut tasks = JoinSet::new();
        for home in (0..shared.managers.len()).flat_map(|home| [home; CLIENTS_PER_MANAGER]) {
            let (shared, dice, versions) = (Arc::clone(&shared), dice.fork(), versions.clone());
            let client = async move {
                if let Err(error) = shared.work(home, &dice, versions).await {
                    shared.wrong.get_or_init(|| format!("{error:#}"));
                }
            };
            tasks.spawn_on(client, runtime.handle());
        }
        Ok(Clients { tasks, shared, log, runtime })
    }

    /// Returns the time on the history's clock.
    pub fn now_us(&self) -> u64 {
        self.shared.now_us()
    }

    /// Waits until each of these managers has acknowledged `count` writes that begin after this call.
    pub fn await_writes(&self, managers: &[usize], count: usize) -> Result<()> {
        let since = self.now_us();
        let has_written = |manager: &usize| {
            let is_new = |operation: &&Operation| operation.manager == *manager && operation.began_us > since;
            let is_applied = |operation: &&Operation| {
                matches!(operation.action, Action::Update { outcome: Outcome::Applied(_), .. })
            };
            self.shared.history().iter().filter(is_new).filter(is_applied).count() >= count
        };
        let what = format!("the managers with the indexes {managers:?} acknowledge writes");
        until(&what, DEADLINE, || self.shared.wrong.get().is_some() || managers.iter().all(has_written))?;
        self.shared.wrong.get().map_or(Ok(()), |wrong| bail!("{wrong}"))
    }

    /// Adds about two megabytes to the log, or less if the manager does not answer.
    pub fn write_ballast(&self, manager: usize) {
        let shared = &self.shared;
        let write = async {
            let mut control = shared.control(manager);
            let view = timeout(ATTEMPT, control.get_service(reference(BALLAST))).await??.into_inner();
            let mut version = view.service.and_then(|service| service.meta).unwrap_or_default().version;
            for _ in 0..20 {
                let value = format!("{version}{}", "x".repeat(BALLAST_BYTES));
                let request = Attempts::new(true)?.request(shared.request(BALLAST.to_owned(), version, value));
                version = timeout(ATTEMPT, control.update_service(request)).await??.into_inner().version;
            }
            anyhow::Ok(())
        };
        if let Err(error) = self.runtime.block_on(write) {
            eprintln!("ballast: {error:#}");
        }
    }

    /// Checks that all managers have the same state, and returns its feature level. The clients pause meanwhile.
    pub fn compare_states(&self, dice: &Dice) -> Result<u32> {
        self.runtime.block_on(async {
            let _paused = self.shared.turns.write().await;
            let differences = self.log.with_file_name("differences.log");
            let compared = timeout(DEADLINE, digests::compare(&self.shared.managers, dice, &differences)).await;
            compared.context("the managers never showed their states at the same log index")?
        })
    }

    /// Stops the clients, reads every key through every manager, and returns the history.
    pub fn finish(&mut self) -> Result<Vec<Operation>> {
        let (shared, tasks) = (&self.shared, &mut self.tasks);
        shared.stop.cancel();
        let finish = async {
            while let Some(ended) = tasks.join_next().await {
                ended?;
            }
            for manager in 0..shared.managers.len() {
                for key in 0..KEYS {
                    while shared.read(manager, key).await?.is_none() {
                        sleep(Duration::from_millis(100)).await;
                    }
                }
            }
            anyhow::Ok(())
        };
        self.runtime.block_on(async { timeout(DEADLINE, finish).await }).context("the last reads got no answer")??;
        if let Some(wrong) = shared.wrong.get() {
            bail!("{wrong}");
        }
        Ok(shared.history().clone())
    }
}

impl Drop for Clients {
    fn drop(&mut self) {
        let lines: Vec<String> = self.shared.history().iter().map(|operation| format!("{operation:?}\n")).collect();
        if let Err(error) = std::fs::write(&self.log, lines.concat()) {
            eprintln!("cannot write {}: {error}", self.log.display());
        }
    }
}

impl Shared {
    /// Runs one client. `versions` has the last version that it has seen of each key.
    async fn work(&self, home: usize, dice: &Dice, mut versions: Vec<u64>) -> Result<()> {
        let mut is_served = true;
        while !self.stop.is_cancelled() {
            sleep(if is_served { dice.millis(20, 80) } else { dice.millis(100, 300) }).await;
            let _turn = self.turns.read().await;
            let key = dice.below(KEYS as u64) as usize;
            // A write reads first, as the command line does. A compare-and-set uses a version that may be old.
            let (reads, updates) = match dice.below(3) {
                0 => (true, false),
                1 => (true, true),
                // After a failure, read until the manager answers, so that the history has few unknown outcomes.
                _ => (!is_served, true),
            };
            if reads {
                let seen = self.read(home, key).await?;
                (is_served, versions[key]) = (seen.is_some(), seen.unwrap_or(versions[key]));
            }
            if updates && is_served {
                match self.update(home, key, versions[key], dice).await? {
                    Outcome::Applied(version) | Outcome::Stale(version) => versions[key] = version,
                    Outcome::NoLeader | Outcome::Unknown => is_served = false,
                }
            }
        }
        Ok(())
    }

    /// Returns the key's version. A read without an answer says nothing, so it is not recorded.
    async fn read(&self, manager: usize, key: usize) -> Result<Option<u64>> {
        let (began_us, mut control) = (self.now_us(), self.control(manager));
        let view = match timeout(ATTEMPT, control.get_service(reference(&name_of(key)))).await {
            Ok(Ok(view)) => view.into_inner(),
            Ok(Err(status)) if to_refusal(&status).is_some() => bail!("a read was refused: {}", status.message()),
            _ => return Ok(None),
        };
        let service = view.service.with_context(|| format!("key {key} has no content"))?;
        let value = service.spec.and_then(|spec| spec.labels.get(LABEL)?.parse::<u64>().ok());
        let (meta, value) = service.meta.zip(value).with_context(|| format!("key {key} has no version or value"))?;
        let action = Action::Read { version: meta.version, value };
        self.record(key, manager, began_us, action);
        Ok(Some(meta.version))
    }

    /// Sets a new value. May retry through other managers with the same request id, which must apply it at most once.
    async fn update(&self, home: usize, key: usize, from: u64, dice: &Dice) -> Result<Outcome> {
        let value = self.last_value.fetch_add(1, Ordering::Relaxed) + 1;
        let (attempts, request) = (Attempts::new(true)?, self.request(name_of(key), from, value.to_string()));
        let (began_us, mut manager, mut outcome) = (self.now_us(), home, Outcome::NoLeader);
        for attempt in 0..dice.between(1, 4) {
            manager = (home + attempt as usize) % self.managers.len();
            let mut control = self.control(manager);
            outcome = match timeout(ATTEMPT, control.update_service(attempts.request(request.clone()))).await {
                Ok(Ok(answer)) => Outcome::Applied(answer.into_inner().version),
                Ok(Err(status)) => match to_refusal(&status) {
                    Some(Refusal::Stale { at, .. }) => Outcome::Stale(at),
                    Some(refusal) => bail!("an update of key {key} was refused: {refusal}"),
                    None if Reason::of(&status) == Some(Reason::NoLeader) => outcome,
                    None => Outcome::Unknown,
                },
                Err(_) => Outcome::Unknown,
            };
            if matches!(outcome, Outcome::Applied(_) | Outcome::Stale(_)) {
                break;
            }
        }
        self.record(key, manager, began_us, Action::Update { from, value, outcome });
        Ok(outcome)
    }

    fn request(&self, name: String, version: u64, value: String) -> pb::UpdateServiceRequest {
        let mut spec = Box::new(pb::ServiceSpec { name: name.clone(), ..*self.template.clone() });
        spec.labels.insert(LABEL.to_owned(), value);
        pb::UpdateServiceRequest { name, version, spec: Some(spec), ..pb::UpdateServiceRequest::default() }
    }

    fn record(&self, key: usize, manager: usize, began_us: u64, action: Action) {
        let ended_us = self.now_us();
        self.history().push(Operation { key, manager, began_us, ended_us, action });
    }

    fn control(&self, manager: usize) -> Control {
        self.managers[manager].control()
    }

    fn now_us(&self) -> u64 {
        u64::try_from(self.began.elapsed().as_micros()).unwrap_or(u64::MAX)
    }

    fn history(&self) -> MutexGuard<'_, Vec<Operation>> {
        self.history.lock().unwrap_or_else(PoisonError::into_inner)
    }
}

fn name_of(key: usize) -> String {
    format!("key-{key}")
}

/// Creates a service without tasks and with the value 0, and returns its version.
async fn create(manager: &Daemon, name: String) -> Result<u64> {
    let mut spec = ServiceSpec { name, mode: ServiceMode::Replicated { replicas: 0 }, ..ServiceSpec::default() };
    spec.task.container.image = BUSYBOX.to_owned();
    spec.labels.insert(LABEL.to_owned(), "0".to_owned());
    let request = pb::CreateServiceRequest { spec: Some(spec.to_pb()), ..pb::CreateServiceRequest::default() };
    Ok(manager.change(request, |mut c, r| async move { c.create_service(r).await }).await?.version)
}
