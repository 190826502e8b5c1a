//! API call that reads and follows the audit log.

use std::collections::VecDeque;
use std::sync::Arc;
use std::time::Duration;

use futures::StreamExt as _;
use futures::stream::{self, BoxStream};
use rswarm_api::{Wire, pb};
use rswarm_store::State;
use rswarm_types::access::audit::AuditEntry;
use rswarm_types::access::{AccessRole, Rights, hide};
use rswarm_types::limits::AUDIT_ENTRY_BYTES_MAX;
use tokio_util::sync::CancellationToken;
use tonic::{Request, Status};

use super::visible::has_prefix;
use crate::cluster::consensus::Consensus;
use crate::control::ControlService;

/// Maximum number of entries in one message. Clients accept 4 MiB.
const BATCH_ENTRIES: usize = 100;
const _: () = assert!(BATCH_ENTRIES * AUDIT_ENTRY_BYTES_MAX < 2 << 20);
/// Time between two looks for new entries. Waking for each log entry would cost more, because few have an author.
const LOOK: Duration = Duration::from_millis(200);
/// Kinds of objects whose changes everybody may read who sees the object. Only admins read about the other kinds.
const VISIBLE_KINDS: [&str; 7] = ["config", "network", "node", "secret", "service", "stack", "volume"];

pub(in crate::control) type AuditStream = BoxStream<'static, Result<pb::AuditBatch, Status>>;

impl ControlService {
    pub(in crate::control) async fn audit_stream(
        &self,
        request: Request<pb::AuditRequest>,
    ) -> Result<AuditStream, Status> {
        let permit = self.permit(&request, "ReadAudit")?;
        let state = self.read().await?.state;
        let mut reader = Reader::new(request.into_inner(), permit.rights.clone());
        reader.start(&state);
        let first = reader.batch();
        let follower = Follower { reader, consensus: self.core.consensus.clone(), stop: self.core.stopping() };
        let rest = stream::unfold(Some(follower), |follower: Option<Follower>| async move {
            let mut follower = follower?;
            let batch = follower.next_batch().await?;
            let follower = batch.is_ok().then_some(follower);
            Some((batch, follower))
        });
        Ok(self.while_permitted(&permit, stream::iter([Ok(first)]).chain(rest).boxed()))
    }
}

/// Selects the entries for one client.
struct Reader {
    request: pb::AuditRequest,
    rights: Rights,
    /// Selected entries that the client does not have yet, oldest first.
    unsent: VecDeque<Arc<AuditEntry>>,
    /// Log index up to which entries were selected.
    seen: u64,
    /// Log indexes of the entries that the client has got without their results.
    open: Vec<u64>,
}

impl Reader {
    fn new(request: pb::AuditRequest, rights: Rights) -> Self {
        Self { request, rights, unsent: VecDeque::new(), seen: 0, open: Vec::new() }
    }

    fn start(&mut self, state: &State) {
        let limit = usize::try_from(self.request.limit).ok().filter(|limit| *limit > 0).unwrap_or(usize::MAX);
        let newest = state.audit_log().rev().filter(|entry| self.selects(entry)).take(limit);
        let newest: Vec<Arc<AuditEntry>> = newest.cloned().collect();
        self.unsent = newest.into_iter().rev().collect();
        self.seen = state.index();
    }

    fn catch_up(&mut self, state: &State) {
        let is_open = |index: &mut u64| state.audit_entry(*index).is_some_and(|entry| entry.is_open());
        let ended = self.open.extract_if(.., |index| !is_open(index));
        self.unsent.extend(ended.filter_map(|index| state.audit_entry(index)).cloned());
        let new: Vec<_> = state.audit_after(self.seen).filter(|entry| self.selects(entry)).cloned().collect();
        self.unsent.extend(new);
        self.seen = self.seen.max(state.index());
    }

    fn batch(&mut self) -> pb::AuditBatch {
        let (is_admin, sees_all) = (self.rights.is_admin(), self.rights.has(AccessRole::Viewer, None));
        let shown = |entry: Arc<AuditEntry>| {
            let mut entry = Arc::unwrap_or_clone(entry);
            // Everybody sees the labels of nodes, because constraints name their values.
            if !entry.note.action.starts_with("node.") {
                entry.changes.iter_mut().for_each(hide::recorded_label);
            }
            let mut shown = entry.to_pb();
            // An admin's deploy may also change objects that do not belong to the stack.
            shown.changes.retain(|it| sees_all || it.object.is_empty() || has_prefix(&it.object, &entry.note.stack));
            if !is_admin && let Some(author) = &mut shown.author {
                (author.address, author.token) = (String::new(), None);
            }
            shown
        };
        let count = self.unsent.len().min(BATCH_ENTRIES);
        self.open.extend(self.unsent.iter().take(count).filter(|entry| entry.is_open()).map(|entry| entry.index));
        let entries = self.unsent.drain(..count).map(shown).collect();
        pb::AuditBatch { entries, is_current: self.unsent.is_empty() }
    }

    fn selects(&self, entry: &AuditEntry) -> bool {
        let pb::AuditRequest { follow: _, since, until, caller, stack, object, limit: _, before, changes_only } =
            &self.request;
        // A service's name also selects its tasks, such as `web.3`.
        let is_object = |name: &str| {
            name.strip_prefix(object.as_str()).is_some_and(|rest| rest.is_empty() || rest.starts_with('.'))
        };
        self.may_read(entry)
            && (entry.is_change || !changes_only)
            && entry.at.0 >= *since
            && (*until == 0 || entry.at.0 <= *until)
            && (*before == 0 || entry.index < *before)
            && (caller.is_empty() || *caller == entry.author.name || *caller == entry.subject)
            && (stack.is_empty() || *stack == entry.note.stack)
            && (object.is_empty()
                || entry.note.object.split(", ").any(is_object)
                || entry.changes.iter().any(|change| change.object == *object))
    }

    fn may_read(&self, entry: &AuditEntry) -> bool {
        let stack = Some(entry.note.stack.as_str()).filter(|stack| !stack.is_empty());
        let is_visible = || entry.note.action.split_once('.').is_some_and(|(kind, _)| VISIBLE_KINDS.contains(&kind));
        self.rights.is_admin() || (entry.is_change && is_visible() && self.rights.has(AccessRole::Viewer, stack))
    }
}

struct Follower {
    reader: Reader,
    consensus: Consensus,
    stop: CancellationToken,
}

impl Follower {
    /// Waits for the next entries. `None`: the client has all that it asked for.
    async fn next_batch(&mut self) -> Option<Result<pb::AuditBatch, Status>> {
        while self.reader.unsent.is_empty() {
            let pb::AuditRequest { follow, until, before, .. } = self.reader.request;
            let is_over = (1..self.consensus.wall().0).contains(&until) || (1..=self.reader.seen).contains(&before);
            if !follow {
                return None;
            }
            if !is_over && self.stop.run_until_cancelled(tokio::time::sleep(LOOK)).await.is_none() {
                return Some(Err(Status::unavailable("this manager is shutting down")));
            }
            self.consensus.peek(|snapshot| self.reader.catch_up(&snapshot.state));
            if is_over && self.reader.unsent.is_empty() {
                return None;
            }
        }
        Some(Ok(self.reader.batch()))
    }
}

#[cfg(test)]
mod tests {
    use rswarm_types::access::audit::{Author, FieldChange, Note};
    use rswarm_types::command::{Cursor, Record};
    use rswarm_types::{TimestampMs, TokenId};

    use super::*;

    /// Returns a state whose entries have the indexes and times 1, 2 and so on. Each line is
    /// `CALLER ACTION OBJECT STACK`, with `-` for no stack. A `!` in front marks an entry that changed nothing.
    fn state(lines: &[&str]) -> State {
        let entry = |(line, index): (&&str, u64)| {
            let words: Vec<String> = line.trim_start_matches('!').split(' ').map(Into::into).collect();
            let [name, action, object, stack] = <[String; 4]>::try_from(words).unwrap();
            let is_deploy = action == "stack.deploy";
            let part = is_deploy.then(|| FieldChange { object: format!("{object}_web"), ..FieldChange::default() });
            Record::Audit(Box::new(AuditEntry {
                index,
                at: TimestampMs(index),
                author: Author { name, address: "10.8.0.21".into(), token: Some(TokenId(1)), ..Author::default() },
                note: Note { action, object, stack: stack.replace('-', ""), refusal: String::new() },
                is_change: !line.starts_with('!'),
                changes: part.into_iter().collect(),
                ..AuditEntry::default()
            }))
        };
        let cursor = Record::Cursor(Cursor { index: lines.len() as u64, ..Cursor::default() });
        State::from_records(lines.iter().zip(1..).map(entry).chain([cursor])).unwrap()
    }

    const LOG: [&str; 7] = [
        "root token.create ci -",
        "ci stack.deploy shop shop",
        "!ops container.exec shop_web.3 shop",
        "ops service.scale mail_smtp mail",
        "!ci service.update shop_web2 shop",
        "root node.update w1 -",
        "root service.remove web -",
    ];

    fn started(state: &State, grant: &str, request: pb::AuditRequest) -> Reader {
        let mut reader = Reader::new(request, Rights::new(vec![grant.parse().unwrap()]));
        reader.start(state);
        reader
    }

    fn indexes(batch: &pb::AuditBatch) -> Vec<u64> {
        batch.entries.iter().map(|entry| entry.index).collect()
    }

    #[test]
    fn only_admins_read_more_than_the_changes_of_their_stacks() {
        let read = |grant| started(&state(&LOG), grant, pb::AuditRequest::default()).batch();
        assert_eq!(indexes(&read("admin")), [1, 2, 3, 4, 5, 6, 7]);
        assert_eq!(indexes(&read("deployer")), [2, 4, 6, 7]);
        assert_eq!(indexes(&read("deployer:shop")), [2]);
        assert_eq!(read("viewer:other"), pb::AuditBatch { entries: Vec::new(), is_current: true });
        let author = |grant| read(grant).entries[0].author.clone().map(|it| (it.address, it.token.is_some())).unwrap();
        assert_eq!([author("admin"), author("viewer")], [("10.8.0.21".to_owned(), true), (String::new(), false)]);
    }

    #[test]
    fn each_filter_narrows_the_log_and_the_limit_keeps_the_newest() {
        type Edit = fn(&mut pb::AuditRequest);
        let cases: [(Edit, &[u64]); 7] = [
            (|r| (r.since, r.until) = (3, 4), &[3, 4]),
            (|r| r.caller = "ci".into(), &[2, 5]),
            (|r| r.stack = "shop".into(), &[2, 3, 5]),
            (|r| r.object = "shop_web".into(), &[2, 3]),
            (|r| r.changes_only = true, &[1, 2, 4, 6, 7]),
            (|r| (r.limit, r.before) = (2, 5), &[3, 4]),
            (|r| (r.limit, r.caller) = (1, "ops".into()), &[4]),
        ];
        for (place, (edit, expected)) in cases.into_iter().enumerate() {
            let mut request = pb::AuditRequest::default();
            edit(&mut request);
            assert_eq!(indexes(&started(&state(&LOG), "admin", request).batch()), expected, "case {place}");
        }
    }

    #[test]
    fn a_long_log_comes_in_batches_and_a_follower_gets_each_new_entry_once() {
        let mut reader = started(&state(&[LOG[0]; 150]), "admin", pb::AuditRequest::default());
        let (first, second) = (reader.batch(), reader.batch());
        assert_eq!((first.is_current, second.is_current), (false, true));
        assert_eq!([indexes(&first), indexes(&second)].concat(), (1..=150).collect::<Vec<u64>>());
        let later = state(&[LOG[0]; 152]);
        reader.catch_up(&later);
        reader.catch_up(&later);
        assert_eq!(indexes(&reader.batch()), [151, 152]);
    }

    #[test]
    fn an_entry_of_a_stack_shows_its_viewers_no_object_without_its_prefix() {
        let state = state(&["root stack.deploy shop shop", "root stack.deploy agent shop"]);
        for (grant, counts) in [("viewer:shop", [1, 0]), ("viewer", [1, 1])] {
            let batch = started(&state, grant, pb::AuditRequest::default()).batch();
            assert_eq!(batch.entries.iter().map(|entry| entry.changes.len()).collect::<Vec<_>>(), counts);
        }
    }
}
