//! Compares the logins and allow lists of domains before and after a change.

use std::collections::BTreeMap;

use super::domain::{self, Domain};
use super::rule::{self, Rule};
use crate::spec::ServiceSpec;
use crate::spec::port_access::ALL_SITES;

type Labels = BTreeMap<String, String>;

/// Keys of the options that decide who may visit.
const KEYS: [&str; 5] = ["allow", "auth", "forward_auth", "forward_auth_header", "rule"];

/// A path that has lost its protection.
pub struct Opened {
    pub place: Domain,
    /// The domain that serves it now.
    pub by: Domain,
    /// A text for [`domain::add`] that protects it again.
    pub remedy: String,
}

/// Returns whether a rule keeps anybody out.
#[must_use]
pub fn guards(rule: &Rule) -> bool {
    !(rule.allow.is_empty() && rule.auth.is_empty() && rule.forward_auth.is_empty())
}

/// Returns the public names without a list, login or named rule, if the service's ports are limited to sites. All edges
/// serve these names.
#[must_use]
pub fn names_beyond_sites(spec: &ServiceSpec) -> Vec<String> {
    if spec.endpoint.access.opens_at(ALL_SITES) {
        return Vec::new();
    }
    let is_open = |one: &Domain| !domain::is_local(&one.name) && !guards(&one.own) && one.rules.is_empty();
    domain::of_labels(&spec.labels).into_iter().filter(is_open).map(|one| one.to_string()).collect()
}

/// Returns the protected domains of `before` that anybody can visit with `after`, also through a shorter path or a
/// wildcard. Both come from [`domain::with_options`]. `rules` are the cluster's named rules.
#[must_use]
pub fn opened(before: &[(Domain, Vec<String>)], after: &[(Domain, Vec<String>)], rules: &Labels) -> Vec<Opened> {
    let is_guard = |name: &String| rules.get(name).is_none_or(|text| Rule::parse(text).is_ok_and(|rule| guards(&rule)));
    let is_closed = |one: &Domain| guards(&one.own) || one.rules.iter().any(is_guard);
    let mut all: Vec<Opened> = Vec::new();
    // A new, longer path can open a part of a protected domain too.
    for (place, _) in before.iter().chain(after) {
        let Some(((was, old), (is, new))) = serving(before, place).zip(serving(after, place)) else { continue };
        if is_closed(was) && !is_closed(is) && !all.iter().any(|known| known.place.meets(place)) {
            let kept = old.iter().filter(|field| rule::option(field).is_some_and(|(key, _)| KEYS.contains(&&*key)));
            let options = new.iter().chain(kept.filter(|field| !new.contains(field))).cloned();
            let remedy = rule::join([place.to_string()].into_iter().chain(options));
            all.push(Opened { place: place.clone(), by: is.clone(), remedy });
        }
    }
    all
}

fn serving<'a>(all: &'a [(Domain, Vec<String>)], place: &Domain) -> Option<&'a (Domain, Vec<String>)> {
    let serves = |one: &Domain| {
        let rest = place.path.strip_prefix(&one.path);
        domain::covers(&one.name, &place.name) && rest.is_some_and(|rest| rest.is_empty() || rest.starts_with('/'))
    };
    all.iter().filter(|(one, _)| serves(one)).max_by_key(|(one, _)| (one.name == place.name, one.path.len()))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_path_is_open_if_the_domain_that_serves_it_has_no_login() {
        for (before, after, texts) in [
            ("a.test:81,auth=pw", "a.test:80,tls=off", "a.test,tls=off,port=80,auth=pw"),
            ("a.test a.test/admin,auth=pw", "a.test", "a.test/admin,auth=pw"),
            ("a.b.test,rule=staff", "*.b.test", "a.b.test,rule=staff"),
            ("a.test,auth=pw", "a.test,auth=pw a.test/api", "a.test/api,auth=pw"),
            ("a.test/admin,auth=pw", "a.test/ad", ""),
            ("a.test,auth=pw a.test/api", "a.test,auth=other a.test/api", ""),
        ] {
            let [before, after] = [before, after].map(|texts| {
                let mut labels = Labels::new();
                texts.split(' ').for_each(|text| domain::add(&mut labels, text));
                domain::with_options(&labels)
            });
            let found: String = opened(&before, &after, &Labels::new()).into_iter().map(|one| one.remedy).collect();
            assert_eq!(found, texts);
        }
    }

    #[test]
    fn sites_do_not_cover_a_public_name() {
        let mut spec = ServiceSpec::default();
        spec.endpoint.access.sites.push("attic".into());
        for (text, count) in [("nas.lan", 0), ("example.org,allow=10.0.0.0/8", 0), ("nas.fritz.box", 1)] {
            spec.labels.insert("rswarm.domain".into(), text.into());
            assert_eq!(names_beyond_sites(&spec).len(), count, "{text}");
        }
        spec.endpoint.access.sites.clear();
        assert!(names_beyond_sites(&spec).is_empty());
    }
}
