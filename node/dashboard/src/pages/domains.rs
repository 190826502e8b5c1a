//! The page `/domains`.

use rswarm_api::pb;
use rswarm_api::pb::domain_view::State;
use rswarm_types::TimestampMs;
use rswarm_types::edge::domain::check_name;
use rswarm_types::node::NodeState;
use rswarm_types::sort::SortExt as _;
use serde::Serialize;

use super::logs::{Source, access_log};
use super::problems::sentence;
use crate::mirror::Mirror;
use crate::scene::Scene;
use crate::view::{Badge, Blank, Fact, Rows, Text, Tone, count, href, href_with, text};

/// Names of nodes in a fact.
const NAMED_MAX: usize = 5;

#[derive(Debug, Serialize)]
pub struct View {
    facts: Vec<Fact>,
    /// Problems that keep nodes from serving domains.
    problems: Vec<String>,
    domains: Rows<Row>,
    /// The requests to the domain whose name is the search, or to all domains. Absent if there is no domain.
    log: Option<Source>,
    log_title: String,
}

#[derive(Debug, Serialize)]
pub struct Row {
    id: String,
    name: String,
    href: String,
    service: Text,
    state: Badge,
    certificate: Text,
    /// The domain's reason for waiting, its last error, and labels without effect.
    notes: Vec<Text>,
    /// Empty if the route has no host name.
    host: String,
    can_retry: bool,
}

pub fn view(scene: &Scene<'_>) -> Result<View, Blank> {
    let (mirror, list) = (scene.mirror, &scene.mirror.domains);
    let served = list.domains.iter().filter(|domain| domain.state() == State::Serving).count();
    let served = format!("{served} of {} served", count(list.domains.len() as u64, "domain"));
    let mut facts = vec![Fact { icon: "domain", text: text(served) }];
    if !list.domains.is_empty() {
        facts.push(Fact { icon: "node", text: text(served_by(mirror)) });
    }
    if !list.lagging.is_empty() {
        let nodes = match list.lagging.len() {
            ..=NAMED_MAX => list.lagging.join(", "),
            many => count(many as u64, "node"),
        };
        facts.push(Fact { icon: "clock", text: text(format!("The latest routes have not reached {nodes}")) });
    }
    let chosen = list.domains.iter().find(|domain| domain.name == scene.query("q"));
    let chosen = chosen.and_then(|domain| host(&domain.name)).unwrap_or_default();
    let mut shown = sorted(mirror);
    shown.retain(|domain| scene.matches(&[domain.name.as_str(), &domain.service, &state(domain).text]));
    Ok(View {
        facts,
        problems: list.problems.iter().map(|problem| sentence(problem)).collect(),
        domains: scene.rows("page", &shown, |domain| row(mirror, domain)),
        log: (!list.domains.is_empty()).then(|| access_log(scene, &chosen)),
        log_title: if chosen.is_empty() { "Access log".into() } else { format!("Access log of {chosen}") },
    })
}

/// Returns the domains in the order of `edge ls`.
pub fn sorted(mirror: &Mirror) -> Vec<&pb::DomainView> {
    let mut all: Vec<&pb::DomainView> = mirror.domains.domains.iter().collect();
    all.order_by(|a, b| a.name.trim_start_matches("http://").cmp(b.name.trim_start_matches("http://")));
    all
}

pub fn served_by(mirror: &Mirror) -> String {
    let ready = mirror.nodes.values().map(|row| &row.view.node).filter(|node| node.status.state == NodeState::Ready);
    match ready.filter(|node| mirror.cluster.edge.selects(node)).count() {
        0 => "No node runs the edge".to_owned(),
        nodes => format!("Served by {}", count(nodes as u64, "node")),
    }
}

/// Returns whether the next attempt to get a certificate waits because of an error. Without one, it is the renewal.
pub fn is_delayed(domain: &pb::DomainView) -> bool {
    domain.next_attempt_at > 0 && !domain.detail.is_empty()
}

pub fn state(domain: &pb::DomainView) -> Badge {
    match domain.state() {
        State::Serving if is_delayed(domain) => Badge::new(Tone::Warning, "Not renewed").with_icon("warning"),
        State::Serving => Badge::new(Tone::Ok, "Serving").with_icon("check"),
        State::Pending => Badge::new(Tone::Accent, "Pending").with_icon("clock"),
        State::Refused => Badge::new(Tone::Warning, "Refused").with_icon("warning"),
        State::Failed => Badge::new(Tone::Fault, "Failed").with_icon("fault"),
    }
}

/// Returns the first host name of a domain, or of a rule from Traefik's labels.
pub fn host(name: &str) -> Option<String> {
    let host = match name.split_once("Host(`") {
        Some((_, rest)) => rest.split('`').next(),
        None => name.trim_start_matches("http://").split('/').next(),
    };
    check_name(host?).ok()
}

/// Describes a domain. Several services can ask for the same name.
pub fn row(mirror: &Mirror, domain: &pb::DomainView) -> Row {
    let host = host(&domain.name).filter(|_| domain.state() != State::Refused).unwrap_or_default();
    let told = [&domain.detail].into_iter().chain(&domain.notes).filter(|note| !note.is_empty());
    let mut notes: Vec<Text> = told.map(|note| text(sentence(note))).collect();
    if is_delayed(domain) {
        notes.push(text("Next attempt ").ago(TimestampMs(domain.next_attempt_at)));
    }
    Row {
        id: format!("{} {}", domain.service, domain.name),
        name: domain.name.clone(),
        href: href_with("domains", &[("q", domain.name.as_str())]),
        // The dashboard's own domain has no service.
        service: if domain.service.starts_with('(') {
            text(domain.service.as_str())
        } else {
            Text::default().link(domain.service.as_str(), href("services", &domain.service))
        },
        state: state(domain),
        certificate: certificate(domain),
        notes,
        can_retry: mirror.rights.is_admin() && is_delayed(domain) && !host.is_empty(),
        host,
    }
}

fn certificate(domain: &pb::DomainView) -> Text {
    let source = match domain.certificate.as_str() {
        "" => return Text::default(),
        "off" => return text("No TLS"),
        "acme" => text("ACME certificate"),
        "internal" => text("Internal certificate"),
        other => match other.strip_prefix("secret ") {
            Some(name) => text("Certificate in ").link(name, href_with("secrets", &[("q", name)])),
            None => text(other),
        },
    };
    match domain.expires_at {
        0 => source.plain(", not issued yet"),
        at => source.plain(", expires ").ago(TimestampMs(at)),
    }
}

#[cfg(test)]
mod tests {
    use std::sync::Arc;

    use super::*;
    use crate::example::{self, Example};

    #[test]
    fn the_host_comes_from_a_domain_or_from_a_rule() {
        for name in ["a.org", "a.org/api", "http://a.org/api", "PathPrefix(`/x`) && Host(`A.org`)"] {
            assert_eq!(host(name).as_deref(), Some("a.org"), "{name}");
        }
        assert_eq!(host("PathPrefix(`/x`)"), None);
    }

    #[test]
    fn only_admins_can_retry_and_only_after_a_failed_attempt() {
        let failed = |grant: &str| {
            let mut example = Example::default().with_grants(&[grant]);
            let domain = &mut Arc::make_mut(&mut example.mirror.domains).domains[2];
            (domain.state, domain.expires_at) = (State::Failed.into(), 0);
            (domain.detail, domain.next_attempt_at) = ("no DNS record".into(), example::NOW.0 + 60_000);
            example.at("/domains", view).unwrap()
        };
        let retried = |page: &View| -> Vec<String> {
            page.domains.rows.iter().filter(|row| row.can_retry).map(|row| row.host.clone()).collect()
        };
        assert_eq!(retried(&failed("admin")), ["blog.example.org"]);
        assert!(retried(&failed("deployer")).is_empty());
        example::write("domains", "domains", "View", &[failed("admin")]);
    }

    #[test]
    fn a_planned_renewal_is_no_failure() {
        let mut domain = pb::DomainView { next_attempt_at: example::NOW.0, ..Default::default() };
        assert_eq!(state(&domain).text, "Serving");
        domain.detail = "no DNS record".into();
        assert_eq!(state(&domain).text, "Not renewed");
    }

    #[test]
    fn the_search_finds_the_domains_of_a_service() {
        assert_eq!(Example::default().at("/domains?q=shop_api", view).unwrap().domains.total, 1);
    }

    #[test]
    fn the_access_log_is_that_of_the_chosen_domain_and_rows_keep_their_ids() {
        let at = |url: &str| serde_json::json!(Example::default().at(url, view).unwrap());
        assert_eq!(at("/domains?q=blog")["log"]["subject"]["domain"], "");
        assert_eq!(at("/domains?q=blog.example.org")["log"]["subject"]["domain"], "blog.example.org");

        let mut example = Example::default();
        let last = |example: &Example| example.at("/domains", view).unwrap().domains.rows.pop().unwrap().id;
        let before = last(&example);
        let first = pb::DomainView { name: "0.example.org".into(), ..Default::default() };
        Arc::make_mut(&mut example.mirror.domains).domains.push(first);
        assert_eq!(last(&example), before);
    }
}
