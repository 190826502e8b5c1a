//! Implements the gRPC service `ControlApi` by forwarding each call to a method of [`ControlService`].

use rswarm_api::pb;
use rswarm_api::pb::control_api_server::ControlApi;
use tonic::{Request, Response, Status, Streaming};

use super::ControlService;
use super::doctor::DiagnoseStream;
use super::enter::EnterStream;
use super::events::EventStream;
use super::logs::LogStream;
use super::watch::ProgressStream;

type Answer<T> = Result<Response<T>, Status>;

macro_rules! forward {
    ($($name:ident($message:ty) -> $answer:ty = $method:ident;)*) => {
        #[tonic::async_trait]
        impl ControlApi for ControlService {
            type WatchServiceStream = ProgressStream;
            type LogsStream = LogStream;
            type EdgeLogsStream = LogStream;
            type EnterStream = EnterStream;
            type DiagnoseStream = DiagnoseStream;
            type EventsStream = EventStream;
            $(
                async fn $name(&self, request: Request<$message>) -> Answer<$answer> {
                    self.$method(request).await.map(Response::new)
                }
            )*
        }
    };
}

forward! {
    get_cluster(pb::Empty) -> pb::Cluster = cluster;
    update_cluster(pb::UpdateClusterRequest) -> pb::Empty = change_cluster;
    get_tokens(pb::Empty) -> pb::JoinTokens = tokens;
    rotate_tokens(pb::RotateTokensRequest) -> pb::JoinTokens = rotate;
    get_unlock_key(pb::Empty) -> pb::UnlockKey = unlock_key;
    apply_autolock(pb::ApplyAutolockRequest) -> pb::ApplyAutolockReply = apply_autolock;
    change_root(pb::ChangeRootRequest) -> pb::Empty = change_root;
    list_nodes(pb::Empty) -> pb::NodeList = nodes;
    get_node(pb::Ref) -> pb::NodeView = node;
    update_node(pb::UpdateNodeRequest) -> pb::Empty = change_node;
    remove_node(pb::RemoveNodeRequest) -> pb::Empty = drop_node;
    create_network(pb::NetworkSpec) -> pb::Ref = make_network;
    list_networks(pb::Empty) -> pb::NetworkList = networks;
    get_network(pb::Ref) -> pb::Network = network;
    remove_network(pb::Ref) -> pb::Empty = drop_network;
    create_payload(pb::NewPayload) -> pb::Payload = make_payload;
    update_payload(pb::UpdatePayloadRequest) -> pb::Payload = change_payload;
    list_payloads(pb::PayloadRef) -> pb::PayloadList = payloads;
    get_payload(pb::PayloadRef) -> pb::Payload = payload;
    remove_payload(pb::PayloadRef) -> pb::Empty = drop_payload;
    set_backup_target(pb::SetBackupTargetRequest) -> pb::Empty = change_backup_target;
    list_backup_targets(pb::Empty) -> pb::BackupTargetList = backup_targets;
    remove_backup_target(pb::Ref) -> pb::Empty = drop_backup_target;
    list_backups(pb::ListBackupsRequest) -> pb::StoredBackupList = backups;
    create_service(pb::CreateServiceRequest) -> pb::ServiceAnswer = make_service;
    update_service(pb::UpdateServiceRequest) -> pb::ServiceAnswer = change_service;
    remove_service(pb::Ref) -> pb::Empty = drop_service;
    list_services(pb::Empty) -> pb::ServiceList = services;
    get_service(pb::Ref) -> pb::ServiceView = service;
    list_tasks(pb::ListTasksRequest) -> pb::TaskList = tasks;
    get_task(pb::Ref) -> pb::Task = task;
    explain_tasks(pb::ListTasksRequest) -> pb::ExplanationList = explain;
    list_troubles(pb::Empty) -> pb::TroubleList = troubles;
    rebalance_services(pb::RebalanceRequest) -> pb::RebalancePlan = rebalance;
    watch_service(pb::Ref) -> ProgressStream = watch;
    logs(pb::LogsRequest) -> LogStream = log_stream;
    enter(Streaming<pb::EnterMessage>) -> EnterStream = enter;
    diagnose(pb::Empty) -> DiagnoseStream = diagnose_cluster;
    events(pb::EventsRequest) -> EventStream = event_stream;
    list_cluster_volumes(pb::ListClusterVolumesRequest) -> pb::VolumeViewList = volumes;
    get_cluster_volume(pb::Ref) -> pb::VolumeView = volume;
    change_volume(pb::ChangeVolumeRequest) -> pb::VolumeAnswer = alter_volume;
    plan_drain(pb::DrainRequest) -> pb::DrainPlan = drain_plan;
    find_image(pb::Ref) -> pb::FoundImage = find_image;
    list_domains(pb::Ref) -> pb::DomainList = domains;
    retry_certificate(pb::Ref) -> pb::Empty = retry_domain;
    get_edge_root(pb::Empty) -> pb::GetRootCaReply = edge_root;
    edge_logs(pb::LogsRequest) -> LogStream = edge_log_stream;
    deploy_stack(pb::StackChange) -> pb::StackAnswer = deploy;
    remove_stack(pb::Ref) -> pb::StackAnswer = drop_stack;
    plan_stack(pb::StackChange) -> pb::StackPlan = plan_stack_change;
}
