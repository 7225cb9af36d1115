//! Determines an attempt's outcome from its workers' final reports.

use std::collections::BTreeSet;

use runyard_blobs::StoreError;
use runyard_proto::agent::{Phase, WorkerReport};
use runyard_state::entity::{
    Attempt, ResolvedInput, ResolvedSource, TaskResult, Worker, WorkerPhase,
};
use runyard_state::{FinishAttempt, State, StopAttempt};
use runyard_types::{AttemptKey, Cause, Outcome, WorkerKey};

use super::first_failure::{FailureKind, first_failure, rank_error};
use super::outputs::{CollectOutputsError, WorkerOutputs, collect_outputs};
use super::{checkpoints, convert, devices, node_faults, reads, size_limits};
use crate::context::LeaderContext;
use crate::metric_summary::complete_result;
use crate::private_server::UNOPENED_MODEL_WARNING;

/// The action to take when a worker ends.
pub(super) enum FinishAction {
    Finish(Box<FinishAttempt>),
    StopOthers(StopAttempt),
    /// A transient store error prevents checking the outputs, so retry later.
    RetryLater,
}

/// Decides what happens after worker `key` has ended. The attempt finishes once every worker has a
/// result, and a gang takes the outcome of the worker that failed first.
pub(super) fn finish(
    ctx: &impl LeaderContext,
    state: &State,
    key: &WorkerKey,
    attempt: &Attempt,
) -> Option<FinishAction> {
    let reports: Vec<Option<WorkerReport>> = (0..attempt.workers.len() as u32)
        .map(|rank| {
            ctx.soft_state().worker_report(&WorkerKey { attempt: key.attempt.clone(), rank })
        })
        .map(|report| {
            report
                .filter(|report| report.phase >= Phase::Finished as i32 && report.result.is_some())
        })
        .collect();
    let (failed, failure_kind) = first_failure(reports.iter().flatten()).unzip();

    if reports.iter().any(Option::is_none) {
        let failed = failed?;
        let reason = failed.result.as_ref().map(|result| result.reason.clone()).unwrap_or_default();
        return attempt.stop.is_none().then(|| {
            FinishAction::StopOthers(StopAttempt {
                attempt: key.attempt.clone(),
                cause: Cause::Error,
                reason: size_limits::truncate_reason(&format!(
                    "worker {} ended: {reason}",
                    failed.key
                )),
                requeue: false,
            })
        });
    }

    let failed_key = failed.map(|report| report.key.clone());
    let final_reports: Vec<WorkerReport> = reports.into_iter().flatten().collect();
    // The report that decides the outcome: that of the first failure, or else of rank 0.
    let decisive = final_reports
        .iter()
        .find(|report| Some(&report.key) == failed_key.as_ref())
        .or_else(|| final_reports.first())?;
    let device_fault = &decisive.struck;
    let mut outcome = match convert::outcome(decisive.result.as_ref()?) {
        // The worker was stopped because the others had ended, but its device fault was the cause.
        Outcome::Ended { cause: Cause::Cancelled, .. } if !device_fault.is_empty() => {
            Outcome::Ended { cause: Cause::Error, reason: device_fault.clone() }
        }
        _ if failure_kind == Some(FailureKind::StoppedAfterError) => Outcome::Ended {
            cause: Cause::Failure,
            reason: "a rank raised an error, and the others lost their connections to it".into(),
        },
        reported => reported,
    };

    let (mut result, outputs_by_rank) = merge_results(&final_reports).unwrap_or_else(|reason| {
        outcome = Outcome::Ended { cause: Cause::Failure, reason };
        Default::default()
    });
    complete_result(state, &key.attempt, attempt, &final_reports, &mut result);
    result.device_kinds = server_device_kinds(state, &key.attempt).unwrap_or_default();
    result.has_misread_inputs = final_reports.iter().any(|report| report.has_misread_inputs);
    // A server that loads its model lazily may have got no request from a command that failed.
    if outcome == Outcome::Succeeded && decisive.has_unopened_model {
        result.has_unopened_model = true;
        result.warning = match result.warning.as_str() {
            "" => UNOPENED_MODEL_WARNING.to_owned(),
            others => format!("{UNOPENED_MODEL_WARNING}; {others}"),
        };
    }
    if outcome == Outcome::Succeeded {
        match collect_outputs(ctx, state, &key.attempt.task, outputs_by_rank, &mut result) {
            Ok(()) => {}
            Err(CollectOutputsError::EndsAttempt(end)) => outcome = end,
            // The attempt was cancelled, so its outputs are not needed and its devices should be
            // released.
            Err(CollectOutputsError::Transient(error))
                if is_cancelled(attempt) && !matches!(*error, StoreError::Pending) =>
            {
                outcome = Outcome::Ended { cause: Cause::Cancelled, reason: String::new() };
            }
            // The store is still at work in the background, which is no failure.
            Err(CollectOutputsError::Transient(error)) if error.is_pending() => {
                return Some(FinishAction::RetryLater);
            }
            Err(CollectOutputsError::Transient(error)) => {
                tracing::error!(
                    attempt = %key.attempt, error = &error as &dyn std::error::Error,
                    "failed to look up attempt outputs; will retry"
                );
                return Some(FinishAction::RetryLater);
            }
        }
    }

    if let Some(warning) =
        checkpoints::checkpoint_warning(state, &key.attempt, attempt, &final_reports)
    {
        result.warning = match result.warning.as_str() {
            "" => warning,
            existing => format!("{existing}; {warning}"),
        };
    }

    // If a stop was requested, that is the reason for the end, regardless of the exit status.
    if let (Some(stop), Outcome::Ended { cause, reason }) = (&attempt.stop, &mut outcome)
        && (final_reports.len() == 1
            || *cause == Cause::Cancelled
            || attempt.hang_that_caused_stop().is_some())
    {
        *cause = stop.cause;
        reason.clone_from(&stop.reason);
    } else {
        result.rank_error = rank_error(decisive);
    }

    let decisive_rank = final_reports.iter().position(|report| report.key == decisive.key);
    if let Some(worker) = decisive_rank.and_then(|rank| attempt.workers.get(rank)) {
        node_faults::excuse_failure(state, &key.attempt.task, &worker.node, &mut outcome);
    }

    size_limits::limit_result(&mut outcome, &mut result);
    result.reads = reads::task_reads(state, &key.attempt, &final_reports);
    Some(FinishAction::Finish(Box::new(FinishAttempt {
        attempt: key.attempt.clone(),
        outcome,
        exit: decisive.exit.as_ref().map(|exit| convert::exit_report(exit, decisive.log_end)),
        decisive_rank: decisive_rank.map(|rank| rank as u32),
        result,
        log_ends: final_reports
            .iter()
            .zip(&attempt.workers)
            .map(|(report, worker)| log_end(report, worker))
            .collect(),
        device_usage: devices::device_usage(&final_reports),
    })))
}

/// Returns the kinds of device on which an evaluation's server ran. They are part of the result, so
/// that a gate knows them after a cache hit.
fn server_device_kinds(state: &State, key: &AttemptKey) -> Option<BTreeSet<String>> {
    let (task, attempt) = state.attempt(key)?;
    let stage = state.run(&key.task.project, key.task.run()?)?.definition_of(task)?;
    let worker = attempt.workers.first().filter(|_| stage.server.is_some())?;
    if worker.devices.is_empty() {
        return Some(BTreeSet::from(["CPU".to_owned()]));
    }

    let devices = state.nodes.get(&worker.node)?.devices.iter();
    Some(
        devices.filter(|it| worker.devices.contains(&it.uuid)).map(|it| it.model.clone()).collect(),
    )
}

/// Returns the offset at which a worker's log ends, or `u64::MAX` if that is unknown.
///
/// A worker that started but has no exit status has lost its shim, and its agent closes the log
/// explicitly. A worker that never started has no log, and its agent may have reported that long
/// before the rest of the gang ended.
fn log_end(report: &WorkerReport, worker: &Worker) -> u64 {
    let has_started = worker.phase >= WorkerPhase::Running || report.started_ms > 0;
    if has_started && report.exit.is_none() { u64::MAX } else { report.log_end }
}

/// Merges the results of all workers. Also returns each worker's contribution to the outputs.
fn merge_results(reports: &[WorkerReport]) -> Result<(TaskResult, WorkerOutputs), String> {
    let mut merged = TaskResult::default();
    let mut outputs_by_rank = WorkerOutputs::new();
    for (rank, report) in reports.iter().enumerate() {
        let part = convert::task_result(report).map_err(|status| status.message().to_owned())?;
        for (name, output) in part.outputs {
            outputs_by_rank.entry(name).or_default().push((rank, output));
        }

        for (name, value) in part.metrics {
            merged.metrics.entry(name).or_insert(value);
        }
        for (name, value) in part.values {
            merged.values.entry(name).or_insert(value);
        }
        if merged.summary.is_empty() {
            merged.summary = part.summary;
        }
        // No other warning matters more than that the result may be wrong.
        if merged.warning.is_empty() || report.has_misread_inputs {
            merged.warning = part.warning;
        }
        merged.unverified_mounts.extend(part.unverified_mounts);
        merged.rungs = merged.rungs.take().or(part.rungs);
    }
    Ok((merged, outputs_by_rank))
}

/// Returns whether the attempt was cancelled, so that its results are no longer wanted.
pub(super) fn is_cancelled(attempt: &Attempt) -> bool {
    attempt.stop.as_ref().is_some_and(|stop| stop.cause == Cause::Cancelled)
}

/// Returns whether, on every node, the attempt read the inputs that its cache key names: its mounts
/// matched their fingerprints, no shared input was read as zeros,
/// and the objects of its streamed inputs were unchanged.
pub(super) fn inputs_matched(ctx: &impl LeaderContext, state: &State, key: &AttemptKey) -> bool {
    let Some((task, attempt)) = state.attempt(key) else { return false };
    let is_mount = |input: &ResolvedInput| matches!(input.source, ResolvedSource::Mount { .. });
    let has_mounts = task.inputs.iter().any(is_mount);

    let all_matched = (0..attempt.workers.len() as u32).all(|rank| {
        let worker = WorkerKey { attempt: key.clone(), rank };
        ctx.soft_state().worker_report(&worker).map_or(!has_mounts, |report| {
            !report.has_misread_inputs && (report.mounts_held || !has_mounts)
        })
    });
    if !all_matched && task.content_key.is_some() {
        tracing::info!(attempt = %key, "result not cached: the inputs did not match its cache key");
    }
    all_matched
}
