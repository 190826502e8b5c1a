//! Lets sessions that need the latest state at the same time ask the majority only once.

use std::sync::Arc;
use std::sync::atomic::{AtomicU64, Ordering};

use tokio::sync::{Mutex, watch};

use crate::cluster::consensus::machine::Snapshot;
use crate::cluster::consensus::{Consensus, ReadError};

/// One read at a time. Clones share it.
#[derive(Clone, Default)]
pub struct SharedRead(Arc<Inner>);

#[derive(Default)]
struct Inner {
    turn: Mutex<()>,
    /// Number of reads that have begun.
    begun: AtomicU64,
    /// The number of the last finished read, and its error.
    finished: watch::Sender<(u64, Option<ReadError>)>,
}

impl SharedRead {
    /// Like [`Consensus::read`]. The result comes from a read that began after this call, as leases require.
    pub async fn latest(&self, consensus: &Consensus) -> Result<Snapshot, ReadError> {
        self.share(async { consensus.read().await.map(drop) }).await?;
        Ok(consensus.local())
    }

    /// Cancel safe: if the caller that reads is dropped, the next one reads.
    async fn share(&self, read: impl Future<Output = Result<(), ReadError>>) -> Result<(), ReadError> {
        let Inner { turn, begun, finished } = &*self.0;
        let (before, mut results) = (begun.load(Ordering::SeqCst), finished.subscribe());
        let shared = async { results.wait_for(|(number, _)| *number > before).await.map(|last| last.1.clone()) };
        let _turn = tokio::select! {
            biased;
            Ok(error) = shared => return error.map_or(Ok(()), Err),
            turn = turn.lock() => turn,
        };
        let number = begun.fetch_add(1, Ordering::SeqCst) + 1;
        let result = read.await;
        finished.send_replace((number, result.clone().err()));
        result
    }
}

#[cfg(test)]
mod tests {
    use std::time::Duration;

    use futures::future::join_all;
    use tokio::time::{sleep, timeout};

    use super::*;

    const TIME: Duration = Duration::from_millis(10);

    /// A read that fails with its own number.
    async fn read(count: &AtomicU64) -> Result<(), ReadError> {
        let number = count.fetch_add(1, Ordering::Relaxed) + 1;
        sleep(TIME).await;
        Err(ReadError(number.to_string()))
    }

    #[tokio::test(start_paused = true)]
    async fn callers_share_the_next_read_but_never_one_that_has_begun() {
        let (shared, count) = (SharedRead::default(), AtomicU64::new(0));
        let results = join_all((0..20).map(|_| shared.share(read(&count)))).await;
        let numbers: Vec<String> = results.into_iter().map(|result| result.unwrap_err().0).collect();
        assert_eq!(numbers[0], "1");
        assert_eq!(numbers[1..], ["2"; 19]);
    }

    #[tokio::test(start_paused = true)]
    async fn the_next_caller_reads_if_the_reader_has_left() {
        let (shared, count) = (SharedRead::default(), AtomicU64::new(0));
        let leaves = async { timeout(TIME / 2, shared.share(read(&count))).await.is_err() };
        let (has_left, result) = tokio::join!(leaves, shared.share(read(&count)));
        assert_eq!((has_left, result), (true, Err(ReadError("2".into()))));
    }
}
