//! The program of the previous release, built from the repository's history.

use std::path::PathBuf;

use crate::{Result, sh};

/// Commit of the previous release, 0.5.0.
const COMMIT: &str = "aa74b918218201fcf253636685bc08d99fdecde1";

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
    let (work, archive) = (program.with_file_name("work"), program.with_file_name("sources.tar"));
    std::fs::create_dir_all(&work).map_err(|e| format!("cannot make {}: {e}", work.display()))?;
    sh::run(sh::command("git", &["archive", COMMIT, "--output"]).arg(&archive))?;
    sh::run(sh::command("tar", &["-xf"]).arg(&archive).current_dir(&work))?;
    std::fs::remove_file(&archive)?;
    let mut cargo = sh::command("cargo", &["build", "--locked", "--package", "rswarm", "--target-dir", "target"]);
    sh::run(cargo.current_dir(&work))?;
    std::fs::rename(work.join("target/debug/rswarm"), &program)?;
    Ok(std::fs::remove_dir_all(&work)?)
}
