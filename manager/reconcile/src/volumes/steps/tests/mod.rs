//! Tests of the leader's steps together with the store's rules. The tests play the nodes.

use rswarm_types::Bytes;
use rswarm_types::command::Body;
use rswarm_types::volume::{CopyId, CopyLabel, Mark, Progress, VolumePolicy, VolumeReport, VolumeSettings, Work};

use super::*;
use crate::harness::Lab;
use crate::harness::world::{A, B, GROUP, World};

mod folders;
mod stack_data;

#[test]
fn a_move_switches_only_with_the_copy_for_its_own_stop() {
    let mut world = World::new(VolumeSettings::default());
    let first = world.stop();
    world.pass(LAST_PASS_SILENCE_MS);
    assert_eq!(world.group().outcome.map(|outcome| outcome.is_success), Some(false));
    let second = world.stop();
    world.report(B, world.copied(3, Some(first)));
    assert!(world.step(Step::Switch).is_err());
    world.report(B, world.copied(4, Some(second)));
    let group = world.group();
    assert_eq!((group.owner, &group.phase), (Some(B), &Phase::Ready));
    assert!(matches!(group.replicas[..], [ref former] if matches!(former.purpose, Purpose::Former { .. })));
    assert!(world.step(Step::Release { removes_data: false }).is_err(), "the data is still in a copy");
    assert_eq!(world.memory.wake_at(), None);
}

#[test]
fn a_former_copy_ends_early_only_if_its_own_disk_is_full() {
    use rswarm_types::pressure::{Resource, Shortage};
    for is_other_disk in [false, true] {
        let mut world = World::new(VolumeSettings::default());
        let seal = world.stop();
        world.report(B, world.copied(3, Some(seal)));
        let mut group = world.group();
        group.replicas[0].copy = Some(CopyLabel::default());

        let mut description = Box::new(world.lab.node(A).description.clone());
        description.pressure.shortages =
            vec![Shortage { resource: Resource::Disk, is_exhausted: true, is_other_disk, ..Shortage::default() }];
        let (boot_id, sandboxes) = ("boot".into(), Default::default());
        let body = Body::OpenSession { node: A, boot_id, description, address: None, raft_lost: false, sandboxes };
        world.lab.run(body).unwrap();
        let choice = standbys::choose(&world.lab.state, &group, TimestampMs(world.lab.now));
        assert_eq!(choice.replicas.len(), usize::from(is_other_disk));
    }
}

#[test]
fn a_failed_transfer_cancels_the_move_and_says_why() {
    let mut world = World::new(VolumeSettings::default());
    world.step(Step::Begin { to: B, limit: Bytes(0), is_drain: false }).unwrap();
    let work = Some((world.group().entry, Work::Failed("the disk is full".into())));
    world.report(A, VolumeReport { work, ..world.marked(2) });
    let group = world.group();
    assert_eq!((group.owner, group.phase, group.replicas), (Some(A), Phase::Ready, vec![]));
    assert_eq!(group.outcome.unwrap().message, "node n2: the disk is full");
}

#[test]
fn a_move_is_cancelled_if_a_ready_node_never_answers() {
    for (is_drafted, reason) in [(false, "no progress for"), (true, "node n3 has not pulled the images")] {
        let mut world = World::new(VolumeSettings::default());
        world.step(Step::Begin { to: B, limit: Bytes(0), is_drain: false }).unwrap();
        let work = is_drafted.then(|| (world.group().entry, Work::Done(Progress::default())));
        world.report(A, VolumeReport { work, ..world.marked(2) });
        world.pass(TRANSFER_PATIENCE_MS / 2);
        assert!(matches!(world.group().phase, Phase::Copying(_)));
        world.pass(TRANSFER_PATIENCE_MS / 2);
        let group = world.group();
        assert_eq!((group.owner, group.phase), (Some(A), Phase::Ready));
        assert!(group.outcome.unwrap().message.starts_with(reason), "{reason}");
    }
}

#[test]
fn a_failover_waits_for_the_lease_and_a_new_leader_waits_again() {
    let mut world = World::leased();
    assert_eq!(leases(&world.lab.state, A).len(), 1);
    world.lose(A);
    assert_eq!((world.group().phase, leases(&world.lab.state, A)), (Phase::Fencing { to: B }, vec![]));
    world.pass(FENCING_MS - 1);
    assert!(world.step(Step::Promote { to: B, copy: CopyId::default(), is_owner_off: false }).is_err());
    (world.memory, world.lab.dirty.cluster) = (Memory::default(), true);
    world.pass(0);
    world.pass(FENCING_MS - 1);
    assert_eq!(world.group().owner, Some(A));
    world.pass(1);
    assert_eq!((world.group().owner, world.group().has_lease), (Some(B), false));
}

#[test]
fn an_owner_that_returns_in_time_keeps_the_volume() {
    let mut world = World::leased();
    world.lose(A);
    world.lab.connect(A);
    world.pass(FENCING_MS);
    assert_eq!((world.group().owner, leases(&world.lab.state, A).len()), (Some(A), 1));
}

#[test]
fn an_old_copy_waits_for_the_user() {
    let mut world = World::leased();
    world.pass(60_000);
    world.lose(A);
    assert_eq!(world.group().phase, Phase::Ready);
    assert!(world.obstacle().contains("newest copy is more than"), "{}", world.obstacle());
    world.step(Step::Revoke { to: B }).unwrap();
    world.pass(FENCING_MS);
    assert_eq!(world.group().owner, Some(B));
}

#[test]
fn a_late_report_about_an_earlier_lease_does_not_count() {
    let mut world = World::leased();
    let late = VolumeReport { has_lease: true, ..world.marked(1) };
    let policy = VolumePolicy::clone(world.lab.state.volume_policy("db").unwrap());
    let mut without = policy.clone();
    without.settings.failover = None;
    for policy in [without, policy] {
        world.change(VolumeChange::SetPolicy(Box::new(policy))).unwrap();
    }
    world.report(A, late);
    assert!(world.step(Step::Revoke { to: B }).is_err());
}

#[test]
fn a_lost_disk_waits_for_the_user_or_for_the_disk() {
    let mut world = World::leased();
    world.report(A, VolumeReport { doubt: "has no data".into(), ..world.plain() });
    world.report(A, world.marked(0));
    world.report(B, world.copied(1, None));
    assert!(world.obstacle().contains("rswarm volume failover db"), "{}", world.obstacle());
    world.report(A, world.plain());
    assert!(world.step(Step::Confirm { owner: A }).is_err(), "an empty owner would overwrite the standby");
    world.report(A, world.marked(1));
    assert_eq!((world.group().owner, world.group().phase), (Some(A), Phase::Ready));
}

#[test]
fn an_owner_is_removed_only_by_force_and_its_standby_stays() {
    let mut world = World::leased();
    world.lose(A);
    let refusal = world.lab.run(Body::RemoveNode { node: A, force: false }).unwrap_err();
    assert!(refusal.to_string().contains("has the data of volume \"db\""), "{refusal}");
    world.lab.run(Body::RemoveNode { node: A, force: true }).unwrap();
    let promote = Step::Promote { to: B, copy: CopyId::default(), is_owner_off: false };
    assert!(world.step(promote.clone()).is_err(), "the removed node may still have its lease");
    world.pass(FENCING_MS);
    world.step(promote).unwrap();
}

#[test]
fn a_copy_from_before_an_extension_is_no_use_for_a_failover() {
    let mut world = World::leased();
    world.step(Step::Extend { volumes: vec!["wal".into()] }).unwrap();
    assert_eq!(world.lab.state.group_of_volume("wal").map(|group| group.id), Some(GROUP));
    assert!(world.step(Step::Promote { to: B, copy: CopyId::default(), is_owner_off: true }).is_err());
}

#[test]
fn a_release_ends_unconfirmed_if_the_owner_has_lost_the_data() {
    let mut world = World::leased();
    world.step(Step::Release { removes_data: false }).unwrap();
    world.report(A, world.plain());
    world.report(B, world.copied(1, None));
    assert!(world.obstacle().ends_with("rswarm volume failover db"), "{}", world.obstacle());
}

#[test]
fn a_restore_without_an_owner_protects_the_newest_copy() {
    use rswarm_types::volume::{BackupTarget, RestoreSource};

    let mut world = World::leased();
    let copy = world.group().usable_copy(B);
    world.lose(A);
    world.lab.run(Body::RemoveNode { node: A, force: true }).unwrap();
    world.pass(FENCING_MS);
    let target = BackupTarget { name: "far".into(), url: "/backups".into(), ..BackupTarget::default() };
    world.change(VolumeChange::SetTarget(Box::new(target))).unwrap();
    let source = RestoreSource::Backup { target: "far".into(), repository: "db".into(), at: None, volume: None };
    world.step(Step::BeginRestore { to: B, source }).unwrap();
    let work = Some((world.group().entry, Work::Done(Progress::default())));
    world.report(B, VolumeReport { work, ..world.copied(1, None) });
    assert!(world.group().owner == Some(B) && world.group().protects(copy));
}

/// Returns a world in which `A` has begun to restore a backup that only `B` can read.
fn awaiting_delivery() -> World {
    use rswarm_types::volume::{BackupTarget, RestoreSource, SnapshotSource};

    let mut world = World::new(VolumeSettings::default());
    let target = BackupTarget { name: "far".into(), url: "/backups".into(), node: Some(B), ..BackupTarget::default() };
    world.change(VolumeChange::SetTarget(Box::new(target))).unwrap();
    let source = SnapshotSource { target: "far".into(), reader: Some(B), ..SnapshotSource::default() };
    world.step(Step::BeginRestore { to: A, source: RestoreSource::Snapshot(source) }).unwrap();
    world
}

#[test]
fn a_delivered_restore_stops_the_tasks_only_when_the_owner_has_the_data() {
    let mut world = awaiting_delivery();
    let began = world.group().entry;
    let work = Some((began, Work::Done(Progress::default())));
    world.report(A, VolumeReport { work: work.clone(), ..world.marked(1) });
    assert!(world.group().may_start() && world.group().nodes().contains(&B));
    for _ in 0..2 {
        world.report(B, VolumeReport { work: work.clone(), ..world.plain() });
        assert!(world.group().may_start() && world.group().restore_sender().is_none());
    }
    world.lose(B);
    world.report(A, VolumeReport { work, ..world.marked(1) });
    let mark = Some(Mark { role: MarkRole::Sealed, entry: world.group().entry, ..Mark::default() });
    world.report(A, VolumeReport { mark, ..world.plain() });
    let group = world.group();
    assert_eq!((group.owner, group.origin), (Some(A), rswarm_types::volume::Origin::Restored { entry: began }));
}

#[test]
fn a_restore_fails_with_its_sender() {
    let faults: [fn(&mut World); 3] = [
        |world| {
            let work = Some((world.group().entry, Work::Failed("damaged".into())));
            world.report(B, VolumeReport { work, ..world.plain() });
        },
        |world| {
            let work = Some((world.group().entry, Work::Running(Progress { pass: 1, ..Progress::default() })));
            world.report(B, VolumeReport { work, ..world.plain() });
            world.lose(B);
            world.pass(TRANSFER_PATIENCE_MS);
        },
        |world| drop(world.lab.run(Body::RemoveNode { node: B, force: true }).unwrap()),
    ];
    for fault in faults {
        let mut world = awaiting_delivery();
        fault(&mut world);
        let group = world.group();
        assert_eq!((group.owner, &group.phase), (Some(A), &Phase::Ready));
        assert!(group.outcome.is_some_and(|outcome| !outcome.is_success));
    }
}

#[test]
fn a_volume_that_leaves_its_group_stays_managed_on_its_node() {
    let mut world = World::new(VolumeSettings::default());
    world.step(Step::Extend { volumes: vec!["wal".into()] }).unwrap();
    world.report(A, world.marked(0));
    assert!(world.step(Step::Split { id: GroupId(2), volumes: vec!["db".into()] }).is_err());
    world.step(Step::Split { id: GroupId(2), volumes: vec!["wal".into()] }).unwrap();
    assert_eq!(world.group().volumes, ["db"]);
    assert_eq!(world.lab.state.group_of_volume("wal").map(|new| (new.id, new.owner)), Some((GroupId(2), Some(A))));
}

#[test]
fn a_released_group_ends_after_its_last_node_has_answered() {
    let mut world = World::leased();
    world.step(Step::Release { removes_data: false }).unwrap();
    assert!(world.lab.state.volume_policy("db").is_none());
    world.report(A, world.marked(1));
    world.report(A, world.plain());
    world.lose(B);
    assert!(world.obstacle().starts_with("waiting for n3"), "{}", world.obstacle());
    world.report(B, world.plain());
    assert!(world.lab.state.group_of_volume("db").is_none());
}

#[test]
fn settings_with_the_slot_template_apply_to_every_number() {
    let mut world = World::new(VolumeSettings::default());
    let settings = VolumeSettings { max_pause: Some(Duration::from_secs(1)), ..VolumeSettings::default() };
    let policy = VolumePolicy { name: "pg15-{{.Task.Slot}}".into(), stack: String::new(), settings };
    world.change(VolumeChange::SetPolicy(Box::new(policy))).unwrap();
    for (name, applies) in [("pg15-1", true), ("pg15-204", true), ("pg15-", false), ("pg16-1", false)] {
        assert_eq!(world.lab.state.volume_policy(name).is_some(), applies, "{name}");
    }
}

#[test]
fn a_node_stops_being_a_holder_only_when_its_mark_shows_that_it_has_no_data() {
    let mut world = World::new(VolumeSettings::default());
    let empty = |world: &World| VolumeReport { mark: Some(Mark::default()), ..world.plain() };
    world.step(Step::Begin { to: B, limit: Bytes(0), is_drain: false }).unwrap();
    let outdated = empty(&world);
    world.report(B, outdated.clone());
    world.step(Step::Cancel { reason: "a user cancelled it".into() }).unwrap();
    for report in [outdated, world.plain(), world.copied(1, None)] {
        world.report(B, report);
        assert_eq!(world.group().holders, [A, B]);
    }
    for report in [empty(&world), VolumeReport { seen: EntryId::default(), ..empty(&world) }] {
        world.report(B, report);
        assert_eq!(world.group().holders, [A]);
    }
}

#[test]
fn a_restore_that_never_begins_ends_with_the_problem_of_its_node() {
    use rswarm_types::volume::{BackupTarget, RestoreSource};

    let mut world = World::new(VolumeSettings::default());
    let target = BackupTarget { name: "far".into(), url: "/backups".into(), ..BackupTarget::default() };
    world.change(VolumeChange::SetTarget(Box::new(target))).unwrap();
    let source = RestoreSource::Backup { target: "far".into(), repository: "db".into(), at: None, volume: None };
    world.step(Step::BeginRestore { to: B, source }).unwrap();
    world.report(B, VolumeReport { group: GROUP, problem: "the disk is full".into(), ..VolumeReport::default() });
    world.pass(TRANSFER_PATIENCE_MS);
    assert!(world.group().outcome.unwrap().message.ends_with(": the disk is full"));
}

#[test]
fn a_standby_returns_to_a_node_on_which_its_service_may_run() {
    let standby = Some(rswarm_types::volume::StandbySettings::new(1));
    let mut world = World::new(VolumeSettings { standby, ..VolumeSettings::default() });
    let other = world.lab.join(4);
    let mut spec = crate::harness::database(1);
    spec.task.container.mounts[0].source = "db".into();
    spec.task.placement.constraints = vec!["node.hostname!=n4".into()];
    world.lab.create(50, spec);
    for (availability, expected) in [(Availability::Drain, other), (Availability::Active, B)] {
        world.lab.avail(B, availability);
        world.pass(0);
        let standbys = world.group().replicas.into_iter().filter(|replica| replica.purpose == Purpose::Standby);
        assert_eq!(Vec::from_iter(standbys.map(|replica| replica.node)), [expected]);
    }
}
