//! Converts the replays of a deployment's revisions to response messages.

use prost::Message as _;
use runyard_blobs::BlobStore;
use runyard_proto::v1;
use runyard_state::State;
use runyard_state::entity::{Deployment, Replay, ReplayCounts, ReplayOutcome, Revision};

/// The number of replays whose details one response has.
const DETAILED_REPLAYS_MAX: usize = 3;

/// Returns a revision's report without its details.
pub(super) fn report(revision: &Revision) -> Option<v1::ReplayReport> {
    let mut replay = Replay::clone(revision.progress.replay.as_deref()?);
    if replay.outcome == ReplayOutcome::Running && !revision.state.is_rolling() {
        replay.outcome = ReplayOutcome::Interrupted;
        replay.note = "the rollout ended first".to_owned();
    }

    let ReplayCounts { requests, failed, failed_by_both, fixed, changed, uncompared, retried } =
        replay.counts;
    Some(v1::ReplayReport {
        outcome: replay.outcome.as_str().to_owned(),
        summary: replay.summary(),
        old_revision: replay.old_revision,
        requests,
        failed,
        failed_by_both,
        fixed,
        changed,
        uncompared,
        retried,
        details: None,
    })
}

/// Adds the failures and changed answers to the newest reports in `view`.
pub(super) fn add_details(
    store: &BlobStore,
    state: &State,
    deployment: &Deployment,
    view: &mut v1::Deployment,
) {
    let reports = view.revisions.iter_mut().rev();
    let reports = reports.filter_map(|shown| Some((shown.number, shown.replay.as_mut()?)));

    for (number, report) in reports.take(DETAILED_REPLAYS_MAX) {
        let Some(revision) = deployment.revision(number) else { continue };
        let Some(digest) = state.replay_details(&deployment.project, revision) else {
            if revision.progress.replay.as_ref().is_some_and(|replay| replay.details.is_some()) {
                report.summary += "; its details have expired";
            }
            continue;
        };

        let blob = store.get_blob(&deployment.project, &digest).ok();
        report.details = blob.and_then(|blob| v1::ReplayDetails::decode(blob).ok());
        if report.details.is_none() {
            report.summary += "; its details cannot be read now";
        }
    }
}
