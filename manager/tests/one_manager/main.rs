//! Tests a real manager with a data folder: it creates a cluster, admits a worker, and serves its session.

#![expect(clippy::unwrap_used, reason = "tests")]

mod batches;
mod sessions;
mod tokens;

use std::net::{IpAddr, SocketAddr};
use std::sync::Arc;
use std::time::Duration;

use futures::future::BoxFuture;
use rswarm_api::identity::Identity;
use rswarm_api::tls::Credentials;
use rswarm_api::{Wire, pb};
use rswarm_manager::cluster::consensus::ProposeError;
use rswarm_manager::cluster::dispatcher::Arrival;
use rswarm_manager::cluster::trust::admission::{Applicant, issue};
use rswarm_manager::cluster::trust::autolock::DiskLock;
use rswarm_manager::cluster::trust::ca::{self, Grant};
use rswarm_manager::{Environment, InitRequest, Manager, ManagerConfig};
use rswarm_types::assignment::LogId;
use rswarm_types::cluster::{Cluster, JoinTokens};
use rswarm_types::command::{Body, StackChange, StackService};
use rswarm_types::host_network::HostNetwork;
use rswarm_types::level::{FLOOR, version_of};
use rswarm_types::limits::FEATURE_LEVEL;
use rswarm_types::node::{NodeDescription, NodeState};
use rswarm_types::service::RegistryAuth;
use rswarm_types::session::{CloseReason, Down, Leaving, Open, Up};
use rswarm_types::spec::{
    Availability, ClusterSpec, ContainerSpec, Control, NetworkAttachment, NetworkSpec, NodeSpec, Role, ServiceSpec,
    TaskSpec,
};
use rswarm_types::{ClusterId, MemberId, NodeId, ServiceId, TimestampMs};
use tokio::sync::mpsc;
use tokio_stream::wrappers::ReceiverStream;
use tokio_util::task::TaskTracker;

const NODE: NodeId = NodeId(0xabcd);
const CLUSTER: ClusterId = ClusterId(0x1234);

fn environment() -> Environment {
    Environment::new(
        || {
            let mut bytes = [0; 16];
            ring::rand::SecureRandom::fill(&ring::rand::SystemRandom::new(), &mut bytes).unwrap();
            u128::from_be_bytes(bytes)
        },
        || {
            let since = std::time::SystemTime::now().duration_since(std::time::UNIX_EPOCH).unwrap();
            TimestampMs(since.as_millis().try_into().unwrap())
        },
    )
}

async fn start(folder: &std::path::Path) -> (Manager, JoinTokens) {
    let (manager, tokens, _) = start_with_credentials(folder).await;
    (manager, tokens)
}

async fn start_with_credentials(folder: &std::path::Path) -> (Manager, JoinTokens, Credentials) {
    start_at(folder, FEATURE_LEVEL).await
}

async fn start_at(folder: &std::path::Path, level: u32) -> (Manager, JoinTokens, Credentials) {
    let environment = environment();
    let root = ca::new_root(environment.wall()).unwrap();
    let asked = ca::request().unwrap();
    let checked = ca::check_request(&asked.csr).unwrap();
    let grant = Grant {
        cluster: CLUSTER,
        node: NODE,
        role: Role::Manager,
        now: environment.wall(),
        life: Duration::from_secs(3_600),
        serial: 1,
        as_of: LogId::default(),
    };
    let chain = ca::sign(&root, &checked, grant).unwrap();
    let credentials = Credentials::from_pem(&root.certificate, &chain, &asked.key).unwrap();
    let config = ManagerConfig {
        rest: Duration::ZERO,
        level: rswarm_types::limits::FEATURE_LEVEL,
        cluster: CLUSTER,
        node: NODE,
        member: MemberId(77),
        folder: folder.to_owned(),
        wrap: None,
        credentials: credentials.clone(),
        environment,
        snapshot_interval: 10_000,
        entries_kept: 500,
    };
    let manager = Manager::start(config).await.unwrap();
    let request = InitRequest {
        site: String::new(),
        root,
        spec: ClusterSpec::default(),
        unlock_key: None,
        address: SocketAddr::from(([127, 0, 0, 1], 2377)),
        availability: Availability::Active,
        description: described(level),
        key_hash: checked.key_hash,
    };
    let tokens = manager.init(request).await.unwrap();
    (manager, tokens, credentials)
}

/// Returns the description of the manager's node. `level` is the highest feature level that it supports.
fn described(level: u32) -> NodeDescription {
    NodeDescription {
        hostname: "m1".into(),
        engine_version: version_of(level).into(),
        data_path_address: Some([10, 0, 0, 1].into()),
        feature_range: (1, level),
        ..NodeDescription::default()
    }
}

/// Accepts connections for the manager, as the daemon does.
async fn listen(manager: &Manager, credentials: &Credentials, tasks: &TaskTracker) -> SocketAddr {
    let listener = tokio::net::TcpListener::bind("127.0.0.1:0").await.unwrap();
    let address = listener.local_addr().unwrap();
    let server = manager.serve(listener, credentials, tasks, manager.core().stopping()).unwrap();
    tasks.spawn(async move { server.await.unwrap() });
    address
}

/// Adds a worker to the cluster, and returns its certificate.
async fn join(manager: &Manager, tokens: &JoinTokens) -> Credentials {
    let asked = ca::request().unwrap();
    let joiner = joiner(&tokens.worker);
    let issued = issue(&manager.core().consensus, &asked.csr, joiner).await.unwrap();
    let snapshot = manager.core().consensus.local();
    Credentials::from_pem(&snapshot.state.cluster().unwrap().root.certificate, &issued.chain, &asked.key).unwrap()
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_node_that_was_removed_while_it_was_away_is_told_so_when_it_comes_back() {
    let folder = tempfile::tempdir().unwrap();
    let (manager, tokens, credentials) = start_with_credentials(folder.path()).await;
    let tasks = TaskTracker::new();
    let address = listen(&manager, &credentials, &tasks).await;
    let worker = join(&manager, &tokens).await;
    let node = worker.identity().node;
    manager.core().consensus.propose_own(Body::RemoveNode { node, force: true }).await.unwrap();

    let mut client = pb::dispatcher_client::DispatcherClient::new(worker.channel(address));
    let (up, receiver) = mpsc::channel(1);
    let open = Open { node, boot_id: "boot".into(), ..Open::default() };
    up.send(Up::Open(Box::new(open)).to_pb()).await.unwrap();
    let mut down = client.session(ReceiverStream::new(receiver)).await.unwrap().into_inner();
    let closed = Down::from_pb(down.message().await.unwrap().unwrap()).unwrap();
    let Down::Closed { reason, message, .. } = closed else { panic!("{closed:?}") };
    assert_eq!(reason, CloseReason::Removed);
    assert!(message.contains("removed from the cluster"), "{message}");

    // Other calls are rejected as well.
    let error = client.carry(tokio_stream::empty()).await.unwrap_err();
    assert_eq!(error.code(), tonic::Code::PermissionDenied);
    // A certificate from the same root is rejected if it names another cluster.
    let asked = ca::request().unwrap();
    let grant = Grant {
        cluster: ClusterId(0x9999),
        node,
        role: Role::Worker,
        now: environment().wall(),
        life: Duration::from_secs(3_600),
        serial: 2,
        as_of: LogId::default(),
    };
    let root = manager.core().consensus.local().state.cluster().unwrap().root.clone();
    let chain = ca::sign(&root, &ca::check_request(&asked.csr).unwrap(), grant).unwrap();
    let foreign = Credentials::from_pem(&root.certificate, &chain, &asked.key).unwrap();
    let mut client = pb::dispatcher_client::DispatcherClient::new(foreign.channel(address));
    let error = client.session(tokio_stream::empty()).await.unwrap_err();
    assert!(error.message().contains("another cluster"), "{error}");
    manager.stop().await;
}

/// Returns a certificate that expired a month ago.
fn expired(manager: &Manager, node: NodeId, key: &str) -> String {
    let root = manager.core().consensus.local().state.cluster().unwrap().root.clone();
    let month = Duration::from_secs(30 * 24 * 3_600);
    let now = TimestampMs(environment().wall().0 - u64::try_from(month.as_millis()).unwrap());
    let (life, as_of) = (Duration::from_secs(3_600), LogId::default());
    let grant = Grant { cluster: CLUSTER, node, role: Role::Worker, now, life, serial: 3, as_of };
    ca::sign(&root, &ca::check_request(&ca::request_again(key).unwrap().csr).unwrap(), grant).unwrap()
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_node_that_was_away_for_longer_than_its_certificate_comes_back_with_its_key_unless_it_was_removed() {
    let folder = tempfile::tempdir().unwrap();
    let (manager, tokens) = start(folder.path()).await;
    let consensus = &manager.core().consensus;
    let asked = ca::request().unwrap();
    let node = issue(consensus, &asked.csr, joiner(&tokens.worker)).await.unwrap().node;
    let old = expired(&manager, node, &asked.key);
    let returning = Applicant::Returning { expired: &old };
    let again = ca::request_again(&asked.key).unwrap();
    let issued = issue(consensus, &again.csr, returning).await.unwrap();
    assert_eq!((issued.node, issued.role), (node, Role::Worker));

    let thief = ca::request().unwrap();
    let refused = issue(consensus, &thief.csr, returning).await.unwrap_err().to_string();
    assert!(refused.contains("not signed with the key"), "{refused}");
    let folder = tempfile::tempdir().unwrap();
    let (other, _) = start(folder.path()).await;
    let refused = issue(&other.core().consensus, &again.csr, returning).await.unwrap_err().to_string();
    assert!(refused.contains("cannot prove this node's identity") && refused.contains("rswarm join"), "{refused}");
    other.stop().await;

    let body = Body::OpenSession {
        node,
        boot_id: "boot".into(),
        description: Box::new(described(FEATURE_LEVEL)),
        address: None,
        raft_lost: false,
        sandboxes: Vec::new(),
    };
    consensus.propose_own(body).await.unwrap();
    let refused = issue(consensus, &again.csr, returning).await.unwrap_err().to_string();
    assert!(refused.contains("is already connected"), "{refused}");
    consensus.propose_own(Body::RemoveNode { node, force: true }).await.unwrap();
    let refused = issue(consensus, &again.csr, returning).await.unwrap_err().to_string();
    assert!(refused.contains("was removed from the cluster"), "{refused}");

    let own = manager.issue_to_self(&ca::request().unwrap().csr).unwrap();
    assert_eq!((own.node, own.role), (NODE, Role::Manager), "no other manager need have a valid certificate");
    manager.stop().await;
}

fn joiner(token: &str) -> Applicant<'_> {
    static NO_ROUTES: HostNetwork = HostNetwork { routes: Vec::new(), resolvers: Vec::new(), gateways: Vec::new() };
    let (level, network) = (FEATURE_LEVEL, &NO_ROUTES);
    Applicant::Joiner { token, address: None, availability: Availability::Active, level, network }
}

fn joiner_in<'a>(token: &'a str, network: &'a HostNetwork) -> Applicant<'a> {
    match joiner(token) {
        Applicant::Joiner { token, address, availability, level, .. } => {
            Applicant::Joiner { token, address, availability, level, network }
        }
        other => other,
    }
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_subnet_that_hides_the_dns_server_of_a_host_is_refused_and_other_overlaps_warn() {
    let folder = tempfile::tempdir().unwrap();
    let (manager, tokens) = start(folder.path()).await;
    let consensus = &manager.core().consensus;
    let asked = ca::request().unwrap();
    let mut host = HostNetwork::new(vec!["10.0.0.64/26".parse().unwrap()], Vec::new(), Vec::new());
    let warnings = issue(consensus, &asked.csr, joiner_in(&tokens.worker, &host)).await.unwrap().warnings;
    let expected = "this host's route to 10.0.0.64/26 is in subnet 10.0.0.0/24 of network \"ingress\"";
    assert!(warnings.len() == 1 && warnings[0].starts_with(expected), "{warnings:?}");
    host.resolvers = vec![[10, 0, 0, 53].into()];
    let refused = issue(consensus, &asked.csr, joiner_in(&tokens.worker, &host)).await.unwrap_err().to_string();
    assert!(refused.starts_with("this host's DNS server 10.0.0.53 is in subnet 10.0.0.0/24"), "{refused}");
    assert!(refused.contains("rswarm network update --subnet"), "{refused}");
    manager.stop().await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_change_that_is_too_large_for_the_log_is_refused_and_not_uncertain() {
    let folder = tempfile::tempdir().unwrap();
    let (manager, _) = start(folder.path()).await;
    let spec = NodeSpec { labels: [("large".to_owned(), "x".repeat(3 << 20))].into(), ..NodeSpec::default() };
    let error =
        manager.core().consensus.propose_own(Body::UpdateNode { node: NODE, version: 1, spec }).await.unwrap_err();
    assert!(matches!(error, ProposeError::Refused(_)) && error.to_string().contains("2097152"), "{error}");
    manager.stop().await;
}

async fn next(down: &mut mpsc::Receiver<Down>) -> Down {
    tokio::time::timeout(Duration::from_secs(20), down.recv()).await.unwrap().unwrap()
}

/// Returns the next message that matches `wanted`, and skips all others.
async fn until(down: &mut mpsc::Receiver<Down>, wanted: impl Fn(&Down) -> bool) -> Down {
    loop {
        let message = next(down).await;
        if wanted(&message) {
            return message;
        }
    }
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_worker_is_admitted_by_its_token_and_gets_its_assignments() {
    let folder = tempfile::tempdir().unwrap();
    let (manager, tokens) = start(folder.path()).await;
    let core = manager.core();
    let asked = ca::request().unwrap();
    let bad = issue(&core.consensus, &asked.csr, joiner("SWMTKN-1-x-y")).await.unwrap_err();
    assert!(bad.to_string().contains("cut off"), "{bad}");
    let mut wrong = tokens.worker.clone();
    wrong.replace_range(wrong.len() - 3.., "aaa");
    let bad = issue(&core.consensus, &asked.csr, joiner(&wrong)).await.unwrap_err();
    assert!(bad.to_string().contains("secret is wrong"), "{bad}");
    let issued = issue(&core.consensus, &asked.csr, joiner(&tokens.worker)).await.unwrap();
    assert_eq!(issued.role, Role::Worker);
    let again = issue(&core.consensus, &asked.csr, joiner(&tokens.worker)).await.unwrap();
    assert_eq!(again.node, issued.node, "the same key is the same node");

    let (up, up_receiver) = mpsc::channel(16);
    let (down_sender, mut down) = mpsc::channel(16);
    let identity = Identity { cluster: CLUSTER, node: issued.node, role: Role::Worker, as_of: None };
    let address = Some(IpAddr::from([0xfd00, 0, 0, 0, 0, 0, 0, 5]));
    core.serve(Arrival { identity, address, up: up_receiver, down: down_sender });
    let description =
        NodeDescription { control_address: Some(([10, 0, 0, 5], 2377).into()), ..described(FEATURE_LEVEL) };
    let open = Open { node: issued.node, boot_id: "boot".into(), description, ..Open::default() };
    up.send(Up::Open(Box::new(open))).await.unwrap();
    assert!(matches!(next(&mut down).await, Down::Opened { .. }));
    let orders = until(&mut down, |d| matches!(d, Down::Orders(_))).await;
    let assigned = rswarm_api::orders::Received::default().follow(orders, true).unwrap();
    assert_eq!(assigned.node.id, issued.node);
    assert!(assigned.networks.iter().any(|n| n.ingress), "every node has the ingress network");
    let state = |id| core.consensus.local().state.node(id).map(|n| n.status.state);
    assert_eq!(state(issued.node), Some(NodeState::Ready));
    let known = core.consensus.local().state.node(issued.node).and_then(|node| node.status.address);
    assert_eq!(known, Some([10, 0, 0, 5].into()), "what it advertises, whichever address it came from");

    up.send(Up::GoingAway(Leaving::Shutdown)).await.unwrap();
    let deadline = tokio::time::Instant::now() + Duration::from_secs(20);
    while state(issued.node) != Some(NodeState::Down) {
        assert!(tokio::time::Instant::now() < deadline, "a node that shuts down is Down");
        tokio::time::sleep(Duration::from_millis(10)).await;
    }
    manager.stop().await;
}

// With one thread, this test sees the answer before the session can store many more descriptions.
#[tokio::test]
async fn a_lease_does_not_wait_for_the_log_entries_of_its_session() {
    const LAST: usize = 200;
    let folder = tempfile::tempdir().unwrap();
    let (manager, tokens) = start(folder.path()).await;
    let (core, node) = (manager.core(), join(&manager, &tokens).await.identity().node);
    let (up, up_receiver) = mpsc::channel(2 * LAST);
    let (down_sender, mut down) = mpsc::channel(16);
    let identity = Identity { cluster: CLUSTER, node, role: Role::Worker, as_of: None };
    core.serve(Arrival { identity, address: None, up: up_receiver, down: down_sender });
    let called = |number: usize| NodeDescription { hostname: format!("n{number}"), ..described(FEATURE_LEVEL) };
    let open = Open { node, boot_id: "boot".into(), description: called(0), ..Open::default() };
    up.send(Up::Open(Box::new(open))).await.unwrap();
    until(&mut down, |message| matches!(message, Down::Opened { .. })).await;
    for number in 1..=LAST {
        up.send(Up::Describe(Box::new(called(number)))).await.unwrap();
    }
    up.send(Up::AskLeases { uptime: Duration::from_secs(7) }).await.unwrap();
    until(&mut down, |message| matches!(message, Down::Leases { uptime, .. } if uptime.as_secs() == 7)).await;
    assert_ne!(core.consensus.local().state.node(node).unwrap().description.hostname, called(LAST).hostname);
    drop(down);
    manager.stop().await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_manager_that_cannot_write_the_snapshot_of_autolock_tells_readers_why() {
    let folder = tempfile::tempdir().unwrap();
    let (manager, _) = start(folder.path()).await;
    std::fs::remove_dir_all(folder.path().join("snapshot")).unwrap();
    manager.wrap_keys(Some(rswarm_manager::WrapKey::new([7; 32]))).await.unwrap();
    let why = tokio::time::timeout(Duration::from_secs(60), manager.until_ended()).await.unwrap();
    assert!(why.contains("snapshot/"), "{why}");
    let error = manager.core().consensus.read().await.map(drop).unwrap_err();
    assert_eq!(error.0, format!("this manager has stopped: {why}"));
    manager.stop().await;
}

/// Returns a request with the id `id`. A client repeats a request with the same id if it got no reply.
fn again<T>(message: T, id: &str) -> tonic::Request<T> {
    let mut request = tonic::Request::new(message);
    request.metadata_mut().insert("rswarm-request", id.parse().unwrap());
    request
}

fn named(name: &str) -> pb::Ref {
    pb::Ref { name: name.into() }
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_repeated_call_gets_the_first_answer_through_any_manager() {
    let folder = tempfile::tempdir().unwrap();
    let (manager, tokens, credentials) = start_with_credentials(folder.path()).await;
    let tasks = TaskTracker::new();
    let address = listen(&manager, &credentials, &tasks).await;
    // The request is repeated through a worker with full control of the cluster.
    let worker = join(&manager, &tokens).await;
    let node = worker.identity().node;
    let spec = NodeSpec { control: Control::Full, ..NodeSpec::default() };
    let version = manager.core().consensus.local().state.node(node).unwrap().meta.version;
    manager.core().consensus.propose_own(Body::UpdateNode { node, version, spec }).await.unwrap();
    let mut first = pb::control_api_client::ControlApiClient::new(credentials.channel(address));
    let mut next = pb::control_api_client::ControlApiClient::new(worker.channel(address));

    let mut ids = (1..).map(|n: u128| rswarm_types::RequestId(n).to_string());
    let mut id = || ids.next().unwrap();
    macro_rules! twice {
        ($call:ident($message:expr)) => {{
            let id = id();
            let one = first.$call(again($message, &id)).await.unwrap().into_inner();
            let other = next.$call(again($message, &id)).await.unwrap().into_inner();
            assert_eq!(one, other, stringify!($call));
            one
        }};
    }

    let tokens = twice!(rotate_tokens(pb::RotateTokensRequest { worker: true, manager: true }));
    assert_eq!(first.get_tokens(pb::Empty {}).await.unwrap().into_inner(), tokens);
    let network = pb::NetworkSpec { name: "back".into(), ..NetworkSpec::default().to_pb() };
    twice!(create_network(network.clone()));
    let container = ContainerSpec { image: "busybox".into(), ..ContainerSpec::default() };
    let task = TaskSpec {
        container,
        networks: vec![NetworkAttachment { target: "back".into(), ..NetworkAttachment::default() }],
        ..TaskSpec::default()
    };
    let web = ServiceSpec { name: "web".into(), task, ..ServiceSpec::default() };
    let create = pb::CreateServiceRequest { spec: Some(web.to_pb()), registry_auth: String::new() };
    let made = twice!(create_service(create.clone()));
    let change = |version: u64, rollback: bool| {
        let labels = [("a".to_owned(), version.to_string())].into();
        let spec = (!rollback).then(|| ServiceSpec { labels, ..web.clone() }.to_pb());
        pb::UpdateServiceRequest {
            name: "web".into(),
            version,
            spec,
            registry_auth: None,
            rollback,
            revision: 0,
            accept_data: Vec::new(),
        }
    };
    let changed = twice!(update_service(change(made.version, false)));
    twice!(update_service(change(changed.version, true)));
    let db = ServiceSpec { name: "db".into(), ..web.clone() };
    let stack = StackChange {
        name: "shop".into(),
        services: vec![StackService { id: ServiceId(0), spec: db.into(), auth: RegistryAuth::default() }],
        ..StackChange::default()
    };
    let deploy = id();
    let deployed = first.deploy_stack(again(stack.to_pb(), &deploy)).await.unwrap().into_inner();
    let repeated = next.deploy_stack(again(stack.to_pb(), &deploy)).await.unwrap().into_inner();
    assert_eq!((deployed.outcomes.len(), &deployed.outcomes), (1, &repeated.outcomes));
    // The object no longer exists, but the repeated request still gets the first result.
    twice!(remove_service(named("db")));
    twice!(remove_service(named("web")));

    let id = id();
    first.create_network(again(pb::NetworkSpec { name: "one".into(), ..network.clone() }, &id)).await.unwrap();
    let other = pb::NetworkSpec { name: "other".into(), ..network };
    let refused = next.create_network(again(other, &id)).await.unwrap_err();
    assert!(refused.message().contains("was already used for a different request"), "{refused}");
    let refused = next.remove_network(again(named("one"), &id)).await.unwrap_err();
    assert!(refused.message().contains("was already used for a different request"), "{refused}");
    manager.stop().await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_plan_changes_nothing_and_its_basis_expires_with_the_next_change() {
    let folder = tempfile::tempdir().unwrap();
    let (manager, _, credentials) = start_with_credentials(folder.path()).await;
    let tasks = TaskTracker::new();
    let address = listen(&manager, &credentials, &tasks).await;
    let consensus = &manager.core().consensus;
    let mut control = pb::control_api_client::ControlApiClient::new(credentials.channel(address));
    let web = |replicas| {
        let mode = rswarm_types::spec::ServiceMode::Replicated { replicas };
        let mut spec = ServiceSpec { name: "shop_web".into(), mode, ..ServiceSpec::default() };
        spec.task.container.image = "busybox".into();
        spec.labels.insert(rswarm_types::spec::STACK_LABEL.into(), "shop".into());
        spec
    };
    let deploy = |replicas, basis: &str| {
        let service = StackService { id: ServiceId(0), spec: web(replicas).into(), auth: RegistryAuth::default() };
        StackChange { name: "shop".into(), services: vec![service], basis: basis.into(), ..StackChange::default() }
            .to_pb()
    };
    let plan = control.plan_stack(deploy(0, "")).await.unwrap().into_inner();
    control.deploy_stack(deploy(0, &plan.basis)).await.unwrap();
    let refused = control.deploy_stack(deploy(1, &plan.basis)).await.unwrap_err();
    assert!(refused.message().contains("has changed since this plan was made"), "{refused}");

    let plan = control.plan_stack(deploy(2, "")).await.unwrap().into_inner();
    assert_eq!(plan.services[0].effects.as_ref().unwrap().started, 2);
    let version = consensus.local().state.find_service("shop_web").unwrap().meta.version;
    let scale =
        pb::UpdateServiceRequest { name: "shop_web".into(), version, spec: Some(web(3).to_pb()), ..Default::default() };
    let planned = control.plan_service(scale.clone()).await.unwrap().into_inner();
    assert_eq!(planned.effects.unwrap().started, 3);
    let refused = control.plan_service(pb::UpdateServiceRequest { rollback: true, ..scale }).await.unwrap_err();
    assert!(refused.message().contains("does not have a previous spec"), "{refused}");
    assert_eq!(consensus.local().state.task_count(), 0);
    control.deploy_stack(deploy(2, &plan.basis)).await.unwrap();
    manager.stop().await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn an_older_node_holds_back_the_feature_level_and_is_refused_after_it_rises() {
    let folder = tempfile::tempdir().unwrap();
    let (manager, tokens, _) = start_at(folder.path(), FLOOR).await;
    let core = manager.core();
    let consensus = &core.consensus;
    let cluster = || consensus.local().state.cluster().unwrap().as_ref().clone();
    assert_eq!(cluster().feature_level, FLOOR, "what its first node knows");
    let newer = || Body::Init {
        cluster: Box::new(Cluster { feature_level: FEATURE_LEVEL, ..cluster() }),
        node: Box::default(),
        networks: Vec::new(),
    };
    let refused = consensus.propose_own(newer()).await.unwrap_err().to_string();
    assert!(
        refused
            .contains("this needs version 0.8.0 on every node (feature level 8), but m1 runs 0.7.0 (feature level 7)"),
        "{refused}"
    );
    let old = |token| match joiner(token) {
        Applicant::Joiner { token, address, availability, network, .. } => {
            Applicant::Joiner { token, address, availability, level: FLOOR, network }
        }
        other => other,
    };
    let node = issue(consensus, &ca::request().unwrap().csr, old(&tokens.worker)).await.unwrap().node;

    consensus
        .propose_own(Body::DescribeNode { node: NODE, description: Box::new(described(FEATURE_LEVEL)) })
        .await
        .unwrap();
    // All nodes support the level now. The proposal waits until the leader has raised it, and is then rejected for
    // another reason.
    let refused = consensus.propose_own(newer()).await.unwrap_err().to_string();
    assert!(refused.contains("this manager already belongs to cluster"), "{refused}");
    assert_eq!(cluster().feature_level, FEATURE_LEVEL);

    let refused = issue(consensus, &ca::request().unwrap().csr, old(&tokens.worker)).await.unwrap_err().to_string();
    assert!(refused.contains("install rswarm 0.8.0 or newer"), "{refused}");
    let (up, up_receiver) = mpsc::channel(16);
    let (down_sender, mut down) = mpsc::channel(16);
    let identity = Identity { cluster: CLUSTER, node, role: Role::Worker, as_of: None };
    core.serve(Arrival { identity, address: None, up: up_receiver, down: down_sender });
    let description = NodeDescription { feature_range: (1, FLOOR), ..NodeDescription::default() };
    let open = Open { node, boot_id: "boot".into(), description, ..Open::default() };
    up.send(Up::Open(Box::new(open))).await.unwrap();
    let Down::Closed { reason, message, .. } = next(&mut down).await else { panic!("too old") };
    assert_eq!(reason, CloseReason::Stale, "it tries again, and is welcome once it is upgraded");
    assert!(message.contains("install rswarm 0.8.0 or newer"), "{message}");
    manager.stop().await;
}

/// Returns a client with this node's certificate.
async fn client_of(
    manager: &Manager,
    credentials: &Credentials,
    tasks: &TaskTracker,
) -> (pb::control_api_client::ControlApiClient<tonic::transport::Channel>, SocketAddr) {
    let address = listen(manager, credentials, tasks).await;
    (pb::control_api_client::ControlApiClient::new(credentials.channel(address)), address)
}

struct LockedDisk;

impl DiskLock for LockedDisk {
    fn apply(&self) -> BoxFuture<'static, Result<(), String>> {
        Box::pin(async { Ok(()) })
    }
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn only_managers_and_administrators_get_the_unlock_key() {
    let folder = tempfile::tempdir().unwrap();
    let (manager, tokens, credentials) = start_with_credentials(folder.path()).await;
    let tasks = TaskTracker::new();
    let (mut client, address) = client_of(&manager, &credentials, &tasks).await;
    assert_eq!(client.get_unlock_key(pb::Empty {}).await.unwrap().into_inner().text, "");
    let mut keys = Vec::new();
    for rotate_unlock_key in [false, false, true] {
        let cluster = client.get_cluster(pb::Empty {}).await.unwrap().into_inner();
        let spec = Some(pb::ClusterSpec { autolock: true, ..cluster.spec.unwrap() });
        let request = pb::UpdateClusterRequest { version: cluster.meta.unwrap().version, spec, rotate_unlock_key };
        client.update_cluster(request).await.unwrap();
        keys.push(client.get_unlock_key(pb::Empty {}).await.unwrap().into_inner().text);
    }
    assert!(keys[0].starts_with("SWMKEY-1-") && keys[0] == keys[1] && keys[1] != keys[2], "{keys:?}");
    let told = client.get_cluster(pb::Empty {}).await.unwrap().into_inner();
    assert!(told.spec.unwrap().autolock && told.unlock_key.is_none());

    for (token, key) in [(&tokens.worker, None), (&tokens.manager, Some(keys[2].clone()))] {
        let issued = issue(&manager.core().consensus, &ca::request().unwrap().csr, joiner(token)).await.unwrap();
        assert_eq!(issued.unlock_key.map(|key| key.text()), key);
    }
    let worker = join(&manager, &tokens).await;
    let mut worker = pb::control_api_client::ControlApiClient::new(worker.channel(address));
    assert!(worker.get_unlock_key(pb::Empty {}).await.is_err());

    // The manager cannot apply autolock settings before the daemon has set a `DiskLock`.
    let (all, only_this) = (pb::ApplyAutolockRequest::default(), pb::ApplyAutolockRequest { only_this: true });
    let early = client.apply_autolock(all).await.unwrap_err();
    assert_eq!(early.code(), tonic::Code::Unavailable, "{early}");
    manager.core().autolock.applied_by(Arc::new(LockedDisk));
    assert_eq!(client.apply_autolock(only_this).await.unwrap().into_inner().pending, []);
    let pending = client.apply_autolock(all).await.unwrap().into_inner().pending;
    assert_eq!(pending.len(), 1, "the manager that was admitted and never came: {pending:?}");
    assert!(worker.apply_autolock(only_this).await.is_err());
    manager.stop().await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn another_root_takes_over_once_the_last_node_has_its_certificate() {
    let folder = tempfile::tempdir().unwrap();
    let (manager, tokens, credentials) = start_with_credentials(folder.path()).await;
    let tasks = TaskTracker::new();
    let (mut client, _) = client_of(&manager, &credentials, &tasks).await;
    let consensus = &manager.core().consensus;
    let root = || consensus.local().state.cluster().unwrap().root.certificate.clone();
    let old = root();
    client.change_root(pb::ChangeRootRequest::default()).await.unwrap();
    let again = client.change_root(pb::ChangeRootRequest::default()).await.unwrap_err();
    assert!(again.message().contains("already being changed"), "{again}");
    let told = client.get_cluster(pb::Empty {}).await.unwrap().into_inner();
    assert_eq!(told.root_change.unwrap().next.unwrap().key, "", "nobody is told the key");

    // Nodes that join during the change are accepted by nodes that only trust the old root.
    let issued = issue(consensus, &ca::request().unwrap().csr, joiner(&tokens.worker)).await.unwrap();
    assert_eq!((issued.root, issued.chain.matches("BEGIN CERTIFICATE").count()), (old.clone(), 2));
    assert!(rswarm_api::expired::former_holder(&old, &issued.chain).is_ok());
    let roots = rswarm_api::roots::wanted(consensus.local().state.cluster().unwrap());
    for node in [NODE, issued.node] {
        assert_eq!(root(), old);
        let description = Box::new(NodeDescription { roots: roots.clone(), ..described(FEATURE_LEVEL) });
        consensus.propose_own(Body::DescribeNode { node, description }).await.unwrap();
    }
    consensus.watch().wait_for(|snapshot| snapshot.state.cluster().unwrap().root.certificate != old).await.unwrap();
    assert_ne!(consensus.local().state.cluster().unwrap().tokens, tokens, "tokens name the root");
    manager.stop().await;
}
