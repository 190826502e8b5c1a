//! Converts the published ports of a service.

use std::collections::BTreeSet;

use rswarm_types::parse::parse_publish;
use rswarm_types::parse::port::{parse_host_address, parse_protocol};
use rswarm_types::sort::SortExt;
use rswarm_types::spec::port_access::{PortRule, parse_port_allow, parse_port_site};
use rswarm_types::spec::{PortConfig, PublishMode};

use super::service::Origins;
use crate::report::Report;
use crate::tree::{Entry, Node, Value};

/// `name` and `app_protocol` have no effect on rswarm.
const PORT_KEYS: [&str; 7] = ["app_protocol", "host_ip", "mode", "name", "protocol", "published", "target"];

/// Maximum number of ports of a stack. A short range stands for many.
pub const PORTS_MAX: usize = 200_000;

/// Reads `ports`. Sorts them by published port, as Docker does.
pub fn ports(path: &str, node: &Node, origins: &mut Origins, report: &mut Report<'_>) -> Vec<PortConfig> {
    let (mut ports, mut seen) = (Vec::new(), BTreeSet::new());
    for item in report.list(path, node) {
        if report.ports > PORTS_MAX {
            return Vec::new();
        }
        let mut more = item_of(path, item, report);
        report.ports += more.len();
        if report.ports > PORTS_MAX {
            report.error(
                item.place,
                format!("{path}: the stack publishes more than {PORTS_MAX} ports; shorten its ranges"),
            );
        }
        more.retain(|port| !report.is_compose || seen.insert(format!("{port} {}", port.mode)));
        for port in &more {
            // The space prevents an error about 80:80 from being attributed to 8080:80.
            origins.add("publish", &format!(" {port}"), item.place);
        }
        ports.extend(more);
    }
    ports.order_by_key(|port| port.published);
    ports
}

/// Reads one item of `ports`, which may be a range.
fn item_of(path: &str, item: &Node, report: &mut Report<'_>) -> Vec<PortConfig> {
    match &item.value {
        Value::Map(_) => long(path, item, report).unwrap_or_default(),
        _ => short(path, item, report),
    }
}

fn short(path: &str, node: &Node, report: &mut Report<'_>) -> Vec<PortConfig> {
    match report.text_or_number(path, node) {
        Some(Some(text)) => report.accept(path, node.place, parse_publish(&text)).unwrap_or_default(),
        Some(None) => {
            report.error(node.place, format!("{path} has an empty item"));
            Vec::new()
        }
        None => Vec::new(),
    }
}

fn long(path: &str, node: &Node, report: &mut Report<'_>) -> Option<Vec<PortConfig>> {
    let mut port = PortConfig { mode: PublishMode::Ingress, ..PortConfig::default() };
    let (mut target, mut published) = (None, None);
    let mut is_good = true;
    for Entry { key, value, .. } in report.map(path, node, &PORT_KEYS) {
        let path = format!("{path}.{key}");
        match key.as_str() {
            "target" => target = Some(range(&path, value, 1, report)?),
            "published" => published = Some(range(&path, value, 0, report)?),
            "mode" => match report.choice(&path, value) {
                Some(mode) => port.mode = mode,
                None => is_good = false,
            },
            "host_ip" => {
                let text = report.text(&path, value)?;
                match parse_host_address(&text) {
                    Ok(address) => port.address = address,
                    Err(problem) => {
                        report.error(value.place, format!("{path}: {problem}; expected an IP address of the nodes"));
                        is_good = false;
                    }
                }
            }
            "protocol" => {
                let text = report.text(&path, value)?;
                match parse_protocol(&text) {
                    Ok(protocol) => port.protocol = protocol,
                    Err(problem) => {
                        report.error(value.place, format!("{path}: {problem}; must be one of tcp, udp, sctp"));
                        is_good = false;
                    }
                }
            }
            _ => {}
        }
    }
    let Some(target) = target else {
        report.error(node.place, format!("{path} has no target port"));
        return None;
    };
    if !is_good {
        return None;
    }
    // Let the parser of the short syntax combine the two ranges.
    let published = published.filter(|published| published != "0").unwrap_or_default();
    let pairs = report.accept(path, node.place, parse_publish(&format!("{published}:{target}")))?;
    Some(pairs.into_iter().map(|pair| PortConfig { target: pair.target, published: pair.published, ..port }).collect())
}

/// Reads a port or a range of ports such as `8000-8010`.
fn range(path: &str, node: &Node, minimum: u16, report: &mut Report<'_>) -> Option<String> {
    match &node.value {
        Value::Text(text) if text.is_empty() && minimum == 0 => Some(text.clone()),
        Value::Text(text) if text.contains('-') && !text.starts_with('-') => Some(text.clone()),
        _ => number(path, node, minimum, report).map(|number| number.to_string()),
    }
}

fn number(path: &str, node: &Node, minimum: u16, report: &mut Report<'_>) -> Option<u16> {
    let number = report.count(path, node)?;
    let port = u16::try_from(number).ok().filter(|port| *port >= minimum);
    if port.is_none() {
        report.error(node.place, format!("{path} is {number}; must be {minimum}-65535"));
    }
    port
}

/// Reads `port_allow`: values of `--port-allow`, or a mapping from ports to their clients. An empty list admits nobody.
pub fn port_allow(path: &str, node: &Node, report: &mut Report<'_>) -> Vec<PortRule> {
    let lists: Vec<(String, &Node)> = match &node.value {
        Value::Map(entries) if !entries.is_empty() => {
            entries.iter().map(|entry| (format!("{}=", entry.key), &entry.value)).collect()
        }
        _ => vec![(String::new(), node)],
    };
    let mut rules = Vec::new();
    for (port, list) in lists {
        let mut texts = report.one_or_more(path, list);
        texts.extend(texts.is_empty().then(|| (list.place, "none".to_owned())));
        for (place, text) in texts {
            rules.extend(report.accept(path, place, parse_port_allow(&format!("{port}{text}"))).unwrap_or_default());
        }
    }
    rules
}

/// Reads `port_site`.
pub fn port_sites(path: &str, node: &Node, report: &mut Report<'_>) -> Vec<String> {
    if node.value == Value::List(Vec::new()) {
        report.error(node.place, format!("{path} is empty; name a site, or '*' for all"));
    }
    let texts = report.one_or_more(path, node);
    texts.into_iter().filter_map(|(place, text)| report.accept(path, place, parse_port_site(&text))).collect()
}
