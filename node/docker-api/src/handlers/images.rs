//! Handles `/images`, for the images of this node.

use std::future::ready;

use bytes::Bytes;
use futures::stream::BoxStream;
use futures::{StreamExt as _, TryStreamExt as _, stream};
use http::StatusCode;
use http_body_util::BodyExt as _;
use rswarm_api::{Reason, pb};
use rswarm_client::selection::users;
use rswarm_client::{Daemon, reference};
use rswarm_types::sort::SortExt;
use serde_json::Value;
use tonic::{Code, Status, Streaming};

use crate::answer::{ApiError, Response, empty, json, ok, stream as streamed};
use crate::docker_json::{Step, find_image, fits_reference, go_arch, image, image_listed, image_name, parent, steps};
use crate::filters::parse_filters;
use crate::folded::field;
use crate::json::{Json, Object, list as rows};
use crate::request::Request;
use crate::server::Engine;

const FILTERS: [&str; 6] = ["dangling", "label", "before", "since", "until", "reference"];
/// Number of digits of a layer's id in progress messages.
const LAYER_LENGTH: usize = 12;

/// Returns all images of this node.
pub async fn all(engine: &Engine) -> Result<Vec<pb::Image>, ApiError> {
    Ok(engine.daemon.node(pb::Empty {}, |mut c, r| async move { c.list_images(r).await }).await?.images)
}

fn find(images: &[pb::Image], name: &str) -> Result<pb::Image, ApiError> {
    find_image(images, name).cloned().ok_or_else(|| no_such(name))
}

/// Returns Docker's error for a missing image.
fn no_such(name: &str) -> ApiError {
    ApiError::not_found(format!("No such image: {name}{}", if has_tag(name) { "" } else { ":latest" }))
}

/// Returns whether an image name contains a tag or a digest.
fn has_tag(name: &str) -> bool {
    name.rsplit('/').next().is_some_and(|last| last.contains([':', '@']))
}

pub async fn list(engine: &Engine, asked: &Request) -> Result<Response, ApiError> {
    let filters = parse_filters(asked.option("filters"), &FILTERS)?;
    let dangling = filters.is("dangling")?;
    let images = all(engine).await?;
    let until = super::until(&filters)?;
    let bound = |key: &str| -> Result<Option<u64>, ApiError> {
        filters.values(key).last().map(|name| find(&images, name).map(|image| image.created_at)).transpose()
    };
    let (before, since) = (bound("before")?, bound("since")?);
    let is_meant = |tag: &str| filters.any("reference", |pattern| fits_reference(pattern, &image_name(tag)));
    let passes = |image: &&pb::Image| {
        dangling.is_none_or(|wanted| image.tags.is_empty() == wanted)
            && before.is_none_or(|at| image.created_at < at)
            && since.is_none_or(|at| image.created_at > at)
            && until.is_none_or(|at| image.created_at < at)
            && (!filters.has("reference") || image.tags.iter().any(|tag| is_meant(tag)))
            && filters.labels("label", &image.labels)
    };
    let named = |image: &pb::Image| {
        let tags = image.tags.iter().filter(|tag| is_meant(tag)).cloned().collect();
        pb::Image { tags, ..image.clone() }
    };
    let mut wanted: Vec<pb::Image> = images.iter().filter(passes).map(named).collect();
    wanted.order_by(|a, b| b.created_at.cmp(&a.created_at).then_with(|| a.id.cmp(&b.id)));
    let containers = if wanted.is_empty() { Vec::new() } else { super::containers::all(engine, false).await? };
    let users = users(&containers);
    let listed =
        |image: &pb::Image| image_listed(image, users(image), asked.is("shared-size").then_some(image.shared_size));
    Ok(json(StatusCode::OK, &rows(&wanted, listed)))
}

async fn details(engine: &Engine, name: &str) -> Result<pb::ImageDetails, ApiError> {
    let ask = async |name: &str| {
        engine.daemon.node(reference(name), |mut c, r| async move { c.inspect_image(r).await }).await
    };
    match ask(name).await {
        Ok(found) => Ok(found),
        // The list also knows `sha256:` with the beginning of an id, and shows which images the caller may know of.
        Err(status) if name.starts_with("sha256:") || status.code() == Code::PermissionDenied => {
            Ok(ask(&find(&all(engine).await?, name)?.id).await?)
        }
        // `docker inspect` goes on to other kinds of objects only after this error.
        Err(status) if matches!(status.code(), Code::NotFound | Code::InvalidArgument) => Err(no_such(name)),
        Err(status) => Err(status.into()),
    }
}

/// Describes the image that a container with this image name would get. Compose uses the answer to decide whether to
/// pull the image and whether to replace a container.
pub async fn inspect(engine: &Engine, name: &str) -> Result<Response, ApiError> {
    // Ignore errors: the daemon logs them, and this node's own images decide.
    let _ = engine.daemon.node(reference(name), |mut c, r| async move { c.follow_image_name(r).await }).await;
    let found = details(engine, name).await?;
    // An image from a registry may name a parent that this node does not have.
    let parent = match parent(&found) {
        Some(id) if details(engine, &id).await.is_ok() => id,
        _ => String::new(),
    };
    Ok(ok(image(&found).and(Object::new().with("Parent", parent).with("Metadata", Object::new()).into())))
}

pub async fn remove(engine: &Engine, asked: &Request, name: &str) -> Result<Response, ApiError> {
    // `noprune` needs no work, because removing an image never removes its parent.
    let request = pb::RemoveImageRequest { reference: name.to_owned(), force: asked.is("force") };
    let reply = engine.daemon.node(request, |mut c, r| async move { c.remove_image(r).await }).await;
    let reply = reply.map_err(|status| if status.code() == Code::NotFound { no_such(name) } else { status.into() })?;
    let untagged = reply.untagged.iter().map(|name| Object::new().with("Untagged", name));
    let deleted = reply.deleted.iter().map(|id| Object::new().with("Deleted", id));
    Ok(json(StatusCode::OK, &rows(untagged.chain(deleted), |line| line)))
}

/// Handles `POST /images/create`, which pulls an image.
pub async fn create(engine: &Engine, asked: &Request) -> Result<Response, ApiError> {
    let (name, tag) = (asked.option("fromImage"), asked.option("tag"));
    let reference = match tag {
        "" => name.to_owned(),
        digest if digest.contains(':') => format!("{name}@{digest}"),
        tag => format!("{name}:{tag}"),
    };
    // Docker's clients leave out the tag to pull all tags.
    let all_tags = tag.is_empty() && !has_tag(name);
    let request =
        pb::PullImageRequest { reference, registry_auth: asked.registry_auth(), all_tags, ..Default::default() };
    let name = request.reference.clone();
    let steps = engine.daemon.node(request, |mut c, r| async move { c.pull_image(r).await }).await?;
    let steps = begun(steps).await.map_err(|status| not_pulled(status, &name))?;
    Ok(lines(steps.try_filter(|step| ready(!step.status.is_empty())).map_ok(|step| step_line(&step)).boxed()))
}

/// Rejects platforms of other machines, because a node only runs and stores images for its own platform.
///
/// # Errors
/// Returns an error that names the platform.
pub fn check_platforms(asked: &Request) -> Result<(), ApiError> {
    let all = asked.options("platform").iter().chain(asked.options("platforms"));
    all.map(|text| platform(text)).try_for_each(|wanted| check_platform(&wanted, std::env::consts::ARCH))
}

/// Returns a platform as `OS/ARCHITECTURE`. From API version 1.48 on, some requests contain a JSON object instead.
fn platform(text: &str) -> String {
    let object: Value = serde_json::from_str(text).unwrap_or_default();
    let parts = ["os", "architecture"].map(|name| field(&object, name).and_then(Value::as_str));
    match parts {
        [Some(os), Some(architecture)] => format!("{os}/{architecture}"),
        _ => text.to_owned(),
    }
}

fn check_platform(wanted: &str, here: &str) -> Result<(), ApiError> {
    const SYSTEMS: [&str; 6] = ["linux", "windows", "darwin", "freebsd", "netbsd", "openbsd"];
    let native: &[&str] = match here {
        "x86_64" => &["amd64", "x86_64", "x86-64", "386", "i386"],
        "aarch64" => &["arm64", "aarch64", "arm"],
        other => &[other],
    };
    const OTHERS: [&str; 13] = [
        "amd64", "x86_64", "x86-64", "386", "i386", "arm64", "aarch64", "arm", "armhf", "ppc64le", "riscv64", "s390x",
        "loong64",
    ];
    let lower = wanted.to_ascii_lowercase();
    let parts: Vec<&str> = lower.split('/').collect();
    let (system, machine) = match parts[..] {
        [""] => return Ok(()),
        [one] if SYSTEMS.contains(&one) => (one, None),
        [one] if OTHERS.contains(&one) => ("linux", Some(one)),
        [system, machine] | [system, machine, _] => (system, Some(machine)),
        _ => {
            let text = format!("\"{wanted}\": unknown operating system or architecture: invalid argument");
            return Err(ApiError::invalid(text));
        }
    };
    if system == "linux" && machine.is_none_or(|machine| native.contains(&machine)) {
        return Ok(());
    }
    let own = go_arch(here);
    Err(ApiError::not_yet(&format!("platform {wanted}: this node only supports images for linux/{own}")))
}

pub async fn push(engine: &Engine, asked: &Request, name: &str) -> Result<Response, ApiError> {
    let tag = asked.option("tag");
    // The `tag` option replaces the tag in the name.
    let repository =
        name.rsplit_once(':').filter(|(_, end)| !end.contains('/')).map_or(name, |(repository, _)| repository);
    let mut names: Vec<String> = match (tag, has_tag(name)) {
        // Docker's clients leave out the tag to push all tags.
        ("", false) => {
            let names = all(engine).await?.into_iter().flat_map(|image| image.tags);
            let wanted = image_name(name);
            names.filter(|one| image_name(one).rsplit_once(':').is_some_and(|(own, _)| own == wanted)).collect()
        }
        ("", true) => vec![name.to_owned()],
        _ => vec![format!("{repository}:{tag}")],
    };
    if let [only] = &names[..]
        && details(engine, only).await.is_err_and(|error| error.code == StatusCode::NOT_FOUND)
    {
        names.clear();
    }
    names.order();
    let missing =
        || ApiError::not_found(format!("An image does not exist locally with the tag: {}", image_name(repository)));
    let (first, others) = names.split_first().ok_or_else(missing)?;
    let (daemon, registry_auth) = (engine.daemon.clone(), asked.registry_auth());
    let push = move |reference: String| push_one(daemon.clone(), reference, registry_auth.clone());
    let first = push(first.clone()).await?;
    let start = Object::new().with("status", format!("The push refers to repository [{repository}]"));
    let others = stream::iter(others.to_vec()).then(push).try_flatten();
    Ok(lines(stream::iter([Ok(start)]).chain(first).chain(others).boxed()))
}

/// Starts to push one tag. The last two lines contain the digest, which scripts and libraries look for.
async fn push_one(daemon: Daemon, reference: String, registry_auth: String) -> Result<Lines, Status> {
    let tag = reference.rsplit(':').next().unwrap_or_default().to_owned();
    let request = pb::PullImageRequest { reference, registry_auth, ..Default::default() };
    let steps = daemon.node(request, |mut c, r| async move { c.push_image(r).await }).await?;
    let of_step = move |step: pb::ImageProgress| {
        let lines = if step.done.is_empty() {
            // The line with the digest replaces the one about the whole image.
            Vec::from_iter((digest(&step).is_some() || step.status != "Pushed").then(|| step_line(&step)))
        } else {
            let result = Object::new().with("Tag", &tag).with("Digest", &step.done).with("Size", step.total);
            vec![
                Object::new().with("status", format!("{tag}: digest: {} size: {}", step.done, step.total)),
                Object::new().with("progressDetail", Object::new()).with("aux", result),
            ]
        };
        stream::iter(lines).map(Ok)
    };
    let has_text = |step: &pb::ImageProgress| ready(!step.status.is_empty() || !step.done.is_empty());
    Ok(begun(steps).await?.try_filter(has_text).map_ok(of_step).try_flatten().boxed())
}

/// Lines of progress. An error ends them.
type Lines = BoxStream<'static, Result<Object, Status>>;

/// Waits until a pull or a push has reached its first layer. If it fails earlier, the response has the status code of the
/// error, as clients expect.
async fn begun(
    mut steps: Streaming<pb::ImageProgress>,
) -> Result<BoxStream<'static, Result<pb::ImageProgress, Status>>, Status> {
    let mut told = Vec::new();
    loop {
        match steps.message().await {
            Ok(Some(step)) => {
                let has_begun = digest(&step).is_some() || !step.done.is_empty();
                told.push(Ok(step));
                if has_begun {
                    break;
                }
            }
            Ok(None) => break,
            Err(status) => return Err(status),
        }
    }
    Ok(stream::iter(told).chain(steps).boxed())
}

/// Streams the lines, up to and including the first error.
fn lines(lines: Lines) -> Response {
    let encoded = stream::unfold(Some(lines), |lines| async move {
        let mut lines = lines?;
        let (line, rest) = match lines.next().await? {
            Ok(line) => (line, Some(lines)),
            Err(status) => (failure(status.message()), None),
        };
        Some((Ok(Bytes::from(Json::from(line).compact() + "\r\n")), rest))
    });
    streamed("application/json", encoded)
}

/// Converts an error of a pull. A missing or private image is not an internal error, and clients recognize it by
/// Docker's message.
fn not_pulled(status: Status, name: &str) -> ApiError {
    let words = match Reason::of(&status) {
        Some(Reason::LoginNeeded) => {
            format!("pull access denied for {name}, repository does not exist or may require 'docker login'")
        }
        Some(Reason::NotInRegistry) => {
            format!("manifest for {name} not found: the tag or its repository does not exist")
        }
        _ => return status.into(),
    };
    ApiError::not_found(format!("{words}: {}", status.message()))
}

fn failure(text: &str) -> Object {
    Object::new().with("errorDetail", Object::new().with("message", text)).with("error", text)
}

/// Returns the digest of the layer that a progress message is about, in hexadecimal.
fn digest(step: &pb::ImageProgress) -> Option<&str> {
    step.layer.strip_prefix("sha256:")
}

fn step_line(step: &pb::ImageProgress) -> Object {
    let line = Object::new().with("status", &step.status);
    let Some(layer) = digest(step) else { return line.with_some("id", &step.layer) };
    let detail = Object::new().with_some("current", step.current).with_some("total", step.total);
    line.with("progressDetail", detail).with("id", layer.get(..LAYER_LENGTH).unwrap_or(layer))
}

/// Handles `POST /images/load`, which reads an archive from `docker save`. Errors are sent in the stream after status
/// code 200, because clients look for them there.
pub async fn load(engine: &Engine, asked: Request) -> Result<Response, ApiError> {
    let chunks = asked.into_body().into_data_stream();
    // If the archive is cut off, the unpacker reports it.
    let chunks = chunks.filter_map(|chunk| std::future::ready(chunk.ok().map(|data| pb::ImageChunk { data })));
    let loaded = match engine.daemon.node(chunks, |mut c, r| async move { c.load_image(r).await }).await {
        Ok(reply) => reply.loaded,
        Err(status) => {
            let line = Json::from(failure(status.message())).compact() + "\r\n";
            return Ok(streamed("application/json", stream::iter([Ok(Bytes::from(line))])));
        }
    };
    let lines = loaded.into_iter().map(|name| {
        let name = if name.starts_with("sha256:") {
            format!("Loaded image ID: {name}")
        } else {
            format!("Loaded image: {}", image_name(&name))
        };
        let line = Object::new().with("stream", name + "\n");
        Ok(Bytes::from(Json::from(line).compact() + "\r\n"))
    });
    Ok(streamed("application/json", stream::iter(lines.collect::<Vec<_>>())))
}

/// Handles `GET /images/get` and `/images/NAME/get`, which return an archive for `docker load`.
pub async fn save(engine: &Engine, names: Vec<String>) -> Result<Response, ApiError> {
    let request = pb::SaveImagesRequest { references: names };
    let chunks = engine.daemon.node(request, |mut c, r| async move { c.save_images(r).await }).await?;
    Ok(streamed("application/x-tar", chunks.map(|chunk: Result<pb::ImageChunk, Status>| Ok(chunk?.data))))
}

pub async fn tag(engine: &Engine, asked: &Request, name: &str) -> Result<Response, ApiError> {
    let (repository, tag) = (asked.option("repo"), asked.option("tag"));
    let target = if tag.is_empty() { repository.to_owned() } else { format!("{repository}:{tag}") };
    let request = pb::TagImageRequest { source: name.to_owned(), target };
    let tagged = engine.daemon.node(request, |mut c, r| async move { c.tag_image(r).await }).await;
    tagged.map_err(|status| match ApiError::from(status) {
        ApiError { code: StatusCode::NOT_FOUND, .. } => no_such(name),
        refused => refused,
    })?;
    Ok(empty(StatusCode::CREATED))
}

/// Returns the steps that created an image, latest first.
pub async fn history(engine: &Engine, name: &str) -> Result<Response, ApiError> {
    let details = details(engine, name).await?;
    let tags = details.image.as_ref().map(|image| rows(&image.tags, |tag| image_name(tag))).unwrap_or(Json::Null);
    let told = |step: Step| {
        Object::new()
            .with("Id", step.id.as_deref().unwrap_or("<missing>"))
            .with("Created", step.created.0 / 1_000)
            .with("CreatedBy", &step.command)
            .with("Tags", if step.id.is_some() { tags.clone() } else { Json::Null })
            .with("Size", step.size)
            .with("Comment", &step.comment)
    };
    Ok(json(StatusCode::OK, &rows(steps(&details), told)))
}

pub async fn prune(engine: &Engine, asked: &Request) -> Result<Response, ApiError> {
    let filters = parse_filters(asked.option("filters"), &["dangling", "label", "label!", "until"])?;
    let given = |key: &str| filters.values(key).map(str::to_owned).collect();
    let request = pb::PruneImagesRequest {
        all: filters.is("dangling")? == Some(false),
        // For the daemon, 0 means that images of any age are removed.
        until: super::until(&filters)?.map_or(0, |at_ms| (at_ms * 1_000_000).max(1)),
        labels: given("label"),
        without_labels: given("label!"),
    };
    let reply = engine.daemon.node(request, |mut c, r| async move { c.prune_images(r).await }).await?;
    let untagged = reply.untagged.iter().map(|name| Object::new().with("Untagged", name));
    let deleted = reply.deleted.iter().map(|id| Object::new().with("Deleted", id));
    let gone = match rows(untagged.chain(deleted), |line| line) {
        Json::List(none) if none.is_empty() => Json::Null,
        gone => gone,
    };
    Ok(ok(Object::new().with("ImagesDeleted", gone).with("SpaceReclaimed", reply.reclaimed)))
}
