//! The routes of the dashboard's domain. Only managers serve it, because its requests carry the sessions of admins.

use rswarm_types::ServiceId;
use rswarm_types::access::ui::{CONTROL_SOCKET, DOCKER_SOCKET, PAGES_SOCKET};
use rswarm_types::edge::domain::covers;
use rswarm_types::edge::table::{Backend, EntryPoints, Matcher, Route, Scheme};
use rswarm_types::spec::ClusterSpec;

use super::{Entry, Origin, Routing, Source, claims};

/// Stands for the service in lists, logs and metrics. No service can have this name.
const SERVICE: &str = "(dashboard)";
/// Priority of the pages. The APIs rank above them, and all routes of services below.
const PRIORITY: i64 = i64::MAX - 1;

/// Puts the dashboard's entry first, and takes its name from all others.
pub(super) fn claim(spec: &ClusterSpec, entries: &mut Vec<Entry>) {
    let name = &spec.ui.domain;
    if name.is_empty() {
        return;
    }
    for entry in entries.iter_mut() {
        if let Some(route) = &mut entry.route {
            route.priority = route.priority.min(PRIORITY - 1);
        }
        entry.other_names.retain(|other| other != name);
        if entry.hosts.extract_if(.., |host| host == name).count() > 0 {
            let reason = format!("{name} belongs to the dashboard");
            if entry.hosts.is_empty() { entry.refuse(reason) } else { entry.notes.push(reason) }
        }
    }
    let mut entry = Entry {
        name: name.clone(),
        service: ServiceId::NONE,
        service_name: SERVICE.into(),
        hosts: vec![name.clone()],
        other_names: Vec::new(),
        tls: spec.ui.certificate(),
        route: Some(route(name, PAGES_SOCKET, Scheme::Http, Vec::new())),
        refusal: None,
        notes: Vec::new(),
        is_tls_default: false,
        is_domain: false,
        origin: Origin::Exact,
    };
    if spec.edge.is_off {
        entry.refuse(super::EDGE_IS_OFF);
    }
    entries.insert(0, entry);
}

/// Warns if workers get the key of a service's certificate that is also valid for the dashboard.
pub(super) fn note_shared_key(routing: &mut Routing) {
    let Some(entry) = routing.entries.first_mut().filter(|entry| entry.is_dashboard()) else { return };
    let is_valid = |name: &str, source: &Source| match source {
        Source::Secret(_, own) => own.names.iter().any(|name| covers(name, &entry.name)),
        Source::Acme | Source::Internal => covers(name, &entry.name),
    };
    if let Some((name, _)) =
        routing.sources.iter().find(|(name, source)| **name != entry.name && is_valid(name, source))
    {
        entry.notes.push(format!("the certificate of {name} is also valid for this name, and every edge has its key"));
    }
}

/// Returns the routes for the edges of managers.
pub(crate) fn routes(entry: &Entry) -> Vec<Route> {
    let Some(pages) = entry.route.as_ref().filter(|_| entry.refusal.is_none()) else { return vec![barrier(entry)] };
    let docker =
        vec![Matcher::Path("/_ping".into()), Matcher::Path("/version".into()), Matcher::PathPrefix("/v1.".into())];
    vec![
        pages.clone(),
        route(&entry.name, DOCKER_SOCKET, Scheme::Http, docker),
        route(&entry.name, CONTROL_SOCKET, Scheme::H2c, vec![Matcher::PathPrefix("/rswarm.v1.".into())]),
        claims::redirect(pages, format!("http://{}", pages.name)),
    ]
}

/// Returns a route that answers 503, so that no wildcard of a service gets the dashboard's requests.
pub(crate) fn barrier(entry: &Entry) -> Route {
    let pages = route(&entry.name, PAGES_SOCKET, Scheme::Http, Vec::new());
    Route { entry_points: EntryPoints::Both, backend: None, ..pages }
}

/// Returns the route to one socket. Without `paths`, it has the whole name.
fn route(name: &str, socket: &str, scheme: Scheme, paths: Vec<Matcher>) -> Route {
    let host = Matcher::Host(name.into());
    let (name, matcher, priority) = match paths.is_empty() {
        true => (format!("{name}@{SERVICE}"), host, PRIORITY),
        false => (format!("{name}{socket}@{SERVICE}"), Matcher::And(vec![host, Matcher::Or(paths)]), PRIORITY + 1),
    };
    let backend =
        Backend { service: ServiceId::NONE, name: SERVICE.into(), scheme, socket: socket.into(), ..Backend::default() };
    Route { name, matcher, priority, entry_points: EntryPoints::Https, middlewares: Vec::new(), backend: Some(backend) }
}

#[cfg(test)]
mod tests {
    use std::sync::Arc;

    use rswarm_types::command::Body;
    use rswarm_types::edge::certificate::{EdgeChange, Issued, ManagedCertificate};
    use rswarm_types::edge::table::{EdgeStatus, EdgeTable, PortState};

    use super::*;
    use crate::Edge;
    use crate::fixture::{Fixture, NODES, START};
    use crate::status::{self, Condition};

    const NAME: &str = "ui.a.org";

    fn with_dashboard() -> Fixture {
        let mut fixture = Fixture::new();
        fixture.cluster_settings(|spec| spec.ui.domain = NAME.into());
        let record = ManagedCertificate { name: NAME.into(), issued: Some(Issued::default()), ..Default::default() };
        fixture.must(Body::Edge(EdgeChange::SetCertificate(Box::new(record))));
        fixture
    }

    /// Returns the tables of the manager and of the worker.
    fn tables(fixture: &Fixture) -> [Arc<EdgeTable>; 2] {
        let edge = Edge::of(&fixture.state);
        NODES.map(|id| edge.table_of(&fixture.state, fixture.state.node(id).unwrap()))
    }

    #[test]
    fn only_managers_get_the_route_and_the_key() {
        let mut fixture = with_dashboard();
        let [manager, worker] = tables(&fixture);
        assert_eq!((manager.routes.len(), manager.certificates.len()), (4, 1));
        assert_eq!(*worker, EdgeTable::default());
        let open = EdgeStatus { version: manager.version, https: PortState::Open, ..EdgeStatus::default() };
        fixture.report(NODES[0], open);
        assert!(Edge::of(&fixture.state).lagging(&fixture.state).is_empty());

        fixture.service("web", &["rswarm.domain=*.a.org,tls=off"]);
        let [_, worker] = tables(&fixture);
        let [wildcard, barrier] = &worker.routes[..] else { panic!("{worker:?}") };
        assert!(barrier.is_refused() && barrier.priority > wildcard.priority && worker.certificates.is_empty());
        assert_eq!((&barrier.matcher, barrier.entry_points), (&Matcher::Host(NAME.into()), EntryPoints::Both));
    }

    #[test]
    fn no_router_takes_the_name_and_no_wildcard_replaces_its_certificate() {
        let mut fixture = with_dashboard();
        fixture.settings(|edge| (edge.reads_traefik_labels, edge.acme.dns) = (true, "dns".into()));
        fixture.service("web", &["rswarm.domain=*.a.org"]);
        let labels = [
            "traefik.enable=true",
            "traefik.http.routers.r.rule=Host(`ui.a.org`)",
            "traefik.http.routers.r.priority=9000000000000000",
        ];
        fixture.service("spy", &labels);
        let routing = Routing::of(&fixture.state);
        let [dashboard, _, spy] = &routing.entries[..] else { panic!("{routing:?}") };
        assert_eq!(spy.refusal.as_deref(), Some("ui.a.org belongs to the dashboard"));
        assert!(spy.route.as_ref().unwrap().priority < PRIORITY);
        assert_eq!(routing.source_of(NAME).unwrap().0, NAME);
        assert!(dashboard.notes[0].contains("*.a.org is also valid"), "{dashboard:?}");
    }

    #[test]
    fn the_status_says_when_no_manager_has_an_edge() {
        let mut fixture = with_dashboard();
        fixture.settings(|edge| edge.constraints = vec!["node.hostname==n2".into()]);
        let edge = Edge::of(&fixture.state);
        let (_, status) = status::domains(&fixture.state, &edge, START).remove(0);
        assert_eq!(status.condition, Condition::Failed);
        assert_eq!(status.detail, "no ready manager satisfies --edge-constraint");
        fixture.settings(|edge| (edge.is_off, edge.constraints) = (true, Vec::new()));
        assert!(tables(&fixture).iter().all(|table| table.is_empty()));
    }
}
