//! Enables the bugs of `runyard-planted` by name, and tells whether a history detects them.

use std::cell::Cell;

use runyard_planted::Bug;
#[cfg(feature = "planted-bugs")]
use runyard_planted::plant;

use crate::admin_actions::has_releases;
use crate::summary::{InvariantViolation, SimOptions};
use crate::turns;
use crate::world::run;

const BUGS: [(&str, Bug); 22] = [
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
    ("alias-resolved-late", Bug::AliasResolvedLate),
    ("failed-release-stays-champion", Bug::FailedReleaseStaysChampion),
    ("older-release-wins", Bug::OlderReleaseWins),
    ("rollback-by-weights-only", Bug::RollbackByWeightsOnly),
    ("waiting-release-blocks", Bug::WaitingReleaseBlocks),
    ("unchanged-release-deploys", Bug::UnchangedReleaseDeploys),
    ("production-not-compared", Bug::ProductionNotCompared),
    ("empty-revision-stays-warm", Bug::EmptyRevisionStaysWarm),
    ("release-gets-no-turn", Bug::ReleaseGetsNoTurn),
];

/// The names that [`detect`] accepts.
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

/// Returns the violation with which a history detects the named bug. It does not count if the
/// history also fails without the bug, or if a bug of one release rule trips another check.
pub fn detect(name: &str, options: SimOptions) -> Option<InvariantViolation> {
    let (_, bug) = BUGS.into_iter().find(|(known, _)| *known == name)?;
    if matches!(bug, Bug::EmptyRevisionStaysWarm | Bug::ReleaseGetsNoTurn) {
        return detect_in_turns(bug, options);
    }
    let rule = release_rule(bug);
    if rule.is_some() && !has_releases(options.seed) {
        return None;
    }

    match bug {
        // Only coordinators that run the next version have this bug.
        Bug::UngatedChange => IS_UNGATED.set(true),
        bug => plant(Some(bug)),
    }
    let result = run(options);
    plant(None);
    IS_UNGATED.set(false);

    let violation = result.err()?;
    let is_expected =
        rule.is_none_or(|rule| violation.what.starts_with(&format!("release rule {rule}:")));
    (is_expected && run(options).is_ok()).then_some(violation)
}

fn detect_in_turns(bug: Bug, options: SimOptions) -> Option<InvariantViolation> {
    plant(Some(bug));
    let result = turns::run(options.seed);
    plant(None);

    let what = result.err()?;
    turns::run(options.seed).ok()?;
    Some(InvariantViolation { options, step: 0, at_ms: 0, what })
}

#[cfg(not(feature = "planted-bugs"))]
fn plant(_: Option<Bug>) {
    panic!("planted bugs need `--features planted-bugs`");
}

/// Returns the number of the release rule that `bug` breaks.
fn release_rule(bug: Bug) -> Option<u8> {
    match bug {
        Bug::AliasResolvedLate | Bug::ProductionNotCompared => Some(1),
        Bug::FailedReleaseStaysChampion => Some(2),
        Bug::OlderReleaseWins => Some(3),
        Bug::RollbackByWeightsOnly => Some(4),
        Bug::WaitingReleaseBlocks => Some(5),
        Bug::UnchangedReleaseDeploys => Some(6),
        _ => None,
    }
}

/// Sets whether the coordinator that applies the next entries runs the next version.
pub(crate) fn run_as(is_next: bool) {
    if IS_UNGATED.get() {
        plant(is_next.then_some(Bug::UngatedChange));
    }
}
