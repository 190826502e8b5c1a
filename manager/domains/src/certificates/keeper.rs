//! Chooses the names that the leader works on, within the authority's limits.

use std::collections::{BTreeMap, BTreeSet, VecDeque};
use std::sync::{MutexGuard, PoisonError};
use std::time::Duration;

use futures::StreamExt as _;
use futures::stream::FuturesUnordered;
use rswarm_store::State;
use rswarm_types::TimestampMs;
use rswarm_types::edge::certificate::{EdgeChange, ManagedCertificate};
use rswarm_types::sort::CollectExt;
use tokio::sync::Mutex;
use tokio::time::sleep;

use super::advice::Schedule;
use super::plan::{self, Facts, HOUR, MINUTE, Step};
use super::{AcmeError, Authority, Cluster};
use crate::routes::Source;

/// Maximum number of new orders per minute.
const ORDERS_PER_MINUTE: usize = 10;
/// Maximum number of names that are worked on at the same time.
const BUSY_MAX: usize = 32;
/// Shortest time between a failure and the next step for the same name.
pub(super) const PAUSE: Duration = Duration::from_secs(1);

/// Keeps the certificates of all routes valid. Runs until it is dropped, which is safe at any time.
pub async fn keep(cluster: &dyn Cluster, authority: &dyn Authority) {
    let keeper = Keeper { cluster, authority, account_lock: Mutex::new(()), hold: Default::default() };
    let mut running = FuturesUnordered::new();
    let mut busy: BTreeSet<String> = BTreeSet::new();
    let mut begun: VecDeque<TimestampMs> = VecDeque::new();
    let mut schedules: BTreeMap<String, Schedule> = BTreeMap::new();
    loop {
        let ((state, edge), now) = (cluster.view(), cluster.wall());
        let names: BTreeSet<&String> =
            edge.routing.sources.keys().chain(state.certificates().map(|c| &c.name)).collect_tree();
        let facts = if names.is_empty() { Facts::default() } else { Facts::of(&state) };
        begun.retain(|at| now.since(*at) < MINUTE);
        schedules.retain(|name, _| names.contains(name));
        // Timers do not follow changes of the wall clock, so look again after an hour at the latest.
        let mut wake_at = now.after(HOUR);
        for name in names {
            let (record, source) = (record(&state, name), edge.routing.sources.get(name));
            let is_own = matches!(source, Some(Source::Secret(..))) && record.version == 0;
            if is_own || busy.contains(name) || busy.len() >= BUSY_MAX {
                continue;
            }
            let mut advice = None;
            match plan::next(&record, source, &facts, now) {
                Step::Blocked(_) => continue,
                Step::Delayed(until, _) => {
                    wake_at = wake_at.min(until);
                    continue;
                }
                Step::Begin | Step::Open => {
                    // Each busy name may be sending an order that the state does not contain yet.
                    let limit = facts.order_limit(&record, busy.len(), now);
                    let pace = (begun.len() >= ORDERS_PER_MINUTE).then(|| begun[0].after(MINUTE));
                    if let Some(until) = limit.max(pace) {
                        wake_at = wake_at.min(until);
                        continue;
                    }
                    begun.push_back(now);
                }
                Step::Wait(until) => {
                    wake_at = wake_at.min(until);
                    let current = record.issued.as_ref().filter(|issued| {
                        source == Some(&Source::Acme) && issued.authority == facts.settings.directory()
                    });
                    let Some(id) = current.map(|issued| &issued.renewal_id).filter(|id| !id.is_empty()) else {
                        continue;
                    };
                    let known = schedules.get(name).filter(|schedule| schedule.id == *id);
                    if let Some(schedule) = known.filter(|schedule| now < schedule.at) {
                        wake_at = wake_at.min(schedule.at);
                        continue;
                    }
                    advice = Some(known.cloned().unwrap_or_else(|| Schedule::new(id)));
                }
                _ => {}
            }
            busy.insert(name.clone());
            running.push(keeper.work(name.clone(), advice));
        }
        drop((state, edge));
        tokio::select! {
            biased;
            Some((name, schedule)) = running.next() => {
                busy.remove(&name);
                schedules.extend(schedule.map(|schedule| (name, schedule)));
            }
            () = cluster.changed() => {}
            () = sleep(wake_at.since(now)) => {}
        }
    }
}

pub(super) struct Keeper<'a> {
    pub cluster: &'a dyn Cluster,
    pub authority: &'a dyn Authority,
    /// Lets one name at a time change the account or create the root.
    pub account_lock: Mutex<()>,
    hold: std::sync::Mutex<Option<Hold>>,
}

/// A delay that an authority has set for all names. Each name that meets it stores it as its own backoff.
struct Hold {
    directory: String,
    until: TimestampMs,
    error: AcmeError,
}

/// Reason for which a step did not finish.
pub(super) enum Stop {
    /// The state refused a change or did not confirm it. The next round starts from what the state contains.
    NotStored(String),
    Failed(AcmeError),
}

impl<T: Into<AcmeError>> From<T> for Stop {
    fn from(error: T) -> Self {
        Self::Failed(error.into())
    }
}

impl Stop {
    /// Logs a step that the keeper will retry.
    pub fn log(&self, domain: &str, step: &str) {
        match self {
            Self::NotStored(error) => tracing::warn!(domain, step, error, "cannot store a certificate's progress"),
            Self::Failed(error) => tracing::warn!(domain, step, reason = error.reason, "certificate step failed"),
        }
    }
}

impl Keeper<'_> {
    /// Works on a name until it has to wait, or only asks for renewal information. Returns the name, and when to ask
    /// again.
    async fn work(&self, name: String, advice: Option<Schedule>) -> (String, Option<Schedule>) {
        if let Some(schedule) = advice {
            let next = self.follow_advice(&name, schedule).await;
            return (name, Some(next));
        }
        if let Err(stop) = self.advance(&name).await {
            stop.log(&name, "order");
            sleep(PAUSE).await;
        }
        (name, None)
    }

    /// Remembers an error's delay if it applies to all names.
    pub fn note_hold(&self, directory: &str, error: &AcmeError) {
        if let Some(delay) = error.retry_after.filter(|_| error.is_for_all) {
            let (directory, until) = (directory.to_owned(), self.cluster.wall().after(delay));
            *self.hold() = Some(Hold { directory, until, error: AcmeError { is_for_all: false, ..error.clone() } });
        }
    }

    /// Repeats the authority's error while it wants no requests.
    pub fn check_hold(&self, directory: &str) -> Result<(), AcmeError> {
        let now = self.cluster.wall();
        match self.hold().as_ref().filter(|hold| hold.directory == directory && now < hold.until) {
            Some(hold) => Err(AcmeError { retry_after: Some(hold.until.since(now)), ..hold.error.clone() }),
            None => Ok(()),
        }
    }

    pub fn end_hold(&self) {
        *self.hold() = None;
    }

    fn hold(&self) -> MutexGuard<'_, Option<Hold>> {
        self.hold.lock().unwrap_or_else(PoisonError::into_inner)
    }

    pub async fn put(&self, record: ManagedCertificate) -> Result<(), Stop> {
        self.store(EdgeChange::SetCertificate(Box::new(record))).await
    }

    pub async fn store(&self, change: EdgeChange) -> Result<(), Stop> {
        self.cluster.store(change).await.map_err(Stop::NotStored)
    }
}

pub(super) fn record(state: &State, name: &str) -> ManagedCertificate {
    let new = || ManagedCertificate { name: name.to_owned(), ..ManagedCertificate::default() };
    state.certificate(name).map_or_else(new, |record| record.as_ref().clone())
}
