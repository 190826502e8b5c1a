//! The routing table in the form that requests use.

use std::cmp::Reverse;
use std::collections::HashMap;
use std::sync::Arc;

use ipnet::IpNet;
use rswarm_types::edge::path;
use rswarm_types::edge::table::{self, ChallengeKind, Compression, EdgeTable, EntryPoints, Matcher, Middleware};
use rswarm_types::sort::SortExt;

use crate::matcher::{self, Reading};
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
    /// Some route is protected or refused.
    has_guards: bool,
    pub trusted: Vec<IpNet>,
}

/// The way in which a request reached the edge.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Arrival {
    Plain,
    Secure,
    /// On port 80, from a trusted load balancer that has ended TLS.
    Offloaded,
}

/// Decision about a request.
pub enum Found<'a> {
    /// The route, and other routes whose checks the request must pass first.
    Route(&'a Arc<Route>, Vec<Arc<Route>>),
    ToHttps,
    Nothing,
}

pub struct Route {
    pub spec: table::Route,
    /// The condition with normal paths.
    matcher: Matcher,
    is_protected: bool,
    /// The middlewares. `None` = one of them is invalid. The route then answers 503, because that one may be the login.
    pub steps: Option<Vec<Step>>,
    pub backend: Option<Backend>,
    pub compression: Option<Compression>,
    pub body_bytes_max: u64,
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
        routes.all.order_by_key(|route| (Reverse(route.spec.priority), route.spec.is_refused(), !route.is_protected));
        routes.has_guards = routes.all.iter().any(|route| route.is_guarded());
        for (position, route) in routes.all.iter().enumerate() {
            match matcher::hosts(&route.spec.matcher) {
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

    /// Decides about a request. `path` is the normal form of `written`.
    pub fn find(&self, host: &str, path: &str, written: &str, arrival: Arrival) -> Found<'_> {
        let named = self.by_host.get(host).map_or(&[][..], Vec::as_slice);
        let exact = Reading { host, path, ignores_case: false, ignores_last_slash: false };
        let best = |is_secure| self.best(named, &exact, is_secure);
        let route = match (arrival, best(arrival != Arrival::Plain)) {
            (Arrival::Plain, None) => return if best(true).is_some() { Found::ToHttps } else { Found::Nothing },
            (Arrival::Plain, Some(plain))
                if plain.is_refused() && best(true).is_some_and(|secure| secure.replaces(plain)) =>
            {
                return Found::ToHttps;
            }
            (Arrival::Offloaded, secure) => {
                best(false).filter(|plain| secure.is_none_or(|secure| plain.is_meant_before(secure))).or(secure)
            }
            (_, route) => route,
        };
        let Some(route) = route else { return Found::Nothing };
        let is_rival = |position: &usize| self.all[*position].is_guarded() && !Arc::ptr_eq(&self.all[*position], route);
        if !self.has_guards || !named.iter().chain(&self.of_any_host).any(is_rival) {
            return Found::Route(route, Vec::new());
        }
        let mut paths = matcher::paths(path, written);
        if let Some(split) = route.split_at_prefix(path) {
            paths.extend(matcher::paths(&split, &path::escaped(&split)));
        }
        let mut guards = self.guards(named, host, &paths, arrival != Arrival::Plain);
        guards.retain(|guard| !Arc::ptr_eq(guard, route));
        // A password must not be asked for without TLS.
        if arrival == Arrival::Plain && guards.iter().any(|guard| !guard.serves(false)) {
            return Found::ToHttps;
        }
        Found::Route(route, guards)
    }

    /// Returns the protected and refused routes that would get the request if it were spelled as some server reads it,
    /// or if they were on its port.
    fn guards(&self, named: &[usize], host: &str, paths: &[String], is_secure: bool) -> Vec<Arc<Route>> {
        let of_name = || named.iter().map(|position| &self.all[*position]);
        let mut guards: Vec<Arc<Route>> = Vec::new();
        for path in paths {
            for (ignores_case, ignores_last_slash) in [(false, false), (true, false), (false, true), (true, true)] {
                let reading = Reading { host, path, ignores_case, ignores_last_slash };
                let here = self.best(named, &reading, is_secure);
                let priority = here.map(|here| here.spec.priority);
                let is_deeper = |other: &Route| {
                    here.is_none_or(|here| reading.depth(&other.matcher) > reading.depth(&here.matcher))
                };
                // Nobody orders the routes of different ports, so a longer path counts like a higher priority.
                let there = self.best(named, &reading, !is_secure).filter(|there| {
                    Some(there.spec.priority) > priority
                        || is_deeper(there) && of_name().any(|route| Arc::ptr_eq(route, there))
                });
                // A refused route is the last of its priority, but still hides a shorter path.
                let tied = of_name().find(|other| {
                    other.is_refused()
                        && Some(other.spec.priority) == priority
                        && other.serves(is_secure)
                        && reading.matches(&other.matcher)
                        && is_deeper(other)
                });
                for guard in [here, there, tied].into_iter().flatten().filter(|route| route.is_guarded()) {
                    if !guards.iter().any(|known| Arc::ptr_eq(known, guard)) {
                        guards.push(Arc::clone(guard));
                    }
                }
            }
        }
        guards
    }

    /// Returns the first route that matches over HTTPS (`is_secure`) or HTTP. `named` lists the routes of the host.
    fn best(&self, named: &[usize], reading: &Reading<'_>, is_secure: bool) -> Option<&Arc<Route>> {
        let fits =
            |position: &usize| self.all[*position].serves(is_secure) && reading.matches(&self.all[*position].matcher);
        let named = named.iter().copied().find(fits);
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
            upstream: match backend.socket.as_str() {
                "" => upstreams.of_service(backend.service, backend.port, backend.scheme),
                socket => upstreams.of_dashboard(socket, backend.scheme),
            },
            sticky: backend.sticky.as_ref().map(|cookie| Sticky::new(cookie, backend.service)),
            requests: metrics.of_service(&backend.name),
        });
        let steps: Result<_, String> = spec.middlewares.iter().map(|step| Step::new(step, upstreams)).collect();
        let steps = steps.inspect_err(|problem| errors.push(format!("{}{problem}", spec.error_prefix())));
        let (mut compression, mut body_bytes_max) = (None, u64::MAX);
        for middleware in &spec.middlewares {
            match middleware {
                Middleware::Compress(settings) => compression = Some(settings.clone()),
                Middleware::LimitBody(bytes) => body_bytes_max = body_bytes_max.min(*bytes),
                _ => {}
            }
        }
        Self {
            spec: spec.clone(),
            matcher: matcher::normal(&spec.matcher),
            is_protected: spec.middlewares.iter().any(Middleware::protects),
            steps: steps.ok(),
            backend,
            compression,
            body_bytes_max,
        }
    }

    /// Returns whether the route only answers 503.
    pub fn is_refused(&self) -> bool {
        self.steps.is_none() || self.spec.is_refused()
    }

    /// Returns `/app/admin` for `/appadmin` if the route strips `/app`, because the task gets `/admin` for both.
    fn split_at_prefix(&self, path: &str) -> Option<String> {
        let prefixes = self.steps.iter().flatten().find_map(|step| match step {
            Step::StripPrefix(prefixes) => Some(prefixes),
            _ => None,
        })?;
        let (prefix, rest) = prefixes.iter().find_map(|prefix| Some((prefix, path.strip_prefix(prefix.as_str())?)))?;
        (!prefix.ends_with('/') && !rest.starts_with('/')).then(|| format!("{prefix}/{rest}"))
    }

    fn is_guarded(&self) -> bool {
        let has_lan_names = self.spec.backend.as_ref().is_some_and(|backend| !backend.lan_names.is_empty());
        self.is_protected || has_lan_names || self.is_refused()
    }

    fn serves(&self, is_secure: bool) -> bool {
        self.spec.entry_points != if is_secure { EntryPoints::Http } else { EntryPoints::Https }
    }

    /// Returns whether this HTTPS route serves what a refused route is about, so that port 80 can redirect to it.
    fn replaces(&self, refused: &Self) -> bool {
        !self.is_refused() && self.spec.priority >= refused.spec.priority
    }

    /// Returns whether this HTTP route gets a request whose TLS ended at a load balancer, although `secure` matches.
    fn is_meant_before(&self, secure: &Self) -> bool {
        let redirects = self.spec.middlewares.iter().any(|step| matches!(step, Middleware::RedirectToHttps { .. }));
        self.spec.priority > secure.spec.priority && !redirects
    }
}

#[cfg(test)]
mod tests;
