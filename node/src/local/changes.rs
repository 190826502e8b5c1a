//! Changes existing containers of this node: pause, rename, networks and limits.

use rswarm_api::pb;
use rswarm_worker::ContainerChange;
use tonic::Status;

use super::LocalApi;
use super::containers::done;

impl LocalApi {
    pub(super) async fn pause_one(&self, request: pb::Ref) -> Result<pb::Empty, Status> {
        self.set_paused(&request.name, true).await
    }

    pub(super) async fn unpause_one(&self, request: pb::Ref) -> Result<pb::Empty, Status> {
        self.set_paused(&request.name, false).await
    }

    async fn set_paused(&self, name: &str, is_paused: bool) -> Result<pb::Empty, Status> {
        let (worker, id) = self.running_or_named(name).await?;
        done(worker.pause_container(id, is_paused).await)
    }

    pub(super) async fn rename_one(&self, request: pb::RenameContainerRequest) -> Result<pb::Empty, Status> {
        let (worker, id) = self.standalone(&request.name).await?;
        done(worker.rename_container(id, request.to).await)
    }

    pub(super) async fn unlink_one(&self, request: pb::RemoveLinkRequest) -> Result<pb::Empty, Status> {
        let (worker, id) = self.standalone(&request.container).await?;
        let change = ContainerChange { gone_link: Some(request.link), ..ContainerChange::default() };
        done(worker.change_container(id, change).await)
    }

    pub(super) async fn update_one(&self, request: pb::UpdateContainerRequest) -> Result<pb::Empty, Status> {
        let (worker, id) = self.standalone(&request.name).await?;
        done(worker.limit_container(id, &request).await)
    }
}
