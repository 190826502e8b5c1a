//! The format of caches outside of the cluster: an image whose config lists the cache keys of its layers.
//!
//! For an inline cache, this is the built image itself. Otherwise, it only holds layers, and cannot run.

use std::collections::BTreeMap;

use rswarm_api::pb;
use rswarm_image::{Blob, Digest};
use rswarm_types::sort::CollectExt;
use serde::de::IgnoredAny;
use serde::{Deserialize, Serialize};
use serde_json::{Map, Value};

use crate::failure::{Failure, Result};

/// The field of the config with the list.
const FIELD: &str = "rswarm.cache.v1";
const BUILDKIT_FIELD: &str = "moby.buildkit.cache.v0";
const BUILDKIT_CONFIG: &str = "application/vnd.buildkit.cacheconfig.";
pub const VERSION: &str = env!("CARGO_PKG_VERSION");

/// A step in the list.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct Entry {
    pub key: Digest,
    pub diff_id: Digest,
    /// Nanoseconds since 1970.
    pub created: u64,
    /// Version of rswarm. Another version may create another layer for the same key, for example after a fix.
    version: String,
}

/// The steps of a cache by their keys, each with the position of its layer in the image.
pub type Listing = BTreeMap<Digest, (Entry, usize)>;

/// A manifest or an index.
pub enum Manifest {
    Image { config: Blob, layers: Vec<Blob> },
    Index(Vec<Blob>),
}

impl Entry {
    pub fn of(step: &pb::BuildCachedStep) -> Result<Self> {
        let digest = |text: &str| text.parse::<Digest>().map_err(|error| Failure::new(error.to_string()));
        let version = step.version.clone();
        Ok(Self { key: digest(&step.key)?, diff_id: digest(&step.diff_id)?, created: step.created, version })
    }
}

fn insert(document: &mut Map<String, Value>, entries: &[Entry]) {
    document.insert(FIELD.into(), serde_json::json!(entries));
}

/// Lists the steps that are in an image in its config. Without steps, only removes the lists of the base image.
pub fn set_inline(document: &mut Map<String, Value>, steps: Option<&[pb::BuildCachedStep]>) -> Result<()> {
    document.retain(|field, _| field != FIELD && field != BUILDKIT_FIELD);
    if let Some(steps) = steps {
        insert(document, &steps.iter().filter(|step| step.is_in_image).map(Entry::of).collect::<Result<Vec<_>>>()?);
    }
    Ok(())
}

/// Returns the config of a cache that is not inline, without `rootfs`.
pub fn document(entries: &[Entry]) -> Map<String, Value> {
    let mut document = Map::from_iter(["architecture", "os"].map(|field| (field.to_owned(), "unknown".into())));
    insert(&mut document, entries);
    document
}

fn damaged(error: serde_json::Error) -> Failure {
    Failure::new(format!("it is damaged: {error}"))
}

fn of_buildkit() -> Failure {
    Failure::new("BuildKit has written it, and rswarm can only use its own caches")
}

pub fn without_cache() -> Failure {
    Failure::new("the image has no inline cache; build it with --cache-to type=inline")
}

pub fn read_manifest(json: &[u8]) -> Result<Manifest> {
    #[derive(Deserialize)]
    struct Raw {
        config: Option<Blob>,
        layers: Option<Vec<Blob>>,
        manifests: Option<Vec<Blob>>,
    }
    let Raw { config, layers, manifests } = serde_json::from_slice(json).map_err(damaged)?;
    if config.iter().chain(manifests.iter().flatten()).any(|blob| blob.media_type.starts_with(BUILDKIT_CONFIG)) {
        return Err(of_buildkit());
    }
    match (config, manifests) {
        (Some(config), None) => Ok(Manifest::Image { config, layers: layers.unwrap_or_default() }),
        (None, Some(manifests)) => Ok(Manifest::Index(manifests)),
        _ => Err(Failure::new("it is neither an image nor an index")),
    }
}

/// Returns the steps that this version can use from the config of an image with this number of layers.
pub fn read_config(json: &[u8], layers: usize) -> Result<Listing> {
    #[derive(Default, Deserialize)]
    struct Rootfs {
        diff_ids: Option<Vec<Digest>>,
    }
    #[derive(Deserialize)]
    struct Raw {
        #[serde(rename = "rswarm.cache.v1")]
        entries: Option<Vec<Entry>>,
        #[serde(rename = "moby.buildkit.cache.v0")]
        buildkit: Option<IgnoredAny>,
        #[serde(default)]
        rootfs: Rootfs,
    }
    let Raw { entries, buildkit, rootfs } = serde_json::from_slice(json).map_err(damaged)?;
    let entries = entries.ok_or_else(if buildkit.is_some() { of_buildkit } else { without_cache })?;
    if let Some(other) = entries.first().filter(|_| entries.iter().all(|entry| entry.version != VERSION)) {
        let other: String = other.version.chars().take(40).collect();
        return Err(Failure::new(format!("rswarm {other} has written it, but this node runs {VERSION}")));
    }
    let positions: BTreeMap<Digest, usize> = rootfs.diff_ids.into_iter().flatten().zip(0..layers).collect_tree();
    let find = |entry: Entry| match positions.get(&entry.diff_id) {
        Some(position) => Ok((entry.key, (entry, *position))),
        None => Err(Failure::new(format!("it is damaged: layer {} is missing", entry.diff_id.short()))),
    };
    entries.into_iter().filter(|entry| entry.version == VERSION).map(find).collect()
}

#[cfg(test)]
mod tests {
    use serde_json::json;

    use super::*;

    fn step(name: &str, version: &str, is_in_image: bool) -> pb::BuildCachedStep {
        let (key, diff_id) = (Digest::of(name.as_bytes()).to_string(), Digest::of(b"layer").to_string());
        pb::BuildCachedStep { key, diff_id, created: 7, version: version.into(), is_in_image }
    }

    /// Writes the inline cache of an image whose base has caches too, and reads it.
    fn inline(steps: Option<&[pb::BuildCachedStep]>, layers: usize) -> Result<Listing> {
        let rootfs = json!({ "diff_ids": [Digest::of(b"base"), Digest::of(b"layer")] });
        let mut document = json!({ FIELD: [], BUILDKIT_FIELD: "", "rootfs": rootfs });
        set_inline(document.as_object_mut().unwrap(), steps).unwrap();
        read_config(document.to_string().as_bytes(), layers)
    }

    #[test]
    fn only_steps_of_the_image_and_of_this_version_are_read() {
        let steps = [step("own", VERSION, true), step("other stage", VERSION, false), step("old", "0.0.1", true)];
        let expected = [(Digest::of(b"own"), (Entry::of(&steps[0]).unwrap(), 1))];
        assert_eq!(inline(Some(&steps), 2), Ok(expected.into()));
    }

    #[test]
    fn the_reason_is_named_if_a_cache_cannot_be_used() {
        let of_buildkit = json!({ "mediaType": format!("{BUILDKIT_CONFIG}v0"), "digest": Digest::of(b""), "size": 1 });
        let manifest = |json: Value| read_manifest(json.to_string().as_bytes()).map(drop);
        for (result, words) in [
            (inline(None, 2).map(drop), "no inline cache"),
            (inline(Some(&[step("old", "0.0.1", true)]), 2).map(drop), "rswarm 0.0.1 has written it"),
            (inline(Some(&[step("own", VERSION, true)]), 1).map(drop), "is missing"),
            (read_config(br#"{"moby.buildkit.cache.v0":"W10="}"#, 0).map(drop), "BuildKit"),
            (read_config(br#"{"rswarm.cache.v1":[{"key":"a"}]}"#, 0).map(drop), "damaged"),
            (manifest(json!({ "config": of_buildkit })), "BuildKit"),
            (manifest(json!({ "manifests": [of_buildkit] })), "BuildKit"),
            (manifest(json!({})), "neither"),
        ] {
            let message = result.unwrap_err().message;
            assert!(message.contains(words), "{message}");
        }
    }
}
