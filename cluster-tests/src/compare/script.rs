//! A shell script with one step on each line. A comment at its top names the hosts that it needs.

use std::fmt;
use std::path::PathBuf;
use std::str::FromStr;

use anyhow::{Context as _, Error, Result};

const VARIANT_PREFIX: &str = "# variant: ";

/// Returns the program of the previous release.
///
/// # Errors
/// If its variable is not set.
pub fn previous_program() -> Result<PathBuf> {
    let path = std::env::var_os("RSWARM_OLD").context("RSWARM_OLD must name the program of the previous release")?;
    Ok(std::path::absolute(path)?)
}

/// The set-up of rswarm's side.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Variant {
    OneNode,
    /// An idle worker has joined.
    SecondNode,
    /// Every stack gets backups.
    BackupTarget,
    /// A third host plays the script with the previous release. A step that succeeds there must still succeed.
    BesidePrevious,
    /// The host runs the previous release until the step `upgrade`.
    Upgrade,
}

impl Variant {
    pub(super) const ALL: [Self; 5] =
        [Self::OneNode, Self::SecondNode, Self::BackupTarget, Self::BesidePrevious, Self::Upgrade];
}

impl fmt::Display for Variant {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self {
            Self::OneNode => f.write_str("one node"),
            Self::SecondNode => f.write_str("second node"),
            Self::BackupTarget => f.write_str("backup target"),
            Self::BesidePrevious => f.write_str("beside the previous release"),
            Self::Upgrade => f.write_str("upgrade"),
        }
    }
}

/// The steps start in the empty folder `/srv/shop`. Besides the shell's commands, there are those of `play.rs`, such as
/// `reboot`.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Script {
    pub variant: Variant,
    pub steps: Vec<String>,
}

impl fmt::Display for Script {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        writeln!(f, "{VARIANT_PREFIX}{}\n{}", self.variant, self.steps.join("\n"))
    }
}

impl FromStr for Script {
    type Err = Error;

    fn from_str(text: &str) -> Result<Self> {
        let name = text.lines().find_map(|line| line.strip_prefix(VARIANT_PREFIX));
        let name = name.with_context(|| format!("the script needs a line such as: {VARIANT_PREFIX}one node"))?;
        let variant = Variant::ALL.into_iter().find(|variant| variant.to_string() == name.trim());
        let steps = text.lines().map(str::trim).filter(|line| !line.is_empty() && !line.starts_with('#'));
        Ok(Self {
            variant: variant.with_context(|| format!("unknown variant {name:?}"))?,
            steps: steps.map(str::to_owned).collect(),
        })
    }
}
