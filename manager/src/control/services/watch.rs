//! API call that sends a service and its tasks after each change.

use std::sync::Arc;
use std::time::Duration;

use futures::stream::BoxStream;
use prost::Message as _;
use rswarm_api::pb;
use rswarm_store::State;
use rswarm_types::service::UpdateState;
use rswarm_types::{ServiceId, TimestampMs};
use tokio::sync::mpsc;
use tokio::time::{Instant, sleep_until};
use tokio_stream::wrappers::ReceiverStream;
use tonic::{Request, Status};

use super::tasks::told;
use super::{brief, view};
use crate::control::ControlService;
use crate::control::access::authorize::Permit;

/// Time to wait after a change, so that several quick changes cause only one message.
const COALESCE: Duration = Duration::from_millis(20);
/// Time that each of the service's tasks adds between two messages, because a message contains them all.
const REST_PER_TASK: Duration = Duration::from_micros(100);
const REST_MAX: Duration = Duration::from_secs(5);
/// Maximum number of messages that wait for the client.
const QUEUE_LENGTH: usize = 1;

pub(in crate::control) type ProgressStream = BoxStream<'static, Result<pb::ServiceProgress, Status>>;

impl ControlService {
    pub(in crate::control) async fn watch(&self, request: Request<pb::Ref>) -> Result<ProgressStream, Status> {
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
        let (mut news, viewer, threads) = (consensus.watch(), Arc::new(permit.clone()), self.threads.clone());
        self.core.tasks().spawn(async move {
            let mut sent = None;
            // The number of tasks is unknown before the first message.
            let mut tasks = consensus.peek(|snapshot| snapshot.state.object_count());
            loop {
                let (state, now, viewer) = (consensus.local().state, consensus.now(), Arc::clone(&viewer));
                let computed = threads.run(tasks, move || {
                    let progress = progress(&viewer, &state, id, now);
                    (progress.encode_to_vec(), progress)
                });
                let (encoded, progress) = match computed.await {
                    Ok(both) => both,
                    Err(status) => {
                        // Sending fails if the client is gone.
                        let _ = sender.send(Err(status)).await;
                        return;
                    }
                };
                tasks = progress.tasks.len();
                let rest = REST_PER_TASK.saturating_mul(u32::try_from(tasks).unwrap_or(u32::MAX));
                let rested_at = Instant::now() + rest.min(REST_MAX);
                if sent.as_ref() != Some(&encoded) {
                    let is_last = progress.removed;
                    sent = Some(encoded);
                    if sender.send(Ok(progress)).await.is_err() || is_last {
                        return;
                    }
                }
                // If the client reads slowly, skip intermediate states and only send the latest one.
                let changed = async {
                    // The state only ends when the manager stops.
                    let _ = news.changed().await;
                    sleep_until(rested_at.max(Instant::now() + COALESCE)).await;
                };
                tokio::select! {
                    () = stop.cancelled() => {
                        let _ = sender.send(Err(Status::unavailable("this manager is shutting down"))).await;
                        return;
                    }
                    () = sender.closed() => return,
                    () = changed => {}
                }
            }
        });
        Ok(self.while_permitted(&permit, Box::pin(ReceiverStream::new(receiver))))
    }
}

fn progress(permit: &Permit, state: &State, id: ServiceId, now: TimestampMs) -> pb::ServiceProgress {
    let Some(service) = state.service(id).filter(|service| permit.sees_service(service)) else {
        return pb::ServiceProgress { removed: true, ..Default::default() };
    };
    // While an update is paused, the user may want to roll back and needs the list of revisions.
    let is_paused = service.update.as_ref().is_some_and(|update| update.state == UpdateState::Paused);
    let shown = permit.shown(service);
    pb::ServiceProgress {
        service: Some(if is_paused { view(state, &shown) } else { brief(state, &shown) }),
        tasks: state.tasks_of_service(id).map(|task| told(permit, state, task, now)).collect(),
        removed: false,
    }
}
