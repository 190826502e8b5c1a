//! Handles the changed files of containers, exports, commits, imports and image searches.

use std::sync::Arc;

use bollard_stubs::models::ContainerConfig;
use futures::StreamExt as _;
use futures::stream;
use http::StatusCode;
use http_body_util::BodyExt as _;
use rswarm_api::pb;
use rswarm_api::pb::import_part::Part;
use rswarm_client::reference;
use tokio::sync::Notify;
use tonic::Status;

use super::containers::missing;
use crate::answer::{ApiError, Response, json, ok, stream as streamed};
use crate::filters::parse_filters;
use crate::json::{Json, Object, list};
use crate::request::{Request, typed};
use crate::server::Engine;

/// Handles `GET /containers/NAME/changes`.
pub async fn changes(engine: &Engine, name: &str) -> Result<Response, ApiError> {
    let found = engine.daemon.node(reference(name), |mut c, r| async move { c.container_changes(r).await }).await;
    let found = found.map_err(|status| missing(name, status))?.changes;
    if found.is_empty() {
        return Ok(ok(Json::Null));
    }
    let shown = |change: pb::PathChange| {
        Object::new().with("Path", format!("/{}", change.path)).with("Kind", u64::from(change.kind.unsigned_abs()))
    };
    Ok(json(StatusCode::OK, &list(found, shown)))
}

/// Handles `GET /containers/NAME/export`.
pub async fn export(engine: &Engine, name: &str) -> Result<Response, ApiError> {
    let chunks = engine.daemon.node(reference(name), |mut c, r| async move { c.export_container(r).await }).await;
    let chunks = chunks.map_err(|status| missing(name, status))?;
    Ok(streamed("application/octet-stream", chunks.map(|chunk: Result<pb::ImageChunk, Status>| Ok(chunk?.data))))
}

fn new_image(asked: &Request, comment: &str) -> pb::NewImage {
    let (repository, tag) = (asked.option("repo"), asked.option("tag"));
    pb::NewImage {
        reference: if tag.is_empty() { repository.to_owned() } else { format!("{repository}:{tag}") },
        author: asked.option("author").to_owned(),
        comment: comment.to_owned(),
        changes: asked.options("changes").to_vec(),
        ..Default::default()
    }
}

/// Handles `POST /commit`.
pub async fn commit(engine: &Engine, mut asked: Request) -> Result<Response, ApiError> {
    let given = asked.value().await?;
    // Some clients repeat the query options in the body. Parse the body to find out whether it also contains a config.
    let config: ContainerConfig = typed(given.clone())?;
    let container = asked.option("container").to_owned();
    let request = pb::CommitRequest {
        image: Some(pb::NewImage {
            config: if config == ContainerConfig::default() { String::new() } else { given.to_string() },
            ..new_image(&asked, asked.option("comment"))
        }),
        // Like Docker, pause the container unless the client has disabled this.
        runs_on: !asked.option("pause").is_empty() && !asked.is("pause"),
        container: container.clone(),
    };
    let made = engine.daemon.node(request, |mut c, r| async move { c.commit_container(r).await }).await;
    let made = made.map_err(|status| missing(&container, status))?;
    Ok(json(StatusCode::CREATED, &Json::from(Object::new().with("Id", made.id))))
}

/// Handles `POST /images/create?fromSrc=SOURCE`. SOURCE is the URL of an archive, or `-` if the body contains the
/// archive.
pub async fn import(engine: &Engine, asked: Request) -> Result<Response, ApiError> {
    let (source, message) = (asked.option("fromSrc"), asked.option("message"));
    let told = format!("Imported from {source}");
    let request = pb::ImportRequest {
        image: Some(new_image(&asked, if message.is_empty() { &told } else { message })),
        platform: asked.option("platform").to_owned(),
        url: if source == "-" { String::new() } else { source.to_owned() },
    };
    let first = pb::ImportPart { part: Some(Part::Request(request)) };
    // If the client disconnects, do not end the stream, because the daemon would then import an incomplete archive.
    let broken = Arc::new(Notify::new());
    let tells = Arc::clone(&broken);
    let data = asked.into_body().into_data_stream().then(move |chunk| {
        let tells = Arc::clone(&tells);
        async move {
            let Ok(data) = chunk else {
                tells.notify_one();
                return std::future::pending().await;
            };
            pb::ImportPart { part: Some(Part::Data(data)) }
        }
    });
    let parts = stream::iter([first]).chain(data);
    let made = tokio::select! {
        made = engine.daemon.node(parts, |mut c, r| async move { c.import_image(r).await }) => made?,
        () = broken.notified() => return Err(ApiError::invalid("the archive is incomplete")),
    };
    let line = Json::from(Object::new().with("status", made.id)).compact() + "\r\n";
    Ok(streamed("application/json", stream::iter([Ok(line.into())])))
}

/// Handles `GET /images/search`.
pub async fn search(engine: &Engine, asked: &Request) -> Result<Response, ApiError> {
    let filters = parse_filters(asked.option("filters"), &["is-automated", "is-official", "stars"])?;
    let (official, automated) = (filters.is("is-official")?, filters.is("is-automated")?);
    let stars = filters
        .values("stars")
        .map(|text| text.parse::<u64>().map_err(|_| ApiError::invalid(format!("invalid filter 'stars={text}'"))));
    let stars = stars.collect::<Result<Vec<_>, _>>()?.into_iter().max().unwrap_or_default();
    let limit = match asked.option("limit") {
        "" => 0,
        text => text.parse().map_err(|_| ApiError::invalid(format!("invalid limit '{text}'")))?,
    };
    let request =
        pb::SearchRequest { term: asked.option("term").to_owned(), limit, registry_auth: asked.registry_auth() };
    let mut found = engine.daemon.node(request, |mut c, r| async move { c.search_images(r).await }).await?.images;
    found.retain(|image| {
        image.stars >= stars
            && official.is_none_or(|wanted| image.is_official == wanted)
            && automated.is_none_or(|wanted| image.is_automated == wanted)
    });
    let shown = |image: pb::HubImage| {
        Object::new()
            .with("star_count", image.stars)
            .with("is_official", image.is_official)
            .with("name", image.name)
            .with("is_automated", image.is_automated)
            .with("description", image.description)
    };
    Ok(json(StatusCode::OK, &list(found, shown)))
}
