//! Tests gossip between several hundred nodes in virtual time. `examples/gossipsim` measures the same values in larger
//! clusters.

#[path = "../examples/gossipsim/scenarios.rs"]
mod scenarios;
#[path = "../examples/gossipsim/world.rs"]
mod world;

use std::time::Duration;

use scenarios::Figures;
use world::Fault;

const SEED: u64 = 20_261_121;

fn ms(millis: u64) -> Duration {
    Duration::from_millis(millis)
}

/// Checks that no healthy node declared another healthy node dead, and that all nodes agree at the end.
fn assert_calm(figures: &Figures) {
    assert_eq!((figures.false_deaths, figures.flapped, figures.disagreeing), (0, 0, 0), "{figures}");
}

#[test]
fn one_seed_gives_one_outcome() {
    let run = |seed| scenarios::ten_at_once(60, 1, seed);
    assert_eq!(run(SEED), run(SEED));
    assert_ne!(run(SEED).all, run(SEED + 1).all);
}

#[test]
fn a_dead_node_is_known_within_three_seconds_by_all() {
    for nodes in [5, 100] {
        let figures = scenarios::deaths(nodes, 1, 5, SEED);
        assert_calm(&figures);
        let (first, all) = (figures.first.unwrap(), figures.all.unwrap());
        assert!(first.0 < ms(2_000) && all.1 < ms(3_000), "{figures}");
    }
}

#[test]
fn ten_deaths_at_once_are_one_batch() {
    let figures = scenarios::ten_at_once(300, 1, SEED);
    assert_calm(&figures);
    assert!(figures.agreed.unwrap() < ms(4_000), "{figures}");
}

#[test]
fn packet_loss_causes_no_false_deaths_and_under_10_kilobytes_a_second() {
    for loss in [1, 10] {
        let figures = scenarios::quiet(100, loss, 20, SEED);
        assert_calm(&figures);
        assert!(figures.bytes_per_node_second < 10_000, "{figures}");
    }
}

#[test]
fn a_faulty_node_harms_no_healthy_one() {
    let faults: [(&str, &[Fault]); 4] = [
        ("deaf", &[Fault::Deaf(80)]),
        ("mute", &[Fault::Mute(80)]),
        ("stolen", &[Fault::Stolen(ms(1_000))]),
        ("blocked", &[Fault::Deaf(100)]),
    ];
    for (name, faults) in faults {
        let figures = scenarios::faulty(name, 100, faults, 20, SEED);
        assert_calm(&figures);
        assert_eq!(figures.false_suspicions, 0, "{figures}");
        assert!(figures.all.unwrap().1 < ms(4_000) && figures.bytes_per_node_second < 3_000, "{figures}");
    }
}

#[test]
fn many_simultaneous_joins_disturb_no_member() {
    assert_calm(&scenarios::join(200, SEED));
}

#[test]
fn a_withdrawal_is_everywhere_within_a_second() {
    let figures = scenarios::withdrawal(300, 1, 1, SEED);
    assert!(figures.spread.unwrap()[2] < ms(1_000), "{figures}");
}

#[test]
fn the_halves_of_a_partition_merge_soon_after_it_heals() {
    let figures = scenarios::partition(60, 10, SEED);
    assert_eq!(figures.disagreeing, 0, "{figures}");
    assert!(figures.agreed.unwrap() < ms(15_000), "{figures}");
}
