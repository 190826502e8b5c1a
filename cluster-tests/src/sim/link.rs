//! Sessions over the simulated network. Messages arrive in order, stop while the link is cut, and the connection breaks
//! if that takes too long.

use std::collections::VecDeque;
use std::sync::atomic::{AtomicU8, Ordering};
use std::sync::{Arc, Mutex};
use std::time::Duration;

use async_trait::async_trait;
use futures::StreamExt as _;
use futures::stream::{self, BoxStream};
use rswarm_api::orders::{endpoint_row, peer_row, service_row};
use rswarm_api::pb;
use rswarm_manager::cluster::dispatcher::{Arrival, DOWN_QUEUE};
use rswarm_types::assignment::Assignments;
use rswarm_types::delta::{Delta, Digests, EncodedOrders};
use rswarm_types::examination::Examination;
use rswarm_types::session::{Down, LogBatch, StreamRequest, Up};
use rswarm_types::standalone::ContainerNetworks;
use rswarm_types::{NetworkId, RequestId};
use rswarm_worker::link::{Connection, Link, PlaceError};
use std::net::SocketAddr;
use tokio::sync::mpsc;
use tokio::time::{Instant, sleep, sleep_until};
use tokio_stream::wrappers::ReceiverStream;
use tokio_util::sync::CancellationToken;

use super::host::lock;
use super::manager::Serving;
use super::network::{Death, HostId, Network, Process};
use super::owner::Certificate;

/// Maximum number of messages in transit in one direction.
const WINDOW: usize = 64;
/// Time without a message after which a side closes the connection (HTTP/2 pings, with the setting from the `api`
/// crate).
const KEEPALIVE: Duration = Duration::from_secs(10);
/// Delay before a lost packet is sent again.
const RESEND: Duration = Duration::from_millis(200);
/// Duration of a session with old orders.
const OLD_SESSION: Duration = Duration::from_secs(1);
const LOOK: Duration = Duration::from_millis(250);

/// Connections from a worker to managers.
pub struct SimLink {
    pub network: Network,
    pub process: Arc<Process>,
    pub certificate: Certificate,
    /// Orders for the first session, which then reaches no manager.
    pub old_orders: Mutex<Option<Assignments>>,
}

/// Returns a short session that delivers these orders, and ignores the worker's messages.
fn old_session(orders: Assignments) -> Connection {
    let (up, unread) = mpsc::channel(WINDOW);
    let own = Delta::between(&Assignments::default(), &orders);
    let services = orders.services.iter().map(service_row);
    let rows = services.chain(orders.endpoints.iter().map(endpoint_row)).chain(orders.peers.iter().map(peer_row));
    let (shared, digests) = (rows.map(Into::into).collect(), Digests::default());
    let orders = EncodedOrders { own, shared, digests, kept: Some(digests) };
    let messages = [Down::Opened { epoch: 0, size_factor: 1 }, Down::Orders(Box::new(orders))];
    let end = stream::once(async move {
        sleep(OLD_SESSION).await;
        drop(unread);
        Err("the manager has noticed that it is behind".to_owned())
    });
    Connection { up, down: stream::iter(messages.map(Ok)).chain(end).boxed() }
}

#[async_trait]
impl Link for SimLink {
    async fn connect(&self, manager: SocketAddr) -> Result<Connection, String> {
        let old_orders = lock(&self.old_orders).take();
        if let Some(orders) = old_orders {
            return Ok(old_session(orders));
        }
        let lost = std::future::pending::<()>;
        let here = self.process.host;
        let Some(there) = HostId::at(manager) else { return Err(format!("{manager} is no manager")) };
        if self.process.is_dead() || !self.network.travel(here, there).await {
            lost().await;
        }
        let peer = self.network.process(there).and_then(|p| Some((p.serving()?, p)));
        if !self.network.travel(there, here).await || self.process.is_dead() {
            lost().await;
        }
        let Some((serving, peer)) = peer.filter(|(_, p)| !p.is_dead()) else {
            return Err("connection refused".to_owned());
        };
        let (up, sent_up) = mpsc::channel::<Up>(WINDOW);
        let (arrives_up, arrived_up) = mpsc::channel::<Up>(WINDOW);
        let (down, sent_down) = mpsc::channel::<Down>(DOWN_QUEUE);
        let (arrives_down, arrived_down) = mpsc::channel::<Result<Down, String>>(WINDOW);
        let wire = Arc::new(Wire {
            network: self.network.clone(),
            worker: Arc::clone(&self.process),
            manager: Arc::clone(&peer),
            broken: CancellationToken::new(),
            ended: AtomicU8::new(0),
        });
        let tasks = self.network.tasks();
        tasks.spawn(pump(Arc::clone(&wire), (here, there), sent_up, arrives_up, name_of_up, |up| up));
        tasks.spawn(pump(Arc::clone(&wire), (there, here), sent_down, arrives_down, name_of_down, Ok));
        tasks.spawn(supervise(wire));
        self.network.trace().note(format!("session {} {}", here.0, there.0));
        serving.core.serve(Arrival {
            identity: self.certificate.identity(),
            address: Some(here.ip()),
            up: arrived_up,
            down,
        });
        Ok(Connection { up, down: ReceiverStream::new(arrived_down).boxed() })
    }

    async fn stream(&self, _: SocketAddr, _: StreamRequest, _: BoxStream<'static, LogBatch>) -> Result<(), String> {
        Err("the simulator carries no logs".to_owned())
    }

    async fn examined(&self, _: SocketAddr, _: u128, _: Examination) -> Result<(), String> {
        Err("the simulator has no doctor".to_owned())
    }

    async fn report_load(&self, manager: SocketAddr, run: u128, samples: pb::NodeSamples) -> Result<(), String> {
        let node = self.certificate.identity().node;
        let deliver = move |serving: Arc<Serving>| {
            std::future::ready(serving.core.take_samples(run, node, samples).map_err(|status| status.to_string()))
        };
        self.network.call(&self.process, manager, KEEPALIVE, deliver).await.map_err(|error| format!("{error:?}"))?
    }

    async fn set_place(
        &self,
        _: SocketAddr,
        _: RequestId,
        _: &ContainerNetworks,
    ) -> Result<Vec<NetworkId>, PlaceError> {
        Err(PlaceError::Unreachable("the simulator has no standalone containers".to_owned()))
    }
}

struct Wire {
    network: Network,
    worker: Arc<Process>,
    manager: Arc<Process>,
    broken: CancellationToken,
    /// Number of directions that have ended.
    ended: AtomicU8,
}

impl Wire {
    fn has_dead_end(&self) -> bool {
        self.worker.is_dead() || self.manager.is_dead()
    }

    fn end(&self) {
        if self.ended.fetch_add(1, Ordering::Relaxed) == 1 {
            self.broken.cancel();
        }
    }

    /// Waits until a message can pass. Returns `false` if the connection is broken.
    async fn passes(&self, (from, to): (HostId, HostId)) -> bool {
        let mut mended = self.network.mended();
        loop {
            if self.has_dead_end() {
                self.broken.cancelled().await;
                return false;
            }
            if !self.network.is_cut(from, to) {
                return true;
            }
            tokio::select! {
                biased;
                () = self.broken.cancelled() => return false,
                _ = mended.changed() => {}
                () = self.worker.dead.cancelled() => {}
                () = self.manager.dead.cancelled() => {}
            }
        }
    }
}

/// Delivers the messages of one direction, in order.
async fn pump<T, U>(
    wire: Arc<Wire>,
    way: (HostId, HostId),
    mut sent: mpsc::Receiver<T>,
    arrives: mpsc::Sender<U>,
    name: impl Fn(&T) -> &'static str,
    wrap: impl Fn(T) -> U,
) {
    let mut on_the_way: VecDeque<(Instant, T)> = VecDeque::new();
    let mut last = Instant::now();
    let mut is_open = true;
    while is_open || !on_the_way.is_empty() {
        let due = on_the_way.front().map_or(last, |(at, _)| *at);
        tokio::select! {
            biased;
            () = wire.broken.cancelled() => break,
            message = sent.recv(), if is_open && on_the_way.len() < WINDOW => match message {
                None => is_open = false,
                Some(message) => {
                    let delay = wire.network.delay(way.0, way.1).unwrap_or(RESEND);
                    last = last.max(Instant::now() + delay);
                    on_the_way.push_back((last, message));
                }
            },
            () = sleep_until(due), if !on_the_way.is_empty() => {
                if !wire.passes(way).await {
                    break;
                }
                let Some((_, message)) = on_the_way.pop_front() else { continue };
                wire.network.trace().note(format!("{} {} {}", name(&message), way.0.0, way.1.0));
                // Continue even if the receiver was dropped: the other side will close the connection.
                let _ = arrives.send(wrap(message)).await;
            }
        }
    }
    wire.end();
}

/// Breaks the connection when one side dies, or when a side receives nothing for too long.
async fn supervise(wire: Arc<Wire>) {
    let mut heard = Instant::now();
    loop {
        let (dead, alive) =
            if wire.worker.is_dead() { (&wire.worker, &wire.manager) } else { (&wire.manager, &wire.worker) };
        let is_cut = wire.network.is_cut(dead.host, alive.host) || wire.network.is_cut(alive.host, dead.host);
        match dead.death() {
            Some(Death::Killed) if !is_cut => {
                let delay = wire.network.delay(dead.host, alive.host).unwrap_or(RESEND);
                sleep(delay).await;
                break;
            }
            Some(_) => {}
            None if is_cut => {}
            None => heard = Instant::now(),
        }
        if heard.elapsed() >= KEEPALIVE {
            break;
        }
        tokio::select! {
            biased;
            () = wire.broken.cancelled() => return,
            () = dead.dead.cancelled(), if dead.death().is_none() => {}
            () = alive.dead.cancelled(), if dead.death().is_none() => {}
            () = sleep(LOOK) => {}
        }
    }
    wire.broken.cancel();
}

fn name_of_up(up: &Up) -> &'static str {
    match up {
        Up::Open(_) => "open",
        Up::Heartbeat => "heartbeat",
        Up::Applied { .. } => "applied",
        Up::Statuses { .. } => "statuses",
        Up::Describe(_) => "describe",
        Up::EdgeVersion(_) => "edge-version",
        Up::GoingAway(_) => "going-away",
        Up::Volumes { .. } => "volumes",
        Up::AskLeases { .. } => "ask-leases",
    }
}

fn name_of_down(down: &Down) -> &'static str {
    match down {
        Down::Opened { .. } => "opened",
        Down::Heartbeat { .. } => "heartbeat-answer",
        Down::Behind { .. } => "behind",
        Down::Closed { .. } => "closed",
        Down::Orders(_) => "orders",
        Down::Node { .. } => "node",
        Down::Settled(_) => "settled",
        Down::GossipKeys(_) => "gossip-keys",
        Down::Reported { .. } => "reported",
        Down::Stream(_) => "stream",
        Down::Examine(_) => "examine",
        Down::AskLoad { .. } => "ask load",
        Down::VolumesReported { .. } => "volumes-reported",
        Down::Leases { .. } => "leases",
    }
}
