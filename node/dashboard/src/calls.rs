//! Calls for data that the mirror lacks. These are the ones that several pages need; a page can define its own.

use std::error::Error as _;
use std::sync::Arc;
use std::time::Duration;

use futures::future::BoxFuture;
use rswarm_api::pb::diagnose_progress::Progress;
use rswarm_api::{pb, status};
use rswarm_client::{Daemon, reference};
use rswarm_types::TimestampMs;
use tonic::{Code, Status};

use crate::mirror::ServiceView;
use crate::view::Later;

type Run<Q, A> = fn(Daemon, Q) -> BoxFuture<'static, Result<A, Status>>;

/// A call with a question of type `Q`. It runs while an open page asks for it, and the token's tabs share its answer.
pub struct Call<Q, A> {
    pub(crate) name: &'static str,
    pub(crate) max_age: Duration,
    pub(crate) follows_actions: bool,
    pub(crate) run: Run<Q, A>,
}

impl<Q, A> Call<Q, A> {
    /// Defines a call that is repeated when its answer is `max_age_s` old, and after each of the user's actions.
    /// `name` must be unique.
    pub const fn new(name: &'static str, max_age_s: u64, run: Run<Q, A>) -> Self {
        Self { name, max_age: Duration::from_secs(max_age_s), follows_actions: true, run }
    }

    /// Defines a call that actions do not repeat.
    pub const fn costly(name: &'static str, max_age_s: u64, run: Run<Q, A>) -> Self {
        Self { name, max_age: Duration::from_secs(max_age_s), follows_actions: false, run }
    }
}

/// The current state of a call.
pub struct Answer<A> {
    /// Pages keep showing this answer while the server repeats the call.
    pub value: Option<Arc<A>>,
    /// Time at which `value` arrived.
    pub at: TimestampMs,
    /// Error of the last attempt, if it failed.
    pub error: Option<String>,
    pub is_running: bool,
}

impl<A> Answer<A> {
    pub fn get(&self) -> Option<&A> {
        self.value.as_deref()
    }

    /// Returns the part of a view that shows the answer, or that it is loading or has failed.
    pub fn show<T>(&self, show: impl FnOnce(&A) -> T) -> Later<T> {
        Later { value: self.get().map(show), error: self.error.clone() }
    }
}

pub const LOAD: Call<pb::LoadRequest, pb::Load> = Call::costly("load", 10, |daemon, question| {
    Box::pin(async move { daemon.read(question, |mut c, r| c.get_load(r)).await })
});

pub const EXPLAIN: Call<pb::ListTasksRequest, pb::ExplanationList> = Call::new("explain", 5, |daemon, question| {
    Box::pin(async move { daemon.read(question, |mut c, r| c.explain_tasks(r)).await })
});

/// Returns a service with its revisions.
pub const SERVICE: Call<String, ServiceView> = Call::new("service", 30, |daemon, name: String| {
    Box::pin(async move {
        let view = daemon.read(reference(&name), |mut c, r| c.get_service(r)).await?;
        ServiceView::read(view).map_err(status::from_wire)
    })
});

pub const VOLUMES: Call<pb::ListClusterVolumesRequest, pb::VolumeViewList> =
    Call::new("volumes", 10, |daemon, question| {
        Box::pin(async move { daemon.read(question, |mut c, r| c.list_cluster_volumes(r)).await })
    });

pub const ACCESS: Call<(), pb::AccessList> = Call::new("access", 3, |daemon, ()| {
    Box::pin(async move { daemon.read(pb::Empty {}, |mut c, r| c.list_access(r)).await })
});

/// Returns entries of the audit log, oldest first.
pub const AUDIT: Call<pb::AuditRequest, Vec<pb::AuditEntry>> = Call::new("audit", 2, |daemon, question| {
    Box::pin(async move {
        let question = pb::AuditRequest { follow: false, ..question };
        let mut batches = daemon.read(question, |mut c, r| c.read_audit(r)).await?;
        let mut entries = Vec::new();
        while let Some(batch) = batches.message().await? {
            entries.extend(batch.entries);
        }
        Ok(entries)
    })
});

/// Sends probes between the nodes, so only the overview asks for it, and other pages use `Scene::peek`. Needs a viewer
/// of the whole cluster.
pub const DIAGNOSE: Call<(), pb::Diagnosis> = Call::costly("diagnose", 5 * 60, |daemon, ()| {
    Box::pin(async move {
        let mut messages = daemon.read(pb::DiagnoseRequest::default(), |mut c, r| c.diagnose(r)).await?;
        while let Some(message) = messages.message().await? {
            if let Some(Progress::Diagnosis(diagnosis)) = message.progress {
                return Ok(diagnosis);
            }
        }
        Err(Status::unavailable("the manager stopped before it finished the checks"))
    })
});

/// Returns the text of an error for users.
pub fn explain(status: &Status) -> String {
    if let Some(mut cause) = status.source() {
        while let Some(next) = cause.source() {
            cause = next;
        }
        return format!("cannot reach the daemon: {cause}");
    }
    match status.message() {
        "" if status.code() == Code::Unimplemented => "a node or manager runs an older version; upgrade it".into(),
        "" => status.code().description().to_lowercase(),
        message => message.to_owned(),
    }
}
