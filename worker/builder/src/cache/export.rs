//! Writes the steps of a build to the caches that `--cache-to` names.

use std::collections::{BTreeMap, BTreeSet};
use std::io::{self, BufReader};
use std::sync::{Arc, Mutex};

use rswarm_api::pb;
use rswarm_api::pb::build_cache_location::Location;
use rswarm_api::pb::channel_message::Message;
use rswarm_api::pb::open_channel::{CacheBlob, Wants};
use rswarm_image::{Bundle, Digest, Layer, Reference};
use rswarm_types::sort::CollectExt;

use super::listing::{self, Entry, VERSION};
use super::{CachedStep, lock};
use crate::builder::Shared;
use crate::client::{Client, unexpected};
use crate::cluster;
use crate::failure::{Failure, Result, blocking};
use crate::limits::PIECE_BYTES;
use crate::platforms::Part;
use crate::progress::{Step, StepLog};
use crate::push::{self, credentials};

/// The steps that a build has run or taken from a cache, by their keys.
#[derive(Default)]
pub struct UsedSteps(Mutex<BTreeMap<Digest, CachedStep>>);

impl UsedSteps {
    pub fn add(&self, key: Digest, step: &CachedStep) {
        lock(&self.0).insert(key, step.clone());
    }

    pub fn layers(&self) -> Vec<Layer> {
        lock(&self.0).values().map(|step| step.layer.clone()).collect()
    }

    /// Describes the steps. `image` has the layers of the build's target.
    pub fn list(&self, image: &[Layer]) -> Vec<pb::BuildCachedStep> {
        // A step with `COPY --link` has the same key in several stages, so the layers below it do not count.
        let in_image: BTreeSet<Digest> = image.iter().map(|layer| layer.id().diff_id).collect_tree();
        let describe = |(key, step): (&Digest, &CachedStep)| pb::BuildCachedStep {
            key: key.to_string(),
            diff_id: step.layer.id().diff_id.to_string(),
            created: step.created,
            version: VERSION.to_owned(),
            is_in_image: in_image.contains(&step.layer.id().diff_id),
        };
        lock(&self.0).iter().map(describe).collect()
    }
}

/// Checks the names of the exports.
pub fn check(request: &pb::BuildRequest) -> Result<()> {
    for export in &request.cache_exports {
        let Some(Location::Image(name)) = &export.location else { continue };
        let invalid = |why: String| Failure::invalid(format!("invalid --cache-to \"{name}\": {why}"));
        let cache = Reference::parse(name).map_err(|error| invalid(Failure::from(error).message))?;
        if cache.digest().is_some() {
            return Err(invalid("it contains a digest; use a tag instead".into()));
        }
        let is_same = |image: &String| Reference::parse(image).is_ok_and(|it| it.tagged_name() == cache.tagged_name());
        if !request.pushes_by_digest && request.pushes.iter().any(is_same) {
            return Err(invalid("the cache would replace the pushed image; use another tag, or type=inline".into()));
        }
    }
    Ok(())
}

/// Writes the steps of all platforms to each location, and returns the manifests.
pub async fn write(
    shared: &Shared,
    client: &Client,
    exports: &[pb::BuildCacheLocation],
    parts: &[Part],
) -> Result<Vec<pb::BuildBlob>> {
    let mut layers: BTreeMap<Digest, Layer> =
        parts.iter().flat_map(|part| &part.layers).map(|layer| (layer.id().diff_id, layer.clone())).collect_tree();
    let mut manifests = Vec::new();
    for export in exports {
        let location = export.location.as_ref().ok_or_else(|| Failure::invalid("--cache-to needs a location"))?;
        let name = match location {
            Location::Image(name) => name,
            Location::Folder(folder) => &folder.name,
        };
        let step = Step::start(client, format!("exporting cache to {name}"));
        let writing = async {
            let bundle = bundle(shared, parts, export.has_all_stages, &mut layers, &step.log).await?;
            let blob = bundle.manifest.clone();
            match location {
                Location::Image(_) => {
                    let image = Reference::parse(name)?;
                    let auth = credentials(client, &image).await?;
                    bundle.push(&image, auth.as_ref(), |progress| push::report(&step.log, progress)).await?;
                }
                Location::Folder(_) => send(client, name, bundle, &step.log).await?,
            }
            step.log.done(&format!("writing cache manifest {}", blob.digest), 0);
            Ok(pb::BuildBlob { media_type: blob.media_type, digest: blob.digest.to_string(), size: blob.size })
        };
        let written: Result<_> = writing.await;
        let written = match written.map_err(|why| Failure::new(format!("cannot export the cache to {name}: {why}"))) {
            Err(failure) if export.ignores_errors => {
                client.warn(failure.message);
                Ok(pb::BuildBlob::default())
            }
            written => written,
        };
        manifests.push(step.end(written)?);
    }
    Ok(manifests)
}

/// Packs the steps. Layers that are missing in `layers` are copied from the node that has built them.
async fn bundle(
    shared: &Shared,
    parts: &[Part],
    has_all_stages: bool,
    layers: &mut BTreeMap<Digest, Layer>,
    log: &StepLog,
) -> Result<Bundle> {
    let (mut entries, mut wanted) = (BTreeMap::new(), BTreeMap::new());
    for part in parts {
        for step in &part.result.steps {
            if !has_all_stages && !step.is_in_image {
                continue;
            }
            let entry = Entry::of(step)?;
            if let Some(node) = part.node.as_ref().filter(|_| !layers.contains_key(&entry.diff_id)) {
                let fetched = cluster::fetch_step(shared, node, entry.key, None, log).await?;
                layers.extend(fetched.map(|step| (step.layer.id().diff_id, step.layer)));
                shared.config.images.collect_later();
            }
            match layers.get(&entry.diff_id) {
                Some(layer) => {
                    wanted.insert(entry.diff_id, layer.clone());
                    entries.insert(entry.key, entry);
                }
                None => log.note(&format!("leaving out layer {}, which its node no longer has", entry.diff_id.short())),
            }
        }
    }
    let document = listing::document(&entries.into_values().collect::<Vec<_>>());
    Ok(shared.config.images.bundle(document, wanted.into_values().collect()).await?)
}

/// Sends the blobs that a folder of the client does not have yet, and the manifest last.
async fn send(client: &Client, folder: &str, bundle: Bundle, log: &StepLog) -> Result<()> {
    let mut blobs = bundle.parts.clone();
    blobs.push((bundle.manifest.digest, bundle.manifest.size));
    let bundle = Arc::new(bundle);
    for (digest, size) in blobs {
        let blob = CacheBlob { folder: folder.to_owned(), digest: digest.to_string(), size };
        let mut channel = client.open(Wants::WriteBlob(blob));
        match channel.next().await? {
            Message::End(_) => continue,
            Message::Missing(_) => {}
            _ => return Err(unexpected()),
        }
        let bundle = Arc::clone(&bundle);
        let sending = blocking(move || {
            io::copy(&mut BufReader::with_capacity(PIECE_BYTES, bundle.open(digest)?), &mut channel)?;
            channel.end();
            match channel.blocking_next()? {
                Message::End(_) => Ok(()),
                _ => Err(unexpected()),
            }
        });
        sending.await?;
        log.done(&format!("writing {digest}"), size);
    }
    Ok(())
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_cache_needs_a_tag_of_its_own() {
        let checked = |name: &str| {
            let export = pb::BuildCacheLocation { location: Some(Location::Image(name.into())), ..Default::default() };
            let (cache_exports, pushes) = (vec![export], vec!["host:5000/web".to_owned()]);
            check(&pb::BuildRequest { cache_exports, pushes, ..Default::default() }).map_err(|failure| failure.message)
        };
        assert_eq!(checked("host:5000/web:cache"), Ok(()));
        assert!(checked("host:5000/web:latest").unwrap_err().contains("would replace the pushed image"));
        assert!(checked(&format!("web@{}", Digest::of(b""))).unwrap_err().contains("use a tag"));
        assert!(checked("Web").unwrap_err().contains("--cache-to"));
    }
}
