//! Selects a task for each request, and retries on another one if that is safe.

mod held;
mod socket;
mod split;
pub mod sticky;
mod target;

use std::collections::HashMap;
use std::net::IpAddr;
use std::sync::atomic::{AtomicUsize, Ordering};
use std::sync::{Arc, Mutex, Weak};
use std::time::Duration;

use arc_swap::{ArcSwap, ArcSwapOption};
use http::header::RETRY_AFTER;
use http::{HeaderMap, HeaderValue, Method, Request, Response, StatusCode};
use hyper::body::{Body as _, Incoming};
use rswarm_types::ServiceId;
use rswarm_types::edge::table::Scheme;
use rswarm_types::service::Split;
use tokio::time::{Instant, sleep};

use held::{Sleeper, Wakes};
use split::{Awaited, Side, Splitter};
use sticky::Affinity;
pub use target::{Connector, Lease, Target};
use target::{Failure, Location};

use crate::body::{Download, Upload, failure, text};
use crate::counts::{Counts, ServiceCounters, SplitCounts};
use crate::endpoints::{Endpoint, Endpoints};
use crate::limits::{HELD_REQUESTS_MAX, HOLD_PAUSE, Timeouts};
use crate::lock;

/// All servers that routes or open requests use.
pub struct Upstreams {
    connector: Arc<Connector>,
    known: Mutex<Known>,
    wakes: Wakes,
}

#[derive(Default)]
struct Known {
    endpoints: Endpoints,
    splits: HashMap<ServiceId, Split>,
    of_services: HashMap<(ServiceId, u16, Scheme), Weak<Upstream>>,
    outside: Vec<Weak<Upstream>>,
}

/// One port of a service, with its tasks.
pub struct Upstream {
    connector: Arc<Connector>,
    targets: ArcSwap<Vec<Arc<Target>>>,
    splitter: ArcSwapOption<Splitter>,
    /// The canaries have the second counter, so that the requests of one side make the other skip no task.
    turns: [AtomicUsize; 2],
    /// Time at which the tasks last changed. Soon after that, requests wait for a task instead of failing.
    changed_at: Mutex<Option<Instant>>,
    sleeper: Sleeper,
    pub answers: ServiceCounters,
}

/// Visitor to whom a connection belongs after a login with NTLM or Negotiate.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Owner {
    /// Number of the visitor's connection.
    pub connection: u64,
    /// A trusted proxy may send the requests of several visitors over one connection.
    pub client: IpAddr,
}

/// Response of a task.
pub struct Answer {
    pub response: Response<Incoming>,
    pub lease: Lease,
}

/// Reason why a request got no response.
#[derive(Debug)]
pub enum Unanswered {
    NoTask,
    /// A sleeping service got no task within this time.
    NotAwake(Duration),
    /// Too many requests already wait for a sleeping service.
    Crowded,
    /// Like `Broken`, with the cause for the access log.
    Unreachable(String),
    Broken(String),
    /// The client's body was invalid, too large, or stalled.
    Upload(StatusCode),
}

impl Unanswered {
    pub fn response(self) -> Response<Download> {
        match self {
            Self::NoTask => text(StatusCode::SERVICE_UNAVAILABLE, "the service has no running task\n"),
            Self::NotAwake(waited) => {
                let cause = format!("no task was ready within {waited:?}; see: rswarm status");
                failure(StatusCode::SERVICE_UNAVAILABLE, "the service did not start in time\n", cause)
            }
            Self::Crowded => {
                let cause = format!("{HELD_REQUESTS_MAX} requests already wait for a task");
                let mut response = failure(StatusCode::SERVICE_UNAVAILABLE, "the service is starting\n", cause);
                response.headers_mut().insert(RETRY_AFTER, HeaderValue::from_static("1"));
                response
            }
            Self::Unreachable(cause) => {
                failure(StatusCode::BAD_GATEWAY, "the service does not accept connections\n", cause)
            }
            Self::Broken(cause) => {
                failure(StatusCode::BAD_GATEWAY, "the service did not send a valid response\n", cause)
            }
            Self::Upload(status @ StatusCode::PAYLOAD_TOO_LARGE) => {
                text(status, "the body of the request is too large\n")
            }
            Self::Upload(status @ StatusCode::TOO_MANY_REQUESTS) => text(status, "too many open requests\n"),
            Self::Upload(status) => text(status, "the body of the request is invalid or incomplete\n"),
        }
    }
}

impl Upstreams {
    pub fn new(connector: Connector) -> Self {
        Self { connector: Arc::new(connector), known: Mutex::default(), wakes: Wakes::default() }
    }

    pub fn of_service(&self, service: ServiceId, port: u16, scheme: Scheme) -> Arc<Upstream> {
        let mut known = lock(&self.known);
        known.of_services.get(&(service, port, scheme)).and_then(Weak::upgrade).unwrap_or_else(|| {
            let upstream = self.upstream(Vec::new());
            upstream.follow(known.endpoints.of_service(service), port, scheme);
            upstream.set_split(known.splits.get(&service));
            known.of_services.insert((service, port, scheme), Arc::downgrade(&upstream));
            upstream
        })
    }

    /// Returns a server outside the cluster.
    pub fn outside(&self, host: &str, port: u16, scheme: Scheme) -> Arc<Upstream> {
        self.fixed(Location::Named(host.into(), port), scheme)
    }

    pub fn of_dashboard(&self, socket: &str, scheme: Scheme) -> Arc<Upstream> {
        self.fixed(Location::Dashboard(socket.into()), scheme)
    }

    fn fixed(&self, location: Location, scheme: Scheme) -> Arc<Upstream> {
        let upstream = self.upstream(vec![Arc::new(Target::new("", location, scheme))]);
        lock(&self.known).outside.push(Arc::downgrade(&upstream));
        upstream
    }

    fn upstream(&self, targets: Vec<Arc<Target>>) -> Arc<Upstream> {
        Arc::new(Upstream {
            connector: Arc::clone(&self.connector),
            targets: ArcSwap::from_pointee(targets),
            splitter: ArcSwapOption::empty(),
            turns: Default::default(),
            changed_at: Mutex::new(None),
            sleeper: Sleeper::default(),
            answers: ServiceCounters::default(),
        })
    }

    /// Applies new endpoints. When this returns, only ready tasks get new requests.
    pub fn set_endpoints(&self, endpoints: Endpoints) {
        let mut known = lock(&self.known);
        for (&(service, port, scheme), upstream) in &known.of_services {
            let now = endpoints.of_service(service);
            if let Some(upstream) = upstream.upgrade().filter(|_| now != known.endpoints.of_service(service)) {
                upstream.follow(now, port, scheme);
            }
        }
        known.endpoints = endpoints;
    }

    /// Applies the splits of a new table. Each one takes effect in one step.
    pub fn set_splits(&self, splits: &[(ServiceId, Split)]) {
        let mut known = lock(&self.known);
        known.splits = splits.iter().cloned().collect();
        for ((service, ..), upstream) in &known.of_services {
            let Some(upstream) = upstream.upgrade() else { continue };
            upstream.set_split(known.splits.get(service));
        }
    }

    /// Returns the attempts since each split began. A service has one entry for each port.
    pub fn split_counts(&self) -> Vec<SplitCounts> {
        let mut all = Vec::new();
        for ((service, ..), upstream) in &lock(&self.known).of_services {
            let Some(splitter) = upstream.upgrade().and_then(|upstream| upstream.splitter.load_full()) else {
                continue;
            };
            all.push(SplitCounts {
                service: service.to_string(),
                spec_version: splitter.split.spec_version,
                canaries: splitter.counters(true).read(),
                old: splitter.counters(false).read(),
            });
        }
        all
    }

    /// Returns the requests of each service and task so far.
    pub fn counts(&self) -> Counts {
        let mut counts = Counts::new();
        for ((service, ..), upstream) in &lock(&self.known).of_services {
            let Some(upstream) = upstream.upgrade() else { continue };
            let sum = counts.entry(service.to_string()).or_default();
            upstream.answers.add_to(sum);
            upstream.targets.load().iter().for_each(|target| sum.add_task(&target.task, target.counters.read()));
        }
        counts
    }

    /// Closes connections that have been idle for too long.
    pub fn close_idle(&self) {
        let mut known = lock(&self.known);
        known.of_services.retain(|_, upstream| upstream.strong_count() > 0);
        known.outside.retain(|upstream| upstream.strong_count() > 0);
        for upstream in known.of_services.values().chain(&known.outside).filter_map(Weak::upgrade) {
            upstream.targets.load().iter().for_each(|target| target.close_idle(self.connector.timeouts.pooled));
        }
    }
}

impl Upstream {
    fn follow(&self, endpoints: &[Endpoint], port: u16, scheme: Scheme) {
        let last = self.targets.load_full();
        let mut left: HashMap<&str, &Arc<Target>> = last.iter().map(|target| (&*target.task, target)).collect();
        let mut targets = Vec::new();
        for endpoint in endpoints {
            let location = Location::Task((endpoint.address, port).into());
            let known = left.remove(&*endpoint.task).cloned();
            let target = known.unwrap_or_else(|| Arc::new(Target::new(&endpoint.task, location, scheme)));
            target.set_canary_version(endpoint.canary_version);
            target.rank.store(endpoint.rank, Ordering::Relaxed);
            target.set_state(endpoint.state);
            targets.push(target);
        }
        if !(last.is_empty() && targets.is_empty()) {
            *lock(&self.changed_at) = Some(Instant::now());
        }
        self.targets.store(Arc::new(targets));
        left.values().for_each(|target| target.remove());
        self.sleeper.release();
    }

    fn set_split(&self, split: Option<&Split>) {
        let last = self.splitter.load_full();
        if last.as_ref().map(|last| &last.split) != split {
            self.splitter.store(split.map(|split| Arc::new(Splitter::new(split, last.as_deref()))));
        }
    }

    /// Decides which tasks may get a request. A service without a split has only old tasks.
    fn side(&self, splitter: Option<&Splitter>, request: &HeaderMap, wanted: Option<Affinity>) -> Side {
        let Some(splitter) = splitter else { return Side::Old };
        let had_canary = wanted.map(|wanted| {
            wanted.canary_version == splitter.split.spec_version
                || self.targets.load().iter().any(|target| target.mark == wanted.mark && target.is_canary())
        });
        splitter.side(request, had_canary)
    }

    fn pick(&self, side: Side, wanted: Option<Affinity>, tried: &[u64]) -> Option<Arc<Target>> {
        let among = |canaries| self.pick_among(canaries, wanted.map(|wanted| wanted.mark), tried);
        let (old, canary) = (|| among(Some(false)), || among(Some(true)));
        match side {
            Side::Any => among(None),
            Side::Old => old(),
            Side::OldFirst => old().or_else(canary),
            Side::CanariesFirst => canary().or_else(old),
            Side::Share => canary().filter(|target| !target.has_failed_lately()).or_else(old),
        }
    }

    /// Selects a ready task that is not in `tried`: the one with the mark `wanted`, or else the next in turn.
    /// `canaries` says whether it must be a canary or must not; `None` = either.
    fn pick_among(&self, canaries: Option<bool>, wanted: Option<u64>, tried: &[u64]) -> Option<Arc<Target>> {
        let targets = self.targets.load();
        let fits = |target: &Target| target.is_ready() && canaries.is_none_or(|wanted| target.is_canary() == wanted);
        let usable = || targets.iter().filter(|target| fits(target) && !tried.contains(&target.mark));
        if let Some(target) = wanted.and_then(|mark| usable().find(|target| target.mark == mark)) {
            return Some(Arc::clone(target));
        }
        let turn = self.turns[usize::from(canaries == Some(true))].fetch_add(1, Ordering::Relaxed);
        let good = || usable().filter(|target| !target.has_failed_lately());
        // Canaries without a fixed share get theirs by number, wherever they run.
        let rank = |target: &Arc<Target>| canaries.map(|_| target.rank.load(Ordering::Relaxed));
        let lowest = good().map(rank).min();
        let near = || good().filter(|target| Some(rank(target)) == lowest);
        let next = turn.checked_rem(near().count()).and_then(|position| near().nth(position));
        next.or_else(|| usable().next()).cloned()
    }

    /// Counts an answer as an error, although its status was good.
    pub fn count_error(&self, target: &Target) {
        self.answers.count_error();
        target.counters.count_error();
        if let Some(splitter) = &*self.splitter.load() {
            splitter.counters(target.is_canary()).count_error();
        }
    }

    /// Sends a request, preferably to the task `wanted`.
    ///
    /// A request that has not left the edge goes to the next task. One that got no response is sent once more if its
    /// method is safe and it has no body. While tasks start or stop, a request waits for one that accepts it.
    /// It also waits if the service sleeps.
    pub async fn send(
        &self,
        mut request: Request<Upload>,
        wanted: Option<Affinity>,
        owner: Option<Owner>,
    ) -> Result<Answer, Unanswered> {
        let Timeouts { hold, wake, .. } = self.connector.timeouts;
        let mut held = None;
        let began = Instant::now();
        let is_safe = [Method::GET, Method::HEAD, Method::OPTIONS].contains(request.method());
        let mut spare = (is_safe && request.body().is_end_stream()).then(|| without_body(&request));
        let (mut tried, mut problem) = (Vec::new(), Unanswered::NoTask);
        let (mut splitter, mut side) = (None::<Arc<Splitter>>, Side::Old);
        loop {
            // A promotion or a rollback also applies to requests that wait or are retried.
            let current = self.splitter.load_full();
            if current.as_ref().map(Arc::as_ptr) != splitter.as_ref().map(Arc::as_ptr) {
                side = self.side(current.as_deref(), request.headers(), wanted);
                splitter = current;
            }
            let Some(target) = self.pick(side, wanted, &tried) else {
                if self.sleeper.can_sleep() {
                    problem = self.hold(&mut held, began, problem).await?;
                    tried.clear();
                    continue;
                }
                let is_changing = lock(&self.changed_at).is_some_and(|at| at.elapsed() < hold);
                if !is_changing || began.elapsed() >= hold {
                    return Err(problem);
                }
                tried.clear();
                sleep(HOLD_PAUSE).await;
                continue;
            };
            let pooled = self.connector.timeouts.pooled;
            let idle_max = if spare.is_some() { pooled } else { pooled / 4 };
            let awaited = splitter.as_deref().map(|splitter| Awaited::new(splitter.counters(target.is_canary())));
            let sent = target.send(&self.connector, request, idle_max, owner).await;
            match (awaited.and_then(Awaited::end), &sent) {
                (Some(counters), Ok(answer)) => counters.count(answer.response.status()),
                (Some(counters), Err(Failure::Unsent(..) | Failure::Unanswered(_))) => counters.count_unanswered(),
                _ => {}
            }
            side = side.after_failure();
            request = match sent {
                Ok(answer) => {
                    if held.is_some() {
                        self.sleeper.release();
                    }
                    return Ok(answer);
                }
                Err(Failure::Unsent(request, cause)) => {
                    target.counters.count_unanswered();
                    tried.push(target.mark);
                    problem = Unanswered::Unreachable(cause);
                    *request
                }
                Err(Failure::Upload(status)) => return Err(Unanswered::Upload(status)),
                Err(Failure::Unanswered(cause)) => {
                    target.counters.count_unanswered();
                    spare.take().ok_or(Unanswered::Broken(cause))?
                }
            };
            let patience = if held.is_some() { wake } else { hold };
            if !tried.is_empty() && began.elapsed() >= patience {
                return Err(problem);
            }
        }
    }
}

fn without_body(request: &Request<Upload>) -> Request<Upload> {
    let mut copy = Request::new(Upload::default());
    *copy.method_mut() = request.method().clone();
    *copy.uri_mut() = request.uri().clone();
    *copy.headers_mut() = request.headers().clone();
    copy
}
