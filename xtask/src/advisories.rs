//! `cargo xtask advisories`: checks our dependencies against RustSec's security advisories and the rules in deny.toml.
//!
//! This is not part of `cargo xtask ci`, because it needs the internet, and its result changes without a commit.

use std::path::PathBuf;
use std::process::ExitCode;

use crate::{Result, sh};

const PROGRAM: &str = "cargo-deny";
/// Version that is compiled on machines without cargo-deny.
const VERSION: &str = "0.19.0";

/// Downloads the advisories. Fails if one applies, or if deny.toml does not allow a licence or a source.
pub fn run() -> Result<ExitCode> {
    let program = sh::find(PROGRAM).map_or_else(install, Ok)?;
    sh::run(&mut sh::command(program, &["--locked", "--workspace", "check"]))?;
    Ok(ExitCode::SUCCESS)
}

/// Compiles cargo-deny into the target folder, because Debian 12 has no package of it. Cargo does nothing if this
/// version is already there.
fn install() -> Result<PathBuf> {
    let root = sh::target_dir().join("tools");
    sh::run(sh::command("cargo", &["install", "--locked", PROGRAM, "--version", VERSION, "--root"]).arg(&root))?;
    Ok(root.join("bin").join(PROGRAM))
}
