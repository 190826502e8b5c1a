//! A target, its corpus and its limits.

use std::path::Path;
use std::sync::mpsc;
use std::{fs, io, panic, thread};

use anyhow::{Context as _, Result};

use crate::{jail, sys};

/// A parser with the rules for its results.
pub struct Target {
    pub name: &'static str,
    /// Maximum size of the inputs that the fuzzer makes.
    pub input_bytes: usize,
    /// Maximum memory that one input may allocate at a time.
    pub memory_bytes: usize,
    /// Maximum time for one input. It allows for a build with little optimisation, on a busy machine.
    pub seconds: u32,
    /// Whether the input decides which files are written. Such a target runs only in a jail, which needs root.
    pub is_jailed: bool,
    /// Words of the format, separated by spaces.
    pub words: &'static str,
    /// Returns first inputs, in addition to the files in the target's folder of `cluster-tests/fuzz/corpus/`.
    pub(crate) seeds: fn() -> Vec<Vec<u8>>,
    /// Panics if the parser breaks a rule. Returns whether it accepted the input.
    pub(crate) check: fn(&[u8]) -> bool,
}

/// Checks an input. Returns whether the parser accepted it, or `None` after a panic, which has been printed.
pub type Runner = Box<dyn Fn(&[u8]) -> Option<bool>>;

impl Target {
    /// Default values, which leave out the parser.
    pub(crate) const BASE: Self = Self {
        name: "",
        input_bytes: 4_096,
        memory_bytes: 16 << 20,
        seconds: 5,
        is_jailed: false,
        words: "",
        seeds: Vec::new,
        check: |_| false,
    };

    /// Returns the seeds and the inputs that once failed.
    ///
    /// # Errors
    /// Returns an error if a file cannot be read.
    pub fn corpus(&self) -> Result<Vec<Vec<u8>>> {
        let folder = Path::new(env!("CARGO_MANIFEST_DIR")).join("corpus").join(self.name);
        let mut all = (self.seeds)();
        if folder.exists() {
            let files: io::Result<Vec<Vec<u8>>> = fs::read_dir(&folder)?.map(|file| fs::read(file?.path())).collect();
            all.extend(files.with_context(|| format!("cannot read {}", folder.display()))?);
        }
        all.sort();
        Ok(all)
    }

    /// Prepares the target for its inputs.
    ///
    /// # Errors
    /// Returns an error if the target needs a jail, and this process cannot create one.
    pub fn runner(&'static self) -> Result<Runner> {
        if !self.is_jailed {
            return Ok(Box::new(move |input: &[u8]| self.run(input)));
        }
        // Only a separate thread enters the jail, because the caller must still be able to save inputs.
        let (inputs, waiting) = mpsc::channel::<Vec<u8>>();
        let (results, finished) = mpsc::channel();
        let (entered, entry) = mpsc::channel();
        thread::spawn(move || {
            let result = jail::enter();
            let is_inside = result.is_ok();
            if entered.send(result).is_ok() && is_inside {
                // The thread ends with the runner.
                let _ = waiting.iter().try_for_each(|input| results.send(self.run(&input)));
            }
        });
        entry.recv()?.with_context(|| format!("cannot create the jail for {}", self.name))?;
        Ok(Box::new(move |input: &[u8]| {
            inputs.send(input.to_vec()).ok()?;
            finished.recv().ok()?
        }))
    }

    fn run(&self, input: &[u8]) -> Option<bool> {
        let checked = panic::catch_unwind(|| {
            sys::reset_peak();
            let is_accepted = (self.check)(input);
            let (peak, limit) = (sys::peak_bytes(), self.memory_bytes);
            assert!(peak <= limit, "the input needs {peak} bytes of memory; the limit is {limit}");
            is_accepted
        });
        checked.ok()
    }
}

/// Returns a position below `length` that depends on the whole input, and on nothing else.
pub(crate) fn position(input: &[u8], length: usize) -> usize {
    crc32c::crc32c(input) as usize % length
}
