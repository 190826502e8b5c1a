//! The cluster's certificate authority. It uses P-256 keys, and stores identities in the certificate's subject as
//! SwarmKit does.

use std::time::Duration;

use rcgen::{
    BasicConstraints, CertificateParams, CertificateSigningRequestParams, CustomExtension, DistinguishedName, DnType,
    DnValue, ExtendedKeyUsagePurpose, IsCa, Issuer, KeyPair, KeyUsagePurpose, PublicKeyData, SerialNumber,
    date_time_ymd,
};
use ring::digest::{SHA256, digest};
use rswarm_api::identity::{AS_OF_OID, as_of_to_der, role_name};
use rswarm_types::assignment::LogId;
use rswarm_types::cluster::{Cluster, RootCa};
use rswarm_types::spec::Role;
use rswarm_types::{ClusterId, NodeId, TimestampMs};
use x509_parser::der_parser::asn1_rs::Tag;
use x509_parser::pem::{Pem, parse_x509_pem};
use x509_parser::x509::X509Name;

/// Validity period of a root certificate: 20 years, as in SwarmKit.
const ROOT_LIFE: Duration = Duration::from_secs(20 * 365 * 24 * 3_600);
/// Minimum remaining validity period of a root certificate that a user provides: one year, as in SwarmKit.
const ROOT_LEFT_MIN: Duration = Duration::from_secs(365 * 24 * 3_600);
/// New certificates are already valid an hour before they are signed, because clocks of nodes differ.
const BACKDATE: Duration = Duration::from_secs(3_600);

/// Why a certificate could not be created.
#[derive(Debug, thiserror::Error)]
pub enum CaError {
    #[error("invalid certificate request; expected PEM, signed with its own P-256 key")]
    Request(#[source] rcgen::Error),
    #[error("the certificate request's key is not P-256")]
    Algorithm,
    #[error("cannot create the certificate")]
    Sign(#[source] rcgen::Error),
    #[error("{0}")]
    Root(&'static str),
}

/// A node's new key and a certificate request for it.
pub struct Request {
    /// The private key, as PKCS#8 in PEM.
    pub key: String,
    /// The certificate request in PEM.
    pub csr: String,
}

/// Creates a key and a certificate request. The request contains no names, because the manager that signs it chooses
/// them.
///
/// # Errors
/// Returns an error if the operating system provides no random numbers.
pub fn request() -> Result<Request, CaError> {
    request_for(&KeyPair::generate().map_err(CaError::Sign)?)
}

/// Creates a certificate request for an existing key (PEM).
///
/// # Errors
/// Returns an error if the key cannot be used.
pub fn request_again(key: &str) -> Result<Request, CaError> {
    request_for(&KeyPair::from_pem(key).map_err(CaError::Sign)?)
}

fn request_for(key: &KeyPair) -> Result<Request, CaError> {
    let params = CertificateParams::new(Vec::new()).map_err(CaError::Sign)?;
    let csr = params.serialize_request(key).and_then(|r| r.pem()).map_err(CaError::Sign)?;
    Ok(Request { key: key.serialize_pem(), csr })
}

/// Creates a root certificate with a new key.
///
/// # Errors
/// Returns an error if the operating system provides no random numbers.
pub fn new_root(now: TimestampMs) -> Result<RootCa, CaError> {
    let key = KeyPair::generate().map_err(CaError::Sign)?;
    let params = root_params(subject([(DnType::CommonName, "swarm-ca")]), now)?;
    let certificate = params.self_signed(&key).map_err(CaError::Sign)?;
    Ok(RootCa { certificate: certificate.pem(), key: key.serialize_pem() })
}

fn root_params(name: DistinguishedName, now: TimestampMs) -> Result<CertificateParams, CaError> {
    let mut params = CertificateParams::new(Vec::new()).map_err(CaError::Sign)?;
    params.distinguished_name = name;
    params.is_ca = IsCa::Ca(BasicConstraints::Constrained(1));
    params.key_usages = vec![KeyUsagePurpose::KeyCertSign, KeyUsagePurpose::CrlSign];
    set_validity(&mut params, now, ROOT_LIFE);
    Ok(params)
}

/// Checks a root certificate and key (PEM) that a user provided.
///
/// # Errors
/// Returns an error if they cannot sign certificates for this cluster.
pub fn given_root(certificate: &str, key: &str, now: TimestampMs) -> Result<RootCa, CaError> {
    const UNREADABLE: CaError =
        CaError::Root("cannot read the key; expected a P-256 key in PEM (PRIVATE KEY or EC PRIVATE KEY)");
    let ec_key = Pem::iter_from_buffer(key.as_bytes()).filter_map(Result::ok).find(|pem| pem.label == "EC PRIVATE KEY");
    let pair = match &ec_key {
        Some(pem) => KeyPair::try_from(pkcs8(&pem.contents)),
        None => KeyPair::from_pem(key),
    };
    let pair = pair.map_err(|_| UNREADABLE)?;
    if pair.algorithm() != &rcgen::PKCS_ECDSA_P256_SHA256 {
        return Err(CaError::Root("unsupported type of key; expected P-256"));
    }
    let certificates: Vec<Pem> = Pem::iter_from_buffer(certificate.as_bytes()).filter_map(Result::ok).collect();
    let [pem] = &certificates[..] else { return Err(CaError::Root("expected exactly one certificate in PEM")) };
    let parsed = pem.parse_x509().map_err(|_| CaError::Root("cannot read the certificate"))?;
    let until = u64::try_from(parsed.validity().not_after.timestamp()).unwrap_or(0);
    if !parsed.is_ca() {
        return Err(CaError::Root("the certificate is not a CA certificate; it needs CA:TRUE"));
    }
    if parsed.public_key().raw != pair.subject_public_key_info() {
        return Err(CaError::Root("the key does not match the certificate"));
    }
    if Duration::from_secs(until) < Duration::from_millis(now.0) + ROOT_LEFT_MIN {
        return Err(CaError::Root("the certificate expires too soon; it must be valid for at least one more year"));
    }
    name_of(parsed.subject())?;
    let key = if ec_key.is_some() { pair.serialize_pem() } else { key.to_owned() };
    Ok(RootCa { certificate: certificate.to_owned(), key })
}

/// Converts a P-256 key from the form of OpenSSL's `ec` commands (SEC 1) to PKCS #8, which adds the type of the key.
fn pkcs8(ec_key: &[u8]) -> Vec<u8> {
    const VERSION: [u8; 3] = [0x02, 1, 0];
    /// The object identifiers of elliptic curves and P-256.
    const P_256: [u8; 21] =
        [0x30, 19, 0x06, 7, 0x2a, 0x86, 0x48, 0xce, 0x3d, 2, 1, 0x06, 8, 0x2a, 0x86, 0x48, 0xce, 0x3d, 3, 1, 7];
    der(0x30, &[&VERSION[..], &P_256, &der(0x04, ec_key)].concat())
}

/// Encodes a value in DER.
fn der(tag: u8, content: &[u8]) -> Vec<u8> {
    let length = content.len().to_be_bytes();
    let length = &length[length.iter().take_while(|byte| **byte == 0).count()..];
    let mut encoded = vec![tag];
    // In DER, a length of 128 or more follows a byte that contains the number of its bytes.
    if content.len() >= 128 {
        encoded.push(0x80 | u8::try_from(length.len()).unwrap_or_default());
    }
    encoded.extend(if content.is_empty() { &[0][..] } else { length });
    encoded.extend(content);
    encoded
}

/// Copies a certificate's subject without changing its encoding, because verifiers compare the encoded bytes.
fn name_of(name: &X509Name<'_>) -> Result<DistinguishedName, CaError> {
    const OTHER: CaError =
        CaError::Root("unsupported subject in the certificate; each part must be a single text value");
    let mut read = DistinguishedName::new();
    for part in name.iter() {
        let mut attributes = part.iter();
        let (Some(attribute), None) = (attributes.next(), attributes.next()) else { return Err(OTHER) };
        let kind: Vec<u64> = attribute.attr_type().iter().map(Iterator::collect).unwrap_or_default();
        let text = attribute.as_str().map_err(|_| OTHER)?;
        let value = match attribute.attr_value().header.tag() {
            Tag::Utf8String => DnValue::Utf8String(text.to_owned()),
            Tag::PrintableString => DnValue::PrintableString(text.try_into().map_err(|_| OTHER)?),
            _ => return Err(OTHER),
        };
        read.push(DnType::from_oid(&kind), value);
    }
    Ok(read)
}

/// Signs the new root's key with the old root. Nodes that only trust `old` can then verify certificates that `new`
/// signed. Returns the certificate in PEM.
///
/// # Errors
/// Returns an error if one of the roots is unusable.
pub fn cross_sign(old: &RootCa, new: &RootCa, now: TimestampMs) -> Result<String, CaError> {
    let unreadable = || CaError::Root("cannot read the root certificate");
    let (_, pem) = parse_x509_pem(new.certificate.as_bytes()).map_err(|_| unreadable())?;
    let name = name_of(pem.parse_x509().map_err(|_| unreadable())?.subject())?;
    let old_key = KeyPair::from_pem(&old.key).map_err(CaError::Sign)?;
    let issuer = Issuer::from_ca_cert_pem(&old.certificate, old_key).map_err(CaError::Sign)?;
    let key = KeyPair::from_pem(&new.key).map_err(CaError::Sign)?;
    Ok(root_params(name, now)?.signed_by(&key, &issuer).map_err(CaError::Sign)?.pem())
}

/// A certificate request with a valid signature and a P-256 key.
pub struct CheckedRequest {
    params: CertificateSigningRequestParams,
    /// SHA-256 of the public key. A request with the same key comes from the same node.
    pub key_hash: [u8; 32],
}

impl CheckedRequest {
    /// Returns whether the request was made with the private key that matches `public_key`.
    pub fn is_of_key(&self, public_key: &[u8]) -> bool {
        self.params.public_key.der_bytes() == public_key
    }
}

/// Checks a certificate request.
///
/// # Errors
/// See [`CaError`].
pub fn check_request(csr_pem: &str) -> Result<CheckedRequest, CaError> {
    let params = CertificateSigningRequestParams::from_pem(csr_pem).map_err(CaError::Request)?;
    if params.public_key.algorithm() != &rcgen::PKCS_ECDSA_P256_SHA256 {
        return Err(CaError::Algorithm);
    }
    let mut key_hash = [0; 32];
    key_hash.copy_from_slice(digest(&SHA256, params.public_key.der_bytes()).as_ref());
    Ok(CheckedRequest { params, key_hash })
}

/// The contents of a new node certificate. The cluster chooses all of them.
#[derive(Clone, Copy, Debug)]
pub struct Grant {
    pub cluster: ClusterId,
    pub node: NodeId,
    pub role: Role,
    pub now: TimestampMs,
    pub life: Duration,
    /// A random serial number.
    pub serial: u128,
    /// The log position at which the node has this role.
    pub as_of: LogId,
}

/// Signs a node certificate for this cluster. The returned PEM chain also contains the certificate that lets nodes with
/// the previous root verify it.
///
/// # Errors
/// Returns an error if the root's key is unusable.
pub fn sign_for(cluster: &Cluster, request: &CheckedRequest, grant: Grant) -> Result<String, CaError> {
    let cross = cluster.root_change.as_ref().map_or("", |change| change.cross.as_str());
    Ok(sign(cluster.signing_root(), request, grant)? + cross)
}

/// Signs a node certificate with the given root, and returns it in PEM.
///
/// # Errors
/// Returns an error if the root's key is unusable.
pub fn sign(root: &RootCa, request: &CheckedRequest, grant: Grant) -> Result<String, CaError> {
    let key = KeyPair::from_pem(&root.key).map_err(CaError::Sign)?;
    let issuer = Issuer::from_ca_cert_pem(&root.certificate, key).map_err(CaError::Sign)?;
    let role = role_name(grant.role);
    let node = grant.node.to_string();
    let names = vec![role.to_owned(), node.clone(), format!("{role}.{}", grant.cluster)];
    let mut params = CertificateParams::new(names).map_err(CaError::Sign)?;
    params.distinguished_name = subject([
        (DnType::OrganizationName, grant.cluster.to_string().as_str()),
        (DnType::OrganizationalUnitName, role),
        (DnType::CommonName, node.as_str()),
    ]);
    params.serial_number = Some(SerialNumber::from_slice(&grant.serial.to_be_bytes()));
    params.key_usages = vec![KeyUsagePurpose::DigitalSignature];
    params.extended_key_usages = vec![ExtendedKeyUsagePurpose::ServerAuth, ExtendedKeyUsagePurpose::ClientAuth];
    params.custom_extensions = vec![CustomExtension::from_oid_content(AS_OF_OID, as_of_to_der(grant.as_of))];
    params.use_authority_key_identifier_extension = true;
    set_validity(&mut params, grant.now, grant.life);
    Ok(params.signed_by(&request.params.public_key, &issuer).map_err(CaError::Sign)?.pem())
}

fn subject<'a>(names: impl IntoIterator<Item = (DnType, &'a str)>) -> DistinguishedName {
    let mut subject = DistinguishedName::new();
    for (kind, value) in names {
        subject.push(kind, value);
    }
    subject
}

fn set_validity(params: &mut CertificateParams, now: TimestampMs, life: Duration) {
    let now = date_time_ymd(1970, 1, 1) + Duration::from_millis(now.0);
    params.not_before = now - BACKDATE;
    params.not_after = now + life;
}

#[cfg(test)]
mod tests {
    use rswarm_api::expired::former_holder;
    use rswarm_api::identity::Identity;
    use rswarm_api::roots;
    use rswarm_api::tls::Credentials;

    use super::*;

    const NOW: TimestampMs = TimestampMs(1_790_000_000_000);

    const AS_OF: LogId = LogId { era: 1, term: u64::MAX, index: 300 };

    fn grant(role: Role) -> Grant {
        let life = Duration::from_secs(3_600);
        Grant { cluster: ClusterId(7), node: NodeId(9), role, now: NOW, life, serial: 1, as_of: AS_OF }
    }

    #[test]
    fn a_node_certificate_names_cluster_node_and_role_and_since_when() {
        let root = new_root(NOW).expect("root");
        let asked = request().expect("request");
        let checked = check_request(&asked.csr).expect("usable");
        for role in [Role::Manager, Role::Worker] {
            let chain = sign(&root, &checked, grant(role)).expect("signed");
            let credentials = Credentials::from_pem(&root.certificate, &chain, &asked.key).expect("usable");
            let named = Identity { cluster: ClusterId(7), node: NodeId(9), role, as_of: Some(AS_OF) };
            assert_eq!(credentials.identity(), named);
        }
    }

    #[test]
    fn certificates_suit_go_and_those_with_the_former_oid_can_be_read() {
        let (root, asked) = (new_root(NOW).unwrap(), request().unwrap());
        let chain = sign(&root, &check_request(&asked.csr).unwrap(), grant(Role::Worker)).unwrap();
        let (_, pem) = parse_x509_pem(chain.as_bytes()).unwrap();
        let certificate = pem.parse_x509().unwrap();
        let mut numbers = certificate.extensions().iter().flat_map(|extension| extension.oid.iter().unwrap());
        assert!(numbers.all(|number| number < 1 << 31));

        let mut former = CertificateParams::default();
        former.distinguished_name = subject([
            (DnType::OrganizationName, ClusterId(7).to_string().as_str()),
            (DnType::OrganizationalUnitName, role_name(Role::Worker)),
            (DnType::CommonName, NodeId(9).to_string().as_str()),
        ]);
        former.custom_extensions =
            vec![CustomExtension::from_oid_content(&[2, 25, 4_602_883_147_120_539_871], as_of_to_der(AS_OF))];
        let former = former.self_signed(&KeyPair::from_pem(&asked.key).unwrap()).unwrap();
        assert_eq!(Identity::from_der(former.der()).unwrap().as_of, Some(AS_OF));
    }

    #[test]
    fn certificates_of_the_new_root_are_valid_under_both_roots() {
        let (old, new, stranger) = (new_root(NOW).unwrap(), new_root(NOW).unwrap(), new_root(NOW).unwrap());
        let asked = request().unwrap();
        let leaf = sign(&new, &check_request(&asked.csr).unwrap(), grant(Role::Worker)).unwrap();
        let chain = leaf.clone() + &cross_sign(&old, &new, NOW).unwrap();
        for (root, chain, counts) in [
            (&old, &chain, true),
            (&new, &chain, true),
            (&new, &leaf, true),
            (&old, &leaf, false),
            (&stranger, &chain, false),
        ] {
            assert_eq!(former_holder(&root.certificate, chain).is_ok(), counts);
        }
        let roots = |root: &RootCa| roots::of_node(&root.certificate, &chain).unwrap();
        assert_ne!(roots(&old).trusted, roots(&old).signed_by);
        assert_eq!(roots(&new).trusted, roots(&old).signed_by);
    }

    #[test]
    fn an_external_root_is_accepted_if_it_can_sign() {
        let (one, other) = (new_root(NOW).unwrap(), new_root(NOW).unwrap());
        assert_eq!(given_root(&one.certificate, &one.key, NOW).unwrap(), one);
        let asked = request().unwrap();
        let leaf = sign(&one, &check_request(&asked.csr).unwrap(), grant(Role::Worker)).unwrap();
        let late = TimestampMs(NOW.0 + 20 * 365 * 24 * 3_600_000);
        let two = one.certificate.clone() + &other.certificate;
        for (certificate, key, now, why) in [
            (&one.certificate, &other.key, NOW, "does not match the certificate"),
            (&one.certificate, &one.certificate, NOW, "cannot read the key"),
            (&leaf, &asked.key, NOW, "needs CA:TRUE"),
            (&one.certificate, &one.key, late, "expires too soon"),
            (&two, &one.key, NOW, "expected exactly one certificate"),
        ] {
            let error = given_root(certificate, key, now).unwrap_err().to_string();
            assert!(error.contains(why), "{error}");
        }
    }

    /// Written by `openssl ecparam -genkey -name prime256v1`.
    const OPENSSL_KEY: &str = "\
-----BEGIN EC PARAMETERS-----\n\
BggqhkjOPQMBBw==\n\
-----END EC PARAMETERS-----\n\
-----BEGIN EC PRIVATE KEY-----\n\
MHcCAQEEIGqTmAY7B4t43+NjmKk4Ea5sRvBAhzy53ZBq4AYXwly7oAoGCCqGSM49\n\
AwEHoUQDQgAEmAd67t8Bt9tgtauaAH7O5Pr+m99J2CfryqV7hCR6B3+DaPBKZxbs\n\
6a++ThbSTA+3ScuuU9pNoq+gBQIne02sZw==\n\
-----END EC PRIVATE KEY-----\n";
    /// Written by `openssl req -new -x509`, with the key above.
    const OPENSSL_CERTIFICATE: &str = "\
-----BEGIN CERTIFICATE-----\n\
MIIBejCCASGgAwIBAgIUXR4K0JrIWwHnIynZLBQj9iAofTcwCgYIKoZIzj0EAwIw\n\
EzERMA8GA1UEAwwIc3dhcm0tY2EwHhcNMjYxMjI0MDkyODIxWhcNNDYxMjE5MDky\n\
ODIxWjATMREwDwYDVQQDDAhzd2FybS1jYTBZMBMGByqGSM49AgEGCCqGSM49AwEH\n\
A0IABJgHeu7fAbfbYLWrmgB+zuT6/pvfSdgn68qle4Qkegd/g2jwSmcW7Omvvk4W\n\
0kwPt0nLrlPaTaKvoAUCJ3tNrGejUzBRMB0GA1UdDgQWBBQsIttJ5zmovN7nepT8\n\
PofohK7dMDAfBgNVHSMEGDAWgBQsIttJ5zmovN7nepT8PofohK7dMDAPBgNVHRMB\n\
Af8EBTADAQH/MAoGCCqGSM49BAMCA0cAMEQCIB9xEhS/TXWoXY6os+Uj8HcC1wnC\n\
ryOVzaoMkxGR+1tIAiBnjOVL+EZzVw9hEpAZ/jA86GJUkVigq9sNBuiVDwgD2A==\n\
-----END CERTIFICATE-----\n";

    #[test]
    fn a_key_of_openssl_can_sign() {
        let root = given_root(OPENSSL_CERTIFICATE, OPENSSL_KEY, NOW).unwrap();
        assert!(root.key.starts_with("-----BEGIN PRIVATE KEY-----"), "the form that all versions read");
        let asked = request().unwrap();
        let chain = sign(&root, &check_request(&asked.csr).unwrap(), grant(Role::Worker)).unwrap();
        assert!(Credentials::from_pem(&root.certificate, &chain, &asked.key).is_ok());
        assert_eq!(der(0x04, &[7; 128])[..3], [0x04, 0x81, 128]);
        assert_eq!(der(0x04, &[]), [0x04, 0]);
    }

    #[test]
    fn a_request_that_is_tampered_with_or_of_another_kind_is_refused() {
        assert!(check_request("not pem").is_err());
        let rsa_free = KeyPair::generate_for(&rcgen::PKCS_ED25519).expect("key");
        let csr = CertificateParams::new(Vec::new())
            .and_then(|p| p.serialize_request(&rsa_free))
            .and_then(|r| r.pem())
            .expect("csr");
        assert!(matches!(check_request(&csr), Err(CaError::Algorithm)));
    }

    #[test]
    fn the_same_key_has_the_same_hash() {
        let asked = request().expect("request");
        let again = check_request(&asked.csr).expect("usable").key_hash;
        assert_eq!(check_request(&asked.csr).expect("usable").key_hash, again);
        assert_ne!(check_request(&request().expect("request").csr).expect("usable").key_hash, again);
    }
}
