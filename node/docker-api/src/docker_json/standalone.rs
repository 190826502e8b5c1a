//! The response to `inspect` for a standalone container.

use std::collections::BTreeMap;

use rswarm_api::container::{ContainerState, Health, JoinedNetwork, MountPoint};
use rswarm_api::{Wire, WireError, pb};
use rswarm_types::TimestampMs;
use rswarm_types::log::DEFAULT_DRIVER;
use rswarm_types::parse::network::is_exclusive;
use rswarm_types::sort::SortExt;
use rswarm_types::spec::{Healthcheck, PortConfig, PortRange};
use rswarm_types::standalone::{
    ADDRESS_OPTION, INTERFACE_OPTION, LINK_LOCAL_OPTION, LINKS_OPTION, MAC_OPTION, PRIORITY_OPTION, Standalone,
    gateway_priority, link_local_addresses, links_on, wanted_addresses,
};
use serde_json::Value;

use super::as_given::former_network;
use super::container::health;
use super::host_config::host_config;
use super::mount_point::{flag_mount_point, is_listed, mount_point};
use crate::json::{Json, Object, list};
use crate::time::rfc3339;

/// Docker's time for events that have not happened.
const NEVER: &str = "0001-01-01T00:00:00Z";
/// Options of a network attachment that have fields of their own in Docker's objects.
const OWN_OPTIONS: [&str; 6] =
    [ADDRESS_OPTION, INTERFACE_OPTION, LINK_LOCAL_OPTION, LINKS_OPTION, MAC_OPTION, PRIORITY_OPTION];

/// Returns the details of a standalone container. `image` is the image's configuration from [`pb::ImageDetails`]. It is
/// empty if the image no longer exists.
///
/// # Errors
/// If this version does not understand the response.
pub fn standalone(details: pb::ContainerDetails, image: &[u8]) -> Result<Json, WireError> {
    let record: Standalone =
        Wire::from_pb(details.record.clone().ok_or(WireError::Missing("ContainerDetails.record"))?)?;
    let document: Value = serde_json::from_slice(image).unwrap_or_default();
    let image = document.get("config").cloned().unwrap_or_default();
    let container = &record.spec.task.container;
    let exposed = exposed(&record, &image);
    let config = config(&record, &image, &exposed);
    let argv: Vec<String> = match details.argv.is_empty() {
        true => [config.entrypoint.clone(), config.cmd.clone()].concat(),
        false => details.argv.clone(),
    };
    let mounts: Vec<MountPoint> = Wire::from_pb(details.mounted.clone())?;
    let host = host_config(&details, &record)?;
    let mounts = mounts.iter().filter_map(|point| match is_in_mounts(&host, &point.mount.target) {
        true => Some(flag_mount_point(point)),
        false => is_listed(point).then(|| mount_point(point)),
    });
    let mounts = list(mounts, |shown| shown);
    let shown = Object::new()
        .with("Id", record.id.to_string())
        // Docker's templates also accept the name of the field in Go.
        .with_silent("ID", record.id.to_string())
        .with("Created", rfc3339(record.created))
        .with("Path", argv.first().cloned().unwrap_or_default())
        .with("Args", list(argv.get(1..).unwrap_or_default(), String::clone))
        .with("State", state(&details, &record, config.has_check))
        .with("Image", &container.image)
        // Like Docker, show the path only if the log is a JSON file. The files of other log drivers are internal.
        .with("LogPath", if writes_json_file(&record) { details.log_path.as_str() } else { "" })
        // Docker's names start with a slash.
        .with("Name", format!("/{}", record.name()))
        .with("RestartCount", record.restarts)
        .with("Driver", "overlay2")
        .with("GraphDriver", graph_driver(&details.folders))
        .with("Platform", "linux")
        .with("AppArmorProfile", &container.privileges.apparmor)
        .with("HostConfig", host)
        .with("Mounts", mounts)
        .with("Config", config.shown)
        .with("NetworkSettings", network_settings(&details, &record, &exposed)?);
    Ok(shown.into())
}

/// Returns whether a mount is in `Mounts` of a `HostConfig`, and not in the fields for `-v` and `--tmpfs`.
fn is_in_mounts(host: &Object, target: &str) -> bool {
    let is_it = |mount: &Json| matches!(mount, Json::Object(mount) if mount.get("Target") == Some(&Json::from(target)));
    matches!(host.get("Mounts"), Some(Json::List(mounts)) if mounts.iter().any(is_it))
}

fn writes_json_file(record: &Standalone) -> bool {
    let driver = record.spec.task.log_driver.as_ref().map_or("", |driver| driver.name.as_str());
    matches!(driver, "" | DEFAULT_DRIVER)
}

/// Returns Docker's `GraphDriver` object, which contains the folders of a container or an image.
pub(super) fn graph_driver(folders: &BTreeMap<String, String>) -> Object {
    let folders = if folders.is_empty() { Json::Null } else { folders.into() };
    Object::new().with("Name", "overlay2").with("Data", folders)
}

fn state(details: &pb::ContainerDetails, record: &Standalone, has_check: bool) -> Object {
    let state = details.state();
    let last = record.last.clone().unwrap_or_default();
    let time = |at: TimestampMs| if at.0 == 0 { NEVER.to_owned() } else { rfc3339(at) };
    let wellness = match details.health() {
        _ if !has_check || state == ContainerState::Created => Health::None,
        // As in Docker, a stopped container is unhealthy, whatever its last state was.
        _ if details.pid == 0 => Health::Unhealthy,
        // The first health check has not run yet.
        Health::None => Health::Starting,
        asked => asked,
    };
    let health = (wellness != Health::None).then(|| {
        Object::new()
            .with("Status", wellness.as_str())
            .with("FailingStreak", details.failed_checks)
            .with("Log", list(&details.checks, check_run))
    });
    Object::new()
        .with("Status", &details.state)
        .with("Running", state.has_process())
        .with("Paused", state == ContainerState::Paused)
        .with("Restarting", state == ContainerState::Restarting)
        .with("OOMKilled", details.oom_killed)
        .with("Dead", state == ContainerState::Dead)
        .with("Pid", details.pid)
        .with("ExitCode", Json::Signed(if state.has_process() { 0 } else { last.code.into() }))
        .with("Error", if state.has_process() { String::new() } else { last.error })
        .with("StartedAt", time(TimestampMs(details.started_at)))
        .with("FinishedAt", time(last.at))
        .with_some("Health", health)
}

/// Converts the result of a health check. Docker uses -1 if there is no exit code.
fn check_run(run: &pb::HealthCheckRun) -> Object {
    Object::new()
        .with("Start", rfc3339(TimestampMs(run.began)))
        .with("End", rfc3339(TimestampMs(run.ended)))
        .with("ExitCode", Json::Signed(run.code.unwrap_or(-1).into()))
        .with("Output", &run.output)
}

/// The container's configuration. Settings that the user left out come from the image.
struct Config {
    shown: Object,
    entrypoint: Vec<String>,
    cmd: Vec<String>,
    has_check: bool,
}

fn texts(value: Option<&Value>) -> Vec<String> {
    let all = value.and_then(Value::as_array).into_iter().flatten();
    all.filter_map(Value::as_str).map(str::to_owned).collect()
}

fn config(record: &Standalone, image: &Value, exposed: &[String]) -> Config {
    let container = &record.spec.task.container;
    let of_image = |key: &str| image.get(key).and_then(Value::as_str).unwrap_or_default().to_owned();
    let or_image = |own: &str, key: &str| if own.is_empty() { of_image(key) } else { own.to_owned() };
    let key = |variable: &str| variable.split('=').next().unwrap_or_default().to_owned();
    let mut env = container.env.clone();
    for variable in texts(image.get("Env")) {
        if env.iter().all(|own| key(own) != key(&variable)) {
            env.push(variable);
        }
    }
    let own = container.entrypoint();
    let entrypoint = own.map_or_else(|| texts(image.get("Entrypoint")), <[String]>::to_vec);
    // As in Docker, a new entrypoint also replaces the image's command.
    let is_image_s = own.is_none() && container.args.is_empty();
    let cmd = if is_image_s { texts(image.get("Cmd")) } else { container.args.clone() };
    let check = check(container.healthcheck.as_ref(), image.get("Healthcheck"));
    let has_check = matches!(check.get("Test"), Some(Json::List(test)) if test.first() != Some(&Json::from("NONE")));
    let set = |names: &[String]| names.iter().fold(Object::new(), |all, name| all.with(name.clone(), Object::new()));
    let of_image = image.get("Volumes").and_then(Value::as_object).into_iter().flat_map(|all| all.keys());
    let anonymous = container.mounts.iter().filter(|mount| mount.is_anonymous()).map(|mount| &mount.target);
    let mut volumes: Vec<String> = of_image.chain(anonymous).cloned().collect();
    volumes.order();
    volumes.dedup();
    let hostname = if container.hostname.is_empty() { record.id.short() } else { container.hostname.clone() };
    let shown = Object::new()
        .with("Hostname", hostname)
        .with("Domainname", &record.host.domain)
        .with("User", or_image(&container.user, "User"))
        .with("AttachStdin", false)
        .with("AttachStdout", false)
        .with("AttachStderr", false)
        .with_some("ExposedPorts", set(exposed))
        .with("Tty", container.tty)
        .with("OpenStdin", container.open_stdin)
        .with("StdinOnce", record.closes_input)
        .with("Env", &env)
        .with("Cmd", &cmd)
        .with_some("Healthcheck", check)
        .with("Image", &record.image)
        .with("Volumes", (!volumes.is_empty()).then(|| set(&volumes)))
        .with("WorkingDir", or_image(&container.dir, "WorkingDir"))
        .with("Entrypoint", &entrypoint)
        .with("Labels", &container.labels)
        .with_some("StopSignal", or_image(&container.stop_signal, "StopSignal"))
        .with_some("StopTimeout", container.stop_grace.map_or(0, |grace| grace.as_secs()));
    Config { shown, entrypoint, cmd, has_check }
}

/// Returns the settings of the health check. Those that the user left out come from the image.
fn check(own: Option<&Healthcheck>, of_image: Option<&Value>) -> Object {
    let own = own.map(health).unwrap_or_default();
    let of_image = |key: &str| of_image.and_then(|check| check.get(key)).cloned().map_or(Json::Null, Json::from);
    let keys = ["Test", "Interval", "Timeout", "StartPeriod", "StartInterval", "Retries"];
    keys.into_iter()
        .fold(Object::new(), |all, key| all.with_some(key, own.get(key).cloned().unwrap_or_else(|| of_image(key))))
}

/// Returns the ports that the image or the user exposes or publishes, sorted.
fn exposed(record: &Standalone, image: &Value) -> Vec<String> {
    let of_image =
        image.get("ExposedPorts").and_then(Value::as_object).into_iter().flat_map(|ports| ports.keys().cloned());
    let published = record.spec.endpoint.ports.iter().map(|port| format!("{}/{}", port.target, port.protocol));
    let mut all: Vec<String> = record.host.exposed.iter().cloned().chain(of_image).chain(published).collect();
    all.order();
    all.dedup();
    all
}

/// Fields that Docker shows twice: in the list of networks, and for the default network also outside that list.
const REPEATED: [&str; 7] =
    ["Gateway", "GlobalIPv6Address", "GlobalIPv6PrefixLen", "IPAddress", "IPPrefixLen", "IPv6Gateway", "MacAddress"];

fn nothing(name: &str) -> Json {
    if name.ends_with("Len") { Json::Unsigned(0) } else { Json::from("") }
}

/// Returns the endpoint for a network without addresses, such as `host` and `none`.
pub(super) fn nowhere() -> Object {
    let unset = ["IPAMConfig", "Links", "Aliases", "DriverOpts"].map(|name| (name, Json::Null));
    let empty = ["NetworkID", "EndpointID"].into_iter().chain(REPEATED).map(|name| (name, nothing(name)));
    unset.into_iter().chain(empty).fold(Object::new(), |all, (name, value)| all.with(name, value))
}

fn network_settings(
    details: &pb::ContainerDetails,
    record: &Standalone,
    exposed: &[String],
) -> Result<Object, WireError> {
    let published: Vec<PortConfig> = Wire::from_pb(details.ports.clone())?;
    let published: Vec<(String, PortConfig)> =
        published.iter().map(|port| (format!("{}/{}", port.target, port.protocol), *port)).collect();
    let mut networks = Object::new();
    let mut default = Object::new();
    for joined in &Vec::<JoinedNetwork>::from_pb(details.networks.clone())? {
        let shown = endpoint(joined);
        if joined.name == "bridge" {
            default = shown.clone();
        }
        networks = networks.with(joined.name.clone(), shown.with("DNSNames", dns_names(joined, record)));
    }
    let exclusive = record.spec.task.networks.iter().filter(|n| is_exclusive(&n.target));
    let networks = exclusive.fold(networks, |all, network| match network.target.as_str() {
        "none" if former_network(&record.spec).is_some() => all,
        name @ ("host" | "none") => all.with(name.to_owned(), nowhere()),
        _ => all,
    });
    // Docker also lists exposed ports that are not published, without a binding.
    let silent = if details.pid == 0 { &[][..] } else { exposed };
    let silent = silent.iter().filter(|port| published.iter().all(|(target, _)| target != *port));
    let ports = silent.fold(bound(&published, "0.0.0.0"), |all, port| all.with(port.clone(), Json::Null));
    let settings = Object::new()
        .with("Bridge", "")
        .with("SandboxID", if details.pid == 0 { String::new() } else { record.id.to_string() })
        .with("SandboxKey", &details.sandbox)
        .with("Ports", ports);
    let settings = REPEATED
        .into_iter()
        .fold(settings, |all, name| all.with(name, default.get(name).cloned().unwrap_or_else(|| nothing(name))));
    Ok(settings.with("Networks", networks))
}

/// Returns the names by which other containers on a network find this one. The default network has no DNS.
fn dns_names(joined: &JoinedNetwork, record: &Standalone) -> Json {
    if joined.name == "bridge" {
        return Json::Null;
    }
    let short_id = record.id.to_string().chars().take(rswarm_types::id::SHORT_ID_LENGTH).collect();
    let mut names = vec![record.name().to_owned()];
    for name in joined.aliases.iter().cloned().chain([short_id]) {
        if !names.contains(&name) {
            names.push(name);
        }
    }
    Json::from(&names)
}

pub(super) fn endpoint(joined: &JoinedNetwork) -> Object {
    let JoinedNetwork { id, addresses, blocks, .. } = joined;
    let block = |is_v4: bool| blocks.iter().find(|block| block.gateway.is_ipv4() == is_v4);
    let text = |address: Option<String>| address.unwrap_or_default();
    let (four, six) = (addresses.v4, addresses.v6);
    let gateway = |is_there: bool, is_v4| text(block(is_v4).filter(|_| is_there).map(|b| b.gateway.to_string()));
    let length =
        |is_there: bool, is_v4| block(is_v4).filter(|_| is_there).map_or(0, |b| u64::from(b.subnet.prefix_len()));
    let wanted = wanted_addresses(&joined.driver_opts);
    let link_local: Vec<String> =
        link_local_addresses(&joined.driver_opts).map(|address| address.to_string()).collect();
    let ipam = (!wanted.is_empty() || !link_local.is_empty()).then(|| {
        Object::new()
            .with_some("IPv4Address", wanted.v4.map(|address| address.to_string()))
            .with_some("IPv6Address", wanted.v6.map(|address| address.to_string()))
            .with_some("LinkLocalIPs", &link_local)
    });
    let links: Vec<String> = links_on(&joined.driver_opts).map(str::to_owned).collect();
    let mut options = joined.driver_opts.clone();
    options.retain(|key, _| !OWN_OPTIONS.contains(&key.as_str()));
    let or_null = |is_empty: bool, value: Json| if is_empty { Json::Null } else { value };
    Object::new()
        .with("IPAMConfig", ipam)
        .with("Links", or_null(links.is_empty(), Json::from(&links)))
        .with("Aliases", or_null(joined.aliases.is_empty(), Json::from(&joined.aliases)))
        .with("MacAddress", &joined.mac_address)
        .with("DriverOpts", or_null(options.is_empty(), Json::from(&options)))
        .with_some("GwPriority", Json::Signed(gateway_priority(&joined.driver_opts)))
        .with("NetworkID", id.to_string())
        .with("EndpointID", if addresses.is_empty() { String::new() } else { id.to_string() })
        .with("Gateway", gateway(four.is_some(), true))
        .with("IPAddress", text(four.map(|a| a.to_string())))
        .with("IPPrefixLen", length(four.is_some(), true))
        .with("IPv6Gateway", gateway(six.is_some(), false))
        .with("GlobalIPv6Address", text(six.map(|a| a.to_string())))
        .with("GlobalIPv6PrefixLen", length(six.is_some(), false))
        .with("Interface", &joined.interface)
}

/// Returns the bindings of published ports, by the container's port. `any` is the text for all addresses of the node.
pub(super) fn bound(ports: &[(String, PortConfig)], any: &str) -> Object {
    let mut by_target: BTreeMap<&str, Vec<Object>> = BTreeMap::new();
    for (target, port) in ports {
        let host = port.address.map_or_else(|| any.to_owned(), |address| address.to_string());
        let number = match (port.published, port.range) {
            (0, Some(PortRange { first, last })) => format!("{first}-{last}"),
            (0, None) => String::new(),
            (published, _) => published.to_string(),
        };
        by_target.entry(target).or_default().push(Object::new().with("HostIp", host).with("HostPort", number));
    }
    by_target
        .into_iter()
        .fold(Object::new(), |all, (target, bindings)| all.with(target.to_owned(), list(&bindings, Object::clone)))
}

#[cfg(test)]
mod tests {
    use serde_json::json;

    use super::*;

    #[test]
    fn a_health_check_uses_the_timings_of_the_image_where_the_user_set_none() {
        let image = json!({ "Test": ["CMD", "/probe"], "Interval": 1_000_000_000, "StartPeriod": 60_000_000_000_u64 });
        let own = |test: &[&str], interval| Healthcheck {
            test: test.iter().map(ToString::to_string).collect(),
            interval,
            ..Healthcheck::default()
        };
        let shown = |own: Option<Healthcheck>, image| Json::from(check(own.as_ref(), image)).compact();
        let five = Some(std::time::Duration::from_secs(5));
        for (own, of_image, wanted) in [
            (None, None, "{}"),
            (None, Some(&image), r#"{"Test":["CMD","/probe"],"Interval":1000000000,"StartPeriod":60000000000}"#),
            (
                Some(own(&["CMD-SHELL", "true"], None)),
                Some(&image),
                r#"{"Test":["CMD-SHELL","true"],"Interval":1000000000,"StartPeriod":60000000000}"#,
            ),
            (
                Some(own(&[], five)),
                Some(&image),
                r#"{"Test":["CMD","/probe"],"Interval":5000000000,"StartPeriod":60000000000}"#,
            ),
            (Some(own(&["NONE"], None)), None, r#"{"Test":["NONE"]}"#),
        ] {
            assert_eq!(shown(own, of_image), wanted);
        }
    }
}
