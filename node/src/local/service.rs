//! gRPC service of the node's own API, with one line for each call. The line's section says who may make the call.

use futures::stream::BoxStream;
use rswarm_api::grpc::Reply;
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

/// Progress reports of a pull or push.
pub(super) type ProgressStream = BoxStream<'static, Result<pb::ImageProgress, Status>>;

macro_rules! forward {
    (
        to_the_end { $($done:ident($done_message:ty) -> $done_answer:ty = $done_method:ident [$($done_name:ident),*];)* }
        while_heard { $($heard:ident($heard_message:ty) -> $heard_answer:ty = $heard_method:ident [$($heard_name:ident),*];)* }
        streams { $($open:ident($open_message:ty) -> $open_answer:ty = $open_method:ident [$($open_name:ident),*];)* }
        reads { $($read:ident($read_message:ty) -> $read_answer:ty = $read_method:ident;)* }
        checked_by_method { $($name:ident($message:ty) -> $answer:ty = $method:ident;)* }
    ) => {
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
                fn $done(&self, request: Request<$done_message>) -> Reply<'_, $done_answer> {
                    Box::pin(async move {
                        let (metadata, _, message) = request.into_parts();
                        let visitor = self.visitor(metadata).await?;
                        visitor.admit(stringify!($done), &[$(message.$done_name.as_str()),*]).await?;
                        let api = self.clone();
                        self.to_the_end(async move { api.$done_method(message).await }).await.map(Response::new)
                    })
                }
            )*
            $(
                fn $heard(&self, request: Request<$heard_message>) -> Reply<'_, $heard_answer> {
                    Box::pin(async move {
                        let (metadata, _, message) = request.into_parts();
                        let visitor = self.visitor(metadata).await?;
                        visitor.admit(stringify!($heard), &[$(message.$heard_name.as_str()),*]).await?;
                        self.$heard_method(message).await.map(Response::new)
                    })
                }
            )*
            $(
                fn $open(&self, request: Request<$open_message>) -> Reply<'_, $open_answer> {
                    Box::pin(async move {
                        let (metadata, _, message) = request.into_parts();
                        let visitor = self.visitor(metadata).await?;
                        visitor.admit(stringify!($open), &[$(message.$open_name.as_str()),*]).await?;
                        let items = self.$open_method(message).await?;
                        Ok(Response::new(visitor.while_permitted(items)))
                    })
                }
            )*
            $(
                fn $read(&self, request: Request<$read_message>) -> Reply<'_, $read_answer> {
                    Box::pin(async move {
                        let (metadata, _, message) = request.into_parts();
                        let visitor = self.visitor(metadata).await?;
                        visitor.needs_admin(stringify!($read))?;
                        self.$read_method(message).await.map(Response::new)
                    })
                }
            )*
            $(
                fn $name(&self, request: Request<$message>) -> Reply<'_, $answer> {
                    Box::pin(async move {
                        let (metadata, _, message) = request.into_parts();
                        let visitor = self.visitor(metadata).await?;
                        self.$method(&visitor, message).await.map(Response::new)
                    })
                }
            )*
        }
    };
}

forward! {
    // Calls for admins. They continue if the client disconnects, so that nothing stays incomplete. The journal gets
    // each call, with the fields in brackets.
    to_the_end {
        init(pb::InitRequest) -> pb::InitReply = init [];
        join(pb::JoinRequest) -> pb::JoinReply = join [remote];
        leave(pb::LeaveRequest) -> pb::Empty = leave [];
        unlock(pb::UnlockKey) -> pb::Empty = unlock [];
        restore_backup(Streaming<pb::RestorePart>) -> pb::InitReply = restore_backup [];
        restore_from_target(pb::RestoreFromTargetRequest) -> pb::RestoredFromTarget = restore_from [];
        remove_container(pb::RemoveContainerRequest) -> pb::Empty = remove_one [name];
        rename_container(pb::RenameContainerRequest) -> pb::Empty = rename_one [name, to];
        update_container(pb::UpdateContainerRequest) -> pb::Empty = update_one [name];
        connect_network(pb::ConnectNetworkRequest) -> pb::Empty = connect_one [network, container];
        disconnect_network(pb::DisconnectNetworkRequest) -> pb::Empty = disconnect_one [network, container];
        remove_link(pb::RemoveLinkRequest) -> pb::Empty = unlink_one [container, link];
        remove_image(pb::RemoveImageRequest) -> pb::RemoveImageReply = drop_image [reference];
        tag_image(pb::TagImageRequest) -> pb::Empty = name_image [source, target];
        prune_images(pb::PruneImagesRequest) -> pb::PruneImagesReply = prune [];
        prune_build_cache(pb::PruneBuildCacheRequest) -> pb::BuildCacheList = prune_cache [];
        create_volume(pb::Volume) -> pb::Volume = make_volume [name];
        remove_volume(pb::RemoveVolumeRequest) -> pb::Empty = drop_volume [name];
        create_network(pb::NetworkSpec) -> pb::Network = make_network [name];
        remove_network(pb::Ref) -> pb::Empty = drop_network [name];
    }
    // For admins, and written to the journal.
    while_heard {
        start_container(pb::StartContainerRequest) -> pb::Empty = start_one [name];
        stop_container(pb::StopContainerRequest) -> pb::Empty = stop_one [name];
        restart_container(pb::StopContainerRequest) -> pb::Empty = restart_one [name];
        kill_container(pb::KillContainerRequest) -> pb::Empty = kill_one [name];
        pause_container(pb::Ref) -> pb::Empty = pause_one [name];
        unpause_container(pb::Ref) -> pb::Empty = unpause_one [name];
        commit_container(pb::CommitRequest) -> pb::ImageMade = commit_one [container];
        load_image(Streaming<pb::ImageChunk>) -> pb::LoadImageReply = load [];
        import_image(Streaming<pb::ImportPart>) -> pb::ImageMade = import [];
    }
    // Like `while_heard`. They end when the caller's token does.
    streams {
        export_container(pb::Ref) -> ArchiveStream = export_one [name];
        pull_image(pb::PullImageRequest) -> ProgressStream = pull [reference];
        push_image(pb::PullImageRequest) -> ProgressStream = push [reference];
        save_images(pb::SaveImagesRequest) -> ArchiveStream = save [];
        build(Streaming<pb::BuildInput>) -> BuildStream = start_build [];
    }
    // Calls for admins. The journal gets only refusals.
    reads {
        wait_container(pb::WaitContainerRequest) -> pb::ContainerEnd = wait_for_one;
        container_changes(pb::Ref) -> pb::PathChanges = changes_of_one;
        search_images(pb::SearchRequest) -> pb::SearchReply = search;
        follow_image_name(pb::Ref) -> pb::Empty = follow_one_name;
        inspect_image(pb::Ref) -> pb::ImageDetails = image_details;
        list_build_cache(pb::Empty) -> pb::BuildCacheList = cache_list;
        check_login(pb::LoginRequest) -> pb::LoginReply = login;
        needed_volumes(pb::VolumeNames) -> pb::VolumeNames = volumes_of_services;
        look_up(pb::LookupRequest) -> pb::LookupReply = look_up_for_client;
        measure_volumes(pb::Empty) -> pb::VolumeList = volume_sizes;
    }
    // These methods get the caller, and decide themselves.
    checked_by_method {
        info(pb::InfoRequest) -> pb::NodeInfo = info_for;
        save_backup(pb::Empty) -> BackupStream = save_backup;
        containers(pb::ContainersRequest) -> pb::ContainerList = containers_for;
        run_container(pb::RunContainerRequest) -> RunStream = run_for;
        container_logs(pb::LogsRequest) -> LogStream = logs_for;
        enter(Streaming<pb::EnterMessage>) -> EnterStream = enter_one;
        inspect_container(pb::Ref) -> pb::ContainerDetails = inspect_for;
        resolve_image(pb::ResolveImageRequest) -> pb::ResolvedImage = resolve_for;
        list_images(pb::Empty) -> pb::ImageList = images_for;
        list_volumes(pb::Empty) -> pb::VolumeList = volumes_for;
        get_volume(pb::Ref) -> pb::Volume = volume_for;
        events(pb::EventsRequest) -> EventStream = events_for;
        list_networks(pb::Empty) -> pb::LocalNetworkList = networks_for;
        get_network(pb::Ref) -> pb::LocalNetwork = network_for;
    }
}
