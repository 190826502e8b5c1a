//! Handles commands of users for a service's container. When the container exits, the agent reports this as usual, and
//! the cluster decides what happens next.

use std::sync::Arc;
use std::time::Duration;

use rswarm_metrics::recorded::CONTAINER_START;
use rswarm_types::assignment::{AssignedNetwork, AssignedTask, Assignments};
use rswarm_types::signal;
use rswarm_types::spec::{NetworkAttachment, PublishMode};
use rswarm_types::standalone::{RunEnd, Standalone};
use rswarm_types::task::Attachment;
use rswarm_types::{TaskId, TimestampMs};
use tokio::time::{sleep, timeout};

use super::{Agent, Call, CallError, Done};
use crate::host::{Host, StartFailure, StopSignal};
use crate::limits::{CONTAINER_POLL, KILL_WAIT};
use crate::local::rules::LOST_CODE;
use crate::local::standing::{Phase, Standing};
use crate::plan::{Container, Wellness, Work, grace};
use crate::view::labels;
use rswarm_types::NodeId;
use rswarm_types::spec::{Mount, MountKind, RestartCondition, RestartPolicy};
use rswarm_types::standalone::RestartRule;

/// Returns Swarm's name for a task, which is also the name of its container.
fn name(task: &AssignedTask) -> String {
    format!("{}.{}.{}", task.spec.name, task.slot, task.id)
}

impl Agent {
    pub(super) fn call_on_task(&mut self, task: &Arc<AssignedTask>, call: Call) -> Result<(), CallError> {
        let (id, now) = (task.id, self.now_ms());
        let is_running = self.is_running(id);
        let not_running = || CallError::Conflict(format!("container {} is not running", name(task)));
        match call {
            Call::Stop(_, order) => {
                if is_running {
                    self.local(id).stopped_by_hand = Some(order.grace.unwrap_or_else(|| grace(task)));
                    if let StopSignal::Number(number) = wanted(&order.signal)? {
                        self.signal(id, StopSignal::Number(number));
                        self.local(id).stop_sent_ms = Some(now);
                    }
                }
                Ok(())
            }
            Call::Switch(_, switch) => self.switch(task, switch),
            Call::CheckStart(_) => self.check_start(id),
            Call::Kill(..) | Call::Restart(..) if !is_running => Err(not_running()),
            Call::Kill(_, libc::SIGKILL) => {
                self.signal(id, StopSignal::Kill);
                Ok(())
            }
            Call::Kill(_, number) => {
                self.signal(id, StopSignal::Number(number));
                Ok(())
            }
            Call::Remove { force: false, .. } if is_running => Err(CallError::Running(name(task))),
            Call::Remove { volumes, keeps_log, .. } => {
                let earlier = if keeps_log { Vec::new() } else { self.earlier_runs(task) };
                for run in earlier.into_iter().chain([id]) {
                    let local = self.local(run);
                    (local.removed_by_hand, local.keeps_volumes, local.drops_log) = (true, !volumes, !keeps_log);
                }
                if is_running {
                    self.signal(id, StopSignal::Kill);
                }
                Ok(())
            }
            Call::Restart(_, order, told) => {
                let (signal, grace) = (wanted(&order.signal)?, order.grace.unwrap_or_else(|| grace(task)));
                let Some(orders) = self.merged.clone() else { return Err(not_running()) };
                let (host, task) = (Arc::clone(&self.host), Arc::clone(task));
                self.spawn(id, async move {
                    let result = restart(&*host, &task, &orders, signal, grace).await;
                    // Ignore errors: the caller may have disconnected.
                    let _ = told.send(result.clone());
                    Done::Started(result)
                });
                let local = self.local(id);
                // Treat the whole restart as a start, so that the exit in the middle of it is not reported.
                (local.work, local.wellness) = (Some(Work::Start), Wellness::Unknown);
                Ok(())
            }
            Call::Create(_) | Call::Start(_) | Call::Join(..) | Call::Change(..) => {
                Err(of_service(&name(task), &task.spec.name))
            }
        }
    }

    /// Returns the stopped runs and containers that a project's container hides. They would appear after its removal.
    fn earlier_runs(&self, task: &AssignedTask) -> Vec<TaskId> {
        // Containers from before feature level 7 have no numbers.
        let ended = |id| self.found.get(&id).and_then(super::wall_ms);
        let run = |id| (self.host.identity(id).map_or(0, |identity| identity.run), ended(id));
        let is_earlier = |other: &&Arc<AssignedTask>| {
            (other.service, other.slot) == (task.service, task.slot)
                && self.found.get(&other.id).is_some_and(|container| !container.is_running())
                && run(other.id) <= run(task.id)
        };
        self.assigned.values().filter(|other| task.spec.is_compose() && is_earlier(other)).map(|it| it.id).collect()
    }

    /// Returns the state of a service's container in the same format as that of a standalone container.
    pub(super) fn standing_of_task(&self, id: TaskId) -> Option<Standing> {
        let (task, local) = (&self.host.filled_in(self.assigned.get(&id)?), self.tasks.get(id)?);
        let mut spec = task.spec.as_ref().clone();
        let image = spec.task.container.image.clone();
        spec.name = name(task);
        spec.task.container.labels = labels(task, self.shared.node);
        // Ports in ingress mode belong to all nodes, but the users of a project look for them at its containers.
        let is_compose = spec.is_compose();
        spec.endpoint.ports.retain(|port| is_compose || port.mode == PublishMode::Host);
        spec.task.container.mounts.extend(file_mounts(task, self.shared.node));
        let mut host = Arc::clone(&spec.task.container.host);
        if !task.exposed.is_empty() {
            Arc::make_mut(&mut host).exposed.clone_from(&task.exposed);
        }
        let mut attachments = task.attachments.clone();
        let is_mesh = |network: &&AssignedNetwork| crate::view::shows_as_mesh(task, network);
        let networks = self.merged.as_ref().map(|table| &table.networks);
        if let Some(mesh) = networks.and_then(|all| all.iter().find(is_mesh)) {
            let target = mesh.id.to_string();
            spec.task.networks.push(NetworkAttachment { target, ..NetworkAttachment::default() });
            attachments.push(Attachment { network: mesh.id, addresses: task.ingress, aliases: Vec::new() });
        }
        let status = &local.status;
        let last = match &local.container {
            Some(Container::Exited { code, at_ms, .. }) => {
                Some(RunEnd { code: *code, at: TimestampMs(*at_ms), ..RunEnd::default() })
            }
            Some(Container::Lost(why)) => {
                Some(RunEnd { code: LOST_CODE, error: why.clone(), at: status.at, ..RunEnd::default() })
            }
            Some(Container::Running { .. }) | None => None,
        };
        let created = match &local.container {
            Some(Container::Running { started_at_ms, .. }) => TimestampMs(*started_at_ms),
            _ => status.at,
        };
        let identity = self.host.identity(id);
        Some(Standing {
            record: Standalone {
                id,
                host,
                restart: if is_compose && !spec.runs_once() {
                    restart_rule(&spec.task.restart)
                } else {
                    RestartRule::default()
                },
                spec: Arc::new(spec),
                image,
                created: identity.as_ref().map_or(created, |identity| TimestampMs(identity.created_ms)),
                restarts: identity.map_or(0, |identity| identity.restarts) + local.revivals,
                last,
                ..Standalone::default()
            },
            phase: match &local.container {
                Some(Container::Running { .. }) => Phase::Running,
                Some(_) => Phase::Exited,
                None => Phase::Created,
            },
            run: 0,
            container: local.container.clone(),
            wellness: local.wellness.clone(),
            attachments,
            ports: if is_compose { crate::view::all_ports(Some(task), local) } else { local.host_ports.clone() },
        })
    }
}

/// Returns the mounts that Docker would show for those files, secrets and configs of a project that are on this node.
fn file_mounts(task: &AssignedTask, node: NodeId) -> impl Iterator<Item = Mount> {
    task.spec.task.container.files.iter().filter(|file| file.fills.is_empty()).filter_map(move |file| {
        let (source, read_only) = match file.original.as_ref().filter(|original| original.node == node) {
            Some(original) => (&original.path, !original.is_writable),
            None => (&task.source_files.iter().find(|own| own.id == file.id)?.path, true),
        };
        Some(Mount {
            kind: MountKind::Bind,
            source: source.clone(),
            target: file.path(),
            read_only,
            ..Mount::default()
        })
    })
}

/// Returns the rule of Docker that is nearest to the restart policy of a project's service.
fn restart_rule(policy: &RestartPolicy) -> RestartRule {
    match policy.condition {
        RestartCondition::None => RestartRule::No,
        RestartCondition::OnFailure => RestartRule::OnFailure { max: policy.max_attempts },
        RestartCondition::Any => RestartRule::UnlessStopped,
    }
}

/// Returns the error for a command that does not work on a service's container. It names the `service` commands to use
/// instead.
pub fn of_service(container: &str, service: &str) -> CallError {
    CallError::Conflict(format!(
        "container {container} is a task of service \"{service}\": the cluster decides about it\n       \
         use: rswarm service scale|update|rm {service}"
    ))
}

fn wanted(text: &str) -> Result<StopSignal, CallError> {
    if text.is_empty() {
        return Ok(StopSignal::Stop);
    }
    signal::number(text)
        .map(StopSignal::Number)
        .map_err(|error| CallError::Invalid(format!("invalid --signal {error}")))
}

/// Stops a container, kills it after the grace period, and starts it again with the files that it has written.
async fn restart(
    host: &dyn Host,
    task: &AssignedTask,
    orders: &Assignments,
    signal: StopSignal,
    grace: Duration,
) -> Result<(), StartFailure> {
    let failed = |text: String| StartFailure { text, exit_code: None };
    host.runs_again(task.id);
    for (signal, patience) in [(signal, grace), (StopSignal::Kill, KILL_WAIT)] {
        host.signal(task.id, Some(task), signal).await.map_err(failed)?;
        let ended = async {
            while host.containers().get(&task.id).is_some_and(Container::is_running) {
                sleep(CONTAINER_POLL).await;
            }
        };
        if timeout(patience, ended).await.is_ok() {
            host.mount(task).await?;
            return CONTAINER_START.time(host.start(task, orders)).await;
        }
    }
    Err(failed("the container does not exit, even after SIGKILL".into()))
}
