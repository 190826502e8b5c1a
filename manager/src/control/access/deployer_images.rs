//! Checks that a deployer may use an image. Nodes also hold the private images of other stacks, and would start them
//! without asking a registry.

use std::time::Duration;

use prost::Message as _;
use rswarm_api::pb::enter_order::What;
use rswarm_api::{Wire, pb, status};
use rswarm_store::{State, rules};
use rswarm_types::access::allowance::{Allowed, repository};
use rswarm_types::parse::ImageName;
use rswarm_types::service::RegistryAuth;
use rswarm_types::spec::{MountKind, ServiceSpec};
use rswarm_types::{Refusal, validate};
use tonic::Status;

use crate::cluster::images::names::order_node;
use crate::cluster::images::names::survey;
use crate::control::{ControlService, refuse};

/// Maximum time for a registry to confirm an image.
const REGISTRY_TIMEOUT: Duration = Duration::from_secs(20);

impl ControlService {
    /// Applies [`Self::check_image`] to a spec's image, and to those that it mounts.
    pub(in crate::control) async fn check_images(
        &self,
        state: &State,
        stack: &str,
        spec: &mut ServiceSpec,
        auth: &RegistryAuth,
    ) -> Result<(), Status> {
        for at in 0..spec.task.container.mounts.len() {
            let mount = &spec.task.container.mounts[at];
            if mount.kind == MountKind::Image {
                let mut own = spec.for_image_of(mount);
                let auth = if own.registry() == spec.registry() { auth } else { &RegistryAuth::default() };
                self.check_image(state, stack, &mut own, auth).await?;
                spec.task.container.mounts[at].source = own.task.container.image;
            }
        }
        self.check_image(state, stack, spec, auth).await
    }

    /// Checks that the registry gives a spec's image to the caller, and adds the digest. `auth` is the caller's own
    /// login. Images that the stack already has, and allowed copies on the nodes, need no registry.
    async fn check_image(
        &self,
        state: &State,
        stack: &str,
        spec: &mut ServiceSpec,
        auth: &RegistryAuth,
    ) -> Result<(), Status> {
        let image = spec.task.container.image.clone();
        if let Some(violation) = validate::image_reference(&image) {
            return Err(refuse(Refusal::Invalid(vec![violation])));
        }
        if rules::has_image(state, stack, &image) {
            return Ok(());
        }
        if rules::allows_copies(state, stack, &image) {
            // Nodes find an image by its digest under any name, so the digest must belong to the allowed one.
            let wanted = ImageName::of(&image);
            let by_name = ImageName { digest: None, ..wanted.clone() };
            if wanted.digest.is_none()
                || survey(&self.core, &self.peers, state, &by_name).await.newest(&wanted, self.node).is_some()
            {
                return Ok(());
            }
        }
        let mut stored = state.registry_login(Some(stack), spec);
        let first = stored.take_if(|_| auth.0.is_empty());
        let mut answer = self.ask_registry(image.clone(), first.as_ref().unwrap_or(auth)).await;
        // Nodes also use the stored login if the registry refuses the caller's.
        if let Some(stored) = stored.filter(|_| answer.is_err()) {
            answer = self.ask_registry(image, &stored).await;
        }
        let running = state.service_named(&spec.name).filter(|old| rules::stack_of_service(old) == Some(stack));
        pin(stack, spec, answer, running.map(|old| &*old.spec))
    }

    /// Returns an encoded [`pb::ResolvedImage`], which has only a warning after a temporary error.
    async fn ask_registry(&self, image: String, auth: &RegistryAuth) -> Result<Vec<u8>, String> {
        // The node knows the registry's mirrors and certificates.
        let order = What::ResolveImage(pb::ResolveImageOrder { image, registry_auth: auth.0.clone() });
        let answer =
            tokio::time::timeout(REGISTRY_TIMEOUT, order_node(&self.core, &self.peers, self.node, order)).await;
        let silence = pb::ResolvedImage { warning: "the registry does not answer".into(), ..Default::default() };
        answer.unwrap_or_else(|_| Ok(silence.encode_to_vec()))
    }

    pub(in crate::control) async fn stack_image(
        &self,
        request: tonic::Request<pb::StackImage>,
    ) -> Result<pb::ResolvedImage, Status> {
        let (permit, pb::StackImage { stack, image }) =
            (self.permit(&request, "ResolveStackImage")?, request.into_inner());
        permit.require("stack.deploy", rswarm_types::access::AccessRole::Deployer, Some(&stack))?;
        if let Some(violation) = validate::image_reference(&image) {
            return Err(refuse(Refusal::Invalid(vec![violation])));
        }
        let mut spec = ServiceSpec::default();
        spec.task.container.image.clone_from(&image);
        let auth = self
            .read()
            .await?
            .state
            .registry_login(Some(&stack), &spec)
            .ok_or_else(|| Status::not_found("the cluster has no login for this image"))?;
        match self.ask_registry(image, &auth).await {
            Ok(answer) => pb::ResolvedImage::decode(&answer[..]).map_err(|error| Status::internal(error.to_string())),
            Err(warning) => Ok(pb::ResolvedImage { warning, ..Default::default() }),
        }
    }
}

/// Puts the registry's answer into a spec, or returns the refusal. During an outage of the registry, a tag keeps the
/// digest that the service's `running` spec has.
fn pin(
    stack: &str,
    spec: &mut ServiceSpec,
    answer: Result<Vec<u8>, String>,
    running: Option<&ServiceSpec>,
) -> Result<(), Status> {
    let image = &spec.task.container.image;
    let denied = |why: &str| {
        refuse(Refusal::Denied(format!(
            "deployers can only use images that a registry gives to them, but not {image}: {why}\n       \
             for an image on the nodes, an admin can allow it: rswarm stack allow {} {stack}",
            Allowed::Image(repository(image)),
        )))
    };
    let answer = answer.map_err(|why| denied(&why))?;
    let resolved = pb::ResolvedImage::decode(&answer[..]).map_err(|error| Status::internal(error.to_string()))?;
    if !resolved.warning.is_empty() {
        let has_tag = |old: &&ServiceSpec| {
            ImageName { digest: None, ..ImageName::of(&old.task.container.image) } == ImageName::of(image)
        };
        if let Some(old) = running.filter(has_tag) {
            spec.task.container.image.clone_from(&old.task.container.image);
            spec.task.placement.platforms.clone_from(&old.task.placement.platforms);
            return Ok(());
        }
        // With the code `Unavailable`, clients could not tell that nothing has changed.
        return Err(Status::failed_precondition(format!(
            "cannot check image {image}: {}\n       \
             try again later; if the image is only on the nodes, an admin can allow it: rswarm stack allow {} {stack}",
            resolved.warning,
            Allowed::Image(repository(image)),
        )));
    }
    match (ImageName::of(image).digest, ImageName::of(&resolved.reference).digest) {
        (Some(wanted), Some(found)) if wanted == found => Ok(()),
        (None, Some(_)) => {
            spec.task.placement.platforms = Wire::from_pb(resolved.platforms).map_err(status::from_wire)?;
            spec.task.container.image = resolved.reference;
            Ok(())
        }
        _ => Err(denied("the registry has answered with another image")),
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn pinned(image: &str, answer: Result<&str, &str>) -> Result<String, String> {
        let mut spec = ServiceSpec::default();
        spec.task.container.image = image.into();
        let encoded =
            |reference: &str| pb::ResolvedImage { reference: reference.into(), ..Default::default() }.encode_to_vec();
        let result = pin("shop", &mut spec, answer.map(encoded).map_err(str::to_owned), None);
        result.map(|()| spec.task.container.image).map_err(|status| status.message().to_owned())
    }

    #[test]
    fn an_image_gets_the_digest_from_its_registry() {
        assert_eq!(pinned("web", Ok("web:latest@sha256:a")).unwrap(), "web:latest@sha256:a");
        assert_eq!(pinned("web@sha256:a", Ok("web:latest@sha256:a")).unwrap(), "web@sha256:a");
    }

    #[test]
    fn an_image_that_the_registry_does_not_confirm_is_refused() {
        assert!(pinned("web@sha256:a", Ok("web@sha256:b")).is_err());
        assert!(pinned("web", Ok("")).is_err());
        let refusal = pinned("blog/web:1@sha256:a", Err("access denied")).unwrap_err();
        assert!(refusal.contains("access denied") && refusal.contains("rswarm stack allow --image blog/web shop"));
    }

    #[test]
    fn an_outage_of_the_registry_is_no_lack_of_rights_and_keeps_a_running_tag() {
        let mut spec = ServiceSpec::default();
        spec.task.container.image = "web:1".into();
        let answer = pb::ResolvedImage { warning: "503".into(), ..Default::default() }.encode_to_vec();
        let mut running = spec.clone();
        running.task.container.image = "web:0@sha256:a".into();
        let refusal = pin("shop", &mut spec, Ok(answer.clone()), Some(&running)).unwrap_err();
        assert_eq!(refusal.code(), tonic::Code::FailedPrecondition);

        running.task.container.image = "web:1@sha256:a".into();
        pin("shop", &mut spec, Ok(answer), Some(&running)).unwrap();
        assert_eq!(spec, running);
    }
}
