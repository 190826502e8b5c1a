//! Finds chains of other programs that would drop packets of containers, and chains that control what the host
//! forwards.
//!
//! Rules are analysed only as far as necessary: which packets they match and what happens to them. Rules that drop
//! packets by address, port or invalid state are considered intentional, and so are rules that name our interfaces.

use std::collections::{BTreeMap, BTreeSet};

use super::dump::{hook, is_in, number, rest, table_name, text};
use super::foreign_rule::{Interface, ReadRule, Scope, Sides, Verdict, is_our_interface, read};
use super::nftables;
use super::transaction::{GET_CHAIN, GET_ELEMENTS, GET_RULE, GET_TABLE};
use crate::desired::rules::{accepts, user_chain_call};
use crate::model::ruleset::{ChainKind, Family, Hook, Rule, TableName};
use crate::model::{Version, names};
use crate::netlink::{Attributes, NetlinkError, Socket, Writer, attribute};

const HOOK_PREROUTING: u32 = 0;
const HOOK_INPUT: u32 = 1;
const HOOK_FORWARD: u32 = 2;
pub(super) const POLICY_DROP: u32 = 0;
/// Chain that Docker calls for the packets to each of its bridges.
const DOCKER_CHAIN: &str = "DOCKER";
/// The table and the base chain in which iptables filters forwarded packets, with that chain's hook.
const IPTABLES_TABLE: &str = "filter";
const IPTABLES_CHAIN: &str = "FORWARD";
pub const IPTABLES_HOOK: Hook = Hook { kind: ChainKind::Filter, number: HOOK_FORWARD, priority: 0, device: None };
/// Flag of a table that only the process that created it can change.
const TABLE_OWNER: u32 = 2;

/// Position of a chain that affects our packets.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub enum ChainPosition {
    /// Before routing. The chain drops packets if replies would leave through another interface (reverse path filter),
    /// which affects packets of the routing mesh.
    Arrival,
    /// While forwarding. The chain drops all packets that no rule accepts.
    Forward,
    /// Like `Forward`, for packets to the host. Gossip from other sites passes it after it has left the tunnel.
    Input,
}

impl ChainPosition {
    fn of(hook: &Hook) -> Option<Self> {
        match (hook.kind, hook.number) {
            (ChainKind::Filter, HOOK_PREROUTING) => Some(Self::Arrival),
            (ChainKind::Filter, HOOK_FORWARD) => Some(Self::Forward),
            (ChainKind::Filter, HOOK_INPUT) => Some(Self::Input),
            _ => None,
        }
    }
}

/// A base chain of another program.
#[derive(Clone, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub struct ForeignChain {
    pub table: TableName,
    pub chain: String,
    pub place: ChainPosition,
}

/// How our rules fit among the rules that an administrator wrote for our interfaces.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct Opening {
    /// Handle of the last such rule. Ours come after it.
    pub after: Option<u64>,
    /// Directions in which the administrator lists what may pass, and lets the chain drop the rest.
    pub listed: Sides,
    /// Whether one of our rules stands before such a rule.
    pub is_overriding: bool,
    /// Whether the chain drops our packets, so that it needs rules that accept them.
    pub drops: bool,
    /// Whether the chain needs a first rule that calls [`names::USER_CHAIN`].
    pub calls_user_chain: bool,
    /// Whether rswarm must first create the chain `FORWARD`, because iptables creates it only when a command uses it.
    pub is_missing: bool,
}

impl Opening {
    /// Returns our rules for the start of a chain, and those that follow the administrator's.
    pub fn rules(self, place: ChainPosition) -> [Vec<Rule>; 2] {
        let first = self.calls_user_chain.then(user_chain_call).into_iter().collect();
        [first, if self.drops { accepts(place, self.listed) } else { Vec::new() }]
    }
}

/// Relevant chains of other programs.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct ForeignChains {
    /// Chains that need rules of ours, usually because they drop our packets.
    pub dropping: BTreeSet<ForeignChain>,
    /// Chains that contain our rules, with the handle and fingerprint of each.
    pub opened: BTreeMap<ForeignChain, Vec<(u64, u64)>>,
    /// The place for our rules in each chain.
    pub openings: BTreeMap<ForeignChain, Opening>,
    /// Chains that drop forwarded packets and do not know our interfaces, in tables that only their owner can change.
    pub locked: BTreeSet<ForeignChain>,
    /// Rules about forwarding for other machines.
    pub forwarded: Forwarded,
}

/// Decisions of other programs about packets that are forwarded between machines.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct Forwarded {
    /// IP versions whose packets are dropped unless a rule accepts them.
    by_exception: BTreeSet<Version>,
    /// Interfaces in the rules that accept packets.
    accepted: BTreeSet<(Version, Vec<Interface>)>,
    /// The base chain of each IP version in which Docker has a bridge.
    pub docker: BTreeMap<Version, ForeignChain>,
}

impl Forwarded {
    /// Replaces indexes of interfaces with their names.
    pub fn name(&mut self, names: &BTreeMap<u32, String>) {
        let named = |interface| match interface {
            Interface::Index(index) => names.get(&index).cloned().map_or(Interface::Index(index), Interface::Name),
            other => other,
        };
        let accepted = std::mem::take(&mut self.accepted).into_iter();
        self.accepted = accepted.map(|(version, all)| (version, all.into_iter().map(named).collect())).collect();
    }

    /// Returns whether other programs decide which packets of this IP version are forwarded between the interfaces in
    /// `outside`, which have other machines behind them.
    pub fn is_decided(&self, version: Version, outside: &BTreeSet<String>) -> bool {
        self.by_exception.contains(&version) || self.is_accepted(version, outside)
    }

    /// Returns whether other programs accept some of these packets. Rules that a program adds for its own containers do
    /// not count.
    pub fn is_accepted(&self, version: Version, outside: &BTreeSet<String>) -> bool {
        let is_outside = |interface: &Interface| match interface {
            Interface::Name(name) => outside.contains(name),
            Interface::Prefix(prefix) => outside.iter().any(|name| name.starts_with(prefix)),
            Interface::Index(_) => false,
        };
        let concerns = |interfaces: &[Interface]| interfaces.is_empty() || interfaces.iter().any(is_outside);
        self.accepted.iter().any(|(of, interfaces)| *of == version && concerns(interfaces))
    }
}

/// Reads the chains of other tables. `links` has the indexes of our interfaces.
///
/// # Errors
///
/// If the kernel refuses a dump.
pub fn foreign_chains(socket: &mut Socket, ours: &[TableName], links: &[u32]) -> Result<ForeignChains, NetlinkError> {
    let mut found = ForeignChains::default();
    for family in [Family::Ip, Family::Ip6, Family::Inet] {
        let chains = socket.dump(&nftables(GET_CHAIN, 0, family.number(), &[]))?;
        let is_for_users = |body: &&Vec<u8>| text(body, 3).as_deref() == Some(names::USER_CHAIN);
        let with_user_chain: Vec<_> =
            chains.iter().filter(is_for_users).filter_map(|body| table_name(body, 1)).collect();
        for table in with_user_chain.iter().filter(|table| family != Family::Inet && &*table.name == IPTABLES_TABLE) {
            let is_forward = |body: &Vec<u8>| is_in(body, table) && text(body, 3).as_deref() == Some(IPTABLES_CHAIN);
            if !chains.iter().any(is_forward) {
                let (table, chain) = (table.clone(), IPTABLES_CHAIN.to_owned());
                let which = ForeignChain { table, chain, place: ChainPosition::Forward };
                found.dropping.insert(which.clone());
                found
                    .openings
                    .insert(which, Opening { calls_user_chain: true, is_missing: true, ..Opening::default() });
            }
        }
        for body in chains {
            let (Some(table), Some(chain)) = (table_name(&body, 1), text(&body, 3)) else { continue };
            let place = hook(&body).as_ref().and_then(ChainPosition::of);
            let Some(place) = place.filter(|_| !ours.contains(&table) && table.family == family) else { continue };
            let mut reader = Reader { socket: &mut *socket, table: &table, links, fates: BTreeMap::new() };
            let rules = reader.rules(&chain)?;
            let handles: Vec<_> = rules.iter().filter_map(|rule| rule.ours).collect();
            let drops = match place {
                ChainPosition::Forward => {
                    let is_policy = number(rest(&body), 5) == Some(POLICY_DROP);
                    let by_exception = is_policy || reader.fate_of_all(&rules)? == Fate::Dropped;
                    let mut called = BTreeSet::new();
                    let accepted = reader.accepted(&rules, &mut called)?;
                    for version in versions(family).iter().copied() {
                        found.forwarded.by_exception.extend(by_exception.then_some(version));
                        found.forwarded.accepted.extend(accepted.iter().map(|all| (version, all.clone())));
                        if family != Family::Inet && called.contains(DOCKER_CHAIN) {
                            let base = ForeignChain { table: table.clone(), chain: chain.clone(), place };
                            found.forwarded.docker.insert(version, base);
                        }
                    }
                    by_exception || judge(&rules, |next| reader.fate(next))? == Fate::Dropped
                }
                ChainPosition::Input => {
                    family != Family::Ip6
                        && (number(rest(&body), 5) == Some(POLICY_DROP)
                            || judge(&rules, |next| reader.fate(next))? == Fate::Dropped)
                }
                ChainPosition::Arrival => reader.checks_way_back(&rules, &mut BTreeSet::new())?,
            };
            let (mut opening, knows_us) = reader.opening(&rules)?;
            let is_locked = drops && reader.is_owned()?;
            opening.drops = drops;
            // Without our accepting rules, the packets reach the host's own call.
            opening.calls_user_chain = place == ChainPosition::Forward
                && with_user_chain.contains(&table)
                && (drops || !rules.iter().any(calls_user_chain));
            let which = ForeignChain { table, chain, place };
            if is_locked {
                found.locked.extend((place == ChainPosition::Forward && !knows_us).then(|| which.clone()));
            } else if opening.rules(place).iter().any(|rules| !rules.is_empty()) {
                found.dropping.insert(which.clone());
            }
            found.openings.insert(which.clone(), opening);
            if !handles.is_empty() {
                found.opened.insert(which, handles);
            }
        }
    }
    Ok(found)
}

/// Returns whether another program's rule sends all packets through [`names::USER_CHAIN`].
fn calls_user_chain(rule: &ReadRule) -> bool {
    rule.scope == Scope::All && matches!(&rule.verdict, Verdict::Jump(chain) if chain == names::USER_CHAIN)
}

/// Result of a chain for an arbitrary forwarded packet of a container.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum Fate {
    Undecided,
    Accepted,
    Dropped,
}

fn versions(family: Family) -> &'static [Version] {
    match family {
        Family::Ip => &[Version::V4],
        Family::Ip6 => &[Version::V6],
        _ => &Version::BOTH,
    }
}

struct Reader<'a> {
    socket: &'a mut Socket,
    table: &'a TableName,
    links: &'a [u32],
    fates: BTreeMap<String, Fate>,
}

impl Reader<'_> {
    fn rules(&mut self, chain: &str) -> Result<Vec<ReadRule>, NetlinkError> {
        let mut which = Writer::default();
        which.text(1, &self.table.name).text(2, chain);
        let bodies = self.socket.dump(&nftables(GET_RULE, 0, self.table.family.number(), &which.0))?;
        let here = bodies.iter().filter(|body| is_in(body, self.table) && text(body, 2).as_deref() == Some(chain));
        let mut rules: Vec<ReadRule> = here.map(|body| read(rest(body), self.links)).collect();
        for rule in &mut rules {
            for (sides, set) in &rule.sets {
                if self.has_our_interface(set)? {
                    rule.named = rule.named.and(*sides);
                }
            }
        }
        Ok(rules)
    }

    fn has_our_interface(&mut self, set: &str) -> Result<bool, NetlinkError> {
        let mut which = Writer::default();
        which.text(1, &self.table.name).text(2, set);
        let bodies = match self.socket.dump(&nftables(GET_ELEMENTS, 0, self.table.family.number(), &which.0)) {
            // The ruleset has just changed, so the caller reads it again.
            Err(error) if error.errno() == Some(libc::ENOENT) => return Ok(false),
            bodies => bodies?,
        };
        let elements = bodies.iter().flat_map(|body| Attributes(attribute(rest(body), 3).unwrap_or_default()));
        let mut keys = elements.filter_map(|(_, element)| attribute(attribute(element, 1)?, 1));
        Ok(keys.any(|key| is_our_interface(key, self.links)))
    }

    fn is_owned(&mut self) -> Result<bool, NetlinkError> {
        let tables = self.socket.dump(&nftables(GET_TABLE, 0, self.table.family.number(), &[]))?;
        let mut flags = tables.iter().filter(|body| is_in(body, self.table)).filter_map(|body| number(rest(body), 2));
        Ok(flags.any(|flags| flags & TABLE_OWNER != 0))
    }

    /// Finds the place for our rules in a base chain. Also returns whether any other rule names our interfaces.
    fn opening(&mut self, rules: &[ReadRule]) -> Result<(Opening, bool), NetlinkError> {
        let (mut opening, mut knows_us, mut has_ours) = (Opening::default(), false, false);
        for rule in rules {
            if rule.ours.is_some() {
                has_ours |= rule.verdict == Verdict::Accept;
                continue;
            }
            let mut about_us = Vec::new();
            self.about_us(rule.clone(), &mut BTreeSet::new(), &mut about_us)?;
            knows_us |= !about_us.is_empty();
            for inner in about_us {
                let is_narrow = inner.scope == Scope::Few
                    || inner.is_for_protocol
                    || inner.excludes
                    || inner.interfaces.len() + inner.sets.len()
                        > usize::from(inner.named.input) + usize::from(inner.named.output);
                let is_accept = inner.verdict == Verdict::Accept;
                let lists = is_accept && is_narrow && !inner.is_for_known;
                // An earlier rule of ours takes nothing away from a rule that accepts everything.
                if lists || !is_accept {
                    (opening.after, opening.is_overriding) = (rule.handle, has_ours);
                }
                // Rules that accept before one that drops are only exceptions to it.
                if inner.verdict == Verdict::Drop || is_accept && !inner.is_for_known {
                    let Sides { input, output } = &mut opening.listed;
                    *input = if inner.named.input { lists } else { *input };
                    *output = if inner.named.output { lists } else { *output };
                }
            }
        }
        Ok((opening, knows_us))
    }

    /// Collects the rules that `rule` leads to and that are meant for our interfaces, with the conditions of their callers.
    fn about_us(
        &mut self,
        rule: ReadRule,
        seen: &mut BTreeSet<(String, bool, bool)>,
        found: &mut Vec<ReadRule>,
    ) -> Result<(), NetlinkError> {
        let (Verdict::Jump(next) | Verdict::GoTo(next)) = &rule.verdict else {
            found.extend(rule.named.any().then_some(rule));
            return Ok(());
        };
        if seen.insert((next.clone(), rule.named.input, rule.named.output)) {
            for inner in self.rules(next)? {
                let (named, scope) = (inner.named.and(rule.named), inner.scope.min(rule.scope));
                let whole = ReadRule {
                    named,
                    scope,
                    interfaces: rule
                        .interfaces
                        .iter()
                        .filter(|one| !inner.interfaces.contains(one))
                        .chain(&inner.interfaces)
                        .cloned()
                        .collect(),
                    sets: [&rule.sets[..], &inner.sets].concat(),
                    excludes: rule.excludes || inner.excludes,
                    is_for_protocol: rule.is_for_protocol || inner.is_for_protocol,
                    is_for_known: rule.is_for_known || inner.is_for_known,
                    ..inner
                };
                self.about_us(whole, seen, found)?;
            }
        }
        Ok(())
    }

    /// Returns the result of a chain. The recursion ends, because the kernel does not allow loops between chains.
    fn fate(&mut self, chain: &str) -> Result<Fate, NetlinkError> {
        if let Some(fate) = self.fates.get(chain) {
            return Ok(*fate);
        }
        let rules = self.rules(chain)?;
        let fate = judge(&rules, |next| self.fate(next))?;
        self.fates.insert(chain.to_owned(), fate);
        Ok(fate)
    }

    /// Returns the result of the rules that match every packet. A called chain that drops only the packets of some
    /// interfaces, like Docker's isolation of its bridges, decides nothing about the others.
    fn fate_of_all(&mut self, rules: &[ReadRule]) -> Result<Fate, NetlinkError> {
        let for_all: Vec<_> = rules.iter().filter(|rule| rule.scope == Scope::All).cloned().collect();
        judge(&for_all, |next| {
            let rules = self.rules(next)?;
            self.fate_of_all(&rules)
        })
    }

    /// Returns the interfaces in each rule that accepts new connections, including rules in called chains.
    fn accepted(
        &mut self,
        rules: &[ReadRule],
        seen: &mut BTreeSet<String>,
    ) -> Result<Vec<Vec<Interface>>, NetlinkError> {
        let mut found = Vec::new();
        for rule in rules.iter().filter(|rule| rule.ours.is_none() && !rule.is_for_known) {
            match &rule.verdict {
                Verdict::Accept => found.push(rule.interfaces.clone()),
                Verdict::Jump(next) | Verdict::GoTo(next) if seen.insert(next.clone()) => {
                    let rules = self.rules(next)?;
                    // The interfaces in the calling rule apply to the whole chain.
                    let inside = self.accepted(&rules, seen)?.into_iter();
                    found.extend(inside.map(|inner| [rule.interfaces.clone(), inner].concat()));
                }
                _ => {}
            }
        }
        Ok(found)
    }

    /// Returns whether packets without a route back are dropped, here or in a called chain.
    fn checks_way_back(&mut self, rules: &[ReadRule], seen: &mut BTreeSet<String>) -> Result<bool, NetlinkError> {
        // Earlier rules may accept packets with a route back, before the last rule drops the rest.
        let mut spares_others = false;
        for rule in rules {
            spares_others |= rule.looks_back && matches!(rule.verdict, Verdict::Return | Verdict::Accept);
            let is_it = match &rule.verdict {
                Verdict::Drop => rule.looks_back || spares_others && rule.scope > Scope::Few,
                Verdict::Jump(next) | Verdict::GoTo(next) if seen.insert(next.clone()) => {
                    let is_checked = rule.looks_back && self.fate(next)? == Fate::Dropped;
                    let rules = self.rules(next)?;
                    is_checked || self.checks_way_back(&rules, seen)?
                }
                _ => false,
            };
            if is_it {
                return Ok(true);
            }
        }
        Ok(false)
    }
}

fn judge(
    rules: &[ReadRule],
    mut fate_of: impl FnMut(&str) -> Result<Fate, NetlinkError>,
) -> Result<Fate, NetlinkError> {
    for rule in rules.iter().filter(|rule| rule.scope > Scope::Few && !rule.named.any()) {
        let (fate, is_end) = match &rule.verdict {
            Verdict::None => continue,
            Verdict::Accept => (Fate::Accepted, true),
            Verdict::Drop => (Fate::Dropped, true),
            Verdict::Return => (Fate::Undecided, true),
            Verdict::Jump(chain) => (fate_of(chain)?, false),
            Verdict::GoTo(chain) => (fate_of(chain)?, true),
        };
        if fate == Fate::Dropped || (rule.scope == Scope::All && (is_end || fate == Fate::Accepted)) {
            return Ok(fate);
        }
    }
    Ok(Fate::Undecided)
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::nfnl::expression::Expressions;

    /// Returns a rule in the format of a kernel dump.
    fn rule(expressions: Expressions) -> ReadRule {
        let mut attributes = Writer::default();
        attributes.nest(4, |list| list.0.extend(expressions.rule().bytes));
        read(&attributes.0, &[])
    }

    #[test]
    fn rules_that_accept_external_forwarding_are_distinguished_from_container_rules() {
        let outside = BTreeSet::from(["eth0", "tun0"].map(str::to_owned));
        let is_decided = |expressions: Expressions| {
            let rules = [rule(expressions.accept())];
            let accepted = rules.iter().filter(|rule| !rule.is_for_known).map(|r| (Version::V4, r.interfaces.clone()));
            Forwarded { accepted: accepted.collect(), ..Forwarded::default() }.is_decided(Version::V4, &outside)
        };
        let new = Expressions::new;
        assert!(is_decided(new().input_is("tun0")) && is_decided(new().count().output_is("eth0")));
        assert!(is_decided(new().input_begins("tun")) && is_decided(new().source_in("10.8.0.0/24".parse().unwrap())));
        assert!(!is_decided(new().input_is("docker0")) && !is_decided(new().input_begins("br-")));
        assert!(!is_decided(new().is_established()));
    }

    fn fate(all: Vec<Expressions>) -> Fate {
        let rules: Vec<_> = all.into_iter().map(rule).collect();
        judge(&rules, |chain| Ok(if chain == "refused" { Fate::Dropped } else { Fate::Undecided })).unwrap()
    }

    #[test]
    fn a_chain_that_ends_in_a_reject_drops_and_one_with_exceptions_does_not() {
        let new = Expressions::new;
        let of_one = || new().source_in("10.0.0.0/8".parse().unwrap());
        assert_eq!(fate(vec![new().is_established().accept(), new().count().reject()]), Fate::Dropped);
        assert_eq!(fate(vec![new().input_is("eth0").drop()]), Fate::Dropped);
        assert_eq!(fate(vec![new().is_version(Version::V6).count().go_to("refused")]), Fate::Dropped);
        assert_eq!(fate(vec![new().input_is("lo").accept(), new().drop()]), Fate::Dropped);
        assert_eq!(fate(vec![of_one().drop(), new().port_is(25).reject()]), Fate::Undecided);
        assert_eq!(fate(vec![new().count().accept(), new().drop()]), Fate::Accepted);
        assert_eq!(fate(vec![new().go_to("other"), new().drop()]), Fate::Undecided);
        assert_eq!(fate(vec![]), Fate::Undecided);
    }

    #[test]
    fn a_chain_that_we_opened_still_drops() {
        let mut rules: Vec<_> = accepts(ChainPosition::Forward, Sides::default())
            .into_iter()
            .map(|ours| {
                let mut attributes = Writer::default();
                attributes.nest(4, |list| list.0.extend(ours.bytes));
                read(&attributes.0, &[])
            })
            .collect();
        rules.push(rule(Expressions::new().reject()));
        assert_eq!(judge(&rules, |_| Ok(Fate::Undecided)).unwrap(), Fate::Dropped);
    }
}
