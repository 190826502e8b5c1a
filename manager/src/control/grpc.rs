//! Implements the gRPC service `ControlApi` by forwarding each call to a method of [`ControlService`].

use futures::stream::BoxStream;
use rswarm_api::grpc::Reply;
use rswarm_api::pb;
use rswarm_api::pb::control_api_server::ControlApi;
use tonic::{Request, Response, Status, Streaming};

use super::ControlService;
use super::claim::Claim;
use super::cluster::doctor::DiagnoseStream;
use super::enter::EnterStream;
use super::events::EventStream;
use super::logs::LogStream;
use super::services::watch::ProgressStream;

type Stream<T> = BoxStream<'static, Result<T, Status>>;

/// A row may end with the field of the message that names the object, for the audit log's entry about a refusal.
macro_rules! forward {
    ($($name:ident($message:ty) -> $answer:ty = $method:ident $(, $object:ident)?;)*) => {
        impl ControlApi for ControlService {
            type WatchServiceStream = ProgressStream;
            type LogsStream = LogStream;
            type EdgeLogsStream = LogStream;
            type EnterStream = EnterStream;
            type DiagnoseStream = DiagnoseStream;
            type EventsStream = EventStream;
            type WatchClusterStream = Stream<pb::ClusterRows>;
            type ReadAuditStream = Stream<pb::AuditBatch>;
            $(
                fn $name(&self, request: Request<$message>) -> Reply<'_, $answer> {
                    Box::pin(async move {
                        let (call, claim) = (stringify!($name), Claim::of(&request)?);
                        let object = String::new() $(+ request.get_ref().$object.as_str())?;
                        let status = match self.admit(&claim, call).await {
                            Ok(()) => match self.$method(request).await {
                                Ok(answer) => return Ok(Response::new(answer)),
                                Err(status) => status,
                            },
                            Err(status) => status,
                        };
                        Err(self.failed(&claim, call, &object, status).await)
                    })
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
    test_notify(pb::Empty) -> pb::NotifyTest = send_test_alert;
    get_alerts(pb::Empty) -> pb::Alerts = alert_record;
    list_nodes(pb::ListNodesRequest) -> pb::NodeList = nodes;
    get_node(pb::Ref) -> pb::NodeView = node;
    update_node(pb::UpdateNodeRequest) -> pb::Empty = change_node, name;
    remove_node(pb::RemoveNodeRequest) -> pb::Empty = drop_node, name;
    create_network(pb::NetworkSpec) -> pb::Ref = make_network, name;
    list_networks(pb::ListNetworksRequest) -> pb::NetworkList = networks;
    get_network(pb::Ref) -> pb::Network = network;
    update_network(pb::UpdateNetworkRequest) -> pb::Ref = change_network, name;
    remove_network(pb::Ref) -> pb::Empty = drop_network, name;
    create_payload(pb::NewPayload) -> pb::Payload = make_payload;
    update_payload(pb::UpdatePayloadRequest) -> pb::Payload = change_payload;
    list_payloads(pb::PayloadRef) -> pb::PayloadList = payloads;
    get_payload(pb::PayloadRef) -> pb::Payload = payload, name;
    remove_payload(pb::PayloadRef) -> pb::Empty = drop_payload, name;
    set_backup_target(pb::SetBackupTargetRequest) -> pb::Empty = change_backup_target, name;
    list_backup_targets(pb::Empty) -> pb::BackupTargetList = backup_targets;
    remove_backup_target(pb::Ref) -> pb::Empty = drop_backup_target, name;
    list_backups(pb::ListBackupsRequest) -> pb::StoredBackupList = backups;
    create_service(pb::CreateServiceRequest) -> pb::ServiceAnswer = make_service;
    update_service(pb::UpdateServiceRequest) -> pb::ServiceAnswer = change_service, name;
    promote_service(pb::PromoteServiceRequest) -> pb::ServiceAnswer = promote_canaries, name;
    remove_service(pb::Ref) -> pb::Empty = drop_service, name;
    list_services(pb::ListServicesRequest) -> pb::ServiceList = services;
    get_service(pb::Ref) -> pb::ServiceView = service, name;
    list_tasks(pb::ListTasksRequest) -> pb::TaskList = tasks;
    get_task(pb::Ref) -> pb::Task = task;
    explain_tasks(pb::ListTasksRequest) -> pb::ExplanationList = explain;
    list_troubles(pb::TroublesRequest) -> pb::TroubleList = troubles;
    rebalance_services(pb::RebalanceRequest) -> pb::RebalancePlan = rebalance;
    watch_service(pb::Ref) -> ProgressStream = watch, name;
    logs(pb::LogsRequest) -> LogStream = log_stream, name;
    enter(Streaming<pb::EnterMessage>) -> EnterStream = enter;
    diagnose(pb::DiagnoseRequest) -> DiagnoseStream = diagnose_cluster;
    events(pb::EventsRequest) -> EventStream = event_stream;
    list_cluster_volumes(pb::ListClusterVolumesRequest) -> pb::VolumeViewList = volumes;
    get_cluster_volume(pb::Ref) -> pb::VolumeView = volume;
    change_volume(pb::ChangeVolumeRequest) -> pb::VolumeAnswer = alter_volume, name;
    plan_drain(pb::DrainRequest) -> pb::DrainPlan = drain_plan;
    plan_loss(pb::LossRequest) -> pb::LossPlan = loss_plan;
    change_address(pb::AddressRequest) -> pb::Empty = set_address, address;
    find_image(pb::Ref) -> pb::FoundImage = find_image;
    list_domains(pb::Ref) -> pb::DomainList = domains;
    retry_certificate(pb::Ref) -> pb::Empty = retry_domain, name;
    get_edge_root(pb::Empty) -> pb::GetRootCaReply = edge_root;
    edge_logs(pb::LogsRequest) -> LogStream = edge_log_stream, name;
    deploy_stack(pb::StackChange) -> pb::StackAnswer = deploy, name;
    remove_stack(pb::Ref) -> pb::StackAnswer = drop_stack, name;
    plan_stack(pb::StackChange) -> pb::StackPlan = plan_stack_change, name;
    get_stack_home(pb::Ref) -> pb::StackHome = stack_home, name;
    get_stack_data(pb::Ref) -> pb::StackDataView = stack_data, name;
    change_stack_data(pb::StackDataRequest) -> pb::StackAnswer = change_data, stack;
    edit_stack(pb::StackEdit) -> pb::StackAnswer = change_record, stack;
    get_tags(pb::TagsRequest) -> pb::TagList = tags, stack;
    record_pull(pb::TagRecord) -> pb::Empty = note_pull, name;
    forget_images(pb::ImageDigests) -> pb::Empty = note_removal;
    get_stack_source(pb::StackSourceRequest) -> pb::StackSourceView = stack_source, name;
    follow_stack(pb::FollowChange) -> pb::Empty = change_follow, stack;
    get_follow(pb::Ref) -> pb::FollowView = follow_view, name;
    send_webhook(pb::Webhook) -> pb::Empty = take_webhook;
    resolve_stack_image(pb::StackImage) -> pb::ResolvedImage = stack_image, stack;
    keep_up_node(pb::UpkeepOrder) -> pb::NodeContents = upkeep, node;
    get_stack_history(pb::Ref) -> pb::StackHistory = stack_history, name;
    roll_back_stack(pb::StackRollback) -> pb::StackAnswer = restore_stack, name;
    plan_stack_rollback(pb::StackRollback) -> pb::StackPlan = plan_rollback, name;
    watch_cluster(pb::Empty) -> Stream<pb::ClusterRows> = watch_cluster;
    get_load(pb::LoadRequest) -> pb::Load = load;
    list_incidents(pb::IncidentsRequest) -> pb::IncidentList = incidents;
    plan_service(pb::UpdateServiceRequest) -> pb::PlannedService = plan_service, name;
    get_caller(pb::Empty) -> pb::CallerView = caller;
    list_access(pb::Empty) -> pb::AccessList = access_list;
    change_access(pb::ChangeAccessRequest) -> pb::AccessAnswer = alter_access;
    change_stack_keys(pb::StackKeysRequest) -> pb::StackKeyList = stack_keys;
    get_sign_in_options(pb::Empty) -> pb::SignInOptions = sign_in_options;
    sign_in(pb::SignInRequest) -> pb::CallerView = sign_in;
    sign_out(pb::Empty) -> pb::Empty = sign_out;
    change_password(pb::ChangePasswordRequest) -> pb::Empty = change_own_password;
    note_node_call(pb::NodeCall) -> pb::Empty = note_call, object;
    read_audit(pb::AuditRequest) -> Stream<pb::AuditBatch> = audit_stream;
}
