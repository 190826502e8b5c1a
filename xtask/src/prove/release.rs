//! The program and the packages of the previous release, built from the repository's history.

use std::path::PathBuf;

use crate::{Result, package, sh};

/// Version of the previous release, and its commit.
pub const VERSION: &str = "0.7.0";
const COMMIT: &str = "405b4ee54a5aff50d68b8ad8421570e158c3b2a6";

/// The variable in which tests expect the program.
pub const VARIABLE: &str = "RSWARM_OLD";

fn program() -> PathBuf {
    sh::target_dir().join("releases").join(COMMIT).join("rswarm")
}

/// Returns the program, if it has been built.
pub fn built() -> Option<PathBuf> {
    Some(program()).filter(|path| path.is_file())
}

/// Builds the program unless it exists. Keeps neither the sources nor the compiler's files.
pub fn build() -> Result<()> {
    if built().is_some() {
        return Ok(());
    }
    let program = program();
    let work = unpack_sources()?;
    let target = program.with_file_name("target");
    let mut cargo = sh::command("cargo", &["build", "--locked", "--package", "rswarm", "--target-dir"]);
    sh::run(cargo.arg(&target).current_dir(&work))?;
    std::fs::rename(target.join("debug/rswarm"), &program)?;
    std::fs::remove_dir_all(&target)?;
    Ok(std::fs::remove_dir_all(&work)?)
}

/// Returns the folder with the release's packages. Unless they exist, builds them with the release's own scripts.
pub fn packages() -> Result<PathBuf> {
    let folder = program().with_file_name("packages");
    if folder.join(package::CHECKSUMS).is_file() {
        return Ok(folder);
    }
    let work = unpack_sources()?;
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

fn unpack_sources() -> Result<PathBuf> {
    // Below the checkout, cargo would also apply today's .cargo/config.toml.
    let work = std::env::temp_dir().join(format!("rswarm-{COMMIT}-{}", std::process::id()));
    let archive = work.join("sources.tar");
    std::fs::create_dir(&work).map_err(|e| format!("cannot make {}: {e}", work.display()))?;
    sh::run(sh::command("git", &["archive", COMMIT, "--output"]).arg(&archive))?;
    sh::run(sh::command("tar", &["-xf"]).arg(&archive).current_dir(&work))?;
    std::fs::remove_file(&archive)?;
    Ok(work)
}
