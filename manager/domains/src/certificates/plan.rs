//! Decides the next step for the certificate of one name. Pure.

use std::time::Duration;

use ring::digest::{Context, SHA256};
use rswarm_store::State;
use rswarm_types::TimestampMs;
use rswarm_types::edge::certificate::{Backoff, INTERNAL, Issued, ManagedCertificate, Method, Order};
use rswarm_types::edge::settings::AcmeSpec;
use rswarm_types::edge::table::{EdgeStatus, PortState};
use rswarm_types::sort::SortExt;

use super::{AcmeError, ErrorKind, Offer, Window};
use crate::routes::Source;
use crate::table::edge_nodes;

pub const MINUTE: Duration = Duration::from_secs(60);
pub const HOUR: Duration = MINUTE.saturating_mul(60);
pub const DAY: Duration = HOUR.saturating_mul(24);
pub const WEEK: Duration = DAY.saturating_mul(7);
/// Maximum number of certificates for one name in a week: the limit of Let's Encrypt.
const WEEKLY_MAX: usize = 5;
/// Maximum number of orders within [`ORDERS_PERIOD`]: the limit of Let's Encrypt, which does not count renewals.
pub const ORDERS_MAX: usize = 300;
pub const ORDERS_PERIOD: Duration = HOUR.saturating_mul(3);
/// Certificates with a shorter life come from private authorities, and need more than [`WEEKLY_MAX`] renewals.
const SHORT_LIFE: Duration = DAY.saturating_mul(6);
/// Delays after the first, second, third and each further failure, as Let's Encrypt advises.
const BACKOFF: [Duration; 4] = [MINUTE, MINUTE.saturating_mul(10), MINUTE.saturating_mul(100), DAY];
/// Maximum length of a stored reason, in characters. Let's Encrypt sends a long link to unpause an account.
const REASON_LENGTH_MAX: usize = 2_000;

/// Next step for a name.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum Step {
    /// Nothing to do before this time.
    Wait(TimestampMs),
    /// A failure or a limit prevents an order before this time, for this reason.
    Delayed(TimestampMs, String),
    /// No certificate can be ordered, for this reason.
    Blocked(String),
    SignInternal,
    /// Store a new key and the intent to order.
    Begin,
    /// Create the order at the authority, and store its URL.
    Open,
    /// Ask the authority about the order, and do what it waits for.
    Pursue,
    /// Stop answering the challenge, because no route needs the certificate now.
    Withdraw,
    /// Forget the order, because the cluster uses another authority now.
    Abandon,
    /// Remove the record.
    Forget,
}

/// Facts that are the same for all names.
#[derive(Clone, Debug, Default)]
pub struct Facts {
    pub settings: AcmeSpec,
    /// Hash of the settings and of the secrets that they name.
    pub settings_hash: u64,
    /// Times of the last [`ORDERS_MAX`] orders at the authority, newest first.
    pub order_times: Vec<TimestampMs>,
    /// Why no node can answer on port 80, and on port 443.
    pub http_problem: Option<String>,
    pub https_problem: Option<String>,
}

impl Facts {
    pub fn of(state: &State) -> Self {
        let statuses: Vec<&EdgeStatus> = edge_nodes(state).map(|node| &node.description.edge).collect();
        let problem = |number: u16, port: fn(&EdgeStatus) -> &PortState| {
            let is_taken = |status: &&EdgeStatus| matches!(port(status), PortState::Taken(_));
            match statuses.first().map(|status| port(status)) {
                None => Some("no ready node satisfies --edge-constraint".to_owned()),
                Some(PortState::Taken(holder)) if statuses.iter().all(is_taken) => {
                    Some(format!("{holder} has port {number}"))
                }
                Some(_) => None,
            }
        };
        let settings = state.cluster().map(|cluster| cluster.spec.edge.acme.clone()).unwrap_or_default();
        let records = state.certificates().filter(|record| record.directory == settings.directory());
        let mut order_times: Vec<TimestampMs> = records.flat_map(|record| &record.order_times).copied().collect();
        order_times.order_by(|a, b| b.cmp(a));
        order_times.truncate(ORDERS_MAX);
        Self {
            settings_hash: settings_hash(state, &settings),
            settings,
            order_times,
            http_problem: problem(80, |status| &status.http),
            https_problem: problem(443, |status| &status.https),
        }
    }

    /// Returns the challenges that can work for a name, the preferred one first.
    ///
    /// # Errors
    /// Returns the reason if there is none.
    pub fn methods(&self, name: &str) -> Result<Vec<Method>, String> {
        let has_dns = !self.settings.dns.is_empty();
        if name.starts_with('*') {
            let advice = "a wildcard needs a DNS record as proof: rswarm swarm update --acme-dns SECRET";
            return if has_dns { Ok(vec![Method::Dns01]) } else { Err(advice.into()) };
        }
        let problem = |method: &Method| match method {
            Method::Http01 => self.http_problem.clone(),
            Method::TlsAlpn01 => self.https_problem.clone(),
            Method::Dns01 => (!has_dns).then(|| "--acme-dns is not set".into()),
        };
        let allowed =
            Method::ALL.into_iter().filter(|method| self.settings.challenge.is_none_or(|only| only == *method));
        let (usable, others): (Vec<_>, Vec<_>) = allowed.partition(|method| problem(method).is_none());
        if usable.is_empty() {
            let mut problems: Vec<String> = others.iter().filter_map(problem).collect();
            problems.dedup();
            return Err(format!("cannot prove the name to the authority: {}", problems.join(", ")));
        }
        Ok(usable)
    }

    /// Returns until when the account's limit prevents an order for a name, if `reserved` other orders come first.
    pub fn order_limit(&self, record: &ManagedCertificate, reserved: usize, now: TimestampMs) -> Option<TimestampMs> {
        let oldest = self.order_times.get((ORDERS_MAX - 1).saturating_sub(reserved))?;
        Some(oldest.after(ORDERS_PERIOD)).filter(|until| now < *until && !self.is_renewal(record, now))
    }

    fn is_renewal(&self, record: &ManagedCertificate, now: TimestampMs) -> bool {
        let is_current = |issued: &Issued| issued.authority == self.settings.directory() && now < issued.not_after;
        record.issued.as_ref().is_some_and(is_current)
    }

    /// Returns the record's backoff, unless the authority or the settings that caused it have changed.
    fn backoff<'a>(&self, record: &'a ManagedCertificate) -> Option<&'a Backoff> {
        let backoff = record.backoff.as_ref().filter(|backoff| [0, self.settings_hash].contains(&backoff.settings));
        backoff.filter(|_| ["", self.settings.directory()].contains(&record.directory.as_str()))
    }

    /// Returns the record without what belongs to another authority or to former settings.
    fn adopt(&self, record: &ManagedCertificate) -> ManagedCertificate {
        let directory = self.settings.directory().to_owned();
        let order_times = if record.directory == directory { record.order_times.clone() } else { Vec::new() };
        ManagedCertificate { backoff: self.backoff(record).cloned(), directory, order_times, ..record.clone() }
    }
}

/// Returns a hash that changes with each setting and secret that an order uses. It is never 0.
pub fn settings_hash(state: &State, settings: &AcmeSpec) -> u64 {
    let AcmeSpec { email, directory: _, roots, eab, profile, challenge, dns } = settings;
    let challenge = challenge.map(|method| method.to_string()).unwrap_or_default();
    let texts = [settings.directory(), email, roots, profile, &challenge].map(str::as_bytes);
    let secrets = [eab, dns].map(|name| match name.as_str() {
        "" => &[][..],
        name => crate::secret(state, name).map_or(&[][..], |bytes| bytes),
    });
    let mut hash = Context::new(&SHA256);
    for part in texts.into_iter().chain(secrets) {
        hash.update(&(part.len() as u64).to_be_bytes());
        hash.update(part);
    }
    hash.finish().as_ref().iter().take(8).fold(0, |sum, byte| sum << 8 | u64::from(*byte)).max(1)
}

/// Returns the next step. `source` is `None` if no route needs the name.
pub fn next(record: &ManagedCertificate, source: Option<&Source>, facts: &Facts, now: TimestampMs) -> Step {
    let directory = facts.settings.directory();
    let authority = match source {
        Some(Source::Acme) => directory,
        Some(Source::Internal) => INTERNAL,
        Some(Source::Secret(..)) | None => return unused(record, now),
    };
    let current = record.issued.as_ref().filter(|issued| issued.authority == authority);
    match (&record.order, current) {
        (Some(order), _) if order.directory != authority => Step::Abandon,
        (None, Some(issued)) if now < issued.renew_at => Step::Wait(issued.renew_at),
        _ if authority == INTERNAL => Step::SignInternal,
        _ => order_step(record, facts, now),
    }
}

/// Returns the next step for a name that needs a new certificate from the ACME authority.
fn order_step(record: &ManagedCertificate, facts: &Facts, now: TimestampMs) -> Step {
    if let Some(backoff) = facts.backoff(record).filter(|backoff| now < backoff.retry_at) {
        return Step::Delayed(backoff.retry_at, backoff.reason.clone());
    }
    let order = record.order.as_ref();
    if order.is_none_or(|order| order.proof.is_none())
        && let Err(reason) = facts.methods(&record.name)
    {
        return Step::Blocked(reason);
    }
    if order.is_some_and(|order| !order.url.is_empty()) {
        return Step::Pursue;
    }
    if let Some(until) = weekly_limit(record, facts.settings.directory(), now) {
        return Step::Delayed(until, "the name got five certificates within a week".into());
    }
    if let Some(until) = facts.order_limit(record, 0, now) {
        return Step::Delayed(until, format!("the cluster has ordered {ORDERS_MAX} certificates within three hours"));
    }
    if order.is_some() { Step::Open } else { Step::Begin }
}

/// Returns the next step for a name without a route. Its record stays while it has any value, so that removing and
/// creating a service does not use up the authority's limits.
fn unused(record: &ManagedCertificate, now: TimestampMs) -> Step {
    if record.order.as_ref().is_some_and(|order| order.proof.is_some()) {
        return Step::Withdraw;
    }
    let ends = [
        record.issued.as_ref().filter(|issued| issued.authority != INTERNAL).map(|issued| issued.not_after),
        record.order.as_ref().map(|order| order.started.after(WEEK)),
        record.backoff.as_ref().map(|backoff| backoff.retry_at),
        record.history.last().map(|at| at.after(WEEK)),
        record.order_times.last().map(|at| at.after(ORDERS_PERIOD)),
    ];
    ends.into_iter().flatten().max().filter(|end| now < *end).map_or(Step::Forget, Step::Wait)
}

/// Returns until when the name must not get another certificate from this authority.
fn weekly_limit(record: &ManagedCertificate, directory: &str, now: TimestampMs) -> Option<TimestampMs> {
    let last = record.issued.as_ref().filter(|issued| issued.authority != INTERNAL);
    let is_exempt =
        last.is_some_and(|last| last.authority != directory || last.not_after.since(last.not_before) < SHORT_LIFE);
    let oldest = record.history.iter().rev().nth(WEEKLY_MAX - 1)?;
    Some(oldest.after(WEEK)).filter(|until| now < *until && !is_exempt)
}

/// Chooses one of the offered challenges: the one that has begun, or else the one after the last that failed.
///
/// # Errors
/// Returns the reason if none can work.
pub fn choose<'a>(record: &ManagedCertificate, offers: &'a [Offer], facts: &Facts) -> Result<&'a Offer, String> {
    let methods = facts.methods(&record.name)?;
    let usable: Vec<&Offer> = methods.iter().filter_map(|m| offers.iter().find(|offer| offer.method == *m)).collect();
    let placed = record.order.as_ref().and_then(|order| order.proof.as_ref());
    let begun = usable.iter().find(|offer| placed.map_or(offer.is_processing, |proof| proof.url == offer.url));
    let after_failure = facts
        .backoff(record)
        .and_then(|backoff| usable.iter().find(|offer| Some(offer.method) > backoff.failed_challenge));
    begun.or(after_failure).or(usable.first()).copied().ok_or_else(|| {
        let names: Vec<String> = methods.iter().map(ToString::to_string).collect();
        format!("the authority does not offer the challenge {}", names.join(" or "))
    })
}

/// Returns the record with a changed order.
pub fn with_order(record: &ManagedCertificate, change: impl FnOnce(&mut Order)) -> ManagedCertificate {
    let mut record = record.clone();
    record.order.as_mut().map(change);
    record
}

/// Returns the record after the authority has accepted its order.
pub fn opened(record: &ManagedCertificate, url: String, facts: &Facts, now: TimestampMs) -> ManagedCertificate {
    let mut opened = with_order(&facts.adopt(record), |order| order.url = url);
    opened.order_times.retain(|at| now.since(*at) < ORDERS_PERIOD);
    opened.order_times.extend((!facts.is_renewal(record, now)).then_some(now));
    opened
}

/// Returns the record after a certificate has arrived.
pub fn succeeded(record: &ManagedCertificate, issued: Issued, now: TimestampMs) -> ManagedCertificate {
    let mut history = record.history.clone();
    if issued.authority != INTERNAL {
        if record.issued.as_ref().is_some_and(|last| last.authority != INTERNAL && last.authority != issued.authority) {
            history.clear();
        }
        history.push(now);
    }
    history.drain(..history.len().saturating_sub(WEEKLY_MAX));
    ManagedCertificate { issued: Some(issued), order: None, backoff: None, history, ..record.clone() }
}

/// Returns the record after a failure. The current certificate always stays.
pub fn failed(record: &ManagedCertificate, error: &AcmeError, facts: &Facts, now: TimestampMs) -> ManagedCertificate {
    let mut record = facts.adopt(record);
    let mut backoff = record.backoff.take().unwrap_or_default();
    // An outage or a rate limit says nothing about the name. Waiting for the age of the order doubles the delay.
    let age = record.order.as_ref().map_or(Duration::ZERO, |order| now.since(order.started));
    let (mut delay, settings) = match (error.kind, error.retry_after) {
        (ErrorKind::Transient | ErrorKind::RateLimited, Some(_)) => (MINUTE, 0),
        (ErrorKind::RateLimited, None) => (age.clamp(MINUTE, DAY), 0),
        (ErrorKind::Transient, None) => (age.clamp(MINUTE, HOUR), facts.settings_hash),
        _ => {
            let delay = BACKOFF[(backoff.count as usize).min(BACKOFF.len() - 1)];
            backoff.count = backoff.count.saturating_add(1);
            (delay, facts.settings_hash)
        }
    };
    if let Some(issued) = record.issued.as_ref().filter(|issued| now < issued.not_after) {
        // Leave time for several attempts before a short-lived certificate expires.
        delay = delay.min((issued.not_after.since(now) / 4).max(BACKOFF[1] * 2));
    }
    if matches!(error.kind, ErrorKind::ChallengeFailed | ErrorKind::OrderEnded) {
        let proof = record.order.as_mut().and_then(|order| order.proof.take());
        backoff.failed_challenge = proof.map(|proof| proof.method).or(backoff.failed_challenge);
    }
    let reason = error.reason.chars().map(|c| if c.is_control() { ' ' } else { c }).take(REASON_LENGTH_MAX).collect();
    let retry_at = now.after(delay.max(error.retry_after.unwrap_or_default()));
    let order = record.order.filter(|_| error.kind != ErrorKind::OrderEnded);
    ManagedCertificate { order, backoff: Some(Backoff { reason, retry_at, settings, ..backoff }), ..record }
}

/// Returns when to renew without advice from the authority: with a third of the life left, or half of a life below
/// ten days.
pub fn renewal_time(not_before: TimestampMs, not_after: TimestampMs, now: TimestampMs) -> TimestampMs {
    let life = not_after.since(not_before);
    not_before.after(if life < DAY * 10 { life / 2 } else { life * 2 / 3 }).max(now.after(MINUTE))
}

/// Returns a new time for the renewal if the planned one is outside the authority's window (RFC 9773, section 4.2).
pub fn advised_time(issued: &Issued, (start, end): Window, random: u128) -> Option<TimestampMs> {
    let end = end.min(issued.not_after);
    if end <= start || (start..=end).contains(&issued.renew_at) {
        return None;
    }
    let offset = u64::try_from(random % u128::from(end.0 - start.0)).unwrap_or_default();
    Some(TimestampMs(start.0 + offset))
}
