//! Reads the body of `POST /containers/create`.

use std::collections::BTreeMap;
use std::net::IpAddr;
use std::time::Duration;

use bollard_stubs::models::{ContainerCreateBody, EndpointSettings, HostConfig, PortBinding, PortMap, RestartPolicy};
use rswarm_types::Bytes;
use rswarm_types::host_access::HostAccess;
use rswarm_types::network::Addresses;
use rswarm_types::parse::network::is_exclusive;
use rswarm_types::parse::{ParseError, parse_host, parse_tmpfs, parse_volume};
use rswarm_types::sort::{CollectExt, SortExt};
use rswarm_types::spec::container::DnsConfig;
use rswarm_types::spec::{
    ContainerSpec, Healthcheck, LogDriver, Mount, MountKind, NetworkAttachment, PortConfig, PortRange, Privileges,
    PublishMode, ServiceSpec, TaskSpec,
};
use rswarm_types::standalone::{
    ADDRESS_OPTION, DRIVER_OPTIONS, INTERFACE_OPTION, LINK_LOCAL_OPTION, LINKS_OPTION, MAC_OPTION, PRIORITY_OPTION,
    RestartRule, link_parts, parse_mac,
};

use super::container::{capabilities, health, isolation, mounts, ulimits};
use super::limits::{disk_limits, refuse_unknown, resources};
use super::service::protocol;
use super::{Read, count, is_set, later, map, parsed};
use crate::answer::ApiError;

/// Docker's driver options for a container's interface on a network.
const ENDPOINT_OPTIONS: [&str; 2] = [INTERFACE_OPTION, MAC_OPTION];

/// A container from a client's request.
#[derive(Clone, Debug, Default)]
pub struct Wanted {
    pub spec: ServiceSpec,
    pub host: HostAccess,
    pub publishes_all: bool,
    pub restart: RestartRule,
    pub auto_remove: bool,
    /// Close the container's standard input when the first attached client disconnects.
    pub closes_input: bool,
}

/// Reads a container's spec. `mac` is the MAC address on the first network. Both `name` and `mac` may be empty.
///
/// # Errors
/// If a field has an invalid value, or rswarm does not support it.
pub fn standalone_spec(name: &str, mac: &str, mut given: ContainerCreateBody) -> Read<Wanted> {
    let mut host = given.host_config.clone().unwrap_or_default();
    refuse_later(&host)?;
    let as_given = crate::docker_json::host_as_given(&host);
    let mut privileges = Privileges::default();
    let access = host_access(&given, &mut host, &mut privileges)?;
    let endpoints = given.networking_config.take().and_then(|config| config.endpoints_config).unwrap_or_default();
    let endpoints: BTreeMap<String, EndpointSettings> = endpoints.into_iter().collect_tree();
    let mut networks = networks(host.network_mode.as_deref().unwrap_or_default(), endpoints)?;
    if given.network_disabled == Some(true) {
        networks = vec![NetworkAttachment { target: "none".into(), ..NetworkAttachment::default() }];
    } else if !mac.is_empty() {
        put_mac(mac, &mut networks)?;
    }
    let restart = restart_rule(host.restart_policy.take())?;
    let auto_remove = host.auto_remove.unwrap_or_default();
    if auto_remove && restart != RestartRule::No {
        return Err(ApiError::invalid("can't create 'AutoRemove' container with restart policy"));
    }
    let ports = ports(host.port_bindings.take().unwrap_or_default())?;
    let closes_input = given.stdin_once.unwrap_or_default();
    let container = container_spec(given, &mut host, privileges)?;
    let log = host.log_config.take().unwrap_or_default();
    let log = LogDriver { name: log.typ.unwrap_or_default(), options: map(log.config) };
    let (devices, requests) = (host.devices.take(), host.device_requests.take());
    let mut task = TaskSpec {
        container,
        resources: resources(&host)?,
        networks,
        log_driver: (log != LogDriver::default()).then_some(log),
        ..TaskSpec::default()
    };
    super::device::add(&mut task, devices, requests)?;
    let mut spec = ServiceSpec { name: name.trim_start_matches('/').to_owned(), task, ..ServiceSpec::default() };
    spec.endpoint.ports = ports;
    spec.as_given = as_given;
    let publishes_all = host.publish_all_ports.unwrap_or_default();
    Ok(Wanted { spec, host: access, publishes_all, restart, auto_remove, closes_input })
}

/// Reads the settings that services also have.
fn container_spec(given: ContainerCreateBody, host: &mut HostConfig, privileges: Privileges) -> Read<ContainerSpec> {
    let dns = DnsConfig {
        nameservers: each("Dns", host.dns.take(), |text| {
            text.parse().map_err(|_| format!("\"{text}\": not an IP address"))
        })?,
        search: host.dns_search.take().unwrap_or_default(),
        options: host.dns_options.take().unwrap_or_default(),
    };
    let mounts = all_mounts(host, given.volumes.unwrap_or_default())?;
    Ok(ContainerSpec {
        host: Default::default(),
        image: given.image.unwrap_or_default(),
        labels: map(given.labels),
        command: given.entrypoint.unwrap_or_default(),
        args: given.cmd.unwrap_or_default(),
        env: given.env.unwrap_or_default(),
        hostname: given.hostname.unwrap_or_default(),
        dir: given.working_dir.unwrap_or_default(),
        user: given.user.unwrap_or_default(),
        groups: host.group_add.take().unwrap_or_default(),
        privileges,
        tty: given.tty.unwrap_or_default(),
        open_stdin: given.open_stdin.unwrap_or_default(),
        read_only: host.readonly_rootfs.unwrap_or_default(),
        stop_signal: given.stop_signal.unwrap_or_default(),
        stop_grace: given.stop_timeout.map(|s| count("StopTimeout", Some(s))).transpose()?.map(Duration::from_secs),
        healthcheck: health(given.healthcheck)?.map(|check| in_shell(check, given.shell.unwrap_or_default())),
        mounts,
        hosts: each("ExtraHosts", host.extra_hosts.take(), parse_host)?,
        dns,
        init: host.init,
        sysctls: map(host.sysctls.take()),
        cap_add: capabilities(host.cap_add.take()),
        cap_drop: capabilities(host.cap_drop.take()),
        ulimits: ulimits(host.ulimits.take()),
        oom_score_adj: i32::try_from(host.oom_score_adj.unwrap_or_default()).unwrap_or(i32::MAX),
        files: Vec::new(),
        devices: Vec::new(),
        hooks: Vec::new(),
    })
}

/// Reads the mounts from all fields that can contain them. `anonymous` contains the paths of anonymous volumes.
fn all_mounts(host: &mut HostConfig, anonymous: impl IntoIterator<Item = String>) -> Read<Vec<Mount>> {
    let mut all = mounts(host.mounts.take())?;
    all.extend(each("Binds", host.binds.take(), bind)?);
    let tmpfs =
        host.tmpfs.take().unwrap_or_default().into_iter().map(|(target, options)| format!("{target}:{options}"));
    all.extend(each("Tmpfs", Some(tmpfs.collect()), parse_tmpfs)?);
    for target in anonymous {
        if !all.iter().any(|mount| mount.target == target) {
            all.push(Mount { target, ..Mount::default() });
        }
    }
    Ok(all)
}

/// Reads all items of a list. The error names the first invalid one.
fn each<T, E: std::fmt::Display>(
    field: &str,
    given: Option<Vec<String>>,
    read: impl Fn(&str) -> Result<T, E>,
) -> Read<Vec<T>> {
    let read = |text: &String| read(text).map_err(|error| ApiError::invalid(format!("invalid {field} {error}")));
    given.unwrap_or_default().iter().map(read).collect()
}

/// Reads a mount in the format `SOURCE:TARGET[:OPTIONS]`. As with Docker, a missing source directory is created.
fn bind(text: &str) -> Result<Mount, ParseError> {
    let mut mount = parse_volume(text)?.mount;
    mount.bind.create_source = mount.kind == MountKind::Bind;
    Ok(mount)
}

/// Converts a health check with a single shell line. It uses the container's own shell, if it has one.
fn in_shell(mut check: Healthcheck, shell: Vec<String>) -> Healthcheck {
    if let (Some("CMD-SHELL"), false) = (check.test.first().map(String::as_str), shell.is_empty()) {
        check.test.splice(..1, ["CMD".to_owned()].into_iter().chain(shell));
    }
    check
}

/// Rejects options that rswarm does not support. Values that clients send for "not set" are accepted.
fn refuse_later(host: &HostConfig) -> Read<()> {
    refuse_unknown(host)?;
    later(is_set(host.cgroup.as_ref()), "the cgroup of another container (Cgroup)")?;
    isolation(host.isolation.as_ref())?;
    match host.runtime.as_deref().unwrap_or_default() {
        // These are Docker's names for its default runtime.
        "" | "runc" | "io.containerd.runc.v2" => Ok(()),
        name => Err(ApiError::invalid(format!("unknown or invalid runtime name: {name}"))),
    }
}

/// Reads links as `CONTAINER[:NAME]` or, in the format that `docker inspect` shows, `/CONTAINER:/OWN/NAME`.
fn links(given: Option<Vec<String>>) -> Vec<String> {
    let read = |link: String| {
        let (container, name) = link_parts(link.trim_start_matches('/'));
        format!("{container}:{}", name.rsplit('/').next().unwrap_or(name))
    };
    let mut all: Vec<String> = given.unwrap_or_default().into_iter().map(read).collect();
    all.order();
    all.dedup();
    all
}

/// Reads the container's access to its node. Security options that services also support are added to `privileges`.
fn host_access(given: &ContainerCreateBody, host: &mut HostConfig, privileges: &mut Privileges) -> Read<HostAccess> {
    let is_host = |field: &str, text: Option<String>, own: &[&str]| match text.as_deref().unwrap_or_default() {
        "host" => Ok(true),
        text if text.is_empty() || own.contains(&text) => Ok(false),
        text if text.starts_with("container:") || text == "none" => {
            Err(ApiError::not_yet(&format!("{field} {text} is not supported")))
        }
        text => Err(ApiError::invalid(format!("invalid {field} mode: {text}"))),
    };
    privileges.shares_users = is_host("userns", host.userns_mode.take(), &[])?;
    let volume_driver = host.volume_driver.take().unwrap_or_default();
    let size = |number: usize| u32::try_from(number).unwrap_or_default();
    let mut access = HostAccess {
        privileged: host.privileged.unwrap_or_default(),
        device_rules: host.device_cgroup_rules.take().unwrap_or_default(),
        shares_uts: is_host("uts", host.uts_mode.take(), &[])?,
        shares_cgroups: is_host("cgroupns", host.cgroupns_mode.take().map(|mode| mode.to_string()), &["private"])?,
        shared_memory: Bytes(count("ShmSize", host.shm_size)?),
        domain: given.domainname.clone().unwrap_or_default(),
        cpu_shares: count("CpuShares", host.cpu_shares)?,
        cpu_period_us: count("CpuPeriod", host.cpu_period)?,
        cpu_quota_us: super::limits::cpu_quota_us(host)?,
        cpus: host.cpuset_cpus.take().unwrap_or_default(),
        memory_nodes: host.cpuset_mems.take().unwrap_or_default(),
        volumes_from: host.volumes_from.take().unwrap_or_default(),
        volume_driver,
        exposed: given.exposed_ports.clone().unwrap_or_default(),
        links: links(host.links.take()),
        disk_limits: disk_limits(host)?,
        masked_paths: host.masked_paths.take(),
        read_only_paths: host.readonly_paths.take(),
        annotations: map(host.annotations.take()),
        window: match host.console_size.as_deref() {
            Some([rows, columns]) => (size(*rows), size(*columns)),
            _ => (0, 0),
        },
        cgroup_parent: host.cgroup_parent.take().unwrap_or_default(),
        keeps_out_of_memory: host.oom_kill_disable.unwrap_or_default(),
        ..HostAccess::default()
    };
    for (name, value) in host.storage_opt.take().unwrap_or_default() {
        let taken = access.take_storage_option(&name, &value);
        taken.map_err(|problem| ApiError::invalid(format!("invalid StorageOpt \"{name}={value}\": {problem}")))?;
    }
    let (pid, ipc) = (host.pid_mode.take().unwrap_or_default(), host.ipc_mode.take().unwrap_or_default());
    if !access.take_pid(&pid) {
        return Err(ApiError::invalid(format!("invalid PID mode: {pid}")));
    }
    if !access.take_ipc(&ipc) {
        return Err(ApiError::invalid(format!("invalid IPC mode: {ipc}")));
    }
    for option in host.security_opt.take().unwrap_or_default() {
        later(!access.take_security_option(&option, privileges), &format!("--security-opt {option}"))?;
    }
    Ok(access)
}

/// Reads `--restart`.
///
/// # Errors
/// If the maximum number of retries is negative.
pub fn restart_rule(given: Option<RestartPolicy>) -> Read<RestartRule> {
    let given = given.unwrap_or_default();
    let max = count("MaximumRetryCount", given.maximum_retry_count)?;
    Ok(match given.name.map(|name| name.to_string()).unwrap_or_default().as_str() {
        "always" => RestartRule::Always,
        "unless-stopped" => RestartRule::UnlessStopped,
        "on-failure" => RestartRule::OnFailure { max },
        _ => RestartRule::No,
    })
}

fn networks(mode: &str, mut endpoints: BTreeMap<String, EndpointSettings>) -> Read<Vec<NetworkAttachment>> {
    let mode = if mode == "default" { "bridge" } else { mode };
    if let Some(settings) = endpoints.remove("default") {
        endpoints.insert("bridge".into(), settings);
    }
    let mut first = endpoints.remove_entry(mode);
    if first.is_none() && !mode.is_empty() && mode != "bridge" {
        first = Some((mode.to_owned(), EndpointSettings::default()));
    }
    let mut networks = Vec::new();
    for (target, settings) in first.into_iter().chain(endpoints) {
        networks.push(attachment(target, settings)?);
    }
    Ok(networks)
}

fn checked_mac(text: &str) -> Read<String> {
    match parse_mac(text) {
        Some(_) => Ok(text.to_owned()),
        None => Err(ApiError::invalid(format!("invalid MAC address: {text}"))),
    }
}

/// Sets the MAC address on the first network. Before API version 1.44, clients sent it as a setting of the container
/// instead of the network.
fn put_mac(mac: &str, networks: &mut Vec<NetworkAttachment>) -> Read<()> {
    let mac = checked_mac(mac)?;
    if networks.is_empty() {
        networks.push(NetworkAttachment { target: "bridge".into(), ..NetworkAttachment::default() });
    }
    if let Some(first) = networks.first_mut().filter(|first| !is_exclusive(&first.target)) {
        first.driver_opts.entry(MAC_OPTION.into()).or_insert(mac);
    }
    Ok(())
}

fn is_link_local(address: IpAddr) -> bool {
    match address {
        IpAddr::V4(address) => address.is_link_local(),
        IpAddr::V6(address) => address.is_unicast_link_local(),
    }
}

/// Reads a container's settings for a network.
///
/// # Errors
/// If an address is invalid, or rswarm does not support a setting.
pub fn attachment(target: String, settings: EndpointSettings) -> Read<NetworkAttachment> {
    let some = |text: Option<String>| text.filter(|text| !text.is_empty());
    let ipam = settings.ipam_config.unwrap_or_default();
    let addresses = Addresses {
        v4: some(ipam.ipv4_address).map(|text| parsed("IPv4Address", &text)).transpose()?,
        v6: some(ipam.ipv6_address).map(|text| parsed("IPv6Address", &text)).transpose()?,
    };
    let mut driver_opts = map(settings.driver_opts);
    // Like Docker, ignore options without the prefix for driver options.
    let is_unknown =
        |option: &&String| option.starts_with(DRIVER_OPTIONS) && !ENDPOINT_OPTIONS.contains(&option.as_str());
    if let Some(option) = driver_opts.keys().find(is_unknown) {
        return Err(ApiError::not_yet(&format!("DriverOpts {option} is not supported")));
    }
    let link_local = ipam.link_local_ips.unwrap_or_default();
    if let Some(wrong) = link_local.iter().find(|text| !text.parse().is_ok_and(is_link_local)) {
        return Err(ApiError::invalid(format!("invalid link-local IP address: {wrong}")));
    }
    for (option, all) in [(LINK_LOCAL_OPTION, link_local), (LINKS_OPTION, links(settings.links))] {
        if !all.is_empty() {
            driver_opts.insert(option.into(), all.join(","));
        }
    }
    if !addresses.is_empty() {
        driver_opts.insert(ADDRESS_OPTION.into(), addresses.to_string());
    }
    if let Some(priority) = settings.gw_priority.filter(|priority| *priority != 0) {
        driver_opts.insert(PRIORITY_OPTION.into(), priority.to_string());
    }
    if let Some(mac) = some(settings.mac_address) {
        driver_opts.insert(MAC_OPTION.into(), checked_mac(&mac)?);
    }
    let aliases = settings.aliases.unwrap_or_default().into_iter().map(|alias| alias.to_ascii_lowercase()).collect();
    let aliases = if is_exclusive(&target) { Vec::new() } else { aliases };
    Ok(NetworkAttachment { target, aliases, driver_opts })
}

/// Reads a port such as `80/tcp`, and publishes it on a free port of this node.
///
/// # Errors
/// If the text is not a port.
pub fn exposed_port(text: &str) -> Read<PortConfig> {
    let (number, kind) = text.split_once('/').unwrap_or((text, ""));
    let (target, protocol) = (parsed("port", number)?, protocol(kind)?);
    Ok(PortConfig { protocol, target, mode: PublishMode::Host, ..PortConfig::default() })
}

/// Reads port bindings such as `{"80/tcp": [{"HostIp": "", "HostPort": "8080"}]}`.
fn ports(given: PortMap) -> Read<Vec<PortConfig>> {
    let mut ports = Vec::new();
    for (target, bindings) in given.into_iter().collect_tree::<BTreeMap<_, _>>() {
        let port = exposed_port(&target)?;
        // As in Docker, a port without any binding is published on a free port.
        let bindings = bindings.filter(|all| !all.is_empty()).unwrap_or_else(|| vec![PortBinding::default()]);
        for binding in bindings {
            let (published, range) = host_port(&binding.host_port.unwrap_or_default())?;
            let address = binding.host_ip.filter(|text| !text.is_empty());
            let address = address.map(|text| parsed("HostIp", &text)).transpose()?;
            let port = PortConfig { published, address, range, ..port };
            // Some clients send a binding for all IPv4 addresses and one for all IPv6 addresses, which are the same
            // port here.
            if !ports.contains(&port) {
                ports.push(port);
            }
        }
    }
    Ok(ports)
}

/// Reads a port of the node, or a range such as `8000-8010`, from which the node chooses a free port.
fn host_port(text: &str) -> Read<(u16, Option<PortRange>)> {
    if text.is_empty() {
        return Ok((0, None));
    }
    let Some((first, last)) = text.split_once('-') else { return Ok((parsed("HostPort", text)?, None)) };
    let range = PortRange { first: parsed("HostPort", first)?, last: parsed("HostPort", last)? };
    match range {
        PortRange { first: 0, .. } => Err(ApiError::invalid(format!("invalid HostPort \"{text}\": ports start at 1"))),
        PortRange { first, last } if first > last => {
            Err(ApiError::invalid(format!("invalid HostPort \"{text}\": the range ends before it starts")))
        }
        PortRange { first, last } if first == last => Ok((first, None)),
        _ => Ok((0, Some(range))),
    }
}

#[cfg(test)]
mod tests {
    use serde_json::json;

    use super::*;
    use crate::request::typed;

    fn wanted(host: serde_json::Value) -> Read<Wanted> {
        standalone_spec("box", "", typed(json!({ "Image": "busybox", "HostConfig": host }))?)
    }

    #[test]
    fn a_missing_host_port_or_a_range_selects_a_free_port() {
        for (bindings, expected) in [
            (json!([{ "HostPort": "8080" }]), "8080:80/tcp"),
            (json!([{ "HostPort": "8000-8010" }]), "8000-8010:80/tcp"),
            (json!([{ "HostPort": "8000", "HostIp": "0.0.0.0" }]), "0.0.0.0:8000:80/tcp"),
            (json!([{ "HostPort": "8000-8000", "HostIp": "127.0.0.1" }]), "127.0.0.1:8000:80/tcp"),
            (json!([{ "HostPort": "" }]), "80/tcp"),
            (json!([]), "80/tcp"),
            (json!(null), "80/tcp"),
        ] {
            let spec = wanted(json!({ "PortBindings": { "80/tcp": bindings } })).unwrap().spec;
            let ports: Vec<String> = spec.endpoint.ports.iter().map(ToString::to_string).collect();
            assert_eq!(ports, [expected], "{bindings}");
        }
        for wrong in ["8010-8000", "0-5", "8000-", "a-b", "8000-70000"] {
            let bindings = json!({ "PortBindings": { "80/tcp": [{ "HostPort": wrong }] } });
            assert!(wanted(bindings).unwrap_err().text.contains("invalid HostPort"), "{wrong}");
        }
    }

    #[test]
    fn namespaces_of_other_containers_are_joined_by_name() {
        let host = wanted(json!({ "IpcMode": "container:db", "PidMode": "container:db" })).unwrap().host;
        assert_eq!((host.ipc.as_str(), host.pid.as_str()), ("container:db", "container:db"));
        for (mode, words) in [("IpcMode", "invalid IPC mode: mine"), ("PidMode", "invalid PID mode: mine")] {
            assert_eq!(wanted(json!({ mode: "mine" })).unwrap_err().text, words);
        }
    }
}
