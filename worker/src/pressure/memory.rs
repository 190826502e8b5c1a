//! Watches the memory and processes of the containers: sets their OOM scores, and notices kills.

use std::collections::BTreeMap;
use std::time::{Duration, Instant};

use rswarm_metrics::{Folders, Room, oom_kills_of_host};
use rswarm_types::assignment::AssignedTask;
use rswarm_types::pressure::{KILLS_MAX, MemoryKill, Resource};
use rswarm_types::{Bytes, ServiceId, Table, TaskId, TimestampMs};

use super::rules::{self, Growth};
use super::{Scores, short_name};
use crate::host::{Container, Host as _};
use crate::real_host::RealHost;
use crate::view::{event_name, labels};

/// Time for which a kill is reported.
const KILL_LASTS: Duration = Duration::from_secs(3_600);
/// Maximum number of events for one container and one reading.
const EVENTS_MAX: u64 = 10;

#[derive(Default)]
struct Watched {
    /// Start of the container's run. The kernel's counters begin anew with each run.
    started_ms: u64,
    score: Option<i32>,
    kills: u64,
    /// The host's number of kills when `kills` was read. A container may appear only after the look at its kill.
    host_kills: Option<u64>,
    /// Held memory at the last reading; 0 = not read.
    used: u64,
}

/// One reading of the whole node.
#[derive(Clone, Copy, Default)]
pub struct Reading {
    pub memory: Room,
    pub processes: Room,
    kills: Option<u64>,
}

impl Reading {
    pub fn take(enclosing: &[Folders]) -> Self {
        Self {
            memory: Room::of_memory(enclosing),
            processes: Room::of_processes(enclosing),
            kills: oom_kills_of_host(),
        }
    }

    pub fn has_kill_since(&self, before: &Self) -> bool {
        before.kills.is_some() && self.kills != before.kills
    }

    /// Returns whether the containers must be read now.
    pub fn is_urgent(&self, before: &Self) -> bool {
        self.has_kill_since(before) || rules::is_tight(self.memory)
    }
}

pub struct Watch {
    began: Instant,
    watched: BTreeMap<TaskId, Watched>,
    growth: Growth,
    kills: Vec<(MemoryKill, Instant)>,
    /// The host's number of kills at the first look at the containers.
    first_kills: Option<u64>,
}

impl Watch {
    pub fn new() -> Self {
        Self {
            began: Instant::now(),
            watched: BTreeMap::new(),
            growth: Growth::default(),
            kills: Vec::new(),
            first_kills: None,
        }
    }

    fn now_ms(&self) -> u64 {
        u64::try_from(self.began.elapsed().as_millis()).unwrap_or(u64::MAX)
    }

    pub fn kills(&self) -> Vec<MemoryKill> {
        self.kills.iter().filter(|(_, at)| at.elapsed() < KILL_LASTS).map(|(kill, _)| *kill).collect()
    }

    pub fn growing(&self) -> Option<TaskId> {
        self.growth.growing(self.now_ms())
    }

    /// Reads those counters of the containers that matter at the moment. Blocks, but does not wait for anything.
    pub fn look(&mut self, host: &RealHost, tasks: &Table<AssignedTask>, reading: &Reading) {
        let (containers, now_ms, is_tight) = (host.containers(), self.now_ms(), rules::is_tight(reading.memory));
        let host_kills = reading.kills.unwrap_or_default();
        let is_first = self.first_kills.is_none();
        let has_new_kill = *self.first_kills.get_or_insert(host_kills) != host_kills;
        let scores =
            Scores::among(tasks.iter().filter(|task| containers.get(&task.id).is_some_and(Container::is_running)));
        self.watched.retain(|id, _| containers.contains_key(id));
        self.kills.retain(|(kill, _)| kill.service != ServiceId::NONE || tasks.get(kill.task).is_some());
        self.growth.retain(|id| is_tight && containers.get(&id).is_some_and(Container::is_running));
        for (task, container) in tasks.iter().filter_map(|task| Some((task, containers.get(&task.id)?))) {
            let (id, mut own) = (task.id.to_string(), self.watched.remove(&task.id).unwrap_or_default());
            if let Container::Running { started_at_ms, .. } = *container
                && std::mem::replace(&mut own.started_ms, started_at_ms) != started_at_ms
            {
                own = Watched { started_ms: started_at_ms, ..Watched::default() };
            }
            if (is_first || has_new_kill) && own.host_kills.replace(host_kills) != Some(host_kills) {
                let folders = host.runtime.cgroup_folders(&id);
                let before = std::mem::replace(&mut own.kills, folders.oom_kills().unwrap_or_default());
                if own.kills > before
                    && container.is_running()
                    && let Err(error) = host.runtime.note_survived_kills(&id, own.kills, host.wall())
                {
                    tracing::warn!(task.id = id, %error, "cannot record that a container has survived a kill");
                }
                // An earlier daemon has reported the kills from before the first look.
                if own.kills > before && !is_first {
                    // The agent publishes the event for a container that has ended.
                    let events = if container.is_running() { own.kills - before } else { 0 };
                    // The kill comes before the failure that the agent has noted.
                    let at =
                        if let Container::Exited { at_ms, .. } = *container { TimestampMs(at_ms) } else { host.wall() };
                    self.report(host, task, &folders, (own.used, events, at));
                }
            }
            if container.is_running() {
                own.used =
                    is_tight.then(|| host.runtime.cgroup_folders(&id).held_memory()).flatten().unwrap_or_default();
                if is_tight {
                    let private = host.runtime.cgroup_folders(&id).private_memory().unwrap_or_default();
                    self.growth.note(now_ms, reading.memory.total, task.id, private);
                }
                if let Err(error) = scores.correct(&host.runtime, task, &mut own.score) {
                    tracing::warn!(task.id = id, %error, "cannot set the OOM score of a container");
                }
            }
            self.watched.insert(task.id, own);
        }
    }

    fn report(
        &mut self,
        host: &RealHost,
        task: &AssignedTask,
        folders: &Folders,
        (used, events, at): (u64, u64, TimestampMs),
    ) {
        let (name, node, is_at_limit) = (short_name(task), &host.facts.hostname, folders.has_reached_memory_limit());
        tracing::warn!(task.id = %task.id, is_at_limit, "the kernel has killed a process for lack of memory");
        let mut attributes = labels(task, host.node);
        attributes.insert("image".into(), task.spec.task.container.image.clone());
        attributes.insert("name".into(), event_name(task));
        (0..events.min(EVENTS_MAX))
            .for_each(|_| host.tell("container", "oom".into(), task.id.to_string(), attributes.clone()));

        let fate = if events > 0 { "lost a process" } else { "was killed" };
        // A fast leak was never read, or long before its end.
        let size = Bytes(folders.peak_memory().unwrap_or(used) >> 20 << 20);
        let text = match (is_at_limit, size.0) {
            (true, _) => format!(
                "{name} on {node} reached its memory limit of {}, and {fate}",
                task.spec.task.resources.limit_memory
            ),
            (false, 0) => format!("{node} ran out of memory, and {name} {fate}"),
            (false, _) => format!("{node} ran out of memory: {name} had grown to {size}, and {fate}"),
        };
        let service = (!task.is_standalone()).then_some(task.service);
        host.incidents.note(at, service, &format!("kill {name} {is_at_limit}"), text);
        // All standalone containers share one entry.
        let new = (MemoryKill { service: task.service, task: task.id, is_at_limit }, Instant::now());
        self.kills.retain(|(_, at)| at.elapsed() < KILL_LASTS);
        match self.kills.iter().position(|(old, _)| old.service == task.service) {
            Some(at) => self.kills[at] = new,
            None => self.kills.extend((self.kills.len() < KILLS_MAX).then_some(new)),
        }
    }
}

/// Returns the container that uses most memory or processes, and how much. Programs outside the containers count as one.
pub fn largest(host: &RealHost, tasks: &Table<AssignedTask>, resource: Resource, room: Room) -> Option<(String, u64)> {
    let containers = host.containers();
    let used = |task: &AssignedTask| {
        containers.get(&task.id).filter(|container| container.is_running())?;
        let folders = host.runtime.cgroup_folders(&task.id.to_string());
        Some((
            short_name(task),
            if resource == Resource::Memory { folders.held_memory() } else { folders.processes() }?,
        ))
    };
    let mut all: Vec<(String, u64)> = tasks.iter().filter_map(used).collect();
    let rest = room.total.saturating_sub(room.free).saturating_sub(all.iter().map(|(_, amount)| amount).sum());
    all.push(("a build or the host itself".into(), rest));
    all.into_iter().max_by_key(|(_, amount)| *amount)
}
