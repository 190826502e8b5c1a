//! Additional addresses of the Docker API, given with `--host` as for Docker's daemon.

use std::net::{IpAddr, Ipv4Addr, SocketAddr};
use std::path::PathBuf;

use rswarm_docker_api::tcp_listener::Certificates;

/// Docker's default ports with and without TLS.
const PORTS: (u16, u16) = (2_376, 2_375);
const ALLOWED: &str = "tcp://IP[:PORT] or unix:///PATH";

/// Settings for the Docker API in flags or the configuration file.
#[derive(Clone, Debug, Default)]
pub struct DockerOptions {
    /// Addresses of the form `tcp://IP[:PORT]` or `unix:///PATH`.
    pub hosts: Vec<String>,
    pub tls_verify: Option<bool>,
    pub tls_ca_cert: Option<PathBuf>,
    pub tls_cert: Option<PathBuf>,
    pub tls_key: Option<PathBuf>,
}

/// Validated addresses of the Docker API.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct DockerListeners {
    pub sockets: Vec<PathBuf>,
    pub ports: Vec<SocketAddr>,
    /// Certificates for TCP ports. With `None`, clients are not authenticated.
    pub certificates: Option<Certificates>,
}

#[derive(Clone, Debug, PartialEq, Eq, thiserror::Error)]
pub enum ListenersError {
    #[error("invalid --host \"{0}\": must be {ALLOWED}")]
    Host(String),
    #[error(
        "--host {0} leads to whoever reaches the port, and who comes in is as good as root here\n       \
         let in only those with a certificate: --tlsverify --tlscacert FILE --tlscert FILE --tlskey FILE\n       \
         or say that everybody may come in: --tlsverify=false"
    )]
    Open(String),
    #[error("--tlsverify goes with {0} FILE")]
    Missing(&'static str),
}

impl DockerOptions {
    /// Validates the addresses and the TLS settings.
    ///
    /// # Errors
    /// If an address is invalid, a certificate file is missing, or a TCP port would be open to everybody without an
    /// explicit `--tlsverify=false`.
    pub fn listeners(self) -> Result<DockerListeners, ListenersError> {
        let mut listeners = DockerListeners::default();
        if self.tls_verify == Some(true) {
            let given = |file: Option<PathBuf>, flag| file.ok_or(ListenersError::Missing(flag));
            listeners.certificates = Some(Certificates {
                ca: given(self.tls_ca_cert, "--tlscacert")?,
                cert: given(self.tls_cert, "--tlscert")?,
                key: given(self.tls_key, "--tlskey")?,
            });
        }
        let port = if listeners.certificates.is_some() { PORTS.0 } else { PORTS.1 };
        for host in self.hosts {
            let wrong = || ListenersError::Host(host.clone());
            if let Some(path) = host.strip_prefix("unix://") {
                let path = PathBuf::from(path);
                listeners.sockets.push(if path.is_absolute() { path } else { return Err(wrong()) });
                continue;
            }
            let address = host.strip_prefix("tcp://").and_then(|text| address(text, port)).ok_or_else(wrong)?;
            if self.tls_verify.is_none() {
                return Err(ListenersError::Open(host));
            }
            listeners.ports.push(address);
        }
        Ok(listeners)
    }
}

/// Parses `IP[:PORT]` or `:PORT`. As in Docker, `:PORT` is only reachable from this machine.
fn address(text: &str, port: u16) -> Option<SocketAddr> {
    let text = text.trim_end_matches('/');
    if let Some(port) = text.strip_prefix(':') {
        return Some((Ipv4Addr::LOCALHOST, port.parse::<u16>().ok()?).into());
    }
    let bare = text.trim_start_matches('[').trim_end_matches(']');
    text.parse().ok().or_else(|| bare.parse::<IpAddr>().ok().map(|ip| (ip, port).into()))
}

#[cfg(test)]
mod tests {
    use super::*;

    fn listeners(hosts: &[&str], verify: Option<bool>) -> Result<DockerListeners, ListenersError> {
        let file = |name: &str| Some(PathBuf::from(name));
        let hosts = hosts.iter().map(|host| (*host).to_owned()).collect();
        let (tls_ca_cert, tls_cert, tls_key) = (file("ca.pem"), file("cert.pem"), file("key.pem"));
        DockerOptions { hosts, tls_verify: verify, tls_ca_cert, tls_cert, tls_key }.listeners()
    }

    #[test]
    fn hosts_are_parsed_as_in_dockerd() {
        let found =
            listeners(&["tcp://0.0.0.0", "tcp://[::]:99", "tcp://:5", "unix:///run/d.sock"], Some(true)).unwrap();
        let ports: Vec<String> = found.ports.iter().map(ToString::to_string).collect();
        assert_eq!(ports, ["0.0.0.0:2376", "[::]:99", "127.0.0.1:5"]);
        assert_eq!(found.sockets, [PathBuf::from("/run/d.sock")]);
        assert_eq!(found.certificates.unwrap().ca, PathBuf::from("ca.pem"));
        assert_eq!(listeners(&["tcp://127.0.0.1"], Some(false)).unwrap().ports[0].port(), 2_375);
    }

    #[test]
    fn an_unauthenticated_port_must_be_requested_explicitly() {
        let error = listeners(&["tcp://0.0.0.0:2375"], None).unwrap_err().to_string();
        assert!(error.contains("--tlsverify=false") && error.contains("as good as root"), "{error}");
        assert!(listeners(&["tcp://0.0.0.0:2375"], Some(false)).unwrap().certificates.is_none());
        for wrong in ["0.0.0.0:1", "tcp://m1:1", "unix://a.sock", "fd://", "tcp://"] {
            assert_eq!(listeners(&[wrong], Some(true)), Err(ListenersError::Host(wrong.into())));
        }
        let bare = DockerOptions { tls_verify: Some(true), ..DockerOptions::default() };
        assert_eq!(bare.listeners(), Err(ListenersError::Missing("--tlscacert")));
    }
}
