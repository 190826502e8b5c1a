//! Selects the client certificate for a server that asks for one.

use std::sync::Arc;

use rustls::client::ResolvesClientCert;
use rustls::crypto::CryptoProvider;
use rustls::pki_types::{CertificateDer, PrivateKeyDer};
use rustls::sign::CertifiedKey;
use rustls::{Error, SignatureScheme};

/// A client certificate with its chain, and its key.
pub(crate) type Identity = (Vec<CertificateDer<'static>>, PrivateKeyDer<'static>);

/// All client certificates for a server.
#[derive(Debug)]
pub(crate) struct Identities(Vec<Arc<CertifiedKey>>);

impl Identities {
    /// # Errors
    /// If the key of the first certificate is invalid, or belongs to another certificate. Others like this are ignored.
    pub(crate) fn new(all: Vec<Identity>, provider: &CryptoProvider) -> Result<Self, Error> {
        let mut keys = Vec::new();
        for (chain, key) in all {
            match CertifiedKey::from_der(chain, key, provider) {
                Ok(key) => keys.push(Arc::new(key)),
                Err(error) if keys.is_empty() => return Err(error),
                Err(error) => tracing::warn!(%error, "client certificate ignored"),
            }
        }
        Ok(Self(keys))
    }
}

impl ResolvesClientCert for Identities {
    /// Returns the first client certificate that was issued by an authority in the server's list. Go, and therefore
    /// Docker, does the same.
    fn resolve(&self, authorities: &[&[u8]], schemes: &[SignatureScheme]) -> Option<Arc<CertifiedKey>> {
        let is_named = |certificate: &CertificateDer<'_>| {
            let parsed = x509_parser::parse_x509_certificate(certificate);
            parsed.is_ok_and(|(_, parsed)| authorities.contains(&parsed.issuer().as_raw()))
        };
        let is_accepted = |identity: &&Arc<CertifiedKey>| {
            let can_sign = identity.key.choose_scheme(schemes).is_some();
            can_sign && (authorities.is_empty() || identity.cert.iter().any(is_named))
        };
        // If there is none, try the first certificate, because some servers accept more authorities than they list.
        self.0.iter().find(is_accepted).or(self.0.first()).cloned()
    }

    fn has_certs(&self) -> bool {
        !self.0.is_empty()
    }
}
