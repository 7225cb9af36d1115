//! Checks that the objects which a stage reads from a bucket itself are still those that were pinned.

use std::time::{Duration, Instant};

use runyard_proto::agent::{Input, WorkerSpec};
use runyard_remote::RemoteManifest;
use runyard_transport::retry::Backoff;
use runyard_types::Cause;

use super::{WorkerContext, WorkerHandle, outcome, secrets};
use crate::fault::WorkerFailure;
use crate::object_check::{ObjectVerdict, check_objects};
use crate::worker_blobs::{fetch_failure, parse_root_digest};

/// How long the check before the command may keep the worker's devices idle.
const START_TIMEOUT: Duration = Duration::from_secs(5);
/// Bounds on how long the check after the command is repeated.
const RETRY_TIMEOUT_MIN: Duration = Duration::from_secs(10 * 60);
const RETRY_TIMEOUT_MAX: Duration = Duration::from_secs(24 * 60 * 60);
const RETRY_BACKOFF: Backoff = Backoff::new(Duration::from_secs(1), Duration::from_secs(120));
/// The folder in a worker's directory for a copy of the manifest that the stage has not had.
const MANIFEST_DIR: &str = "checked-manifest";

pub(super) fn has_any(spec: &WorkerSpec) -> bool {
    spec.inputs.iter().any(|input| input.lists_bucket_objects)
}

/// Fails if access is denied or an object has changed already, as it may be for a retry or a late trial.
/// This only saves work: [`check_after_exit`] decides whether a result counts.
pub(super) async fn check_before_start(
    ctx: &WorkerContext,
    worker: &WorkerHandle,
) -> Result<(), WorkerFailure> {
    if worker.key.rank > 0 || !has_any(&worker.spec()) {
        return Ok(());
    }

    let checking = Box::pin(async {
        let spec = worker.spec();
        for input in &spec.inputs {
            if !input.lists_bucket_objects {
                continue;
            }

            let verdict = check(ctx, worker, input).await;
            // An outage may be over when the command ends.
            if !matches!(verdict, ObjectVerdict::Unavailable(_))
                && let Some(misread) = warning_or_failure(&input.name, verdict)?
            {
                outcome::tolerate_misread(&spec, misread)?;
            }
        }
        Ok::<(), WorkerFailure>(())
    });
    tokio::time::timeout(START_TIMEOUT, checking).await.unwrap_or(Ok(()))
}

/// Returns a warning for each input of which the stage may have read other data than was pinned.
/// Every worker of a gang checks, because each may be the last to read.
///
/// # Errors
/// Fails if an object is lost or cannot be checked, or if the worker is stopped during the check.
pub(super) async fn check_after_exit(
    ctx: &WorkerContext,
    worker: &WorkerHandle,
    was_stop_requested: bool,
) -> Result<Vec<String>, WorkerFailure> {
    if !has_any(&worker.spec()) {
        return Ok(Vec::new());
    }

    let checking = worker.skip_optional_steps.run_until_cancelled(Box::pin(check_all(ctx, worker)));
    let checked = if was_stop_requested { None } else { checking.await };
    checked.unwrap_or_else(|| {
        let reason = "asked to stop just as it finished; its streamed inputs were not checked";
        Err(WorkerFailure { cause: Cause::Cancelled, reason: reason.into() })
    })
}

async fn check_all(
    ctx: &WorkerContext,
    worker: &WorkerHandle,
) -> Result<Vec<String>, WorkerFailure> {
    let spec = worker.spec();
    let exit = worker.read_exit_status(&ctx.paths).ok().flatten();
    let run_time_ms = exit.map_or(0, |exit| exit.ended_ms.saturating_sub(exit.started_ms));
    // Waiting is worth as much time as it would take to run the command again.
    let timeout = Duration::from_millis(run_time_ms).clamp(RETRY_TIMEOUT_MIN, RETRY_TIMEOUT_MAX);

    let mut warnings = Vec::new();
    for input in &spec.inputs {
        if input.lists_bucket_objects {
            let verdict = check_with_retries(ctx, worker, input, timeout).await;
            ctx.outbox.update_later(&worker.key, |report| report.detail.clear());
            warnings.extend(warning_or_failure(&input.name, verdict)?);
        }
    }
    Ok(warnings)
}

/// Returns what `verdict` means for the task. An outage is a failure too, because after an error the
/// command would run again unasked.
fn warning_or_failure(
    input: &str,
    verdict: ObjectVerdict,
) -> Result<Option<String>, WorkerFailure> {
    let modified = runyard_pipeline::Input::CHANGE_WARNING;
    let outcome = match verdict {
        ObjectVerdict::Unchanged => return Ok(None),
        ObjectVerdict::Superseded(name) => Ok(format!(
            "input `{input}`: {name} {modified}; a stage gets the pinned \
             data only if it reads each object by its `version_id`. A new run, or for a \
             dataset a new version, pins the current objects"
        )),
        ObjectVerdict::Rewritten(name) => Ok(format!(
            "input `{input}`: {name} {modified}; it has the pinned \
             content now, but this attempt or an earlier one may have read other data. A new run \
             pins the current objects"
        )),
        ObjectVerdict::Lost(reason) => Err(format!(
            "input `{input}`: {reason}; restore the object, or start a new run, after adding a new \
             version if it is a dataset. A retry keeps the pin, and any checkpoint that was made \
             from the changed data"
        )),
        ObjectVerdict::Unavailable(cause) | ObjectVerdict::Unknown(cause) => Err(format!(
            "input `{input}` could not be checked for changes: {cause}; make sure that the node \
             reaches the bucket and that the project's secrets may list it, then use `runyard retry`"
        )),
    };
    outcome.map(Some).map_err(WorkerFailure::user_failure)
}

/// Repeats a check that has no answer for `timeout`, which an outage of the cluster restarts. Each
/// check fetches the secrets again, so a user can renew those that expired while the command ran.
async fn check_with_retries(
    ctx: &WorkerContext,
    worker: &WorkerHandle,
    input: &Input,
    timeout: Duration,
) -> ObjectVerdict {
    let (mut failing_since, mut failures) = (Instant::now(), 0);
    loop {
        let verdict = check(ctx, worker, input).await;
        let (ObjectVerdict::Unavailable(cause) | ObjectVerdict::Unknown(cause)) = &verdict else {
            return verdict;
        };
        if !*ctx.client.connected.borrow() {
            failing_since = Instant::now();
        }
        let Some(time_left) = timeout.checked_sub(failing_since.elapsed()) else { return verdict };

        let detail = format!(
            "cannot check input `{}` for changes, and fails in {} min unless the project's secrets \
             can list it by then: {cause}",
            input.name,
            time_left.as_secs().div_ceil(60)
        );
        ctx.outbox.update_soon(&worker.key, |report| report.detail = detail);
        tokio::time::sleep(RETRY_BACKOFF.delay_without_jitter(failures)).await;
        failures += 1;
    }
}

async fn check(ctx: &WorkerContext, worker: &WorkerHandle, input: &Input) -> ObjectVerdict {
    match try_check(ctx, worker, input).await {
        Ok(verdict) => verdict,
        Err(WorkerFailure { cause: Cause::Error, reason }) => ObjectVerdict::Unavailable(reason),
        Err(failure) => ObjectVerdict::Unknown(failure.reason),
    }
}

async fn try_check(
    ctx: &WorkerContext,
    worker: &WorkerHandle,
    input: &Input,
) -> Result<ObjectVerdict, WorkerFailure> {
    let label = format!("input `{}`", input.name);
    let label = label.as_str();
    let host_error = |error: std::io::Error| WorkerFailure::system_error_from(&error);
    let credentials = secrets::fetch_for_input(&ctx.client.channels, worker, &input.name).await?;

    let folder = worker.folder(&ctx.paths).join(MANIFEST_DIR);
    // It exists only after an interrupted check.
    let _ = tokio::fs::remove_dir_all(&folder).await;
    let root = parse_root_digest(label, &input.root)?;
    let fetched = ctx.blobs(worker).downloader(label).fetch(root, &folder).await;
    fetched.map_err(|error| fetch_failure(label, &error))?;
    let manifest = tokio::fs::File::open(folder.join(RemoteManifest::FILE_NAME)).await;
    tokio::fs::remove_dir_all(&folder).await.map_err(host_error)?;

    let manifest = manifest.map_err(host_error)?;
    check_objects(manifest, credentials.pairs(), ctx.stage_user(worker)).await.map_err(host_error)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn result_that_could_not_be_checked_fails_with_cause_and_remedy() {
        for verdict in [ObjectVerdict::Unavailable, ObjectVerdict::Unknown] {
            let WorkerFailure { cause, reason } =
                warning_or_failure("data", verdict("no answer".into())).expect_err("a failure");
            assert_eq!(cause, Cause::Failure);
            assert!(reason.contains("no answer") && reason.contains("runyard retry"), "{reason}");
        }
    }
}
