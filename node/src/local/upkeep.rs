//! Lists and changes this node's images and standalone containers for an admin on another node.

use rswarm_api::pb;
use rswarm_api::pb::upkeep_order::Verb;
use rswarm_client::Daemon;
use tonic::Status;

/// `own` is a client of this node's socket.
pub async fn perform(api: &super::LocalApi, own: &Daemon, order: pb::UpkeepOrder) -> Result<pb::NodeContents, Status> {
    let (mut node, verb, name) = (own.local(), order.verb(), order.container);
    let mut answer = pb::NodeContents::default();
    let bytes = |list: pb::BuildCacheList| {
        list.records.iter().filter(|record| !record.is_shared).map(|record| record.size).sum::<u64>()
    };
    match verb {
        Verb::List => {
            let all = node.containers(pb::ContainersRequest { all: true, size: false }).await?.into_inner().containers;
            answer.used_images = all.iter().map(|container| container.image_id.clone()).collect();
            answer.containers = all.into_iter().filter(|container| container.service.is_empty()).collect();
            answer.images = node.list_images(pb::Empty {}).await?.into_inner().images;
            answer.cache_bytes = bytes(node.list_build_cache(pb::Empty {}).await?.into_inner());
        }
        Verb::Prune | Verb::PruneAll => {
            let all = verb == Verb::PruneAll;
            answer.reclaimed =
                node.prune_images(pb::PruneImagesRequest { all, ..Default::default() }).await?.into_inner().reclaimed;
            answer.reclaimed += bytes(
                node.prune_build_cache(pb::PruneBuildCacheRequest { all, ..Default::default() }).await?.into_inner(),
            );
        }
        Verb::Clean | Verb::ListLeftovers => return api.clean_on_request(verb == Verb::ListLeftovers).await,
        Verb::Start => drop(node.start_container(pb::StartContainerRequest { name, is_attached: false }).await?),
        Verb::Stop => {
            drop(node.stop_container(pb::StopContainerRequest { name, stop: Some(Default::default()) }).await?)
        }
        Verb::RemoveVolume => drop(node.remove_volume(pb::RemoveVolumeRequest { name, force: true }).await?),
        Verb::Remove => drop(node.remove_container(pb::RemoveContainerRequest { name, ..Default::default() }).await?),
    }
    Ok(answer)
}
