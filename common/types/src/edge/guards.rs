//! Compares the logins and allow lists of domains before and after a change.

use std::collections::BTreeMap;

use ipnet::IpNet;

use super::domain::{self, Domain};
use super::rule::{self, Rule};
use crate::spec::port_access::ALL_SITES;
use crate::spec::{Clients, ServiceSpec};

type Labels = BTreeMap<String, String>;

/// Keys of the options that decide who may visit.
const KEYS: [&str; 5] = ["allow", "auth", "forward_auth", "forward_auth_header", "rule"];

pub(super) const LOGIN_KEYS: [&str; 3] = ["auth", "forward_auth", "forward_auth_header"];

/// Returns the options that have one of these keys.
pub(super) fn with_keys(options: &[String], keys: &[&str]) -> Vec<String> {
    let has_key = |field: &&String| rule::option(field).is_some_and(|(key, _)| keys.contains(&&*key));
    options.iter().filter(has_key).cloned().collect()
}

/// A path that has lost its protection.
pub struct Opened {
    pub place: Domain,
    /// The domain that serves it now.
    pub by: Domain,
    /// A text for [`domain::add`] that protects it again.
    pub remedy: String,
    /// It has neither a list nor a login now.
    pub is_public: bool,
}

/// The domains of some services, from [`domain::with_options`], and the cluster's named rules.
pub struct Routes<'a> {
    pub domains: &'a [(Domain, Vec<String>)],
    pub rules: &'a Labels,
}

/// The list and the login of a domain, with those that it inherits.
#[derive(Default)]
struct Protection {
    list: Option<Vec<IpNet>>,
    /// The options that give it that list, and those for its login.
    list_options: Vec<String>,
    login_options: Vec<String>,
}

impl Routes<'_> {
    /// Returns the list that applies to a name and path, if any does.
    #[must_use]
    pub fn list(&self, place: &Domain) -> Option<Vec<Clients>> {
        let list = self.protection(serving(self.domains, place)?).list?;
        Some(list.into_iter().map(Clients::Subnet).collect())
    }

    /// Returns who gets an answer for a name and path.
    #[must_use]
    pub fn clients(&self, place: &Domain) -> Vec<Clients> {
        let default = if domain::is_lan_name(&place.name) { Clients::Private } else { Clients::Any };
        self.list(place).unwrap_or_else(|| vec![serving(self.domains, place).map_or(Clients::None, |_| default)])
    }

    /// Returns the paths that admit more clients with `after`, or that have lost their login.
    #[must_use]
    pub fn widened_by(&self, after: &Routes<'_>) -> Vec<Opened> {
        let mut all: Vec<Opened> = Vec::new();
        for (place, _) in self.domains.iter().chain(after.domains) {
            let Some((old, new)) = serving(self.domains, place).zip(serving(after.domains, place)) else { continue };
            let (was, is, admitted) = (self.protection(old), after.protection(new), self.clients(place));
            let is_wider = after.clients(place).iter().any(|clients| !clients.is_within(&admitted));
            let lost_login = !was.login_options.is_empty() && is.login_options.is_empty();
            if !is_wider && !lost_login || all.iter().any(|known| known.place.meets(place)) {
                continue;
            }
            let is_public = (was.list.is_some() || lost_login) && is.list.is_none() && is.login_options.is_empty();
            let mut options = new.1.clone();
            options.retain(|own| !is_wider || !is.list_options.contains(own));
            // A named rule may have had both the list and the login.
            let login = if is.login_options.is_empty() { was.login_options } else { is.login_options };
            for kept in was.list_options.into_iter().filter(|_| is_wider).chain(login) {
                options.extend((!options.contains(&kept)).then_some(kept));
            }
            let remedy = rule::join([place.to_string()].into_iter().chain(options));
            all.push(Opened { place: place.clone(), by: new.0.clone(), remedy, is_public });
        }
        all
    }

    pub(super) fn has_list_and_login(&self, one: &(Domain, Vec<String>)) -> [bool; 2] {
        let found = self.protection(one);
        [found.list.is_some(), !found.login_options.is_empty()]
    }

    fn protection(&self, (one, options): &(Domain, Vec<String>)) -> Protection {
        let (mut found, mut is_bare) = (Protection::default(), one.own == Rule::default());
        found.add(&one.own, with_keys(options, &["allow"]), with_keys(options, &LOGIN_KEYS));
        for name in &one.rules {
            let text = self
                .rules
                .get(name)
                .or_else(|| self.rules.iter().find(|(key, _)| key.eq_ignore_ascii_case(name)).map(|(_, text)| text));
            let named = text.and_then(|text| Rule::parse(text).ok()).unwrap_or_default();
            is_bare &= named == Rule::default();
            found.add(&named, vec![format!("rule={name}")], vec![format!("rule={name}")]);
        }
        if let Some(parent) = one.parent().filter(|_| !is_bare).and_then(|above| serving(self.domains, &above)) {
            let inherited = self.protection(parent);
            if found.list.is_none() {
                (found.list, found.list_options) = (inherited.list, inherited.list_options);
            }
            if found.login_options.is_empty() {
                found.login_options = inherited.login_options;
            }
        }
        found
    }
}

impl Protection {
    fn add(&mut self, rule: &Rule, list_options: Vec<String>, login_options: Vec<String>) {
        if !rule.allow.is_empty() {
            // A client must be in each list.
            let within = |these: &[IpNet], those: &[IpNet]| -> Vec<IpNet> {
                these.iter().filter(|this| those.iter().any(|that| that.contains(*this))).copied().collect()
            };
            let both = |known: &Vec<IpNet>| [within(known, &rule.allow), within(&rule.allow, known)].concat();
            self.list = Some(self.list.as_ref().map_or_else(|| rule.allow.clone(), both));
            self.list_options.extend(list_options);
        }
        if !rule.auth.is_empty() || !rule.forward_auth.is_empty() {
            self.login_options.extend(login_options);
        }
    }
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

/// Replaced by [`Routes::widened_by`] at feature level 8; older log entries replay with this.
///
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
            let kept = with_keys(old, &KEYS).into_iter().filter(|field| !new.contains(field));
            let options = new.iter().cloned().chain(kept);
            let remedy = rule::join([place.to_string()].into_iter().chain(options));
            all.push(Opened { place: place.clone(), by: is.clone(), remedy, is_public: true });
        }
    }
    all
}

/// Returns the domain that gets the requests for a name and path.
pub fn serving<'a, T>(all: &'a [(Domain, T)], place: &Domain) -> Option<&'a (Domain, T)> {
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
    fn a_path_is_widened_by_a_wider_list_or_a_lost_login() {
        let rules = Labels::from([("office".into(), "allow=1.0.0.0/8".into()), ("slow".into(), "rate=1".into())]);
        for (before, after, texts) in [
            ("a.org,allow=1.0.0.1", "a.org,allow=1.0.0.0/8,rate=5", "a.org,rate=5,allow=1.0.0.1"),
            ("a.org,allow=1.0.0.1,auth=pw", "a.org,auth=old", "a.org,auth=old,allow=1.0.0.1"),
            ("a.org,allow=1.0.0.1,auth=pw", "a.org,allow=1.0.0.1", "a.org,allow=1.0.0.1,auth=pw"),
            ("a.org,rule=office", "a.org,rule=slow", "a.org,rule=slow,rule=office"),
            ("a.test", "a.test,allow=0.0.0.0/0", "a.test"),
            ("a.org,auth=pw", "a.org,auth=pw a.org/api", "a.org/api,auth=pw"),
            ("a.org,rule=office,auth=pw", "a.org,rule=office,auth=pw a.org/api,rule=slow", ""),
            ("a.org,rule=office", "a.org,allow=1.0.0.1", ""),
            ("a.org,auth=pw", "b.org", ""),
        ] {
            let all = [before, after].map(|texts| {
                let mut labels = Labels::new();
                texts.split(' ').for_each(|text| domain::add(&mut labels, text));
                domain::with_options(&labels)
            });
            let [was, is] = all.each_ref().map(|domains| Routes { domains, rules: &rules });
            assert_eq!(String::from_iter(was.widened_by(&is).into_iter().map(|one| one.remedy)), texts, "{after}");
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
