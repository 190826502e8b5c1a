//! Gives the names in Traefik's labels their stack's prefix. Traefik has one namespace for the whole cluster, so a usual
//! name such as `web` or `auth` could replace that of another stack.

use std::collections::{BTreeMap, BTreeSet};

use rswarm_types::access::has_prefix;
use rswarm_types::spec::ServiceSpec;

use super::owners::services_of;
use crate::State;

/// Renames what the specs of one request define, and their references to what the stack defines.
pub fn prefix_traefik_names(state: &State, stack: &str, specs: &mut [&mut ServiceSpec]) {
    let known = services_of(state, stack).into_iter().map(|service| &*service.spec);
    let all = known.chain(specs.iter().map(|spec| &**spec));
    let keys = all.flat_map(|spec| spec.labels.keys().chain(spec.task.container.labels.keys()));
    let defined = keys.filter_map(|key| parts(key)).map(|(kind, name, _)| (kind, prefixed(stack, name))).collect();
    for ServiceSpec { labels, task, .. } in specs.iter_mut().map(|spec| &mut **spec) {
        rename(stack, &defined, labels);
        rename(stack, &defined, &mut task.container.labels);
    }
}

/// Returns the kind, the name and the option of a label that defines something.
fn parts(key: &str) -> Option<(&'static str, &str, &str)> {
    let (kind, rest) = key.strip_prefix("traefik.http.")?.split_once('.')?;
    let (name, option) = rest.split_once('.')?;
    Some((["routers", "services", "middlewares"].into_iter().find(|known| *known == kind)?, name, option))
}

fn prefixed(stack: &str, name: &str) -> String {
    let has_it = has_prefix(&name.to_ascii_lowercase(), &stack.to_ascii_lowercase());
    if has_it { name.to_owned() } else { format!("{stack}_{name}") }
}

fn rename(stack: &str, defined: &BTreeSet<(&str, String)>, labels: &mut BTreeMap<String, String>) {
    let reference = |kind: &str, text: &str| {
        let new = prefixed(stack, text.trim());
        let name = new.strip_suffix("@docker").or_else(|| new.strip_suffix("@swarm")).unwrap_or(&new);
        let is_own = !name.contains('@') && defined.contains(&(kind, name.to_owned()));
        if is_own && new != text.trim() { new } else { text.to_owned() }
    };
    // An update may add a label under its usual name, which then replaces the stored one.
    let mut renamed = BTreeMap::new();
    labels.retain(|key, value| {
        let Some((kind, name, option)) = parts(key) else { return true };
        match option.to_ascii_lowercase().as_str() {
            "service" => *value = reference("services", value),
            "middlewares" | "chain.middlewares" => {
                *value = value.split(',').map(|one| reference("middlewares", one)).collect::<Vec<_>>().join(",");
            }
            _ => {}
        }
        let new = prefixed(stack, name);
        if new != name {
            renamed.insert(format!("traefik.http.{kind}.{new}.{option}"), value.clone());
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
    fn only_the_names_that_a_stack_defines_get_its_prefix() {
        let mut web =
            spec(&[("routers.web.middlewares", "auth@docker, other,auth@file"), ("routers.web.service", "auth")]);
        let mut login =
            spec(&[("middlewares.auth.basicauth.users", "new"), ("middlewares.shop_auth.basicauth.users", "old")]);
        for _ in 0..2 {
            prefix_traefik_names(&State::default(), "shop", &mut [&mut web, &mut login]);
            let expected = [
                ("routers.shop_web.middlewares", "shop_auth@docker, other,auth@file"),
                ("routers.shop_web.service", "auth"),
            ];
            assert_eq!((&web, &login), (&spec(&expected), &spec(&[("middlewares.shop_auth.basicauth.users", "new")])));
        }
    }
}
