//! Validation of service specs.

use std::net::IpAddr;

use super::name::check_name;
use super::task::task;
use super::{Found, Violation, duplicates};
use crate::constraint::Constraint;
use crate::limits;
use crate::parse::cron::Cron;
use crate::parse::placement_pref::check_spread;
use crate::spec::firewall::{Destination, NOTHING};
use crate::spec::{
    EndpointMode, EndpointSpec, NetworkAttachment, Placement, PublishMode, ServiceMode, ServiceSpec, TaskSpec,
    UpdateOrder,
};
use crate::standalone::{DRIVER_OPTIONS, INTERFACE_OPTION, MAC_OPTION, parse_mac};
use crate::template;

/// Prefixes of the properties that [`Constraint`] and [`check_spread`] know.
const OWN_KEYS: [&str; 2] = ["node.", "engine."];

/// Returns all violations in a service spec.
///
/// Call this before the names of networks are replaced with ids, because some rules depend on the name.
pub fn service_spec(spec: &ServiceSpec) -> Vec<Violation> {
    let mut found = Found::default();
    auto_update(spec, &mut found);
    let networks = &spec.task.networks;
    let is_host_network = networks.iter().any(|network| network.target == "host");
    found.0.extend(check_name("name", &spec.name));
    found.labels("label", spec.labels.keys());
    mode(&mut found, spec);
    super::autoscale::autoscale(&mut found, spec);
    found.0.extend(super::image_reference(&spec.task.container.image));
    match template::expand_sample(spec) {
        Ok(None) => task(&mut found, &spec.task, is_host_network),
        // Check the expanded values, because the tasks will use them.
        Ok(Some(container)) => {
            task(&mut found, &TaskSpec { container, ..spec.task.clone() }, is_host_network);
        }
        Err(wrong) => found.0.extend(wrong),
    }
    stateful(&mut found, spec);
    super::host_options::host_options(&mut found, spec);
    super::canary::canary(&mut found, spec);
    placement(&mut found, &spec.task.placement);
    attachments(&mut found, networks);
    balance(&mut found, &spec.endpoint);
    ports(&mut found, spec, is_host_network);
    port_access(&mut found, &spec.endpoint);
    let lists = [
        ("allow-from", spec.allow_from.len(), spec.allow_from.iter().any(|caller| caller.name == NOTHING)),
        ("egress", spec.egress.len(), spec.egress.contains(&Destination::NONE)),
    ];
    for (field, count, has_none) in lists {
        let max = crate::limits::FIREWALL_ENTRIES_MAX;
        found.check(count == 1 || !has_none, field, || {
            format!("has {NOTHING} and other entries; remove {NOTHING}, or the others")
        });
        found.check(count <= max, field, || format!("has {count} entries; the limit is {max}"));
    }
    super::edge::domains(&mut found, spec);
    found.0
}

fn mode(found: &mut Found, spec: &ServiceSpec) {
    match spec.mode {
        ServiceMode::Replicated { replicas } => {
            found.check_value(replicas <= limits::REPLICAS_MAX, "replicas", replicas, || {
                format!("must be 0-{}", limits::REPLICAS_MAX)
            });
        }
        ServiceMode::ReplicatedJob { completions, max_concurrent } => {
            for (field, count) in [("replicas", completions), ("max-concurrent", max_concurrent)] {
                found.check_value(count <= limits::REPLICAS_MAX, field, count, || {
                    format!("must be 0-{}", limits::REPLICAS_MAX)
                });
            }
        }
        ServiceMode::Global | ServiceMode::GlobalJob => {}
    }
    if let Some(schedule) = &spec.schedule {
        found.check(spec.mode.is_job(), "schedule", || {
            format!("this service is {}; use --mode replicated-job or global-job", spec.mode)
        });
        found.0.extend(Cron::parse(&schedule.cron).err().map(|error| Violation::of_parse("schedule", error)));
    }
    for (field, config) in [("update-config", &spec.update), ("rollback-config", &spec.rollback)] {
        found.check(config.is_none() || !spec.mode.is_job(), field, || {
            format!("a {} has no rolling updates: each update starts a new run", spec.mode)
        });
    }
}

fn stateful(found: &mut Found, spec: &ServiceSpec) {
    if !spec.is_stateful {
        found.check(!spec.starts_in_parallel, "parallel-start", || {
            "this service is not stateful, so its tasks already start in parallel; remove the setting".into()
        });
        return;
    }
    found.check(matches!(spec.mode, ServiceMode::Replicated { .. }), "stateful", || {
        format!("this service is {}; use --mode replicated", spec.mode)
    });
    for (field, config) in [("update-order", &spec.update), ("rollback-order", &spec.rollback)] {
        let is_start_first = config.is_some_and(|config| config.order == UpdateOrder::StartFirst);
        found.check(!is_start_first, field, || {
            "two tasks of a stateful service cannot share a name and a volume; use stop-first".into()
        });
    }
}

fn placement(found: &mut Found, placement: &Placement) {
    for expression in &placement.constraints {
        if let Err(error) = Constraint::parse(expression) {
            found.0.push(Violation::of_value("constraint", expression, error.to_string()));
        }
    }
    for preference in &placement.preferences {
        let descriptor = preference.descriptor.as_str();
        // Ignore properties that rswarm does not know, as Swarm does: they have the same empty value on all nodes and
        // have no effect.
        let is_foreign = descriptor.contains('.') && !OWN_KEYS.iter().any(|own| descriptor.starts_with(own));
        found.add_some("placement-pref", check_spread(descriptor).filter(|_| !is_foreign));
    }
}

/// The error message for a service that sets [`MAC_OPTION`] on an overlay network.
pub const NO_MAC_ADDRESS: &str = "on a network that spans nodes, the IP address determines the MAC address; use a macvlan network, or a bridge of the home";

fn attachments(found: &mut Found, networks: &[NetworkAttachment]) {
    for target in duplicates(networks.iter().map(|n| &n.target)) {
        found.add(format!("network {target}"), "it is specified more than once");
    }
    for network in networks {
        let target = network.target.as_str();
        let field = format!("network {target}");
        found.check(!target.is_empty(), "network", || "no name; specify a network".into());
        if matches!(target, "host" | "none") {
            found.check(networks.len() == 1, &field, || "it cannot be combined with other networks".into());
            found.check(network.aliases.is_empty(), &field, || "aliases need an overlay network; remove them".into());
        }
        for alias in &network.aliases {
            found.add_some(&field, alias_problem(alias));
        }
        // Docker ignores options with other prefixes, so they are not errors here either.
        for (option, value) in network.driver_opts.iter().filter(|(option, _)| option.starts_with(DRIVER_OPTIONS)) {
            match option.as_str() {
                INTERFACE_OPTION => found.add_some(&field, interface_problem(value)),
                MAC_OPTION => found.check_value(parse_mac(value).is_some(), "mac-address", value, || {
                    "must be six octets, e.g. 02:42:ac:11:00:0a".into()
                }),
                _ => found.add(field.clone(), format!("driver-opt {option} is not supported")),
            }
        }
    }
    for name in duplicates(networks.iter().filter_map(|network| network.driver_opts.get(INTERFACE_OPTION))) {
        found.add("network", format!("several networks have the interface name \"{name}\"; give each its own"));
    }
}

/// Returns why a container's interface cannot have this name.
fn interface_problem(name: &str) -> Option<String> {
    let is_plain = |byte: u8| byte.is_ascii_alphanumeric() || b"-_.".contains(&byte);
    let is_free = !["lo", ".", "..", "all", "default", "edge0"].contains(&name);
    (!(is_free && (1..=15).contains(&name.len()) && name.bytes().all(is_plain))).then(|| {
        format!("interface name is \"{name}\"; must be a free name of up to 15 letters, digits, \"-\", \"_\" and \".\"")
    })
}

/// Returns the problem with a network alias, if any.
pub(super) fn alias_problem(alias: &str) -> Option<String> {
    (!is_alias(alias)).then(|| format!("alias is \"{alias}\"; must consist of letters, digits, \"-\", \"_\" and \".\""))
}

fn is_alias(alias: &str) -> bool {
    (1..=253).contains(&alias.len())
        && alias.split('.').all(|label| {
            (1..=limits::NAME_LENGTH_MAX).contains(&label.len())
                && label.bytes().all(|b| b.is_ascii_alphanumeric() || b == b'-' || b == b'_')
        })
}

fn balance(found: &mut Found, endpoint: &EndpointSpec) {
    let balance = endpoint.balance;
    for (field, is_set) in [("endpoint-affinity", balance.by_client), ("endpoint-prefer", balance.prefers_local)] {
        found.check(!is_set || endpoint.mode == EndpointMode::Vip, field, || {
            "with endpoint-mode dnsrr, clients choose the task; use endpoint-mode vip".into()
        });
    }
}

fn ports(found: &mut Found, spec: &ServiceSpec, is_host_network: bool) {
    let ports = &spec.endpoint.ports;
    let is_detached = spec.task.networks.iter().any(|network| network.target == "none");
    for port in ports {
        let field = format!("publish {port}");
        found.check(port.target > 0, &field, || "target port is 0; must be 1-65535".into());
        found.check(!limits::RESERVED_PORTS.contains(&port.published), &field, || {
            let reserved = limits::RESERVED_PORTS.map(|p| p.to_string()).join(", ");
            format!("the ports {reserved} are reserved for the cluster")
        });
        if let Some(address) = port.address {
            found.check(is_for_publishing(address), &field, || {
                format!("ports cannot be published on {address}; must be a unicast address, except link-local IPv6")
            });
        }
        found.check(!is_detached, &field, || "a service with --network none cannot publish ports".into());
        if port.mode == PublishMode::Ingress {
            found.check(spec.endpoint.mode == EndpointMode::Vip, &field, || {
                "endpoint-mode dnsrr cannot publish in ingress mode; publish with mode=host".into()
            });
            found.check(!is_host_network, &field, || {
                "a service with --network host cannot publish in ingress mode; publish with mode=host".into()
            });
        } else if is_host_network {
            found.check(port.published == port.target || port.published == 0, &field, || {
                "with --network host, the published port must be the same as the target port".into()
            });
            found.check(port.single_address().is_none(), &field, || {
                "with --network host, the container chooses the address; remove it".into()
            });
        }
    }
    for (index, port) in ports.iter().enumerate() {
        if let Some(other) = ports[..index].iter().find(|other| port.meets(other)) {
            found.add(format!("publish {port}"), format!("the service already publishes this port as {other}"));
        }
    }
}

fn port_access(found: &mut Found, EndpointSpec { ports, access, .. }: &EndpointSpec) {
    use crate::spec::port_access::{LIST_ENTRIES_MAX, SERVICE_ENTRIES_MAX, parse_port_site};
    if access.allow.len().max(access.sites.len()) > SERVICE_ENTRIES_MAX {
        return found
            .add("port-allow".to_owned(), format!("a service can have {SERVICE_ENTRIES_MAX} entries and sites"));
    }
    for wrong in access.sites.iter().filter_map(|name| parse_port_site(name).err()) {
        found.add(format!("port-site {:?}", wrong.value), wrong.problem);
    }
    let listed: std::collections::BTreeSet<u16> = access.allow.iter().map(|rule| rule.port).collect();
    for number in listed {
        let field = if number == 0 { "port-allow".to_owned() } else { format!("port-allow {number}") };
        found.check(access.entries(number).count() <= LIST_ENTRIES_MAX, &field, || {
            format!("a list can have {LIST_ENTRIES_MAX} entries; use larger subnets")
        });
        // A list for the wrong number would leave the port open.
        let is_published = number == 0 || ports.is_empty() || ports.iter().any(|port| port.published == number);
        found.check(is_published, &field, || match ports.iter().find(|port| port.target == number) {
            Some(port) if port.published > 0 => {
                format!("a list names the published port, which is {}", port.published)
            }
            Some(_) => "the number of the published port is chosen later; leave out the port, or choose it".into(),
            None => format!("the service does not publish this port; to remove its list: --port-allow-rm {number}"),
        });
    }
}

/// Returns whether a port can be published on this address.
///
/// The parser has already replaced the wildcard addresses with `None`.
fn is_for_publishing(address: IpAddr) -> bool {
    let has_no_scope = match address {
        IpAddr::V4(address) => address.is_broadcast(),
        IpAddr::V6(address) => address.is_unicast_link_local(),
    };
    !has_no_scope && !address.is_multicast()
}

fn auto_update(spec: &ServiceSpec, found: &mut Found) {
    use crate::follow::{AUTO_UPDATE_MODE_LABEL, AUTO_UPDATE_ZONE_LABEL};
    const FIELD: &str = "auto-update";
    let mode = spec.labels.get(AUTO_UPDATE_MODE_LABEL).map(String::as_str);
    let Some(schedule) = spec.auto_update() else {
        found.check(mode.is_none() && !spec.labels.contains_key(AUTO_UPDATE_ZONE_LABEL), FIELD, || {
            "its mode and time zone have no effect without a schedule".into()
        });
        return;
    };
    found.0.extend(Cron::parse(&schedule.cron).err().map(|error| Violation::of_parse(FIELD, error)));
    found.check(matches!(mode, None | Some("update" | "notify")), FIELD, || "its mode must be update or notify".into());
    found.check(!spec.mode.is_job() || spec.schedule.is_some() || !spec.updates_itself(), FIELD, || {
        "each update would run this job again; use the mode notify".into()
    });
    let pinned = spec.task.container.image.split_once('@').and_then(|(name, _)| name.rsplit('/').next());
    found.check(pinned.is_none_or(|name| name.contains(':')), FIELD, || {
        "the image has a digest, but no tag to follow".into()
    });
}

#[cfg(test)]
mod tests {
    use std::collections::BTreeMap;
    use std::time::Duration;

    use super::*;
    use crate::parse::{parse_mount, parse_publish, parse_ulimit};
    use crate::spec::{Balance, Healthcheck, LogDriver, Schedule, SpreadPreference, UpdateConfig};
    use crate::units::{Bytes, NanoCpus};

    fn valid() -> ServiceSpec {
        let mut spec = ServiceSpec { name: "web".into(), ..ServiceSpec::default() };
        spec.task.container.image = "nginx:1.27".into();
        spec.task.networks.push(NetworkAttachment {
            target: "front".into(),
            aliases: vec!["web".into()],
            ..Default::default()
        });
        spec.endpoint.ports = parse_publish("8080:80").unwrap();
        spec
    }

    fn set_network(spec: &mut ServiceSpec, target: &str) {
        spec.task.networks = vec![NetworkAttachment { target: target.into(), ..Default::default() }];
    }

    #[test]
    fn options_without_effect_in_swarm_are_accepted() {
        let mut spec = valid();
        spec.task.placement.preferences = vec![SpreadPreference { descriptor: "com.example.zone".into() }];
        spec.task.networks[0].driver_opts.insert("com.example.speed".into(), "9".into());
        assert_eq!(service_spec(&spec), []);
    }

    /// Each edit breaks exactly one rule of a valid spec. The message must name that rule.
    #[test]
    fn each_broken_rule_is_named_with_what_is_allowed() {
        type Edit = fn(&mut ServiceSpec);
        let cases: &[(Edit, &str)] = &[
            (|s| s.name = "a.b".into(), "invalid name \"a.b\": must be 1-63"),
            (|s| s.name.clear(), "invalid name \"\": must be 1-63"),
            (|s| s.task.container.image.clear(), "invalid image: no image"),
            (|s| s.task.container.image = "A".into(), "invalid image \"A\": the repository name must be lower case"),
            (
                |s| {
                    s.labels.insert("a b".into(), String::new());
                },
                "invalid label: label key \"a b\"",
            ),
            (
                |s| s.mode = ServiceMode::Replicated { replicas: 1_000_001 },
                "invalid replicas \"1000001\": must be 0-1000000",
            ),
            (
                |s| {
                    s.mode = ServiceMode::GlobalJob;
                    s.update = Some(UpdateConfig::default());
                },
                "invalid update-config: a global-job has no rolling updates",
            ),
            (
                |s| s.schedule = Some(Schedule { cron: "@daily".into(), ..Schedule::default() }),
                "invalid schedule: this service is replicated; use --mode replicated-job or global-job",
            ),
            (
                |s| s.mode = ServiceMode::ReplicatedJob { completions: 1, max_concurrent: 1_000_001 },
                "invalid max-concurrent \"1000001\": must be 0-1000000",
            ),
            (
                |s| s.endpoint.ports = parse_publish("2377:80").unwrap(),
                "invalid publish 2377:80/tcp: the ports 2377, 7946, 4789 are reserved for the cluster",
            ),
            (
                |s| s.endpoint.ports.extend(parse_publish("8080:81").unwrap()),
                "invalid publish 8080:81/tcp: the service already publishes this port as 8080:80/tcp",
            ),
            (
                |s| s.endpoint.ports.extend(parse_publish("[::1]:8080:81").unwrap()),
                "invalid publish [::1]:8080:81/tcp: the service already publishes this port as 8080:80/tcp",
            ),
            (
                |s| s.endpoint.ports = parse_publish("224.0.0.1:8080:80").unwrap(),
                "invalid publish 224.0.0.1:8080:80/tcp: ports cannot be published on 224.0.0.1",
            ),
            (|s| s.endpoint.ports = parse_publish("[fe80::1]::80").unwrap(), "ports cannot be published on fe80::1"),
            (
                |s| {
                    s.endpoint = EndpointSpec { mode: EndpointMode::DnsRr, ..EndpointSpec::default() };
                    s.endpoint.balance.by_client = true;
                },
                "invalid endpoint-affinity: with endpoint-mode dnsrr",
            ),
            (
                |s| {
                    s.endpoint = EndpointSpec { mode: EndpointMode::DnsRr, ..EndpointSpec::default() };
                    s.endpoint.balance.prefers_local = true;
                },
                "invalid endpoint-prefer: with endpoint-mode dnsrr",
            ),
            (
                |s| {
                    set_network(s, "host");
                    s.endpoint.ports = parse_publish("target=80,mode=host,host_ip=10.0.0.1").unwrap();
                },
                "the container chooses the address; remove it",
            ),
            (
                |s| {
                    s.is_stateful = true;
                    s.mode = ServiceMode::Global;
                },
                "invalid stateful: this service is global; use --mode replicated",
            ),
            (
                |s| {
                    s.is_stateful = true;
                    s.update = Some(UpdateConfig { order: UpdateOrder::StartFirst, ..UpdateConfig::default() });
                },
                "invalid update-order: two tasks of a stateful service",
            ),
            (|s| s.task.container.devices = vec!["gpu".into()], "invalid device \"gpu\""),
            (|s| s.endpoint.ports[0].target = 0, "target port is 0"),
            (|s| s.endpoint.mode = EndpointMode::DnsRr, "endpoint-mode dnsrr cannot publish in ingress mode"),
            (|s| set_network(s, "host"), "a service with --network host cannot publish in ingress mode"),
            (
                |s| {
                    set_network(s, "host");
                    s.endpoint.ports[0].mode = PublishMode::Host;
                },
                "the published port must be the same as the target port",
            ),
            (|s| set_network(s, "none"), "a service with --network none cannot publish ports"),
            (
                |s| s.task.networks.push(s.task.networks[0].clone()),
                "invalid network front: it is specified more than once",
            ),
            (
                |s| {
                    s.endpoint.ports.clear();
                    s.task.networks.push(NetworkAttachment { target: "none".into(), ..Default::default() });
                },
                "cannot be combined",
            ),
            (|s| s.task.networks[0].aliases.push("a b".into()), "alias is \"a b\""),
            (
                |s| {
                    let option = "com.docker.network.endpoint.sysctls";
                    s.task.networks[0].driver_opts =
                        [("x", "y"), (option, "z")].map(|(k, v)| (k.to_owned(), v.to_owned())).into();
                },
                "driver-opt com.docker.network.endpoint.sysctls is not supported",
            ),
            (
                |s| s.task.resources.limit_memory = Bytes(1 << 20),
                "invalid limit-memory: 1MiB is below the minimum of 6MiB",
            ),
            (|s| s.task.resources.limit_swap = Some(0), "invalid memory-swap: set --memory too"),
            (|s| s.task.resources.limit_swap = Some(-2), "invalid memory-swap \"-2\": must be a size or -1"),
            (|s| s.task.resources.swappiness = Some(101), "invalid memory-swappiness \"101\": must be 0-100"),
            (|s| s.task.resources.limit_cpu = NanoCpus(1), "invalid limit-cpu \"0.000000001\": the minimum is 0.001"),
            (
                |s| s.task.placement.constraints.push("node.x == y".into()),
                "invalid constraint \"node.x == y\": unknown key",
            ),
            (
                |s| s.task.placement.preferences.push(SpreadPreference { descriptor: "node.colour".into() }),
                "invalid placement-pref:",
            ),
            (|s| s.task.container.env.push("=x".into()), "invalid env: a variable has no name"),
            (
                |s| s.task.container.env.push("A={{.Host.ID}}".into()),
                "invalid env: the value of \"A\" is not a valid template: unknown field .Host; must be one of .Node.ID",
            ),
            (|s| s.task.container.hostname = "{{.Node.Hostname}}!".into(), "invalid hostname \"node!\""),
            (|s| s.task.container.hostname = "a_b!".into(), "invalid hostname \"a_b!\""),
            (|s| s.task.container.dir = "srv".into(), "invalid workdir \"srv\""),
            (|s| s.task.container.user = "a b".into(), "invalid user: user is \"a b\""),
            (|s| s.task.container.groups.push("a:b".into()), "invalid group \"a:b\""),
            (|s| s.task.container.stop_signal = "SIGNOPE".into(), "invalid stop-signal \"SIGNOPE\""),
            (|s| s.task.container.cap_add.push("CAP_NET_ADMIN".into()), "invalid cap-add \"CAP_NET_ADMIN\""),
            (|s| s.task.container.cap_drop.push("FLY".into()), "invalid cap-drop \"FLY\""),
            (
                |s| {
                    s.task.container.sysctls.insert("vm.swappiness".into(), "1".into());
                },
                "invalid sysctl \"vm.swappiness\"",
            ),
            (|s| s.task.container.oom_score_adj = 1001, "invalid oom-score-adj \"1001\": must be -1000 to 1000"),
            (
                |s| s.task.container.ulimits = vec![parse_ulimit("nofile=1").unwrap(); 2],
                "invalid ulimit \"nofile\": it is specified more than once",
            ),
            (|s| s.task.container.dns.search.push("a b".into()), "invalid dns-search \"a b\""),
            (|s| s.task.container.dns.options.push("a b".into()), "invalid dns-option \"a b\""),
            (
                |s| {
                    s.task.container.healthcheck = Some(Healthcheck { test: vec!["curl".into()], ..Default::default() })
                },
                "invalid health-cmd: the test starts with \"curl\"",
            ),
            (
                |s| s.task.container.healthcheck = Some(Healthcheck { test: vec!["CMD".into()], ..Default::default() }),
                "CMD needs a command",
            ),
            (
                |s| {
                    s.task.container.healthcheck =
                        Some(Healthcheck { timeout: Some(Duration::from_micros(1)), ..Default::default() })
                },
                "invalid health-timeout \"1µs\"",
            ),
            (
                |s| {
                    s.task.container.mounts =
                        vec![parse_mount("target=/a").unwrap(), parse_mount("target=/a/./").unwrap()]
                },
                "invalid mount /a: another mount",
            ),
            (
                |s| s.task.container.mounts = vec![parse_mount("target=a").unwrap()],
                "invalid mount a: target \"a\" is not an absolute path",
            ),
            (
                |s| s.task.container.mounts = vec![parse_mount("target=/").unwrap()],
                "target \"/\" would hide the whole image",
            ),
            (
                |s| s.task.container.mounts = vec![parse_mount("type=bind,src=a,target=/a").unwrap()],
                "source \"a\" is not an absolute path",
            ),
            (
                |s| s.task.container.mounts = vec![parse_mount("type=volume,src=/a,target=/a").unwrap()],
                "volume name \"/a\": must be",
            ),
            (
                |s| s.task.container.mounts = vec![parse_mount("type=tmpfs,src=x,target=/a").unwrap()],
                "a tmpfs has no source",
            ),
            (
                |s| s.task.container.mounts = vec![parse_mount("src=ab,target=/a,volume-subpath=../x").unwrap()],
                "without \"..\"",
            ),
            (
                |s| s.task.log_driver = Some(LogDriver { name: "splunk".into(), ..Default::default() }),
                "invalid log-driver: \"splunk\" is not a known log driver; must be one of json-file, local, journald",
            ),
            (
                |s| {
                    s.task.log_driver = Some(LogDriver {
                        name: "local".into(),
                        options: [("syslog-format".to_string(), "x".to_string())].into(),
                    })
                },
                "invalid log-opt: unknown log opt \"syslog-format\" for local log driver; must be",
            ),
            (
                |s| {
                    s.task.log_driver = Some(LogDriver {
                        name: "local".into(),
                        options: [("max-file".to_string(), "0".to_string())].into(),
                    })
                },
                "max-file is \"0\"",
            ),
        ];
        assert_eq!(service_spec(&valid()), []);
        for (edit, expected) in cases {
            let mut spec = valid();
            edit(&mut spec);
            let report: Vec<String> = service_spec(&spec).iter().map(ToString::to_string).collect();
            assert_eq!(report.len(), 1, "{expected}: {report:?}");
            assert!(report[0].contains(expected), "expected {expected}, got {report:?}");
        }
    }

    #[test]
    fn all_violations_come_at_once() {
        let mut spec = valid();
        spec.name = "-".into();
        spec.task.container.image.clear();
        spec.task.container.oom_score_adj = 5000;
        spec.endpoint.ports = parse_publish("7946:80").unwrap();
        let fields: Vec<String> = service_spec(&spec).into_iter().map(|v| v.field).collect();
        assert_eq!(fields, ["name \"-\"", "image", "oom-score-adj \"5000\"", "publish 7946:80/tcp"]);
    }

    #[test]
    fn valid_edge_cases_are_accepted() {
        let mut spec = valid();
        spec.mode = ServiceMode::Replicated { replicas: 0 };
        spec.endpoint.ports =
            ["53:53", "53:53/udp", "53:53/sctp", "80-82", "127.0.0.1:81:80", "[::1]:81:80", "10.0.0.1::80"]
                .map(|text| parse_publish(text).unwrap())
                .concat();
        spec.endpoint.balance = Balance { by_client: true, prefers_local: true, ignores_sites: false };
        spec.task.container.mounts =
            vec![parse_mount("target=/cache").unwrap(), parse_mount("type=tmpfs,target=/run,tmpfs-size=1m").unwrap()];
        spec.task.container.cap_drop = vec!["ALL".into()];
        spec.task.container.stop_signal = "RTMIN+3".into();
        spec.task.container.healthcheck = Some(Healthcheck { test: vec!["NONE".into()], ..Default::default() });
        spec.task.container.env = vec!["A=".into(), "B".into()];
        spec.task.container.sysctls = BTreeMap::from([("net.core.somaxconn".to_string(), "1024".to_string())]);
        assert_eq!(service_spec(&spec), []);
    }
}
