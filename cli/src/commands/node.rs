//! The `node` commands.

use std::collections::{BTreeMap, BTreeSet};
use std::time::Duration;

use rswarm_api::{Wire, pb};
use rswarm_types::ServiceId;
use rswarm_types::spec::{Availability, NodeSpec, Role};
use rswarm_types::task::{Slot, Task, TaskStatus};
use rswarm_types::task_state::{DesiredState, TaskState};
use tokio::time::{Instant, sleep};

use super::{names_for, node_add, node_upgrade, nodes, placement, services};
use crate::args::node::{Inspect, Ls, Node, Ps, Rm, Update};
use crate::client::{Client, reference, retry_stale};
use crate::docker_json;
use crate::errors::{Error, Result};
use crate::filter::Filters;
use crate::output::{line, note, out};
use crate::patience::waits_for;
use crate::render;
use crate::trust::Trusts;
use crate::view::NodeView;
use crate::{inspect, specs};

/// If a promotion makes no progress for this long, the command reverts it.
const PROMOTION_PATIENCE: Duration = Duration::from_secs(30);
const LOOK: Duration = Duration::from_millis(200);
/// Maximum time to wait for a demotion. It takes less unless something blocks it.
const DEMOTION_PATIENCE: Duration = Duration::from_secs(5);

pub async fn run(client: &Client, command: Node) -> Result<()> {
    match command {
        Node::Add(args) => Box::pin(node_add::run(client.host(), &args)).await,
        Node::Upgrade(args) => Box::pin(node_upgrade::run(client, &args)).await,
        Node::Ls(args) => ls(client, args).await,
        Node::Inspect(args) => inspect(client, args).await,
        Node::Update(args) => update(client, args).await,
        Node::Promote(args) => change_role(client, &args.nodes, Role::Manager).await,
        Node::Demote(args) => change_role(client, &args.nodes, Role::Worker).await,
        Node::Rm(args) => rm(client, args).await,
        Node::Ps(args) => ps(client, args).await,
    }
}

pub async fn node_named(client: &Client, name: &str) -> Result<NodeView> {
    let view = client.read(reference(name), async |mut c, r| c.get_node(r).await).await?;
    Ok(NodeView::read(view)?)
}

async fn ls(client: &Client, args: Ls) -> Result<()> {
    let filters = Filters::parse(&args.filter, &render::node::FILTERS)?;
    out(&render::node::listing(nodes(client).await?, &filters)?.show(&args.list)?)
}

async fn inspect(client: &Client, args: Inspect) -> Result<()> {
    let (mut found, mut missing) = (Vec::new(), Vec::new());
    for name in &args.nodes {
        match node_named(client, name).await {
            Ok(view) => found.push(view),
            Err(error) => missing.push(error),
        }
    }
    let trusts = trusts(client).await;
    if args.inspect.pretty {
        let pages: Vec<String> = found.iter().map(|view| render::pretty_node::text(view, trusts.as_ref())).collect();
        out(&pages.join("\n"))?;
        return Error::gather(missing);
    }
    let found = found.iter().map(|view| docker_json::node(view, trusts.as_ref())).collect();
    inspect::print(found, missing, args.inspect.format.as_deref())
}

/// Returns the cluster's root certificates. Errors are ignored, because `inspect` also works without them.
pub async fn trusts(client: &Client) -> Option<Trusts> {
    let cluster = client.read(pb::Empty {}, async |mut c, r| c.get_cluster(r).await).await.ok()?;
    Trusts::told(cluster)
}

/// Changes a node's spec. If the node was changed in the meantime, tries again with its new version.
pub async fn change(
    client: &Client,
    name: &str,
    change: impl Fn(&NodeView, &mut NodeSpec) -> Result<bool>,
) -> Result<bool> {
    retry_stale(async || {
        let view = node_named(client, name).await?;
        let mut spec = view.node.spec.clone();
        if !change(&view, &mut spec)? {
            return Ok(false);
        }
        let request = pb::UpdateNodeRequest {
            name: view.node.id.to_string(),
            version: view.node.meta.version,
            spec: Some(spec.to_pb()),
        };
        client.change(request, async |mut c, r| c.update_node(r).await).await?;
        Ok(true)
    })
    .await
}

async fn update(client: &Client, args: Update) -> Result<()> {
    let is_drain = args.availability.as_deref().is_some_and(|word| word.eq_ignore_ascii_case("drain"));
    // Look before the change, because afterwards the tasks may already run elsewhere.
    let left = if is_drain { left_data(client, &args.node).await? } else { Vec::new() };
    change(client, &args.node, |_, spec| specs::change_node(&args, spec).map(|()| true)).await?;
    left.iter().for_each(|warning| note(&format!("warning: {warning}\n")));
    if args.wait {
        let ended = until_empty(client, &args.node).await?;
        until_replaced(client, &ended).await?;
    }
    line(&args.node)
}

/// Describes the data that stays on a node if it is drained.
async fn left_data(client: &Client, name: &str) -> Result<Vec<String>> {
    let node = node_named(client, name).await?.node;
    let all: Vec<_> = nodes(client).await?.into_iter().map(|view| view.node).collect();
    let mut warnings = Vec::new();
    for view in services(client).await?.iter().filter(|view| view.service.spec.data().next().is_some()) {
        let request = pb::ListTasksRequest { service: view.service.id.to_string(), ..Default::default() };
        let list = match client.read(request, async |mut c, r| c.list_tasks(r).await).await {
            Err(Error::NotFound(_)) => continue,
            list => list?,
        };
        let tasks: Vec<Task> = Wire::from_pb(list.tasks)?;
        warnings.extend(render::left_data::warnings(&node, &all, &view.service, &tasks));
    }
    Ok(warnings)
}

/// Waits until all tasks of a drained node have ended, and returns them.
async fn until_empty(client: &Client, name: &str) -> Result<Vec<Task>> {
    loop {
        let request = pb::ListTasksRequest { node: name.to_owned(), ..Default::default() };
        let list = client.read(request, async |mut c, r| c.list_tasks(r).await).await?;
        let tasks: Vec<Task> = Wire::from_pb(list.tasks)?;
        let left = tasks.iter().filter(|task| !task.status.state.is_terminal()).count();
        if left == 0 {
            return Ok(tasks);
        }
        let node = node_named(client, name).await?.node;
        if node.spec.availability != Availability::Drain {
            return Err(Error::Conflict(format!("node {name} is no longer drained: another command changed it")));
        }
        if node.is_lost() {
            return Err(Error::Failed(format!(
                "node {name} is drained, but down: it cannot report whether its {left} tasks have ended"
            )));
        }
        waits_for(format!("{name} still has {left} of its tasks"));
        sleep(LOOK).await;
    }
}

/// Maximum time to wait for the replacements of a drained node's tasks. The node is empty even if this time runs out.
const REPLACED_WITHIN: Duration = Duration::from_secs(60);

/// Part of the reason with which managers stop the tasks of a drained node.
const IS_DRAINED: &str = " is drained";

/// Waits until the replacements of these tasks run, and warns about those that cannot start.
async fn until_replaced(client: &Client, ended: &[Task]) -> Result<()> {
    let was_moved = |task: &&Task| matches!(task.slot, Slot::Number(_)) && task.desired_reason.contains(IS_DRAINED);
    let moved: BTreeSet<(ServiceId, Slot)> =
        ended.iter().filter(was_moved).map(|task| (task.service, task.slot)).collect();
    let deadline = Instant::now() + REPLACED_WITHIN;
    loop {
        let list = client.read(pb::ListTasksRequest::default(), async |mut c, r| c.list_tasks(r).await).await?;
        let tasks: Vec<Task> = Wire::from_pb(list.tasks)?;
        let mut slots: BTreeMap<(ServiceId, Slot), Vec<Task>> = BTreeMap::new();
        for task in tasks.into_iter().filter(|task| moved.contains(&(task.service, task.slot))) {
            slots.entry((task.service, task.slot)).or_default().push(task);
        }
        let missing: Vec<(String, bool)> = slots.values().filter_map(|tasks| not_replaced(tasks)).collect();
        let starting = missing.iter().filter(|(_, is_starting)| *is_starting).count();
        if starting == 0 || Instant::now() >= deadline {
            missing.iter().for_each(|(warning, _)| note(&format!("warning: {warning}\n")));
            return Ok(());
        }
        waits_for(format!("{starting} tasks are starting on other nodes"));
        sleep(LOOK).await;
    }
}

/// Returns why none of a slot's tasks runs, and whether one is about to start. `None`: the slot lacks no task.
fn not_replaced(tasks: &[Task]) -> Option<(String, bool)> {
    let newest = tasks.iter().max_by_key(|task| (task.is_live(), task.created))?;
    let TaskStatus { state, error, .. } = &newest.status;
    // A periodic service rests until its next run.
    let is_resting = newest.spec.is_periodic() && newest.start_after.0 > 0;
    let is_done = newest.ended_by_itself() && *state == TaskState::Complete || newest.desired == DesiredState::Remove;
    if is_resting || is_done || tasks.iter().any(|task| task.is_live() && task.status.state == TaskState::Running) {
        return None;
    }
    let has_failed = |task: &&Task| Some(task.id) == newest.replaces && task.ended_by_itself();
    let failure = tasks.iter().find(has_failed).map(|task| &task.status.error);
    let why = [Some(error), failure].into_iter().flatten().find(|why| !why.is_empty()).cloned();
    let is_starting = newest.is_live() && why.is_none();
    let why = why.unwrap_or_else(|| match is_starting {
        true => format!("it is still {state}"),
        false => "it has no replacement".to_owned(),
    });
    Some((format!("{} does not run on another node yet: {why}", newest.short_name()), is_starting))
}

/// Maximum time to wait until a new manager with a vote is also reachable. The promotion has succeeded even if this
/// time runs out.
const HEARD_WITHIN: Duration = Duration::from_secs(3);

pub async fn set_role(client: &Client, name: &str, role: Role) -> Result<bool> {
    let set = |view: &NodeView, spec: &mut NodeSpec| {
        spec.role = role;
        Ok(view.node.spec.role != role)
    };
    change(client, name, set).await
}

async fn change_role(client: &Client, nodes: &[String], role: Role) -> Result<()> {
    let mut failed = Vec::new();
    let mut promoted = Vec::new();
    for name in nodes {
        match (set_role(client, name, role).await, role) {
            (Ok(true), Role::Manager) => promoted.push(name),
            (Ok(true), Role::Worker) => line(&format!("Manager {name} demoted in the swarm."))?,
            (Ok(false), role) => line(&format!("Node {name} is already a {role}."))?,
            (Err(error), _) => failed.push(error),
        }
    }
    for name in promoted {
        match until_it_votes(client, name).await {
            Ok(()) => line(&format!("Node {name} promoted to a manager in the swarm."))?,
            Err(error) => failed.push(error),
        }
    }
    Error::gather(failed)
}

/// Waits until a promoted node is a manager. If the promotion fails, the node stays a worker.
pub async fn until_it_votes(client: &Client, name: &str) -> Result<()> {
    let (mut told, mut since) = (String::new(), Instant::now());
    loop {
        let view = node_named(client, name).await?;
        // Also wait until the manager is reachable, so that `node ls` does not list it as unreachable right after this
        // command.
        if view.node.membership.is_voter && (view.is_reachable || since.elapsed() > HEARD_WITHIN) {
            return Ok(());
        }
        if view.node.spec.role == Role::Worker {
            return Err(Error::Conflict(format!("node {name} was demoted again by another command")));
        }
        if view.manager_note != told {
            // Skip the first note, because a quick promotion does not need extra lines.
            if !told.is_empty() && !view.manager_note.is_empty() {
                note(&format!("{name}: {}\n", view.manager_note));
            }
            (told, since) = (view.manager_note, Instant::now());
        }
        if since.elapsed() > PROMOTION_PATIENCE {
            set_role(client, name, Role::Worker).await?;
            // `manager_note` is shortened to fit into a table, so prefer the complete error.
            let trouble = &view.node.description.manager_trouble;
            let why = [trouble.as_str(), &told, "it has no vote"].into_iter().find(|why| !why.is_empty());
            let why = why.unwrap_or_default();
            return Err(Error::Failed(format!(
                "node {name} was not promoted and stays a worker: nothing moved for {PROMOTION_PATIENCE:?} ({why})"
            )));
        }
        waits_for(format!("{name} becomes a manager"));
        sleep(LOOK).await;
    }
}

/// Waits a short time if the node is being demoted, because users run `demote` and `rm` one after the other.
async fn until_demoted(client: &Client, name: &str) {
    let began = Instant::now();
    while began.elapsed() < DEMOTION_PATIENCE {
        // Ignore errors: the removal reports them.
        let Ok(view) = node_named(client, name).await else { return };
        if view.node.spec.role == Role::Manager || view.node.membership.role == Role::Worker {
            return;
        }
        sleep(LOOK).await;
    }
}

async fn rm(client: &Client, args: Rm) -> Result<()> {
    let mut failed = Vec::new();
    for name in args.nodes {
        until_demoted(client, &name).await;
        let request = pb::RemoveNodeRequest { name: name.clone(), force: args.force };
        match client.change(request, async |mut c, r| c.remove_node(r).await).await {
            Ok(_) => line(&name)?,
            Err(error) => failed.push(error),
        }
    }
    Error::gather(failed)
}

async fn ps(client: &Client, args: Ps) -> Result<()> {
    let filters = Filters::parse(&args.tasks.filter, &render::task::NODE_FILTERS)?;
    let wanted = if args.nodes.is_empty() { vec!["self".to_owned()] } else { args.nodes };
    if args.tasks.explain {
        let of = |node| pb::ListTasksRequest { node, ..Default::default() };
        return placement::explain(client, wanted.into_iter().map(of)).await;
    }
    let (mut tasks, mut missing) = (Vec::new(), Vec::new());
    for node in wanted {
        let request = pb::ListTasksRequest { node, ..Default::default() };
        match client.read(request, async |mut c, r| c.list_tasks(r).await).await {
            Ok(list) => {
                let more: Vec<Task> = Wire::from_pb(list.tasks)?;
                tasks.extend(more);
            }
            Err(error) => missing.push(error),
        }
    }
    tasks.sort_by_key(|task| task.id);
    tasks.dedup_by_key(|task| task.id);
    let (nodes, filters) = names_for(client, &filters, &render::task::NODE_FILTERS).await?;
    let shown = render::task::Shown::new(&args.tasks, &nodes);
    out(&render::task::listing(tasks, &filters, shown)?.show(&args.tasks.list)?)?;
    Error::gather(missing)
}

#[cfg(test)]
mod tests {
    use rswarm_types::{TaskId, TimestampMs};

    use super::*;

    #[test]
    fn a_drain_waits_for_a_starting_replacement_and_warns_about_a_failing_one() {
        let task = |number: u64, state, error: &str| Task {
            id: TaskId(number.into()),
            replaces: Some(TaskId(u128::from(number) - 1)),
            created: TimestampMs(number),
            desired: DesiredState::Running,
            status: TaskStatus { state, error: error.into(), ..TaskStatus::default() },
            ..Task::default()
        };
        let told = |tasks: &[Task]| {
            let (warning, is_starting) = not_replaced(tasks)?;
            Some((warning.split_once("yet: ")?.1.to_owned(), is_starting))
        };
        let (old, failed) = (task(1, TaskState::Shutdown, ""), task(2, TaskState::Failed, "boom"));
        assert_eq!(
            told(&[old.clone(), task(2, TaskState::Preparing, "")]),
            Some(("it is still preparing".into(), true))
        );
        assert_eq!(told(&[failed.clone(), task(3, TaskState::Ready, "")]), Some(("boom".into(), false)));
        assert_eq!(told(&[failed, task(3, TaskState::Running, "")]), None);
        assert_eq!(told(&[old]), Some(("it has no replacement".into(), false)));
    }
}
