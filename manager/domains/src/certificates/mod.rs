//! Obtains and renews the certificates of the edge.
//!
//! Each step is stored in the replicated state before the next one starts, so a new leader continues the same order.
//! `plan` decides what comes next, `keeper` chooses the names to work on, and `attempt` does the steps for one name.

mod account;
mod advice;
mod attempt;
mod keeper;
pub(crate) mod plan;

use std::sync::Arc;
use std::time::Duration;

use rswarm_store::State;
use rswarm_types::TimestampMs;
use rswarm_types::edge::certificate::{Account, EdgeChange, Method};
use rswarm_types::edge::settings::AcmeSpec;
use rswarm_types::edge::table::Confidential;

use crate::Edge;

pub use account::root;
pub use keeper::keep;

/// Time that the authority wants to pass before the next request; `None` = it does not say.
pub type RetryAfter = Option<Duration>;
/// Start and end of the period in which the authority wants a certificate to be renewed.
pub type Window = (TimestampMs, TimestampMs);

/// The replicated state, as a manager or the simulator provides it.
#[async_trait::async_trait]
pub trait Cluster: Send + Sync {
    /// Returns this manager's current state, and what follows from it for the edge.
    fn view(&self) -> (State, Arc<Edge>);
    /// Waits until the view may differ from that at the previous call. Must be cancel-safe.
    async fn changed(&self);
    /// Commits a change. After an error, the change may or may not be in the log.
    async fn store(&self, change: EdgeChange) -> Result<(), String>;
    fn wall(&self) -> TimestampMs;
    fn random(&self) -> u128;
}

/// An ACME authority and the DNS server of the domains, or the simulator's replacement.
///
/// A [`RetryAfter`] in a result says when to ask about the same order or certificate again.
#[async_trait::async_trait]
pub trait Authority: Send + Sync {
    /// Creates the account for a key or finds it, sets its contact address, and returns its URL.
    async fn register(&self, access: &Access) -> Result<String, AcmeError>;
    /// Returns the URL of an unfinished order for the name, if the authority lists the account's orders.
    async fn find_order(&self, access: &Access, name: &str) -> Result<Option<String>, AcmeError>;
    /// Creates an order and returns its URL. `replaces` identifies the current certificate; empty = none.
    async fn open_order(&self, access: &Access, name: &str, replaces: &str) -> Result<String, AcmeError>;
    async fn progress(&self, access: &Access, order: &str) -> Result<(Progress, RetryAfter), AcmeError>;
    /// Tells the authority that the answer to a challenge is in place.
    async fn validate(&self, access: &Access, challenge: &str) -> Result<RetryAfter, AcmeError>;
    /// Requests the certificate of an order that is ready.
    async fn finalize(&self, access: &Access, url: &str, request: &[u8]) -> Result<RetryAfter, AcmeError>;
    /// Returns a certificate's renewal window, if the authority offers this (RFC 9773).
    async fn renewal_window(&self, access: &Access, id: &str) -> Result<(Option<Window>, RetryAfter), AcmeError>;
    /// Adds or removes the TXT record for a challenge. Returns how long the change needs to reach all name servers.
    async fn set_record(&self, access: &Access, name: &str, answer: &str, is_set: bool) -> Result<Duration, AcmeError>;
}

/// Settings and credentials for the authority.
#[derive(Clone, Debug, Default)]
pub struct Access {
    pub settings: AcmeSpec,
    pub account: Account,
    /// Contents of the secrets that the settings name; empty = none.
    pub eab: Confidential,
    pub dns: Confidential,
}

/// State of an order at the authority.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum Progress {
    /// None of these challenges has succeeded yet.
    Unproven(Vec<Offer>),
    /// The authority is finishing the authorization or creating the certificate.
    Busy,
    /// The authority waits for the certificate request at this URL.
    Ready(String),
    /// The certificates as DER.
    Valid(Vec<Arc<[u8]>>),
    /// The order has failed or expired, for this reason.
    Invalid(String),
    /// The authority no longer shows the order to this account.
    Gone,
}

/// Challenge that the authority offers.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct Offer {
    pub method: Method,
    pub url: String,
    pub token: String,
    pub key_authorization: String,
    /// The authority says that it is checking the answer. Boulder never says so.
    pub is_processing: bool,
    /// Why the last check has failed, although the challenge is still open (RFC 8555, section 8.2).
    pub error: Option<String>,
}

/// Failure of a step.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct AcmeError {
    pub kind: ErrorKind,
    pub reason: String,
    pub retry_after: RetryAfter,
    /// `retry_after` also applies to the requests for all other names.
    pub is_for_all: bool,
}

/// Effect of a failure on the order.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum ErrorKind {
    /// The step may have worked, or may work in a moment. The order continues.
    Transient,
    /// The authority accepts the step only later. The order continues.
    RateLimited,
    /// The step will not work soon. The order continues later, because its certificate may already exist.
    Refused,
    /// The challenge does not work. The order continues later with the next one.
    ChallengeFailed,
    /// The order cannot lead to a certificate.
    OrderEnded,
    /// The authority no longer knows the account.
    AccountUnknown,
    /// The account is deactivated or revoked, so its key is useless (RFC 8555, section 7.3.6).
    AccountClosed,
}

impl AcmeError {
    pub fn new(kind: ErrorKind, reason: impl Into<String>) -> Self {
        Self { kind, reason: reason.into(), retry_after: None, is_for_all: false }
    }
}

impl From<String> for AcmeError {
    fn from(reason: String) -> Self {
        Self::new(ErrorKind::Refused, reason)
    }
}

/// Checks the secrets that the settings name.
///
/// # Errors
/// Returns the flag of the setting and its problem.
pub fn check_settings(state: &State, settings: &AcmeSpec) -> Result<(), (&'static str, String)> {
    let named = |name: &str, why: String| format!("secret \"{name}\": {why}");
    if !settings.eab.is_empty() {
        let read = |text: &Arc<[u8]>| crate::acme::binding(text).map(drop).map_err(|why| named(&settings.eab, why));
        crate::secret(state, &settings.eab).and_then(read).map_err(|why| ("acme-eab", why))?;
    }
    if !settings.dns.is_empty() {
        let read =
            |text: &Arc<[u8]>| crate::dns::Provider::parse(text).map(drop).map_err(|why| named(&settings.dns, why));
        crate::secret(state, &settings.dns).and_then(read).map_err(|why| ("acme-dns", why))?;
    }
    Ok(())
}

#[cfg(test)]
mod tests;
