//! gRPC service of the node's own API, with one line for each call.

use futures::stream::BoxStream;
use rswarm_api::pb;
use rswarm_api::pb::node_api_server::NodeApi;
use tonic::{Request, Response, Status, Streaming};

use super::LocalApi;
use super::backup::BackupStream;
use super::builds::BuildStream;
use super::containers::{LogStream, RunStream};
use super::enter::EnterStream;
use super::events::EventStream;
use super::image_store::ArchiveStream;

type Answer<T> = Result<Response<T>, Status>;
/// Progress reports of a pull or push.
pub(super) type ProgressStream = BoxStream<'static, Result<pb::ImageProgress, Status>>;

macro_rules! forward {
    (
        to_the_end { $($done:ident($done_message:ty) -> $done_answer:ty = $done_method:ident;)* }
        while_heard { $($name:ident($message:ty) -> $answer:ty = $method:ident;)* }
    ) => {
        #[tonic::async_trait]
        impl NodeApi for LocalApi {
            type PullImageStream = ProgressStream;
            type PushImageStream = ProgressStream;
            type SaveImagesStream = ArchiveStream;
            type ExportContainerStream = ArchiveStream;
            type RunContainerStream = RunStream;
            type ContainerLogsStream = LogStream;
            type EnterStream = EnterStream;
            type SaveBackupStream = BackupStream;
            type EventsStream = EventStream;
            type BuildStream = BuildStream;
            $(
                async fn $done(&self, request: Request<$done_message>) -> Answer<$done_answer> {
                    let (api, message) = (self.clone(), request.into_inner());
                    self.to_the_end(async move { api.$done_method(message).await }).await.map(Response::new)
                }
            )*
            $(
                async fn $name(&self, request: Request<$message>) -> Answer<$answer> {
                    self.$method(request.into_inner()).await.map(Response::new)
                }
            )*
        }
    };
}

forward! {
    // These calls continue if the client disconnects, so that nothing stays incomplete.
    to_the_end {
        init(pb::InitRequest) -> pb::InitReply = init;
        join(pb::JoinRequest) -> pb::JoinReply = join;
        leave(pb::LeaveRequest) -> pb::Empty = leave;
        unlock(pb::UnlockKey) -> pb::Empty = unlock;
        restore_backup(Streaming<pb::RestorePart>) -> pb::InitReply = restore_backup;
        restore_from_target(pb::RestoreFromTargetRequest) -> pb::RestoredFromTarget = restore_from;
        remove_container(pb::RemoveContainerRequest) -> pb::Empty = remove_one;
        rename_container(pb::RenameContainerRequest) -> pb::Empty = rename_one;
        update_container(pb::UpdateContainerRequest) -> pb::Empty = update_one;
        connect_network(pb::ConnectNetworkRequest) -> pb::Empty = connect_one;
        disconnect_network(pb::DisconnectNetworkRequest) -> pb::Empty = disconnect_one;
        remove_link(pb::RemoveLinkRequest) -> pb::Empty = unlink_one;
        remove_image(pb::RemoveImageRequest) -> pb::RemoveImageReply = drop_image;
        tag_image(pb::TagImageRequest) -> pb::Empty = name_image;
        prune_images(pb::PruneImagesRequest) -> pb::PruneImagesReply = prune;
        prune_build_cache(pb::PruneBuildCacheRequest) -> pb::BuildCacheList = prune_cache;
        create_volume(pb::Volume) -> pb::Volume = make_volume;
        remove_volume(pb::RemoveVolumeRequest) -> pb::Empty = drop_volume;
        create_network(pb::NetworkSpec) -> pb::Network = make_network;
        remove_network(pb::Ref) -> pb::Empty = drop_network;
    }
    while_heard {
        info(pb::Empty) -> pb::NodeInfo = node_info;
        save_backup(pb::Empty) -> BackupStream = save_backup;
        containers(pb::ContainersRequest) -> pb::ContainerList = container_list;
        run_container(pb::RunContainerRequest) -> RunStream = run_new;
        start_container(pb::StartContainerRequest) -> pb::Empty = start_one;
        stop_container(pb::StopContainerRequest) -> pb::Empty = stop_one;
        restart_container(pb::StopContainerRequest) -> pb::Empty = restart_one;
        kill_container(pb::KillContainerRequest) -> pb::Empty = kill_one;
        wait_container(pb::WaitContainerRequest) -> pb::ContainerEnd = wait_for_one;
        container_logs(pb::LogsRequest) -> LogStream = logs_of_one;
        enter(Streaming<pb::EnterMessage>) -> EnterStream = enter_one;
        pause_container(pb::Ref) -> pb::Empty = pause_one;
        unpause_container(pb::Ref) -> pb::Empty = unpause_one;
        inspect_container(pb::Ref) -> pb::ContainerDetails = inspect_one;
        container_changes(pb::Ref) -> pb::PathChanges = changes_of_one;
        export_container(pb::Ref) -> ArchiveStream = export_one;
        commit_container(pb::CommitRequest) -> pb::ImageMade = commit_one;
        resolve_image(pb::ResolveImageRequest) -> pb::ResolvedImage = resolve;
        pull_image(pb::PullImageRequest) -> ProgressStream = pull;
        push_image(pb::PullImageRequest) -> ProgressStream = push;
        load_image(Streaming<pb::ImageChunk>) -> pb::LoadImageReply = load;
        import_image(Streaming<pb::ImportPart>) -> pb::ImageMade = import;
        search_images(pb::SearchRequest) -> pb::SearchReply = search;
        list_images(pb::Empty) -> pb::ImageList = image_list;
        follow_image_name(pb::Ref) -> pb::Empty = follow_one_name;
        inspect_image(pb::Ref) -> pb::ImageDetails = image_details;
        save_images(pb::SaveImagesRequest) -> ArchiveStream = save;
        build(Streaming<pb::BuildInput>) -> BuildStream = start_build;
        list_build_cache(pb::Empty) -> pb::BuildCacheList = cache_list;
        check_login(pb::LoginRequest) -> pb::LoginReply = login;
        list_volumes(pb::Empty) -> pb::VolumeList = volume_list;
        get_volume(pb::Ref) -> pb::Volume = volume;
        needed_volumes(pb::VolumeNames) -> pb::VolumeNames = volumes_of_services;
        measure_volumes(pb::Empty) -> pb::VolumeList = volume_sizes;
        events(pb::EventsRequest) -> EventStream = event_stream;
        list_networks(pb::Empty) -> pb::LocalNetworkList = network_list;
        get_network(pb::Ref) -> pb::LocalNetwork = network;
    }
}
