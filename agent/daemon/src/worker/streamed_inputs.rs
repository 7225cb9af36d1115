//! Checks that the objects which a stage reads from a bucket itself are still those that were pinned.

use std::time::{Duration, Instant};

use runyard_proto::agent::{Input, WorkerSpec};
use runyard_remote::RemoteManifest;
use runyard_types::Cause;

use super::{WorkerContext, WorkerHandle, secrets};
use crate::fault::WorkerFailure;
use crate::object_check::{ObjectVerdict, check_objects};
use crate::worker_blobs::{fetch_failure, parse_root_digest};

/// How long the check before the command may keep the worker's devices idle.
const START_TIMEOUT: Duration = Duration::from_secs(5);
/// How long a check is repeated while the bucket is unavailable. An outage of the cluster does not count.
const RETRY_TIMEOUT: Duration = Duration::from_secs(10 * 60);
const RETRY_INTERVAL: Duration = Duration::from_secs(10);
/// The folder in a worker's directory for a copy of the manifest that the stage has not had.
const MANIFEST_DIR: &str = "checked-manifest";

pub(super) fn has_any(spec: &WorkerSpec) -> bool {
    spec.inputs.iter().any(|input| input.lists_bucket_objects)
}

/// Fails if an object is lost already, as it may be for a retry or a late trial. This only saves work:
/// [`check_after_exit`] decides whether a result counts.
pub(super) async fn check_before_start(
    ctx: &WorkerContext,
    worker: &WorkerHandle,
) -> Result<(), WorkerFailure> {
    if worker.key.rank > 0 || !has_any(&worker.spec()) {
        return Ok(());
    }
    let checked = tokio::time::timeout(START_TIMEOUT, Box::pin(check_all(ctx, worker))).await;
    checked.map_or(Ok(()), |warnings| warnings.map(drop))
}

/// Returns a warning for each input of which the stage may have read other data than was pinned.
/// Every worker of a gang checks, because each may be the last to read.
///
/// # Errors
/// Fails if an object is lost, or if the worker is stopped before the check has ended.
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
    let mut warnings = Vec::new();
    for input in &spec.inputs {
        if !input.lists_bucket_objects {
            continue;
        }

        let label = format!("input `{}`", input.name);
        match check_with_retries(ctx, worker, input, &label).await {
            ObjectVerdict::Unchanged => {}
            ObjectVerdict::Lost(reason) => {
                return Err(WorkerFailure::user_failure(format!(
                    "{label}: {reason}; start a new run, after adding a new version if it is a \
                     dataset. A retry keeps the pin, and any checkpoint that was made from the \
                     changed data"
                )));
            }
            ObjectVerdict::Superseded(name) => warnings.push(format!(
                "{label}: {name} has changed since it was pinned, so the result is not cached; it is \
                 of the pinned data only if the stage read each object by its `version_id`. A new \
                 run, or for a dataset a new version, pins the current objects"
            )),
            ObjectVerdict::Unavailable(cause) | ObjectVerdict::Unknown(cause) => warnings.push(format!(
                "{label} could not be checked for changes, so the result is not cached: {cause}"
            )),
        }
    }
    Ok(warnings)
}

async fn check_with_retries(
    ctx: &WorkerContext,
    worker: &WorkerHandle,
    input: &Input,
    label: &str,
) -> ObjectVerdict {
    let mut failing_since = None;
    loop {
        let cause = match check(ctx, worker, input, label).await {
            Ok(ObjectVerdict::Unavailable(cause)) => cause,
            Ok(verdict) => return verdict,
            Err(WorkerFailure { cause: Cause::Error, reason }) => reason,
            Err(failure) => return ObjectVerdict::Unknown(failure.reason),
        };

        if !*ctx.client.connected.borrow() {
            failing_since = None;
        } else if failing_since.get_or_insert_with(Instant::now).elapsed() >= RETRY_TIMEOUT {
            return ObjectVerdict::Unavailable(cause);
        }
        tokio::time::sleep(RETRY_INTERVAL).await;
    }
}

async fn check(
    ctx: &WorkerContext,
    worker: &WorkerHandle,
    input: &Input,
    label: &str,
) -> Result<ObjectVerdict, WorkerFailure> {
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
