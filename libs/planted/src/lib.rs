//! Planted bugs: deliberate faults in product code, enabled one at a time to prove that the simulation finds them.
//!
//! Product code asks [`planted`] at the place where such a bug would be. Without the cargo feature `planted-bugs` that
//! function is a constant `false`, and nothing can enable a bug. Only `tests/simulation` turns the feature on.

/// A bug that can be planted in consensus, in the state machine, in the leader or in the agent.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Bug {
    /// A WAL write is acknowledged as durable without an fsync.
    AckBeforeSync,
    /// A peer that believes it is the leader serves reads without confirmation from a majority.
    StaleRead,
    /// During WAL replay, an entry that overwrites another does not truncate the entries after it.
    SuffixKept,
    /// The WAL records a snapshot before the commit index that covers it.
    SnapshotBeyondLog,
    /// A peer starts with a configured generation that is lower than its data directory's.
    GenerationForgotten,
    /// An abandoned attempt gets no tombstone, so it is not stopped when its node reconnects.
    LostFence,
    /// A device that is already allocated is allocated again.
    DoublePlacement,
    /// The state's clock moves backwards when the wall clock does.
    TimeGoesBack,
    /// A cancelled attempt counts as failed, and is retried.
    CancelForgotten,
    /// A run is archived although it has pending work, or has changed since it was copied.
    ArchiveDropsLive,
    /// An idempotency key is forgotten while it is still accepted.
    KeyForgotten,
    /// A new binary changes the behaviour of `apply` without waiting for a new state version.
    UngatedChange,
    /// The agent does not stop a running worker when it receives its tombstone.
    TombstoneIgnored,
    /// A deploy stage after a gate serves the model that the alias points to when it starts.
    AliasResolvedLate,
    /// The alias stays on a release that failed to reach production.
    FailedReleaseStaysChampion,
    /// A deploy stage replaces a release in production against which its model has not passed.
    ProductionNotCompared,
    /// Releases are not ordered, so an older run can replace a newer run's release.
    OlderReleaseWins,
    /// A rollback blocks only the same weights, not others built from the same sources.
    RollbackByWeightsOnly,
    /// A release that waits for a person is never superseded.
    WaitingReleaseBlocks,
    /// A deploy stage with `code:` makes a new revision when any file changes.
    UnchangedReleaseDeploys,
    /// A replaced revision stays warm although it has no replica.
    EmptyRevisionStaysWarm,
    /// A new revision gets only idle GPUs, however long it waits.
    ReleaseGetsNoTurn,
}

#[cfg(feature = "planted-bugs")]
std::thread_local! {
    static PLANTED: std::cell::Cell<Option<Bug>> = const { std::cell::Cell::new(None) };
}

/// Enables `bug` on the current thread in place of any other. `None` disables it.
#[cfg(feature = "planted-bugs")]
pub fn plant(bug: Option<Bug>) {
    PLANTED.set(bug);
}

/// Returns whether `bug` is enabled on the current thread.
#[cfg(feature = "planted-bugs")]
#[inline]
pub fn planted(bug: Bug) -> bool {
    PLANTED.get() == Some(bug)
}

/// Returns `false`: this build has no planted bugs.
#[cfg(not(feature = "planted-bugs"))]
#[inline]
pub const fn planted(_: Bug) -> bool {
    false
}
