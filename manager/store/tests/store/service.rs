//! Tests for services: names, ports, versions, rollback and stacks.

use std::net::Ipv6Addr;
use std::sync::Arc;

use crate::common::{Cell, init_body, port, spec, spec_on};
use rswarm_store::{Changed, State};
use rswarm_types::command::{Answer, Body, Change, NetworkSpecWithId, StackChange, StackOutcome, StackService};
use rswarm_types::service::{Service, UpdateState, UpdateStatus};
use rswarm_types::spec::{
    ClusterSpec, EndpointMode, NetworkSpec, PortConfig, Protocol, PublishMode, ServiceMode, ServiceSpec,
};
use rswarm_types::{NetworkId, Refusal, ServiceId};

fn get(cell: &Cell, id: ServiceId) -> Service {
    cell.state.service(id).expect("it exists").as_ref().clone()
}

fn publishing(name: &str, ports: &[PortConfig]) -> ServiceSpec {
    let mut spec = spec(name);
    spec.endpoint.ports = ports.to_vec();
    spec
}

fn scaling(cell: &mut Cell, settings: &str) -> ServiceId {
    let autoscale = rswarm_types::parse::parse_autoscale(settings).expect("valid");
    cell.service(50, ServiceSpec { autoscale, mode: ServiceMode::Replicated { replicas: 1 }, ..spec("web") })
}

/// Returns the number of tasks after the change.
fn scale(cell: &mut Cell, service: ServiceId, version: u64, from: u64, to: u64) -> u64 {
    cell.reconcile(vec![Change::Scale { service, version, from, to, reason: "load".into() }]);
    get(cell, service).spec.autoscaled().expect("it scales").1
}

#[test]
fn autoscaling_changes_only_the_number_and_updates_and_rollbacks_keep_it() {
    let mut cell = Cell::new();
    let web = scaling(&mut cell, "min=2,max=9,cpu=70");
    cell.update(web, |spec| spec.task.container.image = "nginx:2".into()).expect("accepted");
    let before = get(&cell, web);
    let version = before.meta.version;
    for (version, from, to) in [(version - 1, 2, 5), (version, 3, 5), (version, 2, 10), (version, 2, 1)] {
        assert_eq!(scale(&mut cell, web, version, from, to), 2, "outdated, or out of range");
    }
    for _ in 0..6 {
        assert_eq!((scale(&mut cell, web, version, 2, 7), scale(&mut cell, web, version, 7, 2)), (7, 2));
    }
    assert_eq!(scale(&mut cell, web, version, 2, 7), 7);
    let after = get(&cell, web);
    assert_eq!((after.scalings.len(), after.scalings[9].to), (10, 7));
    assert_eq!(Service { spec: Arc::clone(&before.spec), scalings: Vec::new(), ..after }, before);

    cell.update(web, |spec| spec.mode = ServiceMode::Replicated { replicas: 1 }).expect("accepted");
    cell.rollback(web).expect("accepted");
    let back = get(&cell, web).spec;
    assert_eq!(back.mode, ServiceMode::Replicated { replicas: 7 });
    assert_ne!(back.task.container.image, "nginx:2");
}

#[test]
fn a_sleeping_service_wakes_once_and_for_a_new_version() {
    let mut cell = Cell::new();
    let web = scaling(&mut cell, "min=0,max=3,idle=1m");
    let version = get(&cell, web).meta.version;
    assert_eq!(scale(&mut cell, web, version, 1, 0), 0);
    let wake = get(&cell, web).wake().expect("it sleeps");
    cell.reconcile(vec![wake.clone(), wake]);
    assert_eq!((get(&cell, web).wake(), get(&cell, web).scalings.len()), (None, 2));
    assert_eq!(scale(&mut cell, web, version, 1, 0), 0);
    cell.update(web, |spec| drop(spec.labels.insert("a".into(), "b".into()))).expect("accepted");
    assert!(get(&cell, web).spec.is_asleep());
    cell.update(web, |spec| spec.task.force_update += 1).expect("accepted");
    assert!(!get(&cell, web).spec.is_asleep());
}

#[test]
fn a_port_clash_names_the_service_and_what_to_do() {
    let mut cell = Cell::new();
    let web = cell.service(50, publishing("web", &[port(80, 8080)]));
    let text = cell.create(51, publishing("api", &[port(8000, 8080)])).expect_err("refused").to_string();
    assert_eq!(
        text,
        format!(
            "port 8080/tcp is already published by service \"web\" ({})\n       \
             publish another port, or remove it: rswarm service update --publish-rm 80 web",
            web.short()
        )
    );
}

#[test]
fn a_service_keeps_the_spelling_of_the_architecture_in_its_templates() {
    for (level, expected) in [(2, false), (3, true)] {
        let mut cell = Cell { state: State::empty(), at: 1_000, changed: Changed::default() };
        let mut init = init_body(ClusterSpec::default());
        if let Body::Init { cluster, .. } = &mut init {
            cluster.feature_level = level;
        }
        cell.run(init).expect("a first entry");
        let web = cell.service(50, ServiceSpec { shows_uname: !expected, ..spec("web") });
        assert_eq!(get(&cell, web).spec.shows_uname, expected, "level {level}");
        cell.update(web, |spec| {
            spec.task.container.image = "nginx:2".into();
            spec.shows_uname = !expected;
        })
        .expect("accepted");
        assert_eq!(get(&cell, web).spec.shows_uname, expected, "level {level}");
    }
}

#[test]
fn ingress_clashes_with_both_modes_and_host_only_with_ingress() {
    let host = PortConfig { mode: PublishMode::Host, ..port(80, 8080) };
    let local = PortConfig { address: Some([127, 0, 0, 1].into()), ..port(80, 8080) };
    for (first, second, accepted) in [
        (port(80, 8080), port(80, 8080), false),
        (port(80, 8080), host, false),
        (host, port(80, 8080), false),
        (host, host, true),
        (port(80, 8080), PortConfig { protocol: Protocol::Udp, ..port(80, 8080) }, true),
        (local, local, false),
        (local, port(80, 8080), false),
        (port(80, 8080), local, false),
        (local, PortConfig { address: Some([10, 0, 0, 1].into()), ..local }, true),
        (local, PortConfig { address: Some(Ipv6Addr::LOCALHOST.into()), ..local }, true),
        (local, PortConfig { mode: PublishMode::Host, ..local }, false),
        (local, PortConfig { protocol: Protocol::Sctp, ..local }, true),
    ] {
        let mut cell = Cell::new();
        cell.service(50, publishing("a", &[first]));
        assert_eq!(cell.create(51, publishing("b", &[second])).is_ok(), accepted, "{first:?} {second:?}");
    }
}

#[test]
fn ports_without_a_number_get_the_lowest_free_and_keep_it() {
    let mut cell = Cell::new();
    let a = cell.service(50, publishing("a", &[port(80, 0), port(81, 30_001)]));
    let b = cell.service(51, publishing("b", &[port(80, 0)]));
    let numbers = |service: Service| service.ports.iter().map(|p| p.published).collect::<Vec<_>>();
    assert_eq!(numbers(get(&cell, a)), [30_000, 30_001]);
    assert_eq!(numbers(get(&cell, b)), [30_002]);
    cell.run(Body::RemoveService { id: a }).expect("it exists");
    cell.update(b, |spec| spec.endpoint.ports.push(port(90, 0))).expect("accepted");
    assert_eq!(numbers(get(&cell, b)), [30_002, 30_000], "kept, and the lowest free for the new one");
}

#[test]
fn a_port_on_one_address_keeps_its_chosen_number_and_names_the_address_in_a_clash() {
    let mut cell = Cell::new();
    let local = PortConfig { address: Some([127, 0, 0, 1].into()), ..port(80, 0) };
    let a = cell.service(50, publishing("a", &[local]));
    let b = cell.service(51, publishing("b", &[port(80, 0), PortConfig { protocol: Protocol::Sctp, ..port(80, 0) }]));
    let numbers = |service: Service| service.ports.iter().map(|p| p.published).collect::<Vec<_>>();
    assert_eq!((numbers(get(&cell, a)), numbers(get(&cell, b))), (vec![30_000], vec![30_001, 30_000]));
    cell.update(a, |spec| spec.task.container.image = "nginx:2".into()).expect("accepted");
    assert_eq!(numbers(get(&cell, a)), [30_000]);
    let text = cell.create(52, publishing("c", &[PortConfig { published: 30_001, ..local }])).expect_err("refused");
    let expected = format!("port 30001/tcp on 127.0.0.1 is already published by service \"b\" ({})", b.short());
    assert!(text.to_string().starts_with(&expected), "{text}");

    let both = [127, 128].map(|n| PortConfig { address: Some([n, 0, 0, 1].into()), ..port(80, 9000) });
    cell.service(53, publishing("d", &both));
    let twice = publishing("e", &[port(80, 9001), PortConfig { published: 9001, ..local }]);
    let text = cell.create(54, twice).expect_err("refused").to_string();
    assert!(text.contains("port 9001/tcp is published twice"), "{text}");
}

#[test]
fn a_name_and_a_port_are_free_as_soon_as_the_service_is_removed() {
    let mut cell = Cell::new();
    let web = cell.service(50, publishing("web", &[port(80, 8080)]));
    let text = cell.create(51, spec("web")).expect_err("refused").to_string();
    assert_eq!(text, format!("service name \"web\" is already in use by service {}", web.short()));
    cell.run(Body::RemoveService { id: web }).expect("it exists");
    cell.service(51, publishing("web", &[port(80, 8080)]));
    assert_eq!(cell.state.find_service("web").map(|s| s.id), Ok(ServiceId(51)));
    let text = cell.refused(Body::RemoveService { id: web });
    assert_eq!(text, format!("service \"{web}\" not found"));
}

#[test]
fn a_stale_update_is_refused_with_both_versions() {
    let mut cell = Cell::new();
    let web = cell.service(50, spec("web"));
    let version = get(&cell, web).meta.version;
    cell.update(web, |spec| spec.mode = ServiceMode::Replicated { replicas: 3 }).expect("accepted");
    let body = Body::UpdateService {
        id: web,
        version,
        spec: Arc::new(spec("web")),
        auth: None,
        rollback: false,
        revision: 0,
        accept_data: Vec::new(),
    };
    match cell.run(body) {
        Err(Refusal::Stale { at, from, .. }) => assert!(at > from && from == version),
        other => panic!("{other:?}"),
    }
}

#[test]
fn only_changes_to_the_task_spec_raise_the_spec_version() {
    type Edit = fn(&mut ServiceSpec);
    let cases: [(&str, Edit, bool); 9] = [
        ("balance", |s| s.endpoint.balance.by_client = true, false),
        ("labels", |s| drop(s.labels.insert("a".into(), "b".into())), false),
        ("replicas", |s| s.mode = ServiceMode::Replicated { replicas: 9 }, false),
        ("update config", |s| s.update = Some(Default::default()), false),
        ("constraints", |s| s.task.placement.constraints.push("node.role == worker".into()), false),
        ("image", |s| s.task.container.image = "nginx:2".into(), true),
        ("limits", |s| s.task.resources.limit_pids = 7, true),
        ("force", |s| s.task.force_update += 1, true),
        ("ports", |s| s.endpoint.ports.push(port(80, 8080)), true),
    ];
    for (what, edit, moves) in cases {
        let mut cell = Cell::new();
        let web = cell.service(50, spec("web"));
        cell.pending(100, web, 1);
        let before = get(&cell, web);
        cell.update(web, edit).expect("accepted");
        let after = get(&cell, web);
        assert!(after.meta.version > before.meta.version, "{what}");
        assert_eq!(after.spec_version > before.spec_version, moves, "{what}");
        assert_eq!(after.update.map(|u| u.state), moves.then_some(UpdateState::Updating), "{what}");
    }
}

#[test]
fn an_equal_spec_changes_nothing_but_the_version() {
    let mut cell = Cell::new();
    cell.network(10, "net");
    let web = cell.service(50, spec_on("web", &["net"]));
    let before = get(&cell, web);
    cell.update(web, |spec| spec.task.networks[0].target = "net".into()).expect("accepted");
    let mut after = get(&cell, web);
    assert!(after.meta.version > before.meta.version, "who has read it before is told");
    assert!(std::mem::take(&mut after.is_unchanged));
    after.meta = before.meta;
    assert_eq!(after, before);
}

#[test]
fn rollback_goes_one_revision_back_and_fails_if_there_is_none() {
    let mut cell = Cell::new();
    let web = cell.service(50, spec("web"));
    let text = cell.rollback(web).expect_err("refused").to_string();
    assert_eq!(text, "service \"web\" does not have a previous spec to roll back to");
    cell.pending(100, web, 1);
    cell.update(web, |spec| spec.task.container.image = "nginx:2".into()).expect("accepted");
    cell.rollback(web).expect("there is one");
    let service = get(&cell, web);
    assert_eq!(service.spec.task.container.image, "nginx:1.27");
    assert_eq!(service.update.map(|u| u.state), Some(UpdateState::RollbackStarted));
    cell.rollback(web).expect("it goes forth again");
    assert_eq!(get(&cell, web).spec.task.container.image, "nginx:2");
}

#[test]
fn names_and_modes_never_change() {
    let mut cell = Cell::new();
    let web = cell.service(50, spec("web"));
    let text = cell.update(web, |spec| spec.name = "www".into()).expect_err("refused").to_string();
    assert!(text.contains("can't be renamed"), "{text}");
    let text = cell.update(web, |spec| spec.mode = ServiceMode::Global).expect_err("refused").to_string();
    assert!(text.contains("can't change between replicated and global"), "{text}");
}

#[test]
fn vips_of_networks_that_stay_are_kept() {
    let mut cell = Cell::new();
    for (id, name) in [(10, "a"), (11, "b"), (12, "c")] {
        cell.network(id, name);
    }
    let web = cell.service(50, spec_on("web", &["a", "b"]));
    let before = get(&cell, web).vips;
    cell.update(web, |spec| spec.task.networks = spec_on("web", &["c", "b"]).task.networks).expect("accepted");
    let after = get(&cell, web).vips;
    assert_eq!(after[1], before[1]);
    assert_eq!(after[0].network, NetworkId(12));
    assert_eq!(cell.state.addresses(NetworkId(10)).count(), 1, "only the gateway is left");
    cell.update(web, |spec| spec.endpoint.mode = EndpointMode::DnsRr).expect("accepted");
    assert!(get(&cell, web).vips.is_empty());
}

#[test]
fn a_paused_update_goes_on_with_the_next_update_even_of_an_equal_spec() {
    let mut cell = Cell::new();
    let web = cell.service(50, spec("web"));
    cell.pending(100, web, 1);
    cell.update(web, |spec| spec.task.container.image = "nginx:2".into()).expect("accepted");
    let version = get(&cell, web).meta.version;
    let paused =
        UpdateStatus { state: UpdateState::Paused, message: "a task failed".into(), ..UpdateStatus::default() };
    cell.reconcile(vec![Change::SetUpdateStatus { service: web, version: version - 1, status: paused.clone() }]);
    assert_eq!(get(&cell, web).update.map(|u| u.state), Some(UpdateState::Updating), "stale: dropped");
    cell.reconcile(vec![Change::SetUpdateStatus { service: web, version, status: paused }]);
    assert_eq!(get(&cell, web).update.map(|u| u.state), Some(UpdateState::Paused));
    assert_eq!(get(&cell, web).meta.version, version, "progress is not a version");
    cell.update(web, |_| ()).expect("accepted");
    assert_eq!(get(&cell, web).update.map(|u| u.state), Some(UpdateState::Updating));
}

fn stack(services: &[(u128, ServiceSpec)], prune: bool) -> Body {
    let label = |mut spec: ServiceSpec| {
        spec.labels.insert("com.docker.stack.namespace".into(), "shop".into());
        Arc::new(spec)
    };
    let mut network = NetworkSpec { name: "shop_default".into(), ..NetworkSpec::default() };
    network.labels.insert("com.docker.stack.namespace".into(), "shop".into());
    Body::DeployStack(Box::new(StackChange {
        volumes: vec![],
        payloads: vec![],
        name: "shop".into(),
        basis: String::new(),
        rolls_back_on_failure: false,
        networks: vec![NetworkSpecWithId { id: NetworkId(30), spec: network }],
        services: services
            .iter()
            .map(|(id, s)| StackService { id: ServiceId(*id), spec: label(s.clone()), auth: Default::default() })
            .collect(),
        prune,
        source: None,
        ..Default::default()
    }))
}

#[test]
fn a_deploy_is_refused_if_its_stack_has_changed_since_the_plan_but_not_if_only_tasks_have() {
    let based = |basis: &str, id| {
        let Body::DeployStack(mut change) = stack(&[(id, spec(&format!("shop_{id}")))], false) else { unreachable!() };
        change.basis = basis.to_owned();
        Body::DeployStack(change)
    };
    let mut cell = Cell::new();
    let empty = cell.state.stack_basis("shop");
    cell.run(based(&empty, 60)).expect("the stack is still empty");
    assert!(cell.refused(based(&empty, 61)).contains("has changed since this plan was made"));

    let basis = cell.state.stack_basis("shop");
    let (web, node) = (ServiceId(60), cell.worker(9));
    cell.assigned(100, web, 1, node);
    cell.service(70, spec("other"));
    let (version, status) = (get(&cell, web).meta.version, UpdateStatus::default());
    cell.reconcile(vec![Change::SetUpdateStatus { service: web, version, status }]);
    cell.run(based(&basis, 61)).expect("only tasks and other services have changed");

    let basis = cell.state.stack_basis("shop");
    cell.update(web, |spec| spec.mode = ServiceMode::Replicated { replicas: 5 }).expect("scaled");
    assert!(cell.refused(based(&basis, 62)).contains("has changed since this plan was made"));
}

#[test]
fn a_stack_is_deployed_whole_updated_by_name_and_pruned() {
    let mut cell = Cell::new();
    let web = spec_on("shop_web", &["shop_default"]);
    let redis = spec_on("shop_redis", &["shop_default"]);
    let answer = cell.run(stack(&[(60, web.clone()), (61, redis)], false));
    let Ok(Answer::Stack(outcomes)) = answer else { panic!("{answer:?}") };
    assert_eq!(outcomes.len(), 3);
    assert!(matches!(&outcomes[0], StackOutcome::NetworkCreated { name, .. } if name == "shop_default"));

    let before = get(&cell, ServiceId(60));
    let answer = cell.run(stack(&[(70, web)], true));
    let Ok(Answer::Stack(outcomes)) = answer else { panic!("{answer:?}") };
    assert_eq!(
        outcomes,
        [
            StackOutcome::ServiceRemoved { name: "shop_redis".into(), id: ServiceId(61) },
            StackOutcome::ServiceUpdated { name: "shop_web".into(), id: ServiceId(60), changed: false },
        ]
    );
    assert_eq!(get(&cell, ServiceId(60)), before);

    let answer = cell.run(Body::RemoveStack { name: "shop".into() });
    let Ok(Answer::Stack(outcomes)) = answer else { panic!("{answer:?}") };
    assert_eq!(outcomes.len(), 2);
    let text = cell.refused(Body::RemoveStack { name: "shop".into() });
    assert_eq!(text, "stack \"shop\" not found");
}

#[test]
fn two_deploys_of_a_new_stack_at_once_share_its_network() {
    let mut cell = Cell::new();
    for (network, service) in [(30, 60), (31, 61)] {
        let target = NetworkId(network).to_string();
        let body = stack(&[(service, spec_on(&format!("shop_{service}"), &[&target]))], false);
        let Body::DeployStack(mut change) = body else { panic!("{body:?}") };
        change.networks[0].id = NetworkId(network);
        cell.run(Body::DeployStack(change)).expect("accepted");
    }
    assert_eq!(get(&cell, ServiceId(61)).spec.task.networks, get(&cell, ServiceId(60)).spec.task.networks);
}

#[test]
fn a_stack_that_fails_in_its_last_part_leaves_nothing() {
    let mut cell = Cell::new();
    cell.service(50, publishing("other", &[port(80, 8080)]));
    let before: Vec<_> = cell.state.records().collect();
    let bad = publishing("shop_web", &[port(80, 8080)]);
    let text = cell.refused(stack(&[(60, spec("shop_db")), (61, bad)], false));
    assert!(text.contains("service \"other\""), "{text}");
    let after: Vec<_> = cell.state.records().collect();
    assert_eq!(before[..before.len() - 1], after[..after.len() - 1], "only the cursor moved");
    let text = cell.refused(stack(&[(60, spec("other"))], false));
    assert!(text.contains("not of stack \"shop\""), "{text}");
}

#[test]
fn services_of_a_stack_swap_ports_in_one_deploy() {
    let mut cell = Cell::new();
    let two = |a, b| [(60, publishing("shop_a", &[port(80, a)])), (61, publishing("shop_b", &[port(80, b)]))];
    cell.run(stack(&two(8080, 9090), false)).expect("free");
    cell.run(stack(&two(9090, 8080), false)).expect("swapped");
    assert_eq!(get(&cell, ServiceId(60)).ports[0].published, 9090);
}

#[test]
fn a_stack_is_not_removed_while_others_use_one_of_its_networks() {
    let mut cell = Cell::new();
    cell.run(stack(&[(60, spec_on("shop_web", &["shop_default"]))], false)).expect("accepted");
    cell.service(50, spec_on("guest", &["shop_default"]));
    let text = cell.refused(Body::RemoveStack { name: "shop".into() });
    assert!(text.contains("\"shop_default\" is in use by service \"guest\""), "{text}");
    assert!(!get(&cell, ServiceId(60)).removing);
}

#[test]
fn services_are_found_by_id_name_and_prefix() {
    let mut cell = Cell::new();
    let base = 36u128.pow(24) * 7;
    cell.service(base, spec("web"));
    cell.service(base + 1, spec("api"));
    let id = ServiceId(base);
    assert_eq!(cell.state.find_service(&id.to_string()).map(|s| s.id), Ok(id));
    assert_eq!(cell.state.find_service("web").map(|s| s.id), Ok(id));
    let text = cell.state.find_service("7").expect_err("two match").to_string();
    assert!(text.starts_with("service \"7\" is ambiguous: 2 match (") && text.contains("api"), "{text}");
    cell.run(Body::RemoveService { id: ServiceId(base + 1) }).expect("it exists");
    assert_eq!(cell.state.find_service("7").map(|s| s.id), Ok(id));
    for text in ["", "8", "nobody", "ZZ", "zzzzzzzzzzzzzzzzzzzzzzzzzz"] {
        assert_eq!(cell.state.find_service(text), Err(Refusal::not_found("service", text)));
    }
}
