//! Gets new certificates for this node. [`crate::life`] decides when.

use rswarm_api::tls::Credentials;
use rswarm_manager::Manager;
use rswarm_manager::cluster::trust::ca;
use rswarm_types::TimestampMs;
use rswarm_types::cluster::UnlockKey;
use rswarm_worker::Worker;
use std::time::Duration;

use crate::admission;
use crate::daemon::Daemon;
use crate::files::{CertificateFiles, FilesError};
use crate::membership::MembershipError;
use crate::membership::resume::Identity;

/// Time after which to replace a certificate of feature level 1, which does not contain the time of the role.
/// Certificates are valid from an hour before they were issued, so this is one hour after that.
const UNDATED_LIFE: Duration = Duration::from_secs(2 * 3_600);
/// Maximum time that a starting manager needs to load its state.
const STATE_TIMEOUT: Duration = Duration::from_secs(10);

/// Returns the time at which to renew a certificate: between 50 and 80 % of its lifetime, based on 16 random bits.
pub fn due(credentials: &Credentials, random: u128) -> TimestampMs {
    let validity = credentials.validity();
    if credentials.identity().as_of.is_none() {
        return validity.from.after(UNDATED_LIFE);
    }
    due_between(validity.from, validity.to, u16::try_from(random & 0xffff).unwrap_or(0))
}

fn due_between(from: TimestampMs, to: TimestampMs, chance: u16) -> TimestampMs {
    let permille = 500 + u64::from(chance) * 300 / u64::from(u16::MAX);
    TimestampMs(from.0 + to.0.saturating_sub(from.0) / 1_000 * permille)
}

/// Requests a new certificate from the first manager that answers.
///
/// # Errors
///
/// If no manager issues one. The old certificate stays.
pub async fn renew(daemon: &Daemon, identity: &Identity, worker: Option<&Worker>) -> Result<(), MembershipError> {
    let credentials = &identity.credentials;
    let mut managers = worker.map(Worker::managers).unwrap_or_default();
    for known in &identity.file.managers {
        if !managers.contains(known) {
            managers.push(*known);
        }
    }
    if let Some(near) = worker.and_then(Worker::connected) {
        managers.insert(0, near);
    }
    let tell_roots = |files: &CertificateFiles| {
        if let Some(worker) = worker {
            worker.say_roots(files.roots());
        }
    };
    let mut last = None;
    for address in managers {
        let has_expired = credentials.validity().to <= daemon.environment.wall();
        let expired = if has_expired { daemon.data.certificates()? } else { None };
        let renewed = match &expired {
            Some(expired) => admission::come_back(address, expired).await,
            None => admission::renew(address, credentials).await,
        };
        match renewed {
            Ok(admitted) => {
                keep(daemon, credentials, &admitted.files, admitted.unlock_key)?;
                tell_roots(&admitted.files);
                tracing::info!(role = %admitted.role, "certificate renewed");
                // The certificate that replaces an expired one is for the same key, so request another one for a new
                // key. If this fails, the next renewal replaces the key.
                if expired.is_some()
                    && let Ok(fresh) = admission::renew(address, credentials).await
                {
                    keep(daemon, credentials, &fresh.files, fresh.unlock_key)?;
                    tell_roots(&fresh.files);
                }
                return Ok(());
            }
            Err(error) => last = Some(error),
        }
    }
    Err(last.map_or(MembershipError::NotIn, MembershipError::from))
}

/// Stores and uses a new certificate.
fn keep(
    daemon: &Daemon,
    credentials: &Credentials,
    files: &CertificateFiles,
    unlock_key: Option<UnlockKey>,
) -> Result<(), FilesError> {
    // With autolock, a new manager's key must never be stored unencrypted.
    if let Some(key) = unlock_key.filter(|_| daemon.data.locked_by().is_none()) {
        daemon.data.lock_by(key)?;
    }
    daemon.data.save_certificates(files)?;
    daemon.data.drop_idle_lock()?;
    Ok(credentials.replace(&files.root, &files.chain, &files.key)?)
}

/// Issues a new certificate for this manager itself.
///
/// # Errors
///
/// If the manager has no state, or the certificate cannot be stored.
pub async fn certify_itself(daemon: &Daemon, manager: &Manager, identity: &Identity) -> Result<(), MembershipError> {
    if !manager.wait_for_cluster(STATE_TIMEOUT).await {
        let text = "the certificate has expired, and this manager does not have the cluster's key";
        return Err(MembershipError::Refused(text.into()));
    }
    let request = ca::request()?;
    let issued = manager.issue_to_self(&request.csr).map_err(|e| MembershipError::Refused(e.to_string()))?;
    let files = CertificateFiles { root: issued.root, chain: issued.chain, key: request.key };
    keep(daemon, &identity.credentials, &files, issued.unlock_key)?;
    tracing::info!("this manager's certificate had expired; it has issued another one for itself");
    Ok(())
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn renewal_falls_between_half_and_four_fifths_of_the_life() {
        let due = |from, to, chance| due_between(TimestampMs(from), TimestampMs(to), chance).0;
        assert_eq!(due(1_000_000, 2_000_000, 0), 1_500_000);
        assert_eq!(due(1_000_000, 2_000_000, u16::MAX), 1_800_000);
        assert_eq!(due(2_000_000, 1_000_000, 7), 2_000_000);
    }
}
