//! Converts deploys, the files of stacks and the settings of volumes to bytes, for `apply`.
//!
//! The size of a deploy decides which entries a stack's history keeps, and a stack's basis is a hash of these bytes. So
//! the bytes of an existing value must never change, and a new field has none while it has its default. Each
//! implementation destructures its type without `..`, so that no new field is forgotten.

use std::collections::BTreeMap;
use std::net::{IpAddr, Ipv4Addr, Ipv6Addr};
use std::sync::Arc;
use std::time::Duration;

use ipnet::IpNet;
use rswarm_types::service::RegistryAuth;
use rswarm_types::{Bytes, NanoCpus, NetworkId, NodeId, PayloadId, Ratio, ServiceId, TimestampMs};

/// A type with a unique byte representation: different values always give different bytes.
pub(crate) trait Canonical {
    fn write(&self, out: &mut Vec<u8>);
}

macro_rules! integers {
    ($($type:ty),*) => { $(impl Canonical for $type {
        fn write(&self, out: &mut Vec<u8>) {
            out.extend_from_slice(&self.to_le_bytes());
        }
    })* };
}
integers!(u8, u16, u32, u64, u128, i32, i64);

macro_rules! wrappers {
    ($($type:ty),*) => { $(impl Canonical for $type {
        fn write(&self, out: &mut Vec<u8>) {
            let Self(inner) = self;
            inner.write(out);
        }
    })* };
}
wrappers!(NodeId, ServiceId, NetworkId, PayloadId, Ratio, TimestampMs, Bytes, NanoCpus, RegistryAuth);

/// The options after a semicolon have no bytes if they are `None`, so that older values keep their bytes. The
/// flags after a second semicolon have none if they are `false`, and the lists after a third if they are empty.
macro_rules! records {
    ($($type:ty { $($field:ident),* $(,)? $(; $($option:ident),* $(; $($flag:ident),* $(; $($list:ident),*)?)?)? })*) => { $(impl Canonical for $type {
        fn write(&self, out: &mut Vec<u8>) {
            let Self { $($field,)* $($($option,)* $($($flag,)* $($($list),*)?)?)? } = self;
            $($field.write(out);)*
            $($(if let Some(value) = $option {
                stringify!($option).write(out);
                value.write(out);
            })*)?
            $($($(if *$flag {
                stringify!($flag).write(out);
            })*)?)?
            $($($($(if !$list.is_empty() {
                stringify!($list).write(out);
                $list.write(out);
            })*)?)?)?
        }
    })* };
}

macro_rules! unit_enums {
    ($($type:ident { $($variant:ident = $number:literal),* $(,)? })*) => { $(impl Canonical for $type {
        fn write(&self, out: &mut Vec<u8>) {
            out.push(match self { $(Self::$variant => $number),* });
        }
    })* };
}

// The modules use the macros above.
mod history;
mod specs;
mod volumes;

#[cfg(test)]
mod tests;

impl Canonical for bool {
    fn write(&self, out: &mut Vec<u8>) {
        out.push(u8::from(*self));
    }
}

impl Canonical for str {
    fn write(&self, out: &mut Vec<u8>) {
        (self.len() as u64).write(out);
        out.extend_from_slice(self.as_bytes());
    }
}

impl Canonical for String {
    fn write(&self, out: &mut Vec<u8>) {
        self.as_str().write(out);
    }
}

impl<const N: usize> Canonical for [u8; N] {
    fn write(&self, out: &mut Vec<u8>) {
        out.extend_from_slice(self);
    }
}

impl<T: Canonical> Canonical for Vec<T> {
    fn write(&self, out: &mut Vec<u8>) {
        (self.len() as u64).write(out);
        self.iter().for_each(|item| item.write(out));
    }
}

impl<T: Canonical> Canonical for Option<T> {
    fn write(&self, out: &mut Vec<u8>) {
        self.is_some().write(out);
        self.iter().for_each(|item| item.write(out));
    }
}

impl<T: Canonical> Canonical for Arc<T> {
    fn write(&self, out: &mut Vec<u8>) {
        T::write(self, out);
    }
}

impl<A: Canonical, B: Canonical> Canonical for (A, B) {
    fn write(&self, out: &mut Vec<u8>) {
        self.0.write(out);
        self.1.write(out);
    }
}

impl<K: Canonical, V: Canonical> Canonical for BTreeMap<K, V> {
    fn write(&self, out: &mut Vec<u8>) {
        (self.len() as u64).write(out);
        for (key, value) in self {
            key.write(out);
            value.write(out);
        }
    }
}

impl Canonical for Duration {
    fn write(&self, out: &mut Vec<u8>) {
        self.as_nanos().write(out);
    }
}

impl Canonical for Ipv4Addr {
    fn write(&self, out: &mut Vec<u8>) {
        self.octets().write(out);
    }
}

impl Canonical for Ipv6Addr {
    fn write(&self, out: &mut Vec<u8>) {
        self.octets().write(out);
    }
}

impl Canonical for IpAddr {
    fn write(&self, out: &mut Vec<u8>) {
        match self {
            Self::V4(address) => {
                out.push(4);
                address.write(out);
            }
            Self::V6(address) => {
                out.push(6);
                address.write(out);
            }
        }
    }
}

impl Canonical for IpNet {
    fn write(&self, out: &mut Vec<u8>) {
        self.addr().write(out);
        self.prefix_len().write(out);
    }
}
