//! Hashes and checks passwords with Argon2id, at the library's default cost of 19 MiB and two passes.

use std::ops::RangeInclusive;
use std::time::Duration;

use argon2::password_hash::SaltString;
use argon2::{Argon2, PasswordHash, PasswordHasher as _, PasswordVerifier as _};
use ring::rand::{SecureRandom as _, SystemRandom};
use rswarm_api::status::from_refusal;
use rswarm_types::Refusal;
use tokio::sync::Semaphore;
use tonic::Status;

/// Allowed length of a password, in bytes.
const PASSWORD_BYTES: RangeInclusive<usize> = 8..=1_024;
/// Longest wait for a turn.
const WAIT_MAX: Duration = Duration::from_secs(10);

/// Anybody can ask for a check, so only two run at a time. The other processors stay free for the cluster.
static TURNS: Semaphore = Semaphore::const_new(2);

/// Returns the hash of a new password in PHC format.
pub(crate) async fn hash_password(password: String) -> Result<String, Status> {
    if !PASSWORD_BYTES.contains(&password.len()) {
        let rule = format!("it must have {}-{} bytes", PASSWORD_BYTES.start(), PASSWORD_BYTES.end());
        return Err(from_refusal(&Refusal::invalid("password", rule)));
    }
    in_turn(move || hash(&password)).await?.map_err(|why| Status::internal(format!("cannot hash the password: {why}")))
}

/// Returns whether a password has this hash. Without a hash, the answer takes as long, so that it does not reveal which
/// users exist.
pub(crate) async fn is_password(password: String, known: Option<String>) -> Result<bool, Status> {
    if !PASSWORD_BYTES.contains(&password.len()) {
        return Ok(false);
    }
    let check = move || match known.as_deref().map(PasswordHash::new) {
        Some(Ok(known)) => Argon2::default().verify_password(password.as_bytes(), &known).is_ok(),
        _ => {
            drop(std::hint::black_box(hash(&password)));
            false
        }
    };
    in_turn(check).await
}

fn hash(password: &str) -> Result<String, String> {
    let mut salt = [0; 16];
    SystemRandom::new().fill(&mut salt).map_err(|_| "the operating system has no random numbers")?;
    let salt = SaltString::encode_b64(&salt).map_err(|error| error.to_string())?;
    let hashed = Argon2::default().hash_password(password.as_bytes(), &salt).map_err(|error| error.to_string())?;
    Ok(hashed.to_string())
}

async fn in_turn<T: Send + 'static>(work: impl FnOnce() -> T + Send + 'static) -> Result<T, Status> {
    let Ok(Ok(turn)) = tokio::time::timeout(WAIT_MAX, TURNS.acquire()).await else {
        return Err(Status::resource_exhausted("the manager is checking too many passwords; try again in a minute"));
    };
    // The thread keeps the turn, because it continues if the client leaves.
    let running = tokio::task::spawn_blocking(move || {
        let _turn = turn;
        work()
    });
    running.await.map_err(|error| Status::internal(format!("cannot check the password: {error}")))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[tokio::test]
    async fn only_the_same_password_fits_its_salted_hash() {
        let password = || "correct horse".to_owned();
        let known = hash_password(password()).await.unwrap();
        assert!(known.starts_with("$argon2id$") && known != hash_password(password()).await.unwrap(), "{known}");
        assert!(is_password(password(), Some(known.clone())).await.unwrap());
        assert!(!is_password("correct house".into(), Some(known)).await.unwrap());
        for known in [None, Some(String::new()), Some(password())] {
            assert!(!is_password(password(), known).await.unwrap());
        }
    }

    #[tokio::test]
    async fn a_password_that_is_too_short_or_too_long_is_refused() {
        for length in [0, 7, 1_025] {
            let refused = hash_password("a".repeat(length)).await.unwrap_err();
            assert_eq!(refused.message(), "invalid password: it must have 8-1024 bytes");
        }
    }
}
