//! Renews the node's certificate in time, and follows changes of the cluster's root certificate.

use super::backoff::Backoff;
use super::{Facts, Failure, Life, Purpose, State, Step, text};

/// First and longest pause after a failed renewal, in milliseconds. As in Swarm.
const PAUSES_MS: (u64, u64) = (5_000, 3_600_000);
/// First and longest pause if the certificate has expired or the cluster has a new root certificate, in milliseconds.
const URGENT_PAUSES_MS: (u64, u64) = (5_000, 30_000);
/// Pause after a successful renewal, in milliseconds. The next one may be due immediately, because the manager may not
/// have known the newest root certificate.
const INTERVAL_MS: u64 = 1_000;

/// The renewal of the certificate.
#[derive(Clone, Debug, Default)]
pub struct Renewal {
    backoff: Backoff,
    /// Whether the key of the current certificate was stored without encryption. The node then needs a certificate for
    /// a new key.
    pub(super) is_key_exposed: bool,
    trouble: Option<String>,
}

impl Life {
    /// Returns why the node has no valid certificate, or `None` if it has one. The node keeps requesting a new one.
    pub fn certificate_trouble(&self) -> Option<&str> {
        self.certificate.trouble.as_deref()
    }

    pub(super) fn renew_certificate(&mut self, facts: &Facts) -> Vec<Step> {
        let Some(certificate) = &facts.files.certificate else { return Vec::new() };
        if !certificate.has_expired && self.certificate.trouble.take().is_some() {
            // The node has a new certificate from a `join` or a change of its role.
            self.certificate.backoff = Backoff::default();
        }
        let is_due = certificate.is_due || certificate.lacks_root || self.certificate.is_key_exposed;
        if !is_due || matches!(self.state, State::Removed(_)) {
            return Vec::new();
        }
        if !self.certificate.backoff.is_over(facts.now_ms) {
            self.wake_at(self.certificate.backoff.at_ms);
            return Vec::new();
        }
        self.begin(Purpose::Renew, vec![Step::Renew])
    }

    pub(super) fn renewed(&mut self, result: Result<(), Failure>, facts: &Facts) -> Vec<Step> {
        let Err(why) = result else {
            self.certificate = Renewal::default();
            self.certificate.backoff.at_ms = facts.now_ms + INTERVAL_MS;
            return Vec::new();
        };
        let certificate = facts.files.certificate;
        let has_expired = certificate.is_some_and(|certificate| certificate.has_expired);
        let is_urgent = has_expired || certificate.is_some_and(|certificate| certificate.lacks_root);
        self.certificate.backoff.fail(facts.now_ms, if is_urgent { URGENT_PAUSES_MS } else { PAUSES_MS });
        let why = text(&why);
        self.certificate.trouble = has_expired
            .then(|| format!("this node's certificate has expired, and no manager has issued another one: {why}"));
        vec![Step::Warn(format!("certificate not renewed: {why}"))]
    }
}
