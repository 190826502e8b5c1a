//! Loads the certificates for connections to registries: this host's CAs, and those in the administrator's folders.

use std::fs;
use std::io;
use std::path::{Path, PathBuf};
use std::sync::Arc;

use rswarm_types::sort::SortExt;
use rustls::client::WebPkiServerVerifier;
use rustls::client::danger::{HandshakeSignatureValid, ServerCertVerified, ServerCertVerifier};
use rustls::crypto::CryptoProvider;
use rustls::pki_types::pem::PemObject;
use rustls::pki_types::{CertificateDer, PrivateKeyDer, ServerName, UnixTime};
use rustls::server::ParsedCertificate;
use rustls::{CertificateError, ClientConfig, DigitallySignedStruct, Error, RootCertStore, SignatureScheme};

use crate::reference::split_port;
use crate::registry::error::RegistryError;
use crate::registry::hosts::HostSettings;
use crate::registry::identity::{Identities, Identity};

/// Certificates for one registry.
#[derive(Default)]
pub struct Trust {
    /// CA certificates from `*.crt`.
    authorities: Vec<CertificateDer<'static>>,
    /// Client certificates from `NAME.cert` and `NAME.key`.
    identities: Vec<Identity>,
}

fn unusable(path: &Path, reason: impl Into<String>) -> RegistryError {
    RegistryError::CertificateFile { path: path.to_owned(), reason: reason.into() }
}

impl Trust {
    /// Reads the certificates for a registry by Docker's rules. The default port is 443.
    pub(crate) fn read(folders: &[PathBuf], registry: &str) -> Result<Self, RegistryError> {
        let mut names = vec![registry.to_owned()];
        match split_port(registry) {
            (host, None) => names.push(format!("{host}:443")),
            (host, Some("443")) => names.push(host.to_owned()),
            _ => {}
        }
        let mut trust = Self::default();
        for folder in folders {
            for name in &names {
                trust.read_folder(&folder.join(name))?;
            }
        }
        Ok(trust)
    }

    /// Adds the certificates in containerd's settings for the registry.
    pub(crate) fn with_hosts(mut self, own: &[HostSettings]) -> Result<Self, RegistryError> {
        for host in own {
            for path in &host.authorities {
                self.authorities.extend(certificates(path)?);
            }
            for (chain, key) in &host.identities {
                self.add_identity(chain, key)?;
            }
        }
        Ok(self)
    }

    /// Reads a file with CA certificates and a client certificate with its key, if they are given.
    pub fn of_files(authorities: Option<PathBuf>, identity: Option<(PathBuf, PathBuf)>) -> Result<Self, RegistryError> {
        Ok(Self {
            authorities: authorities.map(|path| certificates(&path)).transpose()?.unwrap_or_default(),
            identities: identity.iter().map(|(chain, key)| self::identity(chain, key)).collect::<Result<_, _>>()?,
        })
    }

    /// Adds a client certificate. Only an error in the first one is returned, because one is enough to continue. Releases
    /// up to 0.2.0 read only the first one, so errors in others must not break an upgrade.
    fn add_identity(&mut self, chain: &Path, key: &Path) -> Result<(), RegistryError> {
        match identity(chain, key) {
            Ok(identity) => self.identities.push(identity),
            Err(error) if self.identities.is_empty() => return Err(error),
            Err(error) => tracing::warn!(%error, "client certificate ignored"),
        }
        Ok(())
    }

    fn read_folder(&mut self, folder: &Path) -> Result<(), RegistryError> {
        let entries = match fs::read_dir(folder) {
            Ok(entries) => entries,
            Err(error) if matches!(error.kind(), io::ErrorKind::NotFound | io::ErrorKind::NotADirectory) => {
                return Ok(());
            }
            Err(error) => return Err(unusable(folder, error.to_string())),
        };
        let mut paths: Vec<_> = entries.filter_map(|entry| Some(entry.ok()?.path())).collect();
        paths.order();
        for path in paths {
            let kind = path.extension().map(|kind| kind.to_string_lossy().to_ascii_lowercase());
            match kind.as_deref() {
                Some("crt") => self.authorities.extend(certificates(&path)?),
                Some("cert") => self.add_identity(&path, &path.with_extension("key"))?,
                Some("key") if !path.with_extension("cert").exists() => {
                    return Err(unusable(
                        &path,
                        "its certificate is missing: it must have the same name and end in .cert",
                    ));
                }
                _ => {}
            }
        }
        Ok(())
    }

    /// Returns the TLS settings for a client. With `is_insecure`, the server's certificate is not checked.
    pub fn into_client(self, is_insecure: bool) -> Result<ClientConfig, Error> {
        let provider = Arc::new(rustls::crypto::ring::default_provider());
        let identities = Identities::new(self.identities, &provider)?;
        let verifier = if is_insecure {
            Verifier { is_insecure, inner: None, known: Vec::new(), provider: Arc::clone(&provider) }
        } else {
            Verifier::new(self.authorities, Arc::clone(&provider))
        };
        let builder = ClientConfig::builder_with_provider(provider)
            .with_safe_default_protocol_versions()?
            .dangerous()
            .with_custom_certificate_verifier(Arc::new(verifier));
        Ok(builder.with_client_cert_resolver(Arc::new(identities)))
    }
}

/// Reads a certificate file. Bytes that are not ASCII are removed from PEM files, because editors and shells add them
/// when they save a file in another encoding.
fn read(path: &Path) -> Result<Vec<u8>, RegistryError> {
    let mut bytes = fs::read(path).map_err(|error| unusable(path, error.to_string()))?;
    if !is_der(&bytes) {
        bytes.retain(|byte| byte.is_ascii() && *byte != 0);
    }
    Ok(bytes)
}

/// Returns whether a certificate is in binary format, as exported by Windows.
fn is_der(bytes: &[u8]) -> bool {
    matches!(bytes, [0x30, 0x80..=0x84, ..])
}

fn certificates(path: &Path) -> Result<Vec<CertificateDer<'static>>, RegistryError> {
    let bytes = read(path)?;
    if is_der(&bytes) {
        return Ok(vec![CertificateDer::from(bytes)]);
    }
    let found: Result<Vec<_>, _> = CertificateDer::pem_slice_iter(&bytes).collect();
    match found {
        Ok(found) if !found.is_empty() => Ok(found),
        Ok(_) => Err(unusable(path, "it contains no certificate")),
        Err(error) => Err(unusable(path, error.to_string())),
    }
}

fn identity(chain: &Path, key: &Path) -> Result<Identity, RegistryError> {
    Ok((certificates(chain)?, private_key(key)?))
}

fn private_key(path: &Path) -> Result<PrivateKeyDer<'static>, RegistryError> {
    let bytes = read(path)?;
    if is_der(&bytes) {
        return PrivateKeyDer::try_from(bytes).map_err(|reason| unusable(path, reason));
    }
    if bytes.windows(9).any(|word| word == b"ENCRYPTED") {
        return Err(unusable(path, "the key has a password: save it without one"));
    }
    PrivateKeyDer::from_pem_slice(&bytes).map_err(|_| unusable(path, "it contains no private key"))
}

/// Checks the registry's certificate by the same rules as Go, and therefore Docker.
#[derive(Debug)]
struct Verifier {
    is_insecure: bool,
    /// `None` if the host has no CA certificates.
    inner: Option<Arc<WebPkiServerVerifier>>,
    /// Certificates that a registry may present itself. A self-signed certificate is often both the CA and the server
    /// certificate.
    known: Vec<CertificateDer<'static>>,
    provider: Arc<CryptoProvider>,
}

impl Verifier {
    fn new(authorities: Vec<CertificateDer<'static>>, provider: Arc<CryptoProvider>) -> Self {
        let mut known = rustls_native_certs::load_native_certs().certs;
        known.extend(authorities);
        let mut roots = RootCertStore::empty();
        roots.add_parsable_certificates(known.iter().cloned());
        let inner = WebPkiServerVerifier::builder_with_provider(Arc::new(roots), Arc::clone(&provider)).build().ok();
        Self { is_insecure: false, inner, known, provider }
    }

    /// Checks the name and the validity period of a directly trusted certificate.
    fn check_known(certificate: &CertificateDer<'_>, name: &ServerName<'_>, now: UnixTime) -> Result<(), Error> {
        rustls::client::verify_server_name(&ParsedCertificate::try_from(certificate)?, name)?;
        let now = i64::try_from(now.as_secs()).unwrap_or(i64::MAX);
        let (_, parsed) =
            x509_parser::parse_x509_certificate(certificate).map_err(|_| CertificateError::BadEncoding)?;
        let validity = parsed.validity();
        if now > validity.not_after.timestamp() {
            return Err(CertificateError::Expired.into());
        }
        if now < validity.not_before.timestamp() {
            return Err(CertificateError::NotValidYet.into());
        }
        Ok(())
    }
}

impl ServerCertVerifier for Verifier {
    fn verify_server_cert(
        &self,
        end_entity: &CertificateDer<'_>,
        intermediates: &[CertificateDer<'_>],
        server_name: &ServerName<'_>,
        ocsp_response: &[u8],
        now: UnixTime,
    ) -> Result<ServerCertVerified, Error> {
        if self.is_insecure {
            return Ok(ServerCertVerified::assertion());
        }
        if self.known.iter().any(|known| known == end_entity) {
            return Self::check_known(end_entity, server_name, now).map(|()| ServerCertVerified::assertion());
        }
        let Some(inner) = &self.inner else { return Err(CertificateError::UnknownIssuer.into()) };
        let verified = inner.verify_server_cert(end_entity, intermediates, server_name, ocsp_response, now);
        verified.map_err(|error| match error {
            // The certificate is self-signed.
            Error::InvalidCertificate(CertificateError::Other(_)) => CertificateError::UnknownIssuer.into(),
            other => other,
        })
    }

    fn verify_tls12_signature(
        &self,
        message: &[u8],
        certificate: &CertificateDer<'_>,
        signature: &DigitallySignedStruct,
    ) -> Result<HandshakeSignatureValid, Error> {
        if self.is_insecure {
            return Ok(HandshakeSignatureValid::assertion());
        }
        let algorithms = &self.provider.signature_verification_algorithms;
        rustls::crypto::verify_tls12_signature(message, certificate, signature, algorithms)
    }

    fn verify_tls13_signature(
        &self,
        message: &[u8],
        certificate: &CertificateDer<'_>,
        signature: &DigitallySignedStruct,
    ) -> Result<HandshakeSignatureValid, Error> {
        if self.is_insecure {
            return Ok(HandshakeSignatureValid::assertion());
        }
        let algorithms = &self.provider.signature_verification_algorithms;
        rustls::crypto::verify_tls13_signature(message, certificate, signature, algorithms)
    }

    fn supported_verify_schemes(&self) -> Vec<SignatureScheme> {
        self.provider.signature_verification_algorithms.supported_schemes()
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    struct Folder(tempfile::TempDir);

    impl Folder {
        fn new(files: &[(&str, &[u8])]) -> Self {
            let folder = tempfile::tempdir().expect("a folder");
            for (name, content) in files {
                let path = folder.path().join(name);
                fs::create_dir_all(path.parent().expect("a parent")).expect("made");
                fs::write(path, content).expect("written");
            }
            Self(folder)
        }

        fn read(&self, registry: &str) -> Result<Trust, RegistryError> {
            Trust::read(&[self.0.path().to_owned()], registry)
        }
    }

    fn made() -> rcgen::CertifiedKey<rcgen::KeyPair> {
        rcgen::generate_simple_self_signed(["lab.example".to_owned()]).expect("a certificate")
    }

    #[test]
    fn certificates_are_read_however_they_were_saved() {
        let (one, two) = (made(), made());
        let pem = one.cert.pem();
        let utf16: Vec<u8> = "\u{feff}".encode_utf16().chain(pem.encode_utf16()).flat_map(u16::to_le_bytes).collect();
        for (how, content, count) in [
            ("as openssl does", pem.clone().into_bytes(), 1),
            ("with a mark and by Windows", format!("\u{feff}{}", pem.replace('\n', "\r\n")).into_bytes(), 1),
            ("by PowerShell", utf16, 1),
            ("without text", one.cert.der().to_vec(), 1),
            ("as a bundle with comments", format!("# my CA\n{pem}\nsubject=x\n{}", two.cert.pem()).into_bytes(), 2),
            ("without its last line's end", pem.trim_end().as_bytes().to_vec(), 1),
        ] {
            let folder = Folder::new(&[("lab.example:5000/ca.crt", &content)]);
            assert_eq!(folder.read("lab.example:5000").expect(how).authorities.len(), count, "{how}");
            assert_eq!(folder.read("lab.example").expect(how).authorities.len(), 0, "another port");
        }
    }

    #[test]
    fn a_client_certificate_needs_its_key() {
        let made = made();
        let (cert, key) = (made.cert.pem(), made.signing_key.serialize_pem());
        let folder =
            Folder::new(&[("lab.example:443/me.cert", cert.as_bytes()), ("lab.example:443/me.key", key.as_bytes())]);
        let trust = folder.read("lab.example").expect("443 is the usual port");
        assert!(trust.identities.len() == 1 && trust.into_client(true).is_ok());
        for (files, expected) in [
            (vec![("x/me.cert", cert.as_bytes())], "me.key"),
            (vec![("x/me.key", key.as_bytes())], "its certificate is missing"),
            (vec![("x/ca.crt", b"hello")], "it contains no certificate"),
            (vec![("x/me.cert", cert.as_bytes()), ("x/me.key", b"-----BEGIN ENCRYPTED PRIVATE KEY-----")], "password"),
        ] {
            let Err(error) = Folder::new(&files).read("x") else { panic!("{expected}") };
            assert!(error.to_string().contains(expected), "{error}");
        }
    }
}
