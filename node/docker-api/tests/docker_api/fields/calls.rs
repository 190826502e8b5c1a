//! The requests to the API, with valid values, and the daemon's responses.

use std::sync::Arc;

use bollard_stubs::models::{
    AuthConfig, ConfigSpec, ContainerConfig, ContainerCreateBody, ContainerUpdateBody, ExecConfig, ExecStartConfig,
    NetworkConnectRequest, NetworkCreateRequest, NetworkDisconnectRequest, NodeSpec, SecretSpec, ServiceSpec,
    SwarmInitRequest, SwarmJoinRequest, SwarmSpec, SwarmUnlockRequest, VolumeCreateRequest,
};
use bollard_stubs::query_parameters::*;
use prost::Message;
use rswarm_api::container::{ContainerState, ContainerView, MountPoint};
use rswarm_api::pb::enter_message::Message as Told;
use rswarm_api::{Wire, pb};
use rswarm_types::cluster::Meta;
use rswarm_types::network::{LocalNetwork, Network};
use rswarm_types::node::Node;
use rswarm_types::payload::{Payload, PayloadSpec};
use rswarm_types::service::Service;
use rswarm_types::session::{LogBatch, LogLine};
use rswarm_types::spec::{ANONYMOUS_LABEL, ClusterSpec, Mount, NetworkDriver, NetworkSpec, ServiceSpec as Spec};
use rswarm_types::standalone::Standalone;
use rswarm_types::task::Task;
use rswarm_types::{ClusterId, NetworkId, NodeId, PayloadId, ServiceId, TaskId};
use serde::Serialize;
use serde::de::DeserializeOwned;
use serde_json::{Value, json};

use super::model::{Field, fields, names};

/// A sequence of requests. One of them is sent repeatedly, each time with a change to another field.
#[derive(Default)]
pub struct Call {
    /// Request lines and bodies. `ID` stands for the id in the first response.
    pub requests: Vec<(&'static str, Value)>,
    /// Index of the request that is changed.
    pub changed: usize,
    pub fields: Vec<Field>,
    pub options: Vec<&'static str>,
    /// Fields and options that correctly have no effect, each with the reason. Options start with a question mark.
    pub idle: Vec<(&'static str, &'static str)>,
}

impl Call {
    pub fn line(&self) -> &str {
        self.requests[self.changed].0
    }

    pub fn object(&self) -> &Value {
        &self.requests[self.changed].1
    }

    fn of<T: DeserializeOwned>(self) -> Self {
        Self { fields: fields::<T>(), ..self }
    }

    fn with<T: Default + Serialize>(self) -> Self {
        Self { options: names::<T>(), ..self }
    }

    fn idle(mut self, more: Idle) -> Self {
        self.idle.extend(more);
        self
    }

    fn then(mut self, line: &'static str, object: Value) -> Self {
        self.requests.push((line, object));
        self
    }

    /// Selects the last request as the one that is changed.
    fn changed(self) -> Self {
        Self { changed: self.requests.len() - 1, ..self }
    }
}

fn call(line: &'static str, object: Value) -> Call {
    Call { requests: vec![(line, object)], ..Call::default() }
}

/// Valid values for fields, or for objects that contain them, if the generated value is invalid or the default. Each
/// row applies to all paths that end with its first column.
pub const VALUES: &[(&str, &str)] = &[
    ("AttachStdout", "false"),
    ("Capabilities", r#"[["tpu"]]"#),
    ("Condition", r#""none""#),
    ("Config/0/AuxiliaryAddresses", r#"{"a":"10.9.0.8"}"#),
    ("Config/0/Gateway", r#""10.9.0.9""#),
    ("Config/0/IPRange", r#""10.9.0.0/25""#),
    ("Config/0/Subnet", r#""10.8.0.0/24""#),
    ("Configs/0/Runtime", "{}"),
    ("ConfigID", r#""0000000000000000000000001""#),
    ("ConsoleSize", "[24,80]"),
    ("Data", r#""eWk=""#),
    ("DefaultAddrPool", r#"["10.64.0.0/10"]"#),
    ("DetachKeys", r#""ctrl-""#),
    ("DeviceRequests/0/Driver", r#""amd""#),
    ("Dns", r#"["10.0.0.1"]"#),
    ("Driver/Name", r#""x""#),
    ("Driver/Options", r#"{"k":"x"}"#),
    ("DriverConfig/Name", r#""x""#),
    ("EnableIPv4", "false"),
    ("ExtraHosts", r#"["a:10.0.0.1"]"#),
    ("FailureAction", r#""continue""#),
    ("GID", r#""5""#),
    ("HostIp", r#""127.0.0.1""#),
    ("HostPort", r#""82""#),
    ("Hosts", r#"["10.0.0.1 a"]"#),
    ("IPAM/Driver", r#""x""#),
    ("IPv4Address", r#""10.0.0.5""#),
    ("IPv6Address", r#""fd00::5""#),
    ("Interval", "1000000000"),
    ("IpcMode", r#""host""#),
    ("Isolation", r#""hyperv""#),
    ("LinkLocalIPs", r#"["169.254.1.1"]"#),
    ("LogDriver/Name", r#""x""#),
    ("MacAddress", r#""02:00:00:00:00:01""#),
    ("Mounts/0/Type", r#""bind""#),
    ("Nameservers", r#"["10.0.0.1"]"#),
    ("PidMode", r#""host""#),
    ("Runtime", r#""x""#),
    ("SecretID", r#""0000000000000000000000001""#),
    ("StartInterval", "1000000000"),
    ("StartPeriod", "1000000000"),
    ("StorageOpt", r#"{"size":"1g"}"#),
    ("Templating/Name", r#""golang""#),
    ("Timeout", "1000000000"),
    ("Tmpfs", r#"{"/t":"size=1m"}"#),
    ("TmpfsOptions/Options", r#"[["exec"]]"#),
    ("UID", r#""5""#),
    ("UTSMode", r#""host""#),
    ("UsernsMode", r#""private""#),
    ("Driver", r#""macvlan""#),
];

/// Objects that the test puts into a request before it sets a field, because some fields are invalid or have no effect
/// without them. Each row contains the field, and the path and value of the object. The row also applies to all fields
/// inside its field.
pub const BESIDE: &[(&str, (&str, &str))] = &[
    ("BlkioWeightDevice", ("BlkioWeightDevice/0", r#"{"Path":"/dev/a","Weight":100}"#)),
    ("BlkioDeviceReadBps", ("BlkioDeviceReadBps/0", r#"{"Path":"/dev/a","Rate":100}"#)),
    ("BlkioDeviceWriteBps", ("BlkioDeviceWriteBps/0", r#"{"Path":"/dev/a","Rate":100}"#)),
    ("BlkioDeviceReadIOps", ("BlkioDeviceReadIOps/0", r#"{"Path":"/dev/a","Rate":100}"#)),
    ("BlkioDeviceWriteIOps", ("BlkioDeviceWriteIOps/0", r#"{"Path":"/dev/a","Rate":100}"#)),
    ("CpuPeriod", ("HostConfig", r#"{"CpuQuota":50000}"#)),
    ("IPAM/Config", ("IPAM/Config/0", r#"{"Subnet":"10.9.0.0/24"}"#)),
    ("PortBindings", ("PortBindings", r#"{"80/tcp":[{"HostPort":"81"}]}"#)),
    ("RestartPolicy/MaximumRetryCount", ("RestartPolicy", r#"{"Name":"on-failure"}"#)),
    ("Shell", ("", r#"{"Image":"busybox","Healthcheck":{"Test":["CMD-SHELL","true"]}}"#)),
    ("AutoLockManagers", ("EncryptionConfig", r#"{"AutoLockManagers":false}"#)),
    ("Driver/Name", ("Driver", r#"{"Name":""}"#)),
    ("Driver/Options", ("Driver", r#"{"Name":""}"#)),
    ("Templating/Name", ("Templating", r#"{"Name":""}"#)),
    ("Templating/Options", ("Templating", r#"{"Name":"golang"}"#)),
];

type Idle = &'static [(&'static str, &'static str)];

/// Fields for a new container.
const IN_CONTAINERS: Idle = &[
    ("AttachStdin", ATTACH),
    ("AttachStdout", ATTACH),
    ("AttachStderr", ATTACH),
    ("ArgsEscaped", "for Windows"),
    ("OnBuild", "containers have no build triggers"),
    ("ContainerIDFile", "the client writes it"),
];
const ATTACH: &str = "it says what the client is going to attach to";
/// Fields for a container's connection to a network.
const ON_NETWORKS: Idle = &[
    ("NetworkID", SHOWN),
    ("EndpointID", SHOWN),
    ("Gateway", SHOWN),
    ("IPAddress", SHOWN),
    ("IPPrefixLen", SHOWN),
    ("IPv6Gateway", SHOWN),
    ("GlobalIPv6Address", SHOWN),
    ("GlobalIPv6PrefixLen", SHOWN),
    ("DNSNames", SHOWN),
];
const SHOWN: &str = "Docker only shows it, and clients send it back";
const MANIFESTS: &str = "only Docker's containerd image store has them";

/// Values for options where 1 is invalid or the default.
pub const OPTIONS: &[(&str, &str)] = &[
    ("filters", r#"{"label":{"nobody":true}}"#),
    ("platform", "linux/s390x"),
    ("platforms", r#"{"os":"linux","architecture":"s390x"}"#),
    ("signal", "TERM"),
    ("detachKeys", "ctrl-"),
    ("pause", "0"),
    ("condition", "removed"),
    ("scope", "local"),
    ("rollback", "previous"),
    ("registryAuthFrom", "previous-spec"),
    ("type", "volume"),
    ("since", "2"),
    ("until", "2"),
    ("version", "2"),
    ("buildargs", r#"{"a":"b"}"#),
    ("labels", r#"{"a":"b"}"#),
    ("cachefrom", r#"["a"]"#),
    ("outputs", r#"[{"Type":"cacheonly"}]"#),
];

/// Returns all requests that have fields or options.
pub fn calls() -> Vec<Call> {
    let none = || json!({});
    let image = || json!({ "Image": "busybox" });
    let service = || json!({ "Name": "web", "TaskTemplate": { "ContainerSpec": image() } });
    let command = || json!({ "Cmd": ["true"], "AttachStdout": true });
    let ask = |line| call(line, json!({}));
    vec![
        call("POST /containers/create", image())
            .then("POST /containers/ID/attach?stream=1&stdin=1&stdout=1", none())
            .of::<ContainerCreateBody>()
            .with::<CreateContainerOptions>()
            .idle(IN_CONTAINERS)
            .idle(ON_NETWORKS),
        ask("POST /containers/box/update").of::<ContainerUpdateBody>(),
        call("POST /containers/box/exec", command()).then("POST /exec/ID/start", none()).of::<ExecConfig>(),
        call("POST /containers/box/exec", command())
            .then("POST /exec/ID/start", none())
            .changed()
            .of::<ExecStartConfig>(),
        ask("GET /containers/json").with::<ListContainersOptions>(),
        ask("GET /containers/box/json").with::<InspectContainerOptions>(),
        ask("DELETE /containers/box").with::<RemoveContainerOptions>(),
        ask("POST /containers/box/kill").with::<KillContainerOptions>(),
        ask("GET /containers/box/logs?stdout=1&stderr=1").with::<LogsOptions>(),
        ask("POST /containers/prune").with::<PruneContainersOptions>(),
        ask("POST /containers/box/rename?name=old").with::<RenameContainerOptions>(),
        ask("POST /containers/box/resize").with::<ResizeContainerTTYOptions>(),
        ask("POST /containers/box/restart").with::<RestartContainerOptions>(),
        ask("POST /containers/old/start").with::<StartContainerOptions>().idle(&[("?detachKeys", "attach has them")]),
        ask("POST /containers/box/stop").with::<StopContainerOptions>(),
        ask("GET /containers/box/stats?stream=0").with::<StatsOptions>(),
        ask("GET /containers/box/top").with::<TopOptions>(),
        ask("POST /containers/box/wait").with::<WaitContainerOptions>(),
        ask("POST /containers/box/attach?stream=1&stdout=1&stderr=1").with::<AttachContainerOptions>(),
        ask("GET /containers/box/archive?path=/a").with::<DownloadFromContainerOptions>(),
        ask("HEAD /containers/box/archive?path=/a").with::<ContainerArchiveInfoOptions>(),
        ask("PUT /containers/box/archive?path=/a").with::<UploadToContainerOptions>(),
        ask("POST /commit?container=old").of::<ContainerConfig>().with::<CommitContainerOptions>(),
        ask("POST /images/create?fromImage=busybox&tag=2").with::<CreateImageOptions>().idle(&[
            ("?repo", "of an import"),
            ("?message", "of an import"),
            ("?changes", "of an import"),
        ]),
        ask("POST /images/create?fromSrc=-").with::<CreateImageOptions>().idle(&[("?fromImage", "of a pull")]),
        ask("GET /images/json").with::<ListImagesOptions>().idle(&[
            ("?all", "there are no images between those of a build"),
            ("?digests", "they are always shown"),
            ("?manifests", MANIFESTS),
        ]),
        ask("GET /images/busybox/json").with::<InspectImageOptions>().idle(&[("?manifests", MANIFESTS)]),
        ask("GET /images/busybox/history").with::<ImageHistoryOptions>(),
        ask("GET /images/busybox/get").with::<ExportImageOptions>(),
        ask("GET /images/get?names=busybox").with::<ExportImagesOptions>(),
        ask("DELETE /images/busybox").with::<RemoveImageOptions>().idle(&[("?noprune", "parents always stay")]),
        ask("POST /images/busybox/push").with::<PushImageOptions>(),
        ask("POST /images/busybox/tag?repo=a").with::<TagImageOptions>(),
        ask("POST /build")
            .with::<BuildImageOptions>()
            .idle(&[("?rm", "steps leave no containers"), ("?forcerm", "steps leave no containers")]),
        ask("POST /build/prune").with::<PruneBuildOptions>(),
        ask("POST /images/load")
            .with::<ImportImageOptions>()
            .idle(&[("?quiet", "nothing is told but what was loaded")]),
        ask("POST /images/prune").with::<PruneImagesOptions>(),
        ask("GET /images/search?term=a").with::<SearchImagesOptions>(),
        call("POST /networks/create", json!({ "Name": "front", "EnableIPv4": true })).of::<NetworkCreateRequest>(),
        call("POST /networks/create", json!({ "Name": "front", "Driver": "overlay", "EnableIPv4": true }))
            .of::<NetworkCreateRequest>(),
        call("POST /networks/back/connect", json!({ "Container": "box" }))
            .of::<NetworkConnectRequest>()
            .idle(ON_NETWORKS),
        call("POST /networks/back/disconnect", json!({ "Container": "box" })).of::<NetworkDisconnectRequest>(),
        ask("GET /networks").with::<ListNetworksOptions>(),
        ask("GET /networks/back?scope=swarm").with::<InspectNetworkOptions>(),
        ask("POST /networks/prune").with::<PruneNetworksOptions>(),
        call("POST /volumes/create", json!({ "Name": "data" })).of::<VolumeCreateRequest>(),
        ask("GET /volumes").with::<ListVolumesOptions>(),
        ask("DELETE /volumes/data").with::<RemoveVolumeOptions>(),
        ask("POST /volumes/prune").with::<PruneVolumesOptions>(),
        call("POST /services/create", service()).of::<ServiceSpec>(),
        call("POST /services/web/update?version=5", service())
            .of::<ServiceSpec>()
            .with::<UpdateServiceOptions>()
            .idle(&[("?registryAuthFrom", "a service has one login for all its specs")]),
        ask("GET /services").with::<ListServicesOptions>(),
        ask("GET /services/web").with::<InspectServiceOptions>(),
        ask("GET /services/web/logs?stdout=1&stderr=1").with::<ServiceLogsOptions>(),
        ask("GET /tasks").with::<ListTasksOptions>(),
        ask("GET /tasks/1/logs?stdout=1&stderr=1").with::<TaskLogsOptions>(),
        call("POST /swarm/init", json!({ "ListenAddr": "0.0.0.0:2377" })).of::<SwarmInitRequest>(),
        call(
            "POST /swarm/join",
            json!({ "RemoteAddrs": ["10.0.0.1"], "JoinToken": "y", "ListenAddr": "0.0.0.0:2377" }),
        )
        .of::<SwarmJoinRequest>(),
        call("POST /swarm/update?version=5", json!({ "EncryptionConfig": { "AutoLockManagers": true } }))
            .of::<SwarmSpec>()
            .with::<UpdateSwarmOptions>(),
        ask("POST /swarm/unlock").of::<SwarmUnlockRequest>(),
        ask("POST /swarm/leave").with::<LeaveSwarmOptions>(),
        ask("GET /nodes").with::<ListNodesOptions>(),
        ask("POST /nodes/m1/update?version=5").of::<NodeSpec>().with::<UpdateNodeOptions>(),
        ask("DELETE /nodes/m1").with::<DeleteNodeOptions>(),
        call("POST /secrets/create", json!({ "Name": "pw", "Data": "eA==" })).of::<SecretSpec>(),
        call("POST /secrets/pw/update?version=5", json!({ "Data": "eA==" }))
            .of::<SecretSpec>()
            .with::<UpdateSecretOptions>(),
        ask("GET /secrets").with::<ListSecretsOptions>(),
        call("POST /configs/create", json!({ "Name": "pw", "Data": "eA==" })).of::<ConfigSpec>(),
        call("POST /configs/pw/update?version=5", json!({ "Data": "eA==" }))
            .of::<ConfigSpec>()
            .with::<UpdateConfigOptions>(),
        ask("GET /configs").with::<ListConfigsOptions>(),
        ask("GET /events?until=3").with::<EventsOptions>(),
        ask("GET /system/df").with::<DataUsageOptions>(),
        ask("POST /auth").of::<AuthConfig>(),
    ]
}

fn encoded(message: &impl Message) -> Vec<u8> {
    message.encode_to_vec()
}

/// Returns the daemon's response to a call. Most calls that change something get an empty message.
pub fn replies(call: &str) -> Vec<Vec<u8>> {
    let meta = Meta { version: 5, ..Meta::default() };
    let spec = || Arc::new(Spec { name: "web".into(), ..Spec::default() });
    let service = || Service { id: ServiceId(1), meta, spec: spec(), ..Service::default() };
    let network = |driver| {
        let spec = NetworkSpec { name: "back".into(), driver, ..NetworkSpec::default() };
        Network { id: NetworkId(1), spec, ..Network::default() }
    };
    let payload = || Payload {
        id: PayloadId(1),
        meta,
        spec: PayloadSpec { name: "pw".into(), ..Default::default() },
        ..Default::default()
    };
    let view = || pb::ServiceView { service: Some(service().to_pb()), running: 1, ..Default::default() };
    let node =
        || pb::NodeView { node: Some(Node { id: NodeId(1), meta, ..Node::default() }.to_pb()), ..Default::default() };
    let container = |id, name: &str, state| ContainerView {
        id: TaskId(id),
        name: name.into(),
        image: "busybox".into(),
        state,
        mounts: vec![MountPoint::from(&Mount { source: "data".into(), ..Mount::default() })],
        ..Default::default()
    };
    let image = || pb::Image { id: "sha256:0123".into(), tags: vec!["busybox:latest".into()], ..Default::default() };
    let log = |is_stderr| LogLine { at_ns: 5_000_000_000, text: b"hello".to_vec(), is_stderr, ..LogLine::default() };
    let volumes = || pb::VolumeList {
        volumes: vec![
            pb::Volume { name: "data".into(), ..Default::default() },
            pb::Volume {
                name: "0".repeat(64),
                labels: [(ANONYMOUS_LABEL.to_owned(), String::new())].into(),
                ..Default::default()
            },
        ],
    };
    vec![match call {
        "NodeApi/Info" => {
            let (version, swarm_state, architecture) = ("0.3.0".into(), "active".into(), "x86_64".into());
            encoded(&pb::NodeInfo { version, swarm_state, architecture, engine: "e".into(), ..Default::default() })
        }
        "NodeApi/InspectContainer" => {
            let record = Standalone { id: TaskId(1), spec: spec(), runs: 1, ..Standalone::default() };
            encoded(&pb::ContainerDetails {
                record: Some(record.to_pb()),
                state: "running".into(),
                pid: 9,
                ..Default::default()
            })
        }
        "NodeApi/Containers" => {
            let old = pb::Container { created_at: 1, ..container(2, "old", ContainerState::Exited).to_pb() };
            encoded(&pb::ContainerList { containers: vec![container(1, "box", ContainerState::Running).to_pb(), old] })
        }
        "NodeApi/RunContainer" => {
            let made = pb::run_progress::Made { id: TaskId(1).to_string() };
            encoded(&pb::RunProgress { progress: Some(pb::run_progress::Progress::Made(made)) })
        }
        "NodeApi/Enter" => {
            let said = [
                Told::Started(pb::enter_message::Started { tty: false }),
                Told::Output(bytes::Bytes::from_static(b"PID CMD\n1 a\n")),
                Told::Errors(bytes::Bytes::from_static(b"oh\n")),
                Told::Usage(pb::ContainerUsage { cpu_ns: 1, ..Default::default() }),
                Told::Usage(pb::ContainerUsage { cpu_ns: 2, ..Default::default() }),
                Told::End(pb::enter_message::End::default()),
            ];
            return said.map(|message| encoded(&pb::EnterMessage { message: Some(message) })).into();
        }
        "NodeApi/Events" => {
            encoded(&pb::Event { kind: "container".into(), action: "start".into(), at: 1, ..Default::default() })
        }
        "ControlApi/Events" => return Vec::new(),
        "NodeApi/ContainerLogs" | "ControlApi/Logs" => {
            return [LogBatch::Lines(vec![log(false), log(true)]), LogBatch::Last]
                .map(|batch| encoded(&batch.to_pb()))
                .into();
        }
        "NodeApi/Build" => {
            let result = pb::BuildResult { id: image().id, ..Default::default() };
            encoded(&pb::BuildOutput { output: Some(pb::build_output::Output::Result(result)) })
        }
        "NodeApi/ListImages" => encoded(&pb::ImageList { images: vec![image()], size: 0 }),
        "NodeApi/InspectImage" => {
            encoded(&pb::ImageDetails { image: Some(image()), config: b"{}".to_vec().into(), ..Default::default() })
        }
        "NodeApi/ListVolumes" | "NodeApi/MeasureVolumes" => encoded(&volumes()),
        "NodeApi/ListNetworks" => {
            let local = LocalNetwork { network: network(NetworkDriver::Bridge), ..LocalNetwork::default() };
            encoded(&pb::LocalNetworkList { networks: vec![local.to_pb()], overlays: Vec::new() })
        }
        "NodeApi/CreateNetwork" => encoded(&network(NetworkDriver::Bridge).to_pb()),
        "NodeApi/Init" => encoded(&pb::InitReply { node: NodeId(1).to_pb(), ..Default::default() }),
        "ControlApi/ListNetworks" => {
            let mut ingress = network(NetworkDriver::Overlay);
            (ingress.id, ingress.spec.name, ingress.spec.ingress) = (NetworkId(2), "ingress".into(), true);
            encoded(&pb::NetworkList { networks: vec![network(NetworkDriver::Overlay).to_pb(), ingress.to_pb()] })
        }
        "ControlApi/GetCluster" => {
            let (meta, spec) = (Some(meta.to_pb()), Some(ClusterSpec::default().to_pb()));
            let (root, tokens, gossip) = (Some(Default::default()), Some(Default::default()), Some(Default::default()));
            encoded(&pb::Cluster { id: ClusterId(1).to_pb(), meta, spec, root, tokens, gossip, ..Default::default() })
        }
        "ControlApi/CreateService" | "ControlApi/UpdateService" => {
            encoded(&pb::ServiceAnswer { id: ServiceId(1).to_pb(), ..Default::default() })
        }
        "ControlApi/GetService" => encoded(&view()),
        "ControlApi/ListServices" => encoded(&pb::ServiceList { services: vec![view()], next: None }),
        "ControlApi/GetTask" => encoded(&Task { id: TaskId(1), spec: spec(), ..Task::default() }.to_pb()),
        "ControlApi/ListTasks" => encoded(&pb::TaskList {
            tasks: vec![Task { id: TaskId(1), service: ServiceId(1), spec: spec(), ..Task::default() }.to_pb()],
            ..Default::default()
        }),
        "ControlApi/GetNode" => encoded(&node()),
        "ControlApi/ListNodes" => encoded(&pb::NodeList { nodes: vec![node()], next: None }),
        "ControlApi/GetPayload" | "ControlApi/CreatePayload" | "ControlApi/UpdatePayload" => {
            encoded(&payload().to_pb())
        }
        "ControlApi/ListPayloads" => encoded(&pb::PayloadList { payloads: vec![payload().to_pb()] }),
        _ => Vec::new(),
    }]
}
