//! Warns of the files that a stage had written to its outputs, outside its checkpoint directory, when
//! it saved the checkpoint that it resumes from.
//!
//! Each checkpoint records their names, because a preempted attempt or a lost node leaves nothing else.
//! Only the first worker of a gang does so. Everything here blocks.

use std::collections::BTreeSet;

use runyard_blobs::RelPath;
use runyard_blobs::files::RootDir;
use runyard_types::FrozenText::ResumedWithoutFiles;
use runyard_types::escape_invisible;

use super::RestoredSnapshot;
use super::names::is_temporary;
use crate::checkpoints::CheckpointContext;
use crate::state_dir::replace_file;

/// The file in the worker's directory with the paths that were missing after the restore.
const RECORD_FILE: &str = "lost-outputs";
/// Maximum number of paths that a checkpoint records.
const RECORDED_MAX: usize = 200;
/// Maximum number of paths that a warning names.
const NAMED_MAX: usize = 3;

/// Returns the paths for a new checkpoint's manifest. They include what earlier resumes have lost.
pub(super) fn unsaved_outputs(ctx: &CheckpointContext) -> BTreeSet<String> {
    if ctx.spec().rank != 0 {
        return BTreeSet::new();
    }

    let written = ctx.worker.unsaved_outputs(&ctx.paths).into_iter().map(|path| path.to_string());
    let written = written.filter(|path| !is_temporary(path));
    recorded(ctx).into_iter().chain(written).take(RECORDED_MAX).collect()
}

/// Records which files the restored worker lacks, and returns a line for its log if there are any.
pub(in crate::checkpoints) fn record_lost_outputs(
    ctx: &CheckpointContext,
    restored: &RestoredSnapshot,
) -> Option<String> {
    let lost = missing(ctx, &restored.manifest.unsaved_outputs);
    if lost.is_empty() || ctx.spec().rank != 0 {
        return None;
    }

    let written = serde_json::to_vec(&lost)
        .map_err(std::io::Error::from)
        .and_then(|bytes| replace_file(&ctx.worker_dir.join(RECORD_FILE), &bytes));
    if let Err(error) = written {
        tracing::warn!(worker = %ctx.key, %error, "failed to record the lost output files");
    }
    let files = describe(ctx, &lost)?;
    Some(format!("warning: resuming without output files that were written earlier: {files}"))
}

/// Returns a warning if the stage has not written all lost files again.
pub(crate) fn lost_outputs_warning(ctx: &CheckpointContext) -> Option<String> {
    let files = describe(ctx, &missing(ctx, &recorded(ctx)))?;
    Some(format!("its outputs lack files that were {ResumedWithoutFiles}: {files}"))
}

fn recorded(ctx: &CheckpointContext) -> BTreeSet<String> {
    let bytes = std::fs::read(ctx.worker_dir.join(RECORD_FILE)).unwrap_or_default();
    serde_json::from_slice(&bytes).unwrap_or_default()
}

/// Returns those of `paths` that the working directory lacks. Another node may have written them.
fn missing(ctx: &CheckpointContext, paths: &BTreeSet<String>) -> BTreeSet<String> {
    let Ok(work) = RootDir::open(&ctx.work_dir) else { return BTreeSet::new() };
    let is_missing =
        |path: &&String| RelPath::parse(path).is_ok_and(|path| work.stat(&path).is_err());
    paths.iter().take(RECORDED_MAX).filter(is_missing).cloned().collect()
}

/// Names the first of the `lost` files, and the remedy. Returns `None` if there are none.
fn describe(ctx: &CheckpointContext, lost: &BTreeSet<String>) -> Option<String> {
    let spec = ctx.spec();
    let checkpoint_dir = &spec.checkpoints.as_ref().filter(|_| !lost.is_empty())?.path;
    let named: Vec<_> =
        lost.iter().take(NAMED_MAX).map(|path| escape_invisible(path, 100)).collect();
    Some(format!(
        "{}{}; only the checkpoint directory is restored, so write such files inside `{}`",
        named.join(", "),
        if lost.len() > NAMED_MAX { " and more" } else { "" },
        escape_invisible(checkpoint_dir, 100)
    ))
}
