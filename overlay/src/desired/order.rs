//! Assigns a position in an nftables map to each backend. Backends keep their positions if possible, so that a change
//! affects few elements of the map.

use std::collections::{BTreeMap, BTreeSet};
use std::net::IpAddr;

use rswarm_types::TaskId;
use rswarm_types::sort::CollectExt;

use super::pools::{Backend, Frontend};

/// The backends of each virtual address and published port, in the order of their positions in the kernel's nftables
/// maps.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct Slots {
    pub virtual_addresses: BTreeMap<IpAddr, Vec<IpAddr>>,
    pub published: BTreeMap<Frontend, Vec<Backend>>,
}

/// Returns the wanted backends, which keep their previous positions if possible. New backends fill the gaps. If gaps
/// remain, the last backends move there.
pub fn settle<T: Copy + Ord>(before: &[T], wanted: &[T]) -> Vec<T> {
    let all: BTreeSet<T> = wanted.iter().copied().collect_tree();
    let had: BTreeSet<T> = before.iter().copied().collect_tree();
    let mut new = wanted.iter().copied().filter(|one| !had.contains(one));
    let mut slots: Vec<Option<T>> =
        before.iter().map(|one| if all.contains(one) { Some(*one) } else { new.next() }).collect();
    slots.extend(new.map(Some));
    let mut at = 0;
    while at < slots.len() {
        if slots[at].is_some() {
            at += 1;
        } else {
            slots.swap_remove(at);
        }
    }
    slots.into_iter().flatten().collect()
}

/// Maximum number of backends per virtual address that a container knows. Each one takes about 60 bytes of kernel
/// memory in each container, and a single container cannot make use of more.
pub const KNOWN_MAX: usize = 256;

/// Selects the backends that containers on this node know. The selection differs between nodes, so that all backends
/// are used equally, and a change affects only a few nodes.
pub fn known<T>(node: u16, backends: Vec<T>, task: impl Fn(&T) -> TaskId) -> Vec<T> {
    let parts = backends.len().div_ceil(KNOWN_MAX).next_power_of_two() as u64;
    if parts == 1 {
        return backends;
    }
    // Together, `parts` consecutive nodes know all backends. The next `parts` nodes divide the backends differently.
    let (round, part) = (u64::from(node) / parts, u64::from(node) % parts);
    backends.into_iter().filter(|backend| shuffled(task(backend), round) % parts == part).collect()
}

/// Returns a pseudo-random number for a task and a round, which is the same on all nodes (last step of splitmix64).
fn shuffled(task: TaskId, round: u64) -> u64 {
    let folded = (task.0 ^ task.0 >> 64) as u64;
    let mut number = folded ^ round.wrapping_mul(0x9e37_79b9_7f4a_7c15);
    number = (number ^ number >> 30).wrapping_mul(0xbf58_476d_1ce4_e5b9);
    number = (number ^ number >> 27).wrapping_mul(0x94d0_49bb_1331_11eb);
    number ^ number >> 31
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn each_container_gets_a_subset_of_many_backends_and_all_are_used_evenly() {
        let tasks = |count: u128| (0..count).map(|n| TaskId(n << 70 | n)).collect::<Vec<_>>();
        let on = |node, count| known(node, tasks(count), |task| *task);
        assert_eq!(on(7, KNOWN_MAX as u128), tasks(KNOWN_MAX as u128));
        for first in [0, 64, 640] {
            let mut all: Vec<_> = (first..first + 64).flat_map(|node| on(node, 10_000)).collect();
            assert_eq!(all.len(), 10_000);
            all.sort_unstable();
            assert_eq!(all, tasks(10_000));
        }
        let sizes: Vec<usize> = (0..64).map(|node| on(node, 10_000).len()).collect();
        assert!(sizes.iter().all(|size| (100..KNOWN_MAX).contains(size)), "{sizes:?}");
        assert_ne!(on(0, 10_000), on(64, 10_000));
        let changed = (0..64).filter(|node| on(*node, 10_000) != on(*node, 10_001));
        assert_eq!(changed.count(), 1);
    }

    #[test]
    fn few_slots_change_and_none_is_lost_or_doubled() {
        for (before, wanted, expected) in [
            (vec![], vec![1, 2, 3], vec![1, 2, 3]),
            (vec![3, 1, 2], vec![1, 2, 3], vec![3, 1, 2]),
            // A backend is removed, and the last one takes its position.
            (vec![1, 2, 3, 4], vec![1, 3, 4], vec![1, 4, 3]),
            // A backend is replaced.
            (vec![1, 2, 3], vec![1, 3, 9], vec![1, 9, 3]),
            // A backend is added.
            (vec![5, 6], vec![4, 5, 6], vec![5, 6, 4]),
            (vec![1, 2, 3], vec![3], vec![3]),
            (vec![1, 2], vec![], vec![]),
        ] {
            assert_eq!(settle(&before, &wanted), expected, "{before:?} -> {wanted:?}");
        }
    }
}
