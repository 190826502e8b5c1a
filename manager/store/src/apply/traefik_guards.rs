//! Keeps the lists and logins in Traefik's labels through a rollback.

use std::collections::BTreeMap;

use rswarm_types::edge::rule::parse_clients;

use crate::State;

type Labels = BTreeMap<String, String>;

const LISTS: [&str; 2] = ["ipallowlist", "ipwhitelist"];
const LOGINS: [&str; 2] = ["basicauth", "forwardauth"];

/// Gives each `restored` router the lists and logins that it has in the `present` labels.
pub(super) fn keep(state: &State, restored: &mut Labels, present: &Labels) {
    let is_defined = |name: &str, kinds: &[&str]| {
        let mut all = state.edge_services().map(|service| &service.spec.labels).chain([present]);
        all.any(|labels| !definition(labels, name, kinds).is_empty())
    };
    let has_rule = |name: &str| {
        let rules = state.cluster().into_iter().flat_map(|cluster| &cluster.spec.edge.rules);
        let mut texts = rules.filter(|(key, _)| key.eq_ignore_ascii_case(name)).map(|(_, text)| text);
        texts.any(|text| {
            rswarm_types::edge::rule::Rule::parse(text).is_ok_and(|rule| rswarm_types::edge::guards::guards(&rule))
        })
    };
    for (key, used) in present {
        let lower = key.to_ascii_lowercase();
        let Some(router) = lower.strip_suffix("middlewares").filter(|_| lower.starts_with("traefik.http.routers."))
        else {
            continue;
        };
        if !restored.keys().any(|own| own.to_ascii_lowercase().starts_with(router)) {
            continue;
        }
        let key = restored.keys().find(|own| own.eq_ignore_ascii_case(key)).unwrap_or(key).clone();
        let is_guard =
            |used: &&str| is_defined(name(used), &LISTS) || is_defined(name(used), &LOGINS) || has_rule(name(used));
        for guard in used.split(',').map(str::trim).filter(is_guard).rev() {
            let all = restored.entry(key.clone()).or_default();
            if !all.split(',').any(|own| name(own.trim()).eq_ignore_ascii_case(name(guard))) {
                *all = if all.is_empty() { guard.to_owned() } else { format!("{guard},{all}") };
            }
            for kinds in [&LISTS, &LOGINS] {
                let [old, now] = [&*restored, present].map(|labels| definition(labels, name(guard), kinds));
                if !now.is_empty() && (old.is_empty() || is_wider(&old, &now)) {
                    restored.retain(|key, _| !old.contains_key(key));
                    restored.extend(now);
                }
            }
        }
    }
}

/// Returns a middleware's name without its provider.
fn name(used: &str) -> &str {
    used.split('@').next().unwrap_or(used)
}

/// Returns the labels that define a middleware, if it has one of these kinds.
fn definition(labels: &Labels, name: &str, kinds: &[&str]) -> Labels {
    let start = format!("traefik.http.middlewares.{name}.").to_ascii_lowercase();
    let is_its =
        |key: &str| key.strip_prefix(&start).is_some_and(|rest| kinds.iter().any(|kind| rest.starts_with(kind)));
    labels
        .iter()
        .filter(|(key, _)| is_its(&key.to_ascii_lowercase()))
        .map(|(key, text)| (key.clone(), text.clone()))
        .collect()
}

fn is_wider(old: &Labels, now: &Labels) -> bool {
    let [old, now] = [old, now].map(|labels| {
        let ranges = labels.iter().filter(|(key, _)| key.to_ascii_lowercase().contains(".sourcerange"));
        ranges
            .flat_map(|(_, text)| text.split(','))
            .filter_map(|text| parse_clients(text.trim()).ok())
            .collect::<Vec<_>>()
    });
    old.iter().any(|subnet| !now.iter().any(|admitted| admitted.contains(subnet)))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_restored_router_keeps_its_present_list_and_loses_other_middlewares() {
        let labels = |used: &str, range: &str| {
            let mut all = Labels::from([("traefik.http.routers.web.middlewares".into(), used.into())]);
            all.insert("traefik.http.middlewares.office.ipAllowList.sourceRange".into(), range.into());
            all
        };
        let present = labels("office@swarm,zip", "10.1.0.0/16");
        for (mut restored, expected) in [
            (labels("old", "10.0.0.0/8"), labels("office@swarm,old", "10.1.0.0/16")),
            (labels("office", "10.1.1.0/24"), labels("office", "10.1.1.0/24")),
        ] {
            keep(&State::default(), &mut restored, &present);
            assert_eq!(restored, expected);
        }
    }
}
