//! Plays the saved scripts in `cluster-tests/compose/`, and five random ones, on Docker and on rswarm.
#![expect(clippy::unwrap_used, reason = "tests")]

use std::collections::BTreeSet;

use rswarm_cluster_tests::compare::{Dockerd, Plan, Played, Script, excuses, play};

/// Number of labs at a time. They mostly wait.
const AT_ONCE: usize = 3;

fn play_all(scripts: &[Script]) -> Vec<Played> {
    let play_one = |script: &Script| {
        let played = play(script, Dockerd::Usual).unwrap();
        if let Some(failure) = &played.failure {
            panic!("{script}\n{failure}");
        }
        played
    };
    std::thread::scope(|scope| {
        let shares = scripts.chunks(scripts.len().div_ceil(AT_ONCE));
        let threads: Vec<_> =
            shares.map(|share| scope.spawn(|| share.iter().map(play_one).collect::<Vec<_>>())).collect();
        threads.into_iter().flat_map(|thread| thread.join().unwrap()).collect()
    })
}

#[test]
fn the_saved_scripts_pass_and_need_every_excuse() {
    let files = std::fs::read_dir(concat!(env!("CARGO_MANIFEST_DIR"), "/compose")).unwrap();
    let scripts: Vec<Script> =
        files.map(|file| std::fs::read_to_string(file.unwrap().path()).unwrap().parse().unwrap()).collect();
    let mut unused: BTreeSet<&str> = excuses::all().map(|excuse| excuse.name).collect();
    for (script, played) in scripts.iter().zip(play_all(&scripts)) {
        assert!(played.steps + 1 >= script.steps.len(), "an excuse has ended this script early:\n{script}{played:?}");
        unused.retain(|name| !played.excuses.contains(name));
    }
    assert!(unused.is_empty(), "remove these excuses, or add a script that needs them: {unused:?}");
}

#[test]
fn five_random_scripts_give_the_same_facts_as_docker() {
    let scripts: Vec<Script> = (0..5).map(|seed| Plan::of(seed, false).script()).collect();
    assert!(play_all(&scripts).iter().all(|played| played.steps > 1));
}
