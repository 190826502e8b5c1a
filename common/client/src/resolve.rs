//! Finds the digest of an image. This node's daemon asks the registry, and the managers know which nodes have the
//! image.

use std::collections::BTreeMap;
use std::time::Duration;

use futures::stream::{self, StreamExt};
use rswarm_api::{Wire, pb};
use rswarm_types::TimestampMs;
use rswarm_types::spec::Platform;
use tokio::time::timeout;
use tonic::{Code, Status};

use crate::daemon::{Daemon, reference, unreadable};

/// Maximum number of images to resolve at the same time.
const AT_ONCE: usize = 16;
/// Maximum time to ask the managers which nodes have an image. They may have to ask nodes with many images. If there
/// is no leader, the service cannot be created anyway.
const CLUSTER_PATIENCE: Duration = Duration::from_secs(4);
/// Maximum time to wait for the registry if nodes have an image that came from no registry.
const LOCAL_PATIENCE: Duration = Duration::from_secs(5);
/// Maximum time to wait for the registry otherwise.
const REGISTRY_PATIENCE: Duration = Duration::from_secs(60);

/// The result of looking for an image.
#[derive(Clone, Debug)]
pub enum Resolution {
    /// The registry has the image. Contains its name with the digest, and its platforms.
    Known { reference: String, platforms: Vec<Platform> },
    /// Nodes have the image, and no registry was asked.
    Held(Held),
    /// The registry did not return the image, for this reason.
    Failed { why: String, held: Option<Held> },
}

/// The newest image with a name on the cluster's nodes.
#[derive(Clone, Debug)]
pub struct Held {
    /// The name with the digest.
    pub reference: String,
    pub platforms: Vec<Platform>,
    /// The image was never pushed to or pulled from a registry.
    pub is_local: bool,
    /// The time at which a build, load or tag gave the image this name.
    pub named_at: TimestampMs,
}

impl Held {
    /// Describes an image that the caller has just built.
    #[must_use]
    pub fn built(reference: String, platforms: Vec<Platform>) -> Self {
        Self { reference, platforms, is_local: true, named_at: TimestampMs(u64::MAX) }
    }

    pub(crate) fn of(found: pb::FoundImage) -> Result<Self, Status> {
        let platforms = Wire::from_pb(found.platforms).map_err(unreadable)?;
        Ok(Self {
            reference: found.reference,
            platforms,
            is_local: found.is_local,
            named_at: TimestampMs(found.named_at),
        })
    }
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
        let patience = if held.as_ref().is_some_and(|held| held.is_local) { LOCAL_PATIENCE } else { REGISTRY_PATIENCE };
        let answer =
            timeout(patience, asked).await.unwrap_or_else(|_| Err(Status::unknown("its registry does not answer")));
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
        let Some(held) = held else { return Ok((Resolution::Failed { why, held: None }, Vec::new())) };
        let nodes = if held.nodes.len() == 1 { "node" } else { "nodes" };
        let mut notes = Vec::new();
        if held.is_local {
            notes.push(format!("Image {image} is on {nodes} {}: the others get it from there.", held.nodes.join(", ")));
        }
        notes.extend(held.warnings.iter().map(|warning| format!("warning: {warning}")));
        Ok((Resolution::Failed { why, held: Some(Held::of(held)?) }, notes))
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

/// Returns Docker's words for an image without a digest.
pub(crate) fn without_digest(image: &str) -> String {
    format!(
        "image {image} could not be accessed on a registry to record its digest. Each node will access {image} \
         independently, possibly leading to different nodes running different versions of the image."
    )
}

/// Returns a warning about a failed look-up, and below it the reason.
pub(crate) fn warning(problem: &str, why: &str) -> String {
    let below: String = why.lines().map(|line| format!("\n         {line}")).collect();
    format!("warning: {problem}{below}")
}
