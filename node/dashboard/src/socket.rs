//! A WebSocket with JSON messages that notices when the browser is gone.

use bytes::Bytes;
use futures::{SinkExt as _, StreamExt as _};
use http::header::{CONNECTION, SEC_WEBSOCKET_ACCEPT, SEC_WEBSOCKET_KEY, SEC_WEBSOCKET_PROTOCOL, UPGRADE};
use http::{HeaderMap, HeaderValue, Response, StatusCode};
use hyper::upgrade::Upgraded;
use hyper_util::rt::TokioIo;
use serde_json::Value;
use tokio::time::{Instant, timeout, timeout_at};
use tokio_tungstenite::WebSocketStream;
use tokio_tungstenite::tungstenite::Message;
use tokio_tungstenite::tungstenite::handshake::derive_accept_key;
use tokio_tungstenite::tungstenite::protocol::{Role, WebSocketConfig};

use crate::limits::{MESSAGE_BYTES_MAX, PING_PERIOD, TRANSFER_TIMEOUT};

pub struct Socket {
    stream: WebSocketStream<TokioIo<Upgraded>>,
    heard: Instant,
    pinged: Instant,
}

/// Returns the answer that accepts a WebSocket, or `None` if the request does not ask for one.
pub fn handshake(request: &HeaderMap) -> Option<Response<Bytes>> {
    let is_wanted = request.get(UPGRADE)?.as_bytes().eq_ignore_ascii_case(b"websocket");
    let key = request.get(SEC_WEBSOCKET_KEY).filter(|_| is_wanted)?;
    let mut response = Response::new(Bytes::new());
    *response.status_mut() = StatusCode::SWITCHING_PROTOCOLS;
    let headers = response.headers_mut();
    headers.insert(CONNECTION, HeaderValue::from_static("upgrade"));
    headers.insert(UPGRADE, HeaderValue::from_static("websocket"));
    headers.insert(SEC_WEBSOCKET_PROTOCOL, HeaderValue::from_static("rswarm"));
    headers.insert(SEC_WEBSOCKET_ACCEPT, HeaderValue::from_str(&derive_accept_key(key.as_bytes())).ok()?);
    Some(response)
}

impl Socket {
    pub async fn open(connection: Upgraded) -> Self {
        let config = WebSocketConfig::default()
            .read_buffer_size(8 * 1024)
            .max_message_size(Some(MESSAGE_BYTES_MAX))
            .max_frame_size(Some(MESSAGE_BYTES_MAX));
        let stream = WebSocketStream::from_raw_socket(TokioIo::new(connection), Role::Server, Some(config)).await;
        Self { stream, heard: Instant::now(), pinged: Instant::now() }
    }

    /// Returns the next message, or `None` if the browser is gone or has sent something other than JSON.
    ///
    /// # Cancel safety
    /// Cancelling loses no message.
    pub async fn receive(&mut self) -> Option<Value> {
        loop {
            if self.pinged.elapsed() >= PING_PERIOD {
                if self.pinged.saturating_duration_since(self.heard) > 3 * PING_PERIOD {
                    return None;
                }
                self.pinged = Instant::now();
                self.write(Message::Ping(Bytes::new())).await?;
            }
            let Ok(message) = timeout_at(self.pinged + PING_PERIOD, self.stream.next()).await else { continue };
            self.heard = Instant::now();
            match message?.ok()? {
                Message::Text(text) => return serde_json::from_str(text.as_str()).ok(),
                Message::Binary(_) => return None,
                // The library answers pings, and ends the stream after a close.
                _ => {}
            }
        }
    }

    /// Sends a message. Returns `None` if the browser is gone, or does not take the message in time.
    pub async fn send(&mut self, message: Value) -> Option<()> {
        self.write(Message::text(message.to_string())).await
    }

    async fn write(&mut self, message: Message) -> Option<()> {
        timeout(TRANSFER_TIMEOUT, self.stream.send(message)).await.ok()?.ok()
    }
}
