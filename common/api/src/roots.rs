//! Identifies root certificates by their keys: the roots that a node uses, and those that it should use.

use base64::Engine as _;
use base64::engine::general_purpose::URL_SAFE_NO_PAD;
use ring::digest::{SHA256, digest};
use rswarm_types::cluster::Cluster;
use rswarm_types::node::Roots;
use rustls::pki_types::CertificateDer;
use rustls::pki_types::pem::PemObject;
use x509_parser::prelude::{FromDer, X509Certificate};

/// Returns the name of a certificate's key (of the first certificate in a PEM text). Two certificates for the same key
/// have the same name, whoever signed them.
#[must_use]
pub fn name(pem: &str) -> Option<String> {
    name_of(&CertificateDer::from_pem_slice(pem.as_bytes()).ok()?)
}

fn name_of(der: &[u8]) -> Option<String> {
    let (_, certificate) = X509Certificate::from_der(der).ok()?;
    Some(URL_SAFE_NO_PAD.encode(digest(&SHA256, certificate.public_key().raw)))
}

/// Returns the roots of a node that trusts `root` and presents `chain` (PEM, the node's own certificate first).
#[must_use]
pub fn of_node(root: &str, chain: &str) -> Option<Roots> {
    let trusted = name(root)?;
    // During a root change, the new root's key also has a certificate that the old root signed. It follows the node's
    // certificate in the chain.
    let above = CertificateDer::pem_slice_iter(chain.as_bytes()).nth(1);
    let signed_by = match above {
        Some(above) => name_of(&above.ok()?)?,
        None => trusted.clone(),
    };
    Some(Roots { trusted, signed_by })
}

/// Returns the roots that every node should use. `None`: the cluster has never changed its root, so all nodes already
/// use the right one.
#[must_use]
pub fn wanted(cluster: &Cluster) -> Option<Roots> {
    cluster.root_change.as_ref()?;
    let signed_by = name(&cluster.signing_root().certificate)?;
    Some(Roots { trusted: name(&cluster.root.certificate)?, signed_by })
}
