//! Stores and uses the registry logins of the cluster.

use rswarm_api::{Wire, pb};
use rswarm_types::command::NewPayload;
use rswarm_types::payload::Content;
use rswarm_types::registry_login::RegistryLogin;
use rswarm_types::validate;
use tonic::{Code, Status};

use crate::daemon::{Daemon, unreadable};
use crate::resolve::Resolution;

impl Daemon {
    /// Checks a login at its registry, and stores it. It replaces that of the same user, whose stacks stay with `adds`.
    /// Returns all its stacks.
    ///
    /// # Errors
    /// If the registry refuses it, or the caller is no admin.
    pub async fn store_login(&self, login: RegistryLogin<'_>, auth: String, adds: bool) -> Result<String, Status> {
        if let Some(violation) = login.stacks.split(',').filter(|name| *name != "*").find_map(validate::stack_name) {
            return Err(Status::invalid_argument(violation.to_string()));
        }
        let (spec, content) = (login.spec(), Content { bytes: auth.as_bytes().into(), is_template: false });
        self.node(pb::LoginRequest { registry: login.registry.into(), registry_auth: auth }, |mut c, r| {
            c.check_login(r)
        })
        .await?;
        let old = match self.payload(spec.kind, &spec.name).await {
            Err(error) if error.code() == Code::NotFound => {
                return self
                    .change(NewPayload { spec, content, ..NewPayload::default() }.to_pb(), |mut c, r| {
                        c.create_payload(r)
                    })
                    .await
                    .map(|_| login.stacks.to_owned());
            }
            found => found?,
        };
        let known = RegistryLogin::of(&old.spec).filter(|_| adds).into_iter().flat_map(|old| old.stacks.split(','));
        let stacks: Vec<&str> = known.filter(|name| !login.names(name)).chain([login.stacks]).collect();
        let spec = RegistryLogin { stacks: &stacks.join(","), ..login }.spec();
        let payload = Some(pb::PayloadRef { kind: spec.kind.to_pb(), name: spec.name });
        let request = pb::UpdatePayloadRequest {
            payload,
            version: old.meta.version,
            labels: spec.labels,
            content: Some(content.to_pb()),
            is_deploy: false,
        };
        self.change(request, |mut c, r| c.update_payload(r)).await.map(|_| stacks.join(","))
    }

    /// Like [`Self::resolve_image`], and asks again with the cluster's login for the stack if the registry has refused.
    ///
    /// # Errors
    /// Also if the managers do not answer.
    pub async fn resolve_for(
        &self,
        stack: &str,
        image: &str,
        login: String,
    ) -> Result<(Resolution, Vec<String>), Status> {
        let is_anonymous = login.is_empty();
        let (mut found, mut notes) = self.resolve_image(image, login).await?;
        if matches!(found, Resolution::Known { .. }) {
            return Ok((found, notes));
        }
        match self
            .read(pb::StackImage { stack: stack.to_owned(), image: image.to_owned() }, |mut c, r| {
                c.resolve_stack_image(r)
            })
            .await
        {
            Ok(pb::ResolvedImage { reference, platforms, warning }) if warning.is_empty() => {
                return Ok((
                    Resolution::Known { reference, platforms: Wire::from_pb(platforms).map_err(unreadable)? },
                    Vec::new(),
                ));
            }
            Ok(answer) => match &mut found {
                // Without a login, a private registry has only said that it wants one.
                Resolution::Failed { why, .. } if is_anonymous => {
                    *why = format!("with the cluster's login: {}", answer.warning)
                }
                _ => notes.push(format!("warning: the cluster's login for {image} does not help: {}", answer.warning)),
            },
            Err(error) if matches!(error.code(), Code::NotFound | Code::PermissionDenied) => {}
            Err(error) => return Err(error),
        }
        Ok((found, notes))
    }
}
