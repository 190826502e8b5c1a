//! Finds containers of this node by name or id, and waits for their state.

use std::collections::BTreeMap;

use rswarm_api::container::ContainerView;
use rswarm_api::pb;
use rswarm_types::TaskId;
use rswarm_types::id::SHORT_ID_LENGTH;
use rswarm_types::standalone::{RunEnd, StopOrder};
use rswarm_types::task::Switch;
use tokio::sync::oneshot;
use tokio::time::{sleep, timeout};

use super::calls::too_long;
use super::rules::LOST_CODE;
use super::standing::Standing;
use crate::agent::{Call, CallError, Event, of_service};
use crate::health::CheckLog;
use crate::limits::{CALL_TIMEOUT, CONTAINER_POLL};
use crate::plan::Container;
use crate::view::without_earlier_runs;
use crate::worker::Worker;

/// The containers that a text can mean.
enum Matches {
    /// The text is this container's whole name or id.
    Whole(TaskId),
    /// The text begins these ids.
    Beginnings(Vec<TaskId>),
}

impl Worker {
    /// Finds a container by its name, its id or a unique beginning of its id. The id can also have the form of
    /// [`TaskId::container_id`].
    ///
    /// # Errors
    ///
    /// If no container or several containers match.
    pub async fn find(&self, given: &str) -> Result<TaskId, CallError> {
        match self.matches(given).await? {
            Matches::Whole(id) => Ok(id),
            Matches::Beginnings(ids) => match ids[..] {
                [] => Err(CallError::NotFound(given.to_owned())),
                [id] => Ok(id),
                _ => Err(CallError::Conflict(format!(
                    "container \"{given}\" is ambiguous: several ids begin so\n       give more characters of the id"
                ))),
            },
        }
    }

    /// Returns whether [`Worker::find`] takes a text for the beginning of an id.
    pub async fn only_begins_an_id(&self, text: &str) -> bool {
        matches!(self.matches(text).await, Ok(Matches::Beginnings(ids)) if !ids.is_empty())
    }

    /// Returns the only task in this node's orders whose id begins with a short id.
    async fn task_with_short_id(&self, text: &str) -> Option<TaskId> {
        if text.len() != SHORT_ID_LENGTH {
            return None;
        }
        let tasks = self.table_tasks().await;
        let mut named = tasks.iter().map(|task| task.id).filter(|id| id.is_named_by(text));
        named.next().filter(|_| named.next().is_none())
    }

    async fn matches(&self, given: &str) -> Result<Matches, CallError> {
        let long = TaskId::from_container_id(given.trim_start_matches('/')).map(|id| id.to_string());
        let text = long.as_deref().unwrap_or(given);
        let name = text.trim_start_matches('/');
        let standings = self.standings();
        let whole = text.parse().ok().filter(|id: &TaskId| id.to_string() == text);
        let mut records = standings.values().map(|standing| &standing.record);
        if let Some(record) = records.find(|record| Some(record.id) == whole || record.name() == name) {
            return Ok(Matches::Whole(record.id));
        }
        // The name of a task's container ends with its id.
        let short = self.task_with_short_id(text).await;
        let id = short.or_else(|| name.rsplit('.').next()?.parse().ok());
        if let Some(id) = id
            && let Some(Standing { container: Some(container), record, .. }) = self.standing(id).await
            && (record.name() == name || (short.is_some() || id.to_string() == text) && container.is_running())
        {
            return Ok(Matches::Whole(id));
        }
        let runs = self.runs().await;
        // A container's id means its latest run. The id of any later task means that task's run.
        let by_id = |is_meant: &dyn Fn(TaskId) -> bool| {
            let mut meant = BTreeMap::new();
            for view in runs.iter().filter(|view| is_meant(view.id) || is_meant(view.task)) {
                let known = meant.entry(if is_meant(view.id) { view.id } else { view.task }).or_insert(view);
                *known = std::cmp::max_by_key(*known, view, |run| run.recency());
            }
            meant.into_values().map(|view| view.task).collect::<Vec<_>>()
        };
        let named = runs.iter().find(|view| view.name == name).map(|view| view.task);
        if let Some(id) = named.or_else(|| by_id(&|id| Some(id) == whole).pop()) {
            return Ok(Matches::Whole(id));
        }
        let views = without_earlier_runs(runs.clone());
        if let Some(view) = with_compose_name(&views, name)?
            && (view.pid > 0 || !self.runs_elsewhere(view.task).await)
        {
            return Ok(Matches::Whole(view.task));
        }
        // A whole name wins over the beginning of an id, even if only the managers can find its container.
        let is_name = text.is_empty() || views.iter().any(|view| view.service == name || view.compose_name == name);
        Ok(Matches::Beginnings(by_id(&|id| !is_name && id.starts_with(text))))
    }

    /// Returns whether the managers know of a task that runs in this task's slot on another node.
    async fn runs_elsewhere(&self, id: TaskId) -> bool {
        let own = self.table_tasks().await;
        let Some(task) = own.get(id).filter(|_| self.connected().is_some()) else { return false };
        let request = pb::LookupRequest { project: task.spec.stack().unwrap_or_default().into(), ..Default::default() };
        let slot = format!("{}.{}.", task.spec.name, task.slot);
        let rows = self.look_up(request).await.unwrap_or_default().tasks;
        let running = rows.iter().filter(|row| row.is_running);
        running.filter_map(|row| row.name.strip_prefix(&slot)?.parse().ok()).any(|other| own.get(other).is_none())
    }

    /// Like [`Worker::find`], for read-only operations. Also accepts a slot of a service (`web.2`), and returns the
    /// latest container of this slot on this node. Other operations must not use it, because the task may have moved to
    /// another node.
    ///
    /// # Errors
    ///
    /// If no container or several containers match.
    pub async fn find_shown(&self, text: &str) -> Result<TaskId, CallError> {
        let not_found = match self.find(text).await {
            Err(error @ CallError::NotFound(_)) => error,
            other => return other,
        };
        let views = self.containers().await;
        let in_slot = views.iter().filter(|view| view.name.strip_suffix(&format!(".{}", view.task)) == Some(text));
        match in_slot.max_by_key(|view| view.recency()) {
            Some(view) => Ok(view.task),
            None => with_compose_name(&views, text.trim_start_matches('/'))?.map(|view| view.task).ok_or(not_found),
        }
    }

    /// Like [`Worker::find`], for operations on standalone containers.
    ///
    /// # Errors
    ///
    /// Like [`Worker::find`], and if the container belongs to a service.
    pub async fn find_standalone(&self, text: &str) -> Result<TaskId, CallError> {
        let id = self.find(text).await?;
        if self.is_standalone(id) {
            return Ok(id);
        }
        let service = self.runs().await.into_iter().find(|view| view.task == id).map(|view| view.service);
        Err(of_service(text, &service.unwrap_or_default()))
    }

    pub fn is_standalone(&self, id: TaskId) -> bool {
        self.standings().contains_key(&id)
    }

    /// Returns the state of a container.
    pub async fn standing(&self, id: TaskId) -> Option<Standing> {
        if let Some(standing) = self.standings().get(&id) {
            return Some(standing.clone());
        }
        let (sender, receiver) = oneshot::channel();
        self.inner.agent.send(Event::Standing(id, sender)).await.ok()?;
        receiver.await.ok().flatten()
    }

    /// Returns the latest health checks of a container.
    pub fn checks(&self, id: TaskId) -> CheckLog {
        self.inner.shared.checks.of(id)
    }

    /// Restarts a container and keeps its files. A container of a service stays the same task.
    ///
    /// # Errors
    ///
    /// If the container does not start again, or if a container of a service is not running.
    pub async fn restart_container(&self, id: TaskId, stop: StopOrder) -> Result<(), CallError> {
        if self.is_standalone(id) {
            // Prevent the automatic removal during the restart.
            let _held = self.hold(id);
            self.stop_container(id, stop).await?;
            self.start_container(id).await?;
            self.publish(id, "restart", BTreeMap::new()).await;
            return Ok(());
        }
        let (told, restarted) = oneshot::channel();
        self.call(Call::Restart(id, stop, told)).await?;
        match restarted.await {
            Ok(result) => result.map_err(|failure| CallError::Conflict(failure.text))?,
            Err(_) => return Err(CallError::Unreachable("this node's worker has stopped".into())),
        }
        self.publish(id, "restart", BTreeMap::new()).await;
        Ok(())
    }

    /// Stops a project's container without managers. Its service stops when they return.
    ///
    /// # Errors
    ///
    /// If this node may not decide that.
    pub async fn stop_alone(&self, id: TaskId, stop: StopOrder) -> Result<(), CallError> {
        self.call(Call::Switch(id, Switch::Stop)).await?;
        self.stop_container(id, stop).await
    }

    /// Starts a project's container without managers, and waits until it runs.
    ///
    /// # Errors
    ///
    /// If this node may not decide that, or if the container does not start.
    pub async fn start_alone(&self, id: TaskId) -> Result<(), CallError> {
        let before = self.inner.host.containers().get(&id).cloned();
        // The sandbox of a container that has just stopped goes first.
        let starting = async {
            loop {
                match self.call(Call::Switch(id, Switch::Start)).await {
                    Err(CallError::Conflict(_)) => sleep(CONTAINER_POLL).await,
                    done => return done,
                }
            }
        };
        timeout(CALL_TIMEOUT, starting).await.map_err(|_| too_long(id))??;
        let running = async {
            loop {
                let now = self.inner.host.containers().get(&id).cloned();
                self.call(Call::CheckStart(id)).await?;
                if now.as_ref().is_some_and(Container::is_running) || now != before {
                    return Ok(());
                }
                sleep(CONTAINER_POLL).await;
            }
        };
        timeout(CALL_TIMEOUT, running).await.map_err(|_| too_long(id))?
    }

    /// Publishes an event of a container. Does nothing if the worker is stopping.
    pub(crate) async fn publish(&self, id: TaskId, action: &str, attributes: BTreeMap<String, String>) {
        let _ = self.inner.agent.send(Event::Deed(id, action.to_owned(), attributes)).await;
    }

    /// Waits until the container of a service has the wanted state. `is_so` gets `None` if the container was removed.
    pub(super) async fn until_container(
        &self,
        id: TaskId,
        is_so: impl Fn(Option<&Container>) -> bool,
    ) -> Result<(), CallError> {
        let waiting = async {
            while !is_so(self.inner.host.containers().get(&id)) {
                sleep(CONTAINER_POLL).await;
            }
        };
        timeout(CALL_TIMEOUT, waiting).await.map_err(|_| too_long(id))
    }

    /// Waits until the container of a service has stopped, and returns the result.
    pub(super) async fn await_end_of_task(&self, id: TaskId) -> Result<RunEnd, CallError> {
        loop {
            match self.inner.host.containers().get(&id) {
                Some(Container::Running { .. }) => sleep(CONTAINER_POLL).await,
                Some(Container::Exited { code, .. }) => return Ok(RunEnd { code: *code, ..RunEnd::default() }),
                Some(Container::Lost(why)) => {
                    return Ok(RunEnd { code: LOST_CODE, error: why.clone(), ..RunEnd::default() });
                }
                None => return Err(CallError::NotFound(id.to_string())),
            }
        }
    }
}

/// Finds a container by Compose's name. A running one wins over a stopped one of another service.
fn with_compose_name<'a>(views: &'a [ContainerView], name: &str) -> Result<Option<&'a ContainerView>, CallError> {
    let named = || views.iter().filter(|view| !name.is_empty() && view.compose_name == name);
    let has_running = named().any(|view| view.pid > 0);
    let mut found = named().filter(|view| view.pid > 0 || !has_running);
    match (found.next(), found.next()) {
        (Some(one), Some(other)) => Err(CallError::Conflict(format!(
            "container \"{name}\" is ambiguous: services {} and {} both have this container_name",
            one.service, other.service
        ))),
        (one, _) => Ok(one),
    }
}
