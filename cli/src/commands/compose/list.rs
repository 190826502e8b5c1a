//! The commands `ps`, `ls` and `port`.

use std::collections::{BTreeMap, BTreeSet};
use std::net::{Ipv4Addr, SocketAddr};
use std::path::Path;

use rswarm_api::container::{ContainerState, ContainerView, Health};
use rswarm_api::pb;
use rswarm_client::lists::nodes_of;
use rswarm_types::NodeId;
use rswarm_types::parse::fits_container;
use rswarm_types::service::Service;
use rswarm_types::spec::PortConfig;

use super::containers::{self, Container};
use super::nodes;
use super::project::Project;
use crate::args::compose::{Ls, Port, Ps};
use crate::client::Client;
use crate::commands::{services, some_nodes, stack};
use crate::config;
use crate::errors::{Error, Result};
use crate::filter::Filters;
use crate::human::{ago, listed_second, now};
use crate::json::{Json, Object, list};
use crate::listing::{ListArgs, Listing, labels_text};
use crate::output::{line, note, out};
use crate::render::container::{count_volumes, format_command, format_image, format_mounts, format_ports};
use crate::template::LABELS;
use crate::view::NodeView;
use crate::view::node_names;

pub async fn ps(client: &Client, project: &Project, args: &Ps) -> Result<()> {
    let given: Vec<String> =
        args.status.iter().map(|state| format!("status={state}")).chain(args.filter.clone()).collect();
    let filters = Filters::parse(&given, &["status"])?;
    filters.check("status", &ContainerState::ALL.map(ContainerState::as_str))?;
    let (all, tasks) = tokio::try_join!(project.services(client), stack::tasks_of(client, &project.name))?;
    let services = match args.services.is_empty() && args.orphans.unwrap_or(true) {
        true => all.iter().filter(|service| service.spec.hook_owner().is_none()).collect(),
        false => project.select(&all, &args.services)?,
    };
    let containers = containers::of_services(&services, &tasks);
    let nodes = some_nodes(client, nodes_of(&tasks)).await?;
    let listed = listed_by_nodes(client, project, &containers, &nodes).await?;
    let describe = |container: &Container| {
        let of_node = container
            .task
            .as_ref()
            .and_then(|task| listed.get(&task.node?)?.iter().find(|view| view.id == task.container()));
        container.describe(of_node)
    };
    let mut shown: Vec<_> = containers.iter().map(|container| (container, describe(container))).collect();
    shown.retain(|(container, view)| {
        (args.all || !container.service.spec.is_one_off() && (view.state.is_alive() || filters.has("status")))
            && filters.equals("status", view.state.as_str())
    });
    shown.sort_by_key(|(container, _)| container.name());
    if args.only_services {
        let keys: BTreeSet<&str> = shown.iter().map(|(container, _)| container.service.spec.key()).collect();
        return keys.into_iter().try_for_each(line);
    }
    if args.list.quiet {
        return shown.iter().try_for_each(|(container, _)| line(&container.id()));
    }

    let nodes = node_names(&nodes);
    let records = shown.iter().map(|(container, view)| {
        let node = container.task.as_ref().and_then(|task| nodes.get(&task.node?)).cloned().unwrap_or_default();
        record(view, container.service.spec.key(), args.no_trunc).with("Project", &project.name).with("Node", node)
    });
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
        records: records.collect(),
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
) -> Result<BTreeMap<NodeId, Vec<ContainerView>>> {
    let others = nodes::others(client, shown).await?;
    let has_any =
        |view: &&NodeView| shown.iter().any(|own| own.task.as_ref().is_some_and(|it| it.node == Some(view.node.id)));
    let list = async |view: &NodeView| {
        let found = match others.contains(&view.node.id) {
            true => nodes::containers(client, view.node.id, &project.name).await,
            false => client.list_containers(pb::ContainersRequest { all: true, size: false, ids: Vec::new() }).await,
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

/// `key` is the name of the container's service in the compose file.
fn record(container: &ContainerView, key: &str, no_trunc: bool) -> Object {
    let publisher = |port: &PortConfig| {
        (Object::new().with("URL", if port.published == 0 { String::new() } else { address(port).ip().to_string() }))
            .with("TargetPort", port.target)
            .with("PublishedPort", port.published)
            .with("Protocol", port.protocol.to_string())
    };
    Object::new()
        .with("Command", format_command(container, no_trunc))
        .with("CreatedAt", listed_second(container.created_at))
        .with("ExitCode", i64::from(container.exit_code.unwrap_or(0)))
        .with("Health", if container.health == Health::None { "" } else { container.health.as_str() })
        .with(
            "ID",
            container.id.container_id().chars().take(if no_trunc { usize::MAX } else { 12 }).collect::<String>(),
        )
        .with("Image", format_image(container, no_trunc))
        .with("Labels", labels_text(&container.labels))
        .with("LocalVolumes", count_volumes(container).to_string())
        .with("Mounts", format_mounts(container, true))
        .with("Name", container.display_name())
        .with("Names", container.display_name())
        .with("Networks", container.networks.join(","))
        .with("Ports", format_ports(container))
        .with("Publishers", list(&container.ports, publisher))
        .with("RunningFor", ago(container.created_at, now()))
        .with("Service", key)
        .with("Size", "0B")
        .with("State", container.state.as_str())
        .with("Status", &container.status)
        .with(LABELS, &container.labels)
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
        for container in containers::of_services(&services, &stack::tasks_of(client, name).await?) {
            let state = container.describe(None).state;
            if args.all || state.is_alive() {
                *counts.entry(state.as_str()).or_default() += 1;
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
