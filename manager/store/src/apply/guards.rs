//! Finds the domains that a change has opened, and keeps rollbacks from opening domains and ports.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;

use rswarm_types::ServiceId;
use rswarm_types::edge::domain::{self, Domain};
use rswarm_types::edge::guards::{self, Opened, Routes};
use rswarm_types::edge::typed_guards;
use rswarm_types::level::{SAFE_DEFAULTS_LEVEL, stored::ROLLBACK_LEVEL};
use rswarm_types::service::Service;
use rswarm_types::spec::port_access::ALL_SITES;
use rswarm_types::spec::{Clients, EndpointSpec, PortConfig, PortRule, ServiceSpec};
use rswarm_types::stack::StackRecord;

use super::Draft;
use crate::State;
use crate::admin_lists::{self, Places};

fn domains(service: Option<&Arc<Service>>) -> Vec<Domain> {
    service.filter(|own| !own.removing).map(|own| domain::of_labels(&own.spec.labels)).unwrap_or_default()
}

impl State {
    /// Returns the paths on a service's earlier and present names that admit more clients or have lost their login since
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
        let rules = &cluster.spec.edge.rules;
        if self.level() < SAFE_DEFAULTS_LEVEL {
            return guards::opened(&old, &new, rules);
        }
        Routes { domains: &old, rules }.widened_by(&Routes { domains: &new, rules })
    }
}

impl Draft {
    /// Corrects the services that an automatic rollback has restored, because nobody is there to read a refusal.
    /// `before` is the state before the rollback.
    pub(super) fn keep_guards(&mut self, before: &State) {
        self.keep_port_lists(before);
        self.keep_domain_guards(before, true);
    }

    /// Keeps a requested rollback from admitting more clients than `before` did.
    pub(super) fn keep_closed(&mut self, before: &State) {
        if self.state.level() >= SAFE_DEFAULTS_LEVEL {
            self.keep_port_lists(before);
            self.keep_domain_guards(before, false);
        }
    }

    /// Returns a spec that a rollback restores, with those limits of the `present` one that need new tasks or that are
    /// in Traefik's labels.
    pub(super) fn with_present_limits(&self, spec: Arc<ServiceSpec>, present: &ServiceSpec) -> Arc<ServiceSpec> {
        if self.state.level() < SAFE_DEFAULTS_LEVEL {
            return spec;
        }
        let mut spec = Arc::unwrap_or_clone(spec);
        spec.endpoint.take_narrower_addresses_of(&present.endpoint);
        super::traefik_guards::keep(&self.state, &mut spec.labels, &present.labels);
        Arc::new(spec)
    }

    /// Returns the stacks whose ports or domains a command may have changed.
    fn stacks_with_changed_places(&self, before: &State) -> BTreeSet<String> {
        let stack_if_changed = |id: &ServiceId| {
            let (old, new) = (before.service(*id), self.state.service(*id)?);
            let is_same = old.is_some_and(|old| {
                (old.removing, &old.spec.endpoint, &old.spec.labels)
                    == (new.removing, &new.spec.endpoint, &new.spec.labels)
            });
            new.spec.stack().filter(|_| !is_same).map(str::to_owned)
        };
        self.changed.services.iter().filter_map(stack_if_changed).collect()
    }

    /// Records the lists and logins that an update has given to domains, and forgets those that a command has replaced.
    pub(super) fn note_typed_guards(&mut self, before: &State, is_typed: bool) {
        if self.state.level() < SAFE_DEFAULTS_LEVEL {
            return;
        }
        for name in self.stacks_with_changed_places(before) {
            let Some(stack) = self.state.stack(&name).filter(|own| is_typed || !own.typed_guards.is_empty()) else {
                continue;
            };
            let [old, new] = [before, &self.state].map(|state| Places::of(state, &name).domains);
            let typed_guards = typed_guards::follow(&stack.typed_guards, &old, &new, is_typed);
            self.state.put_stack(StackRecord { typed_guards, ..stack.clone() });
        }
    }

    /// Records the lists that an admin's command has changed.
    pub(super) fn note_admin_lists(&mut self, before: &State) {
        for stack in self.stacks_with_changed_places(before) {
            self.follow_admin_lists(&stack, &Places::of(before, &stack).lists());
        }
    }

    /// Takes all lists for those of admins, because earlier levels do not know who has set them.
    pub(super) fn note_first_admin_lists(&mut self) {
        for stack in self.state.stacks().map(|stack| stack.name.clone()).collect::<Vec<_>>() {
            self.follow_admin_lists(&stack, &BTreeMap::new());
        }
    }

    fn follow_admin_lists(&mut self, name: &str, before: &BTreeMap<String, Vec<Clients>>) {
        let Some(stack) = self.state.stack(name).filter(|_| self.state.level() >= SAFE_DEFAULTS_LEVEL) else { return };
        let admin_lists = admin_lists::follow(&stack.admin_lists, before, &Places::of(&self.state, name).lists());
        self.state.put_stack(StackRecord { admin_lists, ..stack.clone() });
    }

    /// Like [`Self::with_present_limits`], for the numbered ports that `spec` takes back from an `other` service.
    pub(super) fn with_present_addresses(&self, mut spec: Arc<ServiceSpec>, other: &ServiceSpec) -> Arc<ServiceSpec> {
        let own = self.state.service_named(&spec.name).map(|own| &own.spec.endpoint);
        let mut moved = other.endpoint.clone();
        moved.ports.retain(|port| {
            spec.endpoint.publishes(port.published) && own.is_none_or(|own| !own.publishes(port.published))
        });
        if self.state.level() >= SAFE_DEFAULTS_LEVEL && !moved.ports.is_empty() {
            Arc::make_mut(&mut spec).endpoint.take_narrower_addresses_of(&moved);
        }
        spec
    }

    fn keep_domain_guards(&mut self, before: &State, gives_up_taken: bool) {
        let is_restored = |id: &ServiceId| domains(before.service(*id)) != domains(self.state.service(*id));
        let restored: Vec<ServiceId> = self.changed.services.iter().copied().filter(is_restored).collect();
        for id in restored {
            let Some(mut service) = self.service(id).ok().filter(|_| self.state.level() >= ROLLBACK_LEVEL) else {
                continue;
            };
            // Another service may have taken over a domain that the failed update gave up.
            let others = self.state.edge_services().filter(|other| gives_up_taken && other.id != id);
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

    /// Keeps the present lists and sites, if a restored version would open one of its ports further.
    fn keep_port_lists(&mut self, before: &State) {
        let is_safe_level = self.state.level() >= SAFE_DEFAULTS_LEVEL;
        for id in self.changed.services.clone() {
            let Ok(mut service) = self.service(id) else { continue };
            let mut restored = service.spec.endpoint.clone();
            if let Some(present) = before.service(id).map(|present| &present.spec.endpoint) {
                let widens = |number| present.is_widened_by(&restored, number, before.port_allow());
                // Sites also limit private names, which need no port.
                let widens_sites = is_safe_level && restored.ports.is_empty() && widens(0);
                if present.access != restored.access
                    && (widens_sites || restored.ports.iter().any(|port| widens(port.published)))
                {
                    restored.take_access_of(present);
                }
            }
            if is_safe_level && before.service(id).is_none_or(|present| present.spec != service.spec) {
                keep_lists_of_moved_ports(before, &service.spec, &mut restored);
            }
            if restored != service.spec.endpoint {
                Arc::make_mut(&mut service.spec).endpoint = restored;
                self.put_service(service);
            }
        }
    }
}

/// Narrows the lists and sites of the ports that come back from another service, from another number, or from removal.
fn keep_lists_of_moved_ports(before: &State, spec: &ServiceSpec, restored: &mut EndpointSpec) {
    let members = before.services_labelled_with_stack(spec.stack().unwrap_or_default()).filter(|own| !own.removing);
    let left = before.stack_of(spec).into_iter().flat_map(|stack| stack.left_ports.iter().rev());
    let present = before.service_named(&spec.name).into_iter().chain(members);
    let present = present.map(|own| (&own.spec.name, &own.spec.endpoint));
    let holders: Vec<_> = present.chain(left.map(|left| (&left.service, &left.endpoint))).collect();
    for port in restored.ports.clone().into_iter().filter(|port| port.published > 0) {
        let find = |is_it: &dyn Fn(&String, &PortConfig) -> bool| {
            holders
                .iter()
                .find_map(|(name, own)| Some((*own, own.ports.iter().find(|old| is_it(name, old))?.published)))
        };
        let renumbered = |name: &String, old: &PortConfig| {
            *name == spec.name && old.target == port.target && !restored.publishes(old.published)
        };
        let found = find(&|name, old| *name == spec.name && old.published == port.published);
        let found = found.or_else(|| find(&|_, old| old.published == port.published)).or_else(|| find(&renumbered));
        let Some((holder, number)) = found else { continue };
        let [was, is] = [(holder, number), (&*restored, port.published)]
            .map(|(own, number)| own.access.list(number, before.port_allow()));
        if !was.is_empty() && (is.is_empty() || is.iter().any(|clients| !clients.is_within(&was))) {
            let rules: Vec<_> = was.into_iter().map(|clients| PortRule { port: port.published, clients }).collect();
            restored.access.overrule(&rules, &[port]);
        }
        if restored.access.sites.is_empty() && !holder.access.opens_at(ALL_SITES) {
            restored.access.sites.clone_from(&holder.access.sites);
        }
    }
}
