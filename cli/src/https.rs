//! Connections to the dashboard's domain, where managers answer clients that have a token.

use std::fmt;
use std::io;
use std::path::PathBuf;
use std::sync::Arc;
use std::time::Duration;

use rswarm_api::grpc::{self, Duplex, Opening};
use rswarm_types::edge::domain::check_name;
use rustls::pki_types::pem::PemObject as _;
use rustls::pki_types::{CertificateDer, ServerName};
use rustls::{ClientConfig, RootCertStore};
use tokio::net::TcpStream;
use tokio_rustls::TlsConnector;
use tokio_rustls::client::TlsStream;
use tonic::transport::{Channel, Uri};

use crate::errors::{Error, Result};
use crate::files;
use crate::host::Proofs;

const PORT: u16 = 443;
const PROTOCOL: &[u8] = b"h2";
/// Maximum time to find the name's addresses, connect, and complete the handshake.
const CONNECT_TIMEOUT: Duration = Duration::from_secs(30);
/// Time without data after which a ping is sent, and the time to wait for its reply. Routers forget silent connections.
const PING: Duration = Duration::from_secs(20);
/// Maximum size of a file with root certificates, in bytes. All public ones together have about 200 KiB.
const ROOTS_BYTES_MAX: u64 = 8 << 20;

/// The address `https://NAME[:PORT]`.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Site {
    name: String,
    port: u16,
    /// File with the only root certificates to trust. `None` = those of this machine.
    pub ca: Option<PathBuf>,
}

impl fmt::Display for Site {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self.port {
            PORT => write!(f, "https://{}", self.name),
            port => write!(f, "https://{}:{port}", self.name),
        }
    }
}

impl Site {
    /// # Errors
    /// Returns an error for an invalid name, and for settings that only `tcp://` has.
    pub fn new(name: &str, port: Option<u16>, proofs: &Proofs) -> Result<Self> {
        let refused = |why: &str| Err(Error::Usage(why.into()));
        if proofs.skips_verify {
            return refused(
                "https:// always verifies the certificate, because it sends a token\n       for a private authority: --tlscacert FILE",
            );
        }
        if proofs.cert.is_some() || proofs.key.is_some() {
            return refused(
                "https:// takes a token instead of a client certificate: leave out the certificate and key",
            );
        }
        match check_name(name) {
            Ok(name) if !name.starts_with('*') => Ok(Self { name, port: port.unwrap_or(PORT), ca: proofs.ca.clone() }),
            // The message does not repeat the URL, which may contain a password.
            _ => refused("invalid URL\n       allowed: https://DOMAIN[:PORT], without a user or a path"),
        }
    }

    pub fn name(&self) -> &str {
        &self.name
    }

    /// Opens a connection on which the server has proven its name.
    ///
    /// # Errors
    /// Returns an error if the root certificates cannot be read, or if the connection or the verification fails.
    pub async fn dial(&self) -> io::Result<TlsStream<TcpStream>> {
        let mut config = ClientConfig::builder_with_provider(Arc::new(rustls::crypto::ring::default_provider()))
            .with_safe_default_protocol_versions()
            .map_err(io::Error::other)?
            .with_root_certificates(self.roots()?)
            .with_no_client_auth();
        config.alpn_protocols = vec![PROTOCOL.to_vec()];
        let name = ServerName::try_from(self.name.clone()).map_err(io::Error::other)?;
        let connect = async {
            let tcp = TcpStream::connect((self.name.as_str(), self.port)).await?;
            tcp.set_nodelay(true)?;
            TlsConnector::from(Arc::new(config)).connect(name, tcp).await
        };
        let stream = tokio::time::timeout(CONNECT_TIMEOUT, connect).await.map_err(io::Error::from)??;
        if stream.get_ref().1.alpn_protocol() != Some(PROTOCOL) {
            return Err(io::Error::other("the server does not offer HTTP/2"));
        }
        Ok(stream)
    }

    fn roots(&self) -> io::Result<RootCertStore> {
        let mut roots = RootCertStore::empty();
        let Some(path) = &self.ca else {
            roots.add_parsable_certificates(rustls_native_certs::load_native_certs().certs);
            return Ok(roots);
        };
        let unusable = |why: String| io::Error::new(io::ErrorKind::InvalidInput, format!("{}: {why}", path.display()));
        let pem = files::read(path, ROOTS_BYTES_MAX).map_err(|error| unusable(error.to_string()))?;
        roots.add_parsable_certificates(CertificateDer::pem_slice_iter(&pem).map_while(std::result::Result::ok));
        if roots.is_empty() { Err(unusable("it has no certificate in PEM".into())) } else { Ok(roots) }
    }

    /// Returns a connection that is opened on first use, and again after it was lost.
    ///
    /// # Errors
    /// Returns an error if the address is not a URL.
    pub fn channel(&self) -> Result<Channel> {
        let origin: Uri = self.to_string().parse().map_err(|error| Error::Usage(format!("invalid URL: {error}")))?;
        // `dial` does the handshake, so tonic must not see `https` in the endpoint. The edge routes by the origin.
        let endpoint =
            rswarm_client::endpoint().origin(origin).http2_keep_alive_interval(PING).keep_alive_timeout(PING);
        let site = self.clone();
        let open = move || -> Opening {
            let site = site.clone();
            Box::pin(async move { Ok(Box::new(site.dial().await?) as Box<dyn Duplex>) })
        };
        Ok(grpc::channel(&endpoint, Box::new(open)))
    }

    /// Returns the error for a failed connection, with a suggested fix.
    pub fn unreachable(&self, error: &io::Error) -> Error {
        let what = if error.kind() == io::ErrorKind::InvalidInput || error.to_string().contains("UnknownIssuer") {
            "for a private authority, save the output of `rswarm edge ca` on a manager, and add: --tlscacert FILE"
        } else {
            "the name must lead to a manager, and be the one in: rswarm swarm update --ui-domain NAME"
        };
        Error::NoManager(format!("cannot connect to {self}: {error}\n       {what}"))
    }
}

#[cfg(test)]
mod tests {
    use rcgen::{BasicConstraints, CertificateParams, DnType, IsCa, Issuer, KeyPair};
    use rustls::ServerConfig;
    use rustls::pki_types::PrivateKeyDer;
    use tokio::net::TcpListener;
    use tokio_rustls::TlsAcceptor;

    use super::*;

    /// Returns the root certificate of a new authority, and a server with its certificate for `name`.
    fn server(name: &str, protocols: &[&[u8]]) -> (String, TlsAcceptor) {
        let (root_key, key) = (KeyPair::generate().unwrap(), KeyPair::generate().unwrap());
        let mut params = CertificateParams::new(Vec::new()).unwrap();
        params.distinguished_name.push(DnType::CommonName, "ca");
        params.is_ca = IsCa::Ca(BasicConstraints::Unconstrained);
        let root = params.self_signed(&root_key).unwrap();
        let issuer = Issuer::from_ca_cert_der(root.der(), &root_key).unwrap();
        let leaf = CertificateParams::new([name.to_owned()]).unwrap().signed_by(&key, &issuer).unwrap();
        let mut config = ServerConfig::builder_with_provider(Arc::new(rustls::crypto::ring::default_provider()))
            .with_safe_default_protocol_versions()
            .unwrap()
            .with_no_client_auth()
            .with_single_cert(vec![leaf.der().clone()], PrivateKeyDer::Pkcs8(key.serialize_der().into()))
            .unwrap();
        config.alpn_protocols = protocols.iter().map(|protocol| protocol.to_vec()).collect();
        (root.pem(), TlsAcceptor::from(Arc::new(config)))
    }

    /// Connects to a server on the loopback interface. Returns the error's text, or nothing.
    async fn problem(root: Option<&str>, acceptor: &TlsAcceptor) -> String {
        let folder = tempfile::tempdir().unwrap();
        let path = folder.path().join("ca.pem");
        std::fs::write(&path, root.unwrap_or_default()).unwrap();
        let listener = TcpListener::bind("127.0.0.1:0").await.unwrap();
        let proofs = Proofs { ca: root.map(|_| path), ..Proofs::default() };
        let site = Site::new("127.0.0.1", Some(listener.local_addr().unwrap().port()), &proofs).unwrap();
        let serve = async {
            let _open = acceptor.accept(listener.accept().await.unwrap().0).await;
            std::future::pending::<()>().await;
        };
        tokio::select! {
            dialled = site.dial() => dialled.err().map(|error| site.unreachable(&error).to_string()).unwrap_or_default(),
            () = serve => panic!("the server never ends"),
        }
    }

    #[tokio::test]
    async fn only_a_server_with_a_trusted_certificate_for_the_name_is_reached() {
        let (root, right) = server("127.0.0.1", &[PROTOCOL]);
        let (other_root, misnamed) = server("other.test", &[PROTOCOL]);
        let (old_root, old) = server("127.0.0.1", &[]);
        assert_eq!(problem(Some(&root), &right).await, "");
        for (root, acceptor, expected) in [
            (None, &right, "--tlscacert FILE"),
            (Some("no PEM"), &right, "it has no certificate"),
            (Some(other_root.as_str()), &right, "invalid peer certificate"),
            (Some(other_root.as_str()), &misnamed, "invalid peer certificate"),
            (Some(old_root.as_str()), &old, "does not offer HTTP/2"),
        ] {
            let text = problem(root, acceptor).await;
            assert!(text.contains(expected), "{expected}: {text}");
        }
    }

    #[test]
    fn settings_that_would_have_no_effect_or_expose_a_token_are_refused() {
        let unverified = Proofs { skips_verify: true, ..Proofs::default() };
        let certified = Proofs { cert: Some("cert.pem".into()), ..Proofs::default() };
        for proofs in [unverified, certified] {
            assert_eq!(Site::new("ui.test", None, &proofs).unwrap_err().code(), 2);
        }
    }
}
