//! Obtains and renews the certificates of the edge.
//!
//! Each step is stored in the replicated state before the next one starts, so a new leader continues the same order.
//! `plan` decides what comes next, and `keeper` does it.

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

pub use keeper::{keep, root};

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
#[async_trait::async_trait]
pub trait Authority: Send + Sync {
    /// Creates the account for a key or finds it, sets its contact address, and returns its URL.
    async fn register(&self, access: &Access) -> Result<String, Trouble>;
    /// Returns the URL of an unfinished order for the name, if the authority lists the account's orders.
    async fn find_order(&self, access: &Access, name: &str) -> Result<Option<String>, Trouble>;
    /// Creates an order and returns its URL. `replaces` identifies the current certificate; empty = none.
    async fn open_order(&self, access: &Access, name: &str, replaces: &str) -> Result<String, Trouble>;
    async fn progress(&self, access: &Access, order: &str) -> Result<Progress, Trouble>;
    /// Tells the authority that the answer to a challenge is in place.
    async fn validate(&self, access: &Access, challenge: &str) -> Result<(), Trouble>;
    /// Requests the certificate of an order that is ready.
    async fn finalize(&self, access: &Access, url: &str, request: &[u8]) -> Result<(), Trouble>;
    /// Returns the period in which the authority wants a certificate to be renewed, if it offers this (RFC 9773).
    async fn renewal_window(&self, access: &Access, id: &str) -> Result<Option<(TimestampMs, TimestampMs)>, Trouble>;
    /// Adds or removes the TXT record for a challenge. Returns how long the change needs to reach all name servers.
    async fn set_record(&self, access: &Access, name: &str, answer: &str, is_set: bool) -> Result<Duration, Trouble>;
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
    /// The authority waits for the answer to one of these challenges.
    Unproven(Vec<Offer>),
    /// The authority is checking the answer or creating the certificate.
    Busy,
    /// The authority waits for the certificate request at this URL.
    Ready(String),
    /// The certificates as DER.
    Valid(Vec<Arc<[u8]>>),
    /// The order has failed or expired, for this reason.
    Invalid(String),
}

/// Challenge that the authority offers.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Offer {
    pub method: Method,
    pub url: String,
    pub token: String,
    pub key_authorization: String,
}

/// Failure of a step.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Trouble {
    pub kind: TroubleKind,
    pub reason: String,
    /// Time that the authority wants to pass before the next attempt.
    pub retry_after: Duration,
}

/// Effect of a failure on the order.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum TroubleKind {
    /// The step may have worked, or may work in a moment. The order continues.
    Passing,
    /// The step will not work soon. The order continues later, because its certificate may already exist.
    Refused,
    /// The order cannot lead to a certificate.
    OrderEnded,
    /// The authority no longer knows the account.
    AccountGone,
}

impl Trouble {
    pub fn new(kind: TroubleKind, reason: impl Into<String>) -> Self {
        Self { kind, reason: reason.into(), retry_after: Duration::ZERO }
    }
}

impl From<String> for Trouble {
    fn from(reason: String) -> Self {
        Self::new(TroubleKind::Refused, reason)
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
