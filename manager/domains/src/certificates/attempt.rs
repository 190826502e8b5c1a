//! Carries out the steps that `plan` decides for one name, until the name has to wait.

use std::time::Duration;

use rswarm_types::edge::certificate::{Account, EdgeChange, ManagedCertificate, Method, Order, Proof};
use rswarm_types::{TimestampMs, backoff};
use tokio::time::{Instant, sleep};

use super::account::{access, root};
use super::keeper::{Keeper, PAUSE, Stop, record};
use super::plan::{self, Facts, MINUTE, Step};
use super::{Access, AcmeError, ErrorKind, Offer, Progress, RetryAfter};
use crate::pki;
use crate::routes::Source;

/// Number of immediate retries after a transient error. The delay starts with [`PAUSE`] and doubles.
const RETRIES: u32 = 3;
/// Maximum sum of the delays that an authority can ask for in a row before the name counts as failed.
const RETRY_WITHIN: Duration = Duration::from_secs(90);
/// First and longest time between two questions about an order, unless the authority asks for more.
const POLL: (Duration, Duration) = (Duration::from_millis(200), Duration::from_secs(10));
/// Time after which an order that the authority is still working on counts as a failure. It continues later.
const FINISH_WITHIN: Duration = MINUTE.saturating_mul(10);
/// Time for which an open challenge may show an error. The error may be old, or the authority may check again.
const ERROR_GRACE: Duration = Duration::from_secs(10);
/// Maximum time to wait for nodes that do not confirm a challenge.
const CONFIRM_WITHIN: Duration = Duration::from_secs(30);

/// Progress of the work on one name that need not survive the leader.
struct Attempt {
    /// When the attempt began, or sent its challenge.
    started: Instant,
    poll: Duration,
    /// Number of retries since the last step that worked, and the sum of their delays.
    retries: (u32, Duration),
    /// The authority cannot know the order, because this attempt has stored the intent and has not sent it yet.
    is_unsent: bool,
    /// The answer whose DNS record has reached all name servers.
    recorded: Option<Proof>,
    /// The answer that the authority was asked to check. Boulder's challenges do not show this.
    sent: Option<Proof>,
    /// The account of the last request.
    account: Account,
    /// An attempt replaces the account and the order only once each, so that no authority can cause a loop.
    has_replaced_account: bool,
    has_replaced_order: bool,
}

impl Attempt {
    fn new() -> Self {
        Self {
            started: Instant::now(),
            poll: POLL.0,
            retries: Default::default(),
            is_unsent: false,
            recorded: None,
            sent: None,
            account: Account::default(),
            has_replaced_account: false,
            has_replaced_order: false,
        }
    }

    /// Returns the delay before an immediate retry; `None` = the error is stored and shown instead.
    fn retry_delay(&self, error: &AcmeError) -> Option<Duration> {
        let (count, waited) = self.retries;
        let delay = PAUSE * 2_u32.saturating_pow(count);
        match (error.kind, error.retry_after) {
            (ErrorKind::Transient | ErrorKind::RateLimited, Some(asked)) => {
                Some(delay.max(asked)).filter(|delay| waited + *delay <= RETRY_WITHIN)
            }
            (ErrorKind::Transient, None) => (count < RETRIES).then_some(delay),
            _ => None,
        }
    }
}

impl Keeper<'_> {
    pub(super) async fn advance(&self, name: &str) -> Result<(), Stop> {
        let (mut attempt, mut is_first) = (Attempt::new(), true);
        loop {
            let (state, edge) = self.cluster.view();
            let (record, facts) = (record(&state, name), Facts::of(&state));
            let step = plan::next(&record, edge.routing.sources.get(name), &facts, self.cluster.wall());
            drop((state, edge));
            // Only the first step may start an order, because the caller limits their rate.
            if matches!(step, Step::Wait(_) | Step::Delayed(..) | Step::Blocked(_)) || step == Step::Begin && !is_first
            {
                return Ok(());
            }
            // `edge retry` clears the time, and tries at once whatever the authority has said.
            if is_first && record.backoff.as_ref().is_some_and(|backoff| backoff.retry_at == TimestampMs(0)) {
                self.end_hold();
            }
            is_first = false;
            match self.take(&step, &record, &facts, &mut attempt).await {
                Ok(()) if step == Step::Forget => return Ok(()),
                Ok(()) => attempt.retries = Default::default(),
                // The internal authority has no backoff, so storing each failure would fill the log.
                Err(Stop::Failed(error)) if step != Step::SignInternal => {
                    self.recover(error, &record, &facts, &mut attempt).await?;
                }
                Err(stop) => return Err(stop),
            }
        }
    }

    /// Prepares an immediate retry, or else stores the error and returns it.
    async fn recover(
        &self,
        error: AcmeError,
        record: &ManagedCertificate,
        facts: &Facts,
        attempt: &mut Attempt,
    ) -> Result<(), Stop> {
        self.note_hold(facts.settings.directory(), &error);
        let is_dead = matches!(error.kind, ErrorKind::AccountUnknown | ErrorKind::AccountClosed);
        if is_dead && !std::mem::replace(&mut attempt.has_replaced_account, true) {
            return self.replace_account(&attempt.account, &error).await;
        }
        if let Some(delay) = attempt.retry_delay(&error) {
            attempt.retries = (attempt.retries.0 + 1, attempt.retries.1 + delay);
            self.wait(delay, record, facts).await;
            return Ok(());
        }
        let failed = plan::failed(record, &error, facts, self.cluster.wall());
        let is_withdrawn = proof(&failed).is_none();
        // If the state refuses the change, only the log has the reason.
        if let Err(stop) = self.put(failed).await {
            Stop::Failed(error).log(&record.name, "order");
            return Err(stop);
        }
        if is_withdrawn {
            self.remove_record(record).await;
        }
        Err(Stop::Failed(error))
    }

    async fn take(
        &self,
        step: &Step,
        record: &ManagedCertificate,
        facts: &Facts,
        attempt: &mut Attempt,
    ) -> Result<(), Stop> {
        let (name, directory, now) = (&record.name, facts.settings.directory(), self.cluster.wall());
        match step {
            Step::Wait(_) | Step::Delayed(..) | Step::Blocked(_) => Ok(()),
            Step::SignInternal => {
                let root = {
                    let _turn = self.account_lock.lock().await;
                    root(self.cluster).await.map_err(Stop::NotStored)?
                };
                self.put(plan::succeeded(record, pki::sign_internal(&root, name, now)?, now)).await
            }
            Step::Begin => {
                tracing::info!(domain = name, directory, "ordering a certificate");
                let order =
                    Order { directory: directory.into(), started: now, key: pki::new_key()?, ..Order::default() };
                attempt.is_unsent = true;
                self.put(ManagedCertificate { order: Some(order), ..record.clone() }).await
            }
            Step::Open => {
                let access = self.registered(directory, &mut attempt.account).await?;
                let known = match std::mem::take(&mut attempt.is_unsent) {
                    true => None,
                    false => self.authority.find_order(&access, name).await?,
                };
                let current = record.issued.as_ref().filter(|issued| issued.authority == directory);
                let url = match known {
                    Some(url) => url,
                    None => self.authority.open_order(&access, name, current.map_or("", |c| &c.renewal_id)).await?,
                };
                self.put(plan::opened(record, url, facts, self.cluster.wall())).await
            }
            Step::Pursue => self.pursue(record, facts, attempt).await,
            Step::Withdraw => self.set_proof(record, None).await,
            Step::Abandon => {
                self.remove_record(record).await;
                self.put(ManagedCertificate { order: None, backoff: None, ..record.clone() }).await
            }
            Step::Forget => {
                self.store(EdgeChange::RemoveCertificate { name: name.clone(), version: record.version }).await
            }
        }
    }

    async fn pursue(&self, record: &ManagedCertificate, facts: &Facts, attempt: &mut Attempt) -> Result<(), Stop> {
        let (Some(order), name) = (&record.order, &record.name) else { return Ok(()) };
        let access = self.registered(&order.directory, &mut attempt.account).await?;
        let ended = |reason: String| AcmeError::new(ErrorKind::OrderEnded, reason);
        let (progress, mut asked) = self.authority.progress(&access, &order.url).await?;
        let mut late = AcmeError::new(ErrorKind::Transient, "the authority has not finished the order yet");
        let mut limit = FINISH_WITHIN;
        match progress {
            Progress::Unproven(_) if facts.methods(name).is_err() => return self.set_proof(record, None).await,
            Progress::Unproven(offers) => {
                let offer = plan::choose(record, &offers, facts)?;
                let is_for_offer = |p: &&Proof| p.url == offer.url && p.key_authorization == offer.key_authorization;
                let Some(proof) = proof(record).filter(is_for_offer) else {
                    let Offer { method, url, token, key_authorization, .. } = offer.clone();
                    let placed = self.cluster.wall();
                    return self.set_proof(record, Some(Proof { method, url, token, key_authorization, placed })).await;
                };
                if attempt.sent.as_ref() != Some(proof) {
                    if !self.place(&access, record, proof, facts, attempt).await? {
                        return Ok(());
                    }
                    if !offer.is_processing {
                        asked = self.authority.validate(&access, &proof.url).await?;
                    }
                    (attempt.sent, attempt.started) = (Some(proof.clone()), Instant::now());
                } else if let Some(reason) = &offer.error {
                    // The answer stays in place while the authority retries by itself.
                    let kind = if offer.is_processing { ErrorKind::Refused } else { ErrorKind::ChallengeFailed };
                    (late, limit) = (AcmeError::new(kind, reason), ERROR_GRACE);
                } else if asked.is_none() {
                    let reason = format!("the authority has not checked the challenge {} in 10 minutes", proof.method);
                    late = AcmeError::new(ErrorKind::ChallengeFailed, reason);
                }
            }
            Progress::Busy => {}
            Progress::Ready(url) => {
                asked = self.authority.finalize(&access, &url, &pki::request(name, &order.key)?).await?;
            }
            Progress::Valid(chain) => {
                let now = self.cluster.wall();
                let issued = pki::issued(&order.directory, chain, order.key.clone(), now).map_err(ended)?;
                self.remove_record(record).await;
                self.put(plan::succeeded(record, issued, now)).await?;
                tracing::info!(domain = name, "certificate issued");
                return Ok(());
            }
            Progress::Invalid(reason) => return Err(ended(reason).into()),
            Progress::Gone if std::mem::replace(&mut attempt.has_replaced_order, true) => {
                return Err(ended("the authority no longer knows the order".into()).into());
            }
            // The order has expired during a delay, or belongs to a former account. The name is not at fault.
            Progress::Gone => {
                self.remove_record(record).await;
                return self.put(plan::with_order(record, |order| (order.url, order.proof) = Default::default())).await;
            }
        }
        let delay = next_poll(attempt, asked);
        if attempt.started.elapsed() + delay > limit {
            return Err(AcmeError { retry_after: asked, ..late }.into());
        }
        self.wait(delay, record, facts).await;
        Ok(())
    }

    /// Waits until the authority can find the answer. Returns `false` if the answer is no longer the right one.
    async fn place(
        &self,
        access: &Access,
        record: &ManagedCertificate,
        proof: &Proof,
        facts: &Facts,
        attempt: &mut Attempt,
    ) -> Result<bool, Stop> {
        if proof.method == Method::Dns01 && attempt.recorded.as_ref() != Some(proof) {
            let set = self.authority.set_record(access, &record.name, &proof.key_authorization, true).await;
            // The authority is not at fault, and another challenge may work.
            let spread = set.map_err(|error| match attempt.retry_delay(&error) {
                Some(_) => error,
                None => AcmeError { kind: ErrorKind::ChallengeFailed, ..error },
            })?;
            if !self.wait(spread, record, facts).await {
                return Ok(false);
            }
            attempt.recorded = Some(proof.clone());
        }
        let started = Instant::now();
        loop {
            let (state, edge) = self.cluster.view();
            let is_placed = proof.method == Method::Dns01 || edge.lagging(&state).is_empty();
            if is_placed || started.elapsed() > CONFIRM_WITHIN {
                let is_usable = Facts::of(&state).methods(&record.name).is_ok_and(|all| all.contains(&proof.method));
                return Ok(is_usable && self.is_current(record, facts));
            }
            sleep(POLL.0).await;
        }
    }

    /// Sleeps, but returns `false` early if the record, its route or the settings change.
    async fn wait(&self, delay: Duration, record: &ManagedCertificate, facts: &Facts) -> bool {
        let end = Instant::now() + delay;
        while Instant::now() < end {
            sleep(end.saturating_duration_since(Instant::now()).min(PAUSE)).await;
            if !self.is_current(record, facts) {
                return false;
            }
        }
        true
    }

    fn is_current(&self, record: &ManagedCertificate, facts: &Facts) -> bool {
        let (state, edge) = self.cluster.view();
        let hash = state.cluster().map(|cluster| plan::settings_hash(&state, &cluster.spec.edge.acme));
        edge.routing.sources.get(&record.name) == Some(&Source::Acme)
            && state.certificate(&record.name).is_some_and(|now| now.version == record.version)
            && hash == Some(facts.settings_hash)
    }

    async fn set_proof(&self, record: &ManagedCertificate, proof: Option<Proof>) -> Result<(), Stop> {
        self.remove_record(record).await;
        self.put(plan::with_order(record, |order| order.proof = proof)).await
    }

    /// Removes the DNS record of the order's challenge, if it has one. A record that stays does no harm.
    async fn remove_record(&self, record: &ManagedCertificate) {
        let Some(proof) = proof(record).filter(|proof| proof.method == Method::Dns01) else { return };
        let Ok(access) = access(&self.cluster.view().0) else { return };
        if let Err(error) = self.authority.set_record(&access, &record.name, &proof.key_authorization, false).await {
            tracing::warn!(domain = record.name, reason = error.reason, "cannot remove the DNS record of a challenge");
        }
    }
}

/// Returns the time until the next question about the order.
fn next_poll(attempt: &mut Attempt, asked: RetryAfter) -> Duration {
    let delay = attempt.poll.max(asked.unwrap_or_default());
    attempt.poll = backoff::next(attempt.poll, POLL.1);
    delay
}

fn proof(record: &ManagedCertificate) -> Option<&Proof> {
    record.order.as_ref()?.proof.as_ref()
}
