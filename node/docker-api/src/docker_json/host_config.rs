//! Docker's `HostConfig` object: the settings for running a standalone container on its node.

use rswarm_api::{Wire, WireError, pb};
use rswarm_types::Bytes;
use rswarm_types::device::Device;
use rswarm_types::disk::{DiskLimit, DiskMeasure};
use rswarm_types::host_access::{HostAccess, SIZE_OPTION};
use rswarm_types::parse::mount::LOCAL_DRIVER;
use rswarm_types::spec::{ContainerSpec, Mount, MountKind, PortConfig, Resources};
use rswarm_types::standalone::{RestartRule, Standalone, link_parts};

use super::as_given::{given_network, host_restored};
use super::container::mount;
use super::standalone::bound;
use crate::json::{Json, Object, list};

/// Docker's default size of `/dev/shm`.
const SHARED_MEMORY_BYTES: u64 = 64 << 20;

pub fn host_config(details: &pb::ContainerDetails, record: &Standalone) -> Result<Object, WireError> {
    let (container, host) = (&record.spec.task.container, &record.host);
    // The mode stays as it was given, whatever is connected later. Only another container is shown by its id.
    let given = given_network(&record.spec).filter(|mode| !mode.starts_with("container:"));
    let shown = general(record, given.as_deref().unwrap_or(network_mode(details, record)?));
    let shown = with_mounts(with_limits(shown, record), container)
        .with_some("Sysctls", &container.sysctls)
        .with_some("Annotations", &host.annotations)
        // `None` stands for Docker's default paths, and an empty list for no paths.
        .with_given("MaskedPaths", host.masked_paths.as_ref())
        .with_given("ReadonlyPaths", host.read_only_paths.as_ref());
    Ok(host_restored(shown, &record.spec.as_given))
}

/// Returns the name of the first network.
fn network_mode<'a>(details: &'a pb::ContainerDetails, record: &'a Standalone) -> Result<&'a str, WireError> {
    let mut mode = record.spec.task.networks.first().map_or("bridge", |network| network.target.as_str());
    for joined in &details.networks {
        let id: rswarm_types::NetworkId = Wire::from_pb(joined.id.clone())?;
        mode = if id.to_string() == mode { &joined.name } else { mode };
    }
    Ok(mode)
}

/// Returns all settings except limits, devices and mounts.
fn general(record: &Standalone, mode: &str) -> Object {
    let (task, container, host) = (&record.spec.task, &record.spec.task.container, &record.host);
    let (rule, max) = match record.restart {
        RestartRule::OnFailure { max } => ("on-failure".to_owned(), max),
        other => (other.to_string(), 0),
    };
    let wanted = record.spec.endpoint.ports.iter();
    let bindings: Vec<(String, PortConfig)> = wanted.map(|p| (format!("{}/{}", p.target, p.protocol), *p)).collect();
    let prefixed = |name: &String| if name == "ALL" { name.clone() } else { format!("CAP_{name}") };
    let capabilities = |names: &[String]| or_null(&names.iter().map(prefixed).collect::<Vec<_>>());
    let shared = |is_shared: bool, own: &str| if is_shared { "host".to_owned() } else { own.to_owned() };
    let log = task.log_driver.clone().unwrap_or_default();
    let log_name = if log.name.is_empty() { "json-file" } else { &log.name };
    let size = if host.shared_memory == Bytes(0) { SHARED_MEMORY_BYTES } else { host.shared_memory.0 };
    Object::new()
        .with("Binds", list(container.mounts.iter().filter(|_| !is_task(container)).filter_map(bind), |text| text))
        .with("LogConfig", Object::new().with("Type", log_name).with("Config", &log.options))
        .with("NetworkMode", mode)
        .with("PortBindings", bound(&bindings, ""))
        .with("RestartPolicy", Object::new().with("Name", rule).with("MaximumRetryCount", max))
        .with("AutoRemove", record.auto_remove)
        .with("VolumeDriver", &host.volume_driver)
        .with("VolumesFrom", or_null(&host.volumes_from))
        .with("CapAdd", capabilities(&container.cap_add))
        .with("CapDrop", capabilities(&container.cap_drop))
        .with("CgroupnsMode", shared(host.shares_cgroups, "private"))
        .with("Dns", list(&container.dns.nameservers, ToString::to_string))
        .with("DnsOptions", &container.dns.options)
        .with("DnsSearch", &container.dns.search)
        .with("ExtraHosts", list(&container.hosts, |host| format!("{}:{}", host.name, host.address)))
        .with("GroupAdd", or_null(&container.groups))
        .with("IpcMode", shared(host.shares_ipc, if host.ipc.is_empty() { "private" } else { &host.ipc }))
        .with("Links", or_null(&links(record)))
        .with("OomScoreAdj", Json::Signed(container.oom_score_adj.into()))
        .with("PidMode", shared(host.shares_pid, &host.pid))
        .with("Privileged", host.privileged)
        .with("PublishAllPorts", false)
        .with("ReadonlyRootfs", container.read_only)
        .with("SecurityOpt", security(container))
        .with("UTSMode", shared(host.shares_uts, ""))
        .with("UsernsMode", shared(container.privileges.shares_users, ""))
        .with("ShmSize", size)
        .with("Runtime", "runc")
        .with("Isolation", "default")
}

/// Adds the limits and the devices.
fn with_limits(shown: Object, record: &Standalone) -> Object {
    let (container, host) = (&record.spec.task.container, &record.host);
    let mapped = |text: &String| match Device::read(text) {
        Ok(Device::Path { source, target, access }) => Some(
            Object::new().with("PathOnHost", source).with("PathInContainer", target).with("CgroupPermissions", access),
        ),
        _ => None,
    };
    let devices: Vec<Object> = container.devices.iter().filter_map(mapped).collect();
    resources(shown, &record.spec.task.resources)
        .with("CpuShares", host.cpu_shares)
        .with("NanoCpus", if host.cpu_quota_us == 0 { record.spec.task.resources.limit_cpu.0 } else { 0 })
        .with("CpuPeriod", host.cpu_period_us)
        .with("CpuQuota", host.cpu_quota_us)
        .with("CgroupParent", &host.cgroup_parent)
        .with_some("OomKillDisable", host.keeps_out_of_memory)
        .with_some("StorageOpt", storage(host))
        .with("CpusetCpus", &host.cpus)
        .with("CpusetMems", &host.memory_nodes)
        .with("Devices", list(devices, |device| device))
        .with("DeviceCgroupRules", or_null(&host.device_rules))
        .with("DeviceRequests", Json::Null)
        .with_some("BlkioWeight", disk_limits(host, DiskMeasure::Weight).map(|limit| limit.value).next())
        .with_some("BlkioWeightDevice", on_disks(host, DiskMeasure::DiskWeight))
        .with_some("BlkioDeviceReadBps", on_disks(host, DiskMeasure::ReadBytes))
        .with_some("BlkioDeviceWriteBps", on_disks(host, DiskMeasure::WriteBytes))
        .with_some("BlkioDeviceReadIOps", on_disks(host, DiskMeasure::ReadOperations))
        .with_some("BlkioDeviceWriteIOps", on_disks(host, DiskMeasure::WriteOperations))
        .with(
            "Ulimits",
            list(&container.ulimits, |limit| {
                Object::new().with("Name", &limit.name).with("Hard", limit.hard).with("Soft", limit.soft)
            }),
        )
        .with("Init", container.init.map_or(Json::Null, Json::from))
}

/// Adds the mounts that `Binds` cannot describe.
fn with_mounts(shown: Object, container: &ContainerSpec) -> Object {
    if is_task(container) {
        return shown.with_some("Mounts", list(&container.mounts, mount)).with_some("Tmpfs", Object::new());
    }
    let tmpfs = container.mounts.iter().filter(|mount| mount.kind == MountKind::Tmpfs);
    let tmpfs = tmpfs.fold(Object::new(), |all, mount| all.with(mount.target.clone(), memory(mount)));
    // Anonymous volumes are listed in `Config`.
    let is_other = |mount: &&Mount| mount.kind != MountKind::Tmpfs && !mount.is_anonymous() && bind(mount).is_none();
    shown.with_some("Mounts", list(container.mounts.iter().filter(is_other), mount)).with_some("Tmpfs", tmpfs)
}

/// Returns whether the container belongs to a service. Docker describes all mounts of such a container in `Mounts`.
fn is_task(container: &ContainerSpec) -> bool {
    container.labels.contains_key("com.docker.swarm.task.id")
}

fn storage(host: &HostAccess) -> Object {
    match host.disk_size {
        Bytes(0) => Object::new(),
        Bytes(size) => Object::new().with(SIZE_OPTION, size.to_string()),
    }
}

fn disk_limits(host: &HostAccess, measure: DiskMeasure) -> impl Iterator<Item = &DiskLimit> {
    host.disk_limits.iter().filter(move |limit| limit.measure == measure)
}

/// Returns the limits of this kind, with the disk that each one applies to.
fn on_disks(host: &HostAccess, measure: DiskMeasure) -> Json {
    let value = if measure == DiskMeasure::DiskWeight { "Weight" } else { "Rate" };
    list(disk_limits(host, measure), |limit| Object::new().with("Path", &limit.disk).with(value, limit.value))
}

/// Returns links as `/CONTAINER:/OWN/NAME`, the format that `docker inspect` shows.
fn links(record: &Standalone) -> Vec<String> {
    let all = record.host.links.iter().map(|link| link_parts(link));
    all.map(|(container, name)| format!("/{container}:/{}/{name}", record.name())).collect()
}

fn or_null(texts: &[String]) -> Json {
    if texts.is_empty() { Json::Null } else { texts.into() }
}

fn resources(shown: Object, resources: &Resources) -> Object {
    shown
        .with("Memory", resources.limit_memory.0)
        .with("MemoryReservation", resources.reserve_memory.0)
        .with("MemorySwap", memory_swap(resources))
        .with("MemorySwappiness", resources.swappiness.map_or(Json::Null, Json::from))
        .with("PidsLimit", Some(resources.limit_pids).filter(|limit| *limit > 0))
}

/// Returns the limit for memory and swap together, as in Docker's API: -1 = unlimited swap, 0 = no limit for either.
fn memory_swap(resources: &Resources) -> i64 {
    let memory = i64::try_from(resources.limit_memory.0).unwrap_or(i64::MAX);
    match resources.limit_swap.unwrap_or(memory) {
        -1 => -1,
        swap => memory.saturating_add(swap),
    }
}

fn security(container: &ContainerSpec) -> Json {
    let privileges = &container.privileges;
    let said = [
        privileges.no_new_privileges.then_some("no-new-privileges"),
        privileges.seccomp_unconfined.then_some("seccomp=unconfined"),
        privileges.selinux_disabled.then_some("label=disable"),
    ];
    let armor = Some(&privileges.apparmor).filter(|profile| !profile.is_empty());
    let armor = armor.map(|profile| format!("apparmor={profile}"));
    let said: Vec<String> = said.into_iter().flatten().map(str::to_owned).chain(armor).collect();
    or_null(&said)
}

/// Returns a mount as `SOURCE:TARGET[:OPTIONS]`, or `None` if this format cannot describe it. For example, it always
/// creates a missing source directory.
fn bind(mount: &Mount) -> Option<String> {
    if mount.kind == MountKind::Image || mount.kind == MountKind::Bind && !mount.bind.create_source {
        return None;
    }
    let volume = &mount.volume;
    let is_plain =
        matches!(volume.driver.as_str(), "" | LOCAL_DRIVER) && volume.options.is_empty() && volume.labels.is_empty();
    if mount.kind == MountKind::Tmpfs || mount.source.is_empty() || !is_plain || !mount.volume.subpath.is_empty() {
        return None;
    }
    let mode = if mount.read_only { "ro" } else { "rw" };
    let propagation =
        if mount.bind.propagation.is_empty() { String::new() } else { format!(",{}", mount.bind.propagation) };
    let copies = if volume.no_copy { ",nocopy" } else { "" };
    Some(format!("{}:{}:{mode}{copies}{propagation}", mount.source, mount.target))
}

/// Returns the options of a tmpfs mount, e.g. `size=64M,mode=700`.
fn memory(mount: &Mount) -> String {
    let mut options = Vec::new();
    let (size, units) = (mount.tmpfs.size.0, [(30, "G"), (20, "M"), (10, "K")]);
    if size > 0 {
        let unit = units.into_iter().find(|(shift, _)| size.trailing_zeros() >= *shift);
        options
            .push(unit.map_or_else(|| format!("size={size}"), |(shift, unit)| format!("size={}{unit}", size >> shift)));
    }
    options.extend(mount.tmpfs.mode.map(|mode| format!("mode={mode:o}")));
    options.extend(mount.tmpfs.options.iter().cloned());
    options.join(",")
}
