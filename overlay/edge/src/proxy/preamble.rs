//! Recognises the header of the PROXY protocol (versions 1 and 2) and the preface of HTTP/2 on a new connection.

use std::io;
use std::net::{IpAddr, Ipv4Addr, Ipv6Addr};
use std::time::Duration;

use tokio::io::{AsyncRead, AsyncReadExt};
use tokio::net::TcpStream;
use tokio::time::sleep;

use crate::headers::UNKNOWN_CLIENT;

const TEXT_START: &[u8] = b"PROXY ";
const TEXT_BYTES_MAX: usize = 107;
const BINARY_START: &[u8] = b"\r\n\r\n\0\r\nQUIT\n";
const HTTP2_START: &[u8] = b"PRI * HTTP/2";
/// Pause while only a part of a preamble has arrived.
const PEEK_PAUSE: Duration = Duration::from_millis(20);

/// Returns whether the unread bytes start with `start`.
async fn starts_with(stream: &TcpStream, start: &[u8]) -> io::Result<bool> {
    let mut buffer = [0; 16];
    loop {
        let count = stream.peek(&mut buffer[..start.len()]).await?;
        if count == 0 || buffer[..count] != start[..count] {
            return Ok(false);
        }
        if count == start.len() {
            return Ok(true);
        }
        sleep(PEEK_PAUSE).await;
    }
}

pub async fn is_http2(stream: &TcpStream) -> io::Result<bool> {
    starts_with(stream, HTTP2_START).await
}

/// Reads a PROXY header if there is one, and returns the client that it names.
pub async fn proxied_client(stream: &mut TcpStream) -> io::Result<Option<IpAddr>> {
    let has_header = starts_with(stream, TEXT_START).await? || starts_with(stream, BINARY_START).await?;
    if has_header { read_header(stream).await } else { Ok(None) }
}

/// Reads a PROXY header, but nothing after it.
pub async fn read_header(stream: &mut (dyn AsyncRead + Unpin + Send)) -> io::Result<Option<IpAddr>> {
    let mut head = [0; 16];
    stream.read_exact(&mut head[..TEXT_START.len()]).await?;
    if head.starts_with(TEXT_START) {
        let mut line = TEXT_START.to_vec();
        while !line.ends_with(b"\r\n") && line.len() < TEXT_BYTES_MAX {
            line.push(stream.read_u8().await?);
        }
        return text_client(&line);
    }
    stream.read_exact(&mut head[TEXT_START.len()..]).await?;
    if !head.starts_with(BINARY_START) {
        return Err(io::ErrorKind::InvalidData.into());
    }
    let mut rest = vec![0; usize::from(u16::from_be_bytes([head[14], head[15]]))];
    stream.read_exact(&mut rest).await?;
    binary_client(head[12], head[13], &rest)
}

fn text_client(line: &[u8]) -> io::Result<Option<IpAddr>> {
    let line = str::from_utf8(line).ok().and_then(|line| line.strip_suffix("\r\n")).unwrap_or_default();
    match line.split(' ').collect::<Vec<_>>()[..] {
        [_, "UNKNOWN", ..] => Ok(Some(UNKNOWN_CLIENT)),
        [_, "TCP4" | "TCP6", client, _, _, _] => client.parse().map(Some).map_err(io::Error::other),
        _ => Err(io::ErrorKind::InvalidData.into()),
    }
}

fn binary_client(command: u8, family: u8, addresses: &[u8]) -> io::Result<Option<IpAddr>> {
    let client = match (command, family) {
        // The load balancer's own health check.
        (0x20, _) => return Ok(None),
        (0x21, 0) => Some(UNKNOWN_CLIENT),
        (0x21, 0x11) => addresses.first_chunk::<4>().map(|octets| Ipv4Addr::from(*octets).into()),
        (0x21, 0x21) => addresses.first_chunk::<16>().map(|octets| Ipv6Addr::from(*octets).into()),
        _ => None,
    };
    client.map(Some).ok_or_else(|| io::ErrorKind::InvalidData.into())
}
