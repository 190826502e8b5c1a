//! Compares a project's files with Docker's containers, so that a takeover deploys what runs.

use std::collections::BTreeSet;
use std::net::IpAddr;
use std::path::Path;

use rswarm_stack::Stack;
use rswarm_types::parse::ImageName;
use rswarm_types::spec::{DOCKER_SOCKETS, Mount, MountKind, PortConfig, ServiceSpec};
use serde_json::Value;

use super::docker::{Container, Docker};
use super::projects::is_named_by_build;
use crate::commands::docker_project::is_same_file;
use crate::commands::docker_state::{Mounted, items, text};

/// Returns how a container differs from the files, as after an edit, or without a shell's variables. `of_image` are the
/// settings of its image.
pub fn differences(
    docker: &Docker,
    (stack, spec): (&Stack, &ServiceSpec),
    container: &Container,
    of_image: &Value,
) -> Vec<String> {
    let mut all = Vec::from_iter(
        settings(stack, spec, container, of_image).into_iter().map(|what| format!("it has another {what}")),
    );
    all.extend(mounts(spec, container));
    // On the host's network, nothing is published.
    if container.json["HostConfig"]["NetworkMode"] != "host" {
        all.extend(ports(&spec.endpoint.ports, &bindings(docker, container)));
    }
    all
}

fn settings(stack: &Stack, spec: &ServiceSpec, container: &Container, of_image: &Value) -> BTreeSet<String> {
    let (own, config) = (&spec.task.container, &container.json["Config"]);
    let mut all = BTreeSet::new();
    // The names of built images differ between versions of Compose, which may also record an id in place of a name.
    let image = text(&config["Image"]);
    if !is_named_by_build(stack, spec)
        && !image.starts_with("sha256:")
        && ImageName::of(image) != ImageName::of(&own.image)
    {
        all.insert(format!("image ({image})"));
    }

    let in_docker: BTreeSet<&str> =
        items(&config["Env"]).iter().map(text).filter(|entry| entry.contains('=')).collect();
    let name_of = |entry: &str| entry.split('=').next().unwrap_or_default().to_owned();
    let missing = own
        .env
        .iter()
        .filter(|entry| entry.contains('=') && !entry.contains("{{") && !in_docker.contains(entry.as_str()));
    let names: BTreeSet<String> =
        own.env.iter().filter(|entry| entry.contains('=')).map(|entry| name_of(entry)).collect();
    // Docker's client adds the proxies of its own settings.
    let is_extra = |name: &String| !names.contains(name) && !name.to_lowercase().ends_with("_proxy");
    let defaults: BTreeSet<&str> = items(&of_image["Env"]).iter().map(text).collect();
    let extra = in_docker.difference(&defaults).map(|entry| name_of(entry)).filter(is_extra);
    all.extend(missing.map(|entry| name_of(entry)).chain(extra).map(|name| format!("variable {name}")));

    let words = |value: &Value| Vec::from_iter(items(value).iter().map(|word| text(word).to_owned()));
    let is_set = |words: &[String]| words.iter().any(|word| !word.is_empty());
    for (what, wanted, key) in [("entrypoint", &own.command, "Entrypoint"), ("command", &own.args, "Cmd")] {
        let actual = words(&config[key]);
        if if is_set(wanted) { *wanted != actual } else { is_set(&actual) && actual != words(&of_image[key]) } {
            all.insert(what.into());
        }
    }
    let host = &container.json["HostConfig"];
    all.extend((!own.user.is_empty() && own.user != text(&config["User"])).then(|| "user".into()));
    all.extend((own.host.privileged != (host["Privileged"] == true)).then(|| "value of privileged".into()));
    // Names with a dot or beyond the limit differ in the cluster, so only the numbers are compared.
    let joined = container.json["NetworkSettings"]["Networks"].as_object().map_or(0, serde_json::Map::len);
    all.extend((joined > spec.task.networks.len().max(1)).then(|| "network (docker network connect)".into()));
    all
}

/// Compares the mounts at each path. A volume may have another name, and rswarm's socket replaces Docker's.
fn mounts(spec: &ServiceSpec, container: &Container) -> Vec<String> {
    let own = &spec.task.container;
    let is_socket =
        |source: &Path| DOCKER_SOCKETS.map(Path::new).contains(&source) || source.starts_with("/run/rswarm");
    let mut targets: BTreeSet<&Path> = own.mounts.iter().map(|mount| Path::new(&mount.target)).collect();
    targets.extend(container.facts.mounts.iter().map(|mount| mount.target.as_path()));
    let difference = |target: &Path| {
        let has_source = |mount: &&Mount| mount.kind == MountKind::Bind || mount.kind == MountKind::Volume;
        let wanted = own.mounts.iter().filter(has_source).find(|mount| Path::new(&mount.target) == target);
        let actual =
            container.facts.mounts.iter().find(|mount| mount.target == target && !mount.source.as_os_str().is_empty());
        // Compose mounts secrets and configs, and rswarm sends small files along.
        let is_file = own
            .files
            .iter()
            .any(|file| ["/", "/run/secrets"].iter().any(|at| Path::new(at).join(&file.target) == target));
        let is_same = match (wanted, actual) {
            (Some(wanted), _) if is_socket(Path::new(&wanted.source)) => true,
            (None, Some(actual)) => is_file || is_socket(&actual.source) || actual.is_anonymous(),
            (Some(wanted), None) => wanted.is_anonymous(),
            (Some(wanted), Some(actual)) if wanted.kind == MountKind::Volume => {
                !actual.volume.is_empty() || actual.source.is_file()
            }
            (Some(wanted), Some(actual)) => {
                actual.source == Path::new(&wanted.source) || is_same_file(&actual.source, Path::new(&wanted.source))
            }
            (None, None) => true,
        };
        let of_actual = |own: &Mounted| match own.volume.as_str() {
            "" => own.source.display().to_string(),
            name => format!("volume {name}"),
        };
        let of_wanted = |own: &Mount| {
            if own.kind == MountKind::Volume { format!("volume {}", own.source) } else { own.source.clone() }
        };
        let [actual, wanted] =
            [actual.map(of_actual), wanted.map(of_wanted)].map(|own| own.unwrap_or_else(|| "nothing".into()));
        (!is_same).then(|| format!("at {}, it mounts {actual}, and the files {wanted}", target.display()))
    };
    targets.into_iter().filter_map(difference).collect()
}

/// A published port of a container.
#[derive(Debug)]
struct Binding {
    /// Such as `80/tcp`.
    target: String,
    address: Option<IpAddr>,
    /// `None` = Docker has chosen it.
    published: Option<u16>,
}

fn specific(address: &Value) -> Option<IpAddr> {
    text(address).parse().ok().filter(|address: &IpAddr| !address.is_unspecified())
}

/// Returns a container's ports with the addresses that they really get. A network or the daemon may have a default.
fn bindings(docker: &Docker, container: &Container) -> Vec<Binding> {
    let settings = &container.json["NetworkSettings"];
    let joined =
        settings["Networks"].as_object().into_iter().flatten().filter_map(|(name, _)| docker.networks.get(name));
    let of_network =
        joined.filter_map(|own| specific(&own["Options"]["com.docker.network.bridge.host_binding_ipv4"])).next();
    let mut all = Vec::new();
    for (target, asked) in container.json["HostConfig"]["PortBindings"].as_object().into_iter().flatten() {
        for asked in items(asked) {
            let published = text(&asked["HostPort"]).parse().ok().filter(|port| *port > 0);
            let is_its = |got: &&Value| published.is_none() || got["HostPort"] == asked["HostPort"];
            let address = match items(&settings["Ports"][target]).iter().find(is_its) {
                _ if !text(&asked["HostIp"]).is_empty() => text(&asked["HostIp"]).parse().ok(),
                Some(got) => specific(&got["HostIp"]),
                None => of_network,
            };
            all.push(Binding { target: target.clone(), address, published });
        }
    }
    all
}

fn ports(wanted: &[PortConfig], actual: &[Binding]) -> Vec<String> {
    let wanted = wanted.iter().map(|port| Binding {
        target: format!("{}/{}", port.target, port.protocol),
        address: port.address,
        published: Some(port.published).filter(|port| *port > 0),
    });
    let wanted: Vec<Binding> = wanted.collect();
    let is_same = |wanted: &Binding, actual: &Binding| {
        (&wanted.target, wanted.address) == (&actual.target, actual.address)
            && actual.published.is_none_or(|port| Some(port) == wanted.published)
    };
    let added = wanted.iter().filter(|own| !actual.iter().any(|other| is_same(own, other)));
    let lost = actual.iter().filter(|own| !wanted.iter().any(|other| is_same(other, own)));
    let targets: BTreeSet<&String> = added.chain(lost).map(|own| &own.target).collect();
    let place = |own: &Binding| {
        let port = own.published.map_or_else(|| "an automatic port".to_owned(), |port| format!("port {port}"));
        format!("{port} of {}", own.address.map_or_else(|| "all addresses".to_owned(), |own| own.to_string()))
    };
    let places = |all: &[Binding], target: &String| {
        let own = Vec::from_iter(all.iter().filter(|own| own.target == *target).map(place));
        if own.is_empty() { "no port".to_owned() } else { own.join(" and ") }
    };
    let line = |target| {
        format!("it publishes {target} at {}, and the files at {}", places(actual, target), places(&wanted, target))
    };
    targets.into_iter().map(line).collect()
}

#[cfg(test)]
mod tests {
    use rswarm_types::parse::parse_publish;

    use super::*;

    #[test]
    fn ports_are_compared_in_both_directions() {
        let actual = [Binding { target: "80/tcp".into(), address: "127.0.0.1".parse().ok(), published: Some(8_080) }];
        let compared = |wanted: &[&str]| {
            ports(&Vec::from_iter(wanted.iter().flat_map(|own| parse_publish(own).unwrap())), &actual)
        };
        assert!(compared(&["127.0.0.1:8080:80"]).is_empty());
        assert_eq!(
            compared(&["8080:80"]),
            ["it publishes 80/tcp at port 8080 of 127.0.0.1, and the files at port 8080 of all addresses"]
        );
        assert_eq!(compared(&[]), ["it publishes 80/tcp at port 8080 of 127.0.0.1, and the files at no port"]);
        assert_eq!(compared(&["127.0.0.1:8080:80", "81:81"]).len(), 1);
    }
}
