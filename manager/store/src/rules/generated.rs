//! Rules for the settings that rswarm adds to a compose file's service: its names on networks, Docker's two further
//! capabilities, and the read-only originals of its files.
//!
//! A service keeps those that it has when its stack gets deployers, and they lock nothing. Deployers can add none.

use rswarm_types::level::stored::GENERATED_LEVEL;
use rswarm_types::service::Service;
use rswarm_types::spec::ServiceSpec;
use rswarm_types::task::Slot;
use rswarm_types::validate::DOCKER_ADDS;

use super::owners::{stack_of_network, stack_of_service};
use crate::State;

fn aliases(spec: &ServiceSpec) -> Vec<String> {
    let of_container = spec.is_compose().then(|| spec.container_name(Slot::Number(1)));
    [spec.key().to_owned()].into_iter().chain(of_container).collect()
}

/// Returns the service of a stack that a spec replaces, or for which it runs a one-off job.
pub(super) fn predecessor<'a>(state: &'a State, stack: &str, spec: &ServiceSpec) -> Option<&'a Service> {
    let old = state.service_named(spec.name_in_files()).filter(|_| state.level() >= GENERATED_LEVEL)?;
    (stack_of_service(old) == Some(stack)).then_some(old)
}

/// Returns a spec for its review, without the generated settings that the service's `present` spec has too.
pub(super) fn without_kept(state: &State, spec: &ServiceSpec, present: Option<&ServiceSpec>) -> ServiceSpec {
    let mut spec = spec.clone();
    if let Some(old) = present.filter(|_| state.level() >= GENERATED_LEVEL) {
        let (names, had, has) = (aliases(old), &old.task.container, &mut spec.task.container);
        for attachment in &mut spec.task.networks {
            let Some(same) = old.task.networks.iter().find(|own| own.target == attachment.target) else { continue };
            attachment.aliases.retain(|alias| !(names.contains(alias) && same.aliases.contains(alias)));
        }
        has.cap_add
            .retain(|name| !(old.is_compose() && DOCKER_ADDS.contains(&name.as_str()) && had.cap_add.contains(name)));
        // A writable original is a bind mount that the user has written, and needs its allowance.
        for file in &mut has.files {
            file.original
                .take_if(|own| !own.is_writable && had.files.iter().any(|old| old.original.as_ref() == Some(own)));
        }
    }
    spec
}

/// Like [`without_kept`], for a spec that the cluster already has.
pub(super) fn without_own(state: &State, spec: &ServiceSpec) -> ServiceSpec {
    without_kept(state, spec, Some(spec))
}

/// Removes generated aliases from the selected networks of others, unless the service already has them there.
pub(super) fn drop_new_aliases(
    state: &State,
    stack: &str,
    spec: &mut ServiceSpec,
    is_of_admin: bool,
    selects: &dyn Fn(&str) -> bool,
) {
    let (old, generated, short) = (predecessor(state, stack, spec), aliases(spec), spec.name_in_stack().to_owned());
    for attachment in &mut spec.task.networks {
        let Ok(network) = state.find_network(&attachment.target) else { continue };
        if stack_of_network(network) == Some(stack) || !selects(&network.spec.name) {
            continue;
        }
        let existing =
            old.and_then(|old| old.spec.task.networks.iter().find(|own| own.target == network.id.to_string()));
        attachment.aliases.retain(|alias| match old.zip(existing) {
            Some((old, existing)) if aliases(&old.spec).contains(alias) => existing.aliases.contains(alias),
            // An admin may choose a container's name, and a name with the stack's prefix harms nobody.
            _ if is_of_admin || rswarm_types::access::confine::has_prefix(alias, stack) => *alias != short,
            _ => !generated.contains(alias),
        });
    }
}

/// Gives a service the capabilities back that clients leave out in a stack with deployers.
pub fn keep_capabilities(state: &State, stack: &str, spec: &mut ServiceSpec) {
    let Some(old) = predecessor(state, stack, spec).filter(|old| old.spec.is_compose() && spec.is_compose()) else {
        return;
    };
    let (had, own) = (&old.spec.task.container.cap_add, &mut spec.task.container);
    for name in had.iter().filter(|name| DOCKER_ADDS.contains(&name.as_str())) {
        if own.cap_add.iter().chain(&own.cap_drop).all(|other| other != name && other != "ALL") {
            own.cap_add.push(name.clone());
        }
    }
}
