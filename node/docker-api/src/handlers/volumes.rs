//! Handles `/volumes`, for the volumes of this node.

use std::collections::{BTreeMap, BTreeSet};

use bollard_stubs::models::VolumeCreateRequest;
use futures::StreamExt as _;
use http::StatusCode;
use rswarm_api::container::ContainerView;
use rswarm_api::pb;
use rswarm_client::{CALLS_AT_ONCE, reference};
use rswarm_types::conflict::VolumeInUse;
use rswarm_types::parse::fits_name;
use rswarm_types::parse::mount::LOCAL_DRIVER;
use rswarm_types::spec::ANONYMOUS_LABEL;

use crate::answer::{ApiError, Response, empty, json, ok};
use crate::docker_json::volume;
use crate::filters::parse_filters;
use crate::json::{Json, Object, list as rows};
use crate::request::{Request, VERSION_MAX};
use crate::server::Engine;
use crate::specs::is_set;

const FILTERS: [&str; 4] = ["dangling", "driver", "label", "name"];
const PRUNE_FILTERS: [&str; 3] = ["all", "label", "label!"];
/// From this API version on, named volumes are only removed if the client sets `all`.
const SPARES_NAMED: u32 = 42;
const _: () = assert!(SPARES_NAMED < VERSION_MAX);

fn labels(volume: &pb::Volume) -> BTreeMap<String, String> {
    volume.labels.clone().into_iter().collect()
}

/// Returns the names of the volumes that this node's containers use, including stopped containers.
async fn used(engine: &Engine) -> Result<BTreeSet<String>, ApiError> {
    let containers = super::containers::all(engine, false).await?;
    Ok(containers.iter().flat_map(ContainerView::mount_sources).map(str::to_owned).collect())
}

/// Returns which of these volumes services use or wait for.
async fn needed(engine: &Engine, names: Vec<String>) -> Result<Vec<String>, ApiError> {
    if names.is_empty() {
        return Ok(names);
    }
    let request = pb::VolumeNames { names };
    Ok(engine.daemon.node(request, |mut c, r| async move { c.needed_volumes(r).await }).await?.names)
}

pub async fn list(engine: &Engine, asked: &Request) -> Result<Response, ApiError> {
    let filters = parse_filters(asked.option("filters"), &FILTERS)?;
    let dangling = filters.is("dangling")?;
    let mut volumes =
        engine.daemon.node(pb::Empty {}, |mut c, r| async move { c.list_volumes(r).await }).await?.volumes;
    let mut used = BTreeSet::new();
    if dangling.is_some() {
        // Scripts remove dangling volumes, so the list follows the same rule as `prune`.
        used = self::used(engine).await?;
        let free = volumes.iter().filter(|volume| !used.contains(&volume.name)).map(|volume| volume.name.clone());
        let free: Vec<String> = free.collect();
        used.extend(needed(engine, free).await?);
    }
    volumes.retain(|volume| {
        filters.any("name", |pattern| fits_name(pattern, &volume.name))
            && filters.equals("driver", if volume.driver.is_empty() { "local" } else { &volume.driver })
            && filters.labels("label", &labels(volume))
            && dangling.is_none_or(|wanted| wanted != used.contains(&volume.name))
    });
    Ok(ok(Object::new().with("Volumes", rows(&volumes, volume)).with("Warnings", Json::Null)))
}

pub async fn create(engine: &Engine, mut asked: Request) -> Result<Response, ApiError> {
    let given: VolumeCreateRequest = asked.object().await?;
    if is_set(given.cluster_volume_spec.as_ref()) {
        return Err(ApiError::not_yet("ClusterVolumeSpec: cluster volumes are not supported"));
    }
    let wanted = pb::Volume {
        name: given.name.unwrap_or_default(),
        driver: given.driver.unwrap_or_default(),
        labels: given.labels.unwrap_or_default().into_iter().collect(),
        options: given.driver_opts.unwrap_or_default().into_iter().collect(),
        ..Default::default()
    };
    let made = engine.daemon.node(wanted, |mut c, r| async move { c.create_volume(r).await }).await?;
    Ok(json(StatusCode::CREATED, &volume(&made)))
}

pub async fn inspect(engine: &Engine, name: &str) -> Result<Response, ApiError> {
    let found = engine.daemon.node(reference(name), |mut c, r| async move { c.get_volume(r).await }).await;
    Ok(ok(volume(&found.map_err(|status| missing(name, status.into()))?)))
}

/// Uses Docker's message if the volume does not exist. This includes names that no volume can have, because
/// `docker inspect` asks for a volume with the name of any missing object, such as `nginx:1`.
fn missing(name: &str, refused: ApiError) -> ApiError {
    if matches!(refused.code, StatusCode::NOT_FOUND | StatusCode::BAD_REQUEST) {
        ApiError::not_found(format!("get {name}: no such volume"))
    } else {
        refused
    }
}

pub async fn remove(engine: &Engine, asked: &Request, name: &str) -> Result<Response, ApiError> {
    let request = pb::RemoveVolumeRequest { name: name.to_owned(), force: asked.is("force") };
    let removed = engine.daemon.node(request, |mut c, r| async move { c.remove_volume(r).await }).await;
    removed.map_err(|status| match missing(name, status.into()) {
        ApiError { code: StatusCode::CONFLICT, text } => match VolumeInUse::parse(&text) {
            Some(VolumeInUse { users, .. }) => {
                ApiError::conflict(format!("remove {name}: volume is in use - [{users}]"))
            }
            None => ApiError::conflict(text),
        },
        refused => refused,
    })?;
    Ok(empty(StatusCode::NO_CONTENT))
}

pub async fn prune(engine: &Engine, asked: &Request) -> Result<Response, ApiError> {
    let filters = parse_filters(asked.option("filters"), &PRUNE_FILTERS)?;
    let is_all = asked.version < SPARES_NAMED || filters.is("all")? == Some(true);
    let mut volumes =
        engine.daemon.node(pb::Empty {}, |mut c, r| async move { c.measure_volumes(r).await }).await?.volumes;
    let used = used(engine).await?;
    // As in Docker, the volumes of plugins stay, because containers on other nodes may use them.
    volumes.retain(|volume| {
        !used.contains(&volume.name)
            && ["", LOCAL_DRIVER].contains(&volume.driver.as_str())
            && (is_all || volume.labels.contains_key(ANONYMOUS_LABEL))
            && filters.allows_prune(&labels(volume))
    });
    let names: Vec<String> = volumes.iter().map(|volume| volume.name.clone()).collect();
    let needed = needed(engine, names).await?;
    volumes.retain(|volume| !needed.contains(&volume.name));
    let remove = |volume: pb::Volume| async move {
        let request = pb::RemoveVolumeRequest { name: volume.name.clone(), force: false };
        // Removal fails if a container has started to use the volume in the meantime.
        engine.daemon.node(request, |mut c, r| async move { c.remove_volume(r).await }).await.ok().map(|_| volume)
    };
    let removed: Vec<_> = futures::stream::iter(volumes).map(remove).buffered(CALLS_AT_ONCE).collect().await;
    let freed: u64 = removed.iter().flatten().filter_map(|volume| volume.size).sum();
    let gone = Vec::from_iter(removed.into_iter().flatten().map(|volume| volume.name));
    Ok(ok(Object::new().with("VolumesDeleted", &gone).with("SpaceReclaimed", freed)))
}
