//! The actions `node.VERB`. Their object is a node's name or id.

use std::collections::BTreeMap;

use rswarm_api::pb::drained_task::Fate;
use rswarm_api::pb::drained_volumes::Fate as VolumeFate;
use rswarm_api::{Wire, pb, status};
use rswarm_client::human::capital;
use rswarm_client::status::OF_TWO_MANAGERS;
use rswarm_client::{Daemon, STALE_TRIES, drain, reference, shell};
use rswarm_types::node::Node;
use rswarm_types::parse::parse_label;
use rswarm_types::sort::SortExt as _;
use rswarm_types::spec::{Availability, NodeSpec, Role};
use rswarm_types::{NodeId, validate};
use tonic::{Code, Status};

use super::{Change, Dialog, Done, Effect, Run, unknown};
use crate::Context;
use crate::mirror::{Mirror, NodeView};
use crate::view::{Badge, Tone, count, text};

/// Names of waiting tasks in one row of a drain's preview.
const NAMED_MAX: usize = 6;

/// A change of a node's spec. It leaves the other fields as they are when it runs.
#[derive(Debug, PartialEq, Eq)]
enum Edit {
    Availability(Availability),
    Role(Role),
    Labels { removed: Vec<String>, added: BTreeMap<String, String> },
}

impl Edit {
    fn apply(&self, spec: &mut NodeSpec) {
        match self {
            Self::Availability(availability) => spec.availability = *availability,
            Self::Role(role) => spec.role = *role,
            Self::Labels { removed, added } => {
                spec.labels.retain(|key, _| !removed.contains(key));
                spec.labels.extend(added.clone());
            }
        }
    }
}

pub async fn plan(context: &Context, verb: &str, dialog: &mut Dialog) -> Result<Run, Status> {
    let (mirror, daemon) = (context.mirror()?, context.daemon.clone());
    if !mirror.rights.is_admin() {
        return Err(Status::permission_denied("only admins can change nodes"));
    }
    let row = mirror.node(&dialog.object);
    let node = &row.ok_or_else(|| Status::not_found(format!("node {:?} not found", dialog.object)))?.view.node;
    let (id, name) = (node.id, node.display_name());
    let (edit, message) = match verb {
        "drain" => {
            let edit = availability(&mirror, node, Availability::Drain, dialog);
            let question = pb::DrainRequest { node: id.to_string(), measures: false, places_tasks: true };
            let plan = daemon.read(question, |mut c, r| async move { c.plan_drain(r).await }).await?;
            show_drain(&plan, &name, dialog);
            (edit, format!("Draining {name}"))
        }
        "pause" => (availability(&mirror, node, Availability::Pause, dialog), format!("Paused {name}")),
        "activate" => (availability(&mirror, node, Availability::Active, dialog), format!("Activated {name}")),
        "promote" => (role(&mirror, node, Role::Manager, dialog)?, format!("{name} is becoming a manager")),
        "demote" => (role(&mirror, node, Role::Worker, dialog)?, format!("Demoted {name}")),
        "labels" => (labels(&mirror, node, dialog)?, format!("Changed the labels of {name}")),
        "remove" => {
            let request = remove(&mirror, node, dialog)?;
            return Ok(Box::pin(async move {
                daemon.change(request, |mut c, r| async move { c.remove_node(r).await }).await?;
                Ok(Done::new(format!("Removed {name}")).then_open("/nodes"))
            }));
        }
        _ => return Err(unknown(verb)),
    };
    Ok(Box::pin(async move {
        update(daemon, id, edit).await?;
        Ok(Done::new(message))
    }))
}

/// Applies an edit, and retries if somebody else changes the node at the same time.
async fn update(daemon: Daemon, id: NodeId, edit: Edit) -> Result<(), Status> {
    let mut tries = 1;
    loop {
        let name = id.to_string();
        let view = daemon.read(reference(&name), |mut c, r| async move { c.get_node(r).await }).await?;
        let mut node = NodeView::read(view).map_err(status::from_wire)?.node;
        edit.apply(&mut node.spec);
        let request =
            pb::UpdateNodeRequest { name, version: node.meta.version, spec: Some(node.spec.to_pb()), site: None };
        match daemon.change(request, |mut c, r| async move { c.update_node(r).await }).await {
            Err(status) if status.code() == Code::Aborted && tries < STALE_TRIES => tries += 1,
            answer => return answer.map(drop),
        }
    }
}

fn availability(mirror: &Mirror, node: &Node, wanted: Availability, dialog: &mut Dialog) -> Edit {
    let (verb, summary) = match wanted {
        Availability::Active => ("Activate", "The node accepts new tasks again. Tasks on other nodes stay there."),
        Availability::Pause => ("Pause", "The node's tasks keep running, but it gets no new ones."),
        Availability::Drain => ("Drain", ""),
    };
    let name = node.display_name();
    dialog.ask(format!("{verb} {name}?"), format!("{verb} {name}"));
    dialog.summary = text(summary);
    dialog.command =
        shell::command(&["node", "update", "--availability", &wanted.to_string(), &mirror.node_reference(node.id)]);
    let has_other = mirror.nodes.values().any(|row| row.view.node.id != node.id && row.view.node.is_schedulable());
    if wanted != Availability::Active && !has_other {
        dialog.warnings.push("No other node accepts new tasks.".into());
    }
    Edit::Availability(wanted)
}

/// Lists what a drain does, with the risks first.
fn show_drain(plan: &pb::DrainPlan, node: &str, dialog: &mut Dialog) {
    dialog.summary = text(drain::summary(&plan.tasks));
    dialog.warnings.extend(plan.warnings.iter().cloned());
    let mut tasks: Vec<&pb::DrainedTask> = plan.tasks.iter().collect();
    tasks.order_by_key(|task| match task.fate() {
        Fate::Moves if !task.empty_volumes.is_empty() => 0,
        Fate::Waits => 1,
        Fate::Stays => 2,
        Fate::Moves => 3,
        Fate::Stops => 4,
    });
    let wait_alike = |a: &&pb::DrainedTask, b: &&pb::DrainedTask| {
        a.fate() == Fate::Waits && (a.fate, &a.service, &a.why) == (b.fate, &b.service, &b.why)
    };
    dialog.effects.extend(tasks.chunk_by(wait_alike).map(|same| effect(same, node)));
    for group in plan.groups.iter().filter(|group| drain::is_bound(group)) {
        let effect = Effect::new("volume", group.volumes.join(", "));
        if group.fate() == VolumeFate::Impossible {
            dialog.warnings.push(capital(&drain::sentence(group, node)));
        } else if drain::moves(group) {
            dialog.effects.push(Effect { from: node.into(), to: group.to.clone(), ..effect });
        } else {
            dialog.effects.push(Effect { note: capital(&drain::result(group)), ..effect });
        }
    }
    // The scheduler's choices may change without harm, but the user must have seen each volume that is left behind.
    let mut left: Vec<&str> = plan.tasks.iter().flat_map(|task| &task.empty_volumes).map(String::as_str).collect();
    left.order();
    dialog.basis = left.join(" ");
}

/// Describes one task, or several that wait for the same reason.
fn effect(same: &[&pb::DrainedTask], node: &str) -> Effect {
    let task = same[0];
    let mut title = same.iter().take(NAMED_MAX).map(|task| task.task.as_str()).collect::<Vec<&str>>().join(", ");
    if same.len() > NAMED_MAX {
        title += &format!(" and {} more", same.len() - NAMED_MAX);
    }
    let mut effect = Effect { note: task.why.clone(), ..Effect::new("service", title) };
    effect.badge = match task.fate() {
        Fate::Moves => {
            effect.from = node.into();
            effect.to = if task.to.is_empty() { "another node".into() } else { task.to.clone() };
            effect.note = match task.empty_volumes.as_slice() {
                [] => return effect,
                [one] => format!("Its volume {one} stays on {node}."),
                several => format!("Its volumes {} stay on {node}.", several.join(", ")),
            };
            Some(Badge::new(Tone::Fault, "Empty volume").with_icon("volume"))
        }
        Fate::Waits => {
            Some(Badge::new(Tone::Warning, if same.len() > 1 { "Wait" } else { "Waits" }).with_icon("clock"))
        }
        Fate::Stays => Some(Badge::new(Tone::Warning, "Stays")),
        Fate::Stops => Some(Badge::new(Tone::Neutral, "Stops")),
    };
    effect
}

fn role(mirror: &Mirror, node: &Node, wanted: Role, dialog: &mut Dialog) -> Result<Edit, Status> {
    let (verb, summary) = match wanted {
        Role::Manager => ("Promote", "A manager stores the cluster's state with all secrets, and votes on changes. "),
        Role::Worker => ("Demote", "The node keeps its tasks, but no longer votes on changes. "),
    };
    let name = node.display_name();
    dialog.ask(format!("{verb} {name}?"), format!("{verb} {name}"));
    dialog.command = shell::command(&["node", &verb.to_lowercase(), &mirror.node_reference(node.id)]);
    if node.spec.role == wanted {
        return Err(Status::failed_precondition(format!("node {name} is already a {wanted}")));
    }
    let all = mirror.nodes.values().map(|row| &row.view.node);
    let others = all.filter(|other| other.id != node.id && other.spec.role == Role::Manager).count() as u64;
    let managers = others + u64::from(wanted == Role::Manager);
    if managers == 0 {
        return Err(Status::failed_precondition(format!("{name} is the last manager; promote another node first")));
    }
    let spare = match (managers - 1) / 2 {
        0 => "none".to_owned(),
        spare => spare.to_string(),
    };
    let result = format!("The cluster then has {}, of which {spare} may fail.", count(managers, "manager"));
    dialog.summary = text(summary).plain(result);
    if managers == 2 {
        dialog.warnings.push(capital(OF_TWO_MANAGERS));
    }
    if wanted == Role::Manager && node.is_lost() {
        return Err(Status::failed_precondition(format!("{name} is {}; bring it back first", node.status.state)));
    }
    Ok(Edit::Role(wanted))
}

fn labels(mirror: &Mirror, node: &Node, dialog: &mut Dialog) -> Result<Edit, Status> {
    let line = |(key, value): (&String, &String)| format!("{key}={value}");
    dialog.ask(format!("Change the labels of {}", node.display_name()), "Save labels");
    dialog.summary = text("Write one ").code("KEY=VALUE").plain(" on each line.");
    // A line cannot hold every value. Such labels stay as they are.
    let mut old = node.spec.labels.clone();
    old.retain(|_, value| value.trim_end() == value.as_str() && !value.contains(char::is_control));
    if old.len() < node.spec.labels.len() {
        dialog.notes.push("Labels with line breaks or trailing spaces are not shown, and stay as they are.".into());
    }
    let shown = old.iter().map(line).collect::<Vec<String>>().join("\n");
    let given = dialog.area("labels", "Labels", &shown);
    dialog.basis = shown;
    let mut new = BTreeMap::new();
    for one in given.lines().map(str::trim).filter(|one| !one.is_empty()) {
        let (key, value) =
            parse_label(one).map_err(|error| Status::invalid_argument(format!("invalid label {error}")))?;
        if new.insert(key.clone(), value).is_some() {
            return Err(Status::invalid_argument(format!("label {key:?} occurs twice")));
        }
    }
    let before: Vec<String> = old.iter().filter(|(key, value)| new.get(*key) != Some(*value)).map(line).collect();
    let removed: Vec<String> = old.keys().filter(|key| !new.contains_key(*key)).cloned().collect();
    new.retain(|key, value| old.get(key) != Some(&*value));
    let after: Vec<String> = new.iter().map(line).collect();
    if before.is_empty() && after.is_empty() {
        return Err(dialog.needs("Add, change or remove a label."));
    }
    let mut arguments = vec!["node".to_owned(), "update".to_owned()];
    for (flag, values) in [("--label-rm", &removed), ("--label-add", &after)] {
        for value in values {
            if value.starts_with('-') {
                arguments.push(format!("{flag}={value}"));
            } else {
                arguments.extend([flag.to_owned(), value.clone()]);
            }
        }
    }
    arguments.push(mirror.node_reference(node.id));
    dialog.command = shell::command(&arguments.iter().map(String::as_str).collect::<Vec<&str>>());
    if !before.is_empty() {
        dialog.warnings.push("Tasks whose constraints no longer match this node leave it.".into());
    }
    dialog.changes.push(Change { field: "Labels".into(), before, after });
    let (edit, mut spec) = (Edit::Labels { removed, added: new }, node.spec.clone());
    edit.apply(&mut spec);
    let violations: Vec<String> = validate::node_spec(&spec).iter().map(ToString::to_string).collect();
    if violations.is_empty() { Ok(edit) } else { Err(Status::invalid_argument(violations.join("\n"))) }
}

fn remove(mirror: &Mirror, node: &Node, dialog: &mut Dialog) -> Result<pb::RemoveNodeRequest, Status> {
    let (name, reference) = (node.display_name(), mirror.node_reference(node.id));
    dialog.ask(format!("Remove {name}?"), format!("Remove {name}"));
    dialog.summary =
        text("The node leaves the cluster, and needs a join token to return. Its volumes stay on its disk.");
    dialog.is_dangerous = true;
    let force = dialog.check("force", "Force the removal, even if the node is not down or has managed volumes");
    let flags: &[&str] = if force { &["node", "rm", "--force"] } else { &["node", "rm"] };
    dialog.command = shell::command(&[flags, &[reference.as_str()]].concat());
    if node.spec.role == Role::Manager {
        return Err(Status::failed_precondition(format!("node {name} is a manager; demote it first")));
    }
    let mut with_data: Vec<&str> = Vec::new();
    for row in mirror.tasks_on(Some(node.id)).iter().filter(|row| row.task.is_live()) {
        let service = mirror.services.get(&row.task.service);
        let has_data = service.is_some_and(|view| view.service.spec.data().next().is_some());
        let badge = if has_data {
            with_data.push(row.name.as_str());
            Badge::new(Tone::Fault, "Leaves its data").with_icon("volume")
        } else {
            Badge::new(Tone::Neutral, "Stops")
        };
        dialog.effects.push(Effect { badge: Some(badge), ..Effect::new("service", row.name.as_str()) });
    }
    // A node that has returned, or has got more data, needs a new confirmation.
    with_data.order();
    dialog.basis = format!("{} {} {}", node.id, node.is_lost(), with_data.join(" "));
    if !node.is_lost() {
        dialog.warnings.push(format!("{name} is not down. Drain it and run rswarm leave there, or force the removal."));
    }
    Ok(pb::RemoveNodeRequest { name: node.id.to_string(), force })
}

#[cfg(test)]
mod tests {
    use serde_json::{Value, json};

    use super::*;
    use crate::example;

    fn dialog(values: Value) -> Dialog {
        Dialog::new(String::new(), values.as_object().unwrap().clone())
    }

    fn node(mirror: &Mirror, name: &str) -> Node {
        mirror.node(name).unwrap().view.node.clone()
    }

    #[test]
    fn a_drain_lists_lost_data_first_and_joins_tasks_that_wait_alike() {
        let task =
            |name: &str, fate: Fate| pb::DrainedTask { task: name.into(), fate: fate.into(), ..Default::default() };
        let index = pb::DrainedTask { empty_volumes: vec!["search_data".into()], ..task("index.2", Fate::Moves) };
        let (first, second) = (task("web.2", Fate::Waits), task("web.6", Fate::Waits));
        let tasks = vec![task("agent", Fate::Stops), task("app.3", Fate::Moves), first, second, index];
        let mut dialog = dialog(json!({}));
        show_drain(&pb::DrainPlan { tasks, ..Default::default() }, "w2", &mut dialog);
        let titles: Vec<&str> = dialog.effects.iter().map(|effect| effect.title.as_str()).collect();
        assert_eq!(titles, ["index.2", "web.2, web.6", "app.3", "agent"]);
        assert_eq!(dialog.effects[0].note, "Its volume search_data stays on w2.");
        assert_eq!(dialog.basis, "search_data");
    }

    #[test]
    fn only_edited_labels_change_and_the_command_quotes_them() {
        let mirror = example::cluster();
        let mut w1 = node(&mirror, "w1");
        for (key, value) in [("disk", "ssd"), ("old", "1"), ("zone", "a"), ("note", "two\nlines")] {
            w1.spec.labels.insert(key.into(), value.into());
        }
        let mut dialog = dialog(json!({ "labels": "disk=ssd\r\n\n zone=b c\n" }));
        labels(&mirror, &w1, &mut dialog).unwrap().apply(&mut w1.spec);
        assert_eq!(dialog.command, "rswarm node update --label-rm old --label-add 'zone=b c' w1");
        assert_eq!(json!(w1.spec.labels), json!({ "disk": "ssd", "note": "two\nlines", "zone": "b c" }));
    }

    #[test]
    fn invalid_and_repeated_labels_are_refused() {
        let mirror = example::cluster();
        for (given, expected) in [("a b=1", "invalid label"), ("a=1\na=2", "occurs twice"), ("", "Add, change")] {
            let refusal = labels(&mirror, &node(&mirror, "w1"), &mut dialog(json!({ "labels": given }))).unwrap_err();
            assert!(refusal.message().contains(expected), "{}", refusal.message());
        }
    }

    #[test]
    fn a_demotion_warns_about_two_managers_and_keeps_the_last_one() {
        let mut mirror = example::cluster();
        let (m1, mut shown) = (node(&mirror, "m1"), dialog(json!({})));
        assert_eq!(role(&mirror, &m1, Role::Worker, &mut shown).unwrap(), Edit::Role(Role::Worker));
        assert_eq!((shown.command.as_str(), shown.warnings.len()), ("rswarm node demote m1", 1));
        mirror.nodes.retain(|id, _| *id == m1.id);
        assert!(role(&mirror, &m1, Role::Worker, &mut shown).unwrap_err().message().contains("last manager"));
    }

    #[test]
    fn a_removal_is_forced_only_on_request_and_never_for_a_manager() {
        let mirror = example::cluster();
        assert!(!remove(&mirror, &node(&mirror, "w1"), &mut dialog(json!({}))).unwrap().force);
        let mut forced = dialog(json!({ "force": true }));
        assert!(remove(&mirror, &node(&mirror, "w1"), &mut forced).unwrap().force);
        assert_eq!(forced.command, "rswarm node rm --force w1");
        assert!(remove(&mirror, &node(&mirror, "m2"), &mut forced).is_err());
    }

    #[test]
    fn a_removal_needs_a_new_confirmation_when_the_node_has_returned() {
        let mirror = example::cluster();
        let basis = |node: &Node, force: bool| {
            let mut shown = dialog(json!({ "force": force }));
            remove(&mirror, node, &mut shown).unwrap();
            shown.basis
        };
        let (ready, mut down) = (node(&mirror, "w1"), node(&mirror, "w1"));
        down.status.state = rswarm_types::node::NodeState::Down;
        assert_ne!(basis(&down, true), basis(&ready, true));
        assert_eq!(basis(&down, true), basis(&down, false));
    }
}
