//! The invariants that protect managed volumes. The simulator switches each one off, to show that it would notice.

use std::cell::Cell;

/// An invariant of `docs/internals/design/volumes.md`.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Invariant {
    /// A node ignores orders that are older than its mark.
    IgnoresOldOrders,
    /// `Switch` needs the target's report for exactly this `Stop` entry.
    SwitchNeedsSeal,
    /// A receiver accepts only copies that are newer than its own, and none once it is the owner.
    AcceptsOnlyNewer,
    /// `Promote` waits until the old lease has expired.
    PromoteWaitsForLease,
    /// A former owner keeps its folders, unless `Switch` confirmed its seal.
    KeepsUnsealedData,
    /// A missing or outdated mark makes the group unconfirmed.
    NoticesLostDisk,
    /// A new era makes every group unconfirmed.
    DoubtsNewEra,
    /// `prune`, `stack rm` and `node rm` do not discard a managed volume.
    SurvivesRemovals,
    /// The groups of a round pause together.
    RoundPausesTogether,
    /// The tasks stop for a stack's restore only when all its groups are full.
    RestoreFillsAll,
    /// A stack's restore switches all its groups in one entry.
    RestoreSwitchesAll,
}

thread_local! {
    static SWITCHED_OFF: Cell<Option<Invariant>> = const { Cell::new(None) };
}

impl Invariant {
    pub const ALL: [Self; 8] = [
        Self::IgnoresOldOrders,
        Self::SwitchNeedsSeal,
        Self::AcceptsOnlyNewer,
        Self::PromoteWaitsForLease,
        Self::KeepsUnsealedData,
        Self::NoticesLostDisk,
        Self::DoubtsNewEra,
        Self::SurvivesRemovals,
    ];

    /// The barriers between the groups of a stack. [`Self::ALL`] has the invariants of one group.
    pub const BARRIERS: [Self; 3] = [Self::RoundPausesTogether, Self::RestoreFillsAll, Self::RestoreSwitchesAll];

    /// Returns whether the code must enforce the invariant. Always true outside the simulator.
    pub fn is_on(self) -> bool {
        !cfg!(debug_assertions) || SWITCHED_OFF.get() != Some(self)
    }

    /// Switches one invariant off on this thread, or none. It has no effect in a release build.
    pub fn switch_off(invariant: Option<Self>) {
        SWITCHED_OFF.set(invariant);
    }
}
