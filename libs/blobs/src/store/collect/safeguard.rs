//! Lets the model test remove one safeguard at a time, to show that it notices.

/// A measure without which collection would delete live data.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
#[cfg_attr(not(test), expect(dead_code, reason = "the model test plays the coordinator's part"))]
pub(super) enum Safeguard {
    /// An open guard protects what was used since it was taken.
    Guards,
    /// Eviction checks the chunks' last use again, under the index's lock.
    CheckAtEviction,
    /// No pack name is used twice.
    UniqueNames,
    /// A scan removes deleted packs from the index.
    DropVanished,
    /// A new leader removes condemned packs from its index.
    DropCondemned,
    /// A deletion is committed before it is sent.
    CommitBeforeDelete,
    /// A command is committed only in the term in which it was decided.
    TermFence,
}

#[cfg(test)]
thread_local! {
    pub(super) static REMOVED: std::cell::Cell<Option<Safeguard>> =
        const { std::cell::Cell::new(None) };
}

impl Safeguard {
    #[cfg(test)]
    pub(super) fn is_active(self) -> bool {
        REMOVED.get() != Some(self)
    }

    #[cfg(not(test))]
    pub(super) fn is_active(self) -> bool {
        true
    }
}
