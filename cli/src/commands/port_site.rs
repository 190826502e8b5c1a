//! Asks whether the first ports of a project should open on the servers of other sites too.

use rswarm_api::pb;
use rswarm_types::spec::{PortConfig, ServiceSpec};

use super::stack::specs_of;
use crate::client::{Client, reference};
use crate::confirm::is_confirmed;
use crate::errors::Result;

/// Maximum number of addresses in the question.
const NAMED_MAX: usize = 3;

/// Notes the user's answer in the deploy. The stack keeps it.
pub async fn ask(client: &Client, change: &mut pb::StackChange) -> Result<()> {
    if !specs_of(change)?.iter().any(|spec| spec.is_compose() && is_open(spec)) {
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

fn is_open(spec: &ServiceSpec) -> bool {
    // A port in host mode follows its task to other sites. On the host's network, sites have no effect.
    let is_on_host = rswarm_types::parse::network::names_host(&spec.task.networks);
    let is_everywhere = |port: &PortConfig| !is_on_host && port.address.is_none();
    spec.endpoint.access.is_empty() && spec.endpoint.ports.iter().any(is_everywhere)
}

#[cfg(test)]
mod tests {
    use rswarm_types::spec::PublishMode;

    use super::*;

    #[test]
    fn a_port_in_host_mode_gets_the_question_unless_it_has_an_address() {
        let mut spec = ServiceSpec::default();
        spec.endpoint.ports = vec![PortConfig { target: 80, mode: PublishMode::Host, ..PortConfig::default() }];
        assert!(is_open(&spec));
        spec.endpoint.ports[0].address = Some([127, 0, 0, 1].into());
        assert!(!is_open(&spec));
    }
}
