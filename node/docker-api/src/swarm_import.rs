//! Converts the objects of a Docker swarm for an import. This module is pure: the caller provides the objects from
//! Docker's API.

use std::collections::{BTreeMap, BTreeSet};

use bollard_stubs::models::{NetworkCreateRequest, SecretSpec};
use ipnet::IpNet;
use rswarm_types::PayloadId;
use rswarm_types::command::NewPayload;
use rswarm_types::payload::PayloadKind;
use rswarm_types::sort::CollectExt;
use rswarm_types::spec::{MountKind, NetworkSpec, ServiceSpec};
use serde_json::{Value, json};

use crate::handlers::payloads;
use crate::request::typed;
use crate::specs::{network_spec, service_spec};

/// Option that Docker adds to overlay networks itself.
const OF_DOCKER: &str = "com.docker.network.driver.overlay.vxlanid_list";
/// Predefined networks, which have different ids on each node.
const OF_NODES: [&str; 3] = ["host", "none", "bridge"];

/// Responses of Docker's API for the objects of a swarm.
#[derive(Clone, Debug, Default)]
pub struct Objects {
    /// Response of `/swarm`.
    pub swarm: Value,
    /// Response of `/networks`, including the networks of the node.
    pub networks: Value,
    pub configs: Value,
    pub secrets: Value,
    pub services: Value,
    /// Response of `/volumes` on one node.
    pub volumes: Value,
}

/// The objects to create in rswarm.
#[derive(Clone, Debug, Default)]
pub struct Plan {
    pub networks: Vec<NetworkSpec>,
    pub configs: Vec<NewPayload>,
    pub services: Vec<ServiceSpec>,
    /// Names of all secrets. Their content cannot be read from Docker.
    pub secrets: BTreeSet<String>,
    /// Named volumes and the services that use them. Their files are on the nodes.
    pub volumes: BTreeMap<String, Vec<String>>,
    /// Objects that cannot be created, with the reason.
    pub problems: Vec<String>,
    /// Constraints that refer to node labels and names, which must also exist in the new cluster.
    pub constraints: BTreeSet<String>,
    pools: Pools,
}

fn rows(value: &Value) -> impl Iterator<Item = &Value> {
    value.as_array().into_iter().flatten()
}

fn text<'a>(value: &'a Value, pointer: &str) -> &'a str {
    value.pointer(pointer).and_then(Value::as_str).unwrap_or_default()
}

impl Plan {
    /// Converts the objects of a swarm.
    pub fn read(objects: &Objects) -> Self {
        let mut plan = Self { pools: Pools::read(&objects.swarm), ..Self::default() };
        for network in rows(&objects.networks).filter(|network| text(network, "/Scope") == "swarm") {
            // Every swarm has its own ingress network.
            if network.get("Ingress") != Some(&Value::Bool(true)) && !OF_NODES.contains(&text(network, "/Name")) {
                let made = typed::<NetworkCreateRequest>(network_given(network)).and_then(network_spec);
                plan.take("network", text(network, "/Name"), made, |plan| &mut plan.networks);
            }
        }
        for config in rows(&objects.configs) {
            let spec = config.get("Spec").cloned().unwrap_or_default();
            let read = typed::<SecretSpec>(spec).and_then(|given| payloads::read(given, PayloadKind::Config));
            let made = read.map(|given| NewPayload {
                id: PayloadId::default(),
                spec: given.spec,
                content: given.content.unwrap_or_default(),
            });
            plan.take("config", text(config, "/Spec/Name"), made, |plan| &mut plan.configs);
        }
        plan.secrets = rows(&objects.secrets).map(|secret| text(secret, "/Spec/Name").to_owned()).collect();
        let names: BTreeMap<&str, &str> =
            rows(&objects.networks).map(|network| (text(network, "/Id"), text(network, "/Name"))).collect_tree();
        for service in rows(&objects.services) {
            let name = text(service, "/Spec/Name");
            let made = service_spec(with_volume_options(service_given(service, &names), &objects.volumes), None);
            plan.take("service", name, made, |plan| &mut plan.services);
        }
        for name in objects.volumes.get("Volumes").into_iter().flat_map(rows).map(|volume| text(volume, "/Name")) {
            plan.volumes.entry(name.to_owned()).or_default();
        }
        plan.look_at_services();
        plan
    }

    /// Removes the subnets that overlap one in `taken` and that Docker may have chosen itself. Their networks get new
    /// ones. Returns each with the name of its network.
    pub fn give_way(&mut self, taken: &[IpNet]) -> Vec<(String, IpNet)> {
        let mut removed = Vec::new();
        for network in &mut self.networks {
            network.ipam.subnets.retain(|own| {
                let overlaps = taken.iter().any(|other| other.contains(&own.subnet) || own.subnet.contains(other));
                let gives_way = overlaps && self.pools.has(own.subnet);
                removed.extend(gives_way.then(|| (network.name.clone(), own.subnet)));
                !gives_way
            });
        }
        removed
    }

    fn take<T>(
        &mut self,
        kind: &str,
        name: &str,
        made: Result<T, crate::answer::ApiError>,
        list: impl FnOnce(&mut Self) -> &mut Vec<T>,
    ) {
        match made {
            Ok(one) => list(self).push(one),
            Err(refused) => {
                self.problems.push(format!("{kind} {name}: {}", refused.text.trim_start_matches("rswarm: ")));
            }
        }
    }

    fn look_at_services(&mut self) {
        for service in &self.services {
            let mounts = service.task.container.mounts.iter();
            for mount in mounts.filter(|mount| mount.kind == MountKind::Volume && !mount.source.is_empty()) {
                self.volumes.entry(mount.source.clone()).or_default().push(service.name.clone());
            }
            for constraint in &service.task.placement.constraints {
                let constraint = constraint.to_string();
                if ["node.id", "node.hostname", "node.labels", "engine.labels"]
                    .iter()
                    .any(|k| constraint.starts_with(k))
                {
                    self.constraints.insert(constraint);
                }
            }
        }
    }
}

/// Address pools from which Docker allocates subnets.
#[derive(Clone, Debug, Default)]
struct Pools {
    pools: Vec<IpNet>,
    size: u8,
}

impl Pools {
    fn read(swarm: &Value) -> Self {
        let given = swarm.get("DefaultAddrPool").into_iter().flat_map(rows);
        let mut pools: Vec<IpNet> = given.filter_map(|pool| pool.as_str()?.parse().ok()).collect();
        if pools.is_empty() {
            pools.extend("10.0.0.0/8".parse::<IpNet>());
        }
        let size = swarm.get("SubnetSize").and_then(Value::as_u64).and_then(|size| u8::try_from(size).ok());
        Self { pools, size: size.filter(|size| *size > 0).unwrap_or(24) }
    }

    /// Returns whether Docker could have allocated this subnet. Its API does not say whether a user chose it.
    fn has(&self, subnet: IpNet) -> bool {
        subnet.prefix_len() == self.size && self.pools.iter().any(|pool| pool.contains(&subnet))
    }
}

/// Converts a network to a request for creating it.
fn network_given(network: &Value) -> Value {
    let mut given = network.clone();
    if let Some(options) = given.get_mut("Options").and_then(Value::as_object_mut) {
        options.remove(OF_DOCKER);
    }
    // Remove fields that describe the current state and not the user's settings.
    if let Some(given) = given.as_object_mut() {
        given.retain(|key, _| {
            let of_spec = ["Name", "Driver", "Scope", "Internal", "Attachable", "Ingress", "IPAM", "EnableIPv6"];
            of_spec.contains(&key.as_str()) || matches!(key.as_str(), "Options" | "Labels")
        });
    }
    given
}

/// Converts a service to a request for creating it. Ids are replaced with names, because the new objects have other
/// ids.
fn service_given(service: &Value, networks: &BTreeMap<&str, &str>) -> Value {
    let mut spec = service.get("Spec").cloned().unwrap_or_default();
    for pointer in ["/Networks", "/TaskTemplate/Networks"] {
        for network in spec.pointer_mut(pointer).and_then(Value::as_array_mut).into_iter().flatten() {
            if let Some(name) = networks.get(text(network, "/Target")) {
                network["Target"] = json!(name);
            }
        }
    }
    for (pointer, id) in [("Secrets", "SecretID"), ("Configs", "ConfigID")] {
        let files = spec.pointer_mut(&format!("/TaskTemplate/ContainerSpec/{pointer}")).and_then(Value::as_array_mut);
        for file in files.into_iter().flatten().filter_map(Value::as_object_mut) {
            file.remove(id);
        }
    }
    spec
}

/// Gives a service's mounts the driver and the options of the volumes that exist. As in Docker, these win over the
/// mount's own.
fn with_volume_options(mut spec: Value, volumes: &Value) -> Value {
    let mounts = spec.pointer_mut("/TaskTemplate/ContainerSpec/Mounts").and_then(Value::as_array_mut);
    for mount in mounts.into_iter().flatten().filter(|mount| text(mount, "/Type") == "volume") {
        let mut all = volumes.get("Volumes").into_iter().flat_map(rows);
        let Some(volume) = all.find(|volume| text(volume, "/Name") == text(mount, "/Source")) else { continue };
        let has_options = volume["Options"].as_object().is_some_and(|options| !options.is_empty());
        if has_options || !matches!(text(volume, "/Driver"), "" | "local") {
            mount["VolumeOptions"]["DriverConfig"] = json!({ "Name": volume["Driver"], "Options": volume["Options"] });
        }
    }
    spec
}

#[cfg(test)]
mod tests {
    use super::*;

    fn objects() -> Objects {
        let network = |id: &str, name: &str, subnet: &str| {
            json!({ "Id": id, "Name": name, "Scope": "swarm", "Driver": "overlay", "Created": "2026-01-01T00:00:00Z",
                "IPAM": { "Driver": "default", "Config": [{ "Subnet": subnet, "Gateway": "10.0.1.1" }] }, "Attachable": true,
                "Options": { OF_DOCKER: "4097" }, "Labels": { "a": "b" }, "Containers": null })
        };
        let service = json!({ "ID": "s1", "Version": { "Index": 7 }, "Spec": { "Name": "db", "Labels": {},
            "TaskTemplate": { "ContainerSpec": { "Image": "postgres:16",
                "Mounts": [{ "Type": "volume", "Source": "data", "Target": "/data" }],
                "Secrets": [{ "SecretID": "x1", "SecretName": "pw", "File": { "Name": "pw", "UID": "0", "GID": "0", "Mode": 292 } }] },
                "Placement": { "Constraints": ["node.labels.disk==ssd", "node.role==worker"] },
                "Networks": [{ "Target": "n1" }] }, "Mode": { "Replicated": { "Replicas": 1 } } } });
        let odd = json!({ "ID": "s2", "Spec": { "Name": "odd", "TaskTemplate": { "Runtime": "plugin" } } });
        Objects {
            swarm: json!({ "DefaultAddrPool": ["10.0.0.0/8"], "SubnetSize": 24 }),
            networks: json!([
                network("n1", "back", "10.0.1.0/24"),
                network("n2", "chosen", "192.168.7.0/24"),
                { "Id": "n3", "Name": "ingress", "Scope": "swarm", "Driver": "overlay", "Ingress": true },
                { "Id": "n4", "Name": "bridge", "Scope": "local", "Driver": "bridge" },
            ]),
            configs: json!([{ "ID": "c1", "Spec": { "Name": "conf", "Labels": {}, "Data": "aGVsbG8=" } }]),
            secrets: json!([{ "ID": "x1", "Spec": { "Name": "pw", "Labels": {} } }]),
            services: json!([service, odd]),
            volumes: json!({ "Volumes": [{ "Name": "alone" }], "Warnings": null }),
        }
    }

    #[test]
    fn importing_a_swarm_reports_the_objects_that_cannot_be_converted() {
        let mut plan = Plan::read(&objects());
        assert_eq!(plan.give_way(&["10.0.0.0/24".parse().unwrap()]), []);
        let taken = ["10.0.0.0/16".parse().unwrap(), "192.168.7.0/24".parse().unwrap()];
        assert_eq!(plan.give_way(&taken), [("back".to_owned(), "10.0.1.0/24".parse().unwrap())]);
        let networks: Vec<_> =
            plan.networks.iter().map(|n| (n.name.as_str(), n.ipam.subnets.len(), n.attachable)).collect();
        assert_eq!(networks, [("back", 0, true), ("chosen", 1, true)]);
        assert!(plan.networks[0].driver_opts.is_empty());
        assert_eq!(&plan.configs[0].content.bytes[..], b"hello");
        let service = &plan.services[0];
        assert_eq!((service.name.as_str(), service.task.networks[0].target.as_str()), ("db", "back"));
        let file = &service.task.container.files[0];
        assert_eq!((file.id, file.source.as_str()), (PayloadId::default(), "pw"));
        assert_eq!(plan.secrets, ["pw".to_owned()].into());
        assert_eq!(plan.constraints.len(), 1, "{:?}", plan.constraints);
        assert_eq!(plan.volumes, [("alone".to_owned(), vec![]), ("data".to_owned(), vec!["db".to_owned()])].into());
        assert!(
            plan.problems.len() == 1 && plan.problems[0].starts_with("service odd: a service that runs plugins"),
            "{:?}",
            plan.problems
        );
    }

    #[test]
    fn a_mount_gets_the_options_of_its_volume() {
        let options = json!({ "type": "nfs", "o": "addr=10.1.1.1", "device": ":/export" });
        let volumes = json!({ "Volumes": [{ "Name": "data", "Driver": "local", "Options": options }] });
        let plan = Plan::read(&Objects { volumes, ..objects() });
        assert!(!plan.services[0].task.container.mounts[0].is_plain_volume());
    }
}
