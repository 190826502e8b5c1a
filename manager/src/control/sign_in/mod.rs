//! Checks who a user is: with a password, or with an OpenID Connect provider.

mod id_token;
pub mod oidc;
mod password;
pub mod throttle;

use std::sync::{Mutex, MutexGuard, PoisonError};

pub(crate) use password::{hash_password, is_password};
use throttle::Throttle;

/// The state that one manager keeps between sign-ins. It is not replicated.
#[derive(Default)]
pub struct SignIns {
    pub discovery: oidc::Discovery,
    throttle: Mutex<Throttle>,
}

impl SignIns {
    pub fn throttle(&self) -> MutexGuard<'_, Throttle> {
        self.throttle.lock().unwrap_or_else(PoisonError::into_inner)
    }
}
