//! Publishes the events of this node.

use std::collections::BTreeMap;
use std::time::{SystemTime, UNIX_EPOCH};

use futures::StreamExt as _;
use futures::stream::{self, BoxStream};
use rswarm_api::pb;
use rswarm_metrics::recorded::EVENTS;
use rswarm_types::sort::CollectExt;
use tonic::Status;

use super::LocalApi;

pub(super) type EventStream = BoxStream<'static, Result<pb::Event, Status>>;

pub(super) fn now() -> u64 {
    let now = SystemTime::now().duration_since(UNIX_EPOCH).unwrap_or_default();
    u64::try_from(now.as_nanos()).unwrap_or(u64::MAX)
}

impl LocalApi {
    pub(super) async fn event_stream(&self, mut request: pb::EventsRequest) -> Result<EventStream, Status> {
        let mut saved = Vec::new();
        if request.since > 0 {
            let (folder, until) = (
                self.daemon.data.join(rswarm_worker::HISTORY),
                if request.until > 0 { request.until } else { u64::MAX },
            );
            let reading =
                rswarm_runtime::blocking(move || crate::event_journal::read(&folder, request.since, until, now()));
            saved = reading.await.map_err(|error| Status::internal(error.to_string()))?;
            request.since = saved.last().map_or(request.since, |last| last.at + 1);
        }
        let reader = self.daemon.events.read(request, now());
        let counted = (reader, EVENTS.read());
        let events = stream::unfold(counted, |mut counted| async move { Some((Ok(counted.0.next().await?), counted)) });
        Ok(stream::iter(saved).map(Ok).chain(events).boxed())
    }

    /// Publishes an event for an object that has an id but no name.
    pub(super) fn tell(&self, kind: &str, action: &str, id: &str, attributes: &[(&str, &str)]) {
        let attributes: BTreeMap<String, String> =
            attributes.iter().map(|(key, value)| ((*key).to_owned(), (*value).to_owned())).collect_tree();
        let (kind, action, id) = (kind.to_owned(), action.to_owned(), id.to_owned());
        EVENTS.count();
        self.daemon.events.tell(pb::Event { kind, action, id, attributes, at: now(), missing: 0 });
    }
}
