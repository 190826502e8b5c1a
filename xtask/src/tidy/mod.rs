//! `cargo xtask tidy`: checks the project's rules that no compiler checks.

mod docs;
mod edges;
mod floors;
mod rules;
mod source;

use std::path::{Path, PathBuf};
use std::process::ExitCode;

use crate::{Result, manifest, sh};

/// Violation of a rule.
#[derive(Debug, PartialEq, Eq, PartialOrd, Ord)]
pub struct Finding {
    /// Path relative to the workspace.
    pub path: PathBuf,
    pub line: usize,
    pub reason: String,
}

/// Prints each violation as `file:line: reason`. Fails if there is one.
pub fn run() -> Result<ExitCode> {
    let found = check(&sh::root())?;
    for finding in &found {
        println!("{}:{}: {}", finding.path.display(), finding.line, finding.reason);
    }
    if found.is_empty() {
        eprintln!("tidy: no problems");
        Ok(ExitCode::SUCCESS)
    } else {
        eprintln!("tidy: {} problems", found.len());
        Ok(ExitCode::FAILURE)
    }
}

/// Returns all violations below `root`, sorted by file and line.
fn check(root: &Path) -> Result<Vec<Finding>> {
    let manifests = manifest::members(root)?;
    let mut found = edges::check(&manifests);
    found.extend(edges::missing_features(&manifests));
    for (core, _) in rules::CORES {
        if !root.join(core).exists() && !root.join(format!("{core}.rs")).exists() {
            let reason = format!("the core {core} does not exist: correct the table");
            found.push(Finding { path: "xtask/src/tidy/rules.rs".into(), line: 1, reason });
        }
    }
    for path in sh::files(root, &[".rs"])? {
        let text = read(&path)?;
        let path = relative(root, &path);
        found.extend(rules::check(&path, &text).into_iter().map(|(line, reason)| Finding {
            path: path.clone(),
            line,
            reason,
        }));
    }
    for path in documents(root)?.into_iter().chain(sh::files(root, &[".c", ".h"])?) {
        let text = read(&path)?;
        let path = relative(root, &path);
        let is_markdown = path.extension().is_some_and(|ending| ending == "md");
        let paths = if is_markdown { docs::named_paths } else { docs::paths_in_comments };
        for (line, name) in paths(&text, &|first| root.join(first).exists()) {
            if !docs::exists(root, &path, &name) {
                found.push(Finding { path: path.clone(), line, reason: format!("names {name}, which does not exist") });
            }
        }
    }
    found.sort();
    Ok(found)
}

/// Returns the documents whose paths are checked: those in the root folder and in docs.
fn documents(root: &Path) -> Result<Vec<PathBuf>> {
    let mut found: Vec<PathBuf> =
        ["README.md", "ARCHITECTURE.md", "CONTRIBUTING.md", "SECURITY.md"].iter().map(|n| root.join(n)).collect();
    found.retain(|p| p.exists());
    if root.join("docs").is_dir() {
        found.extend(sh::files(&root.join("docs"), &[".md"])?);
    }
    Ok(found)
}

fn read(path: &Path) -> Result<String> {
    std::fs::read_to_string(path).map_err(|e| format!("cannot read {}: {e}", path.display()).into())
}

fn relative(root: &Path, path: &Path) -> PathBuf {
    path.strip_prefix(root).unwrap_or(path).to_path_buf()
}
