//! Join tokens in the same format as Docker Swarm's: `SWMTKN-1-<digest of the root certificate, 50>-<128-bit secret,
//! 25>`.

use ring::digest::{SHA256, digest};
use rswarm_types::id::to_base36;
use subtle::ConstantTimeEq;

const PREFIX: &str = "SWMTKN-1";
/// Number of base-36 digits of a SHA-256 hash (36^50 > 2^256).
const DIGEST_LENGTH: usize = 50;
const SECRET_LENGTH: usize = 25;
const LENGTH: usize = PREFIX.len() + 1 + DIGEST_LENGTH + 1 + SECRET_LENGTH;

/// Why a token is invalid.
#[derive(Clone, Copy, Debug, PartialEq, Eq, thiserror::Error)]
pub enum TokenError {
    #[error(
        "the join token is malformed; expected SWMTKN-1-<50 characters>-<25 characters>, with characters 0-9 and a-z\n       print the token again on a manager with: rswarm join-token worker"
    )]
    Malformed,
    #[error(
        "the join token is cut off: {missing} of its {LENGTH} characters are missing\n       print the token again on a manager with: rswarm join-token worker"
    )]
    Cut { missing: usize },
    #[error(
        "the join token belongs to another cluster: its digest does not match this cluster's root certificate\n       check the address, or print the token again on a manager with: rswarm join-token worker"
    )]
    OtherCluster,
    #[error(
        "the join token's secret is wrong or was rotated\n       print the current token on a manager with: rswarm join-token worker, or: rswarm join-token manager"
    )]
    WrongSecret,
}

/// Returns the digest of a root certificate (PEM), as tokens contain it.
pub fn root_digest(root_pem: &str) -> String {
    let hash = digest(&SHA256, root_pem.as_bytes());
    let mut number = hash.as_ref().to_vec();
    let mut digits = Vec::with_capacity(DIGEST_LENGTH);
    for _ in 0..DIGEST_LENGTH {
        let mut rest = 0u32;
        for byte in &mut number {
            let value = rest * 256 + u32::from(*byte);
            *byte = u8::try_from(value / 36).unwrap_or(u8::MAX);
            rest = value % 36;
        }
        digits.push(char::from_digit(rest, 36).unwrap_or('0'));
    }
    digits.iter().rev().collect()
}

/// Creates a token for a cluster with this root certificate. `secret` must contain 128 random bits.
pub fn make(root_pem: &str, secret: u128) -> String {
    format!("{PREFIX}-{}-{}", root_digest(root_pem), to_base36(secret))
}

/// Returns the digest in a token, after checking the token's format.
///
/// # Errors
/// Returns [`TokenError::Cut`] if the end of the token is missing, and [`TokenError::Malformed`] for other mistakes.
pub fn digest_of(token: &str) -> Result<&str, TokenError> {
    let rest = token.strip_prefix(PREFIX).and_then(|r| r.strip_prefix('-')).ok_or(TokenError::Malformed)?;
    let is_base36 = |s: &str| s.bytes().all(|b| b.is_ascii_digit() || b.is_ascii_lowercase());
    let (digest, secret) = rest.split_once('-').unwrap_or((rest, ""));
    let is_cut = digest.len() == DIGEST_LENGTH && secret.len() < SECRET_LENGTH || rest.len() < DIGEST_LENGTH;
    if is_cut && is_base36(digest) && is_base36(secret) {
        return Err(TokenError::Cut { missing: LENGTH - token.len() });
    }
    if digest.len() == DIGEST_LENGTH && secret.len() == SECRET_LENGTH && is_base36(digest) && is_base36(secret) {
        Ok(digest)
    } else {
        Err(TokenError::Malformed)
    }
}

/// Checks that the token belongs to a cluster with this root certificate. Call this before sending the token's secret.
///
/// # Errors
/// Returns an error if the token is malformed or belongs to another cluster.
pub fn check_root(token: &str, root_pem: &str) -> Result<(), TokenError> {
    if digest_of(token)? == root_digest(root_pem) { Ok(()) } else { Err(TokenError::OtherCluster) }
}

/// Compares two tokens in constant time, so that the duration does not reveal the secret.
pub fn same(a: &str, b: &str) -> bool {
    a.as_bytes().ct_eq(b.as_bytes()).into()
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_token_has_swarms_shape_and_names_its_root() {
        let token = make("root", 42);
        assert_eq!(token.len(), "SWMTKN-1-".len() + 50 + 1 + 25);
        assert_eq!(check_root(&token, "root"), Ok(()));
        assert_eq!(check_root(&token, "another"), Err(TokenError::OtherCluster));
    }

    #[test]
    fn an_invalid_token_is_reported_as_malformed() {
        let good = make("root", 7);
        for bad in ["", "SWMTKN-1", "SWMTKN-2-a-b", &good.to_uppercase(), &format!("{good}0")] {
            assert_eq!(digest_of(bad), Err(TokenError::Malformed), "{bad}");
        }
        for missing in [1, 25, 26, 40, 76] {
            assert_eq!(digest_of(&good[..good.len() - missing]), Err(TokenError::Cut { missing }));
        }
    }

    #[test]
    fn the_digest_is_base_36_of_sha_256() {
        // SHA-256 of the empty text as a base-36 number, checked with Python's `int()`.
        assert_eq!(root_digest(""), "5oaq0bjhj6un82wg98mgigso5q7qlhc63je4gw7ivixqqhkd3p");
    }
}
