//! Gives the services of a stack that have a `build:` section their images, without asking a registry.

use std::collections::BTreeMap;
use std::time::Duration;

use rswarm_api::{Wire, pb};
use rswarm_stack::{Build, IMAGE_LABEL, Stack};
use rswarm_types::parse::ImageName;
use rswarm_types::spec::Platform;

use super::resolve::Resolution;
use crate::args::stack::Wanted;
use crate::build::{Built, Style, build_services};
use crate::client::{Client, reference};
use crate::errors::{Error, Result};
use crate::view::ServiceView;

/// Maximum time to wait until the managers know a new image. After that, its tasks wait for it instead.
const REPORT_PATIENCE: Duration = Duration::from_secs(10);
const LOOK_PERIOD: Duration = Duration::from_millis(50);

/// How a stack's images are built.
#[derive(Clone, Copy)]
pub struct Building {
    pub style: Style,
    /// The command only shows what a deploy would change.
    pub is_trial: bool,
}

/// Builds the stack's images. Returns the exact version of each image that no registry may be asked for, by its name
/// in the files.
///
/// # Errors
/// Returns an error if a build fails, or if a service has no image without its build.
pub async fn images(
    client: &Client,
    stack: &Stack,
    present: &[ServiceView],
    args: &Wanted,
    building: Building,
) -> Result<BTreeMap<String, Resolution>> {
    let is_deployed = |build: &Build| {
        let mut specs = present.iter().map(|view| &view.service.spec);
        specs.any(|spec| spec.name == build.service && spec.labels.get(IMAGE_LABEL) == Some(&build.image))
    };
    let built = match args.no_build {
        true => Built::new(),
        false => build_services(client, &stack.builds, is_deployed, !building.is_trial, building.style).await?,
    };
    let mut images = BTreeMap::new();
    // A service without `build:` may use the image that another service builds.
    for image in stack.services.iter().map(|spec| &spec.task.container.image) {
        let wanted = ImageName::of(image);
        let Some(result) = built.get(&wanted).filter(|_| !images.contains_key(image)) else { continue };
        let pinned = format!("{}@{}", wanted.name, result.digest);
        if !building.is_trial {
            await_report(client, &pinned).await?;
        }
        let mut parts = result.platform.split('/').map(str::to_owned);
        let platform =
            Platform { os: parts.next().unwrap_or_default(), architecture: parts.next().unwrap_or_default() };
        images.insert(image.clone(), Resolution::Held { reference: pinned, platforms: vec![platform], is_local: true });
    }
    // The name STACK_SERVICE must never be looked up on Docker Hub, where anyone could own it.
    for build in stack.builds.iter().filter(|build| args.no_build && !build.has_own_image) {
        let keeps_version = is_deployed(build) && args.resolve_image != "always";
        let resolution = match find(client, &build.image).await?.filter(|_| !keeps_version) {
            Some(found) => Resolution::Held {
                reference: found.reference,
                platforms: Wire::from_pb(found.platforms)?,
                is_local: true,
            },
            None if is_deployed(build) => Resolution::Unknown(String::new()),
            None => {
                let Build { service, image, .. } = build;
                return Err(Error::NotFound(format!(
                    "no node has the image {image} of service {service}: leave out --no-build"
                )));
            }
        };
        images.insert(build.image.clone(), resolution);
    }
    Ok(images)
}

async fn find(client: &Client, image: &str) -> Result<Option<pb::FoundImage>> {
    match client.read(reference(image), async |mut c, r| c.find_image(r).await).await {
        Err(Error::NotFound(_)) => Ok(None),
        found => found.map(Some),
    }
}

/// Waits until the managers know which node has a new image. A node that needs it earlier would ask a registry.
async fn await_report(client: &Client, image: &str) -> Result<()> {
    let deadline = tokio::time::Instant::now() + REPORT_PATIENCE;
    while find(client, image).await?.is_none() && tokio::time::Instant::now() < deadline {
        tokio::time::sleep(LOOK_PERIOD).await;
    }
    Ok(())
}
