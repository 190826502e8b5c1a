//! The problems that the overview lists, and that the menu counts on every page.
//!
//! Problems in the cluster's state come from the mirror, so they appear and end at once. `doctor` adds the rest.

use std::collections::BTreeMap;
use std::time::Duration;

use rswarm_api::pb;
use rswarm_api::pb::domain_view::State;
use rswarm_client::human::{capital, ellipsis};
use rswarm_client::{shell, status};
use rswarm_types::TimestampMs;
use rswarm_types::examination::DiskProbe;
use rswarm_types::message::{Summary, bare_error, health_words};
use rswarm_types::node::NodeState;
use rswarm_types::pressure::Resource;
use rswarm_types::slot_condition::{Condition, Now, in_start_period, slot_condition};
use rswarm_types::sort::SortExt as _;
use rswarm_types::task::Task;
use rswarm_types::task_state::TaskState;
use serde::Serialize;

use super::{domains, map};
use crate::calls;
use crate::mirror::{Mirror, NodeRow, ServiceView};
use crate::scene::Scene;
use crate::view::{Icon, Text, Tone, count, href, href_with, text};

/// How long a single failure stays in the list, so that a task that crashes again and again does not flicker.
const FAILED_FOR: Duration = Duration::from_secs(60);
/// How long a service may lack tasks without an error. Most tasks start within this time.
const START_MS: u64 = 30_000;
/// Services whose waiting tasks the managers explain. Each explanation runs the scheduler.
const EXPLAINED_MAX: usize = 3;
/// Length of a cause, in characters. Programs decide what a task's error contains.
const CAUSE_CHARS_MAX: usize = 500;

#[derive(Debug, Default, Serialize)]
pub struct Problem {
    id: String,
    pub tone: Tone,
    icon: Icon,
    title: String,
    cause: Text,
    advice: String,
    command: String,
    /// The label and the target of the link.
    link: String,
    href: String,
}

impl Problem {
    fn new(is_fault: bool, title: impl Into<String>, cause: Text) -> Self {
        let (tone, icon) = if is_fault { (Tone::Fault, "fault") } else { (Tone::Warning, "warning") };
        Self { tone, icon, title: title.into(), cause, ..Self::default() }
    }

    /// Splits a message of the command line into a title and a cause.
    fn told(is_fault: bool, message: &str) -> Self {
        let (title, cause) = message.split_once(": ").unwrap_or((message, ""));
        Self::new(is_fault, sentence(title), text(sentence(cause)))
    }

    fn with_command(self, arguments: &[&str]) -> Self {
        Self { command: shell::command(arguments), ..self }
    }

    fn with_link(self, label: impl Into<String>, href: impl Into<String>) -> Self {
        Self { link: label.into(), href: href.into(), ..self }
    }

    fn on_node(self, mirror: &Mirror, row: &NodeRow) -> Self {
        let node = &row.view.node;
        let label = format!("Open {}", ellipsis(&node.display_name(), 16));
        self.with_link(label, href("nodes", &mirror.node_reference(node.id)))
    }
}

/// Returns the number of problems, and the tone of the worst.
pub fn badge(scene: &Scene<'_>) -> (usize, Tone) {
    let problems = all(scene, false);
    (problems.len(), problems.first().map_or(Tone::Warning, |problem| problem.tone))
}

/// Returns all problems, the faults first. With `explains`, asks the managers why tasks wait.
pub fn all(scene: &Scene<'_>, explains: bool) -> Vec<Problem> {
    let mirror = scene.mirror;
    let latest = map::latest(scene);
    let loads = map::by_node(latest.get());
    let mut problems = Vec::new();
    for row in mirror.sorted_nodes() {
        problems.extend(of_node(mirror, row, loads.get(&row.view.node.id).copied()));
    }
    if mirror.nodes.values().filter(|row| row.view.node.membership.is_voter).count() == 2 {
        problems.push(Problem::told(false, status::OF_TWO_MANAGERS).with_link("Open nodes", "/nodes"));
    }
    of_services(scene, if explains { EXPLAINED_MAX } else { 0 }, &mut problems);
    of_domains(mirror, &mut problems);
    if let Some(diagnosis) = scene.peek(&calls::DIAGNOSE, ()) {
        let rest = diagnosis.findings.iter().filter(|finding| !is_live(mirror, finding, !loads.is_empty()));
        problems.extend(rest.map(|finding| of_finding(mirror, finding)));
    }
    ordered(problems)
}

/// Sorts problems, and gives them ids that stay while their words change.
pub fn ordered(mut problems: Vec<Problem>) -> Vec<Problem> {
    problems.order_by_key(|problem| std::cmp::Reverse(problem.tone));
    let mut seen: BTreeMap<String, usize> = BTreeMap::new();
    for problem in &mut problems {
        let number = seen.entry(problem.href.clone()).or_default();
        *number += 1;
        problem.id = format!("{} {number}", problem.href);
    }
    problems
}

/// Returns the problems of a node. A drain or a pause is none, because an admin has asked for it.
pub fn of_node(mirror: &Mirror, row: &NodeRow, load: Option<&pb::NodeLoad>) -> Vec<Problem> {
    let node = &row.view.node;
    let mut problems = Vec::new();
    if node.status.state == NodeState::Ready {
        // A shortage comes as a finding, which also names the largest consumer.
        let is_reported = [Resource::Disk, Resource::Inodes]
            .iter()
            .any(|own| node.description.pressure.shortage(*own).is_some_and(|shortage| !shortage.is_other_disk));
        problems.extend(load.filter(|_| !is_reported).and_then(|load| of_disk(&node.display_name(), load)));
        problems.extend(status::of_manager(&row.view).map(|words| Problem::new(false, words, Text::default())));
        for problem in &node.description.port_problems {
            let (name, port, protocol) = (node.display_name(), problem.port, problem.protocol);
            let title = format!("{name} does not answer on published port {port}/{protocol}");
            problems.push(Problem::new(true, title, text(sentence(&problem.reason))));
        }
    } else {
        let name = node.display_name();
        let problem = Problem::new(
            node.is_lost(),
            format!("{name} is {}", node.status.state),
            text(sentence(&node.status.message)),
        );
        let advice = format!("On {name}, check the daemon: systemctl status rswarm");
        problems.push(Problem { advice, ..problem.with_command(&["node", "ps", &mirror.node_reference(node.id)]) });
    }
    problems.into_iter().map(|problem| problem.on_node(mirror, row)).collect()
}

/// Returns the problem of the disk with a node's data.
pub fn of_disk(node: &str, load: &pb::NodeLoad) -> Option<Problem> {
    let (path, free_bytes, size_bytes) = (load.data_dir.clone(), load.disk_free, load.disk_size);
    let lack = DiskProbe { path, free_bytes, size_bytes, ..DiskProbe::default() }.lack_of_space(node);
    let (is_full, title) = match lack {
        Some(lack) => lack,
        None if load.disk_problem.is_empty() => return None,
        None if size_bytes == 0 => {
            let title = format!("The disk of {node} has a problem");
            return Some(Problem::new(false, title, text(sentence(&load.disk_problem))));
        }
        None => (true, format!("the disk of {} on {node} is full", load.data_dir)),
    };
    let cause = if load.disk_problem.is_empty() { map::disk_usage(load) } else { sentence(&load.disk_problem) };
    let cause = text(format!("{cause}. On {node}, ")).code("rswarm system prune").plain(" removes unused data.");
    Some(Problem::new(is_full, sentence(&title), cause).with_command(&["system", "df"]))
}

fn of_services(scene: &Scene<'_>, mut explanations: usize, problems: &mut Vec<Problem>) {
    let mirror = scene.mirror;
    let mut troubles: BTreeMap<&str, Vec<&pb::Finding>> = BTreeMap::new();
    for finding in &mirror.troubles.troubles {
        troubles.entry(service_of(finding).map_or("", |(name, _)| name)).or_default().push(finding);
    }
    for view in mirror.sorted_services() {
        let mut own = troubles.remove(view.service.spec.name.as_str()).unwrap_or_default();
        let has = |code: &str| own.iter().any(|finding| finding.code == code);
        let (is_stalled, has_ended) = (has("update-stalled"), has("job-failed") || has("task-given-up"));
        let waits = waiting(scene, view, explanations > 0);
        explanations = explanations.saturating_sub(usize::from(waits.is_some()));
        if waits.is_some() {
            own.retain(|finding| !["task-unplaced", "update-stalled"].contains(&finding.code.as_str()));
        }
        let stall = if is_stalled { " The update cannot continue." } else { "" };
        let before = problems.len();
        problems.extend(if has_ended { None } else { failing(scene, view) });
        own.retain(|finding| finding.code != "tasks-failing" || !has_ended && problems.len() == before);
        problems.extend(waits.map(|problem| Problem { cause: problem.cause.plain(stall), ..problem }));
        problems.extend(own.into_iter().map(|finding| of_finding(mirror, finding)));
        if problems.len() == before {
            problems.extend(short(scene, view));
        }
    }
    problems.extend(troubles.into_values().flatten().map(|finding| of_finding(mirror, finding)));
}

/// Reports the slots that keep failing as a fault. Fewer failures are a warning if they are recent, or no task runs.
fn failing(scene: &Scene<'_>, view: &ServiceView) -> Option<Problem> {
    let (service, name, now) = (&view.service, view.service.spec.name.as_str(), Now::Wall(scene.now));
    let slots = scene.mirror.tasks_of(service.id).chunk_by(|a, b| a.task.slot == b.task.slot);
    let slots = slots.filter(|rows| rows.iter().any(|row| row.task.has_failed(&service.spec)));
    let mut slots: Vec<_> =
        slots.filter_map(|rows| slot_condition(service, rows.iter().map(|row| &row.task), now)).collect();
    let is_fault = slots.iter().any(|slot| slot.condition == Condition::Failing);
    slots.retain(|slot| match slot.condition {
        _ if is_fault => slot.condition == Condition::Failing,
        Condition::Starting | Condition::Waiting => true,
        _ => slot.failures.first().is_some_and(|last| now.since_status(last) < FAILED_FOR),
    });
    let failed = || slots.iter().flat_map(|slot| &slot.failures);
    let last = failed().max_by_key(|task| task.status.at)?;
    let node = last.node.map(|id| format!(" on {}", scene.mirror.node_name(id))).unwrap_or_default();
    let title = match failed().count() {
        1 => format!("{} failed{node}", map::task_name(last)),
        number => format!("{name}: {} failed{}", count(number as u64, "task"), if is_fault { " in a row" } else { "" }),
    };
    let problem = Problem::new(is_fault, title, failure(last));
    // A container that never started has no logs.
    Some(if last.status.exit_code.is_some() {
        problem.with_command(&["service", "logs", name]).with_link("Read logs", href_with("logs", &[("service", name)]))
    } else {
        see_why(problem, name)
    })
}

/// Returns why a task has ended, with the output of its health check as code.
pub fn failure(task: &Task) -> Text {
    let error = ellipsis(&task.status.error, CAUSE_CHARS_MAX);
    match health_words(&error) {
        Some((verdict, output)) => {
            let verdict = capital(verdict.unwrap_or("the health check failed"));
            match output {
                Some(output) => text(format!("{verdict}: ")).code(output),
                None => text(verdict),
            }
        }
        _ if !error.is_empty() => text(sentence(bare_error(&error))),
        _ if task.status.state == TaskState::Complete => {
            text("The program exited with code 0, but a service must keep running")
        }
        _ => text(sentence(&task.status.message)),
    }
}

fn waiting(scene: &Scene<'_>, view: &ServiceView, explains: bool) -> Option<Problem> {
    let name = &view.service.spec.name;
    let tasks = scene.mirror.tasks_of(view.service.id).iter().map(|row| &row.task);
    let mut unplaced = tasks.filter(|task| task.is_live() && task.is_unplaced());
    let (first, others) = (unplaced.next()?, unplaced.count());
    let what = if first.status.state == TaskState::New { "an IP address" } else { "a node" };
    let (mut summary, mut cause) = (format!("waits for {what}"), sentence(&first.status.error));
    if explains {
        let answer = super::service::explanations(scene, &view.service);
        let task = first.short_name();
        let is_its = |one: &&pb::Explanation| one.task == task && Summary::of(&one.summary) == Summary::Waits;
        if let Some(explanation) = answer.get().and_then(|list| list.explanations.iter().find(is_its)) {
            summary.clone_from(&explanation.summary);
            if !explanation.details.is_empty() {
                cause = ellipsis(&explanation.details.join(". "), CAUSE_CHARS_MAX);
            }
        }
    }
    let more = match others {
        0 => String::new(),
        1 => " 1 more task waits.".to_owned(),
        _ => format!(" {} wait.", count(others as u64, "more task")),
    };
    let problem = Problem::new(false, format!("{} {summary}", map::task_name(first)), text(format!("{cause}.{more}")));
    Some(see_why(Problem { icon: "clock", ..problem }, name))
}

/// Reports a service whose missing tasks have no error, but take long.
fn short(scene: &Scene<'_>, view: &ServiceView) -> Option<Problem> {
    let is_recent = |at: TimestampMs| scene.now.0.saturating_sub(at.0) < START_MS;
    if !status::is_short(view) || is_recent(view.service.meta.updated_at) {
        return None;
    }
    let tasks = scene.mirror.tasks_of(view.service.id).iter().map(|row| &row.task);
    let starting = in_start_period(&view.service, tasks.clone(), Now::Wall(scene.now));
    if !view.service.spec.lacks_tasks(view.running + starting, view.completed, view.desired)
        || tasks.clone().any(|task| is_recent(task.status.at.max(task.meta.updated_at)))
    {
        return None;
    }
    let name = &view.service.spec.name;
    let reason = status::reason(&tasks.cloned().collect::<Vec<Task>>()).unwrap_or_default();
    let title = format!("{name} runs {} of {}", view.running, count(view.desired, "task"));
    Some(see_why(Problem { icon: "clock", ..Problem::new(false, title, text(sentence(&reason))) }, name))
}

fn see_why(problem: Problem, service: &str) -> Problem {
    problem.with_command(&["service", "ps", "--explain", service]).with_link("See why", href("services", service))
}

fn of_domains(mirror: &Mirror, problems: &mut Vec<Problem>) {
    for words in &mirror.domains.problems {
        let problem = Problem::new(true, "The edge has a problem", text(sentence(words)));
        problems.push(problem.with_command(&["edge", "ls"]).with_link("Open domains", "/domains"));
    }
    for domain in &mirror.domains.domains {
        let what = match domain.state() {
            State::Failed | State::Refused => "is not served",
            State::Serving if domains::is_delayed(domain) => "keeps its old certificate",
            State::Serving | State::Pending => continue,
        };
        let title = format!("{} {what}", domain.name);
        let problem = Problem::new(domain.state() == State::Failed, title, text(sentence(&domain.detail)));
        let link = href_with("domains", &[("q", domain.name.as_str())]);
        problems.push(problem.with_command(&["edge", "ls"]).with_link("Open domain", link));
    }
}

/// Returns whether the functions above decide about a finding of `doctor`, which may be five minutes old.
fn is_live(mirror: &Mirror, finding: &pb::Finding, knows_disks: bool) -> bool {
    match finding.code.as_str() {
        "disk-full" | "disk-low" => knows_disks,
        "quorum-at-risk" => mirror.nodes.values().all(|row| status::manager_status(&row.view) != "Unreachable"),
        "node-down" | "manager-lost" | "manager-lags" | "manager-waits" | "port-taken" => true,
        "tasks-failing" | "tasks-missing" | "task-unplaced" | "task-given-up" | "task-not-replaced" => true,
        "job-failed" | "data-left-behind" | "volume-split" | "volume-writers" => true,
        "port-closed" | "requests-failing" | "secret-outdated" | "volume-options" => true,
        "route-refused" | "domain-certificate-missing" | "edge-port-taken" | "edge-error" => true,
        "image-check-failed" | "image-outdated" | "site-unreachable" => true,
        "inodes-low" | "memory-low" | "processes-low" | "memory-kill" => true,
        "data-replaced" | "task-held" | "volume-unnamed" => true,
        code => code.starts_with("update-") || code.starts_with("git-") || finding.check == "volumes",
    }
}

/// Returns the name of the service that a finding is about, and the words after it.
pub fn service_of(finding: &pb::Finding) -> Option<(&str, &str)> {
    let name = finding.object.strip_prefix("service ")?;
    Some((name, finding.problem.strip_prefix(&finding.object)?.strip_prefix(": ")?))
}

fn of_finding(mirror: &Mirror, finding: &pb::Finding) -> Problem {
    let advice = sentence(&finding.advice);
    if let Some((name, words)) = service_of(finding) {
        let (title, cause) = words.split_once(": ").unwrap_or((words, ""));
        // A task's name already contains the name of its service.
        let title = if title.starts_with(&format!("{name}.")) { title.to_owned() } else { format!("{name}: {title}") };
        let problem = Problem::new(finding.is_fault, title, text(sentence(cause)));
        return see_why(Problem { advice, ..problem }, name);
    }
    let problem = Problem { advice, ..Problem::told(finding.is_fault, &finding.problem) };
    let node = finding.nodes.first().filter(|_| finding.nodes.len() == 1).and_then(|name| mirror.node(name));
    match (finding.check.as_str(), node) {
        ("volumes", _) => problem.with_link("Open volumes", "/volumes"),
        ("domains", _) => problem.with_link("Open domains", "/domains"),
        ("services", _) if finding.object.starts_with("stack ") => {
            problem.with_link("Open stack", href("stacks", &finding.object["stack ".len()..]))
        }
        ("services", _) => problem.with_link("Open services", "/services"),
        (_, Some(row)) => problem.on_node(mirror, row),
        (_, None) => problem.with_link("Open nodes", "/nodes"),
    }
}

/// Starts a message with a capital letter, unless its first word could be a name or a command.
pub fn sentence(message: &str) -> String {
    const STARTS: &str = "a add cannot find if it manager no node nodes non-zero on remove see the this to unhealthy \
                          upgrade volume waits";
    let first = message.split([' ', ':']).next().unwrap_or_default();
    let message = ellipsis(message, CAUSE_CHARS_MAX);
    if STARTS.split(' ').any(|word| word == first) { capital(&message) } else { message }
}

#[cfg(test)]
mod tests {
    use std::sync::Arc;

    use serde_json::json;

    use super::*;
    use crate::example::{self, Example, NOW};
    use crate::histories;

    fn titles(example: &Example) -> Vec<String> {
        example.at("/", |scene| {
            scene.ask(&calls::DIAGNOSE, ());
            all(scene, true).into_iter().map(|problem| problem.title).collect()
        })
    }

    /// Returns a healthy cluster in which one task has failed `age_s` ago, and its replacement has this state.
    fn after_failure(age_s: u64, next: TaskState) -> Example {
        let mut mirror = example::large();
        let id = mirror.tasks_of(mirror.service("team0_app0").unwrap().service.id)[0].task.id;
        let row = Arc::make_mut(mirror.tasks.get_mut(&id).unwrap());
        let mut failed = row.clone();
        row.task.status.state = next;
        (failed.task.id.0, failed.task.created) = (1, TimestampMs(1));
        (failed.task.status.state, failed.task.status.at) = (TaskState::Failed, TimestampMs(NOW.0 - age_s * 1_000));
        mirror.tasks.insert(failed.task.id, Arc::new(failed));
        mirror.index_tasks();
        Example::of(mirror)
    }

    #[test]
    fn a_title_names_the_service_only_once() {
        let title = |problem: &str| {
            of_finding(
                &example::large(),
                &pb::Finding { object: "service web".into(), problem: problem.into(), ..Default::default() },
            )
            .title
        };
        assert_eq!(title("service web: web.1 failed on n2: unhealthy container"), "web.1 failed on n2");
        assert_eq!(title("service web: the update is paused"), "web: the update is paused");
    }

    #[test]
    fn a_failing_health_check_a_full_disk_and_a_waiting_task_have_a_cause_and_a_link() {
        let problems = Example::default().at("/", |scene| all(scene, true));
        let seen: Vec<[&str; 2]> = problems.iter().map(|one| [one.title.as_str(), one.href.as_str()]).collect();
        let expected = [
            ["mail_relay: 4 tasks failed in a row", "/logs?service=mail_relay"],
            ["The disk of /var/lib/rswarm on w3 has 410 MiB left", "/nodes/w3"],
            ["shop_web.4 waits for a node", "/services/shop_web"],
        ];
        assert_eq!(seen, expected);
        assert_eq!(json!(problems[0].cause)[1]["code"], "wget: can't connect to remote host: Connection refused");
        assert_eq!(json!(problems[2].cause), json!(["No suitable node (insufficient resources on 3 nodes)."]));
        assert_eq!(Example::default().at("/logs", badge), (3, Tone::Fault));
    }

    #[test]
    fn the_managers_explanation_replaces_the_error_of_a_waiting_task() {
        let (task, summary) = ("shop_web.4".into(), "waits for a node: none of 6 can run it".into());
        let explanations = vec![pb::Explanation { task, summary, ..Default::default() }];
        let example = Example::default()
            .answer(&calls::EXPLAIN, pb::ExplanationList { explanations, tasks: 1, ..Default::default() });
        assert_eq!(titles(&example)[2], "shop_web.4 waits for a node: none of 6 can run it");
    }

    #[test]
    fn one_failure_is_a_problem_until_the_next_task_runs_and_a_minute_has_passed() {
        assert_eq!(after_failure(900, TaskState::Starting).at("/", badge), (1, Tone::Warning));
        assert_eq!(after_failure(59, TaskState::Running).at("/", badge), (1, Tone::Warning));
        assert_eq!(after_failure(61, TaskState::Running).at("/", badge).0, 0);
    }

    #[test]
    fn an_update_ends_the_failures_of_the_earlier_version() {
        let mut example = after_failure(1, TaskState::Starting);
        example.mirror.services.values_mut().for_each(|view| Arc::make_mut(view).service.spec_version += 1);
        let live = example.mirror.tasks.values_mut().filter(|row| row.task.is_live());
        live.for_each(|row| Arc::make_mut(row).task.spec_version += 1);
        example.mirror.index_tasks();
        assert_eq!(example.at("/", badge).0, 0);
    }

    #[test]
    fn only_a_slot_that_keeps_failing_is_a_fault() {
        for (history, condition) in histories::HISTORIES {
            let mut mirror = example::large();
            let service = mirror.service("team0_app0").unwrap().service.clone();
            let row = Arc::clone(&mirror.tasks_of(service.id)[0]);
            mirror.tasks.retain(|_, row| {
                (row.task.service, row.task.slot) != (service.id, rswarm_types::task::Slot::Number(1))
            });
            for task in histories::tasks(&service, history, NOW) {
                mirror.tasks.insert(task.id, Arc::new(crate::mirror::TaskRow { task, ..(*row).clone() }));
            }
            mirror.index_tasks();
            assert_eq!(
                Example::of(mirror).at("/", badge).1 == Tone::Fault,
                condition == Condition::Failing,
                "{history}"
            );
        }
    }

    #[test]
    fn a_disk_without_space_or_inodes_is_a_fault() {
        let tone = |disk_size, disk_free, problem: &str| {
            let load = pb::NodeLoad { disk_size, disk_free, disk_problem: problem.into(), ..Default::default() };
            of_disk("w1", &load).map(|problem| problem.tone)
        };
        assert_eq!(tone(1 << 30, 0, ""), Some(Tone::Fault));
        assert_eq!(tone(1 << 30, 1 << 29, "the disk has no free inodes"), Some(Tone::Fault));
        assert_eq!(tone(0, 0, "cannot measure the disk: no answer"), Some(Tone::Warning));
        assert_eq!((tone(1 << 30, 1 << 29, ""), tone(0, 0, "")), (None, None));
    }

    #[test]
    fn doctor_adds_only_what_the_state_does_not_show() {
        let finding = |code: &str, problem: &str| pb::Finding {
            code: code.into(),
            problem: problem.into(),
            ..Default::default()
        };
        let findings = vec![finding("node-down", "w1 is down"), finding("clock-skew", "the clock of w1 is ahead: 2 s")];
        let diagnosis = pb::Diagnosis { findings, ..Default::default() };
        let example = Example::of(example::large()).answer(&calls::DIAGNOSE, diagnosis);
        assert_eq!(titles(&example), ["The clock of w1 is ahead"]);
    }
}
