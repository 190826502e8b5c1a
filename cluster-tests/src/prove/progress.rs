//! What a part has done so far, and which part runs next.

use std::io::{ErrorKind, Write as _};
use std::path::{Path, PathBuf};

use anyhow::{Context as _, Result};
use serde::{Deserialize, Serialize};

use super::{Counts, Part};

/// A part stops after this many failures. More would most likely repeat one cause, and their logs fill the disk.
const FAILURES_MAX: usize = 5;

/// Length of a run.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Length {
    /// Minutes for all parts together, including those of earlier commands. Each part runs at least one case.
    Minutes(u32),
    /// The first [`Part::short`] cases of each part.
    Short,
    /// The first cases of each part.
    Cases(u64),
}

/// Saved results of a part.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct Progress {
    /// Number of finished cases, which is also the number of the next one.
    pub cases: u64,
    pub spent_ms: u64,
    /// Sums of the cases that passed.
    pub counts: Counts,
    pub failures: Vec<Failure>,
}

#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct Failure {
    pub number: u64,
    pub text: String,
    pub command: String,
    pub folder: PathBuf,
}

impl Progress {
    /// Reads saved progress. A missing file means that no case has finished.
    pub fn load(path: &Path) -> Result<Progress> {
        let loaded: Result<Progress> = match std::fs::read(path) {
            Ok(bytes) => serde_json::from_slice(&bytes).map_err(Into::into),
            Err(error) if error.kind() == ErrorKind::NotFound => Ok(Progress::default()),
            Err(error) => Err(error.into()),
        };
        loaded.with_context(|| format!("cannot read {}", path.display()))
    }

    /// Replaces the file in one step, so that an interruption leaves the old or the new progress.
    pub fn save(&self, path: &Path) -> Result<()> {
        let new = path.with_extension("new");
        let mut file = std::fs::File::create(&new).with_context(|| format!("cannot write {}", new.display()))?;
        file.write_all(&serde_json::to_vec_pretty(self)?)?;
        file.sync_all()?;
        std::fs::rename(&new, path).with_context(|| format!("cannot write {}", path.display()))
    }
}

/// A part within a run.
pub struct Entry {
    pub part: &'static Part,
    /// Result of [`Part::prepare`].
    pub size: Result<Option<u64>, String>,
    pub progress: Progress,
}

impl Entry {
    fn has_more(&self) -> bool {
        let has_case = self.size.as_ref().is_ok_and(|size| size.is_none_or(|size| self.progress.cases < size));
        has_case && self.progress.failures.len() < FAILURES_MAX
    }
}

/// Returns the index of the part that is furthest behind its share, or `None` if the run is over. Parts without further
/// cases leave the rest of their share to the others.
pub fn next(entries: &[Entry], length: Length) -> Option<usize> {
    let (open, closed): (Vec<&Entry>, Vec<&Entry>) = entries.iter().partition(|entry| entry.has_more());
    let weights: u64 = open.iter().map(|entry| u64::from(entry.part.weight)).sum();
    let used_ms: u64 = closed.iter().map(|entry| entry.progress.spent_ms).sum();
    let is_due = |Entry { part, progress, .. }: &Entry| match length {
        Length::Cases(cases) => progress.cases < cases,
        Length::Short => progress.cases < part.short,
        Length::Minutes(minutes) => {
            let left_ms = (u64::from(minutes) * 60_000).saturating_sub(used_ms);
            progress.cases == 0 || progress.spent_ms * weights < left_ms * u64::from(part.weight)
        }
    };
    let due = entries.iter().enumerate().filter(|(_, entry)| entry.has_more() && is_due(entry));
    due.min_by_key(|(_, entry)| entry.progress.spent_ms / u64::from(entry.part.weight.max(1))).map(|(index, _)| index)
}

#[cfg(test)]
pub(super) mod tests {
    use std::time::Duration;

    use super::*;

    const fn part(name: &'static str, weight: u32, short: u64) -> Part {
        Part { name, weight, short, limit: Duration::ZERO, prepare: |_| Ok(None), run: |_| Ok(Counts::default()) }
    }

    static PARTS: [Part; 2] = [part("light", 1, 2), part("heavy", 3, 0)];

    pub fn entries() -> Vec<Entry> {
        PARTS.iter().map(|part| Entry { part, size: Ok(None), progress: Progress::default() }).collect()
    }

    pub fn failure() -> Failure {
        Failure { number: 7, text: "a write is lost".to_owned(), command: "again".to_owned(), folder: "/logs".into() }
    }

    /// Runs cases of one second each, and returns how many each part has finished.
    fn cases(entries: &mut [Entry], length: Length) -> Vec<u64> {
        while let Some(index) = next(entries, length) {
            entries[index].progress.cases += 1;
            entries[index].progress.spent_ms += 1_000;
        }
        entries.iter().map(|entry| entry.progress.cases).collect()
    }

    #[test]
    fn minutes_are_shared_by_weight_and_include_earlier_commands() {
        let mut all = entries();
        assert_eq!(cases(&mut all, Length::Minutes(0)), [1, 1]);
        assert_eq!(cases(&mut all, Length::Minutes(1)), [15, 45]);
        assert_eq!(cases(&mut all, Length::Minutes(1)), [15, 45]);
        assert_eq!(cases(&mut all, Length::Minutes(2)), [30, 90]);
        assert_eq!(cases(&mut entries(), Length::Short), [2, 0]);
    }

    #[test]
    fn a_part_that_ends_cannot_run_or_keeps_failing_leaves_its_time_to_the_others() {
        let mut all = entries();
        all[1].size = Ok(Some(10));
        assert_eq!(cases(&mut all, Length::Minutes(1)), [50, 10]);
        let mut all = entries();
        all[1].size = Err("no root".to_owned());
        assert_eq!(cases(&mut all, Length::Minutes(1)), [60, 0]);
        let mut all = entries();
        all[0].progress.failures = vec![failure(); FAILURES_MAX];
        assert_eq!(cases(&mut all, Length::Minutes(1)), [0, 60]);
    }

    #[test]
    fn saved_progress_is_read_again_and_a_damaged_file_is_an_error() {
        let folder = tempfile::tempdir().unwrap();
        let path = folder.path().join("progress.json");
        assert_eq!(Progress::load(&path).unwrap(), Progress::default());
        let mut progress = Progress { cases: 8, spent_ms: 9, failures: vec![failure()], ..Progress::default() };
        progress.counts.add("writes", 3);
        progress.save(&path).unwrap();
        assert_eq!(Progress::load(&path).unwrap(), progress);
        std::fs::write(&path, "{").unwrap();
        assert!(Progress::load(&path).is_err());
    }
}
