//! Gives rswarm the very images that Docker's containers run.

use rswarm_api::pb;
use rswarm_types::parse::ImageName;

use crate::client::Client;
use crate::commands::docker_call::download;
use crate::commands::image;
use crate::errors::{Error, Result};
use crate::host::Host;
use crate::output::note;

#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Image {
    /// The image's name in the service's spec.
    pub name: String,
    /// Empty if Docker does not have the image.
    pub docker_id: String,
    /// If no registry has the digest, the service may run Docker's copy under the image's tag.
    pub may_lose_digest: bool,
}

impl Image {
    /// Returns the name that a copy gets.
    pub fn tag(&self) -> String {
        ImageName::of(&self.name).name
    }

    pub fn has_digest(&self) -> bool {
        ImageName::of(&self.name).digest.is_some()
    }
}

/// Copies or pulls each image. Returns those that have lost their digests.
pub async fn bring<'a>(client: &Client, docker: &Host, images: &'a [Image]) -> Result<Vec<&'a Image>> {
    let mut renamed: Vec<&Image> = Vec::new();
    for image in images {
        note(&format!("Copying image {}\n", image.name));
        if image.docker_id.is_empty() {
            image::pull(client, &image.name, true).await?;
            continue;
        }
        // An archive does not prove a registry's digest.
        if image.has_digest() {
            let Err(error) = image::pull(client, &image.name, true).await else { continue };
            let is_other = |other: &Image| other.tag() == image.tag() && other.docker_id != image.docker_id;
            if !image.may_lose_digest || images.iter().any(is_other) {
                return Err(error);
            }
            note(&format!("warning: {error}\n         Docker's copy of this image becomes {}\n", image.tag()));
            renamed.push(image);
        }
        let archive = download(docker, &format!("/images/{}/get", image.docker_id)).await?;
        let loaded = image::load_archive(client, archive).await?.pop();
        let source = loaded.ok_or_else(|| Error::Failed(format!("Docker's archive of {} is empty", image.name)))?;
        client.node(pb::TagImageRequest { source, target: image.tag() }, async |mut c, r| c.tag_image(r).await).await?;
    }
    Ok(renamed)
}
