//! Encodes the notes from which `nft` prints a set's types. The kernel stores the notes, and does not read them.
//!
//! Administrators save their firewall with `nft list ruleset`. If `nft` cannot read one of our sets back, it loads
//! nothing at the next boot. The numbers are those that `nft` stores for `typeof`.
//!
//! Keys with several parts get no notes. Before version 1.0.3, `nft` aborts if such a part is a plain number.

use super::expression::{CT_ORIGINAL, CT_ZONE, META_IIFNAME, META_MARK};
use crate::model::Version;

/// A set's key or value, named by the expression that loads it.
#[derive(Clone, Copy, Debug)]
pub enum Part {
    Address(Version),
    Interface,
    Mac,
    Mark,
    /// The word of a VXLAN frame that has the VNI.
    Vni,
    Zone,
}

const KEY_ORDER: u8 = 0;
const VALUE_ORDER: u8 = 1;
const KEY: u8 = 3;
const VALUE: u8 = 4;
/// A note that `nft` neither prints nor writes. A set that `nft` has loaded therefore differs from the desired one, and
/// the daemon writes the whole table again, whatever fingerprints its rules have.
const WRITTEN_BY_US: u8 = 0xf0;

const EXPRESSION_PAYLOAD: u32 = 7;
const EXPRESSION_META: u32 = 9;
const EXPRESSION_CT: u32 = 12;

/// Returns the notes of a set, or of a map if it has a `value`.
pub fn notes(key: Part, value: Option<Part>) -> Vec<u8> {
    let mut all = note(WRITTEN_BY_US, &[]);
    for (order, kind, part) in [(KEY_ORDER, KEY, Some(key)), (VALUE_ORDER, VALUE, value)] {
        let Some(part) = part else { continue };
        all.extend(note(order, &part.byte_order().to_ne_bytes()));
        all.extend(note(kind, &part.encode()));
    }
    all
}

impl Part {
    fn byte_order(self) -> u32 {
        const HOST: u32 = 1;
        const NETWORK: u32 = 2;
        if matches!(self, Self::Interface | Self::Mark | Self::Zone) { HOST } else { NETWORK }
    }

    fn encode(self) -> Vec<u8> {
        let of = |kind, numbers: &[u32]| expression(kind, numbers.iter().map(|number| number.to_ne_bytes().into()));
        match self {
            // nft names a header field by two numbers: its protocol, and its position in that protocol's fields.
            Self::Address(Version::V4) => of(EXPRESSION_PAYLOAD, &[12, 12]),
            Self::Address(Version::V6) => of(EXPRESSION_PAYLOAD, &[13, 9]),
            Self::Mac => of(EXPRESSION_PAYLOAD, &[17, 2]),
            // Older versions of nft cannot name raw bits. `tcp sequence` is a number of the same size and byte order.
            Self::Vni => of(EXPRESSION_PAYLOAD, &[8, 3]),
            Self::Interface => of(EXPRESSION_META, &[META_IIFNAME]),
            Self::Mark => of(EXPRESSION_META, &[META_MARK]),
            Self::Zone => of(EXPRESSION_CT, &[CT_ZONE, CT_ORIGINAL.into()]),
        }
    }
}

fn expression(kind: u32, fields: impl Iterator<Item = Vec<u8>>) -> Vec<u8> {
    let fields: Vec<u8> = (0..).zip(fields).flat_map(|(number, field)| note(number, &field)).collect();
    [note(0, &kind.to_ne_bytes()), note(1, &fields)].concat()
}

fn note(kind: u8, value: &[u8]) -> Vec<u8> {
    [&[kind, u8::try_from(value.len()).unwrap_or(u8::MAX)], value].concat()
}
