//! A few of the sequences of `cargo xtask prove sequences`. `RSWARM_SEEDS=100..200` plays others.

use rswarm_cluster_tests::sequences::{Action, Protection, Script, Step};
use rswarm_cluster_tests::sim;

#[test]
fn no_sequence_of_commands_loses_a_row_or_hides_a_failure() {
    let seeds = std::env::var("RSWARM_SEEDS").unwrap_or_else(|_| "0..24".into());
    let (first, end) = seeds.split_once("..").unwrap();
    let (mut failed, mut accepted) = (Vec::new(), 0);
    for seed in first.parse().unwrap()..end.parse().unwrap() {
        let script = Script::of(seed, false);
        let played = sim::sequence(seed, &script);
        if let Some(violation) = played.violation {
            let actions: Vec<_> = script.steps[..played.steps].iter().map(|step| step.action).collect();
            eprintln!("{}\nseed {seed}: {actions:?} violates {violation}\n", played.transcript.join("\n"));
            failed.push(seed);
        }
        accepted += played.accepted;
    }
    assert!(failed.is_empty(), "seeds {failed:?}");
    assert!(accepted > 0, "every command was refused");
}

#[test]
fn the_sequences_that_lost_data_in_0_4_0_lose_none() {
    use Action::*;
    let all: [&[Action]; 9] = [
        &[Deploy, RemoveStack, Drain, Deploy],
        &[Deploy, Rename],
        &[Deploy, RemoveStack, Join, Protect(Protection::Standby)],
        &[Deploy, Share, Redeploy],
        &[AddFolder, Join, UpdateDatabase],
        &[Protect(Protection::Failover), Deploy, Deploy, Reboot],
        &[Protect(Protection::Failover), Pin, Deploy, CutPower],
        &[Protect(Protection::Failover), Deploy, CutPower],
        &[Deploy, Canary, Rotate, BreakWeb],
    ];
    for (seed, actions) in (0..).zip(all) {
        let steps = actions.iter().map(|&action| Step { action, is_deployer: false, waits: true }).collect();
        let played = sim::sequence(seed, &Script { managers: 3, workers: 0, steps });
        assert!(
            played.violation.is_none() && played.rows > 0,
            "{:?}\n{}",
            played.violation,
            played.transcript.join("\n")
        );
    }
}

#[test]
fn managing_an_empty_volume_does_not_hide_the_loss_of_the_old_one() {
    let steps = [(Action::Deploy, true), (Action::RemoveNode, false), (Action::Protect(Protection::Standby), true)];
    for (seed, next) in (0..6).zip([Action::Deploy, Action::UpdateDatabase, Action::Drain].into_iter().cycle()) {
        let steps = steps.into_iter().chain([(next, true)]);
        let steps = steps.map(|(action, waits)| Step { action, is_deployer: false, waits }).collect();
        let played = sim::sequence(seed, &Script { managers: 1, workers: 2, steps });
        assert!(played.violation.is_none(), "seed {seed}: {:?}\n{}", played.violation, played.transcript.join("\n"));
    }
}
