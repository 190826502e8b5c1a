//! nftables tables as values, for both the desired and the current state.

use std::collections::BTreeMap;
use std::sync::Arc;

use imbl::OrdMap;

/// Protocol family of a table.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, Hash)]
pub enum Family {
    Inet,
    Ip,
    Ip6,
    Netdev,
    Bridge,
}

impl Family {
    pub fn number(self) -> u8 {
        match self {
            Self::Inet => 1,
            Self::Ip => 2,
            Self::Netdev => 5,
            Self::Bridge => 7,
            Self::Ip6 => 10,
        }
    }

    pub fn from_number(number: u8) -> Option<Self> {
        [Self::Inet, Self::Ip, Self::Ip6, Self::Netdev, Self::Bridge].into_iter().find(|f| f.number() == number)
    }

    /// Returns the name that `nft` uses.
    pub fn name(self) -> &'static str {
        match self {
            Self::Inet => "inet",
            Self::Ip => "ip",
            Self::Ip6 => "ip6",
            Self::Netdev => "netdev",
            Self::Bridge => "bridge",
        }
    }
}

/// Family and name of a table.
#[derive(Clone, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub struct TableName {
    pub family: Family,
    pub name: Arc<str>,
}

impl TableName {
    pub fn new(family: Family, name: &str) -> Self {
        Self { family, name: name.into() }
    }
}

/// Type of a base chain.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub enum ChainKind {
    Filter,
    Nat,
    Route,
}

impl ChainKind {
    pub fn name(self) -> &'static str {
        match self {
            Self::Filter => "filter",
            Self::Nat => "nat",
            Self::Route => "route",
        }
    }

    pub fn from_name(name: &str) -> Option<Self> {
        [Self::Filter, Self::Nat, Self::Route].into_iter().find(|k| k.name() == name)
    }
}

/// Hook of a base chain. Its policy is always accept.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Hook {
    pub kind: ChainKind,
    pub number: u32,
    pub priority: i32,
    /// Interface, for the netdev family.
    pub device: Option<String>,
}

/// A rule with its encoded expressions. Two rules are equal if their fingerprints are equal.
#[derive(Clone, Debug)]
pub struct Rule {
    /// Encoded expressions. Empty for rules from the kernel, where only the stored fingerprint is read.
    pub bytes: Vec<u8>,
    fingerprint: u64,
}

impl Rule {
    pub fn new(bytes: Vec<u8>) -> Self {
        let fingerprint = fingerprint(&bytes);
        Self { bytes, fingerprint }
    }

    pub fn observed(fingerprint: u64) -> Self {
        Self { bytes: Vec::new(), fingerprint }
    }

    pub fn fingerprint(&self) -> u64 {
        self.fingerprint
    }
}

impl PartialEq for Rule {
    fn eq(&self, other: &Self) -> bool {
        self.fingerprint == other.fingerprint
    }
}

impl Eq for Rule {}

/// Computes an FNV-1a hash, which is the same in all versions of rswarm. It is stored only in the kernel.
fn fingerprint(bytes: &[u8]) -> u64 {
    bytes.iter().fold(0xcbf2_9ce4_8422_2325, |hash, byte| (hash ^ u64::from(*byte)).wrapping_mul(0x0000_0100_0000_01b3))
}

/// A chain. Chains without a hook are only reached by `goto`.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct Chain {
    pub hook: Option<Hook>,
    pub rules: Vec<Rule>,
}

/// Value of an element.
#[derive(Clone, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub enum Value {
    None,
    Bytes(Vec<u8>),
    GoTo(String),
}

/// Elements by key, in the kernel's byte format.
pub type Elements = OrdMap<Vec<u8>, Value>;

/// Key and value types of a set. The type numbers are only used by `nft` for its output.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct SetShape {
    pub key_type: u32,
    pub key_bytes: u32,
    /// Type and size in bytes of a map's values.
    pub value: Option<(u32, u32)>,
    /// Whether rules add the elements while packets are processed. Such elements have no desired state and are not
    /// read.
    pub is_filled_by_kernel: bool,
    /// See [`crate::nfnl::notation`]; empty = none.
    pub notes: Vec<u8>,
}

impl SetShape {
    pub const IS_MAP: u32 = 8;
    pub const IS_FILLED_BY_RULES: u32 = 32;
    /// Maximum number of elements that rules may add to a set. The kernel allocates memory for all of them in each
    /// container.
    pub const FILLED_MAX: u32 = 128;
    /// Value type of verdict maps.
    pub const VERDICT: u32 = 0xffff_ff00;
    /// Size of a verdict in bytes.
    pub const VERDICT_BYTES: u32 = 16;

    pub fn flags(&self) -> u32 {
        let map = if self.value.is_some() { Self::IS_MAP } else { 0 };
        map | if self.is_filled_by_kernel { Self::IS_FILLED_BY_RULES } else { 0 }
    }
}

/// A set or map.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Set {
    pub shape: SetShape,
    pub elements: Elements,
}

/// A table.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct Table {
    pub chains: BTreeMap<String, Chain>,
    pub sets: BTreeMap<String, Set>,
}

/// A step of a transaction.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum RulesetChange {
    CreateTable {
        name: TableName,
        table: Arc<Table>,
    },
    DeleteTable {
        name: TableName,
    },
    AddChain {
        table: TableName,
        name: String,
        chain: Chain,
    },
    ReplaceRules {
        table: TableName,
        name: String,
        chain: Chain,
    },
    DeleteChain {
        table: TableName,
        name: String,
    },
    /// Adds a set with its elements, which must not refer to chains.
    AddSet {
        table: TableName,
        name: String,
        set: Set,
    },
    DeleteSet {
        table: TableName,
        name: String,
    },
    AddElements {
        table: TableName,
        set: String,
        elements: Elements,
    },
    DeleteElements {
        table: TableName,
        set: String,
        elements: Elements,
    },
    /// Inserts rules into another program's chain.
    InsertRules {
        /// Handle of the rule that they follow; `None` = they come first.
        after: Option<u64>,
        table: TableName,
        chain: String,
        rules: Vec<Rule>,
    },
    DeleteRules {
        table: TableName,
        chain: String,
        handles: Vec<u64>,
    },
}
