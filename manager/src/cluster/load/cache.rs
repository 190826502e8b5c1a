//! Keeps the nodes' answers for one step, so that more callers cause no more questions.

use std::sync::{Arc, Mutex, PoisonError};
use std::time::Duration;

use futures::future::BoxFuture;
use rswarm_api::pb;
use rswarm_types::NodeId;
use rswarm_types::load::{LoadQuestion, STEP_MS};
use tokio::sync::{OnceCell, Semaphore};
use tokio::time::{Instant, timeout_at};
use tonic::Status;

/// Time for which an answer is used. It counts from the question, so a slow node does not make the values older.
const LIFE: Duration = Duration::from_millis(STEP_MS);
/// Maximum number of kept answers.
const ENTRIES_MAX: usize = 64;
/// Maximum number of different questions that the nodes get at the same time, and maximum time to wait for a turn.
const QUESTIONS_AT_ONCE: usize = 8;
const TURN_TIMEOUT: Duration = Duration::from_secs(5);

/// A question, and the only node that it is for.
type Key = (LoadQuestion, Option<NodeId>);

struct Entry {
    key: Key,
    asked: Instant,
    answer: Arc<OnceCell<pb::Load>>,
}

pub struct Cache {
    /// Oldest first.
    entries: Mutex<Vec<Entry>>,
    turns: Semaphore,
}

impl Default for Cache {
    fn default() -> Self {
        Self { entries: Mutex::default(), turns: Semaphore::new(QUESTIONS_AT_ONCE) }
    }
}

impl Cache {
    /// Returns a recent answer, or else that of `fresh`.
    ///
    /// # Cancel safety
    /// Another caller that waits for the same answer asks the nodes again.
    pub async fn get(&self, key: Key, fresh: BoxFuture<'_, pb::Load>) -> Result<pb::Load, Status> {
        let (answer, deadline) = (self.answer(key), Instant::now() + TURN_TIMEOUT);
        let ask = async move {
            match timeout_at(deadline, self.turns.acquire()).await {
                Ok(Ok(_turn)) => Ok(fresh.await),
                _ => Err(Status::resource_exhausted("too many clients ask for the load; try again in 10 seconds")),
            }
        };
        answer.get_or_try_init(move || ask).await.cloned()
    }

    fn answer(&self, key: Key) -> Arc<OnceCell<pb::Load>> {
        let mut entries = self.entries.lock().unwrap_or_else(PoisonError::into_inner);
        entries.retain(|entry| entry.asked.elapsed() < LIFE);
        if let Some(entry) = entries.iter().find(|entry| entry.key == key) {
            return Arc::clone(&entry.answer);
        }
        if entries.len() >= ENTRIES_MAX {
            entries.remove(0);
        }
        let answer = Arc::new(OnceCell::new());
        entries.push(Entry { key, asked: Instant::now(), answer: Arc::clone(&answer) });
        answer
    }
}

#[cfg(test)]
mod tests {
    use futures::FutureExt as _;
    use futures::future::join_all;
    use tokio::time::sleep;

    use super::*;

    /// Asks question number `steps`. The nodes would answer with `value` after `seconds`.
    async fn get(cache: &Cache, steps: u32, value: u64, seconds: u64) -> Option<u64> {
        let fresh = async move {
            sleep(Duration::from_secs(seconds)).await;
            pb::Load { start: value, ..pb::Load::default() }
        };
        let key = (LoadQuestion { steps, ..LoadQuestion::default() }, None);
        cache.get(key, fresh.boxed()).await.ok().map(|load| load.start)
    }

    #[tokio::test(start_paused = true)]
    async fn callers_share_an_answer_until_one_step_after_its_question() {
        let cache = Cache::default();
        let answers = join_all([get(&cache, 1, 10, 4), get(&cache, 1, 20, 4), get(&cache, 2, 30, 4)]).await;
        assert_eq!(answers, [Some(10), Some(10), Some(30)]);
        sleep(Duration::from_secs(5)).await;
        assert_eq!(get(&cache, 1, 40, 0).await, Some(10));
        sleep(Duration::from_secs(1)).await;
        assert_eq!(get(&cache, 1, 50, 0).await, Some(50));
    }

    #[tokio::test(start_paused = true)]
    async fn many_different_questions_neither_flood_the_nodes_nor_wait_forever() {
        let cache = Cache::default();
        let answers = join_all((0..100).map(|steps| get(&cache, steps, 1, 4))).await;
        assert_eq!(answers.iter().flatten().count(), 2 * QUESTIONS_AT_ONCE);
        assert_eq!(cache.entries.lock().unwrap().len(), ENTRIES_MAX);
    }
}
