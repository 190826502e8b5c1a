//! Handles `_ping`, `version`, `info`, `auth`, `distribution` and `system/df`.

use std::collections::BTreeMap;
use std::time::Duration;

use base64::Engine as _;
use base64::engine::general_purpose::URL_SAFE;
use http::{HeaderValue, StatusCode};
use rswarm_api::container::ContainerView;
use rswarm_api::pb;
use rswarm_client::selection::users;
use serde_json::Value;
use tokio::time::timeout;

use super::usage;
use crate::answer::{ApiError, Response, ok, text};
use crate::docker_json::{self, container_listed, go_arch, image_listed};
use crate::folded::field;
use crate::json::{Json, Object, list};
use crate::node_info::{PATIENCE, whole_info};
use crate::request::{ENGINE_VERSION, Request, VERSION_MAX, VERSION_MIN};
use crate::server::Engine;

/// Kinds of objects whose disk usage clients can ask for.
const USED_KINDS: [&str; 4] = ["container", "image", "volume", "build-cache"];
/// Maximum time to wait for a registry before the cluster's nodes are searched for an image, and for that search.
const REGISTRY_PATIENCE: Duration = Duration::from_secs(5);

pub async fn ping(engine: &Engine) -> Result<Response, ApiError> {
    let mut answer = text(StatusCode::OK, "OK");
    let info = timeout(PATIENCE, engine.daemon.brief_info()).await.ok().and_then(Result::ok);
    let swarm = match info {
        None => "pending",
        Some(info) => match (info.swarm_state.as_str(), info.is_manager) {
            ("active", true) => "active/manager",
            ("active", false) => "active/worker",
            ("inactive", _) => "inactive",
            ("locked", _) => "locked",
            ("error", _) => "error",
            _ => "pending",
        },
    };
    for (name, value) in [
        ("builder-version", "2"),
        ("swarm", swarm),
        ("cache-control", "no-cache, no-store, must-revalidate"),
        ("pragma", "no-cache"),
    ] {
        answer.headers_mut().insert(name, HeaderValue::from_static(value));
    }
    Ok(answer)
}

pub async fn version(engine: &Engine) -> Result<Response, ApiError> {
    let info = engine.daemon.brief_info().await?;
    let arch = go_arch(&info.architecture);
    let (newest, oldest) = (format!("1.{VERSION_MAX}"), format!("1.{VERSION_MIN}"));
    let details = Object::new()
        .with("ApiVersion", &newest)
        .with("Arch", arch)
        .with("BuildTime", &info.build_time)
        .with("Experimental", "false")
        .with("GitCommit", &info.git_commit)
        .with("GoVersion", "")
        .with("KernelVersion", &info.kernel)
        .with("MinAPIVersion", &oldest)
        .with("Os", "linux");
    let engine = Object::new().with("Name", "Engine").with("Version", ENGINE_VERSION).with("Details", details);
    let details = Object::new().with("GitCommit", &info.git_commit);
    let own = Object::new().with("Name", "rswarm").with("Version", &info.version).with("Details", details);
    Ok(ok(Object::new()
        .with("Platform", Object::new().with("Name", format!("rswarm {}", info.version)))
        .with("Components", list([engine, own], |one| one))
        .with("Version", ENGINE_VERSION)
        .with("ApiVersion", &newest)
        .with("MinAPIVersion", &oldest)
        .with("GitCommit", &info.git_commit)
        .with("GoVersion", "")
        .with("Os", "linux")
        .with("Arch", arch)
        .with("KernelVersion", &info.kernel)
        .with("BuildTime", &info.build_time)))
}

pub async fn info(engine: &Engine) -> Result<Response, ApiError> {
    Ok(ok(whole_info(&engine.daemon).await?.changing(&["ServerVersion"], |_| ENGINE_VERSION.to_owned())))
}

/// Checks the credentials that `docker login` sends.
pub async fn auth(engine: &Engine, mut asked: Request) -> Result<Response, ApiError> {
    let given = asked.value().await?;
    let registry = field(&given, "serveraddress").and_then(Value::as_str).unwrap_or_default();
    let host =
        registry.trim_start_matches("https://").trim_start_matches("http://").split('/').next().unwrap_or_default();
    let registry = if matches!(host, "" | "index.docker.io") { "docker.io" } else { host }.to_owned();
    let registry_auth = URL_SAFE.encode(given.to_string());
    let request = pb::LoginRequest { registry, registry_auth };
    let reply = engine.daemon.node(request, |mut c, r| async move { c.check_login(r).await }).await;
    let reply = reply.map_err(|status| {
        let is_denied = status.code() == tonic::Code::PermissionDenied;
        let mut error = ApiError::from(status);
        if is_denied {
            error.text += "; log in with another Docker daemon, as in: docker --context default login";
        }
        error
    })?;
    Ok(ok(Object::new().with("Status", reply.status).with("IdentityToken", reply.identity_token)))
}

/// Asks the registry for an image. If it does not return one and nodes have an image with this name that is in no
/// registry, returns the newest one, so that Docker's client puts its digest into services.
async fn resolve(engine: &Engine, asked: &Request, reference: &str) -> Result<pb::ResolvedImage, ApiError> {
    let request = pb::ResolveImageRequest { reference: reference.to_owned(), registry_auth: asked.registry_auth() };
    let mut asking = Box::pin(engine.daemon.node(request, |mut c, r| async move { c.resolve_image(r).await }));
    let early = match timeout(REGISTRY_PATIENCE, &mut asking).await {
        Ok(Ok(found)) => return Ok(found),
        early => early,
    };
    // Ignore errors: without permission or without a cluster, only the registry counts.
    let mut control = engine.daemon.control();
    let held = timeout(REGISTRY_PATIENCE, control.find_image(rswarm_client::reference(reference))).await;
    match held.ok().and_then(Result::ok).map(tonic::Response::into_inner).filter(|held| held.is_local) {
        Some(held) => {
            Ok(pb::ResolvedImage { reference: held.reference, platforms: held.platforms, ..Default::default() })
        }
        None => Ok(if let Ok(refusal) = early { refusal } else { asking.await }?),
    }
}

pub async fn distribution(engine: &Engine, asked: &Request, reference: &str) -> Result<Response, ApiError> {
    let found = resolve(engine, asked, reference).await?;
    let digest = found.reference.rsplit_once('@').map(|(_, digest)| digest.to_owned()).unwrap_or_default();
    let is_index = found.platforms.len() > 1;
    let kind =
        if is_index { "application/vnd.oci.image.index.v1+json" } else { "application/vnd.oci.image.manifest.v1+json" };
    let platform = |p: &pb::Platform| Object::new().with("architecture", &p.architecture).with("os", &p.os);
    Ok(ok(Object::new()
        .with("Descriptor", Object::new().with("mediaType", kind).with("digest", digest).with("size", 0u64))
        .with("Platforms", list(&found.platforms, platform))))
}

pub async fn disk_usage(engine: &Engine, asked: &Request) -> Result<Response, ApiError> {
    let daemon = &engine.daemon;
    let kinds = asked.options("type");
    if let Some(unknown) = kinds.iter().find(|kind| !USED_KINDS.contains(&kind.as_str())) {
        return Err(ApiError::invalid(format!("unknown object type: {unknown}")));
    }
    let is_wanted = |kind: &str| kinds.is_empty() || kinds.iter().any(|wanted| wanted == kind);
    let containers = super::containers::all(engine, is_wanted("container")).await?;
    let images = match is_wanted("image") {
        true => daemon.node(pb::Empty {}, |mut c, r| async move { c.list_images(r).await }).await?,
        false => pb::ImageList::default(),
    };
    let mut shown = Object::new().with("LayersSize", images.size);
    let mut add = |name: &'static str, kind: &str, all: Vec<Json>| {
        let all = if is_wanted(kind) { Json::List(all) } else { Json::Null };
        shown = std::mem::take(&mut shown).with(name, all);
    };
    let users = users(&containers);
    add(
        "Images",
        "image",
        images.images.iter().map(|image| image_listed(image, users(image), Some(image.shared_size))).collect(),
    );
    add("Containers", "container", containers.iter().map(container_listed).collect());
    let volumes = match is_wanted("volume") {
        true => daemon.node(pb::Empty {}, |mut c, r| async move { c.measure_volumes(r).await }).await?.volumes,
        false => Vec::new(),
    };
    let mut users: BTreeMap<&str, u64> = BTreeMap::new();
    for source in containers.iter().flat_map(ContainerView::mount_sources) {
        *users.entry(source).or_default() += 1;
    }
    let volume = |volume: &pb::Volume| {
        let size = volume.size.map_or(-1, |size| i64::try_from(size).unwrap_or(i64::MAX));
        let count = users.get(volume.name.as_str()).copied().unwrap_or_default();
        let usage = Object::new().with("RefCount", count).with("Size", size);
        docker_json::volume(volume).and(Object::new().with("UsageData", usage).into())
    };
    add("Volumes", "volume", volumes.iter().map(volume).collect());
    let cache = if is_wanted("build-cache") { crate::builder::cache::listed(engine).await? } else { Json::Null };
    let shown = shown.with("BuildCache", cache);
    Ok(ok(if asked.version < usage::SINCE { shown } else { usage::with_sums(shown, asked.is("verbose")) }))
}
