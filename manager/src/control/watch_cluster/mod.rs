//! API call that sends everything that a caller sees, and then the changed rows.
//!
//! Watchers with the same rights share one table of rows. Each one keeps the version that it has sent, so a slow client
//! skips versions and holds up nobody.

mod rows;

use std::sync::{Arc, Mutex, PoisonError, Weak};
use std::time::Duration;

use futures::stream::BoxStream;
use futures::{FutureExt as _, StreamExt as _};
use rswarm_api::{pb, roots};
use rswarm_types::access::Rights;
use rswarm_types::node::Node;
use rswarm_types::{NodeId, Table};
use tokio::sync::mpsc;
use tokio::time::{Instant, sleep, timeout};
use tokio_stream::wrappers::ReceiverStream;
use tonic::{Request, Status};

use super::ControlService;
use super::access::authorize::Permit;
use super::cluster::cluster_for;
use crate::cluster::changes::feed::Inbox;
use rows::{Entry, Rows};

/// Time between two messages.
const PERIOD: Duration = Duration::from_millis(250);
/// Age up to which a watcher uses the rows that another one has computed.
const FRESH: Duration = Duration::from_millis(200);
/// Time between two searches for problems while the state changes. A search reads all tasks.
const SUMMARY_PERIOD: Duration = Duration::from_millis(500);
/// Time between two searches otherwise. Some problems begin only because time passes.
const IDLE_PERIOD: Duration = Duration::from_secs(5);
/// A large cluster lengthens these periods: after each update of the rows and after each search, the manager rests for
/// this many times as long as the work took.
const REST_FACTOR: u32 = 10;
/// Maximum time to find out which managers do not answer.
const ABSENCE_TIMEOUT: Duration = Duration::from_secs(3);
/// Maximum time for a client to take one of several messages that belong together. The inbox may grow meanwhile.
const PART_TIMEOUT: Duration = Duration::from_secs(30);
const NO_LEADER: &str = "this manager has no contact with a leader; containers keep running";

pub(super) type RowStream = BoxStream<'static, Result<pb::ClusterRows, Status>>;
type Sender = mpsc::Sender<Result<pb::ClusterRows, Status>>;
type Shared = tokio::sync::Mutex<Mirror>;
/// Everything in a permit on which the rows depend.
type Audience = (Rights, NodeId);
type Known = Vec<(Audience, Weak<Shared>)>;

/// The rows that the watchers of this manager use. Clones share them.
#[derive(Clone, Default)]
pub(crate) struct Mirrors(Arc<Mutex<Known>>);

struct Mirror {
    inbox: Arc<Inbox>,
    rows: Rows,
    followed_at: Option<Instant>,
    summarised_at: Option<Instant>,
    /// The state has changed since `summarised_at`.
    is_changed: bool,
    /// Duration of the last update of the rows, and of the last search for problems.
    following_took: Duration,
    summary_took: Duration,
}

impl Mirrors {
    fn of(&self, permit: &Permit, subscribe: &dyn Fn() -> Arc<Inbox>) -> Arc<Shared> {
        let audience = (permit.rights.clone(), permit.node);
        let mut known = self.0.lock().unwrap_or_else(PoisonError::into_inner);
        known.retain(|(_, mirror)| mirror.strong_count() > 0);
        if let Some(mirror) = known.iter().filter(|(other, _)| *other == audience).find_map(|(_, it)| it.upgrade()) {
            return mirror;
        }
        let mirror = Mirror {
            inbox: subscribe(),
            rows: Rows::default(),
            followed_at: None,
            summarised_at: None,
            is_changed: false,
            following_took: Duration::ZERO,
            summary_took: Duration::ZERO,
        };
        let mirror = Arc::new(Shared::new(mirror));
        known.push((audience, Arc::downgrade(&mirror)));
        mirror
    }
}

impl ControlService {
    pub(super) async fn watch_cluster(&self, request: Request<pb::Empty>) -> Result<RowStream, Status> {
        let permit = self.permit(&request, "WatchCluster")?;
        // Without a leader, this manager's rows are better than none, and `no_leader` says that they may be outdated.
        if self.core.consensus.peek(|snapshot| snapshot.state.cluster().is_none()) {
            self.read().await?;
        }
        let (sender, receiver) = mpsc::channel(1);
        let (service, own, stop) = (self.clone(), permit.clone(), self.core.stopping());
        let watching = async move {
            // Cancel safe: a change of a mirror that has begun runs to its end.
            tokio::select! {
                () = stop.cancelled() => {
                    // If the queue is full, the client only sees the end of the stream.
                    let _ = sender.try_send(Err(Status::unavailable("this manager is shutting down")));
                }
                () = sender.closed() => {}
                status = service.send_rows(&own, &sender) => {
                    // If the queue is full, the client only sees the end of the stream.
                    let _ = sender.try_send(Err(status));
                }
            }
        };
        self.core.tasks().spawn(watching.boxed());
        Ok(self.while_permitted(&permit, ReceiverStream::new(receiver).boxed()))
    }

    /// Runs until the future is dropped, or returns why it cannot continue.
    async fn send_rows(&self, permit: &Permit, sender: &Sender) -> Status {
        let consensus = &self.core.consensus;
        let mirror = self.mirrors.of(permit, &|| consensus.subscribe());
        let mut sent: Option<(Table<Entry>, String)> = None;
        let (mut no_leader, mut explained_at) = (String::new(), None::<Instant>);
        loop {
            if consensus.hears_leader() {
                (no_leader, explained_at) = (String::new(), None);
            } else if no_leader.is_empty() {
                no_leader = NO_LEADER.to_owned();
            } else if explained_at.is_none_or(|at| at.elapsed() >= IDLE_PERIOD) {
                no_leader = timeout(ABSENCE_TIMEOUT, consensus.absence()).await.ok().flatten().unwrap_or(no_leader);
                explained_at = Some(Instant::now());
            }
            // Follow the state even if the client does not read, because the inbox would grow otherwise.
            let table = match self.current_rows(&mirror, permit).await {
                Ok(table) => table,
                Err(status) => return status,
            };
            let is_news =
                sent.as_ref().is_none_or(|(old, why)| *why != no_leader || table.changes(old).next().is_some());
            if is_news && sender.capacity() > 0 {
                let old = sent.as_ref().map(|(old, _)| old);
                if let Err(status) = self.send_parts(permit, sender, old, &table, &no_leader).await {
                    return status;
                }
                sent = Some((table, no_leader.clone()));
            }
            sleep(PERIOD).await;
        }
    }

    /// Sends the messages that turn the old rows into the new ones. `old` is `None` for a new client.
    async fn send_parts(
        &self,
        permit: &Permit,
        sender: &Sender,
        old: Option<&Table<Entry>>,
        new: &Table<Entry>,
        no_leader: &str,
    ) -> Result<(), Status> {
        let mut number = 0;
        loop {
            let Ok(Ok(room)) = timeout(PART_TIMEOUT, sender.reserve()).await else {
                return Err(Status::unavailable("the client reads the cluster's rows too slowly"));
            };
            let (from, to) = (old.cloned().unwrap_or_default(), new.clone());
            let mut message = self.threads.run(new.len(), move || rows::part(&from, &to, number)).await?;
            if old.is_none() && number == 0 {
                (message.is_whole, message.caller) = (true, Some(permit.view()));
            }
            let has_more = message.has_more;
            (message.wall, message.no_leader) = (self.core.consensus.wall().0, no_leader.to_owned());
            room.send(Ok(message));
            if !has_more {
                return Ok(());
            }
            number += 1;
        }
    }

    async fn current_rows(&self, mirror: &Arc<Shared>, permit: &Permit) -> Result<Table<Entry>, Status> {
        let mut mirror = Arc::clone(mirror).lock_owned().await;
        if !is_due(mirror.followed_at, FRESH, mirror.following_took) {
            return Ok(mirror.rows.table().clone());
        }
        let (service, permit) = (self.clone(), permit.clone());
        let objects = self.core.consensus.peek(|snapshot| snapshot.state.object_count());
        let followed = self.threads.run(objects, move || {
            service.follow_state(&mut mirror, &permit);
            mirror.rows.table().clone()
        });
        followed.await
    }

    fn follow_state(&self, mirror: &mut Mirror, permit: &Permit) {
        let (began, is_first) = (Instant::now(), mirror.followed_at.is_none());
        let (snapshot, changed) = self.core.consensus.take(&mirror.inbox);
        let (state, now, rows) = (&snapshot.state, self.core.consensus.now(), &mut mirror.rows);
        let roots = state.cluster().and_then(|cluster| roots::wanted(cluster));
        let node_view = |node: &Node| self.node_view(permit, &snapshot, node, roots.as_ref());
        mirror.is_changed |= !changed.is_empty();
        if changed.cluster || is_first {
            rows.set_cluster(cluster_for(state));
        }
        rows.follow(permit, state, changed, now, &node_view);
        // The first time computes all rows, which says nothing about the cost of the changes.
        mirror.following_took = if is_first { Duration::ZERO } else { began.elapsed() };
        let period = if mirror.is_changed { SUMMARY_PERIOD } else { IDLE_PERIOD };
        if is_due(mirror.summarised_at, period, mirror.summary_took) {
            let began = Instant::now();
            rows.set_summaries(self.troubles_for(permit, &snapshot), self.domains_for(permit, &snapshot));
            rows.renew_remarks(permit, state, now);
            mirror.summary_took = began.elapsed();
            (mirror.summarised_at, mirror.is_changed) = (Some(Instant::now()), false);
        }
        mirror.followed_at = Some(Instant::now());
    }
}

/// Returns whether it is time to repeat work that ended at `last`.
fn is_due(last: Option<Instant>, period: Duration, took: Duration) -> bool {
    last.is_none_or(|at| at.elapsed() >= period.max(took * REST_FACTOR))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_watchers_with_the_same_rights_share_rows_and_the_last_one_frees_them() {
        let mirrors = Mirrors::default();
        let of = |grant| mirrors.of(&Permit::with(&[grant]), &Arc::<Inbox>::default);
        let (first, second, other) = (of("viewer:shop"), of("viewer:shop"), of("deployer:shop"));
        assert!(Arc::ptr_eq(&first, &second) && !Arc::ptr_eq(&first, &other));
        drop((first, second, other));
        let _admin = of("admin");
        assert_eq!(mirrors.0.lock().unwrap().len(), 1);
    }
}
