//! Tests of the data that a stack's backups and save points cover.

use rswarm_api::pb::change_volume_request::{Action, Remove};
use rswarm_types::command::{NewPayload, StackChange, StackService};
use rswarm_types::history::StackRollback;
use rswarm_types::payload::{Content, PayloadKind, PayloadSpec};
use rswarm_types::spec::{FileRef, Original, STACK_LABEL};
use rswarm_types::stack::{CopiedVolume, RemovedGroup, TakeoverFacts};
use rswarm_types::stack::{ProjectOrigin, StackRecord, StackVerb, Starting};
use rswarm_types::volume::{BackupResult, BackupTarget, BackupWork, HeldVolume, KeptCopy};
use rswarm_types::{PayloadId, ServiceId};

use super::*;
use crate::harness::shop::{
    DB, FILES, ROWS, add_files, back_up, confirm_members, deploy, down, edit, end_backup, lab_with_target,
    owners_report, protected_shop, service, up,
};
use crate::orchestrate::gate::awaited_backup;
use crate::volumes::requests::tests::planned;
use crate::volumes::{adopt, removed, stack_list};

fn waits_for_backup(lab: &Lab) -> bool {
    awaited_backup(&lab.state, lab.service(DB)).is_some()
}

fn listed_volumes(lab: &Lab) -> Vec<String> {
    stack_list::rows(&lab.state, lab.state.stack("shop").unwrap()).into_iter().map(|row| row.volume).collect()
}

#[test]
fn the_backups_of_a_stopped_service_follow_its_rollback_to_the_earlier_volume() {
    for (path, stops_first) in [("/data", true), ("/new", true), ("/data", false)] {
        let mut lab = protected_shop().lab;
        let to = lab.state.deploys_of("shop").pop().unwrap().number;
        let mut upgrade = StackChange { accept_data: vec!["/data".into()], ..up("db:2", "") };
        let mut spec = service("shop_db", "db:2", "shop_new");
        spec.task.container.mounts[0].target = path.into();
        upgrade.services[0].spec = spec.into();
        deploy(&mut lab, upgrade);
        edit(&mut lab, StackVerb::SkipSavePoint, &[]);
        lab.run_for(Duration::from_secs(60));
        assert_eq!(listed_volumes(&lab), ["shop_new"]);

        if stops_first {
            edit(&mut lab, StackVerb::Stop, &["shop_db"]);
            lab.run_for(Duration::from_secs(30));
        }
        let rollback = StackRollback { name: "shop".into(), to, accept_data: vec![path.into()], ..Default::default() };
        lab.run(Body::RollBackStack(rollback)).unwrap();
        if !stops_first {
            edit(&mut lab, StackVerb::Stop, &["shop_db"]);
        }
        assert_eq!(listed_volumes(&lab), [ROWS], "{path}");
        assert!(lab.state.protector_of(ROWS).is_some() && lab.state.protector_of("shop_new").is_none());
        assert!(lab.state.obstacles(lab.service(DB)).is_empty());
        deploy(&mut lab, StackChange { starting: Starting::All, ..up("db:3", "") });
        let awaited = lab.state.unsaved_groups(lab.state.stack("shop").unwrap());
        assert_eq!(Vec::from_iter(awaited.iter().map(|group| group.id)), [GROUP]);
    }
}

#[test]
fn a_stack_knows_the_volumes_of_its_takeover_until_it_is_forgotten() {
    let mut lab = lab_with_target();
    let copied = vec![CopiedVolume { docker_name: ROWS.into(), last_change_ns: 7 }];
    let takeover = Some(TakeoverFacts { copied_volumes: copied.clone(), ..TakeoverFacts::default() });
    let mut change = StackChange { takeover, starting: Starting::None, ..up("db:1", "") };
    std::sync::Arc::make_mut(&mut change.services[0].spec).task.placement.constraints.clear();
    deploy(&mut lab, change);
    lab.run(Body::RemoveStack { name: "shop".into() }).unwrap();
    lab.run_for(Duration::from_secs(30));
    assert_eq!(lab.state.stack("shop").unwrap().copied_volumes, copied);
    edit(&mut lab, StackVerb::Forget, &[]);
    assert_eq!(lab.state.stack("shop"), None);
}

#[test]
fn only_a_rollback_to_a_later_image_waits_for_a_backup() {
    let mut lab = protected_shop().lab;
    deploy(&mut lab, up("db:2", ""));
    edit(&mut lab, StackVerb::SkipSavePoint, &[]);
    let numbers: Vec<u64> = lab.state.deploys_of("shop").iter().map(|entry| entry.number).collect();
    let (old, new) = (numbers[0], numbers[numbers.len() - 1]);
    for (to, waits) in [(old, false), (new, true), (old, false)] {
        lab.run(Body::RollBackStack(StackRollback { name: "shop".into(), to, ..StackRollback::default() })).unwrap();
        assert_eq!(waits_for_backup(&lab), waits, "deploy {to}");
    }
}

#[test]
fn a_new_volume_is_no_save_point_for_the_deleted_one_with_its_name() {
    let mut world = protected_shop();
    world.lab.run(Body::RemoveStack { name: "shop".into() }).unwrap();
    world.lab.run_for(Duration::from_secs(30));
    world.step(Step::Release { removes_data: true }).unwrap();
    world.report(A, world.plain());
    assert!(world.lab.state.volume_group(GROUP).is_none());
    deploy(&mut world.lab, up("db:2", ""));
    assert!(!waits_for_backup(&world.lab));
}

#[test]
fn a_stack_remembers_a_deleted_volume_until_a_deploy_or_another_service_takes_its_name() {
    let mut world = protected_shop();
    world.step(Step::StartBackup { node: A, maintains: false }).unwrap();
    let run = world.group().backup.running.unwrap().entry;
    let result = BackupResult { snapshot: "abc".into(), has_repository: true, ..BackupResult::default() };
    world.report(A, VolumeReport { backup: Some((run, BackupWork::Ended(result))), ..world.marked(2) });
    world.lab.run(Body::RemoveStack { name: "shop".into() }).unwrap();
    world.lab.run_for(Duration::from_secs(30));
    world.step(Step::Release { removes_data: true }).unwrap();
    world.report(A, world.plain());
    let mut lab = world.lab;
    let (_, group) = removed::of_volume(&lab.state, ROWS).unwrap();
    assert_eq!((group.target.as_str(), group.node), ("far", Some(A)));

    edit(&mut lab, StackVerb::AwaitRestores, &[ROWS]);
    deploy(&mut lab, up("db:1", ""));
    assert!(removed::of_volume(&lab.state, ROWS).is_some(), "a deploy during the restore only waits for it");
    edit(&mut lab, StackVerb::AwaitRestores, &[]);
    lab.run(Body::RemoveStack { name: "shop".into() }).unwrap();
    lab.run_for(Duration::from_secs(30));

    let mut stranger = service("stranger", "db:1", ROWS);
    stranger.labels.clear();
    lab.create(60, stranger);
    assert_eq!(removed::of_volume(&lab.state, ROWS), None);
    deploy(&mut lab, up("db:1", ""));
    assert_eq!(lab.state.stack("shop").unwrap().removed, []);
}

#[test]
fn a_new_volume_gets_its_first_backup_although_its_stack_is_down() {
    let mut world = protected_shop();
    back_up(&mut world, GROUP, "abc");
    add_files(&mut world);
    down(&mut world);
    assert_eq!(world.group().whole_backup(), None);
    assert_eq!(
        crate::volumes::backups::Timetable::default().due(&world.lab.state, world.group().backup.scheduled_from).len(),
        1
    );
}

#[test]
fn a_missing_folder_does_not_spare_the_rest_of_its_group_the_save_point() {
    let mut world = protected_shop();
    add_files(&mut world);
    back_up(&mut world, GROUP, "abc");
    let mut upgrade = up("db:2", "");
    let mounts = world.lab.service(DB).spec.task.container.mounts.clone();
    std::sync::Arc::make_mut(&mut upgrade.services[0].spec).task.container.mounts = mounts;
    deploy(&mut world.lab, upgrade);
    for (snapshot, waits) in [("", true), ("def", false)] {
        let result = BackupResult { snapshot: snapshot.into(), missing: vec![FILES.into()], ..BackupResult::default() };
        end_backup(&mut world, GROUP, result);
        assert_eq!(waits_for_backup(&world.lab), waits, "{snapshot:?}");
    }
}

#[test]
fn a_failed_group_repeats_its_round_once_and_then_retries_alone() {
    let (mut world, other) = (protected_shop(), GroupId(9));
    let mut both = up("db:1", "none");
    let spec = service("shop_web", "web:1", FILES).into();
    both.services.push(StackService { id: ServiceId(51), spec, auth: Default::default() });
    deploy(&mut world.lab, both.clone());
    world.lab.run_for(Duration::from_secs(601));
    deploy(&mut world.lab, StackChange { backup: "far".into(), ..both });
    world.change(VolumeChange::Adopt { id: other, volumes: vec![FILES.into()], owner: Some(A) }).unwrap();
    for members in [2, 1] {
        back_up(&mut world, GROUP, "abc");
        end_backup(&mut world, other, BackupResult { error: "the hook has failed".into(), ..BackupResult::default() });
        let later = world.group().backup.scheduled_from.after(Duration::from_secs(3_601));
        let due = crate::volumes::backups::Timetable::default().due(&world.lab.state, later);
        let [Change::Volume(change)] = &due[..] else { panic!("{due:?}") };
        let VolumeChange::StartRound(round) = &**change else { panic!("{change:?}") };
        assert_eq!(round.members.len(), members);
    }
}

#[test]
fn the_backup_from_before_a_split_counts_only_on_its_own_target() {
    let mut world = protected_shop();
    add_files(&mut world);
    back_up(&mut world, GROUP, "b07h");
    world.step(Step::Split { id: GroupId(9), volumes: vec![FILES.into()] }).unwrap();
    assert!(world.group().whole_backup().is_some());
    let target = BackupTarget { name: "near".into(), url: "/other".into(), ..BackupTarget::default() };
    world.change(VolumeChange::SetTarget(Box::new(target))).unwrap();
    deploy(&mut world.lab, up("db:1", "near"));
    assert_eq!(world.group().whole_backup(), None);
}

#[test]
fn data_that_awaits_its_restore_gets_no_backup() {
    let mut world = protected_shop();
    let due = |world: &World| {
        crate::volumes::backups::Timetable::default().due(&world.lab.state, world.group().backup.scheduled_from).len()
    };
    assert_eq!(due(&world), 1);
    edit(&mut world.lab, StackVerb::AwaitRestores, &[ROWS]);
    assert_eq!(due(&world), 0);
    let refusal = planned(&world.lab.state, ROWS, Action::Backup(Default::default()), &Default::default()).unwrap_err();
    deploy(&mut world.lab, up("db:2", ""));
    for reason in [refusal, awaited_backup(&world.lab.state, world.lab.service(DB)).unwrap().text] {
        assert!(reason.ends_with("rswarm stack restore --cancel shop"), "{reason}");
    }
}

#[test]
fn a_removed_volume_can_return_after_a_deploy_of_other_services_and_a_drain() {
    let mut world = protected_shop();
    back_up(&mut world, GROUP, "abc");
    let others = world.lab.state.stack("shop").unwrap().services.clone();
    down(&mut world);
    world.step(Step::Release { removes_data: true }).unwrap();
    world.report(A, world.plain());
    let spec = service("shop_web", "web:1", FILES).into();
    let services = vec![StackService { id: ServiceId(51), spec, auth: Default::default() }];
    deploy(&mut world.lab, StackChange { services, others, ..up("", "") });
    let node = |lab: &Lab| {
        let (stack, gone) = removed::of_volume(&lab.state, ROWS).unwrap();
        removed::node_for(&lab.state, stack, gone)
    };
    assert_eq!(node(&world.lab), Some(A));
    world.lab.avail(A, rswarm_types::spec::Availability::Drain);
    assert_eq!(node(&world.lab), None);
}

#[test]
fn a_kept_copy_outlasts_the_removal_of_its_volume() {
    let mut world = protected_shop();
    add_files(&mut world);
    down(&mut world);
    let kept = vec![KeptCopy { volumes: vec![FILES.into()], ..KeptCopy::default() }];
    world.report(A, VolumeReport { kept: kept.clone(), ..owners_report(&world, GROUP) });
    let remove = Action::Remove(Remove { named: vec![ROWS.into(), FILES.into()] });
    let notes = planned(&world.lab.state, ROWS, remove, &Default::default()).unwrap().answer.notes.concat();
    assert!(notes.contains("of shop_files stays; to delete it: rswarm volume rm --kept"), "{notes}");

    world.step(Step::Release { removes_data: true }).unwrap();
    world.report(A, VolumeReport { kept: kept.clone(), ..world.plain() });
    assert!(world.group().volumes.is_empty() && !world.group().kept[0].is_removing);
    world.change(VolumeChange::RemoveKept { id: kept[0].id }).unwrap();
    assert!(!world.lab.state.has_data_in(ROWS), "a save point would take a new volume of that name for the old one");
}

#[test]
fn a_removal_spares_the_rest_of_a_group_and_remembers_the_common_backups() {
    for (unwanted, spared) in [(ROWS, FILES), (FILES, ROWS)] {
        let mut world = protected_shop();
        add_files(&mut world);
        back_up(&mut world, GROUP, "b07h");
        let ask = |world: &mut World, action: fn(Remove) -> Action| {
            let action = action(Remove { named: vec![unwanted.into()] });
            let plan = planned(&world.lab.state, unwanted, action, &Default::default())?;
            world.change(plan.change.unwrap()).unwrap();
            Ok::<(), String>(())
        };
        assert!(ask(&mut world, Action::Separate).unwrap_err().ends_with("service shop_db uses it"));
        down(&mut world);

        ask(&mut world, Action::Separate).unwrap();
        let id = world.lab.state.group_of_volume(unwanted).unwrap().id;
        assert!(ask(&mut world, Action::Remove).unwrap_err().contains("has not confirmed"));
        confirm_members(&mut world, id);
        ask(&mut world, Action::Remove).unwrap();

        let state = &world.lab.state;
        let rest = state.group_of_volume(spared).unwrap();
        assert_eq!(rest.phase, Phase::Ready);
        assert_eq!(state.backups_to_keep(rest), ["b07h"]);
        assert_eq!(rest.whole_backup().unwrap().snapshot, "b07h");
        let (stack, gone) = removed::of_volume(state, unwanted).unwrap();
        assert_eq!([&gone.volumes[..], &gone.repositories[..]], [[unwanted], [ROWS]]);
        assert!(stack.last_backups.iter().any(|last| last.volumes.contains(&unwanted.into())));
        let from_other_node = RemovedGroup { node: Some(B), ..gone.clone() };
        let rest = rest.id;

        world.report(A, VolumeReport { mark: None, ..owners_report(&world, id) });
        confirm_members(&mut world, rest);
        let state = &world.lab.state;
        assert!(!state.has_data_in(unwanted), "a save point would take a new volume of that name for the old one");
        assert_eq!(removed::node_for(state, state.stack("shop").unwrap(), &from_other_node), Some(A));
        let rest = &state.volume_group(rest).unwrap().backup;
        assert!(
            rest.running.is_none()
                && crate::volumes::backups::Timetable::default().due(state, rest.scheduled_from).is_empty()
        );
    }
}

#[test]
fn the_existing_volume_of_a_service_that_never_started_is_saved_before_an_upgrade() {
    for exists in [true, false] {
        let mut lab = lab_with_target();
        let mut description = Box::new(lab.node(A).description.clone());
        let held = HeldVolume { name: ROWS.into(), ..HeldVolume::default() };
        description.volumes = Some(exists.then_some(held).into_iter().collect());
        let (boot_id, sandboxes) = ("boot".into(), Default::default());
        let body = Body::OpenSession { node: A, boot_id, description, address: None, raft_lost: false, sandboxes };
        lab.run(body).unwrap();
        deploy(&mut lab, StackChange { starting: Starting::None, ..up("db:1", "") });
        deploy(&mut lab, StackChange { starting: Starting::All, ..up("db:2", "far") });
        assert_eq!(waits_for_backup(&lab), exists);
    }
}

#[test]
fn a_volume_that_only_a_one_off_job_has_written_is_listed_and_managed() {
    let mut lab = lab_with_target();
    deploy(&mut lab, up("db:1", ""));
    let job = lab.create(60, service("shop_certbot", "certbot:1", "shop_keys").one_off_job("a"));
    lab.settle();
    lab.run(Body::RemoveService { id: job }).unwrap();
    lab.run_for(Duration::from_secs(30));
    deploy(&mut lab, up("db:1", "far"));
    let mut ids = 100_u128..;
    let state = adopt::existing(&lab.state, &mut || ids.next().unwrap()).state.unwrap();
    let rows = stack_list::rows(&state, state.stack("shop").unwrap());
    let row = rows.iter().find(|row| row.name == "keys").unwrap();
    assert_eq!((row.group.as_str(), row.no_backup.as_str()), ("shop_keys", ""));
}

#[test]
fn a_writable_file_that_travels_is_listed_once_without_a_backup_or_a_node() {
    let (mut lab, mut spec) = (lab_with_target(), service("shop_db", "db:1", ROWS));
    let (kind, secret) = (PayloadKind::Secret, "shop_path.settings.json");
    let file = |name: &str, target: &str, is_writable: bool| FileRef {
        target: target.into(),
        is_archive: true,
        original: Some(Original { node: A, path: format!("/srv/shop/{name}"), is_writable }),
        ..FileRef::new(kind, secret)
    };
    spec.task.container.files =
        vec![file("settings.json", "/a", true), file("settings.json", "/b", true), file("db.conf", "/c", false)];
    let payloads = vec![NewPayload {
        id: PayloadId(70),
        spec: PayloadSpec { kind, name: secret.into(), labels: [(STACK_LABEL.into(), "shop".into())].into() },
        content: Content { bytes: vec![1_u8].into(), is_template: false },
    }];
    let services = vec![StackService { id: DB, spec: spec.into(), auth: Default::default() }];
    deploy(&mut lab, StackChange { services, payloads, ..up("db:1", "far") });
    let origin = Some(ProjectOrigin { folder: "/srv/shop".into(), ..ProjectOrigin::default() });
    let rows = stack_list::rows(&lab.state, &StackRecord { name: "shop".into(), origin, ..StackRecord::default() });
    let files = rows.iter().filter(|row| row.is_travelling_file);
    let files: Vec<_> =
        files.map(|row| (row.name.as_str(), row.node.as_str(), row.no_backup.contains("next deploy"))).collect();
    assert_eq!(files, [("./settings.json", "", true)]);
}

#[test]
fn the_folder_and_unnamed_volume_of_a_stopped_service_are_saved_only_after_a_takeover() {
    let (folder, unnamed) = ("shop_folder.data", "shop_db.1.rows");
    let with_folder = |image: &str, backup: &str, starting: Starting| {
        let mut spec = service("shop_db", image, ROWS);
        let mut mount = rswarm_types::parse::parse_mount("type=bind,src=/srv/shop/data,dst=/data").unwrap();
        mount.bind.project_path = "./data".into();
        spec.task.container.mounts = vec![mount];
        let services = vec![StackService { id: DB, spec: spec.into(), auth: Default::default() }];
        StackChange { services, starting, ..up(image, backup) }
    };
    for is_taken_over in [true, false] {
        let mut lab = lab_with_target();
        let stopped_data = vec!["shop_db:/data".into(), "shop_db:/rows".into()];
        let takeover = is_taken_over.then_some(TakeoverFacts { stopped_data, ..TakeoverFacts::default() });
        // The takeover may end right after this one command.
        deploy(&mut lab, StackChange { takeover, ..with_folder("db:1", "", Starting::None) });
        if is_taken_over {
            let mut description = Box::new(lab.node(A).description.clone());
            description.volumes = Some([HeldVolume { name: unnamed.into(), ..HeldVolume::default() }].into());
            let (boot_id, sandboxes) = ("boot".into(), Default::default());
            let body = Body::OpenSession { node: A, boot_id, description, address: None, raft_lost: false, sandboxes };
            lab.run(body).unwrap();
        }
        deploy(&mut lab, with_folder("db:2", "far", Starting::All));
        assert_eq!(waits_for_backup(&lab), is_taken_over);
        assert!(lab.state.obstacles(lab.service(DB)).is_empty());
        let mut ids = 100_u128..;
        let state = adopt::existing(&lab.state, &mut || ids.next().unwrap()).state;
        for name in [folder, unnamed] {
            assert_eq!(state.as_ref().and_then(|state| state.group_of_volume(name)).is_some(), is_taken_over, "{name}");
        }
    }
}
