//! On the leader: polls the repositories that stacks follow, and the registries of services with `--auto-update`.

mod backup;
mod confined;
mod git;
mod images;

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;
use std::time::Duration;

use futures::stream::FuturesUnordered;
use futures::{FutureExt as _, StreamExt as _};
use rswarm_manager::cluster::consensus::Consensus;
use rswarm_reconcile::follow::must_wait;
use rswarm_types::follow::Follow;
use tokio::time::{Instant, sleep};
use tokio_util::sync::CancellationToken;

use crate::daemon::Daemon;

/// Time between two looks at the state.
const LOOK: Duration = Duration::from_secs(1);
/// Longest wait after a poll that failed, also for stacks that only have a webhook.
const RETRY: Duration = Duration::from_secs(60);
/// Maximum number of repositories that are polled or deployed at once.
const AT_ONCE: usize = 8;

pub async fn run(daemon: Arc<Daemon>, stop: CancellationToken) {
    let leader = || daemon.membership.view().manager().map(|own| own.core().consensus.clone()).filter(Consensus::leads);
    let terms = async {
        loop {
            sleep(rswarm_manager::in_step(LOOK)).await;
            let Some(consensus) = leader() else { continue };
            let term = async {
                while leader().is_some_and(|now| crate::manager_role::is_same_run(&now, &consensus)) {
                    sleep(rswarm_manager::in_step(LOOK)).await;
                }
            };
            tokio::select! {
                () = term => {}
                () = repositories(&daemon, &consensus).boxed() => {}
                () = images::follow(&daemon, &consensus).boxed() => {}
            }
        }
    };
    let _: Option<()> = stop.run_until_cancelled(terms).await;
}

async fn repositories(daemon: &Daemon, consensus: &Consensus) {
    let (mut polled, mut busy, mut polls) =
        (BTreeMap::<String, Instant>::new(), BTreeSet::new(), FuturesUnordered::new());
    let mut retries = BTreeMap::<String, git::Retries>::new();
    loop {
        let mut all: Vec<_> =
            consensus.peek(|now| now.state.follows().filter(|follow| follow.pause.is_empty()).cloned().collect());
        polled.retain(|stack, _| all.iter().any(|follow| follow.stack == *stack));
        retries.retain(|stack, _| polled.contains_key(stack));
        let wall = consensus.wall();
        all.retain(|follow| !consensus.peek(|now| must_wait(&now.state, follow, wall)));
        all.sort_by_key(|follow| polled.get(&follow.stack).copied());
        for follow in all {
            let since = polled.get(&follow.stack).map(Instant::elapsed);
            if is_due(&follow, since) && polls.len() < AT_ONCE && busy.insert(follow.stack.clone()) {
                let mut own = retries.remove(&follow.stack).unwrap_or_default();
                polls.push(async move {
                    git::poll(daemon, consensus, &follow, &mut own).await;
                    (follow.stack.clone(), own)
                });
            }
        }
        tokio::select! {
            () = sleep(rswarm_manager::in_step(LOOK)) => {}
            Some((stack, own)) = polls.next() => {
                retries.insert(stack.clone(), own);
                busy.remove(&stack);
                polled.insert(stack, Instant::now());
            }
        }
    }
}

/// Returns whether to poll a repository now. `since` is the time since this leader's last poll, if it has made one.
fn is_due(follow: &Follow, since: Option<Duration>) -> bool {
    let periods = [
        (!follow.spec.every.is_zero(), follow.spec.every),
        (!follow.poll_error.is_empty(), RETRY),
        (follow.asked > follow.answered || follow.attempt.is_some(), LOOK / 2),
    ];
    periods.into_iter().any(|(applies, period)| applies && since.is_none_or(|since| since >= period))
}

/// Returns whether two errors have the same cause. Their numbers, such as times, differ in each attempt.
fn is_same_error(one: &str, other: &str) -> bool {
    let words = |text: &str| {
        text.split([' ', '/']).filter(|word| !word.contains(|c: char| c.is_ascii_digit())).collect::<String>()
    };
    words(one) == words(other)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_new_leader_fetches_a_stack_without_polls_only_on_request() {
        let mut follow = Follow::default();
        assert!(!is_due(&follow, None));
        assert!(is_due(&Follow { asked: 1, ..follow.clone() }, None));
        follow.spec.every = Duration::from_secs(10);
        assert!(is_due(&follow, None) && !is_due(&follow, Some(LOOK)));
    }
}
