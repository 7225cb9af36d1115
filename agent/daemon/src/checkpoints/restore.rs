//! Restores a checkpoint before an attempt starts, so that the stage can resume from it.
//!
//! A checkpoint is either a snapshot of the whole checkpoint directory (`saves_folder`), or one
//! entry in it.

use std::collections::BTreeMap;
use std::path::Path;
use std::sync::Arc;

use runyard_blobs::tree::Tree;
use runyard_blobs::{RelPath, TransferError};
use runyard_proto::agent::Checkpoints;
use runyard_transport::task::blocking;
use runyard_types::escape_invisible;

use super::CheckpointContext;
use super::folder::{self, FolderWatcher, RestoredSnapshot, ShardConflict, ShardRule};
use super::{CheckpointDir, CheckpointWatcher, saves_folder};
use crate::fault::WorkerFailure;
use crate::stage_files::reject_symlink_in_path;
use crate::worker_blobs::{fetch_failure, parse_root_digest};

/// Creates the checkpoint directory and downloads the checkpoint to resume from, if any.
pub(crate) async fn restore(
    ctx: &Arc<CheckpointContext>,
    checkpoints: &Checkpoints,
) -> Result<(), WorkerFailure> {
    let invalid = |error: &dyn std::fmt::Display| {
        WorkerFailure::user_failure(format!("`checkpoint`: {error}"))
    };
    let path = RelPath::parse(&checkpoints.path).map_err(|error| invalid(&error))?;
    // The error is replaced below, so it needs no input name.
    let input_name = "";
    if reject_symlink_in_path(input_name, &path, &ctx.work_dir).is_err() {
        let message = format!(
            "`{path}` passes through a symlink or a `mount:` input; use a different `path`"
        );
        return Err(invalid(&message));
    }

    let folder = ctx.work_dir.join(path.as_str());
    let mut restored = RestoredSnapshot::default();
    // `step` names the checkpoint to resume from, and is empty if there is none.
    if !checkpoints.step.is_empty() {
        let label = format!("checkpoint {}", checkpoints.step);
        let downloaded = restore_checkpoint_files(ctx, &label, checkpoints, &folder).await;
        if let Err(RestoreFailure { fault, is_lost: true }) = &downloaded {
            let reason = fault.reason.clone();
            ctx.outbox.update_later(&ctx.key, |report| report.lost_checkpoint = reason);
        }
        restored = downloaded.map_err(|failed| failed.fault)?;
    }

    let prepare_error = |error: std::io::Error| {
        WorkerFailure::system_error(format!("failed to prepare the checkpoint directory: {error}"))
    };
    blocking(move || fs_err::create_dir_all(&folder).map_err(prepare_error)).await??;

    let watcher = if saves_folder(&ctx.spec()) {
        let ctx = ctx.clone();
        let folder = blocking(move || FolderWatcher::begin(&ctx, path, restored));
        CheckpointWatcher::Folder(Box::new(folder.await?))
    } else {
        let work = ctx.work_dir.clone();
        let dir = blocking(move || CheckpointDir::begin(&work, path).map_err(prepare_error));
        CheckpointWatcher::Entries(Box::new(dir.await??))
    };
    *ctx.worker.watcher().lock().await = Some(watcher);
    Ok(())
}

struct RestoreFailure {
    fault: WorkerFailure,
    /// Whether the checkpoint is permanently unavailable.
    is_lost: bool,
}

async fn restore_checkpoint_files(
    ctx: &CheckpointContext,
    label: &str,
    checkpoints: &Checkpoints,
    folder: &Path,
) -> Result<RestoredSnapshot, RestoreFailure> {
    let transfer_failure = |error: &TransferError| RestoreFailure {
        fault: fetch_failure(label, error),
        is_lost: is_checkpoint_lost(error),
    };
    let local_failure = |fault| RestoreFailure { fault, is_lost: false };

    let downloader = ctx.blobs.downloader(label);
    let roots: Result<Vec<_>, _> =
        checkpoints.roots.iter().map(|root| parse_root_digest(label, root)).collect();
    let roots = roots.map_err(local_failure)?;
    if saves_folder(&ctx.spec()) {
        let patterns = checkpoints.own_shards.clone();
        let shards = ShardRule { patterns, is_resized: checkpoints.is_resized };
        let restoring = folder::restore(ctx, &downloader, roots, shards, folder);
        let restored = Box::pin(restoring).await.map_err(|error| transfer_failure(&error))?;
        return restored.map_err(|ShardConflict(path)| {
            local_failure(WorkerFailure::user_failure(format!(
                "cannot restore {label} on another number of nodes or GPUs: its workers saved \
                 different shards as `{}`; resume with the earlier numbers, or exclude the file from \
                 `own-shards` if its newest version is enough",
                escape_invisible(&path, 200)
            )))
        });
    }

    let mut trees = Vec::new();
    for root in roots {
        trees.push(downloader.tree(root).await.map_err(|error| transfer_failure(&error))?);
    }
    let Some(tree) = merge_trees(trees) else { return Ok(RestoredSnapshot::default()) };

    let (destination, step) = (folder.to_owned(), checkpoints.step.clone());
    let removed = blocking(move || remove_existing_entry(&destination, &step)).await;
    WorkerFailure::flatten(removed).map_err(local_failure)?;
    let fetched = downloader.fetch_tree(&tree, &RelPath::default(), folder).await;
    fetched.map(|_| RestoredSnapshot::default()).map_err(|error| transfer_failure(&error))
}

/// Removes anything that the code snapshot placed under the checkpoint's name. The name comes from
/// another node's agent, so it is validated and cannot escape the directory.
fn remove_existing_entry(folder: &Path, step: &str) -> Result<(), WorkerFailure> {
    let host_error =
        |error: &dyn std::fmt::Display| WorkerFailure::system_error(format!("checkpoint: {error}"));
    let name = RelPath::default().join(step).map_err(|error| host_error(&error))?;
    let existing = folder.join(name.as_str());
    let removed = match existing.symlink_metadata() {
        Ok(meta) if meta.is_dir() => fs_err::remove_dir_all(&existing),
        Ok(_) => fs_err::remove_file(&existing),
        Err(_) => Ok(()),
    };
    removed.map_err(|error| host_error(&error))
}

/// Merges the trees as if the workers of a gang had written to one directory. For duplicate paths
/// the last tree wins, so that a worker finds its own files as it left them.
fn merge_trees(trees: Vec<Tree>) -> Option<Tree> {
    let mut trees = trees.into_iter();
    let mut merged = trees.next()?;
    for tree in trees {
        let mut files: BTreeMap<_, _> =
            merged.files.into_iter().map(|file| (file.path.clone(), file)).collect();
        files.extend(tree.files.into_iter().map(|file| (file.path.clone(), file)));
        merged.files = files.into_values().collect();
        merged.dirs.extend(tree.dirs);
        merged.dirs.sort();
        merged.dirs.dedup();
        // The chunks that encode the tree itself.
        merged.nodes.extend(tree.nodes);
    }
    Some(merged)
}

/// Returns whether the checkpoint is missing or corrupt in the store. Any other error may be
/// transient.
pub(super) fn is_checkpoint_lost(error: &TransferError) -> bool {
    match error {
        TransferError::Corrupt { .. } | TransferError::Tree(_) => true,
        TransferError::Remote { source, .. } => {
            matches!(source.code(), tonic::Code::NotFound | tonic::Code::DataLoss)
        }
        _ => false,
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a10_checkpoint_name_with_path_traversal_deletes_nothing() {
        let dir = tempfile::tempdir().expect("a folder");
        let (folder, other) = (dir.path().join("work/ckpt"), dir.path().join("other"));
        for path in [&folder.join("step-1/deep"), &other] {
            fs_err::create_dir_all(path).expect("made");
        }
        let absolute = other.to_str().expect("UTF-8");
        for bad in ["../../other", absolute, "..", ".", "", "step-1/deep", "step-1/../../../other"]
        {
            let fault = remove_existing_entry(&folder, bad).expect_err(bad);
            assert_eq!(fault.cause, runyard_types::Cause::Error, "{}", fault.reason);
        }
        assert!(other.exists() && folder.join("step-1/deep").exists());
        remove_existing_entry(&folder, "step-1").expect("it is one of ours");
        remove_existing_entry(&folder, "step-2").expect("there is none");
        assert!(folder.exists() && !folder.join("step-1").exists());
    }
}
