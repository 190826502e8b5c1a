//! The commands `ps`, `ls` and `port`.

use std::collections::{BTreeMap, BTreeSet};
use std::net::{Ipv4Addr, SocketAddr};
use std::path::Path;

use rswarm_api::{Wire as _, pb};
use rswarm_client::lists::nodes_of;
use rswarm_types::message::TaskFailure;
use rswarm_types::parse::{fits_container, parse_publish};
use rswarm_types::service::Service;
use rswarm_types::spec::{MountKind, PortConfig};
use rswarm_types::task_state::TaskState;
use rswarm_types::{NodeId, TimestampMs};

use super::containers::{self, Container};
use super::nodes;
use super::project::Project;
use crate::args::compose::{Ls, Port, Ps};
use crate::client::Client;
use crate::commands::stack::home::PROJECT_LABEL;
use crate::commands::{services, some_nodes, stack};
use crate::config;
use crate::errors::{Error, Result};
use crate::filter::Filters;
use crate::human::{ago, capital, duration, ellipsis, image_name, listed_second, now, ports};
use crate::json::{Json, Object, list};
use crate::listing::{ListArgs, Listing, labels_text};
use crate::output::{line, note, out};
use crate::template::LABELS;
use crate::view::NodeView;
use crate::view::node_names;
use crate::visible::quoted;

const STATES: [&str; 7] = ["created", "running", "paused", "restarting", "removing", "exited", "dead"];
/// Maximum length of a command in the table, in characters.
const COMMAND_LENGTH: usize = 20;

pub async fn ps(client: &Client, project: &Project, args: &Ps) -> Result<()> {
    let given: Vec<String> =
        args.status.iter().map(|state| format!("status={state}")).chain(args.filter.clone()).collect();
    let filters = Filters::parse(&given, &["status"])?;
    filters.check("status", &STATES)?;
    let (all, tasks) = tokio::try_join!(project.services(client), stack::tasks_of(client, &project.name))?;
    let services = match args.services.is_empty() && args.orphans.unwrap_or(true) {
        true => all.iter().collect(),
        false => project.select(&all, &args.services)?,
    };
    let mut shown = containers::of_services(&services, &tasks);
    let nodes = some_nodes(client, nodes_of(&tasks)).await?;
    let listed = listed_by_nodes(client, project, &shown, &nodes).await?;
    let local = |own: &Container| {
        let task = own.task.as_ref()?;
        listed.get(&task.node?)?.iter().find(|it| it.id == task.container().to_string())
    };
    shown.retain(|own| {
        let is_up = matches!(own.state(), "running" | "restarting");
        (args.all || !own.service.spec.is_one_off() && (is_up || filters.has("status")))
            && filters.equals("status", state(own, local(own)))
    });
    shown.sort_by_key(Container::name);
    if args.only_services {
        let keys: BTreeSet<&str> = shown.iter().map(|own| own.service.spec.key()).collect();
        return keys.into_iter().try_for_each(line);
    }
    if args.list.quiet {
        return shown.iter().try_for_each(|own| line(&own.id()));
    }

    let nodes = node_names(&nodes);
    let record = |own: &Container| {
        let node = own.task.as_ref().and_then(|task| nodes.get(&task.node?)).cloned().unwrap_or_default();
        record(own, local(own), args.no_trunc).with("Project", &project.name).with("Node", node)
    };
    let listing = Listing {
        headers: &[
            ("ID", "CONTAINER ID"),
            ("Name", "NAME"),
            ("Names", "NAMES"),
            ("Image", "IMAGE"),
            ("Command", "COMMAND"),
            ("Project", "PROJECT"),
            ("Service", "SERVICE"),
            ("RunningFor", "CREATED"),
            ("CreatedAt", "CREATED AT"),
            ("State", "STATE"),
            ("Status", "STATUS"),
            ("Health", "HEALTH"),
            ("ExitCode", "EXIT CODE"),
            ("Ports", "PORTS"),
            ("Publishers", "PUBLISHERS"),
            ("Labels", "LABELS"),
            ("Mounts", "MOUNTS"),
            ("LocalVolumes", "LOCAL VOLUMES"),
            ("Networks", "NETWORKS"),
            ("Size", "SIZE"),
            ("Node", "NODE"),
        ],
        table: "{{.Name}}\t{{.Image}}\t{{.Command}}\t{{.Service}}\t{{.RunningFor}}\t{{.Status}}\t{{.Ports}}",
        quiet: "ID",
        records: shown.iter().map(record).collect(),
    };
    out(&listing.show(&ListArgs { format: args.list.format.clone().or_else(config::ps_format), quiet: false })?)
}

/// Returns the project's containers on each of its nodes. Only a container's node knows its image's settings, and whether
/// it is paused.
async fn listed_by_nodes(
    client: &Client,
    project: &Project,
    shown: &[Container],
    nodes: &[NodeView],
) -> Result<BTreeMap<NodeId, Vec<pb::Container>>> {
    let others = nodes::others(client, shown).await?;
    let has_any =
        |view: &&NodeView| shown.iter().any(|own| own.task.as_ref().is_some_and(|it| it.node == Some(view.node.id)));
    let list = async |view: &NodeView| {
        let found = match others.contains(&view.node.id) {
            true => nodes::containers(client, view.node.id, &project.name).await,
            false => {
                let request = pb::ContainersRequest { all: true, size: false };
                client.node(request, async |mut c, r| c.containers(r).await).await.map(|list| list.containers)
            }
        };
        let found = found.unwrap_or_else(|error| {
            let why = if view.node.is_lost() { "is down".to_owned() } else { format!("does not answer ({error})") };
            note(&format!(
                "warning: node {} {why}; its containers show their last known state\n",
                view.node.display_name()
            ));
            Vec::new()
        });
        (view.node.id, found)
    };
    Ok(futures::future::join_all(nodes.iter().filter(has_any).map(list)).await.into_iter().collect())
}

fn record(own: &Container, local: Option<&pb::Container>, no_trunc: bool) -> Object {
    let (container, task) = (&own.spec().task.container, own.task.as_ref());
    let words = [container.entrypoint().unwrap_or_default(), &container.args].concat().join(" ");
    let command = local.map(|local| local.command.clone()).filter(|known| !known.is_empty()).unwrap_or(words);
    let created = task.map_or(own.service.meta.updated_at, |task| task.meta.created_at);
    // A container is older than its present task.
    let created = local.filter(|local| local.created_at > 0).map_or(created, |local| TimestampMs(local.created_at));
    let (health, code) = (health(own, local), task.and_then(|task| task.status.exit_code).unwrap_or(0));
    let changed = task.map_or(created, |task| task.status.at);
    let status = match (state(own, local), health) {
        // The task's time is that of its last change of health.
        ("running" | "paused", _) if let Some(local) = local.filter(|local| local.status.starts_with("Up ")) => {
            local.status.clone()
        }
        ("created", _) => "Created".to_owned(),
        ("running", "") => format!("Up {}", duration(now().since(changed))),
        ("running", "starting") => format!("Up {} (health: starting)", duration(now().since(changed))),
        ("running", _) => format!("Up {} ({health})", duration(now().since(changed))),
        (state, _) => format!("{} ({code}) {}", capital(state), ago(changed, now())),
    };
    let mut labels = container.labels.clone();
    labels.extend(own.service.spec.compose_labels(own.slot));
    labels
        .extend(local.iter().flat_map(|local| local.labels.clone()).filter(|(key, _)| key.starts_with(PROJECT_LABEL)));
    let (published, exposed) = (own.ports(), exposed(own, local));
    let port_texts = [exposed_text(&exposed), ports(&published, None).replace("*:", "0.0.0.0:")];
    let sources = container.mounts.iter().map(|mount| mount.source.as_str()).filter(|source| !source.is_empty());
    let publisher = |port: &PortConfig| {
        (Object::new().with("URL", if port.published == 0 { String::new() } else { address(port).ip().to_string() }))
            .with("TargetPort", port.target)
            .with("PublishedPort", port.published)
            .with("Protocol", port.protocol.to_string())
    };
    Object::new()
        .with("Command", quoted(&if no_trunc { command } else { ellipsis(&command, COMMAND_LENGTH) }))
        .with("CreatedAt", listed_second(created))
        .with("ExitCode", i64::from(code))
        .with("Health", health)
        .with("ID", own.id().chars().take(if no_trunc { usize::MAX } else { 12 }).collect::<String>())
        .with("Image", if no_trunc { container.image.clone() } else { image_name(&container.image) })
        .with("Labels", labels_text(&labels))
        .with("LocalVolumes", container.mounts.iter().filter(|it| it.kind == MountKind::Volume).count().to_string())
        .with("Mounts", sources.collect::<Vec<_>>().join(","))
        .with("Name", own.name())
        .with("Names", own.name())
        .with("Networks", local.map(|local| local.networks.join(",")).unwrap_or_default())
        .with("Ports", Vec::from_iter(port_texts.into_iter().filter(|text| !text.is_empty())).join(", "))
        .with("Publishers", list(published.iter().chain(&exposed), publisher))
        .with("RunningFor", ago(created, now()))
        .with("Service", own.service.spec.key())
        .with("Size", "0B")
        .with("State", state(own, local))
        .with("Status", status)
        .with(LABELS, &labels)
}

fn state(own: &Container, local: Option<&pb::Container>) -> &'static str {
    if local.is_some_and(|local| local.state == "paused") { "paused" } else { own.state() }
}

/// Returns the ports of a running container that its file or its image names, and that are not published.
fn exposed(own: &Container, local: Option<&pb::Container>) -> Vec<PortConfig> {
    let of_files = own.service.spec.exposed().iter().filter_map(|text| parse_publish(text).ok()).flatten();
    let of_node =
        local.into_iter().flat_map(|local| &local.ports).filter_map(|port| PortConfig::from_pb(port.clone()).ok());
    let key = |port: &PortConfig| (port.protocol, port.target);
    let mut all: BTreeMap<_, _> =
        of_files.chain(of_node).filter(|port| port.published == 0).map(|port| (key(&port), port)).collect();
    for port in own.ports() {
        all.remove(&key(&port));
    }
    all.into_values().filter(|_| own.is_running()).collect()
}

/// Formats sorted ports, and joins neighbours: `80/tcp, 9000-9002/tcp`.
fn exposed_text(ports: &[PortConfig]) -> String {
    let runs =
        ports.chunk_by(|one, next| one.protocol == next.protocol && one.target.checked_add(1) == Some(next.target));
    let text = |run: &[PortConfig]| match run {
        [first, .., last] => format!("{}-{}/{}", first.target, last.target, first.protocol),
        _ => run.iter().map(|port| format!("{}/{}", port.target, port.protocol)).collect(),
    };
    Vec::from_iter(runs.map(text)).join(", ")
}

fn health<'a>(own: &Container, local: Option<&'a pb::Container>) -> &'a str {
    let Some(task) = own.task.as_ref().filter(|_| own.is_running()) else { return "" };
    let is_checked = task.spec.task.container.healthcheck.as_ref().is_some_and(|check| !check.is_disabled());
    match (local, task.status.failure()) {
        (Some(local), _) if local.health == "none" => "",
        (Some(local), _) => &local.health,
        (None, TaskFailure::Unhealthy) => "unhealthy",
        (None, _) if task.status.state == TaskState::Starting => "starting",
        (None, _) if is_checked => "healthy",
        (None, _) => "",
    }
}

fn address(port: &PortConfig) -> SocketAddr {
    SocketAddr::new(port.address.unwrap_or(Ipv4Addr::UNSPECIFIED.into()), port.published)
}

pub async fn port(client: &Client, project: &Project, args: &Port) -> Result<()> {
    let container = containers::running(client, project, &args.service, args.index).await?;
    let is_it = |port: &&PortConfig| port.target == args.port && port.protocol.to_string() == args.protocol;
    match container.ports().iter().find(is_it) {
        Some(port) => line(&address(port).to_string()),
        None => {
            Err(Error::NotFound(format!("no port {}/{} for container {}", args.port, args.protocol, container.name())))
        }
    }
}

pub async fn ls(client: &Client, args: &Ls) -> Result<()> {
    let filters = Filters::parse(&args.filter, &["name"])?;
    let all = services(client).await?;
    let mut projects: BTreeMap<&str, Vec<&Service>> = BTreeMap::new();
    for service in all.iter().map(|view| &view.service).filter(|own| own.spec.is_compose() && !own.spec.is_one_off()) {
        projects.entry(service.spec.stack().unwrap_or_default()).or_default().push(service);
    }
    projects.retain(|name, _| filters.any("name", |pattern| fits_container(pattern, name)));
    let mut records = Vec::new();
    for (name, services) in projects {
        let mut counts: BTreeMap<&str, usize> = BTreeMap::new();
        for own in containers::of_services(&services, &stack::tasks_of(client, name).await?) {
            if args.all || matches!(own.state(), "running" | "restarting") {
                *counts.entry(own.state()).or_default() += 1;
            }
        }
        if counts.is_empty() {
            continue;
        }
        let status: Vec<String> = counts.iter().map(|(state, count)| format!("{state}({count})")).collect();
        // Viewers may not read a project's files.
        let source =
            client.daemon().kept_source(name, 0).await.ok().flatten().map(|kept| kept.source).unwrap_or_default();
        let files: Vec<String> =
            source.compose.iter().map(|file| Path::new(&source.folder).join(file).display().to_string()).collect();
        records.push(
            Object::new().with("Name", name).with("Status", status.join(", ")).with("ConfigFiles", files.join(",")),
        );
    }
    let headers = &[("Name", "NAME"), ("Status", "STATUS"), ("ConfigFiles", "CONFIG FILES")];
    show_as_array(
        Listing { headers, table: "{{.Name}}\t{{.Status}}\t{{.ConfigFiles}}", quiet: "Name", records },
        &args.list,
    )
}

/// Prints a listing. Only `ps` has one JSON object on each line.
pub fn show_as_array(listing: Listing, args: &ListArgs) -> Result<()> {
    match args.format.as_deref() {
        Some("json") => line(&Json::List(listing.records.into_iter().map(Json::from).collect()).compact()),
        _ => out(&listing.show(args)?),
    }
}
