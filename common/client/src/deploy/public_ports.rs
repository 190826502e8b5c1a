//! The question whether the first ports of a project should open on the servers of other sites too.

use rswarm_api::pb;
use rswarm_stack::Stack;
use rswarm_types::level::UPLOAD_SITES_LEVEL;
use rswarm_types::spec::{PortConfig, ServiceSpec};
use tonic::Status;

use crate::daemon::{Daemon, reference};

/// Maximum number of addresses in the question.
const NAMED_MAX: usize = 3;

/// A question whose answer "no" changes the deploy, and does not end it.
pub struct PublicPorts {
    pub question: String,
    /// The site of the project's home.
    site: String,
}

impl PublicPorts {
    pub(super) async fn find(daemon: &Daemon, stack: &Stack, change: &pb::StackChange) -> Result<Option<Self>, Status> {
        if !stack.services.iter().any(|spec| spec.is_compose() && is_open(spec)) {
            return Ok(None);
        }
        let pb::StackHome { site, far_addresses, .. } =
            daemon.read(reference(&stack.name), |mut c, r| c.get_stack_home(r)).await?;
        // Older clusters can keep the answer only with the facts of a folder.
        if far_addresses.is_empty()
            || change.project.is_none() && daemon.check_levels(&[UPLOAD_SITES_LEVEL]).await.is_err()
        {
            return Ok(None);
        }
        let named = far_addresses[..far_addresses.len().min(NAMED_MAX)].join(", ");
        let question = format!(
            "This project runs at site {site}. Open its ports to the internet at other sites too, such as on {named}?"
        );
        Ok(Some(Self { question, site }))
    }

    /// Limits the ports to the project's own site. The stack's record keeps that for later services.
    pub fn decline(self, change: &mut pb::StackChange) {
        *change.project.as_mut().map_or(&mut change.port_sites, |project| &mut project.port_sites) = vec![self.site];
    }
}

fn is_open(spec: &ServiceSpec) -> bool {
    // A port in host mode follows its task to other sites. On the host's network, sites have no effect.
    let is_on_host = rswarm_types::parse::network::names_host(&spec.task.networks);
    let is_everywhere = |port: &PortConfig| !is_on_host && port.single_address().is_none();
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
