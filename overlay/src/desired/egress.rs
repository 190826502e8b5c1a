//! The host's table for `egress`. It exists only while a task on this node has a list.
//!
//! The rules judge the address that a container has called, before any translation, and see every packet. A connection
//! therefore ends with its permission. The gateway and the bridges have checked the senders' addresses.

use std::collections::BTreeMap;
use std::net::IpAddr;

use rswarm_types::TaskId;
use rswarm_types::assignment::AssignedTask;
use rswarm_types::spec::NetworkDriver;
use rswarm_types::spec::firewall::{Hosts, not_public};

use super::View;
use super::rules::{
    HOOK_FORWARD, HOOK_INPUT, PRIORITY_FILTER, VERDICT, asked_again, base, for_ports, kind, map, of, plain, refusal,
    rule, set,
};
use crate::model::ruleset::{Chain, ChainKind, Elements, Table, Value};
use crate::model::{Version, names, octets};
use crate::nfnl::expression::Expressions;

/// Returns the name of the chain whose counter has a task's refused packets.
pub fn chain_of(task: TaskId) -> String {
    format!("task_{task}")
}

/// Returns the table, unless no task has a list. `nodes` are the addresses of all nodes.
pub(super) fn table(view: &View<'_>, nodes: &BTreeMap<Version, Elements>) -> Option<Table> {
    let tasks = Vec::from_iter(view.tasks.iter().filter(|task| !task.egress.is_empty()));
    tasks.first()?;
    let mut table = Table::default();
    table.chains.extend(tasks.iter().map(|task| (chain_of(task.id), chain(task))));
    let mut public = Vec::from_iter(not_public().map(|subnet| rule().called_in(subnet).go_back().rule()));
    for version in Version::BOTH {
        let is_of = |address: &IpAddr| Version::of(*address) == version;
        let senders = tasks.iter().flat_map(|task| {
            sources(view, task).filter(is_of).map(|address| (octets(address), Value::GoTo(chain_of(task.id))))
        });
        let (kind, bytes) = (kind::address(version), version.octets());
        table.sets.insert(of(version, "tasks"), map(kind, bytes, VERDICT, senders.collect()));
        let mut of_nodes = nodes.get(&version).cloned().unwrap_or_default();
        let behind_nat = view.assignments.peers.iter().filter_map(|peer| peer.public);
        let further = behind_nat.chain(view.assignments.node.floating.iter().copied()).filter(is_of);
        of_nodes.extend(further.map(|address| (octets(address), Value::None)));
        table.sets.insert(of(version, "nodes"), set(kind, bytes, of_nodes));
        public.push(rule().called_in_set(version, &of(version, "nodes")).go_back().rule());
    }
    public.extend([rule().destination_is_own().go_back().rule(), rule().accept().rule()]);
    table.chains.insert("public".into(), plain(public));
    for (name, hook) in [("forward", HOOK_FORWARD), ("input", HOOK_INPUT)] {
        let by_sender =
            |version| rule().input_begins(names::FORWARD_PREFIX).go_by_source(version, &of(version, "tasks"));
        let rules = asked_again(Version::BOTH.map(|version| by_sender(version).rule()).into());
        table.chains.insert(name.into(), base(ChainKind::Filter, hook, PRIORITY_FILTER, rules));
    }
    Some(table)
}

/// Returns the addresses from which a task can send to its host.
fn sources<'a>(view: &'a View<'_>, task: &'a AssignedTask) -> impl Iterator<Item = IpAddr> {
    let is_bridge = |id| view.assignments.networks.get(id).is_some_and(|own| own.driver == NetworkDriver::Bridge);
    let on_bridges = task.attachments.iter().filter(move |place| is_bridge(place.network)).map(|place| place.addresses);
    view.gateway_addresses(task.id).into_iter().chain(on_bridges).flat_map(|addresses| addresses.iter())
}

fn chain(task: &AssignedTask) -> Chain {
    let mut rules = vec![
        rule().is_reply().accept().rule(),
        rule().is_related_or_untracked().accept().rule(),
        // A reset for a late packet would end a connection that is allowed.
        rule().is_invalid().drop().rule(),
    ];
    for destination in &task.egress {
        for start in for_ports(destination.ports, Expressions::called_port_in) {
            rules.extend(match destination.hosts {
                Hosts::None => None,
                Hosts::Public => Some(start.jump_to("public").rule()),
                Hosts::Subnet(subnet) => Some(start.called_in(subnet).accept().rule()),
            });
        }
    }
    rules.push(rule().count().rule());
    plain([rules, refusal()].concat())
}
