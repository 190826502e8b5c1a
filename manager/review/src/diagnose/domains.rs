//! Finds problems of the edge: wrong DNS records, closed or taken ports, and certificates that expire.

use std::net::IpAddr;
use std::time::Duration;

use rswarm_domains::Edge;
use rswarm_domains::probe::{Probed, Reach};
use rswarm_domains::status::{self, Condition, Status};
use rswarm_store::State;
use rswarm_types::TimestampMs;
use rswarm_types::finding::Code;
use rswarm_types::message::Cause;
use rswarm_types::node::Node;

use super::{Check, Diagnosis, Finding, Observed, count, shorten};

/// A certificate is about to expire when less than this time is left, and less than a quarter of its life.
const EXPIRY_WARNING: Duration = Duration::from_secs(21 * 24 * 3_600);

/// State of the edge, and the results of its probes.
#[derive(Clone, Debug, Default)]
pub struct Domains {
    /// Name, service and state of each route.
    pub routes: Vec<(String, String, Status)>,
    pub certificates: Vec<(String, Status)>,
    /// Problems that nodes report, with the names of these nodes.
    pub problems: Vec<(String, Vec<String>)>,
    pub probes: Vec<Probed>,
}

impl Domains {
    pub fn of(state: &State, edge: &Edge, probes: Vec<Probed>, now: TimestampMs) -> Self {
        let routes = status::domains(state, edge, now).into_iter();
        let names = |nodes: Vec<&Node>| nodes.into_iter().map(Node::display_name).collect();
        Self {
            routes: routes.map(|(entry, status)| (entry.name.clone(), entry.service_name.clone(), status)).collect(),
            certificates: status::certificates(state, edge, now).into_iter().map(|(n, s)| (n.into(), s)).collect(),
            problems: status::problems(state, edge).into_iter().map(|(text, nodes)| (text, names(nodes))).collect(),
            probes,
        }
    }
}

pub(super) fn judge(observed: &Observed, diagnosis: &mut Diagnosis) {
    let Domains { routes, certificates, problems, probes } = &observed.domains;
    let serving = routes.iter().filter(|(_, _, status)| status.condition == Condition::Serving).count();
    let summary = match routes.len() {
        0 => "no service has a domain".into(),
        all => format!("{serving} of {} served, {} looked up", count(all, "route"), count(probes.len(), "name")),
    };
    diagnosis.summaries.insert(Check::Domains, summary);
    let mut add = |code, object, is_fault, nodes, problem, advice: &str| {
        diagnosis.findings.push(Finding {
            code,
            check: Check::Domains,
            object,
            is_fault,
            nodes,
            problem,
            advice: advice.into(),
        });
    };
    for (problem, nodes) in problems {
        let (code, advice) = match Cause::EdgePortTaken.is_in(problem) {
            true => {
                (Code::EdgePortTaken, "free the port, or exclude the node: rswarm swarm update --edge-constraint …")
            }
            false => (Code::EdgeError, "see the daemon's log on the node: journalctl -u rswarm"),
        };
        add(code, "edge".to_owned(), true, nodes.clone(), format!("on {}: {problem}", shorten(nodes)), advice);
    }
    for (name, service, status) in routes {
        let is_explained = problems.iter().any(|(problem, _)| problem.starts_with(&status.detail))
            || certificates.iter().any(|(_, certificate)| certificate.detail == status.detail);
        if status.condition == Condition::Refused || status.condition == Condition::Failed && !is_explained {
            let problem = format!("{name} of service {service} is not served: {}", status.detail);
            add(
                Code::RouteRefused,
                format!("domain {name} of service {service}"),
                status.condition == Condition::Failed,
                Vec::new(),
                problem,
                "see: rswarm edge ls",
            );
        }
    }
    for (name, status) in certificates {
        let advice = match status.certificate.strip_prefix("secret ") {
            Some(secret) => format!("replace the certificate: rswarm secret update {secret} FILE"),
            None if status.next_attempt.is_none() => "remove the cause; the order then starts by itself".into(),
            None => format!("remove the cause, then: rswarm edge retry {name}"),
        };
        let left = status.validity.map(|(start, end)| (end.since(observed.now), end.since(start)));
        if status.condition == Condition::Failed {
            let problem = format!("{name} has no valid certificate: {}", status.detail);
            add(Code::DomainCertificateMissing, format!("domain {name}"), true, Vec::new(), problem, &advice);
        } else if let Some((left, _)) = left.filter(|(left, life)| *left < EXPIRY_WARNING.min(*life / 4)) {
            let hours = usize::try_from(left.as_secs() / 3_600).unwrap_or(usize::MAX);
            let time = if hours < 48 { count(hours, "hour") } else { count(hours / 24, "day") };
            let why = if status.detail.is_empty() { String::new() } else { format!(": {}", status.detail) };
            let problem = format!("the certificate of {name} expires in {time}{why}");
            add(Code::DomainCertificateExpiring, format!("domain {name}"), false, Vec::new(), problem, &advice);
        }
    }
    for Probed { name, addresses } in probes {
        if addresses.is_empty() {
            let advice = "add an A or AAAA record with the address of a node that runs the edge";
            add(
                Code::DomainNoRecord,
                format!("domain {name}"),
                true,
                Vec::new(),
                format!("{name} has no DNS record"),
                advice,
            );
        }
        for (address, reach) in addresses {
            let node = node_at(observed, *address);
            let at = node.as_ref().map_or_else(|| address.to_string(), |node| format!("{address} ({node})"));
            let record = if address.is_ipv4() { "A" } else { "AAAA" };
            match reach {
                Reach::Cluster => {}
                Reach::OtherServer => {
                    let problem =
                        format!("{name} leads to {at}, where another server than the edge answers on port 80");
                    add(
                        Code::DomainWrongRecord,
                        format!("domain {name}"),
                        true,
                        node.into_iter().collect(),
                        problem,
                        &format!("correct or remove this {record} record"),
                    );
                }
                Reach::Closed(why) if node.is_some() => {
                    let problem = format!("{name} leads to {at}, but port 80 is closed there ({why})");
                    let advice = "open port 80/tcp in the node's firewall, and check that --edge-constraint selects it";
                    add(
                        Code::DomainPortClosed,
                        format!("domain {name}"),
                        true,
                        node.into_iter().collect(),
                        problem,
                        advice,
                    );
                }
                // Many routers do not forward connections from inside to their own public address.
                Reach::Closed(why) => {
                    let problem =
                        format!("{name} leads to {at}, which is no node's address, and port 80 is closed ({why})");
                    let advice =
                        format!("correct the {record} record, or forward ports 80 and 443 from it to the nodes");
                    add(Code::DomainUnreachable, format!("domain {name}"), false, Vec::new(), problem, &advice);
                }
            }
        }
    }
}

/// Returns the name of the node that has an address.
fn node_at(observed: &Observed, address: IpAddr) -> Option<String> {
    let holds = |node: &Node| node.description.floating.iter().any(|own| own.address == address);
    let has = |node: &&Node| {
        node.status.address == Some(address) || node.description.addresses.contains(&address) || holds(node)
    };
    observed.nodes.values().map(AsRef::as_ref).find(has).map(Node::display_name)
}

#[cfg(test)]
mod tests {
    use std::sync::Arc;

    use super::*;

    const DAY_MS: u64 = 24 * 3_600 * 1_000;

    fn findings(domains: Domains) -> Vec<(&'static str, String)> {
        let mut node = Node::default();
        (node.description.hostname, node.status.address) = ("n1".into(), Some([192, 0, 2, 1].into()));
        let nodes = [(node.id, Arc::new(node))].into();
        let mut diagnosis = Diagnosis::default();
        judge(&Observed { nodes, domains, now: TimestampMs(80 * DAY_MS), ..Observed::default() }, &mut diagnosis);
        diagnosis.findings.into_iter().map(|finding| (finding.code.as_str(), finding.problem)).collect()
    }

    #[test]
    fn each_wrong_address_of_a_name_is_reported() {
        let closed = || Reach::Closed("no answer".into());
        let addresses = [(1, closed()), (2, Reach::Cluster), (3, Reach::OtherServer), (4, closed())];
        let addresses = addresses.map(|(last, reach)| ([192, 0, 2, last].into(), reach)).into();
        let probes =
            vec![Probed { name: "a.org".into(), addresses }, Probed { name: "b.org".into(), addresses: vec![] }];
        let found = findings(Domains { probes, ..Domains::default() });
        let codes: Vec<_> = found.iter().map(|(code, _)| *code).collect();
        assert_eq!(codes, ["domain-port-closed", "domain-wrong-record", "domain-unreachable", "domain-no-record"]);
        assert!(found[0].1.contains("192.0.2.1 (n1)") && found[1].1.contains("192.0.2.3"), "{found:?}");
    }

    #[test]
    fn only_certificates_that_are_overdue_for_renewal_cause_a_warning() {
        let valid = |from: u64, to: u64| {
            let validity = Some((TimestampMs(from * DAY_MS), TimestampMs(to * DAY_MS)));
            (format!("{to}.org"), Status { validity, ..Status::default() })
        };
        let certificates = vec![valid(0, 90), valid(20, 110), valid(78, 84)];
        let expiring = ("domain-certificate-expiring", "the certificate of 90.org expires in 10 days".to_owned());
        assert_eq!(findings(Domains { certificates, ..Domains::default() }), [expiring]);
    }
}
