//! Keys and certificates: creates them, reads them, and signs with the edge's internal authority.

use std::sync::Arc;
use std::time::Duration;

use base64::Engine as _;
use base64::engine::general_purpose::URL_SAFE_NO_PAD;
use rcgen::{
    BasicConstraints, CertificateParams, DistinguishedName, DnType, ExtendedKeyUsagePurpose, IsCa, Issuer, KeyPair,
    KeyUsagePurpose, PublicKeyData as _, date_time_ymd,
};
use rswarm_types::cluster::RootCa;
use rswarm_types::edge::certificate::{INTERNAL, Issued};
use rswarm_types::edge::table::Confidential;
use rswarm_types::{ClusterId, TimestampMs};
use rustls::pki_types::pem::PemObject as _;
use rustls::pki_types::{CertificateDer, PrivateKeyDer};
use rustls::sign::CertifiedKey;
use x509_parser::certificate::X509Certificate;
use x509_parser::extensions::{GeneralName, ParsedExtension};
use x509_parser::time::ASN1Time;

use crate::certificates::plan::{DAY, renewal_time};

/// Validity period of the internal root, which users install on their machines.
const ROOT_LIFE: Duration = DAY.saturating_mul(20 * 365);
/// Validity period of the internal authority's certificates.
const LIFE: Duration = DAY.saturating_mul(90);
/// New certificates are already valid an hour before they are signed, because the clocks of clients differ.
const BACKDATE: Duration = Duration::from_secs(3_600);

/// Certificate that a user provides.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct OwnCertificate {
    pub names: Vec<String>,
    pub chain: Vec<Arc<[u8]>>,
    pub key: Confidential,
    pub not_before: TimestampMs,
    pub not_after: TimestampMs,
}

/// Creates a P-256 key.
pub fn new_key() -> Result<Confidential, String> {
    Ok(Confidential(KeyPair::generate().map_err(failed)?.serialize_der().into()))
}

/// Returns a certificate request for a name, as DER.
pub fn request(name: &str, key: &Confidential) -> Result<Vec<u8>, String> {
    Ok(params(name)?.serialize_request(&pair(key)?).map_err(failed)?.der().to_vec())
}

pub fn new_root(cluster: ClusterId, now: TimestampMs) -> Result<RootCa, String> {
    let key = KeyPair::generate().map_err(failed)?;
    let mut params = CertificateParams::default();
    params.distinguished_name = DistinguishedName::new();
    params.distinguished_name.push(DnType::CommonName, format!("rswarm edge {}", cluster.short()));
    params.is_ca = IsCa::Ca(BasicConstraints::Constrained(0));
    params.key_usages = vec![KeyUsagePurpose::KeyCertSign, KeyUsagePurpose::CrlSign];
    set_validity(&mut params, now, ROOT_LIFE);
    Ok(RootCa { certificate: params.self_signed(&key).map_err(failed)?.pem(), key: key.serialize_pem() })
}

/// Creates a key and a certificate from the internal authority.
pub fn sign_internal(root: &RootCa, name: &str, now: TimestampMs) -> Result<Issued, String> {
    let key = new_key()?;
    let certificate = sign(root, name, &pair(&key)?, now)?;
    issued(INTERNAL, vec![certificate], key, now)
}

pub fn sign(root: &RootCa, name: &str, key: &impl rcgen::PublicKeyData, now: TimestampMs) -> Result<Arc<[u8]>, String> {
    let issuer = Issuer::from_ca_cert_pem(&root.certificate, KeyPair::from_pem(&root.key).map_err(failed)?);
    let mut params = params(name)?;
    params.distinguished_name.push(DnType::OrganizationName, "rswarm edge");
    params.key_usages = vec![KeyUsagePurpose::DigitalSignature];
    params.extended_key_usages = vec![ExtendedKeyUsagePurpose::ServerAuth];
    params.use_authority_key_identifier_extension = true;
    set_validity(&mut params, now, LIFE);
    Ok(params.signed_by(key, &issuer.map_err(failed)?).map_err(failed)?.der().as_ref().into())
}

/// Checks that a new certificate belongs to the key, and reads its dates.
pub fn issued(authority: &str, chain: Vec<Arc<[u8]>>, key: Confidential, now: TimestampMs) -> Result<Issued, String> {
    let leaf = leaf(&chain).ok_or("the authority sent no readable certificate")?;
    if leaf.public_key().raw != pair(&key)?.subject_public_key_info() {
        return Err("the authority sent a certificate for another key".into());
    }
    let (not_before, not_after) = (time(leaf.validity().not_before), time(leaf.validity().not_after));
    let (renew_at, renewal_id) = (renewal_time(not_before, not_after, now), renewal_id(&leaf).unwrap_or_default());
    Ok(Issued { authority: authority.into(), chain, key, not_before, not_after, renew_at, renewal_id })
}

/// Reads certificates and their key from PEM. An error continues a sentence about the secret.
pub fn read_own(pem: &[u8]) -> Result<OwnCertificate, &'static str> {
    let chain = read_chain(pem);
    let leaf = leaf(&chain).ok_or("contains no certificate; it needs the certificates and their key as PEM")?;
    let key = PrivateKeyDer::from_pem_slice(pem).map_err(|_| "contains no private key as PEM without a password")?;
    let certificates = chain.iter().map(|der| CertificateDer::from(der.to_vec())).collect();
    CertifiedKey::from_der(certificates, key.clone_key(), &rustls::crypto::ring::default_provider())
        .map_err(|_| "contains a key that is not supported or does not belong to its first certificate")?;
    let alternatives = leaf.subject_alternative_name().ok().flatten();
    let names =
        alternatives.iter().flat_map(|extension| &extension.value.general_names).filter_map(|name| match name {
            GeneralName::DNSName(name) => Some(name.to_ascii_lowercase()),
            _ => None,
        });
    let (names, key) = (names.collect(), Confidential(key.secret_der().into()));
    let (not_before, not_after) = (time(leaf.validity().not_before), time(leaf.validity().not_after));
    Ok(OwnCertificate { names, chain, key, not_before, not_after })
}

/// Returns the certificates in a PEM text, as DER.
pub fn read_chain(pem: &[u8]) -> Vec<Arc<[u8]>> {
    CertificateDer::pem_slice_iter(pem).filter_map(Result::ok).map(|der| der.as_ref().into()).collect()
}

fn leaf(chain: &[Arc<[u8]>]) -> Option<X509Certificate<'_>> {
    x509_parser::parse_x509_certificate(chain.first()?).ok().map(|(_, certificate)| certificate)
}

/// Returns the identifier of RFC 9773, section 4.1.
fn renewal_id(leaf: &X509Certificate<'_>) -> Option<String> {
    let authority = leaf.extensions().iter().find_map(|extension| match extension.parsed_extension() {
        ParsedExtension::AuthorityKeyIdentifier(id) => id.key_identifier.as_ref(),
        _ => None,
    })?;
    Some(format!("{}.{}", URL_SAFE_NO_PAD.encode(authority.0), URL_SAFE_NO_PAD.encode(leaf.raw_serial())))
}

fn params(name: &str) -> Result<CertificateParams, String> {
    let mut params = CertificateParams::new([name.to_owned()]).map_err(failed)?;
    params.distinguished_name = DistinguishedName::new();
    Ok(params)
}

fn pair(key: &Confidential) -> Result<KeyPair, String> {
    KeyPair::try_from(&key.0[..]).map_err(failed)
}

fn set_validity(params: &mut CertificateParams, now: TimestampMs, life: Duration) {
    let now = date_time_ymd(1970, 1, 1) + Duration::from_millis(now.0);
    (params.not_before, params.not_after) = (now - BACKDATE, now + life);
}

fn time(at: ASN1Time) -> TimestampMs {
    TimestampMs(u64::try_from(at.timestamp()).unwrap_or(0).saturating_mul(1_000))
}

fn failed(error: rcgen::Error) -> String {
    format!("cannot create a key or certificate: {error}")
}
