//! Table of a run's figures.

use std::fmt;

use super::progress::{Entry, Failure};

/// Results of a run. `Display` gives a table in Markdown, followed by the failures.
pub struct Report(pub(super) Vec<Entry>);

impl Report {
    /// Returns whether every part ran at least one case, and no case failed.
    #[must_use]
    pub fn has_passed(&self) -> bool {
        !self.0.is_empty() && self.0.iter().all(|entry| problem(entry).is_none())
    }
}

fn problem(entry: &Entry) -> Option<String> {
    match entry.progress.failures.len() {
        0 if entry.size.is_err() || entry.progress.cases == 0 => Some("NOT RUN".to_owned()),
        0 => None,
        failed => Some(format!("{failed} FAILED")),
    }
}

impl fmt::Display for Report {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        writeln!(f, "| Part | Result | Cases | Minutes | Figures |\n|---|---|---|---|---|")?;
        for entry in &self.0 {
            let Entry { part, size, progress } = entry;
            let result = problem(entry).unwrap_or_else(|| "passed".to_owned());
            let of = if let Ok(Some(size)) = size { format!(" of {size}") } else { String::new() };
            let minutes = progress.spent_ms as f64 / 60_000.0;
            let figures: Vec<String> = progress.counts.0.iter().map(|(name, sum)| format!("{sum} {name}")).collect();
            writeln!(
                f,
                "| {} | {result} | {}{of} | {minutes:.1} | {} |",
                part.name,
                progress.cases,
                figures.join(", ")
            )?;
        }
        for Entry { part, size, progress } in &self.0 {
            if let Err(reason) = size {
                writeln!(f, "\n{} cannot run: {reason}", part.name)?;
            }
            for Failure { number, text, command, folder } in &progress.failures {
                writeln!(f, "\n{}, case {number}: {text}", part.name)?;
                writeln!(f, "  logs:   {}\n  repeat: {command}", folder.display())?;
            }
        }
        Ok(())
    }
}

#[cfg(test)]
mod tests {
    use super::super::progress::tests::{entries, failure};
    use super::*;

    fn report(change: fn(&mut Entry)) -> Report {
        let mut all = entries();
        for entry in &mut all {
            (entry.progress.cases, entry.progress.spent_ms) = (8, 90_000);
            entry.progress.counts.add("writes", 12);
        }
        change(&mut all[1]);
        Report(all)
    }

    #[test]
    fn the_table_has_a_row_for_each_part() {
        let report = report(|entry| entry.size = Ok(Some(20)));
        let rows = "| light | passed | 8 | 1.5 | 12 writes |\n| heavy | passed | 8 of 20 | 1.5 | 12 writes |\n";
        assert!(report.has_passed() && report.to_string().ends_with(rows), "{report}");
    }

    #[test]
    fn a_part_that_failed_could_not_run_or_ran_nothing_never_passes() {
        for (report, text) in [
            (report(|entry| entry.progress.failures.push(failure())), "logs:   /logs\n  repeat: again"),
            (report(|entry| entry.size = Err("no root".to_owned())), "heavy cannot run: no root"),
            (report(|entry| entry.progress.cases = 0), "| heavy | NOT RUN |"),
            (Report(Vec::new()), "| Part |"),
        ] {
            assert!(!report.has_passed() && report.to_string().contains(text), "{report}");
        }
    }
}
