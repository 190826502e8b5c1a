//! Finds out which builds of a stack use the images of other builds, and must therefore wait for them.

use std::collections::{BTreeMap, BTreeSet};

use rswarm_api::pb;
use rswarm_api::pb::build_context::Source;
use rswarm_dockerfile::{Options, Planned, plan};
use rswarm_stack::{Build, SERVICE_CONTEXT};
use rswarm_types::parse::ImageName;
use rswarm_types::sort::CollectExt;

/// The builds that a build waits for, by the names of their images.
#[derive(Debug, Default, PartialEq, Eq)]
pub(super) struct Needs {
    /// Named contexts with `service:NAME`, by the context's name.
    pub(super) contexts: BTreeMap<String, ImageName>,
    /// Images that the build uses by name, by that name.
    pub(super) images: BTreeMap<String, ImageName>,
    /// The Dockerfile is in a remote context, so that it may use any image.
    pub(super) is_unknown: bool,
}

impl Needs {
    pub(super) fn of(build: &Build, request: &pb::BuildRequest, all: &[Build], node_platform: &str) -> Self {
        let contexts = build.contexts.iter().filter_map(|(name, source)| {
            let service = source.strip_prefix(SERVICE_CONTEXT)?;
            Some((name.clone(), ImageName::of(&all.iter().find(|other| other.service == service)?.image)))
        });
        let contexts: BTreeMap<String, ImageName> = contexts.collect_tree();
        let own = ImageName::of(&build.image);
        let builder_of = |reference: String| {
            let wanted = ImageName::of(&reference);
            let gives =
                |other: &&Build| [&other.image].into_iter().chain(&other.tags).any(|it| ImageName::of(it) == wanted);
            // A build that starts from its own name means the previous image, for example that of a registry.
            let image = all.iter().filter(gives).map(|other| ImageName::of(&other.image)).find(|it| *it != own)?;
            Some((reference, image))
        };
        let images = images_in(request, contexts.keys(), node_platform).into_iter().filter_map(builder_of).collect();
        Self { contexts, images, is_unknown: request.dockerfile.is_none() }
    }

    pub(super) fn all(&self) -> impl Iterator<Item = &ImageName> {
        self.contexts.values().chain(self.images.values())
    }
}

/// Returns the images in `FROM`, `COPY --from` and `RUN --mount` of the stages that a build needs. `replaced` are the
/// names of further contexts. Errors in the Dockerfile are left to the build, which shows them with their lines.
fn images_in<'a>(
    request: &pb::BuildRequest,
    replaced: impl Iterator<Item = &'a String>,
    node_platform: &str,
) -> BTreeSet<String> {
    let mut options = Options {
        target: request.target.clone(),
        args: request.args.clone(),
        target_platform: request.platform.clone(),
        build_platform: node_platform.to_owned(),
        file_contexts: replaced.cloned().collect(),
        ..Options::default()
    };
    for (name, context) in &request.contexts {
        match &context.source {
            Some(Source::Image(image)) => drop(options.image_contexts.insert(name.clone(), image.clone())),
            _ => drop(options.file_contexts.insert(name.clone())),
        }
    }
    let text = dockerfile(request);
    match plan(&text, &options, &BTreeMap::new()) {
        Ok(Planned::NeedsImages(images)) => images.into_iter().map(|(image, _)| image.reference).collect(),
        Ok(Planned::Ready(_)) | Err(_) => BTreeSet::new(),
    }
}

fn dockerfile(request: &pb::BuildRequest) -> String {
    rswarm_stack::decode_lossy(request.dockerfile.as_deref().unwrap_or_default())
}

/// Makes a build use the image with this id wherever it names `reference`, although that image has no name or the
/// build pulls its base images.
pub(super) fn replace_image(request: &mut pb::BuildRequest, reference: &str, id: &str) {
    let (wanted, context) = (ImageName::of(reference), pb::BuildContext { source: Some(Source::Image(id.to_owned())) });
    for known in request.contexts.values_mut() {
        if matches!(&known.source, Some(Source::Image(image)) if ImageName::of(image) == wanted) {
            *known = context.clone();
        }
    }
    // A context would also replace a stage with this name, as in `FROM base AS base`.
    let text = dockerfile(request).to_ascii_lowercase();
    let words: Vec<&str> = text.split_whitespace().collect();
    if !words.windows(2).any(|pair| pair[0] == "as" && ImageName::of(pair[1]) == wanted) {
        request.contexts.entry(reference.to_owned()).or_insert(context);
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn request(dockerfile: &str) -> pb::BuildRequest {
        let args = [("BASE".to_owned(), "shop/common:dev".to_owned())].into();
        pb::BuildRequest { dockerfile: Some(dockerfile.to_owned().into()), args, ..Default::default() }
    }

    #[test]
    fn a_build_waits_for_every_build_whose_image_it_uses() {
        let build = |service: &str, image: &str, tags: &[&str]| Build {
            service: service.into(),
            image: image.into(),
            tags: tags.iter().map(|tag| (*tag).to_owned()).collect(),
            ..Build::default()
        };
        let all = [build("app", "app", &[]), build("common", "shop/common:dev", &[]), build("b", "s_b", &["tools"])];
        for (dockerfile, expected) in [
            ("FROM docker.io/shop/common:dev", &["shop/common:dev"][..]),
            ("ARG BASE=nginx\nFROM $BASE\nCOPY --from=tools /a /a", &["shop/common:dev", "s_b:latest"]),
            ("FROM nginx\nRUN --mount=from=s_b,target=/b true", &["s_b:latest"]),
            ("FROM nginx AS tools\nFROM tools", &[]),
            ("FROM tools AS unused\nFROM shop/common:1", &[]),
            ("FROM app", &[]),
            ("not a Dockerfile", &[]),
        ] {
            let needs = Needs::of(&all[0], &request(dockerfile), &all, "linux/arm64");
            assert_eq!(needs.all().map(|image| image.name.as_str()).collect::<Vec<_>>(), expected, "{dockerfile}");
        }
    }

    #[test]
    fn the_platform_in_a_dockerfile_is_that_of_the_node() {
        let images = images_in(&request("FROM base:$BUILDARCH"), [].iter(), "linux/riscv64");
        assert_eq!(images, ["base:riscv64".to_owned()].into());
    }

    #[test]
    fn an_image_is_replaced_by_its_id_but_no_stage() {
        let id = format!("sha256:{}", "a".repeat(64));
        for (dockerfile, expected) in [("FROM base\nCOPY --from=tools /a /a", &id[..]), ("FROM base AS base", "base")] {
            let mut request = request(dockerfile);
            request.contexts.insert("tools".into(), pb::BuildContext { source: Some(Source::Image("base".into())) });
            replace_image(&mut request, "base", &id);
            assert_eq!(images_in(&request, [].iter(), "linux/arm64"), [expected.to_owned()].into(), "{dockerfile}");
        }
    }
}
