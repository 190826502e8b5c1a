//! Shows where the time of a test run went.

use std::time::{Duration, Instant};

use crate::{Result, sh};

/// Number of tests in the list of the slowest ones.
const SLOWEST: usize = 10;

/// The durations of a run's phases and tests.
#[derive(Default)]
pub struct Times {
    phases: Vec<(&'static str, Duration)>,
    /// Seconds and name of each test.
    tests: Vec<(f64, String)>,
}

impl Times {
    /// Runs a phase, and records its duration.
    pub fn phase<T>(&mut self, name: &'static str, work: impl FnOnce() -> T) -> T {
        let began = Instant::now();
        let result = work();
        self.phases.push((name, began.elapsed()));
        result
    }

    /// Reads nextest's report, and renames it so that the next phase does not overwrite it.
    pub fn keep_report(&mut self, phase: &str) -> Result<()> {
        // nextest ignores CARGO_TARGET_DIR for its reports.
        let report = sh::root().join("target/nextest/default/junit.xml");
        let text = std::fs::read_to_string(&report).map_err(|e| format!("cannot read {}: {e}", report.display()))?;
        self.tests.extend(tests_in(&text));
        Ok(std::fs::rename(&report, report.with_file_name(phase.replace(' ', "-") + ".xml"))?)
    }

    pub fn show(mut self) {
        self.tests.sort_by(|a, b| b.0.total_cmp(&a.0));
        println!("\nThe slowest tests (target/nextest/default has the times of all):");
        for (seconds, name) in self.tests.iter().take(SLOWEST) {
            println!("{seconds:>10.0} s  {name}");
        }
        println!();
        for (name, took) in self.phases {
            println!("{:>3} min {:>2} s  {name}", took.as_secs() / 60, took.as_secs() % 60);
        }
    }
}

fn tests_in(junit: &str) -> impl Iterator<Item = (f64, String)> {
    junit.split("<testcase").skip(1).filter_map(|case| {
        let attribute = |name: &str| case.split_once(&format!(" {name}=\""))?.1.split('"').next();
        Some((attribute("time")?.parse().ok()?, format!("{} {}", attribute("classname")?, attribute("name")?)))
    })
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn times_are_read_from_the_report() {
        let report = r#"<testsuite name="s" time="9"><testcase name="a::b" classname="lab" timestamp="x" time="1.5"/>"#;
        assert_eq!(tests_in(report).collect::<Vec<_>>(), [(1.5, "lab a::b".to_owned())]);
    }
}
