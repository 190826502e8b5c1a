//! Changes a TXT record with a dynamic update (RFC 2136) that is signed with TSIG (RFC 8945).

use std::io;
use std::net::IpAddr;
use std::time::{Duration, SystemTime};

use ring::hmac;
use tokio::io::{AsyncReadExt as _, AsyncWriteExt as _};
use tokio::net::TcpStream;

use crate::certificates::{AcmeError, ErrorKind};

const TIMEOUT: Duration = Duration::from_secs(15);
const HEADER_BYTES: usize = 12;
const OPCODE_UPDATE: u16 = 5 << 11;
const TYPE_SOA: u16 = 6;
const TYPE_TXT: u16 = 16;
const TYPE_TSIG: u16 = 250;
const CLASS_IN: u16 = 1;
/// Class that removes one value of a record.
const CLASS_NONE: u16 = 254;
const CLASS_ANY: u16 = 255;
const TTL_SECONDS: u32 = 30;
/// Allowed difference between the clocks of the manager and the server.
const FUDGE_SECONDS: u16 = 300;

/// Primary name server of some zones.
pub struct Server {
    /// `HOST` or `HOST:PORT`.
    pub address: String,
    pub zones: Vec<String>,
    pub key_name: String,
    pub key: Vec<u8>,
    pub algorithm: (&'static str, hmac::Algorithm),
}

pub fn algorithm(name: &str) -> Result<(&'static str, hmac::Algorithm), String> {
    let all =
        [("hmac-sha256", hmac::HMAC_SHA256), ("hmac-sha384", hmac::HMAC_SHA384), ("hmac-sha512", hmac::HMAC_SHA512)];
    let found = all.into_iter().find(|(known, _)| name.trim_end_matches('.').eq_ignore_ascii_case(known));
    found.ok_or_else(|| "algorithm must be hmac-sha256, hmac-sha384 or hmac-sha512".into())
}

impl Server {
    /// Returns the innermost zone that contains a name.
    pub fn zone_of(&self, name: &str) -> Option<&str> {
        let zones = self.zones.iter().filter(|zone| name == *zone || name.ends_with(&format!(".{zone}")));
        zones.max_by_key(|zone| zone.len()).map(String::as_str)
    }

    pub async fn set(&self, name: &str, value: &str, is_set: bool) -> Result<(), AcmeError> {
        let zone = self.zone_of(name);
        let zone = zone.ok_or_else(|| format!("{name} is in none of the zones in the secret of --acme-dns"))?;
        let now = SystemTime::now().duration_since(SystemTime::UNIX_EPOCH).unwrap_or_default();
        // The ID need not be secret, because the request has its own TCP connection.
        let id = u16::try_from(now.subsec_millis()).unwrap_or_default();
        let message = self.signed(update(id, zone, name, value, is_set), id, now.as_secs());
        let answer =
            tokio::time::timeout(TIMEOUT, self.exchange(&message)).await.unwrap_or_else(|late| Err(late.into()));
        let server = &self.address;
        let unreachable =
            |error| AcmeError::new(ErrorKind::Transient, format!("cannot reach name server {server}: {error}"));
        // The answer's signature is not checked: a forged success only makes the authority's check fail.
        let why = match answer.map_err(unreachable)?[3] & 0x0f {
            0 => return Ok(()),
            2 => return Err(AcmeError::new(ErrorKind::Transient, format!("name server {server} reports a failure"))),
            5 => "the key may not change this record".into(),
            9 => "the key is wrong, the clocks differ, or the server does not have the zone".into(),
            code => format!("error code {code}"),
        };
        Err(format!("name server {server} refuses to change {name}: {why}").into())
    }

    /// Sends a message, and returns the answer, which has at least a header.
    pub async fn exchange(&self, message: &[u8]) -> io::Result<Vec<u8>> {
        let mut stream = match self.address.parse::<IpAddr>() {
            Ok(address) => TcpStream::connect((address, 53)).await?,
            Err(_) if self.address.contains(':') => TcpStream::connect(&self.address).await?,
            Err(_) => TcpStream::connect((self.address.as_str(), 53)).await?,
        };
        stream.write_all(&counted(message)).await?;
        let mut answer = vec![0; stream.read_u16().await?.into()];
        stream.read_exact(&mut answer).await?;
        let is_dns = answer.len() >= HEADER_BYTES && answer[..2] == message[..2];
        if is_dns { Ok(answer) } else { Err(io::Error::other("its answer is not DNS")) }
    }

    /// Appends the TSIG record (RFC 8945, sections 4.2 and 4.3).
    fn signed(&self, mut message: Vec<u8>, id: u16, now: u64) -> Vec<u8> {
        let (key_name, algorithm) = (encoded(&self.key_name), encoded(self.algorithm.0));
        let class_and_ttl = [&CLASS_ANY.to_be_bytes()[..], &[0; 4]].concat();
        let timers = [&now.to_be_bytes()[2..], &FUDGE_SECONDS.to_be_bytes()].concat();
        let no_error = [0; 4];
        let covered = [&message[..], &key_name, &class_and_ttl, &algorithm, &timers, &no_error].concat();
        let mac = hmac::sign(&hmac::Key::new(self.algorithm.1, &self.key), &covered);
        let content = [&algorithm[..], &timers, &counted(mac.as_ref()), &id.to_be_bytes(), &no_error].concat();
        // The header's last byte counts the additional records.
        message[11] = 1;
        [&message[..], &key_name, &TYPE_TSIG.to_be_bytes(), &class_and_ttl, &counted(&content)].concat()
    }
}

/// Returns a message with one zone and one update (RFC 2136, section 2).
fn update(id: u16, zone: &str, name: &str, value: &str, is_set: bool) -> Vec<u8> {
    let words = |words: &[u16]| words.iter().flat_map(|word| word.to_be_bytes()).collect::<Vec<u8>>();
    let (class, ttl) = if is_set { (CLASS_IN, TTL_SECONDS) } else { (CLASS_NONE, 0) };
    let header = words(&[id, OPCODE_UPDATE, 1, 0, 1, 0]);
    let zone = [encoded(zone), words(&[TYPE_SOA, CLASS_IN])].concat();
    [header, zone, encoded(name), words(&[TYPE_TXT, class]), ttl.to_be_bytes().into(), counted(&label(value))].concat()
}

fn encoded(name: &str) -> Vec<u8> {
    name.split('.').chain([""]).flat_map(label).collect()
}

/// Returns a text after one byte with its length.
fn label(text: &str) -> Vec<u8> {
    [&[u8::try_from(text.len()).unwrap_or(u8::MAX)], text.as_bytes()].concat()
}

/// Returns the bytes after two bytes with their length.
fn counted(bytes: &[u8]) -> Vec<u8> {
    [&u16::try_from(bytes.len()).unwrap_or(u16::MAX).to_be_bytes(), bytes].concat()
}
