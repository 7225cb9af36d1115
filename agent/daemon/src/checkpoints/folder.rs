//! Checkpoints as snapshots of the whole checkpoint directory, taken whenever the stage has completed
//! a save.

mod capture;
mod contents;
mod cycle;
mod first_state;
mod integrity;
mod manifest;
mod names;
mod open_files;
mod outputs;
mod scan;
mod shards;
mod state_rules;
mod store;
mod tracker;
mod upload;
mod verdict;
mod watcher;

pub(super) use shards::ShardRule;
pub(crate) use watcher::{FolderWatcher, restored_paths};

use std::path::Path;

use runyard_blobs::{Downloader, TransferError};
use runyard_types::Digest;

use super::CheckpointContext;
use manifest::FolderManifest;

/// Returns whether an entry at the top of a checkpoint directory may be meant as a checkpoint.
pub(super) fn may_be_checkpoint(name: &str) -> bool {
    let was_renamed_into_place = false;
    // If the entry is a directory, its name decides the role of a file inside it.
    let inner_role = names::role(&format!("{name}/state"), was_renamed_into_place);
    let is_state = |role| matches!(role, names::FileRole::Weights | names::FileRole::Data);
    !names::is_temporary(name)
        && is_state(names::role(name, was_renamed_into_place))
        && (is_state(inner_role) || name == "lightning_logs")
}

/// The snapshot that an attempt starts from.
#[derive(Debug, Default)]
pub(super) struct RestoredSnapshot {
    roots: Vec<Digest>,
    shards: ShardRule,
    manifest: FolderManifest,
}

/// The path under which several workers saved different shards.
#[derive(Debug)]
pub(super) struct ShardConflict(pub(super) String);

/// Downloads a snapshot into the directory `folder` and the outputs. `roots` has one tree for each
/// worker that saved a part of it.
pub(super) async fn restore(
    ctx: &CheckpointContext,
    downloader: &Downloader,
    roots: Vec<Digest>,
    shards: ShardRule,
    folder: &Path,
) -> Result<Result<RestoredSnapshot, ShardConflict>, TransferError> {
    let spec = ctx.spec();
    let Some(stored) = store::load(downloader, &roots, &shards, &spec, &ctx.worker_dir).await?
    else {
        return Ok(Ok(RestoredSnapshot::default()));
    };
    if let Some(path) = stored.conflict {
        return Ok(Err(ShardConflict(path)));
    }

    let mut manifest = stored.manifest;
    store::download(downloader, &stored.tree, manifest.clone(), str::to_owned, folder).await?;
    if spec.shell_host.is_some() {
        // The partial outputs that a shell gets are newer.
        manifest.outputs.files.retain(|path, _| !ctx.work_dir.join(path).exists());
    }
    store::download_outputs(downloader, &stored.tree, &manifest.outputs, &ctx.work_dir).await?;
    Ok(Ok(RestoredSnapshot { roots, shards, manifest }))
}
