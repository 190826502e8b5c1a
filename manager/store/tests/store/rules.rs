//! The rules for deployers, tested through `apply`. The rules for single settings have their tests in `types`.

use std::collections::BTreeMap;
use std::sync::Arc;

use crate::common::{Cell, port, spec, spec_on};
use rswarm_store::rules;
use rswarm_types::access::allowance::Allowed;
use rswarm_types::access::audit::{Author, AuthorKind, Note};
use rswarm_types::access::{AccessChange, Holder, Token};
use rswarm_types::command::{Answer, Body, NetworkSpecWithId, NewPayload, StackChange, StackService};
use rswarm_types::edge::domain;
use rswarm_types::follow::AUTO_UPDATE_LABEL;
use rswarm_types::history::StackRollback;
use rswarm_types::payload::{Content, PayloadKind, PayloadSpec};
use rswarm_types::service::RegistryAuth;
use rswarm_types::spec::{
    ClusterSpec, FailureAction, FileRef, Healthcheck, Mount, MountKind, NetworkSpec, STACK_LABEL, ServiceMode,
    ServiceSpec, UpdateConfig,
};
use rswarm_types::task_state::TaskState;
use rswarm_types::volume::HeldVolume;
use rswarm_types::volume::{BackupSettings, BackupTarget, DrainPolicy, Hook, VolumeChange, VolumePolicy};
use rswarm_types::{GroupId, NetworkId, PayloadId, Refusal, ServiceId, TimestampMs, TokenId};

const DEPLOYER: TokenId = TokenId(1);
const WEB: ServiceId = ServiceId(50);

/// A cluster with a token for the deployers of the stack `shop`.
fn cluster() -> Cell {
    with_token(Cell::new())
}

fn with_token(mut cell: Cell) -> Cell {
    add_token(&mut cell, 1, "deployer:shop");
    cell
}

fn add_token(cell: &mut Cell, number: u8, grant: &str) -> TokenId {
    let token = Token {
        id: TokenId(number.into()),
        name: format!("token{number}"),
        hash: [number; 32],
        holder: Holder::Itself(vec![grant.parse().expect("a valid grant")]),
        created_by: "root".into(),
        created_at: TimestampMs(1),
        expires_at: TimestampMs(0),
    };
    cell.run(Body::Access(Box::new(AccessChange::CreateToken(token)))).expect("the token is new");
    TokenId(number.into())
}

fn allow(cell: &mut Cell, kind: &str, value: &str) {
    let add = vec![Allowed::parse(kind, value).expect("a valid allowance")];
    let change = AccessChange::Allow { stack: "shop".into(), add, remove: Vec::new() };
    cell.run(Body::Access(Box::new(change))).expect("an admin may allow it");
}

fn run_as(cell: &mut Cell, token: TokenId, body: Body) -> Result<Answer, Refusal> {
    cell.at += 1;
    let mut command = cell.command(body);
    let author = Author { kind: AuthorKind::Token, name: "ci".into(), token: Some(token), ..Author::default() };
    command.author = Some(Arc::new(author));
    cell.run_command(&command, [0; 32])
}

#[track_caller]
fn passes(cell: &mut Cell, body: Body) {
    run_as(cell, DEPLOYER, body).expect("the deployer may do this");
}

#[track_caller]
fn denied(cell: &mut Cell, body: Body, part: &str) {
    match run_as(cell, DEPLOYER, body) {
        Err(Refusal::Denied(text)) => assert!(text.contains(part), "{text}"),
        other => panic!("{other:?}"),
    }
}

fn label(stack: &str) -> BTreeMap<String, String> {
    [(STACK_LABEL.to_owned(), stack.to_owned())].into()
}

fn pinned(name: &str) -> String {
    format!("{name}@sha256:{}", "a".repeat(64))
}

/// Returns the service `shop_web` with a change.
fn web(change: impl FnOnce(&mut ServiceSpec)) -> ServiceSpec {
    let mut spec = ServiceSpec { labels: label("shop"), ..spec("shop_web") };
    spec.task.container.image = pinned("nginx:1.27");
    change(&mut spec);
    spec
}

fn on(network: &str) -> ServiceSpec {
    web(|spec| spec.task.networks = spec_on("", &[network]).task.networks)
}

fn with_domain(text: &str) -> ServiceSpec {
    web(|spec| domain::add(&mut spec.labels, text))
}

fn bind_root(spec: &mut ServiceSpec) {
    spec.task.container.mounts.push(Mount { kind: MountKind::Bind, ..volume("/") });
}

fn volume(name: &str) -> Mount {
    Mount { source: name.into(), target: "/data".into(), ..Mount::default() }
}

fn create(spec: ServiceSpec) -> Body {
    Body::CreateService { id: WEB, spec: Arc::new(spec), auth: RegistryAuth::default() }
}

/// Returns a deploy of the stack `shop` with one service.
fn stack(spec: ServiceSpec) -> StackChange {
    let services = vec![StackService { id: WEB, spec: Arc::new(spec), auth: RegistryAuth::default() }];
    StackChange { name: "shop".into(), services, ..StackChange::default() }
}

fn deploy(change: StackChange) -> Body {
    Body::DeployStack(Box::new(change))
}

/// Returns an update of `shop_web`; `None` = a rollback.
fn update(cell: &Cell, spec: Option<ServiceSpec>) -> Body {
    let (version, rollback) = (cell.state.service(WEB).expect("the service exists").meta.version, spec.is_none());
    Body::UpdateService {
        id: WEB,
        version,
        spec: Arc::new(spec.unwrap_or_default()),
        auth: None,
        rollback,
        revision: 0,
        accept_data: Vec::new(),
    }
}

fn payload(id: u128, kind: PayloadKind, name: &str, stack: &str, content: &str) -> NewPayload {
    let spec = PayloadSpec { kind, name: name.into(), labels: label(stack) };
    NewPayload { id: PayloadId(id), spec, content: Content { bytes: content.as_bytes().into(), is_template: false } }
}

fn secret(id: u128, name: &str, stack: &str) -> Body {
    Body::CreatePayload(Box::new(payload(id, PayloadKind::Secret, name, stack, "one")))
}

fn network(name: &str) -> NetworkSpec {
    NetworkSpec { name: name.into(), labels: label("shop"), ..NetworkSpec::default() }
}

#[test]
fn an_ordinary_stack_can_be_deployed_again_changed_rolled_back_and_removed() {
    let mut cell = cluster();
    let worker = cell.worker(2);
    let file = |cell: &Cell, content: &str, image: &str| {
        let mut spec = on("shop_default");
        spec.task.networks[0].aliases = vec!["web".into()];
        spec.endpoint.ports = vec![port(80, 0)];
        let container = &mut spec.task.container;
        (container.image, container.labels) = (pinned(image), label("shop"));
        container.mounts = vec![volume("shop_data")];
        container.files =
            vec![FileRef::new(PayloadKind::Secret, "shop_key"), FileRef::new(PayloadKind::Config, "shop_site")];
        container.healthcheck = Some(Healthcheck { test: vec!["CMD".into(), "true".into()], ..Healthcheck::default() });
        rules::prepare(&cell.state, "shop", &mut spec);
        let networks = vec![NetworkSpecWithId { id: NetworkId(20), spec: network("shop_default") }];
        let payloads = vec![
            payload(30, PayloadKind::Secret, "shop_key", "shop", content),
            payload(31, PayloadKind::Config, "shop_site", "shop", "site"),
        ];
        deploy(StackChange { networks, payloads, prune: true, ..stack(spec) })
    };
    let body = file(&cell, "one", "nginx:1");
    passes(&mut cell, body.clone());
    let task = cell.assigned(60, WEB, 1, worker);
    let version = cell.state.service(WEB).unwrap().meta.version;
    passes(&mut cell, body);
    assert_eq!(cell.state.service(WEB).unwrap().meta.version, version);
    assert_eq!(rules::check_enter(&cell.state, cell.task(task)), Ok(()));
    assert_eq!(rules::stack_of_volume(&cell.state, "shop_data"), Some("shop"));
    assert_eq!(rules::stack_of_volume(&cell.state, "shopping_data"), None);

    let body = file(&cell, "two", "nginx:2");
    passes(&mut cell, body);
    let body = update(&cell, None);
    passes(&mut cell, body);
    passes(&mut cell, Body::RemoveStack { name: "shop".into() });
    assert_eq!(rules::locked(&cell.state, "shop"), Vec::<String>::new());
}

#[test]
fn a_token_needs_the_role_for_the_stack() {
    let mut cell = cluster();
    for (number, grant) in [(2, "viewer"), (3, "deployer:blog")] {
        let token = add_token(&mut cell, number, grant);
        assert!(matches!(run_as(&mut cell, token, create(web(|_| {}))), Err(Refusal::Denied(_))), "{grant}");
    }
    let admin = add_token(&mut cell, 4, "admin");
    let sign_out = |id| Body::Access(Box::new(AccessChange::RemoveToken { id }));
    denied(&mut cell, sign_out(admin), "the role admin");
    let worker = cell.worker(2);
    denied(&mut cell, Body::RemoveNode { node: worker, force: true }, "the role admin");
    run_as(&mut cell, admin, create(web(bind_root))).unwrap();
    run_as(&mut cell, admin, sign_out(DEPLOYER)).unwrap();
    denied(&mut cell, Body::RemoveService { id: WEB }, "revoked");
    let note = Body::Note(Box::<Note>::default());
    assert_eq!(rules::check(&cell.state, &cell.state, DEPLOYER, TimestampMs(0), &note), Ok(()));
}

#[test]
fn an_object_needs_the_label_and_the_prefix_and_cannot_change_its_stack() {
    let mut cell = cluster();
    denied(&mut cell, create(web(|spec| spec.name = "web".into())), "outside stacks");
    denied(&mut cell, create(web(|spec| spec.labels.clear())), "outside stacks");
    let of_blog = ServiceSpec { name: "blog_web".into(), labels: label("blog"), ..web(|_| {}) };
    denied(&mut cell, deploy(stack(of_blog)), "starts with shop_");
    cell.run(create(web(|spec| spec.labels.clear()))).unwrap();
    let body = update(&cell, Some(web(|_| {})));
    denied(&mut cell, body.clone(), "outside stacks");
    cell.run(body).unwrap();
    for spec in [Some(web(|spec| spec.labels = label("blog"))), None] {
        let body = update(&cell, spec);
        denied(&mut cell, body, "stack label");
    }
}

#[test]
fn creates_updates_rollbacks_and_deploys_have_the_same_limits() {
    let mut cell = cluster();
    let advice = "rswarm stack allow --bind / shop";
    denied(&mut cell, create(web(bind_root)), advice);
    denied(&mut cell, deploy(stack(web(bind_root))), advice);
    cell.run(create(web(bind_root))).unwrap();
    cell.run(update(&cell, Some(web(|_| {})))).unwrap();
    for spec in [Some(web(bind_root)), None] {
        let body = update(&cell, spec);
        denied(&mut cell, body, advice);
    }
    let config = UpdateConfig { failure_action: FailureAction::Rollback, ..UpdateConfig::default() };
    let body = update(&cell, Some(web(|spec| spec.update = Some(config))));
    denied(&mut cell, body, "can return to revision 1");
    let body = update(&cell, Some(web(|spec| spec.canary = Some(Default::default()))));
    denied(&mut cell, body, "a failed canary can return to revision 1");
    allow(&mut cell, "bind", "/");
    let body = update(&cell, None);
    passes(&mut cell, body);
}

#[test]
fn a_service_or_task_with_more_than_is_allowed_locks_its_stack() {
    let mut cell = cluster();
    cell.run(create(web(bind_root))).unwrap();
    let worker = cell.worker(2);
    let task = cell.assigned(60, WEB, 1, worker);
    for body in [secret(30, "shop_key", "shop"), Body::RemoveService { id: WEB }] {
        denied(&mut cell, body, "only admins can change or enter stack \"shop\"");
    }
    cell.run(update(&cell, Some(web(|_| {})))).unwrap();
    denied(&mut cell, secret(30, "shop_key", "shop"), "an old task of service shop_web");
    cell.report(task, TaskState::Failed, false);
    passes(&mut cell, secret(30, "shop_key", "shop"));
    assert!(rules::check_enter(&cell.state, cell.task(task)).is_err());
}

fn roll_back_by_itself(spec: &mut ServiceSpec) {
    spec.update = Some(UpdateConfig { failure_action: FailureAction::Rollback, ..UpdateConfig::default() });
}

#[test]
fn a_stack_stays_locked_while_a_failed_update_would_restore_more_than_is_allowed() {
    for (spec, is_locked) in [(web(roll_back_by_itself), true), (web(|_| {}), false)] {
        let mut cell = cluster();
        cell.run(create(web(bind_root))).unwrap();
        let worker = cell.worker(2);
        let old = cell.assigned(60, WEB, 1, worker);
        cell.run(update(&cell, Some(spec))).unwrap();
        cell.report(old, TaskState::Failed, false);
        let new = cell.assigned(61, WEB, 2, worker);
        assert_eq!(rules::check_enter(&cell.state, cell.task(new)).is_err(), is_locked);
    }
}

#[test]
fn a_revision_with_more_than_is_allowed_does_not_count_once_a_later_one_has_worked() {
    let mut cell = cluster();
    cell.run(create(web(bind_root))).unwrap();
    cell.run(update(&cell, Some(web(roll_back_by_itself)))).unwrap();
    let mut next = web(roll_back_by_itself);
    next.task.force_update = 1;
    next.task.placement.constraints.push("node.role==worker".into());
    let body = update(&cell, Some(next.clone()));
    denied(&mut cell, body.clone(), "can return to revision 1");
    let worker = cell.worker(2);
    let task = cell.assigned(60, WEB, 1, worker);
    cell.report(task, TaskState::Running, false);

    // An automatic update could reach the version that has worked, and then fail.
    next.labels.insert(AUTO_UPDATE_LABEL.into(), "0 4 * * *".into());
    let automatic = update(&cell, Some(next));
    denied(&mut cell, automatic, "can return to revision 1");
    passes(&mut cell, body);
}

#[test]
fn a_new_secret_starts_no_update_whose_failure_would_restore_more_than_is_allowed() {
    let mut cell = cluster();
    cell.run(secret(30, "shop_key", "shop")).unwrap();
    cell.run(create(web(bind_root))).unwrap();
    let mut spec = web(roll_back_by_itself);
    spec.task.container.files.push(FileRef::new(PayloadKind::Secret, "shop_key"));
    cell.run(update(&cell, Some(spec))).unwrap();
    let new = payload(31, PayloadKind::Secret, "shop_key", "shop", "two");
    let (version, content) = (cell.state.payload(PayloadId(30)).unwrap().meta.version, Some(new.content.clone()));
    let by_hand = Body::UpdatePayload { id: PayloadId(30), version, labels: label("shop"), content, is_deploy: false };
    let by_file = deploy(StackChange { name: "shop".into(), payloads: vec![new], ..StackChange::default() });
    for body in [by_hand, by_file] {
        denied(&mut cell, body, "can return to revision 1");
    }
}

#[test]
fn a_deployer_leaves_nothing_unchecked_for_an_admins_next_command() {
    let mut cell = cluster();
    passes(&mut cell, create(web(|_| {})));
    let mut twice = stack(web(bind_root));
    twice.services.extend(stack(web(|_| {})).services);
    denied(&mut cell, deploy(twice), "the deploy has it twice");

    let mut spec = web(|spec| spec.as_given = r#"[["TaskTemplate/ContainerSpec/Mounts",null,[{}]]]"#.into());
    rules::prepare(&cell.state, "shop", &mut spec);
    assert_eq!(spec, web(|_| {}));
}

#[test]
fn the_secret_with_the_webhook_for_alerts_cannot_be_changed() {
    let mut settings = ClusterSpec::default();
    settings.notify.secret = "shop_hook".into();
    denied(&mut with_token(Cell::with(settings)), secret(30, "shop_hook", "shop"), "in use outside the stack");
}

#[test]
fn stacks_whose_names_overlap_are_locked() {
    let mut cell = cluster();
    cell.run(secret(30, "shop_eu_key", "shop_eu")).unwrap();
    denied(&mut cell, create(web(|spec| spec.task.container.mounts.push(volume("shop_eu_db")))), "stack shop_eu");
    cell.run(secret(31, "shop_key", "shop")).unwrap();
    assert_eq!(rules::stack_of_volume(&cell.state, "shop_eu_db"), None);
}

#[test]
fn only_own_and_allowed_overlay_networks_can_be_joined() {
    let mut cell = cluster();
    let proxy = cell.network(20, "proxy");
    cell.network(21, "shop_default");
    denied(&mut cell, create(on("host")), "network \"host\"");
    denied(&mut cell, create(on("bridge")), "network \"bridge\"");
    denied(&mut cell, create(on(&proxy.to_string())), "--network proxy shop");
    denied(&mut cell, Body::RemoveNetwork { id: proxy }, "outside stacks");
    let networks = vec![NetworkSpecWithId { id: NetworkId(22), spec: network("shop_default") }];
    denied(&mut cell, deploy(StackChange { networks, ..stack(on("shop_default")) }), "--network shop_default shop");

    allow(&mut cell, "network", "proxy");
    let mut spec = on("proxy");
    spec.task.container.hostname = "api.example.org".into();
    denied(&mut cell, create(spec), "hostname \"api.example.org\"");
    let mut spec = on("proxy");
    spec.task.networks[0].aliases = vec!["web".into(), "shop_www".into()];
    denied(&mut cell, create(spec.clone()), "hostname \"web\"");
    rules::prepare(&cell.state, "shop", &mut spec);
    assert_eq!(spec.task.networks[0].aliases, ["shop_www"]);
    passes(&mut cell, create(spec));
}

#[test]
fn a_new_network_cannot_choose_its_subnet() {
    let mut cell = cluster();
    let mut spec = network("shop_back");
    spec.ipam.subnets.push("172.30.0.0/24".parse::<ipnet::IpNet>().unwrap().into());
    denied(&mut cell, Body::CreateNetwork { id: NetworkId(20), spec: spec.clone() }, "a subnet");
    let networks = vec![NetworkSpecWithId { id: NetworkId(20), spec }];
    denied(&mut cell, deploy(StackChange { networks, ..stack(web(|_| {})) }), "a subnet");
    passes(&mut cell, Body::CreateNetwork { id: NetworkId(20), spec: network("shop_back") });
}

#[test]
fn secrets_of_others_cannot_be_read_replaced_or_guessed() {
    let mut cell = cluster();
    cell.run(secret(30, "blog_key", "blog")).unwrap();
    cell.run(secret(31, "shop_root", "none")).unwrap();
    allow(&mut cell, "domain", "a.org");
    let file = FileRef { id: PayloadId(30), ..FileRef::new(PayloadKind::Secret, "shop_key") };
    let by_id = web(|spec| spec.task.container.files.push(file));
    for spec in [by_id.clone(), with_domain("a.org,tls=blog_key"), with_domain("a.org,auth=blog_key")] {
        denied(&mut cell, create(spec), "--secret blog_key shop");
    }
    for (name, owner) in [("shop_root", "shop"), ("blog_key", "blog")] {
        let payloads = vec![payload(32, PayloadKind::Secret, name, owner, "one")];
        denied(&mut cell, deploy(StackChange { payloads, ..stack(web(|_| {})) }), "exists outside the stack");
    }
    denied(&mut cell, Body::RemovePayload { id: PayloadId(30) }, "deployer:blog");
    allow(&mut cell, "secret", "blog_key");
    passes(&mut cell, create(by_id));
}

#[test]
fn a_secret_that_others_use_cannot_be_changed() {
    let mut settings = ClusterSpec::default();
    settings.edge.rules.insert("office".into(), "auth=shop_users".into());
    let mut cell = with_token(Cell::with(settings));
    denied(&mut cell, secret(31, "shop_users", "shop"), "in use outside the stack");

    passes(&mut cell, secret(30, "shop_key", "shop"));
    let change = |cell: &Cell, stack: &str| Body::UpdatePayload {
        id: PayloadId(30),
        version: cell.state.payload(PayloadId(30)).unwrap().meta.version,
        labels: label(stack),
        content: Some(Content::default()),
        is_deploy: false,
    };
    let body = change(&cell, "blog");
    denied(&mut cell, body, "stack label");
    let mut agent = spec("agent");
    agent.task.container.files.push(FileRef::new(PayloadKind::Secret, "shop_key"));
    cell.service(51, agent);
    let body = change(&cell, "shop");
    denied(&mut cell, body, "in use outside the stack");
}

#[test]
fn no_rollback_of_a_stack_gives_a_deployer_what_an_admin_has_taken_away() {
    let mut cell = cluster();
    let roll_back =
        |name: &str, to| Body::RollBackStack(StackRollback { name: name.into(), to, ..StackRollback::default() });
    let with_image = |image: &str| stack(web(|spec| spec.task.container.image = pinned(image)));
    cell.run(deploy(stack(web(bind_root)))).unwrap();
    cell.run(deploy(StackChange { rolls_back_on_failure: true, ..with_image("web:2") })).unwrap();
    denied(&mut cell, deploy(with_image("web:3")), "service shop_web of deploy 1, which a failed deploy restores");
    let index = cell.state.deploy("shop", 2).unwrap().index;
    let succeeded = Body::EndDeploy { stack: "shop".into(), number: 2, index, failure: String::new() };
    denied(&mut cell, succeeded.clone(), "needs the role admin");
    cell.run(succeeded).unwrap();

    passes(&mut cell, deploy(with_image("web:3")));
    denied(&mut cell, roll_back("shop", 1), "--bind");
    let other = add_token(&mut cell, 2, "deployer:blog");
    assert!(matches!(run_as(&mut cell, other, roll_back("shop", 2)), Err(Refusal::Denied(_))));
    passes(&mut cell, roll_back("shop", 2));
    let entry = cell.state.audit_log().next_back().unwrap();
    assert_eq!((entry.note.action.as_str(), entry.changes[0].after.as_str()), ("stack.rollback", "2"));
    assert_eq!(cell.state.deploy("shop", 4).unwrap().author, "ci");
}

#[test]
fn removing_a_stack_spares_objects_that_only_have_its_label() {
    let mut cell = cluster();
    passes(&mut cell, create(web(|_| {})));
    let agent = cell.service(51, ServiceSpec { labels: label("shop"), ..spec("agent") });
    denied(&mut cell, deploy(StackChange { prune: true, ..stack(web(|_| {})) }), "service agent");
    denied(&mut cell, deploy(StackChange { rolls_back_on_failure: true, ..stack(web(|_| {})) }), "service agent");
    cell.run(Body::RemoveService { id: agent }).unwrap();
    cell.run(Body::CreateNetwork { id: NetworkId(20), spec: network("proxy") }).unwrap();
    cell.run(secret(30, "key", "shop")).unwrap();
    for object in ["network proxy", "secret key"] {
        denied(&mut cell, Body::RemoveStack { name: "shop".into() }, object);
    }
}

#[test]
fn a_wildcard_includes_neither_the_dashboard_nor_names_of_other_services() {
    let mut settings = ClusterSpec::default();
    settings.ui.domain = "ui.a.org".into();
    let mut cell = with_token(Cell::with(settings));
    allow(&mut cell, "domain", "*.a.org");
    for name in ["ui.a.org/api", "*.a.org"] {
        denied(&mut cell, create(with_domain(name)), "the dashboard's");
    }
    let mut blog = spec("blog");
    domain::add(&mut blog.labels, "blog.a.org");
    cell.service(51, blog);
    denied(&mut cell, create(with_domain("blog.a.org/login")), "--domain blog.a.org shop");
    allow(&mut cell, "domain", "blog.a.org");
    passes(&mut cell, create(with_domain("blog.a.org/shop,shop.a.org/b")));
}

#[test]
fn the_edge_asks_only_own_services_and_allowed_names_about_logins() {
    let mut cell = cluster();
    allow(&mut cell, "domain", "a.org");
    cell.service(51, spec("auth"));
    for host in ["auth", "b.org"] {
        denied(&mut cell, create(with_domain(&format!("a.org,forward_auth=http://{host}/"))), "forward_auth");
    }
    cell.service(52, web(|spec| spec.name = "shop_auth".into()));
    passes(&mut cell, create(with_domain("a.org,forward_auth=http://auth:9091/")));
}

#[test]
fn a_volume_of_another_service_cannot_be_taken_by_its_prefix() {
    let mut cell = cluster();
    let mut old = spec("old");
    old.task.container.mounts.push(volume("shop_db-1"));
    cell.service(51, old);
    for name in ["shop_db-1", "shop_db-{{.Task.Slot}}"] {
        let spec = web(|spec| spec.task.container.mounts.push(volume(name)));
        denied(&mut cell, create(spec), "a service outside the stack uses");
    }
}

#[test]
fn a_volume_that_another_stack_has_left_needs_an_allowance() {
    let mut cell = cluster();
    allow(&mut cell, "managers", "");
    let node = cell.worker(2);
    let mut description = Box::new(cell.state.node(node).unwrap().description.clone());
    description.volumes =
        Some(vec![HeldVolume { name: "shop_eu_db".into(), stack: "shop_eu".into(), ..Default::default() }]);
    cell.run(Body::DescribeNode { node, description }).unwrap();
    let spec = web(|spec| spec.task.container.mounts.push(volume("shop_eu_db")));
    denied(&mut cell, create(spec.clone()), "another stack has created");
    allow(&mut cell, "volume", "shop_eu_db");
    passes(&mut cell, create(spec));
}

#[test]
fn settings_of_volumes_and_their_hooks_stay_in_the_stack() {
    let mut cell = cluster();
    let target = BackupTarget { name: "vault".into(), ..BackupTarget::default() };
    cell.run(Body::Volume(Box::new(VolumeChange::SetTarget(Box::new(target))))).unwrap();
    cell.service(51, spec("agent"));
    let with = |name: &str, hook: Option<&str>| {
        let mut policy = VolumePolicy { name: name.into(), ..VolumePolicy::default() };
        let before = hook.map(|service| Hook { service: service.into(), ..Hook::new(vec!["true".into()]) });
        policy.settings.drain = Some(DrainPolicy::Leave);
        policy.settings.backup = Some(BackupSettings { before, ..BackupSettings::new("vault".into()) });
        deploy(StackChange { volumes: vec![policy], ..stack(web(|_| {})) })
    };
    denied(&mut cell, with("blog_data", None), "a volume outside the stack");
    for service in ["agent", ""] {
        denied(&mut cell, with("shop_data", Some(service)), "a backup hook");
    }
    passes(&mut cell, with("shop_data", Some("shop_web")));

    let owner = cell.worker(2);
    let volumes = vec!["blog_data".to_owned(), "shop_logs".to_owned()];
    let adopt = VolumeChange::Adopt { id: GroupId(70), volumes, owner: Some(owner) };
    cell.run(Body::Volume(Box::new(adopt))).unwrap();
    denied(&mut cell, with("shop_logs", None), "would also apply");
}

#[test]
fn a_deployer_gets_the_default_target_and_cannot_expire_its_backups() {
    let mut cell = cluster();
    let target = BackupTarget { name: "vault".into(), is_default: true, ..BackupTarget::default() };
    cell.run(Body::Volume(Box::new(VolumeChange::SetTarget(Box::new(target))))).unwrap();
    let keeping = |daily: u32| {
        let mut policy = VolumePolicy { name: "shop_data".into(), ..VolumePolicy::default() };
        policy.settings.backup.insert(BackupSettings::new("vault".into())).keep.daily = daily;
        deploy(StackChange { volumes: vec![policy], ..stack(web(|_| {})) })
    };
    passes(&mut cell, deploy(stack(web(|_| {}))));
    denied(&mut cell, keeping(1), "fewer backups");
    passes(&mut cell, keeping(30));
    denied(&mut cell, deploy(stack(web(|_| {}))), "fewer backups");
    cell.run(keeping(1)).unwrap();
    passes(&mut cell, keeping(1));
}

#[test]
fn a_deployer_cannot_change_what_a_stacks_target_backs_up_or_when() {
    let mut cell = cluster();
    let target = BackupTarget { name: "vault".into(), ..BackupTarget::default() };
    cell.run(Body::Volume(Box::new(VolumeChange::SetTarget(Box::new(target))))).unwrap();
    cell.run(deploy(StackChange { backup: "vault".into(), ..stack(web(|_| {})) })).unwrap();
    let with = |name: &str, backup: &BackupSettings| {
        let mut policy = VolumePolicy { name: name.into(), ..VolumePolicy::default() };
        policy.settings.backup = Some(backup.clone());
        policy
    };
    let file = |volumes: Vec<VolumePolicy>| deploy(StackChange { volumes, ..stack(web(|_| {})) });
    let usual = BackupSettings::new("vault".into());
    let (narrow, mut hourly) = (BackupSettings { paths: vec!["dump".into()], ..usual.clone() }, usual.clone());
    hourly.schedule.cron = "@hourly".into();
    for backup in [&narrow, &hourly] {
        denied(&mut cell, file(vec![with("shop_rows", backup)]), "other settings");
    }
    passes(&mut cell, file(vec![with("shop_rows", &usual)]));
    cell.run(file(vec![with("shop_rows", &hourly)])).unwrap();
    passes(&mut cell, file(vec![with("shop_rows", &hourly)]));

    allow(&mut cell, "managers", "");
    let (owner, volumes) = (Some(cell.worker(2)), vec!["shop_logs".to_owned(), "shop_rows".to_owned()]);
    cell.run(Body::Volume(Box::new(VolumeChange::Adopt { id: GroupId(70), volumes, owner }))).unwrap();
    denied(&mut cell, file(vec![with("shop_logs", &usual), with("shop_rows", &hourly)]), "other settings");
}

#[test]
fn a_new_image_needs_a_digest_or_an_allowance() {
    let mut cell = cluster();
    let with = |image: &str| web(|spec| spec.task.container.image = image.into());
    denied(&mut cell, create(with("blog/web:1")), "--image blog/web shop");
    cell.run(create(with("blog/web:1"))).unwrap();
    let body = update(&cell, Some(ServiceSpec { mode: ServiceMode::Replicated { replicas: 3 }, ..with("blog/web:1") }));
    passes(&mut cell, body);
    allow(&mut cell, "image", "shop/");
    passes(&mut cell, deploy(stack(with("shop/web:2"))));
}

#[test]
fn a_stored_login_is_never_sent_to_another_registry() {
    let mut cell = cluster();
    let with = |image: &str, login: &str| {
        let mut change = stack(web(|spec| spec.task.container.image = pinned(image)));
        change.services[0].auth = RegistryAuth(login.into());
        deploy(change)
    };
    cell.run(with("registry.test/shop:1", "of an admin")).unwrap();
    passes(&mut cell, with("registry.test/shop:2", ""));
    denied(&mut cell, with("other.test/shop:2", ""), "the stored login");
    passes(&mut cell, with("other.test/shop:2", "of the deployer"));

    let login = |cell: &Cell, image: &str| {
        cell.state.service(WEB).unwrap().login_for(&web(|spec| spec.task.container.image = image.into())).0
    };
    cell.run(with("registry.test/shop:3", "of an admin")).unwrap();
    cell.run(update(&cell, None)).unwrap();
    passes(&mut cell, with("other.test/shop:3", ""));
    assert_eq!([login(&cell, "other.test/shop"), login(&cell, "registry.test/shop")], ["", "of an admin"]);
}

#[test]
fn tasks_stay_on_workers_once_the_cluster_has_any() {
    let mut cell = cluster();
    let prepared = |cell: &Cell| {
        web(|spec| {
            rules::prepare(&cell.state, "shop", spec);
            rules::prepare(&cell.state, "shop", spec);
        })
    };
    assert_eq!(prepared(&cell), web(|_| {}));
    passes(&mut cell, create(web(|_| {})));
    cell.worker(2);
    denied(&mut cell, deploy(stack(web(|_| {}))), "--managers shop");
    let spec = prepared(&cell);
    assert_eq!(spec.task.placement.constraints, ["node.role==worker"]);
    passes(&mut cell, deploy(stack(spec)));
    allow(&mut cell, "managers", "");
    assert_eq!(prepared(&cell), web(|_| {}));
    passes(&mut cell, deploy(stack(web(|_| {}))));
}

#[test]
fn a_deployer_leaves_only_the_volumes_of_its_own_services_out_of_backups() {
    let mut cell = cluster();
    let mut own = Mount { kind: MountKind::Volume, ..volume("shop_cache") };
    own.volume.labels = label("shop");
    let change = stack(web(|spec| spec.task.container.mounts.push(own)));
    passes(&mut cell, deploy(StackChange { without_backup: vec!["bank_rows".into(), "shop_cache".into()], ..change }));
    assert!(cell.state.is_left_out("shop_cache"));
    assert!(!cell.state.is_left_out("bank_rows"));
}

#[test]
fn only_an_admin_widens_a_list_that_an_admin_has_set() {
    let mut cell = cluster();
    allow(&mut cell, "port", "5432-5433");
    allow(&mut cell, "domain", "a.org");
    let version = |published: u16, list: &str, domains: &str| {
        deploy(stack(web(|spec| {
            spec.endpoint.ports = vec![port(80, published)];
            spec.endpoint.access.add(rswarm_types::spec::port_access::parse_port_allow(list).unwrap_or_default());
            domains.split_whitespace().for_each(|text| domain::add(&mut spec.labels, text));
        })))
    };
    let by_admin = |cell: &mut Cell, body| {
        let author = Some(Arc::new(Author { name: "root".into(), ..Author::default() }));
        cell.run_command(&rswarm_types::command::Command { author, ..cell.command(body) }, [0; 32]).unwrap();
    };
    passes(&mut cell, version(5432, "1.0.0.1", "a.org,allow=1.0.0.1"));
    passes(&mut cell, version(5432, "any", "a.org"));
    let (list, closed) = ("1.0.0.0/24", "a.org,allow=1.0.0.0/24");
    by_admin(&mut cell, version(5432, list, closed));
    denied(&mut cell, version(5432, "any", closed), "port 5432: an admin has limited it to 1.0.0.0/24");
    denied(&mut cell, version(5433, "", closed), "target port 80 of service shop_web");
    denied(&mut cell, version(5432, list, &format!("{closed} a.org/open")), "a.org/open: an admin");
    passes(&mut cell, version(5432, list, &format!("{closed} a.org/login,rate=5")));
    passes(&mut cell, version(5432, "1.0.0.1", ""));
    denied(&mut cell, version(5432, list, "a.org"), "a.org: an admin");
    passes(&mut cell, version(5432, list, closed));
    by_admin(&mut cell, version(5432, "", "a.org"));
    passes(&mut cell, version(5433, "any", "a.org a.org/open"));
}
