//! Tells where the services of a stack run, and at which addresses they answer.

use std::collections::BTreeSet;
use std::net::SocketAddr;

use rswarm_client::lists::nodes_of;
use rswarm_types::edge::domain::{self, Tls};
use rswarm_types::service::Service;
use rswarm_types::spec::{COMPOSE_LABEL, PortConfig, PublishMode};

use crate::client::Client;
use crate::commands::{service_named, services_of_stack, some_nodes};
use crate::errors::Result;
use crate::output::{line, note};

/// Maximum number of nodes and of addresses that are printed for a service.
const SHOWN_MAX: usize = 12;

pub struct Location {
    pub service: Service,
    /// The names of the nodes with a running task.
    pub nodes: String,
    /// A project's service runs on another node than its home.
    pub is_away: bool,
    pub addresses: String,
}

/// Returns the location of each service, ordered by name.
pub async fn locations(client: &Client, stack: &str) -> Result<Vec<Location>> {
    let (mut services, mut tasks) = tokio::try_join!(services_of_stack(client, stack), super::tasks_of(client, stack))?;
    tasks.retain(|task| task.is_live() && task.has_started());
    services.retain(|view| !view.service.spec.is_one_off());
    services.sort_by(|a, b| a.service.spec.name.cmp(&b.service.spec.name));
    let nodes = some_nodes(client, nodes_of(&tasks)).await?;
    let locate = |service: Service| {
        let (mut names, mut all, mut is_away) = (BTreeSet::new(), BTreeSet::new(), false);
        for task in tasks.iter().filter(|task| task.service == service.id).take(SHOWN_MAX) {
            let Some(node) = nodes.iter().map(|view| &view.node).find(|node| Some(node.id) == task.node) else {
                continue;
            };
            let of_mesh = service.ports.iter().filter(|port| port.mode == PublishMode::Ingress);
            let shown = |port: &PortConfig| {
                let own = node.status.address.filter(|address| port.opens_on(*address));
                let address = SocketAddr::new(port.single_address().or(own).or(port.address)?, port.published);
                Some(format!("{address}/{}", port.protocol))
            };
            all.extend(of_mesh.chain(&task.status.host_ports).take(SHOWN_MAX).filter_map(shown));
            names.insert(node.display_name());
            is_away |= service.spec.labels.get(COMPOSE_LABEL).is_some_and(|home| *home != node.id.to_string());
        }
        for one in domain::of_labels(&service.spec.labels) {
            all.insert(format!("{}://{one}", if one.tls == Tls::Off { "http" } else { "https" }));
        }
        let [nodes, addresses] = [names, all].map(|texts| Vec::from_iter(texts).join(", "));
        Location { service, nodes, is_away, addresses }
    };
    Ok(services.into_iter().map(|view| locate(view.service)).collect())
}

/// Prints the nodes and the addresses of each service.
pub async fn print(client: &Client, stack: &str) -> Result<()> {
    for Location { service, nodes, addresses, .. } in locations(client, stack).await? {
        let state = if service.is_stopped() {
            "is stopped".to_owned()
        } else if nodes.is_empty() {
            if service.spec.mode.is_job() { "is a job" } else { "has no running task" }.to_owned()
        } else {
            format!("runs on {nodes}")
        };
        line(&format!("{} {state}{}{addresses}", service.spec.name, if addresses.is_empty() { "" } else { ": " }))?;
        note_reach(client, &service).await?;
    }
    Ok(())
}

/// Says who can reach a service's ports.
pub async fn note_reach(client: &Client, service: &Service) -> Result<()> {
    if !service.ports.is_empty() {
        let reach = service_named(client, &service.id.to_string()).await?.reach;
        reach.iter().for_each(|text| note(&format!("  {text}\n")));
    }
    Ok(())
}
