//! Limits the memory that each client holds, so that the kernel never kills the edge with the connections of all.
//!
//! Connections, requests and large bodies are charged with estimates of their buffers.

use std::collections::HashMap;
use std::net::{IpAddr, Ipv6Addr};
use std::sync::atomic::{AtomicUsize, Ordering::Relaxed};
use std::sync::{Arc, Mutex, Weak};

use crate::limits::{LARGE_HEADS_MAX, LIGHT_CLIENT_BYTES};
use crate::lock;
use crate::metrics::{Gauge, Open};

/// The accounts of all clients.
pub struct Memory {
    limit_bytes: usize,
    total: Arc<AtomicUsize>,
    accounts: Mutex<HashMap<IpAddr, Weak<Account>>>,
}

/// The memory of one client.
pub struct Account {
    limit_bytes: usize,
    total: Arc<AtomicUsize>,
    /// A trusted load balancer stands for many clients, so only the edge's limit applies to it.
    is_trusted: bool,
    held: AtomicUsize,
    large_heads: Gauge,
}

/// Memory that counts for a client until this value is dropped.
pub struct Charge {
    account: Arc<Account>,
    bytes: usize,
}

/// Returns the address under which a client is counted. One IPv6 client usually has a whole /64.
pub fn client_key(address: IpAddr) -> IpAddr {
    match address {
        IpAddr::V4(_) => address,
        IpAddr::V6(address) => Ipv6Addr::from_bits(address.to_bits() >> 64 << 64).into(),
    }
}

impl Memory {
    pub fn new(limit_bytes: usize) -> Self {
        Self { limit_bytes, total: Arc::default(), accounts: Mutex::default() }
    }

    pub fn account(&self, address: IpAddr, is_trusted: bool) -> Arc<Account> {
        let mut accounts = lock(&self.accounts);
        let known = accounts.entry(if is_trusted { address } else { client_key(address) }).or_default();
        known.upgrade().filter(|account| account.is_trusted == is_trusted).unwrap_or_else(|| {
            let account = Arc::new(Account {
                limit_bytes: self.limit_bytes,
                total: Arc::clone(&self.total),
                is_trusted,
                held: AtomicUsize::new(0),
                large_heads: Gauge::default(),
            });
            *known = Arc::downgrade(&account);
            account
        })
    }

    /// Forgets the clients without connections.
    pub fn sweep(&self) {
        lock(&self.accounts).retain(|_, account| account.strong_count() > 0);
    }
}

impl Account {
    /// Charges memory, unless the client or the edge has too much.
    pub fn charge(self: &Arc<Self>, bytes: usize) -> Option<Charge> {
        let mut charge = self.empty_charge();
        charge.grow(bytes).then_some(charge)
    }

    pub fn empty_charge(self: &Arc<Self>) -> Charge {
        Charge { account: Arc::clone(self), bytes: 0 }
    }
}

impl Charge {
    /// Adds memory, and returns whether the client may have it. A client may have a quarter of the edge's memory. The
    /// last quarter is reserved for clients that hold little.
    #[must_use]
    pub fn grow(&mut self, bytes: usize) -> bool {
        let Account { limit_bytes, total, is_trusted, held, .. } = &*self.account;
        let (own, all) = (held.fetch_add(bytes, Relaxed) + bytes, total.fetch_add(bytes, Relaxed) + bytes);
        let quarter = limit_bytes / 4;
        let room = if own <= LIGHT_CLIENT_BYTES { *limit_bytes } else { 3 * quarter };
        let fits = all <= room && (*is_trusted || own <= quarter);
        if fits {
            self.bytes += bytes;
        } else {
            held.fetch_sub(bytes, Relaxed);
            total.fetch_sub(bytes, Relaxed);
        }
        fits
    }

    /// Charges the same client with memory that is in use already, so that no limit can refuse it.
    pub fn beside(&self, bytes: usize) -> Self {
        self.account.held.fetch_add(bytes, Relaxed);
        self.account.total.fetch_add(bytes, Relaxed);
        Self { account: Arc::clone(&self.account), bytes }
    }

    /// Counts a request whose head is large and unfinished, unless the client has too many.
    pub fn large_head(&self) -> Option<Open> {
        let Account { is_trusted, large_heads, .. } = &*self.account;
        (*is_trusted || large_heads.get() < LARGE_HEADS_MAX).then(|| large_heads.open())
    }
}

impl Drop for Charge {
    fn drop(&mut self) {
        self.account.held.fetch_sub(self.bytes, Relaxed);
        self.account.total.fetch_sub(self.bytes, Relaxed);
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn heavy_clients_leave_room_for_light_ones() {
        const MIB: usize = 1 << 20;
        let memory = Memory::new(400 * MIB);
        let charge = |address: &str, mib| memory.account(address.parse().unwrap(), false).charge(mib * MIB);
        let first = charge("fd00::1", 100).unwrap();
        assert!(charge("fd00::2", 1).is_none(), "the same /64");
        let _balancer = memory.account("10.0.0.1".parse().unwrap(), true).charge(200 * MIB).unwrap();
        assert!(charge("10.0.0.2", 50).is_none() && charge("10.0.0.2", 1).is_some());
        drop(first);
        assert!(charge("fd00::2", 100).is_some());
    }
}
