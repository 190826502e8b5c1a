//! Keeps a takeover from opening a port that Docker's firewall has closed. It translates no rule.

use rswarm_types::spec::Clients;

use super::docker::Docker;
use super::plan::Plan;
use crate::commands::docker_firewall::{Table, USER_CHAIN};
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
        let mut open = Vec::new();
        for spec in &self.services {
            let mut access = spec.endpoint.access.clone();
            access.overrule(&self.port_allow, &spec.endpoint.ports);
            let ports = spec.endpoint.ports.iter().filter(|port| port.address.is_none_or(|own| !own.is_loopback()));
            let numbers = ports.map(|port| port.published).filter(|port| access.list(*port, default).is_empty());
            let numbers = ranges(numbers.collect());
            open.extend((!numbers.is_empty()).then(|| format!("{numbers} of {}", spec.name)));
        }
        let named = docker.networks.values().map(|network| &network["Options"]["com.docker.network.bridge.name"]);
        let bridges: Vec<String> = named.map(|name| text(name).to_owned()).collect();
        // Without iptables, a proxy on the host accepts the connections to Docker's ports.
        let chain = if leaves_iptables_alone() { "INPUT" } else { USER_CHAIN };
        let mut closing = Vec::new();
        for drops in Table::read_both().await?.iter().map(|table| table.drops(chain, &bridges)) {
            let all = drops.closing.iter().chain(&drops.others);
            self.staying.extend(all.map(|rule| format!("- rule \"{rule}\" stays: rswarm's containers can bypass it")));
            closing.extend(drops.closing);
        }
        let open = open.join("; ");
        match (open.is_empty(), closing.is_empty()) {
            (true, _) => {}
            (false, true) => self.notes.push(format!(
                "These ports have no list, and open on IPv4 and IPv6{}: {open}. rswarm accepts them in the chain FORWARD, \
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
}

/// Returns a text such as `80, 8010-8012`. Port 0 gets its number when its service starts.
fn ranges(mut ports: Vec<u16>) -> String {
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
