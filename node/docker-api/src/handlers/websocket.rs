//! Transfers a byte stream in websocket messages (RFC 6455), for clients in browsers.

use std::io;

use bytes::Bytes;
use futures::{SinkExt as _, StreamExt as _};
use http::header::{SEC_WEBSOCKET_KEY, UPGRADE};
use http::{HeaderMap, HeaderValue};
use tokio::io::{AsyncRead, AsyncWrite};
use tokio_tungstenite::WebSocketStream;
use tokio_tungstenite::tungstenite::Message;
use tokio_tungstenite::tungstenite::handshake::derive_accept_key;
use tokio_tungstenite::tungstenite::protocol::{Role, WebSocketConfig};
use tokio_util::io::{CopyToBytes, SinkWriter, StreamReader};

/// Returns the `Sec-WebSocket-Accept` header for a client that requests a websocket, or `None` for other clients.
pub fn accepted(headers: &HeaderMap) -> Option<HeaderValue> {
    let is_wanted = headers.get(UPGRADE)?.to_str().ok()?.eq_ignore_ascii_case("websocket");
    let key = headers.get(SEC_WEBSOCKET_KEY).filter(|_| is_wanted)?;
    HeaderValue::from_str(&derive_accept_key(key.as_bytes())).ok()
}

/// Returns a stream that reads and writes the content of websocket messages.
pub async fn streams(
    connection: impl AsyncRead + AsyncWrite + Send + Unpin,
) -> impl AsyncRead + AsyncWrite + Send + Unpin {
    // Send each keystroke immediately.
    let config = WebSocketConfig::default().write_buffer_size(0);
    let (messages, heard) = WebSocketStream::from_raw_socket(connection, Role::Server, Some(config)).await.split();
    let heard = heard.filter_map(|message| {
        std::future::ready(match message {
            Ok(Message::Binary(bytes)) => Some(Ok(bytes)),
            Ok(Message::Text(text)) => Some(Ok(Bytes::from(text))),
            // The library answers pings and closes the stream.
            Ok(_) => None,
            Err(error) => Some(Err(io::Error::other(error))),
        })
    });
    let messages = messages
        .sink_map_err(io::Error::other)
        .with(|bytes: Bytes| std::future::ready(Ok::<_, io::Error>(Message::Binary(bytes))));
    tokio::io::join(StreamReader::new(heard), SinkWriter::new(CopyToBytes::new(messages)))
}

#[cfg(test)]
mod tests {
    use tokio::io::{AsyncReadExt as _, AsyncWriteExt as _};

    use super::*;

    #[test]
    fn the_handshake_returns_the_accept_value_for_the_key() {
        // This example is from RFC 6455, section 1.3.
        let mut headers = HeaderMap::new();
        headers.insert(SEC_WEBSOCKET_KEY, HeaderValue::from_static("dGhlIHNhbXBsZSBub25jZQ=="));
        assert_eq!(accepted(&headers), None);
        headers.insert(UPGRADE, HeaderValue::from_static("WebSocket"));
        assert_eq!(accepted(&headers).unwrap(), "s3pPLMBiTxaQ9kYGzzhZRbK+xOo=");
    }

    #[tokio::test]
    async fn websocket_messages_flow_both_ways_until_one_side_closes() {
        let (ours, theirs) = tokio::io::duplex(1_024);
        let mut client = WebSocketStream::from_raw_socket(theirs, Role::Client, None).await;
        let mut server = Box::pin(streams(ours).await);
        client.send(Message::text("ls ")).await.unwrap();
        client.send(Message::binary(&b"-l"[..])).await.unwrap();
        let mut heard = [0; 5];
        server.read_exact(&mut heard).await.unwrap();
        assert_eq!(&heard, b"ls -l");
        server.write_all(b"total 0\n").await.unwrap();
        server.flush().await.unwrap();
        assert_eq!(client.next().await.unwrap().unwrap(), Message::binary(&b"total 0\n"[..]));
        server.shutdown().await.unwrap();
        assert!(client.next().await.unwrap().unwrap().is_close());
    }
}
