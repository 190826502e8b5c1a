//! DNS servers of the host, from its resolv.conf. The file is read again after a change.

use std::fs::Metadata;
use std::net::{IpAddr, Ipv4Addr, Ipv6Addr, SocketAddr, SocketAddrV6};
use std::os::unix::fs::MetadataExt;
use std::path::PathBuf;
use std::sync::{Arc, Mutex, PoisonError};
use std::time::Instant;

use nix::net::if_::if_nametoindex;

use super::limits::{RESOLV_CONF_PERIOD, UPSTREAMS_MAX};

/// Port for DNS queries.
pub const DNS_PORT: u16 = 53;

/// Path of the host's resolv.conf.
pub const RESOLV_CONF: &str = "/etc/resolv.conf";
/// File with the servers that systemd-resolved asks. On hosts with systemd-resolved, /etc/resolv.conf contains only
/// 127.0.0.53.
const RESOLVED_CONF: &str = "/run/systemd/resolve/resolv.conf";
/// Server to use if resolv.conf contains none (resolv.conf(5)).
const LOCAL_SERVER: Server = Server { address: IpAddr::V4(Ipv4Addr::LOCALHOST), zone: None };

/// DNS servers from a resolv.conf. If the file contains none, the only server is 127.0.0.1.
#[derive(Debug)]
pub struct HostServers {
    path: PathBuf,
    seen: Mutex<Seen>,
}

#[derive(Debug)]
struct Seen {
    looked_at: Option<Instant>,
    stamp: Option<Stamp>,
    named: Vec<Server>,
    /// Addresses of the named servers whose network interface exists.
    servers: Arc<[SocketAddr]>,
}

/// DNS server as written in the file.
#[derive(Clone, Debug, PartialEq, Eq)]
struct Server {
    address: IpAddr,
    /// Zone of a link-local address (RFC 4007 §11): name or number of the interface.
    zone: Option<String>,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
struct Stamp {
    device: u64,
    inode: u64,
    bytes: u64,
    changed: (i64, i64),
}

impl HostServers {
    pub fn new(path: PathBuf) -> Self {
        let seen = Seen { looked_at: None, stamp: None, named: vec![LOCAL_SERVER], servers: Arc::default() };
        Self { path, seen: Mutex::new(seen) }
    }

    /// Returns the servers, which are at most [`RESOLV_CONF_PERIOD`] old. If the file is missing, returns the last
    /// known ones.
    pub fn get(&self) -> Arc<[SocketAddr]> {
        let mut seen = self.seen.lock().unwrap_or_else(PoisonError::into_inner);
        if seen.looked_at.is_none_or(|at| at.elapsed() >= RESOLV_CONF_PERIOD) {
            seen.looked_at = Some(Instant::now());
            self.look(&mut seen);
            // Look up the interfaces each time: they may appear later, and a recreated interface has a new number.
            let servers: Vec<_> = seen.named.iter().filter_map(Server::socket_address).collect();
            if *servers != *seen.servers {
                tracing::info!(path = %self.path.display(), ?servers, "using the host's dns servers");
                seen.servers = servers.into();
            }
        }
        Arc::clone(&seen.servers)
    }

    fn look(&self, seen: &mut Seen) {
        let stamp = std::fs::metadata(&self.path).ok().map(|m| Stamp::of(&m));
        if stamp.is_none() || stamp == seen.stamp {
            return;
        }
        match std::fs::read(&self.path) {
            Ok(text) => {
                seen.stamp = stamp;
                seen.named = parse(&String::from_utf8_lossy(&text));
            }
            Err(error) => {
                tracing::warn!(path = %self.path.display(), %error, "cannot read the host's dns servers");
            }
        }
    }
}

impl Stamp {
    fn of(file: &Metadata) -> Self {
        Self { device: file.dev(), inode: file.ino(), bytes: file.size(), changed: (file.mtime(), file.mtime_nsec()) }
    }
}

impl Server {
    fn parse(text: &str) -> Option<Self> {
        if let Ok(address) = text.parse() {
            return Some(Self { address, zone: None });
        }
        let (address, zone) = text.split_once('%').filter(|(_, zone)| !zone.is_empty())?;
        let address: Ipv6Addr = address.parse().ok()?;
        Some(Self { address: address.into(), zone: Some(zone.to_owned()) })
    }

    /// Returns `None` if the interface of the server's zone does not exist.
    fn socket_address(&self) -> Option<SocketAddr> {
        match (self.address, &self.zone) {
            (IpAddr::V6(address), Some(zone)) => {
                let index = if_nametoindex(zone.as_str()).ok().or_else(|| zone.parse().ok())?;
                Some(SocketAddrV6::new(address, DNS_PORT, 0, index).into())
            }
            (address, _) => Some(SocketAddr::new(address, DNS_PORT)),
        }
    }
}

/// Returns the addresses of the host's DNS servers. If systemd-resolved runs on the host, these are the servers that it
/// asks.
pub fn dns_servers() -> Vec<IpAddr> {
    let named = |path: &str| {
        let text = std::fs::read(path).unwrap_or_default();
        parse(&String::from_utf8_lossy(&text)).into_iter().map(|server| server.address)
    };
    [RESOLV_CONF, RESOLVED_CONF].into_iter().flat_map(named).collect()
}

/// Parses a resolv.conf like the host's own resolver, which uses only the first servers (resolv.conf(5)).
fn parse(text: &str) -> Vec<Server> {
    let lines = text.lines().filter_map(|line| line.trim_start().strip_prefix("nameserver"));
    let values = lines.filter(|rest| rest.starts_with([' ', '\t'])).filter_map(|rest| rest.split_whitespace().next());
    let named: Vec<_> = values.filter_map(Server::parse).take(UPSTREAMS_MAX).collect();
    if named.is_empty() { vec![LOCAL_SERVER] } else { named }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_first_three_valid_servers_are_used_and_localhost_is_the_fallback() {
        for (text, expected) in [
            ("", &["127.0.0.1:53"][..]),
            ("search a b\noptions ndots:1\n", &["127.0.0.1:53"]),
            ("nameserver 127.0.0.53\n", &["127.0.0.53:53"]),
            ("  nameserver\t1.1.1.1 # first\n#nameserver 2.2.2.2\n", &["1.1.1.1:53"]),
            ("nameserver fe80::1%lo\nnameserver 2001:db8::1", &["[fe80::1%1]:53", "[2001:db8::1]:53"]),
            ("nameserver fe80::1%7\nnameserver fe80::2%gone0\nnameserver 1.1.1.1%lo", &["[fe80::1%7]:53"]),
            ("nameservers 1.1.1.1\nnameserver nobody\nnameserver", &["127.0.0.1:53"]),
            (
                "nameserver 1.0.0.1\nnameserver 1.0.0.2\nnameserver 1.0.0.3\nnameserver 1.0.0.4",
                &["1.0.0.1:53", "1.0.0.2:53", "1.0.0.3:53"],
            ),
        ] {
            let found: Vec<String> =
                parse(text).iter().filter_map(Server::socket_address).map(|server| server.to_string()).collect();
            assert_eq!(found, expected, "{text:?}");
        }
    }

    #[test]
    fn a_host_without_resolv_conf_uses_localhost() {
        let folder = tempfile::tempdir().unwrap();
        let servers = HostServers::new(folder.path().join("resolv.conf"));
        assert_eq!(*servers.get(), [SocketAddr::from(([127, 0, 0, 1], DNS_PORT))]);
    }
}
