//! Finds the worker whose failure ended a gang, among those that failed because of it.
//!
//! A *peer* here is another worker of the gang.

use runyard_proto::agent::WorkerReport;
use runyard_state::entity::RankError;
use runyard_support::truncate_with_ellipsis;
use runyard_types::states::Cause;

/// Limits on the error that the replicated state stores.
const LINES_MAX: usize = 24;
const LINE_BYTES_MAX: usize = 500;
/// An agent reports a lost peer five seconds late, so an error that was logged within this time of
/// that worker's end is not a result of stopping the gang.
const BEFORE_STOP_MS: u64 = 4_000;

/// How a worker ended. Earlier variants are more likely the cause, whatever the hosts' clocks say.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
pub(super) enum FailureKind {
    /// A device fault makes the others fail, often before its own worker ends.
    DeviceFault,
    /// So does a shutdown, whose signal ends some of the worker's processes sooner than others.
    HostShutdown,
    OwnFailure,
    /// The worker had logged an error, but its peers exited sooner.
    StoppedAfterError,
    /// The worker failed because it lost its connection to another rank.
    LostPeer,
    Stopped,
}

/// Returns the report of the worker that failed first, or `None` if all have succeeded.
pub(super) fn first_failure<'a>(
    reports: impl Iterator<Item = &'a WorkerReport> + Clone,
) -> Option<(&'a WorkerReport, FailureKind)> {
    let failed =
        reports.filter(|report| report.result.as_ref().is_some_and(|result| !result.succeeded));
    let victims =
        failed.clone().filter(|report| failure_kind(report, None) == FailureKind::LostPeer);
    let stop_ms = victims.map(|report| ended_ms(report).saturating_add(BEFORE_STOP_MS)).min();
    failed.map(|report| (report, failure_kind(report, stop_ms))).min_by_key(|(report, kind)| {
        (*kind, report.logged_error.as_ref().map_or_else(|| ended_ms(report), |error| error.at_ms))
    })
}

/// Classifies a worker's end. `stop_ms` is the latest time at which an error cannot result from
/// stopping the gang, or `None` if that is unknown.
fn failure_kind(report: &WorkerReport, stop_ms: Option<u64>) -> FailureKind {
    let cause = report.result.as_ref().and_then(|result| Cause::parse(&result.cause));
    match (cause, &report.logged_error) {
        // `struck` describes the device fault that hit the worker, if any.
        _ if !report.struck.is_empty() => FailureKind::DeviceFault,
        _ if report.exit.as_ref().is_some_and(|exit| exit.by_host_shutdown) => {
            FailureKind::HostShutdown
        }
        (Some(Cause::Cancelled), Some(error))
            if !error.is_lost_peer && Some(error.at_ms) <= stop_ms =>
        {
            FailureKind::StoppedAfterError
        }
        (Some(Cause::Cancelled), _) => FailureKind::Stopped,
        (Some(Cause::Failure), Some(error)) if error.is_lost_peer => FailureKind::LostPeer,
        (Some(Cause::Failure | Cause::Error) | None, _) => FailureKind::OwnFailure,
    }
}

/// A worker without an exit status failed through Runyard's fault, and counts as the earliest.
fn ended_ms(report: &WorkerReport) -> u64 {
    report.exit.as_ref().map_or(0, |exit| exit.ended_ms)
}

/// Returns the error in a worker's log, in its stored form.
pub(super) fn rank_error(report: &WorkerReport) -> Option<Box<RankError>> {
    let error = report.logged_error.as_ref().filter(|error| !error.lines.is_empty())?;
    let lines =
        error.lines.iter().take(LINES_MAX).map(|line| truncate_with_ellipsis(line, LINE_BYTES_MAX));
    Some(Box::new(RankError { rank: error.rank, lines: lines.collect() }))
}

#[cfg(test)]
mod tests {
    use runyard_proto::agent::{Exit, LoggedError, Result as WorkerResult};

    use super::*;

    /// `lost_peer` is `None` for a worker that logged no error.
    fn ended(cause: &str, at_ms: u64, lost_peer: Option<bool>) -> WorkerReport {
        let error = |is_lost_peer| LoggedError { at_ms, is_lost_peer, ..LoggedError::default() };
        WorkerReport {
            result: Some(WorkerResult { cause: cause.into(), ..WorkerResult::default() }),
            exit: Some(Exit { ended_ms: at_ms, ..Exit::default() }),
            logged_error: lost_peer.map(error),
            ..WorkerReport::default()
        }
    }

    #[test]
    fn lost_peer_is_the_cause_only_if_no_other_worker_failed_before_the_stop() {
        let victim = ended("failure", 1_000, Some(true));
        for (other, expected) in [
            (ended("failure", 9_000, None), FailureKind::OwnFailure),
            (ended("cancelled", 2_000, Some(false)), FailureKind::StoppedAfterError),
            (ended("cancelled", 9_000, Some(false)), FailureKind::LostPeer),
            (ended("cancelled", 1, None), FailureKind::LostPeer),
        ] {
            let found = first_failure([&victim, &other].into_iter());
            assert_eq!(found.map(|(_, kind)| kind), Some(expected), "{other:?}");
        }
    }

    #[test]
    fn host_shutdown_is_the_cause_although_a_peer_failed_sooner() {
        let exit = Some(Exit { ended_ms: 9_000, by_host_shutdown: true, ..Exit::default() });
        let reports =
            [ended("failure", 1_000, None), WorkerReport { exit, ..ended("error", 0, None) }];
        assert_eq!(
            first_failure(reports.iter()).map(|(_, kind)| kind),
            Some(FailureKind::HostShutdown)
        );
    }

    #[test]
    fn logged_error_does_not_turn_a_requested_stop_into_a_failure() {
        let stopped = [ended("cancelled", 1, Some(false)), ended("cancelled", 2, Some(true))];
        assert_eq!(first_failure(stopped.iter()).map(|(_, kind)| kind), Some(FailureKind::Stopped));
    }
}
