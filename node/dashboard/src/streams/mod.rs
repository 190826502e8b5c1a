//! Streams on a tab's socket, such as logs. A page reads one with `follow` in `web/socket.js`.

mod backlog;
mod events;
mod logs;
mod resume;
mod search;

use futures::stream::BoxStream;
use serde_json::Value;
use tonic::Status;

use crate::Context;

/// Each item becomes one message, and the first error ends the stream. The tab asks for an item only when the browser
/// has taken the one before.
pub type Items = BoxStream<'static, Result<Value, Status>>;

/// Opens a stream. Calls belong inside the stream, because the tab's view waits for this function.
pub fn open(context: Context, kind: &str, request: Value) -> Result<Items, Status> {
    match kind {
        "logs" => logs::open(context, request),
        _ => Err(Status::invalid_argument(format!("this version of rswarm has no stream {kind:?}; reload the page"))),
    }
}
