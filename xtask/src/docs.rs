//! `cargo xtask docs`: builds the manual as a site with search.

use std::process::{Command, ExitCode};

use crate::{Result, install, sh};

/// Builds the site. Fails on a broken link, and on a page that the navigation lacks.
pub fn build() -> Result<ExitCode> {
    let site = sh::target_dir().join("site");
    sh::run(mkdocs("build")?.arg("--strict").arg("--site-dir").arg(&site))?;
    println!("the manual is in {}; its search needs a web server: cargo xtask docs --serve", site.display());
    Ok(ExitCode::SUCCESS)
}

/// Serves the site on this machine, and builds it again after each change.
pub fn serve() -> Result<ExitCode> {
    sh::run(&mut mkdocs("serve")?)?;
    Ok(ExitCode::SUCCESS)
}

fn mkdocs(action: &str) -> Result<Command> {
    install::ensure(&[install::DOCS])?;
    let mut command = sh::command("mkdocs", &[action, "--config-file", "xtask/site/mkdocs.yml"]);
    command.env("PYTHONDONTWRITEBYTECODE", "1");
    Ok(command)
}
