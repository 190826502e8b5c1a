//! Completes the review of specs with the objects that they name, and finds stacks that only admins may change.

use std::sync::Arc;

use rswarm_types::access::allowance::Allowed;
use rswarm_types::access::confine::{Excess, Reference, Review, has_prefix};
use rswarm_types::edge::domain::covers;
use rswarm_types::payload::PayloadKind;
use rswarm_types::service::{Service, UpdateState};
use rswarm_types::spec::{FailureAction, NetworkDriver, ServiceSpec, TaskSpec};
use rswarm_types::{NetworkId, PayloadId};

use super::generated::without_own;
use super::owners::{services_of, stack_of_network, stack_of_payload, stack_of_service, stacks};
use crate::apply::last_good;
use crate::state::State;

/// Returns why only admins can change or enter a stack; empty = its deployers can.
///
/// If one container has more than the stack is allowed, a new image, a config, a shared volume or `exec` would give
/// that to the deployers.
pub fn locked(state: &State, stack: &str) -> Vec<String> {
    locks(state, stack).lines
}

/// Returns the allowances that would end a stack's lock. Empty = it has none, or they would not be enough.
pub fn missing_allowances(state: &State, stack: &str) -> Vec<Allowed> {
    let Findings { lines, wanted, .. } = locks(state, stack);
    let is_first = |(at, one): &(usize, &Allowed)| wanted.len() == lines.len() && !wanted[..*at].contains(one);
    wanted.iter().enumerate().filter(is_first).map(|(_, one)| one.clone()).collect()
}

fn locks<'a>(state: &'a State, stack: &'a str) -> Findings<'a> {
    let mut findings = Findings::new(state, stack);
    for other in stacks(state) {
        if overlaps(stack, other) {
            findings.refuse(&format!("stack {other}"), "both stacks could own the same names", "rename one of them");
        }
    }
    for service in services_of(state, stack) {
        let (name, mut seen) = (&service.spec.name, Vec::<&TaskSpec>::new());
        if !service.removing {
            findings.review(&format!("service {name}"), |review| review.service(&without_own(state, &service.spec)));
            seen.push(&service.spec.task);
            if let Some(spec) = pending_revision(service) {
                let object = format!("the revision of service {name} that a failure of its update restores");
                findings.review(&object, |review| review.service(&without_own(state, &spec)));
            }
        }
        for task in state.tasks_of_service(service.id).filter(|task| !task.status.state.is_terminal()) {
            let spec = &task.spec.task;
            if !seen.iter().any(|known| std::ptr::eq(*known, spec) || *known == spec) {
                findings.review(&format!("an old task of service {name}"), |review| {
                    review.task(&without_own(state, &task.spec).task)
                });
                seen.push(spec);
            }
        }
    }
    // The leader's own rollback has no author, and a deployer can make a deploy fail.
    if let Some(target) = state.pending_rollback(stack) {
        for spec in target.specs().filter(|spec| has_prefix(&spec.name, stack)) {
            let object = format!("service {} of deploy {}, which a failed deploy restores", spec.name, target.number);
            findings.review(&object, |review| review.service(&without_own(state, spec)));
        }
    }
    findings
}

/// Returns whether two different stacks could own the same names. DNS and Traefik ignore the case of names.
pub fn overlaps(one: &str, other: &str) -> bool {
    let (a, b) = (one.to_ascii_lowercase(), other.to_ascii_lowercase());
    one != other && (a == b || has_prefix(&a, &b) || has_prefix(&b, &a))
}

/// Returns whether a failed update rolls back by itself.
pub(super) fn rolls_back(spec: &ServiceSpec) -> bool {
    spec.update.is_some_and(|update| update.failure_action == FailureAction::Rollback)
}

/// Returns the spec to which the leader would return if a service's open update failed now. A deployer can cause that
/// with `exec`, also after the last old task has stopped.
fn pending_revision(service: &Service) -> Option<Arc<ServiceSpec>> {
    let is_open = matches!(service.update.as_ref()?.state, UpdateState::Updating | UpdateState::Paused);
    if is_open && (rolls_back(&service.spec) || service.is_auto_updated() || service.canary().is_some()) {
        last_good(service)
    } else {
        None
    }
}

/// Returns whether the deployers of a stack may give a network these settings.
#[must_use]
pub fn allows_network(state: &State, stack: &str, spec: &rswarm_types::spec::NetworkSpec) -> bool {
    let mut findings = Findings::new(state, stack);
    findings.review(&spec.name, |review| review.network(spec));
    findings.lines.is_empty()
}

/// The reasons to refuse something of one stack.
pub(super) struct Findings<'a> {
    pub state: &'a State,
    pub stack: &'a str,
    /// One line for each setting, with its object and the fix.
    pub lines: Vec<String>,
    /// The allowance for each line that has one.
    wanted: Vec<Allowed>,
}

impl<'a> Findings<'a> {
    pub fn new(state: &'a State, stack: &'a str) -> Self {
        Self { state, stack, lines: Vec::new(), wanted: Vec::new() }
    }

    pub fn refuse(&mut self, object: &str, problem: &str, advice: &str) {
        self.lines.push(format!("{object}: {problem}; {advice}"));
    }

    /// Reviews an object with `look`, and then everything that the object names.
    pub fn review(&mut self, object: &str, look: impl FnOnce(&mut Review<'_>)) {
        let allowed = allowed(self.state, self.stack);
        let mut review = Review::new(self.stack, &allowed);
        review.port_allow = self.state.port_allow();
        look(&mut review);
        self.complete(object, review);
    }

    fn complete(&mut self, object: &str, mut review: Review<'_>) {
        for reference in std::mem::take(&mut review.references) {
            match reference {
                Reference::Network { target, names } => network(self.state, &mut review, &target, &names),
                Reference::Payload { kind, id, name } => payload(self.state, &mut review, kind, id, &name),
                Reference::Host(name) => refuse_dashboard(self.state, &mut review, &name),
                Reference::Login(host) => login(self.state, &mut review, &host),
                // Only a new use is checked, so that an admin can mount a stack's volume without locking the stack.
                Reference::Volume(_) => {}
            }
        }
        for Excess { field, advice, wanted } in review.excesses {
            self.wanted.extend(wanted);
            self.refuse(object, &field, &advice);
        }
    }
}

pub(super) fn allowed(state: &State, stack: &str) -> Vec<Allowed> {
    state.allowed_for(stack).cloned().collect()
}

pub(super) fn payload_allowance(kind: PayloadKind, name: &str) -> Allowed {
    match kind {
        PayloadKind::Secret => Allowed::Secret(name.to_owned()),
        PayloadKind::Config => Allowed::Config(name.to_owned()),
    }
}

fn network(state: &State, review: &mut Review<'_>, target: &str, names: &[String]) {
    const ADVICE: &str = "use an overlay network";
    // `apply` replaces all names with ids, except that of the nodes' default bridge.
    let Ok(id) = target.parse::<NetworkId>() else { return review.refuse(format!("network {target:?}"), ADVICE) };
    // An earlier spec may name a removed network. No task can start with it.
    let Some(network) = state.network(id) else { return };
    let name = &network.spec.name;
    match network.spec.driver {
        NetworkDriver::Null => {}
        NetworkDriver::Host if state.level() >= rswarm_types::level::stored::COMPOSE_LEVEL => {
            review.need(format!("network {name:?}"), &Allowed::SecurityOption("network=host".into()));
        }
        NetworkDriver::Host | NetworkDriver::Bridge | NetworkDriver::Macvlan => {
            review.refuse(format!("network {name:?}"), ADVICE);
        }
        NetworkDriver::Overlay if stack_of_network(network) == Some(review.stack) => {}
        NetworkDriver::Overlay => {
            review.need(format!("network {name:?}"), &Allowed::Network(name.clone()));
            // Other containers on the network would send their connections for these names here.
            names.iter().for_each(|own| review.need_prefix(&format!("on network {name}, the alias or hostname"), own));
        }
    }
}

fn payload(state: &State, review: &mut Review<'_>, kind: PayloadKind, id: PayloadId, name: &str) {
    let named = || state.indexes.payload_names.get(&(kind, name.to_owned())).and_then(|id| state.payload(*id));
    let found = if id == PayloadId::default() { named() } else { state.payload(id) };
    let is_own = match found {
        Some(payload) => stack_of_payload(payload) == Some(review.stack),
        None => has_prefix(name, review.stack),
    };
    if !is_own {
        review.need(format!("{kind} {name:?}"), &payload_allowance(kind, name));
    }
}

/// Refuses the dashboard's name, and wildcards for it: their certificate and route would receive admins' cookies.
fn refuse_dashboard(state: &State, review: &mut Review<'_>, name: &str) {
    let dashboard = state.cluster().map_or("", |cluster| cluster.spec.ui.domain.as_str());
    if !dashboard.is_empty() && covers(name, dashboard) {
        review.refuse(format!("domain {name:?}, which includes the dashboard's"), "use another name");
    }
}

/// Checks the host of `forward_auth`. The edge sends requests there from the node, and shows the answers to the client.
fn login(state: &State, review: &mut Review<'_>, host: &str) {
    let named = |name: &str| state.indexes.service_names.get(name).and_then(|id| state.service(*id));
    let (field, lower) = (format!("forward_auth to {host:?}"), host.to_ascii_lowercase());
    refuse_dashboard(state, review, &lower);
    match named(&format!("{}_{host}", review.stack)).or_else(|| named(host)) {
        Some(service) if stack_of_service(service) == Some(review.stack) => {}
        _ if review.allows_domain(&lower) => {}
        _ if host.contains('.') => review.need(field, &Allowed::Domain(lower)),
        // The edge refuses a route whose service is missing. Removing that service must not lock the stack.
        None if !host.contains(':') => {}
        _ => review.refuse(field, "name a service of the stack, or use a rule of the edge"),
    }
}
