use proptest::prelude::*;
use rswarm_types::command::{Body, NewPayload};
use rswarm_types::node::{NodeDescription, NodeState};
use rswarm_types::payload::{Content, PayloadKind, PayloadSpec};
use rswarm_types::spec::{Balance, FileRef, NetworkAttachment, NetworkSpec, OnUpdate, PortConfig, Role, ServiceSpec};
use rswarm_types::standalone::ContainerNetworks;
use rswarm_types::task::EndpointState;
use rswarm_types::{MemberId, NodeId, PayloadId, TaskId};

use super::catalog::tests::Workers;
use super::*;
use crate::harness::{Lab, global, join_network, replicated};
use crate::orchestrate::tests::random::{self, AGENT, NODES, WEB};

fn told(lab: &Lab, node: NodeId) -> Assignments {
    let snapshot = AppliedState { state: lab.state.clone(), ..AppliedState::default() };
    whole_orders(&snapshot, lab.node(node))
}

/// The steps of the random orchestration tests, and further changes that affect the desired state of nodes.
#[derive(Clone, Debug)]
enum Step {
    Known(random::Step),
    Publish(bool),
    Domain(bool),
    Join(Vec<&'static str>),
    /// Creates or removes a second service.
    Shop(bool),
    /// Sets the networks of a standalone container. The numbers are the ids of the container and of its node.
    Place(u128, u128, Vec<&'static str>),
    Describe(u128, u8),
    SetRole(u128, Role),
    Disconnect(u128),
    /// Adds or removes another node.
    Guest(bool),
    /// Creates, updates or removes a config.
    Config(u8),
    /// Sets whether a service uses the config, and how it is updated.
    Use(Option<OnUpdate>),
}

const SHOP: ServiceId = ServiceId(52);
const GUEST: NodeId = NodeId(9);
const CONFIG: PayloadId = PayloadId(61);

fn step() -> impl Strategy<Value = Step> {
    let node = || 2..2 + NODES;
    let networks = || prop_oneof![Just(vec![]), Just(vec!["front"]), Just(vec!["back"]), Just(vec!["back", "front"])];
    prop_oneof![
        20 => random::step().prop_map(Step::Known),
        1 => any::<bool>().prop_map(Step::Publish),
        1 => any::<bool>().prop_map(Step::Domain),
        1 => networks().prop_map(Step::Join),
        1 => any::<bool>().prop_map(Step::Shop),
        2 => (90..93u128, node(), networks()).prop_map(|(id, node, networks)| Step::Place(id, node, networks)),
        1 => (node(), 0..3u8).prop_map(|(node, last)| Step::Describe(node, last)),
        1 => (node(), any::<bool>()).prop_map(|(node, up)| Step::SetRole(node, if up { Role::Manager } else { Role::Worker })),
        1 => node().prop_map(Step::Disconnect),
        1 => any::<bool>().prop_map(Step::Guest),
        2 => (0..5u8).prop_map(Step::Config),
        1 => prop::option::of(prop_oneof![
            Just(OnUpdate::Restart),
            Just(OnUpdate::Exchange { signal: None }),
            Just(OnUpdate::Keep)
        ])
        .prop_map(Step::Use),
    ]
}

/// Returns whether a service or task still uses the config. The test may only remove an unused config, because it
/// reuses the id. A real cluster never reuses ids.
fn is_named(lab: &Lab) -> bool {
    let has_files = |spec: &ServiceSpec| !spec.task.container.files.is_empty();
    let previous = lab.state.service(WEB).and_then(|web| web.previous.as_ref());
    previous.is_some_and(|spec| has_files(spec)) || lab.state.tasks().any(|task| has_files(&task.spec))
}

fn config(content: Content) -> NewPayload {
    let spec = PayloadSpec { kind: PayloadKind::Config, name: "conf".into(), ..PayloadSpec::default() };
    NewPayload { id: CONFIG, spec, content }
}

fn published() -> Vec<PortConfig> {
    vec![PortConfig { target: 80, published: 8080, ..PortConfig::default() }]
}

fn take(lab: &mut Lab, step: Step) {
    let attachment = |name: &str| NetworkAttachment { target: name.into(), ..NetworkAttachment::default() };
    match step {
        Step::Known(step) => random::take(lab, step),
        Step::Publish(is_on) => {
            lab.update(WEB, |spec| spec.endpoint.ports = if is_on { published() } else { Vec::new() });
        }
        Step::Domain(is_on) => lab.update(WEB, |spec| {
            spec.labels = is_on.then(|| ("rswarm.domain".to_owned(), "web.test".to_owned())).into_iter().collect();
        }),
        Step::Join(names) => lab.update(WEB, |spec| spec.task.networks = names.into_iter().map(attachment).collect()),
        Step::Shop(true) if lab.state.service(SHOP).is_none() => {
            let mut spec = replicated("shop", 2);
            join_network(&mut spec, "back");
            lab.create(SHOP.0, spec);
        }
        // Ignore errors here and in the next step: the service may not exist, and the container may belong to another
        // node.
        Step::Shop(_) => drop(lab.run(Body::RemoveService { id: SHOP })),
        Step::Place(id, node, names) => {
            let networks = names.into_iter().map(attachment).collect();
            let place = ContainerNetworks { task: TaskId(id), node: NodeId(node), name: format!("box{id}"), networks };
            drop(lab.run(Body::SetPlace(Box::new(place))));
        }
        Step::Describe(node, last) => {
            let description = NodeDescription {
                control_address: (last > 0).then(|| ([10, 9, 0, last], 2377).into()),
                data_path_address: (last > 1).then(|| [10, 9, 0, last].into()),
                ..lab.node(NodeId(node)).description.clone()
            };
            let body = Body::DescribeNode { node: NodeId(node), description: Box::new(description) };
            lab.run(body).expect("a node may describe itself");
        }
        Step::SetRole(node, role) => {
            let member = MemberId(if role == Role::Manager { node as u64 } else { 0 });
            lab.run(Body::SetMembership { node: NodeId(node), role, member, is_voter: false })
                .expect("another manager is there");
        }
        Step::Disconnect(node) => lab.set_node_state(NodeId(node), NodeState::Disconnected),
        Step::Guest(true) if lab.state.node(GUEST).is_none() => drop(lab.join(GUEST.0)),
        Step::Guest(_) => drop(lab.run(Body::RemoveNode { node: GUEST, force: true })),
        Step::Config(byte) => {
            let content = Content { bytes: [byte].into(), is_template: false };
            // Ignore errors: the config may still be in use, or may have been removed.
            drop(match lab.state.payload(CONFIG).map(|config| config.meta.version) {
                None => lab.run(Body::CreatePayload(Box::new(config(content)))),
                Some(_) if byte == 0 && !is_named(lab) => lab.run(Body::RemovePayload { id: CONFIG }),
                Some(version) => {
                    let (labels, content) = (BTreeMap::new(), Some(content));
                    lab.run(Body::UpdatePayload { id: CONFIG, version, labels, content, is_deploy: false })
                }
            });
        }
        Step::Use(on_update) if lab.state.payload(CONFIG).is_some() => lab.update(WEB, |spec| {
            let file = |on_update| FileRef { on_update, ..FileRef::new(PayloadKind::Config, "conf") };
            spec.task.container.files = on_update.map(file).into_iter().collect();
        }),
        Step::Use(_) => {}
    }
}

proptest! {
    #![proptest_config(ProptestConfig { cases: 48, failure_persistence: None, ..ProptestConfig::default() })]

    #[test]
    fn the_catalog_gives_each_worker_the_result_of_a_whole_computation(steps in prop::collection::vec(step(), 1..150)) {
        let mut lab = Lab::new(NODES);
        let mut workers = Workers::new(&lab.state);
        lab.watcher = Some(Box::new(move |state, changed| workers.hear(state, changed)));
        for (id, name) in [(8, "front"), (9, "back")] {
            lab.network(id, NetworkSpec { name: name.into(), attachable: true, ..NetworkSpec::default() });
        }
        let mut web = replicated("web", 3);
        join_network(&mut web, "front");
        lab.create(WEB.0, web);
        lab.create(AGENT.0, global("agent"));
        for step in steps {
            take(&mut lab, step);
        }
    }
}

#[test]
fn a_node_learns_addresses_of_both_families_and_how_to_balance() {
    let mut lab = Lab::new(2);
    lab.network(9, NetworkSpec { name: "dual".into(), ipv6: true, ..NetworkSpec::default() });
    let mut spec = replicated("web", 2);
    join_network(&mut spec, "dual");
    spec.endpoint.balance = Balance { by_client: true, prefers_local: false, ignores_sites: false };
    spec.endpoint.ports =
        vec![PortConfig { target: 80, published: 8080, address: Some([127, 0, 0, 1].into()), ..Default::default() }];
    lab.create(50, spec);
    lab.settle();
    let told = told(&lab, NodeId(2));
    let both = |addresses: &rswarm_types::network::Addresses| addresses.v4.is_some() && addresses.v6.is_some();
    let network = told.networks.iter().find(|n| n.name == "dual").expect("its task is here");
    assert_eq!(network.blocks.iter().map(|b| b.gateway.is_ipv4()).collect::<Vec<_>>(), [true, false]);
    let service = told.services.iter().next().expect("it publishes a port");
    assert_eq!(service.balance, Balance { by_client: true, prefers_local: false, ignores_sites: false });
    assert_eq!(service.ports[0].address, Some([127, 0, 0, 1].into()));
    assert!(both(&service.vips[0].1) && both(&told.node.ingress));
    assert!(told.tasks.iter().all(|t| both(&t.attachments[0].addresses) && both(&t.ingress)));
    assert_eq!(told.endpoints.len(), 2);
    assert!(told.endpoints.iter().all(|e| both(&e.addresses[0].1) && both(&e.ingress)));
    // The endpoints remain while the tasks stop, so that open connections end properly.
    lab.run(Body::RemoveService { id: service.id }).expect("it is there");
    assert_eq!(self::told(&lab, NodeId(2)).endpoints.len(), 2);
}

#[test]
fn a_task_on_a_node_that_is_down_keeps_its_connections_until_it_is_told_to_stop() {
    let mut lab = Lab::new(2);
    let mut spec = global("web");
    spec.endpoint.ports = published();
    let web = lab.create(50, spec);
    lab.settle();
    let there = |lab: &Lab| {
        let endpoints = told(lab, NodeId(2)).endpoints;
        endpoints.iter().filter(|e| e.node == NodeId(3)).map(|e| e.state).collect::<Vec<_>>()
    };
    assert_eq!(there(&lab), [EndpointState::Ready]);
    lab.lose(NodeId(3));
    lab.settle();
    assert_eq!(there(&lab), [EndpointState::Starting]);
    lab.run(Body::RemoveService { id: web }).expect("it is there");
    lab.settle();
    assert_eq!(there(&lab), []);
}

#[test]
fn a_standalone_container_is_found_by_nodes_on_its_network_as_a_service_of_one_task() {
    let mut lab = Lab::new(3);
    lab.network(9, NetworkSpec { name: "back".into(), attachable: true, ..NetworkSpec::default() });
    let mut spec = replicated("web", 1);
    join_network(&mut spec, "back");
    let web = lab.create(50, spec);
    lab.settle();
    let node = lab.running(web)[0].node.expect("it runs");
    let own = [NodeId(2), NodeId(3)].into_iter().find(|n| *n != node).expect("two workers and more");
    let wanted = NetworkAttachment { target: "back".into(), aliases: vec!["db".into()], ..Default::default() };
    let place = ContainerNetworks { task: TaskId(77), node: own, name: "box".into(), networks: vec![wanted] };
    lab.run(Body::SetPlace(Box::new(place))).expect("the network is attachable");
    lab.settle();
    for at in [own, node] {
        let told = told(&lab, at);
        let named = told.services.iter().find(|s| s.name == "box").expect("it shares the network");
        assert_eq!(named.aliases[0].1, ["db"]);
        let endpoint = told.endpoints.iter().find(|e| e.task == TaskId(77)).expect("it is there");
        assert_eq!((endpoint.service, endpoint.node, endpoint.state), (named.id, own, EndpointState::Ready));
        assert_eq!(told.tasks.iter().any(|t| t.is_standalone()), at == own);
        assert!(told.networks.iter().any(|n| n.name == "back"));
    }
    let others = (1..=4).map(NodeId).filter(|n| ![own, node].contains(n) && lab.state.node(*n).is_some());
    for other in others {
        assert!(told(&lab, other).services.iter().all(|s| s.name != "box"), "{other}");
    }
}

#[test]
fn a_secret_goes_to_the_nodes_of_its_tasks_and_an_exchanged_one_is_always_the_latest() {
    let mut lab = Lab::new(3);
    let content = |text: &[u8]| Content { bytes: text.into(), is_template: false };
    lab.run(Body::CreatePayload(Box::new(config(content(b"one"))))).expect("it is new");
    let mut web = replicated("web", 1);
    let on_update = OnUpdate::Exchange { signal: Some(1) };
    web.task.container.files = vec![FileRef { on_update, ..FileRef::new(PayloadKind::Config, "conf") }];
    let web = lab.create(50, web);
    lab.settle();
    let task = lab.running(web)[0].id;
    let has = |lab: &Lab| -> Vec<(NodeId, Vec<u8>)> {
        let nodes: Vec<NodeId> = lab.state.nodes().map(|node| node.id).collect();
        let of = |node: NodeId| told(lab, node).payloads.iter().map(|p| (node, p.content.bytes.to_vec())).collect();
        nodes.into_iter().flat_map(|node| -> Vec<_> { of(node) }).collect()
    };
    let node = lab.state.task(task).expect("it runs").node.expect("somewhere");
    assert_eq!(has(&lab), [(node, b"one".to_vec())]);
    let version = lab.state.payload(CONFIG).expect("there").meta.version;
    let (labels, new) = (BTreeMap::new(), Some(content(b"two")));
    lab.run(Body::UpdatePayload { id: CONFIG, version, labels, content: new, is_deploy: false }).expect("it is there");
    lab.settle();
    assert_eq!(lab.running(web)[0].id, task, "no task is replaced");
    assert_eq!(has(&lab), [(node, b"two".to_vec())]);
}

#[test]
fn both_tasks_that_share_a_new_folder_may_create_it_and_a_later_one_may_not() {
    use rswarm_types::task::TaskStatus;
    use rswarm_types::task_state::TaskState;

    let (mut lab, mut spec, home) = (Lab::new(1), replicated("shop_web", 2), NodeId(2));
    spec.labels.insert(rswarm_types::spec::COMPOSE_LABEL.into(), home.to_string());
    let folder = rswarm_types::parse::parse_mount("type=bind,src=/srv/shop/data,dst=/data,bind-create-src=true");
    spec.task.container.mounts.push(folder.expect("it is valid"));
    let web = lab.create(50, spec);
    let may_create = |lab: &mut Lab| {
        while lab.pass() {}
        let tasks = told(lab, home).tasks;
        Vec::from_iter(tasks.iter().map(|task| task.spec.task.container.mounts[0].bind.create_source))
    };
    assert_eq!(may_create(&mut lab), [true, true]);

    lab.now += 1;
    let first = told(&lab, home).tasks.iter().next().expect("there are two").id;
    let statuses = vec![(first, TaskStatus { state: TaskState::Starting, ..TaskStatus::default() })];
    lab.run(Body::Report { node: home, epoch: lab.node(home).session_epoch, statuses }).expect("it is accepted");
    assert_eq!(may_create(&mut lab), [false, true]);

    lab.settle();
    lab.scale(web, 3);
    assert_eq!(may_create(&mut lab), [false; 3]);
}
