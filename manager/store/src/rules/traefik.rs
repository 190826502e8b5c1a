//! Gives the names in Traefik's labels their stack's prefix. Traefik has one namespace for the whole cluster, so a usual
//! name such as `web` or `auth` could replace that of another stack.

use std::collections::{BTreeMap, BTreeSet};

use rswarm_types::access::confine::has_prefix;
use rswarm_types::spec::ServiceSpec;

use super::owners::{services_of, stack_of_service};
use crate::State;

const START: &str = "traefik.http.";

/// The kind of a definition, and its name in lower case, as the edge compares it.
type Name = (&'static str, String);

/// Renames the definitions in the specs of one request, and their references unless those mean something of others.
pub fn prefix_traefik_names(state: &State, stack: &str, specs: &mut [&mut ServiceSpec]) {
    let known = services_of(state, stack).into_iter().map(|service| &*service.spec);
    let all = known.chain(specs.iter().map(|spec| &**spec)).flat_map(definitions);
    let own: BTreeSet<Name> = all.map(|(kind, name)| (kind, prefixed(stack, &name).to_ascii_lowercase())).collect();
    // Docker's client sends one service at a time, so the definition of a name may still follow. The edge supplies a
    // missing redirect itself.
    let is_foreign = |wanted: &Name| {
        wanted.1.contains("redirect")
            || state.cluster().is_some_and(|cluster| cluster.spec.edge.rules.contains_key(&wanted.1))
            || state.services().flat_map(|service| definitions(&service.spec)).any(|name| name == *wanted)
    };
    let is_own =
        |name: Name| own.contains(&(name.0, prefixed(stack, &name.1).to_ascii_lowercase())) || !is_foreign(&name);
    for ServiceSpec { labels, task, .. } in specs.iter_mut().map(|spec| &mut **spec) {
        rename(stack, &is_own, labels);
        rename(stack, &is_own, &mut task.container.labels);
    }
}

/// Returns whether new names would separate these specs from a service that the request does not change.
pub(super) fn shares_names(state: &State, stack: &str, specs: &[&mut ServiceSpec]) -> bool {
    let uses = |user: &ServiceSpec, other: &ServiceSpec| {
        let defines = |spec, name: &Name| definitions(spec).any(|own| own == *name);
        references(user)
            .any(|name| prefixed(stack, &name.1) != name.1 && defines(other, &name) && !defines(user, &name))
    };
    let mut others = state.services().filter(|service| specs.iter().all(|spec| spec.name != service.spec.name));
    others.any(|other| {
        specs
            .iter()
            .any(|spec| uses(&other.spec, spec) || stack_of_service(other) == Some(stack) && uses(spec, &other.spec))
    })
}

/// Returns the kind, the name and the option of a label that defines something.
fn parts(key: &str) -> Option<(&'static str, &str, &str)> {
    let (start, rest) = key.split_at_checked(START.len())?;
    let (kind, rest) = rest.split_once('.').filter(|_| start.eq_ignore_ascii_case(START))?;
    let (name, option) = rest.split_once('.')?;
    Some((
        ["routers", "services", "middlewares"].into_iter().find(|known| known.eq_ignore_ascii_case(kind))?,
        name,
        option,
    ))
}

/// Returns the name in one item of a label's value, if the label refers to other labels.
fn reference(key: &str, item: &str) -> Option<Name> {
    let kind = match parts(key)?.2.to_ascii_lowercase().as_str() {
        "service" | "errors.service" => "services",
        "middlewares" | "chain.middlewares" => "middlewares",
        _ => return None,
    };
    let (name, provider) = item.trim().split_once('@').unwrap_or((item.trim(), "docker"));
    (!name.is_empty() && ["docker", "swarm"].contains(&provider)).then(|| (kind, name.to_ascii_lowercase()))
}

fn labels(spec: &ServiceSpec) -> impl Iterator<Item = (&String, &String)> {
    spec.labels.iter().chain(&spec.task.container.labels)
}

fn definitions(spec: &ServiceSpec) -> impl Iterator<Item = Name> {
    labels(spec).filter_map(|(key, _)| parts(key)).map(|(kind, name, _)| (kind, name.to_ascii_lowercase()))
}

fn references(spec: &ServiceSpec) -> impl Iterator<Item = Name> {
    labels(spec).flat_map(|(key, value)| value.split(',').filter_map(move |item| reference(key, item)))
}

fn prefixed(stack: &str, name: &str) -> String {
    let has_it = has_prefix(&name.to_ascii_lowercase(), &stack.to_ascii_lowercase());
    if has_it { name.to_owned() } else { format!("{stack}_{name}") }
}

fn rename(stack: &str, is_own: &dyn Fn(Name) -> bool, labels: &mut BTreeMap<String, String>) {
    // An update may add a label under its usual name, which then replaces the stored one.
    let mut renamed = BTreeMap::new();
    labels.retain(|key, value| {
        let Some((kind, name, option)) = parts(key) else { return true };
        let item = |text: &str| match reference(key, text).is_some_and(is_own) {
            true => text.replacen(text.trim(), &prefixed(stack, text.trim()), 1),
            false => text.to_owned(),
        };
        *value = value.split(',').map(item).collect::<Vec<_>>().join(",");
        let new = prefixed(stack, name);
        if new != name {
            renamed.insert(format!("{START}{kind}.{new}.{option}"), value.clone());
        }
        new == name
    });
    labels.extend(renamed);
}

#[cfg(test)]
mod tests {
    use super::*;

    fn spec(labels: &[(&str, &str)]) -> ServiceSpec {
        let labels = labels.iter().map(|(key, value)| (format!("traefik.http.{key}"), (*value).to_owned())).collect();
        ServiceSpec { labels, ..ServiceSpec::default() }
    }

    #[test]
    fn only_the_names_of_the_stack_get_its_prefix() {
        let mut web = spec(&[
            ("routers.web.middlewares", "Auth@docker, https-redirect,auth@file"),
            ("routers.web.service", "later"),
        ]);
        let mut login =
            spec(&[("middlewares.auth.basicauth.users", "new"), ("middlewares.shop_auth.basicauth.users", "old")]);
        for _ in 0..2 {
            prefix_traefik_names(&State::default(), "shop", &mut [&mut web, &mut login]);
            let expected = [
                ("routers.shop_web.middlewares", "shop_Auth@docker, https-redirect,auth@file"),
                ("routers.shop_web.service", "shop_later"),
            ];
            assert_eq!((&web, &login), (&spec(&expected), &spec(&[("middlewares.shop_auth.basicauth.users", "new")])));
        }
    }
}
