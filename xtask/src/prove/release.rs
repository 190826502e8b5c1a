//! The programs of earlier releases, and the packages of the previous one, built from the repository's history.

use std::path::PathBuf;

use crate::{Result, package, sh};

/// Version of the previous release, its feature level, and its commit.
pub const VERSION: &str = "0.7.0";
pub const LEVEL: u32 = 7;
const COMMIT: &str = "405b4ee54a5aff50d68b8ad8421570e158c3b2a6";

/// The variable in which tests expect the program.
pub const VARIABLE: &str = "RSWARM_OLD";

/// The commit of 0.5.0, from which a test jumps, and the variable in which it expects that program.
const OLDER_COMMIT: &str = "aa74b918218201fcf253636685bc08d99fdecde1";
pub const OLDER_VARIABLE: &str = "RSWARM_OLDER";

fn program(commit: &str) -> PathBuf {
    sh::target_dir().join("releases").join(commit).join("rswarm")
}

/// Returns the previous release's program, if it has been built.
pub fn built() -> Option<PathBuf> {
    Some(program(COMMIT)).filter(|path| path.is_file())
}

/// Builds the previous release's program unless it exists.
pub fn build() -> Result<()> {
    build_program(COMMIT)
}

/// Returns the program of 0.5.0, and builds it unless it exists.
pub fn older() -> Result<PathBuf> {
    build_program(OLDER_COMMIT).map(|()| program(OLDER_COMMIT))
}

/// Keeps neither the sources nor the compiler's files.
fn build_program(commit: &str) -> Result<()> {
    let program = program(commit);
    if program.is_file() {
        return Ok(());
    }
    let work = unpack_sources(commit)?;
    let target = program.with_file_name("target");
    let mut cargo = sh::command("cargo", &["build", "--locked", "--package", "rswarm", "--target-dir"]);
    sh::run(cargo.arg(&target).current_dir(&work))?;
    std::fs::rename(target.join("debug/rswarm"), &program)?;
    std::fs::remove_dir_all(&target)?;
    Ok(std::fs::remove_dir_all(&work)?)
}

/// Returns the folder with the release's packages. Unless they exist, builds them with the release's own scripts.
pub fn packages() -> Result<PathBuf> {
    let folder = program(COMMIT).with_file_name("packages");
    if folder.join(package::CHECKSUMS).is_file() {
        return Ok(folder);
    }
    let work = unpack_sources(COMMIT)?;
    // Today's target folder already has most of the dependencies.
    let mut build = sh::command("cargo", &["rustc", "--locked", "--release", "--package=rswarm", "--bin=rswarm"]);
    build.args(["--", "-C", "target-feature=+crt-static"]).env("CARGO_TARGET_DIR", sh::target_dir());
    sh::run(build.current_dir(&work))?;
    let mut pack = sh::command("cargo", &["xtask", "package", "--level", "1", "--program"]);
    pack.arg(sh::target_dir().join("release/rswarm")).arg("--out").arg(&folder);
    sh::run(pack.current_dir(&work).env("CARGO_TARGET_DIR", "target"))?;
    std::fs::remove_dir_all(&work)?;
    Ok(folder)
}

fn unpack_sources(commit: &str) -> Result<PathBuf> {
    // Below the checkout, cargo would also apply today's .cargo/config.toml.
    let work = std::env::temp_dir().join(format!("rswarm-{commit}-{}", std::process::id()));
    let archive = work.join("sources.tar");
    std::fs::create_dir(&work).map_err(|e| format!("cannot make {}: {e}", work.display()))?;
    sh::run(sh::command("git", &["archive", commit, "--output"]).arg(&archive))?;
    sh::run(sh::command("tar", &["-xf"]).arg(&archive).current_dir(&work))?;
    std::fs::remove_file(&archive)?;
    Ok(work)
}
