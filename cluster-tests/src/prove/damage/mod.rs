//! Damaged disks: a node stops, one of its files is damaged, and it starts again. It must work, or print steps that
//! bring it back. Each case does this many times with one cluster.

mod harm;
mod stage;

use std::time::Duration;

use anyhow::{Context as _, Result};

use self::harm::Target;
use self::stage::Stage;
use super::{Case, Counts, Part, require_lab, with_logs};
use crate::sim::dice::Dice;
use rswarm_lab::cluster::Cluster;

pub const PART: Part = Part {
    name: "damage",
    weight: 3,
    short: SHORT.len() as u64,
    limit: Duration::from_secs(900),
    prepare: |_| require_lab().map(|()| None),
    run,
};

/// Number of managers, and whether they use autolock, in consecutive cases.
const CLUSTERS: [(usize, bool); 4] = [(1, false), (3, true), (1, true), (3, false)];
/// Damage in the first cases, which are the short run.
const SHORT: [&[Target]; 2] = [
    &[Target::LogTail, Target::Certificate, Target::Identity, Target::Ledger],
    &[Target::LogTail, Target::Snapshot, Target::Lock, Target::LogKeys],
];

fn run(case: &Case) -> Result<Counts> {
    let (managers, has_autolock) = CLUSTERS[case.number as usize % CLUSTERS.len()];
    let (cluster, dice) = (stage::hosts(managers)?, case.dice());
    let targets = targets(case.number, has_autolock, &dice);
    let has_ballast = case.number >= CLUSTERS.len() as u64 && dice.chance(30);
    with_logs(&cluster.lab, suffer_all(&cluster, &targets, has_autolock, has_ballast, &dice))
}

fn suffer_all(
    cluster: &Cluster,
    targets: &[Target],
    has_autolock: bool,
    has_ballast: bool,
    dice: &Dice,
) -> Result<Counts> {
    let mut stage = Stage::new(cluster, has_autolock, has_ballast)?;
    for (round, target) in targets.iter().enumerate() {
        stage.suffer(*target, &dice.fork()).with_context(|| format!("damage {round} ({target:?})"))?;
    }
    Ok(stage.counts)
}

/// Returns what a case damages, in order: each target twice, unless the case belongs to the short run.
fn targets(number: u64, has_autolock: bool, dice: &Dice) -> Vec<Target> {
    if let Some(short) = SHORT.get(number as usize) {
        return short.to_vec();
    }
    let mut all = Target::ALL.repeat(2);
    all.retain(|target| has_autolock || *target != Target::Lock);
    dice.shuffle(&mut all);
    all
}
