//! Publishes a finished worker: uploads its outputs to the store and builds its result report.

mod outputs;
mod predictions;
mod report_files;
mod warnings;

use std::sync::Arc;

use runyard_agent_core::CoreInput;
use runyard_devices::health::WorkloadImpact;
use runyard_proto::agent::{WorkerReport, WorkerSpec};
use runyard_runtime::ExitReason;
use runyard_transport::task::blocking;
use runyard_types::{Cause, Outcome};

use self::outputs::{has_outputs, upload_outputs};
use self::report_files::{add_merged_metrics, read_stage_files, stage_file_sizes};
use self::warnings::add_warning;
use super::kept_files::{self, WorkerEnd};
use super::{
    WorkerContext, WorkerHandle, container, device_usage, directory, entrypoint, gpu_share,
    hub_cache, logged_error, metric_merge, mlflow_commit, model_opens, mount_checks, node_faults,
    outcome, outside_reads, private_server, reads, streamed_inputs,
};
use crate::checkpoints;
use crate::fault::WorkerFailure;
use crate::state_dir::AgentPaths;

/// Fast path: collects the result of a worker that left only an exit status, as most small ones do,
/// with a few small disk reads. Returns `None` if there is more to collect, or if these reads cannot
/// rule that out.
pub(crate) fn try_publish_inline(
    ctx: &WorkerContext,
    worker: &WorkerHandle,
    was_stop_requested: bool,
) -> Option<CoreInput> {
    let spec = worker.spec();
    if spec.checkpoints.is_some()
        || worker.server.is_some()
        || reads::is_pending(worker)
        || hub_cache::has_cache(&spec.inputs)
        || streamed_inputs::has_any(&spec)
        || !worker.uncommitted_points.is_empty()
        || outside_reads::is_possible(ctx, worker)
    {
        return None;
    }

    let mut report = WorkerReport { reads: reads::to_wire(worker), ..WorkerReport::default() };
    let outcome = determine_outcome(ctx, worker, &spec, was_stop_requested, &mut report).ok()?;
    if outcome != Outcome::Succeeded
        && (logged_error::is_possible(&spec, was_stop_requested, &report)
            || logged_error::broken_pipe::is_possible(&spec, &report)
            || !spec.image.is_empty()
            || node_faults::is_possible(ctx, worker))
    {
        return None;
    }
    if stage_file_sizes(&worker.workspace(&ctx.paths)) != [0; 3] {
        return None;
    }
    let no_outputs = spec.serve.is_some() || !has_outputs(&ctx.paths, worker, &spec);
    let has_mounts_to_verify =
        !was_stop_requested && spec.inputs.iter().any(|input| !input.mount_digest.is_empty());
    if outcome == Outcome::Succeeded && (has_mounts_to_verify || !no_outputs) {
        return None;
    }
    let end = WorkerEnd { has_succeeded: outcome == Outcome::Succeeded, was_stop_requested };
    report.has_files_to_keep = kept_files::check_quickly(&ctx.paths, worker, end)?;
    if end.has_succeeded && !kept_files::has_no_undeclared_files(&ctx.paths, worker) {
        return None;
    }
    if !metric_merge::has_nothing_to_merge(&ctx.paths, worker) {
        return None;
    }

    mark_unsynced_output(worker, &report);
    ctx.outbox.update_later(&worker.key, |current| merge_final_report(current, report));
    Some(CoreInput::Published { key: worker.key.clone(), outcome })
}

/// Marks the worker as unsynced if it left output that is not yet in the store. Its end is then
/// reported only once that output is durable.
pub(super) fn mark_unsynced_output(worker: &WorkerHandle, report: &WorkerReport) {
    let all_sealed = report.exit.is_some() && report.log_end <= worker.log_sealed_to();
    if !all_sealed || report.metrics_end > 0 {
        worker.set_unsynced();
    }
}

/// Collects a worker's result and sends it to the reconciler.
pub(crate) async fn publish(
    ctx: &Arc<WorkerContext>,
    worker: &Arc<WorkerHandle>,
    was_stop_requested: bool,
) {
    // A worker that is stopped without time for a checkpoint was cancelled. Its devices do not wait
    // for its final checkpoints, which are saved with its kept files.
    let is_cancelled = was_stop_requested
        && worker.checkpoint_grace_ms() == 0
        && checkpoints::requested_save_reason(&worker.folder(&ctx.paths)).is_none();
    // The first worker's last checkpoint may wait for this worker's outputs.
    let status = ctx.outbox.get(&worker.key).and_then(|report| report.checkpoint_status);
    let mut checkpoint_warning = None;
    if !is_cancelled || status.is_some_and(|status| status.outputs.is_some()) {
        let checkpoint_ctx = ctx.checkpoint_context(worker);
        checkpoints::save_checkpoints(&checkpoint_ctx).await;
        checkpoint_warning = checkpoints::final_warning(&checkpoint_ctx).await;
    }

    let has_unopened_model = model_opens::is_unopened(worker).await;
    let mut report = WorkerReport { has_unopened_model, ..WorkerReport::default() };
    let outcome = match collect_result(ctx, worker, was_stop_requested, &mut report).await {
        Ok(()) => Outcome::Succeeded,
        Err(fault) => {
            report.outputs.clear();
            // A worker that was asked to stop is reported as cancelled regardless, so keep the lost
            // shim as a warning.
            if was_stop_requested && let Some(reason) = worker.shim_lost_reason() {
                report.warning = reason;
            }
            let fault = entrypoint::name_skipped(ctx, worker, fault).await;
            node_faults::explain(ctx, worker, fault).await.outcome()
        }
    };
    reads::after_exit(ctx, worker).await;
    report.reads = reads::to_wire(worker);
    if let Some(checkpoint_warning) = checkpoint_warning {
        add_warning(&mut report, checkpoint_warning);
    }
    // Zeros may explain a failure, and they spoil the checkpoints of an attempt that will resume.
    if outcome != Outcome::Succeeded && !is_cancelled && !report.has_misread_inputs {
        for part in worker.with_server() {
            if let Some(warning) = outside_reads::warning(ctx, part).await {
                report.has_misread_inputs = true;
                add_warning(&mut report, warning);
            }
        }
    }

    let end = WorkerEnd { has_succeeded: outcome == Outcome::Succeeded, was_stop_requested };
    report.has_files_to_keep |= kept_files::check(&ctx.paths, worker, end).await;

    mlflow_commit::commit_points(ctx, worker).await;
    let is_saved = !report.outputs.is_empty() && save_report(&ctx.paths, worker, &report).await;
    // Nothing reads the code again, not even the next agent process, and the next worker may start now.
    if is_saved && !report.has_files_to_keep && worker.snapshot_copy().is_some() {
        let (ctx, worker) = (ctx.clone(), worker.clone());
        let _ = blocking(move || directory::hand_on_snapshot_copy(&ctx, &worker)).await;
    }
    mark_unsynced_output(worker, &report);
    ctx.outbox.update_later(&worker.key, |current| merge_final_report(current, report));
    ctx.inbox.send_input(CoreInput::Published { key: worker.key.clone(), outcome }).await;
}

/// Merges the final result into the worker's existing report.
pub(super) fn merge_final_report(current: &mut WorkerReport, result: WorkerReport) {
    current.exit = result.exit;
    current.outputs = result.outputs;
    current.metrics = result.metrics;
    current.rungs = result.rungs;
    current.objective = result.objective;
    current.logged_params = result.logged_params;
    current.values = result.values;
    current.summary = result.summary;
    current.warning = result.warning;
    // `mounts_held`: all mounts are unchanged. `mounts_unsure`: those that could not be verified.
    current.mounts_held = result.mounts_held;
    current.mounts_unsure = result.mounts_unsure;
    current.has_misread_inputs = result.has_misread_inputs;
    current.has_unopened_model = result.has_unopened_model;
    current.reads = result.reads;
    current.log_end = current.log_end.max(result.log_end);
    current.metrics_end = current.metrics_end.max(result.metrics_end);
    current.detail = result.detail;
    // The worker's device usage.
    current.used = result.used;
    current.logged_error = result.logged_error;
    current.has_files_to_keep = result.has_files_to_keep;
    // `struck` describes a device fault, which may have been reported while the worker ran.
    if !result.struck.is_empty() {
        current.struck = result.struck;
    }
    if result.started_ms > 0 {
        current.started_ms = result.started_ms;
    }
}

async fn collect_result(
    ctx: &Arc<WorkerContext>,
    worker: &Arc<WorkerHandle>,
    was_stop_requested: bool,
    report: &mut WorkerReport,
) -> Result<(), WorkerFailure> {
    let spec = worker.spec();
    let outcome = determine_outcome(ctx, worker, &spec, was_stop_requested, report)?;

    // Read metrics, values and the summary even after a failure, since they help to diagnose it.
    let stage_files_read = read_stage_files(&ctx.paths, worker, report).await;
    if !spec.preparation.is_empty()
        && let Some(warning) = report.values.remove(crate::built_in_stage::WARNING_VALUE)
    {
        add_warning(report, warning);
    }
    if let Err(fault) = add_merged_metrics(&ctx.paths, worker, was_stop_requested, report).await {
        add_warning(
            report,
            format!("failed to read TensorBoard, MLflow and W&B metrics: {}", fault.reason),
        );
    }
    if let Outcome::Ended { cause, reason } = outcome {
        if !was_stop_requested && let Some(failure) = hub_cache::failure(ctx, worker) {
            report.has_misread_inputs = true;
            return Err(failure);
        }
        logged_error::add_logged_error(&ctx.paths, worker, was_stop_requested, report).await;
        let reason = logged_error::broken_pipe::explain(&ctx.paths, worker, report, reason).await;
        return Err(match outcome::built_in_failure(&spec, report) {
            Some(described) if cause == Cause::Failure => described,
            _ => WorkerFailure { cause, reason },
        });
    }
    stage_files_read?;

    if spec.serve.is_some() {
        return Ok(());
    }
    if was_stop_requested && has_outputs(&ctx.paths, worker, &spec) {
        let reason = "asked to stop just as it finished; outputs were not collected";
        return Err(WorkerFailure { cause: Cause::Cancelled, reason: reason.into() });
    }
    check_inputs(ctx, worker, was_stop_requested, report).await?;
    if was_stop_requested {
        return Ok(());
    }

    // This comes before the upload, because a missing output is probably among these files.
    report.has_files_to_keep = kept_files::may_have_undeclared_files(&ctx.paths, worker).await;
    if has_outputs(&ctx.paths, worker, &spec) {
        report.outputs = upload_outputs(ctx, worker, &spec, report).await?;
    }
    for (name, deployment) in &spec.predictions {
        let Some(output) = report.outputs.iter().find(|it| it.name == *name) else { continue };
        let warnings = Box::pin(predictions::send(ctx, worker, output, deployment)).await?;
        warnings.into_iter().for_each(|warning| add_warning(report, warning));
    }
    Ok(())
}

/// Checks that a command which has succeeded read the data that was pinned. A failure here comes before
/// the upload, so no predictions are sent, and the outputs are kept as partial ones.
async fn check_inputs(
    ctx: &WorkerContext,
    worker: &WorkerHandle,
    was_stop_requested: bool,
    report: &mut WorkerReport,
) -> Result<(), WorkerFailure> {
    let mut misreads = streamed_inputs::check_after_exit(ctx, worker, was_stop_requested).await?;
    misreads.extend(hub_cache::misread(ctx, worker));
    for part in worker.with_server() {
        misreads.extend(outside_reads::warning(ctx, part).await);
    }
    if !was_stop_requested {
        let verification = mount_checks::verify_unchanged(ctx, worker).await;
        report.mounts_held = verification.all_unchanged;
        report.mounts_unsure = verification.unverified_inputs;
        misreads.extend(verification.misread);
        if !verification.reason.is_empty() {
            tracing::info!(worker = %worker.key, why = verification.reason, "mounts changed or could not be verified");
            add_warning(report, verification.reason);
        }
    }

    report.has_misread_inputs = !misreads.is_empty();
    for misread in misreads {
        let misread = outcome::tolerate_misread(&worker.spec(), misread)?;
        add_warning(report, format!("{misread}. The result is not cached"));
    }
    Ok(())
}

/// Determines the outcome from the shim's exit status, and fills in `report`.
fn determine_outcome(
    ctx: &WorkerContext,
    worker: &WorkerHandle,
    spec: &WorkerSpec,
    was_stop_requested: bool,
    report: &mut WorkerReport,
) -> Result<Outcome, WorkerFailure> {
    // Report device usage even if the shim was lost.
    let devices = device_usage::device_record(&ctx.devices, worker);
    report.used = device_usage::to_wire(&devices.usage, &ctx.config.node, worker);
    let status = container::final_status(ctx, worker)?
        .ok_or_else(|| WorkerFailure::system_error("shim lost: no exit status was recorded"))?;

    let mut exit = outcome::exit_to_wire(&status);
    if let Some(server) = &worker.server
        && let Ok(Some(server_status)) = container::final_status(ctx, server)
    {
        exit.cpu_ms = exit.cpu_ms.saturating_add(server_status.cpu_ms);
    }
    report.exit = Some(exit);
    report.warning = super::cache_scope::warning(ctx, worker, &status)
        .unwrap_or_else(|| outcome::writable_mounts_warning(&status, spec));
    report.log_end = status.log_end_offset;
    report.started_ms = status.started_ms;

    let device_error = devices.fault;
    let mut outcome = private_server::failure(ctx, worker, status.ended_ms)
        .filter(|_| status.reason != ExitReason::HostShutdown)
        .unwrap_or_else(|| outcome::outcome(&status, spec, was_stop_requested));
    outcome = entrypoint::adjust_outcome(outcome, spec, &worker.workspace(&ctx.paths));
    if !was_stop_requested {
        outcome = gpu_share::adjust_outcome(outcome, &ctx.paths, worker, status.ended_ms);
    }
    if let Some(warning) = gpu_share::unchecked_warning(worker) {
        add_warning(report, warning);
    }
    if let Some((WorkloadImpact::FailureExcused | WorkloadImpact::Stopped, message)) = &device_error
    {
        match outcome {
            Outcome::Succeeded => {
                add_warning(report, format!("verify this stage's results: {message}"))
            }
            // The device fault is then the cause of the gang's end, whichever worker ended first.
            Outcome::Ended { .. } => report.struck.clone_from(message),
        }
    }

    let outcome = outcome::adjust_for_device_errors(outcome, device_error);
    let save_reason = spec
        .checkpoints
        .as_ref()
        .and_then(|_| checkpoints::requested_save_reason(&worker.folder(&ctx.paths)));
    Ok(outcome::adjust_for_save_request(outcome, save_reason, spec))
}

/// Saves the result before it is reported, since it would be costly to collect again. Returns whether
/// that succeeded.
async fn save_report(paths: &AgentPaths, worker: &WorkerHandle, report: &WorkerReport) -> bool {
    let (folder, report) = (worker.folder(paths), report.clone());
    let saved = blocking(move || {
        directory::save_report(&folder, &report)
            .map_err(|error| WorkerFailure::system_error(error.to_string()))
    });
    if let Err(fault) = WorkerFailure::flatten(saved.await) {
        tracing::warn!(worker = %worker.key, reason = fault.reason, "failed to save worker result");
        return false;
    }
    true
}
