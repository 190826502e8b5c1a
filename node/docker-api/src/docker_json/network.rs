//! Docker's `Network` object.

use std::collections::{BTreeMap, BTreeSet};
use std::net::IpAddr;

use rswarm_api::container::{ContainerView, JoinedNetwork};
use rswarm_client::human::now;
use rswarm_types::network::{Addresses, LocalNetwork, Network, SubnetBlock};
use rswarm_types::sort::SortExt;
use rswarm_types::spec::{NetworkDriver, NetworkSpec};
use rswarm_types::task::Task;

use crate::json::{Json, Object, list};
use crate::time::rfc3339;
use crate::view::{NodeView, ServiceView};

/// A service on a network, for `--verbose`.
pub struct Attached {
    pub name: String,
    /// The service's virtual IPs on the network; none with DNSRR.
    pub vip: Addresses,
    pub ports: Vec<String>,
    /// The running tasks with their addresses on the network and the address of their node.
    pub tasks: Vec<(Task, Addresses, String)>,
}

impl Attached {
    /// Returns the services on a network, sorted by name.
    pub fn all(network: &Network, services: &[ServiceView], tasks: &[Task], nodes: &[NodeView]) -> Vec<Self> {
        let address_of = |task: &Task| {
            let view = nodes.iter().find(|view| Some(view.node.id) == task.node);
            view.and_then(|view| view.node.status.address).map(|a| a.to_string()).unwrap_or_default()
        };
        let one = |view: &ServiceView| {
            let service = &view.service;
            let vip = service.vips.iter().find(|vip| vip.network == network.id);
            let vip = vip.map(|vip| vip.addresses).unwrap_or_default();
            let own = tasks.iter().filter(|task| task.service == service.id && task.is_live());
            let there = own.filter_map(|task| {
                let attachment = task.attachments.iter().find(|a| a.network == network.id)?;
                Some((task.clone(), attachment.addresses, address_of(task)))
            });
            let tasks: Vec<_> = there.collect();
            (!vip.is_empty() || !tasks.is_empty()).then(|| Self {
                name: service.spec.name.clone(),
                vip,
                ports: service.ports.iter().map(ToString::to_string).collect(),
                tasks,
            })
        };
        let mut all: Vec<Self> = services.iter().filter_map(one).collect();
        all.order_by(|a, b| a.name.cmp(&b.name));
        all
    }
}

/// Adds the standalone containers that managers know about to this node's containers.
pub fn with_remote_containers(mut containers: Vec<ContainerView>, tasks: &[Task]) -> Vec<ContainerView> {
    containers.retain(|container| container.attachments.iter().any(|joined| !joined.addresses.is_empty()));
    let local: BTreeSet<_> = containers.iter().map(|container| container.id).collect();
    for task in tasks.iter().filter(|task| !local.contains(&task.id)) {
        let attachments = task.attachments.iter().map(|attached| JoinedNetwork {
            id: attached.network,
            addresses: attached.addresses,
            ..JoinedNetwork::default()
        });
        containers.push(ContainerView { attachments: attachments.collect(), ..ContainerView::from_task(task, now()) });
    }
    containers
}

/// Returns a network of the cluster with those containers that have addresses in it. `services` is only set for
/// `--verbose`.
pub fn network(network: &Network, containers: &[ContainerView], services: Option<&[Attached]>) -> Json {
    let members = list_members(network, containers);
    let shown = shown(network, if members == Object::new() { Json::Null } else { members.into() });
    match services {
        None => shown.into(),
        Some(services) => {
            let services = services.iter().fold(Object::new(), |all, one| all.with(one.name.clone(), attached(one)));
            shown.with("Services", services).into()
        }
    }
}

fn list_members(network: &Network, containers: &[ContainerView]) -> Object {
    let member = |container: &ContainerView| {
        let joined =
            container.attachments.iter().find(|joined| joined.id == network.id && !joined.addresses.is_empty())?;
        Some((container.id.to_string(), Json::from(describe_member(network, container, joined))))
    };
    containers.iter().filter_map(member).collect()
}

fn describe_member(network: &Network, container: &ContainerView, joined: &JoinedNetwork) -> Object {
    let addresses = joined.addresses;
    let of = |address: Option<IpAddr>| {
        let block = address.and_then(|a| network.blocks.iter().find(|block| block.subnet.contains(&a)));
        address.zip(block).map(|(a, block)| format!("{a}/{}", block.subnet.prefix_len())).unwrap_or_default()
    };
    Object::new()
        .with("Name", container.display_name())
        .with("EndpointID", network.id.to_string())
        .with("MacAddress", &joined.mac_address)
        .with("IPv4Address", of(addresses.v4.map(IpAddr::V4)))
        .with("IPv6Address", of(addresses.v6.map(IpAddr::V6)))
}

fn shown(network: &Network, containers: Json) -> Object {
    let spec = &network.spec;
    let config = list(&network.blocks, |block| {
        Object::new()
            .with("Subnet", block.subnet.to_string())
            .with_some("IPRange", (block.range != block.subnet).then(|| block.range.to_string()))
            .with("Gateway", block.gateway.to_string())
            .with_some("AuxiliaryAddresses", &reserved(spec, block))
    });
    let ipam_options = if spec.ipam.options.is_empty() { Json::Null } else { Json::from(&spec.ipam.options) };
    let mut options: BTreeMap<String, String> = spec.driver_opts.clone();
    if spec.driver == NetworkDriver::Overlay {
        options.insert("com.docker.network.driver.overlay.vxlanid_list".into(), network.vni.to_string());
    }
    Object::new()
        .with("Name", &spec.name)
        .with("Id", network.id.to_string())
        // Docker's templates also accept the name of the field in Go.
        .with_silent("ID", network.id.to_string())
        .with("Created", rfc3339(network.meta.created_at))
        .with("Scope", scope(spec))
        .with("Driver", spec.driver.to_string())
        .with("EnableIPv4", true)
        .with("EnableIPv6", spec.has_ipv6())
        .with("IPAM", Object::new().with("Driver", "default").with("Options", ipam_options).with("Config", config))
        .with("Internal", spec.internal)
        .with("Attachable", spec.attachable)
        .with("Ingress", spec.ingress)
        .with("ConfigFrom", Object::new().with("Network", &spec.config_from))
        .with("ConfigOnly", spec.config_only)
        .with("Containers", containers)
        .with("Options", &options)
        .with("Labels", &spec.labels)
}

/// Returns a network of this node with its containers.
pub fn local_network(local: &LocalNetwork, containers: &[ContainerView]) -> Json {
    shown(&local.network, list_members(&local.network, containers).into()).into()
}

/// Returns the scope of a network in Docker's spelling.
pub fn scope(spec: &NetworkSpec) -> &'static str {
    if spec.driver == NetworkDriver::Overlay || spec.is_clusterwide { "swarm" } else { "local" }
}

/// Returns the addresses that the user has reserved in a subnet, by name.
fn reserved(spec: &NetworkSpec, block: &SubnetBlock) -> BTreeMap<String, String> {
    let named = spec.ipam.subnets.iter().find(|given| given.subnet == block.subnet);
    let all = named.into_iter().flat_map(|given| &given.aux_addresses);
    all.map(|(name, address)| (name.clone(), address.to_string())).collect()
}

/// Converts a service. Docker's field holds a single address, so IPv6 addresses have their own fields.
fn attached(service: &Attached) -> Object {
    let text = |address: Option<String>| address.unwrap_or_default();
    let four = |of: &Addresses| text(of.v4.map(|address| address.to_string()));
    let six = |of: &Addresses| text(of.v6.map(|address| address.to_string()));
    Object::new()
        .with("VIP", four(&service.vip))
        .with_some("VIPv6", six(&service.vip))
        .with("Ports", &service.ports)
        .with(
            "Tasks",
            list(&service.tasks, |(task, addresses, node)| {
                Object::new()
                    .with("Name", task.name())
                    .with("EndpointIP", four(addresses))
                    .with_some("EndpointIPv6", six(addresses))
                    .with("Info", Object::new().with("Host IP", node))
            }),
        )
}
