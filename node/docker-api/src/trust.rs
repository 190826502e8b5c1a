//! TLS information of nodes, as shown by `node inspect`: the root certificate and the issuer.

use base64::Engine as _;
use base64::engine::general_purpose::STANDARD;
use rswarm_api::{pb, roots};
use rswarm_types::cluster::Cluster;
use rswarm_types::node::Roots;
use x509_parser::pem::parse_x509_pem;

use crate::json::Object;

/// Root certificate of a cluster, which signs the certificates of all nodes.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct Trust {
    /// The certificate in PEM format.
    pub root: String,
    /// Subject in DER format, encoded as base64.
    pub subject: String,
    /// Public key in DER format, encoded as base64.
    pub public_key: String,
}

impl Trust {
    /// Parses a certificate in PEM format.
    pub fn read(root: &str) -> Option<Self> {
        let (_, pem) = parse_x509_pem(root.as_bytes()).ok()?;
        let certificate = pem.parse_x509().ok()?;
        Some(Self {
            root: root.to_owned(),
            subject: STANDARD.encode(certificate.subject().as_raw()),
            public_key: STANDARD.encode(certificate.public_key().raw),
        })
    }

    /// Returns Docker's `TLSInfo` object.
    pub fn shown(&self) -> Object {
        Object::new()
            .with("TrustRoot", &self.root)
            .with("CertIssuerSubject", &self.subject)
            .with("CertIssuerPublicKey", &self.public_key)
    }
}

/// The valid root certificates of a cluster. During a rotation there are two.
#[derive(Clone, Debug, Default)]
pub struct Trusts {
    pub present: Trust,
    pub next: Option<Trust>,
}

impl Trusts {
    /// Reads the certificates from a manager's response. Returns `None` if it has none.
    pub fn told(cluster: pb::Cluster) -> Option<Self> {
        let next = cluster.root_change.and_then(|change| change.next);
        let next = next.and_then(|root| Trust::read(&root.certificate));
        Some(Self { present: Trust::read(&cluster.root?.certificate)?, next })
    }

    /// Reads the certificates from the cluster object.
    pub fn of(cluster: &Cluster) -> Self {
        let next = cluster.root_change.as_ref().and_then(|change| change.next.as_ref());
        Self {
            present: Trust::read(&cluster.root.certificate).unwrap_or_default(),
            next: next.and_then(|root| Trust::read(&root.certificate)),
        }
    }

    /// Returns the root certificate that all nodes should use.
    pub fn wanted(&self) -> Trust {
        let signs = self.next.as_ref().unwrap_or(&self.present);
        Trust { root: self.present.root.clone(), ..signs.clone() }
    }

    /// Returns the root certificate that a node trusts, with the subject and the public key of the one that signed the
    /// node's certificate. If the node does not report them, returns the cluster's current root certificate.
    pub fn of_node(&self, roots: Option<&Roots>) -> Trust {
        let Some(has) = roots else { return self.present.clone() };
        let named = |name: &str| {
            let all = [Some(&self.present), self.next.as_ref()];
            all.into_iter().flatten().find(|trust| roots::name(&trust.root).as_deref() == Some(name))
        };
        let signed_by = named(&has.signed_by).cloned().unwrap_or_default();
        Trust { root: named(&has.trusted).map(|trust| trust.root.clone()).unwrap_or_default(), ..signed_by }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_node_shows_its_current_roots_during_a_rotation() {
        let made = |name: &str| {
            let key = rcgen::KeyPair::generate().unwrap();
            let params = rcgen::CertificateParams::new(vec![name.to_owned()]).unwrap();
            Trust::read(&params.self_signed(&key).unwrap().pem()).unwrap()
        };
        let (old, new, gone) = (made("old"), made("new"), made("gone"));
        let trusts = Trusts { present: old.clone(), next: Some(new.clone()) };
        let roots = |trusted: &Trust, signed_by: &Trust| {
            let name = |trust: &Trust| roots::name(&trust.root).unwrap();
            Some(Roots { trusted: name(trusted), signed_by: name(signed_by) })
        };
        let wanted = trusts.wanted();
        assert_eq!((&wanted.root, &wanted.public_key), (&old.root, &new.public_key));
        assert_eq!(trusts.of_node(roots(&old, &new).as_ref()), wanted);
        assert_eq!(trusts.of_node(roots(&old, &old).as_ref()), old);
        assert_eq!(trusts.of_node(None), old);
        assert_eq!(trusts.of_node(roots(&gone, &new).as_ref()), Trust { root: String::new(), ..new });
    }

    #[test]
    fn a_root_certificate_is_parsed_into_its_fields() {
        // Created with `openssl req -x509 -newkey ec -pkeyopt ec_paramgen_curve:prime256v1 -subj /CN=swarm-ca`.
        let root = include_str!("../tests/golden/root.pem");
        let trust = Trust::read(root).unwrap();
        assert_eq!(trust.root, root);
        // The expected values come from `openssl x509 -subject_hash` and `-pubkey`.
        assert_eq!(trust.subject, "MBMxETAPBgNVBAMMCHN3YXJtLWNh");
        let public_key = include_str!("../tests/golden/root.pub.pem");
        let lines: Vec<&str> = public_key.lines().filter(|line| !line.starts_with("-----")).collect();
        assert_eq!(trust.public_key, lines.concat());
        assert_eq!(Trust::read("no certificate"), None);
    }
}
