//! `service ps`, `node ps` and `stack ps`: lists tasks, including the earlier tasks of each slot.

use std::cmp::Reverse;

use rswarm_types::TimestampMs;
use rswarm_types::id::SHORT_ID_LENGTH;
use rswarm_types::sort::SortExt;
use rswarm_types::spec::PublishMode;
use rswarm_types::task::{Slot, Task};

use super::{ports, service_image};
use crate::args::TaskList;
use crate::errors::Result;
use crate::filter::Filters;
use crate::human::{ago, capital, now};
use crate::json::Object;
use crate::listing::Listing;
use crate::view::NodeNames;

/// Keys of `--filter`.
pub const FILTERS: [&str; 4] = ["id", "name", "node", "desired-state"];
/// Keys of `--filter` of `node ps`.
pub const NODE_FILTERS: [&str; 5] = ["id", "name", "node", "desired-state", "label"];
/// Maximum length of an error in a table, in characters.
const ERROR_LENGTH: usize = 30;

/// Options for the list of tasks.
#[derive(Clone, Copy, Debug)]
pub struct Shown<'a> {
    pub nodes: &'a NodeNames,
    pub no_resolve: bool,
    pub no_trunc: bool,
    /// The output is a table for people, which shows earlier tasks of a slot below its current task.
    pub is_table: bool,
    pub now: TimestampMs,
}

impl<'a> Shown<'a> {
    /// Reads the options from the flags.
    pub fn new(args: &TaskList, nodes: &'a NodeNames) -> Self {
        let TaskList { no_resolve, no_trunc, ref list, .. } = *args;
        Self { nodes, no_resolve, no_trunc, is_table: list.is_table(), now: now() }
    }
}

/// Returns the tasks that pass the filters, sorted by service and slot. Within a slot, the newest task comes first.
///
/// # Errors
/// Returns an error if a filter has an invalid value.
pub fn listing(mut tasks: Vec<Task>, filters: &Filters, shown: Shown<'_>) -> Result<Listing> {
    filters.check("desired-state", &["running", "complete", "shutdown", "accepted", "ready", "remove"])?;
    tasks.retain(|task| passes(task, filters, shown));
    tasks.order_by_cached_key(|task| {
        (task.spec.name.clone(), task.slot, Reverse((task.meta.created_at, task.created, task.id)))
    });
    let mut before: Option<(String, Slot)> = None;
    let mut records = Vec::new();
    for task in &tasks {
        let slot = Some((task.spec.name.clone(), task.slot));
        let name = name(task, shown);
        let name = if shown.is_table && before == slot { format!(r" \_ {name}") } else { name };
        before = slot;
        records.push(record(task, name, shown));
    }
    Ok(Listing {
        headers: &[
            ("ID", "ID"),
            ("Name", "NAME"),
            ("Image", "IMAGE"),
            ("Node", "NODE"),
            ("DesiredState", "DESIRED STATE"),
            ("CurrentState", "CURRENT STATE"),
            ("Error", "ERROR"),
            ("Ports", "PORTS"),
        ],
        table: "{{.ID}}\t{{.Name}}\t{{.Image}}\t{{.Node}}\t{{.DesiredState}}\t{{.CurrentState}}\t{{.Error}}\t{{.Ports}}",
        quiet: "ID",
        records,
    })
}

fn passes(task: &Task, filters: &Filters, shown: Shown<'_>) -> bool {
    let node = task.node.map(|id| id.to_string()).unwrap_or_default();
    let hostname = task.node.and_then(|id| shown.nodes.get(&id)).cloned().unwrap_or_default();
    filters.prefix("id", &task.id.to_string())
        && filters.any("name", |value| task.name().starts_with(value) || task.spec.name.starts_with(value))
        && filters.any("node", |value| !node.is_empty() && (node.starts_with(value) || hostname == value))
        && filters.any("desired-state", |value| task.is_wanted(value))
        && filters.labels("label", &task.spec.task.container.labels)
}

fn name(task: &Task, shown: Shown<'_>) -> String {
    match shown.no_resolve {
        true => format!("{}.{}", task.service, task.slot),
        false => task.short_name(),
    }
}

fn record(task: &Task, name: String, shown: Shown<'_>) -> Object {
    let mut id = task.id.to_string();
    if !shown.no_trunc {
        id.truncate(SHORT_ID_LENGTH);
    }
    let image = &task.spec.task.container.image;
    let node = match task.node {
        None => String::new(),
        Some(id) => match shown.nodes.get(&id) {
            Some(name) if !shown.no_resolve => name.clone(),
            _ => id.to_string(),
        },
    };
    // The time is that of the last report, which says nothing about a frozen or lost task.
    let state = match task.shown_state() {
        state if state == task.status.state.to_string() => {
            format!("{} {}", capital(&state), ago(task.status.at, shown.now))
        }
        state => capital(&state),
    };
    Object::new()
        .with("ID", id)
        .with("Name", name)
        .with("Image", if shown.no_trunc { image.clone() } else { service_image(image) })
        .with("Node", node)
        .with("DesiredState", capital(task.wanted()))
        .with("CurrentState", state)
        .with("Error", error(task, shown.no_trunc))
        .with("Ports", ports(&task.status.host_ports, Some(PublishMode::Host)))
}

/// Returns the task's error in quotes. If a task without an error has not ended, returns the managers' remark about it,
/// for example that its node is down.
fn error(task: &Task, no_trunc: bool) -> String {
    let text = match (task.status.error.as_str(), !task.status.state.is_terminal()) {
        ("", true) => task.desired_reason.as_str(),
        (error, _) => error,
    };
    // A table has only one line for each task.
    let text = text.split_whitespace().collect::<Vec<_>>().join(" ");
    if text.is_empty() {
        text
    } else if no_trunc || text.chars().count() + 2 <= ERROR_LENGTH {
        format!("\"{text}\"")
    } else {
        format!("\"{}…\"", text.chars().take(ERROR_LENGTH - 2).collect::<String>())
    }
}
