use std::time::Duration;

use rswarm_types::TimestampMs;
use rswarm_types::command::{Body, StackService};
use rswarm_types::spec::{Mount, STACK_LABEL};
use rswarm_types::volume::{BackupSettings, BackupTarget, StandbySettings, VolumeChange, VolumePolicy, VolumeSettings};

use super::*;
use crate::harness::{Lab, database};

/// Returns a deploy of the stack `shop`, whose service has the volume `pgdata` at /data before `edit`.
fn shop(edit: impl FnOnce(&mut ServiceSpec)) -> StackChange {
    let labels = [(STACK_LABEL.to_owned(), "shop".to_owned())].into();
    let mut spec = ServiceSpec { name: "shop_db".into(), labels, ..database(1) };
    edit(&mut spec);
    let services = vec![StackService { id: ServiceId(50), spec: Arc::new(spec), auth: Default::default() }];
    StackChange { name: "shop".into(), services, ..StackChange::default() }
}

fn run(lab: &mut Lab, change: StackChange) {
    lab.run(Body::DeployStack(Box::new(change))).unwrap();
    lab.run_for(Duration::from_secs(30));
}

fn warnings(lab: &Lab, change: &StackChange) -> String {
    let mut after = lab.state.clone();
    after.try_out(Body::DeployStack(Box::new(change.clone())), TimestampMs(0)).result.unwrap();
    Review::of(&lab.state, &after, Subject::Deploy(change, None)).warnings().concat()
}

/// Returns the reason why the leader refuses a commit; empty = it does not.
fn objection(lab: &Lab, change: &StackChange) -> String {
    check_commit(&lab.state, change).err().map(|refusal| refusal.to_string()).unwrap_or_default()
}

#[test]
fn a_commit_cannot_end_or_narrow_the_backups_from_a_stacks_target() {
    let mut lab = Lab::new(1);
    let target = BackupTarget { name: "far".into(), ..BackupTarget::default() };
    lab.run(Body::Volume(Box::new(VolumeChange::SetTarget(Box::new(target))))).unwrap();
    run(&mut lab, StackChange { backup: "far".into(), ..shop(|_| {}) });
    let with_paths = |paths: Vec<String>| {
        let mut policy = VolumePolicy { name: "pgdata".into(), ..VolumePolicy::default() };
        policy.settings.backup = Some(BackupSettings { paths, ..BackupSettings::new("far".into()) });
        StackChange { volumes: vec![policy], ..shop(|_| {}) }
    };
    assert_eq!(objection(&lab, &shop(|_| {})), "");
    assert_eq!(objection(&lab, &with_paths(Vec::new())), "");
    for (change, wanted) in [
        (StackChange { backup: "none".into(), ..shop(|_| {}) }, "ends the backups of stack shop"),
        (StackChange { without_backup: vec!["pgdata".into()], ..shop(|_| {}) }, "turns off backups for volume pgdata"),
        (with_paths(vec!["dump".into()]), "limits the backups of volume pgdata to dump"),
    ] {
        let said = objection(&lab, &change);
        assert!(said.contains(wanted), "{wanted}: {said}");
        assert!(warnings(&lab, &change).contains(wanted), "a person gets a warning: {wanted}");
    }
    run(&mut lab, with_paths(vec!["dump".into()]));
    assert!(objection(&lab, &shop(|_| {})).contains("drops the backup settings of volume pgdata"));
}

#[test]
fn a_commit_cannot_hide_data_below_a_new_mount() {
    let mut lab = Lab::new(1);
    run(&mut lab, shop(|_| {}));
    let with_uploads = |target: &str| {
        let mount = Mount { source: "uploads".into(), target: target.into(), ..Mount::default() };
        shop(|spec| spec.task.container.mounts.push(mount))
    };
    assert_eq!(objection(&lab, &with_uploads("/uploads")), "");
    let said = objection(&lab, &with_uploads("/data/uploads"));
    assert!(said.contains("the new mount at /data/uploads hides any files"), "{said}");
}

#[test]
fn the_refusal_for_an_anonymous_volume_advises_a_consent_that_lasts() {
    let release = |image: &str| {
        shop(|spec| {
            spec.task.container.image = image.into();
            spec.task.container.mounts = vec![Mount { target: "/tmp".into(), ..Mount::default() }];
        })
    };
    let mut lab = Lab::new(1);
    run(&mut lab, release("web:1"));
    let said = objection(&lab, &release("web:2"));
    assert!(said.contains("rswarm stack sync --accept-data db:/tmp shop"), "{said}");
    run(&mut lab, StackChange { accept_data: vec!["db:/tmp".into()], ..release("web:2") });
    assert_eq!(objection(&lab, &release("web:3")), "");
}

#[test]
fn a_deploy_warns_when_it_turns_off_the_standbys_of_its_own_volume() {
    let mut lab = Lab::new(1);
    let settings = VolumeSettings { standby: Some(StandbySettings::new(1)), ..VolumeSettings::default() };
    let policy = VolumePolicy { name: "shop_data".into(), stack: "shop".into(), settings };
    lab.run(Body::Volume(Box::new(VolumeChange::SetPolicy(Box::new(policy.clone()))))).unwrap();
    let told = |name: &str, volumes: Vec<VolumePolicy>| {
        warnings(&lab, &StackChange { name: name.into(), volumes, ..StackChange::default() })
    };
    assert!(told("shop", Vec::new()).contains("turns off standby copies for volume shop_data"));
    assert_eq!(told("shop", vec![policy]), "");
    assert_eq!(told("blog", Vec::new()), "");

    let mut spec = database(1);
    spec.task.container.mounts[0].source = "shop_data".into();
    lab.create(50, spec);
    lab.settle();
    let without_mount = StackChange { name: "shop".into(), ..StackChange::default() };
    assert_eq!(warnings(&lab, &without_mount), "", "a rollback would find its volume unprotected");
}
