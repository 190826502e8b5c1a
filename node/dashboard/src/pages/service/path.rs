//! The path of a request: domains, the edge, published ports, the tasks, and their networks.

use rswarm_api::pb;
use rswarm_api::pb::domain_view::State;
use rswarm_client::human;
use rswarm_types::edge::domain;
use rswarm_types::edge::table::PortState;
use rswarm_types::node::NodeState;
use rswarm_types::sort::SortExt as _;
use rswarm_types::spec::{NetworkDriver, PublishMode};
use rswarm_types::task_state::TaskState;
use rswarm_types::{NetworkId, TimestampMs};
use serde::Serialize;

use crate::calls;
use crate::mirror::{Mirror, ServiceView};
use crate::scene::Scene;
use crate::view::{Badge, Icon, Text, Tone, count, href_with, text};

/// Domains with a hop of their own, and names in a list.
const NAMED_MAX: usize = 5;

#[derive(Debug, Serialize)]
pub struct Hop {
    icon: Icon,
    pub title: String,
    href: Option<String>,
    pub note: Text,
    pub badge: Option<Badge>,
}

pub fn view(scene: &Scene<'_>, view: &ServiceView) -> Vec<Hop> {
    let (mirror, service) = (scene.mirror, &view.service);
    let domains = mirror.domains.domains.iter().filter(|domain| domain.service == service.spec.name);
    let mut hops: Vec<Hop> = domains.take(NAMED_MAX).map(of_domain).collect();
    if !hops.is_empty() {
        hops.push(of_edge(mirror));
    }
    let networks = service.spec.task.networks.iter().filter_map(|own| mirror.networks.get(&own.target.parse().ok()?));
    let is_on_host = networks.map(|network| network.spec.driver).any(|driver| driver == NetworkDriver::Host);
    let default = if is_on_host { &[][..] } else { &mirror.cluster.traffic.port_allow };
    let nodes: Vec<_> = mirror.nodes.values().map(|row| &row.view.node).collect();
    let runs_on =
        |node| mirror.tasks_of(service.id).iter().any(|row| row.task.is_live() && row.task.node == Some(node));
    let reach = rswarm_types::port_reach::of(service, default, &nodes, &runs_on);
    let of_mesh = match service.spec.port_home() {
        Some(_) => "The project's home and the task's node accept connections",
        None => "Every node accepts connections, and passes them to a task",
    };
    for (mode, note) in
        [(PublishMode::Ingress, of_mesh), (PublishMode::Host, "Only the nodes of the tasks accept connections")]
    {
        let ports = human::ports(&service.ports, Some(mode));
        if !ports.is_empty() {
            let own = reach.iter().filter(|own| own.ports[0].mode == mode && !own.is_plain());
            let note = own.fold(note.to_owned(), |note, own| format!("{note}; {own}"));
            hops.push(Hop { icon: "plug", title: ports, href: None, note: text(note), badge: None });
        }
    }
    hops.push(of_tasks(mirror, view));
    let data_path = scene.peek(&calls::DIAGNOSE, ()).and_then(|diagnosis| data_path(&diagnosis));
    for attachment in &service.spec.task.networks {
        let Some(network) = attachment.target.parse::<NetworkId>().ok().and_then(|id| mirror.networks.get(&id)) else {
            continue;
        };
        let is_peer = |other: &&ServiceView| {
            other.service.id != service.id
                && other.service.spec.task.networks.iter().any(|theirs| theirs.target == attachment.target)
        };
        let peers = mirror.sorted_services().into_iter().filter(is_peer).map(|peer| peer.service.spec.name.clone());
        let peers: Vec<String> = peers.collect();
        let mut note = if peers.is_empty() { "No other service".to_owned() } else { format!("To {}", named(&peers)) };
        let badge = match network.spec.driver {
            NetworkDriver::Overlay if network.spec.is_encrypted() => Some(encrypted()),
            NetworkDriver::Overlay => {
                note += "; not encrypted";
                data_path.clone()
            }
            _ => None,
        };
        let (name, note) = (network.spec.name.as_str(), text(note));
        let href = Some(href_with("networks", &[("q", name)]));
        hops.push(Hop { icon: "network", title: format!("Network {name}"), href, note, badge });
    }
    hops
}

fn encrypted() -> Badge {
    Badge::new(Tone::Ok, "Encrypted").with_icon("lock")
}

fn named(names: &[String]) -> String {
    let first = names[..names.len().min(NAMED_MAX)].join(", ");
    if names.len() > NAMED_MAX { format!("{first} and {} more", names.len() - NAMED_MAX) } else { first }
}

fn of_domain(domain: &pb::DomainView) -> Hop {
    let badge = match domain.state() {
        State::Serving if domain.expires_at > 0 => Badge::new(Tone::Ok, "HTTPS").with_icon("lock"),
        State::Serving => Badge::new(Tone::Neutral, "HTTP"),
        State::Pending => Badge::new(Tone::Accent, "Pending").with_icon("clock"),
        State::Failed => Badge::new(Tone::Fault, "Failed").with_icon("fault"),
        State::Refused => Badge::new(Tone::Fault, "Refused").with_icon("fault"),
    };
    let note = if domain.state() == State::Serving && domain.expires_at > 0 {
        text("Certificate expires ").ago(TimestampMs(domain.expires_at))
    } else {
        text(human::capital(&domain.detail))
    };
    let href = Some(href_with("domains", &[("q", &domain.name)]));
    Hop { icon: "domain", title: domain.name.clone(), href, note, badge: Some(badge) }
}

fn of_edge(mirror: &Mirror) -> Hop {
    let ready = mirror.nodes.values().map(|row| &row.view.node).filter(|node| node.status.state == NodeState::Ready);
    let edges = ready.map(|node| &node.description.edge);
    let open = edges.filter(|edge| edge.http == PortState::Open || edge.https == PortState::Open).count() as u64;
    Hop {
        icon: "node",
        title: format!("The edge on {}", count(open, "node")),
        href: None,
        note: text(format!("To other nodes through {}/udp", mirror.cluster.encrypted_port)),
        badge: Some(if open > 0 { encrypted() } else { Badge::new(Tone::Warning, "Not open").with_icon("warning") }),
    }
}

fn of_tasks(mirror: &Mirror, view: &ServiceView) -> Hop {
    let tasks = mirror.tasks_of(view.service.id).iter().map(|row| &row.task);
    let running: Vec<_> = tasks.filter(|task| task.is_live() && task.status.state == TaskState::Running).collect();
    let mut nodes: Vec<String> = running.iter().filter_map(|task| Some(mirror.node_name(task.node?))).collect();
    nodes.order();
    nodes.dedup();
    let mut ports: Vec<u16> = domain::of_labels(&view.service.spec.labels).iter().map(|domain| domain.port).collect();
    ports.extend(view.service.ports.iter().map(|port| port.target));
    ports.retain(|port| *port > 0);
    ports.order();
    ports.dedup();
    let ports: Vec<String> = ports.iter().map(u16::to_string).collect();
    let title = match ports.len() {
        0 => count(view.running, "task"),
        1 => format!("{}, port {}", count(view.running, "task"), named(&ports)),
        _ => format!("{}, ports {}", count(view.running, "task"), named(&ports)),
    };
    Hop { icon: "service", title, href: None, note: text(named(&nodes)), badge: None }
}

/// Reads a summary of `doctor`, such as `2 of 3 nodes, 1 of 3 pairs`. Only the nodes know which path frames take.
pub fn data_path(diagnosis: &pb::Diagnosis) -> Option<Badge> {
    let summary = &diagnosis.checks.iter().find(|check| check.name == "fast path")?.summary;
    let numbers: Vec<u64> = summary.split(' ').filter_map(|word| word.parse().ok()).collect();
    Some(match numbers.as_slice() {
        [] | [_, 0, ..] => return None,
        [0, ..] => Badge::new(Tone::Neutral, "Bridge"),
        all if all.chunks(2).all(|pair| pair.first() == pair.last()) => {
            Badge::new(Tone::Accent, "Fast path").with_icon("bolt")
        }
        _ => Badge::new(Tone::Accent, "Partly fast path").with_icon("bolt"),
    })
}
