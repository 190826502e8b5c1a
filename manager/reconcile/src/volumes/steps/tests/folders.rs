//! Tests of the steps that turn a folder in place into a real volume.

use rswarm_types::ServiceId;
use rswarm_types::command::{StackChange, StackService};
use rswarm_types::parse::parse_mount;
use rswarm_types::spec::{COMPOSE_LABEL, STACK_LABEL};
use rswarm_types::stack::StackEdit;
use rswarm_types::task::TaskStatus;
use rswarm_types::task_state::TaskState;
use rswarm_types::volume::{BackupTarget, FolderInPlace, RestoreSource};

use super::*;
use crate::harness::replicated;
use crate::volumes::backups;

const DATA: &str = "shop_folder.data";

impl World {
    /// Returns a cluster in which `A` has the folder `./data` in place.
    fn with_folder() -> Self {
        let mut mount = parse_mount("type=bind,src=/srv/shop/data,dst=/data").unwrap();
        mount.bind.project_path = "./data".into();
        let mut spec = replicated("shop_web", 1);
        spec.labels.extend([(STACK_LABEL.into(), "shop".into()), (COMPOSE_LABEL.into(), A.to_string())]);
        spec.task.placement.constraints.push(format!("node.id=={A}"));
        spec.task.container.mounts.push(mount);
        let services = vec![StackService { id: ServiceId(50), spec: spec.into(), auth: Default::default() }];

        let mut lab = Lab::new(2);
        lab.run(Body::DeployStack(Box::new(StackChange { name: "shop".into(), services, ..Default::default() })))
            .unwrap();
        lab.settle();
        lab.run(Body::EditStack(StackEdit { order: Default::default(), stack: "shop".into(), ..Default::default() }))
            .unwrap();
        let mut world = Self { lab, memory: Memory::default() };
        world.change(VolumeChange::Adopt { id: GROUP, volumes: vec![DATA.into()], owner: Some(A) }).unwrap();
        world.report(A, world.marked(1));
        assert_eq!(world.folders().len(), 1);
        world
    }

    fn folders(&self) -> Vec<FolderInPlace> {
        self.lab.state.folders_in_place(&self.group())
    }
}

#[test]
fn a_conversion_waits_for_the_last_pass_after_the_seal() {
    let mut world = World::with_folder();
    world.step(Step::BeginRestore { to: A, source: RestoreSource::Folder { volume: DATA.into() } }).unwrap();
    let done = Some((world.group().entry, Work::Done(Progress::default())));
    world.report(A, VolumeReport { work: done.clone(), ..world.marked(1) });
    let mark = world.marked(2).mark.map(|mark| Mark { role: MarkRole::Sealed, entry: world.group().entry, ..mark });
    world.report(A, VolumeReport { mark: mark.clone(), ..world.plain() });
    assert_eq!(world.folders().len(), 1);
    world.report(A, VolumeReport { mark, work: done, ..world.plain() });
    assert_eq!((world.folders(), world.group().phase), (Vec::new(), Phase::Ready));
}

#[test]
fn the_mark_of_a_confirmed_owner_decides_whether_it_has_a_folder() {
    for has_folder in [true, false] {
        let mut world = World::with_folder();
        let in_place = if has_folder { world.folders() } else { Vec::new() };
        world.report(A, VolumeReport { doubt: "has lost its disk".into(), ..world.plain() });
        let mark = Mark { volumes: vec![DATA.into()], in_place: in_place.clone(), ..world.marked(1).mark.unwrap() };
        world.report(A, VolumeReport { mark: Some(mark), ..world.plain() });
        assert_eq!((world.folders(), world.group().phase), (in_place, Phase::Ready));
    }
}

#[test]
fn the_first_backup_waits_until_the_container_is_healthy() {
    let (mut lab, web) = (World::with_folder().lab, ServiceId(50));
    let target = BackupTarget { name: "far".into(), url: "/backups".into(), ..BackupTarget::default() };
    lab.run(Body::Volume(Box::new(VolumeChange::SetTarget(Box::new(target))))).unwrap();
    let services = vec![StackService { id: web, spec: lab.service(web).spec.clone(), auth: Default::default() }];
    let change = StackChange { name: "shop".into(), services, backup: "far".into(), ..Default::default() };
    lab.run(Body::DeployStack(Box::new(change))).unwrap();
    lab.update(web, |spec| spec.task.force_update = 1);
    let ready = (0..100).find_map(|_| {
        lab.pass();
        lab.agents();
        lab.tasks(web).into_iter().find(|task| task.status.state == TaskState::Ready)
    });
    let (task, epoch) = (ready.unwrap().id, lab.node(A).session_epoch);
    for (state, due) in [(TaskState::Starting, 0), (TaskState::Running, 1)] {
        let statuses = vec![(task, TaskStatus { state, pid: 7, ..TaskStatus::default() })];
        lab.run(Body::Report { node: A, epoch, statuses }).unwrap();
        assert_eq!(backups::Timetable::default().due(&lab.state, TimestampMs(0)).len(), due, "{state:?}");
    }
}
