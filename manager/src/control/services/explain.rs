//! Explains in plain words why tasks are pending, failed or were moved, and what the user can do.

use std::cell::{Cell, OnceCell};
use std::cmp::Reverse;
use std::collections::BTreeMap;
use std::sync::Arc;
use std::time::Duration;

use rswarm_api::pb;
use rswarm_scheduler::{Cluster, Refusal, Shortage};
use rswarm_store::State;
use rswarm_types::message::{Cause, FAILED_ON, StopReason, TaskFailure, WAS_MOVED, WAS_REJECTED, bare_error};
use rswarm_types::node::{Node, NodeState, PortProblem};
use rswarm_types::parse::format_duration;
use rswarm_types::service::Service;
use rswarm_types::sort::{CollectExt, SortExt};
use rswarm_types::spec::{Availability, ServiceMode};
use rswarm_types::task::{Slot, Task};
use rswarm_types::task_state::{DesiredState, TaskState};
use rswarm_types::{NodeId, TimestampMs};
use tonic::{Request, Status};

use super::tasks::selected;
use crate::control::ControlService;
use crate::control::access::authorize::Permit;
use rswarm_reconcile::orchestrate::home::{self, Bond};
use rswarm_reconcile::orchestrate::{depend, drain, restart, volumes};
use rswarm_review::problems::started_without_data;
use rswarm_review::troubles;

/// Maximum number of tasks with shortages in one answer, and of nodes for each. Thousands of tasks may wait.
const SHORT_TASKS_MAX: usize = 100;
const SHORT_NODES_MAX: usize = 50;

/// The advice for each cause of a task's error.
const REMEDIES: [(Cause, &str); 8] = [
    (Cause::OutOfMemory, "raise the memory limit: rswarm service update --limit-memory SIZE SERVICE"),
    (
        Cause::NoImage,
        "correct the image's name: rswarm service update --image IMAGE SERVICE; or load the image on a node: rswarm image load -i FILE",
    ),
    (Cause::FlagAsProgram, "put flags before the image; everything after the image is the container's command"),
    (
        Cause::DiskFull,
        "free up disk space on the node: rswarm status names what uses most, df -h shows the full disk, and rswarm system prune removes unused data",
    ),
    (
        Cause::NoBindSource,
        "create the folder on every node that may run the task, or use a volume; if it belongs to a project, put that back on its node, and run there: rswarm up",
    ),
    (Cause::NoProgram, "use a program that exists in the image: rswarm service update --args COMMAND SERVICE"),
    (Cause::NoFile, "use a program that exists in the image: rswarm service update --args COMMAND SERVICE"),
    (Cause::HealthCheck, "run the health check by hand: rswarm exec SERVICE COMMAND"),
];

/// Like `REMEDIES`, but more specific: if one of these matches, no other advice is shown.
const ONLY_REMEDIES: [(Cause, &str); 1] = [(
    Cause::HealthCheckCannotStart,
    "use a program that exists in the image for the health check: rswarm service update --health-cmd COMMAND SERVICE",
)];

/// Returns advice for a task's error message.
fn remedies(why: &str) -> Vec<String> {
    if let Some((_, help)) = ONLY_REMEDIES.iter().find(|(cause, _)| cause.is_in(why)) {
        return vec![(*help).to_owned()];
    }
    REMEDIES.iter().filter(|(cause, _)| cause.is_in(why)).map(|(_, help)| (*help).to_owned()).collect()
}

impl ControlService {
    pub(in crate::control) async fn explain(
        &self,
        request: Request<pb::ListTasksRequest>,
    ) -> Result<pb::ExplanationList, Status> {
        let permit = self.permit(&request, "ExplainTasks")?;
        let state = self.read().await?.state;
        let wanted = request.into_inner();
        let scaling = self.explain_scaling(&state, &wanted, &permit).await?;
        let refusals = self.explain_refusals(&state, &wanted, &permit).await?;
        let now = self.core.consensus.now();
        let explained = self.threads.run(state.object_count(), move || -> Result<pb::ExplanationList, Status> {
            let tasks: Vec<&Arc<Task>> = selected(&state, &wanted, &permit)?.collect();
            let explanations = [shown(&permit, &state, explanations(&state, &tasks, now)), refusals].concat();
            Ok(pb::ExplanationList { explanations, tasks: tasks.len() as u64, scaling })
        });
        explained.await?
    }
}

/// Removes the values that the caller may not see from the errors that explanations repeat.
fn shown(permit: &Permit, state: &State, mut all: Vec<pb::Explanation>) -> Vec<pb::Explanation> {
    for service in state.services().filter(|service| permit.sees_service(service)) {
        let name = service.spec.name.as_str();
        let is_own = |task: &str| task.strip_prefix(name).is_some_and(|rest| rest.is_empty() || rest.starts_with('.'));
        let mut summaries = all.iter_mut().filter(|one| is_own(&one.task)).map(|one| &mut one.summary).peekable();
        if summaries.peek().is_some() {
            permit.hide_quotes(state, service, &mut summaries);
        }
    }
    all
}

/// Returns explanations for the tasks, sorted by service and slot, with the newest task of a slot first.
fn explanations(state: &State, tasks: &[&Arc<Task>], now: TimestampMs) -> Vec<pb::Explanation> {
    let mut tasks = tasks.to_vec();
    tasks.order_by_key(|task| (task.spec.name.clone(), task.slot, Reverse((task.created, task.id))));
    let about = About { state, now, cluster: OnceCell::new(), short_tasks: Cell::new(0) };
    let ends_alike = |one: &&Arc<Task>, next: &&Arc<Task>| {
        let of = |task: &Task| (task.service, task.slot, task.node, task.status.state);
        of(one) == of(next) && !one.is_live() && one.status.error == next.status.error && has_failed(next)
    };
    let groups = tasks.chunk_by(ends_alike);
    let mut all: Vec<pb::Explanation> = groups.filter_map(|same| about.task(same.first()?, same.len())).collect();
    let services: BTreeMap<_, _> = tasks.iter().map(|task| (&task.spec.name, task.service)).collect_tree();
    for service in services.values().filter_map(|id| state.service(*id)) {
        all.extend(stalled(state, service, now));
        all.extend(not_replaced(state, service));
        all.extend(unopened(state, service));
        all.extend(unanswered(state, service));
    }
    all
}

/// Returns whether a task ended by itself although it should still be running.
fn has_failed(task: &Task) -> bool {
    let is_own_end = match task.status.state {
        TaskState::Failed | TaskState::Rejected => true,
        TaskState::Complete => task.spec.is_restarted_after(TaskState::Complete),
        _ => false,
    };
    is_own_end && task.desired_reason.is_empty()
}

/// Returns an explanation for each node on which another process uses one of the service's published ports.
fn unanswered(state: &State, service: &Service) -> Vec<pb::Explanation> {
    let name = &service.spec.name;
    let ready = state.nodes().filter(|node| node.status.state == NodeState::Ready);
    let of_service = |problem: &&PortProblem| {
        service.ports.iter().any(|port| (port.published, port.protocol) == (problem.port, problem.protocol))
    };
    let problems =
        ready.flat_map(|node| node.description.port_problems.iter().filter(of_service).map(move |p| (node, p)));
    let explanation = |(node, problem): (&Arc<Node>, &PortProblem)| pb::Explanation {
        task: name.clone(),
        summary: format!("does not answer on {}: {}", node.display_name(), problem.reason),
        details: Vec::new(),
        advice: vec!["stop the program that uses the port, or publish another port".into()],
        shortages: Vec::new(),
    };
    problems.map(explanation).collect()
}

/// Explains why a service's update makes no progress.
fn stalled(state: &State, service: &Service, now: TimestampMs) -> Option<pb::Explanation> {
    Some(pb::Explanation {
        task: service.spec.name.clone(),
        summary: format!(
            "makes no progress with its update: {}",
            rswarm_reconcile::explain::stall(state, service, now)?
        ),
        details: Vec::new(),
        advice: Vec::new(),
        shortages: Vec::new(),
    })
}

/// Explains why a task that the cluster stopped has no replacement.
fn not_replaced(state: &State, service: &Service) -> Option<pb::Explanation> {
    let (task, summary) = troubles::stopped_for_good(state, service)?;
    let advice = format!("start it again: rswarm service update --force {}", service.spec.name);
    Some(pb::Explanation { task: task.short_name(), summary, advice: vec![advice], ..Default::default() })
}

/// Explains why the next replica of a stateful service has no task yet: replicas start one after another.
fn unopened(state: &State, service: &Service) -> Option<pb::Explanation> {
    let ServiceMode::Replicated { replicas } = service.spec.mode else { return None };
    let is_open = |number: &u64| state.tasks_of_slot(service.id, Slot::Number(*number)).next().is_some();
    let takes_turns = service.spec.is_stateful && !service.spec.starts_in_parallel;
    let next = (1..=replicas).find(|number| !is_open(number)).filter(|_| takes_turns)?;
    let name = &service.spec.name;
    Some(pb::Explanation {
        task: format!("{name}.{next}"),
        summary: "waits for the replicas before it: a stateful service starts them one after another".into(),
        details: Vec::new(),
        advice: vec![format!(
            "if they need each other, start them together: rswarm service update --parallel-start {name}"
        )],
        shortages: Vec::new(),
    })
}

/// Puts a service's name into advice. A constraint before the placeholder can contain the same word.
fn for_service(advice: &str, name: &str) -> String {
    advice.rsplit_once(" SERVICE").map_or_else(|| advice.to_owned(), |(start, end)| format!("{start} {name}{end}"))
}

struct About<'a> {
    state: &'a State,
    now: TimestampMs,
    /// The scheduler's view of the cluster. Computed when the first task needs it.
    cluster: OnceCell<Cluster>,
    /// Number of tasks whose shortages were computed.
    short_tasks: Cell<usize>,
}

/// A summary, details and advice.
type Said = (String, Vec<String>, Vec<String>);

impl About<'_> {
    /// Explains one task. `times` is the number of consecutive tasks in its slot that ended in the same way.
    fn task(&self, task: &Arc<Task>, times: usize) -> Option<pb::Explanation> {
        let (summary, details, advice) =
            if task.is_live() { self.live(task)? } else { self.failed(task, times).or_else(|| self.moved(task))? };
        let name = &task.spec.name;
        Some(pb::Explanation {
            task: task.short_name(),
            summary,
            details,
            advice: advice.iter().map(|text| for_service(text, name)).collect(),
            shortages: self.shortages(task),
        })
    }

    fn cluster(&self) -> &Cluster {
        self.cluster.get_or_init(|| Cluster::from_scratch(self.state.nodes(), self.state.tasks()))
    }

    /// Returns what the nodes lack for a task that waits for one.
    fn shortages(&self, task: &Task) -> Vec<pb::Shortage> {
        if !task.is_live() || task.status.state != TaskState::Pending || self.short_tasks.get() >= SHORT_TASKS_MAX {
            return Vec::new();
        }
        self.short_tasks.set(self.short_tasks.get() + 1);
        let owner =
            self.state.groups_of(task.service, task.slot, &task.spec).first().and_then(|(_, group)| group.owner);
        let only = match home::bond(self.state, self.now, task.service, task.slot, task.created) {
            Bond::Waits { home, .. } => Some(home),
            _ => task.node.or(owner),
        };
        let all = self.cluster().shortages(task.service, &task.spec, only).into_iter().take(SHORT_NODES_MAX);
        all.map(|Shortage { node, resource, total, free, needed }| pb::Shortage { node, resource, total, free, needed })
            .collect()
    }

    fn node(&self, id: Option<NodeId>) -> String {
        let Some(id) = id else { return "no node".into() };
        self.state.node(id).map_or_else(|| id.short(), |node| node.display_name())
    }

    /// Returns the time since `at` in whole seconds.
    fn since(&self, at: TimestampMs) -> String {
        format_duration(Duration::from_secs(self.now.since(at).as_secs()))
    }

    fn ago(&self, at: TimestampMs) -> String {
        match self.now.since(at).as_secs() {
            0 => "just now".into(),
            _ => format!("{} ago", self.since(at)),
        }
    }

    fn live(&self, task: &Arc<Task>) -> Option<Said> {
        if let Some(old) = self.state.address_holder(task) {
            let summary =
                format!("waits for the addresses of its previous task, which is stopping on {}", self.node(old.node));
            return Some((summary, Vec::new(), Vec::new()));
        }
        let plain = |summary: String| Some((summary, Vec::new(), Vec::new()));
        let service = self.state.service(task.service)?;
        let is_gated = task.status.failure() == TaskFailure::Held;
        if let Some(why) = rswarm_reconcile::orchestrate::gate::remark(self.state, task)
            .map(|why| why.text)
            .or_else(|| is_gated.then(|| task.status.error.clone()))
        {
            return plain(why);
        }
        // The replacement of an old task does not wait for other services, although the update does.
        let may_wait = task.spec_version == service.spec_version || task.status.state == TaskState::Running;
        if let Some(waits) = depend::remark(self.state, task).filter(|_| may_wait) {
            let advice = "find out why these services are not ready: rswarm service ps --explain NAME".to_owned();
            return Some((waits.text, Vec::new(), vec![advice]));
        }
        if let Some(waits) = rswarm_reconcile::orchestrate::update::image_remark(self.state, task) {
            return plain(waits.text);
        }
        if let Some((summary, advice)) = volumes::explanation(self.state, task) {
            return Some((summary, Vec::new(), advice));
        }
        if let Some(waits) = volumes::delayed_update(self.state, task) {
            return plain(waits);
        }
        let node = self.node(task.node);
        if let Some(remark) = home::remark(self.state, task, self.now) {
            let is_lost = task.node.and_then(|id| self.state.node(id)).is_some_and(|node| node.is_lost());
            if remark.kind == StopReason::WaitsForData {
                let advice = if self.state.is_guarded(&task.spec) {
                    format!("bring node {node} back; if it is lost for good, remove it, and then restore a backup")
                } else {
                    format!(
                        "bring node {node} back, or start on another node with empty volumes: rswarm node rm --force {node}"
                    )
                };
                return Some((format!("is unavailable: {remark}"), Vec::new(), vec![advice]));
            }
            if is_lost {
                return plain(format!("is unavailable: {remark}"));
            }
            if let Some(left) = home::left_behind(self.state, service, task.slot).filter(|_| task.has_run()) {
                return plain(started_without_data::describe_slot(self.state, &left));
            }
            if task.has_run() {
                return plain(format!("is on {node}; there is older {remark}"));
            }
        }
        let drained = task.node.and_then(|id| self.state.node(id)).and_then(|node| drain::reason(node));
        if let Some(drained) = drained.filter(|_| task.has_run()) {
            let advice = "to move all tasks at once: rswarm service update --update-parallelism 0 SERVICE".to_owned();
            let summary = format!("still runs although {drained}: a drain moves tasks step by step, as an update does");
            return Some((summary, Vec::new(), vec![advice]));
        }
        match task.status.state {
            TaskState::Running if service.canary().is_some() && task.spec_version == service.spec_version => {
                let message = service.update.as_ref().map_or("", |status| status.message.as_str());
                let advice = format!("continue the update now: rswarm service promote {}", service.spec.name);
                Some((format!("is a canary; {message}"), Vec::new(), vec![advice]))
            }
            TaskState::Running => self.passed_over(task, &node),
            TaskState::New if !task.status.error.is_empty() => {
                let advice = "tasks on down nodes keep their addresses until rswarm node rm removes the node; \
                    or remove unused services from the network, or use a larger network"
                    .to_owned();
                Some((format!("waits for an IP address: {}", task.status.error), Vec::new(), vec![advice]))
            }
            TaskState::New | TaskState::Pending => Some(self.unplaced(task)),
            _ if task.desired == DesiredState::Ready && task.start_after > self.now => {
                let left = format_duration(Duration::from_secs(task.start_after.since(self.now).as_secs() + 1));
                plain(format!("starts on {node} in {left}: --restart-delay after the previous task ended"))
            }
            TaskState::Ready if task.desired == DesiredState::Ready => {
                plain(format!("is ready on {node}, and starts when the previous task has stopped"))
            }
            state => {
                let error = &task.status.error;
                let why = if error.is_empty() { String::new() } else { format!(": {error}") };
                plain(format!("is {state} on {node} for {}{why}", self.since(task.status.applied)))
            }
        }
    }

    /// Explains why a task of a global service still runs the previous version, if the reason is that its node is
    /// paused.
    fn passed_over(&self, task: &Task, node: &str) -> Option<Said> {
        let is_old = self.state.service(task.service).is_some_and(|service| service.spec_version != task.spec_version);
        let availability = task.node.and_then(|id| self.state.node(id)).map(|node| node.spec.availability);
        let is_kept = is_old && task.spec.mode.is_global() && availability == Some(Availability::Pause);
        let advice = format!("let the node take tasks again: rswarm node update --availability active {node}");
        is_kept
            .then(|| (format!("still runs the previous version, because {node} is paused"), Vec::new(), vec![advice]))
    }

    /// Explains why no node is suitable for a task, with the reason for each node.
    fn unplaced(&self, task: &Arc<Task>) -> Said {
        let bond = home::bond(self.state, self.now, task.service, task.slot, task.created);
        let (only, mut advice) = match &bond {
            Bond::Waits { home, .. } => {
                let elsewhere =
                    "or start on another node with empty volumes: rswarm service update --volume-wait 0s SERVICE";
                (Some(*home), vec![format!("bring node {} back; {elsewhere}", self.node(Some(*home)))])
            }
            _ => (task.node, Vec::new()),
        };
        let refusals = self.cluster().refusals(task.service, &task.spec, only);
        let refused: usize = refusals.iter().map(|refusal| refusal.nodes.len()).sum();
        let nodes = if only.is_some() { 1 } else { self.state.nodes().count() };
        let details = refusals.iter().map(|Refusal { why, nodes, .. }| match &nodes[..] {
            [one] => format!("1 node is {why}: {one}"),
            _ => format!("{} nodes are {why}: {}", nodes.len(), nodes.join(", ")),
        });
        let summary = match bond {
            Bond::Waits { why, .. } => why,
            _ if refused < nodes => "waits for a node, and will get one in a moment".into(),
            _ if only.is_some() => format!("waits for node {}, which cannot run it", self.node(only)),
            _ => format!("waits for a node: none of {nodes} can run it"),
        };
        for refusal in refusals.iter().filter(|refusal| !refusal.advice.is_empty()) {
            if !advice.contains(&refusal.advice) {
                advice.push(refusal.advice.clone());
            }
        }
        (summary, details.collect(), advice)
    }

    /// Explains why a task ended by itself although it should still be running.
    fn failed(&self, task: &Task, times: usize) -> Option<Said> {
        let status = &task.status;
        if !has_failed(task) {
            return None;
        }
        let why = match bare_error(&status.error) {
            "" if status.state == TaskState::Complete => {
                "the program exited with code 0, but a service must keep running"
            }
            "" => status.message.as_str(),
            error => error,
        };
        let verb = if status.state == TaskState::Rejected { WAS_REJECTED } else { FAILED_ON };
        let mut when = self.ago(status.applied);
        if times > 1 {
            when = format!("{times} times, the last {when}");
        }
        let summary = format!("{verb} {} {when}: {why}", self.node(task.node));
        let is_node_full = Cause::OutOfMemory.is_in(why) && {
            let mut kills = task
                .node
                .and_then(|id| self.state.node(id))
                .into_iter()
                .flat_map(|node| &node.description.pressure.kills);
            task.spec.task.resources.limit_memory.0 == 0 || kills.any(|kill| kill.task == task.id && !kill.is_at_limit)
        };
        let mut advice =
            if is_node_full { vec![troubles::pressure::FULL_NODE_ADVICE.to_owned()] } else { remedies(why) };
        if task.running_since > TimestampMs(0) {
            advice.push(format!("check its output: rswarm service logs {}", task.id));
        }
        Some((summary, restart::remark(self.state, task).into_iter().collect(), advice))
    }

    /// Explains why a task was replaced by a task on another node, although the service did not change.
    fn moved(&self, task: &Task) -> Option<Said> {
        if task.desired_reason.is_empty() || task.desired == DesiredState::Remove {
            return None;
        }
        let later = self.state.tasks_of_slot(task.service, task.slot).filter(|other| other.created > task.created);
        let next = later.min_by_key(|other| (other.created, other.id))?;
        if next.spec_version != task.spec_version || next.node == task.node {
            return None;
        }
        let to = if next.node.is_some() { format!(" to {}", self.node(next.node)) } else { String::new() };
        let when = self.ago(next.created);
        let summary = format!("{WAS_MOVED} {}{to} {when}: {}", self.node(task.node), task.desired_reason);
        Some((summary, Vec::new(), Vec::new()))
    }
}

#[cfg(test)]
mod tests {
    use rswarm_types::command::Body;
    use rswarm_types::node::NodeDescription;
    use rswarm_types::spec::{PortConfig, ServiceSpec};

    use super::*;
    use crate::harness::{Fate, Lab, database, global, replicated};

    /// Returns each explanation as one text.
    fn told(lab: &Lab) -> Vec<String> {
        let tasks: Vec<_> = lab.state.tasks().collect();
        let text = |e: pb::Explanation| {
            let lines =
                e.details.iter().map(|line| format!("\n- {line}")).chain(e.advice.iter().map(|a| format!("\n> {a}")));
            format!("{} {}{}", e.task, e.summary, lines.collect::<String>())
        };
        explanations(&lab.state, &tasks, TimestampMs(lab.now)).into_iter().map(text).collect()
    }

    #[test]
    fn a_viewer_reads_no_option_in_the_error_of_a_task() {
        let lab = crate::control::access::visible::tests::with_log_option();
        let one =
            pb::Explanation { task: "shop_web.1".into(), summary: "bad tag planted".into(), ..Default::default() };
        for (grant, summary) in [("viewer:shop", "bad tag <hidden>"), ("deployer:shop", "bad tag planted")] {
            assert_eq!(shown(&Permit::with(&[grant]), &lab.state, vec![one.clone()])[0].summary, summary);
        }
    }

    #[test]
    fn a_task_without_a_node_names_every_filter_with_its_nodes_and_what_would_help() {
        let mut lab = Lab::new(3);
        lab.avail(NodeId(4), Availability::Drain);
        let mut spec = replicated("web", 1);
        spec.task.placement.constraints = vec!["node.labels.zone==b".into()];
        lab.create(50, spec);
        lab.settle();
        let told = told(&lab);
        let lines: Vec<&str> = told[0].lines().collect();
        assert_eq!(lines[0], "web.1 waits for a node: none of 4 can run it");
        assert!(lines.contains(&"- 2 nodes are excluded by the constraint node.labels.zone==b: n2, n3"), "{told:?}");
        assert!(lines.contains(&"- 1 node is drained: n4"), "{told:?}");
        assert!(
            lines.iter().any(|line| line.starts_with("> label a node: rswarm node update --label-add zone=b NODE"))
        );
        assert!(lines.iter().any(|line| line.ends_with("--constraint-rm 'node.labels.zone==b' web")), "{told:?}");
    }

    #[test]
    fn a_waiting_task_has_the_numbers_of_the_nodes_that_are_short() {
        let mut lab = Lab::new(3);
        lab.avail(NodeId(4), Availability::Drain);
        for (id, name, gibibytes) in [(50, "a", 5), (51, "b", 4), (52, "c", 6)] {
            let mut spec = replicated(name, 1);
            spec.task.resources.reserve_memory = rswarm_types::Bytes(gibibytes << 30);
            lab.create(id, spec);
            lab.settle();
        }
        let tasks: Vec<_> = lab.state.tasks().collect();
        let all = explanations(&lab.state, &tasks, TimestampMs(lab.now));
        let short = |node: &str, free: u64| pb::Shortage {
            node: node.into(),
            resource: "memory".into(),
            total: 8 << 30,
            free: free << 30,
            needed: 6 << 30,
        };
        assert_eq!(all[0].shortages, [short("n3", 4), short("n2", 3)], "{all:?}");
    }

    #[test]
    fn failures_and_moves_are_explained_and_running_tasks_are_not() {
        let mut lab = Lab::new(2);
        let web = lab.create(50, replicated("web", 2));
        lab.settle();
        assert_eq!(told(&lab), [""; 0]);
        let first = lab.running(web)[0].clone();
        let id = first.id;
        lab.fate = Box::new(move |task| if task.id == id { Fate::Ends(0, TaskState::Failed) } else { Fate::Runs });
        lab.run_for(Duration::from_secs(10));
        let text = told(&lab).join("\n");
        assert!(text.starts_with("web.1 failed on n") && text.contains(&format!("rswarm service logs {id}")), "{text}");
        let from = lab.running(web)[1].node.expect("it runs");
        lab.avail(from, Availability::Drain);
        lab.run_for(Duration::from_secs(10));
        let text = told(&lab).join("\n");
        let name = format!("n{}", from.0);
        assert!(text.contains(&format!("web.2 was moved from {name} to n")), "{text}");
        assert!(text.contains(&format!(": node {name} is drained")), "{text}");
    }

    #[test]
    fn repeated_failures_are_reported_once_and_a_taken_port_is_named() {
        let mut lab = Lab::new(1);
        let mut spec = replicated("web", 1);
        spec.endpoint.ports = vec![PortConfig { target: 80, published: 8080, ..PortConfig::default() }];
        let web = lab.create(50, spec);
        lab.fate = Box::new(|_| Fate::FailsAtOnce);
        lab.run_for(Duration::from_secs(20));
        let failures = told(&lab).iter().filter(|text| text.contains(" times, the last ")).count();
        assert_eq!(failures, 1, "{:?}", told(&lab));
        let is_ready = |node: &&Arc<Node>| node.status.state == NodeState::Ready;
        let node = lab.state.nodes().find(is_ready).expect("one").as_ref().clone();
        let name = node.display_name();
        let problem = PortProblem {
            port: 8080,
            reason: "port 8080/tcp is in use by nc (pid 7)".into(),
            ..PortProblem::default()
        };
        let description = NodeDescription { port_problems: vec![problem], ..node.description };
        let body = Body::DescribeNode { node: node.id, description: Box::new(description) };
        lab.run(body).expect("accepted");
        let expected = format!("web does not answer on {name}: port 8080/tcp is in use by nc (pid 7)\n> ");
        assert!(told(&lab).iter().any(|text| text.starts_with(&expected)), "{web:?}: {:?}", told(&lab));
    }

    #[test]
    fn a_missing_health_check_program_is_not_blamed_on_the_container_command() {
        let missing = "exec: \"curl\": executable file not found in $PATH";
        let help = |why: &str| remedies(why).join("\n");
        assert!(help(missing).contains("--args COMMAND"), "{}", help(missing));
        let unwell = help(&format!("unhealthy container: {missing}"));
        assert!(unwell.contains("--health-cmd COMMAND") && !unwell.contains("--args"), "{unwell}");
    }

    #[test]
    fn a_task_on_a_paused_node_says_why_it_was_not_updated() {
        let mut lab = Lab::new(2);
        let agent = lab.create(50, global("agent"));
        lab.settle();
        lab.avail(NodeId(2), Availability::Pause);
        lab.update(agent, |spec| spec.task.force_update += 1);
        lab.run_for(Duration::from_secs(30));
        let told = told(&lab);
        assert!(
            told.iter().any(|text| text.contains(" still runs the previous version, because n2 is paused\n> ")),
            "{told:?}"
        );
    }

    #[test]
    fn a_replica_that_waits_for_its_data_explains_how_to_stop_waiting() {
        let mut lab = Lab::new(2);
        let mut spec: ServiceSpec = database(2);
        spec.make_stateful("db");
        let db = lab.create(50, spec);
        lab.settle();
        let home = lab.running(db)[0].node.expect("it runs");
        lab.avail(home, Availability::Drain);
        lab.run_for(Duration::from_secs(10));
        let all = told(&lab);
        let text = all.iter().find(|text| text.contains("where its data is")).expect("it waits");
        assert!(text.starts_with(&format!("db.1 waits forever for node n{}, where its data is", home.0)), "{text}");
        assert!(text.contains("is drained") && text.contains("--volume-wait 0s db"), "{text}");
        lab.fate = Box::new(|_| Fate::FailsAtOnce);
        lab.scale(db, 4);
        lab.run_for(Duration::from_secs(10));
        assert!(
            told(&lab).iter().any(|text| text.starts_with("db.3 waits for the replicas before it")),
            "{:?}",
            told(&lab)
        );
    }

    #[test]
    fn the_name_of_the_service_does_not_change_a_constraint() {
        let advice = for_service("--constraint-rm 'node.labels.a == SERVICE' SERVICE", "web");
        assert_eq!(advice, "--constraint-rm 'node.labels.a == SERVICE' web");
    }
}
