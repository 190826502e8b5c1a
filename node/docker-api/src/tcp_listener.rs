//! Serves the Docker API on a TCP port, for clients on other machines.

use std::fs;
use std::io;
use std::net::SocketAddr;
use std::path::{Path, PathBuf};
use std::sync::Arc;
use std::time::Duration;

use futures::FutureExt as _;
use futures::future::BoxFuture;
use rswarm_api::caller::certificate_author;
use rswarm_api::grpc::Accepted;
use rustls::crypto::CryptoProvider;
use rustls::pki_types::pem::PemObject as _;
use rustls::pki_types::{CertificateDer, PrivateKeyDer, ServerName};
use rustls::server::WebPkiClientVerifier;
use rustls::{ClientConfig, RootCertStore, ServerConfig};
use tokio::net::{TcpListener, TcpStream};
use tokio::sync::mpsc;
use tokio::time::timeout;
use tokio_rustls::{TlsAcceptor, TlsConnector, client};

use crate::caller::Origin;
use crate::server::{Engine, take, talk};

/// Maximum duration of the TLS handshake.
const HANDSHAKE_MAX: Duration = Duration::from_secs(10);
/// ALPN protocols, with which a TLS client selects an API: Docker's, which is the default, or that of the daemon's own
/// socket.
const DOCKER_S: &[u8] = b"http/1.1";
const OWN: &[u8] = b"rswarm";

/// Takes the connections of clients that want the daemon's own API, together with their certificates.
pub type OwnClients = mpsc::Sender<Box<dyn Accepted>>;

/// PEM files with certificates, as for Docker's daemon and client.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Certificates {
    /// CA that must have signed the peer's certificate.
    pub ca: PathBuf,
    /// Certificate that this side presents to its peer.
    pub cert: PathBuf,
    pub key: PathBuf,
}

/// The certificates cannot be used.
#[derive(Debug, thiserror::Error)]
pub enum CertificatesError {
    #[error("cannot read {path}", path = .path.display())]
    Read { path: PathBuf, source: io::Error },
    #[error("{path} contains no {what} in PEM format", path = .path.display())]
    Pem { path: PathBuf, what: &'static str },
    #[error("cannot use the certificate with its key")]
    Unusable(#[source] rustls::Error),
    #[error("cannot verify clients with the CA certificates in {path}", path = .path.display())]
    Roots { path: PathBuf, source: rustls::server::VerifierBuilderError },
}

fn read(path: &Path) -> Result<Vec<u8>, CertificatesError> {
    fs::read(path).map_err(|source| CertificatesError::Read { path: path.to_owned(), source })
}

fn certificates(path: &Path) -> Result<Vec<CertificateDer<'static>>, CertificatesError> {
    let all = CertificateDer::pem_slice_iter(&read(path)?).collect::<Result<Vec<_>, _>>();
    let all = all.ok().filter(|all| !all.is_empty());
    all.ok_or_else(|| CertificatesError::Pem { path: path.to_owned(), what: "certificate" })
}

/// Content of the files in [`Certificates`].
struct Proofs {
    provider: Arc<CryptoProvider>,
    roots: Arc<RootCertStore>,
    chain: Vec<CertificateDer<'static>>,
    key: PrivateKeyDer<'static>,
}

impl Certificates {
    fn load(&self) -> Result<Proofs, CertificatesError> {
        let mut roots = RootCertStore::empty();
        for root in certificates(&self.ca)? {
            roots.add(root).map_err(CertificatesError::Unusable)?;
        }
        let key = PrivateKeyDer::from_pem_slice(&read(&self.key)?);
        let key = key.map_err(|_| CertificatesError::Pem { path: self.key.clone(), what: "private key" })?;
        let provider = Arc::new(rustls::crypto::ring::default_provider());
        Ok(Proofs { provider, roots: Arc::new(roots), chain: certificates(&self.cert)?, key })
    }

    /// Returns a TLS server that only accepts clients with a certificate.
    ///
    /// # Errors
    ///
    /// If a file is missing or not valid.
    pub fn guard(&self) -> Result<TlsAcceptor, CertificatesError> {
        let Proofs { provider, roots, chain, key } = self.load()?;
        let verifier = WebPkiClientVerifier::builder_with_provider(roots, Arc::clone(&provider)).build();
        let verifier = verifier.map_err(|source| CertificatesError::Roots { path: self.ca.clone(), source })?;
        let mut config = ServerConfig::builder_with_provider(provider)
            .with_safe_default_protocol_versions()
            .map_err(CertificatesError::Unusable)?
            .with_client_cert_verifier(verifier)
            .with_single_cert(chain, key)
            .map_err(CertificatesError::Unusable)?;
        config.alpn_protocols = vec![DOCKER_S.to_vec(), OWN.to_vec()];
        Ok(TlsAcceptor::from(Arc::new(config)))
    }

    /// Connects to the socket of a daemon through the port of another machine.
    ///
    /// # Errors
    ///
    /// If the connection fails, or if one side does not trust the other's certificate.
    pub async fn dial(&self, host: &str, port: u16) -> io::Result<client::TlsStream<TcpStream>> {
        let Proofs { provider, roots, chain, key } = self.load().map_err(|error| match error {
            CertificatesError::Read { path, source } => {
                io::Error::new(source.kind(), format!("{}: {source}", path.display()))
            }
            error => io::Error::other(error),
        })?;
        let mut config = ClientConfig::builder_with_provider(provider)
            .with_safe_default_protocol_versions()
            .map_err(io::Error::other)?
            .with_root_certificates(roots)
            .with_client_auth_cert(chain, key)
            .map_err(io::Error::other)?;
        config.alpn_protocols = vec![OWN.to_vec()];
        let name = ServerName::try_from(host.to_owned()).map_err(io::Error::other)?;
        let met =
            async { TlsConnector::from(Arc::new(config)).connect(name, TcpStream::connect((host, port)).await?).await };
        timeout(HANDSHAKE_MAX, met).await?
    }
}

/// Serves clients on a port until the engine stops. Without a guard, every client that can reach the port is accepted.
pub fn serve_port(
    engine: Arc<Engine>,
    listener: TcpListener,
    guard: Option<TlsAcceptor>,
    own: OwnClients,
) -> BoxFuture<'static, ()> {
    let served = async move {
        let meet = |(connection, from): (TcpStream, SocketAddr)| {
            drop(engine.tasks.spawn(let_in(Arc::clone(&engine), guard.clone(), own.clone(), connection, from).boxed()));
        };
        take(&engine, || listener.accept(), meet).await;
    };
    served.boxed()
}

/// Serves a client after its certificate was checked.
async fn let_in(
    engine: Arc<Engine>,
    guard: Option<TlsAcceptor>,
    own: OwnClients,
    connection: TcpStream,
    from: SocketAddr,
) {
    let address = Some(from.ip());
    let Some(guard) = guard else { return talk(engine, connection, Origin { author: None, address }).await };
    match timeout(HANDSHAKE_MAX, guard.accept(connection)).await {
        Ok(Ok(client)) if client.get_ref().1.alpn_protocol() == Some(OWN) => {
            // Ignore errors: the daemon may be stopping.
            let _ = own.send(Box::new(client)).await;
        }
        Ok(Ok(client)) => {
            let leaf = client.get_ref().1.peer_certificates().and_then(|chain| chain.first());
            let author = leaf.map(|leaf| certificate_author(leaf));
            talk(engine, client, Origin { author, address }).await;
        }
        Ok(Err(error)) => tracing::info!(%from, %error, "rejected a client of Docker's API: TLS handshake failed"),
        Err(_) => tracing::info!(%from, "rejected a client of Docker's API: TLS handshake timed out"),
    }
}
