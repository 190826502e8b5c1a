//! A few of the sequences of `cargo xtask prove sequences`. `swarmsim --sequences` plays and shortens others.

use rswarm_cluster_tests::sequences::{Failure, Script};
use rswarm_cluster_tests::sim;

/// Plays scripts with the seeds 0, 1 and so on, and reports all that fail.
fn check(scripts: impl IntoIterator<Item = Script>) {
    let (mut failed, mut rows) = (Vec::new(), 0);
    for (seed, script) in (0..).zip(scripts) {
        let played = sim::sequence(seed, &script);
        if let Some(failure) = Failure::of(&script, &played) {
            eprintln!("{failure}\n");
            let Failure { script, violation, .. } = failure;
            failed.push(format!("{}: swarmsim --sequences --seed {seed} --script '{script}'", violation.invariant));
        }
        rows += played.rows;
    }
    assert!(failed.is_empty(), "{}", failed.join("\n"));
    assert!(rows > 0, "no task has run");
}

/// Plays a script whose fault needs the timing of one seed.
fn check_seed(seed: u64, text: &str) {
    let script = text.parse().unwrap_or_else(|why| panic!("{text}: {why}"));
    if let Some(failure) = Failure::of(&script, &sim::sequence(seed, &script)) {
        panic!("{failure}");
    }
}

fn check_texts(scripts: &[&str]) {
    check(scripts.iter().map(|text| text.parse().unwrap_or_else(|why| panic!("{text}: {why}"))));
}

#[test]
fn no_sequence_of_commands_loses_a_row_or_hides_a_failure() {
    check((0..24).map(|seed| Script::of(seed, false)));
}

#[test]
fn the_sequences_that_lost_data_in_0_4_0_lose_none() {
    check_texts(&[
        "3+0 Deploy RemoveStack Drain Deploy",
        "3+0 Deploy Rename",
        "3+0 Deploy RemoveStack Join Protect(Standby)",
        "3+0 Deploy Share Redeploy",
        "3+0 AddFolder Join UpdateDatabase",
        "3+0 Protect(Failover) Deploy Deploy Reboot",
        "3+0 Protect(Failover) Pin Deploy CutPower",
        "3+0 Protect(Failover) Deploy CutPower",
        "3+0 Deploy Canary Rotate BreakWeb",
    ]);
}

#[test]
fn the_sequences_that_lost_data_in_0_5_0_lose_none() {
    check_texts(&[
        "1+0 Mount(FixedName) RenameFolder",
        "1+0 Mount(ProjectFolder) RenameFolder",
        "1+1 RenameFolder RenameFolder RenameFolder",
        "1+0 Namesake",
        "1+0 Up Mount(Anonymous) Mount(HostPath) RollBackStack Mount(OtherName)",
        "1+0 Use(WithVolume)",
        "1+0 Up Use(WithVolume) Use(WithMovedVolume)",
        "1+1 Up Use(WithVolume) Move",
        "3+0 Mount(ProjectFolder) Rejoin",
        "3+0 Deploy Outage Scale(0)",
        "1+0 Up Localtime Protect(Backup) LoseAll",
        "1+0 Mount(Anonymous)/nowait Up RemoveStack StackDeploy",
        "1+0 Up Mount(HostPath) Autoscale",
        "1+1 Mount(ProjectFolder) RenameFolder/nowait Rename",
        "1+2 Mount(Anonymous) Up/nowait RollBackStack",
        "1+2 Mount(HostPath) Outage Scale(0)",
    ]);
}

#[test]
fn managing_an_empty_volume_does_not_hide_the_loss_of_the_old_one() {
    let mut losses = 0;
    for (seed, next) in (0..6).zip(["Deploy", "UpdateDatabase", "Drain"].into_iter().cycle()) {
        let script = format!("1+2 Deploy RemoveNode/nowait Protect(Standby) {next}").parse().unwrap();
        let played = sim::sequence(seed, &script);
        let story = played.story.join("\n");
        assert!(played.violation.is_none(), "seed {seed}: {:?}\n{story}", played.violation);
        // The removal of a node excuses the loss, but `status` must still name it.
        if let Some((_, after)) = story.split_once("has lost") {
            assert!(after.lines().any(|line| line.contains("status:") && line.contains("orders")), "{story}");
            losses += 1;
        }
    }
    assert!(losses > 0, "the database never ran on a worker");
}

#[test]
fn a_stacks_backup_target_protects_its_folder() {
    check_texts(&[
        "1+1 Mount(ProjectFolder) ProtectStack Upgrade Restore Drain AutoUpdate Restore",
        "1+0 Mount(ProjectFolder) Use(WithVolume) ProtectStack LoseAll",
    ]);
}

#[test]
fn a_second_replica_on_a_projects_folder_gets_a_warning() {
    check_texts(&["1+1 Mount(ProjectFolder) Scale(2)"]);
}

#[test]
fn the_time_zone_ties_no_service_to_its_node() {
    check_texts(&["3+0 Localtime Mount(ProjectFolder)"]);
}

#[test]
fn an_unnamed_volume_that_was_given_up_holds_no_service() {
    check_texts(&["1+2 Up Mount(Anonymous) Mount(ProjectFolder)"; 3]);
}

#[test]
fn a_task_that_has_not_started_before_a_shutdown_does_not_start_after_the_boot() {
    check_seed(1712, "1+1 Mount(Anonymous) Up/nowait Reboot");
}

#[test]
fn a_sidecar_starts_only_beside_a_task_that_has_their_shared_data() {
    check_seed(1114, "1+1 Mount(FixedName) AddFolder Mount(Anonymous) Share Mount(ProjectFolder)");
}

#[test]
fn a_list_of_clients_outlasts_deploys_whose_file_lacks_it() {
    check_texts(&["1+1 Deploy LimitWeb UpdateWeb BreakWeb Edit", "1+0 Up LimitWeb/deployer BreakWeb/nowait Reboot"]);
}

#[test]
fn a_deploy_that_overtakes_a_start_leaves_only_the_rows_of_the_replaced_mount() {
    check_seed(
        1685,
        "1+0 RollBackDatabase Use(WithMovedVolume) Use(WithVolume) Mount(Named)/declines Mount(ProjectFolder) \
         Mount(FixedName) Mount(Named)/nowait/declines Mount(Anonymous) Mount(Named)/nowait",
    );
}

#[test]
fn a_service_without_running_tasks_is_updated_without_canaries() {
    check_seed(1167, "1+0 ProtectStack Drain RestartWeb Canary");
    check_seed(1411, "3+0 Canary Stop Edit");
}
