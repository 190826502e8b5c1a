//! The simulator with the known bugs of `cluster-tests/bugs/`, each behind a switch.
//!
//! The build uses a copy of the workspace, in which everything unchanged is a link. It shares cargo's target folder, so
//! it compiles only the patched crates and those that depend on them.

use std::collections::BTreeMap;
use std::collections::btree_map::Entry;
use std::fs;
use std::path::{Path, PathBuf};

use crate::{Result, lab, sh};

const PROGRAM: &str = "swarmsim-bugs";
/// Crates that patches may change. Nearly everything else depends on the lower ones, and would be compiled again.
const CRATES: [&str; 6] = ["raft", "manager/store", "manager/reconcile", "manager", "worker", "node"];
/// Addition to the root of each patched crate.
const SWITCH: &str = r#"
fn bug(name: &str) -> bool {
    static ON: std::sync::OnceLock<String> = std::sync::OnceLock::new();
    ON.get_or_init(|| std::env::var("RSWARM_BUG").unwrap_or_default()) == name
}
"#;

/// The files that differ from the workspace's, by their relative paths.
type Changes = BTreeMap<PathBuf, String>;

/// Builds the program. After an error there is none, so that an old one cannot stand in for it.
pub fn build() -> Result<()> {
    let built = compile(&sh::root(), &sh::target_dir());
    if built.is_err() && lab::binary(PROGRAM).exists() {
        fs::remove_file(lab::binary(PROGRAM))?;
    }
    built
}

fn compile(root: &Path, target: &Path) -> Result<()> {
    let copy = target.join("bugs");
    mirror(root, &copy, Path::new(""), &changes(root)?)?;
    // Run cargo in the real workspace. From the copy it would read the same flags twice, and rebuild everything.
    let mut cargo = sh::command("cargo", &["build", "--offline", "--workspace", "--bin", PROGRAM]);
    sh::run(cargo.arg("--manifest-path").arg(copy.join("Cargo.toml")).arg("--target-dir").arg(target))
}

fn changes(root: &Path) -> Result<Changes> {
    let mut changes = Changes::new();
    for path in sh::files(&root.join("cluster-tests/bugs"), &[".patch"])? {
        let name = path.file_stem().unwrap_or_default().to_string_lossy();
        apply(root, &name, &read(&path)?, &mut changes).map_err(|error| format!("{}: {error}", path.display()))?;
    }
    for name in CRATES {
        let patched: Vec<PathBuf> =
            changes.keys().filter(|path| path.starts_with(format!("{name}/src"))).cloned().collect();
        if patched.is_empty() {
            continue;
        }
        // Cargo would not notice that a file is no longer patched, because the original is older.
        let addition = format!("{SWITCH}// Patched: {patched:?}\n");
        open(root, &format!("{name}/src/lib.rs"), &mut changes)?.push_str(&addition);
        // With the same version, cargo would take the patched library for the real one, and link it into rswarm.
        let manifest = open(root, &format!("{name}/Cargo.toml"), &mut changes)?;
        *manifest = replace(manifest, &["version.workspace = true"], &["version = \"0.0.0\""])?;
    }
    let program = format!("\n[[bin]]\nname = \"{PROGRAM}\"\npath = \"src/bin/swarmsim.rs\"\n");
    open(root, "cluster-tests/Cargo.toml", &mut changes)?.push_str(&program);
    // These must not be links: cargo writes the new versions to the lock file.
    open(root, "Cargo.lock", &mut changes)?;
    open(root, "Cargo.toml", &mut changes)?;
    Ok(changes)
}

/// Applies a unified diff. It ignores line numbers, so that a patch survives changes around it.
fn apply(root: &Path, name: &str, patch: &str, changes: &mut Changes) -> Result<()> {
    let switch = format!("crate::bug(\"{name}\")");
    if !patch.contains(&switch) {
        return Err(format!("the bug is not behind {switch}").into());
    }
    for section in patch.split("\n--- a/").skip(1) {
        let path = section.lines().next().unwrap_or_default();
        if path.contains("..") || !CRATES.iter().any(|name| path.starts_with(&format!("{name}/src/"))) {
            return Err(format!("{path} is not a source file of {}", CRATES.join(", ")).into());
        }
        let text = open(root, path, changes)?;
        for hunk in section.split("\n@@").skip(1) {
            let side =
                |sign: char| hunk.lines().skip(1).filter_map(|line| line.strip_prefix([' ', sign])).collect::<Vec<_>>();
            *text = replace(text, &side('-'), &side('+')).map_err(|error| format!("in {path}, {error}"))?;
        }
    }
    Ok(())
}

/// Replaces lines that occur exactly once, with any indentation.
fn replace(text: &str, old: &[&str], new: &[&str]) -> Result<String> {
    let lines: Vec<&str> = text.lines().collect();
    let is_at = |at: &usize| {
        let here = lines.get(*at..*at + old.len());
        here.is_some_and(|here| here.iter().zip(old).all(|(line, old)| line.trim() == old.trim()))
    };
    let places: Vec<usize> = (0..lines.len()).filter(is_at).collect();
    let [at] = places[..] else {
        return Err(format!("these lines occur {} times instead of once:\n{}", places.len(), old.join("\n")).into());
    };
    Ok([&lines[..at], new, &lines[at + old.len()..]].concat().join("\n") + "\n")
}

/// Returns the copy's text of a file, for changing it.
fn open<'a>(root: &Path, path: &str, changes: &'a mut Changes) -> Result<&'a mut String> {
    Ok(match changes.entry(PathBuf::from(path)) {
        Entry::Occupied(entry) => entry.into_mut(),
        Entry::Vacant(entry) => entry.insert(read(&root.join(path))?),
    })
}

fn read(path: &Path) -> Result<String> {
    Ok(fs::read_to_string(path).map_err(|error| format!("cannot read {}: {error}", path.display()))?)
}

/// Brings a file or folder of the copy up to date. Equal files keep their time, so that cargo does not rebuild them.
fn mirror(root: &Path, copy: &Path, path: &Path, changes: &Changes) -> Result<()> {
    let (original, place) = (root.join(path), copy.join(path));
    // Never write through a link, which would change the real source.
    if place.is_symlink() {
        fs::remove_file(&place)?;
    }
    if let Some(text) = changes.get(path) {
        if fs::read_to_string(&place).ok().as_ref() != Some(text) {
            fs::write(&place, text).map_err(|error| format!("cannot write {}: {error}", place.display()))?;
        }
    } else if changes.keys().any(|changed| changed.starts_with(path)) {
        fs::create_dir_all(&place).map_err(|error| format!("cannot make {}: {error}", place.display()))?;
        for entry in fs::read_dir(&place)? {
            let entry = entry?;
            if !original.join(entry.file_name()).exists() {
                remove(&entry.path())?;
            }
        }
        for entry in fs::read_dir(&original)? {
            let entry = entry?;
            if !copy.starts_with(entry.path()) && !entry.file_name().to_string_lossy().starts_with('.') {
                mirror(root, copy, &path.join(entry.file_name()), changes)?;
            }
        }
    } else {
        if place.exists() {
            remove(&place)?;
        }
        std::os::unix::fs::symlink(&original, &place)?;
    }
    Ok(())
}

/// Removes a file, a link or a folder. Follows no links.
fn remove(path: &Path) -> std::io::Result<()> {
    if path.symlink_metadata()?.is_dir() { fs::remove_dir_all(path) } else { fs::remove_file(path) }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn every_known_bug_still_applies() {
        let changes = changes(&sh::root()).unwrap_or_else(|error| panic!("{error}"));
        for name in CRATES {
            assert!(changes[&Path::new(name).join("Cargo.toml")].contains("0.0.0"), "{name} has no bug");
        }
    }

    #[test]
    fn a_patch_needs_its_switch_an_allowed_file_and_exactly_one_place() {
        let patched = |path: &str, name: &str, text: &str| {
            let patch = format!("Text\n--- a/{path}\n+++ b/{path}\n@@ -7,2 +7,2 @@\n a\n-b\n+crate::bug(\"x\")\n");
            let mut changes = Changes::from([(PathBuf::from(path), text.to_owned())]);
            apply(Path::new(""), name, &patch, &mut changes).ok().and_then(|()| changes.into_values().next())
        };
        assert_eq!(patched("raft/src/a.rs", "x", "b\na\n  b\nc\n").unwrap(), "b\na\ncrate::bug(\"x\")\nc\n");
        assert_eq!(patched("raft/src/a.rs", "x", "a\nc\n"), None);
        assert_eq!(patched("raft/src/a.rs", "x", "a\nb\na\nb\n"), None);
        assert_eq!(patched("raft/src/a.rs", "y", "a\nb\n"), None);
        assert_eq!(patched("types/src/a.rs", "x", "a\nb\n"), None);
    }

    #[test]
    fn the_copy_follows_the_patches_and_the_source_stays_as_it_is() {
        let root = std::env::temp_dir().join(format!("rswarm-bugs-{}", std::process::id()));
        let (copy, files) = (root.join("target/bugs"), ["a/one", "a/two", "b/one"]);
        for file in files.map(|file| root.join(file)) {
            fs::create_dir_all(file.parent().unwrap()).unwrap();
            fs::write(file, "real").unwrap();
        }
        for patched in files {
            let changes = Changes::from([(PathBuf::from(patched), "bug".to_owned())]);
            mirror(&root, &copy, Path::new(""), &changes).unwrap();
            for file in files {
                assert_eq!(read(&copy.join(file)).unwrap(), if file == patched { "bug" } else { "real" });
                assert_eq!(read(&root.join(file)).unwrap(), "real");
            }
        }
        assert!(!copy.join("target").exists());
        fs::remove_dir_all(root).unwrap();
    }
}
