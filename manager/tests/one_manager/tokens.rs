//! Calls with access tokens, through the certificates of managers and workers.

use pb::change_access_request::{Change, CreateToken};
use pb::control_api_client::ControlApiClient;
use rswarm_api::caller::{LIMIT_KEY, READ_ONLY, TOKEN_KEY};
use rswarm_types::parse::parse_mount;
use rswarm_types::spec::STACK_LABEL;
use tonic::transport::Channel;
use tonic::{Code, Request};

use super::*;

struct Team {
    manager: Manager,
    join_tokens: JoinTokens,
    credentials: Credentials,
    address: SocketAddr,
    client: ControlApiClient<Channel>,
    _folder: tempfile::TempDir,
}

/// Starts a cluster with the services `shop_web` and `blog_web`, and the tokens `admin`, `viewer` and `deployer`. The
/// last two are for `shop`.
async fn team() -> Team {
    let folder = tempfile::tempdir().unwrap();
    let (manager, join_tokens, credentials) = start_with_credentials(folder.path()).await;
    let address = listen(&manager, &credentials, &TaskTracker::new()).await;
    let mut client = ControlApiClient::new(credentials.channel(address));
    for (name, grant) in [("admin", "admin"), ("viewer", "viewer:shop"), ("deployer", "deployer:shop")] {
        let hash = ring::digest::digest(&ring::digest::SHA256, name.as_bytes()).as_ref().to_vec().into();
        let token = CreateToken { name: name.into(), hash, grants: vec![grant.into()], lifetime_ms: 0 };
        client.change_access(pb::ChangeAccessRequest { change: Some(Change::CreateToken(token)) }).await.unwrap();
    }
    for stack in ["shop", "blog"] {
        assert_eq!(client.create_service(create(&service(stack, "web"))).await.unwrap().into_inner().warnings, [""; 0]);
    }
    Team { manager, join_tokens, credentials, address, client, _folder: folder }
}

fn service(stack: &str, name: &str) -> ServiceSpec {
    let env = vec!["PASSWORD=planted".into()];
    let container = ContainerSpec { image: "busybox".into(), env, ..ContainerSpec::default() };
    ServiceSpec {
        name: format!("{stack}_{name}"),
        labels: [(STACK_LABEL.to_owned(), stack.to_owned())].into(),
        task: TaskSpec { container, ..TaskSpec::default() },
        ..ServiceSpec::default()
    }
}

fn create(spec: &ServiceSpec) -> pb::CreateServiceRequest {
    pb::CreateServiceRequest { spec: Some(spec.to_pb()), registry_auth: String::new() }
}

fn by<T>(token: &str, message: T) -> Request<T> {
    let mut request = Request::new(message);
    request.metadata_mut().insert(TOKEN_KEY, format!("Bearer {token}").parse().unwrap());
    request
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_token_reaches_only_its_stack_and_its_refusals_are_in_the_audit_log() {
    let mut team = team().await;
    let client = &mut team.client;
    for (token, has_values) in [("viewer", false), ("deployer", true)] {
        let listed = format!(
            "{:?}",
            client.list_services(by(token, pb::ListServicesRequest::default())).await.unwrap().into_inner()
        );
        assert!(listed.contains("shop_web") && !listed.contains("blog"), "{listed}");
        assert_eq!(listed.contains("planted"), has_values, "{listed}");
    }
    assert_eq!(client.remove_service(by("deployer", named("blog_web"))).await.unwrap_err().code(), Code::NotFound);
    assert_eq!(client.remove_stack(by("deployer", named("blog"))).await.unwrap_err().code(), Code::NotFound);
    assert_eq!(
        client.list_services(by("wrong", pb::ListServicesRequest::default())).await.unwrap_err().code(),
        Code::Unauthenticated
    );
    let refused = client.remove_service(by("viewer", named("shop_web"))).await.unwrap_err();
    assert_eq!(refused.code(), Code::PermissionDenied);
    client.get_tokens(by("admin", pb::Empty {})).await.unwrap();

    let state = team.manager.core().consensus.local().state;
    let entries: Vec<String> = state
        .audit_log()
        .map(|it| format!("{} {} {} {}", it.author.name, it.note.action, it.note.object, it.note.refusal.is_empty()))
        .collect();
    let expected = [
        "anonymous service.list  false",
        "viewer service.remove shop_web false",
        "admin cluster.read-join-tokens  true",
    ];
    assert_eq!(entries[entries.len() - 3..], expected);
    client.remove_service(by("deployer", named("shop_web"))).await.unwrap();
    team.manager.stop().await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_limited_call_gets_no_right_of_the_node_that_forwards_it() {
    let team = team().await;
    let worker = join(&team.manager, &team.join_tokens).await;
    let (node, consensus) = (worker.identity().node, &team.manager.core().consensus);
    let mut client = ControlApiClient::new(worker.channel(team.address));
    assert_eq!(
        client.list_services(by("admin", pb::ListServicesRequest::default())).await.unwrap_err().code(),
        Code::PermissionDenied
    );
    let version = consensus.local().state.node(node).unwrap().meta.version;
    let spec = NodeSpec { control: Control::Read, ..NodeSpec::default() };
    consensus.propose_own(Body::UpdateNode { node, version, spec }).await.unwrap();
    assert_eq!(
        client
            .list_services(by("viewer", pb::ListServicesRequest::default()))
            .await
            .unwrap()
            .into_inner()
            .services
            .len(),
        1
    );
    assert_eq!(client.remove_stack(by("admin", named("shop"))).await.unwrap_err().code(), Code::PermissionDenied);

    let itself = pb::RemoveNodeRequest { name: node.to_string(), force: true };
    let mut read_only = Request::new(itself.clone());
    read_only.metadata_mut().insert(LIMIT_KEY, READ_ONLY.parse().unwrap());
    for request in [by("viewer", itself.clone()), read_only] {
        assert_eq!(client.remove_node(request).await.unwrap_err().code(), Code::PermissionDenied);
    }
    client.remove_node(itself).await.unwrap();

    let channel = team.credentials.channel(team.address);
    let mut managers = pb::managers_client::ManagersClient::new(channel.clone());
    managers.read_index(pb::ReadIndexRequest::default()).await.unwrap();
    let mut dispatcher = pb::dispatcher_client::DispatcherClient::new(channel.clone());
    let mut authority = pb::ca_client::CaClient::new(channel);
    for refused in [
        managers.read_index(by("admin", pb::ReadIndexRequest::default())).await.unwrap_err(),
        dispatcher.needed_images(by("admin", pb::NeededImagesRequest::default())).await.unwrap_err(),
        authority.issue_certificate(by("admin", pb::IssueCertificateRequest::default())).await.unwrap_err(),
    ] {
        assert!(refused.message().contains("takes no access token"), "{refused}");
    }
    team.manager.stop().await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_stream_shows_only_the_tokens_stack_and_ends_with_the_token() {
    let mut team = team().await;
    let mut events = team.client.events(by("viewer", pb::EventsRequest::default())).await.unwrap().into_inner();
    for stack in ["blog", "shop"] {
        team.client.create_service(create(&service(stack, "db"))).await.unwrap();
    }
    let event = loop {
        let event = events.message().await.unwrap().unwrap();
        if event.action == "create" {
            break event;
        }
    };
    assert_eq!(event.attributes["name"], "shop_db");
    assert!(!event.attributes.contains_key("rswarm.stack"), "{event:?}");
    let removal = pb::ChangeAccessRequest { change: Some(Change::RemoveToken("viewer".into())) };
    team.client.change_access(removal).await.unwrap();
    let ended = loop {
        match tokio::time::timeout(Duration::from_secs(20), events.message()).await.unwrap() {
            Ok(event) => assert!(event.is_some(), "the stream ended without an error"),
            Err(status) => break status,
        }
    };
    assert_eq!(ended.code(), Code::Unauthenticated);
    team.manager.stop().await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn an_admin_who_locks_a_stack_is_warned_and_plans_are_refused_like_deploys() {
    let mut team = team().await;
    let change = StackChange { name: "shop".into(), prune: true, ..StackChange::default() }.to_pb();
    team.client.plan_stack(by("deployer", change.clone())).await.unwrap();
    for (stack, is_warned) in [("blog", false), ("shop", true)] {
        let mut spec = service(stack, "agent");
        spec.task.container.mounts = vec![parse_mount("type=bind,src=/,target=/host").unwrap()];
        let warnings = team.client.create_service(create(&spec)).await.unwrap().into_inner().warnings;
        assert_eq!(warnings.concat().contains("only admins can change"), is_warned, "{warnings:?}");
    }
    let planned = team.client.plan_stack(by("deployer", change.clone())).await.unwrap_err();
    let deployed = team.client.deploy_stack(by("deployer", change)).await.unwrap_err();
    assert_eq!((planned.code(), planned.message()), (Code::PermissionDenied, deployed.message()));
    team.manager.stop().await;
}
