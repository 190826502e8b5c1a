//! Reads the manifests of the workspace's crates.

use std::path::{Path, PathBuf};

use toml::Spanned;
use toml::de::{DeString, DeTable, DeValue};

use crate::Result;

/// Manifest of a crate.
#[derive(Debug)]
pub struct Manifest {
    /// Path relative to the workspace.
    pub path: PathBuf,
    pub package: String,
    pub dependencies: Vec<Dependency>,
    /// The manifest contains `[lints] workspace = true`.
    pub has_workspace_lints: bool,
}

/// Entry in a table of dependencies.
#[derive(Debug, PartialEq)]
pub struct Dependency {
    pub name: String,
    pub line: usize,
    pub is_dev: bool,
}

impl Manifest {
    /// Parses a manifest. `path` is used only for messages.
    pub fn parse(path: &Path, text: &str) -> Result<Manifest> {
        // Unlike `toml::Table`, this type keeps the position of each key.
        let root = DeTable::parse(text).map_err(|e| format!("{}: {e}", path.display()))?;
        let root = DeValue::Table(root.into_inner());
        let value = |table: &str, key: &str| Some(root.get(table)?.get_ref().get(key)?.get_ref());
        let targets = table(&root, "target").map(|(_, target)| target.get_ref());
        let mut dependencies = Vec::new();
        for parent in targets.chain([&root]) {
            for kind in ["dependencies", "build-dependencies", "dev-dependencies"] {
                dependencies.extend(table(parent, kind).map(|(name, _)| Dependency {
                    name: name.get_ref().to_string(),
                    line: text[..name.span().start].matches('\n').count() + 1,
                    is_dev: kind == "dev-dependencies",
                }));
            }
        }
        Ok(Manifest {
            path: path.to_path_buf(),
            package: value("package", "name").and_then(DeValue::as_str).unwrap_or_default().to_owned(),
            has_workspace_lints: value("lints", "workspace").and_then(DeValue::as_bool) == Some(true),
            dependencies,
        })
    }
}

/// Returns the manifests of all crates in the workspace, sorted by name.
pub fn members(root: &Path) -> Result<Vec<Manifest>> {
    let read = |path: &Path| {
        std::fs::read_to_string(root.join(path)).map_err(|e| format!("cannot read {}: {e}", path.display()))
    };
    let workspace: toml::Table = read(Path::new("Cargo.toml"))?.parse()?;
    let mut found = Vec::new();
    for member in workspace["workspace"]["members"].clone().try_into::<Vec<PathBuf>>()? {
        let path = member.join("Cargo.toml");
        found.push(Manifest::parse(&path, &read(&path)?)?);
    }
    found.sort_by(|a, b| a.package.cmp(&b.package));
    Ok(found)
}

/// Returns the entries of a table, or none if it is missing.
fn table<'a, 'i>(
    parent: &'a DeValue<'i>,
    name: &str,
) -> impl Iterator<Item = (&'a Spanned<DeString<'i>>, &'a Spanned<DeValue<'i>>)> + use<'a, 'i> {
    parent.get(name).and_then(|table| table.get_ref().as_table()).into_iter().flatten()
}

#[cfg(test)]
mod tests {
    use super::*;

    const TEXT: &str = r#"
[package]
name = "rswarm-x"   # the name
[lints]
workspace = true
[dependencies]
rswarm-types.workspace = true
tokio = { version = "1", features = [
    "full", # [not a table]
] }
[dependencies.big]
version = "1"
[target.'cfg(unix)'.dependencies]
libc = "0.2"
[dev-dependencies]
proptest.workspace = true
[build-dependencies]
cc = "1"
"#;

    #[test]
    fn dependencies_are_found_in_every_kind_of_table() {
        let manifest = Manifest::parse(Path::new("x/Cargo.toml"), TEXT).unwrap();
        assert_eq!(manifest.package, "rswarm-x");
        assert!(manifest.has_workspace_lints);
        let mut names: Vec<_> = manifest.dependencies.iter().map(|d| (d.name.as_str(), d.line, d.is_dev)).collect();
        names.sort_by_key(|d| d.1);
        assert_eq!(
            names,
            [
                ("rswarm-types", 7, false),
                ("tokio", 8, false),
                ("big", 11, false),
                ("libc", 14, false),
                ("proptest", 16, true),
                ("cc", 18, false)
            ]
        );
    }

    #[test]
    fn a_crate_without_the_workspace_lints_is_noticed() {
        let manifest =
            Manifest::parse(Path::new("x/Cargo.toml"), "[package]\nname = \"x\"\n[lints]\nworkspace = false\n")
                .unwrap();
        assert!(!manifest.has_workspace_lints);
    }
}
