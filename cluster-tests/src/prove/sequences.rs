//! Random sequences of commands, in the simulator and on real hosts.

use std::time::Duration;

use anyhow::{Result, bail};

use super::{Case, Counts, Part, require_lab};
use crate::sequences::{Failure, File, Played, Script, in_lab};
use crate::sim;

pub const SIMULATED: Part = Part {
    name: "sequences",
    weight: 2,
    short: 2,
    limit: Duration::from_secs(1_200),
    prepare: |_| Ok(None),
    run: |case| run(case, &Script::of(case.seed, false), &|script| Ok(sim::sequence(case.seed, script))),
};

pub const REAL: Part = Part {
    name: "real-sequences",
    weight: 3,
    short: 0,
    limit: Duration::from_secs(2_400),
    prepare: |_| require_lab().map(|()| None),
    run: |case| run(case, &Script::of(case.seed, true), &in_lab),
};

fn run(case: &Case, script: &Script, play: &dyn Fn(&Script) -> Result<Played>) -> Result<Counts> {
    let played = play(script)?;
    let Some(failure) = Failure::of(script, &played) else {
        let mut counts = Counts::default();
        counts.add("commands", played.accepted);
        counts.add("rows", played.rows);
        return Ok(counts);
    };
    let Failure { script, played, violation } = failure.shrink(play);
    let file = case.folder.join("commands.sh");
    let mut lines = vec![format!("# Script: {script}. $CI is a deployer's token, and $PROJECTS an empty folder.")];
    lines.extend(File::variables().iter().map(|(name, value)| format!("export {name}='{value}'")));
    std::fs::write(&file, [lines, played.transcript].concat().join("\n") + "\n")?;
    bail!("'{script}' with seed {} violates {violation}\nthe commands are in {}", case.seed, file.display())
}
