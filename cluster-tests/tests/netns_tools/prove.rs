//! The short run of `cargo xtask prove`, and crash points at which long runs have found faults.
#![expect(clippy::unwrap_used, reason = "tests")]

use std::path::Path;
use std::process::Command;

use rswarm_cluster_tests::prove::{PARTS, repeat_crash};

/// Returns whether the run passed, its table, and its lines about single cases.
fn prove(folder: &Path, args: &[&str]) -> (bool, String, String) {
    let mut command = Command::new(env!("CARGO_BIN_EXE_prove"));
    let output = command.args(args).arg("--folder").arg(folder).env_remove("RSWARM_OLD").output().unwrap();
    let text = |bytes: &[u8]| String::from_utf8_lossy(bytes).into_owned();
    (output.status.success(), text(&output.stdout), text(&output.stderr))
}

#[test]
fn the_short_run_passes_and_only_another_seed_starts_it_again() {
    // The folder stays after a failure, because it has the logs.
    let folder = tempfile::tempdir().unwrap().keep();
    let (has_passed, table, cases) = prove(&folder, &["--short"]);
    assert!(has_passed, "{cases}{table}");
    for part in PARTS.iter().filter(|part| part.short > 0) {
        assert!(table.contains(&format!("| {} | passed | {}", part.name, part.short)), "{table}");
    }

    let (has_passed, same, cases) = prove(&folder, &["--short"]);
    assert!(has_passed && same == table && !cases.contains(", case "), "{cases}{same}");
    let (has_passed, table, cases) = prove(&folder, &["simulator", "--minutes", "0", "--seed", "2"]);
    assert!(has_passed && cases.contains("simulator, case 0: passed"), "{cases}{table}");
    std::fs::remove_dir_all(folder).unwrap();
}

#[test]
fn a_failed_sync_while_the_ledger_closes_does_not_end_the_worker() {
    repeat_crash(r#"scene init, `rswarm leave --force`, FailedSync at fsync number 1 of "ledger/db""#).unwrap();
}

#[test]
fn a_failed_write_of_the_first_orders_does_not_block_the_worker() {
    let create =
        "rswarm create --name box --network own --stop-signal KILL busybox:1.35 sh -c 'echo hello; exec sleep 1000'";
    repeat_crash(&format!(r#"scene containers, `{create}`, FailedSync at sync_file_range number 2 of "ledger/db""#))
        .unwrap();
}

#[test]
fn the_next_daemon_removes_the_network_namespace_of_a_build_without_a_cluster() {
    let build = "rswarm build -q -t built context";
    repeat_crash(&format!(r#"scene builds, `{build}`, Kill at rename number 1 of "containers/build-*/started""#))
        .unwrap();
}

#[test]
fn the_next_daemon_finishes_the_removal_of_a_managed_volume() {
    let point = r#"unlink number 1 of "volumes/_groups/*/former/data/_data/file""#;
    repeat_crash(&format!("scene managed, `rswarm volume rm --cluster data`, Kill at {point}")).unwrap();
}

#[test]
fn the_next_backup_removes_the_index_that_a_killed_daemon_has_left() {
    let backup = "rswarm volume backup -q data; sleep 0.3; while ls /var/lib/rswarm/cluster-backup | grep -q .; do sleep 0.1; done";
    let point = r#"unlink number 2 of "volumes/_groups/*/sent/*/index-*""#;
    repeat_crash(&format!("scene backups, `{backup}`, Kill at {point}")).unwrap();
}
