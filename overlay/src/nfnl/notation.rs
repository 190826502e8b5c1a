//! Encodes the notes from which `nft` prints a set's types. The kernel stores the notes, and does not read them.
//!
//! Administrators save their firewall with `nft list ruleset`. If `nft` cannot read one of our sets back, it loads
//! nothing at the next boot. The numbers are those that `nft` stores for `typeof`.

use super::expression::{CT_ORIGINAL, CT_ZONE, META_IIFNAME, META_L4PROTO, META_MARK};
use crate::model::Version;

/// A part of a set's key or value, named by the expression that loads it.
#[derive(Clone, Copy, Debug)]
pub enum Part {
    Address(Version),
    Interface,
    Mac,
    Mark,
    Port,
    Protocol,
    /// The position of a backend.
    Slot,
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
const EXPRESSION_CONCATENATION: u32 = 13;
const EXPRESSION_NUMGEN: u32 = 23;

/// Returns the notes of a set, or of a map if `value` has parts.
pub fn notes(key: &[Part], value: &[Part]) -> Vec<u8> {
    let mut all = note(WRITTEN_BY_US, &[]);
    for (order, kind, parts) in [(KEY_ORDER, KEY, key), (VALUE_ORDER, VALUE, value)] {
        const UNKNOWN: u32 = 0;
        let (byte_order, encoded) = match parts {
            [] => continue,
            [one] => (one.byte_order(), one.encode()),
            _ => (UNKNOWN, expression(EXPRESSION_CONCATENATION, parts.iter().map(|part| part.encode()))),
        };
        all.extend(note(order, &byte_order.to_ne_bytes()));
        all.extend(note(kind, &encoded));
    }
    all
}

impl Part {
    fn byte_order(self) -> u32 {
        const HOST: u32 = 1;
        const NETWORK: u32 = 2;
        if matches!(self, Self::Interface | Self::Mark | Self::Slot | Self::Zone) { HOST } else { NETWORK }
    }

    fn encode(self) -> Vec<u8> {
        let of = |kind, numbers: &[u32]| expression(kind, numbers.iter().map(|number| number.to_ne_bytes().into()));
        match self {
            // nft names a header field by two numbers: its protocol, and its position in that protocol's fields.
            Self::Address(Version::V4) => of(EXPRESSION_PAYLOAD, &[12, 12]),
            Self::Address(Version::V6) => of(EXPRESSION_PAYLOAD, &[13, 9]),
            Self::Mac => of(EXPRESSION_PAYLOAD, &[17, 2]),
            Self::Port => of(EXPRESSION_PAYLOAD, &[11, 2]),
            // Raw bits have no protocol or field. They have a base (3 = transport header), a bit offset and a bit length.
            Self::Vni => of(EXPRESSION_PAYLOAD, &[0, 0, 3, 96, 32]),
            Self::Interface => of(EXPRESSION_META, &[META_IIFNAME]),
            Self::Mark => of(EXPRESSION_META, &[META_MARK]),
            Self::Protocol => of(EXPRESSION_META, &[META_L4PROTO]),
            // The numbers mean `numgen random mod 1 offset 0`.
            Self::Slot => of(EXPRESSION_NUMGEN, &[1, 1, 0]),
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
