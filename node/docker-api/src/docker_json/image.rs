//! Docker's `ImageInspect` and `ImageSummary` objects.

use std::collections::BTreeMap;

use rswarm_api::pb;
pub use rswarm_client::human::image_name;
pub use rswarm_client::selection::find_image;
use rswarm_types::TimestampMs;

use super::standalone::graph_driver;
use crate::json::{Json, Object, list};
use crate::time::rfc3339;

/// Returns whether a name of the form `REPOSITORY:TAG` matches a pattern. `*` matches any text except slashes, and the
/// tag is optional.
pub fn fits_reference(pattern: &str, name: &str) -> bool {
    let repository =
        name.rsplit_once(':').filter(|(_, tag)| !tag.contains('/')).map_or(name, |(repository, _)| repository);
    glob(pattern, name) || glob(pattern, repository)
}

fn glob(pattern: &str, text: &str) -> bool {
    match pattern.split_once('*') {
        None => pattern == text,
        Some((before, after)) => text.strip_prefix(before).is_some_and(|rest| {
            let reach = rest.find('/').unwrap_or(rest.len());
            (0..=reach).filter(|at| rest.is_char_boundary(*at)).any(|at| glob(after, &rest[at..]))
        }),
    }
}

/// Parses the config of an image. It was already validated when the image was pulled.
fn document(details: &pb::ImageDetails) -> serde_json::Value {
    serde_json::from_slice(&details.config).unwrap_or_default()
}

/// A step in the history of an image.
#[derive(Debug)]
pub struct Step {
    /// Id of the image, for the last step only.
    pub id: Option<String>,
    /// Creation time; 0 if unknown.
    pub created: TimestampMs,
    pub command: String,
    pub comment: String,
    /// Total size in bytes of the files that the step added.
    pub size: u64,
}

/// Returns the history of an image, last step first.
pub fn steps(details: &pb::ImageDetails) -> Vec<Step> {
    let document = document(details);
    let written = document.get("history").and_then(|steps| steps.as_array()).cloned().unwrap_or_default();
    let mut sizes = details.layers.iter().map(|layer| layer.size);
    let mut steps: Vec<Step> = Vec::new();
    for step in &written {
        let text = |key: &str| step.get(key).and_then(|value| value.as_str()).unwrap_or_default().to_owned();
        let is_empty = step.get("empty_layer").and_then(serde_json::Value::as_bool).unwrap_or_default();
        let created = text("created").parse::<jiff::Timestamp>().ok();
        let created = created.and_then(|at| u64::try_from(at.as_millisecond()).ok());
        steps.push(Step {
            id: None,
            created: created.map(TimestampMs).unwrap_or_default(),
            command: text("created_by"),
            comment: text("comment"),
            size: if is_empty { 0 } else { sizes.next().unwrap_or_default() },
        });
    }
    if let (Some(last), Some(image)) = (steps.last_mut(), &details.image) {
        last.id = Some(image.id.clone());
    }
    steps.reverse();
    steps
}

/// Returns the id of the parent image, if this image was created by a commit.
pub fn parent(details: &pb::ImageDetails) -> Option<String> {
    document(details).get("parent")?.as_str().map(str::to_owned)
}

/// Returns the folders of an image's layers, by Docker's names for them: the top layer, and those below it.
fn folders(details: &pb::ImageDetails) -> BTreeMap<String, String> {
    let Some((top, lower)) = details.folders.split_last() else { return BTreeMap::new() };
    let lower: Vec<&str> = lower.iter().rev().map(String::as_str).collect();
    let lower = Some(("LowerDir".to_owned(), lower.join(":"))).filter(|(_, lower)| !lower.is_empty());
    lower.into_iter().chain([("UpperDir".to_owned(), top.clone())]).collect()
}

/// Returns an image in the format of `docker image inspect`.
pub fn image(details: &pb::ImageDetails) -> Json {
    let document = document(details);
    let own = |key: &str| Json::from(document.get(key).cloned().unwrap_or_default());
    let text = |key: &str| document.get(key).and_then(|value| value.as_str()).unwrap_or_default();
    let image = details.image.clone().unwrap_or_default();
    Object::new()
        .with("Id", &image.id)
        // Docker's templates also accept the name of the field in Go.
        .with_silent("ID", &image.id)
        .with("RepoTags", &image.tags)
        .with("RepoDigests", &image.digests)
        .with("Comment", text("comment"))
        .with("Created", if text("created").is_empty() { rfc3339(TimestampMs(0)) } else { text("created").into() })
        .with("Author", text("author"))
        .with("Config", own("config"))
        .with("Architecture", text("architecture"))
        .with_some("Variant", text("variant"))
        .with("Os", text("os"))
        .with_some("OsVersion", text("os.version"))
        .with("Size", image.size)
        .with("VirtualSize", image.size)
        .with("GraphDriver", graph_driver(&folders(details)))
        .with(
            "RootFS",
            Object::new().with("Type", "layers").with("Layers", list(&details.layers, |l| l.digest.as_str())),
        )
        .into()
}

/// Returns an image in the format of a list, with the number of its containers, and the size of its shared layers if
/// that was requested.
pub fn image_listed(image: &pb::Image, containers: usize, shared: Option<u64>) -> Json {
    let digests = image.digests.iter().filter_map(|text| text.split_once('@'));
    Object::new()
        .with("Id", &image.id)
        .with("ParentId", "")
        .with("RepoTags", list(&image.tags, |name| image_name(name)))
        .with("RepoDigests", list(digests, |(name, digest)| format!("{}@{digest}", image_name(name))))
        .with("Created", image.created_at / 1_000)
        .with("Size", image.size)
        // Newer Docker versions omit this field, but clients still read it.
        .with("VirtualSize", image.size)
        .with("SharedSize", shared.and_then(|octets| i64::try_from(octets).ok()).unwrap_or(-1))
        .with("Labels", &image.labels)
        .with("Containers", i64::try_from(containers).unwrap_or(i64::MAX))
        .into()
}
