//! Example clusters.

use std::collections::BTreeMap;
use std::net::{IpAddr, Ipv4Addr};
use std::sync::Arc;
use std::time::Duration;

use rswarm_api::{Wire, pb};
use rswarm_types::access::Rights;
use rswarm_types::cluster::Meta;
use rswarm_types::network::{Network, SubnetBlock};
use rswarm_types::node::{Node, NodeState};
use rswarm_types::payload::{Payload, PayloadKind, PayloadSpec, Version};
use rswarm_types::service::{Service, UpdateStatus};
use rswarm_types::spec::{
    Mount, NetworkAttachment, NetworkSpec, Role, STACK_LABEL, ServiceMode, ServiceSpec, UpdateConfig, UpdateOrder,
};
use rswarm_types::task::{Slot, Task};
use rswarm_types::task_state::{DesiredState, TaskState};
use rswarm_types::{Bytes, NanoCpus, NetworkId, NodeId, PayloadId, ServiceId, TaskId, TimestampMs};

use crate::mirror::{Mirror, NodeRow, NodeView, ServiceView, TaskRow};

pub const NOW: TimestampMs = TimestampMs(1_800_000_000_000);
const MIB: u64 = 1 << 20;
const GIB: u64 = 1 << 30;

/// Returns the cluster `production` as its admin `ops` sees it: m1 to m3, w1 to w3, and 14 services in five stacks.
///
/// `shop_web` is being updated to revision 14, and its fourth task waits for memory. `mail_relay.2` keeps failing its
/// health check, `search_query.4` is starting, and in [`load`] the disk of w3 is full.
pub fn cluster() -> Mirror {
    let mut mirror = empty();
    for name in ["m1", "m2", "m3", "w1", "w2", "w3"] {
        add_node(&mut mirror, name);
    }
    for (name, nodes) in [
        ("shop_web", "w1 w2 w3 w3 w1 w2"),
        ("shop_api", "m1 m2 m3 m3"),
        ("shop_worker", "m2 m3 w2 w3"),
        ("shop_cache", "m1"),
        ("shop_db", "w1"),
        ("search_index", "w1 w2 w3"),
        ("search_query", "w1 w1 w2 w3"),
        ("blog_app", "m1 m2 w2 w3 w1"),
        ("blog_db", "m3"),
        ("mail_queue", "m1"),
        ("mail_relay", "m2 m3"),
        ("monitor_grafana", "m1"),
        ("monitor_prometheus", "m2"),
        ("monitor_agent", "m1 m2 m3 w1 w2 w3"),
    ] {
        let nodes: Vec<NodeId> = nodes.split(' ').map(|name| mirror.node(name).unwrap().view.node.id).collect();
        add_service(&mut mirror, spec(name, nodes.len()), &nodes);
    }
    update_web(&mut mirror);
    edit_task(&mut mirror, "search_query.4", &|task| {
        (task.status.state, task.created, task.running_since) = (TaskState::Starting, ago(10), TimestampMs(0));
        task.status.at = task.created;
    });
    let failed = edit_task(&mut mirror, "mail_relay.2", &|task| {
        (task.status.state, task.desired, task.status.at) = (TaskState::Failed, DesiredState::Shutdown, ago(3));
        task.status.error = "unhealthy container: wget: can't connect to remote host: Connection refused".into();
        task.status.exit_code = Some(1);
        (task.created, task.running_since) = (ago(60), TimestampMs(0));
    });
    for minutes in 1..=3 {
        let mut earlier = failed.clone();
        (earlier.task.created, earlier.task.status.at) = (ago(minutes * 60 + 60), ago(minutes * 60 + 3));
        add_task(&mut mirror, earlier);
    }
    add_others(&mut mirror);
    finish(mirror)
}

/// Returns a healthy cluster with 5,000 tasks of 250 services in 25 stacks, on 100 nodes.
pub fn large() -> Mirror {
    let mut mirror = empty();
    for number in 1..=100 {
        add_node(&mut mirror, &format!("{}{number}", if number <= 3 { "m" } else { "w" }));
    }
    let all: Vec<NodeId> = mirror.nodes.keys().copied().collect();
    for number in 0..250 {
        let nodes: Vec<NodeId> = (0..20).map(|slot| all[(number * 20 + slot) % all.len()]).collect();
        add_service(&mut mirror, spec(&format!("team{}_app{}", number / 10, number % 10), nodes.len()), &nodes);
    }
    finish(mirror)
}

/// Returns two minutes of samples with a gap, and the latest values of the mirror's nodes and services.
pub fn load(mirror: &Mirror) -> pb::Load {
    let point = |step: u64| pb::LoadPoint {
        is_known: step != 3,
        cpus: 12.0 + (step % 4) as f32 / 4.0,
        memory: 40 * GIB + step * 16 * MIB,
        requests: 12_000 + step * 70,
        errors: step % 3,
        buckets: vec![8_000, 3_600, 380, 20],
    };
    let node = |row: &Arc<NodeRow>| pb::NodeLoad {
        node: row.view.node.id.to_pb(),
        cpus: 1.5,
        memory: 6 * GIB,
        disk_size: 80 * GIB,
        disk_free: if row.view.node.description.hostname == "w3" { 410 * MIB } else { 45 * GIB },
        data_dir: "/var/lib/rswarm".into(),
        ..Default::default()
    };
    let service = |id: &ServiceId| pb::ServiceLoad {
        service: id.to_pb(),
        point: Some(pb::LoadPoint { cpus: 0.5, memory: GIB, ..point(0) }),
        task_memory_max: 640 * MIB,
    };
    pb::Load {
        start: ago(120).0,
        step_ms: 10_000,
        points: (0..12).map(point).collect(),
        nodes: mirror.nodes.values().map(node).collect(),
        services: mirror.services.keys().map(service).collect(),
        bucket_limits_ms: vec![10, 50, 250],
        ..Default::default()
    }
}

fn ago(seconds: u64) -> TimestampMs {
    TimestampMs(NOW.0 - seconds * 1_000)
}

fn meta() -> Meta {
    Meta { version: 10, created_at: ago(8 * 86_400), updated_at: ago(86_400) }
}

fn labels(name: &str) -> BTreeMap<String, String> {
    name.split_once('_').map(|(stack, _)| (STACK_LABEL.to_owned(), stack.to_owned())).into_iter().collect()
}

/// Returns an id that no object has. Its first characters differ, too.
fn new_id(mirror: &Mirror) -> u128 {
    let counts = [mirror.nodes.len(), mirror.services.len(), mirror.tasks.len(), mirror.networks.len()];
    ((counts.iter().sum::<usize>() + mirror.payloads.len() + 1) as u128) << 112
}

fn empty() -> Mirror {
    let mut mirror = Mirror::default();
    Arc::make_mut(&mut mirror.cluster).name = "production".into();
    mirror.rights = Rights::admin();
    let (name, kind, grants) = ("ops".into(), "user".into(), vec!["admin".into()]);
    mirror.caller = pb::CallerView { name, kind, grants, has_logs: true, ..Default::default() };
    mirror
}

fn add_node(mirror: &mut Mirror, name: &str) {
    let is_manager = name.starts_with('m');
    let mut node = Node { id: NodeId(new_id(mirror)), meta: meta(), ..Default::default() };
    node.spec.role = if is_manager { Role::Manager } else { Role::Worker };
    (node.membership.role, node.membership.is_voter) = (node.spec.role, is_manager);
    (node.description.hostname, node.description.engine_version) = (name.into(), "1.0.0".into());
    (node.description.cpus, node.description.memory) = (NanoCpus(6_000_000_000), Bytes(12 * GIB));
    (node.status.state, node.status.since) = (NodeState::Ready, ago(86_400));
    node.status.address = Some(IpAddr::V4(Ipv4Addr::new(10, 1, 0, 11 + mirror.nodes.len() as u8)));
    let view = NodeView { node, is_leader: name == "m1", is_reachable: is_manager, ..Default::default() };
    let reserved_memory = Bytes(if is_manager { 5 * GIB } else { 11 * GIB });
    let row = NodeRow { view, reserved_cpus: NanoCpus(2_000_000_000), reserved_memory };
    mirror.nodes.insert(row.view.node.id, Arc::new(row));
}

fn spec(name: &str, tasks: usize) -> ServiceSpec {
    let mode =
        if name.ends_with("agent") { ServiceMode::Global } else { ServiceMode::Replicated { replicas: tasks as u64 } };
    let mut spec = ServiceSpec { name: name.into(), labels: labels(name), mode, ..Default::default() };
    let (stack, short) = name.split_once('_').unwrap();
    spec.task.container.image = format!("registry.example.org/{stack}/{short}:2.8.1");
    spec.task.resources.reserve_memory = Bytes(512 * MIB);
    if ["db", "index"].contains(&short) {
        let source = format!("{stack}_data");
        spec.task.container.mounts.push(Mount { source, target: "/data".into(), ..Default::default() });
    }
    spec
}

fn add_service(mirror: &mut Mirror, mut spec: ServiceSpec, nodes: &[NodeId]) {
    let network = add_network(mirror, &format!("{}_back", spec.labels[STACK_LABEL]));
    spec.task.networks.push(NetworkAttachment { target: network.to_string(), ..Default::default() });
    let short = Arc::new(ServiceSpec { name: spec.name.clone(), mode: spec.mode, ..Default::default() });
    let id = ServiceId(new_id(mirror));
    let service =
        Service { id, meta: meta(), spec: Arc::new(spec), spec_version: 13, revision: 13, ..Default::default() };
    mirror.services.insert(id, Arc::new(ServiceView { service, desired: nodes.len() as u64, ..Default::default() }));
    for (number, node) in (1..).zip(nodes.iter().copied()) {
        let slot = if short.mode.is_global() { Slot::Node(node) } else { Slot::Number(number) };
        let mut task =
            Task { meta: meta(), service: id, slot, node: Some(node), spec: short.clone(), ..Default::default() };
        (task.spec_version, task.desired, task.allocated) = (13, DesiredState::Running, true);
        (task.created, task.running_since) = (ago(86_400), ago(86_390));
        (task.status.state, task.status.at) = (TaskState::Running, task.running_since);
        add_task(mirror, TaskRow { name: task.short_name(), task, revision: 13 });
    }
}

fn add_network(mirror: &mut Mirror, name: &str) -> NetworkId {
    if let Some(network) = mirror.networks.values().find(|network| network.spec.name == name) {
        return network.id;
    }
    let (id, number) = (NetworkId(new_id(mirror)), mirror.networks.len());
    let subnet = format!("10.0.{number}.0/24").parse().unwrap();
    let blocks = vec![SubnetBlock { subnet, gateway: format!("10.0.{number}.1").parse().unwrap(), range: subnet }];
    let spec = NetworkSpec { name: name.into(), labels: labels(name), ..Default::default() };
    mirror.networks.insert(id, Arc::new(Network { id, meta: meta(), spec, blocks, ..Default::default() }));
    id
}

fn add_task(mirror: &mut Mirror, mut row: TaskRow) {
    row.task.id = TaskId(new_id(mirror));
    mirror.tasks.insert(row.task.id, Arc::new(row));
}

/// Changes the first task with a name, and returns it.
fn edit_task(mirror: &mut Mirror, name: &str, edit: &dyn Fn(&mut Task)) -> TaskRow {
    let row = Arc::make_mut(mirror.tasks.values_mut().find(|row| row.name == name).unwrap());
    edit(&mut row.task);
    row.clone()
}

fn update_web(mirror: &mut Mirror) {
    let id = mirror.service("shop_web").unwrap().service.id;
    let service = &mut Arc::make_mut(mirror.services.get_mut(&id).unwrap()).service;
    let spec = Arc::make_mut(&mut service.spec);
    spec.labels.insert("rswarm.domain".into(), "shop.example.org".into());
    spec.task.placement.constraints.push("node.role==worker".into());
    let delay = Duration::from_secs(20);
    spec.update = Some(UpdateConfig { order: UpdateOrder::StartFirst, delay, ..Default::default() });
    service.previous = Some(service.spec.clone());
    let spec = Arc::make_mut(&mut service.spec);
    spec.task.container.image = "registry.example.org/shop/web:2.9.0".into();
    spec.task.resources.reserve_memory = Bytes(2 * GIB);
    (service.spec_version, service.revision, service.meta.updated_at) = (14, 14, ago(160));
    service.update = Some(UpdateStatus { started: ago(160), started_at: ago(160), ..Default::default() });

    for (slot, seconds) in [(1, 160), (2, 122), (3, 86), (4, 47)] {
        let is_waiting = slot == 4;
        let mut new = edit_task(mirror, &format!("shop_web.{slot}"), &|old| {
            if !is_waiting {
                (old.desired, old.status.state) = (DesiredState::Shutdown, TaskState::Shutdown);
                old.status.at = ago(seconds - 20);
            }
        });
        let task = &mut new.task;
        (task.replaces, task.spec_version, task.desired) = (Some(task.id), 14, DesiredState::Running);
        (task.created, task.running_since) = (ago(seconds), ago(seconds - 18));
        (task.status.state, task.status.at) = (TaskState::Running, task.running_since);
        if is_waiting {
            (task.node, task.running_since) = (None, TimestampMs(0));
            (task.status.state, task.status.at) = (TaskState::Pending, task.created);
            task.status.error = "no suitable node (insufficient resources on 3 nodes)".into();
        }
        add_task(mirror, TaskRow { revision: 14, ..new });
    }
    Arc::make_mut(&mut mirror.troubles).troubles.push(pb::Finding {
        code: "task-unplaced".into(),
        object: "service shop_web".into(),
        check: "services".into(),
        is_fault: true,
        problem: "service shop_web: shop_web.4 waits for a node: insufficient resources on 3 nodes".into(),
        advice: "rswarm service ps --explain shop_web".into(),
        ..Default::default()
    });
}

/// Adds domains, a secret and a config.
fn add_others(mirror: &mut Mirror) {
    for (name, service, days) in [
        ("shop.example.org", "shop_web", 71),
        ("shop.example.org/api", "shop_api", 71),
        ("blog.example.org", "blog_app", 38),
        ("grafana.example.org", "monitor_grafana", 54),
    ] {
        Arc::make_mut(&mut mirror.domains).domains.push(pb::DomainView {
            name: name.into(),
            service: service.into(),
            certificate: "acme".into(),
            expires_at: NOW.0 + days * 86_400_000,
            ..Default::default()
        });
    }
    for (kind, name) in [(PayloadKind::Secret, "mail_password"), (PayloadKind::Config, "monitor_rules")] {
        let (id, spec) = (PayloadId(new_id(mirror)), PayloadSpec { kind, name: name.into(), labels: labels(name) });
        let versions = vec![Version { number: 3, made_at: ago(360), ..Default::default() }];
        mirror.payloads.insert(id, Arc::new(Payload { id, meta: meta(), spec, versions, ..Default::default() }));
    }
}

/// Counts the running tasks.
fn finish(mut mirror: Mirror) -> Mirror {
    for row in mirror.tasks.values().filter(|row| row.task.status.state == TaskState::Running) {
        Arc::make_mut(mirror.services.get_mut(&row.task.service).unwrap()).running += 1;
    }
    mirror.index_tasks();
    mirror
}
