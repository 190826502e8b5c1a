//! Refuses clients from the internet that send a name for local networks.

use std::net::IpAddr;

use rswarm_types::edge::domain::covers;
use rswarm_types::edge::table::Route;
use rswarm_types::site::is_public;

pub const REFUSAL: &str = "only local networks reach this name; the domain's option allow= admits other clients\n";

/// Returns whether a route keeps `host` from this client. `contacted` is the address to which the client has connected.
pub fn refuses(route: &Route, host: &str, client: IpAddr, contacted: IpAddr) -> bool {
    let mut names = route.backend.iter().flat_map(|backend| &backend.lan_names);
    names.any(|name| covers(name, host)) && !is_near(client, contacted)
}

fn is_near(client: IpAddr, contacted: IpAddr) -> bool {
    match (client, contacted) {
        _ if !is_public(client) => true,
        // Machines at home have public IPv6 addresses, all in one /64.
        (IpAddr::V6(client), IpAddr::V6(own)) => client.segments()[..4] == own.segments()[..4],
        // The host itself.
        _ => client == contacted,
    }
}

#[cfg(test)]
mod tests {
    use rswarm_types::edge::table::{Backend, EntryPoints, Matcher};

    use super::*;

    #[test]
    fn a_name_for_local_networks_answers_only_near_clients() {
        let route = Route {
            name: "web".into(),
            matcher: Matcher::And(Vec::new()),
            priority: 0,
            entry_points: EntryPoints::Both,
            middlewares: Vec::new(),
            backend: Some(Backend { lan_names: vec!["*.lan".into()], ..Backend::default() }),
        };
        for (host, client, contacted, is_refused) in [
            ("nas.lan", "203.0.113.2", "203.0.113.1", true),
            ("nas.lan", "203.0.113.2", "192.168.1.10", true),
            ("nas.lan", "2001:db8:0:1::2", "2001:db8::1", true),
            // A trusted proxy has sent an unreadable address.
            ("nas.lan", "0.0.0.0", "192.168.1.10", true),
            ("nas.lan", "2001:db8::2", "2001:db8::1", false),
            ("nas.lan", "100.64.0.2", "203.0.113.1", false),
            ("nas.lan", "203.0.113.1", "203.0.113.1", false),
            ("example.org", "203.0.113.2", "203.0.113.1", false),
        ] {
            let found = refuses(&route, host, client.parse().unwrap(), contacted.parse().unwrap());
            assert_eq!(found, is_refused, "{host} from {client}");
        }
    }
}
