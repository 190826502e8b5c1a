//! Functions that compute single rows of a node's desired state.

use std::collections::{BTreeMap, BTreeSet};
use std::net::SocketAddr;
use std::sync::Arc;

use rswarm_store::State;
use rswarm_types::access::allowance::Allowed;
use rswarm_types::access::scope;
use rswarm_types::assignment::*;
use rswarm_types::constraint::Constraint;
use rswarm_types::edge::network::{EDGE_NETWORK, edge_of};
use rswarm_types::host_access::OF_LEADER;
use rswarm_types::level::SAFE_DEFAULTS_LEVEL;
use rswarm_types::limits::OVERLAY_MTU;
use rswarm_types::message::StopReason;
use rswarm_types::network::Network;
use rswarm_types::node::{Node, NodeState};
use rswarm_types::parse::network::CONTAINER_PREFIX;
use rswarm_types::service::Service;
use rswarm_types::sort::CollectExt;
use rswarm_types::spec::NetworkAttachment;
use rswarm_types::spec::{EXPOSED_MAX, folder_labels};
use rswarm_types::spec::{EndpointMode, FileRef, NetworkDriver, PublishMode, Role, ServiceSpec};
use rswarm_types::task::Slot;
use rswarm_types::task::{EndpointState, Task};
use rswarm_types::task_state::{DesiredState, TaskState};
use rswarm_types::template::{self, Subject};
use rswarm_types::volume::{Phase, VolumeGroup, VolumeLocation, VolumeOrders, Writers};
use rswarm_types::{NetworkId, NodeId, ServiceId, Table, TaskId};

use crate::volumes::usage;

pub fn orders(state: &State, node: &Node) -> NodeOrders {
    NodeOrders {
        id: node.id,
        number: node.number,
        ingress: node.ingress,
        role: node.membership.role,
        member: node.membership.member,
        control: node.spec.control,
        data_path_port: state.cluster().map_or(0, |c| c.spec.data_path_port),
        encrypted_port: state.cluster().map_or(0, |c| c.spec.encrypted_port),
        cluster: state.cluster().map_or_else(Default::default, |c| c.id),
        level: state.level(),
        deployer_folders: deployer_folders(state),
        site: node.site.clone(),
        has_sites: state.has_far_nodes(),
        is_apart: node.is_apart(state.encrypts_public()),
        tries_tunnels: state.tries_tunnels(),
        floating: crate::floating::all(state)
            .iter()
            .filter(|own| own.holder == Some(node.id))
            .map(|own| own.address)
            .collect(),
        port_allow: state.port_allow().to_vec(),
        cleanup: state.cluster().map(|cluster| cluster.spec.cleanup).unwrap_or_default(),
    }
}

/// Returns the folders of the hosts that the deployers of any stack can write. An entry without a slash in front is
/// the start of the names of such volumes.
pub fn deployer_folders(state: &State) -> Vec<String> {
    let allowed = state.allowances().flat_map(|allowance| &allowance.allowed);
    let own = allowed.flat_map(|allowed| {
        let volume = if let Allowed::Volume { name, .. } = allowed { Some(name.as_str()) } else { None };
        allowed.writable_folder().into_iter().chain(volume)
    });
    let start = |stack: &str| scope::start(stack).map_or_else(|| format!("{stack}_"), str::to_owned);
    own.map(str::to_owned).chain(state.allowances().map(|allowance| start(&allowance.stack))).collect()
}

/// Returns a task if `node` should know it. Finished tasks are included until their records are removed, so that the
/// worker keeps their logs.
pub fn task(state: &State, task: &Task, node: NodeId) -> Option<AssignedTask> {
    let is_told = task.status.state >= TaskState::Assigned && task.status.state != TaskState::Orphaned;
    // The worker finds the attachment of its edge among the endpoints.
    if task.node != Some(node) || !is_told || task.id == edge_of(node) {
        return None;
    }
    let service = state.service(task.service);
    let (mut spec, mut host) = (state.running_spec(task), Arc::clone(&task.spec.task.container.host));
    // A folder with data may have moved, or its disk may not be mounted. A new folder would hide that, so only a typed
    // command creates it; see `control/preflight/`. A start since this task's creation does not count before its own,
    // because that other container may not have created the folder yet.
    let has_had_data = |one: &VolumeLocation| {
        one.has_run && one.node == node && (one.at < task.created || task.status.state >= TaskState::Starting)
    };
    for (at, mount) in task.spec.task.container.mounts.iter().enumerate().filter(|(_, mount)| mount.bind.create_source)
    {
        if task.spec.is_compose() && state.locations_of(&mount.source).any(has_had_data) {
            Arc::make_mut(&mut spec).task.container.mounts[at].bind.create_source = false;
        }
    }
    let update = service.filter(|own| own.spec_version != task.spec_version).and_then(|own| own.update.as_ref());
    if let Some(grace) = update.and_then(|update| update.stop_grace).filter(|_| !task.is_live()) {
        Arc::make_mut(&mut spec).task.container.stop_grace = Some(grace);
    }
    if let Some(service) = service.filter(|_| task.stop_reason().is_by_user()) {
        let (order, container) = (&service.run_state.order, &mut Arc::make_mut(&mut spec).task.container);
        container.stop_grace = order.grace.or(container.stop_grace);
        if !order.signal.is_empty() {
            container.stop_signal.clone_from(&order.signal);
        }
    }
    // A deploy changes this without a new task.
    if let Some(runs_once) = service.map(|own| own.spec.runs_once()).filter(|now| *now != spec.runs_once()) {
        Arc::make_mut(&mut spec).compose.get_or_insert_default().runs_once = runs_once;
    }
    if let Some(leader) = task.leader {
        let (target, host) = (format!("{CONTAINER_PREFIX}{leader}"), Arc::make_mut(&mut host));
        [&mut host.ipc, &mut host.pid]
            .into_iter()
            .filter(|mode| *mode == OF_LEADER)
            .for_each(|mode| mode.clone_from(&target));
        host.leader = leader.to_string();
        if host.joins_network {
            Arc::make_mut(&mut spec).task.networks = vec![NetworkAttachment { target, ..Default::default() }];
        }
    }
    let is_of_project = task.spec.is_compose() && state.level() >= SAFE_DEFAULTS_LEVEL;
    let is_stopped = task.desired == DesiredState::Shutdown && task.stop_reason() == StopReason::StoppedByUser;
    Some(AssignedTask {
        deploy: if is_of_project { task.spec_version } else { 0 },
        leaves_container: is_of_project && is_stopped && !task.has_started(),
        files_version: if spec.task.container.files.iter().any(|file| file.updated_path().is_some()) {
            task.spec_version
        } else {
            0
        },
        id: task.id,
        service: task.service,
        slot: task.slot,
        spec,
        desired: task.desired,
        state: task.status.state,
        stop_at: task.stop_at,
        attachments: task.attachments.clone(),
        ingress: task.ingress,
        ports: match state.is_unprepared(&task.spec) {
            true => Vec::new(),
            false => service.map_or_else(|| task.spec.endpoint.ports.clone(), |s| s.ports.clone()),
        },
        access: service.map_or(&task.spec, |s| &s.spec).endpoint.access.clone(),
        allow_from: service.map_or(&task.spec, |s| &s.spec).allow_from.clone(),
        egress: state.egress_of(service.map_or(&task.spec, |s| &s.spec)),
        priority: service.map_or(&task.spec, |s| &s.spec).priority,
        is_pinned: service.is_some_and(|s| is_pinned(state, s, task.slot)),
        may_resume: super::resume::may_resume(state, task),
        starts_alone: super::alone::starts_alone(state, task),
        source_files: super::alone::source_files(state, task),
        moved_container: moved_container(state, task),
        project_labels: project_labels(state, task),
        exposed: service.map_or(&task.spec, |s| &s.spec).exposed().iter().take(EXPOSED_MAX).cloned().collect(),
        registry_auth: service.map_or_else(Default::default, |s| state.login_for(s, &task.spec)),
        fallback_auth: service.map_or_else(Default::default, |s| state.fallback_login(s, &task.spec)),
        next_image: state.next_image(task).map(Box::new),
        host,
    })
}

/// Returns the container that a project's task continues on another node. Programs such as RabbitMQ keep their data
/// under their host name.
pub(crate) fn moved_container(state: &State, task: &Task) -> Option<TaskId> {
    if !task.spec.is_compose() || task.spec.is_stateless() || task.has_started() {
        return None;
    }
    let started = state.tasks_of_slot(task.service, task.slot).filter(|other| other.has_started());
    let last = started.max_by_key(|other| other.created)?;
    (last.node != task.node && last.spec_version == task.spec_version).then(|| last.container())
}

/// Returns whether a slot waits for its node without a limit, or its constraints match no second node.
pub(super) fn is_pinned(state: &State, service: &Service, slot: Slot) -> bool {
    let spec = &service.spec;
    crate::orchestrate::home::waits_without_limit(state, service, slot)
        || !spec.task.placement.constraints.is_empty() && matching_nodes(state, spec).nth(1).is_none()
}

/// Returns the nodes that meet the constraints of a spec, even if they are down or drained.
pub fn matching_nodes<'a>(state: &'a State, spec: &ServiceSpec) -> impl Iterator<Item = &'a Arc<Node>> + use<'a> {
    let rules: Vec<Constraint> =
        spec.task.placement.constraints.iter().flat_map(|text| Constraint::parse(text)).collect();
    state.nodes().filter(move |node| rules.iter().all(|rule| rule.matches(node)))
}

/// Returns the contents of all secrets and configs that unfinished tasks on the node use. A node must not receive any
/// others.
pub fn payloads(state: &State, tasks: &Table<AssignedTask>) -> Table<AssignedPayload> {
    let live = tasks.iter().filter(|task| !task.state.is_terminal());
    let files = live.flat_map(|task| &task.spec.task.container.files);
    let row = |file: &FileRef| {
        let content = state.payload(file.id)?.version(file.version)?.content.clone();
        Some(AssignedPayload { id: file.id, version: file.version, content })
    };
    files.filter_map(row).collect()
}

/// Returns the names of the volumes that unfinished tasks on the node mount.
pub fn mounted(tasks: &Table<AssignedTask>) -> BTreeSet<String> {
    let live = tasks.iter().filter(|task| !task.state.is_terminal());
    live.flat_map(|task| task.spec.volume_names(task.service, task.slot)).collect()
}

pub fn is_moving_to(group: &VolumeGroup, node: NodeId) -> bool {
    matches!(&group.phase, Phase::Copying(moving) | Phase::Stopping(moving) if moving.to == node)
}

/// Returns the orders for a group of volumes, if its record names the node or the node's tasks mount it. Only the
/// target of a move gets the images, because they come with credentials.
pub fn volume(state: &State, group: &VolumeGroup, node: NodeId, mounted: &BTreeSet<String>) -> Option<VolumeOrders> {
    if !group.nodes().contains(&node) && !group.volumes.iter().any(|name| mounted.contains(name)) {
        return None;
    }
    let mut images = Vec::new();
    if is_moving_to(group, node) {
        for service in usage::services(state, &group.volumes) {
            let image = (service.spec.task.container.image.clone(), state.login_for(service, &service.spec));
            if !images.contains(&image) {
                images.push(image);
            }
        }
    }
    let exclusive = group.volumes.iter().filter(|name| state.writers(name) == Some(Writers::One)).cloned().collect();
    let (in_place, pinned) = (state.folders_in_place(group), state.backups_to_keep(group));
    Some(VolumeOrders {
        in_place,
        pinned,
        exclusive,
        group: group.clone(),
        settings: state.volume_settings(group),
        images,
    })
}

fn project_labels(state: &State, task: &Task) -> BTreeMap<String, String> {
    let stack = state.stack_of(&task.spec).filter(|_| task.spec.is_compose());
    let labels = stack.and_then(|stack| Some(folder_labels(&stack.origin.as_ref()?.folder, &stack.compose_files)));
    labels.unwrap_or_default()
}

/// Returns the task's networks. The networks `host` and `none` have no addresses and therefore appear only in the spec,
/// not in the attachments.
pub fn networks_of(task: &AssignedTask) -> impl Iterator<Item = NetworkId> {
    let named = task.spec.task.networks.iter().filter_map(|network| network.target.parse().ok());
    task.attachments.iter().map(|attachment| attachment.network).chain(named)
}

/// Returns the ids of the ingress networks, including one that is being removed.
pub fn ingress(state: &State) -> BTreeSet<NetworkId> {
    state.networks().filter(|network| network.spec.ingress).map(|network| network.id).collect_tree()
}

/// Returns the networks of the node's tasks and of its edge, and the ingress network, which every node has.
pub fn network_ids(
    state: &State,
    node: NodeId,
    tasks: &Table<AssignedTask>,
    ingress: &BTreeSet<NetworkId>,
) -> BTreeSet<NetworkId> {
    let mut wanted: BTreeSet<NetworkId> = tasks.iter().flat_map(networks_of).collect_tree();
    wanted.extend(ingress);
    wanted.extend(state.task(edge_of(node)).map(|_| EDGE_NETWORK));
    wanted
}

pub fn network(network: &Network) -> AssignedNetwork {
    AssignedNetwork {
        id: network.id,
        name: network.spec.name.clone(),
        driver: network.spec.driver,
        vni: network.vni,
        blocks: network.blocks.clone(),
        internal: network.spec.internal,
        ingress: network.spec.ingress,
        encrypted: network.spec.is_encrypted(),
        mtu: network.spec.mtu().unwrap_or(OVERLAY_MTU),
        is_isolating: network.spec.is_isolating(),
        parent: network.spec.parent(),
        config_from: network.spec.config_from.clone(),
    }
}

/// Returns whether tasks on several nodes can reach each other directly on this network.
pub fn is_shared(network: &AssignedNetwork) -> bool {
    !network.ingress && network.driver == NetworkDriver::Overlay
}

/// Returns the networks that a node shares with other nodes, sorted. The functions below take them as `near`.
pub fn near(networks: &Table<AssignedNetwork>) -> Vec<NetworkId> {
    networks.iter().filter(|network| is_shared(network)).map(|network| network.id).collect()
}

pub fn is_near(near: &[NetworkId], id: NetworkId) -> bool {
    near.binary_search(&id).is_ok()
}

/// Returns whether every node needs the service, because it publishes ports in ingress mode.
pub fn is_published(service: &Service) -> bool {
    service.ports.iter().any(|port| port.mode == PublishMode::Ingress)
}

/// Returns the networks that the service's row can mention.
pub fn networks_of_service(service: &Service) -> Vec<NetworkId> {
    let named = service.spec.task.networks.iter().filter_map(|network| network.target.parse().ok());
    service.vips.iter().map(|vip| vip.network).chain(named).collect()
}

/// Returns a service if this node needs it: if both share a network, or if the service publishes ports in ingress mode,
/// which every node serves.
pub fn service(state: &State, service: &Service, near: &[NetworkId]) -> Option<AssignedService> {
    let joined = service.spec.task.networks.iter().filter_map(|n| {
        let id: NetworkId = n.target.parse().ok()?;
        is_near(near, id).then(|| (id, n.aliases.clone()))
    });
    let vips = service.vips.iter().filter(|vip| is_near(near, vip.network));
    // A service that is being removed still has endpoints on every node, so that open connections end properly. It
    // accepts no new ones.
    let is_open = !service.removing && !service.has_freed_ports(state.level()) && !state.is_unprepared(&service.spec);
    let ports = service.ports.iter().filter(|port| port.mode == PublishMode::Ingress && is_open);
    let mut balance = service.spec.endpoint.balance;
    // A canary that is alone at its site would otherwise get all connections there.
    balance.ignores_sites |= service.canary().is_some();
    let assigned = AssignedService {
        id: service.id,
        name: service.spec.name.clone(),
        mode: service.spec.endpoint.mode,
        balance,
        vips: vips.map(|vip| (vip.network, vip.addresses)).collect(),
        aliases: joined.collect(),
        ports: ports.copied().collect(),
        access: service.spec.endpoint.access.clone(),
        is_stateful: service.spec.is_stateful,
        port_home: service.spec.port_home(),
        container_prefix: match service.spec.is_compose() && state.level() >= SAFE_DEFAULTS_LEVEL {
            true => service.spec.container_prefix(),
            false => String::new(),
        },
        caller_name: match service.spec.caller_name() {
            name if name != service.spec.name && state.level() >= SAFE_DEFAULTS_LEVEL => name.to_owned(),
            _ => String::new(),
        },
        stack: service.spec.stack().unwrap_or_default().to_owned(),
    };
    (is_published(service) || !assigned.aliases.is_empty()).then_some(assigned)
}

/// Returns the service under which other containers find a standalone container by name.
pub fn service_alone(task: &Task, near: &[NetworkId]) -> AssignedService {
    let places = task.attachments.iter().filter(|place| is_near(near, place.network));
    AssignedService {
        id: ServiceId(task.id.0),
        name: task.spec.name.clone(),
        mode: EndpointMode::DnsRr,
        aliases: places.map(|place| (place.network, place.aliases.clone())).collect(),
        ..AssignedService::default()
    }
}

/// Returns the node of a task and the state of its endpoint, if it has one.
pub fn endpoint_state<'a>(state: &'a State, task: &Task) -> Option<(&'a Node, EndpointState)> {
    let node: &Node = state.node(task.node?)?;
    let dead = EndpointState::Dead;
    let endpoint_state = match (node.status.state, task.endpoint_state()) {
        // The node may return with its task, so the task keeps its connections until it is told to stop.
        (NodeState::Down, EndpointState::Starting | EndpointState::Ready) => EndpointState::Starting,
        (NodeState::Down, _) => dead,
        (_, EndpointState::Starting | EndpointState::Ready) if may_serve_unhealthy(task) => {
            let serves = task.is_healthy() || !has_healthy_task(state, task.service);
            if serves { EndpointState::Ready } else { EndpointState::Starting }
        }
        (_, state) => state,
    };
    let has_addresses = !task.attachments.is_empty() || !task.ingress.is_empty();
    (endpoint_state != dead && has_addresses).then_some((node, endpoint_state))
}

/// Returns whether a task's container has started, and gets connections while its service has no healthy task.
fn may_serve_unhealthy(task: &Task) -> bool {
    task.spec.serves_while_unhealthy() && task.has_started()
}

pub fn has_healthy_task(state: &State, service: ServiceId) -> bool {
    let is_up =
        |task: &Task| task.node.and_then(|id| state.node(id)).is_some_and(|node| node.status.state != NodeState::Down);
    state.tasks_of_service(service).any(|task| task.is_live() && task.is_healthy() && is_up(task))
}

/// Returns whether [`endpoint`] gives the same rows for two versions of a task.
pub fn has_same_endpoint(a: &Task, b: &Task) -> bool {
    (a.service, a.node, a.slot, a.spec_version, a.ingress) == (b.service, b.node, b.slot, b.spec_version, b.ingress)
        && (a.endpoint_state(), &a.attachments, &a.spec) == (b.endpoint_state(), &b.attachments, &b.spec)
        && (a.container(), a.has_started(), a.is_healthy()) == (b.container(), b.has_started(), b.is_healthy())
}

/// Returns whether [`endpoint`] gives the same rows for the tasks on two versions of a node.
pub fn has_same_endpoints(a: &Node, b: &Node) -> bool {
    let (old, new) = (&a.description, &b.description);
    (a.number, a.status.state == NodeState::Down) == (b.number, b.status.state == NodeState::Down)
        && (&old.hostname, &old.platform) == (&new.hostname, &new.platform)
}

/// Returns the endpoint of a task if this node needs it. `has_service` tells whether the node gets the task's service.
pub fn endpoint(state: &State, task: &Task, near: &[NetworkId], has_service: bool) -> Option<Endpoint> {
    let mut shared = task.attachments.iter().filter(|place| is_near(near, place.network));
    // Standalone containers belong to no service. Other containers find them by name as if each were a service with
    // one task, so use the container's id as the service's id.
    let (service, is_needed) = match task.is_attachment() {
        true => (ServiceId(task.id.0), shared.next().is_some()),
        false => (task.service, has_service || shared.any(|place| place.network == EDGE_NETWORK)),
    };
    let (node, endpoint_state) = endpoint_state(state, task).filter(|_| is_needed)?;
    let is_open = |network| network != EDGE_NETWORK || !state.is_unprepared(&task.spec);
    let places = task.attachments.iter().filter(|place| is_near(near, place.network) && is_open(place.network));
    let description = &node.description;
    let subject = Subject {
        node: node.id,
        hostname: &description.hostname,
        platform: &description.platform,
        service,
        spec: &task.spec,
        task: task.id,
        slot: task.slot,
    };
    Some(Endpoint {
        task: task.id,
        service,
        node: node.id,
        node_number: node.number,
        slot: task.slot,
        spec_version: task.spec_version,
        state: endpoint_state,
        addresses: places.map(|place| (place.network, place.addresses)).collect(),
        ingress: task.ingress,
        hostname: template::hostname(&subject),
        container: task.status.container,
    })
}

pub fn peer(state: &State, node: &Node) -> Option<Peer> {
    Some(Peer {
        id: node.id,
        number: node.number,
        address: node.data_path().filter(|_| node.has_site() || !state.has_sites())?,
        addresses: node.description.addresses.clone(),
        is_up: node.status.state != NodeState::Down && node.status.state != NodeState::Disconnected,
        ingress: node.ingress,
        tunnel_keys: node.description.tunnel_keys.clone(),
        path_mtu: node.description.path_mtu,
        site: node.site.clone(),
        is_apart: node.is_apart(state.encrypts_public()),
        public: node.public().filter(|_| state.has_far_nodes()),
        control: manager(node),
    })
}

/// Returns the address on which the node serves as a manager. `None` for workers.
pub fn manager(node: &Node) -> Option<SocketAddr> {
    node.description.control_address.filter(|_| node.membership.role == Role::Manager)
}
