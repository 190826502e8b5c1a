//! Runs blocking work, such as disk access, on separate threads.
//!
//! Like tokio's `spawn_blocking`, but compiled only once. tokio's version adds thousands of lines of machine code for
//! each kind of work.

use std::future::Future;
use std::pin::Pin;
use std::sync::{Arc, Mutex, PoisonError};
use std::task::{Context, Poll, ready};

use tokio::task::{JoinError, JoinHandle};
use tokio_util::task::TaskTracker;

type Work = Box<dyn FnOnce() + Send>;

/// Result of running work. If it is dropped, the work continues.
#[derive(Debug)]
pub struct Blocking<T> {
    task: JoinHandle<()>,
    result: Arc<Mutex<Option<T>>>,
}

/// Runs `work` on a separate thread.
pub fn blocking<T: Send + 'static>(work: impl FnOnce() -> T + Send + 'static) -> Blocking<T> {
    let (work, result) = kept(work);
    Blocking { task: begin(work), result }
}

/// Like [`blocking`], but the tracker waits for the work.
pub fn blocking_in<T: Send + 'static>(tasks: &TaskTracker, work: impl FnOnce() -> T + Send + 'static) -> Blocking<T> {
    let (work, result) = kept(work);
    Blocking { task: begin_in(tasks, work), result }
}

/// Wraps work in a closure that stores the result instead of returning it. All closures then have the same type, so
/// tokio's code is compiled only once.
fn kept<T: Send + 'static>(work: impl FnOnce() -> T + Send + 'static) -> (Work, Arc<Mutex<Option<T>>>) {
    let result = Arc::new(Mutex::new(None));
    let kept = Arc::clone(&result);
    let work = move || {
        let done = work();
        *kept.lock().unwrap_or_else(PoisonError::into_inner) = Some(done);
    };
    (Box::new(work), result)
}

fn begin(work: Work) -> JoinHandle<()> {
    tokio::task::spawn_blocking(work)
}

fn begin_in(tasks: &TaskTracker, work: Work) -> JoinHandle<()> {
    tasks.spawn_blocking(work)
}

impl<T> Future for Blocking<T> {
    type Output = Result<T, JoinError>;

    fn poll(mut self: Pin<&mut Self>, context: &mut Context<'_>) -> Poll<Self::Output> {
        ready!(Pin::new(&mut self.task).poll(context))?;
        let done = self.result.lock().unwrap_or_else(PoisonError::into_inner).take();
        Poll::Ready(Ok(done.expect("work that ended left its result, and is asked for it once")))
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[tokio::test]
    async fn a_result_is_returned_and_a_panic_is_reported() {
        assert_eq!(blocking(|| 7).await.unwrap(), 7);
        let tasks = TaskTracker::new();
        let panicked = blocking_in(&tasks, || panic!("on purpose")).await;
        assert!(panicked.map(|()| 0).unwrap_err().is_panic());
        tasks.close();
        tasks.wait().await;
    }
}
