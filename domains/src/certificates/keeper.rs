//! Carries out the steps that `plan` decides, on the leader.

use std::collections::{BTreeMap, BTreeSet, VecDeque};
use std::time::Duration;

use futures::StreamExt as _;
use futures::stream::FuturesUnordered;
use rswarm_store::State;
use rswarm_types::TimestampMs;
use rswarm_types::cluster::RootCa;
use rswarm_types::edge::certificate::{Account, EdgeChange, EdgeKeys, ManagedCertificate, Method, Order, Proof};
use rswarm_types::edge::table::Confidential;
use tokio::sync::Mutex;
use tokio::time::{Instant, sleep};

use super::plan::{self, DAY, Facts, MINUTE, Step};
use super::{Access, Authority, Cluster, Progress, Trouble, TroubleKind};
use crate::pki;
use crate::routes::Source;

/// Maximum number of new orders per minute.
const ORDERS_PER_MINUTE: usize = 10;
/// Maximum number of names that are worked on at the same time.
const BUSY_MAX: usize = 32;
/// Number of immediate retries after a failure that may pass. The delay starts with [`PAUSE`] and doubles.
const RETRIES: u32 = 3;
const PAUSE: Duration = Duration::from_secs(1);
/// First and longest time between two questions about an order.
const POLL: (Duration, Duration) = (Duration::from_millis(200), Duration::from_secs(10));
/// Time after which an order that the authority is still working on counts as a failure. It continues later.
const PATIENCE: Duration = MINUTE.saturating_mul(10);
/// Maximum time to wait for nodes that do not confirm a challenge.
const CONFIRM_WITHIN: Duration = Duration::from_secs(30);
/// Time between two requests for renewal information.
const ADVICE_PERIOD: Duration = DAY.checked_div(2).expect("the divisor is not zero");

/// Keeps the certificates of all routes valid. Runs until it is dropped, which is safe at any time.
pub async fn keep(cluster: &dyn Cluster, authority: &dyn Authority) {
    let keeper = Keeper { cluster, authority, account_lock: Mutex::new(()) };
    let mut running = FuturesUnordered::new();
    let mut busy: BTreeSet<String> = BTreeSet::new();
    let mut begun: VecDeque<TimestampMs> = VecDeque::new();
    // Time of the next request for renewal information, by certificate.
    let mut advice_at: BTreeMap<String, TimestampMs> = BTreeMap::new();
    loop {
        let ((state, edge), now) = (cluster.view(), cluster.wall());
        let names: BTreeSet<&String> =
            edge.routing.sources.keys().chain(state.certificates().map(|c| &c.name)).collect();
        let facts = if names.is_empty() { Facts::default() } else { Facts::of(&state) };
        begun.retain(|at| now.since(*at) < MINUTE);
        advice_at.retain(|_, at| now < *at);
        // Timers do not follow changes of the wall clock, so look again after an hour at the latest.
        let mut wake_at = now.after(MINUTE * 60);
        for name in names {
            let (record, source) = (record(&state, name), edge.routing.sources.get(name));
            let is_own = matches!(source, Some(Source::Secret(..))) && record.version == 0;
            if is_own || busy.contains(name) || busy.len() >= BUSY_MAX {
                continue;
            }
            let mut asks_advice = false;
            match plan::next(&record, source, &facts, now) {
                Step::Blocked(_) => continue,
                Step::Begin if begun.len() >= ORDERS_PER_MINUTE => {
                    wake_at = wake_at.min(begun[0].after(MINUTE));
                    continue;
                }
                Step::Begin => begun.push_back(now),
                Step::Wait(until) => {
                    wake_at = wake_at.min(until);
                    let current = record.issued.as_ref().filter(|issued| {
                        source.is_some() && issued.authority == facts.settings.directory() && now < issued.renew_at
                    });
                    match current.map(|issued| &issued.renewal_id).filter(|id| !id.is_empty()) {
                        Some(id) if !advice_at.contains_key(id) => {
                            advice_at.insert(id.clone(), now.after(ADVICE_PERIOD))
                        }
                        _ => continue,
                    };
                    asks_advice = true;
                }
                _ => {}
            }
            busy.insert(name.clone());
            running.push(keeper.work(name.clone(), asks_advice));
        }
        drop((state, edge));
        tokio::select! {
            biased;
            Some(name) = running.next() => drop(busy.remove(&name)),
            () = cluster.changed() => {}
            () = sleep(wake_at.since(now)) => {}
        }
    }
}

/// Returns the root of the internal authority, and creates it at the first use.
///
/// # Errors
/// Returns the reason if the root cannot be stored.
pub async fn root(cluster: &dyn Cluster) -> Result<RootCa, String> {
    let (state, _) = cluster.view();
    let known = keys(&state);
    if let Some(root) = known.root {
        return Ok(root);
    }
    let root = pki::new_root(state.cluster().ok_or("there is no cluster yet")?.id, cluster.wall())?;
    let stored = cluster.store(EdgeChange::SetKeys(Box::new(EdgeKeys { root: Some(root.clone()), ..known }))).await;
    stored.map(|()| root).or_else(|error| keys(&cluster.view().0).root.ok_or(error))
}

struct Keeper<'a> {
    cluster: &'a dyn Cluster,
    authority: &'a dyn Authority,
    /// Lets one name at a time create the account or the root.
    account_lock: Mutex<()>,
}

/// Reason for which a step did not finish.
enum Stop {
    /// The state refused a change or did not confirm it. The next round starts from what the state contains.
    NotStored(String),
    Failed(Trouble),
}

impl<T: Into<Trouble>> From<T> for Stop {
    fn from(trouble: T) -> Self {
        Self::Failed(trouble.into())
    }
}

/// Progress of the work on one name that need not survive the leader.
struct Attempt {
    started: Instant,
    poll: Duration,
    /// The authority cannot know the order, because this attempt has stored the intent and has not sent it yet.
    is_unsent: bool,
}

impl Keeper<'_> {
    /// Works on a name until it has to wait, and returns the name.
    async fn work(&self, name: String, asks_advice: bool) -> String {
        let done = if asks_advice { self.ask_advice(&name).await } else { self.advance(&name).await };
        match done {
            Ok(()) => return name,
            Err(Stop::NotStored(error)) => {
                tracing::warn!(domain = name, error, "cannot store a certificate's progress")
            }
            Err(Stop::Failed(Trouble { reason, .. })) => {
                tracing::warn!(domain = name, reason, "certificate step failed")
            }
        }
        sleep(PAUSE).await;
        name
    }

    async fn advance(&self, name: &str) -> Result<(), Stop> {
        let mut attempt = Attempt { started: Instant::now(), poll: POLL.0, is_unsent: false };
        let (mut retries, mut may_begin) = (0, true);
        loop {
            let (state, edge) = self.cluster.view();
            let (record, facts) = (record(&state, name), Facts::of(&state));
            let step = plan::next(&record, edge.routing.sources.get(name), &facts, self.cluster.wall());
            drop((state, edge));
            // Only the first step may start an order, because the caller limits their rate.
            if matches!(step, Step::Wait(_) | Step::Blocked(_)) || step == Step::Begin && !may_begin {
                return Ok(());
            }
            may_begin = false;
            match self.take(&step, &record, &facts, &mut attempt).await {
                Ok(()) if step == Step::Forget => return Ok(()),
                Ok(()) => {}
                Err(Stop::Failed(trouble)) if trouble.kind == TroubleKind::Passing && retries < RETRIES => {
                    sleep(PAUSE * 2_u32.pow(retries)).await;
                    retries += 1;
                }
                // The internal authority has no backoff, so storing each failure would fill the log.
                Err(Stop::Failed(trouble)) if step != Step::SignInternal => {
                    self.note_failure(&record, &trouble).await?;
                    return Err(Stop::Failed(trouble));
                }
                Err(stop) => return Err(stop),
            }
        }
    }

    async fn take(
        &self,
        step: &Step,
        record: &ManagedCertificate,
        facts: &Facts,
        attempt: &mut Attempt,
    ) -> Result<(), Stop> {
        let (name, now) = (&record.name, self.cluster.wall());
        match step {
            Step::Wait(_) | Step::Blocked(_) => Ok(()),
            Step::SignInternal => {
                let root = {
                    let _turn = self.account_lock.lock().await;
                    root(self.cluster).await.map_err(Stop::NotStored)?
                };
                self.put(plan::succeeded(record, pki::sign_internal(&root, name, now)?, now)).await
            }
            Step::Begin => {
                let (directory, key) = (facts.settings.directory().to_owned(), pki::new_key()?);
                tracing::info!(domain = name, directory, "ordering a certificate");
                let order = Order { directory, started: now, key, ..Order::default() };
                attempt.is_unsent = true;
                self.put(ManagedCertificate { order: Some(order), ..record.clone() }).await
            }
            Step::Open => {
                let access = self.registered().await?;
                let known = match std::mem::take(&mut attempt.is_unsent) {
                    true => None,
                    false => self.authority.find_order(&access, name).await?,
                };
                let current = record.issued.as_ref().filter(|issued| issued.authority == access.account.directory);
                let url = match known {
                    Some(url) => url,
                    None => self.authority.open_order(&access, name, current.map_or("", |c| &c.renewal_id)).await?,
                };
                self.put(plan::with_order(record, |order| order.url = url)).await
            }
            Step::Pursue => self.pursue(record, facts, attempt).await,
            Step::Withdraw => {
                self.remove_record(record).await;
                self.put(plan::with_order(record, |order| order.proof = None)).await
            }
            Step::Abandon => {
                self.remove_record(record).await;
                self.put(ManagedCertificate { order: None, setback: None, ..record.clone() }).await
            }
            Step::Forget => {
                self.store(EdgeChange::RemoveCertificate { name: name.clone(), version: record.version }).await
            }
        }
    }

    async fn pursue(&self, record: &ManagedCertificate, facts: &Facts, attempt: &mut Attempt) -> Result<(), Stop> {
        let (Some(order), name) = (&record.order, &record.name) else { return Ok(()) };
        let access = self.registered().await?;
        let ended = |reason: String| Trouble::new(TroubleKind::OrderEnded, reason);
        match self.authority.progress(&access, &order.url).await? {
            Progress::Unproven(offers) => {
                let proof = plan::choose(record, &offers, facts, self.cluster.wall())?;
                if order.proof.as_ref() != Some(&proof) {
                    self.remove_record(record).await;
                    return self.put(plan::with_order(record, |order| order.proof = Some(proof))).await;
                }
                if self.place(&access, record, &proof).await? {
                    self.authority.validate(&access, &proof.url).await?;
                    attempt.started = Instant::now();
                }
            }
            Progress::Busy if attempt.started.elapsed() > PATIENCE => {
                return Err("the authority has not finished the order after 10 minutes".to_owned().into());
            }
            Progress::Busy => {}
            Progress::Ready(url) => self.authority.finalize(&access, &url, &pki::request(name, &order.key)?).await?,
            Progress::Valid(chain) => {
                let now = self.cluster.wall();
                let issued = pki::issued(&order.directory, chain, order.key.clone(), now).map_err(ended)?;
                self.remove_record(record).await;
                self.put(plan::succeeded(record, issued, now)).await?;
                tracing::info!(domain = name, "certificate issued");
                return Ok(());
            }
            Progress::Invalid(reason) => return Err(ended(reason).into()),
        }
        sleep(attempt.poll).await;
        attempt.poll = (attempt.poll * 2).min(POLL.1);
        Ok(())
    }

    /// Waits until the authority can find the answer. Returns `false` if the answer is no longer the right one.
    async fn place(&self, access: &Access, record: &ManagedCertificate, proof: &Proof) -> Result<bool, Stop> {
        if proof.method == Method::Dns01 {
            sleep(self.authority.set_record(access, &record.name, &proof.key_authorization, true).await?).await;
        }
        let started = Instant::now();
        loop {
            let (state, edge) = self.cluster.view();
            let is_placed = proof.method == Method::Dns01 || edge.lagging(&state).is_empty();
            if is_placed || started.elapsed() > CONFIRM_WITHIN {
                let is_wanted = edge.routing.sources.get(&record.name) == Some(&Source::Acme);
                let is_current = state.certificate(&record.name).is_some_and(|now| now.version == record.version);
                let is_usable = Facts::of(&state).methods(&record.name).is_ok_and(|all| all.contains(&proof.method));
                return Ok(is_wanted && is_current && is_usable);
            }
            sleep(POLL.0).await;
        }
    }

    /// Removes the DNS record of the order's challenge, if it has one. A record that stays does no harm.
    async fn remove_record(&self, record: &ManagedCertificate) {
        let proof = record.order.as_ref().and_then(|order| order.proof.as_ref());
        let Some(proof) = proof.filter(|proof| proof.method == Method::Dns01) else { return };
        let Ok(access) = access(&self.cluster.view().0) else { return };
        if let Err(trouble) = self.authority.set_record(&access, &record.name, &proof.key_authorization, false).await {
            tracing::warn!(
                domain = record.name,
                reason = trouble.reason,
                "cannot remove the DNS record of a challenge"
            );
        }
    }

    async fn note_failure(&self, record: &ManagedCertificate, trouble: &Trouble) -> Result<(), Stop> {
        let failed = plan::failed(record, trouble, self.cluster.wall());
        if failed.order.is_none() {
            self.remove_record(record).await;
        }
        if trouble.kind == TroubleKind::AccountGone {
            let _turn = self.account_lock.lock().await;
            let (state, _) = self.cluster.view();
            self.put_account(&state, Account { url: String::new(), ..access(&state)?.account }).await?;
        }
        self.put(failed).await
    }

    async fn ask_advice(&self, name: &str) -> Result<(), Stop> {
        let (state, _) = self.cluster.view();
        let (mut record, access) = (record(&state, name), access(&state)?);
        drop(state);
        let Some(issued) = &mut record.issued else { return Ok(()) };
        let window = self.authority.renewal_window(&access, &issued.renewal_id).await?;
        let Some(at) = window.and_then(|window| plan::advised_time(issued, window, self.cluster.random())) else {
            return Ok(());
        };
        // An authority that always advises an immediate renewal must not cause a loop.
        let earliest = record.history.last().map_or(at, |last| last.after(MINUTE * 60).min(issued.renew_at));
        issued.renew_at = at.max(earliest);
        self.put(record).await
    }

    /// Returns the access to the authority, with a registered account. Its key is stored first, so that a new leader
    /// finds the same account.
    async fn registered(&self) -> Result<Access, Stop> {
        let _turn = self.account_lock.lock().await;
        let (mut state, _) = self.cluster.view();
        let mut known = access(&state)?;
        if known.account.key.0.is_empty() {
            self.put_account(&state, Account { key: pki::new_key()?, ..known.account }).await?;
            state = self.cluster.view().0;
            known = access(&state)?;
            if known.account.key.0.is_empty() {
                return Err(Stop::NotStored("this manager's state does not contain the account's key yet".into()));
            }
        }
        if known.account.url.is_empty() || known.account.email != known.settings.email {
            known.account.url = self.authority.register(&known).await?;
            known.account.email.clone_from(&known.settings.email);
            self.put_account(&state, known.account.clone()).await?;
        }
        Ok(known)
    }

    async fn put_account(&self, state: &State, account: Account) -> Result<(), Stop> {
        let mut keys = keys(state);
        keys.accounts.retain(|other| other.directory != account.directory);
        keys.accounts.push(account);
        self.store(EdgeChange::SetKeys(Box::new(keys))).await
    }

    async fn put(&self, record: ManagedCertificate) -> Result<(), Stop> {
        self.store(EdgeChange::SetCertificate(Box::new(record))).await
    }

    async fn store(&self, change: EdgeChange) -> Result<(), Stop> {
        self.cluster.store(change).await.map_err(Stop::NotStored)
    }
}

fn record(state: &State, name: &str) -> ManagedCertificate {
    let new = || ManagedCertificate { name: name.to_owned(), ..ManagedCertificate::default() };
    state.certificate(name).map_or_else(new, |record| record.as_ref().clone())
}

fn keys(state: &State) -> EdgeKeys {
    state.edge_keys().map(|keys| keys.as_ref().clone()).unwrap_or_default()
}

/// Returns the access to the current authority. The account has no key if the cluster has never used the authority.
fn access(state: &State) -> Result<Access, String> {
    let settings = state.cluster().map(|cluster| cluster.spec.edge.acme.clone()).unwrap_or_default();
    let secret = |name: &str| match name {
        "" => Ok(Confidential::default()),
        name => crate::secret(state, name).cloned().map(Confidential),
    };
    let directory = settings.directory().to_owned();
    let known = keys(state).accounts.into_iter().find(|account| account.directory == directory);
    let account = known.unwrap_or(Account { directory, ..Account::default() });
    Ok(Access { eab: secret(&settings.eab)?, dns: secret(&settings.dns)?, account, settings })
}
