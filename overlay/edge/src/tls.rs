//! Certificates that the edge shows to clients, and TLS settings for its own connections.

use std::collections::HashMap;
use std::sync::{Arc, LazyLock};

use ring::digest::{SHA256, digest};
use rswarm_types::edge::table::{Certificate, Challenge, ChallengeKind, DEFAULT_CERTIFICATE, EdgeTable};
use rustls::client::danger::{HandshakeSignatureValid, ServerCertVerified, ServerCertVerifier};
use rustls::crypto::{CryptoProvider, verify_tls12_signature, verify_tls13_signature};
use rustls::pki_types::{CertificateDer, PrivateKeyDer, ServerName, UnixTime};
use rustls::sign::{CertifiedKey, SingleCertAndKey};
use rustls::{ClientConfig, DigitallySignedStruct, RootCertStore, ServerConfig, SignatureScheme};

/// Protocol name of TLS-ALPN-01 challenges (RFC 8737).
pub const ACME: &[u8] = b"acme-tls/1";
pub const HTTP2: &[u8] = b"h2";
pub const HTTP1: &[u8] = b"http/1.1";
const PROTOCOLS: &[&[u8]] = &[HTTP2, HTTP1, b"http/1.0"];

type Problem = Box<dyn std::error::Error>;

/// TLS settings for each name of one table.
#[derive(Default)]
pub struct Certificates {
    by_name: HashMap<String, Arc<Served>>,
    challenges: HashMap<String, Arc<ServerConfig>>,
}

/// Certificate in use.
pub struct Served {
    pub source: Certificate,
    config: Arc<ServerConfig>,
    pub common_name: String,
    pub serial: String,
    /// End of the validity, in seconds since 1970.
    pub not_after_s: i64,
}

impl Certificates {
    /// Loads the certificates, and adds their problems to `errors`. Unchanged ones of `last` keep their sessions.
    pub fn new(table: &EdgeTable, last: &Self, errors: &mut Vec<String>) -> Self {
        let mut all = Self::default();
        for certificate in &table.certificates {
            let known = certificate.names.first().and_then(|name| last.by_name.get(name));
            let same = known.filter(|served| served.source == *certificate).cloned();
            match same.map_or_else(|| Served::new(certificate).map(Arc::new), Ok) {
                Ok(served) => certificate.names.iter().for_each(|name| {
                    all.by_name.entry(name.clone()).or_insert_with(|| Arc::clone(&served));
                }),
                Err(why) => {
                    errors.push(format!("cannot use the certificate for {}: {why}", certificate.names.join(", ")))
                }
            }
        }
        for challenge in table.challenges.iter().filter(|challenge| challenge.kind == ChallengeKind::TlsAlpn01) {
            match answer(challenge) {
                Ok(config) => drop(all.challenges.insert(challenge.name.clone(), config)),
                Err(why) => errors.push(format!("cannot answer the challenge for {}: {why}", challenge.name)),
            }
        }
        all
    }

    /// Returns the settings for a server name in lower case.
    pub fn find(&self, name: &str, is_challenge: bool) -> Option<Arc<ServerConfig>> {
        if is_challenge {
            return self.challenges.get(name).cloned();
        }
        let wildcard = || self.by_name.get(&format!("*.{}", name.split_once('.')?.1));
        self.by_name.get(name).or_else(wildcard).map(|served| Arc::clone(&served.config))
    }

    /// Returns the settings for a client that sends no name. Unless a domain offers its certificate for that, the
    /// client gets a self-signed one, which reveals no domain.
    pub fn without_name(&self) -> Option<Arc<ServerConfig>> {
        static SELF_SIGNED: LazyLock<Option<Arc<ServerConfig>>> = LazyLock::new(|| {
            let mut params = rcgen::CertificateParams::default();
            params.distinguished_name.push(rcgen::DnType::CommonName, "rswarm default certificate");
            self_signed(&params, PROTOCOLS)
                .inspect_err(|error| tracing::warn!(%error, "cannot create the default certificate"))
                .ok()
        });
        self.by_name.get(DEFAULT_CERTIFICATE).map(|served| Arc::clone(&served.config)).or_else(|| SELF_SIGNED.clone())
    }

    /// Returns each certificate, once for each of its names.
    pub fn served(&self) -> impl Iterator<Item = &Arc<Served>> {
        self.by_name.values()
    }
}

impl Served {
    fn new(source: &Certificate) -> Result<Self, Problem> {
        let (_, own) = x509_parser::parse_x509_certificate(source.chain.first().ok_or("the chain is empty")?)?;
        let chain = source.chain.iter().map(|der| CertificateDer::from(der.to_vec())).collect();
        let key = CertifiedKey::from_der(chain, PrivateKeyDer::try_from(source.key.0.to_vec())?, &provider())?;
        let common_name = own.subject().iter_common_name().find_map(|name| name.as_str().ok());
        Ok(Self {
            source: source.clone(),
            config: server(key, PROTOCOLS)?,
            common_name: common_name.unwrap_or_default().to_owned(),
            serial: own.serial.to_string(),
            not_after_s: own.validity().not_after.timestamp(),
        })
    }
}

/// Creates the self-signed certificate that answers a TLS-ALPN-01 challenge.
fn answer(challenge: &Challenge) -> Result<Arc<ServerConfig>, Problem> {
    let mut params = rcgen::CertificateParams::new([challenge.name.clone()])?;
    let hash = digest(&SHA256, challenge.key_authorization.as_bytes());
    params.custom_extensions.push(rcgen::CustomExtension::new_acme_identifier(hash.as_ref()));
    self_signed(&params, &[ACME])
}

fn self_signed(params: &rcgen::CertificateParams, protocols: &[&[u8]]) -> Result<Arc<ServerConfig>, Problem> {
    let key = rcgen::KeyPair::generate()?;
    let chain = vec![params.self_signed(&key)?.der().clone()];
    let key = provider().key_provider.load_private_key(PrivateKeyDer::try_from(key.serialize_der())?)?;
    Ok(server(CertifiedKey::new(chain, key), protocols)?)
}

fn server(key: CertifiedKey, protocols: &[&[u8]]) -> Result<Arc<ServerConfig>, rustls::Error> {
    let builder = ServerConfig::builder_with_provider(provider()).with_safe_default_protocol_versions()?;
    let mut config = builder.with_no_client_auth().with_cert_resolver(Arc::new(SingleCertAndKey::from(key)));
    config.alpn_protocols = protocols.iter().map(|name| name.to_vec()).collect();
    Ok(Arc::new(config))
}

fn provider() -> Arc<CryptoProvider> {
    Arc::new(rustls::crypto::ring::default_provider())
}

/// TLS settings for the edge's own connections.
pub struct Clients {
    /// Settings for tasks. Their certificates are not verified, because the cluster knows their addresses.
    pub tasks: Arc<ClientConfig>,
    /// Like `tasks`, but without HTTP/2.
    pub upgrades: Arc<ClientConfig>,
    /// Settings for servers outside the cluster.
    pub outside: Arc<ClientConfig>,
}

impl Clients {
    pub fn new(roots: RootCertStore) -> Result<Self, rustls::Error> {
        let builder = ClientConfig::builder_with_provider(provider()).with_safe_default_protocol_versions()?;
        let outside = builder.clone().with_root_certificates(roots).with_no_client_auth();
        let any = Arc::new(AnyCertificate(provider()));
        let upgrades = builder.dangerous().with_custom_certificate_verifier(any).with_no_client_auth();
        let mut tasks = upgrades.clone();
        tasks.alpn_protocols = vec![HTTP2.to_vec(), HTTP1.to_vec()];
        Ok(Self { tasks: Arc::new(tasks), upgrades: Arc::new(upgrades), outside: Arc::new(outside) })
    }
}

#[derive(Debug)]
struct AnyCertificate(Arc<CryptoProvider>);

impl ServerCertVerifier for AnyCertificate {
    fn verify_server_cert(
        &self,
        _: &CertificateDer<'_>,
        _: &[CertificateDer<'_>],
        _: &ServerName<'_>,
        _: &[u8],
        _: UnixTime,
    ) -> Result<ServerCertVerified, rustls::Error> {
        Ok(ServerCertVerified::assertion())
    }

    fn verify_tls12_signature(
        &self,
        message: &[u8],
        certificate: &CertificateDer<'_>,
        signature: &DigitallySignedStruct,
    ) -> Result<HandshakeSignatureValid, rustls::Error> {
        verify_tls12_signature(message, certificate, signature, &self.0.signature_verification_algorithms)
    }

    fn verify_tls13_signature(
        &self,
        message: &[u8],
        certificate: &CertificateDer<'_>,
        signature: &DigitallySignedStruct,
    ) -> Result<HandshakeSignatureValid, rustls::Error> {
        verify_tls13_signature(message, certificate, signature, &self.0.signature_verification_algorithms)
    }

    fn supported_verify_schemes(&self) -> Vec<SignatureScheme> {
        self.0.signature_verification_algorithms.supported_schemes()
    }
}
