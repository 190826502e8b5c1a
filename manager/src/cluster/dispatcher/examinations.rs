//! Requests examinations from nodes and waits for the results.

use std::sync::Arc;

use rswarm_types::examination::{Examination, ExamineRequest};
use rswarm_types::session::Down;
use tokio::sync::Semaphore;

use super::{NoReply, Replies, Sessions};

use crate::cluster::consensus::peers::EXAMINE_TIMEOUT;

/// Maximum number of simultaneous runs of `rswarm doctor`. More runs would influence each other's measurements.
const DIAGNOSES_AT_ONCE: usize = 2;

/// Examinations that are running. Clones share them.
#[derive(Clone, Debug)]
pub struct Examinations {
    pub replies: Replies<Examination>,
    /// Limits the number of simultaneous runs of `rswarm doctor`.
    pub places: Arc<Semaphore>,
}

impl Default for Examinations {
    fn default() -> Self {
        Self { replies: Replies::default(), places: Arc::new(Semaphore::new(DIAGNOSES_AT_ONCE)) }
    }
}

impl Examinations {
    /// Examines a node whose session is with this manager, and waits for the result.
    ///
    /// # Errors
    /// Returns an error if the node's session is not with this manager, or if the node does not reply in time.
    pub async fn ask(&self, sessions: &Sessions, request: ExamineRequest) -> Result<Examination, NoReply> {
        let key = (request.run, request.node);
        self.replies.ask(sessions, key, Down::Examine(Box::new(request)), EXAMINE_TIMEOUT).await
    }
}
