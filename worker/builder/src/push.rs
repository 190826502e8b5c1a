//! Pushes the result of a build.

use rswarm_api::pb;
use rswarm_api::pb::open_channel::Wants;
use rswarm_image::{ImageDraft, ImageId, ImageStore, PullProgress, PullStep, Reference, RegistryAuth};

use crate::client::Client;
use crate::failure::{Failure, Result};
use crate::limits::SECRET_BYTES_MAX;
use crate::progress::{Step, StepLog};

/// Checks the names under which a build pushes.
pub fn check(request: &pb::BuildRequest) -> Result<()> {
    for name in &request.pushes {
        ImageDraft::tag(name).map_err(|error| Failure::invalid(Failure::from(error).message))?;
        if request.pushes_by_digest && name.rsplit('/').next().is_some_and(|last| last.contains(':')) {
            return Err(Failure::invalid(format!("a push by digest sets no tag: remove the tag from \"{name}\"")));
        }
    }
    Ok(())
}

/// Pushes the images of all platforms under each name. Returns their manifest or index, which is the same everywhere.
pub async fn push(
    images: &ImageStore,
    client: &Client,
    request: &pb::BuildRequest,
    ids: &[ImageId],
) -> Result<Option<pb::BuildBlob>> {
    let mut result = None;
    for name in &request.pushes {
        let step = Step::start(client, format!("pushing {name}"));
        let pushing = async {
            let image = Reference::parse(name)?;
            let auth = credentials(client, &image).await?;
            let tag = Some(image.tag().unwrap_or("latest")).filter(|_| !request.pushes_by_digest);
            Ok(images.push_images(ids, &image, tag, auth.as_ref(), |progress| report(&step.log, progress)).await?)
        };
        let pushed = pushing.await.inspect(|pushed| {
            step.log.done(&format!("pushing manifest for {name}@{}", pushed.digest), 0);
        });
        let pushed = step.end(pushed)?;
        result =
            Some(pb::BuildBlob { media_type: pushed.media_type, digest: pushed.digest, size: pushed.manifest_bytes });
    }
    Ok(result)
}

/// Asks the client for its login at the registry of an image.
pub async fn credentials(client: &Client, image: &Reference) -> Result<Option<RegistryAuth>> {
    let header = client.ask(Wants::Credentials(image.registry().to_owned()), SECRET_BYTES_MAX).await?;
    RegistryAuth::from_docker_header(&String::from_utf8_lossy(&header.unwrap_or_default()))
        .map_err(|error| Failure::new(error.to_string()))
}

/// Shows the progress of an upload.
pub fn report(log: &StepLog, PullProgress { layer, step }: PullProgress) {
    match (layer.map(|digest| format!("pushing {digest}")), step) {
        (Some(name), PullStep::Uploading { done, total }) => log.transfer(&name, done, total),
        (Some(name), PullStep::Done) => log.done(&name, 0),
        (_, PullStep::Retrying(why)) => log.note(&format!("retrying: {why}")),
        _ => {}
    }
}
