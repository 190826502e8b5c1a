//! The header of the PROXY protocol.

use std::net::IpAddr;

use futures::FutureExt as _;
use rswarm_edge::read_proxy_header;

use crate::target::{Target, position};

pub const TARGET: Target = Target {
    name: "proxy-header",
    input_bytes: 512,
    memory_bytes: 128 << 10,
    words: "PROXY TCP4 TCP6 UNKNOWN \r\n ::ffff: 255.255.255.255",
    seeds: || {
        let others = [b"PROXY UNKNOWN\r\nGET /".to_vec(), [SIGNATURE, b"\x20\0\0\0GET /"].concat()];
        [headers([192, 0, 2, 1].into()), headers([1_u8; 16].into()), others].concat()
    },
    check,
    ..Target::BASE
};

const SIGNATURE: &[u8] = b"\r\n\r\n\0\r\nQUIT\n";

/// Returns the client and the number of bytes that were read, or `None` if the header is refused.
fn read(input: &[u8]) -> Option<(Option<IpAddr>, usize)> {
    let mut rest = input;
    let client = read_proxy_header(&mut rest).now_or_never().expect("all bytes are there").ok()?;
    Some((client, input.len() - rest.len()))
}

/// Returns the headers of both versions for a client.
fn headers(client: IpAddr) -> [Vec<u8>; 2] {
    let (name, family, octets) = match client {
        IpAddr::V4(address) => ("TCP4", 0x11, address.octets().to_vec()),
        IpAddr::V6(address) => ("TCP6", 0x21, address.octets().to_vec()),
    };
    let server = if client.is_ipv4() { "192.0.2.9" } else { "2001:db8::9" };
    let rest = vec![9; octets.len() + 4];
    let binary = [SIGNATURE, &[0x21, family, 0, (octets.len() + rest.len()) as u8], &octets, &rest].concat();
    [format!("PROXY {name} {client} {server} 40000 443\r\n").into_bytes(), binary]
}

fn check(input: &[u8]) -> bool {
    let four = input.last_chunk::<4>().map(|octets| IpAddr::from(*octets));
    for client in four.into_iter().chain(input.last_chunk::<16>().map(|octets| IpAddr::from(*octets))) {
        for header in headers(client) {
            // A client's own bytes follow the header, and must not change it.
            assert_eq!(read(&[&header[..], input].concat()), Some((Some(client), header.len())));
        }
    }
    let Some((client, length)) = read(input) else { return false };
    let stated = match input.strip_prefix(SIGNATURE) {
        Some(rest) => Some(16 + usize::from(u16::from_be_bytes([rest[2], rest[3]]))),
        None => input.windows(2).take(106).position(|pair| pair == b"\r\n").map(|at| at + 2),
    };
    assert_eq!(Some(length), stated, "the request does not start right after the header");
    assert_eq!(read(&input[..length]), Some((client, length)));
    assert_eq!(read(&input[..position(input, length)]), None, "a part of a header is accepted");
    true
}
