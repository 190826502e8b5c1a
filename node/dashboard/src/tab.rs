//! Serves the socket of one tab: the changes of its view, and its streams. `web/socket.js` is the other end.

use std::sync::Arc;

use futures::StreamExt as _;
use futures::stream::{self, BoxStream};
use serde::Deserialize;
use serde_json::{Value, json};
use tokio::time::{Instant, sleep_until};
use tokio_stream::StreamMap;
use tonic::Status;

use crate::calls::explain;
use crate::door::Rate;
use crate::feed::Context;
use crate::limits::{CHANGE_GAP, NAVIGATION_GAP, PING_PERIOD, STREAMS_MAX, URL_BYTES_MAX, VIEW_AGE_MAX};
use crate::socket::Socket;
use crate::{patch, streams};

#[derive(Deserialize)]
#[serde(tag = "type", rename_all = "lowercase")]
enum Order {
    Show { url: String },
    Follow { id: u64, kind: String, request: Value },
    Stop { id: u64 },
}

pub async fn serve(context: Context, mut socket: Socket) {
    // The page reconnects by itself, whatever the reason for the end was.
    let _ = run(&context, &mut socket).await;
}

async fn run(context: &Context, socket: &mut Socket) -> Option<()> {
    let mut changes = context.feed.changes();
    let mut followed: StreamMap<u64, BoxStream<'static, Value>> = StreamMap::new();
    let mut url: Option<String> = None;
    let mut sent = Arc::new(Value::Null);
    let start = Instant::now();
    let (mut rate, mut built_at, mut sent_at, mut due) = (Rate(start), start, start, start);
    loop {
        tokio::select! {
            message = socket.receive() => {
                rate.admits(Instant::now()).then_some(())?;
                match serde_json::from_value::<Order>(message?).ok()? {
                    Order::Show { url: mut wanted } => {
                        wanted.truncate(wanted.floor_char_boundary(URL_BYTES_MAX));
                        if url.replace(wanted).is_some() {
                            due = due.min(built_at + NAVIGATION_GAP);
                        }
                    }
                    Order::Follow { id, kind, request } => {
                        let opened = if followed.len() < STREAMS_MAX {
                            streams::open(context.clone(), &kind, request)
                        } else {
                            Err(Status::resource_exhausted(format!("a tab can follow at most {STREAMS_MAX} streams")))
                        };
                        match opened {
                            Ok(items) => drop(followed.insert(id, messages(id, items))),
                            Err(status) => socket.send(end(id, Some(&status))).await?,
                        }
                    }
                    Order::Stop { id } => drop(followed.remove(&id)),
                }
            }
            changed = changes.changed() => {
                changed.ok()?;
                // A page that is still empty gets its first data at once.
                due = due.min(if sent["frame"].is_null() { built_at } else { built_at + CHANGE_GAP });
            }
            Some((_, message)) = followed.next() => socket.send(message).await?,
            () = sleep_until(due), if url.is_some() => {
                changes.mark_unchanged();
                let screen = context.feed.screen(url.as_deref()?);
                let patch = patch::between(&sent, &screen);
                sent = screen;
                built_at = Instant::now();
                due = built_at + VIEW_AGE_MAX;
                // Scripts do not see pings, so an empty message tells the page that the server is still there.
                if patch.is_some() || sent_at.elapsed() >= PING_PERIOD {
                    sent_at = built_at;
                    socket.send(json!({ "type": "screen", "now": context.now().0, "patch": patch })).await?;
                }
            }
        }
    }
}

/// Returns the messages for a stream's items. The last one says whether the stream has failed.
fn messages(id: u64, items: streams::Items) -> BoxStream<'static, Value> {
    let next = move |items: Option<streams::Items>| async move {
        let mut items = items?;
        Some(match items.next().await {
            Some(Ok(data)) => (json!({ "type": "stream", "id": id, "data": data }), Some(items)),
            Some(Err(status)) => (end(id, Some(&status)), None),
            None => (end(id, None), None),
        })
    };
    stream::unfold(Some(items), next).boxed()
}

fn end(id: u64, error: Option<&Status>) -> Value {
    json!({ "type": "end", "id": id, "error": error.map(explain) })
}

#[cfg(test)]
mod tests {
    use super::*;

    #[tokio::test]
    async fn a_stream_ends_with_its_first_error() {
        let items = stream::iter([Ok(json!("a")), Err(Status::not_found("no such service")), Ok(json!("b"))]);
        let sent: Vec<Value> = messages(7, items.boxed()).collect().await;
        let last = json!({ "type": "end", "id": 7, "error": "no such service" });
        assert_eq!(sent, [json!({ "type": "stream", "id": 7, "data": "a" }), last]);
    }
}
