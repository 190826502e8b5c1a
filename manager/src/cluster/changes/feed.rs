//! Tells subscribers which objects have changed since they last looked. It does not say how they changed.

use std::sync::{Arc, Mutex, MutexGuard, PoisonError, Weak};

use rswarm_api::events::EventLog;
use rswarm_store::Changed;
use tokio::sync::Notify;

/// Collects changes for one subscriber until it reads them.
#[derive(Debug, Default)]
pub struct Inbox {
    pending: Mutex<Changed>,
    woken: Notify,
    /// The subscriber only wants changes of nodes.
    only_nodes: bool,
    /// Selects the entries whose changes the subscriber wants; `None` = all.
    wants: Option<fn(&Changed) -> bool>,
}

impl Inbox {
    /// Waits for a change, and returns all changes since the last call.
    ///
    /// # Cancel safety
    /// If the call is cancelled, the changes stay in the inbox.
    pub async fn changed(&self) -> Changed {
        self.filled().await;
        self.take()
    }

    /// Waits for a change without removing it from the inbox.
    ///
    /// # Cancel safety
    /// This method changes nothing, so it can be cancelled at any time.
    pub async fn filled(&self) {
        while self.lock().is_empty() {
            self.woken.notified().await;
        }
    }

    /// Returns all changes since the last call, without waiting.
    pub fn take(&self) -> Changed {
        std::mem::take(&mut *self.lock())
    }

    fn put(&self, changed: &Changed) {
        if self.wants.is_some_and(|wants| !wants(changed)) {
            return;
        }
        let mut pending = self.lock();
        // The subscriber only waits while its inbox is empty.
        let was_empty = pending.is_empty();
        pending.merge(changed);
        drop(pending);
        if was_empty {
            self.woken.notify_one();
        }
    }

    fn lock(&self) -> MutexGuard<'_, Changed> {
        self.pending.lock().unwrap_or_else(PoisonError::into_inner)
    }
}

/// Distributes the changes of each log entry to all subscribers.
#[derive(Clone, Debug, Default)]
pub struct Feed {
    subscribers: Arc<Mutex<Vec<Weak<Inbox>>>>,
    /// Events for users.
    pub events: EventLog,
}

impl Feed {
    /// Adds a subscriber, which receives all changes from now on. Dropping the inbox ends the subscription.
    pub fn subscribe(&self) -> Arc<Inbox> {
        self.add(Inbox::default())
    }

    /// Like [`Feed::subscribe`], but only for changes of nodes.
    pub fn subscribe_to_nodes(&self) -> Arc<Inbox> {
        self.add(Inbox { only_nodes: true, ..Inbox::default() })
    }

    /// Like [`Feed::subscribe`], but only for the entries that `wants` selects.
    pub fn subscribe_if(&self, wants: fn(&Changed) -> bool) -> Arc<Inbox> {
        self.add(Inbox { wants: Some(wants), ..Inbox::default() })
    }

    fn add(&self, inbox: Inbox) -> Arc<Inbox> {
        let inbox = Arc::new(inbox);
        self.subscribers.lock().unwrap_or_else(PoisonError::into_inner).push(Arc::downgrade(&inbox));
        inbox
    }

    /// Sends changes to all subscribers. The state machine calls this after each entry.
    pub fn publish(&self, changed: &Changed) {
        if changed.is_empty() {
            return;
        }
        self.subscribers.lock().unwrap_or_else(PoisonError::into_inner).retain(|inbox| match inbox.upgrade() {
            Some(inbox) => {
                if !inbox.only_nodes {
                    inbox.put(changed);
                } else if !changed.nodes.is_empty() {
                    inbox.put(&Changed { nodes: changed.nodes.clone(), ..Changed::default() });
                }
                true
            }
            None => false,
        });
    }
}
