//! Creates a restic repository in a folder, in restic's format 2.
//!
//! `restic init` tunes its key file so that each command spends half a second on scrypt. That protects a weak
//! password, but rswarm's have 256 random bits. The key file names its own cost, so this one has next to none.

use std::fs::{self, DirBuilder, OpenOptions};
use std::io::{self, Write as _};
use std::os::unix::fs::{DirBuilderExt as _, OpenOptionsExt as _};
use std::path::Path;

use aes::cipher::{BlockEncrypt as _, KeyInit as _, KeyIvInit as _, StreamCipher as _};
use base64::Engine as _;
use base64::engine::general_purpose::STANDARD as BASE64;
use serde_json::json;
use sha2::{Digest as _, Sha256};

/// The logarithm of scrypt's parameter N.
const COST: u8 = 7;
/// The degree of the polynomial with which restic cuts files into chunks.
const DEGREE: u32 = 53;

/// The key for AES, followed by the two keys for Poly1305-AES.
type Key = [u8; 64];

/// Creates the folder with all its content, or not at all.
pub(super) fn create(folder: &Path, password: &str) -> io::Result<()> {
    let (master, salt, mut key): (Key, [u8; 64], Key) = (random()?, random()?, [0; 64]);
    let cost = scrypt::Params::new(COST, 1, 1, key.len()).map_err(|error| io::Error::other(error.to_string()))?;
    scrypt::scrypt(password.as_bytes(), &salt, &cost, &mut key).map_err(|error| io::Error::other(error.to_string()))?;
    let [encrypt, k, r] = [&master[..32], &master[32..48], &master[48..]].map(|part| BASE64.encode(part));
    let data = seal(&key, &json!({ "encrypt": encrypt, "mac": { "k": k, "r": r } }))?;
    let key_file = json!({
        "created": jiff::Timestamp::now().to_string(), "username": "root", "hostname": "rswarm",
        "kdf": "scrypt", "N": 1 << COST, "r": 1, "p": 1, "salt": BASE64.encode(salt), "data": BASE64.encode(data),
    })
    .to_string();
    let id = hex(&random::<32>()?);
    let config = json!({ "version": 2, "id": id, "chunker_polynomial": format!("{:x}", polynomial()?) });
    let unfinished = folder.with_file_name(format!(".{id}"));
    let fill = || {
        for name in ["data", "index", "keys", "locks", "snapshots"] {
            DirBuilder::new().recursive(true).mode(0o700).create(unfinished.join(name))?;
        }
        write(&unfinished.join("keys").join(hex(&Sha256::digest(&key_file))), key_file.as_bytes())?;
        write(&unfinished.join("config"), &seal(&master, &config)?)?;
        fs::rename(&unfinished, folder)
    };
    fill().inspect_err(|_| drop(fs::remove_dir_all(&unfinished)))?;
    sync_parent(folder)
}

fn write(path: &Path, bytes: &[u8]) -> io::Result<()> {
    let mut file = OpenOptions::new().write(true).create_new(true).mode(0o600).open(path)?;
    file.write_all(bytes)?;
    file.sync_all()?;
    sync_parent(path)
}

/// Some file servers cannot sync a folder. restic accepts them too.
fn sync_parent(path: &Path) -> io::Result<()> {
    match rswarm_files::sync_parent(path) {
        Err(error) if matches!(error.kind(), io::ErrorKind::InvalidInput | io::ErrorKind::Unsupported) => Ok(()),
        synced => synced,
    }
}

/// Returns a nonce, the encrypted document, and its tag.
fn seal(key: &Key, document: &serde_json::Value) -> io::Result<Vec<u8>> {
    let (nonce, mut bytes): ([u8; 16], _) = (random()?, document.to_string().into_bytes());
    ctr::Ctr128BE::<aes::Aes256>::new(key[..32].into(), &nonce.into()).apply_keystream(&mut bytes);
    let mut mask = nonce.into();
    aes::Aes128::new(key[32..48].into()).encrypt_block(&mut mask);
    let tag = poly1305::Poly1305::new([&key[48..], &mask[..]].concat()[..].into()).compute_unpadded(&bytes);
    Ok([&nonce[..], &bytes, &tag[..]].concat())
}

/// Returns a random irreducible polynomial. Because it is secret, the sizes of chunks do not reveal known files.
fn polynomial() -> io::Result<u64> {
    loop {
        let candidate = u64::from_le_bytes(random()?) >> (u64::BITS - DEGREE) | 1 << DEGREE | 1;
        if is_irreducible(candidate) {
            return Ok(candidate);
        }
    }
}

/// Rabin's test over GF(2) for a prime degree: the polynomial has no root, and divides x^(2^degree) - x.
fn is_irreducible(polynomial: u64) -> bool {
    let square = |value: u64, _| {
        (0..DEGREE).rev().fold(0, |product: u64, bit| {
            let product = product << 1 ^ ((value >> bit & 1) * value);
            product ^ ((product >> DEGREE) * polynomial)
        })
    };
    polynomial & 1 == 1 && polynomial.count_ones() % 2 == 1 && (0..DEGREE).fold(0b10, square) == 0b10
}

fn random<const N: usize>() -> io::Result<[u8; N]> {
    let mut bytes = [0; N];
    getrandom::fill(&mut bytes).map(|()| bytes).map_err(|error| io::Error::other(error.to_string()))
}

fn hex(bytes: &[u8]) -> String {
    bytes.iter().map(|byte| format!("{byte:02x}")).collect()
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_polynomials_without_factors_pass() {
        // x^53 + x^6 + x^2 + x + 1 is irreducible, and the other one is (x^2 + x + 1) * (x^51 + x + 1).
        assert!(is_irreducible(1 << 53 | 0b100_0111));
        assert!(!is_irreducible(0b111 << 51 | 0b1001));
        assert_eq!(polynomial().unwrap() >> DEGREE, 1);
    }
}
