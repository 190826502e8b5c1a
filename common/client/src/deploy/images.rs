//! Chooses the exact image of each service in a deploy.

use std::collections::{BTreeMap, BTreeSet};

use rswarm_api::Wire;
use rswarm_stack::{Build, IMAGE_LABEL, Pull, Stack};
use rswarm_types::parse::with_tag;
use rswarm_types::spec::ServiceSpec;
use tonic::{Code, Status};

use crate::daemon::{Daemon, reference, unreadable};
use crate::resolve::{self, Resolution};
use crate::view::ServiceView;

/// Label of a service whose image `stack deploy` has built.
pub const BUILT_LABEL: &str = "rswarm.stack.built";

/// Exact versions of images, by their names in the files.
pub type Images = BTreeMap<String, Resolution>;

/// The images whose digests a deploy looks up.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Lookup {
    Always,
    /// Only images whose name differs from the last deploy.
    Changed,
    Never,
    /// Like `Always`, but services with `--auto-update` keep their digests, which their schedule replaces.
    Unfollowed,
    /// Each service's `pull_policy` decides. By default, no registry is asked about an image that the cluster has.
    Policy,
}

impl Daemon {
    /// Gives each service the exact version of its image. `built` are the images that the caller has built, by their
    /// names in the files. Without them, nodes must already have the images of services without `image:`.
    pub(super) async fn settle_images(
        &self,
        stack: &mut Stack,
        present: &[ServiceView],
        lookup: Lookup,
        built: Option<Images>,
        login: fn(&str) -> Result<String, Status>,
        notes: &mut Vec<String>,
    ) -> Result<(), Status> {
        let mut answers = match built {
            Some(built) => built,
            None => self.built_earlier(&stack.builds, present, lookup, notes).await?,
        };
        let mut logins = BTreeMap::new();
        for spec in &stack.services {
            let image = &spec.task.container.image;
            let is_asked = match lookup {
                Lookup::Always | Lookup::Unfollowed => true,
                Lookup::Changed => same_image(spec, spec_named(present, &spec.name)).is_none(),
                Lookup::Never => false,
                Lookup::Policy if answers.contains_key(image) || logins.contains_key(image) => false,
                Lookup::Policy if stack.pulls.get(image) == Some(&Pull::Always) => true,
                Lookup::Policy => {
                    let found = self.held_image(image, notes).await?;
                    let is_missing = found.is_none() && same_image(spec, spec_named(present, &spec.name)).is_none();
                    if is_missing && stack.pulls.get(image) == Some(&Pull::Never) {
                        return Err(Status::not_found(format!(
                            "no node has the image {image}, and the pull policy of {} is never; load, build or pull it",
                            spec.name
                        )));
                    }
                    answers.extend(found.map(|found| (image.clone(), found)));
                    is_missing
                }
            };
            if is_asked && !answers.contains_key(image) && !logins.contains_key(image) {
                logins.insert(image.clone(), login(image)?);
            }
        }
        let resolved = self.resolve_images(&stack.name, logins, notes).await?;
        answers.extend(resolved);
        settle_all(stack, present, &answers, lookup, notes);
        Ok(())
    }

    /// Returns the nodes' newest image with this name.
    async fn held_image(&self, image: &str, notes: &mut Vec<String>) -> Result<Option<Resolution>, Status> {
        let found = match self.read(reference(image), |mut c, r| async move { c.find_image(r).await }).await {
            Err(error) if error.code() == Code::NotFound => return Ok(None),
            answer => answer?,
        };
        notes.extend(found.warnings.iter().map(|warning| format!("warning: {warning}")));
        let platforms = Wire::from_pb(found.platforms).map_err(unreadable)?;
        Ok(Some(Resolution::Held { reference: found.reference, platforms, is_local: found.is_local }))
    }

    /// Finds the images of services without `image:` on the nodes. Their name STACK_SERVICE must never be looked up on
    /// Docker Hub, where anyone could own it.
    async fn built_earlier(
        &self,
        builds: &[Build],
        present: &[ServiceView],
        lookup: Lookup,
        notes: &mut Vec<String>,
    ) -> Result<BTreeMap<String, Resolution>, Status> {
        let mut images = BTreeMap::new();
        for build in builds {
            let Build { service, image, has_own_image: false, .. } = build else { continue };
            let (found, is_deployed) = (self.held_image(image, notes).await?, deployed(build, present).is_some());
            let resolution = match found
                .filter(|_| !is_deployed || matches!(lookup, Lookup::Always | Lookup::Unfollowed | Lookup::Policy))
            {
                Some(Resolution::Held { reference, platforms, .. }) => {
                    Resolution::Held { reference, platforms, is_local: true }
                }
                _ if is_deployed => Resolution::Unknown(String::new()),
                _ => {
                    return Err(Status::not_found(format!(
                        "no node has the image {image} of service {service}: build it with rswarm stack deploy, and \
                         leave out --no-build"
                    )));
                }
            };
            images.insert(image.clone(), resolution);
        }
        Ok(images)
    }
}

/// Returns the current spec of a build's service, if the service was deployed with this build's image name.
pub fn deployed<'a>(build: &Build, present: &'a [ServiceView]) -> Option<&'a ServiceSpec> {
    spec_named(present, &build.service).filter(|spec| spec.labels.get(IMAGE_LABEL) == Some(&build.image))
}

fn spec_named<'a>(present: &'a [ServiceView], name: &str) -> Option<&'a ServiceSpec> {
    present.iter().map(|view| &*view.service.spec).find(|spec| spec.name == name)
}

fn settle_all(stack: &mut Stack, present: &[ServiceView], answers: &Images, lookup: Lookup, notes: &mut Vec<String>) {
    let mut unknown = BTreeSet::new();
    for spec in &mut stack.services {
        let old =
            stack.builds.iter().find(|build| build.service == spec.name).and_then(|build| deployed(build, present));
        if old.is_some_and(|old| old.labels.contains_key(BUILT_LABEL)) {
            spec.labels.insert(BUILT_LABEL.into(), "true".into());
        }
        let image = spec.task.container.image.clone();
        let old = spec_named(present, &spec.name);
        let keeps = lookup == Lookup::Unfollowed
            && spec.auto_update().is_some()
            && !spec.labels.contains_key(BUILT_LABEL)
            && same_image(spec, old).is_some();
        if keeps {
            notes.push(format!(
                "note: {} has auto_update and keeps its image; for the newest one: --resolve-image always",
                spec.name
            ));
        }
        if !settle_image(spec, old, if keeps { const { &BTreeMap::new() } } else { answers }) {
            unknown.insert(image);
        }
    }
    for image in &unknown {
        if let Some(Resolution::Unknown(why)) = answers.get(image) {
            notes.push(resolve::warning(image, why));
        }
    }
}

/// Returns the service's current spec if it was deployed with the same image name.
fn same_image<'a>(spec: &ServiceSpec, old: Option<&'a ServiceSpec>) -> Option<&'a ServiceSpec> {
    old.filter(|old| old.labels.get(IMAGE_LABEL) == Some(&spec.task.container.image))
}

/// Sets the image of a service to the one that the lookup found, or else to the one that the service already uses.
/// Returns `false` if the lookup failed and the service does not use this image yet.
fn settle_image(spec: &mut ServiceSpec, old: Option<&ServiceSpec>, answers: &BTreeMap<String, Resolution>) -> bool {
    if let Some(old) = old {
        // Keep the counter of `service update --force`, because any change to it replaces all tasks.
        spec.task.force_update = old.task.force_update;
    }
    match (answers.get(&spec.task.container.image), same_image(spec, old)) {
        (
            Some(
                Resolution::Known { reference, platforms } | Resolution::Held { reference, platforms, is_local: true },
            ),
            _,
        )
        | (Some(Resolution::Held { reference, platforms, .. }), None) => resolve::put(spec, reference, platforms),
        // The service already runs this image, so keep its exact version. A change would replace the tasks.
        (_, Some(old)) => resolve::put(spec, &old.task.container.image, &old.task.placement.platforms),
        (answer, None) => {
            let image = &mut spec.task.container.image;
            *image = with_tag(image);
            return answer.is_none();
        }
    }
    true
}

#[cfg(test)]
mod tests {
    use rswarm_types::service::Service;

    use super::*;

    fn service(image: &str, named: &str) -> ServiceSpec {
        let mut spec = ServiceSpec { name: "app_web".into(), ..ServiceSpec::default() };
        spec.task.container.image = image.into();
        spec.labels.insert(IMAGE_LABEL.into(), named.into());
        spec
    }

    #[test]
    fn an_image_gets_a_tag_unless_it_runs_already_without_one() {
        let silent = BTreeMap::from([("nginx".to_owned(), Resolution::Unknown("no answer".into()))]);
        let settled = |old: Option<ServiceSpec>, answers| {
            let mut spec = service("nginx", "nginx");
            let is_known = settle_image(&mut spec, old.as_ref(), answers);
            (spec.task.container.image, is_known)
        };
        for (answers, is_known) in [(&silent, false), (&BTreeMap::new(), true)] {
            assert_eq!(settled(None, answers), ("nginx:latest".into(), is_known));
            assert_eq!(
                settled(Some(service("nginx", "nginx")), answers),
                ("nginx".into(), true),
                "as an older version stored it"
            );
            assert_eq!(settled(Some(service("nginx:1", "nginx:1")), answers), ("nginx:latest".into(), is_known));
        }
    }

    #[test]
    fn a_deploy_without_a_build_keeps_the_built_image() {
        let mut old = service("app_web@sha256:1", "app_web");
        old.labels.insert(BUILT_LABEL.into(), "true".into());
        let present =
            [ServiceView { service: Service { spec: old.clone().into(), ..Service::default() }, ..Default::default() }];
        let build = Build { service: "app_web".into(), image: "app_web".into(), ..Build::default() };
        let mut stack =
            Stack { services: vec![service("app_web", "app_web")], builds: vec![build], ..Stack::default() };
        settle_all(&mut stack, &present, &Images::new(), Lookup::Never, &mut Vec::new());
        assert_eq!(stack.services, [old]);
    }
}
