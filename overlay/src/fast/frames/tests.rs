//! Runs the programs on single frames. The kernel pretends that they arrive on the loopback interface, whose index is 1
//! and whose MAC address is zero.

use rswarm_types::network::Addresses;

use super::*;

const PASS: i32 = -1;
const DROP: i32 = 2;
const REDIRECT: i32 = 7;
const VNI: u32 = 77;
const LOOPBACK: u32 = 1;
const NODES: [[u8; 4]; 2] = [[10, 99, 0, 1], [10, 99, 0, 2]];
const BRIDGE: Mac = Mac([2, 0x42, 10, 7, 0, 254]);

fn container(number: u8) -> Station {
    let v6 = Ipv6Addr::new(0xfd00, 0, 0, 0, 0, 0, 0, number.into());
    let addresses = Addresses { v4: Some([10, 7, 0, number].into()), v6: Some(v6) };
    Station { mac: Mac::of_addresses(addresses), addresses, ..Station::default() }
}

/// Returns the programs of a node with one container, whose number is that of the node plus one.
fn node(own: u8) -> (Frames, Program) {
    let mut frames = Frames::load().unwrap();
    let (here, there) = (container(own + 1), container(2 - own));
    let other = IpAddr::from(NODES[usize::from(1 - own)]);
    let plan = FastPlan { data_path: Some(NODES[usize::from(own)].into()), udp_port: 4789, ..FastPlan::default() };
    let hops = Hops::unit(other, Ok(Hop { uplink: LOOPBACK, next: v4(other), mtu: 1_500 }));
    frames.set_peers(&plan, &hops).unwrap();
    let locals = [
        (station(VNI, here.mac), local(LOOPBACK, Some((8, 9)), &here)),
        (station(VNI, BRIDGE), local(0, None, &Station::default())),
    ];
    frames.maps.locals.replace(&[], locals.into()).unwrap();
    frames.set_remotes([(VNI, Forwarding::unit((names::VXLAN.to_owned(), there.mac), other))].into()).unwrap();
    let port = frames.maps.load("port", VNI).unwrap();
    (frames, port)
}

/// Returns a UDP datagram from the first container to the second one, in an IP packet of this length.
fn datagram(is_v6: bool, bytes: u16) -> Vec<u8> {
    let (from, to) = (container(1), container(2));
    let mut frame = [to.mac.0, from.mac.0].concat();
    if is_v6 {
        frame.extend([&[0x86, 0xdd, 0x60, 0, 0, 0][..], &(bytes - 40).to_be_bytes(), &[17, 64]].concat());
        frame.extend([from, to].iter().flat_map(|end| end.addresses.v6.unwrap().octets()));
    } else {
        frame.extend([&[8, 0, 0x45, 0][..], &bytes.to_be_bytes(), &[0, 9, 0x40, 0, 64, 17, 0, 0]].concat());
        frame.extend([10, 7, 0, 1, 10, 7, 0, 2]);
    }
    frame.extend((frame.len()..usize::from(bytes) + 14).map(|at| at as u8));
    frame
}

fn changed(frame: &[u8], at: usize, bytes: &[u8]) -> Vec<u8> {
    let mut frame = frame.to_vec();
    frame[at..at + bytes.len()].copy_from_slice(bytes);
    frame
}

fn header_sum(frame: &[u8]) -> u16 {
    let sum: u32 = frame[14..34].chunks(2).map(|word| u32::from(u16::from_be_bytes([word[0], word[1]]))).sum();
    (sum % 0xffff) as u16
}

/// Changes the outer IP header, and corrects its checksum.
fn changed_header(frame: &[u8], at: usize, bytes: &[u8]) -> Vec<u8> {
    let frame = changed(&changed(frame, at, bytes), 24, &[0, 0]);
    changed(&frame, 24, &(!header_sum(&frame)).to_be_bytes())
}

/// Checks that the program passes a frame to the kernel unchanged, and counts it for this reason.
#[track_caller]
fn assert_passes(frames: &Frames, program: &Program, frame: &[u8], reason: Option<&str>) {
    let before = frames.counts();
    assert_eq!(program.run(frame).unwrap(), (PASS, frame.to_vec()));
    let counted: Vec<_> = frames.counts().into_iter().filter(|count| !before.contains(count)).collect();
    assert_eq!(counted.iter().map(|count| count.name.as_str()).collect::<Vec<_>>(), Vec::from_iter(reason));
}

/// Returns the frame as it arrives on the second node.
fn sent(frame: &[u8]) -> Vec<u8> {
    let (verdict, sent) = node(0).1.run(frame).unwrap();
    assert_eq!(verdict, REDIRECT);
    changed(&sent, 0, &[0; 6])
}

#[test]
fn a_frame_is_sent_as_vxlan_and_arrives_unchanged() {
    let (receiver, _) = node(1);
    for frame in [datagram(false, 28), datagram(false, 1_450), datagram(true, 1_450)] {
        let sent = sent(&frame);
        let bytes = u16::try_from(frame.len()).unwrap();
        assert_eq!(sent[12..18], [&[8, 0, 0x45, 0][..], &(bytes + 36).to_be_bytes()].concat());
        assert_eq!((header_sum(&sent), &sent[26..34]), (0, &NODES.concat()[..]));
        assert_eq!(
            sent[36..50],
            [&[0x12, 0xb5][..], &(bytes + 16).to_be_bytes(), &[0, 0, 8, 0, 0, 0, 0, 0, 77, 0]].concat()
        );
        assert_eq!(sent[50..], frame);
        match receiver.arrive.run(&sent).unwrap() {
            (PASS, _) if frame[12] == 0x86 && kernel_version() < Some((6, 3)) => {}
            arrived => assert_eq!(arrived, (REDIRECT, frame)),
        }
    }
    // The outer header allows congestion marks if the inner one does.
    let ecn = |bits: u8| sent(&changed(&datagram(false, 100), 15, &[bits]))[15];
    assert_eq!([0, 1, 2, 3].map(ecn), [0, 1, 2, 2]);
    assert_eq!(sent(&changed(&datagram(true, 100), 15, &[0x10]))[15], 1);
}

#[test]
fn a_port_leaves_forged_and_unusual_frames_to_the_bridge() {
    let (mut frames, port) = node(0);
    let (v4, v6) = (datagram(false, 100), datagram(true, 100));
    for (frame, reason) in [
        (changed(&v4, 29, &[9]), "unknown-sender"),
        (changed(&v6, 37, &[9]), "unknown-sender"),
        (changed(&v4, 11, &[9]), "unknown-sender"),
        (changed(&v4, 6, &BRIDGE.0), "unknown-sender"),
        (changed(&v4, 0, &[0xff; 6]), "unknown-receiver"),
        (changed(&v4, 0, &BRIDGE.0), "unknown-receiver"),
        (changed(&v4, 20, &[0x20]), "other-protocol"),
        (changed(&v4, 23, &[1]), "other-protocol"),
        (changed(&v4, 23, &[132]), "other-protocol"),
        (changed(&v6, 20, &[58]), "other-protocol"),
        (changed(&v4, 12, &[8, 6]), "other-protocol"),
        (datagram(false, 1_451), "too-large"),
    ] {
        assert_passes(&frames, &port, &frame, Some(reason));
    }
    // A container on another network can have a port with the same index.
    assert_passes(&frames, &frames.maps.load("port", VNI + 1).unwrap(), &v4, Some("unknown-sender"));
    // SCTP to a virtual address waits for nftables.
    assert_eq!(frames.maps.untranslated.keys().unwrap().len(), 0);
    assert_eq!(port.run(&changed(&changed(&v4, 23, &[132]), 0, &BRIDGE.0)).unwrap().0, DROP);
    assert_eq!(frames.maps.untranslated.keys().unwrap().len(), 1);
    frames.set_peers(&FastPlan::default(), &Hops::new()).unwrap();
    assert_passes(&frames, &port, &v4, Some("no-route"));
}

#[test]
fn an_uplink_leaves_foreign_and_unusual_frames_to_the_host() {
    let (frames, _) = node(1);
    let frame = sent(&datagram(false, 100));
    for (frame, reason) in [
        (changed_header(&frame, 29, &[77]), None),
        (changed_header(&frame, 33, &[77]), None),
        (changed_header(&frame, 20, &[0x20]), None),
        (changed(&frame, 22, &[1]), None),
        (changed(&frame, 0, &[2]), None),
        (changed(&frame, 37, &[0]), None),
        (changed_header(&frame, 15, &[3]), Some("congestion")),
        (changed(&frame, 48, &[78]), Some("unknown-receiver")),
        (changed(&frame, 50, &BRIDGE.0), Some("unknown-receiver")),
        (changed(&frame, 73, &[1]), Some("other-protocol")),
    ] {
        assert_passes(&frames, &frames.arrive, &frame, reason);
    }
}

#[test]
fn an_endpoint_beyond_the_limit_uses_the_bridge_until_there_is_room() {
    let (mut frames, port) = node(0);
    let other = IpAddr::from(NODES[1]);
    let filler = |number: u32| {
        let [a, b, c, d] = number.to_be_bytes();
        (names::VXLAN.to_owned(), Mac([2, 0, a, b, c, d]))
    };
    let mut remotes: Forwarding = (0..REMOTES.entries_max).map(|number| (filler(number), other)).collect();
    let mut verdict = |remotes: &Forwarding| {
        frames.set_remotes([(VNI, remotes.clone())].into()).unwrap();
        port.run(&datagram(false, 100)).unwrap().0
    };
    assert_eq!(verdict(&remotes), PASS);
    remotes.insert((names::VXLAN.to_owned(), container(2).mac), other);
    assert_eq!(verdict(&remotes), PASS);
    remotes.remove(&filler(0));
    assert_eq!(verdict(&remotes), REDIRECT);
}
