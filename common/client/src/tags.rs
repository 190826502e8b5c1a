//! Reads and writes the cluster's records of what tags mean.

use rswarm_api::{Wire, pb};
use rswarm_types::tag::TagRecord;
use tonic::{Code, Status};

use crate::daemon::{Daemon, unreadable};

impl Daemon {
    /// Returns the records of a stack's services, and those of the last pulls of `names`.
    ///
    /// # Errors
    /// If the managers do not answer.
    pub async fn tags(&self, stack: &str, names: Vec<String>) -> Result<Vec<TagRecord>, Status> {
        match self.read(pb::TagsRequest { stack: stack.to_owned(), names }, |mut c, r| c.get_tags(r)).await {
            Ok(list) => Wire::from_pb(list.records).map_err(unreadable),
            // The deploy itself explains a lack of rights.
            Err(error) if error.code() == Code::PermissionDenied => Ok(Vec::new()),
            Err(error) => Err(error),
        }
    }

    /// Makes a pulled or pushed image the one that its tag means for compose projects.
    ///
    /// # Errors
    /// If the managers refuse it, or do not answer.
    pub async fn record_pull(&self, pull: &TagRecord) -> Result<(), Status> {
        self.change(pull.to_pb(), |mut c, r| c.record_pull(r)).await.map(drop)
    }

    /// Records that a user has removed images from this node.
    ///
    /// # Errors
    /// If the managers refuse, or do not answer.
    pub async fn forget_images(&self, digests: Vec<String>) -> Result<(), Status> {
        self.change(pb::ImageDigests { digests }, |mut c, r| c.forget_images(r)).await.map(drop)
    }
}
