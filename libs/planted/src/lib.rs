//! Planted bugs: deliberate faults in product code, enabled one at a time to prove that the simulation finds them.
//!
//! Product code asks [`planted`] at the place where such a bug would be. Without the cargo feature `planted-bugs` that
//! function is a constant `false`, and nothing can enable a bug. Only `tests/simulation` turns the feature on.

/// A bug that can be planted in consensus, in the state machine or in the agent.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Bug {
    /// What is written to the log counts as durable before it is synced.
    AckBeforeSync,
    /// Who takes itself for the leader answers reads without asking a majority.
    StaleRead,
    /// An entry that replaces another at the start leaves what followed that one.
    SuffixKept,
    /// A snapshot is named in the log before it is said there that its entries are committed.
    SnapshotBeyondLog,
    /// A directory is taken on in a generation that is over.
    GenerationForgotten,
    /// An attempt in whose place another is put gets no tombstone, should its node come back.
    LostFence,
    /// A device that is held is given away again.
    DoublePlacement,
    /// The state's clock follows a wall clock that is put back.
    TimeGoesBack,
    /// An attempt that was cancelled counts as failed, and is tried again.
    CancelForgotten,
    /// The archive takes a run that went on meanwhile.
    ArchiveDropsLive,
    /// An idempotency key is forgotten while it is still accepted.
    KeyForgotten,
    /// `apply` does something new as soon as the program is new.
    UngatedChange,
    /// A worker that runs when a tombstone names it runs on.
    TombstoneIgnored,
    /// A deploy stage after a gate serves the model that the alias points to when it starts.
    AliasResolvedLate,
    /// The alias stays on a release that stopped short of production.
    FailedReleaseStaysChampion,
    /// No run counts as older than another.
    OlderReleaseWins,
    /// A rollback does not keep out other weights from the same sources.
    RollbackByWeightsOnly,
    /// A release that waits for a person is never superseded.
    WaitingReleaseBlocks,
    /// A deploy stage with `code:` makes a new revision when any file changes.
    UnchangedReleaseDeploys,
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
