//! The page `/logs`. Its view says which log to follow; the lines come from the stream `logs`.

use rswarm_client::shell;
use rswarm_types::edge::domain::check_name;
use rswarm_types::sort::SortExt as _;
use rswarm_types::task::Slot;
use rswarm_types::task_state::TaskState;
use rswarm_types::{NodeId, ServiceId, TaskId};
use serde::{Deserialize, Serialize};

use super::domains::host;
use super::terminal::{self, Target};
use crate::limits::LOG_SERVICES_MAX;
use crate::mirror::{Mirror, ServiceView, TaskRow, stack_of};
use crate::scene::Scene;
use crate::view::{Blank, Icon, Rows, Tone, count, href, href_with};

/// With more groups, the buttons would fill the screen. The search also finds the names of tasks and nodes.
const GROUPS_MAX: usize = 12;
const SERIES: [&str; 6] = ["series-1", "series-2", "series-3", "series-4", "series-5", "series-6"];

#[derive(Debug, Default, Serialize)]
pub struct View {
    title: String,
    about: &'static str,
    parents: Vec<Link>,
    /// Either a log, or the logs to choose from.
    source: Option<Source>,
    choices: Option<Rows<Choice>>,
    terminal: Option<Target>,
}

#[derive(Debug, Serialize)]
pub struct Link {
    text: String,
    href: String,
}

#[derive(Clone, Debug, Serialize)]
struct Choice {
    /// The URL of the log.
    id: String,
    icon: Icon,
    name: String,
    note: String,
}

/// The log that `logCard` in `web/log.js` shows.
#[derive(Debug, Serialize)]
pub struct Source {
    /// The tab keeps its lines while this name stays, also if a stack gets another service.
    name: String,
    subject: Subject,
    groups: Vec<Group>,
    status: String,
    command: String,
}

/// The ids of services or of a task, or the name of a domain. An empty name stands for all domains.
#[derive(Debug, Serialize, Deserialize)]
#[serde(rename_all = "lowercase")]
pub enum Subject {
    Services(Vec<String>),
    Task(String),
    Domain(String),
}

/// Lines that share a colour, and that the user can hide together: those of a slot, a service or a node.
#[derive(Debug, PartialEq, Eq, Serialize)]
struct Group {
    id: String,
    series: &'static str,
}

/// The origin of a log line.
#[derive(Debug, Serialize)]
pub struct Origin {
    pub name: String,
    pub node: String,
    group: Group,
}

pub fn view(scene: &Scene<'_>) -> Result<View, Blank> {
    let mirror = scene.mirror;
    let view = match ["task", "service", "stack", "domain"].map(|name| scene.query(name)) {
        ["", "", "", ""] => View {
            title: "Logs".into(),
            about: "Choose a service, a stack or a domain.",
            choices: Some(choices(scene)),
            ..View::default()
        },
        ["", "", "", domain] => {
            let name = if domain == "*" { Ok(String::new()) } else { check_name(domain) };
            let name = name.map_err(|_| Blank::not_found("domain", domain))?;
            View {
                title: if name.is_empty() { "Access log".into() } else { format!("Access log of {name}") },
                about: "The latest requests that the edges of all nodes have answered.",
                parents: vec![Link { text: "Domains".into(), href: "/domains".into() }],
                source: Some(access_log(scene, &name)),
                ..View::default()
            }
        }
        ["", "", stack, _] => {
            let mut services = mirror.sorted_services();
            services.retain(|view| stack_of(&view.service.spec.labels) == Some(stack));
            if services.is_empty() {
                return Err(Blank::not_found("stack", stack));
            }
            let list = shell::command(&["stack", "services", "--quiet", stack]);
            let parents = vec![Link { text: stack.to_owned(), href: href("stacks", stack) }];
            View { parents, ..of_services(scene, stack, &services, Some(list))? }
        }
        ["", names, ..] => {
            let mut services: Vec<&ServiceView> = Vec::new();
            for name in names.split(',') {
                let view = mirror.service(name).ok_or_else(|| Blank::not_found("service", name))?;
                if services.iter().all(|other| other.service.id != view.service.id) {
                    services.push(view);
                }
            }
            let names: Vec<&str> = services.iter().map(|view| view.service.spec.name.as_str()).collect();
            let list = (names.len() > 1)
                .then(|| names.iter().fold("echo".to_owned(), |line, name| format!("{line} {}", shell::word(name))));
            let mut view = of_services(scene, &names.join(", "), &services, list)?;
            if let [only] = services[..] {
                (view.parents, view.terminal) = (parents(only), terminal::of_service(mirror, only).ok());
            }
            view
        }
        [task, ..] => of_task(scene, terminal::task(mirror, task)?),
    };
    Ok(view)
}

/// Returns the access log of a host name or wildcard, or of all domains if the name is empty.
pub fn access_log(scene: &Scene<'_>, host: &str) -> Source {
    let command = command(scene, "edge", host);
    let subject = Subject::Domain(host.to_owned());
    let name = if host.is_empty() { "access".to_owned() } else { host.to_owned() };
    Source { name, groups: subject.groups(scene.mirror), subject, status: "Following all edges".into(), command }
}

/// Returns the links to a service's stack and to the service.
pub fn parents(view: &ServiceView) -> Vec<Link> {
    let spec = &view.service.spec;
    let stack = stack_of(&spec.labels).map(|stack| Link { text: stack.to_owned(), href: href("stacks", stack) });
    stack.into_iter().chain([Link { text: spec.name.clone(), href: href("services", &spec.name) }]).collect()
}

/// `list` is a command that prints the services, because `service logs` takes only one.
fn of_services(scene: &Scene<'_>, name: &str, services: &[&ServiceView], list: Option<String>) -> Result<View, Blank> {
    if services.len() > LOG_SERVICES_MAX {
        let text = format!("One log can merge at most {LOG_SERVICES_MAX} services. Open the log of a single service.");
        return Err(Blank { icon: "logs", tone: Tone::Neutral, title: "There are too many services".into(), text });
    }
    let subject = Subject::Services(services.iter().map(|view| view.service.id.to_string()).collect());
    let command = match list {
        Some(list) => format!("{list} | xargs -n1 -P0 {}", command(scene, "service", "")),
        None => command(scene, "service", name),
    };
    let status = format!("Following {}", count(services.iter().map(|view| view.running).sum(), "task"));
    Ok(View {
        title: format!("Logs of {name}"),
        about: "All tasks on all nodes in one stream, with what the cluster did in between.",
        source: Some(Source { name: name.to_owned(), groups: subject.groups(scene.mirror), subject, status, command }),
        ..View::default()
    })
}

fn of_task(scene: &Scene<'_>, row: &TaskRow) -> View {
    let (id, state) = (row.task.id.to_string(), row.task.status.state);
    let status = match state {
        TaskState::Starting | TaskState::Running => "Following 1 task",
        _ if state.is_terminal() => "The task has ended",
        _ => "The task has not started yet",
    };
    let source = Source {
        name: format!("{}.{id}", row.name),
        command: shell::command(&["service", "logs", "--follow", &id]),
        subject: Subject::Task(id),
        groups: Vec::new(),
        status: status.into(),
    };
    View {
        title: format!("Logs of {}", row.name),
        about: "One task, with what the cluster did in between.",
        parents: scene.mirror.services.get(&row.task.service).map(|view| parents(view)).unwrap_or_default(),
        source: Some(source),
        choices: None,
        terminal: terminal::of_task(scene.mirror, row).ok(),
    }
}

fn command(scene: &Scene<'_>, noun: &str, name: &str) -> String {
    let mut words = vec![noun, "logs", "--follow"];
    match scene.query("since") {
        "all" => {}
        "1h" => words.extend(["--since", "1h"]),
        _ => words.extend(["--since", "15m"]),
    }
    if !name.is_empty() {
        words.push(name);
    }
    shell::command(&words)
}

fn choices(scene: &Scene<'_>) -> Rows<Choice> {
    let mirror = scene.mirror;
    let mut all = Vec::new();
    let mut add = |icon: Icon, name: &str, note: String| {
        if scene.matches(&[name, icon]) {
            all.push(Choice { id: href_with("logs", &[(icon, name)]), icon, name: name.to_owned(), note });
        }
    };
    for stack in mirror.stacks() {
        add("stack", stack, "All services of the stack".into());
    }
    for view in mirror.sorted_services() {
        add("service", &view.service.spec.name, count(view.running, "running task"));
    }
    let mut hosts: Vec<String> = mirror.domains.domains.iter().filter_map(|domain| host(&domain.name)).collect();
    hosts.order();
    hosts.dedup();
    for host in &hosts {
        add("domain", host, "Access log".into());
    }
    scene.rows("page", &all, Choice::clone)
}

impl Subject {
    /// Returns the name for each call.
    pub fn names(&self) -> &[String] {
        match self {
            Self::Services(ids) => ids,
            Self::Task(name) | Self::Domain(name) => std::slice::from_ref(name),
        }
    }

    pub fn services(&self, mirror: &Mirror) -> Vec<ServiceId> {
        match self {
            Self::Services(ids) => ids.iter().filter_map(|id| id.parse().ok()).collect(),
            _ => self.tasks(mirror).iter().map(|row| row.task.service).collect(),
        }
    }

    pub fn tasks<'a>(&self, mirror: &'a Mirror) -> Vec<&'a TaskRow> {
        match self {
            Self::Services(_) => {
                self.services(mirror).into_iter().flat_map(|id| mirror.tasks_of(id)).map(|row| &**row).collect()
            }
            Self::Task(id) => terminal::task(mirror, id).ok().into_iter().collect(),
            Self::Domain(_) => Vec::new(),
        }
    }

    pub fn origin(&self, mirror: &Mirror, task: TaskId, node: NodeId) -> Origin {
        let node_name = mirror.node_name(node);
        if matches!(self, Self::Domain(_)) {
            return Origin { name: node_name, node: String::new(), group: of_node(mirror, node) };
        }
        let Some(row) = mirror.tasks.get(&task) else {
            let group = Group { id: String::new(), series: SERIES[4] };
            return Origin { name: task.short(), node: node_name, group };
        };
        let name = match row.task.slot {
            Slot::Number(number) => format!("{}.{number}", self.short_name(mirror, row)),
            Slot::Node(_) => self.short_name(mirror, row).to_owned(),
        };
        Origin { name, node: node_name, group: self.group(mirror, row) }
    }

    /// Returns the name of a task's service, without the stack if that is the same for all lines.
    fn short_name<'a>(&self, mirror: &Mirror, row: &'a TaskRow) -> &'a str {
        let stack = |id: ServiceId| mirror.services.get(&id).and_then(|view| stack_of(&view.service.spec.labels));
        let (name, own) = (row.task.spec.name.as_str(), stack(row.task.service));
        let common = own.filter(|_| self.services(mirror).into_iter().all(|id| stack(id) == own));
        common.and_then(|stack| name.strip_prefix(stack)?.strip_prefix('_')).unwrap_or(name)
    }

    fn group(&self, mirror: &Mirror, row: &TaskRow) -> Group {
        let names = self.names();
        if names.len() > 1 {
            let id = row.task.service.to_string();
            return group(self.short_name(mirror, row).to_owned(), names.iter().position(|name| *name == id));
        }
        match row.task.slot {
            Slot::Number(number) => group(number.to_string(), (number as usize).checked_sub(1)),
            Slot::Node(node) => of_node(mirror, node),
        }
    }

    fn groups(&self, mirror: &Mirror) -> Vec<Group> {
        let mut groups: Vec<Group> = Vec::new();
        if matches!(self, Self::Domain(_)) && mirror.nodes.len() <= GROUPS_MAX {
            groups.extend(mirror.sorted_nodes().iter().map(|row| of_node(mirror, row.view.node.id)));
        }
        let mut tasks = self.tasks(mirror);
        tasks.dedup_by_key(|row| (row.task.service, (self.names().len() == 1).then_some(row.task.slot)));
        if tasks.len() <= GROUPS_MAX {
            groups.extend(tasks.iter().map(|row| self.group(mirror, row)));
        }
        if groups.len() > 1 { groups } else { Vec::new() }
    }
}

fn group(id: String, position: Option<usize>) -> Group {
    Group { id, series: SERIES[position.unwrap_or(0) % SERIES.len()] }
}

fn of_node(mirror: &Mirror, node: NodeId) -> Group {
    group(mirror.node_reference(node), mirror.nodes.keys().position(|id| *id == node))
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::example::{self, Example};

    fn source(url: &str) -> Source {
        Example::default().at(url, view).unwrap().source.unwrap()
    }

    #[test]
    fn the_example_of_the_view_is_current() {
        let example = Example::default();
        let task = format!("/logs?task={}", example.mirror.tasks.keys().next().unwrap());
        let urls = ["/logs?q=mail", "/logs?service=shop_web", "/logs?domain=shop.example.org", &task];
        example::write("logs", "logs", "View", &urls.map(|url| example.at(url, view).unwrap()));
    }

    #[test]
    fn each_log_has_its_command_and_groups() {
        for (query, command, groups) in [
            ("service=shop_web", "rswarm service logs --follow --since 15m shop_web", "1 2 3 4 5 6"),
            ("service=shop_db&since=all", "rswarm service logs --follow shop_db", ""),
            (
                "domain=*.Example.org&since=1h",
                "rswarm edge logs --follow --since 1h '*.example.org'",
                "m1 m2 m3 w1 w2 w3",
            ),
            (
                "stack=mail&since=all",
                "rswarm stack services --quiet mail | xargs -n1 -P0 rswarm service logs --follow",
                "queue relay",
            ),
            (
                "service=shop_db,blog_db,shop_db&since=all",
                "echo shop_db blog_db | xargs -n1 -P0 rswarm service logs --follow",
                "shop_db blog_db",
            ),
        ] {
            let source = source(&format!("/logs?{query}"));
            let ids: Vec<&str> = source.groups.iter().map(|group| group.id.as_str()).collect();
            assert_eq!((source.command.as_str(), ids.join(" ").as_str()), (command, groups));
        }
    }

    #[test]
    fn a_line_has_the_colour_of_its_button() {
        let mirror = example::cluster();
        for url in ["/logs?service=shop_web", "/logs?service=monitor_agent", "/logs?stack=shop"] {
            let source = source(url);
            for row in source.subject.tasks(&mirror) {
                let origin = source.subject.origin(&mirror, row.task.id, row.task.node.unwrap_or_default());
                assert!(source.groups.contains(&origin.group) && !origin.name.contains('_'), "{origin:?}");
            }
        }
    }

    #[test]
    fn unknown_objects_are_not_found_and_viewers_get_no_terminal() {
        for query in ["service=shop_web,none", "stack=none", "task=none", "domain=a+b"] {
            let blank = Example::default().at(&format!("/logs?{query}"), view).unwrap_err();
            assert!(blank.title.starts_with("There is no"), "{query}");
        }
        let has_terminal = |grant: &str| {
            Example::default().with_grants(&[grant]).at("/logs?service=shop_web", view).unwrap().terminal.is_some()
        };
        assert!(has_terminal("deployer:shop") && !has_terminal("viewer:shop") && !has_terminal("deployer:blog"));
    }
}
