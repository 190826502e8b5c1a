//! A port opens further, opens to the internet, or has a list of clients without effect.

use rswarm_types::edge::{domain, guards};
use rswarm_types::node::NodeState;
use std::sync::Arc;

use rswarm_store::State;
use rswarm_types::service::Service;

use super::Problem;
use crate::Change;
use crate::diagnose::shorten;

pub(super) fn in_change(change: &Change, service: &Service) -> Vec<Problem> {
    compare_ports(&change.before, &change.after, service).into_iter().map(Problem::new).collect()
}

/// Returns a warning for each port that a change has opened further, or has opened to the internet without a list.
fn compare_ports(before: &State, after: &State, service: &Service) -> Vec<String> {
    let (name, endpoint) = (&service.spec.name, &service.spec.endpoint);
    let old = before.service(service.id);
    let mut all = Vec::from_iter(names_beyond_sites(before, after, service));
    let reaches_all_nodes = old.is_some_and(|old| old.spec.port_home().is_some()) && service.spec.port_home().is_none();
    if old.is_some_and(|old| old.spec.endpoint == *endpoint) && !reaches_all_nodes {
        return all;
    }
    let was = old.map(|old| before.port_reach(old)).unwrap_or_default();
    for now in after.port_reach(service) {
        let is_widened =
            |number| old.is_some_and(|old| old.spec.endpoint.is_widened_by(endpoint, number, after.port_allow()));
        let narrower =
            was.iter().find(|was| was.ports.iter().any(|port| now.ports.contains(port) && is_widened(port.published)));
        let is_new = now.ports.iter().any(|port| was.iter().all(|was| !was.ports.contains(port)))
            || reaches_all_nodes && was.iter().all(|was| was.public != now.public);
        if let Some(was) = narrower {
            all.push(format!("service {name}: {now}; before, it was {}", was.audience()));
        } else if is_new && now.is_public_without_list() && !service.spec.is_one_off() {
            all.push(format!("service {name}: {now}\n         to limit that: {}", now.remedy(service)));
        } else if !now.unknown_sites.is_empty() || is_new && now.is_public_without_list() {
            all.push(format!("service {name}: {now}"));
        }
    }
    let is_narrowed = |old: &Arc<Service>| {
        old.ports.iter().any(|port| endpoint.is_widened_by(&old.spec.endpoint, port.published, after.port_allow()))
    };
    if old.is_some_and(is_narrowed) {
        let away: Vec<String> =
            after.nodes().filter(|node| node.status.state == NodeState::Down).map(|node| node.display_name()).collect();
        all.extend((!away.is_empty()).then(|| {
            let away = shorten(&away);
            format!("service {name}: nodes that are down admit the former clients until they reach a manager: {away}")
        }));
    }
    let has_new_list =
        old.is_none_or(|old| old.spec.endpoint.access.allow.is_empty()) && !endpoint.access.allow.is_empty();
    let is_open = |one: &domain::Domain| one.own.allow.is_empty() && one.rules.is_empty();
    if has_new_list && domain::of_labels(&service.spec.labels).iter().any(is_open) {
        all.push(format!(
            "service {name}: its list of clients does not cover its domains; they have the option allow="
        ));
    } else if has_new_list && endpoint.ports.is_empty() {
        all.push(format!("service {name} publishes no port, so its list of clients has no effect yet"));
    }
    all
}

/// Warns if a change leaves public names on a public address outside the sites of their service.
fn names_beyond_sites(before: &State, after: &State, service: &Service) -> Option<String> {
    let known = before.service(service.id).map(|old| guards::names_beyond_sites(&old.spec)).unwrap_or_default();
    let mut new = guards::names_beyond_sites(&service.spec);
    new.retain(|one| !known.contains(one));
    if new.is_empty() {
        return None;
    }
    let (edge, access) = (&after.cluster()?.spec.edge, &service.spec.endpoint.access);
    let mut far = after.nodes().filter(|node| edge.selects(node) && !access.opens_at(&node.site));
    let address = far.find_map(|node| node.public_addresses().next())?;
    let (name, new) = (&service.spec.name, shorten(&new));
    Some(format!(
        "service {name}: its sites do not cover public names, so everyone reaches {new} on {address}\n         \
         to limit that, give the domain the option allow="
    ))
}

#[cfg(test)]
mod tests {

    use crate::harness::{Lab, replicated};
    use crate::problems::tests::*;

    #[test]
    fn a_port_that_loses_its_list_of_clients_gets_a_warning() {
        let (mut lab, mut spec) = (Lab::new(1), replicated("web", 1));
        spec.endpoint.ports = rswarm_types::parse::parse_publish("8080:80").unwrap();
        spec.endpoint.access.allow = rswarm_types::spec::port_access::parse_port_allow("10.0.0.0/8").unwrap();
        let web = lab.create(50, spec);
        lab.settle();
        let said = warnings(&lab, update(&lab, web, |spec| spec.endpoint.access.allow.clear()));
        assert!(said.contains("before, it was") && said.contains("10.0.0.0/8"), "{said}");
    }
}
