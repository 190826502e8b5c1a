//! Mutual TLS between nodes: TLS 1.3 with the cluster's own root certificate, and without session resumption.
//!
//! A resumed TLS session would skip the check of the client certificate. A removed or demoted node could then continue
//! with its old identity.

use std::collections::BTreeMap;
use std::fmt;
use std::io;
use std::net::SocketAddr;
use std::sync::Arc;
use std::sync::atomic::{AtomicU64, Ordering};
use std::time::Duration;

use arc_swap::{ArcSwap, ArcSwapOption};
use rswarm_types::examination::Validity;
use rswarm_types::site::ManagerAliases;
use rswarm_types::spec::Role;
use rustls::client::ResolvesClientCert;
use rustls::client::danger::HandshakeSignatureValid;
use rustls::pki_types::pem::PemObject;
use rustls::pki_types::{CertificateDer, PrivateKeyDer, ServerName};
use rustls::server::danger::{ClientCertVerified, ClientCertVerifier};
use rustls::server::{ClientHello, NoServerSessionStorage, ResolvesServerCert, WebPkiClientVerifier};
use rustls::sign::CertifiedKey;
use rustls::{ClientConfig, DigitallySignedStruct, DistinguishedName, RootCertStore, ServerConfig, SignatureScheme};
use tokio::net::TcpStream;
use tokio_rustls::TlsConnector;
use tokio_rustls::server::TlsStream;
use tokio_util::io::InspectReader;
use tonic::transport::{Channel, Endpoint};

use crate::accept::Lane;
use crate::grpc::{self, Duplex, Opening};
use crate::identity::{Identity, IdentityError, MANAGER_NAME, validity};

pub use crate::accept::accept;

/// Maximum duration of a TLS handshake.
pub(crate) const HANDSHAKE_TIMEOUT: Duration = Duration::from_secs(5);
/// Maximum time to open a TCP connection.
const CONNECT_TIMEOUT: Duration = Duration::from_secs(3);
/// Time without data after which a client sends a ping, and again the time to wait for the reply.
const PING_AFTER: Duration = Duration::from_secs(5);

/// Why credentials cannot be used.
#[derive(Debug, thiserror::Error)]
pub enum CredentialsError {
    #[error("{what} is not valid PEM")]
    Pem { what: &'static str },
    #[error("the private key does not match the certificate, or one of them is unusable")]
    Key(#[source] rustls::Error),
    #[error("the node certificate does not identify a node")]
    Identity(#[from] IdentityError),
    #[error("the node certificate belongs to another cluster")]
    Foreign(#[source] rustls::Error),
}

/// A node's certificate, key and trusted root. Clones share them, and [`Credentials::replace`] changes them for all
/// later connections.
#[derive(Clone)]
pub struct Credentials {
    current: Arc<ArcSwap<Loaded>>,
    /// See [`Credentials::set_own_address`].
    own: Arc<ArcSwapOption<(SocketAddr, SocketAddr)>>,
    /// Further addresses of managers, by their advertised ones.
    aliases: Arc<ArcSwap<BTreeMap<SocketAddr, ManagerAliases>>>,
}

struct Loaded {
    identity: Identity,
    validity: Validity,
    key: Arc<CertifiedKey>,
    root: CertificateDer<'static>,
    root_pem: String,
    verifier: Arc<dyn ClientCertVerifier>,
}

impl fmt::Debug for Credentials {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_tuple("Credentials").field(&self.identity()).finish()
    }
}

pub(crate) fn provider() -> Arc<rustls::crypto::CryptoProvider> {
    Arc::new(rustls::crypto::ring::default_provider())
}

fn load(root_pem: &str, chain_pem: &str, key_pem: &str) -> Result<Loaded, CredentialsError> {
    let root = CertificateDer::from_pem_slice(root_pem.as_bytes())
        .map_err(|_| CredentialsError::Pem { what: "the root certificate" })?;
    let chain = CertificateDer::pem_slice_iter(chain_pem.as_bytes())
        .collect::<Result<Vec<_>, _>>()
        .ok()
        .filter(|c| !c.is_empty())
        .ok_or(CredentialsError::Pem { what: "the node certificate" })?;
    let key = PrivateKeyDer::from_pem_slice(key_pem.as_bytes())
        .map_err(|_| CredentialsError::Pem { what: "the node key" })?;
    let identity = Identity::from_der(&chain[0])?;
    let validity = validity(&chain[0])?;
    let key = CertifiedKey::from_der(chain, key, &provider()).map_err(CredentialsError::Key)?;
    let verifier = WebPkiClientVerifier::builder_with_provider(Arc::new(roots(&root)?), provider())
        .allow_unauthenticated()
        .build()
        .map_err(|_| CredentialsError::Pem { what: "the root certificate" })?;
    Ok(Loaded { identity, validity, key: Arc::new(key), root, root_pem: root_pem.to_owned(), verifier })
}

pub(crate) fn roots(root: &CertificateDer<'static>) -> Result<RootCertStore, CredentialsError> {
    let mut store = RootCertStore::empty();
    store.add(root.clone()).map_err(CredentialsError::Key)?;
    Ok(store)
}

impl Credentials {
    /// Loads credentials from PEM: the root certificate, the node's certificate chain (leaf first) and its key.
    ///
    /// # Errors
    /// Returns an error if a PEM text cannot be parsed, or if the key does not match the certificate.
    pub fn from_pem(root: &str, chain: &str, key: &str) -> Result<Self, CredentialsError> {
        Ok(Self {
            current: Arc::new(ArcSwap::from_pointee(load(root, chain, key)?)),
            own: Arc::default(),
            aliases: Arc::default(),
        })
    }

    /// Replaces the credentials after a renewal or a change of role. All later handshakes use the new ones.
    ///
    /// # Errors
    /// Returns the same errors as [`Credentials::from_pem`]. The old credentials then stay in use.
    pub fn replace(&self, root: &str, chain: &str, key: &str) -> Result<(), CredentialsError> {
        self.current.store(Arc::new(load(root, chain, key)?));
        Ok(())
    }

    /// Returns the node's identity from its current certificate.
    pub fn identity(&self) -> Identity {
        self.current.load().identity
    }

    pub(crate) fn root(&self) -> CertificateDer<'static> {
        self.current.load().root.clone()
    }

    /// Returns the cluster's root certificate in PEM. Join tokens contain a digest of it.
    pub fn root_pem(&self) -> String {
        self.current.load().root_pem.clone()
    }

    /// Returns the validity period of this node's certificate.
    pub fn validity(&self) -> Validity {
        self.current.load().validity
    }

    /// Returns the TLS settings for a server. The server requests a client certificate, but accepts clients without
    /// one.
    ///
    /// # Errors
    /// Returns an error if the crypto provider does not support TLS 1.3.
    pub fn server_config(&self) -> Result<Arc<ServerConfig>, CredentialsError> {
        let resolver = Arc::new(Resolver(self.clone()));
        let mut config = ServerConfig::builder_with_provider(provider())
            .with_protocol_versions(&[&rustls::version::TLS13])
            .map_err(CredentialsError::Key)?
            .with_client_cert_verifier(Arc::clone(&resolver) as Arc<dyn ClientCertVerifier>)
            .with_cert_resolver(resolver);
        config.alpn_protocols = vec![b"h2".to_vec()];
        config.send_tls13_tickets = 0;
        config.session_storage = Arc::new(NoServerSessionStorage {});
        Ok(Arc::new(config))
    }

    /// Performs the TLS handshake with another node, of any role. The caller must limit the time.
    ///
    /// # Errors
    /// Returns an error if the other side does not have a certificate of this cluster for `node`.
    pub async fn connect_to_node(
        &self,
        tcp: TcpStream,
        node: rswarm_types::NodeId,
    ) -> io::Result<tokio_rustls::client::TlsStream<TcpStream>> {
        let name = ServerName::try_from(node.to_string()).map_err(io::Error::other)?;
        let config = self.client_config(Lane::Bulk).map_err(io::Error::other)?;
        TlsConnector::from(config).connect(name, tcp).await
    }

    /// Answers [`Credentials::connect_to_node`], and also returns the other node's id. The caller must limit the time.
    ///
    /// # Errors
    /// Returns an error if the other side has no certificate of this cluster.
    pub async fn accept_node(&self, tcp: TcpStream) -> io::Result<(TlsStream<TcpStream>, rswarm_types::NodeId)> {
        let config = self.server_config().map_err(io::Error::other)?;
        let tls = tokio_rustls::TlsAcceptor::from(config).accept(tcp).await?;
        let node = node_of(&tls).ok_or(io::ErrorKind::PermissionDenied)?;
        Ok((tls, node))
    }

    fn client_config(&self, lane: Lane) -> Result<Arc<ClientConfig>, CredentialsError> {
        let loaded = self.current.load();
        let mut config = ClientConfig::builder_with_provider(provider())
            .with_protocol_versions(&[&rustls::version::TLS13])
            .map_err(CredentialsError::Key)?
            .with_root_certificates(roots(&loaded.root)?)
            .with_client_cert_resolver(Arc::new(Resolver(self.clone())));
        config.alpn_protocols = lane.protocols();
        config.resumption = rustls::client::Resumption::disabled();
        Ok(Arc::new(config))
    }

    /// Sets the address at which other nodes reach this one, if a router translates it, and the local address to use
    /// instead. Many routers do not send packets back to the network from which they came.
    pub fn set_own_address(&self, advertised: SocketAddr, local: SocketAddr) {
        self.own.store(Some(Arc::new((advertised, local))));
    }

    /// Adds or replaces the further addresses of managers. Existing channels use them for their next connection.
    pub fn set_aliases(&self, aliases: &[(SocketAddr, ManagerAliases)]) {
        self.aliases.rcu(|known| {
            let mut all = BTreeMap::clone(known);
            all.extend(aliases.iter().cloned());
            all
        });
    }

    /// Returns the addresses that may lead to a manager, each with the name that the certificate there must have. The
    /// list is never empty.
    pub fn addresses_of(&self, manager: SocketAddr) -> Vec<(SocketAddr, String)> {
        if let Some((_, local)) = self.own.load().as_deref().filter(|(advertised, _)| *advertised == manager) {
            return any_manager(*local);
        }
        let all = self.aliases.load();
        let Some(aliases) = all.get(&manager) else { return any_manager(manager) };
        let exact = |address: &SocketAddr| (*address, aliases.node.to_string());
        let advertised = if aliases.is_shadowed { vec![exact(&manager)] } else { any_manager(manager) };
        advertised.into_iter().chain(aliases.addresses.iter().map(exact)).collect()
    }

    fn channel_on(&self, lane: Lane, address: SocketAddr, habits: Habits) -> Channel {
        let credentials = self.clone();
        lazy(habits, move || Ok((credentials.addresses_of(address), credentials.client_config(lane)?)))
    }

    /// Returns a channel to a manager, which authenticates with this node's certificate. The channel connects on first
    /// use.
    pub fn channel(&self, address: SocketAddr) -> Channel {
        self.channel_on(Lane::Call, address, CALM)
    }

    /// Returns a channel for a worker's session. It sends no pings, because their timeout cannot change with the
    /// cluster's size. Instead, it adds the number of bytes that arrive to `received`, and the worker watches that.
    pub fn session_channel(&self, address: SocketAddr, received: Arc<AtomicU64>) -> Channel {
        let lane = if self.identity().role == Role::Manager { Lane::Call } else { Lane::Session };
        let habits = Habits { received: Some(received), window: WINDOW_BYTES };
        self.channel_on(lane, address, habits)
    }

    /// Returns a channel for one stream with a lot of data. A slow reader delays no other stream, and the small window
    /// limits the memory for unread data.
    pub fn bulk_channel(&self, address: SocketAddr) -> Channel {
        self.channel_on(Lane::Bulk, address, BULK)
    }
}

/// Returns a channel to a manager without a client certificate. The cluster's root certificate must be known.
pub fn anonymous_channel(address: SocketAddr, root_pem: &str) -> Result<Channel, CredentialsError> {
    let root = CertificateDer::from_pem_slice(root_pem.as_bytes())
        .map_err(|_| CredentialsError::Pem { what: "the root certificate" })?;
    let mut config = ClientConfig::builder_with_provider(provider())
        .with_protocol_versions(&[&rustls::version::TLS13])
        .map_err(CredentialsError::Key)?
        .with_root_certificates(roots(&root)?)
        .with_no_client_auth();
    config.alpn_protocols = Lane::Bulk.protocols();
    let config = Arc::new(config);
    Ok(lazy(CALM, move || Ok((any_manager(address), Arc::clone(&config)))))
}

/// Returns a channel that does not verify the server. Only use it to fetch the root certificate, which the digest in
/// the join token then verifies.
pub fn unverified_channel(address: SocketAddr) -> Result<Channel, CredentialsError> {
    let mut config = ClientConfig::builder_with_provider(provider())
        .with_protocol_versions(&[&rustls::version::TLS13])
        .map_err(CredentialsError::Key)?
        .dangerous()
        .with_custom_certificate_verifier(Arc::new(TrustAnybody))
        .with_no_client_auth();
    config.alpn_protocols = Lane::Bulk.protocols();
    let config = Arc::new(config);
    Ok(lazy(CALM, move || Ok((any_manager(address), Arc::clone(&config)))))
}

/// Connects to a server without verifying its certificate. `identity` is an optional client certificate with its key,
/// both in PEM.
///
/// # Errors
/// Returns an error if the connection fails, or if `identity` cannot be parsed.
pub async fn dial_unverified(
    host: &str,
    port: u16,
    protocol: &[u8],
    identity: Option<(Vec<u8>, Vec<u8>)>,
) -> io::Result<tokio_rustls::client::TlsStream<TcpStream>> {
    let builder = ClientConfig::builder_with_provider(provider())
        .with_safe_default_protocol_versions()
        .map_err(io::Error::other)?
        .dangerous()
        .with_custom_certificate_verifier(Arc::new(TrustAnybody));
    let mut config = match identity {
        None => builder.with_no_client_auth(),
        Some((chain, key)) => {
            let chain = CertificateDer::pem_slice_iter(&chain).collect::<Result<_, _>>().map_err(io::Error::other)?;
            let key = PrivateKeyDer::from_pem_slice(&key).map_err(io::Error::other)?;
            builder.with_client_auth_cert(chain, key).map_err(io::Error::other)?
        }
    };
    config.alpn_protocols = vec![protocol.to_vec()];
    let name = ServerName::try_from(host.to_owned()).map_err(io::Error::other)?;
    TlsConnector::from(Arc::new(config)).connect(name, TcpStream::connect((host, port)).await?).await
}

/// Returns the id of the cluster to which the manager at `address` claims to belong. The claim is not verified.
pub async fn cluster_at(address: SocketAddr) -> Option<rswarm_types::ClusterId> {
    let stream = dial_unverified(&address.ip().to_string(), address.port(), b"h2", None).await.ok()?;
    let leaf = stream.get_ref().1.peer_certificates()?.first()?;
    Identity::from_der(leaf).ok().map(|identity| identity.cluster)
}

/// Keep-alive and flow control settings of a connection.
struct Habits {
    /// Counter for the bytes that arrive. The owner of a counter detects a silent server itself, without pings.
    received: Option<Arc<AtomicU64>>,
    /// Maximum number of unread bytes in one stream. For the whole connection, the limit is twice as high.
    window: u32,
}

const WINDOW_BYTES: u32 = 4 << 20;
const CALM: Habits = Habits { received: None, window: WINDOW_BYTES };
const BULK: Habits = Habits { received: None, window: 512 << 10 };

fn lazy(
    habits: Habits,
    config: impl Fn() -> Result<(Vec<(SocketAddr, String)>, Arc<ClientConfig>), CredentialsError> + Send + Sync + 'static,
) -> Channel {
    let source = crate::source::current();
    let config = Arc::new(config);
    let Habits { received, window } = habits;
    let mut endpoint = Endpoint::from_static("http://manager.rswarm.invalid")
        .initial_stream_window_size(window)
        .initial_connection_window_size(2 * window);
    if received.is_none() {
        endpoint = endpoint.http2_keep_alive_interval(PING_AFTER).keep_alive_timeout(PING_AFTER);
    }
    let received = received.unwrap_or_default();
    let open = move || -> Opening {
        let (config, received) = (Arc::clone(&config), Arc::clone(&received));
        Box::pin(async move {
            let (addresses, config) = config().map_err(std::io::Error::other)?;
            let connect = |(address, name): (SocketAddr, String)| {
                let config = Arc::clone(&config);
                Box::pin(async move {
                    let tcp =
                        tokio::time::timeout(CONNECT_TIMEOUT, crate::source::connect(source, address)).await.map_err(
                            |_| std::io::Error::new(std::io::ErrorKind::TimedOut, "the connection attempt timed out"),
                        )??;
                    tcp.set_nodelay(true)?;
                    let name = ServerName::try_from(name).map_err(std::io::Error::other)?;
                    tokio::time::timeout(HANDSHAKE_TIMEOUT, TlsConnector::from(config).connect(name, tcp))
                        .await
                        .map_err(|_| std::io::Error::new(std::io::ErrorKind::TimedOut, "the TLS handshake timed out"))?
                })
            };
            let (tls, _) = futures::future::select_ok(addresses.into_iter().map(connect)).await?;
            let count = move |bytes: &[u8]| {
                received.fetch_add(bytes.len() as u64, Ordering::Relaxed);
            };
            Ok(Box::new(InspectReader::new(tls, count)) as Box<dyn Duplex>)
        })
    };
    grpc::channel(&endpoint, Box::new(open))
}

fn any_manager(address: SocketAddr) -> Vec<(SocketAddr, String)> {
    vec![(address, MANAGER_NAME.to_owned())]
}

/// Returns the id of the node at the other end, if it presented a certificate.
pub fn node_of(stream: &TlsStream<TcpStream>) -> Option<rswarm_types::NodeId> {
    let leaf = stream.get_ref().1.peer_certificates()?.first()?;
    Identity::from_der(leaf).ok().map(|identity| identity.node)
}

/// Uses the current credentials for each handshake, so that replaced certificates take effect without a restart.
#[derive(Debug)]
struct Resolver(Credentials);

impl ResolvesServerCert for Resolver {
    fn resolve(&self, _: ClientHello<'_>) -> Option<Arc<CertifiedKey>> {
        Some(Arc::clone(&self.0.current.load().key))
    }
}

impl ResolvesClientCert for Resolver {
    fn resolve(&self, _: &[&[u8]], _: &[SignatureScheme]) -> Option<Arc<CertifiedKey>> {
        Some(Arc::clone(&self.0.current.load().key))
    }
    fn has_certs(&self) -> bool {
        true
    }
}

impl ClientCertVerifier for Resolver {
    fn offer_client_auth(&self) -> bool {
        true
    }
    fn client_auth_mandatory(&self) -> bool {
        false
    }
    fn root_hint_subjects(&self) -> &[DistinguishedName] {
        &[]
    }
    fn verify_client_cert(
        &self,
        end_entity: &CertificateDer<'_>,
        intermediates: &[CertificateDer<'_>],
        now: rustls::pki_types::UnixTime,
    ) -> Result<ClientCertVerified, rustls::Error> {
        self.0.current.load().verifier.verify_client_cert(end_entity, intermediates, now)
    }
    fn verify_tls12_signature(
        &self,
        message: &[u8],
        cert: &CertificateDer<'_>,
        dss: &DigitallySignedStruct,
    ) -> Result<HandshakeSignatureValid, rustls::Error> {
        self.0.current.load().verifier.verify_tls12_signature(message, cert, dss)
    }
    fn verify_tls13_signature(
        &self,
        message: &[u8],
        cert: &CertificateDer<'_>,
        dss: &DigitallySignedStruct,
    ) -> Result<HandshakeSignatureValid, rustls::Error> {
        self.0.current.load().verifier.verify_tls13_signature(message, cert, dss)
    }
    fn supported_verify_schemes(&self) -> Vec<SignatureScheme> {
        self.0.current.load().verifier.supported_verify_schemes()
    }
}

/// Accepts any server certificate. Callers must verify the server in another way, for example with the digest in the
/// join token.
#[derive(Debug)]
struct TrustAnybody;

impl rustls::client::danger::ServerCertVerifier for TrustAnybody {
    fn verify_server_cert(
        &self,
        _: &CertificateDer<'_>,
        _: &[CertificateDer<'_>],
        _: &ServerName<'_>,
        _: &[u8],
        _: rustls::pki_types::UnixTime,
    ) -> Result<rustls::client::danger::ServerCertVerified, rustls::Error> {
        Ok(rustls::client::danger::ServerCertVerified::assertion())
    }
    fn verify_tls12_signature(
        &self,
        _: &[u8],
        _: &CertificateDer<'_>,
        _: &DigitallySignedStruct,
    ) -> Result<HandshakeSignatureValid, rustls::Error> {
        Ok(HandshakeSignatureValid::assertion())
    }
    fn verify_tls13_signature(
        &self,
        _: &[u8],
        _: &CertificateDer<'_>,
        _: &DigitallySignedStruct,
    ) -> Result<HandshakeSignatureValid, rustls::Error> {
        Ok(HandshakeSignatureValid::assertion())
    }
    fn supported_verify_schemes(&self) -> Vec<SignatureScheme> {
        provider().signature_verification_algorithms.supported_schemes()
    }
}
