//! What the audit log and the findings say about work that has ended.

use rswarm_types::access::audit::Author;
use rswarm_types::volume::{
    BackupResult, Progress, RestoreSource, SnapshotSource, Step, VolumeChange, VolumeReport, Work,
};

use super::*;
use crate::harness::shop::{ROWS, back_up, end_backup, owners_report, protected_shop};
use crate::harness::world::{A, GROUP, World};

fn as_user(world: &mut World, change: VolumeChange) {
    world.lab.author = Some(Arc::new(Author { name: "ops".into(), ..Author::default() }));
    world.change(change).unwrap();
}

fn step_as_user(world: &mut World, step: Step) {
    as_user(world, VolumeChange::Step { group: GROUP, after: world.group().entry, step });
}

fn last_result(world: &World) -> String {
    assert_eq!(world.lab.state.audit(), [""; 0]);
    let mut works = world.lab.state.audit_log().filter_map(|entry| Some((&entry.note.action, entry.work.as_ref()?)));
    works.next_back().map(|(action, work)| format!("{action} {} {}", work.result(), work.failure)).unwrap()
}

fn saved_shop() -> World {
    let mut world = protected_shop();
    back_up(&mut world, GROUP, "ab");
    world
}

fn begin_restore(world: &mut World) {
    let (target, id, volumes) = ("far".into(), "ab".into(), vec![ROWS.into()]);
    let source = SnapshotSource { target, repository: ROWS.into(), id, volumes, ..SnapshotSource::default() };
    step_as_user(world, Step::BeginRestore { to: A, source: RestoreSource::Snapshot(source) });
}

fn report_work(world: &mut World, work: Work) {
    let work = Some((world.group().began().unwrap(), work));
    world.report(A, VolumeReport { work, ..owners_report(world, GROUP) });
}

fn has_failed_restore(world: &World) -> bool {
    let now = TimestampMs(world.lab.now);
    let found = crate::troubles::volumes::all(&world.lab.state, now, now);
    found.iter().any(|finding| finding.code == Code::OperationFailed)
}

#[test]
fn the_entry_of_a_backup_gets_its_result() {
    let mut world = saved_shop();
    as_user(&mut world, VolumeChange::AskRound { stack: "shop".into() });
    assert_eq!(last_result(&world), "stack.backup began ");
    end_backup(&mut world, GROUP, BackupResult { error: "no disk".into(), ..BackupResult::default() });
    assert_eq!(last_result(&world), format!("stack.backup failed volume {ROWS}: no disk"));
    step_as_user(&mut world, Step::StartBackup { node: A, maintains: false });
    assert_eq!(last_result(&world), "volume.backup began ");
    back_up(&mut world, GROUP, "cd");
    assert_eq!(last_result(&world), "volume.backup ok ");
}

#[test]
fn a_failed_restore_is_a_problem_until_the_next_one_succeeds_or_a_user_dismisses_it() {
    let cancel = || Step::Cancel { reason: "a user cancelled it".into() };
    for is_dismissed in [false, true] {
        let mut world = saved_shop();
        begin_restore(&mut world);
        step_as_user(&mut world, cancel());
        assert!(!has_failed_restore(&world));
        begin_restore(&mut world);
        report_work(&mut world, Work::Failed("no disk".into()));
        assert_eq!(last_result(&world), "volume.restore failed node n2: no disk");
        assert!(has_failed_restore(&world));
        if is_dismissed {
            step_as_user(&mut world, cancel());
        } else {
            begin_restore(&mut world);
            report_work(&mut world, Work::Done(Progress::default()));
            assert!(has_failed_restore(&world));
            let mut sealed = owners_report(&world, GROUP);
            let mark = sealed.mark.as_mut().unwrap();
            (mark.role, mark.entry) = (rswarm_types::volume::MarkRole::Sealed, world.group().entry);
            world.report(A, sealed);
            assert_eq!(last_result(&world), "volume.restore ok ");
        }
        assert!(!has_failed_restore(&world));
    }
}
