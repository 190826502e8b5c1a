//! Joins a cluster from the new node's side: downloads the root certificate, checks it against the token, and only then
//! sends the token's secret.

use std::net::{IpAddr, SocketAddr};
use std::time::Duration;

use rswarm_api::pb::ca_client::CaClient;
use rswarm_api::tls::{Credentials, CredentialsError, anonymous_channel, unverified_channel};
use rswarm_api::{Wire, WireError, pb};
use rswarm_manager::cluster::trust::ca::{self, CaError};
use rswarm_manager::cluster::trust::token::{self, TokenError};
use rswarm_types::cluster::UnlockKey;
use rswarm_types::spec::{Availability, Role};
use rswarm_types::{ClusterId, NodeId};
use tonic::{Code, Status};

use crate::files::CertificateFiles;

/// Timeout for each step of a join.
const STEP_TIMEOUT: Duration = Duration::from_secs(15);

/// Errors if the server accepts the connection but does not use TLS or closes it. (Without a server, the connection is
/// refused.)
const NO_TLS: [&str; 4] = ["corrupt message", "handshake eof", "Connection reset", "Broken pipe"];

/// The node was not admitted, or its certificate was not renewed.
#[derive(Debug, thiserror::Error)]
pub enum AdmissionError {
    #[error(transparent)]
    Token(#[from] TokenError),
    #[error(
        "manager {address} cannot be reached: {reason}\n       check the address, that a manager runs there, and that 2377/tcp is open between the hosts"
    )]
    Unreachable { address: SocketAddr, reason: String },
    #[error("the manager has no address")]
    NoAddress,
    #[error("manager {address} refuses: {reason}")]
    Refused { address: SocketAddr, reason: String, is_about_token: bool },
    #[error(transparent)]
    Ca(#[from] CaError),
    #[error(transparent)]
    Credentials(#[from] CredentialsError),
    #[error("manager {address} answered what this build does not understand")]
    Wire {
        address: SocketAddr,
        #[source]
        source: WireError,
    },
}

/// An admitted node.
pub struct Admitted {
    pub node: NodeId,
    pub cluster: ClusterId,
    pub role: Role,
    pub files: CertificateFiles,
    pub managers: Vec<SocketAddr>,
    /// Unlock key for a manager, if autolock is enabled.
    pub unlock_key: Option<UnlockKey>,
    /// For the user.
    pub warnings: Vec<String>,
    /// The cluster's settings for the log, which a worker needs once it is promoted. `None` stands for the default.
    pub snapshot_interval: Option<u64>,
    pub entries_kept: Option<u64>,
    /// The address at which the manager has answered.
    pub dialled: SocketAddr,
    /// The dialled manager and some nodes of each site. Empty if that manager has no site or address yet.
    pub neighbours: Vec<rswarm_types::assignment::Peer>,
}

fn failure(address: SocketAddr, status: &Status) -> AdmissionError {
    let reason = match deepest(status) {
        said if NO_TLS.iter().any(|words| said.contains(words)) => "something answers there that is no manager".into(),
        said => said,
    };
    match status.code() {
        Code::Unavailable | Code::DeadlineExceeded | Code::Unknown | Code::Cancelled => {
            AdmissionError::Unreachable { address, reason }
        }
        code => AdmissionError::Refused { address, reason, is_about_token: code == Code::Unauthenticated },
    }
}

/// Returns the root cause, because the outer errors only say "transport error".
fn deepest(status: &Status) -> String {
    let mut text = status.message().to_owned();
    let mut source = std::error::Error::source(status);
    while let Some(error) = source {
        text = error.to_string();
        source = error.source();
    }
    text
}

pub(crate) async fn within<T>(
    address: SocketAddr,
    call: impl Future<Output = Result<tonic::Response<T>, Status>>,
) -> Result<T, AdmissionError> {
    match tokio::time::timeout(STEP_TIMEOUT, call).await {
        Ok(Ok(answer)) => Ok(answer.into_inner()),
        Ok(Err(status)) => Err(failure(address, &status)),
        Err(_) => Err(AdmissionError::Unreachable { address, reason: format!("no answer within {STEP_TIMEOUT:?}") }),
    }
}

/// Like [`join`], with the first reachable one of several addresses.
///
/// # Errors
///
/// The error of the last address if none can be reached, or the refusal of the one that was.
pub async fn join_any(
    addresses: &[SocketAddr],
    given: &str,
    data_path: IpAddr,
    availability: Availability,
    level: u32,
) -> Result<Admitted, AdmissionError> {
    let mut last = AdmissionError::NoAddress;
    for address in addresses {
        match join(*address, given, data_path, availability, level).await {
            Err(error @ AdmissionError::Unreachable { .. }) => last = error,
            ended => return ended,
        }
    }
    Err(last)
}

/// Joins a cluster. The secret part of the token is only sent to a cluster whose root certificate matches the token.
///
/// # Errors
///
/// See [`AdmissionError`]. Nothing remains on this host.
pub async fn join(
    address: SocketAddr,
    given: &str,
    data_path: IpAddr,
    availability: Availability,
    level: u32,
) -> Result<Admitted, AdmissionError> {
    token::digest_of(given)?;
    let mut stranger = CaClient::new(unverified_channel(address)?);
    let root = within(address, stranger.get_root_ca(pb::GetRootCaRequest {})).await?.certificate;
    token::check_root(given, &root)?;
    let request = ca::request()?;
    let mut manager = CaClient::new(anonymous_channel(address, &root)?);
    let message = pb::IssueCertificateRequest {
        csr: request.csr,
        token: given.to_owned(),
        availability: availability.to_pb(),
        data_path_address: Some(data_path.to_pb()),
        feature_level: level,
        expired: String::new(),
        network: rswarm_worker::host_network().unwrap_or_default().to_pb(),
    };
    let issued = within(address, manager.issue_certificate(message)).await?;
    admitted(address, issued, root, request.key)
}

/// Requests a new certificate for a new key, authenticated by the current one. The role may have changed.
///
/// # Errors
///
/// See [`AdmissionError`]. The old certificate stays valid.
pub async fn renew(address: SocketAddr, credentials: &Credentials) -> Result<Admitted, AdmissionError> {
    let request = ca::request()?;
    let mut manager = CaClient::new(credentials.channel(address));
    let message = pb::IssueCertificateRequest { csr: request.csr, ..Default::default() };
    let issued = within(address, manager.issue_certificate(message)).await?;
    admitted(address, issued, credentials.root_pem(), request.key)
}

/// Requests a new certificate for the key of an expired one, after the node was offline for a long time.
///
/// # Errors
///
/// See [`AdmissionError`]. The old certificate stays.
pub async fn come_back(address: SocketAddr, expired: &CertificateFiles) -> Result<Admitted, AdmissionError> {
    let request = ca::request_again(&expired.key)?;
    let mut manager = CaClient::new(anonymous_channel(address, &expired.root)?);
    let message =
        pb::IssueCertificateRequest { csr: request.csr, expired: expired.chain.clone(), ..Default::default() };
    let issued = within(address, manager.issue_certificate(message)).await?;
    admitted(address, issued, expired.root.clone(), request.key)
}

fn admitted(
    address: SocketAddr,
    issued: pb::IssueCertificateReply,
    root: String,
    key: String,
) -> Result<Admitted, AdmissionError> {
    let wire = |source| AdmissionError::Wire { address, source };
    // The server's certificate was checked with the trusted root certificate, so the node accepts a new root
    // certificate from this server.
    let root = if issued.root.is_empty() { root } else { issued.root };
    let files = CertificateFiles { root, chain: issued.chain, key };
    // Check the new certificate before it replaces the old one.
    files.credentials()?;
    let mut managers: Vec<SocketAddr> = issued.managers.iter().filter_map(|m| m.parse().ok()).collect();
    if !managers.contains(&address) {
        managers.push(address);
    }
    Ok(Admitted {
        node: Wire::from_pb(issued.node).map_err(wire)?,
        cluster: Wire::from_pb(issued.cluster).map_err(wire)?,
        role: Wire::from_pb(issued.role).map_err(wire)?,
        files,
        managers,
        unlock_key: Wire::from_pb(issued.unlock_key).map_err(wire)?,
        warnings: issued.warnings,
        dialled: address,
        neighbours: Wire::from_pb(issued.neighbours).map_err(wire)?,
        snapshot_interval: Some(issued.snapshot_interval).filter(|entries| *entries > 0),
        entries_kept: Some(issued.entries_kept).filter(|entries| *entries > 0),
    })
}

#[cfg(test)]
mod tests {
    use std::io::{Read, Write};
    use std::net::{Ipv4Addr, TcpListener, TcpStream};

    use super::*;

    /// Tries to join through a server that handles each connection with `treat`, and returns the error.
    fn told(treat: fn(TcpStream)) -> String {
        let listener = TcpListener::bind((Ipv4Addr::LOCALHOST, 0)).unwrap();
        let address = listener.local_addr().unwrap();
        std::thread::spawn(move || listener.incoming().flatten().for_each(treat));
        let runtime = tokio::runtime::Builder::new_current_thread().enable_all().build().unwrap();
        let token = token::make("any root", 1);
        let data_path = Ipv4Addr::LOCALHOST.into();
        let joined = runtime.block_on(join(address, &token, data_path, Availability::Active, 1));
        joined.err().unwrap().to_string()
    }

    /// Reads the first bytes from a connection.
    fn read_some(connection: &mut TcpStream, length: usize) {
        connection.read_exact(&mut vec![0; length]).unwrap();
    }

    #[test]
    fn a_port_of_another_program_is_reported_however_it_closes_the_connection() {
        let treatments: [fn(TcpStream); 4] = [
            drop,
            // The kernel resets a connection that is closed with unread data.
            |mut connection| read_some(&mut connection, 4),
            |mut connection| {
                read_some(&mut connection, 100);
                connection.write_all(b"HTTP/1.1 400 Bad Request\r\n\r\n").unwrap();
            },
            |connection| drop(connection.shutdown(std::net::Shutdown::Write)),
        ];
        for treat in treatments {
            let said = told(treat);
            assert!(said.contains("something answers there that is no manager"), "{said}");
        }
    }
}
