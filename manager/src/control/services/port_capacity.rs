//! Refuses more ports on the routing mesh than its nodes can serve.

use rswarm_store::State;
use rswarm_types::Refusal;
use rswarm_types::service::Service;
use rswarm_types::spec::{PublishMode, ServiceSpec};

/// Checks that every ready node can serve all published ports once `specs` exist. `is_replaced` selects the services
/// that the same request changes or removes.
///
/// A request that adds no ports always passes, so that services stay editable after a small node has joined.
pub(in crate::control) fn check<'a>(
    state: &State,
    specs: impl IntoIterator<Item = &'a ServiceSpec>,
    is_replaced: &dyn Fn(&Service) -> bool,
) -> Result<(), Refusal> {
    let wanted: usize = specs.into_iter().map(mesh_ports).sum();
    if wanted == 0 {
        return Ok(());
    }
    let Some(node) = state.node_with_fewest_ports() else { return Ok(()) };
    let (present, most) = (state.mesh_port_count(), node.description.ports_max);
    // Only a request near the limit needs a look at all services.
    if present + wanted <= most as usize {
        return Ok(());
    }
    let replaced = state.services().filter(|service| !service.removing && is_replaced(service));
    let replaced: usize = replaced.map(|service| mesh_ports(&service.spec)).sum();
    let total = (present + wanted).saturating_sub(replaced);
    if wanted <= replaced || total <= most as usize {
        return Ok(());
    }
    Err(Refusal::Exhausted(format!(
        "the cluster would publish {total} ports, but node {} can serve only {most}, because of its limit of open files\n       \
         publish fewer ports, use --network host, or raise LimitNOFILE for the daemon on that node and restart the host",
        node.display_name(),
    )))
}

fn mesh_ports(spec: &ServiceSpec) -> usize {
    spec.endpoint.ports.iter().filter(|port| port.mode == PublishMode::Ingress).count()
}

#[cfg(test)]
mod tests {
    use rswarm_types::command::Body;
    use rswarm_types::node::{NodeDescription, NodeState};
    use rswarm_types::spec::PortConfig;

    use super::*;
    use crate::harness::{Lab, replicated};

    fn publishing(name: &str, ports: std::ops::Range<u16>) -> ServiceSpec {
        let mut spec = replicated(name, 1);
        spec.endpoint.ports =
            ports.map(|port| PortConfig { target: 80, published: port, ..Default::default() }).collect();
        spec
    }

    #[test]
    fn more_ports_than_the_smallest_node_can_serve_are_refused() {
        let mut lab = Lab::new(2);
        let web = lab.create(50, publishing("web", 8000..8006));
        let limit = |lab: &mut Lab, ports_max: u32| {
            let node = lab.state.nodes().find(|node| node.status.state == NodeState::Ready).expect("one");
            let description = Box::new(NodeDescription { ports_max, ..node.description.clone() });
            lab.run(Body::DescribeNode { node: node.id, description }).expect("accepted");
        };
        let add = |lab: &Lab, ports| check(&lab.state, [&publishing("api", ports)], &|_| false);
        let update = |lab: &Lab, ports| check(&lab.state, [&publishing("web", ports)], &|service| service.id == web);
        assert_eq!(add(&lab, 9000..9100), Ok(()), "no node reports a limit");
        limit(&mut lab, 10);
        assert_eq!((add(&lab, 9000..9004), update(&lab, 8000..8010)), (Ok(()), Ok(())));
        let text = add(&lab, 9000..9005).expect_err("one too many").to_string();
        assert!(text.contains("publish 11 ports") && text.contains("can serve only 10"), "{text}");
        limit(&mut lab, 2);
        assert_eq!(update(&lab, 8000..8006), Ok(()), "it adds no port");
        assert!(update(&lab, 8000..8007).is_err());
    }
}
