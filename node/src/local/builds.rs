//! Calls that build images and manage the build cache.

use futures::stream::BoxStream;
use rswarm_api::pb;
use tonic::{Status, Streaming};

use super::LocalApi;

pub(super) type BuildStream = BoxStream<'static, Result<pb::BuildOutput, Status>>;

impl LocalApi {
    pub(super) async fn start_build(&self, _: Streaming<pb::BuildInput>) -> Result<BuildStream, Status> {
        Err(Status::unimplemented("this daemon cannot build images yet"))
    }

    pub(super) async fn cache_list(&self, _: pb::Empty) -> Result<pb::BuildCacheList, Status> {
        Ok(pb::BuildCacheList::default())
    }

    pub(super) async fn prune_cache(&self, _: pb::PruneBuildCacheRequest) -> Result<pb::BuildCacheList, Status> {
        Ok(pb::BuildCacheList::default())
    }
}
