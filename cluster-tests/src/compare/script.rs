//! A shell script with one step on each line. A comment at its top names the hosts that it needs.

use std::fmt;
use std::path::PathBuf;
use std::str::FromStr;

use anyhow::{Context as _, Error, Result};

const VARIANT_PREFIX: &str = "# variant: ";

/// An earlier release of rswarm.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Release {
    V0_6,
    V0_7,
}

impl Release {
    pub const ALL: [Self; 2] = [Self::V0_6, Self::V0_7];

    /// Returns the release's program.
    ///
    /// # Errors
    /// If its variable is not set.
    pub fn program(self) -> Result<PathBuf> {
        let variable = if self == Self::V0_6 { "RSWARM_OLDER" } else { "RSWARM_OLD" };
        let path = std::env::var_os(variable).with_context(|| format!("{variable} must name the program of {self}"))?;
        Ok(std::path::absolute(path)?)
    }
}

impl fmt::Display for Release {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str(if *self == Self::V0_6 { "0.6.0" } else { "0.7.0" })
    }
}

/// The set-up of rswarm's side.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Variant {
    OneNode,
    /// An idle worker has joined.
    SecondNode,
    /// Every stack gets backups.
    BackupTarget,
    /// A third host plays the script with this release. A step that succeeds there must still succeed.
    Beside(Release),
    /// The host runs this release until the step `upgrade`.
    UpgradeFrom(Release),
}

impl Variant {
    pub(super) fn all() -> Vec<Self> {
        let with_releases = Release::ALL.into_iter().flat_map(|old| [Self::Beside(old), Self::UpgradeFrom(old)]);
        [Self::OneNode, Self::SecondNode, Self::BackupTarget].into_iter().chain(with_releases).collect()
    }
}

impl fmt::Display for Variant {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self {
            Self::OneNode => f.write_str("one node"),
            Self::SecondNode => f.write_str("second node"),
            Self::BackupTarget => f.write_str("backup target"),
            Self::Beside(release) => write!(f, "beside {release}"),
            Self::UpgradeFrom(release) => write!(f, "upgrade from {release}"),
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
        let variant = Variant::all().into_iter().find(|variant| variant.to_string() == name.trim());
        let steps = text.lines().map(str::trim).filter(|line| !line.is_empty() && !line.starts_with('#'));
        Ok(Self {
            variant: variant.with_context(|| format!("unknown variant {name:?}"))?,
            steps: steps.map(str::to_owned).collect(),
        })
    }
}
