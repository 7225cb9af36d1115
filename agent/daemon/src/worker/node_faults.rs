//! Looks for a full disk or a broken container engine after a worker has failed, and names it in the
//! failure's reason. The leader decides whether the task then goes to another node.

use std::os::unix::fs::MetadataExt as _;
use std::sync::Arc;

use runyard_blobs::RelPath;
use runyard_blobs::files::RootDir;
use runyard_runtime::ExitReason;
use runyard_runtime::environment::bytes_on_disk;
use runyard_transport::task::blocking;
use runyard_types::{ByteSize, Cause, NodeFault};

use super::{WorkerContext, WorkerHandle, file_walk};
use crate::fault::WorkerFailure;
use crate::host::DiskUsage;

/// Returns whether [`explain`] may find something. Takes two system calls.
pub(super) fn is_possible(ctx: &WorkerContext, worker: &WorkerHandle) -> bool {
    disk_shortage(ctx).is_some() || has_unstarted_container(ctx, worker)
}

/// Puts what is wrong with the node, if anything, before the reason of `failure`.
pub(super) async fn explain(
    ctx: &Arc<WorkerContext>,
    worker: &Arc<WorkerHandle>,
    mut failure: WorkerFailure,
) -> WorkerFailure {
    let (ctx, worker) = (ctx.clone(), worker.clone());
    if failure.cause != Cause::Cancelled
        && let Ok(Some(finding)) = blocking(move || inspect(&ctx, &worker)).await
    {
        failure.reason = if failure.reason.ends_with(&finding) {
            finding
        } else {
            format!("{finding} (the stage ended with: {})", failure.reason)
        };
    }
    failure
}

fn inspect(ctx: &WorkerContext, worker: &WorkerHandle) -> Option<String> {
    let status = worker.read_exit_status(&ctx.paths).ok().flatten();
    // A timeout, a stop or an OOM kill explains the end by itself.
    if let Some(status) = &status
        && (status.oom() || !matches!(status.reason, ExitReason::Exit | ExitReason::NotStarted))
    {
        return None;
    }

    let Some((disk, shortage)) = disk_shortage(ctx) else {
        return has_unstarted_container(ctx, worker).then(|| ctx.stores.containers.find_fault())?;
    };
    let place = format!("{shortage} in {} on {}", ctx.paths.root.display(), ctx.config.node);
    let (bytes, files) = status.map_or((0, 0), |it| written_since(ctx, worker, it.started_ms));
    Some(if worker.disk_at_start.get().is_some_and(|it| disk.is_filled_by(bytes, files, *it)) {
        format!(
            "the stage filled the disk with {}: {place}; write less, or use a node with more space",
            ByteSize(bytes)
        )
    } else {
        NodeFault::DiskFull.reason(&format!("{place}; free some space there"))
    })
}

fn disk_shortage(ctx: &WorkerContext) -> Option<(DiskUsage, String)> {
    let disk = DiskUsage::measure(&ctx.paths.root)?;
    Some((disk, disk.shortage_message(/* was_short */ false)?))
}

fn has_unstarted_container(ctx: &WorkerContext, worker: &WorkerHandle) -> bool {
    !worker.spec().image.is_empty() && !worker.workspace(&ctx.paths).start_marker().exists()
}

/// Returns the bytes and the number of the files that the worker has changed since `started_ms`, which
/// leaves out its code and inputs. The bytes include its log.
pub(super) fn written_since(
    ctx: &WorkerContext,
    worker: &WorkerHandle,
    started_ms: u64,
) -> (u64, u64) {
    let (mut bytes, mut files) = (bytes_on_disk(&worker.shim_path(&ctx.paths)), 0);
    let Ok(root) = RootDir::open(&worker.folder(&ctx.paths)) else { return (bytes, files) };

    file_walk::walk(&root, &RelPath::default(), file_walk::ENTRIES_MAX, |found| {
        let Ok(meta) = found.entry.metadata() else { return false };
        // Unlike the modification time, this is also new for the files of an unpacked archive.
        let changed_ms =
            i128::from(meta.ctime()) * 1_000 + i128::from(meta.ctime_nsec()) / 1_000_000;
        if changed_ms >= i128::from(started_ms) {
            bytes = bytes.saturating_add(meta.blocks().saturating_mul(512));
            files += 1;
        }
        true
    });
    (bytes, files)
}
