//! Reads the logs of a service or a task from the nodes that have them.

mod edge;
mod merge;
mod tap;

use std::collections::BTreeMap;
use std::time::Duration;

use futures::FutureExt as _;
use futures::stream::BoxStream;
use rswarm_api::{Wire, pb};
use rswarm_store::{State, rules};
use rswarm_types::access::AccessRole;
use rswarm_types::load::LoadQuestion;
use rswarm_types::log;
use rswarm_types::session::{LogBatch, LogSource};
use rswarm_types::task::Task;
use rswarm_types::task_state::TaskState;
use rswarm_types::{NodeId, ServiceId, TaskId, TimestampMs};
use tokio::sync::mpsc;
use tokio::task::JoinSet;
use tokio::time::{Instant, sleep_until};
use tokio_stream::wrappers::ReceiverStream;
use tonic::{Request, Status};

use super::ControlService;
use super::access::authorize::Permit;
use super::access::visible::stack_of_task;
use merge::{Item, Merge, Order};
use tap::Tap;

/// Maximum number of messages that wait for the client.
const QUEUE_LENGTH: usize = 2;
/// Maximum number of batches per node that wait to be merged.
const TAP_QUEUE: usize = 1;
/// Minimum time between two searches for new tasks. Tasks that start together are then requested together.
const LOOK_PERIOD: Duration = Duration::from_millis(200);

pub(super) type LogStream = BoxStream<'static, Result<pb::StreamData, Status>>;

/// Returns the service or task that a name means, and its stack. A container's name wins over the beginning of an id.
fn target_named<'a>(permit: &Permit, state: &'a State, name: &str) -> Result<(Target, Option<&'a str>), Status> {
    let target = |task: &Task| match task.spec.is_compose() && task.container().is_named_by(name) {
        true => Target::Container(task.service, task.container()),
        false => Target::Task(task.id),
    };
    let task = || permit.task(state, name).map(|task| (target(task), stack_of_task(state, task)));
    let service = match permit.service(state, name) {
        Ok(service) => service,
        Err(error) => return task().map_err(|_| error),
    };
    let is_container = service.spec.name != name && service.id.to_string() != name && state.find_slot(name).is_some();
    let container = if is_container { task().ok() } else { None };
    Ok(container.unwrap_or((Target::Service(service.id), rules::stack_of_service(service))))
}

fn runs_of(state: &State, service: ServiceId, container: TaskId) -> impl Iterator<Item = &std::sync::Arc<Task>> {
    state.tasks_of_service(service).filter(move |task| task.container() == container)
}

/// Returns whether the task may have produced output. Tasks that exit immediately are never seen in the state
/// `Running`, so the state alone is not enough.
fn may_have_lines(task: &Task) -> bool {
    let is_started = matches!(task.status.state, TaskState::Starting | TaskState::Running | TaskState::Complete);
    is_started || task.running_since != TimestampMs(0) || task.status.exit_code.is_some()
}

/// The object whose logs are read.
#[derive(Clone, Copy, Debug)]
enum Target {
    Service(ServiceId),
    Task(TaskId),
    /// All runs of a project's container.
    Container(ServiceId, TaskId),
    /// The access log of all edges.
    Edges,
}

/// A task whose log has been requested, with its state at that time.
#[derive(Clone, Copy, Debug)]
struct Asked {
    at: TaskState,
    /// Whether the log could not be read because the task had no container yet.
    is_early: bool,
}

/// What to do with an item of a node's log stream.
#[expect(clippy::large_enum_variant, reason = "nearly every verdict has data, and none is stored")]
enum Verdict {
    Send(pb::StreamData),
    /// Send nothing to the client, because no lines are missing.
    Nothing,
    /// Request the log again when the task's state has changed.
    AskAgain,
}

/// One client's request for logs.
struct Reading {
    service: ControlService,
    wanted: pb::LogsRequest,
    target: Target,
    asked: BTreeMap<TaskId, Asked>,
    /// Tasks whose logs the nodes have kept, and that were not requested yet.
    former: Vec<(TaskId, NodeId)>,
}

impl ControlService {
    /// Streams existing log lines in order of time. With `follow`, continues with new lines, also from tasks that start
    /// later.
    pub(super) async fn log_stream(&self, request: Request<pb::LogsRequest>) -> Result<LogStream, Status> {
        let permit = self.permit(&request, "Logs")?;
        let wanted = request.into_inner();
        log::filter(&wanted.grep).map(drop).map_err(|why| Status::invalid_argument(format!("invalid grep: {why}")))?;
        let state = self.read().await?.state;
        let (target, stack) = target_named(&permit, &state, &wanted.name)?;
        if wanted.with_details {
            // Details may contain the values of variables.
            permit.require("service.logs with --details", AccessRole::Deployer, stack)?;
        }
        Ok(self.while_permitted(&permit, self.start_reading(wanted, target)))
    }

    fn start_reading(&self, wanted: pb::LogsRequest, target: Target) -> LogStream {
        let reading = Reading { service: self.clone(), wanted, target, asked: BTreeMap::new(), former: Vec::new() };
        let (sender, receiver) = mpsc::channel(QUEUE_LENGTH);
        let stop = self.core.stopping();
        self.core.tasks().spawn(async move {
            tokio::select! {
                () = stop.cancelled() => {
                    // If the queue is full, the client does not get this message, and only notices that the connection
                    // ends.
                    let _ = sender.try_send(Err(Status::unavailable("this manager is shutting down; continue with --since")));
                }
                () = sender.closed() => {}
                () = reading.run(&sender) => {}
            }
        });
        Box::pin(ReceiverStream::new(receiver))
    }
}

impl Reading {
    async fn run(mut self, out: &mpsc::Sender<Result<pb::StreamData, Status>>) {
        let consensus = self.service.core.consensus.clone();
        let former = self.find_former().await;
        if former != pb::StreamData::default() && out.send(Ok(former)).await.is_err() {
            return;
        }
        let mut news = consensus.watch();
        let (mut merge, mut taps) = (Merge::default(), JoinSet::new());
        let mut look_at = Instant::now();
        let (mut is_first, mut may_grow, mut has_changed) = (true, true, true);
        loop {
            if may_grow && has_changed && look_at <= Instant::now() {
                has_changed = false;
                may_grow = self.ask(&consensus.local().state, is_first, &mut merge, &mut taps);
                is_first = false;
                look_at = Instant::now() + LOOK_PERIOD;
            }
            let changed = async {
                if !has_changed {
                    // This cannot fail, because the sender exists as long as the manager.
                    let _ = news.changed().await;
                    has_changed = true;
                }
                sleep_until(look_at).await;
            };
            let item = tokio::select! {
                Some(item) = merge.next() => item,
                Some(_) = taps.join_next() => continue,
                () = changed, if may_grow => continue,
                else => return,
            };
            let verdict = match item {
                Item::Lines(lines) => Verdict::Send(pb::StreamData { lines: lines.to_pb(), ..Default::default() }),
                Item::Details { task, details } => Verdict::Send(LogBatch::Details { task, details }.to_pb()),
                Item::Problem { node, task, text } => self.judge(node, task, Some(&text)),
                Item::Gone { node, task } => self.judge(node, Some(task), None),
                Item::Ended(tasks) => Verdict::Send(pb::StreamData { ended: tasks.to_pb(), ..Default::default() }),
                Item::Current => Verdict::Nothing,
            };
            let data = match verdict {
                Verdict::Send(data) => data,
                Verdict::Nothing => continue,
                Verdict::AskAgain => {
                    (may_grow, has_changed) = (true, true);
                    continue;
                }
            };
            if out.send(Ok(data)).await.is_err() {
                return;
            }
        }
    }

    /// Asks the nodes for the tasks whose logs have outlived their records.
    async fn find_former(&mut self) -> pb::StreamData {
        let (core, wanted) = (&self.service.core, &self.wanted);
        let state = core.consensus.local().state;
        let Target::Service(id) = self.target else { return pb::StreamData::default() };
        if !wanted.with_history {
            return pb::StreamData::default();
        }
        let question = LoadQuestion { services: vec![id], is_of_logs: true, ..LoadQuestion::default() };
        let (answers, missing) = crate::cluster::load::histories(core, &self.service.peers, &state, &question).await;
        let (state, mut all) = (core.consensus.local().state, Vec::new());
        for (node, history) in answers {
            let is_recent = |log: &pb::LoggedTask| log.ended_at == 0 || log.ended_at >= wanted.since_ns / 1_000_000;
            for logged in history.logs.into_iter().filter(is_recent) {
                if let Some(task) = TaskId::from_pb(logged.task.clone()).ok().filter(|id| state.task(*id).is_none()) {
                    self.former.push((task, node));
                    all.push(pb::LoggedTask { node: node.to_pb(), ..logged });
                }
            }
        }
        // These nodes may never have had a task of the service, so this is a note and no failure.
        let note = format!(
            "logs of removed tasks may be on nodes that do not answer: {}",
            rswarm_review::diagnose::shorten(&missing)
        );
        let is_gone = !missing.is_empty() && wanted.since_ns > 0;
        pb::StreamData { former: all, is_gone, error: if is_gone { note } else { String::new() }, ..Default::default() }
    }

    /// Requests the logs of new tasks, with one request per node. Returns whether more tasks may follow.
    fn ask(&mut self, state: &State, is_first: bool, merge: &mut Merge, taps: &mut JoinSet<()>) -> bool {
        let mut nodes: BTreeMap<NodeId, BTreeMap<TaskId, LogSource>> = BTreeMap::new();
        let tasks: Vec<_> = match self.target {
            Target::Service(id) => state.tasks_of_service(id).collect(),
            Target::Task(id) => state.task(id).into_iter().collect(),
            Target::Container(service, id) => runs_of(state, service, id).collect(),
            Target::Edges => {
                self.ask_edges(state, is_first, merge, taps);
                Vec::new()
            }
        };
        for task in tasks {
            let is_news = self.asked.get(&task.id).is_none_or(|asked| asked.is_early && asked.at != task.status.state);
            let Some(node) = task.node.filter(|_| is_news && may_have_lines(task)) else { continue };
            self.asked.insert(task.id, Asked { at: task.status.state, is_early: false });
            // `--tail` only applies to tasks that exist at the start. The logs of later tasks are shown from their
            // beginning.
            let tail = self.wanted.tail.filter(|_| is_first);
            let source = LogSource { task: task.id, tail, since_ns: self.wanted.since_ns, known: 0 };
            nodes.entry(node).or_default().insert(task.id, source);
        }
        let has_history = !self.former.is_empty();
        for (task, node) in self.former.drain(..) {
            let source = LogSource { task, tail: self.wanted.tail, since_ns: self.wanted.since_ns, known: 0 };
            nodes.entry(node).or_default().insert(task, source);
        }
        self.asked.retain(|id, _| matches!(self.target, Target::Edges) || state.task(*id).is_some());
        for (node, sources) in nodes {
            let (sender, receiver) = mpsc::channel(TAP_QUEUE);
            merge.add(receiver, if is_first { Order::ByTime } else { Order::Current });
            let (core, peers) = (self.service.core.clone(), self.service.peers.clone());
            taps.spawn(
                Tap {
                    core,
                    peers,
                    node,
                    sources,
                    follow: self.wanted.follow,
                    with_details: self.wanted.with_details,
                    edge_domain: None,
                    has_history,
                    selection: (self.wanted.grep.clone(), self.wanted.until_ns.filter(|_| !self.wanted.follow)),
                    out: sender,
                }
                .run()
                .boxed(),
            );
        }
        match self.target {
            Target::Edges => self.wanted.follow,
            Target::Service(id) => self.wanted.follow && state.service(id).is_some(),
            Target::Container(service, id) => {
                self.wanted.follow && runs_of(state, service, id).any(|task| task.status.state < TaskState::Running)
            }
            Target::Task(id) => {
                self.wanted.follow && state.task(id).is_some_and(|task| task.status.state < TaskState::Running)
            }
        }
    }

    /// Decides what to do if a log cannot be read. `why` is `None` if the node has no container of the task. If the
    /// container does not exist yet, its log is requested again later.
    fn judge(&mut self, node: NodeId, task: Option<TaskId>, why: Option<&str>) -> Verdict {
        let state = self.service.core.consensus.local().state;
        let name = state.node(node).map_or_else(|| node.short(), |n| n.display_name());
        if state.node(node).is_none() {
            // The logs have left the cluster with their node, so no later attempt could read them.
            return Verdict::Nothing;
        }
        let problem = |error| Verdict::Send(pb::StreamData { error, ..Default::default() });
        let Some(id) = task else {
            let why = why.unwrap_or_default();
            return problem(format!("incomplete log stream: the logs of node {name} could not be read: {why}"));
        };
        match self.asked.get_mut(&id) {
            Some(asked) if state.task(id).is_some() && asked.at > TaskState::Starting => match why {
                Some(why) => problem(format!("incomplete log stream: a log on node {name} could not be read: {why}")),
                None => Verdict::Send(LogBatch::Gone { task: id, node, why: removed(&name) }.to_pb()),
            },
            Some(asked) if self.wanted.follow => {
                asked.is_early = true;
                Verdict::AskAgain
            }
            None if self.wanted.with_history && why.is_some() => problem(format!(
                "incomplete log stream: an old log on node {name} could not be read: {}",
                why.unwrap_or_default()
            )),
            // No lines are missing: the task had no container yet, or its record has been removed since.
            _ => Verdict::Nothing,
        }
    }
}

/// The note about logs that were removed with their containers. It is the same for all tasks of a node, so that readers
/// can show it once.
fn removed(node: &str) -> String {
    format!("node {node} no longer has the logs of containers that were removed")
}

#[cfg(test)]
mod tests {
    use rswarm_types::spec::{COMPOSE_LABEL, ComposeService};
    use rswarm_types::task::TaskStatus;

    use super::*;
    use crate::harness::{Lab, replicated};

    #[test]
    fn a_containers_name_wins_over_the_beginning_of_a_services_id() {
        let (mut lab, mut db) = (Lab::new(1), replicated("shop_db", 1));
        let stranger = ServiceId(u128::MAX / 3);
        let name = &stranger.to_string()[..4];
        lab.create(stranger.0, replicated("stranger", 1));
        let target = |lab: &Lab| target_named(&Permit::with(&["admin"]), &lab.state, name).unwrap().0;
        assert!(matches!(target(&lab), Target::Service(id) if id == stranger));
        db.labels.insert(COMPOSE_LABEL.into(), NodeId(1).to_string());
        db.compose = Some(ComposeService { container_name: name.into(), ..ComposeService::default() });
        lab.create(50, db);
        lab.settle();
        assert!(matches!(target(&lab), Target::Task(id) if id == lab.running(ServiceId(50))[0].id));
    }

    #[test]
    fn a_task_that_ended_before_it_was_seen_to_run_has_lines_and_one_that_never_started_has_none() {
        let task = |state, exit_code, running_since| {
            let status = TaskStatus { state, exit_code, ..TaskStatus::default() };
            may_have_lines(&Task { status, running_since: TimestampMs(running_since), ..Task::default() })
        };
        for state in [TaskState::Complete, TaskState::Failed, TaskState::Shutdown] {
            assert!(task(state, Some(1), 0), "{state}");
            assert!(task(state, None, 7), "{state}");
        }
        assert!(task(TaskState::Starting, None, 0));
        for state in [TaskState::Pending, TaskState::Preparing, TaskState::Rejected, TaskState::Shutdown] {
            assert!(!task(state, None, 0), "{state}");
        }
    }
}
