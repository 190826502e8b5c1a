//! Signs ACME requests with the account's key (RFC 7515; RFC 8555, section 6.2).

use base64::Engine as _;
use base64::engine::general_purpose::URL_SAFE_NO_PAD;
use ring::digest::{SHA256, digest};
use ring::hmac;
use ring::rand::SystemRandom;
use ring::signature::{ECDSA_P256_SHA256_FIXED_SIGNING, EcdsaKeyPair, KeyPair as _};
use rswarm_types::edge::table::Confidential;
use serde_json::{Value, json};

/// The P-256 key of an account.
pub struct Signer(EcdsaKeyPair);

/// Credentials that tie an account to a customer of the authority (RFC 8555, section 7.3.4).
pub struct Binding {
    id: String,
    key: hmac::Key,
}

/// Parses `KEY-ID:HMAC-KEY`. Errors never contain the text.
pub fn binding(text: &[u8]) -> Result<Binding, String> {
    let text = String::from_utf8_lossy(text);
    let read = text.trim().rsplit_once(':').and_then(|(id, key)| {
        let key = URL_SAFE_NO_PAD.decode(key.trim_end_matches('=').replace('+', "-").replace('/', "_")).ok()?;
        (!id.is_empty() && !key.is_empty())
            .then(|| Binding { id: id.into(), key: hmac::Key::new(hmac::HMAC_SHA256, &key) })
    });
    read.ok_or_else(|| "expected KEY-ID:HMAC-KEY, with the key in base64".into())
}

pub fn encode(bytes: impl AsRef<[u8]>) -> String {
    URL_SAFE_NO_PAD.encode(bytes)
}

/// Returns the SHA-256 hash of a text in base64url.
pub fn hashed(text: &str) -> String {
    encode(digest(&SHA256, text.as_bytes()))
}

impl Signer {
    pub fn new(key: &Confidential) -> Result<Self, String> {
        let pair = EcdsaKeyPair::from_pkcs8(&ECDSA_P256_SHA256_FIXED_SIGNING, &key.0, &SystemRandom::new());
        pair.map(Self).map_err(|error| format!("cannot use the account's key: {error}"))
    }

    /// Returns the hash of the public key (RFC 7638). It requires exactly this order of the members.
    pub fn thumbprint(&self) -> String {
        let (x, y) = self.coordinates();
        hashed(&format!(r#"{{"crv":"P-256","kty":"EC","x":"{x}","y":"{y}"}}"#))
    }

    /// Returns the body of a request. Without `account`, it contains the public key. Without `payload`, it only reads.
    pub fn sign(&self, account: &str, url: &str, nonce: &str, payload: Option<&Value>) -> Result<String, String> {
        let protected = match account {
            "" => json!({"alg": "ES256", "jwk": self.public_key(), "nonce": nonce, "url": url}),
            _ => json!({"alg": "ES256", "kid": account, "nonce": nonce, "url": url}),
        };
        let (protected, payload) = (encode(protected.to_string()), payload.map(|p| encode(p.to_string())));
        let payload = payload.unwrap_or_default();
        let signature = self.0.sign(&SystemRandom::new(), format!("{protected}.{payload}").as_bytes());
        let signature = signature.map_err(|_| "cannot sign a request: no random numbers")?;
        Ok(json!({"protected": protected, "payload": payload, "signature": encode(signature)}).to_string())
    }

    /// Returns the value of `externalAccountBinding`.
    pub fn bind(&self, binding: &Binding, url: &str) -> Value {
        let protected = encode(json!({"alg": "HS256", "kid": binding.id, "url": url}).to_string());
        let payload = encode(self.public_key().to_string());
        let signature = hmac::sign(&binding.key, format!("{protected}.{payload}").as_bytes());
        json!({"protected": protected, "payload": payload, "signature": encode(signature)})
    }

    fn public_key(&self) -> Value {
        let (x, y) = self.coordinates();
        json!({"crv": "P-256", "kty": "EC", "x": x, "y": y})
    }

    fn coordinates(&self) -> (String, String) {
        // The first byte says that the point is not compressed.
        let (x, y) = self.0.public_key().as_ref()[1..].split_at(32);
        (encode(x), encode(y))
    }
}
