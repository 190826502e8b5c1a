//! One case, in the process that runs it.

use std::path::PathBuf;
use std::sync::mpsc::{self, RecvTimeoutError};

use anyhow::{Result, anyhow};

use super::{Counts, Part, Setting};
use crate::sim::dice::Dice;
use rswarm_lab::{self as lab, Lab};

/// Size of a case's stack, as on a main thread. The simulator's futures are large.
const STACK_BYTES: usize = 8 << 20;

/// Input of a case.
#[derive(Clone, Debug)]
pub struct Case {
    pub setting: Setting,
    /// Position in the part, from 0.
    pub number: u64,
    /// Source of all the case's random choices. It depends only on `--seed`, the part and the number.
    pub seed: u64,
    /// Empty folder for logs and inputs. It stays only if the case fails.
    pub folder: PathBuf,
}

impl Case {
    pub(super) fn new(part: &str, setting: Setting, number: u64, folder: PathBuf) -> Case {
        Case { seed: seed_of(setting.seed, part, number), setting, number, folder }
    }

    /// Returns random numbers from the case's seed. Each call starts the same sequence again.
    #[must_use]
    pub fn dice(&self) -> Dice {
        Dice::new(self.seed)
    }

    /// Runs the case within the part's time limit. After a timeout the case still runs, so the process must exit.
    pub(super) fn run(self, part: &Part) -> Result<Counts, String> {
        let (sender, receiver) = mpsc::channel();
        let run = part.run;
        let thread = std::thread::Builder::new().name(part.name.to_owned()).stack_size(STACK_BYTES);
        let thread = thread.spawn(move || drop(sender.send(run(&self)))).map_err(|error| error.to_string())?;
        let result = match receiver.recv_timeout(part.limit) {
            Ok(result) => result,
            Err(RecvTimeoutError::Timeout) => {
                collect_own_labs();
                Err(anyhow!("the case did not end within {} s", part.limit.as_secs()))
            }
            Err(RecvTimeoutError::Disconnected) => {
                let panic = thread.join().err();
                let text = panic.as_ref().and_then(|panic| {
                    panic.downcast_ref::<String>().map(String::as_str).or_else(|| panic.downcast_ref::<&str>().copied())
                });
                Err(anyhow!("{}", text.unwrap_or("the case panicked")))
            }
        };
        result.map_err(|error| format!("{error:#}"))
    }
}

/// Returns `result`. If it is an error, first copies the lab's logs to the case's folder, as a panic does.
///
/// # Errors
/// Returns the error of `result`.
pub fn with_logs<T>(lab: &Lab, result: Result<T>) -> Result<T> {
    if result.is_err()
        && let Err(error) = lab.collect()
    {
        eprintln!("lab {}: cannot collect the logs: {error:#}", lab.name());
    }
    result
}

fn collect_own_labs() {
    for name in lab::own_names() {
        if let Err(error) = Lab::open(&name).and_then(|lab| lab.collect()) {
            eprintln!("lab {name}: cannot collect the logs: {error:#}");
        }
    }
}

fn seed_of(seed: u64, part: &str, number: u64) -> u64 {
    let inputs = part.bytes().map(u64::from).chain([number]);
    inputs.fold(Dice::new(seed).number(), |mixed, input| Dice::new(mixed ^ input).number())
}

#[cfg(test)]
mod tests {
    use std::collections::BTreeSet;
    use std::time::Duration;

    use super::*;

    fn outcome(limit: Duration, run: fn(&Case) -> Result<Counts>) -> Result<Counts, String> {
        let part = Part { name: "test", weight: 1, short: 0, limit, prepare: |_| Ok(None), run };
        Case::new(part.name, Setting { seed: 1, shared: PathBuf::new() }, 0, PathBuf::new()).run(&part)
    }

    #[test]
    fn an_error_a_panic_and_a_hang_are_failures() {
        let long = Duration::from_secs(600);
        assert_eq!(outcome(long, |_| Ok(Counts::default())), Ok(Counts::default()));
        assert_eq!(outcome(long, |_| Err(anyhow!("lost").context("key 1"))), Err("key 1: lost".to_owned()));
        assert_eq!(outcome(long, |_| panic!("plain")), Err("plain".to_owned()));
        assert_eq!(outcome(long, |case| panic!("case {}", case.number)), Err("case 0".to_owned()));
        let hang = outcome(Duration::ZERO, |_| {
            loop {
                std::thread::park();
            }
        });
        assert_eq!(hang, Err("the case did not end within 0 s".to_owned()));
    }

    #[test]
    fn neighbouring_seeds_parts_and_numbers_share_no_case() {
        let mut seen = BTreeSet::new();
        for seed in 0..20 {
            for part in ["a", "b", "ab"] {
                for number in 0..200 {
                    assert!(seen.insert(seed_of(seed, part, number)), "{seed} {part} {number}");
                }
            }
        }
    }
}
