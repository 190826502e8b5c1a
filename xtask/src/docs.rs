//! `cargo xtask docs`: builds the manual as a site with search.

use std::path::PathBuf;
use std::process::{Command, ExitCode};

use crate::{Result, install, sh};

/// Returns the folder of the built site.
pub fn site() -> PathBuf {
    sh::target_dir().join("site")
}

/// Builds the site. Fails on a broken link, on a page that the navigation lacks, and on a list, table or block of code that
/// looks different than in the repository.
pub fn build() -> Result<ExitCode> {
    let site = site();
    sh::run(mkdocs("build")?.arg("--strict").arg("--site-dir").arg(&site))?;
    println!("the manual is in {}; its search needs a web server: cargo xtask docs --serve", site.display());
    Ok(ExitCode::SUCCESS)
}

/// Serves the site on this machine, and builds it again after each change.
pub fn serve() -> Result<ExitCode> {
    sh::run(&mut mkdocs("serve")?)?;
    Ok(ExitCode::SUCCESS)
}

/// Builds the documentation of the libraries, and fails on warnings such as broken links.
///
/// Leaves out the programs and the command line: their comments are help texts, in which `[:PORT]` is not a link.
pub fn check_libraries() -> Result<()> {
    let mut command = sh::command("cargo", &["doc", "--locked", "--workspace", "--lib", "--no-deps", "--keep-going"]);
    command.arg("--exclude=rswarm-cli");
    // rustdoc does not get the flags of .cargo/config.toml.
    sh::run(command.env("RUSTDOCFLAGS", "--deny warnings --cfg tokio_unstable"))
}

fn mkdocs(action: &str) -> Result<Command> {
    install::ensure(&[install::DOCS])?;
    let mut command = sh::command(install::MKDOCS, &[action, "--config-file", "xtask/site/mkdocs.yml"]);
    command.env("PYTHONDONTWRITEBYTECODE", "1");
    Ok(command)
}
