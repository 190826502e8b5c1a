//! The results of a run of tests.

use std::collections::BTreeMap;
use std::process::Command;

use super::nextest::{self, Counts, Test};
use crate::{Result, sh};

/// Number of tests in the list of the slowest ones.
const SLOWEST: usize = 5;
/// Number of skipped tests that the output names for each reason. A file has all names.
const SKIPPED_SHOWN: usize = 20;

#[derive(Default)]
pub struct Report {
    counts: Counts,
    /// Seconds and name of each test that has passed.
    times: Vec<(f64, String)>,
    /// The names of the skipped tests for each reason.
    skipped: BTreeMap<String, Vec<String>>,
    errors: Vec<String>,
}

impl Report {
    /// Runs a command of nextest, which must report on `count` tests. Passes each line of its output to `show`.
    pub fn run(&mut self, name: &str, command: &mut Command, count: usize, mut show: impl FnMut(&str)) {
        let result = nextest::counted(command, &mut |line| {
            show(line);
            self.times.extend(nextest::passed_test(line));
            Ok(())
        });
        match result {
            Ok((counts, has_succeeded)) => {
                self.counts.add(counts);
                if !has_succeeded || counts.passed as usize != count {
                    self.fail(format!("{name}: {} of {count} have passed; see above", counts.passed));
                }
            }
            Err(error) => self.fail(format!("{name}: {error}")),
        }
    }

    /// `reason` continues "skipped, because".
    pub fn skip(&mut self, test: &Test, reason: &str) {
        self.skipped.entry(reason.to_owned()).or_default().push(test.name.clone());
    }

    pub fn fail(&mut self, error: String) {
        self.errors.push(error);
    }

    pub fn add(&mut self, other: Report) {
        self.counts.add(other.counts);
        self.times.extend(other.times);
        self.errors.extend(other.errors);
        other.skipped.into_iter().for_each(|(reason, names)| self.skipped.entry(reason).or_default().extend(names));
    }

    /// Turns skipped tests into a failure.
    pub fn refuse_skipped(&mut self) {
        if !self.skipped.is_empty() {
            self.fail("tests were skipped, which this run does not allow".to_owned());
        }
    }

    pub fn is_good(&self) -> bool {
        self.errors.is_empty()
    }

    /// Prints the slowest tests, the skipped ones and the errors.
    pub fn show(&mut self) -> Result<()> {
        self.times.retain(|(seconds, _)| *seconds >= 1.0);
        if self.times.len() > SLOWEST {
            self.times.sort_by(|a, b| b.0.total_cmp(&a.0));
            println!("\nThe slowest tests:");
            self.times.iter().take(SLOWEST).for_each(|(seconds, name)| println!("{seconds:>10.0} s  {name}"));
        }
        let file = sh::target_dir().join("skipped-tests.txt");
        let all: String = self.skipped.values().flatten().map(|name| format!("{name}\n")).collect();
        std::fs::write(&file, all).map_err(|e| format!("cannot write {}: {e}", file.display()))?;
        for (reason, names) in &self.skipped {
            println!();
            names.iter().take(SKIPPED_SHOWN).for_each(|name| println!("    SKIP {name}"));
            if names.len() > SKIPPED_SHOWN {
                println!("    and {} more, whose names are in {}", names.len() - SKIPPED_SHOWN, file.display());
            }
            println!("These tests were skipped, because {reason}");
        }
        println!();
        self.errors.iter().for_each(|error| eprintln!("error: {error}"));
        Ok(())
    }

    /// Returns the last line of the output.
    pub fn summary(&self) -> String {
        let Counts { passed, failed } = self.counts;
        match self.skipped.values().map(Vec::len).sum::<usize>() {
            0 => format!("{passed} passed, {failed} failed"),
            skipped => format!("{passed} passed, {failed} failed, {skipped} skipped"),
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn after_two_passes(expected: usize, code: u8) -> Report {
        let script = format!("echo ' Summary [ 1s] 2 tests run: 2 passed, 9 skipped'; exit {code}");
        let mut report = Report::default();
        report.run("tier", &mut sh::command("sh", &["-c", &script]), expected, |_| {});
        report
    }

    #[test]
    fn a_run_fails_if_nextest_fails_or_leaves_a_test_out() {
        assert_eq!(
            [(2, 0), (3, 0), (2, 1)].map(|(count, code)| after_two_passes(count, code).is_good()),
            [true, false, false]
        );
    }

    #[test]
    fn a_skipped_test_is_counted_and_fails_only_on_request() {
        let mut report = after_two_passes(2, 0);
        report.refuse_skipped();
        report.skip(&Test { name: "a b".to_owned(), is_ignored: false }, "this user is not root");
        assert_eq!((report.summary().as_str(), report.is_good()), ("2 passed, 0 failed, 1 skipped", true));
        report.refuse_skipped();
        assert!(!report.is_good());
    }
}
