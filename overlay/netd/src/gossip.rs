//! Network side of gossip: encrypts and sends the messages of [`rswarm_gossip`], and decrypts and delivers those that
//! arrive.

use std::collections::BTreeMap;
use std::io;
use std::net::{IpAddr, SocketAddr};
use std::path::PathBuf;
use std::sync::Arc;
use std::time::{Duration, SystemTime, UNIX_EPOCH};

use futures::FutureExt as _;
use rswarm_types::cluster::GossipKey;
use rswarm_types::limits::{NOTICE_BYTES_MAX, NOTICE_MARK, NOTICES_MAX};
use rswarm_types::site::{is_on_link, link_address};
use rswarm_types::{NodeId, TaskId};
use tokio::io::{AsyncReadExt, AsyncWriteExt};
use tokio::net::{TcpListener, TcpStream, UdpSocket};
use tokio::sync::{mpsc, oneshot, watch};
use tokio::task::JoinSet;
use tokio::time::{Instant, sleep, sleep_until, timeout};
use tokio_util::sync::CancellationToken;

use super::handover::{MARK, Tickets};
use super::limits::{EXCHANGE_TIMEOUT, EXCHANGES_MAX, FAREWELL, GOSSIP_BATCH, GOSSIP_ORDERS, LISTEN_PAUSE};
use super::protocol::{GossipTable, GossipView, Reach, ReachedMember, TaskOnNode};
use super::saved::{remove, save, saved};
use crate::relay::Relay;
use crate::sockets::bind_ahead;
use rswarm_gossip::limits::{DATAGRAM_BYTES_MAX, EXCHANGE_BYTES_MAX, EXCHANGE_PERIOD};
use rswarm_gossip::seal::{Channel, KeyringError, Purpose, Stamp};
use rswarm_gossip::{Gossip, Member, Output, Roster, RosterError, Status};

/// Version of all endpoints. Gossip uses versions to drop a withdrawal once the endpoint is in use again. Here, the
/// endpoint's own node restores it instead.
const ENDPOINT_VERSION: u64 = 0;
/// Maximum time that gossip sleeps if it has not set a timer.
const IDLE: Duration = Duration::from_secs(60);
/// How often to update the view even if nothing was reported, because gossip may have heard from more members.
const PUBLISH_PERIOD: Duration = Duration::from_secs(1);

/// Reason why a gossip table was refused.
#[derive(Debug, thiserror::Error)]
pub enum TableError {
    #[error(transparent)]
    Roster(#[from] RosterError),
    #[error(transparent)]
    Keys(#[from] KeyringError),
    #[error("cannot get random numbers: {0}")]
    Chance(getrandom::Error),
    #[error("gossip has stopped")]
    Ended,
}

/// Gossip of this node, with the settings from the daemon.
#[derive(Debug)]
pub struct Desk {
    /// File with the saved table.
    path: PathBuf,
    station: Option<Station>,
    pub(crate) tickets: Tickets,
    pub(crate) relay: Relay,
    view: watch::Sender<GossipView>,
}

impl Desk {
    /// Creates the state without starting gossip.
    pub fn new(path: PathBuf) -> Self {
        Self {
            path,
            station: None,
            tickets: Tickets::default(),
            relay: Relay::default(),
            view: watch::Sender::default(),
        }
    }

    /// Loads the table that the previous netd saved.
    pub async fn resume(&mut self) {
        let Some(text) = saved(&self.path) else { return };
        let loaded = match serde_json::from_slice(&text) {
            Ok(table) => self.load(&table).await.map_err(|e| e.to_string()),
            Err(error) => Err(error.to_string()),
        };
        if let Err(error) = loaded {
            tracing::warn!(error, "cannot load the saved gossip table");
        }
    }

    /// Starts gossip with this table, or applies the table to running gossip.
    ///
    /// # Errors
    /// Returns an error if the table is inconsistent. The previous table then stays active.
    pub async fn load(&mut self, table: &GossipTable) -> Result<(), TableError> {
        check(table)?;
        match &self.station {
            Some(station) if station.is_at(table) => station.load(table).await?,
            _ => {
                // The old sockets must be closed first, because the new ones may use the same address.
                self.leave().await;
                self.station =
                    Some(Station::start(table, self.view.clone(), self.tickets.clone(), self.relay.clone())?);
            }
        }
        if let Err(error) = save(&self.path, table) {
            tracing::error!(path = %self.path.display(), %error, "cannot save the gossip table");
        }
        Ok(())
    }

    /// Replaces [`GossipTable::kept`].
    ///
    /// # Errors
    /// Returns an error if gossip is not running.
    pub async fn keep(&self, kept: Vec<TaskOnNode>) -> Result<(), TableError> {
        let station = self.station.as_ref().ok_or(TableError::Ended)?;
        station.orders.send(Order::Keep(kept)).await.map_err(|_| TableError::Ended)
    }

    /// Withdraws an endpoint of this node from load balancing, or restores it. Does nothing if gossip is not running.
    ///
    /// # Errors
    /// Returns an error if gossip has ended.
    pub async fn withdraw(&self, task: TaskId, is_withdrawn: bool) -> Result<(), TableError> {
        match &self.station {
            Some(station) => station.withdraw(task, is_withdrawn).await,
            None => Ok(()),
        }
    }

    /// Returns a handle for checking whether members answer, or `None` if gossip is not running.
    pub fn caller(&self) -> Option<Caller> {
        self.station.as_ref().map(|station| Caller { orders: station.orders.clone() })
    }

    /// Returns the state of gossip, which is updated after each change.
    pub fn view(&self) -> watch::Receiver<GossipView> {
        self.view.subscribe()
    }

    /// Stops gossip, if it is running, and tells the other nodes that this node leaves.
    async fn leave(&mut self) {
        if let Some(station) = self.station.take() {
            station.leave().await;
        }
    }

    /// Stops gossip and deletes the saved table.
    ///
    /// # Errors
    /// Returns an error if the file cannot be deleted.
    pub async fn forget(&mut self) -> io::Result<()> {
        self.leave().await;
        remove(&self.path)
    }
}

/// Running gossip for one node, cluster and address. When dropped, it stops without telling the other nodes.
#[derive(Debug)]
struct Station {
    place: Identity,
    orders: mpsc::Sender<Order>,
    stop: CancellationToken,
    task: JoinSet<()>,
}

/// Checks whether members answer directly, independent of what gossip already knows about them.
#[derive(Clone, Debug)]
pub struct Caller {
    orders: mpsc::Sender<Order>,
}

impl Caller {
    /// Asks the nodes that have not answered since `since`, and returns the results so far.
    ///
    /// The result contains only nodes that gossip knows. It is empty if gossip is not running.
    pub async fn call(&self, nodes: &[NodeId], since: std::time::Instant) -> Vec<ReachedMember> {
        let (answer, answered) = oneshot::channel();
        let order = Order::Call { nodes: nodes.to_vec(), since: since.into(), answer };
        match self.orders.send(order).await {
            Ok(()) => answered.await.unwrap_or_default(),
            Err(_) => Vec::new(),
        }
    }
}

/// Identifies running gossip. If a new table differs in one of these values, gossip is restarted.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
struct Identity {
    cluster: rswarm_types::ClusterId,
    node: NodeId,
    listen: SocketAddr,
}

#[derive(Debug)]
enum Order {
    Table(Arc<Roster>, Vec<GossipKey>, u32, Vec<TaskOnNode>),
    Keep(Vec<TaskOnNode>),
    Withdraw { task: TaskId, is_withdrawn: bool },
    Call { nodes: Vec<NodeId>, since: Instant, answer: oneshot::Sender<Vec<ReachedMember>> },
}

impl Station {
    /// Starts to listen and to send. Updates `view` after each change.
    ///
    /// # Errors
    /// Returns an error if the table is inconsistent.
    fn start(
        table: &GossipTable,
        view: watch::Sender<GossipView>,
        tickets: Tickets,
        relay: Relay,
    ) -> Result<Self, TableError> {
        let place = Identity::of(table);
        let (roster, keys) = check(table)?;
        let mut chance = [0; 16];
        getrandom::fill(&mut chance).map_err(TableError::Chance)?;
        let (low, seed) = (&chance[..8], &chance[8..]);
        let number = |bytes: &[u8]| bytes.iter().fold(0, |sum, byte| sum << 8 | u64::from(*byte));
        let wall = SystemTime::now().duration_since(UNIX_EPOCH).unwrap_or_default().as_millis();
        let millis = u64::try_from(wall).unwrap_or(u64::MAX);
        let instance = u128::from(millis) << 64 | u128::from(number(low));
        let (orders, receiver) = mpsc::channel(GOSSIP_ORDERS);
        let (requests_sender, requests) = mpsc::channel(EXCHANGES_MAX);
        let mut speaker = Speaker {
            place,
            origin: Instant::now(),
            gossip: Gossip::new(place.node, millis, number(seed)),
            channel: Channel::new(place.cluster, place.node, instance),
            kept: BTreeMap::new(),
            view,
            notices: Vec::new(),
            exchanges: JoinSet::new(),
            streams: JoinSet::new(),
            requests,
            requests_sender,
            relay,
            link: None,
            tickets,
            swept_at: Instant::now(),
            published_at: Instant::now(),
            has_news: true,
            is_listening: false,
        };
        speaker.take(roster, &keys, table.primary, &table.kept)?;
        let stop = CancellationToken::new();
        let mut task = JoinSet::new();
        task.spawn(speaker.run(receiver, stop.clone()).boxed());
        Ok(Self { place, orders, stop, task })
    }

    /// Returns whether the table has the same cluster, node and address.
    fn is_at(&self, table: &GossipTable) -> bool {
        self.place == Identity::of(table)
    }

    /// Applies a new table.
    ///
    /// # Errors
    /// Returns an error if the table is inconsistent. Nothing is changed then.
    async fn load(&self, table: &GossipTable) -> Result<(), TableError> {
        let (roster, keys) = check(table)?;
        let order = Order::Table(roster, keys, table.primary, table.kept.clone());
        self.orders.send(order).await.map_err(|_| TableError::Ended)
    }

    /// Withdraws or restores an endpoint of this node.
    ///
    /// # Errors
    /// Returns an error if gossip has ended.
    async fn withdraw(&self, task: TaskId, is_withdrawn: bool) -> Result<(), TableError> {
        self.orders.send(Order::Withdraw { task, is_withdrawn }).await.map_err(|_| TableError::Ended)
    }

    /// Tells the other nodes that this node leaves, and stops.
    async fn leave(mut self) {
        self.stop.cancel();
        let _ = timeout(2 * FAREWELL, self.task.join_next()).await;
    }
}

impl Identity {
    fn of(table: &GossipTable) -> Self {
        let listen = SocketAddr::new(table.address, table.port);
        Self { cluster: table.cluster, node: table.node, listen }
    }
}

fn check(table: &GossipTable) -> Result<(Arc<Roster>, Vec<GossipKey>), TableError> {
    let member = |m: &super::protocol::GossipMember| Member {
        id: m.id,
        number: m.number,
        address: SocketAddr::new(m.address, table.port),
        is_down: m.is_down,
    };
    let roster = Roster::new(table.members.iter().map(member))?;
    let keys: Vec<GossipKey> = table.keys.iter().map(|k| GossipKey { id: k.id, secret: k.secret }).collect();
    // `Channel` checks whether the keys are valid together, so try them on a new one.
    let mut trial = Channel::new(table.cluster, table.node, 0);
    trial.set_keys(&keys, table.primary)?;
    Ok((Arc::new(roster), keys))
}

/// Request on a stream that another node opened, with a sender for the answer.
struct Request {
    packet: Vec<u8>,
    answer: oneshot::Sender<Vec<u8>>,
}

struct Speaker {
    place: Identity,
    /// Start of the time that the gossip core uses.
    origin: Instant,
    gossip: Gossip,
    channel: Channel,
    kept: BTreeMap<TaskId, NodeId>,
    view: watch::Sender<GossipView>,
    /// See [`GossipView::notices`].
    notices: Vec<Vec<u8>>,
    /// Exchanges that this node started, to get the whole gossip state of another node. Each returns the answer, and
    /// the stamp of its request, which is needed to decrypt the answer.
    exchanges: JoinSet<Option<(Vec<u8>, Stamp)>>,
    /// Exchanges that other nodes started.
    streams: JoinSet<()>,
    requests: mpsc::Receiver<Request>,
    requests_sender: mpsc::Sender<Request>,
    relay: Relay,
    /// Sockets for the members at other sites.
    link: Option<Arc<(UdpSocket, TcpListener)>>,
    tickets: Tickets,
    swept_at: Instant,
    published_at: Instant,
    /// `view` is out of date and must be updated.
    has_news: bool,
    is_listening: bool,
}

impl Speaker {
    async fn run(mut self, mut orders: mpsc::Receiver<Order>, stop: CancellationToken) {
        let Some((udp, tcp)) = self.listen(&mut orders, &stop).await else { return };
        tracing::info!(address = %self.place.listen, "gossip is listening");
        self.is_listening = true;
        let mut buffer = vec![0; 2 * DATAGRAM_BYTES_MAX];
        loop {
            let link = self.link.clone();
            self.flush(&udp);
            if self.has_news || self.published_at.elapsed() >= PUBLISH_PERIOD {
                self.publish(true);
            }
            let wake = self.gossip.next_timer().map_or(Instant::now() + IDLE, |at| self.origin + at);
            // Cancel safety: all branches can be cancelled without losing data.
            tokio::select! {
                biased;
                () = stop.cancelled() => break,
                order = orders.recv() => match order {
                    Some(order) => self.obey(order),
                    None => return,
                },
                Ok(()) = udp.readable() => {}
                Some(()) = async { link.as_ref()?.0.readable().await.ok() } => {}
                Some((stream, from)) = async { link.as_ref()?.1.accept().await.ok() }, if self.streams.len() < EXCHANGES_MAX => self.greet(stream, from.ip()),
                Some(request) = self.requests.recv() => self.answer(request),
                Some(done) = self.exchanges.join_next() => self.conclude(done.ok().flatten()),
                Some(_) = self.streams.join_next() => {}
                Ok((stream, from)) = tcp.accept(), if self.streams.len() < EXCHANGES_MAX => self.greet(stream, from.ip()),
                () = sleep_until(wake) => {}
            }
            // Read all datagrams that have arrived before handling timers. Otherwise, a node could count as silent
            // although its answer is here.
            self.receive(&udp, &mut buffer);
            link.iter().for_each(|link| self.receive(&link.0, &mut buffer));
            let now = self.now();
            if self.gossip.next_timer().is_some_and(|at| at <= now) {
                self.gossip.on_timer(now);
                self.sweep();
            }
        }
        self.say_goodbye(&udp).await;
    }

    /// Binds the sockets, and retries until the address is free. Returns `None` if gossip must stop before that.
    async fn listen(
        &mut self,
        orders: &mut mpsc::Receiver<Order>,
        stop: &CancellationToken,
    ) -> Option<(UdpSocket, TcpListener)> {
        let mut told = String::new();
        loop {
            match bind(self.place.listen).await {
                Ok(sockets) => return Some(sockets),
                Err(error) => {
                    let why = error.to_string();
                    if why != told {
                        tracing::warn!(address = %self.place.listen, error = why, "gossip cannot listen; retrying");
                        told = why;
                    }
                }
            }
            tokio::select! {
                () = stop.cancelled() => return None,
                order = orders.recv() => self.obey(order?),
                () = sleep(LISTEN_PAUSE) => {}
            }
        }
    }

    fn now(&self) -> Duration {
        self.origin.elapsed()
    }

    fn obey(&mut self, order: Order) {
        match order {
            Order::Table(roster, keys, primary, kept) => {
                if let Err(error) = self.take(roster, &keys, primary, &kept) {
                    // `check` has already accepted these keys.
                    tracing::error!(%error, "cannot use the gossip keys");
                }
            }
            Order::Keep(kept) => self.kept = kept.iter().map(|k| (k.task, k.node)).collect(),
            Order::Withdraw { task, is_withdrawn } => {
                tracing::info!(task.id = %task, "endpoint {}", if is_withdrawn { "withdrawn" } else { "restored" });
                let now = self.now();
                self.gossip.withdraw(task, ENDPOINT_VERSION, is_withdrawn, now);
            }
            // The receiver may have been dropped.
            Order::Call { nodes, since, answer } => drop(answer.send(self.call(&nodes, since))),
        }
    }

    fn call(&mut self, nodes: &[NodeId], since: Instant) -> Vec<ReachedMember> {
        // Before gossip listens, no answer can arrive, so missing answers mean nothing.
        if !self.is_listening {
            return Vec::new();
        }
        let (since, now) = (since.saturating_duration_since(self.origin), self.now());
        let mut reached = Vec::new();
        for node in nodes.iter().copied() {
            let Some(contact) = self.gossip.contact(node) else { continue };
            let is_recent = |at: Option<Duration>| at.is_some_and(|at| at >= since);
            let echo = Reach { is_answered: is_recent(contact.answered_at), is_heard: is_recent(contact.heard_at) };
            if !echo.is_answered {
                self.gossip.call(node, now);
            }
            reached.push(ReachedMember { node, echo });
        }
        reached
    }

    fn take(
        &mut self,
        roster: Arc<Roster>,
        keys: &[GossipKey],
        primary: u32,
        kept: &[TaskOnNode],
    ) -> Result<(), KeyringError> {
        self.channel.set_keys(keys, primary)?;
        self.kept = kept.iter().map(|k| (k.task, k.node)).collect();
        let has_sites = roster.members().iter().any(|member| is_on_link(member.address.ip()));
        let own = roster
            .get(self.place.node)
            .filter(|_| has_sites)
            .map(|own| SocketAddr::new(link_address(own.number), own.address.port()));
        let open = |at| {
            bind_ahead(at).inspect_err(|error| tracing::error!(%error, "gossip cannot listen for other sites")).ok()
        };
        self.link = own.and_then(|at| self.link.take().or_else(|| open(at).map(Arc::new)));
        if self.gossip.roster() != &roster {
            self.channel.retain(|node| roster.place(node).is_some());
            let now = self.now();
            self.gossip.set_roster(roster, now);
            self.has_news = true;
        }
        Ok(())
    }

    fn sweep(&mut self) {
        if self.swept_at.elapsed() >= EXCHANGE_PERIOD {
            self.swept_at = Instant::now();
            let (kept, now) = (&self.kept, self.origin.elapsed());
            self.gossip.sweep_withdrawals(|task| kept.get(&task).map(|node| (*node, ENDPOINT_VERSION)), now);
        }
    }

    fn receive(&mut self, udp: &UdpSocket, buffer: &mut [u8]) {
        for _ in 0..GOSSIP_BATCH {
            match udp.try_recv_from(buffer) {
                Ok((length, from)) => {
                    match crate::ping::answer(&buffer[..length], from.ip(), self.place.cluster, self.place.node) {
                        // An answer that cannot be sent counts as lost.
                        Some(pong) => drop(udp.try_send_to(&pong, from)),
                        None => self.hear(&buffer[..length], from),
                    }
                }
                Err(error) if error.kind() == io::ErrorKind::WouldBlock => return,
                Err(error) => tracing::debug!(%error, "cannot receive a datagram"),
            }
        }
    }

    /// Decrypts a datagram and passes it to the gossip core. Ignores errors, because `channel` and `gossip` count the
    /// dropped datagrams.
    fn hear(&mut self, packet: &[u8], from: SocketAddr) {
        if packet.first() == Some(&NOTICE_MARK) {
            return self.note_notice(packet);
        }
        let gossip = &self.gossip;
        let Ok(opened) = self.channel.open(packet, Purpose::Datagram, |node| gossip.is_live(node)) else { return };
        let now = self.now();
        if let Err(error) = self.gossip.receive(opened.sender, from, &opened.body, now) {
            tracing::debug!(%from, node.id = %opened.sender, %error, "dropped a datagram");
        }
    }

    /// Keeps the latest announcements of managers.
    ///
    /// Anybody can send such a datagram, so their number is limited. The daemon accepts only those with a valid
    /// signature.
    fn note_notice(&mut self, packet: &[u8]) {
        if packet.len() > NOTICE_BYTES_MAX || self.notices.iter().any(|known| known == packet) {
            return;
        }
        if self.notices.len() == NOTICES_MAX {
            self.notices.remove(0);
        }
        self.notices.push(packet.to_vec());
    }

    fn flush(&mut self, udp: &UdpSocket) {
        while let Some(output) = self.gossip.poll_output() {
            match output {
                Output::Datagram { to, body } => {
                    let Some((packet, _)) = self.channel.seal(&body, Purpose::Datagram) else { continue };
                    let udp = self.link.as_ref().filter(|_| is_on_link(to.ip())).map_or(udp, |link| &link.0);
                    // A full send buffer or a missing route has the same effect as a lost packet.
                    if let Err(error) = udp.try_send_to(&packet, to) {
                        tracing::debug!(%to, %error, "cannot send a datagram");
                    }
                }
                Output::Exchange { to, body } => match self.channel.seal(&body, Purpose::Request) {
                    Some((packet, stamp)) if self.exchanges.len() < EXCHANGES_MAX => {
                        let from = self.place.listen.ip();
                        self.exchanges.spawn(
                            async move {
                                let asked = timeout(EXCHANGE_TIMEOUT, ask(from, to, &packet)).await;
                                asked.ok()?.ok().map(|answer| (answer, stamp))
                            }
                            .boxed(),
                        );
                    }
                    _ => {}
                },
                Output::Event(event) => {
                    tracing::debug!(?event, "gossip");
                    self.has_news = true;
                }
            }
        }
    }

    /// Handles a stream from another node. An address that belongs to no member can only use the relay.
    fn greet(&mut self, stream: TcpStream, from: IpAddr) {
        if !self.gossip.roster().members().iter().any(|member| member.address.ip() == from) {
            return self.relay.accept(stream, false);
        }
        let (requests, tickets) = (self.requests_sender.clone(), self.tickets.clone());
        let relay = self.relay.clone();
        self.streams.spawn(
            async move {
                if let Ok(Err(error)) = timeout(EXCHANGE_TIMEOUT, serve(stream, requests, tickets, relay)).await {
                    tracing::debug!(%from, %error, "gossip exchange failed");
                }
            }
            .boxed(),
        );
    }

    fn answer(&mut self, request: Request) {
        let gossip = &self.gossip;
        let opened = self.channel.open(&request.packet, Purpose::Request, |node| gossip.is_live(node));
        let Ok(opened) = opened else { return };
        let now = self.now();
        let Ok(body) = self.gossip.exchange_request(opened.sender, &opened.body, now) else { return };
        if let Some((packet, _)) = self.channel.seal(&body, Purpose::Reply(opened.stamp)) {
            // The stream may have ended in the meantime.
            let _ = request.answer.send(packet);
        }
    }

    fn conclude(&mut self, done: Option<(Vec<u8>, Stamp)>) {
        let now = self.now();
        let opened = done.and_then(|(packet, stamp)| self.channel.open(&packet, Purpose::Reply(stamp), |_| true).ok());
        let taken = opened.map(|opened| self.gossip.exchange_reply(opened.sender, &opened.body, now));
        if !matches!(taken, Some(Ok(()))) {
            self.gossip.exchange_failed(now);
        }
    }

    fn publish(&mut self, is_running: bool) {
        (self.has_news, self.published_at) = (false, Instant::now());
        let gossip = &self.gossip;
        let members = gossip.standings().filter(|(member, _)| member.id != self.place.node);
        let mut view = GossipView { is_running, notices: self.notices.clone(), ..GossipView::default() };
        for (member, standing) in members {
            view.relayed
                .extend((is_on_link(member.address.ip()) && self.relay.carries(member.number)).then_some(member.id));
            if standing.status >= Status::Dead {
                view.dead.push(member.id);
            } else if !standing.is_heard || standing.status == Status::Suspect {
                view.unsure.push(member.id);
            }
        }
        view.unreachable = gossip.unreachable().collect();
        let all = gossip.withdrawals().iter(self.origin.elapsed()).filter(|(w, _)| w.is_withdrawn);
        view.withdrawn = all.map(|(w, _)| TaskOnNode { task: w.task, node: w.author }).collect();
        self.view.send_if_modified(|known| {
            let is_new = *known != view;
            if is_new {
                *known = view;
            }
            is_new
        });
    }

    async fn say_goodbye(&mut self, udp: &UdpSocket) {
        self.gossip.leave(self.origin.elapsed());
        let end = Instant::now() + FAREWELL;
        while let Some(at) = self.gossip.next_timer().map(|at| self.origin + at).filter(|at| *at < end) {
            sleep_until(at).await;
            let now = self.now();
            self.gossip.on_timer(now);
            self.flush(udp);
        }
        self.publish(false);
    }
}

async fn bind(at: SocketAddr) -> io::Result<(UdpSocket, TcpListener)> {
    Ok((UdpSocket::bind(at).await?, TcpListener::bind(at).await?))
}

/// Connects from this node's gossip address, because the other side accepts only known ones.
pub(crate) async fn connect(from: IpAddr, to: SocketAddr) -> io::Result<TcpStream> {
    if is_on_link(to.ip()) {
        return TcpStream::connect(to).await;
    }
    let socket = if from.is_ipv4() { tokio::net::TcpSocket::new_v4() } else { tokio::net::TcpSocket::new_v6() }?;
    socket.bind(SocketAddr::new(from, 0))?;
    socket.connect(to).await
}

/// Sends a request and returns the answer.
async fn ask(from: IpAddr, to: SocketAddr, packet: &[u8]) -> io::Result<Vec<u8>> {
    let mut stream = connect(from, to).await?;
    write_packet(&mut stream, packet).await?;
    let length = stream.read_u32().await?;
    read_packet(&mut stream, length).await
}

async fn serve(
    mut stream: TcpStream,
    requests: mpsc::Sender<Request>,
    tickets: Tickets,
    relay: Relay,
) -> io::Result<()> {
    let length = stream.read_u32().await?;
    if length == crate::relay::MARK {
        relay.accept(stream, true);
        return Ok(());
    }
    if length == MARK {
        return tickets.admit(stream).await;
    }
    let packet = read_packet(&mut stream, length).await?;
    let (answer, answered) = oneshot::channel();
    let ended = |_| io::Error::from(io::ErrorKind::ConnectionAborted);
    requests.send(Request { packet, answer }).await.map_err(|_| io::Error::from(io::ErrorKind::ConnectionAborted))?;
    write_packet(&mut stream, &answered.await.map_err(ended)?).await
}

/// Reads the content of a packet, which follows four bytes with its length in big-endian order.
async fn read_packet(stream: &mut TcpStream, length: u32) -> io::Result<Vec<u8>> {
    let length = length as usize;
    if length > EXCHANGE_BYTES_MAX {
        let what = format!("the exchange has {length} bytes; the maximum is {EXCHANGE_BYTES_MAX}");
        return Err(io::Error::new(io::ErrorKind::InvalidData, what));
    }
    // The buffer grows with the received data, not with the announced length, which may be wrong.
    let mut packet = Vec::new();
    let read = stream.take(length as u64).read_to_end(&mut packet).await?;
    if read < length { Err(io::ErrorKind::UnexpectedEof.into()) } else { Ok(packet) }
}

async fn write_packet(stream: &mut TcpStream, packet: &[u8]) -> io::Result<()> {
    let length = u32::try_from(packet.len()).map_err(|_| io::Error::from(io::ErrorKind::InvalidInput))?;
    stream.write_u32(length).await?;
    stream.write_all(packet).await?;
    stream.flush().await
}
