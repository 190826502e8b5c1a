//! Applies the task statuses that agents report. States only move forward, and an agent can only report its own tasks,
//! in its latest session.

use rswarm_types::level::SAFE_DEFAULTS_LEVEL;
use rswarm_types::level::stored::{FETCH_LEVEL, HEALING_LEVEL, HOME_LEVEL, RECORD_LEVEL};
use rswarm_types::limits::{FAULT_THRESHOLD, FAULT_WINDOW_MS};
use rswarm_types::service_data::IMAGE_VOLUMES_MAX;
use rswarm_types::spec::{Control, Role};
use rswarm_types::task::{Slot, Task, TaskStatus};
use rswarm_types::task_state::TaskState;
use rswarm_types::{NodeId, TaskId, TimestampMs};

use super::Draft;

/// Maximum number of failures to keep per slot: twice the number after which the scheduler avoids a node.
const FAILURES_KEPT: usize = 2 * FAULT_THRESHOLD;

impl Draft {
    pub(super) fn report(&mut self, node: NodeId, epoch: u64, statuses: &[(TaskId, TaskStatus)]) {
        if !self.state.node(node).is_some_and(|record| record.session_epoch == epoch && epoch != 0) {
            return;
        }
        for (id, status) in statuses {
            // Managers only track the networks of standalone containers, not their status.
            let is_its = |task: &Task| task.node == Some(node) && !task.is_attachment();
            if let Some(task) = self.task(*id).filter(is_its) {
                let task = self.take_switch(node, task, status);
                self.take_status(node, task, status);
            }
        }
    }

    /// Lets a service follow the `stop` or `start` that a user has given for its container without managers.
    fn take_switch(&mut self, node: NodeId, mut task: Task, reported: &TaskStatus) -> Task {
        let may_control = self
            .state
            .node(node)
            .is_some_and(|own| own.membership.role == Role::Manager || own.spec.control == Control::Full);
        let is_news = self.state.level() >= HOME_LEVEL && reported.switched != task.status.switched;
        if let Some(switch) = reported.switched.filter(|_| is_news && may_control && task.spec.is_compose()) {
            task.status.switched = Some(switch);
            self.put_task(task.clone());
            // The service may have been removed meanwhile.
            self.follow_switch(task.service, switch).unwrap_or_default();
        }
        self.task(task.id).unwrap_or(task)
    }

    fn take_status(&mut self, node: NodeId, mut task: Task, reported: &TaskStatus) {
        let image_port = if self.state.level() >= 3 { reported.image_port.max(task.status.image_port) } else { 0 };
        // A node that has lost its ledger no longer knows the image's volumes.
        let source = if reported.image_volumes.is_empty() || self.state.level() < RECORD_LEVEL {
            &task.status
        } else {
            reported
        };
        let image_volumes = source.image_volumes.iter().take(IMAGE_VOLUMES_MAX).cloned().collect();
        // A restarted daemon has forgotten the download, but still has the image.
        let fetch =
            reported.fetch.clone().or_else(|| task.status.fetch.clone()).filter(|_| self.state.level() >= FETCH_LEVEL);
        let error_kind = reported.error_kind.and_then(|kind| self.state.storable(kind));
        let is_of_slot = |id: &TaskId| {
            self.state.task(*id).is_none_or(|first| (first.service, first.slot) == (task.service, task.slot))
        };
        let has_container = task.spec.is_compose() && self.state.level() >= HOME_LEVEL;
        let container = reported.container.filter(is_of_slot).or(task.status.container).filter(|_| has_container);
        // A node that has lost its ledger looks at the mounts again only while the container runs.
        let has_looked = !(reported.shared_mounts.is_empty() && reported.disk_mounts.is_empty());
        let mounts = if has_looked && self.state.level() >= SAFE_DEFAULTS_LEVEL { reported } else { &task.status };
        let of_spec = |paths: &[String]| paths.iter().take(task.spec.task.container.mounts.len()).cloned().collect();
        let reported = &TaskStatus {
            shared_mounts: of_spec(&mounts.shared_mounts),
            disk_mounts: of_spec(&mounts.disk_mounts),
            is_checked: reported.is_checked && self.state.level() >= SAFE_DEFAULTS_LEVEL,
            switched: task.status.switched,
            container,
            error_kind,
            image_port,
            image_volumes,
            fetch,
            ..reported.clone()
        };
        let known = &task.status;
        if known.state.agent_may_report(reported.state) {
            let mut status = reported.clone();
            status.applied = self.at;
            status.sandbox_gone &= status.state.is_terminal();
            status.lacks_space &= self.state.level() >= 3;
            let becomes = status.state;
            task.status = status;
            if becomes == TaskState::Running {
                task.running_since = self.at;
                self.note_image_port(&task);
            }
            // A short task may complete before its node reports that it runs. Its data is on that node all the same.
            let has_left_data =
                becomes == TaskState::Complete && task.spec.runs_to_an_end() && task.spec.data().next().is_some();
            if has_left_data && !task.has_run() && self.state.level() >= HEALING_LEVEL {
                task.running_since = self.at;
            }
            if matches!(becomes, TaskState::Failed | TaskState::Rejected) {
                self.count_failure(node, &mut task);
            }
        } else if known.state.is_terminal() {
            // A terminal state never changes. After it, the agent can only report that the sandbox is gone.
            if known.sandbox_gone || !reported.sandbox_gone || !reported.state.is_terminal() {
                return;
            }
            task.status.sandbox_gone = true;
        } else if known.state == reported.state && known.state >= TaskState::Assigned {
            let mut status = reported.clone();
            status.applied = known.applied;
            status.sandbox_gone = false;
            let is_news = TaskStatus { at: known.at, ..status.clone() } != *known;
            if !is_news {
                return;
            }
            task.status = status;
        } else {
            return;
        }
        self.put_task(task);
    }

    fn count_failure(&mut self, node: NodeId, task: &mut Task) {
        let is_old = |version: u64| task.spec_version < version;
        if self.state.restarts(task.service, task.slot).is_some_and(|history| is_old(history.spec_version)) {
            return;
        }
        let mut history = self.history(task.service, task.slot, task.spec_version);
        let now = self.at;
        let is_recent = |(_, at): &(NodeId, TimestampMs)| now.0.saturating_sub(at.0) <= FAULT_WINDOW_MS;
        history.full_nodes.retain(is_recent);
        if task.status.lacks_space {
            let is_only_choice = matches!(task.slot, Slot::Node(_));
            task.status.lacks_space = !is_only_choice && history.full_nodes.iter().all(|(full, _)| *full != node);
            history.full_nodes.retain(|(full, _)| *full != node);
            history.full_nodes.push((node, now));
        }
        history.failures.retain(is_recent);
        history.failures.push((node, now));
        let surplus = history.failures.len().saturating_sub(FAILURES_KEPT);
        history.failures.drain(..surplus);
        self.state.put_restarts(history);
    }
}
