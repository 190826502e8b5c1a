//! Answers the gossip probes for all workers on one socket. The destination of a datagram tells which one is meant.

use std::collections::BTreeMap;
use std::io::{IoSlice, IoSliceMut};
use std::net::{Ipv4Addr, UdpSocket};
use std::os::fd::AsRawFd as _;
use std::sync::Arc;

use anyhow::{Context as _, Result};
use nix::sys::socket::{
    ControlMessage, ControlMessageOwned, MsgFlags, SockaddrIn, recvmsg, sendmsg, setsockopt, sockopt,
};
use rswarm_gossip::limits::DATAGRAM_BYTES_MAX;
use rswarm_gossip::responder::Responder;
use rswarm_gossip::seal::{Channel, Purpose};
use rswarm_types::limits::GOSSIP_PORT;

use crate::fleet::Fleet;
use crate::host::now_ms;

/// Opens the socket, and answers in a thread that ends with the process.
pub fn start(fleet: Arc<Fleet>) -> Result<()> {
    let socket = UdpSocket::bind((Ipv4Addr::UNSPECIFIED, GOSSIP_PORT)).context("cannot listen for gossip")?;
    setsockopt(&socket, sockopt::Ipv4PacketInfo, &true)?;
    let mut members = Members { fleet, socket, known: BTreeMap::new() };
    std::thread::spawn(move || {
        loop {
            if let Err(error) = members.serve_one() {
                eprintln!("gossip: {error:#}");
            }
        }
    });
    Ok(())
}

struct Members {
    fleet: Arc<Fleet>,
    socket: UdpSocket,
    /// Workers that have received a datagram, by their numbers.
    known: BTreeMap<u32, (Channel, Responder)>,
}

impl Members {
    fn serve_one(&mut self) -> Result<()> {
        let (socket, mut packet) = (self.socket.as_raw_fd(), [0_u8; DATAGRAM_BYTES_MAX]);
        let mut space = nix::cmsg_space!(libc::in_pktinfo);
        let (length, from, info) = {
            let mut parts = [IoSliceMut::new(&mut packet)];
            let received = recvmsg::<SockaddrIn>(socket, &mut parts, Some(space.as_mut_slice()), MsgFlags::empty())?;
            let info = received.cmsgs()?.find_map(|message| match message {
                ControlMessageOwned::Ipv4PacketInfo(info) => Some(info),
                _ => None,
            });
            (received.bytes, received.address, info.context("a datagram without a destination")?)
        };
        let own = Ipv4Addr::from_bits(u32::from_be(info.ipi_addr.s_addr));
        if let Some(answer) = self.answer(own, &packet[..length]) {
            // Real nodes accept an answer only from the member's own address.
            let info = libc::in_pktinfo { ipi_ifindex: 0, ipi_spec_dst: info.ipi_addr, ..info };
            let source = [ControlMessage::Ipv4PacketInfo(&info)];
            sendmsg(socket, &[IoSlice::new(&answer)], &source, MsgFlags::empty(), from.as_ref())?;
        }
        Ok(())
    }

    /// Returns the sealed answer. Like a real node, a worker ignores datagrams that it cannot open.
    fn answer(&mut self, own: Ipv4Addr, packet: &[u8]) -> Option<Vec<u8>> {
        let fleet = &self.fleet;
        let node = fleet.node(rswarm_hollow::number(own)?)?;
        let (cluster, id) = *node.identity.get()?;
        // All workers have the same key, so the number keeps their nonces apart.
        let instance = (u128::from(now_ms()) << 64) | u128::from(node.number);
        let (channel, responder) =
            self.known.entry(node.number).or_insert_with(|| (Channel::new(cluster, id, instance), Responder::new(id)));
        let keys = node.facts().keys.clone();
        channel.set_keys(&keys.keys, keys.primary).ok()?;
        let opened = channel.open(packet, Purpose::Datagram, |_| false).ok()?;
        let body = responder.answer(&opened.body, &|target| fleet.reaches(target)).ok()??;
        channel.seal(&body, Purpose::Datagram).map(|(packet, _)| packet)
    }
}
