//! Lists and changes this node's images and standalone containers for an admin on another node, and answers the
//! managers before they change services.

use std::io;
use std::path::Path;
use std::time::{Duration, Instant};

use rswarm_api::pb;
use rswarm_api::pb::upkeep_order::Verb;
use rswarm_api::wire::Wire as _;
use rswarm_client::Daemon;
use rswarm_image::RegistryAuth;
use rswarm_runtime::volume::VolumeError;
use rswarm_types::errors::chain;
use rswarm_types::spec::{Mount, STACK_LABEL};
use rswarm_worker::tracked_files::{Places, Step, deliver};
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
            let all = node
                .containers(pb::ContainersRequest { all: true, size: false, ids: Vec::new() })
                .await?
                .into_inner()
                .containers;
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
        Verb::PreparePaths => {
            let api = api.clone();
            let preparing = move || order.paths.iter().map(|path| prepare_path(&api, path)).collect();
            let prepared = rswarm_runtime::blocking(preparing).await.map_err(io::Error::other).flatten();
            answer.paths = prepared.map_err(|error| Status::internal(error.to_string()))?;
        }
        Verb::ReadImageVolumes => {
            let pb::ResolveImageOrder { image, registry_auth } = order.image.unwrap_or_default();
            let auth = RegistryAuth::from_docker_header(&registry_auth)
                .map_err(|error| Status::invalid_argument(chain(&error)))?;
            let declared = Box::pin(api.daemon.images.volumes_of(&image, auth.as_ref())).await;
            answer.image_volumes = declared.map_err(|error| Status::unavailable(chain(&error)))?;
        }
        Verb::CountRefusals => {
            let counts = api.worker().await?.refusals().await.map_err(Status::unavailable)?.into_iter();
            answer.refusals = counts
                .map(|own| pb::Refusals { task: own.task.to_pb(), incoming: own.incoming, outgoing: own.outgoing })
                .collect();
        }
        Verb::ProbeAddress => {
            let address = name.parse().map_err(|_| Status::invalid_argument("invalid address"))?;
            let asked = rswarm_worker::is_address_answered(address).await;
            answer.is_answered = asked.map_err(|error| Status::failed_precondition(error.to_string()))?;
        }
        Verb::Start => drop(node.start_container(pb::StartContainerRequest { name, is_attached: false }).await?),
        Verb::Stop => {
            drop(node.stop_container(pb::StopContainerRequest { name, stop: Some(Default::default()) }).await?)
        }
        Verb::RemoveVolume => drop(node.remove_volume(pb::RemoveVolumeRequest { name, force: true }).await?),
        Verb::DeleteVolumesOfStack => {
            for volume in order.volumes {
                delete_volume(api, &name, &volume).await?;
            }
        }
        Verb::Remove => drop(node.remove_container(pb::RemoveContainerRequest { name, ..Default::default() }).await?),
    }
    Ok(answer)
}

/// Deletes a volume that a stack has created. A managed volume stays, but no container may use it either.
async fn delete_volume(api: &super::LocalApi, stack: &str, name: &str) -> Result<(), Status> {
    /// The node deletes the containers of the stack's tasks a moment after they have ended.
    const PATIENCE: Duration = Duration::from_secs(10);
    const PAUSE: Duration = Duration::from_millis(20);
    let (volumes, began) = (&api.daemon.volumes, Instant::now());
    loop {
        let removed = match volumes.stored(name) {
            Ok(volume) if volume.wish.labels.get(STACK_LABEL).is_none_or(|own| own != stack) => return Ok(()),
            Ok(_) => volumes.remove(name, false).await.map(drop),
            Err(error) => Err(error),
        };
        match removed {
            Ok(()) | Err(VolumeError::NotFound(_) | VolumeError::Managed(_)) => return Ok(()),
            Err(VolumeError::InUse { .. }) if began.elapsed() < PATIENCE => tokio::time::sleep(PAUSE).await,
            Err(error) => return Err(Status::failed_precondition(chain(&error))),
        }
    }
}

/// Carries out the order for a path, and returns its facts afterwards. Blocks the thread.
fn prepare_path(api: &super::LocalApi, order: &pb::PathOrder) -> io::Result<pb::PathFacts> {
    if let Some(pb::Delivery { mount, packed, version, writes, overwrites }) = &order.delivery {
        let mount = Mount::from_pb(mount.clone().unwrap_or_default()).map_err(io::Error::other)?;
        let places = Places { volumes: api.daemon.volumes.path(), host: &api.daemon.runtime.host_paths() };
        let step = if *writes { Step::Deploy { overwrites: *overwrites } } else { Step::Check };
        return Ok(pb::PathFacts {
            conflicts: deliver(&places, &mount, packed, *version, step)?,
            ..Default::default()
        });
    }
    let source = match api.daemon.volumes.stored(&order.volume) {
        Ok(mut volume) => volume.wish.options.remove("device").unwrap_or_default(),
        Err(_) => order.path.clone(),
    };
    let (path, runtime) = (Path::new(&source), &api.daemon.runtime);
    if !path.is_absolute() {
        return Ok(pb::PathFacts::default());
    }
    if order.gives_up_disk {
        runtime.used_disks().give_up(path)?;
    }
    let missing_disk = runtime.used_disks().missing_for(path)?.map(|disk| disk.point.display().to_string());
    if order.creates && missing_disk.is_none() {
        runtime.host_paths().create(path, runtime.user_map().filter(|_| !order.shares_users))?;
    }
    let is_missing = !path.try_exists()?;
    let has_content = order.asks_content && !is_missing && !rswarm_worker::is_empty_path(path)?;
    Ok(pb::PathFacts { missing_disk: missing_disk.unwrap_or_default(), is_missing, has_content, conflicts: Vec::new() })
}
