//! Simulated clusters with random faults. Also checks that a seed determines everything.

use std::sync::atomic::{AtomicU64, Ordering};
use std::time::Duration;

use rswarm_cluster_tests::sim::{
    Event, Events, Outcome, Story, absence, command, failover, loss, recovery, run, scaling,
};

/// Number of simulated clusters. Use `swarmsim` to run more.
const SEEDS: u64 = 80;
/// Number of simulated clusters that lose their managers.
const RECOVERY_SEEDS: u64 = 20;
/// Events that only these clusters have.
const OF_RECOVERY: [Event; 4] = [Event::Sealed, Event::Unlocked, Event::Forced, Event::Restored];

/// Returns the events of a run. If an invariant is violated, panics with the command that repeats the run.
fn holds(outcome: Outcome, story: Story) -> Events {
    let seed = outcome.seed;
    if let Some(violation) = outcome.violation {
        let last = outcome.trace.len().saturating_sub(30);
        let tail = outcome.trace[last..].join("\n");
        panic!("{tail}\nseed {seed} violated {violation}\nreplay with: {}", command(seed, story));
    }
    assert!(outcome.counts.entries > 30, "seed {seed} did nothing: {:?}", outcome.counts);
    outcome.events
}

/// Runs all seeds on all processors, and returns the events that did not occur in any of them.
fn never_seen(seeds: u64, events: impl Fn(u64) -> Events + Sync) -> Vec<Event> {
    let next = AtomicU64::new(1);
    let some = || {
        let numbers = std::iter::from_fn(|| Some(next.fetch_add(1, Ordering::Relaxed)));
        numbers.take_while(|seed| *seed <= seeds).map(&events).collect::<Vec<Events>>()
    };
    let processors = std::thread::available_parallelism().map_or(1, usize::from);
    let seen: Vec<Events> = std::thread::scope(|scope| {
        let threads: Vec<_> = (0..processors).map(|_| scope.spawn(some)).collect();
        threads.into_iter().flat_map(|thread| thread.join().expect("a seed failed, and has reported why")).collect()
    });
    assert_eq!(seen.len() as u64, seeds);
    Event::ALL.into_iter().filter(|event| seen.iter().all(|events| !events.contains_key(event))).collect()
}

#[test]
fn every_seed_holds_every_invariant_and_converges() {
    let never = never_seen(SEEDS, |seed| {
        let outcome = run(seed, true);
        assert!(outcome.counts.acknowledged > 0 || outcome.violation.is_some(), "seed {seed} did nothing");
        holds(outcome, Story::Quick)
    });
    // A quick run ends before a node stops waiting for its managers.
    let never: Vec<Event> = never.into_iter().filter(|event| *event != Event::RestartedAlone).collect();
    assert_eq!(never, OF_RECOVERY, "in none of the seeds did these happen");
}

#[test]
fn a_node_without_managers_restarts_only_the_tasks_that_no_other_node_gets() {
    let restarts = |seed| holds(run(seed, false), Story::Faults).contains_key(&Event::RestartedAlone);
    assert!((3..100).step_by(4).any(restarts), "no stranded worker has restarted a task");
}

#[test]
fn nodes_that_leave_at_any_moment_and_lost_managers_end_in_one_cluster() {
    let never = never_seen(RECOVERY_SEEDS, |seed| holds(recovery(seed), Story::Recovery));
    let missing: Vec<&Event> = OF_RECOVERY.iter().chain([&Event::Left]).filter(|event| never.contains(event)).collect();
    assert!(missing.is_empty(), "in none of the seeds did these happen: {missing:?}");
}

#[test]
fn the_loss_of_each_node_has_the_effects_that_were_foretold() {
    never_seen(4, |seed| holds(loss(seed), Story::Loss));
}

#[test]
fn faults_that_aim_at_the_managers_lose_nothing_and_stop_no_container() {
    never_seen(4, |seed| holds(failover(seed), Story::Failover));
}

#[test]
fn a_service_follows_its_load_through_faults_and_a_new_leader_waits_before_it_scales_down() {
    never_seen(2, |seed| holds(scaling(seed), Story::Scaling));
}

#[test]
fn the_same_seed_gives_the_same_trace_and_another_seed_another() {
    for seed in [3, 104] {
        let (first, second) = (run(seed, true), run(seed, true));
        let differs = first.trace.iter().zip(&second.trace).position(|(a, b)| a != b);
        let shown = differs.map(|at| (at, &first.trace[at], &second.trace[at]));
        assert_eq!(shown, None, "seed {seed}");
        assert_eq!((first.trace.len(), first.hash), (second.trace.len(), second.hash), "seed {seed}");
        assert_ne!(first.hash, run(seed + 1, true).hash);
    }
}

#[test]
fn a_worker_that_was_away_for_ten_minutes_catches_up_within_a_second() {
    let (outcome, right_after) = absence(1);
    assert!(outcome.violation.is_none(), "{:?}", outcome.violation);
    assert!(outcome.lasted > Duration::from_secs(600), "{:?}", outcome.lasted);
    let right_after = right_after.expect("it came back");
    eprintln!("right {right_after:?} after its return");
    assert!(right_after <= Duration::from_secs(1), "{right_after:?}");
}
