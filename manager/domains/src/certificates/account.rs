//! The keys that all names share: the account at the ACME authority, and the root of the internal authority.

use rswarm_store::State;
use rswarm_types::cluster::RootCa;
use rswarm_types::edge::certificate::{Account, EdgeChange, EdgeKeys};
use rswarm_types::edge::table::Confidential;

use super::keeper::{Keeper, Stop};
use super::{Access, AcmeError, Cluster, ErrorKind};
use crate::pki;

/// Returns the root of the internal authority, and creates it at the first use.
///
/// # Errors
/// Returns the reason if the root cannot be stored.
pub async fn root(cluster: &dyn Cluster) -> Result<RootCa, String> {
    let (state, _) = cluster.view();
    let known = keys(&state);
    if let Some(root) = known.root {
        return Ok(root);
    }
    let root = pki::new_root(state.cluster().ok_or("there is no cluster yet")?.id, cluster.wall())?;
    let stored = cluster.store(EdgeChange::SetKeys(Box::new(EdgeKeys { root: Some(root.clone()), ..known }))).await;
    stored.map(|()| root).or_else(|error| keys(&cluster.view().0).root.ok_or(error))
}

impl Keeper<'_> {
    /// Returns the access to the authority at `directory`, with a registered account. Its key is stored first, so that
    /// a new leader finds the same account. `used` gets the account, also after an error.
    pub(super) async fn registered(&self, directory: &str, used: &mut Account) -> Result<Access, Stop> {
        let _turn = self.account_lock.lock().await;
        self.check_hold(directory)?;
        let (mut state, _) = self.cluster.view();
        let mut known = access(&state)?;
        if known.account.key.0.is_empty() {
            self.put_account(&state, Account { key: pki::new_key()?, ..known.account }).await?;
            state = self.cluster.view().0;
            known = access(&state)?;
            if known.account.key.0.is_empty() {
                return Err(Stop::NotStored("this manager's state does not contain the account's key yet".into()));
            }
        }
        if known.account.directory != directory {
            return Err(Stop::NotStored("the cluster uses another authority now".into()));
        }
        used.clone_from(&known.account);
        if known.account.url.is_empty() || known.account.email != known.settings.email {
            known.account.url = self.authority.register(&known).await?;
            known.account.email.clone_from(&known.settings.email);
            self.put_account(&state, known.account.clone()).await?;
            used.clone_from(&known.account);
        }
        Ok(known)
    }

    /// Makes the next step register again, unless another name has already replaced the dead account.
    pub(super) async fn replace_account(&self, dead: &Account, error: &AcmeError) -> Result<(), Stop> {
        let _turn = self.account_lock.lock().await;
        let (state, _) = self.cluster.view();
        if access(&state)?.account != *dead {
            return Ok(());
        }
        tracing::warn!(account = dead.url, reason = error.reason, "replacing the ACME account");
        let key = if error.kind == ErrorKind::AccountClosed { pki::new_key()? } else { dead.key.clone() };
        self.put_account(&state, Account { directory: dead.directory.clone(), key, ..Account::default() }).await
    }

    async fn put_account(&self, state: &State, account: Account) -> Result<(), Stop> {
        let mut keys = keys(state);
        keys.accounts.retain(|other| other.directory != account.directory);
        keys.accounts.push(account);
        self.store(EdgeChange::SetKeys(Box::new(keys))).await
    }
}

/// Returns the access to the current authority. The account has no key if the cluster has never used the authority.
pub(super) fn access(state: &State) -> Result<Access, String> {
    let settings = state.cluster().map(|cluster| cluster.spec.edge.acme.clone()).unwrap_or_default();
    let secret = |name: &str| match name {
        "" => Ok(Confidential::default()),
        name => crate::secret(state, name).cloned().map(Confidential),
    };
    let directory = settings.directory().to_owned();
    let known = keys(state).accounts.into_iter().find(|account| account.directory == directory);
    let account = known.unwrap_or(Account { directory, ..Account::default() });
    Ok(Access { eab: secret(&settings.eab)?, dns: secret(&settings.dns)?, account, settings })
}

fn keys(state: &State) -> EdgeKeys {
    state.edge_keys().map(|keys| keys.as_ref().clone()).unwrap_or_default()
}
