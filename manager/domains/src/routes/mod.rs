//! Computes the routes that the services of a cluster ask for. Pure.

mod claims;
pub(crate) mod dashboard;
mod own;
mod traefik;

use std::collections::BTreeMap;

use rswarm_store::State;
use rswarm_types::ServiceId;
use rswarm_types::edge::domain::{self, Domain, Tls, covers, is_private};
use rswarm_types::edge::path;
use rswarm_types::edge::settings::EdgeSpec;
use rswarm_types::edge::table::{Backend, Certificate, Matcher, Route};
use rswarm_types::service::Service;
use rswarm_types::sort::SortExt;
use rswarm_types::spec::{Protocol, STACK_LABEL, ServiceSpec};

use crate::pki;

pub(crate) use claims::redirects;
pub use own::check_rule;

// For the fuzz targets.
#[doc(hidden)]
pub use traefik::expression::parse as parse_traefik_rule;

/// Traefik's priorities are multiplied by this factor, which leaves room for the paths of wildcards between them.
const PRIORITY_STEP: i64 = 10_000;
const EDGE_IS_OFF: &str = "the edge is off: rswarm swarm update --edge on";

/// Routes of a cluster, and the certificates that they need.
#[derive(Clone, Debug, Default)]
pub struct Routing {
    /// The dashboard, then domains, then Traefik's routers, each with the oldest service first.
    pub entries: Vec<Entry>,
    /// Certificates by name. A name that a wildcard covers has none of its own.
    pub sources: BTreeMap<String, Source>,
}

/// A domain, or a router in Traefik's labels.
#[derive(Clone, Debug)]
pub struct Entry {
    /// Host name with the path, or Traefik's rule.
    pub name: String,
    pub service: ServiceId,
    pub service_name: String,
    /// Host names and wildcards that the route serves.
    pub hosts: Vec<String>,
    /// Further names to get certificates for.
    pub other_names: Vec<String>,
    pub tls: Tls,
    /// For a refused entry, this route has no service and answers 503. Otherwise, a wider route without the login
    /// would get its requests.
    pub route: Option<Route>,
    /// Reason for display if the edge does not serve the entry.
    pub refusal: Option<String>,
    /// Labels that have no effect.
    pub notes: Vec<String>,
    /// Clients that send no name are to get the certificate of this entry.
    pub is_tls_default: bool,
    is_domain: bool,
    origin: Origin,
}

/// How much of an entry's labels was understood.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum Origin {
    /// The route has the requests, ports and priority that the labels ask for.
    Exact,
    /// The route only covers what the labels may mean. It hides wider routes, but owns no name or path.
    Unreadable,
}

/// Source of a certificate.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum Source {
    Acme,
    Internal,
    /// The user's own certificate, with the name of its secret.
    Secret(String, pki::OwnCertificate),
}

/// State and settings that a service's routes depend on.
struct Context<'a> {
    state: &'a State,
    settings: &'a EdgeSpec,
}

impl Routing {
    pub fn of(state: &State) -> Self {
        let Some(cluster) = state.cluster() else { return Self::default() };
        let context = Context { state, settings: &cluster.spec.edge };
        let mut services: Vec<&Service> = state.edge_services().map(AsRef::as_ref).filter(|s| !s.removing).collect();
        services.order_by_key(|service| (service.meta.created_at, &service.spec.name));
        let mut entries = own::entries(&context, &services);
        if context.settings.reads_traefik_labels {
            entries.extend(traefik::entries(&context, &services));
        }
        if context.settings.is_off {
            entries.iter_mut().for_each(|entry| entry.refuse(EDGE_IS_OFF));
        }
        claims::refuse_conflicts(&mut entries);
        claims::confine_unreadable(&mut entries);
        claims::protect_domains(&mut entries);
        dashboard::claim(&cluster.spec, &mut entries);
        let sources = sources(&context, &mut entries);
        for entry in entries.iter_mut().filter(|entry| entry.is_tls_default && entry.refusal.is_none()).skip(1) {
            entry.is_tls_default = false;
            entry.notes.push("tls_default is ignored: an earlier domain has it".into());
        }
        let mut routing = Self { entries, sources };
        dashboard::note_shared_key(&mut routing);
        routing
    }

    /// Returns the entry of the dashboard's domain.
    pub fn dashboard(&self) -> Option<&Entry> {
        self.entries.first().filter(|entry| entry.is_dashboard())
    }

    /// Checks that a new domain of a service takes nothing from another service. Services of one stack may agree on a
    /// new certificate.
    ///
    /// # Errors
    /// Returns the problem.
    pub fn check_new(&self, state: &State, spec: &ServiceSpec, domain: &Domain) -> Result<(), String> {
        if self.dashboard().is_some_and(|entry| entry.name == domain.name) {
            return Err(format!("{} belongs to the dashboard; use another name", domain.name));
        }
        let is_other = |entry: &&Entry| entry.service_name != spec.name;
        let (written, normal) = (domain.to_string(), path::normal(&domain.to_string()));
        // The state itself refuses the same spelling, and lets the services of a stack swap domains.
        let respells = |entry: &&Entry| entry.is_domain && entry.name != written && path::normal(&entry.name) == normal;
        if let Some(entry) = self.entries.iter().filter(is_other).find(respells) {
            return Err(format!("it is the same as {} of service \"{}\"", entry.name, entry.service_name));
        }
        let stack = spec.labels.get(STACK_LABEL);
        let stack_of = |entry: &Entry| state.service(entry.service)?.spec.labels.get(STACK_LABEL);
        let is_foreign = |entry: &&Entry| is_other(entry) && (stack.is_none() || stack != stack_of(entry));
        let default = self.served().filter(is_foreign).find(|entry| entry.is_tls_default);
        if let Some(entry) = default.filter(|_| domain.is_tls_default == Some(true)) {
            return Err(format!("{} of service \"{}\" already has tls_default", entry.name, entry.service_name));
        }
        let users_of = |name: &String| self.served().filter(|e| e.tls != Tls::Off && e.hosts.contains(name)).collect();
        let mut users: Vec<&Entry> = users_of(&domain.name);
        // A service that takes a whole name from a wildcard also takes its certificate.
        let has_name =
            || domain::of_labels(&spec.labels).iter().any(|own| own.name == domain.name && own.path.is_empty());
        if users.is_empty() && !domain.path.is_empty() && !has_name() {
            users = wildcard_of(&domain.name).as_ref().map(users_of).unwrap_or_default();
        }
        let Some((_, source)) = self.source_of(&domain.name).filter(|(_, source)| !source.satisfies(&domain.tls))
        else {
            return Ok(());
        };
        let chooser = users.iter().find(|entry| entry.tls != Tls::Automatic && source.satisfies(&entry.tls));
        match chooser.or(users.first()).copied().filter(is_foreign) {
            Some(Entry { service_name, .. }) => Err(format!(
                "the certificate of {} belongs to service \"{service_name}\"; leave out tls, or change it there",
                domain.name
            )),
            None => Ok(()),
        }
    }

    /// Returns the entries that the edge serves.
    pub fn served(&self) -> impl Iterator<Item = &Entry> {
        self.entries.iter().filter(|entry| entry.refusal.is_none())
    }

    /// Returns the name and the source of the certificate that serves a host name.
    pub fn source_of(&self, host: &str) -> Option<(&String, &Source)> {
        self.sources.get_key_value(host).or_else(|| self.sources.get_key_value(&wildcard_of(host)?))
    }
}

impl Source {
    /// Returns whether a domain with this setting gets what it asks for.
    fn satisfies(&self, tls: &Tls) -> bool {
        match (tls, self) {
            (Tls::Secret(wanted), Self::Secret(name, _)) => wanted == name,
            (Tls::Off | Tls::Automatic, _) | (Tls::Acme, Self::Acme) | (Tls::Internal, Self::Internal) => true,
            _ => false,
        }
    }

    /// Returns the user's own certificate, as the edge shows it for a name.
    pub(crate) fn own(&self, name: &str) -> Option<Certificate> {
        let Self::Secret(_, own) = self else { return None };
        Some(Certificate { names: vec![name.to_owned()], chain: own.chain.clone(), key: own.key.clone() })
    }
}

impl Entry {
    fn new(name: String, service: &Service) -> Self {
        Self {
            name,
            service: service.id,
            service_name: service.spec.name.clone(),
            hosts: Vec::new(),
            other_names: Vec::new(),
            tls: Tls::Off,
            route: None,
            refusal: None,
            notes: Vec::new(),
            is_tls_default: false,
            is_domain: false,
            origin: Origin::Exact,
        }
    }

    pub fn is_dashboard(&self) -> bool {
        self.service == ServiceId::NONE
    }

    fn refuse(&mut self, reason: impl Into<String>) {
        self.refusal.get_or_insert(reason.into());
        if let Some(route) = &mut self.route {
            (route.backend, route.middlewares) = (None, Vec::new());
        }
    }
}

impl Context<'_> {
    /// Returns a service as the target of a route. `port` 0 = the default.
    fn backend(&self, service: &Service, port: u16) -> Result<Backend, String> {
        let network = |target: &str| self.state.network(target.parse().ok()?);
        let mut networks = service.spec.task.networks.iter().filter_map(|attachment| network(&attachment.target));
        if let Some(alone) = networks.find(|network| matches!(network.spec.name.as_str(), "host" | "none")) {
            return Err(format!("the edge cannot reach tasks on the network {}", alone.spec.name));
        }
        let port = if port == 0 { self.default_port(service) } else { port };
        let (name, can_sleep) = (service.spec.name.clone(), service.spec.can_sleep());
        let balance = service.spec.endpoint.balance;
        Ok(Backend { service: service.id, name, port, can_sleep, balance, ..Backend::default() })
    }

    /// Returns the target of the only published TCP port, else the only TCP port that the image exposes, else 80.
    fn default_port(&self, service: &Service) -> u16 {
        let mut targets = service.ports.iter().filter(|port| port.protocol == Protocol::Tcp).map(|port| port.target);
        let published = targets.next().filter(|first| targets.all(|other| other == *first));
        let exposed = || {
            // A canary with another port must not cut the old tasks off. Rejected ones stay while the service sleeps.
            let tasks = self.state.tasks_of_service(service.id).filter(|task| !service.has_rejected(task.spec_version));
            let started = tasks.filter(|task| task.running_since.0 != 0);
            let canaries = service.traffic_split().filter(|split| split.percent != Some(100));
            let is_old = |version| canaries.as_ref().is_none_or(|split| split.spec_version != version);
            let newest = started.max_by_key(|task| (is_old(task.spec_version), task.spec_version, task.running_since));
            Some(newest.map_or(service.image_port, |task| task.status.image_port)).filter(|port| *port != 0)
        };
        published.or_else(exposed).unwrap_or(80)
    }
}

/// Returns the certificates to use. If routes disagree about a name, a secret wins, then another choice, and
/// otherwise the first route. [`Routing::check_new`] keeps a service from overruling another one.
fn sources(context: &Context<'_>, entries: &mut [Entry]) -> BTreeMap<String, Source> {
    let mut sources = BTreeMap::new();
    for entry in entries.iter_mut().filter(|entry| entry.refusal.is_none()) {
        let (Tls::Secret(secret), Some(host)) = (&entry.tls, entry.hosts.first()) else { continue };
        match own_certificate(context.state, secret, host) {
            Ok(own) => drop(sources.entry(host.clone()).or_insert(Source::Secret(secret.clone(), own))),
            Err(problem) => entry.refuse(problem),
        }
    }
    let (automatic, chosen): (Vec<&Entry>, Vec<&Entry>) =
        entries.iter().filter(|entry| entry.refusal.is_none()).partition(|entry| entry.tls == Tls::Automatic);
    for entry in chosen.into_iter().chain(automatic) {
        for name in entry.hosts.iter().chain(&entry.other_names) {
            let source = match entry.tls {
                Tls::Off | Tls::Secret(_) => continue,
                Tls::Internal => Source::Internal,
                Tls::Automatic if is_private(name) => Source::Internal,
                Tls::Automatic | Tls::Acme => Source::Acme,
            };
            sources.entry(name.clone()).or_insert(source);
        }
    }
    for entry in entries.iter_mut().filter(|entry| entry.refusal.is_none()) {
        if entry.hosts.first().and_then(|host| sources.get(host)).is_some_and(|source| !source.satisfies(&entry.tls)) {
            entry.notes.push("tls is ignored: another domain has chosen the certificate of this name".into());
        }
    }
    // Without a way to set DNS records, the wildcard never arrives, so its names need their own certificates.
    let can_get_wildcards = !context.settings.acme.dns.is_empty();
    let is_covered = |name: &str| {
        let wildcard = wildcard_of(name).and_then(|wildcard| sources.get(&wildcard));
        can_get_wildcards && wildcard == Some(&Source::Acme) && sources.get(name) == Some(&Source::Acme)
    };
    // The dashboard keeps its own certificate, because workers have the key of a wildcard.
    let is_of_dashboard = |name: &str| entries.first().is_some_and(|entry| entry.is_dashboard() && entry.name == name);
    let covered: Vec<String> =
        sources.keys().filter(|name| is_covered(name) && !is_of_dashboard(name)).cloned().collect();
    covered.iter().for_each(|name| drop(sources.remove(name)));
    sources
}

/// Returns the certificate in a secret.
///
/// # Errors
/// Returns the problem if the edge cannot use the certificate for `host`.
pub fn own_certificate(state: &State, secret: &str, host: &str) -> Result<pki::OwnCertificate, String> {
    let own = pki::read_own(crate::secret(state, secret)?).map_err(|why| format!("secret \"{secret}\" {why}"))?;
    if own.names.iter().any(|name| covers(name, host)) {
        return Ok(own);
    }
    Err(format!("the certificate in secret \"{secret}\" is not valid for {host}, only for: {}", own.names.join(", ")))
}

/// Returns the wildcard that covers a name. `None` for wildcards and for names without a dot.
fn wildcard_of(name: &str) -> Option<String> {
    name.split_once('.').filter(|(first, _)| *first != "*").map(|(_, parent)| format!("*.{parent}"))
}

fn host_matcher(name: &str) -> Matcher {
    name.strip_prefix("*.").map_or_else(|| Matcher::Host(name.into()), |parent| Matcher::WildcardHost(parent.into()))
}

#[cfg(test)]
mod tests;
