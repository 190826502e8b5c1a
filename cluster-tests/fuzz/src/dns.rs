//! DNS queries of containers, and the answers of external servers.

use std::net::IpAddr;
use std::sync::{Arc, LazyLock};

use arc_swap::ArcSwap;
use hickory_proto::op::{Edns, Message, MessageType, OpCode, Query};
use hickory_proto::rr::{Name, RecordType};
use rswarm_netd::fuzzed::{
    Decision, Entry, Names, NetworkIndex, Transport, cut_short, decide, is_answer_to, server_failure,
};
use rswarm_netd::limits::{QUERY_BYTES_MAX, UDP_ANSWER_BYTES_MAX, UDP_ANSWER_BYTES_MIN};
use rswarm_netd::{NetworkNames, SandboxDns};

use crate::target::Target;

pub const TARGET: Target = Target {
    name: "dns",
    input_bytes: QUERY_BYTES_MAX,
    memory_bytes: 2 << 20,
    words: "\x03web \x04many \x03net \x03_80 \x04_tcp \x07in-addr \x03ip6 \x04arpa \0\0\x29",
    seeds,
    check,
    ..Target::BASE
};

/// The addresses of `many` do not fit into a small datagram.
static NAMES: LazyLock<Names> = LazyLock::new(|| {
    let subnets = vec!["10.0.1.0/24".parse().expect("a subnet")];
    let mut index = NetworkIndex::new(&NetworkNames { name: "net".into(), subnets, ..NetworkNames::default() });
    let both = |n: u8| [IpAddr::from([10, 0, 1, n]), IpAddr::from([0xfd00, 0, 0, 0, 0, 0, 0, u16::from(n)])];
    let addresses: Vec<IpAddr> = (1..=20).flat_map(both).collect();
    index.set_forward("web".into(), Some(Entry { ready: addresses[..2].to_vec(), ..Entry::default() }));
    index.set_forward("many".into(), Some(Entry { ready: addresses.clone(), ..Entry::default() }));
    for (at, address) in addresses.iter().enumerate() {
        index.set_reverse(*address, Some(Arc::from([format!("many.{}.net", at / 2)])));
    }
    Names::new(&SandboxDns::default(), vec![Arc::new(ArcSwap::from_pointee(index))])
});

fn seeds() -> Vec<Vec<u8>> {
    let six = format!("1.{}d.f.ip6.arpa.", "0.".repeat(29));
    // The first header claims more questions than any query can contain.
    let mut all = vec![vec![0, 1, 0, 0, 0xff, 0xff, 0, 0, 0, 0, 0, 0]];
    for (name, kind) in [
        ("Web.net.", RecordType::A),
        ("many.", RecordType::ANY),
        ("_80._tcp.many.", RecordType::SRV),
        ("1.1.0.10.in-addr.arpa.", RecordType::PTR),
        (six.as_str(), RecordType::PTR),
        ("example.test.", RecordType::MX),
    ] {
        let mut message = Message::new(7, MessageType::Query, OpCode::Query);
        message.add_query(Query::query(Name::from_ascii(name).expect("a name"), kind));
        all.push(message.to_vec().expect("a query"));
        message.set_edns(Edns::new());
        all.push(message.to_vec().expect("a query"));
    }
    all
}

/// Returns whether the answer has records.
fn check(query: &[u8]) -> bool {
    let mut has_records = false;
    for transport in [Transport::Udp, Transport::Tcp] {
        match decide(query, &NAMES, transport, 1) {
            Decision::Reply(reply) => has_records |= check_reply(query, &reply, transport),
            Decision::Forward { .. } => check_forwarded(query, transport),
            Decision::Ignore => assert!(query.len() < 12 || query[2] & 0x80 != 0, "a query gets no answer"),
        }
    }
    has_records
}

fn check_reply(query: &[u8], reply: &[u8], transport: Transport) -> bool {
    let message = Message::from_vec(reply).expect("the reply is valid");
    assert_eq!(reply[..2], query[..2], "the reply has another id");
    assert_eq!(decide(reply, &NAMES, transport, 1), Decision::Ignore, "two servers would answer each other forever");
    if transport == Transport::Udp {
        let limit = if message.edns.is_some() { UDP_ANSWER_BYTES_MAX } else { UDP_ANSWER_BYTES_MIN };
        assert!(reply.len() <= usize::from(limit), "the reply has {} bytes", reply.len());
    } else {
        assert!(!message.metadata.truncation, "a reply over TCP is truncated");
    }
    !message.answers.is_empty()
}

fn check_forwarded(query: &[u8], transport: Transport) {
    let failure = server_failure(query, transport).expect("a forwarded query can fail");
    check_reply(query, &failure, transport);
    assert!(is_answer_to(query, &failure) && !is_answer_to(query, query));
    // The bytes after the question stand for any records that a server may send.
    let mut answer = query.to_vec();
    answer[2] |= 0x80;
    assert!(is_answer_to(query, &answer));
    let short = cut_short(query, answer.clone());
    assert!(is_answer_to(query, &short) && Message::from_vec(&short).expect("valid").metadata.truncation);
    // Change the id, and the length and first letter of the question's first label.
    for at in [0, 12].into_iter().chain((1..64).contains(&query[12]).then_some(13)) {
        let mut forged = answer.clone();
        forged[at] ^= 1;
        assert!(!is_answer_to(query, &forged), "an answer is accepted after byte {at} has changed");
    }
    let (asked, answered) = query.split_at(query.len() / 2);
    if is_answer_to(asked, answered) {
        assert!(cut_short(asked, answered.to_vec()).len() <= asked.len());
    }
}
