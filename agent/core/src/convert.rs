//! Conversions between the session protocol's messages and the state machine's types.

use std::sync::Arc;

use runyard_proto::agent as wire;
use runyard_types::{Cause, DurationMs, Outcome, ProjectName, WorkerKey, lease_holds};

use crate::{DesiredSet, DesiredSetVersion, DesiredWorker, ReportedPhase, Tombstone, WorkerStatus};

/// A decoded desired set, plus the wire data that the core itself does not use.
#[derive(Debug)]
pub struct DecodedDesiredSet {
    pub set: DesiredSet,
    pub specs: Vec<(WorkerKey, Arc<wire::DesiredWorker>)>,
    /// Time that each worker with a tombstone (a stop order) may take to save a checkpoint, in ms.
    pub save_timeouts_ms: Vec<(WorkerKey, u64)>,
}

/// Decodes a desired set received from the leader, skipping entries with malformed keys.
pub fn parse_desired_set(set: wire::DesiredSet) -> DecodedDesiredSet {
    let version = DesiredSetVersion { generation: set.generation, index: set.index };
    let mut specs = Vec::new();
    let mut workers = Vec::new();
    for worker in set.workers {
        let Some(key) = parse_key(&worker.project, &worker.key) else { continue };
        let is_single_node = worker.spec.as_ref().is_none_or(|spec| spec.nnodes <= 1);
        // `go` means that the whole gang is prepared. A worker without a gang needs no such signal.
        let may_start = worker.go || is_single_node;
        // `after` names the worker whose resources this one waits for, if any.
        let predecessor = match worker.after.as_str() {
            "" => None,
            text => match parse_key(&worker.project, text) {
                Some(predecessor) => Some(predecessor),
                // Starting it without knowing its predecessor could allocate the same resources
                // twice.
                None => continue,
            },
        };

        let lease_ms = worker.spec.as_ref().and_then(usable_lease_ms);
        workers.push(DesiredWorker {
            key: key.clone(),
            may_start,
            started: worker.started,
            predecessor,
            lease_ms,
        });
        specs.push((key, Arc::new(worker)));
    }

    let mut save_timeouts_ms = Vec::new();
    let tombstones = set.tombstones.into_iter().filter_map(|tombstone| {
        let key = parse_key(&tombstone.project, &tombstone.key)?;
        save_timeouts_ms.push((key.clone(), tombstone.save_ms));
        Some(Tombstone { key, reason: tombstone.reason, grace_ms: tombstone.grace_ms })
    });
    let tombstones = tombstones.collect();
    DecodedDesiredSet { set: DesiredSet { version, workers, tombstones }, specs, save_timeouts_ms }
}

/// Returns how long an exclusive worker may run after an acknowledged heartbeat.
fn usable_lease_ms(spec: &wire::WorkerSpec) -> Option<u64> {
    // The usable part is shorter than the lease, so that the worker has stopped when it expires.
    (spec.lease_ms > 0).then(|| lease_holds(DurationMs(spec.lease_ms), DurationMs(spec.grace_ms)).0)
}

/// Parses a worker key. A malformed key is a coordinator bug: it is logged and skipped, and the
/// rest of the set still applies.
fn parse_key(project: &str, text: &str) -> Option<WorkerKey> {
    let parsed = ProjectName::new(project).map_err(|error| error.to_string());
    let parsed = parsed
        .and_then(|project| WorkerKey::parse(&project, text).map_err(|error| error.to_string()));
    match parsed {
        Ok(key) => Some(key),
        Err(error) => {
            tracing::error!(key = text, error, "skipping malformed worker key");
            None
        }
    }
}

/// Copies a worker's phase, port and outcome into its report.
pub fn write_status(report: &mut wire::WorkerReport, status: &WorkerStatus) {
    report.phase = phase_to_wire(status.phase) as i32;
    if status.port != 0 {
        report.port = u32::from(status.port);
    }
    report.result = status.outcome.as_ref().map(outcome_to_wire);
}

fn phase_to_wire(phase: ReportedPhase) -> wire::Phase {
    match phase {
        ReportedPhase::Preparing => wire::Phase::Preparing,
        ReportedPhase::Prepared => wire::Phase::Prepared,
        ReportedPhase::Running => wire::Phase::Running,
        ReportedPhase::Publishing => wire::Phase::Publishing,
        ReportedPhase::Finished => wire::Phase::Finished,
        ReportedPhase::Released => wire::Phase::Released,
    }
}

fn outcome_to_wire(outcome: &Outcome) -> wire::Result {
    match outcome {
        Outcome::Succeeded => wire::Result { succeeded: true, ..wire::Result::default() },
        Outcome::Ended { cause, reason } => {
            wire::Result { succeeded: false, cause: (*cause).into(), reason: reason.clone() }
        }
    }
}

/// Converts a wire result to an `Outcome`. Unknown causes become `Cause::Error`.
pub fn outcome_from_wire(result: &wire::Result) -> Outcome {
    if result.succeeded {
        return Outcome::Succeeded;
    }

    let cause = Cause::parse(&result.cause).unwrap_or(Cause::Error);
    Outcome::Ended { cause, reason: result.reason.clone() }
}
