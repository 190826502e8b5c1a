//! Reports services whose tasks run, but do not serve their visitors.

use std::collections::{BTreeMap, BTreeSet};

use rswarm_store::State;
use rswarm_types::finding::Code;
use rswarm_types::node::NodeState;
use rswarm_types::service::Service;

use super::{Finding, finding, shorten};

pub(super) fn findings(state: &State, selects: &dyn Fn(&Service) -> bool) -> Vec<Finding> {
    // A service's closed ports. The findings name no nodes, so that an alert stays the same while those change.
    let (mut failing, mut closed) = (BTreeSet::new(), BTreeMap::<_, BTreeSet<u16>>::new());
    for node in state.nodes().filter(|node| node.status.state == NodeState::Ready) {
        for symptom in &node.description.symptoms {
            match symptom.task.map(|id| state.task(id)) {
                None => failing.insert(symptom.service),
                Some(Some(task)) if task.is_live() && task.node == Some(node.id) => {
                    closed.entry(task.service).or_default().insert(symptom.port)
                }
                Some(_) => false,
            };
        }
    }
    let service = |id| {
        state
            .service(id)
            .filter(|own| !own.removing && !own.is_stopped() && own.spec.tasks_at_most() > 0 && selects(own))
    };
    let mut found = Vec::new();
    for service in failing.into_iter().filter_map(service) {
        let name = &service.spec.name;
        let advice = format!("see the requests: rswarm edge logs; find out why: rswarm service logs {name}");
        found.push(finding(Code::RequestsFailing, true, service, "many of its latest requests have failed", advice));
    }
    for (service, ports) in closed.into_iter().filter_map(|(id, ports)| Some((service(id)?, ports))) {
        let ports = shorten(&ports.iter().map(u16::to_string).collect::<Vec<_>>());
        let advice = "correct the target port, or let the program listen on 0.0.0.0 instead of localhost".to_owned();
        found.push(finding(Code::PortClosed, false, service, &format!("nothing listens on its port {ports}"), advice));
    }
    found
}
