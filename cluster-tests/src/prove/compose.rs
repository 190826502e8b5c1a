//! Random scripts for Compose projects, on Docker and on rswarm.

use std::time::{Duration, Instant};

use anyhow::{Result, bail};

use super::{Case, Counts, Part, Setting, require_lab};
use crate::compare::{Dockerd, Plan, play, previous_program};

/// Time after which a failed script is not shortened any further.
const SHRINK_FOR: Duration = Duration::from_secs(600);

pub const PART: Part = Part { name: "compose", weight: 3, short: 0, limit: Duration::from_secs(2_400), prepare, run };

fn prepare(_: &Setting) -> Result<Option<u64>> {
    require_lab()?;
    previous_program()?;
    Ok(None)
}

fn run(case: &Case) -> Result<Counts> {
    let plan = Plan::of(case.seed, true);
    let played = play(&plan.script(), Dockerd::Newest)?;
    let Some(mut failure) = played.failure else {
        let mut counts = Counts::default();
        counts.add("steps", played.steps as u64);
        played.excuses.iter().for_each(|name| counts.add(&format!("with \"{name}\""), 1));
        return Ok(counts);
    };
    let began = Instant::now();
    let plan = plan.shrink(played.steps, |simpler| {
        let Some(Ok(again)) = (began.elapsed() < SHRINK_FOR).then(|| play(simpler, Dockerd::Newest)) else {
            return false;
        };
        let Some(same) = again.failure.filter(|other| other.is_like(&failure)) else { return false };
        failure = same;
        true
    });
    let file = case.folder.join("steps.sh");
    std::fs::write(&file, plan.script().to_string())?;
    bail!("{failure}to play the shortest script: cargo xtask prove compose --script {}", file.display())
}
