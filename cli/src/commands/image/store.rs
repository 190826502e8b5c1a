//! `image history`, `inspect`, `save` and `tag`: commands for images that this node already has.

use std::io::Write as _;
use std::path::PathBuf;

use bytes::Bytes;
use futures::{Stream, TryStreamExt as _};
use rswarm_api::pb;
use rswarm_types::sort::SortExt;
use tonic::Streaming;

use crate::args::image::{History, InspectImages, Save, Tag};
use crate::client::{Client, reference};
use crate::errors::{Error, Result};
use crate::human::now;
use crate::json::{Json, Object};
use crate::output::out;
use crate::patience::hush;
use crate::{docker_json, inspect as inspection, output, render};

/// Returns the details of an image on this node.
///
/// # Errors
/// Returns [`Error::NotFound`] if the node does not have the image.
pub async fn details(client: &Client, image: &str) -> Result<pb::ImageDetails> {
    client.node(reference(image), async |mut c, r| c.inspect_image(r).await).await
}

/// Returns the JSON that `inspect` shows for an image. Templates also see fields that the image's config omits, with
/// Go's zero values.
pub fn document(details: &pb::ImageDetails) -> Json {
    let image = docker_json::image(details);
    let Json::Object(object) = &image else { return image };
    let config = match object.get("Config") {
        Some(Json::Object(config)) => config.clone(),
        _ => Object::new(),
    };
    let is_missing = |key: &str| matches!(config.get(key), None | Some(Json::Null));
    let empty = [
        ("Cmd", Json::List(vec![])),
        ("Entrypoint", Json::List(vec![])),
        ("Env", Json::List(vec![])),
        ("ExposedPorts", Object::new().into()),
        ("Labels", Object::new().into()),
        ("OnBuild", Json::List(vec![])),
        ("StopSignal", "".into()),
        ("User", "".into()),
        ("Volumes", Object::new().into()),
        ("WorkingDir", "".into()),
    ];
    let missing: Vec<(&str, Json)> = empty.into_iter().filter(|(key, _)| is_missing(key)).collect();
    let whole = missing.into_iter().fold(config, |config, (key, zero)| config.with_some(key, zero));
    image.and(Object::new().with_silent("Config", whole).into())
}

pub async fn history(client: &Client, args: History) -> Result<()> {
    args.platform.check(client).await?;
    let details = details(client, &args.image).await?;
    out(&render::history::listing(&details, args.human, args.no_trunc, now()).show(&args.list)?)
}

pub async fn inspect(client: &Client, args: InspectImages) -> Result<()> {
    args.platform.check(client).await?;
    let (mut found, mut missing) = (Vec::new(), Vec::new());
    for name in &args.images {
        // Ignore errors: the daemon logs them, and this node's own images decide.
        let _ = client.node(reference(name), async |mut c, r| c.follow_image_name(r).await).await;
        match details(client, name).await.map(|details| document(&details)) {
            Ok(json) => found.push(json),
            Err(error) => missing.push(error),
        }
    }
    inspection::print(found, missing, args.format.as_deref())
}

pub async fn tag(client: &Client, args: Tag) -> Result<()> {
    let request = pb::TagImageRequest { source: args.source, target: args.target };
    client.node(request, async |mut c, r| c.tag_image(r).await).await.map(drop)
}

pub async fn save(client: &Client, args: Save) -> Result<()> {
    args.platform.check(client).await?;
    super::check_not_terminal(args.output.is_none())?;
    let request = pb::SaveImagesRequest { references: args.images };
    let chunks = client.node(request, async |mut c, r| c.save_images(r).await).await?;
    write_archive(client, chunks, args.output).await
}

/// Writes an archive from the daemon to a file, or to standard output.
///
/// # Errors
/// Returns the daemon's error, or says why the archive cannot be written. In both cases, no partial file remains.
pub async fn write_archive(client: &Client, chunks: Streaming<pb::ImageChunk>, output: Option<PathBuf>) -> Result<()> {
    hush();
    store_archive(chunks.map_ok(|chunk| chunk.data).map_err(|status| client.explain(status)), output).await
}

/// Like [`write_archive`], for any source. No partial file remains either if the future is dropped.
pub async fn store_archive(
    mut chunks: impl Stream<Item = Result<Bytes>> + Unpin,
    output: Option<PathBuf>,
) -> Result<()> {
    let Some(path) = output else {
        while let Some(chunk) = chunks.try_next().await? {
            output::write(&chunk)?;
        }
        return Ok(());
    };
    let failed = |error: std::io::Error| Error::Failed(format!("cannot write {}: {error}", path.display()));
    // Use a temporary name until the archive is complete. Devices and pipes are written directly.
    let is_file = std::fs::metadata(&path).map_or(true, |there| there.is_file());
    let name = path.file_name().unwrap_or_default().to_string_lossy();
    let unfinished = is_file.then(|| Unfinished(path.with_file_name(format!(".{name}.{}.tmp", std::process::id()))));
    let mut file = std::fs::File::create(unfinished.as_ref().map_or(&path, |file| &file.0)).map_err(failed)?;
    while let Some(chunk) = chunks.try_next().await? {
        file.write_all(&chunk).map_err(failed)?;
    }
    unfinished.map_or(Ok(()), |file| std::fs::rename(&file.0, &path).map_err(failed))
}

/// A temporary file that is removed when this value is dropped.
struct Unfinished(PathBuf);

impl Drop for Unfinished {
    fn drop(&mut self) {
        // Ignore errors: the file has been renamed, or the user already gets the reason why it is incomplete.
        let _ = std::fs::remove_file(&self.0);
    }
}

/// Rejects a repository name that contains a tag or digest, because `--all-tags` selects all tags.
///
/// # Errors
/// Returns [`Error::Usage`] if there is a tag or digest.
pub fn check_untagged(repository: &str) -> Result<()> {
    match repository.rsplit('/').next().is_some_and(|last| last.contains([':', '@'])) {
        true => Err(Error::Usage(format!("--all-tags takes a name without a tag, not \"{repository}\""))),
        false => Ok(()),
    }
}

/// Returns all tagged names of a repository on this node.
///
/// # Errors
/// Returns an error if there are none, or if `repository` contains a tag.
pub async fn tags_of(client: &Client, repository: &str) -> Result<Vec<String>> {
    check_untagged(repository)?;
    let images = client.node(pb::Empty {}, async |mut c, r| c.list_images(r).await).await?.images;
    let is_its = |tag: &String| tag.rsplit_once(':').is_some_and(|(name, _)| name == render::image_name(repository));
    let mut tags: Vec<String> = images.into_iter().flat_map(|image| image.tags).filter(is_its).collect();
    tags.order();
    if tags.is_empty() { Err(Error::NotFound(format!("no such image: {repository}"))) } else { Ok(tags) }
}
