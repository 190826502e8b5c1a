//! `cargo xtask check` and `cargo xtask ci`: the checks for each commit, and all checks that a change must pass.

use std::process::ExitCode;

use crate::rights::Rights;
use crate::test::{self, Request, Suite};
use crate::times::Times;
use crate::{Result, bytecode, docs, examples, fuzz, lab, npm, sh, stacks, tidy};

type Check = (&'static str, fn() -> Result<ExitCode>);

const OF_COMMITS: &[Check] = &[("fmt", format), ("tidy", tidy::run)];
/// The checks that install something. They run one after the other, because apt allows only one installation at a time.
const WITH_TOOLS: &[Check] = &[
    ("docs", docs::build),
    ("bytecode", bytecode::run),
    ("web", npm::check),
    ("tools", || test::tools::provide_all().map(|()| ExitCode::SUCCESS)),
    ("examples", examples::check),
];
const OF_PROGRAM: &[Check] = &[("size", report_size), ("stacks", || stacks::run(None, stacks::Client::Rswarm))];

/// `cargo xtask check`: checks the formatting, the project's rules, and that all code compiles without a lint.
pub fn check() -> Result<ExitCode> {
    add_components()?;
    verdict(&beside_clippy(OF_COMMITS))
}

/// Runs all checks and the tests of a suite. Nothing may be skipped.
pub fn run(suite: Suite) -> Result<ExitCode> {
    Rights::Hosts.require("ci")?;
    add_components()?;
    let mut times = Times::default();
    // The tests take much longer, so any failure here ends the run.
    verdict(&times.step("checks of the source", || beside_clippy(&[OF_COMMITS, WITH_TOOLS].concat())))?;
    let mut failed = times.step("checks of the program", || failures(OF_PROGRAM));
    let request = Request { suite: Some(suite), names: Vec::new(), refuses_skipped: true };
    if !times.step("tests", || has_passed("tests", test::run(&request))) {
        failed.push("tests");
    }
    times.show();
    verdict(&failed)
}

/// Runs clippy, and meanwhile checks that use only one processor. Returns the names of those that have failed.
fn beside_clippy(checks: &[Check]) -> Vec<&'static str> {
    std::thread::scope(|scope| {
        let clippy = scope.spawn(|| failures(&[("clippy", lint)]));
        [failures(checks), clippy.join().unwrap_or_else(|_| vec!["clippy"])].concat()
    })
}

/// Runs all these checks, and returns the names of those that have failed.
fn failures(checks: &[Check]) -> Vec<&'static str> {
    checks.iter().filter(|(name, check)| !has_passed(name, check())).map(|(name, _)| *name).collect()
}

fn has_passed(name: &str, result: Result<ExitCode>) -> bool {
    let is_good = result.inspect_err(|error| eprintln!("error: {error}")).is_ok_and(|code| code == ExitCode::SUCCESS);
    eprintln!("== {name}: {}", if is_good { "passed" } else { "FAILED" });
    is_good
}

fn verdict(failed: &[&str]) -> Result<ExitCode> {
    if failed.is_empty() {
        Ok(ExitCode::SUCCESS)
    } else {
        Err(format!("these checks failed: {}", failed.join(", ")).into())
    }
}

fn format() -> Result<ExitCode> {
    sh::run(&mut sh::command("cargo", &["fmt", "--all", "--check"]))
        .map_err(|error| format!("{error}\n       to correct the formatting: cargo fmt --all"))?;
    Ok(ExitCode::SUCCESS)
}

fn lint() -> Result<ExitCode> {
    let clippy = ["clippy", "--locked", "--workspace", "--all-targets", fuzz::FEATURE, "--", "-D", "warnings"];
    sh::run(&mut sh::command("cargo", &clippy))?;
    Ok(ExitCode::SUCCESS)
}

/// Prints the size of the debug build, which the tests need anyway. A release build would take longer than all tests.
fn report_size() -> Result<ExitCode> {
    lab::build()?;
    let size = sh::size(&lab::binary("rswarm"))?;
    println!("size of the program: {size} in the debug build; `cargo xtask package` reports that of the release");
    Ok(ExitCode::SUCCESS)
}

/// Installs rustfmt and clippy if they are missing, as in Rust's container images.
fn add_components() -> Result<()> {
    for (command, component) in [("fmt", "rustfmt"), ("clippy", "clippy")] {
        if sh::output(&mut sh::command("cargo", &[command, "--version"])).is_err() {
            sh::run(&mut sh::command("rustup", &["component", "add", component]))
                .map_err(|error| format!("{component} is not installed: {error}"))?;
        }
    }
    Ok(())
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_failed_check_is_named_and_does_not_hide_the_next() {
        let checks: [Check; 3] =
            [("a", || Err("broken".into())), ("b", || Ok(ExitCode::SUCCESS)), ("c", || Ok(ExitCode::FAILURE))];
        assert_eq!(verdict(&failures(&checks)).unwrap_err().to_string(), "these checks failed: a, c");
    }

    #[test]
    fn the_workflows_run_only_xtask_in_the_image_of_the_dev_container() {
        let read = |path: &std::path::Path| std::fs::read_to_string(path).unwrap();
        let dockerfile = read(&sh::root().join(".devcontainer/Dockerfile"));
        let image = dockerfile.lines().find_map(|line| line.strip_prefix("FROM ")).unwrap();
        let workflows = sh::files(&sh::root().join(".github/workflows"), &[".yml"]).unwrap();
        assert!(!workflows.is_empty());
        for path in workflows {
            let text = read(&path);
            assert!(text.lines().any(|line| line.ends_with(image)), "{} does not use {image}", path.display());
            for (_, command) in text.lines().filter_map(|line| line.split_once(" run: ")) {
                assert!(command.starts_with("cargo xtask "), "{} runs {command}", path.display());
            }
        }
    }
}
