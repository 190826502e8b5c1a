//! Finds the digest of an image. This node's daemon asks the registry, and the managers know which nodes have the
//! image.

use std::collections::BTreeMap;
use std::time::Duration;

use futures::stream::{self, StreamExt};
use rswarm_api::{Wire, pb};
use rswarm_types::spec::{Platform, ServiceSpec};
use tokio::time::timeout;
use tonic::{Code, Status};

use crate::daemon::{Daemon, reference, unreadable};

/// Maximum number of images to resolve at the same time.
const AT_ONCE: usize = 16;
/// Maximum time to ask the managers which nodes have an image. They may have to ask nodes with many images. If there
/// is no leader, the service cannot be created anyway.
const CLUSTER_PATIENCE: Duration = Duration::from_secs(4);
/// Maximum time to wait for the registry if nodes have the image. After that, their copy is used.
const REGISTRY_PATIENCE: Duration = Duration::from_secs(5);

/// The result of looking for an image.
#[derive(Clone, Debug)]
pub enum Resolution {
    /// The registry has the image. Contains its name with the digest, and its platforms.
    Known { reference: String, platforms: Vec<Platform> },
    /// The registry did not return the image, but nodes have it. `is_local`: it was never pushed to or pulled from a
    /// registry.
    Held { reference: String, platforms: Vec<Platform>, is_local: bool },
    /// Neither the registry nor a node returned the image. Contains the reason.
    Unknown(String),
}

impl Daemon {
    /// Looks for an image. `login` is the encoded login for its registry, or empty. Also returns notes for the user,
    /// which name the nodes if only they have the image.
    ///
    /// # Errors
    /// Returns an error if the reference is invalid, or if the daemon does not answer. A registry that does not answer
    /// is not an error.
    pub async fn resolve_image(&self, image: &str, login: String) -> Result<(Resolution, Vec<String>), Status> {
        let request = pb::ResolveImageRequest { reference: image.to_owned(), registry_auth: login };
        // Ignore errors: without permission or without a cluster, only the registry is asked.
        let asked = self.read(reference(image), |mut c, r| async move { c.find_image(r).await });
        let held = timeout(CLUSTER_PATIENCE, asked).await.ok().and_then(Result::ok);
        let asked = self.node(request, |mut c, r| async move { c.resolve_image(r).await });
        let answer = match &held {
            None => asked.await,
            Some(_) => timeout(REGISTRY_PATIENCE, asked)
                .await
                .unwrap_or_else(|_| Err(Status::unknown("its registry does not answer"))),
        };
        let is_fatal = |code| matches!(code, Code::InvalidArgument | Code::FailedPrecondition | Code::Unavailable);
        let why = match answer {
            Ok(resolved) if !resolved.reference.contains('@') => resolved.warning,
            Ok(resolved) => {
                let platforms = Wire::from_pb(resolved.platforms).map_err(unreadable)?;
                return Ok((Resolution::Known { reference: resolved.reference, platforms }, Vec::new()));
            }
            Err(status) if is_fatal(status.code()) => return Err(status),
            Err(status) => status.message().to_owned(),
        };
        let Some(held) = held else { return Ok((Resolution::Unknown(why), Vec::new())) };
        let nodes = if held.nodes.len() == 1 { "node" } else { "nodes" };
        let mut notes =
            vec![format!("Image {image} is on {nodes} {}: the others get it from there.", held.nodes.join(", "))];
        notes.extend(held.warnings.iter().map(|warning| format!("warning: {warning}")));
        let platforms = Wire::from_pb(held.platforms).map_err(unreadable)?;
        Ok((Resolution::Held { reference: held.reference, platforms, is_local: held.is_local }, notes))
    }

    /// Looks for several images at the same time. `logins` has each image with its login.
    pub(crate) async fn resolve_images(
        &self,
        stack: &str,
        logins: BTreeMap<String, String>,
        notes: &mut Vec<String>,
    ) -> Result<BTreeMap<String, Resolution>, Status> {
        let mut asked = Vec::new();
        for (image, login) in logins {
            asked.push(async move {
                let answer = self.resolve_for(stack, &image, login).await;
                (image, answer)
            });
        }
        let (mut answers, mut all) = (stream::iter(asked).buffer_unordered(AT_ONCE), BTreeMap::new());
        while let Some((image, answer)) = answers.next().await {
            let (resolution, told) = answer?;
            notes.extend(told);
            all.insert(image, resolution);
        }
        Ok(all)
    }
}

/// Sets the image and its platforms in a spec.
pub fn put(spec: &mut ServiceSpec, reference: &str, platforms: &[Platform]) {
    reference.clone_into(&mut spec.task.container.image);
    spec.task.placement.platforms = platforms.to_vec();
}

/// Returns Docker's warning about an image without a digest, and below it the reason, which Docker omits.
pub fn warning(image: &str, why: &str) -> String {
    let below: String = why.lines().map(|line| format!("\n         {line}")).collect();
    format!(
        "warning: image {image} could not be accessed on a registry to record its digest. Each node will access {image} \
         independently, possibly leading to different nodes running different versions of the image.{below}"
    )
}
