//! Signed datagrams that tell nodes where the managers are. Nodes that cannot reach any known manager need them.
//!
//! A datagram arrives at the gossip port, because every node listens there. It does not depend on gossip keys, which
//! such a node may have missed. It only contains addresses: the managers must still show a certificate.
//!
//! In the opposite direction, the owner of the certificate authority's key can ask a node where its manager is.

use std::net::SocketAddr;

use prost::Message;
use ring::rand::SystemRandom;
use ring::signature::{ECDSA_P256_SHA256_ASN1, ECDSA_P256_SHA256_ASN1_SIGNING, EcdsaKeyPair, UnparsedPublicKey};
use rswarm_types::ClusterId;
use rswarm_types::limits::NOTICE_MARK;
use rustls::pki_types::PrivateKeyDer;
use rustls::pki_types::pem::PemObject;
use x509_parser::prelude::{FromDer, X509Certificate};

use crate::tls::Credentials;
use crate::{Wire, pb};

/// Creates a datagram with the addresses of the managers. Returns `None` if the authority's key cannot sign.
pub fn sign(root_key_pem: &str, cluster: ClusterId, managers: &[SocketAddr]) -> Option<Vec<u8>> {
    let managers = managers.iter().map(ToString::to_string).collect();
    seal(root_key_pem, &pb::WhereManagersAre { cluster: cluster.to_pb(), managers, asker: String::new() })
}

/// Creates a datagram that asks a node where its manager is. The node replies to `asker`. Returns `None` if the
/// authority's key cannot sign.
pub fn ask(root_key_pem: &str, cluster: ClusterId, asker: SocketAddr) -> Option<Vec<u8>> {
    let body = pb::WhereManagersAre { cluster: cluster.to_pb(), managers: Vec::new(), asker: asker.to_string() };
    seal(root_key_pem, &body)
}

/// Creates a node's reply to [`ask`]. The reply is not signed: the managers that it names must still show a
/// certificate.
pub fn answer(managers: &[SocketAddr]) -> Vec<u8> {
    let managers = managers.iter().map(ToString::to_string).collect();
    pb::WhereManagersAre { managers, ..Default::default() }.encode_to_vec()
}

/// Returns the managers in a reply from [`answer`].
pub fn read_answer(datagram: &[u8]) -> Vec<SocketAddr> {
    let body = pb::WhereManagersAre::decode(datagram).unwrap_or_default();
    body.managers.iter().filter_map(|address| address.parse().ok()).collect()
}

fn seal(root_key_pem: &str, body: &pb::WhereManagersAre) -> Option<Vec<u8>> {
    let key = PrivateKeyDer::from_pem_slice(root_key_pem.as_bytes()).ok()?;
    let random = SystemRandom::new();
    let pair = EcdsaKeyPair::from_pkcs8(&ECDSA_P256_SHA256_ASN1_SIGNING, key.secret_der(), &random).ok()?;
    let body = body.encode_to_vec();
    let signature = pair.sign(&random, &signed(&body)).ok()?.as_ref().to_vec();
    let mut datagram = vec![NOTICE_MARK];
    datagram.extend(pb::Notice { body: body.into(), signature: signature.into() }.encode_to_vec());
    Some(datagram)
}

/// Returns the bytes to sign. The prefix ensures that the signature is not valid for anything else that the authority
/// signs.
fn signed(body: &[u8]) -> Vec<u8> {
    [b"rswarm notice\0", body].concat()
}

impl Credentials {
    /// Returns the managers in a datagram, if the authority of this node's cluster signed it.
    pub fn read_notice(&self, datagram: &[u8]) -> Option<Vec<SocketAddr>> {
        let body = self.open_notice(datagram).filter(|body| body.asker.is_empty())?;
        Some(body.managers.iter().filter_map(|address| address.parse().ok()).collect())
    }

    /// Returns the address that wants to know where this node's manager is, if the cluster's authority signed the
    /// question.
    pub fn read_question(&self, datagram: &[u8]) -> Option<SocketAddr> {
        self.open_notice(datagram)?.asker.parse().ok()
    }

    fn open_notice(&self, datagram: &[u8]) -> Option<pb::WhereManagersAre> {
        let notice = pb::Notice::decode(datagram.strip_prefix(&[NOTICE_MARK])?).ok()?;
        let root = self.root();
        let (_, root) = X509Certificate::from_der(&root).ok()?;
        let key = UnparsedPublicKey::new(&ECDSA_P256_SHA256_ASN1, &root.public_key().subject_public_key.data);
        key.verify(&signed(&notice.body), &notice.signature).ok()?;
        let body = pb::WhereManagersAre::decode(&notice.body[..]).ok()?;
        let is_ours =
            Wire::from_pb(body.cluster.clone()).is_ok_and(|cluster: ClusterId| cluster == self.identity().cluster);
        is_ours.then_some(body)
    }
}
