//! Serves the metrics over HTTP.

use std::convert::Infallible;
use std::io::{self, Write as _};
use std::net::{IpAddr, Ipv4Addr, Ipv6Addr, SocketAddr};
use std::sync::Arc;
use std::time::{Duration, Instant};

use bytes::Bytes;
use flate2::Compression;
use flate2::write::GzEncoder;
use futures::FutureExt as _;
use futures::future::BoxFuture;
use http::header::{ACCEPT_ENCODING, ALLOW, CONTENT_ENCODING, CONTENT_TYPE};
use http::request::Parts;
use http::{HeaderValue, Method, Request, Response, StatusCode};
use http_body_util::Full;
use hyper::body::Incoming;
use hyper::server::conn::http1;
use hyper::service::service_fn;
use hyper_util::rt::{TokioIo, TokioTimer};
use socket2::SockRef;
use tokio::net::{TcpListener, TcpSocket, TcpStream};
use tokio::sync::{Mutex, Semaphore};
use tokio::time::{sleep, timeout};
use tokio_util::sync::CancellationToken;
use tokio_util::task::TaskTracker;

use crate::text;

/// Maximum number of connections. More clients wait until one of them ends.
const CONNECTIONS_MAX: usize = 16;
/// Maximum number of connections that wait to be accepted.
const BACKLOG: u32 = 128;
/// Maximum duration of a connection, which serves a single request.
const CONNECTION_MAX: Duration = Duration::from_secs(30);
/// Maximum time until a client has sent its request.
const REQUEST_MAX: Duration = Duration::from_secs(5);
const _: () = assert!(REQUEST_MAX.as_secs() < CONNECTION_MAX.as_secs());
/// Maximum size of a request in bytes. Prometheus sends a few hundred.
const REQUEST_BYTES_MAX: usize = 16 * 1_024;
/// How long a page is reused for other clients, so that they cannot cause much work.
///
/// This is a little less than 5 s, a common interval of Prometheus, so that each request gets new values.
const KEPT: Duration = Duration::from_secs(4);
/// Time between two attempts to use an address that the host does not have yet.
const RETRY: Duration = Duration::from_secs(5);
/// Pause after an error of the listener, for example if there are no free file descriptors.
const ACCEPT_PAUSE: Duration = Duration::from_millis(100);

/// A page of metrics.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Page {
    /// `/metrics`: the daemon, its containers and the cluster.
    Engine,
    /// `/metrics/node`: the host.
    Host,
}

impl Page {
    fn at(path: &str) -> Option<Self> {
        match path {
            "/metrics" => Some(Self::Engine),
            "/metrics/node" => Some(Self::Host),
            _ => None,
        }
    }
}

/// Collects the text of a page, or returns the reason why this is not possible now.
pub type Source = Box<dyn Fn(Page) -> BoxFuture<'static, Result<String, String>> + Send + Sync>;

/// The address for metrics cannot be used.
#[derive(Debug, thiserror::Error)]
#[error(
    "cannot serve metrics on {address}: {source}\n       \
     stop the program that uses the port, or set another --metrics-addr"
)]
pub struct ListenError {
    address: SocketAddr,
    source: io::Error,
}

/// Parses the value of `metrics-addr`. As in Docker, `:PORT` means all addresses of the host.
#[must_use]
pub fn parse_address(text: &str) -> Option<SocketAddr> {
    match text.split_once(':') {
        Some(("", port)) => Some((Ipv6Addr::UNSPECIFIED, port.parse::<u16>().ok()?).into()),
        Some(("localhost", port)) => Some((Ipv4Addr::LOCALHOST, port.parse::<u16>().ok()?).into()),
        _ => text.parse().ok(),
    }
}

fn bind(address: SocketAddr) -> io::Result<TcpListener> {
    let socket = match address.ip() {
        IpAddr::V4(_) => TcpSocket::new_v4()?,
        IpAddr::V6(ip) => match TcpSocket::new_v6() {
            Ok(socket) => socket,
            // This host has no IPv6.
            Err(_) if ip.is_unspecified() => return bind((Ipv4Addr::UNSPECIFIED, address.port()).into()),
            Err(error) => return Err(error),
        },
    };
    socket.set_reuseaddr(true)?;
    if address.is_ipv6() {
        SockRef::from(&socket).set_only_v6(false)?;
    }
    socket.bind(address)?;
    socket.listen(BACKLOG)
}

/// Serves metrics on an address until `stop` is cancelled.
///
/// If the host does not have the address yet, for example because its network is still starting, this is retried in
/// the background.
///
/// # Errors
/// If the port is in use, or the daemon may not use it.
pub fn serve(
    address: SocketAddr,
    source: Source,
    tasks: &TaskTracker,
    stop: CancellationToken,
) -> Result<(), ListenError> {
    let listener = match bind(address) {
        Ok(listener) => Some(listener),
        Err(error) if error.kind() == io::ErrorKind::AddrNotAvailable => {
            tracing::warn!(%address, "this host does not have the address for metrics; retrying");
            None
        }
        Err(source) => return Err(ListenError { address, source }),
    };
    let server = Server { pages: Pages { source, kept: Default::default() }, tasks: tasks.clone(), stop: stop.clone() };
    let served = async move {
        let listener = match listener {
            Some(listener) => listener,
            None => bound(address).await,
        };
        tracing::info!(%address, "metrics are served");
        Arc::new(server).accept(listener).await;
    };
    tasks.spawn(async move { stop.run_until_cancelled(served).await }.boxed());
    Ok(())
}

/// Waits until the host has the address.
async fn bound(address: SocketAddr) -> TcpListener {
    loop {
        sleep(RETRY).await;
        match bind(address) {
            Ok(listener) => return listener,
            Err(error) if error.kind() == io::ErrorKind::AddrNotAvailable => {}
            Err(error) => tracing::warn!(%address, %error, "cannot serve metrics; retrying"),
        }
    }
}

struct Server {
    pages: Pages,
    tasks: TaskTracker,
    stop: CancellationToken,
}

impl Server {
    async fn accept(self: Arc<Self>, listener: TcpListener) {
        let slots = Arc::new(Semaphore::new(CONNECTIONS_MAX));
        while let Ok(slot) = Arc::clone(&slots).acquire_owned().await {
            match listener.accept().await {
                Ok((connection, _)) => {
                    let server = Arc::clone(&self);
                    let served = async move {
                        let talk = timeout(CONNECTION_MAX, server.talk(connection));
                        let _ = server.stop.run_until_cancelled(talk).await;
                        drop(slot);
                    };
                    self.tasks.spawn(served.boxed());
                }
                Err(error) => {
                    tracing::warn!(%error, "a client of the metrics is not accepted");
                    sleep(ACCEPT_PAUSE).await;
                }
            }
        }
    }

    async fn talk(&self, connection: TcpStream) {
        let answerer = service_fn(|request: Request<Incoming>| async move {
            let (head, _) = request.into_parts();
            Ok::<_, Infallible>(self.answer(&head).await)
        });
        let served = http1::Builder::new()
            .timer(TokioTimer::new())
            .header_read_timeout(REQUEST_MAX)
            .max_buf_size(REQUEST_BYTES_MAX)
            .keep_alive(false)
            .serve_connection(TokioIo::new(connection), answerer);
        if let Err(error) = served.await {
            tracing::debug!(%error, "a client of the metrics broke off");
        }
    }

    async fn answer(&self, request: &Parts) -> Response<Full<Bytes>> {
        let Some(page) = Page::at(request.uri.path()) else {
            return plain(StatusCode::NOT_FOUND, "metrics are at /metrics and /metrics/node\n");
        };
        if !matches!(request.method, Method::GET | Method::HEAD) {
            let mut refused = plain(StatusCode::METHOD_NOT_ALLOWED, "metrics can only be read\n");
            refused.headers_mut().insert(ALLOW, HeaderValue::from_static("GET, HEAD"));
            return refused;
        }
        let found = match self.pages.get(page).await {
            Ok(found) => found,
            Err(why) => return plain(StatusCode::SERVICE_UNAVAILABLE, format!("{why}\n")),
        };
        let accepted = request.headers.get_all(ACCEPT_ENCODING).iter().filter_map(|value| value.to_str().ok());
        let mut answer = if accepted.flat_map(|value| value.split(',')).any(is_gzip) {
            let mut packed = plain(StatusCode::OK, found.packed);
            packed.headers_mut().insert(CONTENT_ENCODING, HeaderValue::from_static("gzip"));
            packed
        } else {
            plain(StatusCode::OK, found.plain)
        };
        answer.headers_mut().insert(CONTENT_TYPE, HeaderValue::from_static(text::CONTENT_TYPE));
        answer
    }
}

fn plain(status: StatusCode, text: impl Into<Bytes>) -> Response<Full<Bytes>> {
    let mut answer = Response::new(Full::new(text.into()));
    *answer.status_mut() = status;
    answer
}

/// Returns whether an entry of `Accept-Encoding` allows gzip.
fn is_gzip(entry: &str) -> bool {
    let (name, weight) = entry.split_once(';').unwrap_or((entry, ""));
    let is_refused = weight.trim().strip_prefix("q=").is_some_and(|q| q.parse() == Ok(0.0));
    name.trim().eq_ignore_ascii_case("gzip") && !is_refused
}

/// The pages as they were last collected.
struct Pages {
    source: Source,
    kept: [Mutex<Option<Collected>>; 2],
}

#[derive(Clone)]
struct Collected {
    at: Instant,
    plain: Bytes,
    packed: Bytes,
}

impl Pages {
    /// Returns a page. If several clients request it at the same time, one request collects it, and the others wait for
    /// the result.
    async fn get(&self, page: Page) -> Result<Collected, String> {
        let mut kept = self.kept[page as usize].lock().await;
        if let Some(recent) = kept.as_ref().filter(|kept| kept.at.elapsed() < KEPT) {
            return Ok(recent.clone());
        }
        let text = (self.source)(page).await?;
        let pack = move || Collected { at: Instant::now(), packed: packed(text.as_bytes()).into(), plain: text.into() };
        let collected = tokio::task::spawn_blocking(pack).await.map_err(|error| error.to_string())?;
        Ok(kept.insert(collected).clone())
    }
}

fn packed(text: &[u8]) -> Vec<u8> {
    let mut encoder = GzEncoder::new(Vec::new(), Compression::fast());
    // Writing to memory cannot fail.
    let _ = encoder.write_all(text);
    encoder.finish().unwrap_or_default()
}

#[cfg(test)]
mod tests {
    use std::io::Read as _;
    use std::sync::atomic::{AtomicUsize, Ordering};

    use tokio::io::{AsyncReadExt as _, AsyncWriteExt as _};

    use super::*;

    /// Starts a server on a free port. Its pages contain the number of earlier requests, but the host's page always
    /// fails.
    async fn start() -> (SocketAddr, Arc<AtomicUsize>, CancellationToken) {
        let free = bind((Ipv4Addr::LOCALHOST, 0).into()).unwrap();
        let address = free.local_addr().unwrap();
        drop(free);
        let (count, stop) = (Arc::new(AtomicUsize::new(0)), CancellationToken::new());
        let counted = Arc::clone(&count);
        let source = move |page| {
            let number = counted.fetch_add(1, Ordering::Relaxed);
            let text = if page == Page::Host { Err("not now".to_owned()) } else { Ok(format!("requests {number}\n")) };
            std::future::ready(text).boxed()
        };
        serve(address, Box::new(source), &TaskTracker::new(), stop.clone()).unwrap();
        (address, count, stop)
    }

    async fn ask(address: SocketAddr, request: &str) -> Vec<u8> {
        let mut connection = TcpStream::connect(address).await.unwrap();
        // A server that refuses the request may close the connection before it has read everything.
        let _ = connection.write_all(format!("{request}\r\n\r\n").as_bytes()).await;
        let mut answer = Vec::new();
        let _ = connection.read_to_end(&mut answer).await;
        answer
    }

    #[tokio::test]
    async fn only_known_pages_can_be_read() {
        let (address, _, stop) = start().await;
        for (request, status, words) in [
            (
                "GET /metrics HTTP/1.1\r\nHost: a",
                "200 OK",
                "\r\ncontent-type: text/plain; version=0.0.4; charset=utf-8\r\n",
            ),
            ("GET /metrics?x=1 HTTP/1.1\r\nHost: a", "200 OK", "requests 0\n"),
            ("GET /metrics/node HTTP/1.1\r\nHost: a", "503 Service Unavailable", "not now\n"),
            ("GET / HTTP/1.1\r\nHost: a", "404 Not Found", "/metrics and /metrics/node"),
            ("POST /metrics HTTP/1.1\r\nHost: a", "405 Method Not Allowed", "\r\nallow: GET, HEAD\r\n"),
            ("GET metrics", "400 Bad Request", ""),
        ] {
            let answer = String::from_utf8(ask(address, request).await).unwrap();
            assert!(
                answer.starts_with(&format!("HTTP/1.1 {status}\r\n")) && answer.contains(words),
                "{request}: {answer}"
            );
        }
        let long = format!("GET /metrics HTTP/1.1\r\nHost: a\r\nX: {}", "x".repeat(2 * REQUEST_BYTES_MAX));
        assert!(!ask(address, &long).await.starts_with(b"HTTP/1.1 200"));
        stop.cancel();
    }

    #[tokio::test]
    async fn clients_share_a_recent_page_in_both_encodings() {
        let (address, count, stop) = start().await;
        let request = "GET /metrics HTTP/1.1\r\nHost: a";
        let plain = ask(address, request).await;
        assert!(plain.ends_with(b"\r\n\r\nrequests 0\n"));
        let packed = ask(address, &format!("{request}\r\nAccept-Encoding: deflate, gzip;q=0.5")).await;
        let body = packed.windows(4).position(|bytes| bytes == b"\r\n\r\n").unwrap() + 4;
        let mut text = String::new();
        flate2::read::GzDecoder::new(&packed[body..]).read_to_string(&mut text).unwrap();
        assert_eq!((text.as_str(), count.load(Ordering::Relaxed)), ("requests 0\n", 1));
        stop.cancel();
    }

    #[tokio::test]
    async fn a_port_in_use_is_an_error() {
        let holder = bind((Ipv4Addr::LOCALHOST, 0).into()).unwrap();
        let source: Source = Box::new(|_| std::future::ready(Ok(String::new())).boxed());
        let served = serve(holder.local_addr().unwrap(), source, &TaskTracker::new(), CancellationToken::new());
        let error = served.unwrap_err().to_string();
        assert!(error.starts_with("cannot serve metrics on 127.0.0.1:") && error.contains("--metrics-addr"), "{error}");
    }

    #[test]
    fn addresses_are_read_as_in_docker() {
        for (text, expected) in [
            ("10.1.0.5:9323", Some("10.1.0.5:9323")),
            ("[fd00::5]:9323", Some("[fd00::5]:9323")),
            (":9323", Some("[::]:9323")),
            ("localhost:9323", Some("127.0.0.1:9323")),
            ("10.1.0.5", None),
            ("9323", None),
            (":99999", None),
            ("eth0:9323", None),
        ] {
            assert_eq!(parse_address(text).map(|address| address.to_string()).as_deref(), expected, "{text}");
        }
    }

    #[test]
    fn gzip_is_used_only_if_the_client_accepts_it() {
        for (entry, expected) in
            [("gzip", true), (" GZIP;q=1.0", true), ("gzip; q=0", false), ("br", false), ("", false)]
        {
            assert_eq!(is_gzip(entry), expected, "{entry}");
        }
    }
}
