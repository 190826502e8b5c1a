//! One connection of a client: the handshakes, the timeouts, and the orderly end.

use std::convert::Infallible;
use std::io;
use std::net::{IpAddr, SocketAddr};
use std::pin::{Pin, pin};
use std::sync::atomic::{AtomicU64, Ordering};
use std::sync::{Arc, OnceLock};
use std::time::Duration;

use futures::FutureExt as _;
use http::HeaderValue;
use hyper::server::conn::{http1, http2};
use hyper::service::service_fn;
use hyper_util::rt::{TokioExecutor, TokioIo};
use rustls::server::Acceptor;
use socket2::{SockRef, TcpKeepalive};
use tokio::io::{AsyncRead, AsyncWrite, AsyncWriteExt};
use tokio::net::TcpStream;
use tokio::time::{Instant, sleep, timeout};
use tokio_rustls::LazyConfigAcceptor;

use super::activity::{Activity, Observed, Phase};
use super::{Port, Proxy, preamble, request};
use crate::limits::{
    CONNECTION_BYTES, HEAD_BYTES_MAX, KEEPALIVE, SEND_BUFFER_BYTES, SEND_TIMEOUT, STREAMS_MAX, UPLOAD_WINDOW_BYTES,
};
use crate::memory::{Account, Charge};
use crate::{headers, stall, tls};

/// TLS record with the fatal alert `unrecognized_name` (RFC 6066 §3).
const UNRECOGNIZED_NAME: [u8; 7] = [21, 3, 3, 0, 2, 2, 112];

/// State that all requests of a connection share.
pub struct Client {
    pub proxy: Arc<Proxy>,
    /// Number of the connection.
    pub number: u64,
    pub port: Port,
    pub address: IpAddr,
    /// The host's address to which the client has connected.
    pub contacted: IpAddr,
    /// The address as text.
    pub header: HeaderValue,
    pub activity: Arc<Activity>,
    pub account: Arc<Account>,
    /// Memory for the bodies that an HTTP/2 client sends ahead. It is charged with the first large one.
    pub upload_window: OnceLock<Charge>,
    /// Set after a login with NTLM or Negotiate: the mark of the task that answered last.
    pub logged_in_task: OnceLock<AtomicU64>,
}

trait Stream: AsyncRead + AsyncWrite + Send + Unpin {}

impl<S: AsyncRead + AsyncWrite + Send + Unpin> Stream for S {}

pub async fn serve(proxy: Arc<Proxy>, port: Port, stream: TcpStream, peer: SocketAddr) {
    let open = proxy.metrics.of_port(port).open.open();
    let admit = |address| {
        let account = proxy.memory.account(address, headers::is_in(&proxy.routes.load().trusted, address));
        let admitted = account.charge(CONNECTION_BYTES).map(|charge| (account, charge));
        admitted.or_else(|| {
            tracing::debug!(client = %address, "refusing a connection, because the client holds too much memory");
            None
        })
    };
    let peer = peer.ip().to_canonical();
    let Ok(contacted) = stream.local_addr().map(|own| own.ip().to_canonical()) else { return };
    let (mut address, Some(admitted)) = (peer, admit(peer)) else { return };
    // The futures are boxed, so that a connection only has the memory of its current stage.
    let greeted = timeout(proxy.timeouts.head, greet(&proxy, port, stream, &mut address).boxed()).await;
    let (stream, is_http2) = match greeted.unwrap_or_else(|elapsed| Err(elapsed.into())) {
        Ok(Some(greeted)) => greeted,
        Ok(None) => return,
        Err(error) => return tracing::debug!(client = %address, %error, "a handshake failed"),
    };
    let Some((account, charge)) = Some(admitted).filter(|_| address == peer).or_else(|| admit(address)) else { return };
    let Ok(header) = HeaderValue::try_from(address.to_string()) else { return };
    let (number, timeouts) = (proxy.connections.fetch_add(1, Ordering::Relaxed), proxy.timeouts);
    let client = Arc::new(Client {
        proxy,
        number,
        port,
        address,
        contacted,
        header,
        activity: Arc::default(),
        account,
        upload_window: OnceLock::new(),
        logged_in_task: OnceLock::new(),
    });
    let service = service_fn(|request| request::answer(Arc::clone(&client), request).map(Ok::<_, Infallible>));
    if is_http2 {
        let mut builder = http2::Builder::new(stall::Executor { inner: TokioExecutor::new(), timeout: timeouts.body });
        builder.max_concurrent_streams(STREAMS_MAX).max_header_list_size(HEAD_BYTES_MAX as u32);
        builder.max_send_buf_size(SEND_BUFFER_BYTES).initial_connection_window_size(UPLOAD_WINDOW_BYTES as u32);
        let mut connection = Box::pin(builder.serve_connection(TokioIo::new(stream), service));
        watch(&client, connection.as_mut(), true, |connection| connection.graceful_shutdown()).await;
    } else {
        let stream = TokioIo::new(Observed::new(stream, Arc::clone(&client.activity), charge, timeouts.head));
        let mut builder = http1::Builder::new();
        builder.max_buf_size(HEAD_BYTES_MAX).header_read_timeout(None).title_case_headers(true);
        let mut connection = Box::pin(builder.serve_connection(stream, service).with_upgrades());
        watch(&client, connection.as_mut(), false, |connection| connection.graceful_shutdown()).await;
    }
    drop(open);
}

/// Reads everything before the first request. Returns the stream and whether it uses HTTP/2, or `None` if no request
/// can follow.
async fn greet(
    proxy: &Proxy,
    port: Port,
    mut stream: TcpStream,
    address: &mut IpAddr,
) -> io::Result<Option<(Box<dyn Stream>, bool)>> {
    stream.set_nodelay(true)?;
    SockRef::from(&stream).set_tcp_keepalive(&TcpKeepalive::new().with_time(SEND_TIMEOUT).with_interval(KEEPALIVE))?;
    SockRef::from(&stream).set_tcp_user_timeout(Some(SEND_TIMEOUT))?;
    let is_trusted = headers::is_in(&proxy.routes.load().trusted, *address);
    if is_trusted && let Some(client) = preamble::proxied_client(&mut stream).await? {
        *address = client.to_canonical();
    }
    if port == Port::Http {
        let is_http2 = preamble::is_http2(&stream).await?;
        return Ok(Some((Box::new(stream), is_http2)));
    }
    let mut start = LazyConfigAcceptor::new(Acceptor::default(), stream).await?;
    let hello = start.client_hello();
    let is_challenge = hello.alpn().is_some_and(|mut protocols| protocols.any(|name| name == tls::ACME));
    let config = match hello.server_name() {
        Some(name) => proxy.certificates.load().find(name.to_ascii_lowercase().trim_end_matches('.'), is_challenge),
        None => proxy.certificates.load().without_name().filter(|_| !is_challenge),
    };
    let Some(config) = config else {
        return start.io.write_all(&UNRECOGNIZED_NAME).await.map(|()| None);
    };
    let mut stream = start.into_stream(config).await?;
    if is_challenge {
        return stream.shutdown().await.map(|()| None);
    }
    let is_http2 = stream.get_ref().1.alpn_protocol() == Some(tls::HTTP2);
    Ok(Some((Box::new(stream), is_http2)))
}

/// Runs a connection until it ends or times out. `close` ends it after its open requests.
///
/// The timeouts are checked in steps of half the timeout for a head, so that a request needs no timer of its own.
async fn watch<C>(client: &Client, mut connection: Pin<&mut C>, is_http2: bool, close: impl Fn(Pin<&mut C>))
where
    C: Future<Output = hyper::Result<()>>,
{
    let Proxy { timeouts, retired, .. } = &*client.proxy;
    let step = timeouts.head / 2;
    let mut timer = pin!(sleep(step));
    let mut retirement = pin!(retired.cancelled());
    let (mut phase, mut unchanged, mut is_closing) = (client.activity.phase(), Duration::ZERO, false);
    loop {
        // Cancel safe: all futures are kept for the next round.
        tokio::select! {
            biased;
            ended = connection.as_mut() => {
                return ended.unwrap_or_else(|error| tracing::debug!(client = %client.address, %error, "a connection failed"));
            }
            // HTTP/1 has no message like GOAWAY. Closing an idle connection now could lose a request that is on its way,
            // so the next response says `Connection: close` instead.
            () = retirement.as_mut(), if is_http2 && !is_closing => {
                is_closing = true;
                close(connection.as_mut());
                continue;
            }
            () = timer.as_mut() => timer.as_mut().reset(Instant::now() + step),
        }
        let last = std::mem::replace(&mut phase, client.activity.phase());
        unchanged = if last == phase { unchanged + step } else { Duration::ZERO };
        let idle = if retired.is_cancelled() || phase == Phase::Idle(0) { timeouts.head } else { timeouts.idle };
        match phase {
            Phase::Receiving(_) if unchanged >= timeouts.head => return,
            Phase::Idle(_) if is_closing && unchanged >= timeouts.body => return,
            Phase::Idle(_) if !is_closing && unchanged >= idle => {
                (is_closing, unchanged) = (true, Duration::ZERO);
                close(connection.as_mut());
            }
            _ => {}
        }
    }
}
