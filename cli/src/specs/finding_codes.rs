//! The codes of the managers' findings, which `--notify-ignore` accepts.

use rswarm_types::parse::nearest;

#[rustfmt::skip]
const CODES: &[&str] = &[
    "backup-damaged", "backup-failed", "backup-overdue", "backup-paused", "certificate-ends", "clock-skew",
    "control-port", "data-left-behind", "disk-error", "disk-full", "disk-low", "disk-slow", "dns-silent", "dns-wrong",
    "domain-certificate-expiring", "domain-certificate-missing", "domain-no-record", "domain-port-closed",
    "domain-unreachable", "domain-wrong-record", "edge-error", "edge-port-taken", "failover-inactive",
    "feature-level", "folder-left-behind",
    "foreign-drop", "gossip-blocked", "gossip-dead", "gossip-off", "image-lost", "image-on-one-node",
    "git-commit-failed", "git-drift", "git-paused", "git-unreachable", "image-check-failed", "image-outdated",
    "job-failed", "kept-copy", "kernel-address", "kernel-forwarding", "kernel-interface", "kernel-namespace",
    "kernel-neighbour", "kernel-refused", "kernel-route", "kernel-ruleset", "kernel-setting", "manager-lags",
    "manager-lost", "manager-stopped", "manager-waits", "netd-died", "no-leader", "no-path", "node-down",
    "node-silent", "notify-failed", "path-fragments", "path-mtu", "path-narrow", "path-one-way",
    "paths-unlisted", "pause-long", "port-closed", "port-taken", "quorum-at-risk", "requests-failing",
    "rotation-waits", "route-refused", "site-unreachable",
    "secret-outdated", "socket-not-read-only", "standby-missing", "standby-outdated", "subnet-clash",
    "task-given-up", "task-not-replaced", "task-unplaced", "tasks-failing", "tasks-missing", "tunnel-blocked",
    "unseen", "update-incomplete", "update-paused", "update-rolled-back", "update-stalled", "version-skew",
    "data-replaced", "task-held", "volume-covered", "volume-error", "volume-options", "volume-unnamed",
    "volume-releasing", "volume-split", "volume-unavailable", "volume-unmanageable",
    "volume-writers", "vxlan-blocked", "vxlan-one-way", "vxlan-port-taken",
];

/// Checks that a finding has this code.
pub(super) fn check(code: &str) -> Result<(), String> {
    if CODES.contains(&code) {
        return Ok(());
    }
    let advice = match nearest(code, CODES) {
        Some(known) => format!("did you mean {known:?}?"),
        None => "use the code that an alert or rswarm doctor shows, such as disk-slow".to_owned(),
    };
    Err(format!("{code:?}: no finding has this code\n       {advice}"))
}

#[cfg(test)]
mod tests {
    use std::collections::BTreeSet;
    use std::path::Path;

    use super::*;

    /// Adds the strings that look like codes from all source files that mention findings, without their tests.
    fn collect(folder: &Path, found: &mut BTreeSet<String>) {
        for entry in std::fs::read_dir(folder).unwrap() {
            let path = entry.unwrap().path();
            if path.file_stem().is_some_and(|stem| stem == "tests") {
                continue;
            }
            if path.is_dir() {
                collect(&path, found);
                continue;
            }
            let text = std::fs::read_to_string(&path).unwrap();
            let source = text.split("mod tests {").next().unwrap();
            if !source.contains("Finding") {
                continue;
            }
            let is_word = |word: &str| !word.is_empty() && word.bytes().all(|byte| byte.is_ascii_lowercase());
            let parts: Vec<&str> = source.split('"').collect();
            for pair in parts.windows(2) {
                if (pair[1].contains('-') || pair[0].ends_with(" code: ")) && pair[1].split('-').all(is_word) {
                    found.insert(pair[1].to_owned());
                }
            }
        }
    }

    #[test]
    fn the_list_has_exactly_the_codes_that_managers_report() {
        let mut found = BTreeSet::new();
        collect(&Path::new(env!("CARGO_MANIFEST_DIR")).join("../manager/src"), &mut found);
        for code in CODES {
            assert!(found.remove(*code), "no finding has the code {code}");
        }
        assert!(found.is_empty(), "add these codes to the list: {found:?}");
    }
}
