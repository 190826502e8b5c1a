//! Findings about managed volumes and their backups.

use rswarm_types::TimestampMs;
use rswarm_types::volume::{BackupResult, BackupTarget, BackupWork, KeptCopy};
use rswarm_types::volume::{Step, VolumeChange};
use rswarm_types::volume::{VolumePolicy, VolumeReport, VolumeSettings};
use std::time::Duration;

use crate::harness::shop::{
    FILES, ROWS, add_files, back_up, deploy, down, end_backup, owners_report, protected_shop, up,
};
use crate::harness::world::{A, GROUP, World};

#[test]
fn a_pause_of_more_than_half_the_limit_is_reported() {
    let mut world = World::leased();
    for (seconds, is_long) in [(3, true), (2, false)] {
        world.report(A, VolumeReport { pause: Some(Duration::from_secs(seconds)), ..world.marked(1) });
        let found = crate::troubles::volumes::all(&world.lab.state, TimestampMs(0), TimestampMs(0));
        assert_eq!(found.iter().any(|finding| finding.code.as_str() == "pause-long"), is_long);
    }
}

#[test]
fn damage_outlasts_later_backups_until_a_verification_passes() {
    use rswarm_types::volume::BackupSettings;

    let mut world = World::new(VolumeSettings::default());
    let target = BackupTarget { name: "far".into(), url: "/backups".into(), ..BackupTarget::default() };
    world.change(VolumeChange::SetTarget(Box::new(target))).unwrap();
    let settings = VolumeSettings { backup: Some(BackupSettings::new("far".into())), ..VolumeSettings::default() };
    let policy = VolumePolicy { name: "db".into(), stack: String::new(), settings };
    world.change(VolumeChange::SetPolicy(Box::new(policy))).unwrap();
    let is_reported = |world: &World| {
        let found = crate::troubles::volumes::all(&world.lab.state, TimestampMs(0), TimestampMs(0));
        found.iter().any(|finding| finding.code.as_str() == "backup-damaged" && finding.is_fault)
    };
    for (damage, maintains) in [("bad pack", true), ("", false)] {
        world.step(Step::StartBackup { node: A, maintains: true }).unwrap();
        let run = world.group().backup.running.unwrap();
        assert_eq!(run.maintains, maintains);
        let result = BackupResult { snapshot: "a".into(), damage: damage.into(), ..BackupResult::default() };
        world.report(A, VolumeReport { backup: Some((run.entry, BackupWork::Ended(result))), ..world.marked(1) });
        assert!(is_reported(&world));
    }
    world.change(VolumeChange::Verified { group: GROUP, target: "far".into(), damage: String::new() }).unwrap();
    assert!(!is_reported(&world));
}

#[test]
fn a_failed_first_backup_is_reported_once() {
    use rswarm_types::volume::BackupSettings;

    let mut world = World::new(VolumeSettings::default());
    let target = BackupTarget { name: "far".into(), url: "/backups".into(), ..BackupTarget::default() };
    world.change(VolumeChange::SetTarget(Box::new(target))).unwrap();
    let settings = VolumeSettings { backup: Some(BackupSettings::new("far".into())), ..VolumeSettings::default() };
    let policy = VolumePolicy { name: "db".into(), stack: String::new(), settings };
    world.change(VolumeChange::SetPolicy(Box::new(policy))).unwrap();
    world.step(Step::StartBackup { node: A, maintains: false }).unwrap();
    world.step(Step::FailBackup { reason: "the disk is full".into() }).unwrap();
    let found = crate::troubles::volumes::all(&world.lab.state, TimestampMs(0), TimestampMs(0));
    let codes: Vec<&str> =
        found.iter().map(|finding| finding.code.as_str()).filter(|code| code.starts_with("backup-")).collect();
    assert_eq!(codes, ["backup-failed"]);
}

#[test]
fn missing_data_is_a_failure_only_after_the_save_point_that_has_passed_it_over() {
    let mut world = protected_shop();
    back_up(&mut world, GROUP, "abc");
    deploy(&mut world.lab, up("db:2", ""));
    for is_reported in [false, true] {
        let result =
            BackupResult { error: "it does not exist".into(), missing: vec![ROWS.into()], ..Default::default() };
        end_backup(&mut world, GROUP, result);
        let found = crate::troubles::volumes::all(&world.lab.state, TimestampMs(0), TimestampMs(0));
        assert_eq!(found.iter().any(|one| one.problem.ends_with("it does not exist")), is_reported);
    }
}

#[test]
fn the_kept_copy_of_a_removed_volume_is_reported() {
    let mut world = protected_shop();
    add_files(&mut world);
    down(&mut world);
    let kept = vec![KeptCopy { volumes: vec![FILES.into()], ..KeptCopy::default() }];
    world.report(A, VolumeReport { kept: kept.clone(), ..owners_report(&world, GROUP) });
    world.step(Step::Release { removes_data: true }).unwrap();
    world.report(A, VolumeReport { kept, ..world.plain() });
    let found = crate::troubles::volumes::all(&world.lab.state, TimestampMs(0), TimestampMs(0));
    assert!(found.iter().any(|one| one.problem.starts_with("volume shop_files: n2 has the kept copy")), "{found:?}");
}
