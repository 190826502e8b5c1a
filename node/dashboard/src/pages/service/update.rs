//! The steps of an update or rollback: a timeline for each slot.

use std::sync::Arc;
use std::time::Duration;

use rswarm_client::human::capital;
use rswarm_types::TimestampMs;
use rswarm_types::parse::format_duration;
use rswarm_types::service::{Service, Tally, UpdateState};
use rswarm_types::spec::UpdateConfig;
use rswarm_types::task::Task;
use rswarm_types::task_state::TaskState;
use serde::Serialize;

use super::tasks;
use crate::mirror::{Mirror, ServiceView, TaskRow};
use crate::pages::services::{Cell, cell};
use crate::scene::Scene;
use crate::view::{Rows, Text, Tone, count, grouped, href_with, text};

/// Time for which the page shows an update after it has ended.
const LINGER: Duration = Duration::from_secs(10 * 60);

#[derive(Debug, Serialize)]
pub struct Update {
    pub title: String,
    pub pace: String,
    /// How the canaries are doing, or why the update has paused or turned into a rollback.
    message: String,
    /// The legend's words for the old and the new tasks.
    old: String,
    new: String,
    start: u64,
    end: u64,
    is_over: bool,
    /// The numbers of canaries; empty = there are none, or they are promoted.
    pub figures: Vec<Figure>,
    pub steps: Rows<Step>,
}

#[derive(Debug, Serialize)]
pub struct Figure {
    title: &'static str,
    pub value: String,
    pub note: String,
}

#[derive(Debug, Serialize)]
pub struct Step {
    id: String,
    name: String,
    href: String,
    cell: Cell,
    pub bars: Vec<Bar>,
    pub note: Text,
}

/// A phase of a slot. It lasts until the next one begins.
#[derive(Debug, Serialize)]
pub struct Bar {
    /// `old`, `waiting`, `starting`, `new` or `failed`.
    pub kind: &'static str,
    from: u64,
}

pub fn view(scene: &Scene<'_>, view: &ServiceView) -> Option<Update> {
    let service = &view.service;
    let status = service.update.as_ref()?;
    let is_over = matches!(status.state, UpdateState::Completed | UpdateState::RollbackCompleted);
    if is_over && scene.now.since(status.completed_at) > LINGER {
        return None;
    }
    let is_new = |row: &Arc<TaskRow>| row.task.spec_version == service.spec_version;
    let rows = scene.mirror.tasks_of(service.id);
    let is_used = |slot: &&[Arc<TaskRow>]| slot.iter().any(|row| row.task.is_live() || is_new(row));
    let slots: Vec<&[Arc<TaskRow>]> = rows.chunk_by(|a, b| a.task.slot == b.task.slot).filter(is_used).collect();
    let replaced = slots.iter().filter(|slot| slot.iter().any(|row| is_new(row) && runs(&row.task))).count() as u64;

    let is_rollback = status.state >= UpdateState::RollbackStarted;
    let new = format!("revision {}", service.revision.max(1));
    let progress = format!("{} of {} replaced", grouped(replaced.min(view.desired)), count(view.desired, "task"));
    let canary = service.canary();
    let title = match status.state {
        UpdateState::Updating if canary.is_some() => {
            let wanted = canary.map_or(0, |canary| canary.count(view.desired));
            format!("Canaries of {new}: {} of {} running", grouped(replaced), grouped(wanted))
        }
        UpdateState::Updating => format!("Update to {new}: {progress}"),
        UpdateState::Paused => format!("The update to {new} is paused: {progress}"),
        UpdateState::Completed => format!("The update to {new} is complete"),
        UpdateState::RollbackStarted => format!("Rollback as {new}: {progress}"),
        UpdateState::RollbackPaused => format!("The rollback as {new} is paused: {progress}"),
        UpdateState::RollbackCompleted => format!("The rollback as {new} is complete"),
    };
    let mut earlier = rows.iter().filter(|row| !is_new(row) && row.task.is_live()).map(|row| row.revision);
    let old = earlier.next().filter(|first| *first > 0 && earlier.all(|other| other == *first));
    let is_plain = canary.is_none() && matches!(status.state, UpdateState::Updating | UpdateState::Completed);
    Some(Update {
        title,
        pace: pace(if is_rollback { service.spec.rollback } else { service.spec.update }.unwrap_or_default()),
        message: if is_plain { String::new() } else { capital(&status.message) },
        old: old.map_or_else(|| "earlier".to_owned(), |number| format!("revision {number}")),
        new,
        start: status.started_at.0,
        // Whole seconds keep the view the same between two changes in the cluster.
        end: if is_over { status.completed_at.0 } else { scene.now.0 / 1_000 * 1_000 },
        is_over,
        figures: figures(service),
        steps: scene.rows("steps_page", &slots, |slot| step(scene.mirror, service, slot)),
    })
}

fn figures(service: &Service) -> Vec<Figure> {
    let Some((canary, trial)) = service.trial() else { return Vec::new() };
    let errors = |title, tally: Tally| Figure {
        title,
        value: if tally.requests > 0 { format!("{:.1}%", tally.share() * 100.0) } else { "–".to_owned() },
        note: format!("{} of {}", grouped(tally.errors), count(tally.requests, "request")),
    };
    let (value, mut note) = match canary.percent() {
        Some(percent) => (format!("{percent}%"), "of requests".to_owned()),
        None => ("Equal".to_owned(), "to that of any other task".to_owned()),
    };
    for (kind, pair) in [("header", &canary.header), ("cookie", &canary.cookie)] {
        note.extend(pair.iter().map(|(name, _)| format!(", and all with the {kind} {name}")));
    }
    let limit = format!("rolls back at {} more errors", canary.max_errors.in_percent());
    let end = canary.duration.map_or_else(|| "By hand".to_owned(), |time| format!("After {}", format_duration(time)));
    vec![
        Figure { title: "Traffic to canaries", value, note },
        errors("Errors of canaries", trial.canaries),
        errors("Errors of old tasks", trial.old),
        Figure { title: "Promotion", value: end, note: limit },
    ]
}

fn pace(config: UpdateConfig) -> String {
    let together = match config.parallelism {
        0 => "all at once".to_owned(),
        1 => "one at a time".to_owned(),
        some => format!("{some} at a time"),
    };
    let delay =
        if config.delay.is_zero() { String::new() } else { format!(", {} delay", format_duration(config.delay)) };
    format!("{}, {together}{delay}", config.order)
}

fn runs(task: &Task) -> bool {
    task.is_live() && task.status.state == TaskState::Running
}

/// `slot` has at least one task, and the newest comes first.
fn step(mirror: &Mirror, service: &Service, slot: &[Arc<TaskRow>]) -> Step {
    let (new, old): (Vec<&Task>, Vec<&Task>) =
        slot.iter().map(|row| &row.task).partition(|task| task.spec_version == service.spec_version);
    let mut bars = Vec::new();
    let mut add = |kind: &'static str, from: TimestampMs| bars.push(Bar { kind, from: from.0 });
    if !old.is_empty() {
        add("old", TimestampMs(0));
    }
    for task in new.iter().rev() {
        add(if task.is_unplaced() { "waiting" } else { "starting" }, task.meta.created_at);
        if task.has_run() {
            // `running_since` is in cluster time, which only tells the distance from the creation.
            add("new", task.meta.created_at.after(task.running_since.since(task.created)));
        }
        if task.has_failed(&service.spec) {
            add("failed", task.status.at);
        }
    }

    let task = &slot[0].task;
    let place = task.node.map(|id| format!(" on {}", mirror.node_name(id))).unwrap_or_default();
    let state = capital(&task.status.state.to_string());
    let mut cell = cell(task);
    let mut note = if new.is_empty() || !task.is_live() {
        text(format!("{state}{place}"))
    } else if runs(task) {
        let took = Duration::from_secs(task.running_since.since(task.created).as_secs());
        text(format!("{state}{place}, ready after {}", format_duration(took)))
    } else {
        text(format!("{state}{place} for ")).since(task.meta.created_at)
    };
    if runs(task) {
        cell.tone = if new.is_empty() { Tone::Neutral } else { Tone::Accent };
    } else if new.iter().any(|task| task.has_failed(&service.spec)) {
        cell = Cell { shape: "failed", tone: Tone::Fault };
    }
    if !new.is_empty() && !runs(task) && old.iter().any(|task| runs(task)) {
        note = note.plain("; the old task runs");
    }
    // A task that has just replaced a failed one has no log yet.
    let logged = slot.iter().map(|row| &row.task).find(|task| task.status.state >= TaskState::Starting).unwrap_or(task);
    let href = href_with("logs", &[("task", &logged.id.to_string())]);
    Step { id: task.slot.to_string(), name: tasks::name(mirror, task), href, cell, bars, note }
}
