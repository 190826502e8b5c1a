//! The lists of clients that admins have set in a stack. Deployers may narrow them, but not widen them.
//!
//! The stack's record keeps each list, so removing a port or a domain and adding it again does not widen it either.

use std::collections::BTreeMap;

use rswarm_types::edge::domain::{self, Domain};
use rswarm_types::edge::guards::{Routes, serving};
use rswarm_types::spec::Clients;
use rswarm_types::spec::port_access::AdminList;

use crate::State;

/// The ports and domains of a stack at one time.
pub(crate) struct Places<'a> {
    state: &'a State,
    /// The list of each port, by its number and by its target; empty = it has none.
    ports: BTreeMap<String, Vec<Clients>>,
    pub domains: Vec<(Domain, Vec<String>)>,
}

impl<'a> Places<'a> {
    pub fn of(state: &'a State, stack: &str) -> Self {
        let (mut ports, mut domains) = (BTreeMap::<_, Vec<Clients>>::new(), Vec::new());
        for spec in state.services_labelled_with_stack(stack).filter(|own| !own.removing).map(|own| &own.spec) {
            domains.extend(domain::with_options(&spec.labels));
            for port in spec.endpoint.ports.iter().filter(|port| port.address.is_none_or(|own| !own.is_loopback())) {
                let list = spec.endpoint.access.list(port.published, &[]);
                let by_target = format!("target port {} of service {}", port.target, spec.name_in_files());
                for place in
                    (port.published > 0).then(|| format!("port {}", port.published)).into_iter().chain([by_target])
                {
                    // Several ports may share a place, which then admits the clients of them all.
                    let known = ports.entry(place).or_insert_with(|| list.clone());
                    if list.is_empty() {
                        known.clear();
                    } else if !known.is_empty() {
                        known.extend(list.iter().filter(|new| !known.contains(new)).collect::<Vec<_>>());
                    }
                }
            }
        }
        Self { state, ports, domains }
    }

    fn routes(&self) -> Routes<'_> {
        static NONE: BTreeMap<String, String> = BTreeMap::new();
        Routes { domains: &self.domains, rules: self.state.cluster().map_or(&NONE, |own| &own.spec.edge.rules) }
    }

    /// Returns the list of each port and domain; empty = it has none.
    pub fn lists(&self) -> BTreeMap<String, Vec<Clients>> {
        let of_domain = |(one, _): &(Domain, _)| {
            // Lists that have no client in common admit nobody.
            let list = self.routes().list(one).map(|list| if list.is_empty() { vec![Clients::None] } else { list });
            (one.to_string(), list.unwrap_or_default())
        };
        self.domains.iter().map(of_domain).chain(self.ports.clone()).collect()
    }

    /// Returns who reaches a port.
    fn clients(&self, place: &str) -> Vec<Clients> {
        let lists = self.ports.get(place).map(|own| [&own[..], self.state.port_allow(), &[Clients::Any]]);
        lists.into_iter().flatten().find(|list| !list.is_empty()).unwrap_or_default().to_vec()
    }

    /// Returns the places at which `after` admits new clients beyond an admin's list, each with that list.
    pub fn widened<'l>(&self, after: &Places<'_>, lists: &'l [AdminList]) -> Vec<(String, &'l [Clients])> {
        let exceeds = |was: Vec<Clients>, is: Vec<Clients>, list: &[Clients]| {
            let admitted = [&was[..], list].concat();
            is.iter().any(|clients| !clients.is_within(&admitted))
        };
        let ports =
            lists.iter().filter(|own| exceeds(self.clients(&own.place), after.clients(&own.place), &own.clients));
        let mut all: BTreeMap<_, _> = ports.map(|own| (own.place.clone(), &own.clients[..])).collect();
        let limited: Vec<(Domain, &[Clients])> =
            lists.iter().filter_map(|own| Some((domain::places(&own.place).pop()?, &own.clients[..]))).collect();
        // A new, longer path can open a part of a domain, and a shorter one can get the requests of a removed path.
        for place in limited.iter().map(|(one, _)| one).chain(after.domains.iter().map(|(one, _)| one)) {
            let Some((_, list)) = serving(&limited, place) else { continue };
            if exceeds(self.routes().clients(place), after.routes().clients(place), list) {
                all.insert(place.to_string(), list);
            }
        }
        all.into_iter().collect()
    }
}

/// Returns the admins' lists after an admin's command has changed the stack's lists from `before` to `after`.
pub(crate) fn follow(
    known: &[AdminList],
    before: &BTreeMap<String, Vec<Clients>>,
    after: &BTreeMap<String, Vec<Clients>>,
) -> Vec<AdminList> {
    let mut all: BTreeMap<&String, &Vec<Clients>> = known.iter().map(|own| (&own.place, &own.clients)).collect();
    all.retain(|place, _| after.contains_key(*place) || !before.contains_key(*place));
    all.extend(after.iter().filter(|(place, list)| before.get(*place) != Some(list)));
    all.retain(|_, list| !list.is_empty() && !list.contains(&Clients::Any));
    all.into_iter().map(|(place, clients)| AdminList { place: place.clone(), clients: clients.clone() }).collect()
}
