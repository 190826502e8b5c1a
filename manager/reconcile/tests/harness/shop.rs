//! A Compose project with a managed volume and a backup target.

use rswarm_reconcile::volumes::steps::Memory;
use rswarm_types::GroupId;
use rswarm_types::ServiceId;
use rswarm_types::command::Body;
use rswarm_types::command::{StackChange, StackService};
use rswarm_types::spec::{COMPOSE_LABEL, Mount, MountKind, STACK_LABEL, ServiceSpec};
use rswarm_types::stack::{StackEdit, StackVerb};
use rswarm_types::volume::{BackupResult, BackupTarget, BackupWork};
use rswarm_types::volume::{CopyId, Mark, VolumeReport};
use rswarm_types::volume::{MarkRole, Step, VolumeChange, VolumeGroup};
use std::time::Duration;

use super::world::{A, GROUP, World};
use super::{Lab, replicated};

pub const DB: ServiceId = ServiceId(50);
pub const ROWS: &str = "shop_rows";

pub const FILES: &str = "shop_files";

/// Returns a service of the project `shop` that writes a volume on `A`.
pub fn service(name: &str, image: &str, volume: &str) -> ServiceSpec {
    let mut spec = replicated(name, 1);
    spec.labels.extend([(STACK_LABEL.into(), "shop".into()), (COMPOSE_LABEL.into(), A.to_string())]);
    spec.task.placement.constraints.push(format!("node.id=={A}"));
    spec.task.container.image = image.into();
    let mut mount =
        Mount { kind: MountKind::Volume, source: volume.into(), target: "/data".into(), ..Mount::default() };
    mount.volume.labels.insert(STACK_LABEL.into(), "shop".into());
    spec.task.container.mounts.push(mount);
    spec
}

pub fn up(image: &str, backup: &str) -> StackChange {
    let spec = service("shop_db", image, ROWS).into();
    let services = vec![StackService { id: DB, spec, auth: Default::default() }];
    StackChange { name: "shop".into(), services, backup: backup.into(), ..StackChange::default() }
}

pub fn deploy(lab: &mut Lab, change: StackChange) {
    lab.run(Body::DeployStack(Box::new(change))).unwrap();
}

pub fn lab_with_target() -> Lab {
    let mut lab = Lab::new(2);
    let target = BackupTarget { name: "far".into(), url: "/backups".into(), ..BackupTarget::default() };
    lab.run(Body::Volume(Box::new(VolumeChange::SetTarget(Box::new(target))))).unwrap();
    lab
}

/// Returns a cluster in which `db:1` has written a managed volume, and its stack has a target.
pub fn protected_shop() -> World {
    let mut lab = lab_with_target();
    deploy(&mut lab, up("db:1", ""));
    lab.settle();
    let mut world = World { lab, memory: Memory::default() };
    world.change(VolumeChange::Adopt { id: GROUP, volumes: vec![ROWS.into()], owner: Some(A) }).unwrap();
    world.report(A, world.marked(1));
    deploy(&mut world.lab, up("db:1", "far"));
    world
}

pub fn edit(lab: &mut Lab, verb: StackVerb, names: &[&str]) {
    let names = names.iter().map(|name| (*name).to_owned()).collect();
    lab.run(Body::EditStack(StackEdit { stack: "shop".into(), verb, names, ..StackEdit::default() })).unwrap();
}

pub fn owners_report(world: &World, id: GroupId) -> VolumeReport {
    let group = world.lab.state.volume_group(id).unwrap();
    let sent = CopyId { owned_since: group.owned_since, number: 1 };
    let mark = Some(Mark { role: MarkRole::Owner, sent, ..Mark::default() });
    VolumeReport { group: id, seen: group.entry, mark, ..VolumeReport::default() }
}

/// Lets `A` report its mark for a group's present volumes.
pub fn confirm_members(world: &mut World, id: GroupId) {
    world.report(A, owners_report(world, id));
}

/// Lets `A` back a group up.
pub fn back_up(world: &mut World, id: GroupId, snapshot: &str) {
    end_backup(world, id, BackupResult { snapshot: snapshot.into(), has_repository: true, ..BackupResult::default() });
}

/// Lets `A` end a group's backup, which starts now unless it runs.
pub fn end_backup(world: &mut World, id: GroupId, result: BackupResult) {
    let group = |world: &World| VolumeGroup::clone(world.lab.state.volume_group(id).unwrap());
    confirm_members(world, id);
    if group(world).backup.running.is_none() {
        let step = Step::StartBackup { node: A, maintains: false };
        world.change(VolumeChange::Step { group: id, after: group(world).entry, step }).unwrap();
    }
    let backup = Some((group(world).backup.running.unwrap().entry, BackupWork::Ended(result)));
    world.report(A, VolumeReport { backup, ..owners_report(world, id) });
}

/// Gives the database a second volume, in the same group.
pub fn add_files(world: &mut World) {
    let mut change = up("db:1", "");
    let mounts = &mut std::sync::Arc::make_mut(&mut change.services[0].spec).task.container.mounts;
    mounts.push(Mount { source: FILES.into(), target: "/files".into(), ..mounts[0].clone() });
    world.step(Step::Extend { volumes: vec![FILES.into()] }).unwrap();
    confirm_members(world, GROUP);
    deploy(&mut world.lab, change);
    world.lab.run_for(Duration::from_secs(60));
}

pub fn down(world: &mut World) {
    world.lab.run(Body::RemoveStack { name: "shop".into() }).unwrap();
    world.lab.run_for(Duration::from_secs(30));
}
