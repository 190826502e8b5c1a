//! Converts the labels of Traefik 2 and 3 to routes.

pub(super) mod expression;
mod middleware;
mod options;

use std::collections::BTreeMap;

use rswarm_types::edge::domain::{Tls, check_name, parse_port, parse_scheme};
use rswarm_types::edge::enables_traefik;
use rswarm_types::edge::rule::check_header;
use rswarm_types::edge::table::{Backend, EntryPoints, Matcher, Middleware, Route, StickyCookie};
use rswarm_types::service::Service;

use super::{Context, Entry, Origin, PRIORITY_STEP};
use options::{Options, split};

/// Maximum number of middlewares of a router, including those in chains. It also ends chains that contain themselves.
const MIDDLEWARES_MAX: usize = 64;

/// Traefik's labels on one service.
struct Labelled<'a> {
    service: &'a Service,
    is_enabled: bool,
    routers: BTreeMap<String, Options<'a>>,
    services: BTreeMap<String, Options<'a>>,
    middlewares: BTreeMap<String, Options<'a>>,
    rest: Options<'a>,
}

/// A service with its labels, among all others. Names of services and middlewares are valid in the whole cluster.
struct Reader<'a> {
    context: &'a Context<'a>,
    own: &'a Labelled<'a>,
    all: &'a [Labelled<'a>],
}

pub(super) fn entries(context: &Context<'_>, services: &[&Service]) -> Vec<Entry> {
    let all: Vec<Labelled<'_>> = services.iter().filter_map(|service| Labelled::of(service)).collect();
    let mut entries = Vec::new();
    for own in &all {
        let reader = Reader { context, own, all: &all };
        entries.extend(own.routers.iter().map(|(name, options)| reader.entry(name, options.clone())));
        entries.extend(own.unsupported());
    }
    entries
}

impl<'a> Labelled<'a> {
    fn of(service: &'a Service) -> Option<Self> {
        let mut rest = Options::of(&service.spec.labels);
        if rest.is_empty() || rest.flag("enable") == Ok(Some(false)) {
            return None;
        }
        Some(Self {
            service,
            is_enabled: enables_traefik(&service.spec),
            routers: rest.below("http.routers").into_named(),
            services: rest.below("http.services").into_named(),
            middlewares: rest.below("http.middlewares").into_named(),
            rest,
        })
    }

    /// Returns refused entries for routes that are not HTTP routers.
    fn unsupported(&self) -> Vec<Entry> {
        let mut rest = self.rest.clone();
        let mut refused = Vec::new();
        for protocol in ["tcp", "udp"] {
            for name in rest.below(&format!("{protocol}.routers")).into_named().into_keys() {
                refused.push((format!("{protocol} router {name}"), "the edge serves only HTTP; use --publish".into()));
            }
        }
        if let Some(rule) = rest.text("frontend.rule") {
            let hosts = rule.split(';').find_map(|part| part.trim().strip_prefix("Host:")).unwrap_or("NAME");
            let port = rest.text("port").map(|port| format!(":{port}")).unwrap_or_default();
            let flags: Vec<String> = split(hosts).iter().map(|host| format!("--domain {host}{port}")).collect();
            let has_login = !rest.below("frontend.auth").is_empty();
            let login = if has_login { ",auth=SECRET" } else { "" };
            let advice = format!("labels of Traefik 1 are not supported; use {}{login}", flags.join(" "));
            refused.push((rule.to_owned(), advice));
        }
        let defines_nothing = self.routers.is_empty() && self.services.is_empty() && self.middlewares.is_empty();
        if self.is_enabled && defines_nothing && refused.is_empty() {
            refused.push(("traefik.enable".into(), "no label traefik.http.routers.NAME.rule; add one".into()));
        }
        refused.into_iter().map(|(name, why)| Entry { refusal: Some(why), ..Entry::new(name, self.service) }).collect()
    }
}

impl<'a> Reader<'a> {
    fn entry(&self, router: &str, options: Options<'_>) -> Entry {
        let mut entry = Entry::new(format!("router {router}"), self.own.service);
        if let Err(problem) = self.read_router(router, options, &mut entry) {
            entry.refuse(problem);
        }
        entry
    }

    fn read_router(&self, router: &str, mut options: Options<'_>, entry: &mut Entry) -> Result<(), String> {
        let rule = options.text("rule").ok_or("the router has no rule")?;
        let mut budget = MIDDLEWARES_MAX;
        let middlewares =
            self.middlewares(self.own.service, &options.list("middlewares"), &mut budget, &mut entry.notes);
        let mut tls = options.below("tls");
        let has_options = !tls.is_empty();
        let has_tls = tls.flag("").map(|flag| flag.unwrap_or(has_options));
        let entry_points = has_tls.and_then(|has_tls| entry_points(&options.list("entrypoints"), has_tls));
        let length = i64::try_from(rule.len()).unwrap_or_default();
        let priority = options.number("priority").map(|given| given.filter(|given| *given != 0).unwrap_or(length));
        let parsed = expression::parse(rule);

        // The route exists before anything is refused, so that no wider route answers for this one. If it is not even
        // clear which requests the router gets, only a possible login justifies blocking all that it might get.
        let may_protect = middlewares.as_ref().map_or(true, |steps| steps.iter().any(Middleware::protects));
        let is_clear = self.own.is_enabled && parsed.as_ref().is_ok_and(|parsed| parsed.is_exact);
        entry.origin = Origin::Unreadable;
        entry.route = (is_clear || may_protect).then(|| Route {
            name: format!("{router}@{}", self.own.service.spec.name),
            matcher: parsed.as_ref().map_or(Matcher::And(Vec::new()), |parsed| parsed.matcher.clone()),
            priority: priority.clone().unwrap_or(i64::MAX).saturating_mul(PRIORITY_STEP),
            entry_points: entry_points.clone().unwrap_or(EntryPoints::Both),
            middlewares: Vec::new(),
            backend: None,
        });
        let parsed = parsed?;
        entry.name = match &parsed.matcher {
            Matcher::Host(name) => name.clone(),
            _ => rule.to_owned(),
        };
        entry.hosts = parsed.hosts;
        if !self.own.is_enabled {
            return Err("the label traefik.enable=true is missing".into());
        }
        if entry_points? == EntryPoints::Http {
            entry.name.insert_str(0, "http://");
        } else {
            entry.tls = Tls::Automatic;
        }
        priority?;
        let (None, Some(route)) = (&parsed.unsupported, &mut entry.route) else {
            return Err(parsed.unsupported.unwrap_or_default());
        };
        let service = options.text("service");
        // Traefik's dashboard often has only a path, such as `/api`, which must not block that path of all domains.
        if !entry.hosts.is_empty() || service.is_none_or(|name| name == "noop@internal" || !name.ends_with("@internal"))
        {
            entry.origin = Origin::Exact;
        }
        entry.other_names = certificate_names(tls)?;
        route.backend = self.backend(service, &mut entry.notes)?;
        route.middlewares = middlewares?;
        options.text("rulesyntax");
        options.finish()
    }

    /// Returns the definition of a service or middleware. The router's own service takes precedence.
    fn find(
        &self,
        author: &Service,
        name: &str,
        kind: impl Fn(&'a Labelled<'a>) -> &'a BTreeMap<String, Options<'a>>,
    ) -> Result<Option<(&'a Service, Options<'a>)>, String> {
        let name = name.strip_suffix("@docker").or_else(|| name.strip_suffix("@swarm")).unwrap_or(name);
        let defined = |labelled: &'a Labelled<'a>| Some((labelled.service, kind(labelled).get(name)?.clone()));
        if let Some(own) = defined(self.own).filter(|(service, _)| service.id == author.id) {
            return Ok(Some(own));
        }
        // Only the nearest definitions count: the author's own, then those of its stack, then all others.
        let distance = |other: &Service| (other.id != author.id, !is_same_stack(other, author));
        let found = || self.all.iter().filter(|labelled| labelled.is_enabled).filter_map(defined);
        let nearest = found().map(|(service, _)| distance(service)).min();
        let mut all = found().filter(|(service, _)| Some(distance(service)) == nearest);
        let Some(first) = all.next() else { return Ok(None) };
        match all.find(|(_, other)| *other != first.1) {
            Some((other, _)) => Err(format!(
                "services \"{}\" and \"{}\" define \"{name}\" differently",
                first.0.spec.name, other.spec.name
            )),
            None => Ok(Some(first)),
        }
    }

    fn backend(&self, name: Option<&str>, notes: &mut Vec<String>) -> Result<Option<Backend>, String> {
        let (service, mut all) = match name.map(str::to_ascii_lowercase).as_deref() {
            Some("noop@internal") => return Ok(None),
            Some(name) if name.ends_with("@internal") => return Err(format!("{name} is a part of Traefik itself")),
            Some(name) => self.find(self.own.service, name, |labelled| &labelled.services)?.ok_or_else(|| {
                format!("no label traefik.http.services.{name}.loadbalancer.server.port defines the router's service")
            })?,
            None if self.own.services.len() > 1 => return Err("the router must name one of several services".into()),
            None => (self.own.service, self.own.services.values().next().cloned().unwrap_or_default()),
        };
        let mut options = all.below("loadbalancer");
        if !options.below("healthcheck").is_empty() {
            notes.push("loadbalancer.healthcheck is ignored: the edge uses the service's own health check".into());
        }
        if !options.below("responseforwarding").is_empty() {
            notes.push("loadbalancer.responseforwarding is ignored: the edge never delays a response".into());
        }
        let port = options.text("server.port").map_or(Ok(0), parse_port)?;
        let backend = Backend {
            scheme: parse_scheme(options.text("server.scheme").unwrap_or("http"))?,
            replaces_host: options.flag("passhostheader")? == Some(false),
            sticky: sticky(options.below("sticky"))?,
            ..self.context.backend(service, port)?
        };
        options.finish().and(all.finish()).map(|()| Some(backend))
    }

    fn middlewares(
        &self,
        author: &Service,
        names: &[&str],
        budget: &mut usize,
        notes: &mut Vec<String>,
    ) -> Result<Vec<Middleware>, String> {
        let mut steps = Vec::new();
        for name in names.iter().map(|name| name.to_ascii_lowercase()) {
            *budget = budget.checked_sub(1).ok_or(format!("the router has more than {MIDDLEWARES_MAX} middlewares"))?;
            let plain = name.split('@').next().unwrap_or_default();
            let rule = self.context.named_rule(plain);
            let found = self.find(author, &name, |labelled| &labelled.middlewares)?;
            // Another stack's label must not replace a rule of the cluster, unless the name asks for a label.
            if let Some((owner, mut options)) =
                found.filter(|(owner, _)| rule.is_none() || name != plain || is_same_stack(owner, author))
            {
                // The owner is often Traefik itself, which the user is about to remove.
                if owner.id != self.own.service.id {
                    notes.push(format!(
                        "needs service \"{}\", whose labels define the middleware \"{plain}\"",
                        owner.spec.name
                    ));
                }
                let chain = options.list("chain.middlewares");
                steps.extend(match options.is_empty() {
                    true => self.middlewares(owner, &chain, budget, notes)?,
                    false if !chain.is_empty() => return Err(format!("middleware \"{plain}\" has several types")),
                    false => middleware::convert(self.context, owner, options, notes)
                        .map_err(|why| format!("middleware \"{plain}\": {why}"))?,
                });
            } else if let Some(rule) = rule {
                steps.extend(rule?);
            } else if is_redirect(plain) {
                steps.push(Middleware::RedirectToHttps { is_permanent: true });
            } else {
                return Err(format!("middleware \"{name}\" is unknown; define it: rswarm edge rule create {plain} …"));
            }
        }
        Ok(steps)
    }
}

fn is_same_stack(a: &Service, b: &Service) -> bool {
    a.spec.stack() == b.spec.stack()
}

/// Returns whether the name of an unknown middleware says that it redirects to HTTPS, and nothing else.
fn is_redirect(name: &str) -> bool {
    let words = ["redirect", "https", "http", "ssl", "tls", "scheme", "to", "force", "permanent", "-", "_"];
    name.contains("redirect") && words.iter().fold(name.to_owned(), |rest, word| rest.replace(word, "")).is_empty()
}

fn entry_points(names: &[&str], has_tls: bool) -> Result<EntryPoints, String> {
    let (mut has_http, mut has_https) = (names.is_empty(), names.is_empty());
    for name in names {
        match name.to_ascii_lowercase().as_str() {
            "web" | "http" => has_http = true,
            "websecure" | "web-secure" | "https" => has_https = true,
            _ => return Err(format!("entry point \"{name}\" is unknown; must be web, http, websecure or https")),
        }
    }
    Ok(match (has_http && !has_tls, has_https) {
        (false, _) => EntryPoints::Https,
        (true, false) => EntryPoints::Http,
        (true, true) => EntryPoints::Both,
    })
}

/// Returns the names in `tls.domains[i].main` and `.sans`.
fn certificate_names(mut tls: Options<'_>) -> Result<Vec<String>, String> {
    tls.text("certresolver");
    // The default options also apply to a router without this label.
    if let Some(other) = tls.text("options").filter(|name| name.split('@').next() != Some("default")) {
        return Err(format!("not supported: tls.options={other}"));
    }
    let mut names = Vec::new();
    for number in 0.. {
        let mut domain = tls.below(&format!("domains[{number}]"));
        if domain.is_empty() {
            break;
        }
        for name in [domain.list("main"), domain.list("sans")].concat() {
            names.push(check_name(name)?);
        }
        domain.finish()?;
    }
    tls.finish().map(|()| names)
}

fn sticky(mut options: Options<'_>) -> Result<Option<StickyCookie>, String> {
    let has_options = !options.is_empty();
    let is_on = options.flag("")?.or(options.flag("cookie")?).unwrap_or(has_options);
    let name = options.text("cookie.name").filter(|name| !name.is_empty());
    let same_site = options.text("cookie.samesite").unwrap_or_default().to_ascii_lowercase();
    if !["", "none", "lax", "strict"].contains(&same_site.as_str()) {
        return Err(format!("sticky.cookie.samesite is \"{same_site}\"; must be none, lax or strict"));
    }
    let cookie = StickyCookie {
        name: name.map_or(Ok(String::new()), |name| match check_header(name, "") {
            Ok((name, _)) => Ok(name),
            Err(_) => Err(format!("\"{name}\" is not the name of a cookie")),
        })?,
        is_secure: options.flag("cookie.secure")?.unwrap_or_default(),
        is_http_only: options.flag("cookie.httponly")?.unwrap_or_default(),
        same_site,
    };
    options.finish().map(|()| is_on.then_some(cookie))
}
