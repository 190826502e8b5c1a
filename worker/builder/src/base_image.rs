//! Gets the images that a Dockerfile names: from this node, from another node, or from a registry.

use futures::FutureExt as _;
use rswarm_api::pb::open_channel::Wants;
use rswarm_dockerfile::ImageName;
use rswarm_image::{
    Digest, ImageError, Layer, PullProgress, PullStep, Reference, RegistryAuth, host_platform, is_same_platform,
};
use rswarm_types::errors::chain;
use rswarm_worker::{CopiedImage, ImageUse, NewestError};
use serde_json::{Map, Value};

use crate::build::Build;
use crate::failure::{Failure, Result, blocking};
use crate::limits::SECRET_BYTES_MAX;
use crate::progress::{Step, StepLog};

/// An image that a build uses. Its layers stay in the store even if the image is removed.
pub struct BaseImage {
    /// The image's config document.
    pub document: Map<String, Value>,
    /// Bottom first.
    pub layers: Vec<Layer>,
}

pub async fn get(build: &Build, name: &ImageName) -> Result<BaseImage> {
    let text = &name.reference;
    if text.parse::<Digest>().is_ok() || Digest::from_hex(text).is_some() {
        return stored(build, text).await?.ok_or_else(|| ImageError::Unknown(text.clone()).into());
    }
    let reference = Reference::parse(text)?;
    let shown =
        reference.digest().map_or_else(|| reference.tagged_name().unwrap_or_default(), |d| reference.digested_name(d));
    let step = Step::start(&build.client, format!("[internal] load metadata for {shown}"));
    let found = find(build, name, (&reference, &shown), &step.log).await;
    step.end(found.map_err(|failure: Failure| failure.during(format!("cannot get the image {text}"))))
}

async fn find(
    build: &Build,
    name: &ImageName,
    (reference, full): (&Reference, &str),
    log: &StepLog,
) -> Result<BaseImage> {
    let (images, is_native) = (&build.shared.config.images, is_same_platform(&name.platform, &host_platform()));
    if !build.request.pull {
        // As in Docker, an image of another platform is used unless the build asks for a certain one.
        let is_asked = !build.request.platform.is_empty() || !is_native;
        let fits = |image: &BaseImage| !is_asked || is_same_platform(&image.platform(), &name.platform);
        let newest = match (build.here.cluster_images)() {
            Some(cluster) => {
                cluster.fetch(full, ImageUse::Build(&name.platform), |step| report(log, step)).boxed().await
            }
            None => Ok(None),
        };
        match newest {
            Ok(Some(CopiedImage { id, node })) => {
                log.note(&format!("using the image of node {node}"));
                return pulled(build, &id.to_string()).await;
            }
            Ok(None) => {}
            // With a digest, the registry can only give the right image.
            Err(error) if reference.digest().is_some() || matches!(error, NewestError::NoManager { .. }) => {
                log.note(&format!("warning: {}", chain(&error)));
            }
            // The node with the image is down, or the copy broke off.
            Err(error) => return Err(Failure::passing(chain(&error))),
        }
        if is_asked && let Some(image) = one_of_several(build, full, &name.platform).await? {
            return Ok(image);
        }
        if let Some(image) = stored(build, full).await?.filter(fits) {
            return Ok(image);
        }
    }
    let header = build.client.ask(Wants::Credentials(reference.registry().to_owned()), SECRET_BYTES_MAX).await?;
    let auth = RegistryAuth::from_docker_header(&String::from_utf8_lossy(&header.unwrap_or_default()));
    let auth = auth.map_err(|error| Failure::new(error.to_string()))?;
    let image = match is_native {
        true => images.pull(full, auth.as_ref(), |progress| report(log, progress)).await?,
        false => images.pull_for(&name.platform, full, auth.as_ref(), |progress| report(log, progress)).await?,
    };
    pulled(build, &image.id.to_string()).await
}

/// Returns the image for a platform, if a build for several platforms has created the name on this node.
async fn one_of_several(build: &Build, name: &str, platform: &str) -> Result<Option<BaseImage>> {
    let (images, name) = (build.shared.config.images.clone(), name.to_owned());
    let mut found = Vec::new();
    for id in blocking(move || Ok(images.platform_images(&name))).await? {
        let image = stored(build, &id.to_string()).await?;
        found.extend(image.filter(|image| is_same_platform(&image.platform(), platform)));
    }
    // Prefer the same variant.
    Ok(found.into_iter().min_by_key(|image| image.platform() != platform))
}

async fn pulled(build: &Build, id: &str) -> Result<BaseImage> {
    stored(build, id).await?.ok_or_else(|| Failure::new("it was removed right after the download"))
}

/// Returns an image of this node.
async fn stored(build: &Build, reference: &str) -> Result<Option<BaseImage>> {
    let (images, reference) = (build.shared.config.images.clone(), reference.to_owned());
    blocking(move || match images.image_layers(&reference) {
        Err(ImageError::Unknown(_)) => Ok(None),
        found => {
            let (json, layers) = found?;
            Ok(Some(BaseImage { document: serde_json::from_slice(&json).map_err(std::io::Error::from)?, layers }))
        }
    })
    .await
}

/// Shows the progress of a download.
pub fn report(log: &StepLog, PullProgress { layer, step }: PullProgress) {
    let name = layer.map(|digest| digest.to_string());
    match (name, step) {
        (Some(name), PullStep::Downloading { done, total }) if done < total => log.transfer(&name, done, total),
        (Some(name), PullStep::Downloading { total, .. }) => log.done(&name, total),
        (Some(name), PullStep::Unpacking) => log.transfer(&format!("extracting {name}"), 0, 0),
        (Some(name), PullStep::Done) => log.done(&format!("extracting {name}"), 0),
        (_, PullStep::Retrying(why)) => log.note(&format!("retrying: {why}")),
        _ => {}
    }
}

impl BaseImage {
    fn platform(&self) -> String {
        platform_of(&self.document)
    }
}

/// Returns `OS/ARCHITECTURE[/VARIANT]` from an image's config document.
pub fn platform_of(document: &Map<String, Value>) -> String {
    let parts = ["os", "architecture", "variant"].into_iter().filter_map(|key| document.get(key)?.as_str());
    parts.filter(|part| !part.is_empty()).collect::<Vec<_>>().join("/")
}
