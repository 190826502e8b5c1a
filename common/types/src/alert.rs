//! The cluster's settings for alerts, and the record of the problems that it has reported.

use std::fmt;
use std::str::FromStr;
use std::time::Duration;

use crate::limits::ALERT_AFTER_MS;
use crate::parse::ParseError;
use crate::units::TimestampMs;

/// The default means that the cluster sends no alerts.
#[derive(Clone, Debug, Default, PartialEq, Eq, Hash)]
pub struct NotifySpec {
    /// `--notify`: the name of the secret that contains the webhook's URL; empty = no alerts.
    pub secret: String,
    /// `--notify-format`.
    pub format: NotifyFormat,
    /// `--notify-after`; `None` = [`ALERT_AFTER_MS`].
    pub after: Option<Duration>,
    /// `--notify-ignore`: codes of the findings that cause no alert.
    pub ignored: Vec<String>,
}

impl NotifySpec {
    /// Returns how long a problem must last, or be gone, before a message says so.
    #[must_use]
    pub fn delay(&self) -> Duration {
        self.after.unwrap_or(Duration::from_millis(ALERT_AFTER_MS))
    }
}

/// The kind of request that a webhook expects.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Hash)]
pub enum NotifyFormat {
    /// The host in the URL decides.
    #[default]
    Auto,
    Json,
    Slack,
    Discord,
    Ntfy,
}

impl NotifyFormat {
    pub const ALL: [Self; 5] = [Self::Auto, Self::Json, Self::Slack, Self::Discord, Self::Ntfy];

    #[must_use]
    pub fn name(self) -> &'static str {
        match self {
            Self::Auto => "auto",
            Self::Json => "json",
            Self::Slack => "slack",
            Self::Discord => "discord",
            Self::Ntfy => "ntfy",
        }
    }
}

impl fmt::Display for NotifyFormat {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.pad(self.name())
    }
}

impl FromStr for NotifyFormat {
    type Err = ParseError;

    fn from_str(text: &str) -> Result<Self, ParseError> {
        let found = Self::ALL.into_iter().find(|format| format.name() == text);
        found.ok_or_else(|| ParseError::new(text, "unknown format", Self::ALL.map(Self::name).join(", ")))
    }
}

/// The problems that have lasted long enough for a message. The record is replicated, so that a new leader neither
/// repeats a message nor loses one.
#[derive(Clone, Debug, Default, PartialEq, Eq, Hash)]
pub struct Alerts {
    /// Log index of the last change; 0 = there is no record yet.
    pub version: u64,
    /// Faults come first. A problem stays until its end has been sent.
    pub alerts: Vec<Alert>,
    /// Wall time at which the earlier messages no longer count against the rate limit.
    pub rested_at: TimestampMs,
    /// Why the waiting message was not delivered; empty = no attempt has failed.
    pub error: String,
    /// Wall time at which the webhook accepted the last message; 0 = there was none.
    pub delivered_at: TimestampMs,
}

/// A finding of `rswarm doctor` over time.
#[derive(Clone, Debug, Default, PartialEq, Eq, Hash)]
pub struct Alert {
    pub code: String,
    /// The affected object, for example `service web`; empty = the nodes.
    pub object: String,
    pub nodes: Vec<String>,
    /// Whether the problem is a fault and not a warning.
    pub is_fault: bool,
    pub problem: String,
    pub advice: String,
    /// Only an examination of the nodes shows whether the problem still exists.
    pub is_measured: bool,
    /// Wall times.
    pub began_at: TimestampMs,
    pub ended_at: Option<TimestampMs>,
    /// The webhook has accepted the message about the beginning.
    pub is_sent: bool,
}

impl Alert {
    /// Returns a text that stays the same while the numbers and causes in the problem's description change.
    #[must_use]
    pub fn id(&self) -> String {
        match self.object.as_str() {
            "" => format!("{}/{}", self.code, self.nodes.join(",")),
            object => format!("{}/{object}", self.code),
        }
    }

    /// Returns whether the next message must contain this alert.
    #[must_use]
    pub fn is_waiting(&self) -> bool {
        !self.is_sent || self.ended_at.is_some()
    }
}
