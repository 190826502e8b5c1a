//! A simulated cluster and authority, with virtual time. One seed decides all delays and faults.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::{Arc, Mutex, MutexGuard};
use std::time::Duration;

use rcgen::CertificateSigningRequestParams;
use rswarm_store::State;
use rswarm_types::cluster::RootCa;
use rswarm_types::command::Body;
use rswarm_types::edge::certificate::{EdgeChange, Method};
use rswarm_types::edge::table::{ChallengeKind, EdgeStatus, EdgeTable, PortState};
use rswarm_types::{ClusterId, TimestampMs};
use tokio::sync::watch;
use tokio::time::{Instant, sleep};

use crate::certificates::{Access, AcmeError, Authority, Cluster, ErrorKind, Offer, Progress, RetryAfter, Window};
use crate::fixture::{Fixture, NODES, START};
use crate::{Edge, pki};

pub struct World {
    inner: Mutex<Inner>,
    changes: watch::Sender<()>,
    started: Instant,
    pub root: RootCa,
}

pub struct Inner {
    pub fixture: Fixture,
    edge: Arc<Edge>,
    dice: u64,
    /// Time by which the wall clock is ahead of the virtual time.
    pub skipped: Duration,
    /// Percentage of the requests and of the answers that are lost.
    pub loss: u64,
    /// A firewall closes port 80.
    pub is_http_closed: bool,
    /// Period in which the authority wants the certificates with these identifiers to be renewed.
    pub windows: BTreeMap<String, (TimestampMs, TimestampMs)>,
    /// The table that each node serves.
    tables: [Arc<EdgeTable>; 2],
    pub records: BTreeSet<(String, String)>,
    pub accounts: BTreeSet<Vec<u8>>,
    pub orders: Vec<Placed>,
}

/// Order at the authority.
pub struct Placed {
    pub name: String,
    pub replaces: String,
    pub at: TimestampMs,
    pub progress: Progress,
    /// Until then, the authority reports that it is busy.
    busy_until: Instant,
}

/// One manager's time as the leader.
pub struct Leader<'a> {
    world: &'a World,
    changes: tokio::sync::Mutex<watch::Receiver<()>>,
    /// The last state of a leader that was cut off and has not noticed it.
    pub frozen: Mutex<Option<(State, Arc<Edge>)>>,
}

impl World {
    pub fn new(seed: u64, fixture: Fixture) -> Self {
        let inner = Inner {
            edge: Arc::new(Edge::of(&fixture.state)),
            fixture,
            dice: seed,
            skipped: Duration::ZERO,
            loss: 0,
            is_http_closed: false,
            windows: BTreeMap::new(),
            tables: Default::default(),
            records: BTreeSet::new(),
            accounts: BTreeSet::new(),
            orders: Vec::new(),
        };
        let root = pki::new_root(ClusterId(9), START).expect("a root");
        Self { inner: Mutex::new(inner), changes: watch::Sender::new(()), started: Instant::now(), root }
    }

    pub fn lock(&self) -> MutexGuard<'_, Inner> {
        self.inner.lock().expect("no test has panicked")
    }

    /// Changes the replicated state.
    pub fn change<T>(&self, change: impl FnOnce(&mut Fixture) -> T) -> T {
        let mut inner = self.lock();
        let result = change(&mut inner.fixture);
        inner.edge = Arc::new(Edge::of(&inner.fixture.state));
        self.changes.send_replace(());
        result
    }

    pub fn leader(&self) -> Leader<'_> {
        Leader { world: self, changes: self.changes.subscribe().into(), frozen: Mutex::new(None) }
    }

    /// Returns a number below `limit` (SplitMix64).
    pub fn below(&self, limit: u64) -> u64 {
        let dice = &mut self.lock().dice;
        *dice = dice.wrapping_add(0x9e37_79b9_7f4a_7c15);
        let mixed = (*dice ^ (*dice >> 30)).wrapping_mul(0xbf58_476d_1ce4_e5b9);
        let mixed = (mixed ^ (mixed >> 27)).wrapping_mul(0x94d0_49bb_1331_11eb);
        (mixed ^ (mixed >> 31)) % limit
    }

    pub fn up_to_ms(&self, limit: u64) -> Duration {
        Duration::from_millis(1 + self.below(limit))
    }

    pub fn now(&self) -> TimestampMs {
        START.after(self.started.elapsed() + self.lock().skipped)
    }

    /// Lets the nodes take each new table after a delay.
    pub async fn run_nodes(&self) {
        let run = async |at: usize| {
            let mut changes = self.changes.subscribe();
            loop {
                let table = Arc::clone(&self.lock().edge.table);
                if table.version == self.lock().tables[at].version {
                    changes.changed().await.expect("the world exists");
                    continue;
                }
                sleep(self.up_to_ms(1_500)).await;
                let status = EdgeStatus {
                    version: table.version,
                    http: PortState::Open,
                    https: PortState::Open,
                    errors: vec![],
                };
                let mut inner = self.lock();
                inner.tables[at] = table;
                inner.fixture.report(NODES[at], status);
                self.changes.send_replace(());
            }
        };
        tokio::join!(biased; run(0), run(1));
    }

    /// Carries a request and its answer. Each takes time and may be lost.
    async fn call<T>(&self, handle: impl FnOnce() -> Result<T, AcmeError>) -> Result<T, AcmeError> {
        let travel = async || {
            sleep(self.up_to_ms(200)).await;
            let loss = self.lock().loss;
            if self.below(100) < loss { Err(AcmeError::new(ErrorKind::Transient, "lost")) } else { Ok(()) }
        };
        travel().await?;
        let answer = handle();
        travel().await.and(answer)
    }
}

#[async_trait::async_trait]
impl Cluster for Leader<'_> {
    fn view(&self) -> (State, Arc<Edge>) {
        self.frozen.lock().expect("no test has panicked").clone().unwrap_or_else(|| {
            let inner = self.world.lock();
            (inner.fixture.state.clone(), Arc::clone(&inner.edge))
        })
    }

    async fn changed(&self) {
        self.changes.lock().await.changed().await.expect("the world exists");
    }

    async fn store(&self, change: EdgeChange) -> Result<(), String> {
        let apply =
            || self.world.change(|fixture| fixture.run(Body::Edge(change))).map_err(|why| why.to_string().into());
        self.world.call(apply).await.map(drop).map_err(|error| error.reason)
    }

    fn wall(&self) -> TimestampMs {
        self.world.now()
    }

    fn random(&self) -> u128 {
        self.world.below(u64::MAX).into()
    }
}

/// The URL of an order is its number, and that of a challenge also contains the method.
fn number(url: &str) -> usize {
    url.split('/').next().and_then(|number| number.parse().ok()).expect("a URL of this authority")
}

#[async_trait::async_trait]
impl Authority for World {
    async fn register(&self, access: &Access) -> Result<String, AcmeError> {
        self.call(|| Ok(self.lock().accounts.insert(access.account.key.0.to_vec()))).await.map(|_| "account".into())
    }

    async fn find_order(&self, _: &Access, name: &str) -> Result<Option<String>, AcmeError> {
        let is_open =
            |order: &Placed| order.name == name && matches!(order.progress, Progress::Unproven(_) | Progress::Ready(_));
        self.call(|| Ok(self.lock().orders.iter().rposition(is_open).map(|number| number.to_string()))).await
    }

    async fn open_order(&self, _: &Access, name: &str, replaces: &str) -> Result<String, AcmeError> {
        self.call(|| {
            let (at, mut inner) = (self.now(), self.lock());
            let number = inner.orders.len();
            let offer = |method: Method| {
                let url = format!("{number}/{method}");
                Offer { method, token: url.clone(), key_authorization: format!("{url}.key"), url, ..Offer::default() }
            };
            let offered = Method::ALL.into_iter().filter(|method| *method == Method::Dns01 || !name.starts_with('*'));
            let progress = Progress::Unproven(offered.map(offer).collect());
            inner.orders.push(Placed {
                name: name.into(),
                replaces: replaces.into(),
                at,
                progress,
                busy_until: Instant::now(),
            });
            Ok(number.to_string())
        })
        .await
    }

    async fn progress(&self, _: &Access, url: &str) -> Result<(Progress, RetryAfter), AcmeError> {
        self.call(|| {
            let order = &self.lock().orders[number(url)];
            Ok((if Instant::now() < order.busy_until { Progress::Busy } else { order.progress.clone() }, None))
        })
        .await
    }

    async fn validate(&self, _: &Access, url: &str) -> Result<RetryAfter, AcmeError> {
        self.call(|| {
            let (delay, mut inner) = (self.up_to_ms(1_000), self.lock());
            let order = &inner.orders[number(url)];
            let Progress::Unproven(offers) = &order.progress else { return Ok(None) };
            let offer = offers.iter().find(|offer| offer.url == url).expect("the challenge was offered");
            let is_answered_by_all = |kind: ChallengeKind| {
                let mut answers = inner.tables.iter().map(|table| table.challenges.iter());
                answers.all(|mut all| {
                    all.any(|c| {
                        (c.kind, &c.name, &c.key_authorization) == (kind, &order.name, &offer.key_authorization)
                    })
                })
            };
            let is_in_place = match offer.method {
                Method::Http01 => is_answered_by_all(ChallengeKind::Http01),
                Method::TlsAlpn01 => is_answered_by_all(ChallengeKind::TlsAlpn01),
                Method::Dns01 => inner.records.contains(&(order.name.clone(), offer.key_authorization.clone())),
            };
            assert!(is_in_place, "the authority was asked to check {url} before the answer was everywhere");
            let progress = match offer.method == Method::Http01 && inner.is_http_closed {
                true => Progress::Invalid("port 80 is closed".into()),
                false => Progress::Ready(number(url).to_string()),
            };
            let order = &mut inner.orders[number(url)];
            (order.progress, order.busy_until) = (progress, Instant::now() + delay);
            Ok(None)
        })
        .await
    }

    async fn finalize(&self, _: &Access, url: &str, request: &[u8]) -> Result<RetryAfter, AcmeError> {
        self.call(|| {
            let (delay, now) = (self.up_to_ms(1_000), self.now());
            let order = &mut self.lock().orders[number(url)];
            if !matches!(order.progress, Progress::Ready(_)) {
                return Err(AcmeError::new(ErrorKind::Transient, "the order is not ready"));
            }
            let request = CertificateSigningRequestParams::from_der(&request.into()).expect("a valid request");
            let certificate = pki::sign(&self.root, &order.name, &request.public_key, now)?;
            (order.progress, order.busy_until) = (Progress::Valid(vec![certificate]), Instant::now() + delay);
            Ok(None)
        })
        .await
    }

    async fn renewal_window(&self, _: &Access, id: &str) -> Result<(Option<Window>, RetryAfter), AcmeError> {
        self.call(|| Ok((self.lock().windows.get(id).copied(), None))).await
    }

    async fn set_record(&self, _: &Access, name: &str, answer: &str, is_set: bool) -> Result<Duration, AcmeError> {
        self.call(|| {
            let (record, records) = ((name.to_owned(), answer.to_owned()), &mut self.lock().records);
            Ok(if is_set { records.insert(record) } else { records.remove(&record) })
        })
        .await
        .map(|_| Duration::from_millis(500))
    }
}
