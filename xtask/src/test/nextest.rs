//! Lists and runs tests with nextest.

use std::io::{BufRead as _, BufReader};
use std::path::PathBuf;
use std::process::{Command, Stdio};

use serde_json::Value;

use crate::{Result, host, images, sh};

const NEXTEST: &str = "cargo-nextest@0.9.143";

#[derive(Debug)]
pub struct Test {
    /// The program and the test, as nextest prints them: `rswarm-lab::netns dns::no_query_leaves`.
    pub name: String,
    pub is_ignored: bool,
}

/// The tests in some of the workspace's programs.
pub struct Catalog {
    pub tests: Vec<Test>,
    nextest: PathBuf,
    /// Cargo's options that select the programs.
    targets: Vec<String>,
}

#[derive(Debug, Default, PartialEq, Clone, Copy)]
pub struct Counts {
    pub passed: u32,
    pub failed: u32,
}

impl Counts {
    pub fn add(&mut self, more: Counts) {
        self.passed += more.passed;
        self.failed += more.failed;
    }
}

impl Test {
    /// Returns whether the name contains one of these parts.
    pub fn is_in(&self, parts: &[&str]) -> bool {
        parts.iter().any(|part| self.name.contains(part))
    }

    /// Returns whether the test is next to the code of a library or of xtask.
    pub fn is_unit(&self) -> bool {
        !self.program().contains("::") || self.program() == "xtask::bin/xtask"
    }

    fn program(&self) -> &str {
        self.name.split_once(' ').unwrap_or_default().0
    }

    fn path(&self) -> &str {
        self.name.split_once(' ').unwrap_or_default().1
    }
}

impl Catalog {
    /// Compiles the programs that these options of Cargo select, and lists their tests.
    pub fn build(targets: &[impl AsRef<str>]) -> Result<Catalog> {
        let (nextest, targets) = (program()?, targets.iter().map(|option| option.as_ref().to_owned()).collect());
        let mut list = sh::command(&nextest, &["nextest", "list", "--message-format=json", "--run-ignored=all"]);
        let output =
            list.args(&targets).stderr(Stdio::inherit()).output().map_err(|e| format!("cannot run nextest: {e}"))?;
        if !output.status.success() {
            return Err("cannot build the tests: see above".into());
        }
        Ok(Catalog { tests: listed(&serde_json::from_slice(&output.stdout)?), nextest, targets })
    }

    /// Returns the command that runs exactly these tests. `wrapper` is a command that runs another one, or empty.
    pub fn command(&self, wrapper: &[&str], tests: &[&Test]) -> Command {
        let nextest = self.nextest.to_string_lossy();
        let words = [wrapper, &[&nextest, "nextest", "run", "--run-ignored=all"]].concat();
        let mut command = sh::command(words[0], &words[1..]);
        command.args(&self.targets).args(filters(&self.tests, tests)).env("RSWARM_IMAGES", images::dir());
        host::keep_temporary_files_on_disk(&mut command);
        command
    }
}

/// Returns the path of nextest. If the machine has none, compiles it once into the target folder.
fn program() -> Result<PathBuf> {
    let root = sh::target_dir().join("unpacked").join(NEXTEST);
    let program = sh::find("cargo-nextest").unwrap_or_else(|| root.join("bin/cargo-nextest"));
    if !program.is_file() {
        eprintln!("compiling nextest, which takes a few minutes once");
        // Without its updater, nextest needs no TLS library.
        let mut install = sh::command("cargo", &["install", "--locked", "--debug", "--no-default-features", NEXTEST]);
        install.args(["--features=default-no-update", "--root"]).arg(&root);
        sh::run(install.env("CARGO_PROFILE_DEV_DEBUG", "false").env_remove("CARGO_TARGET_DIR"))?;
    }
    Ok(program)
}

fn listed(list: &Value) -> Vec<Test> {
    let mut tests = Vec::new();
    for (program, suite) in list["rust-suites"].as_object().into_iter().flatten() {
        for (path, case) in suite["testcases"].as_object().into_iter().flatten() {
            tests.push(Test { name: format!("{program} {path}"), is_ignored: case["ignored"] == true });
        }
    }
    tests
}

/// Returns one filterset for each program. It names the wanted tests or the others, whichever are fewer.
fn filters(all: &[Test], wanted: &[&Test]) -> Vec<String> {
    let wanted: std::collections::BTreeSet<&str> = wanted.iter().map(|test| test.name.as_str()).collect();
    let any =
        |tests: &[&Test]| tests.iter().fold("none()".to_owned(), |set, test| set + " | test(=" + test.path() + ")");
    let mut found = Vec::new();
    for tests in all.chunk_by(|a, b| a.program() == b.program()) {
        let (chosen, others): (Vec<_>, Vec<_>) = tests.iter().partition(|test| wanted.contains(test.name.as_str()));
        let Some(first) = chosen.first() else { continue };
        let (operator, named) = if chosen.len() <= others.len() { ('&', &chosen) } else { ('-', &others) };
        found.push(format!("--filterset=binary_id(={}) {operator} ({})", first.program(), any(named)));
    }
    found
}

/// Runs a test command, passes each line of its output on, and returns its counts and whether it has succeeded.
pub fn counted(command: &mut Command, on_line: &mut dyn FnMut(&str) -> Result<()>) -> Result<(Counts, bool)> {
    // Use one pipe for both streams to keep their order.
    let (reader, writer) = std::io::pipe()?;
    let mut child = command
        .stdin(Stdio::null())
        .stdout(writer.try_clone()?)
        .stderr(writer)
        .spawn()
        .map_err(|e| format!("cannot run nextest: {e}"))?;
    // `command` still holds copies of the pipe's writing end. Replace them, so that the reader sees the end of the
    // output when the child exits.
    command.stdout(Stdio::null()).stderr(Stdio::null());
    let mut counts = Counts::default();
    let mut reader = BufReader::new(reader);
    let mut line = Vec::new();
    while reader.read_until(b'\n', &mut line)? > 0 {
        let text = String::from_utf8_lossy(&line);
        on_line(&text)?;
        counts.add(result_line(&text).unwrap_or_default());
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

/// Returns the seconds and the name in a line that reports a passed test.
pub fn passed_test(line: &str) -> Option<(f64, String)> {
    let line = without_colours(line);
    let (seconds, rest) = line.trim().strip_prefix("PASS [")?.split_once("s] ")?;
    let name = rest.rsplit_once(") ").map_or(rest, |(_counter, name)| name);
    Some((seconds.trim().parse().ok()?, name.split_whitespace().collect::<Vec<_>>().join(" ")))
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

    #[test]
    fn only_passed_tests_are_remembered() {
        let line =
            |result| format!("        \u{1b}[32m{result}\u{1b}[0m [  7.1s] ( 3/90) rswarm-lab::netns dns::names\n");
        assert_eq!(passed_test(&line("PASS")), Some((7.1, "rswarm-lab::netns dns::names".to_owned())));
        assert_eq!((passed_test(&line("FAIL")), passed_test(&line("SLOW"))), (None, None));
    }

    #[test]
    fn filters_select_a_test_only_in_its_own_program() {
        let cases = r#"{"testcases": {"x": {"ignored": false}, "y": {"ignored": false}, "z": {"ignored": true}}}"#;
        let all = listed(
            &serde_json::from_str(&format!(r#"{{"rust-suites": {{"a": {cases}, "a::b": {cases}, "c": {cases}}}}}"#))
                .unwrap(),
        );
        assert!(all[2].is_ignored && !all[1].is_ignored && all[2].is_unit() && !all[3].is_unit());
        let expected =
            ["--filterset=binary_id(=a) & (none() | test(=x))", "--filterset=binary_id(=a::b) - (none() | test(=z))"];
        assert_eq!(filters(&all, &[&all[0], &all[3], &all[4]]), expected);
    }
}
