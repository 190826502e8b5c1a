//! A run: starts a process for each case, and saves the progress after it.
//!
//! ```text
//! seed-1-HASH/PART/progress.json
//! seed-1-HASH/PART/shared/
//! seed-1-HASH/PART/case-7/        only if the case failed
//! ```

use std::fs::File;
use std::path::{Path, PathBuf};
use std::process::{Command, Stdio};
use std::time::{Instant, SystemTime};

use anyhow::{Context as _, Result, anyhow, ensure};

use super::progress::{self, Entry, Failure, Length, Progress};
use super::{Case, Counts, Part, Report, Setting, old_program};
use rswarm_lab as lab;

/// File in which a case's process leaves its result.
const RESULT: &str = "result.json";
/// File with the output of a case's process.
const LOG: &str = "case.log";

/// The cases of one seed, for the programs as they are now.
pub struct Run {
    seed: u64,
    folder: PathBuf,
    /// Programs under test, with the time of their last change.
    programs: Vec<(PathBuf, SystemTime)>,
    /// Keeps a second command from running the same cases.
    _lock: File,
}

impl Run {
    /// Opens the run's folder below `base`. Its name depends on the seed and on the content of all programs.
    ///
    /// # Errors
    /// Returns an error if the folder cannot be created, or if another command uses it.
    pub fn open(base: &Path, seed: u64) -> Result<Run> {
        let (mut hasher, mut programs) = (blake3::Hasher::new(), Vec::new());
        // The parts that need a missing program report it.
        let paths = [Some(std::env::current_exe()?), lab::binary().ok(), old_program(), super::fuzz::program()];
        for path in paths.into_iter().flatten().chain(super::bugs::inputs()).filter(|path| path.is_file()) {
            let changed = path.metadata()?.modified()?;
            hasher.update_reader(File::open(&path)?).with_context(|| format!("cannot read {}", path.display()))?;
            programs.push((path, changed));
        }
        let folder = std::path::absolute(base)?.join(format!("seed-{seed}-{:.12}", hasher.finalize().to_string()));
        std::fs::create_dir_all(&folder).with_context(|| format!("cannot make {}", folder.display()))?;
        let lock = File::open(&folder)?;
        lock.try_lock().map_err(|_| anyhow!("another command uses {}: choose another --seed", folder.display()))?;
        Ok(Run { seed, folder, programs, _lock: lock })
    }

    /// Runs further cases until the run has this length.
    ///
    /// # Errors
    /// Returns an error if the progress cannot be read or saved, or if a program changes. The report has the failures.
    pub fn continue_to(&self, parts: &[&'static Part], length: Length) -> Result<Report> {
        eprintln!("progress and logs are in {}", self.folder.display());
        let mut entries = Vec::new();
        for &part in parts {
            let size = (part.prepare)(&self.setting(part)?).map_err(|error| format!("{error:#}"));
            if let Err(reason) = &size {
                eprintln!("{} cannot run: {reason}", part.name);
            }
            entries.push(Entry { part, size, progress: Progress::load(&self.progress_file(part))? });
        }
        while let Some(index) = progress::next(&entries, length) {
            let (part, progress) = (entries[index].part, &mut entries[index].progress);
            let (number, began) = (progress.cases, Instant::now());
            let folder = self.folder.join(part.name).join(format!("case-{number}"));
            let result = self.start(part, number, &folder)?;
            let took = began.elapsed();
            match result {
                Ok(counts) => {
                    eprintln!("{}, case {number}: passed in {:.1} s", part.name, took.as_secs_f64());
                    progress.counts.merge(&counts);
                    std::fs::remove_dir_all(&folder).with_context(|| format!("cannot remove {}", folder.display()))?;
                }
                Err(text) => {
                    eprintln!("{}, case {number}: FAILED: {text}", part.name);
                    progress.failures.push(Failure { number, text, command: self.command(part, number), folder });
                }
            }
            progress.cases += 1;
            progress.spent_ms += u64::try_from(took.as_millis())?;
            progress.save(&self.progress_file(part))?;
        }
        Ok(Report(entries))
    }

    /// Runs one case again. Leaves the saved progress and the logs of the first failure as they are.
    ///
    /// # Errors
    /// Returns an error if the part cannot run, or has no such case.
    pub fn repeat(&self, part: &'static Part, number: u64) -> Result<Report> {
        let size = (part.prepare)(&self.setting(part)?).with_context(|| format!("{} cannot run", part.name))?;
        if let Some(size) = size {
            ensure!(number < size, "{} has no case {number}: it has {size} cases, numbered from 0", part.name);
        }
        let folder = self.folder.join(part.name).join(format!("case-{number}-again"));
        eprintln!("logs are in {}", folder.display());
        let (mut progress, began) = (Progress { cases: 1, ..Progress::default() }, Instant::now());
        match self.start(part, number, &folder)? {
            Ok(counts) => progress.counts = counts,
            Err(text) => progress.failures.push(Failure { number, text, command: self.command(part, number), folder }),
        }
        progress.spent_ms = u64::try_from(began.elapsed().as_millis())?;
        Ok(Report(vec![Entry { part, size: Ok(None), progress }]))
    }

    /// Runs a case in this process, and writes its result to its folder. The process must exit afterwards.
    ///
    /// # Errors
    /// Returns an error if the result cannot be written.
    pub fn inside(part: &Part, seed: u64, number: u64, folder: &Path) -> Result<()> {
        let setting = Setting { seed, shared: folder.with_file_name("shared") };
        let result = Case::new(part.name, setting, number, folder.to_path_buf()).run(part);
        Ok(std::fs::write(folder.join(RESULT), serde_json::to_vec(&result)?)?)
    }

    /// Runs a case in a new process, which enforces the time limit itself. The inner error is the case's failure.
    fn start(&self, part: &Part, number: u64, folder: &Path) -> Result<Result<Counts, String>> {
        if folder.exists() {
            std::fs::remove_dir_all(folder).with_context(|| format!("cannot remove {}", folder.display()))?;
        }
        std::fs::create_dir_all(folder).with_context(|| format!("cannot make {}", folder.display()))?;
        let log = File::create(folder.join(LOG))?;
        let mut command = Command::new(std::env::current_exe()?);
        command.args([part.name, "--seed", &self.seed.to_string(), "--case", &number.to_string(), "--inside"]);
        command.arg(folder).env("RSWARM_LAB_LOGS", folder);
        let status = command.stdin(Stdio::null()).stdout(log.try_clone()?).stderr(log).status();
        // A result must not count for a program that did not produce it.
        for (path, changed) in &self.programs {
            let is_same = path.metadata().and_then(|file| file.modified()).is_ok_and(|now| now == *changed);
            ensure!(is_same, "{} changed during the run: start the command again", path.display());
        }
        let status = status.context("cannot start a case")?;
        let result = if status.success() {
            serde_json::from_slice(&std::fs::read(folder.join(RESULT)).unwrap_or_default())
                .unwrap_or_else(|_| Err("the case's process left no result".to_owned()))
        } else {
            Err(format!("the case's process ended with {status}"))
        };
        // The log of a case that passes is removed, but the rest of its lab would pile up unnoticed.
        let output = std::fs::read(folder.join(LOG))?;
        for line in String::from_utf8_lossy(&output).lines().filter(|line| line.contains(lab::NOT_GONE)) {
            eprintln!("warning: {line}");
        }
        // A case that hangs or aborts leaves its lab running.
        if result.is_err()
            && nix::unistd::geteuid().is_root()
            && let Err(error) = lab::gc()
        {
            eprintln!("{error:#}");
        }
        Ok(result)
    }

    fn setting(&self, part: &Part) -> Result<Setting> {
        let shared = self.folder.join(part.name).join("shared");
        std::fs::create_dir_all(&shared).with_context(|| format!("cannot make {}", shared.display()))?;
        Ok(Setting { seed: self.seed, shared })
    }

    fn progress_file(&self, part: &Part) -> PathBuf {
        self.folder.join(part.name).join("progress.json")
    }

    /// Returns the command that repeats a case.
    fn command(&self, part: &Part, number: u64) -> String {
        let variable = |name: &str| Some(format!("{name}='{}' ", std::env::var(name).ok()?.replace('\'', r"'\''")));
        let variables: String = ["RSWARM_BIN", "RSWARM_OLD"].into_iter().filter_map(variable).collect();
        format!("{variables}cargo xtask prove {} --seed {} --case {number}", part.name, self.seed)
    }
}
