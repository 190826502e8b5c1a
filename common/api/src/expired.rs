//! Verifies expired certificates, so that a node can prove its identity when it returns after a long time.

use std::sync::Arc;
use std::time::Duration;

use rustls::pki_types::pem::PemObject;
use rustls::pki_types::{CertificateDer, UnixTime};
use rustls::server::WebPkiClientVerifier;
use x509_parser::prelude::{FromDer, X509Certificate};

use crate::identity::{Identity, IdentityError, validity};
use crate::tls::{CredentialsError, provider, roots};

/// The node that a certificate belongs to.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Holder {
    pub identity: Identity,
    /// The certificate's public key. A node that can sign with the matching private key is the holder.
    pub public_key: Vec<u8>,
}

/// Returns the node to which this certificate chain (PEM, leaf first) belonged when it was last valid.
///
/// # Errors
/// Returns an error if the chain was not signed by this root, or if the certificate does not identify a node.
pub fn former_holder(root_pem: &str, chain_pem: &str) -> Result<Holder, CredentialsError> {
    let root = CertificateDer::from_pem_slice(root_pem.as_bytes())
        .map_err(|_| CredentialsError::Pem { what: "the root certificate" })?;
    let chain: Vec<CertificateDer<'static>> = CertificateDer::pem_slice_iter(chain_pem.as_bytes())
        .collect::<Result<_, _>>()
        .map_err(|_| CredentialsError::Pem { what: "the node certificate" })?;
    let (leaf, above) = chain.split_first().ok_or(CredentialsError::Pem { what: "the node certificate" })?;
    let last_valid = Duration::from_millis(validity(leaf)?.to.0).saturating_sub(Duration::from_secs(1));
    let verifier = WebPkiClientVerifier::builder_with_provider(Arc::new(roots(&root)?), provider())
        .build()
        .map_err(|_| CredentialsError::Pem { what: "the root certificate" })?;
    verifier
        .verify_client_cert(leaf, above, UnixTime::since_unix_epoch(last_valid))
        .map_err(CredentialsError::Foreign)?;
    let (_, certificate) = X509Certificate::from_der(leaf).map_err(|_| IdentityError::Unreadable)?;
    let public_key = certificate.public_key().subject_public_key.data.to_vec();
    Ok(Holder { identity: Identity::from_der(leaf)?, public_key })
}
