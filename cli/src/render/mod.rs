//! Formats objects as rows of listings, and as text for people. Pure functions.

pub mod backup_target;
pub mod build_cache;
pub mod cluster_volume;
pub mod container;
pub mod df;
pub mod doctor;
pub mod drain;
pub mod edge;
pub mod events;
pub mod history;
pub mod image;
pub mod info;
pub mod left_data;
pub mod network;
pub mod node;
pub mod payload;
pub mod pretty_node;
pub mod pretty_service;
pub mod search;
pub mod service;
pub mod stack;
pub mod stack_diff;
pub mod stats;
pub mod status;
pub mod task;
pub mod volume;

use std::net::IpAddr;

pub use rswarm_docker_api::docker_json::image_name;
use rswarm_types::sort::SortExt;
use rswarm_types::spec::{PortConfig, PublishMode};

/// Returns the image name of a service. As in Docker, it always has a tag, and the default is `latest`.
pub fn service_image(image: &str) -> String {
    let name = image_name(image);
    let has_tag = name.rsplit('/').next().is_some_and(|last| last.contains(':'));
    if has_tag || name.is_empty() { name } else { format!("{name}:latest") }
}

/// Formats published ports: `*:8080->80/tcp, 127.0.0.1:8080->80/tcp`. Adjacent ports are combined into a range.
pub fn ports(ports: &[PortConfig], mode: Option<PublishMode>) -> String {
    let mut ports: Vec<&PortConfig> =
        ports.iter().filter(|p| p.published != 0 && mode.is_none_or(|m| m == p.mode)).collect();
    ports.order_by_key(|p| (p.protocol, p.address, p.target, p.published));
    let mut runs: Vec<(PortConfig, u16)> = Vec::new();
    for port in ports {
        match runs.last_mut() {
            Some((first, length))
                if (first.protocol, first.address) == (port.protocol, port.address)
                    && first.target.checked_add(*length) == Some(port.target)
                    && first.published.checked_add(*length) == Some(port.published) =>
            {
                *length += 1;
            }
            _ => runs.push((*port, 1)),
        }
    }
    let run = |from: u16, length: u16| match length {
        1 => from.to_string(),
        _ => format!("{from}-{}", from.saturating_add(length - 1)),
    };
    let texts = runs.iter().map(|(port, length)| {
        let address = match port.address {
            None => "*".into(),
            Some(IpAddr::V4(address)) => address.to_string(),
            Some(IpAddr::V6(address)) => format!("[{address}]"),
        };
        format!("{address}:{}->{}/{}", run(port.published, *length), run(port.target, *length), port.protocol)
    });
    texts.collect::<Vec<_>>().join(", ")
}

#[cfg(test)]
mod tests;
