//! The worker's copy of its orders.

use rswarm_types::assignment::Assignments;
use rswarm_types::delta::{Digests, EncodedOrders};
use rswarm_types::session::Down;

const MISMATCH: &str = "the manager's changes do not match its previous orders";

/// A worker's latest orders. The worker keeps them between sessions, so that the next manager can leave out known rows.
#[derive(Debug, Default)]
pub struct Received {
    orders: Option<Assignments>,
    digests: Digests,
}

impl Received {
    /// Returns the digests with which the worker opens a session.
    pub fn digests(&self) -> Digests {
        self.digests
    }

    /// Applies a message with orders, and returns the complete orders. `is_first` marks the first one of a session.
    ///
    /// # Errors
    /// If the message is not valid or does not continue the last one. The next session then starts from nothing.
    pub fn follow(&mut self, message: Down, is_first: bool) -> Result<Assignments, String> {
        let last = std::mem::take(self);
        let Down::Orders(encoded) = message else { return Err(MISMATCH.into()) };
        let (base, digests) = (last.base_of(&encoded, is_first), encoded.digests);
        let delta = super::changes(*encoded).map_err(|error| error.to_string())?;
        let orders = base.and_then(|base| delta.apply(base)).ok_or(MISMATCH)?;
        *self = Self { orders: Some(orders.clone()), digests };
        Ok(orders)
    }

    /// Returns the rows to which a message applies, or `None` if the worker does not have them.
    fn base_of(self, next: &EncodedOrders, is_first: bool) -> Option<Assignments> {
        let Some(kept) = next.kept else { return self.orders.filter(|_| !is_first) };
        let (last, mut base) = (self.orders.unwrap_or_default(), Assignments::default());
        if kept.peers != 0 {
            base.peers = (kept.peers == self.digests.peers).then_some(last.peers)?;
        }
        if kept.endpoints != 0 {
            let is_known = kept.endpoints == self.digests.endpoints;
            (base.services, base.endpoints) = is_known.then_some((last.services, last.endpoints))?;
        }
        if kept.edge != 0 {
            base.edge = (kept.edge == last.edge.version).then_some(last.edge)?;
        }
        Some(base)
    }
}
