//! A bug that is put in on purpose, to show that the simulation finds its like. It is in no program that is built without
//! assertions, as those are that people install.

/// Where such a bug would live.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Bug {
    /// A worker that runs when a tombstone names it runs on.
    TombstoneIgnored,
}

#[cfg(debug_assertions)]
std::thread_local! {
    static PLANTED: std::cell::Cell<Option<Bug>> = const { std::cell::Cell::new(None) };
}

/// Puts a bug into all agents of this thread, or takes it out again.
#[cfg(debug_assertions)]
pub fn plant(bug: Option<Bug>) {
    PLANTED.set(bug);
}

#[cfg(debug_assertions)]
pub(crate) fn planted(bug: Bug) -> bool {
    PLANTED.get() == Some(bug)
}

#[cfg(not(debug_assertions))]
pub(crate) fn planted(_: Bug) -> bool {
    false
}
