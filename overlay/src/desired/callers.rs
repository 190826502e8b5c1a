//! The table for `allow_from`, in the receiver's sandbox, where both data paths end.
//!
//! Every incoming packet passes the list, so a connection ends with its permission. Only the interfaces on the task's
//! own networks are filtered: published ports, the edge and loopback use others.

use std::collections::BTreeMap;
use std::net::IpAddr;

use rswarm_types::NetworkId;
use rswarm_types::assignment::{AssignedTask, Assignments};
use rswarm_types::network::Addresses;
use rswarm_types::spec::{NetworkDriver, PortRange};
use rswarm_types::task::EndpointState;

use super::rules::{
    HOOK_INPUT, HOOK_OUTPUT, PRIORITY_FILTER, TCP, base, for_ports, kind, of, plain, refusal, rule, set,
};
use super::{View, interface};
use crate::model::ruleset::{ChainKind, Table, Value};
use crate::model::{Version, octets};
use crate::nfnl::expression::Expressions;

/// The chain whose counter has the refused packets.
pub const REFUSE: &str = "refuse";
/// Marks the TCP connections whose start the rules have seen. For older ones, the kernel takes the sender of the next
/// packet for the client.
const SEEN_FROM_START: u32 = 1;
/// The range from which Linux, by default, chooses the local port of an outgoing connection.
const CLIENT_PORTS: PortRange = PortRange { first: 32_768, last: 60_999 };

/// The addresses of all containers on this node's networks, with the names under which lists admit them.
pub(super) struct Neighbours<'a>(BTreeMap<NetworkId, Vec<([&'a str; 2], Addresses)>>);

impl<'a> Neighbours<'a> {
    pub fn of(assignments: &'a Assignments) -> Self {
        let mut all = BTreeMap::<NetworkId, Vec<_>>::new();
        for endpoint in assignments.endpoints.iter().filter(|endpoint| endpoint.state != EndpointState::Dead) {
            let Some(service) = assignments.services.get(endpoint.service) else { continue };
            for (network, addresses) in &endpoint.addresses {
                all.entry(*network).or_default().push(([&*service.name, &*service.caller_name], *addresses));
            }
        }
        // Managers know no addresses on a node's own networks.
        for task in assignments.tasks.iter().filter(|task| !task.state.is_terminal()) {
            for place in task.chosen_attachments() {
                all.entry(place.network)
                    .or_default()
                    .push(([&*task.spec.name, task.spec.caller_name()], place.addresses));
            }
        }
        Self(all)
    }

    /// Returns the addresses on a task's networks whose containers have a wanted name.
    fn around(&self, task: &AssignedTask, is_wanted: impl Fn(&str) -> bool) -> Vec<IpAddr> {
        let near = task.chosen_attachments().filter_map(|place| self.0.get(&place.network)).flatten();
        near.filter(|(names, _)| names.iter().any(|name| is_wanted(name))).flat_map(|(_, own)| own.iter()).collect()
    }
}

pub(super) fn table(view: &View<'_>, neighbours: &Neighbours<'_>, task: &AssignedTask) -> Table {
    let mut table = Table::default();
    let mut add_sets = |name: &str, addresses: &[IpAddr]| {
        for version in Version::BOTH {
            let own = addresses.iter().filter(|address| Version::of(**address) == version);
            let elements = own.map(|address| (octets(*address), Value::None)).collect();
            table.sets.insert(of(version, name), set(kind::address(version), version.octets(), elements));
        }
    };
    let mut by_ports = BTreeMap::<_, Vec<&str>>::new();
    task.allow_from.iter().for_each(|caller| by_ports.entry(caller.ports).or_default().push(&caller.name));
    let mut check = Vec::new();
    for (number, (ports, names)) in by_ports.into_iter().enumerate() {
        let name = format!("callers{number}v");
        add_sets(&name, &neighbours.around(task, |own| names.contains(&own)));
        for version in Version::BOTH {
            let starts = for_ports(ports, Expressions::port_in).into_iter();
            check.extend(starts.map(|start| start.source_in_set(version, &of(version, &name)).accept().rule()));
        }
    }
    let note_start = || rule().is_tcp_syn().is_original().set_connection_mark(SEEN_FROM_START).rule();
    check.insert(0, note_start());
    check.extend([
        rule().is_reply().connection_mark_is(SEEN_FROM_START).accept().rule(),
        rule().is_reply().protocol_is_not(TCP).accept().rule(),
        rule().is_related_or_untracked().accept().rule(),
        // Keep the connections that the container opened before its first list. Only their local port shows them.
        rule().protocol_is(TCP).connection_mark_is(0).port_in(CLIENT_PORTS).accept().rule(),
        // A reset for a late packet would end a connection that is allowed.
        rule().is_invalid().drop().rule(),
    ]);
    // An unknown sender may be a caller that this node has yet to hear of. It retries if its packet is only dropped.
    add_sets("known", &neighbours.around(task, |_| true));
    check
        .extend(Version::BOTH.map(|version| rule().source_in_set(version, &of(version, "known")).go_to(REFUSE).rule()));
    check.push(rule().drop().rule());

    let (networks, mut input) = (&view.assignments.networks, Vec::new());
    for network in task.chosen_attachments().filter_map(|place| networks.get(place.network)) {
        let device = interface(task, networks, network.id);
        let from = || rule().input_is(&device);
        // The host and the clients of published ports arrive over a bridge too.
        if network.driver == NetworkDriver::Bridge {
            input.extend(network.blocks.iter().map(|block| from().source_in(block.gateway.into()).accept().rule()));
            input.extend(network.blocks.iter().map(|block| from().source_in(block.subnet).go_to("check").rule()));
        } else {
            input.push(from().go_to("check").rule());
        }
    }
    table.chains.extend([
        ("in".into(), base(ChainKind::Filter, HOOK_INPUT, PRIORITY_FILTER, input)),
        ("out".into(), base(ChainKind::Filter, HOOK_OUTPUT, PRIORITY_FILTER, vec![note_start()])),
        ("check".into(), plain(check)),
        (REFUSE.into(), plain([vec![rule().count().rule()], refusal()].concat())),
    ]);
    table
}
