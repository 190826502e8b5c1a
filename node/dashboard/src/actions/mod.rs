//! Actions: what users can change from a page.
//!
//! One function for each group, `plan`, describes an action in a [`Dialog`] and returns the future that performs it. A
//! preview drops that future, and a run awaits it, so both use the same code.

mod access;
mod alert;
mod dialog;
mod doctor;
mod domain;
mod host;
mod network;
mod node;
mod payload;
mod service;
mod stack;
mod volume;

use futures::future::BoxFuture;
use serde::{Deserialize, Serialize};
use serde_json::{Map, Value};
use tokio::time::{Instant, timeout_at};
use tonic::Status;

use crate::Context;
use crate::calls::explain;
use crate::feed::too_slow;
use crate::limits::CALL_TIMEOUT;
pub use dialog::{Change, Dialog, Effect};

/// Performs an action. `plan` itself must change nothing.
pub type Run = BoxFuture<'static, Result<Done, Status>>;

/// The result of an action.
#[derive(Debug, Default, Serialize)]
pub struct Done {
    pub message: String,
    pub warnings: Vec<String>,
    /// The page to open next.
    pub href: Option<String>,
    /// A new token, which the dialog shows once.
    pub secret: Option<String>,
}

impl Done {
    pub fn new(message: impl Into<String>) -> Self {
        Self { message: message.into(), ..Self::default() }
    }

    pub fn with_warnings(self, warnings: Vec<String>) -> Self {
        Self { warnings, ..self }
    }

    pub fn then_open(self, href: impl Into<String>) -> Self {
        Self { href: Some(href.into()), ..self }
    }
}

#[derive(Deserialize)]
pub(crate) struct Request {
    /// `GROUP.VERB`.
    action: String,
    #[serde(default)]
    object: String,
    #[serde(default)]
    values: Map<String, Value>,
    /// The basis of the preview that the user has confirmed.
    #[serde(default)]
    basis: String,
}

#[derive(Serialize)]
pub(crate) struct Outcome {
    dialog: Dialog,
    done: Option<Done>,
    error: Option<String>,
}

/// Describes an action, and performs it if `runs` is set.
pub(crate) async fn perform(context: &Context, request: Request, runs: bool) -> Outcome {
    let deadline = Instant::now() + CALL_TIMEOUT;
    let mut dialog = Dialog::new(request.object, request.values);
    let planned = timeout_at(deadline, plan(context, &request.action, &mut dialog)).await;
    let planned = planned.unwrap_or_else(|_| Err(too_slow()));
    let outcome = conclude(dialog, planned, runs.then_some(request.basis), deadline).await;
    if runs {
        context.feed.expire(None);
    }
    outcome
}

async fn conclude(
    dialog: Dialog,
    planned: Result<Run, Status>,
    confirmed: Option<String>,
    deadline: Instant,
) -> Outcome {
    let mut outcome = Outcome { dialog, done: None, error: None };
    match (planned, confirmed) {
        (Err(status), _) => outcome.dialog.refusal = Some(explain(&status)),
        (Ok(_), None) => {}
        (Ok(_), Some(basis)) if basis != outcome.dialog.basis => {
            outcome.error = Some("the cluster has changed since the preview; check it, and confirm again".into());
        }
        (Ok(run), Some(_)) => match timeout_at(deadline, run).await {
            Ok(Ok(done)) => outcome.done = Some(done),
            Ok(Err(status)) => outcome.error = Some(explain(&status)),
            Err(_) => outcome.error = Some("the daemon did not answer in time; the change may have been made".into()),
        },
    }
    outcome
}

async fn plan(context: &Context, action: &str, dialog: &mut Dialog) -> Result<Run, Status> {
    match action.split_once('.').unwrap_or_default() {
        ("access", verb) => access::plan(context, verb, dialog).await,
        ("alert", verb) => alert::plan(context, verb, dialog).await,
        ("doctor", verb) => doctor::plan(context, verb, dialog).await,
        ("domain", verb) => domain::plan(context, verb, dialog).await,
        ("host", verb) => host::plan(context, verb, dialog),
        ("network", verb) => network::plan(context, verb, dialog).await,
        ("node", verb) => node::plan(context, verb, dialog).await,
        ("payload", verb) => payload::plan(context, verb, dialog).await,
        ("service", verb) => service::plan(context, verb, dialog).await,
        ("stack", verb) => stack::plan(context, verb, dialog).await,
        ("volume", verb) => volume::plan(context, verb, dialog).await,
        _ => Err(unknown(action)),
    }
}

/// Returns the error for an action that does not exist.
pub fn unknown(action: &str) -> Status {
    Status::invalid_argument(format!("this version of rswarm has no action {action:?}; reload the page"))
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::example;
    use crate::view::{Badge, Tone, text};

    async fn outcome(confirmed: Option<&str>) -> Outcome {
        let mut dialog = Dialog::new("w2".into(), Map::new());
        dialog.ask("Drain w2?", "Drain");
        dialog.summary = text("Tasks of ").bold("shop").code("web").link("w2", "/nodes/w2").ago(example::NOW);
        dialog.number("count", "Count", 2).unwrap();
        dialog.choice("role", "Role", &[("viewer", "Viewer")], "viewer").unwrap();
        let badge = Some(Badge::new(Tone::Warning, "Wait").with_icon("clock"));
        dialog.effects.push(Effect { badge, ..Effect::new("service", "shop_web.2") });
        dialog.changes.push(Change { field: "Replicas".into(), before: vec!["1".into()], after: vec!["2".into()] });
        dialog.basis = "7".into();
        let run: Run = Box::pin(async { Ok(Done::new("Drained w2")) });
        conclude(dialog, Ok(run), confirmed.map(str::to_owned), Instant::now() + CALL_TIMEOUT).await
    }

    #[tokio::test]
    async fn an_action_runs_only_if_the_user_has_confirmed_its_current_preview() {
        let all = [outcome(None).await, outcome(Some("6")).await, outcome(Some("7")).await];
        let results = all.each_ref().map(|outcome| (outcome.done.is_some(), outcome.error.is_some()));
        assert_eq!(results, [(false, false), (false, true), (true, false)]);
        example::write("actions", "frame", "Outcome", &all);
    }
}
