//! Holds the simulator to account: it must find each bug in `cluster-tests/bugs/` within the seeds that its patch states.
//!
//! `xtask/src/prove/bugs.rs` builds one simulator with all patches. An environment variable switches one of them on.

use std::fs::File;
use std::path::{Path, PathBuf};
use std::process::Command;
use std::time::Duration;

use anyhow::{Context as _, Result, bail, ensure};

use super::{Case, Counts, Part, Setting};

pub const PART: Part = Part { name: "bugs", weight: 3, short: 0, limit: Duration::from_secs(3_600), prepare, run };

const PATCHES: &str = concat!(env!("CARGO_MANIFEST_DIR"), "/bugs");
/// Variable with the name of the bug that is switched on.
const SWITCH: &str = "RSWARM_BUG";
/// Time limit for one seed, in seconds. A bug can make the simulator spin without any virtual time passing.
const SEED_LIMIT_S: &str = "120";
/// The simulator's options that select a story.
const STORIES: [&str; 6] = ["quick", "failover", "recovery", "scaling", "volumes", "boots"];

/// The head of a patch.
#[derive(Debug, PartialEq, Eq)]
struct Bug {
    name: String,
    story: String,
    /// One of the seeds from 1 to this one must find the bug.
    seeds: u64,
}

/// How a simulation ended.
#[derive(Debug, PartialEq, Eq)]
enum Ending {
    Passed,
    /// Contains the name of the invariant, or of the story's own check.
    Violated(String),
    /// The simulator panicked or did not end. That is no find, because no check has noticed anything.
    Broke,
}

/// Returns the files that decide the results of this part.
pub(super) fn inputs() -> Vec<PathBuf> {
    program().into_iter().chain(patches().unwrap_or_default()).collect()
}

fn program() -> Result<PathBuf> {
    let path = std::env::current_exe()?.with_file_name("swarmsim-bugs");
    ensure!(path.is_file(), "{} is missing: `cargo xtask prove bugs` builds it", path.display());
    Ok(path)
}

fn patches() -> Result<Vec<PathBuf>> {
    let mut paths = Vec::new();
    for entry in std::fs::read_dir(PATCHES).with_context(|| format!("cannot read {PATCHES}"))? {
        paths.push(entry?.path());
    }
    paths.retain(|path| path.extension().is_some_and(|ending| ending == "patch"));
    paths.sort();
    Ok(paths)
}

fn bugs() -> Result<Vec<Bug>> {
    let read = |path: &Path| -> Result<Bug> {
        parse(&path.file_stem().unwrap_or_default().to_string_lossy(), &std::fs::read_to_string(path)?)
    };
    patches()?.iter().map(|path| read(path).with_context(|| format!("cannot use {}", path.display()))).collect()
}

fn parse(name: &str, patch: &str) -> Result<Bug> {
    let field = |key: &str| patch.lines().find_map(|line| line.strip_prefix(key)).unwrap_or_default().trim();
    let story = field("Story:");
    ensure!(STORIES.contains(&story), "Story is {story:?}; allowed: {}", STORIES.join(", "));
    let seeds = field("Seeds:").parse::<u64>().ok().filter(|seeds| *seeds > 0);
    let seeds = seeds.with_context(|| format!("Seeds is {:?}; allowed: a number from 1", field("Seeds:")))?;
    Ok(Bug { name: name.to_owned(), story: story.to_owned(), seeds })
}

fn prepare(_: &Setting) -> Result<Option<u64>> {
    program()?;
    Ok(Some(bugs()?.len() as u64))
}

fn run(case: &Case) -> Result<Counts> {
    let (program, bugs) = (program()?, bugs()?);
    let Bug { name, story, seeds } = bugs.get(case.number as usize).context("a patch was removed")?;
    let mut counts = Counts::default();
    for seed in 1..=*seeds {
        let arguments = [format!("--{story}"), format!("--seed={seed}")];
        let replay = format!("{} {}", program.display(), arguments.join(" "));
        // The control: a seed that fails anyway says nothing about the bug. All bugs share its result.
        let passed = case.setting.shared.join(format!("{story}-{seed}"));
        if !passed.exists() {
            let ending = simulate(&program, &arguments, "", &case.folder.join("control.log"))?;
            ensure!(
                ending == Ending::Passed,
                "the simulator fails without any bug ({ending:?}); replay with: {replay}"
            );
            File::create(&passed)?;
            counts.add("seeds that pass without a bug", 1);
        }
        let ending = simulate(&program, &arguments, name, &case.folder.join(format!("seed-{seed}.log")))?;
        eprintln!("{SWITCH}={name} {replay}: {ending:?}");
        if let Ending::Violated(check) = ending {
            counts.add("bugs found", 1);
            counts.add(&format!("seeds until {check} finds {name}"), seed);
            return Ok(counts);
        }
    }
    bail!("the simulator does not find {name} with the seeds 1 to {seeds} of --{story}")
}

/// Runs one seed with this bug, or with none if the name is empty.
fn simulate(program: &Path, arguments: &[String], bug: &str, log: &Path) -> Result<Ending> {
    let file = File::create(log).with_context(|| format!("cannot write {}", log.display()))?;
    let mut command = Command::new("timeout");
    command.args(["--foreground", SEED_LIMIT_S]).arg(program).args(arguments).env(SWITCH, bug);
    let status = command.stdout(file.try_clone()?).stderr(file).status().context("cannot run timeout")?;
    Ok(ending(status.code(), &std::fs::read_to_string(log)?))
}

fn ending(code: Option<i32>, output: &str) -> Ending {
    let violation = output.lines().find_map(|line| line.strip_prefix("violated ")?.split_once(':'));
    match (code, violation) {
        (Some(0), None) => Ending::Passed,
        (Some(1), Some((check, _))) => Ending::Violated(check.to_owned()),
        _ => Ending::Broke,
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn at_least_twenty_patches_state_their_story_and_seeds() {
        assert!(bugs().unwrap().len() >= 20);
        let bug = Bug { name: "a".to_owned(), story: "quick".to_owned(), seeds: 7 };
        assert_eq!(parse("a", "Text.\n\nStory: quick\nSeeds: 7\n").unwrap(), bug);
        for head in ["Story: quick\n", "Story: quick\nSeeds: 0\n", "Seeds: 7\n", "Story: verbose\nSeeds: 7\n"] {
            assert!(parse("a", head).is_err(), "{head}");
        }
    }

    #[test]
    fn only_a_violation_is_a_find() {
        let violated = "seed 2: FAILED\nviolated two writers: containers on a and b\nreplay with: this";
        assert_eq!(ending(Some(1), violated), Ending::Violated("two writers".to_owned()));
        assert_eq!(ending(Some(0), "seed 2: ok"), Ending::Passed);
        for code in [Some(1), Some(101), Some(124), None] {
            assert_eq!(ending(code, "thread 'main' panicked"), Ending::Broke, "{code:?}");
        }
    }
}
