//! Gives the services of a stack that have a `build:` section their images, without asking a registry.

use std::collections::BTreeMap;

use rswarm_api::pb;
use rswarm_client::deploy::{BUILT_LABEL, deployed};
use rswarm_client::resolve::{Held, Resolution};
use rswarm_stack::{Build, Stack};
use rswarm_types::parse::ImageName;
use rswarm_types::spec::Platform;

use crate::builder::{Building, Built, build_services};
use crate::client::{Client, reference};
use crate::errors::{Error, Result};
use crate::view::ServiceView;

/// Builds some of the stack's images, and labels their services. Returns the exact version of each image that no registry may be asked for, by its name
/// in the files.
///
/// # Errors
/// Returns an error if a build fails.
pub async fn images(
    client: &Client,
    (stack, builds): (&mut Stack, &[Build]),
    present: &[ServiceView],
    building: Building,
) -> Result<BTreeMap<String, Resolution>> {
    let runs_unbuilt =
        |build: &Build| deployed(build, present).is_some_and(|spec| !spec.labels.contains_key(BUILT_LABEL));
    let built = build_services(client, builds, runs_unbuilt, building).await;
    let built = built.map_err(|error| match error {
        Error::Denied(why) if client.daemon().is_limited() => {
            Error::Denied(format!("{why}\n       push the images to a registry, and add --no-build"))
        }
        other => other,
    })?;
    for build in stack.builds.iter().filter(|build| built.contains_key(&ImageName::of(&build.image))) {
        if let Some(spec) = stack.services.iter_mut().find(|spec| spec.name == build.service) {
            spec.labels.insert(BUILT_LABEL.into(), "true".into());
        }
    }
    let mut images = BTreeMap::new();
    // A service without `build:` may use the image that another service builds.
    for image in stack.services.iter().map(|spec| &spec.task.container.image) {
        let wanted = ImageName::of(image);
        let found = built_as(&wanted, &stack.builds, &built);
        let Some(result) = found.filter(|_| !images.contains_key(image)) else { continue };
        let pinned = format!("{}@{}", wanted.name, result.digest);
        let mut parts = result.platform.split('/').map(str::to_owned);
        let platform =
            Platform { os: parts.next().unwrap_or_default(), architecture: parts.next().unwrap_or_default() };
        images.insert(image.clone(), Resolution::Held(Held::built(pinned, vec![platform])));
    }
    Ok(images)
}

/// Returns the builds whose images no node has.
pub async fn missing(client: &Client, builds: Vec<Build>) -> Result<Vec<Build>> {
    let mut missing = Vec::new();
    for build in builds {
        match client.read(reference(&build.image), async |mut c, r| c.find_image(r).await).await {
            Err(Error::NotFound(_)) => missing.push(build),
            found => drop(found?),
        }
    }
    Ok(missing)
}

/// Returns the result of the build that gives an image this name, with `image:` or with `tags`.
fn built_as<'a>(name: &ImageName, builds: &[Build], built: &'a Built) -> Option<&'a pb::BuildResult> {
    let has_tag = |build: &&Build| build.tags.iter().any(|tag| ImageName::of(tag) == *name);
    let by_tag = || builds.iter().filter(has_tag).find_map(|build| built.get(&ImageName::of(&build.image)));
    built.get(name).or_else(by_tag)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_service_gets_the_build_that_has_its_image_among_the_tags() {
        let tags = vec!["shop/web".to_owned(), "other:1".to_owned()];
        let builds = [Build { image: "web:1".into(), tags, ..Build::default() }];
        let entry = |name: &str| (ImageName::of(name), pb::BuildResult { id: name.to_owned(), ..Default::default() });
        let built: Built = ["web:1", "other:1"].into_iter().map(entry).collect();
        for (name, expected) in [
            ("web:1", Some("web:1")),
            ("docker.io/shop/web:latest", Some("web:1")),
            ("other:1", Some("other:1")),
            ("shop/web:2", None),
        ] {
            let found = built_as(&ImageName::of(name), &builds, &built);
            assert_eq!(found.map(|result| result.id.as_str()), expected, "{name}");
        }
    }
}
