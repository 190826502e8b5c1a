//! The cluster map: each node with its load and its tasks. `web/pages/map.js` draws it.

use std::collections::BTreeMap;

use rswarm_api::{Wire, pb};
use rswarm_client::human::capital;
use rswarm_client::status;
use rswarm_types::node::NodeState;
use rswarm_types::sort::CollectExt as _;
use rswarm_types::spec::{Availability, Role};
use rswarm_types::task::{Slot, Task};
use rswarm_types::task_state::{DesiredState, TaskState};
use rswarm_types::{Bytes, NodeId};
use serde::Serialize;

use super::problems;
use crate::calls::{self, Answer};
use crate::mirror::{Mirror, NodeRow, stack_of};
use crate::scene::Scene;
use crate::view::{Badge, Tone, grouped, href};

/// With more tasks, nodes are honeycombs without names of tasks, which cost one byte for each task.
const NAMED_TASKS_MAX: usize = 300;
/// Tasks without a node that the map names.
const UNPLACED_MAX: usize = 20;
/// From this share on, a gauge is amber.
const HIGH_PERCENT: u64 = 90;
const SERIES: [&str; 6] = ["series-1", "series-2", "series-3", "series-4", "series-5", "series-6"];

/// Either `cards` or `combs` has the nodes.
#[derive(Debug, Serialize)]
pub struct Map {
    pub is_large: bool,
    /// Empty if there are too many stacks for the colours.
    stacks: Vec<Stack>,
    cards: Vec<Card>,
    combs: Vec<Comb>,
    unplaced: Vec<Chip>,
    more_unplaced: usize,
}

#[derive(Debug, Serialize)]
struct Stack {
    /// The stack's name. Empty for the services outside stacks.
    id: String,
    series: &'static str,
    tasks: Vec<Chip>,
}

#[derive(Debug, Serialize)]
struct Chip {
    id: String,
    /// The service's name without the stack's prefix.
    label: String,
    name: String,
    href: String,
    shape: Shape,
    is_dimmed: bool,
}

#[derive(Debug, Serialize)]
struct Card {
    id: String,
    node: Head,
    stacks: Vec<Stack>,
}

#[derive(Debug, Serialize)]
struct Comb {
    id: String,
    name: String,
    href: String,
    note: String,
    tone: Tone,
    /// A letter for each task: `r` running, `s` starting, `w` waiting, `f` failed, or `h` for a highlighted one.
    cells: String,
}

/// A node's summary, for the map and the table of nodes.
#[derive(Debug, Serialize)]
pub struct Head {
    name: String,
    /// The object of actions.
    reference: String,
    href: String,
    address: String,
    role: Badge,
    state: Badge,
    gauges: [Gauge; 3],
    /// The verb of the action that a list offers: `drain`, `activate`, or none.
    action: &'static str,
}

#[derive(Debug, Serialize)]
pub struct Gauge {
    label: &'static str,
    percent: Option<u64>,
    reserved: u64,
    tone: Tone,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize)]
#[serde(rename_all = "lowercase")]
pub enum Shape {
    Running,
    Starting,
    Waiting,
    Failed,
}

/// A task on the map.
pub struct Mark<'a> {
    pub task: &'a Task,
    pub shape: Shape,
    stack: &'a str,
    is_selected: bool,
}

pub type Marks<'a> = BTreeMap<Option<NodeId>, Vec<Mark<'a>>>;

/// Returns the latest load of all nodes and services. The menu needs it on every page, so it has only one step.
pub fn latest(scene: &Scene<'_>) -> Answer<pb::Load> {
    scene.ask(&calls::LOAD, pb::LoadRequest { span_ms: 10_000, ..Default::default() })
}

pub fn by_node(load: Option<&pb::Load>) -> BTreeMap<NodeId, &pb::NodeLoad> {
    let nodes = load.into_iter().flat_map(|load| &load.nodes);
    nodes.filter_map(|node| Some((NodeId::from_pb(node.node.clone()).ok()?, node))).collect_tree()
}

/// Returns the name of a task that is shown with its node. The slot of a global task would only repeat the node.
pub fn task_name(task: &Task) -> String {
    match task.slot {
        Slot::Number(_) => task.short_name(),
        Slot::Node(_) => task.spec.name.clone(),
    }
}

/// Returns the current tasks by node, in the order of their names. The URL's `stack` and `mark` select some.
pub fn marks<'a>(scene: &Scene<'a>) -> Marks<'a> {
    let mirror: &'a Mirror = scene.mirror;
    let (only, word) = (scene.query("stack"), scene.query("mark").trim().to_lowercase());
    let is_lost =
        |task: &Task| task.node.and_then(|id| mirror.nodes.get(&id)).is_some_and(|row| row.view.node.is_lost());
    let mut marks = Marks::new();
    for view in mirror.sorted_services() {
        let spec = &view.service.spec;
        let stack = stack_of(&spec.labels).unwrap_or_default();
        let is_named = spec.name.to_lowercase().contains(&word) || stack.to_lowercase().contains(&word);
        let is_selected = (only.is_empty() || only == stack) && is_named;
        let has_failed = |task: &Task| task.spec_version == view.service.spec_version && task.has_failed(spec);
        for slot in mirror.tasks_of(view.service.id).chunk_by(|a, b| a.task.slot == b.task.slot) {
            for (index, row) in slot.iter().enumerate() {
                let task = &row.task;
                let shape = match task.status.state {
                    _ if index == 0 && task.desired != DesiredState::Remove && has_failed(task) => Shape::Failed,
                    TaskState::Running if !is_lost(task) => Shape::Running,
                    _ if !task.is_live() => continue,
                    _ if task.is_unplaced() || is_lost(task) => Shape::Waiting,
                    _ if slot.get(index + 1).is_some_and(|before| has_failed(&before.task)) => Shape::Failed,
                    // A periodic service rests until its next run.
                    _ if spec.is_periodic() && task.desired == DesiredState::Ready => continue,
                    _ => Shape::Starting,
                };
                marks.entry(task.node).or_default().push(Mark { task, shape, stack, is_selected });
            }
        }
    }
    marks
}

/// Returns the marks on a node.
pub fn on<'m, 'a>(marks: &'m Marks<'a>, node: Option<NodeId>) -> &'m [Mark<'a>] {
    marks.get(&node).map(Vec::as_slice).unwrap_or_default()
}

pub fn is_large(marks: &Marks<'_>) -> bool {
    marks.values().map(Vec::len).sum::<usize>() > NAMED_TASKS_MAX
}

/// Returns the map. With `show=problems` in the URL, a large one has only the nodes with problems.
pub fn view(scene: &Scene<'_>, marks: &Marks<'_>) -> Map {
    let (mirror, latest) = (scene.mirror, latest(scene));
    let (loads, names, is_large) = (by_node(latest.get()), mirror.stacks(), is_large(marks));
    let series = |stack: &str| SERIES[names.binary_search(&stack).unwrap_or(names.len()) % SERIES.len()];
    let stack = |name: &str, tasks: Vec<Chip>| Stack { id: name.to_owned(), series: series(name), tasks };
    let highlights = !scene.query("stack").is_empty() || !scene.query("mark").trim().is_empty();
    let (mut cards, mut combs) = (Vec::new(), Vec::new());
    for row in mirror.sorted_nodes() {
        let id = row.view.node.id;
        let (own, load) = (on(marks, Some(id)), loads.get(&id).copied());
        if is_large {
            if scene.query("show") != "problems" || has_problem(mirror, row, load, own) {
                combs.push(comb(mirror, row, load, own, highlights));
            }
            continue;
        }
        let mut groups: BTreeMap<&str, Vec<Chip>> = BTreeMap::new();
        for mark in own {
            groups.entry(mark.stack).or_default().push(chip(mark));
        }
        let stacks = groups.into_iter().map(|(name, tasks)| stack(name, tasks)).collect();
        cards.push(Card { id: id.to_string(), node: head(mirror, row, load), stacks });
    }
    let offered = names.iter().filter(|_| !is_large && names.len() <= SERIES.len());
    let unplaced = on(marks, None);
    Map {
        is_large,
        stacks: offered.map(|&name| stack(name, Vec::new())).collect(),
        cards,
        combs,
        unplaced: unplaced.iter().take(UNPLACED_MAX).map(chip).collect(),
        more_unplaced: unplaced.len().saturating_sub(UNPLACED_MAX),
    }
}

/// Returns whether a node or one of its tasks has a problem.
pub fn has_problem(mirror: &Mirror, row: &NodeRow, load: Option<&pb::NodeLoad>, own: &[Mark<'_>]) -> bool {
    own.iter().any(|mark| matches!(mark.shape, Shape::Failed | Shape::Waiting))
        || !problems::of_node(mirror, row, load).is_empty()
}

fn chip(mark: &Mark<'_>) -> Chip {
    let (task, name) = (mark.task, task_name(mark.task));
    let short = name.strip_prefix(mark.stack).and_then(|rest| rest.strip_prefix('_'));
    Chip {
        id: task.id.to_string(),
        label: short.filter(|_| task.node.is_some()).unwrap_or(&name).to_owned(),
        href: href("services", &task.spec.name),
        name,
        shape: mark.shape,
        is_dimmed: !mark.is_selected,
    }
}

fn comb(mirror: &Mirror, row: &NodeRow, load: Option<&pb::NodeLoad>, own: &[Mark<'_>], highlights: bool) -> Comb {
    let (node, state) = (&row.view.node, state(row));
    let name = node.display_name();
    let letter = |mark: &Mark<'_>| match mark.shape {
        Shape::Failed => 'f',
        Shape::Waiting => 'w',
        _ if highlights && mark.is_selected => 'h',
        Shape::Starting => 's',
        Shape::Running => 'r',
    };
    let failed = own.iter().filter(|mark| mark.shape == Shape::Failed).count();
    let (tone, note) = match load.and_then(|load| problems::of_disk(&name, load)) {
        _ if node.status.state != NodeState::Ready => (state.tone, state.text),
        Some(problem) => (problem.tone, "Disk".to_owned()),
        None if failed > 0 => (Tone::Neutral, format!("{failed} failed")),
        None if state.tone != Tone::Ok => (Tone::Neutral, state.text),
        None => (Tone::Neutral, grouped(own.len() as u64)),
    };
    let href = href("nodes", &mirror.node_reference(node.id));
    Comb { id: node.id.to_string(), name, href, note, tone, cells: own.iter().map(letter).collect() }
}

pub fn head(mirror: &Mirror, row: &NodeRow, load: Option<&pb::NodeLoad>) -> Head {
    let node = &row.view.node;
    let reference = mirror.node_reference(node.id);
    Head {
        name: node.display_name(),
        href: href("nodes", &reference),
        reference,
        address: address(node),
        role: role(row),
        state: state(row),
        gauges: gauges(row, load),
        action: match node.spec.availability {
            _ if !mirror.rights.is_admin() => "",
            Availability::Active => "drain",
            Availability::Pause | Availability::Drain => "activate",
        },
    }
}

/// Returns a node's address, and its site if the cluster has several.
pub fn address(node: &rswarm_types::node::Node) -> String {
    let paths = node.site_paths();
    let site =
        (!node.site.is_empty() || !paths.is_empty()).then(|| format!("site {}", rswarm_types::site::shown(&node.site)));
    let parts =
        [node.status.address.map(|address| address.to_string()), site, Some(paths).filter(|text| !text.is_empty())];
    parts.into_iter().flatten().collect::<Vec<_>>().join(" · ")
}

pub fn role(row: &NodeRow) -> Badge {
    let node = &row.view.node;
    match (status::manager_status(&row.view), node.spec.role) {
        ("Leader", _) => Badge::new(Tone::Accent, "Leader"),
        (_, Role::Manager) if !node.membership.is_voter => Badge::new(Tone::Warning, "Becoming a manager"),
        ("Unreachable", _) => Badge::new(Tone::Warning, "Unreachable manager"),
        ("", _) => Badge::new(Tone::Neutral, "Worker"),
        _ => Badge::new(Tone::Neutral, "Manager"),
    }
}

pub fn state(row: &NodeRow) -> Badge {
    let node = &row.view.node;
    match (node.status.state, node.spec.availability) {
        (NodeState::Ready, Availability::Active) => Badge::new(Tone::Ok, "Ready").with_icon("check"),
        (NodeState::Ready, Availability::Pause) => Badge::new(Tone::Warning, "Paused").with_icon("pause"),
        (NodeState::Ready, Availability::Drain) => Badge::new(Tone::Warning, "Drained").with_icon("leave"),
        (NodeState::Unknown, _) => Badge::new(Tone::Warning, "Unknown").with_icon("clock"),
        (state, _) => Badge::new(Tone::Fault, capital(&state.to_string())).with_icon("fault"),
    }
}

/// Returns the gauges for processors, memory and the disk.
pub fn gauges(row: &NodeRow, load: Option<&pb::NodeLoad>) -> [Gauge; 3] {
    let description = &row.view.node.description;
    let gauge = |label: &'static str, used: Option<u64>, reserved: u64, total: u64| {
        // Rounding down keeps 100% for what is really full.
        let share = |part: u64| part.saturating_mul(100).checked_div(total).map(|share| share.min(100));
        let percent = used.and_then(share);
        let tone = if percent >= Some(HIGH_PERCENT) { Tone::Warning } else { Tone::Neutral };
        Gauge { label, percent, reserved: share(reserved).unwrap_or_default(), tone }
    };
    let cpus = load.map(|load| (f64::from(load.cpus) * 1e9) as u64);
    let disk = load.map(|load| load.disk_size.saturating_sub(load.disk_free));
    let mut disk = gauge("Disk", disk, 0, load.map_or(0, |load| load.disk_size));
    disk.tone = load.and_then(|load| problems::of_disk("", load)).map_or(disk.tone, |problem| problem.tone);
    [
        gauge("CPU", cpus, row.reserved_cpus.0, description.cpus.0),
        gauge("Memory", load.map(|load| load.memory), row.reserved_memory.0, description.memory.0),
        disk,
    ]
}

/// Returns `79.5GiB of 80GiB are in use`.
pub fn disk_usage(load: &pb::NodeLoad) -> String {
    format!("{} of {} are in use", Bytes(load.disk_size.saturating_sub(load.disk_free)), Bytes(load.disk_size))
}

#[cfg(test)]
mod tests {
    use std::sync::Arc;

    use super::*;
    use crate::example::{self, Example};

    fn map(example: &Example, url: &str) -> Map {
        example.at(url, |scene| view(scene, &marks(scene)))
    }

    #[test]
    fn each_slot_appears_with_its_state_and_ended_tasks_do_not() {
        let map = map(&Example::default(), "/?stack=mail");
        let chips = || map.cards.iter().flat_map(|card| &card.stacks).flat_map(|stack| &stack.tasks);
        let odd = chips().chain(&map.unplaced).filter(|chip| chip.shape != Shape::Running);
        let odd: Vec<(&str, Shape)> = odd.map(|chip| (chip.label.as_str(), chip.shape)).collect();
        assert_eq!(odd, [("relay.2", Shape::Failed), ("query.4", Shape::Starting), ("shop_web.4", Shape::Waiting)]);
        assert_eq!((chips().count(), chips().filter(|chip| !chip.is_dimmed).count()), (40, 3));
        let disk = &map.cards[5].node.gauges[2];
        assert_eq!((disk.percent, disk.tone), (Some(99), Tone::Warning));
    }

    #[test]
    fn a_large_map_needs_few_bytes_for_each_task_and_highlights_a_service() {
        let map = map(&Example::of(example::large()), "/?mark=TEAM3_app4");
        let cells: String = map.combs.iter().map(|comb| comb.cells.as_str()).collect();
        assert_eq!((map.cards.len(), map.combs.len(), cells.len(), cells.matches('h').count()), (0, 100, 5_000, 20));
        assert!(serde_json::to_string(&map).unwrap().len() < 20_000);
    }

    #[test]
    fn a_large_map_can_show_only_the_nodes_with_problems() {
        let mut example = Example::of(example::large());
        let id = example.mirror.node("w32").unwrap().view.node.id;
        Arc::make_mut(example.mirror.nodes.get_mut(&id).unwrap()).view.node.status.state = NodeState::Down;
        let map = map(&example, "/?show=problems");
        let seen: Vec<[&str; 2]> = map.combs.iter().map(|comb| [comb.name.as_str(), comb.note.as_str()]).collect();
        assert_eq!(seen, [["w32", "Down"]]);
        assert!(!map.combs[0].cells.contains('r'));
    }
}
