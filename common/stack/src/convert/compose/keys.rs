//! Converts the keys of a service that only `--compose` honours.

use std::sync::Arc;

use crate::convert::EXTENSION;
use rswarm_types::host_access::{HostAccess, OF_LEADER, joined_container};
use rswarm_types::parse::network::CONTAINER_PREFIX;
use rswarm_types::parse::parse_publish;
use rswarm_types::seccomp;
use rswarm_types::spec::{
    COMPOSE_LABEL, ComposeService, Dependency, EXPOSED_MAX, EndpointMode, NetworkAttachment, PublishMode, Resources,
    ServiceSpec,
};
use rswarm_types::standalone::link_parts;
use rswarm_types::units::NanoCpus;

use crate::convert::service::is_usual;
use crate::convert::{Context, devices, networks};
use crate::report::Report;
use crate::tree::{Entry, Node, Position, Value};
use crate::{Compose, decode};

/// Keys that mean the same as a flag of `run`.
const FLAGS: [(&str, &str); 16] = [
    ("annotations", "annotation"),
    ("cgroup", "cgroupns"),
    ("cgroup_parent", "cgroup-parent"),
    ("cgroupns_mode", "cgroupns"),
    ("cpu_shares", "cpu-shares"),
    ("cpuset", "cpuset-cpus"),
    ("device_cgroup_rules", "device-cgroup-rule"),
    ("domainname", "domainname"),
    ("ipc", "ipc"),
    ("oom_kill_disable", "oom-kill-disable"),
    ("pid", "pid"),
    ("privileged", "privileged"),
    ("security_opt", "security-opt"),
    ("shm_size", "shm-size"),
    ("storage_opt", "storage-opt"),
    ("uts", "uts"),
];
const OTHERS: [&str; 18] = [
    "blkio_config",
    "container_name",
    "cpu_period",
    "cpu_quota",
    "expose",
    "external_links",
    "links",
    "mac_address",
    "mem_swappiness",
    "memswap_limit",
    "network_mode",
    "post_start",
    "pre_start",
    "pre_stop",
    "pull_policy",
    "runtime",
    "use_api_socket",
    "volumes_from",
];
/// Keys that change nothing in a container on Linux.
pub const HARMLESS: [&str; 5] = ["attach", "cpu_count", "cpu_percent", "develop", "pull_refresh_after"];
/// Keys that cannot work, with their alternative.
pub const REFUSED: [(&[&str], &str); 3] = [
    (&["cpu_rt_period", "cpu_rt_runtime"], "use cpus or cpu_shares"),
    (&["credential_spec", "isolation"], "remove it, because it is for Windows"),
    (&["models", "provider"], "run the program as a service with an image"),
];
const DISK_KEYS: [&str; 6] =
    ["device_read_bps", "device_read_iops", "device_write_bps", "device_write_iops", "weight", "weight_device"];
/// The items of `security_opt` that Swarm's meaning obeys.
const RESTRICTIONS: [&str; 3] = ["apparmor", "no-new-privileges", "seccomp"];
const SERVICE_PREFIX: &str = "service:";

pub fn is_honoured(key: &str) -> bool {
    OTHERS.contains(&key) || FLAGS.iter().any(|(own, _)| *own == key)
}

/// Reports a key that cannot work. Returns whether `--compose` treats the key differently.
pub fn check(path: &str, entry: &Entry, report: &mut Report<'_>) -> bool {
    let key = entry.key.as_str();
    let refused = REFUSED.iter().find(|(keys, _)| keys.contains(&key));
    if let Some((_, advice)) = refused.filter(|_| !is_usual(entry)) {
        report.error(entry.place, format!("{path} is not supported; {advice}"));
    }
    refused.is_some() || is_honoured(key) || HARMLESS.contains(&key)
}

/// Returns a `network_mode` other than the default.
pub fn network_mode(service: &Entry) -> Option<&Node> {
    service.value.get("network_mode").filter(|node| !matches!(node.scalar(), Some("" | "default")))
}

pub fn apply(
    context: &Context<'_>,
    compose: &Compose<'_>,
    service: &Entry,
    spec: &mut ServiceSpec,
    report: &mut Report<'_>,
) {
    spec.labels.insert(COMPOSE_LABEL.into(), compose.home.node.to_string());
    let mut keys = Keys { context, spec, report, host: HostAccess::default(), path: String::new() };
    for entry in service.value.entries().iter().filter(|entry| entry.value.value != Value::Null) {
        keys.path = format!("services.{}.{}", service.key, entry.key);
        keys.take(service, entry);
    }
    let mut host = keys.host;
    if let Some(first) = host.volumes_from.first().filter(|_| host.leader.is_empty()) {
        link_parts(first).0.clone_into(&mut host.leader);
    }
    spec.task.container.host = Arc::new(host);
    spec.task.container.hooks = super::hooks::hooks(context, service, report);
    limits(service, &mut spec.task.resources, report);
    let given = service.value.get("container_name").and_then(Node::scalar).filter(|name| !name.is_empty());
    let of_first_version = format!("{}_{}_1", context.name, service.key);
    let given = given.or(crate::is_on(context.env, crate::COMPATIBILITY).then_some(&of_first_version));
    let restarts = |on: &&Entry| on.value.get("restart").is_some_and(|node| node.value == Value::Bool(true));
    let dependencies = service.value.get("depends_on").map_or(&[][..], Node::entries);
    let own = ComposeService {
        key: Some(service.key.clone()).filter(|key| key != spec.name_in_stack()).unwrap_or_default(),
        container_name: given.unwrap_or_default().to_owned(),
        restarts_with: dependencies.iter().filter(restarts).map(|on| context.service_name(&on.key)).collect(),
        exposed: exposed(service),
        is_single: is_single(service),
        runs_once: is_single(service) && !has(service, &["restart"]) && !has(service, &["deploy", "restart_policy"]),
    };
    spec.compose = (own != ComposeService::default()).then_some(own);
    // A hook borrows the volumes of its service, but runs before it.
    if let Some(owner) = spec.hook_owner().map(|key| context.service_name(key)) {
        spec.depends_on.retain(|on| on.service != owner);
    }
    let name = given.map_or_else(|| format!("{}-{}-1", context.name, service.key), str::to_owned);
    let fits = given.is_some_and(|name| name.contains('.')) || name.len() <= rswarm_types::limits::NAME_LENGTH_MAX;
    for network in spec
        .task
        .networks
        .iter_mut()
        .filter(|network| fits && !network.aliases.is_empty() && !network.aliases.contains(&name))
    {
        network.aliases.push(name.clone());
    }
    for port in spec.endpoint.ports.iter_mut().filter(|port| port.address.is_some_and(|address| address.is_loopback()))
    {
        port.mode = PublishMode::Host;
    }
    // The name must lead to the fixed address, so there is no virtual one, and without that no routing mesh.
    if spec.has_fixed_address()
        || has(service, &["deploy", "endpoint_mode"]) && spec.endpoint.mode == EndpointMode::DnsRr
    {
        spec.endpoint.mode = EndpointMode::DnsRr;
        spec.endpoint.ports.iter_mut().for_each(|port| port.mode = PublishMode::Host);
    }
}

/// Returns the key of the service that `service:KEY` or `container:NAME` means.
fn named_service<'a>(context: &Context<'a>, text: &'a str) -> Option<&'a str> {
    let Some(container) = text.strip_prefix(CONTAINER_PREFIX) else { return text.strip_prefix(SERVICE_PREFIX) };
    let has_container = |service: &&Entry| match service.value.get("container_name").and_then(Node::scalar) {
        None | Some("") => container == format!("{}-{}-1", context.name, service.key),
        Some(name) => container == name,
    };
    context.services.iter().find(has_container).map(|service| service.key.as_str())
}

/// Returns whether a service asks for neither replicas nor placement.
pub fn is_single(service: &Entry) -> bool {
    let asks: [&[&str]; 5] =
        [&["scale"], &["deploy", "replicas"], &["deploy", "mode"], &["deploy", "placement"], &[EXTENSION, "autoscale"]];
    !asks.iter().any(|keys| has(service, keys))
}

fn has(service: &Entry, keys: &[&str]) -> bool {
    keys.iter().try_fold(&service.value, |node, key| node.get(key)).is_some_and(|node| node.value != Value::Null)
}

/// Returns whether Swarm's meaning obeys a key too, because it restricts the container.
pub fn is_restriction(entry: &Entry) -> bool {
    entry.key == "security_opt" || entry.key == "network_mode" && entry.value.scalar() == Some("none")
}

/// Converts the keys of [`is_restriction`] for Swarm's meaning.
pub fn apply_restrictions(context: &Context<'_>, service: &Entry, spec: &mut ServiceSpec, report: &mut Report<'_>) {
    let mut keys = Keys { context, spec, report, host: HostAccess::default(), path: String::new() };
    for entry in
        service.value.entries().iter().filter(|entry| is_restriction(entry) && entry.value.value != Value::Null)
    {
        keys.path = format!("services.{}.{}", service.key, entry.key);
        keys.take(service, entry);
    }
    spec.task.container.host = Arc::new(keys.host);
}

/// Returns the ports of `expose`. They open nothing, so an invalid one is no error.
fn exposed(service: &Entry) -> Vec<String> {
    let texts = service.value.get("expose").map(Node::texts).unwrap_or_default();
    let ports = texts.into_iter().filter_map(|text| parse_publish(text).ok()).flatten();
    ports.take(EXPOSED_MAX).map(|port| format!("{}/{}", port.target, port.protocol)).collect()
}

struct Keys<'a, 'r> {
    context: &'a Context<'a>,
    spec: &'a mut ServiceSpec,
    report: &'a mut Report<'r>,
    host: HostAccess,
    /// The path of the current key, for messages.
    path: String,
}

impl Keys<'_, '_> {
    fn take(&mut self, service: &Entry, Entry { key, value, place }: &Entry) {
        let path = &self.path.clone();
        let flag = FLAGS.iter().find(|(own, _)| own == key).map_or("", |(_, flag)| flag);
        match (key.as_str(), value.scalar().and_then(|text| named_service(self.context, text))) {
            ("ipc" | "pid", Some(leader)) => {
                OF_LEADER.clone_into(if key == "ipc" { &mut self.host.ipc } else { &mut self.host.pid });
                self.follow(*place, leader);
            }
            ("network_mode", leader) if network_mode(service).is_some() => self.network_mode(service, value, leader),
            ("privileged" | "oom_kill_disable", _) => {
                let is_on = self.report.boolean(path, value).unwrap_or_default();
                self.set(*place, flag, &is_on.to_string());
            }
            ("annotations" | "storage_opt", _) => {
                for pair in self.report.pairs(path, value) {
                    self.set(pair.place, flag, &format!("{}={}", pair.key, pair.value.unwrap_or_default()));
                }
            }
            ("security_opt" | "device_cgroup_rules", _) => {
                for (place, text) in self.report.texts(path, value).into_iter().filter(|(_, text)| !text.is_empty()) {
                    let read = |name: &str| {
                        decode(&self.report.read_bytes(&self.context.file(name).full)?).map_err(std::io::Error::other)
                    };
                    match seccomp::with_content(&text, read) {
                        Ok(text)
                            if self.context.compose.is_none()
                                && !RESTRICTIONS.iter().any(|own| text.starts_with(own)) =>
                        {
                            self.report.needs_compose(path, place)
                        }
                        // rswarm sets no SELinux labels.
                        Ok(text) if text.starts_with("label") && !text.ends_with("disable") => {
                            self.report.ignore(path, place)
                        }
                        Ok(text) => self.set(place, flag, &text),
                        Err(problem) => self.report.error(place, format!("{path}: {problem}")),
                    }
                }
            }
            ("runtime", _) => devices::runtime(path, value, &mut self.spec.task, self.report),
            ("blkio_config", _) => self.disks(value),
            ("external_links", _) => {
                self.host.links.extend(self.report.texts(path, value).into_iter().map(|(_, text)| text))
            }
            ("links", _) => {
                for (_, text) in self.report.texts(path, value) {
                    let (other, alias) = link_parts(&text);
                    let name = self.depend(other);
                    self.host.links.push(format!("{name}:{alias}"));
                }
            }
            ("volumes_from", _) => {
                for (place, text) in self.report.texts(path, value) {
                    let (source, mode) =
                        text.rsplit_once(':').filter(|(_, mode)| ["ro", "rw"].contains(mode)).unwrap_or((&text, "rw"));
                    match named_service(self.context, source).unwrap_or(source) {
                        other if !other.contains(':') => {
                            let name = self.depend(other);
                            self.host.volumes_from.push(if mode == "ro" { name + ":ro" } else { name });
                        }
                        _ => self
                            .report
                            .error(place, format!("{path} is \"{text}\"; use SERVICE[:ro], or an external volume")),
                    }
                }
            }
            _ if flag.is_empty() => {}
            _ => {
                let text = self.report.text_or_number(path, value).flatten();
                text.iter().for_each(|text| self.set(value.place, flag, text));
            }
        }
    }

    fn set(&mut self, place: Position, flag: &str, value: &str) {
        self.report.accept(&self.path, place, self.host.set(flag, value, &mut self.spec.task.container.privileges));
    }

    /// Lets the service start after another one, and returns that one's full name.
    fn depend(&mut self, key: &str) -> String {
        let dependency = Dependency { service: self.context.service_name(key), condition: Default::default() };
        if !self.spec.depends_on.contains(&dependency) {
            self.spec.depends_on.push(dependency.clone());
        }
        dependency.service
    }

    fn follow(&mut self, place: Position, key: &str) {
        let name = self.depend(key);
        if !self.host.leader.is_empty() && self.host.leader != name {
            self.report.error(place, format!("{}: name the same service in network_mode, ipc and pid", self.path));
        }
        self.host.leader = name;
    }

    fn network_mode(&mut self, service: &Entry, node: &Node, leader: Option<&str>) {
        let path = &self.path.clone();
        let target = match (self.report.text(path, node), leader) {
            (_, Some(leader)) => {
                self.host.joins_network = true;
                self.follow(node.place, leader);
                "none".to_owned()
            }
            (Some(mode), _) if ["host", "none", "bridge"].contains(&mode.as_str()) => mode,
            // The home looks for this container at each start.
            (Some(mode), _) if joined_container(&mode).is_some() => mode,
            (mode, _) => {
                let (mode, advice) = (
                    mode.unwrap_or_default(),
                    "use host, none, bridge, a network's name, service:NAME or container:NAME",
                );
                return self
                    .report
                    .error(node.place, format!("{path} is \"{mode}\"; {advice}, without the key networks"));
            }
        };
        if service.value.get("networks").is_some_and(|all| !all.items().is_empty() || !all.entries().is_empty()) {
            self.report.error(node.place, format!("{path} cannot be combined with networks; remove one of them"));
        }
        if target != "bridge" && !std::mem::take(&mut self.spec.endpoint.ports).is_empty() {
            let place = service.value.key_place("ports").unwrap_or(node.place);
            let other = joined_container(&target).map(|name| format!("container {name}"));
            match leader.map(|key| format!("service {key}")).or(other) {
                Some(other) => {
                    self.report.error(place, format!("services.{}.ports: publish these ports in {other}", service.key));
                }
                None => self
                    .report
                    .warn_at(place, &format!("ports have no effect with network_mode: {target}, as in Docker")),
            }
        }
        let mac = service.value.get("mac_address").filter(|_| self.context.compose.is_some());
        if let Some(mac) = mac.filter(|_| target != "bridge") {
            self.report.error(mac.place, format!("services.{}.mac_address needs a network of its own", service.key));
        }
        let driver_opts = mac.and_then(|mac| networks::mac_option(path, mac, self.report)).into_iter().collect();
        self.spec.task.networks = vec![NetworkAttachment { target, driver_opts, ..NetworkAttachment::default() }];
    }

    fn disks(&mut self, node: &Node) {
        let path = &self.path.clone();
        for Entry { key, value, .. } in
            self.report.map(path, node, &DISK_KEYS).into_iter().filter(|entry| DISK_KEYS.contains(&&*entry.key))
        {
            let flag = key.replace('_', "-").replace("weight", "blkio-weight");
            if key == "weight" {
                self.set(value.place, &flag, value.scalar().unwrap_or(value.kind()));
                continue;
            }
            for item in self.report.list(path, value) {
                let parts: Vec<&str> =
                    ["path", "rate", "weight"].iter().filter_map(|key| item.get(key)?.scalar()).collect();
                self.set(
                    item.place,
                    &flag,
                    &format!("{}:{}", parts.first().unwrap_or(&""), parts.get(1).unwrap_or(&"")),
                );
            }
        }
    }
}

/// Reads the limits for swap and for processor time.
fn limits(service: &Entry, resources: &mut Resources, report: &mut Report<'_>) {
    let given = |key: &str| Some((format!("services.{}.{key}", service.key), service.value.get(key)?));
    let mut number = |key: &str| given(key).and_then(|(path, node)| u64::try_from(report.integer(&path, node)?).ok());
    resources.swappiness = number("mem_swappiness").map(|percent| u32::try_from(percent).unwrap_or(u32::MAX));
    if let Some(quota @ 1..) = number("cpu_quota") {
        resources.limit_cpu = NanoCpus::of_quota(quota, number("cpu_period").unwrap_or_default());
    }
    match given("memswap_limit") {
        Some((_, node)) if node.scalar() == Some("-1") => resources.limit_swap = Some(-1),
        Some((path, node)) => {
            let Some(both) = report.bytes(&path, node).filter(|both| both.0 > 0) else { return };
            resources.limit_swap =
                both.0.checked_sub(resources.limit_memory.0).and_then(|swap| i64::try_from(swap).ok());
            if resources.limit_swap.is_none() {
                report.error(
                    node.place,
                    format!("{path} counts memory and swap together; it must be at least mem_limit"),
                );
            }
        }
        None => {}
    }
}
