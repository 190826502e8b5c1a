//! A database with a managed volume in a simulated cluster. Also checks that the simulation notices a missing invariant.

use rswarm_cluster_tests::sim::{Act, Event, Moment, Story, command, volumes};

#[test]
fn a_database_survives_every_act() {
    for seed in 1..=Act::ALL.len() as u64 {
        let outcome = volumes(seed, &Act::of_seed(seed), None);
        if let Some(violation) = outcome.violation {
            let tail = outcome.trace[outcome.trace.len().saturating_sub(30)..].join("\n");
            panic!("{tail}\nseed {seed} violated {violation}\nreplay with: {}", command(seed, Story::Volumes));
        }
    }
}

#[test]
fn an_owner_that_boots_alone_serves_unless_its_data_may_be_elsewhere() {
    for (seed, moment) in (1..).zip(Moment::ALL) {
        let outcome = volumes(seed, &[Act::Boot(moment)], None);
        let tail = outcome.trace[outcome.trace.len().saturating_sub(30)..].join("\n");
        assert_eq!(outcome.violation, None, "{moment:?}:\n{tail}");
        assert!(moment != Moment::Idle || outcome.events.contains_key(&Event::RestartedAlone));
    }
}

/// A release build cannot switch invariants off.
#[cfg(debug_assertions)]
#[test]
fn without_any_one_invariant_there_is_a_violation() {
    use rswarm_types::volume::Invariant;

    const SEEDS: u64 = 4;
    for invariant in Invariant::ALL {
        let (act, harms): (Act, &[&str]) = match invariant {
            Invariant::IgnoresOldOrders => (Act::OldOrders, &["stuck volume"]),
            Invariant::SwitchNeedsSeal => (Act::MoveToStandby, &["older data"]),
            Invariant::AcceptsOnlyNewer => (Act::LateCopy, &["older copy"]),
            Invariant::PromoteWaitsForLease => (Act::Cut, &["two writers"]),
            Invariant::KeepsUnsealedData => (Act::PowerOff, &["destroyed write"]),
            Invariant::NoticesLostDisk => (Act::LostDisk, &["older data"]),
            Invariant::DoubtsNewEra => (Act::NewEra, &["stuck volume", "older data"]),
            Invariant::SurvivesRemovals => (Act::Removal, &["stuck volume", "destroyed write"]),
            barrier => unreachable!("{barrier:?} concerns several groups"),
        };
        let mut found = Vec::new();
        let harmful = (1..=SEEDS).find(|seed| {
            found.extend(volumes(*seed, &[act], Some(invariant)).violation);
            found.last().is_some_and(|violation| harms.contains(&violation.invariant))
        });
        let seed = harmful.unwrap_or_else(|| panic!("without {invariant:?}, {act:?} only caused {found:?}"));
        let violation = volumes(seed, &[act], None).violation;
        assert_eq!(violation, None, "seed {seed} of {act:?} also fails with {invariant:?}");
    }
}
