//! Handles `/events`.

use bytes::Bytes;
use futures::stream;
use rswarm_api::pb;
use rswarm_client::EventStream;

use crate::answer::{ApiError, Response, stream as streamed};
use crate::docker_json::{EVENT_FILTERS, container_id, event, is_wanted};
use crate::filters::parse_filters;
use crate::json::Json;
use crate::request::Request;
use crate::server::Engine;
use crate::time::moment;

/// Filter keys that clients may use, although rswarm has no events for these objects.
const NOTHING_HAPPENS_TO: [&str; 2] = ["daemon", "plugin"];

/// Media types that a client can ask for, and the text before each event.
const FORMATS: [(&str, &str); 3] =
    [("application/jsonl", ""), ("application/x-ndjson", ""), ("application/json-seq", "\x1e")];

/// Parses the time in an option of the request.
pub fn at(asked: &Request, key: &str) -> Result<u64, ApiError> {
    let text = asked.option(key);
    moment(text)
        .ok_or_else(|| ApiError::invalid(format!("invalid {key} \"{text}\": neither a Unix time nor an RFC 3339 time")))
}

/// Replaces the ids of containers with those of Docker's API.
fn with_container_ids(mut event: pb::Event) -> pb::Event {
    if event.kind == "container" {
        event.id = container_id(&event.id);
    } else if let Some(id) = event.attributes.get_mut("container") {
        *id = container_id(id);
    }
    event
}

pub async fn events(engine: &Engine, asked: &Request) -> Result<Response, ApiError> {
    let known: Vec<&str> = EVENT_FILTERS.into_iter().chain(NOTHING_HAPPENS_TO).collect();
    let filters = parse_filters(asked.option("filters"), &known)?;
    let (mut since, until) = (at(asked, "since")?, at(asked, "until")?);
    if !asked.option("since").is_empty() {
        // For the daemon, 0 means that the client wants no earlier events.
        since = since.max(1);
    }
    if until > 0 && until < since {
        return Err(ApiError::invalid(format!(
            "`since` time ({}) cannot be after `until` time ({})",
            asked.option("since"),
            asked.option("until")
        )));
    }
    let request = pb::EventsRequest { since, until };
    let listener = EventStream::new(&engine.daemon, request);
    let accepted = asked.headers.get(http::header::ACCEPT).and_then(|value| value.to_str().ok()).unwrap_or_default();
    let format = FORMATS.into_iter().find(|(media_type, _)| accepted.contains(media_type));
    let (media_type, prefix) = format.unwrap_or(("application/json", ""));
    let lines = stream::unfold((listener, filters), move |(mut listener, filters)| async move {
        loop {
            let (scope, happened) = match listener.next().await {
                Ok(next) => next?,
                // Close the connection, so that the client reconnects.
                Err(_) => return None,
            };
            if is_wanted(&happened, scope, &filters) {
                let text = Json::from(event(&with_container_ids(happened), scope, true)).compact();
                let line = format!("{prefix}{text}\n");
                return Some((Ok(Bytes::from(line)), (listener, filters)));
            }
        }
    });
    Ok(streamed(media_type, lines))
}
