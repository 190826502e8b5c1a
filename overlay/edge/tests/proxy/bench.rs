//! A proxy and its tasks on the loopback interface.

use std::net::{IpAddr, Ipv4Addr, SocketAddr};
use std::sync::Arc;
use std::sync::atomic::{AtomicUsize, Ordering};
use std::time::Duration;

use http::Response;
use rswarm_edge::endpoints::{Endpoint, Endpoints, Readiness};
use rswarm_edge::limits::Timeouts;
use rswarm_edge::{Port, Proxy};
use rswarm_types::ServiceId;
use rswarm_types::edge::table::*;
use rustls::pki_types::PrivateKeyDer;
use rustls::{ClientConfig, RootCertStore, ServerConfig};
use tokio::io::{AsyncReadExt, AsyncWriteExt};
use tokio::net::{TcpListener, TcpSocket, TcpStream};
use tokio::runtime::Handle;
use tokio_rustls::client::TlsStream;
use tokio_rustls::{TlsAcceptor, TlsConnector};

use crate::backend;
use crate::client::{Client, get};

pub const SERVICE: ServiceId = ServiceId(7);
/// Timeout that never ends a test's connection.
pub const LONG: Duration = Duration::from_secs(600);

pub struct Bench {
    pub proxy: Arc<Proxy>,
    pub http: SocketAddr,
    pub https: SocketAddr,
    /// Port of all tasks. Task `n` has the address 127.0.0.`n`.
    pub port: u16,
    pub certificate: Certificate,
    _reserved: TcpSocket,
}

pub fn patient() -> Timeouts {
    Timeouts {
        head: LONG,
        body: LONG,
        idle: LONG,
        connect: LONG,
        pooled: LONG,
        hold: LONG,
        wake: LONG,
        proceed: LONG,
        unread: LONG,
    }
}

pub fn certificate(names: &[&str]) -> Certificate {
    let names: Vec<String> = names.iter().map(|name| name.to_string()).collect();
    let made = rcgen::generate_simple_self_signed(names.clone()).unwrap();
    Certificate {
        names,
        chain: vec![made.cert.der().to_vec().into()],
        key: Confidential(made.signing_key.serialize_der().into()),
    }
}

pub async fn until(what: &str, mut condition: impl AsyncFnMut() -> bool) {
    let waiting = async {
        while !condition().await {
            tokio::time::sleep(Duration::from_millis(10)).await;
        }
    };
    tokio::time::timeout(Duration::from_secs(60), waiting).await.expect(what);
}

fn address(task: u8) -> IpAddr {
    Ipv4Addr::new(127, 0, 0, task).into()
}

fn roots(certificate: &Certificate) -> RootCertStore {
    let mut roots = RootCertStore::empty();
    roots.add(certificate.chain[0].to_vec().into()).unwrap();
    roots
}

impl Bench {
    /// Starts a proxy without routes.
    pub fn new(timeouts: Timeouts) -> Self {
        Self::with_memory(timeouts, 1 << 30)
    }

    pub fn with_memory(timeouts: Timeouts, memory_bytes: usize) -> Self {
        Self::on_threads(timeouts, memory_bytes, vec![Handle::current()])
    }

    pub fn on_threads(timeouts: Timeouts, memory_bytes: usize, threads: Vec<Handle>) -> Self {
        let certificate = certificate(&["shop.test", "*.shop.test", "127.0.0.2"]);
        let proxy = Proxy::new(timeouts, memory_bytes, roots(&certificate)).unwrap();
        proxy.serve_on(threads);
        let [http, https] = Port::BOTH.map(|port| {
            let listener = std::net::TcpListener::bind("127.0.0.1:0").unwrap();
            let address = listener.local_addr().unwrap();
            proxy.listen(port, listener).unwrap();
            address
        });
        let reserved = TcpSocket::new_v4().unwrap();
        reserved.bind((address(1), 0).into()).unwrap();
        Self { proxy, http, https, port: reserved.local_addr().unwrap().port(), certificate, _reserved: reserved }
    }

    /// Starts a proxy with one task, and a route for `shop.test` on both ports.
    pub async fn with(timeouts: Timeouts, edit: impl FnOnce(&mut Route)) -> Self {
        let bench = Self::new(timeouts);
        let mut route = bench.route(Matcher::Host("shop.test".into()));
        edit(&mut route);
        bench.start(2, route.backend.as_ref().is_some_and(|backend| backend.scheme == Scheme::Https)).await;
        bench.set_tasks(&[(2, Readiness::Ready)]);
        bench.set_routes(vec![route]);
        bench
    }

    /// Starts a task. Returns the number of its open connections.
    pub async fn start(&self, task: u8, has_tls: bool) -> Arc<AtomicUsize> {
        let listener = TcpListener::bind((address(task), self.port)).await.unwrap();
        let key = PrivateKeyDer::try_from(self.certificate.key.0.to_vec()).unwrap();
        let chain = vec![self.certificate.chain[0].to_vec().into()];
        let mut config = ServerConfig::builder().with_no_client_auth().with_single_cert(chain, key).unwrap();
        config.alpn_protocols = vec![b"h2".to_vec(), b"http/1.1".to_vec()];
        let (tls, open) = (TlsAcceptor::from(Arc::new(config)), Arc::new(AtomicUsize::new(0)));
        let counted = Arc::clone(&open);
        tokio::spawn(async move {
            while let Ok((stream, _)) = listener.accept().await {
                let (tls, open) = (tls.clone(), Arc::clone(&counted));
                open.fetch_add(1, Ordering::SeqCst);
                tokio::spawn(async move {
                    if !has_tls {
                        backend::serve(stream, task.to_string()).await;
                    } else if let Ok(stream) = tls.accept(stream).await {
                        backend::serve(stream, task.to_string()).await;
                    }
                    open.fetch_sub(1, Ordering::SeqCst);
                });
            }
        });
        open
    }

    pub fn set_tasks(&self, tasks: &[(u8, Readiness)]) {
        self.set_canaries(tasks, &[], 0);
    }

    pub fn set_canaries(&self, old: &[(u8, Readiness)], canaries: &[(u8, Readiness)], version: u64) {
        let mut endpoints = Endpoints::default();
        for (tasks, canary_version) in [(old, 0), (canaries, version)] {
            for &(task, state) in tasks {
                endpoints.add(
                    SERVICE,
                    Endpoint { task: task.to_string(), address: address(task), state, canary_version, rank: 0 },
                );
            }
        }
        self.proxy.set_endpoints(endpoints);
    }

    pub fn route(&self, matcher: Matcher) -> Route {
        let backend = Some(Backend { service: SERVICE, name: "shop".into(), port: self.port, ..Backend::default() });
        let name = format!("{matcher:?}");
        Route { name, matcher, priority: 0, entry_points: EntryPoints::Both, middlewares: Vec::new(), backend }
    }

    pub fn table(&self, routes: Vec<Route>) -> EdgeTable {
        EdgeTable { routes, certificates: vec![self.certificate.clone()], ..EdgeTable::default() }
    }

    pub fn set_routes(&self, routes: Vec<Route>) {
        assert_eq!(self.proxy.set_table(&self.table(routes)), [""; 0]);
    }

    pub async fn handshake(&self, name: &str, protocol: &str) -> std::io::Result<TlsStream<TcpStream>> {
        let mut config = ClientConfig::builder().with_root_certificates(roots(&self.certificate)).with_no_client_auth();
        config.alpn_protocols = vec![protocol.into()];
        let stream = TcpStream::connect(self.https).await?;
        TlsConnector::from(Arc::new(config)).connect(name.to_owned().try_into().unwrap(), stream).await
    }

    pub async fn secure(&self, is_http2: bool) -> Client {
        Client::new(self.handshake("shop.test", if is_http2 { "h2" } else { "http/1.1" }).await.unwrap(), is_http2)
            .await
    }

    pub async fn plain(&self) -> Client {
        Client::new(TcpStream::connect(self.http).await.unwrap(), false).await
    }

    /// Sends a GET request without TLS.
    pub async fn get(&self, url: &str, headers: &[(&str, &str)]) -> Response<String> {
        self.plain().await.fetch(get(url, headers)).await.unwrap()
    }

    /// Sends bytes without TLS, and returns everything that arrives until the proxy closes the connection.
    pub async fn raw(&self, bytes: &[u8]) -> String {
        let (mut stream, mut answer) = (TcpStream::connect(self.http).await.unwrap(), Vec::new());
        // The proxy may reset the connection before it has read everything.
        let _ = stream.write_all(bytes).await;
        let read = tokio::time::timeout(Duration::from_secs(60), stream.read_to_end(&mut answer)).await;
        assert!(read.is_ok(), "the connection stays open after: {}", String::from_utf8_lossy(&answer));
        String::from_utf8_lossy(&answer).into_owned()
    }
}
