//! `cargo xtask ci`: runs all checks that a change must pass, starting with the fast ones.

use std::process::ExitCode;
use std::time::{Duration, Instant};

use crate::rights::Rights;
use crate::{Result, client, cross, deps, docs, fuzz, lab, npm, sh, stacks, test, tidy};

type Check = fn() -> Result<ExitCode>;

/// The checks that a time limit can exclude, the most useful one first. Each has the minutes that it needs on two slow
/// cores, including the compiler's first run.
const SLOW: [(&str, u64, Check); 4] = [
    ("heavy tests", 25, || test::run(test::Suite::Heavy)),
    ("doc", 8, document),
    ("arm64", 12, cross::check_arm64),
    ("macos", 8, client::check_macos),
];

/// Runs all checks, even if one fails. With a limit in minutes, it starts no slow check that may exceed the limit.
pub fn run(limit: Option<&str>) -> Result<ExitCode> {
    let minutes =
        |text: &str| text.parse::<u64>().map_err(|_| format!("invalid --minutes {text:?}: use a whole number"));
    let (limit, began) = (limit.map(minutes).transpose()?, Instant::now());
    let (mut failed, mut skipped) = (Vec::new(), Vec::new());
    let mut check = |name: &'static str, result: &mut dyn FnMut() -> Result<ExitCode>| {
        eprintln!("\n== {name}");
        let began = Instant::now();
        let is_good = match result() {
            Ok(code) => code == ExitCode::SUCCESS,
            Err(error) => {
                eprintln!("error: {error}");
                false
            }
        };
        eprintln!("== {name}: {} after {:.0?}", if is_good { "passed" } else { "FAILED" }, began.elapsed());
        if !is_good {
            failed.push(name);
        }
    };
    let cargo = |args: &[&str]| sh::run(&mut sh::command("cargo", args)).map(|()| ExitCode::SUCCESS);
    let clippy = ["clippy", "--locked", "--workspace", "--all-targets", fuzz::FEATURE, "--", "-D", "warnings"];
    check("tools", &mut add_components);
    check("fmt", &mut || cargo(&["fmt", "--all", "--check"]));
    check("tidy", &mut tidy::run);
    check("deps", &mut deps::run);
    check("docs", &mut docs::build);
    check("bytecode", &mut crate::bytecode::run);
    check("web", &mut npm::check);
    check("clippy", &mut || cargo(&clippy));
    check("size", &mut report_size);
    match Rights::Hosts.require("accept-stacks") {
        Ok(()) => check("stacks", &mut || stacks::run(None, stacks::Client::Rswarm)),
        // If `CI` is set, the tests fail for the same reason.
        Err(reason) => eprintln!("\n== stacks: skipped: {reason}"),
    }
    check("test", &mut || test::run(test::Suite::Ci));
    for (name, needed, mut slow) in SLOW {
        if fits(needed, began.elapsed(), limit) {
            check(name, &mut slow);
        } else {
            skipped.push(name);
        }
    }
    if !skipped.is_empty() {
        eprintln!("\nwarning: the time limit left no room for these checks: {}", skipped.join(", "));
    }
    if failed.is_empty() {
        Ok(ExitCode::SUCCESS)
    } else {
        Err(format!("these checks failed: {}", failed.join(", ")).into())
    }
}

/// Returns whether a check that needs these minutes ends within the limit.
fn fits(needed: u64, elapsed: Duration, limit: Option<u64>) -> bool {
    limit.is_none_or(|limit| elapsed.as_secs().div_ceil(60) + needed <= limit)
}

/// Builds the documentation of the libraries, and fails on warnings such as broken links.
///
/// Leaves out the programs: their comments are help texts, in which `[:PORT]` is not a link.
fn document() -> Result<ExitCode> {
    let mut command = sh::command("cargo", &["doc", "--locked", "--workspace", "--lib", "--no-deps", "--keep-going"]);
    // rustdoc does not get the flags of .cargo/config.toml.
    sh::run(command.env("RUSTDOCFLAGS", "--deny warnings --cfg tokio_unstable"))?;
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
fn add_components() -> Result<ExitCode> {
    for (command, component) in [("fmt", "rustfmt"), ("clippy", "clippy")] {
        if sh::output(&mut sh::command("cargo", &[command, "--version"])).is_err() {
            sh::run(&mut sh::command("rustup", &["component", "add", component]))
                .map_err(|error| format!("{component} is not installed: {error}"))?;
        }
    }
    Ok(ExitCode::SUCCESS)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_a_time_limit_excludes_a_slow_check() {
        let hour = Duration::from_secs(3_600);
        assert!(fits(25, hour, Some(85)) && fits(25, 9 * hour, None));
        assert!(!fits(25, hour + Duration::from_secs(1), Some(85)));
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
