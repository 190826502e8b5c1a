//! Commands wait for the cluster with these functions. Each takes an optional limit, and tells [`crate::patience`] what is pending.

use std::time::Duration;

use tokio::time::{Instant, sleep};

use crate::errors::{Error, Result};
use crate::patience::{waiting_for, waits_for};

/// The shortest and the longest pause between two looks. Between them, it is a tenth of the time so far.
const PAUSES: [Duration; 2] = [Duration::from_millis(10), Duration::from_millis(250)];

/// The result of one look at the cluster.
pub enum Look<T> {
    Done(T),
    /// The text tells the user what the command waits for.
    Pending(String),
}

/// Looks until the work is done or has failed. Returns `None` if it is still pending after the limit. A look is never
/// interrupted, so even a limit of 0 allows one.
///
/// # Errors
/// Returns the error of a look.
pub async fn until<T>(limit: Option<Duration>, mut look: impl AsyncFnMut() -> Result<Look<T>>) -> Result<Option<T>> {
    let (began, [mut pause, longest]) = (Instant::now(), PAUSES);
    loop {
        match look().await? {
            Look::Done(result) => return Ok(Some(result)),
            Look::Pending(what) => waits_for(what),
        };
        if limit.is_some_and(|limit| began.elapsed() >= limit) {
            return Ok(None);
        }
        sleep(pause).await;
        pause = pause.max(began.elapsed() / 10).min(longest);
    }
}

/// Like [`until`], but the end of the limit is an error that says what is pending.
///
/// # Errors
/// Returns the error of a look, or that of the limit.
pub async fn finish<T>(limit: Option<Duration>, look: impl AsyncFnMut() -> Result<Look<T>>) -> Result<T> {
    until(limit, look).await?.ok_or_else(|| late(limit.unwrap_or_default()))
}

/// Limits a command with several waits. Only use this if the cluster goes on by itself, or the user can repeat it.
///
/// # Errors
/// Returns the error of the work, or that of the limit.
pub async fn within<T>(limit: Option<Duration>, work: impl Future<Output = Result<T>>) -> Result<T> {
    at_most(limit, work).await.ok_or_else(|| late(limit.unwrap_or_default()))?
}

/// Like [`within`], but returns `None` at the limit.
pub async fn at_most<T>(limit: Option<Duration>, work: impl Future<Output = T>) -> Option<T> {
    match limit {
        Some(limit) => tokio::time::timeout(limit, work).await.ok(),
        None => Some(work.await),
    }
}

fn late(limit: Duration) -> Error {
    Error::Failed(format!("gave up waiting after {}: {}", rswarm_types::parse::format_duration(limit), waiting_for()))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[tokio::test(start_paused = true)]
    async fn a_wait_ends_at_its_limit_and_names_the_pending_work() {
        let (limit, pending) = (Some(Duration::from_secs(5)), async || Ok(Look::<()>::Pending("db stops".into())));
        for result in [finish(limit, pending).await, within(limit, finish(None, pending)).await] {
            assert_eq!(result.unwrap_err().to_string(), "gave up waiting after 5s: db stops");
        }
        assert_eq!(until(Some(Duration::ZERO), async || Ok(Look::Done(7))).await.unwrap(), Some(7));
    }
}
