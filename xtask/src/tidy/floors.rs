//! Checks the floors of the manager's shell. A module may import only from its own floor and from lower ones.

use std::path::Path;

use super::source::Source;

const SHELL: &str = "manager/src";

/// The modules of each floor, from the bottom to the top.
const FLOORS: &[&[&str]] = &[
    &["cluster::aside", "cluster::environment"],
    &["cluster::changes"],
    &["cluster::consensus"],
    &["cluster::trust"],
    &["cluster::edge"],
    &["cluster::liveness"],
    &["cluster::sites"],
    &["cluster::recover"],
    // `Core` holds the state of the other three, whose functions take it.
    &["cluster::core", "cluster::dispatcher", "cluster::images", "cluster::load"],
    &["leader"],
    &["control"],
    &["server"],
    &["manager"],
];

/// Returns the imports from a higher floor in a file, as line numbers with reasons. Tests may import anything.
pub fn check(path: &Path, source: &Source) -> Vec<(usize, String)> {
    let Some(module) = module_of(path) else { return Vec::new() };
    let Some(floor) = floor_of(&module) else {
        return vec![(1, format!("{} has no floor in xtask/src/tidy/floors.rs", module.join("::")))];
    };
    let mut found = Vec::new();
    for (line, tree) in source.paths_outside_tests(&["crate", "super"]) {
        for target in expand(tree).iter().map(|written| resolve(&module, written)) {
            // The crate's root is above all floors, so its exports are no way around them.
            if floor_of(&target).is_none_or(|other| other > floor) {
                found.push((
                    line,
                    format!("{} is on a higher floor of the manager: imports go down", target.join("::")),
                ));
            }
        }
    }
    found
}

/// Returns the module of a file in the shell. The two tables of contents belong to no floor.
fn module_of(path: &Path) -> Option<Vec<String>> {
    let inner = path.strip_prefix(SHELL).ok()?.with_extension("");
    let names = inner.iter().map(|name| name.to_string_lossy().into_owned());
    Some(names.filter(|name| name != "mod").collect::<Vec<_>>())
        .filter(|module| *module != ["lib"] && *module != ["cluster"])
}

fn floor_of(module: &[String]) -> Option<usize> {
    let path = module.join("::") + "::";
    FLOORS.iter().position(|floor| floor.iter().any(|name| path.starts_with(&format!("{name}::"))))
}

/// Returns the single paths in a tree such as `crate::{leader, cluster::{core, load}}`.
fn expand(tree: &str) -> Vec<String> {
    let (mut paths, mut prefixes, mut path) = (Vec::new(), Vec::new(), String::new());
    for character in tree.chars().chain([',']) {
        match character {
            '{' => prefixes.push(std::mem::take(&mut path)),
            ',' | '}' => {
                paths.extend(path.split_whitespace().next().map(|last| prefixes.concat() + last));
                path.clear();
                prefixes.truncate(prefixes.len() - usize::from(character == '}'));
            }
            _ if character.is_whitespace() && path.is_empty() => {}
            _ => path.push(character),
        }
    }
    paths
}

/// Returns the path from the crate's root.
fn resolve(module: &[String], written: &str) -> Vec<String> {
    let mut path = module.to_vec();
    for name in written.split("::") {
        match name {
            "crate" => path.clear(),
            "super" => drop(path.pop()),
            name => path.push(name.to_owned()),
        }
    }
    path
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn an_import_from_a_higher_floor_is_found_however_it_is_written() {
        for (file, text, count) in [
            ("control/mod.rs", "use crate::cluster::{core::Core, trust};", 0),
            ("cluster/trust/ca.rs", "use super::{access, token};", 0),
            ("cluster/core/mod.rs", "use crate::cluster::dispatcher::Sessions;", 0),
            ("cluster/core/mod.rs", "use crate::control::Mirrors;", 1),
            (
                "cluster/consensus/mod.rs",
                "use crate::{\n    cluster::{changes as feed, core::Core},\n    leader,\n};",
                2,
            ),
            ("cluster/consensus/mod.rs", "fn a() { super::trust::check(1, 2) }", 1),
            ("leader/mod.rs", "use crate::ControlService;", 1),
            (
                "leader/mod.rs",
                "pub(in crate::leader) fn a() {}\n#[cfg(test)]\nmod tests { use crate::harness::Lab; }",
                0,
            ),
            ("unlisted.rs", "", 1),
        ] {
            let path = Path::new(SHELL).join(file);
            assert_eq!(check(&path, &Source::parse(&path, text)).len(), count, "{file}: {text}");
        }
    }
}
