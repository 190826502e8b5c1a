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
use rswarm_types::spec::ServiceSpec;
use rswarm_types::{Refusal, validate};
use tonic::Status;

use super::{ControlService, refuse};
use crate::images::names::{Holdings, order_node};

/// Maximum time for a registry to confirm an image.
const REGISTRY_TIMEOUT: Duration = Duration::from_secs(20);

impl ControlService {
    /// Checks that the registry gives a spec's image to the caller, and adds the digest. `auth` is the caller's own
    /// login. Images that the stack already has, and allowed copies on the nodes, need no registry.
    pub(super) async fn check_image(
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
                || Holdings::survey(&self.core, &self.peers, state, &by_name).await.newest(&wanted, self.node).is_some()
            {
                return Ok(());
            }
        }
        let stored = state.registry_login(Some(stack), spec).filter(|_| auth.0.is_empty());
        pin(stack, spec, self.ask_registry(image, stored.as_ref().unwrap_or(auth)).await)
    }

    async fn ask_registry(&self, image: String, auth: &RegistryAuth) -> Result<Vec<u8>, String> {
        // The node knows the registry's mirrors and certificates.
        let order = What::ResolveImage(pb::ResolveImageOrder { image, registry_auth: auth.0.clone() });
        let answer =
            tokio::time::timeout(REGISTRY_TIMEOUT, order_node(&self.core, &self.peers, self.node, order)).await;
        answer.unwrap_or_else(|_| Err("the registry does not answer".to_owned()))
    }

    pub(super) async fn stack_image(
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

/// Puts the registry's answer into a spec, or returns the refusal.
fn pin(stack: &str, spec: &mut ServiceSpec, answer: Result<Vec<u8>, String>) -> Result<(), Status> {
    let image = &spec.task.container.image;
    let denied = |why: &str| {
        refuse(Refusal::Denied(format!(
            "deployers can only use images that a registry gives to them, but not {image}: {why}\n       \
             for a private image, log in and add --with-registry-auth\n       \
             for an image on the nodes, an admin can allow it: rswarm stack allow {} {stack}",
            Allowed::Image(repository(image)),
        )))
    };
    let answer = answer.map_err(|why| denied(&why))?;
    let resolved = pb::ResolvedImage::decode(&answer[..]).map_err(|error| Status::internal(error.to_string()))?;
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
        let result = pin("shop", &mut spec, answer.map(encoded).map_err(str::to_owned));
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
}
