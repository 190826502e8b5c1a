//! API calls for the edge's domains and certificates.

use std::net::IpAddr;

use rswarm_api::pb;
use rswarm_api::pb::domain_view::State as Shown;
use rswarm_domains::certificates::{self, check_settings};
use rswarm_domains::lan;
use rswarm_domains::routes::{Entry, Routing, Source, check_rule, own_certificate};
use rswarm_domains::status::{self, Condition};
use rswarm_store::{State, rules};
use rswarm_types::command::{Body, NewPayload};
use rswarm_types::edge::certificate::EdgeChange;
use rswarm_types::edge::domain::{self, Domain, Tls};
use rswarm_types::edge::rule::Rule;
use rswarm_types::edge::settings::EdgeSpec;
use rswarm_types::payload::PayloadKind;
use rswarm_types::spec::ServiceSpec;
use rswarm_types::validate::Violation;
use rswarm_types::{Refusal, ServiceId, TimestampMs};
use tonic::{Request, Status};

use super::access::authorize::Permit;
use super::{ControlService, refuse};
use crate::cluster::consensus::machine::Snapshot;
use crate::cluster::edge::Replicated;
use rswarm_review::diagnose::shorten;

impl ControlService {
    pub(super) async fn domains(&self, request: Request<pb::Ref>) -> Result<pb::DomainList, Status> {
        let permit = self.permit(&request, "ListDomains")?;
        let snapshot = self.read().await?;
        let only = match request.into_inner().name.as_str() {
            "" => None,
            name => Some(permit.service(&snapshot.state, name)?.id),
        };
        Ok(self.domains_of(&permit, &snapshot, only))
    }

    /// Returns the domains of the services that the caller sees.
    pub(super) fn domains_for(&self, permit: &Permit, snapshot: &Snapshot) -> pb::DomainList {
        self.domains_of(permit, snapshot, None)
    }

    fn domains_of(&self, permit: &Permit, snapshot: &Snapshot, only: Option<ServiceId>) -> pb::DomainList {
        let (state, edge) = (&snapshot.state, snapshot.edge());
        let sees = |id: ServiceId| permit.sees(state.service(id).and_then(|service| rules::stack_of_service(service)));
        let mut all = status::domains(state, edge, self.core.consensus.wall());
        all.retain(|(entry, _)| only.is_none_or(|service| entry.service == service) && sees(entry.service));
        let problems = status::problems(state, edge).into_iter().map(|(problem, nodes)| {
            let names: Vec<String> = nodes.iter().map(|node| node.display_name()).collect();
            format!("on {}: {problem}", shorten(&names))
        });
        let directory = state.cluster().map(|cluster| cluster.spec.edge.acme.directory()).unwrap_or_default();
        let has_certificate = state
            .certificates()
            .filter_map(|record| record.issued.as_ref())
            .any(|issued| issued.authority == directory);
        let is_new = !has_certificate && edge.routing.sources.values().any(|source| *source == Source::Acme);
        let public = lan::public_address(state);
        let domains = all.into_iter().map(|(entry, status)| view(state, entry, status, public));
        pb::DomainList {
            domains: domains
                .map(|view| pb::DomainView { detail: permit.without_others(&view.detail), ..view })
                .collect(),
            // An edge's errors may name the routes of any stack.
            problems: if permit.sees(None) { problems.collect() } else { Vec::new() },
            lagging: edge.lagging(state).iter().map(|node| node.display_name()).collect(),
            new_authority: if is_new { directory.into() } else { String::new() },
        }
    }

    pub(super) async fn retry_domain(&self, request: Request<pb::Ref>) -> Result<pb::Empty, Status> {
        let ask = self.ask("RetryCertificate", &request)?;
        let given = request.into_inner().name;
        let host = given.split('/').next().unwrap_or_default().trim_end_matches('.').to_ascii_lowercase();
        let snapshot = self.read().await?;
        let source = snapshot.edge().routing.source_of(&host);
        let (name, _) = source.ok_or_else(|| refuse(Refusal::not_found("domain with a certificate", &given)))?;
        let changed = self.change(ask, |state| {
            let mut record = state.certificate(name).map(|record| record.as_ref().clone()).unwrap_or_default();
            let Some(backoff) = &mut record.backoff else {
                let why = format!("no attempt to get a certificate for {name} has failed; see: rswarm edge ls");
                return Err(refuse(Refusal::Conflict(why)));
            };
            // Start again with the shortest delay and the preferred challenge, because the user has changed something.
            (backoff.count, backoff.failed_challenge, backoff.retry_at) = (0, None, TimestampMs(0));
            Ok(Body::Edge(EdgeChange::SetCertificate(Box::new(record))))
        });
        changed.await.map(|_| pb::Empty {})
    }

    pub(super) async fn edge_root(&self, request: Request<pb::Empty>) -> Result<pb::GetRootCaReply, Status> {
        self.permit(&request, "GetEdgeRoot")?;
        let state = self.read().await?.state;
        if let Some(root) = state.edge_keys().and_then(|keys| keys.root.as_ref()) {
            return Ok(pb::GetRootCaReply { certificate: root.certificate.clone(), source: Default::default() });
        }
        self.permit_change(&request, "GetEdgeRoot")?;
        let root = certificates::root(&Replicated::new(&self.core.consensus)).await.map_err(Status::unavailable)?;
        Ok(pb::GetRootCaReply { certificate: root.certificate, source: Default::default() })
    }
}

fn view(cluster: &State, entry: &Entry, status: status::Status, public: Option<IpAddr>) -> pb::DomainView {
    let audience = public.and_then(|address| lan::note(cluster, entry, address));
    let is_asleep = cluster.service(entry.service).is_some_and(|service| service.spec.is_asleep());
    let asleep: Option<String> =
        (is_asleep && status.condition == Condition::Serving).then(|| "asleep until the next request".into());
    let state = match status.condition {
        Condition::Serving => Shown::Serving,
        Condition::Pending => Shown::Pending,
        Condition::Failed => Shown::Failed,
        Condition::Refused => Shown::Refused,
    };
    pb::DomainView {
        name: entry.name.clone(),
        service: entry.service_name.clone(),
        state: state.into(),
        certificate: status.certificate,
        detail: status.detail,
        notes: entry.notes.iter().cloned().chain(audience).chain(asleep).collect(),
        expires_at: status.validity.map_or(0, |(_, end)| end.0),
        next_attempt_at: status.next_attempt.unwrap_or_default().0,
    }
}

/// Checks the secrets and rules that a service's new domains name. `made` contains the secrets of the same request.
pub(super) fn domain_violations(state: &State, spec: &ServiceSpec, made: &[NewPayload]) -> Vec<Violation> {
    let old = state.find_service(&spec.name).ok().filter(|old| old.spec.name == spec.name);
    let old = old.map(|old| domain::of_labels(&old.spec.labels)).unwrap_or_default();
    let is_made = |name: &str| made.iter().any(|new| new.spec.kind == PayloadKind::Secret && new.spec.name == name);
    let is_rule = |name: &&String| state.cluster().is_some_and(|cluster| cluster.spec.edge.rules.contains_key(*name));
    let routing = std::cell::LazyCell::new(|| Routing::of(state));
    let check = |domain: &Domain| {
        routing.check_new(state, spec, domain)?;
        if let Some(name) = domain.rules.iter().find(|name| !is_rule(name)) {
            return Err(format!("rule \"{name}\" not found; create it with: rswarm edge rule create {name} …"));
        }
        if let Tls::Secret(secret) = &domain.tls
            && !is_made(secret)
        {
            own_certificate(state, secret, &domain.name)?;
        }
        if is_made(&domain.own.auth) { Ok(()) } else { check_rule(state, &domain.own) }
    };
    let new = domain::of_labels(&spec.labels).into_iter().filter(|domain| !old.contains(domain));
    new.filter_map(|domain| Some(Violation { field: format!("domain \"{domain}\""), message: check(&domain).err()? }))
        .collect()
}

/// Checks the secrets that changed settings name, and refuses to remove a rule that a domain uses.
pub(super) fn check_edge_settings(state: &State, old: &EdgeSpec, new: &EdgeSpec) -> Result<(), Refusal> {
    if new.acme != old.acme {
        check_settings(state, &new.acme).map_err(|(flag, problem)| Refusal::invalid(flag, problem))?;
    }
    for (name, text) in new.rules.iter().filter(|(name, text)| old.rules.get(*name) != Some(text)) {
        let rule = Rule::parse(text).map_err(|error| error.problem);
        rule.and_then(|rule| check_rule(state, &rule))
            .map_err(|why| Refusal::invalid(format!("rule \"{name}\""), why))?;
    }
    for name in old.rules.keys().filter(|name| !new.rules.contains_key(*name)) {
        let uses =
            |spec: &ServiceSpec| domain::of_labels(&spec.labels).iter().any(|domain| domain.rules.contains(name));
        if let Some(user) = state.services().find(|service| !service.removing && uses(&service.spec)) {
            return Err(Refusal::Conflict(format!("rule \"{name}\" is in use by service \"{}\"", user.spec.name)));
        }
    }
    Ok(())
}
