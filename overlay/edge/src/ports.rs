//! The listening sockets on ports 80 and 443, as the daemon holds them.
//!
//! The daemon, netd and the edge have copies of the same sockets, so any two of them can end without a client being
//! refused. There is never a second socket with `SO_REUSEPORT`, because closing one drops the clients in its queue.

use std::io;
use std::net::{Ipv4Addr, Ipv6Addr, Shutdown, SocketAddr};
use std::os::fd::{AsFd, BorrowedFd, OwnedFd};
use std::time::Instant;

use rswarm_netd::PublishedPort;
use rswarm_netd::owners::{Binder, PortOwners};
use rswarm_types::assignment::Assignments;
use rswarm_types::edge::table::PortState;
use rswarm_types::spec::{PortConfig, Protocol, PublishMode};
use rswarm_types::task_state::DesiredState;
use socket2::{Domain, Socket, Type};

use crate::limits::PORT_REST;
use crate::proxy::Port;

/// Length of the queue of new connections. The kernel limits it to `net.core.somaxconn`.
const BACKLOG: i32 = 65_535;

/// The services or containers that publish ports 80 and 443 on this node.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct Published([Option<String>; 2]);

impl Published {
    pub fn of(assignments: &Assignments) -> Self {
        Self(Port::BOTH.map(|port| {
            let is_it = |config: &PortConfig| config.protocol == Protocol::Tcp && config.published == port.number();
            let service = assignments.services.iter().find(|service| service.ingress_ports().any(is_it));
            let mut tasks = assignments.tasks.iter().filter(|task| task.desired <= DesiredState::Running);
            let of_task = || {
                let task = tasks.find(|task| task.ports.iter().any(|p| p.mode == PublishMode::Host && is_it(p)))?;
                Some(format!("{} \"{}\"", if task.is_standalone() { "container" } else { "service" }, task.spec.name))
            };
            service.map(|service| format!("service \"{}\"", service.name)).or_else(of_task)
        }))
    }
}

pub struct Ports {
    owners: PortOwners,
    slots: [Slot; 2],
    /// Grows when a socket is opened or closed.
    pub generation: u64,
}

#[derive(Default)]
struct Slot {
    socket: Option<Socket>,
    /// Other owner of the port, and the last time that it had the port.
    taken: Option<(String, Instant)>,
}

impl Ports {
    pub fn new(owners: PortOwners) -> Self {
        Self { owners, slots: Default::default(), generation: 0 }
    }

    /// Takes over the sockets of an earlier daemon. Ignores descriptors that do not listen on a port of the edge.
    pub fn adopt(&mut self, descriptors: Vec<OwnedFd>) {
        for socket in descriptors.into_iter().map(Socket::from).filter(|socket| socket.is_listener().unwrap_or(false)) {
            let number = socket.local_addr().ok().and_then(|address| Some(address.as_socket()?.port()));
            if let Some(port) = Port::BOTH.into_iter().find(|port| Some(port.number()) == number) {
                self.slots[port as usize].socket.get_or_insert(socket);
                self.generation += 1;
            }
        }
    }

    /// Gives up the ports that services or containers publish.
    pub fn yield_to(&mut self, published: &Published) {
        for (port, owner) in Port::BOTH.into_iter().zip(&published.0) {
            if let Some(owner) = owner {
                self.close(port);
                self.slots[port as usize].taken = Some((owner.clone(), Instant::now()));
            }
        }
    }

    /// Opens the ports that are free. Returns the errors.
    pub async fn open(&mut self, published: &Published) -> Vec<String> {
        self.yield_to(published);
        let wanted: Vec<Port> = Port::BOTH.into_iter().filter(|port| published.0[*port as usize].is_none()).collect();
        let numbers = wanted.iter().copied().map(on_host).collect();
        let left = self.owners.claim(&numbers).await;
        let mut errors = Vec::new();
        for (port, slot) in Port::BOTH.into_iter().zip(&mut self.slots) {
            if slot.socket.is_some() || published.0[port as usize].is_some() {
                continue;
            }
            if left.iter().any(|refused| refused.port == on_host(port)) {
                slot.taken = Some(("a program from before the boot".into(), Instant::now()));
                continue;
            }
            let is_resting = slot.taken.as_ref().is_some_and(|(_, at)| at.elapsed() < PORT_REST);
            let listening = |socket: Socket| (!is_resting).then(|| socket.listen(BACKLOG).map(|()| socket)).transpose();
            match bind(port.number()).and_then(listening) {
                Ok(None) => {}
                Ok(socket) => {
                    *slot = Slot { socket, taken: None };
                    self.generation += 1;
                }
                Err(error) if error.kind() == io::ErrorKind::AddrInUse => {
                    slot.taken = Some(("another program".into(), Instant::now()));
                }
                Err(error) => errors.push(format!("cannot open port {}: {error}", port.number())),
            }
        }
        let missed = wanted.into_iter().filter(|port| self.state(*port) != PortState::Open);
        self.owners.note(Binder::Edge, numbers, &missed.map(on_host).collect::<Vec<_>>());
        errors
    }

    /// Frees both ports.
    pub fn close_all(&mut self) {
        Port::BOTH.into_iter().for_each(|port| self.close(port));
        self.owners.note(Binder::Edge, Default::default(), &[]);
    }

    /// Frees a port at once, even if other processes still have copies of its socket.
    fn close(&mut self, port: Port) {
        if let Some(socket) = std::mem::take(&mut self.slots[port as usize]).socket {
            // Ignore errors: the socket then no longer listens anyway.
            let _ = socket.shutdown(Shutdown::Read);
            self.generation += 1;
        }
    }

    pub fn state(&self, port: Port) -> PortState {
        match &self.slots[port as usize] {
            Slot { socket: Some(_), .. } => PortState::Open,
            Slot { taken: Some((owner, _)), .. } => PortState::Taken(owner.clone()),
            _ => PortState::Closed,
        }
    }

    /// Returns the open ports and their sockets.
    pub fn sockets(&self) -> (Vec<Port>, Vec<BorrowedFd<'_>>) {
        let all = Port::BOTH.into_iter().zip(&self.slots);
        all.filter_map(|(port, slot)| Some((port, slot.socket.as_ref()?.as_fd()))).unzip()
    }
}

fn on_host(port: Port) -> PublishedPort {
    PublishedPort { protocol: Protocol::Tcp, port: port.number(), address: None }
}

/// Binds a socket for IPv4 and IPv6, or only for IPv4 if the host has no IPv6.
fn bind(port: u16) -> io::Result<Socket> {
    let (socket, address) = match Socket::new(Domain::IPV6, Type::STREAM, None) {
        Ok(socket) => (socket.set_only_v6(false).map(|()| socket)?, SocketAddr::from((Ipv6Addr::UNSPECIFIED, port))),
        Err(_) => (Socket::new(Domain::IPV4, Type::STREAM, None)?, SocketAddr::from((Ipv4Addr::UNSPECIFIED, port))),
    };
    socket.set_reuse_address(true)?;
    socket.bind(&address.into())?;
    Ok(socket)
}
