//! The bugs that can be planted in the product, in builds with assertions: all but releases.

#[cfg(debug_assertions)]
pub(crate) use with::run_as;
#[cfg(debug_assertions)]
pub use with::{NAMES, plant, weed};

/// The program that applies the next entries is the next version, or is not.
#[cfg(not(debug_assertions))]
pub(crate) fn run_as(_is_next: bool) {}

#[cfg(debug_assertions)]
mod with {
    use std::cell::Cell;

    use runyard_agent_core::planted::{Bug as InAgent, plant as in_agent};
    use runyard_consensus::planted::{Bug as InConsensus, plant as in_consensus};
    use runyard_state::planted::{Bug as InState, plant as in_state};

    #[derive(Debug, Clone, Copy)]
    enum Bug {
        Agent(InAgent),
        Consensus(InConsensus),
        State(InState),
    }

    const ALL: [Bug; 13] = [
        Bug::Consensus(InConsensus::AckBeforeSync),
        Bug::Consensus(InConsensus::StaleRead),
        Bug::State(InState::LostFence),
        Bug::State(InState::DoublePlacement),
        Bug::Consensus(InConsensus::SuffixKept),
        Bug::Consensus(InConsensus::SnapshotBeyondLog),
        Bug::State(InState::TimeGoesBack),
        Bug::Agent(InAgent::TombstoneIgnored),
        Bug::State(InState::CancelForgotten),
        Bug::State(InState::ArchiveDropsLive),
        Bug::State(InState::KeyForgotten),
        Bug::State(InState::UngatedChange),
        Bug::Consensus(InConsensus::GenerationForgotten),
    ];
    /// In the order of `ALL`.
    pub const NAMES: [&str; 13] = [
        "ack-before-sync",
        "stale-read",
        "lost-fence",
        "double-placement",
        "suffix-kept",
        "snapshot-beyond-log",
        "time-goes-back",
        "tombstone-ignored",
        "cancel-forgotten",
        "archive-drops-live",
        "key-forgotten",
        "ungated-change",
        "generation-forgotten",
    ];

    std::thread_local! {
        static IS_UNGATED: Cell<bool> = const { Cell::new(false) };
    }

    /// Puts the bug of that name into all that this thread simulates; `false` if there is none of that name.
    pub fn plant(name: &str) -> bool {
        let Some(at) = NAMES.iter().position(|known| *known == name) else { return false };
        match ALL[at] {
            Bug::Agent(bug) => in_agent(Some(bug)),
            Bug::Consensus(bug) => in_consensus(Some(bug)),
            // Only those who run the next program have it.
            Bug::State(InState::UngatedChange) => IS_UNGATED.set(true),
            Bug::State(bug) => in_state(Some(bug)),
        }
        true
    }

    /// Takes out whatever was put in.
    pub fn weed() {
        in_agent(None);
        in_consensus(None);
        in_state(None);
        IS_UNGATED.set(false);
    }

    pub(crate) fn run_as(is_next: bool) {
        if IS_UNGATED.get() {
            in_state(is_next.then_some(InState::UngatedChange));
        }
    }
}
