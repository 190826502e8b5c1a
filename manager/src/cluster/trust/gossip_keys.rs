//! Rotates the gossip keys.
//!
//! A new key becomes the primary one after all nodes have received it. The previous primary key is kept until the next
//! rotation. When a node is removed, all keys that it knows are replaced within half a second.

use std::time::Duration;

use rswarm_types::cluster::{GOSSIP_KEY_BYTES, GossipKey, GossipKeys};
use rswarm_types::command::Body;
use rswarm_types::limits::{GOSSIP_KEY_PERIOD_MS, GOSSIP_KEY_STEP_MS};
use rswarm_types::units::TimestampMs;

/// Time that nodes have to receive a new key before the keys that a removed node knows are deleted.
const CUT_STEP: Duration = Duration::from_millis(250);

/// Returns the next step of the rotation, if it is due. `removed` is the time at which a node was last removed, if this
/// was recently. `fresh` returns 128 random bits.
///
/// Nodes with a session receive a new key within moments, so waiting for a fixed time between the steps is enough.
pub fn next_step(
    known: &GossipKeys,
    removed: Option<TimestampMs>,
    now: TimestampMs,
    fresh: impl FnMut() -> u128,
) -> Option<Body> {
    let step = |keys, primary| Some(Body::SetGossipKeys { since: known.changed, keys, primary });
    let Some(newest) = known.keys.last() else {
        return step(vec![make(1, fresh)], 1);
    };
    let age = now.since(known.changed);
    let is_pending = newest.id != known.primary;
    if let Some(removed) = removed
        && (!is_pending || age >= CUT_STEP)
    {
        // Nodes without a session receive the keys when they open one.
        let knows_newest = known.changed <= removed;
        let kept = if is_pending { newest } else { known.keys.iter().find(|key| key.id == known.primary)? };
        if knows_newest {
            return step(vec![kept.clone(), make(newest.id.checked_add(1)?, fresh)], kept.id);
        }
        if is_pending {
            return step(vec![newest.clone()], newest.id);
        }
    }
    if is_pending {
        // Keep the previous primary key. It decrypts messages that are still in transit, and messages from nodes
        // without a session.
        let kept = known.keys.iter().filter(|key| key.id >= known.primary).cloned().collect();
        return if age >= Duration::from_millis(GOSSIP_KEY_STEP_MS) { step(kept, newest.id) } else { None };
    }
    if age < Duration::from_millis(GOSSIP_KEY_PERIOD_MS) {
        return None;
    }
    let mut keys = known.keys.clone();
    keys.push(make(newest.id.checked_add(1)?, fresh));
    step(keys, known.primary)
}

fn make(id: u32, mut fresh: impl FnMut() -> u128) -> GossipKey {
    let mut secret = [0; GOSSIP_KEY_BYTES];
    for half in secret.chunks_exact_mut(16) {
        half.copy_from_slice(&fresh().to_be_bytes());
    }
    GossipKey { id, secret }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn at(known: &mut GossipKeys, ms: u64) -> (Vec<u32>, u32) {
        with_removal(known, None, ms)
    }

    /// Performs the step that is due at this time, if any.
    fn with_removal(known: &mut GossipKeys, removed: Option<u64>, ms: u64) -> (Vec<u32>, u32) {
        let now = TimestampMs(ms);
        let mut drawn = u128::from(ms);
        let fresh = || {
            drawn += 1;
            drawn
        };
        if let Some(Body::SetGossipKeys { since, keys, primary }) =
            next_step(known, removed.map(TimestampMs), now, fresh)
        {
            assert_eq!(since, known.changed);
            *known = GossipKeys { keys, primary, changed: now };
        }
        (known.keys.iter().map(|key| key.id).collect(), known.primary)
    }

    #[test]
    fn a_key_is_distributed_before_it_encrypts_and_decrypts_long_after() {
        let mut known = GossipKeys::default();
        let period = GOSSIP_KEY_PERIOD_MS;
        for (ms, ids, primary) in [
            (1, vec![1], 1),
            (period, vec![1], 1),
            (period + 1, vec![1, 2], 1),
            (period + GOSSIP_KEY_STEP_MS, vec![1, 2], 1),
            (period + GOSSIP_KEY_STEP_MS + 1, vec![1, 2], 2),
            (2 * period, vec![1, 2], 2),
            (3 * period, vec![1, 2, 3], 2),
            (3 * period + GOSSIP_KEY_STEP_MS, vec![2, 3], 3),
        ] {
            assert_eq!(at(&mut known, ms), (ids, primary), "at {ms} ms");
        }
        assert_ne!(known.keys[0].secret, known.keys[1].secret);
        assert_ne!(known.keys[0].secret[..16], known.keys[0].secret[16..]);
    }

    #[test]
    fn keys_of_a_removed_node_are_out_of_use_within_half_a_second() {
        let start = GOSSIP_KEY_PERIOD_MS;
        let mut known = GossipKeys::default();
        for (removed, ms, ids, primary) in [
            (None, 1, vec![1], 1),
            // After a removal, all nodes first receive a new key. Then the old one is deleted.
            (Some(start - 1), start, vec![1, 2], 1),
            (Some(start - 1), start + 249, vec![1, 2], 1),
            (Some(start - 1), start + 250, vec![2], 2),
            (Some(start - 1), start + 3_000_000, vec![2], 2),
            // Another node is removed during the replacement, and already knows the new key. The replacement starts
            // again.
            (Some(start + 4_000_000), start + 4_000_010, vec![2, 3], 2),
            (Some(start + 4_000_100), start + 4_000_110, vec![2, 3], 2),
            (Some(start + 4_000_100), start + 4_000_260, vec![3, 4], 3),
            (Some(start + 4_000_100), start + 4_000_510, vec![4], 4),
            (Some(start + 4_000_100), start + 4_000_511, vec![4], 4),
        ] {
            assert_eq!(with_removal(&mut known, removed, ms), (ids, primary), "at {ms} ms");
        }
    }
}
