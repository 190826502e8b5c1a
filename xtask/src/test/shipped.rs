//! Runs the lab's tests with a static program, as the packages have.

use std::path::{Path, PathBuf};

use super::load::LABS_MAX;
use super::needs::LABS;
use super::{HEAVY, LONG, cargo, counted, tools, without_colours};
use crate::cross::FIXED_ADDRESSES;
use crate::rights::Rights;
use crate::{Result, images, install, sh};

/// Tests that need the debug build, because they load a library into it and compare its counts.
const DEBUG_ONLY: &str = "test(/^speed::/)";

/// Tests that CI repeats with a static debug build. They use the processes with an empty root folder (the dashboard, the
/// edge, deploys from Git), and look up hosts and users.
pub const OF_STATIC_LINKING: &str = "binary(=netns) & test(/^(sign_in::|follow::|edge::|one_host::logs)/)";

/// Returns the path of the static debug build.
pub fn static_program() -> PathBuf {
    sh::target_dir().join("static/debug/rswarm")
}

/// Builds [`static_program`]. Only the last crate is compiled again.
pub fn link_static() -> Result<()> {
    let mut command = sh::command("cargo", &["rustc", "--package=rswarm", "--bin=rswarm", "--features=test-libraries"]);
    command.arg("--target-dir").arg(sh::target_dir().join("static")).env("CARGO_BUILD_BUILD_DIR", sh::target_dir());
    sh::run(command.args(["--", "-C", "target-feature=+crt-static", "-C", FIXED_ADDRESSES]))
}

/// Runs all tests with whole clusters, also the slow ones, except those in `passed`. `old` is the program of the previous
/// release. Calls `on_pass` for each test that passes.
pub fn run(program: &Path, old: &Path, passed: &[String], on_pass: &mut dyn FnMut(&str) -> Result<()>) -> Result<()> {
    install::ensure(&[install::DATABASE])?;
    images::build_postgres()?;
    let (node, nextest) = (tools::prepare(Rights::Hosts, false)?, tools::nextest()?.display().to_string());
    sh::run(&mut sh::command("cargo", &["build", "--workspace", "--bins", "--examples", "--tests"]))?;
    crate::client::build()?;
    let skipped = passed.iter().fold(DEBUG_ONLY.to_owned(), |filter, name| format!("{filter} | test(={name})"));
    // Clusters of the optimised program need little CPU time while they wait.
    let (labs, mut is_good) = (LABS_MAX.to_string(), true);
    for (filter, options) in [
        (format!("(binary({LABS}) | binary(=package)) & not ({HEAVY})"), &["--test-threads", labs.as_str()][..]),
        (LONG.to_owned(), &["--run-ignored=only", "--test-threads=4", "--profile=long"]),
        (format!("binary({LABS}) & ({HEAVY})"), &["--test-threads=1"]),
    ] {
        let mut command = cargo(&nextest, &["nextest", "run", "--workspace", "--no-fail-fast", "--filterset"]);
        command.arg(format!("({filter}) & not ({skipped})")).args(options);
        command.args((!passed.is_empty()).then_some("--no-tests=pass"));
        command.env("RSWARM_BIN", program).env("RSWARM_OLD", old);
        if let Some(node) = &node {
            node.add_to(&mut command);
        }
        is_good &= counted(&mut command, &mut |line| passed_test(line).map_or(Ok(()), |name| on_pass(&name)))?.1;
    }
    if is_good {
        Ok(())
    } else {
        Err("tests have failed with the packaged program; the same command repeats only those".into())
    }
}

/// Returns the name in a line of nextest that reports a passed test.
fn passed_test(line: &str) -> Option<String> {
    let line = without_colours(line);
    Some(line.trim_start().strip_prefix("PASS [")?.split_whitespace().next_back()?.to_owned())
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_passed_tests_are_remembered() {
        let line =
            |result| format!("        \u{1b}[32m{result}\u{1b}[0m [  7.1s] (3/90) rswarm-lab::netns dns::names\n");
        assert_eq!(passed_test(&line("PASS")).as_deref(), Some("dns::names"));
        assert_eq!((passed_test(&line("FAIL")), passed_test(&line("SLOW"))), (None, None));
    }
}
