//! Validation of standalone containers.

use super::service::alias_problem;
use super::task::task;
use super::{Found, Violation, duplicates};
use crate::host_access::{HostAccess, is_device_rule, is_number_list};
use crate::limits;
use crate::parse::network::{CONTAINER_PREFIX, is_exclusive};
use crate::spec::{NetworkAttachment, PublishMode, Resources, ServiceSpec};
use crate::units::NanoCpus;

/// Returns all violations in the spec of a standalone container.
///
/// Call this before the names of networks are replaced with ids, because some rules depend on the name.
pub fn standalone_spec(spec: &ServiceSpec) -> Vec<Violation> {
    let mut found = Found::default();
    let networks = &spec.task.networks;
    found.0.extend(container_name(&spec.name));
    found.0.extend(super::image_reference(&spec.task.container.image));
    task(&mut found, &spec.task, networks.iter().any(|network| network.target == "host"));
    // A service may reserve more than its limit, because only the scheduler uses its reservation.
    let Resources { limit_memory, reserve_memory, .. } = spec.task.resources;
    found.check_value(limit_memory.0 == 0 || reserve_memory <= limit_memory, "reserve-memory", reserve_memory, || {
        format!("it is above limit-memory {limit_memory}")
    });
    attachments(&mut found, networks);
    ports(&mut found, spec);
    found.0
}

/// Returns all violations in a container's options for access to the host.
#[must_use]
pub fn host_access(host: &HostAccess) -> Vec<Violation> {
    let mut found = Found::default();
    for rule in host.device_rules.iter().filter(|rule| !is_device_rule(rule)) {
        let allowed = "must be TYPE MAJOR:MINOR PERMISSIONS, e.g. c 7:128 rwm";
        found.0.push(Violation::of_value("device-cgroup-rule", rule, allowed));
    }
    for (field, list) in [("cpuset-cpus", &host.cpus), ("cpuset-mems", &host.memory_nodes)] {
        found.check_value(list.is_empty() || is_number_list(list), field, list, || {
            "must be numbers and ranges, e.g. 0-2,5".into()
        });
    }
    found.0.extend(cpu_shares(host.cpu_shares));
    if !host.seccomp_profile.is_empty() {
        found.add_some("security-opt", crate::seccomp::Profile::parse(&host.seccomp_profile).err());
    }
    let is_path = !host.cgroup_parent.split('/').any(|part| part == "..") && !host.cgroup_parent.contains('\0');
    found.check_value(is_path, "cgroup-parent", &host.cgroup_parent, || {
        "must be a path without \"..\", or the name of a slice".into()
    });
    for limit in &host.disk_limits {
        found.add_some(&limit.measure.to_string(), limit.problem());
    }
    for (field, paths) in [("masked-paths", &host.masked_paths), ("readonly-paths", &host.read_only_paths)] {
        for path in paths.iter().flatten().filter(|path| !path.starts_with('/')) {
            found.add(field, format!("\"{path}\" is not an absolute path"));
        }
    }
    found.0
}

/// Returns the violation if a container's `--cpus` is more than its node has. As in Docker, a quota may be higher.
#[must_use]
pub fn cpu_limit(limit: NanoCpus, node_cpus: u64) -> Option<Violation> {
    let is_too_high = limit.0 > node_cpus.saturating_mul(1_000_000_000);
    is_too_high
        .then(|| Violation::of_value("cpus", limit, format!("the maximum is {node_cpus}, the CPUs of this node")))
}

/// Returns the violation in a container's CPU weight, if any. The limits are the kernel's.
fn cpu_shares(shares: u64) -> Option<Violation> {
    let is_good = shares == 0 || (2..=262_144).contains(&shares);
    (!is_good).then(|| Violation::of_value("cpu-shares", shares, "must be 2-262144, or 0 for the default, 1024"))
}

/// Returns the violation in a container's name, if any. The rules are Docker's.
pub fn container_name(name: &str) -> Option<Violation> {
    let is_good = name.len() >= 2
        && name.starts_with(|c: char| c.is_ascii_alphanumeric())
        && name.chars().all(|c| c.is_ascii_alphanumeric() || matches!(c, '_' | '.' | '-'));
    let max = limits::CONTAINER_NAME_LENGTH_MAX;
    if is_good && name.len() <= max {
        return None;
    }
    let shown: String = name.chars().take(max).collect();
    let rule = "letters, digits, \"_\", \".\" and \"-\", starting with a letter or digit";
    Some(Violation::of_value("name", shown, format!("must be 2-{max} {rule}")))
}

fn attachments(found: &mut Found, networks: &[NetworkAttachment]) {
    for target in duplicates(networks.iter().map(|n| &n.target)) {
        found.add(format!("network {target}"), "it is specified more than once");
    }
    found.check(networks.len() <= limits::CONTAINER_NETWORKS_MAX, "network", || {
        format!("{} networks are too many; the maximum is {}", networks.len(), limits::CONTAINER_NETWORKS_MAX)
    });
    for network in networks {
        let target = network.target.as_str();
        let field = format!("network {target}");
        found
            .check(!target.is_empty() && target != CONTAINER_PREFIX, "network", || "no name; specify a network".into());
        if is_exclusive(target) {
            found.check(networks.len() == 1, &field, || "it cannot be combined with other networks".into());
        }
        if is_exclusive(target) {
            found.check(network.aliases.is_empty(), &field, || "aliases need another network; remove them".into());
        }
        found.check(network.aliases.len() <= limits::ALIASES_MAX, &field, || {
            format!("{} aliases are too many; the maximum is {}", network.aliases.len(), limits::ALIASES_MAX)
        });
        network.aliases.iter().for_each(|alias| found.add_some(&field, alias_problem(alias)));
    }
}

fn ports(found: &mut Found, spec: &ServiceSpec) {
    found.check(spec.endpoint.access.is_empty(), "port-allow", || "only services can have lists and sites".into());
    let ports = &spec.endpoint.ports;
    let without = spec.task.networks.iter().map(|network| network.target.as_str()).find(|target| is_exclusive(target));
    for port in ports {
        let field = format!("publish {port}");
        found.check(port.mode == PublishMode::Host, &field, || {
            "a standalone container can only publish ports on its own node; remove mode=ingress".into()
        });
        found.check(port.target > 0, &field, || "target port is 0; must be 1-65535".into());
        found.check(!limits::RESERVED_PORTS.contains(&port.published), &field, || {
            let reserved = limits::RESERVED_PORTS.map(|p| p.to_string()).join(", ");
            format!("the ports {reserved} are reserved for the cluster")
        });
        if let Some(network) = without {
            found.add(&field, format!("a container with --network {network} cannot publish ports"));
        }
    }
    for (index, port) in ports.iter().enumerate() {
        if let Some(other) = ports[..index].iter().find(|other| port.meets(other)) {
            found.add(format!("publish {port}"), format!("this port is already published as {other}"));
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::parse::parse_publish;

    fn said(change: fn(&mut ServiceSpec)) -> String {
        let mut spec = ServiceSpec { name: "box".into(), ..ServiceSpec::default() };
        spec.task.container.image = "busybox".into();
        change(&mut spec);
        standalone_spec(&spec).iter().map(ToString::to_string).collect::<Vec<_>>().join("; ")
    }

    fn join(spec: &mut ServiceSpec, targets: &[&str]) {
        let attachment = |target: &&str| NetworkAttachment { target: (*target).into(), ..Default::default() };
        spec.task.networks = targets.iter().map(attachment).collect();
    }

    fn publish(spec: &mut ServiceSpec, text: &str) {
        spec.endpoint.ports = parse_publish(text).unwrap();
        spec.endpoint.ports.iter_mut().for_each(|port| port.mode = PublishMode::Host);
    }

    #[test]
    fn specs_that_docker_accepts_are_accepted() {
        assert_eq!(said(|_| {}), "");
        assert_eq!(said(|s| s.name = "my_app.web-1".into()), "");
        assert_eq!(said(|s| join(s, &["back", "front", "bridge"])), "");
        assert_eq!(said(|s| join(s, &["container:db"])), "");
        assert_eq!(said(|s| publish(s, "127.0.0.1:8080:80")), "");
    }

    #[test]
    fn each_broken_rule_names_the_value_and_what_is_allowed() {
        type Case = (fn(&mut ServiceSpec), &'static str);
        let cases: [Case; 10] = [
            (
                |s| (s.task.resources.limit_memory.0, s.task.resources.reserve_memory.0) = (8 << 20, 9 << 20),
                "invalid reserve-memory \"9MiB\": it is above limit-memory 8MiB",
            ),
            (|s| s.name = "x".into(), "invalid name \"x\": must be 2-"),
            (|s| s.name = "-web".into(), "invalid name \"-web\""),
            (|s| join(s, &["host", "back"]), "invalid network host: it cannot be combined"),
            (|s| join(s, &["back", "back"]), "invalid network back: it is specified more than once"),
            (|s| join(s, &["container:"]), "invalid network: no name"),
            (
                |s| {
                    join(s, &["none"]);
                    s.task.networks[0].aliases = vec!["db".into()];
                },
                "aliases need another network",
            ),
            (|s| s.endpoint.ports = parse_publish("8080:80").unwrap(), "can only publish ports on its own node"),
            (
                |s| {
                    join(s, &["container:db"]);
                    publish(s, "8080:80");
                },
                "a container with --network container:db cannot publish ports",
            ),
            (|s| publish(s, "2377:80"), "4789 are reserved for the cluster"),
        ];
        for (change, expected) in cases {
            let said = said(change);
            assert!(said.contains(expected), "{expected}: {said}");
        }
    }
}
