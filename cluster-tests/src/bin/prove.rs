//! Runs the cases of `cargo xtask prove`, which first builds everything that they need.
#![expect(clippy::print_stdout, reason = "a tool for people at a terminal")]

use std::path::{Path, PathBuf};
use std::process::ExitCode;

use anyhow::{Context as _, Result, bail, ensure};
use clap::Parser;
use clap::builder::PossibleValuesParser;
use rswarm_cluster_tests::compare::{Dockerd, Script, play};
use rswarm_cluster_tests::prove::{Length, PARTS, Part, Run};

/// Test under faults that rswarm loses nothing; the same command continues an interrupted run
#[derive(Parser)]
#[command(name = "prove", bin_name = "cargo xtask prove")]
struct Arguments {
    /// Parts to run [default: all]
    #[arg(value_name = "PART", value_parser = PossibleValuesParser::new(PARTS.iter().map(|part| part.name)))]
    parts: Vec<String>,
    /// Minutes for all parts together; each part runs at least one case
    #[arg(long, default_value_t = 10)]
    minutes: u32,
    /// Seed that decides all cases
    #[arg(long, default_value_t = 1)]
    seed: u64,
    /// Run only the first cases of the cheap parts
    #[arg(long, conflicts_with = "minutes")]
    short: bool,
    /// Run this many cases of each part
    #[arg(long, value_name = "NUMBER", conflicts_with_all = ["minutes", "short", "case"])]
    cases: Option<u64>,
    /// Play this script of the part compose
    #[arg(long, value_name = "FILE", conflicts_with_all = ["minutes", "short", "case", "cases", "seed", "folder"])]
    script: Option<PathBuf>,
    /// Repeat this case of one part
    #[arg(long, value_name = "NUMBER", conflicts_with_all = ["minutes", "short"])]
    case: Option<u64>,
    /// Folder for progress and logs [default: target/prove]
    #[arg(long)]
    folder: Option<PathBuf>,
    /// Run the case in this process, with this folder
    #[arg(long, hide = true, requires = "case")]
    inside: Option<PathBuf>,
    /// Only check the arguments
    #[arg(long, hide = true)]
    check: bool,
}

fn main() -> ExitCode {
    match run(Arguments::parse()) {
        Ok(true) => ExitCode::SUCCESS,
        Ok(false) => ExitCode::FAILURE,
        Err(error) => {
            eprintln!("error: {error:#}");
            ExitCode::FAILURE
        }
    }
}

/// Returns whether everything passed.
fn run(arguments: Arguments) -> Result<bool> {
    let Arguments {
        parts: names,
        minutes,
        seed,
        short: is_short,
        cases,
        script,
        case,
        folder,
        inside,
        check: is_check,
    } = arguments;
    if let Some(file) = script {
        ensure!(names == ["compose"], "--script needs the part compose, and no other");
        let script = read_script(&file)?;
        return if is_check { Ok(true) } else { play_script(&script) };
    }
    let is_chosen = |part: &&Part| {
        if names.is_empty() { !is_short || part.short > 0 } else { names.iter().any(|name| name == part.name) }
    };
    let parts: Vec<&'static Part> = PARTS.iter().filter(is_chosen).collect();
    let base = match folder {
        Some(folder) => folder,
        None => std::env::current_exe()?.ancestors().nth(2).context("no target folder: set --folder")?.join("prove"),
    };
    let report = match (case, parts.as_slice(), inside) {
        (None, ..) | (_, &[_], _) if is_check => return Ok(true),
        (Some(number), &[part], Some(folder)) => return Run::inside(part, seed, number, &folder).map(|()| true),
        (Some(number), &[part], None) => Run::open(&base, seed)?.repeat(part, number)?,
        (Some(_), ..) => bail!("--case needs exactly one part"),
        (None, ..) => {
            let length = if is_short { Length::Short } else { cases.map_or(Length::Minutes(minutes), Length::Cases) };
            Run::open(&base, seed)?.continue_to(&parts, length)?
        }
    };
    print!("\n{report}");
    Ok(report.has_passed())
}

fn read_script(file: &Path) -> Result<Script> {
    std::fs::read_to_string(file).with_context(|| format!("cannot read {}", file.display()))?.parse()
}

/// Returns whether the script passed.
fn play_script(script: &Script) -> Result<bool> {
    let played = play(script, Dockerd::Newest)?;
    println!("\n{} of {} steps agree", played.steps, script.steps.len());
    played.excuses.iter().for_each(|name| println!("excused: {name}"));
    played.failure.iter().for_each(|failure| print!("FAILED {failure}"));
    Ok(played.failure.is_none())
}
