//! Decrypts the dotenv and binary files of SOPS with age keys.
//!
//! SOPS encrypts each value with a data key, and that key for each recipient. A MAC over all plain values detects
//! removed and reordered ones. No error contains a decrypted value.

mod document;

use std::io::Read as _;

use aes_gcm::aead::consts::U32;
use aes_gcm::aead::{Aead as _, KeyInit as _, Payload};
use aes_gcm::{AesGcm, aes::Aes256};
use age::secrecy::ExposeSecret as _;
use age::x25519::Identity;
use base64::Engine as _;
use rswarm_types::TimestampMs;
use rswarm_types::access::allowance::StackKey;
use rswarm_types::payload::SOPS_VALUE;
use sha2::{Digest as _, Sha256, Sha512};
use zeroize::Zeroizing;

use document::{Document, Item};

/// SOPS uses nonces of 32 bytes instead of the usual 12.
type Cipher = AesGcm<Aes256, U32>;

/// The reason why [`decrypt`] refuses a file. Users read it after "cannot decrypt this SOPS file".
#[derive(Debug, PartialEq, Eq, thiserror::Error)]
pub enum Error {
    #[error("only dotenv and binary files are supported; encrypt it with --input-type binary --output-type binary")]
    Structured,
    #[error("it is encrypted with {0}, and only age is supported")]
    OtherKeys(String),
    #[error("it is encrypted for other keys than the stack's")]
    OtherRecipients,
    #[error("it is damaged, or was edited without sops ({0})")]
    Damaged(&'static str),
}

/// Generates a key.
#[must_use]
pub fn new_key(created_at: TimestampMs) -> StackKey {
    let identity = Identity::generate();
    let recipient = identity.to_public().to_string();
    StackKey { recipient, identity: identity.to_string().expose_secret().to_owned(), created_at }
}

/// Returns what `sops decrypt` prints for a file.
///
/// # Errors
/// If none of the keys fits, or the file has another format or was changed.
pub fn decrypt(text: &str, keys: &[&StackKey]) -> Result<Vec<u8>, Error> {
    let document = Document::parse(text.trim_start_matches('\u{feff}'))?;
    let cipher = data_cipher(&document, keys)?;
    let (mut mac, mut plain) = (Sha512::new(), Vec::new());
    if document.has_mac_of_encrypted_only {
        mac.update(Sha256::digest("sops"));
    }
    for item in &document.items {
        match item {
            // A comment is no part of the MAC, and may have been added in clear.
            Item::Comment(text) => {
                let text = open(&cipher, text, ":").unwrap_or_else(|| text.clone().into_bytes());
                push_line(&mut plain, "#", &text);
            }
            Item::Value { key, text } => {
                let is_encrypted = text.starts_with(SOPS_VALUE);
                let value = match is_encrypted {
                    true => open(&cipher, text, &format!("{key}:")).ok_or(Error::Damaged("a value is invalid"))?,
                    false => text.clone().into_bytes(),
                };
                if is_encrypted || !document.has_mac_of_encrypted_only {
                    mac.update(&value);
                }
                match document.is_binary {
                    true => plain = value,
                    false => push_line(&mut plain, &format!("{key}="), &value),
                }
            }
        }
    }
    let stored = open(&cipher, &document.mac, &document.modified);
    let is_whole = stored.is_some_and(|stored| stored == hex::encode_upper(mac.finalize()).as_bytes());
    is_whole.then_some(plain).ok_or(Error::Damaged("its MAC does not match"))
}

fn data_cipher(document: &Document, keys: &[&StackKey]) -> Result<Cipher, Error> {
    let fits = |key: &&StackKey| document.recipients.get(&key.recipient).map(|armored| (key.identity.parse(), armored));
    let (identity, armored): (Result<Identity, _>, _) = keys.iter().find_map(fits).ok_or_else(|| {
        match document.recipients.is_empty() && !document.other_keys.is_empty() {
            true => Error::OtherKeys(document.other_keys.join(" and ")),
            false => Error::OtherRecipients,
        }
    })?;
    let unwrap = || {
        let (identity, mut key) = (identity.ok()?, Zeroizing::new(Vec::new()));
        let message = age::Decryptor::new_buffered(age::armor::ArmoredReader::new(armored.as_bytes())).ok()?;
        message.decrypt(std::iter::once(&identity as _)).ok()?.read_to_end(&mut key).ok()?;
        Cipher::new_from_slice(&key).ok()
    };
    unwrap().ok_or(Error::Damaged("its data key is invalid"))
}

/// Decrypts `ENC[AES256_GCM,data:…,iv:…,tag:…,type:…]`. `context` ties the value to its place in the file.
fn open(cipher: &Cipher, value: &str, context: &str) -> Option<Vec<u8>> {
    let (data, rest) = value.strip_prefix(SOPS_VALUE)?.split_once(",iv:")?;
    let (nonce, rest) = rest.split_once(",tag:")?;
    let (tag, _) = rest.split_once(",type:")?;
    let [data, nonce, tag] = [data, nonce, tag].map(|text| base64::engine::general_purpose::STANDARD.decode(text).ok());
    let nonce = <[u8; 32]>::try_from(nonce?).ok()?;
    cipher.decrypt(&nonce.into(), Payload { msg: &[data?, tag?].concat(), aad: context.as_bytes() }).ok()
}

/// Adds a line of a dotenv file, in which SOPS writes a newline as `\n`.
fn push_line(file: &mut Vec<u8>, start: &str, value: &[u8]) {
    let lines = Vec::from_iter(value.split(|byte| *byte == b'\n'));
    file.extend([start.as_bytes(), &lines.join(&b"\\n"[..]), b"\n"].concat());
}

#[cfg(test)]
mod tests;
