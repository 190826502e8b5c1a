//! Tries commands on a copy of the state, for checks and previews.

use rswarm_types::command::{Body, Caller, Command};
use rswarm_types::{RequestId, TimestampMs};

use crate::{Applied, State};

impl State {
    /// Applies a command as the next log entry would. Call this only on a copy.
    pub fn try_out(&mut self, body: Body, wall: TimestampMs) -> Applied {
        self.try_out_at(body, self.now(), wall)
    }

    /// Like [`Self::try_out`], at a later cluster time.
    pub fn try_out_at(&mut self, body: Body, at: TimestampMs, wall: TimestampMs) -> Applied {
        let command = Command {
            at,
            wall,
            request: RequestId::default(),
            caller: Caller::default(),
            needs_level: body.needs_level(),
            asked: None,
            author: None,
            body,
        };
        self.apply(self.index() + 1, &command, [0; 32])
    }
}
