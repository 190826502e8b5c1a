//! The labels with which deployers may ask the edge or Traefik for requests.

use std::collections::BTreeMap;

use super::{Reference, Review, has_prefix};
use crate::access::allowance::Allowed;
use crate::edge::domain::{self, Domain, check_name};
use crate::edge::rule::{Rule, url_host};
use crate::id::PayloadId;
use crate::limits::DOMAIN_TEXT_BYTES_MAX;
use crate::payload::PayloadKind;

/// Maximum nesting of a router's rule. The edge has the same limit.
const DEPTH_MAX: usize = 8;
/// Traefik's labels that define nothing.
const SETTINGS: [&str; 6] =
    ["constraint-label", "docker.lbswarm", "docker.network", "enable", "swarm.lbswarm", "swarm.network"];
/// Middlewares that concern only the requests of their routers, with any options.
const MIDDLEWARES: [&str; 13] = [
    "addprefix",
    "buffering",
    "compress",
    "headers",
    "ipallowlist",
    "ipwhitelist",
    "ratelimit",
    "redirectregex",
    "redirectscheme",
    "replacepath",
    "replacepathregex",
    "retry",
    "stripprefix",
];

impl Review<'_> {
    pub(super) fn domain_labels(&mut self, labels: &BTreeMap<String, String>) {
        for (key, text) in domain::labels(labels) {
            match domain::parse(text) {
                Ok(domains) => domains.iter().for_each(|domain| self.domain(domain)),
                // The edge blocks the names in an invalid label.
                Err(_) => self.refuse(format!("the invalid label {key:?}"), "correct or remove the label"),
            }
        }
    }

    fn domain(&mut self, domain: &Domain) {
        // `secrets` returns the secrets of `tls` and `auth`. Only admins create rules.
        #[rustfmt::skip]
        let Domain {
            name, path: _, port: _, strips_path: _, scheme: _, tls: _, is_tls_default, redirect_to: _, is_sticky: _,
            drain: _, rules: _, own,
        } = domain;
        #[rustfmt::skip]
        let Rule {
            allow: _, rate: _, auth: _, forward_auth, forward_auth_headers: _, request_headers: _, response_headers: _,
            compresses: _, body_bytes_max: _,
        } = own;
        self.host(name);
        if *is_tls_default == Some(true) {
            self.refuse(format!("tls_default of domain {name:?}"), "remove it: it applies to the whole cluster");
        }
        for secret in domain.secrets() {
            let (kind, id) = (PayloadKind::Secret, PayloadId::default());
            self.references.push(Reference::Payload { kind, id, name: secret.into() });
        }
        if !forward_auth.is_empty() {
            self.login(forward_auth);
        }
    }

    fn host(&mut self, name: &str) {
        if !self.allows_domain(name) {
            self.need(format!("domain {name:?}"), &Allowed::Domain(name.into()));
        }
        self.references.push(Reference::Host(name.into()));
    }

    fn login(&mut self, url: &str) {
        // With a user or other signs in front of the path, HTTP clients may disagree about the host.
        let authority = url.split('/').nth(2).unwrap_or_default();
        let is_plain = authority.bytes().all(|b| b.is_ascii_alphanumeric() || b"-_.:".contains(&b));
        match url_host(url).filter(|_| is_plain) {
            Some(host) => self.references.push(Reference::Login(host.into())),
            None => self.refuse("this URL in forward_auth".into(), "use http[s]://NAME[:PORT]/PATH"),
        }
    }

    /// Reviews Traefik's labels also while the edge ignores them, because Traefik itself may run in the cluster.
    pub(super) fn traefik_labels(&mut self, labels: &BTreeMap<String, String>) {
        for (key, value) in labels {
            let lower = key.to_ascii_lowercase();
            let Some(rest) = lower.strip_prefix("traefik.").filter(|rest| !SETTINGS.contains(rest)) else { continue };
            let parts: Vec<&str> = rest.split('.').collect();
            let is_known = match parts[..] {
                ["http", kind, name, ref option @ ..] => {
                    self.traefik_name(key, name);
                    self.traefik_option(key, kind, option, value.trim())
                }
                _ => false,
            };
            if !is_known {
                self.refuse(format!("label {key:?}"), "remove the label");
            }
        }
    }

    /// Returns whether deployers may use the option at all.
    fn traefik_option(&mut self, key: &str, kind: &str, option: &[&str], value: &str) -> bool {
        let items = || value.split(',').map(str::trim).filter(|item| !item.is_empty());
        match (kind, option) {
            ("routers", ["rule"]) => match hosts_of_rule(value) {
                Some(hosts) => hosts.iter().for_each(|host| self.host(host)),
                None => self.refuse(
                    format!("the rule in label {key:?}"),
                    "use only Host, Path and PathPrefix, with a Host in every alternative",
                ),
            },
            ("routers", ["service"]) if value == "noop@internal" => {}
            ("routers", ["service"]) => self.traefik_name(key, value),
            ("routers", ["middlewares"]) | ("middlewares", ["chain", "middlewares"]) => {
                // `NAME@file` is an admin's rule. No label can define it.
                items().filter(|name| !name.ends_with("@file")).for_each(|name| self.traefik_name(key, name));
            }
            ("routers", ["tls", list, "main" | "sans"]) if list.starts_with("domains[") => {
                items().for_each(|name| self.host(&check_name(name).unwrap_or_else(|_| name.to_owned())));
            }
            ("routers", ["entrypoints" | "priority" | "rulesyntax" | "tls"] | ["tls", "certresolver" | "options"])
            | ("services", ["loadbalancer", "server", "port" | "scheme"])
            | ("services", ["loadbalancer", "healthcheck" | "passhostheader" | "responseforwarding" | "sticky", ..])
            | ("middlewares", ["basicauth", "headerfield" | "realm" | "removeheader" | "users"]) => {}
            ("middlewares", ["forwardauth", "address"]) => self.login(value),
            // The options below `tls` name files of the proxy.
            ("middlewares", ["forwardauth", setting]) => return *setting != "tls",
            ("middlewares", [middleware, ..]) => return MIDDLEWARES.contains(middleware),
            _ => return false,
        }
        true
    }

    /// Names in Traefik's labels are valid in the whole cluster. Without the prefix, a stack could replace the login of
    /// another one, or route to its services.
    fn traefik_name(&mut self, key: &str, name: &str) {
        if !has_prefix(&name.to_ascii_lowercase(), &self.stack.to_ascii_lowercase()) {
            let advice = format!("use a name that starts with {}_, or NAME@file for a rule of the edge", self.stack);
            self.refuse(format!("the name {name:?} in label {key:?}"), advice);
        }
    }
}

/// Returns the names in a router's rule. `None` if the rule may match a request for any other name.
fn hosts_of_rule(rule: &str) -> Option<Vec<String>> {
    // Traefik reads escapes in quotes, and the edge does not.
    if rule.len() > DOMAIN_TEXT_BYTES_MAX || rule.contains('\\') {
        return None;
    }
    let mut reader = RuleReader { rest: rule, hosts: Vec::new() };
    (reader.any(0)? && reader.rest.trim().is_empty()).then_some(reader.hosts)
}

/// Reads a rule. Each method returns whether its part matches only requests for the names in `hosts`.
struct RuleReader<'a> {
    rest: &'a str,
    hosts: Vec<String>,
}

impl RuleReader<'_> {
    fn any(&mut self, depth: usize) -> Option<bool> {
        let mut are_all_limited = true;
        loop {
            let mut is_limited = self.one(depth)?;
            while self.take("&&") {
                is_limited |= self.one(depth)?;
            }
            are_all_limited &= is_limited;
            if !self.take("||") {
                return Some(are_all_limited);
            }
        }
    }

    fn one(&mut self, depth: usize) -> Option<bool> {
        if depth > DEPTH_MAX {
            return None;
        }
        if self.take("!") {
            return self.one(depth + 1).map(|_| false);
        }
        if self.take("(") {
            return self.any(depth + 1).filter(|_| self.take(")"));
        }
        let is_host = self.take("Host(");
        if !(is_host || self.take("Path(") || self.take("PathPrefix(")) {
            return None;
        }
        loop {
            let quote = ["`", "\""].into_iter().find(|quote| self.take(quote))?;
            let (value, rest) = self.rest.split_once(quote)?;
            self.rest = rest;
            if is_host {
                self.hosts.push(check_name(value).ok()?);
            }
            if !self.take(",") {
                return self.take(")").then_some(is_host);
            }
        }
    }

    fn take(&mut self, token: &str) -> bool {
        let Some(rest) = self.rest.trim_start().strip_prefix(token) else { return false };
        self.rest = rest;
        true
    }
}
