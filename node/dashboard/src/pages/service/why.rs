//! Why tasks wait or fail, and what would help. The managers write the words, as for `service ps --explain`.

use std::collections::BTreeMap;
use std::sync::Arc;
use std::time::Duration;

use rswarm_api::pb;
use rswarm_client::human::capital;
use rswarm_client::shell;
use rswarm_types::message::{Summary, health_words};
use rswarm_types::parse::split_words;
use rswarm_types::service::Service;
use rswarm_types::sort::{CollectExt as _, SortExt as _};
use rswarm_types::spec::ServiceSpec;
use rswarm_types::task_state::TaskState;
use rswarm_types::{Bytes, NanoCpus};
use serde::Serialize;

use crate::calls::Answer;
use crate::mirror::TaskRow;
use crate::pages::services::{has_just_ended, troubles};
use crate::scene::Scene;
use crate::view::{Icon, Tone, count, href_with};

/// Explanations on the page, and nodes with a bar in each.
const WHYS_MAX: usize = 4;
const FITS_MAX: usize = 8;
/// Time for which a task may be on its way without an explanation.
const USUAL_START: Duration = Duration::from_secs(30);
/// Findings that an explanation repeats with more details.
const EXPLAINED: [&str; 5] = ["task-unplaced", "update-stalled", "task-given-up", "task-not-replaced", "job-failed"];

#[derive(Debug, Serialize)]
pub struct Whys {
    pub shown: Vec<Why>,
    /// The command that lists the others; empty = there are none.
    pub more: String,
    /// Why the managers gave no explanations.
    pub error: Option<String>,
}

#[derive(Debug, Serialize)]
pub struct Why {
    icon: Icon,
    tone: Tone,
    pub title: String,
    /// Names the other tasks with the same explanation.
    pub also: String,
    /// The error of a task, with the output of its health check.
    pub output: String,
    pub logs: Option<String>,
    pub reasons: Vec<Reason>,
    pub helps: Vec<Help>,
}

#[derive(Debug, Serialize)]
pub struct Reason {
    pub text: String,
    pub code: String,
    pub fits: Vec<Fit>,
}

/// How much of a task's reservation is free on a node.
#[derive(Debug, Serialize)]
pub struct Fit {
    pub node: String,
    pub percent: u64,
    pub free: String,
    pub short: String,
}

#[derive(Debug, Serialize)]
pub struct Help {
    pub text: String,
    pub command: String,
}

/// `task_memory` is the memory of the service's largest task.
pub fn view(scene: &Scene<'_>, service: &Service, answer: &Answer<pb::ExplanationList>, task_memory: Bytes) -> Whys {
    let (name, rows) = (service.spec.name.as_str(), scene.mirror.tasks_of(service.id));
    let slots: BTreeMap<&str, &[Arc<TaskRow>]> =
        rows.chunk_by(|a, b| a.task.slot == b.task.slot).map(|slot| (slot[0].name.as_str(), slot)).collect_tree();

    // Each cause has its first explanation and the number of further tasks.
    let mut causes: Vec<(&pb::Explanation, u64)> = Vec::new();
    let (mut last_failed, mut has_more) = ("", false);
    for one in answer.get().into_iter().flat_map(|list| &list.explanations) {
        let matters = slots.get(one.task.as_str()).is_none_or(|slot| is_current(scene, one, slot));
        // A slot's newest failure comes first.
        if !matters || failure(one).is_some() && std::mem::replace(&mut last_failed, &one.task) == one.task {
            continue;
        }
        match causes.iter().position(|(first, _)| cause(first) == cause(one)) {
            Some(index) => causes[index].1 += 1,
            None if causes.len() < WHYS_MAX => causes.push((one, 0)),
            None => has_more = true,
        }
    }
    let mut shown = Vec::new();
    for (one, others) in causes {
        let slot = slots.get(one.task.as_str()).copied().unwrap_or_default();
        let also = if others > 0 { format!("The same for {}.", count(others, "more task")) } else { String::new() };
        shown.push(Why { also, ..explained(one, &service.spec, slot, task_memory) });
    }
    shown.order_by_key(|why| std::cmp::Reverse(why.tone));
    let has_explanations = !shown.is_empty();
    for (finding, problem) in troubles(scene.mirror, name) {
        if !(has_explanations && EXPLAINED.contains(&finding.code.as_str())) {
            let tone = if finding.is_fault { Tone::Fault } else { Tone::Warning };
            let title = if problem.starts_with(name) { problem.to_owned() } else { capital(problem) };
            shown.push(Why { icon: "warning", tone, ..Why::new(title, helps(&finding.advice)) });
        }
    }
    let more = if has_more { shell::command(&["service", "ps", "--explain", name]) } else { String::new() };
    Whys { shown, more, error: answer.error.clone() }
}

impl Why {
    fn new(title: String, helps: Vec<Help>) -> Self {
        let (also, output, reasons) = (String::new(), String::new(), Vec::new());
        Self { icon: "clock", tone: Tone::Warning, title, also, output, logs: None, reasons, helps }
    }
}

/// Splits the summary of a failed task into the event and the error.
fn failure(one: &pb::Explanation) -> Option<(&str, &str)> {
    let Summary::Failed { event, error } = Summary::of(&one.summary) else { return None };
    Some((event, error))
}

/// Returns what tasks with the same problem have in common.
fn cause(one: &pb::Explanation) -> &str {
    failure(one).map_or(one.summary.as_str(), |(_, error)| error)
}

/// Returns whether an explanation is about a problem that a slot still has. The table of tasks shows the past.
fn is_current(scene: &Scene<'_>, one: &pb::Explanation, slot: &[Arc<TaskRow>]) -> bool {
    let newest = &slot[0].task;
    if failure(one).is_some() {
        // An update that helps ends the problem.
        let mut alike = slot.iter().map(|row| &row.task).filter(|task| task.spec_version == newest.spec_version);
        return newest.has_failed(&newest.spec) || alike.any(|task| has_just_ended(scene, task));
    }
    let is_on_its_way = newest.is_live()
        && newest.status.state != TaskState::Running
        && !newest.is_unplaced()
        && scene.now.since(newest.meta.created_at) < USUAL_START;
    !(Summary::of(&one.summary) == Summary::Moved || is_on_its_way && one.advice.is_empty())
}

fn explained(one: &pb::Explanation, spec: &ServiceSpec, slot: &[Arc<TaskRow>], task_memory: Bytes) -> Why {
    let mut all: Vec<Help> = one.advice.iter().flat_map(|advice| helps(advice)).collect();
    for help in all.iter_mut().filter(|help| task_memory.0 > 0 && help.command.contains("-memory SIZE")) {
        help.text += &format!(" The running tasks use up to {task_memory}.");
    }
    let mut why = Why::new(format!("{} {}", one.task, one.summary), all);
    why.reasons = one.details.iter().map(|detail| reason(detail, &one.shortages)).collect();
    if let Some((event, error)) = failure(one) {
        (why.icon, why.tone) = ("fault", Tone::Fault);
        (why.title, why.output) = (format!("{} {event}", one.task), error.to_owned());
        let failed = slot.iter().find(|row| row.task.has_failed(spec) && row.task.status.state == TaskState::Failed);
        why.logs = failed.map(|row| href_with("logs", &[("task", &row.task.id.to_string())]));
        let test = spec.task.container.healthcheck.as_ref().and_then(|check| check.test.get(1..)).unwrap_or_default();
        if health_words(error).is_some() && !test.is_empty() {
            why.reasons.push(Reason { text: "The health check runs".into(), code: test.join(" "), fits: Vec::new() });
        }
    }
    why
}

/// Replaces the list of nodes at the end of a detail with bars, if these nodes are short of something.
fn reason(detail: &str, shortages: &[pb::Shortage]) -> Reason {
    let (words, list) = detail.rsplit_once(": ").unwrap_or((detail, ""));
    let nodes: Vec<&str> = list.split(", ").filter_map(|node| Some(node.split_once(" (")?.0)).collect();
    let own = shortages.iter().filter(|shortage| nodes.contains(&shortage.node.as_str()));
    let fits: Vec<Fit> = own.take(FITS_MAX).map(fit).collect();
    let text = match fits.len() {
        0 => capital(detail),
        all if all == nodes.len() => format!("{words}:"),
        _ => format!("{words}. These lack the least:"),
    };
    Reason { text, code: String::new(), fits }
}

fn fit(shortage: &pb::Shortage) -> Fit {
    let amount = |value: u64| match shortage.resource.as_str() {
        "memory" => Bytes(value).to_string(),
        "cpus" => NanoCpus(value).to_string(),
        _ => value.to_string(),
    };
    Fit {
        node: shortage.node.clone(),
        percent: (shortage.free.saturating_mul(100) / shortage.needed.max(1)).min(100),
        free: format!("{} free", amount(shortage.free)),
        short: format!("{} short", amount(shortage.needed.saturating_sub(shortage.free))),
    }
}

/// Splits advice such as `label a node: rswarm node update …; or …` into sentences and commands.
pub fn helps(advice: &str) -> Vec<Help> {
    let sentence = |words: &str| if words.is_empty() { String::new() } else { format!("{}.", capital(words)) };
    let (mut all, mut unread) = (Vec::new(), advice);
    while !unread.is_empty() {
        let (part, after) = unread.split_once("; ").unwrap_or((unread, ""));
        let split = part.strip_prefix("rswarm ").map(|rest| ("", rest)).or_else(|| part.split_once(": rswarm "));
        let (words, command, after) = match split.map(|(words, rest)| (words, rest, split_words(rest))) {
            // A quote is open, so the text after the semicolon is a user's constraint, and must not become a command.
            Some((_, _, Err(_))) => (unread, String::new(), ""),
            // A user may have written a word, so each one is quoted again. After a comma, prose follows.
            Some((words, rest, Ok(arguments))) if !rest.contains(", ") => {
                (words, shell::command(&arguments.iter().map(String::as_str).collect::<Vec<_>>()), after)
            }
            _ => (part, String::new(), after),
        };
        all.push(Help { text: sentence(words), command });
        unread = after;
    }
    all
}
