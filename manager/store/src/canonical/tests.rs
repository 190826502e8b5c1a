//! Pins the bytes. If one of these tests fails, `apply` would give another result for an entry of an old log.

use rswarm_types::access::audit::FieldChange;
use rswarm_types::command::NetworkSpecWithId;
use rswarm_types::history::{Deploy, DeployState, DeployedService, Origin};
use rswarm_types::parse::{parse_canary, parse_mount};
use rswarm_types::source::{StackSource, TrackedPath};
use rswarm_types::spec::{
    ComposeService, Dependency, DependencyCondition, NetworkSpec, PortConfig, ServiceSpec, UpdateConfig,
};
use rswarm_types::volume::{
    BackupSettings, DrainPolicy, FailoverSettings, StandbySettings, VolumePolicy, VolumeSettings, Writers,
};
use sha2::{Digest as _, Sha256};

use super::*;

/// Returns the number of a value's bytes, and the start of their hash.
fn measure(value: &impl Canonical) -> String {
    let mut bytes = Vec::new();
    value.write(&mut bytes);
    format!("{} {}", bytes.len(), hex::encode(&Sha256::digest(&bytes)[..8]))
}

fn source() -> StackSource {
    let text = || "text".to_owned();
    StackSource {
        folder: "/srv/shop".into(),
        compose: vec!["compose.yml".into()],
        env_files: vec![".env".into()],
        profiles: vec!["debug".into()],
        files: [("compose.yml".into(), b"services: {}".to_vec())].into(),
        variables: [(text(), text())].into(),
        mounted: [(text(), text())].into(),
        packed: vec![text()],
        is_at_home: true,
        edited: vec![text()],
        tracked: vec![TrackedPath { path: text(), target: text(), accepted: text(), latest: text() }],
    }
}

fn spec() -> ServiceSpec {
    let mut spec = ServiceSpec { name: "shop_db".into(), is_stateful: true, ..ServiceSpec::default() };
    spec.task.container.image = "postgres:17".into();
    spec.task.container.env = vec!["PGDATA=/data".into()];
    let mounts = ["src=data,dst=/data,volume-opt=type=nfs", "type=bind,src=/srv,dst=/srv,ro", "type=tmpfs,dst=/tmp"];
    spec.task.container.mounts = mounts.map(|text| parse_mount(text).unwrap()).into();
    Arc::make_mut(&mut spec.task.container.host).privileged = true;
    spec.task.placement.constraints = vec!["node.role==manager".into()];
    spec.endpoint.ports = vec![PortConfig { target: 5432, published: 5432, ..PortConfig::default() }];
    spec.depends_on = vec![Dependency { service: "shop_init".into(), condition: DependencyCondition::Completed }];
    spec.update = Some(UpdateConfig::default());
    spec.canary = parse_canary("tasks=1").unwrap();
    spec.compose = Some(ComposeService { key: "db".into(), is_single: true, ..ComposeService::default() });
    spec
}

#[test]
fn the_files_of_a_stack_keep_their_bytes() {
    assert_eq!([measure(&StackSource::default()), measure(&source())], ["65 98ce42deef51d402", "322 9fe90bd97ac02af4"]);
}

#[test]
fn a_deploy_keeps_its_bytes() {
    let services = [ServiceSpec::default(), spec()];
    let deploy = Deploy {
        stack: "shop".into(),
        number: 2,
        index: 3,
        started: TimestampMs(4),
        at: TimestampMs(5),
        author: "ci".into(),
        origin: Origin::Rollback,
        restores: 1,
        state: DeployState::Failed,
        reason: "timeout".into(),
        services: services.map(|spec| DeployedService { spec: spec.into(), auth: RegistryAuth::default() }).into(),
        networks: vec![NetworkSpecWithId { id: NetworkId(6), spec: NetworkSpec::default() }],
        changes: vec![FieldChange { field: "Image".into(), ..FieldChange::default() }],
        source: Some(source().into()),
        commit: "abc".into(),
        is_auto_update: true,
    };
    assert_eq!([measure(&Deploy::default()), measure(&deploy)], ["90 988a09c9a6ee6632", "2093 95b830e1ff0a0d2b"]);
}

#[test]
fn the_settings_of_a_volume_keep_their_bytes() {
    let settings = VolumeSettings {
        drain: Some(DrainPolicy::Wait),
        max_pause: Some(Duration::from_secs(2)),
        backup: Some(BackupSettings { target: "nas".into(), paths: vec!["db".into()], ..BackupSettings::default() }),
        standby: Some(StandbySettings::default()),
        failover: Some(FailoverSettings { max_loss: Duration::from_secs(60) }),
        writers: Some(Writers::One),
    };
    let policy = VolumePolicy { name: "shop_data".into(), stack: "shop".into(), settings };
    assert_eq!([measure(&VolumePolicy::default()), measure(&policy)], ["21 c90232586b801f95", "184 bf42754582aac270"]);
}
