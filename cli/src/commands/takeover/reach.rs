//! Keeps a takeover from opening a port that Docker's firewall has closed. It translates no rule.

use std::collections::BTreeSet;
use std::net::Ipv6Addr;

use rswarm_types::spec::{Clients, PortAccess, PortConfig, ServiceSpec};

use super::docker::Docker;
use super::nftables::Ruleset;
use super::plan::Plan;
use crate::commands::docker_firewall::{Table, filtering_chain, is_dockers_bridge, reaches_our_ports};
use crate::commands::docker_state::{leaves_iptables_alone, text};
use crate::errors::Result;

impl Plan {
    /// `default` is the cluster's list.
    pub(super) async fn check_reach(
        &mut self,
        docker: &Docker,
        default: &[Clients],
        has_other_nodes: bool,
    ) -> Result<()> {
        self.check_lists_stay(default);
        let named = docker.networks.values().map(|network| &network["Options"]["com.docker.network.bridge.name"]);
        let bridges: Vec<String> = named.map(|name| text(name).to_owned()).collect();
        let (tables, mut closing) = (Table::read_both().await?, Vec::new());
        for drops in tables.iter().map(|table| table.drops(filtering_chain(), &bridges)) {
            let all = drops.closing.iter().chain(&drops.others).filter(|rule| !reaches_our_ports(rule));
            self.staying.extend(all.map(|rule| format!("- rule \"{rule}\" stays: rswarm's containers can bypass it")));
            closing.extend(drops.closing);
        }
        let ruleset = Ruleset::read().await?;
        if !leaves_iptables_alone() {
            closing.extend(ruleset.closing_forwarded(&bridges));
        }
        let mut open = self.without_list(default, |_| true);
        // A proxy on the host accepts the IPv6 clients of a container without IPv6, and all clients if Docker has no rules.
        let of_ipv6 = tables.iter().find(|table| table.program == "ip6tables");
        let has_ipv6 = has_ipv6_clients();
        let closing_input = |port: &PortConfig| {
            let mut rules = Vec::new();
            if has_ipv6 && port.address.is_none_or(|own| own.is_ipv6()) {
                let table = of_ipv6.filter(|table| !table.accepts("INPUT", port));
                rules.extend(table.into_iter().flat_map(|table| table.drops("INPUT", &bridges).closing));
                rules.extend(ruleset.closing_input(port, &["ip6", "inet"], &bridges));
            }
            if leaves_iptables_alone() {
                rules.extend(ruleset.closing_input(port, &["ip", "inet"], &bridges));
            }
            rules
        };
        let ports = || self.services.iter().flat_map(|spec| &spec.endpoint.ports);
        let closed = self.without_list(default, |port| !closing_input(port).is_empty());
        if closing.is_empty() && !closed.is_empty() {
            open = if leaves_iptables_alone() { closed } else { format!("{closed}, over IPv6") };
            closing.extend(BTreeSet::from_iter(ports().flat_map(closing_input)));
        }
        if has_ipv6 && ports().any(|port| port.address.is_none_or(|own| own == Ipv6Addr::UNSPECIFIED)) {
            self.notes.push("IPv6 clients will reach a port only if its server listens on IPv6.".into());
        }
        match (open.is_empty(), closing.is_empty()) {
            (true, _) => {}
            (false, true) => self.notes.push(format!(
                "These ports have no list, and open to everyone{}: {open}. rswarm accepts them in the chain FORWARD, \
                 and they do not pass INPUT.",
                if has_other_nodes { ", also on the other nodes" } else { "" }
            )),
            (false, false) => self.problems.push(format!(
                "Docker's firewall filters its ports, and these would be open to everyone: {open}\n       \
                 the rules:\n         {}\n       \
                 give each port its clients, such as: --port-allow 443=any --port-allow 5432=private,198.51.100.4",
                closing.join("\n         ")
            )),
        }
        Ok(())
    }

    /// Returns a text such as `80, 443 of shop_web` for the chosen ports that would have no list.
    fn without_list(&self, default: &[Clients], is_chosen: impl Fn(&&PortConfig) -> bool) -> String {
        let of_service = |spec: &ServiceSpec| {
            let access = self.access(spec);
            let ports = spec.endpoint.ports.iter().filter(|port| port.address.is_none_or(|own| !own.is_loopback()));
            let numbers = ports.filter(&is_chosen).map(|port| port.published);
            let numbers = ranges(numbers.filter(|port| access.list(*port, default).is_empty()).collect());
            (!numbers.is_empty()).then(|| format!("{numbers} of {}", spec.name))
        };
        Vec::from_iter(self.services.iter().filter_map(of_service)).join("; ")
    }

    fn access(&self, spec: &ServiceSpec) -> PortAccess {
        let mut access = spec.endpoint.access.clone();
        access.overrule(&self.port_allow, &spec.endpoint.ports);
        access
    }

    /// Refuses a list that the next `up` would remove: `port_allow` in a file replaces all lists of its service.
    fn check_lists_stay(&mut self, default: &[Clients]) {
        let lost = |spec: &ServiceSpec| {
            let (of_file, access) = (&spec.endpoint.access, self.access(spec));
            let is_lost = |port: &u16| {
                let list = access.list(*port, default);
                list != of_file.list(*port, default) && !list.contains(&Clients::Any)
            };
            let numbers = ranges(spec.endpoint.ports.iter().map(|port| port.published).filter(is_lost).collect());
            (!of_file.allow.is_empty() && !numbers.is_empty()).then(|| {
                format!(
                    "the file of service {} has port_allow, which the next deploy would put in place of --port-allow; \
                     write the list of {numbers} there too",
                    spec.name
                )
            })
        };
        self.problems.extend(Vec::from_iter(self.services.iter().filter_map(lost)));
    }
}

/// Returns whether this host has an IPv6 address that is neither link-local nor that of a container network.
fn has_ipv6_clients() -> bool {
    const GLOBAL_SCOPE: &str = "00";
    // A kernel without IPv6 lacks the file.
    let addresses = std::fs::read_to_string("/proc/net/if_inet6").unwrap_or_default();
    addresses.lines().any(|line| {
        let words = Vec::from_iter(line.split_whitespace());
        matches!(words[..], [_, _, _, GLOBAL_SCOPE, _, name] if !name.starts_with("rswarm_") && !is_dockers_bridge(name))
    })
}

/// Returns a text such as `80, 8010-8012`. Port 0 gets its number when its service starts.
pub fn ranges(mut ports: Vec<u16>) -> String {
    ports.sort_unstable();
    ports.dedup();
    let texts = ports.chunk_by(|one, next| *one > 0 && one + 1 == *next).map(|run| match run {
        [0] => "an automatic port".to_owned(),
        [first, .., last] => format!("{first}-{last}"),
        _ => run.iter().map(u16::to_string).collect(),
    });
    Vec::from_iter(texts).join(", ")
}

#[cfg(test)]
mod tests {
    #[test]
    fn neighbouring_ports_are_named_as_a_range() {
        assert_eq!(super::ranges(vec![8_011, 80, 0, 8_010, 80, 65_535]), "an automatic port, 80, 8010-8011, 65535");
    }
}
