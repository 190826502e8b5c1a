//! Words for what the cluster did between the lines of a log. Pure.

use std::collections::BTreeSet;

use rswarm_api::pb;
use rswarm_client::human::{ellipsis, image_name};
use rswarm_client::visible::one_line;
use rswarm_types::message::FAILED_ON;
use rswarm_types::task_state::TaskState;
use rswarm_types::{NodeId, ServiceId, TaskId};
use serde::Serialize;

use super::backlog::NS_PER_MS;
use crate::mirror::{Mirror, TaskRow};
use crate::pages::logs::Subject;
use crate::view::{Text, Tone, count, href, text};

/// Length of a task's error. The service's page has all of it.
const ERROR_CHARS_MAX: usize = 400;
/// Maximum time between a task's failure and its entry in the node's history.
const NOTED_WITHIN_MS: u64 = 1_000;

#[derive(Debug, Serialize)]
pub struct Event {
    /// The id stays the same after a reconnect, so that the tab shows the event once.
    pub id: String,
    pub at: u64,
    shape: &'static str,
    tone: Tone,
    text: Text,
}

impl Event {
    /// Returns a remark about the log itself.
    pub fn note(id: String, at: u64, tone: Tone, words: String) -> Self {
        Self { id, at, shape: "waiting", tone, text: text(words) }
    }

    /// Returns an entry of a node's history.
    pub fn incident(id: String, at: u64, words: String) -> Self {
        Self { id, at, shape: "failed", tone: Tone::Fault, text: text(one_line(&words)) }
    }
}

/// The states of tasks that have been told. The cluster has no events for tasks, so they come from the mirror.
#[derive(Default)]
pub struct Told(BTreeSet<(TaskId, &'static str)>);

impl Told {
    /// Returns an event for each task whose state has changed since the last call.
    pub fn changes(&mut self, mirror: &Mirror, subject: &Subject) -> Vec<Event> {
        let before = std::mem::take(&mut self.0);
        let mut events = Vec::new();
        for row in subject.tasks(mirror) {
            let Some(phase) = phase(row) else { continue };
            self.0.insert((row.task.id, phase));
            if !before.contains(&(row.task.id, phase)) {
                events.push(of_task(mirror, row, phase));
            }
        }
        events
    }
}

/// Returns whether [`Told`] has an event for each failure that an entry of a node's history counts.
pub fn is_told_by_tasks(mirror: &Mirror, subject: &Subject, incident: &pb::Incident) -> bool {
    let period = incident.at.saturating_sub(NOTED_WITHIN_MS)..=incident.last_at.saturating_add(NOTED_WITHIN_MS);
    let failed = subject.tasks(mirror).into_iter().filter(|row| phase(row) == Some("failed"));
    let told = failed.map(|row| &row.task).filter(|task| {
        let name = if task.spec.mode.is_global() { task.spec.name.clone() } else { task.short_name() };
        let node = task.node.map(|node| mirror.node_name(node)).unwrap_or_default();
        period.contains(&task.status.at.0) && incident.text.starts_with(&format!("{name} {FAILED_ON} {node}: "))
    });
    told.count() as u64 >= incident.count.max(1)
}

fn phase(row: &TaskRow) -> Option<&'static str> {
    match row.task.status.state {
        _ if row.task.is_unplaced() => Some("waiting"),
        TaskState::Preparing | TaskState::Starting => Some("starting"),
        TaskState::Running => Some("running"),
        TaskState::Complete | TaskState::Shutdown => Some("stopped"),
        TaskState::Failed | TaskState::Rejected | TaskState::Orphaned => Some("failed"),
        TaskState::New | TaskState::Pending | TaskState::Assigned | TaskState::Accepted | TaskState::Ready => None,
    }
}

fn of_task(mirror: &Mirror, row: &TaskRow, phase: &'static str) -> Event {
    let (name, task) = (&row.name, &row.task);
    let place = task.node.map(|node| format!(" on {}", mirror.node_name(node))).unwrap_or_default();
    let revision = if row.revision == 0 { String::new() } else { format!(" with revision {}", row.revision) };
    let why = match task.status.error.as_str() {
        "" if task.desired_reason.is_empty() => String::new(),
        "" => format!(": {}", task.desired_reason),
        error => format!(": {}", ellipsis(&one_line(error), ERROR_CHARS_MAX)),
    };
    let explained = |words: String| text(words).plain(" ").link("See why", href("services", &task.spec.name));
    let (shape, tone, words) = match phase {
        "waiting" => (phase, Tone::Warning, explained(format!("{name} waits{why}"))),
        "starting" => (phase, Tone::Accent, text(format!("{name} is starting{place}{revision}"))),
        "running" => (phase, Tone::Accent, text(format!("{name} is running{place}{revision}"))),
        "failed" => (phase, Tone::Fault, explained(format!("{name} has failed{place}{why}"))),
        _ if task.status.state == TaskState::Complete => {
            ("waiting", Tone::Neutral, text(format!("{name} has exited{place}")))
        }
        _ => ("waiting", Tone::Neutral, text(format!("{name} was stopped{place}{why}"))),
    };
    let at = if task.status.at.0 == 0 { task.meta.created_at } else { task.status.at };
    Event { id: format!("{} {phase}", task.id), at: at.0, shape, tone, text: words }
}

/// Returns the words for an event of the cluster, if it concerns the subject's services or their nodes.
pub fn of_cluster(mirror: &Mirror, subject: &Subject, event: &pb::Event) -> Option<Event> {
    let get = |key: &str| event.attributes.get(key).map(String::as_str).filter(|value| !value.is_empty());
    let name = get("name")?;
    let (tone, words) = match event.kind.as_str() {
        "service" if subject.services(mirror).contains(&event.id.parse::<ServiceId>().ok()?) => {
            match (event.action.as_str(), get("image.new"), get("replicas.new"), get("updatestate.new")) {
                ("create", ..) => (Tone::Accent, format!("{name} was created")),
                (.., Some("rollback_started")) => (Tone::Warning, format!("{name} is being rolled back")),
                (_, Some(image), ..) => (Tone::Accent, format!("{name} got the image {}", image_name(image))),
                (_, _, Some(replicas), _) => {
                    (Tone::Accent, format!("{name} was scaled to {}", count(replicas.parse().ok()?, "task")))
                }
                (.., Some("completed")) => (Tone::Ok, format!("The update of {name} is complete")),
                (.., Some("paused")) => (Tone::Fault, format!("The update of {name} is paused")),
                (.., Some("rollback_completed")) => (Tone::Ok, format!("The rollback of {name} is complete")),
                (.., Some("rollback_paused")) => (Tone::Fault, format!("The rollback of {name} is paused")),
                ("update", ..) => (Tone::Accent, format!("{name} was changed")),
                _ => return None,
            }
        }
        "node" => {
            let node = event.id.parse::<NodeId>().ok()?;
            subject.tasks(mirror).iter().find(|row| row.task.node == Some(node))?;
            match (get("state.new"), get("availability.new")) {
                (Some("down"), _) => (Tone::Fault, format!("Node {name} is down")),
                (Some("ready"), _) => (Tone::Ok, format!("Node {name} is ready")),
                (_, Some("drain")) => (Tone::Warning, format!("Node {name} is being drained")),
                _ => return None,
            }
        }
        _ => return None,
    };
    let author = get("author").map(|author| format!(" (by {author})")).unwrap_or_default();
    let id = format!("{} {} {words}", event.id, event.at);
    Some(Event { id, at: event.at / NS_PER_MS, shape: "running", tone, text: text(words + &author) })
}

#[cfg(test)]
mod tests {
    use std::sync::Arc;

    use serde_json::json;

    use super::*;
    use crate::example;

    fn web(mirror: &Mirror) -> (ServiceId, Subject) {
        let id = mirror.service("shop_web").unwrap().service.id;
        (id, Subject::Services(vec![id.to_string()]))
    }

    #[test]
    fn each_state_of_a_task_is_told_once() {
        let mut mirror = example::cluster();
        let (id, subject) = web(&mirror);
        let mut told = Told::default();
        let first = json!(told.changes(&mirror, &subject)).to_string();
        assert!(first.contains("shop_web.4 waits: no suitable node") && !first.contains("mail_relay"), "{first}");
        assert!(told.changes(&mirror, &subject).is_empty());

        let task = mirror.tasks_of(id)[0].task.id;
        let status = &mut Arc::make_mut(mirror.tasks.get_mut(&task).unwrap()).task.status;
        (status.state, status.error) = (TaskState::Failed, "exit\ncode 1".into());
        mirror.index_tasks();
        let events = told.changes(&mirror, &subject);
        assert_eq!(events.len(), 1);
        assert_eq!(json!(events[0].text)[0], "shop_web.1 has failed on w1: exit code 1");
    }

    #[test]
    fn an_incident_is_left_out_only_if_the_tasks_tell_all_of_it() {
        let mut mirror = example::cluster();
        let (id, subject) = web(&mirror);
        let task = mirror.tasks_of(id)[0].task.id;
        let status = &mut Arc::make_mut(mirror.tasks.get_mut(&task).unwrap()).task.status;
        (status.state, status.at) = (TaskState::Failed, rswarm_types::TimestampMs(60_000));
        mirror.index_tasks();
        let is_told = |at: u64, count: u64, words: &str| {
            let incident = pb::Incident { at, last_at: at, count, text: words.into(), ..Default::default() };
            is_told_by_tasks(&mirror, &subject, &incident)
        };
        let failure = "shop_web.1 failed on w1: non-zero exit (1)";
        assert!(is_told(60_002, 1, failure));
        assert!(!is_told(60_002, 9, failure), "the other records are gone");
        assert!(!is_told(10_000, 1, failure), "an earlier task");
        assert!(!is_told(60_002, 1, "shop_web.1 on w1 reached its memory limit"));
    }

    #[test]
    fn only_events_of_the_services_and_their_nodes_are_shown() {
        let mirror = example::cluster();
        let (id, subject) = web(&mirror);
        let words = |kind: &str, id: String, pairs: &[(&str, &str)]| {
            let attributes = pairs.iter().map(|(key, value)| ((*key).to_owned(), (*value).to_owned())).collect();
            let event = pb::Event { kind: kind.into(), action: "update".into(), id, attributes, ..Default::default() };
            of_cluster(&mirror, &subject, &event).map(|event| event.text)
        };
        let scaled = [("name", "shop_web"), ("replicas.new", "8"), ("author", "ops")];
        assert_eq!(words("service", id.to_string(), &scaled), Some(text("shop_web was scaled to 8 tasks (by ops)")));
        assert_eq!(words("service", ServiceId(1).to_string(), &scaled), None);
        let down = |name: &str| {
            words("node", mirror.node(name).unwrap().view.node.id.to_string(), &[("name", name), ("state.new", "down")])
        };
        assert_eq!((down("w1"), down("m1")), (Some(text("Node w1 is down")), None));
    }
}
