//! Docker's `EventMessage` object, and the filters for events.

use rswarm_api::pb;
use rswarm_client::Scope;

use super::is_id_of;
use crate::filters::Filters;
use crate::json::Object;

/// Filter keys for events.
pub const EVENT_FILTERS: [&str; 12] = [
    "config",
    "container",
    "event",
    "image",
    "label",
    "network",
    "node",
    "scope",
    "secret",
    "service",
    "type",
    "volume",
];
/// Filter keys that match the name or id of an object.
const KINDS: [&str; 7] = ["config", "network", "node", "secret", "service", "volume", "container"];

/// Returns Docker's word for the origin of an event.
fn word(scope: Scope) -> &'static str {
    match scope {
        Scope::Node => "local",
        Scope::Cluster => "swarm",
    }
}

/// Returns whether an event matches the filters.
pub fn is_wanted(event: &pb::Event, scope: Scope, filters: &Filters) -> bool {
    let name = event.attributes.get("name").map_or("", String::as_str);
    // A project's container has Compose's name, and that of its task.
    let task = event.attributes.get("com.docker.swarm.task.name").map_or("", String::as_str);
    let slot = task.rsplit_once('.').map_or("", |(slot, _)| slot);
    let is_named = |value: &str| {
        !value.is_empty()
            && ([name, task, slot].contains(&value)
                || name == format!("{value}.{}", event.id)
                || is_id_of(&event.id, value))
    };
    // The filter `health_status` also matches `health_status: healthy`.
    let bare = event.action.split(':').next().unwrap_or_default();
    filters.equals("type", &event.kind)
        && filters.any("event", |value| value == event.action || value == bare)
        && filters.equals("scope", word(scope))
        && filters.labels("label", &event.attributes)
        && KINDS.iter().all(|kind| filters.any(kind, |value| event.kind == *kind && is_named(value)))
        && filters.any("image", |value| {
            let image = event.attributes.get("image").filter(|_| event.kind == "container");
            (event.kind == "image" && is_named(value)) || image.is_some_and(|image| is_image(image, value))
        })
}

/// Returns whether an image has this name, with or without its tag and digest.
fn is_image(image: &str, wanted: &str) -> bool {
    let bare = image.split('@').next().unwrap_or(image);
    let end = bare.rfind(':').filter(|colon| !bare[*colon..].contains('/')).unwrap_or(bare.len());
    [image, bare, &bare[..end]].contains(&wanted)
}

/// Returns an event. Some keys are lower-case in Docker's JSON but capitalized in templates.
pub fn event(event: &pb::Event, scope: Scope, is_json: bool) -> Object {
    let key = |small: &'static str, capital: &'static str| if is_json { small } else { capital };
    let is_old = matches!(event.kind.as_str(), "container" | "image");
    let old = |value: &str| if is_old { value.to_owned() } else { String::new() };
    let image = event.attributes.get("image").cloned().unwrap_or_default();
    Object::new()
        .with_some(key("status", "Status"), old(&event.action))
        .with_some(key("id", "ID"), old(&event.id))
        .with_some(key("from", "From"), image)
        .with("Type", &event.kind)
        .with("Action", &event.action)
        .with("Actor", Object::new().with("ID", &event.id).with("Attributes", &event.attributes))
        .with(key("scope", "Scope"), word(scope))
        .with(key("time", "Time"), event.at / 1_000_000_000)
        .with(key("timeNano", "TimeNano"), event.at)
}
