//! Alerts: messages to a webhook when a finding of `doctor` begins or ends. `control/cluster/alerts.rs` runs these parts.

mod message;
mod pace;
mod watch;
mod webhook;

use rswarm_store::State;
use rswarm_types::finding::Code;

pub use message::Message;
pub use pace::{Retries, delivered, is_allowed};
use rswarm_review::diagnose::{Check, Finding};
pub use watch::{Look, Watch};
pub use webhook::{Failure, Webhook};

/// Says where alerts go; empty if they are turned off.
pub fn summary(state: &State) -> String {
    let secret = state.cluster().map(|cluster| &cluster.spec.notify.secret).filter(|name| !name.is_empty());
    let when = if state.are_alerts_held() { ", as soon as a backup target is resumed" } else { "" };
    secret.map(|name| format!("to the webhook in secret {name}{when}")).unwrap_or_default()
}

/// Reports that alerts cannot be delivered.
pub fn trouble(state: &State) -> Option<Finding> {
    let spec = Some(&state.cluster()?.spec.notify).filter(|spec| !spec.secret.is_empty())?;
    let last_error = || state.alerts().map(|record| record.error.clone()).filter(|error| !error.is_empty());
    let why = Webhook::of(state, spec).err().or_else(last_error)?;
    Some(Finding {
        code: Code::NotifyFailed,
        check: Check::Managers,
        object: "alerts".into(),
        is_fault: false,
        nodes: Vec::new(),
        problem: format!("alerts are not delivered: {why}"),
        advice: format!(
            "to change the URL: rswarm secret update {} FILE; to try it: rswarm swarm update --notify-test",
            spec.secret
        ),
    })
}
