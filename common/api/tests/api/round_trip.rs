//! Checks that every type stays equal when it is converted to protobuf and back, and that invalid messages cause
//! errors.

#![expect(clippy::unwrap_used, reason = "tests")]

use std::net::IpAddr;
use std::sync::Arc;
use std::time::Duration;

use ipnet::IpNet;
use prost::Message;
use rswarm_api::{Wire, WireError, pb};
use rswarm_types::alert::{Alert, Alerts, NotifyFormat, NotifySpec};
use rswarm_types::assignment::{
    AssignedNetwork, AssignedPayload, AssignedService, AssignedTask, Assignments, Endpoint, LogId, NodeOrders, Peer,
};
use rswarm_types::cluster::{Cluster, GossipKeys, JoinTokens, RootCa, RootChange, UnlockKey};
use rswarm_types::command::{
    Answer, Body, Caller, Change, Command, Cursor, Fate, NewPayload, NewTask, Record, StackChange, StackOutcome,
    StackService,
};
use rswarm_types::delta::{Delta, Gone};
use rswarm_types::disk::{DiskLimit, DiskMeasure};
use rswarm_types::host_access::HostAccess;
use rswarm_types::network::{Addresses, Network, SubnetBlock};
use rswarm_types::node::{GenericResource, HeldImage, Naming, Node, NodeDescription, NodeState, Roots};
use rswarm_types::payload::{Content, Payload, PayloadKind, PayloadSpec, Version};
use rswarm_types::service::{Rebalance, RegistryAuth, Service, UpdateState, UpdateStatus, VirtualIp};
use rswarm_types::session::{CloseReason, Down, Leaving, Open, Settled, Up};
use rswarm_types::spec::container::DnsConfig;
use rswarm_types::spec::*;
use rswarm_types::standalone::{ContainerNetworks, RestartRule, RunEnd, Standalone, StopOrder, WantedState};
use rswarm_types::task::{Attachment, EndpointState, Slot, Task, TaskStatus};
use rswarm_types::task_state::{DesiredState, TaskState};
use rswarm_types::units::{Bytes, NanoCpus, TimestampMs};
use rswarm_types::*;

fn full_spec() -> ServiceSpec {
    let text = |s: &str| s.to_owned();
    ServiceSpec {
        priority: rswarm_types::pressure::Priority::High,
        name: text("web"),
        labels: [(text("a"), text("1"))].into(),
        task: TaskSpec {
            container: ContainerSpec {
                hooks: vec![LifecycleHook {
                    point: HookPoint::PreStop,
                    command: vec!["sync".into()],
                    env: vec!["A=1".into()],
                    user: "7".into(),
                    dir: "/data".into(),
                    is_privileged: true,
                }],
                host: HostAccess { privileged: true, ..Default::default() }.into(),
                image: text("nginx:1.27@sha256:00"),
                labels: [(text("b"), text("2"))].into(),
                command: vec![text("sh")],
                args: vec![text("-c"), text("exit 0")],
                env: vec![text("K=V")],
                hostname: text("h"),
                dir: text("/srv"),
                user: text("1:2"),
                groups: vec![text("3")],
                privileges: Privileges {
                    no_new_privileges: true,
                    seccomp_unconfined: true,
                    selinux_disabled: true,
                    shares_users: true,
                    apparmor: text("unconfined"),
                },
                tty: true,
                open_stdin: true,
                read_only: true,
                stop_signal: text("SIGINT"),
                stop_grace: Some(Duration::from_millis(1_500)),
                healthcheck: Some(Healthcheck {
                    test: vec![text("CMD"), text("true")],
                    interval: Some(Duration::from_secs(1)),
                    timeout: Some(Duration::from_secs(2)),
                    start_period: Some(Duration::from_secs(3)),
                    start_interval: Some(Duration::from_secs(4)),
                    retries: 5,
                }),
                mounts: vec![Mount {
                    kind: MountKind::Tmpfs,
                    source: text("s"),
                    image_subpath: text("i"),
                    target: text("/t"),
                    read_only: true,
                    bind: BindOptions {
                        project_path: "./data".into(),
                        propagation: text("rslave"),
                        non_recursive: true,
                        create_source: true,
                        writable_below: true,
                        volume: Default::default(),
                    },
                    volume: VolumeOptions {
                        no_copy: true,
                        labels: Default::default(),
                        subpath: text("x"),
                        driver: text("sshfs"),
                        options: [(text("o"), text("ro"))].into(),
                    },
                    tmpfs: TmpfsOptions { size: Bytes(64), mode: Some(0o1777), options: vec!["exec".into()] },
                }],
                hosts: vec![HostEntry { name: text("db"), address: HostAddress::Node }],
                dns: DnsConfig {
                    nameservers: vec![[9, 9, 9, 9].into()],
                    search: vec![text("s")],
                    options: vec![text("o")],
                },
                init: Some(false),
                sysctls: [(text("net.x"), text("1"))].into(),
                cap_add: vec![text("NET_RAW")],
                cap_drop: vec![text("ALL")],
                ulimits: vec![Ulimit { name: text("nofile"), soft: -1, hard: 9 }],
                oom_score_adj: -500,
                files: vec![FileRef {
                    id: PayloadId(3),
                    version: 2,
                    uid: 33,
                    on_update: OnUpdate::Exchange { signal: Some(1) },
                    ..FileRef::new(PayloadKind::Config, "conf")
                }],
                devices: vec![text("nvidia.com/gpu=0")],
            },
            resources: Resources {
                limit_cpu: NanoCpus(1),
                limit_memory: Bytes(2),
                limit_swap: Some(-1),
                swappiness: Some(0),
                limit_pids: 3,
                reserve_cpu: NanoCpus(4),
                reserve_memory: Bytes(5),
            },
            generic_resources: [(text("gpu"), 2)].into(),
            restart: RestartPolicy {
                condition: RestartCondition::OnFailure,
                delay: Duration::from_secs(1),
                max_attempts: 2,
                window: Duration::from_secs(3),
            },
            placement: Placement {
                constraints: vec![text("node.role == worker")],
                preferences: vec![SpreadPreference { descriptor: text("node.labels.zone") }],
                max_replicas_per_node: 7,
                platforms: vec![Platform { os: text("linux"), architecture: text("amd64") }],
                volume_wait: Some(Duration::from_secs(4)),
            },
            networks: vec![NetworkAttachment {
                target: text("net"),
                aliases: vec![text("al")],
                driver_opts: [(text("k"), text("v"))].into(),
            }],
            log_driver: Some(LogDriver { name: text("json-file"), options: [(text("max-size"), text("1m"))].into() }),
            force_update: 11,
        },
        mode: ServiceMode::Replicated { replicas: 4 },
        autoscale: rswarm_types::parse::parse_autoscale(
            "min=2,max=9,cpu=3,requests=4,active=5,at=@daily:6,time-zone=UTC,idle=7m",
        )
        .unwrap(),
        update: Some(UpdateConfig { parallelism: 0, order: UpdateOrder::StartFirst, ..UpdateConfig::default() }),
        rollback: Some(UpdateConfig::default()),
        canary: rswarm_types::parse::parse_canary("tasks=all,traffic=0%,for=1m,header=a:b,cookie=c:d").unwrap(),
        endpoint: EndpointSpec {
            access: PortAccess {
                allow: port_access::parse_port_allow("80=private,192.0.2.0/24").unwrap(),
                sites: vec!["attic".into()],
            },
            mode: EndpointMode::DnsRr,
            balance: Balance { by_client: true, prefers_local: false, ignores_sites: false },
            ports: vec![
                PortConfig {
                    protocol: Protocol::Udp,
                    target: 53,
                    published: 5353,
                    mode: PublishMode::Host,
                    address: Some(six(1)),
                    range: None,
                },
                PortConfig { range: Some(PortRange { first: 8_000, last: 8_010 }), ..PortConfig::default() },
                PortConfig { protocol: Protocol::Sctp, target: 9, ..PortConfig::default() },
            ],
        },
        depends_on: vec![Dependency { service: text("db"), condition: DependencyCondition::Completed }],
        schedule: Some(Schedule { cron: text("@daily"), time_zone: text("Asia/Tokyo"), overlap: Overlap::Replace }),
        compose: Some(ComposeService {
            key: text("w.eb"),
            container_name: text("www"),
            restarts_with: vec![text("db")],
            exposed: vec![text("80/tcp")],
            is_single: true,
            runs_once: true,
        }),
        one_off: Some(OneOff { service: text("app"), is_removed_at_end: true, is_attached: true }),
        is_stateful: true,
        starts_in_parallel: true,
        allow_from: vec!["api:5432".parse().unwrap()],
        egress: vec!["[2001:db8::/32]:443/tcp".parse().unwrap()],
        as_given: text("[]"),
        shows_uname: true,
    }
}

fn check<T: Wire + PartialEq + std::fmt::Debug>(value: &T)
where
    T::Pb: Message + Default,
{
    let bytes = value.to_pb().encode_to_vec();
    assert_eq!(&T::from_pb(T::Pb::decode(&bytes[..]).unwrap()).unwrap(), value);
}

fn command(body: Body) -> Command {
    Command {
        at: TimestampMs(5),
        wall: TimestampMs(6),
        request: RequestId(7),
        caller: Caller { node: NodeId(8), role: Role::Manager },
        needs_level: 1,
        asked: None,
        author: None,
        body,
    }
}

#[test]
fn a_spec_with_every_field_set_survives() {
    check(&full_spec());
    check(&ServiceSpec { mode: ServiceMode::Global, ..full_spec() });
    check(&ServiceSpec { endpoint: EndpointSpec::default(), ..full_spec() });
    check(&ServiceSpec {
        endpoint: EndpointSpec {
            balance: Balance { by_client: false, prefers_local: true, ignores_sites: false },
            ..EndpointSpec::default()
        },
        ..full_spec()
    });
    let mut patient = full_spec();
    patient.task.placement.volume_wait = Some(rswarm_types::spec::FOREVER);
    check(&patient);
    check(&ClusterSpec::default());
    check(&ClusterSpec {
        heartbeat: Some(Duration::from_secs(5)),
        moves_per_hour: 9,
        autolock: true,
        notify: NotifySpec {
            secret: "hook".into(),
            format: NotifyFormat::Ntfy,
            after: Some(Duration::from_secs(5)),
            ignored: vec!["disk-slow".into()],
        },
        entries_kept: 9,
        roots_counted: 8,
        ..ClusterSpec::default()
    });
    let alert = Alert { nodes: vec!["n1".into()], ended_at: Some(TimestampMs(0)), is_sent: true, ..Alert::default() };
    let (rested_at, delivered_at) = (TimestampMs(4), TimestampMs(5));
    let alerts = Box::new(Alerts { version: 3, alerts: vec![alert], rested_at, error: "none".into(), delivered_at });
    check(&Record::Alerts(alerts.clone()));
    check(&Body::SetAlerts(alerts));
    check(&ClusterSpec { address_pools: vec![net("10.0.0.0/8"), net("fd00::/48")], ..ClusterSpec::default() });
}

fn six(last: u16) -> IpAddr {
    [0xfd00, 0, 0, 0, 0, 0, 0, last].into()
}

fn net(text: &str) -> IpNet {
    text.parse().unwrap()
}

fn both(last: u8) -> Addresses {
    [six(last.into()), [10, 0, 0, last].into()].into_iter().collect()
}

fn network() -> NetworkSpec {
    let named = SubnetSpec {
        subnet: net("fd00::/64"),
        gateway: Some(six(1)),
        range: Some(net("fd00::/112")),
        aux_addresses: [("router".to_owned(), six(9))].into(),
    };
    NetworkSpec {
        name: "net".into(),
        ipam: Ipam { subnets: vec![named, net("10.1.0.0/24").into()], options: [("a".into(), "b".into())].into() },
        ipv6: true,
        attachable: true,
        ..NetworkSpec::default()
    }
}

#[test]
fn ipv4_ipv6_and_dual_stack_addresses_survive_a_round_trip() {
    let block = |subnet: &str, gateway| SubnetBlock { subnet: net(subnet), gateway, range: net(subnet) };
    let blocks = vec![block("10.1.0.0/24", [10, 1, 0, 1].into()), block("fd00::/64", six(1))];
    check(&Record::Network(Box::new(Network { spec: network(), blocks: blocks.clone(), ..Network::default() })));
    check(&Record::Cursor(Cursor {
        addresses: vec![(NetworkId(1), [10, 0, 0, 9].into()), (NetworkId(1), six(9))],
        ..Cursor::default()
    }));
    for addresses in [both(7), six(7).into(), Addresses::from(IpAddr::from([10, 0, 0, 7])), Addresses::default()] {
        check(&Record::Node(Box::new(Node { ingress: addresses, ..Node::default() })));
        let vips = vec![VirtualIp { network: NetworkId(1), addresses }];
        check(&Record::Service(Box::new(Service { vips, ..Service::default() })));
        let attachments = vec![Attachment { network: NetworkId(1), addresses, aliases: vec!["a".into()] }];
        check(&Record::Task(Box::new(Task { attachments, ingress: addresses, ..Task::default() })));
    }
    check(&Assignments {
        node: NodeOrders { ingress: both(3), ..NodeOrders::default() },
        tasks: [AssignedTask {
            attachments: vec![Attachment { network: NetworkId(1), addresses: both(4), aliases: vec![] }],
            ingress: both(5),
            ports: full_spec().endpoint.ports,
            may_resume: true,
            ..AssignedTask::default()
        }]
        .into(),
        networks: [AssignedNetwork {
            blocks,
            encrypted: true,
            is_isolating: true,
            parent: Some(MacvlanParent { interface: "eth0.7".into(), mode: MacvlanMode::Vepa }),
            ..AssignedNetwork::default()
        }]
        .into(),
        services: [AssignedService {
            balance: Balance { by_client: true, prefers_local: true, ignores_sites: false },
            vips: vec![(NetworkId(1), both(6))],
            is_stateful: true,
            container_prefix: "shop-web-".into(),
            caller_name: "shop_api".into(),
            ..AssignedService::default()
        }]
        .into(),
        endpoints: [Endpoint {
            task: TaskId(1),
            service: ServiceId(2),
            node: NodeId(3),
            node_number: 4,
            slot: Slot::Number(5),
            spec_version: 6,
            state: EndpointState::Ready,
            addresses: vec![(NetworkId(1), six(4).into())],
            hostname: "db-1".into(),
            container: Some(TaskId(5)),
            ingress: both(5),
        }]
        .into(),
        peers: [Peer {
            is_apart: true,
            id: NodeId(1),
            number: 1,
            address: six(2),
            addresses: vec![[10, 0, 0, 2].into(), six(2)],
            is_up: true,
            ingress: both(3),
            tunnel_keys: vec![TunnelKey([7; 32])],
            path_mtu: 1_400,
            control: None,
            public: None,
            site: String::new(),
        }]
        .into(),
        managers: vec!["[fd00::2]:2377".parse().unwrap()],
        ..Assignments::default()
    });
}

#[test]
fn an_address_of_the_wrong_length_is_an_error() {
    let mut task = Task { ingress: both(7), ..Task::default() }.to_pb();
    task.ingress = Some(pb::Addresses { v4: None, v6: Some(vec![1, 2, 3].into()) });
    assert!(matches!(Task::from_pb(task), Err(WireError::Unknown { what: "IPv6 address", .. })));
}

fn new_payload() -> NewPayload {
    let spec = PayloadSpec { kind: PayloadKind::Config, name: "conf".into(), labels: Default::default() };
    NewPayload { id: PayloadId(4), spec, content: Content { bytes: Arc::from(*b"hunter2"), is_template: true } }
}

#[test]
fn secrets_and_configs_survive() {
    let NewPayload { id, spec, content } = new_payload();
    let versions = vec![Version { number: 3, content: content.clone(), made_at: TimestampMs(5) }];
    let payload =
        Payload { id, meta: Default::default(), spec, versions, replaced_deploy: "d".into(), updated_by_hand: Some(2) };
    check(&Record::Payload(Box::new(payload)));
    check(&Assignments { payloads: [AssignedPayload { id, version: 3, content }].into(), ..Assignments::default() });
    let fate = Fate::Updated;
    let outcome = StackOutcome::Payload { kind: PayloadKind::Secret, name: "a".into(), id, fate };
    check(&Ok::<_, Refusal>(Answer::Stack(vec![outcome])));
    check(&Ok::<_, Refusal>(Answer::Payload { id, latest: 3 }));
    check(&Ok::<_, Refusal>(Answer::Batch(vec![Ok(Answer::Epoch(7)), Err(Refusal::Conflict("no".into()))])));
}

fn root() -> RootCa {
    RootCa { certificate: "c".into(), key: "k".into() }
}

#[test]
fn a_cluster_survives_with_its_secrets() {
    check(&Record::Cluster(Box::new(Cluster {
        id: ClusterId(1),
        meta: Default::default(),
        spec: ClusterSpec::default(),
        root: root(),
        tokens: JoinTokens::default(),
        gossip: GossipKeys::default(),
        era: 2,
        feature_level: 2,
        unlock_key: Some(UnlockKey([7; 32])),
        former_unlock_key: Some(UnlockKey([9; 32])),
        open_names: vec!["nas.lan".into()],
        addresses: vec![rswarm_types::floating::FloatingAddress {
            address: [192, 0, 2, 50].into(),
            constraints: vec!["node.site==rack".into()],
            holder: Some(NodeId(2)),
            is_paused: true,
        }],
        root_change: Some(RootChange { next: Some(root()), cross: "x".into(), count: 3 }),
    })));
}

#[test]
fn commands_survive() {
    let spec = Arc::new(full_spec());
    let auth = RegistryAuth("secret".into());
    let bodies = [
        Body::Tick,
        Body::RaiseLevel { level: 2, open_names: vec!["nas.lan".into()], is_jump: true },
        Body::UpdateCluster { version: 1, spec: ClusterSpec::default(), unlock_key: Some(UnlockKey([7; 32])) },
        Body::ChangeRoot { next: Box::new(root()), cross: "x".into() },
        Body::AdoptRoot { tokens: JoinTokens { worker: "w".into(), manager: "m".into() } },
        Body::CreateNetwork { id: NetworkId(1), spec: network() },
        Body::CreateService { id: ServiceId(1), spec: Arc::clone(&spec), auth: auth.clone() },
        Body::PromoteService { id: ServiceId(1), spec_version: 9 },
        Body::UpdateService {
            id: ServiceId(1),
            version: 9,
            spec: Arc::clone(&spec),
            auth: None,
            rollback: true,
            revision: 0,
            accept_data: Vec::new(),
        },
        Body::DeployStack(Box::new(StackChange {
            name: "s".into(),
            networks: vec![],
            payloads: vec![new_payload()],
            services: vec![StackService { id: ServiceId(2), spec, auth }],
            prune: true,
            basis: "0f".into(),
            rolls_back_on_failure: true,
            volumes: vec![Default::default()],
            source: None,
            ..Default::default()
        })),
        Body::RollBackStack(rswarm_types::history::StackRollback {
            name: "s".into(),
            to: 3,
            basis: "0f".into(),
            accept_data: Vec::new(),
            with_data: true,
            skipped_volumes: vec!["cache".into()],
        }),
        Body::EndDeploy { stack: "s".into(), number: 4, index: 9, failure: "why".into() },
        Body::CreatePayload(Box::new(new_payload())),
        Body::UpdatePayload {
            id: PayloadId(1),
            version: 2,
            labels: [("a".to_owned(), "b".to_owned())].into(),
            content: Some(new_payload().content),
            is_deploy: true,
        },
        Body::RemovePayload { id: PayloadId(1) },
        Body::Batch(vec![Body::Report { node: NodeId(1), epoch: 2, statuses: Vec::new() }, Body::Tick]),
        Body::SetEdgeVersion { node: NodeId(1), version: 7 },
        Body::SetNodeState {
            node: NodeId(1),
            epoch: 2,
            state: NodeState::Down,
            message: "m".into(),
            grace_until: TimestampMs(3),
            is_awaited: true,
            is_left_behind: true,
        },
        Body::Report {
            node: NodeId(1),
            epoch: 2,
            statuses: vec![(
                TaskId(3),
                TaskStatus { state: TaskState::Failed, exit_code: Some(-1), lacks_space: true, ..Default::default() },
            )],
        },
        Body::SetPlace(Box::new(ContainerNetworks {
            task: TaskId(1),
            node: NodeId(2),
            name: "box".into(),
            networks: full_spec().task.networks,
        })),
        Body::Reconcile(vec![
            Change::CreateTask(Box::new(NewTask {
                slot: Slot::Node(NodeId(4)),
                replaces: Some(TaskId(1)),
                spec_of: Some(TaskId(2)),
                ..Default::default()
            })),
            Change::SetDesired {
                task: TaskId(1),
                version: 2,
                desired: DesiredState::Remove,
                reason: "r".into(),
                kind: None,
            },
            Change::SetUpdateStatus {
                service: ServiceId(1),
                version: 2,
                status: UpdateStatus {
                    state: UpdateState::RollbackPaused,
                    trial: Some(rswarm_types::service::Trial { is_promoted: true, ..Default::default() }),
                    rejected: vec![3],
                    result: Some(rswarm_types::message::UpdateResult::RolledBack),
                    ..Default::default()
                },
            },
            Change::Scale { service: ServiceId(1), version: 2, from: 3, to: 4, reason: "r".into() },
            Change::SetRebalance {
                service: ServiceId(1),
                version: 2,
                rebalance: Rebalance {
                    started: TimestampMs(3),
                    limit: 4,
                    moved: 5,
                    is_over: true,
                    message: "m".into(),
                },
            },
        ]),
    ];
    for body in bodies {
        check(&command(body));
    }
}

#[test]
fn records_of_containers_survive() {
    for restart in [RestartRule::No, RestartRule::OnFailure { max: 3 }, RestartRule::Always, RestartRule::UnlessStopped]
    {
        check(&Standalone {
            id: TaskId(1),
            spec: full_spec().into(),
            image: "busybox".into(),
            restart,
            auto_remove: true,
            closes_input: true,
            wanted_state: WantedState::Stopped,
            stop: StopOrder { signal: "HUP".into(), grace: Some(std::time::Duration::from_secs(1)) },
            created: TimestampMs(1),
            runs: 2,
            restarts: 3,
            streak: 4,
            host: HostAccess {
                joins_network: true,
                leader: "vpn".into(),
                seccomp_profile: "{}".into(),
                privileged: true,
                device_rules: vec!["c 7:128 rwm".into()],
                shares_pid: true,
                shares_ipc: true,
                shares_uts: true,
                shares_cgroups: true,
                shared_memory: Bytes(5),
                domain: "a.b".into(),
                cpu_shares: 2,
                cpu_period_us: 50_000,
                cpu_quota_us: 20_000,
                cpus: "0-1".into(),
                memory_nodes: "0".into(),
                volumes_from: vec!["data:ro".into()],
                volume_driver: "sshfs".into(),
                exposed: vec!["80/tcp".into()],
                links: vec!["db:sql".into()],
                disk_limits: vec![DiskLimit { measure: DiskMeasure::ReadBytes, disk: "/dev/sda".into(), value: 5 }],
                masked_paths: Some(Vec::new()),
                read_only_paths: Some(vec!["/proc/sys".into()]),
                annotations: [("a".into(), "b".into())].into(),
                window: (24, 80),
                cgroup_parent: "/jobs".into(),
                keeps_out_of_memory: true,
                disk_size: Bytes(6),
                ipc: "shareable".into(),
                pid: "container:db".into(),
            }
            .into(),
            last: Some(RunEnd { code: -1, error: "e".into(), at: TimestampMs(5), is_failed_start: true }),
        });
    }
}

#[test]
fn sessions_survive() {
    let description = NodeDescription {
        feature_range: (1, 2),
        tunnel_keys: vec![TunnelKey([1; 32])],
        path_mtu: 1_400,
        ports_max: 3_333,
        pressure: rswarm_types::pressure::Pressure {
            shortages: vec![rswarm_types::pressure::Shortage { largest: "web.1".into(), ..Default::default() }],
            kills: vec![rswarm_types::pressure::MemoryKill {
                service: ServiceId(1),
                task: TaskId(2),
                is_at_limit: true,
            }],
            tightness: 2,
        },
        symptoms: vec![rswarm_types::node::Symptom { service: ServiceId(1), task: Some(TaskId(2)), port: 80 }],
        addresses: vec![six(1)],
        is_leaving: true,
        manager_trouble: "no space left on device".into(),
        volume_plugins: vec!["rexray".into()],
        devices: vec!["a.com/b=c".into()],
        roots: Some(Roots { trusted: "a".into(), signed_by: "b".into() }),
        generic_resources: vec![GenericResource { kind: "gpu".into(), count: 0, names: vec!["a".into()] }],
        images: vec![HeldImage {
            names: vec!["web:1".into()],
            is_local: true,
            namings: vec![Naming { name: "web:1".into(), at: TimestampMs(5), is_local: true, is_untrusted: true }],
            ..HeldImage::default()
        }],
        ..Default::default()
    };
    for up in [
        Up::Open(Box::new(Open { node: NodeId(1), description, sandboxes: vec![TaskId(2)], ..Default::default() })),
        Up::Heartbeat,
        Up::EdgeVersion(7),
        Up::GoingAway(Leaving::Shutdown),
        Up::Volumes { number: 3, reports: vec![Default::default()] },
        Up::AskLeases { uptime: std::time::Duration::from_secs(7) },
        Up::Statuses { number: 3, statuses: vec![(TaskId(1), TaskStatus::default())] },
    ] {
        check(&up);
    }
    for down in [
        Down::Opened { epoch: 1, size_factor: 2 },
        Down::Heartbeat { size_factor: 10 },
        Down::Closed { reason: CloseReason::Clone, message: "m".into(), retry_after: Duration::from_secs(3) },
        Down::Node {
            role: Role::Manager,
            member: MemberId(3),
            control: Control::Full,
            heartbeat: Duration::from_secs(5),
            is_leaving: true,
            roots: Some(Roots { trusted: "a".into(), signed_by: "b".into() }),
        },
        Down::Orders(Box::new(rswarm_types::delta::EncodedOrders {
            own: Delta {
                from: LogId { era: 1, term: 2, index: 3 },
                changed: Assignments { log_id: LogId { era: 1, term: 2, index: 4 }, ..Default::default() },
                gone: Gone {
                    edge: true,
                    tasks: vec![TaskId(1)],
                    networks: vec![NetworkId(2)],
                    services: vec![ServiceId(3)],
                    endpoints: vec![TaskId(4)],
                    peers: vec![NodeId(5)],
                    payloads: vec![(PayloadId(6), 7)],
                    volumes: vec![GroupId(8)],
                },
                edge: Some(std::sync::Arc::new(rswarm_types::edge::changes::EdgeChanges {
                    from: 9,
                    added: rswarm_types::edge::table::EdgeTable { version: 10, ..Default::default() },
                    routes: vec![rswarm_types::edge::changes::Run { start: 1, kept: 2, added: 3 }],
                    ..Default::default()
                })),
            },
            ..Default::default()
        })),
        Down::Settled(Settled { everywhere: u64::MAX, networks: vec![(NetworkId(1), 7), (NetworkId(2), 0)] }),
    ] {
        check(&down);
    }
}

#[test]
fn an_unknown_body_is_an_error_and_never_skipped() {
    let mut pb = command(Body::Tick).to_pb();
    pb.body = Some(pb::Body { body: None });
    assert_eq!(Command::from_pb(pb), Err(WireError::Missing("Body.body")));
    let mut spec = full_spec().to_pb();
    spec.endpoint = Some(pb::EndpointSpec { mode: 99, ..Default::default() });
    assert!(matches!(ServiceSpec::from_pb(spec), Err(WireError::Unknown { .. })));
}

#[test]
fn secrets_are_not_printed() {
    let body = Body::CreateService { id: ServiceId(1), spec: Arc::default(), auth: RegistryAuth("hunter2".into()) };
    assert!(!format!("{:?}", command(body)).contains("hunter2"));
    let body = Body::CreatePayload(Box::new(new_payload()));
    assert!(format!("{:?}", command(body)).contains("(7 bytes)"));
}

#[test]
fn edge_messages_survive_a_round_trip() {
    use rswarm_types::edge::certificate::*;
    use rswarm_types::edge::settings::{AcmeSpec, EdgeSpec};
    use rswarm_types::edge::table::{self, *};

    let (text, key) = (|| "a".to_owned(), || Confidential([1, 2][..].into()));
    let acme = AcmeSpec { challenge: Some(Method::Http01), dns: text(), ..AcmeSpec::default() };
    check(&ClusterSpec {
        edge: EdgeSpec { trusted: vec![net("fd00::/8")], acme, ..EdgeSpec::default() },
        ui: rswarm_types::access::ui::UiSpec { domain: text(), oidc_scopes: vec![text()], ..Default::default() },
        ..Default::default()
    });
    let edge = EdgeStatus { version: 1, http: PortState::Open, https: PortState::Taken(text()), errors: vec![text()] };
    check(&NodeDescription { edge, ..NodeDescription::default() });

    let record = Box::new(ManagedCertificate {
        issued: Some(Issued { chain: vec![key().0], key: key(), ..Issued::default() }),
        order: Some(Order { proof: Some(Proof { method: Method::Dns01, ..Proof::default() }), ..Order::default() }),
        backoff: Some(Backoff { settings: 7, failed_challenge: Some(Method::Http01), ..Backoff::default() }),
        directory: text(),
        order_times: vec![TimestampMs(1)],
        ..ManagedCertificate::default()
    });
    let keys =
        Box::new(EdgeKeys { accounts: vec![Account { key: key(), ..Account::default() }], ..EdgeKeys::default() });
    check(&Record::Certificate(record.clone()));
    check(&Record::EdgeKeys(keys.clone()));
    check(&Body::Edge(EdgeChange::SetCertificate(record)));
    check(&Body::Edge(EdgeChange::SetKeys(keys)));
    check(&Body::Edge(EdgeChange::RemoveCertificate { name: text(), version: 2 }));

    let leaves = [Matcher::Host, Matcher::WildcardHost, Matcher::Path, Matcher::PathPrefix, Matcher::PathBelow];
    let route = Route {
        name: text(),
        matcher: Matcher::Not(Box::new(Matcher::And(vec![Matcher::Or(leaves.map(|leaf| leaf(text())).into())]))),
        priority: -1,
        entry_points: EntryPoints::Both,
        middlewares: vec![
            Middleware::RedirectToHttps { is_permanent: true },
            Middleware::RedirectToHost { host: text(), is_permanent: false },
            Middleware::BasicAuth(BasicAuth { users: key(), ..BasicAuth::default() }),
            Middleware::ForwardAuth(ForwardAuth { service: Some(ServiceId(1)), ..ForwardAuth::default() }),
            Middleware::Headers { request: vec![(text(), String::new())], response: Vec::new() },
            Middleware::StripPrefix(vec![text()]),
            Middleware::AddPrefix(text()),
            Middleware::AllowClients(vec![net("10.0.0.0/8")]),
            Middleware::RateLimit { average: 1, period: Duration::from_secs(2), burst: 3 },
            Middleware::ExtendedForwardAuth(
                ForwardAuth::default(),
                AuthOptions { keeps_method: true, ..Default::default() },
            ),
            Middleware::RedirectUrl { rewrite: Rewrite::default(), is_permanent: true },
            Middleware::ReplacePath(Rewrite { pattern: text(), replacement: String::new() }),
            Middleware::Compress(Compression::default()),
            Middleware::LimitBody(5),
        ],
        backend: Some(Backend {
            scheme: Scheme::H2c,
            sticky: Some(StickyCookie::default()),
            socket: text(),
            can_sleep: true,
            lan_names: vec![text()],
            ..Backend::default()
        }),
    };
    let edge = Arc::new(EdgeTable {
        routes: vec![route],
        splits: vec![(
            ServiceId(2),
            rswarm_types::service::Split {
                spec_version: 3,
                percent: Some(0),
                header: Some(("a".into(), "b".into())),
                cookie: Some(("c".into(), "d".into())),
            },
        )],
        certificates: vec![table::Certificate { names: vec![text()], chain: vec![key().0], key: key() }],
        challenges: vec![Challenge { kind: ChallengeKind::TlsAlpn01, ..Challenge::default() }],
        ..EdgeTable::default()
    });
    let (without, with) = (Assignments::default(), Assignments { edge, ..Assignments::default() });
    for (from, to) in [(&without, &with), (&with, &with), (&with, &without)] {
        let delta = rswarm_types::delta::Delta::between(from, to);
        check(&delta);
        assert_eq!(delta.is_empty(from), from == to);
        assert_eq!(delta.apply(from.clone()).as_ref(), Some(to));
    }
}

#[test]
fn managed_volumes_survive_a_round_trip() {
    use rswarm_types::volume::{self as v, Phase, Step, VolumeChange};

    let (node, text) = (NodeId(1), || "text".to_owned());
    let (entry, at) = (v::EntryId { era: 2, index: 3 }, TimestampMs(4));
    let id = v::CopyId { owned_since: entry, number: 5 };
    let copy = v::CopyLabel { id, at, wall: TimestampMs(6), seal: Some(entry), ..Default::default() };
    let mark = v::Mark { role: v::MarkRole::Sealed, entry, sent: id, ..Default::default() };
    let moving = v::Move { to: node, began: entry, limit: Bytes(7), is_drain: true, ..Default::default() };
    let source = v::RestoreSource::Backup { target: text(), repository: "db".into(), at: Some(at), volume: None };
    let restore = v::Restore { to: node, source, ..Default::default() };
    let answers = vec![v::MarkAnswer { node, mark: Some(mark.clone()) }];
    for (phase, origin, purpose) in [
        (Phase::Ready, v::Origin::Adopted, v::Purpose::Standby),
        (Phase::Copying(moving.clone()), v::Origin::Moved { copy }, v::Purpose::Move),
        (Phase::Stopping(moving), v::Origin::Promoted { copy: id }, v::Purpose::Backup),
        (Phase::Restoring(restore), v::Origin::Restored { entry }, v::Purpose::Former { until: at }),
        (Phase::Fencing { to: node }, v::Origin::Confirmed, v::Purpose::Standby),
        (Phase::Unconfirmed { reason: text(), answers }, v::Origin::Adopted, v::Purpose::Standby),
        (Phase::Releasing { removes_data: true }, v::Origin::Adopted, v::Purpose::Standby),
    ] {
        let replicas = vec![v::Replica { node, purpose, copy: Some(copy), ..Default::default() }];
        let group = v::VolumeGroup { owner: Some(node), phase, origin, replicas, ..Default::default() };
        check(&Record::VolumeGroup(Box::new(group.clone())));
        let images = vec![(text(), RegistryAuth("auth".into()))];
        let volumes = [v::VolumeOrders { group, images, ..Default::default() }].into();
        check(&Assignments { volumes, ..Assignments::default() });
    }
    let steps = [
        Step::Extend { volumes: vec![text()] },
        Step::Split { id: rswarm_types::GroupId(9), volumes: vec![text()] },
        Step::SetReplicas { replicas: vec![(node, v::Purpose::Backup)] },
        Step::Begin { to: node, limit: Bytes(7), is_drain: true },
        Step::BeginRestore { to: node, source: v::RestoreSource::Kept { id: KeptId(8), volume: Some(text()) } },
        Step::Stop,
        Step::Switch,
        Step::Cancel { reason: text() },
        Step::Revoke { to: node },
        Step::Promote { to: node, copy: id, is_owner_off: true },
        Step::Confirm { owner: node },
        Step::StartBackup { node, maintains: true },
        Step::FailBackup { reason: text() },
        Step::Release { removes_data: true },
    ];
    let backup = Some(v::BackupSettings { target: text(), before: Some(Default::default()), ..Default::default() });
    // A setting with the default value differs from a missing one.
    let settings = v::VolumeSettings { drain: Some(v::DrainPolicy::Move), backup, ..Default::default() };
    let report = |work: v::Work, backup: v::BackupWork| v::VolumeReport {
        mark: Some(mark.clone()),
        size: Some(Bytes(0)),
        work: Some((entry, work)),
        backup: Some((entry, backup)),
        failed_sends: vec![(node, text())],
        hook_error: Some((entry, text())),
        ..Default::default()
    };
    let reports = vec![
        report(v::Work::Running(Default::default()), v::BackupWork::Running(Default::default())),
        report(v::Work::Done(Default::default()), v::BackupWork::Ended(Default::default())),
        report(v::Work::Failed(text()), v::BackupWork::Ended(Default::default())),
    ];
    let others = [
        VolumeChange::SetPolicy(Box::new(v::VolumePolicy { name: text(), stack: "shop".into(), settings })),
        VolumeChange::Adopt { id: GroupId(9), volumes: vec![text()], owner: None },
        VolumeChange::Report { node, epoch: 10, reports },
        VolumeChange::RemoveKept { id: KeptId(8) },
        VolumeChange::SetTarget(Box::default()),
        VolumeChange::RemoveTarget { name: text() },
        VolumeChange::Verified { group: Default::default(), target: text(), damage: text() },
        VolumeChange::ClusterBackup { target: text(), node, result: Some(Box::default()) },
    ];
    let steps = steps.map(|step| VolumeChange::Step { group: GroupId(9), after: entry, step });
    for change in steps.into_iter().chain(others).map(Box::new) {
        for body in [Body::Volume(change.clone()), Body::Reconcile(vec![Change::Volume(change)])] {
            check(&command(body));
        }
    }
}
