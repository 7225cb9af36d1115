//! Checkpoints as snapshots of the whole checkpoint directory, taken whenever the stage has completed
//! a save.

mod capture;
mod contents;
mod cycle;
mod integrity;
mod lost_outputs;
mod manifest;
mod names;
mod open_files;
mod scan;
mod shards;
mod state_rules;
mod store;
mod tracker;
mod upload;
mod verdict;
mod watcher;

pub(crate) use lost_outputs::lost_outputs_warning;
pub(super) use lost_outputs::record_lost_outputs;
pub(super) use shards::ShardRule;
pub(crate) use watcher::FolderWatcher;

use std::path::Path;

use runyard_blobs::{Downloader, RelPath, TransferError};
use runyard_transport::task::blocking;
use runyard_types::Digest;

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

/// Downloads a snapshot into the directory `folder`. `roots` has one tree for each worker that
/// saved a part of it.
pub(super) async fn restore(
    downloader: &Downloader,
    roots: Vec<Digest>,
    shards: ShardRule,
    folder: &Path,
    worker_dir: &Path,
) -> Result<Result<RestoredSnapshot, ShardConflict>, TransferError> {
    let Some(stored) = store::load(downloader, &roots, &shards, worker_dir).await? else {
        return Ok(Ok(RestoredSnapshot::default()));
    };
    if let Some(path) = stored.conflict {
        return Ok(Err(ShardConflict(path)));
    }

    let destination = folder.to_owned();
    let manifest = stored.manifest;
    let clear = move || store::remove_replaced_files(&destination, &manifest).map(|()| manifest);
    let manifest = blocking(clear).await.map_err(|_| TransferError::Aborted)??;
    downloader.fetch_tree(&stored.tree, &RelPath::default(), folder).await?;

    let folder = folder.to_owned();
    let finish = move || store::restore_metadata(&folder, &manifest).map(|()| manifest);
    let manifest = blocking(finish).await.map_err(|_| TransferError::Aborted)??;
    Ok(Ok(RestoredSnapshot { roots, shards, manifest }))
}
