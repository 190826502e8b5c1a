//! The question whether the first ports of a project should open on the servers of other sites too.

use rswarm_api::pb;
use rswarm_stack::Stack;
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
    /// The services whose ports would open.
    services: Vec<String>,
}

impl PublicPorts {
    pub(super) async fn find(daemon: &Daemon, stack: &Stack) -> Result<Option<Self>, Status> {
        let open = stack.services.iter().filter(|spec| spec.is_compose() && is_open(spec));
        let services: Vec<String> = open.map(|spec| spec.name.clone()).collect();
        if services.is_empty() {
            return Ok(None);
        }
        let pb::StackHome { site, far_addresses, .. } =
            daemon.read(reference(&stack.name), |mut c, r| c.get_stack_home(r)).await?;
        let named = far_addresses[..far_addresses.len().min(NAMED_MAX)].join(", ");
        let question = format!(
            "This project runs at site {site}. Open its ports to the internet at other sites too, such as on {named}?"
        );
        Ok((!far_addresses.is_empty()).then_some(Self { question, site, services }))
    }

    /// Limits the ports to the project's own site. The stack keeps the answer of a deploy from a folder. Otherwise, its
    /// services keep it.
    pub fn decline(self, change: &mut pb::StackChange) {
        if let Some(project) = &mut change.project {
            project.port_sites = vec![self.site];
            return;
        }
        let specs = change.services.iter_mut().filter_map(|service| service.spec.as_mut());
        for spec in specs.filter(|spec| self.services.contains(&spec.name)) {
            spec.endpoint.get_or_insert_default().access.get_or_insert_default().sites = vec![self.site.clone()];
        }
    }
}

fn is_open(spec: &ServiceSpec) -> bool {
    // A port in host mode follows its task to other sites. On the host's network, sites have no effect.
    let is_on_host = rswarm_types::parse::network::names_host(&spec.task.networks);
    let is_everywhere = |port: &PortConfig| !is_on_host && port.address.is_none();
    spec.endpoint.access.is_empty() && spec.endpoint.ports.iter().any(is_everywhere)
}

#[cfg(test)]
mod tests {
    use rswarm_api::Wire as _;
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

    #[test]
    fn the_services_of_an_upload_keep_the_answer() {
        let services = ["web", "db"].map(|name| ServiceSpec { name: name.into(), ..ServiceSpec::default() }).into();
        let stack = Stack { services, ..Stack::default() };
        let mut change = crate::deploy::request(&stack, &Default::default(), |_| Ok(String::new())).unwrap();
        PublicPorts { question: String::new(), site: "attic".into(), services: vec!["web".into()] }
            .decline(&mut change);
        let sites =
            |own: pb::StackService| ServiceSpec::from_pb(own.spec.unwrap()).unwrap().endpoint.access.sites.concat();
        assert_eq!(Vec::from_iter(change.services.into_iter().map(sites)), ["attic", ""]);
    }
}
