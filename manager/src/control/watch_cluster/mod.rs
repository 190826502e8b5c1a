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
use super::authorize::Permit;
use super::cluster::cluster_for;
use crate::feed::Inbox;
use rows::{Entry, Rows};

/// Time between two messages.
const PERIOD: Duration = Duration::from_millis(250);
/// Age up to which a watcher uses the rows that another one has computed.
const FRESH: Duration = Duration::from_millis(200);
/// Time between two searches for problems while the state changes. A search reads all tasks.
const SUMMARY_PERIOD: Duration = Duration::from_millis(500);
/// Time between two searches otherwise. Some problems begin only because time passes.
const IDLE_PERIOD: Duration = Duration::from_secs(5);
/// Maximum time to find out which managers do not answer.
const ABSENCE_TIMEOUT: Duration = Duration::from_secs(3);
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
            // Cancel safe: a mirror changes only between two waits.
            tokio::select! {
                () = stop.cancelled() => {
                    // If the queue is full, the client only sees the end of the stream.
                    let _ = sender.try_send(Err(Status::unavailable("this manager is shutting down")));
                }
                () = sender.closed() => {}
                () = service.send_rows(&own, &sender) => {}
            }
        };
        self.core.tasks().spawn(watching.boxed());
        Ok(self.while_permitted(&permit, ReceiverStream::new(receiver).boxed()))
    }

    /// Runs until the future is dropped.
    async fn send_rows(&self, permit: &Permit, sender: &Sender) {
        let consensus = &self.core.consensus;
        let mirror = self.core.mirrors.of(permit, &|| consensus.subscribe());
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
            let table = {
                let mut mirror = mirror.lock().await;
                self.current_rows(&mut mirror, permit)
            };
            let is_news =
                sent.as_ref().is_none_or(|(old, why)| *why != no_leader || table.changes(old).next().is_some());
            if is_news && let Ok(room) = sender.try_reserve() {
                let message = match &sent {
                    Some((old, _)) => rows::between(old, &table),
                    None => pb::ClusterRows {
                        is_whole: true,
                        caller: Some(permit.view()),
                        ..rows::between(&Table::default(), &table)
                    },
                };
                room.send(Ok(pb::ClusterRows { wall: consensus.wall().0, no_leader: no_leader.clone(), ..message }));
                sent = Some((table, no_leader.clone()));
            }
            sleep(PERIOD).await;
        }
    }

    fn current_rows(&self, mirror: &mut Mirror, permit: &Permit) -> Table<Entry> {
        let is_older = |at: Option<Instant>, age: Duration| at.is_none_or(|at| at.elapsed() >= age);
        if is_older(mirror.followed_at, FRESH) {
            let (snapshot, changed) = self.core.consensus.take(&mirror.inbox);
            let (state, now, rows) = (&snapshot.state, self.core.consensus.now(), &mut mirror.rows);
            let roots = state.cluster().and_then(|cluster| roots::wanted(cluster));
            let node_view = |node: &Node| self.node_view(permit, &snapshot, node, roots.as_ref());
            mirror.is_changed |= !changed.is_empty();
            if changed.cluster || mirror.followed_at.is_none() {
                rows.set_cluster(cluster_for(state));
            }
            rows.follow(permit, state, changed, now, &node_view);
            if is_older(mirror.summarised_at, if mirror.is_changed { SUMMARY_PERIOD } else { IDLE_PERIOD }) {
                rows.set_summaries(self.troubles_for(permit, &snapshot), self.domains_for(permit, &snapshot));
                rows.renew_remarks(permit, state, now);
                (mirror.summarised_at, mirror.is_changed) = (Some(Instant::now()), false);
            }
            mirror.followed_at = Some(Instant::now());
        }
        mirror.rows.table().clone()
    }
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
