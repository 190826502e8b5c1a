//! Converts domains and rules in rswarm's own syntax to routes.

use rswarm_store::State;
use rswarm_types::ServiceId;
use rswarm_types::edge::domain::{self, Domain, Tls};
use rswarm_types::edge::guards::serving;
use rswarm_types::edge::rule::{Rule, url_host};
use rswarm_types::edge::table::{
    Backend, BasicAuth, Compression, Confidential, EntryPoints, ForwardAuth, Matcher, Middleware, Route, StickyCookie,
};
use rswarm_types::edge::{REACH_LABEL, has_routes, htpasswd, path};
use rswarm_types::service::Service;
use rswarm_types::spec::STACK_LABEL;

use super::{Context, Entry, Origin, PRIORITY_STEP, host_matcher};

const DAMAGED: &str = "a password hash is incomplete or damaged; create it again: htpasswd -nB NAME";

/// The domains of all services, with the oldest service last.
type Domains<'a> = [(Domain, &'a Service)];

pub(super) fn entries(context: &Context<'_>, services: &[&Service]) -> Vec<Entry> {
    let domains = |service: &Service| domain::of_labels(&service.spec.labels).into_iter();
    let all: Vec<_> = services.iter().rev().flat_map(|own| domains(own).map(move |one| (one, *own))).collect();
    services.iter().flat_map(|service| of_service(context, &all, service)).collect()
}

fn of_service(context: &Context<'_>, all: &Domains<'_>, service: &Service) -> Vec<Entry> {
    let mut entries = Vec::new();
    for (key, text) in domain::labels(&service.spec.labels) {
        match domain::parse(text) {
            Ok(domains) => entries.extend(domains.iter().map(|domain| entry(context, all, service, domain))),
            // Releases without an edge accepted any value.
            Err(error) => {
                let routes: Vec<Route> = domain::places(text).iter().map(|place| bare_route(service, place)).collect();
                let route = routes.iter().map(|route| route.priority).max().map(|priority| Route {
                    name: format!("{key}@{}", service.spec.name),
                    matcher: Matcher::Or(routes.into_iter().map(|route| route.matcher).collect()),
                    priority,
                    entry_points: EntryPoints::Both,
                    middlewares: Vec::new(),
                    backend: None,
                });
                let (refusal, origin) = (Some(error.problem), Origin::Unreadable);
                entries.push(Entry { refusal, route, origin, is_domain: true, ..Entry::new(key.clone(), service) });
            }
        }
    }
    entries
}

/// Returns the route of a domain without its steps and its service.
fn bare_route(service: &Service, domain: &Domain) -> Route {
    let host = host_matcher(&domain.name);
    Route {
        name: format!("{domain}@{}", service.spec.name),
        matcher: match domain.path.as_str() {
            "" => host,
            path => Matcher::And(vec![host, Matcher::PathBelow(path.into())]),
        },
        priority: priority(domain),
        entry_points: if domain.tls == Tls::Off { EntryPoints::Http } else { EntryPoints::Https },
        middlewares: Vec::new(),
        backend: None,
    }
}

fn entry(context: &Context<'_>, all: &Domains<'_>, service: &Service, domain: &Domain) -> Entry {
    let (mut route, mut refusal) = (bare_route(service, domain), None);
    match middlewares(context, all, service, domain).and_then(|steps| Ok((steps, backend(context, service, domain)?))) {
        Ok(parts) => (route.middlewares, route.backend) = parts,
        Err(problem) => refusal = Some(problem),
    }
    let (hosts, tls) = (vec![domain.name.clone()], domain.tls.clone());
    let is_tls_default = domain.is_tls_default == Some(true);
    Entry {
        hosts,
        tls,
        route: Some(route),
        refusal,
        is_tls_default,
        is_domain: true,
        ..Entry::new(domain.to_string(), service)
    }
}

/// Returns the priority that Traefik gives the equivalent rule, which is its length. The longest path therefore wins,
/// also between both kinds of routes. Wildcards rank below all names.
fn priority(domain: &Domain) -> i64 {
    let length = |text: &str| i64::try_from(text.len()).unwrap_or(i64::MAX);
    let path =
        if domain.path.is_empty() { 0 } else { length(" && PathPrefix(``)") + length(&path::normal(&domain.path)) };
    match domain.name.starts_with('*') {
        true => length("Host(``)") * PRIORITY_STEP + path,
        false => (length("Host(``)") + length(&domain.name) + path) * PRIORITY_STEP,
    }
}

fn backend(context: &Context<'_>, service: &Service, domain: &Domain) -> Result<Option<Backend>, String> {
    if !domain.redirect_to.is_empty() {
        return Ok(None);
    }
    let cookie = || StickyCookie {
        name: String::new(),
        is_secure: domain.tls != Tls::Off,
        is_http_only: true,
        same_site: "lax".into(),
    };
    let (scheme, drain, sticky) = (domain.scheme, domain.drain, domain.is_sticky.then(cookie));
    Ok(Some(Backend { scheme, drain, sticky, ..context.backend(service, domain.port)? }))
}

/// Returns the steps of a domain's rules and options. A path with any of these also gets the list, login and headers of
/// the next shorter path, unless it has its own. A bare path is an exception from them.
fn checks(
    context: &Context<'_>,
    domains: &Domains<'_>,
    service: &Service,
    domain: &Domain,
) -> Result<Vec<Middleware>, String> {
    let mut own = Vec::new();
    for name in &domain.rules {
        let missing = || Err(format!("rule \"{name}\" not found; create it with: rswarm edge rule create {name} …"));
        own.extend(context.named_rule(name).unwrap_or_else(missing)?);
    }
    own.extend(context.rule(&domain.own, Some(service))?);
    let is_bare = own.is_empty() && domain.own == Rule::default();
    let Some((parent, owner)) = domain.parent().filter(|_| !is_bare).and_then(|above| serving(domains, &above)) else {
        return Ok(own);
    };
    let inherited = checks(context, domains, owner, parent).map_err(|why| format!("{parent}: {why}"))?;
    let is_list = |step: &Middleware| matches!(step, Middleware::AllowClients(_));
    let is_login = |step: &Middleware| matches!(step, Middleware::BasicAuth(_) | Middleware::ForwardAuth(_));
    let (has_list, has_login) = (own.iter().any(is_list), own.iter().any(is_login));
    let (mut all, mut later) = (Vec::new(), Vec::new());
    for step in inherited {
        match step {
            Middleware::Headers { request, response } => later.push(headers_beside(&own, request, response)),
            step if is_list(&step) && !has_list => all.push(step),
            step if is_login(&step) && !has_login => later.push(step),
            _ => {}
        }
    }
    // The path's limits come before the login, so that they also apply to wrong passwords.
    let is_limit = |step: &Middleware| is_list(step) || matches!(step, Middleware::RateLimit { .. });
    let rest = own.split_off(own.iter().rposition(is_limit).map_or(0, |at| at + 1));
    all.extend(own.into_iter().chain(later).chain(rest));
    Ok(all)
}

/// Returns a step with those headers that the steps in `own` do not set.
fn headers_beside(
    own: &[Middleware],
    mut request: Vec<(String, String)>,
    mut response: Vec<(String, String)>,
) -> Middleware {
    for step in own {
        let Middleware::Headers { request: own_request, response: own_response } = step else { continue };
        for (inherited, own) in [(&mut request, own_request), (&mut response, own_response)] {
            inherited.retain(|(name, _)| !own.iter().any(|(other, _)| other.eq_ignore_ascii_case(name)));
        }
    }
    Middleware::Headers { request, response }
}

fn middlewares(
    context: &Context<'_>,
    domains: &Domains<'_>,
    service: &Service,
    domain: &Domain,
) -> Result<Vec<Middleware>, String> {
    let mut all = checks(context, domains, service, domain)?;
    if !domain.redirect_to.is_empty() {
        all.push(Middleware::RedirectToHost { host: domain.redirect_to.clone(), is_permanent: true });
    }
    if domain.strips_path {
        all.push(Middleware::StripPrefix(vec![domain.path.clone()]));
    }
    Ok(all)
}

impl Context<'_> {
    /// Returns the steps of one of the cluster's rules. `None` if it does not exist.
    pub(super) fn named_rule(&self, name: &str) -> Option<Result<Vec<Middleware>, String>> {
        let rules = &self.settings.rules;
        let any_case = || rules.iter().find(|(key, _)| key.eq_ignore_ascii_case(name)).map(|(_, text)| text);
        let rule = Rule::parse(rules.get(name).or_else(any_case)?).map_err(|error| error.problem);
        Some(rule.and_then(|rule| self.rule(&rule, None)).map_err(|why| format!("rule \"{name}\": {why}")))
    }

    /// Returns the steps of a rule. Limits come before logins, so that they also apply to wrong passwords.
    fn rule(&self, rule: &Rule, author: Option<&Service>) -> Result<Vec<Middleware>, String> {
        let mut all = Vec::new();
        if !rule.allow.is_empty() {
            all.push(Middleware::AllowClients(rule.allow.clone()));
        }
        all.extend(rule.rate.map(|(average, period)| Middleware::RateLimit { average, period, burst: average }));
        if !rule.auth.is_empty() {
            let users = users_in_secret(self.state, &rule.auth)?;
            all.push(Middleware::BasicAuth(BasicAuth { users, ..BasicAuth::default() }));
        }
        if !rule.forward_auth.is_empty() {
            all.push(Middleware::ForwardAuth(ForwardAuth {
                address: rule.forward_auth.clone(),
                service: self.service_of_url(&rule.forward_auth, author)?,
                request_headers: Vec::new(),
                response_headers: rule.forward_auth_headers.clone(),
            }));
        }
        if !rule.request_headers.is_empty() || !rule.response_headers.is_empty() {
            let (request, response) = (rule.request_headers.clone(), rule.response_headers.clone());
            all.push(Middleware::Headers { request, response });
        }
        all.extend(rule.body_bytes_max.map(Middleware::LimitBody));
        all.extend((rule.compresses == Some(true)).then(|| Middleware::Compress(Compression::default())));
        Ok(all)
    }

    /// Returns the service that a URL names, by its full name or by its name in the stack of `author`, whose labels
    /// contain the URL. A rule of the cluster has no such author. Returns `None` for a host outside the cluster.
    pub(super) fn service_of_url(&self, url: &str, author: Option<&Service>) -> Result<Option<ServiceId>, String> {
        let host = url_host(url).unwrap_or_default();
        let named = |name: &str| self.state.find_service(name).ok().filter(|service| service.spec.name == name);
        let in_stack = author.and_then(|author| author.spec.labels.get(STACK_LABEL)).and_then(|stack| {
            named(&format!("{stack}_{host}"))
                .filter(|found| found.spec.labels.get(STACK_LABEL).is_none_or(|its| its == stack))
        });
        match in_stack.or_else(|| named(host)) {
            Some(service) if has_routes(&service.spec, self.settings) => Ok(Some(service.id)),
            Some(service) => Err(format!(
                "the edge cannot reach service \"{0}\" for logins: rswarm service update --label-add {REACH_LABEL}=true {0}",
                service.spec.name
            )),
            None if host.contains(['.', ':']) => Ok(None),
            None => Err(format!("service \"{host}\", which checks logins, not found; use its full name")),
        }
    }
}

/// Checks that the secret of a rule exists and is usable.
///
/// # Errors
/// Returns the problem.
pub fn check_rule(state: &State, rule: &Rule) -> Result<(), String> {
    if rule.auth.is_empty() {
        return Ok(());
    }
    // A file that is in use keeps serving its intact users, but a new use is refused.
    match htpasswd::parse(&users_in_secret(state, &rule.auth)?.0)?.iter().find(|(_, hash)| hash.is_damaged()) {
        Some(_) => Err(format!("secret \"{}\": {DAMAGED}", rule.auth)),
        None => Ok(()),
    }
}

fn users_in_secret(state: &State, name: &str) -> Result<Confidential, String> {
    let text = String::from_utf8_lossy(crate::secret(state, name)?);
    users(text.lines()).map_err(|why| format!("secret \"{name}\": {why}"))
}

/// Returns the lines of an htpasswd file. Errors never contain them.
pub(super) fn users<'a>(lines: impl Iterator<Item = &'a str>) -> Result<Confidential, String> {
    let mut lines: Vec<&str> = lines.map(str::trim).collect();
    let users = htpasswd::parse(lines.join("\n").as_bytes())?;
    if users.is_empty() {
        return Err("each user must be NAME:HASH with a bcrypt, apr1 or {SHA} hash, as from htpasswd -nB NAME".into());
    }
    if users.iter().all(|(_, hash)| hash.is_damaged()) {
        return Err(DAMAGED.into());
    }
    lines.retain(|line| !line.is_empty() && !line.starts_with('#'));
    Ok(Confidential(lines.join("\n").as_bytes().into()))
}
