use std::sync::Arc;

use rswarm_types::command::{StackChange, StackService};
use rswarm_types::spec::{COMPOSE_LABEL, Mount, MountKind, STACK_LABEL};
use rswarm_types::{NodeId, ServiceId};

use super::*;
use crate::harness::{Lab, replicated};

const DB: ServiceId = ServiceId(50);
const PATH: &str = "/var/lib/postgresql/data";

/// Returns a service of the project `shop` with a volume, or with a folder if `source` is a path.
fn service(name: &str, source: &str, target: &str) -> ServiceSpec {
    let mut spec = replicated(&format!("shop_{name}"), 1);
    spec.labels = [(STACK_LABEL.into(), "shop".into()), (COMPOSE_LABEL.into(), NodeId(2).to_string())].into();
    let kind = if source.starts_with('/') { MountKind::Bind } else { MountKind::Volume };
    spec.task.container.mounts = vec![Mount { kind, source: source.into(), target: target.into(), ..Mount::default() }];
    spec.task.placement.volume_wait = Some(FOREVER);
    spec
}

fn deploy(specs: &[ServiceSpec], accepted: &[&str]) -> Body {
    let listed = |(spec, id): (&ServiceSpec, u128)| StackService {
        id: ServiceId(id),
        spec: Arc::new(spec.clone()),
        auth: Default::default(),
    };
    let first = if specs[0].name == "shop_db" { DB.0 } else { 60 };
    let (services, accept_data) =
        (specs.iter().zip(first..).map(listed).collect(), accepted.iter().map(|path| (*path).into()).collect());
    Body::DeployStack(Box::new(StackChange { name: "shop".into(), services, accept_data, ..StackChange::default() }))
}

fn admits(lab: &Lab, body: Body) -> bool {
    admit(&lab.state, body, TimestampMs(lab.now)).is_ok()
}

/// Applies a command without `admit`, as after a race between two commands.
fn force(lab: &mut Lab, body: Body) {
    lab.run(body).unwrap();
    lab.run_for(Duration::from_secs(30));
}

fn running(spec: ServiceSpec) -> Lab {
    let mut lab = Lab::new(1);
    force(&mut lab, deploy(&[spec], &[]));
    lab
}

#[test]
fn a_renamed_database_is_refused_while_its_predecessor_would_keep_running() {
    let mut spec = service("db", "rows", "/rows");
    spec.task.container.env.push("PGDATA=/rows".into());
    spec.labels.remove(COMPOSE_LABEL);
    let lab = running(spec.clone());
    spec.name = "shop_pg".into();
    let accepts = |spec: &ServiceSpec, prune| {
        let Body::DeployStack(change) = deploy(std::slice::from_ref(spec), &[]) else { unreachable!() };
        let single = Body::CreateService { id: ServiceId(60), spec: Arc::new(spec.clone()), auth: Default::default() };
        [admits(&lab, Body::DeployStack(Box::new(StackChange { prune, ..*change }))), admits(&lab, single)]
    };
    assert_eq!([accepts(&spec, false), accepts(&spec, true)], [[false, false], [true, false]]);
    spec.task.container.hostname = "pg".into();
    spec.task.container.image.push_str("@sha256:1");
    assert_eq!(accepts(&spec, false), [false, false]);
    spec.task.container.env.push("ROLE=other".into());
    assert_eq!(accepts(&spec, false), [false, true]);
    spec.task.container.args = vec!["backup".into()];
    assert_eq!(accepts(&spec, false), [true, true]);
}

#[test]
fn a_constraint_that_would_leave_a_folder_behind_needs_consent() {
    let mut spec = service("db", "/srv/db", "/rows");
    spec.labels.remove(COMPOSE_LABEL);
    spec.task.placement.volume_wait = None;
    let mut lab = running(spec.clone());
    lab.join(3);
    spec.task.placement.constraints = vec!["node.hostname == n3".into()];
    let refusal = admit(&lab.state, deploy(&[spec.clone()], &[]), TimestampMs(lab.now)).unwrap_err().to_string();
    assert!(refusal.contains("/srv/db") && refusal.contains("--accept-data /rows"), "{refusal}");
    let accepted = admit(&lab.state, deploy(&[spec], &["/rows"]), TimestampMs(lab.now));
    assert!(accepted.is_ok());
}

#[test]
fn a_constraint_that_no_node_meets_does_not_stop_a_service_with_data() {
    for source in ["/srv/db", "rows"] {
        let mut spec = service("db", source, "/rows");
        spec.labels.remove(COMPOSE_LABEL);
        spec.task.placement.volume_wait = None;
        let lab = running(spec.clone());
        spec.task.placement.constraints = vec!["node.labels.db == yes".into()];
        assert!(admits(&Lab::new(1), deploy(&[spec.clone()], &[])));
        let refusal = admit(&lab.state, deploy(&[spec], &[]), TimestampMs(lab.now)).unwrap_err().to_string();
        assert!(refusal.contains("cannot leave that node"), "{refusal}");
    }
}

/// Returns the warnings of a deploy, which must be admitted.
fn warnings(lab: &Lab, body: Body) -> String {
    let mut after = lab.state.clone();
    after.try_out(admit(&lab.state, body, TimestampMs(lab.now)).unwrap(), TimestampMs(0)).result.unwrap();
    crate::troubles::data::of_stack(&lab.state, &after, "shop").join("\n")
}

#[test]
fn another_folder_starts_with_one_warning() {
    let [old, mut new] = ["/old", "/new"].map(|folder| [service("db", folder, PATH)]);
    let mut lab = running(old[0].clone());
    assert!(warnings(&lab, deploy(&new, &[])).contains("nothing is copied from /old"));
    force(&mut lab, deploy(&new, &[]));
    assert_eq!(lab.running(DB)[0].spec.task.container.mounts[0].source, "/new");
    new[0].task.force_update += 1;
    assert_eq!(warnings(&lab, deploy(&new, &[])), "");
}

#[test]
fn the_refusal_of_an_update_names_the_command_that_has_the_flag() {
    let mut spec = service("db", "rows", PATH);
    let lab = running(spec.clone());
    spec.mode = rswarm_types::spec::ServiceMode::Replicated { replicas: 2 };
    let update = Body::UpdateService {
        id: DB,
        version: lab.state.service(DB).unwrap().meta.version,
        spec: Arc::new(spec),
        auth: None,
        rollback: false,
        revision: 0,
        accept_data: Vec::new(),
    };
    let said = admit(&lab.state, update, TimestampMs(lab.now)).unwrap_err().to_string();
    assert!(said.contains(&format!("with rswarm service update, and add: --accept-data {PATH}")), "{said}");
}

#[test]
fn a_rollback_starts_on_the_earlier_volume() {
    let mut lab = running(service("db", "old", PATH));
    let renamed = deploy(&[service("db", "new", PATH)], &[]);
    assert!(admits(&lab, renamed.clone()));
    force(&mut lab, renamed);
    lab.rollback(DB);
    lab.update(DB, |spec| spec.task.force_update += 1);
    lab.run_for(Duration::from_secs(30));
    assert_eq!(lab.running(DB)[0].spec.task.container.mounts[0].source, "old");
}

#[test]
fn services_of_one_file_share_a_volume_unless_they_are_databases() {
    for (path, tasks) in [("/uploads", 2), (PATH, 1)] {
        let (mut lab, both) =
            (Lab::new(1), deploy(&[service("db", "shared", path), service("worker", "shared", path)], &[]));
        assert_eq!(admits(&lab, both.clone()), tasks == 2);
        force(&mut lab, both);
        assert_eq!(lab.running(DB).len() + lab.running(ServiceId(51)).len(), tasks);
    }
}

#[test]
fn swarm_stacks_share_a_volume_unless_two_database_servers_have_their_files_in_it() {
    let file = |stack: &str, id: u128, image: &str, path: &str, env: &[&str]| {
        let mut spec = service("db", "rows", path);
        spec.name = format!("{stack}_db");
        spec.labels = [(STACK_LABEL.into(), stack.into())].into();
        spec.task.container.image = image.into();
        spec.task.container.env = env.iter().map(|entry| (*entry).to_owned()).collect();
        let services = vec![StackService { id: ServiceId(id), spec: Arc::new(spec), auth: Default::default() }];
        StackChange { name: stack.into(), services, ..StackChange::default() }
    };
    let body = |change: StackChange| Body::DeployStack(Box::new(change));
    let cases: [(&str, &str, &[&str], bool); 5] = [
        ("postgres:15", PATH, &[], false),
        ("redis:7", "/data", &[], false),
        ("postgres:15", PATH, &["PGDATA=/var/lib/postgresql/data/staging"], true),
        ("postgres:15", "/var/lib/postgresql/dumps", &[], true),
        ("nginx:1.27", "/uploads", &[], true),
    ];
    for (image, path, env, is_admitted) in cases {
        let mut lab = Lab::new(1);
        force(&mut lab, body(file("shop", 50, image, path, &[])));
        let staging = file("staging", 60, image, path, env);
        assert_eq!(admits(&lab, body(staging.clone())), is_admitted, "{image} at {path} with {env:?}");
        assert!(admits(&lab, body(StackChange { accept_data: vec![path.into()], ..staging.clone() })));
        // Stacks that already run in this way can still be updated.
        force(&mut lab, body(staging));
        assert!(admits(&lab, body(file("staging", 60, &format!("{image}.1"), path, env))));
    }
}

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
fn a_new_mount_inside_a_volume_gets_a_warning() {
    let mut spec = service("db", "site", "/site");
    let lab = running(spec.clone());
    spec.task.container.mounts.extend(service("db", "uploads", "/site/uploads").task.container.mounts);
    let specs = [spec];
    assert!(warnings(&lab, deploy(&specs, &[])).contains("hides any files"));
    assert!(admits(&lab, deploy(&specs, &["/site/uploads"])));
}

#[test]
fn a_renamed_database_is_told_of_its_earlier_folder() {
    let with_folder = |name: &str, folder: &str| {
        let mut spec = service(name, &format!("/shop/{folder}"), PATH);
        spec.task.container.mounts[0].bind.project_path = format!("./{folder}");
        spec.task.container.args = vec![name.to_owned()];
        spec
    };
    let mut lab = running(with_folder("db", "old"));
    force(&mut lab, Body::RemoveStack { name: "shop".into() });
    assert_eq!(warnings(&lab, deploy(&[with_folder("web", "old")], &[])), "");
    assert!(warnings(&lab, deploy(&[with_folder("web", "new")], &[])).contains("/shop/old"));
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

#[test]
fn a_new_mount_around_a_converted_folder_is_refused_only_within_its_project() {
    use rswarm_types::GroupId;
    use rswarm_types::stack::{ProjectFacts, ProjectOrigin};
    use rswarm_types::volume::VolumeChange;
    let mut db = service("db", "/srv/shop/data", "/app/data");
    db.task.container.mounts[0].bind.project_path = "./data".into();
    let Body::DeployStack(mut change) = deploy(std::slice::from_ref(&db), &[]) else { unreachable!() };
    let origin = ProjectOrigin { folder: "/srv/shop".into(), ..ProjectOrigin::default() };
    change.project = Some(ProjectFacts { origin, ..ProjectFacts::default() });
    let mut lab = Lab::new(1);
    force(&mut lab, Body::DeployStack(change));
    let adopt =
        VolumeChange::Adopt { id: GroupId(7), volumes: vec!["shop_folder.data".into()], owner: Some(NodeId(2)) };
    lab.run(Body::Volume(Box::new(adopt))).unwrap();
    let with = |source: &str, target: &str| {
        let mut spec = db.clone();
        spec.task.container.mounts.extend(service("db", source, target).task.container.mounts);
        [spec]
    };
    let said =
        admit(&lab.state, deploy(&with("/srv/shop", "/all"), &[]), TimestampMs(lab.now)).unwrap_err().to_string();
    assert!(said.contains("also mount ./data at /all/data"), "{said}");
    for (source, target) in [("/", "/all"), ("/srv", "/all"), ("/srv/shop", "/app")] {
        assert!(admits(&lab, deploy(&with(source, target), &[])), "{source}");
    }
    assert!(admits(&lab, deploy(&with("/srv/shop", "/all"), &["/all"])));
    lab.run(deploy(&with("/srv/shop", "/all"), &[])).unwrap();
    assert!(admits(&lab, deploy(&with("/srv/shop", "/all"), &[])));
}

/// Deploys services as a project in `/srv/NAME`, with ids from `first` on. The folders of `vanished` are gone.
fn project_in(name: &str, specs: &[ServiceSpec], first: u128, vanished: &[&str]) -> StackChange {
    use rswarm_types::stack::{ProjectFacts, ProjectOrigin};
    let listed = |(spec, id): (&ServiceSpec, u128)| {
        let mut spec = ServiceSpec { name: spec.name.replace("shop", name), ..spec.clone() };
        spec.labels.insert(STACK_LABEL.into(), name.into());
        StackService { id: ServiceId(id), spec: Arc::new(spec), auth: Default::default() }
    };
    let origin = ProjectOrigin { folder: format!("/srv/{name}"), ..ProjectOrigin::default() };
    let vanished = vanished.iter().map(|stack| (*stack).into()).collect();
    let project = Some(ProjectFacts { origin, vanished, ..ProjectFacts::default() });
    let services = specs.iter().zip(first..).map(listed).collect();
    StackChange { name: name.into(), services, project, ..StackChange::default() }
}

#[test]
fn the_refusal_of_a_second_database_names_the_server_and_not_its_tool() {
    let mut specs = [service("dump", "/mnt/dumps", "/dumps"), service("db", "/mnt/db", PATH)];
    specs[0].task.container.command = vec!["sh".into()];
    specs.iter_mut().for_each(|spec| spec.task.container.image = "postgres:16".into());
    let mut lab = Lab::new(1);
    force(&mut lab, Body::DeployStack(Box::new(project_in("shop", &specs, 50, &[]))));
    let second = Body::DeployStack(Box::new(project_in("other", &specs, 60, &[])));
    let refusal = admit(&lab.state, second, TimestampMs(lab.now)).unwrap_err().to_string();
    assert!(refusal.contains("service other_db"), "{refusal}");
}

#[test]
fn a_renamed_project_does_not_start_a_second_writer_of_its_volume() {
    let mut specs = [service("db", "rows", "/data")];
    specs[0].task.container.image = "own:1".into();
    let mut lab = Lab::new(1);
    force(&mut lab, Body::DeployStack(Box::new(project_in("shop", &specs, 50, &[]))));
    let renamed = Body::DeployStack(Box::new(project_in("store", &specs, 60, &["shop"])));
    let refusal = admit(&lab.state, renamed, TimestampMs(lab.now)).unwrap_err().to_string();
    assert!(refusal.contains("stack shop already runs on volume rows"), "{refusal}");
}

#[test]
fn a_new_project_is_not_taken_for_one_that_is_gone_with_all_its_data() {
    let mut db = service("db", "/srv/shop/data", "/data");
    db.task.container.mounts[0].bind.project_path = "./data".into();
    let mut lab = Lab::new(1);
    force(&mut lab, Body::DeployStack(Box::new(project_in("shop", &[db], 50, &[]))));
    let new = project_in("wiki", &[service("db", "wiki_rows", "/data")], 60, &["shop"]);
    let is_taken_for_shop = |lab: &Lab| {
        let mut after = lab.state.clone();
        after.try_out(Body::DeployStack(Box::new(new.clone())), TimestampMs(0)).result.unwrap();
        project::renamed(&lab.state, &after, &new).is_some()
    };
    assert!(is_taken_for_shop(&lab));
    force(&mut lab, Body::RemoveStack { name: "shop".into() });
    assert!(lab.state.stack("shop").is_some() && !is_taken_for_shop(&lab));
}
