//! The `node` commands.

pub(super) mod add;
pub(super) mod drain;
pub(super) mod upgrade;

use std::net::{IpAddr, Ipv4Addr};
use std::time::Duration;

use rswarm_api::{Wire, pb};
use rswarm_types::site::{OF_OWNER, SiteChange, is_on_link, shown};
use rswarm_types::sort::SortExt;
use rswarm_types::spec::{NodeSpec, Role};
use tokio::time::Instant;

use super::service::placement;
use super::{list_tasks, names_for, nodes};
use crate::args::node::{Inspect, Ls, Node, Ps, Rm, Update};
use crate::client::{Client, reference, retry_stale};
use crate::docker_json;
use crate::errors::{Error, Result};
use crate::filter::Filters;
use crate::output::{line, note, out};
use crate::render;
use crate::trust::Trusts;
use crate::view::NodeView;
use crate::watch::{self, Look};
use crate::{inspect, specs};

/// If a promotion makes no progress for this long, the command reverts it.
const PROMOTION_PATIENCE: Duration = Duration::from_secs(30);
/// Maximum time to wait for a demotion. It takes less unless something blocks it.
const DEMOTION_PATIENCE: Duration = Duration::from_secs(5);

pub async fn run(client: &Client, command: Node) -> Result<()> {
    match command {
        Node::Add(args) => Box::pin(add::run(client.host(), &args)).await,
        Node::Upgrade(args) => Box::pin(upgrade::run(client, &args)).await,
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
            site: None,
        };
        client.change(request, async |mut c, r| c.update_node(r).await).await?;
        Ok(true)
    })
    .await
}

async fn change_site(client: &Client, args: &Update) -> Result<()> {
    let public_address = match args.public_addr.as_deref() {
        None if args.site.is_none() => return Ok(()),
        None => None,
        Some("") => Some(Ipv4Addr::UNSPECIFIED.into()),
        Some(text) => {
            let address =
                text.parse().ok().filter(|own: &IpAddr| !own.is_loopback() && !own.is_multicast() && !is_on_link(*own));
            Some(address.ok_or_else(|| {
                Error::Usage(format!(
                    "invalid --public-addr {text:?}: must be an IP address that other hosts can reach"
                ))
            })?)
        }
    };
    // A mistake in another flag must change nothing.
    let mut node = node_named(client, &args.node).await?.node;
    specs::change_node(args, &mut node.spec)?;
    let site = Some(SiteChange { site: args.site.clone(), public_address, ..SiteChange::default() }.to_pb());
    let request = pb::UpdateNodeRequest { name: args.node.clone(), site, ..Default::default() };
    client.change(request, async |mut c, r| c.update_node(r).await).await?;
    let Some(site) = args.site.as_deref().filter(|name| *name != shown(&node.site)) else { return Ok(()) };
    let moved = node_named(client, &args.node).await?.node;
    let is_lost = |text: &&String| {
        rswarm_types::constraint::Constraint::parse(text)
            .is_ok_and(|own| text.contains("node.site") && own.matches(&node) && !own.matches(&moved))
    };
    let has_others = nodes(client).await?.iter().any(|other| other.node.id != node.id && other.node.site == moved.site);
    let is_relative = |text: &str| has_others && text.contains("node.site") && text.ends_with(OF_OWNER);
    let question = pb::ListClusterVolumesRequest { skips_nodes: true };
    for view in client.read(question, async |mut c, r| c.list_cluster_volumes(r).await).await?.volumes {
        let standby = view.settings.and_then(|settings| settings.standby).unwrap_or_default();
        if let Some(text) = standby.constraints.iter().find(|text| is_lost(text) || is_relative(text)) {
            note(&format!(
                "warning: volume {} has the constraint {text}, so it may lose a standby; look at: rswarm status\n",
                view.name
            ));
        }
    }
    for spec in super::services(client).await?.iter().map(|view| &view.service.spec) {
        let opens = [&node.site, &moved.site].map(|site| spec.endpoint.access.opens_at(site));
        if opens[0] != opens[1] {
            let verb = if opens[1] { "open" } else { "close" };
            note(&format!(
                "warning: service {} has --port-site, so its ports {verb} on this node; to change that: rswarm service update --port-site SITE {0}\n",
                spec.name
            ));
        }
        if let Some(text) = spec.task.placement.constraints.iter().find(is_lost) {
            note(&format!("warning: service {} has the constraint {text}, so its tasks leave this node\n", spec.name));
        }
    }
    if has_others {
        note(&format!(
            "Nodes of site {site} use each other's own addresses, without encryption. Check that they can: rswarm doctor\n"
        ));
    }
    Ok(())
}

async fn update(client: &Client, args: Update) -> Result<()> {
    let is_drain = args.availability.as_deref().is_some_and(|word| word.eq_ignore_ascii_case("drain"));
    if args.dry_run {
        let mut spec = node_named(client, &args.node).await?.node.spec;
        specs::change_node(&args, &mut spec)?;
        return drain::preview(client, &args.node).await;
    }
    // Look before the change, because afterwards the tasks may already run elsewhere.
    let outlook = if is_drain { drain::outlook(client, &args.node).await? } else { drain::Outlook::default() };
    change_site(client, &args).await?;
    change(client, &args.node, |_, spec| specs::change_node(&args, spec).map(|()| true)).await?;
    if args.role.as_deref().is_some_and(|word| word.eq_ignore_ascii_case("manager")) {
        warn_of_missing_workers(client).await;
    }
    outlook.notes.iter().for_each(|text| note(&format!("{text}\n")));
    if args.wait {
        drain::wait(client, &args.node, outlook.moving).await?;
    }
    line(&args.node)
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
    for name in &promoted {
        match until_it_votes(client, name).await {
            Ok(()) => line(&format!("Node {name} promoted to a manager in the swarm."))?,
            Err(error) => failed.push(error),
        }
    }
    if !promoted.is_empty() {
        warn_of_missing_workers(client).await;
    }
    Error::gather(failed)
}

/// Names the services that a promotion has left without a node. Errors are ignored, because the role has changed.
async fn warn_of_missing_workers(client: &Client) {
    if let Ok(nodes) = nodes(client).await
        && let Ok(services) = super::services(client).await
        && let Some(warning) = render::node::missing_workers(&nodes, &services)
    {
        note(&warning);
    }
}

/// Waits until a promoted node is a manager. If the promotion fails, the node stays a worker.
pub async fn until_it_votes(client: &Client, name: &str) -> Result<()> {
    let (mut told, mut since) = (String::new(), Instant::now());
    let look = async || {
        let view = node_named(client, name).await?;
        // Also wait until the manager is reachable, so that `node ls` does not list it as unreachable right after this
        // command.
        if view.node.membership.is_voter && (view.is_reachable || since.elapsed() > HEARD_WITHIN) {
            return Ok(Look::Done(()));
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
        Ok(Look::Pending(format!("{name} becomes a manager")))
    };
    watch::finish(None, look).await
}

/// Waits a short time if the node is being demoted, because users run `demote` and `rm` one after the other.
async fn until_demoted(client: &Client, name: &str) {
    let look = async || {
        let node = node_named(client, name).await?.node;
        let is_leaving = node.spec.role == Role::Worker && node.membership.role == Role::Manager;
        Ok(if is_leaving { Look::Pending(format!("{name} becomes a worker")) } else { Look::Done(()) })
    };
    // Ignore errors: the removal reports them.
    let _ = watch::until(Some(DEMOTION_PATIENCE), look).await;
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
        match list_tasks(client, request).await {
            Ok(more) => tasks.extend(more),
            Err(error) => missing.push(error),
        }
    }
    tasks.order_by_key(|task| task.id);
    tasks.dedup_by_key(|task| task.id);
    let (nodes, filters) = names_for(client, &tasks, &filters, &render::task::NODE_FILTERS).await?;
    let shown = render::task::Shown::new(&args.tasks, &nodes);
    out(&render::task::listing(tasks, &filters, shown)?.show(&args.tasks.list)?)?;
    Error::gather(missing)
}
