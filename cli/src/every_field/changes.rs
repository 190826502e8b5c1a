//! A spec, and one change for each of its fields. A new field does not compile until it has a change here.

use std::collections::BTreeMap;
use std::time::Duration;

use rswarm_types::host_access::HostAccess;
use rswarm_types::parse::{parse_autoscale, parse_canary, parse_mount, parse_ratio};
use rswarm_types::payload::PayloadKind;
use rswarm_types::pressure::Priority;
use rswarm_types::spec::container::DnsConfig;
use rswarm_types::spec::port_access::parse_port_allow;
use rswarm_types::spec::{
    Balance, BindOptions, ComposeService, ContainerSpec, Dependency, DependencyCondition, EndpointMode, EndpointSpec,
    FailureAction, FileRef, Healthcheck, HostAddress, HostEntry, LifecycleHook, LogDriver, Mount, MountKind,
    NetworkAttachment, OnUpdate, OneOff, Original, Overlap, Placement, Platform, PortAccess, PortConfig, Privileges,
    Protocol, PublishMode, Resources, RestartCondition, RestartPolicy, Schedule, ServiceMode, ServiceSpec,
    SpreadPreference, TaskSpec, TmpfsOptions, Ulimit, UpdateConfig, UpdateOrder, VolumeOptions,
};
use rswarm_types::{Bytes, NanoCpus, NodeId, PayloadId};

const TIME: Duration = Duration::from_secs(77);

/// Two specs that differ in one field.
pub struct Change {
    /// Such as `ContainerSpec.image`.
    pub field: &'static str,
    pub before: ServiceSpec,
    pub after: ServiceSpec,
}

/// Returns a change for each field of each type. `$place` leads from `$spec` to a value of the type. The fields after the
/// semicolon have a type with its own changes, or are no setting.
macro_rules! changes {
    ($spec:ident = $base:expr; $($type:ident($place:expr) { $($field:ident: $value:expr),* $(; $($other:ident),*)? })*) => {{
        $(let _ = |$type { $($field: _,)* $($($other: _),*)? }| ();)*
        vec![$($({
            let mut $spec = $base;
            $place.$field = $value;
            Change { field: concat!(stringify!($type), ".", stringify!($field)), before: $base, after: $spec }
        },)*)*]
    }};
}

pub fn all() -> Vec<Change> {
    [of_service(), of_job(), of_task(), of_container(), of_files()].into_iter().flatten().collect()
}

fn service() -> ServiceSpec {
    let mut spec = ServiceSpec { name: "shop_web".into(), ..ServiceSpec::default() };
    spec.endpoint.ports = vec![PortConfig { target: 80, published: 8080, ..PortConfig::default() }];
    spec.task.networks = vec![NetworkAttachment { target: "front".into(), ..NetworkAttachment::default() }];
    spec.task.log_driver = Some(LogDriver { name: "json-file".into(), options: BTreeMap::new() });
    spec.depends_on = vec![Dependency { service: "shop_db".into(), condition: DependencyCondition::Started }];
    let container = &mut spec.task.container;
    container.image = "web:1".into();
    // `service inspect` prints the default in place of a missing value.
    container.stop_grace = Some(Duration::from_secs(20));
    container.healthcheck = Some(Healthcheck { test: list("CMD true"), ..Healthcheck::default() });
    let mounts = ["src=shop_data,dst=/data", "type=bind,src=/srv,dst=/srv", "type=tmpfs,dst=/tmp"];
    container.mounts = mounts.map(|text| parse_mount(text).unwrap()).into();
    container.files = vec![FileRef { id: PayloadId(1), version: 1, ..FileRef::new(PayloadKind::Secret, "key") }];
    spec
}

fn job() -> ServiceSpec {
    let schedule = Schedule { cron: "@daily".into(), time_zone: String::new(), overlap: Overlap::default() };
    ServiceSpec { mode: ServiceMode::GlobalJob, schedule: Some(schedule), ..service() }
}

fn list(words: &str) -> Vec<String> {
    words.split(' ').map(str::to_owned).collect()
}

fn map() -> BTreeMap<String, String> {
    [("key".into(), "value".into())].into()
}

fn of_service() -> Vec<Change> {
    changes! {
        spec = service();
        ServiceSpec(spec) {
            labels: map(), mode: ServiceMode::Global, autoscale: parse_autoscale("min=1,max=3,cpu=50").unwrap(),
            rollback: Some(UpdateConfig { delay: TIME, ..UpdateConfig::default() }),
            canary: parse_canary("tasks=1").unwrap(), is_stateful: true, starts_in_parallel: true,
            allow_from: vec!["db_api:5432".parse().unwrap()], egress: vec!["public:443".parse().unwrap()],
            priority: Priority::High, one_off: Some(OneOff { service: "shop_app".into(), ..OneOff::default() });
            name, task, update, endpoint, depends_on, schedule, compose, as_given, shows_uname
        }
        UpdateConfig(spec.update.get_or_insert_default()) {
            parallelism: 7, delay: TIME, failure_action: FailureAction::Continue, monitor: TIME,
            max_failure_ratio: parse_ratio("0.5").unwrap(), order: UpdateOrder::StartFirst, progress_deadline: TIME
        }
        EndpointSpec(spec.endpoint) { mode: EndpointMode::DnsRr; balance, ports, access }
        Balance(spec.endpoint.balance) { by_client: true, prefers_local: true, ignores_sites: true }
        PortConfig(spec.endpoint.ports[0]) {
            protocol: Protocol::Udp, target: 81, published: 8081, mode: PublishMode::Host,
            address: Some([127, 0, 0, 1].into());
            range
        }
        PortAccess(spec.endpoint.access) { allow: parse_port_allow("private").unwrap(), sites: list("attic") }
        Dependency(spec.depends_on[0]) { service: "shop_queue".into(), condition: DependencyCondition::Completed }
        ComposeService(spec.compose.get_or_insert_default()) {
            key: "w.eb".into(), container_name: "www".into(), restarts_with: list("shop_db"), exposed: list("80/tcp"),
            is_single: true, runs_once: true
        }
    }
}

fn of_job() -> Vec<Change> {
    changes! {
        spec = job();
        Schedule(spec.schedule.as_mut().unwrap()) {
            cron: "@hourly".into(), time_zone: "Asia/Tokyo".into(), overlap: Overlap::Replace
        }
    }
}

fn of_task() -> Vec<Change> {
    changes! {
        spec = service();
        TaskSpec(spec.task) {
            generic_resources: [("gpu".into(), 1)].into(), force_update: 1;
            container, resources, restart, placement, networks, log_driver
        }
        Resources(spec.task.resources) {
            limit_cpu: NanoCpus(1_000_000_000), limit_memory: Bytes(1 << 30), limit_swap: Some(-1), swappiness: Some(7),
            limit_pids: 7, reserve_cpu: NanoCpus(1_000_000_000), reserve_memory: Bytes(1 << 30)
        }
        RestartPolicy(spec.task.restart) { condition: RestartCondition::None, delay: TIME, max_attempts: 7, window: TIME }
        Placement(spec.task.placement) {
            constraints: list("node.role==worker"), max_replicas_per_node: 7, volume_wait: Some(TIME),
            preferences: vec![SpreadPreference { descriptor: "node.labels.zone".into() }],
            platforms: vec![Platform { os: "linux".into(), architecture: "arm64".into() }]
        }
        NetworkAttachment(spec.task.networks[0]) { target: "back".into(), aliases: list("www"), driver_opts: map() }
        LogDriver(spec.task.log_driver.as_mut().unwrap()) { name: "local".into(), options: map() }
    }
}

fn of_container() -> Vec<Change> {
    changes! {
        spec = service();
        ContainerSpec(spec.task.container) {
            image: "web:2".into(), labels: map(), command: list("sh"), args: list("-c"), env: list("A=1"),
            hostname: "www".into(), dir: "/app".into(), user: "7".into(), groups: list("7"), tty: true, open_stdin: true,
            read_only: true, stop_signal: "SIGINT".into(), stop_grace: Some(TIME), init: Some(true), sysctls: map(),
            hosts: vec![HostEntry { name: "host".into(), address: HostAddress::Node }],
            cap_add: list("NET_ADMIN"), cap_drop: list("CHOWN"), oom_score_adj: 7, devices: list("/dev/fuse"),
            ulimits: vec![Ulimit { name: "nofile".into(), soft: 7, hard: 7 }],
            hooks: vec![LifecycleHook { command: list("true"), ..LifecycleHook::default() }],
            host: HostAccess { privileged: true, ..HostAccess::default() }.into();
            privileges, healthcheck, mounts, dns, files
        }
        Privileges(spec.task.container.privileges) {
            no_new_privileges: true, seccomp_unconfined: true, selinux_disabled: true, apparmor: "unconfined".into(),
            shares_users: true
        }
        Healthcheck(spec.task.container.healthcheck.as_mut().unwrap()) {
            test: list("CMD false"), interval: Some(TIME), timeout: Some(TIME), start_period: Some(TIME),
            start_interval: Some(TIME), retries: 7
        }
        DnsConfig(spec.task.container.dns) {
            nameservers: vec![[192, 0, 2, 1].into()], search: list("example.org"), options: list("ndots:1")
        }
    }
}

fn of_files() -> Vec<Change> {
    changes! {
        spec = service();
        Mount(spec.task.container.mounts[0]) {
            kind: MountKind::Tmpfs, source: "shop_files".into(), target: "/files".into(), read_only: true,
            image_subpath: "inner".into();
            bind, volume, tmpfs
        }
        VolumeOptions(spec.task.container.mounts[0].volume) {
            no_copy: true, labels: map(), subpath: "inner".into(), driver: "sshfs".into(), options: map()
        }
        BindOptions(spec.task.container.mounts[1].bind) {
            propagation: "rslave".into(), non_recursive: true, create_source: true, writable_below: true;
            project_path, volume
        }
        TmpfsOptions(spec.task.container.mounts[2].tmpfs) { size: Bytes(1 << 20), mode: Some(0o700), options: list("exec") }
        FileRef(spec.task.container.files[0]) {
            kind: PayloadKind::Config, source: "token".into(), version: 2, target: "/key".into(), uid: 7, gid: 7,
            mode: 0o400, on_update: OnUpdate::Keep, env: Some(rswarm_types::spec::AsEnv::Variable("KEY".into())),
            original: Some(Original { node: NodeId(1), path: "/srv/key".into(), is_writable: false });
            id, is_archive, fills
        }
    }
}
