//! Decides how often and after what pause a request to a registry is retried.

use std::time::Duration;

use crate::limits::{
    BLOB_TRIES_MAX, BUSY_DELAY_MS, RETRY_AFTER_MAX_S, RETRY_AFTER_SHORT_S, RETRY_AFTER_SUM_S, RETRY_DELAY_MS, TRIES_MAX,
};
use crate::registry::Purpose;
use crate::registry::error::RegistryError;

/// Remaining attempts and waiting time for one request or one blob.
#[derive(Clone)]
pub(crate) struct Patience {
    tries_max: u32,
    /// Maximum total wait that the registry can request, in seconds.
    wait_max_s: u64,
    tries: u32,
    waited_s: u64,
}

impl Patience {
    pub(crate) fn of(purpose: Purpose) -> Self {
        match purpose {
            Purpose::Resolve => Self::short(),
            Purpose::Pull | Purpose::Push => Self::long(),
            Purpose::Refresh => Self { tries_max: 1, wait_max_s: 0, ..Self::long() },
        }
    }

    /// Returns the limits for lookups during another operation, which the user is waiting for.
    pub(crate) fn short() -> Self {
        Self { wait_max_s: RETRY_AFTER_SHORT_S, ..Self::long() }
    }

    /// Returns the limits for operations that the user has requested, such as a pull.
    pub(crate) fn long() -> Self {
        Self { tries_max: TRIES_MAX, wait_max_s: RETRY_AFTER_SUM_S, tries: 1, waited_s: 0 }
    }

    /// Allows more attempts, because a failed blob can waste a large part of the download.
    pub(crate) fn for_blob(self) -> Self {
        if self.tries_max == 1 { self } else { Self { tries_max: BLOB_TRIES_MAX, ..self } }
    }

    /// Resets the limits after an attempt that made progress.
    pub(crate) fn renew(&mut self) {
        (self.tries, self.waited_s) = (1, 0);
    }

    /// Returns the pause before the next attempt, or `None` if the operation should fail.
    pub(crate) fn pause(&mut self, error: &RegistryError) -> Option<Duration> {
        if !error.is_transient() {
            return None;
        }
        if let Some(seconds) = error.retry_after_s() {
            // The registry is busy and said when to retry, so this does not count as a failed attempt.
            let seconds = seconds.max(1);
            self.waited_s += seconds;
            let is_bearable = seconds <= RETRY_AFTER_MAX_S && self.waited_s <= self.wait_max_s;
            return is_bearable.then(|| Duration::from_secs(seconds));
        }
        if self.tries >= self.tries_max {
            return None;
        }
        let first = if error.is_busy() { BUSY_DELAY_MS } else { RETRY_DELAY_MS };
        self.tries += 1;
        Some(Duration::from_millis(first << (self.tries - 2).min(16)))
    }
}

/// Returns a message for the user with the error and the time of the next attempt.
pub(crate) fn news(error: &RegistryError, pause: Duration) -> String {
    match pause.as_secs() {
        0 => error.to_string(),
        seconds => format!("{error}; retrying in {seconds} s"),
    }
}

/// Repeats an operation after temporary errors.
pub(crate) async fn retry<T, F: Future<Output = Result<T, RegistryError>>>(
    mut patience: Patience,
    tell: impl Fn(String),
    mut attempt: impl FnMut() -> F,
) -> Result<T, RegistryError> {
    loop {
        let error = match attempt().await {
            Ok(done) => return Ok(done),
            Err(error) => error,
        };
        let Some(pause) = patience.pause(&error) else { return Err(error) };
        tell(news(&error, pause));
        tokio::time::sleep(pause).await;
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn answer(status: u16, retry_after_s: Option<u64>) -> RegistryError {
        let (reference, registry, answer) = ("a".to_owned(), "b".to_owned(), String::new());
        RegistryError::Answer { reference, registry, status, answer, retry_after_s }
    }

    /// Returns the pauses until the error is final, in milliseconds.
    fn pauses(mut patience: Patience, error: &RegistryError) -> Vec<u128> {
        std::iter::from_fn(|| patience.pause(error)).map(|pause| pause.as_millis()).collect()
    }

    #[test]
    fn the_retry_delay_that_a_registry_requests_is_honoured() {
        assert_eq!(pauses(Patience::long(), &answer(429, Some(60))), [60_000; 15]);
        assert_eq!(pauses(Patience::short(), &answer(429, Some(5))), [5_000; 2]);
        assert_eq!(pauses(Patience::long(), &answer(503, Some(0))).len(), 900);
        assert!(pauses(Patience::long(), &answer(429, Some(3600))).is_empty());
        assert_eq!(pauses(Patience::long(), &answer(429, None)), [1000, 2000, 4000]);
        assert_eq!(pauses(Patience::long(), &answer(500, None)), [250, 500, 1000]);
        assert!(pauses(Patience::long(), &answer(404, None)).is_empty());
        let blob: u128 = pauses(Patience::long().for_blob(), &answer(502, None)).iter().sum();
        assert!((30_000..60_000).contains(&blob), "{blob}");
    }

    #[test]
    fn a_refresh_never_pauses() {
        for mut patience in [Patience::of(Purpose::Refresh), Patience::of(Purpose::Refresh).for_blob()] {
            assert_eq!([answer(429, Some(1)), answer(503, None)].map(|error| patience.pause(&error)), [None, None]);
        }
    }
}
