//! Gossip messages, before and after decryption.

use std::collections::BTreeSet;
use std::net::SocketAddr;
use std::sync::{Arc, LazyLock};
use std::time::Duration;

use rswarm_gossip::limits::DATAGRAM_BYTES_MAX;
use rswarm_gossip::seal::{Channel, Purpose, SEAL_BYTES};
use rswarm_gossip::{Gossip, Member, Output, Roster, Status};
use rswarm_types::cluster::GossipKey;
use rswarm_types::{ClusterId, NodeId, TaskId};

use crate::target::{Target, position};

/// The input is a packet from the network, the body of a packet, and the order in which packets arrive.
pub const SEALED: Target = Target {
    name: "gossip-sealed",
    input_bytes: DATAGRAM_BYTES_MAX,
    memory_bytes: 64 << 10,
    seeds: || vec![seal(&mut channel(PEER), BODY)],
    check: check_sealed,
    ..Target::BASE
};

/// The input is what a member sends, as a datagram and as its whole state.
pub const PLAIN: Target = Target {
    name: "gossip-plain",
    input_bytes: DATAGRAM_BYTES_MAX - SEAL_BYTES,
    memory_bytes: 1 << 20,
    seeds,
    check: check_plain,
    ..Target::BASE
};

const OWN: u8 = 1;
const PEER: u8 = 2;
const MEMBERS: u8 = 4;
const BODY: &[u8] = b"body";

fn channel(node: u8) -> Channel {
    let mut channel = Channel::new(ClusterId(1), id(node), 1);
    channel.set_keys(&[GossipKey { id: 1, secret: [7; 32] }], 1).expect("one key");
    channel
}

fn seal(channel: &mut Channel, body: &[u8]) -> Vec<u8> {
    channel.seal(body, Purpose::Datagram).expect("the channel has a key").0
}

fn check_sealed(input: &[u8]) -> bool {
    let open = |own: &mut Channel, packet: &[u8], purpose| own.open(packet, purpose, |_| true).ok();
    let (mut own, mut peer) = (channel(OWN), channel(PEER));
    let genuine = seal(&mut peer, BODY);
    let is_accepted = open(&mut own, input, Purpose::Datagram).is_some();
    assert_eq!(is_accepted, input == genuine, "only the genuine packet is accepted");

    let packet = seal(&mut peer, input);
    let (mut changed, bit) = (packet.clone(), position(input, 8 * packet.len()));
    changed[bit / 8] ^= 1 << (bit % 8);
    assert_eq!(open(&mut own, &changed, Purpose::Datagram), None, "bit {bit} has changed");
    assert_eq!(open(&mut own, &packet[..bit / 8], Purpose::Datagram), None, "the packet is cut off");
    assert_eq!(open(&mut own, &packet, Purpose::Request), None, "the packet has another purpose");
    let opened = open(&mut own, &packet, Purpose::Datagram).expect("refused packets have no effect");
    assert_eq!((opened.sender, &opened.body[..]), (id(PEER), input));

    let mut seen = BTreeSet::new();
    for number in input.iter().take(12).map(|byte| usize::from(*byte) % LATER.len()) {
        let is_new = open(&mut own, &LATER[number], Purpose::Datagram).is_some();
        assert!(is_new || seen.last().is_some_and(|last| number <= *last), "the newest packet is refused");
        assert!(!is_new || seen.insert(number), "packet {number} is accepted twice");
    }
    is_accepted
}

/// Packets of another member. They are more than a node remembers.
static LATER: LazyLock<Vec<Vec<u8>>> = LazyLock::new(|| {
    let mut other = channel(MEMBERS);
    (0..128).map(|_| seal(&mut other, BODY)).collect()
});

fn id(node: u8) -> NodeId {
    NodeId(node.into())
}

fn address(node: u8) -> SocketAddr {
    ([192, 0, 2, node], 7946).into()
}

fn node(own: u8) -> Gossip {
    let member = |node: u8| Member { id: id(node), number: node.into(), address: address(node), is_down: false };
    let mut gossip = Gossip::new(id(own), 0, 1);
    gossip.set_roster(Arc::new(Roster::new((1..=MEMBERS).map(member)).expect("few members")), Duration::ZERO);
    gossip
}

/// Lets a node run for some seconds without answers, and passes each message to `sent` with its time.
fn run(gossip: &mut Gossip, seconds: u64, mut sent: impl FnMut(Output, Duration)) {
    let mut now = Duration::ZERO;
    while now < Duration::from_secs(seconds) {
        gossip.on_timer(now);
        std::iter::from_fn(|| gossip.poll_output()).for_each(|output| sent(output, now));
        now = gossip.next_timer().expect("a member always has timers").max(now);
    }
}

fn seeds() -> Vec<Vec<u8>> {
    let (mut peer, mut all) = (node(PEER), BTreeSet::new());
    peer.withdraw(TaskId(1), 1, true, Duration::ZERO);
    run(&mut peer, 40, |output, _| {
        if let Output::Datagram { body, .. } | Output::Exchange { body, .. } = output {
            all.insert(body);
        }
    });
    // A state in which member 3 is suspected.
    let suspected = [&[0, 0, 0, 1][..], &id(3).to_bytes(), &[0, 1, 0]].concat();
    let mut all: Vec<Vec<u8>> = all.into_iter().chain([suspected]).collect();
    all.sort_by_key(|body| (body[0], body.len()));
    all.dedup_by_key(|body| (body[0], body.len()));
    all
}

fn check_plain(input: &[u8]) -> bool {
    let (mut own, mut peer) = (node(OWN), node(PEER));
    assert!(own.receive(id(MEMBERS + 1), address(PEER), input, Duration::ZERO).is_err(), "a stranger is heard");
    let is_datagram = own.receive(id(PEER), address(PEER), input, Duration::ZERO).is_ok();
    let reply = own.exchange_request(id(PEER), input, Duration::ZERO).ok();
    if !is_datagram && reply.is_none() {
        let is_unchanged = (1..=MEMBERS).all(|other| own.standing(id(other)) == peer.standing(id(other)));
        assert!(is_unchanged && own.withdrawals().is_empty(), "a dropped message has an effect");
        return false;
    }
    if let Some(reply) = reply {
        peer.exchange_reply(id(OWN), &reply, Duration::ZERO).expect("the node's reply is valid");
    }
    own.withdraw(TaskId(9), 1, true, Duration::ZERO);
    run(&mut own, 3, |output, now| match output {
        Output::Datagram { to, body } => {
            assert!((1..=MEMBERS).any(|member| address(member) == to), "{to} is not a member");
            assert!(body.len() + SEAL_BYTES <= DATAGRAM_BYTES_MAX, "a datagram has {} bytes", body.len());
            peer.receive(id(OWN), address(OWN), &body, now).expect("the node's datagram is valid");
        }
        Output::Exchange { to, body, .. } => {
            assert!((1..=MEMBERS).any(|member| address(member) == to), "{to} is not a member");
            peer.exchange_request(id(OWN), &body, now).expect("the node's state is valid");
        }
        Output::Event(_) => {}
    });
    assert_eq!(own.standing(id(OWN)).map(|standing| standing.status), Some(Status::Alive));
    true
}
