//! Decides from the gateways' reports whether a revision has shown enough to go on.

use runyard_proto::agent::RevisionReport;
use runyard_state::entity::{MissingEvidence, Revision};
use runyard_support::truncate_with_ellipsis;

/// The requests that a revision must answer well to be proven, unless `min-requests` is higher. By
/// then the watch has caught a revision that fails a large share of them.
const PROOF_REQUESTS: u64 = 100;
/// The name of the signal whose samples may come long after their requests.
const FEEDBACK: &str = "feedback";
const REASON_BYTES_MAX: usize = 500;

/// Returns what keeps the revision's current step from ending.
pub(super) fn missing_for_step(
    revision: &Revision,
    reports: &[RevisionReport],
) -> Option<MissingEvidence> {
    if !revision.step()?.has_traffic() {
        return None;
    }

    blind_signal(revision, reports).or_else(|| {
        let required = revision.spec.options.min_requests?;
        let reason = format!(
            "it has answered fewer than {required} requests well in this step (`min-requests`)"
        );
        (sum(reports, |report| report.step_successes) < required.into())
            .then_some(MissingEvidence { reason, is_blind: false })
    })
}

/// Returns a watched signal of which no gateway has a sample, although the revision has traffic.
pub(super) fn blind_signal(
    revision: &Revision,
    reports: &[RevisionReport],
) -> Option<MissingEvidence> {
    let signals = || reports.iter().flat_map(|report| &report.signals);
    let has_samples = |name: &str| {
        signals().any(|signal| {
            signal.name == name && signal.samples > 0 && signal.blind_reason.is_empty()
        })
    };
    let options = &revision.spec.options;
    let awaits_feedback = options.min_requests.is_some();

    let blind = signals().find(|signal| {
        !signal.blind_reason.is_empty()
            && (signal.name != FEEDBACK || awaits_feedback)
            && !has_samples(&signal.name)
    })?;
    let reason = format!("the watch gets no sample of {}: {}", blind.name, blind.blind_reason);
    let reason = truncate_with_ellipsis(&reason, REASON_BYTES_MAX);
    Some(MissingEvidence { reason, is_blind: true })
}

/// Returns whether the revision has answered enough requests well to be proven.
pub(super) fn has_enough_successes(revision: &Revision, reports: &[RevisionReport]) -> bool {
    let required = PROOF_REQUESTS.max(revision.spec.options.min_requests.unwrap_or(0).into());
    sum(reports, |report| report.watched_successes) >= required
}

/// Adds up one of the gateways' counters.
pub(super) fn sum(reports: &[RevisionReport], count: fn(&RevisionReport) -> u64) -> u64 {
    reports.iter().map(count).fold(0, u64::saturating_add)
}
