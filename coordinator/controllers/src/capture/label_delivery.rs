//! Keeps track of when labels last came, and of the older rows that were stored since.

use std::collections::BTreeSet;

use runyard_blobs::TreeListing;
use runyard_capture::file_span;
use runyard_capture_job::JobOutcome;
use runyard_state::entity::LabelDelivery;
use runyard_types::TimestampMs;

use super::next_version::VersionBasis;

/// Returns the capture's record after a job, if it changes. `trees` are the base and the new version.
pub(super) fn after_job(
    basis: &VersionBasis,
    outcome: &JobOutcome,
    trees: &[Option<TreeListing>; 2],
) -> Option<LabelDelivery> {
    let previous = basis.capture.label_delivery.as_ref();
    // Feedback that waits for more rows is joined again. A time in the future is from a wrong clock.
    if let Some(at) = sent_at(outcome, basis.now)
        && previous.is_none_or(|it| it.at < at || it.at >= basis.now)
    {
        return Some(LabelDelivery { at, late_files: BTreeSet::new() });
    }

    let [base, tree] = trees;
    let next = with_late_files(previous?, base.as_ref(), tree.as_ref()?);
    (Some(&next) != previous).then_some(next)
}

/// Returns when the newest of a job's labels came. An empty table says that nothing has happened,
/// and counts. One in which no label finds a row may be a broken export, and does not.
fn sent_at(outcome: &JobOutcome, now: TimestampMs) -> Option<TimestampMs> {
    match (&outcome.report, outcome.newest_feedback) {
        (Some(table), _) if table.matched > 0 || table.unmatched == 0 => Some(now),
        (_, received) => received.map(|received| received.min(now)),
    }
}

/// Returns `previous` with the late files of `tree`, which was made from `base` without new labels.
fn with_late_files(
    previous: &LabelDelivery,
    base: Option<&TreeListing>,
    tree: &TreeListing,
) -> LabelDelivery {
    let known = BTreeSet::from_iter(base.into_iter().flat_map(file_names));
    let late = file_names(tree)
        .filter(|name| !known.contains(name) || previous.late_files.contains(*name))
        .filter(|name| file_span(name).is_some_and(|span| span.first_ms <= previous.at.0));
    LabelDelivery { at: previous.at, late_files: late.map(str::to_owned).collect() }
}

fn file_names(tree: &TreeListing) -> impl Iterator<Item = &str> {
    tree.files.iter().map(|file| file.path.as_str())
}
