//! Creates the plan of a container from the user's settings and the image's configuration. This module does no I/O.

use std::collections::{BTreeMap, HashMap};
use std::path::{Path, PathBuf};
use std::sync::Arc;

use rswarm_types::disk::DiskLimit;
use rswarm_types::host_access::{HostAccess, NO_SHARED_MEMORY, joined_container};
use rswarm_types::log::{self, Labelled};
use rswarm_types::parse::parse_bytes;
use rswarm_types::service_data::NO_VOLUMES;
use rswarm_types::signal;
use rswarm_types::sort::SortExt;
use rswarm_types::spec::{
    ANONYMOUS_LABEL, ContainerSpec, HostAddress, LogDriver, Mount, MountKind, Resources, ServiceSpec, Ulimit,
};
use rswarm_types::validate::{self, container_path};

use crate::capability::{self, DefaultCapabilities};
use crate::enter::WindowSize;
use crate::plan::{
    CPU_PERIOD_US, ContainerPlan, LogForward, LogPlan, MountSource, NetNs, PlannedDiskLimit, PlannedHost, PlannedMount,
    PlannedResources, PlannedUlimit, is_true,
};
use crate::volume;
use rswarm_image::ImageConfig;

/// Value of `PATH` for images that do not set it, as in Docker.
pub const DEFAULT_PATH: &str = "/usr/local/sbin:/usr/local/bin:/usr/sbin:/usr/bin:/sbin:/bin";
/// Minimum size at which a log file is rotated.
const LOG_FILE_BYTES_MIN: u64 = 4_096;
/// Maximum number of log files.
const LOG_FILES_MAX: u32 = 1_000;

/// The container's network and host settings on this node, which the worker determines.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Sandbox {
    pub netns: NetNs,
    pub hostname: String,
    /// Content of `/etc/resolv.conf`, including the service's DNS options.
    pub resolv_conf: String,
    /// Content of `/etc/hosts`, including the entries that refer to the node itself. The service's other `--host`
    /// entries are appended.
    pub hosts: String,
    /// Resources of this node that the container can access.
    pub host: Arc<HostAccess>,
}

/// Paths on this node that plans refer to.
#[derive(Clone, Copy, Debug)]
pub struct NodePaths<'a> {
    /// The folder of [`crate::volume::VolumeStore`].
    pub volumes: &'a Path,
    /// The folder with the content of this container's secrets and configs. Each file is named after its index in the
    /// spec.
    pub payloads: &'a Path,
}

/// Settings of this node for containers whose service does not specify them.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct Defaults {
    pub capabilities: DefaultCapabilities,
    /// Whether no process in any container can gain privileges, even if its service allows it.
    pub no_new_privileges: bool,
    /// Maximum number of open files; `None` = the same as for the daemon.
    pub open_files: Option<OpenFiles>,
}

/// Maximum number of files that a process can have open, see setrlimit(2).
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct OpenFiles {
    pub soft: u64,
    pub hard: u64,
}

/// All problems with a container: rules that its spec violates, and settings that its image lacks.
#[derive(Clone, Debug, PartialEq, Eq, thiserror::Error)]
#[error("{}", violations.join("; "))]
pub struct PlanError {
    pub violations: Vec<String>,
}

/// Creates the plan for the container of task `id`. The service's settings override the image's defaults.
///
/// The caller must create the volumes before starting the container; [`ContainerPlan::volumes`] lists them.
///
/// # Errors
/// Returns all problems with the spec or the image that prevent the container from running.
pub fn container_plan(
    id: &str,
    service: &ServiceSpec,
    image: &ImageConfig,
    layers: &[PathBuf],
    sandbox: &Sandbox,
    node: NodePaths<'_>,
    defaults: Defaults,
) -> Result<ContainerPlan, PlanError> {
    let spec = &service.task.container;
    let mut broken = validate::task_spec(&service.task, sandbox.netns == NetNs::Host);
    if !sandbox.host.seccomp_profile.is_empty() {
        broken.extend(validate::host_access(&sandbox.host));
    }
    if !broken.is_empty() {
        return Err(PlanError { violations: broken.iter().map(ToString::to_string).collect() });
    }
    let mut violations = Vec::new();
    let argv = argv(spec, image);
    if argv.first().is_none_or(String::is_empty) {
        violations.push(
            "no command: specify one, because the image has none (overriding its entrypoint also removes its command)"
                .into(),
        );
    }
    let cwd = if spec.dir.is_empty() { &image.workdir } else { &spec.dir };
    let cwd = if cwd.is_empty() { "/" } else { cwd };
    if !cwd.starts_with('/') {
        violations.push(format!("the image's working directory \"{cwd}\" is not absolute"));
    }
    if !violations.is_empty() {
        return Err(PlanError { violations });
    }
    Ok(ContainerPlan {
        id: id.to_owned(),
        layers: layers.to_vec(),
        argv,
        env: env(spec, image, &sandbox.hostname),
        cwd: cwd.to_owned(),
        user: if spec.user.is_empty() { image.user.clone() } else { spec.user.clone() },
        groups: spec.groups.clone(),
        hostname: sandbox.hostname.clone(),
        hosts: hosts(spec, &sandbox.hosts),
        resolv_conf: sandbox.resolv_conf.clone(),
        netns: sandbox.netns.clone(),
        mounts: mounts(id, spec, image, node),
        read_only: spec.read_only,
        tty: spec.tty,
        open_stdin: spec.open_stdin,
        init: spec.init.unwrap_or(false),
        capabilities: match sandbox.host.privileged {
            true => capability::resolve(defaults.capabilities, &["ALL".to_owned()], &[]),
            false => capability::resolve(defaults.capabilities, &spec.cap_add, &spec.cap_drop),
        },
        no_new_privileges: spec.privileges.no_new_privileges || defaults.no_new_privileges,
        seccomp: !spec.privileges.seccomp_unconfined
            && (!sandbox.host.privileged || !sandbox.host.seccomp_profile.is_empty()),
        apparmor: spec.privileges.apparmor.clone(),
        sysctls: sysctls(spec, &sandbox.netns),
        ulimits: ulimits(&spec.ulimits, defaults.open_files),
        oom_score_adj: spec.oom_score_adj,
        log_owner: None,
        identity: None,
        resources: PlannedResources { cpu_shares: sandbox.host.cpu_shares, ..resources(&service.task.resources) },
        labels: spec.labels.clone(),
        log: service.task.log_driver.as_ref().map_or_else(LogPlan::default, log_plan),
        log_details: BTreeMap::new(),
        forward: None,
        stop_signal: stop_signal(&spec.stop_signal, image),
        devices: Vec::new(),
        hooks: Vec::new(),
        host: planned_host(&sandbox.host),
    })
}

fn planned_host(host: &HostAccess) -> PlannedHost {
    let joined = |mode: &str| joined_container(mode).unwrap_or_default().to_owned();
    let number = |number: u32| u16::try_from(number).unwrap_or(u16::MAX);
    PlannedHost {
        is_privileged: host.privileged,
        shares_pid: host.shares_pid,
        shares_ipc: host.shares_ipc,
        shares_uts: host.shares_uts,
        shares_cgroups: host.shares_cgroups,
        device_rules: host.device_rules.clone(),
        shared_memory_bytes: host.shared_memory.0,
        domain: host.domain.clone(),
        cpus: host.cpus.clone(),
        memory_nodes: host.memory_nodes.clone(),
        disk_limits: host.disk_limits.iter().map(disk_limit).collect(),
        masked_paths: host.masked_paths.clone(),
        read_only_paths: host.read_only_paths.clone(),
        annotations: host.annotations.clone(),
        window: WindowSize { rows: number(host.window.0), columns: number(host.window.1) },
        cgroup_parent: host.cgroup_parent.clone(),
        seccomp_profile: host.seccomp_profile.clone(),
        keeps_out_of_memory: host.keeps_out_of_memory,
        disk_bytes: host.disk_size.0,
        ipc_of: joined(&host.ipc),
        pid_of: joined(&host.pid),
        lacks_shared_memory: host.ipc == NO_SHARED_MEMORY,
        users: None,
        is_volatile: false,
        secret_env: None,
        inner_volumes: Vec::new(),
    }
}

fn disk_limit(limit: &DiskLimit) -> PlannedDiskLimit {
    PlannedDiskLimit { measure: limit.measure, disk: limit.disk.clone(), value: limit.value }
}

/// Returns the signal that asks a container to stop: the service's signal, the image's if it is valid, or SIGTERM.
#[must_use]
pub fn stop_signal(of_service: &str, image: &ImageConfig) -> i32 {
    let of_image = || signal::number(image.stop_signal.as_deref().unwrap_or_default());
    signal::number(of_service).or_else(|_| of_image()).unwrap_or(libc::SIGTERM)
}

/// Returns the entrypoint and the command. If the service overrides or clears the entrypoint, the image's command is
/// ignored too, as in Docker.
fn argv(spec: &ContainerSpec, image: &ImageConfig) -> Vec<String> {
    let own = spec.entrypoint();
    let command = if own.is_some() || !spec.args.is_empty() { &spec.args } else { &image.cmd };
    // An entrypoint that contains only an empty string counts as none, also in an image.
    let is_none = image.entrypoint.iter().all(String::is_empty);
    let of_image = if is_none { &[][..] } else { &image.entrypoint };
    own.unwrap_or(of_image).iter().chain(command).cloned().collect()
}

/// Returns the image's variables, overridden by those of the service. A service's `KEY` without `=` removes the
/// variable.
fn env(spec: &ContainerSpec, image: &ImageConfig, hostname: &str) -> Vec<String> {
    let mut all: Vec<String> = vec![format!("PATH={DEFAULT_PATH}"), format!("HOSTNAME={hostname}")];
    if spec.tty {
        all.push("TERM=xterm".to_owned());
    }
    let key = |variable: &str| variable.split('=').next().unwrap_or_default().to_owned();
    let mut places: HashMap<String, usize> = all.iter().enumerate().map(|(at, own)| (key(own), at)).collect();
    for variable in image.env.iter().chain(&spec.env) {
        let name = key(variable);
        match (places.get(&name).copied(), variable.contains('=')) {
            (Some(at), true) => all[at].clone_from(variable),
            (None, true) => {
                places.insert(name, all.len());
                all.push(variable.clone());
            }
            (Some(at), false) => {
                places.remove(&name);
                all[at].clear();
            }
            (None, false) => {}
        }
    }
    all.retain(|variable| !variable.is_empty());
    // Without `PATH`, no program could be found. Docker restores it too.
    if !all.iter().any(|v| v.starts_with("PATH=")) {
        all.push(format!("PATH={DEFAULT_PATH}"));
    }
    all
}

fn hosts(spec: &ContainerSpec, base: &str) -> String {
    let mut text = base.to_owned();
    if !text.is_empty() && !text.ends_with('\n') {
        text.push('\n');
    }
    for entry in &spec.hosts {
        if let HostAddress::Ip(address) = entry.address {
            text.push_str(&format!("{address}\t{}\n", entry.name));
        }
    }
    text
}

/// Returns all mounts of the container, including its secrets and configs.
fn mounts(id: &str, spec: &ContainerSpec, image: &ImageConfig, node: NodePaths<'_>) -> Vec<PlannedMount> {
    let planned = |mount: &Mount| PlannedMount {
        target: container_path(&mount.target).unwrap_or_default(),
        read_only: mount.read_only,
        source: source(mount, node.volumes),
    };
    let mut planned: Vec<PlannedMount> = all_mounts(id, image, spec).iter().map(planned).collect();
    for (place, file) in spec.files.iter().enumerate().filter(|(_, file)| file.is_mounted()) {
        let source = MountSource::of_host(node.payloads.join(place.to_string()));
        let target = container_path(&file.path()).unwrap_or_default();
        planned.push(PlannedMount { target, read_only: true, source });
    }
    // Outer mounts come first, so that they do not hide inner ones.
    planned.order_by_key(|mount| mount.target.matches('/').count());
    planned
}

/// Returns the mounts of container `id`, followed by an anonymous volume for each path that its image declares as a
/// volume and at which nothing else is mounted. All volumes have names.
#[must_use]
pub fn all_mounts(id: &str, image: &ImageConfig, spec: &ContainerSpec) -> Vec<Mount> {
    let mut all = spec.mounts.clone();
    for target in image.volumes.iter().filter_map(|path| container_path(path)) {
        let is_taken = all.iter().any(|mount| container_path(&mount.target).as_ref() == Some(&target))
            || spec.files.iter().any(|file| container_path(&file.path()).as_ref() == Some(&target));
        if !is_taken && !NO_VOLUMES.contains(&target.as_str()) {
            all.push(Mount { target, ..Mount::default() });
        }
    }
    for mount in all.iter_mut().filter(|mount| mount.kind == MountKind::Volume && mount.source.is_empty()) {
        mount.source = volume::anonymous_name(id, &container_path(&mount.target).unwrap_or_default());
        mount.volume.labels.insert(ANONYMOUS_LABEL.into(), String::new());
    }
    all
}

fn source(mount: &Mount, volumes: &Path) -> MountSource {
    match mount.kind {
        MountKind::Bind => MountSource::Bind {
            path: PathBuf::from(&mount.source),
            recursive: !mount.bind.non_recursive,
            create: mount.bind.create_source,
            // As in Docker, a mount that contains the data folder must not keep the host's old mounts in use.
            follows_host: mount.bind.propagation.ends_with("slave")
                || mount.bind.propagation.is_empty() && volumes.starts_with(&mount.source),
            is_shared: mount.bind.propagation.ends_with("shared"),
            writable_below: mount.bind.writable_below,
            options: Vec::new(),
        },
        MountKind::Volume => MountSource::Volume {
            name: mount.source.clone(),
            path: volume::data_path(volumes, &mount.source),
            subpath: mount.volume.subpath.clone(),
            copy: !mount.volume.no_copy,
        },
        MountKind::Tmpfs => MountSource::Tmpfs {
            bytes: mount.tmpfs.size.0,
            mode: mount.tmpfs.mode,
            options: mount.tmpfs.options.clone(),
        },
        // The caller has the images, and adds the layers.
        MountKind::Image => MountSource::Layers { layers: Vec::new(), path: format!("/{}", mount.image_subpath) },
    }
}

/// Returns the service's sysctls. If the container has its own network namespace, this includes Docker's two defaults.
fn sysctls(spec: &ContainerSpec, netns: &NetNs) -> BTreeMap<String, String> {
    let mut all = BTreeMap::new();
    if *netns != NetNs::Host {
        // Allow ping without NET_RAW, and ports below 1024 without NET_BIND_SERVICE.
        all.insert("net.ipv4.ping_group_range".to_owned(), "0 2147483647".to_owned());
        all.insert("net.ipv4.ip_unprivileged_port_start".to_owned(), "0".to_owned());
    }
    all.extend(spec.sysctls.clone());
    all
}

fn ulimits(of_service: &[Ulimit], open_files: Option<OpenFiles>) -> Vec<PlannedUlimit> {
    const OPEN_FILES: &str = "NOFILE";
    let mut planned: Vec<_> = of_service.iter().map(ulimit).collect();
    let default = open_files.filter(|_| planned.iter().all(|limit| limit.name != OPEN_FILES));
    planned.extend(default.map(|OpenFiles { soft, hard }| PlannedUlimit { name: OPEN_FILES.into(), soft, hard }));
    planned
}

fn ulimit(limit: &Ulimit) -> PlannedUlimit {
    // A value of -1 means no limit.
    let number = |value: i64| u64::try_from(value).unwrap_or(u64::MAX);
    PlannedUlimit { name: limit.name.to_ascii_uppercase(), soft: number(limit.soft), hard: number(limit.hard) }
}

pub(crate) fn resources(wanted: &Resources) -> PlannedResources {
    let as_much_again = i64::try_from(wanted.limit_memory.0).unwrap_or(i64::MAX);
    PlannedResources {
        // Convert billionths of a CPU to microseconds per period.
        cpu_quota_us: wanted.limit_cpu.0.saturating_mul(CPU_PERIOD_US / 1_000) / 1_000_000,
        memory_bytes: wanted.limit_memory.0,
        memory_reservation_bytes: wanted.reserve_memory.0,
        swap_bytes: u64::try_from(wanted.limit_swap.unwrap_or(as_much_again)).ok(),
        swappiness: wanted.swappiness,
        processes: wanted.limit_pids,
        cpu_shares: 0,
    }
}

fn log_plan(driver: &LogDriver) -> LogPlan {
    let mut plan = LogPlan::default();
    let option = |names: [&str; 2]| names.iter().find_map(|name| driver.options.get(*name));
    if let Some(size) = option(["max-size", "cache-max-size"]).and_then(|text| parse_bytes(text).ok()) {
        plan.file_bytes = size.0.max(LOG_FILE_BYTES_MIN);
    }
    if let Some(files) = option(["max-file", "cache-max-file"]).and_then(|text| text.parse().ok()) {
        plan.files = LOG_FILES_MAX.min(files);
    }
    // As in Docker, all drivers except for the oldest one compress by default.
    let packs_by_itself = !matches!(driver.name.as_str(), "" | "json-file");
    plan.packs = option(["compress", "cache-compress"]).map_or(packs_by_itself, |text| is_true(text));
    if driver.name == "none" {
        (plan.files, plan.packs) = (0, false);
    }
    plan
}

impl ContainerPlan {
    /// Applies the settings of a log driver: how to store the container's output, and where to send it.
    ///
    /// `container` describes the container for log servers. Its variables and command are taken from the plan.
    pub fn log_to(&mut self, driver: &LogDriver, container: Labelled) {
        let hostname = rustix::system::uname().nodename().to_string_lossy().into_owned();
        let container = Labelled { env: self.env.clone(), command: self.argv.join(" "), hostname, ..container };
        (self.log, self.log_details) = (log_plan(driver), log::details(&driver.options, &container));
        self.forward = None;
        if matches!(driver.name.as_str(), "" | "json-file" | "local" | "none") {
            return;
        }
        let template = driver.options.get("tag").map_or("", String::as_str);
        self.forward = Some(LogForward {
            driver: driver.name.clone(),
            options: driver.options.clone(),
            is_blocking: driver.options.get("mode").is_some_and(|mode| mode == "blocking"),
            // The template was already checked with another container when it was accepted.
            tag: log::tag(template, &container).unwrap_or_else(|_| container.name.clone()),
            attributes: log::attributes(&driver.options, &container),
            created_ms: container.created.0,
            command: container.command,
            id: container.id,
            name: container.name,
            image: container.image,
            image_id: container.image_id,
        });
    }
}

#[cfg(test)]
mod tests;
