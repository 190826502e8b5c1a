//! Checks that nodes can enforce `allow_from` and `egress`, and applies a stack's limit for `egress`.

use std::collections::BTreeSet;

use rswarm_types::access::allowance::Allowed;
use rswarm_types::access::fields::joined;
use rswarm_types::spec::ServiceSpec;
use rswarm_types::spec::firewall::{Destination, within_both};
use rswarm_types::{Refusal, ServiceId};

use crate::State;

impl State {
    /// Returns all that the tasks of a service may reach outside their networks; empty = everything.
    pub fn egress_of(&self, spec: &ServiceSpec) -> Vec<Destination> {
        within_both(&spec.egress, &self.egress_limit(spec))
    }

    fn egress_limit(&self, spec: &ServiceSpec) -> Vec<Destination> {
        let of = |allowed: &Allowed| if let Allowed::Egress(destination) = allowed { Some(*destination) } else { None };
        self.allowed_for(spec.stack().unwrap_or_default()).filter_map(of).collect()
    }

    /// Refuses the lists of changed services that would not work as they are written.
    pub(crate) fn check_firewalls(&self, before: &Self, changed: &BTreeSet<ServiceId>) -> Result<(), Refusal> {
        for service in changed.iter().filter_map(|id| self.service(*id)).filter(|own| !own.removing) {
            let (spec, old) = (&*service.spec, before.service(service.id));
            let leader = self.leader_of(spec).filter(|_| spec.task.container.host.joins_network);
            let limit = self.egress_limit(spec);
            // A service from before its stack's limit keeps running, and can be scaled.
            let is_limited = !limit.is_empty() && old.is_none_or(|old| !crate::makes_same_tasks(&old.spec, spec));
            let has_own_network = !spec.task.container.host.joins_network && spec.joined_container().is_none();
            for own in [spec].into_iter().chain(leader.map(|own| &*own.spec)) {
                if own.has_firewall() {
                    self.check_enforceable(own, "allow_from or egress")?;
                } else if is_limited && (has_own_network || own.name != spec.name) {
                    self.check_enforceable(own, "its stack's limit for egress")?;
                }
            }
            let is_new = |own: &&Destination| old.is_none_or(|old| !old.spec.egress.contains(own));
            if let Some(beyond) = spec.egress.iter().filter(is_new).find(|own| !own.is_within(&limit)) {
                return Err(Refusal::Denied(format!(
                    "service {}: egress {beyond} exceeds its stack's limit, which is {}\n       \
                     an admin can allow it: rswarm stack allow {} {}",
                    spec.name,
                    joined(&limit),
                    Allowed::Egress(*beyond),
                    spec.stack().unwrap_or_default(),
                )));
            }
        }
        Ok(())
    }

    fn check_enforceable(&self, spec: &ServiceSpec, rules: &str) -> Result<(), Refusal> {
        let sidecars = self.sidecars_of(spec).into_iter().map(|own| &*own.spec);
        let mut users = [spec].into_iter().chain(sidecars.filter(|own| own.task.container.host.joins_network));
        let why = if spec.task.container.host.joins_network || spec.joined_container().is_some() {
            "it uses the network of another container; give the lists to that one".to_owned()
        } else if let Some(driver) = self.unfiltered_network(spec) {
            format!("its packets on a {driver} network pass no rules; use an overlay network")
        } else if let Some(admin) = users.find(|own| own.administers_network()) {
            format!("{} could get around them; remove its NET_ADMIN and privileged", admin.name)
        } else {
            return Ok(());
        };
        Err(Refusal::invalid(format!("service {}", spec.name), format!("cannot have {rules}, because {why}")))
    }
}
