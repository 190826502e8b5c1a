//! Access tokens. Clients make them, and managers store only their hashes.

use rswarm_api::pb;
use rswarm_types::access::{Rights, TOKEN_PREFIX};
use rswarm_types::id::to_base36;

use crate::id::new_request_id;

/// Creates a token of 256 random bits: the prefix, and 50 characters of base 36.
///
/// # Errors
/// When the operating system has no random bits.
pub fn generate() -> Result<String, getrandom::Error> {
    Ok(format!("{TOKEN_PREFIX}{}{}", to_base36(new_request_id()?.0), to_base36(new_request_id()?.0)))
}

/// Returns the SHA-256 of a token, including its prefix.
pub fn hash(token: &str) -> [u8; 32] {
    let mut hash = [0; 32];
    hash.copy_from_slice(ring::digest::digest(&ring::digest::SHA256, token.as_bytes()).as_ref());
    hash
}

/// Returns the rights that a manager has reported for a caller. Grants of a newer version give no right.
pub fn rights(view: &pb::CallerView) -> Rights {
    Rights { grants: view.grants.iter().filter_map(|grant| grant.parse().ok()).collect(), has_logs: view.has_logs }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn tokens_have_the_prefix_and_differ() {
        let token = generate().unwrap();
        assert_eq!(token.strip_prefix("rswarm_").map(str::len), Some(50));
        assert_ne!(token, generate().unwrap());
    }

    #[test]
    fn the_hash_is_sha_256() {
        // The example of FIPS 180-2.
        assert_eq!(hash("abc")[..4], [0xba, 0x78, 0x16, 0xbf]);
    }
}
