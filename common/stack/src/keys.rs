//! Lists the keys of compose files by how rswarm handles them.

use rswarm_types::parse::nearest;

/// Supported top-level keys.
pub const TOP: [&str; 9] =
    ["version", "name", "include", "services", "networks", "volumes", "secrets", "configs", "models"];

/// Supported keys of services.
pub const SERVICE: [&str; 51] = [
    "build",
    "cap_add",
    "cap_drop",
    "command",
    "cpus",
    "deploy",
    "depends_on",
    "devices",
    "dns",
    "dns_opt",
    "dns_search",
    "entrypoint",
    "env_file",
    "environment",
    "extends",
    "extra_hosts",
    "gpus",
    "group_add",
    "healthcheck",
    "hostname",
    "image",
    "init",
    "label_file",
    "labels",
    "logging",
    "mem_limit",
    "mem_reservation",
    "networks",
    "oom_score_adj",
    "pids_limit",
    "platform",
    "ports",
    "profiles",
    "read_only",
    "restart",
    "scale",
    "stdin_open",
    "stop_grace_period",
    "stop_signal",
    "sysctls",
    "tmpfs",
    "tty",
    "ulimits",
    "user",
    "userns_mode",
    "volumes",
    "working_dir",
    "configs",
    "secrets",
    "credential_spec",
    "isolation",
];

/// Keys under a service's `x-rswarm`.
pub const EXTENSION: &[&str] = &[
    "affinity",
    "allow_from",
    "auto_update",
    "autoscale",
    "canary",
    "domain",
    "drain",
    "egress",
    "parallel_start",
    "port_allow",
    "port_site",
    "prefer",
    "priority",
    "progress_deadline",
    "schedule",
    "schedule_overlap",
    "stateful",
    "time_zone",
    "volume_wait",
];

/// Keys of services that rswarm does not support yet. They are errors, because they would change how a container works.
pub const LATER: [&str; 20] = [
    "blkio_config",
    "cgroup",
    "cpu_count",
    "cpu_percent",
    "cpu_period",
    "cpu_rt_period",
    "cpu_rt_runtime",
    "credential_spec",
    "device_cgroup_rules",
    "isolation",
    "mem_swappiness",
    "models",
    "oom_kill_disable",
    "post_start",
    "pre_start",
    "pre_stop",
    "provider",
    "runtime",
    "storage_opt",
    "uts",
];

/// Keys of services that are ignored with a warning. Docker does the same, or they only have a meaning for `docker
/// compose`.
pub const UNSUPPORTED: [&str; 17] = [
    "annotations",
    "attach",
    "cgroup_parent",
    "cgroupns_mode",
    "develop",
    "domainname",
    "external_links",
    "ipc",
    "links",
    "mac_address",
    "network_mode",
    "pid",
    "privileged",
    "pull_policy",
    "pull_refresh_after",
    "security_opt",
    "shm_size",
];

/// Keys of services that Docker ignores as deprecated, with Docker's explanation.
pub const DEPRECATED: [(&str, &str); 2] = [
    ("container_name", "Setting the container name is not supported."),
    (
        "expose",
        "Exposing ports is unnecessary - services on the same network can access each other's containers on any port.",
    ),
];

/// Keys of services that Docker rejects, with advice.
pub const FORBIDDEN: [(&str, &str); 6] = [
    ("cpu_quota", "set resource limits using deploy.resources"),
    ("cpu_shares", "set resource limits using deploy.resources"),
    ("cpuset", "set resource limits using deploy.resources"),
    ("memswap_limit", "set resource limits using deploy.resources"),
    ("volume_driver", "define a volume using the top-level volumes option and specify the driver there"),
    ("volumes_from", "define a volume using the top-level volumes option and use it from each service"),
];

/// Returns the error message for an unknown key.
pub fn unknown(path: &str, key: &str, known: &[&str]) -> String {
    let hint = match nearest(key, known) {
        Some(near) => format!("; did you mean \"{near}\"?"),
        None if known.len() <= 12 => format!("; must be one of {}", known.join(", ")),
        None => String::new(),
    };
    let place = if path.is_empty() { "at the top level".into() } else { format!("in {path}") };
    format!("unknown key \"{key}\" {place}{hint}")
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_most_similar_key_is_suggested() {
        assert_eq!(
            unknown("", "service", &TOP),
            "unknown key \"service\" at the top level; did you mean \"services\"?"
        );
        assert_eq!(
            unknown("networks.a", "scope", &["name", "driver"]),
            "unknown key \"scope\" in networks.a; must be one of name, driver"
        );
    }
}
