//! Reads the logs of containers.

use futures::StreamExt as _;
use futures::stream::{self, BoxStream};
use rswarm_api::{Wire as _, pb};
use rswarm_runtime::{KeptLog, LogNews, LogOwner};
use rswarm_types::TaskId;
use rswarm_types::assignment::AssignedTask;
use rswarm_types::load::LoadQuestion;
use rswarm_types::session::{LogBatch, LogLine, LogSource, StreamRequest};
use rswarm_types::task::Slot;

use super::RealHost;
use crate::host::Host;

/// Returns under which name a task's log may outlive its container.
pub(super) fn owner(task: &AssignedTask) -> Option<LogOwner> {
    let slot = if let Slot::Number(number) = task.slot { number } else { 0 };
    let is_kept = !task.is_standalone() && !task.spec.is_one_off();
    is_kept.then(|| LogOwner { service: task.service.to_string(), slot })
}

impl RealHost {
    pub(super) fn merged_logs(&self, request: &StreamRequest) -> BoxStream<'static, LogBatch> {
        if let Some(domain) = &request.edge_domain {
            return self.edge.logs(self.node, domain, request);
        }
        let matches = match rswarm_types::log::filter(&request.grep) {
            Ok(matches) => matches,
            Err(why) => return stream::iter([LogBatch::Problem { task: None, why }]).boxed(),
        };
        let (containers, node) = (self.containers(), self.node);
        let (found, missing): (Vec<_>, Vec<_>) = request.logs().into_iter().partition(|source| {
            containers.contains_key(&source.task) || self.runtime.has_kept_log(&source.task.to_string())
        });
        let missing = missing.into_iter().map(move |LogSource { task, .. }| LogBatch::Gone {
            task,
            node,
            why: format!("task {task} has no container on this node"),
        });
        let tasks: Vec<TaskId> = found.iter().map(|source| source.task).collect();
        let details: Vec<LogBatch> = if request.with_details {
            let of_task =
                |task: &TaskId| LogBatch::Details { task: *task, details: self.runtime.log_details(&task.to_string()) };
            tasks.iter().map(of_task).collect()
        } else {
            Vec::new()
        };
        let until_ns = request.until_ns;
        let sources = found.into_iter().map(|LogSource { task, tail, since_ns, known }| rswarm_runtime::LogSource {
            id: task.to_string(),
            tail,
            since_ns,
            known,
            until_ns,
        });
        let batches = self.runtime.merged_logs(sources.collect(), request.follow).map(move |news| match news {
            LogNews::Lines(lines) => {
                let line = |(n, line): (usize, rswarm_runtime::LogLine)| LogLine {
                    task: tasks[n],
                    node,
                    is_stderr: line.is_stderr,
                    at_ns: line.at_ns,
                    text: line.text,
                    is_unended: line.is_unended,
                };
                LogBatch::Lines(lines.into_iter().map(line).filter(|line| matches(&line.text)).collect())
            }
            LogNews::Current => LogBatch::Current,
            LogNews::Unreadable(n, error) => {
                LogBatch::Problem { task: Some(tasks[n]), why: format!("cannot read the log: {error}") }
            }
        });
        let batches =
            batches.filter(|batch| std::future::ready(!matches!(batch, LogBatch::Lines(lines) if lines.is_empty())));
        stream::iter(missing.chain(details)).chain(batches).boxed()
    }

    pub(super) fn logged_tasks(&self, question: &LoadQuestion) -> Vec<pb::LoggedTask> {
        let services = question.services.iter().filter(|_| question.is_of_logs);
        let logged = |(id, log): (String, KeptLog)| {
            let task = id.parse::<TaskId>().ok()?.to_pb();
            Some(pb::LoggedTask { task, slot: log.owner.slot, ended_at: log.ended_ms, ..Default::default() })
        };
        services.flat_map(|service| self.runtime.logs_of_service(&service.to_string())).filter_map(logged).collect()
    }
}
