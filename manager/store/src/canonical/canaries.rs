//! Bytes of canaries and their updates.

use rswarm_types::service::{Tally, Trial, UpdateStatus};
use rswarm_types::spec::{Canary, CanaryTasks};

use super::Canonical;

records! {
    Canary { tasks, traffic_percent, duration, max_errors, header, cookie }
    Tally { requests, errors }
    Trial { is_promoted, since, counted_at, unanswered_at_start, canaries, old }
}

impl Canonical for CanaryTasks {
    fn write(&self, out: &mut Vec<u8>) {
        match self {
            Self::Count(count) => Some(*count).write(out),
            Self::All => None::<u32>.write(out),
        }
    }
}

impl Canonical for UpdateStatus {
    fn write(&self, out: &mut Vec<u8>) {
        let Self {
            state,
            message,
            started,
            last_slot,
            started_at,
            completed_at,
            failures,
            trial,
            rejected,
            placed,
            result,
            stop_grace,
        } = self;
        state.write(out);
        message.write(out);
        [started, last_slot, started_at, completed_at].into_iter().for_each(|time| time.write(out));
        failures.write(out);
        // Updates without canaries keep their digests.
        if trial.is_some() || !rejected.is_empty() {
            "canaries".write(out);
            trial.write(out);
            rejected.write(out);
        }
        if let Some(placed) = placed {
            "placed".write(out);
            placed.write(out);
        }
        if let Some(result) = result {
            "result".write(out);
            (*result == rswarm_types::message::UpdateResult::RolledBack).write(out);
        }
        if let Some(grace) = stop_grace {
            "stop_grace".write(out);
            grace.write(out);
        }
    }
}
