//! Forwards DNS queries that netd cannot answer itself to external servers, without changing them.

use std::collections::HashMap;
use std::io;
use std::net::{IpAddr, SocketAddr};
use std::sync::{Arc, Mutex, MutexGuard, PoisonError};
use std::time::Instant;

use futures::future::{BoxFuture, FutureExt, Shared, WeakShared};
use futures::stream::{FuturesUnordered, StreamExt};
use tokio::io::{AsyncReadExt, AsyncWriteExt};
use tokio::net::{TcpSocket, UdpSocket};
use tokio::sync::{OwnedSemaphorePermit, Semaphore};
use tokio::time::{sleep, timeout};

use super::dns::{ID_BYTES, Transport, cut_short, is_answer_to, is_server_trouble};
use super::health::Health;
use super::limits::{FORWARDS_MAX, FORWARDS_PER_SANDBOX, UPSTREAM_HEDGE, UPSTREAM_TIMEOUT, UPSTREAMS_MAX};
use super::random::Random;
use super::resolv::{DNS_PORT, HostServers};
use super::sockets::{DNS_ADDRESS, Doorman, Namespace, connected_udp, unconnected_tcp};

/// Shared state for forwarding queries from all sandboxes of the node.
#[derive(Debug)]
pub struct Forwarder {
    host: HostServers,
    host_health: Arc<Mutex<Health>>,
    doorman: Arc<Doorman>,
    permits: Arc<Semaphore>,
    random: Random,
}

/// Forwards the queries of one sandbox.
#[derive(Debug)]
pub struct Exit {
    forwarder: Arc<Forwarder>,
    namespace: Namespace,
    own_health: Arc<Mutex<Health>>,
    permits: Arc<Semaphore>,
    asked: Mutex<HashMap<Asked, WeakShared<BoxFuture<'static, Reply>>>>,
}

/// Permit for one forwarded query, held until the answer has arrived.
#[derive(Debug)]
pub struct Permit(#[expect(dead_code, reason = "held")] [OwnedSemaphorePermit; 2]);

/// Query without its message id.
type Asked = (Transport, Arc<[u8]>);
type Reply = Option<Arc<[u8]>>;

impl Forwarder {
    pub fn new(host: HostServers, doorman: Arc<Doorman>) -> Self {
        Self {
            host,
            host_health: Arc::default(),
            doorman,
            permits: Arc::new(Semaphore::new(FORWARDS_MAX)),
            random: Random::default(),
        }
    }
}

impl Exit {
    pub fn new(forwarder: Arc<Forwarder>, namespace: Namespace) -> Self {
        Self {
            forwarder,
            namespace,
            own_health: Arc::default(),
            permits: Arc::new(Semaphore::new(FORWARDS_PER_SANDBOX)),
            asked: Mutex::default(),
        }
    }

    /// Returns `None` if too many queries are waiting for an answer.
    pub fn permit(&self) -> Option<Permit> {
        let own = Arc::clone(&self.permits).try_acquire_owned().ok()?;
        let shared = Arc::clone(&self.forwarder.permits).try_acquire_owned().ok()?;
        Some(Permit([own, shared]))
    }

    /// Forwards a query. `own` contains the servers from `--dns`, which are asked from inside the sandbox. If there are
    /// none, asks the host's servers from the host's network.
    ///
    /// If a server fails or does not answer within [`UPSTREAM_HEDGE`], the next server is asked too. The first good
    /// answer is returned, or `None` if no server answered within [`UPSTREAM_TIMEOUT`].
    ///
    /// If an equal query is already waiting for an answer, this one waits for the same answer. This also stops a loop
    /// in which an external server sends the query back to netd.
    pub async fn ask(
        &self,
        query: &[u8],
        own: &[IpAddr],
        transport: Transport,
        answer_bytes_max: u16,
    ) -> Option<Vec<u8>> {
        let (id, rest) = query.split_at_checked(ID_BYTES)?;
        let asked: Asked = (transport, rest.into());
        let reply = self.join(&asked, || self.errand(query, own, transport, answer_bytes_max));
        let reply = reply.await;
        locked(&self.asked).remove(&asked);
        let mut answer = reply?.to_vec();
        answer[..ID_BYTES].copy_from_slice(id);
        Some(answer)
    }

    fn join(&self, asked: &Asked, errand: impl FnOnce() -> Errand) -> Shared<BoxFuture<'static, Reply>> {
        let mut all = locked(&self.asked);
        if let Some(reply) = all.get(asked).and_then(WeakShared::upgrade) {
            return reply;
        }
        // Clients that have disconnected leave their entries behind. Remove these entries when there are as many
        // entries as a sandbox may have waiting queries.
        if all.len() >= FORWARDS_PER_SANDBOX {
            all.retain(|_, reply| reply.upgrade().is_some());
        }
        let errand = errand();
        let reply = async move { errand.run().await.map(Arc::from) }.boxed().shared();
        if let Some(weak) = reply.downgrade() {
            all.insert(asked.clone(), weak);
        }
        reply
    }

    fn errand(&self, query: &[u8], own: &[IpAddr], transport: Transport, answer_bytes_max: u16) -> Errand {
        // Leave out 127.0.0.11, which is netd itself inside the sandbox. The query would come back.
        let own = own.iter().filter(|ip| ip.to_canonical() != DNS_ADDRESS);
        let own: Vec<SocketAddr> = own.map(|ip| (*ip, DNS_PORT).into()).take(UPSTREAMS_MAX).collect();
        let forwarder = Arc::clone(&self.forwarder);
        let (inside, health, servers) = if own.is_empty() {
            (None, Arc::clone(&forwarder.host_health), forwarder.host.get().to_vec())
        } else {
            (Some(self.namespace.clone()), Arc::clone(&self.own_health), own)
        };
        Errand { forwarder, inside, health, servers, query: query.to_vec(), transport, answer_bytes_max }
    }
}

/// Query that is being forwarded.
struct Errand {
    forwarder: Arc<Forwarder>,
    /// Namespace for the sockets; `None` = the host's.
    inside: Option<Namespace>,
    health: Arc<Mutex<Health>>,
    /// At most [`UPSTREAMS_MAX`].
    servers: Vec<SocketAddr>,
    query: Vec<u8>,
    transport: Transport,
    answer_bytes_max: u16,
}

impl Errand {
    async fn run(&self) -> Option<Vec<u8>> {
        let mut trouble = None;
        let good = timeout(UPSTREAM_TIMEOUT, self.first_good(&mut trouble)).await;
        good.unwrap_or_default().or(trouble)
    }

    /// Returns the first good answer. `trouble` receives the last answer with an error code.
    async fn first_good(&self, trouble: &mut Option<Vec<u8>>) -> Option<Vec<u8>> {
        let mut rest = locked(&self.health).order(&self.servers, Instant::now()).into_iter();
        let mut asked = FuturesUnordered::new();
        let mut newest = None;
        loop {
            if let Some(server) = rest.next() {
                asked.push(async move { (server, self.ask(server).await) });
                newest = Some(server);
            } else if asked.is_empty() {
                return None;
            }
            loop {
                let answer = tokio::select! {
                    answer = asked.next() => answer,
                    () = sleep(UPSTREAM_HEDGE), if rest.len() > 0 => {
                        if let Some(server) = newest {
                            self.failed(server, "silent");
                        }
                        break;
                    }
                };
                match answer {
                    Some((server, Ok(answer))) => {
                        locked(&self.health).answered(server);
                        if !is_server_trouble(&answer) {
                            return Some(answer);
                        }
                        *trouble = Some(answer);
                    }
                    Some((server, Err(error))) => self.failed(server, &error.to_string()),
                    None => break,
                }
                if rest.len() > 0 {
                    break;
                }
            }
        }
    }

    fn failed(&self, server: SocketAddr, problem: &str) {
        if locked(&self.health).failed(server, Instant::now()) {
            tracing::warn!(%server, problem, "dns server failed; asking it last for now");
        }
    }

    async fn ask(&self, server: SocketAddr) -> io::Result<Vec<u8>> {
        let mut query = self.query.clone();
        // Use a new random id, because the client's ids may be easy to guess.
        query[..ID_BYTES].copy_from_slice(&self.forwarder.random.draw().to_be_bytes()[..ID_BYTES]);
        match self.transport {
            Transport::Udp => {
                let socket = self.open(move || connected_udp(server)).await?;
                let answer = ask_udp(socket, &query).await?;
                let fits = answer.len() <= usize::from(self.answer_bytes_max);
                Ok(if fits { answer } else { cut_short(&query, answer) })
            }
            Transport::Tcp => {
                let socket = self.open(move || unconnected_tcp(server)).await?;
                ask_tcp(socket, server, &query).await
            }
        }
    }

    async fn open<T: Send + 'static>(&self, open: impl FnOnce() -> io::Result<T> + Send + 'static) -> io::Result<T> {
        match &self.inside {
            Some(namespace) => self.forwarder.doorman.within(namespace, open).await,
            None => open(),
        }
    }
}

/// Sends the query until there is an answer. The first repetition follows after [`UPSTREAM_HEDGE`], and the interval
/// doubles each time.
async fn ask_udp(socket: std::net::UdpSocket, query: &[u8]) -> io::Result<Vec<u8>> {
    let socket = UdpSocket::from_std(socket)?;
    let mut pause = UPSTREAM_HEDGE;
    loop {
        socket.send(query).await?;
        match timeout(pause, receive(&socket, query)).await {
            Ok(answer) => return answer,
            Err(_) => pause *= 2,
        }
    }
}

async fn receive(socket: &UdpSocket, query: &[u8]) -> io::Result<Vec<u8>> {
    loop {
        socket.readable().await?;
        // Allocate the buffer only when an answer is there: thousands of queries may be waiting.
        let mut answer = Vec::with_capacity(usize::from(u16::MAX));
        match socket.try_recv_buf(&mut answer) {
            Ok(_) if is_answer_to(query, &answer) => return Ok(answer),
            // The packet is not an answer to this query and may be forged. The right answer may still arrive.
            Ok(_) => {}
            Err(error) if error.kind() == io::ErrorKind::WouldBlock => {}
            Err(error) => return Err(error),
        }
    }
}

async fn ask_tcp(socket: std::net::TcpStream, server: SocketAddr, query: &[u8]) -> io::Result<Vec<u8>> {
    let mut stream = TcpSocket::from_std_stream(socket).connect(server).await?;
    let length = u16::try_from(query.len()).map_err(io::Error::other)?;
    stream.write_all(&[&length.to_be_bytes(), query].concat()).await?;
    let mut answer = vec![0; usize::from(stream.read_u16().await?)];
    stream.read_exact(&mut answer).await?;
    if is_answer_to(query, &answer) { Ok(answer) } else { Err(io::Error::other("the answer does not match the query")) }
}

fn locked<T>(mutex: &Mutex<T>) -> MutexGuard<'_, T> {
    mutex.lock().unwrap_or_else(PoisonError::into_inner)
}
