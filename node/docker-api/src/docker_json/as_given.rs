//! Returns services and containers in the form in which the client wrote them, as Docker does.
//!
//! rswarm stores specs in its own form. For example, it stores capabilities without `CAP_`, and does not distinguish a
//! missing `DNSConfig` from an empty one. Clients that compare this form with their own spec would see a difference,
//! and update the service each time. [`ServiceSpec::as_given`] therefore contains such parts in both forms: the
//! client's and the usual one. The client's form is only returned if the usual form is still the same, because other
//! programs may have changed the service in the meantime.
//!
//! A standalone container has only the client's form, of those fields of `HostConfig` that can never change. Clients that
//! see a difference there replace the container.

use bollard_stubs::models::{HostConfig, ServiceSpec as GivenSpec};
use rswarm_types::spec::{PortConfig, ServiceSpec};
use serde_json::{Value, json};

use super::service::{Defaults, spec as usual};
use crate::json::{Json, Object};
use crate::request::typed;

/// Parts of a spec that clients get back as they wrote them. The second column contains the fields that Docker adds if
/// they are missing.
const PARTS: [(&str, &str); 15] = [
    (
        "TaskTemplate/ContainerSpec/Privileges",
        r#"{"CredentialSpec":null,"SELinuxContext":null,"NoNewPrivileges":false}"#,
    ),
    ("TaskTemplate/ContainerSpec/Mounts", ""),
    ("TaskTemplate/ContainerSpec/Healthcheck", ""),
    ("TaskTemplate/ContainerSpec/Hosts", ""),
    ("TaskTemplate/ContainerSpec/DNSConfig", ""),
    ("TaskTemplate/ContainerSpec/CapabilityAdd", ""),
    ("TaskTemplate/ContainerSpec/CapabilityDrop", ""),
    ("TaskTemplate/Resources", ""),
    ("TaskTemplate/RestartPolicy", r#"{"Condition":"any","MaxAttempts":0}"#),
    ("TaskTemplate/Placement", ""),
    ("TaskTemplate/LogDriver", ""),
    ("UpdateConfig", UPDATE),
    ("RollbackConfig", UPDATE),
    (ENDPOINT, r#"{"Mode":"vip"}"#),
    ("TaskTemplate/ContainerSpec/Ulimits", ""),
];
const UPDATE: &str = r#"{"Parallelism":0,"FailureAction":"pause","MaxFailureRatio":0,"Order":"stop-first"}"#;
const ENDPOINT: &str = "EndpointSpec";
/// The part that contains the names of ports, which rswarm has no other use for. It is no path in a spec.
const PORT_NAMES: &str = "PortNames";
/// Fields for which Docker distinguishes zero from a missing value.
const WITH_ZERO: [&str; 7] = ["SwapBytes", "MemorySwappiness", "Delay", "MaxAttempts", "Window", "Soft", "Hard"];
/// Maps, which Docker leaves out if they are empty. It keeps other empty objects.
const MAPS: [&str; 2] = ["Labels", "Options"];
/// Maximum size of the stored text in bytes. Clients get larger specs back in the usual form.
const BYTES_MAX: usize = 16 * 1_024;

/// Fields of a container's `HostConfig` that clients get back as they wrote them. The second column contains Docker's
/// value for an empty field; empty = Docker leaves the field out.
const HOST_FIELDS: [(&str, &str); 11] = [
    ("Binds", "null"),
    ("Mounts", ""),
    ("Tmpfs", ""),
    ("VolumesFrom", "null"),
    (PORT_BINDINGS, "{}"),
    ("PublishAllPorts", "false"),
    ("CapAdd", "null"),
    ("CapDrop", "null"),
    ("SecurityOpt", "null"),
    ("ExtraHosts", "null"),
    ("DeviceRequests", "null"),
];
const PORT_BINDINGS: &str = "PortBindings";
const NETWORK_MODE: &str = "NetworkMode";

/// A part in the client's form. The client's value is null if the part was missing.
type Part = (String, Value, Value);

/// Returns the value of [`ServiceSpec::as_given`] for a spec that was read from `given`.
pub fn as_given(given: &GivenSpec, spec: &ServiceSpec) -> String {
    let Ok(given) = serde_json::to_value(given) else { return String::new() };
    let usual = usual(spec, Defaults::LeftOut);
    // Convert the spec to Docker's type and back, which removes the fields that only rswarm has.
    let of_docker = serde_json::to_value(Json::from(usual.clone())).unwrap_or_default();
    let Ok(of_docker) = typed::<GivenSpec>(of_docker) else { return String::new() };
    let of_docker = serde_json::to_value(of_docker).unwrap_or_default();
    let mut parts: Vec<Part> = Vec::new();
    for (path, always) in PARTS {
        // Docker's programs write `Healthcheck`, but the documentation of the API writes `HealthCheck`.
        let pointer = format!("/{path}").replace("Healthcheck", "HealthCheck");
        let (given, own) = (form(given.pointer(&pointer), always), form(of_docker.pointer(&pointer), always));
        // Jobs have no rolling updates, although some clients send the settings.
        let is_dropped = always == UPDATE && spec.mode.is_job();
        // Docker also adds the defaults of ports, so the client expects the usual form.
        let is_usual = path == ENDPOINT && !given.is_null();
        if given != own && !is_dropped && !is_usual {
            parts.push((path.to_owned(), printed(&usual, path), given));
        }
    }
    let ports = given.pointer("/EndpointSpec/Ports").and_then(Value::as_array).into_iter().flatten();
    let name = |(given, port): (&Value, &PortConfig)| {
        let name = given.get("Name")?.as_str().filter(|name| !name.is_empty())?;
        Some(json!([port.protocol.to_string(), port.target, port.published, name]))
    };
    let names: Vec<Value> = ports.zip(&spec.endpoint.ports).filter_map(name).collect();
    if !names.is_empty() {
        parts.push((PORT_NAMES.to_owned(), Value::Null, names.into()));
    }
    match serde_json::to_string(&parts) {
        Ok(text) if !parts.is_empty() && text.len() <= BYTES_MAX => text,
        _ => String::new(),
    }
}

/// Replaces parts of a spec with the client's form. Parts that the client left out are removed, unless defaults are
/// shown.
pub(super) fn restored(mut shown: Object, as_given: &str, defaults: Defaults) -> Object {
    for (path, usual, given) in parts(as_given) {
        let is_wanted = defaults == Defaults::LeftOut || !given.is_null();
        if is_wanted && shown.printed(&path).unwrap_or(&Json::Null).is_printed_as(&usual) {
            shown.replace(&path, Some(given).filter(|given| !given.is_null()).map(Json::from));
        }
    }
    shown
}

/// Returns the value of [`ServiceSpec::as_given`] for a standalone container: an object with the `HOST_FIELDS` that
/// are not empty, and `NetworkMode`.
pub fn host_as_given(given: &HostConfig) -> String {
    let Ok(Value::Object(mut fields)) = serde_json::to_value(given) else { return String::new() };
    let empty = [Value::Null, json!([]), json!({}), json!(false)];
    let is_kept = |name: &str| name == NETWORK_MODE || HOST_FIELDS.iter().any(|(field, _)| *field == name);
    fields.retain(|name, value| is_kept(name) && !empty.contains(value));
    if let Some(mounts) = fields.get_mut("Mounts") {
        *mounts = without_zeros(mounts);
    }
    let ports =
        fields.get_mut(PORT_BINDINGS).and_then(Value::as_object_mut).into_iter().flat_map(|all| all.values_mut());
    for binding in ports.filter_map(Value::as_array_mut).flatten() {
        let text = |name: &str| binding.get(name).and_then(Value::as_str).unwrap_or_default().to_owned();
        *binding = json!({ "HostIp": text("HostIp"), "HostPort": text("HostPort") });
    }
    Some(Value::Object(fields).to_string()).filter(|text| text.len() <= BYTES_MAX).unwrap_or_default()
}

/// Returns the network with which a client created a container, if the container is now on no network although the
/// client did not ask for `none`. rswarm stores such a container like one with `--network none`.
pub(super) fn former_network(spec: &ServiceSpec) -> Option<String> {
    spec.task.networks.first().filter(|network| network.target == "none")?;
    given_network(spec).filter(|name| name != "none")
}

/// Returns the network mode with which a client of Docker's API created a container.
pub(super) fn given_network(spec: &ServiceSpec) -> Option<String> {
    let Ok(Value::Object(given)) = serde_json::from_str(&spec.as_given) else { return None };
    match given.get(NETWORK_MODE).and_then(Value::as_str).unwrap_or_default() {
        "" | "default" => Some("bridge".into()),
        name => Some(name.into()),
    }
}

/// Replaces the [`HOST_FIELDS`] with the client's form, if a client of Docker's API has created the container.
pub(super) fn host_restored(mut shown: Object, as_given: &str) -> Object {
    let Ok(Value::Object(mut given)) = serde_json::from_str(as_given) else { return shown };
    for (name, empty) in HOST_FIELDS {
        let value = given.remove(name).or_else(|| serde_json::from_str(empty).ok());
        let is_left_out = value.is_none();
        // Templates also see the value of a field that is left out.
        shown.replace(name, Some(value.map_or(Json::Null, Json::from)));
        if is_left_out {
            shown.replace(name, None);
        }
    }
    shown
}

fn parts(as_given: &str) -> Vec<Part> {
    if as_given.is_empty() { Vec::new() } else { serde_json::from_str(as_given).unwrap_or_default() }
}

/// The names that a client gave to a service's ports, each after the port's protocol, target and published number.
#[derive(Default)]
pub(super) struct PortNames(Vec<(String, u16, u16, String)>);

impl PortNames {
    pub fn of(spec: &ServiceSpec) -> Self {
        // Lists call this for each task, and few specs have names.
        if !spec.as_given.contains(PORT_NAMES) {
            return Self::default();
        }
        let part = parts(&spec.as_given).into_iter().find(|(path, ..)| path == PORT_NAMES);
        Self(part.and_then(|(.., names)| serde_json::from_value(names).ok()).unwrap_or_default())
    }

    /// Returns the name of a port. If the client did not choose a published number, the port may have any.
    pub fn get(&self, port: &PortConfig) -> Option<&str> {
        let protocol = port.protocol.to_string();
        let with = |number| self.0.iter().find(|name| (&name.0, name.1, name.2) == (&protocol, port.target, number));
        with(port.published).or_else(|| with(0)).map(|(.., name)| name.as_str())
    }
}

/// Returns whether the client has left out `EndpointSpec`.
pub(super) fn lacks_endpoint(shown: &Object) -> bool {
    matches!(shown.printed(ENDPOINT), None | Some(Json::Null))
}

fn printed(shown: &Object, path: &str) -> Value {
    shown.printed(path).and_then(|value| serde_json::to_value(value).ok()).unwrap_or_default()
}

/// Returns a part as Docker shows it: without empty fields, but with those in `always`.
fn form(part: Option<&Value>, always: &str) -> Value {
    let Some(part) = part.filter(|part| !part.is_null()) else { return Value::Null };
    let mut part = without_zeros(part);
    if let (Value::Object(fields), Ok(Value::Object(always))) = (&mut part, serde_json::from_str(always)) {
        if always.contains_key("Order") {
            // Unlike the delay of a restart, that of an update has no default.
            fields.retain(|name, value| name != "Delay" || *value != json!(0));
        }
        fields.extend(always.into_iter().filter(|(name, _)| !fields.contains_key(name)).collect::<Vec<_>>());
    }
    if part == json!([]) { Value::Null } else { part }
}

fn without_zeros(value: &Value) -> Value {
    match value {
        Value::Object(fields) => {
            let is_kept = |name: &String, value: &Value| match value {
                Value::Number(number) => number.as_f64() != Some(0.0) || WITH_ZERO.contains(&name.as_str()),
                Value::Object(map) => !map.is_empty() || !MAPS.contains(&name.as_str()),
                Value::Array(items) => !items.is_empty(),
                Value::String(text) => !text.is_empty(),
                Value::Bool(is_set) => *is_set,
                Value::Null => false,
            };
            let kept = fields.iter().filter(|(name, value)| is_kept(name, value));
            Value::Object(kept.map(|(name, value)| (name.clone(), without_zeros(value))).collect())
        }
        Value::Array(items) => items.iter().map(without_zeros).collect(),
        // Go writes whole numbers without a fraction.
        Value::Number(number) => match number.as_f64().filter(|number| number.fract() == 0.0 && *number < 1e15) {
            Some(whole) if number.is_f64() => json!(whole as i64),
            _ => value.clone(),
        },
        plain => plain.clone(),
    }
}

#[cfg(test)]
mod tests {
    use rswarm_types::service::Service;

    use super::super::{Networks, service_with};
    use super::*;
    use crate::specs::service_spec;

    fn shown(spec: &ServiceSpec, defaults: Defaults) -> Value {
        let service = Service { spec: spec.clone().into(), ..Service::default() };
        serde_json::to_value(service_with(&service, &Networks::new(), defaults)).unwrap()
    }

    /// Returns the parts that a client gets back, without those that rswarm and Docker always add.
    fn sent_back(given: &Value) -> Value {
        let spec = service_spec(given.clone(), None).unwrap();
        let mut shown = shown(&spec, Defaults::LeftOut)["Spec"].take();
        for (object, added) in [
            ("", &["Name", "Labels", "Mode"][..]),
            ("/TaskTemplate", &["ForceUpdate", "Runtime"]),
            ("/TaskTemplate/ContainerSpec", &["Image", "Isolation"]),
        ] {
            let fields = shown.pointer_mut(object).unwrap().as_object_mut().unwrap();
            fields.retain(|name, _| !added.contains(&name.as_str()));
        }
        shown
    }

    #[test]
    fn a_client_gets_back_the_spec_that_it_sent() {
        let container = |container: Value| json!({ "TaskTemplate": { "ContainerSpec": container } });
        let volume = |options: Value| {
            container(
                json!({ "Mounts": [{ "Type": "volume", "Source": "a", "Target": "/a", "VolumeOptions": options }] }),
            )
        };
        for given in [
            container(json!({})),
            container(json!({ "DNSConfig": {} })),
            container(json!({ "CapabilityAdd": ["NET_ADMIN"], "CapabilityDrop": ["CAP_CHOWN", "all"] })),
            container(
                json!({ "Privileges": { "CredentialSpec": null, "SELinuxContext": null, "NoNewPrivileges": false } }),
            ),
            container(json!({ "Hosts": ["8.8.8.8  google dns"] })),
            container(json!({ "Healthcheck": {} })),
            volume(json!({ "DriverConfig": { "Name": "local" } })),
            volume(json!({ "DriverConfig": {} })),
            json!({ "TaskTemplate": { "ContainerSpec": {}, "Resources": { "Limits": {} }, "Placement": {} } }),
            json!({ "TaskTemplate": { "ContainerSpec": {}, "RestartPolicy": {
                "Condition": "on-failure", "Delay": 100_000_000, "MaxAttempts": 4 } } }),
            json!({ "TaskTemplate": { "ContainerSpec": {} }, "EndpointSpec": { "Mode": "vip" } }),
            json!({ "TaskTemplate": { "ContainerSpec": {} }, "EndpointSpec": { "Mode": "vip", "Ports": [
                { "Name": "web", "Protocol": "tcp", "TargetPort": 80, "PublishMode": "ingress" },
                { "Name": "old", "Protocol": "tcp", "TargetPort": 80, "PublishedPort": 81, "PublishMode": "ingress" },
                { "Protocol": "udp", "TargetPort": 80, "PublishMode": "ingress" }] } }),
            json!({ "TaskTemplate": { "ContainerSpec": {} }, "UpdateConfig": {
                "Parallelism": 2, "Delay": 1, "FailureAction": "continue", "MaxFailureRatio": 0.25, "Order": "stop-first" } }),
        ] {
            assert_eq!(sent_back(&given), given);
        }
    }

    #[test]
    fn the_default_form_returns_when_another_client_changes_the_field() {
        let given = json!({ "TaskTemplate": { "ContainerSpec": { "CapabilityAdd": ["NET_ADMIN"], "DNSConfig": {} } } });
        let mut spec = service_spec(given, None).unwrap();
        spec.task.container.cap_add.push("SYS_TIME".into());
        let shown = shown(&spec, Defaults::LeftOut);
        let container = &shown["Spec"]["TaskTemplate"]["ContainerSpec"];
        assert_eq!(container["CapabilityAdd"], json!(["CAP_NET_ADMIN", "CAP_SYS_TIME"]));
        assert_eq!(container["DNSConfig"], json!({}), "nobody has changed it");
    }

    #[test]
    fn a_port_keeps_its_name_when_the_managers_choose_its_number() {
        let ports = json!({ "Ports": [{ "Name": "metrics", "TargetPort": 9100 }] });
        let spec =
            service_spec(json!({ "TaskTemplate": { "ContainerSpec": {} }, "EndpointSpec": ports }), None).unwrap();
        let ports = vec![PortConfig { published: 30_000, ..spec.endpoint.ports[0] }];
        let service = Service { spec: spec.into(), ports, ..Service::default() };
        let shown = serde_json::to_value(service_with(&service, &Networks::new(), Defaults::Shown)).unwrap();
        assert_eq!(shown["Endpoint"]["Ports"][0]["Name"], "metrics");
    }

    #[test]
    fn no_field_is_missing_when_defaults_are_inserted() {
        let spec = service_spec(json!({ "TaskTemplate": { "ContainerSpec": {} } }), None).unwrap();
        let whole = shown(&spec, Defaults::Shown);
        assert_eq!(whole["Spec"]["EndpointSpec"]["Mode"], "vip");
        assert_eq!(shown(&spec, Defaults::LeftOut)["Endpoint"], json!({ "Spec": {} }));
    }
}
