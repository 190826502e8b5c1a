//! Handles commands of users for standalone containers.

use std::sync::Arc;

use rswarm_types::TaskId;
use rswarm_types::conflict::NameInUse;
use rswarm_types::host_access::ProcessorChange;
use rswarm_types::spec::{NetworkAttachment, Resources};
use rswarm_types::standalone::{LINKS_OPTION, RestartRule, Standalone, StopOrder, WantedState, link_parts, links_on};
use tokio::sync::oneshot;

use super::Agent;
use crate::host::{StartFailure, StopSignal};
use crate::local::rules::started;
use crate::local::volumes::outlive;

/// A user's command for a container. The agent replies when it has stored the change, before the change takes effect.
#[derive(Debug)]
pub enum Call {
    Create(Box<Standalone>),
    Start(TaskId),
    Stop(TaskId, StopOrder),
    /// Sends the signal with this number.
    Kill(TaskId, i32),
    Remove {
        id: TaskId,
        force: bool,
        /// Also remove the anonymous volumes.
        volumes: bool,
        /// Only tasks can keep their log.
        keeps_log: bool,
    },
    /// Replaces the list of the container's networks.
    Join(TaskId, Vec<NetworkAttachment>),
    Change(TaskId, Box<ContainerChange>),
    /// Restarts a service's container without replacing its task. The sender gets the result of the start.
    Restart(TaskId, StopOrder, oneshot::Sender<Result<(), StartFailure>>),
    /// Records a `stop` of a project's container, or starts it, while no manager answers.
    Switch(TaskId, rswarm_types::task::Switch),
    /// Fails if such a start has failed.
    CheckStart(TaskId),
}

impl Call {
    pub(super) fn id(&self) -> TaskId {
        match self {
            Self::Create(record) => record.id,
            Self::CheckStart(id) => *id,
            Self::Start(id) | Self::Stop(id, _) | Self::Kill(id, _) | Self::Remove { id, .. } => *id,
            Self::Join(id, _) | Self::Change(id, _) | Self::Restart(id, ..) | Self::Switch(id, _) => *id,
        }
    }
}

/// Changes to a standalone container. Everything that is not set stays as it is.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct ContainerChange {
    pub name: Option<String>,
    /// Limits that apply from the next start.
    pub resources: Option<Resources>,
    pub restart: Option<RestartRule>,
    /// Processor settings that apply from the next start.
    pub processors: ProcessorChange,
    /// Link to remove, by the name that the container uses for the other one.
    pub gone_link: Option<String>,
}

/// The reason why a command for a container fails.
#[derive(Clone, Debug, PartialEq, Eq, thiserror::Error)]
pub enum CallError {
    #[error("no such container: {0}")]
    NotFound(String),
    #[error("{0}")]
    Conflict(String),
    #[error("{0}")]
    Invalid(String),
    #[error("container {0} is running\n       stop it first, or remove it with --force")]
    Running(String),
    /// The container did not start, because its command is missing or not executable.
    #[error("{0}")]
    NotExecutable(String),
    /// No manager is reachable.
    #[error("{0}")]
    Unreachable(String),
    #[error("cannot write the container's record: {0}")]
    Disk(String),
}

/// Receives the result of a call.
pub type Answer = oneshot::Sender<Result<(), CallError>>;

impl Agent {
    /// Carries out a user's command.
    pub(super) fn call(&mut self, call: Call) -> Result<(), CallError> {
        if let Some(task) = self.assigned.get(&call.id()).filter(|task| !task.is_standalone()).cloned() {
            return self.call_on_task(&task, call);
        }
        match call {
            Call::Restart(id, ..) | Call::Switch(id, _) | Call::CheckStart(id) => {
                Err(CallError::NotFound(id.to_string()))
            }
            Call::Create(record) => self.create(*record),
            Call::Start(id) => {
                let record = self.record(id)?;
                let is_going = || CallError::Conflict(format!("container {} is being removed", record.name()));
                match record.wanted_state {
                    WantedState::Running => match self.final_end(&record) {
                        None => Ok(()),
                        Some(_) if record.auto_remove => Err(is_going()),
                        // The container has exited, but the agent has not finished processing this. The new run starts
                        // after that.
                        Some(end) => self.standalones.put(started(&Standalone { last: Some(end), ..record })),
                    },
                    WantedState::Removed => Err(is_going()),
                    WantedState::Created | WantedState::Stopped => self.standalones.put(started(&record)),
                }
            }
            Call::Stop(id, stop) => {
                let record = self.record(id)?;
                if record.wanted_state != WantedState::Running {
                    return Ok(());
                }
                self.standalones.keep(Standalone { wanted_state: WantedState::Stopped, stop, ..record });
                Ok(())
            }
            Call::Kill(id, signal) => self.kill(id, signal),
            Call::Remove { id, force, volumes, .. } => self.remove(id, force, volumes),
            Call::Join(id, networks) => {
                let record = self.record(id)?;
                let mut spec = record.spec.as_ref().clone();
                spec.task.networks = networks;
                self.standalones.put(Standalone { spec: Arc::new(spec), ..record })
            }
            Call::Change(id, change) => self.change(id, *change),
        }
    }

    fn change(&mut self, id: TaskId, change: ContainerChange) -> Result<(), CallError> {
        let record = self.record(id)?;
        let ContainerChange { name, resources, restart, processors, gone_link } = change;
        let (is_renamed, is_limited) = (name.is_some(), resources.is_some());
        let mut spec = record.spec.as_ref().clone();
        if let Some(name) = name {
            self.check_free(&name, id)?;
            spec.name = name;
        }
        spec.task.resources = resources.unwrap_or(spec.task.resources);
        let restart = restart.unwrap_or(record.restart);
        if record.auto_remove && restart != RestartRule::No {
            return Err(CallError::Conflict(format!(
                "container {} is removed when it exits (--rm), so it cannot have a restart policy",
                record.name()
            )));
        }
        let mut host = Arc::clone(&record.host);
        if processors != ProcessorChange::default() {
            processors.apply(Arc::make_mut(&mut host));
        }
        if let Some(link) = gone_link {
            let stays = |known: &str| link_parts(known).1 != link;
            let is_known = host.links.iter().any(|known| !stays(known))
                || spec.task.networks.iter().any(|network| links_on(&network.driver_opts).any(|known| !stays(known)));
            if !is_known {
                return Err(CallError::NotFound(format!("{}/{link}", record.name())));
            }
            Arc::make_mut(&mut host).links.retain(|known| stays(known));
            for network in &mut spec.task.networks {
                let left: Vec<&str> = links_on(&network.driver_opts).filter(|known| stays(known)).collect();
                match left.join(",") {
                    none if none.is_empty() => drop(network.driver_opts.remove(LINKS_OPTION)),
                    left => drop(network.driver_opts.insert(LINKS_OPTION.into(), left)),
                }
            }
        }
        let old_name = format!("/{}", record.name());
        self.standalones.put(Standalone { spec: Arc::new(spec), restart, host, ..record })?;
        self.merge();
        if is_renamed {
            self.tell_deed(id, "rename", &[("oldName", old_name)]);
        }
        if is_limited {
            self.tell_deed(id, "update", &[]);
        }
        Ok(())
    }

    /// Returns an error if another container of this node has the name.
    fn check_free(&self, name: &str, id: TaskId) -> Result<(), CallError> {
        match self.standalones.records.iter().find(|other| other.name() == name && other.id != id) {
            None => Ok(()),
            Some(other) => {
                let user = format!("container {}", other.id.short());
                let conflict = NameInUse { kind: "container", name, user: &user };
                Err(CallError::Conflict(format!("{conflict}\n       remove that one first, or choose another name")))
            }
        }
    }

    fn record(&self, id: TaskId) -> Result<Standalone, CallError> {
        let record = self.standalones.records.get(id).cloned();
        record.ok_or_else(|| CallError::NotFound(id.to_string()))
    }

    fn create(&mut self, record: Standalone) -> Result<(), CallError> {
        if !self.standalones.records.is_there() {
            return Err(CallError::Invalid("this worker does not support standalone containers".into()));
        }
        self.check_free(record.name(), record.id)?;
        let id = record.id;
        self.standalones.put(record)?;
        self.merge();
        self.tell_creation(id);
        Ok(())
    }

    fn kill(&mut self, id: TaskId, signal: i32) -> Result<(), CallError> {
        let record = self.record(id)?;
        let is_running = self.is_running(id);
        // A container that is about to restart has no process. Accept signals for it, because SIGKILL cancels the
        // restart.
        if !is_running && record.wanted_state != WantedState::Running {
            return Err(CallError::Conflict(format!("container {} is not running", record.name())));
        }
        if signal == libc::SIGKILL {
            self.standalones.keep(Standalone { wanted_state: WantedState::Stopped, ..record });
        }
        match signal {
            _ if !is_running => {}
            libc::SIGKILL => self.kill_at_once(id),
            other => self.signal(id, StopSignal::Number(other)),
        }
        Ok(())
    }

    fn remove(&mut self, id: TaskId, force: bool, volumes: bool) -> Result<(), CallError> {
        let mut record = self.record(id)?;
        let is_running = self.is_running(id);
        let is_busy = is_running || record.wanted_state == WantedState::Running && self.final_end(&record).is_none();
        if is_busy && !force {
            return Err(CallError::Running(record.name().to_owned()));
        }
        // If an earlier command already removes the container, only that command decides whether its volumes stay.
        if !volumes && record.wanted_state != WantedState::Removed {
            outlive(Arc::make_mut(&mut record.spec));
        }
        self.standalones.keep(Standalone { wanted_state: WantedState::Removed, ..record });
        if is_running {
            self.kill_at_once(id);
        }
        Ok(())
    }
}
