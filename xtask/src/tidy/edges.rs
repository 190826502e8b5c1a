//! Checks the dependencies between crates. A crate may only depend on crates in lower layers.

use super::Finding;
use crate::manifest::{Dependency, Manifest};

/// The empty crate that depends on every library, so that all commands enable the same features.
const FEATURES: &str = "rswarm-features";

/// Libraries that [`FEATURES`] leaves out, because the demo would download and compile them in vain.
const PROTOBUF_COMPILER: [&str; 2] = ["prost-build", "protox"];

/// The only libraries that xtask may use. None of them needs a procedural macro or a C compiler.
const OF_XTASK: [&str; 5] = ["indexmap", "memchr", "serde_core", "serde_json", "toml"];

/// All crates of the workspace with their layer.
const LAYERS: &[(&str, u8)] = &[
    (FEATURES, 0),
    ("rswarm-types", 0),
    ("rswarm-files", 0),
    ("rswarm-copier", 1),
    ("rswarm-dockerfile", 1),
    ("rswarm-options", 1),
    ("rswarm-sops", 1),
    ("rswarm-api-generator", 1),
    ("rswarm-api", 2),
    ("rswarm-gossip", 2),
    ("rswarm-metrics", 2),
    ("rswarm-store", 2),
    ("rswarm-raft", 2),
    ("rswarm-scheduler", 2),
    ("rswarm-stack", 2),
    ("rswarm-image", 2),
    ("rswarm-client", 3),
    ("rswarm-domains", 3),
    ("rswarm-netd", 3),
    ("rswarm-runtime", 3),
    ("rswarm-edge", 4),
    ("rswarm-overlay", 4),
    ("rswarm-lab", 4),
    ("rswarm-reconcile", 4),
    ("rswarm-review", 5),
    ("rswarm-worker", 5),
    ("rswarm-docker-api", 5),
    ("rswarm-dashboard", 5),
    ("rswarm-fuzz", 5),
    ("rswarm-manager", 6),
    ("rswarm-build", 6),
    ("rswarm-cli", 6),
    ("rswarm-node", 7),
    ("rswarm", 8),
    ("rswarm-hollow", 8),
    ("rswarm-cluster-tests", 9),
    ("xtask", 0),
];

/// Dependencies that the layers would allow, but that are forbidden outside of tests, with the reason.
const REFUSED: &[(&str, &str, &str)] = &[
    ("rswarm-raft", "rswarm-types", "raft knows nothing of swarms: member ids, bytes and a StateMachine"),
    ("rswarm-manager", "rswarm-netd", "a manager decides; it never touches a kernel"),
    ("rswarm-manager", "rswarm-overlay", "a manager decides; it never touches a kernel"),
    ("rswarm-manager", "rswarm-image", "a manager decides; it never runs a container"),
    ("rswarm-manager", "rswarm-runtime", "a manager decides; it never runs a container"),
    ("rswarm-manager", "rswarm-worker", "a manager decides; it never runs a container"),
    ("rswarm-worker", "rswarm-store", "a worker is told what should be true; it never reads the replicated state"),
    ("rswarm-worker", "rswarm-reconcile", "a worker is told what should be true; it never decides that"),
    ("rswarm-worker", "rswarm-raft", "a worker takes no part in consensus"),
    ("rswarm-cli", "rswarm-reconcile", "the command line is a client"),
    ("rswarm-cli", "rswarm-review", "the command line is a client"),
    ("rswarm-cli", "rswarm-worker", "the command line is a client"),
    ("rswarm", "rswarm-manager", "the daemon is composed in node"),
    ("rswarm", "rswarm-worker", "the daemon is composed in node"),
];

/// Libraries that only some crates may use, with the reason. (The simulator may also control the consensus library
/// directly.)
const HIDDEN: &[(&str, &[&str], &str)] = &[
    ("openraft", &["rswarm-raft"], "raft hides its engine, so that another can take its place"),
    ("sled", &["rswarm-worker"], "sled holds only what can be rebuilt: the ledger"),
];

/// The pure crates of the manager.
const PURE: [&str; 2] = ["rswarm-reconcile", "rswarm-review"];

/// Crates for I/O, which the [`PURE`] ones must not import.
const FOR_IO: [&str; 9] = [
    "tokio",
    "tonic",
    "reqwest",
    "rswarm-raft",
    "rswarm-client",
    "rswarm-netd",
    "rswarm-overlay",
    "rswarm-image",
    "rswarm-runtime",
];

/// Returns all forbidden dependencies, crates without a layer, and crates without the workspace's lints.
pub fn check(manifests: &[Manifest]) -> Vec<Finding> {
    let mut found = Vec::new();
    for manifest in manifests {
        let finding = |line: usize, reason: String| Finding { path: manifest.path.clone(), line, reason };
        if !manifest.has_workspace_lints {
            found.push(finding(1, "no `[lints] workspace = true`".to_owned()));
        }
        let Some(layer) = layer(&manifest.package) else {
            found.push(finding(1, format!("crate {} has no layer in xtask's table", manifest.package)));
            continue;
        };
        if manifest.package == FEATURES {
            continue;
        }
        for dependency in manifest.dependencies.iter().filter(|dependency| !is_features_for_tests(dependency)) {
            let name = dependency.name.as_str();
            if manifest.package == "xtask" {
                if !OF_XTASK.contains(&name) {
                    let reason =
                        format!("xtask must not import {name}: a fresh machine builds xtask before anything else");
                    found.push(finding(dependency.line, reason));
                }
                continue;
            }
            let is_ours = name == "rswarm" || name.starts_with("rswarm-") || name == "xtask";
            match self::layer(name) {
                Some(below) if below >= layer || name == "xtask" => {
                    found.push(finding(
                        dependency.line,
                        format!("{} must not import {name}: imports go down", manifest.package),
                    ));
                }
                None if is_ours => {
                    found.push(finding(dependency.line, format!("crate {name} has no layer in xtask's table")))
                }
                _ => {}
            }
            let hidden =
                HIDDEN.iter().find(|(hidden, owners, _)| *hidden == name && !owners.contains(&&*manifest.package));
            if let Some((_, _, why)) = hidden {
                found.push(finding(dependency.line, format!("{} must not import {name}: {why}", manifest.package)));
            }
            if PURE.contains(&&*manifest.package) && FOR_IO.contains(&name) {
                let reason = format!("{} must not import {name}: the shell does all I/O", manifest.package);
                found.push(finding(dependency.line, reason));
            }
            let refused = REFUSED.iter().find(|(from, to, _)| *from == manifest.package && *to == name);
            if let Some((_, _, why)) = refused.filter(|_| !dependency.is_dev) {
                found.push(finding(dependency.line, format!("{} must not import {name}: {why}", manifest.package)));
            }
        }
    }
    found
}

/// Returns the libraries that a crate uses and the crate `features` lacks.
pub fn missing_features(manifests: &[Manifest]) -> Vec<Finding> {
    let features = manifests.iter().filter(|manifest| manifest.package == FEATURES);
    let listed: Vec<&str> = features
        .flat_map(|manifest| &manifest.dependencies)
        .map(|d| d.name.as_str())
        .chain(PROTOBUF_COMPILER)
        .collect();
    let mut found = Vec::new();
    for manifest in manifests.iter().filter(|manifest| manifest.package.starts_with("rswarm")) {
        for Dependency { name, line, .. } in &manifest.dependencies {
            if layer(name).is_none() && !listed.contains(&name.as_str()) {
                let reason = format!("add {name} to xtask/features/Cargo.toml, or Cargo may compile it several times");
                found.push(Finding { path: manifest.path.clone(), line: *line, reason });
            }
        }
    }
    found
}

fn is_features_for_tests(dependency: &Dependency) -> bool {
    dependency.is_dev && dependency.name == FEATURES
}

fn layer(package: &str) -> Option<u8> {
    LAYERS.iter().find(|(name, _)| *name == package).map(|(_, layer)| *layer)
}

#[cfg(test)]
mod tests {
    use std::path::Path;

    use super::*;

    fn reasons(package: &str, dependencies: &str) -> Vec<String> {
        let text = format!("[package]\nname = \"{package}\"\n[lints]\nworkspace = true\n{dependencies}");
        let manifest = Manifest::parse(Path::new("x/Cargo.toml"), &text).unwrap();
        check(&[manifest]).into_iter().map(|f| format!("{}: {}", f.line, f.reason)).collect()
    }

    #[test]
    fn imports_go_down_never_sideways_or_up() {
        for (package, dependency, count) in [
            ("rswarm-store", "rswarm-types", 0),
            ("rswarm-scheduler", "rswarm-store", 1),
            ("rswarm-types", "rswarm-api", 1),
            ("rswarm-raft", "rswarm-types", 1),
            ("rswarm-manager", "rswarm-store", 0),
            ("rswarm-manager", "rswarm-worker", 1),
            ("rswarm-manager", "rswarm-overlay", 1),
            ("rswarm", "rswarm-node", 0),
            ("rswarm-cli", "rswarm-node", 1),
            ("rswarm", "rswarm-manager", 1),
            ("rswarm-cluster-tests", "rswarm-manager", 0),
            ("rswarm-store", "serde", 0),
            ("rswarm-store", "rswarm-nobody", 1),
            ("xtask", "serde_json", 0),
            ("xtask", "serde", 1),
            ("rswarm-raft", "openraft", 0),
            ("rswarm-manager", "openraft", 1),
            ("rswarm-worker", "sled", 0),
            ("rswarm-manager", "sled", 1),
            ("rswarm-review", "rswarm-reconcile", 0),
            ("rswarm-reconcile", "rswarm-review", 1),
            ("rswarm-reconcile", "tokio", 1),
        ] {
            let found = reasons(package, &format!("[dependencies]\n{dependency}.workspace = true\n"));
            assert_eq!(found.len(), count, "{package} -> {dependency}: {found:?}");
        }
    }

    #[test]
    fn a_library_that_the_features_crate_lacks_is_reported() {
        let manifest = |package: &str, dependencies: &str| {
            let text = format!("[package]\nname = \"{package}\"\n[dependencies]\n{dependencies}");
            Manifest::parse(Path::new("x/Cargo.toml"), &text).unwrap()
        };
        let store = manifest("rswarm-store", "rswarm-types.workspace = true\nimbl.workspace = true\ntar = \"1\"\n");
        let found = missing_features(&[manifest(FEATURES, "imbl.workspace = true\n"), store]);
        assert_eq!(found.len(), 1);
        assert!(found[0].reason.starts_with("add tar to"), "{}", found[0].reason);
    }

    #[test]
    fn tests_may_import_what_is_refused_but_still_only_downwards() {
        assert!(reasons("rswarm", "[dev-dependencies]\nrswarm-manager.workspace = true\n").is_empty());
        assert_eq!(reasons("rswarm-store", "[dev-dependencies]\nrswarm-manager.workspace = true\n").len(), 1);
    }

    #[test]
    fn a_crate_without_layer_or_lints_is_named() {
        let manifest = Manifest::parse(Path::new("x/Cargo.toml"), "[package]\nname = \"rswarm-new\"\n").unwrap();
        let found: Vec<String> = check(&[manifest]).into_iter().map(|f| f.reason).collect();
        assert_eq!(found, ["no `[lints] workspace = true`", "crate rswarm-new has no layer in xtask's table"]);
    }
}
