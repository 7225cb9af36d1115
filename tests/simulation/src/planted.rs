//! Enables the bugs of `runyard-planted` by name.

use std::cell::Cell;

use runyard_planted::Bug;

const BUGS: [(&str, Bug); 13] = [
    ("ack-before-sync", Bug::AckBeforeSync),
    ("stale-read", Bug::StaleRead),
    ("lost-fence", Bug::LostFence),
    ("double-placement", Bug::DoublePlacement),
    ("suffix-kept", Bug::SuffixKept),
    ("snapshot-beyond-log", Bug::SnapshotBeyondLog),
    ("time-goes-back", Bug::TimeGoesBack),
    ("tombstone-ignored", Bug::TombstoneIgnored),
    ("cancel-forgotten", Bug::CancelForgotten),
    ("archive-drops-live", Bug::ArchiveDropsLive),
    ("key-forgotten", Bug::KeyForgotten),
    ("ungated-change", Bug::UngatedChange),
    ("generation-forgotten", Bug::GenerationForgotten),
];

/// The names that [`plant`] accepts.
pub const NAMES: [&str; BUGS.len()] = {
    let mut names = [""; BUGS.len()];
    let mut at = 0;
    while at < names.len() {
        names[at] = BUGS[at].0;
        at += 1;
    }
    names
};

std::thread_local! {
    static IS_UNGATED: Cell<bool> = const { Cell::new(false) };
}

/// Enables the named bug for all simulations on this thread. Returns `false` if the name is
/// unknown.
pub fn plant(name: &str) -> bool {
    match BUGS.into_iter().find(|(known, _)| *known == name) {
        // Only coordinators that run the next version have this bug.
        Some((_, Bug::UngatedChange)) => IS_UNGATED.set(true),
        Some((_, bug)) => runyard_planted::plant(Some(bug)),
        None => return false,
    }
    true
}

/// Disables any planted bug.
pub fn weed() {
    runyard_planted::plant(None);
    IS_UNGATED.set(false);
}

/// Sets whether the coordinator that applies the next entries runs the next version.
pub(crate) fn run_as(is_next: bool) {
    if IS_UNGATED.get() {
        runyard_planted::plant(is_next.then_some(Bug::UngatedChange));
    }
}
