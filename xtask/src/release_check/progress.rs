//! Remembers which checks have passed, so that an interrupted run can continue.

use std::fs::{self, File};
use std::io::Write as _;
use std::path::{Path, PathBuf};

use crate::{Result, sh};

/// The checks of one part that have passed. Its file starts with the checksums of the inputs, and then has a line for each
/// check.
pub struct Progress {
    passed: Vec<String>,
    file: File,
}

pub fn folder() -> PathBuf {
    sh::target_dir().join("release-check")
}

impl Progress {
    /// Reads the progress of a part. It is empty if one of the `inputs` has changed.
    pub fn open(part: &str, inputs: &[PathBuf]) -> Result<Progress> {
        fs::create_dir_all(folder())?;
        Progress::at(&folder().join(part), &(sh::output(sh::command("sha256sum", &[]).args(inputs))? + "\n"))
    }

    fn at(path: &Path, checksums: &str) -> Result<Progress> {
        let text = fs::read_to_string(path).unwrap_or_default();
        let passed: Vec<String> = text.strip_prefix(checksums).unwrap_or_default().lines().map(str::to_owned).collect();
        if passed.is_empty() {
            fs::write(path, checksums)?;
        }
        Ok(Progress { passed, file: File::options().append(true).open(path)? })
    }

    pub fn passed(&self) -> &[String] {
        &self.passed
    }

    pub fn add(&mut self, check: &str) -> Result<()> {
        Ok(self.file.write_all(format!("{check}\n").as_bytes())?)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn checks_count_only_for_the_program_that_passed_them() {
        let path = std::env::temp_dir().join(format!("rswarm-progress-{}", std::process::id()));
        Progress::at(&path, "old\n\n").unwrap().add("first").unwrap();
        Progress::at(&path, "old\n\n").unwrap().add("second").unwrap();
        assert_eq!(Progress::at(&path, "old\n\n").unwrap().passed(), ["first", "second"]);
        assert!(Progress::at(&path, "new\n\n").unwrap().passed().is_empty());
        fs::remove_file(path).unwrap();
    }
}
