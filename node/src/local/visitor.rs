//! The caller of the node's API, and its rights.

use std::time::Duration;

use futures::future::BoxFuture;
use futures::stream::{self, BoxStream};
use futures::{FutureExt as _, StreamExt as _};
use rswarm_api::caller::{ADDRESS_KEY, AUTHOR_KEY, CLIENT_KEY, LIMIT_KEY, READ_ONLY, TEAM_SOCKET, TOKEN_KEY};
use rswarm_api::pb;
use rswarm_client::{Daemon as Client, socket_channel, token};
use rswarm_types::access::Rights;
use rswarm_types::access::audit::{Author, AuthorKind, printable};
use tokio::time::{sleep, timeout};
use tonic::metadata::MetadataMap;
use tonic::{Code, Response, Status};

use super::LocalApi;
use crate::describe;
use crate::entrance::token_metadata;

/// Maximum time for a manager to say what a token may do.
const ANSWER_MAX: Duration = Duration::from_secs(3);
/// Pause between two checks of the token of an open stream.
const CHECK_PERIOD: Duration = Duration::from_secs(1);
/// Number of checks in a row that may get no answer before the stream ends. They outlast an election.
const UNANSWERED_MAX: u32 = 10;

type Items<T> = BoxStream<'static, Result<T, Status>>;

/// The caller of one call.
pub(super) struct Visitor {
    pub author: Author,
    pub rights: Rights,
    /// Calls the managers with the caller's token; `None` if the caller has none.
    pub team: Option<Client>,
}

impl LocalApi {
    /// Identifies a caller by the metadata from [`crate::entrance`]. Only managers know tokens, so a call with a token
    /// fails if none answers.
    pub(super) async fn visitor(&self, metadata: MetadataMap) -> Result<Visitor, Status> {
        let mut author = author(&metadata);
        if !metadata.contains_key(TOKEN_KEY) {
            let rights = match metadata.get(LIMIT_KEY) {
                None => Rights::admin(),
                Some(limit) if limit == READ_ONLY => Rights::read_only(),
                Some(_) => return Err(Status::unauthenticated("this call needs a token")),
            };
            return Ok(Visitor { author, rights, team: None });
        }
        // Each call has its own connection, so that a reader who pauses does not block other callers.
        let channel = socket_channel(&self.daemon.settings.run_dir.join(TEAM_SOCKET));
        let team = Client::new(channel).with_metadata(token_metadata(&metadata.into_headers()));
        let view = holder(&team).await?;
        let rights = token::rights(&view);
        if rights.grants.is_empty() {
            return Err(Status::permission_denied(format!("{} has no role on this node", view.name)));
        }
        author.kind = view.kind.parse().unwrap_or(AuthorKind::Token);
        author.token = view.token.parse().ok();
        author.name = view.name;
        Ok(Visitor { author, rights, team: Some(team) })
    }
}

/// Returns the author that the metadata names. Other calls count as those of the node.
fn author(metadata: &MetadataMap) -> Author {
    let text = |key: &str| metadata.get(key).and_then(|value| value.to_str().ok()).map(str::to_owned);
    let named = metadata.get_bin(AUTHOR_KEY).and_then(|value| value.to_bytes().ok()).unwrap_or_default();
    let named = String::from_utf8_lossy(&named);
    let (kind, name) = match named.split_once(':') {
        Some(("unix", name)) => (AuthorKind::Unix, name.to_owned()),
        Some(("certificate", name)) => (AuthorKind::Certificate, name.to_owned()),
        _ if text(LIMIT_KEY).as_deref() == Some(READ_ONLY) => (AuthorKind::ReadOnly, "docker-read.sock".to_owned()),
        _ => (AuthorKind::Node, describe::hostname()),
    };
    let address = text(ADDRESS_KEY).unwrap_or_else(describe::hostname);
    Author { kind, name, address, client: text(CLIENT_KEY).unwrap_or_else(|| "rswarm".to_owned()), token: None }
}

async fn holder(team: &Client) -> Result<pb::CallerView, Status> {
    let asking = team.control().get_caller(pb::Empty {});
    let answer = timeout(ANSWER_MAX, asking).await;
    answer.map_err(|_| Status::unavailable("cannot check the token: no manager answers"))?.map(Response::into_inner)
}

impl Visitor {
    /// Refuses a call unless the caller is an admin.
    pub fn needs_admin(&self, call: &str) -> Result<(), Status> {
        if self.rights.is_admin() {
            return Ok(());
        }
        self.write_to_journal(call, &[], "refused");
        Err(self.denial(call, "admin"))
    }

    /// Like [`Self::needs_admin`], and also writes an allowed call to the journal. `objects` are the names in its request.
    /// A token's call also goes to the audit log, and fails if that cannot be written.
    pub async fn admit(&self, call: &str, objects: &[&str]) -> Result<(), Status> {
        let is_admin = self.rights.is_admin();
        self.write_to_journal(call, objects, if is_admin { "allowed" } else { "refused" });
        let noted = self.write_to_audit_log(call, objects).await;
        if is_admin { noted } else { Err(self.denial(call, "admin")) }
    }

    async fn write_to_audit_log(&self, call: &str, objects: &[&str]) -> Result<(), Status> {
        let Some(team) = &self.team else { return Ok(()) };
        let object = format!("{} on {}", printable(objects.join(" ").trim()), describe::hostname()).trim().to_owned();
        let call = pb::NodeCall { call: call.into(), object };
        team.read(call, |mut c, r| async move { c.note_node_call(r).await }).await.map(drop)
    }

    pub fn denial(&self, call: &str, role: &str) -> Status {
        let (name, call) = (&self.author.name, call.replace('_', " "));
        Status::permission_denied(format!("\"{name}\" lacks the role {role}, which the call \"{call}\" needs"))
    }

    pub fn write_to_journal(&self, call: &str, objects: &[&str], result: &str) {
        let Author { kind, name, address, client, .. } = &self.author;
        let (caller, address) = (printable(&format!("{kind}:{name}")), printable(address));
        let object = printable(&objects.join(" "));
        tracing::info!(caller, address, client = client.as_str(), call, object, result, "node call");
    }

    /// Returns a future that ends when the caller's token no longer has the rights that it had at the start of the call.
    pub fn revoked(&self) -> BoxFuture<'static, Status> {
        let Some(team) = self.team.clone() else { return std::future::pending().boxed() };
        let rights = self.rights.clone();
        let watching = async move {
            let mut unanswered = 0;
            loop {
                sleep(CHECK_PERIOD).await;
                match holder(&team).await {
                    Ok(view) if token::rights(&view) == rights => unanswered = 0,
                    Ok(view) => return Status::permission_denied(format!("the roles of {} have changed", view.name)),
                    Err(status) if matches!(status.code(), Code::Unauthenticated | Code::PermissionDenied) => {
                        return status;
                    }
                    Err(status) if unanswered == UNANSWERED_MAX => return status,
                    Err(_) => unanswered += 1,
                }
            }
        };
        watching.boxed()
    }

    /// Ends a stream with an error when the caller's token or one of its grants ends.
    pub fn while_permitted<T: Send + 'static>(&self, items: Items<T>) -> Items<T> {
        if self.team.is_none() { items } else { until(items, self.revoked()) }
    }
}

fn until<T: Send + 'static>(items: Items<T>, end: BoxFuture<'static, Status>) -> Items<T> {
    let steps = stream::unfold(Some((items, end)), |open| async move {
        let (mut items, mut end) = open?;
        let next = tokio::select! {
            biased;
            status = &mut end => Err(status),
            item = items.next() => Ok(item?),
        };
        Some(match next {
            Ok(item) => (item, Some((items, end))),
            Err(status) => (Err(status), None),
        })
    });
    steps.boxed()
}

#[cfg(test)]
mod tests {
    use tonic::metadata::MetadataValue;

    use super::*;

    #[test]
    fn a_caller_is_named_by_its_user_or_certificate() {
        let mut metadata = MetadataMap::new();
        assert_eq!(author(&metadata).kind, AuthorKind::Node);
        metadata.insert_bin(AUTHOR_KEY, MetadataValue::from_bytes("certificate:Zoë: ops".as_bytes()));
        metadata.insert(ADDRESS_KEY, MetadataValue::from_static("192.0.2.1"));
        let Author { kind, name, address, client, .. } = author(&metadata);
        assert_eq!(kind, AuthorKind::Certificate);
        assert_eq!([name, address, client], ["Zoë: ops", "192.0.2.1", "rswarm"]);
    }

    #[tokio::test]
    async fn a_revoked_token_gets_no_further_item_even_if_one_is_ready() {
        let (revoke, revoked) = tokio::sync::oneshot::channel::<()>();
        let end = revoked.map(|_| Status::unauthenticated("removed")).boxed();
        let mut items = until(stream::iter([Ok(1), Ok(2)]).boxed(), end);
        assert_eq!(items.next().await.unwrap().unwrap(), 1);
        drop(revoke);
        assert_eq!(items.next().await.unwrap().unwrap_err().message(), "removed");
        assert!(items.next().await.is_none());
    }
}
