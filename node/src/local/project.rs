//! Tells a client on another node about this node's containers of a Compose project.

use std::collections::BTreeMap;

use futures::stream::{self, BoxStream, StreamExt as _, TryStreamExt as _};
use prost::Message as _;
use rswarm_api::pb;
use rswarm_types::spec::STACK_LABEL;
use rswarm_worker::Caller;
use tokio_util::io::StreamReader;
use tonic::Status;

use super::LocalApi;

/// The attributes of events that every reader of a project may see.
const PLAIN_ATTRIBUTES: [&str; 4] = ["name", "image", "exitCode", "signal"];
const COMPOSE_PREFIX: &str = "com.docker.compose.";

impl LocalApi {
    pub(super) async fn answer_project(&self, order: pb::ProjectOrder, caller: Caller) {
        match self.project_messages(order).await {
            Ok(messages) => {
                let pieces = messages.map_ok(std::io::Cursor::new).map_err(std::io::Error::other);
                caller.send(StreamReader::new(pieces)).await;
            }
            Err(status) => caller.refuse(pb::EnterFailure::Other, status.message().to_owned()).await,
        }
    }

    async fn project_messages(
        &self,
        order: pb::ProjectOrder,
    ) -> Result<BoxStream<'static, Result<Vec<u8>, Status>>, Status> {
        let pb::ProjectOrder { project, events, is_brief } = order;
        let is_own = move |labels: &BTreeMap<String, String>| labels.get(STACK_LABEL) == Some(&project);
        let Some(period) = events else {
            let all = self
                .container_list(pb::ContainersRequest { all: true, size: false, ids: Vec::new() })
                .await?
                .containers;
            let own = all.into_iter().filter(move |container| is_own(&container.labels));
            let shown = own.map(move |container| if is_brief { brief_container(container) } else { container });
            return Ok(stream::iter(shown).map(|container| Ok(container.encode_length_delimited_to_vec())).boxed());
        };
        let all = self.event_stream(pb::EventsRequest { since: period.since, until: period.until }).await?;
        let own = all.try_filter_map(move |event| {
            let shown = match event.kind == "container" && is_own(&event.attributes) {
                true if is_brief => Some(brief_event(event)),
                true => Some(event),
                false => (event.missing > 0).then(|| pb::Event {
                    missing: event.missing,
                    at: event.at,
                    ..Default::default()
                }),
            };
            std::future::ready(Ok(shown.map(|event| event.encode_length_delimited_to_vec())))
        });
        Ok(own.boxed())
    }
}

fn brief_container(container: pb::Container) -> pb::Container {
    let pb::Container { id, state, status, health, created_at, ports, networks, .. } = container;
    pb::Container { id, state, status, health, created_at, ports, networks, ..Default::default() }
}

fn brief_event(mut event: pb::Event) -> pb::Event {
    event.attributes.retain(|name, _| PLAIN_ATTRIBUTES.contains(&name.as_str()) || name.starts_with(COMPOSE_PREFIX));
    // The command follows the colon.
    if event.action.starts_with("exec_") {
        event.action.truncate(event.action.find(':').unwrap_or(event.action.len()));
    }
    event
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_brief_event_has_no_command_and_no_label_of_the_user() {
        let attributes = [("name", "shop-db-1"), ("backup.key", "hunter2"), ("com.docker.compose.service", "db")];
        let attributes = attributes.map(|(name, value)| (name.to_owned(), value.to_owned())).into();
        let event =
            brief_event(pb::Event { action: "exec_start: mysql -phunter2".into(), attributes, ..Default::default() });
        assert_eq!(event.action, "exec_start");
        assert_eq!(Vec::from_iter(event.attributes.keys()), ["com.docker.compose.service", "name"]);
    }
}
