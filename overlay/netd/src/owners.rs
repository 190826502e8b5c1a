//! Knows which ports are rswarm's, and which of the wanted ones another program has, so that a boot changes no owner.
//!
//! After a boot, rswarm leaves the other programs' ports free until these programs have started. [`crate::boot_hold`] keeps
//! rswarm's own ports until the daemon needs them.

use std::collections::BTreeSet;
use std::path::PathBuf;
use std::sync::{Arc, Mutex, MutexGuard, PoisonError};

use imbl::OrdSet;
use rswarm_types::limits::BOOT_WAIT_MS;
use serde::{Deserialize, Serialize};

use crate::published::part_in_use;
use crate::{PublishedPort, RefusedPort, boot_hold};

/// The owners of ports, as the daemon stores them for the next boot.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct PortRecord {
    pub own: BTreeSet<PublishedPort>,
    /// Ports that rswarm wanted while another program had them. 127.0.0.1 stands for any loopback address.
    pub others: BTreeSet<PublishedPort>,
}

/// The part of rswarm that binds a port.
#[derive(Clone, Copy, Debug)]
pub enum Binder {
    Netd,
    Edge,
}

/// The present owners of ports. Clones share them.
#[derive(Clone, Debug, Default)]
pub struct PortOwners(Arc<Mutex<Owners>>);

#[derive(Debug, Default)]
struct Owners {
    run_dir: PathBuf,
    /// The ports of each [`Binder`].
    bound: [OrdSet<PublishedPort>; 2],
    others: BTreeSet<PublishedPort>,
    /// Ports from before the boot that their owners have not bound again yet.
    expected: PortRecord,
}

impl PortOwners {
    /// Starts with the record of the previous daemon.
    pub fn new(run_dir: PathBuf, record: PortRecord) -> Self {
        Self(Arc::new(Mutex::new(Owners { run_dir, expected: record, ..Owners::default() })))
    }

    fn lock(&self) -> MutexGuard<'_, Owners> {
        self.0.lock().unwrap_or_else(PoisonError::into_inner)
    }

    /// Frees the `wanted` ports that were held during the boot. Returns those that the caller must not bind.
    pub async fn claim(&self, wanted: &OrdSet<PublishedPort>) -> Vec<RefusedPort> {
        let (run_dir, held, foreign) = {
            let Owners { run_dir, expected, .. } = &*self.lock();
            let is_wanted = |port: &&PublishedPort| conflicts(wanted, **port).next().is_some();
            let held: Vec<_> = expected.own.iter().filter(is_wanted).copied().collect();
            let foreign: Vec<_> = expected.others.iter().flat_map(|port| conflicts(wanted, *port)).collect();
            (run_dir.clone(), held, foreign)
        };
        if !held.is_empty() && boot_hold::release(&run_dir, &held).await {
            self.lock().expected.own.retain(|port| held.binary_search(port).is_err());
        }
        let minutes = BOOT_WAIT_MS / 60_000;
        let why = |port| {
            format!("{port} belonged to another program, and stays free for it until {minutes} minutes after the boot")
        };
        foreign.into_iter().map(|port| RefusedPort { port, problem: why(port) }).collect()
    }

    /// Records the `wanted` ports of a binder, and the parts of them that it has not got.
    pub fn note(&self, binder: Binder, mut wanted: OrdSet<PublishedPort>, missed: &[PublishedPort]) {
        let mut owners = self.lock();
        for port in missed.iter().flat_map(|port| conflicts(&wanted, *port)).collect::<Vec<_>>() {
            wanted.remove(&port);
        }
        owners.others.extend(missed);
        owners.bound[binder as usize] = wanted;
    }

    /// Stops waiting for other programs, and gives up the ports that no service or container has claimed.
    pub async fn end_boot(&self) {
        let unclaimed = {
            let Owners { others, expected, .. } = &mut *self.lock();
            others.append(&mut expected.others);
            expected.own.iter().copied().collect()
        };
        self.claim(&unclaimed).await;
    }

    /// Looks which ports other programs have now, and returns the record for the next boot. Blocks the thread.
    pub fn look(&self) -> PortRecord {
        let watched: Vec<_> = {
            let owners = self.lock();
            owners.others.union(&owners.expected.others).copied().collect()
        };
        let found: Vec<_> = watched.into_iter().map(|port| (port, part_in_use(port))).collect();
        let Owners { bound, others, expected, .. } = &mut *self.lock();
        for (port, used) in found {
            let has_returned = used == Some(port) && expected.others.remove(&port);
            if others.remove(&port) || has_returned {
                others.extend(used);
            }
        }
        others.retain(|port| bound.iter().all(|own| conflicts(own, *port).next().is_none()));
        PortRecord {
            own: bound.iter().flatten().chain(&expected.own).copied().collect(),
            others: others.union(&expected.others).copied().collect(),
        }
    }
}

/// Returns the ports that cannot be bound together with `port`.
fn conflicts(ports: &OrdSet<PublishedPort>, port: PublishedPort) -> impl Iterator<Item = PublishedPort> {
    let from_number = ports.range(PublishedPort { address: None, ..port }..).copied();
    from_number.take_while(move |other| other.port == port.port).filter(move |other| other.meets(port))
}

#[cfg(test)]
mod tests {
    use std::net::UdpSocket;

    use rswarm_types::spec::Protocol;

    use super::*;

    #[tokio::test]
    async fn a_udp_port_stays_free_until_its_owner_returns_or_the_boot_ends() {
        let server = UdpSocket::bind("0.0.0.0:0").unwrap();
        let number = server.local_addr().unwrap().port();
        let port = PublishedPort { protocol: Protocol::Udp, port: number, address: None };
        let (before, wanted) = (PortOwners::default(), OrdSet::unit(port));
        before.note(Binder::Netd, wanted.clone(), &[port]);
        let [returns, never] = [(); 2].map(|()| PortOwners::new(PathBuf::new(), before.look()));
        drop(server);

        let resolver = UdpSocket::bind(("127.0.0.53", number)).unwrap();
        assert_eq!(returns.look().others, [port].into());
        assert_eq!(returns.claim(&wanted).await.len(), 1, "a program on loopback is not the owner");
        drop(resolver);
        let server = UdpSocket::bind(("0.0.0.0", number)).unwrap();
        assert_eq!(returns.look().others, [port].into());
        assert_eq!(returns.claim(&wanted).await, []);

        drop(server);
        never.end_boot().await;
        assert_eq!((never.claim(&wanted).await, never.look()), (Vec::new(), PortRecord::default()));
    }
}
