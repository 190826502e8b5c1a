//! The proxy: accepts connections and answers their requests with the current table.

mod activity;
mod connection;
mod framing;
mod interim;
mod lan;
pub(crate) mod preamble;
mod record;
mod request;

use std::io;
use std::sync::atomic::AtomicU64;
use std::sync::{Arc, OnceLock};

use arc_swap::ArcSwap;
use rswarm_types::ServiceId;
use rswarm_types::edge::table::EdgeTable;
use rustls::RootCertStore;
use serde::{Deserialize, Serialize};
use tokio::net::{TcpListener, TcpStream};
use tokio::runtime::Handle;
use tokio::time::sleep;
use tokio_util::sync::CancellationToken;
use tokio_util::task::TaskTracker;

use crate::access_log::{AccessLog, Page, Query};
use crate::counts::{Counts, SplitCounts};
use crate::endpoints::Endpoints;
use crate::limits::{ACCEPT_PAUSE, Timeouts};
use crate::memory::Memory;
use crate::metrics::Metrics;
use crate::routes::Routes;
use crate::tls::{Certificates, Clients};
use crate::upstream::{Connector, Upstreams};

/// Port of the edge.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "snake_case")]
pub enum Port {
    Http,
    Https,
}

impl Port {
    pub const BOTH: [Self; 2] = [Self::Http, Self::Https];

    pub fn number(self) -> u16 {
        match self {
            Self::Http => 80,
            Self::Https => 443,
        }
    }
}

/// See the module comment.
pub struct Proxy {
    timeouts: Timeouts,
    routes: ArcSwap<Routes>,
    certificates: ArcSwap<Certificates>,
    upstreams: Upstreams,
    metrics: Metrics,
    log: AccessLog,
    memory: Memory,
    /// Number of connections so far.
    connections: AtomicU64,
    /// Listeners, connections of clients, and WebSockets.
    clients: TaskTracker,
    retired: CancellationToken,
    /// The runtimes that get new connections in turn. Without them, the caller's runtime gets all.
    threads: OnceLock<Vec<Handle>>,
}

impl Proxy {
    /// Creates a proxy without routes, whose clients may hold `memory_bytes`. It trusts `roots` for forward-auth servers
    /// outside the cluster.
    ///
    /// # Errors
    /// If the TLS library supports no protocol version.
    pub fn new(timeouts: Timeouts, memory_bytes: usize, roots: RootCertStore) -> Result<Arc<Self>, rustls::Error> {
        Ok(Arc::new(Self {
            timeouts,
            routes: ArcSwap::default(),
            certificates: ArcSwap::default(),
            upstreams: Upstreams::new(Connector { timeouts, tls: Clients::new(roots)?, tasks: TaskTracker::new() }),
            metrics: Metrics::default(),
            log: AccessLog::default(),
            memory: Memory::new(memory_bytes),
            connections: AtomicU64::new(0),
            clients: TaskTracker::new(),
            retired: CancellationToken::new(),
            threads: OnceLock::new(),
        }))
    }

    /// Deals new connections out to these runtimes. Call this before the first listener is served.
    pub fn serve_on(&self, threads: Vec<Handle>) {
        self.threads.get_or_init(|| threads);
    }

    /// Uses this table for new requests, and returns its problems. Open requests are not affected.
    pub fn set_table(&self, table: &EdgeTable) -> Vec<String> {
        let mut errors = Vec::new();
        self.upstreams.set_splits(&table.splits);
        let routes = Routes::new(table, &self.routes.load(), &self.upstreams, &self.metrics, &mut errors);
        let certificates = Certificates::new(table, &self.certificates.load(), &mut errors);
        self.upstreams.set_sleepers(table);
        self.routes.store(Arc::new(routes));
        self.certificates.store(Arc::new(certificates));
        errors
    }

    /// Applies new endpoints. When this returns, only ready tasks get new requests.
    pub fn set_endpoints(&self, endpoints: Endpoints) {
        self.upstreams.set_endpoints(endpoints);
    }

    /// Waits until the proxy holds requests for sleeping services, and returns these services. It returns each one
    /// again every second until it has a task.
    pub async fn wakes(&self) -> Vec<ServiceId> {
        self.upstreams.wakes().await
    }

    /// Returns the metrics in Prometheus' text format.
    pub fn metrics(&self) -> String {
        self.metrics.page(&self.certificates.load())
    }

    /// Returns the requests of each service and task so far.
    pub fn counts(&self) -> Counts {
        self.upstreams.counts()
    }

    /// Returns the attempts at canaries and old tasks since each split began.
    pub fn split_counts(&self) -> Vec<SplitCounts> {
        self.upstreams.split_counts()
    }

    /// Returns lines of the access log.
    pub fn log(&self, query: &Query) -> Page {
        self.log.read(query)
    }

    /// Accepts connections until the returned token is cancelled or the proxy retires.
    ///
    /// # Errors
    /// If the socket cannot be registered with the runtime.
    pub fn listen(self: &Arc<Self>, port: Port, listener: std::net::TcpListener) -> io::Result<CancellationToken> {
        listener.set_nonblocking(true)?;
        // The caller's thread loads new tables, which must not delay new connections.
        let _entered = self.threads.get_or_init(|| vec![Handle::current()]).first().map(Handle::enter);
        let (listener, stop) = (TcpListener::from_std(listener)?, self.retired.child_token());
        self.clients.spawn(stop.clone().run_until_cancelled_owned(Arc::clone(self).accept(port, listener)));
        Ok(stop)
    }

    async fn accept(self: Arc<Self>, port: Port, listener: TcpListener) {
        for thread in self.threads.get().map_or(&[][..], Vec::as_slice).iter().cycle() {
            let moved = listener.accept().await.and_then(|(stream, peer)| {
                let _entered = thread.enter();
                Ok((TcpStream::from_std(stream.into_std()?)?, peer))
            });
            match moved {
                Ok((stream, peer)) => {
                    drop(self.clients.spawn_on(connection::serve(Arc::clone(&self), port, stream, peer), thread))
                }
                // The daemon has given the port to a service.
                Err(error) if error.kind() == io::ErrorKind::InvalidInput => return,
                Err(error) => {
                    tracing::debug!(%error, "cannot accept a connection");
                    sleep(ACCEPT_PAUSE).await;
                }
            }
        }
    }

    /// Stops accepting connections, and asks clients to close theirs after their current requests.
    pub fn retire(&self) {
        self.retired.cancel();
        self.clients.close();
    }

    pub(crate) fn retired(&self) -> &CancellationToken {
        &self.retired
    }

    /// Closes idle connections to tasks, until the proxy has retired and its last client is gone.
    pub async fn run(&self) {
        while tokio::time::timeout(self.timeouts.pooled / 2, self.clients.wait()).await.is_err() {
            self.upstreams.close_idle();
            self.memory.sweep();
        }
    }
}
