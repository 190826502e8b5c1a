//! Merges the events of this node and of the cluster into one ordered stream, and reconnects if necessary.

use std::time::{Duration, SystemTime};

use futures::StreamExt as _;
use futures::stream::{self, BoxStream};
use rswarm_api::pb;
use tokio::time::{Instant, sleep, timeout};
use tonic::{Code, Status, Streaming};

use crate::daemon::Daemon;

/// Maximum wait for an older event of the other source, so that events stay in order.
const ORDER_WAIT: Duration = Duration::from_millis(50);
/// Maximum wait until the node has read its saved events.
const SAVED_WAIT: Duration = Duration::from_secs(10);
/// Pause between two attempts to reconnect to a source.
const PAUSE: Duration = Duration::from_millis(500);
/// Maximum time that the daemon may be unreachable, for example during an upgrade.
const AWAY_MAX: Duration = Duration::from_secs(60);

/// Origin of an event.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Scope {
    Node,
    Cluster,
}

/// A message from a connection to its reader.
enum Heard {
    /// The daemon has accepted the call, so it has read its saved events.
    Connected,
    Event(pb::Event),
}

/// The reading end of a connection.
struct Source {
    scope: Scope,
    /// The stream keeps an unfinished call when a wait for it is cancelled. A new call for each wait would look like a
    /// flood to the daemon, which then closes the connection.
    heard: BoxStream<'static, Result<Heard, Status>>,
    is_connected: bool,
    /// Next event of the source.
    head: Option<pb::Event>,
    is_open: bool,
}

/// Connection to the events of this node or of the cluster.
struct Connection {
    daemon: Daemon,
    scope: Scope,
    /// Request for the events that were not received yet.
    request: pb::EventsRequest,
    stream: Option<Streaming<pb::Event>>,
    /// Start time for a reconnect if no event was received yet.
    began: u64,
    has_begun: bool,
    /// Time since which the source is unreachable.
    lost: Option<Instant>,
}

/// The events of this node and of the cluster, ordered by time.
pub struct EventStream {
    here: Source,
    cluster: Source,
    /// Set if the last wait brought no older event from the other source.
    is_quiet: bool,
}

impl EventStream {
    /// Returns the events that a request selects. As in Docker, a request that only has an end begins with the oldest
    /// known event.
    pub fn new(daemon: &Daemon, mut request: pb::EventsRequest) -> Self {
        if request.until > 0 {
            request.since = request.since.max(1);
        }
        let source = |scope| Source::new(scope, Connection::new(daemon, scope, request).into_stream());
        Self { here: source(Scope::Node), cluster: source(Scope::Cluster), is_quiet: false }
    }

    /// Returns the next event, or `None` at the end.
    ///
    /// # Errors
    ///
    /// If the daemon is unreachable for too long.
    ///
    /// # Cancel safety
    ///
    /// No event is lost.
    pub async fn next(&mut self) -> Result<Option<(Scope, pb::Event)>, Status> {
        loop {
            let (here, cluster) = (&mut self.here, &mut self.cluster);
            let patience = match (&here.head, &cluster.head) {
                (None, None) if !here.is_open && !cluster.is_open => return Ok(None),
                (None, None) => Duration::MAX,
                (Some(_), Some(_)) => break,
                (Some(_), None) if !cluster.is_open => break,
                (None, Some(_)) if !here.is_open => break,
                // The node is still reading its saved events, which may be older.
                (None, Some(_)) if !here.is_connected && !self.is_quiet => SAVED_WAIT,
                // The previous wait has shown that the other source has no older event.
                _ if self.is_quiet => Duration::ZERO,
                _ => ORDER_WAIT,
            };
            let heard = timeout(patience, async {
                tokio::select! {
                    heard = here.fill(), if here.is_open && here.head.is_none() => heard,
                    heard = cluster.fill(), if cluster.is_open && cluster.head.is_none() => heard,
                    else => std::future::pending().await,
                }
            });
            match heard.await {
                Ok(heard) => heard?,
                Err(_) => break,
            }
        }
        let (here, cluster) = (&mut self.here, &mut self.cluster);
        self.is_quiet = here.head.is_none() || cluster.head.is_none();
        let is_here = match (&here.head, &cluster.head) {
            (Some(one), Some(other)) => one.at <= other.at,
            (one, _) => one.is_some(),
        };
        let first = if is_here { here } else { cluster };
        Ok(first.head.take().map(|event| (first.scope, event)))
    }
}

impl Source {
    fn new(scope: Scope, heard: BoxStream<'static, Result<Heard, Status>>) -> Self {
        Self { scope, heard, is_connected: false, head: None, is_open: true }
    }

    /// Waits for the next message or the end of the stream. Cancel-safe.
    async fn fill(&mut self) -> Result<(), Status> {
        match self.heard.next().await.transpose()? {
            Some(Heard::Connected) => self.is_connected = true,
            Some(Heard::Event(event)) => self.head = Some(event),
            None => self.is_open = false,
        }
        Ok(())
    }
}

impl Connection {
    fn new(daemon: &Daemon, scope: Scope, request: pb::EventsRequest) -> Self {
        Self { daemon: daemon.clone(), scope, request, stream: None, began: now_ns(), has_begun: false, lost: None }
    }

    fn into_stream(self) -> BoxStream<'static, Result<Heard, Status>> {
        stream::unfold(self, |mut connection| async move { Some((connection.next().await.transpose()?, connection)) })
            .boxed()
    }

    /// Returns the next message, or `None` at the end.
    async fn next(&mut self) -> Result<Option<Heard>, Status> {
        loop {
            let Some(stream) = &mut self.stream else {
                match self.open().await {
                    Ok(stream) => {
                        (self.stream, self.has_begun, self.lost) = (Some(stream), true, None);
                        return Ok(Some(Heard::Connected));
                    }
                    // A token that was removed or has expired does not come back.
                    Err(error) if self.daemon.is_limited() && error.code() == Code::Unauthenticated => {
                        return Err(error);
                    }
                    // Until the cluster answers, only show the events of this node. The cluster may lack a leader, or
                    // the node may not be in a cluster yet. A worker without permission does not ask again.
                    Err(error) if self.scope == Scope::Cluster && !self.has_begun => {
                        if self.is_over() || error.code() == Code::PermissionDenied {
                            return Ok(None);
                        }
                        self.continue_from_start();
                        sleep(PAUSE).await;
                    }
                    Err(_) if self.has_begun && self.lost.get_or_insert_with(Instant::now).elapsed() < AWAY_MAX => {
                        sleep(PAUSE).await;
                    }
                    Err(error) => return Err(error),
                }
                continue;
            };
            match stream.message().await {
                Ok(Some(event)) => {
                    self.request.since = event.at + 1;
                    return Ok(Some(Heard::Event(event)));
                }
                Ok(None) if self.is_over() => return Ok(None),
                // The daemon or the manager was restarted, or the node uses another manager now.
                Ok(None) | Err(_) => {
                    self.stream = None;
                    self.continue_from_start();
                    sleep(PAUSE).await;
                }
            }
        }
    }

    /// Returns whether the requested period has ended.
    fn is_over(&self) -> bool {
        self.request.until > 0 && now_ns() >= self.request.until
    }

    /// Makes the next connection return the events that happen until it is open.
    fn continue_from_start(&mut self) {
        if self.request.since == 0 {
            self.request.since = self.began;
        }
    }

    async fn open(&self) -> Result<Streaming<pb::Event>, Status> {
        match self.scope {
            Scope::Cluster => self.daemon.read(self.request, |mut c, r| async move { c.events(r).await }).await,
            Scope::Node => self.daemon.node(self.request, |mut c, r| async move { c.events(r).await }).await,
        }
    }
}

/// Returns the current time in nanoseconds since 1970.
pub fn now_ns() -> u64 {
    let now = SystemTime::now().duration_since(SystemTime::UNIX_EPOCH).unwrap_or_default();
    u64::try_from(now.as_nanos()).unwrap_or(u64::MAX)
}

#[cfg(test)]
mod tests {
    use super::*;

    fn source(scope: Scope, connects_after: Duration, times: &'static [u64]) -> Source {
        let connected = stream::once(sleep(connects_after)).map(|()| Heard::Connected);
        let events = stream::iter(times).map(|at| Heard::Event(pb::Event { at: *at, ..Default::default() }));
        Source::new(scope, connected.chain(events).map(Ok).boxed())
    }

    async fn times(here: Source, cluster: Source) -> Vec<u64> {
        let (mut events, mut times) = (EventStream { here, cluster, is_quiet: false }, Vec::new());
        while let Some((_, event)) = events.next().await.unwrap() {
            times.push(event.at);
        }
        times
    }

    #[tokio::test(start_paused = true)]
    async fn events_stay_in_order_if_the_node_reads_its_saved_ones_slowly() {
        let here = source(Scope::Node, 20 * ORDER_WAIT, &[1, 3]);
        assert_eq!(times(here, source(Scope::Cluster, Duration::ZERO, &[2, 4])).await, [1, 2, 3, 4]);
    }

    #[tokio::test(start_paused = true)]
    async fn a_cluster_without_a_leader_does_not_hold_up_the_events_of_the_node() {
        let cluster = source(Scope::Cluster, 20 * ORDER_WAIT, &[2]);
        assert_eq!(times(source(Scope::Node, Duration::ZERO, &[1, 3]), cluster).await, [1, 3, 2]);
    }
}
