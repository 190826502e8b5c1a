//! Limits the requests of each client, with the generic cell rate algorithm.

use std::collections::HashMap;
use std::net::{IpAddr, Ipv4Addr};
use std::sync::Mutex;
use std::time::Duration;

use tokio::time::Instant;

use crate::limits::RATED_CLIENTS_MAX;
use crate::lock;
use crate::memory::client_key;

/// Minimum time between two searches for clients that can be forgotten.
const SWEEP_PERIOD: Duration = Duration::from_secs(5);
/// Upper limit of the period and the burst, which keeps the sums of times from overflowing.
const YEAR: Duration = Duration::from_secs(365 * 24 * 3_600);

pub struct Limiter {
    /// Time that one request costs.
    cost: Duration,
    /// Time by which a client may be ahead.
    credit: Duration,
    clients: Mutex<Clients>,
}

#[derive(Default)]
struct Clients {
    /// Time at which each client has its whole burst again.
    paid_at: HashMap<IpAddr, Instant>,
    swept_at: Option<Instant>,
}

impl Limiter {
    pub fn new(average: u32, period: Duration, burst: u32) -> Self {
        let cost = period.min(YEAR).checked_div(average).unwrap_or_default();
        Self { cost, credit: cost.saturating_mul(burst.saturating_sub(1)).min(YEAR), clients: Mutex::default() }
    }

    /// Counts a request, or returns how long the client must wait.
    pub fn admit(&self, client: IpAddr, now: Instant) -> Result<(), Duration> {
        let mut clients = lock(&self.clients);
        if clients.swept_at.is_none_or(|at| now >= at + SWEEP_PERIOD) {
            clients.paid_at.retain(|_, at| *at > now);
            clients.swept_at = Some(now);
        }
        let mut key = client_key(client);
        if clients.paid_at.len() >= RATED_CLIENTS_MAX && !clients.paid_at.contains_key(&key) {
            key = Ipv4Addr::UNSPECIFIED.into();
        }
        let paid_at = clients.paid_at.entry(key).or_insert(now);
        let ahead = paid_at.saturating_duration_since(now);
        if ahead > self.credit {
            return Err(ahead - self.credit);
        }
        *paid_at = now + ahead + self.cost;
        Ok(())
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_client_gets_its_burst_and_then_the_average() {
        let (limiter, start) = (Limiter::new(10, Duration::from_secs(1), 3), Instant::now());
        let admit = |client: &str, ms| limiter.admit(client.parse().unwrap(), start + Duration::from_millis(ms));
        assert_eq!([0, 0, 0].map(|ms| admit("fd00::1", ms)), [Ok(()); 3]);
        assert_eq!(admit("fd00::2", 40), Err(Duration::from_millis(60)), "the same /64");
        assert_eq!(admit("fd01::1", 40), Ok(()));
        assert_eq!([100, 150, 200].map(|ms| admit("fd00::1", ms).is_ok()), [true, false, true]);
        let unlimited = Limiter::new(0, Duration::from_secs(1), 0);
        assert!((0..100).all(|_| unlimited.admit(Ipv4Addr::LOCALHOST.into(), start).is_ok()));
    }
}
