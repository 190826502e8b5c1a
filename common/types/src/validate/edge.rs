//! Validation of domains and of the edge's settings.

use super::name::check_name;
use super::{Found, Violation, duplicates};
use crate::constraint::Constraint;
use crate::edge::certificate::Method;
use crate::edge::domain;
use crate::edge::rule::{Rule, check_url};
use crate::edge::settings::EdgeSpec;
use crate::limits::{ACME_ROOTS_BYTES_MAX, DOMAINS_MAX, EDGE_RULES_MAX};
use crate::spec::ServiceSpec;

pub(super) fn domains(found: &mut Found, spec: &ServiceSpec) {
    let mut all = Vec::new();
    for (_, text) in domain::labels(&spec.labels) {
        match domain::parse(text) {
            Ok(domains) => all.extend(domains.iter().map(ToString::to_string)),
            Err(error) => found.0.push(Violation::of_parse("domain", error)),
        }
    }
    found.check(all.len() <= DOMAINS_MAX, "domain", || {
        format!("the service has {} domains; the limit is {DOMAINS_MAX}", all.len())
    });
    let alone = spec.task.networks.iter().find(|network| matches!(network.target.as_str(), "host" | "none"));
    if let Some((network, first)) = alone.zip(all.first()) {
        let message = format!("the edge cannot reach tasks on the network {}", network.target);
        found.0.push(Violation::of_value("domain", first, message));
    }
    for twice in duplicates(all.iter()) {
        found.0.push(Violation::of_value("domain", twice, "it is specified more than once"));
    }
}

pub(super) fn settings(found: &mut Found, edge: &EdgeSpec) {
    for expression in &edge.constraints {
        if let Err(error) = Constraint::parse(expression) {
            found.0.push(Violation::of_value("edge-constraint", expression, error.to_string()));
        }
    }
    found.check(edge.rules.len() <= EDGE_RULES_MAX, "rule", || format!("the limit is {EDGE_RULES_MAX} rules"));
    for (name, text) in &edge.rules {
        found.0.extend(check_name("rule", name));
        found.0.extend(Rule::parse(text).err().map(|error| Violation::of_parse("rule", error)));
    }
    let acme = &edge.acme;
    let is_https = acme.directory().starts_with("https://") && check_url(acme.directory()).is_ok();
    found.check_value(is_https, "acme-directory", &acme.directory, || "it must be a URL with https://".into());
    let is_plain = acme.email.len() <= 254 && acme.email.chars().all(|c| c.is_ascii_graphic() && !",?".contains(c));
    let is_address = acme.email.split_once('@').is_some_and(|(user, host)| !user.is_empty() && host.contains('.'));
    found.check_value(acme.email.is_empty() || is_plain && is_address, "acme-email", &acme.email, || {
        "it is not an email address".into()
    });
    let is_pem = acme.roots.contains("-----BEGIN CERTIFICATE-----") && !acme.roots.contains("PRIVATE KEY");
    found.check(acme.roots.is_empty() || is_pem && acme.roots.len() <= ACME_ROOTS_BYTES_MAX, "acme-ca", || {
        format!("the file must contain PEM certificates and no key, in at most {ACME_ROOTS_BYTES_MAX} bytes")
    });
    found.check(acme.challenge != Some(Method::Dns01) || !acme.dns.is_empty(), "acme-challenge", || {
        "dns-01 needs --acme-dns".into()
    });
}
