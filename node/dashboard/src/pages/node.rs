//! The page `/nodes/REFERENCE`.

use rswarm_api::pb;
use rswarm_client::human::{capital, service_image};
use rswarm_types::access::AccessRole;
use rswarm_types::spec::{Availability, Role};
use rswarm_types::task_state::TaskState;
use rswarm_types::{Bytes, TimestampMs};
use serde::Serialize;

use super::map::{self, Gauge, Mark, Shape};
use super::problems::{self, Problem, sentence};
use crate::calls::{self, Call};
use crate::chart::{self, Charts, Measure};
use crate::mirror::{Mirror, NodeRow};
use crate::scene::Scene;
use crate::view::{Badge, Blank, Fact, Later, Rows, Text, Tone, href, href_with, text};

const LOSS: Call<String, pb::LossPlan> = Call::new("loss", 30, |daemon, node| {
    Box::pin(async move { daemon.read(pb::LossRequest { names: vec![node] }, |mut c, r| c.plan_loss(r)).await })
});

#[derive(Debug, Serialize)]
pub struct View {
    name: String,
    reference: String,
    state: Badge,
    facts: Vec<Fact>,
    /// The verbs of the actions that the caller may run now.
    actions: Vec<&'static str>,
    problems: Vec<Problem>,
    load: Later<Charts>,
    resources: Vec<Resource>,
    labels: Vec<Label>,
    tasks: Rows<Row>,
    /// The effects of losing this node. `None` if the node is down, or if the user may see only some stacks.
    loss: Option<Later<Vec<Loss>>>,
}

#[derive(Debug, Serialize)]
struct Loss {
    id: String,
    fate: Badge,
    detail: String,
}

#[derive(Debug, Serialize)]
struct Resource {
    gauge: Gauge,
    text: String,
}

#[derive(Debug, Serialize)]
struct Label {
    /// The label's name in constraints, such as `node.labels.zone`.
    id: String,
    value: String,
}

#[derive(Debug, Serialize)]
struct Row {
    id: String,
    name: String,
    href: String,
    shape: Shape,
    state: Text,
    /// Why the task fails or waits.
    note: Text,
    /// Empty for a task of an earlier version, whose image the mirror lacks.
    image: String,
    logs: String,
    terminal: Option<String>,
}

pub fn view(scene: &Scene<'_>) -> Result<View, Blank> {
    let mirror = scene.mirror;
    let row = mirror.node(&scene.name).ok_or_else(|| Blank {
        text: "It may have been removed, or share its name with another node.".into(),
        ..Blank::not_found("node", &scene.name)
    })?;
    let (node, description) = (&row.view.node, &row.view.node.description);
    let (latest, marks) = (map::latest(scene), map::marks(scene));
    let load = map::by_node(latest.get()).get(&node.id).copied();
    let question = pb::LoadRequest { node: node.id.to_string(), span_ms: chart::span_ms(scene), ..Default::default() };
    let measures = [Measure::Cpu(description.cpus), Measure::Memory(description.memory, ""), Measure::Requests];
    let labels = [("node", &node.spec.labels), ("engine", &description.engine_labels)];
    let labels = labels.into_iter().flat_map(|(kind, labels)| {
        labels.iter().map(move |(key, value)| Label { id: format!("{kind}.labels.{key}"), value: value.clone() })
    });
    let own = map::on(&marks, Some(node.id)).iter();
    let own: Vec<&Mark<'_>> = own.filter(|mark| scene.matches(&[map::task_name(mark.task).as_str()])).collect();
    Ok(View {
        name: node.display_name(),
        reference: mirror.node_reference(node.id),
        state: map::state(row),
        facts: facts(row),
        actions: if mirror.rights.is_admin() { actions(row) } else { Vec::new() },
        problems: problems::ordered(problems::of_node(mirror, row, load)),
        load: scene.ask(&calls::LOAD, question).show(|load| chart::charts(load, &measures)),
        resources: resources(row, load),
        labels: labels.collect(),
        tasks: scene.rows("page", &own, |mark| task(mirror, mark)),
        loss: (mirror.rights.has(AccessRole::Viewer, None) && !node.is_lost())
            .then(|| scene.ask(&LOSS, node.id.to_string()).show(|plan| plan.rows.iter().map(loss).collect())),
    })
}

fn loss(row: &pb::LossRow) -> Loss {
    let fate = Badge::new(if row.stops { Tone::Fault } else { Tone::Neutral }, capital(&row.fate));
    Loss { id: row.object.clone(), fate, detail: row.detail.clone() }
}

fn facts(row: &NodeRow) -> Vec<Fact> {
    let (node, description) = (&row.view.node, &row.view.node.description);
    let mut facts = vec![Fact { icon: "node", text: text(map::role(row).text) }];
    facts.extend(node.status.address.map(|_| Fact { icon: "network", text: text(map::address(node)) }));
    let mut version = format!("rswarm {}", description.engine_version);
    if !description.platform.os.is_empty() {
        version += &format!(" on {}/{}", description.platform.os, description.platform.architecture);
    }
    facts.push(Fact { icon: "service", text: text(version) });
    facts.push(Fact { icon: "clock", text: text("Joined ").ago(node.meta.created_at) });
    facts
}

fn actions(row: &NodeRow) -> Vec<&'static str> {
    let spec = &row.view.node.spec;
    let offered = [
        ("labels", true),
        ("promote", spec.role == Role::Worker),
        ("demote", spec.role == Role::Manager),
        ("remove", spec.role == Role::Worker),
        ("pause", spec.availability == Availability::Active),
        ("drain", spec.availability != Availability::Drain),
        ("activate", spec.availability != Availability::Active),
    ];
    offered.into_iter().filter(|(_, is_offered)| *is_offered).map(|(verb, _)| verb).collect()
}

fn resources(row: &NodeRow, load: Option<&pb::NodeLoad>) -> Vec<Resource> {
    let description = &row.view.node.description;
    let cpus = load.map(|load| format!("{:.1} in use, ", load.cpus)).unwrap_or_default();
    let memory = load.map(|load| format!("{} in use, ", Bytes(load.memory))).unwrap_or_default();
    let disk = match load.filter(|load| load.disk_size > 0) {
        Some(load) => format!("{}, {} free in {}", map::disk_usage(load), Bytes(load.disk_free), load.data_dir),
        None => "The node has not reported its disk".to_owned(),
    };
    let texts = [
        format!("{cpus}{} of {} reserved", row.reserved_cpus, description.cpus),
        format!("{memory}{} of {} reserved", row.reserved_memory, description.memory),
        disk,
    ];
    map::gauges(row, load).into_iter().zip(texts).map(|(gauge, text)| Resource { gauge, text }).collect()
}

fn task(mirror: &Mirror, mark: &Mark<'_>) -> Row {
    let (task, id) = (mark.task, mark.task.id.to_string());
    let service = mirror.services.get(&task.service).map(|view| &view.service);
    let note = if mark.shape == Shape::Failed {
        let slot = mirror.tasks_of(task.service).iter().map(|row| &row.task).filter(|other| other.slot == task.slot);
        slot.take(2).find(|other| other.status.state.is_terminal()).map(problems::failure).unwrap_or_default()
    } else {
        text(sentence(if task.status.error.is_empty() { &task.desired_reason } else { &task.status.error }))
    };
    let state = text(capital(&task.shown_state()));
    let can_enter = task.status.state == TaskState::Running
        && mark.shape == Shape::Running
        && service.is_some_and(|service| mirror.can_change(&service.spec.name, &service.spec.labels));
    let current = service.filter(|service| service.spec_version == task.spec_version);
    Row {
        name: map::task_name(task),
        href: href("services", &task.spec.name),
        shape: mark.shape,
        state: match task.status.at {
            TimestampMs(0) => state,
            at if task.status.state.is_terminal() => state.plain(" ").ago(at),
            at => state.plain(" for ").since(at),
        },
        note,
        image: current.map(|service| service_image(&service.spec.task.container.image)).unwrap_or_default(),
        logs: href_with("logs", &[("task", id.as_str())]),
        terminal: can_enter.then(|| href_with("terminal", &[("task", id.as_str())])),
        id,
    }
}

#[cfg(test)]
mod tests {
    use serde_json::json;

    use super::*;
    use crate::example::{self, Example};

    #[test]
    fn a_node_shows_its_full_disk_and_why_its_task_fails() {
        let [w3, m3] = ["/nodes/w3", "/nodes/m3"].map(|url| Example::default().at(url, view).unwrap());
        assert_eq!((w3.problems.len(), m3.problems.len()), (1, 0));
        assert_eq!(w3.resources[2].text, "79.5GiB of 80GiB are in use, 410MiB free in /var/lib/rswarm");
        let relay = m3.tasks.rows.iter().find(|row| row.name == "mail_relay.2").unwrap();
        assert!(json!(relay.note).to_string().contains("Connection refused") && relay.terminal.is_none());
        example::write("node", "node", "View", &[w3, m3]);
    }

    #[test]
    fn actions_and_terminals_follow_the_role() {
        let of = |grant: &str| {
            let page = Example::default().with_grants(&[grant]).at("/nodes/m1", view).unwrap();
            (page.actions.join(" "), page.tasks.rows.iter().filter(|row| row.terminal.is_some()).count())
        };
        assert_eq!(of("admin"), ("labels demote pause drain".to_owned(), 6));
        assert_eq!(of("deployer:shop"), (String::new(), 2));
        assert_eq!(of("viewer"), (String::new(), 0));
    }

    #[test]
    fn an_unknown_node_is_not_found() {
        assert_eq!(Example::default().at("/nodes/w9", view).unwrap_err().title, "There is no node w9");
    }
}
