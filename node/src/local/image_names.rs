//! Keeps this node's image names in step with the cluster's, before a call uses a name and after it has changed one.

use rswarm_api::pb;
use rswarm_worker::{ClusterImages, ImageUse, NewestError};
use tonic::Status;

use super::LocalApi;
use crate::errors::chain;

impl LocalApi {
    fn cluster_images(&self) -> Option<ClusterImages> {
        self.daemon.running_worker()?.cluster_images()
    }

    /// Copies the newest image with this name from another node, if no registry has the name. Without a manager, this
    /// node's own image stays in use, because its containers do not depend on the cluster.
    pub(super) async fn follow_name(&self, reference: &str) -> Result<(), Status> {
        let Some(images) = self.cluster_images() else { return Ok(()) };
        match Box::pin(images.fetch(reference, ImageUse::Command, |_| {})).await {
            Ok(None) => {}
            Ok(Some(_)) => self.tell("image", "pull", reference, &[("name", reference)]),
            Err(error @ NewestError::NoManager { .. }) => tracing::warn!(%error, "using this node's image"),
            // A registry may have the image with this digest, and the caller asks it next.
            Err(error) if reference.contains('@') => tracing::debug!(error = chain(&error), "image not copied"),
            Err(error) => return Err(Status::aborted(chain(&error))),
        }
        Ok(())
    }

    /// Follows a name for `image inspect`, which then shows this node's image even if the newest one cannot be copied.
    pub(super) async fn follow_one_name(&self, request: pb::Ref) -> Result<pb::Empty, Status> {
        let followed = self.follow_name(&request.name).await;
        followed.inspect_err(|status| tracing::warn!(error = status.message(), "newest image not copied"))?;
        Ok(pb::Empty {})
    }

    /// Waits until the cluster knows that these names were given or removed on this node.
    pub(super) async fn publish_names(&self, names: &[String]) {
        let Some(images) = self.cluster_images() else { return };
        if let Err(error) = Box::pin(images.publish(names)).await {
            tracing::warn!(%error, "other nodes learn the new image name later");
        }
    }
}
