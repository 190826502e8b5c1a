//! Slows down failed sign-ins for each user and each address. Pure.
//!
//! An attempt counts before it is checked, so that parallel attempts gain nothing. A success takes it back.

use std::collections::{BTreeMap, VecDeque};
use std::net::{IpAddr, Ipv6Addr};
use std::time::Duration;

use rswarm_types::limits::NAME_LENGTH_MAX;
use tokio::time::Instant;

/// Number of failures without a delay, and the time between further attempts.
const OF_USER: (u32, Duration) = (5, Duration::from_secs(30));
const OF_ADDRESS: (u32, Duration) = (20, Duration::from_secs(10));
/// Maximum number of users and addresses with recent failures. Beyond it, only familiar addresses may try.
const KEYS_MAX: usize = 10_000;
/// Maximum number of remembered sign-ins.
const FAMILIAR_MAX: usize = 1_000;

/// The user and the address of an attempt.
#[derive(Clone, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub struct Attempt {
    /// `None` = the provider names the user later.
    user: Option<String>,
    address: String,
}

#[derive(Clone, Debug, PartialEq, Eq, PartialOrd, Ord)]
enum Key {
    User(String),
    Address(String),
    /// A user at an address from which that user has signed in. Strangers cannot lock the user out there.
    Familiar(Attempt),
}

#[derive(Default)]
pub struct Throttle {
    /// The time at which all failures of a key are forgiven.
    forgiven_at: BTreeMap<Key, Instant>,
    /// Successful attempts, oldest first.
    familiar: VecDeque<Attempt>,
}

impl Attempt {
    pub fn new(user: Option<&str>, address: &str) -> Self {
        let address = match address.parse::<IpAddr>().map(|address| address.to_canonical()) {
            // One host often has a whole /64.
            Ok(IpAddr::V6(address)) => Ipv6Addr::from_bits(address.to_bits() & (u128::MAX << 64)).to_string(),
            Ok(address) => address.to_string(),
            Err(_) => address.to_owned(),
        };
        Self { user: user.map(|user| user.chars().take(NAME_LENGTH_MAX + 1).collect()), address }
    }
}

impl Key {
    fn limit(&self) -> (u32, Duration) {
        if matches!(self, Self::Address(_)) { OF_ADDRESS } else { OF_USER }
    }
}

impl Throttle {
    /// Counts an attempt, or returns how long the client must wait.
    pub fn begin(&mut self, attempt: &Attempt, now: Instant) -> Result<(), Duration> {
        let keys = self.keys(attempt);
        if self.forgiven_at.len() >= KEYS_MAX {
            self.forgiven_at.retain(|_, at| *at > now);
            if self.forgiven_at.len() >= KEYS_MAX && !self.familiar.contains(attempt) {
                return Err(OF_USER.1);
            }
        }
        let wait = |key: &Key| {
            let (free, pause) = key.limit();
            self.forgiven_at.get(key)?.saturating_duration_since(now).checked_sub(pause * (free - 1))
        };
        if let Some(wait) = keys.iter().filter_map(wait).max().filter(|wait| !wait.is_zero()) {
            return Err(wait);
        }
        for key in keys {
            let pause = key.limit().1;
            let at = self.forgiven_at.entry(key).or_insert(now);
            *at = now.max(*at) + pause;
        }
        Ok(())
    }

    /// Takes back an attempt whose proof was right.
    pub fn succeeded(&mut self, attempt: &Attempt) {
        for key in self.keys(attempt) {
            if let Some(at) = self.forgiven_at.get_mut(&key) {
                *at = at.checked_sub(key.limit().1).unwrap_or(*at);
            }
        }
        if attempt.user.is_some() {
            self.familiar.retain(|known| known != attempt);
            if self.familiar.len() >= FAMILIAR_MAX {
                self.familiar.pop_front();
            }
            self.familiar.push_back(attempt.clone());
        }
    }

    fn keys(&self, attempt: &Attempt) -> Vec<Key> {
        if self.familiar.contains(attempt) {
            return vec![Key::Familiar(attempt.clone())];
        }
        attempt.user.clone().map(Key::User).into_iter().chain([Key::Address(attempt.address.clone())]).collect()
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    /// Returns how many of these attempts may be checked.
    fn allowed(throttle: &mut Throttle, now: Instant, attempts: impl Iterator<Item = (String, String)>) -> usize {
        attempts.filter(|(user, address)| throttle.begin(&Attempt::new(Some(user), address), now).is_ok()).count()
    }

    #[test]
    fn guesses_for_one_user_are_slowed_down_from_all_addresses() {
        let (mut throttle, now) = (Throttle::default(), Instant::now());
        let guesses = || (0..50).map(|host| ("ops".to_owned(), format!("192.0.2.{host}")));
        assert_eq!(allowed(&mut throttle, now, guesses()), 5);
        assert_eq!(throttle.begin(&Attempt::new(Some("ops"), "192.0.2.99"), now), Err(OF_USER.1));
        assert_eq!(allowed(&mut throttle, now + OF_USER.1, guesses()), 1);
        assert_eq!(allowed(&mut throttle, now + 100 * OF_USER.1, guesses()), 5);
    }

    #[test]
    fn guesses_from_one_ipv6_network_are_slowed_down_for_all_users() {
        let (mut throttle, now) = (Throttle::default(), Instant::now());
        assert_eq!(allowed(&mut throttle, now, (0..50).map(|n| (format!("user{n}"), format!("2001:db8::{n}")))), 20);
        assert_eq!(throttle.begin(&Attempt::new(None, "2001:db8:0:1::1"), now), Ok(()));
    }

    #[test]
    fn successes_do_not_count_and_strangers_cannot_lock_a_user_out_at_a_familiar_address() {
        let (mut throttle, now) = (Throttle::default(), Instant::now());
        let home = Attempt::new(Some("ops"), "198.51.100.1");
        for attempt in [&home, &Attempt::new(None, "198.51.100.1")].repeat(50) {
            assert_eq!(throttle.begin(attempt, now), Ok(()));
            throttle.succeeded(attempt);
        }
        let flood = (0..KEYS_MAX / 2 + 9).map(|n| (format!("user{n}"), format!("host{n}")));
        allowed(&mut throttle, now, std::iter::repeat_n(("ops".to_owned(), "192.0.2.1".to_owned()), 9).chain(flood));
        assert!(throttle.forgiven_at.len() <= KEYS_MAX + 1);
        assert_eq!((0..9).filter(|_| throttle.begin(&home, now).is_ok()).count(), 5);
    }
}
