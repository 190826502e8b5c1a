//! Finds the dangers of a Docker on this host, for `status` and `doctor`. Only a client on the node sees them.

use std::collections::BTreeSet;

use rswarm_api::pb;
use rswarm_client::shell;
use rswarm_types::finding::Code;
use rswarm_types::spec::STACK_LABEL;

use super::docker_firewall::{Table, filtering_chain, reaches_our_ports};
use super::docker_project::{ONE_OFF_LABEL, stop_command};
use super::docker_state::{Container, Docker, State};
use super::stack::home::{PROJECT_LABEL, local_node};
use super::{default_clients, services};
use crate::client::Client;
use crate::errors::{Error, Result};
use crate::output::note;
use crate::view::ServiceView;

/// Returns warnings, and never fails its command. `known` are all services, if the caller has them.
pub async fn all(client: &Client, known: Option<&[ServiceView]>) -> Vec<pb::Finding> {
    find(client, known).await.inspect_err(warn).unwrap_or_default()
}

fn warn(error: &Error) {
    note(&format!("warning: cannot compare this host's Docker: {error}\n"));
}

async fn find(client: &Client, known: Option<&[ServiceView]>) -> Result<Vec<pb::Finding>> {
    let Some(node) = local_node(client).await? else { return Ok(Vec::new()) };
    let read = if known.is_none() { services(client).await? } else { Vec::new() };
    let running = Vec::from_iter(known.unwrap_or(&read).iter().filter(|view| !view.service.is_stopped()));
    let mut found = copies(&running).await;
    found.extend(unfiltered_ports(client, &running).await.inspect_err(warn).unwrap_or_default());
    Ok(found.into_iter().map(|finding| pb::Finding { nodes: vec![node.hostname.clone()], ..finding }).collect())
}

async fn copies(running: &[&ServiceView]) -> Vec<pb::Finding> {
    let stacks: BTreeSet<&str> = running.iter().filter_map(|view| view.service.spec.stack()).collect();
    if stacks.is_empty() {
        return Vec::new();
    }
    let docker = Docker::on_this_host().await;
    let copy_of = |stack: &str| {
        let is_copy = |it: &&Container| {
            let label = |key| it.labels.get(key).map_or("", String::as_str);
            matches!(it.state, State::Running { .. })
                && label(ONE_OFF_LABEL) != "True"
                && [label(PROJECT_LABEL), label(STACK_LABEL)].contains(&stack)
        };
        let commands: BTreeSet<String> = docker.containers.iter().filter(is_copy).filter_map(stop_command).collect();
        (!commands.is_empty()).then(|| pb::Finding {
            code: Code::DockerCopy.as_str().into(),
            check: "services".into(),
            object: format!("stack {stack}"),
            problem: format!("Docker runs a copy of {stack} on this host, and two copies can destroy its data"),
            advice: format!("remove what starts that copy, and stop it: {}", Vec::from_iter(commands).join("; ")),
            ..pb::Finding::default()
        })
    };
    stacks.into_iter().filter_map(copy_of).collect()
}

async fn unfiltered_ports(client: &Client, running: &[&ServiceView]) -> Result<Vec<pb::Finding>> {
    let without_list = |view: &ServiceView| -> BTreeSet<u16> {
        let ports = view.service.ports.iter().filter(|port| port.address.is_none_or(|own| !own.is_loopback()));
        ports
            .map(|port| port.published)
            .filter(|port| view.service.spec.endpoint.access.list(*port, &[]).is_empty())
            .collect()
    };
    // Only root can read the rules.
    if !rustix::process::geteuid().is_root() || running.iter().all(|view| without_list(view).is_empty()) {
        return Ok(Vec::new());
    }
    let tables = Table::read_both().await?;
    let closing = tables.iter().flat_map(|table| table.drops(filtering_chain(), &[]).closing);
    let mut rules = closing.filter(|rule| !reaches_our_ports(rule));
    let Some(rule) = rules.next() else { return Ok(Vec::new()) };
    if !default_clients(client).await?.is_empty() {
        return Ok(Vec::new());
    }
    let of_service = |view: &&ServiceView| {
        let (name, ports) = (&view.service.spec.name, Vec::from_iter(without_list(view).iter().map(u16::to_string)));
        (!ports.is_empty()).then(|| pb::Finding {
            code: Code::PortUnfiltered.as_str().into(),
            check: "published ports".into(),
            object: format!("service {name}"),
            problem: format!(
                "service {name} has no list for port {}, which can bypass Docker's firewall: {rule}",
                ports.join(", ")
            ),
            advice: format!(
                "give it a list, with any if it is public: {}",
                shell::command(&["service", "update", "--port-allow-add", "private", name])
            ),
            ..pb::Finding::default()
        })
    };
    Ok(running.iter().filter_map(of_service).collect())
}
