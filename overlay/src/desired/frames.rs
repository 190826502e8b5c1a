//! Rules for VXLAN frames on the host. Frames of rswarm's networks are accepted only from nodes of the cluster. Frames
//! of other programs are not affected.

use super::rules::{HOOK_OUTPUT, HostSets, PRIORITY_RAW, UDP, base, of, plain, rule};
use crate::model::Version;
use crate::model::ruleset::{Chain, ChainKind, Rule};
use crate::nfnl::expression::Expressions;

/// Matches a VXLAN frame.
pub(super) fn frame(data_path_port: u16) -> Expressions {
    rule().protocol_is(UDP).port_is(data_path_port)
}

/// Drops unencrypted frames of encrypted networks. Encrypted frames do not match, because they use a tunnel in another
/// namespace. The rule is only added if there is an encrypted network, because every frame has to pass it.
fn in_clear(sets: &HostSets, frame: impl Fn() -> Expressions) -> Vec<Rule> {
    let to_node = |version| frame().vni_in_set("encrypted").to_address_in_set(version, &of(version, "nodes"));
    // All frames use the same IP version, that of the nodes' data path addresses.
    let version = sets.vteps.keys().next().copied();
    let version = version.filter(|_| !sets.encrypted.is_empty());
    version.map(|version| to_node(version).count().drop().rule()).into_iter().collect()
}

/// Rules for incoming frames. Frames that are forwarded to other hosts or belong to networks of other programs are
/// accepted.
pub(super) fn frames(sets: &HostSets) -> Chain {
    let mut rules = in_clear(sets, rule);
    let from_node = |version| rule().source_in_set(version, &of(version, "vteps")).no_track().accept().rule();
    rules.extend(Version::BOTH.map(from_node));
    // Do not forward frames to nodes: this host may replace the sender's address with its own, which the node would
    // trust.
    let to_other = |version| rule().destination_is_foreign().to_address_not_in_set(version, &of(version, "nodes"));
    rules.extend(Version::BOTH.map(|version| to_other(version).accept().rule()));
    rules.push(rule().destination_is_own().vni_not_in_set("plain").accept().rule());
    rules.push(rule().count().drop().rule());
    plain(rules)
}

/// Rules for outgoing frames, which are excluded from connection tracking.
pub(super) fn raw_output(sets: &HostSets, data_path_port: u16) -> Chain {
    let mut rules = in_clear(sets, || frame(data_path_port));
    rules.push(frame(data_path_port).no_track().accept().rule());
    base(ChainKind::Filter, HOOK_OUTPUT, PRIORITY_RAW, rules)
}
