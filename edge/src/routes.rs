//! The routing table in the form that requests use.

use std::cmp::Reverse;
use std::collections::HashMap;
use std::sync::Arc;

use ipnet::IpNet;
use rswarm_types::edge::table::{self, ChallengeKind, EdgeTable, EntryPoints, Matcher};

use crate::metrics::{Metrics, Requests};
use crate::middleware::Step;
use crate::upstream::sticky::Sticky;
use crate::upstream::{Upstream, Upstreams};

/// All routes of one table.
#[derive(Default)]
pub struct Routes {
    /// The routes, highest priority first.
    all: Vec<Arc<Route>>,
    /// Positions in `all` of the routes that only match certain host names, by name.
    by_host: HashMap<String, Vec<usize>>,
    /// Positions of the other routes.
    of_any_host: Vec<usize>,
    /// Answers to HTTP-01 challenges, by host name and token.
    answers: HashMap<(String, String), String>,
    pub trusted: Vec<IpNet>,
}

pub struct Route {
    pub spec: table::Route,
    /// The middlewares. `None` = one of them is invalid. The route then answers 503, because that one may be the login.
    pub steps: Option<Vec<Step>>,
    pub backend: Option<Backend>,
}

pub struct Backend {
    pub upstream: Arc<Upstream>,
    pub sticky: Option<Sticky>,
    pub requests: Arc<Requests>,
}

impl Routes {
    /// Builds the routes, and adds their problems to `errors`. Unchanged routes of `last` keep their state, such as the
    /// counts of rate limits.
    pub fn new(
        table: &EdgeTable,
        last: &Self,
        upstreams: &Upstreams,
        metrics: &Metrics,
        errors: &mut Vec<String>,
    ) -> Self {
        let known: HashMap<&str, &Arc<Route>> = last.all.iter().map(|route| (&*route.spec.name, route)).collect();
        let mut routes = Self { trusted: table.trusted.clone(), ..Self::default() };
        for spec in &table.routes {
            let same = known.get(&*spec.name).filter(|route| route.spec == *spec && route.steps.is_some());
            let route = same.map_or_else(|| Arc::new(Route::new(spec, upstreams, metrics, errors)), |r| Arc::clone(r));
            routes.all.push(route);
        }
        routes.all.sort_by_key(|route| Reverse(route.spec.priority));
        for (position, route) in routes.all.iter().enumerate() {
            match hosts(&route.spec.matcher) {
                Some(hosts) => hosts.iter().for_each(|&h| routes.by_host.entry(h.into()).or_default().push(position)),
                None => routes.of_any_host.push(position),
            }
        }
        for challenge in table.challenges.iter().filter(|challenge| challenge.kind == ChallengeKind::Http01) {
            let key = (challenge.name.clone(), challenge.token.clone());
            routes.answers.insert(key, challenge.key_authorization.clone());
        }
        routes
    }

    /// Returns the route for a request over HTTPS (`is_secure`) or HTTP.
    pub fn find(&self, host: &str, path: &str, is_secure: bool) -> Option<&Arc<Route>> {
        let other = if is_secure { EntryPoints::Http } else { EntryPoints::Https };
        let fits = |position: &usize| {
            let spec = &self.all[*position].spec;
            spec.entry_points != other && matches(&spec.matcher, host, path)
        };
        let named = self.by_host.get(host).into_iter().flatten().copied().find(fits);
        let earlier = self.of_any_host.iter().copied().take_while(|any| named.is_none_or(|named| *any < named));
        earlier.into_iter().find(fits).or(named).map(|position| &self.all[position])
    }

    /// Returns the answer to an open HTTP-01 challenge.
    pub fn answer(&self, host: &str, path: &str) -> Option<&String> {
        let token = path.strip_prefix("/.well-known/acme-challenge/")?;
        self.answers.get(&(host.to_owned(), token.to_owned()))
    }
}

impl Route {
    fn new(spec: &table::Route, upstreams: &Upstreams, metrics: &Metrics, errors: &mut Vec<String>) -> Self {
        let backend = spec.backend.as_ref().map(|backend| Backend {
            upstream: upstreams.of_service(backend.service, backend.port, backend.scheme),
            sticky: backend.sticky.as_ref().map(|cookie| Sticky::new(cookie, backend.service)),
            requests: metrics.of_service(&backend.name),
        });
        let steps: Result<_, String> = spec.middlewares.iter().map(|step| Step::new(step, upstreams)).collect();
        let steps = steps.map_err(|problem| errors.push(format!("route {} is not served: {problem}", spec.name)));
        Self { spec: spec.clone(), steps: steps.ok(), backend }
    }
}

/// Returns the only host names that can match, or `None` if there is no such list.
fn hosts(matcher: &Matcher) -> Option<Vec<&str>> {
    match matcher {
        Matcher::Host(host) => Some(vec![host]),
        Matcher::And(all) => all.iter().find_map(hosts),
        Matcher::Or(any) => any.iter().map(hosts).collect::<Option<Vec<_>>>().map(|lists| lists.concat()),
        _ => None,
    }
}

fn matches(matcher: &Matcher, host: &str, path: &str) -> bool {
    match matcher {
        Matcher::Host(name) => name == host,
        Matcher::WildcardHost(parent) => host.split_once('.').is_some_and(|(_, rest)| rest == parent),
        Matcher::Path(whole) => whole == path,
        Matcher::PathPrefix(prefix) => path.starts_with(prefix),
        Matcher::PathBelow(top) => {
            path.strip_prefix(top.trim_end_matches('/')).is_some_and(|r| r.is_empty() || r.starts_with(['/', ';']))
        }
        Matcher::And(all) => all.iter().all(|one| matches(one, host, path)),
        Matcher::Or(any) => any.iter().any(|one| matches(one, host, path)),
        Matcher::Not(one) => !matches(one, host, path),
    }
}
