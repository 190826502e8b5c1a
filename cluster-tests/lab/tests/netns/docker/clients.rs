//! Checks the fields that common clients other than Docker's own need, and the types of all answers according to
//! Docker's API description.

use std::path::Path;

use bollard_stubs::models;
use serde::de::DeserializeOwned;
use serde_json::Value;

use super::ask;

/// Requests of clients, with the fields that they read from the answer. A star stands for each element of a list or
/// object, which must not be empty.
const NEEDS: &[(&str, &str, &[&str])] = &[
    ("Traefik", "/v1.24/version", &["ApiVersion"]),
    (
        "Traefik",
        "/v1.24/services",
        &["*/ID", "*/Spec/Name", "*/Spec/Labels", "*/Spec/EndpointSpec/Mode", "*/Endpoint/VirtualIPs/*/NetworkID"],
    ),
    ("Traefik", "/v1.24/networks?filters={\"scope\":{\"swarm\":true}}", &["*/Id", "*/Name", "*/Driver"]),
    (
        "Traefik",
        "/v1.24/tasks?filters={\"desired-state\":{\"running\":true},\"service\":{\"web\":true}}",
        &["*/Slot", "*/Status/State", "*/NetworksAttachments/*/Addresses/*", "*/NetworksAttachments/*/Network/ID"],
    ),
    (
        "Traefik",
        "/v1.24/containers/box/json",
        &["Name", "Config/Labels", "State/Running", "NetworkSettings/Ports", "NetworkSettings/Networks/*/IPAddress"],
    ),
    (
        "Prometheus",
        "/v1.40/services",
        &["*/Spec/TaskTemplate/ContainerSpec/Image", "*/Spec/Mode/Replicated", "*/Endpoint/VirtualIPs/*/Addr"],
    ),
    (
        "Prometheus",
        "/v1.40/nodes",
        &[
            "*/Spec/Availability",
            "*/Spec/Role",
            "*/Description/Hostname",
            "*/Description/Platform/Architecture",
            "*/Description/Engine/EngineVersion",
            "*/Status/Addr",
            "*/ManagerStatus/Leader",
        ],
    ),
    (
        "Prometheus",
        "/v1.40/containers/json",
        &["*/Id", "*/Names/*", "*/HostConfig/NetworkMode", "*/NetworkSettings/Networks/*/NetworkID"],
    ),
    ("Prometheus", "/v1.40/networks", &["*/Id", "*/Name", "*/Scope", "*/Internal", "*/Ingress", "*/Labels"]),
    (
        "Portainer",
        "/info",
        &[
            "Name",
            "Swarm/NodeID",
            "Swarm/ControlAvailable",
            "Swarm/Cluster/ID",
            "Swarm/Nodes",
            "Plugins/Volume",
            "Plugins/Log",
        ],
    ),
    ("Portainer", "/volumes?filters={\"dangling\":[\"true\"]}", &["Volumes"]),
    ("Portainer", "/containers/json?all=1", &["*/Labels", "*/State", "*/Status", "*/ImageID"]),
    ("Portainer", "/images/json", &["*/Id", "*/RepoTags/*", "*/Size", "*/Created"]),
];

pub fn find_what_they_need(socket: &Path) {
    let answer = |path: &str| {
        let path = path.replace('"', "%22").replace('{', "%7B").replace('}', "%7D");
        let (code, body) = ask(socket, "GET", &path, "").unwrap();
        assert_eq!(code, 200, "{path}: {body}");
        body
    };
    for (client, path, places) in NEEDS {
        let value: Value = serde_json::from_str(&whole(&answer(path))).unwrap();
        for place in *places {
            assert!(has(&value, place), "{client} finds no {place} in {path}: {value:#}");
        }
    }
    let check = |path: &str, read: fn(&str) -> Result<(), String>| {
        let body = whole(&answer(path));
        read(&body).unwrap_or_else(|error| panic!("{path} is not as published: {error}\n{body}"));
    };
    check("/version", read::<models::SystemVersion>);
    check("/info", read::<models::SystemInfo>);
    check("/swarm", read::<models::Swarm>);
    check("/nodes", read::<Vec<models::Node>>);
    check("/services?status=1", read::<Vec<models::Service>>);
    check("/services/web?insertDefaults=1", read::<models::Service>);
    check("/tasks", read::<Vec<models::Task>>);
    check("/networks", read::<Vec<models::NetworkSummary>>);
    check("/networks/back", read::<models::NetworkInspect>);
    check("/networks/bridge", read::<models::NetworkInspect>);
    check("/volumes", read::<models::VolumeListResponse>);
    check("/containers/json?all=1&size=1", read::<Vec<models::ContainerSummary>>);
    check("/containers/box/json", read::<models::ContainerInspectResponse>);
    check("/containers/box/top", read::<models::ContainerTopResponse>);
    check("/containers/box/stats?stream=0&one-shot=1", read::<models::ContainerStatsResponse>);
    check("/images/json", read::<Vec<models::ImageSummary>>);
    check("/images/busybox:1.35/json", read::<models::ImageInspect>);
}

fn read<T: DeserializeOwned>(text: &str) -> Result<(), String> {
    serde_json::from_str::<T>(text).map(drop).map_err(|error| error.to_string())
}

/// Returns the JSON object in a chunked answer.
fn whole(body: &str) -> String {
    let start = body.find(['{', '[']).unwrap_or_default();
    let end = body.rfind(['}', ']']).map_or(body.len(), |end| end + 1);
    body[start..end].to_owned()
}

fn has(value: &Value, place: &str) -> bool {
    let (first, rest) = place.split_once('/').unwrap_or((place, ""));
    let goes_on = |inner: &Value| rest.is_empty() || has(inner, rest);
    match (value, first) {
        (Value::Array(all), "*") => all.iter().any(goes_on),
        (Value::Object(all), "*") => all.values().any(goes_on),
        (Value::Object(all), key) => all.get(key).is_some_and(goes_on),
        _ => false,
    }
}
