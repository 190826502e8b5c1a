//! Finds tests in the source, so that `cargo xtask test NAME` compiles only the programs that may have them.

use std::collections::BTreeSet;
use std::path::Path;

use crate::{Result, manifest, sh};

/// A file with tests.
pub struct Source {
    /// Cargo's options for its program.
    target: [String; 2],
    /// The pieces from which its tests' names are made: `PACKAGE::PROGRAM `, `MODULE::` and `FUNCTION`.
    pieces: String,
}

/// Returns all files of the workspace that have tests.
pub fn all() -> Result<Vec<Source>> {
    let mut found = Vec::new();
    for member in manifest::members(&sh::root())? {
        let root = sh::root().join(&member.path).with_file_name("");
        let has_library = root.join("src/lib.rs").exists();
        for folder in ["src", "tests"].map(|name| root.join(name)).iter().filter(|folder| folder.is_dir()) {
            for path in sh::files(folder, &[".rs"])? {
                let text =
                    std::fs::read_to_string(&path).map_err(|e| format!("cannot read {}: {e}", path.display()))?;
                found.extend(Source::read(&member.package, has_library, path.strip_prefix(&root)?, &text));
            }
        }
    }
    Ok(found)
}

/// Returns Cargo's options for the programs that may have a test with this part in its name.
pub fn targets<'a>(sources: &'a [Source], part: &str) -> BTreeSet<&'a str> {
    let pieces = || part.split_inclusive(' ').flat_map(|word| word.split_inclusive("::"));
    let matching = sources.iter().filter(|source| pieces().all(|piece| source.pieces.contains(piece)));
    matching.flat_map(|source| &source.target).map(String::as_str).collect()
}

impl Source {
    /// `path` starts at the crate's folder. Returns `None` if the file has no test.
    fn read(package: &str, has_library: bool, path: &Path, text: &str) -> Option<Source> {
        let path = path.with_extension("");
        let names: Vec<&str> = path.iter().filter_map(|name| name.to_str()).collect();
        let (option, program, modules) = match &names[..] {
            ["tests", name, modules @ ..] => (format!("--test={name}"), format!("::{name}"), modules),
            ["src", "bin", name, modules @ ..] => (format!("--bin={name}"), format!("::bin/{name}"), modules),
            ["src", modules @ ..] if has_library => ("--lib".to_owned(), String::new(), modules),
            _ => (format!("--bin={package}"), format!("::bin/{package}"), &names[1..]),
        };
        let pieces = format!("{package}{program} {}::\n{}", modules.join("::"), pieces_in(text)?);
        Some(Source { target: [format!("--package={package}"), option], pieces })
    }
}

/// Returns the names of a file's modules and tests, or `None` if it has no test.
fn pieces_in(text: &str) -> Option<String> {
    let is_attribute =
        |line: &str| ["#[test]", "#[tokio::test"].iter().any(|start| line.trim_start_matches("$(").starts_with(start));
    let lines = || text.lines().map(str::trim_start);
    lines().find(|line| is_attribute(line))?;
    // A macro can make a test or a module from the name of any function.
    let has_macro = lines().any(|line| line.starts_with("macro_rules!"));
    let (mut pieces, mut is_test) = (String::new(), false);
    for line in lines() {
        let name_after = |keyword| line.split_once(keyword)?.1.split([' ', '(', '<', ';']).next();
        is_test |= is_attribute(line);
        if let Some(module) = name_after("mod ").or(name_after("fn ").filter(|_| has_macro)) {
            pieces += &format!("{module}::\n");
        } else if let Some(function) = name_after("fn ").filter(|_| is_test) {
            pieces += &format!("{function}\n");
            is_test = false;
        }
    }
    Some(pieces)
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::test::{needs, shipped, tiers};

    #[test]
    fn a_name_selects_only_the_programs_with_such_a_test() {
        let text =
            "fn helper() {}\nmod tests {\n#[tokio::test]\n#[ignore]\nasync fn dns_answers() {}\nfn later() {}\n}";
        let sources = [("a", "src/cache.rs"), ("b", "tests/netns/dns.rs"), ("c", "src/bin/bench/http.rs")]
            .map(|(package, path)| Source::read(package, true, Path::new(path), text).unwrap());
        for (part, expected) in [
            ("dns::", &["--package=b", "--test=netns"][..]),
            ("b::netns dns::tests::dns_answers", &["--package=b", "--test=netns"]),
            ("cache::tests::dns_ans", &["--lib", "--package=a"]),
            ("http", &["--bin=bench", "--package=c"]),
            ("helper", &[]),
            ("later", &[]),
        ] {
            assert_eq!(Vec::from_iter(targets(&sources, part)), expected, "{part}");
        }
    }

    #[test]
    fn every_listed_test_exists() {
        let sources = all().unwrap();
        let tiers = [tiers::FIRST_SEEDS, tiers::MANY_SEEDS, tiers::MAIN_CLUSTERS, tiers::HEAVY_CLUSTERS, tiers::APART];
        let needs = needs::RIGHTS.iter().map(|(_, parts)| *parts).chain(needs::NEEDS.iter().map(|(_, parts)| *parts));
        for part in needs.chain(tiers).chain([shipped::OF_STATIC_LINKING]).flatten() {
            assert!(!targets(&sources, part).is_empty(), "no test has {part:?} in its name");
        }
    }
}
