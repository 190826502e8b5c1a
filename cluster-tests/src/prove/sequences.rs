//! Random sequences of commands, in the simulator and on real hosts.

use std::time::{Duration, Instant};

use anyhow::{Result, bail};

use super::{Case, Counts, Part, require_lab};
use crate::sequences::{File, Played, Script, in_lab};
use crate::sim;

pub const SIMULATED: Part = Part {
    name: "sequences",
    weight: 2,
    short: 2,
    limit: Duration::from_secs(1_200),
    prepare: |_| Ok(None),
    run: |case| run(case, Script::of(case.seed, false), &|script| Ok(sim::sequence(case.seed, script))),
};

pub const REAL: Part = Part {
    name: "real-sequences",
    weight: 3,
    short: 0,
    limit: Duration::from_secs(2_400),
    prepare: |_| require_lab().map(|()| None),
    run: |case| run(case, Script::of(case.seed, true), &in_lab),
};

/// Time after which a failed script is not shortened any further.
const SHRINK_FOR: Duration = Duration::from_secs(600);

fn run(case: &Case, mut script: Script, play: &dyn Fn(&Script) -> Result<Played>) -> Result<Counts> {
    let mut played = play(&script)?;
    let Some(mut violation) = played.violation.take() else {
        let mut counts = Counts::default();
        counts.add("commands", played.accepted);
        counts.add("rows", played.rows);
        return Ok(counts);
    };
    script.steps.truncate(played.steps);
    let began = Instant::now();
    let script = script.shrink(|shorter| {
        let Some(Ok(again)) = (began.elapsed() < SHRINK_FOR).then(|| play(shorter)) else { return false };
        let Some(same) = again.violation.clone().filter(|found| found.invariant == violation.invariant) else {
            return false;
        };
        (violation, played) = (same, again);
        true
    });
    let file = case.folder.join("commands.sh");
    let (managers, workers) = (script.managers, script.workers);
    let mut lines = vec![format!("# Managers: {managers}. Workers: {workers}. $CI is a deployer's token.")];
    lines.extend(File::variables().iter().map(|(name, value)| format!("export {name}='{value}'")));
    std::fs::write(&file, [lines, played.transcript].concat().join("\n") + "\n")?;
    let actions: Vec<_> = script.steps.iter().map(|step| step.action).collect();
    bail!("{actions:?} violates {violation}; the commands are in {}", file.display())
}
