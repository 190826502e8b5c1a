//! `cargo xtask release`: checks a tag, assembles the files of its release, and publishes them.

mod files;
mod github;
mod notes;
#[cfg(test)]
mod tests;

use std::path::Path;
use std::process::ExitCode;

use github::GitHub;

use crate::{Result, docs, install, sh};

const USAGE: &str = "expected `release verify TAG`, `release assemble TAG [FOLDER…]` or `release publish TAG`";

/// A tag that matches the source.
struct Release {
    tag: String,
    version: String,
    commit: String,
    /// The version's section of the changelog.
    notes: String,
}

pub fn run(args: &[&str]) -> Result<ExitCode> {
    let verified = |tag| Release::verify(&sh::root(), tag, env!("CARGO_PKG_VERSION"));
    let folder = sh::target_dir().join("publish");
    match args {
        ["verify", tag] => println!("{} matches the version, the changelog and this checkout", verified(tag)?.tag),
        ["assemble", tag, sources @ ..] => {
            let release = verified(tag)?;
            let mut sources = sources.iter().map(std::path::absolute).collect::<std::io::Result<Vec<_>>>()?;
            if sources.is_empty() {
                sources.push(sh::target_dir().join("packages"));
            }
            docs::build()?;
            files::assemble(&release, &sources, &docs::site(), &folder)?;
            println!("the release is in {}", folder.display());
        }
        ["publish", tag] => {
            let (release, github) = (verified(tag)?, GitHub::from_environment()?);
            install::ensure(&[install::PUBLISHING])?;
            println!("published: {}", github.publish(&release, &files::assembled(&release, &folder)?)?);
        }
        _ => return Err(USAGE.into()),
    }
    Ok(ExitCode::SUCCESS)
}

impl Release {
    /// Checks the tag against the version, the changelog and the checkout in `root`.
    fn verify(root: &Path, tag: &str, version: &str) -> Result<Release> {
        if tag.strip_prefix('v') != Some(version) {
            return Err(format!("the tag is {tag:?}, but the version in Cargo.toml needs the tag v{version}").into());
        }
        let notes = notes::of_version(&files::read(&root.join("CHANGELOG.md"))?, version)?;
        let git = |args: &[&str]| sh::output(sh::command("git", args).current_dir(root));
        if git(&["tag", "--points-at", "HEAD", "--list", tag])?.is_empty() {
            return Err(format!("this commit does not have the tag {tag}: create the tag, or check it out").into());
        }
        let changes = git(&["status", "--porcelain"])?;
        if !changes.is_empty() {
            return Err(format!("these files differ from {tag}; commit or remove them:\n{}", changes.trim_end()).into());
        }
        let commit = git(&["rev-parse", "HEAD"])?.trim().to_owned();
        Ok(Release { tag: tag.to_owned(), version: version.to_owned(), commit, notes })
    }
}
