//! The state of one worker, which its host, its link and gossip share.

use std::net::IpAddr;
use std::sync::{Arc, Mutex, MutexGuard, OnceLock, PoisonError};

use rswarm_hollow::{Counts, View};
use rswarm_types::assignment::Assignments;
use rswarm_types::cluster::GossipKeys;
use rswarm_types::{ClusterId, NodeId};

pub struct Node {
    pub number: u32,
    /// Set when the worker has joined.
    pub identity: OnceLock<(ClusterId, NodeId)>,
    facts: Mutex<Facts>,
}

#[derive(Default)]
pub struct Facts {
    /// Manager of the session, once it has sent orders.
    pub manager: Option<IpAddr>,
    pub attempts: u64,
    pub lost: u64,
    /// The value of `attempts` when a manager sent the worker away, until it has orders again or the move has failed.
    pub moved_at: Option<u64>,
    pub messages: u64,
    pub started: u64,
    pub stopped: u64,
    pub keys: GossipKeys,
    /// Latest orders of a complete worker.
    pub orders: Option<Arc<Assignments>>,
}

impl Node {
    pub fn new(number: u32) -> Self {
        Self { number, identity: OnceLock::new(), facts: Mutex::default() }
    }

    pub fn address(&self) -> IpAddr {
        rswarm_hollow::address(self.number).into()
    }

    pub fn facts(&self) -> MutexGuard<'_, Facts> {
        lock(&self.facts)
    }

    /// Counts an attempt to connect. A moved session counts as lost if it needs a second one.
    pub fn note_attempt(&self) {
        let mut facts = self.facts();
        let before = facts.attempts;
        if facts.moved_at.take_if(|at| *at < before).is_some() {
            facts.lost += 1;
        }
        facts.attempts += 1;
    }

    /// Counts the start or the stop of a container.
    pub fn note_running(&self, is_running: bool) {
        let mut facts = self.facts();
        facts.started += u64::from(is_running);
        facts.stopped += u64::from(!is_running);
    }

    pub fn add_to(&self, counts: &mut Counts) {
        let facts = self.facts();
        if let Some(manager) = facts.manager {
            *counts.sessions.entry(manager).or_default() += 1;
        }
        counts.attempts += facts.attempts;
        counts.lost += facts.lost;
        counts.moving += u64::from(facts.moved_at.is_some() && facts.manager.is_none());
        counts.messages += facts.messages;
        counts.started += facts.started;
        counts.stopped += facts.stopped;
    }

    pub fn view(&self) -> Option<View> {
        let orders = self.facts().orders.clone()?;
        Some(View::of(&orders))
    }
}

pub fn lock<T>(mutex: &Mutex<T>) -> MutexGuard<'_, T> {
    mutex.lock().unwrap_or_else(PoisonError::into_inner)
}
