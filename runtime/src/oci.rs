//! Creates `config.json`, the OCI description of a container that both backends read.

use std::path::{Path, PathBuf};

use rswarm_image::INIT_PATH;
use rswarm_types::parse::mount::TMPFS_DEFAULTS;
use rswarm_types::sort::SortExt;
use serde_json::{Map, Value, json};

use crate::cgroup::CGROUPS;
use crate::device;
use crate::plan::{ContainerPlan, DEV, MountSource, NetNs, PlannedDevice, PlannedMount, cpu_quota, is_at_or_below};
use crate::seccomp;
use crate::state::StateDir;
use crate::user::User;

pub(crate) const SHARED_MEMORY: &str = "/dev/shm";
/// The default size in Docker.
const SHARED_MEMORY_BYTES: u64 = 64 << 20;

/// Docker's default lists of masked and read-only paths.
const MASKED: [&str; 12] = [
    "/proc/acpi",
    "/proc/asound",
    "/proc/interrupts",
    "/proc/kcore",
    "/proc/keys",
    "/proc/latency_stats",
    "/proc/sched_debug",
    "/proc/scsi",
    "/proc/timer_list",
    "/proc/timer_stats",
    "/sys/devices/virtual/powercap",
    "/sys/firmware",
];
const READ_ONLY: [&str; 5] = ["/proc/bus", "/proc/fs", "/proc/irq", "/proc/sys", "/proc/sysrq-trigger"];

/// Returns the paths to mask on this host. The counters of overheated processors reveal what other programs compute.
fn masked() -> Vec<String> {
    let processors = std::fs::read_dir("/sys/devices/system/cpu").into_iter().flatten().flatten();
    let counters = processors.map(|entry| entry.path().join("thermal_throttle")).filter(|path| path.exists());
    MASKED.into_iter().map(str::to_owned).chain(counters.map(|path| path.display().to_string())).collect()
}

/// Where the content of a mount comes from on this host.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(crate) enum Source {
    /// A folder or file on the host.
    Host(PathBuf),
    /// A tmpfs; without a mode, it has the kernel's default mode 1777.
    Memory { mode: Option<u32> },
}

/// Namespaces and shared memory of other containers that this container uses, see
/// [`PlannedHost::ipc_of`](crate::plan::PlannedHost).
#[derive(Debug, Default)]
pub(crate) struct Joined {
    /// Files of the namespaces.
    pub ipc: Option<PathBuf>,
    pub pid: Option<PathBuf>,
    /// Where the other container's `/dev/shm` is mounted.
    pub shared_memory: Option<PathBuf>,
}

/// Values that the shim determined for a plan.
pub(crate) struct Resolved<'a> {
    pub user: &'a User,
    /// Sources of the plan's mounts, in the same order.
    pub sources: &'a [Source],
    /// The container's state folder, which contains the generated files.
    pub dir: &'a Path,
    pub cgroup: &'a str,
    /// The container's AppArmor profile, if the kernel has AppArmor.
    pub apparmor: Option<&'a str>,
    /// Devices of the host, in addition to those that every container has.
    pub devices: &'a [PlannedDevice],
    pub joined: &'a Joined,
    /// Whether the embedded runtime creates the container. In that case, the shim installs the system call filter and
    /// mounts the user's own `/dev` in its last steps; an OCI runtime reads both from this document.
    pub is_embedded: bool,
}

/// Returns the complete document.
pub(crate) fn config(plan: &ContainerPlan, resolved: &Resolved<'_>) -> Value {
    let host = &plan.host;
    let mut namespaces = vec![json!({"type": "mount"})];
    for (kind, is_shared, joined) in [
        ("pid", host.shares_pid, &resolved.joined.pid),
        ("ipc", host.shares_ipc, &resolved.joined.ipc),
        ("uts", host.shares_uts, &None),
        ("cgroup", host.shares_cgroups, &None),
    ] {
        match joined {
            Some(path) => namespaces.push(json!({"type": kind, "path": path})),
            None if is_shared => {}
            None => namespaces.push(json!({"type": kind})),
        }
    }
    match &plan.netns {
        NetNs::Path(path) => namespaces.push(json!({"type": "network", "path": path})),
        NetNs::None => namespaces.push(json!({"type": "network"})),
        NetNs::Host => {}
    }
    let has_bind = |wanted: fn(&MountSource) -> bool| plan.mounts.iter().any(|mount| wanted(&mount.source));
    let propagation = if has_bind(|source| matches!(source, MountSource::Bind { is_shared: true, .. })) {
        "shared"
    } else if has_bind(|source| matches!(source, MountSource::Bind { follows_host: true, .. })) {
        "slave"
    } else {
        "private"
    };
    let paths = |given: &Option<Vec<String>>, default: &[&str]| match given {
        Some(given) => given.clone(),
        // A privileged container can access all paths, unless the user masks them explicitly.
        None if host.is_privileged => Vec::new(),
        None => default.iter().map(|path| (*path).to_owned()).collect(),
    };
    let mut read_only = paths(&host.read_only_paths, &READ_ONLY);
    if !resolved.is_embedded && !host.is_privileged && !is_covered(plan, CGROUPS) {
        // With cgroup v1, runc leaves the folder that contains the hierarchies writable.
        read_only.push(CGROUPS.to_owned());
    }
    let mut linux = json!({
        "namespaces": namespaces,
        "cgroupsPath": resolved.cgroup,
        "resources": resources(plan, resolved.devices),
        "rootfsPropagation": propagation,
        "sysctl": plan.sysctls,
        "devices": devices(resolved.devices, resolved.user),
        "maskedPaths": paths(&host.masked_paths, &masked().iter().map(String::as_str).collect::<Vec<_>>()),
        "readonlyPaths": read_only,
    });
    if plan.seccomp && !resolved.is_embedded {
        linux["seccomp"] = match plan.host.seccomp_profile.as_str() {
            "" => seccomp::oci(&plan.capabilities),
            text => seccomp::custom::oci(text, &plan.capabilities),
        };
    }
    let annotations = plan.labels.iter().chain(&host.annotations).filter(|(key, _)| !key.is_empty());
    let annotations: Map<String, Value> = annotations.map(|(k, v)| (k.clone(), json!(v))).collect();
    let mut argv = plan.argv.clone();
    if plan.init {
        argv.splice(0..0, [INIT_PATH.to_owned(), "--".to_owned()]);
    }
    let process = process(plan, resolved.user, &argv, plan.env.clone(), plan.tty, resolved.apparmor);
    let mut config = json!({
        "ociVersion": "1.0.2",
        "root": {"path": "rootfs", "readonly": plan.read_only},
        "mounts": mounts(plan, resolved),
        "process": process,
        "linux": linux,
        "annotations": annotations,
    });
    if !plan.hooks.is_empty() {
        config["hooks"] = hooks(plan);
    }
    if !host.shares_uts {
        config["hostname"] = plan.hostname.clone().into();
        if !host.domain.is_empty() {
            config["domainname"] = host.domain.clone().into();
        }
    }
    config
}

/// Describes a process of the container: its first process, or one that `exec` adds.
pub(crate) fn process(
    plan: &ContainerPlan,
    user: &User,
    argv: &[String],
    mut env: Vec<String>,
    tty: bool,
    apparmor: Option<&str>,
) -> Value {
    let capabilities: Vec<String> = plan.capabilities.iter().map(|c| format!("CAP_{c}")).collect();
    if !env.iter().any(|v| v.starts_with("HOME=")) {
        env.push(format!("HOME={}", user.home));
    }
    let ulimits: Vec<Value> = plan
        .ulimits
        .iter()
        .map(|l| json!({"type": format!("RLIMIT_{}", l.name), "soft": l.soft, "hard": l.hard}))
        .collect();
    let mut process = json!({
        "terminal": tty,
        "user": {"uid": user.uid, "gid": user.gid, "additionalGids": user.groups},
        "args": argv,
        "env": env,
        "cwd": plan.cwd,
        "capabilities": {
            "bounding": capabilities, "effective": capabilities, "permitted": capabilities, "inheritable": [], "ambient": [],
        },
        "rlimits": ulimits,
        "noNewPrivileges": plan.no_new_privileges,
        "oomScoreAdj": plan.oom_score_adj,
    });
    if let Some(profile) = apparmor {
        process["apparmorProfile"] = profile.into();
    }
    process
}

fn kind(device: &PlannedDevice) -> &'static str {
    match (device.is_block, device.is_fifo) {
        (true, _) => "b",
        (false, true) => "p",
        (false, false) => "c",
    }
}

/// Describes devices in addition to those that the runtime creates in every container.
fn devices(all: &[PlannedDevice], user: &User) -> Vec<Value> {
    let one = |device: &PlannedDevice| {
        let PlannedDevice { path, major, minor, mode, uid, gid, .. } = device;
        let (uid, gid) = (uid.unwrap_or(user.uid), gid.unwrap_or(user.gid));
        json!({"path": path, "type": kind(device), "major": major, "minor": minor, "fileMode": mode, "uid": uid, "gid": gid})
    };
    all.iter().map(one).collect()
}

fn hooks(plan: &ContainerPlan) -> Value {
    let mut all: Map<String, Value> = Map::new();
    // The daemon runs the `poststop` hooks. An OCI runtime would run them too, if it cannot create the container.
    for hook in plan.hooks.iter().filter(|hook| hook.name != crate::shim::POSTSTOP) {
        let mut one = json!({"path": hook.path, "args": hook.args, "env": hook.env});
        if let Some(timeout) = hook.timeout_seconds {
            one["timeout"] = timeout.into();
        }
        if let Some(list) = all.entry(hook.name.clone()).or_insert_with(|| json!([])).as_array_mut() {
            list.push(one);
        }
    }
    all.into()
}

fn resources(plan: &ContainerPlan, devices: &[PlannedDevice]) -> Value {
    let (wanted, host) = (&plan.resources, &plan.host);
    let mut all = Map::new();
    let mut rules = vec![json!({"allow": host.is_privileged, "access": "rwm"})];
    let is_limited = |device: &&PlannedDevice| !host.is_privileged && !device.is_fifo && !device.access.is_empty();
    rules.extend(devices.iter().filter(is_limited).map(|device| {
        let PlannedDevice { major, minor, access, .. } = device;
        json!({"allow": true, "type": kind(device), "major": major, "minor": minor, "access": access})
    }));
    rules.extend(host.device_rules.iter().filter_map(|text| device::rule(text)));
    all.insert("devices".to_owned(), rules.into());
    let mut memory = Map::new();
    if wanted.memory_bytes > 0 {
        memory.insert("limit".to_owned(), json!(wanted.memory_bytes));
    }
    if wanted.memory_reservation_bytes > 0 {
        memory.insert("reservation".to_owned(), json!(wanted.memory_reservation_bytes));
    }
    if !memory.is_empty() {
        all.insert("memory".to_owned(), memory.into());
    }
    let mut cpu = Map::new();
    if wanted.cpu_quota_us > 0 {
        let (quota, period) = cpu_quota(wanted.cpu_quota_us);
        cpu.insert("quota".to_owned(), json!(quota));
        cpu.insert("period".to_owned(), json!(period));
    }
    if wanted.cpu_shares > 0 {
        cpu.insert("shares".to_owned(), json!(wanted.cpu_shares));
    }
    for (key, list) in [("cpus", &host.cpus), ("mems", &host.memory_nodes)] {
        if !list.is_empty() {
            cpu.insert(key.to_owned(), json!(list));
        }
    }
    if !cpu.is_empty() {
        all.insert("cpu".to_owned(), cpu.into());
    }
    if wanted.processes > 0 {
        all.insert("pids".to_owned(), json!({"limit": wanted.processes}));
    }
    all.into()
}

/// Returns whether the user mounts something at this path or above it.
fn is_covered(plan: &ContainerPlan, path: &str) -> bool {
    plan.mounts.iter().any(|mount| mount.is_at_or_above(path))
}

/// Lists the system's mounts, as in Docker, and then those of rswarm and the user, outer ones first.
fn mounts(plan: &ContainerPlan, resolved: &Resolved<'_>) -> Vec<Value> {
    let of_system = [
        ("/proc", "proc", &["nosuid", "noexec", "nodev"][..]),
        ("/dev", "tmpfs", &["nosuid", "strictatime", "mode=755", "size=65536k"]),
        ("/dev/pts", "devpts", &["nosuid", "noexec", "newinstance", "ptmxmode=0666", "mode=0620", "gid=5"]),
        ("/sys", "sysfs", &["nosuid", "noexec", "nodev", "ro"]),
        (CGROUPS, "cgroup", &["ro", "nosuid", "noexec", "nodev"]),
        ("/dev/mqueue", "mqueue", &["nosuid", "noexec", "nodev"]),
        (SHARED_MEMORY, "tmpfs", &["nosuid", "noexec", "nodev", "mode=1777"]),
    ];
    // The shim adds these mounts later, on top of the system's mounts.
    let is_late = |target: &str| resolved.is_embedded && plan.has_own_dev() && is_at_or_below(target, DEV);
    let mut all: Vec<Value> = of_system
        .into_iter()
        .filter(|(target, ..)| is_late(target) || !is_covered(plan, target))
        .filter(|(target, ..)| *target != SHARED_MEMORY || !plan.host.lacks_shared_memory)
        .map(|(target, kind, options)| system_mount(plan, resolved.joined, target, kind, options))
        .collect();
    let mut later: Vec<(String, Value)> = Vec::new();
    for name in ["hosts", "hostname", "resolv.conf"] {
        let target = format!("/etc/{name}");
        if plan.mounts.iter().all(|mount| mount.target != target) {
            let source = StateDir(resolved.dir.to_owned()).etc_files(&plan.id).join(name);
            let options = ["bind", "rprivate", if plan.read_only { "ro" } else { "rw" }];
            let mount = json!({"destination": target, "type": "bind", "source": source, "options": options});
            later.push((target, mount));
        }
    }
    if plan.init {
        let source = resolved.dir.join("files/init");
        let options = ["bind", "rprivate", "ro"];
        later.push((
            INIT_PATH.to_owned(),
            json!({"destination": INIT_PATH, "type": "bind", "source": source, "options": options}),
        ));
    }
    for (mount, source) in plan.mounts.iter().zip(resolved.sources).filter(|(mount, _)| !is_late(&mount.target)) {
        later.push((mount.target.clone(), user_mount(mount, source)));
    }
    later.order_by_key(|(target, _)| target.matches('/').count());
    all.extend(later.into_iter().map(|(_, mount)| mount));
    all
}

fn system_mount(plan: &ContainerPlan, joined: &Joined, target: &str, kind: &str, options: &[&str]) -> Value {
    let host = &plan.host;
    let of_host = host.shares_ipc.then(|| Path::new(SHARED_MEMORY));
    if target == SHARED_MEMORY
        && let Some(source) = joined.shared_memory.as_deref().or(of_host)
    {
        return json!({"destination": target, "type": "bind", "source": source, "options": ["rbind", "rprivate", "rw"]});
    }
    // A privileged container can write to all system mounts.
    let kept = options.iter().filter(|option| !host.is_privileged || **option != "ro");
    let mut options: Vec<String> = kept.map(|option| (*option).to_owned()).collect();
    if target == SHARED_MEMORY {
        let bytes = if host.shared_memory_bytes == 0 { SHARED_MEMORY_BYTES } else { host.shared_memory_bytes };
        options.push(format!("size={bytes}"));
    }
    json!({"destination": target, "type": kind, "source": kind, "options": options})
}

fn user_mount(mount: &PlannedMount, source: &Source) -> Value {
    let mut options: Vec<String> = Vec::new();
    let (kind, source) = match source {
        Source::Memory { mode } => {
            let (bytes, own) = match &mount.source {
                MountSource::Tmpfs { bytes, options, .. } => (*bytes, options.as_slice()),
                _ => (0, &[][..]),
            };
            let says = |word: &str| own.iter().any(|option| option == word);
            let kept = TMPFS_DEFAULTS.into_iter().filter(|default| !says(&default[2..]));
            options.extend(kept.map(str::to_owned));
            let opposites = TMPFS_DEFAULTS.map(|default| &default[2..]);
            options.extend(own.iter().filter(|option| !opposites.contains(&option.as_str())).cloned());
            if bytes > 0 {
                options.push(format!("size={bytes}"));
            }
            if let Some(mode) = mode {
                options.push(format!("mode={mode:o}"));
            }
            ("tmpfs", Path::new("tmpfs"))
        }
        Source::Host(path) => {
            let (is_recursive, propagation) = match mount.source {
                MountSource::Bind { recursive, is_shared: true, .. } => (recursive, "rshared"),
                MountSource::Bind { recursive, follows_host: true, .. } => (recursive, "rslave"),
                MountSource::Bind { recursive, .. } => (recursive, "rprivate"),
                _ => (true, "rprivate"),
            };
            options.extend([if is_recursive { "rbind" } else { "bind" }, propagation].map(str::to_owned));
            if let MountSource::Bind { options: own, .. } = &mount.source {
                options.extend(own.iter().cloned());
            }
            let is_open_below = matches!(mount.source, MountSource::Bind { writable_below: true, .. });
            if mount.read_only && is_recursive && !is_open_below {
                options.push("rro".to_owned());
            }
            ("bind", path.as_path())
        }
    };
    options.push(if mount.read_only { "ro" } else { "rw" }.to_owned());
    json!({"destination": mount.target, "type": kind, "source": source, "options": options})
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::plan::PlannedHost;
    use crate::plan::tests::plan;

    fn bind() -> MountSource {
        MountSource::Bind {
            path: "/x".into(),
            recursive: true,
            create: false,
            follows_host: false,
            is_shared: false,
            writable_below: false,
            options: Vec::new(),
        }
    }

    fn targets(config: &Value) -> Vec<&str> {
        config["mounts"].as_array().unwrap().iter().map(|m| m["destination"].as_str().unwrap()).collect()
    }

    fn config_of(plan: &ContainerPlan, is_embedded: bool) -> Value {
        config_with(plan, is_embedded, &Joined::default())
    }

    fn config_with(plan: &ContainerPlan, is_embedded: bool, joined: &Joined) -> Value {
        let user = User { uid: 1, gid: 2, groups: vec![3], home: "/home".into() };
        let source = |mount: &PlannedMount| match mount.source {
            MountSource::Tmpfs { mode, .. } => Source::Memory { mode },
            _ => Source::Host("/src".into()),
        };
        let sources: Vec<Source> = plan.mounts.iter().map(source).collect();
        let resolved = Resolved {
            user: &user,
            sources: &sources,
            dir: Path::new("/state"),
            cgroup: "/p/t",
            apparmor: None,
            devices: &plan.devices,
            joined,
            is_embedded,
        };
        config(plan, &resolved)
    }

    #[test]
    fn a_process_gets_only_the_capabilities_of_its_plan() {
        let own = ["CAP_CHOWN"];
        let expected = json!({"bounding": own, "effective": own, "permitted": own, "inheritable": [], "ambient": []});
        assert_eq!(config_of(&plan(), false)["process"]["capabilities"], expected);
    }

    #[test]
    fn mounts_are_ordered_outer_first_and_user_mounts_replace_system_mounts() {
        let mount = |target: &str, source| PlannedMount { target: target.into(), read_only: true, source };
        let tmpfs =
            || MountSource::Tmpfs { bytes: 4096, mode: Some(0o700), options: vec!["exec".into(), "uid=33".into()] };
        let plan = ContainerPlan {
            init: true,
            mounts: vec![mount("/dev/shm", tmpfs()), mount("/etc", bind()), mount("/etc/hosts", bind())],
            ..plan()
        };
        let config = config_of(&plan, false);
        let targets = targets(&config);
        assert_eq!(targets[..6], ["/proc", "/dev", "/dev/pts", "/sys", "/sys/fs/cgroup", "/dev/mqueue"]);
        assert_eq!(targets[6..], [INIT_PATH, "/etc", "/etc/hostname", "/etc/resolv.conf", "/dev/shm", "/etc/hosts"]);
        assert_eq!(
            config["mounts"][10]["options"],
            json!(["nosuid", "nodev", "uid=33", "size=4096", "mode=700", "ro"])
        );
        assert_eq!(config["process"]["args"], json!([INIT_PATH, "--", "run"]));
        assert!(config["linux"]["seccomp"].is_object());
    }

    #[test]
    fn a_mount_replaces_system_mounts_at_and_below_its_target() {
        let with = |target: &str, is_embedded| {
            let mounts = vec![PlannedMount { target: target.into(), read_only: true, source: bind() }];
            config_of(&ContainerPlan { mounts, ..plan() }, is_embedded)
        };
        let sys = with("/sys", true);
        assert_eq!(targets(&sys)[..5], ["/proc", "/dev", "/dev/pts", "/dev/mqueue", "/dev/shm"]);
        // An OCI runtime does not change the user's `/dev`. With the embedded runtime, the shim mounts it in its last
        // steps.
        assert_eq!(targets(&with("/dev", false))[..4], ["/proc", "/sys", "/sys/fs/cgroup", "/dev"]);
        let embedded = with("/dev", true);
        assert_eq!(targets(&embedded)[..3], ["/proc", "/dev", "/dev/pts"]);
        assert_eq!(embedded["mounts"][1]["type"], "tmpfs");
    }

    #[test]
    fn a_read_only_mount_may_leave_those_below_it_as_they_are() {
        let options = |is_open: bool| {
            let mut source = bind();
            if let MountSource::Bind { writable_below, .. } = &mut source {
                *writable_below = is_open;
            }
            let mounts = vec![PlannedMount { target: "/x".into(), read_only: true, source }];
            let config = config_of(&ContainerPlan { mounts, ..plan() }, true);
            let mounts = config["mounts"].as_array().unwrap();
            mounts.iter().find(|mount| mount["destination"] == "/x").unwrap()["options"].clone()
        };
        assert_eq!(options(false), json!(["rbind", "rprivate", "rro", "ro"]));
        assert_eq!(options(true), json!(["rbind", "rprivate", "ro"]));
    }

    #[test]
    fn devices_and_hooks_are_in_the_standard_oci_fields() {
        let device = PlannedDevice {
            path: "/dev/nothing".into(),
            is_block: false,
            is_fifo: false,
            major: 1,
            minor: 3,
            mode: 0o666,
            uid: None,
            gid: Some(7),
            access: "rw".into(),
        };
        let hook = crate::plan::PlannedHook {
            name: "createContainer".into(),
            path: "/bin/true".into(),
            args: vec!["true".into()],
            env: Vec::new(),
            timeout_seconds: Some(3),
        };
        let config = config_of(&ContainerPlan { devices: vec![device], hooks: vec![hook], ..plan() }, true);
        let shown = &config["linux"]["devices"][0];
        assert_eq!(
            (shown["path"].as_str(), shown["uid"].as_u64(), shown["gid"].as_u64()),
            (Some("/dev/nothing"), Some(1), Some(7))
        );
        let rule = json!({"allow": true, "type": "c", "major": 1, "minor": 3, "access": "rw"});
        assert_eq!(config["linux"]["resources"]["devices"][1], rule);
        assert_eq!(config["hooks"]["createContainer"][0]["timeout"], 3);
        assert!(config_of(&plan(), true)["hooks"].is_null());
    }

    #[test]
    fn host_namespaces_are_shared_and_a_privileged_container_is_unrestricted() {
        let namespaces = |config: &Value| -> Vec<String> {
            let all = config["linux"]["namespaces"].as_array().unwrap();
            all.iter().map(|n| n["type"].as_str().unwrap().to_owned()).collect()
        };
        let own = config_of(&plan(), true);
        assert_eq!(namespaces(&own), ["mount", "pid", "ipc", "uts", "cgroup", "network"]);
        assert_eq!(own["linux"]["resources"]["devices"], json!([{"allow": false, "access": "rwm"}]));
        let host = PlannedHost {
            is_privileged: true,
            shares_pid: true,
            shares_ipc: true,
            shares_uts: true,
            cpus: "0".into(),
            ..PlannedHost::default()
        };
        let shared = config_of(&ContainerPlan { host, ..plan() }, true);
        assert_eq!(namespaces(&shared), ["mount", "cgroup", "network"]);
        assert_eq!((&shared["hostname"], &shared["linux"]["maskedPaths"]), (&Value::Null, &json!([])));
        assert_eq!(shared["linux"]["resources"]["devices"], json!([{"allow": true, "access": "rwm"}]));
        assert_eq!(shared["linux"]["resources"]["cpu"], json!({"cpus": "0"}));
        let mounts = shared["mounts"].as_array().unwrap();
        let of = |target: &str| mounts.iter().find(|mount| mount["destination"] == target).unwrap();
        assert_eq!(of("/dev/shm")["source"], "/dev/shm");
        assert!(!of("/sys")["options"].as_array().unwrap().contains(&json!("ro")));
    }

    #[test]
    fn a_container_joins_the_namespaces_and_the_shared_memory_of_another() {
        let joined = Joined {
            ipc: Some("/proc/7/ns/ipc".into()),
            pid: Some("/proc/7/ns/pid".into()),
            shared_memory: Some("/state/files/shm-0".into()),
        };
        let config = config_with(&plan(), true, &joined);
        let namespaces = &config["linux"]["namespaces"];
        assert_eq!(namespaces[1], json!({"type": "pid", "path": "/proc/7/ns/pid"}));
        assert_eq!(namespaces[2], json!({"type": "ipc", "path": "/proc/7/ns/ipc"}));
        let memory = |config: &Value| {
            let mounts = config["mounts"].as_array().unwrap();
            mounts.iter().find(|mount| mount["destination"] == SHARED_MEMORY).map(|mount| mount["source"].clone())
        };
        assert_eq!(memory(&config), Some(json!("/state/files/shm-0")));
        let host = PlannedHost { lacks_shared_memory: true, ..PlannedHost::default() };
        assert_eq!(memory(&config_of(&ContainerPlan { host, ..plan() }, true)), None);
    }

    #[test]
    fn custom_path_lists_replace_the_default_ones() {
        let with = |masked: Option<&[&str]>, is_privileged| {
            let list = |paths: &[&str]| paths.iter().map(|path| (*path).to_owned()).collect();
            let host = PlannedHost { is_privileged, masked_paths: masked.map(list), ..PlannedHost::default() };
            config_of(&ContainerPlan { host, ..plan() }, true)["linux"]["maskedPaths"].clone()
        };
        assert_eq!(with(None, false), json!(masked()));
        assert_eq!(with(Some(&[]), false), json!([]));
        assert_eq!(with(Some(&["/x"]), true), json!(["/x"]));
        let host = PlannedHost { read_only_paths: Some(Vec::new()), ..PlannedHost::default() };
        let open = config_of(&ContainerPlan { host, ..plan() }, true);
        assert_eq!(open["linux"]["readonlyPaths"], json!([]));
    }

    #[test]
    fn home_comes_from_the_user_unless_it_is_set() {
        let env = |env: &[&str]| {
            let plan = ContainerPlan { env: env.iter().map(|e| (*e).to_owned()).collect(), ..plan() };
            config_of(&plan, true)["process"]["env"].clone()
        };
        assert_eq!(env(&["A=1"]), json!(["A=1", "HOME=/home"]));
        assert_eq!(env(&["HOME=/x"]), json!(["HOME=/x"]));
    }
}
