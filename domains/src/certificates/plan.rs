//! Decides the next step for the certificate of one name. Pure.

use std::time::Duration;

use rswarm_store::State;
use rswarm_types::TimestampMs;
use rswarm_types::edge::certificate::{INTERNAL, Issued, ManagedCertificate, Method, Order, Proof, Setback};
use rswarm_types::edge::settings::AcmeSpec;
use rswarm_types::edge::table::{EdgeStatus, PortState};

use super::{Offer, Trouble, TroubleKind};
use crate::routes::Source;
use crate::table::edge_nodes;

pub const MINUTE: Duration = Duration::from_secs(60);
pub const DAY: Duration = MINUTE.saturating_mul(24 * 60);
const WEEK: Duration = DAY.saturating_mul(7);
/// Maximum number of certificates for one name in a week: the limit of Let's Encrypt.
const WEEKLY_MAX: usize = 5;
/// Certificates with a shorter life come from private authorities, and need more than [`WEEKLY_MAX`] renewals.
const SHORT_LIFE: Duration = DAY.saturating_mul(6);
/// Delays after the first, second, third and each further failure, as Let's Encrypt advises.
const BACKOFF: [Duration; 4] = [MINUTE, MINUTE.saturating_mul(10), MINUTE.saturating_mul(100), DAY];
/// Maximum length of a stored reason, in characters. A part of it comes from the authority.
const REASON_LENGTH_MAX: usize = 600;

/// Next step for a name.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum Step {
    /// Nothing to do before this time.
    Wait(TimestampMs),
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
        Self {
            settings: state.cluster().map(|cluster| cluster.spec.edge.acme.clone()).unwrap_or_default(),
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
    let retry_at = record.setback.as_ref().map(|setback| setback.retry_at).filter(|at| now < *at);
    match (&record.order, current) {
        (Some(order), _) if order.directory != authority => Step::Abandon,
        (None, Some(issued)) if now < issued.renew_at => Step::Wait(issued.renew_at),
        _ if authority == INTERNAL => Step::SignInternal,
        _ if let Some(at) = retry_at => Step::Wait(at),
        (Some(order), _) if order.url.is_empty() => Step::Open,
        (Some(_), _) => Step::Pursue,
        (None, _) => match (facts.methods(&record.name), weekly_limit(record, current, now)) {
            (Err(reason), _) => Step::Blocked(reason),
            (Ok(_), Some(until)) => Step::Wait(until),
            (Ok(_), None) => Step::Begin,
        },
    }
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
        record.setback.as_ref().map(|setback| setback.retry_at),
        record.history.last().map(|at| at.after(WEEK)),
    ];
    ends.into_iter().flatten().max().filter(|end| now < *end).map_or(Step::Forget, Step::Wait)
}

/// Returns until when the name must not get another certificate.
pub fn weekly_limit(record: &ManagedCertificate, current: Option<&Issued>, now: TimestampMs) -> Option<TimestampMs> {
    let is_short = current.is_some_and(|issued| issued.not_after.since(issued.not_before) < SHORT_LIFE);
    let oldest = record.history.iter().rev().nth(WEEKLY_MAX - 1)?;
    Some(oldest.after(WEEK)).filter(|until| now < *until && !is_short)
}

/// Chooses one of the offered challenges. Each failure moves on to the next method.
///
/// # Errors
/// Returns the reason if none can work.
pub fn choose(record: &ManagedCertificate, offers: &[Offer], facts: &Facts, now: TimestampMs) -> Result<Proof, String> {
    let methods = facts.methods(&record.name)?;
    let usable: Vec<&Offer> = methods.iter().filter_map(|m| offers.iter().find(|offer| offer.method == *m)).collect();
    let placed = record.order.as_ref().and_then(|order| order.proof.as_ref());
    if let Some(proof) = placed.filter(|proof| usable.iter().any(|offer| offer.url == proof.url)) {
        return Ok(proof.clone());
    }
    let failures = record.setback.as_ref().map_or(0, |setback| setback.count) as usize;
    let Some(offer) = usable.get(failures % usable.len().max(1)) else {
        let names: Vec<String> = methods.iter().map(ToString::to_string).collect();
        return Err(format!("the authority does not offer the challenge {}", names.join(" or ")));
    };
    let Offer { method, url, token, key_authorization } = (*offer).clone();
    Ok(Proof { method, url, token, key_authorization, placed: now })
}

/// Returns the record with a changed order.
pub fn with_order(record: &ManagedCertificate, change: impl FnOnce(&mut Order)) -> ManagedCertificate {
    let mut record = record.clone();
    record.order.as_mut().map(change);
    record
}

/// Returns the record after a certificate has arrived.
pub fn succeeded(record: &ManagedCertificate, issued: Issued, now: TimestampMs) -> ManagedCertificate {
    let mut history = record.history.clone();
    history.extend((issued.authority != INTERNAL).then_some(now));
    history.drain(..history.len().saturating_sub(WEEKLY_MAX));
    ManagedCertificate { issued: Some(issued), order: None, setback: None, history, ..record.clone() }
}

/// Returns the record after a failure. The current certificate always stays.
pub fn failed(record: &ManagedCertificate, trouble: &Trouble, now: TimestampMs) -> ManagedCertificate {
    let count = record.setback.as_ref().map_or(0, |setback| setback.count);
    let mut delay = BACKOFF[(count as usize).min(BACKOFF.len() - 1)];
    if let Some(issued) = record.issued.as_ref().filter(|issued| now < issued.not_after) {
        // Leave time for several attempts before a short-lived certificate expires.
        delay = delay.min((issued.not_after.since(now) / 4).max(BACKOFF[1] * 2));
    }
    let plain = trouble.reason.chars().map(|c| if c.is_control() { ' ' } else { c });
    let setback = Setback {
        count: count.saturating_add(1),
        reason: plain.take(REASON_LENGTH_MAX).collect(),
        retry_at: now.after(delay.max(trouble.retry_after.min(WEEK))),
    };
    let continues = matches!(trouble.kind, TroubleKind::Passing | TroubleKind::Refused);
    ManagedCertificate { order: record.order.clone().filter(|_| continues), setback: Some(setback), ..record.clone() }
}

/// Returns when to renew without advice from the authority: with a third of the life left, or half of a life below
/// ten days.
pub fn renewal_time(not_before: TimestampMs, not_after: TimestampMs, now: TimestampMs) -> TimestampMs {
    let life = not_after.since(not_before);
    not_before.after(if life < DAY * 10 { life / 2 } else { life * 2 / 3 }).max(now.after(MINUTE))
}

/// Returns a new time for the renewal if the planned one is outside the authority's window (RFC 9773, section 4.2).
pub fn advised_time(issued: &Issued, (start, end): (TimestampMs, TimestampMs), random: u128) -> Option<TimestampMs> {
    let end = end.min(issued.not_after);
    if end <= start || (start..=end).contains(&issued.renew_at) {
        return None;
    }
    let offset = u64::try_from(random % u128::from(end.0 - start.0)).unwrap_or_default();
    Some(TimestampMs(start.0 + offset))
}
