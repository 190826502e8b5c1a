//! Asks whether the ports of a new project should open on the servers of other sites too.

use rswarm_api::pb;
use rswarm_types::spec::{PortConfig, PublishMode, ServiceSpec};

use super::stack::specs_of;
use crate::client::{Client, reference};
use crate::confirm::is_confirmed;
use crate::errors::Result;

/// Maximum number of addresses in the question.
const NAMED_MAX: usize = 3;

/// Notes the user's answer in the deploy. The stack keeps it.
pub async fn ask(client: &Client, change: &mut pb::StackChange) -> Result<()> {
    let is_everywhere = |port: &PortConfig| port.mode == PublishMode::Ingress && port.address.is_none();
    let is_open = |spec: &ServiceSpec| {
        spec.is_compose() && spec.endpoint.access.is_empty() && spec.endpoint.ports.iter().any(is_everywhere)
    };
    if !specs_of(change)?.iter().any(is_open) {
        return Ok(());
    }
    let home = client.read(reference(&change.name), async |mut c, r| c.get_stack_home(r).await).await?;
    let Some(project) = change.project.as_mut().filter(|_| !home.far_addresses.is_empty()) else { return Ok(()) };
    let addresses: Vec<&str> = home.far_addresses.iter().take(NAMED_MAX).map(String::as_str).collect();
    let question = format!(
        "This project runs at site {}. Open its ports to the internet at other sites too, such as on {}?",
        home.site,
        addresses.join(", ")
    );
    if !is_confirmed(&question, "x-rswarm: {port_site: ...}")? {
        project.port_sites = vec![home.site];
    }
    Ok(())
}
