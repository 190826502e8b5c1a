use rswarm_api::Wire;
use rswarm_api::pb::change_volume_request as asked;
use rswarm_types::command::{StackChange, StackService};
use rswarm_types::spec::STACK_LABEL;
use rswarm_types::volume::{
    BackupSettings, BackupTarget, DrainPolicy, FailoverSettings, RestoreSource, StandbySettings, VolumeReport,
    VolumeSettings,
};
use rswarm_types::{KeptId, ServiceId};

use super::*;
use crate::harness::with_database;
use crate::harness::{Lab, database};
use crate::volumes::views::tests::seen;

pub(crate) fn planned(state: &State, name: &str, action: Action, seen: &Seen) -> Result<Plan, String> {
    let request = pb::ChangeVolumeRequest { name: name.into(), is_dry_run: false, action: Some(action) };
    let wish = Wish { request: &request, seen, call: Call::default(), new_group: GroupId(9) };
    plan(state, wish).map_err(|refusal| refusal.to_string())
}

/// Returns what a request knows after it has found a whole backup of these volumes.
fn with_backup(volumes: &[&str]) -> Seen {
    let volumes: Vec<String> = volumes.iter().map(ToString::to_string).collect();
    Seen { backup: Some(pb::StoredBackup { paths: volumes.clone(), volumes, ..Default::default() }), ..Seen::default() }
}

fn move_to(node: NodeId) -> Action {
    Action::BeginMove(asked::Move { node: node.to_string(), limit: 0 })
}

#[test]
fn the_first_move_records_where_the_data_is_unless_it_has_nothing_to_do() {
    let (lab, home, other) = with_database();
    let plan = planned(&lab.state, "pgdata", move_to(other), &Seen::default()).unwrap();
    let adoption = VolumeChange::Adopt { id: GroupId(9), volumes: vec!["pgdata".into()], owner: Some(home) };
    assert_eq!(plan.adoption, Some(adoption));
    assert!(matches!(plan.change, Some(VolumeChange::Step { step: Step::Begin { to, .. }, .. }) if to == other));
    let plan = planned(&lab.state, "pgdata", move_to(home), &Seen::default()).unwrap();
    assert!(plan.adoption.is_none() && plan.change.is_none() && plan.answer.is_unchanged);
}

#[test]
fn a_move_is_refused_with_the_reason() {
    let (mut lab, home, other) = with_database();
    let refused = |state: &State, name: &str, seen: &Seen| planned(state, name, move_to(other), seen).unwrap_err();
    let text = refused(&lab.state, "pgdata", &seen(&[(home, "pgdata", 1, &["psql"])]));
    assert!(text.contains("a standalone container uses volume pgdata") && text.ends_with("psql"), "{text}");
    let silent = Seen { silent: [(home, "it does not answer".to_owned())].into(), ..Seen::default() };
    assert!(refused(&lab.state, "pgdata", &silent).contains("which containers use it"));
    assert!(refused(&lab.state, "pgdatta", &Seen::default()).contains("did you mean \"pgdata\""));
    let backup = planned(&lab.state, "pgdatta", Action::Backup(asked::Plain {}), &Seen::default());
    assert!(backup.unwrap_err().contains("did you mean \"pgdata\""));
    let twice = seen(&[(home, "old", 1, &[]), (other, "old", 1, &[])]);
    assert!(refused(&lab.state, "old", &twice).contains("all have a volume old"));
    lab.lose(home);
    assert!(refused(&lab.state, "pgdata", &Seen::default()).contains("is not ready"));
}

#[test]
fn a_folder_is_not_taken_for_the_latest_data_while_a_node_is_silent() {
    let (lab, home, other) = with_database();
    let mut seen = seen(&[(home, "old", 1, &[])]);
    assert!(planned(&lab.state, "old", move_to(home), &seen).is_ok());
    seen.silent.insert(other, "it is down".into());
    assert!(planned(&lab.state, "old", move_to(home), &seen).unwrap_err().contains("may have newer data"));
    assert!(planned(&lab.state, "pgdata", move_to(home), &seen).is_ok());
}

#[test]
fn an_update_says_which_settings_another_volume_of_the_group_decides() {
    let (mut lab, home, _) = with_database();
    let volumes = vec!["logs".into(), "pgdata".into()];
    lab.run(Body::Volume(Box::new(VolumeChange::Adopt { id: GroupId(1), volumes, owner: Some(home) }))).unwrap();
    let drain = |drain| VolumeSettings { drain: Some(drain), ..VolumeSettings::default() };
    let policy = VolumePolicy { name: "logs".into(), stack: String::new(), settings: drain(DrainPolicy::Wait) };
    lab.run(Body::Volume(Box::new(VolumeChange::SetPolicy(Box::new(policy))))).unwrap();
    let is_warned = |wanted| {
        let update = Action::Update(asked::Update { before: None, after: Some(drain(wanted).to_pb()) });
        let notes = planned(&lab.state, "pgdata", update, &Seen::default()).unwrap().answer.notes;
        notes.iter().any(|note| note.ends_with("these settings: drain=wait"))
    };
    assert!(is_warned(DrainPolicy::Move) && !is_warned(DrainPolicy::Wait));
}

#[test]
fn settings_that_the_cluster_cannot_honour_are_refused_together() {
    let (lab, ..) = with_database();
    let settings = VolumeSettings {
        backup: Some(BackupSettings::new("offsite".into())),
        standby: Some(StandbySettings::new(1)),
        failover: Some(FailoverSettings::DEFAULT),
        ..VolumeSettings::default()
    };
    let update = Action::Update(asked::Update { before: None, after: Some(settings.to_pb()) });
    let text = planned(&lab.state, "pgdata", update, &Seen::default()).unwrap_err();
    assert!(text.contains("has no backup target") && text.contains("needs 3 managers"), "{text}");
}

#[test]
fn a_failover_from_a_host_that_is_off_does_not_move_the_volume_from_one_that_is_up() {
    let (mut lab, home, other) = with_database();
    let adoption = VolumeChange::Adopt { id: GroupId(1), volumes: vec!["pgdata".into()], owner: Some(home) };
    lab.run(Body::Volume(Box::new(adoption))).unwrap();
    let failover = Action::Failover(asked::Failover { node: other.to_string(), is_owner_off: true });
    let text = planned(&lab.state, "pgdata", failover, &Seen::default()).unwrap_err();
    assert!(text.contains("which is up"), "{text}");
}

#[test]
fn a_volume_that_a_service_uses_is_not_removed() {
    let (mut lab, home, _) = with_database();
    let adoption = VolumeChange::Adopt { id: GroupId(1), volumes: vec!["pgdata".into()], owner: Some(home) };
    lab.run(Body::Volume(Box::new(adoption))).unwrap();
    let remove = Action::Remove(asked::Remove { named: vec!["pgdata".into()] });
    assert!(planned(&lab.state, "pgdata", remove, &Seen::default()).unwrap_err().ends_with("uses it"));
}

#[test]
fn a_backup_of_some_paths_does_not_replace_a_volume_that_has_data() {
    let restore = |path: &str, has_data: bool, new_name: &str| {
        let (mut lab, home, _) = with_database();
        let target = BackupTarget { name: "far".into(), url: "/backups".into(), ..BackupTarget::default() };
        let backup = Some(BackupSettings::new("far".into()));
        let settings = VolumeSettings { backup, ..VolumeSettings::default() };
        for change in [
            VolumeChange::SetTarget(Box::new(target)),
            VolumeChange::Adopt { id: GroupId(1), volumes: vec!["pgdata".into()], owner: has_data.then_some(home) },
            VolumeChange::SetPolicy(Box::new(VolumePolicy { name: "pgdata".into(), stack: String::new(), settings })),
        ] {
            lab.run(Body::Volume(Box::new(change))).unwrap();
        }
        let wanted = asked::Restore { new_name: new_name.into(), node: home.to_string(), ..Default::default() };
        let backup =
            pb::StoredBackup { volumes: vec!["pgdata".into()], paths: vec![path.into()], ..Default::default() };
        planned(&lab.state, "pgdata", Action::Restore(wanted), &Seen { backup: Some(backup), ..Seen::default() }).err()
    };
    assert!(restore("pgdata/dump", true, "").unwrap().contains("only dump is backed up"));
    assert_eq!(
        [restore("pgdata", true, ""), restore("pgdata/dump", false, ""), restore("pgdata/dump", true, "new")],
        [None, None, None]
    );
}

#[test]
fn a_kept_copy_is_not_removed_while_it_is_restored_under_a_new_name() {
    let (mut lab, home, _) = with_database();
    let kept = KeptCopy { id: KeptId(5), volumes: vec!["pgdata".into()], ..KeptCopy::default() };
    let (id, epoch) = (kept.id.to_string(), lab.node(home).session_epoch);
    let reports = vec![VolumeReport { group: GroupId(1), kept: vec![kept], ..VolumeReport::default() }];
    for change in [
        VolumeChange::Adopt { id: GroupId(1), volumes: vec!["pgdata".into()], owner: Some(home) },
        VolumeChange::Report { node: home, epoch, reports },
    ] {
        lab.run(Body::Volume(Box::new(change))).unwrap();
    }
    let remove = |state: &State| planned(state, &id, Action::RemoveKept(asked::Plain {}), &Seen::default());
    remove(&lab.state).unwrap();
    let wanted = asked::Restore { new_name: "old".into(), kept: id.clone(), ..Default::default() };
    let restore = planned(&lab.state, "pgdata", Action::Restore(wanted), &Seen::default()).unwrap();
    for change in [restore.adoption, restore.change] {
        lab.run(Body::Volume(Box::new(change.unwrap()))).unwrap();
    }
    assert!(remove(&lab.state).unwrap_err().ends_with("is being restored"));
}

#[test]
fn a_restore_follows_what_the_backup_contains() {
    let (mut lab, home, _) = with_database();
    let target = BackupTarget { name: "far".into(), url: "/backups".into(), ..BackupTarget::default() };
    let adoption =
        VolumeChange::Adopt { id: GroupId(1), volumes: vec!["logs".into(), "pgdata".into()], owner: Some(home) };
    for change in [VolumeChange::SetTarget(Box::new(target)), adoption] {
        lab.run(Body::Volume(Box::new(change))).unwrap();
    }
    let restore = |path: &str| {
        let backup =
            pb::StoredBackup { volumes: vec!["pgdata".into()], paths: vec![path.into()], ..Default::default() };
        let wanted = asked::Restore { target: "far".into(), ..Default::default() };
        planned(&lab.state, "pgdata", Action::Restore(wanted), &Seen { backup: Some(backup), ..Seen::default() })
    };
    assert!(restore("pgdata/dump").unwrap_err().contains("only dump is backed up"));
    assert!(restore("pgdata").unwrap().answer.notes.contains(&"that data lacks logs, which will not change".into()));
}

#[test]
fn a_dry_run_says_which_volumes_the_restore_of_a_stack_leaves_out() {
    let mut lab = Lab::new(1);
    for (id, stack) in [(50, "blog"), (51, "shop")] {
        let mut spec = database(1);
        (spec.name, spec.task.container.mounts[0].source) = (format!("{stack}_db"), format!("{stack}_data"));
        spec.labels.insert(STACK_LABEL.into(), stack.into());
        let services = vec![StackService { id: ServiceId(id), spec: spec.into(), auth: Default::default() }];
        let change = StackChange { name: stack.into(), services, ..Default::default() };
        lab.run(Body::DeployStack(Box::new(change))).unwrap();
    }
    lab.settle();
    let target = BackupTarget { name: "far".into(), url: "/backups".into(), ..BackupTarget::default() };
    let volumes = vec!["blog_data".into(), "shop_data".into()];
    let adoption = VolumeChange::Adopt { id: GroupId(1), volumes, owner: Some(NodeId(2)) };
    for change in [VolumeChange::SetTarget(Box::new(target)), adoption] {
        lab.run(Body::Volume(Box::new(change))).unwrap();
    }
    let action = Some(Action::Restore(asked::Restore { target: "far".into(), ..Default::default() }));
    let request = pb::ChangeVolumeRequest { name: "shop_data".into(), is_dry_run: true, action };
    let seen = with_backup(&["blog_data", "shop_data"]);
    let wish = Wish { request: &request, seen: &seen, call: Call::default(), new_group: GroupId(9) };
    let mut notes = plan(&lab.state, wish).unwrap().answer.notes;
    notes.retain(|note| note.contains("stack restore"));
    assert_eq!(notes, ["but \"stack restore shop\" leaves blog_data as it is: it is not that stack's data"]);

    // Once the stack has a target, the restore of its volume leaves them out too.
    let spec = Arc::clone(&lab.service(ServiceId(51)).spec);
    let services = vec![StackService { id: ServiceId(51), spec, auth: Default::default() }];
    let change = StackChange { name: "shop".into(), services, backup: "far".into(), ..Default::default() };
    lab.run(Body::DeployStack(Box::new(change))).unwrap();
    let notes = plan(&lab.state, wish).unwrap().answer.notes.concat();
    assert!(notes.contains("volume blog_data stays as it is") && !notes.contains("together"), "{notes}");
}

#[test]
fn a_restore_is_refused_while_another_node_than_the_lost_owner_has_the_newest_data() {
    use rswarm_types::command::Record;
    use rswarm_types::volume::{Mark, MarkAnswer, MarkRole};
    let (mut lab, home, other) = with_database();
    let target = BackupTarget { name: "far".into(), ..BackupTarget::default() };
    let adoption = VolumeChange::Adopt { id: GroupId(1), volumes: vec!["pgdata".into()], owner: Some(home) };
    for change in [VolumeChange::SetTarget(Box::new(target)), adoption] {
        lab.run(Body::Volume(Box::new(change))).unwrap();
    }
    lab.lose(home);
    let records = lab.state.records().map(|mut record| {
        if let Record::VolumeGroup(group) = &mut record {
            let mark = Some(Mark { role: MarkRole::Owner, sent: group.sent, ..Mark::default() });
            let answers = vec![MarkAnswer { node: other, mark }];
            group.phase = rswarm_types::volume::Phase::Unconfirmed { reason: String::new(), answers };
        }
        record
    });
    let state = State::from_records(records).unwrap();
    let wanted = asked::Restore { target: "far".into(), ..Default::default() };
    let seen = with_backup(&["pgdata"]);
    let text = planned(&state, "pgdata", Action::Restore(wanted), &seen).unwrap_err();
    assert!(text.contains("--confirm"), "{text}");
}

/// Returns the node on which a backup from the target "far" is restored, and the node that delivers its data.
fn restoring_nodes(lab: &Lab, name: &str, wanted: asked::Restore) -> Result<(NodeId, Option<NodeId>), String> {
    let seen = with_backup(&[name]);
    let wanted = asked::Restore { target: "far".into(), ..wanted };
    match planned(&lab.state, name, Action::Restore(wanted), &seen)?.change {
        Some(VolumeChange::Step {
            step: Step::BeginRestore { to, source: RestoreSource::Snapshot(source) }, ..
        }) => Ok((to, source.reader)),
        other => panic!("{other:?}"),
    }
}

#[test]
fn a_plain_volume_goes_to_the_node_with_its_backups_unless_the_caller_or_its_tasks_keep_it() {
    let (mut lab, home, other) = with_database();
    let target =
        BackupTarget { name: "far".into(), url: "/backups".into(), node: Some(other), ..BackupTarget::default() };
    let adoption = VolumeChange::Adopt { id: GroupId(1), volumes: vec!["pgdata".into()], owner: Some(home) };
    for change in [VolumeChange::SetTarget(Box::new(target)), adoption] {
        lab.run(Body::Volume(Box::new(change))).unwrap();
    }
    let on = |node: NodeId| asked::Restore { node: node.to_string(), ..Default::default() };
    let (plain, keeping) = (asked::Restore::default(), asked::Restore { keeps_node: true, ..Default::default() });
    assert_eq!(restoring_nodes(&lab, "pgdata", plain.clone()), Ok((other, None)));
    for wanted in [on(home), keeping] {
        assert_eq!(restoring_nodes(&lab, "pgdata", wanted), Ok((home, Some(other))));
    }
    lab.avail(other, rswarm_types::spec::Availability::Pause);
    assert_eq!(restoring_nodes(&lab, "pgdata", plain.clone()), Ok((home, Some(other))));
    assert!(restoring_nodes(&lab, "pgdata", on(other)).is_err());

    lab.lose(home);
    lab.run(Body::RemoveNode { node: home, force: true }).unwrap();
    let new = lab.join(9);
    assert_eq!(restoring_nodes(&lab, "pgdata", plain), Ok((new, Some(other))), "its node is gone");
}

#[test]
fn a_restore_of_missing_data_leaves_a_volume_that_a_node_has() {
    for has_data in [true, false] {
        let (mut lab, home, _) = with_database();
        let target = BackupTarget { name: "far".into(), url: "/backups".into(), ..BackupTarget::default() };
        let owner = has_data.then_some(home);
        let adoption = VolumeChange::Adopt { id: GroupId(1), volumes: vec!["pgdata".into()], owner };
        for change in [VolumeChange::SetTarget(Box::new(target)), adoption] {
            lab.run(Body::Volume(Box::new(change))).unwrap();
        }
        let node = home.to_string();
        let wanted = asked::Restore { target: "far".into(), node, only_if_missing: true, ..Default::default() };
        let plan = planned(&lab.state, "pgdata", Action::Restore(wanted), &with_backup(&["pgdata"])).unwrap();
        assert_eq!((plan.change.is_none(), plan.answer.is_unchanged), (has_data, has_data));
    }
}

/// Returns a project whose home, node 2, has the folder `./data` in place. The backups are in a folder on node 3.
fn with_project(host_paths: &[&str]) -> Lab {
    use rswarm_types::parse::parse_mount;
    use rswarm_types::spec::{COMPOSE_LABEL, FOREVER};
    use rswarm_types::stack::StackEdit;
    let (mut lab, mut spec, home) = (Lab::new(2), crate::harness::replicated("shop_web", 1), NodeId(2));
    spec.labels.extend([(STACK_LABEL.into(), "shop".into()), (COMPOSE_LABEL.into(), home.to_string())]);
    spec.task.placement.constraints.push(format!("node.id=={home}"));
    spec.task.placement.volume_wait = Some(FOREVER);
    let mut folder = parse_mount("type=bind,src=/srv/shop/data,dst=/data").unwrap();
    folder.bind.project_path = "./data".into();
    spec.task.container.mounts.push(folder);
    for path in host_paths {
        spec.task.container.mounts.push(parse_mount(&format!("type=bind,src={path},dst={path}")).unwrap());
    }
    let services = vec![StackService { id: ServiceId(50), spec: spec.into(), auth: Default::default() }];
    lab.run(Body::DeployStack(Box::new(StackChange { name: "shop".into(), services, ..Default::default() }))).unwrap();
    lab.settle();
    lab.run(Body::EditStack(StackEdit { stack: "shop".into(), ..Default::default() })).unwrap();
    let target =
        BackupTarget { name: "far".into(), url: "/backups".into(), node: Some(NodeId(3)), ..BackupTarget::default() };
    let adoption = VolumeChange::Adopt { id: GroupId(1), volumes: vec!["shop_folder.data".into()], owner: Some(home) };
    for change in [VolumeChange::SetTarget(Box::new(target)), adoption] {
        lab.run(Body::Volume(Box::new(change))).unwrap();
    }
    lab
}

fn restore_on_target(lab: &Lab) -> Result<Plan, String> {
    let wanted = asked::Restore { target: "far".into(), node: NodeId(3).to_string(), ..Default::default() };
    planned(&lab.state, "shop_folder.data", Action::Restore(wanted), &with_backup(&["shop_folder.data"]))
}

#[test]
fn a_restore_on_another_node_says_that_folders_become_volumes() {
    let notes = restore_on_target(&with_project(&[])).unwrap().answer.notes;
    assert!(notes.iter().any(|note| note.contains("/srv/shop/data becomes volume shop_folder.data")), "{notes:?}");
}

#[test]
fn a_projects_folder_is_restored_on_its_home_unless_that_node_is_lost() {
    let (name, home, holder) = ("shop_folder.data", NodeId(2), NodeId(3));
    let mut lab = with_project(&["/srv/media"]);
    assert_eq!(restoring_nodes(&lab, name, asked::Restore::default()), Ok((home, Some(holder))));
    lab.lose(home);
    lab.run(Body::RemoveNode { node: home, force: true }).unwrap();
    assert_eq!(restoring_nodes(&lab, name, asked::Restore::default()), Ok((holder, None)));
}
