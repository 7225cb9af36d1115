//! Restores a checkpoint before an attempt starts, so that the stage can resume from it.

use std::collections::BTreeMap;
use std::path::Path;

use runyard_blobs::tree::Tree;
use runyard_blobs::{RelPath, TransferError};
use runyard_proto::agent::Checkpoints;
use runyard_runtime::workspace::Workspace;

use super::folder::{self, FolderWatcher, RestoredSnapshot};
use super::{CheckpointDir, CheckpointWatcher, saves_folder};
use crate::fault::{WorkerFailure, blocking};
use crate::worker::inputs::reject_symlink_in_path;
use crate::worker::prepare::{digest, downloader, refused};
use crate::worker::{WorkerContext, WorkerHandle};

/// Creates the checkpoint directory and downloads the checkpoint to resume from, if any.
pub(in crate::worker) async fn restore(
    ctx: &WorkerContext,
    job: &WorkerHandle,
    rule: &Checkpoints,
    space: &Workspace,
) -> Result<(), WorkerFailure> {
    let bad =
        |error: &dyn std::fmt::Display| WorkerFailure::failure(format!("`checkpoint`: {error}"));
    let path = RelPath::parse(&rule.path).map_err(|error| bad(&error))?;
    if reject_symlink_in_path("", &path, &space.work()).is_err() {
        let words = format!(
            "`{path}` passes through a symlink or a `mount:` input; use a different `path`"
        );
        return Err(bad(&words));
    }
    let folder = space.work().join(path.as_str());
    let mut restored = RestoredSnapshot::default();
    if !rule.step.is_empty() {
        let what = format!("checkpoint {}", rule.step);
        let laid = restore_checkpoint_files(ctx, job, &what, rule, &folder).await;
        if let Err(RestoreFailure { fault, is_lost: true }) = &laid {
            let why = fault.reason.clone();
            ctx.outbox.update_later(&job.key, |report| report.lost_checkpoint = why);
        }
        restored = laid.map_err(|failed| failed.fault)?;
    }
    let unprepared = |error: std::io::Error| {
        WorkerFailure::error(format!("failed to prepare the checkpoint directory: {error}"))
    };
    blocking(move || fs_err::create_dir_all(&folder).map_err(unprepared)).await?;
    let watcher = if saves_folder(&job.spec()) {
        CheckpointWatcher::Folder(Box::new(FolderWatcher::begin(ctx, job, path, restored)))
    } else {
        let work = space.work();
        let shelf = blocking(move || CheckpointDir::begin(&work, path).map_err(unprepared));
        CheckpointWatcher::Entries(Box::new(shelf.await?))
    };
    *job.checkpoint_dir.lock().await = Some(watcher);
    Ok(())
}

struct RestoreFailure {
    fault: WorkerFailure,
    /// Whether the checkpoint is permanently unavailable.
    is_lost: bool,
}

async fn restore_checkpoint_files(
    ctx: &WorkerContext,
    job: &WorkerHandle,
    what: &str,
    rule: &Checkpoints,
    folder: &Path,
) -> Result<RestoredSnapshot, RestoreFailure> {
    let failed = |error: &TransferError| RestoreFailure {
        fault: refused(what, error),
        is_lost: is_lost(error),
    };
    let ours = |fault| RestoreFailure { fault, is_lost: false };
    let downloader = downloader(ctx, job, what);
    let roots: Result<Vec<_>, _> = rule.roots.iter().map(|root| digest(what, root)).collect();
    let roots = roots.map_err(ours)?;
    if saves_folder(&job.spec()) {
        let own = job.folder(&ctx.paths);
        let restored = Box::pin(folder::restore(&downloader, roots, folder, &own)).await;
        return restored.map_err(|error| failed(&error));
    }
    let mut trees = Vec::new();
    for root in roots {
        trees.push(downloader.tree(root).await.map_err(|error| failed(&error))?);
    }
    let Some(tree) = together(trees) else { return Ok(RestoredSnapshot::default()) };
    let (place, step) = (folder.to_owned(), rule.step.clone());
    blocking(move || clear(&place, &step)).await.map_err(ours)?;
    let fetched = downloader.fetch_tree(&tree, &RelPath::default(), folder).await;
    fetched.map(|_| RestoredSnapshot::default()).map_err(|error| failed(&error))
}

/// Removes anything that the code snapshot placed under the checkpoint's name. The name comes from
/// another node's agent, so it is validated and cannot escape the directory.
fn clear(folder: &Path, step: &str) -> Result<(), WorkerFailure> {
    let failed =
        |error: &dyn std::fmt::Display| WorkerFailure::error(format!("checkpoint: {error}"));
    let name = RelPath::default().join(step).map_err(|error| failed(&error))?;
    let old = folder.join(name.as_str());
    let removed = match old.symlink_metadata() {
        Ok(meta) if meta.is_dir() => fs_err::remove_dir_all(&old),
        Ok(_) => fs_err::remove_file(&old),
        Err(_) => Ok(()),
    };
    removed.map_err(|error| failed(&error))
}

/// Merges the trees as if the workers of a gang had written to one directory. For duplicate paths
/// the last tree wins, so that a worker finds its own files as it left them.
fn together(trees: Vec<Tree>) -> Option<Tree> {
    let mut trees = trees.into_iter();
    let mut all = trees.next()?;
    for tree in trees {
        let mut files: BTreeMap<_, _> =
            all.files.into_iter().map(|file| (file.path.clone(), file)).collect();
        files.extend(tree.files.into_iter().map(|file| (file.path.clone(), file)));
        all.files = files.into_values().collect();
        all.dirs.extend(tree.dirs);
        all.dirs.sort();
        all.dirs.dedup();
        all.nodes.extend(tree.nodes);
    }
    Some(all)
}

/// Returns whether the checkpoint is missing or corrupt in the store. Any other error may be
/// transient.
pub(super) fn is_lost(error: &TransferError) -> bool {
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
            let fault = clear(&folder, bad).expect_err(bad);
            assert_eq!(fault.cause, runyard_types::Cause::Error, "{}", fault.reason);
        }
        assert!(other.exists() && folder.join("step-1/deep").exists());
        clear(&folder, "step-1").expect("it is one of ours");
        clear(&folder, "step-2").expect("there is none");
        assert!(folder.exists() && !folder.join("step-1").exists());
    }
}
