//! Checks that published ports still answer. Docker's firewall rules can outlive its containers.

use std::io::ErrorKind;
use std::net::{IpAddr, Ipv4Addr, Ipv6Addr, SocketAddr};
use std::time::Duration;

use futures::future::join_all;
use rswarm_types::spec::{PortConfig, Protocol, ServiceSpec};
use tokio::net::TcpStream;
use tokio::time::timeout;

use super::until;
use crate::errors::{Error, Result};
use crate::output::note;

const CONNECT_WAIT: Duration = Duration::from_secs(2);
/// Maximum time until a port answers after its service has started.
const PATIENCE: Duration = Duration::from_secs(20);
/// Maximum number of ports to try for each service, which may publish a large range.
const PORTS_MAX: usize = 8;

async fn connect(address: SocketAddr) -> std::result::Result<(), ErrorKind> {
    match timeout(CONNECT_WAIT, TcpStream::connect(address)).await {
        Ok(connected) => connected.map(drop).map_err(|error| error.kind()),
        Err(_) => Err(ErrorKind::TimedOut),
    }
}

/// Returns the services' TCP ports that accept connections on this host.
pub async fn answering<'a>(services: impl Iterator<Item = &'a ServiceSpec>, own: Option<IpAddr>) -> Vec<SocketAddr> {
    let own = own.unwrap_or(Ipv4Addr::LOCALHOST.into());
    let ports = services.flat_map(|spec| {
        spec.endpoint.ports.iter().filter(|port| port.protocol == Protocol::Tcp && port.published != 0).take(PORTS_MAX)
    });
    let address_of = |port: &PortConfig| match port.single_address() {
        Some(address) => address,
        None if port.opens_on(own) => own,
        None if own.is_ipv4() => Ipv6Addr::LOCALHOST.into(),
        None => Ipv4Addr::LOCALHOST.into(),
    };
    let addresses = ports.map(|port| SocketAddr::new(address_of(port), port.published));
    join_all(addresses.map(async |address| connect(address).await.ok().map(|()| address)))
        .await
        .into_iter()
        .flatten()
        .collect()
}

/// Fails if packets to one of these ports get lost.
pub async fn check(ports: &[SocketAddr]) -> Result<()> {
    let checks = ports.iter().map(async |address| {
        until(&format!("{address} answers"), PATIENCE, async || connect(*address).await.is_ok()).await.err()?;
        match connect(*address).await.err()? {
            // Docker's proxy accepts connections even if no program listens behind it.
            ErrorKind::ConnectionRefused => {
                note(&format!("warning: no program listens at {address} yet\n"));
                None
            }
            why => Some(Error::Failed(format!(
                "{address} answered under Docker, and no longer does: {why}; look for Docker's rules: iptables -t nat -S"
            ))),
        }
    });
    Error::gather(join_all(checks).await.into_iter().flatten().collect())
}
