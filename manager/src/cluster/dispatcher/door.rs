//! Lets few sessions open at once. Each one needs a log entry and the node's orders, and if thousands began together,
//! none would finish before its worker gives up.

use std::collections::BTreeMap;
use std::sync::{Arc, Mutex, MutexGuard, PoisonError};
use std::time::Duration;

use rswarm_types::NodeId;
use rswarm_types::session::Down;
use tokio::sync::{OwnedSemaphorePermit, Semaphore, mpsc};
use tokio::time::{Instant, timeout, timeout_at};

use crate::cluster::consensus::peers::SessionFact;

/// Maximum number of sessions that open at the same time.
const AT_ONCE: u32 = 16;
/// Maximum time that a worker waits in line, times the size factor. It leaves most of the worker's timeout for the
/// opening itself. A connected worker costs nothing, and the wait also slows down workers that ignore `retry_after`.
const WAIT_MAX: Duration = Duration::from_secs(1);
/// Longest pause before a worker returns, times the size factor.
const RETRY_AFTER_MAX: Duration = Duration::from_secs(3);
/// Shortest pause that a manager can name, because 0 lets the worker decide.
pub const RETRY_AFTER_MIN: Duration = Duration::from_millis(1);
/// Maximum time that a new session keeps its place while its connection does not take the first orders.
const HAND_OVER_MAX: Duration = Duration::from_secs(1);

/// The line of workers that want a session. Clones share it.
#[derive(Clone)]
pub struct Door {
    places: Arc<Semaphore>,
    line: Arc<Mutex<Line>>,
}

#[derive(Default)]
struct Line {
    /// The nodes that wait or were sent away, with [`Visitor::epoch`] and the time until which they are excused.
    waiting: BTreeMap<NodeId, (u64, Instant)>,
    /// Moving average of the time that a session needs to open.
    took: Duration,
}

/// A worker that wants a session.
#[derive(Clone, Copy, Debug)]
pub struct Visitor {
    pub node: NodeId,
    /// The epoch of the node's last session.
    pub epoch: u64,
    pub arrived: Instant,
    pub size_factor: u32,
    pub random: u128,
}

/// The right to open a session. Dropping it lets the next worker in.
pub struct Pass {
    door: Door,
    since: Instant,
    _place: OwnedSemaphorePermit,
}

impl Default for Door {
    fn default() -> Self {
        Self { places: Arc::new(Semaphore::new(AT_ONCE as usize)), line: Arc::default() }
    }
}

impl Door {
    fn line(&self) -> MutexGuard<'_, Line> {
        self.line.lock().unwrap_or_else(PoisonError::into_inner)
    }

    /// Returns whether a worker would have to wait.
    pub fn is_busy(&self) -> bool {
        self.places.available_permits() == 0
    }

    /// Waits for the visitor's turn. If that takes too long, returns the pause after which the visitor should return.
    pub async fn enter(&self, visitor: Visitor) -> Result<Pass, Duration> {
        let pass = |place| Pass { door: self.clone(), since: Instant::now(), _place: place };
        if let Ok(place) = Arc::clone(&self.places).try_acquire_owned() {
            return Ok(pass(place));
        }
        let deadline = visitor.arrived + WAIT_MAX * visitor.size_factor;
        self.line().waiting.insert(visitor.node, (visitor.epoch, deadline));
        let place = timeout_at(deadline, Arc::clone(&self.places).acquire_owned()).await;
        let mut line = self.line();
        if let Ok(Ok(place)) = place {
            line.waiting.insert(visitor.node, (visitor.epoch, Instant::now()));
            return Ok(pass(place));
        }
        // Spread the returns over the time that all waiting workers need at the current speed.
        let crowd = u32::try_from(line.waiting.len()).unwrap_or(u32::MAX);
        let needed = line.took.saturating_mul(crowd) / AT_ONCE;
        let longest = needed.min(RETRY_AFTER_MAX * visitor.size_factor);
        let pause = RETRY_AFTER_MIN + longest * (visitor.random % 1_000) as u32 / 1_000;
        line.waiting.insert(visitor.node, (visitor.epoch, Instant::now() + pause));
        Err(pause)
    }

    /// Records that the node is still waiting, for the next report to the leader. For `epoch`, see [`Visitor::epoch`].
    pub fn excuse(&self, node: NodeId, epoch: u64) {
        let (now, mut line) = (Instant::now(), self.line());
        let until = line.waiting.get(&node).map_or(now, |(_, until)| now.max(*until));
        line.waiting.insert(node, (epoch, until));
    }

    /// Returns the waiting nodes, for the leader. Their silence counts from the time at which they should return.
    pub fn facts(&self) -> Vec<SessionFact> {
        let (now, mut facts) = (Instant::now(), Vec::new());
        self.line().waiting.retain(|node, (epoch, until)| {
            let silent_ms = u64::try_from(now.saturating_duration_since(*until).as_millis()).unwrap_or(u64::MAX);
            facts.push(SessionFact {
                node: *node,
                epoch: *epoch,
                applied: 0,
                silent_ms,
                leaving: None,
                is_open: false,
                is_waiting: true,
            });
            *until > now
        });
        facts
    }
}

impl Pass {
    /// Lets the next worker in when the connection has taken all queued messages.
    pub async fn hand_over(self, down: &mpsc::Sender<Down>) {
        if self.door.is_busy() {
            // A worker that does not read must not keep the others out.
            let _ = timeout(HAND_OVER_MAX, down.reserve_many(down.max_capacity())).await;
        }
    }
}

impl Drop for Pass {
    fn drop(&mut self) {
        let mut line = self.door.line();
        line.took = (line.took * 7 + self.since.elapsed()) / 8;
    }
}

#[cfg(test)]
mod tests {
    use futures::future::join_all;
    use tokio::time::sleep;

    use super::*;

    fn visitor(node: u128, size_factor: u32) -> Visitor {
        Visitor { node: NodeId(node), epoch: 3, arrived: Instant::now(), size_factor, random: node * 7_919 }
    }

    async fn fill(door: &Door) -> Vec<Pass> {
        let passes = join_all((0..AT_ONCE).map(|node| door.enter(visitor(node.into(), 1)))).await;
        passes.into_iter().map(Result::unwrap).collect()
    }

    #[tokio::test(start_paused = true)]
    async fn a_worker_that_is_sent_away_counts_as_alive_until_it_should_return() {
        let door = Door::default();
        let _passes = fill(&door).await;
        assert_eq!(door.facts(), []);
        door.line().took = Duration::from_secs(1_000);
        let began = Instant::now();
        let pause = door.enter(Visitor { random: 500, ..visitor(99, 10) }).await.err().unwrap();
        assert_eq!((began.elapsed(), pause), (WAIT_MAX * 10, RETRY_AFTER_MAX * 5 + RETRY_AFTER_MIN));
        let silence = || door.facts().iter().map(|fact| (fact.node, fact.silent_ms)).collect::<Vec<_>>();
        sleep(pause / 2).await;
        assert_eq!(silence(), [(NodeId(99), 0)]);
        sleep(pause).await;
        assert!(matches!(silence()[..], [(_, 7_000..8_000)]));
        assert_eq!(silence(), []);
    }

    #[tokio::test(start_paused = true)]
    async fn a_crowd_gets_in_without_idle_time_whether_or_not_it_waits_as_told() {
        let opening = Duration::from_millis(400);
        for obeys in [true, false] {
            let (door, began) = (&Door::default(), Instant::now());
            let worker = |node| async move {
                let pass = loop {
                    match door.enter(visitor(node, 1)).await {
                        Ok(pass) => break pass,
                        Err(pause) if obeys => sleep(pause).await,
                        Err(_) => {}
                    }
                };
                sleep(opening).await;
                drop(pass);
            };
            join_all((0..50 * u128::from(AT_ONCE)).map(worker)).await;
            assert!((opening * 50..opening * 60).contains(&began.elapsed()), "{obeys}: {:?}", began.elapsed());
        }
    }

    #[tokio::test(start_paused = true)]
    async fn a_place_is_free_when_the_connection_has_taken_the_first_orders() {
        let door = Door::default();
        let mut passes = fill(&door).await;
        let (down, mut connection) = mpsc::channel(4);
        down.send(Down::Reported { number: 1 }).await.unwrap();
        let takes = async {
            sleep(HAND_OVER_MAX / 2).await;
            assert!(door.is_busy());
            connection.recv().await.unwrap();
        };
        let began = Instant::now();
        tokio::join!(passes.pop().unwrap().hand_over(&down), takes);
        assert_eq!((door.is_busy(), began.elapsed()), (false, HAND_OVER_MAX / 2));
    }
}
