//! Hands a client's connection from the HTTP server to a handler, which then exchanges raw data with the client. Docker
//! calls this hijacking.

use std::io::Cursor;
use std::sync::{Arc, Mutex, PoisonError};
use std::time::Duration;

use bytes::Bytes;
use http::{HeaderMap, StatusCode};
use tokio::io::{AsyncRead, AsyncReadExt as _, AsyncWrite, AsyncWriteExt as _};
use tokio::net::{TcpStream, UnixStream};
use tokio::sync::oneshot;
use tokio::time::sleep;
use tokio_rustls::server::TlsStream;

use crate::answer::Response;

/// Pause between two checks whether a client has read the headers of the response, and the maximum number of checks.
const HEAD_STEP: Duration = Duration::from_millis(1);
const HEAD_STEPS_MAX: u32 = 1_000;
/// Pause after the headers if it is unknown how much the client has read.
const HEAD_PAUSE: Duration = Duration::from_millis(20);

/// A stream that can be read and written.
pub trait Duplex: AsyncRead + AsyncWrite + Send + Unpin {}
impl<T: AsyncRead + AsyncWrite + Send + Unpin> Duplex for T {}

/// A client's connection to the HTTP server.
pub trait Connection: Duplex + 'static {
    /// Returns whether the client has read everything that was sent, or `None` if this is unknown.
    fn is_read(&self) -> Option<bool> {
        None
    }
}

impl Connection for UnixStream {
    fn is_read(&self) -> Option<bool> {
        crate::sys::is_read(self).ok()
    }
}

impl Connection for TcpStream {}
impl Connection for TlsStream<TcpStream> {}

/// Receives a connection after the client has read the response. Fails if the client has disconnected.
pub type Hijacked = oneshot::Receiver<Box<dyn Duplex>>;

/// Sends a connection to the handler that continues on it.
type Sender = oneshot::Sender<Box<dyn Duplex>>;

/// Marks a response after which a handler takes over the connection. It is stored in the response's extensions, which
/// must be `Clone`.
#[derive(Clone)]
struct Successor(Arc<Mutex<Option<Sender>>>);

/// Makes the server hand over the connection after this response.
pub fn hijack(answer: &mut Response) -> Hijacked {
    let (sender, receiver) = oneshot::channel();
    answer.extensions_mut().insert(Successor(Arc::new(Mutex::new(Some(sender)))));
    receiver
}

/// A response after which a handler takes over the connection.
pub struct Handover {
    code: StatusCode,
    headers: HeaderMap,
    successor: Sender,
}

impl Handover {
    /// Returns `None` for a response after which the HTTP server keeps the connection.
    pub fn of(answer: &mut Response) -> Option<Self> {
        let Successor(successor) = answer.extensions_mut().remove()?;
        let successor = successor.lock().unwrap_or_else(PoisonError::into_inner).take()?;
        Some(Self { code: answer.status(), headers: std::mem::take(answer.headers_mut()), successor })
    }

    /// Sends the headers, and then gives the connection to the handler. `early` is data that the client has already sent
    /// after its request.
    pub async fn complete(self, mut client: impl Connection, early: Bytes) {
        let mut head = format!("HTTP/1.1 {}\r\n", self.code).into_bytes();
        for (name, value) in &self.headers {
            head.extend([name.as_str().as_bytes(), b": ", value.as_bytes(), b"\r\n"].concat());
        }
        head.extend(b"\r\n");
        if client.write_all(&head).await.is_err() || client.flush().await.is_err() {
            return;
        }
        let (reader, writer) = tokio::io::split(head_is_read(client).await);
        // Ignore errors: the daemon may be stopping.
        let _ = self.successor.send(Box::new(tokio::io::join(Cursor::new(early).chain(reader), writer)));
    }
}

/// Waits until the client has read the headers of the response, and returns its connection. Some clients lose data that
/// arrives together with the headers. Docker avoids this because it sends the first data later.
async fn head_is_read<C: Connection>(client: C) -> C {
    for _ in 0..HEAD_STEPS_MAX {
        match client.is_read() {
            Some(true) => break,
            Some(false) => sleep(HEAD_STEP).await,
            None => {
                sleep(HEAD_PAUSE).await;
                break;
            }
        }
    }
    client
}

#[cfg(test)]
mod tests {
    use http::HeaderValue;
    use http::header::CONTENT_TYPE;

    use super::*;
    use crate::answer::empty;

    #[tokio::test]
    async fn after_the_headers_both_sides_send_raw_data() {
        let mut answer = empty(StatusCode::OK);
        assert!(Handover::of(&mut answer).is_none());
        answer.headers_mut().insert(CONTENT_TYPE, HeaderValue::from_static("a/b"));
        let hijacked = hijack(&mut answer);
        let (server, mut client) = UnixStream::pair().unwrap();
        let handover = Handover::of(&mut answer).unwrap();
        let completing = handover.complete(server, Bytes::from_static(b"early "));
        let asking = async {
            let head = b"HTTP/1.1 200 OK\r\ncontent-type: a/b\r\n\r\n";
            let mut heard = vec![0; head.len()];
            client.read_exact(&mut heard).await.unwrap();
            assert_eq!(heard, head);
            client.write_all(b"late").await.unwrap();
            client.shutdown().await.unwrap();
        };
        tokio::join!(completing, asking);
        let mut connection = hijacked.await.unwrap();
        let mut heard = String::new();
        connection.read_to_string(&mut heard).await.unwrap();
        assert_eq!(heard, "early late");
        connection.write_all(b"answer").await.unwrap();
        connection.shutdown().await.unwrap();
        heard.clear();
        client.read_to_string(&mut heard).await.unwrap();
        assert_eq!(heard, "answer");
    }
}
