//! Runs computations that read many objects on other threads, so that heartbeats and Raft do not wait for them.

use std::sync::Arc;

use tokio::sync::Semaphore;
use tonic::Status;

/// Number of objects up to which a computation takes about a millisecond, and is not worth a change of threads.
const OBJECTS_IN_PLACE_MAX: usize = 1_000;
/// Maximum number of computations at the same time. It limits the memory of their results.
const THREADS_MAX: usize = 4;

/// Clones share the limit.
#[derive(Clone)]
pub(super) struct Threads(Arc<Semaphore>);

impl Default for Threads {
    fn default() -> Self {
        Self(Arc::new(Semaphore::new(THREADS_MAX)))
    }
}

impl Threads {
    /// Returns the result of `work`, which reads up to this number of objects.
    pub async fn run<T: Send + 'static>(
        &self,
        objects: usize,
        work: impl FnOnce() -> T + Send + 'static,
    ) -> Result<T, Status> {
        if objects <= OBJECTS_IN_PLACE_MAX {
            return Ok(work());
        }
        let failed = |error: String| Status::internal(format!("the manager could not compute the answer: {error}"));
        let place = Arc::clone(&self.0).acquire_owned().await.map_err(|error| failed(error.to_string()))?;
        let running = tokio::task::spawn_blocking(move || {
            // The work continues if the caller leaves, so it keeps its place until it ends.
            let _place = place;
            work()
        });
        running.await.map_err(|error| failed(error.to_string()))
    }
}

#[cfg(test)]
mod tests {
    use std::thread::current;

    use super::*;

    #[tokio::test]
    async fn only_large_computations_leave_the_runtime() {
        let threads = Threads::default();
        assert_eq!(threads.run(OBJECTS_IN_PLACE_MAX, || current().id()).await.unwrap(), current().id());
        assert_ne!(threads.run(OBJECTS_IN_PLACE_MAX + 1, || current().id()).await.unwrap(), current().id());
    }
}
