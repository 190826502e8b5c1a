//! Keeps names such as `nas.home.arpa` from the internet. A client needs no DNS record to send such a name to a public
//! address. The limit depends only on the client, so it also holds on nodes that join later, and behind a router's
//! forwarded port. Pure.

use std::net::IpAddr;

use rswarm_store::State;
use rswarm_types::edge::domain::{is_lan_name, is_local};
use rswarm_types::edge::table::Middleware;

use crate::routes::Entry;

/// Returns the names of an entry that answer only clients in local networks.
pub(crate) fn limited_names(entry: &Entry) -> Vec<String> {
    // Only a list chooses the clients. Users add a login or a site to close a service, so neither may open its name.
    let has_list = steps(entry).any(|step| matches!(step, Middleware::AllowClients(_)));
    if has_list || entry.is_dashboard() {
        return Vec::new();
    }
    entry.hosts.iter().filter(|host| is_lan_name(host)).cloned().collect()
}

fn steps(entry: &Entry) -> impl Iterator<Item = &Middleware> {
    entry.route.iter().flat_map(|route| &route.middlewares)
}

/// Returns one of the public addresses that have an edge.
pub fn public_address(state: &State) -> Option<IpAddr> {
    let edge = &state.cluster()?.spec.edge;
    state.nodes().filter(|node| edge.selects(node)).find_map(|node| node.public_addresses().next())
}

/// Says who reaches the private names of an entry, unless its user has chosen that. `public` has an edge.
pub fn note(state: &State, entry: &Entry, public: IpAddr) -> Option<String> {
    let service = state.service(entry.service)?;
    entry.route.as_ref()?.backend.as_ref()?;
    let limited = limited_names(entry);
    if !limited.is_empty() {
        let names = limited.join(", ");
        return Some(format!("only local networks reach {names}; allow=CIDR admits other clients"));
    }
    let seems_closed = entry.hosts.iter().any(|host| is_local(host) && state.has_sites());
    let is_open = service.spec.endpoint.access.sites.is_empty() && !steps(entry).any(Middleware::protects);
    (seems_closed && is_open)
        .then(|| format!("everyone reaches it, also on the public address {public}; allow=CIDR limits that"))
}

#[cfg(test)]
mod tests {
    use std::sync::Arc;

    use rswarm_types::ServiceId;
    use rswarm_types::command::{Body, StackChange, StackService};
    use rswarm_types::spec::{STACK_LABEL, ServiceSpec};

    use super::*;
    use crate::Edge;
    use crate::fixture::{Fixture, USER};
    use crate::routes::Routing;

    const ROUTER: [&str; 2] = ["traefik.enable=true", "traefik.http.routers.r.rule=Host(`a.org`) || Host(`r.lan`)"];

    fn limited(fixture: &Fixture) -> Vec<String> {
        let table = Edge::of(&fixture.state).table;
        table.routes.iter().filter_map(|route| route.backend.as_ref()).flat_map(|own| own.lan_names.clone()).collect()
    }

    #[test]
    fn only_a_list_opens_a_name_for_local_networks() {
        for (text, is_limited) in [
            ("admin.home.arpa", true),
            ("*.lan", true),
            ("192.168.1.10,tls=off", true),
            ("nas.lan,auth=admins", true),
            ("nas.lan,allow=0.0.0.0/0,allow=::/0", false),
            ("nas.lan,rule=office", false),
            ("shop.localhost", true),
            ("shop.test", true),
            ("shop.example.org", false),
        ] {
            let mut fixture = Fixture::new();
            fixture.secret("admins", USER);
            fixture.settings(|edge| edge.rules = [("office".into(), "allow=198.51.100.4".into())].into());
            fixture.service("web", &[&format!("rswarm.domain={text}")]);
            assert!(Routing::of(&fixture.state).entries.iter().all(|entry| entry.refusal.is_none()), "{text}");
            assert_eq!(limited(&fixture).len(), usize::from(is_limited), "{text}");
        }
    }

    #[test]
    fn a_router_keeps_its_public_name_open() {
        let mut fixture = Fixture::new();
        fixture.settings(|edge| edge.reads_traefik_labels = true);
        fixture.service("web", &ROUTER);
        assert_eq!(limited(&fixture), ["r.lan"]);
    }

    #[test]
    fn a_site_opens_no_name_for_local_networks() {
        for site in ["*", "default"] {
            let labels = [(STACK_LABEL.into(), "shop".into()), ("rswarm.domain".into(), "nas.lan".into())].into();
            let mut spec = ServiceSpec { name: "shop_web".into(), labels, ..ServiceSpec::default() };
            spec.endpoint.access.sites.push(site.into());
            let services = vec![StackService { id: ServiceId(50), spec: Arc::new(spec), auth: Default::default() }];
            let change = StackChange { name: "shop".into(), services, ..StackChange::default() };
            let mut fixture = Fixture::new();
            fixture.must(Body::DeployStack(Box::new(change)));
            assert_eq!(limited(&fixture), ["nas.lan"], "{site}");
        }
    }

    #[test]
    fn a_name_that_an_older_release_has_left_open_is_limited() {
        let mut fixture = Fixture::with_open_names(vec!["old.lan".into()]);
        fixture.service("old", &["rswarm.domain=old.lan"]);
        assert_eq!(limited(&fixture), ["old.lan"]);
        let said = note(&fixture.state, &Routing::of(&fixture.state).entries[0], [203, 0, 113, 1].into());
        assert!(said.unwrap().starts_with("only local networks reach old.lan"));
    }
}
