//! Compares a project's files with Docker's containers, so that a takeover deploys what runs.

use std::collections::BTreeSet;
use std::net::IpAddr;
use std::path::Path;

use rswarm_stack::Stack;
use rswarm_types::parse::ImageName;
use rswarm_types::spec::{DOCKER_SOCKETS, MountKind, ServiceSpec};
use serde_json::Value;

use super::docker::Container;
use crate::commands::docker_project::is_same_file;
use crate::commands::docker_state::{items, text};

/// Returns the settings in which the files differ from a container, as after an edit, or without a shell's variables.
pub fn differences(stack: &Stack, spec: &ServiceSpec, container: &Container, of_image: BTreeSet<&str>) -> Vec<String> {
    let (own, config) = (&spec.task.container, &container.json["Config"]);
    let mut all = BTreeSet::new();
    // Compose gives an image that it builds another name, and may record an image's id in place of its name.
    let is_built = stack.builds.iter().any(|build| build.service == spec.name && !build.has_own_image);
    let image = text(&config["Image"]);
    if !is_built && !image.starts_with("sha256:") && ImageName::of(image) != ImageName::of(&own.image) {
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
    let extra = in_docker.difference(&of_image).map(|entry| name_of(entry)).filter(is_extra);
    all.extend(missing.map(|entry| name_of(entry)).chain(extra).map(|name| format!("variable {name}")));

    for mount in own.mounts.iter().filter(|mount| {
        mount.kind == MountKind::Bind
            && !DOCKER_SOCKETS.contains(&mount.source.as_str())
            && !mount.source.starts_with("/run/rswarm/")
    }) {
        let mut mounts = container.facts.mounts.iter().filter(|other| other.target == Path::new(&mount.target));
        if !mounts.any(|other| {
            other.source == Path::new(&mount.source) || is_same_file(&other.source, Path::new(&mount.source))
        }) {
            all.insert(format!("mount at {}", mount.target));
        }
    }
    for mount in container
        .facts
        .mounts
        .iter()
        .filter(|mount| mount.volume.is_empty() && mount.is_writable && mount.source.is_dir())
    {
        let is_folder =
            own.mounts.iter().any(|own| own.kind == MountKind::Bind && Path::new(&own.target) == mount.target);
        if !is_folder && !own.files.iter().any(|file| Path::new(&file.target) == mount.target) {
            all.insert(format!("mount at {}", mount.target.display()));
        }
    }
    let words = |value: &Value| Vec::from_iter(items(value).iter().map(|word| text(word).to_owned()));
    for (key, wanted, actual) in [("entrypoint", &own.command, "Entrypoint"), ("command", &own.args, "Cmd")] {
        if wanted.iter().any(|word| !word.is_empty()) && *wanted != words(&config[actual]) {
            all.insert(key.into());
        }
    }
    let host = &container.json["HostConfig"];
    all.extend((!own.user.is_empty() && own.user != text(&config["User"])).then(|| "user".into()));
    all.extend((own.host.privileged != (host["Privileged"] == true)).then(|| "value of privileged".into()));
    // Names with a dot or beyond the limit differ in the cluster, so only the numbers are compared.
    let joined = container.json["NetworkSettings"]["Networks"].as_object().map_or(0, serde_json::Map::len);
    all.extend((joined > spec.task.networks.len().max(1)).then(|| "network (docker network connect)".into()));
    // On the host's network, nothing is published.
    for port in spec.endpoint.ports.iter().filter(|_| host["NetworkMode"] != "host") {
        let specific = |address: Option<IpAddr>| address.filter(|address| !address.is_unspecified());
        let is_same = |binding: &Value| {
            specific(text(&binding["HostIp"]).parse().ok()) == specific(port.address)
                && text(&binding["HostPort"]).parse::<u16>().ok().is_none_or(|number| number == port.published)
        };
        if !items(&host["PortBindings"][format!("{}/{}", port.target, port.protocol)]).iter().any(is_same) {
            all.insert(format!("address for port {}", port.target));
        }
    }
    all.into_iter().collect()
}
