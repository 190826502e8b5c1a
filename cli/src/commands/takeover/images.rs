//! Gives rswarm the very images that Docker's containers run, and lets each tag mean what it means in Docker.

use std::collections::BTreeMap;

use rswarm_api::pb;
use rswarm_client::resolve::Held;
use rswarm_types::parse::{ImageName, with_tag};
use rswarm_types::spec::Platform;
use serde_json::Value;

use super::docker::{Container, Docker};
use super::plan::Plan;
use crate::client::{Client, reference};
use crate::commands::docker_call::{download, find, get};
use crate::commands::docker_state::{items, text};
use crate::commands::image;
use crate::errors::{Error, Result};
use crate::host::Host;
use crate::output::note;

#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct Image {
    /// The image's name in the service's spec.
    pub name: String,
    /// Empty if Docker does not have the image.
    pub docker_id: String,
    /// If no registry has the digest, the service may run Docker's copy.
    pub may_lose_digest: bool,
    /// The tag in `name` will point to this version in rswarm, as it does in Docker.
    pub has_tag: bool,
}

impl Image {
    /// Returns the image that Docker has under this name, for a service without a container.
    pub async fn named(docker: &Docker, name: &str) -> Result<Self> {
        Ok(Self { name: name.into(), docker_id: id_of(&docker.host, name).await?, ..Self::default() })
    }

    /// Returns the name that a copy gets.
    pub fn tag(&self) -> String {
        ImageName::of(&self.name).name
    }

    pub fn has_digest(&self) -> bool {
        ImageName::of(&self.name).digest.is_some()
    }

    fn is_same(&self, other: &Self) -> bool {
        (&self.name, &self.docker_id) == (&other.name, &other.docker_id)
    }
}

/// Returns an empty text if Docker has no such image.
async fn id_of(docker: &Host, name: &str) -> Result<String> {
    Ok(text(&find(docker, &format!("/images/{name}/json")).await?.unwrap_or_default()["Id"]).to_owned())
}

/// Returns Docker's description of the image that a container runs.
///
/// # Errors
/// If Docker can no longer hand that image out.
pub async fn of_container(docker: &Host, container: &Container) -> Result<Value> {
    let name = text(&container.json["Config"]["Image"]);
    let found = match find(docker, &format!("/images/{}/json", container.image_id())).await? {
        Some(image) => Some(image),
        // With the containerd store, each build gives a tag a new index, and Docker forgets the id of the old one.
        None => find(docker, &format!("/images/{name}/json?manifests=1")).await?.filter(|tagged| {
            let own = &container.json["ImageManifestDescriptor"]["digest"];
            own.is_string() && items(&tagged["Manifests"]).iter().any(|manifest| manifest["ID"] == *own)
        }),
    };
    found.filter(|image| is_complete(image) || registry_name(image).is_some()).ok_or_else(|| {
        Error::Failed(format!(
            "Docker no longer has all of the image of container {}; run docker compose up -d --force-recreate --build",
            container.facts.name
        ))
    })
}

/// Returns whether Docker has an image's archive. With the containerd store, a pull may skip a layer that another image
/// has unpacked. Docker then runs the image, but can neither describe nor save it.
pub fn is_complete(image: &Value) -> bool {
    !items(&image["RootFS"]["Layers"]).is_empty()
}

fn registry_name(image: &Value) -> Option<&str> {
    items(&image["RepoDigests"]).first().map(text)
}

/// Lists the images to copy: the version of each service, and the one that has its tag.
pub async fn complete(plan: &mut Plan, docker: &Docker) -> Result<()> {
    let spare = std::mem::take(&mut plan.images);
    for image in plan.versions.values().chain(&spare) {
        let mut versions = vec![image.clone()];
        if !image.has_digest() && plan.images.iter().all(|other| !other.has_tag || other.tag() != image.tag()) {
            let tagged = Image::named(docker, &image.name).await?;
            // If the tag is gone, a later `up` should not need a registry for it.
            let tagged = if tagged.docker_id.is_empty() { image.clone() } else { tagged };
            versions.insert(0, Image { has_tag: true, ..tagged });
        }
        for version in versions {
            plan.images.extend(plan.images.iter().all(|other| !other.is_same(&version)).then_some(version));
        }
    }
    for (service, own) in plan.versions.iter().filter(|(_, own)| !own.has_digest()) {
        if plan.images.iter().any(|image| image.is_same(own) && !image.has_tag) {
            plan.notes.push(format!(
                "Service {service} keeps its earlier version of {}. As under Docker, its next deploy updates it.",
                own.name
            ));
        }
    }
    Ok(())
}

/// An image in rswarm's store.
#[derive(Clone)]
pub struct Brought {
    pub exact: Held,
    /// The name that a swarm's service needs in place of its own, if that no longer means this image.
    pub other_name: Option<String>,
}

/// Copies or pulls the plan's images. Returns that of each service, unless it only came from its registry.
pub async fn bring(client: &Client, docker: &Host, plan: &Plan) -> Result<BTreeMap<String, Brought>> {
    let mut all = BTreeMap::new();
    for image in &plan.images {
        note(&format!("Copying image {}\n", image.name));
        if image.docker_id.is_empty() {
            image::pull(client, &image.name, true).await?;
            continue;
        }
        let brought = bring_one(client, docker, image, &plan.images).await?;
        let users = plan.versions.iter().filter(|(_, own)| own.is_same(image));
        all.extend(users.map(|(service, _)| (service.clone(), brought.clone())));
    }
    Ok(all)
}

async fn bring_one(client: &Client, docker: &Host, image: &Image, all: &[Image]) -> Result<Brought> {
    let about = get(docker, &format!("/images/{}/json", image.docker_id)).await?;
    let platform = Platform { os: text(&about["Os"]).into(), architecture: text(&about["Architecture"]).into() };
    let platforms = Vec::from_iter(is_complete(&about).then_some(platform));
    let mut has_tag = image.has_tag;
    // An archive does not prove a registry's digest.
    if image.has_digest() {
        match image::pull(client, &image.name, true).await {
            Ok(_) => {
                return Ok(Brought { exact: Held::built(with_tag(&image.name), platforms), other_name: None });
            }
            Err(error) if !image.may_lose_digest => return Err(error),
            Err(error) => {
                note(&format!("warning: {error}\n         the service runs Docker's copy of {}\n", image.tag()))
            }
        }
        has_tag = all.iter().all(|other| other.tag() != image.tag() || other.docker_id == image.docker_id);
    }
    let source = match registry_name(&about).filter(|_| !is_complete(&about)) {
        Some(name) => image::pull(client, name, true).await.map(|_| name.to_owned())?,
        None => {
            let archive = download(docker, &format!("/images/{}/get", image.docker_id)).await?;
            let loaded = image::load_archive(client, archive).await?.pop();
            loaded.ok_or_else(|| Error::Failed(format!("Docker's archive of {} is empty", image.name)))?
        }
    };
    let manifest = client.node(reference(&source), async |mut c, r| c.inspect_image(r).await).await?.manifest;
    let exact = format!("{}@{manifest}", image.tag());
    if has_tag {
        client.node(pb::TagImageRequest { source, target: image.tag() }, async |mut c, r| c.tag_image(r).await).await?;
    }
    let other_name = if has_tag { image.has_digest().then(|| image.tag()) } else { Some(exact.clone()) };
    Ok(Brought { exact: Held::built(exact, platforms), other_name })
}
