//! Simulated network between the hosts. Messages can be delayed or lost, and links can be cut in one or both
//! directions.

use std::collections::{BTreeMap, BTreeSet};
use std::net::{IpAddr, Ipv4Addr, SocketAddr};
use std::sync::{Arc, Mutex, MutexGuard, OnceLock, PoisonError};
use std::time::Duration;

use rswarm_manager::cluster::recover::announce;
use rswarm_types::NodeId;
use rswarm_types::limits::CONTROL_PORT;
use tokio::sync::watch;
use tokio_util::sync::CancellationToken;
use tokio_util::task::TaskTracker;

use super::dice::Dice;
use super::manager::Serving;
use super::trace::{Event, Trace};

/// Number of a host, starting with 0.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub struct HostId(pub u8);

impl HostId {
    pub fn ip(self) -> IpAddr {
        Ipv4Addr::new(192, 0, 2, self.0 + 1).into()
    }

    pub fn address(self) -> SocketAddr {
        (self.ip(), CONTROL_PORT).into()
    }

    /// Returns the host with this address.
    pub fn at(address: SocketAddr) -> Option<Self> {
        match address.ip() {
            IpAddr::V4(ip) if ip.octets()[..3] == [192, 0, 2] => ip.octets()[3].checked_sub(1).map(Self),
            _ => None,
        }
    }
}

/// How a process ended.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Death {
    /// The process was killed, and its kernel closed the connections.
    Killed,
    /// The host lost power, and the connections stay open on the other side.
    Power,
}

/// Process of a host's daemon.
pub struct Process {
    pub host: HostId,
    /// Cancelled when the process dies. After that, it can neither send nor receive anything.
    pub dead: CancellationToken,
    death: OnceLock<Death>,
    serving: Mutex<Option<Arc<Serving>>>,
}

impl Process {
    pub fn new(host: HostId) -> Arc<Self> {
        Arc::new(Self { host, dead: CancellationToken::new(), death: OnceLock::new(), serving: Mutex::default() })
    }

    pub fn die(&self, death: Death) {
        // Ignore all deaths after the first one.
        let _ = self.death.set(death);
        self.dead.cancel();
    }

    pub fn is_dead(&self) -> bool {
        self.dead.is_cancelled()
    }

    pub fn death(&self) -> Option<Death> {
        self.death.get().copied()
    }

    /// Returns the manager in this daemon.
    pub fn serving(&self) -> Option<Arc<Serving>> {
        self.serving.lock().unwrap_or_else(PoisonError::into_inner).clone()
    }

    pub fn serve(&self, serving: Option<Arc<Serving>>) {
        *self.serving.lock().unwrap_or_else(PoisonError::into_inner) = serving;
    }
}

/// Quality of the network.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Weather {
    pub loss_percent: u64,
    pub slow_percent: u64,
    /// Maximum delay of a slow message, in milliseconds.
    pub slow_ms: u64,
}

impl Weather {
    pub const FINE: Self = Self { loss_percent: 0, slow_percent: 2, slow_ms: 10 };
}

#[derive(Clone)]
pub struct Network {
    inner: Arc<Inner>,
}

struct Inner {
    has_long_logs: bool,
    dice: Dice,
    trace: Trace,
    weather: Mutex<Weather>,
    /// Cut links, as (sender, receiver).
    cuts: Mutex<BTreeSet<(HostId, HostId)>>,
    changed: watch::Sender<u64>,
    processes: Mutex<BTreeMap<HostId, Arc<Process>>>,
    tasks: TaskTracker,
}

fn lock<T>(mutex: &Mutex<T>) -> MutexGuard<'_, T> {
    mutex.lock().unwrap_or_else(PoisonError::into_inner)
}

/// Reason why a call failed.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum CallError {
    Refused,
    Timeout,
}

impl Network {
    pub fn new(dice: Dice, trace: Trace) -> Self {
        let inner = Inner {
            has_long_logs: dice.chance(50),
            dice,
            trace,
            weather: Mutex::new(Weather::FINE),
            cuts: Mutex::default(),
            changed: watch::Sender::new(0),
            processes: Mutex::default(),
            tasks: TaskTracker::new(),
        };
        Self { inner: Arc::new(inner) }
    }

    pub fn trace(&self) -> &Trace {
        &self.inner.trace
    }

    /// Returns whether the managers in this run keep long logs.
    pub fn has_long_logs(&self) -> bool {
        self.inner.has_long_logs
    }

    /// Returns the tasks of all connections.
    pub fn tasks(&self) -> &TaskTracker {
        &self.inner.tasks
    }

    pub fn set_weather(&self, weather: Weather) {
        *lock(&self.inner.weather) = weather;
    }

    /// Drops all messages from `from` to `to`.
    pub fn cut(&self, from: HostId, to: HostId) {
        if lock(&self.inner.cuts).insert((from, to)) {
            self.inner.trace.count(Event::LinkCut);
        }
    }

    pub fn mend(&self, from: HostId, to: HostId) {
        lock(&self.inner.cuts).remove(&(from, to));
        self.inner.changed.send_modify(|count| *count += 1);
    }

    pub fn mend_all(&self) {
        lock(&self.inner.cuts).clear();
        self.inner.changed.send_modify(|count| *count += 1);
    }

    pub fn is_cut(&self, from: HostId, to: HostId) -> bool {
        lock(&self.inner.cuts).contains(&(from, to))
    }

    /// Returns whether a host has power and can be reached, directly or through another host.
    pub fn is_heard_of(&self, by: HostId, host: HostId) -> bool {
        let processes = lock(&self.inner.processes).clone();
        let has_power = |host: &HostId| processes.get(host).is_some_and(|p| p.death() != Some(Death::Power));
        let talk = |a: HostId, b: HostId| a == b || (!self.is_cut(a, b) && !self.is_cut(b, a));
        let helps = |helper: &HostId| has_power(helper) && talk(by, *helper) && talk(*helper, host);
        has_power(&host) && processes.keys().any(helps)
    }

    /// Returns the managers that their leader announces to this host.
    pub fn announced_to(&self, host: HostId) -> Vec<SocketAddr> {
        let processes = lock(&self.inner.processes).clone();
        let heard = processes.into_values().filter(|p| !p.is_dead() && p.host != host && !self.is_cut(p.host, host));
        let leaders = heard.filter_map(|process| process.serving()).filter(|serving| serving.core.consensus.leads());
        leaders.flat_map(|serving| announce::managers(&serving.core.consensus.local())).collect()
    }

    /// Returns a receiver that changes whenever a link is restored.
    pub fn mended(&self) -> watch::Receiver<u64> {
        self.inner.changed.subscribe()
    }

    /// Registers the current daemon of a host.
    pub fn register(&self, process: Arc<Process>) {
        lock(&self.inner.processes).insert(process.host, process);
    }

    pub fn process(&self, host: HostId) -> Option<Arc<Process>> {
        lock(&self.inner.processes).get(&host).filter(|p| !p.is_dead()).cloned()
    }

    /// Returns the delay for a message, or `None` if it is lost.
    pub fn delay(&self, from: HostId, to: HostId) -> Option<Duration> {
        if from == to {
            return Some(Duration::ZERO);
        }
        let weather = *lock(&self.inner.weather);
        let dice = &self.inner.dice;
        if dice.chance(weather.loss_percent) {
            self.inner.trace.count(Event::MessageLost);
            return None;
        }
        Some(if dice.chance(weather.slow_percent) { dice.millis(1, weather.slow_ms) } else { dice.millis(1, 4) })
    }

    /// Sends a datagram. Returns whether it arrives.
    pub async fn travel(&self, from: HostId, to: HostId) -> bool {
        let Some(delay) = self.delay(from, to) else { return false };
        if !delay.is_zero() {
            tokio::time::sleep(delay).await;
        }
        let arrives = !self.is_cut(from, to);
        if !arrives {
            self.inner.trace.count(Event::MessageLost);
        }
        arrives
    }

    /// Calls a manager and returns its answer. A lost message leads to a timeout.
    pub async fn call<T, F>(
        &self,
        from: &Process,
        to: SocketAddr,
        limit: Duration,
        work: impl FnOnce(Arc<Serving>) -> F,
    ) -> Result<T, CallError>
    where
        F: Future<Output = T>,
    {
        let lost = std::future::pending::<()>;
        let Some(host) = HostId::at(to) else { return Err(CallError::Refused) };
        let exchange = async {
            if from.is_dead() || !self.travel(from.host, host).await {
                lost().await;
            }
            let process = self.process(host);
            let answer = match process.as_ref().and_then(|p| Some((p, p.serving()?))) {
                Some((process, serving)) => tokio::select! {
                    biased;
                    () = process.dead.cancelled() => None,
                    answer = work(serving) => Some(answer),
                },
                // If the daemon is not running, the host refuses the connection. A host without power does not answer
                // at all.
                None if self.has_power(host) => None,
                None => {
                    lost().await;
                    None
                }
            };
            if !self.travel(host, from.host).await || from.is_dead() {
                lost().await;
            }
            answer.ok_or(CallError::Refused)
        };
        tokio::time::timeout(limit, exchange).await.unwrap_or(Err(CallError::Timeout))
    }

    /// Closes the connections of a dead daemon, which the managers on other hosts notice.
    pub fn hang_up(&self, from: HostId, node: NodeId) {
        let processes = lock(&self.inner.processes).clone();
        for other in processes.into_values().filter(|process| process.host != from && !process.is_dead()) {
            let network = self.clone();
            self.inner.tasks.spawn(async move {
                if !network.travel(from, other.host).await {
                    return;
                }
                if let Some(serving) = other.serving() {
                    other.dead.clone().run_until_cancelled(serving.core.hung_up(node)).await;
                }
            });
        }
    }

    fn has_power(&self, host: HostId) -> bool {
        lock(&self.inner.processes).get(&host).is_none_or(|p| p.death() != Some(Death::Power))
    }
}
