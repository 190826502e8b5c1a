//! The views of the pages. Each is a pure function of a [`Scene`].

pub mod access;
pub mod alerts;
pub mod audit;
pub mod deploy;
pub mod domains;
pub mod frame;
pub mod images;
pub mod logs;
pub mod map;
pub mod networks;
pub mod node;
pub mod nodes;
pub mod overview;
pub mod problems;
pub mod secrets;
pub mod service;
pub mod services;
pub mod stack;
pub mod terminal;
pub mod volume;
pub mod volumes;

use serde::Serialize;
use serde_json::Value;

use crate::scene::Scene;
use crate::view::{Blank, Tone};

/// Returns the view of the page that the URL names. `web/routes.js` has the same table.
pub fn view(scene: &Scene<'_>) -> Result<Value, Blank> {
    match (scene.section.as_str(), !scene.name.is_empty()) {
        ("", false) => json(overview::view(scene)?),
        ("services", false) => json(services::view(scene)?),
        ("services", true) => json(service::view(scene)?),
        ("stacks", true) => json(stack::view(scene)?),
        ("nodes", false) => json(nodes::view(scene)?),
        ("nodes", true) => json(node::view(scene)?),
        ("domains", false) => json(domains::view(scene)?),
        ("networks", false) => json(networks::view(scene)?),
        ("volumes", false) => json(volumes::view(scene)?),
        ("volumes", true) => json(volume::view(scene)?),
        ("secrets", false) => json(secrets::view(scene)?),
        ("deploy", false) => json(deploy::view(scene)?),
        ("logs", false) => json(logs::view(scene)?),
        ("terminal", false) => json(terminal::view(scene)?),
        ("access", false) => json(access::view(scene)?),
        ("images" | "containers", false) => json(images::view(scene)?),
        ("alerts", false) => json(alerts::view(scene)?),
        ("audit", false) => json(audit::view(scene)?),
        _ => Err(Blank {
            icon: "search",
            tone: Tone::Neutral,
            title: "There is no such page".into(),
            text: "Check the address, or press Ctrl K to search.".into(),
        }),
    }
}

fn json(view: impl Serialize) -> Result<Value, Blank> {
    serde_json::to_value(view).map_err(|error| Blank {
        icon: "fault",
        tone: Tone::Fault,
        title: "This page cannot be built".into(),
        text: format!("This is a bug in rswarm: {error}"),
    })
}
