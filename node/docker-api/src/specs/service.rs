//! Reads Docker's `ServiceSpec` object.

use std::collections::BTreeMap;
use std::time::Duration;

use bollard_stubs::models::{
    EndpointPortConfig, EndpointSpec as GivenEndpoint, GenericResources, GenericResourcesInner,
    NetworkAttachmentConfig, ServiceSpec as GivenSpec, ServiceSpecMode, TaskSpec as GivenTask, TaskSpecContainerSpec,
    TaskSpecContainerSpecPrivileges, TaskSpecPlacement, TaskSpecResources, TaskSpecRestartPolicy,
};
use rswarm_types::payload::PayloadKind;
use rswarm_types::spec::container::{DnsConfig, UNCONFINED};
use rswarm_types::spec::{
    ContainerSpec, EndpointMode, EndpointSpec, FailureAction, FileRef, HostEntry, LogDriver, Mount, NetworkAttachment,
    Placement, Platform, PortConfig, Privileges, Protocol, PublishMode, Resources, RestartCondition, RestartPolicy,
    ServiceMode, ServiceSpec, SpreadPreference, TaskSpec, UpdateConfig, UpdateOrder,
};
use rswarm_types::{Bytes, NanoCpus, Ratio};
use serde_json::Value;

use super::container::{capabilities, health, isolation, mounts, ulimits};
use super::{Read, count, duration, is_set, later, map, parsed, word};
use crate::answer::ApiError;
use crate::docker_json::as_given;
use crate::request::typed;

/// Reads a service's spec. Settings for which Docker's objects have no field are copied from `now`, the current spec.
///
/// # Errors
/// If a field has an invalid value, or rswarm does not support it.
pub fn service_spec(mut given: Value, now: Option<&ServiceSpec>) -> Read<ServiceSpec> {
    // A rollback that fails cannot roll back, so it pauses. Docker's schema lacks this value, but Docker accepts it.
    if let Some(action) = given.pointer_mut("/RollbackConfig/FailureAction").filter(|action| **action == "rollback") {
        *action = "pause".into();
    }
    let given: GivenSpec = typed(given)?;
    let mut spec = usual_form(given.clone())?;
    if let Some(now) = now {
        keep(&mut spec, now);
    }
    spec.as_given = as_given(&given, &spec);
    Ok(spec)
}

fn usual_form(given: GivenSpec) -> Read<ServiceSpec> {
    let task = given.task_template.unwrap_or_default();
    let mode = mode(given.mode)?;
    let update = given.update_config.map(|given| {
        let order = word::<UpdateOrder>("UpdateConfig.Order", given.order)?;
        let action = word::<FailureAction>("UpdateConfig.FailureAction", given.failure_action)?;
        let times = (given.delay, given.monitor);
        update_config("UpdateConfig", given.parallelism, times, given.max_failure_ratio, order, action)
    });
    let rollback = given.rollback_config.map(|given| {
        let order = word::<UpdateOrder>("RollbackConfig.Order", given.order)?;
        let action = word::<FailureAction>("RollbackConfig.FailureAction", given.failure_action)?;
        let times = (given.delay, given.monitor);
        update_config("RollbackConfig", given.parallelism, times, given.max_failure_ratio, order, action)
    });
    Ok(ServiceSpec {
        name: given.name.unwrap_or_default(),
        labels: map(given.labels),
        task: self::task(task, given.networks)?,
        mode,
        // Jobs have no rolling updates, but clients send these settings anyway.
        update: update.transpose()?.filter(|_| !mode.is_job()),
        rollback: rollback.transpose()?.filter(|_| !mode.is_job()),
        endpoint: endpoint(given.endpoint_spec.unwrap_or_default())?,
        ..ServiceSpec::default()
    })
}

/// Copies the settings for which Docker's objects have no field.
fn keep(spec: &mut ServiceSpec, now: &ServiceSpec) {
    // The patterns name every field, so that a new one does not compile until somebody has decided whether it stays.
    #[rustfmt::skip]
    let ServiceSpec {
        name: _, labels: _, task, mode: _, autoscale, update, rollback, canary, endpoint, depends_on, schedule,
        is_stateful, starts_in_parallel, priority, as_given: _, shows_uname: _, compose, one_off,
        allow_from, egress,
    } = now;
    #[rustfmt::skip]
    let TaskSpec {
        container, resources, generic_resources: _, restart: _, placement, networks: _, log_driver: _,
        force_update: _,
    } = task;
    #[rustfmt::skip]
    let ContainerSpec {
        image: _, labels: _, command: _, args: _, env: _, hostname: _, dir: _, user: _, groups: _, privileges, tty: _,
        open_stdin: _, read_only: _, stop_signal: _, stop_grace: _, healthcheck: _, mounts, hosts: _, dns: _, init: _,
        sysctls: _, cap_add: _, cap_drop: _, ulimits: _, oom_score_adj: _, files, devices, host, hooks,
    } = container;
    #[rustfmt::skip]
    let Resources {
        limit_cpu: _, limit_memory, limit_swap, swappiness, limit_pids: _, reserve_cpu: _, reserve_memory: _,
    } = resources;
    #[rustfmt::skip]
    let Placement {
        constraints: _, preferences: _, max_replicas_per_node: _, platforms: _, volume_wait,
    } = placement;
    #[rustfmt::skip]
    let Privileges {
        no_new_privileges: _, seccomp_unconfined: _, selinux_disabled: _, apparmor: _, shares_users,
    } = privileges;
    #[rustfmt::skip]
    let EndpointSpec {
        mode: _, balance, ports, access,
    } = endpoint;
    spec.autoscale.clone_from(autoscale);
    spec.depends_on.clone_from(depends_on);
    (spec.compose, spec.one_off) = (compose.clone(), one_off.clone());
    spec.canary.clone_from(canary);
    spec.is_stateful = *is_stateful;
    spec.priority = *priority;
    spec.allow_from.clone_from(allow_from);
    spec.egress.clone_from(egress);
    spec.starts_in_parallel = *starts_in_parallel;
    let container = &mut spec.task.container;
    container.devices.clone_from(devices);
    container.host.clone_from(host);
    container.hooks.clone_from(hooks);
    for mount in &mut container.mounts {
        let old = mounts.iter().find(|old| old.source == mount.source && !old.bind.project_path.is_empty());
        old.into_iter().for_each(|old| mount.bind.clone_from(&old.bind));
    }
    container.privileges.shares_users = *shares_users;
    if *is_stateful {
        container.mounts.iter_mut().filter(|mount| !mounts.contains(mount)).for_each(Mount::divide);
    }
    spec.schedule = schedule.clone().filter(|_| spec.mode.is_job());
    spec.endpoint.balance = *balance;
    spec.endpoint.access.clone_from(access);
    spec.endpoint.renumber_lists(ports);
    for port in &mut spec.endpoint.ports {
        let same = ports.iter().find(|old| PortConfig { address: None, ..**old } == *port);
        let PortConfig { protocol: _, target: _, published: _, mode: _, address, range: _ } = port;
        *address = same.and_then(|old| old.address);
    }
    for (config, old) in [(&mut spec.update, update), (&mut spec.rollback, rollback)] {
        if let (Some(config), Some(old)) = (config, old) {
            #[rustfmt::skip]
            let UpdateConfig {
                parallelism: _, delay: _, failure_action: _, monitor: _, max_failure_ratio: _, order: _,
                progress_deadline,
            } = old;
            config.progress_deadline = *progress_deadline;
        }
    }
    spec.task.placement.volume_wait = *volume_wait;
    let resources = &mut spec.task.resources;
    resources.limit_swap = resources.limit_swap.or(limit_swap.filter(|_| *limit_memory == resources.limit_memory));
    resources.swappiness = resources.swappiness.or(*swappiness);
    for file in &mut spec.task.container.files {
        let is_same = |old: &&FileRef| (old.kind, old.id, &old.target) == (file.kind, file.id, &file.target);
        if let Some(old) = files.iter().find(is_same) {
            let FileRef {
                kind: _,
                source: _,
                id: _,
                version,
                target: _,
                uid: _,
                gid: _,
                mode: _,
                on_update,
                is_archive,
                fills,
                original,
                env,
            } = old;
            (file.is_archive, file.fills, file.original) = (*is_archive, fills.clone(), original.clone());
            (file.version, file.on_update, file.env) = (*version, on_update.clone(), env.clone());
        }
    }
}

fn mode(given: Option<ServiceSpecMode>) -> Read<ServiceMode> {
    let given = given.unwrap_or_default();
    let named = [
        given.replicated.is_some(),
        given.global.is_some(),
        given.replicated_job.is_some(),
        given.global_job.is_some(),
    ];
    if named.into_iter().filter(|is| *is).count() > 1 {
        return Err(ApiError::invalid("must specify only one service mode"));
    }
    if given.global.is_some() {
        return Ok(ServiceMode::Global);
    }
    if given.global_job.is_some() {
        return Ok(ServiceMode::GlobalJob);
    }
    if let Some(job) = given.replicated_job {
        let max_concurrent = count("MaxConcurrent", job.max_concurrent.or(Some(1)))?;
        let total = job.total_completions.map(|total| count("TotalCompletions", Some(total))).transpose()?;
        let completions = total.unwrap_or(max_concurrent);
        // rswarm uses 0 to run all tasks at the same time.
        let max_concurrent = if max_concurrent == completions { 0 } else { max_concurrent };
        return Ok(ServiceMode::ReplicatedJob { completions, max_concurrent });
    }
    let replicas = given.replicated.and_then(|replicated| replicated.replicas);
    Ok(ServiceMode::Replicated { replicas: count("Replicas", replicas.or(Some(1)))? })
}

fn update_config(
    field: &str,
    parallelism: Option<i64>,
    (delay, monitor): (Option<i64>, Option<i64>),
    ratio: Option<f64>,
    order: UpdateOrder,
    failure_action: FailureAction,
) -> Read<UpdateConfig> {
    let ratio = ratio.unwrap_or_default();
    if !(0.0..=1.0).contains(&ratio) {
        return Err(ApiError::invalid(format!("invalid {field}.MaxFailureRatio {ratio}: must be 0 to 1")));
    }
    let default = UpdateConfig::default();
    Ok(UpdateConfig {
        parallelism: count(&format!("{field}.Parallelism"), parallelism)?,
        delay: duration(&format!("{field}.Delay"), delay)?.unwrap_or_default(),
        failure_action,
        monitor: duration(&format!("{field}.Monitor"), monitor)?.unwrap_or(default.monitor),
        // The result is at most a million, so it fits.
        max_failure_ratio: Ratio((ratio * f64::from(Ratio::ALL.0)).round() as u32),
        order,
        progress_deadline: default.progress_deadline,
    })
}

fn task(given: GivenTask, old_networks: Option<Vec<NetworkAttachmentConfig>>) -> Read<TaskSpec> {
    let is_container = matches!(given.runtime.as_deref(), None | Some("" | "container"));
    later(!is_container || is_set(given.plugin_spec.as_ref()), "a service that runs plugins (Runtime, PluginSpec)")?;
    later(is_set(given.network_attachment_spec.as_ref()), "NetworkAttachmentSpec")?;
    let Some(container) = given.container_spec else {
        return Err(ApiError::invalid("mismatched Runtime and *Spec fields"));
    };
    let networks = given.networks.filter(|networks| !networks.is_empty()).or(old_networks).unwrap_or_default();
    let log_driver = given
        .log_driver
        .map(|driver| LogDriver { name: driver.name.unwrap_or_default(), options: map(driver.options) });
    let mut resources = given.resources.unwrap_or_default();
    let generic = resources.reservations.as_mut().and_then(|reserved| reserved.generic_resources.take());
    Ok(TaskSpec {
        container: self::container(container)?,
        resources: self::resources(resources)?,
        generic_resources: generic_resources(generic.unwrap_or_default())?,
        restart: restart(given.restart_policy)?,
        placement: placement(given.placement.unwrap_or_default())?,
        networks: networks.into_iter().map(attachment).collect(),
        log_driver: log_driver.filter(|driver| *driver != LogDriver::default()),
        force_update: given.force_update.unwrap_or_default(),
    })
}

fn attachment(given: NetworkAttachmentConfig) -> NetworkAttachment {
    NetworkAttachment {
        target: given.target.unwrap_or_default(),
        aliases: given.aliases.unwrap_or_default(),
        driver_opts: map(given.driver_opts),
    }
}

fn container(given: TaskSpecContainerSpec) -> Read<ContainerSpec> {
    let mut files = Vec::new();
    for secret in given.secrets.unwrap_or_default() {
        let file = secret.file.unwrap_or_default();
        let (names, owner) = ((secret.secret_id, secret.secret_name), (file.uid, file.gid));
        files.push(file_ref(PayloadKind::Secret, names, file.name, owner, file.mode)?);
    }
    for config in given.configs.unwrap_or_default() {
        later(config.runtime.is_some(), "a config that the runtime reads (Configs.Runtime)")?;
        let file = config.file.unwrap_or_default();
        let (names, owner) = ((config.config_id, config.config_name), (file.uid, file.gid));
        files.push(file_ref(PayloadKind::Config, names, file.name, owner, file.mode)?);
    }
    let dns = given.dns_config.unwrap_or_default();
    let nameservers = dns.nameservers.unwrap_or_default();
    let oom_score_adj = given.oom_score_adj.unwrap_or_default();
    isolation(given.isolation.as_ref())?;
    Ok(ContainerSpec {
        host: Default::default(),
        image: given.image.unwrap_or_default(),
        labels: map(given.labels),
        command: given.command.unwrap_or_default(),
        args: given.args.unwrap_or_default(),
        env: given.env.unwrap_or_default(),
        hostname: given.hostname.unwrap_or_default(),
        dir: given.dir.unwrap_or_default(),
        user: given.user.unwrap_or_default(),
        groups: given.groups.unwrap_or_default(),
        privileges: privileges(given.privileges.unwrap_or_default())?,
        tty: given.tty.unwrap_or_default(),
        open_stdin: given.open_stdin.unwrap_or_default(),
        read_only: given.read_only.unwrap_or_default(),
        stop_signal: given.stop_signal.unwrap_or_default(),
        // 0 is a valid value: there is no grace period.
        stop_grace: given
            .stop_grace_period
            .map(|nanos| count("StopGracePeriod", Some(nanos)))
            .transpose()?
            .map(Duration::from_nanos),
        healthcheck: health(given.health_check)?,
        mounts: mounts(given.mounts)?,
        hosts: hosts(given.hosts.unwrap_or_default())?,
        dns: DnsConfig {
            nameservers: nameservers.iter().map(|text| parsed("nameserver", text)).collect::<Read<_>>()?,
            search: dns.search.unwrap_or_default(),
            options: dns.options.unwrap_or_default(),
        },
        init: given.init,
        sysctls: map(given.sysctls),
        cap_add: capabilities(given.capability_add),
        cap_drop: capabilities(given.capability_drop),
        ulimits: ulimits(given.ulimits),
        oom_score_adj: i32::try_from(oom_score_adj).map_err(|_| ApiError::invalid("invalid OomScoreAdj"))?,
        files,
        devices: Vec::new(),
        hooks: Vec::new(),
    })
}

fn file_ref(
    kind: PayloadKind,
    (id, name): (Option<String>, Option<String>),
    target: Option<String>,
    (uid, gid): (Option<String>, Option<String>),
    mode: Option<u32>,
) -> Read<FileRef> {
    let name = name.unwrap_or_default();
    let owner = |field: &str, given: Option<String>| match given.as_deref() {
        None | Some("") => Ok(0),
        Some(text) => parsed(field, text),
    };
    let mut file = FileRef::new(kind, &name);
    if let Some(id) = id.filter(|id| !id.is_empty()) {
        file.id = parsed(&format!("{kind} id"), &id)?;
    }
    file.target = target.filter(|target| !target.is_empty()).unwrap_or(name);
    (file.uid, file.gid) = (owner("UID", uid)?, owner("GID", gid)?);
    file.mode = mode.unwrap_or(file.mode);
    Ok(file)
}

/// Reads lines of the form `ADDRESS NAME…`, as in `/etc/hosts`.
fn hosts(given: Vec<String>) -> Read<Vec<HostEntry>> {
    let mut hosts = Vec::new();
    for line in given {
        let mut words = line.split_whitespace();
        let address = parsed("host's address", words.next().unwrap_or_default())?;
        hosts.extend(words.map(|name| HostEntry { name: name.into(), address }));
    }
    Ok(hosts)
}

fn privileges(given: TaskSpecContainerSpecPrivileges) -> Read<Privileges> {
    later(is_set(given.credential_spec.as_ref()), "CredentialSpec, which is for Windows,")?;
    let context = given.se_linux_context.unwrap_or_default();
    let labels = [&context.user, &context.role, &context.typ, &context.level];
    later(labels.into_iter().flatten().any(|label| !label.is_empty()), "an SELinuxContext")?;
    let seccomp = given.seccomp.unwrap_or_default();
    let has_profile = seccomp.profile.is_some_and(|profile| !profile.is_empty());
    let seccomp = seccomp.mode.map(|mode| mode.to_string()).unwrap_or_default();
    later(has_profile || seccomp == "custom", "a service's own Seccomp profile")?;
    let armor = given.app_armor.and_then(|armor| armor.mode).map(|mode| mode.to_string()).unwrap_or_default();
    Ok(Privileges {
        no_new_privileges: given.no_new_privileges.unwrap_or_default(),
        seccomp_unconfined: seccomp == "unconfined",
        selinux_disabled: context.disable.unwrap_or_default(),
        apparmor: if armor == "disabled" { UNCONFINED.to_owned() } else { String::new() },
        shares_users: false,
    })
}

fn generic_resources(given: GenericResources) -> Read<BTreeMap<String, u64>> {
    let counted = |resource: GenericResourcesInner| {
        if let Some(named) = resource.named_resource_spec {
            return Ok((format!("{}={}", named.kind.unwrap_or_default(), named.value.unwrap_or_default()), 1));
        }
        let wanted = resource.discrete_resource_spec.unwrap_or_default();
        Ok((wanted.kind.unwrap_or_default(), count("Reservations.GenericResources", wanted.value)?))
    };
    given.into_iter().map(counted).collect()
}

fn resources(given: TaskSpecResources) -> Read<Resources> {
    let limits = given.limits.unwrap_or_default();
    let reserved = given.reservations.unwrap_or_default();
    let swappiness = given.memory_swappiness.map(|percent| count("MemorySwappiness", Some(percent))).transpose()?;
    Ok(Resources {
        limit_cpu: NanoCpus(count("Limits.NanoCPUs", limits.nano_cpus)?),
        limit_memory: Bytes(count("Limits.MemoryBytes", limits.memory_bytes)?),
        limit_swap: given.swap_bytes,
        swappiness: swappiness.map(|percent| u32::try_from(percent).unwrap_or(u32::MAX)),
        limit_pids: count("Limits.Pids", limits.pids)?,
        reserve_cpu: NanoCpus(count("Reservations.NanoCPUs", reserved.nano_cpus)?),
        reserve_memory: Bytes(count("Reservations.MemoryBytes", reserved.memory_bytes)?),
    })
}

fn restart(given: Option<TaskSpecRestartPolicy>) -> Read<RestartPolicy> {
    let default = RestartPolicy::default();
    let Some(given) = given else { return Ok(default) };
    let delay = given.delay.map(|nanos| count("RestartPolicy.Delay", Some(nanos))).transpose()?;
    Ok(RestartPolicy {
        condition: word::<RestartCondition>("RestartPolicy.Condition", given.condition)?,
        delay: delay.map_or(default.delay, Duration::from_nanos),
        max_attempts: count("RestartPolicy.MaxAttempts", given.max_attempts)?,
        window: duration("RestartPolicy.Window", given.window)?.unwrap_or_default(),
    })
}

fn placement(given: TaskSpecPlacement) -> Read<Placement> {
    let preferences = given.preferences.unwrap_or_default().into_iter().filter_map(|preference| preference.spread);
    let platform = |given: bollard_stubs::models::Platform| Platform {
        os: given.os.unwrap_or_default(),
        architecture: given.architecture.unwrap_or_default(),
    };
    Ok(Placement {
        constraints: given.constraints.unwrap_or_default(),
        preferences: preferences
            .map(|spread| SpreadPreference { descriptor: spread.spread_descriptor.unwrap_or_default() })
            .collect(),
        max_replicas_per_node: count("MaxReplicas", given.max_replicas)?,
        platforms: given.platforms.unwrap_or_default().into_iter().map(platform).collect(),
        volume_wait: None,
    })
}

fn endpoint(given: GivenEndpoint) -> Read<EndpointSpec> {
    Ok(EndpointSpec {
        mode: word::<EndpointMode>("EndpointSpec.Mode", given.mode)?,
        ports: given.ports.unwrap_or_default().into_iter().map(port).collect::<Read<_>>()?,
        ..EndpointSpec::default()
    })
}

/// Reads a port number, which must fit into 16 bits.
pub(super) fn port_number(field: &str, given: Option<i64>) -> Read<u16> {
    let given = given.unwrap_or_default();
    u16::try_from(given).map_err(|_| ApiError::invalid(format!("invalid {field} {given}: must be 0-65535")))
}

pub(super) fn protocol(text: &str) -> Read<Protocol> {
    match text {
        "" | "tcp" => Ok(Protocol::Tcp),
        "udp" => Ok(Protocol::Udp),
        "sctp" => Ok(Protocol::Sctp),
        _ => Err(ApiError::invalid(format!("invalid protocol \"{text}\": must be tcp, udp or sctp"))),
    }
}

fn port(given: EndpointPortConfig) -> Read<PortConfig> {
    Ok(PortConfig {
        protocol: protocol(given.protocol.as_ref().map_or("", AsRef::as_ref))?,
        target: port_number("TargetPort", given.target_port)?,
        published: port_number("PublishedPort", given.published_port)?,
        mode: word::<PublishMode>("PublishMode", given.publish_mode)?,
        ..PortConfig::default()
    })
}

#[cfg(test)]
mod tests {
    use std::collections::BTreeMap;

    use rswarm_types::PayloadId;
    use rswarm_types::service::Service;
    use rswarm_types::spec::{
        Balance, BindOptions, Dependency, Healthcheck, Mount, MountKind, OnUpdate, Schedule, TmpfsOptions, Ulimit,
        VolumeOptions,
    };

    use super::*;
    use crate::docker_json::{Defaults, Networks, service_with};

    fn texts(words: &[&str]) -> Vec<String> {
        words.iter().map(|word| (*word).to_owned()).collect()
    }

    fn labels() -> BTreeMap<String, String> {
        BTreeMap::from([("com.docker.stack.namespace".into(), "st".into())])
    }

    /// Returns a spec with a value for every field that Docker has.
    fn docker_spec() -> ServiceSpec {
        let mounts = vec![
            Mount {
                kind: MountKind::Bind,
                source: "/srv".into(),
                target: "/srv".into(),
                read_only: true,
                bind: BindOptions {
                    propagation: "rslave".into(),
                    non_recursive: true,
                    create_source: true,
                    writable_below: true,
                    project_path: String::new(),
                    volume: Default::default(),
                },
                ..Mount::default()
            },
            Mount {
                source: "data".into(),
                target: "/data".into(),
                volume: VolumeOptions {
                    no_copy: true,
                    labels: labels(),
                    subpath: "a".into(),
                    options: BTreeMap::from([("type".into(), "nfs".into())]),
                    ..VolumeOptions::default()
                },
                ..Mount::default()
            },
            Mount {
                kind: MountKind::Tmpfs,
                target: "/tmp".into(),
                tmpfs: TmpfsOptions { size: Bytes(1 << 20), mode: Some(0o700), ..Default::default() },
                ..Mount::default()
            },
        ];
        let secret =
            FileRef { id: PayloadId(7), uid: 5, gid: 6, mode: 0o400, ..FileRef::new(PayloadKind::Secret, "pw") };
        let config = FileRef { id: PayloadId(8), target: "/etc/a".into(), ..FileRef::new(PayloadKind::Config, "a") };
        let container = ContainerSpec {
            hooks: Vec::new(),
            host: Default::default(),
            image: "nginx:1.27@sha256:00".into(),
            labels: labels(),
            command: texts(&["/bin/app"]),
            args: texts(&["serve", "--now"]),
            env: texts(&["A=1"]),
            hostname: "h-{{.Task.Slot}}".into(),
            dir: "/tmp".into(),
            user: "33".into(),
            groups: texts(&["5"]),
            privileges: Privileges {
                no_new_privileges: true,
                seccomp_unconfined: true,
                selinux_disabled: true,
                shares_users: false,
                apparmor: UNCONFINED.into(),
            },
            tty: true,
            open_stdin: true,
            read_only: true,
            stop_signal: "SIGINT".into(),
            stop_grace: Some(Duration::from_secs(3)),
            healthcheck: Some(Healthcheck {
                test: texts(&["CMD", "true"]),
                interval: Some(Duration::from_secs(1)),
                retries: 2,
                ..Healthcheck::default()
            }),
            mounts,
            hosts: vec![HostEntry { name: "db".into(), address: "10.0.0.5".parse().unwrap() }],
            dns: DnsConfig {
                nameservers: vec!["1.1.1.1".parse().unwrap()],
                search: texts(&["a.b"]),
                options: texts(&["ndots:1"]),
            },
            init: Some(true),
            sysctls: BTreeMap::from([("net.core.somaxconn".into(), "1024".into())]),
            cap_add: texts(&["NET_ADMIN"]),
            cap_drop: texts(&["ALL"]),
            ulimits: vec![Ulimit { name: "nofile".into(), soft: 1, hard: 2 }],
            oom_score_adj: -5,
            files: vec![secret, config],
            devices: Vec::new(),
        };
        let task = TaskSpec {
            container,
            resources: Resources {
                limit_cpu: NanoCpus(500_000_000),
                limit_memory: Bytes(64 << 20),
                limit_pids: 9,
                reserve_cpu: NanoCpus(1),
                reserve_memory: Bytes(2),
                ..Resources::default()
            },
            generic_resources: BTreeMap::from([("gpu".into(), 2), ("gpu=A".into(), 1)]),
            restart: RestartPolicy {
                condition: RestartCondition::OnFailure,
                delay: Duration::from_secs(1),
                max_attempts: 3,
                window: Duration::from_secs(9),
            },
            placement: Placement {
                constraints: texts(&["node.role==manager"]),
                preferences: vec![SpreadPreference { descriptor: "node.labels.zone".into() }],
                max_replicas_per_node: 2,
                platforms: vec![Platform { os: "linux".into(), architecture: "amd64".into() }],
                volume_wait: None,
            },
            networks: vec![NetworkAttachment { target: "n1".into(), aliases: texts(&["web"]), ..Default::default() }],
            log_driver: Some(LogDriver {
                name: "json-file".into(),
                options: BTreeMap::from([("max-size".into(), "1m".into())]),
            }),
            force_update: 4,
        };
        let update = UpdateConfig { parallelism: 0, max_failure_ratio: Ratio(250_000), ..UpdateConfig::default() };
        let port = PortConfig {
            protocol: Protocol::Udp,
            target: 53,
            published: 5_353,
            mode: PublishMode::Host,
            ..PortConfig::default()
        };
        ServiceSpec {
            name: "web".into(),
            labels: labels(),
            task,
            mode: ServiceMode::Replicated { replicas: 3 },
            update: Some(update),
            rollback: Some(UpdateConfig { order: UpdateOrder::StartFirst, ..update }),
            endpoint: EndpointSpec { mode: EndpointMode::DnsRr, ports: vec![port], ..EndpointSpec::default() },
            ..ServiceSpec::default()
        }
    }

    /// Returns the spec after a client has read it and sent it back unchanged.
    fn sent_back(spec: &ServiceSpec, now: Option<&ServiceSpec>) -> ServiceSpec {
        let service = Service { spec: spec.clone().into(), ..Service::default() };
        let shown = serde_json::to_value(service_with(&service, &Networks::new(), Defaults::LeftOut)).unwrap();
        service_spec(shown["Spec"].clone(), now).unwrap()
    }

    #[test]
    fn a_spec_that_is_sent_back_unchanged_stays_the_same() {
        let files_as_told = |mut spec: ServiceSpec| {
            spec.task.container.files.iter_mut().for_each(|file| file.version = 0);
            spec
        };
        let plain = ServiceSpec { name: "plain".into(), ..ServiceSpec::default() };
        let job =
            ServiceSpec { mode: ServiceMode::ReplicatedJob { completions: 5, max_concurrent: 2 }, ..plain.clone() };
        for spec in [docker_spec(), plain, job.clone(), ServiceSpec { mode: ServiceMode::GlobalJob, ..job }] {
            assert_eq!(sent_back(&spec, None), files_as_told(spec.clone()), "{}", spec.mode);
        }
    }

    #[test]
    fn an_update_keeps_fields_that_docker_lacks() {
        let mut spec = docker_spec();
        spec.depends_on = vec![Dependency { service: "db".into(), ..Dependency::default() }];
        spec.endpoint.balance = Balance { by_client: true, prefers_local: true, ignores_sites: false };
        spec.endpoint.ports[0].address = Some([127, 0, 0, 1].into());
        spec.task.placement.volume_wait = Some(Duration::from_secs(60));
        spec.task.resources.limit_swap = Some(0);
        spec.task.resources.swappiness = Some(0);
        spec.update.as_mut().unwrap().progress_deadline = Duration::from_secs(90);
        spec.canary = Some(Default::default());
        (spec.task.container.files[0].version, spec.task.container.files[0].on_update) = (3, OnUpdate::Keep);
        (spec.is_stateful, spec.starts_in_parallel) = (true, true);
        spec.autoscale = rswarm_types::parse::parse_autoscale("max=3,cpu=70").unwrap();
        spec.task.container.devices = vec!["nvidia.com/gpu=0".into()];
        assert_eq!(sent_back(&spec, Some(&spec)), spec);
        let mode = ServiceMode::GlobalJob;
        let schedule = Some(Schedule { cron: "* * * * *".into(), ..Schedule::default() });
        let job = ServiceSpec { mode, schedule, ..ServiceSpec::default() };
        assert_eq!(sent_back(&job, Some(&job)), job);
    }

    #[test]
    fn a_lower_case_mode_is_accepted() {
        let given = r#"{"Mode":{"replicated":{"Replicas":2}},"TaskTemplate":{"ContainerSpec":{"Image":"a"}}}"#;
        let spec = service_spec(serde_json::from_str(given).unwrap(), None).unwrap();
        assert_eq!(spec.mode, ServiceMode::Replicated { replicas: 2 });
    }

    #[test]
    fn unsupported_fields_are_refused_by_name() {
        let wrong = |spec: &str| service_spec(serde_json::from_str(spec).unwrap(), None).unwrap_err();
        let with = |field: &str| format!("{{\"TaskTemplate\":{{\"ContainerSpec\":{{{field}}}}}}}");
        for (spec, code, words) in [
            ("{}".to_owned(), 400, "mismatched Runtime and *Spec fields"),
            (r#"{"Mode":{"Global":{},"Replicated":{}}}"#.to_owned(), 400, "only one service mode"),
            (r#"{"Mode":{"Replicated":{"Replicas":-1}}}"#.to_owned(), 400, "Replicas -1"),
            (r#"{"TaskTemplate":{"Runtime":"plugin"}}"#.to_owned(), 501, "plugins"),
            (with(r#""Privileges":{"SELinuxContext":{"Type":"x"}}"#), 501, "SELinux"),
            (with(r#""Mounts":[{"Type":"npipe"}]"#), 400, "npipe"),
            (with(r#""Hosts":["nowhere db"]"#), 400, "nowhere"),
            (with(r#""Env":"A=1""#), 400, "invalid JSON"),
        ] {
            let refused = wrong(&spec);
            assert!(refused.code.as_u16() == code && refused.text.contains(words), "{spec}: {refused:?}");
        }
    }
}
