//! Evidence that nothing is lost: long runs of numbered cases with faults. `docs/internals/reliability.md` describes
//! the parts.
//!
//! A [`Part`] is a sequence of cases. The seed, the part and the number of a case decide what the case does. Each case
//! runs in its own process, so a panic, an abort or a hang fails only that case.

mod case;
mod progress;
mod report;
mod run;

mod bugs;
mod compose;
mod crash;
mod damage;
mod fuzz;
mod histories;
mod sequences;
mod simulator;

use std::collections::BTreeMap;
use std::path::PathBuf;
use std::time::Duration;

use anyhow::{Context as _, Result, bail, ensure};
use serde::{Deserialize, Serialize};

pub use self::case::{Case, with_logs};
pub use self::crash::repeat_crash;
pub use self::progress::Length;
pub use self::report::Report;
pub use self::run::Run;
use rswarm_lab::cluster::Cluster;
use rswarm_lab::{self as lab, Host};

/// All parts, in the order of the table.
pub const PARTS: &[Part] = &[
    // Parts that need no rights.
    simulator::PART,
    sequences::SIMULATED,
    fuzz::PART,
    bugs::PART,
    // Parts with real hosts.
    crash::PART,
    crash::BACKUPS_PART,
    sequences::REAL,
    compose::PART,
    damage::PART,
    histories::PART,
    histories::UPGRADES,
];

/// Sequence of cases that test one promise.
pub struct Part {
    /// Name on the command line.
    pub name: &'static str,
    /// Share of the minutes, relative to the other parts.
    pub weight: u32,
    /// Number of cases in the short run, which is one of the tests. 0 leaves the part out of it.
    pub short: u64,
    /// A case that takes longer has failed.
    pub limit: Duration,
    /// Checks that the part can run, and returns its number of cases, or `None` if there is no last case. Runs once for
    /// each command, before the first case.
    pub prepare: fn(&Setting) -> Result<Option<u64>>,
    /// Runs one case. An error or a panic is a failure.
    pub run: fn(&Case) -> Result<Counts>,
}

/// Facts that are the same for all cases of a part.
#[derive(Clone, Debug)]
pub struct Setting {
    /// Value of `--seed`.
    pub seed: u64,
    /// Folder for files that the part's cases share. Another seed or program has another folder.
    pub shared: PathBuf,
}

/// Named figures of a case. The table shows their sums.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct Counts(BTreeMap<String, u64>);

impl Counts {
    /// Adds to a figure. Its name is a plural in lower case, such as `leaders killed`.
    pub fn add(&mut self, name: &str, count: u64) {
        *self.0.entry(name.to_owned()).or_default() += count;
    }

    /// Adds all figures of `other`.
    pub fn merge(&mut self, other: &Counts) {
        for (name, count) in &other.0 {
            self.add(name, *count);
        }
    }
}

/// Checks what every part with real hosts needs: root, the program and the test image.
///
/// # Errors
/// Returns an error that names what is missing.
pub fn require_lab() -> Result<()> {
    ensure!(nix::unistd::geteuid().is_root(), "the lab makes namespaces, mounts and cgroups: run it as root");
    lab::binary()?;
    lab::image("busybox").map(drop)
}

/// Returns everything that a host's daemons have logged.
fn log_of(host: &Host) -> Result<String> {
    let bytes = std::fs::read(host.log("daemon")).with_context(|| format!("cannot read the log of {}", host.name()))?;
    Ok(String::from_utf8_lossy(&bytes).into_owned())
}

/// Fails if a daemon has panicked.
fn ensure_no_panic(cluster: &Cluster) -> Result<()> {
    // The worker expects that sled panics on some damage, also after a power failure, and then creates a new ledger.
    let is_panic = |line: &&str| line.contains("panicked at") && !line.contains("/sled-");
    for name in cluster.names() {
        if let Some(line) = log_of(cluster.host(name))?.lines().find(is_panic) {
            bail!("{name}: {line}");
        }
    }
    Ok(())
}

/// Returns the program of the previous release, if `RSWARM_OLD` names one.
fn old_program() -> Option<PathBuf> {
    std::env::var_os("RSWARM_OLD").and_then(|path| std::path::absolute(path).ok())
}
