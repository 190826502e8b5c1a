//! The page `/networks`. If the search is the name of a network, the page also lists its members.

use std::collections::BTreeMap;

use rswarm_api::{Wire, pb, status};
use rswarm_types::NetworkId;
use rswarm_types::access::AccessRole;
use rswarm_types::edge::network::EDGE_NETWORK;
use rswarm_types::message::has_fast_path;
use rswarm_types::network::{Addresses, Network};
use rswarm_types::service::Service;
use rswarm_types::sort::SortExt as _;
use rswarm_types::spec::{NetworkDriver, PublishMode};
use rswarm_types::task::Task;
use serde::Serialize;

use super::map::task_name;
use crate::calls::{self, Call};
use crate::mirror::Mirror;
use crate::scene::Scene;
use crate::view::{Badge, Blank, Fact, Icon, Rows, Text, Tone, count, href, href_with, text};

/// Services that a row names.
const NAMED_MAX: usize = 3;

/// Returns the attachments of standalone containers to a network. The mirror has only the tasks of services.
const CONTAINERS: Call<NetworkId, Vec<Task>> = Call::new("network containers", 5, |daemon, id: NetworkId| {
    Box::pin(async move {
        let question = pb::ListTasksRequest { attachments_of: id.to_string(), ..Default::default() };
        let list = daemon.read(question, |mut c, r| c.list_tasks(r)).await?;
        Vec::<Task>::from_pb(list.tasks).map_err(status::from_wire)
    })
});

#[derive(Debug, Serialize)]
pub struct View {
    facts: Vec<Fact>,
    can_create: bool,
    networks: Rows<Row>,
    members: Option<Members>,
    /// Absent if the caller may not run `doctor`.
    fast_path: Option<FastPath>,
}

#[derive(Debug, Serialize)]
struct Row {
    id: String,
    name: String,
    href: String,
    /// The driver and the options.
    kind: String,
    subnets: Vec<String>,
    path: Option<Badge>,
    services: Text,
    can_remove: bool,
}

#[derive(Debug, Serialize)]
struct Members {
    name: String,
    gateways: String,
    rows: Rows<Member>,
    /// Error of the call that lists standalone containers. `rows` may then lack them.
    error: Option<String>,
}

#[derive(Debug, Serialize)]
struct Member {
    id: String,
    icon: Icon,
    name: Text,
    /// The node, or what a service's address is.
    place: Text,
    addresses: String,
}

/// The findings of `doctor` about the fast path. The summary is empty if `doctor` has not run yet.
#[derive(Debug, Serialize)]
struct FastPath {
    summary: String,
    details: Vec<String>,
}

pub fn view(scene: &Scene<'_>) -> Result<View, Blank> {
    let mirror = scene.mirror;
    let diagnosis = scene.peek(&calls::DIAGNOSE, ());
    let check = diagnosis.as_deref().and_then(fast_path);
    let mut all: Vec<&Network> = mirror.networks.values().map(AsRef::as_ref).collect();
    all.order_by(|a, b| a.spec.name.cmp(&b.spec.name));
    let encrypted = all.iter().filter(|network| network.spec.is_encrypted()).count();
    let mut facts = vec![
        Fact { icon: "network", text: text(count(all.len() as u64, "network")) },
        Fact { icon: "lock", text: text(format!("{encrypted} encrypted")) },
    ];
    facts.extend(check.map(fast_path_fact));
    let chosen = all.iter().copied().find(|network| network.spec.name == scene.query("q"));
    all.retain(|network| scene.matches(&[network.spec.name.as_str(), &kind(network), &subnets(network).join(" ")]));
    let users = users(mirror);
    let of = |network: &Network| users.get(&network.id).map(Vec::as_slice).unwrap_or_default();
    Ok(View {
        facts,
        can_create: mirror.can_deploy(),
        networks: scene.rows("page", &all, |network| row(mirror, network, of(network), check)),
        members: chosen.map(|network| members(scene, network, of(network))),
        fast_path: mirror.rights.has(AccessRole::Viewer, None).then(|| FastPath {
            summary: check.map(|check| check.summary.clone()).unwrap_or_default(),
            details: check.map(|check| check.details.clone()).unwrap_or_default(),
        }),
    })
}

/// Returns the check of `doctor` that says which nodes use the fast path.
pub fn fast_path(diagnosis: &pb::Diagnosis) -> Option<&pb::Check> {
    diagnosis.checks.iter().find(|check| check.name == "fast path")
}

pub fn fast_path_fact(check: &pb::Check) -> Fact {
    let nodes = check.summary.split([',', ';']).next().unwrap_or_default();
    Fact { icon: "bolt", text: text(format!("Fast path on {nodes}")) }
}

/// Returns the services on each network, in the order of their names.
pub fn users(mirror: &Mirror) -> BTreeMap<NetworkId, Vec<&Service>> {
    let ingress = mirror.networks.values().find(|network| network.spec.ingress).map(|network| network.id);
    let mut users: BTreeMap<NetworkId, Vec<&Service>> = BTreeMap::new();
    for view in mirror.sorted_services() {
        let service = &view.service;
        let named = service.spec.task.networks.iter().filter_map(|network| network.target.parse::<NetworkId>().ok());
        let publishes = service.ports.iter().any(|port| port.mode == PublishMode::Ingress);
        for id in named.chain(ingress.filter(|_| publishes)) {
            users.entry(id).or_default().push(service);
        }
    }
    users
}

fn kind(network: &Network) -> String {
    let spec = &network.spec;
    let options = [(spec.ingress, "routing mesh"), (spec.internal, "internal"), (spec.attachable, "attachable")];
    let mut words = vec![spec.driver.to_string()];
    words.extend(options.into_iter().filter(|(is_set, _)| *is_set).map(|(_, word)| word.to_owned()));
    words.extend(spec.mtu().map(|mtu| format!("MTU {mtu}")));
    words.join(" · ")
}

fn subnets(network: &Network) -> Vec<String> {
    network.blocks.iter().map(|block| block.subnet.to_string()).collect()
}

/// Returns how frames travel between nodes. Only the nodes know whether they have the fast path.
fn path(network: &Network, check: Option<&pb::Check>) -> Option<Badge> {
    let plain = Badge::new(Tone::Neutral, "Not encrypted");
    match check {
        _ if network.spec.driver != NetworkDriver::Overlay => None,
        _ if network.spec.is_encrypted() => Some(Badge::new(Tone::Ok, "Encrypted").with_icon("lock")),
        Some(check) if network.id != EDGE_NETWORK && has_fast_path(&check.summary) => {
            Some(Badge::new(Tone::Accent, "Fast path, not encrypted").with_icon("bolt"))
        }
        _ => Some(plain),
    }
}

fn row(mirror: &Mirror, network: &Network, users: &[&Service], check: Option<&pb::Check>) -> Row {
    let spec = &network.spec;
    let mut services = Text::default();
    for (index, service) in users.iter().take(NAMED_MAX).enumerate() {
        let name = service.spec.name.as_str();
        services = services.plain(if index == 0 { "" } else { ", " }).link(name, href("services", name));
    }
    if users.len() > NAMED_MAX {
        services = services.plain(format!(" and {} more", users.len() - NAMED_MAX));
    }
    let is_predefined = matches!(spec.driver, NetworkDriver::Host | NetworkDriver::Null) || network.id == EDGE_NETWORK;
    Row {
        id: network.id.to_string(),
        name: spec.name.clone(),
        href: href_with("networks", &[("q", spec.name.as_str())]),
        kind: kind(network),
        subnets: subnets(network),
        path: path(network, check),
        services,
        can_remove: !is_predefined && mirror.can_change(&spec.name, &spec.labels),
    }
}

fn members(scene: &Scene<'_>, network: &Network, users: &[&Service]) -> Members {
    let mirror = scene.mirror;
    let has_containers = network.spec.attachable && mirror.rights.has(AccessRole::Viewer, None);
    let containers = has_containers.then(|| scene.ask(&CONTAINERS, network.id));
    // Each entry is a service, one of its tasks, or a standalone container.
    let mut all: Vec<(Option<&Service>, Option<&Task>)> = Vec::new();
    for &service in users {
        all.push((Some(service), None));
        let tasks = mirror.tasks_of(service.id).iter().map(|row| &row.task).filter(|task| task.is_live());
        all.extend(tasks.map(|task| (Some(service), Some(task))));
    }
    all.extend(containers.iter().filter_map(|answer| answer.get()).flatten().map(|task| (None, Some(task))));
    let gateways: Vec<String> = network.blocks.iter().map(|block| block.gateway.to_string()).collect();
    Members {
        name: network.spec.name.clone(),
        gateways: gateways.join(", "),
        rows: scene.rows("members_page", &all, |&(service, task)| member(mirror, network, service, task)),
        error: containers.as_ref().and_then(|answer| answer.error.clone()),
    }
}

fn member(mirror: &Mirror, network: &Network, service: Option<&Service>, task: Option<&Task>) -> Member {
    let Some(task) = task else {
        let name = service.map(|service| service.spec.name.as_str()).unwrap_or_default();
        let vip = service.and_then(|service| service.vips.iter().find(|vip| vip.network == network.id));
        return Member {
            id: name.to_owned(),
            icon: "service",
            name: Text::default().link(name, href("services", name)),
            place: text(if vip.is_some() { "Virtual address" } else { "No virtual address" }),
            addresses: vip.map(|vip| vip.addresses.to_string()).unwrap_or_default(),
        };
    };
    let attached = task.attachments.iter().find(|attachment| attachment.network == network.id);
    let otherwise = if network.spec.ingress { task.ingress } else { Addresses::default() };
    Member {
        id: task.id.to_string(),
        icon: if service.is_some() { "arrow" } else { "terminal" },
        name: text(match service {
            Some(_) => task_name(task),
            None if task.spec.name.is_empty() => format!("Container {}", task.id.short()),
            None => format!("Container {}", task.spec.name),
        }),
        place: match task.node {
            Some(id) => Text::default().link(mirror.node_name(id), href("nodes", &mirror.node_reference(id))),
            None => text("No node"),
        },
        addresses: attached.map_or(otherwise, |attachment| attachment.addresses).to_string(),
    }
}

#[cfg(test)]
mod tests {
    use rswarm_types::spec::ENCRYPTED_OPTION;

    use super::*;
    use crate::example::{self, Example};

    #[test]
    fn the_name_of_a_network_lists_its_services_and_their_current_tasks() {
        assert!(Example::default().at("/networks?q=blog", view).unwrap().members.is_none());
        let page = Example::default().at("/networks?q=blog_back", view).unwrap();
        assert_eq!((page.networks.total, page.members.as_ref().unwrap().rows.total), (1, 2 + 6));
        example::write("networks", "networks", "View", &[page]);
    }

    #[test]
    fn the_fast_path_is_claimed_only_if_doctor_has_seen_it_and_never_with_encryption() {
        let check = |summary: &str| pb::Check { summary: summary.into(), ..Default::default() };
        let word = |network: &Network, check: Option<&pb::Check>| path(network, check).unwrap().text;
        let (mut network, fast) = (Network::default(), check("6 of 6 nodes, 15 of 15 pairs"));
        assert_eq!(word(&network, Some(&fast)), "Fast path, not encrypted");
        assert_eq!([word(&network, None), word(&network, Some(&check("0 of 6 nodes")))], ["Not encrypted"; 2]);
        network.spec.driver_opts.insert(ENCRYPTED_OPTION.into(), String::new());
        assert_eq!(word(&network, Some(&fast)), "Encrypted");
    }

    #[test]
    fn deployers_can_remove_only_the_networks_of_their_stacks() {
        let page = Example::default().with_grants(&["viewer", "deployer:mail"]).at("/networks", view).unwrap();
        let names: Vec<&str> =
            page.networks.rows.iter().filter(|row| row.can_remove).map(|row| row.name.as_str()).collect();
        assert_eq!(names, ["mail_back"]);
    }
}
