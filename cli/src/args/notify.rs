//! Arguments of `swarm update` for alerts.

use clap::Args;

#[derive(Args, Debug, Default, PartialEq, Eq)]
pub struct NotifySettings {
    /// Secret with the URL of a webhook that gets a message when a problem begins or ends; "" turns alerts off
    #[arg(long, value_name = "SECRET")]
    pub notify: Option<String>,
    /// Time that a problem must last, or be gone, before a message says so, 1s to 1h [default: 1m]
    #[arg(long, value_name = "DURATION")]
    pub notify_after: Option<String>,
    /// Format of the messages; auto chooses it by the webhook's host [default: auto]
    #[arg(long, value_name = "FORMAT", value_parser = ["auto", "json", "slack", "discord", "ntfy"])]
    pub notify_format: Option<String>,
    /// Codes of doctor's findings that cause no message; replaces the list, and "" clears it
    #[arg(long, value_name = "CODE", value_delimiter = ',')]
    pub notify_ignore: Vec<String>,
}
