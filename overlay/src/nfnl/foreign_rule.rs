//! Reads one rule of another program: which packets it matches, and what happens to them.

use super::dump::{VERDICT_GOTO, number, trimmed};
use super::transaction::fingerprint_in;
use crate::model::names;
use crate::netlink::{Attributes, attribute};

const VERDICT_DROP: u32 = 0;
const VERDICT_ACCEPT: u32 = 1;
pub(super) const VERDICT_JUMP: u32 = -3i32 as u32;
const VERDICT_RETURN: u32 = -5i32 as u32;

/// `meta` keys that match many packets: the index, name and type of the input and output interface, and the protocol.
const META_OF_MANY: [u32; 8] = [4, 5, 6, 7, 8, 9, 15, 16];
/// Those of the keys above that stand for the index of an interface. The next constant contains those for its name.
const META_BY_INDEX: [u32; 2] = [4, 5];
const META_BY_NAME: [u32; 2] = [6, 7];
const META_PROTOCOL: u32 = 16;
const NOT_EQUAL: u32 = 1;
const LOOKUP_INVERTED: u32 = 1;
const CT_STATE: u32 = 0;
const STATE_NEW: u32 = 8;
const FIB_OF_SOURCE: u32 = 1;
const FIB_INTERFACE: [u32; 2] = [1, 2];

/// A choice among the packets from and to our interfaces.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct Sides {
    pub input: bool,
    pub output: bool,
}

impl Sides {
    fn of(key: u32) -> Self {
        let input = key == META_BY_INDEX[0] || key == META_BY_NAME[0];
        Self { input, output: !input }
    }

    pub(super) fn and(self, other: Self) -> Self {
        Self { input: self.input || other.input, output: self.output || other.output }
    }

    pub(super) fn any(self) -> bool {
        self.input || self.output
    }
}

/// An interface in a rule.
#[derive(Clone, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub(super) enum Interface {
    Index(u32),
    Name(String),
    Prefix(String),
}

impl Interface {
    /// Parses the value in a comparison: an index, or a name. The name is complete if it ends with a zero byte.
    fn read(key: u32, value: &[u8]) -> Self {
        let index = <[u8; 4]>::try_from(value).ok().filter(|_| META_BY_INDEX.contains(&key));
        match (index, value.ends_with(&[0])) {
            (Some(index), _) => Self::Index(u32::from_ne_bytes(index)),
            (None, true) => Self::Name(trimmed(value)),
            (None, false) => Self::Prefix(trimmed(value)),
        }
    }
}

/// Packets that a rule matches.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub(super) enum Scope {
    /// Only some packets of an interface, protocol or state.
    Few,
    /// All packets of an interface, protocol or state, which may include ours.
    Many,
    All,
}

#[derive(Clone, Debug, PartialEq, Eq)]
pub(super) enum Verdict {
    None,
    Accept,
    Drop,
    Return,
    Jump(String),
    GoTo(String),
}

#[derive(Clone, Debug, PartialEq, Eq)]
pub(super) struct ReadRule {
    /// Handle and fingerprint, if it is our rule.
    pub ours: Option<(u64, u64)>,
    pub handle: Option<u64>,
    /// Where the rule names one of our interfaces.
    pub named: Sides,
    /// Sets in which the rule looks up an interface.
    pub sets: Vec<(Sides, String)>,
    /// Whether the rule matches only some protocols.
    pub is_for_protocol: bool,
    /// The rule matches all interfaces except those that it names.
    pub excludes: bool,
    pub scope: Scope,
    pub verdict: Verdict,
    /// Whether the rule checks the route back to the sender.
    pub looks_back: bool,
    /// Whether the rule only matches established connections.
    pub is_for_known: bool,
    pub interfaces: Vec<Interface>,
}

/// Returns whether a value in a rule or a set is the index of one of our interfaces, or has the start of their names.
pub(super) fn is_our_interface(value: &[u8], links: &[u32]) -> bool {
    let mut parts = value.chunks(4);
    links.iter().any(|index| value == index.to_ne_bytes())
        || parts.any(|part| part.starts_with(names::HOST_PREFIX.as_bytes()))
}

/// Parses the attributes of a rule.
pub(super) fn read(attributes: &[u8], links: &[u32]) -> ReadRule {
    let fingerprint = attribute(attributes, 7).and_then(fingerprint_in);
    let handle = attribute(attributes, 3).and_then(|handle| handle.try_into().ok()).map(u64::from_be_bytes);
    let rule = ReadRule {
        ours: handle.zip(fingerprint),
        handle,
        named: Sides::default(),
        sets: Vec::new(),
        is_for_protocol: false,
        excludes: false,
        scope: Scope::All,
        verdict: Verdict::None,
        looks_back: false,
        is_for_known: false,
        interfaces: Vec::new(),
    };
    let mut parser = Parser { rule, loads_state: false, loaded_interface: None, links };
    for (_, expression) in Attributes(attribute(attributes, 4).unwrap_or_default()) {
        let name = attribute(expression, 1).map(trimmed).unwrap_or_default();
        parser.take(&name, attribute(expression, 2).unwrap_or_default());
    }
    parser.rule
}

/// A rule whose expressions are being parsed.
struct Parser<'a> {
    links: &'a [u32],
    rule: ReadRule,
    /// Set if the next expressions check the state of the connection.
    loads_state: bool,
    /// Key of the interface that is loaded and not compared yet.
    loaded_interface: Option<u32>,
}

impl Parser<'_> {
    /// Parses the next expression.
    fn take(&mut self, name: &str, data: &[u8]) {
        if let Some(key) = self.loaded_interface.take_if(|_| name == "lookup") {
            self.rule.excludes |= number(data, 5).is_some_and(|flags| flags & LOOKUP_INVERTED != 0);
            self.rule.sets.extend(attribute(data, 1).map(|set| (Sides::of(key), trimmed(set))));
        }
        if let Some(key) = self.loaded_interface.take_if(|_| name == "cmp") {
            let value = attribute(data, 3).and_then(|data| attribute(data, 1)).unwrap_or_default();
            self.rule.excludes |= number(data, 2) == Some(NOT_EQUAL);
            self.rule.interfaces.push(Interface::read(key, value));
            if is_our_interface(value, self.links) {
                self.rule.named = self.rule.named.and(Sides::of(key));
            }
        }
        let scope = self.scope(name, data);
        self.rule.scope = self.rule.scope.min(scope);
    }

    /// Returns which packets an expression matches, and notes what else it says about the rule.
    fn scope(&mut self, name: &str, data: &[u8]) -> Scope {
        match name {
            "counter" | "log" | "notrack" | "cmp" => Scope::All,
            // The expression that loaded the value has already determined the scope. Lookups of connection states are
            // assumed to match established connections.
            "lookup" if !self.loads_state => Scope::All,
            "lookup" => {
                self.rule.is_for_known = true;
                Scope::Few
            }
            "immediate" => {
                if let Some(of) = attribute(data, 2).and_then(|data| attribute(data, 2)) {
                    self.rule.verdict = verdict(of);
                }
                Scope::All
            }
            "reject" => {
                self.rule.verdict = Verdict::Drop;
                Scope::All
            }
            // This is a target of iptables.
            "target" => {
                if attribute(data, 1).map(trimmed).as_deref() == Some("REJECT") {
                    self.rule.verdict = Verdict::Drop;
                }
                Scope::All
            }
            "match" => self.scope_of_iptables_match(data),
            // With a source register, the expression sets a value instead of loading it.
            "meta" if attribute(data, 3).is_some() => Scope::All,
            "meta" if number(data, 2).is_some_and(|key| META_OF_MANY.contains(&key)) => {
                let is_interface = |key: &u32| META_BY_INDEX.contains(key) || META_BY_NAME.contains(key);
                self.loaded_interface = number(data, 2).filter(is_interface).or(self.loaded_interface);
                self.rule.is_for_protocol |= number(data, 2) == Some(META_PROTOCOL);
                Scope::Many
            }
            "ct" => {
                self.loads_state = number(data, 2) == Some(CT_STATE);
                if self.loads_state { Scope::Many } else { Scope::Few }
            }
            "bitwise" if !self.loads_state => Scope::All,
            "bitwise" => {
                let mask = attribute(data, 4).and_then(|d| attribute(d, 1)).and_then(|mask| mask.try_into().ok());
                let is_new = mask.is_some_and(|mask| u32::from_ne_bytes(mask) & STATE_NEW != 0);
                self.rule.is_for_known |= !is_new;
                if is_new { Scope::Many } else { Scope::Few }
            }
            "fib" => {
                let is_way_back = number(data, 3).is_some_and(|flags| flags & FIB_OF_SOURCE != 0)
                    && number(data, 2).is_some_and(|result| FIB_INTERFACE.contains(&result));
                self.rule.looks_back |= is_way_back;
                Scope::Few
            }
            _ => Scope::Few,
        }
    }

    fn scope_of_iptables_match(&mut self, data: &[u8]) -> Scope {
        let of = attribute(data, 1).map(trimmed).unwrap_or_default();
        self.rule.looks_back |= of == "rpfilter";
        let is_new = of == "conntrack" && is_for_new(attribute(data, 3).unwrap_or_default());
        self.rule.is_for_known |= of == "conntrack" && !is_new;
        match of.as_str() {
            "comment" => Scope::All,
            _ if is_new => Scope::Many,
            _ => Scope::Few,
        }
    }
}

fn verdict(of: &[u8]) -> Verdict {
    let chain = || attribute(of, 2).map(trimmed).unwrap_or_default();
    match number(of, 1) {
        Some(VERDICT_DROP) => Verdict::Drop,
        Some(VERDICT_ACCEPT) => Verdict::Accept,
        Some(VERDICT_RETURN) => Verdict::Return,
        Some(VERDICT_JUMP) => Verdict::Jump(chain()),
        Some(VERDICT_GOTO) => Verdict::GoTo(chain()),
        _ => Verdict::None,
    }
}

/// Returns whether a conntrack match of iptables (`struct xt_conntrack_mtinfo3`) checks the state and includes new
/// connections.
fn is_for_new(info: &[u8]) -> bool {
    const BY_STATE: u16 = 1;
    let word = |at: usize| info.get(at..at + 2).and_then(|b| b.try_into().ok()).map_or(0, u16::from_ne_bytes);
    let (by, inverted, states) = (word(146), word(148), word(150));
    let is_named = u32::from(states) & STATE_NEW != 0;
    by == BY_STATE && is_named != (inverted & BY_STATE != 0)
}
