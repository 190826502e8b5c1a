//! Controls the containers of managed volumes: whether they may start, how long they may run, and their pauses.

use std::collections::{BTreeMap, BTreeSet};
use std::ffi::OsString;
use std::fs;
use std::io::{self, BufRead as _, BufReader};
use std::os::unix::process::CommandExt as _;
use std::path::PathBuf;
use std::process::{Child, Command, Stdio};
use std::sync::{Arc, Condvar, Mutex, PoisonError, RwLock};
use std::time::Duration;

use rswarm_types::limits::MAX_PAUSE_RANGE_MS;
use rswarm_types::sort::SortExt;
use rswarm_types::volume::FolderInPlace;

use super::{ContainerState, Inner, Runtime, StartError, gone, lock};
use crate::state::{HELD, Order};
use crate::watchdog::{Lease, Leases, READY, uptime};

/// Name of the folder of leases in the run folder. No container can have this id.
const LEASES: &str = ".leases";
/// Maximum time that a start waits for a closed volume. After a restart of the daemon, volumes open a moment later.
const CLOSED_WAIT: Duration = Duration::from_secs(10);
/// Maximum time that a pause waits for starts in progress, and for another pause.
const TURN_WAIT: Duration = Duration::from_secs(60);
/// Time between two looks at a frozen container. A watchdog may thaw it without telling the daemon.
const THAW_LOOK: Duration = Duration::from_millis(20);

/// The rules for managed volumes, by volume name.
#[derive(Default)]
pub(super) struct Gates {
    rules: Mutex<Rules>,
    changed: Condvar,
    /// The folders whose bind mounts count as volumes. Lock this before the rules.
    pub folders: RwLock<Vec<FolderInPlace>>,
}

#[derive(Default)]
struct Rules {
    closed: BTreeSet<String>,
    paused: BTreeSet<String>,
    /// The uptime at which the lease of each volume ends.
    leases: BTreeMap<String, Duration>,
    /// Volumes of the containers that are starting.
    starting: BTreeMap<String, Vec<String>>,
    /// The last watchdog for leases that this daemon has started.
    fence: Option<Child>,
}

impl Rules {
    fn starting_with<'a>(&'a self, volumes: &'a [String]) -> impl Iterator<Item = &'a String> {
        self.starting.iter().filter(|(_, own)| own.iter().any(|name| volumes.contains(name))).map(|(id, _)| id)
    }

    fn lease_of(&self, volumes: &[String]) -> Option<Duration> {
        volumes.iter().filter_map(|name| self.leases.get(name)).min().copied()
    }
}

/// A start in progress.
pub(super) struct Admitted<'a>(&'a Inner, &'a str);

impl Drop for Admitted<'_> {
    fn drop(&mut self) {
        lock(&self.0.gates.rules).starting.remove(self.1);
        self.0.gates.changed.notify_all();
    }
}

/// The containers of some volumes are frozen, and no others start. Dropping this value thaws them soon.
pub struct Frozen {
    inner: Arc<Inner>,
    volumes: Vec<String>,
    /// Containers that this pause has frozen.
    held: Vec<String>,
    /// Containers that were frozen before.
    others: Vec<String>,
    watchdog: Option<Child>,
    /// The uptime at which the pause began.
    since: Duration,
}

impl Frozen {
    /// Returns whether all containers have been frozen for the whole time. Blocks the thread.
    pub fn is_whole(&self) -> bool {
        let inner = &self.inner;
        let is_frozen = |id: &String| inner.hierarchies.is_frozen(&inner.cgroup(id));
        self.held.iter().all(|id| is_frozen(id) && inner.dir(id).join(HELD).exists())
            && self.others.iter().all(is_frozen)
    }

    /// Thaws the containers, and returns [`Self::is_whole`]. Blocks the thread.
    ///
    /// # Errors
    /// Returns an error if the kernel refuses.
    pub fn thaw(mut self) -> io::Result<bool> {
        let (is_whole, inner) = (self.is_whole(), &self.inner);
        let thawed = inner.end_pause(&std::mem::take(&mut self.held), self.since, self.watchdog.take());
        inner.unpause_starts(&std::mem::take(&mut self.volumes));
        thawed.map(|()| is_whole)
    }
}

impl Drop for Frozen {
    fn drop(&mut self) {
        let (inner, since, watchdog) = (Arc::clone(&self.inner), self.since, self.watchdog.take());
        let (volumes, held) = (std::mem::take(&mut self.volumes), std::mem::take(&mut self.held));
        if volumes.is_empty() {
            return;
        }
        let end = move || {
            if let Err(error) = inner.end_pause(&held, since, watchdog) {
                tracing::error!(%error, "cannot thaw a container after a copy; try: rswarm unpause");
            }
            inner.unpause_starts(&volumes);
        };
        self.inner.tasks.spawn_blocking_on(end, &self.inner.executor);
    }
}

impl Runtime {
    /// Returns a path with which this process can start its own program, also after an upgrade has replaced the file.
    pub fn program(&self) -> PathBuf {
        self.inner.program.path()
    }

    /// Sets the volumes with which no container may start.
    pub fn close_volumes(&self, volumes: BTreeSet<String>) {
        lock(&self.inner.gates.rules).closed = volumes;
        self.inner.gates.changed.notify_all();
    }

    /// Returns the containers that can write to one of these volumes: they run, are frozen or are starting.
    pub fn writers(&self, volumes: &[String]) -> Vec<String> {
        // Look at the starts first, because a container is in the table before its start ends.
        let mut ids: Vec<String> = lock(&self.inner.gates.rules).starting_with(volumes).cloned().collect();
        ids.extend(self.inner.running_with(volumes));
        ids.order();
        ids.dedup();
        ids
    }

    /// Lets the containers of these volumes run until this [`uptime`], or without a limit. A watchdog freezes them at
    /// that time, and the next call thaws them. Blocks the thread.
    ///
    /// # Errors
    /// Returns an error if the lease cannot be stored, or if the watchdog does not start.
    pub fn set_lease(&self, volumes: &[String], until: Option<Duration>) -> io::Result<()> {
        let (inner, leases) = (&self.inner, self.inner.leases());
        let mut rules = lock(&inner.gates.rules);
        rules.leases.retain(|name, _| !volumes.contains(name));
        rules.leases.extend(volumes.iter().filter_map(|name| Some((name.clone(), until?))));
        let mut users: BTreeSet<String> = rules.starting_with(volumes).cloned().collect();
        users.extend(inner.running_with(volumes));
        let known = leases.all().into_iter().filter(|(_, lease)| lease.volumes.iter().any(|v| volumes.contains(v)));
        let all: BTreeSet<String> = known.map(|(id, _)| id).chain(users.iter().cloned()).collect();
        for id in &all {
            let own = rules.starting.get(id).cloned();
            let own = own.unwrap_or_else(|| inner.table().volumes_of(id).cloned().collect());
            match rules.lease_of(&own).filter(|_| users.contains(id)) {
                Some(until) => leases.set(id, &Lease { until, cgroup: inner.cgroup(id), volumes: own })?,
                None => leases.remove(id)?,
            }
        }
        if !users.is_empty() && until.is_some() {
            inner.keep_fence(&mut rules)?;
        }
        drop(rules);
        inner.gates.changed.notify_all();
        for id in all.iter().filter(|id| leases.frozen_mark(id).exists() && !leases.has_expired(id)) {
            // A pause thaws its containers when it ends.
            if !inner.dir(id).join(HELD).exists() {
                gone(inner.hierarchies.freeze(&inner.cgroup(id), false))?;
            }
            gone(fs::remove_file(leases.frozen_mark(id)))?;
        }
        Ok(())
    }

    /// Returns the total time for which copies of its volumes have frozen a container.
    pub fn frozen_for(&self, id: &str) -> Duration {
        self.inner.table().get(id).map(|entry| entry.frozen_for).unwrap_or_default()
    }

    /// Kills the containers of these volumes. Frozen ones do not run again. Blocks the thread.
    ///
    /// # Errors
    /// Returns an error if a process survives.
    pub fn kill_writers(&self, volumes: &[String]) -> io::Result<()> {
        self.inner.running_with(volumes).iter().try_for_each(|id| self.inner.hierarchies.kill(&self.inner.cgroup(id)))
    }

    /// Freezes the containers of these volumes, at most for this time. Blocks the thread.
    ///
    /// # Errors
    /// Returns an error if a container does not finish its start, or if it cannot be frozen.
    pub fn freeze_writers(&self, volumes: &[String], at_most: Duration) -> io::Result<Frozen> {
        let (inner, gates) = (&self.inner, &self.inner.gates);
        let is_busy = |rules: &mut Rules| {
            volumes.iter().any(|name| rules.paused.contains(name)) || rules.starting_with(volumes).next().is_some()
        };
        let waited = gates.changed.wait_timeout_while(lock(&gates.rules), TURN_WAIT, is_busy);
        let (mut rules, wait) = waited.unwrap_or_else(PoisonError::into_inner);
        if wait.timed_out() {
            return Err(io::Error::other("a container of the volume is still starting, or paused for another copy"));
        }
        rules.paused.extend(volumes.iter().cloned());
        drop(rules);
        let is_frozen = |id: &String| inner.hierarchies.is_frozen(&inner.cgroup(id));
        let (others, held): (Vec<_>, Vec<_>) = inner.running_with(volumes).into_iter().partition(is_frozen);
        let mut frozen = Frozen {
            inner: Arc::clone(inner),
            volumes: volumes.to_vec(),
            held,
            others,
            watchdog: None,
            since: uptime(),
        };
        if frozen.held.is_empty() {
            return Ok(frozen);
        }
        let deadline_ms = uptime().saturating_add(at_most).as_millis();
        let deadline = OsString::from(deadline_ms.to_string());
        let dirs = frozen.held.iter().map(|id| inner.dir(id).0.into_os_string());
        frozen.watchdog = Some(inner.watchdog("thaw", [deadline].into_iter().chain(dirs).collect())?);
        let freezing = frozen.held.iter().try_for_each(|id| {
            // Create the mark first, so that no container stays frozen without it.
            fs::write(inner.dir(id).join(HELD), "")?;
            inner.hierarchies.freeze(&inner.cgroup(id), true)
        });
        if uptime().as_millis() >= deadline_ms {
            // The watchdog may have removed a mark just before its container was frozen. Waiting ends the watchdog.
            frozen.watchdog.take().map(|mut watchdog| watchdog.wait()).transpose()?;
            let thawed: Vec<_> = frozen.held.iter().map(|id| gone(inner.sleep(id, false))).collect();
            thawed.into_iter().collect::<io::Result<()>>()?;
            return Err(io::Error::other("freezing them took longer than the pause may last"));
        }
        freezing.map(|()| frozen)
    }
}

impl Inner {
    pub(super) fn leases(&self) -> Leases {
        Leases(self.config.run_dir.join(LEASES))
    }

    /// Waits until a container may start with its volumes, and puts it under their lease.
    pub(super) fn admit<'a>(&'a self, order: &'a Order) -> Result<Admitted<'a>, StartError> {
        let (id, gates) = (&order.plan.id, &self.gates);
        self.note_binds(&order.plan);
        // A folder may join a group while the start waits.
        let volumes = || -> Vec<String> {
            order.plan.volumes().map(str::to_owned).chain(self.table().folders_of(id).to_vec()).collect()
        };
        let has_expired = |rules: &Rules, name: &String| rules.leases.get(name).is_some_and(|until| *until <= uptime());
        let closed =
            |rules: &Rules| volumes().into_iter().find(|name| rules.closed.contains(name) || has_expired(rules, name));
        let is_paused = |rules: &mut Rules| volumes().iter().any(|name| rules.paused.contains(name));
        let waited = gates.changed.wait_timeout_while(lock(&gates.rules), CLOSED_WAIT, |rules| closed(rules).is_some());
        let (rules, _) = waited.unwrap_or_else(PoisonError::into_inner);
        // A pause ends at the volume's `max_pause`.
        let mut rules = gates.changed.wait_while(rules, is_paused).unwrap_or_else(PoisonError::into_inner);
        if let Some(name) = closed(&rules) {
            return Err(StartError::other(format!(
                "volume {name} is managed by the cluster, and this node may not write to it now; \
                 see: rswarm volume ls --cluster"
            )));
        }
        let volumes = volumes();
        if let Some(until) = rules.lease_of(&volumes) {
            // With its cgroup in place, the watchdog can freeze the container before its first process runs.
            let lease = Lease { until, cgroup: order.cgroup.clone(), volumes: volumes.clone() };
            let leased = self.hierarchies.make(&order.cgroup).and_then(|()| self.leases().set(id, &lease));
            let leased = leased.and_then(|()| self.keep_fence(&mut rules));
            leased.map_err(|error| StartError::other(format!("cannot enforce the lease of a volume: {error}")))?;
        }
        rules.starting.insert(id.clone(), volumes);
        Ok(Admitted(self, id))
    }

    /// Adds their folders in place to the starts in progress.
    pub(super) fn update_starts(&self) {
        for (id, volumes) in &mut lock(&self.gates.rules).starting {
            volumes.extend_from_slice(self.table().folders_of(id));
        }
        self.gates.changed.notify_all();
    }

    /// Waits for the end of a pause that rswarm has made itself. Returns whether the container is still frozen.
    pub(super) async fn stays_frozen(&self, id: &str) -> bool {
        let volumes: Vec<String> = self.table().volumes_of(id).cloned().collect();
        let is_ours = || {
            self.dir(id).join(HELD).exists() || volumes.iter().any(|name| lock(&self.gates.rules).paused.contains(name))
        };
        let deadline = uptime() + Duration::from_millis(MAX_PAUSE_RANGE_MS.1);
        loop {
            // A pause may begin or end during the look at the cgroup.
            let was_ours = is_ours();
            if !self.hierarchies.is_frozen(&self.cgroup(id)) {
                return false;
            }
            if !(was_ours || is_ours()) || uptime() > deadline {
                return true;
            }
            tokio::time::sleep(THAW_LOOK).await;
        }
    }

    fn running_with(&self, volumes: &[String]) -> Vec<String> {
        let table = self.table();
        let users = table.iter().filter(|(id, _)| table.volumes_of(id).any(|name| volumes.contains(name)));
        let running = users.filter(|(id, _)| matches!(table.state(id), Some(ContainerState::Running { .. })));
        running.map(|(id, _)| id.clone()).collect()
    }

    /// Starts the watchdog for leases, unless it runs.
    fn keep_fence(&self, rules: &mut Rules) -> io::Result<()> {
        if let Some(child) = &mut rules.fence {
            // This reaps a watchdog that has ended.
            child.try_wait()?;
        }
        if self.leases().lock()?.is_some() {
            rules.fence = Some(self.watchdog("fence", Vec::new())?);
        }
        Ok(())
    }

    /// Starts a watchdog, and waits until it is ready.
    fn watchdog(&self, verb: &str, args: Vec<OsString>) -> io::Result<Child> {
        let mut command = Command::new(self.program.path());
        command.arg0("rswarm").args(["shim", verb]).arg(self.leases().0).args(args).current_dir("/").env_clear();
        let mut child = command.stdin(Stdio::piped()).stdout(Stdio::piped()).stderr(Stdio::null()).spawn()?;
        let mut line = String::new();
        let read = child.stdout.take().map_or(Ok(0), |stdout| BufReader::new(stdout).read_line(&mut line));
        if read.is_ok() && line.trim() == READY {
            return Ok(child);
        }
        let status = child.wait()?;
        Err(io::Error::other(format!("the watchdog ended ({status}): {}", line.trim())))
    }

    fn end_pause(&self, held: &[String], since: Duration, watchdog: Option<Child>) -> io::Result<()> {
        for id in held {
            self.table().add_pause(id, uptime().saturating_sub(since));
        }
        let held = held.iter().filter(|id| self.dir(id).join(HELD).exists());
        // Thaw all containers, even after an error. One without a cgroup has exited.
        let thawed: Vec<_> = held.map(|id| gone(self.sleep(id, false))).collect();
        // Waiting closes the watchdog's input, which ends it.
        let ended = watchdog.map(|mut watchdog| watchdog.wait().map(drop));
        thawed.into_iter().chain(ended).collect()
    }

    fn unpause_starts(&self, volumes: &[String]) {
        lock(&self.gates.rules).paused.retain(|name| !volumes.contains(name));
        self.gates.changed.notify_all();
    }
}
