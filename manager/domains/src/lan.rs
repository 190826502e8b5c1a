//! Keeps names such as `nas.home.arpa` from the internet. A client needs no DNS record to send such a name to a public
//! address. The limit depends only on the client, so it also holds on nodes that join later, and behind a router's
//! forwarded port. Pure.

use std::collections::BTreeSet;
use std::net::IpAddr;

use rswarm_store::State;
use rswarm_types::command::Body;
use rswarm_types::edge::domain::{is_lan_name, is_local};
use rswarm_types::edge::table::Middleware;
use rswarm_types::level::LAN_NAMES_LEVEL;
use rswarm_types::sort::CollectExt as _;

use crate::routes::{Entry, Routing};

/// Returns the command that raises the feature level. It records the names that answer all clients so far, so that
/// they continue to do so.
pub fn raise_level(state: &State, level: u32) -> Body {
    let mut names = BTreeSet::new();
    if (state.level() + 1..=level).contains(&LAN_NAMES_LEVEL) {
        let entries = Routing::of(state).entries.into_iter().filter(|entry| !entry.is_dashboard());
        names = entries.flat_map(|entry| entry.hosts).filter(|host| is_lan_name(host)).collect_tree();
    }
    Body::RaiseLevel { level, open_names: names.into_iter().collect() }
}

/// Returns the names of an entry that answer only clients in local networks.
pub(crate) fn limited_names(state: &State, entry: &Entry) -> Vec<String> {
    let Some(cluster) = state.cluster() else { return Vec::new() };
    // Only a list chooses the clients. Users add a login or a site to close a service, so neither may open its name.
    let has_list = steps(entry).any(|step| matches!(step, Middleware::AllowClients(_)));
    if state.level() < LAN_NAMES_LEVEL || has_list {
        return Vec::new();
    }
    let is_limited = |host: &&String| is_lan_name(host) && cluster.open_names.binary_search(host).is_err();
    entry.hosts.iter().filter(is_limited).cloned().collect()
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
    let limited = limited_names(state, entry);
    if !limited.is_empty() {
        let names = limited.join(", ");
        return Some(format!("only local networks reach {names}; allow=CIDR admits other clients"));
    }
    let seems_closed = entry.hosts.iter().any(|host| is_lan_name(host) || is_local(host) && state.has_sites());
    let is_open = service.spec.endpoint.access.sites.is_empty() && !steps(entry).any(Middleware::protects);
    (seems_closed && is_open)
        .then(|| format!("everyone reaches it, also on the public address {public}; allow=CIDR limits that"))
}

#[cfg(test)]
mod tests {
    use std::sync::Arc;

    use rswarm_types::ServiceId;
    use rswarm_types::command::{StackChange, StackService};
    use rswarm_types::limits::FEATURE_LEVEL;
    use rswarm_types::node::NodeDescription;
    use rswarm_types::spec::{STACK_LABEL, ServiceSpec};

    use super::*;
    use crate::Edge;
    use crate::fixture::{Fixture, NODES, USER};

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
            ("shop.localhost,shop.test,shop.example,shop.example.org", false),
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
    fn names_from_before_the_upgrade_stay_open_also_in_a_new_service() {
        let mut fixture = Fixture::at_level(LAN_NAMES_LEVEL - 1);
        fixture.settings(|edge| edge.reads_traefik_labels = true);
        let old = fixture.service("old", &["rswarm.domain=old.lan"]);
        fixture.service("router", &ROUTER);
        assert!(limited(&fixture).is_empty());
        for node in NODES {
            let known = fixture.state.node(node).unwrap().description.clone();
            let description = Box::new(NodeDescription { feature_range: (1, FEATURE_LEVEL), ..known });
            let (boot_id, sandboxes) = (String::new(), Vec::new());
            fixture.must(Body::OpenSession { node, boot_id, description, address: None, raft_lost: false, sandboxes });
        }
        fixture.must(raise_level(&fixture.state, FEATURE_LEVEL));
        fixture.must(Body::RemoveService { id: old });
        fixture.service("renamed", &["rswarm.domain=old.lan,new.lan"]);
        // A new leader may repeat the command.
        fixture.must(raise_level(&fixture.state, FEATURE_LEVEL));
        assert_eq!(limited(&fixture), ["new.lan"]);

        let entries = Routing::of(&fixture.state).entries;
        let said = |entry| note(&fixture.state, entry, [203, 0, 113, 1].into()).unwrap();
        assert!(said(&entries[0]).starts_with("everyone reaches it"));
        assert!(said(&entries[1]).starts_with("only local networks reach new.lan"));
    }
}
