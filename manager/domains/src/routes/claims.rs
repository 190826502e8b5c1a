//! Keeps each name and path with one service, however a rule spells them.

use std::collections::{BTreeMap, BTreeSet};

use rswarm_types::ServiceId;
use rswarm_types::edge::domain::covers;
use rswarm_types::edge::path;
use rswarm_types::edge::table::{EntryPoints, Matcher, Middleware, Route};
use rswarm_types::sort::CollectExt;

use super::{Entry, Origin, host_matcher};

/// Maximum number of combinations of names and paths that are worked out for one rule.
const CLAIMS_MAX: usize = 1_024;

/// A name and a path that contain some of the requests of a rule.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
struct Claim {
    /// Name or wildcard; `None` = any.
    host: Option<String>,
    /// Normal path without a slash at the end.
    path: String,
    /// The paths below are not included.
    is_page: bool,
}

/// Returns claims that together contain at least the requests of a rule.
fn claims(matcher: &Matcher) -> Vec<Claim> {
    let of_host = |host| vec![Claim { host: Some(host), ..Claim::default() }];
    let of_path =
        |text, is_page| vec![Claim { host: None, path: path::normal(text).trim_end_matches('/').into(), is_page }];
    match matcher {
        Matcher::Host(name) => of_host(name.clone()),
        Matcher::WildcardHost(parent) => of_host(format!("*.{parent}")),
        Matcher::Path(text) => of_path(text, true),
        Matcher::PathPrefix(text) | Matcher::PathBelow(text) => of_path(text, false),
        Matcher::Or(any) => any.iter().flat_map(claims).collect(),
        Matcher::Not(_) => vec![Claim::default()],
        Matcher::And(all) => all.iter().map(claims).fold(vec![Claim::default()], |these, those| {
            if these.len() * those.len() > CLAIMS_MAX {
                return these;
            }
            these.iter().flat_map(|this| those.iter().map(|that| this.and(that))).collect()
        }),
    }
}

impl Claim {
    fn and(&self, other: &Self) -> Self {
        let narrower = if (other.is_page, other.path.len()) > (self.is_page, self.path.len()) { other } else { self };
        Self { host: self.host.clone().or_else(|| other.host.clone()), ..narrower.clone() }
    }

    /// Returns whether this contains all requests of a domain. A longer path, or a name below a wildcard, does not.
    fn contains(&self, domain: &Self) -> bool {
        let has_host = self.host.as_ref().is_none_or(|own| domain.host.as_ref().is_some_and(|name| covers(own, name)));
        has_host && !self.is_page && domain.path.starts_with(&self.path)
    }
}

/// Returns a text that is equal for rules which only differ in order, escapes and conditions that always hold.
fn meaning(matcher: &Matcher) -> String {
    let list = |all: &[Matcher], sign: &str| {
        let mut parts: BTreeSet<String> = all.iter().map(meaning).collect_tree();
        parts.retain(|part| sign == "||" || !part.is_empty());
        let text = parts.iter().map(String::as_str).collect::<Vec<_>>().join(sign);
        if parts.len() > 1 { format!("({text})") } else { text }
    };
    match matcher {
        Matcher::PathPrefix(text) if path::normal(text) == "/" => String::new(),
        Matcher::Path(text) => format!("={:?}", path::normal(text)),
        Matcher::PathPrefix(text) => format!("^{:?}", path::normal(text)),
        Matcher::PathBelow(text) => format!("{:?}", path::normal(text)),
        Matcher::And(all) => list(all, "&&"),
        Matcher::Or(any) => list(any, "||"),
        Matcher::Not(one) => format!("!{}", meaning(one)),
        Matcher::Host(_) | Matcher::WildcardHost(_) => format!("{matcher:?}"),
    }
}

/// Refuses each route that an earlier route of another service already has.
pub(super) fn refuse_conflicts(entries: &mut [Entry]) {
    let mut owners: BTreeMap<(String, bool), (ServiceId, String, i64)> = BTreeMap::new();
    // The protected rules that a service has lost, each with the priority of the route that has them now.
    let mut lost: Vec<(ServiceId, Matcher, i64)> = Vec::new();
    for entry in entries.iter_mut().filter(|entry| entry.origin != Origin::Unreadable) {
        let Some(route) = &entry.route else { continue };
        let ports: &[bool] = match route.entry_points {
            EntryPoints::Https => &[true],
            EntryPoints::Http => &[false],
            EntryPoints::Both => &[true, false],
        };
        let keys: Vec<_> = ports.iter().map(|has_tls| (meaning(&route.matcher), *has_tls)).collect();
        let rival = |key: &(String, bool)| owners.get(key).filter(|(owner, ..)| *owner != entry.service);
        let Some((_, owner, priority)) = keys.iter().find_map(rival) else {
            let owner = (entry.service, entry.service_name.clone(), route.priority);
            owners.extend(keys.into_iter().map(|key| (key, owner.clone())));
            continue;
        };
        if is_guarded(route) {
            lost.push((entry.service, route.matcher.clone(), *priority));
        }
        let free = keys.iter().find(|key| rival(key).is_none()).map(|(_, has_tls)| *has_tls);
        entry.refuse(format!("service \"{owner}\" already has this route"));
        // On a port that the owner does not serve, a wider route must not get the requests.
        entry.route = entry.route.take().zip(free).map(|(route, has_tls)| match has_tls {
            true => Route { entry_points: EntryPoints::Https, ..route },
            false => redirect(&route, route.name.clone()),
        });
    }
    // An open route of the loser that outranks the owner would otherwise serve the path without its check.
    for (service, matcher, priority) in lost {
        let routes = entries.iter_mut().filter(|entry| entry.service == service).filter_map(|e| e.route.as_mut());
        let is_wider = |route: &Route| {
            let (wide, narrow) = (claims(&route.matcher), claims(&matcher));
            wide.iter().any(|wide| narrow.iter().any(|narrow| wide.contains(narrow)))
        };
        for route in routes.filter(|route| route.priority >= priority && !is_guarded(route) && is_wider(route)) {
            route.matcher = Matcher::And(vec![route.matcher.clone(), Matcher::Not(Box::new(matcher.clone()))]);
        }
    }
}

/// Returns whether a route keeps some visitors out.
fn is_guarded(route: &Route) -> bool {
    route.is_refused() || route.middlewares.iter().any(Middleware::protects)
}

/// Takes the domains of other services out of each router that would get all their requests. An open router also
/// leaves the protected paths of its own service alone.
pub(super) fn protect_domains(entries: &mut [Entry]) {
    let (domains, routers) = entries.split_at_mut(entries.partition_point(|entry| entry.is_domain));
    let domains: Vec<(&Entry, &Route, Claim)> = domains
        .iter()
        .filter(|entry| entry.origin == Origin::Exact)
        .filter_map(|entry| Some((entry, entry.route.as_ref()?, claims(&entry.route.as_ref()?.matcher).pop()?)))
        .collect();
    for router in routers {
        let Some(route) = &mut router.route else { continue };
        let (own, target) = (claims(&route.matcher), route.backend.as_ref().map(|backend| backend.service));
        let is_taken = |(entry, of_domain, claim): &&(&Entry, &Route, Claim)| {
            let is_foreign = entry.service != router.service && Some(entry.service) != target;
            let loses_check = !claim.path.is_empty() && is_guarded(of_domain) && !is_guarded(route);
            own.iter().any(|own| match own == claim {
                true => is_foreign,
                false => (is_foreign || loses_check) && route.priority > of_domain.priority && own.contains(claim),
            })
        };
        let taken: Vec<_> = domains.iter().filter(is_taken).collect();
        let Some((first, ..)) = taken.first() else { continue };
        if own.iter().all(|own| taken.iter().any(|(.., claim)| own == claim)) {
            // The domains leave `/admin.php` or the other port to wider routes, which the router must still hide.
            let hides = is_guarded(route) && own.iter().any(|own| !own.path.is_empty());
            let priority = taken.iter().fold(route.priority, |lowest, (_, other, _)| lowest.min(other.priority));
            router.refuse(format!("service \"{}\" already has this route", first.service_name));
            router.route = router.route.take().filter(|_| hides).map(|route| Route { priority, ..route });
            continue;
        }
        let others = Matcher::Or(taken.iter().map(|(_, of_domain, _)| of_domain.matcher.clone()).collect());
        route.matcher = Matcher::And(vec![route.matcher.clone(), Matcher::Not(Box::new(others))]);
        let (name, service) = (&first.name, &first.service_name);
        router.notes.push(format!("domains keep their requests, such as {name} of \"{service}\""));
    }
}

/// Limits unreadable routers without a name to the names of their service. Only there could a wider route reach what
/// they protect, and one mistake must not block all domains of the cluster.
pub(super) fn confine_unreadable(entries: &mut [Entry]) {
    let hosts = |route: &Route| claims(&route.matcher).into_iter().map(|claim| claim.host).collect::<Vec<_>>();
    let mut of_services: BTreeMap<ServiceId, BTreeSet<Option<String>>> = BTreeMap::new();
    for route in entries.iter().filter_map(|entry| entry.route.as_ref()) {
        if let Some(backend) = &route.backend {
            of_services.entry(backend.service).or_default().extend(hosts(route));
        }
    }
    for entry in entries.iter_mut().filter(|entry| entry.origin == Origin::Unreadable) {
        let Some(route) = entry.route.as_mut().filter(|route| hosts(route).contains(&None)) else { continue };
        let known = of_services.get(&entry.service).into_iter().flatten().cloned();
        let Some(names) = known.chain(entry.hosts.iter().cloned().map(Some)).collect::<Option<BTreeSet<_>>>() else {
            continue;
        };
        let names = Matcher::Or(names.iter().map(|name| host_matcher(name)).collect());
        route.matcher = Matcher::And(vec![names, route.matcher.clone()]);
    }
}

/// Returns routes that redirect to the HTTPS domains for which a wider route on port 80 would answer.
pub(crate) fn redirects(entries: &[Entry]) -> Vec<Route> {
    let mut plain: BTreeMap<Option<String>, i64> = BTreeMap::new();
    let routes = entries.iter().filter_map(|entry| entry.route.as_ref());
    for route in routes.filter(|route| route.entry_points != EntryPoints::Https) {
        for claim in claims(&route.matcher) {
            let lowest = plain.entry(claim.host).or_insert(route.priority);
            *lowest = route.priority.min(*lowest);
        }
    }
    let is_hidden = |entry: &Entry, route: &Route| {
        let names = entry.hosts.iter().flat_map(|name| [Some(name.clone()), super::wildcard_of(name), None]);
        names.filter_map(|name| plain.get(&name)).any(|lowest| *lowest < route.priority)
    };
    let domains =
        entries.iter().filter(|entry| entry.is_domain).filter_map(|entry| Some((entry, entry.route.as_ref()?)));
    let hidden = domains.filter(|(entry, route)| route.entry_points == EntryPoints::Https && is_hidden(entry, route));
    // Redirects come last in the table, so a router for the same name and path on port 80 keeps its requests.
    hidden.map(|(_, route)| redirect(route, format!("http://{}", route.name))).collect()
}

pub(super) fn redirect(route: &Route, name: String) -> Route {
    let middlewares = vec![Middleware::RedirectToHttps { is_permanent: true }];
    Route {
        name,
        matcher: route.matcher.clone(),
        priority: route.priority,
        entry_points: EntryPoints::Http,
        middlewares,
        backend: None,
    }
}
