//! Keeps the lists and sites of published ports through deploys.

use std::sync::Arc;

use rswarm_store::State;
use rswarm_types::access::fields::joined;
use rswarm_types::command::StackChange;
use rswarm_types::edge::domain;
use rswarm_types::spec::port_access::LeftAccess;
use rswarm_types::spec::{Clients, EndpointSpec, NetworkDriver, PortAccess, PortConfig, ServiceSpec};
use rswarm_types::validate::Violation;

/// Gives each service of a deploy its present lists and sites, unless its file has some. A file that says nothing must
/// not open a port that a user has closed, even if the sites have lost all their nodes.
pub fn inherit(state: &State, change: &mut StackChange) {
    let chosen = change.chosen_sites();
    let of_stack = chosen.or(state.stack(&change.name).map(|stack| &stack.port_sites)).cloned().unwrap_or_default();
    let drivers: Vec<_> = change.services.iter().map(|new| unfiltered_network(state, change, &new.spec)).collect();
    let drops = dropped_ports(change);
    for (new, driver) in change.services.iter_mut().zip(drivers) {
        let (mut access, former) =
            (new.spec.endpoint.access.clone(), former_access(state, &change.name, &new.spec, &drops));
        if access.allow.is_empty() {
            access.allow = former.allow;
        }
        if access.sites.is_empty() {
            access.sites = former.sites;
        }
        let is_reachable = !new.spec.endpoint.ports.is_empty()
            || domain::labels(&new.spec.labels).next().is_some()
            || rswarm_types::edge::enables_traefik(&new.spec);
        if access.sites.is_empty() && is_reachable && driver.is_none() {
            access.sites.clone_from(&of_stack);
        }
        if new.spec.is_one_off() {
            access.keep_only(&new.spec.endpoint.ports);
        }
        if access != new.spec.endpoint.access {
            Arc::make_mut(&mut new.spec).endpoint.access = access;
        }
    }
}

/// Gives a single new service of a stack the lists and sites that its ports have had.
pub fn inherit_alone(state: &State, spec: &mut ServiceSpec) {
    if let Some(stack) = spec.stack().filter(|_| spec.endpoint.access.is_empty()) {
        spec.endpoint.access = former_access(state, stack, spec, &|_, _| false);
    }
}

/// Returns a function that tells whether a deploy takes a port from a service.
fn dropped_ports(change: &StackChange) -> impl Fn(&str, u16) -> bool + use<> {
    let next: Vec<Arc<ServiceSpec>> = change.services.iter().map(|new| Arc::clone(&new.spec)).collect();
    let prunes = change.prune;
    move |service, number| match next.iter().find(|own| own.name == service) {
        Some(own) => !own.endpoint.publishes(number),
        None => prunes,
    }
}

/// Returns the lists and sites that a service's ports and domains have had so far, in this service or in another one of
/// the stack. If that is unsure, a port stays closed. `drops` tells whether the deploy takes a port from a service.
fn former_access(state: &State, stack: &str, spec: &ServiceSpec, drops: &dyn Fn(&str, u16) -> bool) -> PortAccess {
    let name = spec.one_off.as_ref().map_or(&spec.name, |job| &job.service);
    let old = state.service_named(name).map(|old| &old.spec.endpoint);
    // Returns this service's ports with the lists of other ports that have the same targets.
    let renumbered = |other: &EndpointSpec| {
        let mut own = EndpointSpec { access: other.access.clone(), ..spec.endpoint.clone() };
        own.renumber_lists(&other.ports);
        own
    };
    // The user may have removed the list of a port that the service has already.
    let mut arriving =
        old.map_or_else(|| EndpointSpec { access: PortAccess::default(), ..spec.endpoint.clone() }, renumbered);
    arriving.ports.retain(|port| old.is_none_or(|old| !old.publishes(port.published)));
    let others = state.services_labelled_with_stack(stack).filter(|other| !other.removing && other.spec.name != *name);
    let others = others.filter(|other| !other.spec.endpoint.access.is_empty()).map(|other| LeftAccess::of(&other.spec));
    let left = state.stack(stack).into_iter().flat_map(|record| record.left_ports.iter().rev().cloned());
    let known = state.service_named(name).map(|old| LeftAccess::of(&old.spec).domains).unwrap_or_default();
    let domains: Vec<String> = LeftAccess::of(spec).domains.into_iter().filter(|own| !known.contains(own)).collect();
    for (mut other, is_left) in others.map(|other| (other, false)).chain(left.map(|other| (other, true))) {
        arriving.take_over_ports_of(&other.endpoint);
        // A port that is gone may have come back with another number.
        let is_gone =
            |port: &PortConfig| if is_left { other.service == *name } else { drops(&other.service, port.published) };
        other.endpoint.ports = other.endpoint.ports.iter().copied().filter(is_gone).collect();
        let mut same = renumbered(&other.endpoint);
        same.ports.retain(|port| other.endpoint.ports.iter().any(|was| was.target == port.target));
        arriving.take_over_ports_of(&same);
        if arriving.access.sites.is_empty() && other.domains.iter().any(|own| domains.contains(own)) {
            arriving.access.sites = other.endpoint.access.sites;
        }
    }
    if !spec.endpoint.ports.is_empty() {
        arriving.access.keep_only(&spec.endpoint.ports);
    }
    arriving.access
}

/// Like [`State::unfiltered_network`], also for the networks that a deploy creates.
pub fn unfiltered_network(state: &State, change: &StackChange, spec: &ServiceSpec) -> Option<NetworkDriver> {
    let joined = change.networks.iter().filter(|new| spec.task.networks.iter().any(|own| own.target == new.spec.name));
    joined.map(|new| new.spec.driver).find(|driver| driver.bypasses_port_lists()).or(state.unfiltered_network(spec))
}

/// Refuses lists and sites for a service on a network with this driver, because they would protect nothing.
pub fn violation(spec: &ServiceSpec, driver: Option<NetworkDriver>) -> Option<Violation> {
    let driver = driver.filter(|_| !spec.endpoint.access.is_empty())?;
    let message = format!(
        "clients reach service {} directly on its {driver} network, so lists and sites have no effect; use a \
         firewall. To remove them: rswarm service update --port-allow-rm all --port-site '' {0}",
        spec.name
    );
    Some(Violation { field: "port-allow".into(), message })
}

/// Returns a warning for each service that has a list of clients which its file lacks, unless the list admits everyone.
pub fn kept(state: &State, change: &StackChange) -> Vec<String> {
    let drops = dropped_ports(change);
    let warning = |new: &ServiceSpec| {
        let old = &state.service_named(&new.name)?.spec.endpoint;
        let (name, allow) = (&new.name, former_access(state, &change.name, new, &drops).allow);
        match (old.access.allow.iter().all(|rule| rule.clients == Clients::Any), allow.is_empty()) {
            (true, _) => None,
            (false, true) => Some(format!("service {name} loses its list of clients, which was for other ports")),
            (false, false) => Some(format!(
                "service {name} keeps its list of clients, which its file lacks: {}\n         \
                 write it into the file as x-rswarm.port_allow, or remove it: rswarm service update --port-allow-rm all {name}",
                joined(&allow)
            )),
        }
    };
    let silent = change.services.iter().filter(|new| new.spec.endpoint.access.allow.is_empty());
    silent.filter_map(|new| warning(&new.spec)).collect()
}

#[cfg(test)]
mod tests {
    use rswarm_types::ServiceId;
    use rswarm_types::command::{Body, StackService};
    use rswarm_types::parse::parse_publish;
    use rswarm_types::spec::STACK_LABEL;
    use rswarm_types::stack::{ProjectFacts, StackEdit, StackVerb};

    use super::*;
    use crate::harness::{Lab, MANAGER, replicated};

    #[test]
    fn a_deploy_keeps_the_ports_of_a_lost_site_closed() {
        let (mut lab, mut spec) = (Lab::new(1), replicated("shop_web", 1));
        spec.labels.insert(STACK_LABEL.into(), "shop".into());
        spec.endpoint.ports = parse_publish("8080:80").unwrap();
        let services = vec![StackService { id: ServiceId(50), spec: Arc::new(spec), auth: Default::default() }];
        let project = Some(ProjectFacts { port_sites: vec!["attic".into()], ..ProjectFacts::default() });
        let mut next = StackChange { name: "shop".into(), services, ..StackChange::default() };
        let mut first = StackChange { project, ..next.clone() };
        inherit(&lab.state, &mut first);
        lab.run(Body::DeployStack(Box::new(first))).unwrap();
        let edit =
            StackEdit { stack: "shop".into(), verb: StackVerb::SetHome, node: Some(MANAGER), ..StackEdit::default() };
        lab.run(Body::EditStack(edit)).unwrap();

        inherit(&lab.state, &mut next);
        assert_eq!(next.services[0].spec.endpoint.access.sites, ["attic"]);
    }

    #[test]
    fn a_later_service_gets_the_sites_that_an_upload_has_chosen() {
        let mut lab = Lab::new(1);
        let upload = |name: &str, port: &str| {
            let mut spec = replicated(name, 1);
            spec.labels.insert(STACK_LABEL.into(), "shop".into());
            spec.endpoint.ports = parse_publish(port).unwrap();
            let services = vec![StackService { id: ServiceId(50), spec: Arc::new(spec), auth: Default::default() }];
            StackChange { name: "shop".into(), services, ..StackChange::default() }
        };
        let first = StackChange { port_sites: vec!["attic".into()], ..upload("shop_web", "8080:80") };
        lab.run(Body::DeployStack(Box::new(first))).unwrap();
        let mut next = upload("shop_db", "5432:5432");
        inherit(&lab.state, &mut next);
        assert_eq!(next.services[0].spec.endpoint.access.sites, ["attic"]);
    }
}
