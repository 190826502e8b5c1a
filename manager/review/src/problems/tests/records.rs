//! The records that deploys leave in the state, and on which the rules rely.

use rswarm_store::State;
use rswarm_types::task::Slot;

use super::*;

#[test]
fn an_unnamed_volume_gets_its_name_without_a_restart_and_survives_a_snapshot() {
    let spec = service("db", "", PATH);
    let mut lab = running(spec.clone());
    force(&mut lab, deploy(&[spec], &[]));
    assert_eq!(lab.tasks(DB).len(), 1);
    assert_eq!(lab.tasks(DB)[0].spec.volume_names(DB, Slot::Number(1)), ["shop_db.1.var.lib.postgresql.data"]);
    let records =
        lab.state.records().map(|record| rswarm_api::Wire::from_pb(rswarm_api::Wire::to_pb(&record)).unwrap());
    assert_eq!(State::from_records(records).unwrap().digest(), lab.state.digest());
}

#[test]
fn only_a_new_stack_gets_the_default_target() {
    use rswarm_types::volume::{BackupTarget, VolumeChange};
    let spec = service("db", "rows", PATH);
    for (mut lab, wanted) in [(Lab::new(1), "second"), (running(spec.clone()), "")] {
        for name in ["first", "second"] {
            let target = BackupTarget { name: name.into(), is_default: true, ..BackupTarget::default() };
            lab.run(Body::Volume(Box::new(VolumeChange::SetTarget(Box::new(target))))).unwrap();
        }
        lab.run(deploy(std::slice::from_ref(&spec), &[])).unwrap();
        assert_eq!(lab.state.stack("shop").unwrap().backup, wanted);
    }
}

#[test]
fn a_save_point_finds_its_deploy_although_the_same_command_protects_a_folder() {
    use rswarm_types::volume::{BackupTarget, VolumeChange};
    let mut spec = service("db", "/shop/rows", PATH);
    spec.task.container.mounts[0].bind.project_path = "./rows".into();
    let mut lab = running(spec.clone());
    let target = BackupTarget { name: "far".into(), ..BackupTarget::default() };
    lab.run(Body::Volume(Box::new(VolumeChange::SetTarget(Box::new(target))))).unwrap();
    spec.task.container.image = "other:2".into();
    let Body::DeployStack(change) = deploy(&[spec], &[]) else { unreachable!() };
    lab.run(Body::DeployStack(Box::new(StackChange { backup: "far".into(), ..*change }))).unwrap();
    assert_eq!(lab.state.stack("shop").unwrap().open_save_point().unwrap().deploy, 1);
}

#[test]
fn a_project_with_a_target_can_return_to_the_deploy_before_down() {
    use rswarm_types::PayloadId;
    use rswarm_types::command::NewPayload;
    use rswarm_types::history::StackRollback;
    use rswarm_types::payload::{Content, PayloadKind, PayloadSpec};
    use rswarm_types::spec::FileRef;
    use rswarm_types::stack::{StackEdit, StackVerb};
    use rswarm_types::volume::{BackupTarget, VolumeChange};

    let up = |lab: &mut Lab, image: &str| {
        let mut web = service("web", "", "");
        web.task.container.mounts.clear();
        web.task.container.image = image.into();
        web.task.container.files = vec![FileRef::new(PayloadKind::Secret, "key")];
        let spec = PayloadSpec { kind: PayloadKind::Secret, name: "key".into(), labels: web.labels.clone() };
        let Body::DeployStack(mut change) = deploy(&[service("db", "rows", PATH), web], &[]) else { unreachable!() };
        let id = u128::from(lab.state.index()) * 100;
        change.services.iter_mut().for_each(|new| new.id.0 += id);
        change.payloads = vec![NewPayload { id: PayloadId(id), spec, content: Content::default() }];
        change.backup = "far".into();
        lab.run(Body::DeployStack(change)).unwrap();
        let saved = lab.state.stack("shop").unwrap().open_save_point().map(|point| point.deploy);
        lab.run_for(Duration::from_secs(30));
        (saved, lab.state.deploys_of("shop").len())
    };
    let down = |lab: &mut Lab| force(lab, Body::RemoveStack { name: "shop".into() });
    let mut lab = Lab::new(1);
    let target = BackupTarget { name: "far".into(), ..BackupTarget::default() };
    lab.run(Body::Volume(Box::new(VolumeChange::SetTarget(Box::new(target))))).unwrap();
    up(&mut lab, "web:1");
    for (image, expected) in [("web:1", (None, 1)), ("web:2", (Some(1), 2)), ("web:2", (Some(1), 2))] {
        down(&mut lab);
        assert_eq!(up(&mut lab, image), expected);
    }
    force(&mut lab, Body::RollBackStack(StackRollback { name: "shop".into(), to: 1, ..StackRollback::default() }));
    assert_eq!(lab.state.service_named("shop_web").unwrap().spec.task.container.image, "web:1");

    down(&mut lab);
    lab.run(Body::EditStack(StackEdit { stack: "shop".into(), verb: StackVerb::Forget, ..StackEdit::default() }))
        .unwrap();
    assert!(lab.state.deploys_of("shop").is_empty());
}

#[test]
fn a_rollback_to_an_image_without_a_registry_survives_down_and_up() {
    use crate::harness::{hold, image};
    let [old, new] = ["a", "b"].map(|digit| format!("sha256:{}", digit.repeat(64)));
    let up = |digest: &str| {
        let mut spec = service("db", "rows", PATH);
        spec.labels.insert(rswarm_types::spec::IMAGE_LABEL.into(), "app:1".into());
        spec.task.container.image = format!("app:1@{digest}");
        deploy(&[spec], &[])
    };
    let mut lab = Lab::new(1);
    hold(&mut lab, 2, image("app:1", &old, 10));
    force(&mut lab, up(&old));
    force(&mut lab, up(&new));
    lab.rollback(DB);
    let held = [rswarm_api::pb::OwnImage { digests: vec![old.clone()], ..Default::default() }];
    for body in [Body::RemoveStack { name: "shop".into() }, up(&old)] {
        force(&mut lab, body);
        assert_eq!(lab.state.tags_of_stack("shop")[0].digest, old);
        assert_eq!(rswarm_reconcile::images::needed(&lab.state, &held), [0]);
    }
}

#[test]
fn a_volume_belongs_to_the_stacks_that_write_it() {
    let lab = running(service("db", "rows", PATH));
    assert_eq!(["shop", "staging"].map(|stack| lab.state.belongs_elsewhere("rows", stack)), [false, true]);
}

#[test]
fn only_a_rollback_with_a_restore_bans_the_rejected_version() {
    use rswarm_types::stack::{StackEdit, StackVerb};
    let is_banned = |lab: &Lab| {
        rswarm_reconcile::orchestrate::gate::rolls_back_with_data(&lab.state, lab.state.service(DB).unwrap())
    };
    let mut lab = running(service("db", "rows", PATH));
    lab.update(DB, |spec| spec.task.container.image = "other:2".into());
    lab.run_for(Duration::from_secs(30));
    lab.rollback(DB);
    assert!(!is_banned(&lab));
    let (verb, names) = (StackVerb::AwaitRestores, vec!["rows".to_owned()]);
    lab.run(Body::EditStack(StackEdit { stack: "shop".into(), verb, names, ..StackEdit::default() })).unwrap();
    assert!(is_banned(&lab));
}

#[test]
fn a_project_without_services_and_data_remembers_its_target() {
    use rswarm_types::volume::{BackupTarget, VolumeChange};
    let (mut lab, mut spec) = (Lab::new(1), service("db", "rows", PATH));
    spec.task.container.mounts.clear();
    let target = BackupTarget { name: "far".into(), ..BackupTarget::default() };
    lab.run(Body::Volume(Box::new(VolumeChange::SetTarget(Box::new(target))))).unwrap();
    let Body::DeployStack(change) = deploy(&[spec], &[]) else { unreachable!() };
    force(&mut lab, Body::DeployStack(Box::new(StackChange { backup: "far".into(), ..*change })));
    force(&mut lab, Body::RemoveStack { name: "shop".into() });
    assert_eq!(lab.state.stack("shop").unwrap().backup, "far");
}
