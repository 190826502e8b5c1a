//! Recent failures of external DNS servers. Servers that do not answer are asked last for a while. Pure functions
//! without I/O.

use std::collections::HashMap;
use std::net::SocketAddr;
use std::time::Instant;

use super::limits::{UPSTREAM_FAILURES_MAX, UPSTREAM_PENALTY};

/// DNS servers that have failed since their last answer.
#[derive(Debug, Default)]
pub struct Health {
    failed: HashMap<SocketAddr, Failed>,
}

#[derive(Debug)]
struct Failed {
    times: u32,
    /// From this time on, the next query tries the server at its normal position in the list.
    again_at: Instant,
}

impl Health {
    /// Returns the servers in the order in which to ask them. Servers that failed [`UPSTREAM_FAILURES_MAX`] times in a
    /// row come last.
    ///
    /// Once per [`UPSTREAM_PENALTY`], one query uses such a server at its normal position, to check whether it works
    /// again. This matters because the order may be intentional: the first server may be the only one that knows a
    /// company's internal names.
    pub fn order(&mut self, servers: &[SocketAddr], now: Instant) -> Vec<SocketAddr> {
        let (mut first, mut last) = (Vec::with_capacity(servers.len()), Vec::new());
        for server in servers {
            match self.failed.get_mut(server).filter(|f| f.times >= UPSTREAM_FAILURES_MAX) {
                Some(failed) if now < failed.again_at => last.push(*server),
                Some(failed) => {
                    failed.again_at = now + UPSTREAM_PENALTY;
                    first.push(*server);
                }
                None => first.push(*server),
            }
        }
        first.append(&mut last);
        first
    }

    pub fn answered(&mut self, server: SocketAddr) {
        self.failed.remove(&server);
    }

    /// Records that a server did not answer or was unreachable. Returns whether this moved it to the end of the list.
    pub fn failed(&mut self, server: SocketAddr, now: Instant) -> bool {
        // Forget servers that have not been in the list for a long time.
        self.failed.retain(|_, failed| now < failed.again_at + UPSTREAM_PENALTY);
        let failed = self.failed.entry(server).or_insert(Failed { times: 0, again_at: now });
        failed.times = failed.times.saturating_add(1);
        failed.again_at = now + UPSTREAM_PENALTY;
        failed.times == UPSTREAM_FAILURES_MAX
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_failing_server_is_tried_last_and_probed_until_it_recovers() {
        let [a, b, c] = [1, 2, 3].map(|n| SocketAddr::from(([10, 0, 0, n], 53)));
        let all = [a, b, c];
        let mut health = Health::default();
        let start = Instant::now();
        for time in 1..=UPSTREAM_FAILURES_MAX {
            assert_eq!(health.order(&all, start), all);
            assert_eq!(health.failed(a, start), time == UPSTREAM_FAILURES_MAX);
        }
        assert_eq!(health.order(&all, start), [b, c, a]);
        // After the penalty, one query asks `a` first again. Until `a` has answered, all other queries still ask it
        // last.
        let later = start + UPSTREAM_PENALTY;
        assert_eq!(health.order(&all, later), all);
        assert_eq!(health.order(&all, later), [b, c, a]);
        assert!(!health.failed(a, later));
        assert_eq!(health.order(&all, later), [b, c, a]);
        health.answered(a);
        assert_eq!(health.order(&all, later), all);
    }

    #[test]
    fn a_success_resets_the_failure_count_and_old_failures_expire() {
        let [a, b] = [1, 2].map(|n| SocketAddr::from(([10, 0, 0, n], 53)));
        let mut health = Health::default();
        let start = Instant::now();
        for _ in 0..3 * UPSTREAM_FAILURES_MAX {
            health.failed(a, start);
            health.answered(a);
        }
        assert_eq!(health.order(&[a, b], start), [a, b]);
        health.failed(a, start);
        health.failed(b, start + 3 * UPSTREAM_PENALTY);
        assert_eq!(health.failed.keys().collect::<Vec<_>>(), [&b]);
    }

    #[test]
    fn when_all_servers_fail_they_are_tried_in_their_original_order() {
        let all = [1, 2].map(|n| SocketAddr::from(([10, 0, 0, n], 53)));
        let mut health = Health::default();
        let start = Instant::now();
        for _ in 0..UPSTREAM_FAILURES_MAX {
            for server in all {
                health.failed(server, start);
            }
        }
        assert_eq!(health.order(&all, start), all);
    }
}
