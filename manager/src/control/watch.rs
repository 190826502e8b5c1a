//! API call that sends a service and its tasks after each change.

use std::time::Duration;

use futures::stream::BoxStream;
use rswarm_api::pb;
use rswarm_types::ServiceId;
use rswarm_types::service::{Service, UpdateState};
use tokio::sync::mpsc;
use tokio_stream::wrappers::ReceiverStream;
use tonic::{Request, Status};

use super::ControlService;
use super::services::{brief, told as told_task, view};

/// Time to wait after a change, so that several quick changes cause only one message.
const COALESCE: Duration = Duration::from_millis(20);
/// Maximum number of messages that wait for the client.
const QUEUE_LENGTH: usize = 4;

pub(super) type ProgressStream = BoxStream<'static, Result<pb::ServiceProgress, Status>>;

impl ControlService {
    pub(super) async fn watch(&self, request: Request<pb::Ref>) -> Result<ProgressStream, Status> {
        let permit = self.permit(&request, "WatchService")?;
        let snapshot = self.read().await?;
        let name = request.into_inner().name;
        // Accept an id as well as a name. Commands that wait until a removed service is gone use its id.
        let by_id = name.parse().ok().and_then(|id: ServiceId| snapshot.state.service(id));
        let id = match by_id.filter(|service| permit.sees_service(service)) {
            Some(service) => service.id,
            None => permit.service(&snapshot.state, &name)?.id,
        };
        let (sender, receiver) = mpsc::channel(QUEUE_LENGTH);
        let (consensus, stop) = (self.core.consensus.clone(), self.core.stopping());
        let (mut news, viewer) = (consensus.watch(), permit.clone());
        self.core.tasks().spawn(async move {
            let mut told = None;
            loop {
                let (state, now) = (consensus.local().state, consensus.now());
                let shown = |service: &Service| {
                    let is_paused = service.update.as_ref().is_some_and(|update| update.state == UpdateState::Paused);
                    let whole = view(&state, &viewer.shown(service));
                    // While an update is paused, the user may want to roll back and needs the list of revisions.
                    if is_paused { whole } else { brief(whole) }
                };
                let progress = match state.service(id).filter(|service| viewer.sees_service(service)) {
                    Some(service) => pb::ServiceProgress {
                        service: Some(shown(service)),
                        tasks: state
                            .tasks_of_service(id)
                            .map(|t| told_task(&state, &viewer.shown_task(&state, t), now))
                            .collect(),
                        removed: false,
                    },
                    None => pb::ServiceProgress { removed: true, ..Default::default() },
                };
                if told.as_ref() != Some(&progress) {
                    let is_last = progress.removed;
                    told = Some(progress.clone());
                    if sender.send(Ok(progress)).await.is_err() || is_last {
                        return;
                    }
                }
                tokio::select! {
                    () = stop.cancelled() => {
                        let _ = sender.send(Err(Status::unavailable("this manager is shutting down"))).await;
                        return;
                    }
                    () = sender.closed() => return,
                    // If the client reads slowly, skip intermediate states and only send the latest one.
                    _ = news.changed() => tokio::time::sleep(COALESCE).await,
                }
            }
        });
        Ok(self.while_permitted(&permit, Box::pin(ReceiverStream::new(receiver))))
    }
}
