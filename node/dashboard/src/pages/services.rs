//! The page `/services`, and the words for a service's state.

use std::collections::BTreeMap;
use std::sync::Arc;
use std::time::Duration;

use rswarm_api::{Wire, pb};
use rswarm_client::{human, status};
use rswarm_types::service::{Service, UpdateState};
use rswarm_types::task::Task;
use rswarm_types::task_state::TaskState;
use rswarm_types::{Bytes, ServiceId};
use serde::Serialize;

use super::map;
use crate::mirror::{Mirror, ServiceView, TaskRow, stack_of};
use crate::scene::Scene;
use crate::view::{Badge, Blank, Fact, Rows, Tone, count, grouped, href, href_with, text};

/// Tasks that a row shows as hexagons.
const CELLS_MAX: usize = 12;
/// Time for which a failed task counts as a present problem.
const RECENT: Duration = Duration::from_secs(10 * 60);

#[derive(Debug, Serialize)]
pub struct View {
    facts: Vec<Fact>,
    stacks: Rows<Stack>,
    services: Rows<Row>,
    has_services: bool,
    can_deploy: bool,
}

#[derive(Debug, Serialize)]
struct Stack {
    /// The stack's name.
    id: String,
    href: String,
    badge: Badge,
    note: String,
}

#[derive(Debug, Serialize)]
pub struct Row {
    /// The service's name.
    id: String,
    href: String,
    logs: String,
    image: String,
    badge: Badge,
    problem: String,
    cells: Vec<Cell>,
    replicas: String,
    /// Domains and published ports.
    reach: String,
    /// Share of the requests that failed.
    errors: String,
    cpus: String,
    memory: String,
}

/// The hexagon of a task.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize)]
pub struct Cell {
    pub shape: &'static str,
    pub tone: Tone,
}

/// The state of a service.
pub struct Condition {
    pub badge: Badge,
    /// Also reflects problems that the badge does not name, such as a task that waits during an update.
    pub tone: Tone,
}

pub type Listed<'a> = (&'a ServiceView, Condition);

pub fn view(scene: &Scene<'_>) -> Result<View, Blank> {
    let mirror = scene.mirror;
    let all: Vec<Listed<'_>> =
        mirror.sorted_services().into_iter().map(|view| (view, condition(scene, view))).collect();
    let mut by_stack: BTreeMap<&str, Vec<&Listed<'_>>> = BTreeMap::new();
    for listed in &all {
        if let Some(stack) = stack_of(&listed.0.service.spec.labels) {
            by_stack.entry(stack).or_default().push(listed);
        }
    }
    let is_shown = |listed: &Listed<'_>| {
        let (service, spec) = (&listed.0.service, &listed.0.service.spec);
        let is_chosen = match scene.query("show") {
            "problems" => listed.1.tone >= Tone::Warning,
            "updating" => is_updating(listed.0),
            _ => true,
        };
        let stack = stack_of(&spec.labels).unwrap_or_default();
        is_chosen
            && (scene.query("q").is_empty()
                || scene.matches(&[&spec.name, stack, &spec.task.container.image, &reach(mirror, service)]))
    };
    let mut facts = totals(&all.iter().collect::<Vec<_>>());
    facts.insert(0, Fact { icon: "stack", text: text(count(by_stack.len() as u64, "stack")) });
    let stacks: Vec<(&str, Vec<&Listed<'_>>)> =
        by_stack.into_iter().filter(|(_, members)| members.iter().any(|listed| is_shown(listed))).collect();
    let stacks = scene.rows("stacks_page", &stacks, |(name, members)| Stack {
        id: (*name).to_owned(),
        href: href("stacks", name),
        badge: stack_badge(members),
        note: format!("{}, {}", count(members.len() as u64, "service"), running(members)),
    });
    let shown: Vec<&Listed<'_>> = all.iter().filter(|listed| is_shown(listed)).collect();
    let services = table(scene, &shown, map::latest(scene).get());
    Ok(View { facts, stacks, services, has_services: !all.is_empty(), can_deploy: mirror.can_deploy() })
}

/// Returns the numbers of services and tasks.
pub fn totals(services: &[&Listed<'_>]) -> Vec<Fact> {
    vec![
        Fact { icon: "service", text: text(count(services.len() as u64, "service")) },
        Fact { icon: "pulse", text: text(format!("{} running", running(services))) },
    ]
}

/// Returns `5 of 6 tasks`. Jobs do not count, because their tasks are meant to end. Neither do canaries.
fn running(services: &[&Listed<'_>]) -> String {
    let lasting = || services.iter().map(|listed| listed.0).filter(|view| !view.service.spec.mode.is_job());
    let desired = lasting().map(|view| view.desired).sum();
    format!("{} of {}", grouped(lasting().map(|view| view.running.min(view.desired)).sum()), count(desired, "task"))
}

pub fn stack_badge(services: &[&Listed<'_>]) -> Badge {
    let worst = services.iter().map(|listed| listed.1.tone).max().unwrap_or_default();
    match services.iter().filter(|listed| listed.1.tone >= Tone::Warning).count() {
        0 if services.is_empty() => Badge::new(Tone::Neutral, "No services"),
        0 if services.iter().any(|listed| is_updating(listed.0)) => {
            Badge::new(Tone::Accent, "Updating").with_icon("refresh")
        }
        0 if services.iter().all(|listed| listed.0.service.is_stopped()) => Badge::new(Tone::Neutral, "Stopped"),
        0 if worst == Tone::Accent => Badge::new(Tone::Accent, "Starting"),
        0 => Badge::new(Tone::Ok, "Healthy"),
        problems => Badge::new(worst, count(problems as u64, "problem")).with_icon("warning"),
    }
}

pub fn table(scene: &Scene<'_>, services: &[&Listed<'_>], load: Option<&pb::Load>) -> Rows<Row> {
    scene.rows("page", services, |listed| {
        let (view, condition) = (listed.0, &listed.1);
        let (name, tasks) = (&view.service.spec.name, scene.mirror.tasks_of(view.service.id));
        let mut live: Vec<Cell> = tasks.iter().filter(|row| row.task.is_live()).map(|row| cell(&row.task)).collect();
        if live.len() > CELLS_MAX {
            live.clear();
        }
        let point = load.and_then(|load| usage(load, view.service.id)).and_then(|usage| usage.point.as_ref());
        Row {
            id: name.clone(),
            href: href("services", name),
            logs: href_with("logs", &[("service", name)]),
            image: human::service_image(&view.service.spec.task.container.image),
            badge: condition.badge.clone(),
            problem: if condition.tone >= Tone::Warning { problem(scene.mirror, view, tasks) } else { String::new() },
            cells: live,
            replicas: status::replicas(view),
            reach: reach(scene.mirror, &view.service),
            errors: point
                .filter(|point| point.requests > 0)
                .map(|point| format!("{:.1}%", 100.0 * point.errors as f64 / point.requests as f64))
                .unwrap_or_default(),
            cpus: point.map(|point| format!("{:.2}", point.cpus)).unwrap_or_default(),
            memory: point.map(|point| Bytes(point.memory).to_string()).unwrap_or_default(),
        }
    })
}

/// Returns the latest sample of a service.
pub fn usage(load: &pb::Load, service: ServiceId) -> Option<&pb::ServiceLoad> {
    let id = service.to_pb();
    load.services.iter().find(|usage| usage.service == id)
}

fn reach(mirror: &Mirror, service: &Service) -> String {
    let domains = mirror.domains.domains.iter().filter(|domain| domain.service == service.spec.name);
    let mut parts: Vec<String> = domains.map(|domain| domain.name.clone()).collect();
    parts.extend(Some(human::ports(&service.ports, None)).filter(|ports| !ports.is_empty()));
    human::ellipsis(&parts.join(", "), 200)
}

fn problem(mirror: &Mirror, view: &ServiceView, rows: &[Arc<TaskRow>]) -> String {
    let told = troubles(mirror, &view.service.spec.name).first().map(|(_, problem)| (*problem).to_owned());
    let reason = || status::reason(&rows.iter().map(|row| row.task.clone()).collect::<Vec<_>>());
    human::ellipsis(&told.or_else(reason).unwrap_or_default(), 160)
}

/// Returns what `rswarm status` reports about a service, each with its words after the service's name.
pub fn troubles<'a>(mirror: &'a Mirror, service: &str) -> Vec<(&'a pb::Finding, &'a str)> {
    let own = |finding: &'a pb::Finding| {
        let (name, words) = super::problems::service_of(finding)?;
        (name == service).then_some((finding, words))
    };
    mirror.troubles.troubles.iter().filter_map(own).collect()
}

pub fn cell(task: &Task) -> Cell {
    let (shape, tone) = match task.status.state {
        TaskState::Running if task.is_live() => ("running", Tone::Ok),
        _ if task.has_failed(&task.spec) => ("failed", Tone::Fault),
        _ if !task.is_live() => ("waiting", Tone::Neutral),
        _ if task.is_unplaced() => ("waiting", Tone::Warning),
        _ => ("starting", Tone::Accent),
    };
    Cell { shape, tone }
}

/// Returns whether a task has ended by itself within the last minutes.
pub fn has_just_ended(scene: &Scene<'_>, task: &Task) -> bool {
    task.ended_by_itself() && scene.now.since(task.status.at) < RECENT
}

fn is_updating(view: &ServiceView) -> bool {
    let state = view.service.update.as_ref().map(|update| update.state);
    !matches!(state, None | Some(UpdateState::Completed | UpdateState::RollbackCompleted))
}

pub fn condition(scene: &Scene<'_>, view: &ServiceView) -> Condition {
    let (service, spec) = (&view.service, &view.service.spec);
    let tasks = || scene.mirror.tasks_of(service.id).iter().map(|row| &row.task);
    let found = troubles(scene.mirror, &spec.name);
    let trouble = found.iter().map(|(finding, _)| if finding.is_fault { Tone::Fault } else { Tone::Warning }).max();
    // Tasks that are on their way for the first time are no problem.
    let is_coming = |task: &Task| task.is_live() && task.status.state != TaskState::Running;
    let is_starting = trouble.is_none()
        && tasks().any(is_coming)
        && !tasks()
            .any(|task| task.has_failed(spec) && has_just_ended(scene, task) || task.is_live() && task.is_unplaced());
    let shortage = match status::is_short(view) {
        false => None,
        true if is_starting => Some(Badge::new(Tone::Accent, "Starting")),
        true if view.running == 0 => Some(Badge::new(Tone::Fault, "Down").with_icon("fault")),
        true => Some(Badge::new(Tone::Warning, "Degraded").with_icon("warning")),
    };
    let lack = shortage.as_ref().map(|badge| badge.tone).unwrap_or_default();
    let badge = match (service.update.as_ref().map(|update| update.state), shortage, trouble) {
        _ if service.is_stopped() => Badge::new(Tone::Neutral, if view.running > 0 { "Stopping" } else { "Stopped" }),
        (Some(UpdateState::Updating), ..) if service.canary().is_some() => {
            Badge::new(Tone::Accent, "Trying canaries").with_icon("pulse")
        }
        (Some(UpdateState::Updating), ..) => Badge::new(Tone::Accent, "Updating").with_icon("refresh"),
        (Some(UpdateState::RollbackStarted), ..) => Badge::new(Tone::Warning, "Rolling back").with_icon("undo"),
        (Some(UpdateState::Paused), ..) => Badge::new(Tone::Warning, "Update paused").with_icon("pause"),
        (Some(UpdateState::RollbackPaused), ..) => Badge::new(Tone::Warning, "Rollback paused").with_icon("pause"),
        (_, Some(badge), _) => badge,
        (_, None, Some(tone)) => Badge::new(tone, "Needs attention").with_icon("warning"),
        _ if spec.is_asleep() => Badge::new(Tone::Ok, "Asleep").with_icon("pause"),
        _ if view.running > 0 => Badge::new(Tone::Ok, "Running"),
        _ if tasks().any(is_coming) => Badge::new(Tone::Accent, "Starting"),
        _ if spec.schedule.is_some() => Badge::new(Tone::Ok, "Scheduled").with_icon("clock"),
        _ if view.completed > 0 => Badge::new(Tone::Ok, "Completed").with_icon("check"),
        _ => Badge::new(Tone::Neutral, "Stopped"),
    };
    Condition { tone: badge.tone.max(lack).max(trouble.unwrap_or_default()), badge }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::example::{self, Example};

    fn names(url: &str) -> (Vec<String>, Vec<String>) {
        let shown = Example::default().at(url, view).unwrap();
        let stacks = shown.stacks.rows.into_iter().map(|stack| stack.id).collect();
        (stacks, shown.services.rows.into_iter().map(|row| row.id).collect())
    }

    #[test]
    fn each_service_has_its_state_and_its_problem() {
        let shown = Example::default().at("/services", view).unwrap();
        let row = |name: &str| shown.services.rows.iter().find(|row| row.id == name).unwrap();
        let states = ["shop_web", "mail_relay", "search_query", "shop_db"].map(|name| row(name).badge.text.as_str());
        assert_eq!(states, ["Updating", "Degraded", "Starting", "Running"]);
        assert!(row("shop_web").problem.starts_with("shop_web.4 waits for a node"));
        assert!(row("mail_relay").problem.starts_with("unhealthy container"));
        assert_eq!((row("search_query").problem.as_str(), row("shop_db").memory.as_str()), ("", "1GiB"));
        example::write("services", "services", "View", &[shown]);
    }

    #[test]
    fn canaries_do_not_count_in_the_totals() {
        let mut mirror = example::cluster();
        let all = |mirror: &Mirror| {
            let own = Example::of(mirror.clone()).at("/services", view).unwrap().facts;
            format!("{own:?} {:?}", crate::pages::nodes::facts(mirror))
        };
        let before = all(&mirror);
        let db = mirror.services.values_mut().find(|view| view.service.spec.name == "shop_db").unwrap();
        Arc::make_mut(db).running += 1;
        assert_eq!(all(&mirror), before);
    }

    #[test]
    fn a_task_that_a_restart_of_its_host_has_ended_is_not_shown_as_failed() {
        let mut task = Task::default();
        task.status.state = TaskState::Failed;
        assert_eq!(cell(&task).shape, "failed");
        task.status.error = rswarm_types::message::HOST_RESTARTED.into();
        assert_eq!(cell(&task).shape, "waiting");
    }

    #[test]
    fn filters_apply_to_stacks_and_services() {
        let (stacks, services) = names("/services?show=problems");
        assert_eq!((stacks.join(" "), services.join(" ")), ("mail shop".into(), "mail_relay shop_web".into()));
        assert_eq!(names("/services?show=updating").1, ["shop_web"]);
        assert_eq!(names("/services?q=blog.example").1, ["blog_app"]);
    }

    #[test]
    fn a_large_cluster_has_pages() {
        let shown = Example::of(example::large()).at("/services?page=3", view).unwrap();
        assert_eq!((shown.services.total, shown.services.rows.len(), shown.stacks.total), (250, 50, 25));
    }
}
