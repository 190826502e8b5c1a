//! The page `/terminal`. Its view says which container to enter; the terminal has a socket of its own.

use std::cmp::Reverse;

use rswarm_client::shell;
use rswarm_types::TaskId;
use rswarm_types::task_state::TaskState;
use serde::Serialize;

use super::logs::{self, Link};
use crate::mirror::{Mirror, ServiceView, TaskRow};
use crate::scene::Scene;
use crate::view::{Blank, Rows, Tone, href_with};

#[derive(Debug, Default, Serialize)]
pub struct View {
    title: String,
    parents: Vec<Link>,
    target: Option<Target>,
    /// Why there is no target. It is part of the view, so that an open terminal stays when its task ends.
    problem: Option<Blank>,
    choices: Option<Rows<Target>>,
    can_name_container: bool,
}

/// A container that the caller may enter.
#[derive(Debug, Serialize)]
pub struct Target {
    id: String,
    name: String,
    node: String,
    /// Lacks the shell's name at its end.
    command: String,
    logs: Option<String>,
    is_audited: bool,
}

pub fn view(scene: &Scene<'_>) -> Result<View, Blank> {
    let mirror = scene.mirror;
    if !mirror.can_deploy() {
        return Err(denied());
    }
    let (service, target) = match ["task", "service", "container"].map(|name| scene.query(name)) {
        ["", "", ""] => {
            let (choices, can_name_container) = (Some(choices(scene)), mirror.rights.is_admin());
            return Ok(View { title: "Terminal".into(), choices, can_name_container, ..View::default() });
        }
        ["", "", name] => (None, of_container(mirror, name)),
        ["", name, _] => match mirror.service(name) {
            Some(view) => (Some(view), of_service(mirror, view)),
            None => (None, Err(Blank::not_found("service", name))),
        },
        [id, ..] => match task(mirror, id) {
            Ok(row) => (mirror.services.get(&row.task.service).map(|view| &**view), of_task(mirror, row)),
            Err(blank) => (None, Err(blank)),
        },
    };
    let name = service.map_or(scene.query("container"), |view| view.service.spec.name.as_str());
    Ok(View {
        title: if name.is_empty() { "Terminal".into() } else { format!("Terminal in {name}") },
        parents: service.map(logs::parents).unwrap_or_default(),
        problem: target.as_ref().err().cloned(),
        target: target.ok(),
        ..View::default()
    })
}

/// Finds a task by its id.
pub fn task<'a>(mirror: &'a Mirror, id: &str) -> Result<&'a TaskRow, Blank> {
    let row = id.parse::<TaskId>().ok().and_then(|id| mirror.tasks.get(&id));
    row.map(|row| &**row).ok_or_else(|| Blank::not_found("task", id))
}

/// Chooses the task that `rswarm exec` would: the newest running one in the lowest slot.
pub fn of_service(mirror: &Mirror, view: &ServiceView) -> Result<Target, Blank> {
    let running = mirror.tasks_of(view.service.id).iter().filter(|row| row.task.status.state == TaskState::Running);
    match running.min_by_key(|row| (row.task.slot, Reverse(row.task.created))) {
        Some(row) => of_task(mirror, row),
        None => Err(not_running(format!("{} has no running task", view.service.spec.name))),
    }
}

pub fn of_task(mirror: &Mirror, row: &TaskRow) -> Result<Target, Blank> {
    if !can_enter(mirror, row) {
        Err(denied())
    } else if row.task.status.state == TaskState::Running {
        Ok(target(mirror, row))
    } else {
        Err(not_running(format!("{} is not running: it is {}", row.name, row.task.status.state)))
    }
}

/// The mirror does not have standalone containers, so only the attempt shows whether one exists.
fn of_container(mirror: &Mirror, name: &str) -> Result<Target, Blank> {
    if !mirror.rights.is_admin() {
        return Err(Blank::denied("You cannot enter this container", "Standalone containers need the role admin."));
    }
    let (id, node) = (name.to_owned(), String::new());
    Ok(Target { name: id.clone(), node, command: command(name), logs: None, is_audited: false, id })
}

fn target(mirror: &Mirror, row: &TaskRow) -> Target {
    let id = row.task.id.to_string();
    Target {
        name: row.name.clone(),
        node: row.task.node.map(|node| mirror.node_name(node)).unwrap_or_default(),
        command: command(&id),
        logs: Some(href_with("logs", &[("task", &id)])),
        is_audited: true,
        id,
    }
}

fn command(container: &str) -> String {
    shell::command(&["exec", "-it", container])
}

fn can_enter(mirror: &Mirror, row: &TaskRow) -> bool {
    let spec = mirror.services.get(&row.task.service).map(|view| &view.service.spec);
    spec.map_or(mirror.rights.is_admin(), |spec| mirror.can_change(&spec.name, &spec.labels))
}

fn choices(scene: &Scene<'_>) -> Rows<Target> {
    let mirror = scene.mirror;
    let mut rows: Vec<&TaskRow> = Vec::new();
    for view in mirror.sorted_services() {
        rows.extend(mirror.tasks_of(view.service.id).iter().map(|row| &**row));
    }
    rows.retain(|row| row.task.status.state == TaskState::Running && can_enter(mirror, row));
    rows.retain(|row| scene.matches(&[&row.name]));
    scene.rows("page", &rows, |row| target(mirror, row))
}

fn denied() -> Blank {
    Blank::denied("You cannot open a terminal here", "A terminal needs the role deployer for the task's stack.")
}

fn not_running(title: String) -> Blank {
    Blank { icon: "terminal", tone: Tone::Neutral, title, text: "A terminal needs a running container.".into() }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::example::{self, Example};

    #[test]
    fn the_example_of_the_view_is_current() {
        let urls = ["/terminal?q=mail", "/terminal?service=shop_web", "/terminal?container=db", "/terminal?task=x"];
        example::write("terminal", "terminal", "View", &urls.map(|url| Example::default().at(url, view).unwrap()));
    }

    #[test]
    fn a_service_is_entered_in_its_first_running_task_and_an_ended_task_is_not() {
        let example = Example::default();
        let tasks = example.mirror.tasks_of(example.mirror.service("shop_web").unwrap().service.id);
        let target = example.at("/terminal?service=shop_web", view).unwrap().target.unwrap();
        assert_eq!(target.command, format!("rswarm exec -it {}", tasks[0].task.id));
        let ended = example.at(&format!("/terminal?task={}", tasks[1].task.id), view).unwrap();
        assert!(ended.target.is_none() && ended.problem.unwrap().title.starts_with("shop_web.1 is not running"));
    }

    #[test]
    fn only_deployers_of_the_stack_get_a_terminal() {
        let at = |grant: &str, url: &str| Example::default().with_grants(&[grant]).at(url, view);
        assert!(at("viewer", "/terminal").is_err());
        for url in ["/terminal?service=shop_web", "/terminal?container=db"] {
            assert!(at("deployer:mail", url).unwrap().target.is_none(), "{url}");
        }
        let choices = at("deployer:mail", "/terminal").unwrap().choices.unwrap();
        assert_eq!(
            choices.rows.iter().map(|row| row.name.as_str()).collect::<Vec<_>>(),
            ["mail_queue.1", "mail_relay.1"]
        );
    }
}
