//! Lets one request find what another request provides. Clients send the requests of a build in any order.

use std::collections::BTreeMap;
use std::time::Duration;

use tokio::sync::watch;

/// Maximum time to wait for the other request. Clients send both at once, but a busy machine may delay one.
const ARRIVAL_WITHIN: Duration = Duration::from_secs(30);

/// Values by the ids that clients choose. Clones share the values.
#[derive(Clone)]
pub struct Registry<T>(watch::Sender<BTreeMap<String, T>>);

/// Removes a value from its registry when dropped.
pub struct Registered<T> {
    registry: Registry<T>,
    id: String,
}

impl<T> Default for Registry<T> {
    fn default() -> Self {
        Self(watch::Sender::default())
    }
}

impl<T: Clone> Registry<T> {
    /// Adds a value until the result is dropped. Returns `None` if the id is in use.
    pub fn add(&self, id: &str, value: T) -> Option<Registered<T>> {
        let is_new = self.0.send_if_modified(|all| !all.contains_key(id) && all.insert(id.to_owned(), value).is_none());
        is_new.then(|| Registered { registry: self.clone(), id: id.to_owned() })
    }

    pub fn get(&self, id: &str) -> Option<T> {
        self.0.borrow().get(id).cloned()
    }

    /// Waits for a value. Returns `None` if it does not arrive in time.
    pub async fn wait(&self, id: &str) -> Option<T> {
        let mut all = self.0.subscribe();
        let found = tokio::time::timeout(ARRIVAL_WITHIN, all.wait_for(|all| all.contains_key(id))).await;
        found.ok()?.ok()?.get(id).cloned()
    }
}

impl<T> Drop for Registered<T> {
    fn drop(&mut self) {
        self.registry.0.send_modify(|all| drop(all.remove(&self.id)));
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[tokio::test(start_paused = true)]
    async fn a_value_is_available_from_registration_until_its_owner_drops_it() {
        let registry = Registry::default();
        let (found, registered) = tokio::join!(registry.wait("a"), async { registry.add("a", 1) });
        assert_eq!(found, Some(1));
        assert!(registry.add("a", 2).is_none());
        assert_eq!(registry.get("a"), Some(1));
        drop(registered);
        assert_eq!(registry.wait("a").await, None);
    }
}
