//! Runs the lab's tests with a static program, as the packages have.

use std::path::{Path, PathBuf};

use super::load::LABS_MAX;
use super::nextest::{self, Catalog, Test};
use super::tiers::Tier;
use super::tools::Tools;
use crate::cross::FIXED_ADDRESSES;
use crate::{Result, sh};

/// Tests that need the debug build, because they load a library into it and compare its counts.
const DEBUG_ONLY: &[&str] = &["::netns_tools speed::"];

/// Tests that CI repeats with a static debug build. They use the processes with an empty root folder (the dashboard, the
/// edge, deploys from Git), and look up hosts and users.
pub const OF_STATIC_LINKING: &[&str] =
    &["::netns sign_in::", "::netns follow::", "::netns edge::", "::netns one_host::logs"];

/// Links the debug build statically, and returns its path.
pub fn link_static() -> Result<PathBuf> {
    let mut command = sh::command("cargo", &["rustc", "--package=rswarm", "--bin=rswarm", "--features=test-libraries"]);
    command.arg("--target-dir").arg(sh::target_dir().join("static")).env("CARGO_BUILD_BUILD_DIR", sh::target_dir());
    sh::run(command.args(["--", "-C", "target-feature=+crt-static", "-C", FIXED_ADDRESSES]))?;
    Ok(sh::target_dir().join("static/debug/rswarm"))
}

/// Runs all tests with whole clusters, also the slow ones, except those in `passed`. `old` is the program of the previous
/// release. Calls `on_pass` for each test that passes.
pub fn run(program: &Path, old: &Path, passed: &[String], on_pass: &mut dyn FnMut(&str) -> Result<()>) -> Result<()> {
    let catalog = Catalog::build(&["--workspace", "--test=netns*", "--test=package"])?;
    let is_open = |test: &&Test| !test.is_in(DEBUG_ONLY) && !passed.contains(&test.name);
    // Clusters of the optimised program need little CPU time while they wait.
    let (labs, mut tools, mut is_good) = (LABS_MAX.to_string(), Tools::default(), true);
    for (tiers, options) in [
        (&[Tier::MainClusters, Tier::Clusters, Tier::WithRights][..], &["--test-threads", labs.as_str()][..]),
        (&[Tier::Long], &["--test-threads=4", "--profile=long"]),
        (&[Tier::HeavyClusters], &["--test-threads=1"]),
    ] {
        let tests: Vec<&Test> =
            catalog.tests.iter().filter(is_open).filter(|test| tiers.contains(&Tier::of(test))).collect();
        if tests.is_empty() {
            continue;
        }
        tools.provide(tools.missing(&tests))?;
        let mut command = catalog.command(&[], &tests);
        tools.add_to(command.args(options).env("RSWARM_BIN", program).env("RSWARM_OLD", old));
        let (counts, has_succeeded) = nextest::counted(&mut command, &mut |line| {
            eprint!("{line}");
            nextest::passed_test(line).map_or(Ok(()), |(_, name)| on_pass(&name))
        })?;
        is_good &= has_succeeded && counts.passed as usize == tests.len();
    }
    if is_good {
        Ok(())
    } else {
        Err("tests have failed with the packaged program; the same command repeats only those".into())
    }
}
