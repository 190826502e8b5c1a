//! The queue for password checks. Wrong passwords from one client, or for one route, hold only one place in it.

use std::collections::HashMap;
use std::net::IpAddr;
use std::sync::{Arc, LazyLock, Mutex, Weak};

use tokio::sync::{OwnedSemaphorePermit, Semaphore};

use crate::limits::PASSWORD_CHECKS_MAX;
use crate::lock;
use crate::memory::client_key;

static CHECKS: LazyLock<Arc<Semaphore>> = LazyLock::new(|| Arc::new(Semaphore::new(PASSWORD_CHECKS_MAX)));
static CLIENTS: LazyLock<Lines> = LazyLock::new(Lines::default);

/// The waiting checks of one route.
pub struct Turns {
    clients: Lines,
    route: Arc<Semaphore>,
}

/// One queue for each client that waits.
#[derive(Default)]
struct Lines(Mutex<HashMap<IpAddr, Weak<Semaphore>>>);

impl Turns {
    pub fn new() -> Self {
        Self { clients: Lines::default(), route: Arc::new(Semaphore::new(1)) }
    }

    /// Waits until a client may have a password checked. The turn ends when the result is dropped.
    pub async fn take(&self, client: IpAddr) -> Vec<OwnedSemaphorePermit> {
        let mut permits = Vec::new();
        // Each queue is first come, first served, and admits one check to the next queue.
        for queue in [self.clients.of(client), CLIENTS.of(client), Arc::clone(&self.route), Arc::clone(&CHECKS)] {
            permits.extend(queue.acquire_owned().await);
        }
        permits
    }
}

impl Lines {
    fn of(&self, client: IpAddr) -> Arc<Semaphore> {
        let mut lines = lock(&self.0);
        if lines.len() == lines.capacity() {
            lines.retain(|_, line| line.strong_count() > 0);
        }
        let known = lines.entry(client_key(client)).or_default();
        known.upgrade().unwrap_or_else(|| {
            let line = Arc::new(Semaphore::new(1));
            *known = Arc::downgrade(&line);
            line
        })
    }
}

#[cfg(test)]
mod tests {
    use futures::FutureExt as _;

    use super::*;

    #[test]
    fn a_client_that_guesses_holds_up_neither_other_routes_nor_other_clients() {
        let (attacked, other) = (Turns::new(), Turns::new());
        let (guesser, user) = (IpAddr::from([10, 0, 0, 1]), IpAddr::from([10, 0, 0, 2]));
        let running = attacked.take(guesser).now_or_never().unwrap();
        let mut guesses: Vec<_> = (0..100).map(|_| attacked.take(guesser).boxed()).collect();
        assert!(guesses.iter_mut().all(|guess| guess.now_or_never().is_none()));
        assert!(other.take(user).now_or_never().is_some());
        let mut login = attacked.take(user).boxed();
        assert!((&mut login).now_or_never().is_none());
        drop(running);
        assert!(guesses.iter_mut().all(|guess| guess.now_or_never().is_none()) && login.now_or_never().is_some());
    }
}
