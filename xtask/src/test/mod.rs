//! `cargo xtask test`: runs all tests that this process has the rights for, and counts the results.

mod load;
mod needs;
pub mod shipped;
mod times;
pub mod tools;

use std::io::{BufRead as _, BufReader};
use std::path::PathBuf;
use std::process::{Command, ExitCode, Stdio};

use needs::{LABS, Selection};
use times::Times;

use crate::rights::{self, Rights};
use crate::{Result, host, images, install, sh};

#[derive(Debug, Default, PartialEq, Clone, Copy)]
struct Counts {
    passed: u32,
    failed: u32,
}

/// Number of other tests with rights that run at the same time. They mostly wait for the kernel and for timeouts.
const WITH_RIGHTS_AT_ONCE: &str = "4";

/// Command that runs another one as root without any rights, except to read and write the files of other users.
const WITHOUT_RIGHTS: &[&str] =
    &["setpriv", "--bounding-set", "-all,+dac_override,+dac_read_search,+fowner", "--inh-caps", "-all"];

/// Tests that keep the machine busy for a minute or more. Beside other tests, their nodes would miss heartbeats.
const HEAVY: &str = "binary(=netns_tools) & test(/^(prove|scale)::/) \
    | binary(=netns) & test(/^(dashboard::|deploys::|sites::|doctor::a_healthy_cluster_of_ten)/) \
    | binary(=sim) & test(/^seeds::(every_seed|nodes_that_leave)/)";
/// The ignored tests that are only slow. The other two have commands of their own.
const LONG: &str = "binary(=netns) & not test(/^(docker_builds|edge)::/)";

/// Choice of tests.
#[derive(Clone, Copy, PartialEq)]
pub enum Suite {
    /// No whole clusters.
    Quick,
    Usual,
    /// The usual tests, and a few with a static program.
    Ci,
    /// [`HEAVY`], as far as the rights allow.
    Heavy,
    /// [`LONG`] and [`HEAVY`].
    Long,
}

/// Installs the required packages, builds everything and runs the tests. The last line of the output contains the
/// number of passed and failed tests.
pub fn run(suite: Suite) -> Result<ExitCode> {
    require_tokio_unstable()?;
    let is_quick = suite == Suite::Quick;
    let minutes = match suite {
        Suite::Quick => 9,
        Suite::Usual => 30,
        Suite::Long => 30,
        Suite::Ci => 35,
        Suite::Heavy => 15,
    };
    println!(
        "On two idle cores, the tests take about {minutes} minutes. The first run needs 30 more to install and compile."
    );
    let (rights, reason) = Rights::of_this_process();
    let mut times = Times::default();
    let (node, runs) = times.phase("installing", || {
        if suite == Suite::Long {
            Rights::Hosts.require("the long test")?;
            install::ensure(&[install::DATABASE])?;
            images::build_postgres()?;
        }
        Result::Ok((tools::prepare(rights, is_quick)?, phases(rights, suite)?))
    })?;
    let build = ["build", "--workspace", "--bins", "--examples", "--tests"];
    times.phase("compiling", || sh::run(&mut sh::command("cargo", &build)))?;
    if !is_quick && rights == Rights::Hosts {
        times.phase("compiling the client", crate::client::build)?;
    }
    if suite == Suite::Ci && rights == Rights::Hosts {
        times.phase("linking statically", shipped::link_static)?;
    }
    let skipped = Skipped::new(rights, reason, is_quick)?;
    skipped.show();
    let mut total = Counts::default();
    let mut is_good = true;
    for (phase, mut command) in runs {
        if let Some(node) = &node {
            node.add_to(&mut command);
        }
        let (counts, succeeded) = times.phase(phase, || counted(&mut command, &mut |_| Ok(())))?;
        if let Err(error) = times.keep_report(phase) {
            eprintln!("warning: {error}");
        }
        total.passed += counts.passed;
        total.failed += counts.failed;
        is_good &= succeeded;
    }
    times.show();
    if !is_good && total.failed == 0 {
        return Err("not all tests could run: see above".into());
    }
    skipped.show();
    if suite == Suite::Usual {
        println!(
            "The browser, the long simulations and other slow tests have a command of their own: cargo xtask test --long"
        );
    }
    let Counts { passed, failed } = total;
    match skipped.names.len() {
        0 => println!("{passed} passed, {failed} failed"),
        count => println!("{passed} passed, {failed} failed, {count} skipped"),
    }
    Ok(if is_good && !skipped.is_failure() { ExitCode::SUCCESS } else { ExitCode::FAILURE })
}

/// Tests that this process has no rights for.
struct Skipped {
    names: Vec<String>,
    reason: String,
    is_ci: bool,
}

impl Skipped {
    /// Finds the tests, and writes their names to a file.
    fn new(rights: Rights, reason: Option<String>, is_quick: bool) -> Result<Skipped> {
        let mut names = if rights == Rights::Hosts { Vec::new() } else { needs::beyond(rights)? };
        if is_quick {
            names.retain(|name| !name.starts_with(LABS.trim_end_matches('*')));
        }
        let list = Skipped::list();
        if names.is_empty() {
            let _ = std::fs::remove_file(&list);
        } else {
            std::fs::write(&list, names.join("\n") + "\n")
                .map_err(|e| format!("cannot write {}: {e}", list.display()))?;
        }
        let is_ci = std::env::var("CI").is_ok_and(|value| !["", "0", "false"].contains(&value.as_str()));
        Ok(Skipped { names, reason: reason.unwrap_or_default(), is_ci })
    }

    fn list() -> PathBuf {
        sh::target_dir().join("skipped-tests.txt")
    }

    /// Says how many tests are skipped, why, and how to run them.
    fn show(&self) {
        if self.names.is_empty() {
            return;
        }
        println!("\n{} tests are skipped, because {}.", self.names.len(), self.reason);
        println!("Their names are in {}.", Skipped::list().display());
        println!("To run them too: {}", rights::advice());
        if self.is_ci {
            println!("This run fails, because CI is set: there, no test may be skipped.");
        }
        println!();
    }

    fn is_failure(&self) -> bool {
        self.is_ci && !self.names.is_empty()
    }
}

/// Checks that the code is built with `tokio_unstable`, which the simulator needs.
///
/// .cargo/config.toml sets this flag, but RUSTFLAGS silently replaces it.
fn require_tokio_unstable() -> Result<()> {
    for name in ["CARGO_ENCODED_RUSTFLAGS", "RUSTFLAGS", "CARGO_BUILD_RUSTFLAGS"] {
        if let Ok(flags) = std::env::var(name)
            && !flags.contains("tokio_unstable")
        {
            return Err(format!(
                "{name}={flags:?} replaces the flags of .cargo/config.toml: unset it, or add --cfg tokio_unstable"
            )
            .into());
        }
    }
    if cfg!(tokio_unstable) {
        Ok(())
    } else {
        Err("built without cfg(tokio_unstable): is .cargo/config.toml overridden?".into())
    }
}

/// Returns the name and the command of each phase.
///
/// Tests that need no rights run without any, so that they also pass on other machines. The tests with hosts run
/// separately at the end, because each of them starts a whole cluster, which mostly waits.
fn phases(rights: Rights, suite: Suite) -> Result<Vec<(&'static str, Command)>> {
    let nextest = tools::nextest()?.display().to_string();
    let run = |before: &[&str], filter: &str, more: &[&str]| {
        let words = [&nextest, "nextest", "run", "--workspace", "--no-fail-fast", "--filterset", filter];
        let words = [before, &words, more].concat();
        cargo(words[0], &words[1..])
    };
    let heavy = ("heavy tests", run(&[], HEAVY, &["--test-threads=1"]));
    if suite == Suite::Long {
        let options = ["--run-ignored=only", "--test-threads=2", "--profile=long"];
        return Ok(vec![("long tests", run(&[], LONG, &options)), heavy]);
    }
    if suite == Suite::Heavy {
        let simulations = || (heavy.0, run(&[], &format!("({HEAVY}) & not binary({LABS})"), &["--test-threads=1"]));
        return Ok(vec![if rights == Rights::Hosts { heavy } else { simulations() }]);
    }
    let others = format!("not ({} | {HEAVY})", Selection::by_rights(|_| true).filter());
    let can_drop = sh::output(&mut sh::command(WITHOUT_RIGHTS[0], &[&WITHOUT_RIGHTS[1..], &["true"]].concat())).is_ok();
    let mut runs = vec![("tests without rights", run(if can_drop { WITHOUT_RIGHTS } else { &[] }, &others, &[]))];
    let allowed = Selection::by_rights(|needed| needed <= rights).without(LABS);
    if !allowed.is_empty() {
        // A program may also contain tests that need more rights than this process has.
        let forbidden = Selection::by_rights(|needed| needed > rights);
        let filter = format!("({}) & not ({})", allowed.filter(), forbidden.filter());
        runs.push(("tests with rights", run(&[], &filter, &["--test-threads", WITH_RIGHTS_AT_ONCE])));
    }
    if suite == Suite::Quick || rights < Rights::Hosts {
        return Ok(runs);
    }
    let labs = load::labs_at_once().to_string();
    println!("With the present load of this machine, {labs} clusters run at a time.");
    let filter = format!("binary({LABS}) & not ({HEAVY})");
    runs.push(("tests with clusters", run(&[], &filter, &["--test-threads", &labs])));
    if suite == Suite::Ci {
        let mut command = run(&[], shipped::OF_STATIC_LINKING, &["--test-threads", &labs]);
        command.env("RSWARM_BIN", shipped::static_program());
        runs.push(("tests of static linking", command));
    }
    Ok(runs)
}

fn cargo(program: &str, args: &[&str]) -> Command {
    let mut command = sh::command(program, args);
    command.env("RSWARM_IMAGES", images::dir());
    host::keep_temporary_files_on_disk(&mut command);
    command
}

/// Runs a test command, shows its output and adds up the results in it.
fn counted(command: &mut Command, on_line: &mut dyn FnMut(&str) -> Result<()>) -> Result<(Counts, bool)> {
    // Use one pipe for both streams to keep their order.
    let (reader, writer) = std::io::pipe()?;
    let mut child = command
        .stdin(Stdio::null())
        .stdout(writer.try_clone()?)
        .stderr(writer)
        .spawn()
        .map_err(|e| format!("cannot run cargo: {e}"))?;
    // `command` still holds copies of the pipe's writing end. Replace them, so that the reader sees the end of the
    // output when the child exits.
    command.stdout(Stdio::null()).stderr(Stdio::null());
    let mut counts = Counts::default();
    let mut reader = BufReader::new(reader);
    let mut line = Vec::new();
    while reader.read_until(b'\n', &mut line)? > 0 {
        let text = String::from_utf8_lossy(&line);
        eprint!("{text}");
        on_line(&text)?;
        if let Some(more) = result_line(&text) {
            counts.passed += more.passed;
            counts.failed += more.failed;
        }
        line.clear();
    }
    Ok((counts, child.wait()?.success()))
}

/// Parses the summary of nextest (`Summary …`) or of a test binary (`test result: …`).
fn result_line(line: &str) -> Option<Counts> {
    let line = without_colours(line);
    // nextest also prints the output of failed tests, indented. Do not count their `test result` lines again.
    if !line.trim_start().starts_with("Summary [") && !line.starts_with("test result: ") {
        return None;
    }
    let words: Vec<&str> =
        line.split(|c: char| c.is_whitespace() || ",;:()".contains(c)).filter(|w| !w.is_empty()).collect();
    let mut counts = Counts::default();
    for pair in words.windows(2) {
        let Ok(number) = pair[0].parse::<u32>() else { continue };
        match pair[1] {
            "passed" => counts.passed = number,
            "failed" | "timed" | "exec" => counts.failed += number,
            _ => {}
        }
    }
    Some(counts)
}

fn without_colours(line: &str) -> String {
    let mut out = String::new();
    let mut parts = line.split("\u{1b}[");
    out.push_str(parts.next().unwrap_or_default());
    for part in parts {
        out.push_str(part.split_once('m').map_or("", |(_, rest)| rest));
    }
    out
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn results_are_read_from_the_closing_lines() {
        for (line, wanted) in [
            ("     Summary [   0.012s] 3 tests run: 3 passed, 0 skipped", Some((3, 0))),
            (
                "\u{1b}[31m     Summary\u{1b}[0m [   9.1s] 12 tests run: \u{1b}[1m9\u{1b}[0m passed (1 slow), 2 failed, 1 timed out, 4 skipped",
                Some((9, 3)),
            ),
            ("     Summary [   0.012s] 7/9 tests run: 6 passed (1 flaky), 1 exec failed, 0 skipped", Some((6, 1))),
            (
                "test result: ok. 5 passed; 0 failed; 1 ignored; 0 measured; 0 filtered out; finished in 0.00s",
                Some((5, 0)),
            ),
            ("test result: FAILED. 5 passed; 2 failed; 1 ignored; 0 measured; 0 filtered out", Some((5, 2))),
            ("    test result: FAILED. 0 passed; 1 failed; 0 ignored; 0 measured; 1 filtered out", None),
            ("test a_test_that_says_3_passed ... ok", None),
        ] {
            assert_eq!(result_line(line).map(|c| (c.passed, c.failed)), wanted, "{line}");
        }
    }
}
