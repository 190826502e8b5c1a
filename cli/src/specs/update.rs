//! Applies the flags of `service update` to the current spec.

use std::collections::{BTreeMap, BTreeSet};

use rswarm_types::access::fields::joined;
use rswarm_types::parse::{
    ImageName, ParseError, parse_env, parse_file, parse_generic, parse_host, parse_mount, parse_network,
    parse_placement_pref, parse_publish, parse_ulimit, split_words, with_tag,
};
use rswarm_types::payload::PayloadKind;
use rswarm_types::sort::CollectExt;
use rswarm_types::spec::port_access::{parse_port_allow, parse_ports};
use rswarm_types::spec::{
    FileRef, HostEntry, PortAccess, PortConfig, Protocol, ServiceMode, ServiceSpec, share_address,
};
use rswarm_types::validate;

use super::create::{address, last_of_each};
use super::{Problems, Surroundings, edge, flags};
use crate::args::service_update::Update;
use crate::errors::Result;

/// Applies the flags to a spec. `network_id` returns the id of a network that the user names.
///
/// # Errors
/// Returns all problems with the flags and the resulting spec.
pub fn change_service(
    args: &Update,
    spec: &mut ServiceSpec,
    network_id: &dyn Fn(&str) -> Option<String>,
    around: &Surroundings<'_>,
) -> Result<()> {
    args.later.refuse()?;
    let mut problems = Problems::default();
    labels(&mut spec.labels, ("--label-add", &args.label_add), &args.label_rm, &mut problems);
    edge::change_domains(&mut spec.labels, &args.domain_add, &args.domain_rm, &mut problems);
    container(args, spec, around, &mut problems);
    placement(args, spec, &mut problems);
    networks(args, spec, network_id, &mut problems);
    let old_ports = spec.endpoint.ports.clone();
    ports(args, &mut spec.endpoint.ports, &mut problems);
    spec.endpoint.renumber_lists(&old_ports);
    super::flags::firewall((&args.allow_from, &args.egress), spec, &mut problems);
    port_lists(args, &mut spec.endpoint.access, &mut problems);
    let old = spec.task.container.image.clone();
    if let Some(image) = &args.image {
        spec.task.container.image.clone_from(image);
    }
    let generic = &mut spec.task.generic_resources;
    generic
        .retain(|kind, _| !args.generic_resource_rm.iter().any(|gone| gone.split('=').next() == Some(kind.as_str())));
    generic.extend(problems.each("--generic-resource-add", &args.generic_resource_add, parse_generic));
    if args.force {
        spec.task.force_update += 1;
    }
    if spec.is_asleep() {
        // With `--autoscale none`, nothing would wake the service any more. Otherwise, managers ignore the number.
        spec.mode = ServiceMode::Replicated { replicas: 1 };
    }
    flags::apply(&args.flags, spec, &mut problems);
    if let Some(why) = args.flags.replicas.and(spec.objection_to_scaling()) {
        problems.say(format!("invalid --replicas: {why}"));
    }
    stateful(args, spec);
    problems.broken(validate::service_spec(spec));
    problems.finish()?;
    let image = &mut spec.task.container.image;
    if args.image.is_some() {
        // If the new name means the same image, keep the old one, so that tasks are not replaced.
        *image = if ImageName::of(image) == ImageName::of(&old) { old } else { with_tag(image) };
    }
    Ok(())
}

/// Adapts the spec if the service is or becomes stateful. Existing volumes keep their names, because the replicas would
/// otherwise start without their data.
fn stateful(args: &Update, spec: &mut ServiceSpec) {
    spec.is_stateful = args.flags.stateful.unwrap_or(spec.is_stateful);
    spec.starts_in_parallel = args.flags.parallel_start.unwrap_or(spec.starts_in_parallel && spec.is_stateful);
    if !spec.is_stateful {
        return;
    }
    let old = spec.task.container.mounts.clone();
    let added =
        |target: &str| args.mount_add.iter().filter_map(|text| parse_mount(text).ok()).any(|m| m.target == target);
    spec.make_stateful(&spec.name.clone());
    for (mount, old) in spec.task.container.mounts.iter_mut().zip(old) {
        if !added(&old.target) {
            *mount = old;
        }
    }
}

fn labels(
    labels: &mut BTreeMap<String, String>,
    (flag, add): (&str, &[String]),
    remove: &[String],
    problems: &mut Problems,
) {
    labels.retain(|key, _| !remove.contains(key));
    labels.extend(problems.labels(flag, add));
}

/// Removes words, then adds new ones. The others keep their order.
fn words(list: &mut Vec<String>, add: &[String], remove: &[String]) {
    list.retain(|word| !remove.contains(word));
    for word in add {
        if !list.contains(word) {
            list.push(word.clone());
        }
    }
}

fn container(args: &Update, spec: &mut ServiceSpec, around: &Surroundings<'_>, problems: &mut Problems) {
    let container = &mut spec.task.container;
    if let Some(words) = problems.read("--args", args.args.as_ref(), split_words) {
        container.args = words;
    }
    let label_add = ("--container-label-add", args.container_label_add.as_slice());
    labels(&mut container.labels, label_add, &args.container_label_rm, problems);
    let key = |text: &String| text.split('=').next().unwrap_or_default().to_owned();
    let removed: BTreeSet<String> = args.env_rm.iter().map(key).collect_tree();
    container.env.retain(|variable| !removed.contains(&key(variable)));
    container.env.extend(problems.each("--env-add", &args.env_add, |text| parse_env(text, around.env)));
    container.env = last_of_each(std::mem::take(&mut container.env));
    super::host::apply(
        &args.flags.access,
        (std::sync::Arc::make_mut(&mut container.host), &mut container.privileges),
        around,
        problems,
    );
    words(&mut container.groups, &args.group_add, &args.group_rm);
    words(&mut container.devices, &args.device_add, &args.device_rm);
    words(&mut container.dns.search, &args.dns_search_add, &args.dns_search_rm);
    words(&mut container.dns.options, &args.dns_option_add, &args.dns_option_rm);
    let servers_gone = problems.each("--dns-rm", &args.dns_rm, address);
    container.dns.nameservers.retain(|server| !servers_gone.contains(server));
    for server in problems.each("--dns-add", &args.dns_add, address) {
        if !container.dns.nameservers.contains(&server) {
            container.dns.nameservers.push(server);
        }
    }
    container.hosts.retain(|entry| !args.host_rm.iter().any(|gone| is_host(entry, gone)));
    for entry in problems.each("--host-add", &args.host_add, parse_host) {
        if !container.hosts.contains(&entry) {
            container.hosts.push(entry);
        }
    }
    let sysctl_add = ("--sysctl-add", args.sysctl_add.as_slice());
    labels(&mut container.sysctls, sysctl_add, &args.sysctl_rm, problems);
    container.ulimits.retain(|limit| !args.ulimit_rm.contains(&limit.name));
    for limit in problems.each("--ulimit-add", &args.ulimit_add, parse_ulimit) {
        container.ulimits.retain(|old| old.name != limit.name);
        container.ulimits.push(limit);
    }
    for (flag, kind, add, remove) in [
        ("--secret", PayloadKind::Secret, &args.secret_add, &args.secret_rm),
        ("--config", PayloadKind::Config, &args.config_add, &args.config_rm),
    ] {
        files(&mut container.files, (flag, kind), add, remove, problems);
    }
    container.mounts.retain(|mount| !args.mount_rm.contains(&mount.target));
    for mount in problems.each("--mount-add", &args.mount_add, parse_mount) {
        container.mounts.retain(|old| old.target != mount.target);
        container.mounts.push(mount);
    }
}

/// Removes secrets or configs by name or id, then adds new ones. A new one replaces an old one with the same target.
fn files(
    files: &mut Vec<FileRef>,
    (flag, kind): (&str, PayloadKind),
    add: &[String],
    remove: &[String],
    problems: &mut Problems,
) {
    files.retain(|file| file.kind != kind || !remove.iter().any(|gone| is_file(file, gone)));
    for file in problems.each(&format!("{flag}-add"), add, |text| parse_file(kind, text)) {
        files.retain(|old| old.path() != file.path());
        files.push(file);
    }
}

fn is_file(file: &FileRef, named: &str) -> bool {
    file.source == *named || file.id.to_string() == *named
}

/// Returns whether `--host-rm NAME` or `--host-rm NAME:IP` removes an entry.
fn is_host(entry: &HostEntry, gone: &str) -> bool {
    match parse_host(gone) {
        Ok(wanted) => wanted == *entry,
        Err(_) => entry.name == gone,
    }
}

fn placement(args: &Update, spec: &mut ServiceSpec, problems: &mut Problems) {
    let placement = &mut spec.task.placement;
    // Spaces in an expression have no meaning, so compare without them.
    let plain = |text: &str| text.split_whitespace().collect::<String>();
    placement.constraints.retain(|old| !args.constraint_rm.iter().any(|gone| plain(gone) == plain(old)));
    for new in &args.constraint_add {
        if !placement.constraints.iter().any(|old| plain(old) == plain(new)) {
            placement.constraints.push(new.clone());
        }
    }
    let gone = problems.each("--placement-pref-rm", &args.placement_pref_rm, parse_placement_pref);
    placement.preferences.retain(|preference| !gone.contains(preference));
    placement.preferences.extend(problems.each("--placement-pref-add", &args.placement_pref_add, parse_placement_pref));
}

fn networks(
    args: &Update,
    spec: &mut ServiceSpec,
    network_id: &dyn Fn(&str) -> Option<String>,
    problems: &mut Problems,
) {
    let id = |name: &str| network_id(name).unwrap_or_else(|| name.to_owned());
    let networks = &mut spec.task.networks;
    networks.retain(|attachment| !args.network_rm.iter().any(|gone| id(&attachment.target) == id(gone)));
    for attachment in problems.each("--network-add", &args.network_add, parse_network) {
        if networks.iter().any(|old| id(&old.target) == id(&attachment.target)) {
            problems.add("--network-add", format!("\"{}\": the service already uses this network", attachment.target));
        } else {
            networks.push(attachment);
        }
    }
}

/// Returns a warning for each flag that removes nothing. This is not an error, because users may repeat a command.
pub fn removes_nothing(args: &Update, spec: &ServiceSpec, network_id: &dyn Fn(&str) -> Option<String>) -> Vec<String> {
    let files = |flag: &'static str, kind: PayloadKind, gone: &[String]| {
        let has = |name: &String| spec.task.container.files.iter().any(|file| file.kind == kind && is_file(file, name));
        let absent = gone.iter().filter(|name| !has(name));
        absent.map(|name| format!("{flag} {name} removes nothing: the service does not have this {kind}")).collect()
    };
    let id = |name: &str| network_id(name).unwrap_or_else(|| name.to_owned());
    let is_on = |name: &String| spec.task.networks.iter().any(|attachment| id(&attachment.target) == id(name));
    let networks = args.network_rm.iter().filter(|name| !is_on(name));
    let networks =
        networks.map(|name| format!("--network-rm {name} removes nothing: the service does not use this network"));
    [
        kept_ports(args, &spec.endpoint.ports),
        edge::kept_domains(&spec.labels, &args.domain_rm),
        files("--secret-rm", PayloadKind::Secret, &args.secret_rm),
        files("--config-rm", PayloadKind::Config, &args.config_rm),
        networks.collect(),
        kept_settings(args, spec),
    ]
    .concat()
}

/// Returns a warning for each flag that names a variable, label, mount or similar setting that the service lacks.
fn kept_settings(args: &Update, spec: &ServiceSpec) -> Vec<String> {
    type Has<'a> = &'a dyn Fn(&String) -> bool;
    let (container, placement) = (&spec.task.container, &spec.task.placement);
    let key = |text: &String| text.split('=').next().unwrap_or_default().to_owned();
    let plain = |text: &str| text.split_whitespace().collect::<String>();
    // Messages show no values of variables, which may be passwords.
    let variables: Vec<String> = args.env_rm.iter().map(key).collect();
    let all: [(&str, &[String], Has<'_>); 13] = [
        ("constraint", &args.constraint_rm, &|gone| placement.constraints.iter().any(|old| plain(old) == plain(gone))),
        ("container-label", &args.container_label_rm, &|gone| container.labels.contains_key(gone)),
        ("device", &args.device_rm, &|gone| container.devices.contains(gone)),
        ("dns", &args.dns_rm, &|gone| address(gone).is_ok_and(|gone| container.dns.nameservers.contains(&gone))),
        ("dns-option", &args.dns_option_rm, &|gone| container.dns.options.contains(gone)),
        ("dns-search", &args.dns_search_rm, &|gone| container.dns.search.contains(gone)),
        ("env", &variables, &|gone| container.env.iter().any(|old| key(old) == *gone)),
        ("group", &args.group_rm, &|gone| container.groups.contains(gone)),
        ("host", &args.host_rm, &|gone| container.hosts.iter().any(|old| is_host(old, gone))),
        ("label", &args.label_rm, &|gone| spec.labels.contains_key(gone)),
        ("mount", &args.mount_rm, &|gone| container.mounts.iter().any(|old| old.target == *gone)),
        ("sysctl", &args.sysctl_rm, &|gone| container.sysctls.contains_key(gone)),
        ("ulimit", &args.ulimit_rm, &|gone| container.ulimits.iter().any(|old| old.name == *gone)),
    ];
    let mut warnings = Vec::new();
    for (flag, given, has) in all {
        let absent = given.iter().filter(|gone| !has(gone));
        warnings.extend(absent.map(|gone| format!("--{flag}-rm {gone} removes nothing: the service does not have it")));
    }
    warnings
}

/// Returns a warning for each `--publish-rm` that removes nothing. The flag takes the container's port, but users may
/// give the published port.
fn kept_ports(args: &Update, ports: &[PortConfig]) -> Vec<String> {
    let asked = args.publish_rm.iter().filter_map(|text| target_ports(text).ok()).flatten();
    let is_kept =
        |(target, protocol): &(u16, Protocol)| ports.iter().all(|p| (p.target, p.protocol) != (*target, *protocol));
    let told = asked.filter(is_kept).map(|(port, protocol)| {
        let nothing =
            format!("--publish-rm {port} removes nothing: no port {port}/{protocol} of the containers is published");
        match ports.iter().find(|p| (p.published, p.protocol) == (port, protocol)) {
            Some(meant) => format!("{nothing}\n         {port} forwards to {0}: --publish-rm {0}", meant.target),
            None => nothing,
        }
    });
    told.collect()
}

fn ports(args: &Update, ports: &mut Vec<PortConfig>, problems: &mut Problems) {
    for (target, protocol) in problems.each("--publish-rm", &args.publish_rm, target_ports).concat() {
        ports.retain(|port| (port.target, port.protocol) != (target, protocol));
    }
    for port in problems.each("--publish-add", &args.publish_add, parse_publish).concat() {
        ports.retain(|old| !is_replaced(old, &port));
        ports.push(port);
    }
}

/// Changes the lists of ports. Removing what a list lacks is an error, because the user believes that a client is out.
fn port_lists(args: &Update, access: &mut PortAccess, problems: &mut Problems) {
    let present = Some(joined(&access.allow)).filter(|text| !text.is_empty()).unwrap_or_else(|| "no list".into());
    for text in &args.port_allow_rm {
        let missing = |what: &dyn std::fmt::Display| format!("{what} is in no list; the service has: {present}");
        match parse_ports(text) {
            _ if text == "all" => access.allow.clear(),
            Some(ports) if access.allow.iter().any(|rule| ports.contains(&rule.port)) => {
                access.allow.retain(|rule| !ports.contains(&rule.port))
            }
            Some(_) => problems.add("--port-allow-rm", missing(&format!("port {text}"))),
            None => {
                let rules = problems.take("--port-allow-rm", parse_port_allow(text)).unwrap_or_default();
                for rule in rules.into_iter().filter(|rule| !access.remove(*rule)) {
                    problems.add("--port-allow-rm", missing(&rule));
                }
            }
        }
    }
    access.add(problems.each("--port-allow-add", &args.port_allow_add, parse_port_allow).concat());
}

/// Returns whether a new port replaces an old one. This is the case if both have the same target and published port,
/// and their addresses overlap.
fn is_replaced(old: &PortConfig, new: &PortConfig) -> bool {
    let key = |port: &PortConfig| (port.target, port.published, port.protocol);
    key(old) == key(new) && share_address(old.address, new.address)
}

/// Parses `--publish-rm TARGET[-TARGET][/PROTOCOL]`. As in Docker, a published port before the target is ignored.
fn target_ports(text: &str) -> std::result::Result<Vec<(u16, Protocol)>, ParseError> {
    let (ports, protocol) = text.split_once('/').map_or((text, String::new()), |(ports, of)| (ports, format!("/{of}")));
    let target = ports.rsplit(':').next().unwrap_or(ports);
    let read = parse_publish(&format!("{target}{protocol}")).map_err(|wrong| {
        ParseError::new(text, wrong.problem, "TARGET[/tcp|/udp|/sctp] with ports 1-65535, e.g. 80 or 9001-9002")
    });
    Ok(read?.into_iter().map(|port| (port.target, port.protocol)).collect())
}
