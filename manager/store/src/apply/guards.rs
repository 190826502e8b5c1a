//! Finds the domains that a change has opened, and keeps an automatic rollback from opening domains and ports.

use std::collections::BTreeSet;
use std::sync::Arc;

use rswarm_types::ServiceId;
use rswarm_types::edge::domain::{self, Domain};
use rswarm_types::edge::guards::{self, Opened};
use rswarm_types::level::ROLLBACK_LEVEL;
use rswarm_types::service::Service;
use rswarm_types::spec::PortConfig;

use super::Draft;
use crate::State;

fn domains(service: Option<&Arc<Service>>) -> Vec<Domain> {
    service.filter(|own| !own.removing).map(|own| domain::of_labels(&own.spec.labels)).unwrap_or_default()
}

impl State {
    /// Returns the paths on a service's earlier and present names that have lost their last login or allow list since
    /// `before`, whichever service has them now.
    #[must_use]
    pub fn opened_since(&self, before: &Self, id: ServiceId) -> Vec<Opened> {
        let [was, is] = [before, self].map(|state| domains(state.service(id)));
        let Some(cluster) = self.cluster().filter(|_| was != is) else { return Vec::new() };
        let names: BTreeSet<&str> = was.iter().chain(&is).map(|one| one.name.as_str()).collect();
        let is_near =
            |one: &Domain| names.iter().any(|own| domain::covers(own, &one.name) || domain::covers(&one.name, own));
        let [old, new] = [before, self].map(|state| {
            let all = state.edge_services().filter(|service| !service.removing);
            all.flat_map(|service| domain::with_options(&service.spec.labels))
                .filter(|(one, _)| is_near(one))
                .collect::<Vec<_>>()
        });
        guards::opened(&old, &new, &cluster.spec.edge.rules)
    }
}

impl Draft {
    /// Corrects the domains that an automatic rollback has restored, because nobody is there to read a warning.
    /// `before` is the state before the rollback.
    pub(super) fn keep_guards(&mut self, before: &State) {
        self.keep_port_lists(before);
        let is_restored = |id: &ServiceId| domains(before.service(*id)) != domains(self.state.service(*id));
        let restored: Vec<ServiceId> = self.changed.services.iter().copied().filter(is_restored).collect();
        for id in restored {
            let Some(mut service) = self.service(id).ok().filter(|_| self.state.level() >= ROLLBACK_LEVEL) else {
                continue;
            };
            // Another service may have taken over a domain that the failed update gave up.
            let others = self.state.edge_services().filter(|other| other.id != id);
            let taken: Vec<Domain> = others.flat_map(|other| domains(Some(other))).collect();
            let (had, has) =
                (domains(before.service(id)), |all: &[Domain], place: &Domain| all.iter().any(|one| one.meets(place)));
            domain::remove(&mut Arc::make_mut(&mut service.spec).labels, |one| has(&taken, one) && !has(&had, one));
            self.put_service(service.clone());
            let (own, labels) = (domains(self.state.service(id)), &mut Arc::make_mut(&mut service.spec).labels);
            for opened in self.state.opened_since(before, id).iter().filter(|opened| own.contains(&opened.by)) {
                domain::remove(labels, |one| one.meets(&opened.place));
                domain::add(labels, &opened.remedy);
            }
            self.put_service(service);
        }
    }

    /// Keeps the lists and sites of a failed update, if the restored version would open one of its ports further.
    fn keep_port_lists(&mut self, before: &State) {
        for id in self.changed.services.clone() {
            let (Some(failed), Ok(mut service)) = (before.service(id), self.service(id)) else { continue };
            let (failed, restored) = (&failed.spec.endpoint, &service.spec.endpoint);
            let widens = |port: &PortConfig| failed.is_widened_by(restored, port.published, before.port_allow());
            if failed.access != restored.access && restored.ports.iter().any(widens) {
                Arc::make_mut(&mut service.spec).endpoint.take_access_of(failed);
                self.put_service(service);
            }
        }
    }
}
