//! Recorded histories: clients use real managers while their leader fails, and a checker judges all answers. The part
//! `upgrades` does the same while the previous release is replaced node by node.

mod check;
mod clients;
mod digests;
mod stage;

use std::path::{Path, PathBuf};
use std::process::Command;
use std::time::Duration;

use anyhow::{Context as _, Result, bail, ensure};
use rswarm_types::level::version_of;
use rswarm_types::limits::FEATURE_LEVEL;

use self::check::{Action, Operation, Outcome, Verdict, check, with_stale_read};
use self::stage::{Fault, MANAGERS, Stage, WORKERS};
use super::{Case, Counts, Part, Setting, old_program, require_lab, with_logs};
use crate::sim::dice::Dice;
use rswarm_lab as lab;

const LIMIT: Duration = Duration::from_secs(900);

pub const PART: Part = Part {
    name: "histories",
    weight: 4,
    short: 1,
    limit: LIMIT,
    prepare: |_| require_lab().map(|()| None),
    run: histories,
};

pub const UPGRADES: Part =
    Part { name: "upgrades", weight: 2, short: 0, limit: LIMIT, prepare: prepare_upgrades, run: upgrades };

/// Number of faults in consecutive cases. The first case is the one of the short run.
const FAULTS: [usize; 3] = [3, 8, 8];
/// A history proves little unless it has at least this many acknowledged writes, and this many reads.
const SUCCESSES_MIN: u64 = 30;

fn histories(case: &Case) -> Result<Counts> {
    let dice = case.dice();
    let mut faults = faults(&dice).take(FAULTS[case.number as usize % FAULTS.len()]);
    record(case, &lab::binary()?, &dice, |stage| faults.try_for_each(|fault| stage.suffer(fault, None)))
}

fn upgrades(case: &Case) -> Result<Counts> {
    let (dice, old, new) = (case.dice(), previous_release()?, lab::binary()?);
    let steps: Vec<((&'static str, bool), Fault)> = upgrade_order(&dice).into_iter().zip(faults(&dice)).collect();
    record(case, &old, &dice, |stage| {
        for (done, &((name, is_new), fault)) in steps.iter().enumerate() {
            let level = stage.compare_states()?;
            ensure!(level == FEATURE_LEVEL - 1, "the feature level is {level} after {done} of {} steps", steps.len());
            stage.suffer(fault, Some((name, if is_new { new.as_path() } else { old.as_path() })))?;
            stage.start_tasks();
        }
        stage.await_level(FEATURE_LEVEL);
        // The managers must also recover from a log that has entries of both levels.
        stage.suffer(Fault::PowerFailure, None)
    })
}

fn prepare_upgrades(_: &Setting) -> Result<Option<u64>> {
    require_lab()?;
    let (program, wanted) = (previous_release()?, format!("rswarm {}", version_of(FEATURE_LEVEL - 1)));
    let output = Command::new(&program).arg("--version").output();
    let output = output.with_context(|| format!("cannot run RSWARM_OLD={}", program.display()))?;
    let version = String::from_utf8_lossy(&output.stdout);
    ensure!(version.starts_with(&wanted), "RSWARM_OLD={} is {:?}, not {wanted}", program.display(), version.trim());
    Ok(None)
}

fn previous_release() -> Result<PathBuf> {
    old_program().with_context(|| format!("set RSWARM_OLD to the program of rswarm {}", version_of(FEATURE_LEVEL - 1)))
}

/// Returns each fault once, in a random order.
fn faults(dice: &Dice) -> std::array::IntoIter<Fault, 8> {
    let mut all = Fault::ALL;
    dice.shuffle(&mut all);
    all.into_iter()
}

/// Returns the nodes in a random order, each with whether it gets the new program. In half of the orders, one node goes
/// back to the old program and is upgraded again, while the last node still keeps the feature level down.
fn upgrade_order(dice: &Dice) -> Vec<(&'static str, bool)> {
    let mut steps: Vec<(&'static str, bool)> = MANAGERS.into_iter().chain(WORKERS).map(|name| (name, true)).collect();
    dice.shuffle(&mut steps);
    if dice.chance(50) {
        let at = dice.between(1, steps.len() as u64) as usize;
        let (name, _) = steps[dice.below(at as u64) as usize];
        steps.insert(at, (name, true));
        steps.insert(at, (name, false));
    }
    steps
}

/// Records the history of a new cluster during `script`, and judges it.
fn record(
    case: &Case,
    program: &Path,
    dice: &Dice,
    script: impl FnOnce(&mut Stage<'_>) -> Result<()>,
) -> Result<Counts> {
    let cluster = stage::hosts(program)?;
    let result = Stage::new(&cluster, program, case, dice.fork()).and_then(|mut stage| {
        script(&mut stage)?;
        let (history, mut counts) = stage.finish()?;
        counts.merge(&judge(&history, dice.number())?);
        Ok(counts)
    });
    with_logs(&cluster.lab, result)
}

/// Checks that a history is linearizable and long enough, and that the checker rejects it with one stale read.
fn judge(history: &[Operation], choice: u64) -> Result<Counts> {
    match check(history) {
        Verdict::Linearizable => {}
        Verdict::Impossible(key) => bail!("the operations on key {key} in history.log are not linearizable"),
        Verdict::Undecided(key) => bail!("the checker reached its limit for key {key} in history.log"),
    }
    let mut counts = Counts::default();
    for operation in history {
        let figure = match operation.action {
            Action::Read { .. } => "reads",
            Action::Create { .. } | Action::Update { outcome: Outcome::Applied(_), .. } => "acknowledged writes",
            Action::Update { outcome: Outcome::Stale(_) | Outcome::NoLeader, .. } => "refused writes",
            Action::Update { outcome: Outcome::Unknown, .. } => "unknown outcomes",
        };
        counts.add(figure, 1);
    }
    for figure in ["acknowledged writes", "reads"] {
        let count = counts.0.get(figure).copied().unwrap_or_default();
        ensure!(count >= SUCCESSES_MIN, "the history has only {count} {figure}; it needs {SUCCESSES_MIN}");
    }
    let verdict = check(&with_stale_read(history, choice).context("no read in the history follows two writes")?);
    ensure!(
        matches!(verdict, Verdict::Impossible(_)),
        "the checker says {verdict:?} about a history with a stale read"
    );
    counts.add("broken histories rejected", 1);
    Ok(counts)
}

#[cfg(test)]
mod tests {
    use std::collections::{BTreeMap, BTreeSet};

    use super::*;

    /// Returns a history in which one client writes and reads in turn.
    fn history(writes: u64) -> Vec<Operation> {
        let round = |n: u64| {
            let outcome = Outcome::Applied(n + 1);
            [Action::Update { from: n, value: n, outcome }, Action::Read { version: n + 1, value: n }]
        };
        let actions = std::iter::once(Action::Create { version: 1 }).chain((1..=writes).flat_map(round));
        let timed = (0_u64..).step_by(2).zip(actions);
        timed.map(|(at, action)| Operation { key: 0, manager: 0, began_us: at, ended_us: at + 1, action }).collect()
    }

    #[test]
    fn only_a_linearizable_history_with_enough_successes_passes() {
        let counts = judge(&history(SUCCESSES_MIN), 5).unwrap();
        assert_eq!((counts.0["reads"], counts.0["broken histories rejected"]), (SUCCESSES_MIN, 1));
        for (history, text) in [
            (Vec::new(), "only 0 acknowledged writes"),
            (history(SUCCESSES_MIN - 1), "only 29 reads"),
            (with_stale_read(&history(SUCCESSES_MIN), 5).unwrap(), "not linearizable"),
        ] {
            let error = judge(&history, 5).unwrap_err().to_string();
            assert!(error.contains(text), "{error}");
        }
    }

    #[test]
    fn upgrades_take_every_order_and_leave_an_old_node_until_the_last_step() {
        let (mut orders, mut lengths) = (BTreeSet::new(), BTreeSet::new());
        for seed in 0..3_000 {
            let steps = upgrade_order(&Dice::new(seed));
            let mut is_new: BTreeMap<&str, bool> = MANAGERS.into_iter().chain(WORKERS).map(|n| (n, false)).collect();
            for &(name, to_new) in &steps {
                assert!(is_new.values().any(|is_new| !is_new), "{steps:?}");
                assert_eq!(is_new.insert(name, to_new), Some(!to_new), "{steps:?}");
            }
            assert!(is_new.values().all(|is_new| *is_new), "{steps:?}");
            lengths.insert(steps.len());
            orders.extend((steps.len() == 5).then_some(steps));
        }
        assert_eq!((orders.len(), lengths), (120, BTreeSet::from([5, 7])));
    }
}
