//! Docker's `Service` object.

use std::borrow::Cow;
use std::collections::BTreeMap;
use std::net::IpAddr;
use std::time::Duration;

use rswarm_types::limits::STOP_GRACE_MS;
use rswarm_types::network::Network;
use rswarm_types::service::{Rebalance, Revision, Service, UpdateStatus};
use rswarm_types::spec::{
    Dependency, EndpointMode, EndpointSpec, Placement, PublishMode, RestartPolicy, ServiceMode, ServiceSpec, TaskSpec,
    UpdateConfig, format_wait,
};
use rswarm_types::{NetworkId, Ratio};

use super::as_given::{PortNames, lacks_endpoint, restored};
use super::container::container;
use super::{nanos, object, ports};
use crate::json::{Json, Object, list};
use crate::time::rfc3339;

/// Networks by id, to look up names and prefix lengths.
pub type Networks = BTreeMap<NetworkId, Network>;

/// Whether unset fields are shown with Docker's defaults.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Defaults {
    Shown,
    /// Omit unset fields, for clients that compare the spec or send it back.
    LeftOut,
}

/// Returns a service with Docker's defaults for unset fields.
pub fn service(service: &Service, networks: &Networks) -> Json {
    service_with(service, networks, Defaults::Shown)
}

/// Returns a service with or without Docker's defaults for unset fields.
pub fn service_with(service: &Service, networks: &Networks, defaults: Defaults) -> Json {
    let spec = |one: &ServiceSpec| restored(spec(one, defaults), &one.as_given, defaults);
    let present = spec(&service.spec);
    let endpoint = if lacks_endpoint(&present) { Object::new() } else { endpoint_spec(&service.spec) };
    let endpoint = Object::new()
        .with("Spec", endpoint)
        .with_some("Ports", ports(&service.ports, &PortNames::of(&service.spec)))
        .with_some("VirtualIPs", virtual_ips(service, networks));
    object(&service.id.to_string(), &service.meta)
        .with("Spec", present)
        .with_some("PreviousSpec", service.previous.as_ref().map(|previous| spec(previous)))
        .with("Endpoint", endpoint)
        .with_some("UpdateStatus", service.update.as_ref().map(update_status))
        .with_some("Rebalance", service.rebalance.as_ref().map(rebalance))
        .with_some("JobStatus", service.spec.mode.is_job().then(|| job_status(service)))
        .with_some("Revision", service.revision)
        .with_some("RevisionAuthor", &service.author)
        .with_some(
            "Revisions",
            list(&service.revisions, |revision| {
                let Revision { number, spec: former, replaced_at, author, .. } = revision;
                let replaced_at = rfc3339(*replaced_at);
                Object::new()
                    .with("Number", *number)
                    .with("ReplacedAt", replaced_at)
                    .with_some("Author", author)
                    .with("Spec", spec(former))
            }),
        )
        .into()
}

/// Returns the virtual IPs, with one entry for each network and IP version.
fn virtual_ips(service: &Service, networks: &Networks) -> Json {
    let vips = service.vips.iter();
    let mut all: Vec<(NetworkId, IpAddr)> =
        vips.flat_map(|vip| vip.addresses.iter().map(|address| (vip.network, address))).collect();
    let is_on_mesh = service.ports.iter().any(|port| port.mode == PublishMode::Ingress);
    if all.is_empty() && is_on_mesh && service.spec.endpoint.mode == EndpointMode::Vip {
        // Clients also expect an entry for services that are only on the ingress network, where all services share one
        // address.
        let mesh = networks.values().filter(|network| network.spec.ingress);
        all.extend(mesh.flat_map(|mesh| mesh.blocks.iter().map(|block| (mesh.id, block.gateway))));
    }
    list(&all, |(network, address)| {
        let addr = with_length(*address, networks.get(network));
        Object::new().with("NetworkID", network.to_string()).with("Addr", addr)
    })
}

/// Returns an address with the prefix length of its network, e.g. `10.0.1.5/24`.
pub(super) fn with_length(address: IpAddr, network: Option<&Network>) -> String {
    let mut blocks = network.into_iter().flat_map(|network| &network.blocks);
    match blocks.find(|block| block.subnet.contains(&address)) {
        Some(block) => format!("{address}/{}", block.subnet.prefix_len()),
        None => address.to_string(),
    }
}

/// Returns a spec in the usual form. [`super::as_given`] explains the difference from the client's form.
pub(super) fn spec(spec: &ServiceSpec, defaults: Defaults) -> Object {
    let mode = match spec.mode {
        ServiceMode::Replicated { replicas } => {
            Object::new().with("Replicated", Object::new().with("Replicas", replicas))
        }
        ServiceMode::Global => Object::new().with("Global", Object::new()),
        ServiceMode::ReplicatedJob { completions, max_concurrent } => {
            let concurrent = if max_concurrent == 0 { completions } else { max_concurrent };
            let job = Object::new().with("MaxConcurrent", concurrent).with("TotalCompletions", completions);
            Object::new().with("ReplicatedJob", job)
        }
        ServiceMode::GlobalJob => Object::new().with("GlobalJob", Object::new()),
    };
    let config = |config: &Option<UpdateConfig>| match defaults {
        _ if spec.mode.is_job() => None,
        Defaults::Shown => Some(update_config(&config.unwrap_or_default())),
        Defaults::LeftOut => config.as_ref().map(update_config),
    };
    Object::new()
        .with("Name", &spec.name)
        .with("Labels", &spec.labels)
        .with("TaskTemplate", task_spec(&spec.task, defaults))
        .with("Mode", mode)
        .with_some("UpdateConfig", config(&spec.update))
        .with_some("RollbackConfig", config(&spec.rollback))
        .with("EndpointSpec", endpoint_spec(spec))
        .with_some("Autoscale", spec.autoscale.as_ref().map(ToString::to_string))
        .with_some("Priority", (!spec.priority.is_empty()).then(|| spec.priority.to_string()))
        .with_some("AllowFrom", list(&spec.allow_from, ToString::to_string))
        .with_some("Egress", list(&spec.egress, ToString::to_string))
        .with_some("Stateful", spec.is_stateful)
        .with_some("ParallelStart", spec.starts_in_parallel)
        .with_some(
            "Schedule",
            spec.schedule.as_ref().map(|schedule| {
                Object::new()
                    .with("Cron", &schedule.cron)
                    .with_some("TimeZone", &schedule.time_zone)
                    .with("Overlap", schedule.overlap.to_string())
            }),
        )
        .with_some(
            "DependsOn",
            list(&spec.depends_on, |dependency| {
                let Dependency { service, condition } = dependency;
                Object::new().with("Service", service).with("Condition", condition.to_string())
            }),
        )
}

/// Returns the spec of a service's tasks.
pub fn task_template(spec: &ServiceSpec) -> Json {
    let shown = Object::new().with("TaskTemplate", task_spec(&spec.task, Defaults::Shown));
    let shown = restored(shown, &spec.as_given, Defaults::Shown);
    shown.get("TaskTemplate").cloned().unwrap_or(Json::Null)
}

fn task_spec(task: &TaskSpec, defaults: Defaults) -> Object {
    let mut shown = Cow::Borrowed(&task.container);
    let is_restart_shown = defaults == Defaults::Shown || task.restart != RestartPolicy::default();
    if defaults == Defaults::Shown && shown.stop_grace.is_none() {
        shown.to_mut().stop_grace = Some(Duration::from_millis(STOP_GRACE_MS));
    }
    Object::new()
        .with("ContainerSpec", container(&shown, defaults))
        .with("Resources", resources(task))
        .with_some("RestartPolicy", is_restart_shown.then(|| restart(&task.restart, defaults)))
        .with("Placement", placement(&task.placement))
        .with_some(
            "Networks",
            list(&task.networks, |attachment| {
                Object::new()
                    .with("Target", &attachment.target)
                    .with_some("Aliases", &attachment.aliases)
                    .with_some("DriverOpts", &attachment.driver_opts)
            }),
        )
        .with_some(
            "LogDriver",
            task.log_driver
                .as_ref()
                .map(|driver| Object::new().with_some("Name", &driver.name).with_some("Options", &driver.options)),
        )
        .with("ForceUpdate", task.force_update)
        .with("Runtime", "container")
}

fn resources(task: &TaskSpec) -> Object {
    let resources = &task.resources;
    // A limit of 0 (no swap) is also shown.
    let given = |object: Object, key: &'static str, value: Option<Json>| match value {
        Some(value) => object.with(key, value),
        None => object.with_some(key, Json::Null),
    };
    let shown = Object::new()
        .with(
            "Limits",
            Object::new()
                .with_some("NanoCPUs", resources.limit_cpu.0)
                .with_some("MemoryBytes", resources.limit_memory.0)
                .with_some("Pids", resources.limit_pids),
        )
        .with(
            "Reservations",
            Object::new()
                .with_some("NanoCPUs", resources.reserve_cpu.0)
                .with_some("MemoryBytes", resources.reserve_memory.0)
                .with_some(
                    "GenericResources",
                    list(&task.generic_resources, |(kind, count)| match kind.split_once('=') {
                        Some((kind, name)) => {
                            let spec = Object::new().with("Kind", kind).with("Value", name);
                            Object::new().with("NamedResourceSpec", spec)
                        }
                        None => {
                            let spec = Object::new().with("Kind", kind).with("Value", *count);
                            Object::new().with("DiscreteResourceSpec", spec)
                        }
                    }),
                ),
        );
    let shown = given(shown, "SwapBytes", resources.limit_swap.map(Json::from));
    given(shown, "MemorySwappiness", resources.swappiness.map(Json::from))
}

fn restart(policy: &RestartPolicy, defaults: Defaults) -> Object {
    let shown = Object::new()
        .with("Condition", policy.condition.to_string())
        .with("Delay", nanos(policy.delay))
        .with("MaxAttempts", policy.max_attempts);
    match defaults {
        Defaults::Shown => shown.with_some("Window", nanos(policy.window)),
        // Clients that compare specs always send all four fields.
        Defaults::LeftOut => shown.with("Window", nanos(policy.window)),
    }
}

fn placement(placement: &Placement) -> Object {
    Object::new()
        .with_some("Constraints", &placement.constraints)
        .with_some(
            "Preferences",
            list(&placement.preferences, |preference| {
                Object::new().with("Spread", Object::new().with("SpreadDescriptor", &preference.descriptor))
            }),
        )
        .with_some("MaxReplicas", placement.max_replicas_per_node)
        .with_some("VolumeWait", placement.volume_wait.map(format_wait))
        .with_some(
            "Platforms",
            list(&placement.platforms, |platform| {
                Object::new().with("Architecture", &platform.architecture).with("OS", &platform.os)
            }),
        )
}

/// Returns a whole number without a fraction, as Go does.
fn ratio(Ratio(millionths): Ratio) -> Json {
    let all = Ratio::ALL.0;
    match millionths % all {
        0 => Json::from(millionths / all),
        _ => Json::Decimal(f64::from(millionths) / f64::from(all)),
    }
}

fn update_config(config: &UpdateConfig) -> Object {
    Object::new()
        .with("Parallelism", config.parallelism)
        .with_some("Delay", nanos(config.delay))
        .with("FailureAction", config.failure_action.to_string())
        .with("Monitor", nanos(config.monitor))
        .with("MaxFailureRatio", ratio(config.max_failure_ratio))
        .with("Order", config.order.to_string())
        .with_some("ProgressDeadline", nanos(config.progress_deadline))
}

fn endpoint_spec(spec: &ServiceSpec) -> Object {
    let EndpointSpec { mode, balance, ports: published, access } = &spec.endpoint;
    Object::new()
        .with("Mode", mode.to_string())
        .with_some("Affinity", balance.by_client.then(|| balance.affinity()))
        .with_some("Prefer", (balance.prefers_local || balance.ignores_sites).then(|| balance.prefer()))
        .with_some("Ports", ports(published, &PortNames::of(spec)))
        .with_some("PortAllow", &access.allow.iter().map(ToString::to_string).collect::<Vec<_>>())
        .with_some("PortSites", &access.sites)
}

fn rebalance(rebalance: &Rebalance) -> Object {
    Object::new()
        .with("Over", rebalance.is_over)
        .with("Moved", rebalance.moved)
        .with_some("Limit", rebalance.limit)
        .with_some("Message", &rebalance.message)
}

/// Returns the status of a job. Each change of its task template starts a new run.
fn job_status(service: &Service) -> Object {
    let last_run = (service.last_run.0 > 0).then(|| rfc3339(service.last_run));
    let iteration = Object::new().with("Index", service.revision.max(1) - 1);
    Object::new().with("JobIteration", iteration).with_some("LastExecution", last_run)
}

fn update_status(status: &UpdateStatus) -> Object {
    let time = |at: rswarm_types::TimestampMs| (at.0 > 0).then(|| rfc3339(at));
    Object::new()
        .with("State", status.state.to_string())
        .with_some("StartedAt", time(status.started_at))
        .with_some("CompletedAt", time(status.completed_at))
        .with("Message", &status.message)
}
