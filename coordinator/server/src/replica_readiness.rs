//! Says which replicas users see as ready.

use runyard_proto::agent::RevisionReport;
use runyard_state::entity::{Revision, Task};
use runyard_types::Protocol;

/// Returns whether a replica takes work, or is in the rotation of one of the reporting gateways.
pub(crate) fn is_ready(revision: &Revision, replica: &Task, reports: &[RevisionReport]) -> bool {
    let Some(attempt) = replica.running_attempt() else { return false };
    let task = replica.key.to_string();
    let is_in_rotation = |report: &RevisionReport| match report.replicas.as_slice() {
        // A gateway of release 0.2.0 reports only on the whole revision.
        [] => report.ready,
        replicas => replicas
            .iter()
            .any(|health| health.ready && health.attempt == attempt.number && health.task == task),
    };

    revision.has_passed_ready_check(replica)
        && (revision.spec.protocol == Protocol::None || reports.iter().any(is_in_rotation))
}
