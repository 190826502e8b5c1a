//! Runs the health checks of running containers.

use std::collections::BTreeMap;
use std::sync::Arc;

use rswarm_metrics::recorded::HEALTH_CHECKS;
use rswarm_types::TaskId;
use rswarm_types::assignment::AssignedTask;
use rswarm_types::message::TaskFailure;
use rswarm_types::task_state::TaskState;
use tokio::sync::mpsc;
use tokio::time::Instant;

use super::{Agent, Done, Event};
use crate::enter::new_command_id;
use crate::health::{Check, CheckRun, Health, ProbeResult, Verdict};
use crate::host::Host;
use crate::plan::{Wellness, Work};
use crate::shared::Shared;

impl Agent {
    pub(super) fn take_wellness(&mut self, id: TaskId, wellness: Wellness) {
        self.tell_health(id, &wellness);
        let has_session = self.shared.news.borrow().connected.is_some();
        let spec = self.assigned.get(&id).map(|task| &task.spec).filter(|own| own.serves_while_unhealthy());
        let Some(local) = self.tasks.get_mut(id) else { return };
        match local.wellness {
            // The restart for its health has begun, so a late recovery must not make that end look like a normal one.
            Wellness::Unhealthy(_) if local.stop_sent_ms.is_some() => return,
            Wellness::Unhealthy(_) => {}
            // A project's container is only stopped if it has been healthy, and a manager will start it again.
            Wellness::Healthy => {
                local.is_spared = spec.is_some_and(|spec| !has_session || !spec.is_restarted_after(TaskState::Failed));
            }
            _ => local.is_spared = spec.is_some(),
        }
        local.wellness = wellness;
    }

    /// Starts a health check for each running container without one.
    pub(super) fn watch_health(&mut self) {
        let is_unwatched = |id: &&TaskId| {
            let is_starting = self.tasks.get(**id).is_some_and(|local| local.work == Some(Work::Start));
            self.is_running(**id) && !is_starting && !self.watches.contains_key(*id)
        };
        let unwatched: Vec<TaskId> = self.planned.iter().filter(is_unwatched).copied().collect();
        for id in unwatched {
            let was_well = self.tasks.get(id).is_some_and(|local| {
                local.status.state == TaskState::Running && local.status.failure() != TaskFailure::Unhealthy
            });
            let Some(task) = self.assigned.get(&id).cloned() else { continue };
            // A standalone container keeps running while it is unhealthy, so its state does not show that it was
            // healthy.
            let was_well = was_well && !task.is_standalone();
            let (host, shared, inbox) = (Arc::clone(&self.host), Arc::clone(&self.shared), self.inbox.clone());
            let handle = self.spawn(id, async move {
                watch_health(&*host, &shared, task, was_well, inbox).await;
                Done::Watched
            });
            self.watches.insert(id, handle);
        }
    }
}

/// Checks the health of a container repeatedly. `was_well` is set if the container was already healthy before the
/// daemon restarted.
async fn watch_health(
    host: &dyn Host,
    shared: &Shared,
    task: Arc<AssignedTask>,
    was_well: bool,
    inbox: mpsc::Sender<Event>,
) {
    shared.checks.forget(task.id);
    let say = async |wellness| inbox.send(Event::Wellness(task.id, wellness)).await.is_ok();
    let Some(check) = host.check(&task).await else {
        say(Wellness::Unchecked).await;
        return;
    };
    let began = Instant::now();
    let mut health = Health::new(check.clone(), was_well);
    if !say(if was_well { Wellness::Healthy } else { Wellness::Starting }).await {
        return;
    }
    loop {
        tokio::time::sleep(health.pause(began.elapsed())).await;
        let asked = host.wall();
        let result = probe(host, task.id, &check, &inbox).await;
        HEALTH_CHECKS.count(result.code != Some(0));
        let verdict = health.take(began.elapsed(), &result);
        shared.checks.add(task.id, CheckRun { began: asked, ended: host.wall(), result }, health.failures());
        let goes_on = match verdict {
            None => true,
            Some(Verdict::Healthy) => say(Wellness::Healthy).await,
            Some(Verdict::Unhealthy(words)) => {
                tracing::warn!(task.id = %task.id, words, "container is unhealthy");
                // Other unhealthy tasks are stopped. These keep running, and may recover.
                say(Wellness::Unhealthy(words)).await && (task.is_standalone() || task.spec.may_start_slowly())
            }
        };
        if !goes_on {
            return;
        }
    }
}

/// Runs a health check once. As in Docker, it has the same events as any other command in the container.
async fn probe(host: &dyn Host, id: TaskId, check: &Check, inbox: &mpsc::Sender<Event>) -> ProbeResult {
    let mut attributes = BTreeMap::from([("execID".to_owned(), new_command_id(host))]);
    let (program, arguments) = check.argv.split_first().map_or(("", &[][..]), |(first, rest)| (first.as_str(), rest));
    for action in ["exec_create", "exec_start"] {
        let action = format!("{action}: {program} {}", arguments.join(" "));
        // Ignore errors: the agent may have stopped.
        let _ = inbox.send(Event::Deed(id, action, attributes.clone())).await;
    }
    let result = host.probe(id, &check.argv, check.timeout).await;
    attributes.insert("exitCode".to_owned(), result.code.unwrap_or(-1).to_string());
    let _ = inbox.send(Event::Deed(id, "exec_die".to_owned(), attributes)).await;
    result
}
