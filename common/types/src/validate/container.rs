//! Validation of container specs.

use std::time::Duration;

use super::mount::{container_path, mounts};
use super::payload::files;
use super::{Found, Violation, duplicates};
use crate::arguments;
use crate::device::Device;
use crate::limits::HOSTNAME_LENGTH_MAX;
use crate::parse::format_duration;
use crate::parse::ulimit::check_ulimit;
use crate::parse::user::check_user;
use crate::signal;
use crate::spec::{ContainerSpec, Healthcheck};

/// Minimum for the times of a health check (Docker's).
const HEALTH_TIME_MIN: Duration = Duration::from_millis(1);

/// Linux capabilities, without the prefix `CAP_`.
pub const CAPABILITIES: [&str; 41] = [
    "AUDIT_CONTROL",
    "AUDIT_READ",
    "AUDIT_WRITE",
    "BLOCK_SUSPEND",
    "BPF",
    "CHECKPOINT_RESTORE",
    "CHOWN",
    "DAC_OVERRIDE",
    "DAC_READ_SEARCH",
    "FOWNER",
    "FSETID",
    "IPC_LOCK",
    "IPC_OWNER",
    "KILL",
    "LEASE",
    "LINUX_IMMUTABLE",
    "MAC_ADMIN",
    "MAC_OVERRIDE",
    "MKNOD",
    "NET_ADMIN",
    "NET_BIND_SERVICE",
    "NET_BROADCAST",
    "NET_RAW",
    "PERFMON",
    "SETFCAP",
    "SETGID",
    "SETPCAP",
    "SETUID",
    "SYSLOG",
    "SYS_ADMIN",
    "SYS_BOOT",
    "SYS_CHROOT",
    "SYS_MODULE",
    "SYS_NICE",
    "SYS_PACCT",
    "SYS_PTRACE",
    "SYS_RAWIO",
    "SYS_RESOURCE",
    "SYS_TIME",
    "SYS_TTY_CONFIG",
    "WAKE_ALARM",
];

/// Docker's default capabilities that are not in [`DEFAULT_CAPABILITIES`].
pub const DOCKER_ADDS: [&str; 2] = ["AUDIT_WRITE", "MKNOD"];

/// Default capabilities: Docker's 14 without MKNOD and AUDIT_WRITE.
pub const DEFAULT_CAPABILITIES: [&str; 12] = [
    "CHOWN",
    "DAC_OVERRIDE",
    "FOWNER",
    "FSETID",
    "KILL",
    "NET_BIND_SERVICE",
    "NET_RAW",
    "SETFCAP",
    "SETGID",
    "SETPCAP",
    "SETUID",
    "SYS_CHROOT",
];

/// Sysctls that apply only to a container's namespaces.
const SYSCTLS: [&str; 8] = [
    "kernel.msgmax",
    "kernel.msgmnb",
    "kernel.msgmni",
    "kernel.sem",
    "kernel.shmall",
    "kernel.shmmax",
    "kernel.shmmni",
    "kernel.shm_rmid_forced",
];

pub(super) fn container(found: &mut Found, spec: &ContainerSpec, is_host_network: bool) {
    // Do not check labels: containers inherit the image's labels, which may have any key. The parser checks labels that
    // users type.
    names_and_env(found, spec);
    if !spec.stop_signal.is_empty() {
        found.check_value(signal::number(&spec.stop_signal).is_ok(), "stop-signal", &spec.stop_signal, || {
            "must be a name such as SIGTERM, or a number 1-64".into()
        });
    }
    if let Some(check) = &spec.healthcheck {
        healthcheck(found, check);
    }
    for hook in &spec.hooks {
        let (field, mut words) = (hook.point.to_string(), hook.command.iter().chain(&hook.env));
        found.check(!hook.command.is_empty(), &field, || "a hook has no command".into());
        found.check(!words.any(|word| word.contains('\0')), &field, || "a hook contains a NUL character".into());
        let is_absolute = hook.dir.is_empty() || hook.dir.starts_with('/');
        found.check(is_absolute, &field, || "working_dir must be an absolute path".into());
        found.add_some(&field, check_user(&hook.user).filter(|_| !hook.user.is_empty()));
    }
    mounts(found, &spec.mounts);
    let mounted: Vec<String> = spec.mounts.iter().filter_map(|mount| container_path(&mount.target)).collect();
    files(found, &spec.files, &mounted);
    super::payload::secret_variables(found, spec);
    for host in &spec.hosts {
        found.check_value(is_host_name(&host.name), "host", &host.name, || HOST_NAMES.into());
    }
    for name in spec.dns.search.iter().filter(|name| name.as_str() != ".") {
        found.check_value(is_host_name(name.trim_end_matches('.')), "dns-search", name, || HOST_NAMES.into());
    }
    for option in &spec.dns.options {
        found.check_value(!option.is_empty() && !option.contains(char::is_whitespace), "dns-option", option, || {
            "must be one option of resolv.conf, e.g. ndots:2".into()
        });
    }
    for (name, value) in &spec.sysctls {
        sysctl(found, name, value, is_host_network);
    }
    for (field, names) in [("cap-add", &spec.cap_add), ("cap-drop", &spec.cap_drop)] {
        for name in names {
            found.check_value(name == "ALL" || CAPABILITIES.contains(&name.as_str()), field, name, || {
                "must be ALL or the name of a Linux capability without CAP_, e.g. NET_ADMIN".into()
            });
        }
    }
    for ulimit in &spec.ulimits {
        found.add_some("ulimit", check_ulimit(ulimit));
    }
    for name in duplicates(spec.ulimits.iter().map(|u| &u.name)) {
        found.add(format!("ulimit \"{name}\""), "it is specified more than once");
    }
    // The node checks the limit for its own stack, and also counts the image's variables.
    let stack = spec.ulimits.iter().find(|limit| limit.name == "stack").map(|limit| limit.soft);
    let stack = stack.and_then(|bytes| u64::try_from(bytes).ok()).unwrap_or(u64::MAX);
    found.add_some("command", arguments::problem(spec.command.iter().chain(&spec.args), &spec.env, stack));
    for device in &spec.devices {
        found.0.extend(Device::read(device).err().map(|error| Violation::of_parse("device", error)));
    }
    found.check_value((-1000..=1000).contains(&spec.oom_score_adj), "oom-score-adj", spec.oom_score_adj, || {
        "must be -1000 to 1000".into()
    });
}

fn names_and_env(found: &mut Found, spec: &ContainerSpec) {
    if !spec.hostname.is_empty() {
        let is_good = spec.hostname.len() <= HOSTNAME_LENGTH_MAX && is_host_name(&spec.hostname);
        found.check_value(is_good, "hostname", &spec.hostname, || {
            format!("must be at most {HOSTNAME_LENGTH_MAX} letters, digits, \"-\", \"_\" and \".\"")
        });
    }
    if !spec.dir.is_empty() {
        found.check_value(spec.dir.starts_with('/'), "workdir", &spec.dir, || "must be an absolute path".into());
    }
    if !spec.user.is_empty() {
        found.add_some("user", check_user(&spec.user));
    }
    for group in &spec.groups {
        found.check_value(!group.is_empty() && !group.contains([':', '/', ' ']), "group", group, || {
            "must be the name or number of a group".into()
        });
    }
    for variable in &spec.env {
        let key = variable.split_once('=').map_or(variable.as_str(), |(key, _)| key);
        found.check(!key.is_empty(), "env", || "a variable has no name; use KEY=VALUE".into());
        found.check_value(!variable.contains('\0'), "env", key, || "it contains a NUL character".into());
    }
    for (field, words) in [("entrypoint", &spec.command), ("args", &spec.args)] {
        found.check(!words.iter().any(|word| word.contains('\0')), field, || "it contains a NUL character".into());
    }
}

/// Description of what [`is_host_name`] accepts.
const HOST_NAMES: &str = "must consist of letters, digits, \"-\" and \"_\", with \".\" between the parts";

/// Returns whether the name consists of labels of letters, digits, `-` and `_`, separated by dots.
fn is_host_name(name: &str) -> bool {
    name.len() <= 253
        && name.split('.').all(|label| {
            (1..=63).contains(&label.len())
                && !label.starts_with('-')
                && !label.ends_with('-')
                && label.bytes().all(|b| b.is_ascii_alphanumeric() || b == b'-' || b == b'_')
        })
}

fn sysctl(found: &mut Found, name: &str, value: &str, is_host_network: bool) {
    let is_net = name.starts_with("net.");
    if is_net && is_host_network {
        found.add(
            format!("sysctl \"{name}\""),
            "it cannot be set with --network host, because it would change the host",
        );
    } else if !(is_net || name.starts_with("fs.mqueue.") || SYSCTLS.contains(&name)) {
        found.add(
            format!("sysctl \"{name}\""),
            format!("it would change the host; must be one of net.*, fs.mqueue.*, {}", SYSCTLS.join(", ")),
        );
    } else if name.contains("..") || name.contains('/') || value.contains('\0') {
        found.add(format!("sysctl \"{name}={value}\""), "must be KEY=VALUE, e.g. net.core.somaxconn=1024");
    }
}

fn healthcheck(found: &mut Found, check: &Healthcheck) {
    match check.test.split_first() {
        None => {}
        Some((kind, [])) if kind == "NONE" => {}
        Some((kind, rest)) if (kind == "CMD" || kind == "CMD-SHELL") && !rest.is_empty() => {}
        Some((kind, _)) if kind == "CMD" || kind == "CMD-SHELL" => {
            found.add("health-cmd", format!("{kind} needs a command"))
        }
        Some((kind, _)) if kind == "NONE" => found.add("health-cmd", "NONE cannot have a command"),
        Some((kind, _)) => {
            found.add("health-cmd", format!("the test starts with \"{kind}\"; must be NONE, CMD or CMD-SHELL"))
        }
    }
    for (field, time) in [
        ("health-interval", check.interval),
        ("health-timeout", check.timeout),
        ("health-start-period", check.start_period),
        ("health-start-interval", check.start_interval),
    ] {
        if let Some(time) = time {
            found.check_value(time.is_zero() || time >= HEALTH_TIME_MIN, field, format_duration(time), || {
                "must be 0 (the default) or at least 1ms".into()
            });
        }
    }
}
